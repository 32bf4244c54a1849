//! The input that a detector receives for a closed window, and the symptom that it returns.
//!
//! This module does not evaluate policy conditions. Invariant: a reading that is missing from the window is
//! unknown (ANA-W4).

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

/// Every series of a closed window, with each statistic merged separately.
pub(crate) type Merged = BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>>;

/// The input of one policy's detector for one window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sight<'a> {
    pub(crate) own: Reading,
    /// The readings that the detector uses in addition to the policy's own. Empty if the window lacks them.
    pub(crate) further: &'a [Reading],
    pub(crate) merged: &'a Merged,
    /// The values of these series in each report. Set only if the reports differ and the policy compares
    /// several series.
    pub(crate) by_report: Option<&'a ByReport>,
    /// The findings of the detectors that have already run on this window, by policy name.
    pub(crate) found: &'a BTreeMap<String, Finding>,
    /// The policies whose condition could not be decided in this window.
    pub(crate) undecided: &'a BTreeSet<String>,
}

impl Sight<'_> {
    /// Returns the policy's own reading for index 0, and one of the extra readings for a higher index.
    pub(crate) fn reading(&self, place: usize) -> Reading {
        let further = |place: usize| self.further.get(place).copied();
        // ANA-W4: a missing reading is unknown.
        place.checked_sub(1).map_or(Some(self.own), further).unwrap_or(Reading::Unknown)
    }

    /// Returns whether a condition holds in enough reports to include an honest one (ANA-X6). Each report is
    /// evaluated with its own values where those are new.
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

    /// Returns whether a policy is undecided, for example because its expression lacks samples or cannot be
    /// computed.
    pub(crate) fn is_undecided(&self, policy: &str) -> bool {
        self.undecided.contains(policy)
    }

    /// Returns whether a policy's symptom is present, or `None` if that is unknown (ANA-X1).
    pub(crate) fn found(&self, policy: &str) -> Option<Truth> {
        if self.is_undecided(policy) {
            return None;
        }
        Truth::of_finding(self.found.get(policy))
    }
}

/// The window that a detector is processing, with its timing and the rules in force.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// The version of the decision logic in force.
    pub(crate) rules: Rules,
    /// The index of the window.
    pub(crate) window: WindowIndex,
    /// The length of every window.
    pub(crate) length: Millis,
    /// The agreed time at which the window closed.
    pub(crate) now: UnixMillis,
}

impl Moment {
    /// Returns the end of the window, in event time.
    pub(crate) fn close(self) -> UnixMillis {
        self.window.close(self.length)
    }

    /// Returns the event time up to which a reading has been measured. Under rules 1, a held value counts as
    /// a new measurement.
    pub(crate) fn measured(self, reading: Reading) -> UnixMillis {
        match reading {
            Reading::Held { since, .. } if self.rules.holds_by_measured_time() => since,
            Reading::Held { .. } | Reading::Fresh(_) | Reading::NoSamples { .. } | Reading::Unknown => {
                self.close()
            }
        }
    }
}

/// A symptom that a detector found in a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Sighting {
    /// The kind of symptom.
    pub(crate) symptom: Symptom,
    /// The time at which the symptom started.
    pub(crate) since: UnixMillis,
    /// The observed value, if there is one.
    pub(crate) observed: Option<Interval>,
    /// The threshold or expected value that the observation was compared with.
    pub(crate) against: Quantity,
}
