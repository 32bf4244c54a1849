//! Encodes attribute values other than strings, booleans and integers as canonical compact JSON: sorted keys,
//! no spaces, bytes in base64. OTLP's protobuf and JSON decoders produce the same text for the same value.

use base64::Engine as _;
use std::collections::BTreeMap;

use quorate_monitor::MAX_IDENTITY_BYTES;

/// The maximum nesting depth of lists and maps in an attribute.
pub(crate) const MAX_DEPTH: usize = 16;

/// The maximum number of elements that are read from an attribute's list or map. An attribute with this many
/// elements already makes its series key too large to accept, so the rest can be skipped.
pub(crate) const MAX_VALUES: usize = MAX_IDENTITY_BYTES;

pub(crate) const JSON_NULL: &str = "null";

pub(crate) fn encode_text(text: &str) -> String {
    serde_json::to_string(text).expect("a string is valid JSON")
}

pub(crate) fn encode_double(number: f64) -> String {
    if number.is_finite() {
        serde_json::to_string(&number).expect("a finite number is valid JSON")
    } else if number.is_nan() {
        encode_text("NaN")
    } else if number > 0.0 {
        encode_text("Infinity")
    } else {
        encode_text("-Infinity")
    }
}

pub(crate) fn encode_bytes(bytes: &[u8]) -> String {
    encode_text(&base64::engine::general_purpose::STANDARD.encode(bytes))
}

pub(crate) fn encode_list(values: &[String]) -> String {
    format!("[{}]", values.join(","))
}

pub(crate) fn encode_map(entries: &BTreeMap<&str, String>) -> String {
    let entries: Vec<String> =
        entries.iter().map(|(key, value)| format!("{}:{value}", encode_text(key))).collect();
    format!("{{{}}}", entries.join(","))
}
