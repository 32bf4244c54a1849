//! Sends each replica a heartbeat that confirms up to when it has everything that clients gave the relay. Without it, a replica would
//! take an engine whose relay is down for one that has stopped. [`quorate_monitor::delivery`] decides what a heartbeat confirms.
//!
//! Nothing here sends telemetry.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use tokio::sync::watch;

use crate::{
    keeper::{Keeper, LaneProgress},
    notices::LossNotices,
    queue::{Speaker, SpeakerProgress},
};
use quorate_ingest::relays::HeartbeatAnswer;
use quorate_monitor::{
    Batch, OverQuotas,
    delivery::{self, Delivery, Progress},
};
use quorate_runtime::{
    clock::wall_clock,
    http::client::{Bounds, HttpClient},
};

/// A replica that has not answered within this time is away; what a heartbeat says grows older meanwhile.
const BOUNDS: Bounds = Bounds { timeout: Duration::from_secs(1), body_bytes: 256 * 1_024 };

/// The time to the next heartbeat where the replica does not say.
const PAUSE: Duration = Duration::from_secs(1);

/// The same for a replica that knows no heartbeats: it may be upgraded.
const UNKNOWN_PAUSE: Duration = Duration::from_secs(60);

/// The shortest time that a replica may ask for, so that none keeps the relay busy.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);

/// What the ingest endpoint and the heartbeat tasks share. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Carried {
    shared: Arc<Mutex<Shared>>,
    pub(crate) notices: LossNotices,
}

#[derive(Debug, Default)]
struct Shared {
    sources: delivery::Carried<Speaker>,
    /// The quotas in each lane's newest response.
    over_quota: BTreeMap<usize, OverQuotas>,
}

impl Carried {
    /// Reads or changes what clients have sent.
    pub(crate) fn with<T>(&self, access: impl FnOnce(&mut delivery::Carried<Speaker>) -> T) -> T {
        access(&mut self.lock().sources)
    }

    /// The sources of a batch that reached a quota at any replica. It is only a warning, so one replica's word is enough.
    pub(crate) fn over_quota(&self, batch: &Batch) -> OverQuotas {
        let all = self.lock().over_quota.values().flat_map(OverQuotas::clone).collect();
        batch.over_quota(&all)
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        // Each change is whole by itself, so it is also after a panic.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a lane's heartbeats are started with.
#[derive(Debug)]
pub(crate) struct HeartbeatParts {
    /// By which replicas know the relay.
    pub(crate) relay: String,
    pub(crate) lane: usize,
    /// Where the replica takes heartbeats.
    pub(crate) address: String,
    pub(crate) keeper: Keeper,
    pub(crate) client: HttpClient,
    pub(crate) carried: Carried,
    pub(crate) ending: watch::Receiver<bool>,
}

/// Sends a lane's heartbeats until the relay ends.
pub(crate) async fn run(parts: HeartbeatParts) {
    let HeartbeatParts { relay, lane, address, keeper, client, carried, mut ending } = parts;
    let mut delivery = Delivery::new(wall_clock());
    let mut lost_before = BTreeMap::new();
    loop {
        carried.with(|sources| delivery.note_topic(sources));
        let Ok(LaneProgress { at, durable, speakers }) = keeper.look(lane).await else { return };
        for SpeakerProgress { speaker, lost, .. } in &speakers {
            if *lost > lost_before.get(speaker).copied().unwrap_or(0) {
                carried.notices.note_dropped(speaker);
            }
        }
        lost_before = speakers.iter().map(|progress| (progress.speaker.clone(), progress.lost)).collect();
        let convert = |SpeakerProgress { speaker, next, lost }| Progress { sender: speaker, next, lost };
        let progress = speakers.into_iter().map(convert).collect();
        let heartbeat = carried.with(|sources| delivery.heartbeat(&relay, at, durable, progress, sources));
        let body = serde_json::to_vec(&heartbeat).expect("a heartbeat is valid JSON");
        let mut reached = OverQuotas::new();
        let pause = match client.post(&address, "application/json", body, BOUNDS).await {
            Ok(answer)
                if [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&answer.status) =>
            {
                UNKNOWN_PAUSE
            }
            // A replica that is away or refuses is the lane's to tell of.
            Ok(answer) => serde_json::from_slice(&answer.body).map_or(
                PAUSE,
                |HeartbeatAnswer { again_in_ms, over_quota }| {
                    reached = over_quota;
                    Duration::from_millis(again_in_ms).clamp(SHORTEST_PAUSE, PAUSE)
                },
            ),
            Err(_) => PAUSE,
        };
        carried.lock().over_quota.insert(lane, reached);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // Whoever changes it ends the relay; whoever is gone has ended it.
            _ = ending.changed() => return,
        }
    }
}
