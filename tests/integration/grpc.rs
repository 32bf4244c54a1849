//! Tests OTLP/gRPC over real sockets: the translation of calls, and the limits on HTTP/2 connections.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, Request, StatusCode},
    routing::post,
};
use h2::client::SendRequest;
use opentelemetry_proto::tonic::{
    collector::metrics::v1::{ExportMetricsServiceRequest, ExportMetricsServiceResponse},
    metrics::v1::{Gauge, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, metric::Data},
};
use prost::Message as _;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
    time::timeout,
};

use crate::harness::cluster::{ClusterOptions, DevTestCluster};
use quorate_api::{
    listener::{ApiListener, ListenerConfig},
    tokens::TokenScope,
};
use quorate_runtime::http::server::{
    HttpCounters, Server, ServerLimits, TerminationReason, bounds::MAX_STREAMS, listen,
};

const EXPORT: &str = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a server that echoes a body, unless the header `respond-with` names another status.
async fn start(bounds: ServerLimits) -> (SocketAddr, Arc<HttpCounters>, watch::Sender<bool>) {
    let echo = async |headers: HeaderMap, body: Bytes| {
        let status = headers
            .get("respond-with")
            .map_or(StatusCode::OK, |it| StatusCode::from_bytes(it.as_bytes()).expect("a status"));
        let encoding = headers.get("content-encoding").map_or(&[][..], |it| it.as_bytes());
        (status, [("retry-after", "30")], [encoding, &body].concat())
    };
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
    let (address, (stop, stopping)) = (listener.local_addr().expect("it is bound"), watch::channel(false));
    let server = Server { bounds, ..Server::default() };
    let counters = Arc::clone(&server.counters);
    tokio::spawn(server.serve(listener, Router::new().route("/v1/metrics", post(echo)), stopping));
    (address, counters, stop)
}

async fn connect(address: SocketAddr) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(address).await.expect("the server listens");
    let (client, connection) = h2::client::handshake(stream).await.expect("the server speaks HTTP/2");
    tokio::spawn(connection);
    client
}

fn frame(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag], &u32::try_from(message.len()).expect("a small message").to_be_bytes()[..], message].concat()
}

/// Sends the chunks of one call, and returns the response's headers and trailers, and its body. An empty chunk
/// ends the call.
async fn call(
    client: &SendRequest<Bytes>,
    path: &str,
    headers: &[(&str, &str)],
    chunks: &[&[u8]],
) -> (HeaderMap, Vec<u8>) {
    let request = Request::post(format!("http://test{path}")).header("content-type", "application/grpc");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let mut client = client.clone().ready().await.expect("the connection is open");
    let (response, mut stream) =
        client.send_request(request.body(()).expect("a valid request"), false).expect("a stream");
    for chunk in chunks {
        stream.send_data(Bytes::copy_from_slice(chunk), chunk.is_empty()).expect("the stream is open");
    }
    let (mut head, mut body) = response.await.expect("a response").into_parts();
    head.headers.insert("status", head.status.as_u16().into());
    let mut message = Vec::new();
    while let Some(Ok(data)) = body.data().await {
        message.extend(data);
    }
    head.headers.extend(body.trailers().await.ok().flatten().unwrap_or_default());
    (head.headers, message)
}

#[tokio::test]
async fn a_call_is_translated_to_a_request_and_its_response_back() {
    let (address, _, _stop) = start(ServerLimits::default()).await;
    let (client, whole) = (connect(address).await, frame(0, b"points"));
    let gzip = [("grpc-encoding", "gzip")];
    let (metadata, body) = call(&client, EXPORT, &gzip, &[&whole[..2], &whole[2..7], &whole[7..], b""]).await;
    assert_eq!((metadata["grpc-status"].as_bytes(), &body), (&b"0"[..], &whole));
    assert_eq!(call(&client, EXPORT, &gzip, &[&frame(1, b"!"), b""]).await.1, frame(0, b"gzip!"));

    for (status, code) in [("401", "16"), ("403", "7"), ("422", "3"), ("429", "8"), ("503", "14")] {
        let (metadata, body) = call(&client, EXPORT, &[("respond-with", status)], &[&whole, b""]).await;
        assert!(metadata["grpc-status"] == code && body.is_empty(), "{status}: {metadata:?}");
        assert_eq!(metadata["google.rpc.retryinfo-bin"], "CgIIHg", "30 s");
    }
    let invalid: [&[u8]; 5] = [&whole[..3], &whole[..8], &whole.repeat(2), &frame(2, b""), b"\0\x7f\0\0\0"];
    for body in invalid {
        assert_eq!(call(&client, EXPORT, &[], &[body, b""]).await.0["grpc-status"], "3", "{body:?}");
    }
    assert_eq!(call(&client, "/v1/metrics", &[], &[&whole, b""]).await.0["grpc-status"], "12");
    assert_eq!(client.current_max_send_streams(), MAX_STREAMS as usize);
}

#[tokio::test]
async fn slow_clients_and_large_headers_are_cut_off() {
    let (address, counters, _stop) =
        start(ServerLimits { body_stall: SHORT_TIMEOUT, ..ServerLimits::default() }).await;
    let (client, whole) = (connect(address).await, frame(0, b"points"));
    for sent in [2, 7] {
        assert_eq!(call(&client, EXPORT, &[], &[&whole[..sent]]).await.0["grpc-status"], "4");
    }
    assert_eq!(counters.terminations(TerminationReason::BodyStalled), 2);
    for headers in [vec![("x", "y"); 65], vec![("x", &*"y".repeat(40_000))]] {
        assert_eq!(call(&client, EXPORT, &headers, &[]).await.0["status"], "431");
    }

    let (address, counters, _stop) =
        start(ServerLimits { header: SHORT_TIMEOUT, ..ServerLimits::default() }).await;
    let mut silent = TcpStream::connect(address).await.expect("the server listens");
    silent.write_all(PREFACE).await.expect("the server reads");
    assert!(
        timeout(WAIT_TIMEOUT, silent.read_to_end(&mut Vec::new())).await.is_ok(),
        "the connection is closed"
    );
    assert_eq!(counters.terminations(TerminationReason::HeaderTimeout), 1);

    let (address, counters, _stop) =
        start(ServerLimits { idle: SHORT_TIMEOUT, ..ServerLimits::default() }).await;
    let client = connect(address).await;
    call(&client, EXPORT, &[], &[&whole, b""]).await;
    let closed = async {
        while counters.open_connections() > 0 {
            tokio::time::sleep(SHORT_TIMEOUT).await;
        }
    };
    timeout(WAIT_TIMEOUT, closed).await.expect("the idle connection is closed");
    assert_eq!(counters.terminations(TerminationReason::IdleTimeout), 1);
}

#[tokio::test]
async fn a_flood_of_reset_streams_closes_the_connection() {
    let (address, counters, _stop) = start(ServerLimits::default()).await;
    let mut flood = PREFACE.to_vec();
    for stream in (1_u32..1000).step_by(2).map(u32::to_be_bytes) {
        // HEADERS with `POST http /` from the static table, then RST_STREAM with CANCEL.
        flood.extend(
            [&[0, 0, 3, 1, 4][..], &stream, &[0x83, 0x86, 0x84], &[0, 0, 4, 3, 0], &stream, &[0, 0, 0, 8]]
                .concat(),
        );
    }
    let mut client = TcpStream::connect(address).await.expect("the server listens");
    client.write_all(&flood).await.expect("the server reads");
    let counted = async {
        while counters.terminations(TerminationReason::Malformed) == 0 {
            tokio::time::sleep(SHORT_TIMEOUT).await;
        }
    };
    timeout(WAIT_TIMEOUT, counted).await.expect("the connection is closed");
}

#[tokio::test]
async fn a_call_needs_a_token_with_the_ingest_scope() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let bearer = |name, scope| {
        let token = std::fs::read_to_string(crate::http::create_token_file(directory.path(), name, &[scope]));
        format!("Bearer {}", token.expect("it was written"))
    };
    let rows = [
        ("Bearer guess".to_owned(), "16"),
        (bearer("reader", TokenScope::Read), "7"),
        (bearer("engine", TokenScope::Ingest), "0"),
    ];
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
    let (address, (_stop, stopping)) = (listener.local_addr().expect("it is bound"), watch::channel(false));
    let config = ListenerConfig { tls: None, tokens: Some(directory.path().join("tokens.json")) };
    let api = ApiListener::open(&config, address).expect("the token list is valid");
    tokio::spawn(api.serve(
        listener,
        Router::new().route("/v1/metrics", post(async |body: Bytes| body)),
        stopping,
    ));
    let client = connect(address).await;
    for (token, code) in rows {
        let (metadata, _) =
            call(&client, EXPORT, &[("authorization", &token)], &[&frame(0, b"points"), b""]).await;
        assert_eq!(metadata["grpc-status"], code);
    }
}

#[tokio::test]
async fn a_call_beyond_the_connection_limit_gets_a_retry_delay() {
    let (address, _, _stop) = start(ServerLimits { connections: 1, ..ServerLimits::default() }).await;
    let (first, whole) = (connect(address).await, frame(0, b"points"));
    assert_eq!(call(&first, EXPORT, &[], &[&whole, b""]).await.0["grpc-status"], "0");
    let (metadata, _) = call(&connect(address).await, EXPORT, &[], &[&whole, b""]).await;
    assert!(
        metadata["grpc-status"] == "8" && metadata.contains_key("google.rpc.retryinfo-bin"),
        "{metadata:?}"
    );
}

#[tokio::test]
async fn a_call_over_http_1_has_its_status_in_the_headers() {
    let (address, _, _stop) = start(ServerLimits::default()).await;
    let head = format!(
        "POST {EXPORT} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/grpc\r\ncontent-length: 11\r\n\r\n"
    );
    let (mut stream, mut response) =
        (TcpStream::connect(address).await.expect("the server listens"), String::new());
    stream.write_all(&[head.as_bytes(), &frame(0, b"points")].concat()).await.expect("the server reads");
    stream.read_to_string(&mut response).await.expect("the response is text");
    assert!(response.contains("grpc-status: 0") && response.contains("\u{6}points"), "{response}");
}

#[tokio::test]
async fn a_call_without_a_message_reaches_its_route_as_a_failed_body() {
    let (failed, mut has_failed) = watch::channel(false);
    let record = move |body: axum::body::Body| async move {
        failed.send_replace(axum::body::to_bytes(body, 99).await.is_err());
    };
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
    let (address, (_stop, stopping)) = (listener.local_addr().expect("it is bound"), watch::channel(false));
    tokio::spawn(Server::default().serve(
        listener,
        Router::new().route("/v1/metrics", post(record)),
        stopping,
    ));
    call(&connect(address).await, EXPORT, &[], &[b""]).await;
    assert!(timeout(WAIT_TIMEOUT, has_failed.wait_for(|it| *it)).await.is_ok());
}

#[test]
fn a_replica_reports_rejected_points_and_malformed_messages_over_grpc() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let gauge = Gauge { data_points: vec![NumberDataPoint::default()] };
    let metrics = vec![Metric { name: "m".to_owned(), data: Some(Data::Gauge(gauge)), ..Metric::default() }];
    let scope_metrics = vec![ScopeMetrics { metrics, ..ScopeMetrics::default() }];
    let request = ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics { scope_metrics, ..ResourceMetrics::default() }],
    };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let client = connect(cluster.http_address(0)).await;
        let (_, body) = call(&client, EXPORT, &[], &[&frame(0, &request.encode_to_vec()), b""]).await;
        let response = ExportMetricsServiceResponse::decode(&body[5..]).expect("a valid response");
        assert_eq!(response.partial_success.map(|it| it.rejected_data_points), Some(1));
        let (metadata, _) = call(&client, EXPORT, &[], &[&frame(0, b"\xff\xff"), b""]).await;
        assert!(
            metadata["grpc-status"] == "3" && metadata["grpc-message"] != "400 Bad Request",
            "{metadata:?}"
        );
    });
}
