//! Replays a history entry by entry, in the order in which it was written.
//!
//! This module does no I/O. Invariants: a checkpoint record only counts once its last entry has been read. If
//! the first segments were removed, everything before the first complete checkpoint record is ignored.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    Config, Recovery, RecoveryError,
    chain::block::Block,
    checkpoints::checkpoint::StableCheckpoint,
    journal::{Entry, EntryLocation, OpenError},
    storage::{
        archive::{Archive, ArchiveError},
        base::{BasePiece, ReadBase, RestatedSafety},
        record::{BASE, NOTE, RECORD},
    },
    voting::certificate::QuorumCertificate,
};
use quorate_types::{Digest, ProofTree, leaf_hash};

/// The reason why a replica cannot be recovered from a journal. The replica must not sign anything.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The journal itself is unusable.
    #[error(transparent)]
    Journal(#[from] OpenError),
    /// The journal's records contradict each other.
    #[error(transparent)]
    Records(#[from] RecoveryError),
    /// An entry has an unknown kind or encoding.
    #[error("the journal contains an entry that this version does not recognize")]
    UnknownEntry,
    /// The first segments are missing, and no complete checkpoint record replaces them.
    #[error("the journal lacks its first segments and holds no whole checkpoint to begin at")]
    NoBeginning,
    /// A checkpoint record cannot be read back.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

/// The location of a checkpoint record in the journal.
#[derive(Debug)]
pub(super) struct StoredBase {
    pub(super) segment: u64,
    pub(super) checkpoint: StableCheckpoint,
    pub(super) chunks: Vec<EntryLocation>,
    /// The Merkle tree from which the chunks' inclusion proofs are built.
    pub(super) proofs: ProofTree,
    /// Whether a peer has requested chunks of this snapshot since the newest checkpoint record was written.
    pub(super) is_sent: bool,
}

/// The state accumulated while a journal is replayed.
pub(super) struct Reading {
    pub(super) recovery: Recovery,
    pub(super) archive: Archive,
    pub(super) bases: VecDeque<StoredBase>,
    pub(super) notes: Vec<EntryLocation>,
    /// Whether the first segments are missing and no complete checkpoint record has been read yet.
    pub(super) is_headless: bool,
    /// The error that caused the entries after the newest complete checkpoint record to be skipped.
    pub(super) skipped_for: Option<RecoveryError>,
    /// Whether the first segments have been removed, or `None` before the first entry is read.
    is_shortened: Option<bool>,
    config: Config,
    base: Option<UnfinishedBase>,
}

/// A checkpoint record whose last entry has not been read yet.
struct UnfinishedBase {
    segment: u64,
    checkpoint: StableCheckpoint,
    chunks: Vec<EntryLocation>,
    leaves: Vec<Digest>,
    notes: Vec<EntryLocation>,
    blocks: Vec<(Arc<Block>, Option<QuorumCertificate>, EntryLocation)>,
    safety: Option<RestatedSafety>,
}

impl Reading {
    pub(super) fn new(config: Config) -> Self {
        let mut archive = Archive::default();
        archive.begin_above(QuorumCertificate::genesis(&config.committee).height);
        Self {
            recovery: Recovery::new(config.clone()),
            archive,
            bases: VecDeque::new(),
            notes: Vec::new(),
            is_headless: false,
            skipped_for: None,
            is_shortened: None,
            config,
            base: None,
        }
    }

    pub(super) fn entry(&mut self, entry: &Entry<'_>) -> Result<(), HistoryError> {
        if self.is_shortened.is_none() {
            self.is_headless = entry.location.segment() > 1;
            self.is_shortened = Some(self.is_headless);
        }
        match entry.kind {
            BASE => {
                let piece = borsh::from_slice(entry.payload).map_err(|_| HistoryError::UnknownEntry)?;
                return self.piece(piece, entry.location);
            }
            NOTE if !self.is_headless => self.notes.push(entry.location),
            RECORD if !self.is_headless => {
                let record = borsh::from_slice(entry.payload).map_err(|_| HistoryError::UnknownEntry)?;
                self.archive.note(&record, entry.location);
                match self.recovery.record(record) {
                    // Earlier releases could refer to a block that only existed in a removed segment. A later
                    // checkpoint record contains everything that is needed.
                    Err(missing @ RecoveryError::MissingBlock(_)) if self.is_shortened == Some(true) => {
                        let fresh = Self::new(self.config.clone());
                        *self = Self {
                            is_headless: true,
                            skipped_for: Some(missing),
                            is_shortened: Some(true),
                            ..fresh
                        };
                    }
                    result => drop(result?),
                }
            }
            NOTE | RECORD => {}
            _ => return Err(HistoryError::UnknownEntry),
        }
        // A checkpoint record's entries are consecutive, so one that was interrupted will never be completed.
        self.base = None;
        Ok(())
    }

    fn piece(&mut self, piece: BasePiece, location: EntryLocation) -> Result<(), HistoryError> {
        if let BasePiece::Begin(checkpoint) = piece {
            self.base = Some(UnfinishedBase {
                segment: location.segment(),
                checkpoint,
                chunks: Vec::new(),
                leaves: Vec::new(),
                notes: Vec::new(),
                blocks: Vec::new(),
                safety: None,
            });
            return Ok(());
        }
        // The start of this checkpoint record may have been removed.
        let Some(base) = &mut self.base else { return Ok(()) };
        match piece {
            BasePiece::Begin(_) => {}
            BasePiece::Chunk(chunk) => {
                base.chunks.push(location);
                base.leaves.push(leaf_hash(&chunk));
            }
            BasePiece::Note(_) => base.notes.push(location),
            BasePiece::Block { block, certificate } => base.blocks.push((block, certificate, location)),
            BasePiece::HotStuff(safety) => base.safety = Some(RestatedSafety::HotStuff(safety)),
            BasePiece::Pbft(safety) => base.safety = Some(RestatedSafety::Pbft(safety)),
            BasePiece::End => return self.finish_base(),
        }
        Ok(())
    }

    fn finish_base(&mut self) -> Result<(), HistoryError> {
        let Some(base) = self.base.take() else { return Ok(()) };
        let UnfinishedBase { segment, checkpoint, chunks, leaves, notes, blocks, safety } = base;
        let safety = safety.ok_or(HistoryError::UnknownEntry)?;
        self.archive.begin_above(checkpoint.height());
        let mut restated = Vec::with_capacity(blocks.len());
        for (block, certificate, location) in blocks {
            self.archive.restate(&block, certificate.is_some(), location);
            restated.push((block, certificate));
        }
        self.recovery.base(ReadBase { checkpoint: checkpoint.clone(), blocks: restated, safety })?;
        let proofs = ProofTree::of(leaves);
        self.bases.push_back(StoredBase { segment, checkpoint, chunks, proofs, is_sent: false });
        self.notes = notes;
        self.is_headless = false;
        Ok(())
    }
}
