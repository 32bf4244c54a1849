//! Hands bodies to senders in round-robin order, skipping damaged and expired ones (RELAY-7, RELAY-10 and
//! RELAY-12).
//!
//! Invariant: within one process lifetime, a sender gets each body once unless it requeues it. Unsettled
//! bodies are handed out again after a restart.

use std::collections::BTreeMap;

use super::{
    clients::QueueClient,
    format::{QueueRecord, QueuedRequest, RecordKind, RecordScanner, SEGMENT_HEADER_BYTES},
    pieces::{PIECE_BYTES, read_pieces},
    recovery::file_name,
    store::RelayQueue,
};
use quorate_disk::{Disk, DiskError, Salt};
use quorate_types::UnixMillis;

/// The read-ahead size in bytes. A larger body is read on its own.
const CHUNK_BYTES: u64 = 256 * 1024;

/// The number of failed reads of a file after which its unreadable parts are skipped. A sender retries after
/// some seconds, which gives a busy or reconnecting disk time to recover.
const MAX_READ_ATTEMPTS: u32 = 3;

/// A request body that a sender has taken from the queue. The sender must report its delivery outcome or
/// requeue it.
#[derive(Clone, Debug)]
pub struct QueueEntry {
    pub sequence: u64,
    /// The time at which the body arrived.
    pub at: UnixMillis,
    /// The body and its headers.
    pub kept: QueuedRequest,
}

/// The limits on what a sender takes from the queue in one call.
#[derive(Clone, Debug)]
pub struct DequeueLimits {
    /// The maximum number of bodies.
    pub bodies: usize,
    /// The approximate maximum total size in bytes.
    pub bytes: u64,
    /// The maximum number of bodies for specific clients. Other clients have no individual limit.
    pub of: BTreeMap<QueueClient, usize>,
}

/// The result of reading one body from disk.
pub(super) struct BodyRead {
    /// The length of the body's record, or 0 if the record cannot be located.
    pub(super) record_bytes: u64,
    /// The body, or `None` if it is missing or damaged.
    pub(super) entry: Option<QueueEntry>,
}

/// A cache of the most recently read bytes. They are durable, so they never change.
#[derive(Debug, Default)]
pub(super) struct ReadAheadCache {
    segment: u64,
    offset: u64,
    bytes: Vec<u8>,
}

impl ReadAheadCache {
    fn get(&self, segment: u64, offset: u64, bytes: u64) -> Option<&[u8]> {
        let start = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let end = start.checked_add(usize::try_from(bytes).ok()?)?;
        if segment == self.segment { self.bytes.get(start..end) } else { None }
    }
}

impl<D: Disk> RelayQueue<D> {
    /// Returns the next bodies for the replica with index `sender`, or an empty list if none are pending.
    /// Damaged and expired bodies are dropped and counted on the way.
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk cannot be read before the first body is taken. The caller may retry.
    pub fn dequeue(
        &mut self,
        sender: usize,
        wanted: DequeueLimits,
        now: UnixMillis,
    ) -> Result<Vec<QueueEntry>, DiskError> {
        let DequeueLimits { bodies: max_bodies, bytes: max_bytes, of: mut quotas } = wanted;
        let expired_before = now.minus(self.max_age());
        let mut taken = Vec::new();
        let mut taken_bytes = 0;
        while taken.len() < max_bodies && taken_bytes < max_bytes {
            let Some(replica) = self.replicas.get(sender) else { break };
            // A client that is not listed has no limit.
            let has_quota = |client: &QueueClient| quotas.get(client) != Some(&0);
            let Some((client, sequence)) = replica.peek_next_body(has_quota) else { break };
            let BodyRead { record_bytes, entry } = match self.read_body(&client, sequence) {
                Ok(read) => read,
                // The bodies read so far are already marked as handed out, so they must be returned.
                Err(_) if !taken.is_empty() => break,
                Err(error) => return Err(error),
            };
            let replica = &mut self.replicas[sender];
            match entry {
                // The body is missing or damaged.
                None => {
                    replica.dropped.damage += 1;
                    replica.mark_lost(&self.segments, &client, sequence, record_bytes);
                }
                Some(entry) if entry.at < expired_before => {
                    replica.dropped.age += 1;
                    replica.mark_lost(&self.segments, &client, sequence, record_bytes);
                }
                Some(entry) => {
                    replica.mark_in_flight(&self.segments, &client, sequence, record_bytes, entry.at);
                    taken_bytes += entry.kept.body.len() as u64;
                    if let Some(quota) = quotas.get_mut(&client) {
                        *quota -= 1;
                    }
                    taken.push(entry);
                }
            }
            self.mark_cursors_moved();
        }
        Ok(taken)
    }

    /// Reads a body through the read-ahead cache. A missing or damaged body is not an error, but gives a
    /// result without an `entry` (RELAY-7).
    pub(super) fn read_body(&mut self, client: &QueueClient, sequence: u64) -> Result<BodyRead, DiskError> {
        const MISSING: BodyRead = BodyRead { record_bytes: 0, entry: None };
        let index = self.segments.partition_point(|segment| segment.last < sequence);
        let Some(segment) = self.segments.get(index) else { return Ok(MISSING) };
        // Without a salt, no checksum in the file can be verified.
        let Some(salt) = segment.salt else { return Ok(MISSING) };
        let Some((offset, record_bytes)) = segment.locate(client, sequence) else { return Ok(MISSING) };

        let segment_number = segment.number;
        if self.chunk.get(segment_number, offset, record_bytes).is_none() {
            self.read_chunk(segment_number, offset, record_bytes, segment.end)?;
        }
        let record = self.chunk.get(segment_number, offset, record_bytes);
        let entry = record.and_then(|record| decode_body(record, &salt, client, sequence));
        Ok(BodyRead { record_bytes, entry })
    }

    /// Counts a failed read of a segment, and returns the segment's number of failures. A segment that no
    /// longer exists has no attempts left.
    fn count_read_failure(&mut self, segment_number: u64) -> u32 {
        let Some(segment) = self.segments.iter_mut().find(|segment| segment.number == segment_number) else {
            return MAX_READ_ATTEMPTS;
        };
        segment.read_failures = segment.read_failures.saturating_add(1);
        segment.read_failures
    }

    /// Reads the record of `bytes` bytes at `offset`, and the data after it, into the cache. Unreadable data
    /// causes an error at first, and is zero-filled after repeated failures (RELAY-7).
    fn read_chunk(
        &mut self,
        segment: u64,
        offset: u64,
        bytes: u64,
        segment_end: u64,
    ) -> Result<(), DiskError> {
        let file = file_name(segment);
        let length = |bytes: u64| usize::try_from(bytes).expect("a segment fits into memory");
        // Read a whole chunk, but not past the end of the segment, and never less than the record.
        let bytes_with_read_ahead = bytes.max(CHUNK_BYTES.min(segment_end - offset));
        let read = self.disk.read(&file, offset, length(bytes_with_read_ahead));
        // The unreadable part may lie after the record, so try again without reading ahead.
        let error = match read.or_else(|_| self.disk.read(&file, offset, length(bytes))) {
            Ok(data) => {
                self.chunk = ReadAheadCache { segment, offset, bytes: data };
                return Ok(());
            }
            Err(error) => error,
        };
        self.read_failures += 1;
        let failures = self.count_read_failure(segment);
        // The failure may be temporary, so the sender retries before any data is given up.
        if failures < MAX_READ_ATTEMPTS {
            return Err(error);
        }
        let is_disk_readable = self.salvage_record(segment, offset, bytes, segment_end);
        if is_disk_readable { Ok(()) } else { Err(error) }
    }

    /// Reads a record into the cache in sector-aligned pieces, and zero-fills only those that the disk has
    /// lost. Returns `false`, and gives up nothing, if the disk as a whole is unavailable.
    fn salvage_record(&mut self, segment: u64, offset: u64, bytes: u64, segment_end: u64) -> bool {
        let start = offset / PIECE_BYTES * PIECE_BYTES;
        let stop = (offset + bytes).next_multiple_of(PIECE_BYTES).min(segment_end);
        let length = usize::try_from(stop - start).expect("a segment fits into memory");
        let pieces = read_pieces(&self.disk, &file_name(segment), start, length);
        if !pieces.is_any_read && !self.can_read_any_header() {
            return false;
        }
        if let Some(damage) = pieces.damage.last() {
            self.unreadable = Some(damage.clone());
        }
        self.chunk = ReadAheadCache { segment, offset: start, bytes: pieces.bytes };
        true
    }

    /// Returns whether the header of any segment file is readable. If none is, the whole disk is assumed to
    /// be temporarily unavailable, so no data is skipped as damaged.
    fn can_read_any_header(&self) -> bool {
        self.segments
            .iter()
            .any(|segment| self.disk.read(&file_name(segment.number), 0, SEGMENT_HEADER_BYTES).is_ok())
    }
}

/// Decodes the record of body `sequence`. Returns `None` if it is damaged, or is a different record.
fn decode_body(record: &[u8], salt: &Salt, client: &QueueClient, sequence: u64) -> Option<QueueEntry> {
    let QueueRecord { head, payload } = RecordScanner::new(record, salt).current_record()?;
    if head.kind != RecordKind::Body || head.sequence != sequence {
        return None;
    }
    let mut request: QueuedRequest = borsh::from_slice(payload).ok()?;
    request.speaker = client.clone(); // RELAY-14: a body's record does not name its client.
    Some(QueueEntry { sequence, at: head.at, kept: request })
}
