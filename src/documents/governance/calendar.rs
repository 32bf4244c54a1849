//! Calendars: weekly and one-off periods in a time zone whose offsets are part of the signed configuration.
//!
//! Invariant: a time is in a period if the zone's clocks then show a time in that period. A skipped hour is
//! therefore in no period, and a repeated hour is in its periods twice.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use crate::root::{OperatorScope, TargetPatternsError};
use quorate_types::{Millis, UnixMillis};

/// The number of minutes in a day without a clock change.
pub const MINUTES_PER_DAY: u16 = 1440;
const DAY: u64 = MINUTES_PER_DAY as u64;
const MINUTE: u64 = 60_000;
/// The start of the year 9000, in minutes since 1970. Every earlier time can be written as a date.
const LATEST_MINUTE: u64 = 2_567_655 * DAY;
/// The maximum number of periods in a calendar, which bounds the cost of finding its next change.
const MAX_PERIODS: usize = 64;

/// A named set of times.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Calendar {
    pub zone: ZoneOffsets,
    /// The periods that recur every week.
    pub weekly: Vec<WeeklyPeriod>,
    /// The start and the exclusive end of each one-off period, in minutes of local time since 1970.
    pub once: Vec<(u64, u64)>,
    /// The patterns of the targets that are frozen during the calendar.
    pub freezes: BTreeSet<String>,
}

/// A period that starts on some days of every week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WeeklyPeriod {
    /// One bit for each day on which the period starts. The lowest bit is Monday.
    pub days: u8,
    /// The start, in minutes after midnight.
    pub from: u16,
    /// The exclusive end, in minutes after midnight. If it is before `from`, it is on the next day.
    pub to: u16,
}

/// A time zone's offsets from UTC, up to a date.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ZoneOffsets {
    /// The IANA name, such as `Europe/Berlin`.
    pub name: String,
    /// The time from which each offset applies, and the offset in minutes east of UTC, oldest first.
    pub offsets: Vec<(UnixMillis, i16)>,
    /// The time from which the offset is unknown.
    pub until: UnixMillis,
}

/// The reason why a calendar is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum CalendarError {
    #[error("the offsets of time zone {0:?} are invalid; write them again with `quorate policy zones FILE`")]
    ZoneOffsets(String),
    #[error(transparent)]
    Freezes(#[from] TargetPatternsError),
    #[error("it must have 1 to {MAX_PERIODS} periods in `weekly` and `once`")]
    PeriodCount,
    #[error(
        "a weekly period needs at least one day, and an end that differs from its start; a whole day is \
             00:00 to 24:00"
    )]
    WeeklyPeriod,
    #[error("a one-off period must end after it starts, and before the year 9000")]
    OneOffPeriod,
}

impl ZoneOffsets {
    /// Returns UTC, whose offset never runs out.
    #[must_use]
    pub fn utc() -> Self {
        Self {
            name: "UTC".to_owned(),
            offsets: vec![(UnixMillis::ZERO, 0)],
            until: UnixMillis::new(LATEST_MINUTE * MINUTE),
        }
    }

    /// Returns the offset at a time in minutes, or `None` if it is not listed.
    #[must_use]
    pub fn offset_at(&self, time: UnixMillis) -> Option<i16> {
        if time >= self.until {
            return None;
        }
        let begun = &self.offsets[..self.offsets.partition_point(|(from, _)| *from <= time)];
        begun.last().map(|(_, offset)| *offset)
    }

    /// Checks that the zone has a valid name and at least one offset, that its times are increasing whole
    /// minutes, and that each offset is less than a day. UTC cannot be redefined.
    fn check(&self) -> Result<(), CalendarError> {
        let times: Vec<u64> = self
            .offsets
            .iter()
            .map(|(from, _)| *from)
            .chain([self.until])
            .map(UnixMillis::as_millis)
            .collect();
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte);
        let is_name_valid = (1..=64).contains(&self.name.len()) && self.name.bytes().all(is_plain);
        let redefines_utc = self.name == "UTC" && *self != Self::utc();
        let are_times_valid = times.is_sorted_by(|earlier, later| earlier < later)
            && times.iter().all(|time| time % MINUTE == 0 && time / MINUTE <= LATEST_MINUTE);
        let are_offsets_valid = !self.offsets.is_empty()
            && self.offsets.iter().all(|(_, offset)| offset.unsigned_abs() < MINUTES_PER_DAY);
        let is_valid = is_name_valid && !redefines_utc && are_times_valid && are_offsets_valid;
        if is_valid { Ok(()) } else { Err(CalendarError::ZoneOffsets(self.name.clone())) }
    }
}

impl WeeklyPeriod {
    /// Returns whether the period contains this minute of local time, counted from 1970.
    fn contains(self, local_minute: u64) -> bool {
        // Weekdays count from Monday as 0, and 1 January 1970 was a Thursday.
        const THURSDAY: u64 = 3;
        let today = (local_minute / DAY + THURSDAY) % 7;
        let yesterday = if today == 0 { 6 } else { today - 1 };
        // `days` has one bit for each weekday on which the period starts.
        let starts_on = |weekday: u64| self.days & (1 << weekday) != 0;
        let minute = local_minute % DAY;
        let from = u64::from(self.from);
        let to = u64::from(self.to);
        if from < to {
            starts_on(today) && (from..to).contains(&minute)
        } else {
            // The period crosses midnight, so it may have started today or yesterday.
            (starts_on(today) && minute >= from) || (starts_on(yesterday) && minute < to)
        }
    }
}

impl Calendar {
    /// Returns whether a time is in the calendar, or `None` if that depends on an offset that is not listed.
    #[must_use]
    pub fn contains(&self, time: UnixMillis) -> Option<bool> {
        let minute = time.as_millis() / MINUTE;
        let Some(offset) = self.zone.offset_at(time) else {
            return if self.is_outside_at_any_offset(minute) { Some(false) } else { None };
        };
        let local = minute.saturating_add_signed(offset.into());
        Some(
            self.weekly.iter().any(|period| period.contains(local))
                || self.once.iter().any(|(from, to)| (from..to).contains(&&local)),
        )
    }

    /// Returns whether a UTC minute is outside the calendar whatever the zone's offset is. An offset is less than
    /// a day, so that holds if there are no weekly periods, and every one-off period is more than a day away.
    fn is_outside_at_any_offset(&self, minute: u64) -> bool {
        let is_near_a_period =
            self.once.iter().any(|&(from, to)| from <= minute + DAY && minute < to.saturating_add(DAY));
        self.weekly.is_empty() && !is_near_a_period
    }

    /// Returns the next time after `time` at which the calendar starts, ends, or becomes known or unknown.
    /// Returns `None` if that does not happen `within` this duration.
    #[must_use]
    pub fn next_change(&self, time: UnixMillis, within: Millis) -> Option<UnixMillis> {
        let current_result = self.contains(time);
        let last_minute = time.plus(within).as_millis() / MINUTE;
        let mut minute = time.as_millis() / MINUTE;
        loop {
            minute = self.next_edge(minute);
            if minute > last_minute {
                return None;
            }
            let candidate = UnixMillis::new(minute * MINUTE);
            if self.contains(candidate) != current_result {
                return Some(candidate);
            }
        }
    }

    /// Returns the next minute at which the zone's offset changes, or a period may start or end. It is at
    /// most a day after `utc_minute`. Both count minutes since 1970 in UTC.
    fn next_edge(&self, utc_minute: u64) -> u64 {
        let offset = self.zone.offset_at(UnixMillis::new(utc_minute.saturating_mul(MINUTE)));
        let local_minute = utc_minute.saturating_add_signed(offset.unwrap_or(0).into());
        // Without a known offset, `contains` widens each one-off period by a day on both sides.
        let margin_minutes = if offset.is_some() { 0 } else { DAY };

        let mut wait_minutes = DAY;
        // Keeps the shortest wait for any future `edge`. `edge` and `now` must be minutes on the same scale.
        let mut shorten_wait_to = |edge: u64, now: u64| {
            if edge > now {
                wait_minutes = wait_minutes.min(edge - now);
            }
        };
        let zone_changes = self.zone.offsets.iter().map(|(from, _)| *from).chain([self.zone.until]);
        for change in zone_changes {
            shorten_wait_to(change.as_millis().div_ceil(MINUTE), utc_minute);
        }
        let minute_of_day = local_minute % DAY;
        for time_of_day in self.weekly.iter().flat_map(|period| [period.from, period.to]) {
            let today = u64::from(time_of_day) % DAY; // 24:00 is 00:00.
            let tomorrow = today + DAY;
            shorten_wait_to(today, minute_of_day);
            shorten_wait_to(tomorrow, minute_of_day);
        }
        for (from, to) in &self.once {
            shorten_wait_to(from.saturating_sub(margin_minutes), local_minute);
            shorten_wait_to(to.saturating_add(margin_minutes), local_minute);
        }
        utc_minute + wait_minutes
    }

    /// Returns the time at which the zone's offsets run out, if the calendar has periods after that.
    #[must_use]
    pub fn known_until(&self) -> Option<UnixMillis> {
        let until = self.zone.until.as_millis() / MINUTE;
        let has_later_periods =
            !self.weekly.is_empty() || self.once.iter().any(|(_, to)| to.saturating_add(DAY) > until);
        (has_later_periods && until < LATEST_MINUTE).then_some(self.zone.until)
    }

    /// Validates the time zone, the patterns of the frozen targets and the periods.
    pub(super) fn check(&self) -> Result<(), CalendarError> {
        self.zone.check()?;
        if !self.freezes.is_empty() {
            OperatorScope::check_patterns(&self.freezes)?;
        }
        let is_valid = |period: &WeeklyPeriod| {
            // `days` has one bit for each of the seven weekdays, and at least one must be set.
            (1..128).contains(&period.days)
                && period.from < MINUTES_PER_DAY
                && period.to <= MINUTES_PER_DAY
                && period.from != period.to
        };
        if !(1..=MAX_PERIODS).contains(&(self.weekly.len() + self.once.len())) {
            Err(CalendarError::PeriodCount)
        } else if !self.weekly.iter().all(is_valid) {
            Err(CalendarError::WeeklyPeriod)
        } else if self.once.iter().any(|(from, to)| from >= to || *to > LATEST_MINUTE) {
            Err(CalendarError::OneOffPeriod)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Calendar, Millis, UnixMillis, WeeklyPeriod, ZoneOffsets};

    /// Midnight UTC on the Sundays of 2027 on which Berlin's clocks change, at 01:00 UTC.
    const SPRING: u64 = 1_806_192_000;
    const AUTUMN: u64 = 1_824_940_800;
    const DAY: Millis = Millis::from_secs(86_400);

    fn at(midnight: u64, minutes: i64) -> UnixMillis {
        UnixMillis::new(midnight.saturating_add_signed(minutes * 60) * 1000)
    }

    fn in_berlin(days: u8, from: u16, to: u16) -> Calendar {
        let offsets = vec![(UnixMillis::ZERO, 60), (at(SPRING, 60), 120), (at(AUTUMN, 60), 60)];
        let zone = ZoneOffsets { name: "Europe/Berlin".to_owned(), offsets, until: at(AUTUMN, 10_000) };
        Calendar { zone, weekly: vec![WeeklyPeriod { days, from, to }], once: Vec::new(), freezes: [].into() }
    }

    /// Returns the minutes after `midnight` at which the calendar starts and ends, from two hours before it.
    fn changes(calendar: &Calendar, midnight: u64) -> Vec<i64> {
        let times = std::iter::successors(Some(at(midnight, -120)), |time| calendar.next_change(*time, DAY));
        let minutes =
            times.skip(1).map(|time| (time.as_millis().cast_signed() / 1000 - midnight.cast_signed()) / 60);
        minutes.take_while(|minute| *minute < 1200).collect()
    }

    #[test]
    fn a_skipped_hour_is_in_no_period_and_a_repeated_hour_counts_twice() {
        let sunday = |from, to| in_berlin(1 << 6, from, to);
        assert_eq!(changes(&sunday(120, 150), SPRING), [0_i64; 0]);
        assert_eq!(changes(&sunday(150, 240), SPRING), [60, 120]);
        assert_eq!(changes(&sunday(120, 150), AUTUMN), [0, 30, 60, 90]);
        assert_eq!(changes(&sunday(60, 240), AUTUMN), [-60, 180]);
    }

    #[test]
    fn a_period_that_passes_midnight_belongs_to_the_day_on_which_it_starts() {
        assert_eq!(changes(&in_berlin(1 << 5, 23 * 60 + 30, 6 * 60), SPRING), [-90, 240]);
        assert_eq!(changes(&in_berlin(1 << 4, 23 * 60 + 30, 6 * 60), SPRING), [0_i64; 0]);
    }

    #[test]
    fn without_offsets_a_calendar_is_unknown_unless_no_period_is_near() {
        let weekly = in_berlin(127, 0, 1440);
        assert_eq!(
            (weekly.contains(at(AUTUMN, 9_999)), weekly.contains(at(AUTUMN, 10_000))),
            (Some(true), None)
        );
        let start = AUTUMN / 60 + 20_000;
        let once = Calendar { weekly: Vec::new(), once: vec![(start, start + 60)], ..weekly };
        assert_eq!(
            [10_000, 19_000, 30_000].map(|minutes| once.contains(at(AUTUMN, minutes))),
            [Some(false), None, Some(false)]
        );
        assert_eq!(once.known_until(), Some(at(AUTUMN, 10_000)));
    }

    #[test]
    fn nothing_changes_at_the_largest_time() {
        assert_eq!(in_berlin(127, 0, 60).next_change(UnixMillis::new(u64::MAX), DAY), None);
    }

    #[test]
    fn the_next_change_is_the_one_that_a_search_by_minutes_finds() {
        let (start, at) = (20_000 * super::DAY, |minute| UnixMillis::new(minute * super::MINUTE));
        let offsets = vec![
            (at(start + 30), 60),
            (at(start + super::DAY + 60), 120),
            (at(start + 2 * super::DAY + 60), -330),
        ];
        let zone = ZoneOffsets { name: "Test/Zone".to_owned(), offsets, until: at(start + 4 * super::DAY) };
        let weekly = [(127, 135, 165), (0b101_0101, 1380, 200), (0b10, 0, 1440)]
            .map(|(days, from, to)| WeeklyPeriod { days, from, to });
        let once = vec![
            (start + super::DAY + 150, start + 2 * super::DAY + 7),
            (start + 6 * super::DAY + 5, start + 6 * super::DAY + 9),
        ];
        for weekly in [&weekly[..], &weekly[..1], &[]] {
            let calendar = Calendar {
                zone: zone.clone(),
                weekly: weekly.to_vec(),
                once: once.clone(),
                freezes: [].into(),
            };
            for minute in (start..start + 8 * super::DAY).step_by(37) {
                let now = calendar.contains(at(minute));
                let expected =
                    (minute + 1..=minute + 2 * super::DAY).map(at).find(|it| calendar.contains(*it) != now);
                assert_eq!(
                    calendar.next_change(at(minute), Millis::new(2 * super::DAY * super::MINUTE)),
                    expected,
                    "{minute}"
                );
            }
        }
    }
}
