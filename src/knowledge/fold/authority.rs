//! The reasons why a plan may not be applied or undone (rules FOLD-U1 to FOLD-U3).

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_documents::{plan::DesiredState, policy::TargetKind};

/// The reason why a plan can never be applied again.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Withdrawal {
    #[error("an operator stopped the target")]
    Stopped,
    #[error("an operator rejected it")]
    Rejected,
    #[error("no agent sent a receipt")]
    Unanswered,
    #[error("the target is in shadow mode")]
    Shadow,
    #[error("it is outside the target's new limits")]
    Limits,
    #[error("its policy was changed or removed")]
    PolicyChanged,
    #[error("calendar {0} does not allow it now")]
    Calendar(String),
    /// The author of its proposal may no longer make this change, for the given reason.
    #[error("{0}")]
    Author(String),
    #[error("an operator who approved it may no longer do so, or it needs more approvals")]
    Approver,
    #[error("it was on hold when the cluster moved to these rules")]
    EarlierRules,
    #[error("its engine no longer lists the target, or discovery now excludes it")]
    Leaving,
    #[error("someone changed the target afterwards")]
    Overruled,
    #[error("its symptom is no longer observed")]
    Recovered,
}

/// The reason why agents may not apply a target's newest plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyObstacle {
    #[error(transparent)]
    Withdrawn(Withdrawal),
    #[error("it has expired")]
    Expired,
    #[error("it lacks approvals")]
    Unapproved,
}

/// The reason why a change may not be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UndoObstacle {
    #[error("the target is stopped")]
    Stopped,
    #[error("the target or its policy is in shadow mode")]
    Shadow,
    #[error("the way back to {0} is outside the target's limits")]
    Limits(DesiredState),
    #[error("the earlier rules kept too little of it")]
    EarlierRules,
}

/// Returns whether a target's limits allow one step between these states. The step may start outside the limits.
pub(super) fn allows_step(kind: &TargetKind, from: DesiredState, to: DesiredState) -> bool {
    match kind {
        TargetKind::Pool { min, max, max_step, .. } | TargetKind::Number { min, max, max_step, .. } => {
            let (Some(from), Some(to)) = (from.numeric_value(), to.numeric_value()) else { return false };
            (*min..=*max).contains(&to) && from.abs_diff(to) <= *max_step
        }
        TargetKind::Choice { values, .. } => {
            matches!(to, DesiredState::Chosen { choice } if values.contains(&choice))
        }
        // These kinds have no range of states to stay within.
        TargetKind::Switch { .. } | TargetKind::Tasks { .. } | TargetKind::Notice => true,
        TargetKind::Removed => false,
    }
}
