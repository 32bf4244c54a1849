//! A lenient decoder for OTLP metrics requests in JSON. Integers may be strings or numbers, enums may be
//! numbers or names, null means absent, and unknown fields are ignored. A number of the wrong type rejects
//! only its point.
//!
//! One struct covers all metric kinds and another all point kinds, because a field has the same meaning in
//! every kind.

mod lenient;

use serde::{
    Deserialize,
    de::{Error as _, IgnoredAny},
};

use self::lenient::{HistogramExtreme, LenientNumber, NumberList};

use super::{protobuf::decode_temporality, unknown};
use crate::body::{
    assemble::{BatchAssembler, DecodedAttribute, Histogram, MetricShape, PointHeader, PointValue, Quantile},
    nested,
};
use quorate_documents::observation::buckets::{Buckets, BucketsError};
use quorate_monitor::{MetricKind, RefusalReason, Temporality};

/// A byte order mark, which some clients write before the text.
const BYTE_ORDER_MARK: &[u8] = &[0xef, 0xbb, 0xbf];

/// The maximum number of JSON objects and lists in a body, enough for 10,000 points with 20 attributes each.
/// The limit bounds memory use, because an object or list can be as short as two bytes of JSON yet need about
/// 300 bytes once parsed. Lists count too, because an object may be written as a list of its fields.
const MAX_OBJECTS: usize = 500_000;

/// Parses an OTLP JSON request. An empty body, `null` and `{}` are valid requests without points.
pub(super) fn parse(body: &[u8]) -> Result<ExportRequest, serde_json::Error> {
    let body = strip_bom(body);
    if body.is_empty() {
        return Ok(ExportRequest::default());
    }
    // Serde's derived code would also accept a list of the struct's fields.
    if body.trim_ascii_start().first() == Some(&b'[') {
        return Err(serde_json::Error::custom("an object with resourceMetrics is expected, not a list"));
    }
    // Bound the memory before parsing.
    if body.iter().filter(|byte| matches!(byte, b'{' | b'[')).count() > MAX_OBJECTS {
        return Err(serde_json::Error::custom(format_args!(
            "it has more than {MAX_OBJECTS} objects and lists"
        )));
    }
    let request: ExportRequest = serde_json::from_slice::<Option<_>>(body)?.unwrap_or_default();
    if request.snake_case.is_some() {
        return Err(serde_json::Error::custom(
            "the key must be spelled resourceMetrics in OTLP JSON, not resource_metrics",
        ));
    }
    // An object with only other keys is some other message. A body with any key contains a quote.
    if request.resource_metrics.is_none() && body.contains(&b'"') {
        let why = unknown::find_in_json(body).map(|field| format!("it has no data points, and {field}"));
        return Err(serde_json::Error::custom(why.as_deref().unwrap_or("it has no resourceMetrics")));
    }
    Ok(request)
}

pub(super) fn strip_bom(body: &[u8]) -> &[u8] {
    body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body)
}

/// A JSON list that may be absent or `null`.
type NullableList<T> = Option<Vec<T>>;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, expecting = "an object with resourceMetrics")]
pub(super) struct ExportRequest {
    resource_metrics: NullableList<ResourceMetrics>,
    /// The snake_case spelling of `resourceMetrics`, detected in order to return an error. A client that uses
    /// it spells all keys that way, so ignoring it would silently drop all data.
    #[serde(rename = "resource_metrics")]
    snake_case: Option<IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ResourceMetrics {
    resource: Option<JsonResource>,
    scope_metrics: NullableList<ScopeMetrics>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct JsonResource {
    attributes: NullableList<KeyValue>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ScopeMetrics {
    scope: Option<JsonScope>,
    metrics: NullableList<JsonMetric>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct JsonScope {
    version: Option<String>,
    name: Option<String>,
}

#[derive(Debug, Default)]
struct JsonMetric {
    name: Option<String>,
    unit: Option<String>,
    gauge: Option<JsonMetricData>,
    sum: Option<JsonMetricData>,
    histogram: Option<JsonMetricData>,
    exponential_histogram: Option<JsonMetricData>,
    summary: Option<JsonMetricData>,
    /// The number of points that belong to unknown metric kinds.
    unknown_points: u64,
}

/// The points of a metric of any kind, with the settings that apply to all of them.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct JsonMetricData {
    data_points: NullableList<DataPoint>,
    aggregation_temporality: LenientNumber,
    is_monotonic: Option<bool>,
}

/// A point of any metric kind. Each kind uses only some of the fields.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DataPoint {
    attributes: NullableList<KeyValue>,
    start_time_unix_nano: LenientNumber,
    time_unix_nano: LenientNumber,
    flags: LenientNumber,
    as_int: LenientNumber,
    as_double: LenientNumber,
    count: LenientNumber,
    sum: LenientNumber,
    bucket_counts: NumberList<u64>,
    explicit_bounds: NumberList<f64>,
    scale: LenientNumber,
    zero_count: LenientNumber,
    positive: Option<JsonBucketRange>,
    negative: Option<JsonBucketRange>,
    quantile_values: NullableList<QuantileValue>,
    min: HistogramExtreme,
    max: HistogramExtreme,
}

/// The positive or negative buckets of an exponential histogram.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct JsonBucketRange {
    offset: LenientNumber,
    bucket_counts: NumberList<u64>,
}

impl JsonBucketRange {
    /// Returns the offset and the bucket counts. An absent range has no counts.
    fn offset_and_counts(side: Option<&Self>) -> Result<(i64, &[u64]), BucketsError> {
        let Some(Self { offset, bucket_counts }) = side else {
            return Ok((0, &[]));
        };
        let offset = if *offset == LenientNumber::Absent { Some(0) } else { offset.to_i64() };
        offset.zip(bucket_counts.0.as_deref()).ok_or(BucketsError::Index)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct QuantileValue {
    quantile: LenientNumber,
    value: LenientNumber,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct KeyValue {
    key: Option<String>,
    value: Option<AnyValue>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AnyValue {
    string_value: Option<String>,
    bool_value: Option<bool>,
    int_value: LenientNumber,
    double_value: LenientNumber,
    array_value: Option<ArrayValue>,
    kvlist_value: Option<KeyValueList>,
    bytes_value: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ArrayValue {
    values: NullableList<Option<Box<AnyValue>>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct KeyValueList {
    values: NullableList<KeyValue>,
}

impl ExportRequest {
    pub(super) fn add_to_batch<'a>(&'a self, into: &mut BatchAssembler<'a>) {
        for group in self.resource_metrics.iter().flatten() {
            into.begin_attributes();
            if let Some(resource) = &group.resource {
                read_attributes(&resource.attributes, into);
            }
            into.end_resource();
            for scope in group.scope_metrics.iter().flatten() {
                let meter = scope.scope.as_ref();
                into.begin_scope(
                    meter.and_then(|meter| meter.name.as_deref()),
                    meter.and_then(|meter| meter.version.as_deref()),
                );
                for metric in scope.metrics.iter().flatten() {
                    metric.add_to_batch(into);
                }
            }
        }
    }
}

impl JsonMetric {
    fn add_to_batch<'a>(&'a self, into: &mut BatchAssembler<'a>) {
        into.begin_metric(self.name.as_deref().unwrap_or_default());
        into.set_unit(self.unit.as_deref().unwrap_or_default());
        if let Some(data) = &self.gauge {
            data.points().for_each(|point| point.read_number(MetricShape::GAUGE, into));
        }
        if let Some(data) = &self.sum {
            let shape =
                MetricShape::for_sum_metric(data.temporality(), data.is_monotonic.unwrap_or_default());
            data.points().for_each(|point| point.read_number(shape, into));
        }
        for (data, kind) in [
            (&self.histogram, MetricKind::Histogram),
            (&self.exponential_histogram, MetricKind::ExponentialHistogram),
        ] {
            if let Some(data) = data {
                let shape = MetricShape { kind, temporality: data.temporality() };
                data.points().for_each(|point| point.read_histogram(shape, into));
            }
        }
        if let Some(data) = &self.summary {
            data.points().for_each(|point| point.read_summary(into));
        }
        if self.unknown_points > 0 {
            into.refuse(RefusalReason::UnknownKind, self.unknown_points);
        }
    }
}

impl JsonMetricData {
    fn points(&self) -> impl Iterator<Item = &DataPoint> {
        self.data_points.iter().flatten()
    }

    fn temporality(&self) -> Option<Temporality> {
        match &self.aggregation_temporality {
            LenientNumber::Text(name) if **name == *"AGGREGATION_TEMPORALITY_DELTA" => {
                Some(Temporality::Delta)
            }
            LenientNumber::Text(name) if **name == *"AGGREGATION_TEMPORALITY_CUMULATIVE" => {
                Some(Temporality::Cumulative)
            }
            other @ (LenientNumber::Absent
            | LenientNumber::Unsigned(_)
            | LenientNumber::Signed(_)
            | LenientNumber::Double(_)
            | LenientNumber::Text(_)
            | LenientNumber::Wrong) => other.to_u64().and_then(decode_temporality),
        }
    }
}

impl DataPoint {
    /// Returns the point's timestamps and flags. An invalid time becomes 0, which the assembler rejects. An
    /// invalid start time is treated as unknown.
    fn header(&self) -> PointHeader {
        PointHeader {
            start: self.start_time_unix_nano.to_u64().unwrap_or_default(),
            time: self.time_unix_nano.to_u64().unwrap_or_default(),
            flags: self.flags.to_u64().unwrap_or_default(),
        }
    }

    fn read_number<'a>(&'a self, shape: MetricShape, into: &mut BatchAssembler<'a>) {
        into.begin_attributes();
        read_attributes(&self.attributes, into);
        let integer = self.as_int.to_i64().map(PointValue::Integer);
        let value = integer.or_else(|| self.as_double.to_f64().map(PointValue::Double));
        into.add_number(shape, self.header(), value);
    }

    /// Adds this point as an explicit or exponential histogram, depending on `shape`, or counts it as
    /// refused.
    fn read_histogram<'a>(&'a self, shape: MetricShape, into: &mut BatchAssembler<'a>) {
        into.begin_attributes();
        read_attributes(&self.attributes, into);
        let Some(count) = self.count.to_u64_or_zero() else {
            return into.refuse(RefusalReason::NoValue, 1);
        };
        let buckets = match shape.kind {
            MetricKind::ExponentialHistogram => self.exponential_buckets(),
            MetricKind::Gauge
            | MetricKind::Sum
            | MetricKind::RisingSum
            | MetricKind::Histogram
            | MetricKind::Summary => self.explicit_buckets(),
        };
        if shape.kind == MetricKind::Histogram
            && let NumberList(Some(bounds)) = &self.explicit_bounds
        {
            into.set_bounds(bounds);
        }
        let sum = self.sum.to_f64();
        let HistogramExtreme(min) = self.min;
        let HistogramExtreme(max) = self.max;
        into.add_histogram(shape, self.header(), Histogram { count, sum, min, max, buckets });
    }

    fn explicit_buckets(&self) -> Result<Buckets, BucketsError> {
        let NumberList(Some(bounds)) = &self.explicit_bounds else { return Err(BucketsError::Bounds) };
        let NumberList(Some(counts)) = &self.bucket_counts else { return Err(BucketsError::Bounds) };
        Buckets::from_explicit_bounds(bounds, counts)
    }

    fn exponential_buckets(&self) -> Result<Buckets, BucketsError> {
        let scale = if self.scale == LenientNumber::Absent { Some(0) } else { self.scale.to_i64() };
        let zero = self.zero_count.to_u64_or_zero().ok_or(BucketsError::Index)?;
        let negative = JsonBucketRange::offset_and_counts(self.negative.as_ref())?;
        let positive = JsonBucketRange::offset_and_counts(self.positive.as_ref())?;
        Buckets::from_exponential_counts(scale.ok_or(BucketsError::Scale)?, zero, negative, positive)
    }

    /// Adds this point as a summary. Counts it as refused if its count, its sum or a quantile is not a
    /// number.
    fn read_summary<'a>(&'a self, into: &mut BatchAssembler<'a>) {
        into.begin_attributes();
        read_attributes(&self.attributes, into);
        // An absent number means zero, as in protobuf.
        let number =
            |loose: &LenientNumber| if *loose == LenientNumber::Absent { Some(0.0) } else { loose.to_f64() };
        let quantiles =
            self.quantile_values.iter().flatten().map(|entry| {
                Some(Quantile { quantile: number(&entry.quantile)?, value: number(&entry.value)? })
            });
        match (self.count.to_u64_or_zero(), number(&self.sum), quantiles.collect::<Option<Vec<_>>>()) {
            (Some(count), Some(sum), Some(quantiles)) => {
                into.add_summary(self.header(), count, sum, &quantiles);
            }
            (_, _, _) => into.refuse(RefusalReason::NoValue, 1),
        }
    }
}

fn read_attributes<'a>(attributes: &'a NullableList<KeyValue>, into: &mut BatchAssembler<'a>) {
    for attribute in attributes.iter().flatten() {
        let value = match &attribute.value {
            Some(value) => value.to_attribute(),
            None => DecodedAttribute::Other(nested::JSON_NULL.to_owned()),
        };
        into.add_attribute(attribute.key.as_deref().unwrap_or_default(), &value);
    }
}

impl AnyValue {
    fn to_attribute(&self) -> DecodedAttribute<'_> {
        if let Some(text) = &self.string_value {
            DecodedAttribute::Text(text)
        } else if let Some(truth) = self.bool_value {
            DecodedAttribute::Bool(truth)
        } else if let Some(number) = self.int_value.to_i64() {
            DecodedAttribute::Integer(number)
        } else {
            DecodedAttribute::Other(self.to_json(nested::MAX_DEPTH))
        }
    }

    /// Encodes the value as canonical JSON. Values nested deeper than `depth` become `null`.
    fn to_json(&self, depth: usize) -> String {
        let nested_value = |value: Option<&Self>| match (value, depth.checked_sub(1)) {
            (Some(value), Some(depth)) => value.to_json(depth),
            (None, _) | (_, None) => nested::JSON_NULL.to_owned(),
        };
        if let Some(text) = &self.string_value {
            nested::encode_text(text)
        } else if let Some(truth) = self.bool_value {
            truth.to_string()
        } else if let Some(number) = self.int_value.to_i64() {
            number.to_string()
        } else if let Some(number) = self.double_value.to_f64() {
            nested::encode_double(number)
        } else if let Some(list) = &self.array_value {
            let values = list.values.iter().flatten().take(nested::MAX_VALUES);
            let values = values.map(|value| nested_value(value.as_deref()));
            nested::encode_list(&values.collect::<Vec<_>>())
        } else if let Some(map) = &self.kvlist_value {
            let entries = map.values.iter().flatten().take(nested::MAX_VALUES);
            let entries = entries
                .map(|entry| (entry.key.as_deref().unwrap_or_default(), nested_value(entry.value.as_ref())));
            nested::encode_map(&entries.collect())
        } else if let Some(base64) = &self.bytes_value {
            nested::encode_text(base64)
        } else {
            nested::JSON_NULL.to_owned()
        }
    }
}
