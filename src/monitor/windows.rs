//! The open windows, which store samples as sets until they close.
//!
//! Nothing is aggregated before a window closes, so no result depends on arrival order.
//!
//! Invariant: `held` is the memory used by the samples of all open windows, in units of 64 bytes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    point::{Amount, BatchPoint, MetricKind, SampleValue, Temporality, UnixNanos},
    reason::RefusalReason,
    samples::{MemoryWeight, SampleSet},
    series::{SeriesId, SeriesIndex, SeriesTable},
    streams::{MAX_STREAMS, StreamKey, StreamSamples, Streams},
};
use quorate_documents::{
    observation::{
        SeriesSummary,
        buckets::{Buckets, MAX_REPORTED_BUCKETS},
    },
    rules::Rules,
};
use quorate_types::{Quantity, SourceId, WindowIndex};

/// The maximum number of open windows. They include the current window, those waiting for late samples, and
/// those filled early by fast clocks. The replicated state keeps the same number per replica.
pub const MAX_OPEN_WINDOWS: u64 = 8;

/// The maximum number of points per delta series and window, about 400 per second in a 10 s window. All must
/// be stored until the window closes, because a duplicate can be detected only by its start time and
/// timestamp.
pub const MAX_DELTAS_PER_SERIES: usize = 4_096;

/// The memory overhead of the first sample of a series or stream: its entry in the window, and the capacity for
/// three more samples that the second sample adds.
const ENTRY_OVERHEAD: isize = 4;

/// The memory quotas of one source's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLimits {
    /// The maximum number of cumulative streams whose last value is stored. It also limits the streams in one
    /// window.
    pub streams: usize,
    /// The memory limit for samples in open windows, in units of 64 bytes.
    pub samples: usize,
}

impl PartitionLimits {
    /// The default quotas: [`MAX_STREAMS`] streams and 128 MB of samples. That is three times what 10,000
    /// series need when exported every second.
    pub const DEFAULT: Self = Self { streams: MAX_STREAMS, samples: 2_000_000 };
}

#[derive(Clone, Debug, Default)]
struct WindowSamples {
    levels: BTreeMap<SeriesId, SampleSet<Quantity>>,
    cumulative: BTreeMap<StreamKey, StreamSamples>,
    deltas: BTreeMap<SeriesId, SampleSet<(UnixNanos, Amount)>>,
    /// The time of each series' end marker.
    ended: BTreeMap<SeriesId, UnixNanos>,
    held: usize,
    /// The memory that each source uses in this window. It is tracked only in the partition that several
    /// sources share.
    by_source: BTreeMap<SourceId, WindowUsage>,
}

/// The number of streams and the sample memory that one source uses in a window.
#[derive(Clone, Copy, Debug, Default)]
struct WindowUsage {
    streams: usize,
    samples: usize,
}

/// One partition's results for a closed window.
#[derive(Clone, Debug)]
pub(crate) struct PartitionSummary {
    pub(crate) summaries: SeriesTable<SeriesSummary>,
    /// The time of each series' newest sample. Empty before rules 3.
    pub(crate) newest: Vec<(SeriesId, UnixNanos)>,
    /// The time of each series' end marker.
    pub(crate) ended: BTreeMap<SeriesId, UnixNanos>,
    /// The series that had samples but have no summary, because their increase is unknown. Empty under
    /// rules 3.
    pub(crate) without_baseline: Vec<SeriesId>,
}

/// The open windows of a partition that contain samples.
#[derive(Clone, Debug)]
pub(crate) struct PartitionWindows {
    rules: Rules,
    open: BTreeMap<WindowIndex, WindowSamples>,
    held: usize,
    limits: PartitionLimits,
    /// Whether several sources share the capacity. If so, a source may grow only while it uses less than the
    /// capacity that is still free, so one source gets at most half.
    is_shared: bool,
}

impl PartitionWindows {
    pub(crate) const fn new(rules: Rules, limits: PartitionLimits) -> Self {
        Self { rules, open: BTreeMap::new(), held: 0, limits, is_shared: false }
    }

    /// Creates the windows of the shared partition. They have twice the capacity, so each source can use at
    /// most as much as one with a dedicated partition.
    pub(crate) const fn new_shared(rules: Rules, limits: PartitionLimits) -> Self {
        let limits = PartitionLimits { streams: 2 * limits.streams, samples: 2 * limits.samples };
        Self { rules, open: BTreeMap::new(), held: 0, limits, is_shared: true }
    }

    /// Moves a source's samples into a new set of windows, under the new series IDs in `moved`.
    pub(crate) fn split(
        &mut self,
        source: &SourceId,
        moved: &BTreeMap<SeriesId, SeriesId>,
        limits: PartitionLimits,
    ) -> Self {
        let mut own = Self::new(self.rules, limits);
        for (index, window) in &mut self.open {
            window.by_source.remove(source);
            let taken = window.split(moved);
            if taken.held > 0 {
                (self.held, own.held) = (self.held - taken.held, own.held + taken.held);
                own.open.insert(*index, taken);
            }
        }
        own
    }

    /// Drops the samples of these series. Returns the windows that contained any.
    pub(crate) fn drop_series(&mut self, series: &[SeriesId]) -> Vec<WindowIndex> {
        let dropped = series.iter().map(|series| (*series, *series)).collect();
        let windows = self.open.iter_mut().filter_map(|(index, window)| {
            let held = window.split(&dropped).held;
            self.held -= held;
            (held > 0).then_some(*index)
        });
        windows.collect()
    }

    /// Adds a point's sample to its window. `per_stream` is the number of samples kept per stream or gauge.
    pub(crate) fn add(
        &mut self,
        window: WindowIndex,
        series: SeriesId,
        point: &BatchPoint<'_>,
        source: &str,
        per_stream: usize,
    ) -> Result<(), RefusalReason> {
        let sample = point.sample;
        let taken = self.usage_of(source, window);
        if self.held + taken.samples >= self.limits.samples {
            return Err(RefusalReason::TooManySamples);
        }
        let window = self.open.entry(window).or_default();
        let streams = window.cumulative.len();
        let time = sample.time;
        let gained = match &sample.measure {
            SampleValue::Level(value) => {
                let levels = window.levels.entry(series).or_default();
                first_sample_overhead(levels) + levels.add(time, *value, per_stream)
            }
            SampleValue::Growth(reported @ (Temporality::Cumulative | Temporality::Restarting), amount) => {
                let key = (series, sample.start);
                // More streams could not be stored, and each one costs CPU time when the window closes.
                if streams + taken.streams >= self.limits.streams && !window.cumulative.contains_key(&key) {
                    return Err(RefusalReason::TooManySamples);
                }
                let stream = window.cumulative.entry(key).or_default();
                stream.restarts |= *reported == Temporality::Restarting;
                first_sample_overhead(&stream.samples)
                    + stream.samples.add(time, amount.convert_buckets_for_rules(self.rules), per_stream)
            }
            SampleValue::Growth(Temporality::Delta, amount) => {
                let deltas = window.deltas.entry(series).or_default();
                if deltas.retained_samples().len() >= MAX_DELTAS_PER_SERIES {
                    return Err(RefusalReason::TooManySamples);
                }
                first_sample_overhead(deltas)
                    + deltas.add(
                        time,
                        (sample.start, amount.convert_buckets_for_rules(self.rules)),
                        MAX_DELTAS_PER_SERIES,
                    )
            }
            SampleValue::Ended => {
                let before = window.ended.insert(series, time);
                window.ended.insert(series, before.map_or(time, |before| before.max(time)));
                isize::from(before.is_none())
            }
        };
        window.held = window.held.saturating_add_signed(gained);
        self.held = self.held.saturating_add_signed(gained);
        if self.is_shared {
            let taken = match window.by_source.get_mut(source) {
                Some(taken) => taken,
                None => window.by_source.entry(point.series_key().source).or_default(),
            };
            taken.streams += window.cumulative.len() - streams;
            taken.samples = taken.samples.saturating_add_signed(gained);
        }
        Ok(())
    }

    /// Returns a source's usage of the shared capacity: its streams in this window and its samples in all
    /// open windows.
    fn usage_of(&self, source: &str, window: WindowIndex) -> WindowUsage {
        let of = |window: &WindowSamples| window.by_source.get(source).copied().unwrap_or_default();
        let streams = self.open.get(&window).map_or(0, |window| of(window).streams);
        // While half of the capacity is free, no source can be using more than is free.
        let is_scarce = self.is_shared && self.held >= self.limits.samples / 2;
        let samples = if is_scarce { self.open.values().map(|window| of(window).samples).sum() } else { 0 };
        WindowUsage { streams, samples }
    }

    pub(crate) fn oldest_window(&self) -> Option<WindowIndex> {
        self.open.keys().next().copied()
    }

    /// Removes and summarizes a window, and advances the streams. Windows must be closed in order. A gauge
    /// that ended and did not resume is omitted, because it has no value at the end of the window.
    pub(crate) fn close(
        &mut self,
        window: WindowIndex,
        streams: &mut Streams,
        index: &SeriesIndex,
    ) -> PartitionSummary {
        let window = self.open.remove(&window).unwrap_or_default();
        self.held -= window.held;
        let mut summaries = SeriesTable::for_index(index);
        for (series, samples) in &window.levels {
            let last = samples.retained_samples().back().map(|(time, _)| *time);
            if window.ended.get(series).is_none_or(|ended| Some(*ended) < last) {
                *summaries.slot(*series) = summarize_gauge(samples);
            }
        }
        let mut growth: BTreeMap<SeriesId, (Amount, u64)> = BTreeMap::new();
        let mut grow = |series: SeriesId, amount: Amount, samples: usize| {
            let (total, count) = growth.entry(series).or_default();
            *total = total.plus(&amount);
            *count += samples as u64;
        };
        let (mut partial, mut without_baseline) = (BTreeSet::new(), Vec::new());
        for (stream, reported) in &window.cumulative {
            let (risen, is_whole) = streams.advance(*stream, reported, index);
            if !is_whole && self.rules.partial_values_are_bounds() {
                partial.insert(stream.0);
                grow(stream.0, risen.unwrap_or_default(), 0);
            } else if let Some(risen) = risen {
                grow(stream.0, risen, reported.samples.values_by_time().count());
            } else {
                without_baseline.push(stream.0);
            }
        }
        for (series, samples) in &window.deltas {
            for (_, (_, amount)) in samples.retained_samples() {
                grow(*series, amount.clone(), 1);
            }
        }
        without_baseline.retain(|series| !growth.contains_key(series));
        for (series, (amount, samples)) in growth {
            if let Some(entry) = index.entry(series) {
                let samples = if partial.contains(&series) { 0 } else { samples };
                *summaries.slot(series) = Some(summarize_increase(entry.kind, amount, samples));
            }
        }
        let newest =
            if self.rules.reports_await_series() { window.newest_sample_times() } else { Vec::new() };
        PartitionSummary { summaries, newest, ended: window.ended, without_baseline }
    }
}

impl WindowSamples {
    fn split(&mut self, moved: &BTreeMap<SeriesId, SeriesId>) -> Self {
        let mut own = Self {
            levels: extract_rekeyed_entries(&mut self.levels, |series| moved.get(series).copied()),
            cumulative: extract_rekeyed_entries(&mut self.cumulative, |(series, start)| {
                Some((*moved.get(series)?, *start))
            }),
            deltas: extract_rekeyed_entries(&mut self.deltas, |series| moved.get(series).copied()),
            ended: extract_rekeyed_entries(&mut self.ended, |series| moved.get(series).copied()),
            held: 0,
            by_source: BTreeMap::new(),
        };
        own.held = own.weight();
        self.held = self.held.saturating_sub(own.held);
        own
    }

    /// Returns the time of each series' newest sample.
    fn newest_sample_times(&self) -> Vec<(SeriesId, UnixNanos)> {
        fn newest_time_of<V: Clone + Ord + MemoryWeight>(
            series: SeriesId,
            samples: &SampleSet<V>,
        ) -> Option<(SeriesId, UnixNanos)> {
            Some((series, samples.retained_samples().back()?.0))
        }
        let levels = self.levels.iter().filter_map(|(series, samples)| newest_time_of(*series, samples));
        let cumulative = self
            .cumulative
            .iter()
            .filter_map(|((series, _), stream)| newest_time_of(*series, &stream.samples));
        let deltas = self.deltas.iter().filter_map(|(series, samples)| newest_time_of(*series, samples));
        let mut newest: Vec<_> = levels.chain(cumulative).chain(deltas).collect();
        newest.sort_by(|one, other| other.cmp(one));
        newest.dedup_by_key(|(series, _)| *series);
        newest
    }

    /// Recomputes the window's memory weight.
    fn weight(&self) -> usize {
        fn weight_of<V: Clone + Ord + MemoryWeight>(samples: &SampleSet<V>) -> usize {
            let samples = samples.retained_samples();
            ENTRY_OVERHEAD.unsigned_abs() + samples.iter().map(|(_, value)| value.weight()).sum::<usize>()
        }
        let cumulative = self.cumulative.values().map(|stream| weight_of(&stream.samples));
        self.levels
            .values()
            .map(weight_of)
            .chain(cumulative)
            .chain(self.deltas.values().map(weight_of))
            .sum::<usize>()
            + self.ended.len()
    }
}

/// Removes the entries for which `moved` returns a new key, and returns them under those keys.
fn extract_rekeyed_entries<K: Ord, V>(
    entries: &mut BTreeMap<K, V>,
    moved: impl Fn(&K) -> Option<K>,
) -> BTreeMap<K, V> {
    let taken = entries.extract_if(.., |key, _| moved(key).is_some());
    taken.filter_map(|(key, value)| Some((moved(&key)?, value))).collect()
}

/// Returns the memory overhead of adding the first sample to a set, or 0 if the set is not empty.
fn first_sample_overhead<V: Clone + Ord + MemoryWeight>(samples: &SampleSet<V>) -> isize {
    if samples.retained_samples().is_empty() { ENTRY_OVERHEAD } else { 0 }
}

fn summarize_gauge(samples: &SampleSet<Quantity>) -> Option<SeriesSummary> {
    let samples = samples.retained_samples();
    let (_, last) = samples.back()?;
    let values = || samples.iter().map(|(_, value)| *value);
    Some(SeriesSummary::Level {
        last: *last,
        min: values().min()?,
        max: values().max()?,
        sum: values().fold(Quantity::ZERO, Quantity::plus),
        samples: samples.len() as u64,
    })
}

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
