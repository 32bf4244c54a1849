//! Builders for HTTP request bodies: OTLP protobuf with cumulative temporality, and JSON.

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value},
    metrics::v1::{
        AggregationTemporality, ExponentialHistogram, ExponentialHistogramDataPoint, Gauge, Histogram,
        HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum,
        exponential_histogram_data_point::Buckets, metric::Data, number_data_point::Value as Number,
    },
    resource::v1::Resource,
};
use prost::Message as _;
use serde_json::Value;

use super::timeline::{START_TIME, ScenarioWindow};
use quorate_ingest::form::IngestProtocol;
use quorate_types::{Millis, UnixMillis};

const CUMULATIVE_TEMPORALITY: i32 = AggregationTemporality::Cumulative as i32;

pub(super) type LabelPairs<'a> = &'a [(&'a str, &'a str)];

pub(super) struct EngineRequest {
    pub(super) protocol: IngestProtocol,
    pub(super) content_type: &'static str,
    pub(super) bytes: Vec<u8>,
}

impl EngineRequest {
    pub(super) fn json(protocol: IngestProtocol, value: &Value) -> Self {
        Self { protocol, content_type: "application/json", bytes: value.to_string().into_bytes() }
    }

    pub(super) fn otlp(resource: LabelPairs<'_>, scope: &str, metrics: Vec<Metric>) -> Self {
        let scope = Some(InstrumentationScope { name: scope.to_owned(), ..Default::default() });
        let resource_metrics = vec![ResourceMetrics {
            resource: Some(Resource { attributes: attributes(resource), ..Default::default() }),
            scope_metrics: vec![ScopeMetrics { scope, metrics, ..Default::default() }],
            ..Default::default()
        }];
        let bytes = ExportMetricsServiceRequest { resource_metrics }.encode_to_vec();
        Self { protocol: IngestProtocol::Otlp, content_type: "application/x-protobuf", bytes }
    }
}

/// The timestamps of one OTLP export.
#[derive(Clone, Copy)]
pub(super) struct ExportTimes {
    /// When the cumulative values were zero.
    pub(super) start: UnixMillis,
    pub(super) time: UnixMillis,
}

impl ExportTimes {
    /// Returns the timestamps for this window's export from a process that started an hour before the
    /// replica.
    pub(super) fn new(at: ScenarioWindow) -> Self {
        Self { start: START_TIME.minus(Millis::from_secs(3_600)), time: at.time() }
    }

    pub(super) fn gauge(self, name: &str, labels: LabelPairs<'_>, value: u32) -> Metric {
        let point = self.point(labels, Number::AsInt(i64::from(value)));
        metric(name, "", Data::Gauge(Gauge { data_points: vec![point] }))
    }

    pub(super) fn ratio_gauge(self, name: &str, value: f64) -> Metric {
        metric(name, "1", Data::Gauge(Gauge { data_points: vec![self.point(&[], Number::AsDouble(value))] }))
    }

    pub(super) fn counter(self, name: &str, labels: LabelPairs<'_>, total: u32) -> Metric {
        let point = NumberDataPoint {
            start_time_unix_nano: unix_nanos(self.start),
            ..self.point(labels, Number::AsInt(i64::from(total)))
        };
        let sum = Sum {
            data_points: vec![point],
            aggregation_temporality: CUMULATIVE_TEMPORALITY,
            is_monotonic: true,
        };
        metric(name, "", Data::Sum(sum))
    }

    /// Builds a histogram with explicit bounds from pairs of a value and how often it was observed.
    pub(super) fn histogram(
        self,
        name: &str,
        unit: &str,
        labels: LabelPairs<'_>,
        bounds: &[f64],
        observed: &[(f64, u32)],
    ) -> Metric {
        let mut bucket_counts = vec![0_u64; bounds.len() + 1];
        for &(value, count) in observed {
            bucket_counts[bounds.partition_point(|bound| *bound < value)] += u64::from(count);
        }
        let values = || observed.iter().filter(|(_, count)| *count > 0).map(|(value, _)| *value);
        let point = HistogramDataPoint {
            attributes: attributes(labels),
            start_time_unix_nano: unix_nanos(self.start),
            time_unix_nano: unix_nanos(self.time),
            count: bucket_counts.iter().sum(),
            sum: Some(observed.iter().map(|&(value, count)| value * f64::from(count)).sum()),
            bucket_counts,
            explicit_bounds: bounds.to_vec(),
            min: values().reduce(f64::min),
            max: values().reduce(f64::max),
            ..Default::default()
        };
        let histogram =
            Histogram { data_points: vec![point], aggregation_temporality: CUMULATIVE_TEMPORALITY };
        metric(name, unit, Data::Histogram(histogram))
    }

    /// Builds an exponential histogram, as Airflow uses for timers, of `count` durations of 4.2 s.
    pub(super) fn timer(self, name: &str, labels: LabelPairs<'_>, count: u32) -> Metric {
        const DURATION_MS: f64 = 4_200.0;
        let point = ExponentialHistogramDataPoint {
            attributes: attributes(labels),
            start_time_unix_nano: unix_nanos(self.start),
            time_unix_nano: unix_nanos(self.time),
            count: u64::from(count),
            sum: Some(DURATION_MS * f64::from(count)),
            // At scale 3, bucket 96 is (4096, 4467].
            scale: 3,
            positive: Some(Buckets { offset: 96, bucket_counts: vec![u64::from(count)] }),
            min: Some(DURATION_MS),
            max: Some(DURATION_MS),
            ..Default::default()
        };
        let histogram = ExponentialHistogram {
            data_points: vec![point],
            aggregation_temporality: CUMULATIVE_TEMPORALITY,
        };
        metric(name, "ms", Data::ExponentialHistogram(histogram))
    }

    fn point(self, labels: LabelPairs<'_>, value: Number) -> NumberDataPoint {
        NumberDataPoint {
            attributes: attributes(labels),
            time_unix_nano: unix_nanos(self.time),
            value: Some(value),
            ..Default::default()
        }
    }
}

pub(super) fn with_unit(unit: &str, metric: Metric) -> Metric {
    Metric { unit: unit.to_owned(), ..metric }
}

fn metric(name: &str, unit: &str, data: Data) -> Metric {
    Metric { name: name.to_owned(), unit: unit.to_owned(), data: Some(data), ..Default::default() }
}

fn attributes(labels: LabelPairs<'_>) -> Vec<KeyValue> {
    let attribute = |&(key, value): &(&str, &str)| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) }),
        ..Default::default()
    };
    labels.iter().map(attribute).collect()
}

fn unix_nanos(time: UnixMillis) -> u64 {
    time.as_millis() * 1_000_000
}
