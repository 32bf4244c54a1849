//! Reads Dagster's runs, and joins each retry to the run that it repeats.
//!
//! Invariant: a run has the ID, the trigger and the due time of its first attempt, and the state of its last.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{DagsterReader, ERROR_FIELDS, Names, PythonError, Tag};
use crate::{
    RequestError,
    facts::{Cause, bounded_text},
    http::MAX_PAGES,
    reader::{
        Changes, Definition, DueTimes, History, Known,
        history::{RunPages, Selection, read_history},
        time::{from_seconds, to_seconds},
    },
};
use quorate_pipelines::{Run, RunState, Runs, Trigger};
use quorate_types::UnixMillis;

const PAGE_SIZE: usize = 100;
/// How many pages of a run's log are searched for its failure. Each is a request that delays the verdict.
const MAX_LOG_PAGES: usize = 10;
/// How many further pages of a job's successes are searched for a repair. Dagster cannot select manual runs.
const MAX_REPAIR_PAGES: usize = 10;
const RUN_FIELDS: &str =
    "runId rootRunId jobName status creationTime startTime endTime updateTime tags { key value }
    origin: repositoryOrigin { repository: repositoryName location: repositoryLocationName }";
const OPEN_STATUSES: [&str; 6] = ["QUEUED", "NOT_STARTED", "MANAGED", "STARTING", "STARTED", "CANCELING"];
const SCHEDULE_TAG: &str = "dagster/schedule_name";
const SENSOR_TAG: &str = "dagster/sensor_name";
/// The job of all assets. Its manual runs say nothing about the assets of one schedule.
const ALL_ASSETS_JOB: &str = "__ASSET_JOB";

/// One attempt at a run.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Attempt {
    pub(super) run_id: String,
    root_run_id: Option<String>,
    job_name: String,
    status: String,
    creation_time: f64,
    start_time: Option<f64>,
    end_time: Option<f64>,
    update_time: Option<f64>,
    tags: Vec<Tag>,
    origin: Option<Origin>,
}

#[derive(Clone, Debug, Deserialize)]
struct Origin {
    repository: String,
    location: String,
}

#[derive(Deserialize)]
struct RunsData {
    runs: Results,
}

#[derive(Deserialize)]
struct Results {
    results: Vec<Attempt>,
}

/// The runs that one schedule or sensor has started in one job.
struct TriggeredRuns<'a> {
    reader: &'a DagsterReader,
    names: Names<'a>,
    /// The time of the tick that started each run, by the run's ID.
    tick_times: BTreeMap<String, UnixMillis>,
}

impl DagsterReader {
    /// Returns one page of the attempts that match a `RunsFilter`, newest first.
    pub(super) async fn list_attempts(
        &self,
        filter: &Value,
        cursor: Option<&str>,
    ) -> Result<Vec<Attempt>, RequestError> {
        let query = format!(
            "query ($filter: RunsFilter, $cursor: String) {{
               runs: runsOrError(filter: $filter, cursor: $cursor, limit: {PAGE_SIZE}) {{
                 ... on PythonError {{ message }} ... on Runs {{ results {{ {RUN_FIELDS} }} }} }} }}"
        );
        Ok(self.query::<RunsData>(&query, json!({ "filter": filter, "cursor": cursor })).await?.runs.results)
    }

    /// Returns the attempts with these IDs.
    pub(super) async fn find_attempts(&self, ids: &[&String]) -> Result<Vec<Attempt>, RequestError> {
        let mut found = Vec::new();
        for group in ids.chunks(PAGE_SIZE) {
            found.extend(self.list_attempts(&json!({ "runIds": group }), None).await?);
        }
        Ok(found)
    }

    /// Reads the runs that a pipeline's schedule or sensor has started, and the newest manual runs of its
    /// job.
    pub(super) async fn read_runs(
        &self,
        pipeline: &Definition,
        since: Option<UnixMillis>,
    ) -> Result<History, RequestError> {
        // Missed runs would go unnoticed if an active schedule cannot be evaluated.
        if let DueTimes::SinceLastRun { timetables, .. } = &pipeline.due_times
            && timetables.is_empty()
            && !pipeline.is_paused
        {
            return Err(RequestError::UnknownSchedule(pipeline.schedule.clone().unwrap_or_default()));
        }
        let names = Names::of(pipeline);
        let mut pages = TriggeredRuns { reader: self, names, tick_times: BTreeMap::new() };
        let known_runs = None;
        let (history, mut attempts) = read_history(&pages, pipeline, known_runs, since).await?;
        // A manual run can repair the pipeline, except in the job of all assets, where it may have other
        // assets.
        if names.job != ALL_ASSETS_JOB {
            attempts.extend(self.read_manual_attempts(pipeline, &history.runs).await?);
        }
        let first_attempts = self.read_missing_first_attempts(&attempts).await?;
        attempts.extend(first_attempts);
        // A scheduled run was due at its tick, not at its creation.
        if names.is_schedule {
            pages.read_tick_times(attempts.len()).await?;
        }
        Ok(History { runs: pages.to_runs(&attempts), ..history })
    }

    /// Reads the manual attempts on the first page of the attempts of a pipeline's job.
    ///
    /// If the pipeline is failing, also reads the manual successes since the newest automatic success in
    /// `runs`. Such a success may have repaired the pipeline, and the job's other runs can push it off the
    /// first page.
    async fn read_manual_attempts(
        &self,
        pipeline: &Definition,
        runs: &Runs,
    ) -> Result<Vec<Attempt>, RequestError> {
        let names = Names::of(pipeline);
        let mut filter = json!({ "pipelineName": names.job, "tags": [repository_tag(names)] });
        let mut attempts = self.list_attempts(&filter, None).await?;
        let mut since_last_success = runs.automatic().rev().take_while(|run| run.succeeded_at().is_none());
        let has_failed_run = since_last_success.any(|run| run.state != RunState::Open);
        if pipeline.has_failing_trigger() || has_failed_run {
            let last_success = runs.automatic_successes().next_back().map_or_default(|run| run.due);
            filter["statuses"] = json!(["SUCCESS"]);
            for pages_read in 1..=MAX_REPAIR_PAGES {
                // Only a full page can have a successor.
                let Some(oldest) = attempts.get(pages_read * PAGE_SIZE - 1) else { break };
                if oldest.created() <= last_success {
                    break;
                }
                let page = self.list_attempts(&filter, Some(&oldest.run_id)).await?;
                attempts.extend(page);
            }
        }
        // An attempt is manual if no schedule or sensor started it.
        attempts.retain(|attempt| attempt.trigger_name().is_none());
        Ok(attempts)
    }

    /// Reads the first attempts that the retries among `attempts` refer to, but that are not among them. A retry
    /// takes its trigger and due time from its first attempt.
    async fn read_missing_first_attempts(&self, attempts: &[Attempt]) -> Result<Vec<Attempt>, RequestError> {
        let read_ids = BTreeSet::from_iter(attempts.iter().map(|attempt| &attempt.run_id));
        let first_attempt_ids =
            BTreeSet::from_iter(attempts.iter().filter_map(|attempt| attempt.root_run_id.as_ref()));
        let unread_ids = Vec::from_iter(first_attempt_ids.difference(&read_ids).copied());
        self.find_attempts(&unread_ids).await
    }

    /// Returns the known runs that have ended since `since`. A pipeline with a new run or a retry is returned
    /// as `stale` instead, so that the caller reads its history again. A run's ID is that of its first
    /// attempt (`root`).
    pub(super) async fn list_changed_runs(
        &self,
        known: &[Known<'_>],
        since: UnixMillis,
    ) -> Result<Changes, RequestError> {
        let mut by_job: BTreeMap<[&str; 3], Vec<&Known<'_>>> = BTreeMap::new();
        for known in known {
            let names = Names::of(known.pipeline);
            by_job.entry([names.location, names.repository, names.job]).or_default().push(known);
        }
        let attempts = self.list_all_attempts(&json!({ "updatedAfter": to_seconds(since) })).await?;
        let mut changes = Changes::default();
        let mut seen_runs = BTreeSet::new();
        // The list is newest first, so this takes only each run's latest attempt.
        for attempt in attempts.iter().filter(|attempt| seen_runs.insert(attempt.root())) {
            let Some(Origin { location, repository }) = &attempt.origin else { continue };
            let job = [&**location, repository, &attempt.job_name];
            for known in by_job.get(&job).into_iter().flatten() {
                record_change(&mut changes, known, attempt);
            }
        }
        Ok(changes)
    }

    async fn list_all_attempts(&self, filter: &Value) -> Result<Vec<Attempt>, RequestError> {
        let mut all: Vec<Attempt> = Vec::new();
        for _ in 0..MAX_PAGES {
            let page = self.list_attempts(filter, all.last().map(|attempt| attempt.run_id.as_str())).await?;
            let is_last = page.len() < PAGE_SIZE;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }

    /// Returns the first failure in the log of a run's latest attempt, or else that attempt's status.
    pub(super) async fn explain_run(&self, id: &str) -> Result<Option<Cause>, RequestError> {
        let filter = json!({ "tags": [{ "key": "dagster/root_run_id", "value": id }] });
        let retries = self.list_attempts(&filter, None).await?;
        let latest_attempt = retries.first().map_or(id, |attempt| &attempt.run_id);
        let mut run = self.read_log_page(latest_attempt, None).await?;
        for _ in 1..MAX_LOG_PAGES {
            if !run.log.has_more || run.log.events.iter().any(Event::is_failure) {
                break;
            }
            run = self.read_log_page(latest_attempt, Some(&run.log.cursor)).await?;
        }
        // Later failures often follow from the first.
        let failure = run.log.events.into_iter().find(Event::is_failure);
        let status = format!("the run has the status {}", bounded_text(&run.status));
        let Some(Event { step, message, error }) = failure else {
            return Ok(Some(Cause::Reported { summary: status, error: None }));
        };
        let summary = step.map_or(status, |step| format!("step {} failed", bounded_text(&step)));
        let error = error.as_ref().map(PythonError::root_cause).or(message.as_deref().map(bounded_text));
        Ok(Some(Cause::Reported { summary, error }))
    }

    /// Translates one page of attempts, and then applies it as a list of changes. It is for the fuzz target.
    pub(in crate::reader) fn translate_runs(&self, json: &Value, pipeline: &Definition) -> Runs {
        let attempts = RunsData::deserialize(json).map_or_default(|data| data.runs.results);
        let pages = TriggeredRuns { reader: self, names: Names::of(pipeline), tick_times: BTreeMap::new() };
        let runs = pages.to_runs(&attempts);
        for attempt in &attempts {
            record_change(&mut Changes::default(), &Known { pipeline, runs: &runs }, attempt);
        }
        runs
    }

    /// Returns an attempt's status, and the next 1,000 events of its log after `cursor`.
    async fn read_log_page(&self, id: &str, cursor: Option<&str>) -> Result<ExplainedRun, RequestError> {
        let query = format!(
            "query ($id: ID!, $cursor: String) {{ run: runOrError(runId: $id) {{ ... on Run {{ status
               log: eventConnection(afterCursor: $cursor, limit: 1000) {{ cursor hasMore events {{
                 ... on ExecutionStepFailureEvent {{ step: stepKey error {{ {ERROR_FIELDS} }} }}
                 ... on RunFailureEvent {{ message error {{ {ERROR_FIELDS} }} }} }} }} }} }} }}"
        );
        Ok(self.query::<ExplainedData>(&query, json!({ "id": id, "cursor": cursor })).await?.run)
    }
}

/// Compares a run's latest attempt with the known runs of one pipeline of its job, and adds any difference to
/// `changes`.
fn record_change(changes: &mut Changes, known: &Known<'_>, attempt: &Attempt) {
    let Known { pipeline, runs } = known;
    let names = Names::of(pipeline);
    // A manual run belongs to every pipeline of its job, except in the job of all assets.
    let is_own = attempt.trigger_name().map_or(names.job != ALL_ASSETS_JOB, |name| name == names.trigger);
    let is_first_attempt = attempt.root_run_id.is_none();
    match runs.iter().find(|run| run.id == attempt.root()) {
        // The run's state has not changed.
        Some(run) if run.state == attempt.state() => {}
        // The run has ended without a retry.
        Some(run) if is_first_attempt && run.state == RunState::Open => {
            let changed = Run { state: attempt.state(), ..run.clone() };
            changes.runs.entry(pipeline.id.clone()).or_default().push(changed);
        }
        // The run is new, but belongs to another schedule or sensor of this job.
        None if !is_own => {}
        // The run is new or was retried, so the pipeline's history must be read again.
        Some(_) | None => changes.stale.push(pipeline.id.clone()),
    }
}

#[derive(Deserialize)]
pub(in crate::reader) struct ExplainedData {
    run: ExplainedRun,
}

#[derive(Deserialize)]
struct ExplainedRun {
    status: String,
    log: EventLog,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventLog {
    events: Vec<Event>,
    cursor: String,
    has_more: bool,
}

/// An event that is not a failure has none of these fields.
#[derive(Deserialize)]
struct Event {
    step: Option<String>,
    message: Option<String>,
    error: Option<PythonError>,
}

impl Event {
    const fn is_failure(&self) -> bool {
        self.step.is_some() || self.message.is_some()
    }
}

fn repository_tag(names: Names<'_>) -> Value {
    json!({ "key": ".dagster/repository", "value": format!("{}@{}", names.repository, names.location) })
}

impl TriggeredRuns<'_> {
    /// Reads the newest ticks, at least `limit` if there are so many, and records which runs each has
    /// started.
    async fn read_tick_times(&mut self, limit: usize) -> Result<(), RequestError> {
        #[derive(Deserialize)]
        struct Data {
            state: State,
        }
        #[derive(Deserialize)]
        struct State {
            #[serde(default)]
            ticks: Vec<Tick>,
        }
        #[derive(Deserialize)]
        struct Tick {
            timestamp: f64,
            runs: Vec<String>,
        }

        let query = "query ($selector: InstigationSelector!, $limit: Int) {
            state: instigationStateOrError(instigationSelector: $selector) { ... on InstigationState {
              ticks(limit: $limit, statuses: [SUCCESS, STARTED, FAILURE]) { timestamp runs: runIds } } } }";
        let variables = json!({ "selector": self.names.selector(), "limit": limit.max(PAGE_SIZE) });
        for Tick { timestamp, runs } in self.reader.query::<Data>(query, variables).await?.state.ticks {
            self.tick_times.extend(runs.into_iter().map(|run| (run, from_seconds(timestamp))));
        }
        Ok(())
    }

    /// Joins the attempts at one run, oldest first. It returns `None` if another schedule or sensor started the run.
    fn join(&self, attempts: &[&Attempt]) -> Option<Run> {
        let first = attempts.first()?;
        let trigger = match first.trigger_name() {
            None => Trigger::Manual,
            Some(name) if name != self.names.trigger => return None,
            Some(_) if self.names.is_schedule => Trigger::Schedule,
            Some(_) => Trigger::Event,
        };
        let due = self.tick_times.get(first.root()).copied().unwrap_or(first.created());
        // A person's retry queues the run again, and an automatic retry does not. Only automatic retries have
        // this tag.
        let requested = attempts.iter().rfind(|attempt| attempt.tag("dagster/retry_number").is_none());
        let queued = requested.unwrap_or(first).created();
        Some(Run { id: first.root().to_owned(), trigger, due, queued, state: attempts.last()?.state() })
    }
}

impl RunPages for TriggeredRuns<'_> {
    type Record = Attempt;

    async fn read_page(
        &self,
        selection: Selection,
        cursor: Option<String>,
    ) -> Result<(Vec<Attempt>, Option<String>), RequestError> {
        let key = if self.names.is_schedule { SCHEDULE_TAG } else { SENSOR_TAG };
        let tags = json!([{ "key": key, "value": self.names.trigger }, repository_tag(self.names)]);
        let mut filter = json!({ "pipelineName": self.names.job, "tags": tags });
        match selection {
            Selection::All => {}
            Selection::Successes => filter["statuses"] = json!(["SUCCESS"]),
            Selection::Open => filter["statuses"] = json!(OPEN_STATUSES),
        }
        let page = self.reader.list_attempts(&filter, cursor.as_deref()).await?;
        // Only a full page can have a successor.
        let next = page.get(PAGE_SIZE - 1).map(|last| last.run_id.clone());
        Ok((page, next))
    }

    fn to_runs(&self, attempts: &[Attempt]) -> Runs {
        let mut oldest_first = Vec::from_iter(attempts);
        oldest_first.sort_by(|one, other| one.creation_time.total_cmp(&other.creation_time));
        let mut by_root: BTreeMap<&str, Vec<&Attempt>> = BTreeMap::new();
        for attempt in oldest_first {
            by_root.entry(attempt.root()).or_default().push(attempt);
        }
        by_root.values().filter_map(|attempts| self.join(attempts)).collect()
    }
}

impl Attempt {
    /// Returns the ID of the first attempt, which a run shares with all its retries.
    fn root(&self) -> &str {
        self.root_run_id.as_ref().unwrap_or(&self.run_id)
    }

    fn tag(&self, key: &str) -> Option<&str> {
        self.tags.iter().find(|tag| tag.key == key).map(|tag| tag.value.as_str())
    }

    /// Returns the name of the schedule or sensor that started the run.
    fn trigger_name(&self) -> Option<&str> {
        self.tag(SCHEDULE_TAG).or(self.tag(SENSOR_TAG))
    }

    fn created(&self) -> UnixMillis {
        from_seconds(self.creation_time)
    }

    /// Returns when this attempt ended, even if another will follow.
    pub(super) fn ended(&self) -> Option<UnixMillis> {
        let time = self.end_time.or(self.update_time).unwrap_or(self.creation_time);
        (!OPEN_STATUSES.contains(&self.status.as_str())).then(|| from_seconds(time))
    }

    fn state(&self) -> RunState {
        match self.ended() {
            Some(ended) if self.status == "SUCCESS" => RunState::Succeeded { ended },
            // If a run is cancelled before it starts, Dagster sets its start time to its end time.
            Some(_) if self.status == "CANCELED" && self.start_time >= self.end_time => RunState::Missed,
            Some(ended) if self.tag("dagster/will_retry") != Some("true") => RunState::Failed { ended },
            Some(_) | None => RunState::Open,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::{Json, Router};

    use super::{Cause, DagsterReader, Definition, PAGE_SIZE, SENSOR_TAG, Value, json};
    use crate::{
        connection::{Connection, Login, StoredCredentials, Transport},
        testing::{LIMITS, serve},
    };

    async fn connect(dagster: Router) -> DagsterReader {
        let transport = Transport::new(serve(dagster).await, LIMITS);
        let credentials = Arc::new(StoredCredentials::new(Login::Anonymous, None));
        DagsterReader::new(Connection::new(transport, credentials))
    }

    #[tokio::test]
    async fn a_repair_is_found_behind_the_runs_of_another_sensor() {
        let dagster = Router::new().fallback(async |Json(request): Json<Value>| {
            let attempt = |id: &str, status: &str, time: u64, sensor: Option<&str>| {
                let tags = Vec::from_iter(sensor.map(|name| json!({ "key": SENSOR_TAG, "value": name })));
                json!({ "runId": id, "jobName": "job", "status": status, "creationTime": time, "tags": tags })
            };
            let variables = &request["variables"];
            let results = if variables["filter"]["tags"][0]["key"] == SENSOR_TAG {
                vec![attempt("failure", "FAILURE", 1, Some("own"))]
            } else if variables["cursor"].is_null() {
                vec![attempt("other", "SUCCESS", 3, Some("other")); PAGE_SIZE]
            } else {
                vec![attempt("repair", "SUCCESS", 2, None)]
            };
            Json(json!({ "data": { "runs": { "results": results } } }))
        });
        let pipeline = Definition { id: "location/repository/job/own".to_owned(), ..Definition::default() };
        let history = connect(dagster).await.read_runs(&pipeline, None).await.expect("the server responds");
        assert_eq!(Vec::from_iter(history.runs.iter().map(|run| run.id.as_str())), ["failure", "repair"]);
    }

    #[tokio::test]
    async fn a_failure_is_found_after_the_first_page_of_the_log() {
        let dagster = Router::new().fallback(async |Json(request): Json<Value>| {
            let is_second_page = request["variables"]["cursor"] == "second";
            let event = if is_second_page { json!({ "step": "load" }) } else { json!({}) };
            let log = json!({ "events": [event], "cursor": "second", "hasMore": !is_second_page });
            Json(json!({ "data": { "runs": { "results": [] }, "run": { "status": "FAILURE", "log": log } } }))
        });
        let reader = connect(dagster).await;
        let cause = reader.explain_run("run").await.expect("the server responds");
        assert_eq!(cause, Some(Cause::Reported { summary: "step load failed".to_owned(), error: None }));
    }
}
