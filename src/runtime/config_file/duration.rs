//! Durations in configuration files. A duration is always written with its unit.

use serde::{
    Deserialize, Deserializer,
    de::{Error, Visitor},
};
use std::fmt;

use quorate_types::{DURATION_FORMAT, Millis, parse_duration};

/// A duration written with a unit, such as `"500ms"`, `"10s"`, `"1h30m"` or `"7d"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurationText(pub Millis);

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct DurationVisitor;
        impl Visitor<'_> for DurationVisitor {
            type Value = DurationText;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(DURATION_FORMAT)
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<DurationText, E> {
                parse_duration(text)
                    .map(DurationText)
                    .ok_or_else(|| E::custom(format!("{text:?} is not {DURATION_FORMAT}")))
            }
        }
        deserializer.deserialize_any(DurationVisitor)
    }
}
