//! Keeps an expression from comparing the events of ten seconds with those of a minute (FOLD-R15).
//!
//! Invariant: a reading is only widened, so a wrong export interval can leave an expression undecided but cannot make it true.

use super::IndicatorHistory;
use quorate_documents::{
    genesis::Genesis,
    observation::combined::overdue_after,
    policy::{
        Condition, Statistic,
        expression::{Expression, ExpressionStep},
    },
    reading::IndicatorReading,
};
use quorate_types::Millis;

/// Widens each increase that an expression compares with that of a slower counter, up to what it would be in the slower
/// counter's interval (FOLD-R15).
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
        let counters = Vec::from_iter(inputs.enumerate().filter_map(|(input, (index, indicator))| {
            if indicator.statistic != Statistic::Increase {
                return None;
            }
            let interval = histories[index].learned_interval();
            let period = interval.max(genesis.parameters.window);
            // An interval of zero is not known yet, so that counter is left out.
            (interval > Millis::ZERO).then_some(Counter { input, index, period })
        }));
        for counter in &counters {
            let slower = counters.iter().filter(|other| {
                other.period > overdue_after(counter.period)
                    && compares(expression, [counter.input, other.input])
            });
            if let Some(longest) = slower.map(|other| other.period.as_millis()).max()
                && let IndicatorReading::Fresh(value) | IndicatorReading::Held { value, .. } =
                    &mut readings[counter.index]
                && !value.is_unbounded()
            {
                // Only the upper end moves, so a wrong interval cannot make the expression true.
                let scaled = value.high.times(i64::try_from(longest).unwrap_or(i64::MAX));
                value.high = value.high.max(scaled.divided_by(counter.period.as_millis()).unwrap_or(scaled));
            }
        }
    }
}

struct Counter {
    /// The positions among the expression's inputs and among the window's readings.
    input: usize,
    index: usize,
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
