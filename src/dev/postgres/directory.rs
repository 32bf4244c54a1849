//! The data directory of a private server: its ownership, its locks, and the command that starts the server.
//!
//! Invariant: two servers never use the same directory at once.

use std::{
    fs::{self, File, OpenOptions, Permissions, TryLockError},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, PermissionsExt as _, chown},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::{
    error::{PostgresError, io_error},
    processes::DataLifetime,
    programs::{PostgresBinaries, last_output_lines, run_program},
    server::{OLD_SERVER_EXIT_TIMEOUT, START_POLL_INTERVAL, SUPERUSER},
    user::ServerUser,
};
use quorate_disk::FileLock;
use quorate_types::Digest;

/// The maximum length of the socket directory's path. `sockaddr_un` holds 107 bytes plus a final NUL, and the
/// file name takes 14 of them.
const MAX_SOCKET_DIRECTORY_BYTES: usize = 107 - "/.s.PGSQL.5432".len();

/// The Postgres server's connection limit. Each replica uses one connection, so this is enough for 13
/// replicas plus dashboards.
const MAX_CONNECTIONS: u16 = 200;

/// The file locks that prevent two servers from using the same directory.
#[derive(Debug)]
pub(super) struct DirectoryLocks {
    /// The lock held by the process that starts the Postgres server. It is released when that process dies.
    _owner: FileLock,
    /// The lock that the child processes working on the directory inherit. It is released when the last of
    /// them exits, so it is not a [`FileLock`].
    workers: File,
}

impl DirectoryLocks {
    /// Returns a duplicate of the `workers` lock file for a child process to inherit, so that the lock is
    /// held until that process exits.
    pub(super) fn clone_worker_lock(&self) -> Result<Stdio, PostgresError> {
        let file = self.workers.try_clone().map_err(io_error("open", Path::new("workers.lock")))?;
        Ok(file.into())
    }
}

/// The data directory of the Postgres server that `quorate dev` runs. The Postgres user owns the directory
/// and its `cluster/` and `socket/` subdirectories. (`socket/` is used only if its path is short enough for a
/// Unix socket.) This process's user owns `lock` and `postgres.log`.
#[derive(Debug)]
pub(super) struct PostgresDirectory {
    pub(super) data_dir: PathBuf,
    pub(super) cluster: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) user: ServerUser,
}

impl PostgresDirectory {
    /// Creates the data and socket directories if they are missing, and checks that `user` can use them.
    pub(super) fn prepare(data_dir: &Path, user: ServerUser) -> Result<Self, PostgresError> {
        if !data_dir.exists() {
            fs::create_dir_all(data_dir).map_err(io_error("create", data_dir))?;
            // Other users may traverse the directory, but not list it.
            set_owner_and_mode(data_dir, user, 0o711)?;
        }
        let data_dir = data_dir.canonicalize().map_err(io_error("resolve", data_dir))?;
        // Reject another user's data before creating anything here, or that user's next start would fail.
        // `cluster` is Postgres's term for the directory that holds a server's databases.
        let cluster = data_dir.join("cluster");
        if cluster.metadata().is_ok_and(|metadata| metadata.uid() != user.uid()) {
            return Err(PostgresError::ForeignFolder { folder: cluster, uid: user.uid() });
        }
        // The server may run as another user, who must be able to traverse every parent directory.
        for directory in data_dir.ancestors() {
            let metadata = directory.metadata().map_err(io_error("read the metadata of", directory))?;
            if !user.has_search_permission(&metadata) {
                return Err(PostgresError::Unreachable { folder: directory.to_owned(), uid: user.uid() });
            }
        }
        let socket = socket_directory(&data_dir);
        ensure_private_directory(&socket, user)?;
        Ok(Self { cluster, data_dir, socket, user })
    }

    /// Locks the Postgres data directory. Fails if a running process holds the lock. If the previous holder
    /// has died, waits for its remaining child processes to exit.
    pub(super) async fn lock(&self) -> Result<DirectoryLocks, PostgresError> {
        let owner =
            FileLock::try_acquire(&self.open_lock("lock")?).map_err(io_error("lock", &self.data_dir))?;
        let owner = owner.ok_or_else(|| PostgresError::InUse(self.data_dir.clone()))?;
        // Child processes inherit this second lock, so it stays held until those of an earlier run have
        // exited.
        let workers = self.open_lock("workers.lock")?;
        let until = tokio::time::Instant::now() + OLD_SERVER_EXIT_TIMEOUT;
        while !try_lock(&workers, &self.data_dir)? {
            if tokio::time::Instant::now() >= until {
                return Err(PostgresError::InUse(self.data_dir.clone()));
            }
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
        Ok(DirectoryLocks { _owner: owner, workers })
    }

    pub(super) fn open_lock(&self, name: &str) -> Result<File, PostgresError> {
        let path = self.data_dir.join(name);
        OpenOptions::new().create(true).append(true).open(&path).map_err(io_error("open", &path))
    }

    /// Cleans up after an earlier server. If that server outlived the process that started it, it is stopped.
    ///
    /// If it was killed, its PID and lock files are removed. Otherwise Postgres could mistake an unrelated
    /// process that reuses the PID for a running server. Both actions are safe because this process holds the
    /// directory's locks.
    pub(super) async fn stop_orphan(&self, binaries: &PostgresBinaries) -> Result<(), PostgresError> {
        let pid_file = self.cluster.join("postmaster.pid");
        let text = fs::read_to_string(&pid_file).unwrap_or_default();
        // The file's first line is the server's PID.
        let pid = text.lines().next().unwrap_or_default().trim().to_owned();
        // The PID may have been reused. It is still the server's if its working directory is the data
        // directory.
        let working_directory = fs::read_link(Path::new("/proc").join(&pid).join("cwd"));
        if !pid.is_empty() && working_directory.is_ok_and(|directory| directory == self.cluster) {
            let mut command = self.user.command_as_user(&binaries.program("pg_ctl"), &self.data_dir);
            command.args(["stop", "--mode", "fast", "--silent", "--pgdata"]).arg(&self.cluster);
            return run_program("pg_ctl", command).await;
        }
        for path in [pid_file, self.socket.join(".s.PGSQL.5432.lock")] {
            match fs::remove_file(&path) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(PostgresError::Io { doing: "remove", path, source }),
            }
        }
        Ok(())
    }

    /// Runs `initdb` unless the database cluster already exists. The new directory gets its final name only
    /// when it is complete.
    pub(super) async fn initialise(
        &self,
        binaries: &PostgresBinaries,
        lifetime: DataLifetime,
        locks: &DirectoryLocks,
    ) -> Result<(), PostgresError> {
        if self.cluster.exists() {
            return ensure_private_directory(&self.cluster, self.user);
        }
        let unfinished = self.data_dir.join("cluster.unfinished");
        // An earlier `initdb` was interrupted.
        if unfinished.exists() {
            fs::remove_dir_all(&unfinished).map_err(io_error("remove", &unfinished))?;
        }
        ensure_private_directory(&unfinished, self.user)?;
        let mut command = self.user.command_as_user(&binaries.program("initdb"), &self.data_dir);
        command
            .args(["--username", SUPERUSER, "--auth", "trust", "--encoding", "UTF8", "--locale", "C"])
            .args(["--data-checksums", "--no-instructions", "--pgdata"])
            .arg(&unfinished)
            // `initdb` does not read its input. Passing the lock keeps it held if this process dies first.
            .stdin(locks.clone_worker_lock()?);
        if lifetime == DataLifetime::Temporary {
            command.arg("--no-sync");
        }
        run_program("initdb", command).await?;
        fs::rename(&unfinished, &self.cluster).map_err(io_error("rename", &unfinished))
    }

    /// Returns the command that runs the server on a Unix socket only, and starts a new log file for it.
    pub(super) fn server_command(
        &self,
        binaries: &PostgresBinaries,
        lifetime: DataLifetime,
    ) -> Result<Command, PostgresError> {
        let log = self.log_path();
        if log.exists() {
            // Keep the previous run's log, which shows why that run stopped.
            fs::rename(&log, self.data_dir.join("postgres.log.previous"))
                .map_err(io_error("rename", &log))?;
        }
        let output = File::create(&log).map_err(io_error("create", &log))?;
        let errors = output.try_clone().map_err(io_error("open", &log))?;
        let mut command = self.user.command_as_user(&binaries.program("postgres"), &self.data_dir);
        command.arg("-D").arg(&self.cluster).arg("-k").arg(&self.socket).args(["-p", "5432"]);
        let max_connections = format!("max_connections={MAX_CONNECTIONS}");
        let fsync = match lifetime {
            DataLifetime::Persistent => "fsync=on",
            DataLifetime::Temporary => "fsync=off",
        };
        // The server is private and small: it opens no TCP port, and writes no WAL for replication.
        let settings = [
            fsync,
            "listen_addresses=",
            "unix_socket_permissions=0700",
            &max_connections,
            "shared_buffers=32MB",
            "max_wal_size=256MB",
            "wal_level=minimal",
            "max_wal_senders=0",
            "log_checkpoints=off",
            "timezone=UTC",
            "log_timezone=UTC",
        ];
        for setting in settings {
            command.args(["-c", setting]);
        }
        command.stdout(output).stderr(errors);
        Ok(command)
    }

    pub(super) fn log_path(&self) -> PathBuf {
        self.data_dir.join("postgres.log")
    }

    pub(super) fn log_tail(&self) -> String {
        last_output_lines(&fs::read(self.log_path()).unwrap_or_default())
    }
}

/// Tries to take the lock without blocking, and returns whether it succeeded.
fn try_lock(file: &File, data_dir: &Path) -> Result<bool, PostgresError> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(source)) => {
            Err(PostgresError::Io { doing: "lock", path: data_dir.to_owned(), source })
        }
    }
}

/// Returns the directory for the socket: inside the data directory, or in `/tmp` if that path would be too
/// long.
fn socket_directory(data_dir: &Path) -> PathBuf {
    let beside = data_dir.join("socket");
    if beside.as_os_str().len() <= MAX_SOCKET_DIRECTORY_BYTES {
        return beside;
    }
    let digest = Digest::of(data_dir.as_os_str().as_bytes()).to_string();
    PathBuf::from("/tmp").join(format!("quorate-{}", &digest[..16]))
}

/// Creates a directory that only the Postgres user can access, unless it exists. Rejects an existing path
/// that is a link or belongs to another user, because anyone could have created it first in `/tmp`.
pub(super) fn ensure_private_directory(directory: &Path, user: ServerUser) -> Result<(), PostgresError> {
    match fs::create_dir(directory) {
        Ok(()) => set_owner_and_mode(directory, user, 0o700)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(source) => return Err(PostgresError::Io { doing: "create", path: directory.to_owned(), source }),
    }
    let metadata = directory.symlink_metadata().map_err(io_error("read the metadata of", directory))?;
    if metadata.is_dir() && metadata.uid() == user.uid() {
        Ok(())
    } else {
        Err(PostgresError::ForeignFolder { folder: directory.to_owned(), uid: user.uid() })
    }
}

fn set_owner_and_mode(directory: &Path, user: ServerUser, mode: u32) -> Result<(), PostgresError> {
    match user {
        ServerUser::Same { .. } => {}
        ServerUser::Other { uid, gid } => {
            chown(directory, Some(uid), Some(gid)).map_err(io_error("change the owner of", directory))?;
        }
    }
    fs::set_permissions(directory, Permissions::from_mode(mode))
        .map_err(io_error("set the permissions of", directory))
}

#[cfg(test)]
mod tests {
    use super::{MAX_SOCKET_DIRECTORY_BYTES, socket_directory};
    use std::path::Path;

    #[test]
    fn the_socket_is_in_the_data_directory_if_its_path_fits() {
        let longest = format!("/{}", "d".repeat(MAX_SOCKET_DIRECTORY_BYTES - "/socket".len() - 1));
        assert_eq!(socket_directory(Path::new(&longest)), Path::new(&longest).join("socket"));
        let longer = format!("{longest}d");
        let elsewhere = socket_directory(Path::new(&longer));
        assert!(elsewhere.as_os_str().len() <= MAX_SOCKET_DIRECTORY_BYTES, "{elsewhere:?}");
        assert_ne!(elsewhere, socket_directory(Path::new(&format!("{longer}d"))));
    }
}
