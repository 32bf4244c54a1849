//! Rebuilds window summaries from the statistics that a cluster has stored.
//!
//! The monitor receives one sample per series and window, so that it tracks export intervals as in production.
//! The stored statistics then replace its summary. Invariant: a value that the statistics do not determine is
//! reported by [`find_unanswerable`], and never estimated.

use std::collections::{BTreeMap, BTreeSet};

use super::{Coverage, RecordedStep};
use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    observation::{
        SeriesKey, SeriesSummary, WindowSummary,
        buckets::Buckets,
        combined::{CombinedLevel, CombinedValue, LevelDoubt},
    },
    policy::{Condition, Indicator, Policy, SeriesAggregation, Statistic},
    rules::Rules,
};
use quorate_explain::text::describe_selector;
use quorate_knowledge::windows::selection::SeriesLookup;
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample, SampleValue, Temporality, UnixNanos, UnseenSources,
};
use quorate_types::{Millis, Quantity, SourceId, WindowIndex};

pub type SeriesStatistics = BTreeMap<Statistic, Interval>;

/// One window as a cluster stored it.
#[derive(Clone, Debug)]
pub struct StoredStatistics {
    pub window: WindowIndex,
    /// The statistics of each series that had samples.
    pub series: BTreeMap<SeriesKey, SeriesStatistics>,
    /// The sources whose samples may have been lost, as formatted by `MissedSources::names`.
    pub missed: Vec<String>,
    /// Whether a policy read an unknown value. The database does not record of which series, so no series
    /// that was seen earlier in the replay counts as silent in this window (BACKTEST-R3).
    pub has_unknown: bool,
}

/// The summary that replaces the monitor's own for one window.
#[derive(Clone, Debug)]
pub struct StoredSummary {
    pub(crate) window: WindowIndex,
    series: BTreeMap<SeriesKey, SeriesSummary>,
    missed: Vec<String>,
}

impl StoredStatistics {
    /// Converts the window, whose length is `length`, to a step of a replay, and adds its series to
    /// `coverage`.
    #[must_use]
    pub fn into_step(self, length: Millis, coverage: &mut Coverage) -> RecordedStep {
        let start = self.window.start(length);
        let end = self.window.end_time(length);
        let time = UnixNanos::from_millis(end.minus(Millis::new(1)));
        let mut batch = Batch::default();
        let mut series = BTreeMap::new();
        for (key, statistics) in self.series {
            let Some(summary) = rebuild_summary(&statistics) else { continue };
            // The monitor gets one sample per series, only to track intervals. `stored` has the real values.
            let (kind, measure) = match (&summary, statistics.get(&Statistic::Increase)) {
                (SeriesSummary::Level { last, .. }, _) => (MetricKind::Gauge, SampleValue::Level(*last)),
                (_, increase) => {
                    let amount = Amount::new(
                        increase.map_or(Quantity::ZERO, |increase| increase.median),
                        Quantity::ZERO,
                    );
                    (MetricKind::RisingSum, SampleValue::Growth(Temporality::Delta, amount))
                }
            };
            batch.push(&key, MetricSample { kind, start: UnixNanos::from_millis(start), time, measure });
            coverage.record(&key, &[(start, end)]);
            series.insert(key, summary);
        }
        let mut missed = self.missed;
        // The history does not record which series was unknown, so any that is missing may have been lost.
        if self.has_unknown {
            missed.extend(coverage.sources_behind(end).into_iter().map(ToString::to_string));
        }
        let stored = StoredSummary { window: self.window, series, missed };
        RecordedStep { end, batch, stored: Some(stored) }
    }
}

impl StoredSummary {
    /// Overwrites the monitor's summary and losses with the stored ones.
    pub(crate) fn apply(mut self, rules: Rules, summary: &mut WindowSummary, unseen: &mut UnseenSources) {
        for (key, own) in &mut summary.series {
            let Some(stored) = self.series.remove(key) else { continue };
            // Under rules 4, the monitor's summary is `Combined` and has the export interval, so only its
            // value is replaced. Its increase is already the stored one.
            match (&mut *own, stored) {
                (SeriesSummary::Combined(_), SeriesSummary::Increase { .. }) => {}
                (SeriesSummary::Combined(series), SeriesSummary::Level { last, min, max, sum, samples }) => {
                    series.value = CombinedValue::Level(CombinedLevel {
                        last,
                        min,
                        max,
                        sum,
                        samples,
                        doubt: LevelDoubt::None,
                        is_partial: false,
                    });
                }
                (_, stored) => *own = stored,
            }
            // Earlier rules report only exponential buckets.
            if let SeriesSummary::Distribution { buckets, .. } = own
                && !rules.quantiles_are_intervals()
            {
                *buckets = buckets.round_to_exponential();
            }
        }
        for phrase in &self.missed {
            record_missed_sources(phrase, unseen);
        }
    }
}

/// Adds one loss to `unseen`. The database stores losses only as the phrases of `MissedSources::names`. A phrase
/// is a source's name if its samples may be lost, or "whether NAME is silent" if its silence is unproven.
fn record_missed_sources(phrase: &str, unseen: &mut UnseenSources) {
    // This phrase covers the silence of all sources that no policy names.
    if phrase.ends_with("no policy names") {
        unseen.unheard_others = true;
        return;
    }
    let silent_source = phrase.strip_prefix("whether ").and_then(|rest| rest.strip_suffix(" is silent"));
    let is_about_many_sources = silent_source == Some("any source") || phrase.ends_with("are silent");
    if is_about_many_sources {
        unseen.anything = true;
        return;
    }
    let Ok(source) = SourceId::new(silent_source.unwrap_or(phrase)) else {
        // A phrase that cannot be parsed puts every source in doubt.
        unseen.anything = true;
        return;
    };
    if silent_source.is_some() {
        unseen.unheard.insert(source);
    } else {
        unseen.sources.insert(source);
    }
}

/// Returns the statistics that must be fetched to evaluate these policies.
#[must_use]
pub fn needed_statistics(genesis: &Genesis) -> BTreeSet<Statistic> {
    let mut needed: BTreeSet<Statistic> = genesis.indicators().map(|indicator| indicator.statistic).collect();
    // In a window without a sample, these statistics and conditions use the series' last value.
    let aggregates_levels =
        [Statistic::Min, Statistic::Max, Statistic::Mean].iter().any(|statistic| needed.contains(statistic));
    let checks_conservation =
        genesis.policies.iter().any(|policy| matches!(policy.condition, Condition::Conservation { .. }));
    if aggregates_levels || checks_conservation {
        needed.insert(Statistic::Last);
    }
    // The increase of a histogram is its number of values.
    if needed.iter().any(|statistic| *statistic == Statistic::Mean || statistic.quantile().is_some()) {
        needed.insert(Statistic::Increase);
    }
    needed
}

/// Returns the policies that this window's statistics cannot answer, each with the reason. Such a policy
/// reads a mean or a quantile over several series, whose stored statistics cannot be combined.
#[must_use]
pub fn find_unanswerable<'a>(genesis: &'a Genesis, window: &StoredStatistics) -> Vec<(&'a Policy, String)> {
    let lookup = std::cell::LazyCell::new(|| SeriesLookup::new(genesis.rules, &window.series));
    let explain = |indicator: &Indicator| {
        if !pools_mean_or_quantile(indicator) {
            return None;
        }
        let series = lookup.matching_values(&indicator.selector);
        let mut affected = series.filter(|statistics| cannot_be_combined(indicator.statistic, statistics));
        // The stored statistic of a single series is already the answer.
        let has_several_series = affected.nth(1).is_some();
        has_several_series.then(|| describe_missing_data(indicator))
    };
    let mut unanswerable = Vec::new();
    for policy in &genesis.policies {
        let mut indicators =
            std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators());
        if let Some(why) = indicators.find_map(explain) {
            unanswerable.push((policy, why));
        }
    }
    unanswerable
}

/// Returns whether the indicator takes a mean or a quantile over the samples of all its series together. That
/// cannot always be computed from the same statistic of each series.
fn pools_mean_or_quantile(indicator: &Indicator) -> bool {
    let is_mean_or_quantile =
        indicator.statistic == Statistic::Mean || indicator.statistic.quantile().is_some();
    indicator.combine == SeriesAggregation::Sum && is_mean_or_quantile
}

/// Returns whether a series has the `wanted` mean or quantile among its `stored` statistics, but lacks the data
/// to combine it with that of other series.
fn cannot_be_combined(wanted: Statistic, stored: &BTreeMap<Statistic, Interval>) -> bool {
    // Only histograms have an increase. Their means can be weighted by it, unlike those of gauges.
    let is_histogram = stored.contains_key(&Statistic::Increase);
    let lacks_data = if wanted == Statistic::Mean { !is_histogram } else { is_histogram };
    stored.contains_key(&wanted) && lacks_data
}

fn describe_missing_data(indicator: &Indicator) -> String {
    let is_mean = indicator.statistic == Statistic::Mean;
    let lacks = if is_mean { "the sample counts of gauges" } else { "histogram buckets" };
    let statistic = indicator.statistic.as_str();
    let selector = describe_selector(&indicator.selector);
    format!("the {statistic} over the several series of {selector} needs {lacks}, which are not stored")
}

/// Returns a summary that has exactly these statistics. Those that are absent get arbitrary values, which no
/// policy reads. Returns `None` if there is neither an increase nor a last value.
fn rebuild_summary(statistics: &SeriesStatistics) -> Option<SeriesSummary> {
    let median = |statistic| statistics.get(&statistic).map(|value| value.median);
    // A series without an increase is a gauge.
    let Some(increase) = median(Statistic::Increase) else {
        let last = median(Statistic::Last)?;
        let min = median(Statistic::Min).unwrap_or(last);
        let max = median(Statistic::Max).unwrap_or(last);
        // With a single sample, the sum is the mean.
        let sum = median(Statistic::Mean).unwrap_or(last);
        return Some(SeriesSummary::Level { last, min, max, sum, samples: 1 });
    };
    // A histogram with events has further statistics. A counter has only its increase.
    let count = increase.to_i64().filter(|count| *count > 0 && statistics.len() > 1);
    Some(match count {
        None => SeriesSummary::Increase { increase, samples: 1 },
        Some(count) => SeriesSummary::Distribution {
            count: count.cast_unsigned(),
            sum: median(Statistic::Mean).unwrap_or_default().times(count),
            samples: 1,
            buckets: rebuild_buckets(statistics, count.cast_unsigned()),
        },
    })
}

/// Returns a histogram of `count` values whose quantiles lie in the stored ranges.
fn rebuild_buckets(statistics: &SeriesStatistics, count: u64) -> Buckets {
    let mut quantiles =
        statistics.iter().filter_map(|(statistic, range)| Some((statistic.quantile()?, range))).peekable();
    let mut buckets = Buckets::default();
    let mut values_placed = 0;
    while let Some((thousandths, range)) = quantiles.next() {
        // Each quantile gets one bucket, filled up to its rank. The last one takes all remaining values.
        let rank = if quantiles.peek().is_some() {
            count.saturating_mul(thousandths).div_ceil(1_000)
        } else {
            count
        };
        let high = range.high.to_f64();
        // A bucket excludes its lower bound, so that bound must lie just below the range. For large values, a
        // billionth less rounds to the same float, so the bound is also kept below `high`.
        let low = range.low.minus(Quantity::from_nanos(1)).to_f64().min(high.next_down());
        // The counts are those below `low`, between the bounds, and above `high`.
        let counts = [0, rank.saturating_sub(values_placed), 0];
        if let Ok(bucket) = Buckets::from_explicit_bounds(&[low, high], &counts) {
            buckets = buckets.merge(&bucket);
        }
        values_placed = rank;
    }
    buckets
}
