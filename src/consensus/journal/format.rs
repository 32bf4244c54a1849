//! The encoding and checksums of segment headers and records (rules JOURNAL-1, JOURNAL-3 and JOURNAL-4).
//!
//! This module does no file I/O and does not interpret checksum failures. Invariant: these functions only
//! return data whose checksum was verified.

use borsh::{BorshDeserialize, BorshSerialize};
use twox_hash::XxHash3_128;

use quorate_disk::{HeaderError, SALT_BYTES, Salt, decode_header, encode_header};
use quorate_types::{Digest, KeyId};

/// The maximum size of a segment. Recovery holds one segment in memory, and disk space is freed one segment
/// at a time.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// The maximum size of an entry's payload: the largest network frame, plus space for the data stored with it.
pub const MAX_ENTRY_BYTES: usize = 17 * 1024 * 1024;

pub(super) const SEGMENT_HEADER_BYTES: usize = 16 + 4 + 32 + 32 + 8 + 8 + 16 + SALT_BYTES + 16;

/// The size of a record header, including the header's checksum.
pub(super) const RECORD_HEAD_BYTES: usize = 4 + 4 + 1 + 8 + 8 + 16 + 8;

pub(super) const RECORD_CHECKSUM_BYTES: usize = 16;

/// The first bytes of every record. Recovery scans for them to find later records.
pub(super) const RECORD_MAGIC: [u8; 3] = *b"QrJ";

const SEGMENT_MAGIC: [u8; 16] = *b"quorate journal\n";

/// The format version in each segment's header.
pub const JOURNAL_FORMAT_VERSION: u32 = 1;

/// The location of a journal entry. It is valid for [`Journal::read`](super::Journal::read) until its segment
/// is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryLocation {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) payload_bytes: u32,
}

impl EntryLocation {
    #[must_use]
    pub const fn segment(&self) -> u64 {
        self.segment
    }

    /// Returns the entry's offset and the size of its payload.
    pub(crate) const fn within_segment(self) -> (u64, u32) {
        (self.offset, self.payload_bytes)
    }

    /// Returns the location of another entry in this segment, given the values of its [`Self::within_segment`].
    pub(crate) const fn in_same_segment(self, offset: u64, payload_bytes: u32) -> Self {
        Self { segment: self.segment, offset, payload_bytes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalEntry<'a> {
    pub location: EntryLocation,
    /// The entry type that the caller passed when appending.
    pub kind: u8,
    /// The bytes that the caller appended.
    pub payload: &'a [u8],
}

/// A record's checksum: 16 bytes of SHA-256 over the salt, header and payload. The next record's header
/// repeats it.
pub(super) type RecordChecksum = [u8; RECORD_CHECKSUM_BYTES];

/// The cluster and replica that a journal belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct JournalIdentity {
    /// SHA-256 of the cluster's first root.
    pub cluster: Digest,
    /// The replica's key.
    pub key: KeyId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct JournalSegmentHeader {
    pub(super) identity: JournalIdentity,
    /// The segment number, starting at 1.
    pub(super) segment: u64,
    pub(super) first_sequence: u64,
    /// The checksum of the previous segment's last record, or zeros in the first segment.
    pub(super) previous: RecordChecksum,
    pub(super) salt: Salt,
}

impl JournalSegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        encode_header(SEGMENT_MAGIC, JOURNAL_FORMAT_VERSION, self)
    }

    /// Decodes the header at the start of `bytes`, ignoring any trailing bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        match decode_header(SEGMENT_MAGIC, SEGMENT_HEADER_BYTES, bytes) {
            Some((JOURNAL_FORMAT_VERSION, header)) => Ok(header),
            Some((other, _)) => Err(HeaderError::Version(other)),
            None => Err(HeaderError::Malformed),
        }
    }
}

/// How a record's checksum covers its payload (JOURNAL-3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
pub(super) enum ChecksumMode {
    /// SHA-256 covers the payload directly. Every release can read this.
    Bytes = 1,
    /// SHA-256 covers the payload's XXH3-128 hash instead of the payload, which detects corruption at a tenth
    /// of the cost. XXH3 is not cryptographic, but the salted checksum of the record header prevents forged
    /// records.
    Checksum = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct JournalRecordHeader {
    pub(super) sealing: ChecksumMode,
    pub(super) payload_bytes: u32,
    pub(super) kind: u8,
    /// The sequence number, which starts at 1 and continues across segments.
    pub(super) sequence: u64,
    /// The sequence number of the newest record that was durable when this one was appended, or 0 if there
    /// was none.
    pub(super) durable: u64,
    /// The checksum of the previous record, or zeros in the very first record.
    pub(super) previous: RecordChecksum,
}

impl JournalRecordHeader {
    /// Returns the size of the whole record.
    pub(super) const fn record_bytes(&self) -> usize {
        RECORD_HEAD_BYTES + self.payload_bytes as usize + RECORD_CHECKSUM_BYTES
    }

    /// Decodes the header at the start of `bytes`. Returns `None` if there is no header or its checksum does
    /// not match.
    pub(super) fn decode(bytes: &[u8], salt: &Salt) -> Option<Self> {
        let (head, _) = bytes.split_at_checked(RECORD_HEAD_BYTES)?;
        let (covered, check) = head.split_at(RECORD_HEAD_BYTES - 8);
        if covered[..RECORD_MAGIC.len()] != RECORD_MAGIC || header_checksum(salt, covered) != *check {
            return None;
        }
        let head: Self = borsh::from_slice(&covered[RECORD_MAGIC.len()..]).ok()?;
        (head.payload_bytes as usize <= MAX_ENTRY_BYTES).then_some(head)
    }

    /// Writes the header into the space reserved before the payload, and returns the checksum to append.
    pub(super) fn encode_into(&self, bytes: &mut [u8], salt: &Salt) -> RecordChecksum {
        let (covered, check) = bytes[..RECORD_HEAD_BYTES].split_at_mut(RECORD_HEAD_BYTES - 8);
        borsh::to_writer(&mut *covered, &(RECORD_MAGIC, self)).expect("a record header has a fixed size");
        check.copy_from_slice(&header_checksum(salt, covered));
        record_checksum(salt, self.sealing, bytes)
    }
}

/// A record whose header and payload checksums have been verified.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournalRecord<'a> {
    pub(super) head: JournalRecordHeader,
    pub(super) payload: &'a [u8],
    pub(super) seal: RecordChecksum,
}

impl<'a> JournalRecord<'a> {
    /// Decodes the record at the start of `bytes`, ignoring any trailing bytes. Returns `None` if the record
    /// is incomplete or a checksum does not match.
    pub(super) fn decode(bytes: &'a [u8], salt: &Salt) -> Option<Self> {
        let head = JournalRecordHeader::decode(bytes, salt)?;
        let (record, _) = bytes.split_at_checked(head.record_bytes())?;
        let (covered, stored_checksum) = record.split_at(head.record_bytes() - RECORD_CHECKSUM_BYTES);
        let seal = record_checksum(salt, head.sealing, covered);
        (seal == *stored_checksum).then(|| Self { head, payload: &covered[RECORD_HEAD_BYTES..], seal })
    }
}

fn header_checksum(salt: &Salt, covered: &[u8]) -> [u8; 8] {
    let digest = salt.digest(b'h', covered);
    std::array::from_fn(|index| digest.as_bytes()[index])
}

/// Returns the salted checksum of `covered`, which is a record's header followed by its payload.
fn record_checksum(salt: &Salt, mode: ChecksumMode, covered: &[u8]) -> RecordChecksum {
    /// Separates record checksums from the other digests that use the same salt.
    const DOMAIN: u8 = b's';
    let digest = match mode {
        ChecksumMode::Bytes => salt.digest(DOMAIN, covered),
        // Hashing a large payload with XXH3 first costs a tenth of SHA-256.
        ChecksumMode::Checksum => {
            let (head, payload) = covered.split_at(RECORD_HEAD_BYTES);
            salt.digest(DOMAIN, &[head, &XxHash3_128::oneshot(payload).to_le_bytes()].concat())
        }
    };
    // The checksum is a prefix of the digest.
    std::array::from_fn(|index| digest.as_bytes()[index])
}
