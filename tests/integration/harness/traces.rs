//! A mock trace collector. It receives spans from the cluster's processes over OTLP/HTTP and decodes them
//! with OpenTelemetry's protobuf definitions.
//!
//! Invariant: a body that fails to decode is counted, so that a test can detect it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use axum::{Router, body::Bytes, extract::State, http::StatusCode, routing::post};
use opentelemetry_proto::tonic::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{KeyValue, any_value::Value},
};
use prost::Message as _;
use quorate_runtime::{
    durable::replace_private_file,
    http::server::{Server, Tls, TlsFiles},
};
use tokio::sync::watch;

/// A span received by the collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedSpan {
    pub(crate) instance: String,
    pub(crate) trace: Vec<u8>,
    pub(crate) span: Vec<u8>,
    /// The ID of the parent span. Empty for a root span.
    pub(crate) parent: Vec<u8>,
    pub(crate) name: String,
    /// The span's attributes that have string values.
    pub(crate) attributes: BTreeMap<String, String>,
    /// The attributes of the process that sent the span.
    pub(crate) resource: BTreeMap<String, String>,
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
    url: String,
    _stop: watch::Sender<bool>,
    _runtime: tokio::runtime::Runtime,
}

impl MockTraceCollector {
    /// Listens on a free port.
    pub(crate) fn start() -> Self {
        Self::listen(None)
    }

    /// Listens with TLS, using a certificate that `tests/data/tls/ca.pem` issued. The key is copied into
    /// `directory`, because the server requires that only its owner can read it.
    pub(crate) fn start_with_tls(directory: &Path) -> Self {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/tls");
        let files = TlsFiles { certificate: data.join("local.pem"), key: directory.join("collector.key") };
        let key = std::fs::read(data.join("local.key")).expect("the key is committed");
        replace_private_file(&files.key, &key).expect("the directory is writable");
        Self::listen(Some(files))
    }

    fn listen(tls: Option<TlsFiles>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime can be made");
        let collected = Arc::new(Mutex::new(CollectedSpans::default()));
        let router =
            Router::new().route("/v1/traces", post(receive_spans)).with_state(Arc::clone(&collected));
        let listener = runtime.block_on(tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let listener = listener.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let url = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let tls =
            tls.map(|files| runtime.block_on(async { Tls::start(files) }).expect("the files are valid"));
        let (stop, stopped) = watch::channel(false);
        runtime.spawn(Server { tls, ..Server::default() }.serve(listener, router, stopped));
        Self { collected, url, _stop: stop, _runtime: runtime }
    }

    /// Returns the URL to which processes post traces.
    pub(crate) fn url(&self) -> String {
        self.url.clone()
    }

    /// Returns the spans of a trace.
    pub(crate) fn spans(&self, trace: &[u8]) -> Vec<ReceivedSpan> {
        lock(&self.collected).spans.iter().filter(|span| span.trace == trace).cloned().collect()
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
        let resource = string_attributes(of_resource.resource.unwrap_or_default().attributes);
        for span in of_resource.scope_spans.into_iter().flat_map(|of_scope| of_scope.spans) {
            taken.spans.push(ReceivedSpan {
                instance: resource.get("service.instance.id").cloned().unwrap_or_default(),
                trace: span.trace_id,
                span: span.span_id,
                parent: span.parent_span_id,
                name: span.name,
                attributes: string_attributes(span.attributes),
                resource: resource.clone(),
            });
        }
    }
    StatusCode::OK
}

fn string_attributes(attributes: Vec<KeyValue>) -> BTreeMap<String, String> {
    let as_text = |attribute: KeyValue| {
        let Value::StringValue(text) = attribute.value?.value? else { return None };
        Some((attribute.key, text))
    };
    attributes.into_iter().filter_map(as_text).collect()
}
