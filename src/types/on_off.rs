//! A truth value in a signed document, whose JSON has no booleans: `"on"` or `"off"`. For `#[serde(with = "on_off")]`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// How it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum OnOff {
    On,
    Off,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
pub(crate) fn serialize<S: Serializer>(is_on: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    if *is_on { OnOff::On } else { OnOff::Off }.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(OnOff::deserialize(deserializer)? == OnOff::On)
}
