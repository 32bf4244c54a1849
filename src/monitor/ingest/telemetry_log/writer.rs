//! The thread that appends to the telemetry log, and deletes its old files.
//!
//! Invariant: the log never takes the disk space that the journal needs. If it cannot be kept, all of it is deleted.

use std::{
    collections::VecDeque,
    fs::{self, DirBuilder, File},
    io::{self, BufWriter, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc::Receiver,
    },
    time::Duration,
};

use super::{
    Command, LOG_TARGET,
    record::{MAGIC, Record},
};
use quorate_runtime::durable::free_bytes;
use quorate_types::{Millis, UnixMillis};

/// The maximum size of the log. A full log takes a few seconds to replay. The same amount must also be free
/// on its disk.
pub(super) const MAX_LOG_BYTES: u64 = 256 * 1024 * 1024;
/// A new file starts once the current one has 1/32 of the log's maximum size, or is `FILE_PERIOD` old.
const FILES_IN_FULL_LOG: u64 = 32;
const FILE_PERIOD: Millis = Millis::from_secs(30);
/// A log that covers less than the usual export interval is not worth its writes.
const MIN_USEFUL_PERIOD: Millis = Millis::from_secs(60);
/// After a larger step back of the clock, the files would not age.
const MAX_STEP_BACK: Millis = Millis::from_secs(5 * 60);
const RETRY_DELAY: Millis = Millis::from_secs(10 * 60);
/// How long a hung disk may delay a start or a shutdown.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which records are collected before the next write. A thread that woke for each would slow ingest down.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const BUFFER_BYTES: usize = 256 * 1024;
/// The unit of sizes in error messages.
const BYTES_PER_MIB: u64 = 1 << 20;

/// One file of the log. `began` is the time of its first record.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    /// The number of its first record.
    first: u64,
    began: UnixMillis,
    bytes: u64,
}

/// The state of the thread that writes the log.
#[derive(Debug)]
pub(super) struct Writer {
    directory: PathBuf,
    max_bytes: u64,
    /// The size of the bodies that wait to be written. It is shared with the senders, which limit the queue
    /// by it.
    queued_bytes: Arc<AtomicUsize>,
    segments: VecDeque<Segment>,
    /// The file of the last segment, if this process may append to it.
    file: Option<BufWriter<File>>,
    /// The time until which records are discarded after a failed write.
    paused_until: UnixMillis,
    /// The time of this process's first record. A downtime does not count towards the age of the files.
    running_since: Option<UnixMillis>,
    newest_at: UnixMillis,
}

impl Writer {
    pub(super) const fn new(directory: PathBuf, max_bytes: u64, queued_bytes: Arc<AtomicUsize>) -> Self {
        Self {
            directory,
            max_bytes,
            queued_bytes,
            segments: VecDeque::new(),
            file: None,
            paused_until: UnixMillis::ZERO,
            running_since: None,
            newest_at: UnixMillis::ZERO,
        }
    }

    pub(super) fn run(mut self, queue: &Receiver<Command>) {
        while let Ok(first) = queue.recv() {
            for command in std::iter::once(first).chain(queue.try_iter()) {
                self.execute(command);
            }
            self.flush();
            std::thread::sleep(WRITE_INTERVAL);
        }
    }

    /// Appends a record, or flushes the log and replies with its files.
    fn execute(&mut self, command: Command) {
        match command {
            Command::Append { record, body, retention } => {
                if self.newest_at.since(record.at) > MAX_STEP_BACK {
                    self.start_over();
                }
                self.newest_at = record.at;
                // After a failure, records are discarded until the retry delay has passed.
                if record.at >= self.paused_until
                    && let Err(error) = self.append(&record, &body, retention)
                {
                    self.give_up(&error);
                }
                self.queued_bytes.fetch_sub(body.len(), Relaxed);
            }
            Command::List(reply) => {
                self.flush();
                // The next record starts a new file, because the last one may be an earlier process's.
                self.file = None;
                self.segments = self.list_segments();
                // The clock may have been set back while no process ran.
                if let Some(newest) = self.segments.back() {
                    self.newest_at = self.newest_at.max(newest.began);
                }
                drop(reply.send(self.segments.iter().map(|segment| self.path_of(segment)).collect()));
            }
        }
    }

    fn flush(&mut self) {
        if let Some(Err(error)) = self.file.as_mut().map(BufWriter::flush) {
            self.give_up(&error);
        }
    }

    /// Writes a record to the newest file, after starting a new file if that one is too large or too old.
    fn append(&mut self, record: &Record, body: &[u8], retention: Millis) -> io::Result<()> {
        let has_space = self.segments.back().is_some_and(|last| {
            last.bytes < self.max_bytes / FILES_IN_FULL_LOG && record.at.since(last.began) < FILE_PERIOD
        });
        if self.file.is_none() || !has_space {
            self.start_segment(record, retention)?;
        }
        if let Some((file, segment)) = self.file.as_mut().zip(self.segments.back_mut()) {
            segment.bytes += record.write(body, file)?;
        }
        Ok(())
    }

    /// Deletes old files, and starts a new one for the record `first`. Deletes the whole log if the new file
    /// would not sort last.
    ///
    /// Fails if the disk has less free space than a full log needs, or if the log fills too fast. The
    /// caller's error handling then deletes the whole log too.
    fn start_segment(&mut self, first: &Record, retention: Millis) -> io::Result<()> {
        if let Some(mut file) = self.file.take() {
            file.flush()?;
        }
        // Files are replayed in the order of their first record's number. A process that cannot continue the
        // log derives its first number from the clock (see `TelemetryLog::replay`). If the clock was set
        // back, that number can be lower than those on disk, and the old files would be replayed after the
        // new one.
        if self.segments.back().is_some_and(|last| last.first >= first.number) {
            self.delete_all();
        }
        self.delete_old_segments(first.at, retention)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        // The log must not take the disk space that the journal needs.
        if free_bytes(&self.directory)? < self.max_bytes {
            return Err(io::Error::other(format!(
                "its disk has less than {} MiB free",
                self.max_bytes / BYTES_PER_MIB
            )));
        }
        let segment = Segment { first: first.number, began: first.at, bytes: 0 };
        let file = File::options().write(true).create_new(true).mode(0o600).open(self.path_of(&segment))?;
        self.segments.push_back(segment);
        self.file.insert(BufWriter::with_capacity(BUFFER_BYTES, file)).write_all(MAGIC)
    }

    /// Deletes the oldest files while the log is too large, or while the others cover `retention`. The newest
    /// file always stays. Fails if a full log covers too short a time to be useful.
    fn delete_old_segments(&mut self, now: UnixMillis, retention: Millis) -> io::Result<()> {
        let running_for = now.since(*self.running_since.get_or_insert(now));
        while let Some((oldest, next)) = self.segments.front().zip(self.segments.get(1)) {
            let covered_without_oldest = now.since(next.began);
            let is_full = self.segments.iter().map(|segment| segment.bytes).sum::<u64>() > self.max_bytes;
            if is_full && covered_without_oldest < MIN_USEFUL_PERIOD {
                let limit = self.max_bytes / BYTES_PER_MIB;
                return Err(io::Error::other(format!("over {limit} MiB of requests arrive in a minute")));
            }
            // A downtime does not count towards the retention, because it has no records.
            if !is_full && covered_without_oldest.min(running_for) < retention {
                break;
            }
            fs::remove_file(self.path_of(oldest))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    /// Deletes the whole log after an error, and discards new records for [`RETRY_DELAY`].
    fn give_up(&mut self, error: &io::Error) {
        tracing::warn!(
            target: LOG_TARGET, directory = %self.directory.display(), %error,
            "cannot keep the telemetry log, so a restart would lose the events between two exports; trying again in 10 minutes"
        );
        self.paused_until = self.newest_at.plus(RETRY_DELAY);
        self.delete_all();
    }

    /// Deletes the log, and forgets the times that a clock which was set back has left in the future.
    fn start_over(&mut self) {
        self.delete_all();
        self.running_since = None;
        self.paused_until = UnixMillis::ZERO;
    }

    fn delete_all(&mut self) {
        self.file = None;
        self.segments.clear();
        // Files that stay are harmless, because a replay finds the gap after them.
        drop(fs::remove_dir_all(&self.directory));
    }

    /// Returns the log's files, oldest first. Each is named `<number of its first record>-<time in
    /// milliseconds>`. Other and unreadable entries are skipped.
    fn list_segments(&self) -> VecDeque<Segment> {
        let to_segment = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            let name = entry.file_name();
            let (first, began) = name.to_str()?.split_once('-')?;
            let bytes = entry.metadata().ok()?.len();
            Some(Segment { first: first.parse().ok()?, began: UnixMillis::new(began.parse().ok()?), bytes })
        };
        let mut segments =
            Vec::from_iter(fs::read_dir(&self.directory).into_iter().flatten().filter_map(to_segment));
        segments.sort_unstable();
        segments.into()
    }

    fn path_of(&self, segment: &Segment) -> PathBuf {
        self.directory.join(format!("{}-{}", segment.first, segment.began.as_millis()))
    }
}
