//! Evaluates the effect of a logged plan, or the outcome of not applying a shadow-mode plan, from merged
//! readings (rules FOLD-E1 to FOLD-E3 and FOLD-E8).
//!
//! # Effect
//!
//! - **FOLD-E1** A logged plan's effect is evaluated once, with the first closed window that ends at or after
//!   the plan's `verify.by`. If a newer plan for its target is logged first, the effect is inconclusive. A
//!   plan that no agent has answered may still be applied, so it is not evaluated before it expires.
//! - **FOLD-E2** The plan is inconclusive unless the window is confirmed, a logged receipt reports that the
//!   plan was applied (or that the target was already in the desired state), and no later receipt reports
//!   that it was rolled back. A refusal or a partial change does not count as a rollback: it means that
//!   another agent, or a later attempt, refused a plan that is already applied.
//! - **FOLD-E3** Otherwise the reading of the plan's policy decides the result:
//!   - Threshold: the result is better if the whole interval is at `leave` or on its healthy side. It is
//!     worse if no part of the interval is, and the whole interval is at least as unhealthy as the whole of
//!     the indicator's newest value when the plan was logged. However, it is not worse if the median had
//!     worsened at each of the three steps between the newest four values before the plan, and then worsened
//!     more slowly: the plan has partly absorbed a growing load.
//!   - Absence: the result is better if there are fresh or held samples, and worse once the series is absent.
//!   - Expression: the result is better if its series alone show that the expression is false for every
//!     choice of points. It is never worse, because a symptom that persists may have become weaker.
//!   - Everything else is inconclusive and is left to operators. This includes every plan from a capacity
//!     model, whose next recommendation serves as the evaluation, and every plan from a policy that turns
//!     evaluation off. It also includes a plan whose indicator has had no new value since the plan was
//!     logged, because a held value does not show the plan's effect.
//! - **FOLD-E4** Each target keeps a track record of each policy's plans. A rollback is evaluated and
//!   reported like any other plan, but is not counted in a track record, because the policy did not choose
//!   it. If no agent applied a rollback and the target is unchanged, the plan that it was to revert becomes
//!   the target's failed plan again. This allows up to three consecutive rollbacks, and does not happen if an
//!   operator has resumed the target since. Under rules 4, only rollbacks that an agent has refused count.
//! - **FOLD-E5** A plan that was evaluated as worse is its target's failed plan until another plan is logged.
//! - **FOLD-E6** Resuming a target clears its failed plan, the consecutive-failure counts of its policies,
//!   and any dispute of its claim, because an operator has reviewed the target.
//! - **FOLD-E7** The control cycle passes the *advice* of a policy in shadow mode (the plan that it would
//!   have made) to the fold, during the command that closed the window from which the advice was derived. It
//!   is the only part of the state that does not come from a command. Each policy has at most one outstanding
//!   advice. Newer advice replaces it, and the older advice is scored as unknown.
//! - **FOLD-E8** Advice is scored once, with the first closed window that ends at or after the `verify.by` of
//!   the advised plan. It is evaluated like a plan (FOLD-E3): better is scored as needless, worse as
//!   regretted, and everything else as unknown. The score is also unknown if the target's state has changed,
//!   a plan for it was logged in the meantime, or its state is contradicted, because the target was then not
//!   left unchanged.
//! - **FOLD-E9** A fallback plan is inconclusive and is not counted in a track record, because its policy had
//!   no data to act on.
//! - **FOLD-E10** If a plan is applied more than one window too late for its policy's verification period
//!   (because its agent was down), the period restarts with the receipt that reports it as applied. If a
//!   threshold's value has worsened in the meantime, the values at that time become the baseline, because the
//!   plan did not cause the change. If the value has improved, the baseline is kept, because the plan may
//!   have taken effect before its agent reported it.
//! - **FOLD-E11** Under rules 3, a pause by a policy that counts events is never evaluated as worse, because
//!   work that was already running may still fail.
//! - **FOLD-E12** Under rules 3, an applied plan of a capacity model or a goal that added workers gets the verdict
//!   of analysis (ANA-L3) as its effect. It is inconclusive if another plan follows first, or after 30 minutes. It
//!   is never rolled back, and causes no backoff.
//! - **FOLD-E13** Under rules 4, a threshold's baseline follows a worsening value for one export interval after the
//!   plan, less one window, and the plan is not evaluated as worse in that time.
//! - **FOLD-E14** Under rules 4, a policy's pause is inconclusive, and a resume neither undoes it (FOLD-S5) nor is a
//!   setback, unless the policy has `if_worse = "resume"`. Nor is a worse result a setback if added capacity is kept.
//!   A policy's resume is always inconclusive.

use borsh::{BorshDeserialize, BorshSerialize, io};

use super::{readings::IndicatorHistory, target_controls::TargetControls};
use crate::{
    log::change::{AdviceOutcome, MergedWindow, PlanEffect},
    windows::snapshot::{AdviceRecord, Finality, IndicatorObservation, TrackRecord},
};
use quorate_documents::{
    finding::Interval,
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

    /// Updates the baseline (the values against which a plan's effect is judged) if the symptom worsens just
    /// after the plan. Until every sender has exported again, samples still describe the time before the plan
    /// (FOLD-E13). Returns whether the window that ends at `end` lies in that period.
    ///
    /// For example, a queue's length is exported once a minute. A plan is made for a length of 100, and a
    /// sample of 150 arrives 10 s later. The plan cannot have caused that rise, so its effect is judged
    /// against 150.
    pub(super) fn catch_up_baseline(
        &mut self,
        plan: &Plan,
        end: UnixMillis,
        histories: &[IndicatorHistory],
        genesis: &Genesis,
    ) -> bool {
        // Only rules 4 move the baseline in this way.
        if !genesis.rules.tracks_senders() {
            return false;
        }
        let history = self.policy.and_then(|index| histories.get(index));
        let Some((policy, history)) = self.policy(genesis).zip(history) else { return false };
        // Only a threshold is compared with a baseline. The period starts with the plan, and lasts for the
        // senders' export interval less one window.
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
        if !is_proposed
            && self.policy(genesis).is_some_and(|policy| policy.switches_without_evaluation(genesis.rules))
        {
            // FOLD-E14: a policy's pause or resume is not meant to end its symptom.
            return PlanEffect::Inconclusive;
        }

        // A proposal that names no finding has no symptom to compare.
        let Some(index) = self.policy else { return PlanEffect::Inconclusive };
        if !self.applied {
            // FOLD-E2: a plan that was not applied cannot have had an effect.
            return PlanEffect::Inconclusive;
        }

        // A proposal is evaluated even if the policy of its finding does not evaluate its own plans.
        let evaluate = if is_proposed { compare_symptom } else { evaluate_symptom };
        let pauses_for_events = self.policy(genesis).is_some_and(|policy| is_pause_for_events(plan, policy));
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

/// Returns whether the symptom of the policy at `index` is better or worse in this window than in `baseline`,
/// its values from before a plan. The result is inconclusive if the data or the kind of condition permits no
/// comparison.
pub(super) fn compare_symptom(
    closed: &MergedWindow,
    genesis: &Genesis,
    index: usize,
    baseline: &[IndicatorObservation],
) -> PlanEffect {
    let Some(policy) = genesis.policies.get(index) else { return PlanEffect::Inconclusive };

    // No plan can affect a calendar.
    if policy.calendar_condition().is_some() {
        return PlanEffect::Inconclusive;
    }

    // A window without a quorum of reports counts as having no reading.
    let reading = match closed.finality {
        Finality::Confirmed => closed.readings.get(index),
        Finality::Unconfirmed => None,
    };
    let Some(reading) = reading else { return PlanEffect::Inconclusive };
    let window_length = genesis.parameters.window;
    match &policy.condition {
        Condition::Expression { expression, .. } => {
            evaluate_expression_effect(expression, &genesis.readings_for_policy(index, &closed.readings))
        }
        Condition::Threshold { side, leave, .. } => {
            let baseline_end = baseline.last().map(|last| last.window.end_time(window_length));
            let Some(value) = value_sampled_after(reading, baseline_end) else {
                return PlanEffect::Inconclusive;
            };
            let now = IndicatorObservation { window: closed.window, value };
            evaluate_threshold_effect(*side, *leave, now, baseline)
        }
        Condition::Absence { after_milli_intervals } | Condition::Inactivity { after_milli_intervals } => {
            evaluate_silence_effect(reading, closed.window.end_time(window_length), *after_milli_intervals)
        }
        // These have no fixed bound to return to. Only a later run can end a series of failures, a conservation
        // check has no action, added workers are judged by their gain (FOLD-E12), and a detector's baseline adapts.
        Condition::Failing(_)
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Detection { .. } => PlanEffect::Inconclusive,
    }
}

/// Returns the reading's value, unless it is only held from a sample that is no newer than `baseline_end`. Such
/// a value cannot show a plan's effect.
fn value_sampled_after(reading: &IndicatorReading, baseline_end: Option<UnixMillis>) -> Option<Interval> {
    match *reading {
        IndicatorReading::Fresh(value) => Some(value),
        IndicatorReading::Held { value, since } => {
            baseline_end.is_none_or(|end| since > end).then_some(value)
        }
        IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => None,
    }
}

/// Returns the effect of a plan that responded to a silent series: better if samples have returned, and worse if
/// the silence still exceeds the policy's limit at `now`.
fn evaluate_silence_effect(
    reading: &IndicatorReading,
    now: UnixMillis,
    after_milli_intervals: u32,
) -> PlanEffect {
    match reading {
        IndicatorReading::Fresh(_) | IndicatorReading::Held { .. } => PlanEffect::Better,
        IndicatorReading::NoSamples { .. }
            if reading.detect_absence(now, after_milli_intervals).is_some() =>
        {
            PlanEffect::Worse
        }
        // After windows without observations, the next sample may not be due yet.
        IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => PlanEffect::Inconclusive,
    }
}

/// Returns whether the plan pauses its target because of a count of events, such as failures. `policy` is the
/// plan's own, or the one whose finding a proposal names.
fn is_pause_for_events(plan: &Plan, policy: &Policy) -> bool {
    let pauses = if plan.reason == PlanReason::Proposal {
        plan.desired == DesiredState::Paused {}
    } else {
        policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause)
    };
    policy.indicator.statistic == Statistic::Increase && pauses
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
    // Each value is a range, so a comparison holds only if it does for the whole range.
    let (all_healthy, none_healthy) = match side {
        ThresholdSide::Above => (now.value.high <= leave, now.value.low > leave),
        ThresholdSide::Below => (now.value.low >= leave, now.value.high < leave),
    };
    let is_at_least_as_bad = before.last().is_some_and(|previous| match side {
        ThresholdSide::Above => now.value.low >= previous.value.high,
        ThresholdSide::Below => now.value.high <= previous.value.low,
    });
    if all_healthy {
        PlanEffect::Better
    } else if none_healthy && is_at_least_as_bad && !has_symptom_growth_slowed(side, now, before) {
        PlanEffect::Worse
    } else {
        PlanEffect::Inconclusive
    }
}

/// Returns whether the symptom grew at every step before the plan, and grew more slowly after it.
///
/// For example, a backlog grew by 100 per window before the plan, and by 10 after it. It is still higher, but
/// the plan has probably helped, and must not be rolled back.
fn has_symptom_growth_slowed(
    side: ThresholdSide,
    now: IndicatorObservation,
    before: &[IndicatorObservation],
) -> bool {
    // A trend needs the full history of four values.
    let [first, _, _, last] = before else { return false };
    let grew_at_every_step = before.is_sorted_by(|one, next| symptom_growth(side, *one, *next) > 0);
    if !grew_at_every_step {
        return false;
    }
    let windows_between = |from: &IndicatorObservation, to: &IndicatorObservation| {
        i128::from(to.window.index().saturating_sub(from.window.index()))
    };
    let growth_before = symptom_growth(side, *first, *last);
    let growth_after = symptom_growth(side, *last, now);
    // Compare the growth per window, cross-multiplied to avoid a division.
    growth_after.saturating_mul(windows_between(first, last))
        < growth_before.saturating_mul(windows_between(last, &now))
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
