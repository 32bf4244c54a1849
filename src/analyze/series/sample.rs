//! Types and helpers shared by all series detectors: samples, verdicts, and range checks for the numbers in a
//! detector's state.
//!
//! Invariant: a verdict has a finding exactly when its score reaches the threshold (SERIES-2).

use super::explanation::Explanation;
use crate::zero::AtLeastZero as _;
use quorate_types::{Millis, Quantity, Sensitivity, UnixMillis};

/// The minimum score at which a verdict is a finding (SERIES-2).
pub const FINDING_THRESHOLD: f64 = 0.5;

/// The maximum size of a detector's canonically encoded state (SERIES-4). At this size, 10,000 series fit
/// alongside the rest of a replica's state.
pub const MAX_STATE_BYTES: usize = 10 * 1024;

/// One measured value of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesSample {
    /// The timestamp of the sample.
    pub at: UnixMillis,
    /// The measured value.
    pub value: Quantity,
}

/// A detector's result for one sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DetectorVerdict {
    /// How unusual the sample is, from 0 to 1 (SERIES-2).
    pub score: f64,
    /// The explanation, if the score is high enough for a finding (SERIES-3).
    pub finding: Option<Explanation>,
}

impl DetectorVerdict {
    /// A verdict with a score of zero and no finding.
    pub const QUIET: Self = Self { score: 0.0, finding: None };

    /// Creates a verdict from a `strength` relative to the detector's threshold, so that 1 or more is a
    /// finding. The score is `strength / (strength + 1)`.
    pub(super) fn new(strength: f64, explanation: Explanation) -> Self {
        let strength = strength.at_least_zero();
        let score = strength / (strength + 1.0);
        Self { score, finding: (score >= FINDING_THRESHOLD).then_some(explanation) }
    }
}

/// Returns the factor by which a sensitivity scales a detector's threshold.
pub(super) const fn threshold_factor(sensitivity: Sensitivity) -> f64 {
    match sensitivity {
        Sensitivity::Low => 1.5,
        Sensitivity::Normal => 1.0,
        Sensitivity::High => 0.75,
    }
}

/// The upper bound on counts in a detector's state. Doubles are exact below 2^53, which is centuries of
/// samples.
pub(super) const MAX_COUNT: u64 = 1 << 53;

/// Returns whether a number in a detector's state is small enough to have come from real samples. Sample
/// values are below 2 * 10^29. The largest numbers that a detector stores are sums of a few thousand squared
/// values, each multiplied by a squared time in hours.
pub(super) fn has_plausible_magnitude(number: f64) -> bool {
    number.abs() < 1e90
}

/// Returns whether a count, weight or size in a detector's state is non-negative and could have come from
/// real samples.
pub(super) fn is_plausible_non_negative(number: f64) -> bool {
    (0.0..1e90).contains(&number)
}

#[expect(clippy::cast_precision_loss, reason = "durations below 285,000 years are exact to the millisecond")]
pub(super) const fn duration_to_seconds(span: Millis) -> f64 {
    span.as_millis() as f64 / 1000.0
}

/// Converts a count to a float.
#[expect(clippy::cast_precision_loss, reason = "no detector counts beyond 2^53")]
pub(super) const fn count_to_f64(count: u64) -> f64 {
    count as f64
}
