//! What replicas say to each other in PBFT, and what of it they write down. Decoding gives unverified values.
//!
//! Invariant: a receiver uses nothing of a view change or a new view that its sender's signature does not cover.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{collections::BTreeMap, sync::Arc};

use crate::{
    chain::{
        block::{Block, Header, bounded_list},
        tree::CommittedBlock,
    },
    checkpoints::checkpoint::CheckpointVote,
    limits::MAX_FETCHED_BLOCKS,
    voting::{
        certificate::{
            BlockId, CertificateError, QuorumCertificate, Verified, check_signature, check_signers, statement,
        },
        slot::Slot,
        vote::Vote,
    },
};
use quorate_types::{Committee, Digest, MAX_REPLICAS, ReplicaIndex, Signature, StatementKind, View};

/// Anything that is said in PBFT alone.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum PbftMessage {
    /// The primary proposes a block for a slot.
    PrePrepare(PrePrepare),
    /// A proposal is here (rule PBFT-N3).
    Prepare(Vote),
    /// A block is prepared (rule PBFT-N4).
    Commit(Vote),
    /// A replica asks for a later view.
    ViewChange(ViewChange),
    /// How a view begins.
    NewView(NewView),
    /// Where a replica stands (rule PBFT-I2).
    Status(Status),
    /// Asks for the block that a view is to begin with.
    Wanted(BlockId),
    /// Answers with it, or a fetch with the one block that it lacks.
    Block(Arc<Block>),
    /// Answers a fetch with committed blocks, lowest first (rule CONS-F1).
    Decided(#[borsh(deserialize_with = "decided")] Vec<CommittedBlock>),
    /// Its sender wants a later view (rule PBFT-V7).
    Suspicion(Suspicion),
    /// A quorum does. It precedes each view change that rests on it.
    Suspected(SuspicionCertificate),
}

impl PbftMessage {
    /// Whether it answers who fetches, for which votes need not wait.
    #[must_use]
    pub const fn is_bulk(&self) -> bool {
        match self {
            Self::Block(_) | Self::Decided(_) => true,
            Self::PrePrepare(_)
            | Self::Prepare(_)
            | Self::Commit(_)
            | Self::ViewChange(_)
            | Self::NewView(_)
            | Self::Status(_)
            | Self::Wanted(_)
            | Self::Suspicion(_)
            | Self::Suspected(_) => false,
        }
    }
}

/// A proposal with the primary's own prepare.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PrePrepare {
    /// The block.
    pub block: Arc<Block>,
    /// The primary's prepare for it.
    pub prepare: Vote,
}

/// A block that is prepared, by its header.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Prepared {
    /// The block's header.
    pub header: Header,
    /// A quorum's prepares for it.
    pub certificate: QuorumCertificate,
}

impl Prepared {
    /// Checks the quorum's signatures, and that the header is the block's.
    pub(super) fn check(&self, committee: &Committee) -> Result<(), CertificateError> {
        let QuorumCertificate { height, block, .. } = self.certificate;
        if (height, block) != (self.header.height, self.header.id()) {
            return Err(CertificateError::AnotherBlock);
        }
        self.certificate.check_votes(committee, StatementKind::Prepare)
    }
}

/// A replica asks for a later view (rule PBFT-V2).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ViewChange {
    /// The view that it asks for.
    pub view: View,
    /// The certificate of its newest decided block.
    pub decided: QuorumCertificate,
    /// The block on top of it that it has committed to, if any.
    pub prepared: Option<Prepared>,
    /// Who asks.
    pub sender: ReplicaIndex,
    /// Its signature over all that.
    pub signature: Signature,
}

/// What the signature of a view change covers.
pub(super) fn change_body(
    view: View,
    decided: &QuorumCertificate,
    prepared: Option<&Prepared>,
) -> (View, Digest) {
    (view, Digest::of_value(&(decided, prepared)))
}

impl ViewChange {
    /// Checks the sender's signature and all certificates.
    ///
    /// # Errors
    /// [`CertificateError`] says what is wrong.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, CertificateError> {
        let Self { view, decided, prepared, sender, signature } = &self;
        let body = change_body(*view, decided, prepared.as_ref());
        let said = statement(committee, StatementKind::ViewChange, &body);
        check_signature(committee, *sender, &said, signature)?;
        let views = prepared.iter().map(|prepared| prepared.certificate.view);
        if views.chain([decided.view]).any(|of| of >= *view) {
            return Err(CertificateError::FromTheFuture);
        }
        decided.clone().verify(committee)?;
        if let Some(prepared) = prepared {
            if (prepared.header.height, prepared.header.parent) != (decided.height.next(), decided.block) {
                return Err(CertificateError::AnotherBlock);
            }
            prepared.check(committee)?;
        }
        Ok(Verified::vouch(self))
    }
}

/// Its sender's wish for a later view. It counts only on that sender's own link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Suspicion {
    /// The view that it wants.
    pub view: View,
    /// The sender's signature over the view.
    pub signature: Signature,
}

/// A quorum's suspicions for one view. A replica that receives it asks for that view.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SuspicionCertificate {
    /// The view that they want.
    pub view: View,
    /// The signatures by signer, in ascending order.
    #[borsh(deserialize_with = "signatures")]
    pub signatures: Vec<(ReplicaIndex, Signature)>,
}

fn signatures<R: io::Read>(reader: &mut R) -> io::Result<Vec<(ReplicaIndex, Signature)>> {
    bounded_list(reader, MAX_REPLICAS)
}

/// How a view begins (rule PBFT-V4).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct NewView {
    /// The view.
    pub view: View,
    /// A quorum's view changes for it, in the order of their senders.
    #[borsh(deserialize_with = "changes")]
    pub changes: Vec<ViewChange>,
    /// The primary's signature.
    pub signature: Signature,
}

/// What the signature of a new view covers.
pub(super) fn new_view_body(view: View, changes: &[ViewChange]) -> (View, Digest) {
    (view, Digest::of_value(&changes))
}

impl NewView {
    /// Checks the primary's signature, and each view change that is not among those that were checked before.
    pub(super) fn verify(
        self,
        committee: &Committee,
        primary: ReplicaIndex,
        known: &BTreeMap<ReplicaIndex, Verified<ViewChange>>,
    ) -> Result<Verified<Self>, CertificateError> {
        let body = new_view_body(self.view, &self.changes);
        let said = statement(committee, StatementKind::NewView, &body);
        check_signature(committee, primary, &said, &self.signature)?;
        check_signers(committee, self.changes.iter().map(|change| change.sender))?;
        for change in &self.changes {
            if change.view != self.view {
                return Err(CertificateError::FromTheFuture);
            }
            if known.get(&change.sender).map(Verified::get) != Some(change) {
                change.clone().verify(committee)?;
            }
        }
        Ok(Verified::vouch(self))
    }
}

/// Where a replica stands (rule PBFT-I2). Nobody signs it: what is in it proves itself.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Status {
    /// Its view.
    pub view: View,
    /// The certificate of its newest decided block.
    pub decided: QuorumCertificate,
}

/// What is written to the journal in PBFT alone.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum PbftRecord {
    /// This replica's prepare; the block stands in an earlier record.
    Prepare(Vote),
    /// This replica's commit, with what it relies on.
    Commit {
        /// The signed vote.
        vote: Vote,
        /// The block that is prepared.
        prepared: Prepared,
    },
    /// This replica's view change.
    ViewChange(ViewChange),
    /// The view that this replica is in.
    NewView(NewView),
    /// In a base: a block that this replica committed to in an earlier view.
    Prepared(Prepared),
    /// The suspicions for which this replica asks for a view. Its view change follows.
    Suspected(SuspicionCertificate),
}

/// What a replica restates in PBFT (rule CONS-K3).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PbftSafety {
    /// What later signatures depend on, as it was written.
    pub(super) records: Vec<PbftRecord>,
    /// The newest slot for which each kind of statement was signed.
    pub(super) signed: Vec<(u8, Slot)>,
    /// The newest own checkpoint statements.
    pub(super) checkpoints: Vec<CheckpointVote>,
    /// The certificate of the newest decided block.
    pub(super) decided: QuorumCertificate,
    /// A view that was signed in and is not in the journal (rule CONS-R2).
    pub(super) forgotten: Option<View>,
}

fn changes<R: io::Read>(reader: &mut R) -> io::Result<Vec<ViewChange>> {
    bounded_list(reader, MAX_REPLICAS)
}

fn decided<R: io::Read>(reader: &mut R) -> io::Result<Vec<CommittedBlock>> {
    bounded_list(reader, MAX_FETCHED_BLOCKS)
}
