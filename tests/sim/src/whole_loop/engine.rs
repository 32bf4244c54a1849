//! A simulated workflow engine whose worker processes share one queue of jobs. It is independent of the telemetry
//! code.

use std::{collections::BTreeMap, ops::Range};

use super::{
    scenario::LoopScenario,
    senders::{WorkerProcess, processes},
    time::Seconds,
};
use crate::rng::{Cause, Stream};

pub(super) const DAG_COUNT: usize = 3;
/// The slots of all workers at the start. A job takes one slot for one second, and four jobs arrive per
/// second.
pub(super) const INITIAL_SLOTS: u32 = 8;
pub(super) const MIN_SLOTS: u32 = 2;
/// The maximum queue length. Further jobs are rejected, so a backlog drains within a run.
pub(super) const MAX_QUEUE: u64 = 120;

/// A kind of real incident in an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IncidentKind {
    /// All of the engine's processes are down, including their exporters.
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

/// The levels that a process reports, and the events that it has had since its last telemetry export.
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

impl Measurement {
    /// Returns this measurement with the events of an earlier one added.
    pub(super) fn with_events_of(&self, earlier: &Self) -> Self {
        Self {
            beats: self.beats + earlier.beats,
            arrived: self.arrived + earlier.arrived,
            completed: self.completed + earlier.completed,
            failed: std::array::from_fn(|dag| self.failed[dag] + earlier.failed[dag]),
            latencies: [&self.latencies[..], &earlier.latencies].concat(),
            ..*self
        }
    }
}

/// The true state of an engine in one second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EngineSnapshot {
    /// Whether no process runs.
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

impl EngineSnapshot {
    /// Returns the state at the start of the second `time`.
    pub(super) fn before(history: &[Self], time: Seconds) -> Self {
        let seconds = usize::try_from(time).expect("a run is short").min(history.len());
        history[..seconds].last().copied().unwrap_or_default()
    }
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
    queue: u64,
    has_up_down_counters: bool,
    processes: Vec<WorkerProcess>,
    /// The current measurement of each process.
    pub(super) measurements: Vec<Measurement>,
    /// The engine's state in each second so far.
    pub(super) history: Vec<EngineSnapshot>,
}

impl SimulatedEngine {
    pub(super) fn new(scenario: &LoopScenario, index: usize) -> Self {
        let processes = processes(scenario, index);
        Self {
            index,
            random: Stream::new(scenario.seed, Cause::WholeLoop, 1 + index as u64),
            queue: 0,
            has_up_down_counters: scenario.engines[index].has_up_down_counters,
            measurements: vec![Measurement::default(); processes.len()],
            processes,
            history: Vec::new(),
        }
    }

    /// Runs the engine for one second.
    pub(super) fn step(&mut self, incidents: &[EngineIncident], controls: EngineControls, now: Seconds) {
        use IncidentKind as Kind;
        let index = self.index;
        let has = |kind| {
            let mut own = incidents.iter().filter(|incident| incident.engine == index);
            own.any(|incident| incident.kind == kind && incident.during.contains(&now))
        };
        let running = Vec::from_iter(
            (0..self.processes.len()).filter(|process| self.processes[*process].life.contains(&now)),
        );
        let EngineSnapshot { completed, failed, .. } = self.history.last().copied().unwrap_or_default();
        let mut moment = EngineSnapshot {
            is_dead: running.is_empty(),
            is_hung: has(Kind::Hung),
            completed,
            failed,
            ..EngineSnapshot::default()
        };
        if moment.is_dead {
            return self.history.push(moment);
        }
        let (fewest, most) = match (has(Kind::Lull), has(Kind::Surge)) {
            (true, _) => (0, 0),
            (false, true) => (10, 16),
            (false, false) => (2, 6),
        };
        for _ in 0..self.random.between(fewest, most) {
            self.measurements[running[self.random.index(running.len())]].arrived += 1;
            self.queue = (self.queue + 1).min(MAX_QUEUE);
        }
        moment.queue = self.queue;
        moment.pollers = running.len() as u64 * if has(Kind::PollersLost) { 1 } else { 4 };
        self.measure_levels(&running, moment);
        let done = if moment.is_hung { 0 } else { u64::from(controls.slots).min(self.queue) };
        self.queue -= done;
        moment.completed += done;
        let (fastest, slowest) = if has(Kind::Slow) { (3_100, 4_500) } else { (20, 950) };
        for _ in 0..done {
            let measurement = &mut self.measurements[running[self.random.index(running.len())]];
            let dag = self.random.index(DAG_COUNT);
            let latency = self.random.between(fastest, slowest);
            let failure_rate = match (has(Kind::Broken(dag)), has(Kind::Failing(dag))) {
                (true, _) => 800,
                (false, true) => 300,
                (false, false) => 10,
            };
            let fails = self.random.chance(failure_rate) && !controls.quiet[dag];
            measurement.completed += 1;
            measurement.failed[dag] += u64::from(fails);
            measurement.latencies.push(latency);
            moment.failed[dag] += u64::from(fails);
            moment.fastest = if moment.fastest == 0 { latency } else { moment.fastest.min(latency) };
        }
        self.history.push(moment);
    }

    /// Divides the engine's levels among the running processes, and counts their heartbeats.
    fn measure_levels(&mut self, running: &[usize], moment: EngineSnapshot) {
        let count = running.len() as u64;
        let mut totals: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        for (position, process) in (0..).zip(running) {
            let measurement = &mut self.measurements[*process];
            measurement.queue = moment.queue / count + u64::from(position < moment.queue % count);
            measurement.pollers = moment.pollers / count;
            measurement.beats += u64::from(!moment.is_hung);
            let (queue, pollers) = totals.entry(self.processes[*process].group).or_default();
            *queue += measurement.queue;
            *pollers += measurement.pollers;
        }
        for process in running.iter().filter(|_| !self.has_up_down_counters) {
            let measurement = &mut self.measurements[*process];
            (measurement.queue, measurement.pollers) = totals[&self.processes[*process].group];
        }
    }
}
