//! The server process and the helper process that stops it.
//!
//! Invariant: a server never runs without its helper.

use std::{
    io,
    path::Path,
    process::{Child, ChildStdin, ExitStatus, Stdio},
};

use super::{
    directory::{DirectoryLocks, PostgresDirectory},
    error::{PostgresError, io_error},
    programs::PostgresBinaries,
};

/// The shell script of the helper process that shuts Postgres down. It waits until this process closes the
/// script's standard input, then stops the server, gracefully at first. It removes the empty socket directory
/// and, if `$4` is set, the whole data directory.
///
/// `pg_ctl` finds the server by the PID file in its directory, so it does nothing if the server has already
/// exited. The script's standard output is a lock file in the data directory. Holding that lock prevents a
/// new server from starting, and being stopped by mistake, before the script finishes.
const SHUTDOWN_SCRIPT: &str = r#"
read -r _
"$1" stop --pgdata "$2" --mode fast --timeout 20 --silent >/dev/null ||
    "$1" stop --pgdata "$2" --mode immediate --timeout 10 --silent >/dev/null
rmdir "$3"
[ -z "$4" ] || rm -rf "$4"
"#;

/// Whether the data is kept or deleted when the server stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataLifetime {
    Persistent,
    /// The data is deleted, so it does not need to be flushed to disk.
    Temporary,
}

/// The Postgres server process and the helper process that shuts it down. Dropping this value closes a pipe
/// to the helper, which then stops the server and exits.
#[derive(Debug)]
pub(super) struct PostgresProcesses {
    shutdown_pipe: ChildStdin,
    helper: Child,
    server: Child,
}

impl PostgresProcesses {
    /// Starts the shutdown helper, and then the server.
    pub(super) fn spawn(
        directory: &PostgresDirectory,
        binaries: &PostgresBinaries,
        lifetime: DataLifetime,
        locks: &DirectoryLocks,
    ) -> Result<Self, PostgresError> {
        let directory_to_delete = match lifetime {
            // The script deletes nothing if this argument is empty.
            DataLifetime::Persistent => Path::new(""),
            DataLifetime::Temporary => &directory.data_dir,
        };
        // Start the helper first, so that a server never runs without one. It runs as the server's user,
        // because `pg_ctl` also refuses to run as root.
        let mut helper = directory
            .user
            .command_as_user(Path::new("/bin/sh"), &directory.data_dir)
            .args(["-c", SHUTDOWN_SCRIPT, "quorate-postgres-lifeline"])
            .args([&binaries.program("pg_ctl"), &directory.cluster, &directory.socket])
            .arg(directory_to_delete)
            .stdin(Stdio::piped())
            // The helper holds the lock through this descriptor until it exits.
            .stdout(locks.clone_worker_lock()?)
            .stderr(Stdio::null())
            .spawn()
            .map_err(io_error("run", Path::new("/bin/sh")))?;
        let shutdown_pipe = helper.stdin.take().expect("the helper was given a pipe");
        let server = directory.server_command(binaries, lifetime)?.spawn();
        let server = server.map_err(io_error("run", &binaries.program("postgres")))?;
        Ok(Self { shutdown_pipe, helper, server })
    }

    pub(super) fn server_status(&mut self) -> Option<ExitStatus> {
        self.server.try_wait().ok().flatten()
    }

    pub(super) fn stop(self) -> io::Result<()> {
        let Self { shutdown_pipe, mut helper, mut server } = self;
        drop(shutdown_pipe);
        helper.wait()?;
        server.wait()?;
        Ok(())
    }
}
