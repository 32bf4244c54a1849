//! Cleans up processes that an earlier `quorate dev` in the same directory left behind. Usually there are
//! none, but some are still exiting for a few seconds after it was killed.
//!
//! Invariant: only the holder of the directory lock calls this module, so every matching process is an
//! orphan.

use rustix::process::{Pid, Signal, kill_process};
use std::{fs, os::unix::ffi::OsStrExt as _, path::Path, time::Duration};

/// The environment variable that holds the cluster directory in every child process. The next `quorate dev`
/// uses it to find orphaned processes.
pub(crate) const DATA_DIR_ENV_VAR: &str = "QUORATE_DEV_DATA_DIR";

/// How long to wait for processes left by an earlier `quorate dev` to exit. It is longer than their own
/// shutdown timeout.
const ORPHAN_EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The interval between checks for processes left by an earlier `quorate dev`.
const ORPHAN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until all processes that an earlier `quorate dev` started in `directory` have exited, and returns
/// how many had to be killed. A process is killed if it does not exit in time, for example because it is
/// suspended.
pub(crate) async fn wait_for_orphans(directory: &Path) -> usize {
    wait_for_orphans_within(directory, ORPHAN_EXIT_TIMEOUT).await
}

/// Waits up to `patience` for the processes of an earlier cluster in `directory` to exit, then kills them.
/// Returns how many were killed.
async fn wait_for_orphans_within(directory: &Path, patience: Duration) -> usize {
    let deadline = tokio::time::Instant::now() + patience;
    loop {
        let orphans = find_processes(directory);
        if orphans.is_empty() {
            return 0;
        }
        if tokio::time::Instant::now() >= deadline {
            return kill_orphans(directory).await;
        }
        tokio::time::sleep(ORPHAN_POLL_INTERVAL).await;
    }
}

/// Kills the processes that an earlier cluster in `directory` left behind, until none is left or the timeout
/// expires. Returns the largest number that one pass found.
async fn kill_orphans(directory: &Path) -> usize {
    let mut killed = 0;
    // The attempts are limited, because a process that is blocked on disk I/O cannot be killed. Later checks
    // then report the ports and locks that it holds.
    for _ in 0..ORPHAN_EXIT_TIMEOUT.as_millis() / ORPHAN_POLL_INTERVAL.as_millis() {
        let orphans = find_processes(directory);
        if orphans.is_empty() {
            break;
        }
        // A process can appear in several passes, so a sum would count it twice.
        killed = killed.max(orphans.len());
        for pid in orphans {
            // An error means that the process has already exited.
            let _ = kill_process(pid, Signal::KILL);
        }
        tokio::time::sleep(ORPHAN_POLL_INTERVAL).await;
    }
    killed
}

/// Returns the other live processes whose environment marks them as children of a cluster in `directory`.
fn find_processes(directory: &Path) -> Vec<Pid> {
    let mark = [DATA_DIR_ENV_VAR.as_bytes(), b"=", directory.as_os_str().as_bytes()].concat();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let mut found = Vec::new();
    for entry in entries.flatten() {
        // Only the entries with a numeric name are processes.
        let number = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
        let Some(number) = number else { continue };
        // The environment of other users' processes is unreadable, and they are not children of this cluster.
        let environment = fs::read(entry.path().join("environ")).unwrap_or_default();
        let has_mark = environment.split(|byte| *byte == b'\0').any(|variable| variable == mark);
        if has_mark
            && is_alive(&entry.path())
            && let Some(pid) = Pid::from_raw(number)
            && number.unsigned_abs() != std::process::id()
        {
            found.push(pid);
        }
    }
    found
}

/// Returns whether a process is running, as opposed to being a zombie.
fn is_alive(process: &Path) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    // The state follows the process name, which is in parentheses and may contain any character.
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

#[cfg(test)]
mod tests {
    use super::{
        DATA_DIR_ENV_VAR, ORPHAN_POLL_INTERVAL, find_processes, wait_for_orphans, wait_for_orphans_within,
    };
    use std::{
        path::Path,
        process::{Child, Command, Stdio},
        time::Duration,
    };

    fn spawn_sleep(directory: &Path, seconds: &str) -> Child {
        let mut command = Command::new("sleep");
        command.arg(seconds).env(DATA_DIR_ENV_VAR, directory).stdin(Stdio::null());
        let child = command.spawn().expect("`sleep` is installed");
        // `spawn` returns while the kernel is still replacing the program: its environment reads as empty
        // until then.
        while find_processes(directory).is_empty() {
            std::thread::sleep(ORPHAN_POLL_INTERVAL);
        }
        child
    }

    #[tokio::test]
    async fn only_orphans_from_the_same_cluster_directory_are_waited_for() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(wait_for_orphans(directory.path()).await, 0);
        let mut child = spawn_sleep(directory.path(), "1");
        let other = tempfile::tempdir().expect("a temporary directory");
        assert!(find_processes(other.path()).is_empty());
        assert_eq!(wait_for_orphans(directory.path()).await, 0, "the process exited without being killed");
        assert!(child.wait().expect("the child can be waited for").success());
    }

    #[tokio::test]
    async fn a_process_that_does_not_exit_is_killed_and_counted() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut child = spawn_sleep(directory.path(), "600");
        assert_eq!(wait_for_orphans_within(directory.path(), Duration::ZERO).await, 1);
        assert_eq!(child.wait().expect("the child can be waited for").code(), None);
    }
}
