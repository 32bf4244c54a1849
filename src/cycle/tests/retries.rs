//! Tests of task failures, which are counted once and stay outstanding until a plan retries them.

use std::collections::BTreeMap;

use super::{CycleTestCluster, FIRST_WINDOW, WINDOW, cycle_for_genesis, genesis};
use quorate_documents::{
    genesis::Genesis,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, Plan},
    policy::{ActionKind, Condition, Statistic, TargetKind, ThresholdSide},
    receipt::{ReceiptOutcome, Refusal},
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const COOLDOWN: Millis = Millis::from_secs(60);

/// Returns a genesis that retries failed tasks at most once a minute.
fn retry_genesis() -> Genesis {
    let mut genesis = genesis();
    genesis.targets[0].kind = TargetKind::Tasks { most: 20, within: Millis::from_secs(3600) };
    genesis.targets[0].cooldown = COOLDOWN;
    genesis.targets[0].plans_per_hour = 6;
    let policy = &mut genesis.policies[0];
    "failed".clone_into(&mut policy.indicator.selector.name);
    policy.indicator.statistic = Statistic::Increase;
    policy.condition = Condition::Threshold {
        side: ThresholdSide::Above,
        enter: Quantity::ONE,
        leave: Quantity::ZERO,
        hold: Millis::ZERO,
    };
    let action = policy.action.as_mut().expect("the policy acts");
    (action.change, action.cooldown) = (ActionKind::Retry, COOLDOWN);
    genesis
}

/// Returns a window summary in which the failure counter increased by `tasks`.
fn summary_with_failed_tasks(tasks: i64) -> WindowSummary {
    let key = SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: "failed".to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let rise = SeriesSummary::Increase { increase: Quantity::from_i64(tasks), samples: 1 };
    WindowSummary { series: BTreeMap::from([(key, rise)]) }
}

fn retried_period(plan: &Plan) -> (UnixMillis, UnixMillis) {
    let DesiredState::Retried { after, until } = plan.desired else { panic!("{plan:?} is not a retry") };
    (after, until)
}

#[test]
fn a_failure_during_the_cooldown_is_retried_when_it_ends_even_without_new_failures() {
    let mut cluster = CycleTestCluster::from_genesis(&retry_genesis());
    assert_eq!(cluster.run_window(FIRST_WINDOW, &summary_with_failed_tasks(0)), None);
    let first =
        cluster.run_window(FIRST_WINDOW + 1, &summary_with_failed_tasks(2)).expect("two tasks failed");
    cluster.commit_receipt(&first, 1, ReceiptOutcome::Applied {});
    assert_eq!(
        cluster.run_window(FIRST_WINDOW + 2, &summary_with_failed_tasks(1)),
        None,
        "one more task failed, but the policy is in cooldown"
    );
    assert_eq!(cluster.run_window(FIRST_WINDOW + 3, &summary_with_failed_tasks(0)), None);
    // A replica restored from a snapshot also has the outstanding failure.
    let snapshot = cluster.cycles[1].snapshot();
    let mut joined = cycle_for_genesis(&retry_genesis(), &cluster.committee, 0);
    joined.install(&snapshot).expect("it is this cluster's");
    cluster.cycles[0] = joined;
    let mut plans = Vec::new();
    for index in FIRST_WINDOW + 4..FIRST_WINDOW + 30 {
        let Some(plan) = cluster.run_window(index, &summary_with_failed_tasks(0)) else { continue };
        // The agent fails to apply the second plan, so the retry is still outstanding.
        let outcome = match plans.len() {
            0 => ReceiptOutcome::Refused { why: Refusal::TargetFailed },
            _ => ReceiptOutcome::Applied {},
        };
        cluster.commit_receipt(&plan, plans.len() as u64 + 2, outcome);
        plans.push(plan);
    }
    let [second, third] = plans.as_slice() else { panic!("two plans, not {plans:?}") };
    assert_eq!(
        retried_period(second).0,
        retried_period(&first).1,
        "the second period starts where the first ended"
    );
    assert!(
        retried_period(second).1 >= WindowIndex::new(FIRST_WINDOW + 2).end_time(WINDOW),
        "the failure is within the retried period"
    );
    for (plan, before) in [(second, &first), (third, second)] {
        let waited = plan.issued_at.since(before.issued_at);
        assert!(waited >= COOLDOWN, "{waited:?} is shorter than the cooldown");
        let longest = Millis::new(COOLDOWN.as_millis() * 5 / 4);
        assert!(waited < longest.plus(WINDOW.times(2)), "{waited:?}: it waits no longer than it must");
    }
    assert_eq!(
        retried_period(third).0,
        retried_period(second).0,
        "the third plan covers what the second failed to retry"
    );
}
