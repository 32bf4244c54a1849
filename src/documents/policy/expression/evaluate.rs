//! Evaluating expressions: numbers are intervals, and a condition holds for every choice of points in them, for some, or
//! for none. It reads nothing but what it is given. Invariant: what is said to hold for every choice holds for each, and
//! what is said to hold for none for none; one that holds for some may do so for every.

use super::{Comparison, Expression, Range, Step};
use crate::finding::{Certainty, Finding};

/// For which choices of points in all intervals a condition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truth {
    /// For every choice.
    Every,
    /// For some, as far as can be told, and not for others.
    Some,
    /// For none.
    None,
}

/// What a step gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    /// A number.
    Number(Range),
    /// A condition.
    Condition(Truth),
    /// Nothing can be said, because the step at this place has no value: it lacks samples or reports, divides by what may be
    /// zero, or leaves the range of numbers.
    Unknown(usize),
}

impl Truth {
    /// What a policy's finding, or that it has none, says of its symptom; nothing where that is not known.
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
    /// What each step gives, over what the series say, in the order of their names, and over what other policies find. The
    /// last is the expression's own value.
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

    /// Its own value.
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

/// Conditions joined by `&&`, which one that holds for none decides, or by `||`, which one that holds for every decides.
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

/// A number or a comparison, where it has a value.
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
