//! Fuzzes the relay's queue files: it fills a queue, damages its files, and opens it again.
//!
//! Invariant: damage may lose a request, but the queue never returns a request that was not committed.

use std::collections::BTreeMap;

use crate::{
    journal::InMemoryFiles,
    script::FuzzScript,
    seeds::{Seed, seed},
    telemetry::NOW,
};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_ingest::form::IngestProtocol;
use quorate_relay::queue::{
    DeliveryOutcome, DequeueLimits, MIN_QUEUE_BYTES, QueueClient, QueueConfig, QueueEntry, QueuedRequest,
    RelayQueue,
};
use quorate_types::Millis;

/// The maximum number of steps that are generated from one fuzz input.
const MAX_STEPS: usize = 32;

/// Runs a script of commits, deliveries, restarts and damage, and then drains the queue.
pub fn fuzz_queue(bytes: &[u8]) {
    let (mut script, files, mut committed) = (FuzzScript::new(bytes), InMemoryFiles::default(), Vec::new());
    let open = || {
        let config = QueueConfig {
            replicas: vec!["r0".to_owned(), "r1".to_owned()],
            bytes: MIN_QUEUE_BYTES,
            max_age: Millis::from_secs(600),
            salt: Salt::new([7; SALT_BYTES]),
        };
        RelayQueue::open(files.clone(), config).ok().map(|(queue, _)| queue)
    };
    let mut queue = open().expect("an empty directory opens");
    for _ in 0..MAX_STEPS {
        match script.pick(6) {
            0 => break,
            1 | 2 => {
                committed.push(generate_request(&mut script));
                // Damage may leave the queue unwritable.
                drop(queue.commit(&committed[committed.len() - 1..], NOW));
            }
            3 => {
                let replica = script.pick(2);
                for entry in dequeue_and_check(&mut queue, replica, &committed) {
                    if script.read_bool() {
                        queue.record_outcome(replica, entry.sequence, DeliveryOutcome::Sent);
                    }
                }
                queue.run_maintenance(NOW);
            }
            4 => files.mutate(&mut script, "relay"),
            _ => {
                let Some(reopened) = open() else { return };
                queue = reopened;
            }
        }
    }
    let Some(mut queue) = open() else { return };
    drop(dequeue_and_check(&mut queue, 0, &committed));
    drop(queue.status());
}

fn generate_request(script: &mut FuzzScript<'_>) -> QueuedRequest {
    let (client, length) = (["a", "b"].get(script.pick(3)), usize::from(script.read_u8()));
    QueuedRequest {
        speaker: client.map(|name| QueueClient::from_name(name)).unwrap_or_default(),
        protocol: IngestProtocol::Otlp,
        content_type: "application/json".to_owned(),
        content_encoding: None,
        body: script.take(length).to_vec(),
    }
}

fn dequeue_and_check(
    queue: &mut RelayQueue<InMemoryFiles>,
    replica: usize,
    committed: &[QueuedRequest],
) -> Vec<QueueEntry> {
    let limits = DequeueLimits { bodies: MAX_STEPS, bytes: u64::MAX, of: BTreeMap::new() };
    let entries = queue.dequeue(replica, limits, NOW).unwrap_or_default();
    for QueueEntry { kept, .. } in &entries {
        // Damage can lose the record that names the client, so the client is not compared.
        let is_same =
            |known: &QueuedRequest| *kept == QueuedRequest { speaker: kept.speaker.clone(), ..known.clone() };
        assert!(committed.iter().any(is_same), "the queue returned a request that was never committed");
    }
    entries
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
