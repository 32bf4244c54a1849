//! A partition holds the monitor's state for one source, or for all sources that have no dedicated partition.
//!
//! Each partition has separate quotas for series, stored streams and samples in open windows. A source that
//! exceeds them loses its own oldest streams and newest samples.
//!
//! Invariant: data sent to one partition never changes the output of another.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    before_rules_4::{self, PartitionSummary, streams::Streams},
    point::{BatchPoint, MetricKind, UnixNanos},
    reason::RefusalReason,
    selection_tracker::SelectionTracker,
    senders::{Exports, PointContext, PointInContext, SenderId},
    series::{SERIES_IDLE_TIMEOUT, SeriesEntry, SeriesId, SeriesIndex, SeriesTable},
    streams::{Closing, SenderStreams},
    unselected::{UnselectedList, UnselectedSeries},
    windows::{PartitionLimits, PartitionWindows, StreamKey},
};
use quorate_documents::{
    observation::{SeriesKey, SeriesSummary},
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

/// The maximum number of heartbeat series per source. Series whose metric name ends in `heartbeat` are stored
/// even if no policy selects them, so this limit keeps them from exhausting the source's quota.
const MAX_HEARTBEATS: usize = 64;

/// Series summaries in key order. The kind is part of the key, because one series can arrive with two metric
/// types.
pub(crate) type SummariesByKind = BTreeMap<(SeriesKey, MetricKind), SeriesSummary>;

/// The summaries of a closed window, sorted by series key and metric kind. Building a map would compare all
/// keys again.
pub(crate) type SortedSummaries = Vec<((SeriesKey, MetricKind), SeriesSummary)>;

/// The monitor's state for one source, or for several sources that share quotas.
#[derive(Clone, Debug)]
pub(crate) struct SourcePartition {
    rules: Rules,
    index: SeriesIndex,
    senders: SenderStreams,
    /// The cumulative streams under rules 1 to 3.
    streams: Streams,
    windows: PartitionWindows,
    pub(crate) unselected: UnselectedList,
}

impl SourcePartition {
    /// Creates the partition shared by all sources without a dedicated one, for a monitor that started at
    /// `started_at`.
    pub(crate) const fn new_shared(rules: Rules, limits: PartitionLimits, started_at: UnixMillis) -> Self {
        Self {
            rules,
            index: SeriesIndex::new(),
            senders: SenderStreams::new(limits.streams, UnixNanos::from_millis(started_at)),
            streams: Streams::new(rules, limits.streams, UnixNanos::from_millis(started_at)),
            windows: PartitionWindows::new_shared(rules, limits),
            unselected: UnselectedList::new(),
        }
    }

    pub(crate) const fn set_series_quota(&mut self, series: usize) {
        self.index.quota = series;
    }

    /// Moves a source's state into a new dedicated partition.
    pub(crate) fn split(&mut self, limits: PartitionLimits, source: &SourceId) -> Self {
        let (index, moved) = self.index.split(source);
        Self {
            rules: self.rules,
            index,
            senders: self.senders.split(&moved),
            streams: self.streams.split(&moved),
            windows: self.windows.split(source, &moved, limits),
            unselected: self.unselected.split(source),
        }
    }

    /// Adds a point to its window, or skips it if its series is not selected. Fails if the point exceeds a
    /// quota. `on_new_series` is called for a series that is not in the index, with whether it is selected.
    /// `per_stream` is the number of samples that a window keeps for each stream.
    pub(crate) fn add_point(
        &mut self,
        incoming: PointInContext<'_>,
        source: &str,
        window: WindowIndex,
        per_stream: usize,
        selecting: &mut SelectionTracker,
        on_new_series: impl FnOnce(&SeriesKey, bool),
    ) -> Result<(), RefusalReason> {
        let PointInContext { point, context } = incoming;
        match self.resolve_series(point, context, source, selecting, on_new_series)? {
            Some(series) => {
                self.windows.add(window, series, point, context, source, per_stream)?;
                self.index.set_unit(series, context.unit);
            }
            // The window now lacks this sample, so it cannot be reported under a later selection.
            None => selecting.pin_window(window),
        }
        Ok(())
    }

    pub(crate) const fn exports(&mut self) -> &mut Exports {
        &mut self.senders.exports
    }

    /// Returns the ID of the point's series, and adds the series to the index if needed. If no policy or
    /// target selects the series, lists it in `unselected` instead and returns `None`. An unselected
    /// heartbeat series is the exception: it is stored, up to a limit per source.
    fn resolve_series(
        &mut self,
        point: &BatchPoint<'_>,
        context: PointContext,
        source: &str,
        selecting: &SelectionTracker,
        on_new_series: impl FnOnce(&SeriesKey, bool),
    ) -> Result<Option<SeriesId>, RefusalReason> {
        if self.unselected.try_skip(point, context.sender, source) {
            return Ok(None);
        }
        if let Some(series) = self.index.find_and_touch(point) {
            return Ok(Some(series));
        }
        let key = point.series_key();
        let is_wanted = selecting.should_store(&key);
        on_new_series(&key, is_wanted);
        // Heartbeat series are stored even if no selector reads them, but only up to a limit.
        let is_surplus_heartbeat = || {
            self.index.heartbeat_series_count(source) >= MAX_HEARTBEATS
                && !selecting.is_read_by_selector(&key)
        };
        if !is_wanted || is_surplus_heartbeat() {
            let series = UnselectedSeries::new(
                point.identity,
                point.sample.kind,
                point.sample.time.to_millis(),
                context.sender,
            );
            self.unselected.add(key.source, point.fingerprint, series);
            return Ok(None);
        }
        let series = self.index.add(point, key)?;
        if let Some(skipped_until) = self.unselected.remove(point, source) {
            // A counter whose samples were skipped must not be counted from zero, so treat it as evicted.
            // The time is rounded up, because it has lost its nanoseconds.
            let latest_possible_start = UnixNanos::from_millis(skipped_until.plus(Millis::new(1)));
            self.index.record_evicted_start(series, latest_possible_start);
        }
        Ok(Some(series))
    }

    /// Drops the series that are no longer selected, which frees their samples and their quota.
    pub(crate) fn drop_unselected_series(&mut self, selecting: &mut SelectionTracker) {
        let leftovers = self.index.ids_where(|entry| !selecting.should_store(&entry.key));
        for window in self.windows.drop_series(&leftovers) {
            // The window has lost samples, so it cannot be reported under a later selection.
            selecting.pin_window(window);
        }
        for series in leftovers {
            // Listing the series keeps its counters from being counted from zero if it is selected again.
            if let Some(SeriesEntry { key, kind, identity, fingerprint, last_sample, .. }) =
                self.index.entry(series)
            {
                self.unselected.add(
                    key.source.clone(),
                    *fingerprint,
                    UnselectedSeries::new(identity, *kind, *last_sample, SenderId::UNKNOWN),
                );
            }
            self.streams.drop_series(series);
            self.senders.drop_series(series);
            self.index.drop_series(series, UnixNanos::ZERO);
        }
    }

    /// Closes a window and any earlier open windows, and appends the window's summaries to `output`. Returns
    /// the number of streams per source that were evicted to stay within the quota. Before rules 3, adds the
    /// sources with a counter whose increase is unknown to `without_baseline`.
    pub(crate) fn close(
        &mut self,
        closing: &Closing<'_>,
        output: &mut SortedSummaries,
        without_baseline: &mut BTreeSet<SourceId>,
    ) -> BTreeMap<SourceId, u64> {
        // Earlier windows are not reported, so their summaries are dropped. Their samples must still advance
        // the streams, and their end markers must still end gauges.
        while let Some(window) = self.oldest_window().filter(|oldest| *oldest < closing.window) {
            let mut ignored_sources = BTreeSet::new();
            let (_, ended) = self.close_window(&Closing { window, ..*closing }, &mut ignored_sources);
            self.drop_ended_gauges(&ended);
        }
        let (mut summaries, ended) = self.close_window(closing, without_baseline);
        output.reserve(self.index.len());
        output.extend(self.index.in_key_order().filter_map(|(key, kind, id)| {
            let summary = summaries.slot(*id).take()?;
            Some((((**key).clone(), *kind), summary))
        }));
        // Only one of `senders` (rules 4) and `streams` (earlier rules) is in use, so no count is
        // overwritten.
        let mut evicted = self.senders.evict(closing, &mut self.index);
        self.drop_ended_gauges(&ended);
        let idle_since = closing.window.start(closing.length).minus(SERIES_IDLE_TIMEOUT);
        evicted.append(&mut self.evict(idle_since));
        evicted
    }

    /// Removes and returns the known series of the senders that have stopped without a final export.
    pub(crate) fn take_cut_off_series(&mut self) -> BTreeSet<SeriesKey> {
        std::mem::take(&mut self.senders.cut_off)
    }

    /// Returns each series with each of its senders that has a sample since `time`, and has not ended it.
    pub(crate) fn senders_since(&self, time: UnixMillis) -> impl Iterator<Item = (&SeriesKey, SenderId)> {
        let streams = self.senders.streams_since(time);
        streams.filter_map(|stream| Some((&*self.index.entry(stream.series)?.key, stream.sender)))
    }

    /// Removes and returns the counters whose first value may be either a burst or an old total.
    pub(crate) fn take_large_first_values(&mut self) -> Vec<(SeriesKey, Quantity)> {
        std::mem::take(&mut self.senders.large_first_values)
    }

    /// Removes and returns the series that their senders have ended.
    pub(crate) fn take_ended_series(&mut self) -> Vec<SeriesKey> {
        std::mem::take(&mut self.senders.ended)
    }

    /// Removes and returns the series that lack a target, because its scrapes fail.
    pub(crate) fn take_failing_series(&mut self) -> Vec<SeriesKey> {
        std::mem::take(&mut self.senders.failing)
    }

    pub(crate) fn oldest_window(&self) -> Option<WindowIndex> {
        self.windows.oldest_window().into_iter().chain(self.senders.exports.oldest_window()).min()
    }

    /// Summarizes a window's samples, and returns the summaries with the window's end markers. Rules 4 track
    /// each sender's stream, and earlier rules do not.
    ///
    /// Before rules 3, adds the sources with a counter whose increase is unknown to `without_baseline`.
    fn close_window(
        &mut self,
        closing: &Closing<'_>,
        without_baseline: &mut BTreeSet<SourceId>,
    ) -> (SeriesTable<SeriesSummary>, BTreeMap<StreamKey, UnixNanos>) {
        let mut samples = self.windows.take(closing.window);
        if self.rules.tracks_senders() {
            return (self.senders.close(closing, &mut samples, &self.index), samples.ended);
        }
        let PartitionSummary {
            mut summaries,
            newest: newest_sample_times,
            without_baseline: unknown_increases,
        } = before_rules_4::summarize(&samples, self.rules, &mut self.streams, &self.index);
        for (series, time) in newest_sample_times {
            if let Some(summary) = summaries.slot(series) {
                self.index.record_export_timing(series, time.to_millis(), summary, closing.length);
            }
        }
        let entries = unknown_increases.iter().filter_map(|series| self.index.entry(*series));
        without_baseline.extend(entries.map(|entry| entry.key.source.clone()));
        (summaries, samples.ended)
    }

    /// Returns the series whose samples are stored.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &SeriesEntry> {
        self.index.entries()
    }

    /// Immediately drops the gauges that received an end marker and no later sample. Counters and histograms
    /// are kept, because they might receive more samples.
    fn drop_ended_gauges(&mut self, ended: &BTreeMap<StreamKey, UnixNanos>) {
        for (StreamKey { series, .. }, time) in ended {
            let is_ended_gauge = |entry: &SeriesEntry| {
                matches!(entry.kind, MetricKind::Gauge | MetricKind::Sum)
                    && entry.last_sample <= time.to_millis()
            };
            // Under rules 4, a series stays while any sender still has a stream of it.
            if self.index.entry(*series).is_some_and(is_ended_gauge) && !self.senders.has_series(*series) {
                self.index.drop_series(*series, UnixNanos::ZERO);
            }
        }
    }

    /// Evicts the series and streams that have been idle since `idle_since`, and then the streams above the
    /// quota. Returns the number of the latter per source.
    fn evict(&mut self, idle_since: UnixMillis) -> BTreeMap<SourceId, u64> {
        self.unselected.forget_idle(idle_since);
        for series in self.index.ids_where(|entry| entry.last_sample < idle_since) {
            let newest_start = self.streams.drop_series(series).max(self.senders.drop_series(series));
            self.index.drop_series(series, newest_start);
        }
        self.streams.forget_idle(&mut self.index, idle_since);
        self.streams.evict(&mut self.index)
    }

    /// Returns the number of series that a source has, including those that no policy or target selects.
    pub(crate) fn source_series_count(&self, source: &str) -> usize {
        self.index.source_series_count(source) + self.unselected.source_series_count(source)
    }

    /// Returns the number of series, including those that no policy or target selects.
    pub(crate) fn series_count(&self) -> usize {
        self.index.len() + self.unselected.len()
    }

    /// Returns the number of streams whose last value is stored.
    pub(crate) fn stream_count(&self) -> usize {
        self.senders.len() + self.streams.len()
    }
}
