//! The signer, which is the only consensus code that holds this replica's key.
//!
//! It does not decide what to sign. Invariant: for each kind of statement, it signs at most once per slot,
//! and never for a slot before one that it has signed. Signatures are journaled before they are sent, and
//! restored from the journal after a restart.

use borsh::BorshSerialize;
use std::{collections::BTreeMap, sync::Arc};

use super::{
    certificate::{QuorumCertificate, bytes_to_sign, suspicion_bytes},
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
pub(crate) struct ConsensusSigner {
    committee: Arc<Committee>,
    me: ReplicaIndex,
    key: SecretKey,
    /// The newest consensus slot (view and height) in which this replica signed each kind of message.
    newest: BTreeMap<StatementKind, Slot>,
    /// This replica's newest checkpoint votes.
    checkpoints: BTreeMap<Height, CheckpointVote>,
}

impl ConsensusSigner {
    pub(crate) const fn new(committee: Arc<Committee>, me: ReplicaIndex, key: SecretKey) -> Self {
        Self { committee, me, key, newest: BTreeMap::new(), checkpoints: BTreeMap::new() }
    }

    pub(crate) const fn own_index(&self) -> ReplicaIndex {
        self.me
    }

    pub(crate) fn committee(&self) -> &Committee {
        &self.committee
    }

    /// Returns the newest consensus slot (view and height) in which this replica signed a message of `kind`,
    /// or view 0 and height 0 if there is none.
    pub(crate) fn last_signed_slot(&self, kind: StatementKind) -> Slot {
        self.newest.get(&kind).copied().unwrap_or_default()
    }

    /// Returns the newest consensus slot (view and height) in which this replica signed any message other
    /// than a checkpoint vote.
    pub(crate) fn newest_signed_slot(&self) -> Slot {
        self.newest.values().max().copied().unwrap_or_default()
    }

    /// Signs a message of `kind` for `slot`. Panics if a message of that kind was already signed for this
    /// slot or a later one.
    pub(crate) fn sign<T: BorshSerialize>(&mut self, kind: StatementKind, slot: Slot, body: &T) -> Signature {
        assert!(
            self.last_signed_slot(kind) < slot,
            "cannot sign a {kind:?} twice for one slot, or for an earlier slot"
        );
        self.newest.insert(kind, slot);
        self.key.sign(&bytes_to_sign(&self.committee, kind, body))
    }

    /// Signs a suspicion, which is a non-binding request for `view` (rule PBFT-V7). Unlike a vote, it does
    /// not restrict what may be signed later.
    pub(crate) fn sign_suspicion(&self, view: View) -> Signature {
        self.key.sign(&suspicion_bytes(&self.committee, view))
    }

    pub(crate) fn vote(&mut self, kind: StatementKind, view: View, block: &Block) -> Vote {
        let height = block.height();
        let id = block.id();
        let slot = Slot::for_statement(kind, view, height);
        let signature = self.sign(kind, slot, &(view, height, id));
        Vote { view, height, block: id, voter: self.me, signature }
    }

    /// Records, during journal replay, that a statement of `kind` was signed for `slot`. The newest slot
    /// never decreases, because a checkpoint record may repeat earlier records.
    pub(crate) fn recover_signed_slot(&mut self, kind: StatementKind, slot: Slot) {
        let newest = self.newest.entry(kind).or_default();
        *newest = slot.max(*newest);
    }

    /// Returns the newest consensus slot (view and height) in which each kind of message was signed, to store
    /// in a checkpoint record (rule CONS-K3).
    pub(crate) fn export_signed_slots(&self) -> Vec<(u8, Slot)> {
        self.newest.iter().map(|(kind, slot)| (*kind as u8, *slot)).collect()
    }

    /// Restores the slots that [`Self::export_signed_slots`] returned.
    pub(crate) fn restore_signed_slots(&mut self, newest: Vec<(u8, Slot)>) {
        for (kind, slot) in newest {
            if let Some(kind) = StatementKind::from_number(kind) {
                self.recover_signed_slot(kind, slot);
            }
        }
    }

    /// Returns whether `qc` contains a vote of this replica that is missing from the journal (rule CONS-R2).
    ///
    /// A vote is durable before it is sent, so a vote above the newest recorded one means that the journal
    /// was lost.
    pub(crate) fn has_unrecorded_vote_in(&self, kind: StatementKind, qc: &QuorumCertificate) -> bool {
        let mine = qc.signatures.iter().any(|(signer, _)| *signer == self.me);
        mine && self.last_signed_slot(kind) < Slot::for_statement(kind, qc.view, qc.height)
    }

    /// Signs this replica's vote for a checkpoint (rule CONS-K1). Returns `None` if it has already signed a
    /// checkpoint at the same or a greater height.
    pub(crate) fn sign_checkpoint(&mut self, checkpoint: Checkpoint) -> Option<CheckpointVote> {
        if checkpoint.height <= self.checkpoint_height() {
            return None;
        }
        let signature = self.key.sign(&checkpoint_statement(&self.committee, &checkpoint));
        let vote = CheckpointVote { checkpoint, voter: self.me, signature };
        self.recover_checkpoint_vote(vote.clone());
        Some(vote)
    }

    /// Returns the height of this replica's newest checkpoint vote.
    pub(crate) fn checkpoint_height(&self) -> Height {
        self.checkpoints.last_key_value().map_or(Height::ZERO, |(height, _)| *height)
    }

    /// Returns this replica's newest checkpoint votes, lowest height first.
    pub(crate) fn checkpoint_votes(&self) -> impl Iterator<Item = &CheckpointVote> {
        self.checkpoints.values()
    }

    pub(crate) fn recover_checkpoint_vote(&mut self, vote: CheckpointVote) {
        self.checkpoints.insert(vote.checkpoint.height, vote);
        while self.checkpoints.len() > KEPT_CHECKPOINT_VOTES {
            self.checkpoints.pop_first();
        }
    }
}
