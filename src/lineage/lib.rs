//! Races and waiting circles between workflows, found in OpenLineage events.
//!
//! It reads no clock and no file, and knows nothing of reports or policies. `docs/hazards.md` has the rules in words.
//! Invariants: what is found depends on the set of events, not on their order, and no SQL text outlives decoding.
//!
//! | part | is |
//! |---|---|
//! | `json`, `decode`, `event` | from a body to the few facts that matter |
//! | `names`, `links` | one name for each data set |
//! | `sql`, `statements`, `subset`, `rows` | what statements do to which rows of which tables |
//! | `run`, `order` | when each run ran, and which runs the task graph orders |
//! | `access`, `races` | which accesses harm each other, and the runs that made them at the same time |
//! | `circles` | tasks and slots that wait for each other |
//! | `locks` | happens-before over a program's own locks and accesses |
//! | `lost`, `unknown` | placeholders for rejected events; the data sets on which a race may have been missed |
//! | `hazard`, `flaws` | what is found, and what is wrong with the events |
//! | `offline`; `inbox`, `live` | a whole recording at once; a stream, window by window, in bounded memory |

mod access;
mod circles;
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

pub use decode::{BadBody, BadEvent, Rejection, RejectionCause, decode, decode_by};
pub use event::{Dataset, Event};
pub use flaws::{Flaw, Flawed, Flaws};
pub use hazard::{Confidence, Hazard, HazardKind, Moment, Party};
pub use inbox::{Inbox, SeenEvents, Untimely};
pub use live::{Gauge, History, LAG, Measured, Tracker, UNKNOWN_METRIC};
pub use lost::LossSummary;
pub use names::respell;
pub use offline::{Examined, examine};

/// The cluster's rules that decide the names and values of series. All replicas must use the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// Rules 2.
    Two,
    /// Rules 3. Recordings are examined by these.
    #[default]
    Three,
}
