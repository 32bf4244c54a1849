//! Finds the series that are missing from a window only because they export at other times, under rules 3.
//!
//! Workers that export less than once per window rarely export at the same time, so a sum over one window's
//! samples would cover only some of them. The monitor therefore measures each series' export interval and
//! reports the series without a sample as [`Awaited`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    intake::UnseenSources, origins::Origins, partition::SummariesByKind, point::MetricKind,
    series::SeriesEntry,
};
use quorate_documents::{
    observation::{AttributeValue, Attributes, PendingSeries, SeriesKey, SeriesSummary},
    policy::Selector,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

/// The resource attribute that marks a series key as a placeholder. Such a placeholder stands for other
/// series that match the same selectors but may not have been received yet.
const UNSEEN_SIBLINGS_ATTRIBUTE: &str = "quorate.siblings";

/// The longest tracked export interval, in windows. It equals the default of the `longest_hold` setting.
const LONGEST_INTERVAL_WINDOWS: u64 = 9;

/// The maximum number of metrics whose export intervals are persisted.
const MAX_SAVED_INTERVALS: usize = 4_096;

/// Returns the longest export interval that the monitor tracks.
fn longest_interval(window: Millis) -> Millis {
    window.times(LONGEST_INTERVAL_WINDOWS).max(Millis::from_secs(90))
}

/// Returns how long the series of a new selector may take to export. `is_widened` means that other series of
/// their metric were already selected. Those do not reveal the interval of the new ones, so the wait is longer.
fn wait_for_new_series(is_widened: bool, window: Millis) -> Millis {
    if is_widened { longest_interval(window) } else { window.times(LONGEST_INTERVAL_WINDOWS) }
}

/// The export timing and last value of a series, as of the newest closed window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeriesExportState {
    time: UnixMillis,
    /// The series' last value, or its increase in the last window with samples.
    value: Quantity,
    /// Whether the last sample was a cumulative counter's first value, so that its increase is unknown.
    is_partial: bool,
    /// The last two export intervals, newest first, measured between the newest samples of successive
    /// windows.
    gaps: [Option<Millis>; 2],
}

impl SeriesExportState {
    /// Returns this series' export timing and last value, updated for a window whose newest sample is at
    /// `time`.
    pub(crate) fn updated_with_sample(
        before: Option<Self>,
        time: UnixMillis,
        summary: &SeriesSummary,
        window: Millis,
    ) -> Self {
        let (value, samples) = match *summary {
            SeriesSummary::Level { last, samples, .. } => (last, samples),
            SeriesSummary::Increase { increase, samples } => (increase, samples),
            SeriesSummary::Distribution { count, samples, .. } => (Quantity::from_u64(count), samples),
            SeriesSummary::Awaited(_) | SeriesSummary::Combined(_) | SeriesSummary::Incomplete(_) => {
                (Quantity::ZERO, 0)
            }
        };
        // A gap above the longest tracked interval is a pause, not an export interval.
        let gap = before.map(|before| time.since(before.time)).filter(|gap| *gap <= longest_interval(window));
        // Several samples in one window show that the interval is at most one window.
        let gap = gap.or((samples > 1).then_some(window));
        let previous_gap = before.and_then(|before| before.gaps[0]);
        Self { time, value, is_partial: summary.is_partial(), gaps: [gap, previous_gap] }
    }

    /// Returns the series' export interval, if it has shown one. A missed export only lengthens a gap, so the
    /// shorter of the last two gaps is the better estimate.
    fn export_interval(&self) -> Option<Millis> {
        self.gaps.into_iter().flatten().min()
    }

    /// Returns the report entry for this series in a window that ends at `end` and has no sample of it.
    /// Returns `None` if no further sample is expected.
    ///
    /// While the series' own export interval is unknown, a sample is expected for up to `limit` after the
    /// last one, because the series may export less often than other series of its metric.
    fn pending_series_at(
        &self,
        kind: MetricKind,
        metric_interval: Option<Millis>,
        limit: Millis,
        end: UnixMillis,
    ) -> Option<PendingSeries> {
        let age = end.since(self.time);
        // `gaps` holds the last two times between samples. Giving up on a series too early would make sums
        // too low, so this uses the longer one.
        let has_stopped = match self.gaps.into_iter().flatten().max() {
            Some(longest) => age.times(2) >= longest.times(3), // Silent for 1.5 intervals.
            None => age > limit,
        };
        if has_stopped {
            return None;
        }
        // Only a counter's baseline has arrived, so there is no increase to carry forward.
        if self.is_partial {
            return Some(PendingSeries::Unseen);
        }
        // The metric's interval applies if the series has none.
        let interval = self.export_interval().or(metric_interval);
        let is_on_time = interval.is_some_and(|interval| age <= interval);
        Some(match kind {
            MetricKind::Gauge | MetricKind::Sum if is_on_time => PendingSeries::Level(self.value),
            MetricKind::Gauge | MetricKind::Sum => PendingSeries::OverdueLevel(self.value),
            MetricKind::RisingSum
            | MetricKind::Histogram
            | MetricKind::ExponentialHistogram
            | MetricKind::Summary => PendingSeries::Increase(self.value),
        })
    }
}

/// Tracks export intervals, changes to the set of reported series, and the time of each source's last data
/// loss. A series whose export was lost has an unknown value until its next export.
#[derive(Clone, Debug)]
pub(crate) struct ExportTracker {
    all: UnixMillis,
    /// The time of the most recent data loss among the sources that have no dedicated quota.
    others: UnixMillis,
    /// The time of the newest loss per source, only for sources that lost data recently.
    sources: BTreeMap<SourceId, UnixMillis>,
    /// The set of series that was selected for the report of the newest closed window.
    selection: Option<Arc<SeriesSelection>>,
    /// The recent changes to the set of series that reports carry.
    changes: Vec<SelectionChange>,
    /// The export intervals saved before the last restart. They apply until a source's intervals have been
    /// measured again.
    inherited: Option<ExportIntervals>,
    /// The export intervals as of the newest closed window, if they have not been saved yet.
    measured: Option<ExportIntervals>,
}

/// A change to the set of series that reports carry.
#[derive(Clone, Debug)]
struct SelectionChange {
    /// The start of the first window with the new selection.
    since: UnixMillis,
    /// The selectors that `before` lacked.
    added: Arc<SeriesSelection>,
    before: Arc<SeriesSelection>,
}

/// The longest export interval of each metric, by source and name. Only intervals longer than a window are
/// included.
pub(crate) type ExportIntervals = BTreeMap<SourceId, BTreeMap<String, Millis>>;

/// The series of one metric, split by whether they had a sample in the window.
#[derive(Debug, Default)]
struct MetricSeries<'a> {
    /// The longest export interval among the series with a sample.
    interval: Option<Millis>,
    sampled: Vec<&'a SeriesKey>,
    unsampled: Vec<(&'a SeriesEntry, &'a SeriesExportState)>,
}

impl<'a> MetricSeries<'a> {
    /// Returns a report entry for each series that has no sample in the window that ends at `end`, but is
    /// expected to export again. `length` is that of a window.
    fn pending_entries(
        &self,
        end: UnixMillis,
        length: Millis,
    ) -> impl Iterator<Item = ((SeriesKey, MetricKind), SeriesSummary)> {
        self.unsampled.iter().filter_map(move |(entry, timing)| {
            let state = timing.pending_series_at(entry.kind, self.interval, longest_interval(length), end)?;
            Some((((*entry.key).clone(), entry.kind), SeriesSummary::Awaited(state)))
        })
    }

    /// Returns the longest export interval of these series, or the longest tracked one if none is known.
    /// `lost_at` is when their source last lost data, and `length` is that of a window.
    fn slowest_interval(&self, lost_at: UnixMillis, length: Millis) -> Millis {
        let mut interval = self.interval;
        for (_, timing) in &self.unsampled {
            // A series that was last seen before the loss may have exported during it. Without a measured
            // interval, it is assumed to have the longest one.
            let may_be_slow = timing.time < lost_at;
            let assumed = may_be_slow.then(|| longest_interval(length));
            interval = interval.max(timing.export_interval().or(assumed));
        }
        interval.unwrap_or(longest_interval(length))
    }

    fn keys(&self) -> impl Iterator<Item = &'a SeriesKey> {
        self.sampled.iter().copied().chain(self.unsampled.iter().map(|(entry, _)| &*entry.key))
    }
}

impl ExportTracker {
    pub(crate) const fn new(started_at: UnixMillis) -> Self {
        Self {
            all: started_at,
            others: started_at,
            sources: BTreeMap::new(),
            selection: None,
            changes: Vec::new(),
            inherited: None,
            measured: None,
        }
    }

    /// Loads the export intervals and series selectors that were persisted in `origins` before a restart, and
    /// writes later changes back to it.
    pub(crate) fn sync_with_origins(&mut self, origins: &mut Origins) {
        self.inherited.get_or_insert_with(|| origins.export_intervals().clone());
        if let Some(measured) = self.measured.take() {
            origins.record_intervals(measured);
        }
        let Some(selection) = &self.selection else {
            // No window has closed since the restart, so the first one is compared with the saved selectors.
            self.selection = origins.warmed_up_selectors().map(|saved| Arc::new(SeriesSelection::new(saved)));
            return;
        };
        // A selector is warmed up once all of its series have had time to export, at which point it leaves
        // `changes`.
        let is_warmed_up = |selector: &&Selector| {
            self.changes.iter().all(|change| change.added.selectors().binary_search(selector).is_err())
        };
        origins.record_warmed_up_selectors(selection.selectors().iter().filter(is_warmed_up));
    }

    /// Records the selection of the window being closed. Newly added selectors are remembered until even the
    /// slowest series that they match has had time to export.
    pub(crate) fn record_series_selection(
        &mut self,
        selection: &Arc<SeriesSelection>,
        window: WindowIndex,
        length: Millis,
    ) {
        let start = window.start(length);
        self.changes.retain(|change| start.since(change.since) < longest_interval(length));
        let before = self.selection.replace(Arc::clone(selection));
        if let Some(before) = before
            && before.digest() != selection.digest()
        {
            let added = selection
                .selectors()
                .iter()
                .filter(|selector| before.selectors().binary_search(selector).is_err());
            let added = Arc::new(SeriesSelection::new(added));
            self.changes.push(SelectionChange { since: start, added, before });
        }
    }

    /// Records which sources may have lost samples in a closed window.
    pub(crate) fn record_data_losses(&mut self, unseen: &UnseenSources, window: WindowIndex, length: Millis) {
        let end = window.end_time(length);
        if unseen.anything {
            self.all = end;
        }
        if unseen.others || unseen.unheard_others {
            self.others = end;
        }
        // After two export intervals, the source's series and their intervals have been measured again.
        self.sources.retain(|_, lost| end.since(*lost) < longest_interval(length).times(2));
        self.sources.extend(unseen.sources.union(&unseen.unheard).map(|source| (source.clone(), end)));
    }

    /// Returns when the source last may have lost samples. The replica's start counts as such a loss.
    /// `has_quota` is whether the source has a dedicated partition.
    fn last_data_loss_time(&self, source: &SourceId, has_quota: bool) -> UnixMillis {
        let mut newest = self.all;
        if let Some(own) = self.sources.get(source) {
            newest = newest.max(*own);
        }
        // Sources without a dedicated quota also share the losses that name no source.
        if !has_quota {
            newest = newest.max(self.others);
        }
        newest
    }

    /// Returns report entries for what the window that has just closed may lack: active series that did not
    /// export, metrics that may have unknown series after a loss, and newly selected values that are only
    /// lower bounds.
    ///
    /// `has_quota` returns whether a source has a dedicated partition, and `is_pooled` whether a metric is
    /// summed over all sources. `length` is that of a window. Also updates the export intervals to save.
    pub(crate) fn awaited_series<'a>(
        &mut self,
        entries: impl Iterator<Item = &'a SeriesEntry>,
        has_quota: impl Fn(&SourceId) -> bool,
        is_pooled: impl Fn(&str) -> bool,
        window: WindowIndex,
        length: Millis,
    ) -> SummariesByKind {
        let end = window.end_time(length);
        let metrics = group_by_metric(entries, window.start(length));
        self.update_inherited_intervals(&metrics, &has_quota, end, length);
        let sampled = metrics.iter().filter(|(_, metric)| !metric.sampled.is_empty());
        let sampled_pooled_metrics: BTreeSet<&str> =
            sampled.map(|((_, name), _)| *name).filter(|name| is_pooled(name)).collect();
        // For each recent change of the selection, the metrics of which it selects more series than before.
        let widened_by_change: Vec<BTreeSet<&str>> = self
            .changes
            .iter()
            .map(|change| metrics_read_by_both(&metrics, &change.added, &change.before))
            .collect();

        let mut awaited = SummariesByKind::new();
        for ((source, name), metric) in metrics {
            // Missing series matter only if the window has other samples that would be summed without them.
            if metric.sampled.is_empty() && !sampled_pooled_metrics.contains(name) {
                continue;
            }
            awaited.extend(metric.pending_entries(end, length));

            let lost_at = self.last_data_loss_time(source, has_quota(source));
            let interval = metric.slowest_interval(lost_at, length);
            // Less than one interval after a loss or a start, the metric may have series that are still
            // unknown.
            let longest_known = interval.max(self.inherited_interval(source, name));
            if is_within_interval(end.since(lost_at), longest_known) {
                awaited.extend([unseen_metric_entry(source, name)]);
            }

            for (SelectionChange { since, added, .. }, widened) in self.changes.iter().zip(&widened_by_change)
            {
                // A new selector may match series that have not exported since it was added, so the values
                // that it matches are lower bounds until those are due.
                let wait = wait_for_new_series(widened.contains(name), length);
                if is_within_interval(end.since(*since), interval.max(wait)) {
                    let newly_selected = metric.sampled.iter().filter(|key| added.is_read_by_selector(key));
                    awaited.extend(newly_selected.map(|key| lower_bound_entry((*key).clone())));
                }
            }
        }
        awaited
    }

    /// Returns the export interval that a metric had before the replica restarted, or zero if none is stored.
    fn inherited_interval(&self, source: &SourceId, name: &str) -> Millis {
        let stored = self.inherited.as_ref().and_then(|intervals| intervals.get(source)?.get(name));
        stored.copied().unwrap_or(Millis::ZERO)
    }

    /// Drops the export intervals from before the restart once their source has had time to show its own.
    /// Then merges the remaining ones with those of `metrics`, to be saved for the next restart. `end` is the
    /// end of the closed window, and `length` its length.
    fn update_inherited_intervals(
        &mut self,
        metrics: &BTreeMap<(&SourceId, &str), MetricSeries<'_>>,
        has_quota: impl Fn(&SourceId) -> bool,
        end: UnixMillis,
        length: Millis,
    ) {
        if let Some(mut inherited) = self.inherited.take() {
            // Keep the intervals from before the restart until the source has had time for two exports, which
            // a series needs to show its interval.
            let needed = longest_interval(length).times(2);
            inherited
                .retain(|source, _| end.since(self.last_data_loss_time(source, has_quota(source))) < needed);
            // `sync_with_origins` saves these for the next restart.
            self.measured = Some(merge_export_intervals(inherited.clone(), metrics, length));
            self.inherited = Some(inherited);
        }
    }
}

/// Returns whether less than one export interval has `elapsed`, with 1/16 of it allowed for timer jitter.
fn is_within_interval(elapsed: Millis, interval: Millis) -> bool {
    elapsed.times(16) < interval.times(15)
}

/// Groups series by source and metric name. `start` is the start of the window that has just closed. A series
/// without a sample in any closed window has no export timing yet, and is left out.
fn group_by_metric<'a>(
    entries: impl Iterator<Item = &'a SeriesEntry>,
    start: UnixMillis,
) -> BTreeMap<(&'a SourceId, &'a str), MetricSeries<'a>> {
    let mut metrics = BTreeMap::<(&SourceId, &str), MetricSeries<'_>>::new();
    for entry in entries {
        let Some(timing) = entry.cadence.as_deref() else { continue };
        let metric = metrics.entry((&entry.key.source, &entry.key.name)).or_default();
        if timing.time >= start {
            // A metric is complete only once its slowest series has exported.
            metric.interval = metric.interval.max(timing.export_interval());
            metric.sampled.push(&entry.key);
        } else {
            metric.unsampled.push((entry, timing));
        }
    }
    metrics
}

/// Returns the names of the metrics that have a series which both selections read.
///
/// For such a metric, `added` only widens what `before` already selected, for example from one queue to all
/// queues. The series that are known so far do not show how rarely the new ones export.
fn metrics_read_by_both<'a>(
    metrics: &BTreeMap<(&SourceId, &str), MetricSeries<'a>>,
    added: &SeriesSelection,
    before: &SeriesSelection,
) -> BTreeSet<&'a str> {
    metrics
        .values()
        .flat_map(MetricSeries::keys)
        .filter(|key| added.is_read_by_selector(key) && before.is_read_by_selector(key))
        .map(|key| key.name.as_str())
        .collect()
}

/// Adds the measured export intervals of `metrics` to the saved `intervals`. After a restart, they show how
/// long to wait until all series of a metric have exported, so the longer of two intervals is kept.
///
/// Metrics that export in every window need no entry. Of the others, only as many are merged as there are
/// free entries, even if some of them already have one.
fn merge_export_intervals(
    mut intervals: ExportIntervals,
    metrics: &BTreeMap<(&SourceId, &str), MetricSeries<'_>>,
    window: Millis,
) -> ExportIntervals {
    let slow_metrics = metrics.iter().filter_map(|(key, metric)| {
        // A metric's interval is that of its slowest series. `metric.interval` covers only the sampled ones.
        let of_unsampled = metric.unsampled.iter().filter_map(|(_, timing)| timing.export_interval());
        let longest = of_unsampled.chain(metric.interval).max()?;
        // Allow 1/16 of the interval for jitter in the exporter's timer.
        let exceeds_window = longest.times(15) > window.times(16);
        exceeds_window.then_some((key, longest))
    });
    let free_entries = MAX_SAVED_INTERVALS.saturating_sub(intervals.values().map(BTreeMap::len).sum());
    for ((source, name), interval) in slow_metrics.take(free_entries) {
        let saved =
            intervals.entry((*source).clone()).or_default().entry((*name).to_owned()).or_insert(interval);
        *saved = interval.max(*saved);
    }
    intervals
}

/// Returns one placeholder report entry for each metric in `awaited`, the active series that did not export
/// in this window. The placeholders are used when the report has no capacity for all of those series.
pub(crate) fn condense_by_metric(awaited: &SummariesByKind) -> SummariesByKind {
    let metrics: BTreeSet<_> = awaited.keys().map(|(key, _)| (&key.source, key.name.as_str())).collect();
    metrics.into_iter().map(|(source, name)| unseen_metric_entry(source, name)).collect()
}

/// Returns the report entry that marks a series' value as a lower bound.
pub(crate) fn lower_bound_entry(key: SeriesKey) -> ((SeriesKey, MetricKind), SeriesSummary) {
    unseen_entry(key, UNSEEN_SIBLINGS_ATTRIBUTE)
}

fn unseen_metric_entry(source: &SourceId, name: &str) -> ((SeriesKey, MetricKind), SeriesSummary) {
    let key = SeriesKey {
        source: source.clone(),
        name: name.to_owned(),
        attributes: Attributes::new(),
        resource: Attributes::new(),
    };
    unseen_entry(key, PendingSeries::ANY_SERIES)
}

fn unseen_entry(mut key: SeriesKey, marker: &str) -> ((SeriesKey, MetricKind), SeriesSummary) {
    let own = key.resource.iter().map(|(name, value)| (name.clone(), value.clone()));
    key.resource = own.chain([(marker.to_owned(), AttributeValue::Integer(1))]).collect();
    ((key, MetricKind::Gauge), SeriesSummary::Awaited(PendingSeries::Unseen))
}
