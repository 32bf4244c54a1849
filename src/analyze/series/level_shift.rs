//! Detects a lasting change in level, using a two-sided CUSUM of clipped, scaled deviations. A single spike
//! is not a shift. Invariant: no value adds more than [`CLIP`] to a sum, so a finding takes at least
//! [`BOUND`] / [`CLIP`] samples.
//!
//! - **SHIFT-1** The reference level and the usual deviation are plain means over the first [`WARM_UP`]
//!   samples. After that they are moving averages over [`SPAN`] samples, updated only with clipped
//!   deviations. If the whole history fits a straight line, the reference level is that line's prediction, so
//!   a trend is not a shift.
//! - **SHIFT-2** The sums are S+ = max(0, S+ + z - [`SLACK`]), and likewise S- with -z (Page 1954), where z
//!   is the deviation divided by the usual deviation. The strength is the larger sum divided by [`BOUND`].
//! - **SHIFT-3** A finding reports the previous level, the time at which its sum was last 0, and the mean
//!   since then. The reference level then restarts at that mean, and the sums restart at 0.
//! - **SHIFT-4** A shift to a level that the series has had [`OFTEN`] times before is not reported, because
//!   it is a daily cycle rather than an incident. The newest [`KNOWN_LEVELS`] levels are remembered.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Explanation, Seen},
    line::Line,
    sample::{FOUND, MOST, Sample, Verdict, count, is_count, is_number},
};
use quorate_types::UnixMillis;

/// The number of samples that train the detector without producing findings, both initially and after each
/// shift.
pub(super) const WARM_UP: u64 = 300;
/// The number of samples over which the reference level is averaged.
const SPAN: f64 = 1000.0;
/// The cap on a single deviation, as a multiple of the usual deviation.
const CLIP: f64 = 4.0;
/// The amount that a scaled deviation must exceed to increase a sum. Seasonality and noise stay below it on
/// average.
const SLACK: f64 = 1.5;
/// The cumulative sum at which a finding is reported.
const BOUND: f64 = 60.0;

/// The maximum number of earlier levels that are remembered.
const KNOWN_LEVELS: usize = 24;
/// The number of earlier visits after which a shift to a level is no longer reported.
const OFTEN: usize = 3;
/// The tolerance for matching an earlier level, as a multiple of the usual deviation.
const SAME: f64 = 3.0;

/// The level shift detector and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct LevelShift {
    level: f64,
    line: Line,
    usual: f64,
    samples: u64,
    up: Side,
    down: Side,
    /// The earlier levels of the series, oldest first.
    known: VecDeque<f64>,
}

/// One of the two cumulative sums, with the total and count of the values since it was last 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct Side {
    sum: f64,
    values: f64,
    counted: u64,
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
        const NOTHING: Side = Side { sum: 0.0, values: 0.0, counted: 0, since: None };
        let known = VecDeque::new();
        Self { level: 0.0, line: Line::new(), usual: 0.0, samples: 0, up: NOTHING, down: NOTHING, known }
    }

    /// Returns the number of samples that the detector has learned from.
    pub(super) const fn samples(&self) -> u64 {
        self.samples
    }

    /// Scores the next sample and learns from it.
    pub fn look(&mut self, sample: Sample) -> Verdict {
        let value = sample.value.to_f64();
        self.samples = self.samples.saturating_add(1);
        if self.samples == 1 {
            self.level = value;
            return Verdict::QUIET;
        }
        let level = self.line.prediction().unwrap_or(self.level);
        self.line.push(value);
        let deviation = value - level;
        if self.samples <= WARM_UP {
            // SHIFT-1.
            let weight = 1.0 / count(self.samples);
            self.level = level + weight * deviation;
            self.usual += weight * (deviation.abs() - self.usual);
            return Verdict::QUIET;
        }
        let usual = self.usual.max(1e-6 * (level.abs() + 1e-3));
        let scaled = (deviation / usual).clamp(-CLIP, CLIP);
        // SHIFT-2.
        self.up.push(scaled, sample.at, value);
        self.down.push(-scaled, sample.at, value);
        let side = if self.up.sum >= self.down.sum { self.up } else { self.down };
        let since = side.since.unwrap_or(sample.at);
        let to = side.values / count(side.counted.max(1));
        let verdict =
            Verdict::new(side.sum / BOUND, Explanation { seen: Seen::Shift { from: level, to }, since });
        if verdict.score >= FOUND {
            // SHIFT-4.
            let times = self.known.iter().filter(|known| (to - **known).abs() <= SAME * usual).count();
            let mut known = std::mem::take(&mut self.known);
            known.push_back(level);
            if known.len() > KNOWN_LEVELS {
                known.pop_front();
            }
            // SHIFT-3.
            *self = Self { level: to, usual, samples: 1, known, ..Self::new() };
            if times >= OFTEN {
                return Verdict::QUIET;
            }
        } else {
            // SHIFT-1.
            self.level = level + scaled * usual / SPAN;
            self.usual += (scaled.abs() * usual - self.usual) / SPAN;
        }
        verdict
    }

    pub(super) fn is_sound(&self) -> bool {
        let Self { level, line, usual, samples, up, down, known } = self;
        is_number(*level)
            && line.is_sound()
            && is_count(*usual)
            && *samples < MOST
            && [up, down].into_iter().all(Side::is_sound)
            && known.len() <= KNOWN_LEVELS
            && known.iter().copied().all(is_number)
    }
}

impl Side {
    fn is_sound(&self) -> bool {
        is_count(self.sum) && is_number(self.values) && self.counted < MOST
    }

    fn push(&mut self, scaled: f64, at: UnixMillis, value: f64) {
        let sum = self.sum + scaled - SLACK;
        if sum <= 0.0 {
            *self = Self::default();
            return;
        }
        self.sum = sum;
        self.values += value;
        self.counted += 1;
        self.since = self.since.or(Some(at));
    }
}
