//! Tests that drive the consensus task of a single-replica committee step by step.

use std::{path::Path, sync::Arc};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};

use super::{
    ConsensusRequest, Core, Event, Frame, History, Opened, Task, backlog::Waiting, batch_in, open, passes,
};
use crate::transport::{BUFFER_BYTES, Inbox, Links, LinksConfig, Past};
use quorate_consensus::{
    Command, Config, Message, Restated, RestatedSafety, Share, Snapshot, StableCheckpoint, ViewTimes,
    certify::{Endorsement, Subject, SubjectKind},
    journal::{Identity, JournalConfig},
    limits::{MAX_GOSSIP_COMMANDS, MAX_PENDING_COMMANDS, MAX_WAITING_BLOCKS, MAX_WAITING_BYTES},
};
use quorate_disk::{Disk, FileDisk, SALT_BYTES, Salt, testing::MemoryDisk};
use quorate_types::{Committee, Digest, Epoch, Height, ReplicaIndex, SecretKey, UnixMillis};

const INTERVAL: u64 = 4;

const ME: ReplicaIndex = ReplicaIndex::new(0);

fn config() -> Config {
    let key = SecretKey::from_seed(&[1; 32]);
    let committee = Committee::new(Digest::of(b"task"), Epoch::new(1), vec![key.public()]).expect("one key");
    Config {
        committee: Arc::new(committee),
        me: ME,
        key,
        times: ViewTimes::default(),
        checkpoint_interval: INTERVAL,
    }
}

async fn task(folder: &Path) -> (Task<FileDisk>, Links, Inbox) {
    let opened = open(config(), folder, Salt::new([7; SALT_BYTES])).expect("the directory is empty");
    let (Opened { core, history, .. }, _) = opened;
    driven(core, history).await
}

async fn driven<D: Disk>(core: Core, history: History<D>) -> (Task<D>, Links, Inbox) {
    let Config { committee, key, .. } = config();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let peers = vec![listener.local_addr().expect("it is bound").to_string()];
    let links = LinksConfig {
        past: Past::default(),
        committee: (*committee).clone(),
        me: ME,
        secret: key,
        listener,
        peers,
        now: || UnixMillis::ZERO,
    };
    let (links, inbox) = Links::start(links).expect("the configuration is valid");
    let opened = Opened { core, history, one_honest: 1, me: ME, peers: Vec::new(), keeps_formats_1: false };
    // The event receiver is dropped, so events stay in the backlog.
    let task = Task::new(opened, links.sender(), mpsc::channel(1).0);
    (task, links, inbox)
}

impl<D: Disk> Task<D> {
    /// Commits `commands` commands, one per block, and returns the events for the application.
    fn order(&mut self, commands: u64) -> Vec<String> {
        for number in 0..commands {
            let head = (self.core.committed_height().number(), number);
            let command = Command::new(borsh::to_vec(&head).expect("in memory"), Vec::new()).expect("small");
            self.submit(Share::Own, command).expect("the mempool has capacity");
            self.carry_out().expect("the disk works");
        }
        self.told()
    }

    fn name(&mut self, height: Height, state: &[u8], installed: Height) -> Vec<String> {
        let snapshot = Snapshot::of(state).expect("small");
        let request =
            ConsensusRequest::Checkpoint { height, snapshot, notes: Vec::new(), installed, ends: None };
        self.serve(request).expect("the disk works");
        self.carry_out().expect("the disk works");
        self.told()
    }

    fn told(&mut self) -> Vec<String> {
        let events: Vec<_> = std::iter::from_fn(|| self.backlog.pop()).collect();
        let told = events.into_iter().map(|event| match event {
            Event::Committed(committed) => format!("committed {}", committed.block.height()),
            Event::Stable(stable) => format!("stable {}", stable.height()),
            Event::Installed { checkpoint, snapshot } => {
                assert_eq!(snapshot.id(), checkpoint.checkpoint().state);
                format!("installed {}", checkpoint.height())
            }
            other @ (Event::Diverged { .. }
            | Event::Endorsement { .. }
            | Event::PeerConnected(_)
            | Event::Evidence(_)) => panic!("unexpected event {other:?}"),
        });
        told.collect()
    }

    fn stable_here(&self) -> StableCheckpoint {
        self.core.stable_checkpoint().cloned().expect("a checkpoint is stable")
    }
}

/// Returns an empty `Restated`. Its contents do not matter, because the checkpoint record is already written.
fn restated<D>(task: &Task<D>) -> Restated {
    let safety = quorate_consensus::testing::empty_safety(task.core.high_qc().get().clone());
    Restated { safety: RestatedSafety::HotStuff(Box::new(safety)), uncommitted: Vec::new() }
}

#[tokio::test]
async fn an_application_that_must_begin_anew_gets_the_state_of_the_base_and_the_blocks_above_it_again() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = task(folder.path()).await;
    task.order(INTERVAL + 1);
    let height = Height::new(INTERVAL);
    assert_eq!(task.name(height, b"state", Height::ZERO), [format!("stable {height}")]);
    task.order(2);
    let (checkpoint, restated) = (task.stable_here(), restated(&task));
    task.stable(checkpoint, &restated, true).expect("the disk works");
    task.carry_out().expect("the disk works");
    let newest = task.core.committed_height().number();
    let above = (INTERVAL + 1..=newest).map(|height| format!("committed {height}"));
    let expected = [format!("stable {height}"), format!("installed {height}")].into_iter().chain(above);
    assert_eq!(task.told(), expected.collect::<Vec<_>>());
    assert_eq!(task.core.installed(), height);

    // Before it processes the reload, the application reports one more snapshot, of its old state.
    let next = Height::new(2 * INTERVAL);
    while task.core.committed_height() < next {
        task.order(1);
    }
    assert_eq!(task.name(next, b"stale", Height::ZERO), [""; 0]);
    assert_eq!(task.stable_here().height(), height, "the stale snapshot was not signed");
    assert_eq!(task.name(next, b"right", height), [format!("stable {next}")]);
    let stable = task.stable_here();
    assert_eq!(stable.checkpoint().state, Snapshot::of(b"right").expect("small").id());
    let base = task.history.base_for(next).expect("the disk works").expect("a checkpoint record exists");
    assert_eq!((base.checkpoint, base.snapshot.to_bytes()), (stable, b"right".to_vec()));
}

#[tokio::test]
async fn nothing_leaves_when_the_disk_does_not_take_what_must_be_durable_before() {
    let disk = MemoryDisk::default();
    let (history, core, _) = History::open(disk.clone(), journal(1 << 20), config()).expect("an empty disk");
    let (mut task, _links, _inbox) = driven(core, history).await;
    let command = Command::new(b"one".to_vec(), Vec::new()).expect("small");
    task.submit(Share::Own, command).expect("the mempool has capacity");
    task.collect().expect("the append succeeds");
    disk.fail_after(0);
    assert!(task.carry_out().is_err(), "syncing the vote fails");
    assert!(task.backlog.is_empty(), "no event that depends on the vote is released");
}

#[tokio::test]
async fn what_may_be_sent_once_notes_are_durable_waits_for_them() {
    let disk = MemoryDisk::default();
    let (history, core, _) = History::open(disk.clone(), journal(1 << 20), config()).expect("an empty disk");
    let (mut task, _links, _inbox) = driven(core, history).await;
    let (told, mut durable) = oneshot::channel();
    let notes = vec![b"a seal".to_vec()];
    let request =
        ConsensusRequest::Endorse { notes, then: Vec::new(), submit: Vec::new(), durable: Some(told) };
    task.serve(request).expect("the append succeeds");
    disk.fail_after(0);
    assert!(task.carry_out().is_err(), "syncing the note fails");
    assert!(durable.try_recv().is_err(), "the note is not reported as durable");
}

/// Tests rule CONS-R3.
#[tokio::test]
async fn the_word_of_fewer_peers_than_include_an_honest_one_silences_nobody() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = task(folder.path()).await;
    task.one_honest = 2;
    let [one, other] = [1, 2].map(ReplicaIndex::new);
    task.hear_of_own_key(vec![one]);
    assert_eq!((task.order(1).len(), task.status.key_in_use.len()), (1, 0));
    task.hear_of_own_key(vec![one, other]);
    assert_eq!((task.order(1).len(), task.status.key_in_use.len()), (0, 2));
}

/// Tests rule CONS-L1.
#[tokio::test]
async fn peers_wait_while_the_application_has_more_than_its_bound_of_blocks_or_bytes_to_take() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = task(folder.path()).await;
    let large =
        |number: u8| Command::new(vec![number], vec![number; MAX_WAITING_BYTES / 12]).expect("allowed");
    for (bytes, most) in [(false, MAX_WAITING_BLOCKS), (true, 13)] {
        let mut ordered = 0;
        while !task.is_behind() {
            let command = if bytes {
                large(ordered)
            } else {
                Command::new(vec![ordered; 2], Vec::new()).expect("small")
            };
            task.submit(Share::Own, command).expect("the mempool has capacity");
            task.carry_out().expect("the disk works");
            ordered += 1;
            assert!(usize::from(ordered) <= most, "{:?}", task.backlog.waiting());
        }
        assert!(ordered > 5);
        task.backlog.pop().expect("a block is queued");
        while task.backlog.pop().is_some() {}
        assert_eq!((task.is_behind(), task.backlog.waiting()), (false, Waiting::default()));
    }
}

#[test]
fn endorsements_pass_the_other_frames_and_nothing_else_does() {
    let subject = Subject { kind: SubjectKind::Plan, number: 1, of: "pool".to_owned() };
    let (key, me) = (config().key, ReplicaIndex::new(0));
    let endorsement = Endorsement::sign(subject, "text/plain", b"a plan", &config().committee, (me, &key));
    for (frame, expected) in [
        (Frame::Endorsement(endorsement), true),
        (Frame::Consensus(Message::Commands(Vec::new())), false),
        (Frame::Consensus(Message::Committed(Vec::new())), false),
    ] {
        assert_eq!(passes(&borsh::to_vec(&frame).expect("in memory")), expected, "{frame:?}");
    }
}

#[test]
fn batches_of_any_size_are_read_where_they_arrive_and_nothing_else_is() {
    let read = |message| batch_in(&borsh::to_vec(&Frame::Consensus(message)).expect("in memory").into());
    for bytes in [0, 2 * BUFFER_BYTES] {
        let commands = vec![Command::new([1], vec![2; bytes]).expect("small")];
        assert_eq!(read(Message::Commands(commands.clone())), Some(commands));
    }
    assert_eq!(read(Message::Committed(Vec::new())), None);
    let too_many = vec![Command::new([], []).expect("small"); MAX_GOSSIP_COMMANDS + 1];
    assert_eq!(read(Message::Commands(too_many)), None);
}

#[tokio::test]
async fn of_many_own_commands_those_without_room_wait_outside() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (mut task, _links, _inbox) = task(folder.path()).await;
    let parts: Vec<_> = (0..MAX_PENDING_COMMANDS + 2).map(|number| (number.to_le_bytes(), [])).collect();
    task.serve(ConsensusRequest::SubmitAll(Command::many(&parts).expect("small")))
        .expect("nothing is written");
    assert_eq!((task.core.pending_commands(), task.status.without_room), (MAX_PENDING_COMMANDS, 2));
    task.carry_out().expect("the disk works");
    assert_eq!(task.core.pending_commands(), 0);
    let mut outside = Vec::new();
    task.overflow.try_again(|command| {
        outside.push(command.head().to_vec());
        true
    });
    assert_eq!(outside, [0, 1].map(|more| (MAX_PENDING_COMMANDS + more).to_le_bytes()));
}

#[tokio::test]
async fn what_came_before_a_record_does_not_wait_for_its_sync_unless_an_earlier_one_does() {
    for (notes, leaves) in [(Vec::new(), true), (vec![b"a seal".to_vec()], false)] {
        let disk = MemoryDisk::default();
        let (history, core, _) = History::open(disk, journal(1 << 20), config()).expect("an empty disk");
        let (mut task, _links, _inbox) = driven(core, history).await;
        let (told, mut durable) = oneshot::channel();
        let submit = vec![Command::new(b"one".to_vec(), Vec::new()).expect("small")];
        let request = ConsensusRequest::Endorse { notes, then: Vec::new(), submit, durable: Some(told) };
        task.serve(request).expect("the disk works");
        task.collect().expect("the disk works");
        assert_eq!((durable.try_recv().is_ok(), task.status.syncs), (leaves, 0));
        assert!(task.backlog.is_empty(), "the commit event waits until the vote is synced");
    }
}

fn journal(segment_bytes: u64) -> JournalConfig {
    let identity = Identity { cluster: Digest::of(b"cluster"), key: Digest::of(b"key") };
    JournalConfig { identity, salt: Salt::new([7; SALT_BYTES]), segment_bytes }
}
