//! Encodes a job's exports as OTLP and remote write requests, and as the same samples for Prometheus.

use prost::Message as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;

use crate::senders::{BOUNDS, Event, Export, Job, Process, Time, Transport, WINDOW, bucket_counts};
use quorate_ingest::{form::BodyFormat, otlp::OtlpFormat};

/// The NaN with which Prometheus marks the end of a series.
pub(crate) const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

/// The label that distinguishes the servers of a pair. It has this meaning only through the setting `ha_labels`.
pub(crate) const HA_LABEL: &str = "replica";

/// How long a request takes to reach the replicas.
const DELAY: Time = 300;

pub(crate) struct Request {
    pub(crate) arrives: Time,
    pub(crate) format: BodyFormat,
    pub(crate) body: Vec<u8>,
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

#[derive(Clone, Copy, prost::Message)]
struct Sample {
    #[prost(double, tag = "1")]
    value: f64,
    #[prost(int64, tag = "2")]
    timestamp: i64,
}

type Labels = BTreeMap<&'static str, String>;

/// Samples by series, to be sent by remote write.
#[derive(Default)]
struct Samples(BTreeMap<Labels, Vec<Sample>>);

impl Samples {
    fn add(&mut self, labels: Labels, timestamp: i64, value: f64) {
        self.0.entry(labels).or_default().push(Sample { value, timestamp });
    }

    fn encode(self) -> Vec<u8> {
        let series = self.0.into_iter().map(|(labels, mut samples)| {
            samples.sort_by_key(|sample| sample.timestamp);
            let labels = labels.into_iter().map(|(name, value)| Label { name: name.to_owned(), value });
            TimeSeries { labels: labels.collect(), samples }
        });
        let plain = WriteRequest { series: series.collect() }.encode_to_vec();
        // A snappy block may consist of literals alone, each of up to 60 bytes with a one-byte tag.
        let mut body = Vec::new();
        prost::encode_length_delimiter(plain.len(), &mut body).expect("a vector grows");
        for literal in plain.chunks(60) {
            body.push(u8::try_from((literal.len() - 1) << 2).expect("it is short"));
            body.extend(literal);
        }
        body
    }
}

/// Returns the request for one scrape of the job `job`, with one series for each metric.
pub(crate) fn single_scrape(instance: &str, at: Time, origin: i64, metrics: &[(&str, f64)]) -> Request {
    let mut samples = Samples::default();
    for (name, value) in metrics {
        let labels = [("__name__", *name), ("job", "job"), ("instance", instance)];
        samples.add(labels.map(|(name, value)| (name, value.to_owned())).into(), origin + at, *value);
    }
    Request { arrives: at + DELAY, format: BodyFormat::RemoteWrite, body: samples.encode() }
}

pub(crate) fn to_float(number: i64) -> f64 {
    i32::try_from(number).expect("generated values are small").into()
}

fn sum_of(events: &[Event]) -> i64 {
    events.iter().map(|event| event.latency).sum()
}

/// Returns the series of one scrape, each with its value.
fn scrape(job: &Job, process: &Process, export: Export) -> Vec<(Labels, f64)> {
    let series = |name: &str, value| {
        let instance = process.id.to_string();
        let labels =
            [("__name__", name), ("job", &job.name), ("instance", &instance), ("queue", process.queue)];
        (Labels::from(labels.map(|(name, value)| (name, value.to_owned()))), to_float(value))
    };
    let events = process.events_in(Time::MIN, export.at);
    let mut all = vec![series("up", 1), series("depth", export.depth), series("active", export.active)];
    // A client library creates a labelled counter at its first increment.
    all.extend((!events.is_empty()).then(|| series("done", bucket_counts(events).iter().sum())));
    all.push(series("latency_sum", sum_of(events)));
    let mut below = 0;
    for (position, count) in bucket_counts(events).into_iter().enumerate() {
        below += count;
        let (mut labels, value) = series("latency_bucket", below);
        labels.insert("le", BOUNDS.get(position).map_or("+Inf".to_owned(), ToString::to_string));
        all.push((labels, value));
    }
    all
}

fn otlp(job: &Job, process: &Process, export: Export, origin: i64) -> Vec<u8> {
    let nanos = |time: Time| ((origin + time) * 1_000_000).to_string();
    let text = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let point = |start: Time, mut point: Value| {
        point["attributes"] = json!([text("queue", process.queue)]);
        point["startTimeUnixNano"] = nanos(start).into();
        point["timeUnixNano"] = nanos(export.at).into();
        json!([point])
    };
    let number = |start, value: i64| point(start, json!({"asInt": value.to_string()}));
    let mut metrics = vec![
        json!({"name": "depth", "gauge": {"dataPoints": number(process.started, export.depth)}}),
        json!({"name": "active", "sum": {"aggregationTemporality": 2, "dataPoints": number(process.started, export.active)}}),
    ];
    let (temporality, start) =
        if job.transport == Transport::OtlpDelta { (1, export.previous) } else { (2, process.started) };
    let events = process.events_in(start, export.at);
    if !events.is_empty() {
        let counts = bucket_counts(events);
        let count = counts.iter().sum();
        let values =
            json!({"count": count, "sum": sum_of(events), "bucketCounts": counts, "explicitBounds": BOUNDS});
        let done = json!({"aggregationTemporality": temporality, "isMonotonic": true, "dataPoints": number(start, count)});
        let latency = json!({"aggregationTemporality": temporality, "dataPoints": point(start, values)});
        metrics
            .extend([json!({"name": "done", "sum": done}), json!({"name": "latency", "histogram": latency})]);
    }
    let resource = [text("service.name", &job.name), text("service.instance.id", &process.id.to_string())];
    let request = json!({"resourceMetrics": [{"resource": {"attributes": resource}, "scopeMetrics": [{"metrics": metrics}]}]});
    request.to_string().into_bytes()
}

/// Returns the requests that the replicas receive, in their order. `origin` is the Unix time of the run's start.
pub(crate) fn for_replicas(job: &Job, origin: i64) -> Vec<Request> {
    let mut requests = Vec::new();
    for process in &job.processes {
        // Prometheus spreads the series of one scrape over several requests.
        let mut write = |export: Export, arrives, stale_at: Option<Time>| {
            let mut shards = [Samples::default(), Samples::default()];
            for (position, (mut labels, value)) in scrape(job, process, export).into_iter().enumerate() {
                labels.insert(HA_LABEL, export.server.to_string());
                shards[position % 2].add(
                    labels,
                    origin + stale_at.unwrap_or(export.at),
                    stale_at.map_or(value, |_| STALE),
                );
            }
            requests.extend(shards.map(|shard| Request {
                arrives,
                format: BodyFormat::RemoteWrite,
                body: shard.encode(),
            }));
        };
        if job.transport.is_scraped() {
            process.exports.iter().for_each(|export| write(*export, export.at + DELAY, None));
            if let Some(((at, arrives), last)) = process.marker.zip(process.exports.last()) {
                write(*last, arrives, Some(at));
            }
        } else {
            requests.extend(process.exports.iter().map(|export| Request {
                arrives: export.at + DELAY,
                format: BodyFormat::Otlp(OtlpFormat::Json),
                body: otlp(job, process, *export, origin),
            }));
        }
    }
    requests.sort_by_key(|request| request.arrives);
    requests
}

/// Returns a remote write request with the samples of a scraped job, as its servers store them.
pub(crate) fn for_backtest(job: &Job, origin: i64) -> Vec<u8> {
    let mut samples = Samples::default();
    for process in &job.processes {
        let marker = process.exports.last().zip(process.marker).map(|(last, (at, _))| (last, Some(at)));
        for (export, stale_at) in process.exports.iter().map(|export| (export, None)).chain(marker) {
            for (mut labels, value) in scrape(job, process, *export) {
                labels.insert(HA_LABEL, export.server.to_string());
                samples.add(
                    labels,
                    origin + stale_at.unwrap_or(export.at),
                    stale_at.map_or(value, |_| STALE),
                );
            }
        }
    }
    samples.encode()
}

/// Returns the time from which a process's series have ended. A late marker cannot change a closed window.
pub(crate) fn ended_at(process: &Process, grace: Time) -> Option<Time> {
    process.marker.map(|(at, arrives)| at.max((arrives - grace).div_euclid(WINDOW) * WINDOW + 1))
}

/// Returns a running total of the time that a process's samples of its histogram cover. An empty delta is not sent.
fn covered_time(job: &Job, process: &Process, newest: Export) -> Time {
    if job.transport != Transport::OtlpDelta {
        return newest.at;
    }
    let sent = process.exports_before(newest.at + 1).iter();
    let sent = sent.filter(|export| !process.events_in(export.previous, export.at).is_empty());
    sent.map(|export| export.at - export.previous).sum()
}

/// Returns a remote write request with the job's samples as Prometheus would store them.
pub(crate) fn for_prometheus(job: &Job, origin: i64, grace: Time) -> Vec<u8> {
    let mut samples = Samples::default();
    for process in &job.processes {
        let mut add = |export: Export, stale_at: Option<Time>, prefix: &str| {
            let mut series = scrape(job, process, export);
            let mut labels = series[0].0.clone();
            labels.insert("__name__", "latency_covered".to_owned());
            series.push((labels, to_float(covered_time(job, process, export))));
            for (mut labels, value) in series {
                if !labels["__name__"].starts_with(prefix) {
                    continue;
                }
                let at = origin + stale_at.unwrap_or(export.at);
                samples.add(labels.clone(), at, stale_at.map_or(value, |_| STALE));
                // The last value of a gauge over OTLP is that of the process that exported last.
                if labels["__name__"] == "depth" && !job.transport.is_scraped() {
                    labels.remove("instance");
                    labels.insert("__name__", "shared_depth".to_owned());
                    samples.add(labels, at, value);
                }
            }
        };
        let Some((first, last)) = process.exports.first().zip(process.exports.last()) else { continue };
        // OTLP states when a histogram was empty, or what its first delta adds.
        if job.transport == Transport::OtlpDelta || !job.transport.is_scraped() && process.started > 0 {
            add(Export { at: first.previous, ..*first }, None, "latency");
        }
        process.exports.iter().for_each(|export| add(*export, None, ""));
        if let Some(ended) = ended_at(process, grace) {
            add(*last, Some(ended), "");
        }
    }
    samples.encode()
}
