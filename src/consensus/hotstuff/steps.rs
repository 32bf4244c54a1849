//! The steps that a HotStuff replica takes as soon as it can: vote, form a certificate, time out, propose and
//! commit.
//!
//! Each step returns whether it made progress, and all are retried until none does. Invariant: the output
//! that persists a signed message comes before the output that sends it.

use std::sync::Arc;

use super::{
    agreement::{CandidateProposal, HotStuff},
    phases::phase_count,
};
use crate::{
    chain::block::{Block, Payload},
    conduct::misbehaviour::{SignatureVerified, SlotStatement},
    limits::MAX_UNCOMMITTED_BYTES,
    machine::{Agreement, Machine, Output},
    message::{HighestCertificates, Message},
    storage::record::{ConsensusRecord, StoredProposal, VoteEntry},
    voting::{
        certificate::{QuorumCertificate, TimeoutCertificate, Verified},
        slot::Slot,
        vote::Vote,
    },
};
use quorate_types::View;

impl Machine<HotStuff> {
    /// Returns whether a block still needs to be committed.
    ///
    /// This is the case if the current view's proposal has commands, or if an uncommitted block on the
    /// highest QC's chain has commands or was proposed after a timeout certificate.
    pub(super) fn chain_needs_a_commit(&self) -> bool {
        if self.protocol.candidate.as_ref().is_some_and(|candidate| !candidate.block.payload().is_empty()) {
            return true;
        }
        let highest = self.protocol.safety.high_qc().get().block;
        let Some(uncommitted) = self.tree.path_from_tip(highest) else { return false };
        // HS-I1: the replica that timed out may be waiting for a commit that the others have already seen.
        uncommitted.iter().any(|block| {
            let follows_timeout = block.justify().view.next() != block.view();
            !block.payload().is_empty() || follows_timeout
        })
    }

    /// Proposes when this replica leads the view and there is something to agree on (rules HS-B3, HS-I1). It
    /// first needs a certificate of the previous view, and all ancestors of the new block. Returns whether it
    /// proposed.
    pub(super) fn try_propose(&mut self) -> bool {
        let view = self.view();
        if !self.should_propose(view) {
            return false;
        }
        let justify = self.protocol.safety.high_qc().clone();
        // Without a QC of the previous view, the proposal must carry that view's timeout certificate.
        let entry = if justify.get().view.next() == view {
            None
        } else {
            let Some(tc) = self.protocol.pacemaker.entry_tc() else { return false };
            Some(tc.clone())
        };
        let Some(path) = self.tree.path_from_tip(justify.get().block) else {
            // The new block's ancestors are missing, so fetch them first.
            self.fetch.set_target(&justify);
            return false;
        };
        let payload = self.select_payload_unless_piling_up(&path);
        let entry_tc = entry.as_ref().map(|tc| tc.get().clone());
        let proposal = self.protocol.safety.propose(&mut self.signer, view, entry_tc, payload);
        let block = Arc::clone(&proposal.block);
        self.store_block(&block);
        self.outputs.push_back(Output::Persist(ConsensusRecord::Proposal {
            block: block.id(),
            proposal: StoredProposal::from_proposal(&proposal),
        }));
        self.outputs.push_back(Output::Broadcast(Message::Proposal(proposal.clone())));
        self.protocol.own_proposal = Some(proposal);
        self.protocol.candidate = Some(CandidateProposal { block, justify, entry });
        true
    }

    /// Returns whether this replica leads `view`, may still sign its proposal, and has something to agree on.
    fn should_propose(&self, view: View) -> bool {
        self.protocol.pacemaker.leader(view) == self.me
            && !self.is_signing_disabled()
            && self.protocol.safety.may_propose(&self.signer, view)
            && self.is_awake()
    }

    /// Selects the commands for a block that extends the uncommitted blocks in `path`. While certified blocks
    /// pile up without a commit, it selects none (rule CONS-D3).
    fn select_payload_unless_piling_up(&mut self, path: &[Arc<Block>]) -> Payload {
        let uncommitted_bytes: usize = path.iter().map(|block| block.size_bytes()).sum();
        let is_piling_up = uncommitted_bytes >= MAX_UNCOMMITTED_BYTES;
        if is_piling_up { Payload::default() } else { self.select_payload_after(path) }
    }

    /// Votes for the current view's proposal (the candidate), unless this replica has stopped signing, has
    /// already voted or timed out in the view, or its lock forbids the vote (rules HS-V1, HS-V2, HS-V3).
    /// Missing ancestors are fetched first. Returns whether it voted.
    pub(super) fn try_vote(&mut self) -> bool {
        if self.is_signing_disabled() {
            return false;
        }
        let Some(candidate) = &self.protocol.candidate else { return false };
        let block = Arc::clone(&candidate.block);
        if self.protocol.safety.voted_at_or_after(block.view())
            || self.protocol.safety.timed_out_at_or_after(block.view())
        {
            return false;
        }
        if self.tree.path_from_tip(block.parent()).is_none() {
            let justify = candidate.justify.clone();
            self.fetch.set_target(&justify);
            return false;
        }
        let justify = candidate.justify.clone();
        let entry = candidate.entry.clone();
        let locked_view = self.view_locked_by(&block);
        let Ok(vote) = self.protocol.safety.vote(&mut self.signer, &block, &justify, locked_view) else {
            return false;
        };
        self.store_block(&block);

        self.persist_vote(&vote, &justify, entry);
        self.outputs.push_back(Output::Broadcast(Message::Vote(vote.clone())));
        self.protocol.votes.add_vote(Verified::new_unchecked(vote));
        true
    }

    /// Appends a vote to the journal, with the certificates that a restart needs. `justify` is the quorum
    /// certificate (QC) in the block, and `entry` the timeout certificate that started the view, if any.
    fn persist_vote(
        &mut self,
        vote: &Vote,
        justify: &Verified<QuorumCertificate>,
        entry: Option<Verified<TimeoutCertificate>>,
    ) {
        // The vote's journal record omits the highest QC if the block already contains it.
        let high_qc = self.protocol.safety.high_qc().get();
        let high_qc = (!high_qc.certifies_same_block(justify.get())).then(|| high_qc.clone());
        let entry = match entry {
            Some(tc) => VoteEntry::Timeout(tc.into_inner()),
            None => VoteEntry::Justification,
        };
        self.outputs.push_back(Output::Persist(ConsensusRecord::Vote { vote: vote.clone(), entry, high_qc }));
    }

    /// Returns the view that a vote for `block` locks (rule HS-V4).
    ///
    /// If the parent is not in the tree, it is already committed. No lock is needed then, because every vote
    /// is for a descendant of the committed block.
    pub(super) fn view_locked_by(&self, block: &Block) -> View {
        self.tree.get(block.parent()).map_or(View::ZERO, |parent| parent.justify().view)
    }

    /// Forms the current view's quorum certificate (QC) from votes, or its timeout certificate (TC) from
    /// timeouts, and enters the next view. Returns whether it did.
    pub(super) fn try_certify(&mut self) -> bool {
        // View numbers saturate, so the certificate of the highest view would be formed again and again.
        let is_highest_possible_view = self.view().next() == self.view();
        if is_highest_possible_view {
            return false;
        }
        if let Some(qc) = self.protocol.votes.certificate(Slot::for_view(self.view())) {
            self.apply_qc(&qc);
            return true;
        }
        let Some(tc) = self.protocol.pacemaker.timeout_certificate() else { return false };
        self.apply_tc(&tc);
        // The next leader may have missed one of these timeouts, and would then wait for this certificate.
        let leader = self.protocol.pacemaker.leader(self.view());
        if leader != self.me {
            let message = Message::Certificates(self.highest_certificates());
            self.outputs.push_back(Output::Send { to: leader, message });
        }
        true
    }

    /// Times out if f + 1 replicas have timed out in the current view (rule HS-P4).
    pub(super) fn try_join_timeout(&mut self) -> bool {
        self.protocol.pacemaker.has_honest_timeout() && self.time_out()
    }

    /// Signs and broadcasts a timeout for the current view (rule HS-P3). Returns `false` if it has already
    /// timed out or may not sign.
    pub(super) fn time_out(&mut self) -> bool {
        if self.is_signing_disabled() {
            return false;
        }
        let entry = self.protocol.pacemaker.entry_tc().map(|tc| tc.get().clone());
        let view = self.view();
        let Some(timeout) = self.protocol.safety.sign_timeout(&mut self.signer, view, entry) else {
            return false;
        };
        self.observer.abandon_view(view, self.protocol.pacemaker.leader(view));
        // HS-P5: a peer that did not propose in its view gets a shorter timeout in its next turn.
        if self.protocol.candidate.is_none() && self.protocol.pacemaker.leader(self.view()) != self.me {
            self.protocol.pacemaker.mark_silent();
        }
        self.outputs.push_back(Output::Persist(ConsensusRecord::Timeout(timeout.clone())));
        self.outputs.push_back(Output::Broadcast(Message::Timeout(timeout.clone())));
        self.protocol.pacemaker.record_timeout(Verified::new_unchecked(timeout));
        true
    }

    /// Applies a verified timeout certificate and the QC inside it, and enters the next view.
    pub(super) fn apply_tc(&mut self, tc: &Verified<TimeoutCertificate>) {
        self.apply_qc(&tc.high_qc());
        self.protocol.pacemaker.store_tc_if_higher(tc);
        let had_longest_timer = self.protocol.pacemaker.is_timeout_at_maximum();
        // CONS-D3: if even the longest timeout was too short, blocks may be too large for the network.
        if self.enter_view_after(tc.get().view) && had_longest_timer {
            self.block_size_limit.record_view_failure();
        }
    }

    /// Enters the view after `certified`, the view of a verified certificate (rule HS-P1). Returns whether
    /// the view increased.
    pub(super) fn enter_view_after(&mut self, certified: View) -> bool {
        let rises = self.protocol.pacemaker.enter_view_after(certified);
        if rises {
            let view = self.view();
            self.protocol.votes.prune_before(Slot::for_view(view));
            self.equivocation_detector.prune_distant_slots(Slot::for_view(view));
            self.protocol.candidate = None;
            self.protocol.own_proposal = None;
        }
        rises
    }

    /// Returns the certificate of the block that `qc` commits, if `qc` completes a long enough chain of
    /// certified blocks in consecutive views (rule HS-C1).
    fn qc_committed_by(&self, qc: &QuorumCertificate) -> Option<QuorumCertificate> {
        // Walk back through the parents. Each must have been certified in the view just before its child's.
        let mut first = qc;
        for _ in 1..phase_count(self.committee.protocol()) {
            let block = self.tree.get(first.block)?;
            if block.view() != first.view || block.justify().view.next() != first.view {
                return None;
            }
            first = block.justify();
        }
        Some(first.clone())
    }

    /// Commits the block for which `qc` completes a long enough chain of certified blocks, together with that
    /// block's uncommitted ancestors. Does nothing if `qc` completes no such chain, or if one of those blocks
    /// is missing.
    pub(super) fn commit_with_qc(&mut self, qc: &QuorumCertificate) {
        let Some(justify) = self.qc_committed_by(qc) else { return };
        let Some(path) = self.tree.path_from_tip(justify.block) else { return };
        // Each block carries its parent's certificate, so the certificates are offset by one.
        let mut certificates: Vec<_> = path.iter().skip(1).map(|block| block.justify().clone()).collect();
        certificates.push(justify);
        for (block, certificate) in path.into_iter().zip(certificates) {
            self.commit(block, certificate);
        }
        self.protocol.pacemaker.record_commit(self.tree.committed_view());
        self.tree.prune(self.protocol.safety.high_qc().get().block);
    }

    pub(super) fn highest_certificates(&self) -> HighestCertificates {
        let high_qc = self.protocol.safety.high_qc().get().clone();
        let high_tc =
            self.protocol.pacemaker.high_tc().map(Verified::get).filter(|tc| tc.view > high_qc.view).cloned();
        HighestCertificates { high_qc, high_tc }
    }

    /// Records signed statements, and emits evidence if they conflict with earlier ones (rule CONS-Y1).
    pub(super) fn record_statements(
        &mut self,
        statements: impl IntoIterator<Item = SlotStatement>,
        checked: SignatureVerified,
    ) {
        let current = self.view();
        self.check_for_equivocation(Slot::for_view(current), statements, checked);
    }

    pub(super) fn own_vote_in(&self, view: View) -> Option<&Vote> {
        self.protocol.safety.last_vote().filter(|vote| vote.view == view)
    }
}
