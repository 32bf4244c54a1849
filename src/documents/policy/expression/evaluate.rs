//! Evaluates expressions with interval arithmetic. Numbers are intervals, and a condition is true for all,
//! some or none of the values in them. Evaluation depends only on its arguments.
//!
//! Invariant: the results "all" and "none" are always correct. The result "some" is conservative, so the
//! condition may in fact be true for all values.

use super::{Comparison, Expression, Range, Step};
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
pub enum Value {
    /// A numeric result, as an interval.
    Number(Range),
    /// The result of a condition.
    Condition(Truth),
    /// The result is unknown, because the step at this index has no value. That step lacks samples or
    /// reports, may divide by zero, or overflows.
    Unknown(usize),
}

impl Truth {
    /// Converts a policy's finding, or the lack of one, to whether its symptom is present. Returns `None` if
    /// that is unknown.
    #[must_use]
    pub fn of_finding(finding: Option<&Finding>) -> Option<Self> {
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

    const fn proven(every: bool, none: bool) -> Self {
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
    pub fn evaluate(&self, inputs: &[Option<Range>], found: impl Fn(&str) -> Option<Truth>) -> Vec<Value> {
        let mut values: Vec<Value> = Vec::with_capacity(self.steps.len());
        let mut operands: Vec<Value> = Vec::new();
        for (at, step) in self.steps.iter().enumerate() {
            let taken = operands.split_off(operands.len().saturating_sub(step.operands()));
            let value = match step {
                Step::Number(number) => Some(Value::Number(Range::exactly(*number))),
                Step::Input(input) => inputs.get(usize::from(*input)).copied().flatten().map(Value::Number),
                Step::Found(policy) => found(policy).map(Value::Condition),
                Step::All(_) => Some(joined(&taken, Truth::None)),
                Step::Any(_) => Some(joined(&taken, Truth::Every)),
                Step::Choose => Some(chosen(&taken)),
                Step::Not => match taken[..] {
                    [Value::Condition(truth)] => Some(Value::Condition(truth.not())),
                    _ => unknown_of(&taken),
                },
                Step::Negate
                | Step::Absolute
                | Step::Add
                | Step::Subtract
                | Step::Multiply
                | Step::Divide
                | Step::Min(_)
                | Step::Max(_)
                | Step::Compare(_) => unknown_of(&taken).or_else(|| computed(step, &numbers(&taken))),
            };
            let value = value.unwrap_or(Value::Unknown(at));
            values.push(value);
            operands.push(value);
        }
        values
    }

    /// Evaluates the expression and returns only its final result.
    #[must_use]
    pub fn value(&self, inputs: &[Option<Range>], found: impl Fn(&str) -> Option<Truth>) -> Value {
        self.evaluate(inputs, found).pop().unwrap_or(Value::Unknown(0))
    }
}

fn unknown_of(operands: &[Value]) -> Option<Value> {
    operands.iter().copied().find(|operand| matches!(operand, Value::Unknown(_)))
}

fn numbers(operands: &[Value]) -> Vec<Range> {
    let number = |operand: &Value| match operand {
        Value::Number(number) => Some(*number),
        Value::Condition(_) | Value::Unknown(_) => None,
    };
    operands.iter().filter_map(number).collect()
}

/// Evaluates `&&` or `||`. `decides` is the operand value that short-circuits it: `Truth::None` for `&&`, and
/// `Truth::Every` for `||`.
fn joined(operands: &[Value], decides: Truth) -> Value {
    let decision = Value::Condition(decides);
    if operands.contains(&decision) {
        return decision;
    }
    let all_else = operands.iter().all(|operand| *operand == Value::Condition(decides.not()));
    let joined = if all_else { decides.not() } else { Truth::Some };
    unknown_of(operands).unwrap_or(Value::Condition(joined))
}

fn chosen(operands: &[Value]) -> Value {
    let [condition, then, otherwise] = operands else { return Value::Unknown(0) };
    match (condition, then, otherwise) {
        (Value::Condition(Truth::Every), _, _) => *then,
        (Value::Condition(Truth::None), _, _) => *otherwise,
        (unknown @ Value::Unknown(_), _, _)
        | (_, unknown @ Value::Unknown(_), _)
        | (_, _, unknown @ Value::Unknown(_)) => *unknown,
        (_, Value::Number(then), Value::Number(otherwise)) => Value::Number(then.joined(*otherwise)),
        (_, then, otherwise) if then == otherwise => *then,
        (_, _, _) => Value::Condition(Truth::Some),
    }
}

/// Evaluates an arithmetic or comparison step. Returns `None` if it has no result.
fn computed(step: &Step, numbers: &[Range]) -> Option<Value> {
    let number = match (step, numbers) {
        (Step::Negate, [number]) => number.negated(),
        (Step::Absolute, [number]) => number.absolute(),
        (Step::Add, [one, other]) => one.plus(*other),
        (Step::Subtract, [one, other]) => one.minus(*other),
        (Step::Multiply, [one, other]) => one.times(*other),
        (Step::Divide, [one, other]) => one.divided_by(*other),
        (Step::Min(_), numbers) => numbers.iter().copied().reduce(Range::smaller),
        (Step::Max(_), numbers) => numbers.iter().copied().reduce(Range::larger),
        (Step::Compare(comparison), [one, other]) => {
            return Some(Value::Condition(compared(*comparison, *one, *other)));
        }
        (_, _) => None,
    };
    number.map(Value::Number)
}

fn compared(comparison: Comparison, one: Range, other: Range) -> Truth {
    let less = |one: Range, other: Range| Truth::proven(one.high() < other.low(), one.low() >= other.high());
    let equal = |one: Range, other: Range| {
        let is_point = one.low() == one.high() && one == other;
        Truth::proven(is_point, one.high() < other.low() || other.high() < one.low())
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
