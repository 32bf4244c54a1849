//! The block encoding: the parent's digest, the height, the creation time, and then fixed-size commands.
//!
//! Commands are never decoded. Invariant: a block is identified by the SHA-256 of all its bytes.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use commonware_cryptography::sha256::Digest;

pub const COMMAND_BYTES: usize = 512;

/// The parent of the first block.
pub const GENESIS: Digest = Digest([0; 32]);

#[derive(Clone, Copy, Debug)]
pub struct Header {
    pub parent: Digest,
    pub height: u64,
    /// The creation time, as returned by [`now`].
    pub created: Duration,
    pub commands: usize,
}

impl Header {
    /// Encodes a block with this header. `fill` writes the commands directly into the buffer.
    pub fn encode(&self, fill: impl FnOnce(&mut [u8])) -> Bytes {
        let created = self.created.as_nanos().to_le_bytes();
        let mut bytes = [&self.parent.0[..], &self.height.to_le_bytes(), &created].concat();
        let start = bytes.len();
        bytes.resize(start + self.commands * COMMAND_BYTES, 0);
        fill(&mut bytes[start..]);
        bytes.into()
    }

    pub fn decode(block: &[u8]) -> Option<Self> {
        let (parent, rest) = block.split_first_chunk()?;
        let (height, rest) = rest.split_first_chunk()?;
        let (created, commands) = rest.split_first_chunk()?;
        Some(Self {
            parent: Digest(*parent),
            height: u64::from_le_bytes(*height),
            created: Duration::from_nanos(u64::try_from(u128::from_le_bytes(*created)).ok()?),
            commands: commands.len() / COMMAND_BYTES,
        })
    }
}

/// Returns the wall-clock time, which all four replica processes share.
pub fn now() -> Duration {
    UNIX_EPOCH.elapsed().expect("the clock is past 1970")
}
