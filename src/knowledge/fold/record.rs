//! The fold's record of one target, including the outcome of its newest plan (rules FOLD-E1, FOLD-E4,
//! FOLD-E5, FOLD-P6). [`super::targets`] logs the plans and receipts for all targets.

pub(super) mod observations;
pub(super) mod recent_history;

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::{
    claim::AgentReportedState,
    effect::PlanAwaitingEvaluation,
    provenance::{MAX_PLANS_ACCEPTING_RECEIPTS, Provenance},
    readings::MAX_RECENT_VALUES,
    target_controls::TargetControls,
    tracking::TargetTrackingState,
};
use crate::{
    log::change::PlanEffect,
    windows::snapshot::{AdviceRecord, FailedPlan, PendingEvaluation, TargetState},
};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, MAX_PLANS_PER_HOUR},
    plan::{Plan, PlanReason},
    policy::{Policy, Target, TargetKind},
    rules::Rules,
};
use quorate_types::{CycleNumber, Digest, Millis, UnixMillis};

/// The number of receipt digests stored per target to detect duplicates (FOLD-A3). It equals the capacity of
/// an agent's outbox, whose receipts the agent may sign again with a new key.
pub(super) const MAX_RECEIPT_DIGESTS: usize = 64;

/// The maximum number of consecutive attempts to roll back the same plan while no agent applies the rollback
/// (FOLD-E4). After that, the target can receive other plans again.
const MAX_ROLLBACK_ATTEMPTS: u32 = 3;

/// The state, plans and receipts that the fold stores for one target.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct TargetRecord {
    /// The target's state as the control cycle sees it. Its fields `judging` and `changing_until` are not
    /// stored here, because they are derived from this record's `pending` field.
    pub(super) state: TargetState,
    /// The newest logged plan, with the certificate that was ordered. It is served to agents.
    #[borsh(skip)]
    pub(super) newest: Option<Arc<Certified<Plan>>>,
    /// The sequence numbers and digests of the newest logged plans, oldest first.
    pub(super) answerable: VecDeque<(CycleNumber, Digest)>,
    pub(super) pending: Option<PlanAwaitingEvaluation>,
    /// The number of consecutive rollbacks of the same plan that were not applied.
    pub(super) unapplied_rollbacks: u32,
    /// The sequence number of the newest plan that has a logged receipt.
    pub(super) reported: CycleNumber,
    /// The body digests of the newest logged receipts, oldest first.
    pub(super) receipt_digests: VecDeque<Digest>,
    /// The newest receipt that reports the target's state.
    pub(super) claim: Option<AgentReportedState>,
    /// The target's observed states, manual changes and withdrawn plans. They are encoded separately, after
    /// the records of all targets, and only under rules 3.
    #[borsh(skip)]
    pub(super) tracking: TargetTrackingState,
    /// It exists only under rules 4, and is encoded separately.
    #[borsh(skip)]
    pub(super) provenance: Option<Provenance>,
}

impl TargetRecord {
    /// Returns the record of a target that has no plan yet.
    pub(super) fn for_new_target(target: &Target, rules: Rules) -> Self {
        let state = TargetState {
            state: target.kind.initial_state(),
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
            unapplied_rollbacks: 0,
            reported: CycleNumber::ZERO,
            receipt_digests: VecDeque::new(),
            claim: None,
            tracking: TargetTrackingState::default(),
            provenance: rules.derives_modes().then(Provenance::default),
        }
    }

    /// Resets the record of a target that was added again (FOLD-F7). The newest plan is kept, because the
    /// next plan must have a higher sequence number.
    pub(super) fn reset_for_readded_target(&mut self, target: &Target, rules: Rules) {
        let Self { state, newest, .. } = std::mem::replace(self, Self::for_new_target(target, rules));
        self.newest = newest;
        self.state.newest_plan = state.newest_plan;
        self.state.newest_seq = state.newest_seq;
    }

    /// Returns whether the record is consistent with this target and genesis, and within its size limits.
    pub(super) fn is_consistent_with(&self, target: &Target, genesis: &Genesis) -> bool {
        let matches_newest_plan = match &self.newest {
            Some(newest) => {
                let plan = newest.document();
                plan.target == target.id
                    && (plan.seq, newest.digest()) == (self.state.newest_seq, self.state.newest_plan)
            }
            None => (self.state.newest_seq, self.state.newest_plan) == (CycleNumber::ZERO, Digest::ZERO),
        };
        let is_pending_valid = self.pending.as_ref().is_none_or(|pending| {
            let is_policy_valid = match pending.policy {
                Some(index) => index < genesis.policies.len(),
                // Only a proposal's plan can lack a policy.
                None => genesis.rules.accepts_proposals(),
            };
            is_policy_valid && pending.baseline.len() <= MAX_RECENT_VALUES
        });

        let is_within_size_limits = self.answerable.len() <= MAX_PLANS_ACCEPTING_RECEIPTS
            && self.receipt_digests.len() <= MAX_RECEIPT_DIGESTS
            && self.unapplied_rollbacks <= MAX_ROLLBACK_ATTEMPTS
            && self.state.recent_plans.len() <= MAX_PLANS_PER_HOUR as usize;
        // These two are derived for each snapshot, and are never stored.
        let has_derived_fields = self.state.judging.is_some() || self.state.changing_until.is_some();
        let has_contradiction_without_claim = self.state.contradiction.is_some() && self.claim.is_none();
        matches_newest_plan
            && is_pending_valid
            && is_within_size_limits
            && !has_derived_fields
            && !has_contradiction_without_claim
            && self.evaluations_are_consistent(target, genesis)
    }

    /// Returns whether the stored results and shadow plans (advice) belong to policies that act on this
    /// target, each shadow plan's baseline is within its size limit, and any failed plan is the newest one.
    fn evaluations_are_consistent(&self, target: &Target, genesis: &Genesis) -> bool {
        let acts_on_target = |name: &String| {
            let action = genesis.policy(name).and_then(|policy| policy.action.as_ref());
            action.is_some_and(|action| action.target == target.id)
        };
        let is_failed_plan_newest = self.state.failed.as_ref().is_none_or(|failed| {
            let Some(newest) = &self.newest else { return false };
            let plan = newest.document();
            // Under rules 4, a failed plan outlasts a change of its policy's timing, which changes the
            // digest.
            let may_be_retimed = genesis.rules.safeguards_outlast_new_timing();
            *failed == to_failed_plan(plan, if may_be_retimed { failed.policy } else { plan.policy })
        });
        let is_baseline_bounded = |record: &AdviceRecord| {
            record.standing.as_ref().is_none_or(|advice| advice.seen.len() <= MAX_RECENT_VALUES)
        };
        self.state.records.keys().chain(self.state.advice.keys()).all(acts_on_target)
            && self.state.advice.values().all(is_baseline_bounded)
            && is_failed_plan_newest
    }

    /// Returns the policy and the evaluation deadline of the newest plan, if that plan is applied and its
    /// effect on the symptom is still to be evaluated.
    pub(super) fn pending_evaluation(&self, genesis: &Genesis) -> Option<PendingEvaluation> {
        let pending =
            self.pending.as_ref().filter(|pending| pending.applied && !self.newest_plan_is_fallback())?;
        let policy = pending.policy(genesis).filter(|policy| policy.is_evaluated_under(genesis.rules))?;
        Some(PendingEvaluation { policy: policy.name.clone(), by: pending.by })
    }

    /// Returns the time at which the effect of the newest plan is currently due to be evaluated (FOLD-E1).
    pub(super) fn evaluation_due_at(&self, controls: Option<&TargetControls>) -> Option<UnixMillis> {
        let (pending, newest) = self.pending.as_ref().zip(self.newest.as_ref())?;
        let expires = newest.document().expires_at;
        let by = pending.by.max(self.tracking.withdrawal_deadline().unwrap_or_default()); // FOLD-S7
        Some(if pending.may_be_applied(controls) { by.max(expires) } else { by })
    }

    /// Returns the time until which the target counts towards the limit on the number of targets that may
    /// change at the same time (FOLD-P6). Notifications and plans that wait for approvals do not count. An
    /// agent that is down does not block other targets for the whole lifetime of its plan; see FOLD-S7.
    pub(super) fn change_in_progress_until(
        &self,
        target: &Target,
        controls: Option<&TargetControls>,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        // FOLD-S7: a plan without a receipt, which agents may apply, counts until it is withdrawn, and for a
        // while after that.
        if let Some(withdraw_at) = self.tracking.withdraw_at
            && controls.is_some_and(TargetControls::is_plan_released)
        {
            return Some(withdraw_at);
        }
        if let Some(until) = self.tracking.withdrawal_deadline()
            && now < until
            && target.kind != TargetKind::Removed
        {
            return Some(until);
        }

        // Otherwise the target is changing until its plan's effect is evaluated, at the time `pending.by`.
        let pending = self.pending.as_ref()?;
        // A plan without a receipt counts only until its deadline, because its agent may be down.
        let is_changing = pending.applied || (pending.may_be_applied(controls) && now < pending.by);
        let is_notice = matches!(target.kind, TargetKind::Notice);
        (is_changing && !is_notice).then_some(pending.by)
    }

    /// Schedules another rollback if the newest plan is a rollback that no agent applied and the target is
    /// unchanged (FOLD-E4). Retries end at the attempt limit, or when an operator resumes the target. Under rules 4,
    /// only the attempts that an agent has answered count.
    pub(super) fn retry_rollback(
        &mut self,
        controls: Option<&TargetControls>,
        policy: &Policy,
        rules: Rules,
    ) {
        let Some(plan) = self.newest.as_ref().map(|newest| newest.document()) else { return };
        let was_applied = self.state.recent_plans.last().is_some_and(|plan| plan.applied);
        let is_target_unchanged = plan.preconditions.state == self.state.state;
        let is_unapplied_rollback =
            plan.reason == PlanReason::Rollback && !was_applied && is_target_unchanged;
        if !is_unapplied_rollback {
            return;
        }
        let is_rules_4 = rules.derives_modes();
        let have_retries_ended = if is_rules_4 {
            // A resume ends the retries by using up the attempts.
            self.unapplied_rollbacks >= MAX_ROLLBACK_ATTEMPTS
        } else {
            controls.is_none_or(|controls| controls.resumed_in_cycle() >= plan.seq)
        };
        if have_retries_ended {
            return;
        }

        let has_receipt = self.reported >= plan.seq;
        if has_receipt || !is_rules_4 {
            self.unapplied_rollbacks += 1;
        }
        // The planner rolls back whichever plan is marked as failed.
        let has_attempts_left = self.unapplied_rollbacks < MAX_ROLLBACK_ATTEMPTS;
        self.state.failed = has_attempts_left.then(|| to_failed_plan(plan, Digest::of_value(policy)));
    }

    /// Gives up the newest plan if it is a rollback, so that it is not tried again (FOLD-E6).
    pub(super) fn give_up_rollback(&mut self) {
        if self.newest_plan_has_reason(PlanReason::Rollback) {
            self.unapplied_rollbacks = MAX_ROLLBACK_ATTEMPTS;
        }
    }

    pub(super) fn newest_plan_has_reason(&self, reason: PlanReason) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.document().reason == reason)
    }

    /// Returns the time that the newest plan has to show an effect, and its own limit on the share of changing
    /// targets.
    pub(super) fn newest_plan_limits(&self, genesis: &Genesis) -> Option<(Millis, Option<u32>)> {
        let (pending, newest) = self.pending.as_ref().zip(self.newest.as_ref())?;
        if pending.policy.is_none() || newest.document().reason == PlanReason::Proposal {
            return Some((genesis.governance.proposals.verify_within, None));
        }
        let action = pending.policy(genesis)?.action.as_ref()?;
        Some((action.verify_within, action.controls.changing_milli))
    }

    /// Returns whether the newest plan applies a policy's fallback state, which is used when the policy has
    /// no reliable input (FOLD-E9).
    pub(super) fn newest_plan_is_fallback(&self) -> bool {
        self.newest_plan_has_reason(PlanReason::Fallback)
    }

    /// Records the evaluated effect of the newest plan in its policy's results, and marks the plan as failed
    /// if it made things worse (FOLD-E4, FOLD-E5).
    pub(super) fn record_effect(
        &mut self,
        pending: &PlanAwaitingEvaluation,
        effect: PlanEffect,
        genesis: &Genesis,
    ) {
        let (Some(newest), Some(policy)) = (&self.newest, pending.policy(genesis)) else {
            return;
        };
        match newest.document().reason {
            PlanReason::Threshold
            | PlanReason::Absence
            | PlanReason::Capacity
            | PlanReason::Detector
            | PlanReason::Expression => {}
            PlanReason::Rollback => return, // FOLD-E4: the policy did not choose it.
            PlanReason::Fallback => return, // FOLD-E9: the policy had no data to act on.
            PlanReason::Proposal => return, // FOLD-Q8: the result counts for the proposer.
        }
        self.state.records.entry(policy.name.clone()).or_default().record_effect(effect);
        let digest = Digest::of_value(policy);
        match effect {
            PlanEffect::Worse => self.state.failed = Some(to_failed_plan(newest.document(), digest)), // FOLD-E5
            PlanEffect::Better | PlanEffect::Inconclusive => {}
        }
    }
}

/// Returns the record of the state change to roll back if `plan` fails. If `plan` is itself a rollback, the
/// record describes the original change that it was meant to revert (FOLD-E5, FOLD-E4).
/// `policy` is the current digest of the plan's policy, whose timing may have changed.
const fn to_failed_plan(plan: &Plan, policy: Digest) -> FailedPlan {
    match plan.reason {
        PlanReason::Rollback => FailedPlan { policy, made: plan.preconditions.state, back: plan.desired },
        PlanReason::Threshold
        | PlanReason::Absence
        | PlanReason::Capacity
        | PlanReason::Detector
        | PlanReason::Expression
        | PlanReason::Proposal
        | PlanReason::Fallback => FailedPlan { policy, made: plan.desired, back: plan.rollback },
    }
}
