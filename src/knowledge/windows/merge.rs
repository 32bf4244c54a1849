//! Merging: how the reports of several replicas on one window become one value with an interval.
//!
//! It is pure arithmetic over counted reports; which reports count, and when a window closes, is the
//! fold's business. Invariant: while at most f of the counted reports are wrong, a merged median lies
//! between the smallest and the largest honest value.
//!
//! n is the committee's size and f its fault bound; m reports count; k of them have samples.
//!
//! - **MERGE-1** A report whose replica may have missed samples of any source does not count; every other logged report does. A
//!   counted report without a series (or without a statistic of it) counts as the reading "no samples".
//! - **MERGE-2** If trimming f reports from either end would leave none (m <= 2f), nothing can be said.
//! - **MERGE-3** If more than half of the counted reports have no samples, the merged reading is "no samples".
//!   A majority of more than 2f reports includes an honest one.
//! - **MERGE-4** Otherwise the k values are sorted, and f are trimmed from either end. If none is left, or if
//!   exactly half of the reports have no samples, nothing can be said.
//! - **MERGE-5** The median is the middle of what MERGE-4 leaves: of two middle values the lower one, because it is a
//!   value that a replica signed, while their mean may be one that nobody saw. With k > 2f values of which
//!   at most f are wrong, there is an honest value at or below it and another at or above it.
//! - **MERGE-6** The interval trims only `max(0, f - (n - m))` from either end of the k values: a missing
//!   reporter is a fault already spent. It contains the median. While wrong and missing reports together
//!   are at most f, it lies inside the honest range; with a missing honest reporter it may be wider, and
//!   then a finding that must hold for the whole of it does not appear, or appears as disputed.
//! - **MERGE-7** Statistics and combinations are computed within each report, from its own series, and only the
//!   results are merged.
//! - **MERGE-8** Where a condition compares several series, what each report says of them is kept together: the
//!   intervals of each by itself may meet where no honest report is (ANA-X6).
//! - **MERGE-9** A report that names the sources of which it may have missed samples (rules 2) counts for all others:
//!   for a series, and for an indicator of one source, where it missed nothing of that source; for an indicator of
//!   whatever source, where it missed nothing. When it missed samples of sources that the policies do not name, and
//!   other policies are in force by now, it counts for nothing.
//! - **MERGE-10** A selector names a series whose attributes read like its own (rules 2): some clients post a status as a number,
//!   others as a text, and nobody sees the difference. Under rules 1 they must be of one type, too.
//! - **MERGE-11** A report that did not hear of a source (rules 2) counts for a series of it where it has samples. Where it has none, it
//!   does not count: the source may have posted what did not arrive.
//! - **MERGE-12** A report that names a selection (rules 2) has only its series. It counts for an indicator whose selector has been in
//!   every selection since that one, and where it lacks a series, only if such a selector names it: otherwise a new policy would read
//!   silence from everybody. One that names none of the last eight selections counts for nothing. A conservation check and an agent's
//!   claim are judged only where enough reports count for each of their selectors.
//! - **MERGE-13** A report is *outlying* when its value of an indicator lies outside the merged interval by more than a tenth of that
//!   interval's magnitude, or when it has a value where a majority has none, or none where a majority has.
//! - **MERGE-14** Under rules 3, a value from a report that may lack samples of its source is a bound: the upper end is open, or the
//!   lower end if the series are combined by their minimum. So is the value of a series whose counter only set its baseline.
//!   MERGE-4 to MERGE-6 then apply to the lower ends, the medians and the upper ends separately.
//! - **MERGE-15** Under rules 3, a quantile is the range of its bucket, narrowed by the minimum and maximum.
//! - **MERGE-16** Under rules 3, a report is not outlying for an indicator if it has a series of it that at most half of the reports
//!   have, or nothing at all of its source. Nobody can tell that from a source that posts to only some replicas.
//! - **MERGE-17** Under rules 3, a report that has samples for an indicator also counts the series that it awaits. A gauge that is not
//!   due counts with its last value. An overdue gauge may or may not count, so the value is a range. The same holds for a counter's last
//!   increase, where one window's value is compared with a threshold. Until the replica has seen a whole round of exports, the value is
//!   a bound as in MERGE-14.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, btree_map},
    iter::Peekable,
};

pub use super::selection::selects;
use super::{
    report::{IndexedReport, Rises, statistic_of},
    selection::EarlierSelection,
};
use quorate_documents::{
    finding::Interval,
    observation::{Missed, MissedSources, SeriesKey, SeriesSummary, Unheard, WindowSummary},
    policy::{Indicator, Selector, Statistic},
    rules::Rules,
};
use quorate_types::{CommitteeSize, Quantity, SourceId};

/// What the counted reports together say of one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// A value with its interval.
    Value(Interval),
    /// A majority had no samples.
    NoSamples,
    /// Too few reports, or no agreement on whether there are samples.
    Unknown,
}

/// A distinct summary and how many of the counted reports carry it, having missed the same.
///
/// Reports of replicas that saw the same samples are byte-identical, so that a window usually has one.
#[derive(Clone, Copy, Debug)]
pub struct Weighted<'a> {
    /// What was seen.
    pub summary: &'a WindowSummary,
    /// By how many replicas.
    pub reports: usize,
    /// What they may have missed.
    pub missed: &'a Missed,
    /// By which selection they were made, unless they have all series of the one in force.
    pub earlier: Option<EarlierSelection<'a>>,
}

/// What the counted reports say of several indicators, each report by itself (MERGE-8).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ByReport {
    /// The values in the order of the indicators, without one where there are no samples, and how many reports say just so.
    pub reports: Vec<(Vec<Option<Quantity>>, usize)>,
    /// As many as include an honest one.
    pub one_honest: usize,
}

/// The counted reports of one window (rule MERGE-1 has been applied by the caller).
#[derive(Clone, Debug)]
pub struct CountedReports<'a> {
    rules: Rules,
    size: CommitteeSize,
    counted: usize,
    distinct: Vec<Weighted<'a>>,
    /// One for each of them.
    indexed: Vec<IndexedReport<'a>>,
    /// The sources that the genesis and its policies name: all others are the unnamed ones.
    named: BTreeSet<&'a SourceId>,
}

impl<'a> CountedReports<'a> {
    /// The reports that count, each distinct summary once.
    #[must_use]
    pub fn new(
        rules: Rules,
        size: CommitteeSize,
        distinct: Vec<Weighted<'a>>,
        named: BTreeSet<&'a SourceId>,
    ) -> Self {
        let counted = distinct.iter().map(|weighted| weighted.reports).sum();
        let index = |weighted: &Weighted<'a>| {
            let unheard = match weighted.missed {
                Missed::Of(missed) => missed.unheard.resolved(&named),
                Missed::Nothing | Missed::Anything => Unheard::Nobody,
            };
            IndexedReport::new(rules, weighted.summary, unheard)
        };
        let indexed = distinct.iter().map(index).collect();
        Self { rules, size, counted, indexed, distinct, named }
    }

    /// MERGE-9: whether reports that missed this count for a source, or for whatever source.
    fn counts(&self, missed: &Missed, source: Option<&SourceId>) -> bool {
        match (missed, source) {
            (Missed::Nothing, _) => true,
            (Missed::Anything, _) => false,
            (Missed::Of(MissedSources { named, unnamed, .. }), None) => named.is_empty() && unnamed.is_none(),
            (Missed::Of(MissedSources { named, unnamed, .. }), Some(source)) => {
                !named.contains(source) && (unnamed.is_none() || self.named.contains(source))
            }
        }
    }

    /// MERGE-9 and MERGE-12.
    fn counts_for(&self, weighted: &Weighted<'_>, selector: &Selector) -> bool {
        self.counts(weighted.missed, selector.source.as_ref())
            && weighted.earlier.is_none_or(|earlier| earlier.has_selector(selector))
    }

    /// An indicator's value over all reports that count for it.
    #[must_use]
    pub fn indicator(&self, indicator: &Indicator) -> Merged {
        self.read(indicator, Rises::InWindow)
    }

    /// Like [`Self::indicator`], with a choice of how counters count.
    pub(crate) fn read(&self, indicator: &Indicator, rises: Rises) -> Merged {
        let (mut values, mut silent) = (Vec::with_capacity(self.counted), 0);
        let reports = self.distinct.iter().zip(&self.indexed);
        for (weighted, indexed) in
            reports.filter(|(weighted, _)| self.counts_for(weighted, &indicator.selector))
        {
            match indexed.value(indicator, rises) {
                Some(value) => values.extend(std::iter::repeat_n(value, weighted.reports)),
                None if indexed.proves_silence(&indicator.selector) => silent += weighted.reports,
                None => {}
            }
        }
        self.merge(&mut values, silent)
    }

    /// MERGE-17: returns whether enough reports await series of a selector.
    pub(crate) fn awaits(&self, selector: &Selector) -> bool {
        let awaiting =
            self.distinct.iter().zip(&self.indexed).filter(|(_, indexed)| indexed.awaits(selector));
        says_something(self.size, awaiting.map(|(weighted, _)| weighted.reports).sum())
    }

    /// MERGE-2: whether these reports say something wherever those do, of the window and of each indicator.
    pub fn says_as_much_as<'i>(
        &self,
        all: &Self,
        mut indicators: impl Iterator<Item = &'i Indicator>,
    ) -> bool {
        (!self.says_nothing() || all.says_nothing())
            && indicators.all(|it| self.has_enough_for(&it.selector) || !all.has_enough_for(&it.selector))
    }

    fn has_enough_for(&self, selector: &Selector) -> bool {
        let counted = self.distinct.iter().filter(|weighted| self.counts_for(weighted, selector));
        says_something(self.size, counted.map(|weighted| weighted.reports).sum())
    }

    /// MERGE-13.
    pub fn outliers<'i>(&self, indicators: impl Iterator<Item = &'i Indicator>) -> Vec<Weighted<'a>> {
        let mut outlying = BTreeSet::new();
        for indicator in indicators {
            let (merged, selector) = (self.indicator(indicator), &indicator.selector);
            let reports = self.distinct.iter().zip(&self.indexed).enumerate();
            for (place, (weighted, indexed)) in reports.filter(|(_, (it, _))| self.counts_for(it, selector)) {
                let is_outlying = match (merged, indexed.value(indicator, Rises::InWindow)) {
                    (Merged::Value(interval), Some(value)) => is_far_from(interval, value),
                    (Merged::Value(_), None) => indexed.proves_silence(selector),
                    (Merged::NoSamples, value) => value.is_some(),
                    (Merged::Unknown, _) => false,
                };
                if is_outlying && !outlying.contains(&place) && !self.is_excused(weighted, indexed, selector)
                {
                    outlying.insert(place);
                }
            }
        }
        outlying.into_iter().map(|place| self.distinct[place]).collect()
    }

    /// MERGE-16.
    fn is_excused(&self, weighted: &Weighted<'_>, indexed: &IndexedReport<'_>, selector: &Selector) -> bool {
        let is_rare = |key: &SeriesKey, counts: fn(&SeriesSummary) -> bool| {
            let holders =
                self.distinct.iter().filter(|other| other.summary.series.get(key).is_some_and(counts));
            2 * holders.map(|other| other.reports).sum::<usize>() <= self.counted
        };
        let has_rare_series = indexed.keys(selector).any(|key| is_rare(key, |it| !it.is_awaited()))
            || indexed.awaited_keys(selector).any(|key| is_rare(key, |_| true));
        let has_source = || match &selector.source {
            Some(source) => has_source(&weighted.summary.series, source),
            None => !weighted.summary.series.is_empty(),
        };
        self.rules.excuses_uneven_telemetry() && (has_rare_series || !has_source())
    }

    /// MERGE-8. Nothing when all reports are equal, as they are where all replicas saw the same samples.
    #[must_use]
    pub fn by_report(&self, indicators: &[&Indicator]) -> Option<ByReport> {
        if self.distinct.len() < 2 {
            return None;
        }
        // Of series for which too few reports count nothing new is known, so nobody's own value is asked for.
        let mut selectors: Vec<_> = indicators.iter().map(|indicator| &indicator.selector).collect();
        selectors.retain(|selector| self.has_enough_for(selector));
        let reports = (self.distinct.iter().zip(&self.indexed))
            .filter(|(weighted, _)| selectors.iter().all(|selector| self.counts_for(weighted, selector)))
            .map(|(weighted, indexed)| {
                let median = |indicator: &&Indicator| {
                    indexed.value(indicator, Rises::InWindow).map(|value| value.median)
                };
                (indicators.iter().map(median).collect(), weighted.reports)
            })
            .collect();
        Some(ByReport { reports, one_honest: self.size.one_honest() })
    }

    /// Every series, each statistic merged by itself; those without a merged value are left out.
    #[must_use]
    pub fn all_series(&self) -> BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>> {
        if self.says_nothing() {
            return BTreeMap::new();
        }
        let mut merged = Vec::new();
        let mut cursors: Vec<Cursor<'_, '_>> = self
            .distinct
            .iter()
            .zip(&self.indexed)
            .map(|(weighted, indexed)| Cursor {
                series: weighted.summary.series.iter().peekable(),
                weighted,
                indexed,
            })
            .collect();
        let (mut values, mut here) = (Vec::with_capacity(self.counted), Vec::new());
        while let Some(key) = cursors.iter_mut().filter_map(Cursor::key).min() {
            let source = Some(&key.source);
            here.clear();
            let mut silent = 0;
            for cursor in &mut cursors {
                let (summary, weighted) = (cursor.take(key).filter(|it| !it.is_awaited()), cursor.weighted);
                match summary {
                    Some(_) | None if !self.counts(weighted.missed, source) => {}
                    Some(summary) if summary.is_partial() && self.rules.partial_values_are_bounds() => {}
                    Some(summary) => here.push((summary, weighted.reports)),
                    None if weighted.earlier.is_some_and(|earlier| !earlier.has(key)) => {} // MERGE-12
                    None if cursor.indexed.is_complete(source) => silent += weighted.reports,
                    None => {}
                }
            }
            let mut statistics = BTreeMap::new();
            for statistic in Statistic::ALL {
                values.clear();
                let mut without = 0;
                for (summary, reports) in &here {
                    match statistic_of(self.rules, statistic, summary) {
                        Some(value) => values.extend(std::iter::repeat_n(value, *reports)),
                        None => without += reports,
                    }
                }
                if let Merged::Value(interval) = self.merge(&mut values, silent + without) {
                    statistics.insert(statistic, interval);
                }
            }
            if !statistics.is_empty() {
                merged.push((key.clone(), statistics));
            }
        }
        merged.into_iter().collect()
    }

    const fn says_nothing(&self) -> bool {
        !says_something(self.size, self.counted)
    }

    /// Merges the values of those counted reports that have one; so many others say that there are no samples.
    fn merge(&self, values: &mut [Interval], silent: usize) -> Merged {
        let (faults, counted) = (self.size.faults(), values.len() + silent);
        if !says_something(self.size, counted) {
            return Merged::Unknown; // MERGE-2
        }
        match silent.cmp(&values.len()) {
            Ordering::Greater => return Merged::NoSamples, // MERGE-3
            Ordering::Equal => return Merged::Unknown,     // MERGE-4
            Ordering::Less => {}
        }
        let Some(last) = values.len().checked_sub(self.size.honest_majority()) else {
            return Merged::Unknown; // MERGE-4
        };
        let trimmed = faults.saturating_sub(self.size.replicas().saturating_sub(counted)); // MERGE-6
        let highest = values.len() - 1 - trimmed;
        let mut nth = |index: usize, end: fn(&Interval) -> Quantity| {
            values.sort_unstable_by_key(end);
            end(&values[index])
        };
        Merged::Value(Interval {
            low: nth(trimmed, |value| value.low),
            median: nth(faults + last / 2, |value| value.median), // MERGE-5
            high: nth(highest, |value| value.high),
        })
    }
}

/// Rule MERGE-2: whether so many counted reports say something.
#[must_use]
pub const fn says_something(size: CommitteeSize, counted: usize) -> bool {
    counted >= size.honest_majority()
}

/// MERGE-13. Replicas that missed a sample differ a little, and then two of four always lie outside.
fn is_far_from(merged: Interval, value: Interval) -> bool {
    let (low, high) =
        if merged.is_open() { (merged.median, merged.median) } else { (merged.low, merged.high) };
    let slack = high.max(Quantity::ZERO.minus(low)).divided_by(10).unwrap_or(Quantity::ZERO);
    value.high < merged.low.minus(slack) || merged.high.plus(slack) < value.low
}

/// Returns whether any of these series is from the source.
#[must_use]
pub fn has_source<V>(series: &BTreeMap<SeriesKey, V>, source: &SourceId) -> bool {
    let (attributes, resource) = Default::default();
    let first = SeriesKey { source: source.clone(), name: String::new(), attributes, resource };
    series.range(first..).next().is_some_and(|(key, _)| key.source == *source)
}

/// One distinct summary's series, in order, as far as they are not merged yet.
struct Cursor<'a, 'r> {
    series: Peekable<btree_map::Iter<'a, SeriesKey, SeriesSummary>>,
    weighted: &'a Weighted<'a>,
    indexed: &'a IndexedReport<'r>,
}

impl<'a> Cursor<'a, '_> {
    fn key(&mut self) -> Option<&'a SeriesKey> {
        self.series.peek().map(|(key, _)| *key)
    }

    fn take(&mut self, key: &SeriesKey) -> Option<&'a SeriesSummary> {
        self.series.next_if(|(next, _)| *next == key).map(|(_, summary)| summary)
    }
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
