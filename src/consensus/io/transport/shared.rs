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
    LOG_INTERVAL, LinkTimings,
    error::LinkError,
    frame::{Greeting, Hello, ProcessId},
    inbox::InboxSender,
    outbox::{Outbox, SendPriority},
    status::LinkStatus,
};
use quorate_types::{Committee, Epoch, PublicKey, ReplicaIndex, UnixMillis};

const LOG_TARGET: &str = "quorate::consensus::transport::shared";

/// The end-of-epoch proofs and former members of earlier epochs.
#[derive(Clone, Debug, Default)]
pub struct PastEpochs {
    /// The encoded end-of-epoch proof of each earlier epoch.
    pub endings: BTreeMap<Epoch, Bytes>,
    /// The keys of replicas that were members in an earlier epoch but are not in the current one.
    pub members: Vec<PublicKey>,
}

#[derive(Debug)]
pub(super) struct SharedLinkState {
    pub(super) committee: Committee,
    pub(super) hello: Hello,
    pub(super) process: ProcessId,
    pub(super) now: fn() -> UnixMillis,
    pub(super) timings: LinkTimings,
    pub(super) inbox_sender: Arc<InboxSender>,
    pub(super) peers: BTreeMap<ReplicaIndex, PeerLinkState>,
    /// The number of rejected connections, and the reason for the last rejection.
    pub(super) refused: Mutex<(u64, Option<String>)>,
    pub(super) past: PastEpochs,
    /// The proof that this replica's epoch has ended, as received from a peer. It is not verified.
    pub(super) epoch_ending: watch::Sender<Option<Bytes>>,
}

#[derive(Debug)]
pub(super) struct PeerLinkState {
    pub(super) outbox: Mutex<Outbox>,
    /// Notified when the outbox has frames to send.
    pub(super) waiting: Notify,
    pub(super) status: Mutex<LinkStatus>,
    /// The number of connections accepted from the peer. Only the newest one is read.
    pub(super) receiving: watch::Sender<u64>,
    /// The last failure that was logged, and when. Reset to `None` when a connection is established.
    last_logged_error: Mutex<Option<(String, Instant)>>,
    /// The IDs of the processes that connected with the peer's key, newest last.
    seen_processes: Mutex<VecDeque<ProcessId>>,
}

/// The number of process IDs stored per peer. Two are enough to detect a duplicate key.
const MAX_SEEN_PROCESSES: usize = 4;

impl SharedLinkState {
    pub(super) fn peer(&self, index: ReplicaIndex) -> Option<&PeerLinkState> {
        self.peers.get(&index)
    }

    /// Returns the body of this process's handshake frame. In a response to a peer, `met` is the ID of the
    /// previous process that connected with that peer's key.
    pub(super) const fn build_greeting(&self, met: Option<ProcessId>) -> Greeting {
        Greeting { hello: self.hello, process: self.process, met }
    }

    pub(super) fn record_refusal(&self, error: &LinkError) {
        let mut refused = lock(&self.refused);
        let (count, last_reason) = &mut *refused;
        *count += 1;
        *last_reason = Some(error.to_string());
    }
}

impl PeerLinkState {
    pub(super) fn new(index: ReplicaIndex, address: &str) -> Self {
        Self {
            outbox: Mutex::default(),
            waiting: Notify::new(),
            status: Mutex::new(LinkStatus::new(index, address)),
            receiving: watch::Sender::new(0),
            last_logged_error: Mutex::default(),
            seen_processes: Mutex::default(),
        }
    }

    pub(super) fn enqueue_frame(&self, frame: Bytes, class: SendPriority) {
        let dropped = lock(&self.outbox).push(frame, class);
        if dropped > 0 {
            lock(&self.status).dropped_frames += dropped;
        }
        self.waiting.notify_one();
    }

    pub(super) fn drop_queued_frames(&self) {
        let outbox = std::mem::take(&mut *lock(&self.outbox));
        lock(&self.status).dropped_frames += outbox.frame_count() as u64;
    }

    /// Records that a process connected with the peer's key, and returns the previous one (TRANSPORT-3). A
    /// probe, which only queries this replica and opens no link, is not recorded.
    pub(super) fn record_process(&self, process: ProcessId) -> Option<ProcessId> {
        let mut processes = lock(&self.seen_processes);
        let previous = processes.back().copied();
        // TRANSPORT-9: a probe is not a running replica, so it is not recorded.
        if process.is_probe() {
            return previous;
        }
        // Move the ID to the end, so that the list stays ordered by last connection.
        let position = processes.iter().position(|known| *known == process);
        if let Some(position) = position {
            processes.remove(position);
        }
        processes.push_back(process);
        if processes.len() > MAX_SEEN_PROCESSES {
            processes.pop_front();
        }
        drop(processes);
        // A restarted process gets a new ID, so an ID that returns after another one shows two running processes.
        let has_returned = position.is_some() && previous != Some(process);
        if has_returned {
            self.count_returned_process();
        }
        previous
    }

    /// Counts that an earlier process has connected with the peer's key again, and warns the first time.
    fn count_returned_process(&self) {
        let (peer_index, times) = {
            let mut status = lock(&self.status);
            status.returned_processes += 1;
            (status.peer, status.returned_processes)
        };
        if times == 1 {
            tracing::warn!(
                target: LOG_TARGET,
                peer = %peer_index, "link: two processes are alternately connecting with this peer's key"
            );
        }
    }

    /// Marks the outbound connection as established. `peer_saw_other_process` is set if the last connection
    /// to the peer with this replica's key came from a different process.
    pub(super) fn mark_connected(&self, since: UnixMillis, peer_saw_other_process: bool) {
        let peer_index = {
            let mut status = lock(&self.status);
            // On the first connection, the other process may just be this replica before its restart.
            let has_connected_before = status.connects > 0;
            status.says_key_in_use |= peer_saw_other_process && has_connected_before;
            status.sending_since = Some(since);
            status.connects += 1;
            status.peer
        };
        *lock(&self.last_logged_error) = None;
        tracing::info!(target: LOG_TARGET, peer = %peer_index, "link: connected");
    }

    /// Records why a connection ended. A repeated error is logged once, not on every retry, and different
    /// ones at most once per `LOG_INTERVAL`.
    pub(super) fn record_error(&self, error: &LinkError) {
        let text = error.to_string();
        let peer_index = {
            let mut status = lock(&self.status);
            if matches!(error, LinkError::Frame(_)) {
                status.bad_frames += 1;
            }
            status.last_error = Some(text.clone());
            status.peer
        };
        let mut last_logged = lock(&self.last_logged_error);
        // Even different errors are rate limited, so that a flapping or hostile peer cannot flood the log.
        let should_log =
            last_logged.as_ref().is_none_or(|(old, when)| *old != text && when.elapsed() > LOG_INTERVAL);
        if should_log {
            tracing::warn!(target: LOG_TARGET, peer = %peer_index, "link: {text}");
            *last_logged = Some((text, Instant::now()));
        }
    }
}

/// Locks the mutex and ignores poisoning. Tasks hold these locks only for a few assignments, which do not
/// panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
