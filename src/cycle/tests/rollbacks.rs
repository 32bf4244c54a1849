//! Tests that all replicas roll back a plan that made things worse, and that its policy backs off for longer
//! each time.

use super::{Cluster, FIRST, backlog, genesis};
use quorate_documents::{
    plan::{DesiredState, Plan, Reason},
    receipt::{Outcome, Refusal},
};
use quorate_knowledge::log::change::{Change, Effect};

fn slots(plan: &Plan) -> u32 {
    let DesiredState::Slots { slots } = plan.desired else { panic!("{plan:?} is not for a pool") };
    slots
}

/// Windows last ten seconds. The policy's cooldown is one minute, and a plan must help within one minute.
#[test]
fn what_made_things_worse_is_taken_back_by_all_and_its_policy_rests_twice_as_long() {
    let mut cluster = Cluster::new();
    let mut tried = Vec::new();
    for (index, counter) in (0..40).zip(1..) {
        // The backlog grows regardless of any plan.
        let Some(plan) = cluster.window(FIRST + index, &backlog(20 * i64::try_from(index).expect("small")))
        else {
            continue;
        };
        cluster.answer(&plan, counter, Outcome::Applied {});
        tried.push((index, slots(&plan), plan.reason));
    }
    let (more, back) = (Reason::Threshold, Reason::Rollback);
    let plans: Vec<(u32, Reason)> = tried.iter().map(|(_, slots, reason)| (*slots, *reason)).collect();
    assert_eq!(plans, [(6, more), (3, back), (6, more), (3, back)]);
    // Two minutes are twelve windows, plus up to a quarter of jitter.
    let [first, taken_back, second, again] = [0, 1, 2, 3].map(|plan: usize| tried[plan].0);
    assert_eq!((first, taken_back, again), (1, 8, second + 7));
    assert!((20..=22).contains(&second), "{second}");
    let effects = cluster.said[0].changes.iter().filter_map(|change| {
        let Change::EffectSettled { effect, .. } = change else { return None };
        Some(*effect)
    });
    assert_eq!(effects.collect::<Vec<_>>(), [Effect::Worse; 4], "the rollbacks did not help either");
}

/// Returns how many consecutive plans try to roll back the first plan, while the backlog keeps growing. The
/// agent applies the first plan. Each entry of `answers` lists the receipts for one later plan, in order, and
/// the last entry is reused for all further plans.
fn taken_back(answers: &[&[Outcome]]) -> usize {
    let mut genesis = genesis();
    genesis.targets[0].plans_per_hour = 10;
    let (mut cluster, mut counters, mut reasons) = (Cluster::of(&genesis), 1.., Vec::new());
    for index in 0..60 {
        let Some(plan) = cluster.window(FIRST + index, &backlog(20 * i64::try_from(index).expect("small")))
        else {
            continue;
        };
        let said: &[Outcome] = match reasons.len().checked_sub(1) {
            None => &[Outcome::Applied {}],
            Some(further) => answers.get(further).or(answers.last()).expect("`answers` is not empty"),
        };
        for (outcome, counter) in said.iter().zip(counters.by_ref()) {
            cluster.answer(&plan, counter, outcome.clone());
        }
        reasons.push(plan.reason);
    }
    let rollbacks = reasons[1..].iter().take_while(|reason| **reason == Reason::Rollback).count();
    assert!(reasons.len() > 1 + rollbacks, "the policy keeps planning: {reasons:?}");
    rollbacks
}

#[test]
fn what_could_not_be_taken_back_is_tried_again_but_not_for_ever_and_not_against_people() {
    let (applied, fails) = ([Outcome::Applied {}], [Outcome::Refused { why: Refusal::TargetFailed }]);
    assert_eq!(taken_back(&[&applied]), 1);
    assert_eq!(taken_back(&[&fails, &applied]), 2);
    assert_eq!(taken_back(&[&fails]), 3);
    assert_eq!(
        taken_back(&[&[Outcome::Applied {}, Outcome::Reverted {}]]),
        1,
        "the rollback was reverted manually"
    );
}

#[test]
fn a_replica_that_comes_from_a_snapshot_takes_back_what_the_others_do() {
    let mut cluster = Cluster::new();
    for index in 0..8 {
        let plan = cluster.window(FIRST + index, &backlog(20 + i64::try_from(index).expect("small")));
        if let Some(plan) = plan {
            cluster.answer(&plan, 1, Outcome::Applied {});
        }
    }
    let snapshot = cluster.cycles[1].snapshot();
    cluster.cycles[3] = super::joined(&cluster, 3, &snapshot);
    let back = cluster.window(FIRST + 8, &backlog(90)).expect("it made things worse");
    assert_eq!((slots(&back), back.reason), (3, Reason::Rollback));
}
