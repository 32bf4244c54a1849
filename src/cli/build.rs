//! Sets `QUORATE_COMMIT` for `quorate version`, if the sources are a git checkout. A packager who builds from
//! an archive can set the variable instead.
//!
//! Invariant: a build from modified sources never shows a plain commit.

use std::{
    io::{self, Write as _},
    path::Path,
    process::Command,
};

const WORKSPACE: &str = "../..";

/// The paths that determine the binary, relative to the workspace.
const SOURCES: [&str; 7] = [
    "src",
    "migrations",
    "Cargo.toml",
    "Cargo.lock",
    "docs/openapi.json",
    "examples/lineage/airflow-races.jsonl.gz",
    "examples/policies/airflow.toml",
];

fn main() -> io::Result<()> {
    let mut cargo = io::stdout();
    writeln!(cargo, "cargo::rerun-if-env-changed=QUORATE_COMMIT")?;
    // Without the second check, an archive that is unpacked inside another repository would get its commit.
    if std::env::var_os("QUORATE_COMMIT").is_some() || !Path::new(WORKSPACE).join(".git").exists() {
        return Ok(());
    }
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else { return Ok(()) };
    // If `git status` fails, the sources count as modified.
    let changes = git(&[&["status", "--porcelain", "--"], &SOURCES[..]].concat());
    let suffix = if changes.is_some_and(|changes| changes.is_empty()) { "" } else { "-modified" };
    writeln!(cargo, "cargo::rustc-env=QUORATE_COMMIT={commit}{suffix}")?;

    // Cargo must run this again when the commit or a source file changes.
    let head_files = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
    for input in head_files.iter().flatten().map(String::as_str).chain(SOURCES) {
        let path = Path::new(WORKSPACE).join(input);
        // Cargo treats a missing file as changed, and would then rebuild every time.
        if path.exists() {
            writeln!(cargo, "cargo::rerun-if-changed={}", path.display())?;
        }
    }
    Ok(())
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    let output = command.current_dir(WORKSPACE).arg("--no-optional-locks").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
