//! Finds the work pools that have a free slot only because their workers have not polled yet.
//!
//! Invariant: a pool counts as full only if its runs held all its slots at the same instant. Counting the runs that
//! have just ended is not enough: a worker with its own lower limit can end many, and never fill the pool.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{PrefectReader, Queue};
use crate::{
    RequestError,
    reader::time::{Time, to_rfc_3339},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// How long a pool still counts as full after a run has freed a slot. A worker polls about every 10 s by default.
const REFILL_TIME: Millis = Millis::from_secs(30);
const SLOT_HOLDING_STATES: [&str; 2] = ["PENDING", "RUNNING"];

/// A run that holds a slot, or has recently ended.
#[derive(Deserialize)]
pub(super) struct SlotHolder {
    work_pool_id: Option<String>,
    start_time: Option<Time>,
    end_time: Option<Time>,
    #[serde(default)]
    run_count: u64,
    state: Option<State>,
}

#[derive(Deserialize)]
struct State {
    timestamp: Time,
}

impl SlotHolder {
    fn is_in(&self, pool: &Queue) -> bool {
        self.work_pool_id.as_ref() == Some(&pool.id)
    }

    /// Returns whether this run certainly held a slot just before `time`.
    fn held_slot_before(&self, time: UnixMillis) -> bool {
        let Some(end) = self.end_time else {
            // A run without an end is pending or running, and has held its slot at least since it entered
            // that state.
            return self.state.as_ref().is_some_and(|state| state.timestamp.0 < time);
        };
        // A run holds no slot between its attempts, and Prefect records only the start of the first.
        let ran_once = self.run_count == 1;
        ran_once && self.start_time.is_some_and(|start| start.0 < time) && time <= end.0
    }
}

impl PrefectReader {
    /// Returns those of these limited pools that were full within [`REFILL_TIME`]. It takes at most two requests.
    pub(super) async fn select_recently_full<'a>(
        &self,
        mut pools: Vec<&'a Queue>,
    ) -> Result<Vec<&'a Queue>, RequestError> {
        // The time of the listing can be minutes old when the watcher waits for its quota.
        let recently = json!({ "after_": to_rfc_3339(wall_clock().minus(REFILL_TIME)) });

        // Rule out most pools first, so that their active runs do not crowd the second response.
        let ended = self.list_slot_holders(&pools, &json!({ "end_time": recently })).await?;
        pools.retain(|pool| could_have_been_full(pool, &ended));

        // One response has both kinds, so that a run that ends meanwhile is not missed.
        let ended_or_active = json!({
            "operator": "or_",
            "end_time": recently,
            "state": { "type": { "any_": SLOT_HOLDING_STATES } },
        });
        let holders = self.list_slot_holders(&pools, &ended_or_active).await?;
        pools.retain(|pool| was_full(pool, &holders));
        Ok(pools)
    }

    /// Returns one page of these pools' runs. Omitted runs can only make a pool seem less full.
    async fn list_slot_holders(
        &self,
        pools: &[&Queue],
        runs: &Value,
    ) -> Result<Vec<SlotHolder>, RequestError> {
        if pools.is_empty() {
            return Ok(Vec::new());
        }
        let filter = json!({
            "flow_runs": runs,
            "work_pools": { "id": { "any_": Vec::from_iter(pools.iter().map(|pool| &pool.id)) } },
            "sort": "END_TIME_DESC",
        });
        let (page, _) = self.read_page("/flow_runs/filter", &filter, 0).await?;
        Ok(page)
    }
}

/// Returns whether the pool has no more free slots than its `ended` runs have freed.
pub(super) fn could_have_been_full(pool: &Queue, ended: &[SlotHolder]) -> bool {
    let freed = ended.iter().filter(|run| run.is_in(pool)).count() as u64;
    pool.concurrency_limit
        .zip(pool.active_slots)
        .is_some_and(|(limit, used)| used.saturating_add(freed) >= limit)
}

/// Returns whether all the pool's slots were held just before one of its runs ended.
pub(super) fn was_full(pool: &Queue, holders: &[SlotHolder]) -> bool {
    let Some(limit) = pool.concurrency_limit else { return false };
    let its_runs = Vec::from_iter(holders.iter().filter(|run| run.is_in(pool)));
    let count_held_before = |time| its_runs.iter().filter(|run| run.held_slot_before(time)).count() as u64;
    its_runs.iter().filter_map(|run| run.end_time).any(|end| count_held_before(end.0) >= limit)
}
