//! Agreed telemetry: which series reports carry, how reports merge into a window, and the snapshot that decisions read.

pub mod merge;
pub(crate) mod report;
pub mod restraints;
pub mod selection;
pub mod snapshot;
pub mod uneven;
