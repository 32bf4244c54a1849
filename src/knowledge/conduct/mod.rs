//! Types for tracking replica conduct: what replicas observe about each other, the resulting responses, and
//! the owners' decisions.
//!
//! The rules are implemented in [`fold::conduct`](crate::fold::conduct), and `docs/conduct.md` explains them
//! to operators. Invariant: all conduct state is derived from the log, so it is identical on all honest
//! replicas.

mod case;
mod drill;
mod fact;
mod listed;
mod motion;
mod pattern;
mod reach;
mod response;
mod settings;
mod statement;
mod threat;

pub use case::{
    CASE_TYPE, Case, CaseError, MAX_CASE_BYTES, Offence, Overview, ReplicaSummary, Standby, VerifiedCase,
};
pub use drill::{Drill, DrillEnd, DrillRecord, LONGEST_DELAY, LONGEST_DRILL, Trouble};
pub use fact::Fact;
pub use listed::listed;
pub use motion::{Motion, OpenMotion};
pub use pattern::{NotedPattern, Pattern};
pub use reach::Reach;
pub use response::Response;
pub use settings::ConductSettings;
pub use statement::{ConductHeader, ConductStatement, SignedConduct};
pub use threat::{Threat, ThreatChange, ThreatLevel};
