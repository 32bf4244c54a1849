//! The monitor stage: groups telemetry samples into series and summarizes them per window.
//!
//! [`Monitor::ingest`] assigns a [`Batch`] of points to series and windows, and [`Monitor::close`] summarizes
//! a window for the replica's report. The same samples give byte-identical summaries in any order and
//! batching. `quorate-ingest` receives and decodes requests.
//!
//! Each source that a policy or token names has a dedicated partition with its own quotas, and all other
//! sources use one shared partition. Data sent to one partition never affects another. From rules 2 on, a
//! partition stores samples only for the series that policies and targets select (`selection_tracker`), and
//! only lists the rest (`unselected`).
//!
//! A source without samples counts as silent only if no data was lost. `coverage` decides that from the
//! causes defined in `loss`. `recent_losses` remembers them for as long as a value lasts.
//!
//! `streams` combines the senders of a series, and `before_rules_4` has what earlier rules do instead. `series` defines
//! which attributes are excluded from a series' identity. This crate only summarizes data and makes no control
//! decisions.

mod aliases;
mod before_rules_4;
mod capacity;
mod catalog;
mod classic;
mod coverage;
mod crashes;
pub mod delivery;
mod gaps;
pub mod heartbeat;
mod intake;
mod liveness;
mod loss;
mod origins;
mod overflow;
mod partition;
mod point;
mod policy_reads;
mod quota;
mod reason;
mod recent_losses;
mod samples;
mod selection_tracker;
mod senders;
mod series;
mod streams;
mod tally;
mod unselected;
mod windows;

#[cfg(test)]
mod tests;

pub use catalog::{Catalog, MissingValueDiagnosis, explain_undecidable_threshold};
pub use coverage::IncompleteData;
pub use intake::{
    AlreadyClosed, IngestOutcome, MAX_SUMMARY_BYTES, Monitor, MonitorParameters, SAMPLES_PER_STREAM,
    UnseenSources, WindowResult,
};
pub use loss::LossCause;
pub use origins::{Origins, RequestOrigin};
pub use point::{
    Amount, Batch, BatchPoint, LINEAGE_SOURCE, MAX_BATCH_BYTES, MAX_POINTS, MetricKind, MetricSample,
    RefusalCounts, RefusalExample, RefusalExamples, RefusedBySource, SampleValue, Temporality, UnixNanos,
};
pub use quota::{OverQuota, QuotaLossesBySource};
pub use reason::RefusalReason;
pub use series::{
    MAX_IDENTITY_BYTES, MAX_SERIES_PER_SOURCE, MAX_SOURCES, PROCESS_ATTRIBUTES, SERIES_IDLE_TIMEOUT,
    is_process_attribute,
};
pub use streams::quota::MAX_STREAMS;
pub use tally::{IngestTally, SourceCounts};
pub use unselected::UnselectedSeries;
pub use windows::{MAX_DELTAS_PER_SERIES, MAX_OPEN_WINDOWS, PartitionLimits};
#[doc(hidden)]
pub use {
    classic::HistogramScrape,
    policy_reads::PolicyReads,
    senders::{INSTANCE_LABEL, PointContext, PointRole, SCRAPE_METRIC, SenderId},
};
