//! Reads how full Prefect's work pools are, and whether the runs that wait for a full one are moving.
//!
//! Invariant: the number of requests is bounded, however many pools are full.

mod inner_limits;
mod occupancy;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use self::inner_limits::Startable;
use super::PrefectReader;
use crate::{
    RequestError,
    facts::{Backlog, PoolLoad},
    reader::time::{Time, to_rfc_3339},
};
use quorate_types::UnixMillis;

/// The most pages of late runs that one poll reads. Each takes a request of a small quota.
const MAX_PAGES_OF_LATE_RUNS: usize = 3;

/// A work pool, or one of its queues.
#[derive(Deserialize)]
struct Queue {
    id: String,
    name: String,
    /// The pool of a queue.
    work_pool_id: Option<String>,
    #[serde(default)]
    is_paused: bool,
    concurrency_limit: Option<u64>,
    active_slots: Option<u64>,
    status: Option<String>,
}

#[derive(Deserialize)]
struct PoolRun {
    work_pool_id: Option<String>,
    expected_start_time: Option<Time>,
    end_time: Option<Time>,
}

impl PoolRun {
    fn is_in(&self, pool: &Queue) -> bool {
        self.work_pool_id.as_ref() == Some(&pool.id)
    }
}

impl Queue {
    /// Returns whether this pool or queue can start runs: a worker polls it, and it is not paused.
    fn is_served(&self) -> bool {
        let has_worker = self.status.as_deref() != Some("NOT_READY");
        has_worker && !self.is_paused
    }

    fn is_full(&self) -> bool {
        self.concurrency_limit.zip(self.active_slots).is_some_and(|(limit, used)| used >= limit)
    }
}

impl PrefectReader {
    /// Reads the load of every work pool, and the backlog of those that are full, or were a moment ago.
    pub(super) async fn list_pools(&self, now: UnixMillis) -> Result<Vec<PoolLoad>, RequestError> {
        let listed: Vec<Queue> = self.read_all("/work_pools/filter", &json!({})).await?;
        let limited = listed.iter().filter(|pool| pool.concurrency_limit.is_some() && !pool.is_paused);
        let (mut full, with_free_slots): (Vec<_>, Vec<_>) = limited.partition(|pool| pool.is_full());
        full.extend(self.select_recently_full(with_free_slots).await?);
        let backlogs = self.read_backlogs(&full, now).await?;
        // A pool is left out if the server does not count its active slots.
        let to_load = |pool: &Queue| {
            Some(PoolLoad {
                name: pool.name.clone(),
                slots: pool.concurrency_limit,
                used_slots: pool.active_slots?,
                backlog: match backlogs.get(&pool.id) {
                    Some(backlog_if_read) => *backlog_if_read,
                    // The pool has not been full, or is paused, so nothing waits for one of its slots.
                    None => Some(Backlog::default()),
                },
            })
        };
        Ok(listed.iter().filter_map(to_load).collect())
    }

    /// Returns the backlog of each of these full pools by its ID, or `None` if its late runs were not read.
    async fn read_backlogs(
        &self,
        pools: &[&Queue],
        now: UnixMillis,
    ) -> Result<BTreeMap<String, Option<Backlog>>, RequestError> {
        let startable = self.read_startable(pools).await?;
        let (late, unread) = self.read_late_runs(pools, &startable).await?;
        let last_ends = self.read_last_ends(pools, now).await?;
        let mut backlogs = BTreeMap::new();
        for pool in pools {
            let its_runs = Vec::from_iter(late.iter().filter(|run| run.is_in(pool)));
            let last_end = last_ends.get(&pool.id).copied();
            let is_moving = !its_runs.is_empty() && is_moving(&its_runs, last_end, now);
            let was_read = !unread.iter().any(|other| other.id == pool.id);
            let backlog = Backlog { waiting: its_runs.len() as u64, is_moving };
            backlogs.insert(pool.id.clone(), was_read.then_some(backlog));
        }
        Ok(backlogs)
    }

    /// Reads up to [`MAX_PAGES_OF_LATE_RUNS`] pages of late runs. Returns those runs, and the pools that are
    /// still unread: no page had a run of theirs, or showed that they have none.
    async fn read_late_runs<'a>(
        &self,
        pools: &[&'a Queue],
        startable: &Startable,
    ) -> Result<(Vec<PoolRun>, Vec<&'a Queue>), RequestError> {
        // A few pools can fill a page, so each further page is only for the pools that have not appeared yet.
        let mut late = Vec::new();
        let mut unread = pools.to_vec();
        for page_number in 0..MAX_PAGES_OF_LATE_RUNS {
            let mut asked = unread.clone();
            // No policy grows a pool of one slot, so its queue must not use up the further pages.
            let can_grow = |pool: &&Queue| pool.concurrency_limit.is_some_and(|slots| slots > 1);
            if page_number > 0 && asked.iter().any(can_grow) {
                asked.retain(can_grow);
            }
            let (page, has_all_runs) = self.list_late_runs(&asked, startable).await?;
            let is_read = |pool: &Queue| {
                let was_asked = asked.iter().any(|other| other.id == pool.id);
                was_asked && (has_all_runs || page.iter().any(|run| run.is_in(pool)))
            };
            unread.retain(|pool| !is_read(pool));
            late.extend(page);
        }
        Ok((late, unread))
    }

    /// Returns the oldest late runs that more slots in these pools would start, and whether there are no others.
    async fn list_late_runs(
        &self,
        pools: &[&Queue],
        startable: &Startable,
    ) -> Result<(Vec<PoolRun>, bool), RequestError> {
        let queue_ids = startable.queue_ids(pools);
        if queue_ids.is_empty() {
            return Ok((Vec::new(), true));
        }
        // The server leaves out the runs that are held back, so that they cannot fill the page.
        let filter = json!({
            "flow_runs": {
                "state": { "name": { "any_": ["Late"] } },
                "deployment_id": { "any_": startable.deployment_ids() },
            },
            "work_pool_queues": { "id": { "any_": queue_ids } },
            "sort": "EXPECTED_START_TIME_ASC",
        });
        self.read_page("/flow_runs/filter", &filter, 0).await
    }

    /// Returns when a run last ended in each of these pools, by ID, if that was recently.
    async fn read_last_ends(
        &self,
        pools: &[&Queue],
        now: UnixMillis,
    ) -> Result<BTreeMap<String, UnixMillis>, RequestError> {
        if pools.is_empty() {
            return Ok(BTreeMap::new());
        }
        let filter = json!({
            "flow_runs": {
                "state": { "type": { "any_": ["COMPLETED", "FAILED"] } },
                "end_time": { "after_": to_rfc_3339(Backlog::moving_since(None, now)) },
            },
            "work_pools": { "id": { "any_": Vec::from_iter(pools.iter().map(|pool| &pool.id)) } },
            "sort": "END_TIME_DESC",
        });
        let (newest_first, _) = self.read_page::<PoolRun>("/flow_runs/filter", &filter, 0).await?;
        // Collect oldest first, so that each pool's newest end overwrites the others.
        Ok(newest_first
            .into_iter()
            .rev()
            .filter_map(|run| Some((run.work_pool_id?, run.end_time?.0)))
            .collect())
    }
}

/// Returns whether a pool still frees slots for its `late` runs. `last_end` is when one of its runs last
/// ended.
fn is_moving(late: &[&PoolRun], last_end: Option<UnixMillis>, now: UnixMillis) -> bool {
    let oldest_wait = late.iter().filter_map(|run| Some(run.expected_start_time?.0)).min();
    // `None` is less than any time, so a pool without a recent end is not moving.
    last_end > Some(Backlog::moving_since(oldest_wait, now))
}

/// Evaluates each pool in one object with all lists, and discards the results. It is for the fuzz target.
pub(in crate::reader) fn translate_pools(json: &Value, now: UnixMillis) {
    let queues: Vec<Queue> = Vec::deserialize(&json["work_queues"]).unwrap_or_default();
    let deployments = Vec::deserialize(&json["deployments"]).unwrap_or_default();
    let holders = Vec::deserialize(&json["flow_runs"]).unwrap_or_default();
    let late: Vec<PoolRun> = Vec::deserialize(&json["flow_runs"]).unwrap_or_default();
    for pool in &queues {
        pool.is_tightest(&queues, &deployments);
        occupancy::could_have_been_full(pool, &holders);
        occupancy::was_full(pool, &holders);
        is_moving(&Vec::from_iter(late.iter().filter(|run| run.is_in(pool))), Some(now), now);
    }
}
