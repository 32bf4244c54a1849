//! Collects votes into quorum certificates, with one vote per voter in each slot.
//!
//! Invariant: all signatures in a certificate cover the same statement, so a vote with a wrong height for the
//! same block cannot corrupt it.

use std::collections::BTreeMap;

use super::{
    certificate::{BlockId, QuorumCertificate, TallyOutcome, Verified},
    slot::Slot,
    vote::Vote,
};
use quorate_types::{CommitteeSize, Height, ReplicaIndex, StatementKind};

#[derive(Clone, Debug)]
pub(crate) struct VoteCollector {
    kind: StatementKind,
    size: CommitteeSize,
    by_slot: BTreeMap<Slot, BTreeMap<ReplicaIndex, Verified<Vote>>>,
}

impl VoteCollector {
    pub(crate) const fn new(kind: StatementKind, size: CommitteeSize) -> Self {
        Self { kind, size, by_slot: BTreeMap::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_slot.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn prune_before(&mut self, slot: Slot) {
        self.by_slot.retain(|of, _| *of >= slot);
    }

    /// Counts a vote. To bound memory, the caller must admit votes for only a few slots.
    pub(crate) fn add_vote(&mut self, vote: Verified<Vote>) -> TallyOutcome {
        let votes = self.by_slot.entry(self.slot_for_vote(vote.get())).or_default();
        match votes.get(&vote.get().voter) {
            Some(known) if voted_block(known.get()) == voted_block(vote.get()) => TallyOutcome::Duplicate,
            Some(_) => TallyOutcome::Contradiction,
            None => {
                votes.insert(vote.get().voter, vote);
                TallyOutcome::Added
            }
        }
    }

    /// Returns whether this exact vote is already counted, so that a duplicate need not be verified.
    pub(crate) fn contains_vote(&self, vote: &Vote) -> bool {
        self.find_vote(self.slot_for_vote(vote), vote.voter).is_some_and(|known| known == vote)
    }

    pub(crate) fn find_vote(&self, slot: Slot, voter: ReplicaIndex) -> Option<&Vote> {
        self.by_slot.get(&slot)?.get(&voter).map(Verified::get)
    }

    /// Returns the QC for `slot` once a quorum has voted for the same block (rule HS-V3).
    pub(crate) fn certificate(&self, slot: Slot) -> Option<Verified<QuorumCertificate>> {
        let quorum = self.size.quorum();
        let votes = self.by_slot.get(&slot).filter(|votes| votes.len() >= quorum)?;
        let mut by_statement: BTreeMap<(BlockId, Height), Vec<&Vote>> = BTreeMap::new();
        for vote in votes.values() {
            by_statement.entry(voted_block(vote.get())).or_default().push(vote.get());
        }
        let matching = by_statement.into_values().find(|votes| votes.len() >= quorum)?;
        let first = matching.first()?;
        Some(Verified::new_unchecked(QuorumCertificate {
            view: slot.view,
            height: first.height,
            block: first.block,
            signatures: matching.iter().take(quorum).map(|vote| (vote.voter, vote.signature)).collect(),
        }))
    }

    const fn slot_for_vote(&self, vote: &Vote) -> Slot {
        Slot::for_statement(self.kind, vote.view, vote.height)
    }
}

/// Returns the block and height that a vote is for.
const fn voted_block(vote: &Vote) -> (BlockId, Height) {
    (vote.block, vote.height)
}

#[cfg(test)]
mod tests {
    use super::VoteCollector;
    use crate::{Slot, Verified, Vote, voting::certificate::TallyOutcome};
    use quorate_types::{CommitteeSize, Digest, Height, ReplicaIndex, Signature, StatementKind, View};

    fn vote(voter: u8, view: u64, height: u64) -> Verified<Vote> {
        Verified::new_unchecked(Vote {
            view: View::new(view),
            height: Height::new(height),
            block: Digest::of(b"block"),
            voter: ReplicaIndex::new(voter.into()),
            signature: Signature::from_bytes([voter; 64]),
        })
    }

    const fn slot(view: u64) -> Slot {
        Slot::for_view(View::new(view))
    }

    fn new_collector() -> VoteCollector {
        VoteCollector::new(StatementKind::Vote, CommitteeSize::new(4).expect("4 is a valid committee size"))
    }

    #[test]
    fn a_certificate_needs_a_quorum_of_matching_votes_in_one_view() {
        let mut votes = new_collector();
        assert_eq!(votes.add_vote(vote(0, 7, 5)), TallyOutcome::Added);
        assert_eq!(votes.add_vote(vote(0, 7, 5)), TallyOutcome::Duplicate);
        assert_eq!(votes.add_vote(vote(0, 7, 6)), TallyOutcome::Contradiction);
        assert!(votes.contains_vote(vote(0, 7, 5).get()));
        assert!(!votes.contains_vote(vote(0, 7, 6).get()) && !votes.contains_vote(vote(1, 7, 5).get()));
        assert_eq!(votes.add_vote(vote(1, 7, 5)), TallyOutcome::Added);
        assert_eq!(votes.add_vote(vote(2, 7, 6)), TallyOutcome::Added);
        assert!(votes.certificate(slot(7)).is_none(), "only two of the three votes have the same height");
        assert_eq!(votes.add_vote(vote(3, 7, 5)), TallyOutcome::Added);
        let certificate =
            votes.certificate(slot(7)).expect("three matching votes of four are a quorum").into_inner();
        let signers: Vec<_> = certificate.signatures.iter().map(|(signer, _)| signer.as_u16()).collect();
        assert_eq!((certificate.view, certificate.height), (View::new(7), Height::new(5)));
        assert_eq!(signers, [0, 1, 3]);
    }

    #[test]
    fn votes_for_past_views_are_dropped() {
        let mut votes = new_collector();
        for vote in [vote(0, 7, 5), vote(0, 8, 6), vote(1, 8, 6)] {
            assert_eq!(votes.add_vote(vote), TallyOutcome::Added);
        }
        assert_eq!(votes.len(), 3);
        votes.prune_before(slot(8));
        assert_eq!(votes.len(), 2);
        assert!(votes.contains_vote(vote(1, 8, 6).get()) && !votes.contains_vote(vote(0, 7, 5).get()));
    }
}
