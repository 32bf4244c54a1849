//! What is normal for a pipeline, learned from its recent runs: its period, allowance and page limit.
//!
//! Invariant: one unusually long run does not change the allowance.

use serde::Serialize;

use crate::{DAY, HOUR, Run, Runs, Settings};
use quorate_types::{Millis, UnixMillis};

/// The number of due times, and of successes, that count as recent.
pub(crate) const RECENT: usize = 20;
/// The number of successes from which the allowance is learned. With fewer, the second longest says little.
const MIN_SUCCESSES: usize = 3;
/// The allowance as a multiple of the second longest success.
const ALLOWANCE_FACTOR: u64 = 4;

/// What is normal for one pipeline, as learned from its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Norms {
    /// The usual time between the due times of its automatic runs.
    #[serde(rename = "period_ms")]
    pub period: Millis,
    /// The clock's reading at which the pipeline is late.
    #[serde(rename = "allowance_ms")]
    pub allowance: Millis,
    /// The clock's reading at which the pipeline pages, unless it has a deadline.
    #[serde(rename = "page_limit_ms")]
    pub page_limit: Millis,
}

impl Norms {
    /// Learns the norms from `runs`. With too few successes, the allowance is one period, but at least an
    /// hour and at most a day.
    pub(crate) fn learn(runs: &Runs, settings: &Settings) -> Self {
        let period = learn_period(runs);
        let allowance = learn_allowance(runs).unwrap_or(period.clamp(HOUR, DAY));
        Self::within_minimums(period, allowance, settings)
    }

    /// Returns norms that are at least as strict as those of any history.
    pub(crate) fn strictest(settings: &Settings) -> Self {
        Self::within_minimums(Millis::new(1), Millis::ZERO, settings)
    }

    /// Applies the minimums in `settings`, and derives the page limit. That is the allowance plus one period,
    /// so that the next run has a chance to succeed before anyone is paged. The period counts as at most a
    /// day, so a weekly pipeline does not wait a week.
    fn within_minimums(period: Millis, allowance: Millis, settings: &Settings) -> Self {
        let allowance = allowance.max(settings.min_allowance);
        let next_chance = period.min(DAY).max(settings.min_period); // Term 9.
        Self { period, allowance, page_limit: allowance.plus(next_chance) }
    }
}

/// Returns the pipeline's period (term 3 in spec/pipelines.md): the median gap between the due times of its
/// `RECENT` newest automatic runs, or a day if there is no gap yet.
fn learn_period(runs: &Runs) -> Millis {
    let mut gaps = Vec::new();
    let mut newer: Option<UnixMillis> = None;
    for run in runs.automatic().rev() {
        // Runs that share a due time add no gap, so the period is never zero.
        if let Some(newer) = newer
            && newer > run.due
        {
            gaps.push(newer.since(run.due));
        }
        if gaps.len() == RECENT - 1 {
            break;
        }
        newer = Some(run.due);
    }
    gaps.sort_unstable();
    gaps.get(gaps.len() / 2).copied().unwrap_or(DAY)
}

/// Returns the allowance (term 8 in spec/pipelines.md), which is how long a run may take before it is late.
/// It is a multiple of the recent successes' own times, which leave out any wait for the run before. Returns
/// `None` if there are too few successes to learn it from.
///
/// For example, three runs are queued at 10:00 and run in turn for 10 minutes each. Each has an own time of
/// 10 minutes, although the last one ends 30 minutes after it was queued.
fn learn_allowance(runs: &Runs) -> Option<Millis> {
    // The extra success is only there to time the oldest recent one from.
    let newest_first: Vec<&Run> = runs.automatic_successes().rev().take(RECENT + 1).collect();
    if newest_first.len() < MIN_SUCCESSES {
        return None;
    }
    let mut own_times = Vec::new();
    let mut shortest_whole_run = Millis::MAX;
    for (index, run) in newest_first.iter().enumerate().take(RECENT) {
        let ended = run.succeeded_at()?;
        // Waiting for an earlier run is not this run's time. Otherwise each catch-up would stretch the allowance.
        let previous_end = newest_first.get(index + 1).and_then(|previous| previous.succeeded_at());
        own_times.push(ended.since(run.ready_since().max(previous_end.unwrap_or_default())));
        shortest_whole_run = shortest_whole_run.min(ended.since(run.ready_since()));
    }
    own_times.sort_unstable();
    // The longest is skipped, so that one outlier does not change the allowance.
    let second_longest = own_times[own_times.len() - 2];
    let from_own_times = second_longest.times(ALLOWANCE_FACTOR).min(DAY);
    // Runs that overlap have short own times, and runs that always take days exceed the cap of a day. So
    // allow at least twice the shortest time from a run's queueing to its end.
    let minimum = shortest_whole_run.times(2);
    Some(from_own_times.max(minimum))
}
