//! Checks that every invariant holds for a fixed range of seeds, for each committee size and each kind of
//! adversary.
//!
//! These tests inject no deliberate bugs. Invariant: a failing seed's message includes the command to replay
//! it.

use quorate_knowledge::evidence::EvidenceKind;
use quorate_sim::{
    Scenario, SeedOutcome, SimulationReport,
    adversary::AdversaryKind,
    run,
    scenario::{BatchAttack, ScenarioFault},
};
use quorate_types::{Protocol, ReplicaIndex};
use std::collections::BTreeSet;

fn assert_invariants_hold(seed: u64, replicas: Option<usize>) -> SeedOutcome {
    let outcome = run(Scenario::from_seed(seed, replicas));
    let size = replicas.map_or(String::new(), |replicas| format!(" --replicas {replicas}"));
    if let Some(violation) = &outcome.violation {
        panic!("seed {seed}: {violation}\nreplay: quorate-sim --seed {seed}{size} --trace");
    }
    outcome
}

#[test]
fn default_seeds_keep_every_invariant_and_cover_every_kind_of_fault() {
    let mut report = SimulationReport::default();
    for seed in 0..30 {
        report.add(&assert_invariants_hold(seed, None));
    }
    assert!(
        report.has_enough_commits(),
        "only {} commits an hour: the seeds test little",
        report.busy_commits_per_hour()
    );
    for fault in [
        "bit rot",
        "clock leapt",
        "clogged link",
        "cut",
        "disk full",
        "ended by its journal",
        "gone for good",
        "killed",
        "older copy of the journal",
        "partition",
        "power lost",
        "slow replica",
        "state transferred",
        "sync failed",
        "unsynced write lost",
        "unsynced write torn",
        "wall clock set",
    ] {
        assert!(report.faults.contains_key(fault), "no seed covered {fault:?}: {:?}", report.faults);
    }
    let traffic = report.traffic;
    let met =
        [traffic.lost, traffic.doubled, traffic.held_back, traffic.overtaking, traffic.cut_off, traffic.late];
    assert!(met.iter().all(|count| *count > 0), "{traffic:?}");
    let orders = report.orders;
    let happened = [
        orders.plans,
        orders.requests,
        orders.refused_requests,
        orders.policy_changes,
        orders.receipts,
        orders.refused_receipts,
    ];
    assert!(happened.iter().all(|count| *count > 0), "{orders:?}");
}

#[test]
fn no_batch_attack_stalls_any_protocol() {
    for protocol in Protocol::ALL {
        for trick in BatchAttack::ALL {
            // The adversary leads the first view. Its proposals are honest except for the batch attack.
            let adversaries = vec![(ReplicaIndex::new(1), AdversaryKind::VoteWithholder)];
            let mut scenario = Scenario::with_adversaries(1, Some(4), &[AdversaryKind::VoteWithholder]);
            scenario.submissions.truncate(20);
            scenario.submissions.iter_mut().for_each(|submission| submission.at = ReplicaIndex::new(0));
            let (weather, faults, batches) =
                (quorate_sim::net::LinkConditions::CALM, Vec::new(), Some(trick));
            let outcome =
                run(Scenario { protocol, adversaries, batches, weather, faults, joins: None, ..scenario });
            let is_seen = match trick {
                BatchAttack::Withholds | BatchAttack::TwoForms => {
                    outcome.faults.contains_key("proposal sent again whole")
                }
                BatchAttack::OtherCommands => outcome.reached[&AdversaryKind::VoteWithholder].refused > 0,
                BatchAttack::TooLarge => outcome.faults.contains_key("batch refused"),
                BatchAttack::NeverDelivers => outcome.faults.contains_key("batch missing"),
            };
            assert!(is_seen && outcome.violation.is_none(), "{protocol:?}, {trick:?}: {outcome:?}");
        }
    }
}

#[test]
fn f_adversaries_of_any_one_kind_break_no_invariant() {
    for kind in AdversaryKind::ALL {
        let mut reached = 0;
        let (mut witnessed, mut proven) = (BTreeSet::new(), BTreeSet::new());
        for (seed, replicas) in [(0, 7), (1, 4), (2, 7), (3, 4), (1, 5)] {
            let outcome = run(Scenario::with_adversaries(seed, Some(replicas), &[kind]));
            if let Some(violation) = &outcome.violation {
                panic!("seed {seed} with {kind:?} of {replicas}: {violation}");
            }
            let met = outcome.reached.get(&kind).copied().unwrap_or_default();
            reached += met.taken + met.refused;
            witnessed.extend(outcome.witnessed.into_iter().map(|(_, offence)| offence));
            proven.extend(outcome.proven.into_iter().map(|(_, offence)| offence));
        }
        if kind == AdversaryKind::LyingReporter {
            // The control cycle creates the evidence for offences outside consensus, and that evidence is
            // then ordered.
            let expected = [EvidenceKind::DoubleReport, EvidenceKind::DoubleEndorsement];
            assert!(expected.iter().all(|offence| proven.contains(offence)), "{proven:?}");
        }
        let certain = always_detected_offences(kind);
        assert!(certain.iter().all(|offence| witnessed.contains(offence)), "{kind:?}: {witnessed:?}");
        assert!(!leaves_no_consensus_evidence(kind) || witnessed.is_empty(), "{kind:?}: {witnessed:?}");
        assert_eq!(
            reached > 0,
            kind != AdversaryKind::Silent,
            "{kind:?}: {reached} messages reached a handler"
        );
    }
}

/// In chained HotStuff, only the locks protect against stale proposals.
#[test]
fn in_chained_hotstuff_no_replica_votes_below_its_lock() {
    for seed in 0..6 {
        let scenario = Scenario::with_adversaries(seed, None, &[AdversaryKind::StaleProposer]);
        let outcome = run(Scenario { protocol: Protocol::ChainedHotStuff, ..scenario });
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
}

/// In PBFT, only the view-change messages protect against a new primary that starts from an invalid state.
#[test]
fn in_pbft_no_new_view_undoes_a_decided_block() {
    for kind in [AdversaryKind::StaleProposer, AdversaryKind::HiddenLock, AdversaryKind::Forger] {
        for seed in 0..20 {
            let scenario = Scenario::with_adversaries(seed, None, &[kind]);
            let outcome = run(Scenario { protocol: Protocol::Pbft, ..scenario });
            assert_eq!(outcome.violation, None, "seed {seed}, {kind:?}");
        }
    }
}

/// Returns the offences that are always detected for this adversary within a few seeds, because both
/// conflicting messages reach one honest replica.
const fn always_detected_offences(kind: AdversaryKind) -> &'static [EvidenceKind] {
    match kind {
        AdversaryKind::EquivocatingLeader => &[EvidenceKind::DoubleProposal, EvidenceKind::DoubleVote],
        AdversaryKind::DoubleVoter => &[EvidenceKind::DoubleVote],
        AdversaryKind::Forger => &[EvidenceKind::InvalidCertificate],
        AdversaryKind::Mutator => {
            &[EvidenceKind::DoubleVote, EvidenceKind::DoubleProposal, EvidenceKind::InvalidCertificate]
        }
        AdversaryKind::Silent
        | AdversaryKind::DelayingLeader
        | AdversaryKind::VoteWithholder
        | AdversaryKind::SelectiveSender
        | AdversaryKind::Replayer
        | AdversaryKind::HiddenLock
        | AdversaryKind::Flooder
        | AdversaryKind::LyingSyncPeer
        | AdversaryKind::DrippingSyncPeer
        | AdversaryKind::LyingReporter
        | AdversaryKind::StaleProposer
        | AdversaryKind::Impatient
        | AdversaryKind::FalseAccuser
        | AdversaryKind::ThrottlingLeader
        | AdversaryKind::CensoringLeader
        | AdversaryKind::HoardingLeader
        // This adversary misbehaves only if it leads a view before any certificate exists, which happens in
        // few seeds.
        | AdversaryKind::FalseGenesis
        // Each twin instance stops sending as soon as it receives the other's signature.
        | AdversaryKind::Twin => &[],
    }
}

/// Returns whether this adversary never signs conflicting consensus messages.
const fn leaves_no_consensus_evidence(kind: AdversaryKind) -> bool {
    matches!(
        kind,
        AdversaryKind::Silent
            | AdversaryKind::DelayingLeader
            | AdversaryKind::VoteWithholder
            | AdversaryKind::SelectiveSender
            | AdversaryKind::LyingSyncPeer
            | AdversaryKind::DrippingSyncPeer
            | AdversaryKind::LyingReporter
            | AdversaryKind::FalseAccuser
    )
}

#[test]
fn committees_that_tolerate_no_faults_keep_every_invariant() {
    for replicas in [1, 2, 3] {
        for seed in 0..6 {
            assert_invariants_hold(seed, Some(replicas));
        }
    }
}

#[test]
fn large_committees_keep_every_invariant() {
    for (replicas, seeds) in [(10, 0..3), (13, 0..2), (31, 0..1)] {
        for seed in seeds {
            assert_invariants_hold(seed, Some(replicas));
        }
    }
}

#[test]
fn one_wrong_wall_clock_does_not_keep_the_cluster_from_idling() {
    for skew_ms in [-3_000_000, 3_000_000] {
        let mut scenario = Scenario::from_seed(2, Some(4));
        scenario.adversaries.clear();
        scenario.damaged.clear();
        scenario.faults = vec![(1_000, ScenarioFault::SetClock { replica: ReplicaIndex::new(1), skew_ms })];
        assert!(scenario.telemetry.is_some(), "an even seed has a control cycle");
        assert_eq!(run(scenario).violation, None, "{skew_ms} ms off");
    }
}

#[test]
fn equal_seeds_give_equal_traces_and_different_seeds_differ() {
    for seed in [3, 4, 5] {
        let traces: Vec<_> = (0..2).map(|_| run(Scenario::from_seed(seed, None)).trace).collect();
        assert_eq!(traces[0], traces[1], "seed {seed}");
        assert_ne!(traces[0], run(Scenario::from_seed(seed + 100, None)).trace);
    }
}
