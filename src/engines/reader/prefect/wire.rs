//! The fields of Prefect's responses that the reader uses, and their translation.
//!
//! It sends no request. Invariant: a run that Prefect cancelled before it started is missed, not failed.

use serde::Deserialize;

use crate::{
    facts::bounded_text,
    reader::{
        Definition, DueTimes, Retention, bounded_labels,
        time::{Time, from_seconds},
        timetable::{RepeatedHour, Timetable},
    },
};
use quorate_pipelines::{Labels, Run, RunState, Trigger};
use quorate_types::{Millis, UnixMillis, null_as_empty};

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct Deployment {
    pub(in crate::reader) id: String,
    name: String,
    pub(in crate::reader) flow_id: String,
    created: Option<Time>,
    #[serde(default)]
    paused: bool,
    #[serde(default, deserialize_with = "null_as_empty")]
    tags: Vec<String>,
    #[serde(default, deserialize_with = "null_as_empty")]
    schedules: Vec<DeploymentSchedule>,
}

#[derive(Debug, Deserialize)]
struct DeploymentSchedule {
    active: bool,
    updated: Option<Time>,
    schedule: Schedule,
}

#[derive(Debug, Deserialize)]
struct Schedule {
    cron: Option<String>,
    /// In seconds.
    interval: Option<f64>,
    anchor_date: Option<Time>,
    rrule: Option<String>,
    timezone: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct Flow {
    pub(in crate::reader) id: String,
    pub(in crate::reader) name: String,
}

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct FlowRun {
    pub(in crate::reader) id: String,
    pub(in crate::reader) deployment_id: Option<String>,
    pub(in crate::reader) work_pool_name: Option<String>,
    pub(in crate::reader) work_queue_id: Option<String>,
    pub(in crate::reader) state: Option<State>,
    pub(in crate::reader) run_count: u64,
    created: Time,
    expected_start_time: Option<Time>,
    end_time: Option<Time>,
    /// In seconds.
    total_run_time: Option<f64>,
    auto_scheduled: bool,
    parent_task_run_id: Option<String>,
    created_by: Option<Creator>,
    empirical_policy: Option<RetryPolicy>,
}

#[derive(Debug, Deserialize)]
pub(in crate::reader) struct State {
    #[serde(rename = "type")]
    pub(in crate::reader) kind: String,
    pub(in crate::reader) name: Option<String>,
    pub(in crate::reader) message: Option<String>,
    pub(in crate::reader) timestamp: Time,
}

#[derive(Debug, Deserialize)]
struct Creator {
    #[serde(rename = "type")]
    kind: Option<String>,
}

#[derive(Debug, Deserialize)]
struct RetryPolicy {
    retry_type: Option<String>,
    retries: Option<u64>,
}

impl Deployment {
    /// Translates a deployment of the flow named `flow`.
    pub(in crate::reader) fn into_definition(self, flow: &str) -> Definition {
        let active = Vec::from_iter(self.schedules.iter().filter(|schedule| schedule.active));
        let descriptions = Vec::from_iter(self.schedules.iter().map(|schedule| schedule.schedule.describe()));
        let created = self.created.map(|time| time.0);
        let changed = active.iter().filter_map(|schedule| schedule.updated).map(|time| time.0);
        Definition {
            labels: Labels {
                name: bounded_text(&format!("{flow}/{}", self.name)),
                owners: Vec::new(),
                tags: bounded_labels(self.tags),
            },
            // Prefect's command line pauses a deployment by making each schedule inactive.
            is_paused: self.paused || (active.is_empty() && !descriptions.is_empty()),
            schedule: (!descriptions.is_empty()).then(|| bounded_text(&descriptions.join(" and "))),
            retention: Retention::Days,
            created,
            due_times: DueTimes::SinceLastRun {
                timetables: active.iter().filter_map(|schedule| schedule.schedule.to_timetable()).collect(),
                // Nothing was missed before the deployment existed, or before a schedule last changed.
                after: changed.chain(created).max().unwrap_or_default(),
            },
            id: self.id,
            ..Definition::default()
        }
    }
}

impl Schedule {
    fn describe(&self) -> String {
        let interval = self.interval.map(|seconds| format!("every {seconds} s"));
        self.cron.clone().or(interval).or(self.rrule.clone()).unwrap_or_default()
    }

    /// The result need not be exact, because the reader asks for the next run before it reports one as missed.
    fn to_timetable(&self) -> Option<Timetable> {
        if let Some(expression) = &self.cron {
            return Timetable::cron(expression, self.timezone.as_deref(), RepeatedHour::RunsOnce);
        }
        Some(Timetable::Interval { anchor: self.anchor_date?.0, every: to_duration(self.interval?) })
    }
}

fn to_duration(seconds: f64) -> Millis {
    from_seconds(seconds).since(UnixMillis::ZERO)
}

impl FlowRun {
    pub(in crate::reader) fn due(&self) -> UnixMillis {
        self.expected_start_time.unwrap_or(self.created).0
    }

    pub(in crate::reader) fn to_run(&self) -> Run {
        let changed = self.state.as_ref().map_or(self.created, |state| state.timestamp).0;
        // A run that crashed can lack an end time.
        let ended = self.end_time.map_or(changed, |time| time.0);
        let state = match self.state.as_ref().map(|state| state.kind.as_str()) {
            Some("COMPLETED") => RunState::Succeeded { ended },
            // It was cancelled before it ever started.
            Some("CANCELLED") if self.run_count == 0 => RunState::Missed,
            Some("FAILED" | "CRASHED" | "CANCELLED") => RunState::Failed { ended },
            Some(_) | None => RunState::Open,
        };
        let queued = match state {
            _ if !self.was_queued_again() => self.created.0,
            // Prefect does not record when a person retried it, so estimate that from the last change of
            // state, or from the end and the run time.
            RunState::Open | RunState::Missed => changed,
            RunState::Succeeded { .. } | RunState::Failed { .. } => {
                ended.minus(to_duration(self.total_run_time.unwrap_or_default()))
            }
        };
        Run { id: self.id.clone(), trigger: self.trigger(), due: self.due(), queued, state }
    }

    /// Returns whether a person has retried the run. It then has more attempts than its own retries explain.
    fn was_queued_again(&self) -> bool {
        let policy = self.empirical_policy.as_ref();
        let is_waiting =
            self.state.as_ref().is_some_and(|state| ["SCHEDULED", "PENDING"].contains(&&*state.kind));
        // An attempt that waits to start is not in `run_count` yet, and the first attempt is no retry.
        let retries = self.run_count.saturating_add(is_waiting.into()).saturating_sub(1);
        retries > policy.and_then(|policy| policy.retries).unwrap_or(0)
            || policy.is_some_and(|policy| policy.retry_type.as_deref() == Some("reschedule"))
    }

    fn trigger(&self) -> Trigger {
        let creator = self.created_by.as_ref().and_then(|creator| creator.kind.as_deref());
        if self.auto_scheduled {
            Trigger::Schedule
        } else if self.parent_task_run_id.is_some() || creator == Some("AUTOMATION") {
            // An automation counts like a parent flow and not as an event, because the deployment lists
            // neither.
            Trigger::Pipeline
        } else {
            Trigger::Manual
        }
    }
}
