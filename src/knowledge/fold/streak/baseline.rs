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
pub(super) enum GapContents {
    /// No success, and at least this many failures that were not counted.
    Failures(Quantity),
    Success,
    Unknown,
}

impl Baseline {
    /// Returns `None` unless there is a series, and all series have totals.
    pub(super) fn new(
        failures: &MergedIndicator,
        successes: &MergedIndicator,
        at: UnixMillis,
    ) -> Option<Self> {
        let failures = failures.continuity.totals?;
        let successes = successes.continuity.totals?;
        let has_series = failures.streams != 0 || successes.streams != 0;
        has_series.then_some(Self { at, failures, successes, counted: Quantity::ZERO })
    }

    pub(super) const fn add_counted_failures(&mut self, failures: Quantity) {
        self.counted = self.counted.plus(failures);
    }

    pub(super) fn since(self, before: Self) -> GapContents {
        let continues = |before: Totals, now: Totals| before.streams != 0 && before.streams == now.streams;
        let failures_continue = continues(before.failures, self.failures);
        // A process exports no counter of successes until its first one.
        let has_same_senders =
            continues(before.successes, self.successes) || before.successes.streams == 0 && failures_continue;
        if !has_same_senders {
            GapContents::Unknown
        } else if self.successes.events != before.successes.events {
            GapContents::Success
        } else if failures_continue {
            let failures = self.failures.events.saturating_sub(before.failures.events);
            GapContents::Failures(Quantity::from_u64(failures.into()).minus(before.counted))
        } else {
            GapContents::Failures(Quantity::ZERO)
        }
    }
}
