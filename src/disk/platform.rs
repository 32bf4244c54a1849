//! [I/O] The file operations that differ between Linux and other Unix systems.
//!
//! Syncs go through the standard library. On macOS it uses `F_FULLFSYNC`, because a plain `fsync` there leaves the
//! data in the drive's cache.

use std::{fs::File, io, path::Path};

/// Drops a file's clean pages from the page cache.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Does nothing, because only Linux is known to keep the pages of a failed write as if they had been written.
#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "it has the same signature on all systems")]
pub(crate) const fn evict(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Opens a file for appends that bypass the page cache, if the file system supports that.
#[cfg(target_os = "linux")]
pub(crate) fn open_direct(path: &Path) -> Option<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    File::options().append(true).custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed()).open(path).ok()
}

/// Returns `None`, so that all appends go through the page cache.
#[cfg(not(target_os = "linux"))]
pub(crate) const fn open_direct(_path: &Path) -> Option<File> {
    None
}
