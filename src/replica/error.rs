//! The errors that prevent a replica from starting or make it exit unexpectedly.

use std::path::PathBuf;

use crate::storing::StoreStartError;
use quorate_api::listener::ListenerSetupError;
use quorate_config::{IncompleteTarget, key_file::KeyFileError};
use quorate_consensus::journal::JournalError;
use quorate_consensus_io::{task::StartError, transport::LinksError};
use quorate_cycle::EpochEndProofError;
use quorate_documents::{
    genesis::GenesisError,
    root::{GenesisMismatch, RootError},
};
use quorate_knowledge::fold::RestoreError;
use quorate_runtime::{config_file::ConfigError, http::server};
use quorate_types::{Epoch, Height};

/// The reason why a replica failed to start or exited unexpectedly.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The configuration, or a file that it refers to, is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file cannot be read or written.
    #[error("{}: {error}", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        error: std::io::Error,
    },
    #[error("{}: {error}", path.display())]
    Root { path: PathBuf, error: RootError },
    #[error("{}: {error}", path.display())]
    WrongGenesis { path: PathBuf, error: GenesisMismatch },
    #[error("{}: {error}", path.display())]
    Genesis { path: PathBuf, error: GenesisError },
    /// The genesis has a target without an owner or an agent key.
    #[error("{}: {error}", path.display())]
    Incomplete {
        path: PathBuf,
        /// The error that names the target without an owner or an agent key.
        error: IncompleteTarget,
    },
    #[error(transparent)]
    Key(#[from] KeyFileError),
    #[error("{}: this key does not belong to any replica in the root", path.display())]
    NotAReplica { path: PathBuf },
    /// The key was in the committee of an earlier epoch, but is not in the current one.
    #[error(
        "epoch {epoch} has started without this replica: it has left the cluster, and its key is no \
         longer used for signing"
    )]
    Left { epoch: Epoch },
    /// The root that adds this replica has not taken effect yet.
    #[error("this replica's first epoch has not started yet")]
    NotYet,
    /// The replica cannot close the epoch, which means signing a statement of its final position so that the
    /// cluster can recover from a lost quorum.
    #[error("this replica cannot close epoch {epoch}: {why}")]
    NotClosed { epoch: Epoch, why: &'static str },
    /// The record of an earlier epoch's end fails verification.
    #[error("{}: {error}", path.display())]
    Ending {
        /// The path of the file that records how the epoch ended.
        path: PathBuf,
        error: EpochEndProofError,
    },
    /// The operating system could not provide random bytes for the journal.
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(String),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(
        "the journal in {} is missing, so this replica does not vote: according to {shown_by}, it has run in epoch {epoch} before",
        path.display()
    )]
    JournalMissing {
        path: PathBuf,
        epoch: Epoch,
        /// The evidence that the replica has run in this epoch: either a file or a list of peers.
        shown_by: String,
    },
    #[error(transparent)]
    Links(#[from] LinksError),
    #[error(transparent)]
    Listen(#[from] server::ListenError),
    /// The listener's TLS certificate or tokens cannot be used.
    #[error(transparent)]
    Entrance(#[from] ListenerSetupError),
    /// The journal failed at run time, so the replica must not sign anything else.
    #[error("the journal failed, so this replica stops: {0}")]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Store(#[from] StoreStartError),
    #[error(
        "the state that a quorum certified at height {height} cannot be decoded by this replica: \
             {error}; run the version of quorate that the other replicas run"
    )]
    Snapshot { height: Height, error: RestoreError },
    #[error("the {0} task exited unexpectedly; see the log")]
    TaskEnded(&'static str),
}
