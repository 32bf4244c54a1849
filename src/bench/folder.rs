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
pub struct TemporaryFolder(PathBuf);

/// A failure to create the temporary directory.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct FolderError {
    path: PathBuf,
    #[source]
    error: io::Error,
}

impl TemporaryFolder {
    /// Creates a directory inside `below`, named after this process's ID.
    ///
    /// # Errors
    /// Returns [`FolderError`] if the directory cannot be created or already exists.
    pub fn new(below: &Path) -> Result<Self, FolderError> {
        let path = below.join(format!("quorate-bench-{}", std::process::id()));
        match std::fs::create_dir(&path) {
            Ok(()) => Ok(Self(path)),
            Err(error) => Err(FolderError { path, error }),
        }
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryFolder {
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
    use super::TemporaryFolder;

    #[test]
    fn it_goes_with_all_that_is_in_it_and_is_never_shared() {
        let below = tempfile::tempdir().expect("a temporary directory");
        let folder = TemporaryFolder::new(below.path()).expect("it can be created");
        std::fs::write(folder.path().join("file"), "x").expect("it is writable");
        assert!(TemporaryFolder::new(below.path()).is_err());
        let path = folder.path().to_owned();
        drop(folder);
        assert!(!path.exists());
    }
}
