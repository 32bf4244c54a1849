//! Tests of a policy over two series. All replicas derive the same plans, and use the policy's fallback when
//! one series disappears.

use super::{Cluster, FIRST, cycle_of, genesis};
use quorate_documents::{
    finding::Symptom,
    genesis::Genesis,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, Reason, VerifyOp},
    policy::{
        Change as Doing, Condition, Fallback,
        expression::{Comparison, Expression, Step},
    },
    receipt::Outcome,
};
use quorate_knowledge::log::change::{Change, Effect};
use quorate_types::{Millis, Quantity, SourceId};

/// Returns a genesis in which `backlog / workers > 5` adds three slots. After a minute without data, the
/// fallback sets eight slots.
fn starved() -> Genesis {
    let steps = vec![
        Step::Input(0),
        Step::Input(1),
        Step::Divide,
        Step::Number(Quantity::from_i64(5)),
        Step::Compare(Comparison::More),
    ];
    let names = vec!["backlog".to_owned(), "workers".to_owned()];
    let expression = Expression::new(names, steps).expect("the expression is valid");
    let mut genesis = genesis();
    let policy = &mut genesis.policies[0];
    let mut workers = policy.indicator.clone();
    "workers".clone_into(&mut workers.selector.name);
    let hold = Millis::ZERO;
    policy.condition =
        Condition::Expression { expression: Box::new(expression), others: vec![workers], hold };
    let controls = &mut policy.action.as_mut().expect("it acts").controls;
    controls.fallback = Some(Fallback { change: Doing::SetSlots(8), after: Millis::from_secs(60) });
    genesis
}

fn levels(values: &[(&str, i64)]) -> WindowSummary {
    let series = values.iter().map(|(name, value)| {
        let key = SeriesKey {
            source: SourceId::new("engine").expect("a valid name"),
            name: (*name).to_owned(),
            attributes: Default::default(),
            resource: Default::default(),
        };
        let value = Quantity::from_i64(*value);
        (key, SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 })
    });
    WindowSummary { series: series.collect() }
}

#[test]
fn a_policy_over_two_series_acts_on_both_and_falls_back_when_one_is_gone() {
    let mut cluster = Cluster::of(&starved());
    let mut tried = Vec::new();
    for index in 0..30 {
        let seen: &[(&str, i64)] = match index {
            0 => &[("backlog", 20), ("workers", 4)],
            1..4 => &[("backlog", 21), ("workers", 4)],
            4..12 => &[("backlog", 21), ("workers", 7)],
            _ => &[("backlog", 21)],
        };
        let Some(plan) = cluster.window(FIRST + index, &levels(seen)) else { continue };
        cluster.answer(&plan, index, Outcome::Applied {});
        let DesiredState::Slots { slots } = plan.desired else { panic!("{plan:?} is not for a pool") };
        tried.push((index, slots, plan.reason, plan.verify.op));
        if index == 1 {
            let snapshot = cluster.cycles[1].snapshot();
            let mut joined = cycle_of(&starved(), &cluster.committee, 3);
            joined.install(&snapshot).expect("the snapshot is this cluster's");
            cluster.cycles[3] = joined;
        }
    }
    // Window 12 carries over the value of window 11. From window 13 there is no value, and a minute later the
    // policy falls back.
    let expected =
        [(1, 6, Reason::Expression, VerifyOp::Ended), (19, 8, Reason::Fallback, VerifyOp::Present)];
    assert_eq!(tried, expected);
    let mut effects = Vec::new();
    let mut blind = 0;
    for change in &cluster.said[0].changes {
        if let Change::EffectSettled { effect, .. } = change {
            effects.push(*effect);
        }
        if let Change::Found { finding, .. } = change {
            blind += u32::from(finding.symptom == Symptom::Blind);
        }
    }
    assert_eq!(effects, [Effect::Better, Effect::Inconclusive]);
    assert_eq!(blind, 11, "the finding repeats in every window while the policy is blind");
}
