//! Initialises telemetry at process startup and shuts it down at exit.

use super::{
    cycle_trace::CycleTracer,
    export::{self, TraceExporter, TracesError},
    logs::{self, LogFormat, LogsError},
    resource, work_spans,
};

/// The logging and tracing configuration of a process.
#[derive(Clone, Debug, Default)]
pub struct TelemetryConfig {
    pub log_format: LogFormat,
    /// The log filter, a list of `target=level`. Empty means `info`.
    pub log_filter: String,
    /// The address of the OTLP/HTTP trace collector, as `http://host:port` or `https://host:port`. The path
    /// defaults to `/v1/traces`. `None` disables tracing.
    pub otlp_traces: Option<String>,
    /// The name of the replica or agent, exported as `service.instance.id`.
    pub service_instance: String,
}

#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    #[error(transparent)]
    Logs(#[from] LogsError),
    #[error(transparent)]
    Traces(#[from] TracesError),
}

/// A handle to a process's running telemetry. Call [`Self::shutdown`] before exiting, or the spans of the
/// last second are lost.
#[derive(Debug)]
pub struct TelemetryHandle {
    exporter: Option<TraceExporter>,
}

/// Starts logging, and tracing if a collector is configured. Call this once, inside the tokio runtime.
///
/// # Errors
/// Returns [`TelemetryError`] if the log filter, or the collector's address or CA file, is invalid.
pub fn init(config: &TelemetryConfig) -> Result<TelemetryHandle, TelemetryError> {
    let exporter = match &config.otlp_traces {
        Some(collector) => Some(export::start(collector, &config.service_instance)?),
        None => None,
    };
    logs::start(config.log_format, &config.log_filter, exporter.as_ref().map(work_spans::span_export_layer))?;
    // The exporter has already read the attributes, but a warning can be logged only now.
    if exporter.is_some() {
        resource::warn_about_malformed_attributes();
    }
    Ok(TelemetryHandle { exporter })
}

/// Checks the URL of a trace collector without connecting to it.
///
/// # Errors
/// Returns the error with which [`init`] would refuse the URL.
pub fn check_collector(url: &str) -> Result<(), TelemetryError> {
    export::collector_endpoint(url)?;
    Ok(())
}

impl TelemetryHandle {
    /// Returns the handle that records control cycles. It discards them if tracing is off.
    #[must_use]
    pub fn tracer(&self) -> CycleTracer {
        CycleTracer::new(self.exporter.clone())
    }

    /// Flushes queued spans for a bounded time, then stops the exporter.
    pub async fn shutdown(self) {
        if let Some(exporter) = self.exporter {
            exporter.shutdown().await;
        }
    }
}
