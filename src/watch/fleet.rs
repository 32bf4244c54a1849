//! The records and verdicts of all pipelines in one engine.
//!
//! A history is read only where it can matter. Bulk reads are hints: they can show that a pipeline is well, but
//! nothing else. Invariant: a verdict gets worse only on records that are complete for that pipeline.

mod causes;
pub(crate) mod entry;
mod gather;
mod memory;
#[cfg(test)]
mod outage_tests;
mod polling;
mod quota;
mod read_error;
mod remedies;
mod screening;
#[cfg(test)]
mod tests;

pub use entry::Entry;
pub(crate) use memory::{FleetMemory, MAX_READ_GAP};
pub(crate) use read_error::ReadError;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use self::gather::{Deadline, gather};
use quorate_engines::{
    RequestError,
    facts::{Blocker, Component, LoadError, Unscheduled},
    reader::{Definition, EngineType, Listing, Purpose, Reader},
};
use quorate_pipelines::{Override, Status};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// How often to look whether the scheduler has created overdue runs. It creates about ten a second after a resume or a deploy.
const SCHEDULER_CHECK_INTERVAL: Millis = Millis::from_secs(4);
/// The time after a run was due for which the scheduler may be busy with the runs of other pipelines.
const SCHEDULER_LAG: Millis = Millis::from_secs(60);
/// How long a watcher's first read screens pipelines, and how long it then reads histories. Both must fit into the
/// watcher's timeout for a read, together with the listing and the wait for the scheduler.
const FIRST_READ_STAGE_TIME: Duration = Duration::from_secs(3 * 60);
/// The most pipelines for which a watcher starts with every history. Airflow's time for one history grows with the
/// fleet, from 0.07 s at 1,000 DAGs to 0.26 s at 10,000.
const MAX_UNSCREENED_PIPELINES: usize = 1_000;

/// All pipelines of one engine with their verdicts, and the state of the engine itself.
#[derive(Clone, Debug)]
pub struct Fleet {
    pub(crate) reader: Arc<dyn Reader>,
    pub(crate) overrides: Vec<Override>,
    pub(crate) entries: BTreeMap<String, Entry>,
    /// The engine's components, or why their state could not be read.
    pub(crate) components: Result<Vec<Component>, ReadError>,
    pub(crate) load_errors: Result<Vec<LoadError>, ReadError>,
    pub(crate) blockers: Result<Vec<Blocker>, ReadError>,
    /// The work that belongs to no pipeline. It is empty until it has been counted.
    pub(crate) unscheduled: Result<Vec<Unscheduled>, ReadError>,
    /// The names of scheduled pipelines that the engine has recently stopped loading without an error.
    pub(crate) vanished: Vec<String>,
    /// Why the latest poll could not read the runs that have changed.
    pub(crate) changes_error: Option<ReadError>,
    pub(crate) memory: FleetMemory,
    /// When the latest list of pipelines was requested.
    pub(crate) listed_at: UnixMillis,
    /// The time on the engine's clock up to which changes have been read.
    changes_read_until: UnixMillis,
    /// Whether every entry has its open runs, also those that are older than its other runs.
    knows_open_runs: bool,
}

/// How much to read of pipelines that are well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Only enough to show that they are.
    Problems,
    RecentRuns,
    /// Enough to estimate the notices since this time.
    Since(UnixMillis),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub stage: Stage,
    pub done: usize,
    pub total: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    NewestRuns,
    Histories,
    Causes,
}

impl Fleet {
    /// Reads an engine for the first time. It fails only if the pipelines cannot be listed.
    pub async fn read(
        reader: Arc<dyn Reader>,
        overrides: Vec<Override>,
        depth: Depth,
        progress: &dyn Fn(Progress),
    ) -> Result<Self, RequestError> {
        Self::resume(reader, overrides, FleetMemory::default(), depth, Purpose::Scan, progress).await
    }

    /// Reads all pipelines of an engine (its fleet) and judges them. `memory` has what an earlier run
    /// remembered, and `depth` selects how much history is read. Fails only if the pipelines cannot be
    /// listed. A watcher's time is limited, so it may leave pipelines unread for later polls.
    pub(crate) async fn resume(
        reader: Arc<dyn Reader>,
        overrides: Vec<Override>,
        memory: FleetMemory,
        depth: Depth,
        purpose: Purpose,
        progress: &dyn Fn(Progress),
    ) -> Result<Self, RequestError> {
        let mut fleet = Self {
            reader,
            overrides,
            entries: BTreeMap::new(),
            components: Ok(Vec::new()),
            load_errors: Ok(Vec::new()),
            blockers: Ok(Vec::new()),
            unscheduled: Ok(Vec::new()),
            memory,
            listed_at: wall_clock(),
            vanished: Vec::new(),
            changes_error: None,
            changes_read_until: UnixMillis::ZERO,
            knows_open_runs: false,
        };
        fleet.changes_read_until = fleet.refresh_listing().await?;
        // If this bulk read fails or is unsupported, each pipeline's open runs are read with its history.
        if let Ok(Some(open_runs)) = fleet.reader.read_open_runs(fleet.listed_at).await {
            fleet.knows_open_runs = true;
            for (id, runs) in open_runs {
                fleet.entries.entry(id).and_modify(|entry| entry.records.runs = runs.into());
            }
        }
        let stage_deadline = || {
            if purpose == Purpose::Watch { Deadline::after(FIRST_READ_STAGE_TIME) } else { Deadline::Never }
        };
        let is_large_watch = purpose == Purpose::Watch && fleet.entries.len() > MAX_UNSCREENED_PIPELINES;
        // Screening clears healthy pipelines from a bulk read of their newest runs, which saves reading their
        // histories. It needs all open runs, however old.
        if (depth == Depth::Problems || is_large_watch) && fleet.knows_open_runs {
            fleet.screen(stage_deadline(), progress).await;
        }
        let unread = fleet.entries.values().filter(|entry| entry.needs_history());
        let mut ids = Vec::from_iter(unread.map(|entry| entry.definition.id.clone()));
        if purpose == Purpose::Watch
            && let Some(quota) = fleet.reader.quota()
        {
            // Later polls read the others, so that the first read ends in time however many there are.
            ids = fleet.read_within_quota(ids, quota.get().into()).await;
        }
        let since = if let Depth::Since(since) = depth { Some(since) } else { None };
        fleet.read_histories(ids, since, stage_deadline(), progress).await;
        Ok(fleet)
    }

    /// Asks the engine how much work belongs to no pipeline.
    pub async fn count_unscheduled(&mut self) {
        let counts =
            self.reader.count_unscheduled(self.listed_at).await.map_err(|error| ReadError::new(&error));
        self.unscheduled = counts.map(|counts| counts.into_iter().filter(|work| work.count > 0).collect());
    }

    pub(crate) fn engine(&self) -> EngineType {
        self.reader.engine()
    }

    /// Returns the address of a pipeline's page, or of one of its runs if the engine has a record of that.
    pub(crate) fn link(&self, entry: &Entry, run: Option<&str>) -> Option<String> {
        self.reader.link(&entry.definition, run.filter(|run| Definition::can_show(run)))
    }

    /// Like [`Self::link`], for an engine that has only a command line.
    pub(crate) fn command(&self, entry: &Entry, run: Option<&str>) -> Option<String> {
        self.reader.command(&entry.definition, run.filter(|run| Definition::can_show(run)))
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Reads the engine's health and its pipelines, updates the entries, and records scheduler outages.
    /// Returns the time from which the next read of changed runs must start.
    async fn refresh_listing(&mut self) -> Result<UnixMillis, RequestError> {
        let started = wall_clock();
        let components = match self.reader.read_health(started).await {
            // The listing would fail too. Any other error only leaves the components' state unknown.
            Err(error @ RequestError::LoginRefused { .. }) => return Err(error),
            other => other,
        };
        let Listing { mut pipelines, vanished, load_errors, blockers } = self.reader.list(started).await?;
        self.vanished = vanished;
        self.components = components.map_err(|error| ReadError::new(&error));
        for component in self.components.iter_mut().flatten() {
            self.memory.check_heartbeat(component);
        }
        self.load_errors = load_errors.map_err(|error| ReadError::new(&error));
        self.blockers = blockers.map_err(|error| ReadError::new(&error));
        // An engine can stop listing pipelines whose code does not load, but they must still be judged.
        pipelines
            .extend(self.load_errors.iter().flatten().flat_map(|error| self.memory.list_hidden_by(error)));
        let previous_listing = self.memory.listed_at;
        self.memory.listed_at = started;
        self.replace_entries(pipelines, previous_listing, started);
        self.listed_at = started;
        self.memory.record_vanished(&self.vanished, previous_listing);
        let heartbeat = self.scheduler().and_then(|scheduler| scheduler.last_heartbeat);
        if self.is_scheduler_down() {
            // Without a heartbeat, only this read shows the outage. An earlier start would stop every clock for a time
            // that nobody observed, and hold back the pages of pipelines that were already broken.
            self.memory.record_outage(heartbeat.unwrap_or(started), started);
        } else {
            // An unknown state also ends the outage: one that nothing confirms could hold back every page for
            // ever.
            self.memory.end_outage(started);
        }
        // The engine's clock may be behind ours, and the heartbeat is a time that it has certainly reached.
        Ok(heartbeat.map_or(started, |beat| beat.min(started)))
    }

    /// Returns whether it is known which components are down, and whether they are needed.
    pub(crate) fn knows_components(&self) -> bool {
        self.components.as_ref().is_ok_and(|all| all.iter().all(|component| component.is_needed.is_some()))
    }

    fn scheduler(&self) -> Option<&Component> {
        self.components.iter().flatten().find(|component| component.is_scheduler)
    }

    pub(crate) fn is_scheduler_down(&self) -> bool {
        self.scheduler().is_some_and(|scheduler| !scheduler.is_healthy)
    }

    /// Replaces the entries with those of `pipelines`, which were listed at `now`. Each keeps what is known
    /// about its pipeline from the previous listing, or else from the memory.
    fn replace_entries(&mut self, pipelines: Vec<Definition>, previous_listing: UnixMillis, now: UnixMillis) {
        let mut earlier_entries = std::mem::take(&mut self.entries);
        for definition in pipelines {
            let entry = match earlier_entries.remove(&definition.id) {
                Some(entry) => entry.with_listing(definition, &self.overrides, previous_listing, now),
                None => {
                    self.memory.recall(Entry::new(definition, &self.overrides, now), previous_listing, now)
                }
            };
            self.entries.insert(entry.definition.id.clone(), entry);
        }
    }

    /// Reads and judges these pipelines, the most urgent first. Those that are not reached by `deadline` stay
    /// as they are. `since` asks for enough runs to replay from that time.
    ///
    /// Those that got worse only because a due run does not exist yet are read again, until the scheduler has
    /// had time to create it. That ignores the deadline, because their verdicts could page falsely.
    async fn read_histories(
        &mut self,
        mut ids: Vec<String>,
        since: Option<UnixMillis>,
        deadline: Deadline,
        progress: &dyn Fn(Progress),
    ) {
        ids.sort_by_cached_key(|id| {
            let entry = &self.entries[id];
            let (urgency, read_at) = entry.rank_for_reading(&self.memory.outages, self.listed_at);
            // An overdue run comes early, so that the scheduler's time passes while the others are read.
            let is_overdue = entry.definition.next_run().is_some_and(|due| due <= self.listed_at);
            (urgency, !is_overdue, read_at)
        });
        let status_before = BTreeMap::from_iter(ids.iter().map(|id| (id.clone(), self.entries[id].status())));
        self.read_each(&ids, since, deadline, progress).await;
        self.await_scheduler(ids, &status_before, since, progress).await;
    }

    /// Reads again those pipelines whose status is worse than `status_before` only because a due run does not exist
    /// yet. Stops when the scheduler is down, or has had its usual time and creates no more of these runs.
    async fn await_scheduler(
        &mut self,
        mut ids: Vec<String>,
        status_before: &BTreeMap<String, Status>,
        since: Option<UnixMillis>,
        progress: &dyn Fn(Progress),
    ) {
        let mut previous_awaiting_count = usize::MAX;
        loop {
            ids.retain(|id| {
                let entry = &self.entries[id];
                // A worse status sorts first.
                let has_worsened = entry.status() < status_before[id];
                has_worsened && entry.may_await_scheduler()
            });
            let awaiting = Vec::from_iter(ids.iter().map(|id| &self.entries[id]));
            let Some(last_read_at) = awaiting.iter().map(|entry| entry.read_at).max() else {
                return; // No pipeline is waiting for the scheduler.
            };
            let last_due =
                awaiting.iter().filter_map(|entry| entry.definition.next_run()).max().unwrap_or_default();
            // The scheduler's time counts from the latest due time, or from the listing if that is earlier.
            let has_had_time = last_read_at.since(last_due.min(self.listed_at)) >= SCHEDULER_LAG;
            let is_making_progress = ids.len() < previous_awaiting_count;
            if self.is_scheduler_down() || (has_had_time && !is_making_progress) {
                return;
            }
            previous_awaiting_count = ids.len();
            let next_read_at = last_read_at.plus(SCHEDULER_CHECK_INTERVAL);
            // Wait for at most one interval, in case the clock was set back.
            let wait = next_read_at.since(wall_clock()).min(SCHEDULER_CHECK_INTERVAL);
            tokio::time::sleep(Duration::from_millis(wait.as_millis())).await;
            self.read_each(&ids, since, Deadline::Never, progress).await;
        }
    }

    /// Reads the histories of these pipelines concurrently until `deadline`, and marks those that fail as unreadable.
    async fn read_each(
        &mut self,
        ids: &[String],
        since: Option<UnixMillis>,
        deadline: Deadline,
        progress: &dyn Fn(Progress),
    ) {
        let reads = deadline.limit(ids.iter().map(|id| self.read_history(self.entries[id].clone(), since)));
        let results =
            gather(reads, |done| progress(Progress { stage: Stage::Histories, done, total: ids.len() }))
                .await;
        for (id, result) in ids.iter().zip(results) {
            let entry = self.entries.get_mut(id).expect("the IDs come from the entries");
            match result {
                Ok(read) => *entry = read,
                Err(error) => entry.mark_unreadable(error, self.listed_at),
            }
        }
    }

    /// Returns `entry` with a fresh history and verdict. `since` asks for enough runs to replay from that
    /// time.
    async fn read_history(&self, mut entry: Entry, since: Option<UnixMillis>) -> Result<Entry, RequestError> {
        let now = wall_clock();
        let known_open_runs = self.knows_open_runs.then_some(&entry.records.runs);
        let history = self.reader.read_history(&entry.definition, known_open_runs, since, now).await?;
        if history.runs.automatic().next().is_none() && entry.needs_creation_time() {
            // Without runs, time counts from the creation. If that cannot be read, the verdict is unknown.
            entry.records.created =
                self.reader.read_creation_time(&entry.definition, now).await.unwrap_or(None);
        }
        Ok(entry.with_history(history, since, &self.memory.outages, now))
    }
}
