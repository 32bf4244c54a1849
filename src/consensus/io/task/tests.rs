//! Tests that drive the consensus task of a single-replica committee step by step.

use std::{path::Path, sync::Arc};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};

use super::{
    ConsensusEvent, ConsensusRequest, ConsensusTask, OpenedConsensus, PeerPayload,
    backlog::QueuedBlockTotals, decode_batch, is_priority_frame, open,
};
use crate::transport::{BUFFER_BYTES, LinkInbox, LinksConfig, PastEpochs, PeerLinks};
use quorate_consensus::{
    Command, CommandClass, Config, ConsensusHistory, Core, Message, ProtocolSafetyState, SavedConsensusState,
    StableCheckpoint, StateSnapshot, ViewTimeouts,
    certify::{Endorsement, EndorsementSubject, SubjectKind},
    journal::{JournalConfig, JournalIdentity},
    limits::{MAX_GOSSIP_COMMANDS, MAX_PENDING_COMMANDS, MAX_WAITING_BLOCKS, MAX_WAITING_BYTES},
};
use quorate_disk::{Disk, FileDisk, SALT_BYTES, Salt, testing::MemoryDisk};
use quorate_types::{Committee, Digest, Epoch, Height, ReplicaIndex, SecretKey, UnixMillis};

const CHECKPOINT_INTERVAL: u64 = 4;

const LOCAL_REPLICA: ReplicaIndex = ReplicaIndex::new(0);

fn config() -> Config {
    let key = SecretKey::from_seed(&[1; 32]);
    let committee = Committee::new(Digest::of(b"task"), Epoch::new(1), vec![key.public()]).expect("one key");
    Config {
        committee: Arc::new(committee),
        me: LOCAL_REPLICA,
        key,
        times: ViewTimeouts::default(),
        checkpoint_interval: CHECKPOINT_INTERVAL,
    }
}

async fn open_consensus_task(directory: &Path) -> (ConsensusTask<FileDisk>, PeerLinks, LinkInbox) {
    let opened = open(config(), directory, Salt::new([7; SALT_BYTES])).expect("the directory is empty");
    let (OpenedConsensus { core, history, .. }, _) = opened;
    task_from_parts(core, history).await
}

async fn task_from_parts<D: Disk>(
    core: Core,
    history: ConsensusHistory<D>,
) -> (ConsensusTask<D>, PeerLinks, LinkInbox) {
    let Config { committee, key, .. } = config();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let peers = vec![listener.local_addr().expect("it is bound").to_string()];
    let links = LinksConfig {
        past: PastEpochs::default(),
        committee: (*committee).clone(),
        me: LOCAL_REPLICA,
        secret: key,
        listener,
        peers,
        now: || UnixMillis::ZERO,
    };
    let (links, inbox) = PeerLinks::start(links).expect("the configuration is valid");
    let opened = OpenedConsensus {
        core,
        history,
        one_honest: 1,
        me: LOCAL_REPLICA,
        peers: Vec::new(),
        keeps_formats_1: false,
    };
    // The event receiver is dropped, so events stay in the backlog.
    let task = ConsensusTask::new(opened, links.sender(), mpsc::channel(1).0);
    (task, links, inbox)
}

impl<D: Disk> ConsensusTask<D> {
    /// Commits `commands` commands, one per block, and returns the events for the application.
    fn commit_commands(&mut self, commands: u64) -> Vec<String> {
        for number in 0..commands {
            let head = (self.core.committed_height().number(), number);
            let command = Command::new(borsh::to_vec(&head).expect("in memory"), Vec::new()).expect("small");
            self.submit(CommandClass::Own, command).expect("the mempool has capacity");
            self.flush_outputs().expect("the disk works");
        }
        self.drain_events()
    }

    fn report_snapshot(&mut self, height: Height, state: &[u8], installed: Height) -> Vec<String> {
        let snapshot = StateSnapshot::from_bytes(state).expect("small");
        let request =
            ConsensusRequest::Checkpoint { height, snapshot, notes: Vec::new(), installed, ends: None };
        self.serve_request(request).expect("the disk works");
        self.flush_outputs().expect("the disk works");
        self.drain_events()
    }

    fn drain_events(&mut self) -> Vec<String> {
        let events: Vec<_> = std::iter::from_fn(|| self.backlog.pop()).collect();
        let reported = events.into_iter().map(|event| match event {
            ConsensusEvent::Committed(committed) => format!("committed {}", committed.block.height()),
            ConsensusEvent::Stable(stable) => format!("stable {}", stable.height()),
            ConsensusEvent::Installed { checkpoint, snapshot } => {
                assert_eq!(snapshot.id(), checkpoint.checkpoint().state);
                format!("installed {}", checkpoint.height())
            }
            other @ (ConsensusEvent::Diverged { .. }
            | ConsensusEvent::Endorsement { .. }
            | ConsensusEvent::PeerConnected(_)
            | ConsensusEvent::Evidence(_)) => panic!("unexpected event {other:?}"),
        });
        reported.collect()
    }

    fn latest_stable_checkpoint(&self) -> StableCheckpoint {
        self.core.stable_checkpoint().cloned().expect("a checkpoint is stable")
    }
}

/// Returns an empty `SavedConsensusState`. Its contents do not matter, because the checkpoint record is
/// already written.
fn empty_saved_state<D>(task: &ConsensusTask<D>) -> SavedConsensusState {
    let safety = quorate_consensus::testing::empty_safety(task.core.high_qc().get().clone());
    SavedConsensusState { safety: ProtocolSafetyState::HotStuff(Box::new(safety)), uncommitted: Vec::new() }
}

#[tokio::test]
async fn a_reload_redelivers_the_checkpoint_snapshot_and_the_blocks_above_it() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = open_consensus_task(directory.path()).await;
    task.commit_commands(CHECKPOINT_INTERVAL + 1);
    let height = Height::new(CHECKPOINT_INTERVAL);
    assert_eq!(task.report_snapshot(height, b"state", Height::ZERO), [format!("stable {height}")]);
    task.commit_commands(2);
    let (checkpoint, restated) = (task.latest_stable_checkpoint(), empty_saved_state(&task));
    task.handle_stable_checkpoint(checkpoint, &restated, true).expect("the disk works");
    task.flush_outputs().expect("the disk works");
    let newest = task.core.committed_height().number();
    let above = (CHECKPOINT_INTERVAL + 1..=newest).map(|height| format!("committed {height}"));
    let expected = [format!("stable {height}"), format!("installed {height}")].into_iter().chain(above);
    assert_eq!(task.drain_events(), expected.collect::<Vec<_>>());
    assert_eq!(task.core.installed_height(), height);

    // Before it processes the reload, the application reports one more snapshot, of its old state.
    let next = Height::new(2 * CHECKPOINT_INTERVAL);
    while task.core.committed_height() < next {
        task.commit_commands(1);
    }
    assert_eq!(task.report_snapshot(next, b"stale", Height::ZERO), [""; 0]);
    assert_eq!(task.latest_stable_checkpoint().height(), height, "the stale snapshot was not signed");
    assert_eq!(task.report_snapshot(next, b"right", height), [format!("stable {next}")]);
    let stable = task.latest_stable_checkpoint();
    assert_eq!(stable.checkpoint().state, StateSnapshot::from_bytes(b"right").expect("small").id());
    let base = task
        .history
        .checkpoint_record_for(next)
        .expect("the disk works")
        .expect("a checkpoint record exists");
    assert_eq!((base.checkpoint, base.snapshot.to_bytes()), (stable, b"right".to_vec()));
}

#[tokio::test]
async fn no_output_is_released_if_the_journal_sync_fails() {
    let disk = MemoryDisk::default();
    let (history, core, _) =
        ConsensusHistory::open(disk.clone(), journal_config(1 << 20), config()).expect("an empty disk");
    let (mut task, _links, _inbox) = task_from_parts(core, history).await;
    let command = Command::new(b"one".to_vec(), Vec::new()).expect("small");
    task.submit(CommandClass::Own, command).expect("the mempool has capacity");
    task.collect_outputs().expect("the append succeeds");
    disk.fail_after(0);
    assert!(task.flush_outputs().is_err(), "syncing the vote fails");
    assert!(task.backlog.is_empty(), "no event that depends on the vote is released");
}

#[tokio::test]
async fn durability_is_signalled_only_after_the_application_records_are_synced() {
    let disk = MemoryDisk::default();
    let (history, core, _) =
        ConsensusHistory::open(disk.clone(), journal_config(1 << 20), config()).expect("an empty disk");
    let (mut task, _links, _inbox) = task_from_parts(core, history).await;
    let (reported, mut durable) = oneshot::channel();
    let notes = vec![b"a seal".to_vec()];
    let request =
        ConsensusRequest::Endorse { notes, then: Vec::new(), submit: Vec::new(), durable: Some(reported) };
    task.serve_request(request).expect("the append succeeds");
    disk.fail_after(0);
    assert!(task.flush_outputs().is_err(), "syncing the note fails");
    assert!(durable.try_recv().is_err(), "the note is not reported as durable");
}

/// Tests rule CONS-R3.
#[tokio::test]
async fn signing_stops_only_when_f_plus_one_peers_report_a_duplicate_key() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = open_consensus_task(directory.path()).await;
    task.one_honest = 2;
    let [one, other] = [1, 2].map(ReplicaIndex::new);
    task.handle_key_in_use_reports(vec![one]);
    assert_eq!((task.commit_commands(1).len(), task.status.key_in_use.len()), (1, 0));
    task.handle_key_in_use_reports(vec![one, other]);
    assert_eq!((task.commit_commands(1).len(), task.status.key_in_use.len()), (0, 2));
}

/// Tests rule CONS-L1.
#[tokio::test]
async fn reading_from_peers_pauses_while_the_backlog_is_at_its_block_or_byte_limit() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = open_consensus_task(directory.path()).await;
    let large =
        |number: u8| Command::new(vec![number], vec![number; MAX_WAITING_BYTES / 12]).expect("allowed");
    for (bytes, most) in [(false, MAX_WAITING_BLOCKS), (true, 13)] {
        let mut ordered = 0;
        while !task.is_application_behind() {
            let command = if bytes {
                large(ordered)
            } else {
                Command::new(vec![ordered; 2], Vec::new()).expect("small")
            };
            task.submit(CommandClass::Own, command).expect("the mempool has capacity");
            task.flush_outputs().expect("the disk works");
            ordered += 1;
            assert!(usize::from(ordered) <= most, "{:?}", task.backlog.queued_block_totals());
        }
        assert!(ordered > 5);
        task.backlog.pop().expect("a block is queued");
        while task.backlog.pop().is_some() {}
        assert_eq!(
            (task.is_application_behind(), task.backlog.queued_block_totals()),
            (false, QueuedBlockTotals::default())
        );
    }
}

#[test]
fn only_endorsements_overtake_other_frames() {
    let subject = EndorsementSubject { kind: SubjectKind::Plan, number: 1, of: "pool".to_owned() };
    let (key, me) = (config().key, ReplicaIndex::new(0));
    let endorsement = Endorsement::sign(subject, "text/plain", b"a plan", &config().committee, (me, &key));
    for (frame, expected) in [
        (PeerPayload::Endorsement(endorsement), true),
        (PeerPayload::Consensus(Message::Commands(Vec::new())), false),
        (PeerPayload::Consensus(Message::Committed(Vec::new())), false),
    ] {
        assert_eq!(is_priority_frame(&borsh::to_vec(&frame).expect("in memory")), expected, "{frame:?}");
    }
}

#[test]
fn only_valid_batches_are_decoded_on_arrival_regardless_of_size() {
    let read =
        |message| decode_batch(&borsh::to_vec(&PeerPayload::Consensus(message)).expect("in memory").into());
    for bytes in [0, 2 * BUFFER_BYTES] {
        let commands = vec![Command::new([1], vec![2; bytes]).expect("small")];
        assert_eq!(read(Message::Commands(commands.clone())), Some(commands));
    }
    assert_eq!(read(Message::Committed(Vec::new())), None);
    let too_many = vec![Command::new([], []).expect("small"); MAX_GOSSIP_COMMANDS + 1];
    assert_eq!(read(Message::Commands(too_many)), None);
}

#[tokio::test]
async fn own_commands_that_do_not_fit_in_the_mempool_are_kept_for_retry() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = open_consensus_task(directory.path()).await;
    let parts: Vec<_> = (0..MAX_PENDING_COMMANDS + 2).map(|number| (number.to_le_bytes(), [])).collect();
    task.serve_request(ConsensusRequest::SubmitAll(Command::new_batch(&parts).expect("small")))
        .expect("nothing is written");
    assert_eq!((task.core.pending_commands(), task.status.without_room), (MAX_PENDING_COMMANDS, 2));
    task.flush_outputs().expect("the disk works");
    assert_eq!(task.core.pending_commands(), 0);
    let mut outside = Vec::new();
    task.overflow.retry(|command| {
        outside.push(command.head().to_vec());
        true
    });
    assert_eq!(outside, [0, 1].map(|more| (MAX_PENDING_COMMANDS + more).to_le_bytes()));
}

#[tokio::test]
async fn outputs_before_a_record_wait_for_a_sync_only_if_an_earlier_record_is_unsynced() {
    for (notes, leaves) in [(Vec::new(), true), (vec![b"a seal".to_vec()], false)] {
        let disk = MemoryDisk::default();
        let (history, core, _) =
            ConsensusHistory::open(disk, journal_config(1 << 20), config()).expect("an empty disk");
        let (mut task, _links, _inbox) = task_from_parts(core, history).await;
        let (reported, mut durable) = oneshot::channel();
        let submit = vec![Command::new(b"one".to_vec(), Vec::new()).expect("small")];
        let request = ConsensusRequest::Endorse { notes, then: Vec::new(), submit, durable: Some(reported) };
        task.serve_request(request).expect("the disk works");
        task.collect_outputs().expect("the disk works");
        assert_eq!((durable.try_recv().is_ok(), task.status.syncs), (leaves, 0));
        assert!(task.backlog.is_empty(), "the commit event waits until the vote is synced");
    }
}

fn journal_config(segment_bytes: u64) -> JournalConfig {
    let identity = JournalIdentity { cluster: Digest::of(b"cluster"), key: Digest::of(b"key") };
    JournalConfig { identity, salt: Salt::new([7; SALT_BYTES]), segment_bytes }
}
