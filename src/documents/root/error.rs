//! The errors from validating, signing and verifying a root, and from checking a genesis against it.

use crate::{pattern::display_name, policy::Target};
use quorate_types::{CommitteeError, Digest, EnvelopeError, Epoch, KeyError, TargetId};

/// An error from validating, signing or verifying a root.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RootError {
    /// The envelope has an invalid size, encoding, type or signature.
    #[error("root: {0}")]
    Envelope(#[from] EnvelopeError),
    /// The body is not a valid root.
    #[error("root: the body is malformed: {0}")]
    Body(String),
    /// A public key in the root is invalid.
    #[error("root: invalid key for {who}: {error}")]
    Key {
        /// The name of the owner or operator whose key is invalid. If the key is a replica's, this is the
        /// name of the replica's owner.
        who: String,
        /// The reason that the key is invalid.
        error: KeyError,
    },
    /// The replicas do not form a valid committee.
    #[error("root: {0}")]
    Committee(#[from] CommitteeError),
    /// The signing key does not belong to an owner.
    #[error("the key does not belong to any of the root's owners")]
    NotAnOwner,
    /// The root is not for the epoch after the current one.
    #[error("root: it is for epoch {got}, but the next epoch is {expected}")]
    NotTheNextEpoch {
        /// The epoch in the root.
        got: Epoch,
        /// The epoch after the current one.
        expected: Epoch,
    },
    /// The root names a different cluster, previous root or genesis.
    #[error("root: it does not follow the current root of this cluster; propose a new root")]
    OtherPredecessor,
    /// The root is not the predecessor that the root of the given epoch names.
    #[error("root: it is not the predecessor of the root of epoch {0}")]
    NotThePredecessor(Epoch),
    /// Fewer owners have signed than the threshold requires.
    #[error("root: only {got} of {whose} owners have signed; {needed} are required")]
    TooFewOwners {
        /// A message fragment that states whose signatures are missing: those of the current root's owners or
        /// of the next root's owners.
        whose: &'static str,
        /// The number of owners that have signed.
        got: usize,
        /// The number of owners that must sign.
        needed: usize,
    },
    /// The existing signatures are for a root with different contents.
    #[error(
        "the existing signatures are for a different root; the draft has changed, so all owners must \
         sign again"
    )]
    OtherRoot,
}

/// An error from validating a root before it is signed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsignedRootError {
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("the genesis: {0}")]
    Genesis(#[from] GenesisMismatch),
}

/// An inconsistency between a genesis and its root.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GenesisMismatch {
    #[error("its digest is {got}, but the root commits to {expected}; use the file that was signed")]
    Digest { got: Digest, expected: Digest },
    /// A target or source names an owner that is not in the root.
    #[error("{what} belongs to {owner:?}, which is not an owner of the root; the root's owners are: {known}")]
    UnknownOwner {
        what: String,
        owner: String,
        /// The names of the root's owners, separated by commas.
        known: String,
    },
    #[error(
        "policy {policy:?} needs approvals from operators of {needed} owners{owner}, but only these \
         owners have operators in the root who may approve: {known}"
    )]
    TooFewOperators {
        policy: String,
        needed: u32,
        /// A message fragment that names the owner whose approval is required, or empty if there is none.
        owner: String,
        known: String,
    },
    #[error(
        "target {}: its agent key also belongs to a replica, an owner or an operator; give the agent \
         a separate key",
        display_name(target)
    )]
    AgentKeyTaken { target: TargetId },
    #[error(
        "relay {relay}: its key also belongs to a replica, an owner or an operator; give it a separate key"
    )]
    RelayKeyTaken { relay: String },
    /// A proposer's key also has a role in the root.
    #[error("proposer {proposer} uses the key of a replica, an owner or an operator; give it a separate key")]
    ProposerKeyTaken { proposer: String },
    #[error("a relay carries a source of {owner}, so {owner} must also sign the root")]
    RelayNotAgreed { owner: String },
    /// The root uses features that the genesis's rules lack.
    #[error("API addresses and operator scopes need rules 3")]
    OldRules,
    #[error(
        "target {}: its owner {owner} would have no operator who can stop and resume it; add one, or \
         widen a scope",
        display_name(target)
    )]
    Uncontrolled { target: TargetId, owner: String },
}

impl GenesisMismatch {
    /// Returns the error for a target that no operator of its owner can stop and resume.
    #[must_use]
    pub fn uncontrolled(target: &Target) -> Self {
        Self::Uncontrolled { target: target.id.clone(), owner: target.owner.clone() }
    }
}
