//! The open windows, which store samples as sets until they close.
//!
//! Nothing is aggregated before a window closes, so no result depends on arrival order.
//!
//! Invariant: `held` is the memory used by the samples of all open windows, in units of 64 bytes.

use std::{
    collections::{BTreeMap, btree_map},
    iter::Peekable,
    ops::RangeInclusive,
};

use crate::{
    classic::HistogramScrape,
    point::{Amount, BatchPoint, MetricKind, MetricSample, SampleValue, Temporality, UnixNanos},
    reason::RefusalReason,
    samples::{MemoryWeight, SampleSet},
    senders::{PointContext, PointRole, SenderId},
    series::SeriesId,
    streams::quota::MAX_STREAMS,
};
use quorate_documents::rules::Rules;
use quorate_types::{Quantity, SourceId, WindowIndex};

/// The maximum number of open windows. They include the current window, those waiting for late samples, and
/// those filled early by fast clocks. The replicated state keeps the same number per replica.
pub const MAX_OPEN_WINDOWS: u64 = 8;

/// The maximum number of points per delta stream and window, about 400 per second in a 10 s window. All must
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

/// The identifier of a stream: a series as one sender exports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamKey {
    pub(crate) series: SeriesId,
    /// Always unknown under rules 1 to 3.
    pub(crate) sender: SenderId,
    /// Tells apart the meters of one process. Always zero under rules 1 to 3.
    pub(crate) scope: u32,
    /// The start time of a cumulative stream, which tells processes apart even if they share an identity.
    pub(crate) start: UnixNanos,
}

impl StreamKey {
    /// The start time of all delta streams, whose points each have their own.
    pub(crate) const DELTA_START: UnixNanos = UnixNanos::new(u64::MAX);

    /// Returns the key of the stream that a sample belongs to. Running totals with different start times are
    /// different streams. From rules 4 on, so are up-down counters with different start times, and the
    /// samples of different senders or scopes.
    fn new(rules: Rules, series: SeriesId, context: PointContext, sample: &MetricSample) -> Self {
        let start = match sample.measure {
            SampleValue::Growth(Temporality::Delta, _) => Self::DELTA_START,
            SampleValue::Growth(Temporality::Cumulative | Temporality::Restarting, _) => sample.start,
            SampleValue::Level(_) if sample.kind == MetricKind::Sum && rules.tracks_senders() => sample.start,
            SampleValue::Level(_) | SampleValue::Ended => UnixNanos::ZERO,
        };
        let PointContext { sender, scope, .. } =
            if rules.tracks_senders() { context } else { PointContext::default() };
        Self { series, sender, scope, start }
    }

    /// Returns the key of the stream's end marker, which ends all of a sender's streams of the series.
    pub(crate) const fn without_start(self) -> Self {
        Self { start: UnixNanos::ZERO, ..self }
    }

    pub(crate) const fn all_of(series: SeriesId) -> RangeInclusive<Self> {
        let first = Self { series, sender: SenderId::UNKNOWN, scope: 0, start: UnixNanos::ZERO };
        first..=Self { series, sender: SenderId::LAST, scope: u32::MAX, start: Self::DELTA_START }
    }
}

/// The running totals that one stream has sent in one window.
#[derive(Clone, Debug, Default)]
pub(crate) struct CumulativeSamples {
    pub(crate) samples: SampleSet<Amount>,
    /// Whether a decrease can indicate a reset to zero.
    pub(crate) restarts: bool,
}

/// The samples of one open window, by stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct WindowSamples {
    pub(crate) levels: BTreeMap<StreamKey, SampleSet<Quantity>>,
    pub(crate) cumulative: BTreeMap<StreamKey, CumulativeSamples>,
    pub(crate) deltas: BTreeMap<StreamKey, SampleSet<(UnixNanos, Amount)>>,
    /// The parts of classic histograms, by the time of their scrape.
    scrapes: BTreeMap<(StreamKey, UnixNanos), HistogramScrape>,
    /// The time of each stream's end marker.
    pub(crate) ended: BTreeMap<StreamKey, UnixNanos>,
    /// The memory that the samples use, in units of 64 bytes.
    held: usize,
    /// The memory that each source uses in this window. It is tracked only in the partition that several
    /// sources share.
    by_source: BTreeMap<SourceId, WindowUsage>,
}

/// Reads a window's samples without searching. The caller must visit every stream that has any, in order.
pub(crate) struct SampleCursor<'a> {
    pub(crate) levels: Remaining<'a, SampleSet<Quantity>>,
    pub(crate) cumulative: Remaining<'a, CumulativeSamples>,
    pub(crate) deltas: Remaining<'a, SampleSet<(UnixNanos, Amount)>>,
    pub(crate) ended: &'a BTreeMap<StreamKey, UnixNanos>,
}

/// The streams of a window that a cursor has not visited yet, in key order.
type Remaining<'a, V> = Peekable<btree_map::Iter<'a, StreamKey, V>>;

pub(crate) fn take_if_next<'a, V>(remaining: &mut Remaining<'a, V>, key: &StreamKey) -> Option<&'a V> {
    debug_assert!(remaining.peek().is_none_or(|(next, _)| *next >= key), "no stream is skipped");
    remaining.next_if(|(next, _)| *next == key).map(|(_, samples)| samples)
}

/// The number of streams and the sample memory that one source uses in a window.
#[derive(Clone, Copy, Debug, Default)]
struct WindowUsage {
    streams: usize,
    samples: usize,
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
                self.held -= taken.held;
                own.held += taken.held;
                own.open.insert(*index, taken);
            }
        }
        own
    }

    /// Drops the samples of these series. Returns the windows that contained any.
    pub(crate) fn drop_series(&mut self, series: &[SeriesId]) -> Vec<WindowIndex> {
        // `split` takes a map to new IDs. Here its result is discarded, so each ID maps to itself.
        let dropped = series.iter().map(|series| (*series, *series)).collect();
        let mut windows = Vec::new();
        for (index, window) in &mut self.open {
            let freed = window.split(&dropped).held;
            self.held -= freed;
            if freed > 0 {
                windows.push(*index);
            }
        }
        windows
    }

    /// Adds a point's sample to its window. `per_stream` is the number of samples kept per stream or gauge.
    /// Fails if the sample exceeds a quota on samples or streams.
    pub(crate) fn add(
        &mut self,
        window: WindowIndex,
        series: SeriesId,
        point: &BatchPoint<'_>,
        context: PointContext,
        source: &str,
        per_stream: usize,
    ) -> Result<(), RefusalReason> {
        // In the shared partition, a source's own usage counts twice: once in `held`, and once in `usage`. So
        // it can grow only while it uses less than is free. One source thus takes at most half of the limit,
        // and leaves space for the next. In a dedicated partition, `usage` is zero.
        let usage = self.usage_of(source, window);
        if self.held + usage.samples >= self.limits.samples {
            return Err(RefusalReason::TooManySamples);
        }
        let rules = self.rules;
        let window = self.open.entry(window).or_default();
        let streams = window.stream_count(rules);
        let key = StreamKey::new(rules, series, context, point.sample);
        // More streams could not be stored, and each one costs CPU time when the window closes.
        if streams + usage.streams >= self.limits.streams && window.needs_new_stream(rules, key, point.sample)
        {
            return Err(RefusalReason::TooManySamples);
        }
        let gained = window.add(rules, key, point.sample, context.role, per_stream)?;
        window.held = window.held.saturating_add_signed(gained);
        self.held = self.held.saturating_add_signed(gained);
        if self.is_shared {
            let added = window.stream_count(rules) - streams;
            // Look it up first, so that a known source costs no allocation.
            let usage = match window.by_source.get_mut(source) {
                Some(usage) => usage,
                None => window.by_source.entry(point.series_key().source).or_default(),
            };
            usage.streams += added;
            usage.samples = usage.samples.saturating_add_signed(gained);
        }
        Ok(())
    }

    /// Returns a source's usage of the shared capacity: its streams in this window and its samples in all
    /// open windows.
    fn usage_of(&self, source: &str, window: WindowIndex) -> WindowUsage {
        let usage_in = |window: &WindowSamples| window.by_source.get(source).copied().unwrap_or_default();
        let streams = self.open.get(&window).map_or(0, |window| usage_in(window).streams);
        // While half of the capacity is free, no source can be using more than is free.
        let is_scarce = self.is_shared && self.held >= self.limits.samples / 2;
        let samples =
            if is_scarce { self.open.values().map(|window| usage_in(window).samples).sum() } else { 0 };
        WindowUsage { streams, samples }
    }

    pub(crate) fn oldest_window(&self) -> Option<WindowIndex> {
        self.open.keys().next().copied()
    }

    /// Removes and returns the samples of a window.
    pub(crate) fn take(&mut self, window: WindowIndex) -> WindowSamples {
        let window = self.open.remove(&window).unwrap_or_default();
        self.held -= window.held;
        window
    }
}

impl WindowSamples {
    pub(crate) fn cursor(&self) -> SampleCursor<'_> {
        SampleCursor {
            levels: self.levels.iter().peekable(),
            cumulative: self.cumulative.iter().peekable(),
            deltas: self.deltas.iter().peekable(),
            ended: &self.ended,
        }
    }

    /// Adds a sample, and returns the change in the window's memory use. A full stream keeps its newest
    /// `per_stream` samples. A delta beyond its own limit is refused instead, because dropping an older one
    /// would lose events unnoticed.
    fn add(
        &mut self,
        rules: Rules,
        key: StreamKey,
        sample: &MetricSample,
        role: PointRole,
        per_stream: usize,
    ) -> Result<isize, RefusalReason> {
        let time = sample.time;
        Ok(match (&sample.measure, role) {
            (SampleValue::Level(value), PointRole::Bucket(bound)) => {
                self.add_to_scrape(key, time, Some(bound), *value)
            }
            (SampleValue::Level(value), PointRole::BucketSum) => self.add_to_scrape(key, time, None, *value),
            (
                SampleValue::Level(value),
                PointRole::Alone | PointRole::Exported | PointRole::Scraped { .. },
            ) => {
                let levels = self.levels.entry(key).or_default();
                first_sample_overhead(levels) + levels.add(time, *value, per_stream)
            }
            (
                SampleValue::Growth(reported @ (Temporality::Cumulative | Temporality::Restarting), amount),
                _,
            ) => {
                let stream = self.cumulative.entry(key).or_default();
                stream.restarts |= *reported == Temporality::Restarting;
                first_sample_overhead(&stream.samples)
                    + stream.samples.add(time, amount.convert_buckets_for_rules(rules), per_stream)
            }
            (SampleValue::Growth(Temporality::Delta, amount), _) => {
                let deltas = self.deltas.entry(key).or_default();
                if deltas.retained_samples().len() >= MAX_DELTAS_PER_SERIES {
                    return Err(RefusalReason::TooManySamples);
                }
                let delta = (sample.start, amount.convert_buckets_for_rules(rules));
                first_sample_overhead(deltas) + deltas.add(time, delta, MAX_DELTAS_PER_SERIES)
            }
            (SampleValue::Ended, _) => {
                // Keep the latest end marker. Only the first one uses memory.
                let before = self.ended.insert(key, time);
                self.ended.insert(key, before.map_or(time, |before| before.max(time)));
                isize::from(before.is_none())
            }
        })
    }

    /// Adds a classic histogram's bucket, or its sum if `bound` is `None`. Returns the change in memory use.
    fn add_to_scrape(
        &mut self,
        key: StreamKey,
        time: UnixNanos,
        bound: Option<f64>,
        value: Quantity,
    ) -> isize {
        let scrape = self.scrapes.entry((key, time)).or_default();
        let before = scrape_weight(scrape);
        scrape.add(bound, value);
        (scrape_weight(scrape) - before).cast_signed()
    }

    /// Turns each complete scrape of a classic histogram into a cumulative sample. The next scrape covers the values
    /// of an incomplete one.
    pub(crate) fn join_classic_histograms(&mut self) {
        for ((key, time), scrape) in std::mem::take(&mut self.scrapes) {
            if let Some(total) = scrape.to_amount() {
                let stream = self.cumulative.entry(key).or_default();
                stream.restarts = true;
                stream.samples.add(time, total, usize::MAX);
            }
        }
    }

    /// Returns the number of streams that count towards the quota. Under rules 1 to 3, only a cumulative series can
    /// have more than one.
    fn stream_count(&self, rules: Rules) -> usize {
        self.cumulative.len() + if rules.tracks_senders() { self.levels.len() + self.deltas.len() } else { 0 }
    }

    /// Returns whether the sample would add a stream that counts towards the quota. Before rules 4, only
    /// cumulative streams count.
    fn needs_new_stream(&self, rules: Rules, key: StreamKey, sample: &MetricSample) -> bool {
        match sample.measure {
            SampleValue::Growth(Temporality::Cumulative | Temporality::Restarting, _) => {
                !self.cumulative.contains_key(&key)
            }
            SampleValue::Growth(Temporality::Delta, _) => {
                rules.tracks_senders() && !self.deltas.contains_key(&key)
            }
            SampleValue::Level(_) => rules.tracks_senders() && !self.levels.contains_key(&key),
            SampleValue::Ended => false,
        }
    }

    /// Moves the samples of the series in `moved` into a new window, under their new IDs.
    fn split(&mut self, moved: &BTreeMap<SeriesId, SeriesId>) -> Self {
        let rekey = |key: &StreamKey| Some(StreamKey { series: *moved.get(&key.series)?, ..*key });
        let mut own = Self {
            levels: extract_rekeyed_entries(&mut self.levels, rekey),
            cumulative: extract_rekeyed_entries(&mut self.cumulative, rekey),
            deltas: extract_rekeyed_entries(&mut self.deltas, rekey),
            scrapes: extract_rekeyed_entries(&mut self.scrapes, |(key, time)| Some((rekey(key)?, *time))),
            ended: extract_rekeyed_entries(&mut self.ended, rekey),
            held: 0,
            by_source: BTreeMap::new(),
        };
        own.held = own.weight();
        self.held = self.held.saturating_sub(own.held);
        own
    }

    /// Recomputes the window's memory weight.
    fn weight(&self) -> usize {
        fn weight_of<V: Clone + Ord + MemoryWeight>(samples: &SampleSet<V>) -> usize {
            let samples = samples.retained_samples();
            ENTRY_OVERHEAD.unsigned_abs() + samples.iter().map(|(_, value)| value.weight()).sum::<usize>()
        }
        let cumulative: usize = self.cumulative.values().map(|stream| weight_of(&stream.samples)).sum();
        let levels: usize = self.levels.values().map(weight_of).sum();
        let deltas: usize = self.deltas.values().map(weight_of).sum();
        let scrapes: usize = self.scrapes.values().map(scrape_weight).sum();
        levels + cumulative + deltas + scrapes + self.ended.len()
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

/// Returns the memory use of a scrape, whose map has a node for 11 parts as soon as it has one.
fn scrape_weight(scrape: &HistogramScrape) -> usize {
    match scrape.part_count() {
        0 => 0,
        parts => 2 * ENTRY_OVERHEAD.unsigned_abs() + parts,
    }
}
