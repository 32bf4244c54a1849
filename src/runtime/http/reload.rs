//! Hot reloading of certificate and token files.
//!
//! The files are polled once per second, because a signal would require an extra step and change
//! notifications vary too much between file systems. Invariant: if a file cannot be read or parsed, the error
//! is logged and the last valid contents stay in use.

use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::sync::watch;

use crate::secret_file::{SecretFileError, open_secret};

const LOG_TARGET: &str = "quorate::http::reload";

/// The interval at which files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum file size, enough for any certificate chain or token list.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Calls `load` now and again whenever one of `files` changes, until all receivers are dropped. Must be
/// called within a tokio runtime. `what` names the contents in log messages.
pub fn watch_files<T, E>(
    what: &'static str,
    files: Vec<PathBuf>,
    load: impl Fn() -> Result<T, E> + Send + 'static,
) -> Result<watch::Receiver<T>, E>
where
    T: Send + Sync + 'static,
    E: Display + Send,
{
    // Read the metadata before the contents, so that a change between the two reads is detected at the next
    // poll.
    let mut previous: Vec<FileFingerprint> = files.iter().map(|file| fingerprint(file)).collect();
    let (sender, receiver) = watch::channel(load()?);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = sender.closed() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            let current: Vec<FileFingerprint> = files.iter().map(|file| fingerprint(file)).collect();
            if current == previous {
                continue;
            }
            previous = current;
            match load() {
                Ok(reloaded) => {
                    tracing::info!(target: LOG_TARGET, "reloaded the {what}");
                    sender.send_replace(reloaded);
                }
                Err(error) => tracing::error!(
                    target: LOG_TARGET, "cannot reload the {what}, so the last valid version stays in use: {error}"
                ),
            }
        }
    });
    Ok(receiver)
}

/// The metadata that changes when a file is written or replaced: device, inode, length and change time.
type FileFingerprint = Option<(u64, u64, u64, i64, i64)>;

fn fingerprint(file: &Path) -> FileFingerprint {
    let seen = fs::metadata(file).ok()?;
    Some((seen.dev(), seen.ino(), seen.len(), seen.ctime(), seen.ctime_nsec()))
}

/// Reads a file, and fails if it exceeds the size limit.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_limited(File::open(path)?)
}

/// Reads a secret file, after checking its permissions. The size limit of `read` applies.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, SecretFileError> {
    let unreadable = |source| SecretFileError::Unreadable { path: path.to_owned(), source };
    read_limited(open_secret(path)?).map_err(unreadable)
}

fn read_limited(file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the file is larger than 1 MiB"));
    }
    Ok(bytes)
}
