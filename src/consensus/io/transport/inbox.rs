//! The queues of frames received from all peers, drained by a single reader.
//!
//! The reader can mark frames that overtake others from the same peer. It can also have batches decoded by
//! the task that receives them, so that commands from different peers are hashed in parallel, even while the
//! reader waits for the disk. Invariant: each peer's queue stays within its limits, and peers with queued
//! frames are served round-robin.

use bytes::Bytes;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use quorate_consensus::{Command, page_memory_bytes};
use quorate_types::{CommitteeSize, ReplicaIndex};

/// The maximum number of queued incoming frames per peer: about as many as can be verified in a few tens of
/// milliseconds.
pub const MAX_INCOMING_FRAMES: usize = 1024;

/// The maximum number of queued incoming bytes per peer: two frames of the maximum size.
pub const MAX_INCOMING_BYTES: usize = 32 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InboundFrame {
    /// The sender's index in the committee, derived from its key.
    pub from: ReplicaIndex,
    /// The frame's body, not yet validated.
    pub frame: Bytes,
    /// The decoded commands, if the frame is a batch (see [`LinkInbox::set_batch_decoder`]).
    pub batch: Option<Vec<Command>>,
}

impl InboundFrame {
    fn memory_bytes(&self) -> usize {
        page_memory_bytes(self.frame.len(), self.batch.as_ref().map_or(0, Vec::len))
    }
}

/// The reader's end of the incoming queues. Dropping it closes all inbound connections.
#[derive(Debug)]
pub struct LinkInbox(Arc<InboxSender>);

/// The connections' end of the incoming queues, with one queue per replica.
#[derive(Debug)]
pub(super) struct InboxSender {
    queues: Mutex<InboxState>,
    /// Notified when a frame arrives or the senders close.
    arrived: Notify,
    /// One notifier per replica, signalled when its queue has free capacity again.
    capacity_freed: Vec<Notify>,
}

#[derive(Debug)]
struct InboxState {
    peers: Vec<PeerInboxQueue>,
    /// Returns whether a frame may overtake other frames from the same peer.
    is_priority: fn(&[u8]) -> bool,
    decode_batch: fn(&Bytes) -> Option<Vec<Command>>,
    next_peer: usize,
    reader_is_gone: bool,
    senders_are_gone: bool,
}

#[derive(Debug, Default)]
struct PeerInboxQueue {
    /// The priority frames, which are dequeued before all others.
    priority: VecDeque<InboundFrame>,
    others: VecDeque<InboundFrame>,
    /// The total size of the frames in both queues.
    bytes: usize,
    /// The end of the peer's cooldown. Nothing is dequeued until then.
    paused_until: Option<Instant>,
}

/// The error returned when the inbox has been dropped.
#[derive(Debug)]
pub(super) struct InboxClosedError;

impl LinkInbox {
    pub(super) fn new(size: CommitteeSize) -> (Self, Arc<InboxSender>) {
        let peers = (0..size.replicas()).map(|_| PeerInboxQueue::default()).collect();
        let capacity_freed = (0..size.replicas()).map(|_| Notify::new()).collect();

        let queues = InboxState {
            peers,
            // The consensus task replaces these two functions when it starts.
            is_priority: |_| false,
            decode_batch: |_| None,
            next_peer: 0,
            reader_is_gone: false,
            senders_are_gone: false,
        };
        let sender =
            Arc::new(InboxSender { queues: Mutex::new(queues), arrived: Notify::new(), capacity_freed });
        (Self(Arc::clone(&sender)), sender)
    }

    /// Receives the next frame, serving peers round-robin. Returns `None` once the links are shut down and
    /// all queues are drained. This is cancel safe.
    pub async fn recv(&mut self) -> Option<InboundFrame> {
        loop {
            if let Some(inbound) = self.try_recv() {
                return Some(inbound);
            }
            // Frames may be queued nevertheless, from a peer that is paused for sending invalid ones.
            let (pause_end, senders_are_gone) = {
                let queues = self.0.lock();
                (queues.next_pause_end(), queues.senders_are_gone)
            };
            match pause_end {
                // Retry when the pause ends or a frame arrives, whichever happens first.
                Some(end) => drop(timeout_at(end, self.0.arrived.notified()).await),
                None if senders_are_gone => return None,
                None => self.0.arrived.notified().await,
            }
        }
    }

    /// Sets the predicate that selects priority frames. They overtake other frames from the same peer, so
    /// that small frames need not wait while large ones are processed.
    pub fn set_priority_filter(&mut self, is_priority: fn(&[u8]) -> bool) {
        self.0.lock().is_priority = is_priority;
    }

    /// Sets the function that decodes the commands of each newly arriving frame into [`InboundFrame::batch`].
    pub fn set_batch_decoder(&mut self, decode_batch: fn(&Bytes) -> Option<Vec<Command>>) {
        self.0.lock().decode_batch = decode_batch;
    }

    /// Stops dequeuing frames from a peer for the given duration.
    pub fn pause_peer(&mut self, from: ReplicaIndex, span: Duration) {
        self.0.lock().peers[from.as_usize()].paused_until = Some(Instant::now() + span);
    }

    /// Returns the next frame if one is ready, without waiting.
    pub fn try_recv(&mut self) -> Option<InboundFrame> {
        let inbound = self.0.lock().pop_next_frame()?;
        self.0.capacity_freed[inbound.from.as_usize()].notify_one();
        Some(inbound)
    }
}

impl Drop for LinkInbox {
    fn drop(&mut self) {
        self.0.lock().reader_is_gone = true;
        self.0.capacity_freed.iter().for_each(Notify::notify_one);
    }
}

impl InboxSender {
    /// Queues a frame from a peer, waiting until that peer's queue has capacity. Fails if the inbox's reader
    /// has been dropped.
    pub(super) async fn push(&self, from: ReplicaIndex, frame: Bytes) -> Result<(), InboxClosedError> {
        let decode_batch = self.lock().decode_batch;
        // If the frame is a batch of commands, it is decoded here and not in the consensus task.
        let inbound = InboundFrame { from, batch: decode_batch(&frame), frame };
        loop {
            {
                let mut queues = self.lock();
                if queues.reader_is_gone {
                    return Err(InboxClosedError);
                }
                let priority_filter = queues.is_priority;
                let queue = &mut queues.peers[from.as_usize()];
                if queue.has_capacity_for(&inbound) {
                    queue.enqueue(inbound, priority_filter);
                    break;
                }
            }
            // The queue is full. Wait without holding the lock, so that the reader can drain it.
            self.capacity_freed[from.as_usize()].notified().await;
        }
        self.arrived.notify_one();
        Ok(())
    }

    /// Signals to the reader that no more frames will arrive.
    pub(super) fn close(&self) {
        self.lock().senders_are_gone = true;
        self.arrived.notify_one();
    }

    /// Returns the number of queued frames from a peer.
    pub(super) fn queued_frame_count(&self, from: ReplicaIndex) -> usize {
        self.lock().peers[from.as_usize()].len()
    }

    fn lock(&self) -> MutexGuard<'_, InboxState> {
        // Poisoning is harmless: every update under this lock completes before anything can panic.
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InboxState {
    /// Dequeues a frame from the next peer in round-robin order. Skips peers that are paused for sending
    /// invalid frames.
    fn pop_next_frame(&mut self) -> Option<InboundFrame> {
        let indices = (self.next_peer..self.peers.len()).chain(0..self.next_peer);
        for index in indices {
            let queue = &mut self.peers[index];
            if queue.paused_until.is_some_and(|end| Instant::now() < end) {
                continue;
            }
            if let Some(inbound) = queue.pop_frame() {
                self.next_peer = (index + 1) % self.peers.len();
                return Some(inbound);
            }
        }
        None
    }

    /// Returns the earliest time at which a paused peer with queued frames resumes, or `None` if there is no
    /// such peer.
    fn next_pause_end(&self) -> Option<Instant> {
        let waiting = self.peers.iter().filter(|queue| queue.len() > 0);
        waiting.filter_map(|queue| queue.paused_until).min()
    }
}

impl PeerInboxQueue {
    /// Returns whether the frame fits. An empty queue accepts a frame of any size.
    fn has_capacity_for(&self, inbound: &InboundFrame) -> bool {
        let is_within_limits =
            self.len() < MAX_INCOMING_FRAMES && self.bytes + inbound.memory_bytes() <= MAX_INCOMING_BYTES;
        is_within_limits || self.len() == 0
    }

    fn enqueue(&mut self, inbound: InboundFrame, is_priority: fn(&[u8]) -> bool) {
        self.bytes += inbound.memory_bytes();
        let frames = if is_priority(&inbound.frame) { &mut self.priority } else { &mut self.others };
        frames.push_back(inbound);
    }

    fn pop_frame(&mut self) -> Option<InboundFrame> {
        let inbound = self.priority.pop_front().or_else(|| self.others.pop_front())?;
        self.bytes -= inbound.memory_bytes();
        Some(inbound)
    }

    fn len(&self) -> usize {
        self.priority.len() + self.others.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::MAX_FRAME_BYTES;

    fn replica(number: u16) -> ReplicaIndex {
        ReplicaIndex::new(number)
    }

    fn inbox() -> (LinkInbox, Arc<InboxSender>) {
        LinkInbox::new(CommitteeSize::new(4).expect("four replicas are a committee"))
    }

    #[tokio::test]
    async fn peers_are_served_round_robin_even_if_one_floods() {
        let (mut inbox, mailroom) = inbox();
        for index in 0..100_u8 {
            mailroom.push(replica(1), Bytes::from(vec![index])).await.expect("the reader is there");
        }
        for from in [3, 2] {
            mailroom.push(replica(from), Bytes::from_static(b"vote")).await.expect("the reader is there");
        }
        let mut order = Vec::new();
        while let Some(inbound) = inbox.try_recv() {
            order.push(inbound.from.as_u16());
        }
        assert_eq!(order[..5], [1, 2, 3, 1, 1]);
        assert_eq!(order.len(), 102);
    }

    #[tokio::test]
    async fn priority_frames_overtake_only_frames_from_the_same_peer() {
        let (mut inbox, mailroom) = inbox();
        inbox.set_priority_filter(|frame| frame.starts_with(b"endorsement"));
        let frames: [(u16, &[u8]); 5] =
            [(1, b"block"), (1, b"vote"), (1, b"endorsement 1"), (1, b"endorsement 2"), (2, b"block")];
        for (from, frame) in frames {
            mailroom.push(replica(from), Bytes::copy_from_slice(frame)).await.expect("the reader is there");
        }
        let order: Vec<_> = std::iter::from_fn(|| inbox.try_recv()).map(|inbound| inbound.frame).collect();
        assert_eq!(order, ["endorsement 1", "block", "endorsement 2", "block", "vote"]);
    }

    #[tokio::test]
    async fn pausing_a_peer_loses_no_frames_and_blocks_no_other_peer() {
        let (mut inbox, mailroom) = inbox();
        for from in [1, 1, 2] {
            mailroom.push(replica(from), Bytes::from_static(b"x")).await.expect("the reader is there");
        }
        inbox.pause_peer(replica(1), Duration::from_secs(3_600));
        assert_eq!(inbox.recv().await.map(|inbound| inbound.from), Some(replica(2)));
        assert_eq!(inbox.try_recv(), None, "the peer is paused");
        inbox.pause_peer(replica(1), Duration::from_millis(1));
        mailroom.close();
        for expected in [Some(replica(1)), Some(replica(1)), None] {
            assert_eq!(inbox.recv().await.map(|inbound| inbound.from), expected);
        }
    }

    #[tokio::test]
    async fn a_full_queue_blocks_only_its_own_peer() {
        let (mut inbox, mailroom) = inbox();
        for _ in 0..MAX_INCOMING_FRAMES {
            mailroom.push(replica(1), Bytes::from_static(b"x")).await.expect("the reader is there");
        }
        let mut held_back = std::pin::pin!(mailroom.push(replica(1), Bytes::from_static(b"last")));
        tokio::select! {
            biased;
            _ = &mut held_back => panic!("a full queue took another frame"),
            pushed = mailroom.push(replica(2), Bytes::from_static(b"y")) => pushed.expect("the reader is there"),
        }
        assert_eq!(inbox.recv().await.map(|inbound| inbound.from), Some(replica(1)));
        held_back.await.expect("the queue has capacity now");
        assert_eq!(mailroom.queued_frame_count(replica(1)), MAX_INCOMING_FRAMES);
    }

    #[tokio::test]
    async fn the_byte_limit_is_enforced_and_a_single_frame_always_fits() {
        let (mut inbox, mailroom) = inbox();
        let large = Bytes::from(vec![0; MAX_FRAME_BYTES]);
        mailroom.push(replica(0), large.clone()).await.expect("the reader is there");
        mailroom.push(replica(0), large.clone()).await.expect("the reader is there");
        let mut held_back = std::pin::pin!(mailroom.push(replica(0), Bytes::from_static(b"x")));
        tokio::select! {
            biased;
            _ = &mut held_back => panic!("a full queue took another frame"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(inbox.recv().await.map(|inbound| inbound.frame.len()), Some(large.len()));
        held_back.await.expect("the queue has capacity now");
    }

    #[tokio::test]
    async fn decoded_commands_are_attached_to_their_frame_and_count_towards_its_size() {
        let (mut inbox, mailroom) = inbox();
        inbox.set_batch_decoder(|frame| Command::new_batch(&vec![([], []); frame.len()]).ok());
        mailroom.push(replica(0), Bytes::from_static(b"xyz")).await.expect("the reader is there");
        assert_eq!(mailroom.lock().peers[0].bytes, page_memory_bytes(3, 3));
        assert_eq!(inbox.try_recv().and_then(|inbound| inbound.batch).map(|batch| batch.len()), Some(3));
        assert_eq!(mailroom.lock().peers[0].bytes, 0);
    }

    #[tokio::test]
    async fn each_end_detects_that_the_other_has_closed() {
        let (mut inbox, mailroom) = inbox();
        mailroom.push(replica(0), Bytes::from_static(b"x")).await.expect("the reader is there");
        mailroom.close();
        assert!(inbox.recv().await.is_some());
        assert_eq!(inbox.recv().await, None);
        drop(inbox);
        assert!(mailroom.push(replica(0), Bytes::from_static(b"x")).await.is_err());
    }
}
