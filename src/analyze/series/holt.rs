//! Holt's method: predicts the next value from level and trend, and reports a value whose prediction error is
//! far larger than usual. It does not model seasonality: a slow season is tracked as a trend, and a fast one
//! increases the usual error. Invariant: one value changes the usual error by a bounded factor, however
//! extreme it is.
//!
//! - **HOLT-1** The prediction is level + trend. The level is smoothed with the factor [`LEVEL_SMOOTHING`],
//!   and the trend follows the change in level with the factor [`TREND_SMOOTHING`] (Holt 1957).
//! - **HOLT-2** The usual error is the mean absolute error, with each error capped at [`MAX_ERROR_RATIO`]
//!   times the usual error so far (a Huber mean). After [`WARM_UP_SAMPLES`] samples it is 0 only if all
//!   errors were 0.
//! - **HOLT-3** The strength is the error divided by the larger of [`ERROR_THRESHOLD_FACTOR`] times the usual
//!   error and [`PEAK_THRESHOLD_FACTOR`] times the largest error so far. The largest error decays with a
//!   half-life of about 3,500 samples. This keeps a recent pattern, such as the start of a weekend, from
//!   being reported again. The usual error is at least a millionth of the value.
//! - **HOLT-4** Level and trend are updated with the error capped as in HOLT-2, so that one spike has little
//!   lasting effect.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Anomaly, Explanation},
    sample::{
        DetectorVerdict, SeriesSample, count_to_f64, has_plausible_magnitude, is_plausible_non_negative,
    },
};

/// The exponential smoothing factor for the series' estimated level, in Holt's method.
const LEVEL_SMOOTHING: f64 = 0.2;
/// The exponential smoothing factor for the series' estimated trend, in Holt's method.
const TREND_SMOOTHING: f64 = 0.02;
/// The smoothing factor for the usual (mean absolute) prediction error.
const ERROR_SMOOTHING: f64 = 0.01;
/// The cap on a single prediction error, as a multiple of the usual (mean absolute) prediction error.
const MAX_ERROR_RATIO: f64 = 4.0;
/// The threshold for a finding, as a multiple of the usual (mean absolute) prediction error. Normally
/// distributed noise exceeds it less than once in a million samples.
const ERROR_THRESHOLD_FACTOR: f64 = 7.0;
/// The threshold for a finding, as a multiple of the largest recent prediction error.
const PEAK_THRESHOLD_FACTOR: f64 = 1.5;
/// The per-sample decay factor for the largest recent prediction error.
const PEAK_DECAY: f64 = 0.9998;
/// The number of initial samples that train the detector without producing findings.
const WARM_UP_SAMPLES: u64 = 200;

/// The Holt detector and its state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Holt {
    level: f64,
    trend: f64,
    usual_error: f64,
    largest_error: f64,
    samples: u64,
}

impl Holt {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self { level: 0.0, trend: 0.0, usual_error: 0.0, largest_error: 0.0, samples: 0 }
    }

    /// Scores the next sample and learns from it.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let value = sample.value.to_f64();
        self.samples = self.samples.saturating_add(1);
        // The first sample has no prediction, and only sets the level.
        if self.samples == 1 {
            self.level = value;
            return DetectorVerdict::QUIET;
        }
        // HOLT-1: the prediction extends the level by the trend.
        let predicted = self.level + self.trend;
        let error = value - predicted;
        // HOLT-3: the usual error is at least a millionth of the value.
        let floor = 1e-6 * (predicted.abs() + 1e-3);
        let usual = self.usual_error.max(floor);
        let is_warmed_up = self.samples > WARM_UP_SAMPLES;
        // HOLT-4: cap the error, so that one spike has little lasting effect.
        let max_error = if is_warmed_up { MAX_ERROR_RATIO * usual } else { f64::MAX };
        self.update(predicted, error.clamp(-max_error, max_error));
        let largest_recent_error = self.largest_error * PEAK_DECAY;
        self.largest_error = largest_recent_error.max(error.abs());
        if !is_warmed_up {
            return DetectorVerdict::QUIET;
        }
        // HOLT-3: the error must also exceed the largest recent one, so that a pattern is not reported again.
        let strength =
            error.abs() / (ERROR_THRESHOLD_FACTOR * usual).max(PEAK_THRESHOLD_FACTOR * largest_recent_error);
        DetectorVerdict::new(
            strength,
            Explanation { seen: Anomaly::Surprise { value, predicted, usual }, since: sample.at },
        )
    }

    pub(super) fn is_valid(&self) -> bool {
        let Self { level, trend, usual_error, largest_error, samples: _ } = *self;
        has_plausible_magnitude(level)
            && has_plausible_magnitude(trend)
            && is_plausible_non_negative(usual_error)
            && is_plausible_non_negative(largest_error)
    }

    fn update(&mut self, predicted: f64, error: f64) {
        let level = predicted + LEVEL_SMOOTHING * error;
        self.trend += TREND_SMOOTHING * (level - self.level - self.trend);
        self.level = level;
        // HOLT-2. Use a plain mean at first, so that the first errors do not dominate.
        let weight = (1.0 / count_to_f64(self.samples)).max(ERROR_SMOOTHING);
        self.usual_error += weight * (error.abs() - self.usual_error);
    }
}
