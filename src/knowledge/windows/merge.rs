//! Merges the reports of several replicas for one window into one value with an interval.
//!
//! This module is pure arithmetic. The fold decides which reports are counted and when a window closes.
//! Invariant: if at most f of the counted reports are wrong, a merged median lies between the smallest and
//! the largest honest value.
//!
//! Below, n is the committee size and f its fault bound. m is the number of counted reports, and k of those
//! have samples.
//!
//! - **MERGE-1** A report is not counted if its replica may have missed samples from any source. Every other
//!   logged report is counted. A counted report that lacks a series, or a statistic of it, contributes the
//!   reading "no samples".
//! - **MERGE-2** If trimming f reports from each end would leave none (m <= 2f), the result is unknown.
//! - **MERGE-3** If more than half of the counted reports have no samples, the merged reading is "no
//!   samples". A majority of more than 2f reports includes an honest one.
//! - **MERGE-4** Otherwise the k values are sorted, and f are trimmed from each end. If none remains, or if
//!   exactly half of the reports have no samples, the result is unknown.
//! - **MERGE-5** The median is the middle of the values that MERGE-4 leaves. Of two middle values it is the
//!   lower one, because a replica signed that value, whereas no replica may have observed their mean. With
//!   k > 2f values of which at most f are wrong, there is an honest value at or below the median and another
//!   at or above it.
//! - **MERGE-6** The interval trims only `max(0, f - (n - m))` values from each end of the k values, because
//!   each missing report uses up one tolerated fault. The interval contains the median. If at most f reports
//!   are wrong or missing in total, it lies inside the honest range. If an honest report is missing, it may
//!   be wider. A finding that must hold for the whole interval then does not appear, or appears as disputed.
//! - **MERGE-7** Statistics and combinations are computed within each report from its own series. Only the
//!   results are merged.
//! - **MERGE-8** If a condition compares several series, each report's values for them are kept together.
//!   Separately merged intervals could overlap at a point that no honest report has (ANA-X6).
//! - **MERGE-9** A report that lists the sources from which it may have missed samples (rules 2) is counted
//!   for all other sources. It is counted for a series, or for an indicator of one source, if it missed
//!   nothing from that source. It is counted for an indicator without a source only if it missed nothing at
//!   all. It is not counted for anything if it missed samples from sources that the policies do not name, and
//!   the policies have changed since.
//! - **MERGE-10** A selector matches attributes by their text form (rules 2), because some clients send a
//!   status as a number and others as a string, and both look the same. Under rules 1 the types must match
//!   too.
//! - **MERGE-11** A report that marks a source as possibly incomplete (`UnconfirmedSources`, rules 2) is
//!   counted for the series of that source for which it has samples. It is not counted for the others,
//!   because the source may have sent samples that did not arrive.
//! - **MERGE-12** A report that names a selection (rules 2) contains only the series of that selection. It is
//!   counted for an indicator whose selector has been in every selection since that one. If it lacks a
//!   series, it is counted for that series only if such a selector matches it. Otherwise a new policy would
//!   read "no samples" from every replica. A report that names none of the last eight selections is not
//!   counted for anything. A conservation check or an agent's claim is evaluated only if enough reports are
//!   counted for each of its selectors.
//! - **MERGE-13** A report is *outlying* if its value for an indicator is outside the merged interval by more
//!   than a tenth of that interval's magnitude. It is also outlying if it has a value and a majority has
//!   none, or the reverse.
//! - **MERGE-14** Under rules 3, a value from a report that may lack samples of its source is a bound: the
//!   upper end is open, or the lower end if the series are combined by their minimum. The same applies to a
//!   series whose counter has only set its baseline. MERGE-4 to MERGE-6 then apply to the lower ends, the
//!   medians and the upper ends separately.
//! - **MERGE-15** Under rules 3, a quantile is the range of its bucket, narrowed by the minimum and maximum.
//! - **MERGE-16** Under rules 3, a report is not outlying for an indicator if it has a matching series that
//!   at most half of the reports have, or has nothing at all from the indicator's source. Both cases are
//!   indistinguishable from a source that sends to only some replicas.
//! - **MERGE-17** Under rules 3, a report that has samples for an indicator also includes its *awaited*
//!   series: those that are still active but did not export in this window. A gauge that is not yet due
//!   contributes its last value. An overdue gauge may or may not contribute, so the value is a range. The
//!   same holds for a counter's last increase, if one window's value is compared with a threshold. Until the
//!   replica has received a full round of exports, the value is a bound as in MERGE-14.
//! - **MERGE-18** Under rules 4, `combined` computes each report's value, which replaces MERGE-17. The merged value is
//!   new only if f + 1 reports have a sample for it. The export interval is the longest one that f + 1 reports reach,
//!   if 2f + 1 state one.
//! - **MERGE-19** Under rules 4, if f + 1 reports have a counter, a complete report without it counts as an increase
//!   of zero. A replica that has restarted does not know the delta counters that have not risen since.
//! - **MERGE-20** Under rules 4, the increases up to each age are merged like any other value. A faulty replica
//!   therefore cannot make an increase look recent.
//! - **MERGE-21** Under rules 4, a counter's running totals count if f + 1 complete reports contain the same totals, and a
//!   sender is cut off if f + 1 reports flag its source.

pub(crate) mod readings;

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, btree_map},
    iter::Peekable,
};

pub use super::selection::selector_matches;
use super::{
    query::Query,
    report::{IncreaseMode, IndexedReport, compute_statistic},
    selection::EarlierSelection,
};
use quorate_documents::{
    finding::Interval,
    observation::{
        MissedSamples, MissedSources, SeriesKey, SeriesSummary, UnconfirmedSources, WindowSummary,
    },
    policy::{Indicator, Selector, Statistic},
    rules::Rules,
};
use quorate_types::{CommitteeSize, Quantity, SourceId};

/// The result of merging one value across the counted reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The merged value with its interval.
    Value(Interval),
    /// A majority of the reports had no samples.
    NoSamples,
    /// There are too few reports, or they disagree on whether there are samples.
    Unknown,
}

/// A group of replicas' reports for one window that have the same summary and missed the same sources.
///
/// Replicas that received the same samples produce byte-identical summaries, so a window usually has one
/// group.
#[derive(Clone, Copy, Debug)]
pub struct ReportGroup<'a> {
    /// The summary that the reports share.
    pub summary: &'a WindowSummary,
    /// The number of reports in the group.
    pub reports: usize,
    /// The sources from which the reports may have missed samples.
    pub missed: &'a MissedSamples,
    /// The outdated selection (set of series to report) that the reports were built with, or `None` if they
    /// cover all series of the current selection.
    pub earlier: Option<EarlierSelection<'a>>,
}

/// The values of several metric queries (indicators) in each replica's report, before the reports are merged
/// (MERGE-8).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PerReportValues {
    /// For each group of identical reports, the value of each indicator in order (`None` if it has no
    /// samples), and the number of reports in the group.
    pub reports: Vec<(Vec<Option<Quantity>>, usize)>,
    /// The smallest number of reports that must include an honest one: f + 1.
    pub one_honest: usize,
}

/// The reports of one window that take part in merging. The caller has already removed those that are usable
/// for no source, because their replica may have missed samples and cannot name the affected sources
/// (MERGE-1).
#[derive(Clone, Debug)]
pub struct CountedReports<'a> {
    rules: Rules,
    size: CommitteeSize,
    counted: usize,
    distinct: Vec<ReportGroup<'a>>,
    /// A lookup index of the series in each group of identical reports, in the order of `distinct`.
    indexed: Vec<IndexedReport<'a>>,
    /// The sources that the genesis and its policies name. All other sources count as unnamed.
    named: BTreeSet<&'a SourceId>,
}

impl<'a> CountedReports<'a> {
    /// Indexes the reports that count for a window. `distinct` has one entry for each group of identical
    /// reports, and `named` holds the sources that the configuration names.
    #[must_use]
    pub fn new(
        rules: Rules,
        size: CommitteeSize,
        distinct: Vec<ReportGroup<'a>>,
        named: BTreeSet<&'a SourceId>,
    ) -> Self {
        let counted = distinct.iter().map(|group| group.reports).sum();
        let index_group = |group: &ReportGroup<'a>| {
            // These are the sources whose samples may still be in flight.
            let unconfirmed = match group.missed {
                MissedSamples::Of(missed) => missed.unheard.resolve_bitmap(&named),
                MissedSamples::Nothing | MissedSamples::Anything => UnconfirmedSources::Nobody,
            };
            IndexedReport::new(rules, group.summary, unconfirmed)
        };
        let indexed = distinct.iter().map(index_group).collect();
        Self { rules, size, counted, indexed, distinct, named }
    }

    /// Returns whether a report can be used to merge values from `source`, given that it may lack the samples
    /// in `missed` (MERGE-9). If `source` is `None`, the report must be usable for all sources.
    fn is_usable_for_source(&self, missed: &MissedSamples, source: Option<&SourceId>) -> bool {
        match (missed, source) {
            (MissedSamples::Nothing, _) => true,
            (MissedSamples::Anything, _) => false,
            (MissedSamples::Of(MissedSources { named, unnamed, .. }), None) => {
                named.is_empty() && unnamed.is_none()
            }
            // `named` lists affected sources. `unnamed` is set if any source that the genesis does not name
            // may be affected too.
            (MissedSamples::Of(MissedSources { named, unnamed, .. }), Some(source)) => {
                !named.contains(source) && (unnamed.is_none() || self.named.contains(source))
            }
        }
    }

    /// Returns whether a group of identical reports can be used to merge the series that `selector` matches
    /// (MERGE-9 and MERGE-12).
    fn is_usable_for_selector(&self, group: &ReportGroup<'_>, selector: &Selector) -> bool {
        self.is_usable_for_source(group.missed, selector.source.as_ref())
            && group.earlier.is_none_or(|earlier| earlier.has_selector(selector))
    }

    /// Merges an indicator's value across all reports that cover its source and its series.
    #[must_use]
    pub fn merge_in_window(&self, indicator: &Indicator) -> MergeOutcome {
        let reports_have_combined_series = self.rules.tracks_senders();
        if reports_have_combined_series {
            return self.merge_reading(indicator, Query::new(IncreaseMode::InWindow)).outcome;
        }
        self.merge_indicator(indicator, IncreaseMode::InWindow)
    }

    /// Merges the reports' values of an indicator into a range, into `NoSamples` if most reports prove that
    /// there were none, or else into `Unknown`. `increases` selects which counter increases are included.
    /// Only rules 1 to 3 use it.
    pub(crate) fn merge_indicator(&self, indicator: &Indicator, increases: IncreaseMode) -> MergeOutcome {
        let mut values = Vec::with_capacity(self.counted);
        let mut without_samples = 0;
        for (group, indexed) in self.distinct.iter().zip(&self.indexed) {
            if !self.is_usable_for_selector(group, &indicator.selector) {
                continue;
            }
            match indexed.indicator_value(indicator, increases) {
                Some(value) => values.extend(std::iter::repeat_n(value, group.reports)),
                None if indexed.proves_no_samples(&indicator.selector) => without_samples += group.reports,
                // MERGE-11: the report may have missed the samples, so it does not count.
                None => {}
            }
        }
        self.merge(&mut values, without_samples)
    }

    /// Returns whether enough reports for a merge each list an awaited series that matches `selector`
    /// (MERGE-17). An awaited series is still active but did not export in this window. The reports need not
    /// list the same series.
    pub(crate) fn has_awaited_series(&self, selector: &Selector) -> bool {
        let awaiting = self
            .distinct
            .iter()
            .zip(&self.indexed)
            .filter(|(_, indexed)| indexed.has_awaited_series(selector));
        has_enough_reports(self.size, awaiting.map(|(group, _)| group.reports).sum())
    }

    /// Returns whether this subset of a window's reports is large enough to merge wherever the full set `all`
    /// is (MERGE-2). This is checked for the window as a whole and for each indicator.
    pub fn can_merge_as_much_as<'i>(
        &self,
        all: &Self,
        mut indicators: impl Iterator<Item = &'i Indicator>,
    ) -> bool {
        if self.has_too_few_reports() && !all.has_too_few_reports() {
            return false;
        }
        indicators.all(|Indicator { selector, .. }| {
            self.has_enough_reports_for(selector) || !all.has_enough_reports_for(selector)
        })
    }

    fn has_enough_reports_for(&self, selector: &Selector) -> bool {
        let counted = self.distinct.iter().filter(|group| self.is_usable_for_selector(group, selector));
        has_enough_reports(self.size, counted.map(|group| group.reports).sum())
    }

    /// Returns the groups of identical reports that disagree significantly with the merged value of any of
    /// these indicators (MERGE-13).
    pub fn find_outliers<'i>(&self, indicators: impl Iterator<Item = &'i Indicator>) -> Vec<ReportGroup<'a>> {
        let mut outlying = BTreeSet::new();
        for indicator in indicators {
            let merged = self.merge_in_window(indicator);
            let selector = &indicator.selector;
            for (index, (group, indexed)) in self.distinct.iter().zip(&self.indexed).enumerate() {
                if !self.is_usable_for_selector(group, selector) {
                    continue;
                }
                if self.disagrees(indexed, indicator, merged)
                    && !outlying.contains(&index)
                    && !self.is_explained_by_uneven_telemetry(group, indexed, selector)
                {
                    outlying.insert(index);
                }
            }
        }
        outlying.into_iter().map(|index| self.distinct[index]).collect()
    }

    /// Returns whether a report's value of the indicator differs significantly from the `merged` one.
    fn disagrees(&self, report: &IndexedReport<'_>, indicator: &Indicator, merged: MergeOutcome) -> bool {
        match (merged, report.indicator_value(indicator, IncreaseMode::InWindow)) {
            (MergeOutcome::Value(merged), Some(own)) => is_outside_tolerance(merged, own),
            (MergeOutcome::Value(merged), None) => {
                // MERGE-19: under rules 4, a report without the counter counts as an increase of zero.
                let counts_as_zero =
                    self.rules.tracks_senders() && indicator.statistic == Statistic::Increase;
                let agrees_on_zero = counts_as_zero && merged.low <= Quantity::ZERO;
                // A missing value is a disagreement only if the report claims to have missed nothing.
                !agrees_on_zero && report.proves_no_samples(&indicator.selector)
            }
            (MergeOutcome::NoSamples, own) => own.is_some(),
            (MergeOutcome::Unknown, _) => false,
        }
    }

    /// Returns whether a report's deviation from the merged value could be caused by its replica receiving
    /// different telemetry than the other replicas. Such a report is not treated as an outlier (MERGE-16).
    fn is_explained_by_uneven_telemetry(
        &self,
        group: &ReportGroup<'_>,
        indexed: &IndexedReport<'_>,
        selector: &Selector,
    ) -> bool {
        // A series is rare if at most half of the reports have it.
        let is_rare = |key: &SeriesKey, is_counted: fn(&SeriesSummary) -> bool| {
            let holders =
                self.distinct.iter().filter(|other| other.summary.series.get(key).is_some_and(is_counted));
            2 * holders.map(|other| other.reports).sum::<usize>() <= self.counted
        };
        let is_rarely_sampled = |key| is_rare(key, |series| !series.is_awaiting_sample());
        let is_rarely_listed = |key| is_rare(key, |_| true);
        // An awaited series is one that is still active, but did not export in this window.
        let has_rare_series = indexed.matching_keys(selector).any(is_rarely_sampled)
            || indexed.awaited_keys(selector).any(is_rarely_listed);
        let reports_source = || match &selector.source {
            Some(source) => has_source(&group.summary.series, source),
            None => !group.summary.series.is_empty(),
        };
        // A source that sends to only some replicas gives them extra series, and leaves the others with none.
        self.rules.excuses_uneven_telemetry() && (has_rare_series || !reports_source())
    }

    /// Returns each report's values for these indicators (MERGE-8). Returns `None` if all reports are
    /// identical, as they are when all replicas received the same samples.
    #[must_use]
    pub fn values_per_report(&self, indicators: &[&Indicator]) -> Option<PerReportValues> {
        if self.distinct.len() < 2 {
            return None;
        }
        // A selector with too few counted reports has no new merged value, so it must not exclude any report
        // here.
        let mut selectors: Vec<_> = indicators.iter().map(|indicator| &indicator.selector).collect();
        selectors.retain(|selector| self.has_enough_reports_for(selector));
        // Under rules 4, an expression reads each counter's newest export.
        let increases =
            if self.rules.tracks_senders() { IncreaseMode::Newest } else { IncreaseMode::InWindow };
        let mut reports = Vec::new();
        for (group, indexed) in self.distinct.iter().zip(&self.indexed) {
            if selectors.iter().all(|selector| self.is_usable_for_selector(group, selector)) {
                let median = |indicator: &&Indicator| {
                    indexed.indicator_value(indicator, increases).map(|value| value.median)
                };
                reports.push((indicators.iter().map(median).collect(), group.reports));
            }
        }
        Some(PerReportValues { reports, one_honest: self.size.weak_quorum() })
    }

    /// Merges each statistic of every series separately. Statistics and series without a merged value are
    /// omitted.
    #[must_use]
    pub fn merge_all_series(&self) -> BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>> {
        if self.has_too_few_reports() {
            return BTreeMap::new();
        }
        let mut merged = Vec::new();
        let mut cursors: Vec<SeriesCursor<'_, '_>> = self
            .distinct
            .iter()
            .zip(&self.indexed)
            .map(|(group, indexed)| SeriesCursor {
                series: group.summary.series.iter().peekable(),
                group,
                indexed,
            })
            .collect();
        let mut values = Vec::with_capacity(self.counted);
        let mut summaries = Vec::new();
        // All summaries are sorted by key, so one pass over them visits each series once.
        while let Some(key) = cursors.iter_mut().filter_map(SeriesCursor::peek_key).min() {
            let without_series = self.take_series(key, &mut cursors, &mut summaries);
            let statistics = self.merge_statistics(&summaries, without_series, &mut values);
            if !statistics.is_empty() {
                merged.push((key.clone(), statistics));
            }
        }
        merged.into_iter().collect()
    }

    /// Advances the cursors past the series `key`. Replaces `summaries` with the summaries of it that count, each
    /// with its number of reports. Returns the number of reports that prove that the series had no samples.
    fn take_series<'c>(
        &self,
        key: &SeriesKey,
        cursors: &mut [SeriesCursor<'c, '_>],
        summaries: &mut Vec<(&'c SeriesSummary, usize)>,
    ) -> usize {
        let source = Some(&key.source);
        summaries.clear();
        let mut without_series = 0;
        for cursor in cursors {
            let summary = cursor.take_if_next(key).filter(|summary| !summary.is_awaiting_sample());
            let group = cursor.group;
            if !self.is_usable_for_source(group.missed, source) {
                continue;
            }
            match summary {
                // MERGE-14: a partial series gives only a bound, so it does not count.
                Some(summary) if summary.is_partial() && self.rules.partial_values_are_bounds() => {}
                Some(summary) => summaries.push((summary, group.reports)),
                // MERGE-12: a report with an earlier selection proves nothing about a series outside it.
                None if group.earlier.is_some_and(|earlier| !earlier.includes_series(key)) => {}
                // MERGE-11: a missing series counts as "no samples" only if no samples can still be in
                // flight.
                None if cursor.indexed.is_complete(source) => without_series += group.reports,
                None => {}
            }
        }
        without_series
    }

    /// Merges each statistic of one series. `summaries` pairs each summary with the number of reports that
    /// have it, and `without_series` counts the reports that prove the series absent. `values` is a reused
    /// buffer.
    fn merge_statistics(
        &self,
        summaries: &[(&SeriesSummary, usize)],
        without_series: usize,
        values: &mut Vec<Interval>,
    ) -> BTreeMap<Statistic, Interval> {
        let mut statistics = BTreeMap::new();
        for statistic in Statistic::ALL {
            values.clear();
            let mut without_statistic = 0;
            for (summary, reports) in summaries {
                match compute_statistic(self.rules, statistic, summary) {
                    Some(value) => values.extend(std::iter::repeat_n(value, *reports)),
                    None => without_statistic += reports,
                }
            }
            if let MergeOutcome::Value(interval) = self.merge(values, without_series + without_statistic) {
                statistics.insert(statistic, interval);
            }
        }
        statistics
    }

    const fn has_too_few_reports(&self) -> bool {
        !has_enough_reports(self.size, self.counted)
    }

    /// Merges one value per report into a median and an interval. `values` comes from the reports that have
    /// samples, and `without_samples` is the number of usable reports without samples.
    ///
    /// For example, four replicas (f = 1) report 10, 11, 12 and 99. Either extreme may be a lie, so the range
    /// is 11 to 12. If only 10, 11 and 12 arrive, the missing replica counts as the faulty one, and the range
    /// is 10 to 12.
    fn merge(&self, values: &mut [Interval], without_samples: usize) -> MergeOutcome {
        let faults = self.size.max_faults();
        let counted = values.len() + without_samples;
        if !has_enough_reports(self.size, counted) {
            return MergeOutcome::Unknown; // MERGE-2
        }
        match without_samples.cmp(&values.len()) {
            // MERGE-3: a majority includes an honest report.
            Ordering::Greater => return MergeOutcome::NoSamples,
            Ordering::Equal => return MergeOutcome::Unknown, // MERGE-4
            Ordering::Less => {}
        }

        // Up to f values may be wrong, so the median is taken after trimming f from each end. At least one
        // must remain, which needs 2f + 1 values (`honest_majority_size`).
        if values.len() < self.size.honest_majority_size() {
            return MergeOutcome::Unknown; // MERGE-4
        }
        let median_index = faults + (values.len() - self.size.honest_majority_size()) / 2; // MERGE-5

        // MERGE-6: at most f reports are wrong or missing. So each missing one leaves one fewer that may be
        // wrong, and the range trims fewer values.
        let missing = self.size.replicas().saturating_sub(counted);
        let trimmed_per_end = faults.saturating_sub(missing);
        let highest_index = values.len() - 1 - trimmed_per_end;

        // The lower ends, the medians and the upper ends are each ranked separately.
        let mut nth = |index: usize, end: fn(&Interval) -> Quantity| {
            values.sort_unstable_by_key(end);
            end(&values[index])
        };
        MergeOutcome::Value(Interval {
            low: nth(trimmed_per_end, |value| value.low),
            median: nth(median_index, |value| value.median),
            high: nth(highest_index, |value| value.high),
        })
    }
}

/// Returns whether `counted` reports are enough to produce a merged result (MERGE-2).
#[must_use]
pub const fn has_enough_reports(size: CommitteeSize, counted: usize) -> bool {
    counted >= size.honest_majority_size()
}

/// Returns whether `value` is outside the interval `merged` by more than a tenth of that interval's magnitude
/// (MERGE-13). Without this tolerance, small differences from missed samples would always turn two of four
/// replicas into outliers.
fn is_outside_tolerance(merged: Interval, value: Interval) -> bool {
    let (low, high) =
        if merged.is_unbounded() { (merged.median, merged.median) } else { (merged.low, merged.high) };
    let slack = high.max(Quantity::ZERO.minus(low)).divided_by(10).unwrap_or(Quantity::ZERO);
    value.high < merged.low.minus(slack) || merged.high.plus(slack) < value.low
}

#[must_use]
pub fn has_source<V>(series: &BTreeMap<SeriesKey, V>, source: &SourceId) -> bool {
    let (attributes, resource) = Default::default();
    let first = SeriesKey { source: source.clone(), name: String::new(), attributes, resource };
    series.range(first..).next().is_some_and(|(key, _)| key.source == *source)
}

/// A cursor over the series of one summary that have not been merged yet, in key order.
struct SeriesCursor<'a, 'r> {
    series: Peekable<btree_map::Iter<'a, SeriesKey, SeriesSummary>>,
    group: &'a ReportGroup<'a>,
    indexed: &'a IndexedReport<'r>,
}

impl<'a> SeriesCursor<'a, '_> {
    fn peek_key(&mut self) -> Option<&'a SeriesKey> {
        self.series.peek().map(|(key, _)| *key)
    }

    fn take_if_next(&mut self, key: &SeriesKey) -> Option<&'a SeriesSummary> {
        self.series.next_if(|(next, _)| *next == key).map(|(_, summary)| summary)
    }
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
