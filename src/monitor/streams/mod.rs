//! Tracks the stream of each sender of a series, and combines the streams in every window (rules 4).
//!
//! `spec/readings.md` is the contract. `stream` has the timing of one stream, `counter` computes its
//! increases, `combine` turns the streams of a series into its entry in a report, and `turnover` and `dropouts` relate the series of a metric.
//!
//! Invariant: the result depends only on the set of each window's samples, and an evicted counter is never counted from
//! zero again.

mod combine;
mod counter;
mod dropouts;
pub(crate) mod drops;
mod histogram;
pub(crate) mod quota;
mod stream;
mod turnover;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use self::{
    combine::SeriesCombiner,
    stream::{Stream, StreamValue, StreamWindow},
    turnover::TurnoverFinder,
};
use crate::{
    point::{MetricKind, UnixNanos},
    recent_losses::RecentLosses,
    senders::{Export, Exports, FailedScrapes, SenderId, WindowExports, export_spread},
    series::{SERIES_IDLE_TIMEOUT, SeriesEntry, SeriesId, SeriesIndex, SeriesTable},
    windows::{CumulativeSamples, StreamKey, WindowSamples},
};
use quorate_documents::observation::{SeriesKey, SeriesSummary};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

/// The most events per second that a counter without a recent start time is believed to have had before its first sample.
/// An exporter can also begin to show an old total at any time, for example once it has reached its database.
const MAX_FIRST_RATE: u64 = 10;

/// The shortest period to which that rate applies. Frequent scrapes do not make a burst less likely.
const MIN_FIRST_PERIOD: Millis = Millis::from_secs(10);

/// The smallest total that a new process is unlikely to reach by coincidence in its first export.
const MIN_STORED_TOTAL: Quantity = Quantity::from_i64(10);
/// The total from which such a coincidence is too unlikely for a page.
const UNMISTAKABLE_TOTAL: Quantity = Quantity::from_i64(1_000);

/// The window that is being closed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closing<'a> {
    pub(crate) window: WindowIndex,
    pub(crate) length: Millis,
    /// How long a value lasts without a newer sample.
    pub(crate) lookback: Millis,
    pub(crate) losses: &'a RecentLosses,
    pub(crate) failed_scrapes: &'a FailedScrapes,
    /// The series that some policy adds up, if that is known.
    pub(crate) sums: Option<&'a SeriesSelection>,
    /// Whether the partition belongs to one source.
    pub(crate) has_quota: bool,
}

impl Closing<'_> {
    const fn start(&self) -> UnixMillis {
        self.window.start(self.length)
    }

    const fn end(&self) -> UnixMillis {
        self.window.end_time(self.length)
    }

    /// Returns the time of the oldest sample whose value lasts until the window's end.
    const fn oldest_live(&self) -> UnixMillis {
        self.end().minus(self.lookback)
    }
}

/// The streams of a partition, as of the newest closed window.
#[derive(Clone, Debug)]
pub(crate) struct SenderStreams {
    streams: BTreeMap<StreamKey, Stream>,
    pub(crate) exports: Exports,
    /// The series that have lost a sender since the last report.
    pub(crate) cut_off: BTreeSet<SeriesKey>,
    /// The counters that have appeared since the last report with a value that may be a burst or an old total.
    pub(crate) large_first_values: Vec<(SeriesKey, Quantity)>,
    /// The series that a sender has ended since the last report, while it continued to export.
    pub(crate) ended: Vec<SeriesKey>,
    /// The series that lack a target in the newest closed window, because its scrapes fail.
    pub(crate) failing: Vec<SeriesKey>,
    /// Since when some sender has exported in every lookback.
    exporting_since: Option<UnixMillis>,
    limit: usize,
    started_at: UnixNanos,
}

impl SenderStreams {
    pub(crate) const fn new(limit: usize, started_at: UnixNanos) -> Self {
        Self {
            streams: BTreeMap::new(),
            exports: Exports::new(limit),
            cut_off: BTreeSet::new(),
            large_first_values: Vec::new(),
            ended: Vec::new(),
            failing: Vec::new(),
            exporting_since: None,
            limit,
            started_at,
        }
    }

    /// Moves the streams of the series in `moved` into a new collection, under their new IDs.
    pub(crate) fn split(&mut self, moved: &BTreeMap<SeriesId, SeriesId>) -> Self {
        let taken = self.streams.extract_if(.., |key, _| moved.contains_key(&key.series));
        Self {
            streams: taken
                .map(|(key, stream)| (StreamKey { series: moved[&key.series], ..key }, stream))
                .collect(),
            exports: self.exports.clone(),
            cut_off: BTreeSet::new(),
            large_first_values: Vec::new(),
            ended: Vec::new(),
            failing: Vec::new(),
            ..*self
        }
    }

    /// Applies a window's samples, and returns the summary of each series that has a value. Also records the
    /// series that have ended, and those whose sender stopped without a final export.
    pub(crate) fn close(
        &mut self,
        closing: &Closing<'_>,
        samples: &mut WindowSamples,
        index: &SeriesIndex,
    ) -> SeriesTable<SeriesSummary> {
        samples.join_classic_histograms();
        let exports = self.update_senders(closing, samples);
        self.add_new_streams(closing, samples, &exports, index);
        let mut summaries = SeriesTable::for_index(index);
        let mut streams = self.streams.iter_mut().peekable();
        let mut cursor = samples.cursor();
        let mut combiner = SeriesCombiner::default();
        let mut overdue_senders = BTreeSet::new();
        let mut crashed_senders = BTreeSet::new();
        let mut turnover = TurnoverFinder::default();
        self.failing.clear();

        // The streams, one for each sender, are sorted by series. Each round combines those of one series.
        while let Some(series) = streams.peek().map(|(key, _)| key.series) {
            let entry = index.entry(series);
            let lost_until = entry.and_then(|entry| closing.losses.lost_until(&entry.key, closing.has_quota));
            while let Some((key, stream)) = streams.next_if(|(key, _)| key.series == series) {
                let window = stream_window(closing, key, lost_until, &exports, &self.exports);
                combiner.add(stream, &mut cursor, &window);
            }
            let combined = entry.and_then(|entry| combiner.finish(closing, entry, lost_until));
            if let Some((combined, lifetime)) = combined.as_ref().zip(combiner.lifetime(closing)) {
                turnover.add(series, combined.freshness, lifetime);
            }
            *summaries.slot(series) = combined.map(SeriesSummary::Combined);
            if let Some(entry) = entry {
                // A sender may have crashed if its counter was reset, or if its next export is overdue.
                let source = &entry.key.source;
                crashed_senders.extend(combiner.reset_senders.iter().map(|sender| (source, *sender)));
                let newly_overdue = combiner.newly_overdue(closing);
                overdue_senders
                    .extend(newly_overdue.map(|(sender, last_export)| (source, sender, last_export)));
                if combiner.has_failing_target {
                    self.failing.push(SeriesKey::clone(&entry.key));
                }
            }
            combiner.clear();
        }

        // Relate the series to each other: which were replaced in a deploy, and which just stopped.
        turnover.mark(index, export_spread(closing.length), &mut summaries);
        self.keep_dropouts(closing, &exports, index, &mut summaries);
        crashed_senders.extend(self.find_cut_off_senders(overdue_senders, export_spread(closing.length)));
        self.record_cut_off_series(&crashed_senders, index);
        self.record_ended_series(closing, samples, &exports, index);
        self.finish_exports(exports, closing);
        summaries
    }

    /// Returns the exports of the closing window, and works out which senders are unreachable.
    fn update_senders(&mut self, closing: &Closing<'_>, samples: &WindowSamples) -> WindowExports {
        let exports = self.exports.start_closing(
            closing.window,
            closing.oldest_live(),
            self.knows_all_senders(closing),
        );
        let markers = || samples.ended.iter().map(|(key, at)| (key.sender, at.to_millis()));
        self.exports.attribute_end_markers(markers(), closing.failed_scrapes);
        // In the shared partition, a new target may belong to any other source.
        if closing.has_quota {
            let left = markers().filter(|marker| !self.has_exported_with(*marker, closing, &exports));
            let left = left.map(|(sender, _)| sender).collect();
            self.exports.await_successors(left, closing.end());
        }
        exports
    }

    /// Returns whether senders have been exporting for a whole lookback, so that any other one is new.
    fn knows_all_senders(&self, closing: &Closing<'_>) -> bool {
        self.exporting_since.is_some_and(|since| since < closing.oldest_live())
    }

    /// Returns whether an end marker came with an export of its sender, or was followed by one.
    fn has_exported_with(
        &self,
        (sender, ended_at): (SenderId, UnixMillis),
        closing: &Closing<'_>,
        exports: &WindowExports,
    ) -> bool {
        self.exports.has_exported_since(sender, ended_at.minus(export_spread(closing.length)), exports)
    }

    /// Records the series whose last stream was ended by a sender that still exports.
    ///
    /// Prometheus also writes end markers for a failed scrape, for a target that has left discovery, and for a
    /// recording rule without input. None of those shows that the series is no longer needed.
    fn record_ended_series(
        &mut self,
        closing: &Closing<'_>,
        samples: &WindowSamples,
        exports: &WindowExports,
        index: &SeriesIndex,
    ) {
        let mut ended = BTreeSet::new();
        for (key, at) in &samples.ended {
            // A Collector exports the duration of a failed scrape too, as if the target had sent it.
            let is_failing = self.exports.failed_scrape(key.sender, closing.failed_scrapes).is_some()
                || closing.failed_scrapes.contains_key(&key.sender);
            if !is_failing && self.has_exported_with((key.sender, at.to_millis()), closing, exports) {
                ended.insert(key.series);
            }
        }
        for series in ended {
            let mut streams = self.streams.range(StreamKey::all_of(series));
            let may_continue = streams.any(|(_, stream)| stream.is_live(closing) || stream.is_unreachable);
            if !may_continue && let Some(entry) = index.entry(series) {
                self.ended.push(SeriesKey::clone(&entry.key));
            }
        }
    }

    /// Stores the exports of the closed window, and updates since when some sender has been exporting.
    fn finish_exports(&mut self, exports: WindowExports, closing: &Closing<'_>) {
        self.exports.finish(exports, closing.oldest_live());
        self.exporting_since =
            if self.exports.has_senders() { self.exporting_since.or(Some(closing.end())) } else { None };
    }

    /// Records every series of the `senders` that seem to have crashed, so that the report can list it as
    /// incomplete.
    fn record_cut_off_series(&mut self, senders: &BTreeSet<(&SourceId, SenderId)>, index: &SeriesIndex) {
        if senders.is_empty() {
            return;
        }
        for key in self.streams.keys() {
            if let Some(entry) = index.entry(key.series)
                && senders.contains(&(&entry.key.source, key.sender))
            {
                self.cut_off.insert(SeriesKey::clone(&entry.key));
            }
        }
    }

    /// Returns the `overdue` senders that seem to have crashed. A process that shuts down cleanly sends a
    /// final export before it is due, so these are all senders whose last export did not come early.
    ///
    /// Each sender comes with its source and the time of its last export. The samples of one export are at
    /// most `spread` apart.
    fn find_cut_off_senders<'a>(
        &self,
        overdue: BTreeSet<(&'a SourceId, SenderId, UnixMillis)>,
        spread: Millis,
    ) -> Vec<(&'a SourceId, SenderId)> {
        let mut cut_off = Vec::new();
        if overdue.is_empty() {
            return cut_off;
        }
        // Streams without a start time, such as gauges and scraped counters, are left out.
        let counters = self.streams.iter().filter(|(key, _)| key.start > UnixNanos::ZERO);
        let last_samples = BTreeSet::from_iter(
            counters.filter_map(|(key, stream)| Some((key.sender, stream.newest, stream.is_early?))),
        );
        for (source, sender, at) in overdue {
            // Selects the sender's samples around that time, whether they were early or not.
            let of_last_export = (sender, at.minus(spread), false)..=(sender, at.plus(spread), true);
            let mut samples = last_samples.range(of_last_export).peekable();
            // The exit was clean only if every counter with a known interval was exported early. One counter
            // is not enough. If a new counter's only gap includes a lost export, its next regular export
            // wrongly seems early.
            let has_exited_cleanly = samples.peek().is_some() && samples.all(|(_, _, is_early)| *is_early);
            if !has_exited_cleanly {
                cut_off.push((source, sender));
            }
        }
        cut_off
    }

    /// Creates a stream for each key that has its first samples in this window. For a cumulative counter,
    /// also decides whether its first value counts from zero.
    fn add_new_streams(
        &mut self,
        closing: &Closing<'_>,
        samples: &WindowSamples,
        exports: &WindowExports,
        index: &SeriesIndex,
    ) {
        for key in samples.levels.keys() {
            let stream = self.streams.entry(*key).or_insert_with(Stream::level);
            // A dormant stream's value expired long ago, so its new sample starts a new stream.
            if stream.is_dormant {
                *stream = Stream::level();
            }
        }
        for key in samples.deltas.keys() {
            self.streams
                .entry(*key)
                .or_insert_with(|| Stream::counter(None, self.exports.is_periodic(key.sender)));
        }
        let mut old_totals = BTreeMap::new();
        for (key, totals) in &samples.cumulative {
            if self.streams.contains_key(key) {
                continue;
            }
            // The time at which the counter was zero, or `None` if its first value is only a baseline.
            let mut zero_at = None;
            if let Some(entry) = index.entry(key.series)
                && let Some((_, first)) = totals.samples.values_by_time().next()
            {
                let old = old_totals
                    .entry(key.series)
                    .or_insert_with(|| self.old_totals(key.series, closing.lookback));
                if self.continues_old_total(key.sender, first.value, old) {
                    self.record_if_possibly_new(entry, first.value);
                } else {
                    zero_at = self.time_of_zero(closing, key, totals, exports.get(&key.sender), entry, index);
                }
            }
            self.streams.insert(*key, Stream::counter(zero_at, self.exports.is_periodic(key.sender)));
        }
    }

    /// Records for the status a first value that seems to continue an old total, if it is so small that it may
    /// also be a burst of new events.
    fn record_if_possibly_new(&mut self, entry: &SeriesEntry, first_value: Quantity) {
        if first_value < UNMISTAKABLE_TOTAL {
            self.large_first_values.push((SeriesKey::clone(&entry.key), first_value));
        }
    }

    /// Returns whether the `first_value` of a new counter from `sender` continues one of the `old_totals` of
    /// its series, and so must not count from zero. An exporter that reads its totals from a database states
    /// a new start time after each restart.
    ///
    /// For example, such an exporter has reached 90,000, restarts, and then sends 90,012. Counting that from
    /// zero would report a burst of 90,012 events.
    fn continues_old_total(
        &self,
        sender: SenderId,
        first_value: Quantity,
        old_totals: &[(SenderId, RangeInclusive<Quantity>)],
    ) -> bool {
        // A sender that was already exporting can continue only its own total. A new sender may be the
        // successor of any other.
        let may_replace = |old_sender| old_sender == sender || !self.exports.is_periodic(sender);
        old_totals
            .iter()
            .any(|(old_sender, continued)| continued.contains(&first_value) && may_replace(*old_sender))
    }

    /// Returns, for each stream of the series whose total took many exports to build up, its sender and the
    /// range of values that would continue that total.
    fn old_totals(&self, series: SeriesId, lookback: Millis) -> Vec<(SenderId, RangeInclusive<Quantity>)> {
        let continued = |(key, stream): (&StreamKey, &Stream)| {
            let StreamValue::Counter(counter) = &stream.value else { return None };
            let total = counter.total()?;
            // A continued total has risen by at most four recent increases, plus 5%.
            let recent_rise = counter.increase_per_export(stream.gaps, lookback).times(4);
            let five_percent = total.divided_by(20)?;
            let has_exported_twice = stream.first < stream.newest;
            let is_old = has_exported_twice && total >= MIN_STORED_TOTAL && total > recent_rise;
            is_old.then_some((key.sender, total..=total.plus(recent_rise).plus(five_percent)))
        };
        self.streams.range(StreamKey::all_of(series)).filter_map(continued).collect()
    }

    /// Returns a time at which a new cumulative counter was still zero, so that its first value counts as new
    /// events. That follows from a recent start time, or from an earlier export of its process without it.
    /// `export` is the sender's export in this window.
    ///
    /// Returns `None` if the first value may be an old total. If it may also be new events, it is recorded in
    /// `large_first_values` for the status.
    fn time_of_zero(
        &mut self,
        closing: &Closing<'_>,
        key: &StreamKey,
        totals: &CumulativeSamples,
        export: Option<&Export>,
        entry: &SeriesEntry,
        index: &SeriesIndex,
    ) -> Option<UnixMillis> {
        let earlier = self
            .exports
            .earlier(key.sender)
            .filter(|earlier| is_fully_received(earlier.export, entry, closing));
        // The stream started while the monitor was running, and cannot have been evicted.
        let has_recent_start =
            key.start >= self.started_at && key.start > index.latest_evicted_start(key.series);
        if has_recent_start {
            return Some(latest_time_of_zero(key, earlier.map(|earlier| earlier.export.at), closing));
        }
        if may_have_older_total(entry, index) {
            return None;
        }

        let (time, first) = totals.samples.values_by_time().next()?;
        let Some(earlier) = earlier else {
            // A scrape target that joins others has usually just started. That is no proof, so its first
            // value is only recorded.
            let has_joined = export.is_some() && self.is_joining_scrape_target(key, entry, closing);
            if has_joined && first.value > Quantity::ZERO {
                self.large_first_values.push((SeriesKey::clone(&entry.key), first.value));
            }
            return None;
        };
        // Only an export of the same process shows that this process did not have the counter yet.
        let is_same_process = key.sender.is_one_process() && is_same_target(earlier.export, export, entry);
        if !is_same_process || earlier.has_evicted_counter {
            return None;
        }
        // An exporter can also start to show an old total, so the first value must fit a credible rate.
        let period = time.to_millis().since(earlier.export.at).max(closing.length).max(MIN_FIRST_PERIOD);
        if first.value > largest_credible_first_value(period) {
            self.large_first_values.push((SeriesKey::clone(&entry.key), first.value));
            return None;
        }
        Some(earlier.export.at)
    }

    /// Returns whether a stream of a new sender looks like a scrape target that has joined others: it has no
    /// start time, senders have been exporting for a whole lookback, and no recent loss could have hidden it.
    fn is_joining_scrape_target(&self, key: &StreamKey, entry: &SeriesEntry, closing: &Closing<'_>) -> bool {
        key.start == UnixNanos::ZERO
            && self.knows_all_senders(closing)
            && closing.losses.is_complete(&entry.key, closing.has_quota)
    }

    /// Removes the streams that are no longer needed, and then more until the quota is met. Returns, for each
    /// source, how many of the removed streams still had a value and so are a data loss.
    pub(crate) fn evict(
        &mut self,
        closing: &Closing<'_>,
        index: &mut SeriesIndex,
    ) -> BTreeMap<SourceId, u64> {
        let buckets = self.remove_unneeded(closing, index);
        let mut lost = BTreeMap::new();
        if quota::fits(self.streams.len(), buckets, self.limit) {
            return lost;
        }
        // Over the quota, first drop the expired levels that are kept only to learn their interval, or that are dormant.
        self.streams.retain(|_, stream| {
            let is_optional = stream.is_dormant || stream.may_be_slow_level(closing);
            stream.is_live(closing) || stream.is_unreachable || !is_optional
        });
        let usage = self.streams.iter().map(|(key, stream)| quota::StreamUsage {
            key: *key,
            newest: UnixNanos::from_millis(stream.newest),
            buckets: stream.bucket_count(),
        });
        for key in quota::surplus(usage.collect(), index, self.limit) {
            let is_live = self.streams.remove(&key).is_some_and(|stream| stream.is_live(closing));
            if is_live && let Some(entry) = index.entry(key.series) {
                *lost.entry(entry.key.source.clone()).or_default() += 1;
            }
            // An evicted total must not be counted from zero if it returns. Deltas have no total.
            if key.start != StreamKey::DELTA_START {
                index.record_evicted_start(key.series, key.start);
                self.exports.record_evicted_counter(key.sender);
            }
        }
        lost
    }

    /// Removes the streams that are no longer needed. Returns the number of histogram buckets in the others.
    fn remove_unneeded(&mut self, closing: &Closing<'_>, index: &mut SeriesIndex) -> usize {
        let idle_since = closing.start().minus(SERIES_IDLE_TIMEOUT);
        let mut buckets = 0;
        self.streams.retain(|key, stream| {
            // Two kinds of stream outlive their value. A total is the baseline of the next increase. A
            // regular counter shows that its successor is long-running, and not a task that exports once.
            let is_kept_while_idle = stream.has_total() || stream.is_regular_counter(closing);
            let is_needed = stream.is_live(closing)
                || stream.is_unreachable
                || stream.may_be_slow_level(closing)
                || stream.is_recent_counter(closing)
                || (is_kept_while_idle && stream.newest >= idle_since);
            if is_needed {
                buckets += stream.bucket_count();
            } else if stream.has_total() {
                // If this counter returns, it must not be taken for a new one and counted from zero.
                index.record_evicted_start(key.series, key.start);
                self.exports.record_evicted_counter(key.sender);
            }
            // An unneeded level stays as dormant while a failed scrape may still explain its silence.
            stream.is_dormant =
                !is_needed && stream.awaits_scrape && matches!(stream.value, StreamValue::Level(_));
            is_needed || stream.is_dormant
        });
        buckets
    }

    /// Returns the streams that have a sample since `time`, and have not ended.
    pub(crate) fn streams_since(&self, time: UnixMillis) -> impl Iterator<Item = &StreamKey> {
        let recent =
            self.streams.iter().filter(move |(_, stream)| !stream.has_ended && stream.newest >= time);
        recent.map(|(key, _)| key)
    }

    pub(crate) fn has_series(&self, series: SeriesId) -> bool {
        self.streams.range(StreamKey::all_of(series)).next().is_some()
    }

    /// Removes all streams of a series. Returns the latest start time of a cumulative one, or zero if there is none.
    pub(crate) fn drop_series(&mut self, series: SeriesId) -> UnixNanos {
        let dropped = self.streams.extract_if(StreamKey::all_of(series), |_, _| true);
        let totals: Vec<(SenderId, UnixNanos)> = dropped
            .filter(|(_, stream)| stream.has_total())
            .map(|(key, _)| (key.sender, key.start))
            .collect();
        // If one of these counters returns, it must not be taken for a new one and counted from zero.
        for (sender, _) in &totals {
            self.exports.record_evicted_counter(*sender);
        }
        totals.iter().map(|(_, start)| *start).max().unwrap_or_default()
    }

    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }
}

/// Returns whether no point of an `earlier` export was lost. Only then does it prove that the series of
/// `entry` was absent.
fn is_fully_received(earlier: Export, entry: &SeriesEntry, closing: &Closing<'_>) -> bool {
    // A later downtime does not affect the export, but losses are remembered for only one lookback.
    let are_losses_remembered = earlier.at > closing.end().minus(closing.lookback);
    closing.losses.is_complete(&entry.key, closing.has_quota)
        || (are_losses_remembered
            && closing.losses.is_complete_but_for_downtime(&entry.key, closing.has_quota))
}

/// Returns whether a counter that seems new may have been received before, in an evicted stream or as a
/// gauge. Prometheus sends a metric's type later than its samples, so a counter can first arrive as a gauge.
fn may_have_older_total(entry: &SeriesEntry, index: &SeriesIndex) -> bool {
    entry.forgotten > UnixNanos::ZERO || index.has_kind(entry, MetricKind::Gauge)
}

/// Returns whether the series of `entry`, which arrived in the `current` export, comes from the same scrape
/// target as the `earlier` export. That always holds for a sender that is not scraped, and otherwise never
/// for a recording rule's series.
fn is_same_target(earlier: Export, current: Option<&Export>, entry: &SeriesEntry) -> bool {
    match earlier.labels {
        Some(SenderId::UNKNOWN) => true, // The sender is not scraped, so it has no target labels.
        Some(_) => {
            // A recording rule can start to copy an old total at any time.
            current.is_some_and(|current| current.labels == earlier.labels) && !is_recording_rule(&entry.key)
        }
        None => false, // That window had scrapes of several targets.
    }
}

/// Returns whether the series has a colon in its name, which Prometheus reserves for recording rules.
fn is_recording_rule(series: &SeriesKey) -> bool {
    series.name.contains(':')
}

/// Returns the most events that a new counter is believed to have counted within `period`.
fn largest_credible_first_value(period: Millis) -> Quantity {
    let seconds = period.as_millis().div_ceil(1_000);
    Quantity::from_u64(seconds.saturating_mul(MAX_FIRST_RATE))
}

/// Collects what the closing window shows about the sender of one stream. `current` are the exports in that
/// window, and `history` has the earlier ones. `lost_until` is the end of the series' recent loss, if any.
fn stream_window<'a>(
    closing: &'a Closing<'a>,
    key: &'a StreamKey,
    lost_until: Option<UnixMillis>,
    current: &WindowExports,
    history: &Exports,
) -> StreamWindow<'a> {
    let earlier = history.earlier(key.sender);
    StreamWindow {
        closing,
        lost_until,
        key,
        export: current.get(&key.sender).map(|export| export.at),
        failed_scrape: history.failed_scrape(key.sender, closing.failed_scrapes),
        is_scraped: earlier.is_some_and(|earlier| earlier.export.labels != Some(SenderId::UNKNOWN)),
        is_removed: history.is_removed(key.sender),
        is_paired: earlier.is_some_and(|earlier| earlier.paired_at > closing.oldest_live()),
    }
}

/// Returns the latest time at which a counter with a recent start time is known to have been zero.
/// `earlier_export` is when its sender last exported without it.
fn latest_time_of_zero(
    key: &StreamKey,
    earlier_export: Option<UnixMillis>,
    closing: &Closing<'_>,
) -> UnixMillis {
    let start = key.start.to_millis();
    match earlier_export {
        Some(exported_at) if key.sender.is_one_process() => start.max(exported_at),
        // Several processes share the identity, so the earlier export may be another process's. But the
        // process with this counter would have exported it within one lookback, so it was zero before that.
        Some(_) => start.max(closing.start().minus(closing.lookback)),
        None => start,
    }
}

#[cfg(test)]
mod tests {
    use super::{Stream, StreamKey, counter::Counter};

    #[test]
    fn a_stream_is_no_larger_than_the_docs_state() {
        let sizes = [size_of::<StreamKey>() + size_of::<Stream>(), size_of::<Counter>()];
        assert!(sizes[0] <= 104 && sizes[1] <= 256, "{sizes:?}");
    }
}
