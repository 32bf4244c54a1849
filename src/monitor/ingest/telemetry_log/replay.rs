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

/// A new sequence of records starts at the time in milliseconds multiplied by this, which no earlier one has reached.
const NUMBERS_PER_MILLISECOND: u64 = 10_000;

/// The inputs of a replay.
#[derive(Debug)]
pub(crate) struct Replay {
    /// A monitor with the policies in force, and no data.
    pub(crate) empty: Monitor,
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
    /// Returns the monitor that continues the log, or `None` if the new monitor must start empty.
    pub(crate) async fn replay(&self, replay: Replay) -> Option<Replayed> {
        let files = self.flush().await;
        let own_next = self.next.load(Relaxed);
        let new_sequence = (own_next + 1).max(replay.started_at.as_millis() * NUMBERS_PER_MILLISECOND);
        let replayed = tokio::task::spawn_blocking(move || replay.run(&files, own_next)).await.ok().flatten();
        self.next.store(replayed.as_ref().map_or(new_sequence, |replayed| replayed.next), Relaxed);
        replayed
    }
}

impl Replay {
    /// `own_next` is the number after the last record of this process, or zero.
    fn run(&self, files: &[PathBuf], own_next: u64) -> Option<Replayed> {
        // Earlier rules cannot state the age of an increase.
        if files.is_empty() || !self.empty.rules().tracks_senders() {
            return None;
        }
        let mut replayed = None;
        for path in files {
            let bytes = std::fs::read(path).map_err(|_| Unreadable::Damaged);
            if bytes.and_then(|bytes| self.apply_file(&bytes, &mut replayed)) == Err(Unreadable::Damaged) {
                tracing::warn!(target: LOG_TARGET, path = %path.display(), "a file of the telemetry log is damaged");
            }
        }
        let Some(mut replayed) = replayed.filter(|replayed| self.is_current(replayed, own_next)) else {
            tracing::warn!(
                target: LOG_TARGET,
                "the telemetry log does not reach this replica's newest report, or is over an hour old; \
                 events since each sender's previous export are not counted"
            );
            return None;
        };
        replayed.monitor.resume(self.empty.window_length(), self.started_at);
        tracing::info!(target: LOG_TARGET, requests = replayed.requests, "replayed the telemetry log");
        Some(replayed)
    }

    fn is_current(&self, replayed: &Replayed, own_next: u64) -> bool {
        let latest = self.empty.latest_accepted_timestamp(self.started_at).plus(Millis::from_secs(10));
        let is_recent = (self.started_at.minus(SERIES_IDLE_TIMEOUT)..=latest).contains(&replayed.newest_at);
        let has_own_records = own_next == 0 || replayed.next == own_next;
        if !is_recent || !has_own_records {
            return false;
        }
        let Some(reported_until) = self.reported_until else { return true };
        let open_since = replayed.monitor.oldest_open_window().start(replayed.monitor.window_length());
        reported_until <= replayed.closed_until.unwrap_or(open_since)
    }

    fn apply_file(&self, bytes: &[u8], replayed: &mut Option<Replayed>) -> Result<(), Unreadable> {
        let mut rest = bytes.strip_prefix(MAGIC).ok_or(Unreadable::Damaged)?;
        while !rest.is_empty() {
            let (record, body) = Record::read(&mut rest)?;
            if record.window == Millis::ZERO {
                return Err(Unreadable::Damaged);
            }
            // What is missing may have been a report, so the earlier records are of no use.
            replayed.take_if(|replayed| replayed.next != record.number);
            let is_first = replayed.is_none();
            let replayed = replayed.get_or_insert_with(|| Replayed {
                monitor: self.empty.to_empty(record.window, record.at),
                tenants: BTreeSet::new(),
                next: 0,
                newest_at: record.at,
                closed_until: None,
                requests: 0,
            });
            replayed.next = record.number.wrapping_add(1);
            replayed.newest_at = record.at;
            match record.event {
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

    fn ingest(&self, request: LoggedRequest, body: &[u8], at: UnixMillis, replayed: &mut Replayed) {
        let tenant = request.tenant.map(|sources| AllowedSources(Arc::new(BTreeSet::from_iter(sources))));
        let context = DecodeContext {
            rules: self.empty.rules(),
            types: self.types.types_declared_by(tenant.as_ref()),
            hints: Arc::clone(&self.hints),
        };
        let encoding = request.content_encoding.as_deref();
        let decoded = request
            .protocol
            .body_format(Some(&request.content_type))
            .and_then(|format| format.decode_with_context(&context, body, encoding, MAX_DECOMPRESSED_BYTES));
        let Ok(batch) = decoded else {
            // Another release has accepted it.
            return replayed.monitor.record_overload(at, at);
        };
        self.types.record_declared_types(tenant.as_ref(), &batch.metric_types);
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
    fn close(&mut self, until: UnixMillis, lossy_sources: &[SourceId], is_any_lossy: bool) {
        let last_moment = until.minus(Millis::new(1));
        for source in lossy_sources {
            self.monitor.record_loss(source, LossCause::Overloaded, last_moment, last_moment);
        }
        // The first window after a downtime is always lossy, and the monitor has recorded that itself.
        if is_any_lossy && !self.monitor.awaits_senders() {
            self.monitor.record_overload(last_moment, last_moment);
        }
        // The window may have ended before the oldest record.
        drop(self.monitor.close(WindowIndex::from_time(last_moment, self.monitor.window_length())));
        self.closed_until = Some(until);
    }
}
