//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::sync::Arc;

use quorate_disk::Disk;
use quorate_types::{
    Committee, ConductCounter, ConductCounts, EpochOrigin, Height, Millis, ReplicaIndex, StatementKind, View,
};

use crate::{
    ArchiveError, Block, BlockRequest, BufferUsage, CheckpointCertificate, CheckpointRecord, ChunkRequest,
    Command, CommandError, CommittedBlock, ConsensusHistory, ConsensusRecord, ContinuingMembers, Core,
    CoreRecovery, HistoryStats, InputRejection, Message, PeerAnswer, Proposal, QuorumCertificate,
    RecoveryError, SavedConsensusState, Slot, SnapshotId, SnapshotTooLarge, StableCheckpoint, StateSnapshot,
    StoredProposal, TimerAdjustment, TransferProgress,
    batches::{BatchMessage, BatchTracker},
    certify::{CertificationEvent, Endorsement, EndorsementCollector, EndorsementSubject},
    journal::{Journal, JournalError},
    local::LocalCommittee,
};

quorate_types::aliases! {
    impl BatchTracker: fn outline(&mut self, now: Millis, to: ReplicaIndex, message: &Message) -> Option<BatchMessage> = outline_proposal;
    impl BatchTracker: fn sent(&mut self, now: Millis, message: &Message) = record_sent;
    impl BatchTracker: fn committed(&mut self, now: Millis, block: &Block) = record_commit;
    impl Command: fn many(parts: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Result<Vec<Self>, CommandError> = new_batch;
    impl[D: Disk] ConsensusHistory<D>: const fn keep_above(&mut self, height: Height) = retain_blocks_above;
    impl[D: Disk] ConsensusHistory<D>: fn blocks_above(&self, above: Height) -> Result<Vec<Arc<Block>>, ArchiveError> = read_blocks_above;
    impl[D: Disk] ConsensusHistory<D>: fn committed_above(&self, above: Height) -> Result<Vec<CommittedBlock>, ArchiveError> = read_all_blocks_above;
    impl[D: Disk] ConsensusHistory<D>: fn note(&mut self, note: &[u8]) -> Result<(), JournalError> = append_application_record;
    impl[D: Disk] ConsensusHistory<D>: fn stable(&mut self, checkpoint: StableCheckpoint, restated: &SavedConsensusState) -> Result<bool, JournalError> = write_stable_checkpoint;
    impl[D: Disk] ConsensusHistory<D>: fn answer(&self, request: &BlockRequest) -> Result<PeerAnswer, ArchiveError> = answer_block_request;
    impl[D: Disk] ConsensusHistory<D>: fn chunks(&mut self, request: &ChunkRequest) -> Result<PeerAnswer, ArchiveError> = answer_chunk_request;
    impl[D: Disk] ConsensusHistory<D>: fn kept(&self) -> HistoryStats = retention_stats;
    impl[D: Disk] ConsensusHistory<D>: fn name_state(&mut self, height: Height, snapshot: StateSnapshot, notes: Vec<Vec<u8>>) = stage_snapshot;
    impl[D: Disk] ConsensusHistory<D>: fn base_for(&self, height: Height) -> Result<Option<CheckpointRecord>, ArchiveError> = checkpoint_record_for;
    impl ContinuingMembers: fn have_signed(&self, certificate: &CheckpointCertificate) -> bool = have_enough_signatures;
    impl ContinuingMembers: fn of(committee: &Committee, next: &Committee) -> Self = from_committees;
    impl Core: fn observed(&self) -> &ConductCounts = conduct_counts;
    impl Core: fn buffered(&self) -> BufferUsage = buffer_usage;
    impl Core: fn fetching(&self) -> Option<Height> = fetch_target_height;
    impl Core: fn transfer(&self) -> Option<TransferProgress> = transfer_progress;
    impl Core: fn installed(&self) -> Height = installed_height;
    impl Core: fn forgotten(&self) -> Option<View> = lost_journal_view;
    impl Core: fn is_silent(&self) -> bool = is_signing_disabled;
    impl CoreRecovery: fn record(&mut self, record: ConsensusRecord) -> Result<Option<CommittedBlock>, RecoveryError> = replay_record;
    impl EndorsementCollector: fn collect(&mut self, subject: &EndorsementSubject, document_type: &str, body: Vec<u8>) -> Vec<CertificationEvent> = start_collecting;
    impl EndorsementCollector: fn expect(&mut self, documents: usize) = set_documents_per_cycle;
    impl EndorsementCollector: fn settle_plans(&mut self, cycle: u64) -> Vec<CertificationEvent> = mark_plans_derived_through;
    impl EndorsementCollector: fn own(&self) -> Vec<Endorsement> = own_recent_endorsements;
    impl EndorsementCollector: const fn room(&self) -> usize = capacity;
    impl EndorsementCollector: fn begin_after(&mut self, cycle: u64) = reset_to_cycle;
    impl EndorsementCollector: fn most_of_one_peer(&self) -> usize = max_stored_per_peer;
    impl InputRejection: const fn is_unsound(self) -> bool = proves_faulty_sender;
    impl InputRejection: const fn counter(self) -> ConductCounter = conduct_counter;
    impl[D: Disk] Journal<D>: fn bytes_from(&self, segment: u64) -> u64 = max_bytes_from_segment;
    impl[D: Disk] Journal<D>: fn segments(&self) -> usize = segment_count;
    impl LocalCommittee: fn heed(&mut self, caution: &TimerAdjustment) = set_timer_adjustment;
    impl QuorumCertificate: fn same_statement(&self, other: &Self) -> bool = certifies_same_block;
    impl Slot: const fn view(view: View) -> Self = for_view;
    impl Slot: const fn of(kind: StatementKind, view: View, height: Height) -> Self = for_statement;
    impl SnapshotId: const fn chunks(&self) -> u32 = chunk_count;
    impl SnapshotId: const fn bytes(&self) -> u64 = size_bytes;
    impl SnapshotId: const fn of_origin(origin: &EpochOrigin) -> Self = from_origin;
    impl SnapshotId: const fn ends_at(self, height: Height) -> EpochOrigin = to_epoch_origin;
    impl StateSnapshot: fn of(bytes: &[u8]) -> Result<Self, SnapshotTooLarge> = from_bytes;
    impl StateSnapshot: fn cut(bytes: &[u8], chunk_bytes: usize) -> Result<Self, SnapshotTooLarge> = with_chunk_size;
    impl StateSnapshot: fn of_chunks(chunks: Vec<Arc<[u8]>>) -> Result<Self, SnapshotTooLarge> = from_chunks;
    impl StoredProposal: fn of(proposal: &Proposal) -> Self = from_proposal;
}
