//! The values of indicators within one report (rules MERGE-7, MERGE-14 and MERGE-15). It compares no reports.

use std::{cell::RefCell, collections::BTreeMap};

use super::selection::SeriesLookup;
use quorate_documents::{
    finding::Interval,
    observation::{SeriesKey, SeriesSummary, Unheard, WindowSummary, buckets::Buckets},
    policy::{Combine, Indicator, Selector, Statistic},
    rules::Rules,
};
use quorate_types::{Quantity, SourceId};

/// From so many series on, an indicator's value is cached: all instances of a policy may read one sum over the whole fleet.
const MANY_SERIES: usize = 16;

/// One distinct report, indexed for indicators.
#[derive(Clone, Debug)]
pub(super) struct IndexedReport<'a> {
    rules: Rules,
    series: SeriesLookup<'a, SeriesSummary>,
    unheard: Unheard,
    cache: RefCell<BTreeMap<Indicator, Option<Interval>>>,
}

impl<'a> IndexedReport<'a> {
    pub(super) fn new(rules: Rules, summary: &'a WindowSummary, unheard: Unheard) -> Self {
        Self { rules, series: SeriesLookup::new(rules, &summary.series), unheard, cache: RefCell::default() }
    }

    /// Returns whether the replica lost nothing of this source, or of any source if none is given.
    pub(super) fn is_complete(&self, source: Option<&SourceId>) -> bool {
        !self.unheard.includes(source)
    }

    /// Returns the series that a selector names.
    pub(super) fn keys(&self, selector: &Selector) -> impl Iterator<Item = &'a SeriesKey> {
        self.series.entries(selector).map(|(key, _)| key)
    }

    /// Returns whether the lack of a value proves that there were no samples (MERGE-11).
    pub(super) fn proves_silence(&self, selector: &Selector) -> bool {
        self.is_complete(selector.source.as_ref()) && !self.has_partial_series(selector)
    }

    fn has_partial_series(&self, selector: &Selector) -> bool {
        self.rules.partial_values_are_bounds()
            && self.series.selected(selector).any(SeriesSummary::is_partial)
    }

    /// Returns an indicator's value, or `None` if the report has no samples for it.
    pub(super) fn value(&self, indicator: &Indicator) -> Option<Interval> {
        let selected = self.series.selected(&indicator.selector);
        let compute = || {
            let value = combined(self.rules, indicator, &selected)?;
            let is_exact =
                !self.rules.partial_values_are_bounds() || self.proves_silence(&indicator.selector);
            Some(if is_exact { value } else { as_bound(value, indicator) })
        };
        if selected.size_hint().1.is_some_and(|candidates| candidates < MANY_SERIES) {
            return compute();
        }
        *self.cache.borrow_mut().entry(indicator.clone()).or_insert_with(compute)
    }
}

/// MERGE-14: opens the end towards which missing samples can move a value.
fn as_bound(value: Interval, indicator: &Indicator) -> Interval {
    match (indicator.combine, indicator.statistic) {
        (Combine::Sum | Combine::Max, _) => value.or_more(),
        // A missing series may be smaller, and one that is present may have risen further.
        (Combine::Min, Statistic::Increase) => Interval { low: Quantity::ZERO, ..value.or_more() },
        (Combine::Min, _) => value.or_less(),
    }
}

/// Returns an indicator's value over its series.
fn combined<'a>(
    rules: Rules,
    indicator: &Indicator,
    selected: &(impl Iterator<Item = &'a SeriesSummary> + Clone),
) -> Option<Interval> {
    let matching = || selected.clone();
    let each = || matching().filter_map(|series| statistic_of(rules, indicator.statistic, series));
    let by_ends = |pick: fn(Quantity, Quantity) -> Quantity| {
        each().reduce(|one, other| Interval {
            low: pick(one.low, other.low),
            median: pick(one.median, other.median),
            high: pick(one.high, other.high),
        })
    };
    match (indicator.combine, indicator.statistic) {
        (Combine::Min, _) => by_ends(Quantity::min),
        (Combine::Max, _) => by_ends(Quantity::max),
        (Combine::Sum, Statistic::Mean) => {
            let nothing = (Quantity::ZERO, 0_u64);
            let (sum, count) = matching()
                .filter_map(mean_parts)
                .fold(nothing, |(sum, count), part| (sum.plus(part.0), count.saturating_add(part.1)));
            sum.divided_by(count).map(Interval::point)
        }
        (Combine::Sum, Statistic::P50 | Statistic::P90 | Statistic::P99) => {
            let (all, count) =
                matching().filter_map(buckets_of).fold((Buckets::default(), 0_u64), |(all, count), one| {
                    (all.plus(one.0), count.saturating_add(one.1))
                });
            quantile(rules, indicator.statistic, &all, count)
        }
        (Combine::Sum, Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Increase) => {
            each().reduce(Interval::plus)
        }
    }
}

/// Returns a statistic of one series, or `None` if the series has no such statistic.
pub(super) fn statistic_of(rules: Rules, statistic: Statistic, summary: &SeriesSummary) -> Option<Interval> {
    let value = match (summary, statistic) {
        (SeriesSummary::Level { last, .. }, Statistic::Last) => *last,
        (SeriesSummary::Level { min, .. }, Statistic::Min) => *min,
        (SeriesSummary::Level { max, .. }, Statistic::Max) => *max,
        (SeriesSummary::Increase { increase, .. }, Statistic::Increase) => *increase,
        (SeriesSummary::Distribution { count, .. }, Statistic::Increase) => Quantity::from_u64(*count),
        (_, Statistic::Mean) => mean_parts(summary).and_then(|(sum, count)| sum.divided_by(count))?,
        (
            SeriesSummary::Distribution { buckets, count, .. },
            Statistic::P50 | Statistic::P90 | Statistic::P99,
        ) => {
            return quantile(rules, statistic, buckets, *count);
        }
        (SeriesSummary::Level { .. }, Statistic::Increase)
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

/// MERGE-15.
fn quantile(rules: Rules, statistic: Statistic, buckets: &Buckets, count: u64) -> Option<Interval> {
    let thousandths = statistic.quantile()?;
    if rules.quantiles_are_intervals() {
        buckets.quantile_range(thousandths, count).map(|(low, high)| Interval::between(low, high))
    } else {
        buckets.quantile(thousandths).map(Interval::point)
    }
}

/// Returns the sum and the number of values. A counter has no values to average.
const fn mean_parts(summary: &SeriesSummary) -> Option<(Quantity, u64)> {
    match summary {
        SeriesSummary::Level { sum, samples, .. } => Some((*sum, *samples)),
        SeriesSummary::Distribution { count, sum, .. } => Some((*sum, *count)),
        SeriesSummary::Increase { .. } => None,
    }
}

/// Returns a distribution's buckets and its number of values.
const fn buckets_of(summary: &SeriesSummary) -> Option<(&Buckets, u64)> {
    match summary {
        SeriesSummary::Distribution { buckets, count, .. } => Some((buckets, *count)),
        SeriesSummary::Level { .. } | SeriesSummary::Increase { .. } => None,
    }
}
