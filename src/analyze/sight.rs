//! What a detector is shown of a closed window, and what it may see there.
//!
//! It judges nothing by a policy's condition. Invariant: what the window does not have is unknown (ANA-W4).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    finding::{Finding, Interval, Symptom},
    observation::SeriesKey,
    policy::{
        Statistic,
        expression::{Range as Values, Truth},
    },
    reading::Reading,
    rules::Rules,
};
use quorate_knowledge::windows::merge::ByReport;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// Every series of a closed window, each statistic merged by itself.
pub(crate) type Merged = BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>>;

/// What one policy's detector looks at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sight<'a> {
    pub(crate) own: Reading,
    /// What it reads besides; nothing where the window does not have it.
    pub(crate) further: &'a [Reading],
    pub(crate) merged: &'a Merged,
    /// What each report says of these series, where reports differ and the policy compares several.
    pub(crate) by_report: Option<&'a ByReport>,
    /// What the detectors that looked before have found in the window, by the policies' names.
    pub(crate) found: &'a BTreeMap<String, Finding>,
    /// The policies whose expression could not be decided.
    pub(crate) undecided: &'a BTreeSet<String>,
}

impl Sight<'_> {
    /// The policy's own reading, or one that it reads besides.
    pub(crate) fn reading(&self, place: usize) -> Reading {
        let further = |place: usize| self.further.get(place).copied();
        // ANA-W4: a window that lacks a reading says nothing of it.
        place.checked_sub(1).map_or(Some(self.own), further).unwrap_or(Reading::Unknown)
    }

    /// ANA-X6: whether a condition holds within enough reports, each with its own values where they are new, that an
    /// honest one is among them.
    pub(crate) fn is_seen_by_one(&self, holds: impl Fn(&[Option<Values>]) -> bool) -> bool {
        let Some(ByReport { reports, one_honest }) = self.by_report else { return true };
        let own = |(place, said): (usize, &Option<Quantity>)| match self.reading(place) {
            Reading::Fresh(_) => said.map(Values::exactly),
            held @ (Reading::Held { .. } | Reading::NoSamples { .. } | Reading::Unknown) => {
                held.value().map(Values::from)
            }
        };
        let holds = |said: &[Option<Quantity>]| holds(&said.iter().enumerate().map(own).collect::<Vec<_>>());
        let seen: usize = reports.iter().filter(|(said, _)| holds(said)).map(|(_, reports)| reports).sum();
        seen >= *one_honest
    }

    /// Whether a policy's expression lacks samples, or cannot be computed.
    pub(crate) fn is_undecided(&self, policy: &str) -> bool {
        self.undecided.contains(policy)
    }

    /// Whether a policy's symptom is there (ANA-X1).
    pub(crate) fn found(&self, policy: &str) -> Option<Truth> {
        if self.is_undecided(policy) {
            return None;
        }
        Truth::of_finding(self.found.get(policy))
    }
}

/// Which window a detector looks at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// The rules in force.
    pub(crate) rules: Rules,
    /// The window.
    pub(crate) window: WindowIndex,
    /// The length of all windows.
    pub(crate) length: Millis,
    /// Agreed time of its closing.
    pub(crate) now: UnixMillis,
}

impl Moment {
    /// The window's close, in event time.
    pub(crate) fn close(self) -> UnixMillis {
        self.window.close(self.length)
    }

    /// Up to when, in event time, a reading has been measured. Under rules 1 a held value counts as measured again.
    pub(crate) fn measured(self, reading: Reading) -> UnixMillis {
        match reading {
            Reading::Held { since, .. } if self.rules.holds_by_measured_time() => since,
            Reading::Held { .. } | Reading::Fresh(_) | Reading::NoSamples { .. } | Reading::Unknown => {
                self.close()
            }
        }
    }
}

/// What a detector sees in a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Sighting {
    /// What it is.
    pub(crate) symptom: Symptom,
    /// Since when.
    pub(crate) since: UnixMillis,
    /// What was seen.
    pub(crate) observed: Option<Interval>,
    /// Against what.
    pub(crate) against: Quantity,
}
