//! Validates the `[[calendar]]` and `[[time_zone]]` tables of a policy file.

use jiff::{
    SignedDuration, Timestamp,
    civil::{Date, DateTime},
    tz::Offset,
};
use serde::Deserialize;
use std::collections::BTreeMap;
use toml::Spanned;

use super::fields::resolve_names;
use crate::time_zones::format_minutes;
use quorate_documents::governance::{Calendar, MINUTES_PER_DAY, WeeklyPeriod, ZoneOffsets};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::UnixMillis;

/// The names of the days, in the order of the bits of [`WeeklyPeriod::days`].
pub(crate) const DAY_NAMES: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CalendarText {
    pub(super) name: Spanned<String>,
    time_zone: Spanned<String>,
    #[serde(default)]
    weekly: Vec<WeeklyText>,
    #[serde(default)]
    once: Vec<OnceText>,
    #[serde(default)]
    freezes: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WeeklyText {
    days: Option<Vec<Spanned<String>>>,
    from: Spanned<String>,
    to: Spanned<String>,
}

/// A period whose ends are strings or TOML dates.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OnceText {
    from: Spanned<toml::Value>,
    to: Spanned<toml::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ZoneText {
    name: Spanned<String>,
    until: Spanned<String>,
    offsets: Vec<Spanned<String>>,
}

/// Validates the calendars and returns them by name, each with the offsets of its time zone from `zones`.
pub(super) fn check_calendars(
    calendars: &[CalendarText],
    zones: &[ZoneText],
    source: ConfigText<'_>,
) -> Result<BTreeMap<String, Calendar>, ConfigError> {
    let mut offsets_by_zone = BTreeMap::from([("UTC", ZoneOffsets::utc())]);
    for ZoneText { name, until, offsets } in zones {
        let hint = "write the offsets again with `quorate policy zones FILE`";
        let offsets =
            offsets.iter().map(|text| parse(text, parse_offset, hint, source)).collect::<Result<_, _>>()?;
        let zone = ZoneOffsets {
            name: name.get_ref().clone(),
            offsets,
            until: parse(until, parse_instant, hint, source)?,
        };
        if offsets_by_zone.insert(name.get_ref(), zone).is_some() {
            return Err(
                source.error(name.span(), "this time zone appears twice, or is UTC, which needs no table")
            );
        }
    }

    let mut checked = BTreeMap::new();
    for CalendarText { name, time_zone, weekly, once, freezes } in calendars {
        let Some(zone) = offsets_by_zone.get(time_zone.get_ref().as_str()).cloned() else {
            let message = format!(
                "the file has no offsets for this time zone; add them with `quorate policy zones {}`",
                source.file
            );
            return Err(source.error(time_zone.span(), message));
        };
        let calendar = Calendar {
            zone,
            weekly: weekly.iter().map(|period| check_weekly(period, source)).collect::<Result<_, _>>()?,
            once: once.iter().map(|period| check_once(period, source)).collect::<Result<_, _>>()?,
            freezes: resolve_names(freezes, source)?,
        };
        if checked.insert(name.get_ref().clone(), calendar).is_some() {
            return Err(source.error(name.span(), format!("calendar {} appears twice", name.get_ref())));
        }
    }
    Ok(checked)
}

/// Returns a warning for each calendar with a period or time zone that is valid but probably a mistake.
pub(super) fn calendar_warnings(calendars: &BTreeMap<String, Calendar>) -> impl Iterator<Item = String> {
    let mut warnings = Vec::new();
    for (name, calendar) in calendars {
        // A one-off period ends at a minute since 1970. Convert that to a minute of the day, as weekly
        // periods have.
        let one_off_ends =
            calendar.once.iter().filter_map(|(_, to)| u16::try_from(to % u64::from(MINUTES_PER_DAY)).ok());
        let mut ends = calendar.weekly.iter().map(|period| period.to).chain(one_off_ends);
        // A period excludes its end, so an end such as 23:59 was probably meant to be the full hour.
        if let Some(end) = ends.find(|end| end % 60 == 59) {
            let written = format_minutes(end);
            let meant = format_minutes(end + 1);
            warnings.push(format!(
                "calendar {name} has a period that ends at {written}, which leaves out that minute; to include \
                 it, write {meant}"
            ));
        }
        let zone = &calendar.zone.name;
        if let Some(why) = zone_surprise(zone) {
            warnings.push(format!("calendar {name} has the time zone {zone}, {why}"));
        }
    }
    warnings.into_iter()
}

/// Returns an explanation if the time zone is one of a few that are known not to behave as their names
/// suggest.
fn zone_surprise(zone: &str) -> Option<&'static str> {
    match zone.to_ascii_uppercase().as_str() {
        "EST" => Some(
            "which has no daylight saving time; for the clocks of the US East Coast, use America/New_York",
        ),
        "MST" => Some(
            "which has no daylight saving time; for the clocks of most of that region, use America/Denver",
        ),
        "GMT" | "ETC/GMT" => {
            Some("which has no summer time; use Europe/London for British clocks, or else UTC")
        }
        name if name.starts_with("ETC/GMT+") || name.starts_with("ETC/GMT-") => {
            Some("whose sign is reversed, so that Etc/GMT+5 is five hours behind UTC; use the name of a city")
        }
        _ => None,
    }
}

fn parse<T>(
    text: &Spanned<String>,
    read: fn(&str) -> Option<T>,
    expected: &str,
    source: ConfigText<'_>,
) -> Result<T, ConfigError> {
    read(text.get_ref())
        .ok_or_else(|| source.error(text.span(), format!("this value is invalid; {expected}")))
}

/// Parses a weekly period. Its days are a mask with one bit for each weekday, and default to every day.
fn check_weekly(
    WeeklyText { days, from, to }: &WeeklyText,
    source: ConfigText<'_>,
) -> Result<WeeklyPeriod, ConfigError> {
    const EVERY_DAY: u8 = 0b111_1111;
    let mut bits = if days.is_some() { 0 } else { EVERY_DAY };
    for text in days.iter().flatten() {
        bits |= parse(
            text,
            parse_days,
            "use mon, tue, wed, thu, fri, sat, sun, or a range such as mon-fri",
            source,
        )?;
    }
    let time = |text| parse(text, parse_time_of_day, "use a time from 00:00 to 24:00", source);
    Ok(WeeklyPeriod { days: bits, from: time(from)?, to: time(to)? })
}

/// Parses a day or a range of days into one bit for each day. A range may wrap around, as `fri-mon` does.
fn parse_days(text: &str) -> Option<u8> {
    let index = |name: &str| DAY_NAMES.iter().position(|day| day.eq_ignore_ascii_case(name));
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = index(first)?;
    let last = index(last)?;
    let mut day = first;
    let mut bits = 1 << day;
    while day != last {
        day = (day + 1) % DAY_NAMES.len();
        bits |= 1 << day;
    }
    Some(bits)
}

/// Parses `HH:MM` into minutes since midnight. The latest time is `24:00`.
fn parse_time_of_day(text: &str) -> Option<u16> {
    let (hours, minutes) = text.split_once(':')?;
    // Integer parsing alone would accept `9:5` and `+9:00`.
    if minutes.len() != 2 || hours.starts_with('+') {
        return None;
    }
    let hours: u8 = hours.parse().ok()?;
    let minutes: u8 = minutes.parse().ok()?;
    let total = u16::from(hours) * 60 + u16::from(minutes);
    (minutes < 60 && total <= MINUTES_PER_DAY).then_some(total)
}

/// Returns the start and end of a one-off period, in local minutes since 1970.
fn check_once(OnceText { from, to }: &OnceText, source: ConfigText<'_>) -> Result<(u64, u64), ConfigError> {
    let minute = |value: &Spanned<toml::Value>, edge: PeriodEdge| {
        // The value is a string or an unquoted TOML date.
        let text = value.get_ref().as_str().map_or_else(|| value.get_ref().to_string(), str::to_owned);
        parse_local_minute(&text, edge).ok_or_else(|| {
            let message = "use a date such as \"2027-12-20\", or a local time such as \"2027-12-20 18:00\", without an offset";
            source.error(value.span(), message)
        })
    };
    Ok((minute(from, PeriodEdge::Start)?, minute(to, PeriodEdge::End)?))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PeriodEdge {
    Start,
    End,
}

/// Parses a local time into minutes since 1970, or returns `None` if it is invalid. A date without a time
/// means the whole day: 00:00 at the start of a period, and 24:00 at its end.
fn parse_local_minute(text: &str, edge: PeriodEdge) -> Option<u64> {
    let (date, time) = match text.split_once([' ', 'T']) {
        Some((date, time)) => (date, Some(time)),
        None => (text, None),
    };
    // The result is a local time, so no offset is applied.
    let midnight = Offset::UTC.to_timestamp(DateTime::from(date.parse::<Date>().ok()?)).ok()?;
    let minutes = match time {
        // An unquoted TOML time has seconds, which are accepted if they are zero.
        Some(time) => parse_time_of_day(time).or_else(|| parse_time_of_day(time.strip_suffix(":00")?))?,
        None if edge == PeriodEdge::End => MINUTES_PER_DAY,
        None => 0,
    };
    let moment = midnight.checked_add(SignedDuration::from_mins(minutes.into())).ok()?;
    u64::try_from(moment.as_second() / 60).ok()
}

fn parse_instant(text: &str) -> Option<UnixMillis> {
    u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok().map(UnixMillis::new)
}

/// Parses an entry such as `2027-03-28T01:00:00Z +02:00`.
fn parse_offset(text: &str) -> Option<(UnixMillis, i16)> {
    let (from, offset) = text.split_once(' ')?;
    let (sign, size) = match offset.strip_prefix('+') {
        Some(size) => (1, size),
        None => (-1, offset.strip_prefix('-')?),
    };
    Some((parse_instant(from)?, sign * parse_time_of_day(size)?.cast_signed()))
}
