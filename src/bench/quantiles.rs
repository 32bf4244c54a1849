//! Exact quantiles of measured durations. Every duration is stored.
//!
//! Invariant: a quantile is always a measured duration, never an interpolated one.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of stored durations, enough for one hour at 1,000 per second. Later durations are
/// ignored.
const MAX_DURATIONS: usize = 4_000_000;

/// A collection of measured durations, in microseconds.
#[derive(Clone, Debug, Default)]
pub struct Durations(Vec<u32>);

/// A summary of measured durations, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quantiles {
    pub count: usize,
    /// The median.
    pub p50_us: u32,
    pub p99_us: u32,
    pub max_us: u32,
}

impl Durations {
    pub fn add(&mut self, duration: Duration) {
        if self.0.len() < MAX_DURATIONS {
            self.0.push(u32::try_from(duration.as_micros()).unwrap_or(u32::MAX));
        }
    }

    pub(crate) fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    #[must_use]
    pub fn quantiles(mut self) -> Quantiles {
        self.0.sort_unstable();
        let at = |hundredths: usize| {
            // The nearest-rank method: the smallest value that at least this percentage of all values do not
            // exceed.
            let rank = (self.0.len() * hundredths).div_ceil(100).max(1);
            self.0.get(rank - 1).copied().unwrap_or_default()
        };
        Quantiles { count: self.0.len(), p50_us: at(50), p99_us: at(99), max_us: at(100) }
    }
}

#[cfg(test)]
mod tests {
    use super::{Durations, Quantiles};
    use std::time::Duration;

    #[test]
    fn quantiles_use_the_nearest_rank() {
        let of = |millis: &[u64]| {
            let mut durations = Durations::default();
            millis.iter().for_each(|one| durations.add(Duration::from_millis(*one)));
            durations.quantiles()
        };
        assert_eq!(of(&[]), Quantiles::default());
        assert_eq!(of(&[3]), Quantiles { count: 1, p50_us: 3_000, p99_us: 3_000, max_us: 3_000 });
        let hundred: Vec<u64> = (1..=100).rev().collect();
        assert_eq!(of(&hundred), Quantiles { count: 100, p50_us: 50_000, p99_us: 99_000, max_us: 100_000 });
    }
}
