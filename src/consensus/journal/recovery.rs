//! Reads a journal at startup: finds its records and their end, and decides whether data after the end is a
//! torn write or corruption (rules JOURNAL-5 and JOURNAL-6).
//!
//! This module does not modify the disk. [`super::Journal::open`] does that, based on the result. Invariant:
//! every record that was reported as durable is read back, or an error is returned.

use std::collections::BTreeMap;

use super::format::{
    EntryLocation, JournalEntry, JournalIdentity, JournalRecord, JournalRecordHeader, JournalSegmentHeader,
    RECORD_MAGIC, RecordChecksum, SEGMENT_BYTES, SEGMENT_HEADER_BYTES,
};
use quorate_disk::{Disk, DiskError, HeaderError, Salt};

/// A summary of what was found when a journal was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalRecovery {
    pub entries: u64,
    /// The number of segments, or 0 for a new journal.
    pub segments: u64,
    /// The number of the first segment. It is 1 unless older segments were removed (JOURNAL-9).
    pub first_segment: u64,
    /// The torn write that was truncated from the end, if any.
    pub torn: Option<TornTail>,
}

/// The remains of a write that was never reported as durable, and that recovery has truncated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("truncated {bytes} bytes of an incomplete write at byte {offset} of {file}")]
pub struct TornTail {
    pub file: String,
    /// The byte offset at which the file was truncated.
    pub offset: u64,
    /// The number of bytes that were removed.
    pub bytes: u64,
}

/// The reason why a journal cannot be opened. In every case the replica must not sign anything.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalOpenError {
    /// A disk operation failed. Retry once the disk works again.
    #[error("the journal cannot be read: {0}")]
    Disk(#[from] DiskError),
    /// The journal belongs to another replica or cluster. Configure the correct directory or key.
    #[error(
        "{file} belongs to the replica with key {} of cluster {}, not to key {} of cluster {}: give \
         each replica its own data directory",
        found.key, found.cluster, expected.key, expected.cluster
    )]
    Foreign { file: String, found: Box<JournalIdentity>, expected: Box<JournalIdentity> },
    /// The journal was written by a newer release, which must be used to open it.
    #[error("{file} has format version {version}, which this release does not support: use a newer release")]
    Version { file: String, version: u32 },
    /// Durable records have been lost, so this replica's key must not sign again.
    #[error(
        "{file} is damaged at byte {offset}: {damage}. Votes may be missing, so this replica must not \
             sign with its key again: keep the directory as it is, and restore it only from a copy made \
             after this replica stopped. Without such a copy, the replica needs a new key \
             (docs/recovery.md)"
    )]
    Damaged { file: String, offset: u64, damage: JournalDamage },
    /// The directory has held records but now has none, so this replica's key must not sign again.
    #[error(
        "the directory was used before, but contains no records. Votes may be missing, so this replica \
             must not sign with its key again: restore the directory only from a copy made after this \
             replica stopped. Without such a copy, the replica needs a new key (docs/recovery.md)"
    )]
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalDamage {
    #[error("segment {segment} is missing")]
    MissingSegment { segment: u64 },
    #[error("the segment header is corrupt")]
    Header,
    /// The header is intact, but does not follow on from the previous segment.
    #[error("the segment's header does not match the end of the previous segment")]
    Discontinuous,
    #[error("the file exceeds the maximum segment size")]
    TooLong,
    /// An expected record is missing or corrupt, and a later record or segment proves that it was durable.
    #[error("record {sequence} is missing or corrupt, although later data shows that it was durably written")]
    Record { sequence: u64 },
}

/// The state of a journal after its last valid record.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalEnd {
    /// The salt of each segment, by segment number.
    pub(super) salts: BTreeMap<u64, Salt>,
    /// The last record's sequence number.
    pub(super) sequence: u64,
    pub(super) last_checksum: RecordChecksum,
    /// The offset in the last segment at which the valid records end.
    pub(super) offset: u64,
    /// The number of a final segment that has no valid header yet and must be removed.
    pub(super) headerless_segment: Option<u64>,
    /// The data after the last valid record, which must be truncated.
    pub(super) torn: Option<TornTail>,
}

pub(super) fn file_name(segment: u64) -> String {
    format!("{segment:016}.journal")
}

impl JournalEnd {
    /// Returns whether `header` belongs to `segment`, and follows the last valid record without a gap.
    fn is_continued_by(&self, segment: u64, header: &JournalSegmentHeader) -> bool {
        let next_sequence = self.sequence + 1;
        header.segment == segment
            && header.first_sequence == next_sequence
            && header.previous == self.last_checksum
    }
}

/// Reads all segments in order and calls `visit` for every entry. Returns where the valid records end, or an
/// error if a segment is missing, damaged or from another journal.
pub(super) fn read_all_segments<D: Disk>(
    disk: &D,
    identity: JournalIdentity,
    visit: &mut impl FnMut(JournalEntry<'_>),
) -> Result<JournalEnd, JournalOpenError> {
    let mut end = JournalEnd::default();
    let segments = list_segment_numbers(disk)?;
    let (Some(first), Some(last)) = (segments.first().copied(), segments.last().copied()) else {
        return Ok(end);
    };
    for (index, segment) in (0..).zip(segments) {
        // A file name may contain `u64::MAX`, so avoid overflow.
        let expected = first.saturating_add(index);
        let file = file_name(segment);
        if segment != expected {
            let damage = JournalDamage::MissingSegment { segment: expected };
            return Err(JournalOpenError::Damaged { file: file_name(expected), offset: 0, damage });
        }
        let bytes = read_segment_file(disk, &file)?;
        let is_last = segment == last;
        let is_first = segment == first;
        let header = match JournalSegmentHeader::decode(&bytes) {
            Ok(header) => header,
            Err(HeaderError::Malformed) if is_last && may_be_half_created(segment, is_first, &bytes) => {
                end.headerless_segment = Some(segment);
                end.torn = Some(TornTail { file, offset: 0, bytes: bytes.len() as u64 });
                break;
            }
            Err(HeaderError::Malformed) => {
                return Err(JournalOpenError::Damaged { file, offset: 0, damage: JournalDamage::Header });
            }
            Err(HeaderError::Version(version)) => return Err(JournalOpenError::Version { file, version }),
        };
        if header.identity != identity {
            return Err(JournalOpenError::Foreign {
                file,
                found: Box::new(header.identity),
                expected: Box::new(identity),
            });
        }
        if is_first && segment > 1 {
            // JOURNAL-9: the earlier segments were removed, so take their end from this header.
            end.sequence = header.first_sequence.saturating_sub(1);
            end.last_checksum = header.previous;
        }
        if !end.is_continued_by(segment, &header) {
            return Err(JournalOpenError::Damaged { file, offset: 0, damage: JournalDamage::Discontinuous });
        }
        end.salts.insert(segment, header.salt);
        read_records(&mut end, &bytes, segment, &header.salt, visit);
        classify_tail(&mut end, &bytes, file, &header.salt, is_last)?;
    }
    Ok(end)
}

/// Returns whether a crash may have interrupted the creation of the last segment (JOURNAL-2). It then has no
/// records. It is also not the only one left after pruning, which keeps the last records (JOURNAL-9).
const fn may_be_half_created(segment: u64, is_first: bool, bytes: &[u8]) -> bool {
    let has_no_records = bytes.len() <= SEGMENT_HEADER_BYTES;
    let lacks_predecessor = is_first && segment != 1;
    has_no_records && !lacks_predecessor
}

/// Reads records until the next bytes are not the expected record (JOURNAL-5). Calls `visit` for each, and
/// advances `end` past it.
fn read_records(
    end: &mut JournalEnd,
    bytes: &[u8],
    segment: u64,
    salt: &Salt,
    visit: &mut impl FnMut(JournalEntry<'_>),
) {
    let mut at = SEGMENT_HEADER_BYTES;
    while let Some(record) = JournalRecord::decode(&bytes[at..], salt) {
        if record.head.sequence != end.sequence + 1 || record.head.previous != end.last_checksum {
            break;
        }
        let offset = at as u64;
        end.sequence = record.head.sequence;
        end.last_checksum = record.seal;
        let location = EntryLocation { segment, offset, payload_bytes: record.head.payload_bytes };
        visit(JournalEntry { location, kind: record.head.kind, payload: record.payload });
        at += record.head.record_bytes();
    }
    end.offset = at as u64;
}

/// Classifies any data in the segment `bytes` after the last valid record (JOURNAL-6). A torn write is stored
/// in `end`, and corruption is returned as an error. `is_last` is set for the journal's last segment.
fn classify_tail(
    end: &mut JournalEnd,
    bytes: &[u8],
    file: String,
    salt: &Salt,
    is_last: bool,
) -> Result<(), JournalOpenError> {
    let at = usize::try_from(end.offset).expect("the offset is inside a segment that is in memory");
    if at == bytes.len() {
        return Ok(());
    }
    let invalid_sequence = end.sequence + 1;
    // Only an unsynced record can be torn. A segment is synced before the next one is created, and the header
    // of a later record may show that this one was synced.
    if !is_last || was_durable(&bytes[at..], salt, invalid_sequence) {
        let damage = JournalDamage::Record { sequence: invalid_sequence };
        return Err(JournalOpenError::Damaged { file, offset: end.offset, damage });
    }
    end.torn = Some(TornTail { file, offset: end.offset, bytes: (bytes.len() - at) as u64 });
    Ok(())
}

/// Returns whether any record header in `bytes` shows that record `sequence` was durable.
fn was_durable(bytes: &[u8], salt: &Salt, sequence: u64) -> bool {
    (0..bytes.len()).any(|at| {
        bytes[at..].starts_with(&RECORD_MAGIC)
            && JournalRecordHeader::decode(&bytes[at..], salt).is_some_and(|head| head.durable >= sequence)
    })
}

/// Reads a whole segment into memory. A file that is longer than any segment can be is reported as damaged.
fn read_segment_file<D: Disk>(disk: &D, file: &str) -> Result<Vec<u8>, JournalOpenError> {
    let file_bytes = disk.len(file)?;
    match usize::try_from(file_bytes) {
        Ok(length) if file_bytes <= SEGMENT_BYTES => Ok(disk.read(file, 0, length)?),
        Ok(_) | Err(_) => Err(JournalOpenError::Damaged {
            file: file.to_owned(),
            offset: SEGMENT_BYTES,
            damage: JournalDamage::TooLong,
        }),
    }
}

/// Returns the numbers of the segments in the directory, in order. Ignores all other files.
fn list_segment_numbers<D: Disk>(disk: &D) -> Result<Vec<u64>, JournalOpenError> {
    let mut numbers: Vec<u64> = disk
        .list()?
        .iter()
        .filter_map(|name| {
            let number = name.strip_suffix(".journal")?.parse().ok()?;
            // Ignore other spellings of the number, such as `1.journal`.
            (file_name(number) == *name).then_some(number)
        })
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}
