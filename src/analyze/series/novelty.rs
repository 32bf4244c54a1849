//! The novelty detector: checks on two time scales at once whether the series has been in a similar state
//! before. It compares the pair (value, mean of the last 300 values) with every earlier pair. It does not
//! model seasons or shapes; a season is simply a state that recurs. Invariant: every alarm is followed by a
//! cooldown.
//!
//! - **NOVELTY-1** A pair consists of the value and half the mean of the last [`LONG_MEAN_SAMPLES`] values,
//!   both relative to the first value of the series. Its distance is the distance to the nearest pair in the
//!   history.
//! - **NOVELTY-2** A pair is added to the history after a delay of [`HISTORY_DELAY_SAMPLES`] samples, so that
//!   the start of an anomaly does not make the rest of it look familiar. The history is quantised, initially
//!   to 1% of the range so far and later more coarsely.
//! - **NOVELTY-3** The first [`WARM_UP_SAMPLES`] samples only train the detector.
//! - **NOVELTY-4** The strength is (distance - usual distance) / (3 * usual distance + range / 100 + 0.3 *
//!   usual step). After n samples it is multiplied by n / (n + 100), because a short history is unreliable.
//!   The usual distance is a moving average over [`DISTANCE_AVERAGING_SAMPLES`] samples. The usual step is
//!   the mean absolute difference between consecutive values.
//! - **NOVELTY-5** An alarm is followed by a cooldown of [`COOLDOWN_SAMPLES`] samples plus 3% of the samples
//!   so far, and at most [`MAX_COOLDOWN_SAMPLES`]. Only an alarm that is [`ESCALATION_FACTOR`] times as
//!   strong as the previous one interrupts it. The previous alarm's strength decays by 0.5% per sample.
//!   Outside a cooldown, any positive strength starts one.
//! - **NOVELTY-6** A series with a linear history reaches new values all the time, so a value keeps its
//!   strength only if it is also far from that line. It keeps none of it at up to 4 times the usual distance
//!   from the line, and all of it at 6 times.
//! - **NOVELTY-7** Frequent behaviour is not reported: a finding needs [`PEAK_THRESHOLD_FACTOR`] times the
//!   distance that ten recent blocks of samples have reached. This stops alarms on autocorrelated noise, or
//!   on a rate that switches between levels.
//!
//! Comparing recent values with all earlier ones at two scales is common in nearest-neighbour detectors such
//! as KNN-CAD. The choice of pair, the quantisation and the calibration are specific to this implementation.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Anomaly, Explanation},
    line::LinearTrend,
    pair_history::{PairHistory, ValueMeanPair},
    peaks::PeakDistances,
    ring::MeanRingBuffer,
    sample::{
        DetectorVerdict, MAX_COUNT, SeriesSample, count_to_f64, has_plausible_magnitude,
        is_plausible_non_negative,
    },
};
use crate::zero::AtLeastZero as _;
use quorate_types::UnixMillis;

/// The number of samples in the long-term mean. A day of five-minute samples has 288.
const LONG_MEAN_SAMPLES: u32 = 300;
/// The weight of the long-term mean, relative to the sample's own value, when the distance between two
/// (value, mean) pairs is computed.
const LONG_MEAN_WEIGHT: f64 = 0.5;
/// The delay, in samples, before a (value, long-term mean) pair is added to the history.
const HISTORY_DELAY_SAMPLES: usize = 40;
/// The number of initial samples that train the detector without producing findings.
pub(super) const WARM_UP_SAMPLES: u64 = 170;
/// The fixed part of the cooldown after an alarm, in samples. The cooldown also grows by a fraction of the
/// number of samples seen so far.
const COOLDOWN_SAMPLES: f64 = 80.0;
const COOLDOWN_FRACTION: f64 = 0.03;
/// The maximum cooldown in samples, so that a series that has run for years is not unmonitored for hours
/// after each alarm.
const MAX_COOLDOWN_SAMPLES: f64 = 600.0;
/// How many times stronger than the previous alarm a new alarm must be to be raised during the previous
/// alarm's cooldown.
const ESCALATION_FACTOR: f64 = 3.0;
/// The per-sample decay factor for the last alarm's strength.
const ALARM_DECAY: f64 = 0.995;
/// The per-sample decay factor for the moving average of the distance to the nearest earlier (value, mean)
/// pair. That average covers [`DISTANCE_AVERAGING_SAMPLES`] samples.
const DISTANCE_DECAY: f64 = 1.0 - 1.0 / DISTANCE_AVERAGING_SAMPLES;
const DISTANCE_AVERAGING_SAMPLES: f64 = 5000.0;
/// The number of samples over which the absolute difference between consecutive values is averaged.
const STEP_AVERAGING_SAMPLES: f64 = 2000.0;
/// The number of samples over which the usual distance from the trend line is averaged.
const LINE_AVERAGING_SAMPLES: f64 = 1000.0;
/// The resolution at which the detector stores earlier values, as a fraction of the range of values so far.
/// It is also the smallest unit of distance used to score an anomaly (NOVELTY-4).
const RESOLUTION_FRACTION: f64 = 0.01;
/// The anomaly strength (NOVELTY-4) at which a finding is reported. It is tuned so that anomaly-free series
/// produce fewer than three alarms per 10,000 samples.
const STRENGTH_THRESHOLD: f64 = 0.5;
/// Prevents a division by zero.
const MIN_DIVISOR: f64 = 1e-12;
/// The weight of the usual distance in the unit of strength (NOVELTY-4).
const USUAL_DISTANCE_WEIGHT: f64 = 3.0;
/// The weight of the mean change between samples in the unit of strength (NOVELTY-4).
const STEP_WEIGHT: f64 = 0.3;
/// The length of the history at which a strength counts half.
const HALF_CONFIDENCE_SAMPLES: f64 = 100.0;

/// The factor that suppresses findings for frequent behaviour (NOVELTY-7). A sample's distance from all
/// earlier samples must be at least this many times the distance that recent samples have often reached.
const PEAK_THRESHOLD_FACTOR: f64 = 2.0;

/// The novelty detector and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Novelty {
    summary: Option<RunningSummary>,
    long_window: MeanRingBuffer,
    line: LinearTrend,
    line_error: MovingMean,
    history: PairHistory,
    delayed_pairs: VecDeque<ValueMeanPair>,
    step: MovingMean,
    usual_distance: MeanNeighborDistance,
    peaks: PeakDistances,
    alarm: LastNoveltyAlarm,
}

/// Summary statistics of the samples so far.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct RunningSummary {
    first: f64,
    last: f64,
    low: f64,
    high: f64,
    samples: u64,
}

/// A mean that is exact at first, and becomes an exponential moving average once it has `span` values.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct MovingMean {
    values: f64,
    mean: f64,
}

/// The decaying average of the distance to the nearest earlier (value, long-term mean) pair.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct MeanNeighborDistance {
    sum: f64,
    weight: f64,
}

/// The strength and age of the last alarm.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct LastNoveltyAlarm {
    strength: f64,
    /// The number of samples since the alarm, or `None` before the first alarm.
    age: Option<u64>,
}

impl Default for Novelty {
    fn default() -> Self {
        Self::new()
    }
}

/// The values needed to compute a sample's novelty score (NOVELTY-4) and to explain it.
#[derive(Clone, Copy, Debug)]
struct NoveltyInputs {
    /// The number of earlier samples.
    samples: u64,
    /// The distance to the nearest earlier (value, long-term mean) pair.
    distance: f64,
    /// The difference between the highest and the lowest value so far.
    range: f64,
    /// The factor, from 0 to 1, that reduces the anomaly strength of a value close to the series' linear
    /// trend (NOVELTY-6).
    trend_factor: f64,
    value: f64,
    mean: f64,
}

impl Novelty {
    pub(super) fn sample_count(&self) -> u64 {
        self.summary.map_or(0, |seen| seen.samples)
    }

    /// Returns whether all samples so far had the same value.
    pub(super) fn is_constant(&self) -> bool {
        self.summary.is_some_and(|seen| seen.low >= seen.high)
    }

    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            summary: None,
            long_window: MeanRingBuffer::new(LONG_MEAN_SAMPLES),
            line: LinearTrend::new(),
            line_error: MovingMean { values: 0.0, mean: 0.0 },
            history: PairHistory::new(),
            delayed_pairs: VecDeque::new(),
            step: MovingMean { values: 0.0, mean: 0.0 },
            usual_distance: MeanNeighborDistance { sum: 0.0, weight: 0.0 },
            peaks: PeakDistances::new(),
            alarm: LastNoveltyAlarm { strength: 0.0, age: None },
        }
    }

    /// Scores the next sample and learns from it.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        self.score_and_learn(sample).map_or(DetectorVerdict::QUIET, |(strength, explanation)| {
            DetectorVerdict::new(strength, explanation)
        })
    }

    /// Returns the mean of the recent values, or `None` before the first sample.
    pub(super) fn long_mean(&self) -> Option<f64> {
        self.summary.map(|seen| seen.first + self.long_window.mean())
    }

    /// Scores the next sample and learns from it. If the sample is anomalous, returns its anomaly strength as
    /// a multiple of the threshold, and an explanation.
    pub(super) fn score_and_learn(&mut self, sample: SeriesSample) -> Option<(f64, Explanation)> {
        let absolute = sample.value.to_f64();
        // The detector stores all values relative to the first one.
        let first = self.summary.map_or(absolute, |summary| summary.first);
        let value = absolute - first;
        let before = self.summary;
        let summary = before.map_or(
            RunningSummary { first, last: value, low: value, high: value, samples: 1 },
            |summary| RunningSummary {
                first,
                last: value,
                low: summary.low.min(value),
                high: summary.high.max(value),
                samples: summary.samples + 1,
            },
        );
        self.summary = Some(summary);
        let change = before.map_or(0.0, |before| (value - before.last).abs());
        self.step.push(change, STEP_AVERAGING_SAMPLES);
        self.long_window.push(value);
        self.alarm.decay();
        let trend_factor = self.trend_factor(value);
        let before = before?; // The first sample has nothing to be compared with.

        // NOVELTY-1: compare the value and the long-term mean with every earlier such pair.
        let mean = self.long_window.mean();
        let pair = value_mean_pair(value, mean);
        let distance = self.history.distance_to_nearest(pair);
        let range = (summary.high - summary.low).max(MIN_DIVISOR);
        // NOVELTY-3: the first samples only train the detector.
        let is_warmed_up = before.samples >= WARM_UP_SAMPLES;
        let inputs = NoveltyInputs {
            samples: before.samples,
            distance,
            range,
            trend_factor,
            value: absolute,
            mean: mean + first,
        };
        let found = if is_warmed_up { self.score(sample.at, inputs) } else { None };

        self.usual_distance.push(distance);
        self.peaks.push(distance);
        // NOVELTY-2: the delay keeps the start of an anomaly from making the rest of it look familiar.
        self.delayed_pairs.push_back(pair);
        if self.delayed_pairs.len() > HISTORY_DELAY_SAMPLES {
            let oldest = self.delayed_pairs.pop_front().expect("the queue is longer than the lag");
            self.history.add(oldest, RESOLUTION_FRACTION * range);
        }
        found
    }

    /// Returns whether a decoded state is bounded in size and holds only numbers that real samples could
    /// produce.
    pub(super) fn is_valid(&self) -> bool {
        let Self {
            summary,
            long_window,
            line,
            line_error,
            history,
            delayed_pairs,
            step,
            usual_distance,
            peaks,
            alarm,
        } = self;
        summary.is_none_or(RunningSummary::is_valid)
            && long_window.is_valid(LONG_MEAN_SAMPLES)
            && line.is_valid()
            && [line_error, step].into_iter().all(MovingMean::is_valid)
            && history.is_valid()
            && delayed_pairs.len() <= HISTORY_DELAY_SAMPLES
            && delayed_pairs.iter().all(ValueMeanPair::is_valid)
            && is_plausible_non_negative(usual_distance.sum)
            && is_plausible_non_negative(usual_distance.weight)
            && peaks.is_valid()
            && is_plausible_non_negative(alarm.strength)
            && alarm.age.is_none_or(|age| age < MAX_COUNT)
    }

    /// Returns the strength, as a multiple of the threshold, and an explanation if the sample raises an
    /// alarm. An alarm starts a cooldown.
    ///
    /// `inputs.distance` is how far the sample is from the most similar earlier one.
    fn score(&mut self, at: UnixMillis, inputs: NoveltyInputs) -> Option<(f64, Explanation)> {
        let NoveltyInputs { samples, distance, range, trend_factor, value, mean } = inputs;
        // NOVELTY-4: the distance is scaled by how much the series usually varies.
        let usual = self.usual_distance.mean();
        let variation =
            (USUAL_DISTANCE_WEIGHT * usual + RESOLUTION_FRACTION * range + STEP_WEIGHT * self.step.mean)
                .max(MIN_DIVISOR);
        // NOVELTY-7: a distance that recent samples have often reached is not reported.
        let variation =
            variation.max(PEAK_THRESHOLD_FACTOR * self.peaks.frequent_distance() / STRENGTH_THRESHOLD);
        // A short history is unreliable.
        let confidence = count_to_f64(samples) / (count_to_f64(samples) + HALF_CONFIDENCE_SAMPLES);
        // NOVELTY-6: a linear series reaches new values all the time, so those near its line count less.
        let strength = (distance - usual).at_least_zero() / variation * confidence * trend_factor;
        // NOVELTY-5: an alarm is followed by a cooldown.
        if strength <= 0.0 || !self.alarm.allows_next_alarm(strength, samples) {
            return None;
        }
        self.alarm = LastNoveltyAlarm { strength, age: Some(0) };
        let seen = Anomaly::Novel { value, mean, distance, usual };
        Some((strength / STRENGTH_THRESHOLD, Explanation { seen, since: at }))
    }

    /// Updates the trend line, and returns a factor from 0 to 1 that reduces the anomaly strength of a value
    /// close to that line (NOVELTY-6).
    fn trend_factor(&mut self, value: f64) -> f64 {
        let factor = match self.line.prediction() {
            Some(predicted) => {
                let error = (value - predicted).abs();
                let usual = self.line_error.mean;
                // The factor rises from 0 at four times the usual error to 1 at six times.
                let factor = if usual > 0.0 { ((error / usual - 4.0) / 2.0).clamp(0.0, 1.0) } else { 1.0 };
                self.line_error.push(error, LINE_AVERAGING_SAMPLES);
                factor
            }
            None => {
                // The history is not linear, so the strength is not reduced.
                self.line_error = MovingMean::default();
                1.0
            }
        };
        self.line.push(value);
        factor
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "rounding is intended, and every quantity is well within the range of f32"
)]
fn value_mean_pair(value: f64, mean: f64) -> ValueMeanPair {
    ValueMeanPair { short: value as f32, long: (mean * LONG_MEAN_WEIGHT) as f32 }
}

impl RunningSummary {
    fn is_valid(self) -> bool {
        let Self { first, last, low, high, samples } = self;
        [first, last, low, high].into_iter().all(has_plausible_magnitude)
            && low <= high
            && samples < MAX_COUNT
    }
}

impl MovingMean {
    pub(super) const fn mean(&self) -> f64 {
        self.mean
    }

    pub(super) fn is_valid(&self) -> bool {
        is_plausible_non_negative(self.values) && is_plausible_non_negative(self.mean)
    }

    pub(super) fn push(&mut self, value: f64, span: f64) {
        self.values = (self.values + 1.0).min(span);
        self.mean += (value - self.mean) / self.values;
    }
}

impl MeanNeighborDistance {
    fn push(&mut self, distance: f64) {
        self.sum = self.sum * DISTANCE_DECAY + distance;
        self.weight = self.weight * DISTANCE_DECAY + 1.0;
    }

    fn mean(self) -> f64 {
        // The weight is below 1 only before the first distance. The mean is then 0.
        self.sum / self.weight.max(1.0)
    }
}

impl LastNoveltyAlarm {
    fn decay(&mut self) {
        self.strength *= ALARM_DECAY;
        self.age = self.age.map(|age| age + 1);
    }

    fn allows_next_alarm(self, strength: f64, samples: u64) -> bool {
        let cooldown = (COOLDOWN_SAMPLES + (COOLDOWN_FRACTION * count_to_f64(samples)).trunc())
            .min(MAX_COOLDOWN_SAMPLES);
        self.age.is_none_or(|age| count_to_f64(age) >= cooldown)
            || strength > self.strength * ESCALATION_FACTOR
    }
}
