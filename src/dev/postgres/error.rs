//! The errors of starting the private server and of creating its databases.
//!
//! The messages state what to do next. Invariant: the underlying system error is always preserved.

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitStatus,
};

use super::server::START_TIMEOUT;

/// The command to suggest when the Postgres binaries are missing.
const INSTALL_COMMAND: &str = "apt-get install -y postgresql";

/// The reason why the private Postgres server cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum PostgresError {
    #[error(
        "no Postgres server is installed (looked with pg_config, in PATH and in /usr/lib/postgresql); \
         install it with: {INSTALL_COMMAND}"
    )]
    NotInstalled,
    #[error(
        "Postgres cannot run as root, and the user it runs as instead (uid {uid}) cannot access \
         {folder}; choose another data directory, or allow access with: chmod o+x {folder}"
    )]
    Unreachable { folder: PathBuf, uid: u32 },
    #[error("another process is already running a Postgres server in the directory {0}")]
    InUse(PathBuf),
    /// One of the server's directories belongs to another user.
    #[error(
        "{folder} does not belong to the user that Postgres runs as (uid {uid}); run this command as its owner"
    )]
    ForeignFolder {
        /// The directory with the wrong owner.
        folder: PathBuf,
        uid: u32,
    },
    /// An operation on a file or a process failed.
    #[error("cannot {doing} {path}")]
    Io {
        /// The operation that failed, as a verb phrase.
        doing: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{program} failed ({status}): {output}")]
    Failed { program: &'static str, status: ExitStatus, output: String },
    /// The server is running but does not accept connections.
    #[error("Postgres did not accept a connection within {} s; its log ends with: {log}", START_TIMEOUT.as_secs())]
    NotReady {
        /// The last lines of the server's log.
        log: String,
        source: sqlx::Error,
    },
}

/// The reason why a database cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum EnsureDatabaseError {
    /// The database name would need quoting.
    #[error(
        "{0:?} is not a valid database name: use 1 to 63 characters of a-z 0-9 _, starting with a letter"
    )]
    Name(String),
    /// The server returned an error or did not respond.
    #[error("cannot create the database {name}")]
    Database { name: String, source: sqlx::Error },
}

pub(super) fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PostgresError + use<> {
    let path = path.to_owned();
    move |source| PostgresError::Io { doing, path, source }
}
