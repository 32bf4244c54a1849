//! What the tasks of the links share: this process's own part, and what is known of each peer.
//!
//! It neither connects nor accepts. Invariant: a lock is held for a few assignments, never while anything waits.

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

/// What a replica knows of earlier epochs.
#[derive(Clone, Debug, Default)]
pub struct Past {
    /// How each of them ended.
    pub endings: BTreeMap<Epoch, Bytes>,
    /// The keys of those who took part in them and do not in this one.
    pub members: Vec<PublicKey>,
}

/// What all tasks of the links share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) committee: Committee,
    pub(super) hello: Hello,
    /// This process.
    pub(super) process: Process,
    pub(super) now: fn() -> UnixMillis,
    pub(super) times: Times,
    pub(super) mailroom: Arc<Mailroom>,
    pub(super) peers: BTreeMap<ReplicaIndex, Peer>,
    /// How many connections were refused, and why the last one.
    pub(super) refused: Mutex<(u64, Option<String>)>,
    pub(super) past: Past,
    /// How this replica's epoch ended, by a peer's word.
    pub(super) later: watch::Sender<Option<Bytes>>,
}

/// One peer.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) outbox: Mutex<Outbox>,
    /// Something waits in the outbox.
    pub(super) waiting: Notify,
    pub(super) status: Mutex<LinkStatus>,
    /// How many connections of the peer were accepted: only the newest is read.
    pub(super) receiving: watch::Sender<u64>,
    /// The failure that the log was told last, and when; `None` since a connection stands.
    told: Mutex<Option<(String, Instant)>>,
    /// The processes with its key that connected, the newest last.
    met: Mutex<VecDeque<Process>>,
}

/// How many processes with one key are told apart: two suffice to see that there are two.
const MET_PROCESSES: usize = 4;

impl Shared {
    pub(super) fn peer(&self, place: ReplicaIndex) -> Option<&Peer> {
        self.peers.get(&place)
    }

    /// What this process says first; in an answer with what was met last.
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

    /// Takes note of a process of the peer that connects (TRANSPORT-3); gives the one that was met last before.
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
                    peer = %place, "link: two processes connect with this peer's key in turn"
                );
            }
        }
        before
    }

    /// Marks the connection to the peer as standing. It may say that it met another process with this replica's key
    /// last, which counts when this one had connected before.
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

    /// Records why a connection ended. The log tells it once, not at every try.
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

/// No task panics while it holds one of these locks: each holds it for a few assignments.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
