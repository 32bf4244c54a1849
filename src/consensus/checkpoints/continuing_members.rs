//! The replicas that carry an epoch's final state into the next epoch (rule CONS-E2).
//!
//! Invariant: if enough [`ContinuingMembers`] have signed, an honest member of the next committee has the
//! state, provided that at most f of its members are faulty.

use std::collections::BTreeSet;

use super::checkpoint::CheckpointCertificate;
use crate::chain::tree::CommittedBlock;
use quorate_types::{Committee, ReplicaIndex};

/// The conditions for ending an epoch: its last block, and the replicas that stay in the next committee.
/// Enough of those replicas must certify the state after that block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The last block of the epoch.
    pub last: CommittedBlock,
    /// The replicas that remain in the next committee.
    pub heirs: ContinuingMembers,
}

/// The replicas that are also in the next epoch's committee, and how many of them must have the final state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContinuingMembers {
    members: BTreeSet<ReplicaIndex>,
    needed: usize,
}

impl ContinuingMembers {
    /// Returns the members of `committee` that are also in `next`.
    #[must_use]
    pub fn from_committees(committee: &Committee, next: &Committee) -> Self {
        let stays = committee.iter().filter(|(_, key)| next.index_of(key).is_some());
        Self { members: stays.map(|(index, _)| index).collect(), needed: next.size().weak_quorum() }
    }

    /// Returns whether enough of the replicas that stay in the next committee have signed this checkpoint
    /// certificate.
    #[must_use]
    pub fn have_enough_signatures(&self, certificate: &CheckpointCertificate) -> bool {
        let signers = certificate.signatures.iter().filter(|(signer, _)| self.members.contains(signer));
        signers.count() >= self.needed
    }
}
