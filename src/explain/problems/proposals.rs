//! The faults of proposals whose change has outlasted its time.

use super::{Fault, ProblemKind, Subject, progress_limit};
use quorate_knowledge::{
    fold::ReplicatedState,
    proposal::{NEVER_DUE, ProposalState},
};

/// Iterates over the overdue rollbacks. No other problem would page for them.
pub(super) fn overdue_rollbacks(state: &ReplicatedState) -> impl Iterator<Item = Fault> {
    let overdue = state.proposals().iter().filter(|proposal| state.has_outlasted_its_hold(proposal));
    overdue.filter_map(|proposal| {
        let target = &proposal.change.target;
        let controls = state.operator_state().target(state.genesis().target_index(target)?)?;
        let label = proposal.label();
        let cause = if matches!(proposal.state, ProposalState::Restoring { due_ms: Some(NEVER_DUE), .. }) {
            format!("{label} may have been undone before a recovery, so this pause may be a person's; resume it in the engine if it is not")
        } else if let Some(obstacle) = state.restore_obstacle(proposal) {
            format!("{label} cannot be rolled back yet: {obstacle}; change that setting, or change the target in the engine")
        } else if matches!(proposal.state, ProposalState::Restoring { .. }) {
            format!("{label} has not returned it to {}", proposal.change.from)
        } else {
            format!("it changed after {label} failed, so nothing will return it to {}", proposal.change.from)
        };
        let mut fault = Fault::new(ProblemKind::NotRestored, Subject::Target(target.to_string()), cause);
        fault.shown_after = progress_limit(&state.genesis().parameters);
        (!controls.is_stopped()).then_some(fault)
    })
}
