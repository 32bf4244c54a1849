//! The format of the telemetry log's files: a line that names the format, and then records.
//!
//! A record is its length, its CRC-32, a [`Record`] in borsh, and a request's body as it arrived. Invariant: no record is
//! returned unless its checksum matches.

use borsh::{BorshDeserialize, BorshSerialize};
use flate2::Crc;
use std::io::{self, Write};

use crate::{
    form::{BodyFormat, IngestProtocol},
    permits::AllowedSources,
};
use quorate_types::{Millis, SourceId, UnixMillis};

/// The start of each file. A release with another format changes it, and discards the files of this one.
pub(super) const MAGIC: &[u8] = b"quorate telemetry log 1\n";

/// One input of the monitor, which occurred at the time `at`.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Record {
    /// The sequence number. A gap between the numbers of two records means that records are missing.
    pub(super) number: u64,
    pub(super) at: UnixMillis,
    /// The monitor's window length.
    pub(super) window: Millis,
    pub(super) event: Event,
}

/// The kind of input that a record holds.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum Event {
    /// A new monitor has started.
    Started,
    Request(LoggedRequest),
    /// The window that ends at `until` was closed for a report. `lossy_sources` may have lost samples in it.
    /// If `is_any_lossy` is set, so may any other source.
    Closed {
        until: UnixMillis,
        lossy_sources: Vec<SourceId>,
        is_any_lossy: bool,
    },
}

/// What is needed to decode a request's body again.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct LoggedRequest {
    pub(super) protocol: IngestProtocol,
    pub(super) content_type: String,
    pub(super) content_encoding: Option<String>,
    /// The sources that its token permits, if that lists any.
    pub(super) tenant: Option<Vec<SourceId>>,
}

impl LoggedRequest {
    pub(crate) fn new(format: BodyFormat, encoding: Option<&str>, tenant: Option<&AllowedSources>) -> Self {
        Self {
            protocol: format.protocol(),
            content_type: format.content_type().to_owned(),
            content_encoding: encoding.map(str::to_owned),
            tenant: tenant.map(|AllowedSources(sources)| sources.iter().cloned().collect()),
        }
    }
}

/// Why the rest of a file cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// The process was killed while it wrote the record.
    Torn,
    Damaged,
}

impl Record {
    /// Writes the length, a checksum, the record and its `body`, and returns their total size in bytes.
    pub(super) fn write(&self, body: &[u8], file: &mut impl Write) -> io::Result<u64> {
        let encoded = borsh::to_vec(self)?;
        let length = u32::try_from(encoded.len() + body.len()).map_err(io::Error::other)?;
        let mut checksum = Crc::new();
        checksum.update(&encoded);
        checksum.update(body);
        for part in [&length.to_le_bytes()[..], &checksum.sum().to_le_bytes(), &encoded, body] {
            file.write_all(part)?;
        }
        let prefix_bytes = 8; // The length and the checksum.
        Ok(u64::from(length) + prefix_bytes)
    }

    /// Removes the first record from `bytes`, and returns it with its body.
    pub(super) fn read<'a>(bytes: &mut &'a [u8]) -> Result<(Self, &'a [u8]), Unreadable> {
        let [length, expected] = <[u32; 2]>::deserialize(bytes).map_err(|_| Unreadable::Torn)?;
        let mut payload = bytes.split_off(..length as usize).ok_or(Unreadable::Torn)?;
        let mut checksum = Crc::new();
        checksum.update(payload);
        if checksum.sum() != expected {
            return Err(Unreadable::Damaged);
        }
        let record = Self::deserialize(&mut payload).map_err(|_| Unreadable::Damaged)?;
        Ok((record, payload))
    }
}
