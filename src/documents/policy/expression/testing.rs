//! Random expressions for property tests.

use proptest::prelude::*;

use super::{Comparison, Expression, ExpressionStep};
use quorate_types::Quantity;

pub(super) fn integer_quantity(number: i64) -> Quantity {
    Quantity::from_i64(number)
}

pub(super) fn series_names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Generates the postfix steps of a random numeric expression over three series. The caller must place them
/// after steps that read the three series in order.
fn any_number() -> impl Strategy<Value = Vec<ExpressionStep>> {
    let leaf = prop_oneof![
        (-40i64..40).prop_map(|halves| vec![ExpressionStep::Number(Quantity::from_nanos(
            i128::from(halves) * 500_000_000
        ))]),
        (0u8..3).prop_map(|input| vec![ExpressionStep::Input(input)]),
    ];
    leaf.prop_recursive(4, 24, 3, |inner| {
        let pair = prop_oneof![
            Just(ExpressionStep::Add),
            Just(ExpressionStep::Subtract),
            Just(ExpressionStep::Multiply),
            Just(ExpressionStep::Divide),
            Just(ExpressionStep::Min(2)),
            Just(ExpressionStep::Max(2)),
        ];
        prop_oneof![
            (inner.clone(), inner.clone(), pair)
                .prop_map(|(one, other, step)| [one, other, vec![step]].concat()),
            (inner, prop_oneof![Just(ExpressionStep::Negate), Just(ExpressionStep::Absolute)]).prop_map(
                |(one, step)| match &one[..] {
                    [ExpressionStep::Number(_)] => one,
                    _ => [one, vec![step]].concat(),
                }
            ),
        ]
    })
}

fn any_condition() -> impl Strategy<Value = Vec<ExpressionStep>> {
    let comparison = prop_oneof![
        Just(Comparison::Less),
        Just(Comparison::AtMost),
        Just(Comparison::More),
        Just(Comparison::AtLeast),
        Just(Comparison::Equal),
        Just(Comparison::Unequal),
    ];
    let compared = (any_number(), any_number(), comparison).prop_map(|(one, other, comparison)| {
        [one, other, vec![ExpressionStep::Compare(comparison)]].concat()
    });
    let leaf = prop_oneof![8 => compared, 1 => Just(vec![ExpressionStep::Found("other".to_owned())])];
    leaf.prop_recursive(3, 12, 3, |inner| {
        let join = prop_oneof![Just(ExpressionStep::All(2)), Just(ExpressionStep::Any(2))];
        prop_oneof![
            (inner.clone(), inner.clone(), join)
                .prop_map(|(one, other, step)| [one, other, vec![step]].concat()),
            inner.clone().prop_map(|one| [one, vec![ExpressionStep::Not]].concat()),
            (inner.clone(), inner.clone(), inner).prop_map(|(one, two, three)| [
                one,
                two,
                three,
                vec![ExpressionStep::Choose]
            ]
            .concat()),
        ]
    })
}

/// Generates a random valid expression that reads all of the series `a`, `b` and `c`.
pub fn any_expression() -> impl Strategy<Value = Expression> {
    let reads = |input| {
        vec![
            ExpressionStep::Input(input),
            ExpressionStep::Number(integer_quantity(3)),
            ExpressionStep::Compare(Comparison::AtLeast),
        ]
    };
    any_condition().prop_filter_map("the generated expression is invalid", move |steps| {
        let steps =
            [reads(0), reads(1), reads(2), vec![ExpressionStep::All(3)], steps, vec![ExpressionStep::Any(2)]]
                .concat();
        Expression::new(series_names(&["a", "b", "c"]), steps).ok()
    })
}
