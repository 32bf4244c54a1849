//! Why a state cannot be read back. The state and its parts say so. It holds words alone, and nothing of the bytes is trusted.

use quorate_documents::genesis::GenesisError;

/// Why bytes are not a state of this cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// They cannot be read.
    #[error("the snapshot is malformed: {0}")]
    Malformed(String),
    /// They are of another cluster, genesis or committee, or of another program's form.
    #[error("the snapshot is of another cluster, epoch, genesis or form")]
    Foreign,
    /// Their parts do not fit together.
    #[error("the snapshot contradicts itself: {0}")]
    Unsound(&'static str),
    /// Its policies are refused.
    #[error(transparent)]
    Genesis(#[from] GenesisError),
}
