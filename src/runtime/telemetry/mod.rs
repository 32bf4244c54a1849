//! This process's own telemetry: logs on standard error, and traces of control cycles over OTLP/HTTP.
//!
//! Metrics are served separately at `/metrics` by `quorate_replica::observability::metrics`. The control loop
//! never depends on telemetry: a full queue or an unreachable collector loses spans but does not block
//! progress. Invariant: the parent of every exported span is exported by the same process.

mod cycle_trace;
mod export;
mod logs;
mod resource;
mod setup;
mod work_spans;

pub use cycle_trace::{CycleStage, CycleTracer, system_time, trace_id};
pub use export::TracesError;
pub use logs::{LogFormat, LogsError};
pub use setup::{TelemetryConfig, TelemetryError, TelemetryHandle, check_collector, init};
