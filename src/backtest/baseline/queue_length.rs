//! The queue-length baseline, modelled on KEDA, and the search for its best target (BACKTEST-B4).

use super::{BaselineResult, BaselineScenario, ScalingRule, Stabilizer, TOLERANCE_DIVISOR};
use crate::queue::QueuePlant;

/// The largest number of waiting jobs per worker that is tried.
const MAX_JOBS_PER_WORKER: u64 = 1_000_000;
/// The number of targets in a row with more violations than the best one, after which no larger one is tried.
const MAX_WORSE_TARGETS: u32 = 3;

struct QueueLengthRule {
    jobs_per_worker: u64,
    stabilizer: Stabilizer,
}

impl ScalingRule for QueueLengthRule {
    fn workers(&mut self, now_ms: u64, queue: &QueuePlant) -> u32 {
        let current = self.stabilizer.current;
        if !self.stabilizer.is_due(now_ms) {
            return current;
        }
        let aim = self.jobs_per_worker * u64::from(current);
        let is_near = queue.depth().abs_diff(aim) * TOLERANCE_DIVISOR <= aim;
        let wanted = u32::try_from(queue.depth().div_ceil(self.jobs_per_worker)).unwrap_or(u32::MAX);
        self.stabilizer.apply(now_ms, if is_near { current } else { wanted })
    }
}

impl BaselineScenario {
    /// Finds the number of waiting jobs per worker with which the queue-length rule has the fewest violations,
    /// and among those the lowest cost. The pool starts with `initial` workers and stays within `bounds`.
    #[must_use]
    pub fn tune_queue_length_rule(&self, initial: u32, bounds: (u32, u32)) -> (u64, BaselineResult) {
        let measure = |jobs_per_worker| {
            let stabilizer = Stabilizer::new(initial, bounds);
            (jobs_per_worker, self.measure(initial, &mut QueueLengthRule { jobs_per_worker, stabilizer }))
        };
        let rank = |(_, it): &(u64, BaselineResult)| {
            (!it.is_done, it.account.violation_minutes, it.account.worker_ms)
        };
        let (mut best, mut target, mut worse) = (measure(1), 2, 0);
        while worse < MAX_WORSE_TARGETS && target <= MAX_JOBS_PER_WORKER {
            let next = measure(target);
            worse = if rank(&next).1 > rank(&best).1 || rank(&next) == rank(&best) { worse + 1 } else { 0 };
            (best, target) = (std::cmp::min_by_key(best, next, rank), target + target.div_ceil(3));
        }
        let stride = usize::try_from(best.0.div_ceil(32)).unwrap_or(1);
        let nearby = ((best.0 * 3).div_ceil(4)..=best.0 * 4 / 3).step_by(stride).map(measure);
        nearby.fold(best, |best, next| std::cmp::min_by_key(best, next, rank))
    }
}
