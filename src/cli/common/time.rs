//! Parses times as people type them (`2h ago`, `03:00`, `2026-03-01 03:00` or RFC 3339), and checks the ranges
//! of durations in flags.

use jiff::{
    Timestamp, ZonedDateTime,
    civil::{DateTime, Time},
    tz::TimeZone,
};
use std::{fmt, ops::RangeInclusive};

use quorate_explain::text::format_date;
use quorate_runtime::clock::wall_clock;
use quorate_types::{InvalidDuration, Millis, UnixMillis, parse_duration, parse_duration_within};

const EXPECTED: &str =
    "expected a time such as \"2h ago\", 03:00, \"2026-03-01 03:00\" or 2026-03-01T03:00:00Z";

/// A time from the command line. It displays with the zone in which it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TypedTime {
    pub(crate) at: UnixMillis,
    /// The local date, time and zone, if the text was read in a zone other than UTC.
    local: Option<String>,
}

impl fmt::Display for TypedTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_date(self.at))?;
        self.local.iter().try_for_each(|local| write!(f, " ({local})"))
    }
}

/// Formats a time like `Sunday 2026-12-13 12:00:00 UTC`.
pub(crate) fn format_weekday_and_date(at: UnixMillis) -> String {
    let weekday = Timestamp::from_millisecond(at.as_millis().cast_signed())
        .map(|time| time.strftime("%A ").to_string());
    weekday.unwrap_or_default() + &format_date(at)
}

/// Parses a time. One without an offset is in this machine's zone, unless it ends in `UTC`.
pub(crate) fn parse_time(text: &str) -> Result<TypedTime, &'static str> {
    parse_in_zone(text, wall_clock(), TimeZone::try_system().ok())
}

/// Parses an age (`2h ago`), a timestamp with an offset (RFC 3339), or a date or time of day without one
/// (`03:00`). `zone` is this machine's time zone, if known.
fn parse_in_zone(text: &str, now: UnixMillis, zone: Option<TimeZone>) -> Result<TypedTime, &'static str> {
    let text = text.trim();
    let from_timestamp = |time: Timestamp| {
        u64::try_from(time.as_millisecond()).map(UnixMillis::new).map_err(|_| "the time is before 1970")
    };
    if let Some(ago) = parse_age(text) {
        return Ok(TypedTime { at: now.minus(ago), local: None });
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(TypedTime { at: from_timestamp(time)?, local: None });
    }

    // The text has no offset, so it is a date or a time of day in some zone.
    let (text, zone) = match text.strip_suffix("UTC").or_else(|| text.strip_suffix('Z')) {
        Some(text) => (text.trim_end(), TimeZone::UTC),
        None => (text, zone.ok_or("this machine's time zone is unknown; add UTC to the time, or set TZ")?),
    };
    let now = Timestamp::from_millisecond(now.as_millis().cast_signed())
        .map_err(|_| "this machine's clock is out of range")?;
    let time = parse_civil(text, &now.to_zoned_datetime(zone)).ok_or(EXPECTED)?;
    // The local form is shown beside UTC only if the two differ.
    let local = (!time.offset().is_zero()).then(|| time.strftime("%Y-%m-%d %H:%M:%S %Z").to_string());
    Ok(TypedTime { at: from_timestamp(time.timestamp())?, local })
}

/// Parses a duration that may be zero.
pub(crate) fn parse_any_duration(text: &str) -> Result<Millis, InvalidDuration> {
    parse_duration(text).ok_or(InvalidDuration::Malformed)
}

pub(crate) fn parse_positive_duration(text: &str) -> Result<Millis, InvalidDuration> {
    parse_duration_within(text, Millis::new(1)..=Millis::MAX)
}

/// Returns the parser for a number of seconds in a range, which may also be written as a duration.
pub(crate) fn seconds_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, InvalidSeconds> + Clone {
    move |text| {
        let seconds: u64 = match text.parse() {
            Ok(seconds) => seconds,
            Err(_) => parse_duration(text).ok_or(InvalidSeconds::Malformed)?.as_millis().div_ceil(1_000),
        };
        if seconds < *range.start() {
            Err(InvalidSeconds::TooShort { minimum: *range.start() })
        } else if seconds > *range.end() {
            Err(InvalidSeconds::TooLong { maximum: *range.end() })
        } else {
            Ok(seconds)
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidSeconds {
    #[error("give a number of seconds, or a duration such as 40s or 2m")]
    Malformed,
    #[error("it must be at least {minimum} s")]
    TooShort { minimum: u64 },
    #[error("it must be at most {maximum} s")]
    TooLong { maximum: u64 },
}

/// Parses a duration of at most 100 years, so that adding it to the current time cannot overflow.
pub(crate) fn parse_long_duration(text: &str) -> Result<Millis, InvalidDuration> {
    parse_duration_within(text, Millis::from_secs(1)..=Millis::from_secs(100 * 366 * 86_400))
}

/// Parses an age such as `2h`, `90 min ago` or `now`.
fn parse_age(text: &str) -> Option<Millis> {
    match text {
        "now" => Some(Millis::ZERO),
        // It could also mean the start of Unix time.
        "0" => None,
        _ => parse_duration(text.strip_suffix("ago").unwrap_or(text)),
    }
}

/// Parses a date and time, or a time of day, which means its most recent occurrence.
fn parse_civil(text: &str, now: &ZonedDateTime) -> Option<ZonedDateTime> {
    let in_zone = |time: DateTime| time.to_zoned_datetime(now.time_zone().clone()).ok();
    if text.contains('-') {
        return in_zone(text.parse().ok()?);
    }
    let time = Time::strptime("%H:%M:%S", text).or_else(|_| Time::strptime("%H:%M", text)).ok()?;
    let today = in_zone(now.date().to_datetime(time))?;
    if today <= *now { Some(today) } else { in_zone(now.date().yesterday().ok()?.to_datetime(time)) }
}

#[cfg(test)]
mod tests {
    use super::{TimeZone, UnixMillis, parse_in_zone};

    #[test]
    fn times_are_read_as_people_type_them_and_show_their_zone() {
        // 2023-11-14 22:13:20 UTC.
        let now = UnixMillis::new(1_700_000_000_000);
        let zone = TimeZone::posix("CET-1").ok();
        let parse = |text| parse_in_zone(text, now, zone.clone()).map(|time| time.to_string());
        for (text, expected) in [
            ("2h ago", "2023-11-14 20:13:20 UTC"),
            ("90 minutes ago", "2023-11-14 20:43:20 UTC"),
            ("1h30m ago", "2023-11-14 20:43:20 UTC"),
            ("1d", "2023-11-13 22:13:20 UTC"),
            ("3:00", "2023-11-14 02:00:00 UTC (2023-11-14 03:00:00 CET)"),
            ("23:30", "2023-11-13 22:30:00 UTC (2023-11-13 23:30:00 CET)"),
            ("03:00:05 UTC", "2023-11-14 03:00:05 UTC"),
            ("2023-11-01 03:00", "2023-11-01 02:00:00 UTC (2023-11-01 03:00:00 CET)"),
            ("2023-11-01 03:00:00 UTC", "2023-11-01 03:00:00 UTC"),
            ("2023-11-01T03:00:00+02:00", "2023-11-01 01:00:00 UTC"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
        }
        for text in
            ["", "soon", "25:00", "0", "12", "2 fortnights ago", "1900-01-01", "99999999999999999999d"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
