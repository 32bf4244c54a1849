//! What all detectors share: a sample, a verdict, and the numbers of a sound state.
//!
//! It detects nothing. Invariant: a verdict's score and its finding agree (SERIES-2).

use super::explanation::Explanation;
use quorate_types::{Millis, Quantity, Sensitivity, UnixMillis};

/// From this score on a verdict is a finding (SERIES-2).
pub const FOUND: f64 = 0.5;

/// The canonical bytes of a detector's state (SERIES-4): ten thousand series fit beside all else that a replica holds.
pub const MAX_STATE_BYTES: usize = 10 * 1024;

/// One measured value of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Its own time.
    pub at: UnixMillis,
    /// The value.
    pub value: Quantity,
}

/// What a detector says of one sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Verdict {
    /// How unusual it is, from 0 to 1 (SERIES-2).
    pub score: f64,
    /// The explanation, if it is a finding (SERIES-3).
    pub finding: Option<Explanation>,
}

impl Verdict {
    /// Nothing to say.
    pub const QUIET: Self = Self { score: 0.0, finding: None };

    /// A verdict whose `strength` is measured in its detector's own bound: 1 is just a finding. The score is
    /// `strength / (strength + 1)`.
    pub(super) fn new(strength: f64, explanation: Explanation) -> Self {
        let strength = strength.max(0.0);
        let score = strength / (strength + 1.0);
        Self { score, finding: (score >= FOUND).then_some(explanation) }
    }
}

/// How much stronger than at normal sensitivity a finding must be.
pub(super) const fn bar(sensitivity: Sensitivity) -> f64 {
    match sensitivity {
        Sensitivity::Low => 1.5,
        Sensitivity::Normal => 1.0,
        Sensitivity::High => 0.75,
    }
}

/// No count in a state reaches it: counts are exact as doubles below 2^53, which is centuries of samples.
pub(super) const MOST: u64 = 1 << 53;

/// Whether a number of a state is one that samples lead to: quantities are below 2 * 10^29, and the largest sums are of some
/// thousand of their squares, weighted by squares of hours.
pub(super) fn is_number(number: f64) -> bool {
    number.abs() < 1e90
}

/// The same of a number that is never below zero: a count, a weight, a size.
pub(super) fn is_count(number: f64) -> bool {
    (0.0..1e90).contains(&number)
}

/// A span in seconds.
#[expect(clippy::cast_precision_loss, reason = "spans below 285,000 years are exact to the millisecond")]
pub(super) const fn seconds(span: Millis) -> f64 {
    span.as_millis() as f64 / 1000.0
}

/// A count as a divisor.
#[expect(clippy::cast_precision_loss, reason = "no detector counts beyond 2^53")]
pub(super) const fn count(count: u64) -> f64 {
    count as f64
}
