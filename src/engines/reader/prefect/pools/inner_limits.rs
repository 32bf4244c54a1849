//! Finds the work queues and deployments whose late runs wait for a pool, and not for a limit of their own.
//!
//! Invariant: late runs count only if their own limits add up to more than their pool's. Otherwise a free slot under
//! such a limit proves nothing, because a slot is also free from the end of a run until a worker next polls.

use serde::Deserialize;
use serde_json::json;

use super::{PrefectReader, Queue};
use crate::RequestError;

const UNLIMITED: u64 = u64::MAX;

/// The queues and the deployments that would start a late run if their pool had another slot.
#[derive(Default)]
pub(super) struct Startable {
    queues: Vec<Queue>,
    deployments: Vec<Deployment>,
}

#[derive(Deserialize)]
pub(super) struct Deployment {
    id: String,
    work_pool_name: Option<String>,
    work_queue_name: Option<String>,
    global_concurrency_limit: Option<DeploymentLimit>,
}

#[derive(Deserialize)]
struct DeploymentLimit {
    limit: u64,
    active_slots: u64,
}

impl PrefectReader {
    /// Returns the queues and deployments whose late runs would start if these full pools had more slots,
    /// because their own limits leave room. Prefect's order is not stable between pages, so it can miss one,
    /// whose runs then do not count.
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
        if deployments.iter().all(Deployment::is_full) {
            return Ok(Startable::default());
        }
        // This list has no filter on pools.
        let all_queues: Vec<Queue> = self.read_all("/work_queues/filter", &json!({})).await?;
        let mut served: Vec<Queue> = all_queues.into_iter().filter(Queue::is_served).collect();
        // Growing a pool helps only if its limit is tighter than those of its queues and deployments.
        let limiting = Vec::from_iter(pools.iter().filter(|pool| pool.is_tightest(&served, &deployments)));
        served.retain(|queue| {
            let has_late_runs = |pool| deployments.iter().any(|late| late.is_in(pool, queue));
            !queue.is_full() && limiting.iter().any(|pool| has_late_runs(pool))
        });
        deployments.retain(|deployment| !deployment.is_full());
        Ok(Startable { queues: served, deployments })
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

    /// Returns whether this pool's limit is what holds back the `late` deployments, so that a larger pool
    /// would help. That is so if their own limits and those of their queues together allow more runs than the
    /// pool does.
    ///
    /// For example, a pool of 5 has two late deployments. With a limit of 2 each, they can use only 4 slots,
    /// and the result is `false`. With a limit of 3 each, it is `true`.
    pub(super) fn is_tightest(&self, queues: &[Self], late: &[Deployment]) -> bool {
        let allowed_in = |queue: &Self| {
            let its_deployments = late.iter().filter(|deployment| deployment.is_in(self, queue));
            let by_deployments = its_deployments.map(Deployment::limit).fold(0, u64::saturating_add);
            by_deployments.min(queue.concurrency_limit.unwrap_or(UNLIMITED))
        };
        let allowed = queues.iter().map(allowed_in).fold(0, u64::saturating_add);
        allowed > self.concurrency_limit.unwrap_or(UNLIMITED)
    }
}

impl Deployment {
    fn is_in(&self, pool: &Queue, queue: &Queue) -> bool {
        queue.is_in(pool)
            && self.work_pool_name.as_ref() == Some(&pool.name)
            && self.work_queue_name.as_deref().unwrap_or("default") == queue.name
    }

    fn limit(&self) -> u64 {
        self.global_concurrency_limit.as_ref().map_or(UNLIMITED, |own| own.limit)
    }

    fn is_full(&self) -> bool {
        self.global_concurrency_limit.as_ref().is_some_and(|own| own.active_slots >= own.limit)
    }
}
