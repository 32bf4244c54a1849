//! Reads Kubernetes, in which a pipeline is a CronJob.
//!
//! It keeps few Jobs, but always has the time of the last success. Invariant: a due time after that success is owed,
//! whether or not its Job is still there.

use std::{collections::BTreeMap, num::NonZeroU16};

use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use super::{
    Changes, Definition, DueTimes, EngineType, History, Known, Listing, Read, Reader, answer,
    cluster::{Cluster, Condition, Object, describe_schedule, listed_history, split_id, to_timetable},
    definition::{DELETED_SUCCESS, ListedRuns},
    time::Time,
    timetable::{Timetable, last_due_by},
};
use crate::{
    RequestError,
    facts::{Cause, Unscheduled, bounded_text},
};
use quorate_pipelines::{Run, RunState, Runs, Trigger};
use quorate_types::{Millis, UnixMillis, null_as_empty};

/// With a shorter TTL, a Job can be deleted before the controller has recorded its success.
const MIN_RELIABLE_TTL_SECONDS: u64 = 10;
/// The longest that the controller is assumed to be late with a Job, as after a suspension.
const MAX_START_DELAY: Millis = Millis::from_secs(366 * 86_400);
/// How far the API server's clock may be behind the controller's.
const MAX_CLOCK_SKEW: Millis = Millis::from_secs(60);

#[derive(Debug)]
pub(super) struct KubernetesReader(pub(super) Cluster);

pub(super) type CronJob = Object<CronJobSpec, CronJobStatus>;
pub(super) type Job = Object<IgnoredAny, JobStatus>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct CronJobSpec {
    schedule: String,
    time_zone: Option<String>,
    suspend: bool,
    concurrency_policy: String,
    job_template: JobTemplate,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct JobTemplate {
    spec: JobSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct JobSpec {
    ttl_seconds_after_finished: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct CronJobStatus {
    #[serde(deserialize_with = "null_as_empty")]
    active: Vec<IgnoredAny>,
    last_schedule_time: Option<Time>,
    /// A manual Job moves it too.
    last_successful_time: Option<Time>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct JobStatus {
    #[serde(deserialize_with = "null_as_empty")]
    conditions: Vec<Condition>,
    completion_time: Option<Time>,
}

impl Reader for KubernetesReader {
    fn engine(&self) -> EngineType {
        EngineType::Kubernetes
    }

    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        self.0.set_budget(per_minute)
    }

    fn list(&self, _: UnixMillis) -> Read<'_, Listing> {
        Box::pin(async {
            let cron_jobs: Vec<CronJob> = self.0.list("batch/v1", "cronjobs", "").await?;
            Ok(Listing::of(to_definitions(&cron_jobs, &self.list_jobs().await?)))
        })
    }

    fn read_changes<'a>(&'a self, known: &'a [Known<'a>], _: UnixMillis, _: UnixMillis) -> Read<'a, Changes> {
        answer(Changes::of_all(known))
    }

    fn read_history<'a>(
        &'a self,
        cron_job: &'a Definition,
        _: Option<&'a Runs>,
        _: Option<UnixMillis>,
        _: UnixMillis,
    ) -> Read<'a, History> {
        listed_history(cron_job)
    }

    /// Returns the newest warning event. Without one, a due time that has no run gets a general explanation.
    fn find_cause<'a>(&'a self, cron_job: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        Box::pin(async move {
            let summary = "Kubernetes has no Job for that time; it was not created, or was replaced or deleted without a success";
            let no_record =
                run.is_none().then(|| Cause::Reported { summary: summary.to_owned(), error: None });
            Ok(self.0.find_warning(cron_job, run).await?.or(no_record))
        })
    }

    fn count_unscheduled(&self, _: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        Box::pin(async {
            let count = self.list_jobs().await?.iter().filter(|job| owner(job).is_none()).count() as u64;
            Ok(vec![Unscheduled { count, what: "Jobs without a CronJob" }])
        })
    }

    fn command(&self, cron_job: &Definition, run: Option<&str>) -> Option<String> {
        let (namespace, name) = split_id(cron_job);
        let object = run.map_or_else(|| format!("cronjob {name}"), |job| format!("job {job}"));
        Some(bounded_text(&format!("kubectl -n {namespace} describe {object}")))
    }
}

impl KubernetesReader {
    async fn list_jobs(&self) -> Result<Vec<Job>, RequestError> {
        self.0.list("batch/v1", "jobs", "").await
    }
}

/// Returns the UID of a Job's CronJob.
fn owner(job: &Job) -> Option<&str> {
    job.metadata.owner_references.iter().find(|owner| owner.kind == "CronJob").map(|owner| owner.uid.as_str())
}

pub(super) fn to_definitions(cron_jobs: &[CronJob], jobs: &[Job]) -> Vec<Definition> {
    let mut by_owner: BTreeMap<&str, Vec<&Job>> = BTreeMap::new();
    for job in jobs {
        by_owner.entry(owner(job).unwrap_or_default()).or_default().push(job);
    }
    let translate = |cron_job: &CronJob| {
        to_definition(cron_job, by_owner.get(cron_job.metadata.uid.as_str()).map_or(&[], Vec::as_slice))
    };
    cron_jobs.iter().map(translate).collect()
}

/// Translates a CronJob and its Jobs into a pipeline. Runs whose Jobs were deleted are rebuilt from the
/// CronJob's status.
fn to_definition(cron_job: &CronJob, jobs: &[&Job]) -> Definition {
    let Object { metadata, spec, status } = cron_job;
    let Time(anchor) = status.last_schedule_time.unwrap_or(metadata.creation_timestamp);
    let timetables = Vec::from_iter(to_timetable(&spec.schedule, spec.time_zone.as_deref(), anchor));
    let mut runs = Runs::from_iter(jobs.iter().map(|job| to_run(job)));
    if let Some(success) = find_deleted_success(status, &runs, &timetables) {
        runs.insert(success);
    }
    let causes = jobs.iter().filter_map(|job| Some((job.metadata.name.clone(), to_cause(job)?))).collect();
    let mut listed = ListedRuns { runs, causes, lacks_last_outcome: false };
    if let Some(due) = find_deleted_failure(cron_job, &listed.runs) {
        listed.add_deleted_failure(due);
    }
    // Missed runs count only from the oldest success that is kept: manual successes can push the automatic
    // ones out of the history. A deleted success needs no such bound: it counts as automatic, and a watcher
    // may correct its due time.
    let has_deleted_success = listed.runs.iter().any(|run| run.id == DELETED_SUCCESS);
    let oldest_success = listed.runs.iter().find(|run| run.succeeded_at().is_some());
    let after =
        if has_deleted_success { UnixMillis::ZERO } else { oldest_success.map_or_default(|run| run.due) };
    Definition {
        is_paused: spec.suspend,
        schedule: Some(describe_schedule(&spec.schedule, spec.time_zone.as_deref())),
        max_active_runs: (spec.concurrency_policy == "Forbid").then_some(1),
        due_times: if timetables.is_empty() {
            DueTimes::Unreadable
        } else {
            DueTimes::SinceLastSuccess { timetables, after }
        },
        ..metadata.to_definition(listed)
    }
}

/// Returns the due time of the last scheduled Job if that Job is gone and must have failed.
fn find_deleted_failure(cron_job: &CronJob, runs: &Runs) -> Option<UnixMillis> {
    let Object { spec, status, .. } = cron_job;
    let Time(last_scheduled) = status.last_schedule_time?;
    let is_job_gone = runs.automatic().all(|run| run.due < last_scheduled);
    let has_succeeded_since =
        status.last_successful_time.is_some_and(|Time(success)| success >= last_scheduled);
    // A success may be unrecorded while a Job is active, or if a short TTL deletes the Job first.
    let ttl_seconds = spec.job_template.spec.ttl_seconds_after_finished;
    let has_short_ttl = ttl_seconds.is_some_and(|ttl| ttl < MIN_RELIABLE_TTL_SECONDS);
    let may_lack_success = !status.active.is_empty() || has_short_ttl;
    (is_job_gone && !has_succeeded_since && !may_lack_success).then_some(last_scheduled)
}

/// Rebuilds the newest success from the CronJob's status if its Job is gone. It counts as scheduled, because
/// nothing shows whether that Job was manual.
fn find_deleted_success(status: &CronJobStatus, runs: &Runs, timetables: &[Timetable]) -> Option<Run> {
    let Time(ended) = status.last_successful_time?;
    let has_job = runs.iter().any(|run| run.succeeded_at().is_some_and(|success| success >= ended));
    if has_job {
        return None;
    }
    // The status has only the run's end. Assume that it was due at the last scheduled time before that.
    let last_due = |by: UnixMillis| last_due_by(timetables, by).unwrap_or(by);
    let Time(last_scheduled) = status.last_schedule_time?;
    let mut latest_due = last_due(ended.min(last_scheduled));
    // If that due time has its own Job, which ended later, the success was a slow run of the time before.
    if runs.automatic().any(|run| run.due == latest_due && run.ended_at().is_none_or(|end| end > ended)) {
        latest_due = last_due(latest_due.minus(Millis::new(1)));
    }
    // The success may have been a manual run that repaired the failures before it. The rule orders runs by
    // due time, and owes only those after the newest success. So move its due time past those failures.
    let earlier_failures = runs.iter().filter(|run| run.failed_at().is_some_and(|failed| failed <= ended));
    let mut due = latest_due;
    for failure in earlier_failures {
        due = due.max(failure.due.plus(Millis::new(1)));
    }
    let state = RunState::Succeeded { ended };
    Some(Run { id: DELETED_SUCCESS.to_owned(), trigger: Trigger::Schedule, due, queued: due, state })
}

fn to_run(job: &Job) -> Run {
    let Object { metadata, status, .. } = job;
    let Time(queued) = metadata.creation_timestamp;
    // Returns when the Job reached this condition, if it has.
    let reached_at = |kind| {
        let condition = find_condition(job, kind)?;
        Some(condition.last_transition_time.map_or(queued, |Time(time)| time))
    };
    let state = match (reached_at("Complete"), reached_at("Failed")) {
        (Some(ended), _) => {
            RunState::Succeeded { ended: status.completion_time.map_or(ended, |time| time.0) }
        }
        (None, Some(ended)) => RunState::Failed { ended },
        (None, None) => RunState::Open,
    };
    let due = find_due_time(job);
    let trigger = if due.is_some() { Trigger::Schedule } else { Trigger::Manual };
    Run { id: metadata.name.clone(), trigger, due: due.unwrap_or(queued), queued, state }
}

/// Returns the time for which the controller created a Job, or `None` for a manual one.
fn find_due_time(job: &Job) -> Option<UnixMillis> {
    let annotations = &job.metadata.annotations;
    if annotations.get("cronjob.kubernetes.io/instantiate").is_some_and(|how| how == "manual") {
        return None;
    }
    if let Some(text) = annotations.get("batch.kubernetes.io/cronjob-scheduled-timestamp") {
        return Time::deserialize(Value::from(text.as_str())).ok().map(|time| time.0);
    }
    // Before version 1.28, only the name has it, in minutes since 1970.
    let minutes: u64 = job.metadata.name.rsplit('-').next()?.parse().ok()?;
    let due = UnixMillis::new(minutes.checked_mul(60_000)?);
    // A person's Job can have any number in its name.
    let Time(created) = job.metadata.creation_timestamp;
    (created.minus(MAX_START_DELAY)..=created.plus(MAX_CLOCK_SKEW)).contains(&due).then_some(due)
}

fn find_condition<'a>(job: &'a Job, kind: &str) -> Option<&'a Condition> {
    job.status.conditions.iter().find(|condition| condition.kind == kind && condition.status == "True")
}

fn to_cause(job: &Job) -> Option<Cause> {
    let Condition { reason, message, .. } = find_condition(job, "Failed")?;
    let summary =
        format!("the Job {} failed with {}", bounded_text(&job.metadata.name), bounded_text(reason));
    Some(Cause::Reported { summary, error: Some(bounded_text(message)) })
}
