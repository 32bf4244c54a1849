//! The outlier detector: reports a value that is unusually far from the level of the series and is also
//! unusual for its time of day. Invariant: the detector does not learn from outliers, so it also reports the
//! next similar one.
//!
//! - **OUTLIER-1** The level is smoothed with the factor [`LEVEL_SMOOTHING`]. The first [`WARM_UP_SAMPLES`]
//!   samples only train the detector.
//! - **OUTLIER-2** The usual distance is the one that only one in [`TAIL_DIVISOR`] of the last
//!   [`MAX_DISTANCES`] distances from the level exceeds, on the wider side. It is at least
//!   [`MIN_FRACTION_OF_LARGEST`] times the largest distance, and is recomputed every
//!   [`RECOMPUTE_INTERVAL_SAMPLES`] samples. If all values were equal, it is a millionth of the level.
//! - **OUTLIER-3** The strength is the distance divided by [`DEVIATION_THRESHOLD_FACTOR`] times the usual
//!   distance. To ignore daily patterns, it is capped by the distance, in usual distances, to the values of
//!   the last [`HISTORY_DAYS`] days within an hour of the same time of day.
//! - **OUTLIER-4** The detector does not learn from outliers. After [`OUTLIERS_UNTIL_NEW_NORMAL`] consecutive
//!   outliers, it accepts the value as the new normal and restarts from there.
//! - **OUTLIER-5** Frequent outliers are not reported: a finding needs [`DEVIATION_THRESHOLD_FACTOR`] times
//!   the distance of the [`FREQUENT_FINDING_COUNT`]th largest recent finding. These distances decay with a
//!   half-life of about 3,500 samples.
//! - **OUTLIER-6** A finding lasts until the value is back within half the distance that starts one.
//!   Otherwise an incident near the threshold would produce many findings, and the detector would learn from
//!   the values between them.
//! - **OUTLIER-7** For a count of rare events, which is normally zero but has had nonzero integer values, the
//!   usual distance is at least one event.
//! - **OUTLIER-8** A value that arrives less than [`SLOW_SAMPLING_INTERVAL`] after the previous one starts a
//!   finding by itself only at [`SINGLE_SPIKE_FACTOR`] times the threshold. A smaller outlier needs the next
//!   value to be an outlier too. The more often a series is sampled, the more isolated spikes it has per day,
//!   and the less each one means. For OUTLIER-4 to OUTLIER-6, such a pending value counts as an outlier,
//!   because it may be the start of an incident.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Anomaly, Explanation},
    sample::{
        DetectorVerdict, MAX_COUNT, SeriesSample, count_to_f64, has_plausible_magnitude,
        is_plausible_non_negative, threshold_factor,
    },
};
use quorate_types::{Millis, Sensitivity, UnixMillis};

/// The exponential smoothing factor for the series' level, which is the baseline that outliers are measured
/// from.
const LEVEL_SMOOTHING: f64 = 0.01;
/// The number of initial samples that train the detector without producing findings.
pub(super) const WARM_UP_SAMPLES: u64 = 200;
/// The number of recent distances between a sample and the series' smoothed level that are stored.
const MAX_DISTANCES: usize = 1000;
/// Selects the quantile of recent deviations from the series' smoothed level that counts as the usual
/// deviation. One in this many deviations is larger.
const TAIL_DIVISOR: usize = 50;
/// The minimum for the usual deviation from the series' smoothed level, as a fraction of the largest recent
/// deviation.
const MIN_FRACTION_OF_LARGEST: f64 = 0.25;
/// The number of samples between recomputations of the usual distance from the series' level.
const RECOMPUTE_INTERVAL_SAMPLES: u64 = 16;
/// The threshold for a finding. A value must deviate from the series' smoothed level by this many times the
/// usual deviation. It must also deviate this many times as far as recent findings often have (OUTLIER-5).
const DEVIATION_THRESHOLD_FACTOR: f64 = 2.0;
/// The number of days for which the detector stores each hour's minimum and maximum value.
const HISTORY_DAYS: usize = 8;
const HOURS_PER_DAY: usize = 24;
const HOUR_MS: u64 = 3_600_000;
/// The number of consecutive outliers after which the value is accepted as the new normal.
const OUTLIERS_UNTIL_NEW_NORMAL: u32 = 300;
/// The number of recent findings that must have deviated from the series' level by a given amount before a
/// deviation of that size counts as frequent (OUTLIER-5).
const FREQUENT_FINDING_COUNT: usize = 5;
/// The per-sample decay factor for the stored sizes of earlier outliers.
const PEAK_DECAY: f64 = 0.9998;
/// The sampling interval at or above which a single outlier is reported immediately. In such a series, one
/// sample covers enough time to be an incident, and waiting for a second outlier would take too long.
const SLOW_SAMPLING_INTERVAL: Millis = Millis::from_secs(300);
/// The multiple of the detection threshold at which a single outlier in a frequently sampled series is
/// reported immediately. A smaller outlier is reported only if the next sample is an outlier too.
const SINGLE_SPIKE_FACTOR: f64 = 3.0;

/// The outlier detector and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Outlier {
    sensitivity: Sensitivity,
    level: f64,
    samples: u64,
    /// The distances of recent samples from the series' smoothed level, in single precision, oldest first.
    distances: VecDeque<f32>,
    median_distance: f64,
    usual_distance: f64,
    hourly_ranges: [VecDeque<HourlyRange>; HOURS_PER_DAY],
    /// The distances from the series' smoothed level of the largest recent findings, largest first.
    largest: [f64; FREQUENT_FINDING_COUNT],
    /// The number of consecutive outliers up to now, and the largest distance from the series' level among
    /// them.
    run: (u32, f64),
    last_sample_at: UnixMillis,
}

/// The range of values in one hour of one day.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct HourlyRange {
    day: u32,
    low: f32,
    high: f32,
}

impl Default for Outlier {
    fn default() -> Self {
        Self::new(Sensitivity::Normal)
    }
}

impl Outlier {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new(sensitivity: Sensitivity) -> Self {
        Self {
            sensitivity,
            level: 0.0,
            samples: 0,
            distances: VecDeque::new(),
            median_distance: 0.0,
            usual_distance: 0.0,
            hourly_ranges: [const { VecDeque::new() }; HOURS_PER_DAY],
            largest: [0.0; FREQUENT_FINDING_COUNT],
            run: (0, 0.0),
            last_sample_at: UnixMillis::ZERO,
        }
    }

    /// Returns the number of samples that the detector has learned from.
    pub(super) const fn sample_count(&self) -> u64 {
        self.samples
    }

    pub(super) const fn level(&self) -> f64 {
        self.level
    }

    pub(super) const fn sensitivity(&self) -> Sensitivity {
        self.sensitivity
    }

    pub(super) fn reset(&mut self) {
        *self = Self::new(self.sensitivity);
    }

    /// Scores the next sample, and learns from it unless it is an outlier.
    ///
    /// A strength of 1 or more is an outlier, and a run is a sequence of consecutive outliers.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let value = sample.value.to_f64();
        let interval = sample.at.since(std::mem::replace(&mut self.last_sample_at, sample.at));
        self.largest.iter_mut().for_each(|distance| *distance *= PEAK_DECAY);
        // OUTLIER-1: the first samples only train the detector.
        if self.samples < WARM_UP_SAMPLES {
            self.learn(sample.at, value);
            return DetectorVerdict::QUIET;
        }
        // The median of the distances from the moving average corrects that average for a skewed series.
        let level = self.level + self.median_distance;
        let distance = (value - level).abs();
        // OUTLIER-2: if all values were equal, the usual distance is a millionth of the level.
        let usual = self.usual_distance.max(1e-6 * (level.abs() + 1e-3));
        let start_threshold = self.start_threshold(usual);
        let (run_length, _) = self.run;
        let follows_outlier = run_length > 0;
        // OUTLIER-6: a finding lasts until the value is back within half the distance that starts one.
        let threshold =
            if follows_outlier { start_threshold / DEVIATION_THRESHOLD_FACTOR } else { start_threshold };
        let nearest = self.nearest_value_at_time_of_day(sample.at, value);
        // A value that is usual for its time of day is no outlier.
        let daily_cap = nearest.map_or(f64::INFINITY, |nearest| (value - nearest).abs() / usual);
        let strength = (distance / threshold).min(daily_cap);
        // The explanation names the closer of the two expectations: the level, or this time of day.
        let predicted = nearest.filter(|nearest| (value - nearest).abs() < distance).unwrap_or(level);

        // OUTLIER-8: a frequently sampled series has many isolated spikes, so one alone must be larger.
        let is_isolated_spike = !follows_outlier && interval < SLOW_SAMPLING_INTERVAL;
        let reported_strength = if is_isolated_spike {
            strength.min(distance / (SINGLE_SPIKE_FACTOR * start_threshold))
        } else {
            strength
        };

        if strength < 1.0 {
            self.end_outlier_run();
            self.learn(sample.at, value);
        } else {
            self.extend_outlier_run(sample.at, value, distance);
        }
        DetectorVerdict::new(
            reported_strength,
            Explanation { seen: Anomaly::Surprise { value, predicted, usual }, since: sample.at },
        )
    }

    /// Returns the distance from the level at which a finding starts (OUTLIER-3). Frequent outliers raise it
    /// above what the `usual` distance would give (OUTLIER-5).
    fn start_threshold(&self, usual: f64) -> f64 {
        let frequent_distance = self.largest[FREQUENT_FINDING_COUNT - 1];
        threshold_factor(self.sensitivity) * DEVIATION_THRESHOLD_FACTOR * usual.max(frequent_distance)
    }

    /// Counts one more consecutive outlier, `distance` from the level. It is not learned from, unless so many
    /// have come in a row that `value` is the new normal (OUTLIER-4).
    fn extend_outlier_run(&mut self, at: UnixMillis, value: f64, distance: f64) {
        let (run_length, run_peak) = self.run;
        self.run = (run_length + 1, run_peak.max(distance));
        if run_length + 1 == OUTLIERS_UNTIL_NEW_NORMAL {
            self.end_outlier_run();
            self.forget_level();
            self.learn(at, value);
        }
    }

    /// Restarts the warm-up, but keeps the daily pattern and the largest past outliers.
    fn forget_level(&mut self) {
        let hourly_ranges = std::mem::take(&mut self.hourly_ranges);
        *self = Self { hourly_ranges, largest: self.largest, ..Self::new(self.sensitivity) };
    }

    /// Returns whether a decoded state is bounded in size and holds only numbers that real samples could
    /// produce.
    pub(super) fn is_valid(&self) -> bool {
        let Self {
            sensitivity: _,
            level,
            samples,
            distances,
            median_distance,
            usual_distance,
            hourly_ranges,
            largest,
            run: (run_length, run_peak),
            last_sample_at: _,
        } = self;
        let is_finite_range = |day: &HourlyRange| day.low.is_finite() && day.high.is_finite();
        has_plausible_magnitude(*level)
            && *samples < MAX_COUNT
            && distances.len() <= MAX_DISTANCES
            && distances.iter().all(|distance| distance.is_finite())
            && has_plausible_magnitude(*median_distance)
            && is_plausible_non_negative(*usual_distance)
            && hourly_ranges.iter().all(|days| days.len() <= HISTORY_DAYS && days.iter().all(is_finite_range))
            && largest.iter().copied().all(is_plausible_non_negative)
            && *run_length < OUTLIERS_UNTIL_NEW_NORMAL
            && is_plausible_non_negative(*run_peak)
    }

    /// Updates the level, the recent distances and the hourly ranges from a normal value.
    fn learn(&mut self, at: UnixMillis, value: f64) {
        if self.samples == 0 {
            self.level = value;
        }
        self.samples += 1;
        let distance = value - self.level;
        // Use a plain mean at first, so that the first value does not dominate.
        self.level += distance * LEVEL_SMOOTHING.max(1.0 / count_to_f64(self.samples));
        if self.distances.len() == MAX_DISTANCES {
            self.distances.pop_front();
        } else if self.distances.is_empty() {
            // Reserve the exact size, because doubling would exceed the memory bound for the state.
            self.distances.reserve_exact(MAX_DISTANCES);
        }
        self.distances.push_back(to_f32(distance));
        // This reads all distances, so it does not run for every sample.
        if self.samples.is_multiple_of(RECOMPUTE_INTERVAL_SAMPLES) {
            self.update_usual_distance();
        }
        self.record_hourly_range(at, to_f32(value));
    }

    /// Recomputes the median and the usual distance of samples from the series' level (OUTLIER-2).
    fn update_usual_distance(&mut self) {
        let mut distances: Vec<f32> = self.distances.iter().copied().collect();
        let last = distances.len() - 1;
        let tail = distances.len() / TAIL_DIVISOR;
        let [lowest, low, median, high, highest] =
            values_at_ranks(&mut distances, [0, tail, last / 2, last - tail, last]).map(f64::from);
        // A spread is the largest distance from the median. The trimmed one ignores the tail at each end.
        let trimmed_spread = (high - median).max(median - low);
        let full_spread = (highest - median).max(median - lowest);
        self.median_distance = median;
        self.usual_distance = trimmed_spread.max(MIN_FRACTION_OF_LARGEST * full_spread);
        if self.counts_rare_events() {
            // OUTLIER-7: a single event must not be an outlier.
            self.usual_distance = self.usual_distance.max(1.0);
        }
    }

    /// Returns whether the series looks like a count of rare events (OUTLIER-7).
    pub(super) fn counts_rare_events(&self) -> bool {
        let days = || self.hourly_ranges.iter().flatten();
        (0.0..0.5).contains(&self.level)
            && days().all(|day| day.low.fract() == 0.0 && day.high.fract() == 0.0)
            && days().any(|day| day.high > 0.0)
    }

    /// Extends today's range for this hour by `value`. A new day replaces the oldest one once the history is
    /// full.
    fn record_hourly_range(&mut self, at: UnixMillis, value: f32) {
        let (hour, day) = hour_and_day(at);
        let days = &mut self.hourly_ranges[hour];
        match days.back_mut().filter(|newest| newest.day == day) {
            Some(today) => {
                today.low = today.low.min(value);
                today.high = today.high.max(value);
            }
            None => {
                if days.len() == HISTORY_DAYS {
                    days.pop_front();
                }
                days.push_back(HourlyRange { day, low: value, high: value });
            }
        }
    }

    /// Returns the value closest to `value` within the ranges that the series covered on earlier days, within
    /// an hour of the same time of day.
    fn nearest_value_at_time_of_day(&self, at: UnixMillis, value: f64) -> Option<f64> {
        let (hour, today) = hour_and_day(at);
        let near = [hour + HOURS_PER_DAY - 1, hour, hour + 1]
            .into_iter()
            .flat_map(|hour| &self.hourly_ranges[hour % HOURS_PER_DAY]);
        let earlier = near.filter(|day| day.day != today);
        let candidates = earlier.map(|day| value.clamp(f64::from(day.low), f64::from(day.high)));
        candidates.min_by(|one, other| (value - one).abs().total_cmp(&(value - other).abs()))
    }

    fn end_outlier_run(&mut self) {
        // Insert the run's peak in sorted order and drop the smallest.
        let (_, mut next) = std::mem::take(&mut self.run);
        for distance in &mut self.largest {
            if *distance < next {
                std::mem::swap(distance, &mut next);
            }
        }
    }
}

/// Returns the values that sorting would put at the ascending `ranks`, and reorders `values`. Selecting a few
/// ranks takes linear time, and a full sort would dominate the detector's cost.
fn values_at_ranks<const N: usize>(values: &mut [f32], ranks: [usize; N]) -> [f32; N] {
    // The distances of a constant series are already sorted, and one pass shows that.
    if values.is_sorted_by(|one, next| one.total_cmp(next).is_le()) {
        return ranks.map(|rank| values[rank]);
    }
    // No value before this index is larger than one from it on, so the next selection can skip them.
    let mut start = 0;
    ranks.map(|rank| {
        // A rank before `start` repeats the previous one, whose value is already in place.
        if rank >= start {
            values[start..].select_nth_unstable_by(rank - start, f32::total_cmp);
            start = rank + 1;
        }
        values[rank]
    })
}

/// Returns the hour of the day and the day number, in UTC.
fn hour_and_day(at: UnixMillis) -> (usize, u32) {
    let hours = at.as_millis() / HOUR_MS;
    let day = u32::try_from(hours / HOURS_PER_DAY as u64).unwrap_or(u32::MAX);
    (usize::try_from(hours % HOURS_PER_DAY as u64).expect("the hour is below 24"), day)
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "rounding is intended, and every quantity is well within the range of f32"
)]
const fn to_f32(value: f64) -> f32 {
    value as f32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::values_at_ranks;

    proptest! {
        #[test]
        fn selection_returns_the_same_bits_as_sorting(
            mut values in prop::collection::vec(prop_oneof![any::<f32>(), Just(0.0), Just(-0.0)], 1..300),
            picks in any::<[prop::sample::Index; 5]>(),
        ) {
            let mut ranks = picks.map(|pick| pick.index(values.len()));
            ranks.sort_unstable();
            let mut sorted = values.clone();
            sorted.sort_by(f32::total_cmp);

            let selected = values_at_ranks(&mut values, ranks);

            let expected = ranks.map(|rank| sorted[rank].to_bits());
            prop_assert_eq!(selected.map(f32::to_bits), expected);
            prop_assert_eq!(values_at_ranks(&mut sorted, ranks).map(f32::to_bits), expected);
        }
    }
}
