//! Updates one target's record from observations, receipts and unanswered plans (rules FOLD-S2 to FOLD-S8).
//!
//! # Observed states (rules 3)
//!
//! - **FOLD-S1** A state report is refused unless it was signed for this cluster, at most two minutes of
//!   agreed time ago, by one key that is bound to one of its targets. Observations of targets to which that
//!   key is not bound are ignored.
//! - **FOLD-S2** An observation is ignored if a receipt is logged for a newer plan than the one that it
//!   names, or if a receipt or observation with a later agent timestamp is logged. Otherwise the observed
//!   state becomes the target's state. The state in a receipt for which the agent changed nothing is treated
//!   in the same way.
//! - **FOLD-S3** An observed state that differs from the stored state is a manual change, unless it is the
//!   first state that an agent reports or the desired state of an unanswered plan. A manual change starts the
//!   target's cooldown, and the preceding plan is not rolled back.
//! - **FOLD-S4** A target is manually paused after a manual change to paused, or if it is declared or first
//!   observed as paused although its newest plan did not pause it. This lasts until its state changes again.
//! - **FOLD-S5** A manual change *undoes* a plan if, within an hour, it moves the target from that plan's
//!   state back towards the previous state. After three undone plans, each within an hour of the previous
//!   one, the target is contested and gets no plan until it is resumed.
//! - **FOLD-S6** For a policy with `above` and `over`, events count as *answered* if their window started
//!   before the policy's newest plan was applied, before a manual change of its target, or before a switch
//!   that the policy changed was changed again.
//! - **FOLD-S7** A plan that no agent answers counts as changing until it is withdrawn, if `changing_at_once`
//!   limits its policy or its target is unreadable. It is withdrawn after `verify_within` or four times
//!   `stale_after`, whichever is shorter, and its mode becomes hold. It still counts for another
//!   `stale_after`, because an agent may hold the previous head. If its agent was silent, it also counts
//!   until `verify.by`, because it may have been applied. A late receipt that reports it as applied makes it
//!   valid again, unless the target was stopped in between.
//! - **FOLD-S8** After a withdrawal, or a receipt that reports that the target failed, the target backs off:
//!   it gets no plan for twice `stale_after`. The backoff doubles with each consecutive failure, up to ten
//!   minutes. An observation that names a withdrawn plan and finds the previous state proves that the plan
//!   was not applied. The plan then counts towards no limit, and the backoff ends if the agent was merely
//!   silent.
//! - **FOLD-S11** If a plan is applied more than two windows after it was logged, cooldowns and hourly
//!   budgets count it from the time at which it was applied.
//!
//! `setbacks` defines FOLD-S9 and FOLD-S10.

use super::TargetRecord;
use crate::{
    fold::{
        authority::Withdrawal,
        target_controls::TargetControls,
        tracking::{ObservationTime, PlanWithdrawal, TargetTrackingState, TargetView},
    },
    log::change::TargetUpdate,
    windows::{restraints::TargetBlockers, snapshot::RecentPlan},
};
use quorate_documents::{
    genesis::{Genesis, PLAN_HISTORY_RETENTION},
    plan::{DesiredState, Plan, PlanReason},
    receipt::{Receipt, ReceiptOutcome, Refusal},
    state_report::{TargetObservation, TargetReadResult},
};
use quorate_types::{Millis, UnixMillis};

/// A change to a target's state that no plan caused.
#[derive(Clone, Debug)]
pub(in crate::fold) struct ManualChange {
    pub(in crate::fold) fact: TargetUpdate,
    /// The policy whose plan this manual change undid, if that counts towards halting the policy's template
    /// (FOLD-S9).
    pub(in crate::fold) setback_for: Option<String>,
}

impl TargetRecord {
    /// Returns what the cluster currently believes about the target: its state, if an agent has reported one,
    /// and what restricts its next plan.
    pub(in crate::fold) fn belief(&self) -> TargetView {
        let TargetTrackingState { as_of, is_observed, unreadable_since, withdrawal, .. } = self.tracking;
        // A withdrawal is confirmed once an agent has seen that the plan was applied after all.
        let is_withdrawn = withdrawal.is_some_and(|withdrawal| !withdrawal.is_confirmed);
        TargetView {
            state: is_observed.then_some(self.state.state),
            unreadable_since,
            withdrawn: is_withdrawn.then_some(self.state.newest_seq),
            restraints: self.restraints(),
            as_of,
            reported: self.reported,
        }
    }

    /// Returns the conditions that restrict planning for the target. A pause that no plan caused counts as
    /// manual, even before an agent has confirmed it (FOLD-S4).
    pub(in crate::fold) fn restraints(&self) -> TargetBlockers {
        let mut restraints = self.tracking.restraints;
        let paused = DesiredState::Paused {};
        let is_paused = self.state.state == paused;
        // Rules 4 record who paused the target. Earlier rules infer it from the newest plan.
        if let Some(provenance) = &self.provenance {
            restraints.is_paused_by_hand = is_paused && provenance.is_pause_by_person(); // FOLD-U5
        } else {
            restraints.is_paused_by_hand |=
                is_paused && !self.tracking.is_observed && !self.newest_plan_requests(paused);
        }
        restraints
    }

    /// Makes the state of a running switch unknown, so that its next observation is committed (FOLD-N12).
    pub(in crate::fold) fn doubt_running_state(&mut self) {
        if let Some(provenance) = &mut self.provenance
            && self.state.state == (DesiredState::Running {})
        {
            provenance.may_have_unreported_pause = true;
            self.tracking.is_observed = false;
        }
    }

    fn newest_plan_requests(&self, state: DesiredState) -> bool {
        self.newest.as_ref().is_some_and(|plan| plan.document().desired == state)
    }

    pub(in crate::fold) fn newest_plan_lacks_receipt(&self) -> bool {
        self.reported < self.state.newest_seq
    }

    /// Prepares the record for a new plan. Clears any withdrawal of the previous plan and any backoff, and
    /// resets the count of manually undone plans if that count has expired (FOLD-S5).
    pub(in crate::fold) fn track_plan(&mut self, now: UnixMillis) {
        if self.tracking.undone.is_none_or(|at| now.since(at) >= PLAN_HISTORY_RETENTION) {
            self.tracking.restraints.resets = 0;
        }
        self.tracking.withdrawal = None;
        self.tracking.restraints.backoff_until = None;
    }

    /// Updates the record from an agent's observation of the target. The observation must contain new
    /// information (FOLD-S2, FOLD-S8). Returns the update to report, and the policy whose plan was undone, if
    /// that counts towards halting its template.
    pub(in crate::fold) fn track_observation(
        &mut self,
        observation: &TargetObservation,
        when: ObservationTime,
        genesis: &Genesis,
    ) -> (TargetUpdate, Option<String>) {
        self.tracking.as_of = when.stated;
        if observation.found == TargetReadResult::Unreadable {
            self.tracking.unreadable_since = Some(when.agreed);
            return (TargetUpdate::Unreadable, None);
        }
        self.tracking.unreadable_since = None;
        let state = if let TargetReadResult::State(state) = observation.found { Some(state) } else { None };

        // FOLD-S8: an observation that names the newest plan shows whether that plan was applied. It must
        // include a state, unless the target has none, such as a notice.
        let shows_plan_outcome =
            observation.seq == self.state.newest_seq && state.is_some() == self.state.state.is_persistent();
        let manual_change = state.and_then(|state| self.record_observed_state(state, when, genesis));
        if shows_plan_outcome {
            self.settle_withdrawal(state, when, genesis);
        }
        match manual_change {
            Some(ManualChange { fact, setback_for }) => (fact, setback_for),
            None => (state.map_or(TargetUpdate::Readable, TargetUpdate::Observed), None),
        }
    }

    /// Settles whether a withdrawn plan was applied, from the `state` that an agent has since found (FOLD-S8). Does
    /// nothing if the newest plan was not withdrawn.
    ///
    /// A plan is withdrawn if it has no receipt in time. Its agent may have applied it all the same, and died
    /// before sending one. A target in the plan's desired state is taken as proof of that.
    fn settle_withdrawal(&mut self, state: Option<DesiredState>, when: ObservationTime, genesis: &Genesis) {
        let is_applied = self.newest.as_ref().map(|plan| plan.document().desired) == state;
        let Some(withdrawal) = &mut self.tracking.withdrawal else { return };
        if is_applied {
            withdrawal.is_confirmed = true;
            self.update_late_plan_time(when, genesis);
            if let Some(plan) = self.state.recent_plans.last_mut() {
                plan.applied = true;
            }
        } else {
            let was_agent_silent = !withdrawal.was_unreadable;
            self.tracking.withdrawal = None;
            // A plan that was not applied counts towards no limit.
            self.state.recent_plans.pop_if(|plan| !plan.applied);
            if was_agent_silent {
                // The backoff was due to an agent that did not answer. The agent is back, and the target
                // itself is not failing.
                self.tracking.clear_backoff();
            }
        }
    }

    /// Updates the target's observed state, backoff and plan times from its newest receipt (FOLD-S2, FOLD-S6,
    /// FOLD-S8, FOLD-S11). Returns the manual change that the receipt reveals, if any.
    ///
    /// Call it before `log_receipt`, which overwrites values that it needs: the previous state, `reported`
    /// and `pending` to detect a manual change, and the plan's `applied` flag to detect a late application.
    pub(in crate::fold) fn track_receipt(
        &mut self,
        receipt: &Receipt,
        when: ObservationTime,
        genesis: &Genesis,
    ) -> Option<ManualChange> {
        let is_in_force = matches!(receipt.outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {});
        // FOLD-S2: if the agent changed nothing, the receipt's state counts as an observation. `Noop` is
        // excluded because its state is the one that the plan asked for, which is not a manual change.
        let is_observation = !is_in_force && receipt.before == receipt.after && receipt.after.is_persistent();
        let manual_change =
            if is_observation { self.record_observed_state(receipt.after, when, genesis) } else { None };
        // Every receipt sets the state. For an observation, `record_observed_state` has already compared it
        // with the previous state and stored it, so this call changes nothing.
        self.set_state(receipt.after, when);
        if let Some(provenance) = &mut self.provenance {
            provenance.record_receipt(receipt);
        }
        self.tracking.as_of = self.tracking.as_of.max(when.stated);
        self.tracking.unreadable_since = None;

        if receipt.plan == self.state.newest_plan {
            self.track_newest_plan_outcome(receipt, when, genesis);
        }
        manual_change
    }

    /// Ends the wait for the newest plan's receipt, and clears or extends the target's backoff by its outcome.
    fn track_newest_plan_outcome(&mut self, receipt: &Receipt, when: ObservationTime, genesis: &Genesis) {
        if receipt.outcome == (ReceiptOutcome::Applied {}) {
            self.update_late_plan_time(when, genesis);
        }
        let tracking = &mut self.tracking;
        tracking.withdraw_at = None;
        tracking.withdrawal = None;
        if matches!(receipt.outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {}) {
            tracking.clear_backoff();
            // FOLD-S6: the events that the policy has counted so far must not trigger another plan.
            if let Some(plan) = self.state.recent_plans.last()
                && receipt.after.is_persistent()
                && genesis.policy_index(&plan.policy).is_some()
            {
                tracking.answered.insert(plan.policy.clone(), when.later_of_agreed_and_agent_time());
            }
        } else if receipt.outcome == (ReceiptOutcome::Refused { why: Refusal::TargetFailed }) {
            tracking.back_off(when.agreed, genesis);
        }
    }

    /// Changes the recorded time of the newest plan to the time at which it was applied, if it was applied
    /// more than two windows after it was logged (FOLD-S11). Cooldowns run from that time, and must not be
    /// used up while the plan waits for its agent.
    fn update_late_plan_time(&mut self, when: ObservationTime, genesis: &Genesis) {
        let Some((plan, newest)) = self.state.recent_plans.last_mut().zip(self.newest.as_ref()) else {
            return;
        };
        // No agent applies an expired plan, so cap the time that the agent reported.
        let applied_at = when.later_of_agreed_and_agent_time().min(newest.document().expires_at);
        if !plan.applied && applied_at.since(plan.at) > genesis.parameters.window.times(2) {
            plan.at = applied_at;
        }
    }

    /// Stores the state that an agent reported. If it differs, clears what was recorded about the previous
    /// state.
    fn set_state(&mut self, state: DesiredState, when: ObservationTime) {
        self.tracking.is_observed = true;
        if let Some(provenance) = &mut self.provenance {
            // Any other state shows that no unreported pause is in force.
            if state != (DesiredState::Paused {}) {
                provenance.may_have_unreported_pause = false;
            }
        }
        if self.state.state == state {
            return;
        }
        self.state.state = state;
        // FOLD-D2: a different state ends any dispute of the earlier one.
        self.state.contradiction = None;
        self.claim = None;
        self.tracking.restraints.is_paused_by_hand = false;
        if let Some(provenance) = &mut self.provenance {
            provenance.paused_by = None;
        }
        if matches!(state, DesiredState::Paused {} | DesiredState::Running {}) {
            // FOLD-S6: events from before a pause or resume must not trigger another plan. `answered` has,
            // for each policy, the time up to which its events count as handled.
            for until in self.tracking.answered.values_mut() {
                *until = when.later_of_agreed_and_agent_time();
            }
        }
    }

    /// Records the state in which an agent found the target. Returns the manual change, if the state implies
    /// one (FOLD-S3 to FOLD-S5).
    fn record_observed_state(
        &mut self,
        to: DesiredState,
        when: ObservationTime,
        genesis: &Genesis,
    ) -> Option<ManualChange> {
        let from = self.state.state;
        let is_first_observation = !self.tracking.is_observed;
        let has_unanswered_plan = self.newest_plan_lacks_receipt()
            && (self.pending.is_some() || self.tracking.withdrawal.is_some());
        let is_plan_result = has_unanswered_plan && self.newest_plan_requests(to);
        self.set_state(to, when);

        if is_plan_result {
            return None;
        }
        // FOLD-S4: a first observation can show a manual pause, even if it equals the declared state.
        let is_first_unplanned = is_first_observation && !self.newest_plan_requests(to);
        if from == to && !is_first_unplanned {
            return None; // The state is as expected.
        }
        self.tracking.restraints.is_paused_by_hand = to == DesiredState::Paused {};

        if is_first_observation {
            // The previous state was only declared, so a difference does not show that anyone changed it.
            return None;
        }
        self.tracking.restraints.changed_by_hand = Some(when.later_of_agreed_and_agent_time());

        // A rollback would overwrite the manual change.
        self.state.failed = None;
        self.record_manual_provenance(to, when);
        let setback_for = self.count_undone_plan(from, to, when, genesis);
        if let Some(pending) = &mut self.pending {
            pending.applied = false; // Later readings no longer show the plan's effect.
        }
        Some(ManualChange { fact: TargetUpdate::ChangedByHand { from, to }, setback_for })
    }

    /// Records what a manual change to the state `to` implies, under rules 4 (FOLD-U1, FOLD-U5): it overrules
    /// a plan that has a receipt, and sets a size that policies must respect. The apparent manual change may
    /// instead be a late write by a plan that seemed to fail.
    fn record_manual_provenance(&mut self, to: DesiredState, when: ObservationTime) {
        // An engine may commit a write after its request has timed out, so the change may be the failed
        // plan's.
        let follows_failed_plan = self.newest_plan_requests(to)
            && self.tracking.restraints.unapplied > 0
            && self.newest.as_ref().is_some_and(|plan| when.agreed <= plan.document().expires_at);
        let has_receipt = !self.newest_plan_lacks_receipt();
        if let Some(provenance) = &mut self.provenance {
            // A plan that is obsolete for any reason other than a recovery no longer explains the change.
            let may_be_late_write =
                follows_failed_plan && matches!(provenance.obsolete, None | Some(Withdrawal::Recovered));
            provenance.may_have_unreported_pause = may_be_late_write && to == DesiredState::Paused {}; // FOLD-U5
            if has_receipt {
                // FOLD-U1: withdraw the plan, or a second agent that has no record of it would apply it
                // again.
                provenance.obsolete = Some(Withdrawal::Overruled);
            }
            if !may_be_late_write {
                // PLAN-47: policies must respect the size that a person chose.
                provenance.manual_amount = to.numeric_value();
            }
        }
    }

    /// Counts the last applied plan as undone if a manual change has moved the target back (FOLD-S5). Returns
    /// that plan's policy if this also counts towards halting its template (a setback, FOLD-S9).
    fn count_undone_plan(
        &mut self,
        from: DesiredState,
        to: DesiredState,
        when: ObservationTime,
        genesis: &Genesis,
    ) -> Option<String> {
        let plan = self.state.recent_plans.iter().rfind(|plan| plan.applied)?;
        let policy = genesis.policy(&plan.policy);
        let age = when.agreed.since(plan.at);
        // FOLD-E14: people are expected to resume a target that a policy has paused.
        let is_pause = policy.is_some_and(|policy| policy.pauses_until_resumed(genesis.rules));
        if is_pause || age >= PLAN_HISTORY_RETENTION || !reverses(plan, from, to) {
            return None;
        }
        // A plan that is reverted in several steps counts once.
        if self.tracking.undone != Some(plan.at) {
            self.tracking.undone = Some(plan.at);
            self.tracking.restraints.resets = self.tracking.restraints.resets.saturating_add(1);
        }
        let awaits_evaluation = self.pending.as_ref().is_some_and(|pending| pending.applied);
        let action = policy.and_then(|policy| policy.action.as_ref());
        let is_within_cooldown = action.is_some_and(|action| age < action.cooldown);

        // Only a prompt reversal of the policy's own choice shows that the plan was unwanted.
        let is_setback = plan.reason != PlanReason::Rollback && (awaits_evaluation || is_within_cooldown);
        is_setback.then(|| plan.policy.clone())
    }

    /// Updates the deadline for withdrawing a plan that has no receipt, when a window closes (FOLD-S7).
    /// Returns whether the plan is withdrawn now. `is_limited` states whether another policy's `changing_at_once`
    /// applies to the plan.
    pub(in crate::fold) fn track_unanswered(
        &mut self,
        controls: Option<&TargetControls>,
        is_limited: bool,
        now: UnixMillis,
        genesis: &Genesis,
    ) -> bool {
        let awaits_receipt =
            self.newest_plan_lacks_receipt() && controls.is_some_and(TargetControls::is_plan_released);
        let plan = self.newest.as_ref().map(|newest| newest.document());

        // Rollbacks and notifications are exempt from the limit on changing targets, so they never need to be
        // withdrawn.
        let is_exempt = |plan: &&Plan| {
            plan.reason == PlanReason::Rollback || matches!(plan.desired, DesiredState::Told { .. })
        };
        let Some(plan) = plan.filter(|plan| awaits_receipt && !is_exempt(plan)) else {
            self.tracking.withdraw_at = None;
            return false;
        };
        let parameters = &genesis.parameters;
        let was_unreadable = self.tracking.unreadable_since.is_some();
        if let Some(timeout) = self.receipt_timeout(is_limited, genesis) {
            self.tracking.withdraw_at.get_or_insert(now.plus(timeout));
        }
        let is_due = self.tracking.withdraw_at.take_if(|at| now >= *at).is_some();
        if !is_due {
            return false;
        }
        // The plan keeps counting as a change while an agent may still hold the previous head.
        let heads_are_stale = now.plus(parameters.stale_after);
        let until = if was_unreadable {
            heads_are_stale
        } else {
            // A silent agent may have applied the plan, so it also counts until its evaluation is due.
            heads_are_stale.max(plan.verify.by)
        };
        self.tracking.withdrawal = Some(PlanWithdrawal { until, was_unreadable, is_confirmed: false });
        self.tracking.back_off(now, genesis);
        true
    }

    /// Returns how long the newest plan may stay without a receipt. There is a limit only if the plan holds
    /// up other targets, or if the agent cannot read this one. `is_limited` states whether another policy's
    /// `changing_at_once` applies to the plan. The limit is the plan's verification period, and at most four
    /// times `stale_after`.
    fn receipt_timeout(&self, is_limited: bool, genesis: &Genesis) -> Option<Millis> {
        const ALL_TARGETS_PERMILLE: u32 = 1_000;
        let parameters = &genesis.parameters;
        let (verify_within, policy_permille) = self.newest_plan_limits(genesis)?;
        let changing_permille =
            policy_permille.unwrap_or(ALL_TARGETS_PERMILLE).min(parameters.changing_milli);
        // If only a fraction of the targets may change at once, this plan uses up part of that limit.
        let holds_up_others = changing_permille < ALL_TARGETS_PERMILLE || is_limited;
        let needs_timeout = holds_up_others || self.tracking.unreadable_since.is_some();
        needs_timeout.then(|| verify_within.min(parameters.stale_after.times(4)))
    }
}

/// Returns whether a change between two states starts where the plan left the target, and moves it back.
///
/// For example, a plan raised a pool from 4 to 8. A change from 8 to 6 reverses it, but one from 8 to 10 does
/// not.
fn reverses(plan: &RecentPlan, from: DesiredState, to: DesiredState) -> bool {
    if plan.to != from {
        return false;
    }
    match (plan.from.numeric_value(), from.numeric_value(), to.numeric_value()) {
        (Some(before), Some(planned), Some(now)) => {
            let plan_raised = before < planned;
            let change_lowered = now < planned;
            plan_raised == change_lowered
        }
        // A state without a number has no direction, so any change counts.
        (_, _, _) => true,
    }
}
