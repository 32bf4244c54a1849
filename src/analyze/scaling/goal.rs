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

#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Decision {
    pub(super) size: f64,
    pub(super) brakes: bool,
    /// The wait that jobs can expect at full quality with the workers that are ready.
    pub(super) expected_wait: f64,
}

#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct GoalController {
    pub(super) demand: Demand,
    /// The times and values of the recent sizes that would have been enough, without those that a later and
    /// larger one makes irrelevant.
    sufficient: VecDeque<(f64, f64)>,
}

impl GoalController {
    /// Decides the pool's size and the brake for a backlog between `least` and `most`. Workers are added for
    /// the lower bound and removed for the upper one, and none are removed if there is no upper one.
    pub(super) fn decide(&mut self, setting: Setting<'_>, least: f64, most: Option<f64>) -> Decision {
        let demand = &self.demand;
        let size = setting.pool.size;
        let low = Forecast { demand, setting, backlog: least };
        let high = Forecast { backlog: most.unwrap_or(least), ..low };
        let is_stalled = least > 0.0 && setting.pace.is_some_and(|pace| pace.is_stalled);
        let sufficient = size_to_keep(high, least, most, is_stalled);
        // ANA-G6: the brake changes only if the whole range of the backlog calls for it.
        let brakes = if setting.is_braked { most.is_none() || !high.may_release() } else { low.must_brake() };
        let expected_wait = low.expected_wait();

        let is_short = low.smallest_safe_size() > size;
        // A pool that changes often keeps its workers for long, so adding some would be costly.
        let must_drain = low.has_standing_backlog()
            && expected_wait > setting.wait / 2.0
            && setting.pool.recent_changes < CHANGES_THAT_DOUBLE_KEEP
            && low.sufficient_size(low.lasting_rate()) > size;
        let grown = low.sufficient_size(demand.slow_rate + low.lasting_rise());
        // ANA-G9: in a stall, the job duration is unknown, so every job gets a slot.
        let stall_minimum = if is_stalled { workers_for_all_jobs(low) } else { 0.0 };

        // ANA-G9: a pool with running jobs does not shrink below one more slot than they use.
        let running = setting.pace.map_or(0.0, |pace| pace.known_running);
        let with_free_slot =
            if running >= 0.5 { ((running.round() + 1.0) / setting.concurrency).ceil() } else { 0.0 };
        let kept = self.keep(setting, sufficient).max(with_free_slot);
        // Small decreases are skipped, above all just after a change, to keep the number of changes low.
        let band = BAND / (1.0 + (setting.now - setting.pool.changed_at) / (BAND_MEMORY * setting.wait));
        let size = if is_short || must_drain {
            grown
        } else if kept < size * (1.0 - band) {
            kept
        } else {
            size
        };
        Decision { size: size.max(stall_minimum), brakes, expected_wait }
    }

    /// Asks for a slot for each running or waiting job. The bounds of their number are used as in [`Self::decide`].
    pub(super) fn decide_without_counts(
        &mut self,
        setting: Setting<'_>,
        least: f64,
        most: Option<f64>,
    ) -> Decision {
        let workers = |jobs: f64| (jobs / setting.concurrency).ceil();
        let kept = self.keep(setting, most.map_or(setting.pool.size, workers));
        let size = kept.min(setting.pool.size).max(workers(least));
        // No wait can be predicted, so the brake is never engaged, and is released once every job has a ready slot.
        let brakes = setting.is_braked && most.is_none_or(|jobs| workers(jobs) > setting.pool.ready());
        Decision { size, brakes, expected_wait: 0.0 }
    }

    /// Records a sufficient size, and returns the largest one that is recent enough to count (ANA-G5).
    fn keep(&mut self, setting: Setting<'_>, size: f64) -> f64 {
        let Setting { now, startup, pool, .. } = setting;
        // A pool that has changed often keeps its workers for longer.
        let churn = pool.recent_changes / CHANGES_THAT_DOUBLE_KEEP;
        let period =
            (KEEP * startup.max(self.demand.interval) * (1.0 + churn * churn * churn * churn)).min(MAX_KEEP);
        // The queue is a sliding maximum: its sizes fall from front to back.
        self.sufficient.retain(|(at, earlier)| *earlier > size && at + period >= now);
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

/// Returns the size below which the pool must not shrink in this window. `least` and `most` are the bounds of
/// the backlog, and `high` is the forecast for the larger one.
fn size_to_keep(high: Forecast<'_>, least: f64, most: Option<f64>, is_stalled: bool) -> f64 {
    let Forecast { demand, setting, .. } = high;
    let size = setting.pool.size;
    // Without a job for a long time, the margin for the variance would keep a worker for hours.
    let is_unused = high.load(demand.fast_rate) < 1e-6 && high.backlog == 0.0 && demand.running < 0.5;
    let mut sufficient = if is_unused { 0.0 } else { high.sufficient_size(high.lasting_rate()) };
    if demand.duration() > high.reaction_time() {
        // Removing a worker with a long job would save nothing, or would kill the job.
        sufficient = sufficient.max((demand.running / setting.concurrency).ceil());
    }
    if is_stalled {
        sufficient = sufficient.max(workers_for_all_jobs(high));
    }
    if least > 0.0 && setting.pace.is_some() && demand.running < 0.5 {
        // The forecast expects these jobs to start at once. As none does, it cannot show that fewer workers suffice.
        sufficient = sufficient.max(workers_for_all_jobs(high).min(size));
    }
    let is_idle = demand.fast_rate == 0.0 && high.backlog == 0.0;
    // Without an upper bound, enough history or a job duration, nothing shows that fewer workers suffice.
    let is_load_unknown =
        most.is_none() || demand.measured < setting.startup || (!demand.has_duration() && !is_idle);
    if is_load_unknown {
        sufficient = sufficient.max(size);
    }
    sufficient
}

/// Returns the size that gives a slot to every running and waiting job (ANA-G9).
fn workers_for_all_jobs(forecast: Forecast<'_>) -> f64 {
    let jobs = forecast.demand.running.round() + forecast.backlog;
    (jobs / forecast.setting.concurrency).ceil()
}
