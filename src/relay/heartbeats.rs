//! Sends each replica heartbeats that confirm the time up to which it has received everything that clients
//! sent to the relay. Without them, a replica would mistake an engine whose relay is down for an engine that
//! has stopped. [`quorate_monitor::delivery`] determines what a heartbeat confirms.
//!
//! This module sends no telemetry.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use tokio::sync::watch;

use crate::{
    notices::UnreportedLosses,
    queue::{ClientProgress, QueueClient},
    writer::{QueueWriter, ReplicaProgress},
};
use quorate_ingest::relays::HeartbeatAnswer;
use quorate_monitor::{
    Batch, QuotaLossesBySource,
    delivery::{self, DeliveryTracker, SenderProgress},
};
use quorate_runtime::{
    clock::wall_clock,
    http::client::{HttpClient, ResponseLimits},
};

/// The limits for a heartbeat request. The timeout is short because the heartbeat grows stale while it waits.
const HEARTBEAT_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(1), body_bytes: 256 * 1_024 };

/// The interval between heartbeats if the replica does not request one.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between heartbeats to a replica that does not support them. The relay keeps trying because
/// the replica may be upgraded.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest heartbeat interval that a replica may request, so that no replica can keep the relay busy.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// The delivery state shared by the ingest endpoint and the heartbeat tasks. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedDeliveryState {
    shared: Arc<Mutex<DeliveryStateInner>>,
    pub(crate) notices: UnreportedLosses,
}

#[derive(Debug, Default)]
struct DeliveryStateInner {
    sources: delivery::RelayedSources<QueueClient>,
    /// The exceeded quotas in each replica's latest heartbeat response, by replica index.
    over_quota: BTreeMap<usize, QuotaLossesBySource>,
}

impl SharedDeliveryState {
    /// Calls `access` with the relay's record of which sources each client has sent telemetry for.
    pub(crate) fn with_sources<T>(
        &self,
        access: impl FnOnce(&mut delivery::RelayedSources<QueueClient>) -> T,
    ) -> T {
        access(&mut self.lock().sources)
    }

    /// Returns the sources of a batch that reached a quota at any replica. This is only a warning, so one
    /// replica's report is enough.
    pub(crate) fn sources_over_quota(&self, batch: &Batch) -> QuotaLossesBySource {
        let all = self.lock().over_quota.values().flat_map(QuotaLossesBySource::clone).collect();
        batch.filter_quota_losses(&all)
    }

    fn lock(&self) -> MutexGuard<'_, DeliveryStateInner> {
        // Each update leaves the state consistent, so a poisoned lock is safe to use.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(crate) struct HeartbeatTaskInputs {
    /// The ID by which replicas identify the relay.
    pub(crate) relay: String,
    pub(crate) replica_index: usize,
    /// The URL of the replica's heartbeat endpoint.
    pub(crate) address: String,
    pub(crate) writer: QueueWriter,
    pub(crate) client: HttpClient,
    pub(crate) delivery: SharedDeliveryState,
    pub(crate) shutdown: watch::Receiver<bool>,
}

/// Posts a heartbeat. Returns the time to wait before the next one, and the sources that the replica reports
/// as over their quota. A failed request gives a fixed wait and no sources.
async fn post_heartbeat(
    client: &HttpClient,
    address: &str,
    body: Vec<u8>,
) -> (Duration, QuotaLossesBySource) {
    // A failure is not logged here, because the sender task reports a replica that is down.
    let Ok(answer) = client.post(address, "application/json", body, HEARTBEAT_LIMITS).await else {
        return (DEFAULT_INTERVAL, QuotaLossesBySource::new());
    };
    // An older replica has no heartbeat endpoint.
    if [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&answer.status) {
        return (UNSUPPORTED_INTERVAL, QuotaLossesBySource::new());
    }
    let Ok(HeartbeatAnswer { again_in_ms, over_quota }) = serde_json::from_slice(&answer.body) else {
        return (DEFAULT_INTERVAL, QuotaLossesBySource::new());
    };
    // A faulty replica must not keep the relay busy, or suspend the heartbeats.
    let interval = Duration::from_millis(again_in_ms).clamp(MIN_INTERVAL, DEFAULT_INTERVAL);
    (interval, over_quota)
}

/// Sends heartbeats to one replica until the relay stops. A heartbeat confirms the time up to which the
/// replica has received everything that clients sent to the relay.
pub(crate) async fn run(inputs: HeartbeatTaskInputs) {
    let HeartbeatTaskInputs { relay, replica_index, address, writer, client, delivery, mut shutdown } =
        inputs;
    let mut tracker = DeliveryTracker::new(wall_clock());
    let mut previous_lost_counts = BTreeMap::new();
    loop {
        // Copy the Kafka position first, so that the progress below covers every record up to it.
        delivery.with_sources(|sources| tracker.copy_topic_position(sources));
        let Ok(ReplicaProgress { at, durable, clients }) = writer.progress(replica_index).await else {
            return; // The queue writer has stopped.
        };

        // A client that has lost more bodies since the last heartbeat is notified in a later response.
        for ClientProgress { speaker: tenant, lost, .. } in &clients {
            if *lost > previous_lost_counts.get(tenant).copied().unwrap_or(0) {
                delivery.notices.record_dropped_requests(tenant);
            }
        }
        previous_lost_counts =
            clients.iter().map(|progress| (progress.speaker.clone(), progress.lost)).collect();

        let progress = clients
            .into_iter()
            .map(|ClientProgress { speaker, next, lost }| SenderProgress { sender: speaker, next, lost })
            .collect();
        let heartbeat =
            delivery.with_sources(|sources| tracker.build_heartbeat(&relay, at, durable, progress, sources));
        let body = serde_json::to_vec(&heartbeat).expect("a heartbeat is valid JSON");

        let (interval, exceeded_quotas) = post_heartbeat(&client, &address, body).await;
        delivery.lock().over_quota.insert(replica_index, exceeded_quotas);
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            // Both a changed value and a closed channel mean that the relay is stopping.
            _ = shutdown.changed() => return,
        }
    }
}
