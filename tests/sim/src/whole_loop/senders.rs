//! The processes of an engine: when each one runs, and when it exports. It uses no production code.

use std::ops::Range;

use super::{
    engine::IncidentKind,
    scenario::{LoopScenario, RELAY_COUNT},
    time::{RUN_DURATION, Seconds, WINDOW},
};
use crate::rng::{Cause, Stream};

/// The way in which an engine's metrics leave its processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Cumulative,
    Delta,
    /// Prometheus scrapes each process. Samples have no start time, and a marker ends each stream.
    Scraped,
    /// Two Prometheus servers scrape each process at different times.
    ScrapedByPair,
}

impl Transport {
    pub(super) const fn is_scraped(self) -> bool {
        matches!(self, Self::Scraped | Self::ScrapedByPair)
    }
}

/// The replacement of each worker's process, one worker after the other.
#[derive(Clone, Debug)]
pub(super) struct Deploy {
    during: Range<Seconds>,
    /// The time from a process's end to its successor's start. It is negative in a rolling deploy.
    pub(super) downtime: i64,
    /// Whether a process that pushes its metrics exports once more when it ends.
    flushes: bool,
}

/// The workers of one engine, and their telemetry settings.
#[derive(Clone, Debug)]
pub(super) struct ExportSettings {
    pub(super) workers: usize,
    /// The number of series of each metric. The processes of one series differ only in their sender identity.
    pub(super) groups: usize,
    /// The export interval of the slowest workers.
    pub(super) interval: Seconds,
    /// Whether every second worker exports about three times as often.
    pub(super) has_mixed_intervals: bool,
    /// Whether the first processes of all workers export at the same times.
    pub(super) is_aligned: bool,
    pub(super) has_jitter: bool,
    pub(super) transport: Transport,
    /// Whether each process reports its own part of a level. Otherwise each reports its group's total as a gauge.
    pub(super) has_up_down_counters: bool,
    pub(super) deploy: Option<Deploy>,
    /// The usual time from taking a sample to the arrival of its request. It is well within the grace period.
    pub(super) latency: Seconds,
    pub(super) relay: Option<usize>,
    /// Whether the engine's requests carry a token for its source.
    pub(super) has_token: bool,
}

impl ExportSettings {
    pub(super) fn draw(random: &mut Stream) -> Self {
        use Transport::{Cumulative, Delta, Scraped, ScrapedByPair};
        // A run's CPU time grows with the number of exports.
        let workers = if random.chance(40) {
            13 + random.index(38)
        } else {
            [1, 2, 2, 2, 3, 4, 6, 12][random.index(8)]
        };
        let usual = [5, 10, 10, 15, 20, 30, 30, 60][random.index(8)];
        let interval = if random.chance(300) { random.between(1, 60) } else { usual };
        let transport = [Cumulative, Cumulative, Delta, Delta, Scraped, ScrapedByPair][random.index(6)];
        Self {
            workers,
            groups: workers.min(1 + random.index(2)),
            interval: interval.max(workers as u64 / 2),
            has_mixed_intervals: random.chance(200),
            is_aligned: random.chance(300),
            has_jitter: random.chance(500),
            transport,
            has_up_down_counters: random.chance(600) && !transport.is_scraped(),
            deploy: random.chance(350).then(|| {
                let start = random.between(40, 350);
                Deploy {
                    during: start..start + random.between(1, 120),
                    downtime: random.below(30).cast_signed() - 18,
                    flushes: random.chance(500) && !transport.is_scraped(),
                }
            }),
            latency: random.below(4),
            relay: random.chance(400).then(|| random.index(RELAY_COUNT)),
            has_token: random.chance(300),
        }
    }

    const fn interval_of(&self, worker: usize) -> Seconds {
        if self.has_mixed_intervals && worker % 2 == 1 { self.interval.div_ceil(3) } else { self.interval }
    }

    /// Returns by how much an export may be late. It is too little to make a stream overdue.
    fn jitter(&self, interval: Seconds) -> Seconds {
        if self.has_jitter { (interval / 8).min(3) } else { 0 }
    }

    /// Returns a lower bound on the export interval that the fastest worker can appear to have.
    pub(super) fn shortest_interval(&self) -> Seconds {
        let interval = self.interval_of(self.workers.min(2) - 1);
        let servers = if self.transport == Transport::ScrapedByPair { 2 } else { 1 };
        (interval / servers).saturating_sub(self.jitter(interval)).max(1)
    }

    /// Returns a lower bound on the interval in which silence is measured. For a pair, it is that of one server.
    pub(super) fn silence_interval(&self) -> Seconds {
        let interval = self.interval_of(self.workers.min(2) - 1);
        interval.saturating_sub(2 * self.jitter(interval)).max(self.shortest_interval())
    }

    /// Returns the longest time between two consecutive exports of a process.
    pub(super) fn longest_interval(&self) -> Seconds {
        self.interval + self.jitter(self.interval)
    }

    /// Returns the longest time between two consecutive windows that contain samples from the same process.
    pub(super) fn longest_gap(&self) -> Seconds {
        self.longest_interval().next_multiple_of(WINDOW)
    }
}

/// One process of a worker.
#[derive(Clone, Debug)]
pub(super) struct WorkerProcess {
    pub(super) worker: usize,
    pub(super) group: usize,
    /// A scraped process that restarts in place has the identity of its predecessor.
    pub(super) identity: usize,
    /// The seconds in which it runs. A process that runs from the first second began long before the replicas.
    pub(super) life: Range<Seconds>,
    /// The times of its exports, in order.
    pub(super) exports: Vec<Seconds>,
    /// The time at which Prometheus marks its streams as ended, if it does.
    pub(super) end_marker: Option<Seconds>,
}

impl WorkerProcess {
    pub(super) const fn predates_run(&self) -> bool {
        self.life.start == 0
    }

    fn schedule_exports(&mut self, settings: &ExportSettings, shared_phase: Seconds, random: &mut Stream) {
        let interval = settings.interval_of(self.worker);
        let phase = if self.predates_run() && settings.is_aligned {
            shared_phase % interval
        } else if self.predates_run() || settings.transport.is_scraped() {
            random.below(interval)
        } else {
            interval - 1
        };
        let second_phase = (settings.transport == Transport::ScrapedByPair).then(|| random.below(interval));
        for phase in std::iter::once(phase).chain(second_phase) {
            let due = (0..).map(|round| self.life.start + phase + round * interval);
            let due = due.take_while(|due| *due < self.life.end + interval);
            self.exports.extend(due.map(|due| due + random.between(0, settings.jitter(interval))));
        }
        if settings.deploy.as_ref().is_some_and(|deploy| deploy.flushes) {
            self.exports.push(self.life.end - 1);
        }
        self.exports.sort_unstable();
        self.exports.dedup();
        let missed = self.exports.split_off(self.exports.partition_point(|at| *at < self.life.end));
        self.end_marker = missed.first().copied().filter(|_| settings.transport.is_scraped());
    }
}

/// Returns all processes that an engine has during a run.
pub(super) fn processes(scenario: &LoopScenario, engine: usize) -> Vec<WorkerProcess> {
    let settings = &scenario.engines[engine];
    let random = &mut Stream::new(scenario.seed, Cause::WholeLoop, 100 + engine as u64);
    let shared_phase = random.below(settings.interval);
    let mut processes: Vec<WorkerProcess> = Vec::new();
    for worker in 0..settings.workers {
        for life in lives(scenario, engine, worker) {
            let identity = processes.len();
            let group = worker % settings.groups;
            let mut process =
                WorkerProcess { worker, group, identity, life, exports: Vec::new(), end_marker: None };
            process.schedule_exports(settings, shared_phase, random);
            // No scrape fails during a quick restart.
            if let Some(previous) = processes.last_mut().filter(|previous| previous.predates_run())
                && previous.worker == worker
                && previous.life.end <= process.life.start
                && previous.end_marker.take_if(|at| *at >= process.life.start).is_some()
            {
                process.identity = previous.identity;
            }
            processes.push(process);
        }
    }
    processes
}

/// Returns the periods in which the successive processes of a worker run.
fn lives(scenario: &LoopScenario, engine: usize, worker: usize) -> Vec<Range<Seconds>> {
    let settings = &scenario.engines[engine];
    let forever = 2 * RUN_DURATION;
    let mut lives = Vec::from_iter(std::iter::once(0..forever));
    if let Some(Deploy { during, downtime, .. }) = &settings.deploy {
        let end = during.start + (during.end - during.start) * worker as u64 / settings.workers as u64;
        lives = vec![0..end, end.saturating_add_signed(*downtime)..forever];
    }
    for incident in &scenario.incidents {
        if incident.engine == engine && incident.kind == IncidentKind::Dead {
            let Range { start, end } = incident.during;
            let split =
                |life: &Range<Seconds>| [life.start..life.end.min(start), life.start.max(end)..life.end];
            lives = lives.iter().flat_map(split).filter(|life| !life.is_empty()).collect();
        }
    }
    lives
}
