//! The bytes of a segment's header and of a record, and their checks. Rules JOURNAL-1, JOURNAL-3 and JOURNAL-4.
//!
//! No reading or writing of files here, and no judgement about what a failed check means. Invariant: nothing
//! that these functions return comes from bytes whose check did not hold.

use borsh::{BorshDeserialize, BorshSerialize};
use twox_hash::XxHash3_128;

use quorate_disk::{HeaderError, SALT_BYTES, Salt, decode_header, encode_header};
use quorate_types::{Digest, KeyId};

/// The most bytes of a segment: recovery holds one segment in memory, and an old one is freed as a whole.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// The most bytes of an entry's payload: the links' largest frame and room for what is kept beside it.
pub const MAX_ENTRY_BYTES: usize = 17 * 1024 * 1024;

/// Bytes of a segment's header.
pub(super) const SEGMENT_HEADER_BYTES: usize = 16 + 4 + 32 + 32 + 8 + 8 + 16 + SALT_BYTES + 16;

/// Bytes of a record's head, its check included.
pub(super) const RECORD_HEAD_BYTES: usize = 4 + 4 + 1 + 8 + 8 + 16 + 8;

/// Bytes of a seal.
pub(super) const SEAL_BYTES: usize = 16;

/// The first bytes of each record, which a search for later records looks for.
pub(super) const RECORD_MAGIC: [u8; 3] = *b"QrJ";

const SEGMENT_MAGIC: [u8; 16] = *b"quorate journal\n";
const VERSION: u32 = 1;

/// Where an entry lies: good for [`Journal::read`](super::Journal::read) until its segment is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryLocation {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) payload_bytes: u32,
}

impl EntryLocation {
    /// The segment that it lies in.
    #[must_use]
    pub const fn segment(&self) -> u64 {
        self.segment
    }
}

/// An entry as it was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Where it lies.
    pub location: EntryLocation,
    /// What the caller said it is.
    pub kind: u8,
    /// The caller's bytes.
    pub payload: &'a [u8],
}

/// A record's seal: 16 bytes of SHA-256 over salt, head and payload. It stands in the next record.
pub(super) type Seal = [u8; SEAL_BYTES];

/// Whose journal it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Identity {
    /// SHA-256 of the cluster's first root.
    pub cluster: Digest,
    /// The replica's key.
    pub key: KeyId,
}

/// What stands at the beginning of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct SegmentHeader {
    pub(super) identity: Identity,
    /// Counts from 1.
    pub(super) segment: u64,
    /// The sequence number of the first record.
    pub(super) first_sequence: u64,
    /// The seal of the last record of the segment before; zeros in the first.
    pub(super) previous: Seal,
    pub(super) salt: Salt,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        encode_header(SEGMENT_MAGIC, VERSION, self)
    }

    /// The header at the beginning of these bytes, which may go on.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        match decode_header(SEGMENT_MAGIC, SEGMENT_HEADER_BYTES, bytes) {
            Some((VERSION, header)) => Ok(header),
            Some((other, _)) => Err(HeaderError::Version(other)),
            None => Err(HeaderError::Malformed),
        }
    }
}

/// How a record's seal covers its payload (JOURNAL-3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
pub(super) enum Sealing {
    /// Byte by byte. Every release reads this.
    Bytes = 1,
    /// By its XXH3-128, which finds damage at a tenth of the cost. Forgery is kept out by the salt in the head's check.
    Checksum = 2,
}

/// A record's head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct RecordHead {
    pub(super) sealing: Sealing,
    pub(super) payload_bytes: u32,
    pub(super) kind: u8,
    /// Counts from 1, over all segments.
    pub(super) sequence: u64,
    /// The newest record that was durable when this one was appended; 0 for none.
    pub(super) durable: u64,
    /// The seal of the record before; zeros in the very first.
    pub(super) previous: Seal,
}

impl RecordHead {
    /// Bytes of the whole record.
    pub(super) const fn record_bytes(&self) -> usize {
        RECORD_HEAD_BYTES + self.payload_bytes as usize + SEAL_BYTES
    }

    /// The head at the beginning of these bytes; `None` when it is none or its check does not hold.
    pub(super) fn decode(bytes: &[u8], salt: &Salt) -> Option<Self> {
        let (head, _) = bytes.split_at_checked(RECORD_HEAD_BYTES)?;
        let (covered, check) = head.split_at(RECORD_HEAD_BYTES - 8);
        if covered[..RECORD_MAGIC.len()] != RECORD_MAGIC || head_check(salt, covered) != *check {
            return None;
        }
        let head: Self = borsh::from_slice(&covered[RECORD_MAGIC.len()..]).ok()?;
        (head.payload_bytes as usize <= MAX_ENTRY_BYTES).then_some(head)
    }

    /// Writes the head into the room before a payload; gives the seal that must follow.
    pub(super) fn encode_before(&self, bytes: &mut [u8], salt: &Salt) -> Seal {
        let (covered, check) = bytes[..RECORD_HEAD_BYTES].split_at_mut(RECORD_HEAD_BYTES - 8);
        borsh::to_writer(&mut *covered, &(RECORD_MAGIC, self)).expect("a head has a fixed size");
        check.copy_from_slice(&head_check(salt, covered));
        seal(salt, self.sealing, bytes)
    }
}

/// A record whose head and seal hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) head: RecordHead,
    pub(super) payload: &'a [u8],
    pub(super) seal: Seal,
}

impl<'a> Record<'a> {
    /// The record at the beginning of these bytes, which may go on; `None` when there is no whole record
    /// whose checks hold.
    pub(super) fn decode(bytes: &'a [u8], salt: &Salt) -> Option<Self> {
        let head = RecordHead::decode(bytes, salt)?;
        let (record, _) = bytes.split_at_checked(head.record_bytes())?;
        let (covered, stored) = record.split_at(head.record_bytes() - SEAL_BYTES);
        let seal = seal(salt, head.sealing, covered);
        (seal == *stored).then(|| Self { head, payload: &covered[RECORD_HEAD_BYTES..], seal })
    }
}

fn head_check(salt: &Salt, covered: &[u8]) -> [u8; 8] {
    let digest = salt.digest(b'h', covered);
    std::array::from_fn(|index| digest.as_bytes()[index])
}

fn seal(salt: &Salt, sealing: Sealing, covered: &[u8]) -> Seal {
    let digest = match sealing {
        Sealing::Bytes => salt.digest(b's', covered),
        Sealing::Checksum => {
            let (head, payload) = covered.split_at(RECORD_HEAD_BYTES);
            salt.digest(b's', &[head, &XxHash3_128::oneshot(payload).to_le_bytes()].concat())
        }
    };
    std::array::from_fn(|index| digest.as_bytes()[index])
}
