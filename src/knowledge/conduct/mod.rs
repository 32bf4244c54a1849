//! Types for tracking replica conduct: what replicas observe about each other, the resulting responses, and
//! the owners' decisions.
//!
//! The rules are implemented in [`fold::conduct`](crate::fold::conduct), and `docs/conduct.md` explains them
//! to operators. Invariant: all conduct state is derived from the log, so it is identical on all honest
//! replicas.

mod case;
mod comma_list;
mod drill;
mod fact;
mod motion;
mod pattern;
mod reachability;
mod response;
mod settings;
mod statement;
mod threat;

pub use case::{
    CASE_TYPE, CaseError, ConductCase, ConductOverview, LoggedOffence, MAX_CASE_BYTES, ReplicaSummary,
    StandbyRootSummary, VerifiedCase,
};
pub use comma_list::comma_separated;
pub use drill::{Drill, DrillEnd, DrillFault, DrillRecord, MAX_DRILL_DURATION, MAX_INJECTED_DELAY};
pub use fact::ConductFact;
pub use motion::{Motion, OpenMotion};
pub use pattern::{ActivePattern, ConductPattern};
pub use reachability::Reachability;
pub use response::ConductResponse;
pub use settings::ConductSettings;
pub use statement::{ConductHeader, ConductStatement, SignedConduct};
pub use threat::{Threat, ThreatChange, ThreatLevel};
