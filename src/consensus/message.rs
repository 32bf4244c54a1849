//! The messages that replicas exchange.
//!
//! Decoded messages are unverified. `verify` checks a message's own signature, and the core checks the
//! certificates inside it.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::sync::Arc;

use crate::{
    chain::{
        block::{Block, read_bounded_list},
        command::Command,
    },
    checkpoints::{
        checkpoint::{CheckpointVote, StableCheckpoint},
        snapshot::ProvenChunk,
    },
    limits::{MAX_CHUNKS_PER_RESPONSE, MAX_FETCHED_BLOCKS, MAX_GOSSIP_COMMANDS},
    pbft::PbftMessage,
    voting::{
        certificate::{
            BlockId, ConsensusVerifyError, QuorumCertificate, TimeoutCertificate, Verified, check_signature,
            proposal_statement, timeout_statement,
        },
        vote::Vote,
    },
};
use quorate_types::{Committee, Digest, Height, ReplicaIndex, Signature, View};

/// A consensus message from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Message {
    /// A leader's proposed block for its view.
    Proposal(Proposal),
    /// A vote for a block.
    Vote(Vote),
    /// A replica's signed statement that a view timed out without a certificate.
    Timeout(Timeout),
    /// The newest certificates, for a peer that is behind.
    Certificates(HighestCertificates),
    /// Commands that are waiting to be ordered.
    Commands(#[borsh(deserialize_with = "read_commands")] Vec<Command>),
    /// A request for the blocks up to a certified one.
    BlockRequest(BlockRequest),
    /// A response to a block request, with a certified chain.
    BlockResponse(BlockResponse),
    /// A signed vote on the application state after a block (rule CONS-K1).
    CheckpointVote(CheckpointVote),
    /// A certified checkpoint (rule CONS-K2).
    Checkpoint(StableCheckpoint),
    /// A response that the requested blocks or chunks were deleted (rule CONS-K4).
    Gone(PrunedResponse),
    /// A request for chunks of a checkpoint's snapshot (rule CONS-K4).
    ChunkRequest(ChunkRequest),
    /// A response to a chunk request, with a proof for each chunk.
    Chunks(ChunkResponse),
    /// The digests of commands that the recipient sent and that are already committed (rule CONS-D1).
    Committed(#[borsh(deserialize_with = "read_command_digests")] Vec<Digest>),
    /// A PBFT-specific message.
    Pbft(PbftMessage),
}

/// A block proposed and signed by the leader of a view (rule HS-B2).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Proposal {
    /// The proposed block. Its view is the proposal's view.
    pub block: Arc<Block>,
    /// The previous view's timeout certificate. Present if the quorum certificate in the block is from an
    /// earlier view than that.
    pub entry: Option<TimeoutCertificate>,
    /// The proposer's signature over the view, the block and the digest of the certificates' bytes.
    pub signature: Signature,
}

impl Proposal {
    /// Verifies the proposer's signature, but not the certificates inside the proposal.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the proposer is not a committee member or the signature is
    /// invalid.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        let certificates = self.certificates_digest();
        let statement = proposal_statement(committee, self.block.view(), self.block.id(), certificates);
        check_signature(committee, self.block.proposer(), &statement, &self.signature)?;
        Ok(Verified::new_unchecked(self))
    }

    /// Returns the SHA-256 digest of [`Self::certificates_bytes`], which the signature covers.
    #[must_use]
    pub fn certificates_digest(&self) -> Digest {
        Digest::of(&self.certificates_bytes())
    }

    /// Returns the canonical encoding of the proposal's certificates: the parent's quorum certificate and, if
    /// present, the previous view's timeout certificate.
    #[must_use]
    pub fn certificates_bytes(&self) -> Vec<u8> {
        certificates_bytes(self.block.justify(), self.entry.as_ref())
    }
}

/// Returns the canonical encoding of a proposal's certificates.
pub(crate) fn certificates_bytes(justify: &QuorumCertificate, entry: Option<&TimeoutCertificate>) -> Vec<u8> {
    borsh::to_vec(&(justify, entry)).expect("writing to memory does not fail")
}

/// A replica's signed statement that it timed out in a view (rule HS-P3).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Timeout {
    /// The view that timed out.
    pub view: View,
    /// The sender's highest QC. The signature covers only its view.
    pub high_qc: QuorumCertificate,
    /// The timeout certificate with which the sender entered the view, or `None` if it entered with its
    /// highest quorum certificate.
    pub entry: Option<TimeoutCertificate>,
    /// The replica that timed out.
    pub sender: ReplicaIndex,
    /// The sender's signature over the view and the highest QC's view.
    pub signature: Signature,
}

impl Timeout {
    /// Verifies the sender's signature, but not the certificates inside the timeout.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the sender is not a committee member, the signature is invalid, or
    /// the QC is not from an earlier view.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        let statement = timeout_statement(committee, self.view, self.high_qc.view);
        check_signature(committee, self.sender, &statement, &self.signature)?;
        if self.high_qc.view >= self.view {
            return Err(ConsensusVerifyError::FromTheFuture);
        }
        Ok(Verified::new_unchecked(self))
    }
}

/// The newest certificates of a replica (rule HS-P6).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HighestCertificates {
    pub high_qc: QuorumCertificate,
    /// The replica's highest TC, if it is from a later view than the highest QC.
    pub high_tc: Option<TimeoutCertificate>,
}

/// A request for the blocks above a height, up to a certified block (rule CONS-F1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BlockRequest {
    /// The last block to fetch. The requester holds a QC for it.
    pub target: BlockId,
    pub target_height: Height,
    /// The height above which blocks are requested, usually the requester's newest committed height.
    pub above: Height,
}

/// A fetch response: a chain of blocks, lowest first, each the parent of the next (rule CONS-F1).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BlockResponse {
    /// The blocks of the chain, lowest first.
    #[borsh(deserialize_with = "read_blocks")]
    pub blocks: Vec<Arc<Block>>,
    /// The certificate of the last block.
    pub tip: QuorumCertificate,
}

/// A request from one replica to another for blocks or snapshot chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum CatchUpRequest {
    /// A request for blocks.
    Blocks(BlockRequest),
    /// A request for snapshot chunks.
    Chunks(ChunkRequest),
}

/// A response that the requested blocks or chunks have been deleted (rule CONS-K4).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PrunedResponse {
    /// A copy of the request that this responds to.
    pub asked: CatchUpRequest,
    /// The responder's newest certified checkpoint, whose height is above that of the deleted blocks or
    /// snapshot.
    pub checkpoint: StableCheckpoint,
}

/// A request for the chunks of a certified snapshot, starting at an index (rule CONS-K4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkRequest {
    pub height: Height,
    /// The snapshot's Merkle root.
    pub root: Digest,
    /// The index of the first requested chunk.
    pub first: u32,
}

/// A response with snapshot chunks, each with its inclusion proof (rule CONS-K4).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkResponse {
    pub height: Height,
    /// The snapshot's Merkle root.
    pub root: Digest,
    /// The index of the first chunk.
    pub first: u32,
    /// The chunks, with consecutive indexes.
    #[borsh(deserialize_with = "read_chunks")]
    pub chunks: Vec<ProvenChunk>,
}

fn read_chunks<R: io::Read>(reader: &mut R) -> io::Result<Vec<ProvenChunk>> {
    read_bounded_list(reader, MAX_CHUNKS_PER_RESPONSE)
}

fn read_commands<R: io::Read>(reader: &mut R) -> io::Result<Vec<Command>> {
    read_bounded_list(reader, MAX_GOSSIP_COMMANDS)
}

fn read_command_digests<R: io::Read>(reader: &mut R) -> io::Result<Vec<Digest>> {
    read_bounded_list(reader, MAX_GOSSIP_COMMANDS)
}

fn read_blocks<R: io::Read>(reader: &mut R) -> io::Result<Vec<Arc<Block>>> {
    read_bounded_list(reader, MAX_FETCHED_BLOCKS)
}
