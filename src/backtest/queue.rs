//! The built-in plant (simulated system): a job queue with a fixed list of arrivals and a pool of workers
//! that take time to start.
//!
//! It is independent of policies and only receives the desired number of workers. Its rules are:
//!
//! - **BACKTEST-Q1** Jobs wait in arrival order, and one worker processes each job without interruption.
//!   Nothing happens between two events. Events at the same time run in this order: workers finish their
//!   jobs, new workers become ready, jobs arrive, and waiting jobs start.
//! - **BACKTEST-Q2** A requested worker is ready after the start-up time. Its cost counts from the time of
//!   the request.
//! - **BACKTEST-Q3** When scaling down, starting workers are removed first, newest first, and then idle
//!   workers, both immediately. Busy workers are removed last, each after its job. A draining worker stays if
//!   the pool scales up again before its job ends.
//! - **BACKTEST-Q4** The service level is violated while the oldest waiting job has waited longer than the
//!   bound. A minute of virtual time in which this happens at any point is a violation minute.
//! - **BACKTEST-Q5** The plant is done when the last job has finished.
//!
//! Invariant: every job that has arrived is waiting, running or finished.

use std::collections::{BTreeSet, VecDeque};

use crate::{
    arrivals::WorkloadJob,
    protocol::{
        CostAndViolations, PlantAnswer, PlantOrder, PlantSample, PlantSampleKind, StepRange, VERSION,
    },
    run::{BacktestPlant, PlantFailure, desired_slot_count},
};
use quorate_types::{Millis, SourceId, TargetId, UnixMillis};

const MINUTE_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// The time that a worker takes to start.
    pub start_up: Millis,
    /// The longest time that a job may wait without violating the service level.
    pub wait_bound: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PoolWorker {
    Starting {
        ready_at: u64,
    },
    Idle,
    Busy {
        until: u64,
        work_ms: u64,
    },
    /// The worker is busy and will be removed when its job finishes.
    Draining {
        until: u64,
        work_ms: u64,
    },
}

/// The cumulative counters of the queue and its worker pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolTotals {
    pub arrived: u64,
    pub completed: u64,
    /// The total processing time of the finished jobs, in milliseconds.
    pub completed_work_ms: u64,
    /// The total worker time in milliseconds, counted from each worker's request.
    pub worker_ms: u64,
    /// The total time for which workers were ready (idle or busy), in milliseconds.
    pub ready_ms: u64,
    /// The total time for which workers were busy, in milliseconds.
    pub busy_ms: u64,
    /// The longest wait of any job that has started, in milliseconds.
    pub longest_wait_ms: u64,
    /// The number of times that the pool's size was changed.
    pub changes: u64,
}

/// A simulated job queue and its worker pool. Times are in milliseconds since the start of the simulation.
#[derive(Clone, Debug)]
pub struct QueuePlant {
    settings: QueueSettings,
    target: TargetId,
    jobs: std::sync::Arc<[WorkloadJob]>,
    now: u64,
    started_at: Option<UnixMillis>,
    /// The interval between metric exports. If it is shorter than one simulation step, metrics are exported
    /// at every step.
    export_interval: Millis,
    waiting: VecDeque<WorkloadJob>,
    workers: Vec<PoolWorker>,
    totals: PoolTotals,
    violation_minutes: BTreeSet<u64>,
}

impl QueuePlant {
    /// Creates a queue with `workers` ready workers. `target` is the target that represents the pool.
    #[must_use]
    pub fn new(
        settings: QueueSettings,
        target: TargetId,
        jobs: std::sync::Arc<[WorkloadJob]>,
        workers: u32,
    ) -> Self {
        Self {
            settings,
            target,
            jobs,
            now: 0,
            started_at: None,
            export_interval: Millis::ZERO,
            waiting: VecDeque::new(),
            workers: vec![PoolWorker::Idle; workers as usize],
            totals: PoolTotals::default(),
            violation_minutes: BTreeSet::new(),
        }
    }

    /// Sets the interval between metric exports. Many SDKs export once a minute.
    #[must_use]
    pub const fn with_export_interval(mut self, span: Millis) -> Self {
        self.export_interval = span;
        self
    }

    /// Advances the simulation to `until` milliseconds after its start.
    pub fn advance(&mut self, until: u64) {
        self.process_due_events();
        while let Some(next) = self.next_event_time().filter(|next| *next <= until) {
            self.advance_clock(next);
            self.process_due_events();
        }
        self.advance_clock(until);
    }

    /// Scales the pool to `wanted` workers, not counting those that are draining (BACKTEST-Q3).
    pub fn scale_to(&mut self, wanted: u32) {
        let wanted = wanted as usize;
        let current =
            self.workers.iter().filter(|worker| !matches!(worker, PoolWorker::Draining { .. })).count();
        if current == wanted {
            return;
        }
        self.totals.changes += 1;
        if current > wanted {
            self.remove_workers(current - wanted);
        } else {
            self.add_workers(wanted - current);
        }
        self.process_due_events();
    }

    /// Removes `surplus` workers: first starting ones, then idle ones, and then busy ones, which drain until
    /// their job ends. Within each kind, the newest goes first.
    fn remove_workers(&mut self, mut surplus: usize) {
        let can_leave_at_once: [fn(&PoolWorker) -> bool; 2] = [PoolWorker::is_starting, PoolWorker::is_idle];
        for can_leave in can_leave_at_once {
            for index in (0..self.workers.len()).rev() {
                if surplus > 0 && can_leave(&self.workers[index]) {
                    self.workers.remove(index);
                    surplus -= 1;
                }
            }
        }
        for worker in self.workers.iter_mut().rev() {
            if let PoolWorker::Busy { until, work_ms } = *worker
                && surplus > 0
            {
                *worker = PoolWorker::Draining { until, work_ms };
                surplus -= 1;
            }
        }
    }

    /// Adds `missing` workers. Draining workers are kept before any new ones are requested.
    fn add_workers(&mut self, mut missing: usize) {
        for worker in &mut self.workers {
            if let PoolWorker::Draining { until, work_ms } = *worker
                && missing > 0
            {
                *worker = PoolWorker::Busy { until, work_ms };
                missing -= 1;
            }
        }
        let ready_at = self.now + self.settings.start_up.as_millis(); // BACKTEST-Q2
        self.workers.extend(std::iter::repeat_n(PoolWorker::Starting { ready_at }, missing));
    }

    /// Returns whether every job has finished (BACKTEST-Q5).
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.totals.completed == self.jobs.len() as u64
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub const fn totals(&self) -> &PoolTotals {
        &self.totals
    }

    /// Returns the number of waiting jobs.
    #[must_use]
    pub fn depth(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// Returns the number of workers that have finished starting, whether idle or busy.
    #[must_use]
    pub fn ready_workers(&self) -> u64 {
        self.workers.iter().filter(|worker| !worker.is_starting()).count() as u64
    }

    #[must_use]
    pub fn starting_workers(&self) -> u64 {
        self.workers.len() as u64 - self.ready_workers()
    }

    #[must_use]
    pub fn running_jobs(&self) -> u64 {
        self.workers.iter().filter(|worker| worker.current_job().is_some()).count() as u64
    }

    /// Returns the cost and the service level violations so far.
    #[must_use]
    pub fn cost_and_violations(&self) -> CostAndViolations {
        CostAndViolations {
            violation_minutes: self.violation_minutes.len() as u64,
            worker_ms: self.totals.worker_ms,
        }
    }

    fn oldest_wait_ms(&self) -> u64 {
        self.waiting.front().map_or(0, |job| self.now - job.at_ms)
    }

    /// Returns the time of the next job arrival or worker state change.
    fn next_event_time(&self) -> Option<u64> {
        let arrival = self.next_job().map(|job| job.at_ms);
        self.workers.iter().filter_map(PoolWorker::next_state_change_time).chain(arrival).min()
    }

    fn next_job(&self) -> Option<&WorkloadJob> {
        self.jobs.get(usize::try_from(self.totals.arrived).unwrap_or(usize::MAX))
    }

    /// Advances the clock over a period without events and updates the counters.
    fn advance_clock(&mut self, until: u64) {
        let elapsed_ms = until - self.now;
        let requested = self.workers.len() as u64;
        let ready = self.ready_workers();
        let busy = self.running_jobs();
        self.totals.worker_ms += requested * elapsed_ms;
        self.totals.ready_ms += ready * elapsed_ms;
        self.totals.busy_ms += busy * elapsed_ms;
        // BACKTEST-Q4: a minute is a violation if the oldest job has waited too long at any point in it.
        if let Some(oldest) = self.waiting.front() {
            let overdue_from = (oldest.at_ms + self.settings.wait_bound.as_millis()).max(self.now);
            if overdue_from < until {
                // The period excludes `until` itself.
                self.violation_minutes.extend(overdue_from / MINUTE_MS..=(until - 1) / MINUTE_MS);
            }
        }
        self.now = until;
    }

    /// Processes all events that are due at the current time (BACKTEST-Q1).
    fn process_due_events(&mut self) {
        self.finish_due_jobs_and_startups();
        self.admit_due_arrivals();
        self.start_waiting_jobs();
    }

    /// Makes each worker idle whose job or start-up has ended. A draining worker leaves with its job instead.
    fn finish_due_jobs_and_startups(&mut self) {
        let now = self.now;
        let totals = &mut self.totals;
        self.workers.retain_mut(|worker| {
            if let Some((ends_at, work_ms)) = worker.current_job()
                && ends_at <= now
            {
                totals.completed += 1;
                totals.completed_work_ms += work_ms;
                let stays = matches!(worker, PoolWorker::Busy { .. });
                *worker = PoolWorker::Idle;
                return stays;
            }
            // Finished jobs are handled above, so the only change that can be due is the end of a start-up.
            let has_started = worker.next_state_change_time().is_some_and(|at| at <= now);
            if has_started {
                *worker = PoolWorker::Idle;
            }
            true
        });
    }

    fn admit_due_arrivals(&mut self) {
        let now = self.now;
        while let Some(job) = self.next_job().copied().filter(|job| job.at_ms <= now) {
            self.waiting.push_back(job);
            self.totals.arrived += 1;
        }
    }

    /// Gives the waiting jobs to idle workers, oldest job first.
    fn start_waiting_jobs(&mut self) {
        let now = self.now;
        for worker in self.workers.iter_mut().filter(|worker| worker.is_idle()) {
            let Some(job) = self.waiting.pop_front() else { break };
            self.totals.longest_wait_ms = self.totals.longest_wait_ms.max(now - job.at_ms);
            *worker = PoolWorker::Busy { until: now + job.work_ms, work_ms: job.work_ms };
        }
    }

    fn metric_samples(&self) -> Vec<PlantSample> {
        let source = SourceId::new(SOURCE_NAME).expect("a valid name");
        let sample = |name: &str, kind: PlantSampleKind, value: f64| PlantSample {
            source: source.clone(),
            name: name.to_owned(),
            kind,
            value,
            attributes: std::collections::BTreeMap::new(),
            at_ms: None,
        };
        let gauge = |name, value| sample(name, PlantSampleKind::Gauge, value);
        let counter = |name, value| sample(name, PlantSampleKind::Counter, value);
        vec![
            counter("queue.arrivals", count_to_f64(self.totals.arrived)),
            counter("queue.completions", count_to_f64(self.totals.completed)),
            counter("queue.work_seconds", millis_to_seconds(self.totals.completed_work_ms)),
            counter("queue.busy_seconds", millis_to_seconds(self.totals.busy_ms)),
            gauge("queue.depth", count_to_f64(self.depth())),
            gauge("queue.running", count_to_f64(self.running_jobs())),
            gauge("queue.workers", count_to_f64(self.ready_workers())),
            gauge("queue.oldest_wait_seconds", millis_to_seconds(self.oldest_wait_ms())),
        ]
    }
}

const SOURCE_NAME: &str = "queue";

#[expect(clippy::cast_precision_loss, reason = "the queue's counts are far below 2^53")]
const fn count_to_f64(number: u64) -> f64 {
    number as f64
}

fn millis_to_seconds(millis: u64) -> f64 {
    count_to_f64(millis) / 1000.0
}

impl PoolWorker {
    const fn is_starting(&self) -> bool {
        matches!(self, Self::Starting { .. })
    }

    const fn is_idle(&self) -> bool {
        matches!(self, Self::Idle)
    }

    /// Returns the end time and the duration of the worker's current job, if it has one.
    const fn current_job(&self) -> Option<(u64, u64)> {
        match self {
            Self::Busy { until, work_ms } | Self::Draining { until, work_ms } => Some((*until, *work_ms)),
            Self::Starting { .. } | Self::Idle => None,
        }
    }

    const fn next_state_change_time(&self) -> Option<u64> {
        match self {
            Self::Starting { ready_at } => Some(*ready_at),
            Self::Busy { until, .. } | Self::Draining { until, .. } => Some(*until),
            Self::Idle => None,
        }
    }
}

impl BacktestPlant for QueuePlant {
    fn step(&mut self, order: &PlantOrder, span: StepRange) -> Result<PlantAnswer, PlantFailure> {
        let Some(wanted) = desired_slot_count(order, &self.target) else {
            let target = &self.target;
            return Err(PlantFailure(format!(
                "the input to this simulation step has no slot count for the queue's target {target}"
            )));
        };
        let begin = *self.started_at.get_or_insert(span.from);
        self.advance(span.now.since(begin).as_millis());
        // Metrics are exported in each step that crosses a multiple of the export interval.
        let exports_until =
            |at: UnixMillis| at.since(begin).as_millis() / self.export_interval.as_millis().max(1);
        let is_due = exports_until(span.now) > exports_until(span.from);
        let answer = PlantAnswer {
            v: VERSION,
            now_ms: span.now,
            samples: if is_due { self.metric_samples() } else { Vec::new() },
            done: self.is_done(),
            account: Some(self.cost_and_violations()),
        };
        // The order takes effect at the end of the step, after the samples were taken.
        self.scale_to(wanted);
        Ok(answer)
    }
}

#[cfg(test)]
mod tests;
