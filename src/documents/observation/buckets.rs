//! Histogram buckets: integer counts per value range, which can be summed over processes and windows.
//!
//! Exponential buckets are stored by index. At scale s, bucket i holds the values above 2^(i/2^s) and up to
//! 2^((i+1)/2^s). Merging adjacent buckets lowers the scale by one and is exact, so the order of additions
//! does not matter.
//!
//! Under rules 3, explicit bounds and the minimum and maximum are stored unchanged, and a quantile is the
//! range of its bucket. Earlier rules round explicit bounds to exponential buckets, and use the bucket's
//! upper bound as the quantile.
//!
//! Invariant: buckets are sorted by index, none is empty, and every index is valid for the scale.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{cmp::Ordering, io, sync::LazyLock};

use super::ranges::{BucketBound, ExplicitBuckets};
use crate::finding::UNBOUNDED_SENTINEL;
use quorate_types::Quantity;

/// The maximum number of buckets that the monitor stores per series. It matches the default of the
/// OpenTelemetry SDKs.
pub const MAX_BUCKETS: usize = 160;

/// The maximum number of buckets per series in a report. If the values span a factor of 1,000, each bucket is
/// 19% wide. A few thousand such series fit into a report.
pub const MAX_REPORTED_BUCKETS: usize = 64;

/// The exponential histogram scale that is used to approximate explicit bucket bounds. At this scale, each
/// bucket is 0.3% wide.
const APPROXIMATION_SCALE: i8 = 8;

const VALID_SCALES: std::ops::RangeInclusive<i8> = -10..=20;

/// A bound on the binary exponent of any `f64`.
const MAX_BINARY_EXPONENT: i64 = 1_100;

/// The maximum number of bucket counts in one data point. It is about 100 times what SDKs send.
pub const MAX_BUCKETS_PER_DATA_POINT: usize = 16_384;

type ExponentialBucket = (i32, u64);

/// The lowest and highest value that a bucket can hold, and how many it holds.
#[derive(Clone, Copy)]
struct BucketInterval {
    low: Quantity,
    high: Quantity,
    count: u64,
}

/// A histogram's counts per value range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Buckets {
    scale: i8,
    /// The number of values that are zero or indistinguishable from zero.
    zero: u64,
    /// The buckets for negative values, indexed by absolute value.
    negative: Vec<ExponentialBucket>,
    positive: Vec<ExponentialBucket>,
    /// The buckets with explicit bounds (since rules version 3).
    ranges: ExplicitBuckets,
    /// The minimum and maximum of the values in all buckets. Present only if every data point reported its
    /// minimum and maximum (since rules version 3).
    extremes: Option<(BucketBound, BucketBound)>,
}

/// The tag byte that starts an encoded histogram that has explicit bounds or a minimum and maximum (since
/// rules version 3). Other histograms start with their scale, and this byte is never a valid scale.
const EXACT_ENCODING_TAG: i8 = i8::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketsError {
    #[error("the histogram scale must be from -10 to 20")]
    Scale,
    /// An index is outside the range of `f64` or out of order, or there are too many buckets.
    #[error("a histogram bucket is out of range or out of order, or there are too many buckets")]
    Index,
    /// The bucket bounds are not finite or not strictly increasing, or there is not exactly one more count
    /// than there are bounds.
    #[error(
        "histogram bounds must be finite and strictly increasing, and there must be exactly one bound \
         fewer than there are buckets"
    )]
    Bounds,
}

impl Default for Buckets {
    fn default() -> Self {
        Self {
            // Merging takes the coarser of two scales, so an empty histogram has the finest.
            scale: *VALID_SCALES.end(),
            zero: 0,
            negative: Vec::new(),
            positive: Vec::new(),
            ranges: ExplicitBuckets::EMPTY,
            extremes: None,
        }
    }
}

impl Buckets {
    /// Builds buckets from a client's exponential histogram. The positive and the negative buckets are each
    /// given as the index of the first bucket and a list of consecutive counts. If there are more than
    /// [`MAX_BUCKETS`] buckets, they are merged into wider ones.
    ///
    /// # Errors
    /// Returns [`BucketsError`] if the scale or an index is out of range, or there are too many counts.
    pub fn from_exponential_counts(
        scale: i64,
        zero: u64,
        negative: (i64, &[u64]),
        positive: (i64, &[u64]),
    ) -> Result<Self, BucketsError> {
        let scale = i8::try_from(scale)
            .ok()
            .filter(|scale| VALID_SCALES.contains(scale))
            .ok_or(BucketsError::Scale)?;
        // Converts consecutive counts to the non-empty buckets with their indexes.
        let read_side = |offset: i64, counts: &[u64]| {
            if counts.len() > MAX_BUCKETS_PER_DATA_POINT {
                return Err(BucketsError::Index);
            }
            let mut buckets = Vec::new();
            for (position, count) in (0_i64..).zip(counts).filter(|(_, count)| **count > 0) {
                let index = offset.checked_add(position).and_then(|index| i32::try_from(index).ok());
                let index = index.filter(|index| is_valid_index(scale, *index)).ok_or(BucketsError::Index)?;
                buckets.push((index, *count));
            }
            Ok(buckets)
        };
        let (negative_offset, negative_counts) = negative;
        let (positive_offset, positive_counts) = positive;
        let negative = read_side(negative_offset, negative_counts)?;
        let positive = read_side(positive_offset, positive_counts)?;
        Ok(Self { scale, zero, negative, positive, ..Self::default() }.limit_buckets(MAX_BUCKETS))
    }

    /// Builds exponential buckets from explicit bounds. Each value is counted at its bucket's upper bound,
    /// and values above the last bound are counted at that bound. The result is empty if there are no bounds
    /// or counts.
    pub fn approximate_from_bounds(bounds: &[f64], counts: &[u64]) -> Result<Self, BucketsError> {
        Ok(Self::from_explicit_bounds(bounds, counts)?.round_to_exponential())
    }

    /// Builds buckets that keep the explicit bounds exactly. The result is empty if there are no bounds or
    /// counts.
    pub fn from_explicit_bounds(bounds: &[f64], counts: &[u64]) -> Result<Self, BucketsError> {
        // The last bucket is open, so it has a count but no bound.
        let are_counts_valid = counts.is_empty() || counts.len() == bounds.len() + 1;
        let are_bounds_valid =
            bounds.iter().all(|bound| bound.is_finite()) && bounds.is_sorted_by(|one, next| one < next);
        if !are_counts_valid || !are_bounds_valid || counts.len() > MAX_BUCKETS_PER_DATA_POINT {
            return Err(BucketsError::Bounds);
        }
        let ranges =
            if bounds.is_empty() { ExplicitBuckets::EMPTY } else { ExplicitBuckets::new(bounds, counts) };
        Ok(Self { ranges, ..Self::default() })
    }

    /// Stores the minimum and maximum of a data point that has `count` values. If the histogram is empty,
    /// also adds one bucket that holds all of these values. Does nothing if `count` is 0, or if the minimum
    /// or maximum is missing or invalid.
    #[must_use]
    pub fn with_extremes(mut self, count: u64, min: Option<f64>, max: Option<f64>) -> Self {
        let Some(min) = min else { return self };
        let Some(max) = max else { return self };
        if count > 0 && min.is_finite() && max.is_finite() && min <= max {
            if self.is_empty() {
                self.ranges = ExplicitBuckets::new(&[], &[count]);
            }
            self.extremes = Some((BucketBound::new(min), BucketBound::new(max)));
        }
        self
    }

    /// Returns whether the histogram has explicit bucket bounds, or a minimum and maximum. Only rules 3 can
    /// encode these.
    #[must_use]
    pub const fn is_exact(&self) -> bool {
        !self.ranges.0.is_empty() || self.extremes.is_some()
    }

    /// Returns the histogram in the form that rules 1 and 2 use: without the minimum and maximum, and with
    /// the count of each explicit bucket moved into the exponential bucket that contains its bound.
    #[must_use]
    pub fn round_to_exponential(&self) -> Self {
        let exponential = Self { ranges: ExplicitBuckets::EMPTY, extremes: None, ..self.clone() };
        let explicit = self.explicit_buckets_as_exponential();
        if exponential.is_empty() { explicit } else { exponential.merge(&explicit) }
    }

    /// Returns a histogram of only the explicit buckets, with each count moved into the exponential bucket
    /// that contains its bound. The count of a bucket without any finite bound is dropped.
    fn explicit_buckets_as_exponential(&self) -> Self {
        let mut converted = Self { scale: APPROXIMATION_SCALE, ..Self::default() };
        for ((lower, upper), count) in &self.ranges.0 {
            // Count each value at its bucket's upper bound, or at the lower bound for the last, open bucket.
            let bound = if *upper == BucketBound::INFINITY { lower.to_f64() } else { upper.to_f64() };
            // A bucket without any finite bound cannot be placed.
            if bound.is_infinite() {
                continue;
            }
            let is_negative = bound < 0.0;
            match bucket_index_of(bound.abs(), is_negative) {
                // The bound is effectively zero.
                None => converted.zero = converted.zero.saturating_add(*count),
                Some(index) if is_negative => converted.negative.push((index, *count)),
                Some(index) => converted.positive.push((index, *count)),
            }
        }
        for side in [&mut converted.negative, &mut converted.positive] {
            side.sort_unstable();
            // A shift of 0 only merges the buckets that have the same index.
            *side = downscale(side, 0);
        }
        converted.limit_buckets(MAX_BUCKETS)
    }

    /// Returns whether the histogram contains no values.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.zero == 0 && self.bucket_count() == 0
    }

    /// Returns the number of non-empty buckets, excluding the zero bucket.
    #[must_use]
    pub const fn bucket_count(&self) -> usize {
        self.exponential_bucket_count() + self.ranges.0.len()
    }

    const fn exponential_bucket_count(&self) -> usize {
        self.negative.len() + self.positive.len()
    }

    /// Returns the histogram of both sets of values.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        // The minimum and maximum stay known only if every non-empty side has them.
        let extremes = match (self.extremes, other.extremes) {
            (Some((min, max)), Some((other_min, other_max))) => {
                Some((min.min(other_min), max.max(other_max)))
            }
            (extremes, None) if other.is_empty() => extremes,
            (None, extremes) if self.is_empty() => extremes,
            (_, _) => None,
        };
        let ranges = self.ranges.merge(&other.ranges);
        Self { ranges, extremes, ..self.combine(other, u64::saturating_add) }.limit_buckets(MAX_BUCKETS)
    }

    /// Returns the histogram in which each value occurs `factor` times.
    #[must_use]
    pub fn times(&self, factor: u64) -> Self {
        let mut scaled = self.clone();
        let exponential = scaled.negative.iter_mut().chain(&mut scaled.positive).map(|(_, count)| count);
        let explicit = scaled.ranges.0.iter_mut().map(|(_, count)| count);
        for count in exponential.chain(explicit).chain([&mut scaled.zero]) {
            *count = count.saturating_mul(factor);
        }
        scaled
    }

    /// Subtracts `earlier` from this cumulative histogram, and returns a histogram of the values added since.
    /// An exponential bucket whose count decreased counts as empty. The result is empty if the explicit
    /// bounds changed.
    #[must_use]
    pub fn increase_since(&self, earlier: &Self) -> Self {
        let Some(ranges) = self.ranges.increase_since(&earlier.ranges) else { return Self::default() };
        let risen = Self { ranges, ..self.combine(earlier, u64::saturating_sub) }.limit_buckets(MAX_BUCKETS);
        // The minimum and maximum of a cumulative stream cover all of its values, including the new ones.
        let extremes = if risen.is_empty() { None } else { self.extremes };
        Self { extremes, ..risen }
    }

    /// Combines the exponential buckets of two histograms at the coarser of their scales, applying `join` to
    /// each pair of counts.
    fn combine(&self, other: &Self, join: fn(u64, u64) -> u64) -> Self {
        let scale = self.scale.min(other.scale);
        let (left_negative, left_positive) = self.buckets_at_scale(scale);
        let (right_negative, right_positive) = other.buckets_at_scale(scale);
        Self {
            scale,
            zero: join(self.zero, other.zero),
            negative: merge_buckets(&left_negative, &right_negative, join),
            positive: merge_buckets(&left_positive, &right_positive, join),
            ..Self::default()
        }
    }

    /// Merges adjacent exponential buckets until at most `most` of them are non-empty, or the scale is the
    /// coarsest. Buckets with explicit bounds are merged only if there are more than [`MAX_BUCKETS`] of them.
    #[must_use]
    pub fn limit_buckets(mut self, most: usize) -> Self {
        while self.exponential_bucket_count() > most && self.scale > *VALID_SCALES.start() {
            (self.negative, self.positive) = self.buckets_at_scale(self.scale - 1);
            self.scale -= 1;
        }
        // Without buckets the scale has no meaning. Reset it, so that equal histograms compare equal.
        if self.exponential_bucket_count() == 0 {
            self.scale = *VALID_SCALES.end();
        }
        Self { ranges: self.ranges.limit_ranges(MAX_BUCKETS), ..self }
    }

    /// Returns the negative and the positive buckets at a coarser scale.
    fn buckets_at_scale(&self, scale: i8) -> (Vec<ExponentialBucket>, Vec<ExponentialBucket>) {
        let shift = u32::from(self.scale.abs_diff(scale));
        (downscale(&self.negative, shift), downscale(&self.positive, shift))
    }

    /// Returns the lowest and highest value that a quantile of `count` values can have, or `None` if no value
    /// is in a bucket.
    ///
    /// If `count` exceeds the total of the buckets, the remaining values may have any size. An end of the
    /// range that has no bound is plus or minus [`UNBOUNDED_SENTINEL`].
    #[must_use]
    pub fn quantile_range(&self, thousandths: u64, count: u64) -> Option<(Quantity, Quantity)> {
        let mut intervals = self.intervals();
        let in_buckets: u128 = intervals.iter().map(|interval| u128::from(interval.count)).sum();
        if in_buckets == 0 {
            return None;
        }
        // Values that are in no bucket get one that covers all numbers.
        let outside_buckets = count.saturating_sub(u64::try_from(in_buckets).unwrap_or(u64::MAX));
        intervals.push(BucketInterval {
            low: Quantity::ZERO.minus(UNBOUNDED_SENTINEL),
            high: UNBOUNDED_SENTINEL,
            count: outside_buckets,
        });
        let total = in_buckets + u128::from(outside_buckets);
        // The quantile is the value at this position in ascending order, counted from 1.
        let rank = (total * u128::from(thousandths)).div_ceil(1_000).max(1);
        // The quantile is lowest if every value lies at the low end of its bucket, and highest if at the high
        // end.
        let lowest = value_at_rank(&mut intervals, rank, |interval| interval.low);
        let highest = value_at_rank(&mut intervals, rank, |interval| interval.high);
        lowest.zip(highest)
    }

    /// Returns each bucket as a closed interval, clamped to the histogram's minimum and maximum if they are
    /// known.
    fn intervals(&self) -> Vec<BucketInterval> {
        // Lower bounds are exclusive, so the closed interval starts one step above them.
        let step = Quantity::from_nanos(1);
        // These are the smallest and the largest magnitude of an exponential bucket.
        let inner_edge = |index: i32| bucket_boundary(i64::from(index), self.scale);
        let outer_edge = |index: i32| bucket_boundary(i64::from(index) + 1, self.scale);
        let negated = |quantity| Quantity::ZERO.minus(quantity);
        let negative = self.negative.iter().map(|&(index, count)| BucketInterval {
            low: negated(outer_edge(index)),
            high: negated(inner_edge(index)),
            count,
        });
        let positive = self.positive.iter().map(|&(index, count)| BucketInterval {
            low: inner_edge(index).plus(step),
            high: outer_edge(index),
            count,
        });
        let explicit = self.ranges.0.iter().map(|((lower, upper), count)| {
            let high = upper.to_quantity();
            // The first bucket can start at zero: OTLP allows a sum only for values that are not negative,
            // and a histogram without a sum is refused. A known minimum is used instead, if there is one.
            let starts_at_zero =
                *lower == BucketBound::NEG_INFINITY && high >= Quantity::ZERO && self.extremes.is_none();
            let low = if starts_at_zero { Quantity::ZERO } else { lower.to_quantity().plus(step) };
            BucketInterval { low, high, count: *count }
        });
        let clamp_to_extremes = |BucketInterval { low, high, count }| {
            // Adding `step` can push the lower end of a very narrow bucket past its upper end.
            let low = low.min(high);
            match self.extremes.map(|(min, max)| (min.to_quantity(), max.to_quantity())) {
                Some((min, max)) if min <= high && low <= max => {
                    BucketInterval { low: low.max(min), high: high.min(max), count }
                }
                // Extremes that contradict a bucket are ignored for it.
                Some(_) | None => BucketInterval { low, high, count },
            }
        };
        let zero = BucketInterval { low: Quantity::ZERO, high: Quantity::ZERO, count: self.zero };
        negative.chain([zero]).chain(positive).chain(explicit).map(clamp_to_extremes).collect()
    }

    /// Returns a quantile as rules 1 and 2 define it: the upper bound of the bucket that contains the
    /// quantile. Returns `None` if the histogram is empty.
    #[must_use]
    pub fn quantile(&self, thousandths: u64) -> Option<Quantity> {
        // An exact histogram has explicit bounds, or a minimum and maximum. Rules 1 and 2 have neither, so
        // round it first.
        if self.is_exact() {
            return self.round_to_exponential().quantile(thousandths);
        }
        let sides = self.negative.iter().chain(&self.positive).map(|(_, count)| u128::from(*count));
        let total = sides.sum::<u128>() + u128::from(self.zero);
        if total == 0 {
            return None;
        }
        // The quantile is the value at this position in ascending order, counted from 1.
        let rank = (total * u128::from(thousandths)).div_ceil(1_000).clamp(1, total);

        // Negative buckets are indexed by magnitude, so the lowest values are in the last one.
        let mut values_so_far = 0;
        for &(index, count) in self.negative.iter().rev() {
            values_so_far += u128::from(count);
            if values_so_far >= rank {
                return Some(Quantity::ZERO.minus(bucket_boundary(i64::from(index), self.scale)));
            }
        }
        values_so_far += u128::from(self.zero);
        if values_so_far >= rank {
            return Some(Quantity::ZERO);
        }
        for &(index, count) in &self.positive {
            values_so_far += u128::from(count);
            if values_so_far >= rank {
                return Some(bucket_boundary(i64::from(index) + 1, self.scale));
            }
        }
        None
    }

    /// Checks the invariants of a decoded histogram: a valid scale, and a bounded number of sorted, non-empty
    /// buckets.
    fn check(&self) -> Result<(), BucketsError> {
        if !VALID_SCALES.contains(&self.scale) {
            return Err(BucketsError::Scale);
        }
        for side in [&self.negative, &self.positive] {
            let are_buckets_valid =
                side.iter().all(|(index, count)| *count > 0 && is_valid_index(self.scale, *index));
            if !are_buckets_valid || !side.is_sorted_by(|(index, _), (next, _)| index < next) {
                return Err(BucketsError::Index);
            }
        }
        let are_extremes_valid =
            self.extremes.is_none_or(|(min, max)| min.is_number() && max.is_number() && min <= max);
        if !self.ranges.is_valid() || !are_extremes_valid {
            return Err(BucketsError::Bounds);
        }
        let bucket_count = self.exponential_bucket_count().max(self.ranges.0.len());
        if bucket_count > MAX_BUCKETS { Err(BucketsError::Index) } else { Ok(()) }
    }
}

impl BorshSerialize for Buckets {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        if self.is_exact() {
            (EXACT_ENCODING_TAG, &self.ranges, self.extremes).serialize(writer)?;
        }
        (self.scale, self.zero, &self.negative, &self.positive).serialize(writer)
    }
}

impl BorshDeserialize for Buckets {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let mut buckets = Self { scale: i8::deserialize_reader(reader)?, ..Self::default() };
        // The tag takes the place of the scale. The fields of rules 3 and the real scale follow it.
        if buckets.scale == EXACT_ENCODING_TAG {
            (buckets.ranges, buckets.extremes, buckets.scale) = BorshDeserialize::deserialize_reader(reader)?;
            if !buckets.is_exact() {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the histogram uses the rules 3 encoding, but has neither explicit bounds nor a \
                         minimum and maximum",
                ));
            }
        }
        (buckets.zero, buckets.negative, buckets.positive) = BorshDeserialize::deserialize_reader(reader)?;
        buckets.check().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(buckets)
    }
}

fn is_valid_index(scale: i8, index: i32) -> bool {
    let exponent = if scale >= 0 { i64::from(index) >> scale } else { i64::from(index) << -scale };
    (-MAX_BINARY_EXPONENT..=MAX_BINARY_EXPONENT).contains(&exponent)
}

/// Downscales sorted buckets by shifting each index right by `shift` bits. Merges buckets that get the same
/// index.
fn downscale(buckets: &[ExponentialBucket], shift: u32) -> Vec<ExponentialBucket> {
    let mut coarse: Vec<ExponentialBucket> = Vec::with_capacity(buckets.len());
    for (index, count) in buckets {
        // A shift by 32 bits or more leaves only the sign.
        let index = index.checked_shr(shift).unwrap_or(if *index < 0 { -1 } else { 0 });
        match coarse.last_mut() {
            Some((last, sum)) if *last == index => *sum = sum.saturating_add(*count),
            Some(_) | None => coarse.push((index, *count)),
        }
    }
    coarse
}

/// Combines two bucket lists of the same scale, applying `join` to the counts at each index. Drops buckets
/// that end up empty.
fn merge_buckets(
    left: &[ExponentialBucket],
    right: &[ExponentialBucket],
    join: fn(u64, u64) -> u64,
) -> Vec<ExponentialBucket> {
    let mut left = left.iter().peekable();
    let mut right = right.iter().peekable();
    let mut all = Vec::with_capacity(left.len().max(right.len()));
    loop {
        let order = match (left.peek(), right.peek()) {
            (Some((one, _)), Some((other, _))) => one.cmp(other),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return all,
        };
        // Take the lower index, from both sides if they have it. A side without that index counts as 0.
        let from_left = if order.is_le() { left.next() } else { None };
        let from_right = if order.is_ge() { right.next() } else { None };
        let count_of = |bucket: Option<&ExponentialBucket>| bucket.map_or(0, |(_, count)| *count);
        let count = join(count_of(from_left), count_of(from_right));
        if let Some((index, _)) = from_left.or(from_right)
            && count > 0
        {
            all.push((*index, count));
        }
    }
}

/// The binary exponents that a quantity can represent. Smaller values become zero, and larger ones saturate.
const REPRESENTABLE_EXPONENTS: std::ops::RangeInclusive<i64> = -64..=97;
const MAX_BOUNDARY_VALUE: f64 = 1e29;

/// Returns 2^(index / 2^scale), clamped to the range of a quantity. It uses only square roots and products,
/// which unlike the system's `exp2` give the same result on every machine.
fn bucket_boundary(index: i64, scale: i8) -> Quantity {
    // Split `index / 2^scale` into its integer part and the bits of its fraction.
    let (exponent, fraction) =
        if scale >= 0 { (index >> scale, index & ((1 << scale) - 1)) } else { (index << -scale, 0) };
    let mut value = power_of_two(exponent);
    let mut root = 2.0_f64;
    // From the top, the bits of the fraction are worth 1/2, 1/4 and so on. A set bit multiplies the value by
    // 2^(1/2), 2^(1/4) and so on, and each of these is the square root of the one before.
    for bit in (0..scale).rev() {
        root = root.sqrt();
        if fraction >> bit & 1 == 1 {
            value *= root;
        }
    }
    Quantity::from_f64(value.min(MAX_BOUNDARY_VALUE)).unwrap_or(Quantity::ZERO)
}

fn power_of_two(exponent: i64) -> f64 {
    const F64_EXPONENT_BIAS: i64 = 1_023;
    let exponent = exponent.clamp(*REPRESENTABLE_EXPONENTS.start(), *REPRESENTABLE_EXPONENTS.end());
    f64::from_bits((exponent + F64_EXPONENT_BIAS).unsigned_abs() << 52)
}

/// The bucket boundaries between 1 and 2 at [`APPROXIMATION_SCALE`].
static BOUNDARIES_FROM_ONE_TO_TWO: LazyLock<Vec<f64>> = LazyLock::new(|| {
    let boundary = |fraction: u32| {
        let mut value = 1.0;
        let mut root = 2.0_f64;
        for bit in (0..APPROXIMATION_SCALE).rev() {
            root = root.sqrt();
            if fraction >> bit & 1 == 1 {
                value *= root;
            }
        }
        value
    };
    (0..1 << APPROXIMATION_SCALE).map(boundary).collect()
});

/// Returns the bucket index at [`APPROXIMATION_SCALE`] for a value of this `magnitude`, or `None` if it is
/// effectively zero.
///
/// For a positive value, this is the bucket with the smallest upper bound that is at least `magnitude`. For a
/// negative value, it is the bucket with the largest lower bound that is at most `magnitude`.
fn bucket_index_of(magnitude: f64, is_negative: bool) -> Option<i32> {
    // Split `magnitude` into `mantissa * 2^exponent`, from its IEEE 754 bits.
    const FRACTION_BITS: u32 = 52;
    const FRACTION_MASK: u64 = (1 << FRACTION_BITS) - 1;
    const EXPONENT_BIAS: i64 = 1_023;
    let bits = magnitude.to_bits();
    let exponent = i64::try_from(bits >> FRACTION_BITS).unwrap_or(0) - EXPONENT_BIAS;
    if exponent < *REPRESENTABLE_EXPONENTS.start() {
        return None;
    }
    // All values that are too large for a quantity share one bucket.
    if exponent > *REPRESENTABLE_EXPONENTS.end() {
        return i32::try_from((REPRESENTABLE_EXPONENTS.end() + 1) << APPROXIMATION_SCALE).ok();
    }
    // The fraction with the exponent bits of 1.0 is the mantissa, from 1 to 2.
    let mantissa = f64::from_bits((bits & FRACTION_MASK) | 1.0_f64.to_bits());
    // Count the boundaries below the mantissa. For a negative value, include one that equals it.
    let boundaries_below = if is_negative {
        BOUNDARIES_FROM_ONE_TO_TWO.partition_point(|boundary| *boundary <= mantissa)
    } else {
        BOUNDARIES_FROM_ONE_TO_TWO.partition_point(|boundary| *boundary < mantissa)
    };
    // Each power of two has 2^scale buckets, and the bucket starts at the last boundary that was counted.
    let first_index_of_power = exponent << APPROXIMATION_SCALE;
    let index_within_power = i64::try_from(boundaries_below).ok()? - 1;
    i32::try_from(first_index_of_power + index_within_power).ok()
}

/// Returns the value at position `rank` in ascending order, counted from 1, if every value were at the same
/// `end` of its interval. Sorts the intervals by that end.
fn value_at_rank(
    intervals: &mut [BucketInterval],
    rank: u128,
    end: fn(&BucketInterval) -> Quantity,
) -> Option<Quantity> {
    intervals.sort_by_key(end);
    let mut values_so_far = 0;
    for interval in intervals {
        values_so_far += u128::from(interval.count);
        if values_so_far >= rank {
            return Some(end(interval));
        }
    }
    None
}

#[cfg(test)]
mod tests;
