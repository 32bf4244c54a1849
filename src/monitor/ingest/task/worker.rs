//! The loop of the task that owns the monitor. It applies policy updates and recorded losses before each request.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError, atomic::Ordering::Relaxed},
};
use tokio::sync::{mpsc, watch};

use super::{counters::MonitorCounters, queue::MonitorRequest, warnings::SourceLogState};
use crate::{
    dropped::{AffectedSources, DroppedSamples},
    lineage::{self, SharedLineageState},
    origins::SharedOrigins,
    permits::AllowedSources,
    telemetry_log::{Event, TelemetryLog},
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{AlreadyClosed, LossCause, Monitor, PolicyReads, WindowResult};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

/// The interval at which an idle monitor records that the process is still running.
const LIVENESS_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

/// The state of the task that owns the monitor. Its `watch` receivers carry the settings that handles change.
#[derive(Debug)]
pub(crate) struct MonitorTask {
    pub(super) monitor: Monitor,
    pub(super) clock: fn() -> UnixMillis,
    pub(super) messages: mpsc::Receiver<MonitorRequest>,
    pub(super) counters: Arc<MonitorCounters>,
    pub(super) dropped: Arc<DroppedSamples>,
    pub(super) origins: SharedOrigins,
    pub(super) lineage: SharedLineageState,
    pub(super) named_sources: watch::Receiver<BTreeSet<SourceId>>,
    pub(super) selection: watch::Receiver<Option<Arc<SeriesSelection>>>,
    pub(super) lookback: watch::Receiver<Millis>,
    pub(super) renamed: watch::Receiver<()>,
    pub(super) policy_reads: watch::Receiver<Option<Arc<PolicyReads>>>,
    pub(super) telemetry_log: Option<TelemetryLog>,
    /// The log rate limits for each source. The key `None` covers all sources that are not tracked
    /// individually because they have no series.
    pub(super) log_state: BTreeMap<Option<SourceId>, SourceLogState>,
}

impl MonitorTask {
    /// Processes batches and close requests until all handles are dropped.
    pub(crate) async fn run(mut self) {
        let mut ticks = tokio::time::interval(LIVENESS_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
            message = self.messages.recv() => message,
            // Regular ticks let the monitor detect that the process was suspended.
            _ = ticks.tick() => {
                self.monitor.record_process_running((self.clock)());
                continue;
            }
            };
            self.monitor.record_process_running((self.clock)());
            let Some(message) = message else { return };
            self.apply_policy_updates();
            self.apply_recorded_losses();
            // Send errors are ignored, because the requester may have stopped waiting.
            match message {
                MonitorRequest::Ingest { batch, client, held, logged, reply } => {
                    // Sources listed in a token cannot be forged, so each gets a reserved quota.
                    if let Some(AllowedSources(sources)) = &client {
                        for source in sources.iter() {
                            self.reserve_quota(source);
                        }
                    }
                    let now = (self.clock)();
                    if let Some((request, body)) = logged.map(|logged| *logged) {
                        self.log_event(Event::Request(request), body, now);
                    }
                    let ingested = self.monitor.ingest(&batch, now);
                    // Free the batch's memory and its queue permits before replying.
                    drop((batch, held));
                    self.counters.record(&ingested);
                    let _ = reply.send(ingested);
                }
                MonitorRequest::Close { window, reply } => {
                    let closed = self.close(window);
                    self.publish_statistics();
                    let _ = reply.send(closed);
                }
            }
        }
    }

    /// Closes a window, after adding its lineage gauges and the losses of unconfirmed relays.
    fn close(&mut self, window: WindowIndex) -> Result<WindowResult, AlreadyClosed> {
        self.origins.with_locked_origins(|origins| {
            self.monitor.record_unconfirmed_deliveries(window, origins, (self.clock)());
        });
        let is_partial = self.lineage.add_gauges_to_window(&mut self.monitor, window, &self.origins);
        // Mark lineage as incomplete only if a policy names it, because the mark also affects every policy
        // that names no source.
        if is_partial && self.named_sources.borrow().contains(&lineage::lineage_source_id()) {
            let start = window.start(self.monitor.window_length());
            self.monitor.record_loss(&lineage::lineage_source_id(), LossCause::MissingEvents, start, start);
        }
        self.counters.awaits_senders.store(self.monitor.awaits_senders(), Relaxed);
        let closed = self.monitor.close(window)?;
        self.log_closed_window(&closed);
        Ok(closed)
    }

    /// Passes the settings that handles have changed since the last call to the monitor.
    pub(super) fn apply_policy_updates(&mut self) {
        // `has_changed` only fails when all handles are dropped, which also closes the message channel.
        if self.named_sources.has_changed().unwrap_or(false) {
            let sources = self.named_sources.borrow_and_update().clone();
            for source in &sources {
                self.reserve_quota(source);
                self.origins.with_locked_origins(|origins| origins.register_named_source(source));
            }
            self.monitor.set_named_sources(sources);
        }
        if self.lookback.has_changed().unwrap_or(false) {
            self.monitor.set_lookback(*self.lookback.borrow_and_update());
        }
        if self.renamed.has_changed().unwrap_or(false) {
            self.renamed.mark_unchanged();
            self.monitor.record_renamed_series((self.clock)());
        }
        if self.policy_reads.has_changed().unwrap_or(false)
            && let Some(reads) = self.policy_reads.borrow_and_update().clone()
        {
            self.monitor.set_policy_reads(reads);
        }
        if self.selection.has_changed().unwrap_or(false) {
            let selection = self.selection.borrow_and_update().clone();
            if let Some(selection) = selection {
                self.monitor.set_selection(selection);
            }
        }
    }

    fn reserve_quota(&mut self, source: &SourceId) {
        if self.monitor.reserve_partition(source) {
            self.dropped.track_separately(source.clone());
        }
    }

    /// Passes the losses that the ingest endpoint has recorded since the last call to the monitor.
    fn apply_recorded_losses(&mut self) {
        for ((source, loss), (from, to)) in self.dropped.take_undecoded_losses() {
            self.monitor.record_undated_loss(&source, loss, from, to);
        }
        let latest_accepted = self.monitor.latest_accepted_timestamp((self.clock)());
        for (affected, (from, to)) in self.dropped.take() {
            // These timestamps are unvalidated. A client with a broken clock must not mark all future windows
            // as incomplete.
            if from > latest_accepted {
                continue;
            }
            let to = to.min(latest_accepted);
            match affected {
                AffectedSources::AnySource => self.monitor.record_overload(from, to),
                AffectedSources::Source(source) => {
                    self.reserve_quota(&source);
                    self.monitor.record_source_overload(&source, from, to);
                }
                AffectedSources::UnreservedSources => self.monitor.record_shared_partition_overload(from, to),
            }
        }
    }

    /// Copies the monitor's statistics to the shared counters, and logs each source's warnings.
    fn publish_statistics(&mut self) {
        self.counters.series.store(self.monitor.series_count() as u64, Relaxed);
        self.counters.streams.store(self.monitor.stream_count() as u64, Relaxed);
        let tally = self.monitor.counts_by_source().clone();
        // The catalog can be large, so it is copied only if it has changed.
        if self.counters.catalog().version() != self.monitor.catalog().version() {
            *self.counters.catalog.lock().unwrap_or_else(PoisonError::into_inner) =
                Arc::new(self.monitor.catalog().clone());
        }
        let now = (self.clock)();
        // Forget the rate limits of sources that have gone. The key `None` covers all without own counters.
        self.log_state
            .retain(|source, _| source.as_ref().is_none_or(|source| tally.by_source.contains_key(source)));
        for (source, counts) in &tally.by_source {
            let log_state = self.log_state.entry(Some(source.clone())).or_default();
            log_state.log_warnings(source.as_str(), counts, now);
        }
        self.log_state.entry(None).or_default().log_warnings("sources without series", &tally.others, now);
        *self.counters.sources.lock().unwrap_or_else(PoisonError::into_inner) = tally;
        *self.counters.over_quota.lock().unwrap_or_else(PoisonError::into_inner) =
            Arc::new(self.monitor.sources_over_quota());
        let unselected = Arc::new(self.monitor.unselected_series().cloned().collect());
        *self.counters.unselected.lock().unwrap_or_else(PoisonError::into_inner) = unselected;
    }
}
