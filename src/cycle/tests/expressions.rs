//! Tests of a policy over two series. All replicas derive the same plans, and use the policy's fallback when
//! one series disappears.

use super::{CycleTestCluster, FIRST_WINDOW, cycle_for_genesis, genesis};
use quorate_documents::{
    finding::Symptom,
    genesis::Genesis,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, PlanReason, VerifyOp},
    policy::{
        ActionKind as Doing, Condition, Fallback,
        expression::{Comparison, Expression, ExpressionStep},
    },
    receipt::ReceiptOutcome,
};
use quorate_knowledge::log::change::{FoldChange, PlanEffect};
use quorate_types::{Millis, Quantity, SourceId};

/// Returns a genesis whose policy adds three worker slots if `backlog / workers > 5`. After a minute without
/// data, the policy's fallback action sets eight slots.
fn backlog_per_worker_genesis() -> Genesis {
    let steps = vec![
        ExpressionStep::Input(0),
        ExpressionStep::Input(1),
        ExpressionStep::Divide,
        ExpressionStep::Number(Quantity::from_i64(5)),
        ExpressionStep::Compare(Comparison::More),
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

fn gauge_summary(values: &[(&str, i64)]) -> WindowSummary {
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
    let mut cluster = CycleTestCluster::from_genesis(&backlog_per_worker_genesis());
    let mut tried = Vec::new();
    for index in 0..30 {
        let seen: &[(&str, i64)] = match index {
            0 => &[("backlog", 20), ("workers", 4)],
            1..4 => &[("backlog", 21), ("workers", 4)],
            4..12 => &[("backlog", 21), ("workers", 7)],
            _ => &[("backlog", 21)],
        };
        let Some(plan) = cluster.run_window(FIRST_WINDOW + index, &gauge_summary(seen)) else { continue };
        cluster.commit_receipt(&plan, index, ReceiptOutcome::Applied {});
        let DesiredState::Slots { slots } = plan.desired else { panic!("{plan:?} is not for a pool") };
        tried.push((index, slots, plan.reason, plan.verify.op));
        if index == 1 {
            let snapshot = cluster.cycles[1].snapshot();
            let mut joined = cycle_for_genesis(&backlog_per_worker_genesis(), &cluster.committee, 3);
            joined.install(&snapshot).expect("the snapshot is this cluster's");
            cluster.cycles[3] = joined;
        }
    }
    // From window 12 the reports have no value, and a minute later the policy falls back.
    let expected =
        [(1, 6, PlanReason::Expression, VerifyOp::Ended), (18, 8, PlanReason::Fallback, VerifyOp::Present)];
    assert_eq!(tried, expected);
    let mut effects = Vec::new();
    let mut blind = 0;
    for change in &cluster.outputs[0].changes {
        if let FoldChange::EffectSettled { effect, .. } = change {
            effects.push(*effect);
        }
        if let FoldChange::Found { finding, .. } = change {
            blind += u32::from(finding.symptom == Symptom::Blind);
        }
    }
    assert_eq!(effects, [PlanEffect::Better, PlanEffect::Inconclusive]);
    assert_eq!(blind, 12, "the finding repeats in every window while the policy is blind");
}
