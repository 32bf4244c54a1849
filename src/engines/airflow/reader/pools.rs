//! Reads how full Airflow's pools are, and whether the work that waits for a full one is moving.
//!
//! Invariant: the number of requests is bounded, however many pools are full.

use serde::Deserialize;

use super::{AirflowReader, query_time, task_limits::ActiveTasks};
use crate::{
    RequestError,
    airflow::{Page, page_path},
    connection::Request,
    facts::{Backlog, PoolLoad},
    percent_encode_value,
    reader::time::Time,
};
use quorate_types::UnixMillis;

/// The most full pools whose backlog is read. Each takes two requests.
const MAX_BACKLOGS: usize = 16;
/// The filter for tasks that have worked and then ended. `duration_gte` leaves out those that the scheduler ends at
/// once, without a slot: empty tasks, and those that a branch skips.
const ENDED_AFTER_WORK: &str = "state=success&state=failed&state=skipped&duration_gte=0.01";

#[derive(Debug, Deserialize)]
struct ListedPool {
    name: String,
    /// -1 means unlimited.
    slots: i64,
    occupied_slots: u64,
    /// It includes the tasks of paused DAGs, which do not start even if a slot is free.
    scheduled_slots: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct WaitingTask {
    pub(super) dag_id: String,
    pub(super) dag_run_id: String,
    pub(super) task_id: String,
    pool_slots: u64,
    /// Airflow 2 lacks it.
    scheduled_when: Option<Time>,
}

impl ListedPool {
    fn open_slots(&self) -> u64 {
        u64::try_from(self.slots).map_or(u64::MAX, |slots| slots.saturating_sub(self.occupied_slots))
    }
}

impl AirflowReader {
    /// Reads the load of every pool. A backlog takes two more requests, so only [`MAX_BACKLOGS`] are read,
    /// and the others are unknown. The DAGs must have been listed before, because the listing has their limits.
    pub(super) async fn list_pools(
        &self,
        can_run: impl Fn(&str) -> bool,
        now: UnixMillis,
    ) -> Result<Vec<PoolLoad>, RequestError> {
        let list = format!("{}/pools?order_by=id", self.base());
        let listed = match self.api.list(&list, |pool: &ListedPool| pool.name.clone()).await {
            // Airflow 2 cannot list its pools while one is unlimited. That is permanent, and no fault to page for.
            Err(RequestError::Refused { excerpt, .. }) if excerpt.contains("inf is not of type") => {
                return Ok(Vec::new());
            }
            other => other?,
        };
        let mut listed = Vec::from_iter(listed.into_values());
        // Put first the fullest pools that a policy may grow. It never grows `default_pool` or a single slot.
        listed.sort_by_key(|pool| {
            let is_fixed = pool.slots <= 1 || pool.name == "default_pool";
            (is_fixed, pool.open_slots(), std::cmp::Reverse(pool.scheduled_slots))
        });
        let mut backlogs_read = 0;
        let mut active = ActiveTasks::default();
        let mut pools = Vec::new();
        for pool in listed {
            let slots = u64::try_from(pool.slots).ok();
            let backlog = if pool.scheduled_slots <= pool.open_slots() {
                // Every waiting task has a free slot.
                Some(Backlog::default())
            } else if backlogs_read < MAX_BACKLOGS {
                backlogs_read += 1;
                self.read_backlog(&pool, &can_run, &mut active, now).await?
            } else {
                None
            };
            pools.push(PoolLoad { name: pool.name, slots, used_slots: pool.occupied_slots, backlog });
        }
        Ok(pools)
    }

    /// Counts the tasks that wait because `pool` is full, and checks whether its tasks are still ending.
    /// Returns `None` if that cannot be determined. `can_run` is false for the ID of a paused DAG.
    async fn read_backlog(
        &self,
        pool: &ListedPool,
        can_run: impl Fn(&str) -> bool,
        active: &mut ActiveTasks,
        now: UnixMillis,
    ) -> Result<Option<Backlog>, RequestError> {
        let in_pool = format!("pool={}", percent_encode_value(&pool.name));
        let list = format!("{}?{in_pool}&state=scheduled", self.all_tasks_path());
        let page: Page<WaitingTask> = self.api.read(&Request::get(page_path(&list, 0))).await?;
        let has_more_pages = page.entries.len() < page.total_entries;
        let mut tasks = page.entries;
        tasks.retain(|task| can_run(&task.dag_id));
        // If the tasks of paused DAGs fill the whole page, others may be waiting on later pages.
        if tasks.is_empty() && has_more_pages {
            return Ok(None);
        }
        // A task may need several slots. One that fits waits for something else.
        tasks.retain(|task| task.pool_slots > pool.open_slots());
        // A full pool is not the cause of a wait if the task is also at a limit of its DAG.
        let blocked_by_pool = self.select_below_limits(tasks, active).await?;
        let waiting = blocked_by_pool.len() as u64;
        if waiting == 0 {
            return Ok(Some(Backlog::default()));
        }
        // The backlog is moving if one of the pool's tasks has ended recently, while these were waiting.
        let oldest_wait =
            blocked_by_pool.iter().filter_map(|task| task.scheduled_when).map(|time| time.0).min();
        let since = query_time(Backlog::moving_since(oldest_wait, now));
        let ended = format!("{in_pool}&{ENDED_AFTER_WORK}&end_date_gte={since}");
        Ok(Some(Backlog { waiting, is_moving: self.has_tasks(&ended).await? }))
    }
}

#[cfg(test)]
mod tests {
    use axum::{
        Json, Router,
        extract::{Path, RawQuery},
        routing::get,
    };
    use serde_json::{Value, json};

    use super::{AirflowReader, Backlog, UnixMillis};
    use crate::{
        Login,
        airflow::{AirflowApi, PAGE_SIZE},
        testing::{LIMITS, serve},
    };

    /// Returns `count` instances of one task. `name` is `DAG/run/task`.
    fn tasks(count: usize, name: &str, state: &str) -> Vec<Value> {
        let ids = Vec::from_iter(name.split('/'));
        let task = json!({"dag_id": ids[0], "dag_run_id": ids[1], "task_id": ids[2], "state": state, "pool_slots": 1});
        vec![task; count]
    }

    /// Reads the backlog of a full pool, for which three instances of `etl/today/load` wait.
    async fn read_backlog(has_task_limits: bool, other_tasks: Vec<Value>) -> Backlog {
        let all_tasks = [tasks(3, "etl/today/load", "scheduled"), other_tasks].concat();
        let list_tasks = async move |Path(dag): Path<String>, RawQuery(query): RawQuery| {
            let query = query.unwrap();
            let matches = |task: &&Value| {
                let state = format!("state={}&", task["state"].as_str().unwrap());
                query.contains(&state) && (dag == "~" || task["dag_id"] == dag)
            };
            let found = Vec::from_iter(all_tasks.iter().filter(matches));
            Json(json!({"task_instances": found[..found.len().min(PAGE_SIZE)], "total_entries": found.len()}))
        };
        let dag =
            json!({"dag_id": "etl", "max_active_tasks": 16, "has_task_concurrency_limits": has_task_limits});
        let pool = json!({"name": "db", "slots": 2, "occupied_slots": 2, "scheduled_slots": 3});
        let airflow = Router::new()
            .route("/api/v2/dags", get(Json(json!({"dags": [dag], "total_entries": 1}))))
            .route("/api/v2/pools", get(Json(json!({"pools": [pool], "total_entries": 1}))))
            .route("/api/v2/dags/{dag}/dagRuns/~/taskInstances", get(list_tasks));
        let reader =
            AirflowReader::new(AirflowApi::new(serve(airflow).await, Login::Anonymous, LIMITS.timeout));
        reader.list_dags(UnixMillis::ZERO).await.unwrap();
        reader.list_pools(|_| true, UnixMillis::ZERO).await.unwrap().remove(0).backlog.unwrap()
    }

    #[tokio::test]
    async fn tasks_at_a_limit_of_their_dag_do_not_wait_for_the_pool() {
        let crowd = || tasks(150, "other/today/load", "running");
        let rows = [
            (false, tasks(8, "etl/today/load", "running"), 3),
            (false, tasks(16, "etl/today/extract", "running"), 0),
            // One task has just ended, and the next has not started yet.
            (false, tasks(15, "etl/today/load", "running"), 0),
            (false, tasks(16, "etl/yesterday/load", "running"), 3),
            (false, tasks(16, "etl/today/load", "deferred"), 3),
            (true, tasks(2, "etl/today/load", "running"), 0),
            (true, tasks(1, "etl/yesterday/load", "deferred"), 0),
            (true, tasks(2, "etl/today/extract", "running"), 3),
            // The active tasks of all DAGs do not fit in one page.
            (true, crowd(), 3),
            (false, [crowd(), tasks(16, "etl/today/load", "queued")].concat(), 0),
            (
                false,
                [tasks(100, "etl/yesterday/load", "running"), tasks(16, "etl/today/load", "running")]
                    .concat(),
                0,
            ),
        ];
        for (row, (has_task_limits, active, expected)) in rows.into_iter().enumerate() {
            assert_eq!(read_backlog(has_task_limits, active).await.waiting, expected, "row {row}");
        }
    }

    #[tokio::test]
    async fn a_backlog_moves_however_its_tasks_end() {
        for (state, is_moving) in [("success", true), ("failed", true), ("skipped", true), ("running", false)]
        {
            let backlog = read_backlog(false, tasks(1, "etl/today/load", state)).await;
            assert_eq!(backlog.is_moving, is_moving, "{state}");
        }
    }
}
