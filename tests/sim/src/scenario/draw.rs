//! Generates a scenario from its seed. Each kind of fault uses a separate random stream.
//!
//! Invariant: the values drawn from one stream depend only on the seed, the committee size and the run
//! length, with two exceptions. An adversary's disk is never damaged, and clients submit only to honest
//! replicas.

use std::sync::Arc;

use super::{BatchAttack, ClientSubmission, DiskDamage, Scenario, ScenarioFault};
use crate::{
    adversary::{AdversaryKind, TwinSchedule, TwinSide},
    disk::Crash,
    net::{DelayDistribution, LinkConditions},
    node::SimClock,
    requests,
    rng::{Cause, Stream},
    telemetry::SimulatedTelemetry,
};
use quorate_types::{CommitteeSize, Protocol, ReplicaIndex};

/// The range of durations of a short run, in which faults are about a second apart.
const SHORT_RUN_RANGE_MS: (u64, u64) = (3_000, 30_000);

/// The range of durations of a long run, which lasts minutes and has the same faults further apart.
const LONG_RUN_RANGE_MS: (u64, u64) = (120_000, 1_500_000);

/// Returns how many runs in 1000 are long for this committee size. The cost grows with the square of the
/// size, so larger committees have fewer long runs and the largest have none.
const fn long_runs_per_mille(replicas: usize) -> u64 {
    match replicas {
        0..=4 => 650,
        5 => 500,
        6 => 250,
        7 => 150,
        _ => 0,
    }
}

/// The length of the periods into which a short run is divided, in milliseconds. Each period adds a random
/// number of faults of each kind.
const SHORT_FAULT_PERIOD_MS: u64 = 20_000;

/// The length of the periods into which a long run is divided, in milliseconds. Each period adds a random
/// number of faults of each kind.
const LONG_FAULT_PERIOD_MS: u64 = 90_000;

/// The duration of a run, which also determines the density of its faults.
#[derive(Clone, Copy)]
struct RunLength {
    heal_ms: u64,
    is_long: bool,
}

impl RunLength {
    fn draw(stream: &mut Stream, replicas: usize) -> Self {
        let is_long = stream.chance(long_runs_per_mille(replicas));
        let (first, last) = if is_long { LONG_RUN_RANGE_MS } else { SHORT_RUN_RANGE_MS };
        Self { heal_ms: stream.between(first, last), is_long }
    }

    /// Returns how many faults of one kind the run has. Each period of the run adds a random number below
    /// `most`.
    fn draw_fault_count(self, stream: &mut Stream, most: u64) -> u64 {
        let handful_ms = if self.is_long { LONG_FAULT_PERIOD_MS } else { SHORT_FAULT_PERIOD_MS };
        (0..=self.heal_ms / handful_ms).map(|_| stream.below(most)).sum()
    }

    /// Returns a random time before all faults end.
    const fn random_time(self, stream: &mut Stream) -> u64 {
        stream.below(self.heal_ms)
    }
}

impl Scenario {
    /// Generates the scenario of a seed. If `replicas` is `None`, the committee has 4 to 7 replicas, or
    /// occasionally 1 or 10.
    ///
    /// # Panics
    /// Panics if `replicas` is not a valid committee size.
    #[must_use]
    pub fn from_seed(seed: u64, replicas: Option<usize>) -> Self {
        Self::with_adversaries(seed, replicas, &[])
    }

    /// Generates the scenario of a seed with f adversaries of the given kinds. If `kinds` is empty, there are
    /// zero to f adversaries of any kind.
    ///
    /// # Panics
    /// Panics if `replicas` is not a valid committee size.
    #[must_use]
    pub fn with_adversaries(seed: u64, replicas: Option<usize>, kinds: &[AdversaryKind]) -> Self {
        let mut stream = Stream::new(seed, Cause::Scenario, 0);
        let drawn = [1, 4, 4, 4, 4, 4, 4, 5, 5, 5, 6, 6, 7, 7, 7, 10][stream.index(16)];
        let replicas = replicas.unwrap_or(drawn);
        let size = CommitteeSize::new(replicas).expect("the caller checked the number of replicas");
        let everybody: Vec<_> = (0..CommitteeSize::MAX).map(ReplicaIndex::new).take(replicas).collect();
        let length = RunLength::draw(&mut stream, replicas);
        let segment_bytes = 1 << stream.between(11, 18);
        let mut casting = Stream::new(seed, Cause::Casting, 0);
        let adversaries = draw_adversaries(&mut casting, &everybody, size.max_faults(), kinds);
        let mut clocks = Stream::new(seed, Cause::Clock, 0);
        let telemetry = seed
            .is_multiple_of(2)
            .then(|| SimulatedTelemetry::from_seed(seed, length.heal_ms, length.is_long));
        let mut scenario = Self {
            seed,
            replicas,
            protocol: draw_protocol(seed),
            batches: draw_batch_attack(seed),
            sides: Vec::new(),
            damaged: Vec::new(),
            adversaries,
            adversaries_report: seed.is_multiple_of(8),
            plants: Vec::new(),
            heal_ms: length.heal_ms,
            weather: network_conditions(&mut Stream::new(seed, Cause::Weather, 0)),
            faults: Vec::new(),
            submissions: Vec::new(),
            errands: Vec::new(),
            clocks: everybody.iter().map(|_| random_clock(&mut clocks)).collect(),
            segment_bytes,
            checkpoint_interval: checkpoint_interval(seed),
            joins: None,
            telemetry: telemetry.map(Arc::new),
            stress: None,
        };
        scenario.sides = scenario.draw_twin_schedule(&mut casting, &everybody);
        let spare = size.max_faults().saturating_sub(scenario.adversaries.len());
        scenario.damaged = scenario.draw_damaged_disks(&everybody, spare);
        scenario.faults = [
            draw_link_cuts(seed, length, &everybody),
            draw_crashes(seed, length, &everybody),
            scenario.schedule_disk_damage(length),
            draw_failing_disks(seed, length, &everybody),
            draw_timing_faults(seed, length, &everybody),
            scenario.draw_wall_clocks(length, &everybody, spare),
        ]
        .concat();
        scenario.joins = scenario.draw_late_joiner(&everybody);
        scenario.submissions = scenario.draw_submissions(length, &everybody);
        if let Some(telemetry) = &scenario.telemetry {
            scenario.errands =
                requests::generate_requests(seed, length.heal_ms, telemetry.window(), &everybody);
            if seed.is_multiple_of(4) {
                scenario.errands.extend(requests::enable_conduct_penalties(&everybody));
            }
        }
        scenario
    }

    /// Assigns each honest replica to one of the two instances of a twin (an adversary that runs twice with
    /// one key). In half of the runs the assignment is fixed, and in the rest it changes every few seconds.
    fn draw_twin_schedule(&self, stream: &mut Stream, everybody: &[ReplicaIndex]) -> TwinSchedule {
        let mut draw = || {
            let side =
                |stream: &mut Stream| if stream.chance(500) { TwinSide::Left } else { TwinSide::Right };
            let sides = everybody.iter().map(|replica| {
                let side = side(stream);
                self.is_honest(*replica).then_some(side)
            });
            (sides.collect::<Vec<_>>(), stream.between(1_000, 10_000), stream.chance(500))
        };
        let (first, mut at_ms, changes) = draw();
        let mut sides = vec![(0, first)];
        while changes && at_ms < self.heal_ms {
            let (next, for_ms, _) = draw();
            sides.push((at_ms, next));
            at_ms += for_ms;
        }
        sides
    }

    fn draw_damaged_disks(
        &self,
        everybody: &[ReplicaIndex],
        spare: usize,
    ) -> Vec<(ReplicaIndex, DiskDamage)> {
        let mut stream = Stream::new(self.seed, Cause::Damage, 0);
        let mut honest: Vec<_> =
            everybody.iter().copied().filter(|replica| self.is_honest(*replica)).collect();
        if spare == 0 || stream.chance(500) {
            return Vec::new();
        }
        (0..=stream.index(spare))
            .map(|_| {
                let replica = honest.swap_remove(stream.index(honest.len()));
                let damage = [
                    DiskDamage::Rot,
                    DiskDamage::Rot,
                    DiskDamage::OlderCopy,
                    DiskDamage::OlderCopy,
                    DiskDamage::Gone,
                ];
                (replica, damage[stream.index(damage.len())])
            })
            .collect()
    }

    /// Schedules, for each damaged disk, when it is copied and when it is damaged.
    fn schedule_disk_damage(&self, length: RunLength) -> Vec<(u64, ScenarioFault)> {
        let mut stream = Stream::new(self.seed, Cause::Damage, 1);
        let damages = self.damaged.iter().copied().flat_map(|(replica, damage)| {
            let copied_ms = length.random_time(&mut stream);
            let damaged_ms = stream.between(copied_ms, length.heal_ms - 1);
            let away_ms = stream.between(1, 2_000);
            [
                (copied_ms, ScenarioFault::Copy { replica }),
                (damaged_ms, ScenarioFault::Damage { replica, damage, away_ms }),
            ]
        });
        damages.collect()
    }

    /// May set one replica's wall clock wrong by up to an hour in either direction, if the committee can
    /// tolerate one more faulty replica.
    fn draw_wall_clocks(
        &self,
        length: RunLength,
        everybody: &[ReplicaIndex],
        spare: usize,
    ) -> Vec<(u64, ScenarioFault)> {
        let mut stream = Stream::new(self.seed, Cause::Clock, 1);
        if self.damaged.len() >= spare || stream.chance(400) {
            return Vec::new();
        }
        let sound: Vec<_> = everybody.iter().copied().filter(|replica| self.is_correct(*replica)).collect();
        let replica = sound[stream.index(sound.len())];
        let by_ms =
            i64::try_from(stream.between(3_000, 3_600_000)).expect("an hour in milliseconds fits in an i64");
        let skew_ms = if stream.chance(500) { by_ms } else { -by_ms };
        vec![(length.random_time(&mut stream), ScenarioFault::SetClock { replica, skew_ms })]
    }

    /// May choose an honest replica with an undamaged disk to join late. It has signed nothing when it
    /// starts.
    fn draw_late_joiner(&self, everybody: &[ReplicaIndex]) -> Option<(ReplicaIndex, u64)> {
        let mut stream = Stream::new(self.seed, Cause::Join, 0);
        let sound: Vec<_> = everybody.iter().copied().filter(|replica| self.is_correct(*replica)).collect();
        let replica = *sound.get(stream.index(sound.len().max(1)))?;
        let joins = stream.chance(400) && sound.len() > 1;
        joins.then(|| (replica, stream.between(self.heal_ms / 2, self.heal_ms)))
    }

    fn draw_submissions(&self, length: RunLength, everybody: &[ReplicaIndex]) -> Vec<ClientSubmission> {
        let mut stream = Stream::new(self.seed, Cause::Workload, 0);
        let honest: Vec<_> = everybody.iter().copied().filter(|replica| self.is_correct(*replica)).collect();
        // A long run needs commands throughout, but fewer if the control cycle also submits commands.
        let (least_ms, most_ms) = match (length.is_long, &self.telemetry) {
            (true, Some(_)) => (20_000, 60_000),
            (true, None) => (4_000, 9_000),
            (false, _) => (100, 6_000),
        };
        let idle_ms = stream.between(least_ms, most_ms);
        let most = if length.is_long { 2 } else { 5 };
        let mut submissions = Vec::new();
        let mut at_ms = stream.below(1_000);
        while at_ms < length.heal_ms {
            for _ in 0..stream.between(1, most) {
                let at = honest[stream.index(honest.len())];
                let bytes = if stream.chance(50) { 4_000 } else { stream.below(3) * 20 };
                let body = vec![7; usize::try_from(bytes).expect("the size fits in a usize")];
                submissions.push(ClientSubmission { at_ms, at, body });
                at_ms += stream.below(150);
            }
            at_ms += stream.between(1, idle_ms);
        }
        submissions.retain(|submission| submission.at_ms < length.heal_ms);
        submissions
    }
}

/// Picks an attack on command batches for a quarter of the seeds. Returns `None` for the other seeds, which
/// use no batches, because a batch attack makes proposals invalid and the other attacks need valid ones.
fn draw_batch_attack(seed: u64) -> Option<BatchAttack> {
    let mut stream = Stream::new(seed, Cause::Batches, 0);
    (seed % 8 >= 6).then(|| BatchAttack::ALL[stream.index(BatchAttack::ALL.len())])
}

fn random_replica(stream: &mut Stream, everybody: &[ReplicaIndex]) -> ReplicaIndex {
    everybody[stream.index(everybody.len())]
}

/// Generates one-way link cuts and partitions.
fn draw_link_cuts(seed: u64, length: RunLength, everybody: &[ReplicaIndex]) -> Vec<(u64, ScenarioFault)> {
    let mut stream = Stream::new(seed, Cause::Links, 0);
    let cuts = length.draw_fault_count(&mut stream, 8);
    let draw = |_| {
        let at_ms = length.random_time(&mut stream);
        let for_ms = stream.between(100, 8_000);
        let fault = if stream.chance(500) {
            ScenarioFault::Cut {
                from: random_replica(&mut stream, everybody),
                to: random_replica(&mut stream, everybody),
                for_ms,
            }
        } else {
            let part = everybody.iter().copied().filter(|_| stream.chance(500)).collect();
            ScenarioFault::Partition { part, for_ms }
        };
        (at_ms, fault)
    };
    (0..cuts).map(draw).collect()
}

fn draw_crashes(seed: u64, length: RunLength, everybody: &[ReplicaIndex]) -> Vec<(u64, ScenarioFault)> {
    let mut stream = Stream::new(seed, Cause::Crash, 0);
    let crashes = length.draw_fault_count(&mut stream, 16);
    let mut faults = Vec::new();
    for _ in 0..crashes {
        let at_ms = length.random_time(&mut stream);
        let crash = if stream.chance(300) { Crash::Process } else { Crash::Power };
        let away_ms = if stream.chance(600) { stream.between(1, 500) } else { stream.between(1, 10_000) };
        // Occasionally all replicas crash at once.
        let struck =
            if stream.chance(40) { everybody.to_vec() } else { vec![random_replica(&mut stream, everybody)] };
        for replica in struck {
            let after_outputs = stream.below(40);
            faults.push((at_ms, ScenarioFault::Crash { replica, after_outputs, crash, away_ms }));
        }
    }
    faults
}

/// Generates temporary disk failures.
fn draw_failing_disks(seed: u64, length: RunLength, everybody: &[ReplicaIndex]) -> Vec<(u64, ScenarioFault)> {
    let mut stream = Stream::new(seed, Cause::Damage, 2);
    let failures = length.draw_fault_count(&mut stream, 4);
    let draw = |_| {
        let (at_ms, replica) = (length.random_time(&mut stream), random_replica(&mut stream, everybody));
        let fails = stream.chance(600);
        let for_ms = stream.between(10, 3_000);
        (
            at_ms,
            if fails {
                ScenarioFault::SyncFails { replica }
            } else {
                ScenarioFault::Full { replica, for_ms }
            },
        )
    };
    (0..failures).map(draw).collect()
}

/// Generates stalled links, slow replicas and clock jumps.
fn draw_timing_faults(seed: u64, length: RunLength, everybody: &[ReplicaIndex]) -> Vec<(u64, ScenarioFault)> {
    let mut stream = Stream::new(seed, Cause::Slowness, 0);
    let slow = length.draw_fault_count(&mut stream, 5);
    let draw = |_| {
        let at_ms = length.random_time(&mut stream);
        let (replica, to) = (random_replica(&mut stream, everybody), random_replica(&mut stream, everybody));
        let fault = match stream.below(5) {
            0 | 1 => ScenarioFault::Clog { from: replica, to, for_ms: stream.between(100, 5_000) },
            2 => ScenarioFault::Slow {
                replica,
                by_ms: stream.between(50, 900),
                for_ms: stream.between(500, 20_000),
            },
            _ => ScenarioFault::Leap { replica, by_ms: stream.between(1, 60_000) },
        };
        (at_ms, fault)
    };
    (0..slow).map(draw).collect()
}

fn draw_adversaries(
    stream: &mut Stream,
    everybody: &[ReplicaIndex],
    most: usize,
    kinds: &[AdversaryKind],
) -> Vec<(ReplicaIndex, AdversaryKind)> {
    let (count, kinds) = match kinds {
        _ if most == 0 => return Vec::new(),
        [] if stream.chance(200) => return Vec::new(),
        [] => (1 + stream.index(most), AdversaryKind::ALL.as_slice()),
        wanted => (most, wanted),
    };
    let mut left = everybody.to_vec();
    (0..count)
        .map(|_| (left.swap_remove(stream.index(left.len())), kinds[stream.index(kinds.len())]))
        .collect()
}

/// Picks the default protocol for half of the seeds, and each other protocol for a quarter.
fn draw_protocol(seed: u64) -> Protocol {
    let mut stream = Stream::new(seed, Cause::Protocol, 0);
    match stream.below(4) {
        0 => Protocol::ChainedHotStuff,
        1 => Protocol::Pbft,
        _ => Protocol::default(),
    }
}

/// Picks a small checkpoint interval for almost all seeds, so that checkpoints are frequent and journals are
/// truncated.
fn checkpoint_interval(seed: u64) -> u64 {
    let mut stream = Stream::new(seed, Cause::Join, 1);
    if stream.chance(50) { 0 } else { stream.between(2, 12) }
}

fn network_conditions(stream: &mut Stream) -> LinkConditions {
    if stream.chance(250) {
        return LinkConditions::CALM;
    }
    let delay = match stream.below(5) {
        0 => DelayDistribution::Uniform { most_ms: stream.between(1, 300) },
        1 => DelayDistribution::Steady { ms: stream.between(1, 200), jitter_ms: stream.below(20) },
        2 => DelayDistribution::Halving { step_ms: stream.between(1, 150) },
        3 => DelayDistribution::TwoRoutes {
            quick_ms: stream.between(1, 50),
            slow_ms: stream.between(50, 800),
            slow_per_mille: stream.below(400),
        },
        _ => {
            DelayDistribution::LongTail { usual_ms: stream.between(1, 300), late_per_mille: stream.below(50) }
        }
    };
    LinkConditions {
        loss_per_mille: if stream.chance(500) { stream.below(301) } else { 0 },
        duplicates_per_mille: stream.below(100),
        reordered_per_mille: if stream.chance(500) { stream.below(200) } else { 0 },
        delay,
    }
}

fn random_clock(stream: &mut Stream) -> SimClock {
    SimClock {
        offset_ms: stream.below(1_000_000),
        rate_per_mille: stream.between(950, 1_050),
        skew_ms: i64::try_from(stream.below(300)).expect("the skew fits in an i64"),
    }
}
