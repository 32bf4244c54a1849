//! The records and verdicts of all pipelines in one engine.
//!
//! A history is read only where it can matter. Bulk reads are hints: they can show that a pipeline is well, but
//! nothing else. Invariant: a verdict gets worse only on records from a read of that one pipeline.

pub(crate) mod entry;
mod polling;
mod screening;

pub use entry::Entry;

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use quorate_engines::{
    RequestError,
    airflow::reader::{AirflowReader, DagList},
    facts::{Component, LoadError},
};
use quorate_pipelines::{Interval, Override, Status};
use quorate_runtime::{causes::error_chain, clock::wall_clock};
use quorate_types::UnixMillis;

/// The number of requests in flight. Airflow's API server has 15 database connections, and also serves running tasks.
const CONCURRENCY: usize = 4;
/// The number of reads in a row that get no answer, after which the others are not tried. Each may take a minute.
const MAX_UNANSWERED_READS: usize = 2 * CONCURRENCY;
/// The time that a scheduler gets to create a run that has just become due, as after a resume or a deploy.
const SCHEDULER_DELAY: Duration = Duration::from_secs(5);
/// The most outages to remember. Older ones matter only to a pipeline that has paged long ago.
const MAX_OUTAGES: usize = 1_000;

#[derive(Debug)]
pub struct Fleet {
    pub(crate) reader: AirflowReader,
    pub(crate) overrides: Vec<Override>,
    pub(crate) entries: BTreeMap<String, Entry>,
    /// The engine's components, or why their state could not be read.
    pub(crate) components: Result<Vec<Component>, String>,
    pub(crate) load_errors: Result<Vec<LoadError>, String>,
    outages: Vec<Interval>,
    /// When the latest list of pipelines was requested.
    pub(crate) listed_at: UnixMillis,
    listed: Instant,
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
        reader: AirflowReader,
        overrides: Vec<Override>,
        depth: Depth,
        progress: &dyn Fn(Progress),
    ) -> Result<Self, RequestError> {
        let mut fleet = Self {
            reader,
            overrides,
            entries: BTreeMap::new(),
            components: Ok(Vec::new()),
            load_errors: Ok(Vec::new()),
            outages: Vec::new(),
            listed_at: wall_clock(),
            listed: Instant::now(),
            changes_read_until: UnixMillis::ZERO,
            knows_open_runs: false,
        };
        fleet.changes_read_until = fleet.list().await?;
        // Without this list, each pipeline is asked for its own open runs.
        if let Ok(open_runs) = fleet.reader.read_open_runs(fleet.listed_at).await {
            fleet.knows_open_runs = true;
            for (id, runs) in open_runs {
                fleet.entries.entry(id).and_modify(|entry| entry.records.runs = runs.into());
            }
        }
        if depth == Depth::Problems && fleet.knows_open_runs {
            fleet.screen(progress).await;
        }
        let unread = fleet.entries.values().filter(|entry| entry.needs_history());
        let ids = Vec::from_iter(unread.map(|entry| entry.dag.id.clone()));
        let since = if let Depth::Since(since) = depth { Some(since) } else { None };
        fleet.read_histories(&ids, since, progress).await;
        Ok(fleet)
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Reads the engine's health and its list of pipelines. Returns a time that the engine's clock had reached before.
    async fn list(&mut self) -> Result<UnixMillis, RequestError> {
        let started = wall_clock();
        let components = self.reader.read_health().await;
        let DagList { dags, load_errors } = self.reader.list_dags().await?;
        self.components = components.map_err(|error| error_chain(&error));
        self.load_errors = load_errors.map_err(|error| error_chain(&error));
        let mut earlier = std::mem::take(&mut self.entries);
        for dag in dags {
            let entry = match earlier.remove(&dag.id) {
                Some(entry) => entry.with_listing(dag, &self.overrides, self.listed_at, started),
                None => Entry::new(dag, &self.overrides, started),
            };
            self.entries.insert(entry.dag.id.clone(), entry);
        }
        self.listed_at = started;
        self.listed = Instant::now();
        let scheduler = self.components.iter().flatten().find(|component| component.is_scheduler).cloned();
        match &scheduler {
            Some(Component { is_healthy: false, last_heartbeat, .. }) => {
                self.start_outage(last_heartbeat.unwrap_or_default());
            }
            Some(_) | None => self.end_outage(started),
        }
        Ok(scheduler.and_then(|scheduler| scheduler.last_heartbeat).map_or(started, |beat| beat.min(started)))
    }

    fn start_outage(&mut self, start: UnixMillis) {
        if self.outages.last().is_none_or(|latest| latest.end.is_some()) {
            self.outages.push(Interval { start, end: None });
        }
        if self.outages.len() > MAX_OUTAGES {
            self.outages.remove(0);
        }
    }

    fn end_outage(&mut self, end: UnixMillis) {
        if let Some(latest) = self.outages.last_mut() {
            latest.end.get_or_insert(end);
        }
    }

    /// Reads and judges each of these pipelines by itself.
    async fn read_histories(
        &mut self,
        ids: &[String],
        since: Option<UnixMillis>,
        progress: &dyn Fn(Progress),
    ) {
        let unanswered = RefCell::new(Vec::new());
        let fleet = &*self;
        let read = async |id: &String| {
            let entry = fleet.entries[id].clone();
            if let Some(error) = unanswered.borrow().get(MAX_UNANSWERED_READS - 1) {
                return entry.unreadable(String::clone(error));
            }
            match fleet.read_history(entry.clone(), since).await {
                Ok(entry) => {
                    unanswered.borrow_mut().clear();
                    entry
                }
                Err(error) => {
                    if matches!(error, RequestError::Http(_)) {
                        unanswered.borrow_mut().push(error_chain(&error));
                    }
                    entry.unreadable(error_chain(&error))
                }
            }
        };
        let entries = gather(ids.iter().map(read), Stage::Histories, progress).await;
        self.entries.extend(entries.into_iter().map(|entry| (entry.dag.id.clone(), entry)));
    }

    async fn read_history(&self, mut entry: Entry, since: Option<UnixMillis>) -> Result<Entry, RequestError> {
        loop {
            let now = wall_clock();
            let had_time = self.listed.elapsed() >= SCHEDULER_DELAY;
            let known = self.knows_open_runs.then_some(&entry.records.runs);
            let history = self.reader.read_history(&entry.dag, known, since, now).await?;
            if history.runs.automatic().next().is_none() && entry.needs_creation_time() {
                // Without it, the verdict says what is unknown.
                entry.records.created = self.reader.read_creation_time(&entry.dag.id).await.unwrap_or(None);
            }
            let had_problem = entry.status() <= Status::Warning;
            let read = entry.clone().with_history(history, since, &self.outages, now);
            if had_time || had_problem || !read.may_await_scheduler() {
                return Ok(read);
            }
            tokio::time::sleep_until(self.listed + SCHEDULER_DELAY).await;
        }
    }

    /// Asks the engine for the cause of each problem.
    pub async fn find_causes(&mut self, progress: &dyn Fn(Progress)) {
        let reader = &self.reader;
        let find = async |entry: &mut Entry| {
            let cause = reader.find_cause(&entry.dag, &entry.records.runs, entry.run_to_inspect()).await;
            entry.cause = cause.map_err(|error| error_chain(&error));
        };
        let unwell =
            Vec::from_iter(self.entries.values_mut().filter(|entry| entry.status() <= Status::Warning));
        gather(unwell.into_iter().map(find), Stage::Causes, progress).await;
    }
}

/// Runs a few of the reads at a time, and returns their results in any order.
async fn gather<T>(
    reads: impl ExactSizeIterator<Item = impl Future<Output = T>>,
    stage: Stage,
    progress: &dyn Fn(Progress),
) -> Vec<T> {
    let total = reads.len();
    let mut running = stream::iter(reads).buffer_unordered(CONCURRENCY);
    let mut results = Vec::new();
    while let Some(result) = running.next().await {
        results.push(result);
        progress(Progress { stage, done: results.len(), total });
    }
    results
}
