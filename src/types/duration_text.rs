//! Durations as people write them, in files, flags and forms.
//!
//! The grammar is Prometheus's (`500ms`, `7d`, `1h30m`), and also allows spaces and unit names (`90 minutes`).
//! Invariant: [`format_duration`] uses only the units of [`DURATION_UNITS`], because its output is stored in
//! files that earlier releases must read.

use std::ops::RangeInclusive;

use crate::Millis;

const DAY_MS: u64 = 86_400_000;

/// The units that durations are written in, and their lengths in milliseconds, largest first.
pub const DURATION_UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// A description of valid durations, for error messages.
pub const DURATION_FORMAT: &str = "a duration with a unit, such as \"500ms\", \"10s\", \"1h30m\" or \"7d\"";

/// The reason why a text is not an acceptable duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidDuration {
    /// The text does not follow the grammar.
    #[error("expected {DURATION_FORMAT}")]
    Malformed,
    #[error("expected a duration of at least {}", format_limit(*.0))]
    TooShort(Millis),
    #[error("expected a duration of at most {}", format_limit(*.0))]
    TooLong(Millis),
}

/// Parses whole numbers with units, largest unit first. Only `0` needs no unit. A day is always 24 hours, and
/// a year 365 days.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Millis> {
    let text = text.trim();
    if text == "0" {
        return Some(Millis::ZERO);
    }
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut total_ms: u64 = 0;
    let mut previous_unit_ms = u64::MAX;
    loop {
        let (number, after_number) = split_while(rest, char::is_ascii_digit);
        let (unit, after_unit) = split_while(after_number.trim_start(), char::is_ascii_alphabetic);
        // Each unit must be smaller than the one before, which also rules out repeats.
        let unit_ms = unit_length_ms(unit).filter(|length| *length < previous_unit_ms)?;
        let part_ms = number.parse::<u64>().ok()?.checked_mul(unit_ms)?;
        total_ms = total_ms.checked_add(part_ms)?;
        previous_unit_ms = unit_ms;
        rest = after_unit.trim_start();
        if rest.is_empty() {
            return Some(Millis::new(total_ms));
        }
    }
}

pub fn parse_duration_within(text: &str, allowed: RangeInclusive<Millis>) -> Result<Millis, InvalidDuration> {
    match parse_duration(text) {
        None => Err(InvalidDuration::Malformed),
        Some(duration) if duration < *allowed.start() => Err(InvalidDuration::TooShort(*allowed.start())),
        Some(duration) if duration > *allowed.end() => Err(InvalidDuration::TooLong(*allowed.end())),
        Some(duration) => Ok(duration),
    }
}

/// Formats a duration in the largest unit that gives a whole number, such as `90s` or `2m`.
#[must_use]
pub fn format_duration(span: Millis) -> String {
    let millis = span.as_millis();
    let fits = |(_, size): &(&str, u64)| millis != 0 && millis.is_multiple_of(*size);
    let (unit, size) = DURATION_UNITS.into_iter().find(fits).unwrap_or(("ms", 1));
    format!("{}{unit}", millis / size)
}

fn format_limit(limit: Millis) -> String {
    let millis = limit.as_millis();
    if millis.is_multiple_of(DAY_MS) { format!("{}d", millis / DAY_MS) } else { format_duration(limit) }
}

fn split_while(text: &str, belongs: fn(&char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|character| !belongs(&character)).unwrap_or(text.len()))
}

fn unit_length_ms(unit: &str) -> Option<u64> {
    match unit {
        "ms" => Some(1),
        "s" | "sec" | "secs" | "second" | "seconds" => Some(1000),
        "m" | "min" | "mins" | "minute" | "minutes" => Some(60_000),
        "h" | "hour" | "hours" => Some(3_600_000),
        "d" | "day" | "days" => Some(DAY_MS),
        "w" | "week" | "weeks" => Some(7 * DAY_MS),
        "y" | "year" | "years" => Some(365 * DAY_MS),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{DAY_MS, Millis, format_duration, parse_duration, parse_duration_within};

    #[test]
    fn prometheus_forms_and_unit_names_are_accepted() {
        for (text, millis) in [
            ("0", 0),
            ("0s", 0),
            ("500ms", 500),
            ("+30m", 1_800_000),
            ("7d", 7 * DAY_MS),
            ("1h30m", 5_400_000),
            ("1m1ms", 60_001),
            ("1y2w3d4h5m6s7ms", 382 * DAY_MS + 14_706_007),
            ("90 minutes", 5_400_000),
            (" 1 hour 30 min ", 5_400_000),
        ] {
            assert_eq!(parse_duration(text), Some(Millis::new(millis)), "{text}");
        }
    }

    #[test]
    fn ambiguous_or_overflowing_text_is_refused() {
        let malformed = ["", "+", "s", "10", "1m30", "1 0s", "1.5h", "-1s", "1M", "2 months", "1h\u{e9}"];
        let out_of_order = ["30m1h", "1h1h", "1ms1m"];
        let overflowing = ["18446744073709551615h", "1s18446744073709551615ms"];
        for text in [&malformed[..], &out_of_order, &overflowing].concat() {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn an_error_names_the_violated_limit() {
        let parse = |text| {
            parse_duration_within(text, Millis::from_secs(1)..=Millis::new(366 * DAY_MS))
                .map_err(|error| error.to_string())
        };
        assert_eq!(parse("1s"), Ok(Millis::from_secs(1)));
        assert_eq!(parse("1y1d"), Ok(Millis::new(366 * DAY_MS)));
        assert_eq!(parse("999ms"), Err("expected a duration of at least 1s".to_owned()));
        assert_eq!(parse("366d1ms"), Err("expected a duration of at most 366d".to_owned()));
    }

    #[test]
    fn durations_are_written_with_one_unit_of_at_most_an_hour() {
        for (text, written) in [("7d", "168h"), ("1h30m", "90m"), ("1s500ms", "1500ms"), ("0", "0ms")] {
            assert_eq!(parse_duration(text).map(format_duration).as_deref(), Some(written));
        }
    }
}
