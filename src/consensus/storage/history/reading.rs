//! A history that is being read back, entry by entry, in the order of writing.
//!
//! It reads nothing itself. Invariant: a base counts once its last piece was seen, and nothing before the first whole base
//! counts where the first segments are gone.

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

/// Why a journal is not a replica's history. The replica must not sign anything.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The journal itself is unusable.
    #[error(transparent)]
    Journal(#[from] OpenError),
    /// Its records contradict each other.
    #[error(transparent)]
    Records(#[from] RecoveryError),
    /// An entry is of no known form.
    #[error("it holds an entry that this version does not know")]
    UnknownEntry,
    /// Its first segments are gone, and nothing in it says what they held.
    #[error("it does not begin at the first block and holds no whole checkpoint to begin at")]
    NoBeginning,
    /// A base cannot be read again.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

/// Where a base lies.
#[derive(Debug)]
pub(super) struct StoredBase {
    pub(super) segment: u64,
    pub(super) checkpoint: StableCheckpoint,
    pub(super) chunks: Vec<EntryLocation>,
    /// For the chunks' proofs.
    pub(super) proofs: ProofTree,
    /// Whether a peer took chunks of it since the newest base was written.
    pub(super) is_sent: bool,
}

/// What was read so far.
pub(super) struct Reading {
    pub(super) recovery: Recovery,
    pub(super) archive: Archive,
    pub(super) bases: VecDeque<StoredBase>,
    pub(super) notes: Vec<EntryLocation>,
    /// Whether the first segments are gone and no whole base was read yet.
    pub(super) is_headless: bool,
    /// Why the entries since the newest whole base are skipped.
    pub(super) skipped_for: Option<RecoveryError>,
    /// Whether the first segments are gone; `None` before the first entry.
    is_shortened: Option<bool>,
    config: Config,
    base: Option<UnfinishedBase>,
}

/// A base whose end was not read yet.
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
                    // Earlier releases could name a block that only a removed segment held. A later base restates all that counts.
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
        // A base is written in one run: it will never be finished.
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
        // Its beginning may have been removed.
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
