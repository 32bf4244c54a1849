//! Frees space in a full queue by dropping the oldest bodies of the clients that fill it (RELAY-13).
//!
//! Invariant: a preserved body is durable at its new location before its old segment is deleted.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    clients::QueueClient,
    format::{MAX_HEADER_BYTES, QueuedRequest, RECORD_HEAD_BYTES},
    reading::BodyRead,
    segment::{BodyLocation, Segment},
    store::{DropReason, RelayQueue, WriteBatch},
};
use quorate_disk::{Disk, DiskError};

/// Returns the clients that use at least half of the average client's bytes. Eviction drops only their bodies
/// (RELAY-13).
fn large_clients(bytes_per_client: &BTreeMap<&QueueClient, u64>) -> BTreeSet<QueueClient> {
    let client_count = (bytes_per_client.len() as u64).max(1);
    let average_bytes = bytes_per_client.values().sum::<u64>() / client_count;
    bytes_per_client
        .iter()
        .filter(|(_, bytes)| 2 * **bytes >= average_bytes)
        .map(|(client, _)| (*client).clone())
        .collect()
}

/// A body to preserve during eviction, with the indexes of the replicas that still need it.
struct PreservedBody {
    client: QueueClient,
    sequence: u64,
    replicas: Vec<usize>,
}

impl<D: Disk> RelayQueue<D> {
    /// Deletes segments until the queue has space for `bodies` plus one spare segment, or fewer than three
    /// segments remain. The spare space receives copies of the bodies of clients that use little of the
    /// queue, so that those clients lose nothing. If there is no such client, `append` frees the space
    /// instead.
    pub(super) fn free_space_for(&mut self, bodies: &[QueuedRequest]) -> Result<(), DiskError> {
        // A body is stored with two HTTP headers, and may need a second record that names its client.
        let max_overhead_bytes = 2 * MAX_HEADER_BYTES + 2 * RECORD_HEAD_BYTES;
        let max_record_bytes = |body: &QueuedRequest| (body.body.len() + max_overhead_bytes) as u64;
        let needed = bodies.iter().map(max_record_bytes).sum::<u64>() + self.segment_bytes();
        // Copying creates new segments, so the number of evictions needs a bound.
        for _ in 0..self.segments.len() {
            let has_space = bodies.is_empty() || self.total_bytes() + needed <= self.config.bytes;
            // The newest segment is never evicted, so fewer than three leave no choice of segment.
            if has_space || self.segments.len() < 3 {
                break;
            }
            // Large clients are those that fill the queue. Only their bodies may be dropped.
            let usage = self.bytes_per_client();
            let large = large_clients(&usage);
            // No client needs protection, so `append` can drop the oldest segments.
            if large.len() == usage.len() {
                break;
            }
            self.evict_segment(&large)?;
        }
        Ok(())
    }

    /// Drops the oldest closed segment that mostly holds bodies of the `large` clients, and preserves the
    /// bodies of the other clients. If no closed segment qualifies, it drops the oldest.
    fn evict_segment(&mut self, large: &BTreeSet<QueueClient>) -> Result<(), DiskError> {
        let is_mostly_large = |segment: &&Segment| {
            let large_parts = segment.parts.iter().filter(|(client, _)| large.contains(client));
            let large_bytes: u64 = large_parts.map(|(_, part)| part.bytes).sum();
            2 * large_bytes >= segment.bytes
        };
        // Every segment is closed except the newest, which receives new bodies.
        let mut closed = self.segments.iter().take(self.segments.len() - 1);
        let Some(evicted) = closed.find(is_mostly_large).or(self.segments.front()) else { return Ok(()) };
        let number = evicted.number;
        self.rewrite_needed_bodies(number, large)?;
        // The segment may already be gone, because no replica needed it any more.
        if let Some(index) = self.segments.iter().position(|segment| segment.number == number) {
            self.drop_segment(index, DropReason::QueueFull);
            // A gap in the middle of the queue must be recorded, or recovery would report it as damage.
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
    fn rewrite_needed_bodies(
        &mut self,
        segment_number: u64,
        large: &BTreeSet<QueueClient>,
    ) -> Result<(), DiskError> {
        let mut batch = WriteBatch { is_rewrite: true, ..WriteBatch::default() };
        let mut renumbered: Vec<(PreservedBody, BodyLocation)> = Vec::new();
        for preserved in self.bodies_to_preserve(segment_number, large) {
            // An unreadable body is dropped and counted with its segment.
            let Ok(BodyRead { entry: Some(entry), .. }) =
                self.read_body(&preserved.client, preserved.sequence)
            else {
                continue;
            };
            self.add_to_batch(&mut batch, preserved.client.clone(), &entry.kept, entry.at)?;
            // The batch's last body is the copy that was just added.
            if let Some((_, location)) = batch.bodies.last() {
                renumbered.push((preserved, *location));
            }
        }
        self.append(batch)?;
        for (PreservedBody { client, sequence, replicas }, location) in &renumbered {
            for replica_index in replicas {
                self.replicas[*replica_index].renumber(client, *sequence, *location);
            }
        }
        // The moved bodies leave the old index, so that dropping the segment does not count them as lost.
        let moved = renumbered.iter().map(|(preserved, _)| preserved.sequence).collect();
        if let Some(segment) = self.segments.iter_mut().find(|segment| segment.number == segment_number) {
            segment.remove_moved_bodies(&moved);
        }
        Ok(())
    }

    /// Returns the bodies in a segment that a replica still needs, except for those of the `large` clients.
    fn bodies_to_preserve(&self, segment_number: u64, large: &BTreeSet<QueueClient>) -> Vec<PreservedBody> {
        let Some(segment) = self.segments.iter().find(|segment| segment.number == segment_number) else {
            return Vec::new();
        };
        let mut needed = Vec::new();
        for client in segment.parts.keys().filter(|client| !large.contains(client)) {
            for (sequence, is_copy) in segment.sequence_numbers(client) {
                let replicas: Vec<usize> = (0..self.replicas.len())
                    .filter(|index| self.replicas[*index].needs_body(client, sequence, is_copy))
                    .collect();
                if !replicas.is_empty() {
                    needed.push(PreservedBody { client: client.clone(), sequence, replicas });
                }
            }
        }
        // Sort in file order, because the file is read in chunks.
        needed.sort_unstable_by_key(|body| body.sequence);
        needed
    }
}
