//! The [`Monitor`], which ingests samples and produces window summaries. It owns one replica's series,
//! streams and open windows. It does not read a clock or send anything.
//!
//! Invariant: windows close in order, and the same accepted samples give a byte-identical summary in any
//! order and batching.

mod before_rules_4;
mod closing;
mod points;
mod results;
mod resuming;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use self::results::{AlreadyClosed, IngestOutcome, UnseenSources, WindowResult};
use self::resuming::Unreported;
use crate::{
    PolicyReads,
    before_rules_4::awaited::ExportTracker,
    catalog::Catalog,
    coverage::{CoverageTracker, LossScope},
    crashes::Crashes,
    liveness::ActiveSources,
    loss::LossCause,
    origins::Origins,
    overflow::Overflows,
    partition::SourcePartition,
    quota::{QuotaLossesBySource, Quotas},
    recent_losses::RecentLosses,
    selection_tracker::SelectionTracker,
    tally::IngestTally,
    unselected::UnselectedSeries,
    windows::PartitionLimits,
};
use quorate_documents::{genesis::Parameters, observation::SeriesKey, rules::Rules};
use quorate_knowledge::{fold::MAX_REPORT_BODY_BYTES, windows::selection::SeriesSelection};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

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
    active_sources: ActiveSources,
    quotas: Quotas,
    coverage: CoverageTracker,
    /// How long a value lasts without a newer sample (since rules 4).
    lookback: Millis,
    recent_losses: RecentLosses,
    overflows: Overflows,
    export_tracker: ExportTracker,
    /// The series whose reported values will be marked as lower bounds, not exact values, in the next window
    /// that closes.
    lower_bounds: Vec<SeriesKey>,
    catalog: Catalog,
    unreported: Option<Unreported>,
    /// It is `None` until it is set, and a crashed sender then affects its whole source, and no sum is widened.
    policy_reads: Option<Arc<PolicyReads>>,
    crashes: Crashes,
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
            active_sources: ActiveSources::new(),
            quotas: Quotas::new(),
            coverage: CoverageTracker::new(parameters.rules, parameters.window, started_at),
            lookback: parameters.window.times(DEFAULT_LOOKBACK_WINDOWS),
            recent_losses: RecentLosses::new(started_at),
            overflows: Overflows::new(),
            export_tracker: ExportTracker::new(started_at),
            lower_bounds: Vec::new(),
            catalog: Catalog::new(),
            unreported: None,
            policy_reads: None,
            crashes: Crashes::new(),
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
            for partition in self.dedicated.values_mut().chain([&mut self.others]) {
                partition.unselected.invalidate();
            }
        }
    }

    /// Sets what the policies do with their series.
    #[doc(hidden)]
    pub fn set_policy_reads(&mut self, reads: Arc<PolicyReads>) {
        self.policy_reads = Some(reads);
    }

    /// Sets how long a value lasts without a newer sample: the cluster's `longest_hold`. Only rules 4 use it.
    pub fn set_lookback(&mut self, lookback: Millis) {
        // Values that the longer lookback would still cover may already have been dropped, which is a loss.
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
            let partition = self.others.split(self.parameters.share, source);
            self.dedicated.insert(source.clone(), partition);
            self.coverage.inherit_shared_losses(source);
            self.recent_losses.inherit_shared_losses(source);
        }
        is_new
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
    /// A long time since the previous call means that the process stalled. Senders may have timed out in the
    /// meantime, so from rules 2 on a stall is recorded as a loss of samples from all sources.
    pub fn record_process_running(&mut self, now: UnixMillis) {
        let MonitorParameters { rules, window, .. } = self.parameters;
        let previous_call = self.running_at.replace(now).unwrap_or(now);
        // A stall lasts over half a window, but senders give up after `EXPORT_TIMEOUT` whatever the window.
        let threshold = Millis::new(window.as_millis() / 2).clamp(MIN_STALL_THRESHOLD, EXPORT_TIMEOUT);
        let is_stall = now.since(previous_call) > threshold;
        // Rules 1 ignore stalls, because any loss would invalidate their whole report.
        let rules_record_stalls = rules.reports_name_missed_sources();
        if is_stall && rules_record_stalls {
            // A request that timed out may have carried samples from before the stall.
            let lost_from = previous_call.minus(window);
            self.coverage.record(LossScope::All, LossCause::NotListening, lost_from, now);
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
        self.export_tracker.sync_with_origins(origins);
        let start = window.start(self.parameters.window);
        let window_end = window.end_time(self.parameters.window);
        // A sample from the end of a window may reach the relay only after `window_end`. So the relay must
        // also confirm delivery for the time since then, up to one further window.
        //
        // The most recent part of that time is exempt, because its heartbeat may not have arrived yet. That
        // part is `MAX_HEARTBEAT_AGE`, or half of the time since `window_end` if that is longer.
        let allowed_lag = MAX_HEARTBEAT_AGE.max(Millis::new(now.since(window_end).as_millis() / 2));
        let required_until =
            now.minus(allowed_lag).clamp(window_end, window_end.plus(self.parameters.window));
        for (source, relay) in origins.unconfirmed_sources(start, required_until) {
            self.record_loss(&source, LossCause::RelayUnconfirmed, start, start);
            // The status names a relay only if it is silent, not if it merely lags.
            if !origins.relay_seen_since(&source, &relay, required_until) {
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

    /// Marks the value of a series as a lower bound in the next window that closes. Rules 1 and 2 cannot
    /// report lower bounds.
    pub fn mark_as_lower_bound(&mut self, series: SeriesKey) {
        self.lower_bounds.push(series);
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
        self.partitions().flat_map(|partition| partition.unselected.iter())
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
