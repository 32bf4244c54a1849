//! The novelty detector: checks on two time scales at once whether the series has been in a similar state
//! before. It compares the pair (value, mean of the last 300 values) with every earlier pair. It does not
//! model seasons or shapes; a season is simply a state that recurs. Invariant: every alarm is followed by a
//! cooldown.
//!
//! - **NOVELTY-1** A pair consists of the value and half the mean of the last [`LONG`] values, both relative
//!   to the first value of the series. Its distance is the distance to the nearest pair in the history.
//! - **NOVELTY-2** A pair is added to the history after a delay of [`LAG`] samples, so that the start of an
//!   anomaly does not make the rest of it look familiar. The history is quantised, initially to 1% of the
//!   range so far and later more coarsely.
//! - **NOVELTY-3** The first [`WARM_UP`] samples only train the detector.
//! - **NOVELTY-4** The strength is (distance - usual distance) / (3 * usual distance + range / 100 + 0.3 *
//!   usual step). After n samples it is multiplied by n / (n + 100), because a short history is unreliable.
//!   The usual distance is a moving average over [`FORGETS`] samples. The usual step is the mean absolute
//!   difference between consecutive values.
//! - **NOVELTY-5** An alarm is followed by a cooldown of [`SILENCE`] samples plus 3% of the samples so far,
//!   and at most [`SILENCE_MOST`]. Only an alarm that is [`LOUDER`] times as strong as the previous one
//!   interrupts it. The previous alarm's strength decays by 0.5% per sample. Outside a cooldown, any positive
//!   strength starts one.
//! - **NOVELTY-6** A series with a linear history reaches new values all the time, so a value keeps its
//!   strength only if it is also far from that line. It keeps none of it at up to 4 times the usual distance
//!   from the line, and all of it at 6 times.
//! - **NOVELTY-7** Frequent behaviour is not reported: a finding needs [`AGAIN`] times the distance that ten
//!   recent blocks of samples have reached. This stops alarms on autocorrelated noise, or on a rate that
//!   switches between levels.
//!
//! Comparing recent values with all earlier ones at two scales is common in nearest-neighbour detectors such
//! as KNN-CAD. The choice of pair, the quantisation and the calibration are specific to this implementation.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Explanation, Seen},
    line::Line,
    past::{Pair, Past},
    peaks::Peaks,
    ring::Ring,
    sample::{MOST, Sample, Verdict, count, is_count, is_number},
};
use quorate_types::UnixMillis;

/// The number of samples in the long-term mean. A day of five-minute samples has 288.
const LONG: u32 = 300;
/// The weight of the long-term mean relative to the value.
const LONG_WEIGHT: f64 = 0.5;
/// The delay, in samples, before a pair is added to the history.
const LAG: usize = 40;
/// The number of initial samples that train the detector without producing findings.
pub(super) const WARM_UP: u64 = 170;
/// The cooldown after an alarm: a fixed number of samples plus a fraction of all samples so far.
const SILENCE: f64 = 80.0;
const SILENCE_SHARE: f64 = 0.03;
/// The maximum cooldown in samples, so that a series that has run for years is not unmonitored for hours
/// after each alarm.
const SILENCE_MOST: f64 = 600.0;
/// The factor by which an alarm must exceed the previous one to interrupt the cooldown.
const LOUDER: f64 = 3.0;
/// The per-sample decay factor for the last alarm's strength.
const FADES: f64 = 0.995;
/// The per-sample decay factor for the usual distance, and the number of samples that it averages over.
const KEEPS: f64 = 1.0 - 1.0 / FORGETS;
const FORGETS: f64 = 5000.0;
/// The number of samples over which the usual step is averaged.
const STEP_SPAN: f64 = 2000.0;
/// The number of samples over which the usual distance from the trend line is averaged.
const LINE_SPAN: f64 = 1000.0;
/// The resolution of the history and the minimum unit of strength, as a fraction of the range.
const GRAIN: f64 = 0.01;
/// The threshold for a finding, in the unit of NOVELTY-4. It is tuned so that anomaly-free series produce
/// fewer than three alarms per 10,000 samples.
const BOUND: f64 = 0.5;

/// The factor by which a finding must exceed a distance that is reached frequently (NOVELTY-7).
const AGAIN: f64 = 2.0;

/// The novelty detector and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Novelty {
    seen: Option<SoFar>,
    long: Ring,
    line: Line,
    line_error: Mean,
    past: Past,
    joining: VecDeque<Pair>,
    step: Mean,
    usual: Usual,
    peaks: Peaks,
    alarm: Alarm,
}

/// Summary statistics of the samples so far.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct SoFar {
    first: f64,
    last: f64,
    low: f64,
    high: f64,
    samples: u64,
}

/// A mean that is exact at first, and becomes an exponential moving average once it has `span` values.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Mean {
    values: f64,
    mean: f64,
}

/// The decaying average of the distance to the nearest earlier pair.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Usual {
    sum: f64,
    weight: f64,
}

/// The strength and age of the last alarm.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Alarm {
    strength: f64,
    /// The number of samples since the alarm, or `None` before the first alarm.
    age: Option<u64>,
}

impl Default for Novelty {
    fn default() -> Self {
        Self::new()
    }
}

/// The inputs for scoring a sample (NOVELTY-4) and for explaining the result.
#[derive(Clone, Copy, Debug)]
struct Look {
    /// The number of earlier samples.
    samples: u64,
    /// The distance to the nearest earlier pair.
    distance: f64,
    /// The difference between the highest and the lowest value so far.
    range: f64,
    /// The fraction of the strength that NOVELTY-6 keeps.
    off_line: f64,
    value: f64,
    mean: f64,
}

impl Novelty {
    /// Returns the number of samples that the detector has learned from.
    pub(super) fn samples(&self) -> u64 {
        self.seen.map_or(0, |seen| seen.samples)
    }

    /// Returns whether all samples so far had the same value.
    pub(super) fn is_constant(&self) -> bool {
        self.seen.is_some_and(|seen| seen.low >= seen.high)
    }

    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            seen: None,
            long: Ring::new(LONG),
            line: Line::new(),
            line_error: Mean { values: 0.0, mean: 0.0 },
            past: Past::new(),
            joining: VecDeque::new(),
            step: Mean { values: 0.0, mean: 0.0 },
            usual: Usual { sum: 0.0, weight: 0.0 },
            peaks: Peaks::new(),
            alarm: Alarm { strength: 0.0, age: None },
        }
    }

    /// Scores the next sample and learns from it.
    pub fn look(&mut self, sample: Sample) -> Verdict {
        self.see(sample).map_or(Verdict::QUIET, |(strength, explanation)| Verdict::new(strength, explanation))
    }

    /// Returns the mean of the recent values, or `None` before the first sample.
    pub(super) fn long_mean(&self) -> Option<f64> {
        self.seen.map(|seen| seen.first + self.long.mean())
    }

    /// Learns from the next sample. If it raises an alarm, returns the strength relative to the threshold,
    /// and an explanation.
    pub(super) fn see(&mut self, sample: Sample) -> Option<(f64, Explanation)> {
        let absolute = sample.value.to_f64();
        let first = self.seen.map_or(absolute, |seen| seen.first);
        let value = absolute - first;
        let before = self.seen;
        let seen =
            before.map_or(SoFar { first, last: value, low: value, high: value, samples: 1 }, |seen| SoFar {
                first,
                last: value,
                low: seen.low.min(value),
                high: seen.high.max(value),
                samples: seen.samples + 1,
            });
        self.seen = Some(seen);
        self.step.push(before.map_or(0.0, |before| (value - before.last).abs()), STEP_SPAN);
        self.long.push(value);
        self.alarm.grow_older();
        let off_line = self.distance_from_line(value);
        let before = before?;

        // NOVELTY-1.
        let mean = self.long.mean();
        let pair = pair(value, mean);
        let distance = self.past.distance(pair);
        let range = (seen.high - seen.low).max(1e-12);
        // NOVELTY-3.
        let is_known = before.samples >= WARM_UP;
        let look =
            Look { samples: before.samples, distance, range, off_line, value: absolute, mean: mean + first };
        let found = is_known.then(|| self.judge(sample.at, look)).flatten();
        self.usual.push(distance);
        self.peaks.push(distance);
        // NOVELTY-2.
        self.joining.push_back(pair);
        if self.joining.len() > LAG {
            let joins = self.joining.pop_front().expect("the queue is longer than the lag");
            self.past.add(joins, GRAIN * range);
        }
        found
    }

    pub(super) fn is_sound(&self) -> bool {
        let Self { seen, long, line, line_error, past, joining, step, usual, peaks, alarm } = self;
        seen.is_none_or(SoFar::is_sound)
            && long.is_sound(LONG)
            && line.is_sound()
            && [line_error, step].into_iter().all(Mean::is_sound)
            && past.is_sound()
            && joining.len() <= LAG
            && joining.iter().all(Pair::is_sound)
            && is_count(usual.sum)
            && is_count(usual.weight)
            && peaks.is_sound()
            && is_count(alarm.strength)
            && alarm.age.is_none_or(|age| age < MOST)
    }

    fn judge(&mut self, at: UnixMillis, look: Look) -> Option<(f64, Explanation)> {
        let Look { samples, distance, range, off_line, value, mean } = look;
        // NOVELTY-4.
        let usual = self.usual.mean();
        let unit = (3.0 * usual + GRAIN * range + 0.3 * self.step.mean).max(1e-12);
        // NOVELTY-7.
        let unit = unit.max(AGAIN * self.peaks.often() / BOUND);
        let known = count(samples) / (count(samples) + 100.0);
        // NOVELTY-6.
        let strength = (distance - usual).max(0.0) / unit * known * off_line;
        // NOVELTY-5.
        if strength <= 0.0 || !self.alarm.may_follow(strength, samples) {
            return None;
        }
        self.alarm = Alarm { strength, age: Some(0) };
        let seen = Seen::Novel { value, mean, distance, usual };
        Some((strength / BOUND, Explanation { seen, since: at }))
    }

    /// Updates the trend line and returns the fraction of the strength that NOVELTY-6 keeps, from 0 to 1.
    fn distance_from_line(&mut self, value: f64) -> f64 {
        let kept = match self.line.prediction() {
            Some(predicted) => {
                let error = (value - predicted).abs();
                let usual = self.line_error.mean;
                let kept = if usual > 0.0 { ((error / usual - 4.0) / 2.0).clamp(0.0, 1.0) } else { 1.0 };
                self.line_error.push(error, LINE_SPAN);
                kept
            }
            None => {
                self.line_error = Mean::default();
                1.0
            }
        };
        self.line.push(value);
        kept
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "rounding is intended, and every quantity is well within the range of f32"
)]
fn pair(value: f64, mean: f64) -> Pair {
    Pair { short: value as f32, long: (mean * LONG_WEIGHT) as f32 }
}

impl SoFar {
    fn is_sound(self) -> bool {
        let Self { first, last, low, high, samples } = self;
        [first, last, low, high].into_iter().all(is_number) && low <= high && samples < MOST
    }
}

impl Mean {
    pub(super) const fn mean(&self) -> f64 {
        self.mean
    }

    pub(super) fn is_sound(&self) -> bool {
        is_count(self.values) && is_count(self.mean)
    }

    pub(super) fn push(&mut self, value: f64, span: f64) {
        self.values = (self.values + 1.0).min(span);
        self.mean += (value - self.mean) / self.values;
    }
}

impl Usual {
    fn push(&mut self, distance: f64) {
        self.sum = self.sum * KEEPS + distance;
        self.weight = self.weight * KEEPS + 1.0;
    }

    fn mean(self) -> f64 {
        self.sum / self.weight.max(1.0)
    }
}

impl Alarm {
    fn grow_older(&mut self) {
        self.strength *= FADES;
        self.age = self.age.map(|age| age + 1);
    }

    fn may_follow(self, strength: f64, samples: u64) -> bool {
        let silence = (SILENCE + (SILENCE_SHARE * count(samples)).trunc()).min(SILENCE_MOST);
        self.age.is_none_or(|age| count(age) >= silence) || strength > self.strength * LOUDER
    }
}
