//! What the fold knows of one target, and what becomes of its newest plan (rules FOLD-E1, FOLD-E4, FOLD-E5, FOLD-P6).
//! It hears no receipt and logs no plan: [`super::targets`] does, for all of them.

pub(super) mod observing;

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::{
    claim::Claimed, effect::Pending, permit::Permit, readings::REMEMBERED_VALUES, tracking::Tracking,
};
use crate::{
    log::change::Effect,
    windows::snapshot::{AdviceRecord, FailedPlan, Judging, TargetState},
};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, MAX_PLANS_PER_HOUR},
    head::Mode,
    plan::{Plan, Reason},
    policy::{Target, TargetKind},
};
use quorate_types::{CycleNumber, Digest, UnixMillis};

/// How many of a target's newest plans a receipt may be about (FOLD-A2): an agent that was away answers for its
/// last few plans; older ones no longer tell what the target is.
pub(super) const ANSWERABLE_PLANS: usize = 16;

/// How many receipts of a target are known by their bodies (FOLD-A3): as many as an agent's outbox holds, which is what it may
/// sign anew with another key.
pub(super) const RECEIPTS_HEARD: usize = 64;

/// How many plans in a row are made to take the same back while no agent does it (FOLD-E4). Then other plans are not
/// kept from the target any longer.
const MOST_ROLLBACKS: u32 = 3;

/// What the fold knows of one target.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct TargetRecord {
    /// As snapshots have it, but for `judging` and `changing_until`, which follow from `pending`.
    pub(super) state: TargetState,
    /// The newest logged plan with the certificate that was ordered: what agents are served.
    #[borsh(skip)]
    pub(super) newest: Option<Arc<Certified<Plan>>>,
    /// The newest logged plans, oldest first.
    pub(super) answerable: VecDeque<(CycleNumber, Digest)>,
    pub(super) pending: Option<Pending>,
    /// How many of the newest plans were to take the same back and were not applied.
    pub(super) in_vain: u32,
    /// The newest plan that a receipt was logged for.
    pub(super) reported: CycleNumber,
    /// Digests of the newest logged receipts' bodies, oldest first.
    pub(super) heard: VecDeque<Digest>,
    /// The receipt that tells the target's state.
    pub(super) claimed: Option<Claimed>,
    /// It is encoded after all records, and only under rules 3.
    #[borsh(skip)]
    pub(super) tracking: Tracking,
}

impl TargetRecord {
    /// Before the first plan.
    pub(super) fn first(target: &Target) -> Self {
        let state = TargetState {
            state: target.kind.first_state(),
            newest_plan: Digest::ZERO,
            newest_seq: CycleNumber::ZERO,
            recent_plans: Vec::new(),
            judging: None,
            changing_until: None,
            failed: None,
            records: BTreeMap::new(),
            advice: BTreeMap::new(),
            contradiction: None,
        };
        Self {
            state,
            newest: None,
            answerable: VecDeque::new(),
            pending: None,
            in_vain: 0,
            reported: CycleNumber::ZERO,
            heard: VecDeque::new(),
            claimed: None,
            tracking: Tracking::default(),
        }
    }

    /// FOLD-F7: as before the first plan, but for the newest one, whose number the next must exceed.
    pub(super) fn begin_again(&mut self, target: &Target) {
        let Self { state, newest, .. } = std::mem::replace(self, Self::first(target));
        self.newest = newest;
        (self.state.newest_plan, self.state.newest_seq) = (state.newest_plan, state.newest_seq);
    }

    /// Whether it is what plans for this target could have led to.
    pub(super) fn fits(&self, target: &Target, genesis: &Genesis) -> bool {
        let is_newest = match &self.newest {
            Some(newest) => {
                let plan = newest.document();
                plan.target == target.id
                    && (plan.seq, newest.digest()) == (self.state.newest_seq, self.state.newest_plan)
            }
            None => (self.state.newest_seq, self.state.newest_plan) == (CycleNumber::ZERO, Digest::ZERO),
        };
        let knows_policy = self.pending.as_ref().is_none_or(|pending| {
            pending.policy < genesis.policies.len() && pending.seen.len() <= REMEMBERED_VALUES
        });
        is_newest
            && knows_policy
            && self.answerable.len() <= ANSWERABLE_PLANS
            && self.heard.len() <= RECEIPTS_HEARD
            && self.in_vain <= MOST_ROLLBACKS
            && self.state.recent_plans.len() <= MAX_PLANS_PER_HOUR as usize
            && self.state.judging.is_none()
            && self.state.changing_until.is_none()
            && (self.state.contradiction.is_none() || self.claimed.is_some())
            && self.judgements_fit(target, genesis)
    }

    fn judgements_fit(&self, target: &Target, genesis: &Genesis) -> bool {
        let acts_here = |name: &String| {
            let action = genesis.policy(name).and_then(|policy| policy.action.as_ref());
            action.is_some_and(|action| action.target == target.id)
        };
        let newest = self.newest.as_ref().map(|newest| failed(newest.document()));
        let remembers_enough = |record: &AdviceRecord| {
            record.standing.as_ref().is_none_or(|advice| advice.seen.len() <= REMEMBERED_VALUES)
        };
        self.state.records.keys().chain(self.state.advice.keys()).all(acts_here)
            && self.state.advice.values().all(remembers_enough)
            && (self.state.failed.is_none() || self.state.failed == newest)
    }

    /// Its newest plan, if that is applied and waits to be judged by its symptom.
    pub(super) fn judging(&self, genesis: &Genesis) -> Option<Judging> {
        let pending = self.pending.as_ref().filter(|pending| pending.applied && !self.fell_back())?;
        let policy = genesis.policies.get(pending.policy).filter(|policy| policy.is_judged())?;
        Some(Judging { policy: policy.name.clone(), by: pending.by })
    }

    /// FOLD-E1: when its newest plan is judged, as things stand.
    pub(super) fn due(&self, permit: Option<&Permit>) -> Option<UnixMillis> {
        let (pending, newest) = self.pending.as_ref().zip(self.newest.as_ref())?;
        let expires = newest.document().expires_at;
        let by = pending.by.max(self.tracking.withdrawn_until().unwrap_or_default()); // FOLD-S7
        Some(if pending.may_be_applied(permit) { by.max(expires) } else { by })
    }

    /// FOLD-P6: until when it is changing: what waits for people, or is told to them, changes nothing. An agent that is
    /// away does not keep others waiting for as long as its plan is valid: see FOLD-S7.
    pub(super) fn changing_until(
        &self,
        target: &Target,
        permit: Option<&Permit>,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let is_acting = permit.is_some_and(|permit| permit.mode() == Mode::Act);
        let withdrawn = self.tracking.withdrawn_until().filter(|until| now < *until);
        let withdrawn = withdrawn.filter(|_| target.kind != TargetKind::Removed);
        if let Some(until) = self.tracking.withdraw_at.filter(|_| is_acting).or(withdrawn) {
            return Some(until); // FOLD-S7
        }
        let pending = self.pending.as_ref()?;
        let changes = pending.applied || pending.may_be_applied(permit) && now < pending.by;
        let is_notice = matches!(target.kind, TargetKind::Notice);
        (changes && !is_notice).then_some(pending.by)
    }

    /// FOLD-E4: if its newest plan was to take back what is still there, because no agent did it, that is tried again,
    /// so often, and not once people have looked.
    pub(super) fn try_again(&mut self, permit: Option<&Permit>) {
        let Some(plan) = self.newest.as_ref().map(|newest| newest.document()) else { return };
        let was_applied = self.state.recent_plans.last().is_some_and(|plan| plan.applied);
        if plan.reason == Reason::Rollback
            && !was_applied
            && plan.preconditions.state == self.state.state
            && permit.is_some_and(|permit| permit.lifted() < plan.seq)
        {
            self.in_vain += 1;
            self.state.failed = (self.in_vain < MOST_ROLLBACKS).then(|| failed(plan));
        }
    }

    /// FOLD-E9: whether its newest plan is a policy's fallback.
    pub(super) fn fell_back(&self) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.document().reason == Reason::Fallback)
    }

    /// FOLD-E4 and FOLD-E5: what the judgement of its newest plan changes.
    pub(super) fn remember(&mut self, pending: &Pending, effect: Effect, genesis: &Genesis) {
        let (Some(newest), Some(policy)) = (&self.newest, genesis.policies.get(pending.policy)) else {
            return;
        };
        match newest.document().reason {
            Reason::Threshold
            | Reason::Absence
            | Reason::Capacity
            | Reason::Detector
            | Reason::Expression => {}
            Reason::Rollback => return, // FOLD-E4
            Reason::Fallback => return, // FOLD-E9
        }
        self.state.records.entry(policy.name.clone()).or_default().count(effect);
        match effect {
            Effect::Worse => self.state.failed = Some(failed(newest.document())), // FOLD-E5
            Effect::Better | Effect::Inconclusive => {}
        }
    }
}

/// FOLD-E5 and FOLD-E4: what is to be taken back after this plan, if anything is.
const fn failed(plan: &Plan) -> FailedPlan {
    let policy = plan.policy;
    match plan.reason {
        Reason::Rollback => FailedPlan { policy, made: plan.preconditions.state, back: plan.desired },
        Reason::Threshold
        | Reason::Absence
        | Reason::Capacity
        | Reason::Detector
        | Reason::Expression
        | Reason::Fallback => FailedPlan { policy, made: plan.desired, back: plan.rollback },
    }
}
