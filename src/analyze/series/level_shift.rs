//! Detects a lasting change in level, using a two-sided CUSUM of clipped, scaled deviations. A single spike
//! is not a shift. Invariant: no value adds more than [`MAX_DEVIATION_RATIO`] to a sum, so a finding takes at
//! least [`CUSUM_THRESHOLD`] / [`MAX_DEVIATION_RATIO`] samples.
//!
//! - **SHIFT-1** The reference level and the usual deviation are plain means over the first
//!   [`WARM_UP_SAMPLES`] samples. After that they are moving averages over [`MOVING_AVERAGE_SAMPLES`]
//!   samples, updated only with clipped deviations. If the whole history fits a straight line, the reference
//!   level is that line's prediction, so a trend is not a shift.
//! - **SHIFT-2** The sums are S+ = max(0, S+ + z - [`CUSUM_SLACK`]), and likewise S- with -z (Page 1954),
//!   where z is the deviation divided by the usual deviation. The strength is the larger sum divided by
//!   [`CUSUM_THRESHOLD`].
//! - **SHIFT-3** A finding reports the previous level, the time at which its sum was last 0, and the mean
//!   since then. The reference level then restarts at that mean, and the sums restart at 0.
//! - **SHIFT-4** A shift to a level that the series has had [`VISITS_UNTIL_LEVEL_IS_NORMAL`] times before is
//!   not reported, because it is a daily cycle rather than an incident. The newest [`MAX_PAST_LEVELS`] levels
//!   are remembered.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Anomaly, Explanation},
    line::LinearTrend,
    sample::{
        DetectorVerdict, FINDING_THRESHOLD, MAX_COUNT, SeriesSample, count_to_f64, has_plausible_magnitude,
        is_plausible_non_negative,
    },
};
use quorate_types::UnixMillis;

/// The number of samples that train the detector without producing findings, both initially and after each
/// shift.
pub(super) const WARM_UP_SAMPLES: u64 = 300;
/// The length, in samples, of the moving average that gives the baseline level against which shifts are
/// detected.
const MOVING_AVERAGE_SAMPLES: f64 = 1000.0;
/// The cap on one sample's deviation from the baseline level, as a multiple of the series' typical deviation.
const MAX_DEVIATION_RATIO: f64 = 4.0;
/// The CUSUM slack parameter, in multiples of the series' typical deviation from its baseline level. Only
/// deviations larger than this increase a cumulative sum. Seasonality and noise stay below it on average.
const CUSUM_SLACK: f64 = 1.5;
/// The cumulative sum at which a finding is reported.
const CUSUM_THRESHOLD: f64 = 60.0;

/// The maximum number of earlier levels that are remembered.
const MAX_PAST_LEVELS: usize = 24;
/// The number of times that a series must have been at a level before a shift to that level is no longer
/// reported.
const VISITS_UNTIL_LEVEL_IS_NORMAL: usize = 3;
/// The maximum difference at which a new level of the series counts as equal to an earlier one, as a multiple
/// of the series' typical deviation.
const MATCH_TOLERANCE: f64 = 3.0;

/// The level shift detector and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct LevelShift {
    level: f64,
    line: LinearTrend,
    usual_deviation: f64,
    samples: u64,
    up: CumulativeSum,
    down: CumulativeSum,
    /// The earlier levels of the series, oldest first.
    past_levels: VecDeque<f64>,
}

/// One direction (upward or downward) of a two-sided CUSUM. It also stores the total and the number of the
/// sample values since its cumulative sum was last 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct CumulativeSum {
    sum: f64,
    value_total: f64,
    value_count: u64,
    since: Option<UnixMillis>,
}

impl Default for LevelShift {
    fn default() -> Self {
        Self::new()
    }
}

impl LevelShift {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        const EMPTY_SUM: CumulativeSum =
            CumulativeSum { sum: 0.0, value_total: 0.0, value_count: 0, since: None };
        let past_levels = VecDeque::new();
        Self {
            level: 0.0,
            line: LinearTrend::new(),
            usual_deviation: 0.0,
            samples: 0,
            up: EMPTY_SUM,
            down: EMPTY_SUM,
            past_levels,
        }
    }

    /// Returns the number of samples that the detector has learned from.
    pub(super) const fn sample_count(&self) -> u64 {
        self.samples
    }

    /// Scores the next sample with a two-sided CUSUM test, which sums the deviations from the series' level
    /// until they show a lasting shift. Then learns from the sample.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let value = sample.value.to_f64();
        self.samples = self.samples.saturating_add(1);
        // The first sample only sets the level.
        if self.samples == 1 {
            self.level = value;
            return DetectorVerdict::QUIET;
        }
        // If the history is linear, compare with its line, so that a trend is not a shift.
        let level = self.line.prediction().unwrap_or(self.level);
        self.line.push(value);
        if self.samples <= WARM_UP_SAMPLES {
            // SHIFT-1: use plain means during the warm-up.
            let deviation = value - level;
            let weight = 1.0 / count_to_f64(self.samples);
            self.level = level + weight * deviation;
            self.usual_deviation += weight * (deviation.abs() - self.usual_deviation);
            return DetectorVerdict::QUIET;
        }
        self.test_for_shift(sample.at, value, level)
    }

    /// Adds the deviation of `value` from `level` to the cumulative sums, and returns the verdict. After a
    /// shift, the detector restarts from the new level. Otherwise it learns from the value.
    fn test_for_shift(&mut self, at: UnixMillis, value: f64, level: f64) -> DetectorVerdict {
        let deviation = value - level;
        // The floor avoids a division by zero, and the clamp keeps one spike from counting as a shift.
        let usual_deviation = self.usual_deviation.max(1e-6 * (level.abs() + 1e-3));
        let scaled_deviation = (deviation / usual_deviation).clamp(-MAX_DEVIATION_RATIO, MAX_DEVIATION_RATIO);
        // SHIFT-2: one cumulative sum tracks upward shifts, and the other downward ones.
        self.up.push(scaled_deviation, at, value);
        self.down.push(-scaled_deviation, at, value);
        let larger_sum = if self.up.sum >= self.down.sum { self.up } else { self.down };
        let since = larger_sum.since.unwrap_or(at);
        let new_level = larger_sum.value_total / count_to_f64(larger_sum.value_count.max(1));
        let verdict = DetectorVerdict::new(
            larger_sum.sum / CUSUM_THRESHOLD,
            Explanation { seen: Anomaly::Shift { from: level, to: new_level }, since },
        );
        if verdict.score >= FINDING_THRESHOLD {
            // SHIFT-4: a level that the series has had several times is a daily cycle, not an incident.
            let earlier_visits = self.count_visits(new_level, usual_deviation);
            self.restart_after_shift(level, new_level, usual_deviation);
            if earlier_visits >= VISITS_UNTIL_LEVEL_IS_NORMAL {
                return DetectorVerdict::QUIET;
            }
        } else {
            // SHIFT-1: the moving averages learn only from clipped deviations.
            self.level = level + scaled_deviation * usual_deviation / MOVING_AVERAGE_SAMPLES;
            self.usual_deviation +=
                (scaled_deviation.abs() * usual_deviation - self.usual_deviation) / MOVING_AVERAGE_SAMPLES;
        }
        verdict
    }

    /// Returns how many of the series' past levels are close to `level`.
    fn count_visits(&self, level: f64, usual_deviation: f64) -> usize {
        let tolerance = MATCH_TOLERANCE * usual_deviation;
        self.past_levels.iter().filter(|past_level| (level - **past_level).abs() <= tolerance).count()
    }

    /// Remembers `old_level`, and starts over with `new_level` as the first sample (SHIFT-3).
    fn restart_after_shift(&mut self, old_level: f64, new_level: f64, usual_deviation: f64) {
        let mut past_levels = std::mem::take(&mut self.past_levels);
        past_levels.push_back(old_level);
        if past_levels.len() > MAX_PAST_LEVELS {
            past_levels.pop_front();
        }
        *self = Self { level: new_level, usual_deviation, samples: 1, past_levels, ..Self::new() };
    }

    /// Returns whether a decoded state is bounded in size and holds only numbers that real samples could
    /// produce.
    pub(super) fn is_valid(&self) -> bool {
        let Self { level, line, usual_deviation, samples, up, down, past_levels } = self;
        has_plausible_magnitude(*level)
            && line.is_valid()
            && is_plausible_non_negative(*usual_deviation)
            && *samples < MAX_COUNT
            && [up, down].into_iter().all(CumulativeSum::is_valid)
            && past_levels.len() <= MAX_PAST_LEVELS
            && past_levels.iter().copied().all(has_plausible_magnitude)
    }
}

impl CumulativeSum {
    fn is_valid(&self) -> bool {
        is_plausible_non_negative(self.sum)
            && has_plausible_magnitude(self.value_total)
            && self.value_count < MAX_COUNT
    }

    /// Adds a sample's deviation to the CUSUM sum, which restarts when it falls to zero. Also tracks the time
    /// and the values since that restart, which give the start and the new level of a shift.
    fn push(&mut self, scaled_deviation: f64, at: UnixMillis, value: f64) {
        let sum = self.sum + scaled_deviation - CUSUM_SLACK;
        if sum <= 0.0 {
            *self = Self::default();
            return;
        }
        self.sum = sum;
        self.value_total += value;
        self.value_count += 1;
        self.since = self.since.or(Some(at));
    }
}
