//! Checkpoint records: consecutive journal entries that hold a stable checkpoint and everything that a
//! replica needs to restart from it (rule CONS-K3).
//!
//! This module only defines the types. Invariants: an incomplete checkpoint record is ignored, and a
//! checkpoint record never lowers a value set by another record.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use super::record::StoredProposal;
use crate::{
    chain::block::Block,
    checkpoints::{
        checkpoint::{CheckpointVote, StableCheckpoint},
        snapshot::StateSnapshot,
    },
    message::Timeout,
    pbft::PbftSafety,
    voting::{
        certificate::{BlockId, QuorumCertificate, TimeoutCertificate},
        vote::Vote,
    },
};
use quorate_types::View;

/// A stable checkpoint and its snapshot, from which the application restores its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointRecord {
    pub checkpoint: StableCheckpoint,
    /// The application state at the checkpoint.
    pub snapshot: StateSnapshot,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum CheckpointRecordPart {
    /// The first entry of a checkpoint record. It also starts a new segment file of the journal.
    Begin(StableCheckpoint),
    /// The next chunk of the snapshot.
    Chunk(Arc<[u8]>),
    /// One of the application's own journal records, copied into the checkpoint record so that it survives
    /// pruning.
    Note(Vec<u8>),
    /// A block above the checkpoint. Blocks are written lowest first.
    Block {
        block: Arc<Block>,
        /// The block's certificate, if the block is committed.
        certificate: Option<QuorumCertificate>,
    },
    /// This replica's safety state in either HotStuff variant.
    HotStuff(Box<HotStuffSafety>),
    /// The marker that completes the checkpoint record.
    End,
    Pbft(Box<PbftSafety>),
}

/// The state that keeps a replica from signing conflicting messages after a restart: the relevant messages
/// that it has signed, and the certificates that it relied on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProtocolSafetyState {
    HotStuff(Box<HotStuffSafety>),
    /// The safety state for PBFT.
    Pbft(Box<PbftSafety>),
}

/// The safety state that a HotStuff replica saves in a checkpoint record.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HotStuffSafety {
    /// This replica's newest vote.
    pub(crate) vote: Option<Vote>,
    /// This replica's newest timeout.
    pub(crate) timeout: Option<Timeout>,
    /// This replica's proposal in the current view. The proposed block is stored separately in the same
    /// checkpoint record.
    pub(crate) proposal: Option<(BlockId, StoredProposal)>,
    /// The newest view in which this replica proposed.
    pub(crate) proposed: View,
    /// This replica's newest checkpoint votes.
    pub(crate) checkpoints: Vec<CheckpointVote>,
    /// The highest QC, which in HotStuff-2 is also the lock.
    pub(crate) high_qc: QuorumCertificate,
    /// The highest timeout certificate.
    pub(crate) high_tc: Option<TimeoutCertificate>,
    /// A view in which this replica signed a message that is missing from the journal (rule CONS-R2).
    pub(crate) forgotten: Option<View>,
}

/// The consensus state that a replica copies into a checkpoint record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedConsensusState {
    /// The signed messages and certificates that constrain what the replica may sign later.
    pub safety: ProtocolSafetyState,
    pub uncommitted: Vec<Arc<Block>>,
}

/// A complete checkpoint record as read at startup, without the application's snapshot and its own journal
/// records.
#[derive(Debug)]
pub(crate) struct RecoveredCheckpointRecord {
    pub(crate) checkpoint: StableCheckpoint,
    /// The blocks above the checkpoint, lowest first. Committed blocks have a certificate.
    pub(crate) blocks: Vec<(Arc<Block>, Option<QuorumCertificate>)>,
    pub(crate) safety: ProtocolSafetyState,
}
