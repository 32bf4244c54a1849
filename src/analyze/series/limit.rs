//! Predicts when a series will reach a limit at its current rate, as in "full in four hours". The rate is the
//! slope of a least-squares line through the recent samples. Invariant: nothing is predicted for a falling
//! series, or if the line fits no better than chance.
//!
//! - **LIMIT-1** Level and slope come from a weighted line through the samples. A sample's weight decays by
//!   1% with every later sample. The fit uses the samples' timestamps, so uneven spacing does not matter.
//! - **LIMIT-2** A trend counts only if the line explains at least half of the variance.
//! - **LIMIT-3** The strength is the warning horizon divided by the time until the limit is reached. A level
//!   past the limit has the maximum strength.
//! - **LIMIT-4** The first [`WARM_UP_SAMPLES`] samples only train the detector.
//! - **LIMIT-5** `since` is the time of the first finding in a run of consecutive findings.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Anomaly, Explanation},
    sample::{
        DetectorVerdict, FINDING_THRESHOLD, SeriesSample, duration_to_seconds, has_plausible_magnitude,
        is_plausible_non_negative,
    },
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The factor by which a sample's weight decays with each later sample.
const WEIGHT_DECAY: f64 = 0.99;
/// The number of initial samples that train the detector without producing findings.
pub(super) const WARM_UP_SAMPLES: u64 = 60;
/// The default for how far in advance the detector warns that a series will reach a limit. It leaves an
/// operator enough time to respond.
pub const DEFAULT_HORIZON: Millis = Millis::from_secs(4 * 60 * 60);
/// The strength of a level that has reached the limit.
const MAX_STRENGTH: f64 = 1e12;

/// The detector for a trend towards a limit, and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct LimitForecast {
    limit: f64,
    within_hours: f64,
    last_sample_at: Option<UnixMillis>,
    samples: u64,
    sums: RegressionSums,
    found_since: Option<UnixMillis>,
}

/// The weighted sums for the least-squares fit. `t` is the time in hours, zero at the newest sample and
/// negative before it. `v` is the value relative to the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct RegressionSums {
    w: f64,
    t: f64,
    v: f64,
    tt: f64,
    tv: f64,
    vv: f64,
}

impl LimitForecast {
    /// Creates a detector that reports when a rising series will reach `limit` within `within`.
    #[must_use]
    pub fn new(limit: Quantity, within: Millis) -> Self {
        Self::from_floats(limit.to_f64(), duration_to_seconds(within) / 3600.0)
    }

    fn from_floats(limit: f64, within_hours: f64) -> Self {
        Self {
            limit,
            within_hours,
            last_sample_at: None,
            samples: 0,
            sums: RegressionSums::default(),
            found_since: None,
        }
    }

    /// Returns the number of samples that the detector has learned from.
    pub(super) const fn sample_count(&self) -> u64 {
        self.samples
    }

    /// Resets the detector to its initial state.
    pub(super) fn reset(&mut self) {
        *self = Self::from_floats(self.limit, self.within_hours);
    }

    /// Scores the next sample and learns from it.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let value = sample.value.to_f64();
        let elapsed_hours =
            self.last_sample_at.map_or(0.0, |last| duration_to_seconds(sample.at.since(last)) / 3600.0);
        self.last_sample_at = Some(sample.at);
        self.samples = self.samples.saturating_add(1);
        self.sums.advance_time(elapsed_hours);
        // The line is fitted to the values relative to the limit, so it reaches the limit where it crosses
        // zero.
        self.sums.add(value - self.limit);
        // LIMIT-4: the first samples only train the detector.
        if self.samples <= WARM_UP_SAMPLES {
            return DetectorVerdict::QUIET;
        }
        // There is no rising trend, so any run of findings ends.
        let Some((relative_level, hours)) = self.time_to_limit(value) else {
            self.found_since = None;
            return DetectorVerdict::QUIET;
        };
        let since = self.found_since.unwrap_or(sample.at);
        // LIMIT-3: a level past the limit has the maximum strength.
        let strength = if hours > 0.0 { (self.within_hours / hours).min(MAX_STRENGTH) } else { MAX_STRENGTH };
        let seen = Anomaly::Near {
            level: self.limit + relative_level,
            limit: self.limit,
            hours,
            within_hours: self.within_hours,
        };
        let verdict = DetectorVerdict::new(strength, Explanation { seen, since });
        // LIMIT-5: consecutive findings keep the time of the first one.
        self.found_since = (verdict.score >= FINDING_THRESHOLD).then_some(since);
        verdict
    }

    /// Handles missed samples by giving the next finding a new start time, because the series may have fallen
    /// in the meantime.
    pub(super) const fn handle_gap(&mut self) {
        self.found_since = None;
    }

    pub(super) fn is_valid(&self) -> bool {
        let Self { limit, within_hours, last_sample_at: _, samples: _, sums, found_since: _ } = self;
        let RegressionSums { w, t, v, tt, tv, vv } = *sums;
        has_plausible_magnitude(*limit)
            && is_plausible_non_negative(*within_hours)
            && is_plausible_non_negative(w)
            && [t, v, tt, tv, vv].into_iter().all(has_plausible_magnitude)
    }

    /// Returns the level relative to the limit and the hours until the limit is reached, or `None` if there
    /// is no rising trend.
    fn time_to_limit(&self, value: f64) -> Option<(f64, f64)> {
        if value >= self.limit {
            return Some((value - self.limit, 0.0));
        }
        let line = self.sums.rising_trend()?;
        let hours = if line.level >= 0.0 { 0.0 } else { -line.level / line.slope };
        Some((line.level, hours))
    }
}

/// A rising line: its current value relative to the limit, and its slope per hour.
struct RisingTrend {
    level: f64,
    slope: f64,
}

impl RegressionSums {
    /// Moves the time origin forward by `elapsed_hours` hours and decays the weights (LIMIT-1).
    ///
    /// The fields are weighted sums over the samples: `w` of the weights, `t` of the times, `v` of the
    /// values, and `tt`, `tv` and `vv` of their products. Each time in them is reduced by `elapsed_hours`.
    fn advance_time(&mut self, elapsed_hours: f64) {
        let Self { w, t, v, tt, tv, vv } = *self;
        *self = Self {
            w: WEIGHT_DECAY * w,
            t: WEIGHT_DECAY * (t - elapsed_hours * w),
            v: WEIGHT_DECAY * v,
            tt: WEIGHT_DECAY * (tt - 2.0 * elapsed_hours * t + elapsed_hours * elapsed_hours * w),
            tv: WEIGHT_DECAY * (tv - elapsed_hours * v),
            vv: WEIGHT_DECAY * vv,
        };
    }

    fn add(&mut self, value: f64) {
        self.w += 1.0;
        self.v += value;
        self.vv += value * value;
    }

    /// Returns the current value and the slope per hour of the least-squares line, if that line rises and
    /// fits the samples well enough (LIMIT-2).
    ///
    /// The fields are weighted sums over the samples: `w` of the weights, `t` of the times, `v` of the
    /// values, and `tt`, `tv` and `vv` of their products.
    fn rising_trend(&self) -> Option<RisingTrend> {
        let time_variance = self.tt - self.t * self.t / self.w;
        let value_variance = self.vv - self.v * self.v / self.w;
        let covariance = self.tv - self.t * self.v / self.w;
        let is_flat_or_falling = time_variance <= 0.0 || value_variance <= 0.0 || covariance <= 0.0;
        // The line must explain at least half of the variance (R squared of 0.5).
        let fits_poorly = covariance * covariance < 0.5 * time_variance * value_variance;
        if is_flat_or_falling || fits_poorly {
            return None;
        }
        let slope = covariance / time_variance;
        (slope > 0.0).then(|| RisingTrend { level: (self.v - slope * self.t) / self.w, slope })
    }
}
