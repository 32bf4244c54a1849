//! Durations in configuration files. A duration is always written with its unit.

use serde::{
    Deserialize, Deserializer,
    de::{Error, Visitor},
};
use std::fmt;

use quorate_types::{DURATION_UNITS, Millis};

/// A duration written with a unit, such as `"500ms"`, `"10s"`, `"15m"` or `"1h"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurationText(pub Millis);

/// Parses a duration such as `10s`. Returns `None` if the text is not a valid duration.
#[must_use]
pub fn parse_duration_text(text: &str) -> Option<Millis> {
    let (number, unit) = text.split_at(text.find(|character: char| !character.is_ascii_digit())?);
    let (_, size) = DURATION_UNITS.into_iter().find(|(known, _)| *known == unit)?;
    number.parse::<u64>().ok()?.checked_mul(size).map(Millis::new)
}

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const EXPECTED_FORMAT: &str = "a duration with a unit, such as \"500ms\", \"10s\", \"15m\" or \"1h\"";
        struct DurationVisitor;
        impl Visitor<'_> for DurationVisitor {
            type Value = DurationText;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(EXPECTED_FORMAT)
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<DurationText, E> {
                parse_duration_text(text)
                    .map(DurationText)
                    .ok_or_else(|| E::custom(format!("{text:?} is not {EXPECTED_FORMAT}")))
            }
        }
        deserializer.deserialize_any(DurationVisitor)
    }
}
