//! Replays a history entry by entry, in the order in which it was written.
//!
//! This module does no I/O. Invariants: a checkpoint record only counts once its last entry has been read. If
//! the first segments were removed, everything before the first complete checkpoint record is ignored.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    Config, CoreRecovery, RecoveryError,
    chain::block::Block,
    checkpoints::checkpoint::StableCheckpoint,
    journal::{EntryLocation, JournalEntry, JournalOpenError},
    storage::{
        archive::{Archive, ArchiveError},
        batches::OutlineReader,
        checkpoint_record::{CheckpointRecordPart, ProtocolSafetyState, RecoveredCheckpointRecord},
        record::{
            APPLICATION_ENTRY_KIND, BATCH_ENTRY_KIND, CHECKPOINT_ENTRY_KIND, CONSENSUS_ENTRY_KIND,
            ConsensusRecord, OUTLINE_ENTRY_KIND,
        },
    },
    voting::certificate::QuorumCertificate,
};
use quorate_types::{Digest, ProofTree, leaf_hash};

/// The reason why a replica cannot be recovered from a journal. The replica must not sign anything.
#[derive(Debug, thiserror::Error)]
pub enum HistoryOpenError {
    #[error(transparent)]
    Journal(#[from] JournalOpenError),
    /// The journal's records contradict each other.
    #[error(transparent)]
    Records(#[from] RecoveryError),
    #[error("the journal contains an entry that this version does not recognize")]
    UnknownEntry,
    /// The journal's oldest segment files are missing, and it has no complete checkpoint record to restart
    /// from.
    #[error("the first segments of the journal are missing, and it has no complete checkpoint to start from")]
    NoBeginning,
    /// A checkpoint record cannot be read back.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

#[derive(Debug)]
pub(super) struct StoredCheckpointRecord {
    pub(super) segment: u64,
    pub(super) checkpoint: StableCheckpoint,
    pub(super) chunks: Vec<EntryLocation>,
    /// The Merkle tree from which the chunks' inclusion proofs are built.
    pub(super) proofs: ProofTree,
    /// Whether a peer has requested chunks of this snapshot since the newest checkpoint record was written.
    pub(super) was_requested_by_peer: bool,
}

/// The state accumulated while a journal is replayed.
pub(super) struct HistoryReplay {
    pub(super) recovery: CoreRecovery,
    pub(super) archive: Archive,
    pub(super) outlines: OutlineReader,
    pub(super) checkpoint_records: VecDeque<StoredCheckpointRecord>,
    pub(super) notes: Vec<EntryLocation>,
    /// Whether the journal's oldest segment files are missing and no complete checkpoint record has been read
    /// yet.
    pub(super) needs_checkpoint: bool,
    /// The error that caused the entries after the newest complete checkpoint record to be skipped.
    pub(super) skipped_for: Option<RecoveryError>,
    /// Whether the journal's oldest segment files have been removed, or `None` before the first entry is
    /// read.
    is_pruned: Option<bool>,
    config: Config,
    partial_record: Option<PartialCheckpointRecord>,
}

/// A checkpoint record whose last entry has not been read yet.
struct PartialCheckpointRecord {
    segment: u64,
    checkpoint: StableCheckpoint,
    chunks: Vec<EntryLocation>,
    leaves: Vec<Digest>,
    notes: Vec<EntryLocation>,
    blocks: Vec<(Arc<Block>, Option<QuorumCertificate>, EntryLocation)>,
    safety: Option<ProtocolSafetyState>,
}

impl HistoryReplay {
    pub(super) fn new(config: Config) -> Self {
        // A later epoch starts at the last height of the previous one.
        let mut archive = Archive::default();
        archive.resume_index_after(QuorumCertificate::genesis(&config.committee).height);
        Self {
            recovery: CoreRecovery::new(config.clone()),
            archive,
            outlines: OutlineReader::default(),
            checkpoint_records: VecDeque::new(),
            notes: Vec::new(),
            needs_checkpoint: false,
            skipped_for: None,
            is_pruned: None,
            config,
            partial_record: None,
        }
    }

    /// Replays the next journal entry. If the journal's first segments were removed, all other entries are
    /// skipped until a complete checkpoint record has been read.
    pub(super) fn replay_entry(&mut self, entry: &JournalEntry<'_>) -> Result<(), HistoryOpenError> {
        // The first entry shows whether segment 1 still exists.
        if self.is_pruned.is_none() {
            self.needs_checkpoint = entry.location.segment() > 1;
            self.is_pruned = Some(self.needs_checkpoint);
        }
        match entry.kind {
            CHECKPOINT_ENTRY_KIND => {
                let part = borsh::from_slice(entry.payload).map_err(|_| HistoryOpenError::UnknownEntry)?;
                return self.replay_checkpoint_part(part, entry.location);
            }
            // A checkpoint record starts a segment, so no later outline refers to a skipped batch (EARLY-3).
            APPLICATION_ENTRY_KIND | BATCH_ENTRY_KIND | CONSENSUS_ENTRY_KIND | OUTLINE_ENTRY_KIND
                if self.needs_checkpoint => {}
            APPLICATION_ENTRY_KIND => self.notes.push(entry.location),
            BATCH_ENTRY_KIND => {
                self.outlines.add_batch(entry).ok_or(HistoryOpenError::UnknownEntry)?;
            }
            CONSENSUS_ENTRY_KIND => {
                let record = borsh::from_slice(entry.payload).map_err(|_| HistoryOpenError::UnknownEntry)?;
                self.replay_consensus_record(record, entry.location)?;
            }
            // An outline is a block that refers to the commands of earlier batches.
            OUTLINE_ENTRY_KIND => {
                let block = self.outlines.read_outline(entry).ok_or(HistoryOpenError::UnknownEntry)?;
                self.replay_consensus_record(ConsensusRecord::Block(block), entry.location)?;
            }
            _ => return Err(HistoryOpenError::UnknownEntry),
        }
        // A checkpoint record's entries are consecutive, so one that was interrupted will never be completed.
        self.partial_record = None;
        Ok(())
    }

    /// Indexes a consensus record and replays it in the core. If it refers to a block that was pruned, the
    /// replay starts again at the next checkpoint record.
    fn replay_consensus_record(
        &mut self,
        record: ConsensusRecord,
        location: EntryLocation,
    ) -> Result<(), HistoryOpenError> {
        self.archive.index_record(&record, location);
        match self.recovery.replay_record(record) {
            Ok(_) => Ok(()),
            // Earlier releases could refer to a block that only existed in a removed segment. A later
            // checkpoint record contains everything that is needed.
            Err(missing @ RecoveryError::MissingBlock(_)) if self.is_pruned == Some(true) => {
                let fresh = Self::new(self.config.clone());
                *self = Self {
                    needs_checkpoint: true,
                    skipped_for: Some(missing),
                    is_pruned: Some(true),
                    ..fresh
                };
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Adds one entry to the checkpoint record that is being read, and applies the record at its last entry.
    fn replay_checkpoint_part(
        &mut self,
        part: CheckpointRecordPart,
        location: EntryLocation,
    ) -> Result<(), HistoryOpenError> {
        if let CheckpointRecordPart::Begin(checkpoint) = part {
            self.partial_record = Some(PartialCheckpointRecord {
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
        let Some(record) = &mut self.partial_record else { return Ok(()) };
        match part {
            CheckpointRecordPart::Begin(_) => {} // Handled above.
            CheckpointRecordPart::Chunk(chunk) => {
                record.chunks.push(location);
                record.leaves.push(leaf_hash(&chunk));
            }
            CheckpointRecordPart::Note(_) => record.notes.push(location),
            CheckpointRecordPart::Block { block, certificate } => {
                record.blocks.push((block, certificate, location));
            }
            CheckpointRecordPart::HotStuff(safety) => {
                record.safety = Some(ProtocolSafetyState::HotStuff(safety));
            }
            CheckpointRecordPart::Pbft(safety) => record.safety = Some(ProtocolSafetyState::Pbft(safety)),
            CheckpointRecordPart::End => return self.finish_checkpoint_record(),
        }
        Ok(())
    }

    /// Applies the checkpoint record that has just been read completely to the block index and the core.
    fn finish_checkpoint_record(&mut self) -> Result<(), HistoryOpenError> {
        let Some(record) = self.partial_record.take() else { return Ok(()) };
        let PartialCheckpointRecord { segment, checkpoint, chunks, leaves, notes, blocks, safety } = record;
        let safety = safety.ok_or(HistoryOpenError::UnknownEntry)?;
        self.archive.resume_index_after(checkpoint.height());
        let mut recovered_blocks = Vec::with_capacity(blocks.len());
        for (block, certificate, location) in blocks {
            // Only committed blocks have a certificate.
            self.archive.restore_block(&block, certificate.is_some(), location);
            recovered_blocks.push((block, certificate));
        }
        self.recovery.replay_checkpoint_record(RecoveredCheckpointRecord {
            checkpoint: checkpoint.clone(),
            blocks: recovered_blocks,
            safety,
        })?;
        let proofs = ProofTree::from_leaves(leaves);
        self.checkpoint_records.push_back(StoredCheckpointRecord {
            segment,
            checkpoint,
            chunks,
            proofs,
            was_requested_by_peer: false,
        });
        // The record holds a copy of each earlier application record that is still needed.
        self.notes = notes;
        self.needs_checkpoint = false;
        Ok(())
    }
}
