//! Proof of how an epoch ended, which a party that did not take part in the epoch can verify.
//!
//! The proof is the last height and its state, certified by the outgoing committee, plus the next root, which
//! is stored in that state. If the quorum was lost, the owners' signatures replace the certificate.
//!
//! Verification needs no network access. Invariant: starting from a trusted root, a valid proof leads to the
//! one root that took effect, even if the owners signed others too.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use crate::{
    Cycle,
    snapshot::{encode_end_chunk, find_epoch_end_chunk, take_next_root},
};
use quorate_consensus::{
    CheckpointRecord, CommittedBlock, ConsensusVerifyError, ContinuingMembers, EpochEnd, ProvenChunk,
    StableCheckpoint,
};
use quorate_documents::{
    root::{RootError, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Epoch, Height, InclusionProof, View, leaf_hash};

/// Proof of where an epoch ended, and of the root that follows it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum EpochEndProof {
    /// A quorum certified the end of the epoch.
    Certified {
        /// The checkpoint with the epoch's last height and its state.
        last: Box<StableCheckpoint>,
        /// The chunk of the epoch's final snapshot that holds the next root, with a Merkle proof that it
        /// belongs to that snapshot.
        next: ProvenChunk,
    },
    /// The epoch lost its quorum, so the owners signed a recovery root, which names the state from which the
    /// next epoch starts.
    Lost {
        /// The envelope of the recovery root.
        next: Vec<u8>,
    },
}

/// The reason why a proof of an epoch's end is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EpochEndProofError {
    /// The epoch's committee did not certify the final checkpoint.
    #[error("the end of epoch {epoch} is not certified: {error}")]
    NotCertified { epoch: Epoch, error: ConsensusVerifyError },
    /// The snapshot chunk in the proof does not belong to the certified state, or that state does not end the
    /// epoch.
    #[error("the certified state does not end the epoch")]
    NotAnEnd,
    /// Too few signers of the epoch's final checkpoint remain in the next committee, so the final state could
    /// be lost with the departing replicas (rule CONS-E2).
    #[error("too few signers of epoch {0}'s final checkpoint remain in the next committee")]
    NoHeirs(Epoch),
    /// The next root is not a valid successor of the current root.
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("epoch {epoch} uses rules version {rules}, which this build does not support: upgrade quorate")]
    NewerRules { epoch: Epoch, rules: u32 },
    /// A recovery root (signed by the owners after a loss of quorum) would discard blocks that this replica
    /// has committed, and its operator has not closed the epoch to allow that.
    #[error(
        "refused a recovery root that would roll epoch {epoch} back from height {committed} to {to}. \
             If the owners want that, stop this replica, run `quorate cluster close` and start it again. \
             Otherwise replace the replicas that have moved to the next epoch, which `quorate status` shows \
             (docs/recovery.md)"
    )]
    WouldRollBack { epoch: Epoch, to: Height, committed: Height },
}

impl Cycle {
    /// Returns the end-of-epoch information for consensus if `last` ended the epoch.
    #[must_use]
    pub fn epoch_end_at_block(&self, last: &CommittedBlock) -> Option<EpochEnd> {
        let heirs = ContinuingMembers::from_committees(&self.committee, self.state.next_root()?.committee());
        Some(EpochEnd { last: last.clone(), heirs })
    }
}

impl EpochEndProof {
    /// Extracts the end-of-epoch proof from a checkpoint record. Returns `None` unless the record holds the
    /// final checkpoint of its epoch, so an epoch's initial checkpoint gives `None` too.
    #[must_use]
    pub fn from_checkpoint_record(record: &CheckpointRecord) -> Option<Self> {
        // An epoch's initial checkpoint has view zero, and holds the end of the previous epoch.
        if record.checkpoint.checkpoint().view == View::ZERO {
            return None;
        }
        // A final snapshot has the next root in its first chunk. Prove that this chunk is part of it.
        let next_root_chunk = find_epoch_end_chunk(&record.snapshot)?;
        let leaves: Vec<_> = record.snapshot.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
        let first_chunk = 0;
        let proof = InclusionProof::build_for_leaf(&leaves, first_chunk)?;
        let next = ProvenChunk { bytes: Arc::clone(next_root_chunk), proof };
        Some(Self::Certified { last: Box::new(record.checkpoint.clone()), next })
    }

    /// Encodes the first chunk of an epoch's final state, which holds the envelope of the next root.
    #[must_use]
    pub fn encode_next_root_chunk(next: Vec<u8>) -> Vec<u8> {
        encode_end_chunk(next)
    }

    /// Decodes the first chunk of an epoch's final snapshot, and returns the next root's envelope exactly as
    /// it was committed. Returns `None` for any other chunk.
    #[must_use]
    pub fn decode_next_root_chunk(mut chunk: &[u8]) -> Option<Vec<u8>> {
        take_next_root(&mut chunk).ok().flatten()
    }

    /// Creates the proof for an epoch that lost its quorum, from the recovery root.
    #[must_use]
    pub fn from_recovery_root(next: &VerifiedRoot) -> Self {
        Self::Lost { next: next.envelope().to_json() }
    }

    /// Verifies this proof against `root` and returns the next root, whose epoch starts where the epoch of
    /// `root` ended.
    ///
    /// # Errors
    /// Returns [`EpochEndProofError`] if this is not a valid proof of the end of that epoch.
    pub fn verify(&self, root: &VerifiedRoot) -> Result<VerifiedRoot, EpochEndProofError> {
        let next = match self {
            Self::Certified { last, next } => verify_certified_end(root, last, next)?,
            // The epoch lost its quorum, so only the owners signed its end, in a recovery root.
            Self::Lost { next } => VerifiedRoot::verify_successor(root.as_predecessor(), next)?,
        };
        // A proof without a certificate needs a recovery root, and a certified end must not have one.
        if matches!(self, Self::Lost { .. }) != next.root().recovery.is_some() {
            return Err(EpochEndProofError::NotAnEnd);
        }
        // The next epoch may use rules that this release does not implement.
        if let Some(rules) = next.root().rules
            && Rules::from_number(rules).is_none()
        {
            return Err(EpochEndProofError::NewerRules { epoch: next.committee().epoch(), rules });
        }
        Ok(next)
    }
}

/// Verifies that `root`'s committee certified `last`, and that its state names a valid successor. Returns
/// that successor.
fn verify_certified_end(
    root: &VerifiedRoot,
    last: &StableCheckpoint,
    next_chunk: &ProvenChunk,
) -> Result<VerifiedRoot, EpochEndProofError> {
    let committee = root.committee();
    let not_certified = |error| EpochEndProofError::NotCertified { epoch: committee.epoch(), error };
    let last = last.clone().verify(committee).map_err(not_certified)?;
    let checkpoint = last.get().checkpoint();
    // The next root is always in the snapshot's first chunk.
    if !next_chunk.is_chunk_of(&checkpoint.state, 0) {
        return Err(EpochEndProofError::NotAnEnd);
    }
    let envelope =
        EpochEndProof::decode_next_root_chunk(&next_chunk.bytes).ok_or(EpochEndProofError::NotAnEnd)?;
    let next = VerifiedRoot::verify_successor(root.as_predecessor(), &envelope)?;
    // CONS-E2: enough signers must stay, or the final state could be lost with the departing replicas.
    if !ContinuingMembers::from_committees(committee, next.committee())
        .have_enough_signatures(&last.get().certificate)
    {
        return Err(EpochEndProofError::NoHeirs(committee.epoch()));
    }
    Ok(next.with_origin(checkpoint.state.to_epoch_origin(checkpoint.height)))
}
