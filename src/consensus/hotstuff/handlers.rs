//! HotStuff message handlers. Each one first applies the certificates in its message (rule HS-P2).

use std::sync::Arc;

use super::{
    agreement::{CandidateProposal, HotStuff},
    safety::check_proposal,
};
use crate::{
    chain::block::Block,
    conduct::misbehaviour::{SignatureVerified, SlotStatement},
    machine::{Agreement, InputRejection, Machine, Output},
    message::{HighestCertificates, Message, Proposal, Timeout},
    voting::{
        certificate::{ConsensusVerifyError, QuorumCertificate, TallyOutcome, TimeoutCertificate, Verified},
        vote::Vote,
    },
};
use quorate_types::{Millis, ReplicaIndex, StatementKind};

/// The number of views by which a peer's vote must lag before this replica responds with its newest
/// certificates. Smaller lags are normal in pipelined consensus.
const STALE_VOTE_LAG_VIEWS: u64 = 3;

impl Machine<HotStuff> {
    /// Answers a stale message with the newest certificates (rule HS-P6).
    fn reply_with_certificates(&mut self, now: Millis, to: ReplicaIndex) {
        let newest = Message::Certificates(self.highest_certificates());
        self.reply_to_lagging_peer(now, to, [newest]);
    }

    /// Verifies a proposal and applies its certificates: `justify`, the quorum certificate of the block's
    /// parent, and `entry`, the timeout certificate with which the leader entered the view. The first valid
    /// proposal of the current view becomes the candidate for this replica's vote.
    pub(super) fn handle_proposal(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        proposal: Proposal,
    ) -> Result<(), InputRejection> {
        let view = proposal.block.view();
        let leader = self.protocol.pacemaker.leader(view);
        let proposal = proposal.verify(&self.committee)?;
        // HS-P2: apply the certificates before checking the view.
        let (justify, entry) = self
            .apply_proposal_certificates(&proposal)
            .inspect_err(|_| self.report_invalid_proposal(&proposal))?;
        self.record_statements([SlotStatement::from_proposal(proposal.get())], SignatureVerified::Yes);
        let block = with_checked_justify(Arc::clone(&proposal.get().block), &justify);
        if view < self.view() {
            // It is too late to vote, but the block may still be needed, and the sender may be behind.
            self.store_late_block(&block);
            self.reply_with_certificates(now, from);
            return Ok(());
        }
        if view > self.view() {
            // Valid certificates would have advanced this replica to that view.
            self.report_invalid_proposal(&proposal);
            return Err(InputRejection::ViewAhead);
        }
        check_proposal(self.committee.protocol(), &block, leader, &justify, entry.as_ref())
            .inspect_err(|_| self.report_invalid_proposal(&proposal))?;
        match &self.protocol.candidate {
            // A retransmission is harmless, but a leader may propose only one block per view.
            Some(known) if known.block.id() == block.id() => Ok(()),
            Some(_) => Err(InputRejection::SecondProposal),
            None => {
                // HS-P5: the leader proposed in time, so its turns get the full timeout again.
                self.protocol.pacemaker.mark_responsive(leader);
                self.observer.record_proposal(now, self.base_view_timeout(), view, leader);
                self.add_pending_commands_of(&block);
                self.protocol.candidate = Some(CandidateProposal { block, justify, entry });
                Ok(())
            }
        }
    }

    /// Emits evidence against the signer of an invalid proposal (rule CONS-Y2).
    fn report_invalid_proposal(&mut self, proposal: &Verified<Proposal>) {
        let evidence = self.equivocation_detector.invalid_certificate_evidence(proposal.get());
        self.outputs.extend(evidence.map(|evidence| Output::Evidence(Box::new(evidence))));
    }

    /// Verifies and applies a proposal's certificates. Returns the parent block's QC, and the timeout
    /// certificate with which the leader entered the view, unless there is none or it is obsolete.
    fn apply_proposal_certificates(
        &mut self,
        proposal: &Verified<Proposal>,
    ) -> Result<(Verified<QuorumCertificate>, Option<Verified<TimeoutCertificate>>), ConsensusVerifyError>
    {
        let Proposal { block, entry, .. } = proposal.get();
        let justify = self.verify_qc(block.justify())?;
        self.apply_qc(&justify);
        let entry = match entry {
            Some(tc) => self.verify_tc(tc.clone())?,
            None => None,
        };
        if let Some(tc) = &entry {
            self.apply_tc(tc);
        }
        Ok((justify, entry))
    }

    /// Stores a block that arrived after its own certificate, so that it need not be fetched.
    fn store_late_block(&mut self, block: &Arc<Block>) {
        let certificate = self.protocol.safety.high_qc().clone();
        if certificate.get().block == block.id() && self.tree.path_from_tip(block.parent()).is_some() {
            self.store_block(block);
            // With this block in place, its parent's certificate or its own may complete a commit.
            self.commit_with_qc(block.justify());
            self.commit_with_qc(certificate.get());
        }
    }

    /// Checks the signatures in a timeout certificate for equivocation, and for any of this replica that are
    /// missing from its journal (rule CONS-R2).
    fn inspect_signatures_in_tc(&mut self, tc: &TimeoutCertificate) {
        self.record_statements(SlotStatement::from_timeout_certificate(tc), SignatureVerified::Yes);
        self.record_statements(
            SlotStatement::from_quorum_certificate(StatementKind::Vote, &tc.high_qc),
            SignatureVerified::Yes,
        );
        let has_own_timeout = tc.timeouts.iter().any(|timeout| timeout.signer == self.me);
        if has_own_timeout && !self.protocol.safety.timed_out_at_or_after(tc.view) {
            self.mark_journal_lost(tc.view);
        }
        self.detect_lost_journal_in_qc(StatementKind::Vote, &tc.high_qc);
    }

    /// Verifies and counts a vote for the current or the next view. An older vote is only checked for
    /// equivocation, and a later one is rejected. A vote of this replica that its journal lacks stops all
    /// further signing.
    pub(super) fn handle_vote(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        vote: Vote,
    ) -> Result<(), InputRejection> {
        let view = vote.view;
        let current = self.view();
        if vote.voter == self.me && !self.protocol.safety.voted_at_or_after(view) {
            // CONS-R2: this replica signed a vote that is missing from its journal.
            self.mark_journal_lost(vote.verify(&self.committee)?.get().view);
            return Ok(());
        }
        // An old vote cannot count, but it may be evidence of equivocation or show that its sender is behind.
        if view < current {
            self.record_statements(
                [SlotStatement::from_vote(StatementKind::Vote, &vote)],
                SignatureVerified::No,
            );
            if view.number().saturating_add(STALE_VOTE_LAG_VIEWS) <= current.number() {
                self.reply_with_certificates(now, from);
            }
            return Ok(());
        }
        // Peers may be one view ahead. Storing votes for later views would let a peer fill the memory.
        if view > current.next() {
            return Err(InputRejection::ViewAhead);
        }
        if self.protocol.votes.contains_vote(&vote) {
            return Ok(());
        }
        let vote = vote.verify(&self.committee)?;
        self.record_statements(
            [SlotStatement::from_vote(StatementKind::Vote, vote.get())],
            SignatureVerified::Yes,
        );
        match self.protocol.votes.add_vote(vote) {
            TallyOutcome::Added | TallyOutcome::Duplicate => Ok(()),
            TallyOutcome::Contradiction => Err(InputRejection::SecondVote),
        }
    }

    /// Applies the certificates in a peer's timeout message, and counts the timeout if it is for the current
    /// view. A peer that is behind receives this replica's highest quorum certificate (QC) and timeout
    /// certificate (TC).
    pub(super) fn handle_timeout(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        timeout: Timeout,
    ) -> Result<(), InputRejection> {
        // HS-P6: peers send many stale timeouts during an outage, so they are answered without verification.
        if !self.is_timeout_relevant(&timeout) {
            self.record_statements([SlotStatement::from_timeout(&timeout)], SignatureVerified::No);
            self.reply_with_certificates(now, from);
            return Ok(());
        }
        let mut timeout = timeout.verify(&self.committee)?.into_inner();
        self.record_statements([SlotStatement::from_timeout(&timeout)], SignatureVerified::Yes);
        // HS-P2: the certificates may advance the view, so apply them before checking it.
        self.apply_certificates_in(&mut timeout)?;
        // A peer in the same view with an older QC may be waiting for a commit that the other, now idle,
        // replicas have seen.
        let has_older_qc = timeout.high_qc.view < self.protocol.safety.high_qc().get().view;
        let is_for_past_view = timeout.view < self.view();
        if is_for_past_view || has_older_qc {
            self.reply_with_certificates(now, from);
        }
        if is_for_past_view {
            return Ok(());
        }
        if timeout.view > self.view() {
            // Valid certificates would have advanced this replica to that view.
            return Err(InputRejection::ViewAhead);
        }
        self.protocol.pacemaker.record_timeout(Verified::new_unchecked(timeout));
        Ok(())
    }

    /// Verifies and applies the quorum certificate and the timeout certificate (TC) in a timeout message. The
    /// TC is removed: no signature covers it, so a peer could make the stored timeout arbitrarily large.
    fn apply_certificates_in(&mut self, timeout: &mut Timeout) -> Result<(), InputRejection> {
        let high_qc = self.verify_qc(&timeout.high_qc)?;
        self.apply_qc(&high_qc);
        timeout.high_qc = high_qc.into_inner();
        if let Some(tc) = timeout.entry.take() {
            self.apply_tc_if_newer(&tc)?;
        }
        Ok(())
    }

    /// Returns whether a timeout can change this replica's state.
    ///
    /// It can if it is for the current or a later view, carries a newer certificate (rule HS-P6), or contains
    /// a vote of this replica that is missing from the journal (rule CONS-R2).
    fn is_timeout_relevant(&self, timeout: &Timeout) -> bool {
        let Timeout { view, high_qc, entry, .. } = timeout;
        *view >= self.view()
            || high_qc.view > self.protocol.safety.high_qc().get().view
            || entry.as_ref().is_some_and(|tc| tc.view >= self.view())
            || !self.protocol.safety.voted_at_or_after(high_qc.view)
                && high_qc.signatures.iter().any(|(signer, _)| *signer == self.me)
    }

    /// Applies a peer's highest certificates, if they are newer than this replica's.
    pub(super) fn handle_certificates(
        &mut self,
        certificates: HighestCertificates,
    ) -> Result<(), InputRejection> {
        // A QC that is not higher changes nothing, so it need not be verified.
        if certificates.high_qc.view > self.protocol.safety.high_qc().get().view {
            let qc = self.verify_qc(&certificates.high_qc)?;
            self.apply_qc(&qc);
        }
        certificates.high_tc.map_or(Ok(()), |tc| self.apply_tc_if_newer(&tc))
    }

    /// Verifies and applies a TC if it leads to a later view.
    ///
    /// An older TC adds nothing, because its highest QC is not above the QC that an honest sender includes
    /// with it. Peers repeat such TCs during an outage, so skipping them avoids useless signature checks.
    fn apply_tc_if_newer(&mut self, tc: &TimeoutCertificate) -> Result<(), InputRejection> {
        if tc.view >= self.view() {
            let tc = tc.clone().verify(&self.committee)?;
            self.inspect_signatures_in_tc(tc.get());
            self.apply_tc(&tc);
        }
        Ok(())
    }

    /// Verifies a timeout certificate (TC). Returns `None`, without verifying it, if it is older than the
    /// previous view, because it then cannot advance the view or justify a proposal.
    fn verify_tc(
        &mut self,
        tc: TimeoutCertificate,
    ) -> Result<Option<Verified<TimeoutCertificate>>, ConsensusVerifyError> {
        if tc.view.next() < self.view() {
            return Ok(None);
        }
        let verified = tc.verify(&self.committee)?;
        self.inspect_signatures_in_tc(verified.get());
        Ok(Some(verified))
    }
}

/// Returns `block` with its parent's certificate replaced by the verified copy `justify`, so that only
/// verified bytes are stored and served.
pub(super) fn with_checked_justify(block: Arc<Block>, justify: &Verified<QuorumCertificate>) -> Arc<Block> {
    if block.justify() == justify.get() {
        return block;
    }
    Arc::new(Arc::unwrap_or_clone(block).with_justify(justify.get().clone()))
}
