//! Injects deliberate bugs, or f + 1 adversaries, to prove that the invariant checks detect the violations
//! that they are meant to.
//!
//! These tests check the simulator, not the protocol. Invariant: each test specifies the invariant that must
//! be violated.

use quorate_sim::{
    Scenario,
    adversary::{AdversaryKind, TwinSide},
    disk::Crash,
    node::InjectedBug,
    run,
    scenario::ScenarioFault,
};
use quorate_types::ReplicaIndex;

/// The number of seeds within which each injected bug must be detected.
const MAX_SEEDS: usize = 40;

/// The maximum length of a run in these tests, in milliseconds. Longer runs detect no additional injected
/// bugs.
const MAX_RUN_MS: u64 = 30_000;

/// Asserts that at least one short scenario from the first few seeds, after `change` has modified it,
/// produces an invariant violation whose message contains `what`.
fn assert_detected(what: &str, replicas: usize, change: impl Fn(&mut Scenario)) {
    let scenarios = (0..).map(|seed| Scenario::from_seed(seed, Some(replicas)));
    let mut others = Vec::new();
    for mut scenario in scenarios.filter(|scenario| scenario.heal_ms <= MAX_RUN_MS).take(MAX_SEEDS) {
        change(&mut scenario);
        match run(scenario).violation {
            Some(violation) if violation.what.contains(what) => return,
            other => others.extend(other.map(|violation| violation.what)),
        }
    }
    panic!("no violation with {what:?} within {MAX_SEEDS} seeds; other violations: {others:?}");
}

fn inject_bug(scenario: &mut Scenario, plant: InjectedBug) {
    scenario.adversaries.clear();
    scenario.plants = (0..4).map(|index| (ReplicaIndex::new(index), plant)).collect();
}

/// Makes the first replicas adversaries of these kinds, even if that exceeds f. Removes disk damage and the
/// submissions to those replicas.
fn assign_adversaries(scenario: &mut Scenario, kinds: &[AdversaryKind]) {
    scenario.adversaries = (0..).map(ReplicaIndex::new).zip(kinds.iter().copied()).collect();
    scenario.damaged.clear();
    scenario.faults.retain(|(_, fault)| !matches!(fault, ScenarioFault::Damage { .. }));
    let adversaries = kinds.len();
    scenario.submissions.retain(|submission| submission.at.as_usize() >= adversaries);
}

#[test]
fn sending_before_syncing_is_detected() {
    assert_detected("was sent before it was durable", 4, |scenario| {
        inject_bug(scenario, InjectedBug::SendsBeforeSync);
    });
}

#[test]
fn equivocation_after_a_lost_journal_is_detected() {
    assert_detected("signed two", 4, |scenario| {
        inject_bug(scenario, InjectedBug::ForgetsJournal);
        for at_ms in (100..scenario.heal_ms).step_by(700) {
            let replica = ReplicaIndex::new(u16::try_from(at_ms / 100 % 4).expect("below four"));
            let crash =
                ScenarioFault::Crash { replica, after_outputs: at_ms % 9, crash: Crash::Power, away_ms: 1 };
            scenario.faults.push((at_ms, crash));
        }
    });
}

#[test]
fn a_double_vote_is_detected() {
    assert_detected("signed two votes", 4, |scenario| inject_bug(scenario, InjectedBug::VotesTwice));
}

/// Sets up f + 1 twins (adversaries that run two instances with one key), and partitions the honest replicas
/// between those instances for the whole run.
fn set_up_too_many_twins(scenario: &mut Scenario, twins: usize) {
    assign_adversaries(scenario, &vec![AdversaryKind::Twin; twins]);
    let honest =
        || (twins..scenario.replicas).map(|index| u16::try_from(index).expect("the index fits in a u16"));
    let side = |index: u16| if index.is_multiple_of(2) { TwinSide::Left } else { TwinSide::Right };
    let sides = honest().map(|index| Some(side(index)));
    scenario.sides = vec![(0, [None].into_iter().cycle().take(twins).chain(sides).collect())];
    let part = honest().filter(|index| side(*index) == TwinSide::Left).map(ReplicaIndex::new);
    let part: Vec<_> = part.collect();
    let mut faults = Vec::new();
    for one in honest().map(ReplicaIndex::new) {
        for other in
            honest().map(ReplicaIndex::new).filter(|other| part.contains(&one) != part.contains(other))
        {
            faults.push((0, ScenarioFault::Cut { from: one, to: other, for_ms: scenario.heal_ms }));
        }
    }
    scenario.faults = faults;
}

#[test]
fn a_diverged_state_is_detected() {
    assert_detected("has diverged from the certified state", 4, |scenario| {
        scenario.adversaries.clear();
        scenario.plants = vec![(ReplicaIndex::new(0), InjectedBug::NamesAnotherState)];
    });
}

#[test]
fn a_fork_caused_by_too_many_duplicated_replicas_is_detected() {
    for (replicas, twins) in [(4, 2), (7, 3)] {
        assert_detected("committed another block at height", replicas, |scenario| {
            set_up_too_many_twins(scenario, twins);
        });
    }
}

#[test]
fn a_stall_caused_by_too_many_silent_adversaries_is_detected() {
    for (replicas, silent) in [(4, 2), (7, 3)] {
        let kinds = vec![AdversaryKind::Silent; silent];
        assert_detected("not committed everywhere", replicas, |scenario| {
            assign_adversaries(scenario, &kinds);
        });
    }
}

#[test]
fn missing_plans_caused_by_too_many_vote_withholders_are_detected() {
    assert_detected("is not stopped and has no new plan", 4, |scenario| {
        assign_adversaries(scenario, &[AdversaryKind::VoteWithholder; 2]);
    });
}

#[test]
fn missing_plans_caused_by_too_many_lying_reporters_are_detected() {
    assert_detected("is not stopped and has no new plan", 4, |scenario| {
        assign_adversaries(scenario, &[AdversaryKind::LyingReporter; 2]);
    });
}
