//! Tests committee changes across epochs, over a fixed range of seeds.

use quorate_sim::epochs::{EpochRunStats, run};

#[test]
fn invariants_hold_across_committee_changes_and_quorum_loss_with_faulty_replicas() {
    let (mut all, mut broken) = (EpochRunStats::default(), Vec::new());
    for seed in 0..40 {
        match run(seed) {
            Ok(counts) => all.add(counts),
            Err(what) => broken.push(format!("seed {seed}: {what}")),
        }
        if broken.len() == 3 {
            break;
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(all.crashes > 100 && all.transfers > 40 && all.overtaken > 40 && all.lies > 10, "{all}");
    assert!(all.refused_recoveries > 100 && all.handovers > 40, "{all}");
}

#[test]
fn a_block_may_be_applied_first_by_the_replay_after_a_crash() {
    assert_eq!(run(373).map(|stats| stats.first_applied_by_replay), Ok(1));
}
