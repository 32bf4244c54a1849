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
struct WaitingTask {
    dag_id: String,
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
        let mut pools = Vec::new();
        for pool in listed {
            let slots = u64::try_from(pool.slots).ok();
            let backlog = if pool.scheduled_slots <= pool.open_slots() {
                // Every waiting task has a free slot.
                Some(Backlog::default())
            } else if backlogs_read < MAX_BACKLOGS {
                backlogs_read += 1;
                self.read_backlog(&pool, &can_run, now).await?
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
        now: UnixMillis,
    ) -> Result<Option<Backlog>, RequestError> {
        let in_pool = format!("pool={}", percent_encode_value(&pool.name));
        let list = format!("{}?{in_pool}&state=scheduled", self.all_tasks_path());
        let page: Page<WaitingTask> = self.api.read(&Request::get(page_path(&list, 0))).await?;
        let unpaused = Vec::from_iter(page.entries.iter().filter(|task| can_run(&task.dag_id)));
        // A task may need several slots. One that fits waits for something else, such as its DAG's limit.
        let blocked_by_pool =
            Vec::from_iter(unpaused.iter().filter(|task| task.pool_slots > pool.open_slots()));
        let waiting = blocked_by_pool.len() as u64;
        if waiting == 0 {
            // If the tasks of paused DAGs fill the whole page, others may be waiting on later pages.
            let is_crowded_out = unpaused.is_empty() && page.entries.len() < page.total_entries;
            return Ok(if is_crowded_out { None } else { Some(Backlog::default()) });
        }
        // The backlog is moving if one of the pool's tasks has ended recently, while these were waiting.
        let oldest_wait =
            blocked_by_pool.iter().filter_map(|task| task.scheduled_when).map(|time| time.0).min();
        let since = query_time(Backlog::moving_since(oldest_wait, now));
        // `duration_gte` leaves out empty tasks, which the scheduler ends at once, without a slot.
        let ended = format!("{in_pool}&state=success&state=failed&duration_gte=0.01&end_date_gte={since}");
        Ok(Some(Backlog { waiting, is_moving: self.has_tasks(&ended).await? }))
    }
}
