//! Finds the first time at which a schedule was due, from its text and from a later time that Airflow has named.
//!
//! Airflow's API does not give a timetable's time zone, so every offset that fits the known times is tried. Invariant: the
//! result is the latest of theirs, so an unchanged schedule was due by then, or within an hour if the clocks have changed.

use croner::Cron;
use jiff::{civil::DateTime, tz::Offset};

use crate::reader::{parse_cron, time::to_timestamp};
use quorate_types::{Millis, UnixMillis};

/// The offsets of all time zones from UTC, in quarters of an hour.
const OFFSET_QUARTERS: std::ops::RangeInclusive<i32> = -48..=56;
/// The seconds by which daylight saving time changes an offset.
const CLOCK_CHANGE_SECONDS: i32 = 3_600;
/// What precedes the schedule in the summary of a timetable that also has assets, which Airflow 2 calls datasets.
const ASSET_PREFIXES: [&str; 3] = ["Asset and ", "Asset or ", "Dataset or "];

/// The times at which a schedule is known to have been due.
#[derive(Clone, Copy)]
pub(super) struct KnownDueTimes {
    pub(super) last_run: Option<UnixMillis>,
    pub(super) next_run: UnixMillis,
}

/// Returns the first time after `start` at which `schedule` is due, but no later than the known next run.
/// Returns `None` for a timetable that is neither a cron expression nor an interval.
pub(super) fn first_due_after(schedule: &str, known: KnownDueTimes, start: UnixMillis) -> Option<UnixMillis> {
    let schedule = strip_assets(schedule);
    if let Some(interval) = parse_interval(schedule) {
        // Step back from the next run by as many whole intervals as stay after `start`.
        let just_after_start = start.plus(Millis::new(1));
        let intervals = known.next_run.since(just_after_start).as_millis() / interval.as_millis();
        return Some(known.next_run.minus(interval.times(intervals)));
    }
    Some(first_cron_time_after(schedule, known, start)?.min(known.next_run))
}

/// Returns the first time after the known next run at which `schedule` is due, under the same conditions.
pub(super) fn first_due_after_next(schedule: &str, known: KnownDueTimes) -> Option<UnixMillis> {
    let schedule = strip_assets(schedule);
    match parse_interval(schedule) {
        Some(interval) => Some(known.next_run.plus(interval)),
        None => first_cron_time_after(schedule, known, known.next_run),
    }
}

fn strip_assets(schedule: &str) -> &str {
    ASSET_PREFIXES.iter().find_map(|prefix| schedule.strip_prefix(prefix)).unwrap_or(schedule)
}

fn first_cron_time_after(schedule: &str, known: KnownDueTimes, start: UnixMillis) -> Option<UnixMillis> {
    let cron = parse_cron(schedule)?;
    // The time zone is unknown. Take the latest result for any plausible one, so that no run counts as missed
    // early.
    let offsets = guess_utc_offsets(&cron, known);
    offsets.into_iter().filter_map(|offset| next_due(&cron, offset, start)).max()
}

/// Returns the UTC offsets that the schedule's time zone may have had at its last run. If that run is unknown
/// or fits none, as after a change of the schedule, it returns those that fit the next run.
fn guess_utc_offsets(cron: &Cron, known: KnownDueTimes) -> Vec<Offset> {
    let at_next_run = offsets_at_which_due(cron, known.next_run);
    let Some(last_run) = known.last_run else { return at_next_run };
    // One time zone's offsets differ at most by daylight saving time.
    let may_be_same_zone = |one: &Offset, other: &Offset| {
        let difference_seconds = (one.seconds() - other.seconds()).abs();
        difference_seconds == 0 || difference_seconds == CLOCK_CHANGE_SECONDS
    };
    let mut at_last_run = offsets_at_which_due(cron, last_run);
    at_last_run.retain(|last| at_next_run.iter().any(|next| may_be_same_zone(next, last)));
    if at_last_run.is_empty() { at_next_run } else { at_last_run }
}

/// Returns every UTC offset in which `time` matches `cron`.
fn offsets_at_which_due(cron: &Cron, time: UnixMillis) -> Vec<Offset> {
    const SECONDS_PER_QUARTER: i32 = 15 * 60;
    let all =
        OFFSET_QUARTERS.filter_map(|quarters| Offset::from_seconds(quarters * SECONDS_PER_QUARTER).ok());
    let is_due = |offset: &Offset| {
        to_local(*offset, time).is_some_and(|local| cron.is_time_matching(&local).unwrap_or(false))
    };
    all.filter(is_due).collect()
}

fn to_local(offset: Offset, time: UnixMillis) -> Option<DateTime> {
    Some(offset.to_datetime(to_timestamp(time)?))
}

fn next_due(cron: &Cron, offset: Offset, after: UnixMillis) -> Option<UnixMillis> {
    let local = cron.find_next_occurrence(&to_local(offset, after)?, false).ok()?;
    offset.to_timestamp(local).ok()?.as_millisecond().try_into().ok().map(UnixMillis::new)
}

/// Writes an interval of Airflow 2 as Airflow 3 does, in Python's notation.
pub(super) fn format_interval(days: i64, seconds: i64) -> String {
    let clock = format!("{}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    match days {
        0 => clock,
        1 => format!("1 day, {clock}"),
        _ => format!("{days} days, {clock}"),
    }
}

/// Parses the notation of [`format_interval`]. An interval is never zero.
fn parse_interval(text: &str) -> Option<Millis> {
    let (days, clock) = text.split_once(" day, ").or(text.split_once(" days, ")).unwrap_or(("0", text));
    let number = |part: &str| part.parse::<u32>().ok().map(u64::from);
    let [hours, minutes, seconds] = Vec::from_iter(clock.split(':').map(number))[..] else { return None };
    let seconds = ((number(days)? * 24 + hours?) * 60 + minutes?) * 60 + seconds?;
    (seconds > 0).then_some(Millis::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::{KnownDueTimes, UnixMillis, first_due_after, format_interval};

    /// Parses a day and time in March 2026, whose 2nd is a Monday. New York changes its clocks on the 8th.
    fn march(text: &str) -> UnixMillis {
        let time: Timestamp = format!("2026-03-{text}Z").parse().expect(text);
        UnixMillis::new(time.as_millisecond().cast_unsigned())
    }

    #[test]
    fn the_first_missed_time_is_never_one_at_which_nothing_was_due() {
        for (schedule, last_run, next_run, expected) in [
            ("*/5 * * * *", "02T10:00", "06T12:35", Some("02T10:05")),
            ("*/15 * * * 1-5", "03T10:00", "05T12:00", Some("03T10:15")),
            ("*/15 9-17 * * *", "03T11:00", "03T16:00", Some("03T11:15")),
            ("*/15 9-17 * * *", "03T17:45", "04T09:00", Some("04T09:00")),
            ("0 9 * * MON-FRI", "02T09:00", "05T09:00", Some("03T09:00")),
            ("0 9 * * MON-FRI", "06T09:00", "09T09:00", Some("09T09:00")),
            // 09:00 in Tokyo and in India, and in New York across the change of its clocks.
            ("0 9 * * 1-5", "06T00:00", "11T00:00", Some("09T00:00")),
            ("0 9 * * *", "02T03:30", "05T03:30", Some("03T03:30")),
            ("0 9 * * *", "07T14:00", "08T13:00", Some("08T13:00")),
            ("0 8,9 * * 1-5", "04T14:00", "20T13:00", Some("05T13:00")),
            ("0 22-2 * * *", "03T02:00", "07T22:00", Some("03T22:00")),
            ("0 9 * * FRI-MON", "02T09:00", "09T09:00", Some("06T09:00")),
            ("@daily", "02T00:00", "09T00:00", Some("03T00:00")),
            ("0 0 1,15,20 * *", "01T00:00", "20T00:00", Some("15T00:00")),
            (&format_interval(0, 5_400), "02T00:00", "03T00:00", Some("02T01:30")),
            (&format_interval(2, 0), "02T00:00", "08T00:00", Some("04T00:00")),
            ("0 9 1-7 * 1#1", "02T09:00", "09T09:00", None),
            ("0:00:00", "02T00:00", "08T00:00", None),
            ("0 0 * * * 30", "02T00:00", "08T00:00", None),
            ("Asset and */5 * * * *", "02T10:00", "06T12:35", Some("02T10:05")),
            ("Asset and 1:30:00", "02T00:00", "03T00:00", Some("02T01:30")),
            ("Asset or 0 0 * * *", "02T00:00", "08T00:00", Some("03T00:00")),
            ("Dataset or 0 0 * * *", "02T00:00", "08T00:00", Some("03T00:00")),
            ("Asset", "02T00:00", "08T00:00", None),
            ("@once", "02T00:00", "08T00:00", None),
        ] {
            let known = KnownDueTimes { last_run: Some(march(last_run)), next_run: march(next_run) };
            assert_eq!(
                first_due_after(schedule, known, march(last_run)),
                expected.map(march),
                "{schedule} {last_run}"
            );
        }
    }
}
