//! Exports the program's `tracing` spans for work outside the control cycle, such as startup, storing a block
//! or handling a receipt.
//!
//! These spans form separate traces. The trace of a control cycle is built in [`super::cycle_trace`].
//! Invariant: they use the same queue as all other spans, so recording one never blocks.

use opentelemetry::{Context, trace::TracerProvider as _};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{SdkTracerProvider, Span, SpanData, SpanProcessor},
};
use std::time::Duration;
use tracing::{Subscriber, level_filters::LevelFilter};
use tracing_subscriber::{Layer, filter::Targets, registry::LookupSpan};

use super::export::TraceExporter;

/// The `tracing` target whose spans are exported. It matches this program's own spans, but not those of its
/// libraries.
const EXPORTED_TRACING_TARGET: &str = "quorate";

/// Returns the layer that exports this program's `tracing` spans.
pub(super) fn span_export_layer<S>(exporter: &TraceExporter) -> impl Layer<S>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
{
    let provider =
        SdkTracerProvider::builder().with_span_processor(SharedQueueProcessor(exporter.clone())).build();
    tracing_opentelemetry::layer()
        .with_tracer(provider.tracer(EXPORTED_TRACING_TARGET))
        .with_location(false)
        .with_threads(false)
        .with_filter(Targets::new().with_target(EXPORTED_TRACING_TARGET, LevelFilter::INFO))
}

/// A span processor that forwards to the shared export queue. The queue outlives the provider that owns this
/// processor.
#[derive(Debug)]
struct SharedQueueProcessor(TraceExporter);

impl SpanProcessor for SharedQueueProcessor {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        self.0.enqueue_span(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }

    fn set_resource(&mut self, _: &Resource) {}
}
