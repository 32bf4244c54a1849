//! The checksummed header that starts each segment of the journal and of the relay's queue, and the salt it carries.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

use quorate_types::{Digest, Hasher};

/// Bytes of the salt: as many as nobody guesses.
pub const SALT_BYTES: usize = 16;

/// Random bytes that nobody else knows, so that nobody can make bytes that pass for a record (JOURNAL-4).
#[derive(Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Salt([u8; SALT_BYTES]);

impl Salt {
    /// Wraps bytes from a secure source of randomness, or from the simulator's seed.
    #[must_use]
    pub const fn new(random: [u8; SALT_BYTES]) -> Self {
        Self(random)
    }

    /// What only who knows the salt can compute of these bytes, for one purpose.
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

/// Why bytes are not a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// It is too short, or a check does not hold.
    Malformed,
    /// It is of a version that this code does not know.
    Version(u32),
}

/// A segment's header behind what tells the file from others, and with its check.
pub fn encode_header(magic: [u8; 16], version: u32, header: &impl BorshSerialize) -> Vec<u8> {
    let mut bytes = borsh::to_vec(&(magic, version, header)).expect("writing to memory does not fail");
    let check = Digest::of(&bytes);
    bytes.extend_from_slice(&check.as_bytes()[..16]);
    bytes
}

/// The version and the header that take so many bytes at the beginning of these, which may go on; `None` when the check does not hold.
pub fn decode_header<T: BorshDeserialize>(magic: [u8; 16], length: usize, bytes: &[u8]) -> Option<(u32, T)> {
    let (covered, check) = bytes.get(..length)?.split_at(length - 16);
    if Digest::of(covered).as_bytes()[..16] != *check {
        return None;
    }
    let (found, version, header): ([u8; 16], u32, T) = borsh::from_slice(covered).ok()?;
    (found == magic).then_some((version, header))
}
