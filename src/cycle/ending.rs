//! How an epoch ended, as whoever was not there can verify it: the last height and its state, certified by the committee that
//! leaves, and the root that follows, which stands in that state. Where the quorum was lost, the owners' word takes the certificate's place.
//!
//! It asks nobody. Invariant: from a root that is trusted, an ending that verifies leads to the one root that took effect, though its
//! owners may have signed others.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use crate::{
    Cycle,
    snapshot::{end_chunk, end_of, take_next},
};
use quorate_consensus::{
    Base, CertificateError, CommittedBlock, EpochEnd, Heirs, ProvenChunk, StableCheckpoint,
};
use quorate_documents::{
    root::{RootError, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Epoch, Height, InclusionProof, View, leaf_hash};

/// An epoch's end.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Ending {
    /// A quorum has certified it.
    Certified {
        /// The last height and its state.
        last: Box<StableCheckpoint>,
        /// The root that follows, where it stands in that state.
        next: ProvenChunk,
    },
    /// The quorum was lost, and this root says where the next epoch begins.
    Lost {
        /// Its envelope.
        next: Vec<u8>,
    },
}

/// Why an epoch did not end so.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndingError {
    /// The epoch's committee has not certified it.
    #[error("the end of epoch {epoch} is not certified: {error}")]
    NotCertified {
        /// Which epoch.
        epoch: Epoch,
        /// Why not.
        error: CertificateError,
    },
    /// What was certified is another state, or one in which the epoch goes on.
    #[error("what was certified does not end the epoch")]
    NotAnEnd,
    /// The state might be lost with those who leave (rule CONS-E2).
    #[error("too few of those who certified the end of epoch {0} stay")]
    NoHeirs(Epoch),
    /// The root does not follow.
    #[error(transparent)]
    Root(#[from] RootError),
    /// The next epoch goes by rules that this program does not know.
    #[error("epoch {epoch} goes by rules {rules}, which this program does not know: use a newer one")]
    NewerRules {
        /// Which epoch.
        epoch: Epoch,
        /// The rules' number.
        rules: u32,
    },
    /// A recovery root would undo blocks of an epoch that this replica has not closed.
    #[error(
        "refused a recovery root that would roll epoch {epoch} back from height {committed} to {to}. If the owners want that, stop this \
         replica, run `quorate cluster close` and start it again. Otherwise replace the replicas that `quorate status` \
         shows in the next epoch (docs/recovery.md)"
    )]
    WouldRollBack {
        /// The epoch that the root would end.
        epoch: Epoch,
        /// The root's height.
        to: Height,
        /// This replica's committed height.
        committed: Height,
    },
}

impl Cycle {
    /// What consensus must know when this block has ended the epoch.
    #[must_use]
    pub fn end_with(&self, last: &CommittedBlock) -> Option<EpochEnd> {
        let heirs = Heirs::of(&self.committee, self.state.next_root()?.committee());
        Some(EpochEnd { last: last.clone(), heirs })
    }
}

impl Ending {
    /// The ending that a checkpoint's state tells of; `None` when the epoch goes on after it, or begins with it.
    #[must_use]
    pub fn of(base: &Base) -> Option<Self> {
        if base.checkpoint.checkpoint().view == View::ZERO {
            return None;
        }
        let next = end_chunk(&base.snapshot)?;
        let leaves: Vec<_> = base.snapshot.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
        let proof = InclusionProof::of(&leaves, 0)?;
        let next = ProvenChunk { bytes: Arc::clone(next), proof };
        Some(Self::Certified { last: Box::new(base.checkpoint.clone()), next })
    }

    /// What the state at an epoch's end begins with: the envelope of the root that follows.
    #[must_use]
    pub fn chunk(next: Vec<u8>) -> Vec<u8> {
        end_of(next)
    }

    /// The root that this chunk tells of, as it was ordered; `None` for any other chunk.
    #[must_use]
    pub fn next_in(mut chunk: &[u8]) -> Option<Vec<u8>> {
        take_next(&mut chunk).ok().flatten()
    }

    /// The end of an epoch that has lost its quorum.
    #[must_use]
    pub fn lost(next: &VerifiedRoot) -> Self {
        Self::Lost { next: next.envelope().to_json() }
    }

    /// The root that follows this one, whose epoch begins where this one's ended.
    ///
    /// # Errors
    /// [`EndingError`] when the epoch of this root did not end so.
    pub fn verify(&self, root: &VerifiedRoot) -> Result<VerifiedRoot, EndingError> {
        let next = match self {
            Self::Certified { last, next } => certified(root, last, next)?,
            Self::Lost { next } => VerifiedRoot::following(root.before(), next)?,
        };
        if matches!(self, Self::Lost { .. }) != next.root().recovery.is_some() {
            return Err(EndingError::NotAnEnd);
        }
        if let Some(rules) = next.root().rules.filter(|rules| Rules::numbered(*rules).is_none()) {
            return Err(EndingError::NewerRules { epoch: next.committee().epoch(), rules });
        }
        Ok(next)
    }
}

fn certified(
    root: &VerifiedRoot,
    last: &StableCheckpoint,
    next: &ProvenChunk,
) -> Result<VerifiedRoot, EndingError> {
    let committee = root.committee();
    let not_certified = |error| EndingError::NotCertified { epoch: committee.epoch(), error };
    let last = last.clone().verify(committee).map_err(not_certified)?;
    let checkpoint = last.get().checkpoint();
    if !next.is_chunk_of(&checkpoint.state, 0) {
        return Err(EndingError::NotAnEnd);
    }
    let next = Ending::next_in(&next.bytes).ok_or(EndingError::NotAnEnd)?;
    let next = VerifiedRoot::following(root.before(), &next)?;
    if !Heirs::of(committee, next.committee()).have_signed(&last.get().certificate) {
        return Err(EndingError::NoHeirs(committee.epoch()));
    }
    Ok(next.beginning_at(checkpoint.state.ends_at(checkpoint.height)))
}
