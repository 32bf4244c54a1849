//! The faults of targets that a change of their limits has left outside them.
//!
//! Invariant: a size that a person has set is no fault.

use super::{Fault, ProblemKind, Subject};
use quorate_documents::policy::TargetKind;
use quorate_knowledge::fold::ReplicatedState;

/// Iterates over the targets that a plan has left outside their current limits. No policy may move them
/// (PLAN-5).
pub(super) fn stranded_targets(state: &ReplicatedState) -> impl Iterator<Item = Fault> {
    state.genesis().present_targets().filter_map(|(index, target)| {
        let (TargetKind::Pool { min, max, .. } | TargetKind::Number { min, max, .. }) = target.kind else {
            return None;
        };
        let current = state.target(index)?.state;
        let is_inside = (min..=max).contains(&current.numeric_value()?);
        // A size that differs from the newest plan's was set by a person, which is no fault.
        if is_inside || state.newest_plan(&target.id)?.document().desired != current {
            return None;
        }
        let cause = format!(
            "a plan left it at {current}, and its limits are now {min} to {max}, so it gets no plans"
        );
        Some(Fault::new(ProblemKind::OutsideLimits, Subject::Target(target.id.to_string()), cause))
    })
}
