//! Decides whether an undecided expression may hide its symptom, or is merely idle.
//!
//! The analyzer determines that it is undecided. Invariant: an assumed value leads at most to a page, never to a plan.

use super::ChainWalk;
use quorate_documents::{
    finding::Interval,
    policy::{
        Condition, Statistic,
        expression::{ExpressionStep, StepValue, Truth, ValueRange},
    },
    reading::IndicatorReading,
};
use quorate_types::Quantity;

const ZERO: Interval = Interval::point(Quantity::ZERO);

impl ChainWalk<'_> {
    /// Returns whether the expression would hold if its counters without samples had no events.
    pub(super) fn holds_without_events(&self) -> bool {
        self.steps_without_events().last() == Some(&StepValue::Condition(Truth::Every))
    }

    /// Returns whether the expression's values are too wide for it, or make it divide by zero. An idle 0 / 0 is harmless.
    pub(super) fn has_undecidable_values(&self) -> bool {
        let Condition::Expression { expression, .. } = &self.policy.condition else { return false };
        let values = self.steps_without_events();
        match values.last() {
            Some(StepValue::Condition(truth)) => *truth == Truth::Some,
            Some(StepValue::Unknown(step)) => numerator_of(&expression.steps()[..=*step])
                .is_some_and(|numerator| values[numerator] != StepValue::Number(ZERO.into())),
            Some(StepValue::Number(_)) | None => false,
        }
    }

    /// Returns the value of each step of the expression, or nothing if the condition is no expression.
    fn steps_without_events(&self) -> Vec<StepValue> {
        let Condition::Expression { expression, .. } = &self.policy.condition else { return Vec::new() };
        let values = Vec::from_iter(self.inputs().map(|(indicator, reading)| {
            let lacks_events = indicator.statistic == Statistic::Increase
                && matches!(reading, IndicatorReading::NoSamples { .. });
            reading.value().or(lacks_events.then_some(ZERO)).map(ValueRange::from)
        }));
        expression.evaluate(&values, |policy| {
            let index = self.cycle.state().genesis().policy_index(policy)?;
            let is_known = index == self.index || !self.cycle.is_undecided(policy);
            Truth::from_finding(self.evaluation.finding(index)).filter(|_| is_known)
        })
    }
}

/// Returns the index of the step that yields the numerator, if the last of these postfix steps is a division.
fn numerator_of(steps: &[ExpressionStep]) -> Option<usize> {
    let (ExpressionStep::Divide, operands) = steps.split_last()? else { return None };
    let mut missing = 1;
    let divisor_start = operands.iter().rposition(|step| {
        missing = missing + step.operand_count() - 1;
        missing == 0
    })?;
    divisor_start.checked_sub(1)
}
