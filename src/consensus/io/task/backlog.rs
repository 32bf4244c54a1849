//! The events that the application has not received yet. They stay in order, except that peers' endorsements
//! may overtake the other events.
//!
//! Invariant: the number of queued endorsements per peer is bounded, and [`Waiting`] equals the totals of the
//! queued committed blocks.

use std::collections::VecDeque;

use super::ends::Event;
use quorate_consensus::{
    certify::Endorsement,
    limits::{MAX_WAITING_BLOCKS, MAX_WAITING_BYTES},
};
use quorate_types::ReplicaIndex;

/// The maximum number of queued endorsements per peer. It matches the burst that a link can send when one
/// cycle produces plans for a whole fleet.
const MAX_WAITING_ENDORSEMENTS: usize = 8_192;

/// The maximum number of endorsements that may overtake one event. Verifying that many takes about as long as
/// applying a block, so peers that flood the replica with endorsements can halve the application's speed but
/// cannot stall it.
const MAX_PASSING: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    events: VecDeque<Event>,
    /// One queue for each peer that has pending endorsements. They are served round-robin, so that a flood
    /// from one peer does not delay the others.
    endorsements: VecDeque<(ReplicaIndex, VecDeque<Endorsement>)>,
    /// The number of endorsements that have overtaken the event at the front of the queue.
    passed: usize,
    waiting: Waiting,
}

/// The number of committed blocks that the application has not received yet, and the total size of their
/// commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Waiting {
    blocks: usize,
    bytes: usize,
}

impl Backlog {
    /// Returns whether the queued blocks have reached the count or size limit (rule CONS-L1).
    pub(super) const fn is_full(&self) -> bool {
        self.waiting.blocks >= MAX_WAITING_BLOCKS || self.waiting.bytes >= MAX_WAITING_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn len(&self) -> usize {
        self.events.len() + self.endorsements.iter().map(|(_, waiting)| waiting.len()).sum::<usize>()
    }

    #[cfg(test)]
    pub(super) const fn waiting(&self) -> Waiting {
        self.waiting
    }

    pub(super) fn push(&mut self, event: Event) {
        if let Event::Committed(committed) = &event {
            self.waiting.blocks += 1;
            self.waiting.bytes += committed.block.size_bytes();
        }
        self.events.push_back(event);
    }

    /// Queues a peer's endorsement. Returns `false` and drops it if that peer's queue is full.
    pub(super) fn endorse(&mut self, from: ReplicaIndex, endorsement: Endorsement) -> bool {
        let Some((_, waiting)) = self.endorsements.iter_mut().find(|(peer, _)| *peer == from) else {
            self.endorsements.push_back((from, [endorsement].into()));
            return true;
        };
        let has_room = waiting.len() < MAX_WAITING_ENDORSEMENTS;
        if has_room {
            waiting.push_back(endorsement);
        }
        has_room
    }

    /// Removes and returns the next event for the application.
    pub(super) fn pop(&mut self) -> Option<Event> {
        if (self.passed < MAX_PASSING || self.events.is_empty())
            && let Some((from, mut waiting)) = self.endorsements.pop_front()
            && let Some(endorsement) = waiting.pop_front()
        {
            self.passed += 1;
            if !waiting.is_empty() {
                self.endorsements.push_back((from, waiting));
            }
            return Some(Event::Endorsement { from, endorsement });
        }
        self.passed = 0;
        let event = self.events.pop_front()?;
        if let Event::Committed(committed) = &event {
            self.waiting.blocks -= 1;
            self.waiting.bytes -= committed.block.size_bytes();
        }
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::{Backlog, MAX_PASSING, MAX_WAITING_ENDORSEMENTS};
    use crate::task::Event;
    use quorate_consensus::certify::{Endorsement, Subject, SubjectKind};
    use quorate_types::{Digest, ReplicaIndex, Signature};

    fn endorsement(number: usize) -> Endorsement {
        let subject = Subject { kind: SubjectKind::Plan, number: number as u64, of: "pool".to_owned() };
        let signature = Signature::from_bytes([0; 64]);
        let signer = ReplicaIndex::new(1);
        Endorsement { subject, digest: Digest::ZERO, signer, signature, pledge: signature }
    }

    #[test]
    fn endorsements_pass_what_waits_and_a_flood_of_them_stops_nothing() {
        let mut backlog = Backlog::default();
        let [one, other] = [1, 2].map(ReplicaIndex::new);
        (0..3).for_each(|_| backlog.push(Event::PeerConnected(other)));
        let taken = (0..).take_while(|number| backlog.endorse(one, endorsement(*number))).count();
        assert_eq!(taken, MAX_WAITING_ENDORSEMENTS);
        assert!(backlog.endorse(other, endorsement(0)), "each peer has a separate limit");
        let told: Vec<_> = std::iter::from_fn(|| backlog.pop()).collect();
        let events = told.iter().enumerate().filter(|(_, event)| matches!(event, Event::PeerConnected(_)));
        let places: Vec<_> = events.map(|(place, _)| place).collect();
        assert_eq!(places, [1, 2, 3].map(|turn| turn * (MAX_PASSING + 1) - 1));
        assert_eq!(told.len(), MAX_WAITING_ENDORSEMENTS + 4);
        assert!(
            backlog.is_empty() && backlog.endorse(one, endorsement(0)),
            "draining the backlog frees its capacity"
        );
    }
}
