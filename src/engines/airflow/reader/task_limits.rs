//! Finds the waiting tasks that a free pool slot would start, because no limit of their DAG holds them back.
//!
//! Invariant: a task that may be at a limit is left out, so missing records never make a pool grow.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use serde::Deserialize;

use super::{AirflowReader, pools::WaitingTask, wire::ListedDag};
use crate::{
    RequestError,
    airflow::{Generation, Page, page_path},
    connection::Request,
};

/// The filter for tasks that count towards a limit.
const ACTIVE_STATES: &str = "state=queued&state=running&state=deferred";
/// The most DAGs whose active tasks are read separately, if those of all DAGs do not fit in one page.
const MAX_DAG_READS: usize = 6;

/// The limits of each DAG in the latest listing. Storing them saves a request for each DAG with waiting tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct ListedLimits(Arc<Mutex<BTreeMap<String, DagLimits>>>);

#[derive(Clone, Copy, Debug)]
struct DagLimits {
    /// It applies to each run in Airflow 3, and to all runs together in Airflow 2.
    max_active_tasks: Option<usize>,
    /// Whether any task sets `max_active_tis_per_dag` or `max_active_tis_per_dagrun`. The API has no more detail.
    has_task_limits: bool,
}

#[derive(Debug, Deserialize)]
struct ActiveTask {
    dag_id: String,
    dag_run_id: String,
    task_id: String,
    state: Option<String>,
}

/// The active tasks that one read of the pools has fetched so far. All pools share them.
#[derive(Debug, Default)]
pub(super) struct ActiveTasks {
    of_all_dags: Option<Page<ActiveTask>>,
    by_dag: BTreeMap<String, Page<ActiveTask>>,
}

impl ListedLimits {
    pub(super) fn replace<'a>(&self, dags: impl Iterator<Item = &'a ListedDag>) {
        let limits = dags.map(|dag| (dag.dag_id.clone(), DagLimits::of(dag))).collect();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = limits;
    }

    fn get(&self, dag_id: &str) -> Option<DagLimits> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(dag_id).copied()
    }
}

impl DagLimits {
    fn of(dag: &ListedDag) -> Self {
        Self {
            max_active_tasks: dag.max_active_tasks.map(|limit| limit.try_into().unwrap_or(0)),
            has_task_limits: dag.has_task_concurrency_limits == Some(true),
        }
    }

    /// Returns whether `task` is certainly below these limits. `active` must be a list that covers its DAG.
    fn allow(self, task: &WaitingTask, active: &Page<ActiveTask>, generation: Generation) -> bool {
        // Any task beyond the page could belong to the same run, or be the same task.
        let unread = active.total_entries.saturating_sub(active.entries.len());
        let in_dag = active.entries.iter().filter(|other| other.dag_id == task.dag_id);
        // A task's own limit is unknown, and may be as low as 1.
        if self.has_task_limits && (unread > 0 || in_dag.clone().any(|other| other.task_id == task.task_id)) {
            return false;
        }
        let shares_limit = |other: &&ActiveTask| {
            let is_in_scope = generation == Generation::Two || other.dag_run_id == task.dag_run_id;
            is_in_scope && other.state.as_deref() != Some("deferred")
        };
        let active_count = unread.saturating_add(in_dag.filter(shares_limit).count());
        // A run at its limit dips below it between the end of a task and the start of the next. So three quarters of
        // the limit count as reaching it.
        self.max_active_tasks.is_none_or(|limit| active_count.saturating_mul(4) < limit.saturating_mul(3))
    }
}

impl AirflowReader {
    /// Returns those of the `waiting` tasks that are certainly below the limits of their DAGs.
    pub(super) async fn select_below_limits(
        &self,
        waiting: Vec<WaitingTask>,
        active: &mut ActiveTasks,
    ) -> Result<Vec<WaitingTask>, RequestError> {
        let mut selected = Vec::new();
        for task in waiting {
            let Some(limits) = self.limits.get(&task.dag_id) else { continue };
            let of_all_dags = match &mut active.of_all_dags {
                Some(page) => page,
                unread @ None => unread.insert(self.read_active_tasks("~").await?),
            };
            let is_incomplete = of_all_dags.entries.len() < of_all_dags.total_entries;
            // One selected task already shows that the pool has a backlog, so save the requests for other pools.
            let may_read_dag = selected.is_empty() && active.by_dag.len() < MAX_DAG_READS;
            if is_incomplete && may_read_dag && !active.by_dag.contains_key(&task.dag_id) {
                active.by_dag.insert(task.dag_id.clone(), self.read_active_tasks(&task.dag_id).await?);
            }
            let page = active.by_dag.get(&task.dag_id).unwrap_or(of_all_dags);
            if limits.allow(&task, page, self.api.generation) {
                selected.push(task);
            }
        }
        Ok(selected)
    }

    /// Reads one page of a DAG's active tasks, in any pool. The ID `~` selects all DAGs.
    async fn read_active_tasks(&self, dag_id: &str) -> Result<Page<ActiveTask>, RequestError> {
        let list = format!("{}/dagRuns/~/taskInstances?{ACTIVE_STATES}", self.dag_path(dag_id));
        self.api.read(&Request::get(page_path(&list, 0))).await
    }
}
