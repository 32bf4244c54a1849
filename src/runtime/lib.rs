//! Shared infrastructure for long-running processes: the clock, durable files, signals, logs, traces, HTTP,
//! and error reporting for configuration files.
//!
//! Invariant: only this crate reads the wall clock.

mod aliases;
pub mod causes;
pub mod circuit_breaker;
pub mod clock;
pub mod config_file;
pub mod dependencies;
pub mod durable;
pub mod http;
pub mod lifecycle;
pub mod prometheus;
pub mod secret_file;
pub mod telemetry;
pub mod text_file;
