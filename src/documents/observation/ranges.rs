//! Exact buckets for histograms with explicit bounds: the number of values in each range `(lower, upper]`.
//!
//! Ranges may overlap, so histograms with different bounds can be summed without loss. Invariant: the ranges
//! are sorted, distinct and not empty.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::finding::UNBOUNDED_SENTINEL;
use quorate_types::Quantity;

/// A bucket bound: an `f64` stored as an integer that sorts in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(super) struct BucketBound(i64);

impl BucketBound {
    pub(super) const NEG_INFINITY: Self = Self::new(f64::NEG_INFINITY);
    pub(super) const INFINITY: Self = Self::new(f64::INFINITY);

    pub(super) const fn new(value: f64) -> Self {
        // Adding zero turns -0.0 into 0.0.
        Self(flip_negative_order((value + 0.0).to_bits().cast_signed()))
    }

    pub(super) const fn to_f64(self) -> f64 {
        f64::from_bits(flip_negative_order(self.0).cast_unsigned())
    }

    /// Converts this bound to the nearest quantity. An infinite or huge bound becomes plus or minus
    /// `UNBOUNDED_SENTINEL`.
    pub(super) fn to_quantity(self) -> Quantity {
        let open = if self.0 < 0 { Quantity::ZERO.minus(UNBOUNDED_SENTINEL) } else { UNBOUNDED_SENTINEL };
        Quantity::from_f64(self.to_f64()).unwrap_or(open)
    }

    /// Returns whether this bound is not NaN. NaN sorts below negative infinity or above positive infinity.
    pub(super) fn is_number(self) -> bool {
        (Self::NEG_INFINITY..=Self::INFINITY).contains(&self)
    }
}

/// Converts the bits of an `f64` to an integer that sorts like the `f64`, by reversing the order of negative
/// values. Applying it twice returns the original bits.
const fn flip_negative_order(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}

/// A lower bound (exclusive) and an upper bound (inclusive).
pub(super) type BucketRange = (BucketBound, BucketBound);

/// The buckets of a histogram with explicit bounds: each value range with its count.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(super) struct ExplicitBuckets(pub(super) Vec<(BucketRange, u64)>);

impl ExplicitBuckets {
    pub(super) const EMPTY: Self = Self(Vec::new());

    /// Builds histogram buckets from increasing bounds and their counts. There must be one more count than
    /// bounds.
    pub(super) fn new(bounds: &[f64], counts: &[u64]) -> Self {
        let bound = |index: usize| bounds.get(index).copied().map(BucketBound::new);
        let range = |index: usize| {
            let lower = index.checked_sub(1).and_then(bound).unwrap_or(BucketBound::NEG_INFINITY);
            (lower, bound(index).unwrap_or(BucketBound::INFINITY))
        };
        let filled = counts.iter().enumerate().filter(|(_, count)| **count > 0);
        Self(filled.map(|(index, count)| (range(index), *count)).collect())
    }

    /// Sorts the buckets, and adds up the counts of equal ranges.
    fn from_unsorted(mut ranges: Vec<(BucketRange, u64)>) -> Self {
        ranges.sort_by_key(|(range, _)| *range);
        // `dedup_by` passes the later of two neighbours first, and removes it if the closure returns `true`.
        ranges.dedup_by(|(range, count), (kept, total)| {
            let is_same = range == kept;
            if is_same {
                *total = total.saturating_add(*count);
            }
            is_same
        });
        Self(ranges)
    }

    pub(super) fn merge(&self, other: &Self) -> Self {
        Self::from_unsorted([&self.0[..], &other.0[..]].concat())
    }

    /// Returns the values added since `earlier`, or `None` if one of its ranges is missing here or has a
    /// lower count.
    pub(super) fn increase_since(&self, earlier: &Self) -> Option<Self> {
        let mut risen = self.0.clone();
        for (range, before) in &earlier.0 {
            let index = risen.binary_search_by_key(range, |(range, _)| *range).ok()?;
            let (_, count) = &mut risen[index];
            *count = count.checked_sub(*before)?;
        }
        risen.retain(|(_, count)| *count > 0);
        Some(Self(risen))
    }

    /// Merges adjacent ranges until at most `most` are left. One range is allowed even if `most` is 0.
    pub(super) fn limit_ranges(mut self, most: usize) -> Self {
        let join = |pair: &[(BucketRange, u64)]| {
            // With an odd number of ranges, the last one has no partner and stays as it is.
            let ((lower, upper), count) = pair[0];
            let Some(&((_, next_upper), next_count)) = pair.get(1) else { return pair[0] };
            ((lower, upper.max(next_upper)), count.saturating_add(next_count))
        };
        while self.0.len() > most.max(1) {
            self = Self::from_unsorted(self.0.chunks(2).map(join).collect());
        }
        self
    }

    pub(super) fn is_valid(&self) -> bool {
        let are_ranges_valid = self.0.iter().all(|((lower, upper), count)| {
            lower.is_number() && upper.is_number() && lower < upper && *count > 0
        });
        are_ranges_valid && self.0.is_sorted_by(|(range, _), (next, _)| range < next)
    }
}
