//! Exports finished spans to a collector in batches, over OTLP/HTTP with protobuf.
//!
//! Invariant: recording a span never blocks. If the queue is full, the span is dropped.

use std::{path::PathBuf, sync::Arc, time::Duration};

use axum::http::Uri;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    runtime,
    trace::{
        BatchConfigBuilder, SpanData, SpanExporter, SpanProcessor as _,
        span_processor_with_async_runtime::BatchSpanProcessor,
    },
};

use super::resource;
use crate::{
    circuit_breaker::CircuitBreakerLimits,
    dependencies::SharedCircuitBreaker,
    http::client::{ClientSettingsError, https_connector},
};
use quorate_types::Millis;

const LOG_TARGET: &str = "quorate::process::telemetry::export";

/// The retry backoff for a collector that is down. Spans exported during the backoff are dropped, as they
/// would be if the queue were full.
const COLLECTOR_BACKOFF: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::from_secs(1),
    longest: Millis::from_secs(15),
    longest_asked: Millis::from_secs(15),
};

/// The capacity of the span queue. Spans are dropped when it is full, so a slow collector cannot
/// exhaust memory.
const MAX_QUEUED_SPANS: usize = 2048;

/// The maximum batch size: a quarter of the queue, so that a slow collector receives a few large requests.
const MAX_BATCH_SPANS: usize = 512;

/// The interval between exports, short enough that a cycle appears in the collector soon after it finishes.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for one export request. It is shorter than the batch processor's timeout, so that this module
/// sees the failure and logs it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum time to flush spans at shutdown, so that a slow collector cannot keep the process running.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The standard variables that name the CA file of an HTTPS collector. The first one that is set applies.
const CA_FILE_VARIABLES: [&str; 2] =
    ["OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE"];

#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    #[error(
        "the trace collector {address:?} is not of the form http://host:port[/path] or https://host:port[/path]"
    )]
    Address { address: String },
    /// The CA file for an HTTPS collector is unreadable or invalid.
    #[error("cannot use the trace collector's CA file, which {variable} names")]
    Certificate {
        variable: &'static str,
        #[source]
        source: ClientSettingsError,
    },
    #[error("the trace exporter cannot be set up")]
    Exporter(#[source] opentelemetry_otlp::ExporterBuildError),
}

/// A handle to the queue of finished spans.
#[derive(Clone, Debug)]
pub(super) struct TraceExporter {
    processor: Arc<BatchSpanProcessor<runtime::Tokio>>,
    breaker: SharedCircuitBreaker,
}

/// Starts the task that exports spans.
pub(super) fn start(collector: &str, instance: &str) -> Result<TraceExporter, TracesError> {
    let endpoint = collector_endpoint(collector)?;
    let mut builder = opentelemetry_otlp::SpanExporter::builder().with_http();
    // An HTTPS collector needs a client with this program's CA and proxy settings.
    if endpoint.parse::<Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https")) {
        let (variable, ca) = ca_file_from_environment().unzip();
        let connector = https_connector(ca.as_deref())
            .map_err(|source| TracesError::Certificate { variable: variable.unwrap_or_default(), source })?;
        builder = builder.with_http_client(HyperClient::new(connector, REQUEST_TIMEOUT, None));
    }
    let exporter = builder
        .with_endpoint(endpoint)
        .with_protocol(Protocol::HttpBinary)
        .with_timeout(REQUEST_TIMEOUT)
        .build()
        .map_err(TracesError::Exporter)?;
    let limits = BatchConfigBuilder::default()
        .with_max_queue_size(MAX_QUEUED_SPANS)
        .with_max_export_batch_size(MAX_BATCH_SPANS)
        .with_scheduled_delay(EXPORT_INTERVAL)
        .with_max_export_timeout(EXPORT_TIMEOUT)
        .build();
    let breaker = SharedCircuitBreaker::new("traces", COLLECTOR_BACKOFF);
    let guarded_exporter =
        CircuitBreakingExporter { exporter, collector: collector.to_owned(), breaker: breaker.clone() };
    // Use the Tokio runtime. The default processor runs on a separate thread, where the HTTP client has no
    // reactor.
    let mut processor =
        BatchSpanProcessor::builder(guarded_exporter, runtime::Tokio).with_batch_config(limits).build();
    processor.set_resource(&resource::from_environment(instance));
    Ok(TraceExporter { processor: Arc::new(processor), breaker })
}

/// Returns the first of [`CA_FILE_VARIABLES`] that is set and not empty, with its value.
fn ca_file_from_environment() -> Option<(&'static str, PathBuf)> {
    for variable in CA_FILE_VARIABLES {
        if let Some(path) = std::env::var_os(variable)
            && !path.is_empty()
        {
            return Some((variable, path.into()));
        }
    }
    None
}

/// Validates the collector's address, and appends the standard OTLP traces path if it has no path.
pub(super) fn collector_endpoint(address: &str) -> Result<String, TracesError> {
    let refused = || TracesError::Address { address: address.to_owned() };
    let uri: Uri = address.parse().map_err(|_| refused())?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none_or(str::is_empty) {
        return Err(refused());
    }
    match uri.path() {
        "" | "/" => Ok(format!("{}/v1/traces", address.trim_end_matches('/'))),
        _ => Ok(address.to_owned()),
    }
}

impl TraceExporter {
    pub(super) const fn circuit_breaker(&self) -> &SharedCircuitBreaker {
        &self.breaker
    }

    /// Queues a finished span, or drops it when the queue is full.
    pub(super) fn enqueue_span(&self, span: SpanData) {
        self.processor.on_end(span);
    }

    /// Flushes the queue and stops the export task.
    pub(super) async fn shutdown(self) {
        // The processor's shutdown blocks the calling thread until the queue is flushed.
        let ended =
            tokio::task::spawn_blocking(move || self.processor.shutdown_with_timeout(SHUTDOWN_TIMEOUT));
        let Ok(joined) = tokio::time::timeout(SHUTDOWN_TIMEOUT, ended).await else {
            tracing::warn!(target: LOG_TARGET, "timed out exporting the remaining spans at shutdown");
            return;
        };
        let error = match joined {
            Ok(Ok(())) => return,
            Ok(Err(export_error)) => export_error.to_string(),
            Err(task_error) => task_error.to_string(),
        };
        tracing::warn!(target: LOG_TARGET, %error, "cannot export the remaining spans at shutdown");
    }
}

/// A span exporter behind a circuit breaker. It logs once when exports start to fail and once when they
/// recover.
#[derive(Debug)]
struct CircuitBreakingExporter<E> {
    exporter: E,
    collector: String,
    breaker: SharedCircuitBreaker,
}

impl<E: SpanExporter> SpanExporter for CircuitBreakingExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let was_down = self.breaker.is_down();
        // While the collector is in backoff, the batch is dropped.
        let Some(attempt) = self.breaker.try_start() else { return Ok(()) };
        let result = self.exporter.export(batch).await;
        if let Err(error) = &result {
            attempt.record_failure(error, None);
            // Log only the first failure of an outage.
            if !was_down {
                tracing::warn!(
                    target: LOG_TARGET, collector = self.collector, %error, "cannot export traces to the collector"
                );
            }
        } else {
            let has_recovered = attempt.record_success();
            if has_recovered {
                tracing::info!(
                    target: LOG_TARGET,
                    collector = self.collector,
                    "exporting traces to the collector has recovered"
                );
            }
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::collector_endpoint;

    #[test]
    fn a_collector_address_must_be_http_or_https_and_may_include_a_path() {
        for (address, expected) in [
            ("http://127.0.0.1:4318", Some("http://127.0.0.1:4318/v1/traces")),
            ("http://localhost:4318/", Some("http://localhost:4318/v1/traces")),
            ("http://collector:80/otlp/v1/traces", Some("http://collector:80/otlp/v1/traces")),
            ("https://collector:443", Some("https://collector:443/v1/traces")),
            ("grpc://collector:4317", None),
            ("127.0.0.1:4318", None),
            ("collector", None),
            ("", None),
        ] {
            assert_eq!(collector_endpoint(address).ok().as_deref(), expected, "{address}");
        }
    }
}
