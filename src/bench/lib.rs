//! Benchmarks that measure quorate's production components on this machine.
//!
//! They only report results. They have no pass or fail thresholds, and no test depends on their numbers.
//! Invariant: the measured code is the code that replicas run, and it runs in separate processes wherever CPU
//! time is measured.

mod aliases;
pub mod circuit_breaker;
pub mod consensus;
pub mod cycle;
pub mod detectors;
pub mod evidence;
pub mod fixed_rate;
pub mod fleet;
pub mod footprint;
mod grpc_client;
pub mod history;
pub mod ingest;
pub mod lineage;
mod process;
mod quantiles;
mod random;
mod temp_dir;

pub use process::{ProcessUsage, UsageError};
pub use quantiles::{Durations, Quantiles};
pub use temp_dir::{BenchTempDir, BenchTempDirError};
