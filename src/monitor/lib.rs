//! Monitor: samples become series, and series become summaries of windows.
//!
//! [`Monitor::ingest`] sorts a [`Batch`] of points into series and windows, and [`Monitor::close`] sums up a window for the replica's
//! report. The same samples, in any order and batching, give byte-identical summaries. `quorate-ingest` receives and decodes requests.
//!
//! Each source that policies or tokens name has a `share` of its own, and all others have one together: what one posts changes
//! nothing of what another gives. From rules 2 on a share keeps samples only of the series that policies and targets name
//! (`selecting`), and lists the others (`unselected`).
//!
//! A lack of samples is silence only if nothing was lost: `coverage` decides that, from the kinds of `loss`. A series that exports in
//! other windows is not missing either: `awaited` lists those.
//!
//! The counting rule is in `streams`, what is not part of a series' identity in `series`, and both in words
//! in `docs/telemetry.md`. Nothing here decides anything about what it sees.

mod alive;
mod awaited;
mod catalog;
mod coverage;
pub mod delivery;
mod gaps;
pub mod heartbeat;
mod intake;
mod loss;
mod origins;
mod point;
mod quota;
mod reason;
mod room;
mod samples;
mod selecting;
mod series;
mod share;
mod streams;
mod tally;
mod unselected;
mod windows;

#[cfg(test)]
mod tests;

pub use catalog::{Arrival, Catalog, undecidable};
pub use coverage::Incomplete;
pub use intake::{
    AlreadyClosed, Closed, Ingested, MAX_SUMMARY_BYTES, Monitor, MonitorParameters, SAMPLES_PER_STREAM,
    Unseen,
};
pub use loss::Loss;
pub use origins::{Client, Origins};
// The name by which released programs know it.
pub use point::{
    Amount, Batch, Example, Examples, LINEAGE_SOURCE, MAX_BATCH_BYTES, MAX_POINTS, Measure, MetricKind,
    Point, Refused, RefusedBySource, Sample, Temporality, UnixNanos,
};
pub use quota::{OverQuota, OverQuotas};
pub use reason::Reason;
pub use series::{
    MAX_IDENTITY_BYTES, MAX_SERIES_PER_SOURCE, MAX_SOURCES, PROCESS_ATTRIBUTES, SERIES_IDLE, names_a_process,
};
pub use streams::MAX_STREAMS;
pub use tally::{SourceCounts, Tally};
pub use unselected::UnselectedSeries;
pub use windows::{MAX_DELTAS_PER_SERIES, MAX_OPEN_WINDOWS, ShareLimits};
