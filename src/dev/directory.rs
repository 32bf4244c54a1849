//! The directory of a development cluster. It allows one `quorate dev` at a time and rotates large logs.
//!
//! Invariant: only the holder of a [`DevDirectory`] starts processes for that directory.

use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, Write as _},
    path::{Path, PathBuf},
};

use quorate_disk::FileLock;

/// The size above which a log or event file is rotated the next time `quorate dev` starts. An idle cluster
/// takes weeks to reach it.
const MAX_LOG_BYTES: u64 = 64 * 1024 * 1024;

/// A cluster directory that this process has locked until the value is dropped.
#[derive(Debug)]
pub struct DevDirectory {
    path: PathBuf,
    lock_file: File,
    _lock: FileLock,
}

/// The reason why a cluster directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub enum DevDirectoryError {
    /// The directory, or a file in it, cannot be created or opened.
    #[error("{}: {error}; choose a --data-dir that is writable", path.display())]
    Unusable {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    /// Another `quorate dev` is running in the directory.
    #[error("{}: another `quorate dev` is running in this directory{holder}, or choose another --data-dir", path.display())]
    InUse {
        path: PathBuf,
        /// A message fragment with the other process's ID, its status URL, and how to stop it.
        holder: String,
    },
}

/// The contents of a cluster directory's lock file. A second `quorate dev` reads them to report which process
/// holds the lock.
#[derive(Serialize, Deserialize)]
struct DevLockHolder {
    process: u32,
    status: Option<String>,
}

impl DevDirectory {
    /// Locks a directory, and creates it first if it is missing.
    ///
    /// # Errors
    /// Returns [`DevDirectoryError`] if the directory is unusable or another process has locked it.
    pub fn acquire(path: &Path) -> Result<Self, DevDirectoryError> {
        let failed = |error| DevDirectoryError::Unusable { path: path.to_owned(), error };
        fs::create_dir_all(path).map_err(failed)?;
        // Children are given absolute paths.
        let path = path.canonicalize().map_err(failed)?;
        let file = path.join("lock");
        let unusable = |error| DevDirectoryError::Unusable { path: file.clone(), error };
        // Do not truncate: the file describes the current holder, if there is one.
        let opened = File::options().create(true).truncate(false).read(true).write(true).open(&file);
        let mut lock_file = opened.map_err(unusable)?;
        let Some(lock) = FileLock::try_acquire(&lock_file).map_err(unusable)? else {
            return Err(DevDirectoryError::InUse { path, holder: describe_lock_holder(&mut lock_file) });
        };
        let mut directory = Self { path, lock_file, _lock: lock };
        directory.write_lock_info(None).map_err(unusable)?;
        Ok(directory)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes this process's ID and the cluster's status URL to the lock file.
    pub(crate) fn write_lock_info(&mut self, status: Option<String>) -> io::Result<()> {
        let text = serde_json::to_vec(&DevLockHolder { process: std::process::id(), status })?;
        self.lock_file.set_len(0)?;
        self.lock_file.rewind()?;
        self.lock_file.write_all(&text)
    }

    /// Opens a log file for appending. A file that is too large is rotated first. One previous file is kept,
    /// with the suffix `.previous`.
    pub fn open_log(&self, name: &str) -> Result<File, DevDirectoryError> {
        let path = self.path.join(name);
        open_log(&path).map_err(|error| DevDirectoryError::Unusable { path, error })
    }
}

/// Opens a log file for appending, with the rotation that [`DevDirectory::open_log`] describes.
pub(crate) fn open_log(path: &Path) -> io::Result<File> {
    if path.metadata().is_ok_and(|metadata| metadata.len() > MAX_LOG_BYTES) {
        let mut previous = path.as_os_str().to_owned();
        previous.push(".previous");
        fs::rename(path, previous)?;
    }
    File::options().create(true).append(true).open(path)
}

/// Returns the part of an error message that names the lock's holder and how to stop it.
fn describe_lock_holder(lock: &mut File) -> String {
    let mut text = String::new();
    // The contents are used only in an error message, which omits them if they cannot be read.
    let _ = lock.read_to_string(&mut text);
    match serde_json::from_str(&text) {
        Ok(DevLockHolder { process, status: Some(status) }) => {
            format!(" (process {process}, {status}); stop it with: kill {process}")
        }
        Ok(DevLockHolder { process, status: None }) => {
            format!(" (process {process}); stop it with: kill {process}")
        }
        Err(_) => "; stop it".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{DevDirectory, MAX_LOG_BYTES};
    use std::fs::{self, File};

    #[test]
    fn locking_a_locked_directory_fails_and_identifies_the_lock_holder() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut first = DevDirectory::acquire(directory.path()).expect("the directory is not locked");
        first
            .write_lock_info(Some("http://127.0.0.1:7101/v1/status".to_owned()))
            .expect("the directory is writable");
        let reported =
            DevDirectory::acquire(directory.path()).expect_err("the directory is locked").to_string();
        let me = std::process::id();
        let words = format!(
            "another `quorate dev` is running in this directory (process {me}, \
             http://127.0.0.1:7101/v1/status); stop it with: kill {me}, or"
        );
        assert!(reported.contains(&words), "{reported}");
        drop(first);
        DevDirectory::acquire(directory.path()).expect("a lock file that was left behind is not a lock");
    }

    #[test]
    fn a_file_at_the_directory_path_is_reported() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = directory.path().join("file");
        fs::write(&file, "").expect("the directory is writable");
        let reported = DevDirectory::acquire(&file).expect_err("it is a file").to_string();
        assert!(
            reported.starts_with(&*file.to_string_lossy()) && reported.contains("choose a --data-dir"),
            "{reported}"
        );
    }

    #[test]
    fn a_log_that_has_grown_too_large_is_rotated() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let taken = DevDirectory::acquire(directory.path()).expect("the directory is not locked");
        let path = directory.path().join("events.jsonl");
        for (bytes, kept) in [(7, 7), (MAX_LOG_BYTES + 1, 0)] {
            // The file is sparse.
            File::create(&path).and_then(|file| file.set_len(bytes)).expect("the directory is writable");
            let log = taken.open_log("events.jsonl").expect("the directory is writable");
            assert_eq!(log.metadata().expect("it is open").len(), kept);
        }
        assert!(directory.path().join("events.jsonl.previous").exists());
    }
}
