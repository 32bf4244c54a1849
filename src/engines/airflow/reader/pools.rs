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
};
use quorate_types::{Millis, UnixMillis};

/// The most full pools whose backlog is read. Each takes two requests.
const MAX_BACKLOGS: usize = 8;
/// How long no task of a full pool must have ended for it to count as stalled.
const STALL_TIME: Millis = Millis::from_secs(10 * 60);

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
}

impl AirflowReader {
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
        listed.sort_by_key(|pool| std::cmp::Reverse(pool.scheduled_slots));
        let mut backlogs_read = 0;
        let mut pools = Vec::new();
        for pool in listed {
            let slots = u64::try_from(pool.slots).ok();
            let is_full = slots.is_some_and(|slots| pool.occupied_slots >= slots);
            let backlog = if !is_full || pool.scheduled_slots == 0 {
                Some(Backlog::default())
            } else if backlogs_read < MAX_BACKLOGS {
                backlogs_read += 1;
                self.read_backlog(&pool.name, &can_run, now).await?
            } else {
                None
            };
            pools.push(PoolLoad { name: pool.name, slots, used_slots: pool.occupied_slots, backlog });
        }
        Ok(pools)
    }

    async fn read_backlog(
        &self,
        pool: &str,
        can_run: impl Fn(&str) -> bool,
        now: UnixMillis,
    ) -> Result<Option<Backlog>, RequestError> {
        let in_pool = format!("pool={}", percent_encode_value(pool));
        let list = format!("{}?{in_pool}&state=scheduled", self.all_tasks_path());
        let page: Page<WaitingTask> = self.api.read(&Request::get(page_path(&list, 0))).await?;
        let waiting = page.entries.iter().filter(|task| can_run(&task.dag_id)).count() as u64;
        if waiting == 0 {
            // The tasks of paused DAGs may have crowded out the others.
            return Ok((page.entries.len() >= page.total_entries).then(Backlog::default));
        }
        let since = query_time(now.minus(STALL_TIME));
        let ended = format!("{in_pool}&state=success&state=failed&end_date_gte={since}");
        Ok(Some(Backlog { waiting, is_stalled: !self.has_tasks(&ended).await? }))
    }
}
