//! The agreed value of one indicator in one window.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{finding::Interval, genesis::Genesis, policy::Policy};
use quorate_types::UnixMillis;

/// The result of one metric query in one window, merged from the replicas' reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum IndicatorReading {
    /// A value from samples in this window.
    Fresh(Interval),
    /// There are no new samples, but the last value is still valid, because it is no older than the series'
    /// usual sampling interval.
    Held {
        /// The last value.
        value: Interval,
        /// The end of the window that produced the value, in event time.
        since: UnixMillis,
    },
    /// The last value has expired, or the series never had samples.
    NoSamples {
        /// The event time since which the series has had no samples, or `None` if it never had any. It is the
        /// end of the newest window in which samples arrived or may have been missed.
        since: Option<UnixMillis>,
        /// The learned interval between samples, in milliseconds, or 0 if none has been learned yet. For an
        /// `absent` or `inactive` policy with a duration, it is that duration.
        learned_interval_ms: u64,
    },
    /// There are too few usable reports to determine a value.
    Unknown,
}

impl IndicatorReading {
    /// Returns the value from this window's samples, or else the last value if it is still valid.
    #[must_use]
    pub const fn value(&self) -> Option<Interval> {
        match self {
            Self::Fresh(value) | Self::Held { value, .. } => Some(*value),
            Self::NoSamples { .. } | Self::Unknown => None,
        }
    }

    /// Checks whether, at event time `at`, the series has had no samples for `milli_intervals` thousandths of
    /// its usual sampling interval (rules ANA-A1 to ANA-A3). If so, returns when the samples stopped, and the
    /// longest allowed gap in microseconds. Returns `None` while that interval has not been learned.
    #[must_use]
    pub fn detect_absence(&self, at: UnixMillis, milli_intervals: u32) -> Option<(UnixMillis, u128)> {
        match *self {
            // ANA-A2: an interval of at least 1 ms means that one has been learned.
            Self::NoSamples { since: Some(since), learned_interval_ms: learned @ 1.. } => {
                // Use microseconds, so that thousandths of an interval are integers. The product always fits
                // into 128 bits.
                let silent_us = u128::from(at.since(since).as_millis()) * 1000;
                let allowed_us = u128::from(learned) * u128::from(milli_intervals);
                (silent_us >= allowed_us).then_some((since, allowed_us))
            }
            Self::NoSamples { .. } | Self::Fresh(_) | Self::Held { .. } | Self::Unknown => None,
        }
    }
}

impl Genesis {
    /// Selects one policy's metric values from `readings`, which holds those of all policies. The value of
    /// the policy's main query comes first, followed by those of the other queries that its condition reads.
    /// `policy` is its index in the genesis. A value that `readings` lacks is `Unknown`.
    #[must_use]
    pub fn readings_for_policy(&self, policy: usize, readings: &[IndicatorReading]) -> Vec<IndicatorReading> {
        let additional_count = |policy: &Policy| policy.condition.additional_indicators().len();
        // All main readings come first. The additional ones follow in policy order, so add up those of all
        // earlier policies.
        let mut first_additional = self.policies.len();
        for (declared, indices) in self.declarations().take_while(|(_, indices)| indices.start < policy) {
            // All instances of a template have the same number of readings. Skip those before `policy`.
            let earlier_instances = indices.end.min(policy) - indices.start;
            first_additional += additional_count(declared) * earlier_instances;
        }
        let own_count = self.policies.get(policy).map_or(0, additional_count);
        let main = policy;
        let additional = first_additional..first_additional + own_count;
        let indices = std::iter::once(main).chain(additional);
        indices.map(|index| readings.get(index).copied().unwrap_or(IndicatorReading::Unknown)).collect()
    }
}
