//! Reads the runs and the workers of each Prefect work pool, and the failures of each deployment.

mod heartbeats;
mod stalls;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap};

use super::{
    MetricsPoller, Poll, RUNS_PER_PAGE,
    failing_jobs::{FAILURE_AGE, MAX_IN_A_ROW},
    gauge, increase, is_unanswered, sparse,
};
use crate::{
    discovery::{EngineClient, ListError, deserialize_field, deserialize_list},
    percent_encode_value,
};
use quorate_documents::policy::Selector;
use quorate_types::{Millis, UnixMillis};

pub(super) const METRICS: &[&str] = &[
    "prefect.flow_runs",
    "prefect.flow_runs_failed",
    "prefect.open_slots",
    "prefect.workers_online",
    stalls::METRIC,
    heartbeats::METRIC,
    FAILURES_METRIC,
];
/// The first of [`METRICS`] are read for each pool, and the next one needs the list of pools too.
const POOL_METRICS: &[&str] = METRICS.split_at(4).0;
const POOL_LIST_METRICS: &[&str] = METRICS.split_at(5).0;
const FAILURES_METRIC: &str = "prefect.failures_in_a_row";

/// After this many pools in a row without a response, the server counts as down.
const MAX_UNANSWERED: u32 = 3;
/// A pool takes seven requests or more. One pool at a time, a poll of a busy server takes longer than a minute, and that
/// gap restarts the policies' periods. By default, the server has 15 database connections.
const CONCURRENT_POOLS: usize = 8;
/// Prefect's default for the state `Late`, which it never gives to a retried or resumed run.
const LATE_AFTER: Millis = Millis::from_secs(15);
const FAILED: [&str; 2] = ["FAILED", "CRASHED"];

impl MetricsPoller {
    /// Adds Prefect's metrics to `poll`. A failed query is recorded there, so this fails only if the server
    /// does not respond.
    pub(super) async fn read_prefect(
        &mut self,
        api: &EngineClient,
        selectors: &[Selector],
        now: UnixMillis,
        poll: &mut Poll,
    ) -> Result<(), ListError> {
        match self.read_pools(api, now, poll).await {
            Ok(pools) => poll.add(stalls::METRIC, stalls::read_stalls(api, &pools, selectors, now).await),
            Err(error) if is_unanswered(&error) => return Err(error),
            Err(error) => poll.add_error("the work pools", POOL_LIST_METRICS, &error),
        }
        poll.add(heartbeats::METRIC, heartbeats::read_silences(api, selectors, now).await);
        poll.add(FAILURES_METRIC, self.prefect_failures(api, selectors, now).await);
        Ok(())
    }

    /// Adds the samples of each pool, and returns the pools by name.
    async fn read_pools(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
        poll: &mut Poll,
    ) -> Result<BTreeMap<String, Value>, ListError> {
        // A list that changes while it is read can repeat a pool.
        let mut pools: BTreeMap<String, Value> = BTreeMap::new();
        for pool in api.list_prefect_items::<Value>("/work_pools/filter").await? {
            pools.insert(deserialize_field(&pool, "/name")?, pool);
        }
        let mut reads = Vec::new();
        for (name, pool) in pools.clone() {
            let since = self.counted_until(&name);
            reads.push(async move { (read_pool(api, &name, &pool, since, now).await, name) });
        }
        let mut reads = stream::iter(reads).buffered(CONCURRENT_POOLS);
        let mut unanswered_in_a_row = 0;
        while let Some((read, name)) = reads.next().await {
            match read {
                Ok(read) => {
                    poll.samples.extend(read);
                    unanswered_in_a_row = 0;
                    // Record up to when this pool's failed runs were counted.
                    self.polled.insert(name, now);
                }
                Err(error) => {
                    unanswered_in_a_row = if is_unanswered(&error) { unanswered_in_a_row + 1 } else { 0 };
                    // The server is down, and each further pool would wait for its own timeout.
                    if unanswered_in_a_row == MAX_UNANSWERED {
                        return Err(error);
                    }
                    poll.add_error(&format!("the work pool {name:?}"), POOL_METRICS, &error);
                }
            }
        }
        Ok(pools)
    }

    /// Records the number of failures in a row of the deployment `id`. `runs` are its ended runs, newest
    /// first, and `deployments` shows whether it is paused.
    fn record_prefect_failures(
        &mut self,
        id: &String,
        runs: &[Value],
        deployments: &[Value],
        now: UnixMillis,
    ) {
        let mut failures = Vec::new();
        let mut covered_by_pause = Vec::new();
        for run in runs.iter().take_while(|run| run["state_type"] != "COMPLETED") {
            if is_covered_by_pause(run, &run["created"], deployments) {
                covered_by_pause.push(run);
            } else {
                failures.push(run);
            }
        }
        let is_old = |run: &&Value| {
            parse_time(&run["state"]["timestamp"]).is_some_and(|time| now.since(time) > FAILURE_AGE)
        };
        // The count expires once its newest failure is old.
        let count = if failures.iter().all(is_old) { 0 } else { failures.len() };
        self.prefect_deployments.record(id, count, now);
        // Failures that a pause covers count again after a resume, so the deployment must still be read.
        if !covered_by_pause.iter().all(is_old) {
            self.prefect_deployments.record_ignored_failure(id);
        }
    }

    /// Returns the samples of each deployment's failures in a row. Failures that a pause covers do not count.
    async fn prefect_failures(
        &mut self,
        api: &EngineClient,
        selectors: &[Selector],
        now: UnixMillis,
    ) -> Result<Vec<Value>, ListError> {
        let RecentFailures { runs: mut failed, is_truncated } = list_recent_failures(api, now).await?;
        // The list of failures can be truncated, so each deployment that a policy selects gets a placeholder
        // failure without a run ID, which makes it due for a read.
        let selected = sparse::selected_labels(selectors, FAILURES_METRIC, &["deployment"]);
        let selected_deployments = find_selected_deployments(api, &selected).await?;
        for deployment in &selected_deployments {
            failed.push((deserialize_field(deployment, "/id")?, String::new()));
        }
        let due = self.prefect_deployments.update_and_select(failed, is_truncated, now);
        let ids = Vec::from_iter(due.iter().map(|(id, _)| id));
        let deployments = find_deployments(api, &ids).await?;
        for (id, _) in due {
            let runs = last_ended_runs(api, &id).await?;
            self.record_prefect_failures(&id, &runs, &deployments, now);
        }

        // Label each count with its deployment's name. The counts come highest first, and one page of names
        // is read.
        let counts = self.prefect_deployments.counts();
        let ids = Vec::from_iter(counts.iter().take(RUNS_PER_PAGE).map(|(id, _)| *id));
        let deployments = find_deployments(api, &ids).await?;
        let mut labelled = Vec::new();
        for (id, count) in counts {
            let mut known = deployments.iter().chain(&selected_deployments);
            if let Some(deployment) = known.find(|deployment| deployment["id"] == **id) {
                labelled.push((json!({ "deployment": deployment["name"] }), count));
            }
        }
        // A selected name is sent as zero only if every deployment of that name has recovered.
        let has_recovered = |deployment: &Value| {
            deserialize_field(deployment, "/id").is_ok_and(|id| self.prefect_deployments.has_recovered(&id))
        };
        let is_healthy = |labels: &Value| {
            selected_deployments
                .iter()
                .filter(|deployment| deployment["name"] == labels["deployment"])
                .all(has_recovered)
        };
        // A series without labels keeps the metric present while nothing fails.
        let mut samples = vec![gauge(FAILURES_METRIC, 0, &json!({}))];
        samples.extend(sparse::samples(FAILURES_METRIC, &labelled, &selected, is_healthy));
        Ok(samples)
    }
}

type DeploymentId = String;
type RunId = String;

/// The runs of deployments that failed within [`FAILURE_AGE`].
struct RecentFailures {
    runs: Vec<(DeploymentId, RunId)>,
    /// Whether a search filled its page, so that older failures may be missing.
    is_truncated: bool,
}

/// Lists the recent failures with two searches, each newest first.
///
/// A run that both searches find is listed twice. That is harmless: the list only selects the deployments to
/// read, by whether their entries have changed since the last poll. Failures in a row are counted separately.
async fn list_recent_failures(api: &EngineClient, now: UnixMillis) -> Result<RecentFailures, ListError> {
    let mut failed = Vec::new();
    let mut is_truncated = false;
    // Search by both times: a run that crashes early may have no end time, and one may fail long after it was
    // due.
    for (time, sort) in [("end_time", "END_TIME_DESC"), ("expected_start_time", "EXPECTED_START_TIME_DESC")] {
        let recent = json!({
            "state": { "type": { "any_": FAILED } },
            time: { "after_": format_time(now.minus(FAILURE_AGE)) },
            "deployment_id": { "is_null_": false },
        });
        let runs = list_runs(api, &json!({}), &recent, sort, RUNS_PER_PAGE).await?;
        is_truncated |= runs.len() >= RUNS_PER_PAGE;
        failed.extend(runs);
    }
    let mut ids = Vec::new();
    for run in &failed {
        ids.push((deserialize_field(run, "/deployment_id")?, deserialize_field(run, "/id")?));
    }
    Ok(RecentFailures { runs: ids, is_truncated })
}

/// Returns the deployments whose names are in the labels `selected`. Several flows can have a deployment of one name.
async fn find_selected_deployments(api: &EngineClient, selected: &[Value]) -> Result<Vec<Value>, ListError> {
    let names = Vec::from_iter(selected.iter().map(|labels| &labels["deployment"]));
    let mut found = Vec::new();
    // No policy selects a deployment, so no request is needed.
    if names.is_empty() {
        return Ok(found);
    }
    for page in 0..stalls::MAX_PAGES {
        let filter = json!({
            "deployments": { "name": { "any_": names } }, "offset": page * RUNS_PER_PAGE, "limit": RUNS_PER_PAGE,
        });
        let deployments = list_deployments(api, filter).await?;
        let is_last = deployments.len() < RUNS_PER_PAGE;
        found.extend(deployments);
        if is_last {
            return Ok(found);
        }
    }
    Err(crate::RequestError::TooManyPages(stalls::MAX_PAGES).into())
}

/// Returns whether a run that became due at `due` is excused because its deployment is paused.
///
/// A pause stops only the schedules, so it excuses the runs that they created. It also excuses any other run
/// that was both created and due before the pause. A run that a person requests afterwards is still expected
/// to start, and so is a retry that becomes due afterwards. Prefect does not store the time of a pause, so
/// the deployment's `updated` time is used instead.
fn is_covered_by_pause(run: &Value, due: &Value, deployments: &[Value]) -> bool {
    let requested = parse_time(&run["created"]).max(parse_time(due));
    let is_automatic = run["auto_scheduled"] == true && run["state_name"] != "AwaitingRetry";
    deployments.iter().any(|deployment| {
        deployment["id"] == run["deployment_id"]
            && paused_at(deployment).is_some_and(|paused| is_automatic || requested <= Some(paused))
    })
}

/// Returns when a deployment was paused. Prefect's command line pauses it by making each schedule inactive.
fn paused_at(deployment: &Value) -> Option<UnixMillis> {
    if deployment["paused"] == true {
        return parse_time(&deployment["updated"]);
    }
    let schedules = deployment["schedules"].as_array()?;
    let are_all_inactive = schedules.iter().all(|schedule| schedule["active"] == false);
    if !are_all_inactive {
        return None;
    }
    schedules.iter().filter_map(|schedule| parse_time(&schedule["updated"])).max()
}

async fn find_deployments(api: &EngineClient, ids: &[&String]) -> Result<Vec<Value>, ListError> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    list_deployments(api, json!({ "deployments": { "id": { "any_": ids } } })).await
}

async fn list_deployments(api: &EngineClient, filter: Value) -> Result<Vec<Value>, ListError> {
    deserialize_list(&api.call("/deployments/filter", Some(filter)).await?, "")
}

/// Returns a deployment's runs by the time of their final state, newest first. Prefect cannot sort by that time.
async fn last_ended_runs(api: &EngineClient, deployment: &str) -> Result<Vec<Value>, ListError> {
    let mut runs = Vec::new();
    // A run that crashed before it started has no end time, so those need a query of their own.
    for (lacks_end_time, sort) in [(false, "END_TIME_DESC"), (true, "EXPECTED_START_TIME_DESC")] {
        let ended = json!({
            "state": { "type": { "any_": ["COMPLETED", FAILED[0], FAILED[1]] } },
            "deployment_id": { "any_": [deployment] },
            "end_time": { "is_null_": lacks_end_time },
        });
        runs.extend(list_runs(api, &json!({}), &ended, sort, MAX_IN_A_ROW).await?);
    }
    runs.sort_by_key(|run| Reverse(parse_time(&run["state"]["timestamp"])));
    Ok(runs)
}

/// Returns the samples of one work pool. Failed runs are counted from `since` until `now`.
async fn read_pool(
    api: &EngineClient,
    name: &str,
    pool: &Value,
    since: UnixMillis,
    now: UnixMillis,
) -> Result<Vec<Value>, ListError> {
    let labels = json!({ "work_pool": name });
    let ended = json!({ "after_": format_time(since), "before_": format_time(now) });
    let failed =
        count_runs(api, name, json!({ "state": { "type": { "any_": FAILED } }, "end_time": ended })).await?;
    let mut samples = vec![increase("prefect.flow_runs_failed", failed, &labels)];
    // Filter by the state's type, which covers several names. A run that cannot be launched stays
    // `Submitting`.
    let pending = count_runs(api, name, json!({ "state": { "type": { "any_": ["PENDING"] } } })).await?;
    let running = count_runs(api, name, json!({ "state": { "type": { "any_": ["RUNNING"] } } })).await?;
    // A paused pool holds its runs back on purpose.
    let late = if pool["is_paused"] == true { 0 } else { count_late_runs(api, name, now).await? };
    for (state, runs) in [("Pending", pending), ("Running", running), ("Late", late)] {
        samples.push(gauge("prefect.flow_runs", runs, &json!({ "work_pool": name, "state": state })));
    }
    if let Some(limit) = pool["concurrency_limit"].as_u64() {
        // The sum of the two counts above would include a run twice if it starts between them.
        let active =
            count_runs(api, name, json!({ "state": { "type": { "any_": ["PENDING", "RUNNING"] } } })).await?;
        samples.push(gauge("prefect.open_slots", limit.saturating_sub(active), &labels));
    }
    let workers = api
        .list_prefect_items::<Value>(&format!("/work_pools/{}/workers/filter", percent_encode_value(name)))
        .await?;
    let online = workers.iter().filter(|worker| worker["status"] == "ONLINE").count() as u64;
    samples.push(gauge("prefect.workers_online", online, &labels));
    Ok(samples)
}

/// Returns whether a run is scheduled without waiting for a worker or a slot.
fn retries_in_process(run: &Value) -> bool {
    run["state_type"] != "PENDING" && run["empirical_policy"]["retry_type"] == "in_process"
}

/// Counts a pool's late runs, except those that their queue or deployment holds back, which more slots would not start.
async fn count_late_runs(api: &EngineClient, pool: &str, now: UnixMillis) -> Result<u64, ListError> {
    let mut late = json!({
        "state": { "type": { "any_": ["SCHEDULED"] } },
        "next_scheduled_start_time": { "before_": format_time(now.minus(LATE_AFTER)) },
    });
    // Usually nothing is late, which saves all further requests.
    if count_runs(api, pool, late.clone()).await? == 0 {
        return Ok(0);
    }
    let mut filter = json!({ "work_pools": { "name": { "any_": [pool] } } });
    // Runs that wait for a retry in their own process need no slot.
    let in_process = list_in_process_retries(api, &filter, &late).await?;
    late["id"] = json!({ "not_any_": in_process });
    filter["flow_runs"] = late.clone();
    let deployments = list_deployments(api, filter.clone()).await?;
    // Count the late runs for which their deployment has a free slot, and subtract those that their queue
    // holds back.
    let within_deployment_limits = count_within_limits(api, filter, &deployments).await?;
    let queues = api
        .list_prefect_items::<Value>(&format!("/work_pools/{}/queues/filter", percent_encode_value(pool)))
        .await?;
    let mut held_by_queues = 0;
    for queue in &queues {
        held_by_queues += count_held_runs(api, queue, &late, &deployments).await?;
    }
    Ok(within_deployment_limits.saturating_sub(held_by_queues))
}

/// Returns the IDs of the `late` runs that wait for a retry in their own process. `pool_filter` selects the pool.
async fn list_in_process_retries(
    api: &EngineClient,
    pool_filter: &Value,
    late: &Value,
) -> Result<Vec<Value>, ListError> {
    let mut retried = late.clone();
    retried["state"]["name"] = json!({ "any_": ["AwaitingRetry"] });
    let retries =
        list_runs(api, pool_filter, &retried, "NEXT_SCHEDULED_START_TIME_ASC", RUNS_PER_PAGE).await?;
    Ok(retries.iter().filter(|run| retries_in_process(run)).map(|run| run["id"].clone()).collect())
}

/// Counts the late runs that exceed a queue's free slots. `late` is the filter that selects late runs. A
/// paused queue has no slots, and one without a limit holds back no run.
async fn count_held_runs(
    api: &EngineClient,
    queue: &Value,
    late: &Value,
    deployments: &[Value],
) -> Result<u64, ListError> {
    let limit = if queue["is_paused"] == true { Some(0) } else { queue["concurrency_limit"].as_u64() };
    let Some(limit) = limit else { return Ok(0) };
    let filter = json!({ "work_pool_queues": { "id": { "any_": [queue["id"]] } }, "flow_runs": late });
    let waiting = count_within_limits(api, filter, deployments).await?;
    if waiting == 0 || limit == 0 {
        return Ok(waiting);
    }
    let active = json!({ "state": { "type": { "any_": ["PENDING", "RUNNING"] } } });
    let free = limit.saturating_sub(count_queue_runs(api, queue, &active).await?);
    Ok(waiting.saturating_sub(free))
}

/// Counts the runs that match `filter`, but no more of a deployment than it has free slots.
async fn count_within_limits(
    api: &EngineClient,
    mut filter: Value,
    deployments: &[Value],
) -> Result<u64, ListError> {
    let mut runs: u64 = deserialize_field(&api.call("/flow_runs/count", Some(filter.clone())).await?, "")?;
    for deployment in deployments {
        let slots = &deployment["global_concurrency_limit"];
        let has_limit = slots["active"] == true;
        if runs == 0 || !has_limit {
            continue;
        }
        let limit: u64 = deserialize_field(slots, "/limit")?;
        let free = limit.saturating_sub(deserialize_field(slots, "/active_slots")?);
        filter["flow_runs"]["deployment_id"] = json!({ "any_": [deployment["id"]] });
        let of_deployment: u64 =
            deserialize_field(&api.call("/flow_runs/count", Some(filter.clone())).await?, "")?;
        // Subtract the runs for which this deployment has no free slot.
        runs = runs.saturating_sub(of_deployment.saturating_sub(free));
    }
    Ok(runs)
}

async fn count_queue_runs(api: &EngineClient, queue: &Value, runs: &Value) -> Result<u64, ListError> {
    let filter = json!({ "work_pool_queues": { "id": { "any_": [queue["id"]] } }, "flow_runs": runs });
    deserialize_field(&api.call("/flow_runs/count", Some(filter)).await?, "")
}

async fn count_runs(api: &EngineClient, pool: &str, runs: Value) -> Result<u64, ListError> {
    let filter = json!({ "work_pools": { "name": { "any_": [pool] } }, "flow_runs": runs });
    deserialize_field(&api.call("/flow_runs/count", Some(filter)).await?, "")
}

/// Returns one page of the flow runs that match the filter `runs`. `scope` has the request's other fields,
/// such as a filter on deployments, and may be empty.
async fn list_runs(
    api: &EngineClient,
    scope: &Value,
    runs: &Value,
    sort: &str,
    limit: usize,
) -> Result<Vec<Value>, ListError> {
    let mut filter = scope.clone();
    filter["flow_runs"] = runs.clone();
    filter["sort"] = json!(sort);
    filter["limit"] = json!(limit);
    deserialize_list(&api.call("/flow_runs/filter", Some(filter)).await?, "")
}

fn parse_time(text: &Value) -> Option<UnixMillis> {
    let time: jiff::Timestamp = text.as_str()?.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(UnixMillis::new)
}

fn format_time(time: UnixMillis) -> String {
    jiff::Timestamp::from_millisecond(time.as_millis().cast_signed())
        .unwrap_or(jiff::Timestamp::MAX)
        .to_string()
}

#[cfg(test)]
mod tests;
