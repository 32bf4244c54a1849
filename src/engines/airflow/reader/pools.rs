//! Reads how full Airflow's pools are, and whether the work that waits for a full one is moving.
//!
//! Invariant: the number of requests is bounded, however many pools are full.

use serde::Deserialize;

use super::{AirflowReader, query_time};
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
/// The most further pages, for all pools together, that are read to get past the tasks of paused DAGs.
const MAX_EXTRA_PAGES: usize = 12;
/// The filter for tasks that have worked and then ended. `duration_gte` leaves out those that the scheduler ends at
/// once, without a slot: empty tasks, and those that a branch skips.
const ENDED_AFTER_WORK: &str = "state=success&state=failed&state=skipped&duration_gte=0.01";

#[derive(Debug, Deserialize)]
pub(super) struct ListedPool {
    name: String,
    /// -1 means unlimited.
    slots: i64,
    occupied_slots: u64,
    /// It includes the tasks of paused DAGs, which do not start even if a slot is free.
    scheduled_slots: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct WaitingTask {
    dag_id: String,
    pool_slots: u64,
    /// Airflow 2 lacks it.
    scheduled_when: Option<Time>,
}

impl ListedPool {
    fn filter(&self) -> String {
        format!("pool={}", percent_encode_value(&self.name))
    }

    /// Returns the number of free slots. Airflow gives a pool without a limit the size -1.
    fn open_slots(&self) -> u64 {
        u64::try_from(self.slots).map_or(u64::MAX, |slots| slots.saturating_sub(self.occupied_slots))
    }
}

impl AirflowReader {
    /// Reads the load of every pool. A backlog takes two more requests, so only [`MAX_BACKLOGS`] are read,
    /// and the others are unknown.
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
        let mut extra_pages = MAX_EXTRA_PAGES;
        let mut pools = Vec::new();
        for pool in listed {
            let slots = u64::try_from(pool.slots).ok();
            let backlog = if pool.scheduled_slots <= pool.open_slots() {
                // Every waiting task has a free slot.
                Some(Backlog::default())
            } else if backlogs_read < MAX_BACKLOGS {
                backlogs_read += 1;
                self.read_backlog(&pool, &can_run, &mut extra_pages, now).await?
            } else {
                None
            };
            pools.push(PoolLoad { name: pool.name, slots, used_slots: pool.occupied_slots, backlog });
        }
        Ok(pools)
    }

    /// Counts the tasks that wait because `pool` is full, and checks whether its tasks are still ending.
    /// `can_run` is false for the ID of a paused DAG. `extra_pages` is a budget of requests that all pools
    /// share, and the result is `None` if it runs out.
    async fn read_backlog(
        &self,
        pool: &ListedPool,
        can_run: impl Fn(&str) -> bool,
        extra_pages: &mut usize,
        now: UnixMillis,
    ) -> Result<Option<Backlog>, RequestError> {
        let Some(unpaused) = self.find_unpaused_tasks(pool, can_run, extra_pages).await? else {
            return Ok(None);
        };
        // A task may need several slots. If enough are free, it waits for something else, such as its DAG's
        // concurrency limit. If not, it counts even if its DAG is at that limit too. Otherwise a pool that
        // has grown to the DAG's limit would show no backlog, shrink while its slots are in use, and grow
        // again.
        let blocked_by_pool =
            Vec::from_iter(unpaused.iter().filter(|task| task.pool_slots > pool.open_slots()));
        let waiting = blocked_by_pool.len() as u64;
        if waiting == 0 {
            return Ok(Some(Backlog::default()));
        }
        // The backlog is moving if one of the pool's tasks has ended recently, while these were waiting.
        let oldest_wait =
            blocked_by_pool.iter().filter_map(|task| task.scheduled_when).map(|time| time.0).min();
        let since = query_time(Backlog::moving_since(oldest_wait, now));
        let ended = format!("{}&{ENDED_AFTER_WORK}&end_date_gte={since}", pool.filter());
        Ok(Some(Backlog { waiting, is_moving: self.has_tasks(&ended).await? }))
    }

    /// Returns the scheduled tasks of unpaused DAGs from the first page that has any, because Airflow cannot filter
    /// by that. Each page after the first uses up one of `extra_pages`. Returns `None` if those run out.
    async fn find_unpaused_tasks(
        &self,
        pool: &ListedPool,
        can_run: impl Fn(&str) -> bool,
        extra_pages: &mut usize,
    ) -> Result<Option<Vec<WaitingTask>>, RequestError> {
        let list = format!("{}?{}&state=scheduled", self.all_tasks_path(), pool.filter());
        let mut offset = 0;
        loop {
            let page: Page<WaitingTask> = self.api.read(&Request::get(page_path(&list, offset))).await?;
            offset += page.entries.len();
            let is_last_page = page.entries.is_empty() || offset >= page.total_entries;
            let unpaused = Vec::from_iter(page.entries.into_iter().filter(|task| can_run(&task.dag_id)));
            // With a free slot, only a task that needs several could be blocked. That does not justify more requests
            // at every poll for as long as a DAG stays paused.
            if !unpaused.is_empty() || is_last_page || pool.open_slots() > 0 {
                return Ok(Some(unpaused));
            }
            if *extra_pages == 0 {
                return Ok(None);
            }
            *extra_pages -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router, extract::RawQuery, routing::get};
    use serde_json::{Value, json};

    use super::{AirflowReader, Backlog, UnixMillis};
    use crate::{
        Login,
        airflow::AirflowApi,
        testing::{LIMITS, serve},
    };

    fn tasks(count: usize, state: &str) -> Vec<Value> {
        let task = json!({"dag_id": "etl", "dag_run_id": "today", "task_id": "load", "state": state, "pool_slots": 1});
        vec![task; count]
    }

    /// Reads the backlog of a pool whose `slots` are all used by one run, which has three more tasks waiting.
    /// The DAG has Airflow's default limit of 16 active tasks.
    async fn read_backlog(slots: usize, other_tasks: Vec<Value>) -> Backlog {
        let all_tasks = [tasks(slots, "running"), tasks(3, "scheduled"), other_tasks].concat();
        let list_tasks = async move |RawQuery(query): RawQuery| {
            let query = query.unwrap();
            let matches =
                |task: &&Value| query.contains(&format!("state={}&", task["state"].as_str().unwrap()));
            let found = Vec::from_iter(all_tasks.iter().filter(matches));
            Json(json!({"task_instances": found, "total_entries": found.len()}))
        };
        let dag = json!({"dag_id": "etl", "max_active_tasks": 16});
        let pool = json!({"name": "db", "slots": slots, "occupied_slots": slots, "scheduled_slots": 3});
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
    async fn a_backlog_remains_when_its_pool_has_doubled_and_is_full_again() {
        for slots in [6, 12, 8, 16] {
            let backlog = read_backlog(slots, tasks(1, "success")).await;
            assert_eq!(backlog.waiting, 3, "{slots} slots");
            assert!(backlog.is_moving, "{slots} slots");
        }
    }

    #[tokio::test]
    async fn the_tasks_of_a_paused_dag_hide_a_backlog_only_in_a_full_pool_and_beyond_the_extra_pages() {
        // The pool has 4 slots. The columns are its used slots, the tasks of a paused DAG, and those behind them.
        let rows = [
            (0, 5_000, 0, Some(0)),
            (3, 5_000, 0, Some(0)),
            (4, 110, 0, Some(0)),
            (4, 1_024, 3, Some(3)),
            (4, 5_000, 3, None),
        ];
        for (used, paused, unpaused, waiting) in rows {
            let frozen = vec![json!({"dag_id": "paused", "pool_slots": 1}); paused];
            let scheduled = [frozen, tasks(unpaused, "scheduled")].concat();
            let pool =
                json!({"name": "db", "slots": 4, "occupied_slots": used, "scheduled_slots": scheduled.len()});
            let list_tasks = async move |RawQuery(query): RawQuery| {
                let offset =
                    query.unwrap().split_once("offset=").map_or(0, |(_, offset)| offset.parse().unwrap());
                let page = Vec::from_iter(scheduled.iter().skip(offset).take(100));
                Json(json!({"task_instances": page, "total_entries": scheduled.len()}))
            };
            let airflow = Router::new()
                .route("/api/v2/pools", get(Json(json!({"pools": [pool], "total_entries": 1}))))
                .route("/api/v2/dags/{dag}/dagRuns/~/taskInstances", get(list_tasks));
            let reader =
                AirflowReader::new(AirflowApi::new(serve(airflow).await, Login::Anonymous, LIMITS.timeout));
            let pools = reader.list_pools(|dag| dag != "paused", UnixMillis::ZERO).await.unwrap();
            assert_eq!(
                pools[0].backlog.map(|backlog| backlog.waiting),
                waiting,
                "{used} used, {paused} paused"
            );
        }
    }

    #[tokio::test]
    async fn a_backlog_moves_however_its_tasks_end() {
        for (state, is_moving) in [("success", true), ("failed", true), ("skipped", true), ("running", false)]
        {
            assert_eq!(read_backlog(2, tasks(1, state)).await.is_moving, is_moving, "{state}");
        }
    }
}
