//! Evaluates the effect of a logged plan, or the outcome of not applying a shadow-mode plan, from merged
//! readings (rules FOLD-E1 to FOLD-E3 and FOLD-E8).

use borsh::{BorshDeserialize, BorshSerialize, io};

use super::{readings::IndicatorHistory, target_controls::TargetControls};
use crate::{
    log::change::{AdviceOutcome, MergedWindow, PlanEffect},
    windows::snapshot::{AdviceRecord, Finality, IndicatorObservation, TrackRecord},
};
use quorate_documents::{
    genesis::Genesis,
    plan::{DesiredState, Plan, PlanReason},
    policy::{
        ActionKind, Condition, IfWorse, Policy, Statistic, ThresholdSide,
        expression::{Expression, StepValue, Truth},
    },
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{CycleNumber, Digest, Quantity, UnixMillis};

/// A logged plan whose effect has not been evaluated yet.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct PlanAwaitingEvaluation {
    pub(super) seq: CycleNumber,
    pub(super) plan: Digest,
    /// The deadline by which the symptom must have ended.
    pub(super) by: UnixMillis,
    /// The index of the policy whose symptom shows the effect. A proposal's plan may have none.
    #[borsh(serialize_with = "write_policy_index", deserialize_with = "read_policy_index")]
    pub(super) policy: Option<usize>,
    /// Whether a logged receipt reports that the target is in the plan's desired state.
    pub(super) applied: bool,
    /// Whether any logged receipt reports an outcome for the plan.
    pub(super) answered: bool,
    /// The most recent values, at the time when the plan was logged, of the metric that its policy watches.
    /// The oldest is first.
    pub(super) baseline: Vec<IndicatorObservation>,
}

/// Writes an index as earlier rules do, and its absence as a number that is never an index.
#[expect(clippy::ref_option, reason = "borsh passes the field by reference")]
fn write_policy_index<W: io::Write>(index: &Option<usize>, writer: &mut W) -> io::Result<()> {
    index.map_or(u64::MAX, |index| index as u64).serialize(writer)
}

fn read_policy_index<R: io::Read>(reader: &mut R) -> io::Result<Option<usize>> {
    let index = u64::deserialize_reader(reader)?;
    if index == u64::MAX {
        return Ok(None);
    }
    usize::try_from(index).map(Some).map_err(io::Error::other)
}

impl PlanAwaitingEvaluation {
    pub(super) fn policy<'a>(&self, genesis: &'a Genesis) -> Option<&'a Policy> {
        genesis.policies.get(self.policy?)
    }

    /// Returns whether an agent may still apply this plan, however late. That is the case if no receipt
    /// reports its outcome yet, and the plan is released to agents.
    pub(super) fn may_be_applied(&self, controls: Option<&TargetControls>) -> bool {
        !self.answered && controls.is_some_and(TargetControls::is_plan_released)
    }

    /// Lets the baseline follow a worsening value until every sender has exported since the plan, because those exports
    /// describe the time before it (FOLD-E13). Returns whether that is still so in the window that ends at `end`.
    pub(super) fn catch_up_baseline(
        &mut self,
        plan: &Plan,
        end: UnixMillis,
        histories: &[IndicatorHistory],
        genesis: &Genesis,
    ) -> bool {
        if !genesis.rules.tracks_senders() {
            return false;
        }
        let history = self.policy.and_then(|index| histories.get(index));
        let Some((policy, history)) = self.policy(genesis).zip(history) else { return false };
        let is_catching_up = matches!(policy.condition, Condition::Threshold { .. })
            && end.plus(genesis.parameters.window) < plan.issued_at.plus(history.learned_interval());
        if is_catching_up && has_worsened(&policy.condition, &self.baseline, &history.recent_values()) {
            self.baseline = history.recent_values();
        }
        is_catching_up
    }

    /// Evaluates the plan's effect after a window that ends at or after the deadline [`Self::by`] (FOLD-E2,
    /// FOLD-E3).
    pub(super) fn evaluate_effect(
        &self,
        plan: &Plan,
        closed: &MergedWindow,
        genesis: &Genesis,
    ) -> PlanEffect {
        let is_proposed = plan.reason == PlanReason::Proposal;
        let pauses_for_events = self.policy(genesis).is_some_and(|policy| {
            let policy_pauses =
                policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause);
            let pauses = if is_proposed { plan.desired == DesiredState::Paused {} } else { policy_pauses };
            policy.indicator.statistic == Statistic::Increase && pauses
        });
        if !is_proposed
            && self.policy(genesis).is_some_and(|policy| policy.switches_without_evaluation(genesis.rules))
        {
            return PlanEffect::Inconclusive; // FOLD-E14
        }
        let Some(index) = self.policy else { return PlanEffect::Inconclusive };
        if !self.applied {
            return PlanEffect::Inconclusive; // FOLD-E2
        }
        let evaluate = if is_proposed { compare_symptom } else { evaluate_symptom };
        let effect = evaluate(closed, genesis, index, &self.baseline);
        if effect == PlanEffect::Worse && pauses_for_events && genesis.rules.protects_pauses() {
            return PlanEffect::Inconclusive; // FOLD-E11: work that was already running may still fail.
        }
        effect
    }
}

impl TrackRecord {
    /// Adds the evaluated effect of one plan to this record of a policy's results.
    pub(super) const fn record_effect(&mut self, effect: PlanEffect) {
        match effect {
            PlanEffect::Better => {
                self.better = self.better.saturating_add(1);
                self.failures_in_a_row = 0;
            }
            PlanEffect::Worse => {
                self.worse = self.worse.saturating_add(1);
                self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
            }
            PlanEffect::Inconclusive => self.inconclusive = self.inconclusive.saturating_add(1),
        }
    }
}

impl AdviceRecord {
    /// Adds the outcome of one shadow-mode plan to this record of a policy's results.
    pub(super) const fn record_outcome(&mut self, regret: AdviceOutcome) {
        let counter = match regret {
            AdviceOutcome::Needless => &mut self.needless,
            AdviceOutcome::Regretted => &mut self.regretted,
            AdviceOutcome::Unknown => &mut self.unknown,
        };
        *counter = counter.saturating_add(1);
    }
}

/// Returns whether a plan added capacity that stays even if the symptom gets worse, which does not show harm (FOLD-E14).
pub(super) fn keeps_added_capacity(plan: &Plan, policy: &Policy, rules: Rules) -> bool {
    rules.keeps_added_capacity()
        && plan.desired.numeric_value() > plan.rollback.numeric_value()
        && policy.action.as_ref().is_some_and(|action| action.controls.if_worse == IfWorse::Keep)
}

/// Evaluates how a policy's symptom has changed between the earlier values `seen` and the window `closed`,
/// whether or not a plan was applied in between (FOLD-E3). `index` is the policy's index in the genesis.
pub(super) fn evaluate_symptom(
    closed: &MergedWindow,
    genesis: &Genesis,
    index: usize,
    seen: &[IndicatorObservation],
) -> PlanEffect {
    let is_judged = genesis.policies.get(index).is_some_and(Policy::evaluates_plan_effects);
    if is_judged { compare_symptom(closed, genesis, index, seen) } else { PlanEffect::Inconclusive }
}

/// Like [`evaluate_symptom`], but also for a policy that does not evaluate plans of its own.
pub(super) fn compare_symptom(
    closed: &MergedWindow,
    genesis: &Genesis,
    index: usize,
    seen: &[IndicatorObservation],
) -> PlanEffect {
    let Some(policy) = genesis.policies.get(index) else { return PlanEffect::Inconclusive };
    if policy.calendar_condition().is_some() {
        return PlanEffect::Inconclusive;
    }
    let reading = match closed.finality {
        Finality::Confirmed => closed.readings.get(index),
        Finality::Unconfirmed => None,
    };
    let newest = seen.last().map(|seen| seen.window.end_time(genesis.parameters.window));
    if let (Condition::Threshold { .. }, Some(IndicatorReading::Held { since, .. })) =
        (&policy.condition, reading)
        && newest.is_some_and(|newest| *since <= newest)
    {
        // No sample has arrived since the baseline, and a held value does not show the effect.
        return PlanEffect::Inconclusive;
    }
    match (&policy.condition, reading) {
        (Condition::Expression { expression, .. }, Some(_)) => {
            evaluate_expression_effect(expression, &genesis.readings_for_policy(index, &closed.readings))
        }
        (
            Condition::Threshold { side, leave, .. },
            Some(IndicatorReading::Fresh(value) | IndicatorReading::Held { value, .. }),
        ) => {
            let now = IndicatorObservation { window: closed.window, value: *value };
            evaluate_threshold_effect(*side, *leave, now, seen)
        }
        (
            Condition::Absence { .. } | Condition::Inactivity { .. },
            Some(IndicatorReading::Fresh(_) | IndicatorReading::Held { .. }),
        ) => PlanEffect::Better,
        (
            Condition::Absence { after_milli_intervals } | Condition::Inactivity { after_milli_intervals },
            Some(reading @ IndicatorReading::NoSamples { .. }),
        ) => {
            let close = closed.window.end_time(genesis.parameters.window);
            // After windows without observations, the next sample may not be due yet.
            let absent = reading.detect_absence(close, *after_milli_intervals).is_some();
            if absent { PlanEffect::Worse } else { PlanEffect::Inconclusive }
        }
        (Condition::Threshold { .. }, Some(IndicatorReading::NoSamples { .. }))
        | (
            Condition::Threshold { .. } | Condition::Absence { .. } | Condition::Inactivity { .. },
            Some(IndicatorReading::Unknown) | None,
        )
        | (Condition::Expression { .. }, None)
        // Only a later run can end a series of failures, and none may be due.
        | (Condition::Failing(_), _)
        // A conservation check has no action.
        | (Condition::Conservation { .. }, _)
        // A recommendation has no threshold to return to. Added workers are judged by their gain (FOLD-E12).
        | (Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. }, _)
        // A detector's baseline adapts to the observed values, so there is no fixed reference.
        | (Condition::Detection { .. }, _) => PlanEffect::Inconclusive,
    }
}

/// Returns whether the symptom of a threshold condition is worse now than it was before.
pub(super) fn has_worsened(
    condition: &Condition,
    before: &[IndicatorObservation],
    now: &[IndicatorObservation],
) -> bool {
    let (Condition::Threshold { side, .. }, Some(before), Some(now)) = (condition, before.last(), now.last())
    else {
        return false;
    };
    match side {
        ThresholdSide::Above => now.value.low > before.value.high,
        ThresholdSide::Below => now.value.high < before.value.low,
    }
}

/// Evaluates a plan's effect for a policy whose condition is an expression. Only the expression's own series
/// are used, because the findings of other policies are not available here.
///
/// The effect is better if the expression is now false. Otherwise it is inconclusive, because a boolean
/// cannot show whether the symptom has weakened.
fn evaluate_expression_effect(expression: &Expression, readings: &[IndicatorReading]) -> PlanEffect {
    let inputs: Vec<_> = readings.iter().map(|reading| reading.value().map(Into::into)).collect();
    match expression.evaluate_final_value(&inputs, |_| None) {
        StepValue::Condition(Truth::None) => PlanEffect::Better,
        StepValue::Condition(Truth::Every | Truth::Some) | StepValue::Number(_) | StepValue::Unknown(_) => {
            PlanEffect::Inconclusive
        }
    }
}

/// Evaluates a plan's effect for a policy with a threshold condition.
///
/// The symptom has ended once the value reaches `leave`, as in the detector and in the plan's `verify`. So
/// with a `leave` of zero, a failure count of zero ends it. A symptom that has weakened, or grows more slowly
/// than before, is not a failure, because its course without the plan is unknown.
fn evaluate_threshold_effect(
    side: ThresholdSide,
    leave: Quantity,
    now: IndicatorObservation,
    before: &[IndicatorObservation],
) -> PlanEffect {
    let (all_healthy, none_healthy) = match side {
        ThresholdSide::Above => (now.value.high <= leave, now.value.low > leave),
        ThresholdSide::Below => (now.value.low >= leave, now.value.high < leave),
    };
    let no_weaker = before.last().is_some_and(|seen| match side {
        ThresholdSide::Above => now.value.low >= seen.value.high,
        ThresholdSide::Below => now.value.high <= seen.value.low,
    });
    if all_healthy {
        PlanEffect::Better
    } else if none_healthy && no_weaker && !has_symptom_growth_slowed(side, now, before) {
        PlanEffect::Worse
    } else {
        PlanEffect::Inconclusive
    }
}

/// Returns whether the symptom grew at every step before the plan, and grew more slowly after it.
fn has_symptom_growth_slowed(
    side: ThresholdSide,
    now: IndicatorObservation,
    before: &[IndicatorObservation],
) -> bool {
    let [first, _, _, last] = before else { return false };
    let grew_at_every_step = before.is_sorted_by(|one, next| symptom_growth(side, *one, *next) > 0);
    if !grew_at_every_step {
        return false;
    }
    let windows = |from: &IndicatorObservation, to: &IndicatorObservation| {
        i128::from(to.window.index().saturating_sub(from.window.index()))
    };
    let growth_before = symptom_growth(side, *first, *last);
    let growth_after = symptom_growth(side, *last, now);
    // Compare the growth per window, cross-multiplied to avoid a division.
    growth_after.saturating_mul(windows(first, last)) < growth_before.saturating_mul(windows(last, &now))
}

/// Returns how much a metric's median worsened between two windows, in billionths of the metric's unit.
/// `side` specifies whether higher or lower values are worse.
const fn symptom_growth(side: ThresholdSide, from: IndicatorObservation, to: IndicatorObservation) -> i128 {
    let risen = to.value.median.minus(from.value.median).as_nanos();
    match side {
        ThresholdSide::Above => risen,
        ThresholdSide::Below => risen.saturating_neg(),
    }
}
