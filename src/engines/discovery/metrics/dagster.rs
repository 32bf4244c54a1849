//! Reads Dagster's runs, pools and daemons.

use serde_json::{Value, json};
use std::time::Duration;

use super::{
    MetricsPoller, Poll,
    dagster_stalls::{read_broken_locations, read_ended_runs},
    dagster_tags::TagLimits,
    gauge, increase, is_unanswered, items,
};
use crate::discovery::{EngineClient, ListError, deserialize_field, deserialize_list};
use quorate_documents::policy::Selector;
use quorate_types::UnixMillis;

pub(super) const METRICS: &[&str] = &[
    "dagster.steps",
    "dagster.pool_backlog",
    "dagster.open_slots",
    "dagster.ended_runs_with_slots",
    "dagster.runs",
    "dagster.runs_failed",
    "dagster.stalled_seconds",
    "dagster.daemon_silent_seconds",
    "dagster.failing_triggers",
    "dagster.broken_code_locations",
    "dagster.failures_in_a_row",
];
/// The first of [`METRICS`] are about pools, and those up to the daemons need [`STATE_QUERY`].
const POOL_METRICS: &[&str] = METRICS.split_at(4).0;
const STATE_METRICS: &[&str] = METRICS.split_at(8).0;

const STATE_QUERY: &str = "query ($since: Float!, $now: Float!) {
  queued: runsOrError(filter: {statuses: [QUEUED]}, limit: 1000) { ... on Runs { count results { creationTime rootConcurrencyKeys allPools tags { key value } } } }
  running: runsOrError(filter: {statuses: [STARTING, STARTED, CANCELING]}, limit: 1000) { ... on Runs { results { id startTime updateTime rootConcurrencyKeys allPools tags { key value } } } }
  started: runsOrError(filter: {statuses: [STARTING, STARTED]}) { ... on Runs { count } }
  failed: runsOrError(filter: {statuses: [FAILURE], updatedAfter: $since, updatedBefore: $now}) { ... on Runs { count } }
  instance {
    concurrencyLimits {
      concurrencyKey limit claimedSlots { runId } pendingStepCount assignedStepCount assignedStepRunIds
      pendingSteps { runId enqueuedTimestamp assignedTimestamp }
    }
    poolConfig { poolGranularity }
    runQueueConfig { tagConcurrencyLimitsYaml }
    daemonHealth { allDaemonStatuses { daemonType required lastHeartbeatTime } }
  }
}";
/// The silence from which the starter pages for a daemon. Its missed ticks need no second page.
const DEAD_DAEMON_SECONDS: u64 = 180;
/// The key of the period whose failed runs have been counted. Dagster has one count for all pools.
const ALL_RUNS: &str = "";

impl MetricsPoller {
    /// Adds Dagster's metrics to `poll`. A failed query is recorded there, so this fails only if the server
    /// does not respond.
    pub(super) async fn read_dagster(
        &mut self,
        api: &EngineClient,
        selectors: &[Selector],
        now: UnixMillis,
        poll: &mut Poll,
    ) -> Result<(), ListError> {
        match self.read_state(api, now, poll).await {
            Ok(()) => {}
            Err(error) if is_unanswered(&error) => return Err(error),
            Err(error) => poll.add_error("the runs, pools and daemons", STATE_METRICS, &error),
        }
        match self.dagster_triggers.sample(api, now).await {
            Ok(sample) => poll.samples.extend(sample),
            Err(error) => poll.add_error("the schedules and sensors", &["dagster.failing_triggers"], error),
        }
        poll.add("dagster.broken_code_locations", read_broken_locations(api).await.map(Some));
        let failures = self.dagster_failures(api, now).await;
        poll.add(
            "dagster.failures_in_a_row",
            failures.map(|counts| self.failure_samples(&counts, selectors)),
        );
        Ok(())
    }

    /// Adds the metrics that come from [`STATE_QUERY`]: runs, pools, stalls and daemons.
    async fn read_state(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
        poll: &mut Poll,
    ) -> Result<(), ListError> {
        let variables = json!({ "since": seconds(self.counted_until(ALL_RUNS)), "now": seconds(now) });
        let answer = api.call("", Some(json!({ "query": STATE_QUERY, "variables": variables }))).await?;
        let data = &answer["data"];
        // If `runsOrError` is an error, it has no count.
        let count = |status: &str| deserialize_field::<u64>(data, &format!("/{status}/count"));
        for status in ["queued", "started"] {
            let labels = json!({ "status": status });
            poll.add("dagster.runs", count(status).map(|runs| [gauge("dagster.runs", runs, &labels)]));
        }
        let failed = count("failed").map(|runs| [increase("dagster.runs_failed", runs, &json!({}))]);
        if failed.is_ok() {
            // Record up to when failures were counted. After a failed count, the next poll covers this period
            // too.
            self.polled.insert(ALL_RUNS.to_owned(), now);
        }
        poll.add("dagster.runs_failed", failed);
        let pools: Vec<Value> = deserialize_list(data, "/instance/concurrencyLimits")?;
        match read_ended_runs(api, &pools).await {
            Ok(ended) => poll.samples.extend(pool_samples(data, &ended)),
            Err(error) => poll.add_error("the pools", POOL_METRICS, &error),
        }
        let stalled = self.dagster_progress.stalled_seconds(api, data, now).await;
        poll.add(
            "dagster.stalled_seconds",
            stalled.map(|seconds| [gauge("dagster.stalled_seconds", seconds, &json!({}))]),
        );
        let daemons: Vec<Value> = deserialize_list(data, "/instance/daemonHealth/allDaemonStatuses")?;
        for daemon in daemons.iter().filter(|daemon| daemon["required"] == true) {
            let silence = self.silent_seconds(daemon, now);
            if silence >= DEAD_DAEMON_SECONDS {
                // A dead daemon pages by itself, so the ticks that it misses must not count as failures too.
                self.dagster_triggers.clear_due_ticks();
            }
            let labels = json!({ "daemon": daemon["daemonType"] });
            poll.samples.push(gauge("dagster.daemon_silent_seconds", silence, &labels));
        }
        Ok(())
    }

    /// Returns the age of a daemon's last heartbeat. Without one, the daemon is silent since polling started.
    fn silent_seconds(&self, daemon: &Value, now: UnixMillis) -> u64 {
        seconds_since(daemon["lastHeartbeatTime"].as_f64().unwrap_or(seconds(self.started_at)), now)
    }
}

/// Returns the series of all pools, from `data`, the response to [`STATE_QUERY`]. `ended` has the IDs of runs
/// that have ended but still hold slots. Those leaked slots count as open, so that no policy grows a pool
/// because of them.
fn pool_samples(data: &Value, ended: &[Value]) -> Vec<Value> {
    let mut samples = Vec::new();
    let tags = TagLimits::new(data);
    let mut holders_of_contended_pools: Vec<&Value> = Vec::new();
    for pool in items(&data["instance"]["concurrencyLimits"]) {
        let name = &pool["concurrencyKey"];
        let labels = json!({ "pool": name });
        // Send nothing for a pool whose counts are missing from the response.
        let Some(active) = count_active_slots(data, pool, ended) else { continue };
        let Some(pending) = pool["pendingStepCount"].as_u64() else { continue };
        // `active` leaves out the leaked slots, but the gauge of steps includes every claimed one.
        let active_with_leaks = active.max(items(&pool["claimedSlots"]).count() as u64);
        for (status, count) in [("pending", pending), ("active", active_with_leaks)] {
            samples.push(gauge("dagster.steps", count, &json!({ "pool": name, "status": status })));
        }
        // The backlog is the pending steps and the queued runs, except those that a tag limit holds back,
        // which more slots would not help. It is `None` if the response lacks the queued runs.
        let backlog = runs_of_pool(data, "queued", name)
            .map(|runs| pending + tags.count_startable(data, runs.into_iter()));
        samples.extend(backlog.map(|backlog| gauge("dagster.pool_backlog", backlog, &labels)));
        let limit = pool["limit"].as_u64();
        samples.extend(limit.map(|limit| gauge("dagster.open_slots", limit.saturating_sub(active), &labels)));
        // A leaked slot matters only in a pool that has a backlog or may be full.
        let has_backlog = backlog.unwrap_or(pending) > 0;
        if has_backlog || may_be_full(pool) {
            holders_of_contended_pools.extend(items(&pool["assignedStepRunIds"]));
        }
    }
    let leaks = ended.iter().filter(|run| holders_of_contended_pools.contains(run)).count();
    samples.push(gauge("dagster.ended_runs_with_slots", leaks as u64, &json!({})));
    samples
}

/// Counts the slots of a pool that are in use, without those that the `ended` runs have leaked. Depending on the
/// instance's settings, a slot is taken by a whole run or by a step.
fn count_active_slots(data: &Value, pool: &Value, ended: &[Value]) -> Option<u64> {
    let count = if limits_runs(data) {
        runs_of_pool(data, "running", &pool["concurrencyKey"])?.len()
    } else {
        items(&pool["claimedSlots"]).filter(|slot| !ended.contains(&slot["runId"])).count()
    };
    Some(count as u64)
}

/// Returns the runs with this status that need the pool `name`, or `None` if the response lacks that list.
fn runs_of_pool<'a>(data: &'a Value, status: &str, name: &Value) -> Option<Vec<&'a Value>> {
    let runs = data[status]["results"].as_array()?;
    Some(Vec::from_iter(runs.iter().filter(|run| needs_pool(data, run, name))))
}

/// Returns whether a pool has no slot left, or no known limit.
fn may_be_full(pool: &Value) -> bool {
    let Some(limit) = pool["limit"].as_u64() else { return true };
    pool["assignedStepCount"].as_u64().is_some_and(|assigned| assigned >= limit)
}

/// Returns whether a run stays in the queue while this pool is full.
pub(crate) fn needs_pool(data: &Value, run: &Value, pool: &Value) -> bool {
    let field = if limits_runs(data) { "allPools" } else { "rootConcurrencyKeys" };
    items(&run[field]).any(|name| name == pool)
}

/// Returns whether pools limit whole runs, which claim no slots.
pub(crate) fn limits_runs(data: &Value) -> bool {
    data["instance"]["poolConfig"]["poolGranularity"] == "run"
}

pub(super) fn seconds(time: UnixMillis) -> f64 {
    Duration::from_millis(time.as_millis()).as_secs_f64()
}

/// Returns the whole seconds from `time`, in Dagster's seconds since 1970, to `now`. A future time gives 0.
pub(super) fn seconds_since(time: f64, now: UnixMillis) -> u64 {
    Duration::try_from_secs_f64(seconds(now) - time).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Millis;

    #[test]
    fn a_daemon_without_a_heartbeat_is_silent_since_polling_started() {
        let start = UnixMillis::ZERO.plus(Millis::from_secs(1_000));
        let now = start.plus(Millis::from_secs(200));
        assert_eq!(MetricsPoller::new(start).silent_seconds(&json!({ "lastHeartbeatTime": null }), now), 200);
    }

    #[test]
    fn a_leaked_slot_is_not_in_use_and_is_reported_while_it_delays_work() {
        for (limit, pending, leaks) in [(2_u64, 0, 1), (4, 3, 1), (4, 0, 0)] {
            let pool = json!({
                "concurrencyKey": "db", "limit": limit, "pendingStepCount": pending, "assignedStepCount": 2,
                "claimedSlots": [{ "runId": "killed" }, { "runId": "alive" }], "assignedStepRunIds": ["killed", "alive"],
            });
            let samples =
                pool_samples(&json!({ "instance": { "concurrencyLimits": [pool] } }), &[json!("killed")]);
            assert!(samples.contains(&gauge("dagster.open_slots", limit - 1, &json!({ "pool": "db" }))));
            assert!(samples.contains(&gauge("dagster.ended_runs_with_slots", leaks, &json!({}))));
        }
    }

    #[test]
    fn runs_that_a_tag_limit_holds_back_are_no_backlog() {
        let run =
            |team: &str| json!({ "rootConcurrencyKeys": ["db"], "tags": [{ "key": "team", "value": team }] });
        for (value, backlog) in [("null", 0), ("a", 2), ("{applyLimitPerUniqueValue: true}", 1)] {
            let limits = format!("- key: team\n  limit: 1\n  value: {value}\n");
            let data = json!({
                "running": { "results": [run("a")] },
                "queued": { "results": [run("a"), run("b"), run("b")] },
                "instance": {
                    "runQueueConfig": { "tagConcurrencyLimitsYaml": limits },
                    "concurrencyLimits": [{ "concurrencyKey": "db", "limit": 1, "pendingStepCount": 0 }],
                },
            });
            let expected = gauge("dagster.pool_backlog", backlog, &json!({ "pool": "db" }));
            assert!(pool_samples(&data, &[]).contains(&expected), "{value}");
        }
    }

    #[test]
    fn runs_fill_a_pool_that_limits_runs() {
        let runs = json!({ "results": [{ "allPools": ["db"] }, { "allPools": null }] });
        let instance = json!({
            "poolConfig": { "poolGranularity": "run" },
            "concurrencyLimits": [{ "concurrencyKey": "db", "limit": 1, "pendingStepCount": 0 }],
        });
        let samples = pool_samples(&json!({ "instance": instance, "queued": runs, "running": runs }), &[]);
        assert!(samples.contains(&gauge("dagster.open_slots", 0, &json!({ "pool": "db" }))));
        assert!(samples.contains(&gauge("dagster.pool_backlog", 1, &json!({ "pool": "db" }))));
    }
}
