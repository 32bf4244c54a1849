//! The faults of proposals whose change has outlasted its time.

use super::{Fault, ProblemKind, Subject, progress_limit};
use quorate_knowledge::{fold::ReplicatedState, proposal::ProposalState};

/// Iterates over the overdue rollbacks. Policies leave their targets alone, so no other problem would page for them.
pub(super) fn overdue_rollbacks(state: &ReplicatedState) -> impl Iterator<Item = Fault> {
    let restoring =
        state.proposals().iter().filter(|proposal| matches!(proposal.state, ProposalState::Restoring { .. }));
    restoring.filter_map(|proposal| {
        let target = &proposal.change.target;
        let controls = state.operator_state().target(state.genesis().target_index(target)?)?;
        let cause = format!("{} has not returned it to {}", proposal.label(), proposal.change.from);
        let mut fault = Fault::new(ProblemKind::NotRestored, Subject::Target(target.to_string()), cause);
        fault.shown_after = progress_limit(&state.genesis().parameters);
        (!controls.is_stopped()).then_some(fault)
    })
}
