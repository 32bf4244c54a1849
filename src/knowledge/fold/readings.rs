//! Readings: what each policy's indicator says after a window, remembered from one window to the next
//! (rules FOLD-R1 to FOLD-R5). It merges nothing and judges nothing.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use crate::windows::{
    merge::Merged,
    report::Rises,
    snapshot::{Finality, Seen},
};
use quorate_documents::{
    finding::Interval,
    genesis::Parameters,
    policy::{Condition, Policy},
    reading::Reading,
};
use quorate_types::{Millis, Quantity, WindowIndex};

/// How many distances between windows with samples are remembered: enough that single late exports do not
/// move their median, few enough that a changed cadence is learned within five exports.
const LEARNED_DISTANCES: usize = 8;

/// How many values are remembered: three steps from one to the next tell a course from noise (FOLD-E3).
pub(super) const REMEMBERED_VALUES: usize = 4;

/// FOLD-R8: treats a counter that did not rise as one without samples.
pub(super) fn progress(increase: Merged) -> Merged {
    match increase {
        Merged::Value(value) if value.high <= Quantity::ZERO => Merged::NoSamples,
        Merged::Value(value) if value.low <= Quantity::ZERO => Merged::Unknown,
        Merged::Value(_) | Merged::NoSamples | Merged::Unknown => increase,
    }
}

/// MERGE-17: returns how counters count for each indicator, in the order of `Genesis::indicators`.
pub(super) fn rises(policies: &[Policy]) -> impl Iterator<Item = Rises> {
    let of = |policy: &Policy| match policy.condition {
        Condition::Threshold { .. } | Condition::Expression { .. } if policy.over.is_none() => Rises::Newest,
        Condition::Threshold { .. }
        | Condition::Expression { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Detection { .. } => Rises::InWindow,
    };
    let further = move |policy| std::iter::repeat_n(of(policy), policy.condition.further_indicators().len());
    policies.iter().map(of).chain(policies.iter().flat_map(further))
}

/// What is remembered of one indicator.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct IndicatorMemory {
    /// The newest values, oldest first.
    values: VecDeque<Seen>,
    /// Distances between successive windows with samples, in milliseconds, oldest first.
    distances: VecDeque<u64>,
    /// The newest window about which nothing is sure, if it lies after the last value.
    unsure: Option<WindowIndex>,
}

impl IndicatorMemory {
    /// Whether it remembers no more than it may.
    pub(super) fn is_sound(&self) -> bool {
        self.distances.len() <= LEARNED_DISTANCES && self.values.len() <= REMEMBERED_VALUES
    }

    /// The newest values, oldest first.
    pub(super) fn newest(&self) -> Vec<Seen> {
        self.values.iter().copied().collect()
    }

    /// FOLD-N9.
    pub(super) fn resize_windows(&mut self, resized: impl Fn(WindowIndex) -> WindowIndex) {
        self.values.iter_mut().for_each(|seen| seen.window = resized(seen.window));
        self.unsure = self.unsure.map(resized);
    }

    /// FOLD-R4: nothing is sure about this window, and perhaps about some before it.
    pub(super) const fn interrupt(&mut self, window: WindowIndex) {
        self.unsure = Some(window);
    }

    /// The reading of a closed window, which is then remembered.
    pub(super) fn read(
        &mut self,
        window: WindowIndex,
        finality: Finality,
        merged: Merged,
        parameters: &Parameters,
    ) -> Reading {
        let reading = match merged {
            Merged::Value(value) => Reading::Fresh(value), // FOLD-R1
            Merged::Unknown => Reading::Unknown,           // FOLD-R1
            Merged::NoSamples => self.without_samples(window, parameters),
        };
        match (finality, merged) {
            (Finality::Confirmed, Merged::Value(value)) => self.remember(window, value, parameters),
            (Finality::Confirmed, Merged::NoSamples) => {}
            (Finality::Confirmed, Merged::Unknown)
            | (Finality::Unconfirmed, Merged::Value(_) | Merged::NoSamples | Merged::Unknown) => {
                self.interrupt(window); // FOLD-R4
            }
        }
        reading
    }

    /// FOLD-R2 and FOLD-R5.
    fn without_samples(&self, window: WindowIndex, parameters: &Parameters) -> Reading {
        let learned = self.learned();
        let learned_interval_ms = learned.as_millis();
        let Some(Seen { window: last, value }) = self.values.back().copied() else {
            return Reading::NoSamples { since: None, learned_interval_ms };
        };
        let since = last.close(parameters.window);
        let age = window.close(parameters.window).since(since);
        if age.times(2) <= learned.times(3) && age <= parameters.longest_hold {
            Reading::Held { value, since }
        } else {
            // FOLD-R5. A sample may have come where nobody saw it.
            let unsure = self.unsure.map(|unsure| unsure.close(parameters.window));
            Reading::NoSamples { since: unsure.max(Some(since)), learned_interval_ms }
        }
    }

    /// FOLD-R3 and FOLD-R4.
    fn remember(&mut self, window: WindowIndex, value: Interval, parameters: &Parameters) {
        let length = parameters.window;
        if let Some(last) = self.values.back()
            && self.unsure.is_none()
        {
            let distance = window.close(length).since(last.window.close(length));
            if distance <= parameters.longest_hold {
                self.distances.push_back(distance.as_millis());
                if self.distances.len() > LEARNED_DISTANCES {
                    self.distances.pop_front();
                }
            }
        }
        self.values.push_back(Seen { window, value });
        if self.values.len() > REMEMBERED_VALUES {
            self.values.pop_front();
        }
        self.unsure = None;
    }

    /// FOLD-R3.
    fn learned(&self) -> Millis {
        let mut sorted: Vec<u64> = self.distances.iter().copied().collect();
        sorted.sort_unstable();
        let middle = sorted.len().checked_sub(1).and_then(|last| sorted.get(last / 2));
        Millis::new(middle.copied().unwrap_or(0))
    }
}
