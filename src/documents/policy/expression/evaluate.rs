//! Evaluates expressions with interval arithmetic. Numbers are intervals, and a condition is true for all,
//! some or none of the values in them. Evaluation depends only on its arguments.
//!
//! Invariant: the results "all" and "none" are always correct. The result "some" is conservative, so the
//! condition may in fact be true for all values.

use super::{Comparison, Expression, ExpressionStep, ValueRange};
use crate::finding::{Certainty, Finding};

/// A three-valued result: whether a condition is true for all, some or none of the values in the input
/// intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truth {
    /// The condition is true for all values.
    Every,
    /// The condition may be true for some values and false for others.
    Some,
    /// The condition is false for all values.
    None,
}

/// The result of evaluating one step of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepValue {
    /// A numeric result, as an interval.
    Number(ValueRange),
    Condition(Truth),
    /// The result is unknown, because the step at this index has no value: its series lacks samples or
    /// reports, its divisor may be zero, or its arithmetic overflows.
    Unknown(usize),
}

impl Truth {
    /// Converts a policy's finding, or the lack of one, to whether its symptom is present. Returns `None` if
    /// that is unknown.
    #[must_use]
    pub fn from_finding(finding: Option<&Finding>) -> Option<Self> {
        match finding.map(|finding| finding.symptom.certainty()) {
            None => Some(Self::None),
            Some(Certainty::Proven) => Some(Self::Every),
            Some(Certainty::Disputed) => Some(Self::Some),
            Some(Certainty::Unseen | Certainty::Doubtful) => None,
        }
    }

    const fn not(self) -> Self {
        match self {
            Self::Every => Self::None,
            Self::Some => Self::Some,
            Self::None => Self::Every,
        }
    }

    const fn from_always_or_never(every: bool, none: bool) -> Self {
        match (every, none) {
            (true, _) => Self::Every,
            (false, true) => Self::None,
            (false, false) => Self::Some,
        }
    }
}

impl Expression {
    /// Evaluates every step and returns the results. The last one is the value of the whole expression.
    ///
    /// `inputs` holds the series' values in the order of their names. `found` returns whether another policy
    /// has a finding.
    #[must_use]
    pub fn evaluate(
        &self,
        inputs: &[Option<ValueRange>],
        found: impl Fn(&str) -> Option<Truth>,
    ) -> Vec<StepValue> {
        let mut values: Vec<StepValue> = Vec::with_capacity(self.steps.len());
        // The steps are in postfix order, so each takes its operands from the top of this stack.
        let mut stack: Vec<StepValue> = Vec::new();
        for (at, step) in self.steps.iter().enumerate() {
            let step_operands = stack.split_off(stack.len().saturating_sub(step.operand_count()));
            let value = match step {
                ExpressionStep::Number(number) => {
                    Some(StepValue::Number(ValueRange::from_exact_value(*number)))
                }
                ExpressionStep::Input(input) => {
                    inputs.get(usize::from(*input)).copied().flatten().map(StepValue::Number)
                }
                ExpressionStep::Found(policy) => found(policy).map(StepValue::Condition),
                ExpressionStep::All(_) => Some(evaluate_logical(&step_operands, Truth::None)),
                ExpressionStep::Any(_) => Some(evaluate_logical(&step_operands, Truth::Every)),
                ExpressionStep::Choose => Some(evaluate_conditional(&step_operands)),
                ExpressionStep::Not => match step_operands[..] {
                    [StepValue::Condition(truth)] => Some(StepValue::Condition(truth.not())),
                    _ => first_unknown_operand(&step_operands),
                },
                ExpressionStep::Negate
                | ExpressionStep::Absolute
                | ExpressionStep::Add
                | ExpressionStep::Subtract
                | ExpressionStep::Multiply
                | ExpressionStep::Divide
                | ExpressionStep::Min(_)
                | ExpressionStep::Max(_)
                | ExpressionStep::Compare(_) => first_unknown_operand(&step_operands)
                    .or_else(|| evaluate_numeric(step, &numeric_operands(&step_operands))),
            };
            // `Unknown` holds the index of the step that first lacked a value, so that a report can name it.
            let value = value.unwrap_or(StepValue::Unknown(at));
            values.push(value);
            stack.push(value);
        }
        values
    }

    #[must_use]
    pub fn evaluate_final_value(
        &self,
        inputs: &[Option<ValueRange>],
        found: impl Fn(&str) -> Option<Truth>,
    ) -> StepValue {
        self.evaluate(inputs, found).pop().unwrap_or(StepValue::Unknown(0))
    }
}

fn first_unknown_operand(operands: &[StepValue]) -> Option<StepValue> {
    operands.iter().copied().find(|operand| matches!(operand, StepValue::Unknown(_)))
}

fn numeric_operands(operands: &[StepValue]) -> Vec<ValueRange> {
    let number = |operand: &StepValue| match operand {
        StepValue::Number(number) => Some(*number),
        StepValue::Condition(_) | StepValue::Unknown(_) => None,
    };
    operands.iter().filter_map(number).collect()
}

/// Evaluates `&&` or `||`. `decides` is the operand value that short-circuits it: certainly false
/// (`Truth::None`) for `&&`, and certainly true (`Truth::Every`) for `||`.
fn evaluate_logical(operands: &[StepValue], decides: Truth) -> StepValue {
    let decision = StepValue::Condition(decides);
    if operands.contains(&decision) {
        return decision;
    }
    // Without a deciding operand, one unknown operand makes the result unknown.
    if let Some(unknown) = first_unknown_operand(operands) {
        return unknown;
    }
    let opposite = StepValue::Condition(decides.not());
    let true_or_false = StepValue::Condition(Truth::Some);
    if operands.iter().all(|operand| *operand == opposite) { opposite } else { true_or_false }
}

/// Evaluates `condition ? then : otherwise`. A condition is certainly true (`Truth::Every`), certainly false
/// (`Truth::None`), or may be either (`Truth::Some`). In the last case, the result covers both branches, and
/// is unknown if either is. An unknown condition gives an unknown result.
fn evaluate_conditional(operands: &[StepValue]) -> StepValue {
    // A validated expression always has three operands here.
    let [condition, then, otherwise] = operands else { return StepValue::Unknown(0) };
    match (condition, then, otherwise) {
        (StepValue::Condition(Truth::Every), _, _) => *then,
        (StepValue::Condition(Truth::None), _, _) => *otherwise,
        (unknown @ StepValue::Unknown(_), _, _)
        | (_, unknown @ StepValue::Unknown(_), _)
        | (_, _, unknown @ StepValue::Unknown(_)) => *unknown,
        (_, StepValue::Number(then), StepValue::Number(otherwise)) => {
            StepValue::Number(then.hull(*otherwise))
        }
        (_, then, otherwise) if then == otherwise => *then,
        (_, _, _) => StepValue::Condition(Truth::Some),
    }
}

/// Evaluates an arithmetic or comparison step. Returns `None` on overflow, or if a divisor may be zero.
fn evaluate_numeric(step: &ExpressionStep, numbers: &[ValueRange]) -> Option<StepValue> {
    let number = match (step, numbers) {
        (ExpressionStep::Negate, [number]) => number.checked_neg(),
        (ExpressionStep::Absolute, [number]) => number.checked_abs(),
        (ExpressionStep::Add, [one, other]) => one.checked_add(*other),
        (ExpressionStep::Subtract, [one, other]) => one.checked_sub(*other),
        (ExpressionStep::Multiply, [one, other]) => one.checked_mul(*other),
        (ExpressionStep::Divide, [one, other]) => one.checked_div(*other),
        (ExpressionStep::Min(_), numbers) => numbers.iter().copied().reduce(ValueRange::interval_min),
        (ExpressionStep::Max(_), numbers) => numbers.iter().copied().reduce(ValueRange::interval_max),
        (ExpressionStep::Compare(comparison), [one, other]) => {
            return Some(StepValue::Condition(compare(*comparison, *one, *other)));
        }
        (_, _) => None,
    };
    number.map(StepValue::Number)
}

/// Returns whether a comparison holds for all, some or none of the pairs of values in two ranges.
fn compare(comparison: Comparison, one: ValueRange, other: ValueRange) -> Truth {
    let less = |one: ValueRange, other: ValueRange| {
        let always = one.upper_bound() < other.lower_bound();
        let never = one.lower_bound() >= other.upper_bound();
        Truth::from_always_or_never(always, never)
    };
    let equal = |one: ValueRange, other: ValueRange| {
        let are_same_point = one.lower_bound() == one.upper_bound() && one == other;
        let are_disjoint = one.upper_bound() < other.lower_bound() || other.upper_bound() < one.lower_bound();
        Truth::from_always_or_never(are_same_point, are_disjoint)
    };
    match comparison {
        Comparison::Less => less(one, other),
        Comparison::More => less(other, one),
        Comparison::AtMost => less(other, one).not(),
        Comparison::AtLeast => less(one, other).not(),
        Comparison::Equal => equal(one, other),
        Comparison::Unequal => equal(one, other).not(),
    }
}
