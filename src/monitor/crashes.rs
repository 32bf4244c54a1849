//! Keeps a crashed sender from making failures look consecutive when they were not.
//!
//! A `failing` policy counts failures since the last success. Suppose that a worker exports two failures, has
//! a success, and is killed before its next export. One more failure would then look like the third in a row.
//!
//! A report can name a crash directly (`cut_off`), but only for a whole source, which puts the counts of all
//! its pipelines in doubt. So this module uses the fold's rule for gaps in the data instead (FOLD-R12), in
//! two steps:
//!
//! First, one report lists the affected success counters as incomplete. The fold records a gap. One lookback
//! (the setting `longest_hold`) later, it compares the counters' running totals to see whether the gap hid a
//! success.
//!
//! Second, reports omit those totals until that comparison is over. Without totals, the fold assumes that the
//! gap may have hidden a success, and no longer counts the failures before it as certain.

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

/// The success counters that a recent crash of a sender has put in doubt.
#[derive(Clone, Debug)]
pub(crate) struct Crashes {
    /// The selectors of successes that have lost a sender, each with the end of its newest incomplete window.
    incomplete_until: BTreeMap<Selector, UnixMillis>,
    /// What the previous report declared as incomplete.
    previous_list: Option<IncompleteSeries>,
}

impl Crashes {
    pub(crate) const fn new() -> Self {
        Self { incomplete_until: BTreeMap::new(), previous_list: None }
    }

    /// Marks as incomplete, in a report's `list`, the success counters of each `failing` policy that reads
    /// one of `crashed_series`. A sender that crashed may have had a success that it never exported.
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
            // The fold takes consecutive incomplete reports for one loss. Real losses stay listed for a
            // lookback, so it may date that loss a lookback earlier, before this crash. So if the previous
            // report already lists these successes, list the whole source as cut off instead.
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

    /// Removes the running totals from the summaries of success counters whose sender has recently crashed.
    /// `current_list` is what this report declares as incomplete, and is stored for the next window. `now` is
    /// the end of the window.
    ///
    /// The fold compares the totals from before and after a gap. A success that the crashed sender never
    /// exported is in neither. Equal totals would thus wrongly prove that there was no success.
    pub(crate) fn hide_totals_and_store_list(
        &mut self,
        summaries: &mut SortedSummaries,
        current_list: Option<&IncompleteSeries>,
        now: UnixMillis,
        lookback: Millis,
    ) {
        let previous = std::mem::replace(&mut self.previous_list, current_list.cloned());
        self.incomplete_until.retain(|selector, last_incomplete_at| {
            // The fold compares totals only a lookback after the gap, and a further incomplete report extends
            // the gap. So the countdown restarts with each such report. The previous list counts too, because
            // `record_unseen` adds losses to it after this function has run for its window.
            let lists_selector = |list: &IncompleteSeries| may_cover(list, selector);
            if current_list.is_some_and(lists_selector) || previous.as_ref().is_some_and(lists_selector) {
                *last_incomplete_at = now;
            }
            now.since(*last_incomplete_at) <= lookback.times(LOOKBACKS_WITHOUT_TOTALS)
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

/// Returns whether `list` may declare any series of `selector` as incomplete.
fn may_cover(list: &IncompleteSeries, selector: &Selector) -> bool {
    let is_selected = |series: &SeriesKey| {
        series.name == selector.name && SeriesSelection::new([selector]).is_read_by_selector(series)
    };
    list.covers(selector) || list.series.iter().any(is_selected)
}
