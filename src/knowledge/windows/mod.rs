//! Agreed telemetry: which series are reported, how reports are merged into a window, and the snapshot on
//! which decisions are based.

pub(crate) mod combined;
pub mod merge;
pub(crate) mod observation;
pub(crate) mod query;
pub(crate) mod report;
pub mod restraints;
pub mod selection;
pub mod snapshot;
pub mod uneven_telemetry;
