//! Parses times as people and programs write them: dates with an optional time of day and UTC offset, and
//! Unix timestamps.
//!
//! This module parses each value in isolation. Invariant: an ambiguous date is returned with both of its
//! interpretations.

use jiff::{civil, fmt::strtime::BrokenDownTime, tz::Offset};

use quorate_types::UnixMillis;

/// The possible interpretations of a date's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParsedDate {
    /// The date has only one interpretation.
    Unambiguous(UnixMillis),
    /// The day comes first, because the first number is greater than 12.
    DayFirst(UnixMillis),
    /// The month comes first, because the second number is greater than 12.
    MonthFirst(UnixMillis),
    /// Either the day or the month may come first.
    Ambiguous { day_first: DateInterpretation, month_first: DateInterpretation },
}

/// One interpretation of a date: its timestamp and its calendar date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DateInterpretation {
    pub(crate) at: UnixMillis,
    pub(crate) date: civil::Date,
}

/// The unambiguous date formats, keyed by the first non-digit character. The key `'0'` stands for any letter.
const DATE_FORMATS: [(char, &[&str]); 5] = [
    ('-', &["%Y-%m-%d", "%d-%b-%Y"]),
    ('/', &["%Y/%m/%d", "%d/%b/%Y"]),
    // In dates with dots, the day always comes before the month, unless the year is first.
    ('.', &["%d.%m.%Y", "%Y.%m.%d"]),
    (' ', &["%d %b %Y", "%d %B %Y"]),
    ('0', &["%b %d, %Y", "%B %d, %Y", "%b %d %Y", "%a, %d %b %Y", "%a %b %d %Y"]),
];

/// The ambiguous date formats: the separator, the day-first format and the month-first format.
const AMBIGUOUS_DATE_FORMATS: [(char, &str, &str); 2] =
    [('/', "%d/%m/%Y", "%m/%d/%Y"), ('-', "%d-%m-%Y", "%m-%d-%Y")];

/// The time-of-day formats. Any text after a match must be a UTC offset, so `1:30 PM` is not parsed as 1:30.
const TIME_OF_DAY_FORMATS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];

/// Parses a date in or after 1970, with an optional time of day and UTC offset.
pub(crate) fn parse_date(text: &str) -> Option<ParsedDate> {
    const KEY_FOR_ANY_LETTER: char = '0';
    // The first character that is no digit selects the formats. All letters, as in a month's name, share one
    // key. That key is a digit, so no real separator equals it.
    let mark = text.chars().find(|c| !c.is_ascii_digit())?;
    let mark = if mark.is_alphabetic() { KEY_FOR_ANY_LETTER } else { mark };
    let (_mark, forms) = DATE_FORMATS.iter().find(|(first, _)| *first == mark)?;
    if let Some(moment) = forms.iter().find_map(|form| parse_with_format(form, text)) {
        return Some(ParsedDate::Unambiguous(moment.at));
    }
    // A date that does not start with its year can have the day or the month first, so try both.
    let (_mark, day_first, month_first) = AMBIGUOUS_DATE_FORMATS.iter().find(|(first, ..)| *first == mark)?;
    match (parse_with_format(day_first, text), parse_with_format(month_first, text)) {
        // The day equals the month, so the order does not matter.
        (Some(one), Some(other)) if one == other => Some(ParsedDate::Unambiguous(one.at)),
        (Some(day_first), Some(month_first)) => Some(ParsedDate::Ambiguous { day_first, month_first }),
        (Some(moment), None) => Some(ParsedDate::DayFirst(moment.at)),
        (None, Some(moment)) => Some(ParsedDate::MonthFirst(moment.at)),
        (None, None) => None,
    }
}

/// Parses a date in the `strptime` format `form`, followed by an optional time of day and UTC offset. Returns
/// `None` for a time before 1970.
fn parse_with_format(form: &str, text: &str) -> Option<DateInterpretation> {
    let (date, end) = BrokenDownTime::parse_prefix(form, text).ok()?;
    let date = date.to_date().ok()?;
    let rest = text.get(end..)?;
    let (time, offset) = if rest.is_empty() {
        (civil::Time::midnight(), Offset::UTC)
    } else {
        // The time follows a space or a `T`, which may come after a comma.
        let clock = rest.strip_prefix(',').unwrap_or(rest).strip_prefix([' ', 'T', 't'])?;
        parse_time_of_day(clock)?
    };
    let at = offset.to_timestamp(date.to_datetime(time)).ok()?.as_millisecond();
    Some(DateInterpretation { at: UnixMillis::new(u64::try_from(at).ok()?), date })
}

/// Parses a time of day and the UTC offset that follows it.
fn parse_time_of_day(text: &str) -> Option<(civil::Time, Offset)> {
    // Some programs write a decimal comma, and a narrow space before AM or PM.
    let text = text.replace(',', ".").replace(['\u{a0}', '\u{202f}'], " ");
    TIME_OF_DAY_FORMATS.iter().find_map(|form| {
        let (clock, end) = BrokenDownTime::parse_prefix(form, &text).ok()?;
        Some((clock.to_time().ok()?, parse_offset(text.get(end..)?.trim_start())?))
    })
}

fn parse_offset(text: &str) -> Option<Offset> {
    if ["", "z", "utc", "gmt"].iter().any(|utc| text.eq_ignore_ascii_case(utc)) {
        return Some(Offset::UTC);
    }
    ["%z", "%:::z"].iter().find_map(|form| BrokenDownTime::parse(form, text).ok()?.offset())
}

/// Returns whether the text is a time of day without a date.
pub(crate) fn is_time_of_day(text: &str) -> bool {
    parse_time_of_day(text).is_some()
}

/// Returns whether the text is a number or a date, and so could be a time.
pub(crate) fn is_time(text: &str) -> bool {
    crate::number::parse(text).is_some() || parse_date(text).is_some()
}

/// Parses a normalized number as a Unix timestamp. The number of digits selects seconds, milliseconds,
/// microseconds or nanoseconds.
pub(crate) fn parse_unix_timestamp(number: &str) -> Option<UnixMillis> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = whole.parse().ok()?;
    let millis = match whole.len() {
        // A number such as 20261201 is a date, not a timestamp in 1970.
        8 if parse_with_format("%Y%m%d", whole).is_some() => return None,
        // Seconds, with the first three digits of the fraction as milliseconds.
        1..=11 => {
            let fraction_millis: u64 = format!("{fraction:0<3}").get(..3)?.parse().ok()?;
            count * 1000 + fraction_millis
        }
        13 => count,             // Milliseconds.
        16 => count / 1000,      // Microseconds.
        19 => count / 1_000_000, // Nanoseconds.
        _ => return None,
    };
    Some(UnixMillis::new(millis))
}

/// Returns whether a number could be a spreadsheet serial date in the years 2000 to 2050.
pub(crate) fn is_serial_date(number: &str) -> bool {
    let whole = number.split('.').next().unwrap_or_default();
    whole.parse().is_ok_and(|day: u32| (36_526..54_789).contains(&day))
}
