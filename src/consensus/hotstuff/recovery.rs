//! Restores HotStuff votes, timeouts and proposals from the journal (rule HS-R1).

use std::sync::Arc;

use super::agreement::{CandidateProposal, HotStuff};
use crate::{
    machine::{Agreement, Machine, RecoveryError},
    message::Message,
    storage::{
        checkpoint_record::HotStuffSafety,
        record::{ConsensusRecord, VoteEntry},
    },
    voting::{
        certificate::{QuorumCertificate, TimeoutCertificate, Verified},
        slot::Slot,
    },
};
use quorate_types::{StatementKind, View};

impl Machine<HotStuff> {
    /// Restores a block or a signed message from one journal record, with the certificates that it relied on.
    pub(super) fn recover_statement(&mut self, record: ConsensusRecord) -> Result<(), RecoveryError> {
        match record {
            ConsensusRecord::Block(block) => {
                // Only blocks with verified justifications are stored.
                self.recover_certificate(&Verified::new_unchecked(block.justify().clone()));
                self.tree.insert(block);
            }
            ConsensusRecord::Proposal { block, proposal } => {
                let block = self.tree.get(block).ok_or(RecoveryError::MissingBlock(block))?;
                self.signer.recover_signed_slot(StatementKind::Proposal, Slot::for_view(block.view()));
                let proposal = proposal.with_block(Arc::clone(block));
                if let Some(tc) = proposal.entry.clone() {
                    self.protocol.pacemaker.store_tc_if_higher(&Verified::new_unchecked(tc));
                }
                self.protocol.own_proposal = Some(proposal);
            }
            ConsensusRecord::Vote { vote, entry, high_qc } => {
                self.check_own_signer(vote.voter)?;
                let block = self.tree.get(vote.block).ok_or(RecoveryError::MissingBlock(vote.block))?;
                let justify = block.justify().clone();
                let locked_view = self.view_locked_by(block);
                self.signer.recover_signed_slot(StatementKind::Vote, Slot::for_view(vote.view));
                self.protocol.safety.recover_vote(vote);
                self.protocol.safety.raise_lock(self.committee.protocol(), locked_view);
                // The view was entered with the certificate in the block, or with a timeout certificate.
                let entry_tc = match entry {
                    VoteEntry::Justification => None,
                    VoteEntry::Timeout(tc) => Some(tc),
                };
                self.recover_certificates(high_qc.into_iter().chain([justify]), entry_tc);
            }
            ConsensusRecord::Timeout(timeout) => {
                self.check_own_signer(timeout.sender)?;
                self.signer.recover_signed_slot(StatementKind::Timeout, Slot::for_view(timeout.view));
                self.protocol.safety.recover_timeout(timeout.clone());
                self.recover_certificates([timeout.high_qc], timeout.entry);
            }
            ConsensusRecord::Pbft(_) => return Err(RecoveryError::AnotherProtocol),
            ConsensusRecord::CheckpointVote(vote) => self.recover_checkpoint(vote)?,
            // The shared state machine replays these.
            ConsensusRecord::Forgotten(_) | ConsensusRecord::Committed { .. } => {}
        }
        Ok(())
    }

    /// Restores the signed messages and certificates that a checkpoint record holds (rule CONS-K3).
    /// `proposed` is the last view in which this replica proposed, and `forgotten` the highest view for which
    /// its journal is known to be lost. Fails if a message was signed by another replica.
    pub(super) fn recover_safety_state(&mut self, safety: HotStuffSafety) -> Result<(), RecoveryError> {
        let HotStuffSafety { vote, timeout, proposal, proposed, checkpoints, high_qc, high_tc, forgotten } =
            safety;
        if let Some(vote) = vote {
            self.check_own_signer(vote.voter)?;
            self.signer.recover_signed_slot(StatementKind::Vote, Slot::for_view(vote.view));
            self.protocol.safety.recover_vote(vote);
        }
        if let Some(timeout) = timeout {
            self.check_own_signer(timeout.sender)?;
            self.signer.recover_signed_slot(StatementKind::Timeout, Slot::for_view(timeout.view));
            self.protocol.safety.recover_timeout(timeout);
        }
        self.signer.recover_signed_slot(StatementKind::Proposal, Slot::for_view(proposed));
        checkpoints.into_iter().try_for_each(|vote| self.recover_checkpoint(vote))?;
        self.lost_journal_view = self.lost_journal_view.max(forgotten);
        if let Some((block_id, proposal)) = proposal
            && let Some(block) = self.tree.get(block_id)
        {
            self.protocol.own_proposal = Some(proposal.with_block(Arc::clone(block)));
        }
        // HS-V4: lock at the highest QC, because the blocks that determine the exact lock may have been
        // deleted.
        self.protocol.safety.raise_lock(self.committee.protocol(), high_qc.view);
        self.recover_certificates([high_qc], high_tc);
        Ok(())
    }

    /// Restores quorum certificates and a timeout certificate, which were verified before they were
    /// journaled.
    fn recover_certificates(
        &mut self,
        qcs: impl IntoIterator<Item = QuorumCertificate>,
        tc: Option<TimeoutCertificate>,
    ) {
        for qc in qcs {
            self.recover_certificate(&Verified::new_unchecked(qc));
        }
        if let Some(tc) = tc {
            self.protocol.pacemaker.store_tc_if_higher(&Verified::new_unchecked(tc));
        }
    }

    /// Enters the view after the highest certificate, counts this replica's own messages again, and commits
    /// or fetches the certified blocks. Returns its messages from that view for resending.
    pub(super) fn resume_view(&mut self) -> Vec<Message> {
        let HotStuff { safety, pacemaker, votes, candidate, own_proposal } = &mut self.protocol;
        let high_tc_view = pacemaker.high_tc().map_or(View::ZERO, |tc| tc.get().view);
        pacemaker.enter_view_after(safety.high_qc().get().view.max(high_tc_view));
        let view = pacemaker.view();
        // HS-R1: drop a proposal from an earlier view, and deliver this view's own messages to this replica
        // again.
        own_proposal.take_if(|proposal| proposal.block.view() != view);
        *candidate = own_proposal.as_ref().map(|proposal| CandidateProposal {
            block: Arc::clone(&proposal.block),
            justify: Verified::new_unchecked(proposal.block.justify().clone()),
            entry: proposal.entry.clone().map(Verified::new_unchecked),
        });
        let vote = safety.last_vote().filter(|vote| vote.view == view).cloned();
        if let Some(vote) = vote.clone() {
            votes.add_vote(Verified::new_unchecked(vote));
        }
        if let Some(timeout) = safety.last_timeout().cloned() {
            pacemaker.record_timeout(Verified::new_unchecked(timeout));
        }

        let messages = [
            own_proposal.clone().map(Message::Proposal),
            vote.map(Message::Vote),
            safety.last_timeout().filter(|timeout| timeout.view == view).cloned().map(Message::Timeout),
        ];

        // Fetch the highest certified block if it or an ancestor is missing.
        let high_qc = safety.high_qc().clone();
        if self.tree.path_from_tip(high_qc.get().block).is_none() {
            self.fetch.set_target(&high_qc);
        } else {
            // Commit records are written without a sync, so the newest one may be missing.
            self.commit_with_qc(high_qc.get());
        }
        messages.into_iter().flatten().collect()
    }
}
