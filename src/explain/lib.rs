//! Explains the control loop to people: why a policy acted or did not ([`Explanation`]), what changed
//! ([`HistoryEntry`]), and what is wrong ([`problems`]).
//!
//! A [`DecisionRecorder`] observes the committed blocks and the results of control cycles. It is not part of
//! the replicated state, and nothing that a replica signs depends on it. Invariant: its records depend only on the log, so
//! honest replicas record the same, and a database that is refilled from the journal gets the same rows.

mod chain;
mod evaluation;
mod explanation;
mod history;
mod holds;
pub mod problems;
pub mod proposals;
mod recorder;
pub mod remedies;
pub mod text;
mod thresholds;
mod vetoes;
mod worst_series;

pub use chain::LocalFacts;
pub use explanation::{Explanation, Link, Step, StepState};
pub use history::{HistoryEntry, HistoryFilter, HistoryKind};
pub use recorder::{BlockRecord, DecisionRecorder, DiffRenderer};
pub use thresholds::PolicyThresholds;
