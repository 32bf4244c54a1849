//! Timestamps and durations in whole milliseconds. Callers supply timestamps; this module never reads a
//! clock.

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
    /// The Unix epoch, 1970-01-01 UTC.
    pub const ZERO: Self = Self(0);

    /// Wraps milliseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn new(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the number of milliseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Returns this timestamp plus a duration.
    #[must_use]
    pub const fn plus(self, span: Millis) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    /// Returns this timestamp minus a duration.
    #[must_use]
    pub const fn minus(self, span: Millis) -> Self {
        Self(self.0.saturating_sub(span.0))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is not before this timestamp.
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

/// A duration in milliseconds. Arithmetic saturates.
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
    schemars(description = "A duration in milliseconds")
)]
#[serde(transparent)]
pub struct Millis(u64);

impl Millis {
    /// The zero duration.
    pub const ZERO: Self = Self(0);

    /// The longest duration.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a duration from milliseconds.
    #[must_use]
    pub const fn new(millis: u64) -> Self {
        Self(millis)
    }

    /// Creates a duration from whole seconds.
    #[must_use]
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1000))
    }

    /// Returns the duration in milliseconds.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Returns the sum of two durations.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    /// Returns the duration multiplied by `factor`.
    #[must_use]
    pub const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }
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
    #[must_use]
    pub const fn new(index: u64) -> Self {
        Self(index)
    }

    /// Returns the window that contains `time`.
    ///
    /// # Panics
    /// Panics if `length` is zero. Parameter validation rejects that window length earlier.
    #[must_use]
    pub const fn from_time(time: UnixMillis, length: Millis) -> Self {
        Self(time.0 / length.0)
    }

    #[must_use]
    pub const fn index(self) -> u64 {
        self.0
    }

    /// Returns the window's start time (inclusive).
    #[must_use]
    pub const fn start(self, length: Millis) -> UnixMillis {
        UnixMillis(self.0.saturating_mul(length.0))
    }

    /// Returns the window's end time (exclusive).
    #[must_use]
    pub const fn end_time(self, length: Millis) -> UnixMillis {
        UnixMillis(self.0.saturating_add(1).saturating_mul(length.0))
    }

    /// Converts from window length `before` to length `now`. Returns the new window that contains this
    /// window's last millisecond.
    #[must_use]
    pub fn convert_length(self, before: Millis, now: Millis) -> Self {
        let last = self.end_time(before).as_millis().saturating_sub(1);
        Self::from_time(UnixMillis::new(last), now)
    }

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
