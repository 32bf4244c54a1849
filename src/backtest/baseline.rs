//! Baselines to compare the control loop with: scaling rules that read the queue directly, without a
//! committee, delays or agents.
//!
//! They run against the same queue with the same steps. Unlike quorate, they get exact numbers without delay.
//! The baselines are:
//!
//! - **BACKTEST-B1** *Static*: a fixed number of workers.
//! - **BACKTEST-B2** *Target tracking*, modelled on the Kubernetes horizontal pod autoscaler with its default
//!   settings. Every 15 s it recommends ceil(ready * u / t) workers, where u is the mean utilisation of the
//!   ready workers since the last run and t is the target. It changes nothing while u is within 10% of t.
//!   When u is above t, starting workers count as unused. One step at most doubles the workers or adds four.
//!   It scales down only when every recommendation in the last 300 s is lower.
//! - **BACKTEST-B3** *Foresight*: has all arrivals and durations in advance. It starts from greedy schedules
//!   and from the smallest static pool. A greedy schedule assigns each job, in order, to a busy worker that
//!   becomes free before the job has waited too long, or to the worker that has been idle for the shortest
//!   time. Otherwise it uses a new worker, requested one start-up time in advance. It releases a worker that
//!   would be idle for longer than the start-up time. Workers are then removed from ever shorter parts of the
//!   schedule, as long as that causes no violation and lowers the cost. The result is a feasible schedule,
//!   not a proven optimum. The total work is the lower bound for any schedule.
//! - **BACKTEST-B4** *Queue length*, modelled on KEDA: recommends one worker for each t waiting or running jobs,
//!   with the interval, tolerance and limits of target tracking. The target t is chosen in hindsight, and then also the
//!   scale-down window and the minimum. Each result is the median of three phases of the rule's tick.
//!
//! Invariant: except for foresight, a rule has no access to anything that happens after the time at which it
//! is called.

mod queue_length;

use std::{collections::VecDeque, sync::Arc};

pub use self::queue_length::{QueueLengthSearch, QueueLengthSettings};
use crate::{
    arrivals::WorkloadJob,
    protocol::CostAndViolations,
    queue::{PoolTotals, QueuePlant, QueueSettings},
};
use quorate_types::{Millis, TargetId};

/// A scaling rule that decides the number of workers.
pub trait ScalingRule {
    /// Returns the number of workers to run from now on. Called at the end of each step, `now_ms`
    /// milliseconds after the start.
    fn workers(&mut self, now_ms: u64, queue: &QueuePlant) -> u32;
}

/// The result of running a scaling rule against the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaselineResult {
    /// The cost and the service level violations.
    pub account: CostAndViolations,
    /// The cumulative counters of the worker pool.
    pub totals: PoolTotals,
    /// Whether every job had finished when the run ended.
    pub is_done: bool,
    /// The time at which the run ended, in milliseconds after the start.
    pub ended_ms: u64,
}

/// The simulated queue and workload on which the baseline scaling rules are compared.
#[derive(Clone, Debug)]
pub struct BaselineScenario {
    pub settings: QueueSettings,
    /// The target that represents the queue's worker pool.
    pub target: TargetId,
    pub jobs: Arc<[WorkloadJob]>,
    /// The interval between calls to the scaling rule.
    pub step: Millis,
    /// The maximum duration of a run.
    pub at_most: Millis,
}

impl BaselineScenario {
    /// Runs a scaling rule, starting with `workers` ready workers, until all jobs are done or the scenario's
    /// time limit is reached.
    pub fn measure(&self, workers: u32, rule: &mut dyn ScalingRule) -> BaselineResult {
        let mut queue = QueuePlant::new(self.settings, self.target.clone(), Arc::clone(&self.jobs), workers);
        // With a step of zero, the loop would never end.
        let step = self.step.as_millis().max(1);
        let mut now = 0;
        while !queue.is_done() && now + step <= self.at_most.as_millis() {
            now += step;
            queue.advance(now);
            let workers = rule.workers(now, &queue);
            queue.scale_to(workers);
        }
        BaselineResult {
            account: queue.cost_and_violations(),
            totals: *queue.totals(),
            is_done: queue.is_done(),
            ended_ms: now,
        }
    }

    /// Runs the workload with a fixed number of workers, as a baseline for comparison (BACKTEST-B1).
    #[must_use]
    pub fn measure_fixed_pool(&self, workers: u32) -> BaselineResult {
        self.measure(workers, &mut FixedPool(workers))
    }

    /// Finds, by binary search, the smallest fixed number of workers that never violates the service level
    /// (BACKTEST-B1). Returns `None` if `most` workers are not enough.
    #[must_use]
    pub fn find_smallest_fixed_pool(&self, most: u32) -> Option<(u32, BaselineResult)> {
        let measure_if_sufficient = |workers| {
            let measured = self.measure_fixed_pool(workers);
            (measured.is_done && measured.account.violation_minutes == 0).then_some(measured)
        };
        let mut best = (most, measure_if_sufficient(most)?);
        let mut low = 1;
        let mut high = most;
        while low < high {
            let middle = low + (high - low) / 2;
            match measure_if_sufficient(middle) {
                Some(measured) => {
                    high = middle;
                    best = (middle, measured);
                }
                None => low = middle + 1,
            }
        }
        Some(best)
    }

    /// Returns the average number of workers that the jobs would keep busy until the last job arrives.
    #[must_use]
    pub fn mean_workers(&self) -> u32 {
        let work: u64 = self.jobs.iter().map(|job| job.work_ms).sum();
        let span = self.jobs.last().map_or(1, |job| job.at_ms.max(1));
        u32::try_from(work.div_ceil(span)).unwrap_or(u32::MAX)
    }

    /// Returns the total work in worker-milliseconds, which is a lower bound on the cost of any schedule.
    #[must_use]
    pub fn total_work_ms(&self) -> u64 {
        self.jobs.iter().map(|job| job.work_ms).sum()
    }

    /// Searches for a cheap worker schedule using advance knowledge of all job arrivals, as a baseline for
    /// comparison (BACKTEST-B3).
    ///
    /// The candidates are greedy schedules that start with 0 to `most` ready workers, and a constant pool of
    /// `most` workers. Returns the result of the cheapest candidate after its unneeded workers are removed,
    /// or `None` if no candidate meets the service level.
    #[must_use]
    pub fn measure_clairvoyant_schedule(&self, most: u32) -> Option<BaselineResult> {
        // Only a few evenly spaced initial sizes are tried, always including the largest.
        // `step_by` panics for a stride of zero.
        let stride = most.div_ceil(INITIAL_POOL_SIZES_TO_TRY).max(1) as usize;
        let initial_sizes = (0..=most).step_by(stride).chain([most]);
        let mut greedy_schedules = Vec::new();
        for workers in initial_sizes {
            for preference in [WorkerPreference::Busy, WorkerPreference::Idle] {
                greedy_schedules.extend(self.greedy_schedule(workers, preference));
            }
        }
        let cheapest_greedy =
            greedy_schedules.into_iter().min_by_key(|(_, measured)| measured.account.worker_ms);

        // Trimming is slow, so only the constant pool and the cheapest greedy schedule are trimmed.
        let mut trimmed = Vec::new();
        let constant = self.constant_schedule(most);
        if let Some(measured) = self.run_schedule(&constant) {
            trimmed.push(self.remove_unneeded_workers(constant, measured));
        }
        if let Some((schedule, measured)) = cheapest_greedy {
            trimmed.push(self.remove_unneeded_workers(schedule, measured));
        }
        trimmed.into_iter().min_by_key(|measured| measured.account.worker_ms)
    }

    /// Returns a schedule that keeps `workers` workers for as long as they need to finish all jobs.
    fn constant_schedule(&self, workers: u32) -> Schedule {
        let step_ms = self.step.as_millis().max(1);
        let ended_ms = self.measure_fixed_pool(workers).ended_ms;
        let steps = usize::try_from(ended_ms / step_ms + 1).unwrap_or(usize::MAX);
        Schedule { step_ms, workers: vec![workers; steps] }
    }

    /// Lowers the cost of a worker schedule by removing one worker at a time, first for long periods and then
    /// for shorter ones. A removal is kept only if the schedule gets cheaper and still meets the service
    /// level.
    fn remove_unneeded_workers(&self, mut schedule: Schedule, mut best: BaselineResult) -> BaselineResult {
        let steps = schedule.workers.len();
        // At least one step, or the halving below would never end.
        let min_period_steps = usize::try_from(MIN_WORKER_REMOVAL_MS / schedule.step_ms).unwrap_or(1).max(1);
        // The first period covers the whole schedule, and each round halves it.
        let mut period_steps = steps.next_power_of_two();
        while period_steps >= min_period_steps {
            for from in (0..steps).step_by(period_steps) {
                let period = from..(from + period_steps).min(steps);
                while let Some((smaller, measured)) =
                    self.try_one_worker_less(&schedule, period.clone(), best)
                {
                    schedule = smaller;
                    best = measured;
                }
            }
            period_steps /= 2;
        }
        best
    }

    /// Returns `schedule` with one worker less in the steps of `period`, and its result. Returns `None` unless
    /// that schedule meets the service level and is cheaper than `best`.
    fn try_one_worker_less(
        &self,
        schedule: &Schedule,
        period: std::ops::Range<usize>,
        best: BaselineResult,
    ) -> Option<(Schedule, BaselineResult)> {
        let mut smaller = schedule.clone();
        for workers in &mut smaller.workers[period] {
            *workers = workers.saturating_sub(1);
        }
        let measured = self.run_schedule(&smaller)?;
        let is_cheaper = measured.account.worker_ms < best.account.worker_ms;
        is_cheaper.then_some((smaller, measured))
    }

    /// Runs a schedule. Returns `None` if it leaves jobs unfinished or violates the service level.
    fn run_schedule(&self, schedule: &Schedule) -> Option<BaselineResult> {
        let measured = self.measure(schedule.worker_count_at(0), &mut schedule.clone());
        (measured.is_done && measured.account.violation_minutes == 0).then_some(measured)
    }

    /// Builds a greedy schedule that starts with `workers` ready workers, and runs it. The queue may assign
    /// jobs differently than the schedule assumed. If that violates the service level, retries with a shorter
    /// allowed wait per job. Returns `None` if every attempt fails.
    fn greedy_schedule(
        &self,
        workers: u32,
        preference: WorkerPreference,
    ) -> Option<(Schedule, BaselineResult)> {
        // The first attempt allows the full wait, and each later one an equal fraction less.
        for attempts_left in (1..=MAX_GREEDY_ATTEMPTS).rev() {
            let allowed_wait_ms = self.settings.wait_bound.as_millis() * attempts_left / MAX_GREEDY_ATTEMPTS;
            let settings = QueueSettings { wait_bound: Millis::new(allowed_wait_ms), ..self.settings };
            let schedule = Schedule::new(&self.jobs, workers, settings, preference, self.step);
            if let Some(measured) = self.run_schedule(&schedule) {
                return Some((schedule, measured));
            }
        }
        None
    }
}

/// The shortest period for which a worker is removed from a schedule to save cost. A shorter period barely
/// gives a worker time to stop and start again.
const MIN_WORKER_REMOVAL_MS: u64 = 30_000;

/// The maximum number of attempts to build a greedy worker schedule that meets the service level. Each
/// attempt allows a shorter wait per job.
const MAX_GREEDY_ATTEMPTS: u64 = 10;

/// The number of initial pool sizes to try when searching for a cheap worker schedule with advance knowledge
/// of all job arrivals.
const INITIAL_POOL_SIZES_TO_TRY: u32 = 16;

struct FixedPool(u32);

impl ScalingRule for FixedPool {
    fn workers(&mut self, _: u64, _: &QueuePlant) -> u32 {
        self.0
    }
}

/// The interval at which the baseline modelled on the Kubernetes horizontal pod autoscaler runs. Its limit on
/// scaling up applies per interval.
const AUTOSCALER_INTERVAL_MS: u64 = 15_000;
/// The stabilization window for scaling down: how long the highest recommendation stays in effect.
const SCALE_DOWN_STABILIZATION_MS: u64 = 300_000;
/// The divisor that gives the baseline autoscaler's tolerance. With 10, the autoscaler changes nothing while
/// the utilisation is within a tenth of the target utilisation.
const TOLERANCE_DIVISOR: u64 = 10;
/// The number of workers that the baseline autoscaler can always add in one step. Its limit per step is this
/// number or the current pool size, whichever is larger.
const SCALE_UP_WORKERS: u32 = 4;

/// The timing and the limits with which the Kubernetes horizontal pod autoscaler applies a recommendation.
#[derive(Clone, Debug)]
struct Stabilizer {
    bounds: (u32, u32),
    current: u32,
    next_ms: u64,
    /// How long the highest recommendation stays in effect.
    window_ms: u64,
    recommended: VecDeque<(u64, u32)>,
}

impl Stabilizer {
    const fn new(current: u32, bounds: (u32, u32)) -> Self {
        Self {
            bounds,
            current,
            next_ms: AUTOSCALER_INTERVAL_MS,
            window_ms: SCALE_DOWN_STABILIZATION_MS,
            recommended: VecDeque::new(),
        }
    }

    const fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_ms
    }

    /// Records a recommended pool size, and returns the size to use. It depends on all recommendations of the
    /// last `window_ms`.
    fn apply(&mut self, now_ms: u64, recommendation: u32) -> u32 {
        self.next_ms = now_ms + AUTOSCALER_INTERVAL_MS;
        self.recommended.push_back((now_ms, recommendation));
        while self.recommended.front().is_some_and(|(at, _)| *at + self.window_ms < now_ms) {
            self.recommended.pop_front();
        }
        let highest = self.recommended.iter().map(|(_, workers)| *workers).max().unwrap_or(recommendation);
        // One step may double the pool or add `SCALE_UP_WORKERS`, whichever is more.
        let scale_up_limit =
            self.current.saturating_mul(2).max(self.current.saturating_add(SCALE_UP_WORKERS));
        // Scaling up is immediate but limited. Scaling down stops at the highest recent recommendation.
        let wanted = if recommendation > self.current {
            recommendation.min(scale_up_limit)
        } else {
            highest.min(self.current)
        };
        let (min, max) = self.bounds;
        self.current = wanted.clamp(min, max);
        self.current
    }
}

/// The target tracking baseline, modelled on the Kubernetes horizontal pod autoscaler (BACKTEST-B2).
#[derive(Clone, Debug)]
pub struct TargetTrackingAutoscaler {
    target_percent: u64,
    previous_totals: PoolTotals,
    stabilizer: Stabilizer,
}

impl TargetTrackingAutoscaler {
    /// Creates a rule with this target utilisation, `current` initial workers, and a minimum and maximum pool
    /// size.
    #[must_use]
    pub fn new(target_percent: u64, current: u32, bounds: (u32, u32)) -> Self {
        let stabilizer = Stabilizer::new(current, bounds);
        // The rule divides by the target, so it must not be zero.
        Self { target_percent: target_percent.max(1), previous_totals: PoolTotals::default(), stabilizer }
    }

    /// Returns the size that brings the utilisation to its target. `busy_ms` and `ready_ms` are the total
    /// times for which workers were busy and ready since the autoscaler last ran. Returns the current size if
    /// no worker was ready, or if the workers that are starting will be enough.
    fn recommend(&self, busy_ms: u64, ready_ms: u64, queue: &QueuePlant) -> u32 {
        let ready = queue.ready_workers();
        let starting = queue.starting_workers();
        // Without a ready worker, there is no utilisation to measure.
        if ready_ms == 0 {
            return self.stabilizer.current;
        }

        let current = self.stabilizer.current;
        let percent_of_ready = busy_ms * 100 / ready_ms;
        let is_already_scaling_up = percent_of_ready > self.target_percent && starting > 0;
        if !is_already_scaling_up {
            return self.size_for_target(percent_of_ready, ready);
        }
        // Count starting workers as unused, so that capacity that was already requested is not requested
        // again.
        let all = ready + starting;
        let percent_of_all = busy_ms * 100 * ready / (ready_ms * all);
        if percent_of_all < self.target_percent {
            return current; // The starting workers will be enough.
        }
        // The ready workers are overloaded, so the pool must not shrink.
        self.size_for_target(percent_of_all, all).max(current)
    }

    /// Returns the size at which the load of `workers` that are `percent` busy gives the target utilisation.
    /// Returns the current size if `percent` is within the tolerance of that target.
    fn size_for_target(&self, percent: u64, workers: u64) -> u32 {
        let is_within_tolerance =
            percent.abs_diff(self.target_percent) * TOLERANCE_DIVISOR <= self.target_percent;
        if is_within_tolerance {
            return self.stabilizer.current;
        }
        u32::try_from((percent * workers).div_ceil(self.target_percent)).unwrap_or(u32::MAX)
    }
}

impl ScalingRule for TargetTrackingAutoscaler {
    fn workers(&mut self, now_ms: u64, queue: &QueuePlant) -> u32 {
        if !self.stabilizer.is_due(now_ms) {
            return self.stabilizer.current;
        }
        let totals = *queue.totals();
        let busy = totals.busy_ms - self.previous_totals.busy_ms;
        let ready = totals.ready_ms - self.previous_totals.ready_ms;
        self.previous_totals = totals;
        self.stabilizer.apply(now_ms, self.recommend(busy, ready, queue))
    }
}

/// The kind of worker that a greedy schedule prefers for a job.
#[derive(Clone, Copy, Debug)]
enum WorkerPreference {
    /// Prefers a busy worker that becomes free soon enough, so that idle workers can be released.
    Busy,
    /// Prefers an idle worker, so that fewer workers are needed at the same time later.
    Idle,
}

/// The number of workers in each time step, computed with all arrivals known in advance (BACKTEST-B3). After
/// the last step there is one worker.
#[derive(Clone, Debug)]
struct Schedule {
    step_ms: u64,
    workers: Vec<u32>,
}

/// The lifetime of one worker in a schedule, from its request to its release.
#[derive(Clone, Copy)]
struct WorkerLifetime {
    requested_at: u64,
    free_at: u64,
}

impl WorkerLifetime {
    const fn rank_by_earliest_free(&self) -> u64 {
        u64::MAX - self.free_at
    }

    const fn rank_by_latest_free(&self) -> u64 {
        self.free_at
    }
}

/// Returns the index of the highest-ranked worker that matches `among`. The first one wins a tie.
fn best_worker_index(
    lifetimes: &[WorkerLifetime],
    among: impl Fn(&WorkerLifetime) -> bool,
    rank: impl Fn(&WorkerLifetime) -> u64,
) -> Option<usize> {
    let chosen = lifetimes.iter().enumerate().filter(|(_, worker)| among(worker)).rev();
    chosen.max_by_key(|(_, worker)| rank(worker)).map(|(index, _)| index)
}

impl Schedule {
    /// Assigns each job to a worker greedily, starting with `ready` workers, and counts the workers per step.
    fn new(
        jobs: &[WorkloadJob],
        ready: u32,
        settings: QueueSettings,
        preference: WorkerPreference,
        step: Millis,
    ) -> Self {
        let start_up = settings.start_up.as_millis();
        let bound = settings.wait_bound.as_millis();
        let mut lifetimes = vec![WorkerLifetime { requested_at: 0, free_at: 0 }; ready as usize];
        let mut released: Vec<WorkerLifetime> = Vec::new();
        for job in jobs {
            // Release workers that would be idle for longer than the start-up time.
            released.extend(lifetimes.extract_if(.., |worker| worker.free_at + start_up <= job.at_ms));
            let latest_start = job.at_ms + bound;
            // The candidates are the busy worker that becomes free first, if that is soon enough, and the
            // worker that became idle last.
            let busy = best_worker_index(
                &lifetimes,
                |worker| (job.at_ms..=latest_start).contains(&worker.free_at),
                WorkerLifetime::rank_by_earliest_free,
            );
            let idle = best_worker_index(
                &lifetimes,
                |worker| worker.free_at < job.at_ms,
                WorkerLifetime::rank_by_latest_free,
            );
            let taken = match preference {
                WorkerPreference::Busy => busy.or(idle),
                WorkerPreference::Idle => idle.or(busy),
            };
            if let Some(index) = taken {
                lifetimes[index].free_at = lifetimes[index].free_at.max(job.at_ms) + job.work_ms;
                continue;
            }
            // Start the new worker as late as the job can wait, so that later jobs can use the same worker.
            // No worker can be requested before time zero, so none is ready before `start_up`.
            let begins_at = latest_start.max(start_up);
            lifetimes.push(WorkerLifetime {
                requested_at: begins_at - start_up,
                free_at: begins_at + job.work_ms,
            });
        }
        released.extend(lifetimes);
        Self::from_lifetimes(&released, step.as_millis().max(1))
    }

    /// Counts the workers that exist in each step. A worker leaves in the step after its last job.
    fn from_lifetimes(lifetimes: &[WorkerLifetime], step_ms: u64) -> Self {
        let step_of = |ms: u64| usize::try_from(ms / step_ms).unwrap_or(usize::MAX);
        let leaving_step = |worker: &WorkerLifetime| step_of(worker.free_at) + 1;
        let last_step = lifetimes.iter().map(leaving_step).max().unwrap_or(0);
        // The schedule ends with one more step, in which the pool is empty.
        let mut size_changes = vec![0_i64; last_step + 2];
        for worker in lifetimes {
            size_changes[step_of(worker.requested_at)] += 1;
            size_changes[leaving_step(worker)] -= 1;
        }
        let mut pool_size = 0;
        let mut workers = Vec::with_capacity(size_changes.len());
        for change in size_changes {
            pool_size += change;
            workers.push(u32::try_from(pool_size).unwrap_or(0));
        }
        Self { step_ms, workers }
    }

    fn worker_count_at(&self, now_ms: u64) -> u32 {
        let index = usize::try_from(now_ms / self.step_ms).unwrap_or(usize::MAX);
        // After the end of the schedule, one worker finishes the remaining jobs.
        self.workers.get(index).copied().unwrap_or(1)
    }
}

impl ScalingRule for Schedule {
    fn workers(&mut self, now_ms: u64, _: &QueuePlant) -> u32 {
        self.worker_count_at(now_ms)
    }
}
