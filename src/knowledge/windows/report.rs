//! Computes indicator values within a single report (rules MERGE-7, MERGE-14, MERGE-15 and MERGE-17). It does
//! not compare reports. Under rules 4, it only finds the series, and `combined` computes the value.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

pub(crate) use super::query::IncreaseMode;
use super::{
    combined::{self, Continuity, ReportReading},
    query::{Query, to_one_sided_interval},
    selection::{SeriesLookup, selector_matches},
};
use quorate_documents::{
    finding::Interval,
    observation::{
        Attributes, IncompleteSeries, PendingSeries, SeriesKey, SeriesSummary, UnconfirmedSources,
        WindowSummary,
        buckets::Buckets,
        combined::{Freshness, QUANTILE_ATTRIBUTE, Totals},
        is_overflow,
    },
    policy::{Indicator, LabelFilter, Selector, SeriesAggregation, Statistic},
    rules::Rules,
};
use quorate_types::{Quantity, SourceId};

/// The minimum number of series that an indicator must scan for its value to be cached. Caching helps because
/// all policies generated from one template may read the same sum over all targets.
const CACHE_THRESHOLD_SERIES: usize = 16;

/// The series of one report that are still active but did not export in this window.
#[derive(Clone, Debug)]
pub(crate) struct AwaitedSeries<'a> {
    series: SeriesLookup<'a, SeriesSummary>,
    /// For each metric, the sources from which the replica may not have received every series yet.
    unseen: BTreeMap<&'a str, BTreeSet<&'a SourceId>>,
    /// What the replica may not know completely, and an index of the single series among that (rules 4).
    incomplete: Option<(&'a IncompleteSeries, SeriesLookup<'a, ()>)>,
    /// The series that have samples, which do not determine their value (rules 4).
    inexact: SeriesLookup<'a, SeriesSummary>,
    /// The overflow series that have recently taken events from the other series of their metrics (rules 4).
    overflows: SeriesLookup<'a, ()>,
}

impl<'a> AwaitedSeries<'a> {
    /// Indexes the entries of a report that show which of its values may be incomplete: active series that
    /// did not export in this window (awaited), metrics with series that were never received (unseen), series
    /// that may lack samples, and overflow series, into which an SDK merges series above its limit.
    pub(crate) fn new(rules: Rules, summary: &'a WindowSummary) -> Self {
        let awaited = || summary.series.iter().filter(|(_, summary)| summary.is_awaiting_sample());
        let mut unseen: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (key, _) in awaited() {
            // This key is a wildcard for all series of one metric and source.
            if key.resource.iter().any(|(name, _)| name == PendingSeries::ANY_SERIES) {
                unseen.entry(key.name.as_str()).or_default().insert(&key.source);
            }
        }
        // The lookups of listed series serve as sets, so their values are `()`.
        let index_single_series = |list: &'a IncompleteSeries| {
            let single_series = list.series.iter().filter(|key| !is_overflow(key));
            (list, SeriesLookup::new(rules, single_series.map(|key| (key, &()))))
        };
        let listed = summary.incomplete_series().into_iter().flat_map(|list| &list.series);
        let is_inexact = |summary: &SeriesSummary| {
            !summary.is_awaiting_sample()
                && matches!(summary, SeriesSummary::Combined(series) if !series.is_exact())
        };
        Self {
            series: SeriesLookup::new(rules, awaited()),
            unseen,
            overflows: SeriesLookup::new(rules, listed.filter(|key| is_overflow(key)).map(|key| (key, &()))),
            incomplete: summary.incomplete_series().map(index_single_series),
            inexact: SeriesLookup::new(
                rules,
                summary.series.iter().filter(|(_, summary)| is_inexact(summary)),
            ),
        }
    }

    /// Returns whether the replica may have missed samples for the selector within the last lookback.
    fn may_lack_senders(&self, selector: &Selector) -> bool {
        // An SDK's overflow series takes events from the other series of its metric. They are lost unless the
        // selector matches it too.
        let Some((list, single_series)) = &self.incomplete else { return false };
        let is_unmatched = |key: &SeriesKey| !selector_matches(Rules::OLDEST_WITH_SELECTION, selector, key);
        list.covers(selector)
            || single_series.matching_values(selector).next().is_some()
            || self.has_overflow(selector, is_unmatched)
    }

    /// Returns whether the selector's metric has a recent overflow series that `matters`.
    fn has_overflow(&self, selector: &Selector, matters: impl Fn(&SeriesKey) -> bool) -> bool {
        if self.incomplete.is_none() {
            return false;
        }
        let metric = Selector { attributes: Attributes::new(), ..selector.clone() };
        self.overflows.entries(&metric).any(|(key, ())| matters(key))
    }

    fn may_have_unreceived_series(&self, selector: &Selector) -> bool {
        let sources = self.unseen.get(selector.name.as_str());
        sources.is_some_and(|sources| selector.source.as_ref().is_none_or(|source| sources.contains(source)))
            || self
                .series
                .matching_values(selector)
                .any(|summary| *summary == SeriesSummary::Awaited(PendingSeries::Unseen))
    }

    /// Returns whether the window's samples for the selector may be incomplete. That is the case if it
    /// matches a series that did not export in this window, or one that the replica may never have received.
    pub(crate) fn may_be_incomplete_for(&self, selector: &Selector) -> bool {
        self.may_have_unreceived_series(selector)
            || self.may_lack_senders(selector)
            || self.series.matching_values(selector).next().is_some()
            || self.inexact.matching_values(selector).next().is_some()
    }
}

fn is_quantile(key: &SeriesKey) -> bool {
    key.attributes.contains_key(QUANTILE_ATTRIBUTE)
}

/// One distinct report, indexed for evaluating indicators.
#[derive(Clone, Debug)]
pub(super) struct IndexedReport<'a> {
    rules: Rules,
    series: SeriesLookup<'a, SeriesSummary>,
    /// Those of `series` whose value is only a bound.
    partial: SeriesLookup<'a, SeriesSummary>,
    awaited: AwaitedSeries<'a>,
    unheard: UnconfirmedSources,
    cache: RefCell<BTreeMap<(Indicator, IncreaseMode), Option<Interval>>>,
    readings: RefCell<BTreeMap<(Indicator, Query), ReportReading>>,
}

impl<'a> IndexedReport<'a> {
    pub(super) fn new(rules: Rules, summary: &'a WindowSummary, unheard: UnconfirmedSources) -> Self {
        let sampled = || summary.series.iter().filter(|(_, series)| !series.is_awaiting_sample());
        Self {
            rules,
            series: SeriesLookup::new(rules, sampled()),
            partial: SeriesLookup::new(rules, sampled().filter(|(_, series)| series.is_partial())),
            awaited: AwaitedSeries::new(rules, summary),
            unheard,
            cache: RefCell::default(),
            readings: RefCell::default(),
        }
    }

    /// Returns whether the replica lost no samples from this source, or from any source if none is given.
    pub(super) fn is_complete(&self, source: Option<&SourceId>) -> bool {
        !self.unheard.includes(source)
    }

    /// Returns whether the selector matches an awaited series: one that is active but did not export in this
    /// window.
    pub(super) fn has_awaited_series(&self, selector: &Selector) -> bool {
        self.awaited.may_be_incomplete_for(selector)
    }

    pub(super) fn matching_keys(&self, selector: &Selector) -> impl Iterator<Item = &'a SeriesKey> {
        self.series.entries(selector).map(|(key, _)| key)
    }

    /// Returns the keys of the awaited series (active, but without an export in this window) that match the
    /// selector.
    pub(super) fn awaited_keys(&self, selector: &Selector) -> impl Iterator<Item = &'a SeriesKey> {
        self.awaited.series.entries(selector).map(|(key, _)| key)
    }

    /// Returns whether this report is complete enough that having no value for `selector` proves that no
    /// samples were sent (MERGE-11).
    pub(super) fn proves_no_samples(&self, selector: &Selector) -> bool {
        self.is_complete(selector.source.as_ref())
            && !self.has_partial_series(selector)
            && !self.awaited.may_lack_senders(selector)
    }

    fn has_partial_series(&self, selector: &Selector) -> bool {
        self.rules.partial_values_are_bounds() && self.partial.matching_values(selector).next().is_some()
    }

    /// Reads an indicator under rules 4. The result is cached if the indicator has many candidate series.
    pub(super) fn read(&self, indicator: &Indicator, query: Query) -> ReportReading {
        let selector = &indicator.selector;
        let matching = self.series.entries(selector).chain(self.awaited.series.entries(selector));
        // The upper bound of the size hint gives the number of candidates without visiting them.
        let (_, max_candidates) = matching.size_hint();
        let is_small = max_candidates.is_some_and(|candidates| candidates < CACHE_THRESHOLD_SERIES);
        let compute = || {
            let mut matching = Vec::from_iter(matching);
            // A summary metric exports its quantiles as gauges with the same name, which would distort its
            // mean. They are read only if nothing else matches, as when the selector asks for a quantile.
            if indicator.statistic == Statistic::Mean && !matching.iter().all(|(key, _)| is_quantile(key)) {
                matching.retain(|(key, _)| !is_quantile(key));
            }
            let is_total = indicator.combine == SeriesAggregation::Sum;
            self.read_series(indicator, query, matching, is_total)
        };
        if is_small {
            return compute();
        }
        self.readings.borrow_mut().entry((indicator.clone(), query)).or_insert_with(compute).clone()
    }

    /// Reads an indicator under rules 4 from only the series that the filter allows. The reading also has
    /// their running totals, if those are exact, which show later whether events were missed.
    pub(super) fn read_filtered(
        &self,
        indicator: &Indicator,
        filter: &LabelFilter,
        query: Query,
    ) -> ReportReading {
        let selector = &indicator.selector;
        let matching = self.series.entries(selector).chain(self.awaited.series.entries(selector));
        let allowed = Vec::from_iter(matching.filter(|(key, _)| filter.allows(key)));
        let series = allowed.iter().filter_map(|(_, summary)| combined::to_combined(summary));
        let reachable = series.filter(|series| series.freshness > Freshness::Unreachable);
        let totals = Totals::sum(reachable.map(|series| series.totals));
        let is_unfiltered = *filter == LabelFilter::default();
        let reading = self.read_series(indicator, query, allowed, is_unfiltered);
        let has_cut_off_sender =
            self.awaited.incomplete.as_ref().is_some_and(|(list, _)| list.has_cut_off_sender(selector));
        let any_key = |_: &SeriesKey| true;
        // Totals are useless if samples were lost, or if an overflow series has taken some of the events.
        let are_totals_exact =
            totals.is_some() && reading.is_complete && !self.awaited.has_overflow(selector, any_key);
        let continuity =
            Continuity { totals: if are_totals_exact { totals } else { None }, has_cut_off_sender };
        ReportReading { continuity, ..reading }
    }

    /// Reads an indicator from these series. An SDK's overflow series merges many others, so it is included
    /// only if `is_total` (the indicator sums all series). Otherwise its presence makes the reading
    /// incomplete.
    fn read_series(
        &self,
        indicator: &Indicator,
        query: Query,
        mut series: Vec<(&SeriesKey, &SeriesSummary)>,
        is_total: bool,
    ) -> ReportReading {
        let selector = &indicator.selector;
        series.retain(|(key, _)| is_total || !is_overflow(key));
        let any_key = |_: &SeriesKey| true;
        let has_missed_nothing = self.proves_no_samples(selector);
        let is_complete = has_missed_nothing && (is_total || !self.awaited.has_overflow(selector, any_key));
        let series =
            Vec::from_iter(series.into_iter().filter_map(|(_, summary)| combined::to_combined(summary)));
        combined::read(indicator, query, &series, is_complete)
    }

    /// Returns an indicator's value, or `None` if the report has no samples for it. The result is cached if
    /// the indicator has many candidate series.
    pub(super) fn indicator_value(&self, indicator: &Indicator, increases: IncreaseMode) -> Option<Interval> {
        let has_combined_series = self.rules.tracks_senders();
        if has_combined_series {
            return self.read(indicator, Query::new(increases)).value;
        }

        // The rest applies to rules 1 to 3.
        let selector = &indicator.selector;
        let selected = self.series.matching_values(selector);
        let awaited = self.awaited.series.matching_values(selector);
        let compute = || self.value_before_rules_4(indicator, increases, &selected, &awaited);
        let (_, max_candidates) = selected.clone().chain(awaited.clone()).size_hint();
        if max_candidates.is_some_and(|candidates| candidates < CACHE_THRESHOLD_SERIES) {
            return compute();
        }
        *self.cache.borrow_mut().entry((indicator.clone(), increases)).or_insert_with(compute)
    }

    /// Computes an indicator's value under rules 1 to 3, from its `selected` series, which exported in this window,
    /// and its `awaited` series, which did not.
    fn value_before_rules_4<'s>(
        &self,
        indicator: &Indicator,
        increases: IncreaseMode,
        selected: &(impl Iterator<Item = &'s SeriesSummary> + Clone),
        awaited: &(impl Iterator<Item = &'s SeriesSummary> + Clone),
    ) -> Option<Interval> {
        let Indicator { selector, statistic, .. } = indicator;
        let mut value = combine_series(self.rules, indicator, selected)?;
        // MERGE-17: an awaited series contributes its last value. But a quantile has none, and an increase that
        // is summed over windows must count only once.
        let uses_awaited = match statistic {
            Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean => true,
            Statistic::Increase => increases == IncreaseMode::Newest,
            Statistic::P50 | Statistic::P90 | Statistic::P99 => false,
        };
        if uses_awaited && self.awaited.may_be_incomplete_for(selector) {
            value = combine_with_awaited(self.rules, indicator, selected, awaited)?;
        }

        // MERGE-14: since rules 3, a value from a report that may lack samples is only a bound.
        let may_lack_samples = self.rules.partial_values_are_bounds() && !self.proves_no_samples(selector);
        // So is a value that must cover every sender, if a series was never received.
        let needs_every_sender = uses_awaited || increases == IncreaseMode::Rate;
        let may_lack_sender = needs_every_sender && self.awaited.may_have_unreceived_series(selector);
        Some(if may_lack_samples || may_lack_sender {
            to_one_sided_interval(value, indicator)
        } else {
            value
        })
    }
}

/// Combines the series that exported in this window with the last values of active series that did not
/// (MERGE-17). A gauge whose next export is not yet due is always included. The other last values may be out
/// of date, so the returned range covers the results both with and without them.
fn combine_with_awaited<'a>(
    rules: Rules,
    indicator: &Indicator,
    sampled: &(impl Iterator<Item = &'a SeriesSummary> + Clone),
    awaited: &(impl Iterator<Item = &'a SeriesSummary> + Clone),
) -> Option<Interval> {
    let certain =
        awaited.clone().filter(|series| matches!(series, SeriesSummary::Awaited(PendingSeries::Level(_))));
    let without = combine_series(rules, indicator, &sampled.clone().chain(certain))?;
    let with = combine_series(rules, indicator, &sampled.clone().chain(awaited.clone()))?;
    // A gauge usually keeps its value, but a counter's events have happened only once.
    let median = if indicator.statistic == Statistic::Increase { without.median } else { with.median };
    Some(Interval { low: without.low.min(with.low), median, high: without.high.max(with.high) })
}

/// Computes an indicator's statistic and combines it across the selected series.
fn combine_series<'a>(
    rules: Rules,
    indicator: &Indicator,
    selected: &(impl Iterator<Item = &'a SeriesSummary> + Clone),
) -> Option<Interval> {
    let matching = || selected.clone();
    let statistics = || matching().filter_map(|series| compute_statistic(rules, indicator.statistic, series));
    let combine_with = |pick: fn(Quantity, Quantity) -> Quantity| {
        statistics().reduce(|one, other| Interval {
            low: pick(one.low, other.low),
            median: pick(one.median, other.median),
            high: pick(one.high, other.high),
        })
    };
    match (indicator.combine, indicator.statistic) {
        (SeriesAggregation::Min, _) => combine_with(Quantity::min),
        (SeriesAggregation::Max, _) => combine_with(Quantity::max),
        // For a mean or a quantile, "sum" pools the values of all series.
        (SeriesAggregation::Sum, Statistic::Mean) => {
            let mut sum = Quantity::ZERO;
            let mut count = 0_u64;
            for (series_sum, series_count) in matching().filter_map(sum_and_count) {
                sum = sum.plus(series_sum);
                count = count.saturating_add(series_count);
            }
            sum.divided_by(count).map(Interval::point)
        }
        (SeriesAggregation::Sum, Statistic::P50 | Statistic::P90 | Statistic::P99) => {
            let mut all = Buckets::default();
            let mut count = 0_u64;
            for (buckets, series_count) in matching().filter_map(buckets_and_count) {
                all = all.merge(buckets);
                count = count.saturating_add(series_count);
            }
            quantile(rules, indicator.statistic, &all, count)
        }
        (SeriesAggregation::Sum, Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Increase) => {
            statistics().reduce(Interval::plus)
        }
    }
}

/// Returns a statistic of one series, or `None` if the series has no such statistic.
pub(super) fn compute_statistic(
    rules: Rules,
    statistic: Statistic,
    summary: &SeriesSummary,
) -> Option<Interval> {
    // A combined series and a quantile can give a range, which their arms return. Any other statistic is one
    // exact value.
    let value = match (summary, statistic) {
        (SeriesSummary::Combined(series), _) => {
            return combined::series_value(series, statistic, Query::new(IncreaseMode::InWindow));
        }
        (SeriesSummary::Level { last, .. }, Statistic::Last) => *last,
        (SeriesSummary::Level { min, .. }, Statistic::Min) => *min,
        (SeriesSummary::Level { max, .. }, Statistic::Max) => *max,
        (SeriesSummary::Increase { increase, .. }, Statistic::Increase) => *increase,
        (SeriesSummary::Distribution { count, .. }, Statistic::Increase) => Quantity::from_u64(*count),
        (
            SeriesSummary::Awaited(PendingSeries::Level(value) | PendingSeries::OverdueLevel(value)),
            Statistic::Last | Statistic::Min | Statistic::Max,
        )
        | (SeriesSummary::Awaited(PendingSeries::Increase(value)), Statistic::Increase) => *value,
        (_, Statistic::Mean) => sum_and_count(summary).and_then(|(sum, count)| sum.divided_by(count))?,
        (
            SeriesSummary::Distribution { buckets, count, .. },
            Statistic::P50 | Statistic::P90 | Statistic::P99,
        ) => {
            return quantile(rules, statistic, buckets, *count);
        }
        (SeriesSummary::Level { .. }, Statistic::Increase)
        | (SeriesSummary::Awaited(_) | SeriesSummary::Incomplete(_), _)
        | (
            SeriesSummary::Increase { .. } | SeriesSummary::Distribution { .. },
            Statistic::Last | Statistic::Min | Statistic::Max,
        )
        | (
            SeriesSummary::Level { .. } | SeriesSummary::Increase { .. },
            Statistic::P50 | Statistic::P90 | Statistic::P99,
        ) => return None,
    };
    Some(Interval::point(value))
}

/// Returns a histogram's quantile: the range of its bucket under rules 3 (MERGE-15), and a single value under
/// older rules.
fn quantile(rules: Rules, statistic: Statistic, buckets: &Buckets, count: u64) -> Option<Interval> {
    let thousandths = statistic.quantile()?;
    if rules.quantiles_are_intervals() {
        buckets.quantile_range(thousandths, count).map(|(low, high)| Interval::from_bounds(low, high))
    } else {
        buckets.quantile(thousandths).map(Interval::point)
    }
}

/// Returns the sum and the number of values. A counter has no values to average.
const fn sum_and_count(summary: &SeriesSummary) -> Option<(Quantity, u64)> {
    match summary {
        SeriesSummary::Level { sum, samples, .. } => Some((*sum, *samples)),
        SeriesSummary::Distribution { count, sum, .. } => Some((*sum, *count)),
        SeriesSummary::Awaited(PendingSeries::Level(value) | PendingSeries::OverdueLevel(value)) => {
            Some((*value, 1))
        }
        SeriesSummary::Increase { .. }
        | SeriesSummary::Combined(_)
        | SeriesSummary::Incomplete(_)
        | SeriesSummary::Awaited(PendingSeries::Increase(_) | PendingSeries::Unseen) => None,
    }
}

/// Returns a distribution's buckets and its number of values.
const fn buckets_and_count(summary: &SeriesSummary) -> Option<(&Buckets, u64)> {
    match summary {
        SeriesSummary::Distribution { buckets, count, .. } => Some((buckets, *count)),
        SeriesSummary::Level { .. }
        | SeriesSummary::Increase { .. }
        | SeriesSummary::Awaited(_)
        | SeriesSummary::Combined(_)
        | SeriesSummary::Incomplete(_) => None,
    }
}
