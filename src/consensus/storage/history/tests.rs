//! Tests of writing, pruning and recovery, using a single-replica committee on a disk that crashes.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::{ConsensusHistory, HistoryOpenError, HistoryStats, PeerAnswer, RecoveredHistory};
use crate::{
    ArchiveError, Block, BlockId, BlockRequest, CatchUpRequest, CheckpointRecord, ChunkRequest, Command,
    Config, ConsensusRecord, Core, HotStuffSafety, Input, Message, Output, ProtocolSafetyState,
    SavedConsensusState, SnapshotId, StateSnapshot, ViewTimeouts,
    journal::tests::config as journal,
    limits::{MAX_CHECKPOINTS_DURING_TRANSFER, MAX_KEPT_CHECKPOINTS},
};
use quorate_disk::testing::{MemoryDisk, UnsyncedDataLoss};
use quorate_types::{Committee, Digest, Epoch, Height, Millis, ReplicaIndex, SecretKey, View};

const CHECKPOINT_INTERVAL: u64 = 4;

/// A segment size small enough that a checkpoint record spans several segments.
const SEGMENT_BYTES: u64 = 2_000;

/// How many of its newest journal records the application keeps at a checkpoint.
const APP_RECORDS_PER_CHECKPOINT: usize = 3;

fn config() -> Config {
    let key = SecretKey::from_seed(&[1; 32]);
    let committee = Committee::new(Digest::of(b"test"), Epoch::new(1), vec![key.public()]).expect("one key");
    Config {
        committee: Arc::new(committee),
        me: ReplicaIndex::new(0),
        key,
        times: ViewTimeouts::default(),
        checkpoint_interval: CHECKPOINT_INTERVAL,
    }
}

/// The replica's externally visible behaviour, accumulated across restarts.
#[derive(Debug, Default)]
struct ObservedHistory {
    votes: BTreeMap<View, BlockId>,
    chain: BTreeMap<Height, BlockId>,
    states: BTreeMap<Height, SnapshotId>,
    /// For each checkpoint record, the range of disk operation numbers that wrote it and removed older
    /// records.
    checkpoint_writes: Vec<Range<usize>>,
}

struct SoloReplica {
    disk: MemoryDisk,
    core: Core,
    history: ConsensusHistory<MemoryDisk>,
    height: Height,
    /// The application state, which is the concatenation of all commands so far.
    state: Vec<u8>,
    notes: Vec<Vec<u8>>,
    needs_sync: bool,
}

/// The error returned when the simulated disk fails.
#[derive(Debug)]
struct SimulatedDiskFailure;

impl SoloReplica {
    fn open(disk: &MemoryDisk, seen: &mut ObservedHistory) -> Result<Self, HistoryOpenError> {
        let (mut history, core, recovered) =
            ConsensusHistory::open(disk.clone(), journal(SEGMENT_BYTES), config())?;
        history.write_batches_on_arrival(0);
        let RecoveredHistory { notes, base, blocks, torn: _ } = recovered;
        let mut replica = Self {
            disk: disk.clone(),
            core,
            history,
            height: Height::ZERO,
            state: Vec::new(),
            notes,
            needs_sync: false,
        };
        if let Some(base) = base {
            let height = base.checkpoint.height();
            assert_eq!(
                base.snapshot.id(),
                seen.states[&height],
                "the snapshot must match the state staged at {height}"
            );
            assert!(base.checkpoint.verify(&config().committee).is_ok());
            (replica.height, replica.state) = (height, base.snapshot.to_bytes());
        }
        for committed in blocks {
            assert_eq!(committed.certificate.block, committed.block.id());
            replica.apply(&committed.block, seen);
        }
        let newest = replica.height.number();
        for height in newest.saturating_sub(APP_RECORDS_PER_CHECKPOINT as u64 - 1).max(1)..newest {
            assert!(
                replica.notes.contains(&application_record(height)),
                "the note of height {height} is needed"
            );
        }
        Ok(replica)
    }

    fn apply(&mut self, block: &Block, seen: &mut ObservedHistory) {
        assert_eq!(block.height(), self.height.next(), "heights rise by one");
        let known = seen.chain.insert(block.height(), block.id());
        assert!(known.is_none_or(|known| known == block.id()), "height {}", block.height());
        self.height = block.height();
        for command in block.payload().commands() {
            self.state.extend_from_slice(command.head());
        }
    }

    fn submit(&mut self, number: u64, seen: &mut ObservedHistory) -> Result<(), SimulatedDiskFailure> {
        let command = Command::new(number.to_le_bytes().to_vec(), Vec::new()).expect("small");
        if number.is_multiple_of(2) {
            self.history.queue_batch(&Message::Commands(vec![command.clone()]));
            self.history.write_queued_batches().map_err(|_| SimulatedDiskFailure)?;
        }
        self.core.handle(Millis::ZERO, Input::Submit(command)).expect("the mempool has capacity");
        self.process_outputs(seen)
    }

    fn process_outputs(&mut self, seen: &mut ObservedHistory) -> Result<(), SimulatedDiskFailure> {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Persist(record) => {
                    self.history.append(&record).map_err(|_| SimulatedDiskFailure)?;
                    self.needs_sync = true;
                }
                Output::Append(record) => self.history.append(&record).map_err(|_| SimulatedDiskFailure)?,
                Output::Send { message, .. } | Output::Broadcast(message) => {
                    self.sync()?;
                    if let Message::Vote(vote) = message {
                        let other = seen.votes.insert(vote.view, vote.block);
                        assert!(other.is_none_or(|other| other == vote.block), "two votes in {}", vote.view);
                    }
                }
                Output::Commit(committed) => {
                    self.sync()?;
                    self.apply(&committed.block, seen);
                    let note = application_record(self.height.number());
                    self.notes.push(note.clone());
                    self.history.append_application_record(&note).map_err(|_| SimulatedDiskFailure)?;
                    self.needs_sync = true;
                    self.sync()?;
                    if self.height.number().is_multiple_of(CHECKPOINT_INTERVAL) {
                        self.take_snapshot(seen);
                    }
                }
                Output::Stable { checkpoint, restated, reload } => {
                    assert!(!reload, "the local state matches the certified state");
                    let began = self.disk.operation_count();
                    self.history
                        .write_stable_checkpoint(checkpoint, &restated)
                        .map_err(|_| SimulatedDiskFailure)?;
                    seen.checkpoint_writes.push(began..self.disk.operation_count());
                }
                Output::Evidence(_)
                | Output::Diverged { .. }
                | Output::Install { .. }
                | Output::ServeFromJournal { .. }
                | Output::ServeChunks { .. } => panic!("a single replica has no peers"),
            }
        }
        Ok(())
    }

    fn take_snapshot(&mut self, seen: &mut ObservedHistory) {
        let snapshot = StateSnapshot::with_chunk_size(&self.state, 16).expect("small");
        seen.states.insert(self.height, snapshot.id());
        let first = self.notes.len().saturating_sub(APP_RECORDS_PER_CHECKPOINT);
        self.notes.drain(..first);
        let installed = Height::ZERO;
        let state = Input::StateAt { height: self.height, snapshot: snapshot.id(), installed };
        self.history.stage_snapshot(self.height, snapshot, self.notes.clone());
        self.core.handle(Millis::ZERO, state).expect("the input is valid");
    }

    fn sync(&mut self) -> Result<(), SimulatedDiskFailure> {
        if std::mem::take(&mut self.needs_sync) {
            self.history.sync().map_err(|_| SimulatedDiskFailure)?;
        }
        Ok(())
    }
}

fn application_record(height: u64) -> Vec<u8> {
    format!("note of {height}").into_bytes()
}

/// Runs a replica on the disk until it has committed the given commands or the disk fails.
fn run_solo_replica(
    disk: &MemoryDisk,
    seen: &mut ObservedHistory,
    commands: Range<u64>,
) -> Result<SoloReplica, SimulatedDiskFailure> {
    let mut replica = SoloReplica::open(disk, seen).map_err(|_| SimulatedDiskFailure)?;
    replica.process_outputs(seen)?;
    for number in commands {
        replica.submit(number, seen)?;
    }
    Ok(replica)
}

#[test]
fn a_crash_while_writing_or_pruning_checkpoint_records_loses_nothing() {
    let mut whole = ObservedHistory::default();
    let replica = run_solo_replica(&MemoryDisk::default(), &mut whole, 0..24).expect("the disk works");
    assert!(
        replica.height >= Height::new(24) && whole.checkpoint_writes.len() >= 6,
        "{:?}",
        whole.checkpoint_writes
    );
    assert_eq!(replica.history.retention_stats().bases, 2);
    // The first checkpoint record removes nothing, the second removes the start of the journal, and the third
    // removes an older checkpoint record.
    let points =
        whole.checkpoint_writes[..3].iter().flat_map(|base| base.start.saturating_sub(1)..base.end + 2);
    let mut refused_between = 0;
    for fails_after in points {
        for torn in [0, 70, usize::MAX] {
            let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
            disk.fail_after(fails_after);
            refused_between += usize::from(run_solo_replica(&disk, &mut seen, 0..24).is_err());
            disk.crash(UnsyncedDataLoss::Prefix(torn));
            let newest = seen.chain.last_key_value().map_or(Height::ZERO, |(height, _)| *height);
            let replica = run_solo_replica(&disk, &mut seen, 24..30)
                .unwrap_or_else(|_| panic!("after {fails_after} operations, {torn} kept"));
            assert!(replica.height >= newest.next(), "after {fails_after} operations");
            assert!(replica.history.retention_stats().bases <= 2);
            drop(replica);
            disk.crash(UnsyncedDataLoss::Prefix(0));
            let again = SoloReplica::open(&disk, &mut seen);
            assert!(again.is_ok(), "after {fails_after} operations: {:?}", again.err());
        }
    }
    assert!(refused_between > 100, "too few runs hit the injected disk failure: {refused_between}");
}

#[test]
fn a_reference_to_a_removed_block_is_rejected_unless_a_checkpoint_record_follows() {
    for (later_commands, opens) in [(0, false), (CHECKPOINT_INTERVAL, true)] {
        let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
        let mut replica = run_solo_replica(&disk, &mut seen, 0..24).expect("the disk works");
        replica.history.keep_above = Some(Height::ZERO);
        let certificate = crate::QuorumCertificate::genesis(&config().committee);
        let record = ConsensusRecord::Committed {
            height: Height::new(1),
            block: seen.chain[&Height::new(1)],
            certificate,
        };
        replica.history.append(&record).expect("the disk works");
        (24..24 + later_commands)
            .try_for_each(|number| replica.submit(number, &mut seen))
            .expect("the disk works");
        replica.history.sync().expect("the disk works");
        let height = replica.height;
        drop(replica);
        disk.crash(UnsyncedDataLoss::Prefix(0));
        match SoloReplica::open(&disk, &mut seen) {
            Ok(again) => assert!(opens && again.height == height),
            Err(error) => assert!(!opens && error.to_string().contains("does not contain it"), "{error}"),
        }
    }
}

#[test]
fn retained_data_does_not_grow_with_the_number_of_blocks() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..40).expect("the disk works");
    let early = replica.history.retention_stats();
    for number in 40..400 {
        replica.submit(number, &mut seen).expect("the disk works");
    }
    let HistoryStats { blocks, bases, held: _, notes, segments } = replica.history.retention_stats();
    let interval = usize::try_from(CHECKPOINT_INTERVAL).expect("small");
    assert!(blocks <= 3 * interval && bases == 2, "{blocks} blocks, {bases} checkpoint records");
    assert!(notes <= APP_RECORDS_PER_CHECKPOINT + 2 * interval, "{notes} notes");
    // The state itself grows, so its chunks need a few more segments.
    assert!(segments <= early.segments + 400 * 8 * 8 / 2_000 * 2, "{segments} after {}", early.segments);
    drop(replica);
    let mut replica = SoloReplica::open(&disk, &mut seen).expect("the journal is intact");
    let (_, _, recovered) = {
        replica.sync().expect("the disk works");
        drop(replica);
        ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).expect("the journal is intact")
    };
    assert!(recovered.blocks.len() <= 2 * interval, "{} blocks are read back", recovered.blocks.len());
}

#[test]
fn blocks_that_the_application_needs_are_retained_up_to_the_limit() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..1).expect("the disk works");
    replica.history.retain_blocks_above(Height::new(5));
    let readable = |replica: &SoloReplica, above| match replica.history.read_blocks_above(Height::new(above))
    {
        Ok(blocks) => Ok(blocks.first().map(|block| block.height().number())),
        Err(ArchiveError::Pruned { through }) => Err(through.number()),
        Err(error) => panic!("{error}"),
    };
    for number in 1..=16 {
        replica.submit(number, &mut seen).expect("the disk works");
    }
    assert_eq!(readable(&replica, 5), Ok(Some(6)), "the application still needs block 6");
    assert_eq!(
        readable(&replica, 0),
        Err(CHECKPOINT_INTERVAL),
        "the first blocks are not needed and were pruned"
    );
    let past = 17 + CHECKPOINT_INTERVAL * (MAX_KEPT_CHECKPOINTS as u64 + 2);
    for number in 17..past {
        replica.submit(number, &mut seen).expect("the disk works");
        assert!(replica.history.retention_stats().bases <= MAX_KEPT_CHECKPOINTS);
    }
    assert!(readable(&replica, 5).is_err(), "needed blocks are pruned once the limit is exceeded");
    assert_eq!(replica.history.retention_stats().bases, MAX_KEPT_CHECKPOINTS);
    for number in past..past + 10 {
        replica.history.retain_blocks_above(replica.height);
        replica.submit(number, &mut seen).expect("the disk works");
    }
    assert_eq!(replica.history.retention_stats().bases, 2, "applied blocks are pruned");
}

#[test]
fn a_request_for_pruned_blocks_is_answered_with_a_checkpoint() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let replica = run_solo_replica(&disk, &mut seen, 0..30).expect("the disk works");
    let newest = *seen.states.keys().next_back().expect("a checkpoint");
    let older = Height::new(newest.number() - CHECKPOINT_INTERVAL);
    let request = |above: Height| BlockRequest { target: Digest::ZERO, target_height: replica.height, above };
    let Ok(PeerAnswer::Gone(gone)) = replica.history.answer_block_request(&request(Height::ZERO)) else {
        panic!("the first blocks should have been pruned")
    };
    assert_eq!(gone.checkpoint.height(), newest);
    assert_eq!(gone.asked, CatchUpRequest::Blocks(request(Height::ZERO)));
    assert!(matches!(replica.history.answer_block_request(&request(older)), Ok(PeerAnswer::Blocks(_))));
    for (asked, given) in [(newest, newest), (replica.height, newest), (older, older), (Height::ZERO, older)]
    {
        let base = replica
            .history
            .checkpoint_record_for(asked)
            .expect("the disk works")
            .expect("a checkpoint record exists");
        assert_eq!(base.checkpoint.height(), given, "asked for {asked}");
        assert_eq!(base.snapshot.id(), seen.states[&given]);
    }
}

#[test]
fn reloading_a_checkpoint_returns_its_state_and_discards_staged_snapshots() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..20).expect("the disk works");
    let (height, state) = seen
        .states
        .last_key_value()
        .map(|(height, state)| (*height, *state))
        .expect("a checkpoint was taken");
    // Stage a later checkpoint that has no certificate yet.
    let above = Height::new(height.number() + CHECKPOINT_INTERVAL);
    let named = StateSnapshot::from_bytes(b"named before").expect("small");
    replica.history.stage_snapshot(above, named, Vec::new());
    assert_eq!(
        replica.history.reload(above).expect("the disk works"),
        None,
        "there is no checkpoint record at that height"
    );
    assert_eq!(replica.history.pending_snapshots.len(), 1);
    let again = replica.history.reload(height).expect("the disk works").expect("a checkpoint record exists");
    assert_eq!((again.id(), replica.history.pending_snapshots.len()), (state, 0));
}

#[test]
fn a_checkpoint_record_is_only_written_for_the_certified_state() {
    let (base, restated) = checkpoint_from_peer();
    let disk = MemoryDisk::default();
    let (mut history, ..) =
        ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).expect("a new journal");
    let height = base.checkpoint.height();
    history.stage_snapshot(height, StateSnapshot::from_bytes(b"another").expect("small"), Vec::new());
    assert!(!history.write_stable_checkpoint(base.checkpoint.clone(), &restated).expect("the disk works"));
    history.stage_snapshot(height, base.snapshot.clone(), Vec::new());
    assert!(history.write_stable_checkpoint(base.checkpoint, &restated).expect("the disk works"));
}

#[test]
fn a_snapshot_is_retained_up_to_a_limit_while_a_peer_downloads_it() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..20).expect("the disk works");
    let taken = replica
        .history
        .checkpoint_record_for(Height::ZERO)
        .expect("the disk works")
        .expect("a checkpoint record exists");
    let (height, root) = (taken.checkpoint.height(), taken.checkpoint.checkpoint().state.root());
    let ask = |replica: &mut SoloReplica| {
        replica
            .history
            .answer_chunk_request(&ChunkRequest { height, root, first: 0 })
            .expect("the disk works")
    };
    let mut number = 20;
    let mut next_checkpoint = |replica: &mut SoloReplica| {
        let checkpoints = seen.states.len();
        while seen.states.len() == checkpoints {
            replica.submit(number, &mut seen).expect("the disk works");
            number += 1;
        }
        replica.history.retention_stats()
    };
    for held in 1..=MAX_CHECKPOINTS_DURING_TRANSFER - 2 {
        assert!(matches!(ask(&mut replica), PeerAnswer::Chunks(_)), "{held} checkpoints later");
        let kept = next_checkpoint(&mut replica);
        assert_eq!((kept.bases, kept.held), (2 + held, held));
    }
    assert!(matches!(ask(&mut replica), PeerAnswer::Chunks(_)));
    let kept = next_checkpoint(&mut replica);
    assert_eq!(
        (kept.bases, kept.held),
        (2, 0),
        "the snapshot is pruned at the limit, along with the later ones that no peer requested"
    );
    let PeerAnswer::Gone(gone) = ask(&mut replica) else { panic!("the snapshot should have been pruned") };
    assert_eq!(gone.asked, CatchUpRequest::Chunks(ChunkRequest { height, root, first: 0 }));
    assert!(gone.checkpoint.height() > height);
    next_checkpoint(&mut replica);
    assert_eq!(
        replica.history.retention_stats().bases,
        2,
        "a snapshot that no peer downloads is pruned immediately"
    );
}

#[test]
fn a_journal_without_its_first_segments_needs_a_complete_checkpoint_record() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    drop(run_solo_replica(&disk, &mut seen, 0..30).expect("the disk works"));
    let names = disk.segments();
    let mut is_whole = true;
    for name in &names[..names.len() - 1] {
        disk.delete(name);
        match SoloReplica::open(&disk.copy(), &mut seen) {
            Ok(_) => {
                assert!(is_whole, "the journal opened although its newest checkpoint record is incomplete");
            }
            Err(HistoryOpenError::NoBeginning) => is_whole = false,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(!is_whole, "the newest checkpoint record spans several segments");
    let disk = MemoryDisk::default();
    let (mut history, ..) =
        ConsensusHistory::open(disk.clone(), journal(300), config()).expect("a new journal");
    for height in 1..20 {
        history.append_application_record(&application_record(height)).expect("the disk works");
    }
    drop(history);
    disk.delete(&disk.segments()[0]);
    let opened = ConsensusHistory::open(disk, journal(300), config());
    assert!(matches!(opened, Err(HistoryOpenError::NoBeginning)));
}

#[test]
fn a_replica_keeps_running_if_segment_removal_fails_and_retries_later() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    disk.set_removals_fail(true);
    let mut replica = run_solo_replica(&disk, &mut seen, 0..30).expect("the disk works except for removals");
    let (times, error) = replica.history.failed_removals().expect("there was something to remove");
    assert!(*times > 3, "each checkpoint should retry the removal: {times}");
    assert!(error.to_string().contains("0000000000000001.journal"), "{error}");
    let kept = replica.history.retention_stats();
    assert_eq!(kept.bases, 2);
    disk.set_removals_fail(false);
    for number in 30..40 {
        replica.submit(number, &mut seen).expect("the disk works");
    }
    assert!(
        replica.history.retention_stats().segments < kept.segments,
        "{:?} after {kept:?}",
        replica.history.retention_stats()
    );
    assert!(!disk.file_names().contains(&"0000000000000001.journal".to_owned()));
    drop(replica);
    assert!(SoloReplica::open(&disk, &mut seen).is_ok());
}

/// Returns a checkpoint record from another replica, and the consensus state of a replica that has signed
/// nothing.
fn checkpoint_from_peer() -> (CheckpointRecord, SavedConsensusState) {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let replica = run_solo_replica(&disk, &mut seen, 0..30).expect("the disk works");
    let base = replica
        .history
        .checkpoint_record_for(replica.height)
        .expect("the disk works")
        .expect("a checkpoint record exists");
    let safety = HotStuffSafety {
        vote: None,
        timeout: None,
        proposal: None,
        proposed: View::ZERO,
        checkpoints: Vec::new(),
        high_qc: base.checkpoint.qc.clone(),
        high_tc: None,
        forgotten: None,
    };
    (
        base,
        SavedConsensusState {
            safety: ProtocolSafetyState::HotStuff(Box::new(safety)),
            uncommitted: Vec::new(),
        },
    )
}

#[test]
fn installing_a_peer_snapshot_is_atomic_under_crashes_and_keeps_application_records() {
    let (base, restated) = checkpoint_from_peer();
    let height = base.checkpoint.height();
    let (mut before, mut after) = (0, 0);
    for fails_after in 0..80 {
        for torn in [0, 50, usize::MAX] {
            let disk = MemoryDisk::default();
            let (mut history, ..) = ConsensusHistory::open(disk.clone(), journal(SEGMENT_BYTES), config())
                .expect("a new journal");
            for height in 1..=3 {
                history.append_application_record(&application_record(height)).expect("the disk works");
            }
            history.sync().expect("the disk works");
            disk.fail_after(fails_after);
            let installed = history.install(base.checkpoint.clone(), &base.snapshot, &restated);
            drop(history);
            disk.crash(UnsyncedDataLoss::Prefix(torn));
            let (history, core, recovered) = ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config())
                .unwrap_or_else(|error| panic!("after {fails_after} operations: {error}"));
            assert_eq!(recovered.notes, (1..=3).map(application_record).collect::<Vec<_>>());
            match recovered.base {
                Some(found) => {
                    after += 1;
                    assert_eq!((&found, core.committed_height()), (&base, height));
                    assert_eq!(core.high_qc().get(), &base.checkpoint.qc);
                    assert!(matches!(
                        history.read_blocks_above(Height::ZERO),
                        Err(ArchiveError::Pruned { .. })
                    ));
                }
                None => {
                    before += 1;
                    assert!(installed.is_err(), "after {fails_after} operations");
                    assert_eq!(core.committed_height(), Height::ZERO);
                }
            }
        }
    }
    assert!(before > 20 && after > 20, "{before} {after}");
}

#[test]
fn a_checkpoint_record_never_lowers_the_signed_view_and_later_records_override_it() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..10).expect("the disk works");
    let (signed, locked) = (replica.core.signed_view(), replica.core.high_qc().get().view);
    let (base, restated) = checkpoint_from_peer();
    assert!(base.checkpoint.height() > replica.height);
    replica.history.install(base.checkpoint.clone(), &base.snapshot, &restated).expect("the disk works");
    drop(replica);
    let (mut history, core, _) = ConsensusHistory::open(disk.clone(), journal(SEGMENT_BYTES), config())
        .expect("the journal is intact");
    assert_eq!(
        core.signed_view(),
        signed,
        "a checkpoint record without a vote must not lower the signed view"
    );
    assert!(core.high_qc().get().view >= locked.max(base.checkpoint.qc.view));
    let later = View::new(1_000_000);
    history.append(&ConsensusRecord::Forgotten(later)).expect("the disk works");
    history.sync().expect("the disk works");
    drop(history);
    let (_, core, _) =
        ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).expect("the journal is intact");
    assert_eq!(core.lost_journal_view(), Some(later), "the forgotten view survives a restart");
}

/// A `Forgotten` record marks a view in which a signed message is missing from the journal. It is pruned with
/// the old segments, so the checkpoint record must preserve it.
#[test]
fn a_checkpoint_record_remembers_that_a_signed_message_was_lost() {
    let disk = MemoryDisk::default();
    let (mut history, ..) =
        ConsensusHistory::open(disk.clone(), journal(SEGMENT_BYTES), config()).expect("a new journal");
    let (base, mut restated) = checkpoint_from_peer();
    let ProtocolSafetyState::HotStuff(safety) = &mut restated.safety else {
        panic!("expected HotStuff safety state")
    };
    safety.forgotten = Some(View::new(7));
    history.install(base.checkpoint, &base.snapshot, &restated).expect("the disk works");
    drop(history);
    let (_, core, _) =
        ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).expect("the journal is intact");
    assert_eq!(core.lost_journal_view(), Some(View::new(7)));
}

#[test]
fn replay_starts_from_an_installed_checkpoint_if_blocks_below_it_are_missing() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..10).expect("the disk works");
    let (base, restated) = checkpoint_from_peer();
    replica.history.install(base.checkpoint.clone(), &base.snapshot, &restated).expect("the disk works");
    let height = base.checkpoint.height();
    let follow = |history: &ConsensusHistory<MemoryDisk>| {
        for stored in [Height::ZERO, Height::new(5), replica.height, height] {
            let begun = history
                .checkpoint_record_for(stored)
                .expect("the disk works")
                .expect("a checkpoint is needed because the first blocks are below the gap");
            assert_eq!(begun.checkpoint.height(), height, "stored {stored}");
            assert!(history.read_blocks_above(height).is_ok());
        }
    };
    follow(&replica.history);
    drop(replica.history);
    let (history, ..) =
        ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).expect("the journal is intact");
    follow(&history);
}

#[test]
fn an_application_record_written_after_two_snapshots_is_kept_with_either_checkpoint() {
    let (given, restated) = checkpoint_from_peer();
    for second_follows in [false, true] {
        let disk = MemoryDisk::default();
        let (mut history, ..) =
            ConsensusHistory::open(disk.clone(), journal(SEGMENT_BYTES), config()).expect("a new journal");
        history.install(given.checkpoint.clone(), &given.snapshot, &restated).expect("the disk works");
        let (first, second) = (given.checkpoint.height(), given.checkpoint.height().next());
        history.append_application_record(&application_record(1)).expect("the disk works");
        history.stage_snapshot(
            first,
            given.snapshot.clone(),
            vec![application_record(0), application_record(1)],
        );
        history.append_application_record(&application_record(2)).expect("the disk works");
        history.stage_snapshot(second, given.snapshot.clone(), vec![application_record(2)]);
        history.append_application_record(&application_record(3)).expect("the disk works");
        assert_eq!(history.write_stable_checkpoint(given.checkpoint.clone(), &restated), Ok(true));
        history.append_application_record(&application_record(4)).expect("the disk works");
        let mut expected: Vec<_> = (0..=4).map(application_record).collect();
        if second_follows {
            // Do what `stable` does when a certificate for that height arrives.
            let named = history.pending_snapshots.pop_front().expect("the second snapshot is still staged");
            assert_eq!(
                history.write_checkpoint_record(given.checkpoint.clone(), &named, &restated),
                Ok(true)
            );
            expected.drain(..2);
        }
        drop(history);
        let (_, _, recovered) =
            ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).expect("the journal is intact");
        assert_eq!(recovered.notes, expected);
    }
}

#[test]
fn an_entry_of_an_unknown_kind_is_an_error() {
    let (disk, mut seen) = (MemoryDisk::default(), ObservedHistory::default());
    let mut replica = run_solo_replica(&disk, &mut seen, 0..3).expect("the disk works");
    replica.history.journal.append(9, b"what a later program signs").expect("the disk works");
    replica.history.sync().expect("the disk works");
    drop(replica);
    let refused = ConsensusHistory::open(disk, journal(SEGMENT_BYTES), config()).err();
    assert!(matches!(refused, Some(HistoryOpenError::UnknownEntry)), "{refused:?}");
}
