//! Computes the events that were missed in a gap, from the running totals on both sides of it (rule FOLD-R12).
//!
//! Invariant: totals are compared only if the same processes have exported them.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::windows::merge::readings::MergedIndicator;
use quorate_documents::observation::combined::Totals;
use quorate_types::{Quantity, UnixMillis};

/// The running totals of a policy's two counters at the end of a complete window.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Baseline {
    pub(super) at: UnixMillis,
    failures: Totals,
    successes: Totals,
    /// The failures that have been counted since.
    counted: Quantity,
}

/// The events between two baselines.
#[derive(Clone, Copy)]
pub(super) struct GapContents {
    /// Whether there was a success, if that is known.
    pub(super) has_success: Option<bool>,
    /// The failures that were not counted. If a sender has restarted, there may have been more.
    pub(super) failures: Quantity,
    /// Whether those failures certainly lie between the baselines.
    pub(super) are_failures_dated: bool,
}

impl Baseline {
    /// Returns `None` unless all series have totals.
    pub(super) fn new(
        failures: &MergedIndicator,
        successes: &MergedIndicator,
        at: UnixMillis,
    ) -> Option<Self> {
        let failures = failures.continuity.totals?;
        let successes = successes.continuity.totals?;
        Some(Self { at, failures, successes, counted: Quantity::ZERO })
    }

    pub(super) const fn has_series(self) -> bool {
        self.failures.streams != 0 || self.successes.streams != 0
    }

    pub(super) const fn add_counted_failures(&mut self, failures: Quantity) {
        self.counted = self.counted.plus(failures);
    }

    /// Returns what happened between the running totals `before` and these: whether there was a success, if
    /// that can be known, and how many failures have not been counted yet.
    pub(super) fn since(self, before: Self) -> GapContents {
        // `streams` is a checksum of the senders' start times, and is zero without senders. A restart changes
        // it.
        let has_same_streams =
            |before: Totals, now: Totals| before.streams != 0 && before.streams == now.streams;
        let has_same_failure_senders = has_same_streams(before.failures, self.failures);
        // A process exports no counter of successes until its first one. So if there was no such counter
        // before, and the same processes export failures, any total of successes is new.
        let can_compare_successes = has_same_streams(before.successes, self.successes)
            || (before.successes.streams == 0 && has_same_failure_senders);
        let failures = self.failures.events.saturating_sub(before.failures.events);
        GapContents {
            has_success: can_compare_successes.then_some(self.successes.events != before.successes.events),
            failures: Quantity::from_u64(failures.into()).minus(before.counted),
            are_failures_dated: has_same_failure_senders,
        }
    }
}
