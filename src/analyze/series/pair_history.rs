//! The quantised history of the novelty detector: a bounded set of (value, long-term mean) pairs in which
//! every pair seen so far is within the set's resolution of a stored pair. It computes distances but does not
//! score them. Invariant: it stores at most [`MAX_PAIRS`] pairs.

use borsh::{BorshDeserialize, BorshSerialize};

use super::sample::is_plausible_non_negative;

/// The maximum number of stored (value, long-term mean) pairs. At this number, the pairs and the samples kept
/// for the long-term mean fit within the size limit for a detector's state.
const MAX_PAIRS: usize = 760;

/// The factor by which the minimum distance between stored (value, long-term mean) pairs grows when the
/// history reaches [`MAX_PAIRS`] pairs.
const COARSENING_FACTOR: f64 = 1.3;

/// A value and its weighted long-term mean, in single precision and relative to the first value of the
/// series.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct ValueMeanPair {
    pub(super) short: f32,
    pub(super) long: f32,
}

impl ValueMeanPair {
    pub(super) fn is_valid(&self) -> bool {
        self.short.is_finite() && self.long.is_finite()
    }

    fn squared_distance(self, other: Self) -> f64 {
        let short = f64::from(self.short) - f64::from(other.short);
        let long = f64::from(self.long) - f64::from(other.long);
        short * short + long * long
    }
}

/// The states that a series has been in. A pair within `resolution` of a stored one is not stored itself.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct PairHistory {
    pairs: Vec<ValueMeanPair>,
    resolution: f64,
}

impl PairHistory {
    pub(super) const fn new() -> Self {
        Self { pairs: Vec::new(), resolution: 0.0 }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.pairs.len() < MAX_PAIRS
            && is_plausible_non_negative(self.resolution)
            && self.pairs.iter().all(ValueMeanPair::is_valid)
    }

    /// Returns the distance from `pair` to the nearest stored (value, long-term mean) pair, or zero if none
    /// is stored.
    pub(super) fn distance_to_nearest(&self, pair: ValueMeanPair) -> f64 {
        min_squared_distance(&self.pairs, pair).map_or(0.0, f64::sqrt)
    }

    /// Stores a (value, long-term mean) pair, unless a stored pair is already close to it. Close means within
    /// the history's resolution or within `floor`, whichever is larger.
    pub(super) fn add(&mut self, pair: ValueMeanPair, floor: f64) {
        let min_distance = self.resolution.max(floor);
        if is_near_any(&self.pairs, pair, min_distance) {
            return;
        }
        // Reserve the exact size, because doubling would exceed the memory bound for the state.
        self.pairs.reserve_exact(MAX_PAIRS - self.pairs.len());
        self.pairs.push(pair);
        // When the history is full, coarsen the resolution and drop the pairs that are now too close.
        while self.pairs.len() >= MAX_PAIRS {
            self.resolution =
                (self.resolution * COARSENING_FACTOR).max(floor).max(f64::from(f32::MIN_POSITIVE));
            let mut kept: Vec<ValueMeanPair> = Vec::with_capacity(MAX_PAIRS);
            for pair in &self.pairs {
                if !is_near_any(&kept, *pair, self.resolution) {
                    kept.push(*pair);
                }
            }
            self.pairs = kept;
        }
    }
}

fn is_near_any(pairs: &[ValueMeanPair], pair: ValueMeanPair, grain: f64) -> bool {
    min_squared_distance(pairs, pair).is_some_and(|squared| squared.sqrt() <= grain)
}

/// Returns the smallest squared distance from `pair` to any of `pairs`. Eight partial minimums are computed
/// side by side to allow vectorization, which does not change the result.
fn min_squared_distance(pairs: &[ValueMeanPair], pair: ValueMeanPair) -> Option<f64> {
    const SIMD_WIDTH: usize = 8;
    let mut least = [f64::INFINITY; SIMD_WIDTH];
    let (whole, rest) = pairs.as_chunks::<SIMD_WIDTH>();
    for chunk in whole {
        for (least, other) in least.iter_mut().zip(chunk) {
            let squared = pair.squared_distance(*other);
            *least = if squared < *least { squared } else { *least };
        }
    }
    let rest = rest.iter().map(|other| pair.squared_distance(*other));
    let least = least.into_iter().chain(rest).fold(f64::INFINITY, f64::min);
    least.is_finite().then_some(least)
}

#[cfg(test)]
mod tests {
    use super::{MAX_PAIRS, PairHistory, ValueMeanPair};

    #[test]
    fn the_history_stays_bounded_and_approximates_every_added_value_mean_pair() {
        let mut past = PairHistory::new();
        let pair = |n: u16| ValueMeanPair { short: f32::from(n % 211), long: f32::from(n % 199) };
        for n in 0..20_000 {
            past.add(pair(n), 0.5);
            assert!(past.pairs.len() < MAX_PAIRS);
        }
        // Each coarsening can replace a pair with one that is up to one resolution step away, so the total
        // error is below the geometric sum.
        let bound = past.resolution / (1.0 - 1.0 / 1.3);
        assert!(past.resolution > 1.0);
        for n in 0..20_000 {
            assert!(past.distance_to_nearest(pair(n)) <= bound);
        }
    }

    #[test]
    fn the_nearest_value_mean_pair_is_found_at_any_position_in_the_history() {
        let mut past = PairHistory::new();
        for n in 0..19_u8 {
            past.add(ValueMeanPair { short: f32::from(n) * 10.0, long: 0.0 }, 0.0);
        }
        for n in 0..19_u8 {
            let near = ValueMeanPair { short: f32::from(n) * 10.0 + 3.0, long: 4.0 };
            assert!((past.distance_to_nearest(near) - 5.0).abs() < 1e-9, "{n}");
        }
    }
}
