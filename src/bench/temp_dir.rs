//! A temporary directory for the duration of a benchmark.
//!
//! Invariant: the directory is always newly created, and it is removed on drop.

use std::{
    io,
    path::{Path, PathBuf},
};

const LOG_TARGET: &str = "quorate::bench::folder";

/// A directory that is removed with all of its contents when it is dropped.
#[derive(Debug)]
pub struct BenchTempDir(PathBuf);

/// A failure to create the temporary directory.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct BenchTempDirError {
    path: PathBuf,
    #[source]
    error: io::Error,
}

impl BenchTempDir {
    /// Creates a directory inside `below`, named after this process's ID.
    ///
    /// # Errors
    /// Returns [`BenchTempDirError`] if the directory cannot be created or already exists.
    pub fn new(below: &Path) -> Result<Self, BenchTempDirError> {
        let path = below.join(format!("quorate-bench-{}", std::process::id()));
        match std::fs::create_dir(&path) {
            Ok(()) => Ok(Self(path)),
            Err(error) => Err(BenchTempDirError { path, error }),
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for BenchTempDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(
                target: LOG_TARGET, path = %self.0.display(), %error, "cannot remove the benchmark's temporary directory"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BenchTempDir;

    #[test]
    fn the_directory_is_never_shared_and_is_removed_with_its_contents() {
        let below = tempfile::tempdir().expect("a temporary directory");
        let directory = BenchTempDir::new(below.path()).expect("it can be created");
        std::fs::write(directory.path().join("file"), "x").expect("it is writable");
        assert!(BenchTempDir::new(below.path()).is_err());
        let path = directory.path().to_owned();
        drop(directory);
        assert!(!path.exists());
    }
}
