//! The invariants that a plan can violate. The parent module defines each of them.

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum PlanViolation {
    #[error(
        "I1: the plan's version, cluster, epoch, cycle or time does not match the state snapshot that it \
         was derived from"
    )]
    Identity,
    /// I2: the target is missing from the genesis or the snapshot.
    #[error("I2: the plan's target is unknown")]
    UnknownTarget,
    #[error("I3: the plan is not the successor of the target's newest plan")]
    Order,
    #[error("I4: too few replica reports confirm the window that the plan is based on")]
    Unconfirmed,
    #[error("I5: a state in the plan does not match the target's kind")]
    Kind,
    #[error("I6: the precondition is not the target's current state, or the plan changes nothing")]
    Precondition,
    #[error("I7: a state or retry period in the plan is outside the target's bounds")]
    Bounds,
    /// I8: the change exceeds the target's maximum step, or the retry overlaps the previous one.
    #[error(
        "I8: the change exceeds the target's maximum step, or the plan would retry failed tasks that an \
         earlier plan already retried"
    )]
    Step,
    #[error("I9: the rollback state differs from the precondition (the target's state before the plan)")]
    Rollback,
    #[error("I10: the target's cooldown has not passed")]
    Cooldown,
    #[error("I11: the target has reached its hourly plan limit")]
    PlansPerHour,
    #[error("I12: the plan must be valid from its issue time and expire within a day")]
    Expiry,
    /// I13: the plan's evaluation time is not after its issue time.
    #[error("I13: the plan's effect would be evaluated before the plan can be applied")]
    Verification,
    #[error("I14: the plan's limits differ from the target's")]
    Limits,
    #[error(
        "I15: the plan's policy is unknown, has a different target or risk level than the plan, or is in \
         cooldown"
    )]
    Policy,
    #[error("I16: the plan exceeds the maximum document size")]
    Size,
    #[error("I17: an operator has stopped the target")]
    Stopped,
    /// I18: the policy or its target is in shadow mode, or the policy lacks an independent witness (a second
    /// policy that confirms the symptom from another owner's data).
    #[error(
        "I18: the policy is in shadow mode, or has no `witness` policy that confirms the symptom from \
         another owner's sources"
    )]
    Shadow,
    #[error("I19: the change exceeds the policy's maximum step")]
    PolicyStep,
    /// I20: operators have paused the policy's changes in this direction (up or down).
    #[error("I20: the policy is paused in the direction of this change")]
    Direction,
    #[error(
        "I21: the plan is marked as a rollback, but it does not undo the plan that made things worse, or \
         no rollback is allowed"
    )]
    TakesBack,
    /// I22: the policy keeps failing, has a plan that awaits evaluation, or has reached its hourly plan
    /// limit.
    #[error(
        "I22: the policy's plans keep making things worse, the effect of its last plan is not \
             evaluated yet, or it has reached its hourly plan limit"
    )]
    PolicyBudget,
    #[error(
        "I23: the change is smaller than the policy's `dead_band`, or exceeds the number of slots that the \
         policy may add or remove per hour"
    )]
    PolicySlots,
    /// I24: the plan moves the target in the opposite direction to an earlier plan before the policy's
    /// reversal delay has passed.
    #[error("I24: the plan reverses the direction of an earlier change sooner than the policy allows")]
    Reversal,
    #[error("I25: too many targets would be changing at once")]
    BlastRadius,
    #[error(
        "I26: the plan is marked as a fallback, but does not move towards the fallback state, or the \
             policy already applied its fallback within the last hour"
    )]
    FallsBack,
    #[error(
        "I27: a notification for this symptom was already sent, or the symptom belongs to another policy"
    )]
    Notice,
    #[error("I28: the metrics contradict the target's current state")]
    Contradicted,
    /// I29: one of the policy's witnesses (other policies that must confirm its symptom) has no proven
    /// finding in this window.
    #[error("I29: one of the policy's `witness` policies does not confirm the symptom in this window")]
    Witness,
    #[error(
        "I30: the policy requires too few approvals, the plan expires too soon to collect approvals, \
             or another plan is awaiting approval or evaluation"
    )]
    Approvals,
    #[error("I31: no finding justifies the plan")]
    Unfounded,
    #[error("I32: a manual change, a backoff or a halted policy template blocks the plan")]
    Restrained,
    #[error("I33: the plan neither makes the change of an approved proposal, nor undoes it when that is due")]
    Proposal,
    #[error("I34: the proposal lacks approvals")]
    ProposalApprovals,
    #[error("I35: the plan is outside its proposer's grant")]
    Grant,
    #[error("I36: a proposal holds the target")]
    Held,
    #[error("I37: the plan could be applied during a freeze, or outside its policy's schedule")]
    Calendar,
    #[error("I38: the plan removes slots that the load needs")]
    NeededByLoad,
}
