//! The range detector: reports a value that lies outside the range of all earlier values by a fraction of
//! that range. Invariant: the range only grows, so a level that stays outside it is reported once.
//!
//! - **RANGE-1** The first [`WARM_UP_SAMPLES`] samples only train the detector.
//! - **RANGE-2** The strength is the distance beyond the range, divided by a quarter of the range's width. If
//!   the width is zero, any other value has the maximum strength.
//! - **RANGE-3** Every value extends the range, including a value that is reported.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Anomaly, Explanation},
    sample::{DetectorVerdict, SeriesSample, has_plausible_magnitude},
};

/// The number of initial samples that train the detector without producing findings.
const WARM_UP_SAMPLES: u64 = 300;
/// How far a value must lie outside the range of all earlier values to be a finding, as a fraction of that
/// range's width.
const THRESHOLD_FRACTION: f64 = 0.25;

/// The range detector and its state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct RangeDetector {
    range: Option<(f64, f64)>,
    samples: u64,
}

impl RangeDetector {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self { range: None, samples: 0 }
    }

    /// Scores the next sample and learns from it.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let value = sample.value.to_f64();
        let (low, high) = self.range.unwrap_or((value, value));
        // RANGE-3: every value extends the range, so a lasting new level is reported once.
        self.range = Some((low.min(value), high.max(value)));
        self.samples = self.samples.saturating_add(1);
        // The end of the earlier range that the value is beyond, if it is outside that range.
        let end = if value > high { high } else { low };
        // RANGE-1: the first samples only train the detector.
        if self.samples <= WARM_UP_SAMPLES || (low..=high).contains(&value) {
            return DetectorVerdict::QUIET;
        }
        let excess = (value - end).abs();
        let width = high - low;
        // RANGE-2: if all earlier values were equal, any other value has the maximum strength.
        let strength = if width > 0.0 { excess / (THRESHOLD_FRACTION * width) } else { f64::MAX };
        // The cap keeps the score below 1.
        let strength = strength.min(1e12);
        DetectorVerdict::new(
            strength,
            Explanation { seen: Anomaly::Outside { value, end, width }, since: sample.at },
        )
    }

    pub(super) fn is_valid(&self) -> bool {
        self.range.is_none_or(|(low, high)| {
            has_plausible_magnitude(low) && has_plausible_magnitude(high) && low <= high
        })
    }
}
