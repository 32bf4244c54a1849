//! Tests the ingest endpoint's status codes, response bodies and response formats.

use axum::{
    Router,
    body::Body,
    http::{Request, Response, StatusCode, header},
};
use http_body_util::BodyExt as _;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceResponse;
use prost::Message as _;
use tower::ServiceExt as _;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::sync::mpsc;

use super::{
    AllowedSources, IngestEndpoint, MAX_BODY_BYTES, build_router,
    decoding::{self, MAX_QUEUED_LARGE_BODIES},
    reading,
    response::{NON_OTLP_RETRY_AFTER_SECONDS, OTLP_RETRY_AFTER_SECONDS},
    routes_with_timeout,
};
use crate::{
    otlp::METRICS_PATHS,
    recording,
    task::{self, IngestError, MAX_QUEUED_BATCHES, MAX_QUEUED_BYTES, MonitorHandle},
};
use quorate_documents::{observation::SeriesSummary, rules::Rules};
use quorate_monitor::{
    Monitor, MonitorParameters, PartitionLimits, RefusalReason, SAMPLES_PER_STREAM, UnseenSources,
};
use quorate_runtime::http::openapi_check::assert_matches_openapi;
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const NOW: UnixMillis = UnixMillis::new(1_000_000_000);
const WINDOW: Millis = Millis::from_secs(10);

/// A timeout longer than any response takes, even on a slow machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

const PARAMETERS: MonitorParameters = MonitorParameters {
    rules: Rules::Three,
    window: WINDOW,
    ahead: WINDOW,
    series_limit: 10,
    samples_per_stream: SAMPLES_PER_STREAM,
    share: PartitionLimits::DEFAULT,
};

fn spawn_monitor() -> MonitorHandle {
    task::spawn(Monitor::new(PARAMETERS, NOW), || NOW).0
}

fn routes(monitor: MonitorHandle) -> (Router, Arc<super::EndpointCounters>) {
    routes_with_timeout(monitor, LONG_TIMEOUT)
}

fn otlp_gauge_body(times_ms: &[u64]) -> String {
    let point = |ms: &u64| {
        let nanos = NOW.plus(Millis::new(*ms)).as_millis() * 1_000_000;
        serde_json::json!({"timeUnixNano": nanos.to_string(), "asInt": ms.to_string()})
    };
    let points: Vec<_> = times_ms.iter().map(point).collect();
    let metric = serde_json::json!({"name": "open_slots", "gauge": {"dataPoints": points}});
    serde_json::json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).to_string()
}

async fn post(
    router: &Router,
    path: &str,
    headers: &[(header::HeaderName, &str)],
    body: impl Into<Body>,
) -> Response<Body> {
    let mut request = Request::post(path);
    for (name, value) in headers {
        request = request.header(name, *value);
    }
    let request = request.body(body.into()).expect("the request is valid");
    let response = router.clone().oneshot(request).await.expect("routes do not fail");
    // The other paths are aliases of the first.
    let path = if METRICS_PATHS.contains(&path) { METRICS_PATHS[0] } else { path };
    assert_matches_openapi("POST", path, response).await
}

async fn response_text(response: Response<Body>) -> String {
    let body = response.into_body().collect().await.expect("the body is there").to_bytes();
    String::from_utf8_lossy(&body).into_owned()
}

const JSON_HEADER: (header::HeaderName, &str) = (header::CONTENT_TYPE, "application/json");
const PROTOBUF_HEADER: (header::HeaderName, &str) = (header::CONTENT_TYPE, "application/x-protobuf");

#[tokio::test]
async fn posted_points_appear_in_the_next_closed_window() {
    let monitor = spawn_monitor();
    let (router, counters) = routes(monitor.clone());
    for path in ["/v1/metrics", "/"] {
        let response = post(&router, path, &[JSON_HEADER], otlp_gauge_body(&[1, 2])).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
        assert_eq!(response_text(response).await, "{}");
    }
    let window = WindowIndex::from_time(NOW, WINDOW);
    let closed = monitor.close(window).await.expect("it is open");
    let summaries: Vec<_> = closed.summary.series.values().collect();
    let [one, two, three] = [1, 2, 3].map(Quantity::from_i64);
    let level = SeriesSummary::Level { last: two, min: one, max: two, sum: three, samples: 2 };
    assert_eq!((summaries, closed.unseen.is_empty()), (vec![&level], true));
    assert_eq!((counters.accepted_requests(), monitor.counters().accepted_points()), (2, 4));
    assert!(monitor.close(window).await.is_err(), "a window closes once");
}

#[tokio::test]
async fn rejected_points_are_reported_in_the_request_format() {
    let monitor = spawn_monitor();
    let (router, _) = routes(monitor.clone());
    let response = post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[1, 60_000])).await;
    assert_eq!(response.status(), StatusCode::OK);
    let reported = r#"{"partialSuccess":{"errorMessage":"rejected data points: 1 future (open_slots of \"unknown_service\": the timestamp is "#;
    let answer = response_text(response).await;
    assert!(answer.starts_with(reported) && answer.ends_with(r#""rejectedDataPoints":"1"}}"#), "{answer}");

    let file =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/airflow-incident.otlp.gz");
    let recorded = recording::read(&file).expect("the recording is there").swap_remove(0);
    let response = post(&router, "/v1/metrics", &[PROTOBUF_HEADER], recorded.body).await;
    assert_eq!(response.headers()[header::CONTENT_TYPE], "application/x-protobuf");
    let body = response.into_body().collect().await.expect("the body is there").to_bytes();
    let answer = ExportMetricsServiceResponse::decode(body).expect("the body is an OTLP response");
    assert!(answer.partial_success.is_some_and(|partial| partial.rejected_data_points > 0));
    let rejected: Vec<_> = monitor.counters().rejected_points().filter(|(_, points)| *points > 0).collect();
    assert!(matches!(rejected[..], [(RefusalReason::Future, points)] if points > 1), "{rejected:?}");

    let response = post(&router, "/v1/metrics", &[PROTOBUF_HEADER], Body::empty()).await;
    assert_eq!((response.status(), response_text(response).await), (StatusCode::OK, String::new()));
}

#[tokio::test]
async fn an_invalid_metrics_request_is_rejected_with_a_message() {
    let (router, counters) = routes(spawn_monitor());
    let encoding = |name| (header::CONTENT_ENCODING, name);
    let large = vec![b' '; MAX_BODY_BYTES + 1];
    let table: [(&[_], &[u8], u16, &str); 7] = [
        (&[], b"{}", 415, "application/x-protobuf"),
        (&[(header::CONTENT_TYPE, "text/plain")], b"{}", 415, "text/plain"),
        (&[JSON_HEADER, encoding("zstd")], b"{}", 415, "zstd"),
        (&[JSON_HEADER, encoding("gzip")], b"{}", 400, "gzip"),
        (&[JSON_HEADER], b"{", 400, "application/json"),
        (&[PROTOBUF_HEADER], b"{}", 400, "application/x-protobuf"),
        (&[JSON_HEADER], &large, 413, "4194304"),
    ];
    for (headers, body, status, word) in table {
        let response = post(&router, "/v1/metrics", headers, body.to_vec()).await;
        assert_eq!(response.status(), status, "{headers:?}");
        let text = response_text(response).await;
        assert!(text.contains(word), "{headers:?}: {text}");
    }
    assert_eq!(counters.refused_requests(), 7);
}

#[tokio::test]
async fn traces_and_logs_are_accepted_and_dropped() {
    let (router, counters) = routes(spawn_monitor());
    for path in ["/v1/traces", "/v1/logs"] {
        let response = post(&router, path, &[PROTOBUF_HEADER], "not looked at").await;
        assert_eq!((response.status(), response_text(response).await), (StatusCode::OK, String::new()));
    }
    assert_eq!((counters.dropped_requests(), counters.accepted_requests()), (2, 0));
}

fn assert_overloaded(response: &Response<Body>) {
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(response.headers()[header::RETRY_AFTER], OTLP_RETRY_AFTER_SECONDS);
    assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
}

#[tokio::test]
async fn a_stalled_monitor_causes_429_once_the_queue_is_full_and_then_recovers() {
    let (monitor, owner) = task::create_task(Monitor::new(PARAMETERS, NOW), || NOW);
    let (router, counters) = routes_with_timeout(monitor.clone(), Duration::ZERO);
    for n in 0..MAX_QUEUED_BATCHES {
        let response = post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[n as u64])).await;
        assert_eq!(response.status(), StatusCode::OK, "{n}");
    }
    let queued = monitor.queued_batches_and_bytes();
    for _ in 0..50 {
        let response = post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[1])).await;
        assert_overloaded(&response);
        assert!(response_text(response).await.contains("waiting"));
        assert_eq!(monitor.queued_batches_and_bytes(), queued, "a rejected request is not queued");
    }
    assert_eq!(queued.0, MAX_QUEUED_BATCHES);
    assert_eq!(
        (counters.accepted_requests(), counters.overload_rejections()),
        (MAX_QUEUED_BATCHES as u64, 50)
    );

    let owner = tokio::spawn(owner.run());
    let closed = monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    assert!(!closed.unseen.is_empty(), "the window is incomplete because requests were rejected");
    assert_eq!(monitor.counters().accepted_points(), MAX_QUEUED_BATCHES as u64);
    assert_eq!(monitor.queued_batches_and_bytes(), (0, 0));
    let response = post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[10_000])).await;
    assert_eq!(response.status(), StatusCode::OK);
    drop((monitor, router));
    owner.await.expect("the task exits when all handles are dropped");
}

#[tokio::test]
async fn queued_batches_use_bounded_memory() {
    let (monitor, _owner) = task::create_task(Monitor::new(PARAMETERS, NOW), || NOW);
    let points: Vec<u64> = (0..20_000).collect();
    let batch = crate::otlp::decode(otlp_gauge_body(&points).as_bytes(), Some("application/json"), None);
    let batch = batch.expect("it is a request");
    let mut queued = 0;
    while monitor.enqueue_batch(batch.clone(), None).is_ok() {
        queued += 1;
    }
    assert!(matches!(monitor.enqueue_batch(batch.clone(), None), Err(IngestError::Overloaded)));
    assert!((2..MAX_QUEUED_BATCHES).contains(&queued), "{queued}");
    assert!(monitor.queued_batches_and_bytes().1 <= MAX_QUEUED_BYTES);
}

#[tokio::test]
async fn a_response_reports_decode_rejections_without_waiting_for_the_monitor() {
    let (monitor, _owner) = task::create_task(Monitor::new(PARAMETERS, NOW), || NOW);
    let (router, _) = routes_with_timeout(monitor, Duration::ZERO);
    let body = otlp_gauge_body(&[1, 2]).replacen("\"asInt\"", "\"asNothing\"", 1);
    let response = post(&router, "/v1/metrics", &[JSON_HEADER], body).await;
    assert_eq!(response.status(), StatusCode::OK);
    let text = response_text(response).await;
    assert!(text.contains("1 no_value"), "{text}");
}

fn decompression_bomb() -> Vec<u8> {
    use std::io::Write as _;
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&vec![b' '; 17 * 1024 * 1024]).expect("memory can be written");
    encoder.finish().expect("memory can be written")
}

#[tokio::test]
async fn decompression_bombs_do_not_delay_normal_requests() {
    let endpoint = IngestEndpoint::new(spawn_monitor(), LONG_TIMEOUT);
    let router = build_router(endpoint.clone());
    let bomb = decompression_bomb();
    let occupied = endpoint.decoding.occupy_large_body_workers().await;
    let flood: Vec<_> = (0..MAX_QUEUED_LARGE_BODIES + 5)
        .map(|_| {
            let (router, bomb) = (router.clone(), bomb.clone());
            let gzip = (header::CONTENT_ENCODING, "gzip");
            tokio::spawn(async move { post(&router, "/v1/metrics", &[JSON_HEADER, gzip], bomb).await })
        })
        .collect();
    // The five bombs that exceed the queue's capacity are rejected. The rest wait for the busy worker.
    while endpoint.counters.overload_rejections() < 5 {
        tokio::task::yield_now().await;
    }
    for n in 0..20 {
        let response = post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[n])).await;
        assert_eq!(response.status(), StatusCode::OK);
    }
    drop(occupied);
    let mut statuses = Vec::new();
    for answered in flood {
        statuses.push(answered.await.expect("it is answered").status().as_u16());
    }
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![413; MAX_QUEUED_LARGE_BODIES], vec![429; 5]].concat());
}

/// A request body that streams the chunks sent on a channel.
struct ChannelBody(mpsc::UnboundedReceiver<Vec<u8>>);

impl axum::body::HttpBody for ChannelBody {
    type Data = axum::body::Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<hyper::body::Frame<Self::Data>, Self::Error>>> {
        let frame = |data: Vec<u8>| Ok(hyper::body::Frame::data(data.into()));
        self.0.poll_recv(context).map(|data| data.map(frame))
    }
}

#[tokio::test]
async fn incoming_bodies_share_a_memory_budget_and_fail_fast_when_it_is_full() {
    let mut endpoint = IngestEndpoint::new(spawn_monitor(), LONG_TIMEOUT);
    endpoint.body_memory = reading::memory_budget(8 * 1024);
    let router = build_router(endpoint.clone());
    let (sender, body) = mpsc::unbounded_channel();
    let slow = {
        let (router, body) = (router.clone(), Body::new(ChannelBody(body)));
        tokio::spawn(async move { post(&router, "/v1/metrics", &[JSON_HEADER], body).await })
    };
    sender.send(vec![b' '; 7 * 1024 + 1]).expect("the receiver is open");
    while endpoint.body_memory.in_use() < 8 {
        tokio::task::yield_now().await;
    }
    assert_overloaded(&post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[1])).await);

    sender.send(b"{}".to_vec()).expect("the receiver is open");
    drop(sender);
    assert_eq!(slow.await.expect("it is answered").status(), StatusCode::OK);
    assert_eq!(
        post(&router, "/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[1])).await.status(),
        StatusCode::OK
    );
    assert_eq!(endpoint.body_memory.in_use(), 0, "all memory permits are released");

    // Without `Content-Length`, the size limit is enforced as the bytes arrive.
    let (sender, body) = mpsc::unbounded_channel();
    (0..5).for_each(|_| sender.send(vec![b' '; MAX_BODY_BYTES / 4]).expect("the receiver is open"));
    drop(sender);
    endpoint.body_memory = reading::memory_budget(2 * MAX_BODY_BYTES);
    let response =
        post(&build_router(endpoint), "/v1/metrics", &[JSON_HEADER], Body::new(ChannelBody(body))).await;
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
}

/// Returns an OTLP JSON body with one gauge from `service`, with points at the given times.
fn otlp_gauge_body_for_service(service: &str, times: &[u64]) -> String {
    let service = serde_json::json!({"key": "service.name", "value": {"stringValue": service}});
    let resource = serde_json::json!({"attributes": [service]});
    let mut body: serde_json::Value = serde_json::from_str(&otlp_gauge_body(times)).expect("it is JSON");
    body["resourceMetrics"][0]["resource"] = resource;
    body.to_string()
}

#[tokio::test]
async fn a_token_for_one_source_cannot_post_points_of_another() {
    let monitor = spawn_monitor();
    let sources = [SourceId::new("airflow").expect("a valid name")];
    let (router, counters) = routes(monitor.clone());
    let router = router.layer(axum::Extension(AllowedSources(Arc::new(sources.into()))));
    let own: serde_json::Value =
        serde_json::from_str(&otlp_gauge_body_for_service("airflow", &[1])).expect("it is JSON");
    let mut both: serde_json::Value =
        serde_json::from_str(&otlp_gauge_body_for_service("prefect", &[1])).expect("it is JSON");
    both["resourceMetrics"].as_array_mut().expect("a list").insert(0, own["resourceMetrics"][0].clone());
    let rows = [
        (own.to_string(), StatusCode::OK),
        (otlp_gauge_body_for_service("prefect", &[1]), StatusCode::UNPROCESSABLE_ENTITY),
        (both.to_string(), StatusCode::UNPROCESSABLE_ENTITY),
        (otlp_gauge_body(&[1]), StatusCode::UNPROCESSABLE_ENTITY),
    ];
    for (body, expected) in rows {
        let answer = post(&router, "/v1/metrics", &[JSON_HEADER], body.clone()).await;
        assert_eq!(answer.status(), expected, "{body}");
    }
    assert_eq!((counters.accepted_requests(), counters.refused_requests()), (1, 3));
}

#[tokio::test]
async fn rejected_points_are_counted_per_source() {
    let monitor = spawn_monitor();
    let (router, _) = routes(monitor.clone());
    for body in [
        otlp_gauge_body_for_service("airflow", &[1, 2, 60_000]),
        otlp_gauge_body_for_service("prefect", &[60_000]),
        otlp_gauge_body_for_service("no source!", &[1]),
    ] {
        assert_eq!(post(&router, "/v1/metrics", &[JSON_HEADER], body).await.status(), StatusCode::OK);
    }
    monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    let tally = monitor.counters().counts_by_source();
    let airflow = tally.by_source.iter().map(|(source, counts)| (source.as_str(), counts.clone()));
    let one_late = std::collections::BTreeMap::from([(RefusalReason::Future, 1)]);
    let example = RefusalReason::Future.format_example("open_slots", "airflow")
        + "; by this replica's clock it is 60 s in the future";
    let examples = std::collections::BTreeMap::from([(RefusalReason::Future, example)]);
    let since = WindowIndex::from_time(NOW, WINDOW).start(WINDOW);
    let incomplete = Some(quorate_monitor::IncompleteData {
        cause: quorate_monitor::LossCause::Future,
        since,
        relay: None,
    });
    let unknown = quorate_monitor::SourceCounts { incomplete, ..quorate_monitor::SourceCounts::default() };
    let counts = quorate_monitor::SourceCounts {
        series: 1,
        accepted: 2,
        refused: one_late,
        examples,
        ..unknown.clone()
    };
    assert_eq!(airflow.collect::<Vec<_>>(), [("airflow", counts), ("prefect", unknown)]);
    let others =
        std::collections::BTreeMap::from([(RefusalReason::Future, 1), (RefusalReason::BadSource, 1)]);
    assert_eq!(
        tally.others.refused, others,
        "a source gets separate counters only after one of its points is accepted"
    );
    let example = &tally.others.examples[&RefusalReason::BadSource];
    assert!(
        example.starts_with("open_slots of \"no source!\": the source must have a name of 1 to 128"),
        "{example}"
    );
}

const REMOTE_WRITE_HEADERS: [(header::HeaderName, &str); 2] =
    [PROTOBUF_HEADER, (header::CONTENT_ENCODING, "snappy")];

/// Returns a remote write body with one series whose values are one second apart.
fn remote_write_body(name: &str, values: &[f64]) -> Vec<u8> {
    let field = |tag: u8, bytes: &[u8]| {
        let length = u8::try_from(bytes.len()).expect("a test's messages are small");
        [&[tag, length], bytes].concat()
    };
    let label = |name: &str, value: &str| {
        field(0x0a, &[field(0x0a, name.as_bytes()), field(0x12, value.as_bytes())].concat())
    };
    let mut series = [label("__name__", name), label("job", "etl")].concat();
    for (value, second) in values.iter().zip(0_u64..) {
        let mut sample = [&[0x09], value.to_le_bytes().as_slice(), &[0x10]].concat();
        prost::encoding::encode_varint(NOW.as_millis() + second * 1_000, &mut sample);
        series.extend(field(0x12, &sample));
    }
    let length = u8::try_from(series.len()).expect("a test's messages are small");
    let plain = [&[0x0a, length], series.as_slice()].concat();
    snap::raw::Encoder::new().compress_vec(&plain).expect("memory can be written")
}

fn plain_samples_body(times_ms: &[u64]) -> String {
    let sample = |ms: &u64| {
        let at_ms = NOW.plus(Millis::new(*ms)).as_millis();
        serde_json::json!({"name": "depth", "at_ms": at_ms, "value": ms, "kind": "gauge"})
    };
    let samples: Vec<_> = times_ms.iter().map(sample).collect();
    serde_json::json!({"source": "etl", "samples": samples}).to_string()
}

#[tokio::test]
async fn remote_write_and_plain_samples_are_counted_as_otlp_is() {
    let monitor = spawn_monitor();
    let (router, counters) = routes(monitor.clone());
    let response =
        post(&router, "/api/v1/write", &REMOTE_WRITE_HEADERS, remote_write_body("runs_total", &[3.0, 5.0]))
            .await;
    assert_eq!((response.status(), response_text(response).await), (StatusCode::NO_CONTENT, String::new()));
    // An invalid point is rejected and counted without failing the request, because a retry would not help.
    let response =
        post(&router, "/api/v1/write", &REMOTE_WRITE_HEADERS, remote_write_body("ratio", &[f64::NAN])).await;
    assert_eq!(response.status(), StatusCode::NO_CONTENT);
    let response = post(&router, "/v1/samples", &[JSON_HEADER], plain_samples_body(&[1, 2, 60_000])).await;
    assert_eq!(response.status(), StatusCode::OK);
    let reported = response_text(response).await;
    assert!(
        reported.starts_with(r#"{"accepted":2,"rejected":{"future":1},"why":"1 future (depth of "#),
        "{reported}"
    );

    let closed = monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    let series: Vec<_> = closed.summary.series.iter().collect();
    let [(depth, SeriesSummary::Level { samples: 2, .. }), (runs, SeriesSummary::Increase { increase, .. })] =
        series[..]
    else {
        panic!("expected a gauge and a counter: {series:?}");
    };
    let sources = [depth.source.as_str(), runs.source.as_str()];
    assert_eq!((depth.name.as_str(), runs.name.as_str(), sources), ("depth", "runs_total", ["etl"; 2]));
    assert_eq!(*increase, Quantity::from_i64(2));
    let refused =
        &monitor.counters().counts_by_source().by_source.into_values().next().expect("one source").refused;
    assert_eq!(*refused, [(RefusalReason::NotFinite, 1), (RefusalReason::Future, 1)].into());
    assert_eq!((counters.accepted_requests(), counters.refused_requests()), (3, 0));
}

#[tokio::test]
async fn an_invalid_remote_write_or_plain_body_is_rejected_with_a_message() {
    let (router, counters) = routes(spawn_monitor());
    let claims = [&[0x80, 0x80, 0x80, 0x10], [0; 1_600_000].as_slice()].concat();
    let wrong = b"{\"source\": \"etl\",\n \"samples\": [{\"nom\": 1}]}";
    let snappy = |plain: &[u8]| snap::raw::Encoder::new().compress_vec(plain).expect("memory can be written");
    let (label, write) = (snappy(b"\x0a\x04\x0a\x05\x12\x00"), "/api/v1/write");
    let table: [(&str, &[_], &[u8], u16, &str); 8] = [
        (
            write,
            &REMOTE_WRITE_HEADERS,
            &label,
            400,
            "series 1, byte 2 after decompression: the input is truncated",
        ),
        (write, &REMOTE_WRITE_HEADERS, b"\x05", 400, "the body is not valid snappy"),
        (write, &REMOTE_WRITE_HEADERS, &claims, 413, "more than 16777216 bytes after decompression"),
        (write, &[PROTOBUF_HEADER], &label, 415, "send snappy"),
        (write, &[JSON_HEADER], b"{}", 415, "send application/x-protobuf"),
        ("/v1/samples", &[JSON_HEADER], wrong, 400, "line 2, column 19: unknown field `nom`"),
        ("/v1/samples", &[PROTOBUF_HEADER], b"", 415, "send application/json"),
        ("/v1/samples", &[JSON_HEADER, (header::CONTENT_ENCODING, "snappy")], b"", 415, "send gzip"),
    ];
    for (path, headers, body, status, word) in table {
        let response = post(&router, path, headers, body.to_vec()).await;
        assert_eq!(response.status(), status, "{path} {word}");
        let text = response_text(response).await;
        assert!(text.contains(word), "{path}: {text}");
    }
    assert_eq!(counters.refused_requests(), 8);
}

#[tokio::test]
async fn all_formats_share_the_queue_and_non_otlp_clients_may_retry_soon() {
    let (monitor, owner) = task::create_task(Monitor::new(PARAMETERS, NOW), || NOW);
    let (router, counters) = routes_with_timeout(monitor.clone(), Duration::ZERO);
    for n in 0..MAX_QUEUED_BATCHES as u64 {
        let response = post(&router, "/v1/samples", &[JSON_HEADER], plain_samples_body(&[n])).await;
        assert_eq!(response.status(), StatusCode::ACCEPTED, "the batch is queued but not yet processed");
    }
    let table: [(&str, &[_], _, _, _); 3] = [
        (
            "/api/v1/write",
            &REMOTE_WRITE_HEADERS,
            remote_write_body("depth", &[1.0]),
            503,
            NON_OTLP_RETRY_AFTER_SECONDS,
        ),
        (
            "/v1/samples",
            &[JSON_HEADER],
            plain_samples_body(&[1]).into_bytes(),
            503,
            NON_OTLP_RETRY_AFTER_SECONDS,
        ),
        ("/v1/metrics", &[JSON_HEADER], otlp_gauge_body(&[1]).into_bytes(), 429, OTLP_RETRY_AFTER_SECONDS),
    ];
    for (path, headers, body, status, seconds) in table {
        let response = post(&router, path, headers, body).await;
        assert_eq!(response.status(), status, "{path}");
        assert_eq!(response.headers()[header::RETRY_AFTER], seconds, "{path}");
    }
    assert_eq!(counters.overload_rejections(), 3);
    let owner = tokio::spawn(owner.run());
    let closed = monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    assert!(!closed.unseen.is_empty(), "the window is incomplete because requests were rejected");
    drop((monitor, router));
    owner.await.expect("the task exits when all handles are dropped");
}

#[tokio::test]
async fn a_burst_of_large_bodies_affects_only_its_own_tenant() {
    let monitor = spawn_monitor();
    let endpoint = IngestEndpoint::new(monitor.clone(), LONG_TIMEOUT);
    let router = build_router(endpoint.clone());
    let speaks_for = |name: &str| {
        let sources = [SourceId::new(name).expect("a valid name")];
        router.clone().layer(axum::Extension(AllowedSources(Arc::new(sources.into()))))
    };
    let (loud, quiet) = (speaks_for("loud"), speaks_for("quiet"));
    let occupied = endpoint.decoding.occupy_large_body_workers().await;
    let large = format!(
        "{}{}",
        otlp_gauge_body_for_service("loud", &[1]),
        " ".repeat(decoding::MAX_SMALL_BODY_BYTES)
    );
    let burst: Vec<_> = (0..=MAX_QUEUED_LARGE_BODIES)
        .map(|_| {
            let (loud, large) = (loud.clone(), large.clone());
            tokio::spawn(async move { post(&loud, "/v1/metrics", &[JSON_HEADER], large).await })
        })
        .collect();
    while endpoint.counters.overload_rejections() < 1 {
        tokio::task::yield_now().await;
    }
    let patient = {
        let large = format!(
            "{}{}",
            otlp_gauge_body_for_service("quiet", &[2]),
            " ".repeat(decoding::MAX_SMALL_BODY_BYTES)
        );
        tokio::spawn(async move { post(&quiet, "/v1/metrics", &[JSON_HEADER], large).await })
    };
    drop(occupied);
    assert_eq!(
        patient.await.expect("it is answered").status(),
        StatusCode::OK,
        "other tenants still have capacity"
    );
    for answered in burst {
        answered.await.expect("it is answered");
    }
    let closed = monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    let sources = [SourceId::new("loud").expect("a valid name")].into();
    assert_eq!(closed.unseen, UnseenSources { sources, ..UnseenSources::default() });
    assert!(closed.summary.series.keys().any(|key| key.source.as_str() == "quiet"));
}

#[tokio::test]
async fn a_full_queue_records_a_loss_only_for_the_sources_of_dropped_batches() {
    let (monitor, owner) = task::create_task(Monitor::new(PARAMETERS, NOW), || NOW);
    let batch = |name: &str| {
        let decoded = crate::otlp::decode(
            otlp_gauge_body_for_service(name, &[1]).as_bytes(),
            Some("application/json"),
            None,
        );
        decoded.expect("it is a request")
    };
    let client = |name: &str| AllowedSources(Arc::new([SourceId::new(name).expect("a valid name")].into()));
    let (loud, quiet) = (client("loud"), client("quiet"));
    while monitor.enqueue_batch(batch("loud"), Some(&loud)).is_ok() {}
    monitor.enqueue_batch(batch("quiet"), Some(&quiet)).expect("other tenants still have capacity");
    let owner = tokio::spawn(owner.run());
    let closed = monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    let sources = [SourceId::new("loud").expect("a valid name")].into();
    assert_eq!(closed.unseen, UnseenSources { sources, ..UnseenSources::default() });
    drop(monitor);
    owner.await.expect("the task exits when all handles are dropped");
}

#[tokio::test]
async fn a_heartbeat_is_rejected_if_the_relay_name_is_too_long() {
    let (router, _) = routes(spawn_monitor());
    for (length, status) in [(64, 200), (65, 400)] {
        let relay = "a".repeat(length);
        let body = format!(r#"{{"relay":"{relay}","since_ms":9,"until_ms":1,"sources":{{}}}}"#);
        let response = post(&router, "/v1/heartbeats", &[JSON_HEADER], body).await;
        assert_eq!(response.status().as_u16(), status);
    }
}

/// Closes the first window and returns the sources from which the replica may have lost samples in it.
async fn incomplete_sources(monitor: &MonitorHandle) -> Vec<String> {
    let closed = monitor.close(WindowIndex::from_time(NOW, WINDOW)).await.expect("it is open");
    closed.unseen.unheard.iter().map(ToString::to_string).collect()
}

#[tokio::test]
async fn an_unreadable_body_is_a_loss_for_the_sources_of_its_token_or_client() {
    let from = |router: &Router, address: &str| {
        router.clone().layer(axum::Extension(quorate_runtime::http::server::ClientName(address.into())))
    };
    let token = AllowedSources(Arc::new([SourceId::new("billing").expect("a valid name")].into()));
    let rows = [
        ("10.0.0.1", None, vec!["airflow"]),
        ("10.0.0.9", None, vec![]),
        ("10.0.0.1", Some(token), vec!["billing"]),
    ];
    for (address, token, expected) in rows {
        let monitor = spawn_monitor();
        let (router, _) = routes(monitor.clone());
        post(
            &from(&router, "10.0.0.1"),
            "/v1/metrics",
            &[JSON_HEADER],
            otlp_gauge_body_for_service("airflow", &[1]),
        )
        .await;
        post(
            &from(&router, "10.0.0.2"),
            "/v1/metrics",
            &[JSON_HEADER],
            otlp_gauge_body_for_service("prefect", &[1]),
        )
        .await;
        let client = token
            .into_iter()
            .fold(from(&router, address), |router, token| router.layer(axum::Extension(token)));
        assert_eq!(post(&client, "/v1/metrics", &[JSON_HEADER], "{").await.status(), StatusCode::BAD_REQUEST);
        assert_eq!(incomplete_sources(&monitor).await, expected);
    }
}

#[tokio::test]
async fn an_invalid_point_records_a_loss_only_for_sources_that_the_token_permits() {
    let monitor = spawn_monitor();
    let token = AllowedSources(Arc::new([SourceId::new("billing").expect("a valid name")].into()));
    let router = routes(monitor.clone()).0.layer(axum::Extension(token));
    let without_value = otlp_gauge_body_for_service("airflow", &[1]).replace("asInt", "other");
    assert_eq!(
        post(&router, "/v1/metrics", &[JSON_HEADER], without_value).await.status(),
        StatusCode::UNPROCESSABLE_ENTITY
    );
    assert_eq!(incomplete_sources(&monitor).await, ["billing"]);
}

#[tokio::test]
async fn a_sources_data_counts_as_incomplete_until_an_operator_removes_its_unresponsive_relay() {
    let relayed = [JSON_HEADER, (header::HeaderName::from_static(crate::relays::RELAY_HEADER), "a1")];
    for (forgotten, expected) in [("a1", vec![]), ("b2", vec!["airflow"])] {
        let monitor = spawn_monitor();
        let (router, _) = routes(monitor.clone());
        post(&router, "/v1/metrics", &relayed, otlp_gauge_body_for_service("airflow", &[1])).await;
        let response =
            post(&router, "/v1/relays/forget", &[JSON_HEADER], format!(r#"{{"relay":"{forgotten}"}}"#)).await;
        assert_eq!(response_text(response).await.contains("airflow"), expected.is_empty());
        assert_eq!(incomplete_sources(&monitor).await, expected);
    }
}

#[tokio::test]
async fn a_window_that_passed_while_the_process_was_suspended_counts_as_data_loss_not_as_empty() {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    static ELAPSED_MS: AtomicU64 = AtomicU64::new(0);
    let clock = || NOW.plus(Millis::new(ELAPSED_MS.load(Relaxed)));
    let monitor = task::spawn(Monitor::new(PARAMETERS, NOW), clock).0;
    let first = WindowIndex::from_time(NOW, WINDOW);
    assert!(monitor.close(first).await.expect("it is open").unseen.is_empty());
    ELAPSED_MS.store(24_000, Relaxed);
    assert!(monitor.close(first.next()).await.expect("it is open").unseen.anything);
}
