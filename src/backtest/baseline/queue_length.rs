//! The queue-length baseline, modelled on KEDA, and the search for its best settings (BACKTEST-B4).

use std::collections::BTreeMap;

use super::{
    BaselineResult, BaselineScenario, SCALE_DOWN_STABILIZATION_MS, ScalingRule, Stabilizer, TOLERANCE_DIVISOR,
};
use crate::queue::QueuePlant;
use quorate_types::Millis;

/// The times of the rule's first tick. A load that follows a timer favours some of them.
const PHASES_MS: [u64; 3] = [5_000, 10_000, 15_000];
/// The targets that are tried first, in hundredths of a job per worker.
const TARGETS: [u64; 14] = [30, 50, 70, 85, 100, 125, 150, 200, 300, 500, 800, 1_200, 2_000, 3_000];
/// The largest target that is tried, in the same unit.
const MAX_TARGET: u64 = 100_000_000;
/// The changes of the best target that are tried next, in percent.
const TARGET_CHANGES: [u64; 4] = [80, 90, 110, 125];
const SCALE_DOWN_WINDOWS_S: [u64; 6] = [0, 60, 120, 300, 600, 1_800];
/// The minimum sizes that are tried, in percent of the mean load.
const MINIMUM_PERCENTS: [u32; 4] = [25, 50, 75, 100];
/// The number of times that each setting is tuned in turn.
const ROUNDS: usize = 2;

/// Returns [`TARGETS`], followed by targets that each are 1.5 times the previous one, up to [`MAX_TARGET`].
fn candidate_targets() -> impl Iterator<Item = u64> {
    let larger = std::iter::successors(TARGETS.last().copied(), |target| Some(target * 3 / 2)).skip(1);
    TARGETS.into_iter().chain(larger).take_while(|target| *target <= MAX_TARGET)
}

/// The settings of the queue-length rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueLengthSettings {
    /// The number of waiting and running jobs for each worker, in hundredths.
    pub target_hundredths: u64,
    pub scale_down_window: Millis,
    pub min: u32,
}

struct QueueLengthRule {
    target_hundredths: u64,
    stabilizer: Stabilizer,
}

impl ScalingRule for QueueLengthRule {
    /// Sizes the pool so that each worker has the configured number of waiting and running jobs.
    fn workers(&mut self, now_ms: u64, queue: &QueuePlant) -> u32 {
        let current = self.stabilizer.current;
        if !self.stabilizer.is_due(now_ms) {
            return current;
        }
        // The jobs are counted in hundredths, like `target_hundredths`. Within the tolerance, the size stays.
        let jobs = 100 * (queue.depth() + queue.running_jobs());
        let jobs_at_target = self.target_hundredths * u64::from(current);
        let is_near = jobs.abs_diff(jobs_at_target) * TOLERANCE_DIVISOR <= jobs_at_target;
        let wanted = u32::try_from(jobs.div_ceil(self.target_hundredths)).unwrap_or(u32::MAX);
        self.stabilizer.apply(now_ms, if is_near { current } else { wanted })
    }
}

/// Searches in hindsight for the settings with the fewest violations, and among those the lowest cost.
#[derive(Debug)]
pub struct QueueLengthSearch<'a> {
    scenario: &'a BaselineScenario,
    initial: u32,
    bounds: (u32, u32),
    /// The median result over the phases, for the settings tried so far.
    results: BTreeMap<QueueLengthSettings, BaselineResult>,
}

impl<'a> QueueLengthSearch<'a> {
    /// Creates a search for a pool that starts with `initial` workers and stays within `bounds`.
    #[must_use]
    pub const fn new(scenario: &'a BaselineScenario, initial: u32, bounds: (u32, u32)) -> Self {
        Self { scenario, initial, bounds, results: BTreeMap::new() }
    }

    /// Searches for the best target of jobs per worker, from small to large. The scale-down window and the
    /// minimum size keep their defaults. Returns the best settings and their result.
    pub fn tune_target(&mut self) -> (QueueLengthSettings, BaselineResult) {
        const MAX_MISSES_IN_A_ROW: u32 = 2;
        const ONE_JOB_PER_WORKER: u64 = 100;
        let scale_down_window = Millis::new(SCALE_DOWN_STABILIZATION_MS);
        let (min, _max) = self.bounds;
        let mut best = QueueLengthSettings { target_hundredths: TARGETS[0], scale_down_window, min };
        // A miss is a target that causes more violations than the best one, or changes nothing.
        let mut misses_in_a_row = 0;
        for target_hundredths in candidate_targets() {
            let next = QueueLengthSettings { target_hundredths, ..best };
            let next_result = self.measure(next);
            let best_result = self.measure(best);
            let is_worse = next_result.account.violation_minutes > best_result.account.violation_minutes;
            let has_no_effect = next != best && next_result == best_result;
            misses_in_a_row = if is_worse || has_no_effect { misses_in_a_row + 1 } else { 0 };
            best = self.best_of(best, [next]);
            // Larger targets would only delay jobs further, or leave the pool at its minimum. Those up to one
            // job per worker are always tried.
            if misses_in_a_row >= MAX_MISSES_IN_A_ROW && target_hundredths > ONE_JOB_PER_WORKER {
                break;
            }
        }
        best = self.refine_target(best);
        (best, self.measure(best))
    }

    /// Tunes the scale-down window, the minimum size and the target of jobs per worker in turn. Returns the
    /// best settings and their result.
    pub fn tune_all(&mut self) -> (QueueLengthSettings, BaselineResult) {
        let (mut best, _result) = self.tune_target();
        let (lowest, highest) = self.bounds;
        // The candidates for the minimum size are percentages of the workers that the load needs on average.
        let load = self.scenario.mean_workers();
        let minimums =
            MINIMUM_PERCENTS.map(|percent| (load.saturating_mul(percent) / 100).clamp(lowest, highest));
        for _ in 0..ROUNDS {
            let windows = SCALE_DOWN_WINDOWS_S.map(Millis::from_secs);
            best = self.best_of(
                best,
                windows.map(|scale_down_window| QueueLengthSettings { scale_down_window, ..best }),
            );
            best = self.best_of(best, minimums.map(|min| QueueLengthSettings { min, ..best }));
            best = self.refine_target(best);
        }
        (best, self.measure(best))
    }

    /// Varies the number of jobs per worker by each of [`TARGET_CHANGES`], until no variation is better.
    fn refine_target(&mut self, mut best: QueueLengthSettings) -> QueueLengthSettings {
        loop {
            let targets =
                TARGET_CHANGES.map(|percent| (best.target_hundredths * percent / 100).clamp(1, MAX_TARGET));
            let next = self.best_of(
                best,
                targets.map(|target_hundredths| QueueLengthSettings { target_hundredths, ..best }),
            );
            if next == best {
                return best;
            }
            best = next;
        }
    }

    /// Returns the best settings, and `first` if no others are better.
    fn best_of(
        &mut self,
        first: QueueLengthSettings,
        others: impl IntoIterator<Item = QueueLengthSettings>,
    ) -> QueueLengthSettings {
        std::iter::once(first)
            .chain(others)
            .min_by_key(|settings| rank(&self.measure(*settings)))
            .unwrap_or(first)
    }

    /// Returns the scenario's result with these settings, from the cache if it has one. The result depends on
    /// when the autoscaler first runs, so this runs the scenario for each time in [`PHASES_MS`] and takes the
    /// median.
    fn measure(&mut self, settings: QueueLengthSettings) -> BaselineResult {
        // The minimum size is one of the tuned settings, so only the maximum comes from the bounds.
        let (_min, max) = self.bounds;
        let run_with_first_tick_at = |first_tick_ms| {
            let default = Stabilizer::new(self.initial, (settings.min, max));
            let stabilizer = Stabilizer {
                next_ms: first_tick_ms,
                window_ms: settings.scale_down_window.as_millis(),
                ..default
            };
            let mut rule = QueueLengthRule { target_hundredths: settings.target_hundredths, stabilizer };
            self.scenario.measure(self.initial, &mut rule)
        };
        *self.results.entry(settings).or_insert_with(|| {
            let mut results = PHASES_MS.map(run_with_first_tick_at);
            results.sort_by_key(rank);
            results[results.len() / 2]
        })
    }
}

const fn rank(result: &BaselineResult) -> (bool, u64, u64) {
    (!result.is_done, result.account.violation_minutes, result.account.worker_ms)
}
