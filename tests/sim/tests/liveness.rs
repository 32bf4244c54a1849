//! Tests that the cluster recovers within bounds in each liveness case. `quorate-sim liveness` prints the
//! measurements.
//!
//! Invariant: a case fails if it exceeds its bounds or no longer produces the situation that it describes.

use quorate_sim::{Scenario, adversary::AdversaryKind, liveness, run, scenario::ScenarioFault};
use quorate_types::{Protocol, ReplicaIndex};

#[test]
fn every_liveness_case_commits_a_block_within_its_recovery_bounds() {
    for protocol in Protocol::ALL {
        let broken = liveness::liveness_cases().into_iter().filter_map(|case| case.run(protocol).broken);
        let broken: Vec<_> = broken.collect();
        assert!(broken.is_empty(), "{protocol:?}: {broken:#?}");
    }
}

#[test]
fn replicas_that_crash_after_timing_out_in_different_views_recover() {
    let outcome = run(liveness::diverged_views_scenario());
    assert_eq!(outcome.signed_views, [3, 2, 1, 0]);
    assert_eq!(outcome.violation, None);
    assert!(outcome.recovered.is_some(), "the replicas never resynchronized their views");
}

/// Checks rule CONS-R2. The invariants cannot, because they treat a replica with a damaged disk as faulty.
#[test]
fn a_replica_with_an_outdated_journal_stops_signing_and_the_others_continue() {
    for protocol in [Protocol::HotStuff2, Protocol::ChainedHotStuff] {
        let outcome = run(Scenario { protocol, ..liveness::outdated_journal_scenario() });
        assert_eq!(outcome.violation, None);
        let views = outcome.signed_views;
        assert!(
            views[3] > 0 && views[..3].iter().all(|view| *view > views[3] + 20),
            "{protocol:?}: {views:?}"
        );
    }
}

/// Checks rule PBFT-V1: a primary that never orders one submitter's commands is replaced.
#[test]
fn a_primary_that_censors_one_submitter_is_replaced() {
    assert_eq!(run(liveness::censoring_primary_scenario()).violation, None);
}

/// Asserts that a replica that joins late gets the state from its peers, even if f of them are Byzantine.
fn assert_joins_by_state_transfer(scenario: Scenario) {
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
fn f_peers_that_send_one_block_at_a_time_do_not_prevent_state_transfer() {
    for drips in [[1, 3], [2, 4]] {
        assert_joins_by_state_transfer(liveness::late_join_with_adversaries(
            AdversaryKind::DrippingSyncPeer,
            &drips,
        ));
    }
}

#[test]
fn a_peer_that_sends_false_states_does_not_prevent_state_transfer() {
    // Replica 0 is asked first.
    for seed in 0..8 {
        assert_joins_by_state_transfer(Scenario {
            seed,
            ..liveness::late_join_with_adversaries(AdversaryKind::LyingSyncPeer, &[0])
        });
    }
}

#[test]
fn a_replica_partitioned_during_state_transfer_fetches_the_newer_state() {
    for after_ms in (0..500).step_by(50) {
        let (joins_ms, joins_late) = (20_000, ReplicaIndex::new(6));
        let mut scenario = liveness::late_join_with_adversaries(AdversaryKind::Silent, &[]);
        scenario.joins = Some((joins_late, joins_ms));
        scenario.faults =
            vec![(joins_ms + after_ms, ScenarioFault::Partition { part: vec![joins_late], for_ms: 20_000 })];
        assert_joins_by_state_transfer(scenario);
    }
}
