//! Tests of shadow mode advice, which all replicas derive and certify, which is scored against the metrics,
//! and which is never applied.

use super::{Cluster, FIRST, backlog, cycle_of, genesis};
use quorate_documents::{
    genesis::Genesis,
    policy::{Change as PolicyChange, Controls, Policy},
    receipt::Outcome,
};
use quorate_knowledge::log::change::{Change, Regret};
use quorate_types::CycleNumber;

/// Returns a genesis whose policy is in shadow mode. If `acts_as_well` is set, a second, acting policy makes
/// a different change to the same target.
fn shadowing(acts_as_well: bool) -> Genesis {
    let mut genesis = genesis();
    if acts_as_well {
        genesis.policies.push(Policy { name: "acting".to_owned(), ..genesis.policies[0].clone() });
    }
    let action = genesis.policies[0].action.as_mut().expect("it has one");
    (action.controls, action.change) = (Controls::default(), PolicyChange::AddSlots(1));
    genesis
}

/// Returns the advice scores that a replica produced, each with the cycle number of the advice.
fn scores(cluster: &Cluster, place: usize) -> Vec<(u64, Regret)> {
    let score = |change: &Change| {
        let Change::AdviceScored { advice, regret, .. } = change else { return None };
        Some((advice.seq.number(), *regret))
    };
    cluster.said[place].changes.iter().filter_map(score).collect()
}

/// Windows last ten seconds, and an advised plan would have had to help within a minute.
#[test]
fn one_advice_stands_until_it_is_scored_and_none_becomes_a_plan() {
    let genesis = shadowing(false);
    let mut cluster = Cluster::of(&genesis);
    for index in 0..16 {
        let waiting = if (1..9).contains(&index) { 37 } else { 2 };
        assert_eq!(cluster.window(FIRST + index, &backlog(waiting)), None);
        if index == 4 {
            let snapshot = cluster.cycles[1].snapshot();
            cluster.cycles[3] = cycle_of(&genesis, &cluster.committee, 3);
            cluster.cycles[3].install(&snapshot).expect("it is a state of this cluster");
        }
    }
    for (place, said) in cluster.said.iter().enumerate() {
        let certified = said.certified_advice.iter().map(|(policy, advice)| {
            assert_eq!(policy, "backlog");
            advice.document().plan().seq
        });
        assert_eq!(certified.collect::<Vec<_>>(), [1, 8].map(CycleNumber::new), "replica {place}");
        assert!(said.certified_plans.is_empty());
        assert_eq!(scores(&cluster, place), [(1, Regret::Regretted), (8, Regret::Needless)]);
    }
    let roots: Vec<_> = cluster.cycles.iter().map(super::Cycle::root).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]), "equal logs give equal state");
}

#[test]
fn nothing_can_be_told_of_an_advice_when_the_target_was_not_left_alone() {
    let mut cluster = Cluster::of(&shadowing(true));
    for index in 0..9 {
        if let Some(plan) = cluster.window(FIRST + index, &backlog(if index == 0 { 2 } else { 37 })) {
            cluster.answer(&plan, index, Outcome::Applied {});
        }
    }
    assert_eq!(scores(&cluster, 0).first(), Some(&(1, Regret::Unknown)));
}
