//! The action that a policy takes when its condition is met, and the safety limits on that action.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::plan::{OnStale, Risk};
use quorate_types::{Millis, ShortName, TargetId};

/// How a policy's action changes its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ActionKind {
    /// Adds this amount to a pool's slot count or to a numeric setting, within the target's limits. A
    /// negative amount subtracts.
    AddSlots(i32),
    /// Sets a pool's slot count or a numeric setting to exactly this amount.
    SetSlots(u32),
    /// Stops the target from starting new work.
    Pause,
    /// Allows the target to start new work again.
    Resume,
    /// Retries the tasks that failed since the last retry.
    Retry,
    /// Sets a pool's slots to the recommendation of the policy's capacity model, within the target's limits.
    Scale,
    /// Sets the target to one of the named values that it declares.
    Choose(ShortName),
    /// Sends one notification about the symptom.
    Notify,
    /// Allows the target to start new work again, even if a person paused it manually (since rules version
    /// 3).
    ResumeManualPause,
}

/// The operator approvals that a policy's plans need before agents may apply them (rules FOLD-G1 to FOLD-G6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Approvals {
    /// The number of required approvals, each from an operator of a different owner. If it is 0, the other
    /// fields must have their defaults.
    pub needed: u32,
    /// The time allowed for the approvals, measured from when the plan was issued.
    pub within: Millis,
    /// Whether one approval must come from an operator of the target's owner.
    pub of_owner: OwnersApproval,
}

impl Approvals {
    /// No approvals: agents may apply plans immediately.
    pub const NONE: Self = Self { needed: 0, within: Millis::ZERO, of_owner: OwnersApproval::Optional };
}

/// Whether the target's owner must be among the approvers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum OwnersApproval {
    /// The target's owner need not approve. An approval by its operator counts like any other.
    #[default]
    Optional,
    /// A plan is approved only if an operator of the target's owner is among the approvers.
    Required,
}

/// Whether a policy issues plans or only reports what it would do.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum PolicyMode {
    /// The policy only records the plans that it would have made, and never issues one.
    #[default]
    Shadow,
    /// The policy issues plans.
    Act,
}

/// Whether a policy may change its target's value in one direction (up or down).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DirectionState {
    /// Changes in this direction are allowed.
    #[default]
    Open,
    /// Operators have paused changes in this direction.
    Paused,
}

/// The limits on a policy's changes to its target's value in one direction (up or down).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DirectionLimits {
    /// Whether changes in this direction are allowed.
    pub way: DirectionState,
    /// The maximum total change in this direction by the policy's plans in the last 60 minutes.
    pub slots_per_hour: Option<u32>,
    /// How long the policy waits after any plan that moved the target in the opposite direction.
    pub after_reversal: Millis,
    /// The minimum change in this direction. Smaller changes are skipped.
    pub dead_band: u32,
}

impl DirectionLimits {
    /// No limits in this direction.
    pub const OPEN: Self =
        Self { way: DirectionState::Open, slots_per_hour: None, after_reversal: Millis::ZERO, dead_band: 0 };
}

/// The response to a plan that made things worse.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum IfWorse {
    /// A new plan rolls back the change that made things worse.
    #[default]
    Rollback,
    /// The change that made things worse is kept, because a rollback would do more harm or operators want to
    /// investigate first.
    Keep,
    /// Rolls the change back like `Rollback`, and also undoes a pause, which `Rollback` leaves in place
    /// (since rules version 3).
    Resume,
}

/// The criterion that decides whether a policy's plan succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SuccessCriterion {
    /// A plan succeeded if the policy's symptom ends.
    #[default]
    BySymptom,
    /// Plans are not evaluated, because the action is not meant to end the symptom. Releasing unused capacity
    /// is an example.
    ByNothing,
}

/// The state that a policy applies to its target after a long time without reliable input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Fallback {
    /// The change to apply. It must set an absolute state, independent of the current one.
    pub change: ActionKind,
    /// How long the policy's input must have been missing, inconclusive, or unconfirmed by a quorum before
    /// the fallback applies.
    pub after: Millis,
}

/// The safety limits of a policy, in addition to its target's limits. The default is shadow mode, as for a
/// new policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicyControls {
    /// Whether the policy issues plans or runs in shadow mode.
    pub mode: PolicyMode,
    /// The maximum number of slots that one plan may add or remove. The target's own limit applies if it is
    /// lower.
    pub max_step: Option<u32>,
    /// The maximum number of plans by this policy in any 60 minutes of agreed time.
    pub plans_per_hour: Option<u32>,
    /// The maximum fraction of targets that may have a change in flight when this policy issues a plan, in
    /// thousandths. For a policy with `for_each`, it is a fraction of the targets that the policy covers. For
    /// other policies, it is a fraction of all targets.
    pub changing_milli: Option<u32>,
    /// The limits on adding slots.
    pub up: DirectionLimits,
    /// The limits on removing slots.
    pub down: DirectionLimits,
    /// The criterion that decides whether a plan succeeded.
    pub judged: SuccessCriterion,
    /// The response to a plan that made things worse.
    pub if_worse: IfWorse,
    /// The state to apply when the policy has no reliable input. If it is `None`, the policy leaves the
    /// target unchanged in that case.
    pub fallback: Option<Fallback>,
    /// The operator approvals that each plan needs.
    pub approvals: Approvals,
}

impl PolicyControls {
    /// The settings of a policy that issues plans (is not in shadow mode) and has no limits other than its
    /// target's.
    pub const ACTING: Self = Self {
        mode: PolicyMode::Act,
        max_step: None,
        plans_per_hour: None,
        changing_milli: None,
        up: DirectionLimits::OPEN,
        down: DirectionLimits::OPEN,
        judged: SuccessCriterion::BySymptom,
        if_worse: IfWorse::Rollback,
        fallback: None,
        approvals: Approvals::NONE,
    };
}

/// The action that a policy takes when its condition is met.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicyAction {
    pub target: TargetId,
    /// The change to make to the target.
    pub change: ActionKind,
    /// The minimum time between two plans of this policy.
    pub cooldown: Millis,
    /// For how long after a plan is issued an agent may still apply it.
    pub expiry: Millis,
    /// How much harm the action can do if it is wrong.
    pub risk: Risk,
    /// What the agent does with an applied plan while it receives no new heads.
    pub on_stale: OnStale,
    /// The time limit for a plan to succeed: within this time after the plan is applied, the monitored value
    /// must return to the `leave` threshold, at which the symptom ends.
    pub verify_within: Millis,
    /// The safety limits on the action.
    pub controls: PolicyControls,
    /// The names of other policies that must also have a finding before this one acts.
    pub witnesses: Vec<String>,
}
