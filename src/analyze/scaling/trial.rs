//! Tries half of a pool's workers before it steps back further (rule ANA-L4, since rules version 4).
//!
//! A crowded database and jobs that have become longer give the same measurements at one size. They differ at a
//! smaller size: only the long jobs then finish at a lower rate.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    period::{JUDGED_GROWTH, MIN_GAIN, MIN_JOBS, NOISE, Period, Verdict},
    pool::Pool,
};

/// The time after which a trial without a verdict ends, in the times that one measurement takes.
const MAX_MEASUREMENTS: f64 = 4.0;

/// A first comparison in which more workers did not help.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Suspicion {
    /// The largest size until a second comparison.
    pub(super) size: f64,
    /// The measurement from before the workers were added.
    pub(super) before: Period,
    /// The time at which the pool may grow again if no second comparison was possible.
    pub(super) expires_at: f64,
}

/// A test of a suspected bottleneck, during which the pool is limited to half of its size.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Trial {
    pub(super) suspicion: Suspicion,
    /// The measurement at the full size.
    pub(super) crowded: Period,
    /// Whether an earlier trial showed no bottleneck.
    pub(super) is_last: bool,
}

impl Trial {
    /// Starts a trial at half of the pool's size, but with at least one worker to measure. The pool has until
    /// `shrunk_by` to reach that size.
    pub(super) fn new(before: Period, crowded: Period, shrunk_by: f64, pool: &Pool) -> Self {
        let size = (pool.size / 2.0).ceil().max(1.0);
        let expires_at = shrunk_by + MAX_MEASUREMENTS * crowded.seconds_to_measure(size);
        Self { suspicion: Suspicion { size, before, expires_at }, crowded, is_last: false }
    }

    /// Returns the time at which the removed workers have finished their jobs.
    pub(super) fn drained_at(self, pool: &Pool) -> f64 {
        pool.changed_at + self.crowded.duration()
    }

    /// Compares `period`, measured with half of the workers, with `crowded`, measured at the full size.
    /// Returns whether the removed workers had helped, or `None` if `period` does not show it yet.
    pub(super) fn verdict(self, period: Period) -> Option<Verdict> {
        let growth = self.crowded.workers / period.workers.max(1.0);
        // Jobs that started together also end together, so a shorter period may miss all of them.
        let is_too_short = period.seconds < self.crowded.duration() || period.jobs < MIN_JOBS;
        if growth < JUDGED_GROWTH || is_too_short {
            return None;
        }
        // `gain` and `deviation` compare the full size against the half size. Either verdict needs a
        // difference that is larger than noise.
        if period.gain(self.crowded, growth) >= MIN_GAIN {
            let same_throughput = 1.0;
            let was_clearly_faster = period.deviation(self.crowded, same_throughput) >= NOISE;
            was_clearly_faster.then_some(Verdict::Helped)
        } else {
            let was_clearly_sublinear = period.deviation(self.crowded, growth) <= -NOISE;
            was_clearly_sublinear.then_some(Verdict::DidNotHelp)
        }
    }
}
