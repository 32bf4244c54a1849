//! Conditions caused by people and agents that block planning (rules 3). They are part of a snapshot.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::proposal::Proposal;
use quorate_types::{Digest, TargetId, UnixMillis};

/// The number of a target's plans that may be undone by hand or by another tool before the target receives no
/// more plans.
pub const MAX_UNDONE_PLANS: u32 = 3;

/// The conditions that block planning, such as manual changes, backoffs and halted policy templates. Target
/// limits and operators' stops are not included.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PlanningBlockers {
    /// The conditions that block planning, such as a manual change or a backoff, for each target that has
    /// any.
    pub targets: BTreeMap<TargetId, TargetBlockers>,
    /// The halted policy templates, by name (FOLD-S9).
    pub halts: BTreeMap<String, TemplateHalt>,
    /// The policies whose event count reaches their threshold only if it includes events that a plan or
    /// manual change has already addressed (FOLD-S6).
    pub answered: BTreeSet<String>,
    /// The proposals that take precedence over policies.
    pub proposals: ProposalInputs,
    /// The sizes below which policies may not take pools (PLAN-41).
    pub floors: BTreeMap<TargetId, CapacityFloor>,
    /// The pauses of each template, under the keys of `halts` (PLAN-45). A snapshot encodes them only under rules 4.
    #[borsh(skip)]
    pub pauses: BTreeMap<String, PauseQuota>,
    /// The `min` of the members that a person has enlarged (PLAN-47). A snapshot encodes them only under rules 4.
    #[borsh(skip)]
    pub minimums: BTreeMap<TargetId, u32>,
}

/// How many targets of one group a template holds paused, and how many it may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PauseQuota {
    /// The targets that it has paused, or has a plan to pause.
    pub held: usize,
    pub cap: usize,
    pub targets: usize,
}

impl PauseQuota {
    /// Returns whether the cap keeps the template from pausing its other targets.
    #[must_use]
    pub const fn is_used_up(self) -> bool {
        self.held >= self.cap && self.held < self.targets
    }
}

/// The size that a pool's load needs.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CapacityFloor {
    /// The policy whose capacity model or goal recommends the size.
    pub policy: String,
    /// The size.
    pub slots: u32,
}

/// What the planner needs to know about proposals.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ProposalInputs {
    /// The approved proposals and those whose earlier state is due to be restored, oldest first.
    pub due: Vec<Proposal>,
    /// The targets that a proposal holds, each with that proposal's digest and description.
    pub held: BTreeMap<TargetId, (Digest, String)>,
}

/// The manual changes and unapplied plans that restrict the next plan for one target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TargetBlockers {
    /// The time at which something other than a plan last changed the target (FOLD-S3).
    pub changed_by_hand: Option<UnixMillis>,
    /// Whether the target was paused by something other than a plan (FOLD-S4), or by an operator's proposal (FOLD-U5).
    pub is_paused_by_hand: bool,
    /// The number of recent plans that outside changes have undone (FOLD-S5).
    pub resets: u32,
    /// The number of consecutive plans that were not applied (FOLD-S8).
    pub unapplied: u32,
    /// The end of the backoff after unapplied plans. The target receives no plan until then. In a snapshot, a member
    /// that its engine no longer lists has one too.
    pub backoff_until: Option<UnixMillis>,
}

impl TargetBlockers {
    /// Returns whether so many of the target's plans were undone by hand or by another tool that it receives
    /// no more plans.
    #[must_use]
    pub const fn has_too_many_undone_plans(&self) -> bool {
        self.resets >= MAX_UNDONE_PLANS
    }
}

/// The time and cause of a policy template's halt.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TemplateHalt {
    /// The agreed time at which the template was halted.
    pub since: UnixMillis,
    /// Some of the targets on which the template's plans made things worse or were undone. Resuming any of
    /// them ends the halt.
    pub targets: Vec<TargetId>,
}
