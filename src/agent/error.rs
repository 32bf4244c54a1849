//! [`AgentError`], the fatal errors of an agent. A failure of one target or replica is reported as an event
//! instead.

use std::{io, path::PathBuf};

use crate::state_file::StateFileError;
use quorate_types::Digest;

/// A fatal error that makes the agent exit.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    State(#[from] StateFileError),
    #[error("cannot save {}", path.display())]
    Envelopes {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Two certified documents contradict each other, so more replicas are Byzantine than the committee
    /// tolerates.
    #[error(
        "the quorum signed two different documents with the same sequence number; both are saved in {} \
             under the contradiction ID {contradiction}, and no further plans are applied",
        folder.display()
    )]
    Equivocation {
        /// The digest that identifies the pair of conflicting documents.
        contradiction: Digest,
        /// The directory where the two conflicting documents are saved.
        folder: PathBuf,
    },
    /// The agent cannot emit events, because the receiving end of its event channel was dropped.
    #[error("the agent's event channel is closed")]
    Unheard,
}
