//! [`AgentError`]: why an agent ends by itself. What fails at one target or replica is an event instead.

use std::{io, path::PathBuf};

use crate::state_file::StateFileError;
use quorate_types::Digest;

/// Why an agent ends by itself.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Its memory cannot be used.
    #[error(transparent)]
    State(#[from] StateFileError),
    /// A document could not be kept.
    #[error("cannot keep {}", path.display())]
    Envelopes {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Certified documents contradict each other: more replicas than the committee bears are Byzantine.
    #[error(
        "the quorum signed two documents with one number; both are kept in {} as contradiction {contradiction}, \
         and nothing more is applied",
        folder.display()
    )]
    Equivocation {
        /// Names the contradiction.
        contradiction: Digest,
        /// Where both documents are.
        folder: PathBuf,
    },
    /// Nobody listens to its events any more.
    #[error("nothing reads the agent's events")]
    Unheard,
}
