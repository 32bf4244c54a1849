//! Helpers that signal processes by PID and check whether they are running.
//!
//! Invariant: only PIDs reported by the cluster under test are signalled.

use std::{fs, path::Path};

pub(crate) use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// Sends a signal. Does nothing if the process has already exited.
pub(crate) fn send_signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // For processes of the same user, this can only fail if the process no longer exists.
        let _ = kill_process(pid, signal);
    }
}

/// Returns whether a process is running. A zombie counts as stopped, unless one of its threads is still
/// exiting, because its files and locks are held until then.
pub(crate) fn is_running(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the process name, which is in parentheses and may contain any character.
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    threads > 1 || state.is_some_and(|state| state != 'Z' && state != 'X')
}

/// Returns the command lines of all running processes that mention the directory.
pub(crate) fn command_lines_mentioning(directory: &Path) -> Vec<String> {
    let directory = directory.to_string_lossy();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| is_running(*pid))
        .filter_map(|pid| fs::read(format!("/proc/{pid}/cmdline")).ok())
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .filter(|line| line.contains(&*directory))
        .collect()
}
