//! Tests of task failures, which are counted once and stay outstanding until a plan retries them.

use std::collections::BTreeMap;

use super::{Cluster, FIRST, WINDOW, cycle_of, genesis};
use quorate_documents::{
    genesis::Genesis,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, Plan},
    policy::{Change, Condition, Side, Statistic, TargetKind},
    receipt::{Outcome, Refusal},
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const REST: Millis = Millis::from_secs(60);

/// Returns a genesis that retries failed tasks at most once a minute.
fn retrying() -> Genesis {
    let mut genesis = genesis();
    genesis.targets[0].kind = TargetKind::Tasks { most: 20, within: Millis::from_secs(3600) };
    genesis.targets[0].cooldown = REST;
    genesis.targets[0].plans_per_hour = 6;
    let policy = &mut genesis.policies[0];
    "failed".clone_into(&mut policy.indicator.selector.name);
    policy.indicator.statistic = Statistic::Increase;
    policy.condition = Condition::Threshold {
        side: Side::Above,
        enter: Quantity::ONE,
        leave: Quantity::ZERO,
        hold: Millis::ZERO,
    };
    let action = policy.action.as_mut().expect("the policy acts");
    (action.change, action.cooldown) = (Change::Retry, REST);
    genesis
}

/// Returns a window summary in which the failure counter increased by `tasks`.
fn failed(tasks: i64) -> WindowSummary {
    let key = SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: "failed".to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let rise = SeriesSummary::Increase { increase: Quantity::from_i64(tasks), samples: 1 };
    WindowSummary { series: BTreeMap::from([(key, rise)]) }
}

fn span(plan: &Plan) -> (UnixMillis, UnixMillis) {
    let DesiredState::Retried { after, until } = plan.desired else { panic!("{plan:?} is not a retry") };
    (after, until)
}

#[test]
fn a_failure_in_the_rest_after_a_retry_is_retried_when_the_rest_ends_though_nothing_fails_any_more() {
    let mut cluster = Cluster::of(&retrying());
    assert_eq!(cluster.window(FIRST, &failed(0)), None);
    let first = cluster.window(FIRST + 1, &failed(2)).expect("two tasks failed");
    cluster.answer(&first, 1, Outcome::Applied {});
    assert_eq!(
        cluster.window(FIRST + 2, &failed(1)),
        None,
        "one more task failed, but the policy is in cooldown"
    );
    assert_eq!(cluster.window(FIRST + 3, &failed(0)), None);
    // A replica restored from a snapshot also has the outstanding failure.
    let snapshot = cluster.cycles[1].snapshot();
    let mut joined = cycle_of(&retrying(), &cluster.committee, 0);
    joined.install(&snapshot).expect("it is this cluster's");
    cluster.cycles[0] = joined;
    let mut plans = Vec::new();
    for index in FIRST + 4..FIRST + 30 {
        let Some(plan) = cluster.window(index, &failed(0)) else { continue };
        // The agent fails to apply the second plan, so the retry is still outstanding.
        let outcome = match plans.len() {
            0 => Outcome::Refused { why: Refusal::TargetFailed },
            _ => Outcome::Applied {},
        };
        cluster.answer(&plan, plans.len() as u64 + 2, outcome);
        plans.push(plan);
    }
    let [second, third] = plans.as_slice() else { panic!("two plans, not {plans:?}") };
    assert_eq!(span(second).0, span(&first).1, "the second period starts where the first ended");
    assert!(
        span(second).1 >= WindowIndex::new(FIRST + 2).close(WINDOW),
        "the failure is within the retried period"
    );
    for (plan, before) in [(second, &first), (third, second)] {
        let waited = plan.issued_at.since(before.issued_at);
        assert!(waited >= REST, "{waited:?} is shorter than the cooldown");
        let longest = Millis::new(REST.as_millis() * 5 / 4);
        assert!(waited < longest.plus(WINDOW.times(2)), "{waited:?}: it waits no longer than it must");
    }
    assert_eq!(span(third).0, span(second).0, "the third plan covers what the second failed to retry");
}
