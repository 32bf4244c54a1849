//! The events that the application has not received yet. They stay in order, except that peers' endorsements
//! may overtake the other events.
//!
//! Invariant: the number of queued endorsements per peer is bounded, and [`QueuedBlockTotals`] equals the
//! totals of the queued committed blocks.

use std::collections::VecDeque;

use super::interface::ConsensusEvent;
use quorate_consensus::{
    certify::Endorsement,
    limits::{MAX_WAITING_BLOCKS, MAX_WAITING_BYTES},
};
use quorate_types::ReplicaIndex;

/// The maximum number of queued endorsements (signatures on documents) per peer. It is large enough for the
/// burst that a peer sends when one control cycle produces a plan for every target.
const MAX_WAITING_ENDORSEMENTS: usize = 8_192;

/// The maximum number of endorsements that may be delivered ahead of one earlier queued event. Verifying that
/// many takes about as long as applying a block, so peers that flood the replica with endorsements can halve
/// the application's speed but cannot stall it.
const MAX_OVERTAKING_ENDORSEMENTS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct EventBacklog {
    events: VecDeque<ConsensusEvent>,
    /// One queue for each peer that has pending endorsements. They are served round-robin, so that a flood
    /// from one peer does not delay the others.
    endorsements: VecDeque<(ReplicaIndex, VecDeque<Endorsement>)>,
    /// The number of endorsements that have overtaken the event at the front of the queue.
    overtaken_by: usize,
    waiting: QueuedBlockTotals,
}

/// The number of committed blocks that the application has not received yet, and the total size of their
/// commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct QueuedBlockTotals {
    blocks: usize,
    bytes: usize,
}

impl EventBacklog {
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
    pub(super) const fn queued_block_totals(&self) -> QueuedBlockTotals {
        self.waiting
    }

    pub(super) fn push(&mut self, event: ConsensusEvent) {
        if let ConsensusEvent::Committed(committed) = &event {
            self.waiting.blocks += 1;
            self.waiting.bytes += committed.block.size_bytes();
        }
        self.events.push_back(event);
    }

    /// Queues a peer's endorsement. Returns `false` and drops it if that peer's queue is full.
    pub(super) fn push_endorsement(&mut self, from: ReplicaIndex, endorsement: Endorsement) -> bool {
        let Some((_, waiting)) = self.endorsements.iter_mut().find(|(peer, _)| *peer == from) else {
            self.endorsements.push_back((from, [endorsement].into()));
            return true;
        };
        let has_capacity = waiting.len() < MAX_WAITING_ENDORSEMENTS;
        if has_capacity {
            waiting.push_back(endorsement);
        }
        has_capacity
    }

    /// Removes and returns the next event for the application.
    pub(super) fn pop(&mut self) -> Option<ConsensusEvent> {
        // Endorsements go first, so that certification does not wait for blocks. The limit keeps a flood of
        // them from stalling the other events.
        let may_overtake = self.overtaken_by < MAX_OVERTAKING_ENDORSEMENTS;
        if (may_overtake || self.events.is_empty())
            && let Some((from, mut waiting)) = self.endorsements.pop_front()
            && let Some(endorsement) = waiting.pop_front()
        {
            self.overtaken_by += 1;
            if !waiting.is_empty() {
                // Peers take turns.
                self.endorsements.push_back((from, waiting));
            }
            return Some(ConsensusEvent::Endorsement { from, endorsement });
        }
        self.overtaken_by = 0;
        let event = self.events.pop_front()?;
        if let ConsensusEvent::Committed(committed) = &event {
            self.waiting.blocks -= 1;
            self.waiting.bytes -= committed.block.size_bytes();
        }
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::{EventBacklog, MAX_OVERTAKING_ENDORSEMENTS, MAX_WAITING_ENDORSEMENTS};
    use crate::task::ConsensusEvent;
    use quorate_consensus::certify::{Endorsement, EndorsementSubject, SubjectKind};
    use quorate_types::{Digest, ReplicaIndex, Signature};

    fn endorsement(number: usize) -> Endorsement {
        let subject =
            EndorsementSubject { kind: SubjectKind::Plan, number: number as u64, of: "pool".to_owned() };
        let signature = Signature::from_bytes([0; 64]);
        let signer = ReplicaIndex::new(1);
        Endorsement { subject, digest: Digest::ZERO, signer, signature, pledge: signature }
    }

    #[test]
    fn endorsements_overtake_queued_events_but_cannot_starve_them() {
        let mut backlog = EventBacklog::default();
        let [one, other] = [1, 2].map(ReplicaIndex::new);
        (0..3).for_each(|_| backlog.push(ConsensusEvent::PeerConnected(other)));
        let taken = (0..).take_while(|number| backlog.push_endorsement(one, endorsement(*number))).count();
        assert_eq!(taken, MAX_WAITING_ENDORSEMENTS);
        assert!(backlog.push_endorsement(other, endorsement(0)), "each peer has a separate limit");
        let reported: Vec<_> = std::iter::from_fn(|| backlog.pop()).collect();
        let events = reported
            .iter()
            .enumerate()
            .filter(|(_, event)| matches!(event, ConsensusEvent::PeerConnected(_)));
        let indices: Vec<_> = events.map(|(index, _)| index).collect();
        assert_eq!(indices, [1, 2, 3].map(|turn| turn * (MAX_OVERTAKING_ENDORSEMENTS + 1) - 1));
        assert_eq!(reported.len(), MAX_WAITING_ENDORSEMENTS + 4);
        assert!(
            backlog.is_empty() && backlog.push_endorsement(one, endorsement(0)),
            "draining the backlog frees its capacity"
        );
    }
}
