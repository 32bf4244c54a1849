//! Limits a float to zero or more, with the same bits in every build (ADR 0012).

/// `(-0.0).max(0.0)` may return either zero, and an unoptimised build returns the negative one. The sign is part of the
/// replicated state, so use this instead of `max(0.0)`.
pub(crate) trait AtLeastZero {
    fn at_least_zero(self) -> f64;
}

impl AtLeastZero for f64 {
    fn at_least_zero(self) -> f64 {
        if self > 0.0 { self } else { 0.0 }
    }
}
