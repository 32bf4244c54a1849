//! Tests of an agent whose receipt the metrics contradict. All replicas detect this and stop planning for the
//! target.

use super::{CycleTestCluster, FIRST_WINDOW, genesis, summary_with_backlog};
use quorate_documents::{
    finding::Symptom, observation::WindowSummary, policy::IfWorse, receipt::ReceiptOutcome,
};
use quorate_knowledge::log::change::FoldChange;
use quorate_types::Quantity;

/// Returns a summary with the given backlog and a series that shows 3 slots in the pool, regardless of what
/// the agent reports.
fn summary_with_three_slots(waiting: i64) -> WindowSummary {
    let mut summary = summary_with_backlog(waiting);
    let slots = summary_with_backlog(3).series.into_iter().map(|(mut key, level)| {
        "slots".clone_into(&mut key.name);
        (key, level)
    });
    summary.series.extend(slots);
    summary
}

#[test]
fn planning_stops_for_a_pool_whose_agent_falsely_claims_to_have_applied_a_plan() {
    for is_seen in [false, true] {
        let mut genesis = genesis();
        let policy = &mut genesis.policies[0];
        policy.action.as_mut().expect("it acts").controls.if_worse = IfWorse::Keep;
        let mut selector = policy.indicator.selector.clone();
        "slots".clone_into(&mut selector.name);
        genesis.targets[0].seen = if is_seen { vec![selector] } else { Vec::new() };
        let mut cluster = CycleTestCluster::from_genesis(&genesis);
        let mut planned = 0;
        for index in 0..40 {
            let waiting = 20 * i64::try_from(index).expect("small");
            if let Some(plan) = cluster.run_window(FIRST_WINDOW + index, &summary_with_three_slots(waiting)) {
                planned += 1;
                cluster.commit_receipt(&plan, planned, ReceiptOutcome::Applied {});
            }
        }
        let found = cluster.outputs[0].changes.iter().filter_map(|change| {
            let FoldChange::Found { finding, .. } = change else { return None };
            (finding.symptom == Symptom::Contradicted).then_some(finding.against)
        });
        let found: Vec<_> = found.collect();
        assert_eq!((planned > 1, found.is_empty()), (!is_seen, !is_seen), "{planned} plans, {found:?}");
        assert!(found.iter().all(|output| *output == Some(Quantity::from_i64(6))));
    }
}
