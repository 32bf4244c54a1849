//! What quorate asks of an engine in order to judge its pipelines, and the answers in a form that is the same for all.
//!
//! A reader translates records, and draws no conclusions. Invariant: it sends no request that changes anything.

mod argo;
mod cluster;
mod connector;
mod dagster;
mod definition;
mod engine_type;
mod gauge;
mod history;
mod kubernetes;
mod opaque_schedule;
mod prefect;
mod temporal;
#[cfg(test)]
mod tests;
pub(crate) mod time;
mod timetable;
mod translation;

pub use connector::{Connector, EngineRoute, EngineSource, Purpose};
pub use definition::{Definition, Retention};
pub(crate) use definition::{DueTimes, bounded_labels};
pub use engine_type::EngineType;
pub use gauge::{EngineGauge, GaugeReading, PipelineGauge, PoolGauge};
pub use time::Time;
pub(crate) use timetable::parse_cron;
#[doc(hidden)]
pub use translation::translate_lists;

use std::{collections::BTreeMap, fmt::Debug, num::NonZeroU16};

use futures_util::future::LocalBoxFuture;

use crate::{
    RequestError,
    facts::{Blocker, Cause, Component, LoadError, PoolLoad, Unscheduled},
};
use quorate_pipelines::{Run, Runs};
use quorate_types::UnixMillis;

/// The result of one or more requests.
pub type Read<'a, T> = LocalBoxFuture<'a, Result<T, RequestError>>;

/// Runs of several pipelines, by the pipeline's ID.
pub type RunsByPipeline = BTreeMap<String, Vec<Run>>;

/// The reader of one engine. A method with a default is one that not every engine can answer.
pub trait Reader: Debug + Send + Sync {
    fn engine(&self) -> EngineType;

    /// Makes later requests wait, so that no minute has more than `per_minute` of them.
    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()>;

    /// Returns the requests per minute to which the reader limits itself, because the engine's own work shares its quota.
    fn quota(&self) -> Option<NonZeroU16> {
        None
    }

    /// Returns the state of each process that reports its own health.
    fn read_health(&self, _now: UnixMillis) -> Read<'_, Vec<Component>> {
        answer(Vec::new())
    }

    fn list(&self, now: UnixMillis) -> Read<'_, Listing>;

    /// Returns the open runs of all pipelines that were due by `now`. Only a reader with [`Self::read_newest_runs`] needs it.
    fn read_open_runs(&self, _now: UnixMillis) -> Read<'_, Option<RunsByPipeline>> {
        answer(None)
    }

    /// Reads one page of the newest runs of these pipelines together.
    fn read_newest_runs<'a>(&'a self, _ids: &'a [&'a str], _now: UnixMillis) -> Read<'a, NewestRuns> {
        answer(NewestRuns::default())
    }

    /// Returns what was created or changed since a time on the engine's clock. Deleted runs do not show.
    fn read_changes<'a>(
        &'a self,
        known: &'a [Known<'a>],
        since: UnixMillis,
        now: UnixMillis,
    ) -> Read<'a, Changes>;

    /// Reads the runs that decide a pipeline's verdicts from `since` until `now`. `known` has the runs from earlier reads,
    /// including all open ones, or is `None` if those could not be listed.
    fn read_history<'a>(
        &'a self,
        pipeline: &'a Definition,
        known: Option<&'a Runs>,
        since: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Read<'a, History>;

    /// Returns since when a pipeline exists, if the list of pipelines does not say.
    fn read_creation_time<'a>(
        &'a self,
        _pipeline: &'a Definition,
        _now: UnixMillis,
    ) -> Read<'a, Option<UnixMillis>> {
        answer(None)
    }

    /// Returns why a run failed or has not ended. Without a run, it returns why the engine has started none.
    fn find_cause<'a>(&'a self, pipeline: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>>;

    /// Returns every pool. `can_run` says whether the pipeline with an ID may start tasks.
    fn read_pools<'a>(
        &'a self,
        _can_run: &'a dyn Fn(&str) -> bool,
        _now: UnixMillis,
    ) -> Read<'a, Vec<PoolLoad>> {
        answer(Vec::new())
    }

    /// Counts the work that belongs to no pipeline, and so is not judged.
    fn count_unscheduled(&self, _now: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        answer(Vec::new())
    }

    /// Returns the address of a pipeline's page, or of one of its runs, in the engine's web interface.
    fn link(&self, _pipeline: &Definition, _run: Option<&str>) -> Option<String> {
        None
    }

    /// Returns a command that shows a pipeline or one of its runs, for an engine without a web interface.
    fn command(&self, _pipeline: &Definition, _run: Option<&str>) -> Option<String> {
        None
    }
}

/// The result of listing all of an engine's pipelines.
#[derive(Debug)]
pub struct Listing {
    pub pipelines: Vec<Definition>,
    /// The names of scheduled pipelines that the engine has recently stopped loading without an error.
    pub vanished: Vec<String>,
    /// The code that the engine cannot load, including that from which it has never loaded a pipeline.
    pub load_errors: Result<Vec<LoadError>, RequestError>,
    pub blockers: Result<Vec<Blocker>, RequestError>,
}

/// A pipeline, and its runs from earlier reads.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    pub pipeline: &'a Definition,
    pub runs: &'a Runs,
}

#[derive(Debug, Default)]
pub struct Changes {
    pub runs: RunsByPipeline,
    /// The IDs of pipelines that have changed in a way that only their history shows.
    pub stale: Vec<String>,
}

/// The newest runs of a group of pipelines. Each one's runs have no gap, but a busy one can leave few for the others.
#[derive(Debug, Default)]
pub struct NewestRuns {
    pub runs: RunsByPipeline,
    /// Whether these are all runs of the group.
    pub is_complete: bool,
}

/// The runs that were read for one pipeline, and what the read had to leave out.
#[derive(Debug, Default)]
pub struct History {
    pub runs: Runs,
    /// Whether runs since the newest automatic success were left out. The newest of them never are.
    pub omits_owed_runs: bool,
    /// The due time of the oldest run that was read, if the requested period had too many.
    pub period_cut_at: Option<UnixMillis>,
    /// The due time of the next run, if the engine has created it in advance.
    pub planned: Option<UnixMillis>,
}

impl Listing {
    /// Creates the listing of an engine that reports nothing but its pipelines.
    pub(crate) const fn of(pipelines: Vec<Definition>) -> Self {
        Self { pipelines, vanished: Vec::new(), load_errors: Ok(Vec::new()), blockers: Ok(Vec::new()) }
    }
}

impl Changes {
    /// Marks every pipeline as stale, for an engine whose histories need no request.
    fn of_all(known: &[Known<'_>]) -> Self {
        Self {
            runs: RunsByPipeline::new(),
            stale: known.iter().map(|known| known.pipeline.id.clone()).collect(),
        }
    }
}

/// Wraps a value that needs no request as a read that has already succeeded.
pub(crate) fn answer<'a, T: 'a>(value: T) -> Read<'a, T> {
    Box::pin(std::future::ready(Ok(value)))
}
