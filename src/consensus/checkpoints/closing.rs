//! What a replica says at last in an epoch that it closes, because the quorum is lost (rule CONS-E4).
//!
//! It does not say whether the epoch is over: so many closings do that the others are no quorum. Invariant: a closing that
//! verifies names a block that a quorum has voted for.

use borsh::{BorshDeserialize, BorshSerialize};

use super::checkpoint::CheckpointVote;
use crate::voting::certificate::{CertificateError, QuorumCertificate, Verified};
use quorate_types::{Committee, View};

/// The view that a replica is silent up to in an epoch that it has closed: all of them.
pub const CLOSED: View = View::new(u64::MAX);

/// One replica's newest committed block and the state after it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Closing {
    /// Its statement about the state.
    pub vote: CheckpointVote,
    /// The quorum's votes for the block.
    pub qc: QuorumCertificate,
}

impl Closing {
    /// Checks the replica's signature and the block's certificate.
    ///
    /// # Errors
    /// [`CertificateError`] says what is wrong.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, CertificateError> {
        if !self.vote.checkpoint.is_on(&self.qc, committee) {
            return Err(CertificateError::AnotherBlock);
        }
        self.vote.clone().verify(committee)?;
        self.qc.clone().verify(committee)?;
        Ok(Verified::vouch(self))
    }
}
