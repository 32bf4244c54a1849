//! Fixed-point measurements, whose sum is bit-identical in any order and on any machine. Floating-point
//! values are converted at the ingest endpoint.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{fmt, str::FromStr};

/// A fixed-point measurement, stored as a 128-bit count of billionths (10^-9). Its range is about ±1.7e29.
///
/// Addition saturates, and division rounds toward zero. Values with a magnitude below 10^-9 are 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize,
)]
pub struct Quantity(i128);

/// An error from converting a float or a string to a [`Quantity`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The value is infinite or NaN.
    #[error("the value is not finite")]
    NotFinite,
    /// The value is outside ±1e29.
    #[error("the value is outside ±1e29")]
    OutOfRange,
    /// The text is not a decimal number.
    #[error("{0:?} is not a decimal number with at most 9 digits after the point")]
    NotDecimal(String),
}

impl Quantity {
    /// The value 0.
    pub const ZERO: Self = Self(0);
    /// The value 1.
    pub const ONE: Self = Self(Self::NANOS_PER_UNIT);
    /// The number of decimal places that a quantity stores.
    pub const SCALE: u32 = 9;
    const NANOS_PER_UNIT: i128 = 1_000_000_000;

    /// Rounds a finite float to the nearest billionth. Ties round away from zero.
    ///
    /// # Errors
    /// Returns [`QuantityError`] if the value is not finite or is outside ±1e29.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the range is checked first, and the scaled value is a whole number"
    )]
    pub fn from_f64(value: f64) -> Result<Self, QuantityError> {
        if !value.is_finite() {
            return Err(QuantityError::NotFinite);
        }
        if value.abs() > 1e29 {
            return Err(QuantityError::OutOfRange);
        }
        // The integer part converts exactly to 128 bits. Only the fraction is scaled as a float, so large
        // values lose no precision.
        let whole = value.trunc();
        let fraction = ((value - whole) * 1e9).round();
        Ok(Self(whole as i128 * Self::NANOS_PER_UNIT + fraction as i128))
    }

    /// Converts a signed integer to a quantity.
    #[must_use]
    pub const fn from_i64(value: i64) -> Self {
        Self(value as i128 * Self::NANOS_PER_UNIT)
    }

    /// Converts an unsigned integer to a quantity.
    #[must_use]
    pub const fn from_u64(value: u64) -> Self {
        Self(value as i128 * Self::NANOS_PER_UNIT)
    }

    /// Creates a quantity from a count of billionths.
    #[must_use]
    pub const fn from_nanos(nanos: i128) -> Self {
        Self(nanos)
    }

    /// Returns the value as a count of billionths.
    #[must_use]
    pub const fn as_nanos(self) -> i128 {
        self.0
    }

    /// Returns the nearest float, for display and dashboards.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a display value")]
    pub fn to_f64(self) -> f64 {
        self.0 as f64 / 1e9
    }

    /// Returns the value as an `i64`, or `None` if it has a fractional part or does not fit.
    #[must_use]
    pub fn to_i64(self) -> Option<i64> {
        if self.0 % Self::NANOS_PER_UNIT != 0 {
            return None;
        }
        i64::try_from(self.0 / Self::NANOS_PER_UNIT).ok()
    }

    /// Adds two quantities, saturating on overflow.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    /// Subtracts `other`, saturating on overflow.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }

    /// Divides by `count`, rounding toward zero. Returns `None` if `count` is zero.
    #[must_use]
    pub const fn divided_by(self, count: u64) -> Option<Self> {
        match self.0.checked_div(count as i128) {
            Some(nanos) => Some(Self(nanos)),
            None => None,
        }
    }

    /// Multiplies by an integer, saturating on overflow.
    #[must_use]
    pub const fn times(self, factor: i64) -> Self {
        Self(self.0.saturating_mul(factor as i128))
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = self.0 / Self::NANOS_PER_UNIT;
        let fraction = (self.0 % Self::NANOS_PER_UNIT).unsigned_abs();
        // Between -1 and 0, `whole` is zero and so does not carry the sign.
        let sign = if self.0 < 0 && whole == 0 { "-" } else { "" };
        if fraction == 0 {
            write!(f, "{whole}")
        } else {
            let digits = format!("{fraction:09}");
            write!(f, "{sign}{whole}.{}", digits.trim_end_matches('0'))
        }
    }
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let refused = || QuantityError::NotDecimal(text.to_owned());
        let (negative, digits) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        // With at most 29 whole digits and nine decimal places, the value fits.
        if !is_digits(whole) || !is_digits(fraction) || whole.len() > 29 || fraction.len() > 9 {
            return Err(refused());
        }
        let whole: i128 = whole.parse().map_err(|_| refused())?;
        let fraction: i128 = format!("{fraction:0<9}").parse().map_err(|_| refused())?;
        let nanos = whole * Self::NANOS_PER_UNIT + fraction;
        Ok(Self(if negative { -nanos } else { nanos }))
    }
}

#[cfg(test)]
mod tests {
    use super::Quantity;

    #[test]
    fn floats_round_to_the_nearest_billionth() {
        let nanos = |value| Quantity::from_f64(value).map(Quantity::as_nanos);
        assert_eq!(nanos(1.5), Ok(1_500_000_000));
        assert_eq!(nanos(-0.000_000_001_4), Ok(-1));
        assert_eq!(nanos(704_334.712), Ok(704_334_712_000_000));
        assert_eq!(nanos(9_007_199_254_740_993.0), Ok(9_007_199_254_740_992_000_000_000));
        assert!(nanos(f64::NAN).is_err());
        assert!(nanos(1e30).is_err());
    }

    #[test]
    fn decimals_round_trip_and_invalid_text_is_rejected() {
        for text in ["0", "1", "-1", "0.5", "-0.25", "123.000000001"] {
            assert_eq!(text.parse::<Quantity>().map(|q| q.to_string()), Ok(text.to_owned()));
        }
        for text in ["", "-", "1.", ".5", "1e3", "1.0000000001", "+1", "0x1"] {
            assert!(text.parse::<Quantity>().is_err(), "{text:?}");
        }
    }
}
