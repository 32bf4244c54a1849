//! The server process and the helper process that stops it.
//!
//! Invariant: a server never runs without its helper.

use std::{
    io,
    path::Path,
    process::{Child, ChildStdin, ExitStatus, Stdio},
};

use super::{
    error::{PostgresError, io_error},
    folder::{Folder, Locks},
    programs::Binaries,
};

/// The helper's shell script. It waits for the pipe to close, then stops the server, gracefully at first. It
/// removes the empty socket directory and, if `$4` is set, the whole data directory.
///
/// `pg_ctl` finds the server by the PID file in its directory, so it does nothing if the server has already
/// exited. Standard output holds the workers' lock. This prevents a new server from starting, and being
/// stopped by mistake, before the script finishes.
const LIFELINE: &str = r#"
read -r _
"$1" stop --pgdata "$2" --mode fast --timeout 20 --silent >/dev/null ||
    "$1" stop --pgdata "$2" --mode immediate --timeout 10 --silent >/dev/null
rmdir "$3"
[ -z "$4" ] || rm -rf "$4"
"#;

/// Whether the data is kept or deleted when the server stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    Kept,
    /// The data is deleted, so it does not need to be flushed to disk.
    Temporary,
}

/// The server and the helper that stops it. Dropping this value closes the pipe, which stops both.
#[derive(Debug)]
pub(super) struct Processes {
    lifeline: ChildStdin,
    helper: Child,
    server: Child,
}

impl Processes {
    pub(super) fn spawn(
        folder: &Folder,
        binaries: &Binaries,
        lifetime: Lifetime,
        locks: &Locks,
    ) -> Result<Self, PostgresError> {
        let removed = match lifetime {
            Lifetime::Kept => Path::new(""),
            Lifetime::Temporary => &folder.data_dir,
        };
        // Start the helper first, so that a server never runs without one. It runs as the server's user,
        // because `pg_ctl` also refuses to run as root.
        let mut helper = folder
            .user
            .command_as(Path::new("/bin/sh"), &folder.data_dir)
            .args(["-c", LIFELINE, "quorate-postgres-lifeline"])
            .args([&binaries.program("pg_ctl"), &folder.cluster, &folder.socket])
            .arg(removed)
            .stdin(Stdio::piped())
            .stdout(locks.for_worker()?)
            .stderr(Stdio::null())
            .spawn()
            .map_err(io_error("run", Path::new("/bin/sh")))?;
        let lifeline = helper.stdin.take().expect("the helper was given a pipe");
        let server = folder.server_command(binaries, lifetime)?.spawn();
        let server = server.map_err(io_error("run", &binaries.program("postgres")))?;
        Ok(Self { lifeline, helper, server })
    }

    pub(super) fn server_status(&mut self) -> Option<ExitStatus> {
        self.server.try_wait().ok().flatten()
    }

    pub(super) fn stop(self) -> io::Result<()> {
        let Self { lifeline, mut helper, mut server } = self;
        drop(lifeline);
        helper.wait()?;
        server.wait()?;
        Ok(())
    }
}
