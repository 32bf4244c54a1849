//! Reads Airflow's records of DAGs and runs, with requests that a Viewer may make.
//!
//! It reports records and draws no conclusions. Invariant: it sends no request that changes anything.

mod causes;
mod dag;
mod history;
mod import_errors;
mod logical_dates;
mod logs;
mod pools;
mod schedule;
mod wire;

pub(crate) use dag::find_next_due;
pub use wire::is_automatic_run;

use std::{
    collections::BTreeMap,
    num::NonZeroU16,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{TryFutureExt as _, future::LocalBoxFuture};
use serde::{Deserialize, Serialize, de::IgnoredAny};

use self::dag::to_listing;
use self::logical_dates::LogicalDates;
use self::wire::{
    DAG_PROCESSOR, DagRun, DagVersion, Health, ImportError, Jobs, ListedDag, SCHEDULER, TRIGGERER,
};
use super::{AirflowApi, DAG_LIST, Generation, PAGE_SIZE, Page};
use crate::{
    RequestError,
    connection::Request,
    facts::{Cause, Component, PoolLoad},
    percent_encode_value,
    reader::{
        Changes, Definition, EngineType, History, Known, Listing, NewestRuns, Read, Reader, RunsByPipeline,
        Time, answer,
    },
};
use quorate_pipelines::{Pipeline, Run, Runs};
use quorate_types::{UnixMillis, Utc};

/// How long to wait for a query without which the DAGs can still be judged. One that hangs must not delay their pages.
const SIDE_QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The filter for runs that have not ended.
const OPEN_STATES: &str = "state=queued&state=running";

#[derive(Clone, Debug)]
pub struct AirflowReader {
    api: AirflowApi,
    /// The DAGs that were flagged with an import error that no longer exists, and when each was last parsed.
    outdated_flags: Arc<Mutex<BTreeMap<String, Option<Time>>>>,
    logical_dates: Arc<Mutex<LogicalDates>>,
}

impl Reader for AirflowReader {
    fn engine(&self) -> EngineType {
        EngineType::Airflow
    }

    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.api.connection.transport().set_budget(per_minute))
    }

    fn read_health(&self, _: UnixMillis) -> Read<'_, Vec<Component>> {
        Box::pin(self.list_components())
    }

    fn list(&self, now: UnixMillis) -> Read<'_, Listing> {
        Box::pin(self.list_dags(now))
    }

    fn read_open_runs(&self, now: UnixMillis) -> Read<'_, Option<RunsByPipeline>> {
        // Fix the end of the range: new runs that join the list would hide from paging that others have left.
        let until = format!("{}_lte={}", self.sort_field(), query_time(now));
        Box::pin(self.list_runs_of_all(format!("{OPEN_STATES}&{until}"), now).map_ok(Some))
    }

    fn read_newest_runs<'a>(&'a self, ids: &'a [&'a str], now: UnixMillis) -> Read<'a, NewestRuns> {
        Box::pin(self.list_newest_runs(ids, now))
    }

    fn read_changes<'a>(
        &'a self,
        known: &'a [Known<'a>],
        since: UnixMillis,
        now: UnixMillis,
    ) -> Read<'a, Changes> {
        let changed = self.list_runs_of_all(format!("updated_at_gte={}", query_time(since)), now);
        let dates = self.logical_dates();
        let stale = known.iter().filter(|dag| dates.may_have_new_substitute(dag, since, now));
        let stale = stale.map(|dag| dag.pipeline.id.clone()).collect();
        Box::pin(changed.map_ok(|runs| Changes { runs, stale }))
    }

    fn read_history<'a>(
        &'a self,
        dag: &'a Definition,
        known: Option<&'a Runs>,
        since: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Read<'a, History> {
        Box::pin(self.read_dag_history(dag, known, since, now))
    }

    fn read_creation_time<'a>(&'a self, dag: &'a Definition, _: UnixMillis) -> Read<'a, Option<UnixMillis>> {
        Box::pin(self.read_first_version(&dag.id))
    }

    fn find_cause<'a>(&'a self, dag: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        match run {
            Some(run) => Box::pin(self.explain_run(&dag.id, run)),
            None => answer(None),
        }
    }

    fn read_pools<'a>(
        &'a self,
        can_run: &'a dyn Fn(&str) -> bool,
        now: UnixMillis,
    ) -> Read<'a, Vec<PoolLoad>> {
        Box::pin(self.list_pools(can_run, now))
    }

    fn link(&self, dag: &Definition, run: Option<&str>) -> Option<String> {
        let dag = format!("{}/dags/{}", self.api.connection.url(), percent_encode_value(&dag.id));
        Some(match (self.api.generation, run.map(percent_encode_value)) {
            (Generation::Three, None) => dag,
            (Generation::Three, Some(run)) => format!("{dag}/runs/{run}"),
            (Generation::Two, None) => format!("{dag}/grid"),
            (Generation::Two, Some(run)) => format!("{dag}/grid?dag_run_id={run}"),
        })
    }
}

impl AirflowReader {
    #[must_use]
    pub fn new(api: AirflowApi) -> Self {
        Self { api, outdated_flags: Arc::default(), logical_dates: Arc::default() }
    }

    fn logical_dates(&self) -> MutexGuard<'_, LogicalDates> {
        self.logical_dates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state of each component that this Airflow has.
    async fn list_components(&self) -> Result<Vec<Component>, RequestError> {
        let path = self.by_generation("/api/v1/health", "/api/v2/monitor/health");
        let health: Health = self.api.with_timeout(SIDE_QUERY_TIMEOUT).read(&Request::get(path)).await?;
        let mut components = health.into_components();
        // Airflow 3.4 reports the heartbeat of the newest job that has not ended. After a clean stop, that is none,
        // or one that crashed long ago.
        for component in components.iter_mut().filter(|component| !component.is_healthy) {
            component.last_heartbeat =
                component.last_heartbeat.max(self.read_last_heartbeat(component.name).await);
        }
        // Airflow reports a triggerer as unhealthy for ever after it was removed. Only deferred tasks need one.
        if let Some(triggerer) =
            components.iter_mut().find(|component| component.name == TRIGGERER && !component.is_healthy)
        {
            triggerer.is_needed = self.has_tasks("state=deferred").await.ok();
        }
        Ok(components)
    }

    /// Returns the newest heartbeat of all of a component's jobs, including those that have ended. Returns `None` if
    /// they cannot be read, as in Airflow 2.
    async fn read_last_heartbeat(&self, component: &str) -> Option<UnixMillis> {
        let job_type = match (self.api.generation, component) {
            (Generation::Three, SCHEDULER) => "SchedulerJob",
            (Generation::Three, DAG_PROCESSOR) => "DagProcessorJob",
            (Generation::Three, TRIGGERER) => "TriggererJob",
            (Generation::Two | Generation::Three, _) => return None,
        };
        let path = format!("/api/v2/jobs?job_type={job_type}&order_by=-latest_heartbeat&limit=1");
        let Jobs { jobs } = self.api.with_timeout(SIDE_QUERY_TIMEOUT).read(&Request::get(path)).await.ok()?;
        jobs.first()?.latest_heartbeat.map(|time| time.0)
    }

    /// Returns whether any DAG has a task that matches `filter`.
    async fn has_tasks(&self, filter: &str) -> Result<bool, RequestError> {
        let request = Request::get(format!("{}?{filter}&limit=1", self.all_tasks_path()));
        let page: Page<IgnoredAny> = self.api.with_timeout(SIDE_QUERY_TIMEOUT).read(&request).await?;
        Ok(!page.entries.is_empty())
    }

    /// Returns the path that lists the task instances of all DAGs and runs. Airflow's wildcard is `~`.
    fn all_tasks_path(&self) -> String {
        format!("{}/dags/~/dagRuns/~/taskInstances", self.base())
    }

    /// Lists the DAGs and the import errors. A failure to read the errors does not fail the listing.
    async fn list_dags(&self, now: UnixMillis) -> Result<Listing, RequestError> {
        let dags = self.api.list(self.dag_list(), |dag: &ListedDag| dag.dag_id.clone()).await?;
        let mut dags = Vec::from_iter(dags.into_values());
        let errors = self.list_import_errors().await;
        self.clear_outdated_flags(&mut dags, errors.as_deref().ok());
        self.logical_dates().record(&dags, now);
        Ok(to_listing(dags, errors, now))
    }

    const fn dag_list(&self) -> &'static str {
        self.by_generation("/api/v1/dags?order_by=dag_id&only_active=false", DAG_LIST)
    }

    /// Lists the runs of all DAGs that match `filter`, which is a URL query.
    async fn list_runs_of_all(
        &self,
        filter: String,
        now: UnixMillis,
    ) -> Result<RunsByPipeline, RequestError> {
        let list = format!("{}/dags/~/dagRuns?order_by=id&{filter}", self.base());
        let api = self.api.with_timeout(SIDE_QUERY_TIMEOUT);
        let runs = api.list(&list, |run: &DagRun| (run.dag_id.clone(), run.dag_run_id.clone())).await?;
        Ok(self.logical_dates().group_by_dag(runs.into_values(), now))
    }

    /// Reads one page of the newest runs of these DAGs together.
    async fn list_newest_runs(&self, dag_ids: &[&str], now: UnixMillis) -> Result<NewestRuns, RequestError> {
        #[derive(Serialize)]
        struct Filter<'a> {
            dag_ids: &'a [&'a str],
            order_by: String,
            page_limit: usize,
        }

        let filter = Filter { dag_ids, order_by: format!("-{}", self.sort_field()), page_limit: PAGE_SIZE };
        let request = Request::post(format!("{}/dags/~/dagRuns/list", self.base()), &filter);
        let Page { entries, total_entries } = self.api.read::<Page<DagRun>>(&request).await?;
        let is_complete = entries.len() >= total_entries;
        Ok(NewestRuns { is_complete, runs: self.logical_dates().group_by_dag(entries, now) })
    }

    /// Returns when Airflow first loaded a DAG. Airflow 2 does not record it.
    async fn read_first_version(&self, dag_id: &str) -> Result<Option<UnixMillis>, RequestError> {
        if self.api.generation == Generation::Two {
            return Ok(None);
        }
        let path = format!("{}/dagVersions?order_by=version_number&limit=1", self.dag_path(dag_id));
        let versions: Page<DagVersion> = self.api.read(&Request::get(path)).await?;
        Ok(versions.entries.first().map(|first| first.created_at.0))
    }

    const fn base(&self) -> &'static str {
        self.by_generation("/api/v1", "/api/v2")
    }

    /// Returns the field that orders runs by due time, or in Airflow 2 nearly so.
    const fn sort_field(&self) -> &'static str {
        self.by_generation("execution_date", "run_after")
    }

    fn dag_path(&self, dag_id: &str) -> String {
        format!("{}/dags/{}", self.base(), percent_encode_value(dag_id))
    }

    /// Returns `two` if the server is Airflow 2, and `three` if it is Airflow 3.
    const fn by_generation(&self, two: &'static str, three: &'static str) -> &'static str {
        match self.api.generation {
            Generation::Two => two,
            Generation::Three => three,
        }
    }
}

fn query_time(time: UnixMillis) -> String {
    percent_encode_value(&Utc(time).to_rfc_3339())
}

/// Translates one JSON object that has the fields of several of Airflow's responses. It is for the fuzz target.
#[doc(hidden)]
#[must_use]
pub fn translate_responses(json: &[u8], now: UnixMillis) -> Vec<(Definition, Pipeline)> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Lists {
        dags: Vec<ListedDag>,
        dag_runs: Vec<DagRun>,
        import_errors: Vec<ImportError>,
    }

    // These results are unused: the fuzzer only has to run the parsers.
    drop(serde_json::from_slice(json).map(Health::into_components));
    drop(serde_json::from_slice(json).map(|log: logs::StructuredLog| log.last_error()));
    let _ = logs::last_error_line(&String::from_utf8_lossy(json));
    drop(serde_json::from_slice::<Jobs>(json));
    drop(serde_json::from_slice::<Page<DagVersion>>(json));
    drop(serde_json::from_slice::<Page<pools::ListedPool>>(json));
    drop(serde_json::from_slice::<Page<pools::WaitingTask>>(json));
    drop(serde_json::from_slice::<Page<wire::Pool>>(json));
    drop(serde_json::from_slice::<Page<wire::TaskInstance>>(json));
    let Lists { dags, dag_runs, import_errors } = serde_json::from_slice(json).unwrap_or_default();
    let mut dates = LogicalDates::default();
    dates.record(&dags, now);
    let mut runs = dates.group_by_dag(dag_runs, now);
    let translate = |dag: Definition| {
        let mut records =
            Pipeline { runs: runs.remove(&dag.id).unwrap_or_default().into(), ..Pipeline::default() };
        dag.describe(&mut records, None, now);
        (dag, records)
    };
    to_listing(dags, Ok(import_errors), now).pipelines.into_iter().map(translate).collect()
}
