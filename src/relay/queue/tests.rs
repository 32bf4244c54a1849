//! Tests the queue against torn writes, failing disk operations, corruption and a full disk.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
};

use super::{
    DamagedRange, DeliveryOutcome, DequeueLimits, QueueClient, QueueConfig, QueueEntry, QueueOpenError,
    QueueRecovery, QueuedRequest, RelayQueue,
    format::{QueueSegmentHeader, RecordKind, RecordScanner, ReplicaCursor, SEGMENT_HEADER_BYTES, ScanItem},
};
use quorate_disk::{
    Disk, DiskError, Salt,
    testing::{MemoryDisk, UnsyncedDataLoss},
};
use quorate_ingest::form::IngestProtocol;
use quorate_types::{Millis, UnixMillis};

const NOW: UnixMillis = UnixMillis::new(1_000_000);

/// A queue size limit that gives segments of a few bodies.
const SMALL_QUEUE_BYTES: u64 = 16 * 900;

/// A queue size limit that the tests never reach.
const LARGE_QUEUE_BYTES: u64 = 1 << 40;

fn config(bytes: u64) -> QueueConfig {
    QueueConfig {
        replicas: ["r0", "r1"].map(str::to_owned).to_vec(),
        bytes,
        max_age: Millis::from_secs(600),
        salt: Salt::new([7; 16]),
    }
}

fn open(disk: &MemoryDisk, bytes: u64) -> (RelayQueue<MemoryDisk>, QueueRecovery) {
    RelayQueue::open(disk.clone(), config(bytes)).expect("the queue is sound")
}

/// Returns the protocol of the test body with this number.
fn protocol_of_body(number: usize) -> IngestProtocol {
    IngestProtocol::ALL[number % IngestProtocol::ALL.len()]
}

fn test_request(number: usize) -> QueuedRequest {
    let content_encoding = number.is_multiple_of(3).then(|| "gzip".to_owned());
    let body = number.to_string().repeat(number * 37 % 60).into_bytes();
    QueuedRequest {
        speaker: QueueClient::default(),
        protocol: protocol_of_body(number),
        content_type: "application/json".to_owned(),
        content_encoding,
        body,
    }
}

fn dequeue_limits(bodies: usize, bytes: u64) -> DequeueLimits {
    DequeueLimits { bodies, bytes, of: BTreeMap::new() }
}

/// Takes up to `most` pending bodies for a replica.
fn dequeue_up_to<D: Disk>(queue: &mut RelayQueue<D>, sender: usize, most: usize) -> Vec<QueueEntry> {
    queue.dequeue(sender, dequeue_limits(most, u64::MAX), NOW).expect("the disk works")
}

fn into_requests(taken: Vec<QueueEntry>) -> Vec<QueuedRequest> {
    taken.into_iter().map(|taken| taken.kept).collect()
}

fn mark_delivered<D: Disk>(queue: &mut RelayQueue<D>, sender: usize, taken: &[QueueEntry]) {
    for body in taken {
        queue.record_outcome(sender, body.sequence, DeliveryOutcome::Sent);
    }
}

/// Commits the test bodies in `range`, `batch` at a time.
fn commit_test_bodies(queue: &mut RelayQueue<MemoryDisk>, range: Range<usize>, batch: usize) {
    let all: Vec<QueuedRequest> = range.map(test_request).collect();
    for bodies in all.chunks(batch) {
        queue.commit(bodies, NOW).expect("the disk works");
    }
}

#[test]
fn a_body_that_a_replica_refuses_counts_as_lost_for_that_replica_only() {
    let (mut queue, _) = open(&MemoryDisk::default(), LARGE_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..1, 1);
    for (sender, outcome, lost) in [(0, DeliveryOutcome::Refused, 1), (1, DeliveryOutcome::Sent, 0)] {
        let sequence = dequeue_up_to(&mut queue, sender, 1)[0].sequence;
        queue.record_outcome(sender, sequence, outcome);
        assert_eq!(queue.progress(sender).iter().map(|client| client.lost).sum::<u64>(), lost);
    }
}

#[test]
fn each_replica_gets_every_body_in_order_and_delivered_segments_are_removed() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES.min(16 * 1_000));
    commit_test_bodies(&mut queue, 0..40, 3);
    let all: Vec<QueuedRequest> = (0..40).map(test_request).collect();
    assert!(disk.file_names().len() > 5, "{:?}", disk.file_names());
    assert_eq!(queue.status().lanes[0].lag.bodies, 40);

    let mut first = Vec::new();
    while let [taken] = &dequeue_up_to(&mut queue, 0, 1)[..] {
        queue.record_outcome(0, taken.sequence, DeliveryOutcome::Sent);
        first.push(taken.kept.clone());
    }
    assert_eq!(first, all);
    assert!(disk.file_names().len() > 5, "the other replica still needs all segments");
    let second = dequeue_up_to(&mut queue, 1, usize::MAX);
    assert_eq!(into_requests(second.clone()), all);
    assert_eq!(queue.status().lanes[1].lag.bodies, 40, "unsettled bodies count as lag");
    mark_delivered(&mut queue, 1, &second);
    queue.run_maintenance(NOW);
    assert_eq!(disk.file_names().len(), 1);
    let status = queue.status();
    for sender in &status.lanes {
        assert_eq!(
            (sender.sent, sender.lag.bodies, sender.lag.bytes, sender.lag.oldest_at),
            (40, 0, 0, None)
        );
    }
    assert_eq!(status.committed, 40);
}

/// Returns every disk state that a kill could leave between `before` and `after`, one per written byte.
fn crash_states_between(before: &MemoryDisk, after: &MemoryDisk) -> Vec<MemoryDisk> {
    let mut states = vec![before.copy()];
    let written = before.copy();
    for name in after.file_names() {
        let old = if before.file_names().contains(&name) { before.file_contents(&name).len() } else { 0 };
        let new = after.file_contents(&name);
        for end in old..=new.len() {
            let state = written.copy();
            state.overwrite_file(&name, new[..end].to_vec());
            states.push(state);
        }
        written.overwrite_file(&name, new);
    }
    states
}

#[test]
fn acknowledged_bodies_survive_a_kill_at_any_byte() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    for (number, batch) in [(0, 4), (4, 1), (5, 3), (8, 5)] {
        let before = disk.copy();
        commit_test_bodies(&mut queue, number..number + batch, batch);
        for (cut, state) in crash_states_between(&before, &disk).into_iter().enumerate() {
            let (mut again, recovery) = open(&state, SMALL_QUEUE_BYTES);
            assert_eq!((&recovery.damage, recovery.lost_bodies), (&vec![], 0), "cut {cut} of {number}");
            for sender in 0..2 {
                let found = into_requests(dequeue_up_to(&mut again, sender, usize::MAX));
                assert!(found.len() >= number, "cut {cut}: {} of {number}", found.len());
                assert_eq!(
                    found,
                    (0..found.len()).map(test_request).collect::<Vec<_>>(),
                    "cut {cut} of {number}"
                );
            }
            again.commit(&[test_request(99)], NOW).expect("the disk works");
            drop(again);
            let (mut again, recovery) = open(&state, SMALL_QUEUE_BYTES);
            assert_eq!((recovery.torn_bytes, recovery.lost_bodies), (0, 0));
            assert_eq!(
                into_requests(dequeue_up_to(&mut again, 1, usize::MAX)).last(),
                Some(&test_request(99))
            );
        }
    }
}

#[test]
fn a_disk_that_fails_at_any_operation_and_a_crash_lose_nothing_that_was_acknowledged() {
    for fails_after in 0..40 {
        for torn in [
            UnsyncedDataLoss::Prefix(0),
            UnsyncedDataLoss::Prefix(77),
            UnsyncedDataLoss::Zeroed { from: 3, to: 90 },
        ] {
            let disk = MemoryDisk::default();
            let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
            disk.fail_after(fails_after);
            let mut acknowledged = Vec::new();
            let mut refused = 0;
            for number in 0..12 {
                match queue.commit(&[test_request(number)], NOW) {
                    Ok(()) => acknowledged.push(test_request(number)),
                    Err(_) => refused += 1,
                }
                assert_eq!(queue.is_broken(), queue.status().broken.is_some());
                if number % 3 == 2 {
                    queue.run_maintenance(NOW);
                    assert!(!queue.is_broken(), "the queue is writable again");
                }
            }
            assert!(refused <= 3, "a failure ends at the next tick");
            let copy = disk.copy();
            copy.crash(torn);
            let (mut again, recovery) = open(&copy, SMALL_QUEUE_BYTES);
            assert_eq!(recovery.lost_bodies, 0);
            let found = into_requests(dequeue_up_to(&mut again, 0, usize::MAX));
            let kept: Vec<QueuedRequest> =
                found.iter().filter(|body| acknowledged.contains(body)).cloned().collect();
            assert_eq!(kept, acknowledged, "fails after {fails_after}, {torn:?}");
            disk.fail_after(usize::MAX);
            let live = into_requests(dequeue_up_to(&mut queue, 1, usize::MAX));
            assert_eq!(live, acknowledged, "fails after {fails_after}");
        }
    }
}

#[test]
fn a_corrupt_byte_loses_at_most_one_body_and_the_loss_is_counted() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..9, 2);
    let newest = disk.file_names().pop().expect("there are files");
    for name in disk.file_names() {
        let sound = disk.file_contents(&name);
        for at in 0..sound.len() {
            let rotten = disk.copy();
            let mut bytes = sound.clone();
            bytes[at] ^= 0x10;
            rotten.overwrite_file(&name, bytes);
            let (mut again, recovery) = match RelayQueue::open(rotten, config(SMALL_QUEUE_BYTES)) {
                Ok(opened) => opened,
                Err(QueueOpenError::Version { .. }) if (16..20).contains(&at) => continue,
                Err(error) => panic!("byte {at} of {name}: {error}"),
            };
            let found = into_requests(dequeue_up_to(&mut again, 0, usize::MAX));
            assert!(found.len() >= 8, "byte {at} of {name}: {} bodies", found.len());
            let missing = 9 - found.len() as u64;
            let is_torn = recovery.torn_bytes > 0;
            assert!(is_torn || recovery.lost_bodies == missing, "byte {at} of {name}: {recovery:?}");
            assert!(!is_torn || name == newest, "byte {at} of {name}: only the end can be torn");
            assert!(is_torn || !recovery.damage.is_empty(), "byte {at} of {name} was not noticed");
            let dropped = again.status().lanes[0].dropped;
            assert_eq!(dropped.damage, recovery.lost_bodies, "byte {at} of {name}");
        }
    }
}

#[test]
fn damage_after_startup_is_skipped_and_counted_per_replica() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES);
    let large = QueuedRequest { body: vec![b'x'; 400_000], ..test_request(1) };
    queue.commit(&[test_request(1), large, test_request(2), test_request(4)], NOW).expect("the disk works");
    let name = disk.file_names().pop().expect("there is a file");
    let mut bytes = disk.file_contents(&name);
    bytes[200_000] ^= 1;
    disk.overwrite_file(&name, bytes);
    assert_eq!(into_requests(dequeue_up_to(&mut queue, 0, 2)), [test_request(1), test_request(2)]);
    assert_eq!(into_requests(dequeue_up_to(&mut queue, 0, 2)), [test_request(4)]);
    let status = queue.status();
    assert_eq!((status.lanes[0].dropped.damage, status.lanes[1].dropped.damage), (1, 0));
    assert_eq!(status.lanes[0].lag.bodies, 3);
}

/// A file name and an unreadable byte range in it.
type BadRange = (String, Range<u64>);

/// A disk on which reads fail for some byte ranges, or for all data.
#[derive(Clone, Debug, Default)]
struct BadSectorDisk {
    disk: MemoryDisk,
    bad_ranges: Rc<RefCell<Vec<BadRange>>>,
    is_unavailable: Rc<Cell<bool>>,
}

impl Disk for BadSectorDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.create(name)
    }
    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.append(name, bytes)
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.sync(name)
    }
    fn sync_folder(&mut self) -> Result<(), DiskError> {
        self.disk.sync_folder()
    }
    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.disk.len(name)
    }
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        let end = offset + bytes as u64;
        let hits = |(file, scratch): &BadRange| file == name && offset < scratch.end && scratch.start < end;
        if self.is_unavailable.get() || self.bad_ranges.borrow().iter().any(hits) {
            let error = "Input/output error (os error 5)".to_owned();
            return Err(DiskError::Io { name: name.to_owned(), error });
        }
        self.disk.read(name, offset, bytes)
    }
    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.disk.truncate(name, bytes)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }
}

/// Returns a test body of about 1 kB.
fn long_body(number: usize) -> QueuedRequest {
    QueuedRequest {
        speaker: QueueClient::default(),
        protocol: protocol_of_body(number),
        content_type: "application/json".to_owned(),
        content_encoding: None,
        body: vec![b'0'; 1_000 + number],
    }
}

/// Creates a queue with sixty 1 kB bodies in one file. Returns the disk, the queue and the file name.
fn queue_on_bad_sector_disk() -> (BadSectorDisk, RelayQueue<BadSectorDisk>, String) {
    let disk = BadSectorDisk::default();
    let (mut queue, _) = RelayQueue::open(disk.clone(), config(LARGE_QUEUE_BYTES)).expect("it is new");
    let all: Vec<QueuedRequest> = (0..60).map(long_body).collect();
    queue.commit(&all, NOW).expect("the disk works");
    let file = disk.disk.file_names().pop().expect("there is one");
    (disk, queue, file)
}

#[test]
fn an_unreadable_sector_is_reported_and_loses_only_its_bodies() {
    let (disk, mut queue, file) = queue_on_bad_sector_disk();
    disk.bad_ranges.borrow_mut().push((file.clone(), 20_500..20_501));
    let before = dequeue_up_to(&mut queue, 0, usize::MAX);
    assert!((10..25).contains(&before.len()), "{}", before.len());
    let error =
        queue.dequeue(0, dequeue_limits(usize::MAX, u64::MAX), NOW).expect_err("it is tried again first");
    assert!(error.to_string().contains(&file), "{error}");
    let mut given = Vec::new();
    for (sender, mut taken) in [before, Vec::new()].into_iter().enumerate() {
        taken.extend(dequeue_up_to(&mut queue, sender, usize::MAX));
        let lost = 60 - taken.len() as u64;
        assert!((1..=6).contains(&lost), "{lost}");
        assert_eq!(queue.status().lanes[sender].dropped.damage, lost);
        assert_eq!(queue.status().lanes[sender].lag.bodies, taken.len() as u64);
        mark_delivered(&mut queue, sender, &taken);
        given.push(into_requests(taken));
    }
    assert_eq!(given[0], given[1], "the second replica skips the sector without retrying");
    assert_eq!((given[0].first(), given[0].last()), (Some(&long_body(0)), Some(&long_body(59))));
    let status = queue.status();
    assert!(status.read_failures >= 3, "{status:?}");
    assert_eq!(status.unreadable, Some(DamagedRange { file, offset: 20_480, bytes: 4_096 }));
    queue.commit(&[test_request(1)], NOW).expect("the disk works");
    assert_eq!(into_requests(dequeue_up_to(&mut queue, 0, usize::MAX)), [test_request(1)]);
    assert_eq!(queue.status().lanes[0].lag.bodies, 1);
}

#[test]
fn a_disk_that_can_read_nothing_for_a_while_loses_nothing() {
    let (disk, mut queue, _) = queue_on_bad_sector_disk();
    disk.is_unavailable.set(true);
    for _ in 0..10 {
        queue.dequeue(0, dequeue_limits(usize::MAX, u64::MAX), NOW).expect_err("the disk is unavailable");
    }
    assert!(matches!(
        RelayQueue::open(disk.clone(), config(LARGE_QUEUE_BYTES)),
        Err(QueueOpenError::Disk(_))
    ));
    disk.is_unavailable.set(false);
    assert_eq!(dequeue_up_to(&mut queue, 0, usize::MAX).len(), 60);
    let status = queue.status();
    assert_eq!((status.lanes[0].dropped.total(), status.unreadable), (0, None));
}

#[test]
fn an_unreadable_sector_does_not_prevent_startup() {
    // Offset 10 is in the only segment header. Without its salt, no record in the file can be verified.
    for (at, left) in [(10, 0..=0), (20_500, 54..=59), (61_000, 54..=59)] {
        let (disk, queue, file) = queue_on_bad_sector_disk();
        drop(queue);
        disk.bad_ranges.borrow_mut().push((file.clone(), at..at + 1));
        let (mut queue, recovery) = RelayQueue::open(disk.clone(), config(LARGE_QUEUE_BYTES))
            .expect("damage does not prevent startup");
        let tries = (0..3).filter_map(|_| queue.dequeue(0, dequeue_limits(usize::MAX, u64::MAX), NOW).ok());
        let taken: Vec<QueueEntry> = tries.flatten().collect();
        assert!(left.contains(&taken.len()), "{at}: {}", taken.len());
        assert!(recovery.damage.iter().all(|damage| damage.file == file), "{at}: {recovery:?}");
        assert_eq!((recovery.damage.is_empty(), recovery.torn_bytes), (false, 0), "{at}: {recovery:?}");
    }
}

#[test]
fn client_bytes_are_never_mistaken_for_records() {
    let other = MemoryDisk::default();
    let salt = Salt::new([8; 16]);
    let (mut theirs, _) = RelayQueue::open(other.clone(), QueueConfig { salt, ..config(LARGE_QUEUE_BYTES) })
        .expect("it is new");
    commit_test_bodies(&mut theirs, 0..5, 5);
    let forged = other.file_contents(&other.file_names()[0]);

    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES);
    queue
        .commit(&[QueuedRequest { body: forged, ..test_request(0) }, test_request(2)], NOW)
        .expect("the disk works");
    let name = disk.file_names().pop().expect("there is a file");
    let mut bytes = disk.file_contents(&name);
    // Destroy the first body's record header, so that recovery scans through its payload.
    let start = bytes.windows(4).skip(200).position(|run| run == b"QrR\x01").expect("records follow") + 200;
    bytes[start..start + 20].fill(0);
    disk.overwrite_file(&name, bytes);
    let (mut again, recovery) = open(&disk, LARGE_QUEUE_BYTES);
    assert_eq!(recovery.lost_bodies, 1);
    assert_eq!(into_requests(dequeue_up_to(&mut again, 0, usize::MAX)), [test_request(2)]);
}

#[test]
fn an_unknown_format_version_is_rejected_with_a_suggested_fix() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..2, 1);
    let name = disk.file_names()[0].clone();
    let mut bytes = disk.file_contents(&name);
    bytes[16] = 1;
    disk.overwrite_file(&name, bytes);
    let refused =
        RelayQueue::open(disk.clone(), config(LARGE_QUEUE_BYTES)).map(drop).expect_err("it is of version 1");
    let reported = refused.to_string();
    assert!(reported.starts_with(&format!("{name} has format version 1")), "{reported}");
    assert!(reported.contains("start the version of quorate that wrote it"), "{reported}");
    assert_eq!(disk.file_names(), [name], "nothing was touched");
}

#[test]
fn a_full_queue_drops_the_oldest_bodies_and_counts_them_for_lagging_replicas() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    let mut sent = 0;
    for number in 0..400 {
        commit_test_bodies(&mut queue, number..number + 1, 1);
        let taken = dequeue_up_to(&mut queue, 0, usize::MAX);
        sent += taken.len() as u64;
        mark_delivered(&mut queue, 0, &taken);
        assert!(queue.status().bytes <= SMALL_QUEUE_BYTES, "{:?}", queue.status());
    }
    let status = queue.status();
    let [keen, away] = &status.lanes[..] else { panic!("expected two replicas") };
    assert_eq!((sent, keen.sent, keen.dropped.total(), keen.lag.bodies), (400, 400, 0, 0));
    assert!(away.dropped.bytes > 100, "{away:?}");
    assert_eq!(away.dropped.bytes + away.lag.bodies, 400);
    let rest = into_requests(dequeue_up_to(&mut queue, 1, usize::MAX));
    let first = 400 - rest.len();
    assert_eq!(rest, (first..400).map(test_request).collect::<Vec<_>>(), "the newest are there");
    assert_eq!(queue.status().lanes[1].lag.bodies, rest.len() as u64);
}

#[test]
fn expired_bodies_are_dropped_and_counted_even_without_a_read() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..10, 2);
    let later = NOW.plus(Millis::from_secs(500));
    queue.commit(&[test_request(50)], later).expect("the disk works");
    let files = disk.file_names().len();
    let too_late = NOW.plus(Millis::from_secs(601));
    queue.run_maintenance(too_late);
    assert!(disk.file_names().len() < files, "whole segments were deleted");
    let dropped = queue.status().lanes[0].dropped.age;
    assert!(dropped > 0);
    let taken = queue.dequeue(0, dequeue_limits(usize::MAX, u64::MAX), too_late).expect("the disk works");
    assert_eq!(into_requests(taken), [test_request(50)]);
    let status = queue.status();
    assert_eq!(status.lanes[0].dropped.age, 10);
    assert_eq!(status.lanes[1].dropped.age + status.lanes[1].lag.bodies, 11);
    assert_eq!(status.lanes[0].lag.oldest_at, Some(later));
}

#[test]
fn delivery_resumes_at_the_durable_cursor() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..12, 4);
    let taken = dequeue_up_to(&mut queue, 0, 8);
    mark_delivered(&mut queue, 0, &taken[..5]);
    mark_delivered(&mut queue, 0, &taken[6..]);
    queue.run_maintenance(NOW);
    let (mut again, recovery) = open(&disk.copy(), SMALL_QUEUE_BYTES);
    assert_eq!((recovery.bodies, recovery.waiting), (12, 12));
    assert_eq!(again.status().lanes[0].lag.bodies, 7);
    let rest = into_requests(dequeue_up_to(&mut again, 0, usize::MAX));
    assert_eq!(
        rest,
        (5..12).map(test_request).collect::<Vec<_>>(),
        "from the first body that was not settled"
    );
    assert_eq!(dequeue_up_to(&mut again, 1, usize::MAX).len(), 12);

    mark_delivered(&mut queue, 0, &taken[5..6]);
    let rest = dequeue_up_to(&mut queue, 0, usize::MAX);
    mark_delivered(&mut queue, 0, &rest);
    let (mut again, _) = open(&disk.copy(), SMALL_QUEUE_BYTES);
    assert_eq!(
        dequeue_up_to(&mut again, 0, usize::MAX).len(),
        7,
        "what was settled since the last tick is sent again"
    );
}

#[test]
fn a_new_replica_starts_at_the_oldest_body_and_a_removed_one_is_reported() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..12, 4);
    let taken = dequeue_up_to(&mut queue, 0, 9);
    mark_delivered(&mut queue, 0, &taken);
    queue.run_maintenance(NOW);
    drop(queue);
    let other = QueueConfig { replicas: vec!["r0".to_owned(), "r2".to_owned()], ..config(SMALL_QUEUE_BYTES) };
    let (mut queue, recovery) = RelayQueue::open(disk.clone(), other.clone()).expect("the queue is sound");
    assert_eq!(recovery.forgotten, [("r1".to_owned(), 12)]);
    assert_eq!(
        into_requests(dequeue_up_to(&mut queue, 0, usize::MAX)),
        (9..12).map(test_request).collect::<Vec<_>>()
    );
    assert_eq!(dequeue_up_to(&mut queue, 1, usize::MAX).len(), 12);
    drop(queue);
    let (_, recovery) = RelayQueue::open(disk, other).expect("the queue is sound");
    assert_eq!(recovery.forgotten, []);
}

#[test]
fn repeated_restarts_leave_no_empty_segment_files() {
    let disk = MemoryDisk::default();
    for _ in 0..5 {
        let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
        let taken = dequeue_up_to(&mut queue, 0, usize::MAX);
        assert!(taken.is_empty());
    }
    assert_eq!(disk.file_names().len(), 1);
    let (mut queue, _) = open(&disk, SMALL_QUEUE_BYTES);
    commit_test_bodies(&mut queue, 0..1, 1);
    for _ in 0..5 {
        drop(open(&disk, SMALL_QUEUE_BYTES));
    }
    assert_eq!(disk.file_names().len(), 2, "the one with the body and the newest");
}

/// A deterministic pseudo-random number generator.
struct TestRng(u64);

impl TestRng {
    fn next_below(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).expect("31 bits") % sides
    }
}

#[test]
fn acknowledged_bodies_are_resent_until_delivered_despite_failures_and_crashes() {
    for seed in 0..150 {
        let (mut dice, disk) = (TestRng(seed), MemoryDisk::default());
        let bytes = 16 * 2_000;
        let (mut queue, _) = open(&disk, bytes);
        let mut acknowledged = Vec::new();
        let mut held: [Vec<QueueEntry>; 2] = Default::default();
        let mut settled: [Vec<QueuedRequest>; 2] = Default::default();
        for step in 0..150 {
            let sender = dice.next_below(2);
            match dice.next_below(12) {
                0..=2 => {
                    let filling = "x".repeat(dice.next_below(90));
                    let body = |number| QueuedRequest {
                        body: format!("{step}.{number}{filling}").into_bytes(),
                        ..test_request(step)
                    };
                    let bodies: Vec<QueuedRequest> = (0..dice.next_below(4)).map(body).collect();
                    if queue.commit(&bodies, NOW).is_ok() {
                        acknowledged.extend(bodies);
                    }
                }
                3..=5 => {
                    held[sender]
                        .extend(queue.dequeue(sender, dequeue_limits(4, 300), NOW).unwrap_or_default());
                }
                6..=8 if !held[sender].is_empty() => {
                    let chosen = dice.next_below(held[sender].len());
                    let body = held[sender].swap_remove(chosen);
                    queue.record_outcome(sender, body.sequence, DeliveryOutcome::Sent);
                    settled[sender].push(body.kept);
                }
                9 => queue.run_maintenance(NOW),
                10 => disk.fail_after(dice.next_below(9)),
                11 if dice.next_below(3) == 0 => {
                    let torn = match dice.next_below(3) {
                        0 => UnsyncedDataLoss::Prefix(dice.next_below(400)),
                        1 => UnsyncedDataLoss::Zeroed {
                            from: dice.next_below(50),
                            to: dice.next_below(400) + 50,
                        },
                        _ => UnsyncedDataLoss::Prefix(usize::MAX),
                    };
                    disk.crash(torn);
                    held = Default::default();
                    queue = open(&disk, bytes).0;
                }
                _ => {}
            }
        }
        disk.crash(UnsyncedDataLoss::Prefix(0));
        let (mut queue, recovery) = open(&disk, bytes);
        assert_eq!(recovery.lost_bodies, 0, "seed {seed}: {recovery:?} {:?}", disk.file_names());
        for (sender, settled) in settled.iter().enumerate() {
            let given = into_requests(dequeue_up_to(&mut queue, sender, usize::MAX));
            let lost: Vec<&QueuedRequest> =
                acknowledged.iter().filter(|body| !settled.contains(body) && !given.contains(body)).collect();
            assert!(lost.is_empty(), "seed {seed}, replica {sender}: {lost:?}");
            let dropped = queue.status().lanes[sender].dropped;
            assert_eq!(dropped.total(), 0, "seed {seed}, replica {sender}: {dropped:?} {recovery:?}");
        }
    }
}

/// A queue size limit that gives segments of seven 1 kB bodies.
const MEDIUM_QUEUE_BYTES: u64 = 16 * 8_000;

const BUSY_CLIENT: &str = "loud";
const QUIET_CLIENT: &str = "quiet";

fn client_body(client: &str, number: usize) -> QueuedRequest {
    QueuedRequest { speaker: QueueClient::from_name(client), ..long_body(number) }
}

fn client_bodies(client: &str, numbers: Range<usize>) -> Vec<QueuedRequest> {
    numbers.map(|number| client_body(client, number)).collect()
}

/// Returns one client's bodies, sorted by their test number.
fn filter_by_client(taken: &[QueueEntry], client: &str) -> Vec<QueuedRequest> {
    let client = QueueClient::from_name(client);
    let of = taken.iter().map(|taken| &taken.kept).filter(|kept| kept.speaker == client);
    let mut found: Vec<QueuedRequest> = of.cloned().collect();
    found.sort_by_key(|kept| kept.body.len());
    found
}

/// Returns limits that exclude the given clients and do not restrict the others.
fn limits_excluding(bodies: usize, clients: &[&str]) -> DequeueLimits {
    let of = clients.iter().map(|client| (QueueClient::from_name(client), 0)).collect();
    DequeueLimits { of, ..dequeue_limits(bodies, u64::MAX) }
}

#[test]
fn clients_are_served_round_robin_one_body_at_a_time() {
    let mut waited = 0;
    for seed in 0..60 {
        let (mut dice, disk) = (TestRng(seed), MemoryDisk::default());
        let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES);
        let others: Vec<String> =
            (0..1 + dice.next_below(5)).map(|number| format!("{BUSY_CLIENT} {number}")).collect();
        // The number of turns that the quiet client's pending body has waited, if it has one.
        let mut turns: Option<usize> = None;
        let mut held: Vec<QueueEntry> = Vec::new();
        for step in 0..200 {
            let loud = &others[dice.next_below(others.len())];
            match dice.next_below(6) {
                0 => {
                    let flood: Vec<QueuedRequest> =
                        (0..dice.next_below(40)).map(|number| client_body(loud, number)).collect();
                    queue.commit(&flood, NOW).expect("the disk works");
                }
                1 if turns.is_none() => {
                    queue.commit(&[client_body(QUIET_CLIENT, step)], NOW).expect("the disk works");
                    turns = Some(0);
                }
                2 if !held.is_empty() => {
                    let body = held.swap_remove(dice.next_below(held.len()));
                    queue.requeue(0, &[body.sequence]);
                }
                3 if !held.is_empty() => {
                    let body = held.swap_remove(dice.next_below(held.len()));
                    queue.record_outcome(0, body.sequence, DeliveryOutcome::Sent);
                }
                _ => {
                    let wanted = limits_excluding(1 + dice.next_below(4), &[loud.as_str()]);
                    for body in queue.dequeue(0, wanted, NOW).expect("the disk works") {
                        assert_ne!(
                            body.kept.speaker,
                            QueueClient::from_name(loud),
                            "seed {seed}: it was left out"
                        );
                        let so_far = turns.map(|turns| turns + 1);
                        assert!(so_far <= Some(others.len() + 1), "seed {seed}, step {step}: {so_far:?}");
                        if body.kept.speaker == QueueClient::from_name(QUIET_CLIENT) {
                            queue.record_outcome(0, body.sequence, DeliveryOutcome::Sent);
                            turns = None;
                            waited += 1;
                        } else {
                            turns = so_far;
                            held.push(body);
                        }
                    }
                }
            }
        }
    }
    assert!(waited > 500, "{waited}");
}

#[test]
fn requeued_bodies_stay_on_disk_and_are_handed_out_first() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES);
    let flood: Vec<QueuedRequest> = (0..9).map(|number| client_body(BUSY_CLIENT, number)).collect();
    queue.commit(&flood, NOW).expect("the disk works");
    let taken = dequeue_up_to(&mut queue, 0, 5);
    mark_delivered(&mut queue, 0, &taken[..1]);
    // The last requeued body may have caused the failure, so another body is handed out first.
    queue.requeue(0, &[taken[3].sequence, taken[1].sequence]);
    assert_eq!(queue.status().lanes[0].lag.bodies, 8);
    queue.commit(&[client_body(QUIET_CLIENT, 0)], NOW).expect("the disk works");
    let others = queue.dequeue(0, limits_excluding(usize::MAX, &[BUSY_CLIENT]), NOW).expect("the disk works");
    assert_eq!(into_requests(others), [client_body(QUIET_CLIENT, 0)]);
    let again = into_requests(dequeue_up_to(&mut queue, 0, usize::MAX));
    assert_eq!(again, [3, 1, 5, 6, 7, 8].map(|number| client_body(BUSY_CLIENT, number)));
}

#[test]
fn per_client_progress_survives_a_restart() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, MEDIUM_QUEUE_BYTES);
    for number in 0..30 {
        queue
            .commit(&[client_body(BUSY_CLIENT, number), client_body(QUIET_CLIENT, number)], NOW)
            .expect("the disk works");
    }
    let sent = queue.dequeue(0, limits_excluding(20, &[BUSY_CLIENT]), NOW).expect("the disk works");
    mark_delivered(&mut queue, 0, &sent);
    queue.run_maintenance(NOW);
    let (mut again, recovery) = open(&disk.copy(), MEDIUM_QUEUE_BYTES);
    assert_eq!((recovery.lost_bodies, &recovery.damage), (0, &vec![]));
    for (sender, first) in [(0, sent.len()), (1, 0)] {
        let lag = again.status().lanes[sender].lag.bodies;
        let given = dequeue_up_to(&mut again, sender, usize::MAX);
        assert_eq!(lag, given.len() as u64);
        assert_eq!(
            filter_by_client(&given, QUIET_CLIENT),
            client_bodies(QUIET_CLIENT, first..30),
            "replica {sender}"
        );
        assert_eq!(
            filter_by_client(&given, BUSY_CLIENT),
            client_bodies(BUSY_CLIENT, 0..30),
            "replica {sender}"
        );
    }
}

#[test]
fn a_full_queue_drops_only_the_bodies_of_the_client_that_fills_it() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, MEDIUM_QUEUE_BYTES);
    let mut sent = Vec::new();
    for number in 0..600 {
        queue.commit(&[client_body(BUSY_CLIENT, number)], NOW).expect("the disk works");
        if number % 40 == 7 {
            queue.commit(&[client_body(QUIET_CLIENT, number / 40)], NOW).expect("the disk works");
        }
        let taken = dequeue_up_to(&mut queue, 0, usize::MAX);
        mark_delivered(&mut queue, 0, &taken);
        sent.extend(taken);
        assert!(queue.status().bytes <= MEDIUM_QUEUE_BYTES, "{:?}", queue.status());
    }
    assert_eq!(
        filter_by_client(&sent, QUIET_CLIENT),
        client_bodies(QUIET_CLIENT, 0..15),
        "the healthy replica gets each body once"
    );
    assert_eq!(filter_by_client(&sent, BUSY_CLIENT), client_bodies(BUSY_CLIENT, 0..600));
    queue.run_maintenance(NOW);
    let away = queue.status().lanes[1];
    assert_eq!((away.dropped.bytes + away.lag.bodies, away.dropped.damage), (615, 0), "{away:?}");
    let (again, recovery) = open(&disk.copy(), MEDIUM_QUEUE_BYTES);
    assert_eq!((recovery.lost_bodies, recovery.damage.len()), (0, 0), "what was dropped is not damaged");
    for mut queue in [queue, again] {
        let given = dequeue_up_to(&mut queue, 1, usize::MAX);
        let loud = filter_by_client(&given, BUSY_CLIENT);
        assert!((30..120).contains(&loud.len()), "{}", loud.len());
        assert!(loud.ends_with(&client_bodies(BUSY_CLIENT, 570..600)), "the newest are there");
        assert_eq!(filter_by_client(&given, QUIET_CLIENT), client_bodies(QUIET_CLIENT, 0..15));
        mark_delivered(&mut queue, 1, &given);
        queue.run_maintenance(NOW);
        assert_eq!(queue.status().lanes[1].lag, Default::default());
    }
}

#[test]
fn every_body_in_a_full_queue_is_handed_out_or_counted_as_dropped() {
    for seed in 0..60 {
        let (mut dice, disk) = (TestRng(seed), MemoryDisk::default());
        let (mut queue, _) = open(&disk, MEDIUM_QUEUE_BYTES);
        let (mut committed, mut held) = (0, Vec::new());
        for step in 0..150 {
            // The busiest client changes over time, so that a large share of the queue becomes a small one.
            let client = ["a", "b", "c"][(step / 50 + usize::from(dice.next_below(5) == 0)) % 3];
            let flood: Vec<QueuedRequest> =
                (0..dice.next_below(12)).map(|number| client_body(client, number)).collect();
            committed += flood.len();
            queue.commit(&flood, NOW).expect("the disk works");
            match dice.next_below(8) {
                0 => held.extend(dequeue_up_to(&mut queue, 1, 3)),
                1 if !held.is_empty() => {
                    let body = held.swap_remove(dice.next_below(held.len()));
                    queue.requeue(1, &[body.sequence]);
                }
                _ => {}
            }
        }
        held.iter().for_each(|body| queue.requeue(1, &[body.sequence]));
        let sender = queue.status().lanes[1];
        assert_eq!(sender.dropped.total() + sender.lag.bodies, committed as u64, "seed {seed}: {sender:?}");
        let given = dequeue_up_to(&mut queue, 1, usize::MAX);
        assert_eq!(given.len() as u64, sender.lag.bodies, "seed {seed}: {sender:?}");
    }
}

#[test]
fn the_previous_release_reads_every_body_and_cursor_and_skips_metadata_records() {
    let disk = MemoryDisk::default();
    let (mut queue, _) = open(&disk, LARGE_QUEUE_BYTES);
    queue
        .commit(
            &[client_body(BUSY_CLIENT, 0), client_body(QUIET_CLIENT, 0), client_body(BUSY_CLIENT, 1)],
            NOW,
        )
        .expect("the disk works");
    let sent = queue.dequeue(0, limits_excluding(1, &[BUSY_CLIENT]), NOW).expect("the disk works");
    mark_delivered(&mut queue, 0, &sent);
    queue.run_maintenance(NOW);
    let name = disk.file_names().pop().expect("there is a file");
    let bytes = disk.file_contents(&name);
    let header = QueueSegmentHeader::decode(&bytes).expect("it is one");
    let (mut bodies, mut cursors, mut notes) = (Vec::new(), Vec::new(), 0);
    for found in RecordScanner::new(&bytes[SEGMENT_HEADER_BYTES..], &header.salt) {
        let ScanItem::Record(record) = found else { panic!("{found:?}") };
        match (record.head.kind, borsh::from_slice::<Vec<ReplicaCursor>>(record.payload)) {
            (RecordKind::Body, _) => bodies.push(record.head.sequence),
            (RecordKind::Cursors, Ok(found)) => {
                cursors = found.into_iter().map(|cursor| cursor.next).collect();
            }
            (RecordKind::Cursors, Err(_)) => notes += 1,
        }
    }
    assert_eq!((bodies, cursors, notes), (vec![1, 2, 3], vec![1, 1], 4));
}

#[test]
fn a_queue_written_by_the_released_version_opens_without_loss() {
    let written = include_bytes!("../../../tests/data/released/41e5dad/0000000000000001.relay");
    let disk = MemoryDisk::default();
    disk.overwrite_file("0000000000000001.relay", written.to_vec());
    let (mut queue, recovery) = open(&disk, LARGE_QUEUE_BYTES);
    assert_eq!(recovery, QueueRecovery { bodies: 4, waiting: 4, ..QueueRecovery::default() });
    let mut given = |sender| {
        queue.dequeue(sender, dequeue_limits(usize::MAX, u64::MAX), UnixMillis::ZERO).expect("the disk works")
    };
    assert!(given(0).is_empty(), "r0 had taken all");
    let given = given(1);
    let protocols: Vec<IngestProtocol> = given.iter().map(|taken| taken.kept.protocol).collect();
    assert_eq!(
        protocols,
        [IngestProtocol::Samples, IngestProtocol::Samples, IngestProtocol::Samples, IngestProtocol::Otlp]
    );
    assert!(given[2].kept.body.starts_with(br#"{"source": "s3""#));
    assert_eq!(given[3].kept.body, b"{}");
}
