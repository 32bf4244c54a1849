//! Atomic, durable writes of small files. After a power failure, a write has either completed or not
//! happened.
//!
//! This is neither a log nor a database. Invariant: the path always has either the old contents or the new.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPermission {
    /// Readable by all users that the process's umask allows.
    All,
    /// Readable only by the file's owner.
    Owner,
}

/// Atomically replaces a file's contents. It writes and syncs a temporary file in the same directory, renames
/// it over `path`, and syncs the directory.
///
/// # Errors
/// Returns the operating system's error. Unless only the final directory sync failed, the old contents are
/// still in place.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = write_temporary_file(path, bytes, ReadPermission::All)?;
    std::fs::rename(&temporary, path)?;
    sync_parent_directory(path)
}

/// Works like [`replace_file`], but makes the file readable only by its owner.
///
/// # Errors
/// Returns the operating system's error. Unless only the final directory sync failed, the old contents are
/// still in place.
pub fn replace_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = write_temporary_file(path, bytes, ReadPermission::Owner)?;
    std::fs::rename(&temporary, path)?;
    sync_parent_directory(path)
}

/// Atomically creates a new file.
///
/// # Errors
/// Returns [`io::ErrorKind::AlreadyExists`] if the file exists, and leaves it unchanged. Otherwise returns
/// the operating system's error.
pub fn create_file(path: &Path, bytes: &[u8], readers: ReadPermission) -> io::Result<()> {
    let temporary = write_temporary_file(path, bytes, readers)?;
    // Unlike a rename, a hard link never replaces an existing file.
    let linked = std::fs::hard_link(&temporary, path);
    std::fs::remove_file(&temporary)?;
    linked?;
    sync_parent_directory(path)
}

/// Writes and syncs a temporary file next to `path`, and returns its path.
fn write_temporary_file(path: &Path, bytes: &[u8], readers: ReadPermission) -> io::Result<PathBuf> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = PathBuf::from(temporary);
    // The process's umask restricts these modes further.
    let mode = match readers {
        ReadPermission::All => 0o666,
        ReadPermission::Owner => 0o600,
    };
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    if readers == ReadPermission::Owner {
        // A temporary file left by an earlier attempt may have different permissions.
        file.set_permissions(std::fs::Permissions::from_mode(mode))?;
    }
    file.write_all(bytes)?;
    file.sync_all()?;
    Ok(temporary)
}

fn sync_parent_directory(path: &Path) -> io::Result<()> {
    let directory = match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        Some(_) | None => Path::new("."),
    };
    File::open(directory)?.sync_all()
}

/// Returns the bytes that this process may still write to the disk that holds `path`.
#[doc(hidden)]
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::{ReadPermission, create_file, replace_file, replace_private_file};
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn creating_and_replacing_a_file_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("state");
        for bytes in [b"first".as_slice(), b"second, longer", b""] {
            replace_file(&path, bytes).expect("the directory is writable");
            assert_eq!(std::fs::read(&path).expect("it was written"), bytes);
        }
        assert_eq!(std::fs::read_dir(directory.path()).expect("it is a directory").count(), 1);
    }

    #[test]
    fn the_old_content_stays_when_the_new_cannot_be_written() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("state");
        replace_file(&path, b"old").expect("the directory is writable");
        std::fs::create_dir(directory.path().join("state.new")).expect("the directory is writable");
        assert!(replace_file(&path, b"new").is_err());
        assert_eq!(std::fs::read(&path).expect("it was written"), b"old");
    }

    #[test]
    fn a_private_file_is_owner_only_and_cannot_be_created_twice() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("secret");
        let mode = || path.metadata().expect("it is there").permissions().mode() & 0o777;
        std::fs::write(directory.path().join("secret.new"), "cut off").expect("the directory is writable");
        create_file(&path, b"first", ReadPermission::Owner).expect("the file does not exist yet");
        assert_eq!(mode(), 0o600);
        let again =
            create_file(&path, b"second", ReadPermission::Owner).expect_err("the file already exists");
        assert_eq!(again.kind(), std::io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).expect("it was written"), b"first");
        replace_private_file(&path, b"third").expect("the directory is writable");
        assert_eq!(
            (std::fs::read(&path).expect("it was written").as_slice(), mode()),
            (&b"third"[..], 0o600)
        );
        assert_eq!(std::fs::read_dir(directory.path()).expect("it is a directory").count(), 1);
    }
}
