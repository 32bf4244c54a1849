//! Rebuilds a replica's state by replaying its journal records in the order they were written.
//!
//! Each protocol restores its own signed messages. Invariant: a record never rolls back state that an earlier
//! record restored.

use std::sync::Arc;

use super::{Agreement, Machine, Output};
use crate::{
    chain::tree::CommittedBlock,
    checkpoints::checkpoint::{Checkpoint, CheckpointVote, StableCheckpoint},
    mempool::pending::Share,
    message::Message,
    storage::{base::ReadBase, record::Record},
    voting::certificate::{BlockId, QuorumCertificate, Verified},
};
use quorate_types::ReplicaIndex;

/// An error for a journal that is not a consistent history of this replica. The replica must not vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// A record refers to a block that no earlier record contains.
    #[error("the journal refers to block {0} but does not contain it")]
    MissingBlock(BlockId),
    /// A committed block does not extend the previous committed block.
    #[error("the journal commits block {0}, which does not extend the previous committed block")]
    OutOfOrder(BlockId),
    /// A record is signed by a different replica.
    #[error("the journal contains a message signed by {0}, not by this replica")]
    AnotherReplica(ReplicaIndex),
    /// A record belongs to a protocol that this epoch does not use.
    #[error("the journal contains a record of a consensus protocol that this epoch does not use")]
    AnotherProtocol,
}

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Replays the next journal record. If it commits a block, returns that block for the application to
    /// apply again.
    pub(crate) fn record(&mut self, record: Record) -> Result<Option<CommittedBlock>, RecoveryError> {
        if let Record::Block(block) = &record {
            self.unrestated.remove(&block.id());
        }
        match record {
            Record::Block(_)
            | Record::Proposal { .. }
            | Record::Vote { .. }
            | Record::Timeout(_)
            | Record::Pbft(_) => self.recover(record)?,
            Record::CheckpointVote(vote) => self.recover_checkpoint(vote)?,
            Record::Forgotten(view) => self.forgotten = self.forgotten.max(Some(view)),
            Record::Committed { block, certificate, .. } => {
                return self.commit_again(block, certificate).map(Some);
            }
        }
        Ok(None)
    }

    /// Replays a complete checkpoint record (rule CONS-K3). Like any other record, it only advances the
    /// state.
    pub(crate) fn base(&mut self, base: ReadBase) -> Result<(), RecoveryError> {
        let ReadBase { checkpoint, blocks, safety } = base;
        let Checkpoint { height, view, block, .. } = *checkpoint.checkpoint();
        if height > self.tree.committed_height() {
            self.tree.begin_at(height, view, block);
            self.tip_moved();
        }
        self.recover_certificate(&Verified::vouch(checkpoint.qc.clone()));
        self.checkpoints.settle_at(Verified::vouch(checkpoint));
        self.unrestated = self.tree.uncommitted().iter().map(|block| block.id()).collect();
        for (block, certificate) in blocks {
            if block.height() <= self.tree.committed_height() {
                continue;
            }
            let id = block.id();
            self.unrestated.remove(&id);
            self.recover(Record::Block(block))?;
            if let Some(certificate) = certificate {
                self.commit_again(id, certificate)?;
            }
        }
        self.recover_safety(safety)
    }

    /// Restores one of this replica's checkpoint votes from the journal.
    pub(crate) fn recover_checkpoint(&mut self, vote: CheckpointVote) -> Result<(), RecoveryError> {
        self.is_mine(vote.voter)?;
        self.signer.recover_checkpoint(vote);
        Ok(())
    }

    /// Checks that a statement in the journal was signed by this replica.
    pub(crate) fn is_mine(&self, signer: ReplicaIndex) -> Result<(), RecoveryError> {
        if signer == self.me { Ok(()) } else { Err(RecoveryError::AnotherReplica(signer)) }
    }

    fn commit_again(
        &mut self,
        id: BlockId,
        certificate: QuorumCertificate,
    ) -> Result<CommittedBlock, RecoveryError> {
        let block = Arc::clone(self.tree.get(id).ok_or(RecoveryError::MissingBlock(id))?);
        let is_next = self.tree.path(id).is_some_and(|path| path.len() == 1);
        if !is_next || certificate.block != id {
            return Err(RecoveryError::OutOfOrder(id));
        }
        self.pending.commit_block(block.payload());
        self.recover_certificate(&Verified::vouch(certificate.clone()));
        let committed = self.tree.commit(block, certificate);
        self.checkpoints.committed(&committed);
        self.tip_moved();
        self.tree.prune(self.high_qc().get().block);
        Ok(committed)
    }

    /// Resumes from the end of the journal, and queues this replica's messages from that view for resending.
    pub(crate) fn finish(&mut self) {
        let unrestated = std::mem::take(&mut self.unrestated);
        let unstored = self.tree.uncommitted().into_iter().filter(|block| unrestated.contains(&block.id()));
        self.outputs.extend(unstored.map(|block| Output::Persist(Record::Block(block))));
        if let Some(genesis) = StableCheckpoint::genesis(&self.committee)
            && self.checkpoints.stable().is_none()
        {
            self.transfer.want(genesis, true); // CONS-E3
        }
        for (submitter, command) in self.tree.uncommitted_commands() {
            self.pending.insert(submitter, Share::Own, command);
        }
        let messages = self.resume();
        for vote in self.signer.checkpoint_votes().cloned().collect::<Vec<_>>() {
            if self.checkpoints.wants(&vote) {
                self.checkpoints.count(Verified::vouch(vote));
            }
        }
        // Send the lowest height first, so that a vote that was unsent at the crash does not follow a higher
        // one.
        let checkpoints = self.signer.checkpoint_votes().cloned().map(Message::CheckpointVote);
        self.outputs.extend(messages.into_iter().chain(checkpoints).map(Output::Broadcast));
    }
}
