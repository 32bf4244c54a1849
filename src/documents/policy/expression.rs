//! Expressions: conditions over several series and over other policies' findings, in the form that the
//! genesis commits to.
//!
//! The steps are stored in postfix order, so decoding and evaluating them needs no recursion, even for
//! hostile input. The `config` crate parses text into steps. Invariant: in an [`Expression`] that passes
//! [`Expression::check`], each step has one type, and its text parses back to exactly the same steps.

mod evaluate;
mod range;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

use borsh::{BorshDeserialize, BorshSerialize};

pub use evaluate::{StepValue, Truth};
pub use range::ValueRange;

use crate::plan::DecimalValue;
use quorate_types::Quantity;

/// The maximum number of series that one expression reads. It is limited because replicas compute each of
/// them from every report in every window.
pub const MAX_INPUTS: usize = 8;
/// The maximum number of operations (postfix steps) in an expression. That is about ten lines of text, which
/// is already hard to read.
pub const MAX_STEPS: usize = 128;
/// The maximum length of an expression's text: about ten lines.
pub const MAX_TEXT_BYTES: usize = 1000;
/// The maximum length of a series or policy name in an expression.
const MAX_NAME_BYTES: usize = 64;

/// A comparison operator for two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Comparison {
    /// `<`
    Less,
    /// `<=`
    AtMost,
    /// `>`
    More,
    /// `>=`
    AtLeast,
    /// `==`
    Equal,
    /// `!=`
    Unequal,
}

/// One operation of a postfix expression. It pops its operands from the results of earlier steps and pushes
/// one value.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ExpressionStep {
    Number(Quantity),
    /// The value of the series at this index in [`Expression::names`].
    Input(u8),
    /// Whether the policy with this name has a finding in the same window.
    Found(String),
    Negate,
    Absolute,
    /// The sum of two numbers.
    Add,
    /// The first number minus the second.
    Subtract,
    /// The product of two numbers.
    Multiply,
    Divide,
    Min(u8),
    Max(u8),
    /// The result of comparing two numbers.
    Compare(Comparison),
    /// The logical AND of the given number of conditions.
    All(u8),
    /// The logical OR of the given number of conditions.
    Any(u8),
    Not,
    /// The conditional operator: the second operand if the first is true, otherwise the third.
    Choose,
}

/// A validated policy expression over named series, stored as operations in postfix order.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Expression {
    /// The names of the series, in order of first use.
    names: Vec<String>,
    steps: Vec<ExpressionStep>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct ExpressionError {
    /// The index of the invalid step.
    pub at: usize,
    pub why: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueType {
    Number,
    Condition,
}

impl Expression {
    /// Creates and validates an expression from series names and postfix steps.
    pub fn new(names: Vec<String>, steps: Vec<ExpressionStep>) -> Result<Self, ExpressionError> {
        let expression = Self { names, steps };
        expression.check()?;
        Ok(expression)
    }

    /// Returns the names of the series, in order of first use.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the steps in postfix order. The last step produces the expression's result.
    #[must_use]
    pub fn steps(&self) -> &[ExpressionStep] {
        &self.steps
    }

    /// Iterates over the `found()` steps, yielding each step's index and the policy name that it refers to.
    pub fn referenced_policies(&self) -> impl Iterator<Item = (usize, &str)> {
        self.steps.iter().enumerate().filter_map(|(index, step)| {
            let ExpressionStep::Found(policy) = step else { return None };
            Some((index, policy.as_str()))
        })
    }

    /// Iterates mutably over the policy names in the expression's `found()` calls. Expanding `for_each` uses
    /// this to replace them with the names of per-target policies.
    pub(crate) fn referenced_policies_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.steps
            .iter_mut()
            .filter_map(|step| if let ExpressionStep::Found(policy) = step { Some(policy) } else { None })
    }

    /// Validates everything that evaluating and formatting the expression rely on.
    pub fn check(&self) -> Result<(), ExpressionError> {
        let error_at_end = |why| ExpressionError { at: self.steps.len().saturating_sub(1), why };
        if self.steps.len() > MAX_STEPS {
            return Err(error_at_end(
                "an expression may have at most 128 parts (values and operators); move some into \
                     another policy and refer to it with `found()`",
            ));
        }
        if self.names.len() > MAX_INPUTS {
            return Err(error_at_end("an expression may read at most 8 series"));
        }
        for (index, name) in self.names.iter().enumerate() {
            if !is_valid_series_name(name) || self.names[..index].contains(name) {
                return Err(error_at_end(
                    "series names in an expression must be unique and contain only letters, digits and `_`",
                ));
            }
        }

        // Type-check the steps on a stack, which holds the index and the result type of each pending operand.
        let mut operands: Vec<(usize, ValueType)> = Vec::new();
        // Series are numbered in order of first use, so the next new one must have this index.
        let mut series_read = 0;
        for (at, step) in self.steps.iter().enumerate() {
            if let ExpressionStep::Input(input) = step {
                let input = usize::from(*input);
                if input > series_read || input >= self.names.len() {
                    return Err(ExpressionError {
                        at,
                        why: "the encoded expression reads a series that it does not declare, or does not \
                             declare its series in order of first use",
                    });
                }
                series_read = series_read.max(input + 1);
            }
            let first_operand = operands.len().checked_sub(step.operand_count());
            let first_operand = first_operand
                .ok_or(ExpressionError { at, why: "an operator in the expression has too few operands" })?;
            let kind = self.check_step_type(at, &operands[first_operand..])?;
            operands.truncate(first_operand);
            operands.push((at, kind));
        }

        match operands[..] {
            [(_, ValueType::Condition)] if self.text().len() > MAX_TEXT_BYTES => Err(error_at_end(
                "an expression may have at most 1000 characters; move a part into another policy and \
                     refer to it with `found()`",
            )),
            [(_, ValueType::Condition)] if series_read == self.names.len() => self.check_constants(),
            [(_, ValueType::Condition)] => {
                Err(error_at_end("a series is declared but not used in the expression"))
            }
            [(at, ValueType::Number)] => Err(ExpressionError { at, why: EXPECTED_CONDITION_MESSAGE }),
            _ => Err(error_at_end("the encoded values and operators do not form exactly one expression")),
        }
    }

    /// Type-checks the step at index `at` and returns its result type. Each operand is given with the index
    /// of the step that produced it.
    fn check_step_type(
        &self,
        at: usize,
        operands: &[(usize, ValueType)],
    ) -> Result<ValueType, ExpressionError> {
        let refused = |why| Err(ExpressionError { at, why });
        let is_literal = |step: usize| matches!(self.steps[step], ExpressionStep::Number(_));
        let nests_same_operator = |same: &ExpressionStep| {
            operands.iter().any(|(operand, _)| is_same_logical_operator(&self.steps[*operand], same))
        };
        match &self.steps[at] {
            ExpressionStep::Number(number) if DecimalValue::from_quantity_exact(*number, "").is_none() => {
                refused("a number may have at most 18 digits")
            }
            ExpressionStep::Number(_) | ExpressionStep::Input(_) => Ok(ValueType::Number),
            ExpressionStep::Found(policy) if !is_policy_name(policy) => {
                refused("this is not a valid policy name")
            }
            ExpressionStep::Found(_) => Ok(ValueType::Condition),
            ExpressionStep::Min(0 | 1) | ExpressionStep::Max(0 | 1) => {
                refused("`min` and `max` need at least two arguments")
            }
            ExpressionStep::All(0 | 1) | ExpressionStep::Any(0 | 1) => {
                refused("`&&` and `||` need at least two conditions")
            }
            // Each text must have only one encoding, and the parser reads `-1` as one number.
            ExpressionStep::Negate if operands.iter().any(|(operand, _)| is_literal(*operand)) => refused(
                "a negative number must be encoded as one value, not as the negation of a positive \
                     number",
            ),
            ExpressionStep::Negate
            | ExpressionStep::Absolute
            | ExpressionStep::Add
            | ExpressionStep::Subtract
            | ExpressionStep::Multiply
            | ExpressionStep::Divide
            | ExpressionStep::Min(_)
            | ExpressionStep::Max(_) => {
                check_operands(ValueType::Number, operands).map(|()| ValueType::Number)
            }
            ExpressionStep::Compare(_) => {
                check_operands(ValueType::Number, operands).map(|()| ValueType::Condition)
            }
            step @ (ExpressionStep::All(_) | ExpressionStep::Any(_)) if nests_same_operator(step) => refused(
                "a chain of `&&` or of `||` must be encoded as one operation, not as nested operations",
            ),
            ExpressionStep::All(_) | ExpressionStep::Any(_) | ExpressionStep::Not => {
                check_operands(ValueType::Condition, operands).map(|()| ValueType::Condition)
            }
            ExpressionStep::Choose => {
                // The three operands are the condition and the two branches.
                check_operands(ValueType::Condition, &operands[..1])?;
                // Both branches must have the same type.
                let (_, kind) = operands[1];
                check_operands(kind, &operands[2..]).map(|()| kind)
            }
        }
    }

    /// Rejects comparisons that are always true or always false, and divisions by a constant zero.
    fn check_constants(&self) -> Result<(), ExpressionError> {
        // The range of all possible series values. With larger bounds, adding two values could overflow.
        let max_nanos = 10_i128.pow(37);
        let anything =
            ValueRange::from_endpoints(Quantity::from_nanos(-max_nanos), Quantity::from_nanos(max_nanos));
        let inputs = vec![Some(anything); self.names.len()];
        // A `Truth` is for how many of the possible values a condition holds: `Every`, `Some` or `None`.
        let true_or_false = Truth::Some;
        let values = self.evaluate(&inputs, |_policy| Some(true_or_false));
        for (at, (step, value)) in self.steps.iter().zip(&values).enumerate() {
            let why = match (step, value) {
                (ExpressionStep::Compare(_), StepValue::Condition(Truth::Every)) => {
                    "this comparison is always true, whatever values the series have"
                }
                (ExpressionStep::Compare(_), StepValue::Condition(Truth::None)) => {
                    "this comparison is never true, whatever values the series have"
                }
                // The divisor is the step just before.
                (ExpressionStep::Divide, _)
                    if values[at - 1] == StepValue::Number(ValueRange::from_exact_value(Quantity::ZERO)) =>
                {
                    "this divides by zero"
                }
                (_, _) => continue,
            };
            return Err(ExpressionError { at, why });
        }
        Ok(())
    }

    #[must_use]
    pub fn text(&self) -> String {
        self.format_subexpressions(|input| self.names[input].clone()).pop().unwrap_or_default()
    }

    /// Formats the subexpression that ends at each step. `input` returns the text for the series at a given
    /// index.
    #[must_use]
    pub fn format_subexpressions(&self, input: impl Fn(usize) -> String) -> Vec<String> {
        let mut texts: Vec<(String, OperatorPrecedence)> = Vec::new();
        // The stack of pending operands, as indexes into `texts`.
        let mut operands: Vec<usize> = Vec::new();
        for step in &self.steps {
            let step_operands = operands.split_off(operands.len() - step.operand_count());
            let step_operands: Vec<&(String, OperatorPrecedence)> =
                step_operands.iter().map(|operand| &texts[*operand]).collect();
            let text = step.format_with_operands(&step_operands, &input);
            operands.push(texts.len());
            texts.push(text);
        }
        texts.into_iter().map(|(text, _)| text).collect()
    }
}

const EXPECTED_NUMBER_MESSAGE: &str = "expected a number, but found a condition";
const EXPECTED_CONDITION_MESSAGE: &str = "expected a condition, but found a number";

#[must_use]
pub fn is_valid_series_name(name: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
    let first = name.bytes().next().is_some_and(letter);
    first && name.len() <= MAX_NAME_BYTES && name.bytes().all(|byte| letter(byte) || byte.is_ascii_digit())
}

fn is_policy_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed)
}

const fn is_same_logical_operator(one: &ExpressionStep, other: &ExpressionStep) -> bool {
    matches!(
        (one, other),
        (ExpressionStep::All(_), ExpressionStep::All(_)) | (ExpressionStep::Any(_), ExpressionStep::Any(_))
    )
}

/// The operator precedence of a formatted subexpression, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OperatorPrecedence {
    Choice,
    Any,
    All,
    Comparison,
    Sum,
    Product,
    Sign,
    Whole,
}

impl ExpressionStep {
    #[doc(hidden)]
    #[must_use]
    pub fn operand_count(&self) -> usize {
        match self {
            Self::Number(_) | Self::Input(_) | Self::Found(_) => 0,
            Self::Negate | Self::Absolute | Self::Not => 1,
            Self::Add | Self::Subtract | Self::Multiply | Self::Divide | Self::Compare(_) => 2,
            Self::Choose => 3,
            Self::Min(count) | Self::Max(count) | Self::All(count) | Self::Any(count) => usize::from(*count),
        }
    }

    /// Formats this step from the texts of its operands, and returns the text with its precedence. `input`
    /// returns the text for the series at a given index.
    fn format_with_operands(
        &self,
        operands: &[&(String, OperatorPrecedence)],
        input: &impl Fn(usize) -> String,
    ) -> (String, OperatorPrecedence) {
        // Put an operand in parentheses if its precedence is below `least`.
        let operand_text = |operand: usize, least: OperatorPrecedence| {
            let (text, precedence) = operands[operand];
            if *precedence < least { format!("({text})") } else { text.clone() }
        };
        // In both closures, `precedence` is the operator's own, and `tighter` is the next higher one.
        let joined = |sign: &str, precedence: OperatorPrecedence, tighter: OperatorPrecedence| {
            let operands: Vec<String> =
                (0..operands.len()).map(|operand| operand_text(operand, tighter)).collect();
            (operands.join(sign), precedence)
        };
        // Operators of equal precedence are left-associative.
        let pair = |sign: &str, precedence: OperatorPrecedence, tighter: OperatorPrecedence| {
            (format!("{} {sign} {}", operand_text(0, precedence), operand_text(1, tighter)), precedence)
        };
        let call = |name: &str| {
            let operands: Vec<&str> = operands.iter().map(|(text, _)| text.as_str()).collect();
            (format!("{name}({})", operands.join(", ")), OperatorPrecedence::Whole)
        };
        match self {
            Self::Number(number) if *number < Quantity::ZERO => {
                (number.to_string(), OperatorPrecedence::Sign)
            }
            Self::Number(number) => (number.to_string(), OperatorPrecedence::Whole),
            Self::Input(index) => (input(usize::from(*index)), OperatorPrecedence::Whole),
            Self::Found(policy) => (format!("found('{policy}')"), OperatorPrecedence::Whole),
            Self::Negate => {
                (format!("-{}", operand_text(0, OperatorPrecedence::Whole)), OperatorPrecedence::Sign)
            }
            Self::Not => {
                (format!("!{}", operand_text(0, OperatorPrecedence::Whole)), OperatorPrecedence::Sign)
            }
            Self::Absolute => call("abs"),
            Self::Min(_) => call("min"),
            Self::Max(_) => call("max"),
            Self::Add => pair("+", OperatorPrecedence::Sum, OperatorPrecedence::Product),
            Self::Subtract => pair("-", OperatorPrecedence::Sum, OperatorPrecedence::Product),
            Self::Multiply => pair("*", OperatorPrecedence::Product, OperatorPrecedence::Sign),
            Self::Divide => pair("/", OperatorPrecedence::Product, OperatorPrecedence::Sign),
            Self::Compare(comparison) => {
                let sign = match comparison {
                    Comparison::Less => "<",
                    Comparison::AtMost => "<=",
                    Comparison::More => ">",
                    Comparison::AtLeast => ">=",
                    Comparison::Equal => "==",
                    Comparison::Unequal => "!=",
                };
                (
                    format!(
                        "{} {sign} {}",
                        operand_text(0, OperatorPrecedence::Sum),
                        operand_text(1, OperatorPrecedence::Sum)
                    ),
                    OperatorPrecedence::Comparison,
                )
            }
            Self::All(_) => joined(" && ", OperatorPrecedence::All, OperatorPrecedence::Comparison),
            Self::Any(_) => joined(" || ", OperatorPrecedence::Any, OperatorPrecedence::All),
            Self::Choose => {
                let [condition, then] = [0, 1].map(|operand| operand_text(operand, OperatorPrecedence::Any));
                // The conditional operator is right-associative.
                let otherwise = operand_text(2, OperatorPrecedence::Choice);
                (format!("{condition} ? {then} : {otherwise}"), OperatorPrecedence::Choice)
            }
        }
    }
}

/// Checks that each operand has the type `expected`. The error names the step that produced the first that does not.
fn check_operands(expected: ValueType, operands: &[(usize, ValueType)]) -> Result<(), ExpressionError> {
    let why = match expected {
        ValueType::Number => EXPECTED_NUMBER_MESSAGE,
        ValueType::Condition => EXPECTED_CONDITION_MESSAGE,
    };
    match operands.iter().find(|(_, actual)| *actual != expected) {
        Some(&(at, _)) => Err(ExpressionError { at, why }),
        None => Ok(()),
    }
}
