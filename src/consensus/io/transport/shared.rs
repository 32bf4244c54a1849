//! The state shared by the link tasks: this process's identity and the state of each peer.
//!
//! This module neither dials nor accepts connections. Invariant: locks are held only for a few assignments,
//! and never across an `await`.

use bytes::Bytes;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{
    LOG_INTERVAL, Times,
    error::LinkError,
    frame::{Greeting, Hello, Process},
    inbox::Mailroom,
    outbox::{Class, Outbox},
    status::LinkStatus,
};
use quorate_types::{Committee, Epoch, PublicKey, ReplicaIndex, UnixMillis};

const LOG_TARGET: &str = "quorate::consensus::transport::shared";

/// The endings and former members of earlier epochs.
#[derive(Clone, Debug, Default)]
pub struct Past {
    /// The encoded ending of each earlier epoch.
    pub endings: BTreeMap<Epoch, Bytes>,
    /// The keys of replicas that were members in an earlier epoch but are not in the current one.
    pub members: Vec<PublicKey>,
}

/// The state shared by all link tasks.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) committee: Committee,
    pub(super) hello: Hello,
    /// This process's random ID.
    pub(super) process: Process,
    pub(super) now: fn() -> UnixMillis,
    pub(super) times: Times,
    pub(super) mailroom: Arc<Mailroom>,
    pub(super) peers: BTreeMap<ReplicaIndex, Peer>,
    /// The number of rejected connections, and the reason for the last rejection.
    pub(super) refused: Mutex<(u64, Option<String>)>,
    pub(super) past: Past,
    /// The ending of this replica's epoch, as reported by a peer. It is not verified.
    pub(super) later: watch::Sender<Option<Bytes>>,
}

/// The state of the link to one peer.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) outbox: Mutex<Outbox>,
    /// Notified when the outbox has frames to send.
    pub(super) waiting: Notify,
    pub(super) status: Mutex<LinkStatus>,
    /// The number of connections accepted from the peer. Only the newest one is read.
    pub(super) receiving: watch::Sender<u64>,
    /// The last failure that was logged, and when. Reset to `None` when a connection is established.
    told: Mutex<Option<(String, Instant)>>,
    /// The IDs of the processes that connected with the peer's key, newest last.
    met: Mutex<VecDeque<Process>>,
}

/// The number of process IDs stored per peer. Two are enough to detect a duplicate key.
const MET_PROCESSES: usize = 4;

impl Shared {
    pub(super) fn peer(&self, place: ReplicaIndex) -> Option<&Peer> {
        self.peers.get(&place)
    }

    /// Returns this process's greeting. In a response, `met` is the previous process that connected with the
    /// dialler's key.
    pub(super) const fn greeting(&self, met: Option<Process>) -> Greeting {
        Greeting { hello: self.hello, process: self.process, met }
    }

    pub(super) fn refuse(&self, error: &LinkError) {
        let mut refused = lock(&self.refused);
        refused.0 += 1;
        refused.1 = Some(error.to_string());
    }
}

impl Peer {
    pub(super) fn new(place: ReplicaIndex, address: &str) -> Self {
        Self {
            outbox: Mutex::default(),
            waiting: Notify::new(),
            status: Mutex::new(LinkStatus::new(place, address)),
            receiving: watch::Sender::new(0),
            told: Mutex::default(),
            met: Mutex::default(),
        }
    }

    pub(super) fn queue(&self, frame: Bytes, class: Class) {
        let dropped = lock(&self.outbox).push(frame, class);
        if dropped > 0 {
            lock(&self.status).dropped_frames += dropped;
        }
        self.waiting.notify_one();
    }

    /// Records that a process connected with the peer's key, and returns the previous one (TRANSPORT-3).
    pub(super) fn meet(&self, process: Process) -> Option<Process> {
        let (before, is_back) = {
            let mut met = lock(&self.met);
            let before = met.back().copied();
            if process.is_probe() {
                return before;
            }
            let place = met.iter().position(|known| *known == process);
            let is_back = place.is_some() && before != Some(process);
            place.map(|place| met.remove(place));
            met.push_back(process);
            if met.len() > MET_PROCESSES {
                met.pop_front();
            }
            (before, is_back)
        };
        if is_back {
            let (place, times) = {
                let mut status = lock(&self.status);
                status.returned_processes += 1;
                (status.peer, status.returned_processes)
            };
            if times == 1 {
                tracing::warn!(
                    target: LOG_TARGET,
                    peer = %place, "link: two processes are alternately connecting with this peer's key"
                );
            }
        }
        before
    }

    /// Marks the outbound connection as established. `met_another` is true if the peer last saw a different
    /// process with this replica's key. That counts as a duplicate key only if this process has connected
    /// before.
    pub(super) fn connected(&self, since: UnixMillis, met_another: bool) {
        let place = {
            let mut status = lock(&self.status);
            status.says_key_in_use |= met_another && status.connects > 0;
            (status.sending_since, status.connects) = (Some(since), status.connects + 1);
            status.peer
        };
        *lock(&self.told) = None;
        tracing::info!(target: LOG_TARGET, peer = %place, "link: connected");
    }

    /// Records why a connection ended. A repeated error is logged once, not on every retry.
    pub(super) fn record(&self, error: &LinkError) {
        let text = error.to_string();
        let place = {
            let mut status = lock(&self.status);
            if matches!(error, LinkError::Frame(_)) {
                status.bad_frames += 1;
            }
            status.last_error = Some(text.clone());
            status.peer
        };
        let mut told = lock(&self.told);
        let is_news = told.as_ref().is_none_or(|(old, when)| *old != text && when.elapsed() > LOG_INTERVAL);
        if is_news {
            tracing::warn!(target: LOG_TARGET, peer = %place, "link: {text}");
            *told = Some((text, Instant::now()));
        }
    }
}

/// Locks the mutex and ignores poisoning. Tasks hold these locks only for a few assignments, which do not
/// panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
