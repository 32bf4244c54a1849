//! Reads Dagster's runs, pools and daemons, and the failures of each job.

use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

use super::{FAILURE_AGE, MAX_IN_A_ROW, MetricsPoller, RUNS_PER_PAGE, Run, gauge, increase};
use crate::discovery::{EngineClient, ListError, deserialize_field};
use quorate_types::UnixMillis;

const STATE_QUERY: &str = "query ($since: Float!, $now: Float!) {
  queued: runsOrError(filter: {statuses: [QUEUED]}, limit: 1000) { ... on Runs { count results { rootConcurrencyKeys } } }
  started: runsOrError(filter: {statuses: [STARTING, STARTED]}) { ... on Runs { count } }
  failed: runsOrError(filter: {statuses: [FAILURE], updatedAfter: $since, updatedBefore: $now}) { ... on Runs { count } }
  instance {
    concurrencyLimits { concurrencyKey limit activeSlotCount pendingStepCount }
    daemonHealth { allDaemonStatuses { daemonType required lastHeartbeatTime } }
  }
}";
const RUNS_QUERY: &str = "query ($filter: RunsFilter!, $cursor: String, $limit: Int!) {
  runsOrError(filter: $filter, cursor: $cursor, limit: $limit) { ... on Runs { results { id jobName status assetSelection { path } tags { key } } } }
}";
/// The job of all runs that materialize assets without a named job. Their assets tell them apart.
const ASSET_JOB: &str = "__ASSET_JOB";
const MAX_NAME_CHARS: usize = 200;
/// The pages in which one poll looks for runs that are not part of a backfill.
const MAX_RUN_PAGES: usize = 10;

impl MetricsPoller {
    pub(super) async fn read_dagster(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
    ) -> Result<Vec<Value>, ListError> {
        let variables = json!({ "since": seconds(self.counted_until("")), "now": seconds(now) });
        let answer = api.call("", Some(json!({ "query": STATE_QUERY, "variables": variables }))).await?;
        let data = &answer["data"];
        // If `runsOrError` is an error, it has no count.
        let runs = |status| {
            Some(gauge("dagster.runs", data[status]["count"].as_u64()?, &json!({ "status": status })))
        };
        let mut samples = Vec::from_iter(["queued", "started"].into_iter().filter_map(runs));
        if let Some(failed) = data["failed"]["count"].as_u64() {
            samples.push(increase("dagster.runs_failed", failed, &json!({})));
            self.polled.insert(String::new(), now);
        }
        for pool in deserialize_field::<Vec<Value>>(data, "/instance/concurrencyLimits")? {
            samples.extend(pool_samples(&pool, data["queued"]["results"].as_array())?);
        }
        for daemon in deserialize_field::<Vec<Value>>(data, "/instance/daemonHealth/allDaemonStatuses")? {
            if let Some(heartbeat) =
                daemon["lastHeartbeatTime"].as_f64().filter(|_| daemon["required"] == true)
            {
                let silence = Duration::try_from_secs_f64(seconds(now) - heartbeat).unwrap_or_default();
                let labels = json!({ "daemon": daemon["daemonType"] });
                samples.push(gauge("dagster.daemon_silent_seconds", silence.as_secs(), &labels));
            }
        }
        Ok(samples)
    }

    pub(super) async fn dagster_failures(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
    ) -> Result<BTreeMap<String, u64>, ListError> {
        let recent = json!({ "statuses": ["FAILURE"], "updatedAfter": seconds(now.minus(FAILURE_AGE)) });
        let failed = newest_runs(api, &recent, RUNS_PER_PAGE).await?;
        let mut counts = BTreeMap::new();
        let mut ended = BTreeMap::new();
        for suspect in self.suspects(&failed) {
            let job = &suspect.definition;
            if !ended.contains_key(job) {
                let wanted = if job.starts_with(ASSET_JOB) { 2 * RUNS_PER_PAGE } else { MAX_IN_A_ROW };
                let filter = json!({ "statuses": ["SUCCESS", "FAILURE"], "pipelineName": job });
                ended.insert(job, newest_runs(api, &filter, wanted).await?);
            }
            counts.extend(self.count_failures(suspect, &ended[job]));
        }
        Ok(counts)
    }
}

fn pool_samples(pool: &Value, queued: Option<&Vec<Value>>) -> Result<Vec<Value>, ListError> {
    let name = &pool["concurrencyKey"];
    let labels = json!({ "pool": name });
    let pending: u64 = deserialize_field(pool, "/pendingStepCount")?;
    let active: u64 = deserialize_field(pool, "/activeSlotCount")?;
    let steps = |(status, count)| gauge("dagster.steps", count, &json!({ "pool": name, "status": status }));
    let mut samples = Vec::from([("pending", pending), ("active", active)].map(steps));
    // A run stays in the queue while a pool of its first steps is full, so it is part of that pool's backlog.
    let needs_pool =
        |run: &&Value| run["rootConcurrencyKeys"].as_array().is_some_and(|pools| pools.contains(name));
    let backlog = queued.map(|runs| pending + runs.iter().filter(needs_pool).count() as u64);
    samples.extend(backlog.map(|backlog| gauge("dagster.pool_backlog", backlog, &labels)));
    samples.extend(
        pool["limit"]
            .as_u64()
            .map(|limit| gauge("dagster.open_slots", limit.saturating_sub(active), &labels)),
    );
    Ok(samples)
}

/// Returns at least `wanted` runs that are not part of a backfill, if there are that many.
async fn newest_runs(api: &EngineClient, filter: &Value, wanted: usize) -> Result<Vec<Run>, ListError> {
    let mut found = Vec::new();
    let mut cursor = Value::Null;
    let is_backfill = |run: &Value| {
        run["tags"].as_array().is_some_and(|tags| tags.iter().any(|tag| tag["key"] == "dagster/backfill"))
    };
    for _ in 0..MAX_RUN_PAGES {
        let variables = json!({ "filter": filter, "cursor": cursor, "limit": RUNS_PER_PAGE });
        let answer = api.call("", Some(json!({ "query": RUNS_QUERY, "variables": variables }))).await?;
        let page: Vec<Value> = deserialize_field(&answer, "/data/runsOrError/results")?;
        for run in page.iter().filter(|run| !is_backfill(run)) {
            found.push(parse_run(run)?);
        }
        match page.get(RUNS_PER_PAGE - 1) {
            Some(last) if found.len() < wanted => cursor = last["id"].clone(),
            Some(_) | None => break,
        }
    }
    Ok(found)
}

fn parse_run(run: &Value) -> Result<Run, ListError> {
    let definition: String = deserialize_field(run, "/jobName")?;
    let path = |asset| deserialize_field::<Vec<String>>(asset, "/path").map(|path| path.join("/"));
    let mut assets: Vec<String> =
        run["assetSelection"].as_array().into_iter().flatten().map(path).collect::<Result<_, _>>()?;
    assets.sort();
    let is_named = assets.is_empty() || !definition.starts_with(ASSET_JOB);
    let job =
        if is_named { definition.clone() } else { assets.join(",").chars().take(MAX_NAME_CHARS).collect() };
    Ok(Run { id: deserialize_field(run, "/id")?, job, definition, has_failed: run["status"] == "FAILURE" })
}

fn seconds(time: UnixMillis) -> f64 {
    Duration::from_millis(time.as_millis()).as_secs_f64()
}
