//! Points and spans of time in whole milliseconds. Points come from arguments; nothing here reads a clock.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A point in time: milliseconds since 1970-01-01 UTC. Arithmetic saturates.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(description = "Milliseconds since 1970-01-01 UTC")
)]
#[serde(transparent)]
pub struct UnixMillis(u64);

impl UnixMillis {
    /// 1970-01-01 UTC.
    pub const ZERO: Self = Self(0);

    /// Wraps milliseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn new(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// The point `span` later.
    #[must_use]
    pub const fn plus(self, span: Millis) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    /// The point `span` earlier.
    #[must_use]
    pub const fn minus(self, span: Millis) -> Self {
        Self(self.0.saturating_sub(span.0))
    }

    /// How long after `earlier` this point is; zero when it is not after it.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A span of time in milliseconds. Arithmetic saturates.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(description = "A span of time in milliseconds")
)]
#[serde(transparent)]
pub struct Millis(u64);

impl Millis {
    /// No time.
    pub const ZERO: Self = Self(0);

    /// Wraps milliseconds.
    #[must_use]
    pub const fn new(millis: u64) -> Self {
        Self(millis)
    }

    /// Wraps whole seconds.
    #[must_use]
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1000))
    }

    /// The number of milliseconds.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// The sum of two spans.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    /// The span that many times over.
    #[must_use]
    pub const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }
}

/// The units of spans with their milliseconds, largest first.
pub const SPAN_UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// A span of time in the largest unit that writes it as a whole number.
#[must_use]
pub fn span_text(span: Millis) -> String {
    let millis = span.as_millis();
    let fits = |(_, size): &(&str, u64)| millis != 0 && millis.is_multiple_of(*size);
    let (unit, size) = SPAN_UNITS.into_iter().find(fits).unwrap_or(("ms", 1));
    format!("{}{unit}", millis / size)
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// The number of a window: a slice of event time that starts at `index * length` since 1970-01-01 UTC.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct WindowIndex(u64);

impl WindowIndex {
    /// Wraps a window's number.
    #[must_use]
    pub const fn new(index: u64) -> Self {
        Self(index)
    }

    /// The window that holds this point in time.
    ///
    /// # Panics
    /// When the length is zero; parameters are checked before they reach a window.
    #[must_use]
    pub const fn containing(time: UnixMillis, length: Millis) -> Self {
        Self(time.0 / length.0)
    }

    /// The window's number.
    #[must_use]
    pub const fn index(self) -> u64 {
        self.0
    }

    /// The first point in time inside the window.
    #[must_use]
    pub const fn start(self, length: Millis) -> UnixMillis {
        UnixMillis(self.0.saturating_mul(length.0))
    }

    /// The first point in time after the window.
    #[must_use]
    pub const fn close(self, length: Millis) -> UnixMillis {
        UnixMillis(self.0.saturating_add(1).saturating_mul(length.0))
    }

    /// The window of another length in which this one ends.
    #[must_use]
    pub fn resized(self, before: Millis, now: Millis) -> Self {
        let last = self.close(before).as_millis().saturating_sub(1);
        Self::containing(UnixMillis::new(last), now)
    }

    /// The following window.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for WindowIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}", self.0)
    }
}
