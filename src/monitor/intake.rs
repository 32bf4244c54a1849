//! The [`Monitor`], which ingests samples and produces window summaries. It owns one replica's series,
//! streams and open windows. It does not read a clock or send anything.
//!
//! Invariant: windows close in order, and the same accepted samples give a byte-identical summary in any
//! order and batching.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    before_rules_4::awaited::{ExportTracker, condense_by_metric, lower_bound_entry},
    capacity::ReportCapacity,
    catalog::Catalog,
    coverage::{CoverageTracker, LossScope},
    liveness::ActiveSources,
    loss::LossCause,
    origins::Origins,
    partition::{SortedSummaries, SourcePartition, SummariesByKind},
    point::{
        ANY_METRIC, Batch, BatchPoint, LINEAGE_SOURCE, RefusalCounts, RefusalExample, RefusalExamples,
        SampleValue, Temporality,
    },
    quota::{QuotaLossesBySource, Quotas},
    reason::{RefusalReason, describe_refusals},
    recent_losses::{LostPart, RecentLosses},
    selection_tracker::SelectionTracker,
    senders::PointContext,
    streams::Closing,
    tally::IngestTally,
    unselected::UnselectedSeries,
    windows::{MAX_OPEN_WINDOWS, PartitionLimits},
};
use quorate_documents::{
    genesis::Parameters,
    observation::{IncompleteSeries, PendingSeries, SeriesKey, SeriesSummary, WindowSummary},
    rules::Rules,
};
use quorate_knowledge::{
    fold::MAX_REPORT_BODY_BYTES,
    windows::selection::{SeriesSelection, is_heartbeat},
};
use quorate_types::{Digest, Millis, SourceId, UnixMillis, WindowIndex};

/// The number of samples kept per window for each gauge or cumulative stream. The newest are kept. An engine
/// that exports every second uses a sixth of this in a 10 s window. For a monotonic stream, the newest sample
/// alone determines the whole increase.
pub const SAMPLES_PER_STREAM: usize = 64;

/// The maximum encoded size of a summary's series. The report and its signed header must fit into one
/// consensus command.
pub const MAX_SUMMARY_BYTES: usize = MAX_REPORT_BODY_BYTES - 4_096;

/// The maximum expected age of a healthy relay's newest delivery confirmation. It allows for the heartbeat
/// interval, the heartbeat timeout and request bodies in flight.
const MAX_HEARTBEAT_AGE: Millis = Millis::from_secs(2);

/// The lower limit of the stall threshold, which is normally half a window. If the process is paused for
/// longer than the threshold, it might have missed telemetry requests. A shorter pause only delays those
/// requests.
const MIN_STALL_THRESHOLD: Millis = Millis::from_secs(2);

/// How long OpenTelemetry exporters wait for a response by default.
pub(crate) const EXPORT_TIMEOUT: Millis = Millis::from_secs(10);

/// The lookback until one is set, in windows. It equals the default of the `longest_hold` setting.
const DEFAULT_LOOKBACK_WINDOWS: u64 = 9;

/// The configuration of a [`Monitor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MonitorParameters {
    pub rules: Rules,
    pub window: Millis,
    /// How far a sample's timestamp may be ahead of the monitor's clock.
    pub ahead: Millis,
    /// The maximum number of series in a summary.
    pub series_limit: usize,
    /// The number of samples kept per window for each gauge or cumulative stream.
    pub samples_per_stream: usize,
    /// The memory quotas of each source.
    pub share: PartitionLimits,
}

impl MonitorParameters {
    /// Derives the monitor's configuration from the cluster's parameters. A sender's clock may be up to two
    /// windows fast, which is also the most that the cluster's agreed time can advance in one step.
    #[must_use]
    pub const fn from_cluster_parameters(rules: Rules, parameters: &Parameters) -> Self {
        Self {
            rules,
            window: parameters.window,
            ahead: parameters.window.times(2),
            series_limit: parameters.series_limit as usize,
            samples_per_stream: SAMPLES_PER_STREAM,
            share: PartitionLimits::DEFAULT,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngestOutcome {
    /// The number of accepted points, including duplicates.
    pub accepted: u64,
    /// The number of points refused by the decoder or the monitor, by reason.
    pub rejected: RefusalCounts,
    /// The first refused point for each reason.
    pub examples: RefusalExamples,
    /// The batch's sources that recently reached a quota. The ingest endpoint sets this field even if it
    /// responds before the monitor has processed the batch.
    pub over_quota: QuotaLossesBySource,
}

impl IngestOutcome {
    /// Returns the result of decoding alone, before the monitor has ingested the batch.
    #[must_use]
    pub fn from_decoded_batch(batch: &Batch) -> Self {
        Self {
            accepted: batch.len() as u64,
            rejected: batch.refusal_counts().clone(),
            examples: batch.refusal_examples().clone(),
            over_quota: QuotaLossesBySource::new(),
        }
    }

    /// Returns whether every point was refused for an invalid metric name, source or attribute. The next
    /// request will then fail in the same way.
    #[must_use]
    pub fn has_only_naming_errors(&self) -> bool {
        let is_name = |reason: &RefusalReason| {
            matches!(reason, RefusalReason::BadName | RefusalReason::BadSource | RefusalReason::BadAttribute)
        };
        self.accepted == 0 && !self.rejected.is_empty() && self.rejected.keys().all(is_name)
    }

    /// Describes the refused points, with a count and an example per reason. Returns `None` if all points
    /// were accepted.
    #[must_use]
    pub fn describe_refused_points(&self) -> Option<String> {
        let example = |reason: &RefusalReason| self.examples.get(reason).map(|example| example.text.as_str());
        (!self.rejected.is_empty()).then(|| describe_refusals(&self.rejected, example))
    }
}

/// The summary of a closed window, which accepts no more samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowResult {
    pub window: WindowIndex,
    /// The summary of the samples received in the window.
    pub summary: WindowSummary,
    /// The sources whose samples the monitor may have missed in this window.
    pub unseen: UnseenSources,
    /// The number of series omitted from the summary, because they did not fit or because the same identity
    /// also arrived with another metric kind.
    pub left_out: usize,
}

/// The sources whose samples a monitor may have missed in a window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnseenSources {
    /// Whether samples of any source may have been missed.
    pub anything: bool,
    /// The sources with a dedicated quota whose samples may have been missed.
    pub sources: BTreeSet<SourceId>,
    /// Whether samples of the sources without a dedicated quota may have been missed.
    pub others: bool,
    /// The sources for which missing samples do not prove that nothing was sent, because some points were
    /// lost or a relay has not confirmed delivery. The samples that did arrive are valid.
    pub unheard: BTreeSet<SourceId>,
    /// Whether data might also have been lost for further sources, which no policy names and which are too
    /// many to list in `unheard`. Missing samples then do not prove that such a source sent nothing.
    pub unheard_others: bool,
    /// The digest of the selection (the set of series to report) that filtered the window, if any. Other
    /// series were ignored.
    pub selection: Option<Digest>,
}

impl UnseenSources {
    /// Returns a value meaning that samples of any source may have been missed.
    #[must_use]
    pub fn all_sources() -> Self {
        Self { anything: true, ..Self::default() }
    }

    /// Returns whether no samples of the selected series were missed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self { selection: self.selection, ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("window {window} is already closed; the oldest open window is {oldest_open}")]
pub struct AlreadyClosed {
    pub window: WindowIndex,
    pub oldest_open: WindowIndex,
}

/// Describes how far a late or future timestamp is from the replica's clock. Returns an empty string for
/// other reasons.
fn describe_clock_offset(time: UnixMillis, reason: RefusalReason, now: UnixMillis) -> String {
    let seconds = |span: Millis| span.as_millis().div_ceil(1_000);
    if reason == RefusalReason::Late {
        format!("; by this replica's clock it is {} s old", seconds(now.since(time)))
    } else if reason == RefusalReason::Future {
        format!("; by this replica's clock it is {} s in the future", seconds(time.since(now)))
    } else {
        String::new()
    }
}

/// Groups one replica's samples into series and windows, and summarizes each window.
#[derive(Clone, Debug)]
pub struct Monitor {
    parameters: MonitorParameters,
    oldest_open: WindowIndex,
    /// The time of the last call to [`Self::record_process_running`].
    running_at: Option<UnixMillis>,
    /// The dedicated partitions (separate state and quotas), one for each source that a policy or token
    /// names.
    dedicated: BTreeMap<SourceId, SourcePartition>,
    /// The partition (state and quotas) that is shared by all sources that no policy or token names.
    others: SourcePartition,
    /// The sources that policies name. Their series have priority in a report.
    priority_sources: BTreeSet<SourceId>,
    tally: IngestTally,
    selecting: SelectionTracker,
    alive: ActiveSources,
    quotas: Quotas,
    coverage: CoverageTracker,
    /// How long a value lasts without a newer sample (since rules 4).
    lookback: Millis,
    recent_losses: RecentLosses,
    rounds: ExportTracker,
    /// The series whose reported values will be marked as lower bounds, not exact values, in the next window
    /// that closes.
    lower_bounds: Vec<SeriesKey>,
    catalog: Catalog,
}

impl Monitor {
    /// Creates a monitor that starts listening at `started_at`.
    ///
    /// # Panics
    /// Panics if the window length is zero. Parameters are validated before they reach a monitor.
    #[must_use]
    pub const fn new(parameters: MonitorParameters, started_at: UnixMillis) -> Self {
        Self {
            parameters,
            oldest_open: WindowIndex::from_time(started_at, parameters.window),
            running_at: None,
            dedicated: BTreeMap::new(),
            others: SourcePartition::new_shared(parameters.rules, parameters.share, started_at),
            priority_sources: BTreeSet::new(),
            tally: IngestTally::new(),
            selecting: SelectionTracker::new(),
            alive: ActiveSources::new(),
            quotas: Quotas::new(),
            coverage: CoverageTracker::new(parameters.rules, parameters.window, started_at),
            lookback: parameters.window.times(DEFAULT_LOOKBACK_WINDOWS),
            recent_losses: RecentLosses::new(started_at),
            rounds: ExportTracker::new(started_at),
            lower_bounds: Vec::new(),
            catalog: Catalog::new(),
        }
    }

    /// Lowers each source's series quota, so that a short simulation can exceed it. Call it before any source
    /// gets a dedicated partition.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_series_quota(mut self, series: usize) -> Self {
        self.others.set_series_quota(series);
        self
    }

    /// Sets the sources that the current policies name. Each gets a dedicated partition, and its series have
    /// priority in reports. Under rules 1, all sources have equal priority.
    pub fn set_named_sources(&mut self, sources: BTreeSet<SourceId>) {
        for source in &sources {
            self.reserve_partition(source);
        }
        if self.parameters.rules.reports_put_named_sources_first() {
            self.priority_sources = sources;
        }
    }

    /// Sets which series the reports include. Before the first call, reports include all series. Under rules
    /// 1, they always include all series.
    pub fn set_selection(&mut self, selection: Arc<SeriesSelection>) {
        if self.parameters.rules.reports_carry_a_selection() && self.selecting.set_current(selection) {
            self.dedicated
                .values_mut()
                .chain([&mut self.others])
                .for_each(|share| share.unselected.invalidate());
        }
    }

    /// Sets how long a value lasts without a newer sample: the cluster's `longest_hold`. Only rules 4 use it.
    pub fn set_lookback(&mut self, lookback: Millis) {
        // Values that would still last may already have been dropped.
        if lookback > self.lookback {
            let now = self.oldest_open.start(self.parameters.window);
            self.recent_losses.record_scope(&LossScope::All, |_| true, now.minus(self.lookback));
        }
        self.lookback = lookback;
    }

    /// Records that series may arrive under other names from `now` on. The values under their old names then become
    /// doubtful, so that a sum does not count both.
    pub fn record_renamed_series(&mut self, now: UnixMillis) {
        self.recent_losses.record_scope(&LossScope::All, |_| true, now);
    }

    /// Creates a dedicated partition (separate state and quotas) for a source. The source's name must come
    /// from trusted configuration, not from a client. Returns whether the partition is new.
    pub fn reserve_partition(&mut self, source: &SourceId) -> bool {
        let is_new = !self.dedicated.contains_key(source);
        if is_new {
            let share = self.others.split(self.parameters.share, source);
            self.dedicated.insert(source.clone(), share);
            self.coverage.inherit_shared_losses(source);
            self.recent_losses.inherit_shared_losses(source);
        }
        is_new
    }

    /// Adds the points of a batch to their windows. A refused point does not affect the others. A data point
    /// with several parts, such as a summary with its quantiles, is counted as accepted only if all of its
    /// parts are.
    pub fn ingest(&mut self, batch: &Batch, now: UnixMillis) -> IngestOutcome {
        let mut ingested = IngestOutcome { accepted: 0, ..IngestOutcome::from_decoded_batch(batch) };
        for (source, refused) in batch.refused_by_source() {
            for (reason, points) in refused {
                self.count_refused(source.as_ref(), *reason, *points);
            }
        }
        self.record_refused_metrics(batch, now);
        let mut points = batch.points_in_context().peekable();
        // Most requests contain a single source, so look it up only once.
        let (mut source, mut accepted) = ("", 0);
        while let Some((point, context)) = points.next() {
            if !point.has_source(source) {
                self.count_accepted(source, std::mem::take(&mut accepted));
                source = point.source();
            }
            let mut taken = self.ingest_point((&point, context), source, now);
            while let Some((part, context)) = points.next_if(|(next, _)| next.continues) {
                taken = taken.and(self.ingest_point((&part, context), source, now));
            }
            match taken {
                Ok(()) => {
                    ingested.accepted += 1;
                    accepted += 1;
                }
                Err(reason) => {
                    // Flush the count first, because a source gets its own counters only once one of its
                    // points is accepted.
                    self.count_accepted(source, std::mem::take(&mut accepted));
                    *ingested.rejected.entry(reason).or_default() += 1;
                    let key = point.series_key();
                    self.record_refused_point(&key, point.sample.time.to_millis(), reason, now);
                    let SeriesKey { source, name, .. } = key;
                    self.count_refused(Some(&source), reason, 1);
                    ingested.examples.entry(reason).or_insert_with(|| {
                        let off = describe_clock_offset(point.sample.time.to_millis(), reason, now);
                        let text = reason.format_example(&name, source.as_str()) + &off;
                        RefusalExample { source: Some(source), text }
                    });
                }
            }
        }
        self.count_accepted(source, accepted);
        for (point, bounds) in batch.bounds() {
            self.catalog.set_bounds(point.source(), point.name(), bounds);
        }
        for (reason, RefusalExample { source, text }) in &ingested.examples {
            self.tally.record_example(source.as_ref(), *reason, text);
        }
        ingested
    }

    /// Records the points that the decoder refused. Their timestamps are unknown, so the loss is recorded in
    /// the window in which they arrived.
    fn record_refused_metrics(&mut self, batch: &Batch, now: UnixMillis) {
        for (source, metrics) in &batch.lost {
            for (name, reason) in metrics {
                let is_read = name == ANY_METRIC || self.selecting.is_metric_selected(source, name);
                if name != ANY_METRIC {
                    self.catalog.add_refusal(
                        source,
                        name,
                        *reason,
                        is_read && self.dedicated.contains_key(source),
                    );
                }
                if let Some(loss) = LossCause::from_refusal(*reason).filter(|_| is_read) {
                    let part = if name == ANY_METRIC { LostPart::Source } else { LostPart::Metric(name) };
                    self.record_lost_point(source, part, loss, (now.minus(self.parameters.window), now));
                }
            }
        }
    }

    /// Records a point that the monitor refused. If the point's window is not open, the loss is recorded in
    /// the window in which it arrived.
    fn record_refused_point(
        &mut self,
        key: &SeriesKey,
        time: UnixMillis,
        reason: RefusalReason,
        now: UnixMillis,
    ) {
        let is_read = self.selecting.is_read_by_selector(key);
        self.catalog.add_refusal(
            &key.source,
            &key.name,
            reason,
            is_read && self.dedicated.contains_key(&key.source),
        );

        if let Some(loss) = LossCause::from_refusal(reason).filter(|_| is_read) {
            let is_open = !matches!(loss, LossCause::Late | LossCause::Future);
            let period = if is_open { (time, time) } else { (now.minus(self.parameters.window), now) };
            self.record_lost_point(&key.source, LostPart::Series(key), loss, period);
        }
    }

    /// Records that a point was lost within `period`. Before rules 4, that affects its whole source.
    fn record_lost_point(
        &mut self,
        source: &SourceId,
        part: LostPart<'_>,
        loss: LossCause,
        period: (UnixMillis, UnixMillis),
    ) {
        let MonitorParameters { rules, window, .. } = self.parameters;
        let (from, to) = period;
        if !rules.tracks_senders() || matches!(part, LostPart::Source) {
            return self.record_loss(source, loss, from, to);
        }
        let has_quota = self.dedicated.contains_key(source);
        self.recent_losses.record(
            source,
            has_quota,
            part,
            WindowIndex::from_time(to, window).end_time(window),
        );
        self.coverage.record_part(source, has_quota, loss, period);
    }

    fn count_accepted(&mut self, source: &str, points: u64) {
        if points > 0 {
            let has_series =
                self.dedicated.get(source).unwrap_or(&self.others).source_series_count(source) > 0;
            self.tally.count_accepted(source, has_series, points);
        }
    }

    fn count_refused(&mut self, source: Option<&SourceId>, reason: RefusalReason, points: u64) {
        // A source that a policy or token names gets its own counters even if none of its points is accepted.
        if let Some(named) = source.filter(|source| self.dedicated.contains_key(*source)) {
            self.tally.track_source(named);
        }
        self.tally.count_refused(source, reason, points);
        let is_reported = |source: &&SourceId| {
            self.tally.by_source.contains_key(*source) || self.quotas.has_capacity_for(source)
        };
        let Some(source) = source.filter(is_reported) else { return };
        if reason == RefusalReason::TooManySeries {
            self.quotas.losses_mut(source).too_many_series += points;
        } else if matches!(reason, RefusalReason::TooManySamples | RefusalReason::TooManySources) {
            self.quotas.losses_mut(source).without_room += points;
        }
    }

    fn ingest_point(
        &mut self,
        (point, context): (&BatchPoint<'_>, PointContext),
        source: &str,
        now: UnixMillis,
    ) -> Result<(), RefusalReason> {
        let time = point.sample.time.to_millis();
        let tracks_senders = self.parameters.rules.tracks_senders();
        let is_end = point.sample.measure == SampleValue::Ended;
        let window = WindowIndex::from_time(time, self.parameters.window);
        // Prometheus dates an end marker back to the scrape that did not happen.
        if window < self.oldest_open && !(is_end && tracks_senders) {
            return Err(RefusalReason::Late);
        }
        let window = window.max(self.oldest_open);
        if time > self.latest_accepted_timestamp(now) {
            return Err(RefusalReason::Future);
        }
        if window.index() - self.oldest_open.index() >= MAX_OPEN_WINDOWS {
            return Err(RefusalReason::NotOpenYet);
        }
        let (has_quota, share) =
            self.dedicated.get_mut(source).map_or((false, &mut self.others), |own| (true, own));
        if tracks_senders && !is_end {
            share.record_export(context, point.sample.time, self.parameters.window);
        }
        let catalog = |key: &SeriesKey, is_read: bool| {
            self.catalog.add_series(&key.source, &key.name, point.sample.kind, is_read && has_quota);
            if is_heartbeat(key)
                || !matches!(point.sample.measure, SampleValue::Growth(Temporality::Delta, _))
            {
                self.catalog.mark_periodic(&key.source, &key.name);
            }
        };
        let taken = share.add_point(
            (point, context),
            source,
            window,
            self.parameters.samples_per_stream,
            &mut self.selecting,
            catalog,
        );
        if taken.is_ok() && self.selecting.has_selection() {
            self.alive.record(window, source, || has_quota);
        }
        taken
    }

    /// Returns the latest sample timestamp that is accepted at `now`.
    #[must_use]
    pub const fn latest_accepted_timestamp(&self, now: UnixMillis) -> UnixMillis {
        now.plus(self.parameters.ahead)
    }

    /// Records that samples of a source may have been lost in every window that overlaps the range from
    /// `from` to `to`.
    pub fn record_loss(&mut self, source: &SourceId, loss: LossCause, from: UnixMillis, to: UnixMillis) {
        let scope = self.coverage.scope_of(source, self.dedicated.contains_key(source));
        self.coverage.record(scope, loss, from, to);
    }

    /// Records that a source's samples were lost from requests that arrived between `from` and `to`, for use
    /// when the samples' timestamps are unknown.
    ///
    /// A sample is older than its request, so the loss is also recorded in the previous window if that window
    /// is still open.
    pub fn record_undated_loss(
        &mut self,
        source: &SourceId,
        loss: LossCause,
        from: UnixMillis,
        to: UnixMillis,
    ) {
        self.record_loss(source, loss, from.minus(self.parameters.window), to);
    }

    /// Records that the process is running. Call it at least once a second, and before closing a window.
    ///
    /// A suspended process does not receive requests, and senders may have timed out in the meantime.
    pub fn record_process_running(&mut self, now: UnixMillis) {
        let MonitorParameters { rules, window, .. } = self.parameters;
        let before = self.running_at.replace(now).unwrap_or(now);
        let is_stall = now.since(before)
            > Millis::new(window.as_millis() / 2).clamp(MIN_STALL_THRESHOLD, EXPORT_TIMEOUT);
        // Under rules 1, recording this loss would invalidate whole reports.
        if is_stall && rules.reports_name_missed_sources() {
            self.coverage.record(LossScope::All, LossCause::NotListening, before.minus(window), now);
        }
    }

    /// Returns the set of series that an open window's report will include.
    #[must_use]
    pub fn selection(&self, window: WindowIndex) -> Option<&SeriesSelection> {
        self.selecting.selection_for_window(window).map(|selection| &**selection)
    }

    /// Records a loss for each source whose relays have not confirmed delivery for a window. Also saves
    /// export intervals in `origins`, so that they survive a restart. Call it just before the window is
    /// closed.
    pub fn record_unconfirmed_deliveries(
        &mut self,
        window: WindowIndex,
        origins: &mut Origins,
        now: UnixMillis,
    ) {
        self.rounds.sync_with_origins(origins);
        let (start, close) = (window.start(self.parameters.window), window.end_time(self.parameters.window));
        // A window's samples still reach a relay during the grace period, so the relay must not have failed
        // then either. The second half of a long grace period is exempt, to allow for slow relays.
        let age = MAX_HEARTBEAT_AGE.max(Millis::new(now.since(close).as_millis() / 2));
        let until = now.minus(age).clamp(close, close.plus(self.parameters.window));
        for (source, relay) in origins.unconfirmed_sources(start, until) {
            self.record_loss(&source, LossCause::RelayUnconfirmed, start, start);
            if !origins.relay_seen_since(&source, &relay, until) {
                self.coverage.record_unresponsive_relay(source, relay);
            }
        }
    }

    /// Records that samples of any source with timestamps from `from` to `to` may have been lost to overload.
    pub fn record_overload(&mut self, from: UnixMillis, to: UnixMillis) {
        self.coverage.record(LossScope::All, LossCause::Overloaded, from, to);
    }

    /// Records that samples of one source may have been lost to overload. If the source has no dedicated
    /// partition and too many sources already have recorded losses, the loss applies to all sources without
    /// one.
    pub fn record_source_overload(&mut self, source: &SourceId, from: UnixMillis, to: UnixMillis) {
        self.record_loss(source, LossCause::Overloaded, from, to);
    }

    /// Records that samples of the sources without a dedicated partition may have been lost to overload.
    pub fn record_shared_partition_overload(&mut self, from: UnixMillis, to: UnixMillis) {
        self.coverage.record(LossScope::Others, LossCause::Overloaded, from, to);
    }

    /// Closes a window and any earlier open windows, and returns the window's summary.
    ///
    /// # Errors
    /// Returns [`AlreadyClosed`] if the window is already closed or ended before the monitor started.
    pub fn close(&mut self, window: WindowIndex) -> Result<WindowResult, AlreadyClosed> {
        let mut kinds = self.close_partitions(window)?;
        let selection = self.selecting.close(window);
        let (mut heartbeats, mut awaited) = (SortedSummaries::new(), SummariesByKind::new());
        let lower_bounds = std::mem::take(&mut self.lower_bounds);
        if let Some(selection) = &selection {
            // A series that only another window selects has incomplete samples here, and they differ between
            // replicas.
            kinds.retain(|((key, _), _)| selection.includes_series(key));
            let is_unread = |key: &SeriesKey| is_heartbeat(key) && !selection.is_read_by_selector(key);
            let unread = kinds.extract_if(.., |((key, _), _)| is_unread(key));
            heartbeats.extend(unread.filter(|(_, summary)| !summary.is_awaiting_sample()));
        }
        let mut incomplete = None;
        if self.parameters.rules.tracks_senders() {
            drop_replaced_series(&mut kinds);
            self.catalog.record_export_intervals(&kinds, self.parameters.window);
            incomplete = self.recent_losses.to_list(lower_bounds);
        } else if let Some(selection) = &selection {
            awaited = self.awaited_series(window, selection, lower_bounds);
        }
        if self.selecting.take_cleanup_flag() {
            for share in self.dedicated.values_mut().chain([&mut self.others]) {
                share.drop_unselected_series(&mut self.selecting);
            }
        }
        let (summary, left_out) = self.summarize(window, kinds, awaited, heartbeats, incomplete);
        let unseen = self.coverage.close(window, |source| self.dedicated.contains_key(source));
        self.rounds.record_data_losses(&unseen, window, self.parameters.window);
        self.update_source_statistics(window, &unseen);
        let selection = selection.map(|selection| selection.digest());
        Ok(WindowResult { window, summary, unseen: UnseenSources { selection, ..unseen }, left_out })
    }

    /// Returns the series that are active but did not export in this window, under rules 3.
    fn awaited_series(
        &mut self,
        window: WindowIndex,
        selection: &Arc<SeriesSelection>,
        lower_bounds: Vec<SeriesKey>,
    ) -> SummariesByKind {
        self.rounds.record_series_selection(selection, window, self.parameters.window);
        let entries = self.dedicated.values().chain([&self.others]).flat_map(SourcePartition::entries);
        let mut awaited = self.rounds.awaited_series(
            entries,
            |source| self.dedicated.contains_key(source),
            |name| selection.selects_metric_from_any_source(name),
            window,
            self.parameters.window,
        );
        awaited.retain(|(key, _), summary| {
            let is_metric = *summary == SeriesSummary::Awaited(PendingSeries::Unseen);
            if is_metric {
                selection.selects_metric(&key.source, &key.name)
            } else {
                selection.is_read_by_selector(key)
            }
        });
        awaited.extend(
            lower_bounds.into_iter().filter(|key| selection.is_read_by_selector(key)).map(lower_bound_entry),
        );
        awaited
    }

    /// Marks the value of a series as a lower bound in the next window that closes. Rules 1 and 2 cannot
    /// report lower bounds.
    pub fn mark_as_lower_bound(&mut self, series: SeriesKey) {
        self.lower_bounds.push(series);
    }

    /// Builds a report's body. Returns it with the number of series that were left out.
    fn summarize(
        &mut self,
        window: WindowIndex,
        named: SortedSummaries,
        awaited: SummariesByKind,
        heartbeats: SortedSummaries,
        incomplete: Option<IncompleteSeries>,
    ) -> (WindowSummary, usize) {
        let (rules, start) = (self.parameters.rules, window.start(self.parameters.window));
        let second_kinds = count_kind_conflicts(&named);
        let capacity = ReportCapacity { series: self.parameters.series_limit, bytes: MAX_SUMMARY_BYTES };
        let list =
            incomplete.map(|list| (IncompleteSeries::key(), SeriesSummary::Incomplete(Box::new(list))));
        let mut reserved = WindowSummary { series: list.into_iter().collect() };
        let for_series =
            if reserved.series.is_empty() { capacity } else { capacity.remaining_after(&reserved) };
        let (mut summary, left_out) = self.fill_report(named, &awaited, for_series);
        summary.series.extend(reserved.series.pop_first());
        if !awaited.is_empty() {
            self.add_series_awaiting_export(&mut summary, awaited, capacity, start);
        }
        // Heartbeats that no policy reads use only the remaining capacity. Omitting them is not a loss.
        if !heartbeats.is_empty() {
            let (mut heartbeats, _) =
                capacity.remaining_after(&summary).allocate(heartbeats, &self.priority_sources, rules);
            summary.series.append(&mut heartbeats.series);
        }
        self.alive.close(window, &mut summary, capacity);
        self.tally.record_omitted(&left_out);
        for (source, series) in &left_out {
            let without_space = series - second_kinds.get(source).unwrap_or(&0);
            self.quotas.losses_mut(source).left_out = without_space as u64;
            let loss = if without_space > 0 { LossCause::ReportFull } else { LossCause::TwoTypes };
            self.record_loss(source, loss, start, start);
        }
        (summary, left_out.values().sum())
    }

    /// Adds the series that have samples to a report. If one source has more series than fit, it cannot use
    /// the capacity that other sources need to list their active series that did not export in this window.
    fn fill_report(
        &self,
        named: SortedSummaries,
        awaited: &SummariesByKind,
        capacity: ReportCapacity,
    ) -> (WindowSummary, BTreeMap<SourceId, usize>) {
        let share = |kinds| capacity.allocate(kinds, &self.priority_sources, self.parameters.rules);
        let copy = (!awaited.is_empty()).then(|| named.clone());
        let (summary, left_out) = share(named);
        let Some(copy) = copy.filter(|_| !left_out.is_empty()) else { return (summary, left_out) };
        let mut all = SummariesByKind::from_iter(copy);
        let fitting = awaited
            .iter()
            .filter(|((key, _), _)| !left_out.contains_key(&key.source) && !summary.series.contains_key(key));
        all.extend(fitting.map(|(key, series)| (key.clone(), series.clone())));
        let shared = share(all.into_iter().collect());
        if shared.1.keys().eq(left_out.keys()) { shared } else { (summary, left_out) }
    }

    /// Adds the series that are active but did not export in this window, using the report's remaining
    /// capacity. A source whose series do not fit gets one entry per metric instead.
    fn add_series_awaiting_export(
        &mut self,
        summary: &mut WindowSummary,
        mut awaited: SummariesByKind,
        capacity: ReportCapacity,
        start: UnixMillis,
    ) {
        awaited.retain(|(key, _), _| !summary.series.contains_key(key));
        let fit = |awaited: SummariesByKind| {
            let awaited = awaited.into_iter().collect();
            capacity.remaining_after(summary).allocate(awaited, &self.priority_sources, self.parameters.rules)
        };
        let (mut fitting, mut left_out) = fit(awaited.clone());
        if !left_out.is_empty() {
            let surplus = awaited.extract_if(.., |(key, _), _| left_out.contains_key(&key.source)).collect();
            awaited.append(&mut condense_by_metric(&surplus));
            (fitting, left_out) = fit(awaited);
        }
        summary.series.append(&mut fitting.series);
        left_out.keys().for_each(|source| self.record_loss(source, LossCause::ReportFull, start, start));
    }

    fn update_source_statistics(&mut self, window: WindowIndex, unseen: &UnseenSources) {
        self.quotas.close(window.end_time(self.parameters.window));
        let is_read =
            |source: &&SourceId| self.dedicated.contains_key(*source) || self.selecting.reads_any_source();
        for source in unseen.unheard.union(&unseen.sources).filter(is_read) {
            self.tally.track_source(source);
        }
        let reached = self.quotas.sources_over_quota();
        for (source, counts) in &mut self.tally.by_source {
            counts.unselected = self
                .dedicated
                .get(source)
                .unwrap_or(&self.others)
                .unselected
                .source_series_count(source.as_str());
            counts.over_quota = reached.get(source).copied();
            counts.incomplete = self.coverage.recent_data_loss(source, window);
            counts.unheard = self.coverage.lacks_relay_confirmation(source, window);
        }
    }

    /// Like [`Self::close`], but returns each series with its metric kind, for inspecting a recording.
    ///
    /// # Errors
    /// Returns [`AlreadyClosed`] if the window is already closed or ended before the monitor started.
    pub fn close_by_kind(&mut self, window: WindowIndex) -> Result<SummariesByKind, AlreadyClosed> {
        let kinds = self.close_partitions(window)?;
        self.coverage.drop_losses_before(window.end_time(self.parameters.window));
        Ok(kinds.into_iter().collect())
    }

    fn close_partitions(&mut self, window: WindowIndex) -> Result<SortedSummaries, AlreadyClosed> {
        if window < self.oldest_open {
            return Err(AlreadyClosed { window, oldest_open: self.oldest_open });
        }
        let (mut kinds, length) = (Vec::new(), self.parameters.window);
        let (mut forgotten, mut without_baseline) = (BTreeMap::new(), BTreeSet::new());
        self.update_recent_losses(window);
        let dedicated = self.dedicated.values_mut().map(|share| (share, true));
        for (share, has_quota) in dedicated.chain([(&mut self.others, false)]) {
            let closing =
                Closing { window, length, lookback: self.lookback, losses: &self.recent_losses, has_quota };
            forgotten.extend(share.close(&closing, &mut kinds, &mut without_baseline));
        }
        for source in forgotten.keys().filter(|_| self.parameters.rules.tracks_senders()) {
            self.recent_losses.record(
                source,
                self.dedicated.contains_key(source),
                LostPart::Source,
                window.end_time(length),
            );
        }
        for source in &without_baseline {
            self.record_loss(source, LossCause::NoBaseline, window.start(length), window.start(length));
        }
        self.tally.record_evicted(&forgotten);
        forgotten.iter().for_each(|(source, streams)| self.quotas.losses_mut(source).forgotten = *streams);
        self.oldest_open = window.next();
        let (own, others) = (&self.dedicated, &self.others);
        self.tally.update_series_counts(
            |source| own.get(source).unwrap_or(others).source_series_count(source.as_str()),
            |source| own.contains_key(source),
        );
        // Each source is in one partition, which has sorted its series.
        kinds.sort_by(|((one, _), _), ((other, _), _)| one.source.cmp(&other.source));
        Ok(kinds)
    }

    /// Brings the losses of the last lookback up to the end of the window that is being closed.
    fn update_recent_losses(&mut self, window: WindowIndex) {
        let end = window.end_time(self.parameters.window);
        if self.parameters.rules.tracks_senders() {
            for scope in self.coverage.scopes_without_samples(end) {
                self.recent_losses.record_scope(scope, |source| self.dedicated.contains_key(source), end);
            }
            if let Some(selection) = self.selecting.selection_for_window(window) {
                self.recent_losses.record_selection(selection, window.start(self.parameters.window));
            }
        }
        self.recent_losses.forget_until(end.minus(self.lookback));
    }

    /// Returns the catalog of received metrics.
    #[must_use]
    pub const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the rules version that the monitor uses.
    #[must_use]
    pub const fn rules(&self) -> Rules {
        self.parameters.rules
    }

    #[must_use]
    pub const fn window_length(&self) -> Millis {
        self.parameters.window
    }

    #[must_use]
    pub const fn oldest_open_window(&self) -> WindowIndex {
        self.oldest_open
    }

    /// Returns the ingest statistics of each source. The series counts are as of the newest closed window.
    #[must_use]
    pub const fn counts_by_source(&self) -> &IngestTally {
        &self.tally
    }

    /// Returns the sources that recently reached a quota.
    #[must_use]
    pub fn sources_over_quota(&self) -> QuotaLossesBySource {
        self.quotas.sources_over_quota()
    }

    /// Returns the series received in the last hour that no policy or target selects.
    pub fn unselected_series(&self) -> impl Iterator<Item = &UnselectedSeries> {
        self.partitions().flat_map(|share| share.unselected.iter())
    }

    #[must_use]
    pub fn series_count(&self) -> usize {
        self.partitions().map(SourcePartition::series_count).sum()
    }

    /// Returns the number of streams whose last value is stored.
    #[must_use]
    pub fn stream_count(&self) -> usize {
        self.partitions().map(SourcePartition::stream_count).sum()
    }

    fn partitions(&self) -> impl Iterator<Item = &SourcePartition> {
        self.dedicated.values().chain([&self.others])
    }
}

/// Drops the carried values that must not be reported: those of a series that now arrives with another kind, and those
/// of lineage, which is derived again in every window.
fn drop_replaced_series(kinds: &mut SortedSummaries) {
    kinds
        .retain(|((key, _), summary)| !summary.is_awaiting_sample() || key.source.as_str() != LINEAGE_SOURCE);
    kinds.dedup_by(|next, kept| {
        let is_same = next.0.1 != kept.0.1 && next.0.0 == kept.0.0;
        if is_same && kept.1.is_awaiting_sample() {
            std::mem::swap(next, kept);
        }
        is_same && next.1.is_awaiting_sample()
    });
}

/// Counts, per source, the series that a report omits because the same identity also has another metric kind.
/// These are not omitted for lack of capacity.
fn count_kind_conflicts(kinds: &SortedSummaries) -> BTreeMap<SourceId, usize> {
    let mut counts = BTreeMap::new();
    let keys = kinds.iter().map(|(key, _)| key);
    let pairs = keys.clone().zip(keys.skip(1));
    // The kinds are compared first, because that is much cheaper than comparing keys.
    for ((key, _), _) in pairs.filter(|((key, kind), (next, next_kind))| kind != next_kind && key == next) {
        *counts.entry(key.source.clone()).or_default() += 1;
    }
    counts
}
