//! Finds the installed Postgres programs and runs them to completion.
//!
//! Invariant: a directory is used only if it contains `postgres`, `initdb` and `pg_ctl`.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use super::error::{PostgresError, io_error};

const LOG_TAIL_LINES: usize = 8;

/// The directory that contains the installed Postgres programs.
#[derive(Debug)]
pub(super) struct PostgresBinaries(PathBuf);

impl PostgresBinaries {
    pub(super) fn find() -> Result<Self, PostgresError> {
        let complete = |directory: &PathBuf| {
            ["postgres", "initdb", "pg_ctl"].iter().all(|program| directory.join(program).is_file())
        };
        directories().find(complete).map(Self).ok_or(PostgresError::NotInstalled)
    }

    pub(super) fn program(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

/// Returns a client program of the installed server, or else its bare name, which is looked up in `PATH`.
#[doc(hidden)]
#[must_use]
pub fn program_path(name: &str) -> PathBuf {
    let beside_server = PostgresBinaries::find().ok().map(|binaries| binaries.program(name));
    beside_server.filter(|path| path.is_file()).unwrap_or_else(|| name.into())
}

/// Returns a client program of every installed version, starting with that of [`program_path`].
#[doc(hidden)]
#[must_use]
pub fn program_paths(name: &str) -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let others = std::env::split_paths(&path).chain(directories()).map(|directory| directory.join(name));
    std::iter::once(program_path(name)).chain(others.filter(|program| program.is_file())).collect()
}

fn directories() -> impl Iterator<Item = PathBuf> {
    [directory_from_pg_config(), directory_from_path()].into_iter().flatten().chain(debian_directories())
}

fn directory_from_pg_config() -> Option<PathBuf> {
    let output = Command::new("pg_config").arg("--bindir").stdin(Stdio::null()).output().ok()?;
    let directory = String::from_utf8(output.stdout).ok()?;
    Some(PathBuf::from(directory.trim_end()))
}

fn directory_from_path() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).find(|directory| directory.join("postgres").is_file())
}

/// Returns Debian's binary directories, one per major version, newest first.
fn debian_directories() -> Vec<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut versions: Vec<(u32, PathBuf)> = versions
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path().join("bin"))))
        .collect();
    versions.sort_unstable();
    versions.into_iter().rev().map(|(_, directory)| directory).collect()
}

pub(super) async fn run_program(program: &'static str, command: Command) -> Result<(), PostgresError> {
    let path = PathBuf::from(command.get_program());
    let output = tokio::process::Command::from(command).output().await.map_err(io_error("run", &path))?;
    if output.status.success() {
        return Ok(());
    }
    let text = [output.stdout, output.stderr].concat();
    Err(PostgresError::Failed { program, status: output.status, output: last_output_lines(&text) })
}

pub(super) fn last_output_lines(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("; ")
}

#[cfg(test)]
mod tests {
    use super::last_output_lines;

    #[test]
    fn an_error_includes_the_last_lines_of_the_output() {
        let output: String = (1..=20).map(|line| format!("line {line}\n\n")).collect();
        assert_eq!(last_output_lines(output.as_bytes()).split("; ").count(), 8);
        assert!(last_output_lines(output.as_bytes()).ends_with("line 20"));
        assert_eq!(last_output_lines(b""), "");
    }
}
