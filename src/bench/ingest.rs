//! The ingest benchmark, which aggregates OTLP requests into windows. It runs either the decoder and the
//! monitor alone, or the full HTTP ingest endpoint.
//!
//! The request bodies are built once, and only their timestamps change. Invariant: there are results only if
//! every point that was sent was counted.

use std::{fmt, io, process::Stdio, time::Duration};

use opentelemetry_proto::tonic::{
    collector::metrics::v1::{ExportMetricsServiceRequest, ExportMetricsServiceResponse},
    common::v1::{AnyValue, KeyValue, any_value::Value},
    metrics::v1::{
        AggregationTemporality, Gauge, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum,
        metric::Data, number_data_point,
    },
    resource::v1::Resource,
};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::{Child, Command},
    sync::watch,
    time::Instant,
};

use crate::{ProcessUsage, Quantiles, UsageError, grpc_client::GrpcClient, quantiles::Durations};
use quorate_documents::{genesis::Parameters, rules::Rules};
use quorate_ingest::otlp;
use quorate_monitor::{Monitor, MonitorParameters};
use quorate_runtime::{
    clock,
    http::{
        client::{HttpClient, HttpError, ResponseLimits},
        server::{self, ListenError},
    },
};
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// The number of points per request, typical of a collector that batches the output of a fast engine.
pub const POINTS_PER_REQUEST: usize = METRICS_PER_REQUEST * POINTS_PER_METRIC;

/// The number of distinct series, which is the maximum for one source.
pub const SERIES_COUNT: usize = POINTS_PER_REQUEST * REQUEST_COUNT;

const METRICS_PER_REQUEST: usize = 20;
const POINTS_PER_METRIC: usize = 100;
const REQUEST_COUNT: usize = 5;

pub(crate) const WINDOW_LENGTH: Millis = Millis::from_secs(10);

/// The export interval of every series, typical of fast engines.
const EXPORT_INTERVAL: Millis = Millis::from_secs(1);

/// A placeholder for a point's timestamp in the encoded bodies. No other field has this value.
pub(crate) const TIME_PLACEHOLDER: u64 = 0x0123_4567_89ab_cdef;

/// The start time of every cumulative stream. It is far in the past, so that no stream is treated as newly
/// started.
const STREAM_START_NANOS: u64 = 1_000_000_000_000_000_000;

pub(crate) const PROTOBUF_CONTENT_TYPE: &str = "application/x-protobuf";

pub(crate) const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(10), body_bytes: 64 * 1024 };

/// The results of decoding and counting on one thread, without HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct DecodeBenchResults {
    /// The benchmark's name in JSON output. Always `decode_and_count`.
    pub what: &'static str,
    /// Points counted per second of wall-clock time.
    pub points_per_second: f64,
    /// CPU seconds per million points.
    pub processor_seconds_per_million: f64,
}

/// The results of posting to the HTTP ingest endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct EndpointBenchResults {
    /// The benchmark's name in JSON output. `door` stands for the ingest endpoint, and `grpc` for the same
    /// endpoint with OTLP/gRPC.
    pub what: &'static str,
    /// The number of connections that posted.
    pub connections: usize,
    /// Points counted per second.
    pub points_per_second: f64,
    /// CPU seconds per million points, in the endpoint's process.
    pub processor_seconds_per_million: f64,
    /// The time from sending a request to receiving the complete response.
    pub latency: Quantiles,
    pub peak_bytes: u64,
}

impl fmt::Display for DecodeBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "decoding and aggregation on one thread: {:.2} M points/s, {:.2} CPU s per M points ({:.2} \
                 M points/s per core)",
            self.points_per_second / 1e6,
            self.processor_seconds_per_million,
            1.0 / self.processor_seconds_per_million
        )
    }
}

impl fmt::Display for EndpointBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |micros: u32| f64::from(micros) / 1e3;
        write!(
            f,
            "{} ingest endpoint, {} connections: {:.2} M points/s, {:.2} CPU s per M points ({:.2} M \
             points/s per core), request p50 {:.2} ms, p99 {:.2} ms, peak {} MB",
            if self.what == "grpc" { "gRPC" } else { "HTTP" },
            self.connections,
            self.points_per_second / 1e6,
            self.processor_seconds_per_million,
            1.0 / self.processor_seconds_per_million,
            millis(self.latency.p50_us),
            millis(self.latency.p99_us),
            self.peak_bytes / 1_000_000
        )
    }
}

#[derive(Debug, thiserror::Error)]
pub enum IngestBenchError {
    /// Some points were not counted, so the results would be misleading.
    #[error("{0}")]
    NotCounted(String),
    #[error("the ingest endpoint's process {what}")]
    Door { what: String },
    /// The ingest endpoint did not respond.
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    System(#[from] io::Error),
    /// The resource usage of a process cannot be read.
    #[error(transparent)]
    Usage(#[from] UsageError),
}

/// Encoded requests that together contain every series once, each with the byte offsets of its timestamps.
#[derive(Clone, Debug)]
pub(crate) struct RequestBodies(Vec<(Vec<u8>, Vec<usize>)>);

impl RequestBodies {
    /// Builds OTLP requests that each have [`METRICS_PER_REQUEST`] metrics with `points_per_metric` points.
    pub(crate) fn new(points_per_metric: usize) -> Self {
        Self::from_requests(
            (0..REQUEST_COUNT).map(|request| build_metrics_request(request, points_per_metric)),
        )
    }

    /// Builds `requests` requests that each have [`POINTS_PER_REQUEST`] distinct series.
    pub(crate) fn with_request_count(requests: usize) -> Self {
        Self::from_requests((0..requests).map(|request| build_metrics_request(request, POINTS_PER_METRIC)))
    }

    /// Encodes these requests, whose points must have [`TIME_PLACEHOLDER`] as their timestamp. The offsets of
    /// those timestamps are kept, so that a body can get a new time without being encoded again.
    pub(crate) fn from_requests(requests: impl Iterator<Item = ExportMetricsServiceRequest>) -> Self {
        let body = |request: ExportMetricsServiceRequest| {
            let bytes = request.encode_to_vec();
            let mark = TIME_PLACEHOLDER.to_le_bytes();
            let offsets =
                (0..bytes.len() - mark.len()).filter(|at| bytes[*at..].starts_with(&mark)).collect();
            (bytes, offsets)
        };
        Self(requests.map(body).collect())
    }

    pub(crate) fn concat(mut self, others: Self) -> Self {
        self.0.extend(others.0);
        self
    }

    pub(crate) const fn request_count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn points_per_request(&self) -> usize {
        self.0.first().map_or(0, |(_, indices)| indices.len())
    }

    /// Returns the body of a request, with all timestamps set to `time`.
    pub(crate) fn body_at(&mut self, request: usize, time: UnixMillis) -> &[u8] {
        let request = request % self.request_count();
        let (bytes, offsets) = &mut self.0[request];
        let nanos = (time.as_millis() * 1_000_000).to_le_bytes();
        for index in offsets {
            bytes[*index..*index + nanos.len()].copy_from_slice(&nanos);
        }
        bytes
    }
}

pub(crate) fn attribute(key: &str, value: String) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(Value::StringValue(value)) }),
        ..Default::default()
    }
}

/// Builds request number `request`. It has its own metric names, and alternates between gauges and counters.
fn build_metrics_request(request: usize, points_per_metric: usize) -> ExportMetricsServiceRequest {
    let metric = |number: usize| {
        let points = (0_i64..).take(points_per_metric).map(|point| NumberDataPoint {
            attributes: vec![
                attribute("dag_id", format!("nightly_{}", point / 10)),
                attribute("task_id", format!("extract_{point}")),
                attribute("state", "running".to_owned()),
            ],
            start_time_unix_nano: STREAM_START_NANOS,
            time_unix_nano: TIME_PLACEHOLDER,
            value: Some(number_data_point::Value::AsInt(point)),
            ..Default::default()
        });
        let data_points = points.collect();
        let data = if number.is_multiple_of(2) {
            Data::Gauge(Gauge { data_points })
        } else {
            let aggregation_temporality = AggregationTemporality::Cumulative.into();
            Data::Sum(Sum { data_points, aggregation_temporality, is_monotonic: true })
        };
        Metric {
            name: format!("airflow.task.metric_{}", request * METRICS_PER_REQUEST + number),
            data: Some(data),
            ..Default::default()
        }
    };
    build_airflow_request((0..METRICS_PER_REQUEST).map(metric).collect())
}

pub(crate) fn build_airflow_request(metrics: Vec<Metric>) -> ExportMetricsServiceRequest {
    let scope_metrics = vec![ScopeMetrics { metrics, ..Default::default() }];
    let resource =
        Resource { attributes: vec![attribute("service.name", "airflow".to_owned())], ..Default::default() };
    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(resource),
            scope_metrics,
            ..Default::default()
        }],
    }
}

fn new_monitor(started_at: UnixMillis) -> Monitor {
    Monitor::new(
        MonitorParameters::from_cluster_parameters(Rules::NEWEST, &Parameters::for_window(WINDOW_LENGTH)),
        started_at,
    )
}

/// Decodes and counts points on this thread as fast as possible. Each pass over all series is one second of
/// event time, and windows close as they do in a replica.
///
/// # Errors
/// Returns [`IngestBenchError`] if a point is not counted.
pub fn measure_decoding(measure: Duration) -> Result<DecodeBenchResults, IngestBenchError> {
    let mut bodies = RequestBodies::new(POINTS_PER_METRIC);
    let process = std::process::id();
    let mut time = clock::wall_clock();
    let mut monitor = new_monitor(time);
    let mut open_window = WindowIndex::from_time(time, WINDOW_LENGTH);
    let began = Instant::now();
    let before = ProcessUsage::read_for_process(process)?;
    let mut points = 0;
    while began.elapsed() < measure {
        for request in 0..REQUEST_COUNT {
            let body = bodies.body_at(request, time);
            let batch = otlp::decode(body, Some(PROTOBUF_CONTENT_TYPE), None)
                .map_err(|error| IngestBenchError::NotCounted(error.to_string()))?;
            let ingested = monitor.ingest(&batch, time);
            if ingested.accepted != POINTS_PER_REQUEST as u64 {
                return Err(IngestBenchError::NotCounted(format!("refused points: {:?}", ingested.rejected)));
            }
            points += POINTS_PER_REQUEST;
        }
        time = time.plus(EXPORT_INTERVAL);
        while time >= open_window.end_time(WINDOW_LENGTH) {
            monitor.close(open_window).map_err(|error| IngestBenchError::NotCounted(error.to_string()))?;
            open_window = open_window.next();
        }
    }
    let cpu_time = ProcessUsage::read_for_process(process)?.processor.saturating_sub(before.processor);
    Ok(DecodeBenchResults {
        what: "decode_and_count",
        points_per_second: points_per_second(points, began.elapsed()),
        processor_seconds_per_million: cpu_seconds_per_million_points(cpu_time, points),
    })
}

#[expect(clippy::cast_precision_loss, reason = "a bench's points are far below 2^52")]
fn points_per_second(points: usize, elapsed: Duration) -> f64 {
    points as f64 / elapsed.as_secs_f64()
}

#[expect(clippy::cast_precision_loss, reason = "a bench's points are far below 2^52")]
fn cpu_seconds_per_million_points(processor: Duration, points: usize) -> f64 {
    processor.as_secs_f64() * 1e6 / points as f64
}

/// The address on which the ingest endpoint's process listens.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndpointAddress {
    /// The URL to which metrics are posted.
    pub url: String,
}

/// Serves the ingest endpoint until standard input closes. Windows close as they do in a replica.
///
/// # Errors
/// Returns [`IngestBenchError`] if it cannot listen or report its address.
pub async fn serve_endpoint<E>(
    report_address: impl FnOnce(&EndpointAddress) -> Result<(), E>,
) -> Result<(), IngestBenchError> {
    let listener = server::listen(([127, 0, 0, 1], 0).into()).await?;
    let url = format!("http://{}/v1/metrics", listener.local_addr()?);
    // Dropping the task's join handle leaves the task running.
    let (monitor, _) = quorate_ingest::task::spawn(new_monitor(clock::wall_clock()), clock::wall_clock);
    let (router, _counters) = quorate_ingest::endpoint::routes(monitor.clone());
    let (stop, stopping) = watch::channel(false);
    let server = tokio::spawn(server::serve(listener, router, stopping));
    let close_windows = async move {
        let mut open_window = WindowIndex::from_time(clock::wall_clock(), WINDOW_LENGTH);
        loop {
            let wait = open_window.end_time(WINDOW_LENGTH).since(clock::wall_clock());
            tokio::time::sleep(Duration::from_millis(wait.as_millis())).await;
            // There is no grace period here. A late sample for the closed window is rejected and reported.
            if monitor.close(open_window).await.is_err() {
                return;
            }
            open_window = open_window.next();
        }
    };
    report_address(&EndpointAddress { url }).map_err(|_| IngestBenchError::Door {
        what: "cannot write its listening address to standard output".to_owned(),
    })?;
    let mut input = tokio::io::stdin();
    tokio::select! {
        () = close_windows => {}
        // The parent writes nothing, so this read ends only when standard input closes.
        _ = input.read_u8() => {}
    }
    stop.send_replace(true);
    // The server shuts down by itself, and a task failure has already been reported.
    drop(server.await);
    Ok(())
}

/// An ingest endpoint that runs in a child process.
#[derive(Debug)]
pub(crate) struct EndpointProcess {
    child: Child,
    id: u32,
    /// The URL to which metrics are posted.
    pub(crate) url: String,
}

impl EndpointProcess {
    pub(crate) async fn start() -> Result<Self, IngestBenchError> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["bench", "door"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (Some(id), Some(output)) = (child.id(), child.stdout.take()) else {
            return Err(Self::endpoint_process_error("cannot be started"));
        };
        let line = BufReader::new(output)
            .lines()
            .next_line()
            .await?
            .ok_or_else(|| Self::endpoint_process_error("exited unexpectedly"))?;
        let EndpointAddress { url } = serde_json::from_str(&line).map_err(io::Error::from)?;
        Ok(Self { child, id, url })
    }

    pub(crate) fn usage(&self) -> Result<ProcessUsage, IngestBenchError> {
        Ok(ProcessUsage::read_for_process(self.id)?)
    }

    pub(crate) async fn stop(mut self) -> Result<(), IngestBenchError> {
        drop(self.child.stdin.take());
        self.child.wait().await?;
        Ok(())
    }

    pub(crate) fn endpoint_process_error(what: &str) -> IngestBenchError {
        IngestBenchError::Door { what: what.to_owned() }
    }
}

/// Posts to an ingest endpoint in a child process, with one request in flight per connection.
pub async fn measure_endpoint(
    measure: Duration,
    connections: usize,
) -> Result<EndpointBenchResults, IngestBenchError> {
    measure_transport(measure, connections, false).await
}

/// Like [`measure_endpoint`], but with OTLP/gRPC.
pub async fn measure_grpc_endpoint(
    measure: Duration,
    connections: usize,
) -> Result<EndpointBenchResults, IngestBenchError> {
    measure_transport(measure, connections, true).await
}

/// Posts from `connections` clients for the duration `measure`, over gRPC or HTTP, and measures the
/// endpoint's process.
async fn measure_transport(
    measure: Duration,
    connections: usize,
    is_grpc: bool,
) -> Result<EndpointBenchResults, IngestBenchError> {
    let endpoint = EndpointProcess::start().await?;
    // Register all series before the measurement starts.
    let mut bodies = RequestBodies::new(POINTS_PER_METRIC);
    for request in 0..REQUEST_COUNT {
        post(&HttpClient::new(), &endpoint.url, bodies.body_at(request, clock::wall_clock())).await?;
    }
    let began = Instant::now();
    let before = endpoint.usage()?;
    let clients: Vec<_> = (0..connections)
        .map(|first| {
            tokio::spawn(post_for_duration(measure, endpoint.url.clone(), bodies.clone(), first, is_grpc))
        })
        .collect();
    let mut durations = Durations::default();
    for client in clients {
        let one = client.await.map_err(|_| {
            EndpointProcess::endpoint_process_error("was not measured because a client task failed")
        })?;
        durations.extend(one?);
    }
    let elapsed = began.elapsed();
    let after = endpoint.usage()?;
    endpoint.stop().await?;
    let latency = durations.quantiles();
    let points = latency.count * POINTS_PER_REQUEST;
    Ok(EndpointBenchResults {
        what: if is_grpc { "grpc" } else { "door" },
        connections,
        points_per_second: points_per_second(points, elapsed),
        processor_seconds_per_million: cpu_seconds_per_million_points(
            after.processor.saturating_sub(before.processor),
            points,
        ),
        latency,
        peak_bytes: after.peak_bytes,
    })
}

/// Posts every series once per window, until a request fails.
pub(crate) async fn post_every_window(url: &str) -> Result<std::convert::Infallible, IngestBenchError> {
    let client = HttpClient::new();
    let mut bodies = RequestBodies::new(POINTS_PER_METRIC);
    loop {
        for request in 0..REQUEST_COUNT {
            post(&client, url, bodies.body_at(request, clock::wall_clock())).await?;
        }
        tokio::time::sleep(Duration::from_millis(WINDOW_LENGTH.as_millis())).await;
    }
}

/// Posts one request after another for the duration `measure`, starting with body number `first`, and returns
/// their latencies.
async fn post_for_duration(
    measure: Duration,
    url: String,
    mut bodies: RequestBodies,
    first: usize,
    is_grpc: bool,
) -> Result<Durations, IngestBenchError> {
    // A separate client has its own connection.
    let client = HttpClient::new();
    let failed = |error| IngestBenchError::NotCounted(format!("gRPC: {error}"));
    let grpc = if is_grpc { Some(GrpcClient::connect(&url).await.map_err(failed)?) } else { None };
    let began = Instant::now();
    let mut durations = Durations::default();
    for request in first.. {
        if began.elapsed() >= measure {
            break;
        }
        let body = bodies.body_at(request, clock::wall_clock());
        let sent = Instant::now();
        match &grpc {
            Some(grpc) => grpc.export(body).await.map_err(failed)?,
            None => post(&client, &url, body).await?,
        }
        durations.add(sent.elapsed());
    }
    Ok(durations)
}

/// Posts an OTLP request, and fails unless every point is accepted.
pub(crate) async fn post(client: &HttpClient, url: &str, body: &[u8]) -> Result<(), IngestBenchError> {
    let answer = client.post(url, PROTOBUF_CONTENT_TYPE, body.to_vec(), RESPONSE_LIMITS).await?;
    let response = ExportMetricsServiceResponse::decode(answer.body);
    // A response has `partial_success` only if it rejects points or has a warning.
    let refused =
        response.map(|response| response.partial_success.map_or(0, |part| part.rejected_data_points));
    if answer.status.is_success() && refused == Ok(0) {
        return Ok(());
    }
    Err(IngestBenchError::NotCounted(format!(
        "the ingest endpoint responded with {}; rejected points: {refused:?}",
        answer.status
    )))
}

#[cfg(test)]
mod tests {
    use super::{
        POINTS_PER_METRIC, POINTS_PER_REQUEST, REQUEST_COUNT, RequestBodies, SERIES_COUNT, new_monitor, otlp,
    };
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn every_generated_point_is_accepted_and_has_a_distinct_series() {
        let start = UnixMillis::new(1_800_000_000_000);
        let (mut bodies, mut monitor) = (RequestBodies::new(POINTS_PER_METRIC), new_monitor(start));
        for second in 0..2 {
            let time = start.plus(Millis::from_secs(second));
            for request in 0..REQUEST_COUNT {
                let batch =
                    otlp::decode(bodies.body_at(request, time), Some(super::PROTOBUF_CONTENT_TYPE), None)
                        .expect("it is a request");
                assert_eq!(monitor.ingest(&batch, time).accepted, POINTS_PER_REQUEST as u64);
            }
        }
        assert_eq!(monitor.series_count(), SERIES_COUNT);
    }
}
