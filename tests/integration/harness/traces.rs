//! A mock trace collector. It receives spans from the cluster's processes over OTLP/HTTP and decodes them
//! with OpenTelemetry's protobuf definitions.
//!
//! Invariant: a body that fails to decode is counted, so that a test can detect it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use axum::{Router, body::Bytes, extract::State, http::StatusCode, routing::post};
use opentelemetry_proto::tonic::{
    collector::trace::v1::ExportTraceServiceRequest, common::v1::any_value::Value, resource::v1::Resource,
};
use prost::Message as _;

/// A span received by the collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedSpan {
    pub(crate) instance: String,
    pub(crate) trace: Vec<u8>,
    pub(crate) span: Vec<u8>,
    /// The ID of the parent span. Empty for a root span.
    pub(crate) parent: Vec<u8>,
    pub(crate) name: String,
}

#[derive(Debug, Default)]
struct CollectedSpans {
    spans: Vec<ReceivedSpan>,
    malformed: usize,
}

/// A running collector.
#[derive(Debug)]
pub(crate) struct MockTraceCollector {
    collected: Arc<Mutex<CollectedSpans>>,
    address: SocketAddr,
    _runtime: tokio::runtime::Runtime,
}

impl MockTraceCollector {
    /// Listens on a free port.
    pub(crate) fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime can be made");
        let collected = Arc::new(Mutex::new(CollectedSpans::default()));
        let router =
            Router::new().route("/v1/traces", post(receive_spans)).with_state(Arc::clone(&collected));
        let listener = runtime.block_on(tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let listener = listener.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { collected, address, _runtime: runtime }
    }

    /// Returns the URL to which processes post traces.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the span names in a trace, grouped by service instance.
    pub(crate) fn span_names_by_instance(&self, trace: &[u8]) -> BTreeMap<String, BTreeSet<String>> {
        let mut instances: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for span in lock(&self.collected).spans.iter().filter(|span| span.trace == trace) {
            instances.entry(span.instance.clone()).or_default().insert(span.name.clone());
        }
        instances
    }

    /// Returns all spans whose parent was not received in the same trace.
    pub(crate) fn orphan_spans(&self) -> Vec<ReceivedSpan> {
        let taken = lock(&self.collected);
        let known: BTreeSet<_> = taken.spans.iter().map(|span| (&span.trace, &span.span)).collect();
        let has_no_parent =
            |span: &&ReceivedSpan| !span.parent.is_empty() && !known.contains(&(&span.trace, &span.parent));
        taken.spans.iter().filter(has_no_parent).cloned().collect()
    }

    /// Returns the number of bodies that failed to decode.
    pub(crate) fn malformed_body_count(&self) -> usize {
        lock(&self.collected).malformed
    }
}

fn lock(taken: &Mutex<CollectedSpans>) -> MutexGuard<'_, CollectedSpans> {
    taken.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn receive_spans(State(taken): State<Arc<Mutex<CollectedSpans>>>, body: Bytes) -> StatusCode {
    let mut taken = lock(&taken);
    let Ok(request) = ExportTraceServiceRequest::decode(body) else {
        taken.malformed += 1;
        return StatusCode::BAD_REQUEST;
    };
    for of_resource in request.resource_spans {
        let instance = service_instance_id(of_resource.resource.as_ref());
        for span in of_resource.scope_spans.into_iter().flat_map(|of_scope| of_scope.spans) {
            taken.spans.push(ReceivedSpan {
                instance: instance.clone(),
                trace: span.trace_id,
                span: span.span_id,
                parent: span.parent_span_id,
                name: span.name,
            });
        }
    }
    StatusCode::OK
}

fn service_instance_id(resource: Option<&Resource>) -> String {
    let attributes = resource.map_or(&[][..], |resource| &resource.attributes);
    let named = attributes.iter().find(|attribute| attribute.key == "service.instance.id");
    match named.and_then(|attribute| attribute.value.as_ref()?.value.as_ref()) {
        Some(Value::StringValue(name)) => name.clone(),
        _ => String::new(),
    }
}
