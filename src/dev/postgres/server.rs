//! The public interface of the private server: starting it, getting URLs, creating databases and stopping it.
//!
//! Invariant: a [`PrivatePostgres`] is returned only after the server accepts connections.

use std::{
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::{
    directory::{DirectoryLocks, PostgresDirectory, ensure_private_directory},
    error::{EnsureDatabaseError, PostgresError},
    processes::{DataLifetime, PostgresProcesses},
    programs::PostgresBinaries,
    user::ServerUser,
};

/// The name of the server's superuser, which every URL uses.
pub(super) const SUPERUSER: &str = "quorate";

/// How long to wait for the server to accept its first connection. Crash recovery replays at most
/// `max_wal_size` of log.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between connection attempts while the server starts.
pub(super) const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long starting the server waits for the Postgres processes of an earlier run to exit. It is longer than
/// [`SHUTDOWN_SCRIPT`] takes.
pub(super) const OLD_SERVER_EXIT_TIMEOUT: Duration = Duration::from_secs(40);

/// The message that Postgres logs if processes of a killed server are still using the same data directory.
const OLD_SERVER_RUNNING_MESSAGE: &str = "pre-existing shared memory block";

#[derive(Debug)]
pub struct PrivatePostgres {
    socket_directory: PathBuf,
    processes: PostgresProcesses,
    _locks: DirectoryLocks,
}

impl PrivatePostgres {
    /// Starts a server on `data_dir`, which is created if it is missing. Data from an earlier run is kept. A
    /// server that is still running from an earlier run is stopped first.
    pub async fn start(data_dir: &Path) -> Result<Self, PostgresError> {
        Self::start_in(data_dir, DataLifetime::Persistent).await
    }

    /// Starts a server on a new temporary directory. The data is never flushed to disk and is deleted when
    /// the server stops.
    pub async fn start_temporary() -> Result<Self, PostgresError> {
        let mut suffix = [0; 8];
        getrandom::fill(&mut suffix).map_err(|error| PostgresError::Io {
            doing: "generate a random directory name in",
            path: std::env::temp_dir(),
            source: io::Error::other(error),
        })?;
        let name = format!("quorate-postgres-{:016x}", u64::from_ne_bytes(suffix));
        Self::start_in(&std::env::temp_dir().join(name), DataLifetime::Temporary).await
    }

    /// Locks and initializes the directory, starts the server, and waits until it accepts connections.
    async fn start_in(data_dir: &Path, lifetime: DataLifetime) -> Result<Self, PostgresError> {
        let binaries = PostgresBinaries::find()?;
        let user = ServerUser::for_current_process();
        let directory = PostgresDirectory::prepare(data_dir, user)?;
        let mut locks = directory.lock().await?;
        directory.stop_orphan(&binaries).await?;
        directory.initialise(&binaries, lifetime, &locks).await?;
        let until = tokio::time::Instant::now() + OLD_SERVER_EXIT_TIMEOUT;
        loop {
            ensure_private_directory(&directory.socket, user)?;
            let processes = PostgresProcesses::spawn(&directory, &binaries, lifetime, &locks)?;
            let mut server = Self { socket_directory: directory.socket.clone(), processes, _locks: locks };
            match server.wait_until_ready(&directory).await {
                Ok(()) => return Ok(server),
                // Processes of a killed server are still exiting, so try again while keeping the locks.
                Err(PostgresError::Failed { output, .. })
                    if output.contains(OLD_SERVER_RUNNING_MESSAGE) && tokio::time::Instant::now() < until =>
                {
                    locks = server.stop_processes().await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until the server accepts a connection. Fails if it exits first, or after `START_TIMEOUT`.
    async fn wait_until_ready(&mut self, directory: &PostgresDirectory) -> Result<(), PostgresError> {
        let url = self.url("postgres");
        let attempts = START_TIMEOUT.as_millis() / START_POLL_INTERVAL.as_millis();
        let mut attempt = 0;
        loop {
            let refused = match PgConnection::connect(&url).await {
                Ok(connection) => {
                    // The server detects a closed socket, so a failed close is harmless.
                    let _ = connection.close().await;
                    return Ok(());
                }
                Err(refused) => refused,
            };
            if let Some(status) = self.processes.server_status() {
                return Err(PostgresError::Failed {
                    program: "postgres",
                    status,
                    output: directory.log_tail(),
                });
            }
            attempt += 1;
            if attempt >= attempts {
                return Err(PostgresError::NotReady { log: directory.log_tail(), source: refused });
            }
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    #[must_use]
    pub fn url(&self, database: &str) -> String {
        socket_url(&self.socket_directory, database)
    }

    /// Returns the URL that a stopped server will have, or `None` if `data_dir` is inaccessible or has no data yet.
    #[doc(hidden)]
    #[must_use]
    pub fn expected_url(data_dir: &Path, database: &str) -> Option<String> {
        let directory = PostgresDirectory::prepare(data_dir, ServerUser::for_current_process()).ok()?;
        directory.cluster.exists().then(|| socket_url(&directory.socket, database))
    }

    /// Creates the database unless it exists.
    ///
    /// # Errors
    /// Returns [`EnsureDatabaseError`] if the name would need quoting or the server returns an error.
    pub async fn ensure_database(&self, name: &str) -> Result<(), EnsureDatabaseError> {
        // The name goes into SQL unquoted, and Postgres limits identifiers to 63 bytes.
        let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        let starts_with_letter = name.bytes().next().is_some_and(|byte| byte.is_ascii_lowercase());
        if !starts_with_letter || name.len() > 63 || !name.bytes().all(allowed) {
            return Err(EnsureDatabaseError::Name(name.to_owned()));
        }
        self.create_database(name)
            .await
            .map_err(|source| EnsureDatabaseError::Database { name: name.to_owned(), source })
    }

    /// Creates the database unless it exists. `name` must be safe to use in SQL without quotes.
    async fn create_database(&self, name: &str) -> Result<(), sqlx::Error> {
        let mut connection = PgConnection::connect(&self.url("postgres")).await?;
        let known: Option<i32> = sqlx::query_scalar("SELECT 1 FROM pg_database WHERE datname = $1")
            .bind(name)
            .fetch_optional(&mut connection)
            .await?;
        if known.is_none() {
            let statement =
                AssertSqlSafe(format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'"));
            sqlx::raw_sql(statement).execute(&mut connection).await?;
        }
        connection.close().await
    }

    /// Returns the server's exit status as text, or `None` if it is still running.
    pub fn exit_status(&mut self) -> Option<String> {
        self.processes.server_status().map(|status| status.to_string())
    }

    /// Shuts the server down and waits until its processes have exited.
    ///
    /// # Errors
    /// Returns [`PostgresError::Io`] if waiting for a process fails.
    pub async fn stop(self) -> Result<(), PostgresError> {
        self.stop_processes().await.map(drop)
    }

    /// Stops the Postgres server and its shutdown helper. Returns the data directory's locks, which are still
    /// held.
    async fn stop_processes(self) -> Result<DirectoryLocks, PostgresError> {
        let Self { socket_directory, processes, _locks } = self;
        let waited = tokio::task::spawn_blocking(move || processes.stop()).await;
        waited.map_err(io::Error::from).flatten().map_err(|source| PostgresError::Io {
            doing: "wait for the Postgres at",
            path: socket_directory,
            source,
        })?;
        Ok(_locks)
    }
}

fn socket_url(socket_directory: &Path, database: &str) -> String {
    let directory = percent_encoded(socket_directory.as_os_str().as_bytes());
    format!("postgres:///{database}?host={directory}&port=5432&user={SUPERUSER}&sslmode=disable")
}

fn percent_encoded(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::percent_encoded;

    #[test]
    fn reserved_url_characters_are_percent_encoded() {
        assert_eq!(percent_encoded("/a b&c?é".as_bytes()), "%2Fa%20b%26c%3F%C3%A9");
    }
}
