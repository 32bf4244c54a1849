//! Times as people and programs write them: dates with a time of day and an offset, and numbers since 1970.
//!
//! It looks at one time at a time. Invariant: a date that can be read in two ways is told as both.

use jiff::{civil, fmt::strtime::BrokenDownTime, tz::Offset};

use quorate_types::UnixMillis;

/// What a text says as a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Date {
    /// Its form leaves no choice.
    Sure(UnixMillis),
    /// The day is before the month, because there are not so many months.
    DayFirst(UnixMillis),
    /// The month is before the day, for the same reason.
    MonthFirst(UnixMillis),
    /// Both are possible.
    Either { day_first: Moment, month_first: Moment },
}

/// A time, and the date that was read for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) at: UnixMillis,
    pub(crate) date: civil::Date,
}

/// Forms of dates by the first character that is not a digit; `0` stands for a letter.
const DATES: [(char, &[&str]); 5] = [
    ('-', &["%Y-%m-%d", "%d-%b-%Y"]),
    ('/', &["%Y/%m/%d", "%d/%b/%Y"]),
    // With points the day is always first.
    ('.', &["%d.%m.%Y", "%Y.%m.%d"]),
    (' ', &["%d %b %Y", "%d %B %Y"]),
    ('0', &["%b %d, %Y", "%B %d, %Y", "%b %d %Y", "%a, %d %b %Y", "%a %b %d %Y"]),
];

/// Forms in which the day or the month is first.
const DAY_AND_MONTH: [(char, &str, &str); 2] = [('/', "%d/%m/%Y", "%m/%d/%Y"), ('-', "%d-%m-%Y", "%m-%d-%Y")];

/// What stands behind one of these must be an offset, so `1:30 PM` is not 1:30.
const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];

/// A date from 1970 on, alone or with a time of day and an offset from UTC.
pub(crate) fn read_date(text: &str) -> Option<Date> {
    let mark = text.chars().find(|c| !c.is_ascii_digit())?;
    let mark = if mark.is_alphabetic() { '0' } else { mark };
    let (_, forms) = DATES.iter().find(|(first, _)| *first == mark)?;
    if let Some(moment) = forms.iter().find_map(|form| read_as(form, text)) {
        return Some(Date::Sure(moment.at));
    }
    let (_, day_first, month_first) = DAY_AND_MONTH.iter().find(|(first, ..)| *first == mark)?;
    match (read_as(day_first, text), read_as(month_first, text)) {
        (Some(one), Some(other)) if one == other => Some(Date::Sure(one.at)),
        (Some(day_first), Some(month_first)) => Some(Date::Either { day_first, month_first }),
        (Some(moment), None) => Some(Date::DayFirst(moment.at)),
        (None, Some(moment)) => Some(Date::MonthFirst(moment.at)),
        (None, None) => None,
    }
}

fn read_as(form: &str, text: &str) -> Option<Moment> {
    let (date, end) = BrokenDownTime::parse_prefix(form, text).ok()?;
    let date = date.to_date().ok()?;
    let rest = text.get(end..)?;
    let (time, offset) = if rest.is_empty() {
        (civil::Time::midnight(), Offset::UTC)
    } else {
        let clock = rest.strip_prefix(',').unwrap_or(rest).strip_prefix([' ', 'T', 't'])?;
        read_clock(clock)?
    };
    let at = offset.to_timestamp(date.to_datetime(time)).ok()?.as_millisecond();
    Some(Moment { at: UnixMillis::new(u64::try_from(at).ok()?), date })
}

/// A time of day, and the offset behind it.
fn read_clock(text: &str) -> Option<(civil::Time, Offset)> {
    // Some programs write a comma before the fraction, and a narrow blank before AM.
    let text = text.replace(',', ".").replace(['\u{a0}', '\u{202f}'], " ");
    CLOCKS.iter().find_map(|form| {
        let (clock, end) = BrokenDownTime::parse_prefix(form, &text).ok()?;
        Some((clock.to_time().ok()?, read_offset(text.get(end..)?.trim_start())?))
    })
}

fn read_offset(text: &str) -> Option<Offset> {
    if ["", "z", "utc", "gmt"].iter().any(|utc| text.eq_ignore_ascii_case(utc)) {
        return Some(Offset::UTC);
    }
    ["%z", "%:::z"].iter().find_map(|form| BrokenDownTime::parse(form, text).ok()?.offset())
}

/// Whether it is a time of day without a date.
pub(crate) fn is_clock(text: &str) -> bool {
    read_clock(text).is_some()
}

/// Whether it is a time, in whatever form.
pub(crate) fn is_time(text: &str) -> bool {
    crate::number::read(text).is_some() || read_date(text).is_some()
}

/// Seconds since 1970, or by their length milliseconds, microseconds or nanoseconds, in digits with a point.
pub(crate) fn since_1970(number: &str) -> Option<UnixMillis> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = whole.parse().ok()?;
    let millis = match whole.len() {
        // 20261201 is a date, and no moment of 1970.
        8 if read_as("%Y%m%d", whole).is_some() => return None,
        1..=11 => count * 1000 + format!("{fraction:0<3}").get(..3)?.parse::<u64>().ok()?,
        13 => count,
        16 => count / 1000,
        19 => count / 1_000_000,
        _ => return None,
    };
    Some(UnixMillis::new(millis))
}

/// Whether a number may count a spreadsheet's days, of 2000 to 2050.
pub(crate) fn is_day_number(number: &str) -> bool {
    let whole = number.split('.').next().unwrap_or_default();
    whole.parse().is_ok_and(|day: u32| (36_526..54_789).contains(&day))
}
