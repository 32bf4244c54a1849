//! Where an epoch begins when the one before it has lost its quorum (rule FOLD-N8).
//!
//! It proves nothing: the owners sign it, and whoever drafts it has the closings that do.

use serde::{Deserialize, Serialize};

use quorate_types::{Digest, Height, Origin};

/// By how much heights and cycles go on above the newest that is left: more than any lost ones can have had.
const LEAP: u64 = 1 << 32;

/// The newest state that is left of an epoch that lost its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recovery {
    /// The height of the newest block that is left.
    pub height: Height,
    /// The root over the chunks of the state after it.
    pub state: Digest,
    /// How many chunks it has.
    pub chunks: u32,
    /// How many bytes all chunks have together.
    pub bytes: u64,
}

impl Recovery {
    /// Where the next epoch begins.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        let Self { height, state: root, chunks, bytes } = *self;
        Origin { height, leap: LEAP, root, chunks, bytes }
    }
}
