//! Appends blocks to one file on a dedicated thread, with one `fdatasync` for all queued blocks.
//!
//! The file has no index and no checksums. Invariant: a block is reported only after it is synced.

use std::{
    fs::File,
    io::{self, Write as _},
    iter,
    path::Path,
    sync::mpsc,
    thread,
};

use bytes::Bytes;

/// Starts the thread that appends blocks to a file. After each sync, the thread reports how many more blocks
/// are durable.
pub fn start(
    path: &Path,
    report: impl Fn(io::Result<usize>) + Send + 'static,
) -> io::Result<mpsc::Sender<Bytes>> {
    let mut file = File::create_new(path)?;
    let (sender, blocks) = mpsc::channel();
    thread::spawn(move || {
        for first in &blocks {
            let waiting: Vec<Bytes> = iter::once(first).chain(blocks.try_iter()).collect();
            let written = waiting.iter().try_for_each(|block| file.write_all(block));
            report(written.and_then(|()| file.sync_data()).map(|()| waiting.len()));
        }
    });
    Ok(sender)
}
