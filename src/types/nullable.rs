//! Reads the JSON of other programs. Signed documents use [`from_strict_json`](crate::from_strict_json) instead.

use serde::{Deserialize, Deserializer};

/// Reads `null` as an empty list or map, which is how Go writes them. Use it with `deserialize_with`.
///
/// # Errors
/// Returns the deserializer's error if the value is neither `null` nor a `T`.
pub fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
