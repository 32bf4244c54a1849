//! The checksummed header that starts each segment of the journal and of the relay's queue, and the salt it
//! carries.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

use quorate_types::{Digest, Hasher};

/// The length of a salt in bytes, long enough to be unguessable.
pub const SALT_BYTES: usize = 16;

/// Secret random bytes that are mixed into the checksums of a segment file, so that an attacker cannot craft
/// data that looks like a valid record (JOURNAL-4).
#[derive(Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Salt([u8; SALT_BYTES]);

impl Salt {
    /// Wraps bytes from a secure source of randomness, or from the simulator's seed.
    #[must_use]
    pub const fn new(random: [u8; SALT_BYTES]) -> Self {
        Self(random)
    }

    /// Returns a digest of `covered` that is keyed by the salt. `purpose` provides domain separation.
    #[doc(hidden)]
    pub fn digest(&self, purpose: u8, covered: &[u8]) -> Digest {
        let mut hasher = Hasher::default();
        hasher.update(&self.0);
        hasher.update(&[purpose]);
        hasher.update(covered);
        hasher.finish()
    }
}

impl fmt::Debug for Salt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Salt(..)")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// The header is too short or fails a check.
    Malformed,
    Version(u32),
}

/// Encodes a segment header: the magic bytes that identify the file type, the version, `header` and a
/// checksum.
pub fn encode_header(magic: [u8; 16], version: u32, header: &impl BorshSerialize) -> Vec<u8> {
    let mut bytes = borsh::to_vec(&(magic, version, header)).expect("writing to memory does not fail");
    let check = Digest::of(&bytes);
    bytes.extend_from_slice(&check.as_bytes()[..16]);
    bytes
}

/// Decodes the version and header from the first `length` bytes of `bytes`. Returns `None` if the input is
/// too short or malformed, or if the checksum or the magic bytes do not match.
pub fn decode_header<T: BorshDeserialize>(magic: [u8; 16], length: usize, bytes: &[u8]) -> Option<(u32, T)> {
    let (covered, check) = bytes.get(..length)?.split_at(length - 16);
    if Digest::of(covered).as_bytes()[..16] != *check {
        return None;
    }
    let (found, version, header): ([u8; 16], u32, T) = borsh::from_slice(covered).ok()?;
    (found == magic).then_some((version, header))
}
