//! Counts the failed runs of each Dagster job and asset since its last success.

mod run;

use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    MetricsPoller, RUNS_PER_PAGE,
    dagster::seconds,
    failing_jobs::{FAILURE_AGE, JobState, MAX_IN_A_ROW},
    gauge, items, sparse,
};
use crate::discovery::{EngineClient, ListError, deserialize_field, deserialize_list};
use quorate_documents::policy::Selector;
use quorate_types::{Millis, UnixMillis};
pub(super) use run::DagsterJob;
use run::{MAX_LABEL_CHARS, Run, Subject};

const METRIC: &str = "dagster.failures_in_a_row";
const RUNS_QUERY: &str = "query ($filter: RunsFilter!, $cursor: String, $limit: Int!) {
  runsOrError(filter: $filter, cursor: $cursor, limit: $limit) { ... on Runs { results {
    id jobName creationTime solidSelection assetSelection { path } assetCheckSelection { name assetKey { path } } tags { key value }
  } } }
}";
const ASSET_QUERY: &str = "query ($asset: AssetKeyInput!, $partitions: [String!], $limit: Int!) {
  assetOrError(assetKey: $asset) { ... on Asset {
    assetMaterializations(partitions: $partitions, limit: $limit) { partition runOrError { ... on Run { id status creationTime jobName tags { key value } } } }
  } }
}";
const WRITTEN_QUERY: &str = "query ($run: ID!) {
  runOrError(runId: $run) { ... on Run { executionPlan { assetKeys { path } } assetSelection { path } assetMaterializations { assetKey { path } } } }
}";
/// The pages in which one search looks for runs.
const MAX_RUN_PAGES: usize = 10;
/// The number of a job's unwritten assets up to which a repair is detected. Each costs a request.
const MAX_REPAIRED_ASSETS: usize = 50;
/// The number of repaired failures after which a count ends. Each costs requests.
const MAX_REPAIRED_RUNS: usize = 100;
/// How long failures are counted again after a backfill's success, so that every job gets its turn.
const RECOUNT_TIME: Millis = Millis::from_secs(900);
/// A creation time that is earlier than that of any run.
const BEFORE_ALL_RUNS: f64 = 0.0;
const AUTOMATION_TAGS: [&str; 3] =
    ["dagster/schedule_name", "dagster/sensor_name", "dagster/auto_materialize"];

impl MetricsPoller {
    /// Updates the counts of failures in a row, and returns the labels and the count of each failing job or
    /// asset, highest first.
    pub(super) async fn dagster_failures(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
    ) -> Result<Vec<(Value, u64)>, ListError> {
        let mut history = History { api, responses: BTreeMap::new() };
        let recent = json!({ "statuses": ["FAILURE"], "updatedAfter": seconds(now.minus(FAILURE_AGE)) });
        let mut runs_examined = 0;
        let counts_as_failure = |run: &Run| {
            runs_examined += 1;
            !run.failure_keys().is_empty()
        };
        let failed = history.newest_runs(&recent, RUNS_PER_PAGE, MAX_RUN_PAGES, counts_as_failure).await?;
        // The search stops after a page's worth of failures or at its page limit, so older ones may be
        // missing.
        let is_truncated = failed.len() >= RUNS_PER_PAGE || runs_examined >= RUNS_PER_PAGE * MAX_RUN_PAGES;

        // One run can count for several jobs, assets and partitions.
        let mut failures = Vec::new();
        for run in &failed {
            failures.extend(run.failure_keys().into_iter().map(|job| (job, run.creation_time)));
        }
        for (job, state) in self.dagster_jobs.update_and_select(failures, is_truncated, now) {
            let in_a_row = history.count_failures(&job, &state, now).await?;
            self.dagster_jobs.record(&job, in_a_row, now);
        }
        Ok(self.dagster_jobs.counts().into_iter().map(|(job, count)| (job.labels(), count)).collect())
    }

    /// Returns the gauges of failures in a row. `counts` has the labels and count of each failing job. A
    /// series that one of the policies' `selectors` names is sent as zero if its jobs are known to be
    /// healthy.
    pub(super) fn failure_samples(&self, counts: &[(Value, u64)], selectors: &[Selector]) -> Vec<Value> {
        let mut selected = sparse::selected_labels(selectors, METRIC, &["job", "asset", "partition"]);
        // Longer labels are shortened, so such a selector would never match a failure.
        let is_short =
            |label: &Value| label.as_str().is_none_or(|text| text.chars().count() <= MAX_LABEL_CHARS);
        selected.retain(|labels| is_short(&labels["asset"]) && is_short(&labels["partition"]));
        let jobs = &self.dagster_jobs;
        let recovery_by_labels =
            Vec::from_iter(jobs.known().map(|job| (job.labels(), jobs.has_recovered(job))));
        let is_healthy = |wanted: &Value| {
            // A job that is missing from a truncated list may have failed before the oldest run in it.
            if jobs.is_truncated() && !recovery_by_labels.iter().any(|(labels, _)| labels == wanted) {
                return false;
            }
            let mut matching =
                recovery_by_labels.iter().filter(|(labels, _)| sparse::has_labels(labels, wanted));
            matching.all(|(_, has_recovered)| *has_recovered)
        };
        // A series without labels keeps the metric present while nothing fails.
        let mut samples = vec![gauge(METRIC, 0, &json!({}))];
        samples.extend(sparse::samples(METRIC, counts, &selected, is_healthy));
        samples
    }
}

/// Dagster's runs, as one poll sees them. The assets of one run share most of their requests.
struct History<'a> {
    api: &'a EngineClient,
    responses: BTreeMap<String, Value>,
}

impl History<'_> {
    /// Counts a job's failures since its last success or repair, up to [`MAX_IN_A_ROW`]. A repair is a later
    /// run that wrote the assets that a failed one left out. All times are the creation times of runs, in
    /// seconds.
    async fn count_failures(
        &mut self,
        job: &DagsterJob,
        state: &JobState<f64>,
        now: UnixMillis,
    ) -> Result<usize, ListError> {
        // Only a new failure, or a backfill that repairs some partitions, needs a recount. Otherwise the
        // count stays, or drops to zero.
        let needs_recount = state.has_unread_failure || self.has_recent_backfill_success(now).await?;
        if !needs_recount {
            // Dagster cannot filter runs by asset, and this happens at every poll, so an asset gets one page.
            let pages = if matches!(job.subject, Subject::Asset(_)) { 1 } else { MAX_RUN_PAGES };
            let repair = self.last_repair(job, state, state.newest_failed_run).await?;
            let last_success_or_repair = self.last_success(job, repair, pages).await?;
            let has_recovered = last_success_or_repair > state.newest_failed_run;
            return Ok(if has_recovered { 0 } else { state.failures });
        }
        let repair = self.last_repair(job, state, BEFORE_ALL_RUNS).await?;
        let last_success_or_repair = self.last_success(job, repair, MAX_RUN_PAGES).await?;
        if last_success_or_repair >= state.newest_failed_run {
            return Ok(0);
        }
        self.count_failures_since(job, last_success_or_repair).await
    }

    /// Counts the failures of `job` after the time `success` that have not been repaired, up to
    /// [`MAX_IN_A_ROW`].
    async fn count_failures_since(&mut self, job: &DagsterJob, success: f64) -> Result<usize, ListError> {
        let mut counted_occasions = BTreeSet::new();
        let mut failures = 0;
        let mut repaired = 0;
        for run in self.failures_since(job, success).await? {
            if failures == MAX_IN_A_ROW || repaired == MAX_REPAIRED_RUNS {
                break;
            }
            // A run's occasions are its launch and its date. Runs that share one count once, because one
            // outage fails them all.
            let occasions = run.occasions(job);
            if !occasions.is_disjoint(&counted_occasions) {
                continue;
            }
            // Runs come newest first. A manual repair excuses this run and all older ones, whereas a repaired
            // partition excuses only its own run.
            if self.is_repaired_manually(job, &run).await? {
                break;
            }
            if self.is_partition_repaired(job, &run).await? {
                repaired += 1;
            } else {
                failures += 1;
                counted_occasions.extend(occasions);
            }
        }
        Ok(failures)
    }

    async fn has_recent_backfill_success(&mut self, now: UnixMillis) -> Result<bool, ListError> {
        let recent = json!({ "statuses": ["SUCCESS"], "updatedAfter": seconds(now.minus(RECOUNT_TIME)) });
        Ok(!self.newest_runs(&recent, 1, 1, Run::is_backfill).await?.is_empty())
    }

    /// Returns the newest failed runs of `job` after `since`. It stops reading once it has enough that count
    /// separately, but also returns those that share a launch or a date with another.
    async fn failures_since(&mut self, job: &DagsterJob, since: f64) -> Result<Vec<Run>, ListError> {
        let mut failed = Vec::new();
        let mut seen_occasions = BTreeSet::new();
        // Collects every failure of the job, and returns whether it counts separately from those before it.
        let collect_and_check_if_new = |run: &Run| {
            if run.creation_time > since && run.failure_keys().contains(job) {
                failed.push(run.clone());
                // An occasion is a launch or a date. `insert` returns false for one that was seen before.
                run.occasions(job).into_iter().all(|occasion| seen_occasions.insert(occasion))
            } else {
                false
            }
        };
        self.newest_runs(
            &job.filter("FAILURE", since),
            MAX_IN_A_ROW,
            MAX_RUN_PAGES,
            collect_and_check_if_new,
        )
        .await?;
        Ok(failed)
    }

    /// Returns whether a person's runs have since written the assets that `failed` left out. Automatic runs
    /// do not count, or another job's regular writes would hide this one's failures.
    async fn is_repaired_manually(&mut self, job: &DagsterJob, failed: &Run) -> Result<bool, ListError> {
        let Subject::Job { name, .. } = &job.subject else { return Ok(false) };
        Ok(self.repair_time(job, failed, |writer| is_manual_repair(writer, name)).await?.is_some())
    }

    /// Returns whether the partition of the run `failed` has since been written, repaired or run
    /// successfully.
    async fn is_partition_repaired(&mut self, job: &DagsterJob, failed: &Run) -> Result<bool, ListError> {
        // This count is for a single partition already, so its successes have been taken into account.
        if job.partition().is_some() {
            return Ok(false);
        }
        let Some(name) = failed.partition() else { return Ok(false) };
        let of_partition = job.with_partition(name);
        // The run may have written this asset itself, and failed for another.
        if let Subject::Asset(path) = &of_partition.subject
            && self.last_write(&of_partition, path).await? >= failed.creation_time
        {
            return Ok(true);
        }
        if self.is_repaired_manually(&of_partition, failed).await? {
            return Ok(true);
        }
        let max_pages = 1;
        let last_success = self.last_success(&of_partition, failed.creation_time, max_pages).await?;
        Ok(last_success > failed.creation_time)
    }

    /// Returns the creation time of the last run that was a success for `job`, or `since` if it finds no later one.
    async fn last_success(&mut self, job: &DagsterJob, since: f64, pages: usize) -> Result<f64, ListError> {
        let search_from = match &job.subject {
            Subject::Job { .. } | Subject::Check { .. } => since,
            // The last write of an asset is a success, so only later runs need to be searched.
            Subject::Asset(path) => self.last_write(job, path).await?.max(since),
        };
        // A run can succeed without writing its asset, so the runs are read for an asset too.
        let filter = job.filter("SUCCESS", search_from);
        let runs_wanted = 1;
        let succeeded = self.newest_runs(&filter, runs_wanted, pages, |run| run.resets(job)).await?;
        Ok(succeeded.first().map_or(search_from, |run| run.creation_time.max(search_from)))
    }

    /// Returns the creation time of the last run that really wrote the asset at `path`, or
    /// [`BEFORE_ALL_RUNS`].
    async fn last_write(&mut self, job: &DagsterJob, path: &[String]) -> Result<f64, ListError> {
        let events = self.writes(job, path, job.partition()).await?;
        for run in events.iter().map(|event| &event["runOrError"]) {
            let is_good_write = match run["status"].as_str() {
                Some("SUCCESS") => true,
                // A failed run that left another asset unwritten failed because of that one, so this write is
                // good. If it wrote all its assets, a check has failed, so the write does not count.
                Some("FAILURE") => !self.unwritten_assets(&run["id"]).await?.is_empty(),
                Some(_) | None => false,
            };
            if is_good_write {
                return deserialize_field(run, "/creationTime");
            }
        }
        Ok(BEFORE_ALL_RUNS)
    }

    /// Returns when later successful runs wrote the assets that the job's newest failure left out, or `since`
    /// if they have not. Only a job is repaired in this way, not an asset or a check.
    async fn last_repair(
        &mut self,
        job: &DagsterJob,
        state: &JobState<f64>,
        since: f64,
    ) -> Result<f64, ListError> {
        if !matches!(job.subject, Subject::Job { .. }) {
            return Ok(since);
        }
        // Start a second early, so that the newest failed run itself is included.
        let filter = job.filter("FAILURE", state.newest_failed_run - 1.0);
        let runs_wanted = 1;
        let failed = self
            .newest_runs(&filter, runs_wanted, MAX_RUN_PAGES, |run| run.failure_keys().contains(job))
            .await?;
        let Some(failed) = failed.first() else { return Ok(since) };
        let any_run_counts = |_: &Value| true;
        Ok(self.repair_time(job, failed, any_run_counts).await?.unwrap_or(since))
    }

    /// Checks whether later successful runs that `keep` accepts have written every asset that `failed` left
    /// out. If so, returns the creation time of the oldest of those runs.
    ///
    /// For example, a run failed before it wrote the assets A and B. A run from 10:00 then wrote A, and one
    /// from 11:00 wrote B. The result is 10:00. If B had not been written, it would be `None`.
    async fn repair_time(
        &mut self,
        job: &DagsterJob,
        failed: &Run,
        mut keep: impl FnMut(&Value) -> bool,
    ) -> Result<Option<f64>, ListError> {
        let missing = self.unwritten_assets(&json!(failed.id)).await?;
        // Each asset costs a request, so a repair of very many is not detected.
        if missing.is_empty() || missing.len() > MAX_REPAIRED_ASSETS {
            return Ok(None);
        }
        let mut oldest_repair = f64::INFINITY;
        for asset in missing {
            let path: Vec<String> = deserialize_field(&asset, "/path")?;
            let events = self.writes(job, &path, failed.partition()).await?;
            let success = events
                .iter()
                .map(|event| &event["runOrError"])
                .find(|run| run["status"] == "SUCCESS" && keep(run));
            let written_at = success.and_then(|run| run["creationTime"].as_f64()).unwrap_or(BEFORE_ALL_RUNS);
            oldest_repair = oldest_repair.min(written_at);
            // This asset has not been written since the failure.
            if oldest_repair <= failed.creation_time {
                return Ok(None);
            }
        }
        Ok(Some(oldest_repair))
    }

    /// Returns the newest materializations of the asset at `path` that count for `job`, in `partition` if
    /// given.
    async fn writes(
        &mut self,
        job: &DagsterJob,
        path: &[String],
        partition: Option<&str>,
    ) -> Result<Vec<Value>, ListError> {
        let mut events = self.materializations(path, partition).await?;
        if events.is_empty() && partition.is_some() {
            // A partitioned run can also write an unpartitioned asset, whose events name no partition.
            events = self.materializations(path, None).await?;
            events.retain(|event| event["partition"].is_null());
        }
        // If `job` is not a single partition, keep a partition's write only if its run represents the whole
        // job. A backfill does not, nor does a run for another value of the job's dimension (such as another
        // region).
        if job.partition().is_none() {
            events.retain(|event| {
                event["partition"].is_null()
                    || Run::deserialize(&event["runOrError"]).is_ok_and(|run| run.covers(job))
            });
        }
        Ok(events)
    }

    /// Returns the newest events in which a run wrote the asset at `path`, in `partition` if given.
    async fn materializations(
        &mut self,
        path: &[String],
        partition: Option<&str>,
    ) -> Result<Vec<Value>, ListError> {
        let partitions = partition.map(|name| [name]);
        let variables = json!({ "asset": { "path": path }, "partitions": partitions, "limit": MAX_IN_A_ROW });
        let asset = &self.query(ASSET_QUERY, variables).await?["assetOrError"];
        Ok(asset["assetMaterializations"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the assets that a run was to materialize and did not. There are none if only a check failed.
    async fn unwritten_assets(&mut self, run: &Value) -> Result<Vec<Value>, ListError> {
        let run = &self.query(WRITTEN_QUERY, json!({ "run": run })).await?["runOrError"];
        // A run without a selection has all assets of its execution plan.
        let planned = if run["assetSelection"].is_null() {
            &run["executionPlan"]["assetKeys"]
        } else {
            &run["assetSelection"]
        };
        let mut missing = Vec::from_iter(items(planned).cloned());
        missing.retain(|asset| items(&run["assetMaterializations"]).all(|event| event["assetKey"] != *asset));
        Ok(missing)
    }

    /// Returns the newest runs that `keep` accepts. It reads up to `pages` pages, until it has `wanted` runs.
    async fn newest_runs(
        &mut self,
        filter: &Value,
        wanted: usize,
        pages: usize,
        mut keep: impl FnMut(&Run) -> bool,
    ) -> Result<Vec<Run>, ListError> {
        let mut found = Vec::new();
        let mut cursor = None;
        for _ in 0..pages {
            let variables = json!({ "filter": filter, "cursor": cursor, "limit": RUNS_PER_PAGE });
            let page: Vec<Run> =
                deserialize_list(self.query(RUNS_QUERY, variables).await?, "/runsOrError/results")?;
            // Only a full page can have a successor.
            cursor = page.get(RUNS_PER_PAGE - 1).map(|last| last.id.clone());
            found.extend(page.into_iter().filter(&mut keep));
            if cursor.is_none() || found.len() >= wanted {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the data of a GraphQL query, from this poll's cache if it was sent before.
    async fn query(&mut self, query: &str, variables: Value) -> Result<&Value, ListError> {
        // The variables are enough as a key, because each query has its own variable names.
        let key = variables.to_string();
        if !self.responses.contains_key(&key) {
            let mut response =
                self.api.call("", Some(json!({ "query": query, "variables": variables }))).await?;
            self.responses.insert(key.clone(), response.get_mut("data").map_or_default(Value::take));
        }
        Ok(&self.responses[&key])
    }
}

/// Returns whether a run belongs to no other job than `job`, and was not started by automation.
fn is_manual_repair(run: &Value, job: &str) -> bool {
    let is_same_job =
        run["jobName"].as_str().is_some_and(|name| name == job || name.starts_with("__ASSET_JOB"));
    let mut tag_keys = items(&run["tags"]).filter_map(|tag| tag["key"].as_str());
    is_same_job && !tag_keys.any(|key| AUTOMATION_TAGS.contains(&key))
}

#[cfg(test)]
mod tests;
