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
    segment::Segment,
    store::RelayQueue,
};
use quorate_disk::{Disk, DiskError};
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
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk cannot be read. The caller may retry.
    pub fn dequeue(
        &mut self,
        sender: usize,
        wanted: DequeueLimits,
        now: UnixMillis,
    ) -> Result<Vec<QueueEntry>, DiskError> {
        let DequeueLimits { bodies, bytes, of: mut left } = wanted;
        let oldest = now.minus(self.max_age());
        let (mut taken, mut taken_bytes) = (Vec::new(), 0);
        while taken.len() < bodies && taken_bytes < bytes {
            let next = self
                .replicas
                .get(sender)
                .and_then(|sender| sender.peek_next_body(|client| left.get(client) != Some(&0)));
            let Some((client, sequence)) = next else { break };
            let (record_bytes, read) = match self.read_body(&client, sequence) {
                Ok(read) => read,
                // The bodies read so far are already marked as handed out, so they must be returned.
                Err(_) if !taken.is_empty() => break,
                Err(error) => return Err(error),
            };
            let sender = &mut self.replicas[sender];
            let dropped = &mut sender.dropped;
            let fresh = match read {
                None => {
                    dropped.damage += 1;
                    None
                }
                Some((at, _)) if at < oldest => {
                    dropped.age += 1;
                    None
                }
                Some(fresh) => Some(fresh),
            };
            let at = fresh.as_ref().map(|(at, _)| *at);
            sender.advance(&self.segments, &client, (sequence, record_bytes), at);
            self.mark_cursors_moved();
            if let Some((at, kept)) = fresh {
                taken_bytes += kept.body.len() as u64;
                if let Some(left) = left.get_mut(&client) {
                    *left -= 1;
                }
                taken.push(QueueEntry { sequence, at, kept });
            }
        }
        Ok(taken)
    }

    /// Returns the length of a body's record and, unless it is damaged, the body and its arrival time.
    pub(super) fn read_body(
        &mut self,
        client: &QueueClient,
        sequence: u64,
    ) -> Result<(u64, Option<(UnixMillis, QueuedRequest)>), DiskError> {
        let here = self.segments.partition_point(|segment| segment.last < sequence);
        let segment = self.segments.get(here);
        let located =
            segment.and_then(|segment| Some((segment, segment.salt?, segment.locate(client, sequence)?)));
        let Some((segment, salt, (offset, bytes))) = located else { return Ok((0, None)) };
        let (number, end) = (segment.number, segment.end);
        if self.chunk.get(number, offset, bytes).is_none() {
            self.read_chunk(number, offset, bytes, end)?;
        }
        let record = self
            .chunk
            .get(number, offset, bytes)
            .and_then(|bytes| RecordScanner::new(bytes, &salt).current_record());
        let body = record.and_then(|QueueRecord { head, payload }| {
            let is_it = head.kind == RecordKind::Body && head.sequence == sequence;
            let kept = borsh::from_slice::<QueuedRequest>(payload).ok().filter(|_| is_it)?;
            Some((head.at, QueuedRequest { speaker: client.clone(), ..kept }))
        });
        Ok((bytes, body))
    }

    /// Reads a record and the data after it into the cache. Unreadable data causes an error at first, and is
    /// zero-filled after repeated failures (RELAY-7).
    fn read_chunk(&mut self, segment: u64, offset: u64, bytes: u64, end: u64) -> Result<(), DiskError> {
        let file = file_name(segment);
        let length = |bytes: u64| usize::try_from(bytes).expect("a segment fits into memory");
        let ahead = bytes.max(CHUNK_BYTES.min(end - offset));
        let read = self.disk.read(&file, offset, length(ahead));
        let error = match read.or_else(|_| self.disk.read(&file, offset, length(bytes))) {
            Ok(bytes) => {
                self.chunk = ReadAheadCache { segment, offset, bytes };
                return Ok(());
            }
            Err(error) => error,
        };
        self.read_failures += 1;
        let found = self.segments.iter_mut().find(|found| found.number == segment);
        let failures = found.map_or(MAX_READ_ATTEMPTS, |segment| {
            segment.read_failures = segment.read_failures.saturating_add(1);
            segment.read_failures
        });
        if failures < MAX_READ_ATTEMPTS {
            return Err(error);
        }
        // Read whole pieces, so that the reported damage matches the sectors that the disk lost.
        let start = offset / PIECE_BYTES * PIECE_BYTES;
        let stop = (offset + bytes).next_multiple_of(PIECE_BYTES).min(end);
        let pieces = read_pieces(&self.disk, &file, start, length(stop - start));
        if !pieces.is_any_read && !self.can_read_any_header() {
            return Err(error);
        }
        self.unreadable = pieces.damage.last().cloned().or(self.unreadable.take());
        self.chunk = ReadAheadCache { segment, offset: start, bytes: pieces.bytes };
        Ok(())
    }

    /// Returns whether the header of any segment file is readable. If none is, the whole disk is assumed to
    /// be temporarily unavailable, so no data is skipped as damaged.
    fn can_read_any_header(&self) -> bool {
        let reads = |segment: &Segment| self.disk.read(&file_name(segment.number), 0, SEGMENT_HEADER_BYTES);
        self.segments.iter().any(|segment| reads(segment).is_ok())
    }
}
