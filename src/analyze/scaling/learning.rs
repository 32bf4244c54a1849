//! Measures what a pool's workers achieve: how long they take to start, how many jobs they run at once, and how
//! many they finish (rules ANA-L1 and ANA-L2).
//!
//! Invariant: throughput is compared only between periods in which jobs were waiting. At other times it
//! measures the arrivals, not the pool.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    demand::{FinishedJobs, Samples},
    gain::{Context, Judgement, ScaleUpEvaluator},
    period::{JUDGED_GROWTH, MIN_JOBS, MIN_SECONDS, Period, Verdict},
    pool::{Increase, MAX_INCREASES, Pool},
};
use crate::zero::AtLeastZero as _;

/// The relative difference up to which a measured concurrency is noise around the assumed one.
const CONCURRENCY_TOLERANCE: f64 = 0.07;
/// The longest start-up time, in seconds.
const MAX_STARTUP: f64 = 3600.0;
/// A queue counts as short if the jobs that finished between two samples exceed it by this factor.
const SHORT_QUEUE_DIVISOR: f64 = 8.0;
/// The number of measurements that the concurrency's moving average covers.
const CONCURRENCY_MEMORY: f64 = 8.0;
/// The largest factor by which the learned concurrency may be below the assumed one.
const MAX_CONCURRENCY_SHORTFALL: f64 = 4.0;
/// The fraction of the earlier workers' time that counts as noise in a start-up measurement.
const WORK_NOISE_FRACTION: f64 = 0.02;
/// The factor by which the added workers' work must exceed the noise.
const MIN_SIGNAL_TO_NOISE: f64 = 6.0;
/// The assumed delay of a counter that reports work only when its job ends, in job durations.
const WORK_REPORT_DELAY: f64 = 0.75;
/// The number of jobs that should have finished before a pool that finishes hardly any counts as stalled.
const STALL_JOBS: f64 = 10.0 * MIN_JOBS;
/// The time until a changed pool is steady, in multiples of the start-up time plus the job duration.
const SETTLING_FACTOR: f64 = 2.0;

/// The increases since the pool was last steady, and the work that has been finished since.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Growth {
    earlier_size: f64,
    increases: Vec<Increase>,
    /// The worker-seconds beyond those of the earlier size.
    extra_work: f64,
}

impl Growth {
    /// Returns the extra work that stands out from the noise, in worker-seconds. `duration` is that of a job.
    fn min_measurable_work(&self, now: f64, duration: f64) -> f64 {
        let first = self.increases[0];
        // The earlier workers' unfinished jobs vary by about this much.
        let noise =
            duration * self.earlier_size.sqrt() + WORK_NOISE_FRACTION * self.earlier_size * (now - first.at);
        // A small or empty pool has little noise, so also require 15 s of work from each of the first added
        // workers.
        (first.workers * MIN_SECONDS / 2.0).max(MIN_SIGNAL_TO_NOISE * noise)
    }

    /// Returns when the added workers would have finished the extra work, had each started when it was
    /// requested.
    fn finish_time_without_startup(&self, now: f64) -> f64 {
        let mut workers = 0.0;
        let mut weighted_request_times = 0.0;
        let mut finished_at = now;
        for Increase { at, workers: added } in self.increases.iter().copied() {
            // A later increase contributes only if it was requested before the work would have been finished.
            if workers == 0.0 || at < finished_at {
                workers += added;
                weighted_request_times += added * at;
                // Solves `sum(added * (finished_at - at)) = extra_work` for `finished_at`.
                finished_at = (self.extra_work + weighted_request_times) / workers;
            }
        }
        finished_at
    }
}

/// What was measured about a pool's workers: their start-up time, their concurrency and their throughput.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Learner {
    /// The start-up time in seconds, and the number of times it was measured.
    pub(super) startup: Option<(f64, u32)>,
    /// The number of jobs that a busy worker runs at once. It is below the nominal number if workers spend
    /// time between jobs.
    pub(super) concurrency: Option<f64>,
    pub(super) judge: ScaleUpEvaluator,
    /// The end of the last window with finished jobs, and the backlog and the ready workers then.
    sampled: Option<(f64, f64, f64)>,
    /// The measurement of the throughput that is in progress.
    period: Period,
    /// The measurement of the start-up time that is in progress, after the pool has grown.
    growth: Option<Growth>,
}

/// The values that apply until they are learned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assumed {
    pub(super) startup: f64,
    pub(super) concurrency: f64,
    /// Whether the pool is sized for jobs that may be far longer than earlier ones (ANA-G9).
    pub(super) expects_long_jobs: bool,
}

impl Learner {
    pub(super) fn startup(&self, assumed: Assumed) -> f64 {
        self.startup.map_or(assumed.startup, |(seconds, _)| seconds)
    }

    pub(super) fn concurrency(&self, assumed: Assumed) -> f64 {
        self.concurrency
            .filter(|measured| (measured / assumed.concurrency - 1.0).abs() > CONCURRENCY_TOLERANCE)
            .unwrap_or(assumed.concurrency)
    }

    /// Drops the measurements in progress, because samples are missing from them.
    pub(super) fn interrupt(&mut self) {
        self.sampled = None;
        self.period = Period::default();
        self.growth = None;
    }

    /// Drops all measurements, because later ones cannot be compared with them.
    pub(super) fn start_over(&mut self) {
        self.interrupt();
        self.judge.start_over();
    }

    /// Handles windows that were missed. A second comparison that is in progress continues.
    pub(super) fn handle_gap(&mut self) {
        if self.judge.is_checking() { self.interrupt() } else { self.start_over() }
    }

    /// Discards what was learned about the workers. The last samples stay, as the start of the next period.
    pub(super) fn relearn(&mut self) {
        self.judge.relearn();
        *self = Self { sampled: self.sampled, judge: std::mem::take(&mut self.judge), ..Self::default() };
    }

    /// Tracks a change of the pool's size by `change` workers, for measuring the start-up time.
    pub(super) fn record_change(&mut self, pool: &Pool, change: f64) {
        // A decrease spoils the measurements in progress.
        if change < 0.0 {
            self.interrupt();
            return;
        }
        let increase = Increase { at: pool.changed_at, workers: change };
        let earlier_size = pool.size - change;
        let was_steady = pool.starting.len() == 1; // Only this increase is starting.
        let is_large = pool.size >= JUDGED_GROWTH * earlier_size; // A small one is lost in the noise.
        match &mut self.growth {
            Some(growth) if growth.increases.len() < MAX_INCREASES => growth.increases.push(increase),
            // There are too many increases to track, so the measurement ends.
            Some(_) => self.growth = None,
            None if was_steady && is_large => {
                self.growth = Some(Growth { earlier_size, increases: vec![increase], extra_work: 0.0 });
            }
            None => {}
        }
    }

    /// Returns the largest size that is allowed now, if `wanted` exceeds it.
    pub(super) fn update_limit(
        &mut self,
        now: f64,
        wanted: f64,
        pool: &Pool,
        assumed: Assumed,
    ) -> Option<f64> {
        self.judge.update_limit(now, wanted, pool, self.startup(assumed))
    }

    /// Learns from a window, and returns a verdict if it completes the measurement of a larger pool.
    pub(super) fn observe(&mut self, samples: Samples, pool: &Pool, assumed: Assumed) -> Option<Verdict> {
        let Samples { now, finished, backlog, .. } = samples;
        let FinishedJobs { jobs, work } = finished?;
        let previous_samples = self.sampled.replace((now, backlog, pool.ready()));
        // The first samples only start a period.
        let (since, earlier_backlog, earlier_ready) = previous_samples?;
        if since >= now {
            return None;
        }
        let latest =
            Period { seconds: now - since, jobs, work, workers: earlier_ready.midpoint(pool.ready()) };
        let context = Context {
            now,
            pool,
            startup: self.startup(assumed),
            concurrency: self.concurrency(assumed),
            expects_long_jobs: assumed.expects_long_jobs,
        };
        self.judge.observe_calm(latest, pool);

        // With a short queue, the workers may have run out of jobs between the two samples. For example, if
        // 80 jobs finished, a queue below 10 is short. An empty queue always is.
        let is_queue_short = backlog.min(earlier_backlog) < (jobs / SHORT_QUEUE_DIVISOR).max(1.0);
        if is_queue_short {
            let verdict = self.judge_unsaturated(latest, context);
            // `judge_unsaturated` has cleared `sampled`, but the next period still starts with these samples.
            self.sampled = Some((now, backlog, pool.ready()));
            return verdict;
        }

        self.measure_startup(now, latest, samples.has_running_work, assumed);
        // Jobs of removed workers would inflate the smaller pool's throughput.
        if self.judge.is_draining(since, pool) {
            return None;
        }
        self.extend_and_judge(latest, context, assumed)
    }

    /// Judges a period in which the workers may have been idle, which can only show that added workers helped.
    /// Then restarts the measurement.
    fn judge_unsaturated(&mut self, latest: Period, context: Context<'_>) -> Option<Verdict> {
        let saturated = false;
        let judgement = self.judge.judge(latest, saturated, context);
        self.start_over();
        match judgement {
            Judgement::Decided(verdict) => Some(verdict),
            Judgement::NeedsLongerPeriod | Judgement::NoVerdict => None,
        }
    }

    /// Adds `latest`, in which jobs always waited, to the current measurement, and judges that measurement once
    /// it is long enough.
    fn extend_and_judge(
        &mut self,
        latest: Period,
        context: Context<'_>,
        assumed: Assumed,
    ) -> Option<Verdict> {
        let full_weight = 1.0;
        self.period = latest.with_earlier(self.period, full_weight);
        let period = self.period;
        let can_be_judged =
            period.is_reliable() || self.has_stalled(period, assumed) || self.judge.ends_trial(period);
        if !can_be_judged {
            return None;
        }

        self.measure_concurrency(period, context, assumed);

        let saturated = true;
        let verdict = match self.judge.judge(period, saturated, context) {
            Judgement::NeedsLongerPeriod => return None,
            Judgement::NoVerdict => None,
            Judgement::Decided(verdict) => Some(verdict),
        };
        self.period = Period::default();
        verdict
    }

    /// Returns whether few jobs finished in a period in which the earlier throughput would have finished many.
    /// Such a period never becomes reliable, but can still be compared with the earlier one.
    fn has_stalled(&self, period: Period, assumed: Assumed) -> bool {
        if assumed.expects_long_jobs {
            return false; // Long jobs look like a stall until they end.
        }
        let expected_jobs = self.judge.reference_throughput() * period.seconds;
        expected_jobs >= STALL_JOBS && period.jobs < MIN_JOBS
    }

    /// Learns how many jobs a worker runs at once, from a `period` in which jobs were waiting. Only a steady
    /// pool shows that, because all of its workers are then busy.
    fn measure_concurrency(&mut self, period: Period, context: Context<'_>, assumed: Assumed) {
        let Context { now, pool, startup, .. } = context;
        let settled_at = pool.changed_at + SETTLING_FACTOR * (startup + period.duration());
        let is_steady =
            settled_at <= now - period.seconds && self.growth.is_none() && self.judge.larger_since.is_none();
        if is_steady && pool.size > 0.0 && period.is_reliable() {
            let known = self.concurrency.unwrap_or(assumed.concurrency);
            let measured = period.busy() / pool.size;
            let average = known + (measured - known) / CONCURRENCY_MEMORY;
            // The floor keeps a wrong measurement from making the pool arbitrarily large.
            self.concurrency = Some(average.max(assumed.concurrency / MAX_CONCURRENCY_SHORTFALL));
        }
    }

    /// Derives the start-up time from the work that the added workers have finished so far (ANA-L1).
    ///
    /// `last` is the period since the previous samples. `has_running_work` means that its work includes that
    /// of unfinished jobs.
    ///
    /// For example, 10 workers were added 60 s ago, and the pool has since done 200 worker-seconds more than
    /// the earlier workers could. So the new ones have worked for 20 s, and took 40 s to start.
    fn measure_startup(&mut self, now: f64, last: Period, has_running_work: bool, assumed: Assumed) {
        let concurrency = self.concurrency(assumed);
        let Some(growth) = &mut self.growth else { return };
        let Period { seconds, jobs, work, .. } = last;
        let worker_seconds = work / concurrency;
        // Work beyond what the earlier workers could do in this time was done by the added ones.
        growth.extra_work += worker_seconds - growth.earlier_size * seconds;
        let duration = work / jobs.max(1.0);

        // Wait until the extra work is measurable, but give up after the longest start-up time.
        if growth.extra_work < growth.min_measurable_work(now, duration) || jobs < 1.0 {
            self.growth.take_if(|growth| now - growth.increases[0].at > MAX_STARTUP);
            return;
        }

        // Without a start-up time, the added workers would have finished the extra work earlier than now.
        let ideal_finish = growth.finish_time_without_startup(now);
        self.growth = None;
        // A counter reports work when its job ends. That delay hides the start-up time of workers with long jobs.
        let report_delay = if has_running_work { 0.0 } else { WORK_REPORT_DELAY * duration };
        let measured = now - ideal_finish - report_delay;

        // Discard a result that is clearly negative, or that long jobs make too imprecise.
        let is_plausible = measured > -duration;
        let are_jobs_short = duration <= self.startup(assumed).max(MIN_SECONDS) / 2.0;
        if is_plausible && are_jobs_short {
            let (known, count) = self.startup.unwrap_or((assumed.startup, 0));
            // The measurements get the weights 1/2, 1/3, 1/4 and then always 1/5. So the first ones quickly
            // replace the assumption, and later ones can still follow a change.
            let weight = 1.0 / f64::from(count.min(3) + 2);
            self.startup =
                Some((known + (measured.at_least_zero() - known) * weight, count.saturating_add(1)));
        }
    }
}
