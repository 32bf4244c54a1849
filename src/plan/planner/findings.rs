//! Selects the finding that a policy acts on, or explains why it has none (rules PLAN-2, PLAN-10 and PLAN-27).

use super::cycle::CyclePlanner;
use crate::{
    cooldown::HOUR,
    report::{HoldReason, PolicyDecision, QuietReason},
};
use quorate_documents::{
    finding::{Certainty, Finding, Symptom},
    genesis::Genesis,
    plan::{DesiredState, PlanReason},
    policy::{
        ActionKind, Condition, Policy, PolicyAction, PolicyMode, TargetKind,
        expression::{Expression, ExpressionStep, StepValue, Truth},
    },
    reading::IndicatorReading,
};
use quorate_knowledge::windows::snapshot::{Finality, Snapshot};

impl CyclePlanner<'_> {
    /// Returns the finding that the policy is allowed to act on, with the reason to record in the plan. If
    /// there is none, or too few reports confirm the window, returns the decision that explains why the
    /// policy does not act (PLAN-2 and PLAN-10). `index` is the policy's index in the genesis.
    pub(super) fn actionable_finding(
        &self,
        index: usize,
        policy: &Policy,
    ) -> Result<(PlanReason, &Finding), Box<PolicyDecision>> {
        let (current, earlier): (Vec<&Finding>, Vec<&Finding>) = self
            .findings_for_policy(&policy.name)
            .partition(|finding| finding.window == self.snapshot.window);
        // A finding from an earlier window is present only while its retry or notification is still due. It
        // takes priority over an inconclusive finding in this window.
        let conclusive = current.iter().find(|finding| is_actionable_symptom(finding.symptom));
        let still_due = earlier.first();
        let inconclusive = current.first();
        let chosen = conclusive.or(still_due).or(inconclusive).copied();
        let Some(finding) = chosen else {
            return Err(PolicyDecision::Quiet { why: self.reason_for_no_finding(index, policy) }.into());
        };
        // A symptom either gives the reason for a plan, or makes the policy hold back.
        let reason = match finding.symptom {
            Symptom::Threshold => PlanReason::Threshold,
            Symptom::Absence => PlanReason::Absence,
            Symptom::Capacity => PlanReason::Capacity,
            Symptom::Novelty
            | Symptom::Holt
            | Symptom::Range
            | Symptom::LevelShift
            | Symptom::BurnRate
            | Symptom::Limit
            | Symptom::Stall
            | Symptom::Outlier => PlanReason::Detector,
            // The detector has reached its hourly limit on findings.
            Symptom::Withheld => return Err(HoldReason::Withheld.into()),
            Symptom::Expression => PlanReason::Expression,
            // The policy has no data.
            Symptom::Blind => PlanReason::Fallback,
            Symptom::Disputed => return Err(HoldReason::Disputed.into()),
            // `Gap` and `Contradicted` findings never belong to a policy.
            Symptom::Unconfirmed | Symptom::Gap | Symptom::Contradicted => {
                return Err(HoldReason::Unconfirmed.into());
            }
        };
        match self.snapshot.finality {
            Finality::Confirmed => Ok((reason, finding)),
            Finality::Unconfirmed => Err(HoldReason::Unconfirmed.into()),
        }
    }

    /// Checks that every witness (another policy that must confirm the symptom) has a proven finding in this
    /// window (PLAN-27).
    pub(super) fn check_witness_findings(&self, action: &PolicyAction) -> Result<(), HoldReason> {
        let has_proven_finding = |witness: &String| {
            self.findings_for_policy(witness).any(|finding| {
                finding.window == self.snapshot.window && finding.symptom.certainty() == Certainty::Proven
            })
        };
        match action.witnesses.iter().find(|witness| !has_proven_finding(witness)) {
            Some(witness) => Err(HoldReason::Unwitnessed { by: witness.clone() }),
            None => Ok(()),
        }
    }

    /// Explains for the report why the policy at `index` has no finding.
    fn reason_for_no_finding(&self, index: usize, policy: &Policy) -> QuietReason {
        if let Condition::Expression { expression, .. } = &policy.condition {
            return self.expression_no_finding_reason(index, expression);
        }
        let readings = self.snapshot.genesis.readings_for_policy(index, &self.snapshot.readings);
        // A `failing` condition needs only its first reading, the failures, because a target may never have
        // succeeded.
        let needed =
            if matches!(policy.condition, Condition::Failing(_)) { &readings[..1] } else { &readings };
        if needed.iter().any(|reading| matches!(reading, IndicatorReading::NoSamples { since: None, .. })) {
            return QuietReason::NeverSeen;
        }
        // Silence can be judged only against a known sample interval. Zero means that it is not known yet.
        let main_reading = self.snapshot.readings.get(index);
        let lacks_interval = matches!(
            main_reading,
            Some(IndicatorReading::NoSamples { since: Some(_), learned_interval_ms: 0 })
        );
        if lacks_interval && policy.condition.watches_silence() {
            QuietReason::IntervalNotLearned
        } else {
            QuietReason::NoSymptom
        }
    }

    /// Returns why an expression has no finding, naming the subexpression that has no value if there is one.
    fn expression_no_finding_reason(&self, index: usize, expression: &Expression) -> QuietReason {
        let readings = self.snapshot.genesis.readings_for_policy(index, &self.snapshot.readings);
        let inputs: Vec<_> = readings.iter().map(|reading| reading.value().map(Into::into)).collect();
        let symptom_truth = |name: &str| {
            Truth::from_finding(
                self.findings_for_policy(name).find(|finding| finding.window == self.snapshot.window),
            )
        };
        match expression.evaluate_final_value(&inputs, symptom_truth) {
            StepValue::Unknown(step) => {
                // `step` is the index of the subexpression that has no value.
                let subexpressions =
                    expression.format_subexpressions(|input| expression.names()[input].clone());
                let part = subexpressions.into_iter().nth(step);
                let never_seen = match expression.steps().get(step) {
                    Some(ExpressionStep::Input(input)) => {
                        matches!(
                            readings.get(usize::from(*input)),
                            Some(IndicatorReading::NoSamples { since: None, .. })
                        )
                    }
                    Some(_) | None => false,
                };
                QuietReason::NoValue { part: part.unwrap_or_default(), never_seen }
            }
            StepValue::Condition(_) | StepValue::Number(_) => QuietReason::NoSymptom,
        }
    }
}

/// Returns whether a policy is allowed to act on this symptom (PLAN-2). That is the case if the symptom holds
/// for every value in the measured range, or if the symptom is `Blind` (no data), which triggers the policy's
/// fallback.
fn is_actionable_symptom(symptom: Symptom) -> bool {
    symptom.certainty() == Certainty::Proven || symptom == Symptom::Blind
}

/// Returns whether the finding reports failures in an earlier window that no retry has covered yet and that
/// can still be retried (PLAN-10).
pub(super) fn needs_retry(finding: &Finding, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let genesis = snapshot.genesis;
    let Some(action) = &policy.action else { return false };
    if action.change != ActionKind::Retry {
        return false;
    }
    let Some(target) = genesis.target(&action.target) else { return false };
    let TargetKind::Tasks { within: retry_horizon, .. } = target.kind else { return false };
    let Some(target_state) = snapshot.targets.get(&action.target) else { return false };
    let DesiredState::Retried { until: retried_until, .. } = target_state.state else { return false };
    let window_end = finding.window.end_time(genesis.parameters.window);
    let is_earlier_failure = finding.window < snapshot.window && finding.symptom == Symptom::Threshold;
    is_earlier_failure && window_end > retried_until && snapshot.now.since(window_end) < retry_horizon
}

/// Returns whether the finding reports a symptom of the last hour whose notification is still unsent (PLAN-10).
pub(super) fn needs_notification(finding: &Finding, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let genesis = snapshot.genesis;
    let Some(action) = policy.action.as_ref().filter(|action| action.change == ActionKind::Notify) else {
        return false;
    };
    if !genesis.rules.remembers_notifications() || may_suppress_notification(policy, action, genesis) {
        return false;
    }
    // A record holds the start of the symptom about which the policy last notified people.
    let last_notified_since =
        snapshot.targets.get(&action.target).and_then(|state| state.records.get(&policy.name)?.told);
    let is_unsent = last_notified_since != Some(finding.since);
    let is_recent = snapshot.now.since(finding.window.end_time(genesis.parameters.window)) < HOUR;
    finding.symptom.certainty() == Certainty::Proven && is_unsent && is_recent
}

/// Returns whether a witness, an approval, shadow mode or a calendar can suppress the policy's notifications on
/// purpose. A suppressed one must not be sent later.
fn may_suppress_notification(policy: &Policy, action: &PolicyAction, genesis: &Genesis) -> bool {
    let needs_confirmation = !action.witnesses.is_empty() || action.controls.approvals.needed > 0;
    let is_in_shadow_mode = action.controls.mode == PolicyMode::Shadow
        || genesis.target(&action.target).is_none_or(|target| target.mode == PolicyMode::Shadow);
    let follows_calendar =
        genesis.governance.schedule_for(&policy.name).is_some() || policy.calendar_condition().is_some();
    needs_confirmation || is_in_shadow_mode || follows_calendar
}
