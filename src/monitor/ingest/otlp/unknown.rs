//! The search for an unknown JSON key or protobuf field in a request that has no data points.
//!
//! OTLP requires receivers to ignore unknown fields, so one misspelt key can hide every point of a body. This
//! second pass runs only when decoding found no point. It streams over the body, so its memory does not grow
//! with the body's size.

use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use std::fmt;

use crate::body::wire::FieldReader;
use quorate_runtime::config_file::closest_name;

/// The maximum nesting depth to which a request is searched for unknown fields. Attribute values can nest
/// without limit, and the search is recursive.
const MAX_SEARCH_DEPTH: usize = 32;

/// The maximum number of characters of a client's key that an error repeats.
const MAX_KEY_CHARACTERS: usize = 80;

/// Describes an unknown key in a JSON request without data points, if there is such a key.
#[cold]
pub(super) fn find_in_json(body: &[u8]) -> Option<String> {
    let mut search = UnknownFieldSearch::default();
    let seed = JsonSeed { search: &mut search, message: OtlpMessage::Request };
    // The decoder has accepted the body. An error in a value that the decoder skips only ends the search.
    let _ = seed.deserialize(&mut serde_json::Deserializer::from_slice(body));
    search.finish()
}

/// Describes an unknown field in a protobuf request without data points, if there is such a field.
#[cold]
pub(super) fn find_in_protobuf(body: &[u8]) -> Option<String> {
    let mut search = UnknownFieldSearch::default();
    search.walk_protobuf(FieldReader(body), OtlpMessage::Request);
    search.finish()
}

/// The OTLP message types that are searched for unknown fields.
#[derive(Clone, Copy)]
enum OtlpMessage {
    Request,
    ResourceMetrics,
    Resource,
    ScopeMetrics,
    Scope,
    Metric,
    /// A gauge, sum, histogram or summary. The decoders read the same fields in all of them.
    Data,
    /// A data point of any metric type. Its protobuf field numbers depend on that type, so it is searched for
    /// unknown fields only in JSON.
    Point,
    KeyValue,
    AnyValue,
    ArrayValue,
    KeyValueList,
}

/// The definition of an OTLP field: its JSON key, its protobuf field number, and its message type if that
/// nested message is also searched for unknown fields.
type FieldDefinition = (&'static str, u32, Option<OtlpMessage>);

impl OtlpMessage {
    /// Returns the message's known fields. Each is its JSON key, its protobuf field number, and the nested
    /// message to search, if any. A point's field numbers depend on its metric's kind, so they are given as
    /// 0, which is no valid number.
    #[expect(clippy::too_many_lines, reason = "one table for each message")]
    const fn fields(self) -> &'static [FieldDefinition] {
        match self {
            Self::Request => &[("resourceMetrics", 1, Some(Self::ResourceMetrics))],
            Self::ResourceMetrics => &[
                ("resource", 1, Some(Self::Resource)),
                ("scopeMetrics", 2, Some(Self::ScopeMetrics)),
                ("schemaUrl", 3, None),
            ],
            Self::Resource => &[
                ("attributes", 1, Some(Self::KeyValue)),
                ("droppedAttributesCount", 2, None),
                ("entityRefs", 3, None),
            ],
            Self::ScopeMetrics => {
                &[("scope", 1, Some(Self::Scope)), ("metrics", 2, Some(Self::Metric)), ("schemaUrl", 3, None)]
            }
            Self::Scope => &[
                ("name", 1, None),
                ("version", 2, None),
                ("attributes", 3, Some(Self::KeyValue)),
                ("droppedAttributesCount", 4, None),
            ],
            Self::Metric => &[
                ("name", 1, None),
                ("description", 2, None),
                ("unit", 3, None),
                ("gauge", 5, Some(Self::Data)),
                ("sum", 7, Some(Self::Data)),
                ("histogram", 9, Some(Self::Data)),
                ("exponentialHistogram", 10, Some(Self::Data)),
                ("summary", 11, Some(Self::Data)),
                ("metadata", 12, Some(Self::KeyValue)),
            ],
            Self::Data => &[
                ("dataPoints", 1, Some(Self::Point)),
                ("aggregationTemporality", 2, None),
                ("isMonotonic", 3, None),
            ],
            Self::Point => &[
                ("attributes", 0, Some(Self::KeyValue)),
                ("startTimeUnixNano", 0, None),
                ("timeUnixNano", 0, None),
                ("asDouble", 0, None),
                ("asInt", 0, None),
                ("count", 0, None),
                ("sum", 0, None),
                ("min", 0, None),
                ("max", 0, None),
                ("bucketCounts", 0, None),
                ("explicitBounds", 0, None),
                ("scale", 0, None),
                ("zeroCount", 0, None),
                ("zeroThreshold", 0, None),
                ("positive", 0, None),
                ("negative", 0, None),
                ("quantileValues", 0, None),
                ("exemplars", 0, None),
                ("flags", 0, None),
            ],
            Self::KeyValue => {
                &[("key", 1, None), ("value", 2, Some(Self::AnyValue)), ("keyStrindex", 3, None)]
            }
            Self::AnyValue => &[
                ("stringValue", 1, None),
                ("boolValue", 2, None),
                ("intValue", 3, None),
                ("doubleValue", 4, None),
                ("arrayValue", 5, Some(Self::ArrayValue)),
                ("kvlistValue", 6, Some(Self::KeyValueList)),
                ("bytesValue", 7, None),
                ("stringValueStrindex", 8, None),
            ],
            Self::ArrayValue => &[("values", 1, Some(Self::AnyValue))],
            Self::KeyValueList => &[("values", 1, Some(Self::KeyValue))],
        }
    }

    /// Returns whether data points are nested in this message. An unknown field in such a message is more
    /// likely to be the reason why a request has no points.
    const fn contains_points(self) -> bool {
        matches!(
            self,
            Self::Request
                | Self::ResourceMetrics
                | Self::ScopeMetrics
                | Self::Metric
                | Self::Data
                | Self::Point
        )
    }

    /// Returns the closest valid key as a suggestion, or all valid keys if none is close.
    fn suggest_key(self, key: &str) -> String {
        let keys = || self.fields().iter().map(|(name, ..)| *name);
        match closest_name(key, keys()) {
            Some(near) => format!("did you mean {near}?"),
            None => format!("the valid keys there are {}", keys().collect::<Vec<_>>().join(", ")),
        }
    }
}

/// One step of the path from the request to a nested message.
enum FieldPathStep {
    Key(&'static str),
    Index(usize),
}

/// A search in progress for an unknown field. `path` leads from the top of the request to the current
/// message.
#[derive(Default)]
struct UnknownFieldSearch {
    path: Vec<FieldPathStep>,
    /// The message that has the most relevant unknown field so far, and a description of that field.
    found: Option<(OtlpMessage, String)>,
}

impl UnknownFieldSearch {
    /// Records an unknown field of the current message. Keeps an earlier unknown field instead if that one is
    /// at least as likely to explain the missing data points.
    fn record(&mut self, message: OtlpMessage, describe: impl FnOnce(&str) -> String) {
        let is_more_relevant = match &self.found {
            Some((earlier, _)) => message.contains_points() && !earlier.contains_points(),
            None => true,
        };
        if is_more_relevant {
            self.found = Some((message, describe(&self.describe_location())));
        }
    }

    fn describe_location(&self) -> String {
        if self.path.is_empty() {
            return "at the top level".to_owned();
        }
        let steps = self.path.iter().map(|step| match step {
            FieldPathStep::Key(key) => format!(".{key}"),
            FieldPathStep::Index(index) => format!("[{index}]"),
        });
        format!("in {}", steps.collect::<String>().trim_start_matches('.'))
    }

    fn finish(self) -> Option<String> {
        self.found.map(|(_, field)| field)
    }

    /// Searches a message and its nested messages for unknown fields, and records them.
    fn walk_protobuf(&mut self, mut fields: FieldReader<'_>, message: OtlpMessage) {
        // The decoder has accepted the body. An error in a message that the decoder skips only ends that
        // message.
        while let Ok(Some(field)) = fields.next() {
            match message.fields().iter().find(|(_, number, _)| *number == field.number).copied() {
                // A point's field numbers depend on its metric's kind, so points are not searched.
                Some((_, _, Some(OtlpMessage::Point))) => {}
                Some((key, _, Some(inner))) if self.path.len() < MAX_SEARCH_DEPTH => {
                    self.path.push(FieldPathStep::Key(key));
                    self.walk_protobuf(FieldReader(field.as_bytes().unwrap_or_default()), inner);
                    self.path.pop();
                }
                // The field is known, and has no nested message or lies too deep.
                Some(_) => {}
                None => self.record(message, |location| {
                    let number = field.number;
                    format!("field number {number} {location} is unknown; check that the client sends OTLP 1.x metrics")
                }),
            }
        }
    }
}

/// A JSON value that should be one message or a list of them.
struct JsonSeed<'s> {
    search: &'s mut UnknownFieldSearch,
    message: OtlpMessage,
}

impl<'de> DeserializeSeed<'de> for JsonSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.search.path.len() < MAX_SEARCH_DEPTH {
            deserializer.deserialize_any(self)
        } else {
            deserializer.deserialize_ignored_any(IgnoredAny).map(|_| ())
        }
    }
}

impl<'de> Visitor<'de> for JsonSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }
    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }
    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }
    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }
    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }
    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let Self { search, message } = self;
        let mut index = 0;
        loop {
            search.path.push(FieldPathStep::Index(index));
            let element = seq.next_element_seed(JsonSeed { search: &mut *search, message })?;
            search.path.pop();
            if element.is_none() {
                return Ok(());
            }
            index += 1;
        }
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Self { search, message } = self;
        while let Some(key) = map.next_key::<String>()? {
            let definition = message.fields().iter().find(|(name, ..)| *name == key.as_str()).copied();
            if definition.is_none() {
                search.record(message, |location| {
                    let short: String = key.chars().take(MAX_KEY_CHARACTERS).collect();
                    format!("the key {short:?} {location} is unknown; {}", message.suggest_key(&short))
                });
            }
            if let Some((name, _, Some(inner))) = definition {
                search.path.push(FieldPathStep::Key(name));
                map.next_value_seed(JsonSeed { search: &mut *search, message: inner })?;
                search.path.pop();
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}
