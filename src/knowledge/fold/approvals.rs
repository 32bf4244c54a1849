//! Tracks the approvals of a target's newest plan when its policy requires them (rules FOLD-G1 to FOLD-G7).
//! Heads and stops are managed elsewhere; this module only records that a stop cancelled the wait.
//!
//! Invariant: no two approvers of a plan act for the same owner.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use crate::log::refusal::NotAwaited;
use quorate_documents::{
    genesis::MAX_OPERATORS,
    plan::{Plan, Reason},
    policy::{Approvals, OwnersApproval, Policy},
    root::{Operator, Operators},
};
use quorate_types::{Digest, KeyId, UnixMillis};

/// The approvals that one plan requires, and those that it has received.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Consent {
    /// The SHA-256 digest of the plan's body.
    plan: Digest,
    asked: Approvals,
    /// The approval deadline.
    until: UnixMillis,
    /// The keys of the operators who have approved the plan.
    by: BTreeSet<KeyId>,
    answer: ApprovalState,
}

/// The status of a plan's request for approval.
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

impl Consent {
    /// Returns the approval state for a newly logged plan, or `None` if agents may apply the plan without
    /// approvals (FOLD-G1).
    pub(super) fn needed(plan: &Plan, digest: Digest, policy: &Policy) -> Option<Self> {
        let asked = policy.action.as_ref()?.controls.approvals;
        let is_asked = match plan.reason {
            Reason::Threshold
            | Reason::Absence
            | Reason::Capacity
            | Reason::Detector
            | Reason::Expression
            | Reason::Fallback => asked.needed > 0,
            Reason::Rollback => false,
        };
        let until = plan.issued_at.plus(asked.within);
        is_asked.then_some(Self {
            plan: digest,
            asked,
            until,
            by: BTreeSet::new(),
            answer: ApprovalState::Awaited,
        })
    }

    /// Returns the SHA-256 digest of the plan's body.
    #[must_use]
    pub const fn plan(&self) -> Digest {
        self.plan
    }

    /// Returns how many approvals the policy requires, and from which owners.
    #[must_use]
    pub const fn asked(&self) -> Approvals {
        self.asked
    }

    /// Returns the keys of the operators who have approved the plan.
    pub fn given(&self) -> impl Iterator<Item = KeyId> {
        self.by.iter().copied()
    }

    /// Returns the approval deadline if the plan is still waiting for approvals at agreed time `now`.
    #[must_use]
    pub fn awaited(&self, now: UnixMillis) -> Option<UnixMillis> {
        (self.answer == ApprovalState::Awaited && now <= self.until).then_some(self.until)
    }

    /// Checks that the plan can still be approved or rejected (FOLD-G2). If `now` is `None`, the deadline is
    /// not checked.
    pub(super) fn check(&self, plan: Digest, now: Option<UnixMillis>) -> Result<(), NotAwaited> {
        if plan != self.plan {
            return Err(NotAwaited::OtherPlan(self.plan));
        }
        match self.answer {
            ApprovalState::Awaited if now.is_some_and(|now| now > self.until) => {
                Err(NotAwaited::TooLate(self.until))
            }
            ApprovalState::Awaited => Ok(()),
            ApprovalState::Given => Err(NotAwaited::Given),
            ApprovalState::Refused => Err(NotAwaited::Refused),
            ApprovalState::Stopped => Err(NotAwaited::Stopped),
            ApprovalState::Outdated => Err(NotAwaited::Outdated),
        }
    }

    /// Returns the operator of `owner` who has already approved the plan, if any (FOLD-G3).
    pub(super) fn of_owner<'a>(&self, owner: &str, operators: &'a Operators) -> Option<&'a Operator> {
        self.given().filter_map(|key| operators.by_key(key)).find(|operator| operator.owner == owner)
    }

    /// Records a valid approval. Returns whether the plan is now fully approved (FOLD-G1).
    pub(super) fn approve(&mut self, by: &Operator, target_owner: &str, operators: &Operators) -> bool {
        self.by.insert(by.key.id());
        let is_enough = self.by.len() >= usize::try_from(self.asked.needed).unwrap_or(usize::MAX);
        let has_owner = match self.asked.of_owner {
            OwnersApproval::Optional => true,
            OwnersApproval::Required => self.of_owner(target_owner, operators).is_some(),
        };
        if is_enough && has_owner {
            self.answer = ApprovalState::Given;
        }
        self.answer == ApprovalState::Given
    }

    /// Marks the plan as rejected (FOLD-G4).
    pub(super) const fn reject(&mut self) {
        self.answer = ApprovalState::Refused;
    }

    /// Cancels the wait for approvals because the target was stopped (FOLD-G5).
    pub(super) fn stop(&mut self) {
        self.end(ApprovalState::Stopped);
    }

    /// Cancels the wait for approvals because the plan's policy is no longer in effect (FOLD-G7).
    pub(super) fn outdate(&mut self) {
        self.end(ApprovalState::Outdated);
    }

    /// Keeps only the approvals whose keys satisfy `stays`, if the plan is still waiting (FOLD-N5).
    pub(super) fn keep_approvals(&mut self, stays: impl Fn(KeyId) -> bool) {
        if self.answer == ApprovalState::Awaited {
            self.by.retain(|key| stays(*key));
        }
    }

    fn end(&mut self, answer: ApprovalState) {
        if self.answer == ApprovalState::Awaited {
            self.answer = answer;
        }
    }

    /// Returns whether the plan can no longer be applied because it was rejected, stopped or outdated.
    pub(super) const fn is_denied(&self) -> bool {
        match self.answer {
            ApprovalState::Awaited | ApprovalState::Given => false,
            ApprovalState::Refused | ApprovalState::Stopped | ApprovalState::Outdated => true,
        }
    }

    pub(super) fn is_sound(&self) -> bool {
        self.asked.needed > 0 && self.by.len() <= MAX_OPERATORS
    }
}
