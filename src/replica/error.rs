//! Why a replica does not start, or ends unasked. It holds words alone.

use std::path::PathBuf;

use crate::storing::StoreStartError;
use quorate_api::entrance::EntranceError;
use quorate_config::{IncompleteTarget, key_file::KeyFileError};
use quorate_consensus::journal::JournalError;
use quorate_consensus_io::{task::StartError, transport::LinksError};
use quorate_cycle::EndingError;
use quorate_documents::{
    genesis::GenesisError,
    root::{GenesisMismatch, RootError},
};
use quorate_knowledge::fold::RestoreError;
use quorate_runtime::{config_file::ConfigError, http::server};
use quorate_types::{Epoch, Height};

/// Why a replica did not start, or ended unasked.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// Its configuration, or a file that it names.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file cannot be read or written.
    #[error("{}: {error}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        error: std::io::Error,
    },
    /// The root is refused.
    #[error("{}: {error}", path.display())]
    Root {
        /// The file.
        path: PathBuf,
        /// Why.
        error: RootError,
    },
    /// The genesis does not fit the root.
    #[error("{}: {error}", path.display())]
    WrongGenesis {
        /// The file.
        path: PathBuf,
        /// How.
        error: GenesisMismatch,
    },
    /// The genesis contradicts itself.
    #[error("{}: {error}", path.display())]
    Genesis {
        /// The file.
        path: PathBuf,
        /// Why.
        error: GenesisError,
    },
    /// The genesis names a target without an owner or an agent's key.
    #[error("{}: {error}", path.display())]
    Incomplete {
        /// The file.
        path: PathBuf,
        /// Which.
        error: IncompleteTarget,
    },
    /// The key file.
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// The key is not in the root's committee.
    #[error("{}: this key is not one of the root's replicas", path.display())]
    NotAReplica {
        /// The key's file.
        path: PathBuf,
    },
    /// The key was in the committee of an earlier epoch.
    #[error(
        "epoch {epoch} has begun without this replica: it has left the cluster, and its key signs nothing any more"
    )]
    Left {
        /// The epoch.
        epoch: Epoch,
    },
    /// The root that appoints it has not begun its epoch.
    #[error("the epoch that this replica takes part in has not begun")]
    NotYet,
    /// It has no last word in the epoch.
    #[error("this replica cannot close epoch {epoch}: {why}")]
    NotClosed {
        /// The epoch.
        epoch: Epoch,
        /// Why not.
        why: &'static str,
    },
    /// What was kept of an earlier epoch's end does not lead on.
    #[error("{}: {error}", path.display())]
    Ending {
        /// The file.
        path: PathBuf,
        /// Why.
        error: EndingError,
    },
    /// No randomness for the journal.
    #[error("the system gives no random numbers: {0}")]
    Random(String),
    /// The journal is refused.
    #[error(transparent)]
    Start(#[from] StartError),
    /// It has run in the epoch, and that journal is gone.
    #[error(
        "the journal in {} is missing, so this replica does not vote: according to {shown_by}, it has run in epoch {epoch} before",
        path.display()
    )]
    JournalMissing {
        /// The journal's directory.
        path: PathBuf,
        /// The epoch.
        epoch: Epoch,
        /// What shows it.
        shown_by: String,
    },
    /// The links.
    #[error(transparent)]
    Links(#[from] LinksError),
    /// An address.
    #[error(transparent)]
    Listen(#[from] server::ListenError),
    /// The certificate or the tokens.
    #[error(transparent)]
    Entrance(#[from] EntranceError),
    /// The journal failed while running: nothing may be signed any more.
    #[error("the journal failed, so this replica stops: {0}")]
    Journal(#[from] JournalError),
    /// The database.
    #[error(transparent)]
    Store(#[from] StoreStartError),
    /// A certified state is not one that this program reads.
    #[error(
        "the state that a quorum certified at height {height} cannot be read here: {error}; run the version of quorate \
         that the other replicas run"
    )]
    Snapshot {
        /// The checkpoint's height.
        height: Height,
        /// What is wrong with it.
        error: RestoreError,
    },
    /// A task ended unasked.
    #[error("the {0} task ended; see the log")]
    TaskEnded(&'static str),
}
