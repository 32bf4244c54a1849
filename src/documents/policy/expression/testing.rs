//! Random expressions for property tests.

use proptest::prelude::*;

use super::{Comparison, Expression, Step};
use quorate_types::Quantity;

pub(super) fn whole(number: i64) -> Quantity {
    Quantity::from_i64(number)
}

pub(super) fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Generates the steps of a numeric expression over three series. The enclosing expression must first read
/// the series in order.
fn any_number() -> impl Strategy<Value = Vec<Step>> {
    let leaf = prop_oneof![
        (-40i64..40)
            .prop_map(|halves| vec![Step::Number(Quantity::from_nanos(i128::from(halves) * 500_000_000))]),
        (0u8..3).prop_map(|input| vec![Step::Input(input)]),
    ];
    leaf.prop_recursive(4, 24, 3, |inner| {
        let pair = prop_oneof![
            Just(Step::Add),
            Just(Step::Subtract),
            Just(Step::Multiply),
            Just(Step::Divide),
            Just(Step::Min(2)),
            Just(Step::Max(2)),
        ];
        prop_oneof![
            (inner.clone(), inner.clone(), pair)
                .prop_map(|(one, other, step)| [one, other, vec![step]].concat()),
            (inner, prop_oneof![Just(Step::Negate), Just(Step::Absolute)]).prop_map(
                |(one, step)| match &one[..] {
                    [Step::Number(_)] => one,
                    _ => [one, vec![step]].concat(),
                }
            ),
        ]
    })
}

fn any_condition() -> impl Strategy<Value = Vec<Step>> {
    let comparison = prop_oneof![
        Just(Comparison::Less),
        Just(Comparison::AtMost),
        Just(Comparison::More),
        Just(Comparison::AtLeast),
        Just(Comparison::Equal),
        Just(Comparison::Unequal),
    ];
    let compared = (any_number(), any_number(), comparison)
        .prop_map(|(one, other, comparison)| [one, other, vec![Step::Compare(comparison)]].concat());
    let leaf = prop_oneof![8 => compared, 1 => Just(vec![Step::Found("other".to_owned())])];
    leaf.prop_recursive(3, 12, 3, |inner| {
        let join = prop_oneof![Just(Step::All(2)), Just(Step::Any(2))];
        prop_oneof![
            (inner.clone(), inner.clone(), join)
                .prop_map(|(one, other, step)| [one, other, vec![step]].concat()),
            inner.clone().prop_map(|one| [one, vec![Step::Not]].concat()),
            (inner.clone(), inner.clone(), inner).prop_map(|(one, two, three)| [
                one,
                two,
                three,
                vec![Step::Choose]
            ]
            .concat()),
        ]
    })
}

/// Generates a valid expression that reads all three series, in addition to its random steps.
pub fn any_expression() -> impl Strategy<Value = Expression> {
    let reads = |input| vec![Step::Input(input), Step::Number(whole(3)), Step::Compare(Comparison::AtLeast)];
    any_condition().prop_filter_map("the generated expression is invalid", move |steps| {
        let steps = [reads(0), reads(1), reads(2), vec![Step::All(3)], steps, vec![Step::Any(2)]].concat();
        Expression::new(names(&["a", "b", "c"]), steps).ok()
    })
}
