//! Who carries the state in which an epoch ends into the next one (rule CONS-E2).
//!
//! Invariant: where [`Heirs`] are enough, an honest member of the next committee has the state, as long as no more than its f are faulty.

use std::collections::BTreeSet;

use super::checkpoint::CheckpointCertificate;
use crate::chain::tree::CommittedBlock;
use quorate_types::{Committee, ReplicaIndex};

/// How an epoch ends: with a block, and a certificate of the state after it that some of those who stay have signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The block.
    pub last: CommittedBlock,
    /// Those who stay.
    pub heirs: Heirs,
}

/// The replicas that take part in the next epoch, too, and how many of them must have the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heirs {
    members: BTreeSet<ReplicaIndex>,
    needed: usize,
}

impl Heirs {
    /// Those of a committee who are in the next one.
    #[must_use]
    pub fn of(committee: &Committee, next: &Committee) -> Self {
        let stays = committee.iter().filter(|(_, key)| next.place_of(key).is_some());
        Self { members: stays.map(|(place, _)| place).collect(), needed: next.size().one_honest() }
    }

    /// Whether enough of them have signed.
    #[must_use]
    pub fn have_signed(&self, certificate: &CheckpointCertificate) -> bool {
        let signers = certificate.signatures.iter().filter(|(signer, _)| self.members.contains(signer));
        signers.count() >= self.needed
    }
}
