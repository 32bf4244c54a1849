//! Summarizes windows under rules 1 to 3, which discard the identity of senders. Rules 4 use `streams` instead.

pub(crate) mod awaited;
pub(crate) mod streams;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use self::streams::Streams;
use crate::{
    point::{Amount, MetricKind, UnixNanos},
    samples::{MemoryWeight, SampleSet},
    series::{SeriesId, SeriesIndex, SeriesTable},
    windows::WindowSamples,
};
use quorate_documents::{
    observation::{
        SeriesSummary,
        buckets::{Buckets, MAX_REPORTED_BUCKETS},
        combined::CombinedLevel,
    },
    rules::Rules,
};

/// One partition's results for a closed window.
#[derive(Clone, Debug)]
pub(crate) struct PartitionSummary {
    pub(crate) summaries: SeriesTable<SeriesSummary>,
    /// The time of each series' newest sample. Empty before rules 3.
    pub(crate) newest: Vec<(SeriesId, UnixNanos)>,
    /// The series that had samples but have no summary, because their increase is unknown. Empty under
    /// rules 3.
    pub(crate) without_baseline: Vec<SeriesId>,
}

/// Summarizes a window's samples by series. Also stores each cumulative stream's last total in `streams`, as
/// the baseline for the next window, so windows must be closed in order.
pub(crate) fn summarize(
    window: &WindowSamples,
    rules: Rules,
    streams: &mut Streams,
    index: &SeriesIndex,
) -> PartitionSummary {
    let mut summaries = SeriesTable::for_index(index);
    summarize_levels(window, &mut summaries);
    // Each series' increase over all its streams, and the number of samples behind it.
    let mut increases: BTreeMap<SeriesId, (Amount, u64)> = BTreeMap::new();
    let mut add_increase = |series: SeriesId, amount: Amount, samples: u64| {
        let (total, count) = increases.entry(series).or_default();
        *total = total.plus(&amount);
        *count += samples;
    };
    let lower_bound_samples = 0; // A report marks a lower bound with a sample count of zero.
    let mut partial = BTreeSet::new();
    let mut without_baseline = Vec::new();
    for (stream, reported) in &window.cumulative {
        let (increase, is_complete) = streams.advance(*stream, reported, index);
        if !is_complete && rules.partial_values_are_bounds() {
            // From rules 3 on, an incomplete increase is reported as a lower bound.
            partial.insert(stream.series);
            add_increase(stream.series, increase.unwrap_or_default(), lower_bound_samples);
        } else if let Some(increase) = increase {
            // The increase is complete, or earlier rules report its known part.
            add_increase(stream.series, increase, reported.samples.values_by_time().count() as u64);
        } else {
            // The stream lacks a baseline, which is an earlier total to subtract.
            without_baseline.push(stream.series);
        }
    }
    for (key, samples) in &window.deltas {
        for (_time, (_start, amount)) in samples.retained_samples() {
            add_increase(key.series, amount.clone(), 1);
        }
    }
    // A series still gets a summary if another of its streams has a known increase.
    without_baseline.retain(|series| !increases.contains_key(series));
    for (series, (amount, samples)) in increases {
        if let Some(entry) = index.entry(series) {
            let samples = if partial.contains(&series) { lower_bound_samples } else { samples };
            *summaries.slot(series) = Some(summarize_increase(entry.kind, amount, samples));
        }
    }
    let newest = if rules.reports_await_series() { newest_sample_times(window) } else { Vec::new() };
    PartitionSummary { summaries, newest, without_baseline }
}

/// Adds the statistics of each gauge to `summaries`. A gauge that ended and did not resume is omitted, because
/// it has no value at the end of the window.
fn summarize_levels(window: &WindowSamples, summaries: &mut SeriesTable<SeriesSummary>) {
    for (key, samples) in &window.levels {
        let last = samples.retained_samples().back().map(|(time, _)| *time);
        let has_sample_after = |ended: &UnixNanos| last.is_some_and(|last| last > *ended);
        if window.ended.get(key).is_none_or(has_sample_after) {
            *summaries.slot(key.series) = samples.statistics().map(summarize_gauge);
        }
    }
}

/// Returns the time of each series' newest sample.
fn newest_sample_times(window: &WindowSamples) -> Vec<(SeriesId, UnixNanos)> {
    fn newest_time_of<V: Clone + Ord + MemoryWeight>(
        series: SeriesId,
        samples: &SampleSet<V>,
    ) -> Option<(SeriesId, UnixNanos)> {
        let (time, _value) = samples.retained_samples().back()?;
        Some((series, *time))
    }
    let levels = window.levels.iter().filter_map(|(key, samples)| newest_time_of(key.series, samples));
    let cumulative =
        window.cumulative.iter().filter_map(|(key, stream)| newest_time_of(key.series, &stream.samples));
    let deltas = window.deltas.iter().filter_map(|(key, samples)| newest_time_of(key.series, samples));
    let mut newest: Vec<_> = levels.chain(cumulative).chain(deltas).collect();
    // In descending order, each series' newest time comes first, and `dedup` keeps the first.
    newest.sort_by(|one, other| other.cmp(one));
    newest.dedup_by_key(|(series, _)| *series);
    newest
}

const fn summarize_gauge(level: CombinedLevel) -> SeriesSummary {
    let CombinedLevel { last, min, max, sum, samples, .. } = level;
    SeriesSummary::Level { last, min, max, sum, samples }
}

/// Returns the summary of a series that rose by `amount`. For a histogram or summary, `amount.value` is the
/// number of observations.
fn summarize_increase(kind: MetricKind, amount: Amount, samples: u64) -> SeriesSummary {
    match kind {
        MetricKind::Gauge | MetricKind::Sum | MetricKind::RisingSum => {
            SeriesSummary::Increase { increase: amount.value, samples }
        }
        MetricKind::Histogram | MetricKind::ExponentialHistogram | MetricKind::Summary => {
            let count = amount.value.to_i64().and_then(|count| u64::try_from(count).ok());
            let buckets = amount.buckets.map_or_else(Buckets::default, Arc::unwrap_or_clone);
            SeriesSummary::Distribution {
                count: count.unwrap_or(u64::MAX),
                sum: amount.sum,
                samples,
                buckets: buckets.limit_buckets(MAX_REPORTED_BUCKETS),
            }
        }
    }
}
