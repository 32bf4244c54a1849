//! The expression detector: a condition over several series and other policies' findings, with a hold time
//! (rules ANA-X1 to ANA-X5). It processes one window at a time. The policy model defines how an expression is
//! evaluated over intervals.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    active_symptom::{ActiveSymptom, SymptomProgress},
    detector_io::{DetectedSymptom, DetectorInput, WindowContext},
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::expression::{self, ExpressionStep, StepValue, Truth, ValueRange},
    reading::IndicatorReading,
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The state of a policy whose condition is an expression. It must hold for the time `hold` before it is
/// reported.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct ExpressionDetector {
    /// The name of the policy, by which the expression can refer to its own finding.
    policy: String,
    expression: expression::Expression,
    hold: Millis,
    pub(crate) active: Option<ActiveSymptom>,
}

impl ExpressionDetector {
    pub(crate) fn new(policy: &str, expression: &expression::Expression, hold: Millis) -> Self {
        Self { policy: policy.to_owned(), expression: expression.clone(), hold, active: None }
    }

    pub(crate) fn progress(&self, window: Millis) -> Option<SymptomProgress> {
        Some(self.active?.progress(self.hold, window))
    }

    /// Evaluates the expression on one window, updates the hold time, and returns the symptom to report.
    ///
    /// The expression is evaluated over ranges of values, so a condition holds for `Every` choice of points
    /// in them, for `Some`, or for `None`.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
    ) -> Option<DetectedSymptom> {
        // ANA-X1: a series evaluates to its reading, or to the held value.
        let readings = self.readings(input);
        let medians = to_inputs(&readings, |value| ValueRange::from_exact_value(value.median));
        let ranges = to_inputs(&readings, ValueRange::from);
        let evaluate_with = |inputs: &[Option<ValueRange>]| {
            self.expression.evaluate_final_value(inputs, |policy| self.symptom_truth(policy, moment, input))
        };
        // This is the symptom as it will be if the condition holds. It is stored only further down.
        let active = ActiveSymptom::start_or_extend(
            self.active,
            moment,
            self.hold,
            self.observation_end_time(moment, &readings),
        );

        let at_medians = evaluate_with(&medians);
        let over_ranges = evaluate_with(&ranges);
        let holds =
            |inputs: &[Option<ValueRange>]| evaluate_with(inputs) == StepValue::Condition(Truth::Every);
        // ANA-X6: one wrong report can produce a combination of values that no honest replica observed.
        let is_proven =
            over_ranges == StepValue::Condition(Truth::Every) && input.matches_an_honest_report(holds);
        if over_ranges == StepValue::Condition(Truth::Some) && self.awaits_samples(moment, &readings, input) {
            return None; // ANA-T7: the next sample decides, so the hold time keeps running.
        }

        self.update_active_symptom(moment, active, at_medians, over_ranges);

        // ANA-X4: only a condition that holds for every choice of points can be proven.
        let symptom = match over_ranges {
            StepValue::Condition(Truth::Every) if is_proven => Symptom::Expression,
            StepValue::Condition(Truth::Every | Truth::Some) => Symptom::Disputed,
            StepValue::Condition(Truth::None) | StepValue::Number(_) => return None,
            // ANA-X5: missing reports are a finding, but missing samples are not.
            StepValue::Unknown(step) => {
                return self.lacks_reports(step, &readings, input).then(|| unconfirmed_symptom(moment));
            }
        };
        active.is_past_hold.then_some(DetectedSymptom {
            symptom,
            since: active.since,
            observed: None,
            against: Quantity::ZERO,
        })
    }

    /// Sets the symptom to `extended` if the condition holds, and ends it if the condition fails. The medians
    /// decide, or from rules 3 on, the whole ranges (ANA-X3).
    fn update_active_symptom(
        &mut self,
        moment: WindowContext,
        extended: ActiveSymptom,
        at_medians: StepValue,
        over_ranges: StepValue,
    ) {
        let follows_whole_interval = moment.rules.symptoms_follow_the_whole_interval();
        let deciding_value = if follows_whole_interval { over_ranges } else { at_medians };
        match deciding_value {
            // It holds for only part of the ranges, which neither starts nor ends the symptom.
            StepValue::Condition(Truth::Some) if follows_whole_interval => self.handle_gap(),
            // Other policies' findings may be disputed even at the medians.
            StepValue::Condition(Truth::Every | Truth::Some) => self.active = Some(extended),
            StepValue::Condition(Truth::None) => self.active = None,
            StepValue::Number(_) => {}
            StepValue::Unknown(_) => self.handle_gap(),
        }
    }

    /// Returns whether a hold time is running, and the expression is undecided only because some readings are
    /// ranges that their next sample will settle.
    fn awaits_samples(
        &self,
        moment: WindowContext,
        readings: &[IndicatorReading],
        input: DetectorInput<'_>,
    ) -> bool {
        let is_hold_running = self.active.is_some_and(|symptom| !symptom.is_past_hold);
        // A new sample would not settle another policy's disputed finding.
        if !is_hold_running || self.reads_disputed_policy(input) {
            return false;
        }
        let is_range =
            |reading: &&IndicatorReading| reading.value().is_some_and(|value| value.low < value.high);
        let mut ranges = readings.iter().filter(is_range).peekable();
        let has_ranges = ranges.peek().is_some();
        has_ranges && ranges.all(|reading| moment.awaits_sample(*reading))
    }

    /// Returns whether the expression refers to a policy whose symptom is neither proven nor ruled out.
    fn reads_disputed_policy(&self, input: DetectorInput<'_>) -> bool {
        self.expression.steps().iter().any(|step| {
            let ExpressionStep::Found(policy) = step else { return false };
            input.symptom_truth(policy) == Some(Truth::Some)
        })
    }

    /// Returns the event time up to which the symptom counts as observed, for measuring its hold time
    /// (ANA-X3).
    ///
    /// One measurement must not complete a hold time by itself. For example, a gauge is exported once a
    /// minute, and its value is held in between. A single spike would then seem to last for a hold time of
    /// 30 s. So while any series still has the value that started the symptom, this returns the symptom's
    /// start.
    ///
    /// Otherwise it returns the time of the newest measurement, or before rules 4 the end of the window.
    fn observation_end_time(&self, moment: WindowContext, readings: &[IndicatorReading]) -> UnixMillis {
        let measured_times = readings.iter().map(|reading| moment.last_measured_at(*reading));
        if let Some(active) = self.active {
            let started = active.started_at(moment);
            if measured_times.clone().any(|measured| measured == started) {
                return started;
            }
        }
        if moment.rules.completes_holds_with_samples()
            && let Some(newest) = measured_times.max()
        {
            return newest;
        }
        moment.window_end()
    }

    /// Returns the index of the series whose missing value prevents the expression from being evaluated, if
    /// any. Index 0 is the policy's main series.
    pub(crate) fn missing_input_index(
        &self,
        moment: WindowContext,
        input: DetectorInput<'_>,
    ) -> Option<usize> {
        match self.expression.steps().get(self.unknown_step_index(moment, input)?) {
            Some(ExpressionStep::Input(index)) => Some(usize::from(*index)),
            Some(_) | None => None,
        }
    }

    /// Returns whether the lack of a finding means that the symptom is absent.
    pub(crate) fn is_conclusive(&self, moment: WindowContext, input: DetectorInput<'_>) -> bool {
        match self.evaluate(moment, input) {
            StepValue::Unknown(_) => false,
            StepValue::Condition(Truth::Some) => !moment.rules.symptoms_follow_the_whole_interval(),
            StepValue::Condition(Truth::Every | Truth::None) | StepValue::Number(_) => true,
        }
    }

    fn evaluate(&self, moment: WindowContext, input: DetectorInput<'_>) -> StepValue {
        let readings = self.readings(input);
        let ranges: Vec<_> = readings.iter().map(|reading| reading.value().map(ValueRange::from)).collect();
        self.expression.evaluate_final_value(&ranges, |policy| self.symptom_truth(policy, moment, input))
    }

    /// Returns the index of the expression's evaluation step whose missing value leaves the expression
    /// undecided, if any.
    fn unknown_step_index(&self, moment: WindowContext, input: DetectorInput<'_>) -> Option<usize> {
        match self.evaluate(moment, input) {
            StepValue::Unknown(step) => Some(step),
            StepValue::Condition(_) | StepValue::Number(_) => None,
        }
    }

    /// Returns whether the named policy currently has a symptom (ANA-X1). If that is the policy that this
    /// expression belongs to, returns whether its symptom was already active before this window.
    fn symptom_truth(&self, policy: &str, moment: WindowContext, input: DetectorInput<'_>) -> Option<Truth> {
        if policy == self.policy {
            // ANA-X7: from rules 4 on, a symptom counts only once it has lasted for the hold time.
            let is_found = self
                .active
                .is_some_and(|symptom| symptom.is_past_hold || !moment.rules.finds_only_observed_symptoms());
            return Some(if is_found { Truth::Every } else { Truth::None });
        }
        input.symptom_truth(policy)
    }

    fn readings(&self, input: DetectorInput<'_>) -> Vec<IndicatorReading> {
        (0..self.expression.names().len()).map(|index| input.reading(index)).collect()
    }

    /// Returns whether the value of this evaluation step of the expression is unknown because replica reports
    /// are missing. Missing samples or a failed computation do not indicate a problem with the control loop.
    fn lacks_reports(&self, step: usize, readings: &[IndicatorReading], input: DetectorInput<'_>) -> bool {
        match self.expression.steps().get(step) {
            Some(ExpressionStep::Input(index)) => {
                readings.get(usize::from(*index)) == Some(&IndicatorReading::Unknown)
            }
            // Another policy's symptom is unknown either because it is undecided, or because reports are
            // missing.
            Some(ExpressionStep::Found(policy)) => !input.is_undecided(policy),
            Some(_) | None => false,
        }
    }

    /// Resets the detector to its initial state.
    pub(crate) const fn reset(&mut self) {
        self.active = None;
    }

    /// Discards a symptom that has not yet lasted long enough to be reported. Called after windows whose data
    /// is missing or unreliable (ANA-W5).
    pub(crate) fn handle_gap(&mut self) {
        self.active = self.active.filter(|active| active.is_past_hold);
    }
}

fn unconfirmed_symptom(moment: WindowContext) -> DetectedSymptom {
    DetectedSymptom {
        symptom: Symptom::Unconfirmed,
        since: moment.now,
        observed: None,
        against: Quantity::ZERO,
    }
}

/// Converts each reading to an input of the expression, which is `None` if the reading has no value.
fn to_inputs(readings: &[IndicatorReading], to_range: fn(Interval) -> ValueRange) -> Vec<Option<ValueRange>> {
    readings.iter().map(|reading| reading.value().map(to_range)).collect()
}
