//! Keeps an expression from comparing the events of ten seconds with those of a minute (FOLD-R15).
//!
//! Invariant: a reading is only widened, so a wrong export interval can leave an expression undecided but cannot make it true.

use super::IndicatorHistory;
use quorate_documents::{
    genesis::Genesis,
    observation::combined::overdue_after,
    policy::{
        Condition, Indicator, Statistic,
        expression::{Expression, ExpressionStep},
    },
    reading::IndicatorReading,
};
use quorate_types::Millis;

/// Makes the increases of two counters comparable if an expression compares them and one is exported much
/// less often (FOLD-R15). An increase over 10 s says little about one over 60 s. So the faster counter's
/// reading becomes a range, up to its value scaled to the slower counter's interval.
///
/// For example, `started` is exported every 60 s and reads 60, and `finished` every 10 s and reads 10. Both
/// rise by one a second, but `finished < started` would hold. With `finished` as 10 to 60, it is undecided.
pub(in crate::fold) fn align(
    genesis: &Genesis,
    histories: &[IndicatorHistory],
    readings: &mut [IndicatorReading],
) {
    // The readings hold each policy's main indicator first, and then the additional ones of all policies.
    let mut next_additional = genesis.policies.len();
    for (index, policy) in genesis.policies.iter().enumerate() {
        let additional = next_additional..next_additional + policy.condition.additional_indicators().len();
        next_additional = additional.end;
        let Condition::Expression { expression, others, .. } = &policy.condition else { continue };
        let inputs = std::iter::once((index, &policy.indicator)).chain(additional.zip(others));
        let counters = counters_with_known_interval(inputs, histories, genesis);
        for counter in &counters {
            let slower = counters.iter().filter(|other| {
                let is_much_slower = other.period > overdue_after(counter.period);
                is_much_slower && compares(expression, [counter.input, other.input])
            });
            if let Some(longest) = slower.map(|other| other.period).max() {
                widen_to_period(&mut readings[counter.index], counter.period, longest);
            }
        }
    }
}

/// Returns the inputs of an expression that are increases, if their export interval is known. `inputs` has each
/// input's index among the readings, and its indicator.
fn counters_with_known_interval<'a>(
    inputs: impl Iterator<Item = (usize, &'a Indicator)>,
    histories: &[IndicatorHistory],
    genesis: &Genesis,
) -> Vec<Counter> {
    let mut counters = Vec::new();
    for (input, (index, indicator)) in inputs.enumerate() {
        if indicator.statistic != Statistic::Increase {
            continue;
        }
        let interval = histories[index].learned_interval();
        let is_known = interval > Millis::ZERO;
        if is_known {
            counters.push(Counter { input, index, period: interval.max(genesis.parameters.window) });
        }
    }
    counters
}

/// Raises the upper end of an increase over `period` to what it would be over `longer_period`. The lower end
/// stays, so a wrong interval cannot make an expression true.
fn widen_to_period(reading: &mut IndicatorReading, period: Millis, longer_period: Millis) {
    let (IndicatorReading::Fresh(value) | IndicatorReading::Held { value, .. }) = reading else { return };
    if value.is_unbounded() {
        return;
    }
    let scaled = value.high.times(i64::try_from(longer_period.as_millis()).unwrap_or(i64::MAX));
    value.high = value.high.max(scaled.divided_by(period.as_millis()).unwrap_or(scaled));
}

/// An input of an expression that is the increase of a counter.
struct Counter {
    /// The position among the expression's inputs.
    input: usize,
    /// The position among the window's readings.
    index: usize,
    /// The time that one increase covers: the export interval, and at least one window.
    period: Millis,
}

/// Returns whether any comparison in the expression depends on both of the inputs at these positions. The
/// expression's steps are in postfix order.
fn compares(expression: &Expression, inputs: [usize; 2]) -> bool {
    // Each entry of the stack records which of the two inputs an operand depends on.
    let mut stack: Vec<[bool; 2]> = Vec::new();
    for step in expression.steps() {
        let operands = stack.split_off(stack.len().saturating_sub(step.operand_count()));
        let mut depends = inputs
            .map(|wanted| matches!(step, ExpressionStep::Input(input) if usize::from(*input) == wanted));
        for [on_first, on_second] in operands {
            depends[0] |= on_first;
            depends[1] |= on_second;
        }
        if matches!(step, ExpressionStep::Compare(_)) && depends == [true, true] {
            return true;
        }
        stack.push(depends);
    }
    false
}
