//! Formats timestamps as human-readable UTC dates. Machine-readable output uses milliseconds instead.
//!
//! This module reads no clock and supports only UTC. Invariant: the formatted strings sort chronologically.

use jiff::{Timestamp, tz::Offset};
use std::fmt;

use crate::UnixMillis;

/// The period of the Gregorian calendar: 400 years, or 146,097 days.
const GREGORIAN_CYCLE_MILLIS: u64 = 146_097 * 86_400_000;

/// A timestamp that displays as a UTC date and time.
#[derive(Clone, Copy, Debug)]
pub struct Utc(pub UnixMillis);

impl Utc {
    /// Formats the timestamp as RFC 3339 with milliseconds, for external APIs.
    #[must_use]
    pub fn to_rfc_3339(self) -> String {
        self.to_string().trim_end_matches(" UTC").replacen(' ', "T", 1) + "Z"
    }
}

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // jiff supports years up to 9999, but a document can contain any `u64`. The calendar repeats every
        // 400 years, so format the time within its 400-year era, and add the eras to the year.
        let millis = self.0.as_millis();
        let eras = millis / GREGORIAN_CYCLE_MILLIS;
        let rest = millis % GREGORIAN_CYCLE_MILLIS;
        let rest = Timestamp::from_millisecond(rest.cast_signed()).expect("it is before the year 2370");
        let time = Offset::UTC.to_datetime(rest);
        let year = eras.cast_signed() * 400 + i64::from(time.year());
        write!(f, "{year}-{}.{:03} UTC", time.strftime("%m-%d %H:%M:%S"), time.millisecond())
    }
}

#[cfg(test)]
mod tests {
    use super::Utc;
    use crate::UnixMillis;

    #[test]
    fn timestamps_are_formatted_as_utc_dates() {
        for (millis, text) in [
            (0, "1970-01-01 00:00:00.000 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00.000 UTC"),
            (1_700_000_000_123, "2023-11-14 22:13:20.123 UTC"),
            (4_107_542_399_999, "2100-02-28 23:59:59.999 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00:00.000 UTC"),
            (12_622_780_799_999, "2369-12-31 23:59:59.999 UTC"),
            (12_622_780_800_000, "2370-01-01 00:00:00.000 UTC"),
            (253_402_300_800_000, "10000-01-01 00:00:00.000 UTC"),
            (u64::MAX, "584556019-04-03 14:25:51.615 UTC"),
        ] {
            assert_eq!(Utc(UnixMillis::new(millis)).to_string(), text);
        }
        let api = Utc(UnixMillis::new(1_700_000_000_123)).to_rfc_3339();
        assert_eq!(api, "2023-11-14T22:13:20.123Z");
    }
}
