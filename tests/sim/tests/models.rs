//! Runs the small exhaustive model checks with bounds that fit CI, and checks that each model finds
//! deliberately injected bugs.
//!
//! The ignored tests have larger bounds, and `just models` runs them. Invariant: a model fails if it explores
//! too few states.

use quorate_sim::models::{breadth, pbft, twins};
use quorate_types::Protocol::{self, ChainedHotStuff, HotStuff2};
use std::io::Write as _;

/// Prints what a model covered. Run the tests with `--nocapture` to see it.
fn print_coverage(what: &str) {
    writeln!(std::io::stdout(), "{what}").expect("stdout is writable");
}

/// Explores all states with this replica Byzantine, and asserts that the search completes without a
/// violation.
fn explore_hotstuff(
    protocol: Protocol,
    byzantine: u8,
    views: u64,
    restarts: u8,
    merges: bool,
) -> breadth::HotStuffSearchResult {
    let byzantine = vec![byzantine];
    // Exploring a fourth view after three arbitrary views takes too many states. Locks matter after three
    // views that commit, so only those are explored.
    let certified_views = if views > 3 { 3 } else { 0 };
    let bound = breadth::HotStuffSearchLimits {
        protocol,
        byzantine,
        views,
        certified_views,
        restarts,
        forgets: None,
        merges,
        most_states: 20_000_000,
    };
    let reported = format!("{bound:?}");
    let explored = breadth::explore(bound);
    print_coverage(&format!("{reported}: {explored}"));
    assert_eq!(explored.violation, None, "{reported}");
    assert!(explored.complete, "{reported}: {explored}");
    explored
}

fn explore_partitions(protocol: Protocol, twin: u8, stages: u32) -> twins::TwinsResult {
    let bound = twins::TwinsSearchLimits { protocol, twins: vec![twin], stages };
    let reported = format!("{bound:?}");
    let enumerated = twins::enumerate(bound);
    print_coverage(&format!("{reported}: {enumerated}"));
    assert_eq!(enumerated.violation, None, "{reported}");
    enumerated
}

#[test]
fn no_interleaving_of_two_views_with_one_byzantine_replica_breaks_voting_or_locking() {
    let explored = explore_hotstuff(HotStuff2, 0, 2, 0, false);
    assert!(explored.with_commits > 0 && explored.with_unlocks > 0, "{explored}");
    explore_hotstuff(HotStuff2, 1, 2, 0, false);
}

#[test]
fn no_interleaving_of_three_views_with_one_byzantine_replica_breaks_voting_or_locking() {
    let explored = explore_hotstuff(HotStuff2, 0, 3, 0, true);
    assert!(explored.with_commits > 0 && explored.with_unlocks > 0, "{explored}");
    explore_hotstuff(HotStuff2, 1, 3, 0, true);
}

#[test]
#[ignore = "a larger bound: `just models`"]
fn no_interleaving_of_four_views_breaks_voting_or_locking() {
    for byzantine in [0, 1, 2] {
        explore_hotstuff(HotStuff2, byzantine, 4, 0, true);
    }
}

/// A commit takes two views, so the third is the first view in which a lock protects a committed block. To
/// continue past this Byzantine leader into a fourth view takes more than 20 million states.
#[test]
#[ignore = "a larger bound: `just models`"]
fn no_byzantine_leader_of_the_third_view_gets_past_the_locks() {
    let explored = explore_hotstuff(HotStuff2, 3, 3, 0, true);
    assert!(explored.with_commits > 0, "{explored}");
}

#[test]
fn a_restart_between_any_two_messages_breaks_neither_voting_nor_locking() {
    explore_hotstuff(HotStuff2, 1, 1, 1, false);
}

#[test]
fn breadth_first_search_detects_a_lost_journal() {
    let bound = breadth::HotStuffSearchLimits {
        protocol: HotStuff2,
        certified_views: 0,
        byzantine: vec![1],
        views: 1,
        restarts: 0,
        forgets: Some(0),
        merges: false,
        most_states: 1_000_000,
    };
    let (what, way) = breadth::explore(bound).violation.expect("it votes twice");
    assert!(what.contains("signed two votes"), "{what}: {way:?}");
}

#[test]
fn breadth_first_search_finds_a_violation_with_too_many_byzantine_replicas() {
    let bound = breadth::HotStuffSearchLimits {
        protocol: HotStuff2,
        certified_views: 0,
        byzantine: vec![0, 1],
        views: 2,
        restarts: 0,
        forgets: None,
        merges: true,
        most_states: 1_000_000,
    };
    let (what, _) =
        breadth::explore(bound).violation.expect("two Byzantine replicas of four can certify any block");
    assert!(what.contains("certified"), "{what}");
}

#[test]
fn no_interleaving_of_three_views_breaks_chained_hotstuff() {
    let explored = explore_hotstuff(ChainedHotStuff, 0, 3, 0, true);
    assert!(explored.with_commits > 0 && explored.with_unlocks > 0, "{explored}");
    explore_hotstuff(ChainedHotStuff, 1, 1, 1, false);
}

/// A commit takes three views, so the fourth is the first view in which a lock protects a committed block.
#[test]
#[ignore = "a larger bound: `just models`"]
fn no_byzantine_leader_of_the_fourth_view_gets_past_the_locks_of_chained_hotstuff() {
    explore_hotstuff(ChainedHotStuff, 0, 4, 0, true);
}

fn explore_pbft(byzantine: u8, views: u64, heights: u64, restarts: u8) -> pbft::PbftSearchStats {
    let bound =
        pbft::PbftSearchLimits { byzantine: vec![byzantine], views, heights, restarts, forgets: None };
    let explored = pbft::explore(&bound).unwrap_or_else(|violation| panic!("{bound:?}: {violation:#?}"));
    print_coverage(&format!("{bound:?}: {explored:?}"));
    assert!(explored.with_all_decided > 0, "{explored:?}");
    explored
}

#[test]
fn no_interleaving_of_a_view_change_breaks_pbft() {
    // The old primary, the new one, and a backup.
    for byzantine in [2, 1, 3] {
        assert!(explore_pbft(byzantine, 2, 1, 0).with_carried_over > 0);
    }
}

#[test]
fn no_interleaving_of_pipelined_heights_with_restarts_breaks_pbft() {
    explore_pbft(1, 1, 2, 1);
}

#[test]
#[ignore = "a larger bound: `just models`"]
fn no_interleaving_of_a_view_change_with_restarts_breaks_pbft() {
    explore_pbft(2, 2, 1, 1);
}

#[test]
fn the_pbft_model_detects_a_lost_journal_and_too_many_byzantine_replicas() {
    for (byzantine, forgets, expected) in
        [(vec![1], Some(0), "contradicts"), (vec![0, 1], None, "two blocks")]
    {
        let bound = pbft::PbftSearchLimits { byzantine, views: 1, heights: 1, restarts: 0, forgets };
        let violation = pbft::explore(&bound).expect_err("the injected fault causes a violation");
        assert!(violation.what.contains(expected), "{violation:?}");
    }
}

#[test]
fn one_duplicated_replica_and_two_successive_partitions_break_no_invariant() {
    for protocol in Protocol::ALL {
        let mut sum = twins::TwinsResult::default();
        for twin in 0..4 {
            let enumerated = explore_partitions(protocol, twin, 2);
            sum.scripts += enumerated.scripts;
            sum.with_commits += enumerated.with_commits;
        }
        assert_eq!(sum.scripts, 1024);
        assert!(sum.with_commits > 100, "{}: {sum}", protocol.name());
    }
}

#[test]
#[ignore = "a larger bound: `just models`"]
fn one_duplicated_replica_and_three_successive_partitions_break_no_invariant() {
    for protocol in Protocol::ALL {
        for twin in 0..4 {
            explore_partitions(protocol, twin, 3);
        }
    }
}

#[test]
fn the_partition_search_finds_a_fork_with_too_many_duplicated_replicas() {
    for protocol in [HotStuff2, Protocol::Pbft] {
        let enumerated =
            twins::enumerate(twins::TwinsSearchLimits { protocol, twins: vec![1, 2], stages: 2 });
        let (what, script) = enumerated.violation.expect("two of four twins fork the chain");
        assert!(what.contains("different blocks"), "{what}: {script:?}");
    }
}
