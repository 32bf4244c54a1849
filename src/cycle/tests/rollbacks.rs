//! Tests that all replicas roll back a plan that made things worse, and that its policy backs off for longer
//! each time.

use super::{CycleTestCluster, FIRST_WINDOW, genesis, summary_with_backlog};
use quorate_documents::{
    plan::{DesiredState, Plan, PlanReason},
    receipt::{ReceiptOutcome, Refusal},
};
use quorate_knowledge::log::change::{FoldChange, PlanEffect};

fn desired_slots(plan: &Plan) -> u32 {
    let DesiredState::Slots { slots } = plan.desired else { panic!("{plan:?} is not for a pool") };
    slots
}

/// Windows last ten seconds. The policy's cooldown is one minute, and a plan must help within one minute.
#[test]
fn a_harmful_plan_is_rolled_back_and_its_policys_cooldown_doubles() {
    let mut cluster = CycleTestCluster::new();
    let mut tried = Vec::new();
    for (index, counter) in (0..40).zip(1..) {
        // The backlog grows regardless of any plan.
        let Some(plan) = cluster.run_window(
            FIRST_WINDOW + index,
            &summary_with_backlog(20 * i64::try_from(index).expect("small")),
        ) else {
            continue;
        };
        cluster.commit_receipt(&plan, counter, ReceiptOutcome::Applied {});
        tried.push((index, desired_slots(&plan), plan.reason));
    }
    let (more, back) = (PlanReason::Threshold, PlanReason::Rollback);
    let plans: Vec<(u32, PlanReason)> = tried.iter().map(|(_, slots, reason)| (*slots, *reason)).collect();
    assert_eq!(plans, [(6, more), (3, back), (6, more), (3, back)]);
    // Two minutes are twelve windows, plus up to a quarter of jitter.
    let [first, taken_back, second, again] = [0, 1, 2, 3].map(|plan: usize| tried[plan].0);
    assert_eq!((first, taken_back, again), (1, 8, second + 7));
    assert!((20..=22).contains(&second), "{second}");
    let effects = cluster.outputs[0].changes.iter().filter_map(|change| {
        let FoldChange::EffectSettled { effect, .. } = change else { return None };
        Some(*effect)
    });
    assert_eq!(effects.collect::<Vec<_>>(), [PlanEffect::Worse; 4], "the rollbacks did not help either");
}

/// Simulates a plan that the agent applies while the backlog keeps growing, and returns how many consecutive
/// plans then try to roll it back. Entry i of `answers` lists the receipts that the agent sends for the i-th
/// later plan. The last entry is reused for all further plans.
fn count_rollback_attempts(answers: &[&[ReceiptOutcome]]) -> usize {
    let mut genesis = genesis();
    genesis.targets[0].plans_per_hour = 10;
    let (mut cluster, mut counters, mut reasons) =
        (CycleTestCluster::from_genesis(&genesis), 1.., Vec::new());
    for index in 0..60 {
        let Some(plan) = cluster.run_window(
            FIRST_WINDOW + index,
            &summary_with_backlog(20 * i64::try_from(index).expect("small")),
        ) else {
            continue;
        };
        let output: &[ReceiptOutcome] = match reasons.len().checked_sub(1) {
            None => &[ReceiptOutcome::Applied {}],
            Some(further) => answers.get(further).or(answers.last()).expect("`answers` is not empty"),
        };
        for (outcome, counter) in output.iter().zip(counters.by_ref()) {
            cluster.commit_receipt(&plan, counter, outcome.clone());
        }
        reasons.push(plan.reason);
    }
    let rollbacks = reasons[1..].iter().take_while(|reason| **reason == PlanReason::Rollback).count();
    assert!(reasons.len() > 1 + rollbacks, "the policy keeps planning: {reasons:?}");
    rollbacks
}

#[test]
fn a_failed_rollback_is_retried_a_limited_number_of_times_and_not_after_a_manual_revert() {
    let (applied, fails) =
        ([ReceiptOutcome::Applied {}], [ReceiptOutcome::Refused { why: Refusal::TargetFailed }]);
    assert_eq!(count_rollback_attempts(&[&applied]), 1);
    assert_eq!(count_rollback_attempts(&[&fails, &applied]), 2);
    assert_eq!(count_rollback_attempts(&[&fails]), 3);
    assert_eq!(
        count_rollback_attempts(&[&[ReceiptOutcome::Applied {}, ReceiptOutcome::Reverted {}]]),
        1,
        "the rollback was reverted manually"
    );
}

#[test]
fn a_replica_restored_from_a_snapshot_derives_the_same_rollback_as_its_peers() {
    let mut cluster = CycleTestCluster::new();
    for index in 0..8 {
        let plan = cluster.run_window(
            FIRST_WINDOW + index,
            &summary_with_backlog(20 + i64::try_from(index).expect("small")),
        );
        if let Some(plan) = plan {
            cluster.commit_receipt(&plan, 1, ReceiptOutcome::Applied {});
        }
    }
    let snapshot = cluster.cycles[1].snapshot();
    cluster.cycles[3] = super::restored_from_snapshot(&cluster, 3, &snapshot);
    let back = cluster.run_window(FIRST_WINDOW + 8, &summary_with_backlog(90)).expect("it made things worse");
    assert_eq!((desired_slots(&back), back.reason), (3, PlanReason::Rollback));
}
