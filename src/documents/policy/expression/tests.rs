//! Tests of evaluating and validating expressions, including a property test that results hold for random
//! points in the intervals.

use proptest::prelude::*;

use super::{
    Comparison, Expression, ExpressionStep, StepValue, Truth, ValueRange,
    testing::{any_expression, integer_quantity, series_names},
};
use quorate_types::Quantity;

fn range_between(low: i64, high: i64) -> Option<ValueRange> {
    Some(ValueRange::from_endpoints(integer_quantity(low), integer_quantity(high)))
}

/// Builds the expression `backlog > 20 && done / started < 0.5 && !found('silent')`.
fn starvation_expression() -> Expression {
    let half = Quantity::from_nanos(500_000_000);
    let steps = vec![
        ExpressionStep::Input(0),
        ExpressionStep::Number(integer_quantity(20)),
        ExpressionStep::Compare(Comparison::More),
        ExpressionStep::Input(1),
        ExpressionStep::Input(2),
        ExpressionStep::Divide,
        ExpressionStep::Number(half),
        ExpressionStep::Compare(Comparison::Less),
        ExpressionStep::Found("silent".to_owned()),
        ExpressionStep::Not,
        ExpressionStep::All(3),
    ];
    Expression::new(series_names(&["backlog", "done", "started"]), steps).expect("the expression is valid")
}

#[test]
fn a_condition_is_true_for_all_some_or_no_values() {
    let (every, some, none) = (Truth::Every, Truth::Some, Truth::None);
    let condition = StepValue::Condition;
    let rows = [
        (
            "all parts hold",
            [range_between(37, 40), range_between(1, 2), range_between(9, 9)],
            Some(none),
            condition(every),
        ),
        (
            "one part is true for some values",
            [range_between(15, 40), range_between(1, 2), range_between(9, 9)],
            Some(none),
            condition(some),
        ),
        (
            "the ratio check is true for some values",
            [range_between(37, 40), range_between(4, 5), range_between(9, 9)],
            Some(none),
            condition(some),
        ),
        (
            "one part is false",
            [range_between(20, 20), range_between(1, 2), range_between(9, 9)],
            Some(none),
            condition(none),
        ),
        (
            "another policy found it",
            [range_between(37, 40), range_between(1, 2), range_between(9, 9)],
            Some(every),
            condition(none),
        ),
        (
            "the other policy's finding is disputed",
            [range_between(37, 40), range_between(1, 2), range_between(9, 9)],
            Some(some),
            condition(some),
        ),
        (
            "the other policy's finding is unconfirmed",
            [range_between(37, 40), range_between(1, 2), range_between(9, 9)],
            None,
            StepValue::Unknown(8),
        ),
        (
            "a series is missing",
            [range_between(37, 40), None, range_between(9, 9)],
            Some(none),
            StepValue::Unknown(3),
        ),
        (
            "a series is missing but does not affect the result",
            [range_between(1, 2), None, range_between(9, 9)],
            Some(none),
            condition(none),
        ),
        (
            "the divisor may be zero",
            [range_between(37, 40), range_between(1, 2), range_between(0, 9)],
            Some(none),
            StepValue::Unknown(5),
        ),
    ];
    for (name, inputs, silent, expected) in rows {
        assert_eq!(starvation_expression().evaluate_final_value(&inputs, |_| silent), expected, "{name}");
    }
}

#[test]
fn an_expression_is_formatted_with_minimal_parentheses() {
    assert_eq!(starvation_expression().text(), "backlog > 20 && done / started < 0.5 && !found('silent')");
    let one = || ExpressionStep::Input(0);
    let steps = vec![
        one(),
        one(),
        one(),
        ExpressionStep::Subtract,
        ExpressionStep::Subtract,
        one(),
        ExpressionStep::Negate,
        ExpressionStep::Multiply,
    ];
    let steps = [
        steps,
        vec![
            ExpressionStep::Number(integer_quantity(-2)),
            ExpressionStep::Compare(Comparison::AtMost),
            ExpressionStep::Not,
        ],
    ]
    .concat();
    let expression = Expression::new(series_names(&["x"]), steps).expect("the expression is valid");
    assert_eq!(expression.text(), "!((x - (x - x)) * -x <= -2)");
}

/// A test case: its name, the series names, the steps, the index of the invalid step, and part of the
/// expected error.
type InvalidExpressionCase =
    (&'static str, &'static [&'static str], Vec<ExpressionStep>, usize, &'static str);

#[test]
fn the_error_for_an_invalid_expression_points_at_the_invalid_operation() {
    use ExpressionStep::{Absolute, Add, All, Any, Compare, Divide, Input, Negate, Number};
    let (x, zero, five) = (|| Input(0), || Number(integer_quantity(0)), || Number(integer_quantity(5)));
    let more = || Compare(Comparison::More);
    let rows: Vec<InvalidExpressionCase> = vec![
        ("a number", &["x"], vec![x()], 0, "expected a condition"),
        ("a condition in a sum", &["x"], vec![x(), five(), more(), five(), Add], 2, "expected a number"),
        (
            "a number that is joined",
            &["x"],
            vec![x(), x(), five(), more(), All(2)],
            0,
            "expected a condition",
        ),
        ("too few operands", &["x"], vec![x(), more()], 1, "too few operands"),
        ("two of them", &["x"], vec![x(), five(), more(), x(), five(), more()], 5, "exactly one expression"),
        ("nothing", &[], vec![], 0, "exactly one expression"),
        ("always", &["x"], vec![x(), Absolute, Number(integer_quantity(-1)), more()], 3, "always true"),
        ("never", &["x"], vec![five(), five(), more(), x(), five(), more(), Any(2)], 2, "never true"),
        ("by zero", &["x"], vec![x(), zero(), Divide, five(), more()], 2, "divides by zero"),
        ("an unknown series", &["x"], vec![Input(1), five(), more()], 0, "a series that it does not declare"),
        ("not in order", &["x", "y"], vec![Input(1), x(), more()], 0, "in order of first use"),
        ("an unread one", &["x", "y"], vec![x(), five(), more()], 2, "declared but not used"),
        ("a bad name", &["x y"], vec![x(), five(), more()], 2, "letters, digits"),
        ("minus a number", &["x"], vec![x(), five(), Negate, more()], 2, "one value"),
        (
            "joined twice",
            &["x"],
            [x(), five(), more()].into_iter().cycle().take(9).chain([All(2), All(2)]).collect(),
            10,
            "a chain of",
        ),
        ("digits", &["x"], vec![x(), Number(Quantity::from_nanos(1 << 70)), more()], 1, "18 digits"),
        ("too long", &["x"], vec![x(); 129], 128, "at most 128 parts"),
    ];
    for (name, series, steps, at, why) in rows {
        let error = Expression::new(series_names(series), steps).expect_err(name);
        assert!(error.at == at && error.why.contains(why), "{name}: {error:?}");
    }
}

/// An exact fraction with a positive denominator.
#[derive(Clone, Copy, Debug)]
struct Fraction(i128, i128);

impl Fraction {
    fn in_lowest_terms(number: i128, divisor: i128) -> Option<Self> {
        let (number, divisor) =
            if divisor < 0 { (number.checked_neg()?, divisor.checked_neg()?) } else { (number, divisor) };
        let (mut one, mut other) = (number.checked_abs()?, divisor);
        while other != 0 {
            (one, other) = (other, one % other);
        }
        (divisor != 0).then(|| Self(number / one, divisor / one))
    }

    /// Compares two fractions. The result is negative if `self` is smaller and positive if it is larger.
    fn compare(self, other: Self) -> Option<i128> {
        self.0.checked_mul(other.1)?.checked_sub(other.0.checked_mul(self.1)?)
    }
}

/// The exact result of one operation of an expression, for one choice of input values. Callers wrap it in an
/// `Option`, which is `None` if the operation has no value or overflows the test's arithmetic.
#[derive(Clone, Copy, Debug)]
enum ExactStepValue {
    Number(Fraction),
    Condition(bool),
}

fn evaluate_at_points(
    expression: &Expression,
    points: &[Fraction],
    found: bool,
) -> Vec<Option<ExactStepValue>> {
    let mut values: Vec<Option<ExactStepValue>> = Vec::new();
    let mut operands: Vec<Option<ExactStepValue>> = Vec::new();
    for step in expression.steps() {
        let taken = operands.split_off(operands.len() - step.operand_count());
        let numbers: Option<Vec<Fraction>> = taken
            .iter()
            .map(|operand| match operand {
                Some(ExactStepValue::Number(number)) => Some(*number),
                Some(ExactStepValue::Condition(_)) | None => None,
            })
            .collect();
        let truths = || {
            taken.iter().map(|operand| match operand {
                Some(ExactStepValue::Condition(truth)) => Some(*truth),
                Some(ExactStepValue::Number(_)) | None => None,
            })
        };
        let value = match step {
            ExpressionStep::Number(number) => {
                Fraction::in_lowest_terms(number.as_nanos(), 1_000_000_000).map(ExactStepValue::Number)
            }
            ExpressionStep::Input(input) => Some(ExactStepValue::Number(points[usize::from(*input)])),
            ExpressionStep::Found(_) => Some(ExactStepValue::Condition(found)),
            ExpressionStep::Not => truths().next().flatten().map(|truth| ExactStepValue::Condition(!truth)),
            ExpressionStep::All(_) if truths().any(|truth| truth == Some(false)) => {
                Some(ExactStepValue::Condition(false))
            }
            ExpressionStep::All(_) => {
                truths().all(|truth| truth.is_some()).then_some(ExactStepValue::Condition(true))
            }
            ExpressionStep::Any(_) if truths().any(|truth| truth == Some(true)) => {
                Some(ExactStepValue::Condition(true))
            }
            ExpressionStep::Any(_) => {
                truths().all(|truth| truth.is_some()).then_some(ExactStepValue::Condition(false))
            }
            ExpressionStep::Choose => {
                truths().next().flatten().and_then(|truth| taken[if truth { 1 } else { 2 }])
            }
            ExpressionStep::Negate
            | ExpressionStep::Absolute
            | ExpressionStep::Add
            | ExpressionStep::Subtract
            | ExpressionStep::Multiply
            | ExpressionStep::Divide
            | ExpressionStep::Min(_)
            | ExpressionStep::Max(_)
            | ExpressionStep::Compare(_) => numbers.and_then(|numbers| evaluate_exactly(step, &numbers)),
        };
        values.push(value);
        operands.push(value);
    }
    values
}

fn evaluate_exactly(step: &ExpressionStep, numbers: &[Fraction]) -> Option<ExactStepValue> {
    let pick = |most: bool| {
        let better = |one: Fraction, other: Fraction| {
            Some(if (one.compare(other)? > 0) == most { one } else { other })
        };
        numbers[1..].iter().try_fold(numbers[0], |one, other| better(one, *other))
    };
    let Fraction(a, b) = numbers[0];
    let Fraction(c, d) = numbers.get(1).copied().unwrap_or(Fraction(0, 1));
    let number = match step {
        ExpressionStep::Negate => Fraction::in_lowest_terms(-a, b),
        ExpressionStep::Absolute => Fraction::in_lowest_terms(a.abs(), b),
        ExpressionStep::Add => {
            Fraction::in_lowest_terms(a.checked_mul(d)?.checked_add(c.checked_mul(b)?)?, b.checked_mul(d)?)
        }
        ExpressionStep::Subtract => {
            Fraction::in_lowest_terms(a.checked_mul(d)?.checked_sub(c.checked_mul(b)?)?, b.checked_mul(d)?)
        }
        ExpressionStep::Multiply => Fraction::in_lowest_terms(a.checked_mul(c)?, b.checked_mul(d)?),
        ExpressionStep::Divide => Fraction::in_lowest_terms(a.checked_mul(d)?, b.checked_mul(c)?),
        ExpressionStep::Min(_) => pick(false),
        ExpressionStep::Max(_) => pick(true),
        ExpressionStep::Compare(comparison) => {
            let difference = Fraction(a, b).compare(Fraction(c, d))?;
            return Some(ExactStepValue::Condition(match comparison {
                Comparison::Less => difference < 0,
                Comparison::AtMost => difference <= 0,
                Comparison::More => difference > 0,
                Comparison::AtLeast => difference >= 0,
                Comparison::Equal => difference == 0,
                Comparison::Unequal => difference != 0,
            }));
        }
        ExpressionStep::Number(_)
        | ExpressionStep::Input(_)
        | ExpressionStep::Found(_)
        | ExpressionStep::All(_)
        | ExpressionStep::Any(_)
        | ExpressionStep::Not
        | ExpressionStep::Choose => None,
    };
    number.map(ExactStepValue::Number)
}

proptest! {
    #[test]
    fn interval_results_hold_at_every_point_in_the_intervals(
        expression in any_expression(),
        intervals in proptest::array::uniform3((-20i64..20, 0i64..6)),
        choices in proptest::collection::vec((proptest::array::uniform3(0i128..=6), any::<bool>()), 12),
        other in prop_oneof![Just(Truth::Every), Just(Truth::Some), Just(Truth::None)],
    ) {
        let inputs = intervals.map(|(low, width)| range_between(low, low + width));
        let values = expression.evaluate(&inputs, |_| Some(other));
        for (shares, found) in choices {
            let found = match other { Truth::Every => true, Truth::Some => found, Truth::None => false };
            let points: Vec<Fraction> = intervals
                .iter()
                .zip(shares)
                .map(|((low, width), share)| Fraction(i128::from(*low) * 6 + i128::from(*width) * share, 6))
                .collect();
            for (at, (value, point)) in values.iter().zip(evaluate_at_points(&expression, &points, found)).enumerate() {
                let fits = match (value, point) {
                    // The exact result has too many digits for the test's arithmetic.
                    (_, None) => true,
                    (StepValue::Number(range), Some(ExactStepValue::Number(number))) => {
                        let end = |end: Quantity| Fraction(end.as_nanos(), 1_000_000_000);
                        number.compare(end(range.lower_bound())).is_none_or(|difference| difference >= 0)
                            && number.compare(end(range.upper_bound())).is_none_or(|difference| difference <= 0)
                    }
                    (StepValue::Condition(Truth::Every), Some(ExactStepValue::Condition(truth))) => truth,
                    (StepValue::Condition(Truth::None), Some(ExactStepValue::Condition(truth))) => !truth,
                    (StepValue::Condition(Truth::Some), Some(ExactStepValue::Condition(_))) | (StepValue::Unknown(_), _) => true,
                    (_, _) => false,
                };
                prop_assert!(fits, "step {at} of {}: {value:?}, and {point:?} at {points:?}", expression.text());
            }
        }
    }
}
