//! Checkpoints: signed statements about the state after a committed block, and their certificates (rules
//! CONS-K1, CONS-K2). Decoded values are unverified.
//!
//! This module does not decide what to sign or when. Invariant: every field that a receiver uses is covered
//! by a signature.

use borsh::{BorshDeserialize, BorshSerialize};

use super::snapshot::SnapshotId;
use crate::voting::certificate::{
    BlockId, ConsensusVerifyError, QuorumCertificate, Verified, bytes_to_sign, check_signature, check_signers,
};
use quorate_types::{Committee, Height, Protocol, ReplicaIndex, Signature, StatementKind, View};

/// Identifies a committed block and the application state after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Checkpoint {
    pub height: Height,
    pub view: View,
    pub block: BlockId,
    /// The application state after the block.
    pub state: SnapshotId,
}

impl Checkpoint {
    /// Returns whether `qc` certifies this checkpoint's block. In PBFT, a block may be decided in a later
    /// view than it was proposed in.
    pub(crate) fn matches_qc(&self, qc: &QuorumCertificate, committee: &Committee) -> bool {
        let is_later_pbft_view = committee.protocol() == Protocol::Pbft && qc.view > self.view;
        let view_matches = qc.view == self.view || is_later_pbft_view;
        view_matches && qc.height == self.height && qc.block == self.block
    }
}

pub(crate) fn checkpoint_statement(committee: &Committee, checkpoint: &Checkpoint) -> Vec<u8> {
    bytes_to_sign(committee, StatementKind::Checkpoint, checkpoint)
}

/// One replica's signed vote for a checkpoint (rule CONS-K1).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CheckpointVote {
    pub checkpoint: Checkpoint,
    pub voter: ReplicaIndex,
    pub signature: Signature,
}

impl CheckpointVote {
    /// Checks the voter's signature.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the vote is not signed by a committee member.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        let statement = checkpoint_statement(committee, &self.checkpoint);
        check_signature(committee, self.voter, &statement, &self.signature)?;
        Ok(Verified::new_unchecked(self))
    }
}

/// A quorum of votes for the same checkpoint (rule CONS-K2). It is identified by the checkpoint, never by its
/// encoded bytes.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CheckpointCertificate {
    pub checkpoint: Checkpoint,
    /// The signatures, in ascending order of signer.
    pub signatures: Vec<(ReplicaIndex, Signature)>,
}

impl CheckpointCertificate {
    /// Checks that a quorum of distinct members signed the checkpoint. An epoch's initial state needs no
    /// signatures, because it is part of the committee's definition.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the signers or a signature are invalid.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        // Only an epoch's initial state is in view 0.
        if self.checkpoint.view == View::ZERO {
            let genesis =
                StableCheckpoint::genesis(committee).map(|genesis| genesis.into_inner().certificate);
            return if genesis.as_ref() == Some(&self) {
                Ok(Verified::new_unchecked(self))
            } else {
                Err(ConsensusVerifyError::NotGenesis)
            };
        }
        check_signers(committee, self.signatures.iter().map(|(signer, _)| *signer))?;
        let statement = checkpoint_statement(committee, &self.checkpoint);
        for (signer, signature) in &self.signatures {
            check_signature(committee, *signer, &statement, signature)?;
        }
        Ok(Verified::new_unchecked(self))
    }
}

/// A certified checkpoint and the certificate of its block. Together they let a replica start from that
/// block.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct StableCheckpoint {
    /// A quorum's votes for the state.
    pub certificate: CheckpointCertificate,
    /// The quorum's votes for the block.
    pub qc: QuorumCertificate,
}

impl StableCheckpoint {
    /// Returns the checkpoint of an epoch's initial state (rules CONS-E1 and CONS-E3), or `None` for the
    /// first epoch.
    #[must_use]
    pub fn genesis(committee: &Committee) -> Option<Verified<Self>> {
        let state = SnapshotId::from_origin(committee.origin()?);
        let qc = QuorumCertificate::genesis(committee);
        let checkpoint = Checkpoint { height: qc.height, view: qc.view, block: qc.block, state };
        let certificate = CheckpointCertificate { checkpoint, signatures: Vec::new() };
        Some(Verified::new_unchecked(Self { certificate, qc }))
    }

    #[must_use]
    pub const fn checkpoint(&self) -> &Checkpoint {
        &self.certificate.checkpoint
    }

    #[must_use]
    pub const fn height(&self) -> Height {
        self.certificate.checkpoint.height
    }

    /// Checks that both certificates are valid and refer to the same block.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if a certificate is invalid or the blocks differ.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        if !self.checkpoint().matches_qc(&self.qc, committee) {
            return Err(ConsensusVerifyError::AnotherBlock);
        }
        self.certificate.clone().verify(committee)?;
        self.qc.clone().verify(committee)?;
        Ok(Verified::new_unchecked(self))
    }
}

#[cfg(any(test, feature = "testing"))]
impl StableCheckpoint {
    /// Signs a checkpoint and its block with `keys`, which must belong to the first members of the committee.
    pub fn sign_with_keys(
        committee: &Committee,
        checkpoint: Checkpoint,
        keys: &[quorate_types::SecretKey],
    ) -> Self {
        let Checkpoint { height, view, block, .. } = checkpoint;
        let sign = |statement: Vec<u8>| {
            (0..).map(ReplicaIndex::new).zip(keys.iter().map(|key| key.sign(&statement))).collect()
        };
        let certificate = CheckpointCertificate {
            checkpoint,
            signatures: sign(checkpoint_statement(committee, &checkpoint)),
        };
        let signatures = sign(crate::voting::certificate::vote_statement(committee, view, height, block));
        Self { certificate, qc: QuorumCertificate { view, height, block, signatures } }
    }
}

#[cfg(test)]
mod tests {
    use super::{Checkpoint, CheckpointCertificate, CheckpointVote, StableCheckpoint, checkpoint_statement};
    use crate::{
        ConsensusVerifyError, QuorumCertificate, StateSnapshot, voting::certificate::vote_statement,
    };
    use quorate_types::{Committee, Digest, Epoch, Height, ReplicaIndex, SecretKey, View};

    fn key(index: u16) -> SecretKey {
        SecretKey::from_seed(&[u8::try_from(index + 1).expect("a small committee"); 32])
    }

    fn committee(cluster: &[u8], epoch: u64) -> Committee {
        let members = (0..4).map(|index| key(index).public()).collect();
        Committee::new(Digest::of(cluster), Epoch::new(epoch), members).expect("distinct keys")
    }

    fn checkpoint() -> Checkpoint {
        Checkpoint {
            height: Height::new(256),
            view: View::new(300),
            block: Digest::of(b"block"),
            state: StateSnapshot::from_bytes(b"state").expect("small").id(),
        }
    }

    fn certificate(signers: &[u16]) -> CheckpointCertificate {
        let statement = checkpoint_statement(&committee(b"cluster", 1), &checkpoint());
        let signatures =
            signers.iter().map(|index| (ReplicaIndex::new(*index), key(*index).sign(&statement))).collect();
        CheckpointCertificate { checkpoint: checkpoint(), signatures }
    }

    #[test]
    fn a_checkpoint_signature_covers_every_field_the_cluster_and_the_epoch() {
        let committee_of = committee;
        let committee = committee(b"cluster", 1);
        let signature = key(2).sign(&checkpoint_statement(&committee, &checkpoint()));
        let vote = CheckpointVote { checkpoint: checkpoint(), voter: ReplicaIndex::new(2), signature };
        assert!(vote.clone().verify(&committee).is_ok());
        for other in [committee_of(b"other", 1), committee_of(b"cluster", 2)] {
            assert!(vote.clone().verify(&other).is_err());
        }
        let honest = checkpoint();
        for changed in [
            Checkpoint { height: honest.height.next(), ..honest },
            Checkpoint { view: honest.view.next(), ..honest },
            Checkpoint { block: Digest::ZERO, ..honest },
            Checkpoint { state: StateSnapshot::from_bytes(b"other").expect("small").id(), ..honest },
            Checkpoint { state: StateSnapshot::with_chunk_size(b"state", 1).expect("small").id(), ..honest },
        ] {
            assert!(CheckpointVote { checkpoint: changed, ..vote.clone() }.verify(&committee).is_err());
        }
        assert!(CheckpointVote { voter: ReplicaIndex::new(1), ..vote }.verify(&committee).is_err());
    }

    #[test]
    fn a_certificate_needs_a_sorted_quorum_of_distinct_committee_members() {
        let committee = committee(b"cluster", 1);
        for (signers, verifies) in [
            (vec![0, 1, 2], true),
            (vec![1, 2, 3], true),
            (vec![0, 1, 2, 3], true),
            (vec![0, 1], false),
            (vec![], false),
            (vec![0, 1, 1], false),
            (vec![0, 2, 1], false),
            (vec![0, 1, 4], false),
            (vec![0, 1, 2, 3, 4], false),
        ] {
            assert_eq!(certificate(&signers).verify(&committee).is_ok(), verifies, "{signers:?}");
        }
        let mut forged = certificate(&[0, 1, 2]);
        forged.signatures[2].1 = key(3).sign(&checkpoint_statement(&committee, &checkpoint()));
        assert!(forged.verify(&committee).is_err(), "each signature must be its signer's");
    }

    #[test]
    fn a_stable_checkpoint_requires_a_certificate_for_the_same_block() {
        let committee = committee(b"cluster", 1);
        let qc = |view: u64, height: u64, block: &[u8]| {
            let (view, height, block) = (View::new(view), Height::new(height), Digest::of(block));
            let statement = vote_statement(&committee, view, height, block);
            let signatures = (0..3).map(|index| (ReplicaIndex::new(index), key(index).sign(&statement)));
            QuorumCertificate { view, height, block, signatures: signatures.collect() }
        };
        let stable = |qc| StableCheckpoint { certificate: certificate(&[0, 1, 2]), qc }.verify(&committee);
        assert!(stable(qc(300, 256, b"block")).is_ok());
        for other in [qc(301, 256, b"block"), qc(300, 257, b"block"), qc(300, 256, b"other")] {
            assert_eq!(stable(other), Err(ConsensusVerifyError::AnotherBlock));
        }
        let unsigned = QuorumCertificate { signatures: Vec::new(), ..qc(300, 256, b"block") };
        assert!(stable(unsigned).is_err());
    }
}
