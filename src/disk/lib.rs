//! Append-only files in one flat directory, for the consensus journal and the relay's queue.
//!
//! [`Disk`] has no subdirectories, overwriting or renaming. `FileDisk` implements it on real files. The
//! simulator's implementation drops or tears writes that were not synced. Invariant: data counts as durable
//! only if [`Disk`] guarantees that it is.

#[cfg(any(test, feature = "testing"))]
mod aliases;
#[cfg(feature = "files")]
mod direct;
#[cfg(feature = "files")]
mod files;
mod header;
#[cfg(feature = "files")]
mod lock;
#[cfg(feature = "files")]
mod platform;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(feature = "files")]
pub use files::{FileDisk, FileDiskError, LOCK_FILE};
pub use header::{HeaderError, SALT_BYTES, Salt, decode_header, encode_header};
#[cfg(feature = "files")]
pub use lock::FileLock;

/// The alignment for zero-copy writes: the largest sector size of common disks. A buffer can be written
/// without a copy if its memory address and its file offset are equal modulo this value.
pub const DIRECT_IO_ALIGNMENT: usize = 4096;

/// Append-only files in one flat directory.
///
/// The following survive a crash:
/// - a file's contents as of its last successful [`sync`](Self::sync), provided that its directory entry
///   survives;
/// - the creation or removal of a file, as of the last successful [`sync_folder`](Self::sync_folder).
///
/// Each later change may or may not survive, independently of the others. After a crash, unsynced appended
/// bytes may be missing, cut to a prefix, or present at full length with any part replaced by zeros or
/// garbage. An unsynced truncation or removal may or may not have taken effect. Killing the process loses no
/// appended data, but unsynced data is still not durable.
pub trait Disk {
    /// Returns the names of all files in the directory, in any order.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// Creates an empty file. Its directory entry is durable after [`sync_folder`](Self::sync_folder).
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk fails or the file already exists.
    fn create(&mut self, name: &str) -> Result<(), DiskError>;

    /// Appends bytes to a file. After an error, any part of them may have been appended.
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk fails or the file does not exist.
    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError>;

    /// Makes a file's length and contents durable.
    ///
    /// # Errors
    /// Returns [`DiskError`] if the sync fails. Everything written since the last successful sync is then
    /// permanently in an unknown state.
    fn sync(&mut self, name: &str) -> Result<(), DiskError>;

    /// Syncs the directory, which makes file creations and removals durable.
    ///
    /// # Errors
    /// Returns [`DiskError`] if the sync fails. Every creation and removal since the last successful sync is
    /// then in an unknown state.
    fn sync_folder(&mut self) -> Result<(), DiskError>;

    /// Returns the length of a file in bytes.
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk fails or the file does not exist.
    fn len(&self, name: &str) -> Result<u64, DiskError>;

    /// Reads exactly `bytes` bytes from a file, starting at `offset`.
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk fails or the range extends past the end of the file.
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError>;

    /// Truncates a file to `bytes` bytes. The change is durable after [`sync`](Self::sync).
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk fails or the file is shorter than `bytes`.
    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError>;

    /// Removes a file. The removal is durable after [`sync_folder`](Self::sync_folder).
    ///
    /// # Errors
    /// Returns [`DiskError`] if the disk fails or the file does not exist.
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    #[error("{name}: no space is left on the disk")]
    Full { name: String },
    /// Any other I/O error.
    #[error("{name}: {error}")]
    Io {
        /// The file's name, or empty if the operation was on the directory itself.
        name: String,
        /// The operating system's error message.
        error: String,
    },
}
