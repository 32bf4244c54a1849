//! Tests the relay with real sockets and files: every replica gets every body, a replica that is down does
//! not delay the others, and disk failures are reported.

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    routing::post,
};
use serde_json::{Value, json};
use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::net::TcpListener;

use super::{
    Relay, RelayConfig, RelayDestination, RelayError, ReplicaReachability,
    endpoint::RelayEndpoint,
    heartbeats::SharedDeliveryState,
    queue::{QueueClient, QueueConfig, QueueRecovery, QueuedRequest, RelayQueue},
    sender::RESPONSE_LIMITS,
    writer::QueueWriter,
};
use quorate_api::listener::ListenerMetrics;
use quorate_disk::{Disk, DiskError, FileDisk, Salt};
use quorate_documents::{genesis::Parameters, rules::Rules};
use quorate_ingest::{form::IngestProtocol, relays::HEARTBEATS_PATH, task};
use quorate_monitor::{Monitor, MonitorParameters};
use quorate_runtime::{
    clock::{Stopwatch, wall_clock},
    http::client::HttpClient,
};
use quorate_types::{Millis, WindowIndex};

type ReceivedBodies = Arc<Mutex<Vec<(Option<HeaderValue>, Bytes)>>>;
/// The received bodies, each with its path, content type and encoding.
type ReceivedRequests = Arc<Mutex<Vec<(String, Bytes)>>>;
/// The sources of the received bodies.
type ReceivedSources = Arc<Mutex<Vec<String>>>;
type ScriptedResponses = Arc<Mutex<Vec<(StatusCode, &'static str)>>>;

async fn serve_at(listener: TcpListener, router: Router) -> String {
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(axum::serve(listener, router).into_future());
    format!("http://{address}/v1/metrics")
}

async fn bind_free_port() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.expect("a free port")
}

/// Returns a URL on which nothing is listening.
async fn unreachable_url() -> String {
    format!("http://{}/v1/metrics", bind_free_port().await.local_addr().expect("it is bound"))
}

/// Starts a mock replica that records its requests. It responds with the given statuses and `Retry-After`
/// values in reverse order, then with 200.
async fn start_mock_replica(answers: &[(StatusCode, &'static str)]) -> (String, ReceivedBodies) {
    start_mock_replica_at(bind_free_port().await, answers).await
}

async fn start_mock_replica_at(
    listener: TcpListener,
    answers: &[(StatusCode, &'static str)],
) -> (String, ReceivedBodies) {
    let seen = ReceivedBodies::default();
    let answers: ScriptedResponses = Arc::new(Mutex::new(answers.to_vec()));
    let take = async |State((seen, answers)): State<(ReceivedBodies, ScriptedResponses)>,
                      headers: HeaderMap,
                      body: Bytes| {
        let encoding = headers.get(header::CONTENT_ENCODING).cloned();
        seen.lock().expect("the lock is not poisoned").push((encoding, body));
        let (status, retry_after) =
            answers.lock().expect("the lock is not poisoned").pop().unwrap_or((StatusCode::OK, "0"));
        (status, [(header::RETRY_AFTER, retry_after)])
    };
    let router = Router::new().route("/v1/metrics", post(take)).with_state((Arc::clone(&seen), answers));
    (serve_at(listener, router).await, seen)
}

/// Returns the routes of a replica from an earlier release, which does not support heartbeats.
fn router_without_heartbeats<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new().route(HEARTBEATS_PATH, post(async || StatusCode::NOT_FOUND))
}

fn config<const N: usize>(directory: &Path, addresses: [String; N]) -> RelayConfig {
    let named = |(index, address)| RelayDestination { name: format!("r{index}"), address };
    RelayConfig {
        replicas: addresses.into_iter().enumerate().map(named).collect(),
        folder: directory.to_owned(),
        queue_bytes: 1 << 30,
        max_age: Millis::from_secs(600),
    }
}

fn start(config: RelayConfig) -> Result<Relay, RelayError> {
    Relay::start(config, &HttpClient::new())
}

fn temp_directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

async fn serve_relay(relay: &Relay) -> String {
    serve_at(bind_free_port().await, relay.routes(ListenerMetrics::default())).await
}

async fn post_json(endpoint: &str, body: &'static str) -> StatusCode {
    let answer = HttpClient::new().post(endpoint, "application/json", body, RESPONSE_LIMITS).await;
    answer.expect("it answers").status
}

async fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), wait).await.unwrap_or_else(|_| panic!("never {what}"));
}

async fn wait_until_all_delivered(relay: &Relay) {
    let waiting = || relay.status().replicas.iter().any(|replica| replica.lag.bodies > 0);
    wait_until("settled", || !waiting()).await;
}

async fn get(endpoint: &str, path: &str) -> (StatusCode, String) {
    let address = endpoint.replace("/v1/metrics", path);
    let answer = HttpClient::new().get(&address, RESPONSE_LIMITS).await.expect("it answers");
    (answer.status, String::from_utf8(answer.body.to_vec()).expect("it is text"))
}

#[tokio::test]
async fn every_replica_gets_the_original_bytes_and_a_rejection_is_not_retried() {
    let directory = temp_directory();
    let (first, first_seen) = start_mock_replica(&[]).await;
    let (second, second_seen) = start_mock_replica(&[(StatusCode::SERVICE_UNAVAILABLE, "0")]).await;
    let (third, third_seen) = start_mock_replica(&[(StatusCode::BAD_REQUEST, "0")]).await;
    let (fourth, fourth_seen) = start_mock_replica(&[(StatusCode::INTERNAL_SERVER_ERROR, "0")]).await;
    let relay = start(config(directory.path(), [first, second, third, fourth])).expect("it starts");
    let endpoint = serve_relay(&relay).await;
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut gzip, b"{}").expect("memory can be written");
    let body = Bytes::from(gzip.finish().expect("memory can be written"));
    let headers = HeaderMap::from_iter([
        (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
        (header::CONTENT_ENCODING, HeaderValue::from_static("gzip")),
    ]);
    let answer = HttpClient::new()
        .forward(&endpoint, headers, body.clone(), RESPONSE_LIMITS)
        .await
        .expect("it answers");
    assert_eq!((answer.status, answer.body.as_ref()), (StatusCode::OK, b"{}".as_ref()));
    wait_until_all_delivered(&relay).await;
    let status = relay.status();
    let of = |replica: &super::ReplicaStatus| (replica.sent, replica.refused, replica.retries);
    let counts: Vec<_> = status.replicas.iter().map(of).collect();
    assert_eq!(counts, [(1, 0, 0), (1, 0, 1), (0, 1, 0), (0, 1, 0)]);
    for (seen, times) in [(first_seen, 1), (second_seen, 2), (third_seen, 1), (fourth_seen, 1)] {
        let got = (Some(HeaderValue::from_static("gzip")), body.clone());
        assert_eq!(*seen.lock().expect("the lock is not poisoned"), vec![got; times]);
    }
    assert_eq!(status.replicas[2].trouble.as_deref(), Some("it answered 400 Bad Request"));
}

/// Starts a mock replica that accepts all protocols, and records each request's path, content type and
/// encoding.
async fn start_all_protocol_replica() -> (String, ReceivedRequests) {
    let seen = ReceivedRequests::default();
    let take = async |State(seen): State<ReceivedRequests>,
                      uri: axum::http::Uri,
                      headers: HeaderMap,
                      body: Bytes| {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("-");
        let came =
            format!("{} {} {}", uri.path(), text(header::CONTENT_TYPE), text(header::CONTENT_ENCODING));
        seen.lock().expect("the lock is not poisoned").push((came, body));
        StatusCode::NO_CONTENT
    };
    let router = router_without_heartbeats().fallback(take).with_state(Arc::clone(&seen));
    (serve_at(bind_free_port().await, router).await, seen)
}

#[tokio::test]
async fn bodies_of_every_protocol_go_to_their_own_path_also_after_a_restart() {
    let directory = temp_directory();
    let away = unreachable_url().await;
    let relay = start(config(directory.path(), [away.clone()])).expect("it starts");
    let endpoint = serve_relay(&relay).await;
    // A Snappy-compressed `prometheus.WriteRequest` with one sample of the series `m`.
    let plain =
        b"\x0a\x20\x0a\x0d\x0a\x08__name__\x12\x01m\x12\x0f\x09\0\0\0\0\0\0\xf0\x3f\x10\x80\xa0\xe9\xb8\x05";
    let written = snap::raw::Encoder::new().compress_vec(plain).expect("memory can be written");
    let samples = br#"{"source":"s","samples":[{"name":"m","at_ms":5,"value":1,"kind":"gauge"}]}"#;
    let sent = [
        ("/v1/metrics", "application/json", "", b"{}".as_slice(), 200, "{}"),
        ("/api/v1/write", "application/x-protobuf", "snappy", &written, 204, ""),
        ("/v1/samples", "application/json", "", samples, 202, r#"{"accepted":1,"rejected":{}}"#),
        (
            "/api/v1/write",
            "application/x-protobuf",
            "snappy",
            &written[..9],
            400,
            "the body is not valid snappy",
        ),
        ("/api/v1/write", "application/x-protobuf", "", &written, 415, "send snappy"),
        (
            "/v1/samples",
            "application/json",
            "",
            b"{\n\"source\": 1}",
            400,
            r#"{"error":"the body is not a list of samples in JSON: line 2, column 11"#,
        ),
    ];
    for (path, kind, encoding, body, status, text) in sent {
        let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(kind))]);
        if !encoding.is_empty() {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(encoding));
        }
        let address = endpoint.replace("/v1/metrics", path);
        let client = HttpClient::new();
        let answer = client.forward(&address, headers, Bytes::copy_from_slice(body), RESPONSE_LIMITS).await;
        let answer = answer.expect("it answers");
        let reported = String::from_utf8_lossy(&answer.body).into_owned();
        assert_eq!(answer.status.as_u16(), status, "{path} {reported}");
        assert!(reported.contains(text), "{path} {reported}");
    }
    relay.stop().await;

    let (up, seen) = start_all_protocol_replica().await;
    let relay = start(RelayConfig {
        replicas: vec![RelayDestination { name: "r0".to_owned(), address: up }],
        ..config(directory.path(), [away])
    });
    wait_until_all_delivered(&relay.expect("the directory is free again")).await;
    let mut seen = seen.lock().expect("the lock is not poisoned").clone();
    seen.sort();
    let expected = [
        ("/api/v1/write application/x-protobuf snappy", written.as_slice()),
        ("/v1/metrics application/json -", b"{}"),
        ("/v1/samples application/json -", samples),
    ];
    assert_eq!(seen, expected.map(|(came, body)| (came.to_owned(), Bytes::copy_from_slice(body))));
}

#[tokio::test]
async fn a_down_replica_does_not_delay_the_others_and_catches_up_after_a_restart() {
    let directory = temp_directory();
    let (up, seen) = start_mock_replica(&[]).await;
    let away = unreachable_url().await;
    let relay = start(config(directory.path(), [away.clone(), up.clone()])).expect("it starts");
    let first_endpoint = serve_relay(&relay).await;
    for _ in 0..3 {
        assert_eq!(post_json(&first_endpoint, "{}").await, StatusCode::OK);
    }
    wait_until("sent to the other", || relay.status().replicas[1].sent == 3).await;
    wait_until("marked as down", || relay.status().replicas[0].reach == ReplicaReachability::Away).await;
    assert_eq!(seen.lock().expect("the lock is not poisoned").len(), 3);
    assert_eq!(relay.status().replicas[0].lag.bodies, 3);
    let (code, metrics) = get(&first_endpoint, "/metrics").await;
    assert_eq!(code, StatusCode::OK);
    for line in [
        "quorate_relay_requests_total{answer=\"taken\"} 3",
        "quorate_relay_queue_writable 1",
        "quorate_relay_replica_up{replica=\"r0\"} 0",
        "quorate_relay_replica_up{replica=\"r1\"} 1",
        "quorate_relay_lag_bodies{replica=\"r0\"} 3",
        "quorate_relay_lag_seconds{replica=\"r1\"} 0.0",
        "quorate_relay_sent_total{replica=\"r1\"} 3",
        "quorate_relay_bodies_dropped_total{replica=\"r0\",reason=\"age\"} 0",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is missing in\n{metrics}");
    }
    let left = relay.stop().await;
    assert_eq!((left.replicas[0].lag.bodies, left.replicas[1].lag.bodies), (3, 0));

    let port = away.trim_start_matches("http://").trim_end_matches("/v1/metrics");
    let (_, late) = start_mock_replica_at(TcpListener::bind(port).await.expect("it was free"), &[]).await;
    let relay = start(config(directory.path(), [away, up])).expect("the directory is free again");
    wait_until_all_delivered(&relay).await;
    assert_eq!(
        (
            late.lock().expect("the lock is not poisoned").len(),
            seen.lock().expect("the lock is not poisoned").len()
        ),
        (3, 3)
    );
}

#[tokio::test]
async fn invalid_bodies_are_rejected_immediately() {
    let directory = temp_directory();
    let (up, seen) = start_mock_replica(&[]).await;
    let relay = start(config(directory.path(), [up])).expect("it starts");
    let endpoint = serve_relay(&relay).await;
    for (media_type, body, status) in
        [("application/json", "{", 400), ("text/plain", "{}", 415), ("application/x-protobuf", "{}", 400)]
    {
        let answer =
            HttpClient::new().post(&endpoint, media_type, body, RESPONSE_LIMITS).await.expect("it answers");
        assert_eq!(answer.status, status, "{media_type}");
    }
    assert_eq!(post_json(&endpoint.replace("metrics", "traces"), "?").await, StatusCode::OK);
    let status = relay.status();
    assert_eq!((status.door.taken, status.door.refused, status.door.dropped), (0, 3, 1));
    assert_eq!(status.replicas[0].lag.bodies, 0);
    assert!(seen.lock().expect("the lock is not poisoned").is_empty());
}

#[tokio::test]
async fn the_relay_honors_retry_after() {
    let directory = temp_directory();
    let (busy, seen) = start_mock_replica(&[(StatusCode::TOO_MANY_REQUESTS, "1")]).await;
    let relay = start(config(directory.path(), [busy])).expect("it starts");
    let endpoint = serve_relay(&relay).await;
    let watch = Stopwatch::start();
    assert_eq!(post_json(&endpoint, "{}").await, StatusCode::OK);
    wait_until_all_delivered(&relay).await;
    assert!(watch.elapsed() >= Millis::from_secs(1), "it came back after {:?}", watch.elapsed());
    assert_eq!(seen.lock().expect("the lock is not poisoned").len(), 2);
}

/// Starts a mock replica that throttles the source `loud` until `has_capacity` is set, and records the
/// sources that it accepted.
async fn throttling_replica(has_capacity: Arc<AtomicBool>) -> (String, ReceivedSources) {
    let taken = ReceivedSources::default();
    let take = async |State((has_capacity, taken)): State<(Arc<AtomicBool>, ReceivedSources)>,
                      body: Bytes| {
        let body: Value = serde_json::from_slice(&body).expect("it is JSON");
        let source = body["source"].as_str().expect("it has a source").to_owned();
        if source == "loud" && !has_capacity.load(Relaxed) {
            return (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "30")]);
        }
        taken.lock().expect("the lock is not poisoned").push(source);
        (StatusCode::OK, [(header::RETRY_AFTER, "0")])
    };
    let router = router_without_heartbeats().fallback(take).with_state((has_capacity, Arc::clone(&taken)));
    (serve_at(bind_free_port().await, router).await, taken)
}

async fn post_sample(endpoint: &str, source: &str, number: usize) {
    let address = endpoint.replace("/v1/metrics", "/v1/samples");
    let body = format!(
        r#"{{"source":"{source}","samples":[{{"name":"m","at_ms":5,"value":{number},"kind":"gauge"}}]}}"#
    );
    let answer = HttpClient::new().post(&address, "application/json", body, RESPONSE_LIMITS).await;
    assert_eq!(answer.expect("it answers").status, StatusCode::ACCEPTED);
}

#[tokio::test]
async fn a_throttled_source_does_not_block_others_and_loses_nothing() {
    // More bodies than a sender buffers.
    const FLOOD_REQUEST_COUNT: usize = 150;
    let (directory, has_capacity) = (temp_directory(), Arc::new(AtomicBool::new(false)));
    let (busy, taken) = throttling_replica(Arc::clone(&has_capacity)).await;
    let relay = start(config(directory.path(), [busy.clone()])).expect("it starts");
    let first_endpoint = serve_relay(&relay).await;
    for number in 0..FLOOD_REQUEST_COUNT {
        post_sample(&first_endpoint, "loud", number).await;
    }
    wait_until("postponed", || relay.status().replicas[0].postponed == 1).await;
    for number in 0..20 {
        post_sample(&first_endpoint, "quiet", number).await;
        wait_until("taken", || taken.lock().expect("the lock is not poisoned").len() == number + 1).await;
    }
    wait_until("settled", || relay.status().replicas[0].sent == 20).await;
    let status = relay.status().replicas[0].clone();
    assert_eq!(
        (status.reach, status.lag.bodies, status.postponed),
        (ReplicaReachability::Up, FLOOD_REQUEST_COUNT as u64, 1)
    );
    assert!(taken.lock().expect("the lock is not poisoned").iter().all(|source| source == "quiet"));
    relay.stop().await;

    let relay = start(config(directory.path(), [busy])).expect("the directory is free again");
    assert_eq!(relay.recovery().waiting, FLOOD_REQUEST_COUNT as u64, "what the other source sent is settled");
    has_capacity.store(true, Relaxed);
    wait_until_all_delivered(&relay).await;
    assert_eq!(relay.status().replicas[0].sent, FLOOD_REQUEST_COUNT as u64);
    assert_eq!(taken.lock().expect("the lock is not poisoned").len(), FLOOD_REQUEST_COUNT + 20);
}

#[tokio::test]
async fn a_second_relay_on_the_same_directory_is_refused() {
    let directory = temp_directory();
    let relay = start(config(directory.path(), [unreachable_url().await])).expect("it starts");
    let refused = start(config(directory.path(), [unreachable_url().await])).map(drop);
    let refused = refused.expect_err("the directory is in use");
    assert!(matches!(refused, RelayError::InUse { .. }));
    let reported = refused.to_string();
    assert!(reported.contains("is in use by another running relay"), "{reported}");
    assert!(reported.contains("--queue"), "{reported}");
    relay.stop().await;
    let relay =
        start(config(directory.path(), [unreachable_url().await])).expect("the directory is free again");
    relay.stop().await;
}

#[tokio::test]
async fn bodies_that_expire_while_a_replica_is_down_are_dropped_and_counted() {
    let directory = temp_directory();
    let max_age = Millis::from_secs(1);
    let relay = start(RelayConfig { max_age, ..config(directory.path(), [unreachable_url().await]) })
        .expect("it starts");
    let endpoint = serve_relay(&relay).await;
    for body in ["{}", "{ }"] {
        assert_eq!(post_json(&endpoint, body).await, StatusCode::OK);
    }
    wait_until_all_delivered(&relay).await;
    let replica = &relay.status().replicas[0];
    assert_eq!((replica.sent, replica.dropped.age, replica.dropped.total()), (0, 2, 2));
}

/// The switches for injecting disk faults, and a sync counter.
#[derive(Clone, Debug, Default)]
struct InjectedDiskFaults {
    /// Whether appends fail because the disk is full.
    full: Arc<AtomicBool>,
    /// Whether syncs block.
    hangs: Arc<AtomicBool>,
    /// The number of syncs started.
    syncs: Arc<AtomicUsize>,
}

/// A real disk with injected faults.
struct FaultInjectingDisk(FileDisk, InjectedDiskFaults);

impl Disk for FaultInjectingDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.0.list()
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.create(name)
    }
    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        if self.1.full.load(Relaxed) {
            return Err(DiskError::Full { name: name.to_owned() });
        }
        self.0.append(name, bytes)
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.1.syncs.fetch_add(1, Relaxed);
        while self.1.hangs.load(Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.0.sync(name)
    }
    fn sync_folder(&mut self) -> Result<(), DiskError> {
        self.0.sync_folder()
    }
    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.0.len(name)
    }
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.0.read(name, offset, bytes)
    }
    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.0.truncate(name, bytes)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.remove(name)
    }
}

/// Opens a queue for one replica on a disk with injected faults.
fn queue_with_faults(
    directory: &Path,
    fate: &InjectedDiskFaults,
) -> (RelayQueue<FaultInjectingDisk>, QueueRecovery) {
    let disk =
        FaultInjectingDisk(FileDisk::open(directory).expect("the directory is not in use"), fate.clone());
    let config = QueueConfig {
        replicas: vec!["r0".to_owned()],
        bytes: 1 << 30,
        max_age: Millis::from_secs(600),
        salt: Salt::new([1; 16]),
    };
    RelayQueue::open(disk, config).expect("it is new")
}

fn relay_with_faults(directory: &Path, fate: &InjectedDiskFaults, replica: String) -> Relay {
    let (queue, recovery) = queue_with_faults(directory, fate);
    let config = config(directory, [replica]);
    Relay::start_with_queue(queue, recovery, config, &HttpClient::new()).expect("it starts")
}

/// Posts a body, asserts that it is rejected with 429 and a 30 s `Retry-After`, and returns the response
/// text.
async fn post_expecting_rejection(endpoint: &str) -> String {
    let answer = HttpClient::new()
        .post(endpoint, "application/json", "{}", RESPONSE_LIMITS)
        .await
        .expect("it answers");
    assert_eq!(answer.status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(answer.retry_after, Some(Duration::from_secs(30)));
    String::from_utf8_lossy(&answer.body).into_owned()
}

#[tokio::test]
async fn a_full_disk_is_reported_to_the_client_and_writes_resume_when_space_is_freed() {
    let (directory, fate) = (temp_directory(), InjectedDiskFaults::default());
    let (up, _) = start_mock_replica(&[]).await;
    let relay = relay_with_faults(directory.path(), &fate, up);
    let endpoint = serve_relay(&relay).await;
    assert_eq!(post_json(&endpoint, "{}").await, StatusCode::OK);
    assert_eq!(get(&endpoint, "/readyz").await.0, StatusCode::OK);

    fate.full.store(true, Relaxed);
    let reported = post_expecting_rejection(&endpoint).await;
    assert!(reported.contains("no space is left on the disk"), "{reported}");
    let (code, reported) = get(&endpoint, "/readyz").await;
    assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
    assert!(reported.contains("the queue cannot be written"), "{reported}");
    assert_eq!(get(&endpoint, "/livez").await.0, StatusCode::OK);
    let status: Value = serde_json::from_str(&get(&endpoint, "/v1/status").await.1).expect("it is JSON");
    assert_eq!((&status["queue"]["writable"], &status["door"]["unwritable"]), (&false.into(), &1.into()));

    fate.full.store(false, Relaxed);
    wait_until("writable again", || relay.status().queue.writable).await;
    assert_eq!(post_json(&endpoint, "{}").await, StatusCode::OK);
    wait_until_all_delivered(&relay).await;
    assert_eq!(relay.status().replicas[0].sent, 2);
}

#[tokio::test]
async fn a_hung_disk_blocks_only_the_first_client_until_the_timeout() {
    let (directory, fate) = (temp_directory(), InjectedDiskFaults::default());
    let (up, _) = start_mock_replica(&[]).await;
    let relay = relay_with_faults(directory.path(), &fate, up);
    let endpoint = serve_relay(&relay).await;
    fate.hangs.store(true, Relaxed);
    for _ in 0..5 {
        let reported = post_expecting_rejection(&endpoint).await;
        assert!(reported.contains("the relay's disk is not responding"), "{reported}");
    }
    let (code, reported) = get(&endpoint, "/readyz").await;
    assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
    assert!(reported.contains("the disk is not responding"), "{reported}");
    fate.hangs.store(false, Relaxed);
    wait_until("writable again", || relay.status().queue.writable).await;
    assert_eq!(post_json(&endpoint, "{ }").await, StatusCode::OK);
    wait_until_all_delivered(&relay).await;
    assert_eq!(relay.status().replicas[0].sent, 2, "the body whose commit timed out is also sent");
}

#[tokio::test]
async fn a_body_waiting_for_the_disk_keeps_its_memory_permit_after_a_timeout() {
    let (directory, fate) = (temp_directory(), InjectedDiskFaults::default());
    let (queue, _) = queue_with_faults(directory.path(), &fate);
    let (writer, thread) = QueueWriter::start(queue).expect("there is a thread");
    let capacity = RelayEndpoint::with_capacity(writer.clone(), SharedDeliveryState::default(), 8 * 1024);
    let endpoint = serve_at(bind_free_port().await, capacity.routes()).await;
    let large = || format!("{{{}}}", " ".repeat(5 * 1024));
    let post = async || {
        let answer = HttpClient::new().post(&endpoint, "application/json", large(), RESPONSE_LIMITS).await;
        let answer = answer.expect("it answers");
        (answer.status, String::from_utf8_lossy(&answer.body).into_owned())
    };
    fate.hangs.store(true, Relaxed);
    let (status, reported) = post().await;
    assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
    assert!(reported.contains("the relay's disk is not responding"), "{reported}");
    for _ in 0..3 {
        let (status, reported) = post().await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
        assert!(reported.contains("too much telemetry is waiting"), "{reported}");
    }
    fate.hangs.store(false, Relaxed);
    wait_until("durable", || writer.status().committed == 1).await;
    wait_until("answering", || !writer.is_stalled()).await;
    assert_eq!(post().await.0, StatusCode::OK, "the memory permit is released");
    writer.stop().await;
    thread.join().await;
}

#[tokio::test]
async fn bodies_that_wait_together_share_a_sync() {
    let (directory, fate) = (temp_directory(), InjectedDiskFaults::default());
    let (queue, _) = queue_with_faults(directory.path(), &fate);
    let before = fate.syncs.load(Relaxed);
    let (writer, thread) = QueueWriter::start(queue).expect("there is a thread");
    fate.hangs.store(true, Relaxed);
    let mut commits = tokio::task::JoinSet::new();
    for number in 0..50 {
        let body = QueuedRequest {
            speaker: QueueClient::default(),
            protocol: IngestProtocol::Otlp,
            content_type: "application/json".to_owned(),
            content_encoding: None,
            body: vec![number],
        };
        let writer = writer.clone();
        commits.spawn(async move { writer.commit_without_timeout(body, None).await });
    }
    // The runtime has one thread, so all commits are submitted by the time this task resumes.
    tokio::task::yield_now().await;
    wait_until("syncing", || fate.syncs.load(Relaxed) > before).await;
    fate.hangs.store(false, Relaxed);
    while let Some(committed) = commits.join_next().await {
        assert_eq!(committed.expect("it ends"), Ok(()));
    }
    assert_eq!(writer.status().committed, 50);
    let syncs = fate.syncs.load(Relaxed) - before;
    assert!(syncs <= 3, "{syncs} syncs");
    writer.stop().await;
    thread.join().await;
}

#[tokio::test]
async fn a_source_does_not_count_as_silent_while_its_relay_is_down() {
    const WINDOW: Millis = Millis::new(200);
    let parameters = Parameters::for_window(WINDOW);
    let parameters = MonitorParameters::from_cluster_parameters(Rules::NEWEST, &parameters);
    let (monitor, _) = task::spawn(Monitor::new(parameters, wall_clock()), wall_clock);
    let replica = serve_at(bind_free_port().await, quorate_ingest::endpoint::routes(monitor.clone()).0).await;
    let directory = temp_directory();
    let relay = start(config(directory.path(), [replica])).expect("it starts");
    let address = serve_relay(&relay).await.replace("/v1/metrics", "/v1/samples");
    let sample = json!({"name": "m", "at_ms": wall_clock(), "value": 1, "kind": "gauge"});
    let body = json!({"source": "etl", "samples": [sample]}).to_string();
    HttpClient::new().post(&address, "application/json", body, RESPONSE_LIMITS).await.expect("it answers");
    let unheard = async |window| {
        let closed = monitor.close(window).await.expect("it is open");
        closed.unseen.unheard.iter().any(|source| source.as_str() == "etl")
    };
    let received = async {
        loop {
            let window = WindowIndex::from_time(wall_clock(), WINDOW);
            tokio::time::sleep(Duration::from_millis(2 * WINDOW.as_millis())).await;
            if !unheard(window).await {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(90), received)
        .await
        .expect("delivery is confirmed for a window");
    relay.stop().await;
    assert!(unheard(WindowIndex::from_time(wall_clock(), WINDOW).next()).await);
    let reported = monitor.counters().counts_by_source();
    let etl = reported.by_source.iter().find(|(source, _)| source.as_str() == "etl");
    assert!(etl.is_some_and(|(_, counts)| counts.unheard), "{reported:?}");
}

#[tokio::test]
async fn an_exporter_gets_the_quota_warning_directly_and_through_a_relay() {
    const WINDOW: Millis = Millis::from_secs(10);
    let parameters = Parameters { series_limit: 1, ..Parameters::for_window(WINDOW) };
    let began = wall_clock();
    let (monitor, _) = task::spawn(
        Monitor::new(MonitorParameters::from_cluster_parameters(Rules::NEWEST, &parameters), began),
        wall_clock,
    );
    let replica = serve_at(bind_free_port().await, quorate_ingest::endpoint::routes(monitor.clone()).0).await;
    let directory = temp_directory();
    let relay = start(config(directory.path(), [replica.clone()])).expect("it starts");
    let warning = async |endpoint: &str, source: &str| {
        let samples =
            ["a", "b", "c"].map(|name| json!({"name": name, "at_ms": began, "value": 1, "kind": "gauge"}));
        let body = json!({"source": source, "samples": samples}).to_string();
        let address = endpoint.replace("/v1/metrics", "/v1/samples");
        let answer = HttpClient::new()
            .post(&address, "application/json", body, RESPONSE_LIMITS)
            .await
            .expect("it answers");
        let answer: Value = serde_json::from_slice(&answer.body).expect("it is JSON");
        answer["warning"].as_str().map(str::to_owned)
    };
    assert_eq!(warning(&replica, "etl").await, None);
    monitor.close(WindowIndex::from_time(began, WINDOW)).await.expect("it is open");
    let reported = warning(&replica, "etl").await;
    assert!(
        reported.as_ref().is_some_and(|reported| reported.contains("2 series did not fit into the report")),
        "{reported:?}"
    );
    let endpoint = serve_relay(&relay).await;
    let relayed = async {
        while warning(&endpoint, "etl").await != reported {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), relayed).await.expect("the relay forwards the warning");
    assert_eq!(warning(&endpoint, "another").await, None);
}

#[tokio::test]
async fn lost_lineage_events_reach_the_replica_and_the_next_response_reports_them() {
    let parameters = MonitorParameters::from_cluster_parameters(
        Rules::NEWEST,
        &Parameters::for_window(Millis::from_secs(10)),
    );
    let (monitor, _) = task::spawn(Monitor::new(parameters, wall_clock()), wall_clock);
    let replica = serve_at(bind_free_port().await, quorate_ingest::endpoint::routes(monitor).0).await;
    let directory = temp_directory();
    let relay = start(config(directory.path(), [replica])).expect("it starts");
    let address = serve_relay(&relay).await.replace("/v1/metrics", "/api/v1/lineage");
    let post = async |time: &str| {
        let event = json!({
            "eventTime": time, "eventType": "START", "run": {"runId": "a"}, "job": {"namespace": "n", "name": "j"},
            "outputs": [{"namespace": "db", "name": "orders"}],
        });
        let answer =
            HttpClient::new().post(&address, "application/json", event.to_string(), RESPONSE_LIMITS).await;
        let answer = answer.expect("it answers");
        wait_until_all_delivered(&relay).await;
        (answer.status.as_u16(), String::from_utf8_lossy(&answer.body).into_owned())
    };
    let (status, text) = post("never").await;
    assert!(status == 400 && text.contains("unknown for orders (db)"), "{text}");
    assert_eq!((relay.status().replicas[0].sent, relay.status().replicas[0].refused), (1, 0));
    let (status, text) = post("2001-01-01T00:00:00Z").await;
    assert!(status == 200 && !text.contains("lost"), "{text}");
    let (_, text) = post("never").await;
    assert!(text.contains("earlier request: 1 late") && text.matches("orders (db)").count() == 2, "{text}");
    assert!(!post("never").await.1.contains("earlier"));
}

#[cfg(feature = "kafka")]
#[tokio::test]
async fn a_kafka_login_with_rights_only_on_the_topic_reads_it_without_a_failure() {
    use crate::kafka::{Topic, TopicSettings};
    use rdkafka::{
        ClientConfig,
        mocking::MockCluster,
        producer::{BaseProducer, BaseRecord, Producer as _},
        types::{RDKafkaApiKey, RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED},
    };

    let broker = MockCluster::new(1).expect("the mock broker starts");
    broker.create_topic("metrics", 1, 1).expect("the topic is new");
    broker.request_errors(
        RDKafkaApiKey::FindCoordinator,
        &[RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 10_000],
    );
    let (directory, (replica, received)) = (temp_directory(), start_mock_replica(&[]).await);
    let mut relay = start(config(directory.path(), [replica])).expect("it starts");
    let settings = TopicSettings {
        brokers: broker.bootstrap_servers(),
        name: "metrics".to_owned(),
        path: "/v1/metrics",
        content_type: "application/json",
        rewind: Millis::ZERO,
    };
    relay.start_reading_topic(Topic::new(settings, "").expect("the defaults are valid")).expect("it starts");

    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap_servers())
        .create()
        .expect("it is valid");
    let failures =
        || json!(relay.status())["edges"][1]["failures"].as_u64().expect("the topic's edge is listed");
    wait_until("read a record", || {
        producer.send(BaseRecord::<(), _>::to("metrics").payload("{}")).expect("the queue has room");
        producer.flush(Duration::from_secs(60)).expect("the broker accepts it");
        failures() > 0 || received.lock().expect("the lock is not poisoned").len() > 100
    })
    .await;
    assert_eq!(failures(), 0, "{}", json!(relay.status()));
}
