//! Decides whether an undecided expression may hide its symptom, or is merely idle.
//!
//! The analyzer determines that it is undecided. Invariant: an assumed value leads at most to a page, never to a plan.

use super::ChainWalk;
use quorate_documents::{
    finding::Interval,
    policy::{
        Condition, Indicator, Statistic,
        expression::{ExpressionStep, StepValue, Truth, ValueRange},
    },
    reading::IndicatorReading,
};
use quorate_knowledge::fold::ValueOrigin;
use quorate_types::Quantity;

const ZERO: Interval = Interval::point(Quantity::ZERO);

impl ChainWalk<'_> {
    /// Returns whether the expression would hold if its counters without samples had no events.
    pub(super) fn holds_without_events(&self) -> bool {
        is_true(&self.evaluate_steps(|_, events| events))
    }

    /// Returns whether the expression would hold if each counter had risen by its upper bound.
    pub(super) fn holds_with_all_possible_events(&self) -> bool {
        let upper_bound = |indicator: &Indicator, events| {
            Interval::point(self.bound_by_first_values(indicator, events).high)
        };
        is_true(&self.evaluate_steps(upper_bound))
    }

    /// Returns whether the expression has no result because the ranges of its values are too wide, or because
    /// it divides by zero. A result that is missing only because nothing is happening, as in 0 / 0, does not
    /// count.
    pub(super) fn has_undecidable_values(&self) -> bool {
        let Condition::Expression { expression, .. } = &self.policy.condition else { return false };
        let keep_increase = |_: &Indicator, increase: Interval| increase;
        let values = self.evaluate_steps(keep_increase);
        // The steps are in postfix order, so each one takes its operands from the top of this stack.
        let mut operands: Vec<Operand> = Vec::new();
        for (step, value) in expression.steps().iter().zip(values) {
            let taken = operands.split_off(operands.len().saturating_sub(step.operand_count()));
            // A step is idle if it lacks a value only because nothing is happening. One that is undecided for
            // any other reason is doubtful.
            let is_idle = match (step, value) {
                (_, StepValue::Number(_) | StepValue::Condition(_)) => false,
                // This step reads another policy's finding.
                (ExpressionStep::Found(policy), _) => !self.has_lost_histogram(policy),
                // An input that is really lost is reported separately, as a `Loss`.
                (ExpressionStep::Input(_), _) => true,
                // The first operand is the numerator, so this is 0 / 0.
                (ExpressionStep::Divide, _) if taken[0].value == StepValue::Number(ZERO.into()) => true,
                // One doubtful alternative may hide the symptom, even if the others are idle.
                (ExpressionStep::Any(_), _) => !taken.iter().any(Operand::is_doubtful),
                (_, _) => taken.iter().any(|operand| operand.is_idle),
            };
            operands.push(Operand { value, is_idle });
        }
        // The last step is the whole expression.
        operands.last().is_some_and(Operand::is_doubtful)
    }

    /// Returns whether the policy's histogram stopped while it had new values. It is false for a loss that
    /// `lost_input` finds, because that one is reported as the loss of a dependency.
    fn has_lost_histogram(&self, policy: &str) -> bool {
        let state = self.cycle.state();
        state.genesis().policy_index(policy).is_some_and(|index| {
            state.value_origin(index) == ValueOrigin::BusyHistogram
                && self.of_policy(index).lost_input().is_none()
        })
    }

    /// Returns the value of each step of the expression, or nothing if the condition is no expression. A
    /// counter without samples counts as zero. For any other counter, `assume` maps the measured increase to
    /// the one to use.
    fn evaluate_steps(&self, assume: impl Fn(&Indicator, Interval) -> Interval) -> Vec<StepValue> {
        let Condition::Expression { expression, .. } = &self.policy.condition else { return Vec::new() };
        let values = Vec::from_iter(self.inputs().map(|(indicator, reading)| {
            let is_counter = indicator.statistic == Statistic::Increase;
            let has_no_samples = matches!(reading, IndicatorReading::NoSamples { .. });
            let value = match reading.value() {
                Some(increase) if is_counter => assume(indicator, increase),
                Some(value) => value,
                None if is_counter && has_no_samples => ZERO,
                None => return None,
            };
            Some(ValueRange::from(value))
        }));
        expression.evaluate(&values, |policy| {
            let index = self.cycle.state().genesis().policy_index(policy)?;
            // Another policy that is undecided is unknown, not false.
            if index != self.index && self.cycle.is_undecided(policy) {
                return None;
            }
            Truth::from_finding(self.evaluation.finding(index))
        })
    }
}

/// Returns whether the last step of an expression, which is its result, is certainly true.
fn is_true(steps: &[StepValue]) -> bool {
    steps.last() == Some(&StepValue::Condition(Truth::Every))
}

/// The result of one step of an expression.
struct Operand {
    value: StepValue,
    /// Whether it lacks a value only because nothing is happening.
    is_idle: bool,
}

impl Operand {
    const fn is_doubtful(&self) -> bool {
        !self.is_idle && matches!(self.value, StepValue::Unknown(_) | StepValue::Condition(Truth::Some))
    }
}
