//! The journal: a write-ahead log for everything that must be durable before a message that depends on it is
//! sent.
//!
//! The journal stores typed, opaque entries in append order and replays them at the next start. It does not
//! interpret them: [`History`](crate::ConsensusHistory) decides what an entry means and when to sync. It reads no
//! clock and does all I/O through the [`Disk`](quorate_disk::Disk) trait.
//!
//! Invariant: [`Journal::open`] either returns exactly the appended entries, in order, without gaps and at
//! least up to the last successful sync, or it fails with an explanation.
//!
//! The code refers to these rules:
//!
//! - **JOURNAL-1** *Segments.* Entries are stored in append-only files of at most [`SEGMENT_BYTES`]. A
//!   segment starts with a header that holds the format version, the cluster, the replica's key, the segment
//!   number, the first sequence number and the checksum of the preceding record.
//! - **JOURNAL-2** *Order of creation.* Before the first record is written to a new segment, the old segment
//!   is synced, the new one is created, its header is appended and synced, and the directory is synced. So
//!   every segment but the last is fully durable, and a segment that contains a record has a durable header.
//! - **JOURNAL-3** *Records.* A record consists of a fixed-size header, the payload and a checksum. The
//!   header holds the length, kind, sequence number, the previous record's checksum, and the number of the
//!   newest record that was known to be durable at the time of the append. The header has a separate
//!   checksum, so an unverified length is never used. It also states whether the record checksum covers the
//!   payload directly or a fast hash of it.
//! - **JOURNAL-4** *Salt.* All checksums are salted with the segment's secret salt. So bytes that a peer
//!   placed inside a payload can never be mistaken for a record.
//! - **JOURNAL-5** *End.* Reading stops at the first byte that does not start a record with the expected
//!   sequence number and predecessor.
//! - **JOURNAL-6** *Torn or corrupt.* Data after the end is treated as a torn write, and is truncated and
//!   reported, only if it is in the last segment and nothing proves that the missing record was durable. A
//!   later segment proves that, as does a later record header in the same segment that lists the record as
//!   durable (JOURNAL-3). In those cases opening fails.
//! - **JOURNAL-7** *Recovered entries are synced* before opening succeeds. Otherwise the replica could act on
//!   an entry that a killed process never synced, and then lose the entry in a power failure.
//! - **JOURNAL-8** *Write failures are permanent.* After a failed append or sync, every operation fails. A
//!   successful sync after a failed one does not guarantee durability.
//! - **JOURNAL-9** *Rotation and removal.* A segment may be closed early, so that the next entry starts a new
//!   one. Segments are removed oldest first, with a directory sync after each, so the remaining segments are
//!   always consecutive. A journal may therefore start at any segment. It reports which one, and the caller
//!   must check that nothing it needs is missing. The last segment that contains records is never removed. A
//!   failed removal loses nothing: it is reported, the next call retries it, and no newer segment is removed
//!   until the removal is durable.
//! - **JOURNAL-10** *Marker file.* The file [`JOURNAL_MARKER_FILE`] is made durable after the first sync of
//!   records, before that sync returns. So a directory without records is a new journal only if it has
//!   neither this file nor a segment after the first. Otherwise all records have been lost, and opening
//!   fails.
//!
//! JOURNAL-6 has a limitation: corruption of the very last batch of records is indistinguishable from a torn
//! write, and so is a last segment that was truncated at any point. A replica detects these cases when its
//! peers or its Postgres hold proof of more than the journal contains.

mod format;
mod log;
mod recovery;
#[cfg(test)]
pub(crate) mod tests;

pub use format::{
    EntryLocation, JOURNAL_FORMAT_VERSION, JournalEntry, JournalIdentity, MAX_ENTRY_BYTES, SEGMENT_BYTES,
};
pub use log::{JOURNAL_MARKER_FILE, Journal, JournalConfig, JournalError};
pub use recovery::{JournalDamage, JournalOpenError, JournalRecovery, TornTail};
