//! Sends real client traffic to the ingest endpoint over a real socket. It replays every request of the
//! recorded SDKs and of the synthetic edge cases (`tests/data/otlp-sdk.otlp.gz`), with its path, content
//! type, encoding and framing.
//!
//! The recording stores the expectations next to each request: the suggested status, and the number of points
//! that the reference decoder finds. `EXPECTATION_OVERRIDES` lists each request that is answered or counted
//! differently, with the reason. Every point is either accepted or refused with a reason, and the two counts
//! always add up to the reference count.

use std::{collections::BTreeMap, net::SocketAddr, path::Path, time::Duration};

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceResponse;
use prost::Message as _;
use quorate_documents::{
    observation::{AttributeValue, SeriesKey, SeriesSummary, combined::CombinedValue},
    rules::Rules,
};
use quorate_ingest::{
    endpoint,
    recording::{self, RecordedRequest},
    task::{self, MonitorHandle},
};
use quorate_monitor::{Monitor, MonitorParameters, PartitionLimits, RefusalReason, SAMPLES_PER_STREAM};
use quorate_runtime::http::server;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
};

/// The monitor's start time. It is before all recorded samples, so that no metric stream starts before the
/// monitor does.
const STARTED_AT: UnixMillis = UnixMillis::new(1_794_900_000_000);
/// A time after all recorded samples, including those that `just exporters` re-records. The only later sample
/// is one whose timestamp is ten years ahead.
const TIME_AFTER_SAMPLES: UnixMillis = UnixMillis::new(2_000_000_000_000);

/// A window length that covers all samples, so that each case has a single total.
const UNBOUNDED_WINDOW: Millis = Millis::new(u64::MAX);

/// The number of refused points for each reason.
type RefusedPoints = &'static [(RefusalReason, u64)];

/// The recorded requests whose response or point count differs from the expectation stored with them. Each
/// entry has the test case's name, the HTTP status and the refused points.
const EXPECTATION_OVERRIDES: &[(&str, u16, RefusedPoints)] = &[
    // These get the suggested status, but some points are refused. The partial success gives the reason.
    ("handmade-point-without-value", 200, &[(RefusalReason::NoValue, 1)]),
    ("handmade-time-zero", 200, &[(RefusalReason::NoTime, 1)]),
    ("handmade-time-far-future", 200, &[(RefusalReason::Future, 1)]),
    ("handmade-non-finite-proto", 200, &[(RefusalReason::NotFinite, 3)]),
    ("handmade-json-nan-string", 200, &[(RefusalReason::NotFinite, 1)]),
    ("handmade-exphist-overflow", 200, &[(RefusalReason::BadBuckets, 1)]),
    ("handmade-partly-bad", 200, &[(RefusalReason::NoTemporality, 1)]),
    ("handmade-temporality-unspecified", 200, &[(RefusalReason::NoTemporality, 1)]),
    ("handmade-start-after-end", 200, &[(RefusalReason::StartAfterTime, 1)]),
    ("handmade-histogram-bad-buckets", 200, &[(RefusalReason::BadBuckets, 1)]),
    // A 404 would drop all telemetry of an engine whose endpoint has an extra slash or no path, and exporter
    // logs are rarely read. The intent is clear, so these requests are accepted.
    ("handmade-trailing-slash", 200, &[]),
    ("handmade-double-slash", 200, &[]),
    ("handmade-base-path-post", 200, &[]),
];

fn read_recording(file: &str) -> Vec<RecordedRequest> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(file);
    recording::read(&file).expect("the recording is there")
}

fn sdk_requests() -> Vec<RecordedRequest> {
    read_recording("otlp-sdk.otlp.gz")
}

fn request_annotation<'a>(request: &'a RecordedRequest, name: &str) -> &'a str {
    request.notes.get(name).and_then(serde_json::Value::as_str).unwrap_or_default()
}

/// An ingest endpoint with its own monitor.
struct MonitoredEndpoint {
    address: SocketAddr,
    monitor: MonitorHandle,
    _stop: watch::Sender<bool>,
}

impl MonitoredEndpoint {
    async fn open() -> Self {
        let parameters = MonitorParameters {
            rules: Rules::NEWEST,
            window: UNBOUNDED_WINDOW,
            ahead: Millis::from_secs(24 * 3600),
            series_limit: 10_000,
            samples_per_stream: SAMPLES_PER_STREAM,
            share: PartitionLimits::DEFAULT,
        };
        let (monitor, _) = task::spawn(Monitor::new(parameters, STARTED_AT), || TIME_AFTER_SAMPLES);
        // Use a long timeout, because this machine may be slow and a response sent before ingestion finishes
        // does not list the refused points.
        let (router, _) = endpoint::routes_with_timeout(monitor.clone(), Duration::from_secs(60));
        let listener = server::listen(([127, 0, 0, 1], 0).into()).await.expect("a port is free");
        let address = listener.local_addr().expect("it listens");
        let (stop, stopping) = watch::channel(false);
        tokio::spawn(server::serve(listener, router, stopping));
        Self { address, monitor, _stop: stop }
    }

    async fn post(&self, request: &RecordedRequest) -> EndpointResponse {
        let mut stream = TcpStream::connect(self.address).await.expect("the endpoint accepts connections");
        stream.write_all(&wire_bytes(request)).await.expect("the endpoint reads the request");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await.expect("the endpoint responds");
        EndpointResponse::parse(&bytes)
    }

    fn point_counts(&self) -> (u64, BTreeMap<RefusalReason, u64>) {
        let rejected = self.monitor.counters().rejected_points().filter(|(_, points)| *points > 0).collect();
        (self.monitor.counters().accepted_points(), rejected)
    }

    async fn close_window_series(&self) -> BTreeMap<SeriesKey, SeriesSummary> {
        self.monitor.close(WindowIndex::new(0)).await.expect("it is open").summary.series
    }
}

/// Returns the request's bytes as they are sent on the wire.
fn wire_bytes(request: &RecordedRequest) -> Vec<u8> {
    let mut bytes = format!("POST {} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n", request.path);
    for (name, value) in
        [("Content-Type", &request.content_type), ("Content-Encoding", &request.content_encoding)]
    {
        if let Some(value) = value {
            bytes += &format!("{name}: {value}\r\n");
        }
    }
    if request.notes["chunked"] == true {
        let mut bytes = (bytes + "Transfer-Encoding: chunked\r\n\r\n").into_bytes();
        for chunk in request.body.chunks(100) {
            bytes.extend(format!("{:x}\r\n", chunk.len()).as_bytes());
            bytes.extend(chunk);
            bytes.extend(b"\r\n");
        }
        bytes.extend(b"0\r\n\r\n");
        return bytes;
    }
    let mut bytes = format!("{bytes}Content-Length: {}\r\n\r\n", request.body.len()).into_bytes();
    bytes.extend(&request.body);
    bytes
}

struct EndpointResponse {
    status: u16,
    content_type: String,
    body: Vec<u8>,
}

impl EndpointResponse {
    fn parse(bytes: &[u8]) -> Self {
        let end = bytes.windows(4).position(|four| four == b"\r\n\r\n").expect("the response has headers");
        let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("it has a status");
        let content_type = head.lines().find_map(|line| line.strip_prefix("content-type: "));
        Self {
            status,
            content_type: content_type.unwrap_or_default().to_owned(),
            body: bytes[end + 4..].to_vec(),
        }
    }

    /// Returns the number of refused points that the response reports. The response has the same format as
    /// the request.
    fn rejected_points(&self, json: bool) -> u64 {
        if json {
            let body: serde_json::Value = serde_json::from_slice(&self.body).expect("the answer is JSON");
            let rejected = body.pointer("/partialSuccess/rejectedDataPoints");
            return rejected
                .map_or(0, |points| points.as_str().and_then(|n| n.parse().ok()).expect("a number"));
        }
        let body = ExportMetricsServiceResponse::decode(&*self.body).expect("the answer is OTLP's");
        body.partial_success.map_or(0, |partial| {
            assert!(!partial.error_message.is_empty());
            u64::try_from(partial.rejected_data_points).expect("a number of points")
        })
    }
}

#[tokio::test]
async fn every_recorded_request_gets_the_expected_response_and_all_its_points_are_counted() {
    let mut different: BTreeMap<&str, _> =
        EXPECTATION_OVERRIDES.iter().map(|(case, status, rejected)| (*case, (*status, *rejected))).collect();
    let (mut requests, mut cases) = (0, std::collections::BTreeSet::new());
    for request in &sdk_requests() {
        let case = request_annotation(request, "case");
        let what = format!("request {} of {case}", request.n);
        let suggested =
            request.notes.get("suggested_status").and_then(serde_json::Value::as_u64).unwrap_or(200);
        let (status, rejected) =
            different.remove(case).unwrap_or((u16::try_from(suggested).expect("a status"), &[]));
        let points = request.notes.get("ref_points").and_then(serde_json::Value::as_u64).unwrap_or(0);
        let endpoint = MonitoredEndpoint::open().await;
        let answer = endpoint.post(request).await;
        assert_eq!(answer.status, status, "{what}: {}", String::from_utf8_lossy(&answer.body));

        let content_type = request.content_type.as_deref().unwrap_or_default().to_ascii_lowercase();
        let form = ["application/x-protobuf", "application/json"]
            .into_iter()
            .find(|form| content_type.starts_with(form));
        assert_eq!(answer.content_type, form.unwrap_or("text/plain; charset=utf-8"), "{what}");

        let refused: u64 = rejected.iter().map(|(_, points)| points).sum();
        if status == 200 {
            assert_eq!(answer.rejected_points(form == Some("application/json")), refused, "{what}");
            let expected = (points - refused, rejected.iter().copied().collect());
            assert_eq!(endpoint.point_counts(), expected, "{what}: {}", request_annotation(request, "why"));
        } else {
            assert!(!answer.body.is_empty(), "{what} has an empty response body");
            assert_eq!(endpoint.point_counts(), (0, BTreeMap::new()), "{what}");
        }
        requests += 1;
        cases.insert(case.to_owned());
    }
    assert_eq!((requests, cases.len()), (145, 87));
    assert!(different.is_empty(), "no such case: {different:?}");
}

/// The expected total of a series over all requests of a case.
#[derive(Clone, Copy, Debug)]
enum ExpectedTotal {
    /// A sum increased by this amount.
    Rise(&'static str),
    /// A histogram gained this many values, with this sum.
    Values(u64, &'static str),
    /// The newest value of a level (a gauge-like series).
    Last(&'static str),
}

impl ExpectedTotal {
    fn is_met_by(self, summary: &SeriesSummary) -> bool {
        // Clients add up in floating point.
        let near = |value: Quantity, text: &str| {
            let expected: f64 = text.parse().expect("it is a number");
            (value.to_f64() - expected).abs() < 1e-6
        };
        let SeriesSummary::Combined(series) = summary else { return false };
        match (self, &series.value) {
            (Self::Rise(rise), CombinedValue::Growth(growth)) => near(growth.newest, rise),
            (Self::Values(count, sum), CombinedValue::Growth(growth)) => {
                growth.newest == Quantity::from_u64(count)
                    && growth.values.as_ref().is_some_and(|values| {
                        near(values.sum.divided_by(values.count / count).expect("there are values"), sum)
                    })
            }
            (Self::Last(value), CombinedValue::Level(level)) => near(level.last, value),
            (Self::Rise(_) | Self::Values(..), CombinedValue::Level(_) | CombinedValue::Unchanged)
            | (Self::Last(_), CombinedValue::Growth(_) | CombinedValue::Unchanged) => false,
        }
    }
}

/// A series name, an optional attribute to match, and the expected total.
type ExpectedSeries = (&'static str, Option<(&'static str, &'static str)>, ExpectedTotal);

/// The expected totals of each test case's series, keyed by a prefix of the test case's name.
const EXPECTED_TOTALS: &[(&str, &[ExpectedSeries])] = &[
    (
        "kinds-",
        &[
            ("tasks.finished", Some(("state", "success")), ExpectedTotal::Rise("15")),
            ("tasks.finished", Some(("state", "failed")), ExpectedTotal::Rise("4")),
            ("task.duration", None, ExpectedTotal::Values(15, "18")),
            ("cpu.seconds", None, ExpectedTotal::Rise("0.75")),
            // A non-monotonic sum is exported as its current value, even by clients that export deltas.
            ("tasks.active", None, ExpectedTotal::Last("1")),
            ("queue.depth", None, ExpectedTotal::Last("14")),
            ("loop.iterations", None, ExpectedTotal::Rise("300")),
            ("pool.open_slots", Some(("pool", "half")), ExpectedTotal::Last("0.5")),
            ("workers.registered", None, ExpectedTotal::Last("2")),
        ],
    ),
    (
        "exphist-",
        &[
            ("task.duration", Some(("dag", "a")), ExpectedTotal::Values(11, "1000030009.300001")),
            ("task.duration", Some(("dag", "b")), ExpectedTotal::Values(1, "42")),
        ],
    ),
    ("restart-cumulative", &[("tasks.finished", None, ExpectedTotal::Rise("12"))]),
    ("two-writers-same-identity", &[("tasks.finished", None, ExpectedTotal::Rise("15"))]),
    (
        "js-",
        &[
            ("tasks.finished", None, ExpectedTotal::Rise("15")),
            ("task.wait", None, ExpectedTotal::Values(12, "600033")),
            ("task.duration", None, ExpectedTotal::Values(12, "333.3")),
            ("queue.depth", None, ExpectedTotal::Last("15")),
            ("tasks.active", None, ExpectedTotal::Last("1")),
        ],
    ),
];

#[tokio::test]
async fn series_totals_match_the_client_counts_even_if_every_request_is_resent() {
    let requests = sdk_requests();
    let mut cases: BTreeMap<&str, Vec<&RecordedRequest>> = BTreeMap::new();
    for request in &requests {
        cases.entry(request_annotation(request, "case")).or_default().push(request);
    }
    let mut looked_at = 0;
    for (case, requests) in cases {
        for (_, expected) in EXPECTED_TOTALS.iter().filter(|(beginning, _)| case.starts_with(beginning)) {
            let (once, twice) = (MonitoredEndpoint::open().await, MonitoredEndpoint::open().await);
            for request in &requests {
                once.post(request).await;
            }
            for request in requests.iter().chain(requests.iter().rev()) {
                twice.post(request).await;
            }
            let series = once.close_window_series().await;
            assert_eq!(series, twice.close_window_series().await, "{case}: a resend counts once");
            for (name, attribute, adds) in *expected {
                let found = find_series(&series, name, *attribute);
                assert!(adds.is_met_by(found), "{case}: {name} {attribute:?} is {found:?}, not {adds:?}");
            }
            looked_at += 1;
        }
    }
    assert_eq!(looked_at, 22);
}

fn find_series<'a>(
    series: &'a BTreeMap<SeriesKey, SeriesSummary>,
    name: &str,
    attribute: Option<(&str, &str)>,
) -> &'a SeriesSummary {
    let has = |key: &SeriesKey| {
        attribute.is_none_or(|(attribute, value)| {
            key.attributes.get(attribute) == Some(&AttributeValue::Text(value.to_owned()))
        })
    };
    let mut found = series.iter().filter(|(key, _)| key.name == name && has(key)).map(|(_, summary)| summary);
    found.next().unwrap_or_else(|| panic!("there is no {name} {attribute:?} in {:?}", series.keys()))
}

/// `just exporters` gives each client the same workload: four slots, and two jobs of 1.5 s before each of
/// three exports.
#[tokio::test]
async fn no_points_are_lost_from_any_recorded_exporter_with_its_default_settings() {
    let requests = read_recording("exporters.otlp.gz");
    let mut clients: BTreeMap<&str, Vec<&RecordedRequest>> = BTreeMap::new();
    for request in &requests {
        clients.entry(request_annotation(request, "client")).or_default().push(request);
    }
    for (client, requests) in &clients {
        let endpoint = MonitoredEndpoint::open().await;
        for request in requests {
            let answer = endpoint.post(request).await;
            let expected = if request.path == "/api/v1/write" { 204 } else { 200 };
            assert_eq!(answer.status, expected, "{client}: {}", String::from_utf8_lossy(&answer.body));
        }
        let (accepted, refused) = endpoint.point_counts();
        assert!(accepted > 0 && refused.is_empty(), "{client}: {refused:?}");
        let series = endpoint.close_window_series().await;
        let expected: &[ExpectedSeries] = if client.starts_with("prometheus") {
            // Prometheus scrapes once a minute. The first of the two scrapes only sets the baseline.
            &[("jobs_total", None, ExpectedTotal::Rise("2")), ("slots", None, ExpectedTotal::Last("4"))]
        } else {
            &[
                ("jobs", Some(("state", "done")), ExpectedTotal::Rise("6")),
                ("job.duration", None, ExpectedTotal::Values(6, "9")),
                ("slots", None, ExpectedTotal::Last("4")),
            ]
        };
        for (name, attribute, adds) in expected {
            let found = find_series(&series, name, *attribute);
            assert!(adds.is_met_by(found), "{client}: {name} is {found:?}, not {adds:?}");
        }
    }
    // vmagent first tries its own protocol, and falls back to the Prometheus protocol after this response.
    let prometheus = requests.iter().find(|request| request.path == "/api/v1/write").expect("it is there");
    let vmagent = RecordedRequest { content_encoding: Some("zstd".to_owned()), ..prometheus.clone() };
    assert_eq!(MonitoredEndpoint::open().await.post(&vmagent).await.status, 415);
    let languages = ["opentelemetry-python", "opentelemetry-js", "prometheus"];
    for (language, versions) in languages.into_iter().zip([4, 4, 1]) {
        assert_eq!(
            clients.keys().filter(|client| client.starts_with(language)).count(),
            versions,
            "{language}"
        );
    }
}
