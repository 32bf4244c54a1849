//! The fold: the replicated state machine. It applies committed commands, one at a time, to the replicated
//! state. It is a pure, total function.
//!
//! The fold never reads a clock, a file or Postgres, and it uses blocks only for their boundaries. It derives
//! no plans, and no findings except those of FOLD-D4.
//!
//! Invariant: equal logs produce equal states and state roots, wherever the block boundaries are. They also
//! produce equal changes, except for heads (FOLD-H3).
//!
//! In the rules, n is the size of the committee and f is the number of faulty replicas that it
//! tolerates. A window's *close* is the first instant after the window. A window is *settled* at close +
//! grace + settle, and *due* at close + deadline. Agreed time has *passed* a point in time when it is at or
//! after that point.
//!
//! # Where the rules are defined
//!
//! Each group of rules is in the module comment of a file in this directory. To find the code that enforces a
//! rule, search for its label. [`conduct`] defines the rules on the conduct of replicas.
//!
//! | Rules | Subject | File |
//! |---|---|---|
//! | FOLD-C | Commands | `state.rs` |
//! | FOLD-T | Agreed time | `agreed_time.rs` |
//! | FOLD-W | Windows | `windows.rs` |
//! | FOLD-R | Readings | `readings.rs` |
//! | FOLD-R11 to FOLD-R13 | Failures in a row | `streak.rs` |
//! | FOLD-P | Plans | `targets/plans.rs` |
//! | FOLD-H | Heads | `state/heads.rs` |
//! | FOLD-A | Receipts | `targets/receipts.rs` |
//! | FOLD-S | Observed states (rules 3) | `record/observations.rs` |
//! | FOLD-S9 and FOLD-S10 | Halts of templates | `setbacks.rs` |
//! | FOLD-D | Checking an agent's claim against the metrics | `claim.rs` |
//! | FOLD-O | Operators | `operations.rs` |
//! | FOLD-O13 to FOLD-O18 | Changes of the configuration | `policies.rs` |
//! | FOLD-O20 to FOLD-O24 | Scopes and suspensions | `rights.rs` |
//! | FOLD-U | Authority (rules 4) | `state/authority.rs` |
//! | FOLD-M | Patterns (rules 4) | `state/members.rs` |
//! | FOLD-Q | Proposals (rules 3) | `state/proposal_requests.rs` |
//! | FOLD-K | Calendars (rules 3) | `state/timers.rs` |
//! | FOLD-F | Policies in effect | `state/changes.rs` |
//! | FOLD-N | Epochs | `state/succession.rs` |
//! | FOLD-G | Approvals | `approvals.rs` |
//! | FOLD-E | Effect | `effect.rs` |
//! | FOLD-V | Evidence | `state/evidence.rs` |
//!
//! # Independence from the order of the log
//!
//! The merged result depends on the set of a window's reports, not on their order. A closed window's readings
//! and series are therefore the same for every order of commands in which the same reports are logged before
//! it closes, given the same earlier windows. The order can affect which reports those are, and the agreed
//! time at which the window closes, because a report that is ordered after the window has closed is refused.

mod agreed_time;
mod approvals;
mod authority;
mod claim;
pub mod conduct;
mod effect;
mod epoch_context;
mod gain;
mod inventory;
mod membership;
mod next_root;
mod offences;
mod operations;
mod policies;
mod proposal_book;
mod provenance;
mod readings;
mod record;
mod removed_stops;
mod restore_error;
mod rights;
mod roster;
mod selections;
mod setbacks;
mod sliding_counts;
mod state;
mod streak;
mod streaks;
mod target_controls;
mod targets;
mod tracking;
mod waiting;
mod windows;

#[cfg(test)]
mod tests;

pub use approvals::PlanApprovals;
pub use authority::{ApplyObstacle, UndoObstacle, Withdrawal};
pub use conduct::{ConductState, contains_standby_root};
pub use epoch_context::EpochContext;
pub use inventory::{AgentList, Inventory, RETIRE_AFTER};
pub use membership::preview_members;
pub use next_root::{check_root_may_be_ordered, check_succession, verify_next_root};
pub use offences::{EvidenceLog, EvidenceLogEntry, ProvenOffence};
pub use operations::{MAX_COUNTER_JUMP, NewestOperatorRequest, OperatorState};
pub use policies::{
    PolicyAdoption, PolicySignature, PolicySignatures, owners_needed_to_change, owners_of_affected_patterns,
    requested_change_digest, required_owner_count,
};
pub use proposal_book::{ProposalBook, ProposerRecord};
pub use readings::ValueOrigin;
pub use removed_stops::RemovedTarget;
pub use restore_error::RestoreError;
pub use roster::build_roster;
pub use state::{AppliedChanges, MAX_REPORT_BODY_BYTES, ReplicatedState};
pub use target_controls::{MAX_BOUND_KEYS, MAX_KEYS_EVER_BOUND, OperatorStop, StopDetails, TargetControls};
pub use targets::VerifiedPlans;
pub use tracking::TargetView;
