//! A replica's final statement in an epoch that it closes because the quorum is lost (rule CONS-E4).
//!
//! A single statement does not end the epoch. The epoch ends once so many replicas have closed it that the
//! rest cannot form a quorum. Invariant: a verified statement refers to a block that a quorum has voted for.

use borsh::{BorshDeserialize, BorshSerialize};

use super::checkpoint::CheckpointVote;
use crate::voting::certificate::{ConsensusVerifyError, QuorumCertificate, Verified};
use quorate_types::{Committee, View};

/// The highest possible view number, used to mark an epoch as closed. A replica with this marker signs
/// nothing in any view, and therefore nothing more in that epoch.
pub const CLOSED_EPOCH_VIEW: View = View::new(u64::MAX);

/// A replica's final statement when it closes an epoch: its newest committed block and the state after that
/// block.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ClosingStatement {
    /// The replica's signed vote for the state.
    pub vote: CheckpointVote,
    /// The quorum's votes for the block.
    pub qc: QuorumCertificate,
}

impl ClosingStatement {
    /// Checks the replica's signature and the block's certificate.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if either is invalid, or if they refer to different blocks.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        if !self.vote.checkpoint.matches_qc(&self.qc, committee) {
            return Err(ConsensusVerifyError::AnotherBlock);
        }
        self.vote.clone().verify(committee)?;
        self.qc.clone().verify(committee)?;
        Ok(Verified::new_unchecked(self))
    }
}
