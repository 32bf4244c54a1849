//! Interval arithmetic on fixed-point numbers (ANA-X2), independent of series and conditions.
//!
//! Invariant: a result contains the exact result for every combination of values in its operands. An
//! operation that overflows 128 bits has no result.

use std::fmt;

use crate::finding::Interval;
use quorate_types::Quantity;

/// A closed interval that contains an unknown number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueRange {
    low: Quantity,
    high: Quantity,
}

impl fmt::Display for ValueRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Interval::from_bounds(self.low, self.high).fmt(f)
    }
}

impl From<Interval> for ValueRange {
    fn from(interval: Interval) -> Self {
        Self::from_endpoints(interval.low, interval.high)
    }
}

const NANOS_PER_UNIT: i128 = Quantity::ONE.as_nanos();

impl ValueRange {
    /// Returns the range that contains only `number`.
    #[must_use]
    pub const fn from_exact_value(number: Quantity) -> Self {
        Self { low: number, high: number }
    }

    /// Returns the range between two numbers, given in either order.
    #[must_use]
    pub fn from_endpoints(one: Quantity, other: Quantity) -> Self {
        Self { low: one.min(other), high: one.max(other) }
    }

    #[must_use]
    pub const fn lower_bound(self) -> Quantity {
        self.low
    }

    #[must_use]
    pub const fn upper_bound(self) -> Quantity {
        self.high
    }

    const fn from_nanos(low: i128, high: i128) -> Self {
        Self { low: Quantity::from_nanos(low), high: Quantity::from_nanos(high) }
    }

    const fn bounds_in_nanos(self) -> (i128, i128) {
        (self.low.as_nanos(), self.high.as_nanos())
    }

    pub(super) fn checked_neg(self) -> Option<Self> {
        let (low, high) = self.bounds_in_nanos();
        Some(Self::from_nanos(high.checked_neg()?, low.checked_neg()?))
    }

    pub(super) fn checked_abs(self) -> Option<Self> {
        let (low, high) = self.bounds_in_nanos();
        let one = low.checked_abs()?;
        let other = high.checked_abs()?;
        let nearest = if low <= 0 && high >= 0 { 0 } else { one.min(other) };
        Some(Self::from_nanos(nearest, one.max(other)))
    }

    pub(super) fn checked_add(self, other: Self) -> Option<Self> {
        let (low, high) = self.bounds_in_nanos();
        let (other_low, other_high) = other.bounds_in_nanos();
        Some(Self::from_nanos(low.checked_add(other_low)?, high.checked_add(other_high)?))
    }

    pub(super) fn checked_sub(self, other: Self) -> Option<Self> {
        self.checked_add(other.checked_neg()?)
    }

    /// Returns the range of all products, rounded outwards to whole billionths, or `None` on overflow.
    pub(super) fn checked_mul(self, other: Self) -> Option<Self> {
        self.apply_to_endpoints(other, |left_nanos, right_nanos| {
            // Multiplying by the integer part of one factor is exact. Only the product with its fractional
            // part must be scaled back to billionths, and rounded.
            let exact_part = (left_nanos / NANOS_PER_UNIT).checked_mul(right_nanos)?;
            let unscaled_rest = (left_nanos % NANOS_PER_UNIT).checked_mul(right_nanos)?;
            let rounded_down =
                exact_part.checked_add(divide_rounding_down(unscaled_rest, NANOS_PER_UNIT)?)?;
            let rounded_up = exact_part.checked_add(divide_rounding_up(unscaled_rest, NANOS_PER_UNIT)?)?;
            Some((rounded_down, rounded_up))
        })
    }

    /// Returns the range of all quotients, rounded outwards to whole billionths. Returns `None` on overflow,
    /// or if the divisor may be zero.
    pub(super) fn checked_div(self, other: Self) -> Option<Self> {
        let (low, high) = other.bounds_in_nanos();
        if low <= 0 && high >= 0 {
            return None;
        }
        self.apply_to_endpoints(other, |dividend, divisor| {
            // Dividing the remainder separately avoids scaling the whole dividend, which could overflow.
            let exact_part = dividend.checked_div(divisor)?.checked_mul(NANOS_PER_UNIT)?;
            let scaled_remainder = dividend.checked_rem(divisor)?.checked_mul(NANOS_PER_UNIT)?;
            let rounded_down = exact_part.checked_add(divide_rounding_down(scaled_remainder, divisor)?)?;
            let rounded_up = exact_part.checked_add(divide_rounding_up(scaled_remainder, divisor)?)?;
            Some((rounded_down, rounded_up))
        })
    }

    pub(super) fn interval_min(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.min(other.high) }
    }

    pub(super) fn interval_max(self, other: Self) -> Self {
        Self { low: self.low.max(other.low), high: self.high.max(other.high) }
    }

    /// Returns the smallest range that contains both ranges.
    pub(super) fn hull(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.max(other.high) }
    }

    /// Applies a binary operation whose minimum and maximum occur at the endpoints of the two ranges.
    /// `operation` takes one endpoint of each range, and returns the result rounded down and rounded up.
    fn apply_to_endpoints(
        self,
        other: Self,
        operation: impl Fn(i128, i128) -> Option<(i128, i128)>,
    ) -> Option<Self> {
        let (low, high) = self.bounds_in_nanos();
        let (other_low, other_high) = other.bounds_in_nanos();
        let mut lowest = i128::MAX;
        let mut highest = i128::MIN;
        for (one, other) in [(low, other_low), (low, other_high), (high, other_low), (high, other_high)] {
            let (rounded_down, rounded_up) = operation(one, other)?;
            lowest = lowest.min(rounded_down);
            highest = highest.max(rounded_up);
        }
        Some(Self::from_nanos(lowest, highest))
    }
}

fn divide_rounding_down(number: i128, divisor: i128) -> Option<i128> {
    let quotient = number.checked_div(divisor)?;
    let rest = number.checked_rem(divisor)?;
    let is_above = rest != 0 && (rest < 0) != (divisor < 0);
    quotient.checked_sub(i128::from(is_above))
}

fn divide_rounding_up(number: i128, divisor: i128) -> Option<i128> {
    let quotient = number.checked_div(divisor)?;
    let rest = number.checked_rem(divisor)?;
    let is_below = rest != 0 && (rest < 0) == (divisor < 0);
    quotient.checked_add(i128::from(is_below))
}
