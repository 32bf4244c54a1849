//! Reads how full Prefect's work pools are, and whether the runs that wait for a full one are moving.
//!
//! Invariant: the number of requests is bounded, however many pools are full.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use super::PrefectReader;
use crate::{
    RequestError,
    facts::{Backlog, PoolLoad},
    percent_encode_value,
    reader::time::{Time, to_rfc_3339},
};
use quorate_types::UnixMillis;

/// The most pools with a moving backlog that are read in one poll. Each takes up to three requests of a small quota.
const MAX_BACKLOGS: usize = 4;

/// A work pool, or one of its queues.
#[derive(Deserialize)]
struct Queue {
    id: String,
    name: String,
    #[serde(default)]
    is_paused: bool,
    concurrency_limit: Option<u64>,
    active_slots: Option<u64>,
    status: Option<String>,
}

#[derive(Deserialize)]
struct Deployment {
    id: String,
    global_concurrency_limit: Option<DeploymentLimit>,
}

#[derive(Deserialize)]
struct DeploymentLimit {
    limit: u64,
    active_slots: u64,
}

#[derive(Deserialize)]
struct PoolRun {
    work_pool_id: Option<String>,
    work_queue_id: Option<String>,
    deployment_id: Option<String>,
    expected_start_time: Option<Time>,
    end_time: Option<Time>,
}

impl Queue {
    fn holds_runs_back(&self) -> bool {
        let has_no_worker = self.status.as_deref() == Some("NOT_READY");
        self.is_paused || self.is_full() || has_no_worker
    }

    fn is_full(&self) -> bool {
        self.concurrency_limit.zip(self.active_slots).is_some_and(|(limit, used)| used >= limit)
    }
}

impl PrefectReader {
    pub(super) async fn list_pools(&self, now: UnixMillis) -> Result<Vec<PoolLoad>, RequestError> {
        let listed: Vec<Queue> = self.read_all("/work_pools/filter", &json!({})).await?;
        let mut full = Vec::from_iter(listed.iter().filter(|pool| pool.is_full() && !pool.is_paused));
        // A pool of one slot never grows.
        full.sort_by_key(|pool| pool.concurrency_limit <= Some(1));
        let (late, has_all_runs) = self.list_late_runs(&full).await?;
        let last_ends = self.read_last_ends(&full, now).await?;
        let mut backlogs = BTreeMap::new();
        let mut backlogs_read = 0;
        for pool in full {
            let own = Vec::from_iter(late.iter().filter(|run| run.work_pool_id.as_ref() == Some(&pool.id)));
            let last_end = last_ends.get(&pool.id).copied();
            let backlog = if own.is_empty() && has_all_runs {
                Some(Backlog::default())
            } else if !own.is_empty() && !is_moving(&own, last_end, now) {
                // Hung pools must not use up the requests.
                Some(Backlog { waiting: own.len() as u64, is_moving: false })
            } else if backlogs_read < MAX_BACKLOGS {
                backlogs_read += 1;
                Some(self.read_backlog(pool, own, last_end, now).await?)
            } else {
                None
            };
            backlogs.insert(&pool.id, backlog);
        }
        // A server that does not count the active slots cannot show that a pool is full.
        let to_load = |pool: &Queue| {
            Some(PoolLoad {
                name: pool.name.clone(),
                slots: pool.concurrency_limit,
                used_slots: pool.active_slots?,
                backlog: backlogs.get(&pool.id).copied().unwrap_or(Some(Backlog::default())),
            })
        };
        Ok(listed.iter().filter_map(to_load).collect())
    }

    /// Returns the oldest late runs of these pools, and whether there are no others.
    async fn list_late_runs(&self, pools: &[&Queue]) -> Result<(Vec<PoolRun>, bool), RequestError> {
        if pools.is_empty() {
            return Ok((Vec::new(), true));
        }
        let filter = json!({
            "flow_runs": { "state": { "name": { "any_": ["Late"] } } },
            "work_pools": { "id": { "any_": Vec::from_iter(pools.iter().map(|pool| &pool.id)) } },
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
        Ok(newest_first
            .into_iter()
            .rev()
            .filter_map(|run| Some((run.work_pool_id?, run.end_time?.0)))
            .collect())
    }

    /// Leaves out the runs that their queue or their deployment holds back, which more slots would not start.
    async fn read_backlog(
        &self,
        pool: &Queue,
        late: Vec<&PoolRun>,
        last_end: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<Backlog, RequestError> {
        // The runs of other pools may have crowded out this one's.
        let mut alone = Vec::new();
        if late.is_empty() {
            (alone, _) = self.list_late_runs(&[pool]).await?;
        }
        let mut late = Vec::from_iter(late.into_iter().chain(&alone));
        let path = format!("/work_pools/{}/queues/filter", percent_encode_value(&pool.name));
        let (queues, _) = self.read_page::<Queue>(&path, &json!({}), 0).await?;
        for queue in queues.iter().filter(|queue| queue.holds_runs_back()) {
            late.retain(|run| run.work_queue_id.as_ref() != Some(&queue.id));
        }
        let ids = Vec::from_iter(late.iter().filter_map(|run| run.deployment_id.as_ref()));
        if ids.is_empty() {
            return Ok(Backlog::default());
        }
        let filter = json!({ "deployments": { "id": { "any_": ids } } });
        let (deployments, _) = self.read_page::<Deployment>("/deployments/filter", &filter, 0).await?;
        for Deployment { id, global_concurrency_limit } in &deployments {
            if global_concurrency_limit.as_ref().is_some_and(|own| own.active_slots >= own.limit) {
                late.retain(|run| run.deployment_id.as_ref() != Some(id));
            }
        }
        Ok(Backlog { waiting: late.len() as u64, is_moving: is_moving(&late, last_end, now) })
    }
}

fn is_moving(late: &[&PoolRun], last_end: Option<UnixMillis>, now: UnixMillis) -> bool {
    let oldest_wait = late.iter().filter_map(|run| Some(run.expected_start_time?.0)).min();
    last_end > Some(Backlog::moving_since(oldest_wait, now))
}
