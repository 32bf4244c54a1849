//! The signer: the only code that holds this replica's key for consensus.
//!
//! It does not decide what is said. Invariant: of each kind a slot gets at most one signature, and none after a later slot has one. The
//! journal holds what was signed before it is seen, and gives it back after a restart.

use borsh::BorshSerialize;
use std::{collections::BTreeMap, sync::Arc};

use super::{
    certificate::{QuorumCertificate, statement, suspicion_bytes},
    slot::Slot,
    vote::Vote,
};
use crate::{
    chain::block::Block,
    checkpoints::checkpoint::{Checkpoint, CheckpointVote, checkpoint_statement},
    limits::KEPT_CHECKPOINT_VOTES,
};
use quorate_types::{Committee, Height, ReplicaIndex, SecretKey, Signature, StatementKind, View};

#[derive(Clone, Debug)]
pub(crate) struct Signer {
    committee: Arc<Committee>,
    me: ReplicaIndex,
    key: SecretKey,
    /// The newest slot that has a signature, by kind.
    newest: BTreeMap<StatementKind, Slot>,
    /// The newest checkpoint statements.
    checkpoints: BTreeMap<Height, CheckpointVote>,
}

impl Signer {
    pub(crate) const fn new(committee: Arc<Committee>, me: ReplicaIndex, key: SecretKey) -> Self {
        Self { committee, me, key, newest: BTreeMap::new(), checkpoints: BTreeMap::new() }
    }

    pub(crate) const fn me(&self) -> ReplicaIndex {
        self.me
    }

    pub(crate) fn committee(&self) -> &Committee {
        &self.committee
    }

    /// The newest slot for which a statement of this kind was signed; the one before all when there was none.
    pub(crate) fn newest(&self, kind: StatementKind) -> Slot {
        self.newest.get(&kind).copied().unwrap_or_default()
    }

    /// The newest slot in which anything was signed, checkpoints aside.
    pub(crate) fn signed_slot(&self) -> Slot {
        self.newest.values().max().copied().unwrap_or_default()
    }

    /// Signs the one statement of its kind for a slot.
    pub(crate) fn sign<T: BorshSerialize>(&mut self, kind: StatementKind, slot: Slot, body: &T) -> Signature {
        assert!(self.newest(kind) < slot, "one {kind:?} a slot, and none for an earlier one");
        self.newest.insert(kind, slot);
        self.key.sign(&statement(&self.committee, kind, body))
    }

    /// Signs a suspicion. It binds nobody, so it has no slot (rule PBFT-V7).
    pub(crate) fn sign_suspicion(&self, view: View) -> Signature {
        self.key.sign(&suspicion_bytes(&self.committee, view))
    }

    /// Signs a vote of this kind for a block, in a view.
    pub(crate) fn vote(&mut self, kind: StatementKind, view: View, block: &Block) -> Vote {
        let (height, id) = (block.height(), block.id());
        let slot = Slot::of(kind, view, height);
        let signature = self.sign(kind, slot, &(view, height, id));
        Vote { view, height, block: id, voter: self.me, signature }
    }

    /// Takes back from the journal that a slot has its statement. A base restates what earlier records said, so nothing lowers it.
    pub(crate) fn recover(&mut self, kind: StatementKind, slot: Slot) {
        let newest = self.newest.entry(kind).or_default();
        *newest = slot.max(*newest);
    }

    /// The newest slots, for a base (rule CONS-K3).
    pub(crate) fn restate(&self) -> Vec<(u8, Slot)> {
        self.newest.iter().map(|(kind, slot)| (*kind as u8, *slot)).collect()
    }

    /// Takes back what [`Self::restate`] gave.
    pub(crate) fn recover_all(&mut self, newest: Vec<(u8, Slot)>) {
        for (kind, slot) in newest {
            if let Some(kind) = StatementKind::numbered(kind) {
                self.recover(kind, slot);
            }
        }
    }

    /// Whether a certificate of votes of this kind holds one of this replica that the journal does not know (rule CONS-R2): a vote is
    /// durable before it leaves, so there is none above the newest recorded one unless the journal was lost.
    pub(crate) fn has_forgotten(&self, kind: StatementKind, qc: &QuorumCertificate) -> bool {
        let mine = qc.signatures.iter().any(|(signer, _)| *signer == self.me);
        mine && self.newest(kind) < Slot::of(kind, qc.view, qc.height)
    }

    /// Signs this replica's one statement for a checkpoint (rule CONS-K1): none at or below an earlier one's height.
    pub(crate) fn sign_checkpoint(&mut self, checkpoint: Checkpoint) -> Option<CheckpointVote> {
        if checkpoint.height <= self.checkpoint_height() {
            return None;
        }
        let signature = self.key.sign(&checkpoint_statement(&self.committee, &checkpoint));
        let vote = CheckpointVote { checkpoint, voter: self.me, signature };
        self.recover_checkpoint(vote.clone());
        Some(vote)
    }

    /// The highest height of a checkpoint statement.
    pub(crate) fn checkpoint_height(&self) -> Height {
        self.checkpoints.last_key_value().map_or(Height::ZERO, |(height, _)| *height)
    }

    /// The newest checkpoint statements, lowest height first.
    pub(crate) fn checkpoint_votes(&self) -> impl Iterator<Item = &CheckpointVote> {
        self.checkpoints.values()
    }

    pub(crate) fn recover_checkpoint(&mut self, vote: CheckpointVote) {
        self.checkpoints.insert(vote.checkpoint.height, vote);
        while self.checkpoints.len() > KEPT_CHECKPOINT_VOTES {
            self.checkpoints.pop_first();
        }
    }
}
