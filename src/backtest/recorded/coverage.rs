//! Tracks which of the series that policies read were recorded, and when.

use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{genesis::Genesis, observation::SeriesKey, policy::Selector};
use quorate_explain::text::describe_selector;
use quorate_knowledge::windows::selection::SeriesLookup;
use quorate_types::UnixMillis;

/// The times of the first and the last sample of each series.
#[derive(Debug, Default)]
pub struct Coverage(BTreeMap<SeriesKey, (UnixMillis, UnixMillis)>);

/// What was recorded for one selector of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SelectorCoverage<'a> {
    /// The selector.
    #[serde(skip)]
    pub selector: &'a Selector,
    /// The selector as text.
    #[serde(rename = "selector")]
    pub text: String,
    /// The number of recorded series that match.
    pub series: usize,
    /// The time of the first matching sample.
    pub first_ms: Option<UnixMillis>,
    /// The time of the last matching sample.
    pub last_ms: Option<UnixMillis>,
}

impl Coverage {
    /// Notes that a series has samples from `first` to `last`. Calls must be in time order.
    pub(super) fn record(&mut self, key: &SeriesKey, first: UnixMillis, last: UnixMillis) {
        match self.0.get_mut(key) {
            Some(known) => known.1 = last,
            None => drop(self.0.insert(key.clone(), (first, last))),
        }
    }

    /// Returns the number of recorded series.
    #[must_use]
    pub fn series_count(&self) -> usize {
        self.0.len()
    }

    /// Returns what was recorded for each selector of the policies.
    #[must_use]
    pub fn by_selector<'a>(&self, genesis: &'a Genesis) -> Vec<SelectorCoverage<'a>> {
        let lookup = SeriesLookup::new(genesis.rules, &self.0);
        let selectors: BTreeSet<&Selector> = genesis.policies.iter().flat_map(|it| it.selectors()).collect();
        let describe = |selector: &'a Selector| {
            let periods = lookup.matching_values(selector);
            SelectorCoverage {
                selector,
                text: describe_selector(selector),
                series: periods.clone().count(),
                first_ms: periods.clone().map(|(first, _)| *first).min(),
                last_ms: periods.map(|(_, last)| *last).max(),
            }
        };
        selectors.into_iter().map(describe).collect()
    }
}
