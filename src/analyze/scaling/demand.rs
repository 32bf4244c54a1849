//! Estimates the arrival rate, the job duration and the ages of the waiting jobs (rules ANA-G1 and ANA-G2).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::pool::PLAN_DELAY;
use crate::zero::AtLeastZero as _;

/// The time constants of the two arrival rates, as multiples of the allowed wait. The job duration is added.
const SLOW_RATE_WAITS: f64 = 5.0;
const FAST_RATE_WAITS: f64 = 0.6;
/// The time constant of the arrival rate's variance, in seconds.
const VARIANCE_MEMORY: f64 = 1800.0;
/// The time constant of the job duration's average, in seconds.
const DURATION_MEMORY: f64 = 200.0;
/// The smallest number of jobs that the job duration's average covers.
const DURATION_JOBS: f64 = 30.0;
/// The smallest fraction of a job's duration that is believed to remain with the brake on.
const MIN_BRAKED_SHARE: f64 = 0.1;
/// The seconds after which that fraction is assumed to be at least [`DOUBTED_SHARE`].
const SHARE_LIFETIME: f64 = 1800.0;
const DOUBTED_SHARE: f64 = 0.5;
/// The longest time between samples that counts as the export interval rather than as a pause, in seconds.
const MAX_INTERVAL: f64 = 300.0;
/// The period that the very first samples are assumed to cover if jobs are waiting, in seconds. Few engines
/// export less often.
pub(super) const FIRST_INTERVAL: f64 = 60.0;
/// The number of parts into which the arrivals within the allowed wait are grouped.
const COHORTS_PER_WAIT: f64 = 24.0;
/// The time constant with which an estimate of the running jobs decays, in job durations or in allowed waits,
/// whichever are longer.
const RUNNING_DECAY_DURATIONS: f64 = 8.0;

/// The new samples of one window. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Samples {
    pub(super) now: f64,
    pub(super) arrivals: Option<f64>,
    /// Whether more jobs than `arrivals` may have arrived.
    pub(super) is_partial: bool,
    pub(super) finished: Option<FinishedJobs>,
    /// The number of waiting jobs, which may be from an earlier window.
    pub(super) backlog: f64,
    /// The number of running jobs, if a gauge counts them.
    pub(super) running: Option<f64>,
    /// Whether the processing time includes that of unfinished jobs.
    pub(super) has_running_work: bool,
}

/// The jobs that finished between two samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct FinishedJobs {
    pub(super) jobs: f64,
    /// Their total processing time.
    pub(super) work: f64,
}

/// The jobs that arrived between two times.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Cohort {
    pub(super) from: f64,
    pub(super) until: f64,
    pub(super) jobs: f64,
}

/// The mean duration of recent jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct MeanDuration {
    work: f64,
    jobs: f64,
}

impl MeanDuration {
    /// Adds `jobs` that finished within `passed` seconds and took `work` seconds in total.
    fn add(&mut self, passed: f64, jobs: f64, work: f64) {
        // Earlier jobs lose weight with time, but more slowly if few jobs finish. So the mean still covers
        // about `DURATION_JOBS` jobs in a quiet pool.
        let decay = 1.0 + (passed / DURATION_MEMORY).min(jobs / DURATION_JOBS);
        self.work = self.work / decay + work;
        self.jobs = self.jobs / decay + jobs;
    }

    fn get(self) -> Option<f64> {
        (self.jobs >= 1.0).then(|| self.work / self.jobs)
    }
}

/// What a goal has measured about its load: how fast jobs arrive, and how long they take. Times are in the
/// model's seconds, which are real ones unless windows are shorter than 10 s.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Demand {
    /// The end of the last window with arrival samples. `None` if samples may have been lost since.
    sampled_at: Option<f64>,
    /// The time between the last two windows with arrival samples.
    pub(super) interval: f64,
    /// The total time over which arrivals were measured.
    pub(super) measured: f64,
    /// The arrivals per second, averaged over five allowed waits plus one job duration: the lasting load.
    pub(super) slow_rate: f64,
    /// The arrivals per second, averaged over 0.6 allowed waits plus one job duration, to follow a burst.
    pub(super) fast_rate: f64,
    /// The variance of the number of arrivals in one second.
    pub(super) variance: f64,
    /// The recent arrivals, oldest first.
    pub(super) cohorts: VecDeque<Cohort>,
    /// The number of waiting jobs.
    pub(super) backlog: f64,
    /// The number of running jobs, from a gauge or else estimated.
    pub(super) running: f64,
    /// The duration of the jobs since the brake last changed.
    mean_duration: MeanDuration,
    /// The duration at full quality from before that change, until enough jobs have finished since.
    earlier_duration: Option<f64>,
    /// The duration with the brake on as a fraction of that at full quality, and how long ago it was measured.
    braked_share: Option<(f64, f64)>,
    /// For how long jobs have run before the first one finished.
    unfinished_for: f64,
    is_braked: bool,
    /// Whether the brake has changed since jobs last finished, so that the next ones are of both kinds.
    is_mixed: bool,
}

impl Demand {
    /// Returns the longest time from a job's arrival until a worker that is requested for it is ready.
    pub(super) fn reaction_time(&self, startup: f64) -> f64 {
        self.interval + PLAN_DELAY + startup
    }

    /// Returns the number of jobs that have arrived since a time within the allowed wait.
    pub(super) fn arrivals_since(&self, since: f64) -> f64 {
        // A cohort that spans `since` counts in proportion, as if its jobs had arrived evenly.
        let part = |cohort: &Cohort| ((cohort.until - since) / (cohort.until - cohort.from)).clamp(0.0, 1.0);
        self.cohorts.iter().map(|cohort| cohort.jobs * part(cohort)).sum()
    }

    pub(super) fn has_duration(&self) -> bool {
        self.earlier_duration.or(self.mean_duration.get()).is_some()
    }

    /// Returns the duration of a job at full quality. Until a job has finished, it is the time for which the
    /// first jobs have run.
    pub(super) fn duration(&self) -> f64 {
        let current = self.mean_duration.get().map(|duration| duration / self.cost_share());
        // At least 1 ms, because callers divide by the duration.
        self.earlier_duration.or(current).unwrap_or(self.unfinished_for).max(0.001)
    }

    /// Returns the duration of a job with the brake as it is now, as a fraction of that at full quality.
    ///
    /// The brake is a switch that makes jobs cheaper. The fraction is 1 while it is off or unmeasured.
    ///
    /// For example, it is 0.25 if a job takes 8 s at full quality and 2 s with the brake on.
    pub(super) fn cost_share(&self) -> f64 {
        if !self.is_braked {
            return 1.0;
        }
        match self.braked_share {
            // A fraction that is too small overstates what jobs would cost at full quality, so the brake
            // might never be released. It can be measured again only after a release, so an old one is
            // raised.
            Some((share, age)) if age > SHARE_LIFETIME => share.max(DOUBTED_SHARE),
            Some((share, _)) => share,
            None => 1.0,
        }
    }

    pub(super) fn set_braked(&mut self, is_braked: bool) {
        if self.is_braked != is_braked {
            self.earlier_duration = self.has_duration().then(|| self.duration());
            self.mean_duration = MeanDuration::default();
            self.is_braked = is_braked;
            self.is_mixed = true;
        }
    }

    fn add_finished(&mut self, jobs: f64, work: f64) {
        self.mean_duration.add(self.interval, jobs, work);
        if let Some((_, age)) = &mut self.braked_share {
            *age += self.interval;
        }
        // After the brake has changed, the new mean is used only once it covers enough jobs.
        if self.mean_duration.jobs >= DURATION_JOBS / 2.0 {
            self.retire_earlier_duration();
        }
    }

    /// Drops the duration from before the brake last changed. With the brake on, first derives from it the
    /// fraction of a job's duration that remains.
    fn retire_earlier_duration(&mut self) {
        if let Some(full) = self.earlier_duration.take()
            && let Some(current) = self.mean_duration.get()
            && self.is_braked
        {
            // The brake cannot make jobs longer, so the fraction is at most 1. The measurement's age starts
            // at 0 s.
            self.braked_share = Some(((current / full).clamp(MIN_BRAKED_SHARE, 1.0), 0.0));
        }
    }

    /// Makes the next arrival samples only start a measurement, because the period that they cover is unknown.
    pub(super) const fn interrupt(&mut self) {
        self.sampled_at = None;
    }

    /// Returns whether an arrival counter that has been silent for `silent_for` seconds may only be between
    /// its first two exports. One and a half export intervals allow for a late export.
    ///
    /// Such a silence must not count as a sample of zero arrivals. The next export may cover 60 s, and would
    /// be divided by the shorter time since that sample.
    pub(super) fn awaits_first_export(&self, silent_for: f64) -> bool {
        self.is_interrupted() && self.measured == 0.0 && silent_for < 1.5 * FIRST_INTERVAL
    }

    pub(super) const fn is_interrupted(&self) -> bool {
        self.sampled_at.is_none()
    }

    /// Updates the job duration, the arrival rates and the number of running jobs from a window. `wait` is
    /// the allowed wait, and `ready_slots` is the number of jobs that the ready workers can run at once.
    pub(super) fn observe(&mut self, samples: Samples, wait: f64, ready_slots: f64) {
        // The seconds between two samples of the arrivals, if this window has the second one.
        let elapsed =
            if samples.arrivals.is_some() { self.update_sampling_interval(samples.now) } else { None };
        self.interval = self.interval.min(MAX_INTERVAL);
        if let Some(FinishedJobs { jobs, work }) = samples.finished {
            self.update_duration(jobs, work, elapsed.unwrap_or(0.0));
        }
        if let Some(jobs) = samples.arrivals {
            self.update_rates(jobs, elapsed, samples, wait);
        }
        self.update_running(samples, elapsed.unwrap_or(0.0), wait, ready_slots);
    }

    /// Records that the arrivals were sampled at `now`. Returns the seconds since their previous sample.
    fn update_sampling_interval(&mut self, now: f64) -> Option<f64> {
        let passed = now - self.sampled_at.replace(now)?;
        if passed > 0.0 {
            self.interval = passed;
        }
        Some(passed)
    }

    /// Learns the job duration from `jobs` that finished within `elapsed` seconds and took `work` in total.
    fn update_duration(&mut self, jobs: f64, work: f64, elapsed: f64) {
        // Just after the brake has changed, full-quality and cheaper jobs finish together, which would
        // distort the mean.
        let is_mixed = std::mem::take(&mut self.is_mixed);
        if !is_mixed || !self.has_duration() {
            self.add_finished(jobs, work);
        }
        // ANA-G2: until a job has finished, the time for which the first ones have run replaces the
        // duration.
        if !self.has_duration() && self.running > 0.0 {
            self.unfinished_for += elapsed;
        }
    }

    /// Learns the arrival rates from a count of `jobs`. `elapsed` is the seconds since the previous count, if
    /// there is one.
    fn update_rates(&mut self, jobs: f64, elapsed: Option<f64>, samples: Samples, wait: f64) {
        let Samples { now, is_partial, backlog, .. } = samples;
        if let Some(elapsed) = elapsed
            && elapsed > 0.0
        {
            // A partial count is only a lower bound, so it must not lower the rate.
            let jobs = if is_partial { jobs.max(self.slow_rate * elapsed) } else { jobs };
            self.add_arrivals(Cohort { from: now - elapsed, until: now, jobs }, wait);
        } else if self.measured == 0.0 && backlog > 0.0 {
            // Jobs already wait, but no rate is measured yet. Guess the period that this first count covers.
            self.slow_rate = jobs / FIRST_INTERVAL;
            self.fast_rate = jobs / FIRST_INTERVAL;
        }
    }

    /// Updates the numbers of running and waiting jobs, `elapsed` seconds after the previous samples. Without
    /// a gauge, the running jobs are estimated from those that started and finished, up to `ready_slots`.
    fn update_running(&mut self, samples: Samples, elapsed: f64, wait: f64, ready_slots: f64) {
        let backlog_growth = samples.backlog - self.backlog;
        let started = samples.arrivals.unwrap_or(0.0) - backlog_growth;
        let finished = samples.finished.map_or(0.0, |finished| finished.jobs);
        let running = self.decay_running(self.running, elapsed, wait) + started - finished;
        // While jobs wait, every ready worker is assumed to be busy.
        let estimate =
            if samples.backlog > 0.0 { ready_slots } else { running.at_least_zero().min(ready_slots) };
        self.running = samples.running.unwrap_or(estimate);
        self.backlog = samples.backlog;
    }

    /// Lowers the first guess of the arrival rate, which assumes that the first count covers
    /// [`FIRST_INTERVAL`]. After an outage, that count may cover all `period` seconds for which the pool has
    /// been watched.
    pub(super) fn limit_first_rate(&mut self, samples: Samples, period: f64) {
        if let Some(jobs) = samples.arrivals
            && period > FIRST_INTERVAL
        {
            self.slow_rate = self.slow_rate.min(jobs / period);
            self.fast_rate = self.slow_rate;
        }
    }

    /// Returns the estimate `running` after it has decayed for `passed` seconds. Without the decay, jobs
    /// whose completions were lost would count as running forever.
    pub(super) fn decay_running(&self, running: f64, passed: f64, wait: f64) -> f64 {
        running / (1.0 + passed / (RUNNING_DECAY_DURATIONS * self.duration().max(wait)))
    }

    /// Updates the variance and both arrival rates from the cohort `new`, the jobs that arrived in one
    /// period, and stores it. `wait` is the allowed wait in seconds.
    fn add_arrivals(&mut self, new: Cohort, wait: f64) {
        let elapsed = new.until - new.from;
        let duration = self.duration();
        let seconds_measured_before = self.measured;
        // The first measurement has no rate to deviate from.
        if seconds_measured_before > 0.0 {
            // The variance is a moving average of the squared error of the predicted arrivals, per second.
            let error = new.jobs - self.slow_rate * elapsed;
            let weight = (elapsed / seconds_measured_before.min(VARIANCE_MEMORY)).min(1.0);
            self.variance += (error * error / elapsed - self.variance) * weight;
        }
        // Each rate is a moving average, whose time constant is a number of allowed waits plus one job.
        let smoothed = |rate: f64, allowed_waits: f64| {
            // A short history shortens the time constant, so that the initial zero does not bias the rate.
            let time_constant = seconds_measured_before.min(allowed_waits * wait + duration);
            rate + (new.jobs / elapsed - rate) * elapsed / (elapsed + time_constant)
        };
        self.slow_rate = smoothed(self.slow_rate, SLOW_RATE_WAITS);
        self.fast_rate = smoothed(self.fast_rate, FAST_RATE_WAITS);
        self.measured += elapsed;

        // Merge short cohorts, and drop those older than the allowed wait, to keep the state small.
        if let Some(last) = self.cohorts.back_mut()
            && (new.until - last.from) * COHORTS_PER_WAIT <= wait
        {
            last.until = new.until;
            last.jobs += new.jobs;
        } else {
            self.cohorts.push_back(new);
        }
        self.cohorts.retain(|cohort| cohort.until + wait >= new.until);
    }
}
