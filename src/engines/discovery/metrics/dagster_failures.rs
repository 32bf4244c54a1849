//! Counts the failed runs of each Dagster job since its last success.
//!
//! Runs that materialize assets without a named job all belong to one job, and include any set of assets. So each of their assets
//! has its own count: the failed runs that included it, since a run that included it succeeded.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    MetricsPoller, RUNS_PER_PAGE,
    dagster::seconds,
    failing_jobs::{FAILURE_AGE, MAX_IN_A_ROW},
};
use crate::discovery::{EngineClient, ListError, deserialize_field};
use quorate_types::UnixMillis;

const RUNS_QUERY: &str = "query ($filter: RunsFilter!, $cursor: String, $limit: Int!) {
  runsOrError(filter: $filter, cursor: $cursor, limit: $limit) {
    ... on Runs { results { id jobName status creationTime assetSelection { path } tags { key value } } }
  }
}";
const ASSET_QUERY: &str = "query ($asset: AssetKeyInput!, $limit: Int!) {
  assetOrError(assetKey: $asset) { ... on Asset {
    assetMaterializations(limit: $limit) { runOrError { ... on Run { status creationTime } } }
    assetObservations(limit: $limit) { runOrError { ... on Run { status creationTime } } }
  } }
}";
const ASSET_JOB_PREFIX: &str = "__ASSET_JOB";
const MAX_LABEL_CHARS: usize = 200;
/// The pages in which one request looks for runs that count.
const MAX_RUN_PAGES: usize = 10;

/// A job, or one asset of the job that has no name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DagsterJob {
    name: String,
    asset: Option<AssetKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct AssetKey {
    path: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    id: String,
    job_name: String,
    status: String,
    creation_time: f64,
    asset_selection: Option<Vec<AssetKey>>,
    tags: Vec<Tag>,
}

#[derive(Deserialize)]
struct Tag {
    key: String,
    value: String,
}

impl Run {
    /// Returns false for a part of a backfill, and for an attempt that Dagster retries.
    fn counts(&self) -> bool {
        !self.tags.iter().any(|Tag { key, value }| {
            key == "dagster/backfill" || (key == "dagster/will_retry" && value == "true")
        })
    }

    /// Returns the assets that have their own counts.
    fn assets(&self) -> &[AssetKey] {
        self.asset_selection
            .as_deref()
            .filter(|_| self.job_name.starts_with(ASSET_JOB_PREFIX))
            .unwrap_or_default()
    }

    fn jobs(&self) -> Vec<DagsterJob> {
        let job = |asset| DagsterJob { name: self.job_name.clone(), asset };
        match self.assets() {
            [] => vec![job(None)],
            assets => assets.iter().cloned().map(Some).map(job).collect(),
        }
    }
}

impl DagsterJob {
    fn labels(&self) -> Value {
        let Some(asset) = &self.asset else { return json!({ "job": self.name }) };
        json!({ "asset": String::from_iter(asset.path.join("/").chars().take(MAX_LABEL_CHARS)) })
    }
}

impl MetricsPoller {
    /// Returns the labels and the count of each failing job, highest first.
    pub(super) async fn dagster_failures(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
    ) -> Result<Vec<(Value, u64)>, ListError> {
        let recent = json!({ "statuses": ["FAILURE"], "updatedAfter": seconds(now.minus(FAILURE_AGE)) });
        let (failed, is_truncated) = newest_runs(api, &recent, RUNS_PER_PAGE).await?;
        let failed = failed.iter().flat_map(|run| run.jobs().into_iter().map(|job| (job, run.id.clone())));
        let mut due = self.dagster_jobs.due(failed.collect(), is_truncated, now);
        due.sort();
        for jobs in due.chunk_by(|one, other| one.name == other.name && one.asset.is_some()) {
            for (job, failures) in jobs.iter().zip(count_failures(api, jobs).await?) {
                self.dagster_jobs.record(job, failures, now);
            }
        }
        Ok(self.dagster_jobs.counts().into_iter().map(|(job, count)| (job.labels(), count)).collect())
    }
}

/// Counts the failures of one named job, or of several assets of one job.
async fn count_failures(api: &EngineClient, jobs: &[DagsterJob]) -> Result<Vec<usize>, ListError> {
    let name = &jobs[0].name;
    let assets = Vec::from_iter(jobs.iter().filter_map(|job| job.asset.as_ref()));
    if assets.is_empty() {
        let filter = json!({ "statuses": ["SUCCESS", "FAILURE"], "pipelineName": name });
        let (ended, _) = newest_runs(api, &filter, MAX_IN_A_ROW).await?;
        let own = ended.iter().filter(|run| run.assets().is_empty());
        return Ok(vec![own.take_while(|run| run.status == "FAILURE").count()]);
    }
    let filter = json!({ "statuses": ["SUCCESS"], "pipelineName": name });
    let (succeeded, _) = newest_runs(api, &filter, RUNS_PER_PAGE).await?;
    let mut successes = Vec::new();
    for asset in &assets {
        // A run can succeed without an event, if it finds nothing to write.
        let listed = succeeded.iter().find(|run| run.assets().contains(asset));
        let listed = listed.map_or(0.0, |run| run.creation_time);
        successes.push(listed.max(newest_successful_event(api, asset).await?));
    }
    let oldest = successes.iter().copied().reduce(f64::min);
    let filter = json!({ "statuses": ["FAILURE"], "pipelineName": name, "createdAfter": oldest });
    let (failed, _) = newest_runs(api, &filter, usize::MAX).await?;
    let count = |(asset, success): (&AssetKey, f64)| {
        failed.iter().filter(|run| run.creation_time > success && run.assets().contains(asset)).count()
    };
    Ok(assets.into_iter().zip(successes).map(count).collect())
}

/// Returns the creation time of the newest successful run, of any job, that wrote or observed an asset, or else zero.
async fn newest_successful_event(api: &EngineClient, asset: &AssetKey) -> Result<f64, ListError> {
    let variables = json!({ "asset": { "path": asset.path }, "limit": MAX_IN_A_ROW });
    let answer = api.call("", Some(json!({ "query": ASSET_QUERY, "variables": variables }))).await?;
    let events = |kind: &str| answer["data"]["assetOrError"][kind].as_array().into_iter().flatten();
    let runs =
        events("assetMaterializations").chain(events("assetObservations")).map(|event| &event["runOrError"]);
    let times = runs.filter(|run| run["status"] == "SUCCESS").filter_map(|run| run["creationTime"].as_f64());
    Ok(times.fold(0.0, f64::max))
}

/// Returns at least `wanted` runs that count, if it finds that many, and whether there may be older ones.
async fn newest_runs(
    api: &EngineClient,
    filter: &Value,
    wanted: usize,
) -> Result<(Vec<Run>, bool), ListError> {
    let mut found = Vec::new();
    let mut cursor = None;
    for _ in 0..MAX_RUN_PAGES {
        let variables = json!({ "filter": filter, "cursor": cursor, "limit": RUNS_PER_PAGE });
        let answer = api.call("", Some(json!({ "query": RUNS_QUERY, "variables": variables }))).await?;
        let page: Vec<Run> = deserialize_field(&answer, "/data/runsOrError/results")?;
        cursor = page.get(RUNS_PER_PAGE - 1).map(|last| last.id.clone());
        found.extend(page.into_iter().filter(Run::counts));
        if cursor.is_none() || found.len() >= wanted {
            break;
        }
    }
    Ok((found, cursor.is_some()))
}

#[cfg(test)]
mod tests;
