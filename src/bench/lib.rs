//! Benchmarks that measure quorate's production components on this machine.
//!
//! They only report results. They have no pass or fail thresholds, and no test depends on their numbers.
//! Invariant: the measured code is the code that replicas run, and it runs in separate processes wherever CPU
//! time is measured.

pub mod consensus;
pub mod cycle;
pub mod detectors;
pub mod edges;
pub mod evidence;
pub mod fleet;
mod folder;
pub mod footprint;
pub mod history;
pub mod ingest;
pub mod lineage;
pub mod paced;
mod process;
mod quantiles;
mod random;

pub use folder::{FolderError, TemporaryFolder};
pub use process::{Usage, UsageError};
pub use quantiles::{Durations, Quantiles};
