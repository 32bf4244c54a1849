//! Appends blocks to one file on a dedicated thread, with one `fdatasync` for all queued blocks.
//!
//! It writes through the same code as quorate's journal, so large blocks bypass the page cache. The file has no
//! index and no checksums. Invariant: a block is reported only after it is synced.

use std::{iter, path::Path, sync::mpsc, thread};

use anyhow::Result;
use bytes::Bytes;
use quorate_disk::{DIRECT_IO_ALIGNMENT, Disk as _, DiskError, FileDisk};

const FILE: &str = "blocks";

/// Starts the thread that appends blocks to a file in `directory`. After each sync, the thread reports how many
/// more blocks are durable.
pub fn start(
    directory: &Path,
    report: impl Fn(Result<usize, DiskError>) + Send + 'static,
) -> Result<mpsc::Sender<Bytes>> {
    let mut disk = FileDisk::open(directory)?;
    disk.create(FILE)?;
    let (sender, blocks) = mpsc::channel();
    thread::spawn(move || {
        let (mut buffer, mut offset) = (Vec::<u8>::new(), 0_usize);
        for first in &blocks {
            let waiting: Vec<Bytes> = iter::once(first).chain(blocks.try_iter()).collect();
            let bytes: usize = waiting.iter().map(Bytes::len).sum();
            // A direct write needs a buffer whose address is aligned with the file offset.
            buffer.clear();
            buffer.reserve(DIRECT_IO_ALIGNMENT + bytes);
            let start = offset.wrapping_sub(buffer.as_ptr().addr()) % DIRECT_IO_ALIGNMENT;
            buffer.resize(start, 0);
            waiting.iter().for_each(|block| buffer.extend_from_slice(block));
            offset += bytes;
            report(
                disk.append(FILE, &buffer[start..]).and_then(|()| disk.sync(FILE)).map(|()| waiting.len()),
            );
        }
    });
    Ok(sender)
}
