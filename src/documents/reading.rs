//! The agreed value of one indicator in one window.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{finding::Interval, genesis::Genesis, policy::Policy};
use quorate_types::UnixMillis;

/// What the merged reports say of one indicator in the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Reading {
    /// A value, new in this window.
    Fresh(Interval),
    /// No new samples, but the last value still holds: its age is within the learned interval.
    Held {
        /// The last value.
        value: Interval,
        /// The close of its window, in event time.
        since: UnixMillis,
    },
    /// No samples, for longer than a value holds, or none ever.
    NoSamples {
        /// Since when it is silent, in event time: the close of the last window with samples, or of a later one about which
        /// nothing is sure; `None` when there never were any.
        since: Option<UnixMillis>,
        /// The learned interval between samples, in milliseconds; 0 when none was learned yet.
        learned_interval_ms: u64,
    },
    /// Too few reports count to say anything.
    Unknown,
}

impl Reading {
    /// The value, new or held.
    #[must_use]
    pub const fn value(&self) -> Option<Interval> {
        match self {
            Self::Fresh(value) | Self::Held { value, .. } => Some(*value),
            Self::NoSamples { .. } | Self::Unknown => None,
        }
    }

    /// Since when the series has been silent, and for how many microseconds it may be, if by this point of event time it has been
    /// for as long. It may be for so many thousandths of its learned interval (rules ANA-A1 to ANA-A3).
    #[must_use]
    pub fn absent_after(&self, at: UnixMillis, milli_intervals: u32) -> Option<(UnixMillis, u128)> {
        match *self {
            // ANA-A2: from 1 on, an interval was learned.
            Self::NoSamples { since: Some(since), learned_interval_ms: learned @ 1.. } => {
                // In microseconds, so that thousandths of an interval are whole; 128 bits hold any product of both.
                let silent_us = u128::from(at.since(since).as_millis()) * 1000;
                let allowed_us = u128::from(learned) * u128::from(milli_intervals);
                (silent_us >= allowed_us).then_some((since, allowed_us))
            }
            Self::NoSamples { .. } | Self::Fresh(_) | Self::Held { .. } | Self::Unknown => None,
        }
    }
}

impl Genesis {
    /// Of the readings of all indicators, a policy's own and those that its condition reads besides.
    #[must_use]
    pub fn readings_of(&self, policy: usize, readings: &[Reading]) -> Vec<Reading> {
        let further = |policy: &Policy| policy.condition.further_indicators().len();
        let earlier = self.declarations().take_while(|(_, places)| places.start < policy);
        let earlier =
            earlier.map(|(declared, places)| further(declared) * (places.end.min(policy) - places.start));
        let begin = self.policies.len() + earlier.sum::<usize>();
        let count = self.policies.get(policy).map_or(0, further);
        let places = std::iter::once(policy).chain(begin..begin + count);
        places.map(|place| readings.get(place).copied().unwrap_or(Reading::Unknown)).collect()
    }
}
