//! [I/O] An exclusive lock on a file, which keeps two processes from using the same directory.

use std::{
    fs::{File, TryLockError},
    io,
};

/// An exclusive lock on a file. It is released when this value is dropped or the process exits.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks `file` without waiting. Returns `None` if this process or another one has opened the same path
    /// separately and locked it. The lock lasts even if `file` is closed.
    ///
    /// # Errors
    /// Returns the operating system's error if the file cannot be locked for another reason.
    pub fn try_acquire(file: &File) -> io::Result<Option<Self>> {
        let file = file.try_clone()?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing the file is not enough. A child process that another thread is starting has a copy of every
        // descriptor until it executes its program, and that copy would keep the lock. If unlocking fails,
        // the lock still ends with the last copy.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_lock_is_released_although_a_copy_of_its_descriptor_is_still_open() {
        let path = tempfile::NamedTempFile::new().expect("a temporary file").into_temp_path();
        let open = || File::open(&path).expect("the file exists");
        let acquire = |file: &File| FileLock::try_acquire(file).expect("the file system supports locks");

        let copy_in_a_child_process = open();
        let lock = acquire(&copy_in_a_child_process).expect("the file is not locked yet");
        assert!(acquire(&open()).is_none());
        drop(lock);
        assert!(acquire(&open()).is_some());
    }
}
