//! The binary format of segments and their checksums (RELAY-1 to RELAY-4 and RELAY-14).
//!
//! This module does no file I/O and does not decide how to handle a checksum failure. Invariant: it never
//! returns data that failed its checksum.

use borsh::{BorshDeserialize, BorshSerialize};

use super::clients::QueueClient;
use quorate_disk::{HeaderError, Salt, decode_header, encode_header};
use quorate_ingest::{body::MAX_BODY_BYTES, form::IngestProtocol};
use quorate_types::UnixMillis;

/// The maximum length of an HTTP header value stored with a body.
pub(crate) const MAX_HEADER_BYTES: usize = 256;

/// The maximum size of a record's payload: the largest body, two HTTP headers, the lengths of all three, and
/// the protocol.
const MAX_PAYLOAD_BYTES: usize = MAX_BODY_BYTES + 2 * MAX_HEADER_BYTES + 16;

pub(super) const SEGMENT_HEADER_BYTES: usize = 16 + 4 + 8 + 8 + 8 + 16 + 16;

pub(super) const RECORD_HEAD_BYTES: usize = 4 + 1 + 4 + 8 + 8 + 16 + 8;

/// The maximum size of a record in bytes.
pub(super) const MAX_RECORD_BYTES: usize = RECORD_HEAD_BYTES + MAX_PAYLOAD_BYTES;

const SEGMENT_MAGIC: [u8; 16] = *b"quorate relay q\n";
const RECORD_MAGIC: [u8; 4] = *b"QrR\x01";
/// The tags that keep the checksums of a record's header and of its payload distinct.
const HEADER_TAG: u8 = b'h';
const PAYLOAD_TAG: u8 = b'p';
const HEADER_CHECKSUM_BYTES: usize = 8;
const PAYLOAD_CHECKSUM_BYTES: usize = 16;
/// The format version. Version 1 did not store a body's protocol.
pub const QUEUE_FORMAT_VERSION: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct QueueSegmentHeader {
    pub(super) segment: u64,
    /// The sequence number of the segment's first body.
    pub(super) first: u64,
    /// The sequence number of the newest durable body when the segment was created, or 0 if there was none.
    pub(super) durable: u64,
    pub(super) salt: Salt,
}

impl QueueSegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        encode_header(SEGMENT_MAGIC, QUEUE_FORMAT_VERSION, self)
    }

    /// Decodes the header at the start of `bytes`. The version is checked first, because another version may
    /// store its checksum elsewhere. Version 0 is treated as a torn write.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        const UNWRITTEN_VERSION: u32 = 0;
        if let Some(after_magic) = bytes.strip_prefix(&SEGMENT_MAGIC)
            && let Some(version_bytes) = after_magic.first_chunk()
        {
            let version = u32::from_le_bytes(*version_bytes);
            if version != QUEUE_FORMAT_VERSION && version != UNWRITTEN_VERSION {
                return Err(HeaderError::Version(version));
            }
        }
        match decode_header(SEGMENT_MAGIC, SEGMENT_HEADER_BYTES, bytes) {
            Some((QUEUE_FORMAT_VERSION, header)) => Ok(header),
            Some(_) | None => Err(HeaderError::Malformed),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum RecordKind {
    /// One request body, encoded as a [`QueuedRequest`].
    Body,
    /// The replicas' delivery progress as a list of [`ReplicaCursor`], or a [`MetadataRecord`].
    Cursors,
}

/// A queued request body, with the headers needed to decode it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct QueuedRequest {
    /// The client that sent the body. It is stored in a separate metadata record.
    #[borsh(skip)]
    pub speaker: QueueClient,
    /// The protocol, which determines the replica path that the body is sent to.
    pub protocol: IngestProtocol,
    pub content_type: String,
    /// The request's `Content-Encoding` header, if any.
    pub content_encoding: Option<String>,
    /// The body exactly as the client sent it.
    pub body: Vec<u8>,
}

/// The delivery position of one replica in the queue.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ReplicaCursor {
    pub(super) replica: String,
    /// The sequence number of the replica's first body without a final delivery outcome. All earlier bodies
    /// have one.
    pub(super) next: u64,
}

/// The marker in the first four payload bytes that identifies a [`MetadataRecord`] (a metadata record). The
/// same record type also holds lists of delivery cursors, but those start with their length, which is never
/// this large.
const METADATA_RECORD_MARKER: u32 = u32::MAX;

/// A metadata record in the relay's queue. It holds per-client data that request bodies and delivery cursors
/// do not store (RELAY-14).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum MetadataRecord {
    /// The client that sent the following bodies in the segment.
    Speaker(QueueClient),
    /// Per-client delivery progress, which the single cursor of each replica cannot express.
    Progress(ProgressRecord),
}

/// A metadata record with each client's delivery progress beyond the replicas' cursors, and with the sequence
/// numbers whose segments were deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ProgressRecord {
    /// Entries of (replica, client, sequence number of the client's first undelivered body), listed only
    /// where that number is ahead of the replica's cursor.
    pub(super) ahead: Vec<(String, QueueClient, u64)>,
    /// The ranges of missing sequence numbers, each with an exclusive end.
    pub(super) missing: Vec<(u64, u64)>,
}

impl MetadataRecord {
    /// Decodes the payload of a cursor record as a [`MetadataRecord`] (a metadata record). Returns `None` if
    /// it holds anything else.
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        let (mark, note) = borsh::from_slice::<(u32, Self)>(payload).ok()?;
        (mark == METADATA_RECORD_MARKER).then_some(note)
    }

    /// Appends this metadata to `bytes` as a complete queue record.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>, sequence: u64, at: UnixMillis, salt: &Salt) {
        encode_record(bytes, RecordKind::Cursors, sequence, at, &(METADATA_RECORD_MARKER, self), salt);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct QueueRecordHeader {
    pub(super) kind: RecordKind,
    pub(super) payload_bytes: u32,
    /// The body's sequence number. In a cursor record, the sequence number of the next body.
    pub(super) sequence: u64,
    /// The arrival time, by the relay's wall clock.
    pub(super) at: UnixMillis,
    payload_check: [u8; PAYLOAD_CHECKSUM_BYTES],
}

impl QueueRecordHeader {
    /// Returns the size of the whole record in bytes.
    pub(super) const fn record_bytes(&self) -> usize {
        RECORD_HEAD_BYTES + self.payload_bytes as usize
    }

    /// Decodes the record header at the start of `bytes`. Returns `None` if it is malformed or fails its
    /// checksum.
    pub(super) fn decode(bytes: &[u8], salt: &Salt) -> Option<Self> {
        let header_bytes = bytes.get(..RECORD_HEAD_BYTES)?;
        if !header_bytes.starts_with(&RECORD_MAGIC) {
            return None;
        }
        // The header ends with a checksum of the bytes before it.
        let (covered, checksum) = header_bytes.split_at(RECORD_HEAD_BYTES - HEADER_CHECKSUM_BYTES);
        if salt.digest(HEADER_TAG, covered).as_bytes()[..HEADER_CHECKSUM_BYTES] != *checksum {
            return None;
        }
        let header: Self = borsh::from_slice(&covered[RECORD_MAGIC.len()..]).ok()?;
        (header.payload_bytes as usize <= MAX_PAYLOAD_BYTES).then_some(header)
    }
}

/// Appends a complete record to `bytes` (RELAY-3).
pub(super) fn encode_record<T: BorshSerialize>(
    bytes: &mut Vec<u8>,
    kind: RecordKind,
    sequence: u64,
    at: UnixMillis,
    payload: &T,
    salt: &Salt,
) {
    let start = bytes.len();
    // The header includes the payload's length and checksum, so its space is reserved and filled in last.
    bytes.resize(start + RECORD_HEAD_BYTES, 0);
    payload.serialize(bytes).expect("writing to memory does not fail");
    let payload = &bytes[start + RECORD_HEAD_BYTES..];
    let payload_bytes = u32::try_from(payload.len()).expect("callers enforce the payload size limit");
    let payload_check = salt.digest(PAYLOAD_TAG, payload).as_bytes()[..PAYLOAD_CHECKSUM_BYTES]
        .try_into()
        .expect("the slice has 16 bytes");
    let header = QueueRecordHeader { kind, payload_bytes, sequence, at, payload_check };

    let mut header_bytes = RECORD_MAGIC.to_vec();
    header.serialize(&mut header_bytes).expect("writing to memory does not fail");
    let header_digest = salt.digest(HEADER_TAG, &header_bytes);
    header_bytes.extend_from_slice(&header_digest.as_bytes()[..HEADER_CHECKSUM_BYTES]);
    bytes[start..start + RECORD_HEAD_BYTES].copy_from_slice(&header_bytes);
}

/// A record with valid checksums.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueRecord<'a> {
    pub(super) head: QueueRecordHeader,
    pub(super) payload: &'a [u8],
}

/// An item found while scanning a segment.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScanItem<'a> {
    /// A complete, valid record.
    Record(QueueRecord<'a>),
    /// A range of invalid bytes that is followed by more records.
    Damaged { bytes: usize },
    /// A range of invalid bytes that extends to the end of the data.
    Tail { bytes: usize },
}

/// An iterator over the records of a segment, or of a slice of it that starts with a record.
#[derive(Debug)]
pub(super) struct RecordScanner<'a> {
    bytes: &'a [u8],
    at: usize,
    salt: &'a Salt,
}

impl<'a> RecordScanner<'a> {
    pub(super) const fn new(bytes: &'a [u8], salt: &'a Salt) -> Self {
        Self { bytes, at: 0, salt }
    }

    /// Returns the offset of the next item.
    pub(super) const fn offset(&self) -> usize {
        self.at
    }

    /// Returns the record at the current offset, if it is complete and valid.
    pub(super) fn current_record(&self) -> Option<QueueRecord<'a>> {
        let rest = &self.bytes[self.at..];
        let head = QueueRecordHeader::decode(rest, self.salt)?;
        let payload = rest.get(RECORD_HEAD_BYTES..head.record_bytes())?;
        let check = self.salt.digest(PAYLOAD_TAG, payload);
        (check.as_bytes()[..PAYLOAD_CHECKSUM_BYTES] == head.payload_check)
            .then_some(QueueRecord { head, payload })
    }
}

impl<'a> Iterator for RecordScanner<'a> {
    type Item = ScanItem<'a>;

    /// Returns the next valid record, or else the length of the invalid bytes up to the next record or the end.
    fn next(&mut self) -> Option<Self::Item> {
        if self.at == self.bytes.len() {
            return None;
        }
        if let Some(record) = self.current_record() {
            self.at += record.head.record_bytes();
            return Some(ScanItem::Record(record));
        }
        let rest = &self.bytes[self.at..];
        let is_header_at = |offset: &usize| QueueRecordHeader::decode(&rest[*offset..], self.salt).is_some();
        let bytes_to_next_record = match QueueRecordHeader::decode(rest, self.salt) {
            // Only the payload is damaged, so the header's length leads to the next record.
            Some(head) if head.record_bytes() < rest.len() => Some(head.record_bytes()),
            // Search byte by byte for the next valid header.
            Some(_) | None => (1..rest.len()).find(is_header_at),
        };
        let Some(bytes) = bytes_to_next_record else {
            self.at = self.bytes.len();
            return Some(ScanItem::Tail { bytes: rest.len() });
        };
        self.at += bytes;
        Some(ScanItem::Damaged { bytes })
    }
}
