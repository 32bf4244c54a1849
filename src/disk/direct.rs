//! [I/O] Direct I/O for large appends, which bypasses the page cache.
//!
//! A block is synced immediately and rarely read again, and a direct write takes a tenth of the CPU time of a
//! cached one. It requires a buffer whose address is aligned with its file offset (see
//! [`DIRECT_IO_ALIGNMENT`]). Other buffers go through the cache. Invariant: the file's contents are the same
//! either way, and only whole, previously unwritten sectors are written directly.

use rustix::io::Errno;
use std::{
    fs::File,
    io::{self, Write as _},
    path::Path,
};

use crate::DIRECT_IO_ALIGNMENT;

/// The minimum size of a direct write. A smaller one is not worth the extra round trip to the disk.
const MIN_DIRECT_WRITE_BYTES: usize = 128 * 1024;

/// A file open for appending, which uses direct I/O where possible.
#[derive(Debug)]
pub(crate) struct Appender {
    file: File,
    /// The same file opened with `O_DIRECT`, or `None` if the file system does not support that.
    direct: Option<File>,
}

impl Appender {
    /// Creates an appender. `file` must be the file at `path`, opened for appending.
    pub(crate) fn new(file: File, path: &Path) -> Self {
        Self { file, direct: crate::platform::open_direct(path) }
    }

    /// Returns the file handle. Syncing it also covers the direct writes.
    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    /// Appends `bytes` and returns how many of them bypassed the page cache.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Direct I/O needs an aligned address. The head is the part of the buffer before the first one.
        let misalignment = bytes.as_ptr().addr() % DIRECT_IO_ALIGNMENT;
        let head_len = if misalignment == 0 { 0 } else { DIRECT_IO_ALIGNMENT - misalignment };
        let mut unwritten = bytes;
        let mut written_directly = 0;
        // The head and the tail go through the cache.
        if let Some(direct) = &self.direct
            && bytes.len() >= MIN_DIRECT_WRITE_BYTES
            && self.is_file_end_aligned_after(head_len)?
        {
            let (head, aligned) = bytes.split_at(head_len);
            self.file.write_all(head)?;
            let whole_sectors = &aligned[..aligned.len() - aligned.len() % DIRECT_IO_ALIGNMENT];
            match rustix::io::write(direct, whole_sectors) {
                Ok(count) => written_directly = count,
                // Nothing was written, so the cached write below covers it.
                Err(Errno::INTR) => {}
                // The disk's sectors are larger than `DIRECT_IO_ALIGNMENT`, so stop using direct I/O.
                Err(Errno::INVAL) => self.direct = None,
                Err(error) => return Err(error.into()),
            }
            unwritten = &aligned[written_directly..];
        }
        self.file.write_all(unwritten)?;
        Ok(written_directly)
    }

    /// Returns whether the file would end at an offset that direct I/O accepts, after `bytes` more are appended.
    fn is_file_end_aligned_after(&self, bytes: usize) -> io::Result<bool> {
        Ok((self.file.metadata()?.len() + bytes as u64).is_multiple_of(DIRECT_IO_ALIGNMENT as u64))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};

    use super::{Appender, DIRECT_IO_ALIGNMENT, MIN_DIRECT_WRITE_BYTES};

    #[test]
    fn the_file_contents_do_not_depend_on_buffer_alignment() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let file = OpenOptions::new().append(true).create_new(true).open(&path).unwrap();
        let mut appender = Appender::new(file, &path);
        let memory: Vec<u8> = (0..251).cycle().take(3 * MIN_DIRECT_WRITE_BYTES).collect();
        let mut expected = Vec::new();
        let lengths = [MIN_DIRECT_WRITE_BYTES, 1, MIN_DIRECT_WRITE_BYTES - 1, MIN_DIRECT_WRITE_BYTES + 5_000];
        for (length, offset) in [0, 1].into_iter().flat_map(|offset| lengths.map(|length| (length, offset))) {
            let start = expected.len().wrapping_sub(memory.as_ptr().addr()) % DIRECT_IO_ALIGNMENT + offset;
            let bytes = &memory[start..start + length];
            let cached = length - appender.append(bytes).unwrap();
            if appender.direct.is_some() && offset == 0 && length >= MIN_DIRECT_WRITE_BYTES {
                assert!(cached < 2 * DIRECT_IO_ALIGNMENT, "{cached} of {length}");
            } else {
                assert_eq!(cached, length);
            }
            expected.extend_from_slice(bytes);
            assert!(fs::read(&path).unwrap() == expected, "after {length} bytes misaligned by {offset}");
        }
    }
}
