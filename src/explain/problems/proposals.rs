//! The faults of proposals whose change has outlasted its time.

use std::collections::BTreeMap;

use super::{Fault, ProblemKind, Subject, progress_limit};
use quorate_cycle::veto_of_rollback;
use quorate_knowledge::{
    fold::ReplicatedState,
    proposal::{NEVER_DUE, Proposal, ProposalState},
};

/// Returns a fault for each temporary change from a proposal that should have been rolled back by now. No
/// other problem would page for these. Stopped targets and rollbacks that a veto delays are left out.
/// `dropped` has, by target, why its agent recently dropped a plan.
pub(super) fn overdue_rollbacks(
    state: &ReplicatedState,
    dropped: &BTreeMap<String, String>,
) -> impl Iterator<Item = Fault> {
    // A veto delays a rollback on purpose, unless only a person can make that rollback anyway.
    let overdue = state.proposals().iter().filter(|proposal| {
        state.has_outlasted_its_hold(proposal)
            && (is_left_to_a_person(proposal) || veto_of_rollback(state, proposal).is_none())
    });
    overdue.filter_map(|proposal| {
        let target = &proposal.change.target;
        let controls = state.operator_state().target(state.genesis().target_index(target)?)?;
        let cause = describe_overdue_rollback(state, proposal, dropped.get(target.as_str()));
        let mut fault = Fault::new(ProblemKind::NotRestored, Subject::Target(target.to_string()), cause);
        fault.shown_after = progress_limit(&state.genesis().parameters);
        // An operator who has stopped the target has taken it over.
        (!controls.is_stopped()).then_some(fault)
    })
}

/// Explains why a proposal's change has not been rolled back. `drop_reason` is why the target's agent recently
/// dropped a plan, if it did.
fn describe_overdue_rollback(
    state: &ReplicatedState,
    proposal: &Proposal,
    drop_reason: Option<&String>,
) -> String {
    let target = &proposal.change.target;
    let label = proposal.label();
    if is_left_to_a_person(proposal) {
        format!(
            "{label} may have been undone before a recovery, so this pause may be a person's; resume it in the engine if it is not"
        )
    } else if let Some(reason) = drop_reason {
        format!(
            "the agent was to end {label}, but {reason}; ask them before you resume it, or leave it to them with `quorate stop --target {target}`"
        )
    } else if let Some(obstacle) = state.restore_obstacle(proposal) {
        format!(
            "{label} cannot be rolled back yet: {obstacle}; change that setting, or change the target in the engine"
        )
    } else if matches!(proposal.state, ProposalState::Restoring { .. }) {
        format!("{label} has not returned it to {}", proposal.change.from)
    } else {
        format!("it changed after {label} failed, so nothing will return it to {}", proposal.change.from)
    }
}

const fn is_left_to_a_person(proposal: &Proposal) -> bool {
    matches!(proposal.state, ProposalState::Restoring { due_ms: Some(NEVER_DUE), .. })
}
