//! Finds the work queues and deployments whose late runs wait for a pool, and not for a limit of their own.
//!
//! Invariant: a queue or a deployment counts only if its limit is above its pool's. A free slot under a lower limit
//! proves nothing, because a slot is also free from the end of a run until a worker next polls.

use serde::Deserialize;
use serde_json::json;

use super::{PrefectReader, Queue};
use crate::RequestError;

/// The queues and the deployments that would start a late run if their pool had another slot.
#[derive(Default)]
pub(super) struct Startable {
    queues: Vec<Queue>,
    deployments: Vec<Deployment>,
}

#[derive(Deserialize)]
struct Deployment {
    id: String,
    work_pool_name: Option<String>,
    global_concurrency_limit: Option<DeploymentLimit>,
}

#[derive(Deserialize)]
struct DeploymentLimit {
    limit: u64,
    active_slots: u64,
}

impl PrefectReader {
    /// Reads the queues and deployments of these full pools. Prefect's order is not stable between pages, so it can
    /// miss one, whose runs then do not count.
    pub(super) async fn read_startable(&self, pools: &[&Queue]) -> Result<Startable, RequestError> {
        if pools.is_empty() {
            return Ok(Startable::default());
        }
        let filter = json!({
            "flow_runs": { "state": { "name": { "any_": ["Late"] } } },
            "work_pools": { "id": { "any_": Vec::from_iter(pools.iter().map(|pool| &pool.id)) } },
            "sort": "CREATED_DESC",
        });
        let mut deployments: Vec<Deployment> = self.read_all("/deployments/filter", &filter).await?;
        deployments.retain(|deployment| pools.iter().any(|pool| deployment.waits_for(pool)));
        if deployments.is_empty() {
            return Ok(Startable::default());
        }
        // This list has no filter on pools.
        let mut queues: Vec<Queue> = self.read_all("/work_queues/filter", &json!({})).await?;
        queues.retain(|queue| pools.iter().any(|pool| queue.waits_for(pool)));
        Ok(Startable { queues, deployments })
    }
}

impl Startable {
    pub(super) fn deployment_ids(&self) -> Vec<&str> {
        self.deployments.iter().map(|deployment| deployment.id.as_str()).collect()
    }

    pub(super) fn queue_ids(&self, pools: &[&Queue]) -> Vec<&str> {
        let in_pools = self.queues.iter().filter(|queue| pools.iter().any(|pool| queue.is_in(pool)));
        in_pools.map(|queue| queue.id.as_str()).collect()
    }
}

impl Queue {
    fn is_in(&self, pool: &Self) -> bool {
        self.work_pool_id.as_ref() == Some(&pool.id)
    }

    fn waits_for(&self, pool: &Self) -> bool {
        let has_capacity = self.concurrency_limit.is_none_or(|limit| exceeds_pool(limit, pool));
        self.is_in(pool) && has_capacity && !self.holds_runs_back()
    }
}

impl Deployment {
    fn waits_for(&self, pool: &Queue) -> bool {
        let has_capacity =
            |own: &DeploymentLimit| exceeds_pool(own.limit, pool) && own.active_slots < own.limit;
        self.work_pool_name.as_ref() == Some(&pool.name)
            && self.global_concurrency_limit.as_ref().is_none_or(has_capacity)
    }
}

fn exceeds_pool(limit: u64, pool: &Queue) -> bool {
    pool.concurrency_limit.is_some_and(|slots| limit > slots)
}
