//! A root whose signatures have been checked, and the verification of a cluster's first root.
//!
//! The `chain` module verifies the roots that follow it.

use std::collections::BTreeSet;

use super::{GenesisMismatch, Operators, ROOT_TYPE, Root, RootError};
use crate::genesis::Genesis;
use quorate_types::{Committee, Digest, Envelope, EpochOrigin, from_strict_json};

/// A root whose owners' signatures have been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedRoot {
    pub(super) root: Root,
    pub(super) committee: Committee,
    pub(super) operators: Operators,
    pub(super) envelope: Envelope,
}

impl VerifiedRoot {
    /// Verifies a cluster's first root, which is trusted because it was distributed out of band. At least
    /// `owner_threshold` of its own owners must have signed it.
    pub fn verify_first(envelope_bytes: &[u8]) -> Result<Self, RootError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let root: Root = from_strict_json(envelope.unverified_body())
            .map_err(|error| RootError::Body(error.to_string()))?;
        let owners = root.validate_first_root()?;
        envelope.verify(ROOT_TYPE, &owners, root.owner_threshold as usize)?;
        let (keys, operators) = root.validate_members(&owners)?;
        // The cluster's ID is the digest of its first root.
        let cluster = Digest::of(envelope.unverified_body());
        let committee = Committee::new(cluster, root.epoch, keys)?;
        Ok(Self { root, committee, operators, envelope })
    }

    /// Returns the root's body.
    #[must_use]
    pub const fn root(&self) -> &Root {
        &self.root
    }

    /// Returns the committee that the root defines.
    #[must_use]
    pub const fn committee(&self) -> &Committee {
        &self.committee
    }

    /// Returns the operators that the root lists.
    #[must_use]
    pub const fn operators(&self) -> &Operators {
        &self.operators
    }

    /// Returns the envelope that contained the root.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }

    /// Sets the state from which the root's epoch starts.
    #[must_use]
    pub fn with_origin(self, origin: EpochOrigin) -> Self {
        Self { committee: self.committee.with_origin(origin), ..self }
    }

    /// Checks a genesis against the root. The digest must match, every target and every listed source must
    /// belong to one of the root's owners, no agent key may also be a replica, owner or operator key, and
    /// there must be enough operators to approve plans. A first root must also be signed by the owner of
    /// every source that a relay carries.
    pub fn check_genesis(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        self.root.check_genesis(&self.operators, genesis)?;
        let signers: BTreeSet<&str> = self.root.signing_owners(&self.envelope).collect();
        // The genesis' relays are agreed to by signing the first root, so the owners of their sources must
        // sign it.
        let is_first_root = self.root.v == 1;
        if is_first_root {
            for owner in genesis.owners_of_relayed_sources() {
                if !signers.contains(owner) {
                    return Err(GenesisMismatch::RelayNotAgreed { owner: owner.to_owned() });
                }
            }
        }
        Ok(())
    }

    /// Checks the current configuration like [`Self::check_genesis`], but does not compare its digest,
    /// because operators may have changed the configuration since the genesis.
    pub fn check_current_genesis(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        self.root.check_configuration(&self.operators, genesis)
    }
}
