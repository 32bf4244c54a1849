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
        self.steps(|_, events| events).last() == Some(&StepValue::Condition(Truth::Every))
    }

    pub(super) fn holds_with_all_possible_events(&self) -> bool {
        self.steps(|indicator, events| Interval::point(self.bound_by_first_values(indicator, events).high))
            .last()
            == Some(&StepValue::Condition(Truth::Every))
    }

    /// Returns whether the expression's values are too wide for it, or make it divide by zero. An idle 0 / 0 is harmless.
    pub(super) fn has_undecidable_values(&self) -> bool {
        let Condition::Expression { expression, .. } = &self.policy.condition else { return false };
        let values = self.steps(|_, events| events);
        // Each operand has its value, and whether it has none only because nothing is happening.
        let mut operands: Vec<(StepValue, bool)> = Vec::new();
        for (step, value) in expression.steps().iter().zip(values) {
            let taken = operands.split_off(operands.len().saturating_sub(step.operand_count()));
            let is_idle = match (step, value) {
                (_, StepValue::Number(_) | StepValue::Condition(_)) => false,
                (ExpressionStep::Found(policy), _) => !self.has_lost_histogram(policy),
                (ExpressionStep::Input(_), _) => true,
                (ExpressionStep::Divide, _) if taken[0].0 == StepValue::Number(ZERO.into()) => true,
                (ExpressionStep::Any(_), _) => !taken.iter().any(is_doubtful),
                (_, _) => taken.iter().any(|(_, is_idle)| *is_idle),
            };
            operands.push((value, is_idle));
        }
        operands.last().is_some_and(is_doubtful)
    }

    /// Returns whether the policy's histogram stopped while it had new values. Other losses are found from that policy.
    fn has_lost_histogram(&self, policy: &str) -> bool {
        let state = self.cycle.state();
        state.genesis().policy_index(policy).is_some_and(|index| {
            state.value_origin(index) == ValueOrigin::BusyHistogram
                && self.of_policy(index).lost_input().is_none()
        })
    }

    /// Returns the value of each step of the expression, or nothing if the condition is no expression. A counter
    /// without samples counts as zero, and `assume` narrows the increase of any other.
    fn steps(&self, assume: impl Fn(&Indicator, Interval) -> Interval) -> Vec<StepValue> {
        let Condition::Expression { expression, .. } = &self.policy.condition else { return Vec::new() };
        let values = Vec::from_iter(self.inputs().map(|(indicator, reading)| {
            let is_counter = indicator.statistic == Statistic::Increase;
            let value =
                reading.value().map(|value| if is_counter { assume(indicator, value) } else { value });
            let lacks_events = is_counter && matches!(reading, IndicatorReading::NoSamples { .. });
            value.or(lacks_events.then_some(ZERO)).map(ValueRange::from)
        }));
        expression.evaluate(&values, |policy| {
            let index = self.cycle.state().genesis().policy_index(policy)?;
            let is_known = index == self.index || !self.cycle.is_undecided(policy);
            Truth::from_finding(self.evaluation.finding(index)).filter(|_| is_known)
        })
    }
}

const fn is_doubtful(operand: &(StepValue, bool)) -> bool {
    matches!(operand, (StepValue::Unknown(_) | StepValue::Condition(Truth::Some), false))
}
