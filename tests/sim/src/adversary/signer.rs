//! Helpers that let an adversary sign arbitrary consensus messages with its key.
//!
//! They forge no signatures. Invariant: every signature verifies against the adversary's key and no other.

use std::sync::Arc;

use super::puppeteer::AddressedPayload;
use crate::{statements, wire::WirePayload};
use quorate_consensus::{
    Block, BlockId, Checkpoint, CheckpointVote, Config, NewView, PreparedBlock, Proposal, QuorumCertificate,
    Timeout, TimeoutCertificate, ViewChange, Vote,
};
use quorate_types::{Height, ReplicaIndex, View};

/// Signs messages with an adversary's replica index and key.
#[derive(Clone, Debug)]
pub(super) struct AdversarySigner {
    pub(super) config: Config,
}

impl AdversarySigner {
    pub(super) const fn new(config: Config) -> Self {
        Self { config }
    }

    pub(super) fn peers(&self) -> Vec<ReplicaIndex> {
        self.config.committee.replicas().filter(|peer| *peer != self.config.me).collect()
    }

    pub(super) fn address_to_all_peers(&self, words: impl Into<WirePayload>) -> Vec<AddressedPayload> {
        let words = words.into();
        self.peers().into_iter().map(|to| (to, words.clone())).collect()
    }

    pub(super) fn vote(&self, view: View, height: Height, block: BlockId) -> Vote {
        let statement = statements::vote_statement(&self.config.committee, view, height, block);
        Vote { view, height, block, voter: self.config.me, signature: self.config.key.sign(&statement) }
    }

    /// Signs a PBFT prepare vote.
    pub(super) fn prepare(&self, view: View, height: Height, block: BlockId) -> Vote {
        let statement = statements::prepare_statement(&self.config.committee, view, height, block);
        Vote { view, height, block, voter: self.config.me, signature: self.config.key.sign(&statement) }
    }

    pub(super) fn view_change(
        &self,
        view: View,
        decided: QuorumCertificate,
        prepared: Option<PreparedBlock>,
    ) -> ViewChange {
        let statement =
            statements::view_change_statement(&self.config.committee, view, &decided, prepared.as_ref());
        let signature = self.config.key.sign(&statement);
        ViewChange { view, decided, prepared, sender: self.config.me, signature }
    }

    pub(super) fn new_view(&self, view: View, changes: Vec<ViewChange>) -> NewView {
        let statement = statements::new_view_statement(&self.config.committee, view, &changes);
        NewView { view, changes, signature: self.config.key.sign(&statement) }
    }

    pub(super) fn checkpoint(&self, checkpoint: Checkpoint) -> CheckpointVote {
        let statement = statements::checkpoint_statement(&self.config.committee, &checkpoint);
        let signature = self.config.key.sign(&statement);
        CheckpointVote { checkpoint, voter: self.config.me, signature }
    }

    pub(super) fn timeout(
        &self,
        view: View,
        high_qc: QuorumCertificate,
        entry: Option<TimeoutCertificate>,
    ) -> Timeout {
        let statement = statements::timeout_statement(&self.config.committee, view, high_qc.view);
        let signature = self.config.key.sign(&statement);
        Timeout { view, high_qc, entry, sender: self.config.me, signature }
    }

    pub(super) fn proposal(&self, block: Arc<Block>, entry: Option<TimeoutCertificate>) -> Proposal {
        let (committee, justify) = (&self.config.committee, block.justify());
        let statement =
            statements::proposal_statement(committee, block.view(), block.id(), justify, entry.as_ref());
        Proposal { signature: self.config.key.sign(&statement), block, entry }
    }
}
