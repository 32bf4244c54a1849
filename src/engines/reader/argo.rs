//! Reads Argo Workflows from the Kubernetes API server. A pipeline is a CronWorkflow.
//!
//! Argo has no time of the last success, and can delete a Workflow as soon as it ends. Invariant: a Workflow that may
//! have succeeded before it was deleted is not owed.

use std::{collections::BTreeMap, num::NonZeroU16};

use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use super::{
    Changes, Definition, DueTimes, EngineType, History, Known, Listing, Purpose, Read, Reader, Retention,
    answer,
    cluster::{Cluster, Condition, Object, describe_schedule, listed_history, split_id, to_timetable},
    definition::{ListedRuns, TriggerFailure},
    time::Time,
    timetable::{Timetable, due_times_after, first_due_after},
};
use crate::{
    RequestError,
    facts::{Cause, LoadError, Unscheduled, bounded_text},
};
use quorate_pipelines::{Run, RunState, Runs, Trigger};
use quorate_types::{Millis, UnixMillis, null_as_empty};

const API: &str = "argoproj.io/v1alpha1";
const OWNER_LABEL: &str = "workflows.argoproj.io/cron-workflow";
/// The most due times to compare with the count of failures.
const MAX_COUNTED_FAILURES: usize = 1_000;

#[derive(Debug)]
pub(super) struct ArgoReader {
    pub(super) cluster: Cluster,
    pub(super) purpose: Purpose,
}

pub(super) type CronWorkflow = Object<CronSpec, CronStatus>;
pub(super) type Workflow = Object<IgnoredAny, WorkflowStatus>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct CronSpec {
    schedule: String,
    #[serde(deserialize_with = "null_as_empty")]
    schedules: Vec<String>,
    timezone: Option<String>,
    suspend: bool,
    concurrency_policy: String,
    /// A condition under which a due time is skipped without a trace.
    when: String,
    workflow_spec: WorkflowSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WorkflowSpec {
    ttl_strategy: TtlStrategy,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TtlStrategy {
    seconds_after_success: Option<i64>,
    seconds_after_completion: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct CronStatus {
    last_scheduled_time: Option<Time>,
    phase: String,
    #[serde(deserialize_with = "null_as_empty")]
    conditions: Vec<Condition>,
    /// These count the Workflows whose end the controller has seen, from version 3.6.
    succeeded: u64,
    failed: usize,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct WorkflowStatus {
    phase: String,
    message: String,
    started_at: Option<Time>,
    finished_at: Option<Time>,
}

impl Reader for ArgoReader {
    fn engine(&self) -> EngineType {
        EngineType::Argo
    }

    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        self.cluster.set_budget(per_minute)
    }

    fn list(&self, now: UnixMillis) -> Read<'_, Listing> {
        Box::pin(async move {
            let crons: Vec<CronWorkflow> = self.cluster.list(API, "cronworkflows", "").await?;
            let workflows: Vec<Workflow> = self.cluster.list(API, "workflows", OWNER_LABEL).await?;
            Ok(Listing::of(to_definitions(&crons, &workflows, now)))
        })
    }

    fn read_changes<'a>(&'a self, known: &'a [Known<'a>], _: UnixMillis, _: UnixMillis) -> Read<'a, Changes> {
        answer(Changes::of_all(known))
    }

    fn read_history<'a>(
        &'a self,
        cron: &'a Definition,
        _: Option<&'a Runs>,
        _: Option<UnixMillis>,
        _: UnixMillis,
    ) -> Read<'a, History> {
        // A scan reports a deleted last run as unknown. A watcher does not, or it would page for every
        // healthy CronWorkflow until it has seen the next run.
        if self.purpose == Purpose::Scan
            && cron.listed_runs.as_ref().is_some_and(|listed| listed.lacks_last_outcome)
        {
            return Box::pin(std::future::ready(Err(RequestError::RunsDeleted)));
        }
        listed_history(cron)
    }

    fn find_cause<'a>(&'a self, cron: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        Box::pin(self.cluster.find_warning(cron, run))
    }

    fn count_unscheduled(&self, _: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        Box::pin(async {
            let others: Vec<IgnoredAny> =
                self.cluster.list(API, "workflows", &format!("!{OWNER_LABEL}")).await?;
            Ok(vec![Unscheduled { count: others.len() as u64, what: "Workflows without a CronWorkflow" }])
        })
    }

    fn command(&self, cron: &Definition, run: Option<&str>) -> Option<String> {
        let (namespace, name) = split_id(cron);
        let object = run.map_or_else(|| format!("cron get {name}"), |workflow| format!("get {workflow}"));
        Some(bounded_text(&format!("argo -n {namespace} {object}")))
    }
}

/// Groups the Workflows by the namespace and name of their CronWorkflow, and translates each CronWorkflow.
pub(super) fn to_definitions(
    crons: &[CronWorkflow],
    workflows: &[Workflow],
    now: UnixMillis,
) -> Vec<Definition> {
    let mut by_owner: BTreeMap<[&str; 2], Vec<&Workflow>> = BTreeMap::new();
    for workflow in workflows {
        let owner = workflow.metadata.labels.get(OWNER_LABEL).map_or("", String::as_str);
        by_owner.entry([&workflow.metadata.namespace, owner]).or_default().push(workflow);
    }
    let translate = |cron: &CronWorkflow| {
        let own = by_owner.get(&[&*cron.metadata.namespace, &cron.metadata.name]);
        to_definition(cron, own.map_or(&[], Vec::as_slice), now)
    };
    crons.iter().map(translate).collect()
}

/// Translates a CronWorkflow and its Workflows into a pipeline with its runs.
fn to_definition(cron: &CronWorkflow, workflows: &[&Workflow], now: UnixMillis) -> Definition {
    let Object { metadata, spec, status } = cron;
    let Time(last_scheduled) = status.last_scheduled_time.unwrap_or(metadata.creation_timestamp);
    let schedules = Vec::from_iter(
        spec.schedules.iter().chain([&spec.schedule]).map(String::as_str).filter(|text| !text.is_empty()),
    );
    let timetables = parse_schedules(&schedules, spec.timezone.as_deref(), last_scheduled);
    let has_only_failed =
        timetables.as_ref().is_some_and(|timetables| has_only_failed(cron, workflows, timetables));
    let listed = list_runs(cron, workflows, timetables.as_deref().unwrap_or_default(), has_only_failed, now);
    let load_error =
        find_error(cron, "SpecError").map(|error| LoadError { file: bounded_text(&metadata.name), error });
    // If Argo cannot submit Workflows, that has been so since the first due time for which it started none.
    let first_unstarted =
        timetables.as_ref().and_then(|timetables| first_due_after(timetables, last_scheduled));
    let failing_since = first_unstarted.filter(|due| *due <= now).unwrap_or(last_scheduled);
    let when_note = if spec.when.is_empty() { "" } else { " with a condition" };
    let is_stopped = status.phase == "Stopped";
    Definition {
        is_paused: spec.suspend || is_stopped,
        schedule: Some(describe_schedule(&(schedules.join(" and ") + when_note), spec.timezone.as_deref())),
        // `Brief` relies on the controller's count of successes. A deleted run with no counted success
        // suggests that Workflows are deleted before they are counted, so that count cannot be trusted.
        retention: if listed.lacks_last_outcome && status.succeeded == 0 {
            Retention::Sufficient
        } else {
            Retention::Brief { successes: status.succeeded }
        },
        trigger_failure: find_error(cron, "SubmissionError")
            .map(|error| TriggerFailure { since: failing_since, error }),
        max_active_runs: (spec.concurrency_policy == "Forbid").then_some(1),
        // Argo has stopped it, not a person. A limit of one failure makes it page if its last run failed.
        failure_limit: is_stopped.then_some(NonZeroU16::MIN),
        due_times: match timetables {
            Some(timetables) if spec.when.is_empty() => DueTimes::SinceLastSuccess {
                after: find_start_of_missed_runs(cron, &listed.runs, has_only_failed, now),
                timetables,
            },
            None if load_error.is_none() => DueTimes::Unreadable,
            // A `when` condition skips due times without a trace, and a load error is reported already.
            Some(_) | None => DueTimes::Unknown,
        },
        load_error,
        ..metadata.to_definition(listed)
    }
}

/// Parses a CronWorkflow's schedules. Returns `None` if there is none or any is invalid, because the due times are
/// then unknown.
fn parse_schedules(
    schedules: &[&str],
    zone: Option<&str>,
    last_scheduled: UnixMillis,
) -> Option<Vec<Timetable>> {
    if schedules.is_empty() {
        return None;
    }
    schedules.iter().map(|schedule| to_timetable(schedule, zone, last_scheduled)).collect()
}

/// Returns the message of the CronWorkflow's condition of this `kind`, if that condition holds.
fn find_error(cron: &CronWorkflow, kind: &str) -> Option<String> {
    let condition = cron
        .status
        .conditions
        .iter()
        .find(|condition| condition.kind == kind && condition.status == "True")?;
    Some(bounded_text(&condition.message))
}

/// Translates a CronWorkflow's Workflows into runs, and accounts for those that Argo has deleted.
/// `has_only_failed` means that every run since its creation has failed.
fn list_runs(
    cron: &CronWorkflow,
    workflows: &[&Workflow],
    timetables: &[Timetable],
    has_only_failed: bool,
    now: UnixMillis,
) -> ListedRuns {
    let status = &cron.status;
    let mut listed = list_existing_runs(cron, workflows);
    let Some(Time(last_scheduled)) = status.last_scheduled_time else { return listed };
    let due_times = Vec::from_iter(listed.runs.automatic().map(|run| run.due));
    let is_last_deleted = due_times.iter().all(|due| *due < last_scheduled);
    let successes_kept_from = find_start_of_kept_successes(cron, &listed.runs, now);
    // The absence of a run proves a failure only if a success would have left a trace.
    let would_success_be_visible = has_only_failed || successes_kept_from.is_some();
    if would_success_be_visible {
        let would_last_success_be_kept =
            successes_kept_from.is_none_or(|kept_from| kept_from < last_scheduled);
        if is_last_deleted && would_last_success_be_kept {
            // The last run is gone, and a success would not be, so it has failed.
            listed.add_deleted_failure(last_scheduled);
        }
    } else {
        // Any deleted run may have succeeded, and so have ended the failures before it.
        let is_followed_by_deleted_run = |run: &Run| {
            let mut later = due_times_after(timetables, run.due).take_while(|due| *due <= last_scheduled);
            later.any(|due| !due_times.contains(&due))
        };
        listed.runs.retain(|run| run.failed_at().is_none() || !is_followed_by_deleted_run(run));
        // If the controller has counted only successes, the deleted run is taken as one too.
        let has_only_succeeded = status.succeeded > 0 && status.failed == 0;
        listed.lacks_last_outcome = is_last_deleted && !has_only_succeeded;
    }
    listed
}

/// Translates the Workflows that still exist into runs.
fn list_existing_runs(cron: &CronWorkflow, workflows: &[&Workflow]) -> ListedRuns {
    let metadata = &cron.metadata;
    // An earlier CronWorkflow of this name can have left Workflows behind.
    let mut own = Vec::from_iter(
        workflows
            .iter()
            .filter(|workflow| workflow.metadata.creation_timestamp >= metadata.creation_timestamp),
    );
    own.sort_by_key(|workflow| workflow.metadata.creation_timestamp);
    let mut listed = ListedRuns::default();
    for workflow in own {
        let run = to_run(workflow, &metadata.name);
        // A resubmitted Workflow replaces the one that it repeats.
        if run.is_automatic() {
            listed.runs.retain(|earlier| !earlier.is_automatic() || earlier.due != run.due);
        }
        listed.runs.insert(run);
        listed.causes.extend(to_cause(workflow));
    }
    listed
}

/// Returns a due time from which on no success has been deleted, so that a missing run after it must have
/// failed. That is the time of the oldest existing success, because the history limit deletes the oldest
/// first. Returns `None` if no such conclusion is possible.
fn find_start_of_kept_successes(cron: &CronWorkflow, runs: &Runs, now: UnixMillis) -> Option<UnixMillis> {
    // No failure was ever counted, so a missing run must not be taken for one.
    if cron.status.succeeded > 0 && cron.status.failed == 0 {
        return None;
    }
    let strategy = &cron.spec.workflow_spec.ttl_strategy;
    let ttl = strategy.seconds_after_success.or(strategy.seconds_after_completion);
    let ttl = ttl.and_then(|seconds| u32::try_from(seconds).ok());
    // Argo also deletes a success once it is older than the TTL. An older one that still exists was created
    // before the TTL was set. It proves nothing about the newer ones, so it is skipped.
    let kept_from = ttl.map_or(UnixMillis::ZERO, |seconds| now.minus(Millis::from_secs(seconds.into())));
    runs.iter().find(|run| run.succeeded_at().is_some_and(|ended| ended >= kept_from)).map(|run| run.due)
}

/// Returns whether no run has succeeded since the CronWorkflow's creation: each due time so far is accounted
/// for by the controller's count of failures, or by an open Workflow.
fn has_only_failed(cron: &CronWorkflow, workflows: &[&Workflow], timetables: &[Timetable]) -> bool {
    let Object { metadata, status, .. } = cron;
    if status.succeeded > 0 || status.failed == 0 {
        return false;
    }
    let open = workflows.iter().filter(|workflow| workflow.status.finished_at.is_none()).count();
    let counted = status.failed.saturating_add(open);
    // Stepping through very many due times would be slow, and so many failures are proof enough.
    if counted >= MAX_COUNTED_FAILURES {
        return true;
    }
    // Skip one due time for each counted run. If the next one has been scheduled too, a run is unaccounted
    // for.
    let Time(created) = metadata.creation_timestamp;
    match (due_times_after(timetables, created).nth(counted), status.last_scheduled_time) {
        (None, _) | (_, None) => true,
        (Some(first_uncounted), Some(Time(last_scheduled))) => first_uncounted > last_scheduled,
    }
}

/// Returns the time after which a due time without a record counts as missed. Before it, a deleted run may
/// have succeeded.
fn find_start_of_missed_runs(
    cron: &CronWorkflow,
    runs: &Runs,
    has_only_failed: bool,
    now: UnixMillis,
) -> UnixMillis {
    match find_start_of_kept_successes(cron, runs, now) {
        Some(oldest_success) => oldest_success,
        // No run has ever succeeded, so every due time counts.
        None if has_only_failed => UnixMillis::ZERO,
        None => cron.status.last_scheduled_time.map_or_default(|time| time.0),
    }
}

/// Translates a Workflow of the CronWorkflow called `cron`.
fn to_run(workflow: &Workflow, cron: &str) -> Run {
    let Object { metadata, status, .. } = workflow;
    let Time(created) = metadata.creation_timestamp;
    // `argo retry` sets the start again.
    let queued = status.started_at.map_or(created, |time| time.0);
    let ended = status.finished_at.map_or(queued, |time| time.0);
    let state = match status.phase.as_str() {
        "Succeeded" => RunState::Succeeded { ended },
        "Failed" | "Error" => RunState::Failed { ended },
        _ => RunState::Open,
    };
    // A manual Workflow has this annotation too, but only a scheduled one has the time in its name.
    let scheduled = metadata.annotations.get("workflows.argoproj.io/scheduled-time");
    let scheduled =
        scheduled.and_then(|text| Time::deserialize(Value::from(text.as_str())).ok()).map(|time| time.0);
    let is_in_name = |due: &UnixMillis| {
        let unix_seconds = due.as_millis() / 1_000;
        metadata.name.starts_with(&format!("{cron}-{unix_seconds}"))
    };
    let due = scheduled.filter(is_in_name);
    let trigger = if due.is_some() { Trigger::Schedule } else { Trigger::Manual };
    Run { id: metadata.name.clone(), trigger, due: due.unwrap_or(created), queued, state }
}

fn to_cause(workflow: &Workflow) -> Option<(String, Cause)> {
    let WorkflowStatus { phase, message, .. } = &workflow.status;
    let name = &workflow.metadata.name;
    let summary = format!("the Workflow {} is in the phase {}", bounded_text(name), bounded_text(phase));
    if message.is_empty() {
        return None;
    }
    Some((name.clone(), Cause::Reported { summary, error: Some(bounded_text(message)) }))
}
