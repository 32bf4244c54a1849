//! A base: a stable checkpoint with all that a replica needs to begin there, restated in one run of journal
//! entries (rule CONS-K3).
//!
//! It neither writes nor reads entries. Invariant: a base is whole or it is none; what stands in it lowers nothing
//! that another record says.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use super::record::StoredProposal;
use crate::{
    chain::block::Block,
    checkpoints::{
        checkpoint::{CheckpointVote, StableCheckpoint},
        snapshot::Snapshot,
    },
    message::Timeout,
    pbft::PbftSafety,
    voting::{
        certificate::{BlockId, QuorumCertificate, TimeoutCertificate},
        vote::Vote,
    },
};
use quorate_types::View;

/// A stable checkpoint with its state: where the application begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// The checkpoint.
    pub checkpoint: StableCheckpoint,
    /// Its state.
    pub snapshot: Snapshot,
}

/// One entry of a base.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum BasePiece {
    /// The first entry of a base and of its segment.
    Begin(StableCheckpoint),
    /// The next chunk of the snapshot.
    Chunk(Arc<[u8]>),
    /// The next of the application's notes.
    Note(Vec<u8>),
    /// A block above the checkpoint; with its certificate when it is committed. Lowest first.
    Block {
        /// The block.
        block: Arc<Block>,
        /// Its certificate.
        certificate: Option<QuorumCertificate>,
    },
    /// What this replica has signed and relies on, in either HotStuff.
    HotStuff(Box<HotStuffSafety>),
    /// The base is whole.
    End,
    /// What this replica has signed and relies on, in PBFT.
    Pbft(Box<PbftSafety>),
}

/// What a replica has signed and relies on, as far as later signatures depend on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestatedSafety {
    /// In either HotStuff.
    HotStuff(Box<HotStuffSafety>),
    /// In PBFT.
    Pbft(Box<PbftSafety>),
}

/// What a replica restates in either HotStuff.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HotStuffSafety {
    /// The newest vote.
    pub(crate) vote: Option<Vote>,
    /// The newest timeout.
    pub(crate) timeout: Option<Timeout>,
    /// The current view's own proposal; its block is one of those above the checkpoint.
    pub(crate) proposal: Option<(BlockId, StoredProposal)>,
    /// The newest view with an own proposal.
    pub(crate) proposed: View,
    /// The newest own checkpoint statements.
    pub(crate) checkpoints: Vec<CheckpointVote>,
    /// The highest QC, which in HotStuff-2 is also the lock.
    pub(crate) high_qc: QuorumCertificate,
    /// The highest TC.
    pub(crate) high_tc: Option<TimeoutCertificate>,
    /// A view that was signed in and is not in the journal (rule CONS-R2).
    pub(crate) forgotten: Option<View>,
}

/// What a replica restates in a base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restated {
    /// What it has signed and relies on.
    pub safety: RestatedSafety,
    /// The uncommitted blocks.
    pub uncommitted: Vec<Arc<Block>>,
}

/// A whole base as it was read back, but for the application's part.
#[derive(Debug)]
pub(crate) struct ReadBase {
    pub(crate) checkpoint: StableCheckpoint,
    /// With certificates those that are committed, lowest first.
    pub(crate) blocks: Vec<(Arc<Block>, Option<QuorumCertificate>)>,
    pub(crate) safety: RestatedSafety,
}
