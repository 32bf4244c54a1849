//! Tests of a detector as a policy's condition on four replicas: its state is replicated, and its findings
//! become plans.

use super::{CycleTestCluster, FIRST_WINDOW, genesis, summary_with_backlog};
use quorate_documents::{
    plan::{DesiredState, PlanReason},
    policy::{Condition, DetectorSpec},
};
use quorate_types::{Millis, Quantity};

/// The backlog grows by one per window and reaches 100 after a hundred windows.
#[test]
fn all_replicas_including_a_late_joiner_derive_a_plan_when_a_metric_nears_its_limit() {
    let mut genesis = genesis();
    genesis.policies[0].condition = Condition::Detection {
        detection: Box::new(DetectorSpec::Limit {
            limit: Quantity::from_i64(100),
            within: Millis::from_secs(305),
        }),
        hold: Millis::ZERO,
    };
    let mut cluster = CycleTestCluster::from_genesis(&genesis);
    for index in 0..60 {
        cluster.commit_reports(FIRST_WINDOW + index, |position| {
            // One of the four replicas reports a value far past the limit.
            summary_with_backlog(if position == 3 { 1000 } else { i64::try_from(index).expect("small") })
        });
    }
    let snapshot = cluster.cycles[1].snapshot();
    let mut joined = super::cycle_for_genesis(&genesis, &cluster.committee, 2);
    joined.install(&snapshot).expect("a quorum has signed it");
    cluster.cycles[2] = joined;
    for output in &mut cluster.outputs {
        assert!(output.plans.is_empty());
        output.endorsements.clear();
    }
    let first = (60..100).find_map(|index| {
        let value = summary_with_backlog(i64::try_from(index).expect("small"));
        cluster.run_window(FIRST_WINDOW + index, &value).map(|plan| (index, plan))
    });
    let (index, plan) = first.expect("the backlog approaches the limit");
    assert_eq!(index, 70, "thirty ten-second windows before the limit is reached");
    assert_eq!((plan.desired, plan.reason), (DesiredState::Slots { slots: 6 }, PlanReason::Detector));
}
