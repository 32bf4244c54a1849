//! HotStuff message handlers. Each one first applies the certificates in its message (rule HS-P2).

use std::sync::Arc;

use super::{
    agreement::{Candidate, HotStuff},
    safety::check_proposal,
};
use crate::{
    chain::block::Block,
    conduct::misbehaviour::{Checked, Spoken},
    machine::{Agreement, Machine, Output, Rejected},
    message::{Certificates, Message, Proposal, Timeout},
    voting::{
        certificate::{CertificateError, Counted, QuorumCertificate, TimeoutCertificate, Verified},
        vote::Vote,
    },
};
use quorate_types::{Millis, ReplicaIndex, StatementKind};

/// How many views a vote must lag before it gets a response. Smaller delays are normal in a pipeline.
const USUAL_LATENESS_VIEWS: u64 = 3;

impl Machine<HotStuff> {
    /// Answers a stale message with the newest certificates (rule HS-P6).
    fn answer_certificates(&mut self, now: Millis, to: ReplicaIndex) {
        let newest = Message::Certificates(self.certificates());
        self.answer_stale(now, to, [newest]);
    }

    pub(super) fn handle_proposal(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        proposal: Proposal,
    ) -> Result<(), Rejected> {
        let view = proposal.block.view();
        let leader = self.protocol.pacemaker.leader(view);
        let proposal = proposal.verify(&self.committee)?;
        // HS-P2: apply the certificates before checking the view.
        let (justify, entry) =
            self.absorb_certificates_of(&proposal).inspect_err(|_| self.accuse(&proposal))?;
        self.hear([Spoken::proposal(proposal.get())], Checked::Yes);
        let block = with_checked_justify(Arc::clone(&proposal.get().block), &justify);
        if view < self.view() {
            self.take_overtaken_block(&block);
            self.answer_certificates(now, from);
            return Ok(());
        }
        if view > self.view() {
            self.accuse(&proposal); // Valid certificates would have advanced this replica to that view.
            return Err(Rejected::ViewAhead);
        }
        check_proposal(self.committee.protocol(), &block, leader, &justify, entry.as_ref())
            .inspect_err(|_| self.accuse(&proposal))?;
        match &self.protocol.candidate {
            Some(known) if known.block.id() == block.id() => Ok(()),
            Some(_) => Err(Rejected::SecondProposal),
            None => {
                self.protocol.pacemaker.heard(leader); // HS-P5: a new proposal for the current view.
                self.observer.take_proposal((now, self.usual_timer()), view, leader);
                self.wait_for_commands_of(&block);
                self.protocol.candidate = Some(Candidate { block, justify, entry });
                Ok(())
            }
        }
    }

    /// Emits evidence against the signer of an invalid proposal (rule CONS-Y2).
    fn accuse(&mut self, proposal: &Verified<Proposal>) {
        let evidence = self.witness.invalid_certificate(proposal.get());
        self.outputs.extend(evidence.map(|evidence| Output::Evidence(Box::new(evidence))));
    }

    fn absorb_certificates_of(
        &mut self,
        proposal: &Verified<Proposal>,
    ) -> Result<(Verified<QuorumCertificate>, Option<Verified<TimeoutCertificate>>), CertificateError> {
        let Proposal { block, entry, .. } = proposal.get();
        let justify = self.verify_qc(block.justify())?;
        self.absorb_qc(&justify);
        let entry = entry.as_ref().map(|tc| self.verify_tc(tc.clone())).transpose()?.flatten();
        if let Some(tc) = &entry {
            self.absorb_tc(tc);
        }
        Ok((justify, entry))
    }

    /// Stores a block that arrived after its own certificate, so that it need not be fetched.
    fn take_overtaken_block(&mut self, block: &Arc<Block>) {
        let certificate = self.protocol.safety.high_qc().clone();
        if certificate.get().block == block.id() && self.tree.path(block.parent()).is_some() {
            self.store_block(block);
            self.commit_by(block.justify());
            self.commit_by(certificate.get());
        }
    }

    /// Searches a TC for signatures of this replica that are missing from its journal (rule CONS-R2).
    fn look_for_own_timeout(&mut self, tc: &TimeoutCertificate) {
        self.hear(Spoken::timeouts(tc), Checked::Yes);
        self.hear(Spoken::votes(StatementKind::Vote, &tc.high_qc), Checked::Yes);
        let mine = tc.timeouts.iter().any(|timeout| timeout.signer == self.me);
        if mine && !self.protocol.safety.timed_out_at_or_after(tc.view) {
            self.remember_forgotten(tc.view);
        }
        self.look_for_own_vote(StatementKind::Vote, &tc.high_qc);
    }

    pub(super) fn handle_vote(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        vote: Vote,
    ) -> Result<(), Rejected> {
        let (view, current) = (vote.view, self.view());
        if vote.voter == self.me && !self.protocol.safety.voted_at_or_after(view) {
            self.remember_forgotten(vote.verify(&self.committee)?.get().view);
            return Ok(());
        }
        if view < current {
            self.hear([Spoken::vote(StatementKind::Vote, &vote)], Checked::No);
            if view.number().saturating_add(USUAL_LATENESS_VIEWS) <= current.number() {
                self.answer_certificates(now, from);
            }
            return Ok(());
        }
        if view > current.next() {
            return Err(Rejected::ViewAhead);
        }
        if self.protocol.votes.has(&vote) {
            return Ok(());
        }
        let vote = vote.verify(&self.committee)?;
        self.hear([Spoken::vote(StatementKind::Vote, vote.get())], Checked::Yes);
        match self.protocol.votes.count(vote) {
            Counted::Yes | Counted::Again => Ok(()),
            Counted::Contradiction => Err(Rejected::SecondVote),
        }
    }

    pub(super) fn handle_timeout(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        timeout: Timeout,
    ) -> Result<(), Rejected> {
        if !self.teaches(&timeout) {
            self.hear([Spoken::timeout(&timeout)], Checked::No);
            self.answer_certificates(now, from);
            return Ok(());
        }
        let mut timeout = timeout.verify(&self.committee)?.into_inner();
        self.hear([Spoken::timeout(&timeout)], Checked::Yes);
        // HS-P2: apply the certificates before checking the view.
        let high_qc = self.verify_qc(&timeout.high_qc)?;
        self.absorb_qc(&high_qc);
        timeout.high_qc = high_qc.into_inner();
        // Drop the TC after use. No signature covers it, so a peer could make the stored timeout arbitrarily
        // large.
        if let Some(tc) = timeout.entry.take() {
            self.take_tc(&tc)?;
        }
        // A peer in the same view with an older QC may be waiting for a commit that the other, now idle,
        // replicas have seen.
        if timeout.view < self.view() || timeout.high_qc.view < self.protocol.safety.high_qc().get().view {
            self.answer_certificates(now, from);
        }
        if timeout.view < self.view() {
            return Ok(());
        }
        if timeout.view > self.view() {
            return Err(Rejected::ViewAhead);
        }
        self.protocol.pacemaker.record_timeout(Verified::vouch(timeout));
        Ok(())
    }

    /// Returns whether a timeout can change this replica's state.
    ///
    /// It can if it is for the current or a later view, carries a newer certificate (rule HS-P6), or contains
    /// a vote of this replica that is missing from the journal (rule CONS-R2).
    fn teaches(&self, timeout: &Timeout) -> bool {
        let Timeout { view, high_qc, entry, .. } = timeout;
        *view >= self.view()
            || high_qc.view > self.protocol.safety.high_qc().get().view
            || entry.as_ref().is_some_and(|tc| tc.view >= self.view())
            || !self.protocol.safety.voted_at_or_after(high_qc.view)
                && high_qc.signatures.iter().any(|(signer, _)| *signer == self.me)
    }

    pub(super) fn handle_certificates(&mut self, certificates: Certificates) -> Result<(), Rejected> {
        // A QC that is not higher changes nothing, so it need not be verified.
        if certificates.high_qc.view > self.protocol.safety.high_qc().get().view {
            let qc = self.verify_qc(&certificates.high_qc)?;
            self.absorb_qc(&qc);
        }
        certificates.high_tc.map_or(Ok(()), |tc| self.take_tc(&tc))
    }

    /// Verifies and applies a TC if it leads to a later view.
    ///
    /// An older TC adds nothing, because its highest QC is not above the QC that an honest sender includes
    /// with it. Peers repeat such TCs during an outage, so skipping them avoids useless signature checks.
    fn take_tc(&mut self, tc: &TimeoutCertificate) -> Result<(), Rejected> {
        if tc.view >= self.view() {
            let tc = tc.clone().verify(&self.committee)?;
            self.look_for_own_timeout(tc.get());
            self.absorb_tc(&tc);
        }
        Ok(())
    }

    /// Verifies a TC. Returns `None` if it is older than the previous view, because it then cannot advance
    /// the view or justify a proposal.
    fn verify_tc(
        &mut self,
        tc: TimeoutCertificate,
    ) -> Result<Option<Verified<TimeoutCertificate>>, CertificateError> {
        if tc.view.next() < self.view() {
            return Ok(None);
        }
        let verified = tc.verify(&self.committee)?;
        self.look_for_own_timeout(verified.get());
        Ok(Some(verified))
    }
}

/// Returns `block` with its justification replaced by the verified copy, so that only verified bytes are
/// stored and served.
pub(super) fn with_checked_justify(block: Arc<Block>, justify: &Verified<QuorumCertificate>) -> Arc<Block> {
    if block.justify() == justify.get() {
        return block;
    }
    Arc::new(Arc::unwrap_or_clone(block).with_justify(justify.get().clone()))
}
