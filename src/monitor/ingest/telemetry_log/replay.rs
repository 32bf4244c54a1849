//! Feeds the telemetry log to a new monitor, so that it has the state of its predecessor.
//!
//! Invariant: a log is used only if it reaches the replica's newest report. An older state would count events again.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, sync::atomic::Ordering::Relaxed};

use super::{
    Event, LOG_TARGET, LoggedRequest, TelemetryLog,
    record::{MAGIC, Record, Unreadable},
};
use crate::{
    body::MAX_DECOMPRESSED_BYTES,
    permits::AllowedSources,
    remote_write::{DecodeContext, MetricTypes, TypeHints},
};
use quorate_monitor::{LossCause, Monitor, SERIES_IDLE_TIMEOUT};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

/// A new sequence of records starts at the time in milliseconds multiplied by this. Far fewer records are
/// logged per millisecond, so no earlier sequence has reached that number, unless the clock was set back.
const NUMBERS_PER_MILLISECOND: u64 = 10_000;
/// How much further ahead than any accepted sample the newest record may be.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(10);

/// The inputs of a replay.
#[derive(Debug)]
pub(crate) struct Replay {
    /// A monitor with the policies in force, and no data.
    pub(crate) empty_monitor: Monitor,
    pub(crate) started_at: UnixMillis,
    /// The end of the newest window that the journal has a report for.
    pub(crate) reported_until: Option<UnixMillis>,
    pub(crate) types: MetricTypes,
    pub(crate) hints: Arc<TypeHints>,
}

/// A monitor that has received an unbroken sequence of records.
#[derive(Debug)]
pub(crate) struct Replayed {
    pub(crate) monitor: Monitor,
    /// The sources to which tokens gave a partition.
    pub(crate) tenants: BTreeSet<SourceId>,
    next: u64,
    newest_at: UnixMillis,
    closed_until: Option<UnixMillis>,
    requests: u64,
}

impl TelemetryLog {
    /// Replays the log into a new monitor, and sets the number of the next record. Returns `None` if the log
    /// is unusable, so that the monitor must start empty.
    pub(crate) async fn replay(&self, replay: Replay) -> Option<Replayed> {
        let files = self.flush().await;
        let expected_next = self.next.load(Relaxed);
        // If the log is unusable, the numbers must jump, so that a later replay sees a gap. The clock gives a
        // number above those of earlier processes. `expected_next + 1` skips one after those of this process.
        let number_from_clock = replay.started_at.as_millis() * NUMBERS_PER_MILLISECOND;
        let number_after_gap = (expected_next + 1).max(number_from_clock);
        let replayed =
            tokio::task::spawn_blocking(move || replay.run(&files, expected_next)).await.ok().flatten();
        let next_number = replayed.as_ref().map_or(number_after_gap, |replayed| replayed.next);
        self.next.store(next_number, Relaxed);
        replayed
    }
}

impl Replay {
    /// Replays the files into a new monitor, and returns it if the log is usable. `expected_next` is the
    /// number after the last record that this process logged, or zero if it has logged none.
    fn run(&self, files: &[PathBuf], expected_next: u64) -> Option<Replayed> {
        // Rules 1 to 3 cannot report the age of an increase, so replayed events would look new.
        if files.is_empty() || !self.empty_monitor.rules().tracks_senders() {
            return None;
        }
        let mut replayed = None;
        for path in files {
            // A torn last record is normal after a crash, so only damage is logged.
            let bytes = std::fs::read(path).map_err(|_| Unreadable::Damaged);
            if bytes.and_then(|bytes| self.apply_file(&bytes, &mut replayed)) == Err(Unreadable::Damaged) {
                tracing::warn!(target: LOG_TARGET, path = %path.display(), "a file of the telemetry log is damaged");
            }
        }
        let Some(mut replayed) = replayed.filter(|replayed| self.is_usable(replayed, expected_next)) else {
            tracing::warn!(
                target: LOG_TARGET,
                "the telemetry log does not reach this replica's newest report, is over an hour old, or is dated in the future; \
                 events since each sender's previous export are not counted"
            );
            return None;
        };
        replayed.monitor.resume(self.empty_monitor.window_length(), self.started_at);
        tracing::info!(target: LOG_TARGET, requests = replayed.requests, "replayed the telemetry log");
        Some(replayed)
    }

    /// Returns whether the replayed log is recent, has every record that this process logged, and reaches the
    /// replica's newest report. An older state would count events twice. `expected_next` is the number after
    /// the last record that this process logged, or zero if it has logged none.
    ///
    /// For example, the log ends at 12:00:00, but the replica has already reported until 12:00:30. The
    /// replayed monitor would measure a counter's next increase from its total at 12:00:00, and so report the
    /// events of those 30 s again.
    fn is_usable(&self, replayed: &Replayed, expected_next: u64) -> bool {
        // Records from too far in the future mean that the clock was set back.
        let latest = self.empty_monitor.latest_accepted_timestamp(self.started_at).plus(CLOCK_TOLERANCE);
        let earliest = self.started_at.minus(SERIES_IDLE_TIMEOUT);
        let is_recent = (earliest..=latest).contains(&replayed.newest_at);

        let has_own_records = expected_next == 0 || replayed.next == expected_next;
        if !is_recent || !has_own_records {
            return false;
        }
        let Some(reported_until) = self.reported_until else {
            return true; // The replica has never sent a report.
        };
        // A log without a closed window reaches to the start of its first open one.
        let open_since = replayed.monitor.oldest_open_window().start(replayed.monitor.window_length());
        let log_reaches = replayed.closed_until.unwrap_or(open_since);
        reported_until <= log_reaches
    }

    /// Applies a file's records to `replayed`. Records are numbered consecutively, and after a missing number
    /// the replay starts again from an empty monitor. Stops with an error at a torn or damaged record.
    fn apply_file(&self, bytes: &[u8], replayed: &mut Option<Replayed>) -> Result<(), Unreadable> {
        let mut rest = bytes.strip_prefix(MAGIC).ok_or(Unreadable::Damaged)?;
        while !rest.is_empty() {
            let (record, body) = Record::read(&mut rest)?;
            // No monitor has this window length, and computing a window's index would divide by it.
            if record.window == Millis::ZERO {
                return Err(Unreadable::Damaged);
            }
            // A missing record may have been a report, so the records before a gap are of no use.
            replayed.take_if(|replayed| replayed.next != record.number);
            let is_first = replayed.is_none();
            let replayed = replayed.get_or_insert_with(|| Replayed {
                monitor: self.empty_monitor.to_empty(record.window, record.at),
                tenants: BTreeSet::new(),
                next: 0,
                newest_at: record.at,
                closed_until: None,
                requests: 0,
            });
            replayed.next = record.number.wrapping_add(1);
            // After the clock was set back, the last record is not the newest.
            replayed.newest_at = replayed.newest_at.max(record.at);
            match record.event {
                // The monitor was just created, so there is nothing to resume.
                Event::Started if is_first => {}
                Event::Started => replayed.monitor.resume(record.window, record.at),
                Event::Request(request) => self.ingest(request, body, record.at, replayed),
                Event::Closed { until, lossy_sources, is_any_lossy } => {
                    replayed.close(until, &lossy_sources, is_any_lossy);
                }
            }
        }
        Ok(())
    }

    /// Decodes a logged request again, and adds its points to the replayed monitor. `at` is when it arrived.
    fn ingest(&self, request: LoggedRequest, body: &[u8], at: UnixMillis, replayed: &mut Replayed) {
        let tenant = request.tenant.map(|sources| AllowedSources(Arc::new(BTreeSet::from_iter(sources))));
        let context = DecodeContext {
            rules: self.empty_monitor.rules(),
            types: self.types.types_declared_by(tenant.as_ref()),
            hints: Arc::clone(&self.hints),
        };
        let encoding = request.content_encoding.as_deref();
        let decoded = request
            .protocol
            .body_format(Some(&request.content_type))
            .and_then(|format| format.decode_with_context(&context, body, encoding, MAX_DECOMPRESSED_BYTES));
        let Ok(batch) = decoded else {
            // Another release accepted this body, so its samples count as lost.
            return replayed.monitor.record_overload(at, at);
        };
        self.types.record_declared_types(tenant.as_ref(), &batch.metric_types);
        // As on the request's first arrival, each source in its token gets a partition of its own.
        for source in tenant.iter().flat_map(|AllowedSources(sources)| sources.iter()) {
            if replayed.monitor.reserve_partition(source) {
                replayed.tenants.insert(source.clone());
            }
        }
        replayed.monitor.ingest(&batch, at);
        replayed.requests += 1;
    }
}

impl Replayed {
    /// Closes the window that ends at `until`, with the losses that its report declared. `is_any_lossy` means
    /// that any source may have lost samples.
    fn close(&mut self, until: UnixMillis, lossy_sources: &[SourceId], is_any_lossy: bool) {
        let last_moment = until.minus(Millis::new(1)); // `until` itself belongs to the next window.
        // The log does not store the cause of a loss, so each is replayed as an overload.
        for source in lossy_sources {
            self.monitor.record_loss(source, LossCause::Overloaded, last_moment, last_moment);
        }
        // The first window after a downtime is always lossy, and the monitor has recorded that itself.
        if is_any_lossy && !self.monitor.has_unreported_windows() {
            self.monitor.record_overload(last_moment, last_moment);
        }
        // Closing fails if the window ended before the oldest record, which is harmless.
        drop(self.monitor.close(WindowIndex::from_time(last_moment, self.monitor.window_length())));
        self.closed_until = Some(until);
    }
}

/// Replays the contents of one file, as for a replica that has never reported. It is for the fuzz target.
#[must_use]
pub fn replay_file(bytes: &[u8], empty_monitor: Monitor, started_at: UnixMillis) -> Option<Monitor> {
    let (types, hints) = Default::default();
    let replay = Replay { empty_monitor, started_at, reported_until: None, types, hints };
    let mut replayed = None;
    // The records before a damaged one still count.
    let _ = replay.apply_file(bytes, &mut replayed);
    let mut monitor = replayed.filter(|replayed| replay.is_usable(replayed, 0))?.monitor;
    monitor.resume(replay.empty_monitor.window_length(), started_at);
    Some(monitor)
}
