//! How an agent tells replicas that it has itself refused a plan.
//!
//! The format of its report of errors is signed, so only the text can tell that from an engine's error.
//! Invariant: the prefix never changes, because agents and replicas of different releases must agree on it.

use quorate_documents::engine_errors::EngineError;
use quorate_types::CycleNumber;

const PREFIX: &str = "it dropped the plan, because ";

/// Creates the error that reports the refusal of the plan `seq`.
#[must_use]
pub fn dropped_plan_error(seq: CycleNumber, reason: &str) -> EngineError {
    EngineError::new(seq, &format!("{PREFIX}{reason}"))
}

/// Returns whether `error` comes from [`dropped_plan_error`].
#[must_use]
pub fn is_dropped_plan(error: &EngineError) -> bool {
    error.text.starts_with(PREFIX)
}
