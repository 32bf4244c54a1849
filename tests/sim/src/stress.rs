//! Scenarios for conditions that random faults rarely produce: large commands, overload, unfair primaries and
//! badly timed restarts.
//!
//! Each seed has one [`StressKind`], with random victims, times and sizes. Invariant: the scenario depends
//! only on the seed.

use std::sync::Arc;

use crate::{
    adversary::AdversaryKind,
    disk::Crash,
    liveness::baseline_scenario,
    net::{DelayDistribution, LinkConditions},
    rng::{Cause, Stream},
    scenario::{ClientSubmission, DiskDamage, Scenario, ScenarioFault},
    telemetry::SimulatedTelemetry,
};
use quorate_types::{Protocol, ReplicaIndex};

/// The leader of the first view.
const FIRST_LEADER: ReplicaIndex = ReplicaIndex::new(1);

/// A kind of stress test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StressKind {
    /// Single replicas lose their links for a few seconds while the control cycle runs.
    Pauses,
    /// The first leader includes only one command per submitter at a time, and fills its blocks with its own
    /// commands.
    Throttling,
    /// The first leader excludes all commands of one submitter.
    Censoring,
    /// The first leader sends each large command together with a tiny one, and commits only the large ones.
    Hoarding,
    /// For minutes, the links drop every block that is large enough to hold a pending command.
    NarrowLinks,
    /// Commands of up to 1 MB are submitted during crashes and a partition.
    LargeCommands,
    /// Every replica submits commands faster than the network can commit them.
    Overload,
    /// A replica restarts twice, and between the restarts it receives the messages of one height late.
    LateMessages,
    /// A replica restarts with an older copy of its journal, but keeps its database.
    OlderJournal,
}

impl StressKind {
    /// All kinds of stress test. The seed modulo the length selects one.
    pub const ALL: [Self; 9] = [
        Self::Pauses,
        Self::Throttling,
        Self::Censoring,
        Self::Hoarding,
        Self::NarrowLinks,
        Self::LargeCommands,
        Self::Overload,
        Self::LateMessages,
        Self::OlderJournal,
    ];

    /// Returns the maximum time from a command's submission to its commit at every honest replica, in
    /// milliseconds. Returns `None` if the scenario's faults can justify a longer delay.
    pub(crate) const fn deadline_ms(self) -> Option<u64> {
        match self {
            Self::Throttling | Self::Censoring | Self::Hoarding | Self::Overload => Some(20_000),
            Self::Pauses
            | Self::NarrowLinks
            | Self::LargeCommands
            | Self::LateMessages
            | Self::OlderJournal => None,
        }
    }
}

/// Returns the scenario of a seed. Without a protocol, half of the seeds use PBFT.
#[must_use]
pub fn scenario(seed: u64, protocol: Option<Protocol>) -> Scenario {
    let mut random = Stream::new(seed, Cause::Stress, 0);
    let stress = StressKind::ALL[usize::try_from(seed % StressKind::ALL.len() as u64).unwrap_or_default()];
    let drawn =
        [Protocol::Pbft, Protocol::Pbft, Protocol::HotStuff2, Protocol::ChainedHotStuff][random.index(4)];
    let is_costly = matches!(stress, StressKind::Hoarding | StressKind::LargeCommands | StressKind::Overload);
    let replicas = if random.chance(200) && !is_costly { 7 } else { 4 };
    let protocol = protocol.unwrap_or(drawn);
    let scenario = Scenario {
        seed,
        stress: Some(stress),
        protocol,
        submissions: Vec::new(),
        ..baseline_scenario(replicas, 10_000)
    };
    let mut draw = StressBuilder { scenario, random };
    match stress {
        StressKind::Pauses => draw.add_pauses(),
        StressKind::Throttling => draw.add_unfair_leader(AdversaryKind::ThrottlingLeader),
        StressKind::Censoring => draw.add_unfair_leader(AdversaryKind::CensoringLeader),
        StressKind::Hoarding => draw.add_unfair_leader(AdversaryKind::HoardingLeader),
        StressKind::NarrowLinks => draw.add_size_limit(),
        StressKind::LargeCommands => draw.add_large_commands(),
        StressKind::Overload => draw.set_up_overload(),
        StressKind::LateMessages => draw.add_late_messages(),
        StressKind::OlderJournal => draw.add_journal_rollback(),
    }
    draw.scenario
}

struct StressBuilder {
    scenario: Scenario,
    random: Stream,
}

impl StressBuilder {
    fn replicas(&self) -> Vec<ReplicaIndex> {
        (0..).map(ReplicaIndex::new).take(self.scenario.replicas).collect()
    }

    /// Returns a replica other than the first leader.
    fn random_follower(&mut self) -> ReplicaIndex {
        let mut followers = self.replicas();
        followers.retain(|replica| *replica != FIRST_LEADER);
        followers[self.random.index(followers.len())]
    }

    fn submit(&mut self, at_ms: u64, at: ReplicaIndex, bytes: u64) {
        // A block stores equal bodies only once, so make each body unique.
        let mut body = vec![7; usize::try_from(bytes).expect("the size fits in a usize")];
        body.extend(self.random.next().to_le_bytes());
        self.scenario.submissions.push(ClientSubmission { at_ms, at, body });
    }

    fn add_steady_load(&mut self, every_ms: usize, until_ms: u64) {
        let mut sound = self.replicas();
        sound.retain(|replica| self.scenario.is_correct(*replica));
        for at_ms in (0..until_ms).step_by(every_ms) {
            sound.iter().for_each(|at| self.submit(at_ms, *at, 0));
        }
    }

    fn crash(&mut self, at_ms: u64, replica: ReplicaIndex, away_ms: u64) {
        let crash = if self.random.chance(500) { Crash::Process } else { Crash::Power };
        self.scenario
            .faults
            .push((at_ms, ScenarioFault::Crash { replica, after_outputs: 0, crash, away_ms }));
    }

    /// Briefly isolates single replicas. The faults end early, so that the misbehaviour patterns that the
    /// cluster records for those replicas have time to clear.
    fn add_pauses(&mut self) {
        self.scenario.heal_ms = 120_000;
        self.scenario.telemetry =
            Some(Arc::new(SimulatedTelemetry::from_seed(1, self.scenario.heal_ms, true)));
        self.add_steady_load(700, 40_000);
        for round in 0..self.random.between(1, 3) {
            let part = vec![self.replicas()[self.random.index(self.scenario.replicas)]];
            let (at_ms, for_ms) =
                (round * 12_000 + self.random.below(4_000), self.random.between(300, 6_000));
            self.scenario.faults.push((at_ms, ScenarioFault::Partition { part, for_ms }));
        }
    }

    fn add_unfair_leader(&mut self, kind: AdversaryKind) {
        self.scenario.adversaries = vec![(FIRST_LEADER, kind)];
        let is_hoarding = kind == AdversaryKind::HoardingLeader;
        if is_hoarding {
            self.keep_journals_short();
        }
        let every_ms = if is_hoarding { 1_000 } else { 60 + self.random.index(40) };
        self.add_steady_load(every_ms, self.scenario.heal_ms);
    }

    /// Keeps the journals short, because the invariant checks search a journal for every signed message that
    /// a replica sends.
    const fn keep_journals_short(&mut self) {
        (self.scenario.segment_bytes, self.scenario.checkpoint_interval) = (1 << 20, 4);
    }

    /// Limits the message size just after a large command has reached all replicas.
    fn add_size_limit(&mut self) {
        self.keep_journals_short();
        let (at, bytes) = (self.random_follower(), self.random.between(200_000, 500_000));
        self.submit(0, at, bytes);
        self.scenario.heal_ms = self.random.between(90_000, 130_000);
        self.scenario.faults.push((1, ScenarioFault::Narrow { most_bytes: 100_000 }));
    }

    fn add_large_commands(&mut self) {
        self.keep_journals_short();
        self.add_steady_load(2_000, 10_000);
        for _ in 0..4 {
            let (at_ms, at) = (self.random.below(9_000), self.random_follower());
            let bytes = self.random.between(50_000, 1_000_000);
            self.submit(at_ms, at, bytes);
            let (victim, away_ms) = (self.replicas()[self.random.index(4)], self.random.between(1, 1_500));
            let after_ms = self.random.below(200);
            self.crash(at_ms + after_ms, victim, away_ms);
        }
        let (at_ms, part) = (self.random.below(8_000), vec![FIRST_LEADER, self.random_follower()]);
        self.scenario.faults.push((at_ms, ScenarioFault::Partition { part, for_ms: 2_000 }));
    }

    /// Sets up the slow links of an overload scenario. The load is submitted later, while the simulation
    /// runs. Under PBFT, one replica's link to the primary may be cut, so its occasional commands arrive only
    /// behind the other replicas' backlogs.
    fn set_up_overload(&mut self) {
        self.keep_journals_short();
        let delay = DelayDistribution::Steady { ms: self.random.between(150, 220), jitter_ms: 10 };
        (self.scenario.weather, self.scenario.heal_ms) =
            (LinkConditions { delay, ..LinkConditions::CALM }, 6_000);
        let from = ReplicaIndex::new(3);
        (0..6).for_each(|second| self.submit(second * 1_000, from, 0));
        if self.scenario.protocol == Protocol::Pbft && self.random.chance(500) {
            self.scenario
                .faults
                .push((0, ScenarioFault::Cut { from, to: FIRST_LEADER, for_ms: self.scenario.heal_ms }));
        }
    }

    fn add_late_messages(&mut self) {
        for start_ms in [100, 3_400, 6_700] {
            let victim = self.random_follower();
            let lifted_ms = start_ms + self.random.between(150, 250);
            for peer in self.replicas().into_iter().filter(|peer| *peer != victim) {
                self.scenario.faults.extend([
                    (start_ms, ScenarioFault::Cut { from: victim, to: peer, for_ms: 2_500 }),
                    (start_ms, ScenarioFault::Clog { from: peer, to: victim, for_ms: 1_500 }),
                    (lifted_ms, ScenarioFault::Clog { from: peer, to: victim, for_ms: 0 }),
                ]);
            }
            for at_ms in [start_ms + 1, lifted_ms + 1, lifted_ms + 2] {
                self.submit(at_ms, FIRST_LEADER, 0);
            }
            self.crash(start_ms + 500, victim, 10);
            self.crash(start_ms + 1_700, victim, 10);
        }
    }

    fn add_journal_rollback(&mut self) {
        let (replica, damage) = (self.random_follower(), DiskDamage::OlderCopy);
        self.scenario.damaged = vec![(replica, damage)];
        self.add_steady_load(300, 10_000);
        let copied_ms = self.random.between(500, 5_000);
        let damaged_ms = copied_ms + self.random.below(4_000);
        self.scenario.faults.extend([
            (copied_ms, ScenarioFault::Copy { replica }),
            (damaged_ms, ScenarioFault::Damage { replica, damage, away_ms: 100 }),
        ]);
    }
}
