//! [I/O] Large appends go past the page cache.
//!
//! A block is flushed at once and seldom read again, and a direct write takes a tenth of the processor time of a cached one. It needs
//! bytes whose address fits their place in the file (see [`ALIGNMENT`]); others go through the cache. Invariant: the file has the same
//! bytes either way, and only whole sectors that hold nothing yet are written directly.

use rustix::{fs::OFlags, io::Errno};
use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use crate::ALIGNMENT;

/// Less is not worth a further round trip to the disk.
const LEAST_DIRECT_BYTES: usize = 128 * 1024;

/// A file that is appended to.
#[derive(Debug)]
pub(crate) struct Appender {
    file: File,
    /// The same file without the cache; `None` where the file system cannot do that.
    direct: Option<File>,
}

impl Appender {
    /// `file` is the one at `path`, open for appending.
    pub(crate) fn new(file: File, path: &Path) -> Self {
        let direct =
            OpenOptions::new().append(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path);
        Self { file, direct: direct.ok() }
    }

    /// A sync of it covers the direct writes, too.
    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    /// Says how many of the bytes went past the cache.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let head = bytes.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        let (mut cached, mut written) = (bytes, 0);
        if let Some(direct) = &self.direct
            && bytes.len() >= LEAST_DIRECT_BYTES
            && (self.file.metadata()?.len() + head as u64).is_multiple_of(ALIGNMENT as u64)
        {
            let (head, rest) = bytes.split_at(head);
            self.file.write_all(head)?;
            match rustix::io::write(direct, &rest[..rest.len() - rest.len() % ALIGNMENT]) {
                Ok(count) => written = count,
                Err(Errno::INTR) => {}
                // The disk's sectors are larger.
                Err(Errno::INVAL) => self.direct = None,
                Err(error) => return Err(error.into()),
            }
            cached = &rest[written..];
        }
        self.file.write_all(cached).map(|()| written)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};

    use super::{ALIGNMENT, Appender, LEAST_DIRECT_BYTES};

    #[test]
    fn the_file_has_the_same_bytes_wherever_they_lay_in_memory() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let file = OpenOptions::new().append(true).create_new(true).open(&path).unwrap();
        let mut appender = Appender::new(file, &path);
        let memory: Vec<u8> = (0..251).cycle().take(3 * LEAST_DIRECT_BYTES).collect();
        let mut expected = Vec::new();
        let lengths = [LEAST_DIRECT_BYTES, 1, LEAST_DIRECT_BYTES - 1, LEAST_DIRECT_BYTES + 5_000];
        for (length, offset) in [0, 1].into_iter().flat_map(|offset| lengths.map(|length| (length, offset))) {
            let start = expected.len().wrapping_sub(memory.as_ptr().addr()) % ALIGNMENT + offset;
            let bytes = &memory[start..start + length];
            let cached = length - appender.append(bytes).unwrap();
            if appender.direct.is_some() && offset == 0 && length >= LEAST_DIRECT_BYTES {
                assert!(cached < 2 * ALIGNMENT, "{cached} of {length}");
            } else {
                assert_eq!(cached, length);
            }
            expected.extend_from_slice(bytes);
            assert!(fs::read(&path).unwrap() == expected, "after {length} bytes, {offset} off");
        }
    }
}
