//! The controller for a goal: decides the pool's size and the brake together (rules ANA-G5, ANA-G6, ANA-G8 and ANA-G9).
//!
//! Waiting jobs are a buffer. The size stays as it is while every job can still start in time and no worker
//! is idle for long, which keeps both the cost and the number of changes low.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    demand::Demand,
    forecast::{Forecast, Setting},
};

/// The time for which a size must have been too large, in start-up times. It grows with the fourth power of the
/// number of recent changes, and has doubled at [`CHANGES_THAT_DOUBLE_KEEP`].
const KEEP: f64 = 1.1;
const CHANGES_THAT_DOUBLE_KEEP: f64 = 16.0;
/// The longest time for which a size that is too large is kept, in seconds.
const MAX_KEEP: f64 = 1800.0;
/// The smallest decrease just after a change, as a fraction of the size. It has halved after [`BAND_MEMORY`]
/// times the allowed wait.
const BAND: f64 = 0.3;
const BAND_MEMORY: f64 = 4.0;
const MAX_KEPT_SIZES: usize = 32;
/// The estimate of the running jobs from which at least one job counts as running.
const MIN_RUNNING_JOBS: f64 = 0.5;
/// The load, in workers, below which a pool counts as unused.
const NEGLIGIBLE_LOAD: f64 = 1e-6;

/// A goal's decision for one window.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Decision {
    pub(super) size: f64,
    /// Whether the brake, a switch that makes jobs cheaper, should be on.
    pub(super) brakes: bool,
    /// The wait that jobs can expect at full quality with the workers that are ready.
    pub(super) expected_wait: f64,
}

/// The state of a goal: the measured load, and the sizes that it has recently needed.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct GoalController {
    pub(super) demand: Demand,
    /// The recent sizes that would have been enough, as `(time, size)`. The oldest entry is the largest,
    /// because a new size removes all entries that are not larger.
    sufficient: VecDeque<(f64, f64)>,
}

impl GoalController {
    /// Decides the pool's size, and whether the brake (a switch that makes jobs cheaper) is on. Workers are
    /// added for the lower bound of the backlog and removed for the upper one. None are removed if there is
    /// no upper bound.
    pub(super) fn decide(
        &mut self,
        setting: Setting<'_>,
        min_backlog: f64,
        max_backlog: Option<f64>,
    ) -> Decision {
        let demand = &self.demand;
        let size = setting.pool.size;
        let at_min_backlog = Forecast { demand, setting, backlog: min_backlog };
        let at_max_backlog = Forecast { backlog: max_backlog.unwrap_or(min_backlog), ..at_min_backlog };
        let is_stalled = min_backlog > 0.0 && setting.pace.is_some_and(|pace| pace.is_stalled);
        let sufficient_size = size_to_keep(at_max_backlog, min_backlog, max_backlog, is_stalled);
        // ANA-G6: the brake changes only if the whole range of the backlog calls for it.
        let brakes = if setting.is_braked {
            max_backlog.is_none() || !at_max_backlog.may_release()
        } else {
            at_min_backlog.must_brake()
        };
        let expected_wait = at_min_backlog.expected_wait();

        let must_grow =
            at_min_backlog.smallest_safe_size() > size || must_drain_backlog(at_min_backlog, expected_wait);
        let grown_size = at_min_backlog.sufficient_size(demand.slow_rate + at_min_backlog.lasting_rise());
        // ANA-G9: in a stall, the job duration is unknown, so every job gets a slot.
        let stall_minimum = if is_stalled { workers_for_all_jobs(at_min_backlog) } else { 0.0 };

        // The pool shrinks only to the largest size that it has recently needed.
        let shrunk_size =
            self.record_sufficient_size(setting, sufficient_size).max(size_with_free_slot(setting));
        let size = if must_grow {
            grown_size
        } else if is_worth_shrinking(setting, shrunk_size) {
            shrunk_size
        } else {
            size
        };
        Decision { size: size.max(stall_minimum), brakes, expected_wait }
    }

    /// Decides on one slot for each running or waiting job, for a pool whose finished jobs are not counted.
    /// Workers are added for `min_jobs` and removed for `max_jobs`. None are removed if `max_jobs` is `None`.
    pub(super) fn decide_without_counts(
        &mut self,
        setting: Setting<'_>,
        min_jobs: f64,
        max_jobs: Option<f64>,
    ) -> Decision {
        let workers = |jobs: f64| (jobs / setting.concurrency).ceil();
        // The pool shrinks only to the largest size that it has recently needed, and grows only for
        // `min_jobs`.
        let recently_needed =
            self.record_sufficient_size(setting, max_jobs.map_or(setting.pool.size, workers));
        let size = recently_needed.min(setting.pool.size).max(workers(min_jobs));
        // No wait can be predicted, so the brake is never engaged, and is released once every job has a ready slot.
        let brakes = setting.is_braked && max_jobs.is_none_or(|jobs| workers(jobs) > setting.pool.ready());
        Decision { size, brakes, expected_wait: 0.0 }
    }

    /// Records that `size` workers suffice now, and returns the largest size that was needed recently, which
    /// delays shrinking (ANA-G5).
    fn record_sufficient_size(&mut self, setting: Setting<'_>, size: f64) -> f64 {
        let Setting { now, startup, pool, .. } = setting;
        // A pool that has changed often keeps its workers for longer.
        let churn = pool.recent_changes / CHANGES_THAT_DOUBLE_KEEP;
        let churn_factor = 1.0 + churn * churn * churn * churn;
        let keep_seconds = (KEEP * startup.max(self.demand.interval) * churn_factor).min(MAX_KEEP);
        // The queue is a sliding maximum: its sizes fall from front to back.
        self.sufficient.retain(|(at, earlier)| *earlier > size && at + keep_seconds >= now);
        let is_full = self.sufficient.len() >= MAX_KEPT_SIZES;
        // Extending the life of the last, larger size errs on the side of keeping workers.
        if is_full && let Some((newest_at, _)) = self.sufficient.back_mut() {
            *newest_at = now;
        } else {
            self.sufficient.push_back((now, size));
        }
        self.sufficient.front().map_or(size, |(_, largest)| *largest)
    }
}

/// Returns whether workers must be added for a backlog that does not go away and makes jobs wait for more than
/// half of the allowed time. `low` is the forecast for the smallest possible backlog.
fn must_drain_backlog(low: Forecast<'_>, expected_wait: f64) -> bool {
    let Setting { wait, pool, .. } = low.setting;
    let has_slow_backlog = low.has_standing_backlog() && expected_wait > wait / 2.0;
    // A pool that changes often would keep the added workers for long.
    let changes_rarely = pool.recent_changes < CHANGES_THAT_DOUBLE_KEEP;
    has_slow_backlog && changes_rarely && low.sufficient_size(low.lasting_rate()) > pool.size
}

/// Returns the size that has one more slot than the running jobs use, or zero if none are known to run
/// (ANA-G9).
fn size_with_free_slot(setting: Setting<'_>) -> f64 {
    let running = setting.pace.map_or(0.0, |pace| pace.known_running);
    if running >= MIN_RUNNING_JOBS { ((running.round() + 1.0) / setting.concurrency).ceil() } else { 0.0 }
}

/// Returns whether the decrease to `shrunk_size` is large enough. Small ones are skipped, above all just after
/// a change, to keep the number of changes low.
fn is_worth_shrinking(setting: Setting<'_>, shrunk_size: f64) -> bool {
    let unchanged_for = setting.now - setting.pool.changed_at;
    let min_decrease_fraction = BAND / (1.0 + unchanged_for / (BAND_MEMORY * setting.wait));
    shrunk_size < setting.pool.size * (1.0 - min_decrease_fraction)
}

/// Returns the size below which the pool must not shrink in this window. `forecast` is that for the
/// largest known backlog. `max_backlog` is `None` if the backlog has no upper bound.
fn size_to_keep(forecast: Forecast<'_>, min_backlog: f64, max_backlog: Option<f64>, is_stalled: bool) -> f64 {
    let Forecast { demand, setting, .. } = forecast;
    let size = setting.pool.size;
    let mut sufficient = size_for_lasting_load(forecast);
    if demand.duration() > forecast.reaction_time() {
        // Removing a worker with a long job would save nothing, or would kill the job.
        sufficient = sufficient.max((demand.running / setting.concurrency).ceil());
    }
    if is_stalled {
        sufficient = sufficient.max(workers_for_all_jobs(forecast));
    }
    let uses_rules_4 = setting.pace.is_some();
    let do_jobs_fail_to_start = min_backlog > 0.0 && demand.running < MIN_RUNNING_JOBS;
    if uses_rules_4 && do_jobs_fail_to_start {
        // Jobs wait, but almost none run. The forecast assumes that idle workers start them at once, and
        // would conclude that fewer workers suffice. That is not happening, so keep a slot for each job, up
        // to the current size.
        sufficient = sufficient.max(workers_for_all_jobs(forecast).min(size));
    }
    if max_backlog.is_none() || is_load_unmeasured(forecast) {
        // Nothing shows that fewer workers suffice.
        sufficient = sufficient.max(size);
    }
    sufficient
}

/// Returns the size that the lasting arrival rate needs, or zero if the pool is unused. `high` is the
/// forecast for the largest known backlog.
fn size_for_lasting_load(high: Forecast<'_>) -> f64 {
    let has_no_jobs = high.backlog == 0.0 && high.demand.running < MIN_RUNNING_JOBS;
    if has_no_jobs && high.load(high.demand.fast_rate) < NEGLIGIBLE_LOAD {
        return 0.0; // The margin for the variance would otherwise keep a worker for hours.
    }
    high.sufficient_size(high.lasting_rate())
}

/// Returns whether the arrivals have been measured for less than a worker's start-up time, or there are jobs
/// whose duration is not known yet.
fn is_load_unmeasured(forecast: Forecast<'_>) -> bool {
    let Forecast { demand, setting, backlog } = forecast;
    let is_idle = demand.fast_rate == 0.0 && backlog == 0.0;
    demand.measured < setting.startup || (!demand.has_duration() && !is_idle)
}

/// Returns the size that gives a slot to every running and waiting job (ANA-G9).
fn workers_for_all_jobs(forecast: Forecast<'_>) -> f64 {
    let jobs = forecast.demand.running.round() + forecast.backlog;
    (jobs / forecast.setting.concurrency).ceil()
}
