//! Frees space in a full queue by dropping the oldest bodies of the clients that fill it (RELAY-13).
//!
//! Invariant: a preserved body is durable at its new location before its old segment is deleted.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    clients::QueueClient,
    format::{MAX_HEADER_BYTES, QueuedRequest, RECORD_HEAD_BYTES},
    segment::{BodyLocation, Segment},
    store::{RelayQueue, WriteBatch},
};
use quorate_disk::{Disk, DiskError};

/// A body to preserve during eviction, with the indexes of the replicas that still need it.
struct PreservedBody {
    client: QueueClient,
    sequence: u64,
    replicas: Vec<usize>,
}

impl<D: Disk> RelayQueue<D> {
    /// Deletes segments until the queue has space for `bodies` plus one spare segment. The spare space
    /// receives copies of the bodies of clients that use little of the queue, so that those clients lose
    /// nothing. If there is no such client, `append` frees the space instead.
    pub(super) fn free_space_for(&mut self, bodies: &[QueuedRequest]) -> Result<(), DiskError> {
        let bytes =
            |body: &QueuedRequest| (body.body.len() + 2 * MAX_HEADER_BYTES + 2 * RECORD_HEAD_BYTES) as u64;
        let needed = bodies.iter().map(bytes).sum::<u64>() + self.segment_bytes();
        for _ in 0..self.segments.len() {
            if bodies.is_empty()
                || self.segments.len() < 3
                || self.total_bytes() + needed <= self.config.bytes
            {
                break;
            }
            let all = self.bytes_per_client();
            let equal = all.values().sum::<u64>() / (all.len() as u64).max(1);
            let is_large =
                |(client, bytes): (&&QueueClient, &u64)| (2 * bytes >= equal).then(|| (*client).clone());
            let large: BTreeSet<QueueClient> = all.iter().filter_map(is_large).collect();
            if large.len() == all.len() {
                break;
            }
            self.evict_segment(&large)?;
        }
        Ok(())
    }

    /// Drops the oldest closed segment that mostly holds bodies of the `large` clients, and preserves the
    /// bodies of the other clients.
    fn evict_segment(&mut self, large: &BTreeSet<QueueClient>) -> Result<(), DiskError> {
        let is_mostly_large = |segment: &&Segment| {
            let parts = segment.parts.iter().filter(|(client, _)| large.contains(client));
            2 * parts.map(|(_, part)| part.bytes).sum::<u64>() >= segment.bytes
        };
        let mut closed = self.segments.iter().take(self.segments.len() - 1);
        let Some(number) =
            closed.find(is_mostly_large).or(self.segments.front()).map(|segment| segment.number)
        else {
            return Ok(());
        };
        self.rewrite_needed_bodies(number, large)?;
        // The segment may already be gone, because no replica needed it any more.
        if let Some(index) = self.segments.iter().position(|segment| segment.number == number) {
            self.drop_segment(index, |dropped| &mut dropped.bytes);
            self.is_gap_new |= index > 0;
        }
        Ok(())
    }

    fn bytes_per_client(&self) -> BTreeMap<&QueueClient, u64> {
        let mut all: BTreeMap<&QueueClient, u64> = BTreeMap::new();
        for (client, part) in self.segments.iter().flat_map(|segment| &segment.parts) {
            *all.entry(client).or_default() += part.bytes;
        }
        all
    }

    /// Copies a segment's undelivered request bodies to the end of the queue, except for the bodies of the
    /// `large` clients.
    fn rewrite_needed_bodies(&mut self, number: u64, large: &BTreeSet<QueueClient>) -> Result<(), DiskError> {
        let mut staged = WriteBatch { is_rewrite: true, ..WriteBatch::default() };
        let mut renumbered: Vec<(PreservedBody, BodyLocation)> = Vec::new();
        for spared in self.bodies_to_preserve(number, large) {
            // An unreadable body is dropped and counted with its segment.
            let Ok((_, Some((at, kept)))) = self.read_body(&spared.client, spared.sequence) else {
                continue;
            };
            self.add_to_batch(&mut staged, spared.client.clone(), &kept, at)?;
            let located = staged.bodies.last().map(|(_, located)| *located);
            renumbered.extend(located.map(|located| (spared, located)));
        }
        self.append(staged)?;
        for (PreservedBody { client, sequence, replicas }, located) in &renumbered {
            for sender in replicas {
                self.replicas[*sender].renumber(client, *sequence, *located);
            }
        }
        let moved = renumbered.iter().map(|(spared, _)| spared.sequence).collect();
        if let Some(segment) = self.segments.iter_mut().find(|segment| segment.number == number) {
            segment.remove_moved_bodies(&moved);
        }
        Ok(())
    }

    fn bodies_to_preserve(&self, number: u64, large: &BTreeSet<QueueClient>) -> Vec<PreservedBody> {
        let Some(segment) = self.segments.iter().find(|segment| segment.number == number) else {
            return Vec::new();
        };
        let mut needed = Vec::new();
        for client in segment.parts.keys().filter(|client| !large.contains(client)) {
            for (sequence, is_again) in segment.sequence_numbers(client) {
                let replicas = self.replicas.iter().enumerate();
                let needing = replicas.filter(|(_, sender)| sender.needs_body(client, sequence, is_again));
                let replicas: Vec<usize> = needing.map(|(sender, _)| sender).collect();
                if !replicas.is_empty() {
                    needed.push(PreservedBody { client: client.clone(), sequence, replicas });
                }
            }
        }
        // Sort in file order, because the file is read in chunks.
        needed.sort_unstable_by_key(|spared| spared.sequence);
        needed
    }
}
