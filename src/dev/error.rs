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
    #[error(transparent)]
    Folder(#[from] DevDirectoryError),
    /// The directory was created with different settings, or the flags conflict.
    #[error(transparent)]
    Plan(#[from] DevSettingsError),
    /// A file of an existing cluster is missing, or has changed since the cluster was created.
    #[error("{}: {why}; restore it from a backup, or choose another --data-dir", path.display())]
    NotAsFounded { path: PathBuf, why: String },
    #[error("--speed: {0}")]
    Speed(#[from] SpeedError),
    /// The policy file cannot be read or is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A target in the directory's genesis has no agent or no owner.
    #[error(transparent)]
    Incomplete(#[from] IncompleteTarget),
    #[error(transparent)]
    Ports(#[from] PortsInUseError),
    /// The private Postgres server failed to start.
    #[error(transparent)]
    Postgres(#[from] PostgresError),
    /// A database cannot be created on the private Postgres server.
    #[error(transparent)]
    EnsureDatabase(#[from] EnsureDatabaseError),
    #[error(transparent)]
    Database(#[from] DevDatabaseError),
    #[error(transparent)]
    Founding(#[from] BootstrapError),
    #[error("{}: {error}", path.display())]
    Write {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    /// A child process cannot be started.
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    #[error("{name} exited before it was ready ({how}); its log, {}, ends with:\n{last_words}", log.display())]
    Ended { name: String, how: String, log: PathBuf, last_words: String },
    /// Some processes did not become ready in time.
    #[error(
        "{} still not ready after {} s without printing any output; the logs are in {}",
        match missing.as_slice() { [one] => format!("{one} is"), many => format!("{} are", many.join(", ")) },
        READY_TIMEOUT.as_secs(), logs.display()
    )]
    NotReady { missing: Vec<String>, logs: PathBuf },
    #[error("interrupted before the cluster was ready")]
    Interrupted,
}
