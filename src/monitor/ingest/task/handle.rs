//! [`MonitorHandle`], through which other tasks queue batches, close windows and update the policies.

use axum::body::Bytes;
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    counters::MonitorCounters,
    queue::{BYTES_PER_PERMIT, MonitorRequest, Start},
};
use crate::{
    dropped::{AffectedSources, DroppedSamples},
    lineage::SharedLineageState,
    origins::SharedOrigins,
    permits::{AllowedSources, PermitPool},
    relays::Heartbeat,
    remote_write::{MetricTypes, TypeHints},
    telemetry_log::LoggedRequest,
};
use quorate_documents::{genesis::Genesis, rules::Rules};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{
    AlreadyClosed, Batch, IngestOutcome, LossCause, Origins, PolicyReads, RequestOrigin, WindowResult,
};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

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

/// A queued request to close a window, whose result the monitor task will send to `reply`.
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
    pub(super) rules: Rules,
    pub(super) messages: mpsc::Sender<MonitorRequest>,
    pub(super) batches: PermitPool,
    pub(super) memory: PermitPool,
    pub(super) counters: Arc<MonitorCounters>,
    pub(super) dropped: Arc<DroppedSamples>,
    pub(crate) origins: SharedOrigins,
    pub(super) type_hints: watch::Sender<Arc<TypeHints>>,
    pub(super) heartbeat: Millis,
    pub(crate) lineage: SharedLineageState,
    /// The sources that the active policies name.
    pub(super) named_sources: watch::Sender<BTreeSet<SourceId>>,
    pub(super) selection: watch::Sender<Option<Arc<SeriesSelection>>>,
    pub(super) lookback: watch::Sender<Millis>,
    /// Signals that series are decoded under other names from now on.
    pub(super) renamed: watch::Sender<()>,
    pub(super) policy_reads: watch::Sender<Option<Arc<PolicyReads>>>,
    /// The types that clients have declared, which a replay adds to.
    pub(crate) metric_types: MetricTypes,
    pub(super) start: watch::Sender<Option<Start>>,
    pub(super) clock: fn() -> UnixMillis,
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

    /// Queues a batch for the monitor task, and returns the receiver of its outcome. `client` has the sources
    /// of the request's token, and `logged` is the original request, for the telemetry log. Fails if the task
    /// has ended. Also fails, and records a data loss, if the client's quota or the queue is full.
    pub(crate) fn enqueue_request(
        &self,
        batch: Batch,
        client: Option<&AllowedSources>,
        logged: Option<(LoggedRequest, Bytes)>,
    ) -> Result<oneshot::Receiver<IngestOutcome>, IngestError> {
        // A source that a policy names has its own queue quota, even without a token.
        let named_source_tenant = if client.is_none() { self.sole_named_source(&batch) } else { None };
        let client = client.or(named_source_tenant.as_ref());
        let body_bytes = logged.as_ref().map_or(0, |(_, body)| body.len());
        let memory_permits = (batch.memory_bytes() + body_bytes).div_ceil(BYTES_PER_PERMIT);
        let permit = self.batches.quota_for(client).try_acquire(1);
        let memory = self.memory.quota_for(client).try_acquire(memory_permits);
        let (permit, memory, slot) = match (permit, memory, self.messages.try_reserve()) {
            (Some(permit), Some(memory), Ok(slot)) => (permit, memory, slot),
            (_, _, Err(mpsc::error::TrySendError::Closed(()))) => return Err(IngestError::Ended),
            (_, _, Ok(_) | Err(mpsc::error::TrySendError::Full(()))) => {
                // The tenant's quota or the queue is full. Record the loss, so that reports declare it.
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
        // These labels are dropped from series keys, so changing them renames series.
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

    /// Records the route (a relay, or the direct connection) of each source in the batch. Without a token
    /// (`tenant`), also records that this client sends those sources.
    pub(crate) fn record_request(
        &self,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
        batch: &Batch,
    ) {
        let named = self.named_sources.borrow();
        let now = self.now();
        self.origins.with_locked_origins(|origins| {
            // A token already lists its sources, so only the route needs to be recorded.
            let record = if tenant.is_some() { Origins::record_route } else { Origins::record_request };
            for source in batch.sources_without_repeats() {
                record(origins, client, source, named.contains(source), now);
            }
        });
    }

    /// Records that a request was lost before its points were decoded. Those points may have timestamps as
    /// old as `from`. A relay's request is not recorded.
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
