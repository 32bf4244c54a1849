//! Reads Argo Workflows from the Kubernetes API server. A pipeline is a CronWorkflow.
//!
//! Argo has no time of the last success, and can delete a Workflow as soon as it ends. Invariant: a Workflow that may
//! have succeeded before it was deleted is not owed.

use std::{collections::BTreeMap, num::NonZeroU16};

use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use super::{
    Changes, Definition, DueTimes, EngineType, History, Known, Listing, Read, Reader, Retention, answer,
    cluster::{Cluster, Condition, Object, listed_history, split_id, to_timetable},
    definition::{ListedRuns, TriggerFailure},
    time::Time,
    timetable::{Timetable, due_times_after, first_due_after},
};
use crate::facts::{Cause, LoadError, Unscheduled, bounded_text};
use quorate_pipelines::{Run, RunState, Runs, Trigger};
use quorate_types::{UnixMillis, null_as_empty};

const API: &str = "argoproj.io/v1alpha1";
const OWNER_LABEL: &str = "workflows.argoproj.io/cron-workflow";
/// The most due times to compare with the count of failures.
const MAX_COUNTED_FAILURES: usize = 1_000;

#[derive(Debug)]
pub(super) struct ArgoReader(pub(super) Cluster);

type CronWorkflow = Object<CronSpec, CronStatus>;
type Workflow = Object<IgnoredAny, WorkflowStatus>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct CronSpec {
    schedule: String,
    #[serde(deserialize_with = "null_as_empty")]
    schedules: Vec<String>,
    timezone: Option<String>,
    suspend: bool,
    concurrency_policy: String,
    /// A condition under which a due time is skipped without a trace.
    when: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct CronStatus {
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
struct WorkflowStatus {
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
        self.0.set_budget(per_minute)
    }

    fn list(&self, now: UnixMillis) -> Read<'_, Listing> {
        Box::pin(async move {
            let crons: Vec<CronWorkflow> = self.0.list(API, "cronworkflows", "").await?;
            let workflows: Vec<Workflow> = self.0.list(API, "workflows", OWNER_LABEL).await?;
            let mut by_owner: BTreeMap<[&str; 2], Vec<&Workflow>> = BTreeMap::new();
            for workflow in &workflows {
                let owner = workflow.metadata.labels.get(OWNER_LABEL).map_or("", String::as_str);
                by_owner.entry([&workflow.metadata.namespace, owner]).or_default().push(workflow);
            }
            let translate = |cron: &CronWorkflow| {
                let own = by_owner.get(&[&*cron.metadata.namespace, &cron.metadata.name]);
                to_definition(cron, own.map_or(&[], Vec::as_slice), now)
            };
            Ok(Listing::of(crons.iter().map(translate).collect()))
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
        listed_history(cron)
    }

    fn find_cause<'a>(&'a self, cron: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        Box::pin(self.0.find_warning(cron, run))
    }

    fn count_unscheduled(&self, _: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        Box::pin(async {
            let others: Vec<IgnoredAny> = self.0.list(API, "workflows", &format!("!{OWNER_LABEL}")).await?;
            Ok(vec![Unscheduled { count: others.len() as u64, what: "Workflows without a CronWorkflow" }])
        })
    }

    fn command(&self, cron: &Definition, run: Option<&str>) -> Option<String> {
        let (namespace, name) = split_id(cron);
        let object = run.map_or_else(|| format!("cron get {name}"), |workflow| format!("get {workflow}"));
        Some(bounded_text(&format!("argo -n {namespace} {object}")))
    }
}

fn to_definition(cron: &CronWorkflow, workflows: &[&Workflow], now: UnixMillis) -> Definition {
    let Object { metadata, spec, status } = cron;
    let last_scheduled = status.last_scheduled_time.unwrap_or(metadata.creation_timestamp).0;
    let schedules = Vec::from_iter(
        spec.schedules.iter().chain([&spec.schedule]).map(String::as_str).filter(|text| !text.is_empty()),
    );
    let parse = |schedule: &&str| to_timetable(schedule, spec.timezone.as_deref(), last_scheduled);
    let timetables: Option<Vec<Timetable>> = schedules.iter().map(parse).collect();
    let mut runs = Runs::from_iter(workflows.iter().map(|workflow| to_run(workflow, &metadata.name)));
    let is_last_deleted =
        status.last_scheduled_time.is_some() && runs.automatic().all(|run| run.due < last_scheduled);
    // A failure can be kept for longer than the success that followed it.
    if is_last_deleted {
        runs.retain(|run| run.failed_at().is_none());
    }
    let error = |kind: &str| {
        let condition =
            status.conditions.iter().find(|condition| condition.kind == kind && condition.status == "True");
        condition.map(|condition| bounded_text(&condition.message))
    };
    let load_error = error("SpecError").map(|error| LoadError { file: bounded_text(&metadata.name), error });
    let first_unstarted =
        timetables.as_ref().and_then(|timetables| first_due_after(timetables, last_scheduled));
    let since = first_unstarted.filter(|due| *due <= now).unwrap_or(last_scheduled);
    let is_stopped = status.phase == "Stopped";
    Definition {
        is_paused: spec.suspend || is_stopped,
        schedule: Some(bounded_text(&schedules.join(" and "))),
        // If Workflows are deleted at once, the controller sees and counts none of them.
        retention: if is_last_deleted && status.succeeded == 0 {
            Retention::Sufficient
        } else {
            Retention::Brief { successes: status.succeeded }
        },
        trigger_failure: error("SubmissionError").map(|error| TriggerFailure { since, error }),
        max_active_runs: (spec.concurrency_policy == "Forbid").then_some(1),
        failure_limit: is_stopped.then_some(NonZeroU16::MIN),
        due_times: match timetables {
            Some(timetables) if spec.when.is_empty() => {
                DueTimes::SinceLastSuccess { after: find_start_of_debt(cron, &runs, &timetables), timetables }
            }
            None if load_error.is_none() => DueTimes::Unreadable,
            Some(_) | None => DueTimes::Unknown,
        },
        load_error,
        listed_runs: Some(ListedRuns {
            runs,
            causes: workflows.iter().filter_map(|workflow| to_cause(workflow)).collect(),
        }),
        ..metadata.to_definition()
    }
}

/// Returns the time up to which a due time without a record is not owed.
fn find_start_of_debt(cron: &CronWorkflow, runs: &Runs, timetables: &[Timetable]) -> UnixMillis {
    let Object { metadata, status, .. } = cron;
    let created = metadata.creation_timestamp.0;
    let last_scheduled = status.last_scheduled_time.map_or(created, |time| time.0);
    let oldest_success = runs.iter().find(|run| run.succeeded_at().is_some()).map(|run| run.due);
    let has_only_failed = || {
        let open = runs.automatic().filter(|run| run.state == RunState::Open).count();
        let first_uncounted =
            due_times_after(timetables, created).nth((status.failed + open).min(MAX_COUNTED_FAILURES));
        let is_counted =
            status.failed >= MAX_COUNTED_FAILURES || first_uncounted.is_none_or(|due| due > last_scheduled);
        status.succeeded == 0 && status.failed > 0 && is_counted
    };
    let mut since_success = runs.automatic().rev().take_while(|run| run.succeeded_at().is_none());
    match oldest_success {
        None if has_only_failed() => created,
        // Argo deletes the oldest successes first, so no later run that is gone has succeeded.
        Some(success) if since_success.any(|run| run.failed_at().is_some()) => success,
        // Argo does not make up for the times that fell into a pause, or that precede a new schedule.
        Some(_) | None => last_scheduled.max(metadata.spec_changed()),
    }
}

fn to_run(workflow: &Workflow, cron: &str) -> Run {
    let Object { metadata, status, .. } = workflow;
    let created = metadata.creation_timestamp.0;
    // `argo retry` sets the start again.
    let queued = status.started_at.map_or(created, |time| time.0);
    let ended = status.finished_at.map_or(queued, |time| time.0);
    let state = match status.phase.as_str() {
        "Succeeded" => RunState::Succeeded { ended },
        "Failed" | "Error" => RunState::Failed { ended },
        _ => RunState::Open,
    };
    // Manual and resubmitted Workflows have the annotation too, but only the controller names one after it.
    let scheduled = metadata.annotations.get("workflows.argoproj.io/scheduled-time");
    let scheduled =
        scheduled.and_then(|text| Time::deserialize(Value::from(text.as_str())).ok()).map(|time| time.0);
    let due = scheduled.filter(|due| metadata.name == format!("{cron}-{}", due.as_millis() / 1_000));
    let trigger = if due.is_some() { Trigger::Schedule } else { Trigger::Manual };
    Run { id: metadata.name.clone(), trigger, due: due.unwrap_or(created), queued, state }
}

fn to_cause(workflow: &Workflow) -> Option<(String, Cause)> {
    let WorkflowStatus { phase, message, .. } = &workflow.status;
    let name = &workflow.metadata.name;
    let summary = format!("the Workflow {} is in the phase {}", bounded_text(name), bounded_text(phase));
    (!message.is_empty())
        .then(|| (name.clone(), Cause::Reported { summary, error: Some(bounded_text(message)) }))
}
