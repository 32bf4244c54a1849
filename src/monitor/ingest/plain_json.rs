//! Decodes plain JSON samples, for clients that support neither OTLP nor remote write, such as scripts, cron
//! jobs and `curl`.
//!
//! ```json
//! {"source": "nightly-etl", "samples": [
//!   {"name": "queue_depth", "at_ms": 1764590000000, "value": 12.5, "kind": "gauge",
//!    "attributes": {"queue": "a"}}
//! ]}
//! ```
//!
//! Parsing is strict, because people write this format by hand. An unknown, duplicate or missing field
//! rejects the body, and the error gives the line and column. A duplicate attribute rejects only its sample.
//! The sample kinds are:
//!
//! - `gauge`: a value at a point in time.
//! - `counter`: the current total of a monotonic counter, counted from `start_ms` if given.
//! - `increase`: the increase since the previous sample, or since `start_ms`.
//!
//! Integers and decimal values may be strings. Decimal strings are exact to nine decimal places. This module
//! is stateless and independent of HTTP.
//!
//! Invariant: a body is either rejected entirely, or accepted except for individually rejected points.

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, SeqAccess, Visitor, value::MapAccessDeserializer},
};
use std::{borrow::Cow, fmt, marker::PhantomData};

use crate::body::{
    DecodeError, Encoding, MAX_ATTRIBUTES,
    assemble::{
        BatchAssembler, DecodedAttribute, MetricShape, PointHeader, PointValue, SERVICE_NAME_ATTRIBUTE,
    },
    decompress,
};
use quorate_monitor::{Batch, MAX_POINTS, MetricKind, Temporality};
use quorate_types::{Quantity, SourceId};

/// The maximum number of colons in a body, which limits its number of JSON object members to ten per allowed
/// sample. A member can be as short as four bytes, yet needs about 60 bytes of memory besides its text.
const MAX_COLONS_PER_BODY: usize = 10 * MAX_POINTS;

/// The maximum length of an error message. Only messages that quote client input reach it.
const MAX_ERROR_CHARACTERS: usize = 240;

const MEDIA_TYPE: &str = "application/json";
const EXPECTED_BODY_DESCRIPTION: &str = "a list of samples in JSON";

/// The factor that converts a sample's time in milliseconds to a data point's time in nanoseconds.
const NANOS_PER_MILLI: u64 = 1_000_000;

/// Checks that a `Content-Type` is JSON, ignoring case and parameters.
pub(crate) fn check_content_type(content_type: Option<&str>) -> Result<(), DecodeError> {
    let given = content_type.unwrap_or_default();
    let media_type = given.split(';').next().unwrap_or_default().trim();
    if media_type.eq_ignore_ascii_case(MEDIA_TYPE) {
        Ok(())
    } else {
        Err(DecodeError::unsupported_type(given, MEDIA_TYPE))
    }
}

/// Decodes a body that is at most `most` bytes after decompression.
pub(crate) fn decode(body: &[u8], content_encoding: Option<&str>, most: usize) -> Result<Batch, DecodeError> {
    let plain = decompress(body, Encoding::from_header(content_encoding)?, most)?;
    let malformed = |why: String| DecodeError::Malformed { expected: EXPECTED_BODY_DESCRIPTION, why };
    // Bound the memory before parsing. Every object member has a colon.
    if plain.iter().filter(|byte| **byte == b':').count() > MAX_COLONS_PER_BODY {
        return Err(malformed(format!(
            "it has more than {MAX_COLONS_PER_BODY} object members; split it into smaller requests"
        )));
    }
    let text = String::from_utf8_lossy(&plain);
    let StrictJsonObject(request) = serde_json::from_str::<StrictJsonObject<SampleBatch>>(&text)
        .map_err(|error| malformed(describe_json_error(&error)))?;
    let had_invalid_utf8 = matches!(text, Cow::Owned(_)); // The text is copied only to repair it.

    let mut assembler = BatchAssembler::for_text(text.len(), had_invalid_utf8);
    request.add_to_batch(&mut assembler);
    Ok(assembler.finish())
}

/// Formats a JSON error with its line and column. The message is truncated, because it may quote long client
/// input.
fn describe_json_error(error: &serde_json::Error) -> String {
    let line = error.line();
    let column = error.column();
    let text = error.to_string();
    let why = text.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&text);
    let why: String = why.chars().take(MAX_ERROR_CHARACTERS).collect();
    format!("line {line}, column {column}: {why}")
}

/// The body of a request: one source and its samples.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SampleBatch {
    source: SourceId,
    samples: PlainSampleList,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlainSample {
    name: String,
    at_ms: JsonTimestamp,
    #[serde(default)]
    start_ms: Option<JsonTimestamp>,
    value: PlainSampleValue,
    kind: PlainSampleKind,
    #[serde(default)]
    attributes: PlainAttributes,
}

/// What a sample's value is: a current level (`Gauge`), a running total (`Counter`), or a number of new
/// events (`Increase`).
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PlainSampleKind {
    Gauge,
    Counter,
    Increase,
}

impl PlainSampleKind {
    const fn shape(self) -> MetricShape {
        match self {
            Self::Gauge => MetricShape::GAUGE,
            Self::Counter => {
                MetricShape { kind: MetricKind::RisingSum, temporality: Some(Temporality::Restarting) }
            }
            Self::Increase => {
                MetricShape { kind: MetricKind::RisingSum, temporality: Some(Temporality::Delta) }
            }
        }
    }
}

impl SampleBatch {
    fn add_to_batch<'a>(&'a self, into: &mut BatchAssembler<'a>) {
        into.begin_attributes();
        into.add_attribute(SERVICE_NAME_ATTRIBUTE, &DecodedAttribute::Text(self.source.as_str()));
        into.end_resource();
        for StrictJsonObject(sample) in &self.samples.0 {
            into.begin_metric(&sample.name);
            into.begin_attributes();
            if sample.attributes.has_duplicate {
                into.mark_invalid_attribute();
            }
            for (name, value) in &sample.attributes.entries {
                into.add_attribute(name, &value.to_attribute());
            }
            let nanos = |JsonTimestamp(millis): &JsonTimestamp| millis.saturating_mul(NANOS_PER_MILLI);
            let start = sample.start_ms.as_ref().map_or(0, nanos);
            let header = PointHeader { start, time: nanos(&sample.at_ms), flags: 0 };
            into.add_number(sample.kind.shape(), header, Some(sample.value.0));
        }
    }
}

/// A wrapper that accepts only a JSON object. Serde's derived code would also accept a list of the struct's
/// fields.
struct StrictJsonObject<T>(T);

impl<'de, T: Deserialize<'de> + JsonObjectSchema> Deserialize<'de> for StrictJsonObject<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

/// A struct that is parsed from a JSON object, with a description for error messages and a validation step.
trait JsonObjectSchema {
    const EXPECTED: &'static str;

    /// Checks that the fields are consistent with each other.
    fn check(&self) -> Result<(), &'static str>;
}

impl JsonObjectSchema for SampleBatch {
    const EXPECTED: &'static str = "an object with source and samples";

    fn check(&self) -> Result<(), &'static str> {
        Ok(())
    }
}

impl JsonObjectSchema for PlainSample {
    const EXPECTED: &'static str = "a sample: an object with name, at_ms, value and kind";

    fn check(&self) -> Result<(), &'static str> {
        match (self.kind, &self.start_ms) {
            (PlainSampleKind::Gauge, Some(_)) => {
                Err("start_ms is not allowed on a gauge, only on a counter or an increase")
            }
            (PlainSampleKind::Gauge, None) | (PlainSampleKind::Counter | PlainSampleKind::Increase, _) => {
                Ok(())
            }
        }
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + JsonObjectSchema> Visitor<'de> for ObjectVisitor<T> {
    type Value = StrictJsonObject<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }
    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<StrictJsonObject<T>, A::Error> {
        let value = T::deserialize(MapAccessDeserializer::new(map))?;
        value.check().map_err(A::Error::custom)?;
        Ok(StrictJsonObject(value))
    }
}

/// The samples of a request, limited to `MAX_POINTS`.
struct PlainSampleList(Vec<StrictJsonObject<PlainSample>>);

impl<'de> Deserialize<'de> for PlainSampleList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(SamplesVisitor)
    }
}

struct SamplesVisitor;

impl<'de> Visitor<'de> for SamplesVisitor {
    type Value = PlainSampleList;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of samples")
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<PlainSampleList, A::Error> {
        let mut samples = Vec::new();
        while let Some(sample) = seq.next_element()? {
            if samples.len() >= MAX_POINTS {
                return Err(A::Error::custom(format_args!(
                    "a body may contain at most {MAX_POINTS} samples"
                )));
            }
            samples.push(sample);
        }
        Ok(PlainSampleList(samples))
    }
}

/// A Unix timestamp in milliseconds, written as an unsigned integer or a string of digits.
struct JsonTimestamp(u64);

impl<'de> Deserialize<'de> for JsonTimestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonTimestampVisitor)
    }
}

struct JsonTimestampVisitor;

impl Visitor<'_> for JsonTimestampVisitor {
    type Value = JsonTimestamp;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("milliseconds since 1970, as an integer or a string of digits")
    }
    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<JsonTimestamp, E> {
        Ok(JsonTimestamp(number))
    }
    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<JsonTimestamp, E> {
        // `parse` alone would also accept a leading `+`.
        let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        match text.parse() {
            Ok(number) if is_digits => Ok(JsonTimestamp(number)),
            Ok(_) | Err(_) => Err(E::invalid_value(serde::de::Unexpected::Str(text), &self)),
        }
    }
}

struct PlainSampleValue(PointValue);

impl<'de> Deserialize<'de> for PlainSampleValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl Visitor<'_> for ValueVisitor {
    type Value = PlainSampleValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number or a decimal string")
    }
    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<PlainSampleValue, E> {
        Ok(PlainSampleValue(PointValue::Exact(Quantity::from_u64(number))))
    }
    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<PlainSampleValue, E> {
        Ok(PlainSampleValue(PointValue::Integer(number)))
    }
    fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<PlainSampleValue, E> {
        Ok(PlainSampleValue(PointValue::Double(number)))
    }
    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<PlainSampleValue, E> {
        text.parse().map(|number| PlainSampleValue(PointValue::Exact(number))).map_err(E::custom)
    }
}

#[derive(Default)]
struct PlainAttributes {
    entries: Vec<(String, PlainAttributeValue)>,
    /// Whether a key appears twice, which makes its value ambiguous.
    has_duplicate: bool,
}

impl<'de> Deserialize<'de> for PlainAttributes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(AttributesVisitor)
    }
}

struct AttributesVisitor;

impl<'de> Visitor<'de> for AttributesVisitor {
    type Value = PlainAttributes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of attributes")
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<PlainAttributes, A::Error> {
        let mut attributes = PlainAttributes::default();
        while let Some(name) = map.next_key::<String>()? {
            attributes.has_duplicate |= attributes.entries.iter().any(|(known, _)| *known == name);
            if attributes.entries.len() >= MAX_ATTRIBUTES {
                return Err(A::Error::custom(format_args!(
                    "a sample may have at most {MAX_ATTRIBUTES} attributes"
                )));
            }
            attributes.entries.push((name, map.next_value()?));
        }
        Ok(attributes)
    }
}

enum PlainAttributeValue {
    Text(String),
    Bool(bool),
    Integer(i64),
}

impl PlainAttributeValue {
    fn to_attribute(&self) -> DecodedAttribute<'_> {
        match self {
            Self::Text(text) => DecodedAttribute::Text(text),
            Self::Bool(truth) => DecodedAttribute::Bool(*truth),
            Self::Integer(number) => DecodedAttribute::Integer(*number),
        }
    }
}

impl<'de> Deserialize<'de> for PlainAttributeValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AttributeVisitor)
    }
}

struct AttributeVisitor;

impl Visitor<'_> for AttributeVisitor {
    type Value = PlainAttributeValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a boolean or a 64-bit integer")
    }
    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<PlainAttributeValue, E> {
        Ok(PlainAttributeValue::Text(text.to_owned()))
    }
    fn visit_bool<E: serde::de::Error>(self, truth: bool) -> Result<PlainAttributeValue, E> {
        Ok(PlainAttributeValue::Bool(truth))
    }
    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<PlainAttributeValue, E> {
        Ok(PlainAttributeValue::Integer(number))
    }
    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<PlainAttributeValue, E> {
        let whole = i64::try_from(number);
        let refused = |_| E::invalid_value(serde::de::Unexpected::Unsigned(number), &self);
        whole.map(PlainAttributeValue::Integer).map_err(refused)
    }
}

#[cfg(test)]
mod tests;
