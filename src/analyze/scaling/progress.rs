//! Compares a goal's forecast with the jobs that really finish (rule ANA-G9, since rules version 4).
//!
//! The mean duration is learned from finished jobs, so it is wrong for as long as longer ones are still running.

use borsh::{BorshDeserialize, BorshSerialize};

use super::demand::{Demand, Samples};

/// A pool is stalled once this many jobs should have finished, and none has.
const OVERDUE_JOBS: f64 = 5.0;
/// The period from which the pace of the busy workers is taken, in seconds.
const RECENT_SECONDS: f64 = 20.0;
/// The part of the recent worker-seconds per finished job that a busy worker is assumed to need at least.
const RECENT_SHARE: f64 = 0.5;
/// The time for which overdue jobs may still be running if no gauge counts them, in seconds.
const LONGEST_JOB: f64 = 3600.0;
/// The period whose arrivals are compared with the backlog while no finished jobs are counted, in seconds.
const ARRIVAL_SECONDS: f64 = 60.0;

/// What the recently finished jobs show.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// The time that a busy worker needs at least for its job.
    pub(super) busy_duration: f64,
    /// Whether no job has finished in the time in which several should have.
    pub(super) is_stalled: bool,
    /// The time for which jobs have been waiting without a break.
    pub(super) backlog_age: f64,
    /// The number of running jobs that the series show. Waiting jobs alone do not prove that every worker is busy.
    pub(super) known_running: f64,
}

/// The time between two counts of finished jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct CountedPeriod {
    seconds: f64,
    /// The sum of the time for which jobs ran.
    work: f64,
    finished: f64,
}

/// Tracks whether jobs finish as fast as their mean duration predicts. For example, 10 running jobs of 20 s
/// each should give 5 completions in 10 s. If none comes, the pool counts as stalled.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Progress {
    /// The time of the last count, and the number of running jobs then.
    counted: Option<(f64, f64)>,
    /// The last two periods, newest first.
    periods: [CountedPeriod; 2],
    /// The number of jobs that should have finished since the last one did.
    overdue: f64,
    /// The mean duration when the last job finished.
    expected_duration: Option<f64>,
    /// The last time at which the pool was stalled while jobs waited, and the number of jobs that wait or
    /// run.
    ///
    /// That number starts from the waiting and running jobs at the stall, and then follows the counted
    /// arrivals and completions. So it keeps growing while exports of completions are lost.
    unfinished: Option<(f64, f64)>,
    /// For how many seconds jobs have been waiting without a break.
    backlog_age: f64,
    /// Whether an export of finished jobs has gone missing since the last count.
    pub(super) lacks_export: bool,
}

impl Progress {
    /// Records that `finished` jobs have finished since the last call, and updates `overdue`, the number of
    /// jobs that should have finished since the last one did. Too many overdue jobs are a stall. `demand`
    /// must already include this window.
    pub(super) fn observe(&mut self, now: f64, finished: f64, demand: &Demand) {
        let was_export_lost = std::mem::take(&mut self.lacks_export);
        if finished > 0.0 {
            self.record_completion(was_export_lost, demand);
        }
        // The first count only starts a period.
        let Some((since, running_before)) = self.counted.replace((now, demand.running)) else { return };
        let seconds = now - since;
        self.backlog_age = if demand.backlog > 0.0 { self.backlog_age + seconds } else { 0.0 };
        // Jobs may have started at any time in between, so only the smaller number is certain.
        let work = running_before.min(demand.running) * seconds;
        let [previous_period, _] = self.periods;
        self.periods = [CountedPeriod { seconds, work, finished }, previous_period];
        // Nothing finished, so add the jobs that this much work should have completed.
        if let Some(duration) = self.expected_duration
            && finished <= 0.0
        {
            self.overdue += work / duration;
        }
        self.track_unfinished_jobs(now, demand);
    }

    /// Ends any stall because a job has finished, and stores the duration to expect of the next one.
    fn record_completion(&mut self, was_export_lost: bool, demand: &Demand) {
        if was_export_lost {
            // The jobs of the lost export are never counted, so the others would look long.
            self.counted = None;
            self.periods = Default::default();
        }
        self.overdue = 0.0;
        self.expected_duration = demand.has_duration().then(|| demand.duration() * demand.cost_share());
    }

    /// Starts or continues counting the unfinished jobs during a stall, because it may be due to long jobs.
    fn track_unfinished_jobs(&mut self, now: f64, demand: &Demand) {
        if self.is_stalled() && demand.backlog > 0.0 {
            let jobs = self.unfinished.map_or(demand.running + demand.backlog, |(_, jobs)| jobs);
            self.unfinished = Some((now, jobs));
        }
    }

    /// Records a sample of the backlog while the counter of finished jobs is silent. Jobs that must have left
    /// the pool count as finished, so that lost exports do not look like a stall. `slots` is the number of
    /// jobs that the pool can run at once.
    ///
    /// Silence can mean that no job finishes, or that the counter's exports are lost. For example, 100 jobs
    /// have just arrived at a pool with 10 slots, and only 20 wait. So at least 70 have left the pool.
    pub(super) fn observe_silence(&mut self, samples: Samples, demand: &Demand, slots: f64) {
        // In a real stall, all arrivals are still waiting or in one of the `slots`. Any more have departed.
        let max_jobs_in_pool = demand.backlog + slots;
        let last_arrivals_at = demand.cohorts.back().map_or(samples.now, |cohort| cohort.until);
        // The recent arrivals prove nothing in two cases. A partial count of them was completed with a guess.
        // During a stall, they may include jobs that left before the stall began.
        let departed_recently = if samples.is_partial || self.is_stalled() {
            0.0
        } else {
            demand.arrivals_since(last_arrivals_at - ARRIVAL_SECONDS) - max_jobs_in_pool
        };
        // The count in `unfinished` grows for as long as exports are lost. Without a cap, it would come to
        // exceed any backlog below, and hide a later real stall. With the cap, a stall is detected again once
        // at least `slots` jobs wait.
        let departed_since_stall = self
            .unfinished
            .map_or(0.0, |(_stalled_at, unfinished_jobs)| (unfinished_jobs - max_jobs_in_pool).min(slots));
        let departed = departed_recently.max(departed_since_stall);
        // The queue counts as moving only if more jobs have left than still wait. So 70 departures suffice if
        // 20 jobs wait, but not if 200 do.
        let are_exports_lost = self.lacks_export && departed > demand.backlog;
        // An empty backlog ends the wait. `observe` normally records that, but after a lost export it only
        // starts a new period.
        if demand.backlog <= 0.0 {
            self.backlog_age = 0.0;
        }
        let finished = if are_exports_lost { departed } else { 0.0 };
        self.observe(samples.now, finished, demand);
    }

    /// Adds a window's arrivals and completions to `unfinished`, and returns the number of jobs that wait or
    /// run. Returns `None` unless the pool has stalled within the last [`LONGEST_JOB`] seconds.
    ///
    /// A stall may be due to long jobs. The usual estimate of the running jobs decays, and would forget them.
    pub(super) fn count_unfinished(&mut self, samples: Samples) -> Option<f64> {
        self.unfinished.take_if(|(stalled_at, _)| samples.now - *stalled_at >= LONGEST_JOB);
        let (_, jobs) = self.unfinished.as_mut()?;
        *jobs += samples.arrivals.unwrap_or(0.0) - samples.finished.map_or(0.0, |finished| finished.jobs);
        Some(*jobs)
    }

    /// Drops the measurements, because jobs may have finished without being counted.
    pub(super) fn interrupt(&mut self) {
        *self = Self { expected_duration: self.expected_duration, ..Self::default() };
    }

    /// Returns whether the workers seem to have been busy throughout the last period. Jobs must have waited
    /// for longer than that period, and at least as many must be `waiting` as finished in it. A shorter queue
    /// may have run empty between two samples.
    pub(super) fn has_lasting_backlog(&self, waiting: f64) -> bool {
        self.backlog_age > self.periods[0].seconds && waiting >= self.periods[0].finished
    }

    /// Returns since when jobs have been waiting without a break, if they are.
    pub(super) fn waiting_since(&self) -> Option<f64> {
        let (counted_at, _) = self.counted?;
        (self.backlog_age > 0.0).then_some(counted_at - self.backlog_age)
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.overdue >= OVERDUE_JOBS
    }

    /// Returns the pace at which jobs have recently finished. `known_running` is the number of running jobs
    /// that the series show.
    pub(super) fn pace(&self, known_running: f64) -> Pace {
        // A short period is noisy, so it is combined with the one before.
        let [newest, _] = self.periods;
        let recent = if newest.seconds < RECENT_SECONDS { &self.periods[..] } else { &self.periods[..1] };
        let work: f64 = recent.iter().map(|period| period.work).sum();
        let finished: f64 = recent.iter().map(|period| period.finished).sum();
        Pace {
            // Work per finished job is the recent duration. Only a fraction of it is taken as the lower
            // bound. If no job finished, all the work counts towards one job.
            busy_duration: RECENT_SHARE * work / finished.max(1.0),
            is_stalled: self.is_stalled(),
            backlog_age: self.backlog_age,
            known_running,
        }
    }
}
