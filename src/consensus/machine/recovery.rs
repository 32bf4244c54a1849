//! Rebuilds a replica's state by replaying its journal records in the order they were written.
//!
//! Each protocol restores its own signed messages. Invariant: a record never rolls back state that an earlier
//! record restored.

use std::sync::Arc;

use super::{Agreement, Machine, Output};
use crate::{
    chain::tree::CommittedBlock,
    checkpoints::checkpoint::{Checkpoint, CheckpointVote, StableCheckpoint},
    mempool::pending::CommandClass,
    message::Message,
    storage::{checkpoint_record::RecoveredCheckpointRecord, record::ConsensusRecord},
    voting::certificate::{BlockId, QuorumCertificate, Verified},
};
use quorate_types::ReplicaIndex;

/// An error for a journal that is not a consistent history of this replica. The replica must not vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    #[error("the journal refers to block {0} but does not contain it")]
    MissingBlock(BlockId),
    #[error("the journal commits block {0}, which does not extend the previous committed block")]
    OutOfOrder(BlockId),
    #[error("the journal contains a message signed by {0}, not by this replica")]
    AnotherReplica(ReplicaIndex),
    #[error("the journal contains a record of a consensus protocol that this epoch does not use")]
    AnotherProtocol,
}

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Replays the next journal record. If it commits a block, returns that block for the application to
    /// apply again.
    pub(crate) fn replay_record(
        &mut self,
        record: ConsensusRecord,
    ) -> Result<Option<CommittedBlock>, RecoveryError> {
        if let ConsensusRecord::Block(block) = &record {
            // This copy comes after the newest checkpoint record, so it survives the removal of older
            // segments.
            self.blocks_to_rewrite.remove(&block.id());
        }
        match record {
            ConsensusRecord::Block(_)
            | ConsensusRecord::Proposal { .. }
            | ConsensusRecord::Vote { .. }
            | ConsensusRecord::Timeout(_)
            | ConsensusRecord::Pbft(_) => self.recover(record)?,
            ConsensusRecord::CheckpointVote(vote) => self.recover_checkpoint(vote)?,
            // An earlier journal was lost, along with signatures from this view.
            ConsensusRecord::Forgotten(view) => {
                self.lost_journal_view = self.lost_journal_view.max(Some(view));
            }
            ConsensusRecord::Committed { block, certificate, .. } => {
                return self.replay_commit(block, certificate).map(Some);
            }
        }
        Ok(None)
    }

    /// Replays a checkpoint record, which is the journal's copy of a stable checkpoint, the blocks above it,
    /// and what this replica had signed (rule CONS-K3). State that earlier records have already advanced
    /// further is kept.
    pub(crate) fn replay_checkpoint_record(
        &mut self,
        record: RecoveredCheckpointRecord,
    ) -> Result<(), RecoveryError> {
        let RecoveredCheckpointRecord { checkpoint, blocks, safety } = record;
        let Checkpoint { height, view, block, .. } = *checkpoint.checkpoint();
        // Earlier records may already have committed the checkpoint's block.
        if height > self.tree.committed_height() {
            self.tree.skip_to_committed_block(height, view, block);
            self.on_committed_block_changed();
        }
        self.recover_certificate(&Verified::new_unchecked(checkpoint.qc.clone()));
        self.checkpoints.set_stable(Verified::new_unchecked(checkpoint));

        // Older segments will be removed, so an uncommitted block must be written again unless this record
        // holds it.
        self.blocks_to_rewrite = self.tree.uncommitted_blocks().iter().map(|block| block.id()).collect();
        for (block, certificate) in blocks {
            if block.height() <= self.tree.committed_height() {
                continue;
            }
            let id = block.id();
            self.blocks_to_rewrite.remove(&id);
            self.recover(ConsensusRecord::Block(block))?;
            // Only committed blocks have a certificate.
            if let Some(certificate) = certificate {
                self.replay_commit(id, certificate)?;
            }
        }
        self.recover_safety(safety)
    }

    /// Restores one of this replica's checkpoint votes from the journal.
    pub(crate) fn recover_checkpoint(&mut self, vote: CheckpointVote) -> Result<(), RecoveryError> {
        self.check_own_signer(vote.voter)?;
        self.signer.recover_checkpoint_vote(vote);
        Ok(())
    }

    /// Checks that a statement in the journal was signed by this replica.
    pub(crate) fn check_own_signer(&self, signer: ReplicaIndex) -> Result<(), RecoveryError> {
        if signer == self.me { Ok(()) } else { Err(RecoveryError::AnotherReplica(signer)) }
    }

    /// Commits a stored block again during replay. Fails unless it is the child of the newest committed
    /// block.
    fn replay_commit(
        &mut self,
        id: BlockId,
        certificate: QuorumCertificate,
    ) -> Result<CommittedBlock, RecoveryError> {
        let block = Arc::clone(self.tree.get(id).ok_or(RecoveryError::MissingBlock(id))?);
        let is_next = self.tree.path_from_tip(id).is_some_and(|path| path.len() == 1);
        if !is_next || certificate.block != id {
            return Err(RecoveryError::OutOfOrder(id));
        }
        self.pending.commit_block(block.payload());
        self.recover_certificate(&Verified::new_unchecked(certificate.clone()));
        let committed = self.tree.commit(block, certificate);
        self.checkpoints.record_commit(&committed);
        self.on_committed_block_changed();
        self.tree.prune(self.high_qc().get().block);
        Ok(committed)
    }

    /// Resumes from the end of the journal, and queues this replica's messages from that view for resending.
    pub(crate) fn finish_recovery(&mut self) {
        // These blocks are stored only in segments that will be removed, so write them again.
        let to_rewrite = std::mem::take(&mut self.blocks_to_rewrite);
        let unstored =
            self.tree.uncommitted_blocks().into_iter().filter(|block| to_rewrite.contains(&block.id()));
        self.outputs.extend(unstored.map(|block| Output::Persist(ConsensusRecord::Block(block))));
        if let Some(genesis) = StableCheckpoint::genesis(&self.committee)
            && self.checkpoints.stable_checkpoint().is_none()
        {
            // CONS-E3: this replica lacks the epoch's initial state, so it downloads it.
            let is_needed_even_if_committed = true;
            self.transfer.start_if_idle(genesis, is_needed_even_if_committed);
        }

        // The mempool is not journaled, so refill it from the uncommitted blocks.
        for (submitter, command) in self.tree.uncommitted_commands() {
            self.pending.insert(submitter, CommandClass::Own, command);
        }
        let messages = self.resume();

        // This replica's own checkpoint votes count towards a certificate again.
        for vote in self.signer.checkpoint_votes().cloned().collect::<Vec<_>>() {
            if self.checkpoints.is_new_vote(&vote) {
                self.checkpoints.count_vote(Verified::new_unchecked(vote));
            }
        }
        // Send the lowest height first, so that a vote that was unsent at the crash does not follow a higher
        // one.
        let checkpoints = self.signer.checkpoint_votes().cloned().map(Message::CheckpointVote);
        self.outputs.extend(messages.into_iter().chain(checkpoints).map(Output::Broadcast));
    }
}
