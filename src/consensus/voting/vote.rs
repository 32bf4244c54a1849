//! A vote: one replica's word for one block.
//!
//! Of which kind it is, and what it leads to, is the protocol's. Decoding gives an unverified value.

use borsh::{BorshDeserialize, BorshSerialize};

use super::certificate::{BlockId, CertificateError, Verified, check_signature, statement, vote_kind};
use quorate_types::{Committee, Height, ReplicaIndex, Signature, View};

/// A vote for a block (rules HS-V1, PBFT-N3 and PBFT-N4).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Vote {
    /// In which view.
    pub view: View,
    /// The block's height.
    pub height: Height,
    /// The block.
    pub block: BlockId,
    /// Who votes.
    pub voter: ReplicaIndex,
    /// Its signature.
    pub signature: Signature,
}

impl Vote {
    /// Checks the voter's signature.
    ///
    /// # Errors
    /// [`CertificateError`] when it is not a member's.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, CertificateError> {
        let kind = vote_kind(committee.protocol());
        let statement = statement(committee, kind, &(self.view, self.height, self.block));
        check_signature(committee, self.voter, &statement, &self.signature)?;
        Ok(Verified::vouch(self))
    }
}
