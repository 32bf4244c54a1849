//! Tests of cycle traces against a real OTLP decoder on a real socket.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use axum::{Router, body::Bytes, extract::State, http::StatusCode, routing::post};
use opentelemetry_proto::tonic::{
    collector::trace::v1::ExportTraceServiceRequest, common::v1::any_value::Value, trace::v1::Span,
};
use prost::Message as _;
use tokio::sync::mpsc;

use super::{CycleStage, CycleTracer, system_time, trace_id};
use crate::telemetry::export;
use quorate_types::{CycleNumber, Digest, UnixMillis};

/// Starts a collector on loopback, and returns its address and a channel of the decoded requests.
async fn start_collector() -> (String, mpsc::Receiver<ExportTraceServiceRequest>) {
    async fn receive_export(
        State(requests): State<mpsc::Sender<ExportTraceServiceRequest>>,
        body: Bytes,
    ) -> StatusCode {
        match ExportTraceServiceRequest::decode(body) {
            Ok(request) => {
                requests.send(request).await.expect("the test holds the receiver");
                StatusCode::OK
            }
            Err(_) => StatusCode::BAD_REQUEST,
        }
    }
    let (sender, receiver) = mpsc::channel(16);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let address = format!("http://{}", listener.local_addr().expect("it is bound"));
    let router = Router::new().route("/v1/traces", post(receive_export)).with_state(sender);
    tokio::spawn(async move { axum::serve(listener, router).await });
    (address, receiver)
}

/// Returns every span received, with the name of the process that sent it.
fn received_spans(requests: &mut mpsc::Receiver<ExportTraceServiceRequest>) -> Vec<(String, Span)> {
    let mut found = Vec::new();
    while let Ok(request) = requests.try_recv() {
        for group in request.resource_spans {
            let attributes = group.resource.expect("spans have a resource").attributes;
            let text = |name: &str| {
                let attribute = attributes.iter().find(|attribute| attribute.key == name);
                match attribute.and_then(|attribute| attribute.value.clone()).and_then(|value| value.value) {
                    Some(Value::StringValue(text)) => text,
                    other => panic!("{name} is {other:?}"),
                }
            };
            assert_eq!(text("service.name"), "quorate");
            let instance = text("service.instance.id");
            let spans = group.scope_spans.into_iter().flat_map(|scope| scope.spans);
            found.extend(spans.map(|span| (instance.clone(), span)));
        }
    }
    found
}

fn stage(name: &'static str, from_ms: u64, to_ms: u64) -> CycleStage {
    CycleStage::new(name, system_time(UnixMillis::new(from_ms)), system_time(UnixMillis::new(to_ms)))
}

#[tokio::test]
async fn all_processes_share_one_trace_per_cycle_with_no_orphan_spans() {
    let (address, mut requests) = start_collector().await;
    let (cluster, cycle) = (Digest::of(b"cluster"), CycleNumber::new(7));
    for instance in ["r0", "r1", "r2", "agent-pool"] {
        let exporter = export::start(&address, instance).expect("the address is valid");
        let tracer = CycleTracer::new(Some(exporter.clone()));
        let top = stage("cycle", 1_000, 1_400)
            .with_attribute("quorate.window", 12_i64)
            .with_child(stage("analyze", 1_100, 1_110).with_child(stage("threshold", 1_101, 1_102)))
            .with_child(stage("certify", 1_110, 1_400).with_failure("no quorum"));
        tracer.record(cluster, cycle, top);
        tracer.record(cluster, cycle, stage("receipt", 2_000, 2_001));
        tracer.record(cluster, CycleNumber::new(8), stage("cycle", 3_000, 3_001));
        exporter.shutdown().await;
    }

    let spans = received_spans(&mut requests);
    assert_eq!(spans.len(), 4 * 6);
    let mut traces: BTreeMap<Vec<u8>, Vec<&(String, Span)>> = BTreeMap::new();
    for span in &spans {
        traces.entry(span.1.trace_id.clone()).or_default().push(span);
    }
    assert_eq!(traces.len(), 2, "one trace per cycle");
    let of_the_cycle = &traces[trace_id(cluster, cycle).to_bytes().as_slice()];
    let instances: BTreeSet<_> = of_the_cycle.iter().map(|(instance, _)| instance.as_str()).collect();
    assert_eq!(instances.len(), 4, "all processes share the trace");
    let ids: BTreeSet<_> = of_the_cycle.iter().map(|(_, span)| span.span_id.clone()).collect();
    assert_eq!(ids.len(), 4 * 5, "all span IDs are unique");
    for (instance, span) in of_the_cycle {
        let is_top = ["cycle", "receipt"].contains(&span.name.as_str());
        assert_eq!(span.parent_span_id.is_empty(), is_top, "{instance} {}", span.name);
        assert!(is_top || ids.contains(&span.parent_span_id), "{instance} {} is an orphan", span.name);
    }
}

#[tokio::test]
async fn a_cycle_with_hundreds_of_plans_has_one_root_even_if_later_cycles_intervene() {
    let (address, mut requests) = start_collector().await;
    let exporter = export::start(&address, "r0").expect("the address is valid");
    let (tracer, cycle) = (CycleTracer::new(Some(exporter.clone())), CycleNumber::new(1));
    tracer.record_under_root(Digest::ZERO, cycle, vec![stage("observe", 10, 20), stage("decide", 20, 30)]);
    tracer.record_under_root(Digest::ZERO, CycleNumber::new(2), vec![stage("observe", 20, 40)]);
    for clone in vec![tracer; 500] {
        clone.record_under_root(Digest::ZERO, cycle, vec![stage("certify", 30, 50)]);
        clone.record_under_root(Digest::ZERO, cycle, vec![stage("log", 50, 60)]);
    }
    exporter.shutdown().await;

    let trace = trace_id(Digest::ZERO, cycle).to_bytes();
    let spans = received_spans(&mut requests).into_iter().map(|(_, span)| span);
    let (roots, children): (Vec<_>, Vec<_>) =
        spans.filter(|span| span.trace_id == trace).partition(|span| span.parent_span_id.is_empty());
    let [root] = roots.as_slice() else { panic!("{} roots", roots.len()) };
    assert_eq!((root.start_time_unix_nano, root.end_time_unix_nano), (10_000_000, 30_000_000));
    assert_eq!(children.iter().filter(|span| span.parent_span_id == root.span_id).count(), 1002);
}

#[tokio::test]
async fn a_span_keeps_its_times_attributes_and_failure() {
    let (address, mut requests) = start_collector().await;
    let exporter = export::start(&address, "r0").expect("the address is valid");
    let stage =
        stage("certify", 1_110, 1_400).with_attribute("quorate.signers", 3_i64).with_failure("no quorum");
    CycleTracer::new(Some(exporter.clone())).record(Digest::ZERO, CycleNumber::new(1), stage);
    exporter.shutdown().await;
    let spans = received_spans(&mut requests);
    let [(_, span)] = spans.as_slice() else { panic!("one span, not {spans:?}") };
    assert_eq!((span.start_time_unix_nano, span.end_time_unix_nano), (1_110_000_000, 1_400_000_000));
    assert_eq!(span.attributes[0].key, "quorate.signers");
    assert_eq!(span.status.as_ref().map(|status| status.message.as_str()), Some("no quorum"));
}

#[test]
fn a_trace_belongs_to_one_cycle_of_one_cluster() {
    let (a, b) = (Digest::of(b"a"), Digest::of(b"b"));
    assert_eq!(trace_id(a, CycleNumber::new(1)), trace_id(a, CycleNumber::new(1)));
    assert_ne!(trace_id(a, CycleNumber::new(1)), trace_id(a, CycleNumber::new(2)));
    assert_ne!(trace_id(a, CycleNumber::new(1)), trace_id(b, CycleNumber::new(1)));
}

#[test]
fn a_stage_never_ends_before_it_starts() {
    let later = SystemTime::UNIX_EPOCH + Duration::from_secs(1);
    let stage = CycleStage::new("stage", later, SystemTime::UNIX_EPOCH);
    assert_eq!((stage.start, stage.end), (later, later));
}

#[tokio::test]
async fn a_failing_collector_is_marked_down_and_does_not_block_recording() {
    // The collector responds with 404 on this path.
    let (address, _requests) = start_collector().await;
    let exporter = export::start(&format!("{address}/missing"), "r0").expect("the address is valid");
    let tracer = CycleTracer::new(Some(exporter.clone()));
    assert!(!exporter.circuit_breaker().is_down());
    // More spans than the queue holds. The export task shares this thread, so a `record` that waited would
    // deadlock.
    for cycle in 0..5_000 {
        tracer.record(Digest::ZERO, CycleNumber::new(cycle), stage("cycle", 1, 2));
    }
    let marked_down = tokio::time::timeout(Duration::from_secs(60), async {
        while !exporter.circuit_breaker().is_down() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(marked_down.await.is_ok(), "the failed export did not open the circuit breaker");
    exporter.shutdown().await;
}
