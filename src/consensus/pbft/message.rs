//! PBFT messages and journal records. Decoded values are unverified.
//!
//! Invariant: a receiver uses only those parts of a view change or new-view message that the sender's
//! signature covers.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{collections::BTreeMap, sync::Arc};

use crate::{
    chain::{
        block::{Block, ConsensusBlockHeader, read_bounded_list},
        tree::CommittedBlock,
    },
    checkpoints::checkpoint::CheckpointVote,
    limits::MAX_FETCHED_BLOCKS,
    voting::{
        certificate::{
            BlockId, ConsensusVerifyError, QuorumCertificate, Verified, bytes_to_sign, check_signature,
            check_signers,
        },
        slot::Slot,
        vote::Vote,
    },
};
use quorate_types::{Committee, Digest, MAX_REPLICAS, ReplicaIndex, Signature, StatementKind, View};

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum PbftMessage {
    /// The primary proposes a block for a slot.
    PrePrepare(PrePrepare),
    /// A vote that the sender has accepted a proposal (rule PBFT-N3).
    Prepare(Vote),
    /// A vote to commit a prepared block (rule PBFT-N4).
    Commit(Vote),
    /// A replica's request for a later view.
    ViewChange(ViewChange),
    /// The new primary's message that starts a view.
    NewView(NewView),
    /// A replica's current view and newest decided block (rule PBFT-I2).
    Status(PbftStatus),
    /// A request for the prepared block that a new view may have to propose again.
    Wanted(BlockId),
    /// A single block, in response to a request for a prepared block, or to a fetch that lacks only this
    /// block.
    Block(Arc<Block>),
    /// A fetch response with committed blocks, lowest first (rule CONS-F1).
    Decided(#[borsh(deserialize_with = "read_committed_blocks")] Vec<CommittedBlock>),
    /// A non-binding request for a later view (rule PBFT-V7).
    Suspicion(Suspicion),
    /// Proof that a quorum wants a later view. A replica that starts a view change because of this proof
    /// sends it to its peers before the view change, so that they can follow.
    Suspected(SuspicionCertificate),
}

impl PbftMessage {
    /// Returns whether this message is a response to a block fetch. Such messages can be large, so they are
    /// queued separately from votes.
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

/// A PBFT pre-prepare message: a proposed block together with the primary's own prepare vote for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PrePrepare {
    pub block: Arc<Block>,
    /// The primary's prepare vote for the block.
    pub prepare: Vote,
}

/// The header of a block, with the certificate that proves that a quorum sent prepare votes for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PreparedBlock {
    pub header: ConsensusBlockHeader,
    /// A quorum's prepare votes for the block.
    pub certificate: QuorumCertificate,
}

impl PreparedBlock {
    /// Verifies the quorum's signatures, and that the header belongs to the certified block.
    pub(super) fn check(&self, committee: &Committee) -> Result<(), ConsensusVerifyError> {
        let QuorumCertificate { height, block, .. } = self.certificate;
        if (height, block) != (self.header.height, self.header.id()) {
            return Err(ConsensusVerifyError::AnotherBlock);
        }
        self.certificate.check_votes(committee, StatementKind::Prepare)
    }
}

/// A replica's signed request for a later view (rule PBFT-V2).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ViewChange {
    /// The requested view.
    pub view: View,
    /// The certificate of the sender's newest decided block.
    pub decided: QuorumCertificate,
    /// The child of the sender's newest decided block, if the sender has voted to commit one.
    pub prepared: Option<PreparedBlock>,
    /// The replica that requests the view.
    pub sender: ReplicaIndex,
    /// The sender's signature over the view, the decided certificate and the prepared block.
    pub signature: Signature,
}

/// Returns the data that a view change's signature covers.
pub(super) fn view_change_body(
    view: View,
    decided: &QuorumCertificate,
    prepared: Option<&PreparedBlock>,
) -> (View, Digest) {
    (view, Digest::of_value(&(decided, prepared)))
}

impl ViewChange {
    /// Verifies the sender's signature and all certificates.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if a signature or certificate is invalid, or if the certificates do
    /// not fit the view or each other.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        let Self { view, decided, prepared, sender, signature } = &self;
        let body = view_change_body(*view, decided, prepared.as_ref());
        let signed = bytes_to_sign(committee, StatementKind::ViewChange, &body);
        check_signature(committee, *sender, &signed, signature)?;
        // Both certificates must be from views before the requested one.
        let is_prepared_too_new =
            prepared.as_ref().is_some_and(|prepared| prepared.certificate.view >= *view);
        if is_prepared_too_new || decided.view >= *view {
            return Err(ConsensusVerifyError::FromTheFuture);
        }
        decided.clone().verify(committee)?;
        if let Some(prepared) = prepared {
            // PBFT-V2: the prepared block must be the child of the decided one.
            if (prepared.header.height, prepared.header.parent) != (decided.height.next(), decided.block) {
                return Err(ConsensusVerifyError::AnotherBlock);
            }
            prepared.check(committee)?;
        }
        Ok(Verified::new_unchecked(self))
    }
}

/// A non-binding request for a later view. A replica counts it only if the signer sent it directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Suspicion {
    /// The requested view.
    pub view: View,
    /// The sender's signature over the view.
    pub signature: Signature,
}

/// A quorum's suspicions (non-binding requests) for one later view. A replica that receives it sends a view
/// change for that view.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SuspicionCertificate {
    /// The view that the signers request.
    pub view: View,
    /// The signatures by signer, in ascending order.
    #[borsh(deserialize_with = "read_signatures")]
    pub signatures: Vec<(ReplicaIndex, Signature)>,
}

fn read_signatures<R: io::Read>(reader: &mut R) -> io::Result<Vec<(ReplicaIndex, Signature)>> {
    read_bounded_list(reader, MAX_REPLICAS)
}

/// The new primary's signed message that starts a view (rule PBFT-V4).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct NewView {
    /// The view that starts.
    pub view: View,
    /// A quorum's view changes for this view, sorted by sender.
    #[borsh(deserialize_with = "read_view_changes")]
    pub changes: Vec<ViewChange>,
    /// The primary's signature.
    pub signature: Signature,
}

/// Returns the data that a new-view message's signature covers.
pub(super) fn new_view_body(view: View, changes: &[ViewChange]) -> (View, Digest) {
    (view, Digest::of_value(&changes))
}

impl NewView {
    /// Verifies the primary's signature, and each view change that is not already in `known`.
    pub(super) fn verify(
        self,
        committee: &Committee,
        primary: ReplicaIndex,
        known: &BTreeMap<ReplicaIndex, Verified<ViewChange>>,
    ) -> Result<Verified<Self>, ConsensusVerifyError> {
        let body = new_view_body(self.view, &self.changes);
        let signed = bytes_to_sign(committee, StatementKind::NewView, &body);
        check_signature(committee, primary, &signed, &self.signature)?;
        check_signers(committee, self.changes.iter().map(|change| change.sender))?;
        for change in &self.changes {
            if change.view != self.view {
                return Err(ConsensusVerifyError::FromTheFuture);
            }
            if known.get(&change.sender).map(Verified::get) != Some(change) {
                change.clone().verify(committee)?;
            }
        }
        Ok(Verified::new_unchecked(self))
    }
}

/// A replica's current view and newest decided block (rule PBFT-I2). It is unsigned, because the certificate
/// can be verified on its own.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PbftStatus {
    pub view: View,
    /// The certificate of the sender's newest decided block.
    pub decided: QuorumCertificate,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum PbftRecord {
    /// This replica's prepare vote. The block is stored in an earlier record.
    Prepare(Vote),
    /// This replica's commit vote, with the prepare certificate that justifies it.
    Commit {
        vote: Vote,
        /// The prepared block that the vote is for.
        prepared: PreparedBlock,
    },
    /// This replica's view change.
    ViewChange(ViewChange),
    /// The new-view message of a view that this replica entered.
    NewView(NewView),
    /// A block that this replica voted to commit in an earlier view. It appears only in checkpoint records.
    Prepared(PreparedBlock),
    /// A quorum's non-binding view change requests, which made this replica request a later view. The next
    /// journal record is this replica's view change.
    Suspected(SuspicionCertificate),
}

/// The PBFT safety state stored in a checkpoint record (rule CONS-K3).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PbftSafety {
    /// Copies of the journal records that future signatures depend on.
    pub(super) records: Vec<PbftRecord>,
    /// The newest consensus slot (view and height) in which this replica signed each kind of message.
    pub(super) signed: Vec<(u8, Slot)>,
    /// This replica's newest checkpoint votes.
    pub(super) checkpoints: Vec<CheckpointVote>,
    /// The certificate of the newest decided block.
    pub(super) decided: QuorumCertificate,
    /// The view of a message that this replica signed but that is missing from its journal (rule CONS-R2).
    pub(super) lost_journal_view: Option<View>,
}

fn read_view_changes<R: io::Read>(reader: &mut R) -> io::Result<Vec<ViewChange>> {
    read_bounded_list(reader, MAX_REPLICAS)
}

fn read_committed_blocks<R: io::Read>(reader: &mut R) -> io::Result<Vec<CommittedBlock>> {
    read_bounded_list(reader, MAX_FETCHED_BLOCKS)
}
