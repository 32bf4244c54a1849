//! Liveness cases: for each kind of fault, checks how many views and how much time pass until the first
//! commit after the faults end.
//!
//! Seeded runs choose faults at random, whereas these cases are deliberately adversarial. Invariant: the
//! limits depend only on the protocol and committee size. See [`RecoveryBounds`].

use std::fmt;

use crate::{
    adversary::{AdversaryKind, TwinSide},
    disk::Crash,
    net::LinkConditions,
    node::SimClock,
    report::SeedOutcome,
    run,
    scenario::{ClientSubmission, DiskDamage, Scenario, ScenarioFault},
};
use quorate_types::{CommitteeSize, Millis, Protocol, ReplicaIndex};

/// The duration of a view at the maximum timeout, in milliseconds, allowing for a slow clock and message
/// delays.
const LONGEST_VIEW_MS: u64 = 8_500;

/// The part of the recovery time limit that covers all views whose leaders are running, in milliseconds.
const LIVE_LEADER_BUDGET_MS: u64 = 2_000;

/// The limits within which some replica must commit a block after the faults end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryBounds {
    /// The number of views, counted from the highest view that any replica had reached.
    pub views: u64,
    /// The virtual time in milliseconds.
    pub ms: u64,
}

impl RecoveryBounds {
    /// Computes the limits for a protocol and committee size.
    ///
    /// In HotStuff-2, two consecutive views with live leaders commit the first view's block, and any 2f + 1
    /// consecutive views contain such a pair. Chained HotStuff needs three consecutive views, which any n + 2
    /// contain. One view is added because counting starts mid-view, and one because a replica that commits
    /// has already entered the next view.
    ///
    /// Views with dead leaders last their full timeout: f of them in HotStuff-2 and up to f + 1 in chained
    /// HotStuff. The view in progress may take as long. The others advance at network speed. In PBFT the
    /// first live primary commits the pending commands, and each dead primary before it costs a full timeout.
    ///
    /// # Panics
    /// Panics if `replicas` is not a valid committee size.
    #[must_use]
    pub fn for_committee(protocol: Protocol, replicas: usize) -> Self {
        let size = CommitteeSize::new(replicas).expect("every case has a valid committee size");
        let (views, dead) = match protocol {
            Protocol::HotStuff2 => (size.max_faults() + size.weak_quorum(), size.max_faults()),
            Protocol::ChainedHotStuff => (replicas + 2, size.weak_quorum()),
            Protocol::Pbft => (size.weak_quorum(), size.weak_quorum()),
        };
        Self { views: views as u64 + 2, ms: (dead as u64 + 1) * LONGEST_VIEW_MS + LIVE_LEADER_BUDGET_MS }
    }
}

/// A group of scenarios with the same kind of fault.
#[derive(Debug)]
pub struct LivenessCase {
    /// A description of the fault that the scenarios share.
    pub name: &'static str,
    /// The committee size.
    pub replicas: usize,
    /// One scenario per variant of the fault.
    pub scenarios: Vec<Scenario>,
}

/// The worst recovery among the scenarios of one liveness case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LivenessResult {
    /// A description of the fault that the scenarios share.
    pub name: &'static str,
    /// The committee size.
    pub replicas: usize,
    /// The number of scenarios that ran.
    pub scenarios: usize,
    /// The most views and the longest time that any scenario needed.
    pub worst: RecoveryBounds,
    /// The limits that every scenario must meet.
    pub bounds: RecoveryBounds,
    /// The first failure, if any.
    pub broken: Option<String>,
}

impl LivenessCase {
    /// Runs all scenarios of the case with the given protocol.
    #[must_use]
    pub fn run(self, protocol: Protocol) -> LivenessResult {
        let Self { name, replicas, scenarios } = self;
        let bounds = RecoveryBounds::for_committee(protocol, replicas);
        let mut recovered = LivenessResult {
            name,
            replicas,
            scenarios: scenarios.len(),
            worst: RecoveryBounds { views: 0, ms: 0 },
            bounds,
            broken: None,
        };
        for (number, scenario) in scenarios.into_iter().enumerate() {
            recovered.record_outcome(number, &run(Scenario { protocol, ..scenario }));
        }
        recovered
    }
}

impl LivenessResult {
    fn record_outcome(&mut self, number: usize, outcome: &SeedOutcome) {
        let broken = match (&outcome.violation, outcome.recovered) {
            (Some(violation), _) => Some(violation.to_string()),
            (None, None) => Some("no block was committed after the faults ended".to_owned()),
            (None, Some(took)) => {
                self.worst.views = self.worst.views.max(took.views);
                self.worst.ms = self.worst.ms.max(took.ms);
                let holds = took.views <= self.bounds.views && took.ms <= self.bounds.ms;
                (!holds).then(|| format!("recovery took {took:?}, which exceeds {:?}", self.bounds))
            }
        };
        let broken =
            broken.map(|what| format!("{}, n = {}, variant {number}: {what}", self.name, self.replicas));
        self.broken = self.broken.take().or(broken);
    }
}

impl fmt::Display for LivenessResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, replicas, scenarios, worst, bounds, broken } = self;
        let tenths = |ms: u64| format!("{}.{}", ms / 1000, ms % 1000 / 100);
        write!(
            f,
            "| {name} | {replicas} | {scenarios} | {} of {} | {} s of {} s |",
            worst.views,
            bounds.views,
            tenths(worst.ms),
            tenths(bounds.ms)
        )?;
        broken.iter().try_for_each(|broken| write!(f, " {broken}"))
    }
}

/// Returns all liveness cases.
#[must_use]
pub fn liveness_cases() -> Vec<LivenessCase> {
    let mut cases = Vec::new();
    for replicas in [4, 7, 10] {
        cases.push(silent_leaders_case(replicas));
    }
    cases.push(even_partitions_case());
    cases.push(changing_partitions_case());
    for replicas in [4, 7] {
        cases.push(hidden_locks_case(replicas));
        cases.push(power_loss_case(replicas));
        cases.push(one_slow_replica_case(replicas));
        cases.push(early_timeouts_case(replicas));
    }
    cases.push(command_bursts_case());
    cases.push(LivenessCase {
        name: "each replica timed out in a different view, then all lost power, one permanently",
        replicas: 4,
        scenarios: vec![diverged_views_scenario()],
    });
    cases
}

const fn replica_index(index: usize) -> ReplicaIndex {
    #[expect(clippy::cast_possible_truncation, reason = "the cases have few replicas")]
    ReplicaIndex::new(index as u16)
}

/// Returns a baseline scenario: no faults, accurate clocks, and one command per replica just before
/// `heal_ms`.
pub(crate) fn baseline_scenario(replicas: usize, heal_ms: u64) -> Scenario {
    let submission =
        |index| ClientSubmission { at_ms: heal_ms - 1, at: replica_index(index), body: Vec::new() };
    let side = |index: usize| Some(if index.is_multiple_of(2) { TwinSide::Left } else { TwinSide::Right });
    Scenario {
        seed: 1,
        replicas,
        protocol: Protocol::default(),
        adversaries: Vec::new(),
        adversaries_report: false,
        batches: None,
        damaged: Vec::new(),
        sides: vec![(0, (0..replicas).map(side).collect())],
        plants: Vec::new(),
        heal_ms,
        weather: LinkConditions::CALM,
        faults: Vec::new(),
        submissions: (0..replicas).map(submission).collect(),
        errands: Vec::new(),
        clocks: vec![SimClock { offset_ms: 0, rate_per_mille: 1_000, skew_ms: 0 }; replicas],
        segment_bytes: 1 << 16,
        checkpoint_interval: 16,
        joins: None,
        telemetry: None,
        stress: None,
    }
}

/// Returns all subsets of `size` indices out of `replicas`.
fn subsets(replicas: usize, size: usize) -> Vec<Vec<usize>> {
    if size == 0 {
        return vec![Vec::new()];
    }
    let smaller = subsets(replicas, size - 1);
    let larger = smaller.into_iter().flat_map(|set: Vec<usize>| {
        let first = set.last().map_or(0, |last| last + 1);
        (first..replicas).map(move |index| [set.as_slice(), &[index]].concat())
    });
    larger.collect()
}

/// Builds the liveness test case in which f replicas are silent, with one scenario for each choice of those
/// replicas.
fn silent_leaders_case(replicas: usize) -> LivenessCase {
    let faults = CommitteeSize::new(replicas).map_or(0, CommitteeSize::max_faults);
    let scenario = |dead: Vec<usize>| {
        let mut scenario = baseline_scenario(replicas, 10);
        scenario.adversaries =
            dead.iter().map(|index| (replica_index(*index), AdversaryKind::Silent)).collect();
        scenario.submissions.retain(|submission| !dead.contains(&submission.at.as_usize()));
        scenario
    };
    let scenarios = subsets(replicas, faults).into_iter().map(scenario).collect();
    LivenessCase { name: "f leaders are down, in every position", replicas, scenarios }
}

fn partition(left: [usize; 2], for_ms: u64) -> ScenarioFault {
    ScenarioFault::Partition { part: left.map(replica_index).to_vec(), for_ms }
}

/// Adds client commands on both sides of a scenario's partition, before and during it.
fn with_client_load(mut scenario: Scenario) -> Scenario {
    for at_ms in (10..scenario.heal_ms).step_by(700) {
        let index = usize::try_from(at_ms / 700).map_or(0, |number| number % scenario.replicas);
        scenario.submissions.push(ClientSubmission { at_ms, at: replica_index(index), body: Vec::new() });
    }
    scenario
}

/// Builds the liveness case of every partition of four replicas into two pairs, with durations from less than
/// one view to many views.
fn even_partitions_case() -> LivenessCase {
    let lengths = [300, 900, 1_100, 2_600, 5_000, 9_000, 20_000, 60_000];
    let scenario = |(left, for_ms): ([usize; 2], u64)| {
        let mut scenario = with_client_load(baseline_scenario(4, for_ms + 2_000));
        scenario.faults = vec![(2_000, partition(left, for_ms))];
        scenario
    };
    let halves = [[0, 1], [0, 2], [0, 3]];
    let variants = halves.into_iter().flat_map(|left| lengths.map(|for_ms| (left, for_ms)));
    LivenessCase { name: "2\\|2 partition", replicas: 4, scenarios: variants.map(scenario).collect() }
}

/// Builds the liveness case of consecutive partitions of four replicas into two pairs, each with different
/// pairs.
fn changing_partitions_case() -> LivenessCase {
    let scenario = |each_ms: u64| {
        let mut scenario = with_client_load(baseline_scenario(4, 12 * each_ms + 1_000));
        let halves = [[0, 1], [0, 2], [0, 3]].into_iter().cycle().take(12);
        scenario.faults = halves
            .zip(0..)
            .map(|(left, number)| (1_000 + number * each_ms, partition(left, each_ms - 30)))
            .collect();
        scenario
    };
    let scenarios = [500, 1_030, 1_500, 3_000, 8_100].map(scenario).into();
    LivenessCase { name: "2\\|2 partitions, one after the other", replicas: 4, scenarios }
}

/// Builds the liveness test case in which f adversaries repeatedly make a single honest replica lock on a
/// block, even after the other faults end.
fn hidden_locks_case(replicas: usize) -> LivenessCase {
    let faults = CommitteeSize::new(replicas).map_or(0, CommitteeSize::max_faults);
    let scenario = |seed| {
        let mut scenario = with_client_load(baseline_scenario(replicas, 30_000));
        scenario.seed = seed;
        let first = usize::try_from(seed).map_or(0, |seed| seed % replicas);
        let indices = (0..faults).map(|number| (first + 2 * number) % replicas);
        scenario.adversaries =
            indices.map(|index| (replica_index(index), AdversaryKind::HiddenLock)).collect();
        let liars: Vec<_> = scenario.adversaries.iter().map(|(liar, _)| *liar).collect();
        scenario.submissions.retain(|submission| !liars.contains(&submission.at));
        scenario
    };
    LivenessCase { name: "repeated hidden locks", replicas, scenarios: (0..8).map(scenario).collect() }
}

/// Builds the case of f adversaries that time out every view before it starts, even after the other faults
/// end.
fn early_timeouts_case(replicas: usize) -> LivenessCase {
    let LivenessCase { scenarios, .. } = hidden_locks_case(replicas);
    let with_impatient = |mut scenario: Scenario| {
        scenario.adversaries.iter_mut().for_each(|(_, kind)| *kind = AdversaryKind::Impatient);
        scenario
    };
    let scenarios = scenarios.into_iter().map(with_impatient).collect();
    LivenessCase { name: "f replicas time out every view immediately", replicas, scenarios }
}

/// Builds the case of a burst of more commands than fit in a block, split between two replicas so that
/// neither has a full block of its own.
fn command_bursts_case() -> LivenessCase {
    let scenario = |first: usize| {
        let mut scenario = baseline_scenario(4, 1_000);
        let submission = |index| ClientSubmission { at_ms: 999, at: replica_index(index), body: Vec::new() };
        scenario.submissions = (0..5_000).map(|number| submission(usize::from(number >= first))).collect();
        scenario
    };
    LivenessCase {
        name: "5,000 commands at once",
        replicas: 4,
        scenarios: [1_001, 2_500].map(scenario).into(),
    }
}

/// Builds the case in which all replicas lose power at once, at different points in their processing.
fn power_loss_case(replicas: usize) -> LivenessCase {
    let scenario = |outputs: u64| {
        let mut scenario = with_client_load(baseline_scenario(replicas, 6_000));
        scenario.seed = outputs;
        let crash = |index: usize| ScenarioFault::Crash {
            replica: replica_index(index),
            after_outputs: outputs + index as u64 * (outputs % 3),
            crash: Crash::Power,
            away_ms: 60_000,
        };
        scenario.faults = (0..replicas).map(|index| (4_000, crash(index))).collect();
        scenario
    };
    LivenessCase { name: "all lost power at once", replicas, scenarios: (0..24).map(scenario).collect() }
}

/// Builds the case of one permanently slow replica, with delays both below and above the view timeout.
fn one_slow_replica_case(replicas: usize) -> LivenessCase {
    let scenario = |(index, by_ms): (usize, u64)| {
        let mut scenario = with_client_load(baseline_scenario(replicas, 5_000));
        let slow = |for_ms| ScenarioFault::Slow { replica: replica_index(index), by_ms, for_ms };
        scenario.faults = vec![(0, slow(5_000)), (5_001, slow(Millis::from_secs(3_600).as_millis()))];
        scenario
    };
    let variants = (0..replicas).flat_map(|index| [400, 900, 2_500].map(|by_ms| (index, by_ms)));
    LivenessCase {
        name: "one replica is permanently slow",
        replicas,
        scenarios: variants.map(scenario).collect(),
    }
}

/// Returns a scenario in which the last of seven replicas starts after the others have pruned their old
/// blocks. The replicas at the indices in `liars` are adversaries of the given kind.
#[must_use]
pub fn late_join_with_adversaries(kind: AdversaryKind, liars: &[usize]) -> Scenario {
    let mut scenario = baseline_scenario(7, 60_000);
    scenario.adversaries = liars.iter().map(|index| (replica_index(*index), kind)).collect();
    scenario.sides.clear();
    let honest: Vec<_> = (0..6).filter(|index| !liars.contains(index)).collect();
    let submission = |(number, at_ms): (usize, u64)| {
        let at = replica_index(honest[number % honest.len()]);
        ClientSubmission { at_ms, at, body: Vec::new() }
    };
    let joins_ms = scenario.heal_ms - 1_000;
    scenario.submissions =
        (10..joins_ms).step_by(60).enumerate().map(|(n, at_ms)| submission((n, at_ms))).collect();
    scenario.joins = Some((replica_index(6), joins_ms));
    scenario
}

/// Returns a PBFT scenario in which the first primary censors replica 0. Replica 0's only command stays
/// pending while the other replicas keep submitting commands.
#[must_use]
pub fn censoring_primary_scenario() -> Scenario {
    let mut scenario = baseline_scenario(4, 10);
    scenario.protocol = Protocol::Pbft;
    scenario.adversaries = vec![(replica_index(1), AdversaryKind::FalseGenesis)];
    let others = (10..120_000).step_by(100).map(|at_ms| ClientSubmission {
        at_ms,
        at: replica_index(if at_ms % 200 == 10 { 2 } else { 3 }),
        body: Vec::new(),
    });
    scenario.submissions = [ClientSubmission { at_ms: 9, at: replica_index(0), body: Vec::new() }]
        .into_iter()
        .chain(others)
        .collect();
    scenario
}

/// Returns a scenario in which replica 3 restarts from an old copy of its journal after a fifth of the run.
/// Commands keep arriving at replica 0 until the end.
#[must_use]
pub fn outdated_journal_scenario() -> Scenario {
    let mut scenario = baseline_scenario(4, 20_000);
    let submission = |at_ms| ClientSubmission { at_ms, at: replica_index(0), body: Vec::new() };
    scenario.submissions = (10..scenario.heal_ms).step_by(200).map(submission).collect();
    let (replica, damage) = (replica_index(3), DiskDamage::OlderCopy);
    scenario.damaged = vec![(replica, damage)];
    scenario.faults = vec![
        (3_000, ScenarioFault::Copy { replica }),
        (4_000, ScenarioFault::Damage { replica, damage, away_ms: 100 }),
    ];
    scenario
}

/// Returns a scenario in which replica 0 has timed out in view 3, which only it has entered, replica 1 in
/// view 2, and replica 2 in view 1. Replica 3, whose timeouts completed the certificates, is permanently
/// down. The three can reach a common view only if replica 0 persisted the certificate of view 2 and replica
/// 1 that of view 1.
#[must_use]
pub fn diverged_views_scenario() -> Scenario {
    let mut scenario = baseline_scenario(4, 7_500);
    let submission = |index| ClientSubmission { at_ms: 10, at: replica_index(index), body: Vec::new() };
    scenario.submissions = (0..4).map(submission).collect();
    // All links are cut except during two periods. In the first, replicas 0, 1 and 3 are connected after
    // timing out view 1. It ends before they time out view 2, which replica 2 leads. In the second, only
    // replica 0 receives the others' timeouts.
    let (meeting_ms, hearing_ms) = ((1_500, 2_400), (4_000, 5_400));
    for from in 0..4 {
        for to in (0..4).filter(|to| *to != from) {
            let mut open = Vec::new();
            if from != 2 && to != 2 {
                open.push(meeting_ms);
            }
            if to == 0 && from != 2 {
                open.push(hearing_ms);
            }
            let begins = [0].into_iter().chain(open.iter().map(|(_, end)| *end));
            let ends = open.iter().map(|(begin, _)| *begin).chain([scenario.heal_ms]);
            let cuts = begins.zip(ends).map(|(begin, end)| {
                (
                    begin,
                    ScenarioFault::Cut {
                        from: replica_index(from),
                        to: replica_index(to),
                        for_ms: end - begin,
                    },
                )
            });
            scenario.faults.extend(cuts);
        }
    }
    scenario.damaged = vec![(replica_index(3), DiskDamage::Gone)];
    scenario.faults.push((
        7_300,
        ScenarioFault::Damage { replica: replica_index(3), damage: DiskDamage::Gone, away_ms: 0 },
    ));
    let crash = |index| ScenarioFault::Crash {
        replica: replica_index(index),
        after_outputs: 0,
        crash: Crash::Power,
        away_ms: 60_000,
    };
    scenario.faults.extend((0..3).map(|index| (7_300, crash(index))));
    scenario
}
