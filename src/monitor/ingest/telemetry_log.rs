//! The telemetry log: the monitor's inputs of the last few minutes on disk, from which a new monitor continues.
//!
//! `record` is the format, `writer` owns the files, and `replay` feeds them to a monitor. Nothing is synced, because
//! the records are numbered, and a replay uses only those after the last gap.
//!
//! Invariant: no failure of the log delays a request or stops the replica. A new monitor then starts empty.

mod record;
mod replay;
#[cfg(test)]
mod tests;
mod writer;

use axum::body::Bytes;
use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
};
use tokio::sync::oneshot;

#[doc(hidden)]
pub use self::replay::replay_file;
use self::{record::Record, writer::Writer};
pub(crate) use self::{
    record::{Event, LoggedRequest},
    replay::Replay,
};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::monitor::telemetry_log";

/// The subdirectory of a replica's data directory. A backup leaves it out, so a restore discards the log.
const DIRECTORY: &str = "telemetry-log";

/// The most records and bytes that wait for a slow disk. Further ones leave a gap.
const MAX_QUEUED_RECORDS: usize = 16_384;
const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;

/// The shortest time for which records are kept. It covers several exports of a sender with the usual
/// interval of a minute.
const MIN_RETENTION: Millis = Millis::from_secs(5 * 60);

/// A message for the thread that writes the log.
#[derive(Debug)]
enum Command {
    Append {
        record: Record,
        body: Bytes,
        retention: Millis,
    },
    /// Returns the files, oldest first, once everything that was queued is in them.
    List(oneshot::Sender<Vec<PathBuf>>),
}

/// A handle to the log. The thread that writes it exits when all handles are dropped.
#[derive(Clone, Debug)]
pub struct TelemetryLog {
    commands: mpsc::SyncSender<Command>,
    queued_bytes: Arc<AtomicUsize>,
    /// The number of the next record, or zero until this process has logged one.
    next: Arc<AtomicU64>,
}

impl TelemetryLog {
    /// Starts the thread that writes the log in `data_dir`. It touches no file until a monitor starts.
    #[must_use]
    pub fn open(data_dir: &Path) -> Self {
        Self::open_with_limit(data_dir, writer::MAX_LOG_BYTES)
    }

    fn open_with_limit(data_dir: &Path, max_bytes: u64) -> Self {
        let (commands, queue) = mpsc::sync_channel(MAX_QUEUED_RECORDS);
        let queued_bytes = Arc::default();
        let writer = Writer::new(data_dir.join(DIRECTORY), max_bytes, Arc::clone(&queued_bytes));
        let thread = std::thread::Builder::new().name("telemetry-log".to_owned());
        if let Err(error) = thread.spawn(move || writer.run(&queue)) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot start the telemetry log, so a restart will lose events");
        }
        Self { commands, queued_bytes, next: Arc::default() }
    }

    /// Queues an event of a monitor with this window length and lookback. If the queue is full, the record is
    /// dropped, and a replay detects the gap in the numbers.
    pub(crate) fn append(&self, event: Event, body: Bytes, at: UnixMillis, window: Millis, lookback: Millis) {
        let record = Record { number: self.next.fetch_add(1, Relaxed), at, window, event };
        let bytes = body.len();
        let retention = MIN_RETENTION.max(lookback.times(3));
        let fits = self.queued_bytes.fetch_add(bytes, Relaxed) + bytes <= MAX_QUEUED_BYTES;
        if !fits || self.commands.try_send(Command::Append { record, body, retention }).is_err() {
            self.queued_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// Waits until all queued records are written, and returns the log's files, oldest first. Returns no
    /// files if the writer is overloaded, has stopped or times out.
    pub async fn flush(&self) -> Vec<PathBuf> {
        let (reply, files) = oneshot::channel();
        if self.commands.try_send(Command::List(reply)).is_err() {
            return Vec::new();
        }
        match tokio::time::timeout(writer::FLUSH_TIMEOUT, files).await {
            Ok(Ok(files)) => files,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }
}
