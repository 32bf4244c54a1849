//! Tests that the cluster recovers within bounds in each liveness case. `quorate-sim liveness` prints the
//! measurements.
//!
//! Invariant: a case fails if it exceeds its bounds or no longer produces the situation that it describes.

use quorate_sim::{Scenario, adversary::AdversaryKind, liveness, run, scenario::Fault};
use quorate_types::{Protocol, ReplicaIndex};

#[test]
fn after_every_case_the_first_block_is_committed_within_its_bounds() {
    for protocol in Protocol::ALL {
        let broken = liveness::cases().into_iter().filter_map(|case| case.run(protocol).broken);
        let broken: Vec<_> = broken.collect();
        assert!(broken.is_empty(), "{protocol:?}: {broken:#?}");
    }
}

#[test]
fn the_three_that_crash_had_each_timed_out_in_another_view() {
    let outcome = run(liveness::each_in_another_view());
    assert_eq!(outcome.signed_views, [3, 2, 1, 0]);
    assert_eq!(outcome.violation, None);
    assert!(outcome.recovered.is_some(), "the replicas never resynchronized their views");
}

/// PBFT-V1.
#[test]
fn a_primary_that_leaves_one_out_while_it_serves_the_others_is_replaced() {
    assert_eq!(run(liveness::leaves_one_out()).violation, None);
}

/// Asserts that a replica that joins late gets the state from its peers, even if f of them are Byzantine.
fn joins(scenario: Scenario) {
    let adversaries = scenario.adversaries.clone();
    let outcome = run(scenario);
    assert_eq!(outcome.violation, None, "{adversaries:?}");
    assert!(
        outcome.commits > 500,
        "a chain of {} blocks is too short to require a state transfer",
        outcome.commits
    );
    assert_eq!(outcome.faults.get("state transferred"), Some(&1), "{adversaries:?}");
}

#[test]
fn f_peers_that_give_one_block_at_a_time_keep_nobody_from_beginning_at_a_checkpoint() {
    for drips in [[1, 3], [2, 4]] {
        joins(liveness::joins_beside(AdversaryKind::DrippingSyncPeer, &drips));
    }
}

#[test]
fn a_peer_that_lies_about_states_keeps_nobody_from_beginning_at_a_checkpoint() {
    // Replica 0 is asked first.
    for seed in 0..8 {
        joins(Scenario { seed, ..liveness::joins_beside(AdversaryKind::LyingSyncPeer, &[0]) });
    }
}

#[test]
fn who_is_cut_off_while_it_takes_a_state_takes_the_one_that_peers_have_then() {
    for after_ms in (0..500).step_by(50) {
        let (joins_ms, joins_late) = (20_000, ReplicaIndex::new(6));
        let mut scenario = liveness::joins_beside(AdversaryKind::Silent, &[]);
        scenario.joins = Some((joins_late, joins_ms));
        scenario.faults =
            vec![(joins_ms + after_ms, Fault::Partition { part: vec![joins_late], for_ms: 20_000 })];
        joins(scenario);
    }
}
