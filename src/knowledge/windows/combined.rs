//! Computes an indicator from the series of one report, under rules 4. `spec/readings.md` is the contract.
//!
//! - **READ-1** An overdue series may or may not still exist. The value is a range that covers both cases. If all
//!   series are overdue, at least one is assumed to exist. An unreachable series counts as overdue, but only beside others,
//!   and in a pooled mean or quantile only for a lookback. For a model, which must not learn from an old value, it makes the value a bound.
//! - **READ-2** If the replica may lack samples, a sum or maximum is a lower bound, and a minimum of gauges is an upper
//!   bound. A pooled mean or a quantile has no value, and neither has a selector whose series are all overdue. If
//!   a series' own statistics may lack a sample, its minimum may be lower, its maximum higher, and its mean either.
//! - **READ-3** An increase whose start is unknown counts only towards the upper end of a range.
//! - **READ-4** A rate is the sum of each sender's increase divided by the period that it covers.
//! - **READ-5** The work of a pool is converted to seconds. For a histogram, it is the rate times the newest mean.
//! - **READ-6** In a sum, each new series may have replaced one that has been silent since. Only the larger of the two is
//!   certain, so a new series never lowers the sum.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeMap};

use super::query::{IncreaseMode, Query, to_one_sided_interval};
use quorate_documents::{
    finding::Interval,
    observation::{
        SeriesSummary,
        buckets::Buckets,
        combined::{
            CombinedGrowth, CombinedLevel, CombinedSeries, CombinedValue, Freshness, IncreaseAge, LevelDoubt,
            NewestValues, Totals, Turnover,
        },
    },
    policy::{Indicator, SeriesAggregation, Statistic},
};
use quorate_types::{Millis, Quantity};

const ZERO: Interval = Interval::point(Quantity::ZERO);

/// What one report says about one indicator.
#[derive(Clone, Debug, Default)]
pub(super) struct ReportReading {
    pub(super) value: Option<Interval>,
    /// Whether the replica has every sample, so that a missing value proves silence.
    pub(super) is_complete: bool,
    pub(super) is_sampled: bool,
    pub(super) is_level: bool,
    /// The longest export interval of the matching series, or `None` if there are none.
    pub(super) interval: Option<Millis>,
    /// The sum of the window's increases of each known age. Filled only for [`IncreaseMode::InWindow`].
    pub(super) increases: BTreeMap<IncreaseAge, Quantity>,
    pub(super) continuity: Continuity,
}

/// The evidence of whether events of a counter were missed. Only counts of failures read it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Continuity {
    pub(crate) totals: Option<Totals>,
    pub(crate) has_cut_off_sender: bool,
}

/// Converts a series summary into the form that rules 4 use, in which all senders of a series are combined. A
/// summary of the earlier form counts as one sender's export in this window. Returns `None` for an entry that
/// only marks series as not yet exported or as incomplete.
pub(super) fn to_combined(summary: &SeriesSummary) -> Option<Cow<'_, CombinedSeries>> {
    // With one export, the window's increase is also the newest one, and no rate is known (`unpaced`).
    let growth = |increase, values| {
        CombinedValue::Growth(Box::new(CombinedGrowth {
            increases: vec![(IncreaseAge::from_windows(0), increase)],
            newest: increase,
            unpaced: increase,
            values,
            ..CombinedGrowth::default()
        }))
    };
    // Only the three kinds of the earlier form need a conversion.
    let value = match *summary {
        SeriesSummary::Combined(ref series) => return Some(Cow::Borrowed(series)),
        SeriesSummary::Awaited(_) | SeriesSummary::Incomplete(_) => return None,
        SeriesSummary::Level { last, min, max, sum, samples } => CombinedValue::Level(CombinedLevel {
            last,
            min,
            max,
            sum,
            samples,
            doubt: LevelDoubt::None,
            is_partial: false,
        }),
        SeriesSummary::Increase { increase, .. } => growth(increase, None),
        SeriesSummary::Distribution { count, sum, ref buckets, .. } => {
            let values = NewestValues { count, sum, buckets: buckets.clone(), ..NewestValues::default() };
            growth(Quantity::from_u64(count), Some(values))
        }
    };
    Some(Cow::Owned(CombinedSeries {
        freshness: Freshness::Sampled,
        interval: Millis::ZERO,
        value,
        totals: None,
        turnover: Turnover::None,
    }))
}

/// Reads an indicator from one report's series that match it. The reading has no value if none of the series
/// is fresh enough, and only a one-sided bound if samples may be missing. `is_complete` is false if the
/// replica may lack samples. From freshest to stalest, a series is sampled in this window, carried from an
/// earlier one, overdue, or unreachable for Prometheus.
pub(super) fn read(
    indicator: &Indicator,
    query: Query,
    matching: &[Cow<'_, CombinedSeries>],
    is_complete: bool,
) -> ReportReading {
    let statistic = indicator.statistic;
    let mut series: Vec<&CombinedSeries> =
        matching.iter().map(Cow::as_ref).filter(|series| has_statistic(series, statistic)).collect();
    let best_freshness = series.iter().map(|series| series.freshness).max();
    let is_sampled = best_freshness == Some(Freshness::Sampled);
    let reachable = matching.iter().filter(|series| series.freshness > Freshness::Unreachable);
    let interval = reachable.map(|series| series.interval).max();

    if !gives_value(best_freshness, statistic, query, is_complete) {
        return ReportReading { is_complete, interval, ..ReportReading::default() };
    }

    // READ-1: a pooled mean or quantile counts an unreachable series for only one lookback.
    if is_pooled(indicator) {
        series.retain(|series| series.freshness > Freshness::LongUnreachable);
    }
    let count_with_unreachable = series.len();

    // A model must not learn from old values, so a rate omits unreachable series and becomes a bound.
    if matches!(query.increases, IncreaseMode::Rate | IncreaseMode::Seconds { .. }) {
        series.retain(|series| series.freshness > Freshness::Unreachable);
    }
    let is_exact = is_complete && series.len() == count_with_unreachable;
    let mut increases = BTreeMap::new();

    // For a window's own increases, only the freshest series count, because the others' increases belong to
    // earlier windows. Unreachable series stay, because they may have risen unseen, and so widen the range.
    if statistic == Statistic::Increase && query.increases == IncreaseMode::InWindow {
        series.retain(|series| {
            Some(series.freshness) == best_freshness || series.freshness <= Freshness::Unreachable
        });
        increases = sum_increases_by_age(&series);
    }
    let value = combine(indicator, query, &series);
    let value = if is_exact { value } else { value.and_then(|value| to_bound(value, indicator, &series)) };
    let is_level = series.iter().any(|series| matches!(series.value, CombinedValue::Level(_)));
    ReportReading {
        value,
        is_complete,
        is_sampled,
        is_level,
        interval,
        increases,
        continuity: Continuity::default(),
    }
}

/// Returns whether an indicator has a value in this window, given the freshness of its freshest series
/// (READ-1, READ-2). `is_complete` is false if the replica may lack samples.
fn gives_value(
    best_freshness: Option<Freshness>,
    statistic: Statistic,
    query: Query,
    is_complete: bool,
) -> bool {
    let accepts_earlier_value = !query.needs_sample;
    match best_freshness {
        Some(Freshness::Sampled) => true,
        // The last value is from an earlier window, and the next sample is not late yet.
        Some(Freshness::Carried) => accepts_earlier_value,
        // The next sample is late. If the replica may have missed it, the last value may be out of date.
        Some(Freshness::Overdue) if !is_complete => false,
        Some(Freshness::Overdue) => {
            // Except in the mode `Newest`, an increase counts only in the window of its export.
            let needs_new_export =
                statistic == Statistic::Increase && query.increases != IncreaseMode::Newest;
            accepts_earlier_value && !needs_new_export
        }
        // An unreachable series only adds to the value of fresher series, and there are none.
        None | Some(Freshness::Unreachable | Freshness::LongUnreachable) => false,
    }
}

/// Returns whether the indicator is a mean or a quantile of the values of all its series together.
fn is_pooled(indicator: &Indicator) -> bool {
    indicator.combine == SeriesAggregation::Sum
        && (indicator.statistic == Statistic::Mean || indicator.statistic.quantile().is_some())
}

/// Sums the series' increases by the age of the period that they cover. Increases of unknown age are left
/// out.
fn sum_increases_by_age(series: &[&CombinedSeries]) -> BTreeMap<IncreaseAge, Quantity> {
    let mut sums = BTreeMap::new();
    let increases = series.iter().filter_map(|series| growth_of(series)).flat_map(|growth| &growth.increases);
    for (age, increase) in increases.filter(|(age, _)| age.windows().is_some()) {
        let sum: &mut Quantity = sums.entry(*age).or_default();
        *sum = sum.plus(*increase);
    }
    sums
}

/// Returns the one-sided bound that a value gives if samples may be missing, or `None` if it gives none
/// (READ-2). A level is a gauge or an up-down counter, and it is partial if it may lack some of its own
/// samples.
fn to_bound(value: Interval, indicator: &Indicator, series: &[&CombinedSeries]) -> Option<Interval> {
    let is_gauge = |series: &&CombinedSeries| match series.value {
        CombinedValue::Level(level) => !matches!(level.doubt, LevelDoubt::Sum { .. }),
        CombinedValue::Growth(_) | CombinedValue::Unchanged => false,
    };
    let is_partial =
        series.iter().any(|series| matches!(series.value, CombinedValue::Level(level) if level.is_partial));
    let has_bound = match (indicator.statistic, indicator.combine) {
        // Missing samples can only add events.
        (Statistic::Increase, _) => true,
        // A lost sample would move the value in one direction, and a lost series in the other.
        (Statistic::Min, SeriesAggregation::Sum | SeriesAggregation::Max)
        | (Statistic::Max, SeriesAggregation::Min)
        | (Statistic::Mean, _)
            if is_partial =>
        {
            false
        }
        // Missing values could move a quantile or a pooled mean either way.
        (Statistic::P50 | Statistic::P90 | Statistic::P99, _) | (Statistic::Mean, SeriesAggregation::Sum) => {
            false
        }
        // Missing values could move a histogram's mean either way. Among levels, a missing series can only
        // raise the maximum.
        (Statistic::Mean, SeriesAggregation::Max) => {
            series.iter().all(|series| matches!(series.value, CombinedValue::Level(_)))
        }
        // A missing gauge can only lower the minimum, but a missing sender could raise an up-down counter.
        (Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean, SeriesAggregation::Min) => {
            series.iter().all(is_gauge)
        }
        (
            Statistic::Last | Statistic::Min | Statistic::Max,
            SeriesAggregation::Sum | SeriesAggregation::Max,
        ) => true,
    };
    has_bound.then(|| to_one_sided_interval(value, indicator))
}

/// Combines the statistic of several series (READ-1). An overdue series may have ended, so the resulting
/// range covers the result both with and without it.
fn combine(indicator: &Indicator, query: Query, series: &[&CombinedSeries]) -> Option<Interval> {
    let statistic = indicator.statistic;
    let is_certain = |series: &&CombinedSeries| series.freshness > Freshness::Overdue;
    let certain = series.iter().copied().filter(is_certain);
    let value = |series| series_value(series, statistic, query);
    let overdue = series.iter().copied().filter(|series| !is_certain(series)).filter_map(value);
    let join = match indicator.combine {
        SeriesAggregation::Min => Quantity::min,
        SeriesAggregation::Max => Quantity::max,
        SeriesAggregation::Sum if is_pooled(indicator) => {
            return combine_pooled(statistic, query, series);
        }
        SeriesAggregation::Sum => Quantity::plus,
    };
    let join_intervals = |one: Interval, other: Interval| Interval {
        low: join(one.low, other.low),
        median: join(one.median, other.median),
        high: join(one.high, other.high),
    };
    let certain_total = certain.filter_map(value).reduce(join_intervals);
    let total = widen_by_overdue(certain_total, overdue, join_intervals)?;

    // READ-6: a sum may count a renamed series twice. That does not apply to a window's increases, which are
    // separate events whichever process counted them.
    let counts_events = statistic == Statistic::Increase && query.increases == IncreaseMode::InWindow;
    let may_count_twice = indicator.combine == SeriesAggregation::Sum && !counts_events;
    let doubled = if may_count_twice { doubled_part(series, statistic, query) } else { Quantity::ZERO };
    Some(Interval { low: total.low.minus(doubled), median: total.median.minus(doubled), ..total })
}

/// Returns a range that covers `certain_total` joined with any subset of the `overdue` values. Without a certain
/// total, that subset is not empty. `join` adds two ranges, or takes their minimum or maximum.
///
/// For example, the certain series add up to 10, and two overdue ones last had 3 and 5. The sum is 10 to 18.
/// Without the certain series, it is 3 to 8.
fn widen_by_overdue(
    certain_total: Option<Interval>,
    overdue: impl Iterator<Item = Interval>,
    join: impl Fn(Interval, Interval) -> Interval,
) -> Option<Interval> {
    let has_certain = certain_total.is_some();
    certain_total.into_iter().chain(overdue).reduce(|so_far, next| {
        // `hull` is the smallest range that covers both of its arguments.
        let with_or_without = hull(join(so_far, next), so_far);
        // If all series are overdue, any one of them may be the only one left.
        if has_certain { with_or_without } else { hull(with_or_without, next) }
    })
}

/// Returns the mean or a quantile of the values of all series together, as a range that covers the result
/// both with and without the overdue series.
fn combine_pooled(statistic: Statistic, query: Query, series: &[&CombinedSeries]) -> Option<Interval> {
    let is_certain = |series: &&CombinedSeries| series.freshness > Freshness::Overdue;
    let certain = series.iter().copied().filter(is_certain);
    let overdue = series.iter().copied().filter(|series| !is_certain(series));

    // The mean or quantile of a union lies between those of its parts. So `hull`, the smallest range that
    // covers two others, gives a first range.
    let overdue_values = overdue.clone().filter_map(|series| series_value(series, statistic, query));
    let doubtful_count = 0;
    let of_certain = pool(statistic, certain.clone(), doubtful_count);
    let range_of_parts = of_certain.into_iter().chain(overdue_values).reduce(hull)?;

    // However extreme the overdue values are, a few of them cannot move a quantile far. So their number gives
    // a second range.
    let overdue_count = overdue
        .filter_map(|series| growth_of(series)?.values.as_ref())
        .map(|values| values.count.saturating_add(values.doubtful_count))
        .fold(0, u64::saturating_add);
    let range_by_count = if statistic != Statistic::Mean && overdue_count > 0 {
        pool(statistic, certain, overdue_count).unwrap_or(range_of_parts)
    } else {
        range_of_parts
    };

    // The result lies in both ranges, so intersect them.
    let low = range_of_parts.low.max(range_by_count.low);
    let high = range_of_parts.high.min(range_by_count.high).max(low);
    Some(Interval { low, median: range_of_parts.median.clamp(low, high), high })
}

/// Returns the part of a sum that may be counted twice, under both the old and the new name of a series
/// (READ-6). A series `MayBeReplaced` if it has had no sample since a `New` series of its metric began. A
/// `FurtherRelease` is a third software release that sends the same gauge.
///
/// For example, a deploy renames a pod whose gauge was 40, and the new pod's gauge is 35. The sum is 75 if
/// both exist, but only 40 is certain. This returns 35.
fn doubled_part(series: &[&CombinedSeries], statistic: Statistic, query: Query) -> Quantity {
    let largest_first = |turnover| {
        let marked = series.iter().filter(|series| series.turnover == turnover);
        let mut values =
            Vec::from_iter(marked.filter_map(|series| Some(series_value(series, statistic, query)?.low)));
        values.sort_unstable_by_key(|value| Reverse(*value));
        values
    };
    let mut replaced_values = largest_first(Turnover::MayBeReplaced);
    if replaced_values.is_empty() {
        return Quantity::ZERO;
    }
    let mut doubled = Quantity::ZERO;
    // Only the larger value of a pair is certain, so the smaller one may be counted twice.
    let mut count_pair = |replaced: &mut Quantity, value: Quantity| {
        doubled = doubled.plus(value.min(*replaced).max(Quantity::ZERO));
        *replaced = (*replaced).max(value);
    };

    // Pair the n-th largest new series with the n-th largest one that it may have replaced.
    for (replaced, value) in replaced_values.iter_mut().zip(largest_first(Turnover::New)) {
        count_pair(replaced, value);
    }
    // It is unknown which gauge a further release repeats, so it is paired with the largest.
    for value in largest_first(Turnover::FurtherRelease) {
        count_pair(&mut replaced_values[0], value);
    }
    doubled
}

/// Widens `main` so that it contains `other`, and keeps its median.
fn hull(main: Interval, other: Interval) -> Interval {
    Interval { low: main.low.min(other.low), high: main.high.max(other.high), ..main }
}

fn growth_of(series: &CombinedSeries) -> Option<&CombinedGrowth> {
    match &series.value {
        CombinedValue::Growth(growth) => Some(growth),
        CombinedValue::Level(_) | CombinedValue::Unchanged => None,
    }
}

fn has_statistic(series: &CombinedSeries, statistic: Statistic) -> bool {
    let is_level = matches!(series.value, CombinedValue::Level(_));
    let has_values = growth_of(series).is_some_and(|growth| growth.values.is_some());
    match statistic {
        Statistic::Last | Statistic::Min | Statistic::Max => is_level,
        Statistic::Mean => is_level || has_values,
        Statistic::Increase => !is_level,
        Statistic::P50 | Statistic::P90 | Statistic::P99 => has_values,
    }
}

/// Returns a statistic of one series, or `None` if the series has no such statistic. The range is widened by
/// the series' doubt: what it has from senders that may have ended.
pub(super) fn series_value(series: &CombinedSeries, statistic: Statistic, query: Query) -> Option<Interval> {
    let widen = |single_value, level| {
        let samples = 1;
        with_doubt(single_value, level, samples)
    };
    match (&series.value, statistic) {
        // A gauge's minimum and maximum widen to the last values of senders that may have ended.
        (
            CombinedValue::Level(level @ CombinedLevel { doubt: LevelDoubt::Gauge { min, .. }, .. }),
            Statistic::Min,
        ) => Some(Interval { low: level.min.min(*min), ..Interval::point(level.min) }),
        (
            CombinedValue::Level(level @ CombinedLevel { doubt: LevelDoubt::Gauge { max, .. }, .. }),
            Statistic::Max,
        ) => Some(Interval { high: level.max.max(*max), ..Interval::point(level.max) }),
        (CombinedValue::Level(level), Statistic::Last) => Some(widen(level.last, level)),
        (CombinedValue::Level(level), Statistic::Min) => Some(widen(level.min, level)),
        (CombinedValue::Level(level), Statistic::Max) => Some(widen(level.max, level)),
        (CombinedValue::Unchanged, Statistic::Increase) => Some(ZERO),
        // An unreachable sender may rise in each window as it did in its last.
        (CombinedValue::Growth(growth), Statistic::Increase)
            if series.freshness <= Freshness::Unreachable =>
        {
            Some(Interval { high: growth.doubtful.max(Quantity::ZERO), ..ZERO })
        }
        (CombinedValue::Growth(growth), Statistic::Increase) => Some(increase(growth, query)),
        (_, Statistic::Mean | Statistic::P50 | Statistic::P90 | Statistic::P99) => {
            let doubtful_count = 0;
            pool(statistic, std::iter::once(series), doubtful_count)
        }
        (CombinedValue::Level(_), Statistic::Increase)
        | (
            CombinedValue::Unchanged | CombinedValue::Growth(_),
            Statistic::Last | Statistic::Min | Statistic::Max,
        ) => None,
    }
}

/// Widens `value`, which is the sum of `count` statistics of an up-down counter, by the senders that may have ended.
fn with_doubt(value: Quantity, level: &CombinedLevel, count: u64) -> Interval {
    let LevelDoubt::Sum { fall, rise } = level.doubt else { return Interval::point(value) };
    let scaled = |doubt: Quantity| doubt.max(Quantity::ZERO).times(i64::try_from(count).unwrap_or(i64::MAX));
    Interval { low: value.minus(scaled(fall)), median: value, high: value.plus(scaled(rise)) }
}

/// Returns a counter's increase in the way that the query asks for: that of each sender's newest export, that
/// of this window, or that of `query.period` at the current rate, as a count or in seconds.
fn increase(growth: &CombinedGrowth, query: Query) -> Interval {
    let range = |certain: Quantity, possible: Quantity| Interval {
        high: certain.plus(possible.max(Quantity::ZERO)),
        ..Interval::point(certain)
    };
    let at_rate = |increase| {
        let value = Interval::point(increase);
        // If the rate of some sender is unknown, the value is only a lower bound. That sender's running total
        // would be a valid upper bound. But it can be huge, and would distort a model's averages for hours.
        if growth.lacks_rates { value.without_upper_bound() } else { value }
    };
    match query.increases {
        IncreaseMode::Newest => range(growth.newest, growth.doubtful),
        IncreaseMode::InWindow => {
            let part = |(age, increase): &(IncreaseAge, Quantity)| match age.windows() {
                Some(_) => Interval::point(*increase),
                // READ-3: an increase whose start is unknown is only possible.
                None => range(Quantity::ZERO, *increase),
            };
            growth.increases.iter().map(part).fold(ZERO, Interval::plus)
        }
        IncreaseMode::Rate => at_rate(growth.increase_at_rate(query.period)), // READ-4
        IncreaseMode::Seconds { unit } => {
            let count = growth.increase_at_rate(query.period);
            let amount = growth.values.as_ref().map_or(count, |values| values.sum_of(count)); // READ-5
            // A value that cannot be converted to seconds could be anything from zero up.
            growth.unit.unwrap_or(unit).to_seconds(amount).map_or_else(|| ZERO.without_upper_bound(), at_rate)
        }
    }
}

/// Returns the mean of `count` values with this `sum`, widened for the case that there are as many as
/// `max_count`. OTLP allows a sum only for values that are not negative, so the others at most dilute the
/// mean.
fn diluted_mean(sum: Interval, count: u64, max_count: u64) -> Option<Interval> {
    Some(Interval {
        low: sum.low.divided_by(max_count)?.min(sum.low.divided_by(count)?),
        median: sum.median.divided_by(count)?,
        high: sum.high.divided_by(count)?,
    })
}

/// Returns the mean or a quantile of the values of all these series together. `doubtful` is the number of
/// further values that may or may not belong to them, which widens the range. Each histogram may add more of
/// them. Returns `None` if there are no values at all.
fn pool<'a>(
    statistic: Statistic,
    series: impl Iterator<Item = &'a CombinedSeries>,
    doubtful: u64,
) -> Option<Interval> {
    match statistic.quantile() {
        Some(thousandths) => pool_quantile(thousandths, series, doubtful),
        None => pool_mean(series, doubtful),
    }
}

/// Returns the mean of the values of all these gauges, up-down counters and histograms, widened for
/// `doubtful` further values. A value is doubtful if its sender may have ended, so the range covers the mean
/// both with and without it.
fn pool_mean<'a>(series: impl Iterator<Item = &'a CombinedSeries>, mut doubtful: u64) -> Option<Interval> {
    let mut sum = ZERO;
    let mut count = 0_u64;
    let mut overdue_sum = Quantity::ZERO;
    let mut overdue_count = 0_u64;
    for series in series {
        if let CombinedValue::Level(level) = &series.value {
            sum = sum.plus(with_doubt(level.sum, level, level.samples));
            count = count.saturating_add(level.samples);
            if let LevelDoubt::Gauge { sum, samples, .. } = level.doubt {
                overdue_sum = overdue_sum.plus(sum);
                overdue_count = overdue_count.saturating_add(samples);
            }
        }
        if let Some(values) = histogram_values(series) {
            let high = values.sum.plus(values.doubtful_sum.max(Quantity::ZERO));
            sum = sum.plus(Interval { high, ..Interval::point(values.sum) });
            count = count.saturating_add(values.count);
            doubtful = doubtful.saturating_add(values.doubtful_count);
        }
    }
    if count == 0 {
        // Doubtful values alone could have any mean.
        return (doubtful > 0).then(|| ZERO.without_upper_bound());
    }
    let mean = diluted_mean(sum, count, count.saturating_add(doubtful))?;
    // Widen the range to the mean that includes the gauges' overdue senders.
    let with_overdue = sum.median.plus(overdue_sum).divided_by(count.saturating_add(overdue_count))?;
    Some(hull(mean, Interval::point(with_overdue)))
}

/// Returns a quantile of the values of all these histograms, widened for `doubtful` further values. A value
/// is doubtful if its sender may have ended, so the range covers the quantile both with and without it.
/// `thousandths` selects the quantile: 990 is p99.
fn pool_quantile<'a>(
    thousandths: u64,
    series: impl Iterator<Item = &'a CombinedSeries>,
    mut doubtful: u64,
) -> Option<Interval> {
    let mut count = 0_u64;
    let mut buckets = Buckets::default();
    // An upper bound on the quantile of the doubtful values, or `None` if there is none. Histograms provide
    // one for their own, but the caller passes only a number of values.
    let mut doubtful_high = (doubtful == 0).then_some(Quantity::ZERO);
    for values in series.filter_map(histogram_values) {
        count = count.saturating_add(values.count);
        buckets = buckets.merge(&values.buckets);
        if values.doubtful_count > 0 {
            doubtful = doubtful.saturating_add(values.doubtful_count);
            doubtful_high = match (doubtful_high, values.doubtful_quantile(thousandths)) {
                (Some(so_far), Some(own)) => Some(so_far.max(own)),
                (None, _) | (_, None) => None,
            };
        }
    }
    if count == 0 {
        // Doubtful values alone give at most an upper bound.
        let bound = doubtful_high.map_or(ZERO.without_upper_bound(), |high| Interval { high, ..ZERO });
        return (doubtful > 0).then_some(bound);
    }
    let (low, high) = buckets.quantile_range(thousandths, count.saturating_add(doubtful))?;
    // The quantile of a union is at most the highest of its parts.
    let limit = match (doubtful_high, buckets.quantile_range(thousandths, count)) {
        (Some(doubtful_high), Some((_, certain_high))) => doubtful_high.max(certain_high),
        (None, _) | (_, None) => high,
    };
    Some(Interval::from_bounds(low, high.min(limit).max(low)))
}

fn histogram_values(series: &CombinedSeries) -> Option<&NewestValues> {
    growth_of(series)?.values.as_ref()
}
