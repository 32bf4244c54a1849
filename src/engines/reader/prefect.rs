//! Reads Prefect 3, in which a pipeline is a deployment.
//!
//! Invariant: a watcher keeps to a small part of the rate limit that an account shares with its flows.

pub(super) mod causes;
pub(super) mod pools;
pub(super) mod wire;

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU16,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::http::StatusCode;
use futures_util::{TryFutureExt as _, future::LocalBoxFuture};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::wire::{Deployment, Flow, FlowRun};
use super::{
    Changes, Definition, EngineType, History, Known, Listing, NewestRuns, Purpose, Read, Reader,
    RunsByPipeline,
    history::{RunPages, Selection, read_history},
    time::to_rfc_3339,
};
use crate::{
    RequestError,
    connection::{Connection, Request},
    facts::{Cause, PoolLoad, Unscheduled},
    http::MAX_PAGES,
    percent_encode_value,
};
use quorate_pipelines::{Pipeline, Run, RunState, Runs};
use quorate_types::{Millis, UnixMillis};

/// The quota is one request a minute for this many deployments, between `MIN_QUOTA` and `MAX_QUOTA`. The
/// maximum is half of the 400 requests a minute that the smallest account has.
const DEPLOYMENTS_PER_REQUEST: usize = 5;
const MIN_QUOTA: usize = 40;
const MAX_QUOTA: usize = 200;
/// The most open runs to list together. A dead worker leaves many more, and then each deployment is asked for its own.
const MAX_OPEN_RUNS: usize = 1_000;
/// The most open runs to ask about in each poll, beyond those that time filters find.
const MAX_FOLLOWED_RUNS: usize = 100;
/// The page size to ask for, which is the most that a server allows by default.
const PAGE_SIZE: usize = 200;
const ACTIVE_STATES: [&str; 4] = ["PENDING", "RUNNING", "PAUSED", "CANCELLING"];
const NEWEST_FIRST: &str = "EXPECTED_START_TIME_DESC";
const DAY: Millis = Millis::from_secs(86_400);

#[derive(Debug)]
pub(super) struct PrefectReader {
    connection: Connection,
    has_quota: bool,
    deployments: AtomicUsize,
    /// [`PAGE_SIZE`], or the lower limit that the server has named since the last listing.
    page_size: AtomicUsize,
    /// The names by ID. Prefect cannot rename a flow.
    flows: Mutex<BTreeMap<String, String>>,
    /// The runs that had started ahead of their time at the last listing. One request finds those of all deployments.
    early_runs: Mutex<RunsByPipeline>,
}

/// One deployment's runs that were due by `now`.
struct DeploymentRuns<'a> {
    reader: &'a PrefectReader,
    id: &'a str,
    now: UnixMillis,
    is_only_scheduled: bool,
}

impl Reader for PrefectReader {
    fn engine(&self) -> EngineType {
        EngineType::Prefect
    }

    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.connection.transport().set_budget(per_minute))
    }

    /// Returns a quota that grows with the number of deployments, or `None` if this reader needs none.
    fn quota(&self) -> Option<NonZeroU16> {
        if !self.has_quota {
            return None;
        }
        let quota = self.deployments.load(Ordering::Relaxed) / DEPLOYMENTS_PER_REQUEST;
        NonZeroU16::new(quota.clamp(MIN_QUOTA, MAX_QUOTA).try_into().ok()?)
    }

    fn list(&self, now: UnixMillis) -> Read<'_, Listing> {
        Box::pin(async move {
            self.apply_quota().await;
            // The server's limit may have been raised.
            self.page_size.store(PAGE_SIZE, Ordering::Relaxed);
            let mut pipelines = self.list_deployments().await?;
            // The quota depends on the number of deployments, so it is applied again.
            self.deployments.store(pipelines.len(), Ordering::Relaxed);
            self.apply_quota().await;
            self.add_scheduler_activity(&mut pipelines, now).await?;
            let early_runs = self.list_early_runs(now).await?;
            *self.early_runs.lock().unwrap_or_else(PoisonError::into_inner) = early_runs;
            Ok(Listing { blockers: self.list_dead_runs(now).await, ..Listing::of(pipelines) })
        })
    }

    fn read_open_runs(&self, now: UnixMillis) -> Read<'_, Option<RunsByPipeline>> {
        Box::pin(async move {
            let runs = json!({ "state": open_states(), "expected_start_time": due_by(now), "deployment_id": { "is_null_": false } });
            let filter = json!({ "flow_runs": runs, "sort": "ID_DESC" });
            // With too many to list, `None` makes the caller read each deployment's own.
            if self.count("/flow_runs/count", &json!({ "flow_runs": runs })).await? > MAX_OPEN_RUNS as u64 {
                return Ok(None);
            }
            Ok(Some(group_by_deployment(self.read_all("/flow_runs/filter", &filter).await?, now)))
        })
    }

    fn read_newest_runs<'a>(&'a self, ids: &'a [&'a str], now: UnixMillis) -> Read<'a, NewestRuns> {
        Box::pin(async move {
            let runs = json!({ "deployment_id": { "any_": ids }, "expected_start_time": due_by(now) });
            let filter = json!({ "flow_runs": runs, "sort": NEWEST_FIRST });
            let (page, is_complete) = self.read_page("/flow_runs/filter", &filter, 0).await?;
            let mut runs = group_by_deployment(page, now);
            let oldest_due = runs.values().flatten().map(|run| run.due).min();
            for id in ids {
                // Add the runs that started ahead of their due time, which the filter leaves out. One that is
                // older than the page stays out, because the newest runs must have no gap.
                let mut early_runs = self.early_runs_of(id);
                early_runs.retain(|run| is_complete || oldest_due.is_some_and(|due| due <= run.due));
                for run in early_runs {
                    runs.entry((*id).to_owned()).or_default().push(run);
                }
            }
            Ok(NewestRuns { runs, is_complete })
        })
    }

    fn read_changes<'a>(
        &'a self,
        known: &'a [Known<'a>],
        since: UnixMillis,
        now: UnixMillis,
    ) -> Read<'a, Changes> {
        Box::pin(self.list_changed_runs(known, since, now).map_ok(|runs| Changes { runs, stale: Vec::new() }))
    }

    fn read_history<'a>(
        &'a self,
        deployment: &'a Definition,
        known: Option<&'a Runs>,
        since: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Read<'a, History> {
        Box::pin(async move {
            let pages = DeploymentRuns { reader: self, id: &deployment.id, now, is_only_scheduled: false };
            let (mut history, _) = read_history(&pages, deployment, known, since).await?;
            // Manual runs can crowd the scheduled ones out of the pages. If the read did not reach the newest
            // automatic success, read the scheduled runs separately.
            let has_manual_runs = !history.runs.iter().all(Run::is_automatic);
            if history.omits_owed_runs && deployment.schedule.is_some() && has_manual_runs {
                let pages = DeploymentRuns { is_only_scheduled: true, ..pages };
                let (scheduled, _) = read_history(&pages, deployment, known, since).await?;
                history = History {
                    runs: history.runs.iter().chain(scheduled.runs.iter()).cloned().collect(),
                    ..scheduled
                };
            }
            for run in self.early_runs_of(&deployment.id) {
                history.runs.insert(run);
            }

            // An earlier pause leaves the same gap as a dead scheduler. A planned future run shows that the scheduler
            // works.
            if needs_planned_run(deployment, &history.runs, now) {
                history.planned = self.read_planned_run(&deployment.id, now).await?;
            }
            Ok(history)
        })
    }

    fn find_cause<'a>(&'a self, _: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        Box::pin(self.explain(run))
    }

    fn read_pools<'a>(&'a self, _: &'a dyn Fn(&str) -> bool, now: UnixMillis) -> Read<'a, Vec<PoolLoad>> {
        Box::pin(self.list_pools(now))
    }

    fn count_unscheduled(&self, now: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        Box::pin(async move {
            let runs = json!({
                "deployment_id": { "is_null_": true },
                "parent_task_run_id": { "is_null_": true },
                "expected_start_time": { "after_": to_rfc_3339(now.minus(DAY)) },
            });
            let count = self.count("/flow_runs/count", &json!({ "flow_runs": runs })).await?;
            Ok(vec![Unscheduled { count, what: "flow runs without a deployment in the last day" }])
        })
    }

    fn link(&self, deployment: &Definition, run: Option<&str>) -> Option<String> {
        let interface = web_interface(self.connection.url());
        Some(match run {
            Some(run) => format!("{interface}/runs/flow-run/{}", percent_encode_value(run)),
            None => format!("{interface}/deployments/deployment/{}", percent_encode_value(&deployment.id)),
        })
    }
}

/// Returns whether an active deployment's schedules and `runs` give no exact due time in the future.
fn needs_planned_run(deployment: &Definition, runs: &Runs, now: UnixMillis) -> bool {
    let mut records = Pipeline { runs: runs.clone(), ..Pipeline::default() };
    deployment.describe(&mut records, None, now);
    let should_run = records.has_own_trigger && !deployment.is_paused;
    let is_exact = deployment.opaque_schedules.is_empty();
    should_run && (!is_exact || records.next_due.is_none_or(|due| due <= now))
}

impl PrefectReader {
    pub(super) fn new(connection: Connection, purpose: Purpose) -> Self {
        Self {
            // A scan needs a quota only on Prefect Cloud, whose URLs have an account.
            has_quota: purpose == Purpose::Watch || connection.url().contains("/accounts/"),
            connection,
            deployments: AtomicUsize::new(0),
            page_size: AtomicUsize::new(PAGE_SIZE),
            flows: Mutex::default(),
            early_runs: Mutex::default(),
        }
    }

    async fn apply_quota(&self) {
        if let Some(quota) = self.quota() {
            self.set_budget(Some(quota)).await;
        }
    }

    fn flows(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.flows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn early_runs_of(&self, deployment: &str) -> Vec<Run> {
        let early_runs = self.early_runs.lock().unwrap_or_else(PoisonError::into_inner);
        early_runs.get(deployment).cloned().unwrap_or_default()
    }

    /// Returns one page of the runs that have started, although their scheduled time is still to come. A filter on
    /// that time leaves them out, and Prefect cannot combine an `or` of two times with the run's `deployment_id`.
    async fn list_early_runs(&self, now: UnixMillis) -> Result<RunsByPipeline, RequestError> {
        let runs = json!({
            "expected_start_time": { "after_": to_rfc_3339(now) },
            "start_time": { "is_null_": false },
            "deployment_id": { "is_null_": false },
        });
        let filter = json!({ "flow_runs": runs, "sort": "START_TIME_DESC" });
        let (page, _) = self.read_page("/flow_runs/filter", &filter, 0).await?;
        Ok(group_by_deployment(page, now))
    }

    /// Lists all deployments. Their names include those of their flows, which are fetched once and cached.
    async fn list_deployments(&self) -> Result<Vec<Definition>, RequestError> {
        // Sort by creation: names repeat, so an order by name could differ between pages.
        let listed: Vec<Deployment> =
            self.read_all("/deployments/filter", &json!({ "sort": "CREATED_DESC" })).await?;
        let listed =
            BTreeMap::from_iter(listed.into_iter().map(|deployment| (deployment.id.clone(), deployment)));
        let needed = BTreeSet::from_iter(listed.values().map(|deployment| &deployment.flow_id));
        // Drop the cached names of flows that no longer have a deployment.
        self.flows().retain(|id, _| needed.contains(id));
        let unknown = Vec::from_iter(needed.into_iter().filter(|id| !self.flows().contains_key(*id)));
        if !unknown.is_empty() {
            let filter = json!({ "flows": { "id": { "any_": unknown } }, "sort": "NAME_ASC" });
            let flows: Vec<Flow> = self.read_all("/flows/filter", &filter).await?;
            self.flows().extend(flows.into_iter().map(|flow| (flow.id, flow.name)));
        }
        let flows = self.flows();
        // A flow that is gone by now has taken its deployments with it.
        let named = listed.into_values().filter_map(|deployment| {
            let flow = flows.get(&deployment.flow_id)?;
            Some(deployment.into_definition(flow))
        });
        Ok(named.collect())
    }

    /// Returns the runs that may have changed since `since`. Prefect cannot filter on the time of a change,
    /// so this asks for those that came due, ended, or are active.
    async fn list_changed_runs(
        &self,
        known: &[Known<'_>],
        since: UnixMillis,
        now: UnixMillis,
    ) -> Result<RunsByPipeline, RequestError> {
        let mut open = Vec::from_iter(known.iter().flat_map(|known| known.runs.iter()));
        open.retain(|run| run.state == RunState::Open);
        // Newest first, because only the first `MAX_FOLLOWED_RUNS` are requested by ID.
        open.sort_by_key(|run| std::cmp::Reverse(run.due));
        let mut runs = json!({
            "operator": "or_",
            "expected_start_time": { "after_": to_rfc_3339(since), "before_": to_rfc_3339(now) },
            "end_time": { "after_": to_rfc_3339(since) },
            "state": { "operator": "or_", "type": { "any_": ACTIVE_STATES }, "name": { "any_": ["AwaitingRetry"] } },
        });
        // Also ask for the known open runs by ID, because one that crashes can lack an end time.
        if !open.is_empty() {
            runs["id"] =
                json!({ "any_": Vec::from_iter(open.iter().take(MAX_FOLLOWED_RUNS).map(|run| &run.id)) });
        }
        // A filter on deployments without any condition selects the runs of all of them, and leaves out
        // subflows.
        let filter = json!({ "flow_runs": runs, "deployments": { "operator": "and_" }, "sort": "ID_DESC" });
        Ok(group_by_deployment(self.read_all("/flow_runs/filter", &filter).await?, now))
    }

    /// Sets when the scheduler last planned a run of any deployment, in those that have an opaque schedule. Prefect
    /// reports the scheduler's health in no other way.
    async fn add_scheduler_activity(
        &self,
        deployments: &mut [Definition],
        now: UnixMillis,
    ) -> Result<(), RequestError> {
        let schedules = deployments.iter_mut().flat_map(|deployment| &mut deployment.opaque_schedules);
        let schedules = Vec::from_iter(schedules);
        if schedules.is_empty() {
            return Ok(());
        }
        // Prefect cannot sort by creation, but the IDs of planned runs start with that time.
        let filter = json!({ "flow_runs": planned_after(now), "sort": "ID_DESC" });
        let (planned, _) = self.read_page::<FlowRun>("/flow_runs/filter", &filter, 0).await?;
        let seen_at = planned.iter().filter_map(FlowRun::planned_at).max();
        for schedule in schedules {
            schedule.scheduler_seen_at = seen_at;
        }
        Ok(())
    }

    /// Returns the due time of the next automatic run that Prefect has created in advance, if any.
    async fn read_planned_run(&self, id: &str, now: UnixMillis) -> Result<Option<UnixMillis>, RequestError> {
        let mut runs = planned_after(now);
        runs["deployment_id"] = json!({ "any_": [id] });
        let filter = json!({ "flow_runs": runs, "sort": "EXPECTED_START_TIME_ASC" });
        let (planned, _) = self.read_page::<FlowRun>("/flow_runs/filter", &filter, 0).await?;
        Ok(planned.iter().map(FlowRun::to_run).find(Run::is_automatic).map(|run| run.due))
    }

    async fn count(&self, path: &str, filter: &Value) -> Result<u64, RequestError> {
        self.connection.read(&Request::post(path, filter)).await
    }

    async fn read_all<T: DeserializeOwned>(
        &self,
        path: &str,
        filter: &Value,
    ) -> Result<Vec<T>, RequestError> {
        let mut all = Vec::new();
        for _ in 0..MAX_PAGES {
            let (page, is_last) = self.read_page(path, filter, all.len()).await?;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }

    /// Returns a page, and whether it is known to be the last. A server refuses a page size above its limit, so a page
    /// is the last if it is shorter than its own request asked for. That holds even if the limit has just changed.
    async fn read_page<T: DeserializeOwned>(
        &self,
        path: &str,
        filter: &Value,
        offset: usize,
    ) -> Result<(Vec<T>, bool), RequestError> {
        let mut body = filter.clone();
        body["offset"] = offset.into();
        let mut size = self.page_size.load(Ordering::Relaxed);
        // Each repeat asks for a smaller page, so the loop ends.
        loop {
            body["limit"] = size.into();
            match self.connection.read::<Vec<T>>(&Request::post(path, &body)).await {
                Ok(page) => {
                    let is_last = page.len() < size;
                    return Ok((page, is_last));
                }
                Err(error) => {
                    size = find_page_limit(&error).filter(|limit| (1..size).contains(limit)).ok_or(error)?;
                    self.page_size.store(size, Ordering::Relaxed);
                }
            }
        }
    }
}

/// Returns the server's page limit, if `error` is its refusal of a larger page.
fn find_page_limit(error: &RequestError) -> Option<usize> {
    let RequestError::Refused { status: StatusCode::UNPROCESSABLE_ENTITY, excerpt, .. } = error else {
        return None;
    };
    let (_, rest) = excerpt.split_once("Invalid limit: must be less than or equal to ")?;
    rest.split(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
}

impl RunPages for DeploymentRuns<'_> {
    type Record = FlowRun;

    async fn read_page(
        &self,
        selection: Selection,
        cursor: Option<String>,
    ) -> Result<(Vec<FlowRun>, Option<String>), RequestError> {
        let mut runs =
            json!({ "deployment_id": { "any_": [self.id] }, "expected_start_time": due_by(self.now) });
        if self.is_only_scheduled {
            runs["tags"] = json!({ "all_": ["auto-scheduled"] });
        }
        match selection {
            Selection::All => {}
            Selection::Successes => runs["state"] = json!({ "type": { "any_": ["COMPLETED"] } }),
            Selection::Open => runs["state"] = open_states(),
        }
        // Read open runs oldest first, because the oldest decides the verdict.
        let sort = if selection == Selection::Open { "EXPECTED_START_TIME_ASC" } else { NEWEST_FIRST };
        let offset = cursor.and_then(|offset| offset.parse().ok()).unwrap_or(0);
        let filter = json!({ "flow_runs": runs, "sort": sort });
        let (page, is_last) = self.reader.read_page("/flow_runs/filter", &filter, offset).await?;
        let next = (!is_last).then(|| (offset + page.len()).to_string());
        Ok((page, next))
    }

    fn to_runs(&self, records: &[FlowRun]) -> Runs {
        records.iter().map(FlowRun::to_run).collect()
    }
}

fn open_states() -> Value {
    json!({ "type": { "any_": ([&["SCHEDULED"][..], &ACTIVE_STATES].concat()) } })
}

/// Returns the filter for runs that wait for a time after `now`.
fn planned_after(now: UnixMillis) -> Value {
    json!({
        "expected_start_time": { "after_": to_rfc_3339(now) },
        "state": { "type": { "any_": ["SCHEDULED"] } },
    })
}

/// Returns the filter for runs that are due by `now`. It is needed because Prefect creates scheduled runs in
/// advance.
fn due_by(now: UnixMillis) -> Value {
    json!({ "before_": to_rfc_3339(now) })
}

/// Groups the runs that are due by deployment. Prefect also lists future runs, which are left out.
fn group_by_deployment(runs: Vec<FlowRun>, now: UnixMillis) -> RunsByPipeline {
    let mut grouped = RunsByPipeline::new();
    for run in runs {
        let translated = run.to_run();
        if let Some(id) = run.deployment_id
            && translated.due <= now
        {
            grouped.entry(id).or_default().push(translated);
        }
    }
    grouped
}

/// Returns where the web interface starts, given the API's URL.
fn web_interface(api: &str) -> String {
    match api.strip_prefix("https://api.prefect.cloud/api/accounts/") {
        Some(path) => {
            format!("https://app.prefect.cloud/account/{}", path.replace("/workspaces/", "/workspace/"))
        }
        None => api.strip_suffix("/api").unwrap_or(api).to_owned(),
    }
}
