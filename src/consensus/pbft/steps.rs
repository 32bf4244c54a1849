//! The steps that a PBFT replica takes as soon as it can: propose, prepare, commit, and output decided blocks
//! (rules PBFT-N1 to PBFT-N6).
//!
//! Each step returns whether it made progress, and all are retried until none does. Invariant: the output
//! that persists a signed message comes before the output that sends it.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    agreement::Pbft,
    message::{PbftMessage, PbftRecord, PrePrepare, PreparedBlock},
};
use crate::{
    chain::block::Block,
    limits::PBFT_WINDOW,
    machine::{Agreement, Machine, Output},
    message::Message,
    storage::record::ConsensusRecord,
    voting::{
        certificate::{BlockId, QuorumCertificate, Verified},
        vote::Vote,
        votes::VoteCollector,
    },
};
use quorate_types::{Height, StatementKind, View};

impl Machine<Pbft> {
    /// Returns whether this replica may vote in the current view (rule PBFT-N6).
    fn may_vote(&self) -> bool {
        !self.is_signing_disabled() && self.protocol.target_view() == self.protocol.view
    }

    /// Returns the ID and view of the block at `height`. That block is either the newest committed block or a
    /// block that the primary proposed in this view.
    fn block_at(&self, height: Height) -> Option<(BlockId, View)> {
        if height == self.tree.committed_height() {
            return Some((self.tree.committed_id(), self.tree.committed_view()));
        }
        self.protocol.proposals.get(&height).map(|block| (block.id(), block.view()))
    }

    /// Returns the unsigned parent reference that a block on top of `height` carries instead of a certificate
    /// (rule PBFT-N1).
    fn parent_reference_at(&self, height: Height) -> Option<QuorumCertificate> {
        let (block, view) = self.block_at(height)?;
        Some(QuorumCertificate { view, height, block, signatures: Vec::new() })
    }

    /// Proposes the next block if this replica is the primary (rule PBFT-N1). Returns whether it did.
    pub(super) fn try_propose(&mut self) -> bool {
        let view = self.protocol.view;
        if self.primary(view) != self.me || !self.may_vote() {
            return false;
        }
        let committed = self.tree.committed_height();
        if self.protocol.high_qc.get().height > committed {
            return false; // Wait for the higher decided block, which the next one must extend.
        }
        let parent_height = self.protocol.proposals.last_key_value().map_or(committed, |(height, _)| *height);
        let height = parent_height.next();
        // A proposal includes the primary's prepare vote, which may be signed only once per slot.
        if self.signer.last_signed_slot(StatementKind::Prepare) >= self.slot_at_height(height) {
            return false;
        }
        // PBFT-V5: a block that was prepared in an earlier view may have been decided, so it is proposed
        // again.
        let block = match self.protocol.reproposal {
            Some((required_height, block)) if required_height == height => self.tree.get(block).cloned(),
            Some(_) | None => self.next_block(parent_height),
        };
        let Some(block) = block else { return false };
        self.store_block(&block);
        let prepare = self.cast_vote(StatementKind::Prepare, &block, PbftRecord::Prepare);
        let message = PbftMessage::PrePrepare(PrePrepare { block: Arc::clone(&block), prepare });
        self.outputs.push_back(Output::Broadcast(Message::Pbft(message)));
        self.protocol.proposals.insert(height, block);
        true
    }

    /// Builds a block on top of `parent_height`. Returns `None` if the pipeline is full, or if every pending
    /// command is already in an earlier block or too large. With no block in flight, commands that are too
    /// large give an empty block instead.
    fn next_block(&mut self, parent_height: Height) -> Option<Arc<Block>> {
        let in_flight: Vec<_> = self.protocol.proposals.values().cloned().collect();
        let proposed_commands: usize = in_flight.iter().map(|block| block.payload().commands().len()).sum();
        if in_flight.len() as u64 >= PBFT_WINDOW || self.pending.len() <= proposed_commands {
            return None;
        }
        let payload = self.select_payload_after(&in_flight);
        // CONS-D3: if every waiting command is too large, only a commit can raise the block size limit. An
        // empty block provides that commit, unless another block is already in flight.
        if payload.is_empty() && !in_flight.is_empty() {
            return None;
        }
        let parent_reference = self.parent_reference_at(parent_height)?;
        Some(Arc::new(Block::new(self.protocol.view, self.me, parent_reference, payload)))
    }

    /// Signs a prepare or commit vote, persists it and counts it. `record` wraps the vote in its journal
    /// record. The caller broadcasts the returned vote.
    fn cast_vote(
        &mut self,
        kind: StatementKind,
        block: &Block,
        record: impl FnOnce(Vote) -> PbftRecord,
    ) -> Vote {
        let vote = self.signer.vote(kind, self.protocol.view, block);
        self.outputs.push_back(Output::Persist(ConsensusRecord::Pbft(record(vote.clone()))));
        let counted = Verified::new_unchecked(vote.clone());
        if kind == StatementKind::Prepare {
            self.protocol.prepares.add_vote(counted);
        } else {
            self.protocol.commits.add_vote(counted);
        }
        vote
    }

    /// Returns the lowest proposed block that still lacks this replica's vote of `kind` in this view. Returns
    /// `None` if there is none, if this replica may not vote, or if that block does not extend the block at
    /// the height below.
    fn next_block_to_vote_for(&self, kind: StatementKind) -> Option<Arc<Block>> {
        if !self.may_vote() {
            return None;
        }
        let last_voted = self.signer.last_signed_slot(kind);
        let decided = self.protocol.high_qc.get().height;
        // A height that is already decided needs no more votes.
        let needs_vote = |block: &&Arc<Block>| {
            last_voted < self.slot_at_height(block.height()) && block.height() > decided
        };
        let block = self.protocol.proposals.values().find(needs_vote)?;
        let expected_parent = self.parent_reference_at(block.height().previous()?)?;
        (block.justify() == &expected_parent).then(|| Arc::clone(block))
    }

    /// Broadcasts a prepare vote for the next eligible proposal (rule PBFT-N3).
    pub(super) fn try_prepare(&mut self) -> bool {
        let Some(block) = self.next_block_to_vote_for(StatementKind::Prepare) else { return false };
        self.store_block(&block);
        let vote = self.cast_vote(StatementKind::Prepare, &block, PbftRecord::Prepare);
        self.outputs.push_back(Output::Broadcast(Message::Pbft(PbftMessage::Prepare(vote))));
        true
    }

    /// Broadcasts a commit vote for the block at the next height, once it is prepared (rule PBFT-N4). Returns
    /// whether it did.
    pub(super) fn try_commit(&mut self) -> bool {
        let next = self.tree.committed_height().next();
        let block = self.next_block_to_vote_for(StatementKind::Commit).filter(|block| block.height() == next);
        let Some(block) = block else { return false };
        // A block is prepared once a quorum has sent prepare votes for it.
        let certificate = self.protocol.prepares.certificate(self.slot_at_height(block.height()));
        let Some(certificate) = certificate.filter(|certificate| certificate.get().block == block.id())
        else {
            return false;
        };
        // The peers' prepares can form a quorum before this replica has prepared the block, so it may not be
        // stored yet.
        self.store_block(&block);
        let prepared = PreparedBlock { header: block.header(), certificate: certificate.into_inner() };
        self.protocol.prepared = Some(prepared.clone());
        let vote =
            self.cast_vote(StatementKind::Commit, &block, |vote| PbftRecord::Commit { vote, prepared });
        self.outputs.push_back(Output::Broadcast(Message::Pbft(PbftMessage::Commit(vote))));
        true
    }

    /// Decides a block that has a quorum of commit votes (rule PBFT-N5).
    pub(super) fn try_decide(&mut self) -> bool {
        let decided = self
            .accepted_heights()
            .filter(|height| !self.protocol.decided.contains_key(height))
            .find_map(|height| self.protocol.commits.certificate(self.slot_at_height(height)));
        let Some(qc) = decided else { return false };
        self.apply_qc(&qc);
        true
    }

    /// Commits the available decided blocks in height order, and fetches any that are missing up to the
    /// highest certificate.
    pub(super) fn commit_decided(&mut self) {
        let before = self.tree.committed_height();
        while let Some(qc) = self.protocol.decided.remove(&self.tree.committed_height().next()) {
            let block = self.tree.get(qc.get().block).cloned();
            let Some(block) = block.filter(|block| block.parent() == self.tree.committed_id()) else {
                // The next block is missing, so keep its certificate until it arrives.
                self.protocol.decided.insert(qc.get().height, qc);
                break;
            };
            self.commit(block, qc.into_inner());
        }
        if self.tree.committed_height() > before {
            self.on_committed_block_changed();
            self.prune_unneeded_blocks();
        }
        let high_qc = self.protocol.high_qc.clone();
        if high_qc.get().height > self.tree.committed_height() {
            self.fetch.set_target(&high_qc);
        }
    }

    /// Drops the blocks that no later view can need.
    pub(super) fn prune_unneeded_blocks(&mut self) {
        let Pbft { reproposal, proposals, prepared, decided, .. } = &self.protocol;
        let mut needed = BTreeSet::new();
        needed.extend(reproposal.map(|(_, block)| block));
        needed.extend(proposals.values().map(|block| block.id()));
        needed.extend(prepared.as_ref().map(|prepared| prepared.certificate.block));
        needed.extend(decided.values().map(|decided| decided.get().block));
        self.tree.retain_uncommitted(&needed);
    }

    /// Returns the messages that this replica has sent for a proposal in the current view.
    pub(super) fn own_messages_for(&self, block: &Arc<Block>) -> Vec<PbftMessage> {
        let slot = self.slot_at_height(block.height());
        let own = |votes: &VoteCollector| votes.find_vote(slot, self.me).cloned();
        let mut messages = Vec::new();
        if let Some(prepare) = own(&self.protocol.prepares) {
            // The primary sends its prepare vote as part of the proposal.
            messages.push(if self.primary(slot.view) == self.me {
                PbftMessage::PrePrepare(PrePrepare { block: Arc::clone(block), prepare })
            } else {
                PbftMessage::Prepare(prepare)
            });
        }
        messages.extend(own(&self.protocol.commits).map(PbftMessage::Commit));
        messages
    }

    /// Rebroadcasts this replica's status, its messages for the lowest uncommitted height, and its pending
    /// view change (rule PBFT-I2).
    pub(super) fn resend_messages(&mut self) {
        let mut messages = vec![self.status_message()];
        let lowest = self.protocol.proposals.first_key_value().map(|(_, block)| self.own_messages_for(block));
        messages.extend(lowest.into_iter().flatten().map(Message::Pbft));
        messages.extend(self.own_view_change());
        self.outputs.extend(messages.into_iter().map(Output::Broadcast));
    }
}
