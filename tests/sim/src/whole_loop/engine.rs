//! A simulated workflow engine with two workers, each with a job queue. It is independent of the telemetry
//! code.

use std::ops::Range;

use super::time::Seconds;
use crate::rng::{Cause, Stream};

pub(super) const WORKER_COUNT: usize = 2;
pub(super) const DAG_COUNT: usize = 3;
/// The slots of all workers at the start. A job takes one slot for one second, and four jobs arrive per
/// second.
pub(super) const INITIAL_SLOTS: u32 = 8;
pub(super) const MIN_SLOTS: u32 = 2;
/// The maximum queue length of one worker. Further jobs are rejected, so a backlog drains within a run.
const MAX_QUEUE: u64 = 60;

/// A kind of real incident in an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IncidentKind {
    /// The engine's process is down, including its exporter.
    Dead,
    /// The scheduler hangs: its heartbeat counter is stuck and no job runs. The exporter continues.
    Hung,
    /// More jobs arrive than the slots can serve.
    Surge,
    /// No jobs arrive.
    Lull,
    /// Most of the engine's pollers (the threads that fetch jobs) have stopped.
    PollersLost,
    /// Many jobs of this DAG fail.
    Failing(usize),
    /// Most jobs of this DAG fail.
    Broken(usize),
    /// Jobs have high latencies.
    Slow,
}

#[derive(Clone, Debug)]
pub(super) struct EngineIncident {
    pub(super) kind: IncidentKind,
    pub(super) engine: usize,
    pub(super) during: Range<Seconds>,
}

/// A worker's actual gauge values, and the events that it has had since its last telemetry export.
#[derive(Clone, Debug, Default)]
pub(super) struct Measurement {
    pub(super) queue: u64,
    pub(super) pollers: u64,
    pub(super) beats: u64,
    pub(super) arrived: u64,
    pub(super) completed: u64,
    pub(super) failed: [u64; DAG_COUNT],
    /// The latency of each completed job, in milliseconds.
    pub(super) latencies: Vec<u64>,
}

/// The true state of an engine in one second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EngineSnapshot {
    pub(super) is_dead: bool,
    pub(super) is_hung: bool,
    pub(super) queue: u64,
    pub(super) pollers: u64,
    /// The lowest latency of a job in this second, or zero if there was none.
    pub(super) fastest: u64,
    /// The number of jobs completed since the run started.
    pub(super) completed: u64,
    /// The number of failed jobs per DAG since the run started.
    pub(super) failed: [u64; DAG_COUNT],
}

/// The settings of a simulated engine that depend on the states of quorate's targets.
#[derive(Clone, Copy, Debug)]
pub(super) struct EngineControls {
    pub(super) slots: u32,
    /// The DAGs whose jobs do not fail.
    pub(super) quiet: [bool; DAG_COUNT],
}

#[derive(Debug)]
pub(super) struct SimulatedEngine {
    index: usize,
    random: Stream,
    queues: [u64; WORKER_COUNT],
    pub(super) measurements: [Measurement; WORKER_COUNT],
    /// The engine's state in each second so far.
    pub(super) history: Vec<EngineSnapshot>,
}

impl SimulatedEngine {
    pub(super) fn new(seed: u64, index: usize) -> Self {
        let random = Stream::new(seed, Cause::WholeLoop, 1 + index as u64);
        Self {
            index,
            random,
            queues: [0; WORKER_COUNT],
            measurements: Default::default(),
            history: Vec::new(),
        }
    }

    /// Runs the engine for one second and returns its state.
    pub(super) fn step(
        &mut self,
        incidents: &[EngineIncident],
        controls: EngineControls,
        now: Seconds,
    ) -> EngineSnapshot {
        use IncidentKind as Kind;
        let index = self.index;
        let has = |kind| {
            incidents.iter().any(|it| it.kind == kind && it.engine == index && it.during.contains(&now))
        };
        let EngineSnapshot { completed, failed, .. } = self.history.last().copied().unwrap_or_default();
        let (is_dead, is_hung) = (has(Kind::Dead), has(Kind::Hung));
        let mut moment = EngineSnapshot { is_dead, is_hung, completed, failed, ..EngineSnapshot::default() };
        if is_dead {
            self.measurements = Default::default();
            self.history.push(moment);
            return moment;
        }
        let (fewest, most) = match (has(Kind::Lull), has(Kind::Surge)) {
            (true, _) => (0, 0),
            (false, true) => (5, 8),
            (false, false) => (1, 3),
        };
        let (fastest, slowest) = if has(Kind::Slow) { (3_100, 4_500) } else { (20, 950) };
        let failure_rates: [u64; DAG_COUNT] =
            std::array::from_fn(|dag| match (has(Kind::Broken(dag)), has(Kind::Failing(dag))) {
                (true, _) => 800,
                (false, true) => 300,
                (false, false) => 10,
            });
        for (worker, (queue, measurement)) in (0..).zip(self.queues.iter_mut().zip(&mut self.measurements)) {
            let arrived = self.random.between(fewest, most);
            *queue = (*queue + arrived).min(MAX_QUEUE);
            (measurement.queue, measurement.pollers) = (*queue, if has(Kind::PollersLost) { 1 } else { 4 });
            let done = if is_hung { 0 } else { u64::from((controls.slots + worker) / 2).min(*queue) };
            *queue -= done;
            measurement.arrived += arrived;
            measurement.completed += done;
            measurement.beats += u64::from(!is_hung);
            for _ in 0..done {
                let (dag, latency) = (self.random.index(DAG_COUNT), self.random.between(fastest, slowest));
                let fails = self.random.chance(failure_rates[dag]) && !controls.quiet[dag];
                measurement.failed[dag] += u64::from(fails);
                moment.failed[dag] += u64::from(fails);
                measurement.latencies.push(latency);
                moment.fastest = if moment.fastest == 0 { latency } else { moment.fastest.min(latency) };
            }
            moment.queue += measurement.queue;
            moment.pollers += measurement.pollers;
            moment.completed += done;
        }
        self.history.push(moment);
        moment
    }
}
