//! Attribute values that are not a string, truth value or integer, as canonical compact JSON: keys sorted,
//! no spaces, bytes in base64. Both forms of OTLP write the same text for the same value.

use base64::Engine as _;
use std::collections::BTreeMap;

use quorate_monitor::MAX_IDENTITY_BYTES;

/// How deeply lists and maps may be nested in an attribute.
pub(crate) const MAX_DEPTH: usize = 16;

/// How many values of a list or map are read: so many make an identity too large, whatever they are and however many follow.
pub(crate) const MAX_VALUES: usize = MAX_IDENTITY_BYTES;

pub(crate) const NOTHING: &str = "null";

pub(crate) fn text(text: &str) -> String {
    serde_json::to_string(text).expect("a string is valid JSON")
}

pub(crate) fn double(number: f64) -> String {
    if number.is_finite() {
        serde_json::to_string(&number).expect("a finite number is valid JSON")
    } else if number.is_nan() {
        text("NaN")
    } else if number > 0.0 {
        text("Infinity")
    } else {
        text("-Infinity")
    }
}

pub(crate) fn bytes(bytes: &[u8]) -> String {
    text(&base64::engine::general_purpose::STANDARD.encode(bytes))
}

pub(crate) fn list(values: &[String]) -> String {
    format!("[{}]", values.join(","))
}

pub(crate) fn map(entries: &BTreeMap<&str, String>) -> String {
    let entries: Vec<String> = entries.iter().map(|(key, value)| format!("{}:{value}", text(key))).collect();
    format!("{{{}}}", entries.join(","))
}
