//! The records that consensus writes to the journal and reads back during recovery.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use crate::{
    chain::block::Block,
    checkpoints::checkpoint::CheckpointVote,
    message::{Proposal, Timeout},
    pbft::PbftRecord,
    voting::{
        certificate::{BlockId, QuorumCertificate, TimeoutCertificate},
        vote::Vote,
    },
};
use quorate_types::{Height, View};

/// The journal entry kind for a consensus record.
pub const CONSENSUS_ENTRY_KIND: u8 = 1;

/// The journal entry kind for a note: an opaque record from the application.
pub const APPLICATION_ENTRY_KIND: u8 = 2;

/// The journal entry kind for a part of a checkpoint record.
pub const CHECKPOINT_ENTRY_KIND: u8 = 3;

/// The journal entry kind for a batch of commands that was written on arrival.
pub const BATCH_ENTRY_KIND: u8 = 4;

/// The journal entry kind for a block that refers to such batches.
pub const OUTLINE_ENTRY_KIND: u8 = 5;

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ConsensusRecord {
    /// A block that this replica proposed, voted for, or fetched as part of a certified chain.
    Block(Arc<Block>),
    /// A proposal by this replica. Its block is stored in an earlier record.
    Proposal {
        /// The ID of the proposed block.
        block: BlockId,
        /// The proposal without its block, which is looked up by ID.
        proposal: StoredProposal,
    },
    /// A vote by this replica, with the certificates that it relies on. The block is stored in an earlier
    /// record.
    Vote {
        vote: Vote,
        /// The certificate by which the replica entered the vote's view.
        entry: VoteEntry,
        /// The highest QC, if it differs from the block's parent certificate.
        high_qc: Option<QuorumCertificate>,
    },
    /// A timeout by this replica, including the certificates that it relies on.
    Timeout(Timeout),
    /// The commit of a block.
    Committed {
        height: Height,
        /// The ID of the committed block, which is stored in an earlier record.
        block: BlockId,
        /// A certificate for the block, sent as proof when a peer fetches it.
        certificate: QuorumCertificate,
    },
    /// This replica's vote for the state after a committed block.
    CheckpointVote(CheckpointVote),
    /// A view in which this replica signed a message that is missing from its journal (rule CONS-R2).
    Forgotten(View),
    Pbft(PbftRecord),
}

/// The certificate by which a replica entered the view in which it voted.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum VoteEntry {
    /// The certificate of the block's parent.
    Justification,
    /// A timeout certificate.
    Timeout(TimeoutCertificate),
}

/// One of this replica's proposals, without its block.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct StoredProposal {
    entry: Option<TimeoutCertificate>,
    signature: quorate_types::Signature,
}

impl StoredProposal {
    /// Extracts the parts of a proposal that are stored separately from its block.
    #[must_use]
    pub fn from_proposal(proposal: &Proposal) -> Self {
        Self { entry: proposal.entry.clone(), signature: proposal.signature }
    }

    #[must_use]
    pub fn with_block(self, block: Arc<Block>) -> Proposal {
        Proposal { block, entry: self.entry, signature: self.signature }
    }
}
