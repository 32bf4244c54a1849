//! [`DevError`], the error for a development cluster that fails to start. Invariant: each message states what
//! failed, where, and what to do next.

use std::{io, path::PathBuf};

use crate::{
    child::SpawnError,
    cluster::READY_TIMEOUT,
    database::DevDatabaseError,
    directory::DevDirectoryError,
    ports::PortsInUseError,
    postgres::{EnsureDatabaseError, PostgresError},
    settings::DevSettingsError,
};
use quorate_config::{IncompleteTarget, SpeedError, bootstrap::BootstrapError};
use quorate_runtime::config_file::ConfigError;

/// The reason why a development cluster failed to start.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// The cluster directory cannot be used.
    #[error(transparent)]
    Folder(#[from] DevDirectoryError),
    /// The directory was created with different settings, or the flags conflict.
    #[error(transparent)]
    Plan(#[from] DevSettingsError),
    /// A file of an existing cluster is missing, or has changed since the cluster was created.
    #[error("{}: {why}; restore it from a backup, or choose another --data-dir", path.display())]
    NotAsFounded {
        /// The path of the file.
        path: PathBuf,
        /// The problem with the file.
        why: String,
    },
    /// The value of `--speed` is invalid.
    #[error("--speed: {0}")]
    Speed(#[from] SpeedError),
    /// The policy file cannot be read or is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A target in the directory's genesis has no agent or no owner.
    #[error(transparent)]
    Incomplete(#[from] IncompleteTarget),
    /// Required ports are in use.
    #[error(transparent)]
    Ports(#[from] PortsInUseError),
    /// The private Postgres server failed to start.
    #[error(transparent)]
    Postgres(#[from] PostgresError),
    /// A database cannot be created on the private Postgres server.
    #[error(transparent)]
    EnsureDatabase(#[from] EnsureDatabaseError),
    /// A replica's database cannot be used.
    #[error(transparent)]
    Database(#[from] DevDatabaseError),
    /// The cluster cannot be created.
    #[error(transparent)]
    Founding(#[from] BootstrapError),
    /// A file cannot be written.
    #[error("{}: {error}", path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
    /// A child process cannot be started.
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    /// A child process exited before it was ready.
    #[error("{name} exited before it was ready ({how}); its log, {}, ends with:\n{last_words}", log.display())]
    Ended {
        /// The name of the process.
        name: String,
        /// The exit status, as text.
        how: String,
        /// The path of the process's log.
        log: PathBuf,
        /// The last lines of the log.
        last_words: String,
    },
    /// Some processes did not become ready in time.
    #[error(
        "{} still not ready after {} s without printing any output; the logs are in {}",
        match missing.as_slice() { [one] => format!("{one} is"), many => format!("{} are", many.join(", ")) },
        READY_TIMEOUT.as_secs(), logs.display()
    )]
    NotReady {
        /// The names of the processes that are not ready.
        missing: Vec<String>,
        /// The directory that contains the logs.
        logs: PathBuf,
    },
    /// The start was interrupted before the cluster was ready.
    #[error("interrupted before the cluster was ready")]
    Interrupted,
}
