//! Tests of advice: the plan that a policy in shadow mode would have issued. All replicas derive and certify
//! it. It is scored against the metrics, and is never applied.

use super::{CycleTestCluster, FIRST_WINDOW, cycle_for_genesis, genesis, summary_with_backlog};
use quorate_documents::{
    genesis::Genesis,
    policy::{ActionKind as PolicyChange, Policy, PolicyControls},
    receipt::ReceiptOutcome,
};
use quorate_knowledge::log::change::{AdviceOutcome, FoldChange};
use quorate_types::CycleNumber;

/// Returns a genesis whose policy is in shadow mode. If `acts_as_well` is set, a second, acting policy makes
/// a different change to the same target.
fn shadow_genesis(acts_as_well: bool) -> Genesis {
    let mut genesis = genesis();
    if acts_as_well {
        genesis.policies.push(Policy { name: "acting".to_owned(), ..genesis.policies[0].clone() });
    }
    let action = genesis.policies[0].action.as_mut().expect("it has one");
    (action.controls, action.change) = (PolicyControls::default(), PolicyChange::AddSlots(1));
    genesis
}

/// Returns the outcome that a replica recorded for each shadow-mode plan after evaluating it against the
/// metrics, together with the plan's cycle number.
fn shadow_plan_outcomes(cluster: &CycleTestCluster, index: usize) -> Vec<(u64, AdviceOutcome)> {
    let score = |change: &FoldChange| {
        let FoldChange::AdviceScored { advice, regret, .. } = change else { return None };
        Some((advice.seq.number(), *regret))
    };
    cluster.outputs[index].changes.iter().filter_map(score).collect()
}

/// Windows last ten seconds. The shadow-mode plan is scored on whether the symptom ends within a minute.
#[test]
fn a_shadow_plan_stays_pending_until_it_is_scored_and_never_becomes_a_real_plan() {
    let genesis = shadow_genesis(false);
    let mut cluster = CycleTestCluster::from_genesis(&genesis);
    for index in 0..16 {
        let waiting = if (1..9).contains(&index) { 37 } else { 2 };
        assert_eq!(cluster.run_window(FIRST_WINDOW + index, &summary_with_backlog(waiting)), None);
        if index == 4 {
            let snapshot = cluster.cycles[1].snapshot();
            cluster.cycles[3] = cycle_for_genesis(&genesis, &cluster.committee, 3);
            cluster.cycles[3].install(&snapshot).expect("it is a state of this cluster");
        }
    }
    for (position, output) in cluster.outputs.iter().enumerate() {
        let certified = output.certified_advice.iter().map(|(policy, advice)| {
            assert_eq!(policy, "backlog");
            advice.document().plan().seq
        });
        assert_eq!(certified.collect::<Vec<_>>(), [1, 8].map(CycleNumber::new), "replica {position}");
        assert!(output.certified_plans.is_empty());
        assert_eq!(
            shadow_plan_outcomes(&cluster, position),
            [(1, AdviceOutcome::Regretted), (8, AdviceOutcome::Needless)]
        );
    }
    let roots: Vec<_> = cluster.cycles.iter().map(super::Cycle::snapshot_root_digest).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]), "equal logs give equal state");
}

#[test]
fn a_shadow_plan_is_scored_as_unknown_if_the_target_was_changed() {
    let mut cluster = CycleTestCluster::from_genesis(&shadow_genesis(true));
    for index in 0..9 {
        if let Some(plan) =
            cluster.run_window(FIRST_WINDOW + index, &summary_with_backlog(if index == 0 { 2 } else { 37 }))
        {
            cluster.commit_receipt(&plan, index, ReceiptOutcome::Applied {});
        }
    }
    assert_eq!(shadow_plan_outcomes(&cluster, 0).first(), Some(&(1, AdviceOutcome::Unknown)));
}
