//! Keeps a fleet current with few requests: the list of pipelines, the runs that changed, and a few histories in turn.
//!
//! A list of changes cannot show a deleted run, so every history is read again now and then. Invariant: those routine
//! reads take a bounded part of a poll, so they cannot delay a new problem for long.

use std::{num::NonZeroU16, time::Duration};

use super::{Deadline, Entry, Fleet, entry::Knowledge, read_error::ReadError};
use quorate_engines::{
    RequestError,
    reader::{Changes, Known},
};
use quorate_pipelines::Run;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// How far each list of changes reaches back before the last one. A change gets its time before it is committed.
const CHANGE_OVERLAP: Millis = Millis::from_secs(60);
/// The most routine reads in one poll. With a poll every 30 s, they cover 2,400 pipelines an hour.
const MAX_ROUTINE_READS: usize = 20;
/// How long one poll starts reads of histories. Pages and gauges are published only when the poll ends.
const HISTORY_TIME: Duration = Duration::from_secs(30);

/// The part of a minute's quota that allows one history in each poll. There are two polls, and each has other requests.
const QUOTA_PER_READ: u16 = 4;

impl Fleet {
    /// The budget for staying current. A poll every 30 s of 1,000 pipelines fits in it.
    pub const REQUESTS_PER_MINUTE: NonZeroU16 = NonZeroU16::new(60).expect("not zero");
    /// The time in which every history is read again, and so the longest for which a deleted run goes unnoticed.
    pub const REFRESH_INTERVAL: Millis = Millis::from_secs(3_600);

    /// Brings the verdicts up to date. Each pipeline's history is read again about once per
    /// `refresh_interval`. If the pipelines cannot be listed, the verdicts stay, and the time counts as an
    /// outage.
    pub async fn poll(&mut self, refresh_interval: Millis) -> Result<(), RequestError> {
        let previous = self.listed_at;
        let engine_time = self
            .refresh_listing()
            .await
            .inspect_err(|_| self.memory.record_outage(previous, wall_clock()))?;
        self.changes_error =
            self.read_changes(self.changes_read_until).await.err().map(|error| ReadError::new(&error));
        // After a failure, the next poll reads the changes from the same time again.
        if self.changes_error.is_none() {
            self.changes_read_until = engine_time;
        }
        let mut ids = self.choose_reads(previous, refresh_interval);
        if let Some(quota) = self.reader.quota() {
            let max_reads = quota.get() / QUOTA_PER_READ;
            // Judge what group requests can, and keep only the pipelines that still need their own read.
            ids = self.read_within_quota(ids, max_reads.into()).await;
        }
        let replay_since = None;
        let ignore_progress = |_| ();
        self.read_histories(ids, replay_since, Deadline::after(HISTORY_TIME), &ignore_progress).await;
        Ok(())
    }

    /// Returns whether the list of changes has failed for so long that reading everything again is easier.
    pub(crate) fn is_far_behind(&self) -> bool {
        self.changes_error.is_some() && self.listed_at.since(self.changes_read_until) > Self::REFRESH_INTERVAL
    }

    /// Applies the runs that have changed since `since`, and marks the pipelines whose history must be read
    /// again.
    async fn read_changes(&mut self, since: UnixMillis) -> Result<(), RequestError> {
        let known = Vec::from_iter(
            self.entries().map(|entry| Known { pipeline: &entry.definition, runs: &entry.records.runs }),
        );
        let Changes { runs, stale } =
            self.reader.read_changes(&known, since.minus(CHANGE_OVERLAP), self.listed_at).await?;
        for id in stale {
            self.entries.entry(id).and_modify(|entry| entry.is_stale = !entry.settings.ignore);
        }
        for (id, runs) in runs {
            if let Some(entry) = self.entries.get_mut(&id) {
                runs.into_iter().for_each(|run| apply_change(entry, run));
            }
        }
        Ok(())
    }

    /// Judges every pipeline again, and returns those whose history must be read: first those that may have
    /// got worse, and then those that are due for a routine refresh.
    fn choose_reads(&mut self, previous_poll: UnixMillis, refresh_interval: Millis) -> Vec<String> {
        let now = self.listed_at;
        let mut to_read = Vec::new();
        let mut refresh_candidates = Vec::new();
        for (id, entry) in &mut self.entries {
            // An ignored pipeline's verdict does not depend on its runs, so its history is never read.
            let can_rejudge = !entry.is_stale || entry.settings.ignore;
            let is_verdict_current = can_rejudge && entry.rejudge(&self.memory.outages, now);
            if is_verdict_current {
                if !entry.settings.ignore {
                    refresh_candidates.push((entry.read_at, id.as_str()));
                }
            } else if entry.next_attempt_at() <= now {
                // Its history is needed, and it is not backing off after a failed read.
                entry.is_stale = true;
                to_read.push(id.clone());
            }
        }
        to_read.extend(choose_refreshes(refresh_candidates, refresh_interval, previous_poll, now));
        to_read
    }
}

/// Returns the pipelines that get a routine refresh in this poll. `candidates` has each one's last read and ID.
///
/// The reads are spread evenly, so that the engine sees no bursts. For example, with 900 pipelines, an
/// interval of 1,000 seconds and a poll every 10 seconds, each poll refreshes 10.
fn choose_refreshes(
    mut candidates: Vec<(UnixMillis, &str)>,
    refresh_interval: Millis,
    previous_poll: UnixMillis,
    now: UnixMillis,
) -> Vec<String> {
    // Aim to refresh each pipeline once in nine tenths of the interval, so that none becomes overdue. This
    // poll's share of the pipelines is in proportion to the time since the previous poll.
    let cycle_ms = (refresh_interval.as_millis() / 10 * 9).max(1);
    let elapsed_ms = now.since(previous_poll).as_millis();
    let share = (candidates.len() as u64).saturating_mul(elapsed_ms).div_ceil(cycle_ms);
    // Those that were read longest ago come first.
    candidates.sort_unstable();
    candidates.truncate(MAX_ROUTINE_READS);
    let mut chosen = Vec::new();
    for (position, (read_at, id)) in (0..).zip(candidates) {
        let is_overdue = now.since(read_at) >= refresh_interval;
        if position < share || is_overdue {
            chosen.push(id.to_owned());
        }
    }
    chosen
}

/// Replaces the entry's record of a run with its new state. An ignored pipeline keeps no runs.
fn apply_change(entry: &mut Entry, run: Run) {
    let runs = &mut entry.records.runs;
    // A screened entry has only its newest ended runs, which must have no gap. An open run that is older than
    // those is therefore dropped when it ends.
    let oldest_ended_due = runs.iter().find(|known| known.ended_at().is_some()).map(|known| known.due);
    let is_too_old = matches!(entry.knowledge, Knowledge::Screened(_))
        && run.ended_at().is_some()
        && oldest_ended_due.is_some_and(|oldest| run.due < oldest);
    runs.retain(|known| known.id != run.id);
    if !is_too_old && !entry.settings.ignore {
        runs.insert(run);
    }
}
