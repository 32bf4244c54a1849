//! The task that owns the [`Monitor`], and the handle used to reach it.
//!
//! Batches and close requests share one bounded FIFO queue. The task applies no ingest rules itself. It logs
//! each source's rejected points at most once a minute.
//!
//! Invariant: a window closes only after all batches queued before the close request have been processed.

mod history;

use axum::body::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

use crate::{
    dropped::{AffectedSources, DroppedSamples},
    lineage::{self, SharedLineageState},
    origins::SharedOrigins,
    permits::{AllowedSources, PermitPool, QuotaPermit},
    relays::Heartbeat,
    remote_write::{MetricTypes, TypeHints},
    telemetry_log::{Event, LoggedRequest, TelemetryLog},
};
use quorate_documents::{genesis::Genesis, rules::Rules};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{
    AlreadyClosed, Batch, Catalog, IngestOutcome, IngestTally, LossCause, Monitor, Origins, PolicyReads,
    QuotaLossesBySource, RefusalReason, RequestOrigin, SourceCounts, UnselectedSeries, WindowResult,
};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

const LOG_TARGET: &str = "quorate::monitor::task";

/// The maximum number of batches that one tenant (the clients whose tokens permit the same sources) may have
/// queued for the monitor. At about 100 microseconds each, this is about 100 ms of work.
pub const MAX_QUEUED_BATCHES: usize = 1_024;

/// The maximum memory, in bytes, of one tenant's queued batches.
pub const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;

/// The number of queue slots reserved for requests to close a window. It exceeds the maximum number of open
/// windows.
const MAX_QUEUED_CLOSE_REQUESTS: usize = 64;

/// The minimum interval between repeated log warnings about rejected or dropped telemetry.
const LOG_INTERVAL: Millis = Millis::from_secs(60);

/// The number of relay heartbeats requested per window, subject to a minimum and a maximum interval. Several
/// heartbeats arrive between the end of a window and its report, so losing one is harmless.
const HEARTBEATS_PER_WINDOW: u64 = 20;
const MIN_HEARTBEAT_INTERVAL_MS: u64 = 20;
const MAX_HEARTBEAT_INTERVAL_MS: u64 = 500;

/// The number of bytes of queued memory that one permit represents.
const BYTES_PER_PERMIT: usize = 1_024;

#[derive(Debug)]
enum MonitorRequest {
    Ingest {
        batch: Box<Batch>,
        client: Option<AllowedSources>,
        held: [QuotaPermit; 2],
        logged: Option<Box<(LoggedRequest, Bytes)>>,
        reply: oneshot::Sender<IngestOutcome>,
    },
    Close {
        window: WindowIndex,
        reply: oneshot::Sender<Result<WindowResult, AlreadyClosed>>,
    },
}

/// The monitor's statistics since it started.
#[derive(Debug, Default)]
pub struct MonitorCounters {
    accepted: AtomicU64,
    rejected: [AtomicU64; RefusalReason::ALL.len()],
    overloaded: AtomicU64,
    series: AtomicU64,
    streams: AtomicU64,
    sources: Mutex<IngestTally>,
    over_quota: Mutex<Arc<QuotaLossesBySource>>,
    unselected: Mutex<Arc<Vec<UnselectedSeries>>>,
    catalog: Mutex<Arc<Catalog>>,
    awaits_senders: AtomicBool,
}

impl MonitorCounters {
    /// Creates counters with the given per-source counts, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn from_tally(sources: IngestTally) -> Self {
        Self { sources: Mutex::new(sources), ..Self::default() }
    }

    /// Returns the number of accepted points, including duplicates from retries.
    #[must_use]
    pub fn accepted_points(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    pub fn rejected_points(&self) -> impl Iterator<Item = (RefusalReason, u64)> {
        RefusalReason::ALL.into_iter().zip(self.rejected.iter().map(|points| points.load(Relaxed)))
    }

    /// Returns the number of batches dropped because the queue was full.
    #[must_use]
    pub fn dropped_batch_count(&self) -> u64 {
        self.overloaded.load(Relaxed)
    }

    /// Returns the number of known series, as of the newest closed window.
    #[must_use]
    pub fn series_count(&self) -> u64 {
        self.series.load(Relaxed)
    }

    /// Returns the number of tracked cumulative streams, as of the newest closed window.
    #[must_use]
    pub fn stream_count(&self) -> u64 {
        self.streams.load(Relaxed)
    }

    /// Returns the counts for each source, as of the newest closed window.
    #[must_use]
    pub fn counts_by_source(&self) -> IngestTally {
        // The tally is always replaced as a whole, so a poisoned lock is safe to use.
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the sources that recently reached a quota, as of the newest closed window.
    #[must_use]
    pub fn sources_over_quota(&self) -> Arc<QuotaLossesBySource> {
        Arc::clone(&self.over_quota.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the series that no policy or target selects, as of the newest closed window.
    #[must_use]
    pub fn unselected_series(&self) -> Arc<Vec<UnselectedSeries>> {
        Arc::clone(&self.unselected.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the catalog of received metrics, as of the newest closed window.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns whether the newest closed window lacked a sender that is known from before a restart.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_senders(&self) -> bool {
        self.awaits_senders.load(Relaxed)
    }

    fn record(&self, ingested: &IngestOutcome) {
        self.accepted.fetch_add(ingested.accepted, Relaxed);
        for (reason, points) in &ingested.rejected {
            self.rejected[*reason as usize].fetch_add(*points, Relaxed);
        }
    }
}

/// The reason why a batch could not be queued for the monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IngestError {
    /// The queue is full. The batch's windows are marked as partial.
    #[error("the replica's telemetry monitor is overloaded")]
    Overloaded,
    #[error("the replica's telemetry monitor has stopped")]
    Ended,
}

/// The reason why a window could not be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    #[error(transparent)]
    AlreadyClosed(#[from] AlreadyClosed),
    #[error("the replica's telemetry monitor has stopped")]
    Ended,
}

#[derive(Debug)]
pub struct PendingClose {
    window: WindowIndex,
    reply: oneshot::Receiver<Result<WindowResult, AlreadyClosed>>,
}

impl PendingClose {
    #[must_use]
    pub const fn window(&self) -> WindowIndex {
        self.window
    }

    /// Waits until the window is closed. This method is cancel safe.
    ///
    /// # Errors
    /// Returns [`CloseError`] if the window was already closed or the monitor has stopped.
    pub async fn wait_until_closed(&mut self) -> Result<WindowResult, CloseError> {
        Ok((&mut self.reply).await.map_err(|_| CloseError::Ended)??)
    }
}

/// A cloneable handle to the task that owns the monitor. The task exits when all handles are dropped.
#[derive(Clone, Debug)]
pub struct MonitorHandle {
    rules: Rules,
    messages: mpsc::Sender<MonitorRequest>,
    batches: PermitPool,
    memory: PermitPool,
    counters: Arc<MonitorCounters>,
    dropped: Arc<DroppedSamples>,
    pub(crate) origins: SharedOrigins,
    type_hints: watch::Sender<Arc<TypeHints>>,
    heartbeat: Millis,
    pub(crate) lineage: SharedLineageState,
    /// The sources that the active policies name.
    named_sources: watch::Sender<BTreeSet<SourceId>>,
    selection: watch::Sender<Option<Arc<SeriesSelection>>>,
    lookback: watch::Sender<Millis>,
    /// Signals that series are decoded under other names from now on.
    renamed: watch::Sender<()>,
    policy_reads: watch::Sender<Option<Arc<PolicyReads>>>,
    /// The types that clients have declared, which a replay adds to.
    pub(crate) metric_types: MetricTypes,
    start: watch::Sender<Option<history::Start>>,
    clock: fn() -> UnixMillis,
}

/// Starts the task that owns a monitor. `clock` is used to reject samples that are too far in the future.
#[must_use]
pub fn spawn(monitor: Monitor, clock: fn() -> UnixMillis) -> (MonitorHandle, JoinHandle<()>) {
    spawn_with_lineage(monitor, SharedLineageState::default(), clock)
}

/// Starts the task like [`spawn`], with existing lineage state.
#[must_use]
pub fn spawn_with_lineage(
    monitor: Monitor,
    lineage: SharedLineageState,
    clock: fn() -> UnixMillis,
) -> (MonitorHandle, JoinHandle<()>) {
    spawn_resumed(monitor, lineage, SharedOrigins::default(), clock)
}

/// Starts the task like [`spawn`], with the lineage state and source origins from an earlier monitor or
/// process.
#[must_use]
pub fn spawn_resumed(
    monitor: Monitor,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    clock: fn() -> UnixMillis,
) -> (MonitorHandle, JoinHandle<()>) {
    let (handle, task) = create_shared_task(monitor, lineage, origins, clock);
    (handle, tokio::spawn(task.run()))
}

/// Starts the task like [`spawn_resumed`], with a log of its requests. It only queues them until
/// [`MonitorHandle::replay_log`] is called.
#[doc(hidden)]
#[must_use]
pub fn spawn_with_log(
    monitor: Monitor,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    log: TelemetryLog,
    clock: fn() -> UnixMillis,
) -> MonitorHandle {
    let (handle, task) = create_shared_task(monitor, lineage, origins, clock);
    tokio::spawn(task.run_after_replay(log, &handle));
    handle
}

fn create_shared_task(
    monitor: Monitor,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    clock: fn() -> UnixMillis,
) -> (MonitorHandle, MonitorTask) {
    let (mut handle, mut task) = create_task(monitor, clock);
    handle.origins = origins.clone();
    task.origins = origins;
    lineage.set_rules(handle.rules);
    handle.lineage = lineage.clone();
    task.lineage = lineage;
    (handle, task)
}

/// Creates the monitor task and its handle, without starting the task.
pub(crate) fn create_task(monitor: Monitor, clock: fn() -> UnixMillis) -> (MonitorHandle, MonitorTask) {
    // Permits limit the number of batches, so the channel is never full when a batch is sent.
    let (sender, messages) = mpsc::channel(2 * MAX_QUEUED_BATCHES + MAX_QUEUED_CLOSE_REQUESTS);
    let handle = MonitorHandle {
        rules: monitor.rules(),
        messages: sender,
        batches: PermitPool::new(MAX_QUEUED_BATCHES),
        memory: PermitPool::new(MAX_QUEUED_BYTES / BYTES_PER_PERMIT),
        counters: Arc::default(),
        dropped: Arc::default(),
        origins: SharedOrigins::default(),
        type_hints: watch::Sender::default(),
        lineage: SharedLineageState::default(),
        heartbeat: Millis::new(
            (monitor.window_length().as_millis() / HEARTBEATS_PER_WINDOW)
                .clamp(MIN_HEARTBEAT_INTERVAL_MS, MAX_HEARTBEAT_INTERVAL_MS),
        ),
        named_sources: watch::Sender::default(),
        selection: watch::Sender::default(),
        lookback: watch::Sender::default(),
        renamed: watch::Sender::default(),
        policy_reads: watch::Sender::default(),
        metric_types: MetricTypes::default(),
        start: watch::Sender::default(),
        clock,
    };
    let task = MonitorTask {
        monitor,
        clock,
        messages,
        counters: Arc::clone(&handle.counters),
        dropped: Arc::clone(&handle.dropped),
        origins: handle.origins.clone(),
        lineage: handle.lineage.clone(),
        named_sources: handle.named_sources.subscribe(),
        selection: handle.selection.subscribe(),
        lookback: handle.lookback.subscribe(),
        renamed: handle.renamed.subscribe(),
        policy_reads: handle.policy_reads.subscribe(),
        telemetry_log: None,
        log_state: BTreeMap::new(),
    };
    (handle, task)
}

/// The interval at which an idle monitor records that the process is still running.
const LIVENESS_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct MonitorTask {
    monitor: Monitor,
    clock: fn() -> UnixMillis,
    messages: mpsc::Receiver<MonitorRequest>,
    counters: Arc<MonitorCounters>,
    dropped: Arc<DroppedSamples>,
    origins: SharedOrigins,
    lineage: SharedLineageState,
    named_sources: watch::Receiver<BTreeSet<SourceId>>,
    selection: watch::Receiver<Option<Arc<SeriesSelection>>>,
    lookback: watch::Receiver<Millis>,
    renamed: watch::Receiver<()>,
    policy_reads: watch::Receiver<Option<Arc<PolicyReads>>>,
    telemetry_log: Option<TelemetryLog>,
    /// The log rate limits for each source. The key `None` covers all sources that are not tracked
    /// individually because they have no series.
    log_state: BTreeMap<Option<SourceId>, SourceLogState>,
}

#[derive(Debug, Default)]
struct SourceLogState {
    /// The number of rejected points at the time of the last warning.
    refused_points: u64,
    refused: LogThrottle,
    /// The rate limit for warnings about series left out of a report.
    left_out: LogThrottle,
    /// The rate limit for warnings that samples may be missing.
    incomplete: LogThrottle,
}

/// A rate limiter for one log message. It stores the time of the last message, or 0 if there was none.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct LogThrottle(AtomicU64);

impl LogThrottle {
    /// Returns whether the message may be logged now. If so, it restarts the interval, and the caller must
    /// log the message.
    pub fn is_due(&self, now: UnixMillis) -> bool {
        let last = self.0.load(Relaxed);
        let has_elapsed = last == 0 || now.since(UnixMillis::new(last)) >= LOG_INTERVAL;
        // Of several concurrent callers, only one succeeds with the exchange.
        has_elapsed && self.0.compare_exchange(last, now.as_millis(), Relaxed, Relaxed).is_ok()
    }
}

impl MonitorTask {
    /// Processes batches and close requests until all handles are dropped.
    pub(crate) async fn run(mut self) {
        let mut ticks = tokio::time::interval(LIVENESS_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
            message = self.messages.recv() => message,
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

    fn apply_policy_updates(&mut self) {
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
            && let Some(counts) = self.policy_reads.borrow_and_update().clone()
        {
            self.monitor.set_policy_reads(counts);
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

    fn apply_recorded_losses(&mut self) {
        for ((source, loss), (from, to)) in self.dropped.take_undecoded_losses() {
            self.monitor.record_undated_loss(&source, loss, from, to);
        }
        let newest = self.monitor.latest_accepted_timestamp((self.clock)());
        for (affected, (from, to)) in self.dropped.take() {
            // These timestamps are unvalidated. A client with a broken clock must not mark all future windows
            // as incomplete.
            if from > newest {
                continue;
            }
            let to = to.min(newest);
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

    fn publish_statistics(&mut self) {
        self.counters.series.store(self.monitor.series_count() as u64, Relaxed);
        self.counters.streams.store(self.monitor.stream_count() as u64, Relaxed);
        let tally = self.monitor.counts_by_source().clone();
        if self.counters.catalog().version() != self.monitor.catalog().version() {
            *self.counters.catalog.lock().unwrap_or_else(PoisonError::into_inner) =
                Arc::new(self.monitor.catalog().clone());
        }
        let now = (self.clock)();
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

impl SourceLogState {
    /// Logs warnings about a source's rejected, missing or omitted telemetry, subject to the rate limits.
    fn log_warnings(&mut self, source: &str, counts: &SourceCounts, now: UnixMillis) {
        let refused = counts.refused_points();
        if refused > self.refused_points && self.refused.is_due(now) {
            self.refused_points = refused;
            tracing::warn!(
                target: LOG_TARGET,
                source,
                reasons = counts.describe_refused_points(),
                "telemetry points were rejected; counts are totals since startup"
            );
        }
        if let Some(incomplete) = &counts.incomplete
            && self.incomplete.is_due(now)
        {
            tracing::warn!(
                target: LOG_TARGET,
                source,
                cause = incomplete.cause.description_and_remedy(),
                relay = incomplete.relay,
                "samples from this source may have been lost, so policies do not treat missing data as \
                     a sign that the source has stopped sending"
            );
        }
        let left_out = counts.left_out;
        if left_out > 0 && self.left_out.is_due(now) {
            tracing::warn!(
                target: LOG_TARGET,
                source,
                left_out,
                "series were left out of a report because the report is full or a metric name has two \
                     types; policies cannot see them"
            );
        }
    }
}

impl MonitorHandle {
    /// Queues a batch and waits until the monitor has processed it.
    ///
    /// # Errors
    /// Returns [`IngestError`] if the batch cannot be queued. Its points are then not counted.
    pub async fn ingest(&self, batch: Batch) -> Result<IngestOutcome, IngestError> {
        self.enqueue_batch(batch, None)?.await.map_err(|_| IngestError::Ended)
    }

    /// Queues a batch and returns a receiver for the result. The batch is processed even if the receiver is
    /// dropped.
    ///
    /// The batch uses a separate queue quota, which other clients cannot exhaust, if its token lists sources
    /// or if all its points come from one source that a policy names.
    ///
    /// # Errors
    /// Returns [`IngestError`] if the batch cannot be queued. Its points are then not counted.
    pub fn enqueue_batch(
        &self,
        batch: Batch,
        client: Option<&AllowedSources>,
    ) -> Result<oneshot::Receiver<IngestOutcome>, IngestError> {
        self.enqueue_request(batch, client, None)
    }

    /// Like [`Self::enqueue_batch`], with the request from which the batch was decoded, for the log.
    pub(crate) fn enqueue_request(
        &self,
        batch: Batch,
        client: Option<&AllowedSources>,
        logged: Option<(LoggedRequest, Bytes)>,
    ) -> Result<oneshot::Receiver<IngestOutcome>, IngestError> {
        let named = if client.is_none() { self.sole_named_source(&batch) } else { None };
        let client = client.or(named.as_ref());
        let body_bytes = logged.as_ref().map_or(0, |(_, body)| body.len());
        let memory_permits = (batch.memory_bytes() + body_bytes).div_ceil(BYTES_PER_PERMIT);
        let permit = self.batches.quota_for(client).try_acquire(1);
        let memory = self.memory.quota_for(client).try_acquire(memory_permits);
        let (permit, memory, slot) = match (permit, memory, self.messages.try_reserve()) {
            (Some(permit), Some(memory), Ok(slot)) => (permit, memory, slot),
            (_, _, Err(mpsc::error::TrySendError::Closed(()))) => return Err(IngestError::Ended),
            (_, _, Ok(_) | Err(mpsc::error::TrySendError::Full(()))) => {
                self.counters.overloaded.fetch_add(1, Relaxed);
                self.dropped.add_batch(&batch, client, self.now());
                return Err(IngestError::Overloaded);
            }
        };
        let (reply, answer) = oneshot::channel();
        slot.send(MonitorRequest::Ingest {
            batch: Box::new(batch),
            client: client.cloned(),
            held: [permit, memory],
            logged: logged.map(Box::new),
            reply,
        });
        Ok(answer)
    }

    /// Closes a window after all previously queued batches have been processed.
    ///
    /// # Errors
    /// Returns [`CloseError`] if the window was already closed or the monitor has stopped.
    pub async fn close(&self, window: WindowIndex) -> Result<WindowResult, CloseError> {
        self.begin_close(window).await?.wait_until_closed().await
    }

    /// Queues a request to close a window without waiting for the result, because summarizing a window can be
    /// slow.
    pub async fn begin_close(&self, window: WindowIndex) -> Result<PendingClose, CloseError> {
        let (reply, answer) = oneshot::channel();
        let message = MonitorRequest::Close { window, reply };
        self.messages.send(message).await.map_err(|_| CloseError::Ended)?;
        Ok(PendingClose { window, reply: answer })
    }

    /// Sets the sources that the genesis and its policies name. Each gets a reserved quota and priority in
    /// reports. Also sets the metric types and the lookback. The change applies before any later request.
    pub fn set_sources_from_genesis(&self, genesis: &Genesis) {
        self.lookback.send_replace(genesis.parameters.longest_hold);
        let before = self.type_hints.send_replace(Arc::new(TypeHints::from_genesis(genesis)));
        if !before.ha_labels.iter().eq(&genesis.governance.ha_labels) {
            self.renamed.send_replace(());
        }
        self.set_named_sources(genesis.named_sources().into_iter().cloned().collect());
    }

    /// Sets the series to include in reports. The change applies before any later request.
    pub fn set_selection(&self, selection: Arc<SeriesSelection>) {
        self.selection.send_replace(Some(selection));
    }

    /// Sets what the policies do with their series, which changes with a pattern's members.
    #[doc(hidden)]
    pub fn set_policy_reads(&self, genesis: &Genesis) {
        self.policy_reads.send_replace(Some(Arc::new(PolicyReads::from_genesis(genesis))));
    }

    pub(crate) fn set_named_sources(&self, sources: BTreeSet<SourceId>) {
        self.named_sources.send_if_modified(|named| {
            let differs = *named != sources;
            *named = sources;
            differs
        });
    }

    /// Returns the batch's source, if all its points come from one source that a policy names.
    fn sole_named_source(&self, batch: &Batch) -> Option<AllowedSources> {
        let source = self.named_sources.borrow().get(batch.points().next()?.source()).cloned()?;
        let alone = BTreeSet::from([source]);
        batch.first_source_not_in(&alone).is_none().then(|| AllowedSources(Arc::new(alone)))
    }

    /// Records that samples with times from `from` to `to` may have been missed. This applies to the sources
    /// in `client`, or to all sources if it is `None`.
    pub fn record_missed_samples(&self, client: Option<&AllowedSources>, from: UnixMillis, to: UnixMillis) {
        match client {
            Some(AllowedSources(sources)) => {
                for source in sources.iter() {
                    self.dropped.add(AffectedSources::Source(source.clone()), from, to);
                }
            }
            None => self.dropped.add(AffectedSources::AnySource, from, to),
        }
    }

    /// Records a relay's heartbeat. Returns the interval after which the relay should send the next one.
    pub(crate) fn record_heartbeat(&self, heartbeat: &Heartbeat, client: Option<&AllowedSources>) -> Millis {
        let named = self.named_sources.borrow();
        let permitted = client.map(|AllowedSources(sources)| &**sources);
        let now = self.now();
        self.origins.with_locked_origins(|origins| {
            origins.record_heartbeat(heartbeat, permitted, |source| named.contains(source), now);
        });
        self.heartbeat
    }

    /// Records which sources a client sent.
    pub(crate) fn record_request(
        &self,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
        batch: &Batch,
    ) {
        let named = self.named_sources.borrow();
        let now = self.now();
        self.origins.with_locked_origins(|origins| {
            let record = if tenant.is_some() { Origins::record_route } else { Origins::record_request };
            for source in batch.sources_without_repeats() {
                record(origins, client, source, named.contains(source), now);
            }
        });
    }

    /// Records that a request was lost before its points were decoded. Those points may have timestamps as
    /// old as `from`.
    pub(crate) fn record_unread_request(
        &self,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
        loss: LossCause,
        from: UnixMillis,
    ) {
        if client.is_relay() {
            return; // A relay reports its own losses in its heartbeats.
        }
        let sources = self.origins.possible_sources(client, tenant);
        self.dropped.record_undecoded_request(sources, loss, from, self.now());
    }

    pub(crate) fn type_hints(&self) -> Arc<TypeHints> {
        Arc::clone(&self.type_hints.borrow())
    }

    /// Returns the rules version that the monitor uses.
    #[must_use]
    pub const fn rules(&self) -> Rules {
        self.rules
    }

    /// Returns the current time on the monitor's clock.
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        (self.clock)()
    }

    /// Returns the number of queued batches and their memory use in bytes.
    #[must_use]
    pub fn queued_batches_and_bytes(&self) -> (usize, usize) {
        (self.batches.in_use(), self.memory.in_use() * BYTES_PER_PERMIT)
    }

    #[must_use]
    pub const fn counters(&self) -> &Arc<MonitorCounters> {
        &self.counters
    }
}

#[cfg(test)]
mod tests;
