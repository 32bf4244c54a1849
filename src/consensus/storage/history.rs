//! The consensus layer's use of the journal, including checkpoint records (rule CONS-K3). The history is
//! replayed at startup, appended to, read to serve blocks and snapshots, and pruned from the front.
//!
//! It does not decide what to sign. The caller decides when to sync, except that a checkpoint record is
//! always synced before older data is removed. Invariant: recovery always starts at a complete checkpoint
//! record or at the first block.

mod replay;

use std::{collections::VecDeque, sync::Arc};

use super::{
    archive::{Archive, ArchiveError},
    batches::BatchWriter,
    checkpoint_record::{CheckpointRecord, CheckpointRecordPart, ProtocolSafetyState, SavedConsensusState},
    record::{APPLICATION_ENTRY_KIND, CHECKPOINT_ENTRY_KIND, CONSENSUS_ENTRY_KIND, ConsensusRecord},
};
use crate::{
    CommittedBlock, Config, Core,
    chain::block::Block,
    checkpoints::{
        checkpoint::StableCheckpoint,
        snapshot::{ProvenChunk, StateSnapshot},
    },
    journal::{EntryLocation, Journal, JournalConfig, JournalError, TornTail},
    limits::{
        MAX_CHECKPOINTS_DURING_TRANSFER, MAX_CHUNKS_PER_RESPONSE, MAX_KEPT_BYTES, MAX_KEPT_CHECKPOINTS,
        MAX_SENT_CHUNKS_BYTES, MAX_UNCERTIFIED_SNAPSHOTS,
    },
    message::{
        BlockRequest, BlockResponse, CatchUpRequest, ChunkRequest, ChunkResponse, Message, PrunedResponse,
    },
    pbft::PbftMessage,
    voting::certificate::QuorumCertificate,
};
use quorate_disk::Disk;
use quorate_types::{Height, ProofTree, Protocol, leaf_hash};
pub use replay::HistoryOpenError;
use replay::{HistoryReplay, StoredCheckpointRecord};

/// The data recovered from the journal at startup.
#[derive(Debug)]
pub struct RecoveredHistory {
    /// The opaque records that the application wrote to the journal, in order.
    pub notes: Vec<Vec<u8>>,
    /// The checkpoint to restore the application from, or `None` if the blocks start at height 1.
    pub base: Option<CheckpointRecord>,
    /// The committed blocks above the checkpoint, lowest first.
    pub blocks: Vec<CommittedBlock>,
    /// The torn write that was truncated from the journal, if any.
    pub torn: Option<TornTail>,
}

/// The response to a peer's request for blocks or snapshot chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAnswer {
    /// A chain of blocks, each certified by its successor, with a certificate for the last one.
    Blocks(BlockResponse),
    /// Blocks that each come with their own certificate.
    Decided(Vec<CommittedBlock>),
    /// The requested data has been pruned.
    Gone(PrunedResponse),
    Chunks(ChunkResponse),
    /// No response is sent.
    Nothing,
}

impl PeerAnswer {
    /// Builds a response from committed blocks, lowest first, with the proof that `protocol` requires.
    pub(crate) fn from_blocks(protocol: Protocol, blocks: Vec<CommittedBlock>) -> Self {
        let Some(last) = blocks.last() else { return Self::Nothing };
        match protocol {
            Protocol::HotStuff2 | Protocol::ChainedHotStuff => {
                let tip = last.certificate.clone();
                let blocks = blocks.into_iter().map(|committed| committed.block).collect();
                Self::Blocks(BlockResponse { blocks, tip })
            }
            Protocol::Pbft => Self::Decided(blocks),
        }
    }

    /// Converts the response to a message, or returns `None` if there is nothing to send.
    #[must_use]
    pub fn into_message(self) -> Option<Message> {
        match self {
            Self::Blocks(response) => Some(Message::BlockResponse(response)),
            Self::Decided(blocks) => Some(Message::Pbft(PbftMessage::Decided(blocks))),
            Self::Gone(gone) => Some(Message::Gone(gone)),
            Self::Chunks(chunks) => Some(Message::Chunks(chunks)),
            Self::Nothing => None,
        }
    }
}

/// A replica's consensus history, stored in its journal.
#[derive(Debug)]
pub struct ConsensusHistory<D> {
    protocol: Protocol,
    journal: Journal<D>,
    archive: Archive,
    batches: BatchWriter,
    /// The checkpoint records in the journal, oldest first.
    checkpoint_records: VecDeque<StoredCheckpointRecord>,
    /// Whether the journal still starts at the first block.
    is_complete: bool,
    /// The locations of the application's own journal records that a restart would replay. The records
    /// themselves stay on disk, because those between two checkpoints can be far larger than the
    /// application's state.
    notes: Vec<EntryLocation>,
    /// The application's snapshots that have no certificate yet.
    pending_snapshots: VecDeque<PendingSnapshot>,
    /// The height above which the application still needs blocks, or `None` if it needs none.
    keep_above: Option<Height>,
    /// How many checkpoint records beyond the normal two were kept when the journal was last pruned, because
    /// peers were still downloading the oldest snapshot.
    retained_for_peers: usize,
    /// The number of failed segment removals since startup, and the most recent error.
    failed_removals: Option<(u64, JournalError)>,
}

#[derive(Debug)]
struct PendingSnapshot {
    height: Height,
    snapshot: StateSnapshot,
    /// The application's journal records to keep with this snapshot.
    notes: Vec<Vec<u8>>,
    /// The number of application records (notes) in the journal when the snapshot was taken.
    notes_before: usize,
}

impl<D: Disk> ConsensusHistory<D> {
    /// Opens the journal and replays it. Returns the history, the recovered consensus core, and what the
    /// application needs to restart: the newest checkpoint, the blocks above it, and its own records (notes).
    ///
    /// # Errors
    /// Returns [`HistoryOpenError`] if recovery fails. The replica must not take part in consensus in that
    /// case.
    pub fn open(
        disk: D,
        journal: JournalConfig,
        config: Config,
    ) -> Result<(Self, Core, RecoveredHistory), HistoryOpenError> {
        let genesis_height = QuorumCertificate::genesis(&config.committee).height;
        let protocol = config.committee.protocol();
        let mut replay = HistoryReplay::new(config);
        // The visitor cannot return an error, so keep the first one and skip the remaining entries.
        let mut first_error = None;
        let (journal, journal_summary) = Journal::open(disk, journal, |entry| {
            if first_error.is_none() {
                first_error = replay.replay_entry(&entry).err();
            }
        })?;
        if let Some(first_error) = first_error {
            return Err(first_error);
        }
        if replay.needs_checkpoint {
            // The journal's start is gone, and no complete checkpoint record replaces it.
            return Err(replay.skipped_for.map_or(HistoryOpenError::NoBeginning, HistoryOpenError::Records));
        }
        let HistoryReplay { recovery, archive, checkpoint_records, notes, outlines, .. } = replay;
        let core = recovery.finish();
        let is_complete = journal_summary.first_segment == 1;
        let torn = journal_summary.torn;
        let history = Self {
            protocol,
            journal,
            archive,
            batches: outlines.into_writer(),
            checkpoint_records,
            is_complete,
            notes,
            pending_snapshots: VecDeque::new(),
            keep_above: None,
            retained_for_peers: 0,
            failed_removals: None,
        };

        let newest_checkpoint = history
            .checkpoint_records
            .back()
            .map(|record| history.read_checkpoint_record(record))
            .transpose()?;
        let above = newest_checkpoint.as_ref().map_or(genesis_height, |record| record.checkpoint.height());
        let blocks = history.read_all_blocks_above(above)?;
        let notes = history.notes.iter().map(|location| history.read_application_record(*location));
        let notes = notes.collect::<Result<_, _>>().map_err(ArchiveError::from)?;
        let recovered = RecoveredHistory { notes, base: newest_checkpoint, blocks, torn };
        Ok((history, core, recovered))
    }

    /// Appends a record. It is durable after the next [`sync`](Self::sync).
    pub fn append(&mut self, record: &ConsensusRecord) -> Result<(), JournalError> {
        // EARLY-2: if possible, a block is stored as references to batches that are already in the journal.
        let outline = if let ConsensusRecord::Block(block) = record {
            self.batches.append_outline(&mut self.journal, block)?
        } else {
            None
        };
        let location = match outline {
            Some(location) => location,
            None => self.journal.append_value(CONSENSUS_ENTRY_KIND, record)?,
        };
        self.archive.index_record(record, location);
        Ok(())
    }

    /// Starts writing batches of at least `min_bytes` on arrival. Releases without rules 4 cannot read such a journal.
    pub const fn write_batches_on_arrival(&mut self, min_bytes: usize) {
        self.batches.min_bytes = Some(min_bytes);
    }

    /// Queues the batch in a message that this replica receives or broadcasts, if it has one (rule EARLY-1).
    pub fn queue_batch(&mut self, message: &Message) {
        if let Message::Commands(commands) = message {
            self.batches.queue(commands);
        }
    }

    /// Returns whether [`Self::write_queued_batches`] has work to do.
    #[must_use]
    pub fn has_queued_batches(&self) -> bool {
        self.batches.has_queued()
    }

    /// Appends the queued batches, which need no sync. Call it whenever all outputs have been released.
    pub fn write_queued_batches(&mut self) -> Result<(), JournalError> {
        self.batches.write_queued(&mut self.journal)
    }

    /// Enables the fast hash (XXH3) in the checksums of large entries. See [`Journal::use_checksums`].
    pub const fn use_checksums(&mut self) {
        self.journal.use_checksums();
    }

    /// Appends a note, which is an opaque entry from the application. It is durable after the next
    /// [`sync`](Self::sync).
    pub fn append_application_record(&mut self, note: &[u8]) -> Result<(), JournalError> {
        self.notes.push(self.journal.append(APPLICATION_ENTRY_KIND, note)?);
        Ok(())
    }

    /// Makes all appended entries durable.
    ///
    /// # Errors
    /// Returns [`JournalError::Failed`] if this or an earlier write failed.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.journal.sync()
    }

    /// Stages the application's snapshot at `height`: keeps it in memory until its checkpoint is certified.
    /// `notes` are the application's own journal records to store with the snapshot.
    pub fn stage_snapshot(&mut self, height: Height, snapshot: StateSnapshot, notes: Vec<Vec<u8>>) {
        self.pending_snapshots.retain(|staged| staged.height != height);
        self.pending_snapshots.push_back(PendingSnapshot {
            height,
            snapshot,
            notes,
            notes_before: self.notes.len(),
        });
        // Snapshots are large, so only the newest are kept.
        if self.pending_snapshots.len() > MAX_UNCERTIFIED_SNAPSHOTS {
            self.pending_snapshots.pop_front();
        }
    }

    /// Keeps the blocks above `height`, because the application still needs them.
    pub const fn retain_blocks_above(&mut self, height: Height) {
        self.keep_above = Some(height);
    }

    /// Durably writes the checkpoint record for a snapshot that was passed to [`Self::stage_snapshot`], and
    /// removes data older than the previous checkpoint record. `restated` is the consensus state to store
    /// with it. Returns `false`, and removes nothing from the journal, if the snapshot is no longer in memory
    /// or a block above it cannot be read.
    pub fn write_stable_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
        restated: &SavedConsensusState,
    ) -> Result<bool, JournalError> {
        let height = checkpoint.height();
        // This checkpoint supersedes the older snapshots.
        while self.pending_snapshots.front().is_some_and(|staged| staged.height < height) {
            self.pending_snapshots.pop_front();
        }
        let is_certified = |staged: &mut PendingSnapshot| {
            staged.height == height && staged.snapshot.id() == checkpoint.checkpoint().state
        };
        match self.pending_snapshots.pop_front_if(is_certified) {
            Some(staged) => self.write_checkpoint_record(checkpoint, &staged, restated),
            None => Ok(false),
        }
    }

    /// Loads the snapshot of the checkpoint record at `height` so that the application can reset to it, and
    /// discards all snapshots that are still waiting for a certificate. Returns `None` if there is no such
    /// record.
    pub fn reload(&mut self, height: Height) -> Result<Option<StateSnapshot>, ArchiveError> {
        let stored = self.checkpoint_records.iter().find(|record| record.checkpoint.height() == height);
        let Some(stored) = stored else { return Ok(None) };
        let record = self.read_checkpoint_record(stored)?;
        self.pending_snapshots.clear();
        Ok(Some(record.snapshot))
    }

    /// Durably writes the checkpoint record for a snapshot received from peers, with the consensus state in
    /// `restated` and all of the application's own records (notes). Returns `false`, and writes nothing, if a
    /// block above the checkpoint cannot be read.
    pub fn install(
        &mut self,
        checkpoint: StableCheckpoint,
        snapshot: &StateSnapshot,
        restated: &SavedConsensusState,
    ) -> Result<bool, JournalError> {
        self.pending_snapshots.clear();
        self.archive.resume_index_after(checkpoint.height());
        let staged = PendingSnapshot {
            height: checkpoint.height(),
            snapshot: snapshot.clone(),
            notes: Vec::new(),
            // The snapshot covers none of the application's records, so all of them are copied.
            notes_before: 0,
        };
        self.write_checkpoint_record(checkpoint, &staged, restated)
    }

    /// Writes a checkpoint record at the start of a new segment, syncs it, and prunes older segments (rule
    /// CONS-K3). The record has everything that a restart needs: the snapshot, the application's own records
    /// (notes), the blocks above the checkpoint, and the consensus state in `restated`.
    ///
    /// Returns `false`, and writes nothing, if a block above the checkpoint cannot be read.
    fn write_checkpoint_record(
        &mut self,
        checkpoint: StableCheckpoint,
        staged: &PendingSnapshot,
        restated: &SavedConsensusState,
    ) -> Result<bool, JournalError> {
        let committed = match self.read_all_blocks_above(checkpoint.height()) {
            Ok(committed) => committed,
            // Only a failed journal is fatal. After any other error, the previous record remains usable.
            Err(ArchiveError::Journal(error @ JournalError::Failed(_))) => return Err(error),
            Err(_) => return Ok(false),
        };

        let segment = self.journal.rotate()?;
        self.append_checkpoint_part(&CheckpointRecordPart::Begin(checkpoint.clone()))?;
        let snapshot = &staged.snapshot;
        let mut chunks = Vec::with_capacity(snapshot.chunks().len());
        for chunk in snapshot.chunks() {
            chunks.push(self.append_checkpoint_part(&CheckpointRecordPart::Chunk(Arc::clone(chunk)))?);
        }
        let proofs = ProofTree::from_leaves(snapshot.chunks().iter().map(|chunk| leaf_hash(chunk)).collect());
        let notes = self.copy_application_records(staged)?;

        self.copy_blocks(committed, &restated.uncommitted)?;
        self.append_checkpoint_part(&match restated.safety.clone() {
            ProtocolSafetyState::HotStuff(safety) => CheckpointRecordPart::HotStuff(safety),
            ProtocolSafetyState::Pbft(safety) => CheckpointRecordPart::Pbft(safety),
        })?;
        self.append_checkpoint_part(&CheckpointRecordPart::End)?;
        self.journal.sync()?;

        self.checkpoint_records.push_back(StoredCheckpointRecord {
            segment,
            checkpoint,
            chunks,
            proofs,
            was_requested_by_peer: false,
        });
        // The application's records now live in the new checkpoint record, so their list changes.
        self.renumber_notes_after(staged);
        self.notes = notes;
        self.prune_old_segments()?;
        Ok(true)
    }

    /// Copies the blocks above a checkpoint into its record, because their segments will be removed.
    fn copy_blocks(
        &mut self,
        committed: Vec<CommittedBlock>,
        uncommitted: &[Arc<Block>],
    ) -> Result<(), JournalError> {
        let committed = committed.into_iter().map(|committed| (committed.block, Some(committed.certificate)));
        let uncommitted = uncommitted.iter().map(|block| (Arc::clone(block), None));
        for (block, certificate) in committed.chain(uncommitted) {
            let part = CheckpointRecordPart::Block { block: Arc::clone(&block), certificate };
            let location = self.append_checkpoint_part(&part)?;
            self.archive.move_block(&block, location);
        }
        Ok(())
    }

    /// Corrects each pending snapshot's count of the application's records (notes) that precede it. The notes
    /// from before the `written` snapshot have just been replaced by those that were saved with it.
    fn renumber_notes_after(&mut self, written: &PendingSnapshot) {
        for later in &mut self.pending_snapshots {
            let notes_between = later.notes_before.saturating_sub(written.notes_before);
            later.notes_before = written.notes.len() + notes_between;
        }
    }

    /// Copies the application's own journal records into a new checkpoint record: those that were saved with
    /// the snapshot, and all later ones. Returns their new locations.
    ///
    /// An unreadable record is an error. These records show what this replica signed, and would be lost when
    /// the older checkpoint record is pruned.
    fn copy_application_records(
        &mut self,
        staged: &PendingSnapshot,
    ) -> Result<Vec<EntryLocation>, JournalError> {
        let mut locations = Vec::with_capacity(staged.notes.len() + self.notes.len() - staged.notes_before);
        for note in &staged.notes {
            locations.push(self.append_checkpoint_part(&CheckpointRecordPart::Note(note.clone()))?);
        }
        for index in staged.notes_before..self.notes.len() {
            let note = self.read_application_record(self.notes[index])?;
            locations.push(self.append_checkpoint_part(&CheckpointRecordPart::Note(note))?);
        }
        Ok(locations)
    }

    /// Reads one of the application's records, which is either an entry of its own or part of a checkpoint
    /// record.
    fn read_application_record(&self, location: EntryLocation) -> Result<Vec<u8>, JournalError> {
        let (kind, payload) = self.journal.read(location)?;
        if kind == APPLICATION_ENTRY_KIND {
            return Ok(payload);
        }
        match borsh::from_slice(&payload) {
            Ok(CheckpointRecordPart::Note(note)) => Ok(note),
            Ok(_) | Err(_) => Err(Journal::<D>::damaged_entry_error(location)),
        }
    }

    fn append_checkpoint_part(
        &mut self,
        piece: &CheckpointRecordPart,
    ) -> Result<EntryLocation, JournalError> {
        self.journal.append_value(CHECKPOINT_ENTRY_KIND, piece)
    }

    /// Forgets all but the two newest points from which a replica can restart. These are the checkpoint
    /// records, and the first block while the journal is complete. Keeps more of them, up to a limit, while
    /// the application needs their blocks or a peer is downloading the oldest snapshot.
    fn drop_old_restart_points(&mut self) {
        const MIN_RESTART_POINTS: usize = 2;
        self.retained_for_peers = 0;
        loop {
            let restart_points = self.checkpoint_records.len() + usize::from(self.is_complete);
            if restart_points <= MIN_RESTART_POINTS {
                break;
            }
            if self.application_needs_oldest_restart_point() && restart_points <= MAX_KEPT_CHECKPOINTS {
                break;
            }
            let peer_downloads_oldest =
                self.oldest_restart_record().is_some_and(|record| record.was_requested_by_peer);
            if peer_downloads_oldest && restart_points <= MAX_CHECKPOINTS_DURING_TRANSFER {
                self.retained_for_peers = restart_points - MIN_RESTART_POINTS;
                break;
            }
            if self.is_complete {
                // The oldest restart point is the first block.
                self.is_complete = false;
            } else {
                self.checkpoint_records.pop_front();
            }
        }
    }

    /// Returns the checkpoint record of the oldest restart point, or `None` if that point is the first block.
    fn oldest_restart_record(&self) -> Option<&StoredCheckpointRecord> {
        if self.is_complete { None } else { self.checkpoint_records.front() }
    }

    /// Returns whether the application needs blocks from before the second oldest restart point, and keeping
    /// them stays within the size limit. There must be at least two restart points.
    fn application_needs_oldest_restart_point(&self) -> bool {
        let second_oldest =
            if self.is_complete { &self.checkpoint_records[0] } else { &self.checkpoint_records[1] };
        let is_needed = self.keep_above.is_some_and(|above| above < second_oldest.checkpoint.height());
        let oldest_segment = self.oldest_restart_record().map_or(0, |record| record.segment);
        is_needed && self.journal.max_bytes_from_segment(oldest_segment) <= MAX_KEPT_BYTES
    }

    /// Removes the journal segments before the oldest checkpoint record that is still needed. A failed
    /// removal is only counted, and is not an error.
    fn prune_old_segments(&mut self) -> Result<(), JournalError> {
        self.drop_old_restart_points();
        // A peer must request chunks again before the next checkpoint to keep a snapshot retained.
        for record in &mut self.checkpoint_records {
            record.was_requested_by_peer = false;
        }
        // The first block is still a restart point, so every segment is needed.
        if self.is_complete {
            return Ok(());
        }
        let Some(oldest) = self.checkpoint_records.front() else { return Ok(()) };
        self.archive.forget_through(oldest.checkpoint.height());
        match self.journal.remove_before(oldest.segment) {
            // Leftover segments only waste disk space. The next checkpoint retries the removal.
            Err(error @ JournalError::NotRemoved(_)) => {
                let earlier_failures = self.failed_removals.as_ref().map_or(0, |(times, _)| *times);
                self.failed_removals = Some((earlier_failures + 1, error));
                Ok(())
            }
            removed => removed,
        }
    }

    /// Returns the number of failed segment removals since startup, and the most recent error. Each new
    /// checkpoint record retries the removal.
    #[must_use]
    pub const fn failed_removals(&self) -> Option<&(u64, JournalError)> {
        self.failed_removals.as_ref()
    }

    /// Answers a block request with blocks, lowest first and up to the response limits, or with a later
    /// checkpoint if the blocks were pruned.
    ///
    /// # Errors
    /// Returns [`ArchiveError`] on a local disk fault. The requesting peer is not at fault.
    pub fn answer_block_request(&self, request: &BlockRequest) -> Result<PeerAnswer, ArchiveError> {
        match self.archive.read_requested_blocks(&self.journal, request) {
            Ok(blocks) => Ok(PeerAnswer::from_blocks(self.protocol, blocks)),
            Err(ArchiveError::Pruned { .. }) => {
                let asked = CatchUpRequest::Blocks(*request);
                let newest = self
                    .checkpoint_records
                    .back()
                    .map(|record| PrunedResponse { asked, checkpoint: record.checkpoint.clone() });
                Ok(newest.map_or(PeerAnswer::Nothing, PeerAnswer::Gone))
            }
            Err(error) => Err(error),
        }
    }

    /// Answers a chunk request with as many snapshot chunks as fit into one response, or with a newer
    /// checkpoint if the requested one was pruned. A snapshot is retained while peers download it, up to a
    /// limit. A request that starts beyond the last chunk gets no answer.
    ///
    /// # Errors
    /// Returns [`ArchiveError`] on a local disk fault. The requesting peer is not at fault.
    pub fn answer_chunk_request(&mut self, request: &ChunkRequest) -> Result<PeerAnswer, ArchiveError> {
        let ChunkRequest { height, root, first } = *request;
        let record = self.checkpoint_records.iter_mut().find(|record| {
            record.checkpoint.height() == height && record.checkpoint.checkpoint().state.root() == root
        });
        let Some(record) = record else {
            return Ok(self.answer_for_missing_snapshot(request));
        };
        // This protects the snapshot from the next pruning.
        record.was_requested_by_peer = true;
        let record = &*record;
        let mut chunks = Vec::new();
        let mut bytes = 0;
        let from = usize::try_from(first).unwrap_or(usize::MAX);
        for (index, location) in record.chunks.iter().enumerate().skip(from).take(MAX_CHUNKS_PER_RESPONSE) {
            let chunk = read_chunk(&self.journal, *location)?.ok_or(ArchiveError::NotTheSnapshot(height))?;
            bytes += chunk.len();
            // The first chunk is always included, whatever its size.
            if !chunks.is_empty() && bytes > MAX_SENT_CHUNKS_BYTES {
                break;
            }
            let Some(proof) = record.proofs.proof(index) else { break };
            chunks.push(ProvenChunk { bytes: chunk, proof });
        }
        if chunks.is_empty() {
            return Ok(PeerAnswer::Nothing);
        }
        Ok(PeerAnswer::Chunks(ChunkResponse { height, root, first, chunks }))
    }

    /// Answers a request for a snapshot that is not stored, by offering the newest checkpoint if that is newer.
    fn answer_for_missing_snapshot(&self, request: &ChunkRequest) -> PeerAnswer {
        match self.checkpoint_records.back() {
            Some(newest) if newest.checkpoint.height() > request.height => PeerAnswer::Gone(PrunedResponse {
                asked: CatchUpRequest::Chunks(*request),
                checkpoint: newest.checkpoint.clone(),
            }),
            Some(_) | None => PeerAnswer::Nothing,
        }
    }

    /// Reads the next page of committed blocks above a height, lowest first. The result is empty if `above`
    /// is the newest height.
    ///
    /// # Errors
    /// Returns [`ArchiveError::Pruned`] if the next block was removed. Any other error indicates a disk
    /// fault.
    pub fn read_blocks_above(&self, above: Height) -> Result<Vec<Arc<Block>>, ArchiveError> {
        self.archive.read_blocks_above(&self.journal, above)
    }

    /// Reads all committed blocks above a height, lowest first.
    pub fn read_all_blocks_above(&self, above: Height) -> Result<Vec<CommittedBlock>, ArchiveError> {
        self.archive.read_all_blocks_above(&self.journal, above)
    }

    /// Returns the newest checkpoint record at or below `height`. A record is usable only if all later blocks
    /// are still stored. Without a usable record at or below `height`, the result is the oldest usable
    /// record, or `None` if the blocks can still be replayed from the first one.
    pub fn checkpoint_record_for(&self, height: Height) -> Result<Option<CheckpointRecord>, ArchiveError> {
        let lowest = self.archive.base_height();
        let usable = || self.checkpoint_records.iter().filter(|record| record.checkpoint.height() >= lowest);
        let below = usable().rfind(|record| record.checkpoint.height() <= height);
        let has_all_blocks = lowest == Height::ZERO;
        let oldest = if has_all_blocks { None } else { usable().next() };
        below.or(oldest).map(|record| self.read_checkpoint_record(record)).transpose()
    }

    /// Reads a checkpoint's snapshot from the journal, and checks that it is the certified state.
    fn read_checkpoint_record(
        &self,
        record: &StoredCheckpointRecord,
    ) -> Result<CheckpointRecord, ArchiveError> {
        let damaged = || ArchiveError::NotTheSnapshot(record.checkpoint.height());
        let mut chunks = Vec::with_capacity(record.chunks.len());
        for location in &record.chunks {
            chunks.push(read_chunk(&self.journal, *location)?.ok_or_else(damaged)?);
        }
        let snapshot = StateSnapshot::from_chunks(chunks).map_err(|_| damaged())?;
        if snapshot.id() != record.checkpoint.checkpoint().state {
            return Err(damaged());
        }
        Ok(CheckpointRecord { checkpoint: record.checkpoint.clone(), snapshot })
    }

    /// Returns how many blocks, checkpoint records, application records and segment files the journal
    /// retains. All are bounded as long as a quorum keeps certifying checkpoints.
    #[must_use]
    pub fn retention_stats(&self) -> HistoryStats {
        HistoryStats {
            blocks: self.archive.len(),
            bases: self.checkpoint_records.len(),
            held: self.retained_for_peers,
            notes: self.notes.len(),
            segments: self.journal.segment_count(),
        }
    }
}

/// Reads one chunk of a snapshot from a checkpoint record. Returns `None` if the entry is not a chunk.
fn read_chunk<D: Disk>(
    journal: &Journal<D>,
    location: EntryLocation,
) -> Result<Option<Arc<[u8]>>, JournalError> {
    // The entry's kind is not checked, because `location` comes from a checkpoint record's list of chunks.
    let (_, payload) = journal.read(location)?;
    match borsh::from_slice(&payload) {
        Ok(CheckpointRecordPart::Chunk(chunk)) => Ok(Some(chunk)),
        Ok(_) | Err(_) => Ok(None),
    }
}

/// The amount of data that a replica's consensus journal retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryStats {
    /// The number of committed blocks that can be read back.
    pub blocks: usize,
    /// The number of checkpoint records.
    pub bases: usize,
    /// The number of checkpoint records kept in addition to the two that are normally retained, because peers
    /// are downloading the oldest snapshot.
    pub held: usize,
    /// The number of the application's journal records that recovery would return.
    pub notes: usize,
    pub segments: usize,
}

#[cfg(test)]
mod tests;
