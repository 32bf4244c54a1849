//! Reads a file with unreadable sectors piece by piece, and fills the unreadable pieces with zeros.
//!
//! Zeros are never a valid record, so the checksums in `format` detect the loss like any other damage. The
//! caller decides when a read failure is permanent. Invariant: every byte that is not zero-filled came from
//! the disk.

use super::recovery::DamagedRange;
use quorate_disk::{Disk, DiskError};

/// The size and alignment of the blocks in which a damaged file is read. A disk loses whole sectors, which
/// are at most this large.
pub(super) const PIECE_BYTES: u64 = 4096;

/// The result of reading a file range that may contain unreadable sectors.
#[derive(Debug)]
pub(super) struct PartialRead {
    /// The data, which always has the requested length.
    pub(super) bytes: Vec<u8>,
    /// The unreadable ranges that were filled with zeros, in order.
    pub(super) damage: Vec<DamagedRange>,
    /// The first read error, which names the file.
    pub(super) error: Option<DiskError>,
    /// Whether any part of the range was readable.
    pub(super) is_any_read: bool,
}

/// Reads `bytes` bytes of a file from `offset`. Tries a single read first, then falls back to reading piece
/// by piece. An unreadable piece is filled with zeros and listed as damage.
pub(super) fn read_pieces<D: Disk>(disk: &D, file: &str, offset: u64, bytes: usize) -> PartialRead {
    let mut pieces = PartialRead {
        bytes: Vec::with_capacity(bytes),
        damage: Vec::new(),
        error: None,
        is_any_read: bytes == 0, // An empty range has nothing that could be unreadable.
    };
    if let Ok(whole) = disk.read(file, offset, bytes) {
        return PartialRead { bytes: whole, is_any_read: true, ..pieces };
    }
    let end = offset.saturating_add(bytes as u64);
    let mut at = offset;
    while at < end {
        // End each piece at a sector boundary, so that a bad sector spoils only one piece.
        let piece_index = at / PIECE_BYTES;
        let next_boundary = piece_index.saturating_add(1).saturating_mul(PIECE_BYTES);
        let piece_end = next_boundary.min(end);
        let length = usize::try_from(piece_end - at).expect("a piece is short");
        match disk.read(file, at, length) {
            Ok(piece) => {
                pieces.bytes.extend_from_slice(&piece);
                pieces.is_any_read = true;
            }
            Err(error) => {
                pieces.bytes.resize(pieces.bytes.len() + length, 0);
                pieces.record_damage(file, at, piece_end - at);
                pieces.error.get_or_insert(error);
            }
        }
        at = piece_end;
    }
    pieces
}

impl PartialRead {
    fn record_damage(&mut self, file: &str, offset: u64, bytes: u64) {
        match self.damage.last_mut() {
            Some(last) if last.offset + last.bytes == offset => last.bytes += bytes,
            Some(_) | None => self.damage.push(DamagedRange { file: file.to_owned(), offset, bytes }),
        }
    }
}
