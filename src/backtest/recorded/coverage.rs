//! Tracks which of the series that policies read were recorded, and when.

use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{genesis::Genesis, observation::SeriesKey, policy::Selector};
use quorate_explain::text::describe_selector;
use quorate_knowledge::windows::selection::SeriesLookup;
use quorate_types::{Millis, SourceId, UnixMillis};

/// When each series was recorded.
#[derive(Debug, Default)]
pub struct Coverage(BTreeMap<SeriesKey, RecordedPeriod>);

#[derive(Clone, Copy, Debug)]
struct RecordedPeriod {
    first: UnixMillis,
    last: UnixMillis,
    longest_gap: Millis,
}

/// The recorded data that is available for one series selector of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SelectorCoverage<'a> {
    #[serde(skip)]
    pub selector: &'a Selector,
    #[serde(rename = "selector")]
    pub text: String,
    /// The number of recorded series that match.
    pub series: usize,
    /// The time of the first matching sample.
    pub first_ms: Option<UnixMillis>,
    /// The time of the last matching sample.
    pub last_ms: Option<UnixMillis>,
    /// The longest time between two samples of one matching series.
    pub longest_gap_ms: Millis,
}

impl Coverage {
    /// Notes that a series has samples in each of these periods, given by start and end. They must be in time
    /// order.
    pub(super) fn record(&mut self, key: &SeriesKey, periods: &[(UnixMillis, UnixMillis)]) {
        let Some(&(first, _)) = periods.first() else { return };
        // `entry` would clone the key on every call.
        if !self.0.contains_key(key) {
            self.0.insert(key.clone(), RecordedPeriod { first, last: first, longest_gap: Millis::ZERO });
        }
        let Some(known) = self.0.get_mut(key) else { return };
        for (from, to) in periods {
            known.longest_gap = known.longest_gap.max(from.since(known.last));
            known.last = *to;
        }
    }

    /// Returns the sources that have a recorded series whose last sample is before `time`.
    pub(super) fn sources_behind(&self, time: UnixMillis) -> BTreeSet<&SourceId> {
        self.0.iter().filter(|(_, known)| known.last < time).map(|(key, _)| &key.source).collect()
    }

    #[must_use]
    pub fn series_count(&self) -> usize {
        self.0.len()
    }

    /// Returns what was recorded for each selector of the policies.
    #[must_use]
    pub fn by_selector<'a>(&self, genesis: &'a Genesis) -> Vec<SelectorCoverage<'a>> {
        let lookup = SeriesLookup::new(genesis.rules, &self.0);
        // A policy with a calendar as its condition reads no metric.
        let selectors: BTreeSet<&Selector> = genesis
            .policies
            .iter()
            .filter(|policy| policy.calendar_condition().is_none())
            .flat_map(|policy| policy.selectors())
            .collect();
        let describe = |selector: &'a Selector| {
            let periods = lookup.matching_values(selector);
            SelectorCoverage {
                selector,
                text: describe_selector(selector),
                series: periods.clone().count(),
                first_ms: periods.clone().map(|period| period.first).min(),
                longest_gap_ms: periods
                    .clone()
                    .map(|period| period.longest_gap)
                    .max()
                    .unwrap_or(Millis::ZERO),
                last_ms: periods.map(|period| period.last).max(),
            }
        };
        selectors.into_iter().map(describe).collect()
    }
}
