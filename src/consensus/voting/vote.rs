//! One replica's signed vote for one block.
//!
//! The protocol determines the kind of the vote and its effect. A decoded vote is unverified.

use borsh::{BorshDeserialize, BorshSerialize};

use super::certificate::{
    BlockId, ConsensusVerifyError, Verified, bytes_to_sign, check_signature, vote_kind,
};
use quorate_types::{Committee, Height, ReplicaIndex, Signature, View};

/// A vote for a block (rules HS-V1, PBFT-N3 and PBFT-N4).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Vote {
    pub view: View,
    pub height: Height,
    pub block: BlockId,
    pub voter: ReplicaIndex,
    pub signature: Signature,
}

impl Vote {
    /// Verifies the voter's signature.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the voter is not a committee member or the signature is invalid.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        let kind = vote_kind(committee.protocol());
        let statement = bytes_to_sign(committee, kind, &(self.view, self.height, self.block));
        check_signature(committee, self.voter, &statement, &self.signature)?;
        Ok(Verified::new_unchecked(self))
    }
}
