//! Tests of the journal on real files, and on an in-memory disk that simulates every crash that the `Disk`
//! trait allows.

mod crash;
mod files;

use super::{Journal, JournalConfig, JournalEntry, JournalIdentity, JournalOpenError, JournalRecovery};
use quorate_disk::{Disk, Salt};
use quorate_types::Digest;

pub(super) type JournalContents = Vec<(u8, Vec<u8>)>;

pub(crate) fn config(segment_bytes: u64) -> JournalConfig {
    let identity = JournalIdentity { cluster: Digest::of(b"cluster"), key: Digest::of(b"key") };
    JournalConfig { identity, salt: Salt::new([7; 16]), segment_bytes }
}

/// Opens a journal and collects its entries.
pub(super) fn open<D: Disk>(
    disk: D,
    config: JournalConfig,
) -> Result<(Journal<D>, JournalContents, JournalRecovery), JournalOpenError> {
    let mut entries = JournalContents::new();
    let (journal, recovery) = Journal::open(disk, config, |entry: JournalEntry<'_>| {
        entries.push((entry.kind, entry.payload.to_vec()));
    })?;
    Ok((journal, entries, recovery))
}

/// Returns test entry number `index`, with a payload of up to 200 bytes.
pub(super) fn test_entry(index: usize) -> (u8, Vec<u8>) {
    let byte = u8::try_from(index % 251).expect("the remainder is small");
    (byte, vec![byte; index * 37 % 200])
}
