//! What operators say of a target's newest plan when its policy asks for approvals (rules FOLD-G1 to FOLD-G7). It
//! derives no head and knows no stop but that one came.
//!
//! Invariant: of those who approved, no two act for one owner.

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

/// The approvals of one plan.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Consent {
    /// SHA-256 of the plan's body.
    plan: Digest,
    asked: Approvals,
    /// When the time for approvals ends.
    until: UnixMillis,
    /// Who has approved, by their keys.
    by: BTreeSet<KeyId>,
    answer: ApprovalState,
}

/// What became of the question whether a plan may be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum ApprovalState {
    Awaited,
    Given,
    /// An operator has withdrawn the plan.
    Refused,
    /// An operator has stopped the target.
    Stopped,
    /// Its policy is no longer in force.
    Outdated,
}

impl Consent {
    /// FOLD-G1: what a plan needs that is logged now; `None` when agents may apply it at once.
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

    /// SHA-256 of the body of the plan that it is about.
    #[must_use]
    pub const fn plan(&self) -> Digest {
        self.plan
    }

    /// How many approvals the policy asks for, and of whom.
    #[must_use]
    pub const fn asked(&self) -> Approvals {
        self.asked
    }

    /// The keys of the operators who have approved.
    pub fn given(&self) -> impl Iterator<Item = KeyId> {
        self.by.iter().copied()
    }

    /// Until when approvals count, while they do at this point of agreed time.
    #[must_use]
    pub fn awaited(&self, now: UnixMillis) -> Option<UnixMillis> {
        (self.answer == ApprovalState::Awaited && now <= self.until).then_some(self.until)
    }

    /// FOLD-G2: whether an operator's word about this plan still counts. Without a time, its end is not looked at.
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

    /// FOLD-G3: who has approved and acts for the same owner.
    pub(super) fn of_owner<'a>(&self, owner: &str, operators: &'a Operators) -> Option<&'a Operator> {
        self.given().filter_map(|key| operators.by_key(key)).find(|operator| operator.owner == owner)
    }

    /// FOLD-G1: takes an approval that counts; whether there are enough of them now.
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

    /// FOLD-G4.
    pub(super) const fn reject(&mut self) {
        self.answer = ApprovalState::Refused;
    }

    /// FOLD-G5: what was waited for is not waited for any more.
    pub(super) fn stop(&mut self) {
        self.end(ApprovalState::Stopped);
    }

    /// FOLD-G7: the same, when its policy is no longer in force.
    pub(super) fn outdate(&mut self) {
        self.end(ApprovalState::Outdated);
    }

    /// FOLD-N5.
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

    /// Whether the plan can be applied no more.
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
