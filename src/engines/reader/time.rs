//! Times as engines write them.
//!
//! Invariant: a time outside the supported range is clamped, because one odd record must not fail a whole list.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Deserializer, de::Error as _};

use quorate_types::UnixMillis;

/// A time in the format of RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub UnixMillis);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        match text.parse() {
            Ok(time) => Ok(Self(from_timestamp(time))),
            // Python's last date, which people use for "never", is just outside the library's range.
            Err(_) if text.starts_with("9999-") => Ok(Self(from_timestamp(Timestamp::MAX))),
            Err(error) => Err(D::Error::custom(error)),
        }
    }
}

pub(crate) fn from_timestamp(time: Timestamp) -> UnixMillis {
    UnixMillis::new(time.as_millisecond().try_into().unwrap_or(0))
}

/// Converts seconds since 1970.
pub(crate) fn from_seconds(seconds: f64) -> UnixMillis {
    let elapsed = Duration::try_from_secs_f64(seconds).unwrap_or_default();
    UnixMillis::new(elapsed.as_millis().try_into().unwrap_or(u64::MAX))
}

pub(crate) fn to_seconds(time: UnixMillis) -> f64 {
    Duration::from_millis(time.as_millis()).as_secs_f64()
}

pub(crate) fn to_rfc_3339(time: UnixMillis) -> String {
    to_timestamp(time).unwrap_or(Timestamp::MAX).to_string()
}

pub(crate) fn to_timestamp(time: UnixMillis) -> Option<Timestamp> {
    Timestamp::from_millisecond(time.as_millis().try_into().ok()?).ok()
}
