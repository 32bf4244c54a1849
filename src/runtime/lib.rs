//! What every long-running process of this program needs: a clock, durable files, signals, logs and traces.
//!
//! It decides nothing of what the processes do. Invariant: only here is the wall clock read.

pub mod causes;
pub mod clock;
pub mod config_file;
pub mod durable;
pub mod edge;
pub mod edges;
pub mod http;
pub mod lifecycle;
pub mod secret_file;
pub mod telemetry;
