//! The HotStuff state of a replica, and its implementation of the `Agreement` trait.
//!
//! The protocol steps are in `steps`, and the message handlers are in `handlers`. Invariant: all journaled
//! parts of this state can be restored from the safety record and the certificates.

use std::sync::Arc;

use super::{pacemaker::Pacemaker, phases::phase_count, safety::SafetyRecord};
use crate::{
    chain::block::Block,
    conduct::misbehaviour::{SignatureVerified, SlotStatement},
    machine::{Agreement, Config, InputRejection, Machine, Output, RecoveryError, TimerAdjustment},
    message::{Message, Proposal},
    storage::{
        checkpoint_record::{HotStuffSafety, ProtocolSafetyState},
        record::{ConsensusRecord, StoredProposal},
    },
    voting::{
        certificate::{ConsensusVerifyError, QuorumCertificate, TimeoutCertificate, Verified, check_signers},
        votes::VoteCollector,
    },
};
use quorate_types::{Millis, ReplicaIndex, StatementKind, View};

/// The first valid proposal of the current view, kept until its parent block arrives.
#[derive(Clone, Debug)]
pub(super) struct CandidateProposal {
    pub(super) block: Arc<Block>,
    pub(super) justify: Verified<QuorumCertificate>,
    pub(super) entry: Option<Verified<TimeoutCertificate>>,
}

/// The replica state that is specific to the two HotStuff variants.
#[derive(Clone, Debug)]
pub(crate) struct HotStuff {
    pub(super) safety: SafetyRecord,
    pub(super) pacemaker: Pacemaker,
    pub(super) votes: VoteCollector,
    pub(super) candidate: Option<CandidateProposal>,
    /// This replica's proposal for the current view, kept for resending.
    pub(super) own_proposal: Option<Proposal>,
}

impl HotStuff {
    pub(crate) fn new(config: &Config) -> Self {
        let committee = &config.committee;
        let size = committee.size();
        Self {
            safety: SafetyRecord::new(committee),
            pacemaker: Pacemaker::new(size, config.times, phase_count(committee.protocol())),
            votes: VoteCollector::new(StatementKind::Vote, size),
            candidate: None,
            own_proposal: None,
        }
    }
}

impl Machine<HotStuff> {
    /// Returns whether the known certificates show unfinished work: the current view was entered after a
    /// timeout, or a block still needs to be committed. The leader sees the same certificates, so it does not
    /// go idle either (rule HS-I1).
    fn certificates_show_pending_work(&self) -> bool {
        // A replica that has the previous view's QC has nothing to wait for, even if it also has that view's
        // TC.
        let entered_by_tc = self.high_qc().get().view.next() != self.view();
        entered_by_tc || self.chain_needs_a_commit()
    }
}

#[cfg(test)]
impl Machine<HotStuff> {
    /// Returns whether `leader` is marked as silent, because no proposal from it arrived in time during its
    /// last turn (rule HS-P5).
    pub(crate) fn is_leader_silent(&self, leader: ReplicaIndex) -> bool {
        self.protocol.pacemaker.is_silent(leader)
    }
}

impl Agreement for Machine<HotStuff> {
    fn handle_statement(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        message: Message,
    ) -> Result<(), InputRejection> {
        self.protocol.pacemaker.record_peer_activity(now, from); // HS-P7: the peer is not absent.
        match message {
            Message::Proposal(proposal) => self.handle_proposal(now, from, proposal),
            Message::Vote(vote) => self.handle_vote(now, from, vote),
            Message::Timeout(timeout) => self.handle_timeout(now, from, timeout),
            Message::Certificates(certificates) => self.handle_certificates(certificates),
            Message::BlockResponse(response) => self.handle_block_response(from, response),
            // The shared state machine handles all of these itself, except PBFT's messages.
            Message::Pbft(_)
            | Message::Commands(_)
            | Message::BlockRequest(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_) => Err(InputRejection::OtherProtocol),
        }
    }

    /// Times out of the view if its timer has expired. If the replica has timed out already, resends that
    /// timeout. Also rebroadcasts the oldest pending commands, in case the peers lack them, except at the
    /// first timeout under a leader that is known to be unresponsive.
    fn handle_timer(&mut self, now: Millis) {
        if !self.protocol.pacemaker.timer_expired(now) {
            return;
        }
        // A leader that missed its last turn is expected to miss this one too. That is no sign that peers
        // lack commands, so do not rebroadcast them.
        let was_miss_expected = self.protocol.pacemaker.is_leader_unresponsive();
        let has_signed_new_timeout = self.time_out();
        if was_miss_expected && has_signed_new_timeout {
            return;
        }
        if !has_signed_new_timeout && let Some(timeout) = self.protocol.safety.last_timeout().cloned() {
            // HS-P3: resend the stored timeout, and the vote that the leader may have missed.
            let vote = self.own_vote_in(timeout.view).cloned();
            self.outputs.extend(vote.map(|vote| Output::Broadcast(Message::Vote(vote))));
            self.outputs.push_back(Output::Broadcast(Message::Timeout(timeout)));
        }
        self.rebroadcast_oldest_commands();
    }

    /// Takes protocol steps until none is possible, and then starts or stops the view timer.
    fn advance(&mut self, now: Millis) {
        while self.try_vote() || self.try_certify() || self.try_join_timeout() || self.try_propose() {}
        // CONS-O3: the leader is judged on its delay only while it has work and has not proposed. A peer's
        // command does not count as work, because it may not have reached the leader.
        let awaits_proposal = self.protocol.candidate.is_none()
            && (self.pending.has_pending_from(self.me) || self.certificates_show_pending_work());
        self.observer.update_proposal_wait(now, self.view(), awaits_proposal);
        // HS-I1: an idle replica expects no proposal, so its view must not time out.
        if self.is_awake() {
            self.protocol.pacemaker.start_timer(now);
        } else {
            self.protocol.pacemaker.stop_timer();
        }
    }

    fn deadline(&self) -> Option<Millis> {
        self.protocol.pacemaker.deadline()
    }

    fn base_view_timeout(&self) -> Millis {
        self.protocol.pacemaker.base_timeout()
    }

    fn set_timer_adjustment(&mut self, adjustment: TimerAdjustment) {
        self.protocol.pacemaker.set_timer_adjustment(adjustment);
    }

    fn own_statements(&self) -> Vec<Message> {
        let view = self.view();
        let mut messages = vec![Message::Certificates(self.highest_certificates())];
        messages.extend(self.protocol.own_proposal.clone().map(Message::Proposal));
        messages.extend(self.own_vote_in(view).cloned().map(Message::Vote));
        let timeout = self.protocol.safety.last_timeout().filter(|timeout| timeout.view == view);
        messages.extend(timeout.cloned().map(Message::Timeout));
        messages
    }

    /// Returns `None`, because HotStuff needs no separate progress message. A lagging peer sends messages for
    /// an earlier view, and the responses to them bring it up to date (rule HS-P6).
    fn position(&self) -> Option<Message> {
        None
    }

    fn view(&self) -> View {
        self.protocol.pacemaker.view()
    }

    /// Returns whether there is a pending command or an unfinished chain (rule HS-I1).
    fn is_awake(&self) -> bool {
        !self.pending.is_empty() || self.certificates_show_pending_work()
    }

    fn stored_statement_counts(&self) -> (usize, usize) {
        (self.protocol.votes.len(), self.protocol.pacemaker.timeout_count())
    }

    fn high_qc(&self) -> &Verified<QuorumCertificate> {
        self.protocol.safety.high_qc()
    }

    /// Verifies `qc`. If it certifies the same block as the highest QC, returns the local copy of that QC
    /// instead. Also checks its votes for equivocation, and for a vote of this replica that is missing from
    /// the journal.
    fn verify_qc(
        &mut self,
        qc: &QuorumCertificate,
    ) -> Result<Verified<QuorumCertificate>, ConsensusVerifyError> {
        let known = self.high_qc();
        if qc.certifies_same_block(known.get()) {
            let known = known.clone();
            // These signatures are unverified, so search them for evidence only if the signer list has a
            // valid size and order.
            if check_signers(&self.committee, qc.signatures.iter().map(|(signer, _)| *signer)).is_ok() {
                self.record_statements(
                    SlotStatement::from_quorum_certificate(StatementKind::Vote, qc),
                    SignatureVerified::No,
                );
            }
            return Ok(known);
        }
        let verified = qc.clone().verify(&self.committee)?;
        self.detect_lost_journal_in_qc(StatementKind::Vote, verified.get());
        self.record_statements(
            SlotStatement::from_quorum_certificate(StatementKind::Vote, verified.get()),
            SignatureVerified::Yes,
        );
        Ok(verified)
    }

    /// Applies a verified quorum certificate: raises the highest QC, advances the view, and commits any
    /// blocks whose commit rule `qc` satisfies (rules HS-V2, HS-P1, HS-C1). Does nothing unless `qc` is
    /// higher than the highest QC so far.
    fn apply_qc(&mut self, qc: &Verified<QuorumCertificate>) {
        let is_new_highest = self.protocol.safety.raise_high_qc(qc);
        if !is_new_highest {
            return;
        }
        if self.enter_view_after(qc.get().view) {
            // HS-P5: a quorum received the leader's proposal in time, even if it arrives here late.
            let leader = self.protocol.pacemaker.leader(qc.get().view);
            self.protocol.pacemaker.mark_responsive(leader);
            self.protocol.pacemaker.record_view_success();
        }
        // Committing needs every block up to the certified one, so fetch them if any is missing.
        if self.tree.path_from_tip(qc.get().block).is_some() {
            self.commit_with_qc(qc.get());
        } else {
            self.fetch.set_target(qc);
        }
    }

    fn has_blocks_for(&self, qc: &QuorumCertificate) -> bool {
        self.tree.path_from_tip(qc.block).is_some()
    }

    fn build_fetch_response(&self, chain: Vec<Arc<Block>>) -> Option<Message> {
        self.certified_prefix(chain).map(Message::BlockResponse)
    }

    fn on_committed_block_changed(&mut self) {
        self.protocol.pacemaker.record_commit(self.tree.committed_view());
    }

    /// Continues from a checkpoint that was just installed: commits the blocks above it that the highest
    /// quorum certificate (QC) commits, or fetches them if any is missing.
    fn resume_after_checkpoint(&mut self) {
        let high_qc = self.high_qc().clone();
        if self.tree.path_from_tip(high_qc.get().block).is_some() {
            self.commit_with_qc(high_qc.get());
        } else {
            // Blocks above the checkpoint are still missing. Restart the fetch without the progress of the
            // old one.
            self.fetch.clear_target();
            self.fetch.set_target(&high_qc);
        }
    }

    /// Returns what a checkpoint record must hold so that this replica never contradicts its own signatures
    /// after a restart: its last signed messages, and its highest quorum and timeout certificates.
    fn safety_state_to_store(&self) -> ProtocolSafetyState {
        let HotStuff { safety, pacemaker, own_proposal, .. } = &self.protocol;
        ProtocolSafetyState::HotStuff(Box::new(HotStuffSafety {
            vote: safety.last_vote().cloned(),
            timeout: safety.last_timeout().cloned(),
            proposal: own_proposal.as_ref().map(|own| (own.block.id(), StoredProposal::from_proposal(own))),
            proposed: self.signer.last_signed_slot(StatementKind::Proposal).view,
            checkpoints: self.signer.checkpoint_votes().cloned().collect(),
            high_qc: safety.high_qc().get().clone(),
            high_tc: pacemaker.high_tc().map(|tc| tc.get().clone()),
            forgotten: self.lost_journal_view,
        }))
    }

    fn recover_certificate(&mut self, qc: &Verified<QuorumCertificate>) {
        self.protocol.safety.raise_high_qc(qc);
    }

    fn recover(&mut self, record: ConsensusRecord) -> Result<(), RecoveryError> {
        self.recover_statement(record)
    }

    fn recover_safety(&mut self, safety: ProtocolSafetyState) -> Result<(), RecoveryError> {
        match safety {
            ProtocolSafetyState::HotStuff(safety) => self.recover_safety_state(*safety),
            ProtocolSafetyState::Pbft(_) => Err(RecoveryError::AnotherProtocol),
        }
    }

    fn resume(&mut self) -> Vec<Message> {
        self.resume_view()
    }
}
