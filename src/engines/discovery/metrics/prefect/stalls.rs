//! Measures for how long Prefect's overdue runs have made no progress.
//!
//! It does not measure how late they are. Invariant: a run is not stalled while something polls for it and the runs that
//! hold the slots end or send heartbeats, or while its pool or queue is paused, or its deployment was paused after it.

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    CONCURRENT_POOLS, count_queue_runs, find_deployments, format_time, is_covered_by_pause, list_runs,
    parse_time, retries_in_process,
};
use crate::discovery::{
    EngineClient, ListError, deserialize_field,
    metrics::{RUNS_PER_PAGE, gauge, sparse},
};
use quorate_documents::policy::Selector;
use quorate_types::{Millis, UnixMillis};

pub(super) const METRIC: &str = "prefect.stalled_seconds";
/// Most runs start within this time, so those cost no requests.
const USUAL_WAIT: Millis = Millis::from_secs(60);
/// A run that sends no heartbeats counts as alive for this long.
const HEARTBEAT_AGE: Millis = Millis::from_secs(26 * 3_600);
/// The pages of runs that one search reads.
pub(super) const MAX_PAGES: usize = 10;

/// The overdue runs that wait for the same thing.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Wait {
    is_pending: bool,
    /// The path of their work queue, or of their deployment if they have none.
    path: String,
    /// The ID of their deployment, if its concurrency limit holds them back.
    refused_by: Option<String>,
}

/// Some overdue runs of each deployment, and those deployments.
struct Overdue {
    runs: Vec<Value>,
    deployments: Vec<Value>,
    /// Whether no deployment was left out.
    is_complete: bool,
}

impl Overdue {
    /// Returns whether a deployment of this name has overdue runs in a work queue. Their stall is that of the pool.
    fn waits_in_a_pool(&self, name: &Value) -> bool {
        self.deployments.iter().filter(|deployment| deployment["name"] == *name).any(|deployment| {
            self.runs
                .iter()
                .any(|run| run["deployment_id"] == deployment["id"] && run["work_queue_id"].is_string())
        })
    }

    /// Adds the runs that match `run_filter`, of either the paused or the unpaused deployments, and those
    /// deployments. Marks the result as incomplete if there are more than [`MAX_PAGES`].
    async fn read_pages(
        &mut self,
        api: &EngineClient,
        run_filter: &Value,
        is_paused: bool,
        sort: &str,
    ) -> Result<(), ListError> {
        let mut listed_ids: BTreeSet<String> = BTreeSet::new();
        for _ in 0..MAX_PAGES {
            // Each page leaves out the deployments of earlier ones, so that a long backlog does not hide the others.
            let scope = json!({ "deployments": { "paused": { "eq_": is_paused }, "id": { "not_any_": listed_ids } } });
            let page = list_runs(api, &scope, run_filter, sort, RUNS_PER_PAGE).await?;
            let mut ids: BTreeSet<String> = BTreeSet::new();
            for run in &page {
                ids.insert(deserialize_field(run, "/deployment_id")?);
            }
            // Unpaused deployments are needed too, because inactive schedules pause one without setting
            // `paused`.
            self.deployments.extend(find_deployments(api, &Vec::from_iter(&ids)).await?);
            listed_ids.extend(ids);
            let is_last_page = page.len() < RUNS_PER_PAGE;
            self.runs.extend(page);
            if is_last_page {
                return Ok(());
            }
        }
        self.is_complete = false;
        Ok(())
    }
}

struct Stall {
    pool: Option<String>,
    /// The name of the work queue or deployment.
    name: String,
    seconds: u64,
}

/// Returns the samples of the longest stall in each work pool, and of each deployment that has no pool. A
/// stall is the time for which overdue runs have waited without any sign of progress.
pub(super) async fn read_stalls(
    api: &EngineClient,
    pools: &BTreeMap<String, Value>,
    selectors: &[Selector],
    now: UnixMillis,
) -> Result<Vec<Value>, ListError> {
    let overdue = list_overdue(api, now).await?;
    let mut reads = Vec::new();
    for (wait, since) in find_waits(&overdue, now)? {
        reads.push(read_stall(api, pools, wait, since, now));
    }
    let mut reads = stream::iter(reads).buffered(CONCURRENT_POOLS);
    let mut by_pool: BTreeMap<String, u64> = BTreeMap::new();
    let mut by_deployment: BTreeMap<String, u64> = BTreeMap::new();
    while let Some(stall) = reads.next().await {
        let stall = stall?;
        let longest = match stall.pool {
            Some(pool) => by_pool.entry(pool).or_default(),
            None => by_deployment.entry(stall.name).or_default(),
        };
        *longest = stall.seconds.max(*longest);
    }
    // These zeros keep a series present for each kind of pool, even if there is no such pool.
    let mut samples = Vec::from(
        ["none", "unlimited", "limited"].map(|kind| gauge(METRIC, 0, &json!({ "pool_kind": kind }))),
    );
    for (name, pool) in pools {
        let kind = if pool["concurrency_limit"].is_null() { "unlimited" } else { "limited" };
        let seconds = by_pool.get(name).copied().unwrap_or(0);
        // A zero is certain only if no overdue run was left out.
        if seconds > 0 || overdue.is_complete {
            samples.push(gauge(METRIC, seconds, &json!({ "pool_kind": kind, "work_pool": name })));
        }
    }
    samples.extend(deployment_samples(by_deployment, &overdue, selectors));
    Ok(samples)
}

/// Returns the samples of the deployments that have no pool, given the seconds of each one's stall by its
/// name. A deployment has a series only while it stalls, or if one of the policies' `selectors` names it.
fn deployment_samples(
    stalls: BTreeMap<String, u64>,
    overdue: &Overdue,
    selectors: &[Selector],
) -> Vec<Value> {
    let labels = |deployment: &Value| json!({ "pool_kind": "none", "deployment": deployment });
    let mut found = Vec::from_iter(stalls.into_iter().map(|(name, seconds)| (labels(&json!(name)), seconds)));
    found.sort_by_key(|(_, seconds)| Reverse(*seconds));
    // A selector may omit `pool_kind`. Add it, so that a zero has the same labels as the series that it
    // continues.
    let selector_labels = sparse::selected_labels(selectors, METRIC, &["deployment", "pool_kind"]);
    let selected_names = selector_labels.iter().filter_map(|wanted| wanted.get("deployment"));
    let selected = Vec::from_iter(selected_names.map(labels));
    let is_healthy = |wanted: &Value| overdue.is_complete && !overdue.waits_in_a_pool(&wanted["deployment"]);
    sparse::samples(METRIC, &found, &selected, is_healthy)
}

/// Lists overdue runs, at least some for each deployment that has any, together with those deployments.
async fn list_overdue(api: &EngineClient, now: UnixMillis) -> Result<Overdue, ListError> {
    let overdue = json!({
        "state": { "type": { "any_": ["SCHEDULED", "PENDING"] } },
        "expected_start_time": { "before_": format_time(now.minus(USUAL_WAIT)) },
    });
    let mut found = Overdue { runs: Vec::new(), deployments: Vec::new(), is_complete: true };
    // Of a paused deployment, read the newest runs: only those requested after the pause count.
    for (is_paused, sort) in [(false, "EXPECTED_START_TIME_ASC"), (true, "EXPECTED_START_TIME_DESC")] {
        found.read_pages(api, &overdue, is_paused, sort).await?;
    }
    Ok(found)
}

/// Groups the overdue runs by what they wait for, and returns when the oldest of each group began to wait.
/// Runs that a deployment's pause holds back are left out.
fn find_waits(overdue: &Overdue, now: UnixMillis) -> Result<BTreeMap<Wait, UnixMillis>, ListError> {
    let mut waits: BTreeMap<Wait, UnixMillis> = BTreeMap::new();
    for run in &overdue.runs {
        let deployment: String = deserialize_field(run, "/deployment_id")?;
        // A run waits in its work queue. Without one, it waits for the process that serves its deployment.
        let path = match run["work_queue_id"].as_str() {
            Some(queue) => format!("/work_queues/{queue}"),
            None => format!("/deployments/{deployment}"),
        };
        let is_pending = run["state_type"] == "PENDING";
        if retries_in_process(run) {
            continue; // The run waits for its own retry delay, not for a worker or a slot.
        }
        let is_refused = is_refused_by_deployment_limit(run, now);
        // Each refusal reschedules the run, so count from its original due time.
        let since = if is_refused { &run["expected_start_time"] } else { ready_time(run) };
        if is_covered_by_pause(run, since, &overdue.deployments) {
            continue;
        }
        let refused_by = is_refused.then_some(deployment);
        let oldest = waits.entry(Wait { is_pending, path, refused_by }).or_insert(now);
        *oldest = parse_time(since).unwrap_or(now).min(*oldest);
    }
    Ok(waits)
}

/// Returns when a pending run entered that state, or when a scheduled run is next due.
fn ready_time(run: &Value) -> &Value {
    if run["state_type"] == "PENDING" {
        &run["state"]["timestamp"]
    } else {
        &run["next_scheduled_start_time"]
    }
}

/// Returns whether the deployment's concurrency limit has recently refused the run. After an older refusal, the run
/// waits for its pool or a worker instead.
fn is_refused_by_deployment_limit(run: &Value, now: UnixMillis) -> bool {
    let is_recently_rescheduled = parse_time(ready_time(run)).unwrap_or(now) > now.minus(USUAL_WAIT);
    run["state_name"] == "AwaitingConcurrencySlot" && is_recently_rescheduled
}

/// Measures for how long the runs of one `wait`, which began at `since`, have seen no progress. What counts
/// as progress depends on what they wait for.
async fn read_stall(
    api: &EngineClient,
    pools: &BTreeMap<String, Value>,
    wait: Wait,
    since: UnixMillis,
    now: UnixMillis,
) -> Result<Stall, ListError> {
    let queue_or_deployment = api.call(&wait.path, None).await?;
    let is_queue = wait.path.starts_with("/work_queues/");
    let pool = if is_queue { queue_or_deployment["work_pool_name"].as_str() } else { None };
    // A filter that selects the runs of this queue, or of this deployment.
    let key = if pool.is_some() { "work_pool_queues" } else { "deployments" };
    let own_scope = json!({ key: { "id": { "any_": [queue_or_deployment["id"]] } } });
    let is_held_on_purpose = pool.is_some_and(|name| {
        pools.get(name).is_none_or(is_switched_off) || is_switched_off(&queue_or_deployment)
    });
    let last_progress = if is_held_on_purpose {
        Some(now)
    } else if let Some(deployment) = &wait.refused_by {
        // The deployment's own concurrency limit is full, so progress is that of the runs that fill it.
        last_slot_use(api, deployment, now).await?
    } else if wait.is_pending {
        // Pending runs can queue for a cluster's capacity. Later runs that overtake them are no progress.
        last_end(api, &own_scope, since).await?
    } else if let Some(pool) = pool {
        last_queue_progress(api, &queue_or_deployment, own_scope, pool, now).await?
    } else {
        // Without a pool, the runs need only the process that serves their deployment.
        parse_time(&queue_or_deployment["last_polled"])
    };
    // A stall starts at the last progress, but no earlier than the wait itself.
    let seconds = now.since(last_progress.unwrap_or(since).max(since)).as_millis() / 1000;
    Ok(Stall {
        pool: pool.map(str::to_owned),
        name: deserialize_field(&queue_or_deployment, "/name")?,
        seconds,
    })
}

/// Returns when a work queue in `pool` last made progress. That needs both a worker that polls, and runs that end
/// or are alive. `queue_scope` is the filter for the queue's runs.
async fn last_queue_progress(
    api: &EngineClient,
    queue: &Value,
    queue_scope: Value,
    pool: &str,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, ListError> {
    // If the queue's own limit is full, only its runs can free a slot. Otherwise any run in the pool can.
    let pool_scope = json!({ "work_pools": { "name": { "any_": [pool] } } });
    let scope = if is_full(api, queue).await? { queue_scope } else { pool_scope };
    let ended = last_end(api, &scope, now).await?;
    let alive = last_heartbeat(api, &scope, now).await?;
    let last_run_activity = ended.max(alive);
    let last_worker_poll = parse_time(&queue["last_polled"]);
    // Both are needed, so the older one decides.
    Ok(last_worker_poll.zip(last_run_activity).map(|(poll, activity)| poll.min(activity)))
}

/// Returns whether a work pool or queue is set to start no runs, by a pause or by a limit of 0.
fn is_switched_off(pool_or_queue: &Value) -> bool {
    pool_or_queue["is_paused"] == true || pool_or_queue["concurrency_limit"] == 0
}

async fn is_full(api: &EngineClient, queue: &Value) -> Result<bool, ListError> {
    let Some(limit) = queue["concurrency_limit"].as_u64() else { return Ok(false) };
    let active = json!({ "state": { "type": { "any_": ["PENDING", "RUNNING"] } } });
    Ok(count_queue_runs(api, queue, &active).await? >= limit)
}

/// Returns when the runs that hold a deployment's concurrency slots last made progress. That is `now` while
/// one holds a slot without running.
async fn last_slot_use(
    api: &EngineClient,
    deployment: &str,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, ListError> {
    let scope = json!({ "deployments": { "id": { "any_": [deployment] } } });
    let mut filter = scope.clone();
    // These runs can hold a slot without running. One that stays pending is a stall of its own.
    let idle = json!({ "state": { "operator": "or_", "type": { "any_": ["PENDING"] }, "name": { "any_": ["Paused"] } } });
    // So can a retry, unless it is overdue: then it has lost its process, or waits for a slot itself.
    let retrying = json!({
        "state": { "name": { "any_": ["AwaitingRetry"] } },
        "next_scheduled_start_time": { "after_": format_time(now.minus(USUAL_WAIT)) },
    });
    for runs in [idle, retrying] {
        filter["flow_runs"] = runs;
        let holders: u64 = deserialize_field(&api.call("/flow_runs/count", Some(filter.clone())).await?, "")?;
        if holders > 0 {
            return Ok(Some(now));
        }
    }
    let ended = last_end(api, &scope, now).await?;
    Ok(ended.max(last_heartbeat(api, &scope, now).await?))
}

/// Returns the latest end among the runs in `scope` that were due by `due_by`.
async fn last_end(
    api: &EngineClient,
    scope: &Value,
    due_by: UnixMillis,
) -> Result<Option<UnixMillis>, ListError> {
    let ended = json!({ "end_time": { "is_null_": false }, "expected_start_time": { "before_": format_time(due_by) } });
    let runs = list_runs(api, scope, &ended, "END_TIME_DESC", 1).await?;
    Ok(runs.first().and_then(|run| parse_time(&run["end_time"])))
}

/// Returns when a running run in `scope` was last known to be alive.
async fn last_heartbeat(
    api: &EngineClient,
    scope: &Value,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, ListError> {
    let running = json!({ "state": { "type": { "any_": ["RUNNING"] } } });
    let runs = list_runs(api, scope, &running, "START_TIME_DESC", RUNS_PER_PAGE).await?;
    let Some(newest) = runs.first() else { return Ok(None) };
    let resources = Vec::from_iter(
        runs.iter().filter_map(|run| Some(format!("prefect.flow-run.{}", run["id"].as_str()?))),
    );
    let cutoff = now.minus(HEARTBEAT_AGE);
    let heartbeats = json!({
        "event": { "name": ["prefect.flow-run.heartbeat"] },
        "resource": { "id": resources },
        "occurred": { "since": format_time(cutoff) },
    });
    let answer = api.call("/events/filter", Some(json!({ "filter": heartbeats, "limit": 1 }))).await?;
    // Heartbeats can be turned off, so without any, a run that is not very old is assumed to be alive.
    let has_started_recently = parse_time(&newest["start_time"]).is_some_and(|started| started > cutoff);
    let newest_heartbeat = parse_time(&answer["events"][0]["occurred"]);
    Ok(newest_heartbeat.or(has_started_recently.then_some(now)))
}
