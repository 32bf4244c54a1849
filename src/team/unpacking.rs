//! Unpacks a backup from a file or a pipe, in a way that a signal can interrupt.
//!
//! Invariant: once the future is dropped, nothing more is written, so the caller can remove the directory.

use std::{
    fs::File,
    io,
    net::Shutdown,
    os::unix::net::UnixStream,
    path::PathBuf,
    sync::mpsc,
    thread::{self, JoinHandle},
};

use crate::{archive::unpack, compression::read_decompressed};
use quorate_types::UnixMillis;

/// Unpacks `archive` into `directory`, and returns the time of its backup.
///
/// A read of a pipe can block for ever. So a thread that nothing waits for copies the archive to a socket, and a second
/// one unpacks from that socket, which can be shut down.
pub(crate) async fn unpack_in_background(mut archive: File, directory: PathBuf) -> io::Result<UnixMillis> {
    let (mut copy_to, unpack_from) = UnixStream::pair()?;
    let (report_copy_error, copy_error) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        if let Err(error) = io::copy(&mut archive, &mut copy_to) {
            drop(report_copy_error.send(error));
        }
    })?;

    let input = unpack_from.try_clone()?;
    let (report_result, result) = tokio::sync::oneshot::channel();
    let thread = thread::Builder::new().spawn(move || {
        // The archive has its own checksums, so the decompressor's exit status is ignored. It may be an error
        // only because of padding after the archive.
        let read = read_decompressed(unpack_from, |input| unpack(input, Some(&directory)));
        drop(report_result.send(read.map(|read| read.value)));
    })?;
    // Dropping this guard shuts the socket down and joins the second thread, also if this future is
    // cancelled.
    let _unpacker = Unpacker { input, thread: Some(thread) };

    let result = result.await.map_err(io::Error::other)?;
    // A failed read looks like a truncated archive to the second thread, so the first one's error is
    // preferred.
    result.map_err(|unpack_error| match copy_error.try_recv() {
        Ok(read_error) => io::Error::other(read_error),
        Err(_) => unpack_error,
    })
}

/// The thread that writes the files. Dropping this ends its input, and waits for it.
struct Unpacker {
    input: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Unpacker {
    fn drop(&mut self) {
        drop(self.input.shutdown(Shutdown::Both));
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, os::fd::OwnedFd, time::Duration};

    use super::unpack_in_background;

    #[tokio::test]
    async fn a_silent_pipe_can_be_abandoned_and_a_closed_one_is_an_error() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let pipe = File::from(OwnedFd::from(reader));
        let unpack = || unpack_in_background(pipe.try_clone().expect("it is open"), directory.path().into());
        assert!(tokio::time::timeout(Duration::from_millis(10), unpack()).await.is_err());
        drop(writer);
        assert!(unpack().await.is_err());
    }
}
