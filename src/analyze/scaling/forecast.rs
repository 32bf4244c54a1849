//! Predicts when jobs will start, and derives the sizes at which they start in time (rules ANA-G3 and ANA-G4).
//!
//! The constants were chosen on the loads that benches/decisions.md names. Measure any change with `just
//! bench-scaling`.

use super::{
    demand::Demand,
    pool::{PLAN_DELAY, Pool},
    progress::Pace,
};
use crate::zero::AtLeastZero as _;

/// The part of the allowed wait beyond which a job's start is at risk, and the part that a new size aims for.
const RISK_WAIT: f64 = 0.92;
const PLANNED_WAIT: f64 = 0.85;
/// How long a new size must last, in multiples of the reaction time plus the allowed wait.
const HORIZON: f64 = 2.0;
/// The time in which a new size works off the backlog at a steady load, in the same unit. A backlog that stays
/// saves nothing.
const DRAIN_HORIZON: f64 = 3.0;
/// The time after which a backlog is worked off although no job is at risk, in the same unit. It leaves no reserve.
const STANDING_BACKLOG: f64 = 2.0;
/// The part of a worker by which that size may be too small.
const DRAIN_TOLERANCE: f64 = 0.2;
/// The first estimates are the least reliable, so the planned wait is divided by one plus a doubt. The doubt is
/// the square of this many reaction times divided by the length of the history, up to a limit.
const CAUTIOUS_START: f64 = 0.6;
const MAX_DOUBT: f64 = 0.5;
/// The margin for arrivals above the forecast, in standard deviations.
const ARRIVAL_MARGIN: f64 = 2.5;
/// The part of a recent rise of the arrival rate that is expected to last.
const RISE_SHARE: f64 = 0.15;
/// The time that new workers get for jobs that are already late, as a fraction of their start-up time.
const CATCH_UP: f64 = 0.5;
/// The part of a worker by which a braked pool must exceed the size at which the brake is released.
const RELEASE_MARGIN: f64 = 0.02;
/// The spare workers for the load that cannot wait for new ones are the largest of these: a number, a fraction
/// of that load, and a multiple of its square root. The last applies in full to jobs that run longer than they
/// may wait.
const SPARE_WORKERS: f64 = 1.2;
const SPARE_FRACTION: f64 = 0.1;
const SPARE_FOR_LONG_JOBS: f64 = 5.5;
/// The utilization at full quality below which the brake is released.
const RELEASE_UTILIZATION: f64 = 0.9;
/// Keeps a divisor positive for workers that are not ready in time.
const MIN_STARTS_PER_WORKER: f64 = 1e-9;

/// The inputs of a forecast: the current time, the goal's settings and the pool. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting<'a> {
    pub(super) now: f64,
    pub(super) wait: f64,
    pub(super) startup: f64,
    /// The number of jobs that a busy worker runs at once.
    pub(super) concurrency: f64,
    pub(super) pool: &'a Pool,
    pub(super) is_braked: bool,
    /// What the recently finished jobs show, under rules 4.
    pub(super) pace: Option<Pace>,
}

/// Workers that have the same time available for starting jobs.
struct WorkerGroup {
    workers: f64,
    seconds: f64,
}

/// Predicts when jobs will start, for one value of the backlog.
#[derive(Clone, Copy)]
pub(super) struct Forecast<'a> {
    pub(super) demand: &'a Demand,
    pub(super) setting: Setting<'a>,
    pub(super) backlog: f64,
}

impl Forecast<'_> {
    pub(super) fn reaction_time(&self) -> f64 {
        self.demand.reaction_time(self.setting.startup)
    }

    /// Returns the number of workers that the arriving jobs keep busy at full quality.
    pub(super) fn load(&self, rate: f64) -> f64 {
        rate * self.demand.duration() / self.setting.concurrency
    }

    /// Returns the part of a recent rise of the arrival rate that is expected to last.
    pub(super) fn lasting_rise(&self) -> f64 {
        RISE_SHARE * (self.demand.fast_rate - self.demand.slow_rate).at_least_zero()
    }

    /// Returns an arrival rate that follows a fall quickly and a rise slowly.
    pub(super) fn lasting_rate(&self) -> f64 {
        self.demand.slow_rate.min(self.demand.fast_rate) + self.lasting_rise()
    }

    /// Returns the size below which a job's start is at risk. Unlike [`Self::sufficient_size`], it has no
    /// horizon and no margin for extra arrivals. While jobs wait, it is at least one worker, or they would
    /// never start.
    pub(super) fn smallest_safe_size(&self) -> f64 {
        let workers =
            self.workers_for(RISK_WAIT, 0.0, self.lasting_rate(), 0.0).max(self.size_with_spare_workers());
        round_up(workers).max(if self.backlog > 0.0 { 1.0 } else { 0.0 })
    }

    /// Returns whether jobs have been waiting without a break for so long that no lull will end it.
    pub(super) fn has_standing_backlog(&self) -> bool {
        let time = STANDING_BACKLOG * (self.reaction_time() + self.setting.wait);
        self.setting.pace.is_some_and(|pace| pace.backlog_age >= time)
    }

    /// Returns a number of workers that lets jobs start in time for a while if they arrive at `rate` per
    /// second, and that also works off the backlog.
    pub(super) fn sufficient_size(&self, rate: f64) -> f64 {
        let drain_time = DRAIN_HORIZON * (self.reaction_time() + self.setting.wait);
        // The lulls of irregular arrivals work off a backlog by themselves, unless they have already failed to.
        let cleared_by_lulls = if self.has_standing_backlog() {
            0.0
        } else {
            ARRIVAL_MARGIN * (self.demand.variance * drain_time).sqrt()
        };
        // Add the workers that clear the rest in time, but no more than one slot for each waiting job.
        let workers_for_backlog = self
            .load((self.backlog - cleared_by_lulls) / drain_time)
            .min(self.backlog / self.setting.concurrency);
        // `load` converts jobs per second to workers. The tolerance keeps a small excess from being rounded
        // up to another worker.
        let to_drain_backlog = self.load(self.lasting_rate()) + workers_for_backlog - DRAIN_TOLERANCE;
        let to_start_in_time = self.workers_for(PLANNED_WAIT, HORIZON, rate, ARRIVAL_MARGIN);
        round_up(to_start_in_time.max(to_drain_backlog)).max(self.smallest_safe_size())
    }

    /// Returns the size at which each waiting job, and each job that arrives at `rate` within the horizon,
    /// starts within `wait_fraction` of the allowed wait (ANA-G3). `horizon` is in multiples of the
    /// reaction time plus the allowed wait, and `margin` is in standard deviations of the arrivals.
    fn workers_for(&self, wait_fraction: f64, horizon: f64, rate: f64, margin: f64) -> f64 {
        let Setting { now, wait, startup, .. } = self.setting;
        let demand = self.demand;
        // Estimates from a short history are unreliable, so aim for a shorter wait at first. The history
        // counts as at least 1 s, which avoids a division by zero.
        let history_shortness = CAUTIOUS_START * self.reaction_time() / demand.measured.max(1.0);
        let planned_wait =
            wait * wait_fraction / (1.0 + (history_shortness * history_shortness).min(MAX_DOUBT));
        // No deadline can be earlier than new workers could meet it.
        let earliest_deadline = PLAN_DELAY + startup + CATCH_UP * startup.max(demand.interval);
        // With the brake on, the waiting jobs are cheaper than those at full quality.
        let cost_fraction = demand.cost_share();

        let mut jobs_ahead = self.backlog;
        let mut workers = 0.0_f64;
        // A cohort is the jobs that arrived in one period. Jobs start in order, so each cohort, from the
        // newest to the oldest, waits for all older jobs (ANA-G1).
        for cohort in demand.cohorts.iter().rev() {
            let deadline = cohort.from.midpoint(cohort.until) + planned_wait - now;
            workers = workers
                .max(self.workers_to_start(jobs_ahead * cost_fraction, deadline.max(earliest_deadline)));
            jobs_ahead = (jobs_ahead - cohort.jobs).at_least_zero();
        }

        let horizon_end = (horizon * (self.reaction_time() + wait)).max(earliest_deadline).max(planned_wait);
        // Jobs that arrive within this time must start before the horizon ends.
        let arrival_seconds = horizon_end - planned_wait;
        // The standard deviation of the arrivals. It covers at most one reaction time, after which the pool
        // can have been resized.
        let deviation = (demand.variance * arrival_seconds.min(self.reaction_time())).sqrt();
        let jobs = self.backlog * cost_fraction + rate * arrival_seconds + margin * deviation;
        // The jobs that remain are older than every cohort, so they are already late.
        let for_late_jobs = self.workers_to_start(jobs_ahead * cost_fraction, earliest_deadline);
        let for_horizon = self.workers_to_start(jobs, horizon_end);
        workers.max(for_late_jobs).max(for_horizon)
    }

    /// Returns the number of workers needed to start `jobs` jobs in the next `within` seconds. A busy worker
    /// starts a job whenever it finishes one. Any other worker also starts one as soon as it is ready, which
    /// counts as one more job duration.
    ///
    /// For example, a job takes 10 s, and `within` is 30 s. A busy worker with one slot starts 3 jobs in that
    /// time, and an idle one starts 4.
    fn workers_to_start(&self, jobs: f64, within: f64) -> f64 {
        let Setting { now, startup, concurrency, pool, .. } = self.setting;
        let duration = self.demand.duration();
        let busy_workers = (self.demand.running / concurrency).min(pool.ready());
        let busy_duration = self.setting.pace.map_or(duration, |pace| duration.max(pace.busy_duration));
        let expected_to_finish = busy_workers * concurrency * within / busy_duration;
        // Fewer jobs than expected may finish, by about the square root of their number. Plan for that many
        // more jobs, but for no more than are expected to finish or have to start.
        let mut jobs_left = jobs + expected_to_finish.sqrt().min(expected_to_finish).min(jobs);

        // If the running jobs take longer than usual, their workers have less time for new ones.
        let busy = WorkerGroup { workers: busy_workers, seconds: within * (duration / busy_duration) };
        let idle = WorkerGroup { workers: pool.ready() - busy_workers, seconds: within + duration };
        let starting = pool.starting.iter().map(|increase| {
            let ready_in = increase.at + startup - now;
            WorkerGroup { workers: increase.workers, seconds: within - ready_in + duration }
        });
        let groups = [busy, idle].into_iter().chain(starting);
        let starts_per_worker = |time: f64| (concurrency * time / duration).max(MIN_STARTS_PER_WORKER);

        // Fill the existing groups in order. Whatever is left needs new workers, which must start up first.
        let mut workers = 0.0;
        for group in groups {
            let starts = starts_per_worker(group.seconds);
            if jobs_left <= group.workers * starts {
                return workers + jobs_left / starts;
            }
            jobs_left -= group.workers * starts;
            workers += group.workers;
        }
        workers + jobs_left / starts_per_worker(within - PLAN_DELAY - startup + duration)
    }

    /// Returns the size that covers the jobs which cannot wait for new workers, and spare workers for
    /// them (ANA-G4).
    ///
    /// For example, jobs may wait for 15 s, but new workers help only after 60 s. Three quarters of the load
    /// must then have workers in advance.
    fn size_with_spare_workers(&self) -> f64 {
        let Setting { wait, is_braked, .. } = self.setting;
        let demand = self.demand;
        // Only the part of the reaction time that exceeds the allowed wait needs workers in advance.
        let uncovered_fraction = (1.0 - wait / self.reaction_time()).at_least_zero();
        let load = self.load(demand.slow_rate.max(demand.fast_rate)) * uncovered_fraction;

        // Spare workers follow the square root of the load, in full for jobs longer than the allowed wait.
        let long_job_factor = SPARE_FOR_LONG_JOBS * (demand.duration() / wait).min(1.0);
        let spare_for_long_jobs = long_job_factor * (load / self.setting.concurrency).sqrt();
        let proportional_spare = SPARE_FRACTION * load;
        // A small load gets no more spare workers than it uses itself, so an idle pool can shrink to zero.
        let min_spare = SPARE_WORKERS.min(load);
        let spare = spare_for_long_jobs.max(proportional_spare).max(min_spare);

        // With the brake on, the pool must grow just past the size at which the brake is released.
        let to_release =
            if is_braked { self.load(demand.fast_rate) / RELEASE_UTILIZATION + RELEASE_MARGIN } else { 0.0 };
        (load + spare).max(to_release)
    }

    /// Returns the wait of a job that arrives just before the next decision takes effect.
    pub(super) fn expected_wait(&self) -> f64 {
        // Without ready workers, any work gives a very long wait instead of a division by zero.
        let ready = self.setting.pool.ready().max(1e-3);
        let time = self.demand.interval + PLAN_DELAY;
        let work =
            self.load(self.backlog) + (self.load(self.demand.fast_rate) - ready).at_least_zero() * time;
        work / ready
    }

    pub(super) fn must_brake(&self) -> bool {
        self.expected_wait() > self.setting.wait
    }

    pub(super) fn may_release(&self) -> bool {
        let is_enough = self.load(self.demand.fast_rate) <= RELEASE_UTILIZATION * self.setting.pool.ready();
        // The brake engages above the allowed wait, but is released only at half of it, so that it does not
        // flap.
        is_enough && self.demand.measured > 0.0 && self.expected_wait() <= self.setting.wait / 2.0
    }
}

/// Rounds up to whole workers. The tolerance keeps the tail of a decaying rate from costing one.
fn round_up(workers: f64) -> f64 {
    (workers - 0.01).ceil().at_least_zero()
}
