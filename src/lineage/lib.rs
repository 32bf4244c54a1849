//! Detects races and deadlocks between workflows from OpenLineage events.
//!
//! This crate reads no clock and no file, and does not depend on reports or policies. `spec/lineage.md`
//! describes the detection rules. Invariants: the findings depend on the set of events, not on their order,
//! and no SQL text is retained after decoding.
//!
//! | module | purpose |
//! |---|---|
//! | `json`, `decode`, `event` | extract the relevant fields from a request body |
//! | `names`, `links` | give each data set one canonical name |
//! | `sql`, `statements`, `subset`, `rows` | determine which tables and rows a statement reads or writes |
//! | `run`, `order` | determine when each run ran, and which runs the task graph orders |
//! | `access`, `races` | find conflicting accesses by concurrent runs |
//! | `deadlocks` | find deadlocks between tasks and pool slots |
//! | `locks` | check happens-before over a program's own locks and accesses |
//! | `lost`, `unknown` | replace rejected events; find data sets on which a race may have been missed |
//! | `hazard`, `flaws` | describe findings and data quality problems in the events |
//! | `offline`; `inbox`, `live` | analyze a whole recording; analyze a stream by window, in bounded memory |

mod access;
mod aliases;
mod deadlocks;
mod decode;
mod event;
mod flaws;
mod hazard;
mod inbox;
mod json;
mod links;
mod live;
mod locks;
mod lost;
mod names;
mod offline;
mod order;
mod races;
mod rows;
mod run;
mod sql;
mod statements;
mod subset;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod unknown;

pub use decode::{BadBody, BadEvent, Rejection, RejectionCause, decode, decode_with_version};
pub use event::{Dataset, LineageEvent};
pub use flaws::{Flaw, FlawCount, Flaws};
pub use hazard::{Confidence, Hazard, HazardKind, HazardRun, TimelineEntry, run_letter};
pub use inbox::{EventInbox, EventTimeError, SeenEvents};
pub use live::{Gauge, LineageMeasurement, PROCESSING_DELAY, Tracker, TrackerHistory, UNKNOWN_METRIC};
pub use lost::LossSummary;
pub use names::copy_gauges_to_alternate_names;
pub use offline::{RecordingAnalysis, analyze_recording};

/// The version of the cluster's rules, which determines the names and values of series. All replicas must use
/// the same version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RulesVersion {
    /// Rules version 2.
    Two,
    /// Rules version 3. Offline analysis of recordings uses this version.
    #[default]
    Three,
    /// Rules version 4.
    Four,
}
