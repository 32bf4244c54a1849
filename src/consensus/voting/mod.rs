//! Votes and certificates: signing, collecting and verifying them.

pub(super) mod certificate;
pub(super) mod signer;
pub(super) mod slot;
pub(super) mod vote;
pub(super) mod votes;
