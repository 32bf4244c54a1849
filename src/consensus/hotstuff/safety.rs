//! The safety record: the state that the voting rules depend on, and the last signed messages, kept for
//! resending.
//!
//! Invariant: at most one proposal, one vote and one timeout are signed per view, no vote follows a timeout
//! in the same view, and the highest QC never decreases. Every change is journaled before it becomes visible
//! to peers.

use std::sync::Arc;

use crate::{
    chain::block::{Block, Payload},
    machine::InvalidProposal,
    message::{Proposal, Timeout, certificates_bytes},
    voting::{
        certificate::{QuorumCertificate, TimeoutCertificate, Verified},
        signer::ConsensusSigner,
        slot::Slot,
        vote::Vote,
    },
};
use quorate_types::{Committee, Digest, Protocol, ReplicaIndex, StatementKind, View};

/// The reason why a replica does not vote for a valid proposal (rule HS-V1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteRefusal {
    /// This replica voted in this view or in a later one.
    AlreadyVoted,
    /// This replica timed out in this view or in a later one.
    TimedOut,
    /// The proposal's parent certificate is from a view below this replica's locked view.
    Locked,
}

#[derive(Clone, Debug)]
pub(super) struct SafetyRecord {
    last_vote: Option<Vote>,
    last_timeout: Option<Timeout>,
    high_qc: Verified<QuorumCertificate>,
    /// The locked view. The replica votes for no block whose justification is from an earlier view (rule
    /// HS-V4).
    lock: View,
}

impl SafetyRecord {
    pub(super) fn new(committee: &Committee) -> Self {
        let high_qc = Verified::new_unchecked(QuorumCertificate::genesis(committee));
        Self { last_vote: None, last_timeout: None, high_qc, lock: View::ZERO }
    }

    pub(super) const fn high_qc(&self) -> &Verified<QuorumCertificate> {
        &self.high_qc
    }

    pub(super) const fn last_vote(&self) -> Option<&Vote> {
        self.last_vote.as_ref()
    }

    pub(super) const fn last_timeout(&self) -> Option<&Timeout> {
        self.last_timeout.as_ref()
    }

    pub(super) fn voted_at_or_after(&self, view: View) -> bool {
        self.last_vote.as_ref().is_some_and(|vote| vote.view >= view)
    }

    pub(super) fn timed_out_at_or_after(&self, view: View) -> bool {
        self.last_timeout.as_ref().is_some_and(|timeout| timeout.view >= view)
    }

    pub(super) fn may_propose(&self, signer: &ConsensusSigner, view: View) -> bool {
        signer.last_signed_slot(StatementKind::Proposal).view < view && !self.timed_out_at_or_after(view)
    }

    /// Replaces the highest QC if `qc` is higher. Returns whether it did.
    pub(super) fn raise_high_qc(&mut self, qc: &Verified<QuorumCertificate>) -> bool {
        let higher = qc.get().view > self.high_qc.get().view;
        if higher {
            self.high_qc = qc.clone();
        }
        higher
    }

    /// Signs this replica's only proposal for `view`, on top of its highest QC (rule HS-B3).
    pub(super) fn propose(
        &self,
        signer: &mut ConsensusSigner,
        view: View,
        entry: Option<TimeoutCertificate>,
        payload: Payload,
    ) -> Proposal {
        assert!(
            self.may_propose(signer, view),
            "a leader must not propose twice in a view, or after timing out in it"
        );
        let justify = self.high_qc.get().clone();
        let block = Arc::new(Block::new(view, signer.own_index(), justify, payload));
        let certificates = Digest::of(&certificates_bytes(block.justify(), entry.as_ref()));
        let signed = (view, block.id(), certificates);
        let signature = signer.sign(StatementKind::Proposal, Slot::for_view(view), &signed);
        Proposal { block, entry, signature }
    }

    /// Raises the lock to `view` (rule HS-V4). HotStuff-2 needs no separate lock, because its timeout
    /// certificates prove which blocks are safe to vote for (HS-B2).
    pub(super) fn raise_lock(&mut self, protocol: Protocol, view: View) {
        if protocol == Protocol::ChainedHotStuff {
            self.lock = self.lock.max(view);
        }
    }

    /// Signs this replica's only vote in the view of a valid block, and raises the lock to `locked_view`
    /// (rules HS-V1, HS-V2, HS-V4). `justify` is the certificate of the block's parent. Fails if this replica
    /// has already voted or timed out in that view or a later one, or if the parent is older than the lock.
    pub(super) fn vote(
        &mut self,
        signer: &mut ConsensusSigner,
        block: &Block,
        justify: &Verified<QuorumCertificate>,
        locked_view: View,
    ) -> Result<Vote, VoteRefusal> {
        if self.voted_at_or_after(block.view()) {
            return Err(VoteRefusal::AlreadyVoted);
        }
        // The timeout reported this replica's highest QC to the next leader, and a vote could make that
        // report stale.
        if self.timed_out_at_or_after(block.view()) {
            return Err(VoteRefusal::TimedOut);
        }
        // A block whose parent is older than the lock may conflict with a committed block.
        if justify.get().view < self.lock {
            return Err(VoteRefusal::Locked);
        }
        self.raise_lock(signer.committee().protocol(), locked_view);
        self.raise_high_qc(justify);
        let vote = signer.vote(StatementKind::Vote, block.view(), block);
        self.last_vote = Some(vote.clone());
        Ok(vote)
    }

    /// Signs this replica's only timeout for `view`. Returns `None` if it has already timed out in this or a
    /// later view.
    pub(super) fn sign_timeout(
        &mut self,
        signer: &mut ConsensusSigner,
        view: View,
        entry: Option<TimeoutCertificate>,
    ) -> Option<Timeout> {
        if self.timed_out_at_or_after(view) {
            return None;
        }
        let high_qc = self.high_qc.get().clone();
        let signature = signer.sign(StatementKind::Timeout, Slot::for_view(view), &(view, high_qc.view));
        let timeout = Timeout { view, high_qc, entry, sender: signer.own_index(), signature };
        self.last_timeout = Some(timeout.clone());
        Some(timeout)
    }

    /// Restores a vote from the journal unless a newer one is already restored. A checkpoint record repeats
    /// earlier records, so votes may be replayed out of order.
    pub(super) fn recover_vote(&mut self, vote: Vote) {
        if !self.voted_at_or_after(vote.view) {
            self.last_vote = Some(vote);
        }
    }

    pub(super) fn recover_timeout(&mut self, timeout: Timeout) {
        if !self.timed_out_at_or_after(timeout.view) {
            self.last_timeout = Some(timeout);
        }
    }
}

/// Checks that a proposal is valid, given its verified certificates (rule HS-B2). `justify` certifies the
/// block's parent, and `entry` is the timeout certificate with which the leader entered the view.
pub(super) fn check_proposal(
    protocol: Protocol,
    block: &Block,
    leader: ReplicaIndex,
    justify: &Verified<QuorumCertificate>,
    entry: Option<&Verified<TimeoutCertificate>>,
) -> Result<(), InvalidProposal> {
    if block.proposer() != leader {
        return Err(InvalidProposal::NotTheLeader(block.proposer()));
    }
    if justify.get().view >= block.view() {
        return Err(InvalidProposal::FutureJustification);
    }
    debug_assert_eq!(justify.get().block, block.parent(), "a block's justification must certify its parent");
    // A view starts with a QC of the previous view, or else with that view's timeout certificate.
    if justify.get().view.next() == block.view() {
        return Ok(());
    }
    match entry {
        Some(tc) if tc.get().view.next() == block.view() => {
            // In HotStuff-2, the parent must be at least as new as the TC's highest QC, so that no committed
            // block is abandoned. In chained HotStuff, the lock ensures this instead (HS-V4).
            let least = if protocol == Protocol::HotStuff2 { tc.get().high_qc.view } else { View::ZERO };
            if justify.get().view >= least { Ok(()) } else { Err(InvalidProposal::StaleJustification) }
        }
        Some(_) | None => Err(InvalidProposal::NoEntry),
    }
}

#[cfg(test)]
mod tests {
    use super::{ConsensusSigner, InvalidProposal, SafetyRecord, VoteRefusal, check_proposal};
    use crate::{Block, Payload, QuorumCertificate, TimeoutCertificate, Verified, Vote};
    use quorate_types::{
        Committee, Digest, Epoch, Height, Protocol, ReplicaIndex, SecretKey, StatementKind, View,
    };
    use std::sync::Arc;

    const LEADER: ReplicaIndex = ReplicaIndex::new(1);

    /// Returns a QC whose height decreases as `view` increases, to show that only views matter.
    fn qc(view: u64) -> QuorumCertificate {
        let (height, block) = (Height::new(100 - view), Digest::of(&view.to_le_bytes()));
        QuorumCertificate { view: View::new(view), height, block, signatures: Vec::new() }
    }

    fn tc(view: u64, proven: u64) -> TimeoutCertificate {
        TimeoutCertificate { view: View::new(view), timeouts: Vec::new(), high_qc: qc(proven) }
    }

    fn block(view: u64, justify: u64) -> Block {
        Block::new(View::new(view), LEADER, qc(justify), Payload::default())
    }

    #[test]
    fn a_proposal_needs_a_certificate_of_the_previous_view_and_a_qc_as_high_as_its_tc() {
        // Columns: the block's view, the justification's view, the TC's view with the view of its highest QC,
        // and the result.
        let cases = [
            (9, 8, None, Ok(())),
            (9, 7, None, Err(InvalidProposal::NoEntry)),
            (9, 7, Some((8, 7)), Ok(())),
            (9, 7, Some((8, 6)), Ok(())),
            (9, 6, Some((8, 7)), Err(InvalidProposal::StaleJustification)),
            (9, 6, Some((7, 6)), Err(InvalidProposal::NoEntry)),
            (9, 6, Some((9, 6)), Err(InvalidProposal::NoEntry)),
            (9, 9, None, Err(InvalidProposal::FutureJustification)),
            (9, 10, Some((8, 7)), Err(InvalidProposal::FutureJustification)),
        ];
        for (view, justify, entry, expected) in cases {
            let entry = entry.map(|(view, proven)| Verified::new_unchecked(tc(view, proven)));
            let check = |protocol| {
                let justified = Verified::new_unchecked(qc(justify));
                check_proposal(protocol, &block(view, justify), LEADER, &justified, entry.as_ref())
            };
            let what = format!("view {view}, justification from view {justify}, entry certificate {entry:?}");
            assert_eq!(check(Protocol::HotStuff2), expected, "{what}");
            // In chained HotStuff, the voters' locks reject stale justifications instead.
            let is_stale = expected == Err(InvalidProposal::StaleJustification);
            let expected = if is_stale { Ok(()) } else { expected };
            assert_eq!(check(Protocol::ChainedHotStuff), expected, "{what}");
        }
        let other = ReplicaIndex::new(2);
        let verdict =
            check_proposal(Protocol::default(), &block(9, 8), other, &Verified::new_unchecked(qc(8)), None);
        assert_eq!(verdict, Err(InvalidProposal::NotTheLeader(LEADER)));
    }

    /// A test fixture with one replica's safety record and signer.
    struct SafetyFixture {
        safety: SafetyRecord,
        signer: ConsensusSigner,
    }

    impl SafetyFixture {
        fn with_protocol(protocol: Protocol) -> Self {
            let key = SecretKey::from_seed(&[1; 32]);
            let committee = Committee::new(Digest::of(b"safety"), Epoch::new(1), vec![key.public()]);
            let committee =
                Arc::new(committee.expect("one key is a valid committee").with_protocol(protocol));
            let safety = SafetyRecord::new(&committee);
            Self { safety, signer: ConsensusSigner::new(committee, ReplicaIndex::new(0), key) }
        }

        fn vote(&mut self, view: u64, justify: u64, locks: u64) -> Result<Vote, VoteRefusal> {
            let (block, justify) = (block(view, justify), Verified::new_unchecked(qc(justify)));
            self.safety.vote(&mut self.signer, &block, &justify, View::new(locks))
        }

        fn may_propose(&self, view: u64) -> bool {
            self.safety.may_propose(&self.signer, View::new(view))
        }

        fn try_sign_timeout(&mut self, view: u64) -> bool {
            self.safety.sign_timeout(&mut self.signer, View::new(view), None).is_some()
        }
    }

    /// Tests the lock (rule HS-V4).
    #[test]
    fn in_chained_hotstuff_a_justification_below_the_lock_gets_no_vote() {
        let vote = |replica: &mut SafetyFixture, view, justify, locks| {
            replica.vote(view, justify, locks).map(|vote| vote.view)
        };
        let mut replica = SafetyFixture::with_protocol(Protocol::ChainedHotStuff);
        assert_eq!(vote(&mut replica, 7, 6, 5), Ok(View::new(7)));
        assert_eq!(vote(&mut replica, 8, 4, 3), Err(VoteRefusal::Locked));
        assert_eq!(
            vote(&mut replica, 8, 5, 4),
            Ok(View::new(8)),
            "a justification at the lock is accepted, even below the highest QC"
        );
        assert_eq!(vote(&mut replica, 9, 4, 3), Err(VoteRefusal::Locked), "the lock never decreases");
        replica.safety.raise_lock(Protocol::ChainedHotStuff, View::new(7));
        assert_eq!(vote(&mut replica, 9, 6, 5), Err(VoteRefusal::Locked));
        let mut replica = SafetyFixture::with_protocol(Protocol::HotStuff2);
        assert_eq!(vote(&mut replica, 7, 6, 5), Ok(View::new(7)));
        assert_eq!(
            vote(&mut replica, 8, 4, 3),
            Ok(View::new(8)),
            "HotStuff-2 relies on the timeout certificate instead of a lock"
        );
    }

    #[test]
    fn signed_messages_can_be_recovered_in_any_order() {
        let vote = |view| {
            SafetyFixture::with_protocol(Protocol::HotStuff2)
                .vote(view, view - 1, 0)
                .expect("a new replica can vote")
        };
        let mut replica = SafetyFixture::with_protocol(Protocol::HotStuff2);
        replica.safety.recover_vote(vote(5));
        replica.safety.recover_vote(vote(4));
        assert!(replica.safety.voted_at_or_after(View::new(5)));
        assert!(!replica.safety.voted_at_or_after(View::new(6)));
        replica.signer.recover_signed_slot(StatementKind::Proposal, super::Slot::for_view(View::new(7)));
        replica.signer.recover_signed_slot(StatementKind::Proposal, super::Slot::for_view(View::new(6)));
        assert!(!replica.may_propose(7) && replica.may_propose(8));
    }

    #[test]
    fn a_view_gets_one_vote_and_none_after_its_timeout() {
        let mut replica = SafetyFixture::with_protocol(Protocol::HotStuff2);
        let vote =
            |replica: &mut SafetyFixture, view, justify| replica.vote(view, justify, 0).map(|vote| vote.view);
        assert_eq!(vote(&mut replica, 5, 4), Ok(View::new(5)));
        assert_eq!(vote(&mut replica, 5, 3), Err(VoteRefusal::AlreadyVoted));
        assert_eq!(vote(&mut replica, 4, 3), Err(VoteRefusal::AlreadyVoted));
        assert_eq!(replica.signer.newest_signed_slot().view, View::new(5));
        assert!(replica.try_sign_timeout(7));
        assert_eq!(replica.signer.newest_signed_slot().view, View::new(7));
        assert!(!replica.try_sign_timeout(7), "only one timeout is signed per view");
        assert!(!replica.may_propose(7) && replica.may_propose(8));
        assert_eq!(vote(&mut replica, 6, 5), Err(VoteRefusal::TimedOut));
        assert_eq!(vote(&mut replica, 7, 5), Err(VoteRefusal::TimedOut));
        assert_eq!(vote(&mut replica, 8, 4), Ok(View::new(8)));
        assert_eq!(
            replica.safety.high_qc().get().view,
            View::new(4),
            "the highest QC rises with votes and never decreases"
        );
        replica.safety.propose(&mut replica.signer, View::new(9), None, Payload::default());
        assert_eq!(replica.signer.newest_signed_slot().view, View::new(9));
    }
}
