//! Selects the detector for a policy's condition, and forwards each operation to it.
//!
//! The detectors implement the rules. This module only dispatches between them.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    absence::AbsenceDetector,
    active_symptom::{ActiveSymptom, SymptomProgress},
    budget::FindingBudget,
    capacity::{CapacityDetector, WorkloadReadings},
    conservation::{BalanceSettings, ConservationDetector},
    detection::AnomalyDetector,
    detector_io::{DetectedSymptom, DetectorInput, WindowContext},
    expression::ExpressionDetector,
    scaling::Scaler,
    threshold::ThresholdDetector,
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::{Condition, Policy, ThresholdSide},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity};

/// The detector for one kind of policy condition.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) enum ConditionDetector {
    Threshold(ThresholdDetector),
    Absence(AbsenceDetector),
    Conservation(Box<ConservationDetector>),
    Capacity(CapacityDetector),
    Detection(Box<AnomalyDetector>),
    Expression(Box<ExpressionDetector>),
    Scaling(Box<Scaler>),
    Brake { engages: bool },
}

impl ConditionDetector {
    /// Creates the detector that evaluates the policy's condition under these rules.
    pub(super) fn new(rules: Rules, policy: &Policy) -> Self {
        match &policy.condition {
            Condition::Threshold { side, enter, leave, hold } => {
                Self::Threshold(ThresholdDetector::new(*side, *enter, *leave, *hold))
            }
            // The fold replaces this policy's reading with a count of failures (FOLD-R11), so a threshold
            // suffices. The symptom ends as soon as the count is below it.
            Condition::Failing(failing) => {
                let side = ThresholdSide::Above;
                let enter = failing.threshold();
                let leave = enter.minus(Quantity::ONE);
                Self::Threshold(ThresholdDetector::new(side, enter, leave, Millis::ZERO))
            }
            Condition::Absence { after_milli_intervals }
            | Condition::Inactivity { after_milli_intervals } => {
                Self::Absence(AbsenceDetector::new(*after_milli_intervals))
            }
            Condition::Conservation { outflow, stock, tolerance, over } => {
                Self::Conservation(Box::new(ConservationDetector::new(BalanceSettings {
                    inflow: policy.indicator.selector.clone(),
                    outflow: outflow.clone(),
                    stock: stock.clone(),
                    tolerance: *tolerance,
                    over: *over,
                })))
            }
            // A scaler also learns from its pool. That needs a target, and rules 3 or later.
            Condition::Capacity(model) if policy.action.is_none() || !rules.learns_scaling() => {
                Self::Capacity(CapacityDetector::new(model))
            }
            Condition::Capacity(_) | Condition::Goal(_) => Self::Scaling(Box::new(
                Scaler::new(rules, policy).expect("genesis validation rejects a goal without an action"),
            )),
            Condition::Brake { engages } => Self::Brake { engages: *engages },
            Condition::Detection { detection, hold } => {
                Self::Detection(Box::new(AnomalyDetector::new(rules, detection, *hold)))
            }
            Condition::Expression { expression, others: _, hold } => {
                Self::Expression(Box::new(ExpressionDetector::new(&policy.name, expression, *hold)))
            }
        }
    }

    /// Takes over the learned state of `before`, the compatible detector that this one replaces (ANA-W7).
    pub(super) fn with_state_of(mut self, before: &Self) -> Self {
        match (&mut self, before) {
            (Self::Capacity(new), Self::Capacity(old)) => {
                new.copy_state_from(old);
                self
            }
            (Self::Scaling(new), Self::Scaling(old)) => {
                new.copy_state_from(old);
                self
            }
            // The policy has gained or lost its action, and with it its kind of detector, so it starts over.
            (Self::Scaling(_), _) | (_, Self::Scaling(_)) => self,
            // Any other compatible detector has the same settings, so the old one can stay.
            _ => before.clone(),
        }
    }

    /// Continues the symptom that `old` has already reported. A hold time that is still running starts again.
    /// `old_window` and `new_window` are the window lengths of the two detectors.
    ///
    /// Only thresholds and expressions inherit a symptom. They have hysteresis, so a new detector would miss a
    /// symptom that is too weak to start but too strong to end.
    ///
    /// For example, a symptom starts at 100 and ends at 80, and the value is now 90.
    pub(super) fn inherit_reported_symptom(&mut self, old: &Self, old_window: Millis, new_window: Millis) {
        let reported = old.active_symptom().filter(|symptom| symptom.is_past_hold);
        let inherited = reported.map(|symptom| symptom.with_window_length(old_window, new_window));
        match self {
            Self::Threshold(threshold) => threshold.active = inherited,
            Self::Expression(expression) => expression.active = inherited,
            Self::Absence(_)
            | Self::Conservation(_)
            | Self::Capacity(_)
            | Self::Detection(_)
            | Self::Scaling(_)
            | Self::Brake { .. } => {}
        }
    }

    /// Returns the ongoing symptom of a threshold or an expression, and `None` for any other detector.
    const fn active_symptom(&self) -> Option<ActiveSymptom> {
        match self {
            Self::Threshold(threshold) => threshold.active,
            Self::Expression(expression) => expression.active,
            Self::Absence(_)
            | Self::Conservation(_)
            | Self::Capacity(_)
            | Self::Detection(_)
            | Self::Scaling(_)
            | Self::Brake { .. } => None,
        }
    }

    pub(super) const fn scaler(&self) -> Option<&Scaler> {
        if let Self::Scaling(scaler) = self { Some(scaler) } else { None }
    }

    pub(super) fn progress(&self, window: Millis) -> Option<SymptomProgress> {
        match self {
            Self::Threshold(threshold) => threshold.progress(window),
            Self::Expression(expression) => expression.progress(window),
            Self::Absence(absence) => absence.progress(),
            Self::Detection(detection) => detection.progress(),
            Self::Conservation(_) | Self::Capacity(_) | Self::Scaling(_) | Self::Brake { .. } => None,
        }
    }

    /// Returns whether the condition can refer to the findings of other policies, which only an expression
    /// can.
    pub(super) const fn reads_other_findings(&self) -> bool {
        match self {
            Self::Threshold(_)
            | Self::Absence(_)
            | Self::Conservation(_)
            | Self::Capacity(_)
            | Self::Scaling(_)
            | Self::Brake { .. }
            | Self::Detection(_) => false,
            Self::Expression(_) => true,
        }
    }

    /// Runs the detector on one window, and returns the symptom that it finds.
    pub(super) fn observe(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        budget: &mut FindingBudget,
    ) -> Option<DetectedSymptom> {
        match self {
            Self::Threshold(threshold) => threshold.observe(moment, input.own),
            Self::Absence(absence) => absence.observe(moment, input.own),
            Self::Conservation(conservation) => conservation.observe(moment, input.merged),
            Self::Capacity(capacity) => {
                // Reading 0 is the policy's own series. The model's other series follow in this order.
                let [work, completions, backlog] = [1, 2, 3].map(|index| input.reading(index));
                capacity.observe(moment, input.own, WorkloadReadings { work, completions, backlog })
            }
            Self::Scaling(scaler) => scaler.observe(moment, input),
            Self::Brake { engages } => {
                // A brake is a switch that makes jobs cheaper, and a scaling goal decides when to flip it.
                // This policy reports either the decisions to engage it or those to release it.
                let change = input.brake?;
                if change.engages != *engages {
                    return None;
                }
                let (expected_wait, allowed_wait) = change.waits;
                Some(DetectedSymptom {
                    symptom: Symptom::Capacity,
                    since: moment.now,
                    observed: Some(Interval::point(expected_wait)),
                    against: allowed_wait,
                })
            }
            Self::Detection(detection) => {
                let second_series = input.reading(1);
                detection.observe(moment, input.own, second_series, budget)
            }
            Self::Expression(expression) => expression.observe(moment, input),
        }
    }

    /// Returns whether a series that the detector depends on had samples before but has none now (ANA-F1).
    /// `extra_readings` is the number of series that the detector reads besides the policy's main series.
    pub(super) fn lacks_samples(
        &self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        extra_readings: usize,
    ) -> bool {
        // Reading 0 is the main series. `since` is set only if a series has had samples before.
        let is_missing =
            |index: usize| matches!(input.reading(index), IndicatorReading::NoSamples { since: Some(_), .. });
        match self {
            // Only the main series matters. A `failing` condition also reads successes, but can count
            // failures without them.
            Self::Threshold(_) => is_missing(0),
            Self::Capacity(_) | Self::Scaling(_) | Self::Brake { .. } => (0..=extra_readings).any(is_missing),
            // Having no samples is normal for the event count, so check only the other series.
            Self::Detection(detection) if detection.counts_events() => (1..=extra_readings).any(is_missing),
            Self::Detection(_) => (0..=extra_readings).any(is_missing),
            Self::Expression(expression) => {
                expression.missing_input_index(moment, input).is_some_and(is_missing)
            }
            // Missing samples are what this detector reports.
            Self::Absence(_) => false,
            // A conservation policy has no action, so it has no fallback.
            Self::Conservation(_) => false,
        }
    }

    /// Returns whether the detector could determine if its condition holds in this window. If not, the lack
    /// of a finding does not mean that the symptom is absent (ANA-X1).
    pub(super) fn is_conclusive(&self, moment: WindowContext, input: DetectorInput<'_>) -> bool {
        // Before rules 3, the median decides, so no range is too wide for a conclusion.
        let range = if moment.rules.symptoms_follow_the_whole_interval() { input.own.value() } else { None };
        match self {
            Self::Threshold(threshold) => {
                range.is_none_or(|range| !threshold.straddles_enter_threshold(range))
            }
            Self::Detection(_) => range.is_none_or(|range| !range.is_unbounded()),
            Self::Expression(expression) => expression.is_conclusive(moment, input),
            Self::Absence(absence) => absence.is_conclusive(moment, input.own),
            Self::Conservation(_) | Self::Capacity(_) | Self::Scaling(_) | Self::Brake { .. } => true,
        }
    }

    /// Discards everything that the detector has learned, and keeps its settings.
    pub(super) fn reset(&mut self) {
        match self {
            Self::Threshold(threshold) => threshold.reset(),
            Self::Capacity(capacity) => capacity.reset(),
            Self::Scaling(scaler) => scaler.reset(),
            Self::Brake { .. } => {}
            Self::Expression(expression) => expression.reset(),
            Self::Absence(absence) => absence.reset(),
            Self::Conservation(conservation) => conservation.reset(),
            Self::Detection(detection) => detection.reset(),
        }
    }

    /// Returns whether the detector's state is plausible, meaning that processing real windows could have
    /// produced it. Checks only the properties that other code relies on.
    pub(super) fn is_valid(&self) -> bool {
        match self {
            Self::Detection(detection) => detection.is_valid(),
            Self::Threshold(_)
            | Self::Absence(_)
            | Self::Conservation(_)
            | Self::Capacity(_)
            | Self::Scaling(_)
            | Self::Brake { .. }
            | Self::Expression(_) => true,
        }
    }

    /// Notifies the detector that a window had no usable reading, so that it discards whatever needs an
    /// unbroken run of windows, such as a hold time that is still running.
    pub(super) fn handle_gap(&mut self) {
        match self {
            Self::Threshold(threshold) => threshold.handle_gap(),
            Self::Capacity(capacity) => capacity.handle_gap(),
            Self::Scaling(scaler) => scaler.handle_gap(),
            Self::Expression(expression) => expression.handle_gap(),
            // An absence stays active, and the reading itself tracks the length of the silence.
            Self::Absence(_) | Self::Brake { .. } => {}
            // The missed windows may have contained flows.
            Self::Conservation(conservation) => conservation.reset(),
            Self::Detection(detection) => detection.handle_gap(),
        }
    }
}
