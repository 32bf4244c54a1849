//! Starts, monitors and stops a child process of the development cluster.
//!
//! Invariant: a child exits whenever this process exits, even after a crash, because its standard input
//! closes.

use std::{
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child as Process, Command},
    sync::mpsc,
};

use crate::{directory::open_log, leftovers::DATA_DIR_ENV_VAR};
use quorate_runtime::lifecycle::EXIT_WITH_PARENT_ENV;

const LOG_TARGET: &str = "quorate::dev::child";

/// The prefix of quorate's environment variables. Child processes do not inherit these variables, because
/// each variable is meant for a single process. For example, if all replicas inherited the same data
/// directory, all but one would fail.
const ENV_PREFIX: &str = "QUORATE_";

/// The only `QUORATE_` variable that children inherit, because all processes can use the same log filter.
const INHERITED_ENV_VAR: &str = "QUORATE_LOG_FILTER";

/// How long a child may take to exit after it is asked to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// The buffer size for reading a child's output. Event lines are far shorter.
const MAX_LINE_BYTES: usize = 64 * 1024;

/// An output line or the exit of a child process.
#[derive(Debug)]
pub(crate) enum ChildEvent {
    /// The child wrote a line to its standard output.
    Line {
        name: String,
        /// The line, without its terminator.
        line: String,
    },
    /// The child closed its standard output, normally because it exited.
    Exited { name: String },
}

#[derive(Debug)]
pub(crate) struct Child {
    pub(crate) name: String,
    pub(crate) log: PathBuf,
    process: Process,
}

#[derive(Debug, thiserror::Error)]
#[error("{name} cannot be started: {error}")]
pub struct SpawnError {
    name: String,
    #[source]
    error: io::Error,
}

impl Child {
    /// Starts the current executable as a child with these arguments. Its standard error goes to the `log`
    /// file, and its output lines and its exit go to `events`.
    pub(crate) fn start(
        name: &str,
        directory: &Path,
        arguments: &[String],
        log: PathBuf,
        events: mpsc::Sender<ChildEvent>,
    ) -> Result<Self, SpawnError> {
        let failed = |error| SpawnError { name: name.to_owned(), error };
        let program = std::env::current_exe().map_err(failed)?;
        let log_file = open_log(&log).map_err(failed)?;
        let mut command = Command::new(program);
        // Settings meant for one process, such as a data directory, must not reach every child.
        for (variable, _) in std::env::vars_os() {
            let text = variable.to_string_lossy();
            if text.starts_with(ENV_PREFIX) && text != INHERITED_ENV_VAR {
                command.env_remove(&variable);
            }
        }
        let mut process = command
            .args(arguments)
            .env(EXIT_WITH_PARENT_ENV, "1")
            .env(DATA_DIR_ENV_VAR, directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log_file)
            // With a separate process group, Ctrl-C reaches only this process, which then stops its children
            // in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        if let Some(output) = process.stdout.take() {
            let name = name.to_owned();
            tokio::spawn(async move {
                let mut lines = BufReader::with_capacity(MAX_LINE_BYTES, output).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    // The receiver is closed during shutdown.
                    let _ = events.send(ChildEvent::Line { name: name.clone(), line }).await;
                }
                let _ = events.send(ChildEvent::Exited { name }).await;
            });
        }
        Ok(Self { name: name.to_owned(), log, process })
    }

    pub(crate) fn id(&self) -> Option<u32> {
        self.process.id()
    }

    /// Returns the child's exit status as text, or `None` if it is still running.
    pub(crate) fn exit_status(&mut self) -> Option<String> {
        match self.process.try_wait() {
            Ok(Some(status)) => Some(status.to_string()),
            Ok(None) => None,
            Err(error) => Some(error.to_string()),
        }
    }

    /// Returns the last lines of the child's log, for an error message.
    pub(crate) fn log_tail(&self) -> String {
        const LINES: usize = 3;
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(MAX_LINE_BYTES)..]);
        let lines: Vec<&str> = text.lines().rev().take(LINES).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }

    /// Asks the child to stop and waits for it. Kills the child if it does not exit in time.
    pub(crate) async fn stop(mut self) {
        // A child exits when its standard input closes.
        drop(self.process.stdin.take());
        if tokio::time::timeout(STOP_TIMEOUT, self.process.wait()).await.is_err() {
            tracing::warn!(target: LOG_TARGET, child = self.name, "child process did not exit in time; killing it");
            // Killing fails only if the child has just exited.
            let _ = self.process.kill().await;
        }
    }
}
