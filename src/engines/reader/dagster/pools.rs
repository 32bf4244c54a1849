//! Reads how full Dagster's concurrency pools are, and whether the work that waits for a full one is moving.
//!
//! Invariant: it takes one request, and a second only while work waits.

use std::{collections::BTreeMap, sync::PoisonError};

use serde::Deserialize;
use serde_json::{Value, json};

use super::DagsterReader;
use crate::{
    RequestError,
    discovery::{TagLimits, limits_runs, needs_pool},
    facts::{Backlog, PoolLoad},
    reader::time::from_seconds,
};
use quorate_types::{Millis, UnixMillis};

const LOAD_QUERY: &str = "{
  queued: runsOrError(filter: {statuses: [QUEUED]}, limit: 1000) { ... on Runs { results { creationTime rootConcurrencyKeys allPools tags { key value } } } }
  running: runsOrError(filter: {statuses: [STARTING, STARTED, CANCELING]}, limit: 1000) { ... on Runs { results { status rootConcurrencyKeys allPools tags { key value } } } }
  instance { poolConfig { poolGranularity } runQueueConfig { maxConcurrentRuns tagConcurrencyLimitsYaml } }
  limits: instance { concurrencyLimits { concurrencyKey limit activeSlotCount assignedStepRunIds pendingSteps { enqueuedTimestamp assignedTimestamp } } }
}";
const ENDED_QUERY: &str = "query ($since: Float!) {
  ended: runsOrError(filter: {statuses: [SUCCESS, FAILURE], updatedAfter: $since}, limit: 1000) { ... on Runs { results { runId endTime allPools } } }
}";
/// A step that got its slot after waiting for longer than this has taken that of a step that ended.
const MIN_WAIT: Millis = Millis::from_secs(2);

#[derive(Deserialize)]
struct Load {
    limits: Limits,
    /// The runs and the settings of the run queue.
    #[serde(flatten)]
    queue: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Limits {
    concurrency_limits: Vec<Pool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pool {
    concurrency_key: String,
    limit: Option<u64>,
    active_slot_count: u64,
    assigned_step_run_ids: Vec<Value>,
    /// It includes the steps that have a slot.
    pending_steps: Vec<Step>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    enqueued_timestamp: f64,
    assigned_timestamp: Option<f64>,
}

impl DagsterReader {
    /// Reads the load of every pool. If a pool's steps do not show that its backlog is moving, a second query
    /// looks for runs that have recently ended in it.
    pub(super) async fn list_pools(&self, now: UnixMillis) -> Result<Vec<PoolLoad>, RequestError> {
        let Load { limits, queue } = self.query(LOAD_QUERY, json!({})).await?;
        let mut loads = Vec::new();
        // The pools that need the second query, by index, each with the time after which a run must have ended.
        let mut undecided = Vec::new();
        let earlier_sizes = self.limiting_sizes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut sizes = BTreeMap::new();
        for (index, pool) in limits.concurrency_limits.iter().enumerate() {
            let mut limiting_size = earlier_sizes.get(&pool.concurrency_key).copied();
            let (load, moving_since) = pool.load(&queue, &mut limiting_size, now);
            sizes.extend(limiting_size.map(|size| (pool.concurrency_key.clone(), size)));
            if load.backlog.is_some_and(|backlog| backlog.waiting > 0 && !backlog.is_moving) {
                undecided.push((index, moving_since));
            }
            loads.push(load);
        }
        *self.limiting_sizes.lock().unwrap_or_else(PoisonError::into_inner) = sizes;
        let Some(earliest) = undecided.iter().map(|(_, since)| *since).min() else { return Ok(loads) };

        let ended: Value = self.query(ENDED_QUERY, json!({ "since": earliest.as_millis() / 1_000 })).await?;
        for (index, since) in undecided {
            let pool = &limits.concurrency_limits[index];
            if let Some(backlog) = &mut loads[index].backlog {
                backlog.is_moving = runs(&ended, "ended").any(|run| pool.was_freed_by(run, since));
            }
        }
        Ok(loads)
    }
}

impl Pool {
    /// Returns the pool's load, and the time after which there must be progress for its backlog to count as
    /// moving. `queue` has the queued and running runs. `limiting_size` is kept between polls and updated
    /// here. It is the pool's size when it first held back its queued runs, or `None` if it has not.
    fn load(
        &self,
        queue: &Value,
        limiting_size: &mut Option<u64>,
        now: UnixMillis,
    ) -> (PoolLoad, UnixMillis) {
        let name = json!(self.concurrency_key);
        let own_runs = |status| runs(queue, status).filter(|run| needs_pool(queue, run, &name));
        // Dagster's pools limit either whole runs or single steps.
        let used_slots = if limits_runs(queue) {
            own_runs("running").count() as u64
        } else {
            // Dagster's queue reserves a slot for a run whose process is starting, which can take many seconds.
            self.active_slot_count
                + own_runs("running").filter(|run| run["status"] == "STARTING").count() as u64
        };
        let waiting_steps = self.pending_steps.iter().filter(|step| step.assigned_timestamp.is_none());
        let mut backlog = Backlog::default();
        let is_full = self.limit.is_some_and(|limit| used_slots >= limit);
        if is_full {
            backlog.waiting = waiting_steps.clone().count() as u64;
        }
        // More slots do not help a run that a tag limit or `max_concurrent_runs` holds back.
        let startable = TagLimits::new(queue).count_startable(queue, own_runs("queued"));
        if startable == 0 {
            // No queued run waits for this pool any longer, so the next backlog records its own size.
            *limiting_size = None;
        } else if is_at_run_limit(queue) {
            // The pool may have reached `max_concurrent_runs` by growing. Its backlog then still counts while
            // it uses the added slots, or it would shrink and grow in turns.
            let uses_added_slots =
                limiting_size.is_some_and(|size| used_slots > size && self.limit > Some(size));
            if uses_added_slots {
                backlog.waiting += startable;
            }
        } else if is_full {
            backlog.waiting += startable;
            *limiting_size = limiting_size.or(self.limit);
        }

        let step_waits = waiting_steps.map(|step| step.enqueued_timestamp);
        let run_waits = own_runs("queued").filter_map(|run| run["creationTime"].as_f64());
        let oldest_wait = step_waits.chain(run_waits).map(from_seconds).min();
        let since = Backlog::moving_since(oldest_wait, now);
        backlog.is_moving = self.pending_steps.iter().any(|step| step.took_over_slot_after(since));
        let load = PoolLoad {
            name: self.concurrency_key.clone(),
            slots: self.limit,
            used_slots,
            backlog: Some(backlog),
        };
        (load, since)
    }

    /// Returns whether `run` has freed a slot of this pool by ending after `since`.
    fn was_freed_by(&self, run: &Value, since: UnixMillis) -> bool {
        let used_pool =
            run["allPools"].as_array().into_iter().flatten().any(|name| *name == self.concurrency_key);
        // A run that was killed has ended without freeing its slot.
        let still_holds_slot = self.assigned_step_run_ids.contains(&run["runId"]);
        let has_ended_since = run["endTime"].as_f64().is_some_and(|ended| from_seconds(ended) > since);
        used_pool && !still_holds_slot && has_ended_since
    }
}

impl Step {
    /// Returns whether the step got its slot after `since`, from a step that ended. A wait for the slot shows that.
    fn took_over_slot_after(&self, since: UnixMillis) -> bool {
        let Some(assigned) = self.assigned_timestamp.map(from_seconds) else { return false };
        let has_waited = assigned > from_seconds(self.enqueued_timestamp).plus(MIN_WAIT);
        has_waited && assigned > since
    }
}

/// Returns whether `max_concurrent_runs` runs are in progress. Without a limit, that setting is -1, which
/// `as_u64` turns into `None`.
fn is_at_run_limit(queue: &Value) -> bool {
    let limit = queue["instance"]["runQueueConfig"]["maxConcurrentRuns"].as_u64();
    limit.is_some_and(|limit| runs(queue, "running").count() as u64 >= limit)
}

fn runs<'a>(data: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    data[list]["results"].as_array().into_iter().flatten()
}

/// Translates one object with the fields of both queries, and discards the result. It is for the fuzz target.
pub(in crate::reader) fn translate_pools(json: &Value, now: UnixMillis) {
    let Ok(Load { limits, queue }) = Load::deserialize(json) else { return };
    for pool in limits.concurrency_limits {
        let (_, since) = pool.load(&queue, &mut Some(1), now);
        let _ = runs(json, "ended").any(|run| pool.was_freed_by(run, since));
    }
}

#[cfg(test)]
mod tests {
    use super::{Pool, UnixMillis, json};

    /// Checks successive reads of one pool. Each has the pool's size, its runs in progress, other runs in progress,
    /// its queued runs, and the expected backlog.
    fn check_backlogs(max_runs: i64, reads: &[(u64, usize, usize, usize, u64)]) {
        let mut limiting_size = None;
        for read @ &(size, own, other, queued, expected) in reads {
            let runs_of = |pool: &str, count| vec![json!({ "rootConcurrencyKeys": [pool] }); count];
            let running = [runs_of("etl", own), runs_of("other", other)].concat();
            let queue = json!({
                "queued": { "results": runs_of("etl", queued) },
                "running": { "results": running },
                "instance": { "runQueueConfig": { "maxConcurrentRuns": max_runs } },
            });
            let pool = Pool {
                concurrency_key: "etl".to_owned(),
                limit: Some(size),
                active_slot_count: own as u64,
                assigned_step_run_ids: Vec::new(),
                pending_steps: Vec::new(),
            };
            let (load, _) = pool.load(&queue, &mut limiting_size, UnixMillis::ZERO);
            assert_eq!(load.backlog.map(|backlog| backlog.waiting), Some(expected), "{read:?}");
        }
    }

    #[test]
    fn runs_behind_the_limit_of_all_runs_are_no_backlog() {
        check_backlogs(10, &[(2, 2, 8, 5, 0), (2, 2, 7, 5, 5), (2, 2, 8, 5, 0)]);
        check_backlogs(-1, &[(2, 2, 8, 5, 5)]);
    }

    #[test]
    fn a_pool_that_has_grown_into_the_limit_of_all_runs_keeps_its_backlog_while_it_uses_added_slots() {
        let grown = [(2, 2, 6, 5, 5), (4, 4, 6, 5, 5), (4, 4, 5, 5, 5), (4, 3, 7, 5, 5)];
        check_backlogs(10, &[&grown[..], &[(4, 2, 8, 5, 0), (2, 3, 7, 5, 0)]].concat());
        check_backlogs(10, &[&grown[..], &[(4, 4, 6, 0, 0), (4, 4, 6, 5, 0)]].concat());
    }
}
