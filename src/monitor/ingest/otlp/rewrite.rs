//! Rewrites the timestamps and names in OTLP requests, for replays and their tests. The format and all other
//! content are preserved. The output is always uncompressed.

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{AnyValue, KeyValue, any_value},
    metrics::v1::{Metric, metric},
};
use prost::Message as _;

use super::{decode::OtlpFormat, json};
use crate::body::{DecodeError, Encoding, MAX_DECOMPRESSED_BYTES, decompress};

/// Callbacks that return replacements for metric names and attribute values.
pub struct Renamer<'a> {
    /// Returns the new name for a metric.
    pub metric: &'a dyn Fn(&str) -> String,
    /// Returns the new string value for a resource or point attribute, given its key and current value.
    pub attribute: &'a dyn Fn(&str, &str) -> String,
}

impl std::fmt::Debug for Renamer<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Renamer").finish_non_exhaustive()
    }
}

/// Applies `map` to every start time and sample time in a body. Zero means "unknown" and is left unchanged.
pub fn map_times(
    body: &[u8],
    content_type: Option<&str>,
    content_encoding: Option<&str>,
    map: &dyn Fn(u64) -> u64,
) -> Result<Vec<u8>, DecodeError> {
    let keep = Renamer { metric: &str::to_owned, attribute: &|_, value| value.to_owned() };
    rewrite(body, content_type, content_encoding, map, &keep)
}

/// Applies `map` to the start time and the time of every point, and `rename` to every metric name and to the
/// string attributes of resources and points. Times of zero, which mean unknown, exemplars and nested
/// attribute values stay unchanged.
pub fn rewrite(
    body: &[u8],
    content_type: Option<&str>,
    content_encoding: Option<&str>,
    map: &dyn Fn(u64) -> u64,
    rename: &Renamer<'_>,
) -> Result<Vec<u8>, DecodeError> {
    let format = OtlpFormat::from_content_type(content_type)?;
    let plain = decompress(body, Encoding::from_header(content_encoding)?, MAX_DECOMPRESSED_BYTES)?;
    let malformed = |why: String| DecodeError::Malformed { expected: format.describe_expected_body(), why };
    match format {
        OtlpFormat::Protobuf => {
            let mut request =
                ExportMetricsServiceRequest::decode(&*plain).map_err(|error| malformed(error.to_string()))?;
            rewrite_request(&mut request, map, rename);
            Ok(request.encode_to_vec())
        }
        OtlpFormat::Json => {
            // The generated OTLP types drop fields that they cannot parse, so edit the raw JSON tree instead.
            let mut request: serde_json::Value = serde_json::from_slice(json::strip_bom(&plain))
                .map_err(|error| malformed(error.to_string()))?;
            rewrite_json(&mut request, map, rename);
            Ok(request.to_string().into_bytes())
        }
    }
}

fn rewrite_request(
    request: &mut ExportMetricsServiceRequest,
    map: &dyn Fn(u64) -> u64,
    rename: &Renamer<'_>,
) {
    for group in &mut request.resource_metrics {
        if let Some(resource) = &mut group.resource {
            rename_attributes(&mut resource.attributes, rename);
        }
        for metric in group.scope_metrics.iter_mut().flat_map(|scope| &mut scope.metrics) {
            rewrite_metric(metric, map, rename);
        }
    }
}

fn rewrite_metric(metric: &mut Metric, map: &dyn Fn(u64) -> u64, rename: &Renamer<'_>) {
    metric.name = (rename.metric)(&metric.name);
    let shift = |start: &mut u64, time: &mut u64| {
        for nanos in [start, time] {
            // Zero means that the time is unknown.
            if *nanos != 0 {
                *nanos = map(*nanos);
            }
        }
    };
    // The kinds of points have no trait in common.
    macro_rules! rewrite_points {
        ($data:expr) => {
            for point in &mut $data.data_points {
                shift(&mut point.start_time_unix_nano, &mut point.time_unix_nano);
                rename_attributes(&mut point.attributes, rename);
            }
        };
    }
    match &mut metric.data {
        Some(metric::Data::Gauge(data)) => rewrite_points!(data),
        Some(metric::Data::Sum(data)) => rewrite_points!(data),
        Some(metric::Data::Histogram(data)) => rewrite_points!(data),
        Some(metric::Data::ExponentialHistogram(data)) => rewrite_points!(data),
        Some(metric::Data::Summary(data)) => rewrite_points!(data),
        None => {}
    }
}

fn rename_attributes(attributes: &mut [KeyValue], rename: &Renamer<'_>) {
    for attribute in attributes {
        if let Some(AnyValue { value: Some(any_value::Value::StringValue(text)) }) = &mut attribute.value {
            *text = (rename.attribute)(&attribute.key, text);
        }
    }
}

/// Rewrites a JSON tree by key name, since an OTLP key means the same at every position. The parser limits
/// the recursion depth.
fn rewrite_json(value: &mut serde_json::Value, map: &dyn Fn(u64) -> u64, rename: &Renamer<'_>) {
    use serde_json::Value;
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                match (name.as_str(), &mut *field) {
                    // Only the points' own times are mapped, as in protobuf.
                    ("exemplars", _) => continue,
                    ("startTimeUnixNano" | "timeUnixNano", time) => rewrite_json_time(time, map),
                    ("metrics", Value::Array(metrics)) => {
                        for name in metrics.iter_mut().filter_map(|metric| metric.get_mut("name")) {
                            rewrite_json_text(name, rename.metric);
                        }
                    }
                    ("attributes", Value::Array(attributes)) => {
                        attributes.iter_mut().for_each(|attribute| rewrite_json_attribute(attribute, rename));
                        continue; // Nested attribute values stay unchanged.
                    }
                    _ => {}
                }
                rewrite_json(field, map, rename);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| rewrite_json(value, map, rename)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Renames the value of an attribute, if it is a string.
fn rewrite_json_attribute(attribute: &mut serde_json::Value, rename: &Renamer<'_>) {
    let key = attribute["key"].as_str().unwrap_or_default().to_owned();
    if let Some(text) = attribute.pointer_mut("/value/stringValue") {
        rewrite_json_text(text, &|text| (rename.attribute)(&key, text));
    }
}

fn rewrite_json_text(value: &mut serde_json::Value, rename: &dyn Fn(&str) -> String) {
    if let Some(text) = value.as_str() {
        *value = rename(text).into();
    }
}

/// Maps a JSON timestamp and preserves its type (number or string).
fn rewrite_json_time(value: &mut serde_json::Value, map: &dyn Fn(u64) -> u64) {
    let from_text = value.as_str().and_then(|text| text.parse().ok());
    match (value.as_u64(), from_text) {
        (Some(time), _) if time != 0 => *value = map(time).into(),
        (None, Some(time)) if time != 0 => *value = map(time).to_string().into(),
        (_, _) => {}
    }
}
