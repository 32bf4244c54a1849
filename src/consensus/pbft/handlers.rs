//! PBFT message handlers.

use std::sync::Arc;

use super::{
    agreement::Pbft,
    message::{PbftMessage, PbftStatus, PrePrepare},
};
use crate::{
    chain::{block::Block, tree::CommittedBlock},
    conduct::misbehaviour::{SignatureVerified, SlotStatement},
    machine::{Agreement, InputRejection, InvalidProposal, Machine, Output},
    message::Message,
    sync::{fetch::CertifiedBlock, rate_limiter::ResponseKind},
    voting::{
        certificate::{BlockId, TallyOutcome, Verified, bytes_to_sign, check_signature},
        vote::Vote,
    },
};
use quorate_types::{Millis, ReplicaIndex, StatementKind, View};

impl Machine<Pbft> {
    pub(super) fn handle_pbft(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        message: PbftMessage,
    ) -> Result<(), InputRejection> {
        match message {
            PbftMessage::PrePrepare(proposal) => self.handle_pre_prepare(now, from, proposal),
            PbftMessage::Prepare(vote) => self.handle_vote(now, from, StatementKind::Prepare, vote),
            PbftMessage::Commit(vote) => self.handle_vote(now, from, StatementKind::Commit, vote),
            PbftMessage::ViewChange(change) => self.handle_view_change(from, change),
            PbftMessage::Suspicion(suspicion) => self.handle_suspicion(now, from, suspicion),
            PbftMessage::Suspected(certificate) => self.handle_suspicion_certificate(certificate),
            PbftMessage::NewView(new_view) => self.handle_new_view(new_view),
            PbftMessage::Status(status) => self.handle_status(now, from, status),
            PbftMessage::Wanted(block) => {
                self.send_requested_block(now, from, block);
                Ok(())
            }
            PbftMessage::Block(block) => self.handle_block(from, &block),
            PbftMessage::Decided(blocks) => self.handle_decided_blocks(from, blocks),
        }
    }

    /// Sends a block to a new primary that may have to propose it again, subject to the rate limit.
    fn send_requested_block(&mut self, now: Millis, to: ReplicaIndex, id: BlockId) {
        let Some(block) = self.tree.get(id).map(Arc::clone) else { return };
        if self.rate_limiter.try_admit_response(now, to, ResponseKind::Blocks, block.size_bytes()) {
            let message = Message::Pbft(PbftMessage::Block(block));
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    /// Validates and stores the primary's proposal for a slot (rule PBFT-N2). A proposal for a past view or a
    /// committed height is ignored. One for a decided height is used only if it carries the decided block.
    fn handle_pre_prepare(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        proposal: PrePrepare,
    ) -> Result<(), InputRejection> {
        let PrePrepare { block, prepare } = proposal;
        let view = prepare.view;
        let height = block.height();
        let leader = self.primary(view);
        if prepare.voter != leader {
            return Err(InvalidProposal::NotTheLeader(prepare.voter).into());
        }
        // The primary's prepare vote is the proposal's only signature, so it must be for this block.
        let signs_this_block = prepare.height == height && prepare.block == block.id();
        // A PBFT block only names its parent, and carries no certificate for it.
        if !signs_this_block || !has_unsigned_parent_reference(&block) {
            return Err(InputRejection::BrokenChain);
        }
        self.handle_vote(now, from, StatementKind::Prepare, prepare)?;
        if view != self.protocol.view || !self.accepts_height(height) {
            // The proposal is for a past view or an obsolete height.
            return Ok(());
        }
        if height <= self.protocol.high_qc.get().height {
            // PBFT-N5: this height is already decided, but the proposal may carry the block that is missing.
            if self.is_decided(&block) {
                self.store_block(&block);
                self.commit_decided();
            }
            return Ok(());
        }
        self.check_block_origin(&block, view, leader)?;
        match self.protocol.proposals.get(&height) {
            // A retransmission is harmless, but a primary may propose only one block per slot.
            Some(known) if known.id() == block.id() => Ok(()),
            Some(_) => Err(InputRejection::SecondProposal),
            None => {
                self.observer.record_proposal(now, self.base_view_timeout(), view, leader);
                self.add_pending_commands_of(&block);
                self.protocol.proposals.insert(height, block);
                Ok(())
            }
        }
    }

    /// Checks that `leader` may propose this block in `view`. If the new-view message requires a block at this
    /// height, only that block is valid. Otherwise the leader must have created the block in this view.
    fn check_block_origin(
        &self,
        block: &Block,
        view: View,
        leader: ReplicaIndex,
    ) -> Result<(), InvalidProposal> {
        match self.protocol.reproposal {
            Some((required_height, required_block)) if required_height == block.height() => {
                if required_block != block.id() {
                    return Err(InvalidProposal::NotSelected);
                }
            }
            Some(_) | None => {
                if block.view() != view || block.proposer() != leader {
                    return Err(InvalidProposal::NotTheLeader(block.proposer()));
                }
            }
        }
        Ok(())
    }

    /// Returns whether this replica holds a quorum's decision for this block.
    fn is_decided(&self, block: &Block) -> bool {
        self.protocol.decided.get(&block.height()).is_some_and(|decided| decided.get().block == block.id())
    }

    /// Counts a prepare or commit vote if it is for an uncommitted height in the current view. Ignores a vote
    /// for an earlier view or a committed height, and rejects one for a later view or a height far ahead.
    /// Replies if the sender is in a later view, or has missed a view change that this replica has joined.
    fn handle_vote(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        kind: StatementKind,
        vote: Vote,
    ) -> Result<(), InputRejection> {
        if vote.view > self.protocol.view {
            // This replica missed the new-view message for that view. The peer sends it in response to a
            // status.
            let status = self.status_message();
            self.reply_to_lagging_peer(now, from, [status]);
            return Err(InputRejection::ViewAhead);
        }
        if vote.view < self.protocol.view || vote.height <= self.tree.committed_height() {
            return Ok(());
        }
        let has_requested_later_view = self.protocol.target_view() > vote.view;
        if self.protocol.suspicions.is_enabled && has_requested_later_view {
            // PBFT-V7: the sender missed that a quorum wants a later view. This replica has stopped voting in
            // this view, so it needs the sender to join the view change.
            self.reply_to_lagging_peer(now, from, self.own_view_change());
        }
        // Storing votes for heights far ahead would let a peer fill the memory.
        if !self.accepts_height(vote.height) {
            return Err(InputRejection::ViewAhead);
        }
        self.verify_and_count_vote(kind, vote)
    }

    /// Verifies a vote, checks it for equivocation, and counts it. A vote that is already counted is skipped.
    /// A vote of this replica that its journal lacks is not counted, and stops all further signing.
    fn verify_and_count_vote(&mut self, kind: StatementKind, vote: Vote) -> Result<(), InputRejection> {
        let is_prepare = kind == StatementKind::Prepare;
        let votes = if is_prepare { &self.protocol.prepares } else { &self.protocol.commits };
        if votes.contains_vote(&vote) {
            return Ok(());
        }
        let signed = bytes_to_sign(&self.committee, kind, &(vote.view, vote.height, vote.block));
        check_signature(&self.committee, vote.voter, &signed, &vote.signature)?;
        if vote.voter == self.me {
            // CONS-R2: this replica's journaled votes are already counted, so this one is missing from the
            // journal.
            self.mark_journal_lost(vote.view);
            return Ok(());
        }
        self.record_statements([SlotStatement::from_vote(kind, &vote)], SignatureVerified::Yes);
        let votes = if is_prepare { &mut self.protocol.prepares } else { &mut self.protocol.commits };
        match votes.add_vote(Verified::new_unchecked(vote)) {
            TallyOutcome::Added | TallyOutcome::Duplicate => Ok(()),
            TallyOutcome::Contradiction => Err(InputRejection::SecondVote),
        }
    }

    /// Handles a peer's status message (rule PBFT-I2). If the peer has decided a higher block, this replica
    /// catches up. If the peer is behind or in a different view, this replica replies with its own status.
    fn handle_status(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        status: PbftStatus,
    ) -> Result<(), InputRejection> {
        let PbftStatus { view, decided } = status;
        let own_height = self.protocol.high_qc.get().height;
        if decided.height > own_height {
            let decided = self.verify_qc(&decided)?;
            self.apply_qc(&decided);
        } else if decided.height < own_height || view != self.protocol.view {
            let mut reply = vec![self.status_message()];
            // A peer in an earlier view also needs the message that started the current one.
            if view < self.protocol.view
                && let Some(new_view) = &self.protocol.new_view
            {
                reply.push(Message::Pbft(PbftMessage::NewView(new_view.clone())));
            }
            self.reply_to_lagging_peer(now, from, reply);
        }
        Ok(())
    }

    /// Stores a missing block that a quorum has decided, or that a new view may have to propose again.
    /// Rejects any other block as unsolicited.
    fn handle_block(&mut self, from: ReplicaIndex, block: &Arc<Block>) -> Result<(), InputRejection> {
        let is_decided = self.is_decided(block);
        if !is_decided && !self.is_prepared_in_view_change(block) {
            return Err(InputRejection::Unsolicited);
        }
        if !has_unsigned_parent_reference(block) {
            return Err(InputRejection::BrokenChain);
        }
        if block.height() <= self.tree.committed_height() {
            return Ok(());
        }
        self.store_block(block);
        // A decided block may be the response to a fetch that lacked only this block.
        if is_decided && self.fetch.record_response(from) {
            self.fetch.record_progress(from, block.height());
        }
        self.commit_decided();
        Ok(())
    }

    /// Returns whether a stored view change names this block as prepared.
    fn is_prepared_in_view_change(&self, block: &Block) -> bool {
        let changes = self.protocol.view_changes.values();
        let mut prepared_blocks = changes.filter_map(|change| change.get().prepared.as_ref());
        prepared_blocks.any(|prepared| prepared.certificate.block == block.id())
    }

    /// Commits the blocks in a fetch response, each of which has its own certificate (rule CONS-F1).
    fn handle_decided_blocks(
        &mut self,
        from: ReplicaIndex,
        blocks: Vec<CommittedBlock>,
    ) -> Result<(), InputRejection> {
        let was_requested = self.fetch.record_response(from);
        if !was_requested {
            return Err(InputRejection::Unsolicited);
        }
        let chain = self.verify_decided_blocks(blocks);
        // Every block is new, because verification skips the committed ones.
        let is_new = |_: &Self, _: &Block| true;
        let chain = self.record_fetch_outcome(from, chain, is_new)?;
        for (block, certificate) in chain {
            self.store_block(&block);
            // Raise the highest QC, because the response may reach above the requested height.
            self.recover_certificate(&certificate);
            self.commit(block, certificate.into_inner());
            self.on_committed_block_changed();
        }
        self.prune_unneeded_blocks();
        self.commit_decided();
        Ok(())
    }

    /// Returns the blocks above the committed height with their verified certificates. Fails unless they form
    /// a chain that extends the newest committed block.
    fn verify_decided_blocks(
        &mut self,
        blocks: Vec<CommittedBlock>,
    ) -> Result<Vec<CertifiedBlock>, InputRejection> {
        if blocks.is_empty() {
            return Err(InputRejection::BrokenChain);
        }
        let mut parent = self.tree.committed_id();
        let mut chain = Vec::with_capacity(blocks.len());
        // Some or all of the blocks may have been committed since the request was sent.
        let committed = self.tree.committed_height();
        for CommittedBlock { block, certificate } in blocks {
            if block.height() <= committed {
                continue;
            }
            let certifies = (certificate.block, certificate.height) == (block.id(), block.height());
            if !certifies || block.parent() != parent || !has_unsigned_parent_reference(&block) {
                return Err(InputRejection::BrokenChain);
            }
            parent = block.id();
            let certificate = self.verify_qc(&certificate)?;
            chain.push((block, certificate));
        }
        Ok(chain)
    }
}

/// Returns whether the parent certificate field of a block has no signatures, as PBFT requires (rule
/// PBFT-N1). The block ID would not cover such signatures, and no replica would verify them.
const fn has_unsigned_parent_reference(block: &Block) -> bool {
    block.justify().signatures.is_empty()
}
