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

use quorate_consensus::{Command, weight};
use quorate_types::{CommitteeSize, ReplicaIndex};

/// The maximum number of queued incoming frames per peer: about as many as can be verified in a few tens of
/// milliseconds.
pub const INCOMING_FRAMES: usize = 1024;

/// The maximum number of queued incoming bytes per peer: two frames of the maximum size.
pub const INCOMING_BYTES: usize = 32 * 1024 * 1024;

/// A received frame and its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inbound {
    /// The sender's index in the committee, derived from its key.
    pub from: ReplicaIndex,
    /// The frame's body, not yet validated.
    pub frame: Bytes,
    /// The decoded commands, if the frame is a batch (see [`Inbox::read_batches`]).
    pub batch: Option<Vec<Command>>,
}

impl Inbound {
    fn weight(&self) -> usize {
        weight(self.frame.len(), self.batch.as_ref().map_or(0, Vec::len))
    }
}

/// The reader's end of the incoming queues. Dropping it closes all inbound connections.
#[derive(Debug)]
pub struct Inbox(Arc<Mailroom>);

/// The connections' end of the incoming queues, with one queue per replica.
#[derive(Debug)]
pub(super) struct Mailroom {
    queues: Mutex<Queues>,
    /// Notified when a frame arrives or the senders close.
    arrived: Notify,
    /// One notifier per replica, signalled when its queue has free capacity again.
    room: Vec<Notify>,
}

#[derive(Debug)]
struct Queues {
    peers: Vec<Queue>,
    /// Returns whether a frame may overtake other frames from the same peer.
    passes: fn(&[u8]) -> bool,
    /// Decodes the commands of a frame, if it is a batch.
    batch_in: fn(&Bytes) -> Option<Vec<Command>>,
    /// The index of the peer to serve next.
    turn: usize,
    reader_is_gone: bool,
    senders_are_gone: bool,
}

#[derive(Debug, Default)]
struct Queue {
    /// The priority frames, which are dequeued before all others.
    passing: VecDeque<Inbound>,
    others: VecDeque<Inbound>,
    /// The total size of the frames in both queues.
    bytes: usize,
    /// The end of the peer's cooldown. Nothing is dequeued until then.
    rests_until: Option<Instant>,
}

/// The error returned when the inbox has been dropped.
#[derive(Debug)]
pub(super) struct ReaderGone;

impl Inbox {
    pub(super) fn new(size: CommitteeSize) -> (Self, Arc<Mailroom>) {
        let peers = (0..size.replicas()).map(|_| Queue::default()).collect();
        let room = (0..size.replicas()).map(|_| Notify::new()).collect();
        let (reader_is_gone, senders_are_gone) = (false, false);
        let queues = Queues {
            peers,
            passes: |_| false,
            batch_in: |_| None,
            turn: 0,
            reader_is_gone,
            senders_are_gone,
        };
        let mailroom = Arc::new(Mailroom { queues: Mutex::new(queues), arrived: Notify::new(), room });
        (Self(Arc::clone(&mailroom)), mailroom)
    }

    /// Receives the next frame, serving peers round-robin. Returns `None` once the links are shut down and
    /// all queues are drained. This is cancel safe.
    pub async fn recv(&mut self) -> Option<Inbound> {
        loop {
            if let Some(inbound) = self.try_recv() {
                return Some(inbound);
            }
            let (rest_ends, senders_are_gone) = {
                let queues = self.0.lock();
                (queues.rest_ends(), queues.senders_are_gone)
            };
            match rest_ends {
                // Retry when the cooldown ends or a frame arrives, whichever happens first.
                Some(end) => drop(timeout_at(end, self.0.arrived.notified()).await),
                None if senders_are_gone => return None,
                None => self.0.arrived.notified().await,
            }
        }
    }

    /// Sets the predicate that selects priority frames. They overtake other frames from the same peer, so
    /// that small frames need not wait while large ones are processed.
    pub fn let_pass(&mut self, passes: fn(&[u8]) -> bool) {
        self.0.lock().passes = passes;
    }

    /// Sets the function that decodes the commands of each newly arriving frame into [`Inbound::batch`].
    pub fn read_batches(&mut self, batch_in: fn(&Bytes) -> Option<Vec<Command>>) {
        self.0.lock().batch_in = batch_in;
    }

    /// Stops dequeuing frames from a peer for the given duration.
    pub fn rest(&mut self, from: ReplicaIndex, span: Duration) {
        self.0.lock().peers[from.as_usize()].rests_until = Some(Instant::now() + span);
    }

    /// Returns the next frame if one is ready, without waiting.
    pub fn try_recv(&mut self) -> Option<Inbound> {
        let inbound = self.0.lock().take()?;
        self.0.room[inbound.from.as_usize()].notify_one();
        Some(inbound)
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.0.lock().reader_is_gone = true;
        self.0.room.iter().for_each(Notify::notify_one);
    }
}

impl Mailroom {
    /// Queues a frame from a peer, waiting until that peer's queue has capacity.
    pub(super) async fn push(&self, from: ReplicaIndex, frame: Bytes) -> Result<(), ReaderGone> {
        let batch_in = self.lock().batch_in;
        let mut inbound = Some(Inbound { from, batch: batch_in(&frame), frame });
        loop {
            {
                let mut queues = self.lock();
                if queues.reader_is_gone {
                    return Err(ReaderGone);
                }
                let passes = queues.passes;
                if queues.peers[from.as_usize()].add(&mut inbound, passes) {
                    break;
                }
            }
            self.room[from.as_usize()].notified().await;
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
    pub(super) fn waiting(&self, from: ReplicaIndex) -> usize {
        self.lock().peers[from.as_usize()].len()
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        // Poisoning is harmless: every update under this lock completes before anything can panic.
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queues {
    fn take(&mut self) -> Option<Inbound> {
        let places = (self.turn..self.peers.len()).chain(0..self.turn);
        for place in places {
            let queue = &mut self.peers[place];
            if queue.rests_until.is_some_and(|end| Instant::now() < end) {
                continue;
            }
            if let Some(inbound) = queue.take() {
                self.turn = (place + 1) % self.peers.len();
                return Some(inbound);
            }
        }
        None
    }

    /// Returns the earliest end of a cooldown among the non-empty queues, or `None` if none of them is
    /// paused.
    fn rest_ends(&self) -> Option<Instant> {
        let waiting = self.peers.iter().filter(|queue| queue.len() > 0);
        waiting.filter_map(|queue| queue.rests_until).min()
    }
}

impl Queue {
    /// Moves the frame into the queue if it fits, and returns whether it did. An empty queue accepts a frame
    /// of any size.
    fn add(&mut self, inbound: &mut Option<Inbound>, passes: fn(&[u8]) -> bool) -> bool {
        let bytes = inbound.as_ref().map_or(0, Inbound::weight);
        let full = self.len() >= INCOMING_FRAMES || self.bytes + bytes > INCOMING_BYTES;
        if full && self.len() > 0 {
            return false;
        }
        self.bytes += bytes;
        let passes = inbound.as_ref().is_some_and(|inbound| passes(&inbound.frame));
        let frames = if passes { &mut self.passing } else { &mut self.others };
        frames.extend(inbound.take());
        true
    }

    fn take(&mut self) -> Option<Inbound> {
        let inbound = self.passing.pop_front().or_else(|| self.others.pop_front())?;
        self.bytes -= inbound.weight();
        Some(inbound)
    }

    fn len(&self) -> usize {
        self.passing.len() + self.others.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::MAX_FRAME_BYTES;

    fn place(number: u16) -> ReplicaIndex {
        ReplicaIndex::new(number)
    }

    fn inbox() -> (Inbox, Arc<Mailroom>) {
        Inbox::new(CommitteeSize::new(4).expect("four replicas are a committee"))
    }

    #[tokio::test]
    async fn peers_are_served_in_turn_however_much_one_of_them_sends() {
        let (mut inbox, mailroom) = inbox();
        for index in 0..100_u8 {
            mailroom.push(place(1), Bytes::from(vec![index])).await.expect("the reader is there");
        }
        for from in [3, 2] {
            mailroom.push(place(from), Bytes::from_static(b"vote")).await.expect("the reader is there");
        }
        let mut order = Vec::new();
        while let Some(inbound) = inbox.try_recv() {
            order.push(inbound.from.place());
        }
        assert_eq!(order[..5], [1, 2, 3, 1, 1]);
        assert_eq!(order.len(), 102);
    }

    #[tokio::test]
    async fn what_may_pass_goes_before_the_others_of_its_peer_and_of_no_other() {
        let (mut inbox, mailroom) = inbox();
        inbox.let_pass(|frame| frame.starts_with(b"endorsement"));
        let frames: [(u16, &[u8]); 5] =
            [(1, b"block"), (1, b"vote"), (1, b"endorsement 1"), (1, b"endorsement 2"), (2, b"block")];
        for (from, frame) in frames {
            mailroom.push(place(from), Bytes::copy_from_slice(frame)).await.expect("the reader is there");
        }
        let order: Vec<_> = std::iter::from_fn(|| inbox.try_recv()).map(|inbound| inbound.frame).collect();
        assert_eq!(order, ["endorsement 1", "block", "endorsement 2", "block", "vote"]);
    }

    #[tokio::test]
    async fn a_peer_that_rests_loses_nothing_and_holds_up_nobody() {
        let (mut inbox, mailroom) = inbox();
        for from in [1, 1, 2] {
            mailroom.push(place(from), Bytes::from_static(b"x")).await.expect("the reader is there");
        }
        inbox.rest(place(1), Duration::from_secs(3_600));
        assert_eq!(inbox.recv().await.map(|inbound| inbound.from), Some(place(2)));
        assert_eq!(inbox.try_recv(), None, "the peer is paused");
        inbox.rest(place(1), Duration::from_millis(1));
        mailroom.close();
        for expected in [Some(place(1)), Some(place(1)), None] {
            assert_eq!(inbox.recv().await.map(|inbound| inbound.from), expected);
        }
    }

    #[tokio::test]
    async fn a_full_queue_holds_back_its_own_peer_only() {
        let (mut inbox, mailroom) = inbox();
        for _ in 0..INCOMING_FRAMES {
            mailroom.push(place(1), Bytes::from_static(b"x")).await.expect("the reader is there");
        }
        let mut held_back = std::pin::pin!(mailroom.push(place(1), Bytes::from_static(b"last")));
        tokio::select! {
            biased;
            _ = &mut held_back => panic!("a full queue took another frame"),
            pushed = mailroom.push(place(2), Bytes::from_static(b"y")) => pushed.expect("the reader is there"),
        }
        assert_eq!(inbox.recv().await.map(|inbound| inbound.from), Some(place(1)));
        held_back.await.expect("the queue has capacity now");
        assert_eq!(mailroom.waiting(place(1)), INCOMING_FRAMES);
    }

    #[tokio::test]
    async fn the_bound_in_bytes_holds_and_a_single_frame_always_fits() {
        let (mut inbox, mailroom) = inbox();
        let large = Bytes::from(vec![0; MAX_FRAME_BYTES]);
        mailroom.push(place(0), large.clone()).await.expect("the reader is there");
        mailroom.push(place(0), large.clone()).await.expect("the reader is there");
        let mut held_back = std::pin::pin!(mailroom.push(place(0), Bytes::from_static(b"x")));
        tokio::select! {
            biased;
            _ = &mut held_back => panic!("a full queue took another frame"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(inbox.recv().await.map(|inbound| inbound.frame.len()), Some(large.len()));
        held_back.await.expect("the queue has capacity now");
    }

    #[tokio::test]
    async fn the_commands_of_a_batch_come_with_it_and_count_to_its_bytes() {
        let (mut inbox, mailroom) = inbox();
        inbox.read_batches(|frame| Command::many(&vec![([], []); frame.len()]).ok());
        mailroom.push(place(0), Bytes::from_static(b"xyz")).await.expect("the reader is there");
        assert_eq!(mailroom.lock().peers[0].bytes, weight(3, 3));
        assert_eq!(inbox.try_recv().and_then(|inbound| inbound.batch).map(|batch| batch.len()), Some(3));
        assert_eq!(mailroom.lock().peers[0].bytes, 0);
    }

    #[tokio::test]
    async fn either_end_learns_that_the_other_is_gone() {
        let (mut inbox, mailroom) = inbox();
        mailroom.push(place(0), Bytes::from_static(b"x")).await.expect("the reader is there");
        mailroom.close();
        assert!(inbox.recv().await.is_some());
        assert_eq!(inbox.recv().await, None);
        drop(inbox);
        assert!(mailroom.push(place(0), Bytes::from_static(b"x")).await.is_err());
    }
}
