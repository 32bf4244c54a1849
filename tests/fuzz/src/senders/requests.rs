//! Encodes the exports of one process as OTLP and remote write requests.
//!
//! Invariant: every request decodes, whatever its values and times.

use prost::Message as _;
use serde_json::{Value, json};

use crate::script::FuzzScript;
use quorate_ingest::{form::BodyFormat, otlp::OtlpFormat};
use quorate_types::UnixMillis;

/// The NaN with which Prometheus marks the end of a series.
const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

#[derive(Clone, Copy)]
enum Instrument {
    Gauge,
    UpDownCounter,
    Counter,
    Histogram,
}

/// The metrics that the policies read. An export has one bit for each.
const METRICS: [(&str, Instrument); 6] = [
    ("queue", Instrument::Gauge),
    ("running", Instrument::UpDownCounter),
    ("failures", Instrument::Counter),
    ("heartbeat", Instrument::Counter),
    ("duration", Instrument::Histogram),
    ("other", Instrument::Counter),
];

pub(super) struct Process {
    id: usize,
    started: UnixMillis,
    previous_export: UnixMillis,
    /// The running total of all its counters.
    total: f64,
}

impl Process {
    pub(super) const fn new(id: usize, started: UnixMillis) -> Self {
        Self { id, started, previous_export: started, total: 0.0 }
    }

    pub(super) const fn restart(&mut self, time: UnixMillis) {
        *self = Self::new(self.id, time);
    }

    /// Returns the metrics of the next export, and their change since the previous one.
    fn measure(&mut self, script: &mut FuzzScript<'_>) -> (Vec<(&'static str, Instrument)>, f64) {
        let selected = script.read_u8();
        let metrics = METRICS.into_iter().enumerate().filter(|(bit, _)| selected >> bit & 1 == 1);
        let kind = script.pick(8);
        let small = f64::from(script.read_u8());
        let change = match kind {
            0..=3 => small,
            4 => -small,
            5 => small * 1e4 + 0.5,
            6 => small * 1e17,
            _ => [STALE, f64::NAN, f64::INFINITY, 1e28, -1e28][script.pick(5)],
        };
        if change.is_finite() {
            self.total += change;
        }
        (metrics.map(|(_, metric)| metric).collect(), change)
    }

    /// One byte selects deltas, a missing start time, a missing identity, a second release and an attribute.
    pub(super) fn export_otlp(
        &mut self,
        script: &mut FuzzScript<'_>,
        time: UnixMillis,
    ) -> (BodyFormat, Vec<u8>) {
        let [is_delta, lacks_start, lacks_identity, is_next_release, has_attribute] = read_flags(script);
        let (metrics, change) = self.measure(script);
        let value = if is_delta || !change.is_finite() { change } else { self.total };
        let start = if is_delta { self.previous_export } else { self.started };
        self.previous_export = time;
        let nanos = |time: UnixMillis| time.as_millis().saturating_mul(1_000_000).to_string();
        let mut point = json!({"timeUnixNano": nanos(time)});
        if !lacks_start {
            point["startTimeUnixNano"] = nanos(start).into();
        }
        if has_attribute {
            point["attributes"] = attributes(&[("state", "failed")]);
        }
        let temporality = if is_delta { 1 } else { 2 };
        let metrics = metrics.into_iter().map(|(name, instrument)| {
            let mut point = point.clone();
            let number = if matches!(instrument, Instrument::Gauge | Instrument::UpDownCounter) {
                change
            } else {
                value
            };
            let number = if number.is_finite() { json!(number) } else { json!("NaN") };
            if matches!(instrument, Instrument::Histogram) {
                let count: u64 = format!("{value:.0}").parse().unwrap_or(0);
                point["count"] = count.to_string().into();
                point["sum"] = number;
                point["explicitBounds"] = json!([10.0, 100.0]);
                point["bucketCounts"] =
                    json!([count / 2, 0, count - count / 2].map(|count| count.to_string()));
            } else {
                point["asDouble"] = number;
            }
            let data = json!({"dataPoints": [point], "aggregationTemporality": temporality,
                "isMonotonic": matches!(instrument, Instrument::Counter)});
            match instrument {
                Instrument::Gauge => json!({"name": name, "gauge": data}),
                Instrument::UpDownCounter | Instrument::Counter => json!({"name": name, "sum": data}),
                Instrument::Histogram => json!({"name": name, "unit": "ms", "histogram": data}),
            }
        });
        let instance = self.id.to_string();
        let resource = [
            ("service.name", "engine"),
            ("service.version", if is_next_release { "2" } else { "1" }),
            ("service.instance.id", &instance),
        ];
        let resource = attributes(&resource[..resource.len() - usize::from(lacks_identity)]);
        let request = json!({"resourceMetrics": [{
            "resource": {"attributes": resource},
            "scopeMetrics": [{"metrics": Vec::from_iter(metrics)}],
        }]});
        (BodyFormat::Otlp(OtlpFormat::Json), request.to_string().into_bytes())
    }

    /// One byte selects a failed scrape, a missing `up`, the second server of a pair, a missing bucket and a label.
    pub(super) fn scrape(&mut self, script: &mut FuzzScript<'_>, time: UnixMillis) -> (BodyFormat, Vec<u8>) {
        let [has_failed, lacks_up, is_second_server, lacks_bucket, has_label] = read_flags(script);
        let (metrics, change) = self.measure(script);
        let total = if change.is_finite() { self.total } else { change };
        let instance = self.id.to_string();
        let mut series = Vec::new();
        let mut add = |name: &str, bound: Option<&str>, value: f64| {
            let labels = [
                Some(("__name__", name)),
                Some(("instance", &instance)),
                Some(("job", "engine")),
                bound.map(|bound| ("le", bound)),
                Some(("prometheus_replica", if is_second_server { "b" } else { "a" })),
                has_label.then_some(("state", "failed")),
            ];
            let labels = labels.into_iter().flatten();
            series.push(TimeSeries {
                labels: labels
                    .map(|(name, value)| Label { name: name.into(), value: value.into() })
                    .collect(),
                samples: vec![Sample { value, timestamp: time.as_millis().cast_signed() }],
            });
        };
        if !lacks_up {
            add("up", None, if change.to_bits() == STALE.to_bits() { STALE } else { f64::from(!has_failed) });
        }
        for (name, instrument) in metrics {
            match instrument {
                Instrument::Gauge | Instrument::UpDownCounter => add(name, None, change),
                Instrument::Counter => add(name, None, total),
                Instrument::Histogram => {
                    if !lacks_bucket {
                        add("duration_bucket", Some("10"), (total / 2.0).floor());
                    }
                    add("duration_bucket", Some("+Inf"), total);
                    add("duration_count", None, total);
                    add("duration_sum", None, total);
                }
            }
        }
        let body = snap::raw::Encoder::new().compress_vec(&WriteRequest { series }.encode_to_vec());
        (BodyFormat::RemoteWrite, body.expect("writing to memory does not fail"))
    }
}

fn read_flags<const N: usize>(script: &mut FuzzScript<'_>) -> [bool; N] {
    let bits = script.read_u8();
    std::array::from_fn(|bit| bits >> bit & 1 == 1)
}

fn attributes(pairs: &[(&str, &str)]) -> Value {
    pairs.iter().map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}

#[derive(prost::Message)]
struct WriteRequest {
    #[prost(message, repeated, tag = "1")]
    series: Vec<TimeSeries>,
}

#[derive(prost::Message)]
struct TimeSeries {
    #[prost(message, repeated, tag = "1")]
    labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
}

#[derive(prost::Message)]
struct Label {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(prost::Message)]
struct Sample {
    #[prost(double, tag = "1")]
    value: f64,
    #[prost(int64, tag = "2")]
    timestamp: i64,
}
