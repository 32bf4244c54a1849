//! Fuzzes the relay's queue files: it fills a queue, damages its files, and opens it again.
//!
//! Invariant: an undamaged queue returns every unsettled request with its client. Damage may lose a request
//! or its client's name, but the queue never returns a request that was not committed.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    journal::{InMemoryFiles, Mutation},
    script::FuzzScript,
    seeds::{Seed, seed},
    telemetry::NOW,
};
use quorate_disk::{Disk as _, SALT_BYTES, Salt};
use quorate_ingest::form::IngestProtocol;
use quorate_relay::queue::{
    DeliveryOutcome, DequeueLimits, MIN_QUEUE_BYTES, QueueClient, QueueConfig, QueueEntry, QueueOpenError,
    QueuedRequest, RelayQueue,
};
use quorate_types::Millis;

/// The maximum number of steps that are generated from one fuzz input.
const MAX_STEPS: usize = 32;

const REPLICAS: [&str; 2] = ["r0", "r1"];

/// Runs a script of commits, deliveries, restarts and damage, and then drains the queue.
pub fn fuzz_queue(bytes: &[u8]) {
    let (mut script, mut model) = (FuzzScript::new(bytes), QueueModel::default());
    let mut queue = model.open().expect("an empty directory opens");
    for _ in 0..MAX_STEPS {
        match script.pick(6) {
            0 => break,
            1 | 2 => model.commit(&mut queue, generate_request(&mut script)),
            3 => {
                let replica = script.pick(REPLICAS.len());
                for entry in model.dequeue(&mut queue, replica) {
                    if script.read_bool() {
                        queue.record_outcome(replica, entry.sequence, DeliveryOutcome::Sent);
                        model.unsettled[replica].remove(&entry.sequence);
                    }
                }
                queue.run_maintenance(NOW);
            }
            4 => {
                model.has_replaced_segment |= model.files.mutate(&mut script, "relay") == Mutation::Replaced;
                (model.is_damaged, model.is_damaged_since_open) = (true, true);
            }
            _ => {
                let Some(reopened) = model.open() else { return };
                queue = reopened;
            }
        }
    }
    let Some(mut queue) = model.open() else { return };
    for replica in 0..REPLICAS.len() {
        drop(model.dequeue(&mut queue, replica));
    }
    drop(queue.status());
}

/// A queue's files, and what the queue must return. Its methods call the queue and check the result.
#[derive(Debug, Default)]
struct QueueModel {
    files: InMemoryFiles,
    /// Every request that was passed to `commit`, with the queue's newest sequence number afterwards. Failed
    /// commits are included, because they may be durable too.
    committed: Vec<(u64, QueuedRequest)>,
    /// For each replica, the sequence numbers that have no delivery outcome.
    unsettled: [BTreeSet<u64>; REPLICAS.len()],
    /// For each replica, the sequence numbers that were dequeued since the queue was opened.
    dequeued: [BTreeSet<u64>; REPLICAS.len()],
    is_damaged: bool,
    /// Whether the files changed while the queue was open, which can make its reads and writes fail.
    is_damaged_since_open: bool,
    /// Whether a segment was overwritten with a copy of another one while the queue was open. The queue cannot
    /// detect this, so the copy's last note names the client of the bodies that are appended to it.
    has_replaced_segment: bool,
}

impl QueueModel {
    /// Opens the queue. Returns `None` if damage produced an unknown format version, which is the only damage
    /// that may prevent startup (RELAY-7).
    fn open(&mut self) -> Option<RelayQueue<InMemoryFiles>> {
        let config = QueueConfig {
            replicas: REPLICAS.map(str::to_owned).into(),
            bytes: MIN_QUEUE_BYTES,
            max_age: Millis::from_secs(600),
            salt: Salt::new([7; SALT_BYTES]),
        };
        let opened = RelayQueue::open(self.files.clone(), config);
        if self.is_damaged && matches!(opened, Err(QueueOpenError::Version { .. })) {
            return None;
        }
        let (queue, recovery) = opened.expect("only an unknown version prevents startup");
        let is_intact = recovery.damage.is_empty() && recovery.torn_bytes == 0 && recovery.lost_bodies == 0;
        assert!(self.is_damaged || is_intact, "an undamaged queue reported damage: {recovery:?}");
        self.dequeued = Default::default();
        self.is_damaged_since_open = false;
        Some(queue)
    }

    fn commit(&mut self, queue: &mut RelayQueue<InMemoryFiles>, request: QueuedRequest) {
        if let Err(error) = queue.commit(std::slice::from_ref(&request), NOW) {
            // No segment can be created after one with the highest number (RELAY-6).
            let has_last_segment = self.files.len(&format!("{}.relay", u64::MAX)).is_ok();
            assert!(self.is_damaged_since_open || has_last_segment, "a commit failed: {error}");
        }
        let sequence = queue.newest_durable_sequence();
        self.committed.push((sequence, request));
        for unsettled in &mut self.unsettled {
            unsettled.insert(sequence);
        }
    }

    /// Dequeues all pending requests of one replica.
    fn dequeue(&mut self, queue: &mut RelayQueue<InMemoryFiles>, replica: usize) -> Vec<QueueEntry> {
        let limits = DequeueLimits { bodies: MAX_STEPS, bytes: u64::MAX, of: BTreeMap::new() };
        let entries = queue.dequeue(replica, limits, NOW).unwrap_or_else(|error| {
            assert!(self.is_damaged_since_open, "a dequeue failed: {error}");
            Vec::new()
        });
        for QueueEntry { sequence, kept, .. } in &entries {
            let is_same = |(number, known): &(u64, QueuedRequest)| {
                if self.is_damaged {
                    // Damage can lose the note that names the client (RELAY-14). After the loss of the newest
                    // requests, their sequence numbers are used again.
                    let is_client_allowed = self.has_replaced_segment
                        || [&known.speaker, &QueueClient::default()].contains(&&kept.speaker);
                    is_client_allowed
                        && *kept == QueuedRequest { speaker: kept.speaker.clone(), ..known.clone() }
                } else {
                    (sequence, kept) == (number, known)
                }
            };
            assert!(self.committed.iter().any(is_same), "this request was never committed: {kept:?}");
            let is_new = self.dequeued[replica].insert(*sequence);
            assert!(self.is_damaged || is_new, "request {sequence} was returned twice without a restart");
        }
        let lost: Vec<_> = self.unsettled[replica].difference(&self.dequeued[replica]).collect();
        assert!(self.is_damaged || lost.is_empty(), "an undamaged queue lost the requests {lost:?}");
        entries
    }
}

fn generate_request(script: &mut FuzzScript<'_>) -> QueuedRequest {
    let (client, length) = (["a", "b"].get(script.pick(3)), usize::from(script.read_u8()));
    QueuedRequest {
        speaker: client.map_or_default(|name| QueueClient::from_name(name)),
        protocol: IngestProtocol::Otlp,
        content_type: "application/json".to_owned(),
        content_encoding: None,
        body: script.take(length).to_vec(),
    }
}

/// Returns scripts that restart an intact queue and a damaged one.
pub(crate) fn seeds() -> Vec<Seed> {
    let fill: &[u8] = &[1, 0, 2, b'{', b'}', 1, 1, 1, b'x', 1, 2, 0, 3, 0, 0, 1, 0, 5];
    let flip: &[u8] = &[4, 0, 3, 0, 44, 1, 4, 1];
    vec![
        seed("relay_queue", "intact", fill.repeat(2)),
        seed("relay_queue", "damaged", [fill, flip, fill, &[4, 1, 2, 9], fill].concat()),
    ]
}
