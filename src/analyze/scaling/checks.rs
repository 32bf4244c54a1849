//! What rules 4 add to a goal: derived series, and checks of the series and of the forecast (rules ANA-G8 to ANA-G11).

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    audit::Audit,
    balance::Balance,
    demand::{Demand, FIRST_INTERVAL, FinishedJobs, Samples},
    forecast::Setting,
    progress::{Pace, Progress},
    readings::{has_lost_samples, is_never_seen, to_float},
};
use crate::capacity::WorkloadReadings;
use crate::zero::AtLeastZero as _;
use quorate_documents::{policy::JobSeries, reading::IndicatorReading};
use quorate_types::Quantity;

/// The time for which a goal must be missed before that is reported, in reaction times. Within it, the pool may still
/// catch up.
const MISSED_REACTIONS: f64 = 2.0;
/// The number of windows with work but no finished job that the two counters' different sampling times can explain.
const SKEWED_WINDOWS: u8 = 2;
/// The factor by which an estimate of the running jobs may exceed the arrival rate times the job duration.
const RUNNING_MARGIN: f64 = 2.0;

/// The state that a goal has in addition from rules 4 on.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Checks {
    /// What each of the policy's readings counts.
    pub(super) series: Vec<JobSeries>,
    /// Derives the series that the engine does not export.
    pub(super) balance: Balance,
    /// Detects that jobs finish more slowly than forecast, or not at all.
    pub(super) progress: Progress,
    /// Detects series that contradict each other.
    pub(super) audit: Audit,
    /// The time of the last estimate of the running jobs, the backlog then, and the estimate.
    estimated: Option<(f64, f64, f64)>,
    /// The number of windows in which exported work has risen since the count of finished jobs last did.
    uncounted_windows: u8,
    /// The time of the first samples of the gauges.
    first_sampled: Option<f64>,
    /// Whether nothing counts the finished jobs, so that each job gets a slot.
    pub(super) lacks_completions: bool,
    /// The time since which the oldest job has always waited too long.
    late_since: Option<f64>,
    /// Whether jobs still wait too long, although the pool has had the time to catch up.
    pub(super) keeps_missing: bool,
}

impl Checks {
    pub(super) fn new(series: Vec<JobSeries>) -> Self {
        Self { lacks_completions: !series.contains(&JobSeries::Completions), series, ..Self::default() }
    }

    /// Drops the measurements in progress, because samples are missing from them.
    pub(super) fn interrupt(&mut self) {
        self.balance.interrupt();
        self.progress.interrupt();
        self.audit.interrupt();
        // A gap restarts the time until a miss is reported, but does not end a miss that is already reported.
        if !self.keeps_missing {
            self.late_since = None;
        }
    }

    /// Adds a window, and returns whether the count of finished jobs has stopped. Exported work rises only
    /// when jobs end, so rising work without a rising count shows that.
    pub(super) fn update_count_freeze(
        &mut self,
        work: IndicatorReading,
        completions: IndicatorReading,
    ) -> bool {
        // The result is also `true` for the window in which the count resumes, because that increase may
        // cover the whole gap.
        let was_frozen = self.is_count_frozen();
        if has_risen(completions) {
            self.uncounted_windows = 0;
        } else if has_risen(work) && self.series.contains(&JobSeries::Work) {
            self.uncounted_windows = self.uncounted_windows.saturating_add(1);
        }
        was_frozen || self.is_count_frozen()
    }

    pub(super) fn watched_for(&self, now: f64) -> f64 {
        now - self.first_sampled.unwrap_or(now)
    }

    const fn is_count_frozen(&self) -> bool {
        self.uncounted_windows > SKEWED_WINDOWS
    }

    /// Runs the checks of a scaling goal on one window, which `demand` must already include: whether the
    /// series agree, whether jobs keep finishing, and whether they start in time. Returns the pace at which
    /// jobs have recently finished. Corrects `demand.running` if no gauge counts the running jobs.
    pub(super) fn observe(
        &mut self,
        samples: Samples,
        workload: WorkloadReadings,
        demand: &mut Demand,
        setting: Setting<'_>,
    ) -> Pace {
        let WorkloadReadings { work, completions, backlog } = workload;
        self.watch_completions(samples, completions);

        // Work in mixed units has no usable value, which the audit must notice like work that stays at zero.
        let finished_with_zero_work = match (work, completions) {
            (IndicatorReading::Fresh(seconds), IndicatorReading::Fresh(jobs))
                if seconds.is_unbounded() && seconds.low <= Quantity::ZERO && !jobs.is_unbounded() =>
            {
                Some(FinishedJobs { jobs: to_float(jobs.median), work: 0.0 })
            }
            _ => None,
        };
        self.audit.observe(
            Samples { finished: samples.finished.or(finished_with_zero_work), ..samples },
            setting.pool.size * setting.concurrency,
        );

        // After a stall, long jobs may be running. Without a gauge, they are the unfinished jobs that do not
        // wait.
        let unfinished = self.progress.count_unfinished(samples);
        if let Some(jobs) = unfinished
            && samples.running.is_none()
        {
            let ready_slots = setting.pool.ready() * setting.concurrency;
            demand.running = (jobs - samples.backlog).min(ready_slots).at_least_zero();
        }
        self.update_progress(samples, workload, demand, setting);
        if let IndicatorReading::Fresh(waiting) = backlog {
            self.watch_wait(to_float(waiting.low), demand, setting);
        }

        self.estimate_pace(samples, unfinished, demand, setting)
    }

    /// Records whether the goal must do without a count of completions.
    fn watch_completions(&mut self, samples: Samples, completions: IndicatorReading) {
        let now = samples.now;
        // The counter may be exported less often than the gauges, so it gets some time for its first sample.
        let is_overdue = now - *self.first_sampled.get_or_insert(now) > FIRST_INTERVAL;
        let is_missing = (is_never_seen(completions) && is_overdue) || has_lost_samples(completions);
        self.lacks_completions =
            !self.series.contains(&JobSeries::Completions) || (samples.running.is_some() && is_missing);
    }

    /// Returns the recent pace of finished jobs. `unfinished` is the number of jobs that wait or run, if
    /// counted. Also lowers the running jobs in `demand` if they are only an estimate and no job waits.
    fn estimate_pace(
        &mut self,
        samples: Samples,
        unfinished: Option<f64>,
        demand: &mut Demand,
        setting: Setting<'_>,
    ) -> Pace {
        let estimated_running = self.estimate_running(samples, demand, setting);
        let is_running_counted = samples.running.is_some() || unfinished.is_some();
        let mut pace =
            self.progress.pace(if is_running_counted { demand.running } else { estimated_running });
        if samples.running.is_none() && !self.progress.has_lasting_backlog(demand.backlog) {
            // Without a gauge or a lasting backlog, nothing proves that jobs run, so a slow pace must not add
            // workers.
            pace.busy_duration = 0.0;
            pace.is_stalled = false;
        }
        if !is_running_counted && demand.backlog <= 0.0 {
            // While jobs waited, workers that had not started yet may have been counted as busy.
            let plausible_for_arrivals = RUNNING_MARGIN * demand.fast_rate * demand.duration();
            demand.running = demand.running.min(estimated_running.max(plausible_for_arrivals));
        }
        pace
    }

    /// Passes the window's count of finished jobs to `progress`, unless the count cannot be trusted (ANA-G9).
    fn update_progress(
        &mut self,
        samples: Samples,
        workload: WorkloadReadings,
        demand: &Demand,
        setting: Setting<'_>,
    ) {
        let WorkloadReadings { work, completions, backlog } = workload;
        let has_new_backlog = matches!(backlog, IndicatorReading::Fresh(_));
        let has_work = work.value().is_some_and(|seconds| seconds.low > Quantity::ZERO);
        if self.is_count_frozen() {
            self.progress.interrupt();
            return;
        }
        // A work counter rises only when jobs end. If it rose, the pool is not stalled, even if the count of
        // completions did not rise.
        let have_uncounted_jobs_finished = !samples.has_running_work && has_work && !has_risen(completions);
        if have_uncounted_jobs_finished {
            return;
        }
        match completions {
            // There is no new count.
            IndicatorReading::Held { .. } => {}
            IndicatorReading::Fresh(jobs) if !jobs.is_unbounded() => {
                self.progress.observe(samples.now, to_float(jobs.median), demand);
            }
            // Many engines export a counter only while it rises.
            IndicatorReading::NoSamples { since: Some(_), .. } => {
                self.progress.lacks_export = has_lost_samples(completions);
                if has_new_backlog {
                    self.progress.observe_silence(samples, demand, setting.pool.size * setting.concurrency);
                }
            }
            // The count is partial or unknown, so jobs may have finished unseen.
            IndicatorReading::Fresh(_) | IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => {
                self.progress.interrupt();
            }
        }
    }

    /// Updates and returns the estimate of the running jobs, which have left the backlog and not finished. It
    /// is at most the number of ready slots.
    fn estimate_running(&mut self, samples: Samples, demand: &Demand, setting: Setting<'_>) -> f64 {
        let (estimated_at, earlier_backlog, earlier_running) =
            self.estimated.unwrap_or((samples.now, samples.backlog, 0.0));
        let backlog_growth = samples.backlog - earlier_backlog;
        let started = samples.arrivals.unwrap_or(0.0) - backlog_growth;
        let carried_over = demand.decay_running(earlier_running, samples.now - estimated_at, setting.wait);
        let finished = samples.finished.map_or(0.0, |finished| finished.jobs);
        let ready_slots = setting.pool.ready() * setting.concurrency;
        let running = (carried_over + started - finished).min(ready_slots).at_least_zero();
        self.estimated = Some((samples.now, samples.backlog, running));
        running
    }

    /// Tracks since when jobs have waited longer than the goal allows, and sets `keeps_missing` once the pool
    /// has had the time to catch up (ANA-G11). `waiting` is the number of waiting jobs.
    fn watch_wait(&mut self, waiting: f64, demand: &Demand, setting: Setting<'_>) {
        let Setting { now, wait, startup, .. } = setting;
        let late_from = if self.lacks_completions {
            // The ages of the jobs are unknown, but each has a slot, so few should be waiting.
            let exceeds_half_of_running = 2.0 * waiting > demand.running;
            // Jobs that are waiting now become late only after the allowed wait.
            exceeds_half_of_running.then_some(now + wait)
        } else {
            // Jobs start in order. If more wait than arrived within the allowed wait, the oldest is late. The
            // arrivals are a fractional estimate, so the difference must be at least one whole job.
            (waiting >= demand.arrivals_since(now - wait) + 1.0).then_some(now)
        };
        // Keep the earliest time for as long as the goal is missed without a break.
        self.late_since = late_from.map(|from| self.late_since.unwrap_or(from));
        let patience = MISSED_REACTIONS * demand.reaction_time(startup);
        self.keeps_missing = self.late_since.is_some_and(|since| now - since >= patience);
    }
}

fn has_risen(reading: IndicatorReading) -> bool {
    matches!(reading, IndicatorReading::Fresh(increase) if increase.low > Quantity::ZERO)
}
