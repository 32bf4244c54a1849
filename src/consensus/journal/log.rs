//! The journal's operations: open, append, sync, and read a single entry.
//!
//! The caller decides when to sync and what an entry means. Invariant: after the first failed write, nothing
//! more is written and every later operation fails.

use borsh::BorshSerialize;
use std::collections::BTreeMap;

use super::{
    format::{
        ChecksumMode, EntryLocation, JournalEntry, JournalIdentity, JournalRecord, JournalRecordHeader,
        JournalSegmentHeader, MAX_ENTRY_BYTES, RECORD_CHECKSUM_BYTES, RECORD_HEAD_BYTES, RecordChecksum,
        SEGMENT_BYTES, SEGMENT_HEADER_BYTES,
    },
    recovery::{JournalOpenError, JournalRecovery, TornTail, file_name, read_all_segments},
};
use quorate_disk::{DIRECT_IO_ALIGNMENT, Disk, DiskError, Salt};

/// The name of the empty marker file that shows that the journal has held durable records (JOURNAL-10).
pub const JOURNAL_MARKER_FILE: &str = "begun";

/// The minimum payload size at which a record's checksum uses the fast hash (XXH3) instead of SHA-256 alone.
/// For smaller payloads the saving is negligible compared with a disk flush.
const MIN_FAST_HASH_BYTES: u32 = 16 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct JournalConfig {
    /// The cluster and replica that the journal belongs to.
    pub identity: JournalIdentity,
    pub salt: Salt,
    /// The size at which a new segment is started, capped at [`SEGMENT_BYTES`]. Replicas use that maximum,
    /// and tests use smaller values.
    pub segment_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalError {
    /// The entry is too large and was not written. The journal is unchanged.
    #[error("an entry of {bytes} bytes is over the journal's limit of {MAX_ENTRY_BYTES}")]
    TooLarge { bytes: usize },
    /// This or an earlier write or sync failed. The process must restart and reopen the journal.
    #[error("the journal failed and accepts no further writes: {0}")]
    Failed(DiskError),
    /// An old segment could not be removed. The journal remains usable, and the next call retries the
    /// removal.
    #[error("cannot remove an old journal segment, so its disk space is not freed: {0}")]
    NotRemoved(DiskError),
    /// An old entry could not be read. The journal remains usable.
    #[error("an entry cannot be read from the journal: {0}")]
    Unreadable(DiskError),
    /// An old entry is corrupt. The journal remains usable.
    #[error("the entry at byte {offset} of {file} is damaged")]
    Damaged { file: String, offset: u64 },
}

/// A replica's write-ahead log. See the module documentation for its rules.
#[derive(Debug)]
pub struct Journal<D> {
    disk: D,
    config: JournalConfig,
    salts: BTreeMap<u64, Salt>,
    /// The number of the current segment, or 0 before the first is created.
    segment: u64,
    salt: Salt,
    file: String,
    /// The size of the current segment in bytes.
    offset: u64,
    /// The sequence number of the last appended record, or 0 if there is none.
    sequence: u64,
    /// The sequence number of the last durable record.
    durable: u64,
    last_checksum: RecordChecksum,
    /// Whether [`JOURNAL_MARKER_FILE`] exists (JOURNAL-10).
    has_marker_file: bool,
    /// Whether the oldest segment's file has been deleted, although the deletion may not be durable yet.
    oldest_is_deleted: bool,
    failed: Option<DiskError>,
    /// The reusable buffer in which records are assembled.
    buffer: Vec<u8>,
    /// The minimum payload size for which the record checksum uses the fast hash (XXH3).
    fast_hash_threshold: u32,
}

impl<D: Disk> Journal<D> {
    /// Opens the journal in the disk's directory, or creates one if the directory is empty. Calls `visit` for
    /// every entry in append order. The visited entries are only valid and durable if the result is `Ok`.
    ///
    /// # Errors
    /// Returns a [`JournalOpenError`] that describes the problem, its location and the fix. The replica must
    /// not sign anything in that case.
    pub fn open(
        disk: D,
        config: JournalConfig,
        mut visit: impl FnMut(JournalEntry<'_>),
    ) -> Result<(Self, JournalRecovery), JournalOpenError> {
        const NO_SEGMENT: u64 = 0;
        const FIRST_SEGMENT: u64 = 1;
        let mut recovery = JournalRecovery::default();
        let end = read_all_segments(&disk, config.identity, &mut |entry| {
            recovery.entries += 1;
            visit(entry);
        })?;
        let (segment, salt) = match end.salts.last_key_value() {
            Some((last_segment, salt)) => (*last_segment, *salt),
            None => (NO_SEGMENT, config.salt),
        };
        recovery.first_segment = end.salts.first_key_value().map_or(FIRST_SEGMENT, |(first, _)| *first);
        recovery.segments = end.salts.len() as u64;
        let has_marker_file = disk.list()?.iter().any(|name| name == JOURNAL_MARKER_FILE);
        // JOURNAL-10: the marker file is created only after the first sync, and segments are removed only
        // after later ones have records.
        let once_had_records = has_marker_file || recovery.first_segment > FIRST_SEGMENT;
        if once_had_records && recovery.entries == 0 {
            return Err(JournalOpenError::Lost);
        }
        let mut journal = Self {
            disk,
            config,
            salts: end.salts,
            segment,
            salt,
            file: file_name(segment),
            offset: end.offset,
            sequence: end.sequence,
            durable: end.sequence,
            last_checksum: end.last_checksum,
            has_marker_file,
            oldest_is_deleted: false,
            failed: None,
            buffer: Vec::new(),
            fast_hash_threshold: u32::MAX,
        };

        journal.discard_crash_leftovers(end.headerless_segment, end.torn.as_ref())?;
        recovery.torn = end.torn;
        if segment == NO_SEGMENT {
            journal.create_segment()?;
        } else {
            // JOURNAL-7: a killed process may have left entries that it never synced.
            journal.disk.sync(&journal.file)?;
            journal.disk.sync_folder()?;
        }
        // The previous process may have crashed between its first sync and creating the marker file.
        if recovery.entries > 0 {
            journal.create_marker_file()?;
        }
        Ok((journal, recovery))
    }

    /// Discards what a crash left behind: a last segment without a header, or else a torn write (JOURNAL-6).
    fn discard_crash_leftovers(
        &mut self,
        headerless_segment: Option<u64>,
        torn: Option<&TornTail>,
    ) -> Result<(), DiskError> {
        if let Some(headerless) = headerless_segment {
            self.disk.remove(&file_name(headerless))?;
            self.disk.sync_folder()?;
        } else if torn.is_some() {
            self.disk.truncate(&self.file, self.offset)?;
        }
        Ok(())
    }

    /// Enables the fast hash (XXH3) in the checksums of large entries from now on. Releases that only support
    /// format 1 cannot read such entries.
    pub const fn use_checksums(&mut self) {
        self.fast_hash_threshold = MIN_FAST_HASH_BYTES;
    }

    /// Appends an entry. It is durable after the next [`sync`](Self::sync).
    ///
    /// # Errors
    /// Returns [`JournalError::TooLarge`] if the payload exceeds the limit, or [`JournalError::Failed`] if
    /// this or an earlier write failed.
    pub fn append(&mut self, kind: u8, payload: &[u8]) -> Result<EntryLocation, JournalError> {
        self.append_with(kind, |bytes| bytes.extend_from_slice(payload))
    }

    /// Appends an entry like [`Self::append`], but serializes the payload into the record buffer, so that a block is
    /// copied only once.
    pub(crate) fn append_value(
        &mut self,
        kind: u8,
        value: &impl BorshSerialize,
    ) -> Result<EntryLocation, JournalError> {
        self.append_with(kind, |bytes| value.serialize(bytes).expect("writing to memory does not fail"))
    }

    pub(crate) const fn current_segment(&self) -> u64 {
        self.segment
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.config.segment_bytes.min(SEGMENT_BYTES)
    }

    /// Returns whether the current segment has room for an entry with a payload of this size.
    pub(crate) fn fits_in_segment(&self, payload_bytes: usize) -> bool {
        self.offset + (RECORD_HEAD_BYTES + payload_bytes + RECORD_CHECKSUM_BYTES) as u64
            <= self.segment_bytes()
    }

    /// Returns how many bytes to skip in `buffer` so that the next record's address is aligned like its file
    /// offset, which direct I/O needs. Growing the buffer or starting a new segment breaks the alignment,
    /// which only costs an extra copy.
    fn direct_io_padding(&self, buffer: &[u8]) -> usize {
        let file_offset = usize::try_from(self.offset).expect("a segment fits into memory");
        file_offset.wrapping_sub(buffer.as_ptr().addr()) % DIRECT_IO_ALIGNMENT
    }

    /// Appends an entry whose payload `write` adds to the record buffer, and returns its location. Starts a
    /// new segment if necessary.
    fn append_with(
        &mut self,
        kind: u8,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<EntryLocation, JournalError> {
        self.ensure_not_failed()?;
        let mut buffer = std::mem::take(&mut self.buffer);
        // The record is built at `start`, after padding. Its header is filled in last.
        let start = self.direct_io_padding(&buffer);
        buffer.resize(start + RECORD_HEAD_BYTES, 0);
        write(&mut buffer);
        let payload = &buffer[start + RECORD_HEAD_BYTES..];
        let too_large = JournalError::TooLarge { bytes: payload.len() };
        let payload_bytes = match u32::try_from(payload.len()) {
            Ok(bytes) if payload.len() <= MAX_ENTRY_BYTES => bytes,
            Ok(_) | Err(_) => return Err(too_large),
        };
        let record_bytes = (RECORD_HEAD_BYTES + payload.len() + RECORD_CHECKSUM_BYTES) as u64;

        // An empty segment accepts a record of any size, because a new one would have no more space.
        if !self.fits_in_segment(payload.len()) && self.offset > SEGMENT_HEADER_BYTES as u64 {
            self.sync()?;
            self.create_segment().map_err(|error| self.mark_failed(error))?;
        }
        let location = EntryLocation { segment: self.segment, offset: self.offset, payload_bytes };
        // A large payload goes through a fast hash first. A small one is covered byte for byte.
        let is_large = payload_bytes >= self.fast_hash_threshold;
        let head = JournalRecordHeader {
            sealing: if is_large { ChecksumMode::Checksum } else { ChecksumMode::Bytes },
            payload_bytes,
            kind,
            sequence: self.sequence + 1,
            durable: self.durable,
            previous: self.last_checksum,
        };
        let checksum = head.encode_into(&mut buffer[start..], &self.salt);
        buffer.extend_from_slice(&checksum);
        self.disk.append(&self.file, &buffer[start..]).map_err(|error| self.mark_failed(error))?;
        self.offset += record_bytes;
        self.sequence = head.sequence;
        self.last_checksum = checksum;
        self.buffer = buffer;
        Ok(location)
    }

    /// Makes all appended entries durable. Does nothing if there are no new entries.
    ///
    /// # Errors
    /// Returns [`JournalError::Failed`] if this or an earlier write failed. Entries appended since the last
    /// successful sync may be lost.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.ensure_not_failed()?;
        if self.durable < self.sequence {
            let synced = self.disk.sync(&self.file).and_then(|()| self.create_marker_file());
            synced.map_err(|error| self.mark_failed(error))?;
            self.durable = self.sequence;
        }
        Ok(())
    }

    /// Returns whether any appended entry is not yet durable.
    #[must_use]
    pub const fn is_dirty(&self) -> bool {
        self.durable < self.sequence
    }

    /// Syncs the journal and starts a new segment, unless the current one is empty (JOURNAL-9). Returns the
    /// number of the segment that will start with the next entry.
    ///
    /// # Errors
    /// Returns [`JournalError::Failed`] if this or an earlier write failed.
    pub fn rotate(&mut self) -> Result<u64, JournalError> {
        self.sync()?;
        if self.offset > SEGMENT_HEADER_BYTES as u64 {
            self.create_segment().map_err(|error| self.mark_failed(error))?;
        }
        Ok(self.segment)
    }

    /// Syncs the journal and removes all segments before `segment`, oldest first (JOURNAL-9). The newest
    /// segment that contains records is always kept, with any after it. Removed entries can no longer be
    /// read.
    ///
    /// # Errors
    /// Returns [`JournalError::Failed`] as [`Self::sync`] does. Returns [`JournalError::NotRemoved`] if a
    /// removal fails, in which case the next call resumes with that segment.
    pub fn remove_before(&mut self, segment: u64) -> Result<(), JournalError> {
        self.sync()?;
        let is_empty = self.offset <= SEGMENT_HEADER_BYTES as u64;
        let last_with_records = if is_empty { self.segment.saturating_sub(1) } else { self.segment };
        while let Some((oldest, _)) = self.salts.first_key_value()
            && *oldest < segment.min(last_with_records)
        {
            let oldest = *oldest;
            // An earlier call may have deleted the file and then failed to sync the directory.
            if !self.oldest_is_deleted {
                self.disk.remove(&file_name(oldest)).map_err(JournalError::NotRemoved)?;
                self.oldest_is_deleted = true;
            }
            self.disk.sync_folder().map_err(JournalError::NotRemoved)?;
            self.oldest_is_deleted = false;
            self.salts.remove(&oldest);
        }
        Ok(())
    }

    /// Returns an upper bound on the total size of `segment` and all later segments.
    #[must_use]
    pub fn max_bytes_from_segment(&self, segment: u64) -> u64 {
        self.salts.range(segment..).count() as u64 * self.segment_bytes()
    }

    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.salts.len()
    }

    /// Reads one entry and returns its kind and payload.
    ///
    /// # Errors
    /// Returns [`JournalError`] if the entry is unreadable or corrupt. Only [`JournalError::Failed`] affects
    /// the whole journal.
    pub fn read(&self, location: EntryLocation) -> Result<(u8, Vec<u8>), JournalError> {
        self.ensure_not_failed()?;
        let file = file_name(location.segment);
        let damaged = Self::damaged_entry_error(location);
        let Some(salt) = self.salts.get(&location.segment) else {
            return Err(damaged);
        };
        let record_bytes = RECORD_HEAD_BYTES + location.payload_bytes as usize + RECORD_CHECKSUM_BYTES;
        let mut bytes =
            self.disk.read(&file, location.offset, record_bytes).map_err(JournalError::Unreadable)?;
        let kind = match JournalRecord::decode(&bytes, salt) {
            Some(record) if record.head.payload_bytes == location.payload_bytes => record.head.kind,
            Some(_) | None => return Err(damaged),
        };
        bytes.truncate(record_bytes - RECORD_CHECKSUM_BYTES);
        bytes.drain(..RECORD_HEAD_BYTES);
        Ok((kind, bytes))
    }

    pub(crate) fn damaged_entry_error(location: EntryLocation) -> JournalError {
        JournalError::Damaged { file: file_name(location.segment), offset: location.offset }
    }

    /// Creates the marker file that shows that the journal has held durable records (JOURNAL-10).
    fn create_marker_file(&mut self) -> Result<(), DiskError> {
        if !self.has_marker_file {
            self.disk.create(JOURNAL_MARKER_FILE)?;
            self.disk.sync_folder()?;
            self.has_marker_file = true;
        }
        Ok(())
    }

    /// Creates the next segment (JOURNAL-2). The previous segment must already be durable.
    fn create_segment(&mut self) -> Result<(), DiskError> {
        let segment = self.segment + 1;
        let file = file_name(segment);
        let header = JournalSegmentHeader {
            identity: self.config.identity,
            segment,
            first_sequence: self.sequence + 1,
            previous: self.last_checksum,
            salt: self.config.salt,
        };
        self.disk.create(&file)?;
        self.disk.append(&file, &header.encode())?;
        self.disk.sync(&file)?;
        self.disk.sync_folder()?;
        self.salts.insert(segment, self.config.salt);
        self.salt = self.config.salt;
        self.segment = segment;
        self.file = file;
        self.offset = SEGMENT_HEADER_BYTES as u64;
        Ok(())
    }

    /// Returns an error if an earlier write failed (JOURNAL-8).
    fn ensure_not_failed(&self) -> Result<(), JournalError> {
        self.failed.as_ref().map_or(Ok(()), |error| Err(JournalError::Failed(error.clone())))
    }

    fn mark_failed(&mut self, error: DiskError) -> JournalError {
        self.failed = Some(error.clone());
        JournalError::Failed(error)
    }
}
