//! [`RelayQueue`] and its write path. The read path is in `reading`, and the handling of a full queue is in
//! `eviction`.
//!
//! Invariant: the in-memory end of a [`Segment`] never exceeds what a sync has confirmed as durable.

use std::collections::VecDeque;

use super::{
    backlog::ReplicaBacklog,
    clients::{ClientSlots, QueueClient},
    format::{
        MetadataRecord, ProgressRecord, QueueSegmentHeader, QueuedRequest, RecordKind, ReplicaCursor,
        encode_record,
    },
    reading::ReadAheadCache,
    recovery::{
        DamagedRange, QueueOpenError, QueueRecovery, RecoveredQueueState, file_name, read_all_segments,
    },
    segment::{BodyLocation, Segment},
    stats::{ClientProgress, DeliveryOutcome, QueueStatus, ReplicaQueueStatus},
};
use quorate_disk::{Disk, DiskError, Salt};
use quorate_types::{Millis, UnixMillis};

/// The minimum size limit of a queue: 16 segments, each able to hold one body of the maximum size.
pub const MIN_QUEUE_BYTES: u64 = 64 * 1024 * 1024;

/// The maximum segment size, which bounds memory use during recovery. Below this cap, a segment is 1/16 of
/// the queue's size limit, so that dropping one loses little.
pub(super) const MAX_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// The free disk space required at startup and before writes resume after a failure. It fits about ten
/// request bodies from a busy workflow engine. With less, the next write would fail immediately.
const MIN_FREE_BYTES: usize = 256 * 1024;

#[derive(Clone, Debug)]
pub struct QueueConfig {
    /// The unique names of the replicas. A `sender` argument is an index into this list.
    pub replicas: Vec<String>,
    /// The maximum total size of the queue's files in bytes.
    pub bytes: u64,
    /// The age after which an undelivered body is dropped.
    pub max_age: Millis,
    /// The random salt for a new queue. An existing queue keeps its own salt.
    pub salt: Salt,
}

/// A batch of encoded records to append in one write.
#[derive(Debug, Default)]
pub(super) struct WriteBatch {
    pub(super) bytes: Vec<u8>,
    pub(super) bodies: Vec<(QueueClient, BodyLocation)>,
    /// Whether the batch rewrites bodies that are already in the queue.
    pub(super) is_rewrite: bool,
}

/// The reason why a segment is deleted before every replica has received its bodies.
#[derive(Clone, Copy, Debug)]
pub(super) enum DropReason {
    Expired,
    QueueFull,
}

/// The relay's durable queue of request bodies, with delivery state for each replica.
#[derive(Debug)]
pub struct RelayQueue<D> {
    pub(super) disk: D,
    pub(super) config: QueueConfig,
    salt: Salt,
    /// The segments, oldest first. The last one is appended to unless a write has failed.
    pub(super) segments: VecDeque<Segment>,
    pub(super) replicas: Vec<ReplicaBacklog>,
    clients: ClientSlots,
    pub(super) chunk: ReadAheadCache,
    /// The sequence number of the next body.
    next: u64,
    /// The sequence number of the newest durable body.
    durable: u64,
    /// The number of the newest segment file that the queue tried to create.
    newest: u64,
    cursors_moved: bool,
    /// Whether per-client progress has changed. The next [`Self::run_maintenance`] writes it to disk as a
    /// metadata record.
    progress_moved: bool,
    /// Whether a segment was deleted from the middle of the queue. The next commit records the gap in a
    /// metadata record.
    pub(super) is_gap_new: bool,
    broken: Option<DiskError>,
    committed: u64,
    failures: u64,
    pub(super) read_failures: u64,
    pub(super) unreadable: Option<DamagedRange>,
}

impl<D: Disk> RelayQueue<D> {
    /// Recovers a queue from disk, or creates a new one. If the disk is readable but not writable, the queue
    /// opens with [`QueueStatus::broken`] set and retries at each call to [`Self::run_maintenance`].
    ///
    /// # Errors
    /// Returns [`QueueOpenError`] if the disk fails during recovery or the format version is unknown.
    pub fn open(mut disk: D, config: QueueConfig) -> Result<(Self, QueueRecovery), QueueOpenError> {
        let mut contents = read_all_segments(&disk)?;
        make_durable(&mut disk, &contents)?;
        let mut recovery = contents.report.clone();
        recovery.forgotten = count_bodies_of_removed_replicas(&contents, &config.replicas);
        let mut queue = Self {
            salt: contents.salt.unwrap_or(config.salt),
            next: contents.next,
            durable: contents.durable,
            newest: contents.newest,
            segments: std::mem::take(&mut contents.segments).into(),
            replicas: Vec::new(),
            clients: ClientSlots::new(config.max_age),
            chunk: ReadAheadCache::default(),
            disk,
            config,
            cursors_moved: false,
            progress_moved: false,
            is_gap_new: false,
            broken: None,
            committed: 0,
            failures: 0,
            read_failures: 0,
            unreadable: None,
        };
        // Clients that have bodies in the queue keep their round-robin slots across a restart.
        for segment in &queue.segments {
            for client in segment.parts.keys() {
                queue.clients.assign_slot(client, segment.newest_at);
            }
        }
        for name in queue.config.replicas.clone() {
            let replica = queue.restore_backlog(&name, &contents);
            queue.replicas.push(replica);
        }
        // Every replica gets the same bodies, so a sum over the replicas would count each several times.
        recovery.lost_bodies = queue.replicas.iter().map(|replica| replica.dropped.damage).max().unwrap_or(0);
        // RELAY-2: each startup appends to a new segment.
        if let Err(error) = queue.create_segment(MIN_FREE_BYTES) {
            queue.mark_unwritable(error);
        }
        recovery.waiting =
            queue.replicas.iter().map(|replica| replica.lag(&queue.segments).bodies).max().unwrap_or(0);
        Ok((queue, recovery))
    }

    /// Makes bodies durable (RELAY-5). Only `Ok` acknowledges them, although some may be durable after an
    /// error. The bodies must be within the size limits in `format`.
    ///
    /// # Errors
    /// Returns [`DiskError`] if a write fails. All commits then fail until a
    /// [`run_maintenance`](Self::run_maintenance) can write again (RELAY-6).
    pub fn commit(&mut self, bodies: &[QueuedRequest], now: UnixMillis) -> Result<(), DiskError> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        self.write(bodies, now).map_err(|error| self.mark_unwritable(error))
    }

    /// Returns whether commits are rejected because an earlier write failed.
    #[must_use]
    pub const fn is_broken(&self) -> bool {
        self.broken.is_some()
    }

    /// Records the final delivery outcome of a body that the sender for the replica with index `sender` took.
    /// Does nothing if that body is not in flight.
    pub fn record_outcome(&mut self, sender: usize, sequence: u64, outcome: DeliveryOutcome) {
        let Some(replica) = self.replicas.get_mut(sender) else { return };
        let is_lost = outcome != DeliveryOutcome::Sent;
        let was_in_flight = replica.record_outcome(sequence, is_lost);
        if !was_in_flight {
            return; // Each body is counted only once.
        }
        match outcome {
            DeliveryOutcome::Sent => replica.sent += 1,
            DeliveryOutcome::Refused => replica.refused += 1,
            DeliveryOutcome::TooOld => replica.dropped.age += 1,
        }
        self.mark_cursors_moved();
    }

    /// Requeues bodies that a sender took. They are handed out again on their client's next turn.
    pub fn requeue(&mut self, sender: usize, sequences: &[u64]) {
        let Some(sender) = self.replicas.get_mut(sender) else { return };
        for sequence in sequences {
            sender.dropped.bytes += sender.requeue(&self.segments, *sequence);
        }
    }

    /// Performs periodic maintenance: deletes expired segments, makes moved cursors durable, and retries
    /// writing after a failure.
    pub fn run_maintenance(&mut self, now: UnixMillis) {
        let expired_before = now.minus(self.config.max_age);
        // The newest segment always stays, because it receives new bodies.
        while self.segments.len() > 1 && self.segments[0].newest_at < expired_before {
            self.drop_segment(0, DropReason::Expired);
        }
        for replica in &mut self.replicas {
            replica.remove_idle_clients(|client| self.clients.has_slot(client));
        }
        if self.broken.is_some() {
            // Cursors cannot be made durable and space is needed, so accept the risk of resending bodies.
            self.remove_delivered_segments();
            match self.create_segment(MIN_FREE_BYTES) {
                Ok(()) => self.broken = None,
                Err(error) => self.broken = Some(error),
            }
        } else if self.cursors_moved || self.progress_moved {
            // The error is stored and shown in the status. Cursors that are not durable only cause a resend.
            let _ = self.commit(&[], now);
        }
    }

    /// Returns the ID by which replicas identify this relay. It is derived from the salt without revealing
    /// it.
    #[must_use]
    pub fn id(&self) -> String {
        let digest = self.salt.digest(b'i', &[]).to_string();
        digest[..16].to_owned()
    }

    /// Returns a replica's delivery progress for each client.
    #[must_use]
    pub fn progress(&self, sender: usize) -> Vec<ClientProgress> {
        self.replicas.get(sender).map_or_else(Vec::new, |sender| sender.progress(self.durable + 1))
    }

    #[must_use]
    pub fn status(&self) -> QueueStatus {
        let replica_status = |replica: &ReplicaBacklog| ReplicaQueueStatus {
            lag: replica.lag(&self.segments),
            sent: replica.sent,
            refused: replica.refused,
            dropped: replica.dropped,
        };
        QueueStatus {
            lanes: self.replicas.iter().map(replica_status).collect(),
            bytes: self.total_bytes(),
            segments: self.segments.len() as u64,
            broken: self.broken.clone(),
            committed: self.committed,
            failures: self.failures,
            read_failures: self.read_failures,
            unreadable: self.unreadable.clone(),
        }
    }

    /// Returns the sequence number of the newest durable body. Senders wait for it to increase.
    #[must_use]
    pub const fn newest_durable_sequence(&self) -> u64 {
        self.durable
    }

    pub(super) const fn max_age(&self) -> Millis {
        self.config.max_age
    }

    pub(super) fn mark_cursors_moved(&mut self) {
        self.cursors_moved = true;
        self.progress_moved = true;
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end).sum()
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        (self.config.bytes / 16).min(MAX_SEGMENT_BYTES)
    }

    /// Appends the bodies and any cursors that have moved, and then removes the segments that every replica
    /// has received. A replica's cursor is the sequence number of its first undelivered body.
    fn write(&mut self, bodies: &[QueuedRequest], now: UnixMillis) -> Result<(), DiskError> {
        self.free_space_for(bodies)?;
        let mut batch = WriteBatch::default();
        for body in bodies {
            let client = self.clients.assign_slot(&body.speaker, now);
            self.add_to_batch(&mut batch, client, body, now)?;
        }
        if self.cursors_moved {
            encode_record(&mut batch.bytes, RecordKind::Cursors, self.next, now, &self.cursors(), &self.salt);
        }
        // Per-client progress waits for periodic maintenance, which commits no bodies. A gap left by eviction
        // cannot wait, because recovery would report it as damage.
        let is_maintenance = bodies.is_empty();
        if (self.progress_moved && is_maintenance) || self.is_gap_new {
            self.encode_progress_record(&mut batch.bytes, now);
        }
        self.append(batch)?;
        // The cursors are durable now, so the segments that they have passed can go.
        if std::mem::take(&mut self.cursors_moved) {
            self.remove_delivered_segments();
        }
        Ok(())
    }

    /// Adds a body to the batch under the next sequence number. If the segment is full, first writes the
    /// batch and starts a new segment.
    pub(super) fn add_to_batch(
        &mut self,
        batch: &mut WriteBatch,
        client: QueueClient,
        body: &QueuedRequest,
        at: UnixMillis,
    ) -> Result<(), DiskError> {
        let mut record = Vec::new();
        encode_record(&mut record, RecordKind::Body, self.next, at, body, &self.salt);
        let segment_has_bodies = self.current_segment().bodies > 0 || !batch.bodies.is_empty();
        let end = self.current_segment().end + batch.bytes.len() as u64 + record.len() as u64;
        // An empty segment accepts even an oversized body, which would fit no better in the next one.
        if segment_has_bodies && end > self.segment_bytes() {
            let empty_batch = WriteBatch { is_rewrite: batch.is_rewrite, ..WriteBatch::default() };
            let full_batch = std::mem::replace(batch, empty_batch);
            self.append(full_batch)?;
            let spare_bytes = 0;
            self.create_segment(spare_bytes)?;
        }
        let previous_client = match batch.bodies.last() {
            Some((client, _)) => client,
            None => &self.current_segment().current_client,
        };
        // RELAY-14: a body's record does not name its client, so a metadata record marks each change.
        if *previous_client != client {
            MetadataRecord::Speaker(client.clone()).encode(&mut batch.bytes, self.next, at, &self.salt);
        }
        let offset = self.current_segment().end + batch.bytes.len() as u64;
        let location = BodyLocation { sequence: self.next, offset, bytes: record.len() as u64, at };
        batch.bytes.append(&mut record);
        batch.bodies.push((client, location));
        self.next += 1;
        Ok(())
    }

    fn current_segment(&self) -> &Segment {
        self.segments.back().expect("a writable queue has an open segment")
    }

    /// Appends a batch to the newest segment and syncs it, then makes its bodies visible to senders. If the
    /// queue is full, it first drops the oldest segments.
    pub(super) fn append(&mut self, batch: WriteBatch) -> Result<(), DiskError> {
        let WriteBatch { bytes, bodies, is_rewrite } = batch;
        if bytes.is_empty() {
            return Ok(());
        }
        // A rewrite needs no space of its own: it copies bodies out of a segment that is about to be evicted.
        if !is_rewrite {
            self.drop_segments_to_fit(bytes.len() as u64);
        }
        let file = file_name(self.current_segment().number);
        self.disk.append(&file, &bytes)?;
        self.disk.sync(&file)?;
        let current = self.segments.back_mut().expect("the current segment exists");
        current.end += bytes.len() as u64;
        for (client, body) in &bodies {
            current.add(client, *body, is_rewrite);
            current.current_client.clone_from(client);
            self.durable = body.sequence;
        }
        // Only new bodies go to every replica. The caller assigns copies to the replicas that still need them.
        if !is_rewrite {
            self.committed += bodies.len() as u64;
            for replica in &mut self.replicas {
                for (client, body) in &bodies {
                    replica.add(client, *body);
                }
            }
        }
        Ok(())
    }

    /// Drops the oldest segments until `bytes` more fit into the queue, or only the current segment is left.
    fn drop_segments_to_fit(&mut self, bytes: u64) {
        while self.segments.len() > 1 && self.total_bytes() + bytes > self.config.bytes {
            self.drop_segment(0, DropReason::QueueFull);
        }
    }

    /// Creates a new segment that starts with the current delivery progress, and closes the previous one
    /// (RELAY-2). Fails unless the disk has space for `spare_bytes` more bytes.
    fn create_segment(&mut self, spare_bytes: usize) -> Result<(), DiskError> {
        // `newest` is the highest number of a segment file so far.
        self.newest = self.newest.saturating_add(1);
        let number = self.newest;
        let header =
            QueueSegmentHeader { segment: number, first: self.next, durable: self.durable, salt: self.salt };
        let mut bytes = header.encode();
        // Repeating the delivery progress lets the older segments be deleted.
        encode_record(
            &mut bytes,
            RecordKind::Cursors,
            self.next,
            UnixMillis::ZERO,
            &self.cursors(),
            &self.salt,
        );
        self.encode_progress_record(&mut bytes, UnixMillis::ZERO);
        let end = bytes.len() as u64;
        // Writing padding proves that the disk has space. It is truncated again at `end`.
        bytes.resize(bytes.len() + spare_bytes, 0);

        let file = file_name(number);
        self.disk.create(&file)?;
        let written = self.write_new_segment(&file, &bytes, end);
        if written.is_err() {
            // The file holds no bodies, so it is harmless if the removal fails.
            let _ = self.disk.remove(&file);
        }
        written?;

        if let Some(empty) = self.segments.pop_back_if(|newest| newest.bodies == 0) {
            // The previous segment held only cursors, which the new one repeats. If the removal fails, the
            // file is harmless.
            let _ = self.disk.remove(&file_name(empty.number));
        }
        if let Some(previous) = self.segments.back_mut() {
            previous.close();
        }
        self.segments.push_back(Segment::empty(number, self.next, end, Some(self.salt)));
        self.remove_delivered_segments();
        Ok(())
    }

    /// Writes and syncs a new segment file, and truncates the padding that follows the first `end` bytes.
    fn write_new_segment(&mut self, file: &str, bytes: &[u8], end: u64) -> Result<(), DiskError> {
        self.disk.append(file, bytes)?;
        self.disk.sync(file)?;
        if end < bytes.len() as u64 {
            self.disk.truncate(file, end)?;
            self.disk.sync(file)?;
        }
        self.disk.sync_folder()
    }

    fn cursors(&self) -> Vec<ReplicaCursor> {
        let end = self.durable + 1;
        let cursor = |replica: &ReplicaBacklog| ReplicaCursor {
            replica: replica.name.clone(),
            next: replica.cursor(end),
        };
        self.replicas.iter().map(cursor).collect()
    }

    /// Appends a metadata record to `bytes` (RELAY-14). It lists the clients whose delivery is ahead of their
    /// replica's cursor, and the gaps left by deleted segments. An empty record is omitted.
    fn encode_progress_record(&mut self, bytes: &mut Vec<u8>, now: UnixMillis) {
        let end = self.durable + 1;
        let mut progress = ProgressRecord::default();
        for replica in &self.replicas {
            let cursor = replica.cursor(end);
            for client in replica.progress(end) {
                if client.next > cursor {
                    progress.ahead.push((replica.name.clone(), client.speaker, client.next));
                }
            }
        }
        for (segment, next_segment) in self.segments.iter().zip(self.segments.iter().skip(1)) {
            let gap_start = segment.last + 1;
            if gap_start < next_segment.first {
                progress.missing.push((gap_start, next_segment.first));
            }
        }
        if progress != ProgressRecord::default() {
            MetadataRecord::Progress(progress).encode(bytes, self.next, now, &self.salt);
        }
        self.progress_moved = false;
        self.is_gap_new = false;
    }

    /// Marks the queue as unwritable, and truncates the current segment to its durable length (RELAY-6).
    fn mark_unwritable(&mut self, error: DiskError) -> DiskError {
        self.failures += 1;
        if let Some(current) = self.segments.back() {
            // If truncation fails, the leftover data is either complete records of unacknowledged bodies or
            // invalid bytes. Recovery keeps the former and skips the latter.
            let _ = self.disk.truncate(&file_name(current.number), current.end);
        }
        self.broken = Some(error.clone());
        error
    }

    /// Deletes a segment, and counts its undelivered bodies as dropped for each replica.
    pub(super) fn drop_segment(&mut self, index: usize, reason: DropReason) {
        let Some(removed) = self.remove_segment(index) else { return };
        for replica in &mut self.replicas {
            let lost = replica.drop_segment_bodies(&self.segments, &removed);
            match reason {
                DropReason::Expired => replica.dropped.age += lost,
                DropReason::QueueFull => replica.dropped.bytes += lost,
            }
        }
        self.mark_cursors_moved();
    }

    /// Removes the segments from which no replica needs any more request bodies. The replicas' delivery
    /// cursors must already be durable, so that recovery does not report the missing segments as damage.
    fn remove_delivered_segments(&mut self) {
        let Some(passed) = self.min_cursor() else { return };
        while self.segments.len() > 1 && self.segments[0].last < passed {
            self.remove_segment(0);
        }
    }

    /// Returns the lowest sequence number that any replica still needs.
    fn min_cursor(&self) -> Option<u64> {
        self.replicas.iter().map(|sender| sender.cursor(self.durable + 1)).min()
    }

    fn remove_segment(&mut self, index: usize) -> Option<Segment> {
        let gone = self.segments.remove(index)?;
        // If the removal fails, the next startup finds the file and removes it as already delivered.
        let _ = self.disk.remove(&file_name(gone.number));
        Some(gone)
    }

    /// Restores a replica's delivery state from the recovered cursors (RELAY-9).
    fn restore_backlog(&self, name: &str, contents: &RecoveredQueueState) -> ReplicaBacklog {
        let first = self.segments.front().map_or(self.next, |segment| segment.first);
        let cursor = contents.cursors.get(name).copied().unwrap_or(first).max(first);
        let from = |client: &QueueClient| contents.client_cursor(name, client, cursor);
        let mut backlog = ReplicaBacklog::new(name.to_owned(), &self.segments, from);
        backlog.dropped.damage = contents.count_lost_from(cursor);
        backlog
    }
}

/// Returns the name and the number of waiting bodies of each replica that is no longer `configured`. Replicas
/// without waiting bodies are left out.
fn count_bodies_of_removed_replicas(
    contents: &RecoveredQueueState,
    configured: &[String],
) -> Vec<(String, u64)> {
    let removed = contents.cursors.iter().filter(|(name, _)| !configured.contains(name));
    removed
        .map(|(name, cursor)| (name.clone(), count_bodies_from(&contents.segments, *cursor)))
        .filter(|(_, bodies)| *bodies > 0)
        .collect()
}

/// Truncates a torn write (RELAY-7), and syncs all recovered data (RELAY-8).
fn make_durable<D: Disk>(disk: &mut D, contents: &RecoveredQueueState) -> Result<(), DiskError> {
    if let Some(file) = &contents.incomplete_file {
        disk.remove(file)?;
    }
    if let Some((file, end)) = &contents.torn {
        disk.truncate(file, *end)?;
    }
    for segment in &contents.segments {
        disk.sync(&file_name(segment.number))?;
    }
    disk.sync_folder()
}

/// Returns the number of bodies at or after `cursor`.
fn count_bodies_from(segments: &[Segment], cursor: u64) -> u64 {
    let waiting = |segment: &Segment| {
        let passed = cursor.saturating_sub(segment.first);
        segment.bodies.saturating_sub(passed)
    };
    segments.iter().filter(|segment| segment.last >= cursor).map(waiting).sum()
}
