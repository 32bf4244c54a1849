//! Works out when a schedule is due, for the engines that do not say.
//!
//! Invariant: a local time that the clocks skip is never due, so an engine that makes up for it only runs more than it owes.

use croner::{Cron, parser::CronParser};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::time::{from_timestamp, to_timestamp};
use quorate_types::{Millis, UnixMillis};

/// How far to look back for the last due time: a minute, an hour, a day, a month, and the longest gap between leap days.
const LOOKBACK_SECONDS: [u64; 5] = [60, 3_600, 86_400, 32 * 86_400, 8 * 366 * 86_400];
/// The most due times to step through in one search. A day has fewer minutes.
const MAX_STEPS: usize = 2_000;
/// The lowest and highest value of each field of a cron expression.
const FIELD_BOUNDS: [(u8, u8); 5] = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];

/// A schedule from which quorate can compute the due times itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Timetable {
    Cron { expression: String, zone: String, repeated_hour: RepeatedHour },
    Interval { anchor: UnixMillis, every: Millis },
}

/// What an engine does with a local time that occurs twice, because daylight saving time ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RepeatedHour {
    RunsTwice,
    /// It has run by the second occurrence.
    RunsOnce,
}

impl Timetable {
    /// Returns `None` if the expression or the time zone is not known.
    pub(crate) fn cron(expression: &str, zone: Option<&str>, repeated_hour: RepeatedHour) -> Option<Self> {
        let zone = zone.filter(|zone| !zone.is_empty()).unwrap_or("UTC");
        parse(expression, zone)?;
        Some(Self::Cron { expression: expression.to_owned(), zone: zone.to_owned(), repeated_hour })
    }

    /// Returns the first due time that is later than `time`.
    fn first_after(&self, time: UnixMillis) -> Option<UnixMillis> {
        match self {
            Self::Cron { expression, zone, repeated_hour } => {
                let (cron, zone) = parse(expression, zone)?;
                first_match_after(&cron, &zone, *repeated_hour, to_timestamp(time)?).map(from_timestamp)
            }
            Self::Interval { anchor, .. } if time < *anchor => Some(*anchor),
            Self::Interval { anchor, every } => {
                let elapsed = time.since(*anchor).as_millis().checked_div(every.as_millis())?;
                Some(anchor.plus(every.times(elapsed + 1)))
            }
        }
    }
}

/// Returns the first time after `time` at which any of the timetables is due.
pub(crate) fn first_due_after(timetables: &[Timetable], time: UnixMillis) -> Option<UnixMillis> {
    timetables.iter().filter_map(|timetable| timetable.first_after(time)).min()
}

pub(crate) fn due_times_after(
    timetables: &[Timetable],
    time: UnixMillis,
) -> impl Iterator<Item = UnixMillis> {
    std::iter::successors(first_due_after(timetables, time), |due| first_due_after(timetables, *due))
}

/// Returns the last due time up to `time`. Timetables step only forward, so it searches ever longer periods.
pub(crate) fn last_due_by(timetables: &[Timetable], time: UnixMillis) -> Option<UnixMillis> {
    LOOKBACK_SECONDS.into_iter().find_map(|seconds| {
        let start = time.minus(Millis::from_secs(seconds));
        due_times_after(timetables, start).take_while(|due| *due <= time).take(MAX_STEPS).last()
    })
}

fn parse(expression: &str, zone: &str) -> Option<(Cron, TimeZone)> {
    let expression = expression.trim().replace('?', "*").replace("@midnight", "@daily");
    Some((parse_cron(&expression)?, TimeZone::get(zone).ok()?))
}

/// Parses the syntax of Kubernetes, and that of the library which Airflow, Prefect and Dagster use.
pub(crate) fn parse_cron(schedule: &str) -> Option<Cron> {
    let parser = CronParser::builder().sloppy_ranges(true).build();
    let fields = Vec::from_iter(schedule.split_whitespace());
    let [_, _, days, _, weekdays] = fields[..] else {
        // Accept a name such as `@daily`, but no sixth field: it means seconds to the engines, whereas the library
        // would read the first field as seconds.
        return if schedule.starts_with('@') { parser.parse(schedule).ok() } else { None };
    };
    if has_ambiguous_days(days, weekdays) {
        return None;
    }
    let mut rewritten = Vec::new();
    for (index, field) in fields.iter().enumerate() {
        let items = Vec::from_iter(field.split(',').map(|item| split_wrapping_range(&parser, index, item)));
        rewritten.push(items.join(","));
    }
    parser.parse(&rewritten.join(" ")).ok()
}

/// Returns whether both day fields are restricted, and one uses `W` (nearest weekday) or `#` (nth weekday). The
/// engines and the library then combine the two fields differently.
fn has_ambiguous_days(days: &str, weekdays: &str) -> bool {
    let is_wildcard = |field: &str| field == "*" || field == "?";
    let has_extension = days.contains(['W', 'w']) || weekdays.contains('#');
    has_extension && !is_wildcard(days) && !is_wildcard(weekdays)
}

/// Rewrites a range that wraps around, such as the hours `22-2`, as two ranges: `22-23,0-2`. Engines allow
/// such a range, but the library does not. Any other `item` of the cron field at `index` is returned
/// unchanged.
fn split_wrapping_range(parser: &CronParser, index: usize, item: &str) -> String {
    // Test the item by itself, with every other field a wildcard.
    let mut alone = ["*"; FIELD_BOUNDS.len()];
    alone[index] = item;
    let (lowest, highest) = FIELD_BOUNDS[index];
    let has_step = item.contains('/');
    match item.split_once('-') {
        Some((from, to)) if !has_step && parser.parse(&alone.join(" ")).is_err() => {
            format!("{from}-{highest},{lowest}-{to}")
        }
        Some(_) | None => item.to_owned(),
    }
}

/// Returns the first time after `time` at which `cron` matches in `zone`. It searches with one UTC offset at
/// a time, so that changes of daylight saving time are handled as a wall clock passes through them.
fn first_match_after(
    cron: &Cron,
    zone: &TimeZone,
    repeated_hour: RepeatedHour,
    time: Timestamp,
) -> Option<Timestamp> {
    let second = SignedDuration::from_secs(1);
    // Start at the first whole second after `time`.
    let mut from = Timestamp::from_second(time.as_second()).ok()?.checked_add(second).ok()?;
    for _ in 0..MAX_STEPS {
        let offset = zone.to_offset(from);
        let includes_start = true;
        let local = cron.find_next_occurrence(&offset.to_datetime(from), includes_start).ok()?;
        let found = offset.to_timestamp(local).ok()?;
        // The next time at which the zone's UTC offset changes.
        let change = zone.following(from).next().map(|transition| transition.timestamp());
        let is_repeated_later =
            || zone.to_ambiguous_timestamp(local).later().is_ok_and(|later| later > found);
        from = match change {
            // The offset changes before this match, so search again from there.
            Some(change) if change <= found => change,
            // This local time occurs twice, and is due only the second time.
            _ if repeated_hour == RepeatedHour::RunsOnce && is_repeated_later() => {
                found.checked_add(second).ok()?
            }
            Some(_) | None => return Some(found),
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{Millis, RepeatedHour, Timetable, UnixMillis, due_times_after, from_timestamp, last_due_by};

    fn at(text: &str) -> UnixMillis {
        from_timestamp(format!("2026-{text}Z").parse().expect(text))
    }

    fn check(expression: &str, zone: &str, repeated_hour: RepeatedHour, after: &str, expected: &[&str]) {
        let timetable = [Timetable::cron(expression, Some(zone), repeated_hour).expect(expression)];
        let times = Vec::from_iter(due_times_after(&timetable, at(after)).take(expected.len()));
        assert_eq!(times, Vec::from_iter(expected.iter().map(|time| at(time))), "{expression} in {zone}");
    }

    #[test]
    fn the_syntax_is_that_of_kubernetes() {
        // 2 March is a Monday.
        let rows: [(&str, &[&str]); 8] = [
            ("10/20 * * * *", &["03-02T00:10", "03-02T00:30", "03-02T00:50", "03-02T01:10"]),
            ("0 9 ? * mon-tue", &["03-02T09:00", "03-03T09:00", "03-09T09:00"]),
            ("0 0 13 * 5", &["03-06T00:00", "03-13T00:00", "03-20T00:00"]),
            ("0 0 */10 * 2", &["03-03T00:00", "03-10T00:00", "03-11T00:00"]),
            ("0 0 1 JUN,dec *", &["06-01T00:00", "12-01T00:00"]),
            ("@midnight", &["03-03T00:00"]),
            ("@weekly", &["03-08T00:00"]),
            ("@monthly", &["04-01T00:00"]),
        ];
        for (expression, expected) in rows {
            check(expression, "UTC", RepeatedHour::RunsTwice, "03-02T00:00", expected);
        }
        for (expression, zone) in [("0 0 * * * *", "UTC"), ("61 * * * *", "UTC"), ("@daily", "Mars/Olympus")]
        {
            assert_eq!(Timetable::cron(expression, Some(zone), RepeatedHour::RunsTwice), None);
        }
        let never = [Timetable::cron("0 0 31 11 *", None, RepeatedHour::RunsTwice).expect("it is valid")];
        assert_eq!(due_times_after(&never, at("03-02T00:00")).next(), None);
    }

    #[test]
    fn a_time_that_the_clocks_skip_is_not_due() {
        // New York goes from 02:00 to 03:00 on 8 March, and Lord Howe Island from 02:00 to 02:30 on 4 October.
        let twice = RepeatedHour::RunsTwice;
        check("30 2 * * *", "America/New_York", twice, "03-07T00:00", &["03-07T07:30", "03-09T06:30"]);
        check("0 9 * * *", "America/New_York", twice, "03-07T00:00", &["03-07T14:00", "03-08T13:00"]);
        check("0 * * * *", "America/New_York", twice, "03-08T05:30", &["03-08T06:00", "03-08T07:00"]);
        check("15,45 2 * * *", "Australia/Lord_Howe", twice, "10-03T00:00", &["10-03T15:45", "10-04T15:15"]);
    }

    #[test]
    fn a_time_that_the_clocks_repeat_is_due_twice_or_only_the_second_time() {
        // New York goes from 02:00 back to 01:00 on 1 November.
        let zone = "America/New_York";
        let both = ["11-01T05:30", "11-01T06:30", "11-02T06:30"];
        check("30 1 * * *", zone, RepeatedHour::RunsTwice, "11-01T00:00", &both);
        check("30 1 * * *", zone, RepeatedHour::RunsOnce, "11-01T00:00", &both[1..]);
        check("*/30 * * * *", zone, RepeatedHour::RunsTwice, "11-01T05:00", &["11-01T05:30", "11-01T06:00"]);
    }

    #[test]
    fn the_last_due_time_is_the_latest_of_all_timetables() {
        let yearly = Timetable::cron("@yearly", None, RepeatedHour::RunsTwice).expect("it is valid");
        let interval = Timetable::Interval { anchor: at("06-01T00:00"), every: Millis::from_secs(5_400) };
        let both = [yearly, interval];
        assert_eq!(last_due_by(&both, at("05-31T00:00")), Some(at("01-01T00:00")));
        assert_eq!(last_due_by(&both, at("06-01T03:00")), Some(at("06-01T03:00")));
        assert_eq!(last_due_by(&both, at("06-01T04:29")), Some(at("06-01T03:00")));
    }
}
