//! Tests of evaluating and validating expressions, including a property test that results hold for random
//! points in the intervals.

use proptest::prelude::*;

use super::{
    Comparison, Expression, Range, Step, Truth, Value,
    testing::{any_expression, names, whole},
};
use quorate_types::Quantity;

fn between(low: i64, high: i64) -> Option<Range> {
    Some(Range::between(whole(low), whole(high)))
}

/// Builds the expression `backlog > 20 && done / started < 0.5 && !found('silent')`.
fn starved() -> Expression {
    let half = Quantity::from_nanos(500_000_000);
    let steps = vec![
        Step::Input(0),
        Step::Number(whole(20)),
        Step::Compare(Comparison::More),
        Step::Input(1),
        Step::Input(2),
        Step::Divide,
        Step::Number(half),
        Step::Compare(Comparison::Less),
        Step::Found("silent".to_owned()),
        Step::Not,
        Step::All(3),
    ];
    Expression::new(names(&["backlog", "done", "started"]), steps).expect("the expression is valid")
}

#[test]
fn a_condition_holds_for_every_choice_of_points_for_some_or_for_none() {
    let (every, some, none) = (Truth::Every, Truth::Some, Truth::None);
    let condition = Value::Condition;
    let rows = [
        ("all parts hold", [between(37, 40), between(1, 2), between(9, 9)], Some(none), condition(every)),
        (
            "one part is true for some values",
            [between(15, 40), between(1, 2), between(9, 9)],
            Some(none),
            condition(some),
        ),
        (
            "the ratio check is true for some values",
            [between(37, 40), between(4, 5), between(9, 9)],
            Some(none),
            condition(some),
        ),
        ("one part is false", [between(20, 20), between(1, 2), between(9, 9)], Some(none), condition(none)),
        (
            "another policy found it",
            [between(37, 40), between(1, 2), between(9, 9)],
            Some(every),
            condition(none),
        ),
        (
            "the other policy's finding is disputed",
            [between(37, 40), between(1, 2), between(9, 9)],
            Some(some),
            condition(some),
        ),
        (
            "the other policy's finding is unconfirmed",
            [between(37, 40), between(1, 2), between(9, 9)],
            None,
            Value::Unknown(8),
        ),
        ("a series is missing", [between(37, 40), None, between(9, 9)], Some(none), Value::Unknown(3)),
        (
            "a series is missing but does not affect the result",
            [between(1, 2), None, between(9, 9)],
            Some(none),
            condition(none),
        ),
        (
            "the divisor may be zero",
            [between(37, 40), between(1, 2), between(0, 9)],
            Some(none),
            Value::Unknown(5),
        ),
    ];
    for (name, inputs, silent, expected) in rows {
        assert_eq!(starved().value(&inputs, |_| silent), expected, "{name}");
    }
}

#[test]
fn the_text_of_an_expression_needs_no_more_parentheses_than_it_has() {
    assert_eq!(starved().text(), "backlog > 20 && done / started < 0.5 && !found('silent')");
    let one = || Step::Input(0);
    let steps =
        vec![one(), one(), one(), Step::Subtract, Step::Subtract, one(), Step::Negate, Step::Multiply];
    let steps = [steps, vec![Step::Number(whole(-2)), Step::Compare(Comparison::AtMost), Step::Not]].concat();
    let expression = Expression::new(names(&["x"]), steps).expect("the expression is valid");
    assert_eq!(expression.text(), "!((x - (x - x)) * -x <= -2)");
}

/// A test case: its name, the series names, the steps, the index of the invalid step, and part of the
/// expected error.
type Refused = (&'static str, &'static [&'static str], Vec<Step>, usize, &'static str);

#[test]
fn what_is_no_expression_is_refused_at_its_step() {
    let (x, zero, five) = (|| Step::Input(0), || Step::Number(whole(0)), || Step::Number(whole(5)));
    let more = || Step::Compare(Comparison::More);
    let rows: Vec<Refused> = vec![
        ("a number", &["x"], vec![x()], 0, "a condition is needed"),
        (
            "a condition in a sum",
            &["x"],
            vec![x(), five(), more(), five(), Step::Add],
            2,
            "a number is needed",
        ),
        (
            "a number that is joined",
            &["x"],
            vec![x(), x(), five(), more(), Step::All(2)],
            0,
            "a condition is",
        ),
        ("too few operands", &["x"], vec![x(), more()], 1, "too few operands"),
        ("two of them", &["x"], vec![x(), five(), more(), x(), five(), more()], 5, "exactly one expression"),
        ("nothing", &[], vec![], 0, "exactly one expression"),
        ("always", &["x"], vec![x(), Step::Absolute, Step::Number(whole(-1)), more()], 3, "always true"),
        ("never", &["x"], vec![five(), five(), more(), x(), five(), more(), Step::Any(2)], 2, "never true"),
        ("by zero", &["x"], vec![x(), zero(), Step::Divide, five(), more()], 2, "divides by zero"),
        ("an unknown series", &["x"], vec![Step::Input(1), five(), more()], 0, "unnamed or out of order"),
        ("not in order", &["x", "y"], vec![Step::Input(1), x(), more()], 0, "unnamed or out of order"),
        ("an unread one", &["x", "y"], vec![x(), five(), more()], 2, "declared but not used"),
        ("a bad name", &["x y"], vec![x(), five(), more()], 2, "letters, digits"),
        ("minus a number", &["x"], vec![x(), five(), Step::Negate, more()], 2, "one step"),
        (
            "joined twice",
            &["x"],
            [x(), five(), more()].into_iter().cycle().take(9).chain([Step::All(2), Step::All(2)]).collect(),
            10,
            "a chain of",
        ),
        ("digits", &["x"], vec![x(), Step::Number(Quantity::from_nanos(1 << 70)), more()], 1, "18 digits"),
        ("too long", &["x"], vec![x(); 129], 128, "at most 128 parts"),
    ];
    for (name, series, steps, at, why) in rows {
        let error = Expression::new(names(series), steps).expect_err(name);
        assert!(error.at == at && error.why.contains(why), "{name}: {error:?}");
    }
}

/// An exact fraction with a positive denominator.
#[derive(Clone, Copy, Debug)]
struct Fraction(i128, i128);

impl Fraction {
    fn of(number: i128, divisor: i128) -> Option<Self> {
        let (number, divisor) =
            if divisor < 0 { (number.checked_neg()?, divisor.checked_neg()?) } else { (number, divisor) };
        let (mut one, mut other) = (number.checked_abs()?, divisor);
        while other != 0 {
            (one, other) = (other, one % other);
        }
        (divisor != 0).then(|| Self(number / one, divisor / one))
    }

    /// Compares two fractions. The result is negative if `self` is smaller and positive if it is larger.
    fn against(self, other: Self) -> Option<i128> {
        self.0.checked_mul(other.1)?.checked_sub(other.0.checked_mul(self.1)?)
    }
}

/// The exact result of a step for one choice of input values. `None` is used instead if the step has no value
/// or overflows the test's arithmetic.
#[derive(Clone, Copy, Debug)]
enum Point {
    Number(Fraction),
    Condition(bool),
}

fn at_points(expression: &Expression, points: &[Fraction], found: bool) -> Vec<Option<Point>> {
    let mut values: Vec<Option<Point>> = Vec::new();
    let mut operands: Vec<Option<Point>> = Vec::new();
    for step in expression.steps() {
        let taken = operands.split_off(operands.len() - step.operands());
        let numbers: Option<Vec<Fraction>> = taken
            .iter()
            .map(|operand| match operand {
                Some(Point::Number(number)) => Some(*number),
                Some(Point::Condition(_)) | None => None,
            })
            .collect();
        let truths = || {
            taken.iter().map(|operand| match operand {
                Some(Point::Condition(truth)) => Some(*truth),
                Some(Point::Number(_)) | None => None,
            })
        };
        let value = match step {
            Step::Number(number) => Fraction::of(number.as_nanos(), 1_000_000_000).map(Point::Number),
            Step::Input(input) => Some(Point::Number(points[usize::from(*input)])),
            Step::Found(_) => Some(Point::Condition(found)),
            Step::Not => truths().next().flatten().map(|truth| Point::Condition(!truth)),
            Step::All(_) if truths().any(|truth| truth == Some(false)) => Some(Point::Condition(false)),
            Step::All(_) => truths().all(|truth| truth.is_some()).then_some(Point::Condition(true)),
            Step::Any(_) if truths().any(|truth| truth == Some(true)) => Some(Point::Condition(true)),
            Step::Any(_) => truths().all(|truth| truth.is_some()).then_some(Point::Condition(false)),
            Step::Choose => truths().next().flatten().and_then(|truth| taken[if truth { 1 } else { 2 }]),
            Step::Negate
            | Step::Absolute
            | Step::Add
            | Step::Subtract
            | Step::Multiply
            | Step::Divide
            | Step::Min(_)
            | Step::Max(_)
            | Step::Compare(_) => numbers.and_then(|numbers| exactly(step, &numbers)),
        };
        values.push(value);
        operands.push(value);
    }
    values
}

fn exactly(step: &Step, numbers: &[Fraction]) -> Option<Point> {
    let pick = |most: bool| {
        let better = |one: Fraction, other: Fraction| {
            Some(if (one.against(other)? > 0) == most { one } else { other })
        };
        numbers[1..].iter().try_fold(numbers[0], |one, other| better(one, *other))
    };
    let Fraction(a, b) = numbers[0];
    let Fraction(c, d) = numbers.get(1).copied().unwrap_or(Fraction(0, 1));
    let number = match step {
        Step::Negate => Fraction::of(-a, b),
        Step::Absolute => Fraction::of(a.abs(), b),
        Step::Add => Fraction::of(a.checked_mul(d)?.checked_add(c.checked_mul(b)?)?, b.checked_mul(d)?),
        Step::Subtract => Fraction::of(a.checked_mul(d)?.checked_sub(c.checked_mul(b)?)?, b.checked_mul(d)?),
        Step::Multiply => Fraction::of(a.checked_mul(c)?, b.checked_mul(d)?),
        Step::Divide => Fraction::of(a.checked_mul(d)?, b.checked_mul(c)?),
        Step::Min(_) => pick(false),
        Step::Max(_) => pick(true),
        Step::Compare(comparison) => {
            let difference = Fraction(a, b).against(Fraction(c, d))?;
            return Some(Point::Condition(match comparison {
                Comparison::Less => difference < 0,
                Comparison::AtMost => difference <= 0,
                Comparison::More => difference > 0,
                Comparison::AtLeast => difference >= 0,
                Comparison::Equal => difference == 0,
                Comparison::Unequal => difference != 0,
            }));
        }
        Step::Number(_)
        | Step::Input(_)
        | Step::Found(_)
        | Step::All(_)
        | Step::Any(_)
        | Step::Not
        | Step::Choose => None,
    };
    number.map(Point::Number)
}

proptest! {
    #[test]
    fn what_is_said_of_intervals_holds_at_every_point_in_them(
        expression in any_expression(),
        intervals in proptest::array::uniform3((-20i64..20, 0i64..6)),
        choices in proptest::collection::vec((proptest::array::uniform3(0i128..=6), any::<bool>()), 12),
        other in prop_oneof![Just(Truth::Every), Just(Truth::Some), Just(Truth::None)],
    ) {
        let inputs = intervals.map(|(low, width)| between(low, low + width));
        let values = expression.evaluate(&inputs, |_| Some(other));
        for (shares, found) in choices {
            let found = match other { Truth::Every => true, Truth::Some => found, Truth::None => false };
            let points: Vec<Fraction> = intervals
                .iter()
                .zip(shares)
                .map(|((low, width), share)| Fraction(i128::from(*low) * 6 + i128::from(*width) * share, 6))
                .collect();
            for (at, (value, point)) in values.iter().zip(at_points(&expression, &points, found)).enumerate() {
                let fits = match (value, point) {
                    // The exact result has too many digits for the test's arithmetic.
                    (_, None) => true,
                    (Value::Number(range), Some(Point::Number(number))) => {
                        let end = |end: Quantity| Fraction(end.as_nanos(), 1_000_000_000);
                        number.against(end(range.low())).is_none_or(|difference| difference >= 0)
                            && number.against(end(range.high())).is_none_or(|difference| difference <= 0)
                    }
                    (Value::Condition(Truth::Every), Some(Point::Condition(truth))) => truth,
                    (Value::Condition(Truth::None), Some(Point::Condition(truth))) => !truth,
                    (Value::Condition(Truth::Some), Some(Point::Condition(_))) | (Value::Unknown(_), _) => true,
                    (_, _) => false,
                };
                prop_assert!(fits, "step {at} of {}: {value:?}, and {point:?} at {points:?}", expression.text());
            }
        }
    }
}
