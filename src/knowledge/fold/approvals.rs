//! Tracks the approvals of a target's newest plan when its policy requires them (rules FOLD-G1 to FOLD-G7).
//! Heads and stops are managed elsewhere; this module only records that a stop cancelled the wait.
//!
//! Invariant: no two approvers of a plan act for the same owner.
//!
//! # Approvals
//!
//! - **FOLD-G1** If a logged plan's policy requires approvals, the plan's mode is waiting until that many
//!   operators have approved it. They must act for different owners, and one of them must act for the
//!   target's owner if the policy requires that. The last approval sets the mode to act. A rollback needs no
//!   approvals, because it was approved together with the plan that it reverts.
//! - **FOLD-G2** An approval names the target and the plan's digest. It is refused, with a reason, unless
//!   that plan is the target's newest plan and is still waiting. It is also refused once agreed time is past
//!   the approval deadline, which is measured from the plan's issue time.
//! - **FOLD-G3** An approval is refused if an operator of the same owner has already approved the plan.
//! - **FOLD-G4** Any single operator may reject a waiting plan, and it is then never applied. A plan that can
//!   no longer be applied because of FOLD-G4, FOLD-G5 or FOLD-G7 is immediately evaluated as inconclusive.
//!   Cooldowns start at that time, so that operators are not immediately asked again.
//! - **FOLD-G5** A stop cancels the wait for approvals, so that a later approval cannot override the stop
//!   (FOLD-O6).
//! - **FOLD-G6** For an approved plan, the policy's verification period (FOLD-E1) starts with the last
//!   approval, and the baseline is the indicator's values at that time (FOLD-E3). A plan that was never
//!   approved was never applied, so it is inconclusive (FOLD-E2). A new head follows, as after a stop
//!   (FOLD-O9).
//! - **FOLD-G7** A plan stops waiting for approvals when its policy is no longer in effect (FOLD-F3).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use crate::log::refusal::ApprovalRefusal;
use quorate_documents::{
    genesis::MAX_OPERATORS,
    plan::{Plan, PlanReason},
    policy::{Approvals, OwnersApproval, Policy},
    root::{Operator, Operators},
};
use quorate_types::{Digest, KeyId, UnixMillis};

/// The approvals that one plan requires, and those that it has received.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PlanApprovals {
    /// The SHA-256 digest of the plan's body.
    plan: Digest,
    required: Approvals,
    deadline: UnixMillis,
    /// The keys of the operators who have approved the plan.
    approvers: BTreeSet<KeyId>,
    state: ApprovalState,
}

/// Whether a plan still waits for approvals, has all of them, or can no longer get them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum ApprovalState {
    Awaited,
    Given,
    /// An operator has rejected the plan.
    Refused,
    /// An operator has stopped the target.
    Stopped,
    /// The plan's policy is no longer in effect.
    Outdated,
}

impl PlanApprovals {
    /// Returns the approval state for a newly logged plan, or `None` if the plan needs no approvals
    /// (FOLD-G1).
    pub(super) fn for_plan(plan: &Plan, digest: Digest, policy: &Policy) -> Option<Self> {
        let required = policy.action.as_ref()?.controls.approvals;
        let needs_approvals = match plan.reason {
            PlanReason::Threshold
            | PlanReason::Absence
            | PlanReason::Capacity
            | PlanReason::Detector
            | PlanReason::Expression
            | PlanReason::Fallback => required.needed > 0,
            // A rollback was approved with the plan that it reverts, and a proposal before it had a plan.
            PlanReason::Rollback | PlanReason::Proposal => false,
        };
        // An approval after the plan's expiry would be useless.
        let deadline = plan.issued_at.plus(required.within).min(plan.expires_at);
        needs_approvals.then_some(Self {
            plan: digest,
            required,
            deadline,
            approvers: BTreeSet::new(),
            state: ApprovalState::Awaited,
        })
    }

    /// Returns the SHA-256 digest of the plan's body.
    #[must_use]
    pub const fn plan_digest(&self) -> Digest {
        self.plan
    }

    /// Returns how many approvals the policy requires, and from which owners.
    #[must_use]
    pub const fn required_approvals(&self) -> Approvals {
        self.required
    }

    pub fn approver_keys(&self) -> impl Iterator<Item = KeyId> {
        self.approvers.iter().copied()
    }

    /// Returns the approval deadline if the plan is still waiting for approvals at agreed time `now`.
    #[must_use]
    pub fn pending_deadline(&self, now: UnixMillis) -> Option<UnixMillis> {
        (self.state == ApprovalState::Awaited && now <= self.deadline).then_some(self.deadline)
    }

    /// Checks that the plan can still be approved or rejected (FOLD-G2). If `now` is `None`, the deadline is
    /// not checked.
    pub(super) fn check(&self, plan: Digest, now: Option<UnixMillis>) -> Result<(), ApprovalRefusal> {
        if plan != self.plan {
            return Err(ApprovalRefusal::OtherPlan(self.plan));
        }
        match self.state {
            ApprovalState::Awaited if now.is_some_and(|now| now > self.deadline) => {
                Err(ApprovalRefusal::TooLate(self.deadline))
            }
            ApprovalState::Awaited => Ok(()),
            ApprovalState::Given => Err(ApprovalRefusal::Given),
            ApprovalState::Refused => Err(ApprovalRefusal::Refused),
            ApprovalState::Stopped => Err(ApprovalRefusal::Stopped),
            ApprovalState::Outdated => Err(ApprovalRefusal::Outdated),
        }
    }

    /// Returns the operator of `owner` who has already approved the plan, if any (FOLD-G3).
    pub(super) fn approver_for_owner<'a>(
        &self,
        owner: &str,
        operators: &'a Operators,
    ) -> Option<&'a Operator> {
        self.approver_keys()
            .filter_map(|key| operators.find_by_key(key))
            .find(|operator| operator.owner == owner)
    }

    /// Records a valid approval. Returns whether the plan is now fully approved (FOLD-G1).
    pub(super) fn approve(&mut self, by: &Operator, target_owner: &str, operators: &Operators) -> bool {
        self.approvers.insert(by.key.id());
        let is_enough = self.approvers.len() >= usize::try_from(self.required.needed).unwrap_or(usize::MAX);
        let has_owner = match self.required.of_owner {
            OwnersApproval::Optional => true,
            OwnersApproval::Required => self.approver_for_owner(target_owner, operators).is_some(),
        };
        if is_enough && has_owner {
            self.state = ApprovalState::Given;
        }
        self.state == ApprovalState::Given
    }

    /// Marks the plan as rejected (FOLD-G4).
    pub(super) const fn reject(&mut self) {
        self.state = ApprovalState::Refused;
    }

    /// Cancels the wait for approvals because the target was stopped (FOLD-G5).
    pub(super) fn stop(&mut self) {
        self.resolve_if_pending(ApprovalState::Stopped);
    }

    /// Cancels the wait for approvals because the plan's policy is no longer in effect (FOLD-G7).
    pub(super) fn mark_outdated(&mut self) {
        self.resolve_if_pending(ApprovalState::Outdated);
    }

    /// If the plan is still waiting for approvals, drops each approval for whose operator key `stays` returns
    /// false (FOLD-N5).
    pub(super) fn retain_approvals(&mut self, stays: impl Fn(KeyId) -> bool) {
        if self.state == ApprovalState::Awaited {
            self.approvers.retain(|key| stays(*key));
        }
    }

    fn resolve_if_pending(&mut self, answer: ApprovalState) {
        if self.state == ApprovalState::Awaited {
            self.state = answer;
        }
    }

    pub(super) fn is_given(&self) -> bool {
        self.state == ApprovalState::Given
    }

    /// Returns whether the plan can no longer be applied, because an operator rejected it, its target was
    /// stopped, or its policy is no longer in effect.
    pub(super) const fn is_denied(&self) -> bool {
        match self.state {
            ApprovalState::Awaited | ApprovalState::Given => false,
            ApprovalState::Refused | ApprovalState::Stopped | ApprovalState::Outdated => true,
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.required.needed > 0 && self.approvers.len() <= MAX_OPERATORS
    }
}
