//! The queues of frames waiting to be sent to one peer.
//!
//! This module does not manage connections. Invariant: no class exceeds its limits. When a queue overflows,
//! its oldest frames are dropped and counted.

use bytes::Bytes;
use std::collections::VecDeque;

use super::frame::HEADER_BYTES;

/// The maximum number of queued outgoing frames per peer and class: a few seconds of votes in the largest
/// committee.
pub const MAX_OUTGOING_FRAMES: usize = 8192;

/// The maximum number of queued outgoing bytes per peer and class: four frames of the maximum size. Broadcast
/// frames share one buffer across all peers.
pub const MAX_OUTGOING_BYTES: usize = 64 * 1024 * 1024;

/// The send priority of a frame, from highest to lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SendPriority {
    /// Signatures on documents such as plans. They are small, and certification depends on them, so they wait
    /// only for a block that is already being written.
    Expedited,
    /// Messages that a view needs to make progress: proposals, votes, timeouts and certificates.
    Urgent,
    /// Responses to a replica that is catching up, and anything else that can tolerate a short delay.
    Bulk,
}

/// The outgoing queues for one peer, one per priority class.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    expedited: FrameQueue,
    urgent: FrameQueue,
    bulk: FrameQueue,
    /// Whether the next batch must include a bulk frame, because the previous batch filled up before any
    /// could be added.
    bulk_is_next: bool,
}

#[derive(Debug, Default)]
struct FrameQueue {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

impl Outbox {
    /// Queues a frame and returns the number of older frames dropped to make space for it.
    pub(super) fn push(&mut self, frame: Bytes, class: SendPriority) -> u64 {
        let queue = match class {
            SendPriority::Expedited => &mut self.expedited,
            SendPriority::Urgent => &mut self.urgent,
            SendPriority::Bulk => &mut self.bulk,
        };
        queue.bytes += frame.len();
        queue.frames.push_back(frame);
        let mut dropped = 0;
        while queue.frames.len() > MAX_OUTGOING_FRAMES || queue.bytes > MAX_OUTGOING_BYTES {
            queue.pop();
            dropped += 1;
        }
        dropped
    }

    /// Dequeues the next batch of about `bytes` bytes, in priority order. The batch has at least one frame if
    /// any is queued.
    ///
    /// The size limit means that a newly queued expedited frame waits for at most one large frame. To prevent
    /// starvation, expedited frames use only half of the batch, and one bulk frame goes ahead of the urgent
    /// frames if the previous batch had no space for bulk frames.
    pub(super) fn take_batch(&mut self, bytes: usize) -> Vec<Bytes> {
        let mut batch = Vec::new();
        let expedited_quota = bytes / 2;
        let mut capacity = expedited_quota;
        self.expedited.fill_batch(&mut batch, &mut capacity);
        // The other frames get the second half, and whatever is left of the first.
        capacity += bytes - expedited_quota;
        let begins_with_bulk = self.bulk_is_next;
        if begins_with_bulk {
            self.bulk.move_oldest_to_batch(&mut batch, &mut capacity);
        }
        self.urgent.fill_batch(&mut batch, &mut capacity);
        // Bulk frames go first in at most every other batch, so that they cannot starve urgent frames either.
        let is_bulk_crowded_out = capacity == 0 && !self.bulk.frames.is_empty();
        self.bulk_is_next = is_bulk_crowded_out && !begins_with_bulk;
        self.bulk.fill_batch(&mut batch, &mut capacity);
        batch
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frame_count() == 0
    }

    pub(super) fn frame_count(&self) -> usize {
        self.expedited.frames.len() + self.urgent.frames.len() + self.bulk.frames.len()
    }

    pub(super) const fn queued_bytes(&self) -> usize {
        self.expedited.bytes + self.urgent.bytes + self.bulk.bytes
    }
}

impl FrameQueue {
    fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }

    /// Moves the oldest frame to `batch` and returns whether there was one. The frame may be larger than the
    /// remaining capacity.
    fn move_oldest_to_batch(&mut self, batch: &mut Vec<Bytes>, capacity: &mut usize) -> bool {
        let Some(frame) = self.pop() else { return false };
        *capacity = capacity.saturating_sub(HEADER_BYTES + frame.len());
        batch.push(frame);
        true
    }

    fn fill_batch(&mut self, batch: &mut Vec<Bytes>, capacity: &mut usize) {
        while *capacity > 0 && self.move_oldest_to_batch(batch, capacity) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::MAX_FRAME_BYTES;

    #[test]
    fn a_full_queue_drops_its_oldest_frames_and_counts_them() {
        let mut outbox = Outbox::default();
        for index in 0..MAX_OUTGOING_FRAMES {
            assert_eq!(outbox.push(Bytes::from(index.to_string()), SendPriority::Urgent), 0);
        }
        assert_eq!(outbox.push(Bytes::from_static(b"new"), SendPriority::Urgent), 1);
        assert_eq!(
            outbox.push(Bytes::from_static(b"bulk"), SendPriority::Bulk),
            0,
            "each class has a separate limit"
        );
        assert_eq!(outbox.frame_count(), MAX_OUTGOING_FRAMES + 1);
        assert_eq!(outbox.take_batch(1), [Bytes::from_static(b"1")]);
        assert_eq!(outbox.take_batch(1), [Bytes::from_static(b"bulk")]);
    }

    #[test]
    fn the_byte_limit_is_enforced() {
        let mut outbox = Outbox::default();
        let large = Bytes::from(vec![0; MAX_FRAME_BYTES]);
        let dropped: u64 = (0..6).map(|_| outbox.push(large.clone(), SendPriority::Bulk)).sum();
        assert_eq!((dropped, outbox.queued_bytes()), (2, MAX_OUTGOING_BYTES));
        while !outbox.is_empty() {
            assert_eq!(outbox.take_batch(1).len(), 1);
        }
        assert_eq!(outbox.queued_bytes(), 0);
    }

    /// Returns the classes of the frames in each batch when no queue ever runs empty. `frame_bytes`
    /// determines whether one frame fills a batch.
    fn priorities_per_batch(frame_bytes: usize, batches: usize) -> Vec<Vec<u8>> {
        let mut outbox = Outbox::default();
        let classes = [SendPriority::Bulk, SendPriority::Urgent, SendPriority::Expedited];
        let batch = |_| {
            for (number, class) in (0_u8..).zip(classes) {
                for _ in 0..10 {
                    assert_eq!(outbox.push(Bytes::from(vec![number; frame_bytes]), class), 0);
                }
            }
            outbox.take_batch(1_000).iter().map(|frame| frame[0]).collect()
        };
        (0..batches).map(batch).collect()
    }

    #[test]
    fn urgent_frames_go_first_and_others_are_not_starved() {
        let small = priorities_per_batch(195, 3);
        assert_eq!(small, [vec![2, 2, 2, 1, 1, 1], vec![2, 2, 2, 0, 1, 1], vec![2, 2, 2, 1, 1, 1]]);
        assert_eq!(priorities_per_batch(5_000, 4), [[2, 1], [2, 0], [2, 1], [2, 0]]);
    }

    #[test]
    fn an_expedited_frame_waits_for_at_most_one_block() {
        let mut outbox = Outbox::default();
        for class in [SendPriority::Urgent, SendPriority::Bulk, SendPriority::Urgent] {
            outbox.push(Bytes::from(vec![1; MAX_FRAME_BYTES]), class);
        }
        assert_eq!(outbox.take_batch(1_000).len(), 1, "one large frame fills the batch");
        outbox.push(Bytes::from_static(b"endorsement"), SendPriority::Expedited);
        assert_eq!(outbox.take_batch(1_000).first().map(Bytes::len), Some(11));
        while !outbox.is_empty() {
            assert!(!outbox.take_batch(1_000).is_empty());
        }
    }
}
