//! Evaluates plans and shadow-mode plans when they are due, and compares the states that agents reported with the
//! metrics. `effect` and `claim` define the rules, and decide the result for one target.

use std::cell::LazyCell;

use super::{TargetTable, build_plan_effect_change};
use crate::{
    fold::{
        claim,
        effect::{evaluate_symptom, has_worsened, keeps_added_capacity},
        operations::OperatorState,
        readings::IndicatorHistory,
        record::TargetRecord,
    },
    log::change::{AdviceOutcome, FoldChange, MergedWindow, PlanEffect},
    windows::{
        selection::SeriesLookup,
        snapshot::{IndicatorObservation, PendingAdvice},
    },
};
use quorate_documents::{
    advice::Advice,
    genesis::Genesis,
    plan::{Plan, PlanReason},
    policy::{Policy, Selector},
};
use quorate_types::{CommitteeSize, Digest, TargetId, UnixMillis};

impl TargetTable {
    /// Returns whether the effect of this plan of the target at index `index` is still to be evaluated.
    pub(in crate::fold) fn is_being_evaluated(&self, index: usize, plan: Digest) -> bool {
        self.records
            .get(index)
            .and_then(|record| record.pending.as_ref())
            .is_some_and(|pending| pending.plan == plan)
    }

    /// Starts the evaluation period of the target's newest plan once it is approved (FOLD-G6).
    /// `recent_values` returns a policy's newest indicator values, which become the baseline.
    pub(in crate::fold) fn start_evaluation(
        &mut self,
        index: usize,
        now: UnixMillis,
        genesis: &Genesis,
        recent_values: impl Fn(usize) -> Vec<IndicatorObservation>,
    ) {
        let Some(pending) = self.records.get_mut(index).and_then(|record| record.pending.as_mut()) else {
            return;
        };
        let action = pending.policy(genesis).and_then(|policy| policy.action.as_ref());
        if let Some(action) = action {
            // The period starts with the approval, but the plan's own deadline still applies.
            pending.by = pending.by.min(now.plus(action.verify_within));
            pending.baseline = pending.policy.map_or_default(recent_values);
        }
    }

    /// Postpones the evaluation of the target's newest plan if it was applied late (FOLD-E10).
    /// `recent_values` returns a policy's newest indicator values, which become the baseline if the symptom
    /// has grown in the meantime.
    pub(in crate::fold) fn postpone_evaluation(
        &mut self,
        index: usize,
        now: UnixMillis,
        genesis: &Genesis,
        recent_values: impl Fn(usize) -> Vec<IndicatorObservation>,
    ) {
        let Some(record) = self.records.get_mut(index) else { return };
        let Some((verify_within, _)) = record.newest_plan_limits(genesis) else { return };
        let (Some(pending), Some(newest)) = (&mut record.pending, &record.newest) else { return };
        // An agent never applies an expired plan, however late its receipt arrives.
        let new_deadline = now.min(newest.document().expires_at).plus(verify_within);
        // A delay of up to one window is normal.
        if new_deadline > pending.by.plus(genesis.parameters.window) {
            pending.by = new_deadline;
            let values = pending.policy.map_or_default(recent_values);
            if pending
                .policy(genesis)
                .is_some_and(|policy| has_worsened(&policy.condition, &pending.baseline, &values))
            {
                pending.baseline = values;
            }
        }
    }

    /// Evaluates the effect of each plan that is due in this closed window (FOLD-E1).
    pub(in crate::fold) fn evaluate_due_plans(
        &mut self,
        closed: &MergedWindow,
        genesis: &Genesis,
        operations: &OperatorState,
        histories: &[IndicatorHistory],
    ) -> Vec<FoldChange> {
        let end = closed.window.end_time(genesis.parameters.window);
        let mut changes = Vec::new();
        for (index, (record, target)) in self.records.iter_mut().zip(&genesis.targets).enumerate() {
            let controls = operations.target(index);
            let is_catching_up = match (&mut record.pending, &record.newest) {
                (Some(pending), Some(plan)) => {
                    pending.catch_up_baseline(plan.document(), end, histories, genesis)
                }
                (None, _) | (_, None) => false,
            };
            let is_due = record.evaluation_due_at(controls).is_some_and(|due| end >= due);
            if !is_due {
                if record.tracking.awaits_gain_until.is_some_and(|until| end >= until) {
                    // FOLD-E12: the gain from added workers was not measured in time.
                    changes.extend(record.settle_gain(PlanEffect::Inconclusive, genesis));
                }
                continue;
            }
            // FOLD-E12: a plan that added workers goes on to wait for a measurement of its gain.
            record.await_gain(end, genesis);
            // Nothing is pending if the plan now waits for its gain.
            let Some(pending) = record.pending.take() else { continue };
            let plan = if record.newest_plan_is_fallback() {
                None // FOLD-E9: its policy had no data to act on, so the effect is inconclusive.
            } else {
                record.newest.as_ref().map(|plan| plan.document())
            };
            let effect = match plan.map(|plan| pending.evaluate_effect(plan, closed, genesis)) {
                // FOLD-E13: the newest exports still describe the time before the plan.
                Some(PlanEffect::Worse) if is_catching_up => PlanEffect::Inconclusive,
                Some(effect) => effect,
                None => PlanEffect::Inconclusive,
            };
            if effect == PlanEffect::Worse
                && let Some(plan) = plan
                && let Some(policy) = pending.policy(genesis)
                && counts_towards_halt(plan, policy, genesis)
            {
                self.setbacks.record_failure(&policy.name, &target.id, closed.closed_at, genesis); // FOLD-S9
            }
            record.record_effect(&pending, effect, genesis);
            if let Some(policy) = pending.policy(genesis) {
                record.retry_rollback(controls, policy, genesis.rules); // FOLD-E4
            }
            changes.push(build_plan_effect_change(&target.id, &pending, effect));
        }
        changes
    }

    /// Settles the effect of a target's newest plan, if that plan added workers (FOLD-E12).
    pub(in crate::fold) fn record_gain(
        &mut self,
        index: usize,
        effect: PlanEffect,
        genesis: &Genesis,
    ) -> Option<FoldChange> {
        let record = self.records.get_mut(index)?;
        // The gain may be measured before the plan is due. The time is unused, because the wait ends at once.
        record.await_gain(UnixMillis::ZERO, genesis);
        self.changing = None; // The cached set of changing targets is now out of date.
        record.settle_gain(effect, genesis)
    }

    /// Marks the effect of the target's newest plan as inconclusive, because the plan can no longer be
    /// applied (FOLD-G4).
    pub(in crate::fold) fn abandon_plan(
        &mut self,
        index: usize,
        now: Option<UnixMillis>,
        genesis: &Genesis,
    ) -> Option<FoldChange> {
        let (record, target) = self.records.get_mut(index).zip(genesis.targets.get(index))?;
        let pending = record.pending.take()?;
        if let Some((plan, now)) = record.state.recent_plans.last_mut().zip(now) {
            plan.at = now; // Cooldowns start now, so that operators are not asked again at once.
        }
        record.record_effect(&pending, PlanEffect::Inconclusive, genesis);
        Some(build_plan_effect_change(&target.id, &pending, PlanEffect::Inconclusive))
    }

    /// Records a policy's shadow-mode plan (FOLD-E7). `baseline` holds the newest values of the policy's
    /// indicator. If the plan replaces an earlier shadow-mode plan, returns the evaluated outcome of the
    /// earlier one.
    pub(in crate::fold) fn record_shadow_plan(
        &mut self,
        index: usize,
        policy: &str,
        advice: &Advice,
        baseline: Vec<IndicatorObservation>,
    ) -> Option<FoldChange> {
        let plan = advice.plan();
        let record = self.records.get_mut(index)?.state.advice.entry(policy.to_owned()).or_default();
        let pending = PendingAdvice {
            seq: plan.seq,
            digest: Digest::of(&advice.to_bytes()),
            by: plan.verify.by,
            from: plan.preconditions.state,
            to: plan.desired,
            newest_plan: plan.prev,
            seen: baseline,
        };
        let superseded = record.standing.replace(pending)?;
        // The earlier plan was replaced before its deadline, so it cannot be evaluated.
        record.record_outcome(AdviceOutcome::Unknown);
        Some(build_shadow_outcome_change(policy, &plan.target, superseded, AdviceOutcome::Unknown))
    }

    /// Evaluates each shadow-mode plan whose deadline is at or before the end of this closed window. Such a
    /// plan is never applied, so the result shows how its symptom developed without it (FOLD-E8).
    pub(in crate::fold) fn evaluate_shadow_plans(
        &mut self,
        closed: &MergedWindow,
        genesis: &Genesis,
    ) -> Vec<FoldChange> {
        let end = closed.window.end_time(genesis.parameters.window);
        let mut changes = Vec::new();
        for (TargetRecord { state, .. }, target) in self.records.iter_mut().zip(&genesis.targets) {
            for (name, record) in &mut state.advice {
                let Some(advice) = record.standing.take_if(|advice| end >= advice.by) else { continue };
                // The outcome is known only if the target has the same state and newest plan as then, and its
                // metrics do not contradict that state.
                let is_untouched = state.state == advice.from
                    && state.newest_plan == advice.newest_plan
                    && state.contradiction.is_none();
                let outcome = match genesis.policy_index(name) {
                    Some(index) if is_untouched => {
                        evaluate_symptom(closed, genesis, index, &advice.seen).into()
                    }
                    Some(_) | None => AdviceOutcome::Unknown,
                };
                record.record_outcome(outcome);
                changes.push(build_shadow_outcome_change(name, &target.id, advice, outcome));
            }
        }
        changes
    }

    /// Compares the states that agents reported with this window's series, and returns a finding for each
    /// target whose metrics contradict its reported state (FOLD-D1 to FOLD-D4). `is_partial` returns whether
    /// too few reports have all of a selector's series.
    pub(in crate::fold) fn check_reported_states(
        &mut self,
        closed: &MergedWindow,
        genesis: &Genesis,
        size: CommitteeSize,
        is_partial: impl Fn(&Selector) -> bool,
    ) -> Vec<FoldChange> {
        let series = LazyCell::new(|| SeriesLookup::new(genesis.rules, &closed.series));
        let mut changes = Vec::new();
        for (record, target) in self.records.iter_mut().zip(&genesis.targets) {
            let Some(claimed) = &mut record.claim else { continue };
            let state = &mut record.state;
            let previous = state.contradiction;
            // `target.seen` selects the series that measure the target's state. A partial sum proves nothing
            // (MERGE-12).
            let is_measured = !target.seen.is_empty() && !target.seen.iter().any(&is_partial);
            let measured =
                if is_measured { claim::observed_sum(&target.seen, &series, closed, size) } else { None };
            state.contradiction = claimed.compare_with_metrics(
                state.state,
                previous,
                measured,
                target,
                closed,
                &genesis.parameters,
            );
            if let Some(contradiction) = &state.contradiction {
                let finding = claimed.build_mismatch_finding(contradiction, state.state, target, closed);
                changes.push(FoldChange::Found { cycle: closed.cycle, finding }); // FOLD-D4
            }
        }
        changes
    }
}

/// Returns whether a plan that made things worse counts towards halting its policy's template (FOLD-S9).
fn counts_towards_halt(plan: &Plan, policy: &Policy, genesis: &Genesis) -> bool {
    let is_policys_choice = !matches!(plan.reason, PlanReason::Rollback | PlanReason::Proposal);
    genesis.rules.halts_templates() && is_policys_choice && !keeps_added_capacity(plan, policy, genesis.rules)
}

fn build_shadow_outcome_change(
    policy: &str,
    target: &TargetId,
    advice: PendingAdvice,
    regret: AdviceOutcome,
) -> FoldChange {
    FoldChange::AdviceScored {
        policy: policy.to_owned(),
        target: target.clone(),
        advice: Box::new(advice),
        regret,
    }
}
