//! Reads Dagster's runs, pools and daemons.

use serde_json::{Value, json};
use std::time::Duration;

use super::{LOG_TARGET, MetricsPoller, dagster_stalls::read_stalls, gauge, increase};
use crate::discovery::{EngineClient, ListError, deserialize_field, deserialize_list};
use quorate_types::UnixMillis;

const STATE_QUERY: &str = "query ($since: Float!, $now: Float!) {
  queued: runsOrError(filter: {statuses: [QUEUED]}, limit: 1000) { ... on Runs { count results { rootConcurrencyKeys } } }
  started: runsOrError(filter: {statuses: [STARTING, STARTED]}) { ... on Runs { count } }
  failed: runsOrError(filter: {statuses: [FAILURE], updatedAfter: $since, updatedBefore: $now}) { ... on Runs { count } }
  instance {
    concurrencyLimits { concurrencyKey limit activeSlotCount pendingStepCount }
    daemonHealth { allDaemonStatuses { daemonType required lastHeartbeatTime } }
  }
}";

impl MetricsPoller {
    pub(super) async fn read_dagster(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
    ) -> Result<Vec<Value>, ListError> {
        let variables = json!({ "since": seconds(self.counted_until("")), "now": seconds(now) });
        let answer = api.call("", Some(json!({ "query": STATE_QUERY, "variables": variables }))).await?;
        let data = &answer["data"];
        // If `runsOrError` is an error, it has no count.
        let runs = |status| {
            Some(gauge("dagster.runs", data[status]["count"].as_u64()?, &json!({ "status": status })))
        };
        let mut samples = Vec::from_iter(["queued", "started"].into_iter().filter_map(runs));
        if let Some(failed) = data["failed"]["count"].as_u64() {
            samples.push(increase("dagster.runs_failed", failed, &json!({})));
            self.polled.insert(String::new(), now);
        }
        let queued = deserialize_list::<Value>(data, "/queued/results").ok();
        for pool in deserialize_list::<Value>(data, "/instance/concurrencyLimits")? {
            samples.extend(pool_samples(&pool, queued.as_ref())?);
        }
        let daemons: Vec<Value> = deserialize_list(data, "/instance/daemonHealth/allDaemonStatuses")?;
        for daemon in daemons.iter().filter(|daemon| daemon["required"] == true) {
            let silence = self.silent_seconds(daemon, now);
            let labels = json!({ "daemon": daemon["daemonType"] });
            samples.push(gauge("dagster.daemon_silent_seconds", silence, &labels));
        }
        samples.extend(self.dagster_triggers.sample(api, now).await);
        match read_stalls(api).await {
            Ok(stalls) => samples.extend(stalls),
            Err(error) => tracing::warn!(target: LOG_TARGET, "cannot read Dagster's workspace: {error}"),
        }
        Ok(samples)
    }

    /// Returns the age of a daemon's last heartbeat. Without one, the daemon is silent since polling started.
    fn silent_seconds(&self, daemon: &Value, now: UnixMillis) -> u64 {
        seconds_since(daemon["lastHeartbeatTime"].as_f64().unwrap_or(seconds(self.started_at)), now)
    }
}

fn pool_samples(pool: &Value, queued: Option<&Vec<Value>>) -> Result<Vec<Value>, ListError> {
    let name = &pool["concurrencyKey"];
    let labels = json!({ "pool": name });
    let pending: u64 = deserialize_field(pool, "/pendingStepCount")?;
    let active: u64 = deserialize_field(pool, "/activeSlotCount")?;
    let steps = |(status, count)| gauge("dagster.steps", count, &json!({ "pool": name, "status": status }));
    let mut samples = Vec::from([("pending", pending), ("active", active)].map(steps));
    // A run stays in the queue while a pool of its first steps is full, so it is part of that pool's backlog.
    let needs_pool =
        |run: &&Value| run["rootConcurrencyKeys"].as_array().is_some_and(|pools| pools.contains(name));
    let backlog = queued.map(|runs| pending + runs.iter().filter(needs_pool).count() as u64);
    samples.extend(backlog.map(|backlog| gauge("dagster.pool_backlog", backlog, &labels)));
    samples.extend(
        pool["limit"]
            .as_u64()
            .map(|limit| gauge("dagster.open_slots", limit.saturating_sub(active), &labels)),
    );
    Ok(samples)
}

pub(super) fn seconds(time: UnixMillis) -> f64 {
    Duration::from_millis(time.as_millis()).as_secs_f64()
}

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
}
