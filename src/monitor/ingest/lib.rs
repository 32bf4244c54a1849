//! Telemetry ingest: the HTTP endpoint, a decoder for each format, and the task that owns the monitor.
//!
//! [`endpoint`] receives a request, [`form`] selects its decoder, and [`task`] passes the decoded batch to
//! the monitor. [`telemetry_log`] keeps recent requests for the next monitor, and [`recording`] reads requests that were saved earlier. This crate does not analyze the
//! telemetry.

mod aliases;
pub mod body;
mod dropped;
pub mod endpoint;
pub mod form;
pub mod lineage;
pub mod origins;
pub mod otlp;
pub mod permits;
mod plain_json;
pub mod recording;
pub mod relays;
mod remote_write;
pub mod task;
pub mod telemetry_log;
pub mod totals;
