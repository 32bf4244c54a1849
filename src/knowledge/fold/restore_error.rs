//! The error for restoring the state, or one of its parts, from a snapshot. The snapshot's bytes are
//! untrusted, and the error holds only a description.

use quorate_documents::genesis::GenesisError;

/// The reason that a snapshot cannot be restored as a state of this cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the snapshot is malformed: {0}")]
    Malformed(String),
    #[error("the snapshot has a different cluster, epoch, genesis or format version")]
    Foreign,
    /// The parts of the snapshot are inconsistent with each other.
    #[error("the snapshot is inconsistent: {0}")]
    Unsound(&'static str),
    /// The snapshot's policies are invalid.
    #[error(transparent)]
    Genesis(#[from] GenesisError),
}
