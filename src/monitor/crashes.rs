//! Finds the counts of failures in a row that a crashed sender may have broken with a success that it never exported.
//!
//! A report can name only whole sources as cut off, so this uses what the fold does after any gap (FOLD-R12).
//! Invariant: the successes are incomplete for one window, and have no totals until the fold has ended that gap.

use std::collections::BTreeMap;

use crate::{PolicyReads, intake::UnseenSources, partition::SortedSummaries};
use quorate_documents::{
    observation::{IncompleteSeries, SeriesKey, SeriesSummary},
    policy::Selector,
    rules::Rules,
};
use quorate_knowledge::windows::selection::{SeriesLookup, SeriesSelection};
use quorate_types::{Millis, UnixMillis};

/// The fold compares the totals one lookback after a gap, or later if windows lack a quorum.
const LOOKBACKS_WITHOUT_TOTALS: u64 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Crashes {
    /// The selectors of successes that have lost a sender, each with the end of its newest incomplete window.
    incomplete_until: BTreeMap<Selector, UnixMillis>,
    previous_list: Option<IncompleteSeries>,
}

impl Crashes {
    pub(crate) const fn new() -> Self {
        Self { incomplete_until: BTreeMap::new(), previous_list: None }
    }

    /// Marks in a report's `list` the success counters of each `failing` policy that reads one of
    /// `crashed_series`. A sender that crashed may have had a success that it never exported.
    pub(crate) fn record(
        &mut self,
        reads: &PolicyReads,
        crashed_series: &[SeriesKey],
        now: UnixMillis,
        list: &mut IncompleteSeries,
    ) {
        if crashed_series.is_empty() {
            return;
        }
        // Only rules 4 detect crashes. Looking up a selector returns the sources of the series that it
        // matches.
        let crashed =
            SeriesLookup::new(Rules::Four, crashed_series.iter().map(|series| (series, &series.source)));
        for (failures, successes) in &reads.failure_counts {
            // Failures count too, because a process exports no counter of successes until its first success.
            let mut affected_sources =
                crashed.matching_values(successes).chain(crashed.matching_values(failures)).peekable();
            if affected_sources.peek().is_none() {
                continue;
            }
            // If the previous report already lists these successes as incomplete, the fold would merge both
            // losses and date this one too early. So list the whole source as cut off instead.
            if self.previous_list.as_ref().is_some_and(|previous| may_cover(previous, successes)) {
                list.cut_off.extend(affected_sources.cloned());
                continue;
            }
            self.incomplete_until.insert(successes.clone(), now);
            list.selectors.insert((
                successes.source.clone(),
                successes.name.clone(),
                successes.attributes.clone(),
            ));
        }
    }

    /// Takes the sources that the newest report declares as incomplete outside its list, such as those of a silent relay.
    pub(crate) fn record_unseen(&mut self, unseen: &UnseenSources) {
        let list = self.previous_list.get_or_insert_default();
        list.everything |= unseen.anything;
        list.unnamed_sources |= unseen.others || unseen.unheard_others;
        list.sources.extend(unseen.sources.union(&unseen.unheard).cloned());
    }

    /// Removes the running totals from the success counters that recently lost a sender. They cover only the
    /// surviving senders, so the fold would wrongly conclude that no success was missed. Also stores `list`
    /// for the next window.
    pub(crate) fn hide_totals_and_store_list(
        &mut self,
        summaries: &mut SortedSummaries,
        list: Option<&IncompleteSeries>,
        now: UnixMillis,
        lookback: Millis,
    ) {
        let previous = std::mem::replace(&mut self.previous_list, list.cloned());
        self.incomplete_until.retain(|selector, until| {
            // The time without totals restarts while this or the previous report lists these successes as
            // incomplete.
            let lists_selector = |list: &IncompleteSeries| may_cover(list, selector);
            if list.is_some_and(lists_selector) || previous.as_ref().is_some_and(lists_selector) {
                *until = now;
            }
            now.since(*until) <= lookback.times(LOOKBACKS_WITHOUT_TOTALS)
        });
        if self.incomplete_until.is_empty() {
            return;
        }
        let successes = SeriesSelection::new(self.incomplete_until.keys());
        for ((series, _), summary) in summaries {
            if let SeriesSummary::Combined(combined) = summary
                && successes.is_read_by_selector(series)
            {
                combined.totals = None;
            }
        }
    }
}

fn may_cover(list: &IncompleteSeries, selector: &Selector) -> bool {
    let is_selected = |series: &SeriesKey| {
        series.name == selector.name && SeriesSelection::new([selector]).is_read_by_selector(series)
    };
    list.covers(selector) || list.series.iter().any(is_selected)
}
