//! Recovers a queue from disk: its bodies, each replica's progress, torn writes and damage (RELAY-7 and
//! RELAY-9).
//!
//! This module does not write to disk. [`super::RelayQueue::open`] applies the repairs. Invariant: no file
//! content causes a panic, and only an unknown version or a failing disk causes an error.

use std::collections::BTreeMap;

use super::{
    clients::QueueClient,
    format::{
        MAX_RECORD_BYTES, MetadataRecord, ProgressRecord, QueueRecord, QueueSegmentHeader, RecordKind,
        RecordScanner, ReplicaCursor, SEGMENT_HEADER_BYTES, ScanItem,
    },
    pieces::read_pieces,
    segment::{BodyLocation, Segment},
    store::MAX_SEGMENT_BYTES,
};
use quorate_disk::{Disk, DiskError, HeaderError, Salt};

/// A summary of what was recovered when a queue was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueRecovery {
    /// The number of bodies in the queue's files, including delivered ones.
    pub bodies: u64,
    /// The number of bodies pending for the replica that is furthest behind.
    pub waiting: u64,
    /// The number of bytes of an unfinished write that were truncated.
    pub torn_bytes: u64,
    /// The file ranges that are corrupt or unreadable.
    pub damage: Vec<DamagedRange>,
    /// The number of bodies lost to damage that some replica had not yet received.
    pub lost_bodies: u64,
    /// The replicas that have a cursor but are no longer configured, each with its number of pending bodies.
    pub forgotten: Vec<(String, u64)>,
}

/// A corrupt or unreadable range of a queue file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: cannot read {bytes} bytes at offset {offset}")]
pub struct DamagedRange {
    pub file: String,
    pub offset: u64,
    /// The length of the range in bytes.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueOpenError {
    /// The disk failed. Retry once it works again.
    #[error("the queue cannot be read: {0}")]
    Disk(#[from] DiskError),
    #[error(
        "{file} has format version {version}, which this version does not support: start the version \
         of quorate that wrote it until the queue is empty, or choose another directory with --queue"
    )]
    Version { file: String, version: u32 },
}

#[derive(Debug, Default)]
pub(super) struct RecoveredQueueState {
    /// The segments, oldest first.
    pub(super) segments: Vec<Segment>,
    /// The sequence number of each replica's first body without a final delivery outcome.
    pub(super) cursors: BTreeMap<String, u64>,
    /// For each replica and client, the sequence number of the client's first undelivered body, if that is
    /// known to be past the replica's cursor.
    ahead: BTreeMap<(String, QueueClient), u64>,
    /// The sequence number of the next body.
    pub(super) next: u64,
    /// The sequence number of the newest body that exists or is known to have existed.
    pub(super) durable: u64,
    /// Whether any sequence number has been read yet.
    has_sequence: bool,
    /// The number of the newest file, readable or not.
    pub(super) newest: u64,
    /// The ranges of lost sequence numbers, each with an exclusive end.
    lost: Vec<(u64, u64)>,
    /// The ranges of sequence numbers whose segments were deleted to free space, according to a metadata
    /// record. Those request bodies were already counted as dropped.
    missing: Vec<(u64, u64)>,
    /// The queue's salt, if any segment header is readable.
    pub(super) salt: Option<Salt>,
    /// The file name and length to which the newest segment must be truncated, if it ends in a torn write.
    pub(super) torn: Option<(String, u64)>,
    /// The newest file, if its header was never completely written. It must be removed.
    pub(super) incomplete_file: Option<String>,
    pub(super) report: QueueRecovery,
    reads: ReadSummary,
}

/// Whether any read succeeded during recovery, and the first read error.
#[derive(Debug, Default)]
struct ReadSummary {
    has_any_succeeded: bool,
    error: Option<DiskError>,
}

impl ReadSummary {
    fn record_read(&mut self, has_succeeded: bool, error: Option<DiskError>) {
        self.has_any_succeeded |= has_succeeded;
        self.error = self.error.take().or(error);
    }
}

pub(super) fn file_name(segment: u64) -> String {
    format!("{segment:016}.relay")
}

/// Reads every segment file, and returns the queue's state together with the repairs that it needs.
pub(super) fn read_all_segments<D: Disk>(disk: &D) -> Result<RecoveredQueueState, QueueOpenError> {
    let numbers = segment_numbers(disk)?;
    let first_sequence = 1;
    let mut contents = RecoveredQueueState { next: first_sequence, ..RecoveredQueueState::default() };
    // Read all headers first, because a file with a damaged header needs the salt of another file.
    let mut headers = Vec::new();
    for number in numbers {
        headers.push((number, contents.read_header(disk, number)?));
    }

    let newest_number = headers.last().map(|(number, _)| *number);
    contents.newest = newest_number.unwrap_or(0);
    for (number, header) in headers {
        let is_newest = Some(number) == newest_number;
        contents.read_segment(disk, number, header, is_newest)?;
    }
    // RELAY-7: if nothing at all is readable, the disk has failed, and the data may be intact.
    if !contents.reads.has_any_succeeded
        && let Some(error) = contents.reads.error
    {
        return Err(error.into());
    }
    // A new body must not get a number that a replica's cursor has passed, or it would never be sent.
    for cursor in contents.cursors.values() {
        contents.next = contents.next.max(*cursor);
    }
    Ok(contents)
}

impl RecoveredQueueState {
    /// Reads the header of a segment file and stores its salt. Returns `None` if the header is damaged.
    fn read_header<D: Disk>(
        &mut self,
        disk: &D,
        number: u64,
    ) -> Result<Option<QueueSegmentHeader>, QueueOpenError> {
        let file = file_name(number);
        let header_bytes = disk.len(&file)?.min(SEGMENT_HEADER_BYTES as u64);
        let bytes = usize::try_from(header_bytes).expect("a header is short");
        let pieces = read_pieces(disk, &file, 0, bytes);
        self.reads.record_read(pieces.is_any_read, pieces.error);
        match QueueSegmentHeader::decode(&pieces.bytes) {
            Ok(header) => {
                self.salt = Some(header.salt);
                Ok(Some(header))
            }
            Err(HeaderError::Malformed) => Ok(None),
            Err(HeaderError::Version(version)) => Err(QueueOpenError::Version { file, version }),
        }
    }

    /// Adds one segment file to the recovered state. `header` is `None` if the file's header is unreadable.
    fn read_segment<D: Disk>(
        &mut self,
        disk: &D,
        number: u64,
        header: Option<QueueSegmentHeader>,
        is_newest: bool,
    ) -> Result<(), QueueOpenError> {
        let file = file_name(number);
        let length = disk.len(&file)?;
        if header.is_none() && is_newest && length <= SEGMENT_HEADER_BYTES as u64 {
            // RELAY-2: a crash interrupted the creation of this file. It holds no bodies, because the header
            // is synced before the first one.
            self.report.torn_bytes = length;
            self.incomplete_file = Some(file);
            return Ok(());
        }
        // Limit memory use by reading no more than the largest segment that the queue can write.
        let max_length = MAX_SEGMENT_BYTES + MAX_RECORD_BYTES as u64;
        let read_length = usize::try_from(length.min(max_length)).expect("a segment fits into memory");
        let pieces = read_pieces(disk, &file, 0, read_length);
        let is_damaged = pieces.error.is_some();
        self.reads.record_read(pieces.is_any_read, pieces.error);
        if length > max_length {
            self.record_damage(&file, max_length, length - max_length);
        }
        let salt = match header {
            Some(header) => {
                self.apply_header(header);
                header.salt
            }
            None => {
                self.record_damage(&file, 0, length.min(SEGMENT_HEADER_BYTES as u64));
                // All files share one salt. If no header has it, no record can be verified.
                let Some(salt) = self.salt else {
                    self.segments.push(Segment::empty(number, self.next, read_length as u64, None));
                    return Ok(());
                };
                salt
            }
        };
        let records = pieces.bytes.get(SEGMENT_HEADER_BYTES..).unwrap_or_default();
        // A write torn by a power failure is still readable, so unreadable data counts as damage.
        let may_be_torn = is_newest && !is_damaged;
        self.read_records(&file, number, records, salt, may_be_torn);
        Ok(())
    }

    /// Advances the sequence numbers to those in a segment's header. It names the newest body that was durable,
    /// so any that are missing up to there are lost.
    fn apply_header(&mut self, header: QueueSegmentHeader) {
        self.advance_to(header.durable + 1);
        self.durable = self.durable.max(header.durable);
        self.next = self.next.max(header.first);
    }

    /// Scans the records of segment `number`, and adds the segment to the recovered state. Invalid bytes
    /// count as damage, except that they count as a torn write at the end of a file that `may_be_torn`.
    fn read_records(&mut self, file: &str, number: u64, bytes: &[u8], salt: Salt, may_be_torn: bool) {
        let mut scanner = RecordScanner::new(bytes, &salt);
        let mut segment = Segment::empty(number, self.next, SEGMENT_HEADER_BYTES as u64, Some(salt));
        // The (offset, length) of each invalid range that is not yet classified as damage or as a torn write.
        let mut invalid_ranges: Vec<(u64, u64)> = Vec::new();
        // The sequence number that the next record has if none is missing. It is separate from `self.next`,
        // which a duplicate of this file may already have advanced.
        let mut expected_sequence = None;
        loop {
            let offset = (SEGMENT_HEADER_BYTES + scanner.offset()) as u64;
            match scanner.next() {
                Some(ScanItem::Record(record)) => {
                    let may_have_gap =
                        !invalid_ranges.is_empty() || expected_sequence != Some(record.head.sequence);
                    if may_have_gap {
                        // A missing record may have changed the client, so the next bodies get the default one.
                        segment.current_client = QueueClient::default();
                    }
                    let is_body = record.head.kind == RecordKind::Body;
                    // Only a body uses up a sequence number.
                    expected_sequence = record.head.sequence.checked_add(u64::from(is_body));
                    // A valid record follows these ranges, so they cannot be a torn write.
                    for (offset, bytes) in invalid_ranges.drain(..) {
                        self.record_damage(file, offset, bytes);
                    }
                    self.apply_record(&record, offset, &mut segment);
                    segment.end = (SEGMENT_HEADER_BYTES + scanner.offset()) as u64;
                }
                Some(ScanItem::Damaged { bytes } | ScanItem::Tail { bytes }) => {
                    invalid_ranges.push((offset, bytes as u64));
                }
                None => break,
            }
        }
        self.classify_tail(file, segment.end, invalid_ranges, may_be_torn);
        self.report.bodies += segment.bodies;
        self.segments.push(segment);
    }

    /// Records the invalid ranges (offset and length) after a file's last valid record, which ends at
    /// `valid_end`. They count as a torn write if the file `may_be_torn`, and otherwise as damage.
    fn classify_tail(
        &mut self,
        file: &str,
        valid_end: u64,
        invalid_ranges: Vec<(u64, u64)>,
        may_be_torn: bool,
    ) {
        let trailing_bytes: u64 = invalid_ranges.iter().map(|(_, bytes)| bytes).sum();
        if trailing_bytes > 0 && may_be_torn {
            self.report.torn_bytes = trailing_bytes;
            self.torn = Some((file.to_owned(), valid_end));
        } else {
            for (offset, bytes) in invalid_ranges {
                self.record_damage(file, offset, bytes);
            }
        }
    }

    /// Adds a body to the segment's index, or applies a record of cursors or metadata.
    fn apply_record(&mut self, record: &QueueRecord<'_>, offset: u64, segment: &mut Segment) {
        let sequence = record.head.sequence;
        self.advance_to(sequence);
        match record.head.kind {
            RecordKind::Body => {
                let bytes = record.head.record_bytes() as u64;
                let at = record.head.at;
                let client = segment.current_client.clone();
                let is_copy = false; // On disk, a body that eviction copied looks like any other.
                segment.add(&client, BodyLocation { sequence, offset, bytes, at }, is_copy);
                // `next` is the number for the next new body, and `durable` that of the newest one on disk.
                self.next = self.next.max(sequence + 1);
                self.durable = self.durable.max(sequence);
            }
            RecordKind::Cursors => {
                // Metadata records are also stored under this kind, so try both forms. If neither fits, the
                // older cursors stay, which at worst sends some bodies again (RELAY-9).
                if let Ok(cursors) = borsh::from_slice::<Vec<ReplicaCursor>>(record.payload) {
                    self.cursors = cursors.into_iter().map(|cursor| (cursor.replica, cursor.next)).collect();
                } else if let Some(note) = MetadataRecord::decode(record.payload) {
                    self.apply_metadata_record(note, segment);
                }
            }
        }
    }

    /// Applies a metadata record to the recovered state (RELAY-14).
    fn apply_metadata_record(&mut self, note: MetadataRecord, segment: &mut Segment) {
        match note {
            MetadataRecord::Speaker(client) => segment.current_client = client,
            MetadataRecord::Progress(ProgressRecord { ahead, missing }) => {
                // `ahead` lists the clients whose delivery is past their replica's cursor. Entries of older
                // records stay valid, and are kept for a replica that is removed and later added again.
                for (replica, client, first_undelivered) in ahead {
                    self.ahead.insert((replica, client), first_undelivered);
                }
                // `missing` lists all ranges of sequence numbers whose segments were deleted to free space.
                self.missing = missing;
            }
        }
    }

    /// Returns the sequence number of the first body of `client` that `replica` still needs, given that
    /// replica's overall `cursor`.
    pub(super) fn client_cursor(&self, replica: &str, client: &QueueClient, cursor: u64) -> u64 {
        let ahead = self.ahead.get(&(replica.to_owned(), client.clone()));
        ahead.copied().unwrap_or(cursor).max(cursor)
    }

    /// Advances the expected sequence number to `sequence`, and records any skipped request bodies as lost.
    /// Bodies before the oldest file do not count as lost, because they were already delivered or dropped.
    fn advance_to(&mut self, sequence: u64) {
        if self.has_sequence && sequence > self.next {
            self.lost.push((self.next, sequence));
        }
        self.has_sequence = true;
        self.next = self.next.max(sequence);
    }

    /// Returns the number of bodies that were lost to damage, from the sequence number `cursor` on.
    pub(super) fn count_lost_from(&self, cursor: u64) -> u64 {
        let mut total = 0;
        for &(lost_start, lost_end) in &self.lost {
            let start = lost_start.max(cursor);
            // Bodies whose segment was deleted to free space are already counted as dropped.
            let mut already_counted = 0;
            for &(missing_start, missing_end) in &self.missing {
                let overlap_start = start.max(missing_start);
                let overlap_end = lost_end.min(missing_end);
                already_counted += overlap_end.saturating_sub(overlap_start);
            }
            total += lost_end.saturating_sub(start).saturating_sub(already_counted);
        }
        total
    }

    fn record_damage(&mut self, file: &str, offset: u64, bytes: u64) {
        self.report.damage.push(DamagedRange { file: file.to_owned(), offset, bytes });
    }
}

/// Returns the sorted numbers of the segments in the directory. Other files are ignored.
fn segment_numbers<D: Disk>(disk: &D) -> Result<Vec<u64>, DiskError> {
    let mut numbers: Vec<u64> = disk
        .list()?
        .iter()
        .filter_map(|name| {
            let number = name.strip_suffix(".relay")?.parse().ok()?;
            // Accept only the exact name that the queue writes, with all its leading zeros.
            (file_name(number) == *name).then_some(number)
        })
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}
