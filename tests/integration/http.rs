//! Tests the HTTP server over real sockets: limits, malformed requests, shutdown, TLS, tokens, and the
//! commands that use them. No test measures time. Each one shortens a timeout and waits for its effect.
//!
//! At most one replica runs. Invariant: an unsuccessful wait fails after one or two minutes.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::Bytes,
    routing::{get, post},
};
use quorate_api::{
    listener::{ApiListener, ListenerConfig},
    tokens::{ListedToken, Token, TokenScope, add_token, revoke_token},
};
use quorate_runtime::{
    http::{
        client::{ClientSettings, HttpClient, HttpError, HttpResponse},
        server::{HttpCounters, Server, ServerLimits, TerminationReason, Tls, TlsFiles, listen},
    },
    lifecycle::EXIT_WITH_PARENT_ENV,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::harness::cluster::free_ports;

/// The timeout for a condition to become true. It is generous so that a loaded machine does not cause
/// failures.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A short server timeout that tests expect to expire.
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

/// The delay between two bytes from a slow client. It is too short to trigger any stall timeout.
const SLOW_CLIENT_PAUSE: Duration = Duration::from_millis(20);

/// A response size that exceeds the socket buffers on both sides.
const LARGE_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

struct HttpTestServer {
    address: SocketAddr,
    counters: Arc<HttpCounters>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl HttpTestServer {
    async fn start(bounds: ServerLimits, tls: Option<Tls>) -> Self {
        let router = Router::new()
            .route("/", get(async || "here"))
            .route("/echo", post(async |body: Bytes| body))
            .route("/ignore", post(async || "not read"))
            .route("/large", get(async || vec![b'x'; LARGE_RESPONSE_BYTES]))
            .route("/never", get(std::future::pending::<()>))
            .route("/api/v1/lineage", get(std::future::pending::<()>));
        let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let (stop, stopping) = watch::channel(false);
        let server = Server { bounds, tls, ..Server::default() };
        let counters = Arc::clone(&server.counters);
        let task = tokio::spawn(server.serve(listener, router, stopping));
        Self { address, counters, stop, task }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("the server listens")
    }

    /// Sends these bytes and reads until the server closes.
    async fn exchange(&self, bytes: &[u8]) -> String {
        let mut stream = self.connect().await;
        stream.write_all(bytes).await.expect("the server reads");
        read_to_close(&mut stream).await
    }

    async fn wait_for_terminations(&self, cut: TerminationReason, at_least: u64) {
        let counted = async {
            while self.counters.terminations(cut) < at_least {
                sleep(SLOW_CLIENT_PAUSE).await;
            }
        };
        let waited = timeout(WAIT_TIMEOUT, counted).await;
        assert!(
            waited.is_ok(),
            "{cut:?} was counted {} times, not {at_least}",
            self.counters.terminations(cut)
        );
    }

    async fn stop(self) {
        self.stop.send_replace(true);
        timeout(WAIT_TIMEOUT, self.task).await.expect("the server stops").expect("it does not panic");
        assert_eq!(self.counters.open_connections(), 0, "a connection outlived its server");
    }
}

/// Reads until the connection is closed or fails, and returns everything received.
async fn read_to_close(stream: &mut TcpStream) -> String {
    let mut read = Vec::new();
    let end = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut read)).await;
    assert!(end.is_ok(), "the connection is still open after {:?}", String::from_utf8_lossy(&read));
    String::from_utf8_lossy(&read).into_owned()
}

/// Reads until the received data contains `text`.
async fn read_until(stream: &mut TcpStream, text: &str) -> String {
    let mut read = String::new();
    while !read.contains(text) {
        let mut bytes = [0; 4096];
        let count = timeout(WAIT_TIMEOUT, stream.read(&mut bytes))
            .await
            .expect("data arrives before the timeout")
            .expect("the read succeeds");
        assert!(count > 0, "{text:?} is missing in {read:?}");
        read.push_str(&String::from_utf8_lossy(&bytes[..count]));
    }
    read
}

fn post_request_head(path: &str, more: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: x\r\n{more}\r\n")
}

#[tokio::test]
async fn oversized_and_malformed_requests_get_the_right_status() {
    use TerminationReason::{BodyTooLarge, HeadTooLarge, Malformed, TargetTooLong};
    let running = HttpTestServer::start(ServerLimits::default(), None).await;
    let get = |target: &str, more: &str| format!("GET {target} HTTP/1.1\r\nhost: x\r\n{more}\r\n");
    let fields = |count: usize| (0..count).map(|n| format!("f{n}: x\r\n")).collect::<String>();
    let chunked = |body: &str| post_request_head("/echo", "transfer-encoding: chunked\r\n") + body;
    let close = "connection: close\r\n";
    let rows = [
        ("plain", get("/", close), 200, None),
        ("no such route", get("/nowhere", close), 404, None),
        ("another method", post_request_head("/", close), 405, None),
        ("many fields", get("/", &(fields(62) + close)), 200, None),
        ("too many fields", get("/", &(fields(64) + close)), 431, Some(HeadTooLarge)),
        ("a long field", get("/", &format!("f: {}\r\n", "x".repeat(40_000))), 431, Some(HeadTooLarge)),
        ("a long target", get(&format!("/?{}", "x".repeat(9_000)), close), 414, Some(TargetTooLong)),
        ("a very long target", get(&format!("/{}", "x".repeat(70_000)), ""), 431, Some(HeadTooLarge)),
        ("no request", "HELLO\r\n\r\n".to_owned(), 400, Some(Malformed)),
        ("no version", "GET /\r\n\r\n".to_owned(), 400, Some(Malformed)),
        ("another version", "GET / HTTP/3.0\r\n\r\n".to_owned(), 400, Some(Malformed)),
        ("TLS", "\u{16}\u{3}\u{1}\0\u{5}\u{1}\0\0\u{1}\u{3}".to_owned(), 400, Some(Malformed)),
        ("a space in a field's name", get("/", "bad name: x\r\n"), 400, Some(Malformed)),
        ("a folded field", get("/", "a: b\r\n c\r\n"), 400, Some(Malformed)),
        ("a null", get("/", "a: b\0\r\n"), 400, Some(Malformed)),
        ("no length", post_request_head("/echo", "content-length: x\r\n"), 400, Some(Malformed)),
        ("a signed length", post_request_head("/echo", "content-length: +4\r\n"), 400, Some(Malformed)),
        (
            "two lengths",
            post_request_head("/echo", "content-length: 4\r\ncontent-length: 5\r\n"),
            400,
            Some(Malformed),
        ),
        (
            "an unknown coding",
            post_request_head("/echo", "transfer-encoding: gzip\r\n"),
            400,
            Some(Malformed),
        ),
        ("a chunk of no size", chunked("x\r\n"), 400, None),
        (
            "a large length",
            post_request_head("/echo", "content-length: 6000000\r\n"),
            413,
            Some(BodyTooLarge),
        ),
        ("large chunks", chunked(&format!("{:x}\r\n{}", 6_000_000, "x".repeat(6_000_000))), 413, None),
    ];
    for (what, bytes, status, cut) in rows {
        let before = cut.map(|cut| running.counters.terminations(cut));
        let answer = running.exchange(bytes.as_bytes()).await;
        let line = answer.lines().next().unwrap_or_default();
        // The server sends no response to a client that could not parse it.
        let expected = if status == 0 { String::new() } else { format!("HTTP/1.1 {status} ") };
        assert!(line.starts_with(&expected) && line.is_empty() == (status == 0), "{what}: {line:?}");
        if let (Some(cut), Some(before)) = (cut, before) {
            running.wait_for_terminations(cut, before + 1).await;
        }
    }
    running.stop().await;
}

#[tokio::test]
async fn http_1_0_pipelining_and_expect_continue_clients_are_served() {
    let running = HttpTestServer::start(ServerLimits::default(), None).await;
    let answer = running.exchange(b"GET / HTTP/1.0\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.0 200 ") && answer.ends_with("here"), "{answer}");
    let mut pipelined = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".repeat(5);
    pipelined.extend_from_slice(
        b"POST /echo HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 4\r\n\r\nlast",
    );
    let answer = running.exchange(&pipelined).await;
    assert_eq!(answer.matches("HTTP/1.1 200 ").count(), 6, "{answer}");
    assert!(answer.ends_with("last"), "{answer}");
    // A client that sends `Expect: 100-continue` gets the interim response, and its body is accepted.
    let mut stream = running.connect().await;
    let head =
        post_request_head("/echo", "expect: 100-continue\r\nconnection: close\r\ncontent-length: 4\r\n");
    stream.write_all(head.as_bytes()).await.expect("the server reads");
    read_until(&mut stream, "100 Continue").await;
    stream.write_all(b"body").await.expect("the server reads");
    assert!(read_to_close(&mut stream).await.ends_with("body"));
    running.stop().await;
}

#[tokio::test]
async fn a_client_that_is_still_writing_gets_an_early_response_and_its_body_is_never_parsed_as_a_request() {
    let running = HttpTestServer::start(ServerLimits::default(), None).await;
    // The larger request is rejected based on its headers. An exporter with no batch size limit sends
    // requests of this size.
    for (requests, status, end) in [(50_000, 200, "not read"), (1_400_000, 413, "the body is too large\"}")] {
        let hidden = "GET /never HTTP/1.1\r\nhost: x\r\n\r\n".repeat(requests);
        let request =
            post_request_head("/ignore", &format!("content-length: {}\r\n", hidden.len())) + &hidden;
        let answer = running.exchange(request.as_bytes()).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.ends_with(end), "{answer}");
        assert_eq!(answer.matches("HTTP/1.1").count(), 1, "{answer}");
    }
    running.stop().await;
}

/// The behaviour of a slow client.
enum SlowClientBehaviour {
    /// Sends the text and then stays idle.
    Rests(String),
    /// Sends the first string, then repeats the second one slowly and forever.
    Trickles(String, &'static str),
    /// Sends a request and never reads the response.
    NeverReads,
    /// Sends a request and reads the response slowly, in small pieces.
    SipsTheAnswer,
}

#[tokio::test]
async fn slow_clients_are_disconnected_by_the_timeout_that_they_exceed() {
    use SlowClientBehaviour::{NeverReads, Rests, SipsTheAnswer, Trickles};
    use TerminationReason::{
        AnswerNotTaken, BodyStalled, BodyTimeout, HeaderTimeout, IdleTimeout, RequestTimeout,
    };
    let usual = ServerLimits::default;
    let half_head = || "GET / HTTP/1.1\r\nhost:".to_owned();
    let body_head = || post_request_head("/echo", "content-length: 1000\r\n");
    let rows = [
        (Rests(String::new()), ServerLimits { header: SHORT_TIMEOUT, ..usual() }, HeaderTimeout, ""),
        (Rests(half_head()), ServerLimits { header: SHORT_TIMEOUT, ..usual() }, HeaderTimeout, ""),
        (Trickles(half_head(), "x"), ServerLimits { header: SHORT_TIMEOUT, ..usual() }, HeaderTimeout, ""),
        (
            Rests("GET / HTTP/1.1\r\nhost: x\r\n\r\n".to_owned()),
            ServerLimits { idle: SHORT_TIMEOUT, ..usual() },
            IdleTimeout,
            "200",
        ),
        (
            Trickles("GET / HTTP/1.1\r\nhost: x\r\n\r\nGET / HTTP/1.1\r\na:".to_owned(), "x"),
            ServerLimits { header: SHORT_TIMEOUT, ..usual() },
            HeaderTimeout,
            "200",
        ),
        (Rests(body_head()), ServerLimits { body_stall: SHORT_TIMEOUT, ..usual() }, BodyStalled, "408"),
        (Trickles(body_head(), "x"), ServerLimits { body: SHORT_TIMEOUT, ..usual() }, BodyTimeout, "408"),
        (
            Trickles(post_request_head("/echo", "transfer-encoding: chunked\r\n"), "1\r\nx\r\n"),
            ServerLimits { body: SHORT_TIMEOUT, ..usual() },
            BodyTimeout,
            "408",
        ),
        (
            Rests("GET /never HTTP/1.1\r\nhost: x\r\n\r\n".to_owned()),
            ServerLimits { request: SHORT_TIMEOUT, idle: SHORT_TIMEOUT, ..usual() },
            RequestTimeout,
            "503",
        ),
        (
            Rests("GET /never?after=1&wait=9 HTTP/1.1\r\nhost: x\r\n\r\n".to_owned()),
            ServerLimits { long_poll: SHORT_TIMEOUT, idle: SHORT_TIMEOUT, ..usual() },
            RequestTimeout,
            "503",
        ),
        (NeverReads, ServerLimits { answer_stall: SHORT_TIMEOUT, ..usual() }, AnswerNotTaken, ""),
        (SipsTheAnswer, ServerLimits { answer: SHORT_TIMEOUT, ..usual() }, AnswerNotTaken, "200"),
    ];
    for (row, (slow, bounds, cut, status)) in rows.into_iter().enumerate() {
        let running = HttpTestServer::start(bounds, None).await;
        let mut stream = running.connect().await;
        let answer = timeout(WAIT_TIMEOUT, run_slow_client(&mut stream, slow)).await;
        let answer = answer.unwrap_or_else(|_| panic!("row {row}: the connection was never closed"));
        running.wait_for_terminations(cut, 1).await;
        let found = answer.split(' ').nth(1).unwrap_or_default();
        assert_eq!(found, status, "row {row}: {}", answer.chars().take(100).collect::<String>());
        running.stop().await;
    }
}

/// Acts as a slow client and returns the data that it read before the connection closed.
async fn run_slow_client(stream: &mut TcpStream, slow: SlowClientBehaviour) -> String {
    let send = async |stream: &mut TcpStream, text: &str| stream.write_all(text.as_bytes()).await;
    match slow {
        SlowClientBehaviour::Rests(text) => {
            send(stream, &text).await.expect("the server reads");
            read_to_close(stream).await
        }
        SlowClientBehaviour::Trickles(text, again) => {
            send(stream, &text).await.expect("the server reads");
            let (mut reading, mut writing) = stream.split();
            let mut read = Vec::new();
            let trickle = async {
                while writing.write_all(again.as_bytes()).await.is_ok() {
                    sleep(SLOW_CLIENT_PAUSE).await;
                }
            };
            // Ignore errors: the data read so far is kept either way.
            let _ = tokio::join!(reading.read_to_end(&mut read), trickle);
            String::from_utf8_lossy(&read).into_owned()
        }
        SlowClientBehaviour::NeverReads => {
            send(stream, "GET /large HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("the server reads");
            String::new()
        }
        SlowClientBehaviour::SipsTheAnswer => {
            send(stream, "GET /large HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("the server reads");
            let (mut read, mut sip) = (Vec::new(), [0; 1024]);
            while let Ok(count @ 1..) = stream.read(&mut sip).await {
                read.extend_from_slice(&sip[..count]);
                sleep(SLOW_CLIENT_PAUSE / 20).await;
            }
            String::from_utf8_lossy(&read).into_owned()
        }
    }
}

#[tokio::test]
async fn a_large_response_reaches_a_client_that_reads_it() {
    let bounds = ServerLimits { answer_stall: WAIT_TIMEOUT, answer: WAIT_TIMEOUT, ..ServerLimits::default() };
    let running = HttpTestServer::start(bounds, None).await;
    let answer = running.exchange(b"GET /large HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert_eq!(answer.len() - answer.find("\r\n\r\n").expect("a head") - 4, LARGE_RESPONSE_BYTES);
    running.stop().await;
}

#[tokio::test]
async fn a_timed_out_lineage_request_gets_429_without_retry_after() {
    let running =
        HttpTestServer::start(ServerLimits { request: SHORT_TIMEOUT, ..ServerLimits::default() }, None).await;
    let mut stream = running.connect().await;
    let request = b"GET /api/v1/lineage HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    stream.write_all(request).await.expect("the server reads");
    let answer = read_to_close(&mut stream).await;
    assert!(answer.starts_with("HTTP/1.1 429 ") && !answer.contains("retry-after"), "{answer}");
}

#[tokio::test]
async fn per_address_and_total_connection_limits_are_enforced() {
    let bounds = ServerLimits { connections: 3, connections_per_address: 2, ..ServerLimits::default() };
    let running = HttpTestServer::start(bounds, None).await;
    let from = async |address: [u8; 4]| {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind((address, 0).into()).expect("all of 127/8 is this machine");
        socket.connect(running.address).await.expect("the server listens")
    };
    let asks = async |mut stream: TcpStream| {
        stream
            .write_all(
                &[b"POST /echo HTTP/1.1\r\nhost: x\r\ncontent-length: 9999\r\n\r\n", &[b'x'; 9_999][..]]
                    .concat(),
            )
            .await
            .expect("the server reads");
        read_to_close(&mut stream).await
    };
    let held = [from([127, 0, 0, 1]).await, from([127, 0, 0, 1]).await];
    let refused = asks(from([127, 0, 0, 1]).await).await;
    assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("retry-after: "), "{refused}");
    assert_eq!(
        (
            running.counters.terminations(TerminationReason::AddressFull),
            running.counters.terminations(TerminationReason::Full)
        ),
        (1, 0)
    );
    let mut other = from([127, 0, 0, 2]).await;
    other.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("the server reads");
    read_until(&mut other, "here").await;
    assert!(asks(from([127, 0, 0, 3]).await).await.starts_with("HTTP/1.1 503 "));
    assert_eq!(running.counters.terminations(TerminationReason::Full), 1);
    drop(held);
    // Permits are released as soon as the server detects that the connections are closed.
    let again = async {
        while !server_responds(&running).await {
            sleep(SLOW_CLIENT_PAUSE).await;
        }
    };
    timeout(WAIT_TIMEOUT, again).await.expect("the permits of closed connections are released");
    running.stop().await;
}

async fn server_responds(running: &HttpTestServer) -> bool {
    running.exchange(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.ends_with("here")
}

#[tokio::test]
async fn slow_clients_do_not_delay_shutdown() {
    let running =
        HttpTestServer::start(ServerLimits { drain: SHORT_TIMEOUT, ..ServerLimits::default() }, None).await;
    let mut open = Vec::new();
    let body = post_request_head("/echo", "content-length: 9\r\n");
    for text in
        ["", "GET / HT", "GET /never HTTP/1.1\r\nhost: x\r\n\r\n", &body, "GET /large HTTP/1.1\r\n\r\n"]
    {
        let mut stream = running.connect().await;
        stream.write_all(text.as_bytes()).await.expect("the server reads");
        open.push(stream);
    }
    let mut served = running.connect().await;
    served.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("the server reads");
    read_until(&mut served, "here").await;
    let (counters, all) = (Arc::clone(&running.counters), open.len() as u64 + 1);
    let connected = async {
        while counters.open_connections() < all {
            sleep(SLOW_CLIENT_PAUSE).await;
        }
    };
    timeout(WAIT_TIMEOUT, connected).await.expect("all are accepted");
    running.stop().await;
    assert!(
        counters.terminations(TerminationReason::Stopped) >= 3,
        "{}",
        counters.terminations(TerminationReason::Stopped)
    );
    assert_eq!(read_to_close(&mut served).await, "", "an idle connection is closed, not reset");
}

fn tls_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/tls").join(name)
}

/// Copies a test certificate and its key into the directory. Only the current user can read the key.
fn copy_certificate(directory: &Path, name: &str) -> TlsFiles {
    let files = TlsFiles { certificate: directory.join("server.pem"), key: directory.join("server.key") };
    fs::copy(tls_file(&format!("{name}.pem")), &files.certificate).expect("the directory is writable");
    fs::copy(tls_file(&format!("{name}.key")), &files.key).expect("the directory is writable");
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).expect("the test has write access");
    files
}

async fn https_get(
    running: &HttpTestServer,
    ca: Option<&str>,
    host: &str,
) -> Result<HttpResponse, HttpError> {
    let settings = ClientSettings { ca: ca.map(tls_file), ..ClientSettings::default() };
    let client = HttpClient::from_settings(&settings).expect("the files are there");
    let address = format!("https://{host}:{}/", running.address.port());
    let bounds = quorate_runtime::http::client::ResponseLimits { timeout: WAIT_TIMEOUT, body_bytes: 100 };
    client.get(&address, bounds).await
}

#[tokio::test]
async fn a_client_trusts_only_its_ca_and_the_requested_host_name() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let tls = || Tls::start(copy_certificate(directory.path(), "local")).expect("the files are right");
    let running = HttpTestServer::start(ServerLimits::default(), Some(tls())).await;
    for host in ["127.0.0.1", "localhost"] {
        let answer = https_get(&running, Some("ca.pem"), host).await.expect("it is trusted");
        assert_eq!(answer.body.as_ref(), b"here");
    }
    // The server's certificate is signed neither by a system CA nor by the unrelated certificate.
    for ca in [None, Some("elsewhere.pem")] {
        let refused = https_get(&running, ca, "127.0.0.1").await;
        assert!(matches!(refused, Err(HttpError::Untrusted { .. })), "{refused:?}");
    }
    running.wait_for_terminations(TerminationReason::HandshakeFailed, 2).await;
    assert_eq!(running.exchange(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.find("200"), None);
    running.wait_for_terminations(TerminationReason::HandshakeFailed, 3).await;
    running.stop().await;
    let impatient = HttpTestServer::start(
        ServerLimits { handshake: SHORT_TIMEOUT, ..ServerLimits::default() },
        Some(tls()),
    )
    .await;
    assert_eq!(impatient.exchange(b"").await, "");
    impatient.wait_for_terminations(TerminationReason::HandshakeTimeout, 1).await;
    impatient.stop().await;
}

#[tokio::test]
async fn a_new_certificate_is_reloaded_without_a_restart_and_an_invalid_one_is_ignored() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let tls = Tls::start(copy_certificate(directory.path(), "elsewhere")).expect("the files are right");
    let running = HttpTestServer::start(ServerLimits::default(), Some(tls)).await;
    let refused = https_get(&running, Some("ca.pem"), "127.0.0.1").await;
    assert!(matches!(refused, Err(HttpError::Untrusted { .. })), "another name: {refused:?}");
    copy_certificate(directory.path(), "local");
    let trusted = async {
        while https_get(&running, Some("ca.pem"), "127.0.0.1").await.is_err() {
            sleep(SLOW_CLIENT_PAUSE).await;
        }
    };
    timeout(WAIT_TIMEOUT, trusted).await.expect("the new certificate is in use");
    fs::write(directory.path().join("server.pem"), "broken").expect("the directory is writable");
    // After two reload checks, the server still uses the last valid certificate.
    sleep(Duration::from_secs(3)).await;
    https_get(&running, Some("ca.pem"), "127.0.0.1").await.expect("the last valid certificate is in use");
    running.stop().await;
}

/// Creates a token with these scopes, adds it to `tokens.json`, and writes it to a separate file. Returns
/// that file's path.
pub(crate) fn create_token_file(directory: &Path, name: &str, scopes: &[TokenScope]) -> PathBuf {
    let token = Token::generate().expect("random numbers");
    let listed = ListedToken {
        name: name.parse().expect("a valid name"),
        scopes: scopes.iter().copied().collect(),
        sha256: token.digest(),
        created_ms: Default::default(),
        expires_ms: None,
        sources: Default::default(),
    };
    add_token(&directory.join("tokens.json"), listed).expect("the directory is writable");
    let path = directory.join(format!("{name}.token"));
    fs::write(&path, token.reveal()).expect("the directory is writable");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the test has write access");
    path
}

#[tokio::test]
async fn tokens_grant_access_by_scope_until_they_are_revoked() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let reader = create_token_file(directory.path(), "reader", &[TokenScope::Read]);
    let engine = create_token_file(directory.path(), "engine", &[TokenScope::Ingest]);
    let tokens = directory.path().join("tokens.json");
    let config = ListenerConfig {
        tls: Some(copy_certificate(directory.path(), "local")),
        tokens: Some(tokens.clone()),
    };
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let api = ApiListener::open(&config, address).expect("the files are right");
    let routes = Router::new().route("/v1/status", get(async || "status")).route("/livez", get(async || ""));
    let (stop, stopping) = watch::channel(false);
    let ended = tokio::spawn(api.serve(listener, routes, stopping));
    let status = async |path: &str, token_file: Option<&Path>| {
        let settings = ClientSettings {
            ca: Some(tls_file("ca.pem")),
            token_file: token_file.map(Path::to_owned),
            ..ClientSettings::default()
        };
        let client = HttpClient::from_settings(&settings).expect("the files are there");
        let bounds =
            quorate_runtime::http::client::ResponseLimits { timeout: WAIT_TIMEOUT, body_bytes: 1_000 };
        let answer =
            client.get(&format!("https://{address}{path}"), bounds).await.expect("the server responds");
        answer.status.as_u16()
    };
    assert_eq!(status("/livez", None).await, 200);
    assert_eq!(status("/v1/status", None).await, 401);
    assert_eq!(status("/v1/status", Some(&reader)).await, 200);
    assert_eq!(status("/v1/status", Some(&engine)).await, 403);
    let becomes = async |token: &Path, expected: u16| {
        let wait = async {
            while status("/v1/status", Some(token)).await != expected {
                sleep(SLOW_CLIENT_PAUSE).await;
            }
        };
        timeout(WAIT_TIMEOUT, wait).await.expect("the change to the token list takes effect");
    };
    revoke_token(&tokens, &"reader".parse().expect("a name")).expect("it is listed");
    becomes(&reader, 401).await;
    let operator = create_token_file(directory.path(), "operator", &[TokenScope::Operator]);
    becomes(&operator, 200).await;
    assert_eq!(status("/v1/status", Some(&reader)).await, 401, "it stays revoked");
    stop.send_replace(true);
    timeout(WAIT_TIMEOUT, ended).await.expect("the server stops").expect("it does not panic");
}

fn quorate_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Runs a command to completion and returns its exit code, standard output and standard error.
fn run_quorate(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = quorate_command(arguments).output().expect("the binary starts");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn a_token_is_printed_once_and_stored_only_as_a_hash() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (tokens, out) = (path("tokens.json"), path("agent.token"));
    let create = ["token", "create", "--tokens", &tokens, "--name"];
    let (code, shown, _) = run_quorate(&[&create[..], &["airflow", "--scope", "ingest"]].concat());
    assert_eq!(code, Some(0));
    let secret = shown.strip_suffix('\n').expect("it is one line");
    assert!(secret.starts_with("quorate_") && secret.len() == 51, "{shown:?}");
    let more = ["pool", "--scope", "agent,read", "--expires", "90d", "--out", &out];
    let (code, reported, _) = run_quorate(&[&create[..], &more].concat());
    assert!(
        code == Some(0) && reported.contains("agent.token") && !reported.contains("quorate_"),
        "{reported}"
    );
    for file in [&tokens, &out] {
        let mode = fs::metadata(file).expect("it was written").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    assert!(!fs::read_to_string(&tokens).expect("it is there").contains(secret));
    let written = fs::read(&out).expect("it was written");
    assert!(
        written.len() == 51 && written.iter().all(u8::is_ascii_graphic),
        "a header can carry the file's bytes"
    );
    let (code, list, _) = run_quorate(&["token", "list", "--tokens", &tokens]);
    assert_eq!(code, Some(0));
    assert!(
        list.contains("airflow: ingest, created ") && list.contains("pool: agent,read, created "),
        "{list}"
    );
    assert!(list.contains("valid until ") && !list.contains("quorate_"), "{list}");

    // Invalid commands print an error and change nothing.
    let before = fs::read(&tokens).expect("it is there");
    let (code, _, output) = run_quorate(&[&create[..], &["airflow", "--scope", "read"]].concat());
    assert!(code == Some(1) && output.contains("two tokens are called airflow"), "{output}");
    let (code, _, output) = run_quorate(&[&create[..], &["new", "--scope", "read", "--out", &out]].concat());
    assert!(code == Some(1) && output.contains("cannot write"), "{output}");
    let (code, _, output) = run_quorate(&[&create[..], &["new", "--scope", "raed"]].concat());
    assert!(code == Some(2) && output.contains("'read'"), "{output}");
    let (code, _, output) = run_quorate(&["token", "revoke", "--tokens", &tokens, "airflo"]);
    assert!(code == Some(1) && output.contains("no token called airflo"), "{output}");
    let (code, _, output) = run_quorate(&["token", "list", "--tokens", &path("nothing.json")]);
    assert!(code == Some(78) && output.contains("create it with `quorate token create`"), "{output}");
    assert_eq!(fs::read(&tokens).expect("it is there"), before);

    let (code, reported, _) = run_quorate(&["token", "revoke", "--tokens", &tokens, "airflow"]);
    assert!(code == Some(0) && reported.contains("token airflow revoked"), "{reported}");
    assert!(!run_quorate(&["token", "list", "--tokens", &tokens]).1.contains("airflow"));
}

#[test]
fn commands_refuse_insecure_listeners_and_connections() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    copy_certificate(directory.path(), "local");
    let token = create_token_file(directory.path(), "reader", &[TokenScope::Read]).display().to_string();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (cluster, certificate, key) = (path("cluster"), path("server.pem"), path("server.key"));
    let policy = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/policies/airflow.toml");
    let (code, _, output) =
        run_quorate(&["init", "--dir", &cluster, "--policy", &policy.display().to_string()]);
    assert_eq!(code, Some(0), "{output}");
    let config = path("cluster/replicas/r0/replica.toml");
    let replica = ["run", "--config", &config, "--http", "0.0.0.0:0", "--listen", "127.0.0.1:0"];
    let relay = ["relay", "--to", "http://127.0.0.1:1", "--listen", "0.0.0.0:0"];
    let tls = ["--tls-certificate", &certificate, "--tls-key", &key];
    let elsewhere = ["status", "--replica", "http://10.255.255.1:1", "--token-file", &token];
    let missing = path("nothing");
    let rows: [(&[&str], &[&str], i32, &str); 9] = [
        (&replica, &[], 78, "neither a TLS certificate nor a token file is configured"),
        (&replica, &tls, 78, "no token file is configured"),
        (&replica, &["--tokens", &missing], 78, "no TLS certificate is configured"),
        (&replica, &["--tls-key", &key], 2, "--tls-certificate"),
        (&relay, &[], 78, "neither a TLS certificate nor a token file is configured"),
        (&relay, &tls, 78, "listen on 127.0.0.1"),
        (&elsewhere, &[], 2, "refusing to send a token in clear text"),
        (&["status", "--token-file", &missing], &[], 78, "cannot read"),
        (&["status", "--ca", &token], &[], 78, "holds no certificate in PEM form"),
    ];
    for (command, more, code, words) in rows {
        let arguments = [command, more].concat();
        let (ended, _, output) = run_quorate(&arguments);
        assert!(ended == Some(code) && output.contains(words), "{arguments:?}: {ended:?} {output}");
        assert!(!output.contains("quorate_"), "a token is never printed: {output}");
    }
    // With all flags given, the error names the file that cannot be used.
    let tokens = path("tokens.json");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).expect("the test has write access");
    let (code, _, output) = run_quorate(&[&replica[..], &tls, &["--tokens", &tokens]].concat());
    assert!(
        code == Some(78) && output.contains("others can read ") && output.contains("server.key"),
        "{code:?} {output}"
    );
}

#[test]
fn a_publicly_bound_replica_is_queried_with_tls_and_a_token() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let TlsFiles { certificate, key } = copy_certificate(directory.path(), "local");
    let reader = create_token_file(directory.path(), "reader", &[TokenScope::Read]).display().to_string();
    let policy = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/policies/airflow.toml");
    let (code, _, output) =
        run_quorate(&["init", "--dir", &path("cluster"), "--policy", &policy.display().to_string()]);
    assert_eq!(code, Some(0), "{output}");
    let port = free_ports(1);
    let mut replica = quorate_command(&["run", "--config", &path("cluster/replicas/r0/replica.toml")])
        .args(["--http", &format!("0.0.0.0:{port}"), "--listen", "127.0.0.1:0"])
        .args(["--tokens", &path("tokens.json")])
        .arg("--tls-certificate")
        .arg(&certificate)
        .arg("--tls-key")
        .arg(&key)
        .env(EXIT_WITH_PARENT_ENV, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(fs::File::create(path("log")).expect("the directory is writable"))
        .spawn()
        .expect("the binary starts");
    let (address, ca) = (format!("https://localhost:{port}"), tls_file("ca.pem").display().to_string());
    let status = ["status", "--replica", &address, "--ca", &ca];
    let with_token = [&status[..], &["--token-file", &reader]].concat();
    // A lone replica has no quorum, so `status` exits with code 3. That counts as a response.
    let answered = (0..WAIT_TIMEOUT.as_secs()).any(|_| {
        let answered = run_quorate(&with_token).0 == Some(3);
        if !answered {
            // Sleep between polls while the replica starts.
            std::thread::sleep(Duration::from_secs(1));
        }
        answered
    });
    let (code, reported, _) = run_quorate(&status);
    let (distrusted, why, _) = run_quorate(&["status", "--replica", &address, "--token-file", &reader]);
    drop(replica.stdin.take());
    let ended = replica.wait().expect("the child process can be awaited");
    let log = fs::read_to_string(path("log")).unwrap_or_default();
    assert!(answered, "{log}");
    assert!(ended.success(), "{log}");
    assert!(
        code == Some(1) && reported.contains("401") && reported.contains("scope read or operator"),
        "{reported}"
    );
    assert!(distrusted == Some(1) && why.contains("is not trusted: "), "{why}");
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_exactly_but_its_name_and_dates_count() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let script = "for name in good other wrong-name; do
            address=127.0.0.1; [ $name != wrong-name ] || address=127.0.0.2
            openssl req -x509 -newkey ed25519 -nodes -keyout $name.key -out $name.pem -subj /CN=engine -addext subjectAltName=IP:$address
        done
        cp good.key expired.key; openssl x509 -in good.pem -signkey good.key -days -1 -out expired.pem";
    let made = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory.path())
        .output()
        .expect("the shell runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let file = |name: &str, extension| directory.path().join(name).with_extension(extension);
    for (served, trusted, problem) in [
        ("good", "good", None),
        ("good", "other", Some("pass exactly that certificate")),
        ("wrong-name", "wrong-name", Some("subjectAltName")),
        ("expired", "expired", Some("renew the certificate")),
    ] {
        let tls = Tls::start(TlsFiles { certificate: file(served, "pem"), key: file(served, "key") });
        let server =
            HttpTestServer::start(ServerLimits::default(), Some(tls.expect("the files are valid"))).await;
        let settings = ClientSettings { ca: Some(file(trusted, "pem")), ..ClientSettings::default() };
        let limits = quorate_runtime::http::client::ResponseLimits { timeout: WAIT_TIMEOUT, body_bytes: 100 };
        let client = HttpClient::from_settings(&settings).expect("the file is valid");
        let error =
            client.get(&format!("https://{}/", server.address), limits).await.err().map(|it| it.to_string());
        assert!(
            error
                .as_ref()
                .zip(problem)
                .map_or(error.is_none() && problem.is_none(), |(error, problem)| error.contains(problem)),
            "{served}: {error:?}"
        );
    }
}
