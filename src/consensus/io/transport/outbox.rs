//! What waits to be sent to one peer.
//!
//! No connection here. Invariant: no class ever holds more than its bounds; what goes to make room is the
//! oldest, and is counted.

use bytes::Bytes;
use std::collections::VecDeque;

use super::frame::HEADER_BYTES;

/// The most frames that wait for a peer, per class: some seconds of votes of the largest committee.
pub const OUTGOING_FRAMES: usize = 8192;

/// The most bytes that wait for a peer, per class: four of the largest frames. Frames that go to all peers
/// share their bytes.
pub const OUTGOING_BYTES: usize = 64 * 1024 * 1024;

/// What is sent first when both wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Endorsements: small, and certificates of plans wait for them. No block is before them but one that is being written.
    Expedited,
    /// Proposals, votes, timeouts, certificates: whatever views wait for.
    Urgent,
    /// Answers to a replica that catches up, and all that may come a little later.
    Bulk,
}

/// The queues to one peer.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    expedited: Lane,
    urgent: Lane,
    bulk: Lane,
    /// Whether the last batch had no room for anything of the last class, though some waits.
    bulk_is_next: bool,
}

#[derive(Debug, Default)]
struct Lane {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

impl Outbox {
    /// Adds a frame; returns how many older ones were dropped for it.
    pub(super) fn push(&mut self, frame: Bytes, class: Class) -> u64 {
        let lane = match class {
            Class::Expedited => &mut self.expedited,
            Class::Urgent => &mut self.urgent,
            Class::Bulk => &mut self.bulk,
        };
        lane.bytes += frame.len();
        lane.frames.push_back(frame);
        let mut dropped = 0;
        while lane.frames.len() > OUTGOING_FRAMES || lane.bytes > OUTGOING_BYTES {
            lane.pop();
            dropped += 1;
        }
        dropped
    }

    /// The next frames to send, at least one if any waits: class by class until some `bytes` are together, so that what
    /// is expedited meanwhile waits for one large frame at most. It leaves the others half of the batch, and the last class begins
    /// one when it had no room in the one before, so that no class waits for ever.
    pub(super) fn take(&mut self, bytes: usize) -> Vec<Bytes> {
        let mut batch = Vec::new();
        let mut room = bytes / 2;
        self.expedited.fill(&mut batch, &mut room);
        room += bytes - bytes / 2;
        let begins_with_bulk = std::mem::take(&mut self.bulk_is_next);
        if begins_with_bulk {
            self.bulk.move_one(&mut batch, &mut room);
        }
        self.urgent.fill(&mut batch, &mut room);
        self.bulk_is_next = room == 0 && !begins_with_bulk && !self.bulk.frames.is_empty();
        self.bulk.fill(&mut batch, &mut room);
        batch
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames() == 0
    }

    pub(super) fn frames(&self) -> usize {
        self.expedited.frames.len() + self.urgent.frames.len() + self.bulk.frames.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.expedited.bytes + self.urgent.bytes + self.bulk.bytes
    }
}

impl Lane {
    fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }

    /// Moves the oldest frame to a batch; says whether there was one. The last that finds room may need more than there is.
    fn move_one(&mut self, batch: &mut Vec<Bytes>, room: &mut usize) -> bool {
        let Some(frame) = self.pop() else { return false };
        *room = room.saturating_sub(HEADER_BYTES + frame.len());
        batch.push(frame);
        true
    }

    fn fill(&mut self, batch: &mut Vec<Bytes>, room: &mut usize) {
        while *room > 0 && self.move_one(batch, room) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::MAX_FRAME_BYTES;

    #[test]
    fn a_full_queue_drops_its_oldest_frames_and_counts_them() {
        let mut outbox = Outbox::default();
        for index in 0..OUTGOING_FRAMES {
            assert_eq!(outbox.push(Bytes::from(index.to_string()), Class::Urgent), 0);
        }
        assert_eq!(outbox.push(Bytes::from_static(b"new"), Class::Urgent), 1);
        assert_eq!(
            outbox.push(Bytes::from_static(b"bulk"), Class::Bulk),
            0,
            "classes have room of their own"
        );
        assert_eq!(outbox.frames(), OUTGOING_FRAMES + 1);
        assert_eq!(outbox.take(1), [Bytes::from_static(b"1")]);
        assert_eq!(outbox.take(1), [Bytes::from_static(b"bulk")]);
    }

    #[test]
    fn the_bound_in_bytes_holds_too() {
        let mut outbox = Outbox::default();
        let large = Bytes::from(vec![0; MAX_FRAME_BYTES]);
        let dropped: u64 = (0..6).map(|_| outbox.push(large.clone(), Class::Bulk)).sum();
        assert_eq!((dropped, outbox.bytes()), (2, OUTGOING_BYTES));
        while !outbox.is_empty() {
            assert_eq!(outbox.take(1).len(), 1);
        }
        assert_eq!(outbox.bytes(), 0);
    }

    /// The classes of what is taken while each always has something waiting; frames of this size fill a batch or do not.
    fn taken(frame_bytes: usize, batches: usize) -> Vec<Vec<u8>> {
        let mut outbox = Outbox::default();
        let classes = [Class::Bulk, Class::Urgent, Class::Expedited];
        let batch = |_| {
            for (number, class) in (0_u8..).zip(classes) {
                for _ in 0..10 {
                    assert_eq!(outbox.push(Bytes::from(vec![number; frame_bytes]), class), 0);
                }
            }
            outbox.take(1_000).iter().map(|frame| frame[0]).collect()
        };
        (0..batches).map(batch).collect()
    }

    #[test]
    fn urgent_frames_go_first_and_others_are_not_starved() {
        let small = taken(195, 3);
        assert_eq!(small, [vec![2, 2, 2, 1, 1, 1], vec![2, 2, 2, 0, 1, 1], vec![2, 2, 2, 1, 1, 1]]);
        assert_eq!(taken(5_000, 4), [[2, 1], [2, 0], [2, 1], [2, 0]]);
    }

    #[test]
    fn what_is_expedited_waits_for_one_block_at_most() {
        let mut outbox = Outbox::default();
        for class in [Class::Urgent, Class::Bulk, Class::Urgent] {
            outbox.push(Bytes::from(vec![1; MAX_FRAME_BYTES]), class);
        }
        assert_eq!(outbox.take(1_000).len(), 1, "it is being written");
        outbox.push(Bytes::from_static(b"endorsement"), Class::Expedited);
        assert_eq!(outbox.take(1_000).first().map(Bytes::len), Some(11));
        while !outbox.is_empty() {
            assert!(!outbox.take(1_000).is_empty());
        }
    }
}
