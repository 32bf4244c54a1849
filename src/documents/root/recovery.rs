//! The state from which an epoch starts after the previous epoch lost its quorum (rule FOLD-N8).
//!
//! It contains no proof. The owners sign it, and the author of the draft holds the replicas' signed closing
//! statements that justify it.

use serde::{Deserialize, Serialize};

use quorate_types::{Digest, EpochOrigin, Height};

/// The amount by which block heights and control cycle numbers jump ahead when a cluster recovers from a lost
/// quorum. It exceeds the number of blocks or cycles that could have been lost, so no number is used twice.
#[doc(hidden)]
pub const RECOVERY_SEQUENCE_OFFSET: u64 = 1 << 32;

/// The newest replicated state that survived when an epoch lost its quorum. The next epoch starts from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryPoint {
    /// The height of the newest surviving block.
    pub height: Height,
    /// The Merkle root over the chunks of the replicated state, as of the newest surviving block.
    pub state: Digest,
    /// The number of chunks in the state.
    pub chunks: u32,
    /// The total size of the chunks, in bytes.
    pub bytes: u64,
}

impl RecoveryPoint {
    /// Returns the starting point of the next epoch.
    #[must_use]
    pub const fn origin(&self) -> EpochOrigin {
        let Self { height, state: root, chunks, bytes } = *self;
        EpochOrigin { height, leap: RECOVERY_SEQUENCE_OFFSET, root, chunks, bytes }
    }
}
