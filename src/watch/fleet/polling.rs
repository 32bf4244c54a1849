//! Keeps a fleet current with few requests: the list of pipelines, the runs that changed, and a few histories in turn.
//!
//! A list of changes cannot show a deleted run. Invariant: every history is read again within the refresh interval.

use std::num::NonZeroU16;

use super::{Entry, Fleet, entry::Knowledge};
use quorate_engines::{RequestError, airflow::reader::AirflowReader};
use quorate_pipelines::Run;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// How far each list of changes reaches back before the last one. A change gets its time before it is committed.
const CHANGE_OVERLAP: Millis = Millis::from_secs(60);

impl Fleet {
    /// The budget for staying current. A poll every 30 s of 1,000 pipelines fits in it.
    pub const REQUESTS_PER_MINUTE: NonZeroU16 = NonZeroU16::new(60).expect("not zero");
    /// The longest time for which a deleted run can go unnoticed.
    pub const REFRESH_INTERVAL: Millis = Millis::from_secs(3_600);

    /// Brings the verdicts up to date. After an error they stay as they were, and the time counts as an outage.
    pub async fn poll(&mut self, refresh_interval: Millis) -> Result<(), RequestError> {
        let previous = self.listed_at;
        if let Err(error) = self.read_changes().await {
            self.start_outage(previous);
            return Err(error);
        }
        let now = self.listed_at;
        let mut ids = Vec::new();
        let mut current = Vec::new();
        for (id, entry) in &mut self.entries {
            if !entry.rejudge(&self.outages, now) {
                ids.push(id.clone());
            } else if !entry.settings.ignore {
                current.push((entry.read_at, id.clone()));
            }
        }
        // Spread the reads over nine tenths of the interval, so that they do not all come due together.
        let cycle_ms = (refresh_interval.as_millis() / 10 * 9).max(1);
        let share = (current.len() as u64).saturating_mul(now.since(previous).as_millis()).div_ceil(cycle_ms);
        current.sort_unstable();
        for (position, (read_at, id)) in (0..).zip(current) {
            if position < share || now.since(read_at) >= refresh_interval {
                ids.push(id);
            }
        }
        self.read_histories(&ids, None, &|_| ()).await;
        Ok(())
    }

    async fn read_changes(&mut self) -> Result<(), RequestError> {
        let engine_time = self.list().await?;
        let now = wall_clock();
        let changes =
            self.reader.read_changed_runs(self.changes_read_until.minus(CHANGE_OVERLAP), now).await?;
        self.changes_read_until = engine_time;
        for (id, runs) in changes {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            for run in runs {
                apply_change(&self.reader, entry, run, now);
            }
        }
        Ok(())
    }
}

fn apply_change(reader: &AirflowReader, entry: &mut Entry, mut run: Run, now: UnixMillis) {
    let runs = &mut entry.records.runs;
    reader.keep_queue_time(&mut run, runs, now);
    // Screening counts on newest runs without a gap, which an old run that has ended would break.
    let oldest_ended = runs.iter().find(|known| known.ended_at().is_some()).map(|known| known.due);
    let is_too_old = matches!(entry.knowledge, Knowledge::Screened(_))
        && run.ended_at().is_some()
        && Some(run.due) < oldest_ended;
    runs.retain(|known| known.id != run.id);
    if !is_too_old && !entry.settings.ignore {
        runs.insert(run);
    }
}
