//! The fields that the reader uses from the responses of Airflow 2 and 3, and the translation of a run.
//!
//! Invariant: a value that a later Airflow adds, such as a new run type, does not make a response unreadable.

use serde::Deserialize;

use crate::airflow::TaskCoordinates;
use crate::facts::Component;
use crate::reader::time::Time;
use quorate_pipelines::{Run, RunState, Trigger};
use quorate_types::{UnixMillis, null_as_empty};

#[derive(Clone, Debug, Deserialize)]
pub(super) struct ListedDag {
    pub(super) dag_id: String,
    pub(super) is_paused: Option<bool>,
    pub(super) scheduling_state: Option<String>,
    /// Set by Airflow 3 when the DAG's file is gone or has an error.
    pub(super) is_stale: Option<bool>,
    /// The opposite of `is_stale`, in Airflow 2.
    pub(super) is_active: Option<bool>,
    pub(super) has_import_errors: Option<bool>,
    pub(super) last_parsed_time: Option<Time>,
    pub(super) bundle_name: Option<String>,
    pub(super) relative_fileloc: Option<String>,
    pub(super) fileloc: Option<String>,
    #[serde(default, deserialize_with = "null_as_empty")]
    pub(super) owners: Vec<String>,
    #[serde(default, deserialize_with = "null_as_empty")]
    pub(super) tags: Vec<Tag>,
    pub(super) timetable_summary: Option<String>,
    pub(super) schedule_interval: Option<ScheduleInterval>,
    pub(super) max_active_runs: Option<i64>,
    pub(super) max_consecutive_failed_dag_runs: Option<i64>,
    #[serde(alias = "next_dagrun")]
    pub(super) next_dagrun_logical_date: Option<Time>,
    #[serde(alias = "next_dagrun_create_after")]
    next_dagrun_run_after: Option<Time>,
    next_dagrun_data_interval_end: Option<Time>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Tag {
    pub(super) name: String,
}

/// A schedule of Airflow 2: a cron expression or a summary in `value`, or else a length of time.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct ScheduleInterval {
    pub(super) value: Option<String>,
    pub(super) days: Option<i64>,
    pub(super) seconds: Option<i64>,
}

#[derive(Debug, Deserialize)]
pub(super) struct DagRun {
    pub(super) dag_id: String,
    pub(super) dag_run_id: String,
    run_type: Option<String>,
    triggered_by: Option<String>,
    state: Option<String>,
    /// Only in Airflow 3.
    run_after: Option<Time>,
    pub(super) logical_date: Option<Time>,
    data_interval_end: Option<Time>,
    /// Only in Airflow 3.
    queued_at: Option<Time>,
    start_date: Option<Time>,
    end_date: Option<Time>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ImportError {
    pub(super) import_error_id: i64,
    pub(super) filename: String,
    pub(super) bundle_name: Option<String>,
    pub(super) stack_trace: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct DagVersion {
    pub(super) created_at: Time,
}

#[derive(Debug, Deserialize)]
pub(super) struct TaskInstance {
    pub(super) task_id: String,
    #[serde(flatten)]
    pub(super) coordinates: TaskCoordinates,
    pub(super) try_number: u32,
    pub(super) state: Option<String>,
    pub(super) pool: Option<String>,
    pub(super) queued_when: Option<Time>,
    pub(super) start_date: Option<Time>,
    pub(super) end_date: Option<Time>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Pool {
    pub(super) slots: i64,
    pub(super) occupied_slots: i64,
}

/// One process of a component, which may have ended.
#[derive(Debug, Deserialize)]
pub(super) struct Job {
    pub(super) latest_heartbeat: Option<Time>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Jobs {
    pub(super) jobs: Vec<Job>,
}

pub(super) const SCHEDULER: &str = "scheduler";
pub(super) const DAG_PROCESSOR: &str = "DAG processor";
pub(super) const TRIGGERER: &str = "triggerer";

#[derive(Debug, Deserialize)]
pub(super) struct Health {
    scheduler: ComponentHealth,
    dag_processor: Option<ComponentHealth>,
    triggerer: Option<ComponentHealth>,
}

#[derive(Debug, Deserialize)]
struct ComponentHealth {
    /// Null for a component that has never run.
    status: Option<String>,
    #[serde(
        alias = "latest_scheduler_heartbeat",
        alias = "latest_dag_processor_heartbeat",
        alias = "latest_triggerer_heartbeat"
    )]
    heartbeat: Option<Time>,
}

impl ListedDag {
    /// Returns the due time of the next run.
    pub(super) fn next_run(&self) -> Option<UnixMillis> {
        // Some versions erase `next_dagrun_run_after` while `max_active_runs` runs are open.
        self.next_dagrun_run_after.or(self.next_dagrun_data_interval_end).map(|time| time.0)
    }
}

impl DagRun {
    /// Returns the time by which Airflow sorts and filters this run.
    pub(super) fn sort_time(&self) -> UnixMillis {
        self.run_after.or(self.logical_date).map_or_default(|time| time.0)
    }

    pub(super) fn trigger(&self) -> Trigger {
        classify_run(&self.dag_run_id, self.run_type.as_deref(), self.triggered_by.as_deref())
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.state.as_deref() == Some("success")
    }

    /// Returns whether the run waits to start in Airflow 2, which does not report since when.
    pub(super) fn lacks_queue_time(&self) -> bool {
        self.run_after.is_none() && self.start_date.is_none() && self.state.as_deref() == Some("queued")
    }

    /// Translates a run of Airflow 3, or of Airflow 2, which has neither `run_after` nor `queued_at`.
    pub(super) fn to_run(&self) -> Run {
        let is_airflow_3 = self.run_after.is_some();
        // In Airflow 2, the logical date of a scheduled run is the start of its interval, and it is due at the end.
        let covers_interval =
            !is_airflow_3 && matches!(self.run_type.as_deref(), Some("scheduled" | "backfill"));
        let due = match self.data_interval_end {
            Some(Time(end)) if covers_interval => end,
            Some(_) | None => self.sort_time(),
        };
        // Without a queue time or a start, use the due time, which is the earliest possible, so that a stuck
        // run is not overlooked. In Airflow 2, a run that has ended without a start uses its end.
        let queued = match self.queued_at.or(self.start_date) {
            Some(Time(queued)) => queued,
            None if is_airflow_3 => due,
            None => self.end_date.map_or(due, |end| end.0),
        };
        let ended = self.end_date.map_or(queued, |end| end.0);
        let state = match self.state.as_deref() {
            Some("success") => RunState::Succeeded { ended },
            Some("failed") => RunState::Failed { ended },
            _ => RunState::Open,
        };
        Run { id: self.dag_run_id.clone(), trigger: self.trigger(), due, queued, state }
    }
}

/// Returns whether a schedule, an event or another DAG has started the run with these fields of Airflow's API.
#[must_use]
pub fn is_automatic_run(run_id: &str, run_type: &str, triggered_by: Option<&str>) -> bool {
    classify_run(run_id, Some(run_type), triggered_by) != Trigger::Manual
}

fn classify_run(run_id: &str, run_type: Option<&str>, triggered_by: Option<&str>) -> Trigger {
    match (run_type, triggered_by) {
        (Some("scheduled"), _) => Trigger::Schedule,
        // A backfill that repeats a scheduled run changes its type, but not its ID. It still counts as
        // scheduled.
        (Some("backfill"), _) if run_id.starts_with("scheduled__") => Trigger::Schedule,
        (Some("asset_triggered" | "dataset_triggered"), _) => Trigger::Event,
        // Early versions of Airflow 3 call a run that a task has started manual.
        (Some("operator_triggered"), _) | (Some("manual"), Some("operator")) => Trigger::Pipeline,
        _ => Trigger::Manual,
    }
}

impl Health {
    /// Returns the components that have a status. One that has never run has none.
    pub(super) fn into_components(self) -> Vec<Component> {
        let reported = [
            (SCHEDULER, Some(self.scheduler)),
            (DAG_PROCESSOR, self.dag_processor),
            (TRIGGERER, self.triggerer),
        ];
        let to_component = |name: &'static str, health: Option<ComponentHealth>| {
            let ComponentHealth { status, heartbeat } = health?;
            Some(Component {
                name,
                is_scheduler: name == SCHEDULER,
                is_needed: Some(true),
                is_healthy: status? == "healthy",
                last_heartbeat: heartbeat.map(|time| time.0),
            })
        };
        reported.into_iter().filter_map(|(name, health)| to_component(name, health)).collect()
    }
}
