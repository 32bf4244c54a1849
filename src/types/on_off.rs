//! Serializes a `bool` as `"on"` or `"off"`, because the JSON of signed documents has no booleans. Use it
//! with `#[serde(with = "on_off")]`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A boolean written as `on` or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum OnOff {
    On,
    Off,
}

/// Writes `on` or `off`.
pub fn serialize<S: Serializer>(is_on: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    if *is_on { OnOff::On } else { OnOff::Off }.serialize(serializer)
}

/// Reads `on` or `off`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(OnOff::deserialize(deserializer)? == OnOff::On)
}
