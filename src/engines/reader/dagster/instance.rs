//! Reads the state of Dagster's daemons, and the slots that ended runs still hold.
//!
//! Invariant: a daemon is judged by its heartbeat, because Dagster calls one healthy for half an hour after its last.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use super::DagsterReader;
use crate::{
    RequestError,
    facts::{Blocker, Component, bounded_text},
    percent_encode_value,
    reader::time::from_seconds,
};
use quorate_types::{Millis, UnixMillis};

/// The silence after which a daemon is down. It sends a heartbeat every 30 s, or after each longer iteration.
const MAX_SILENCE: Millis = Millis::from_secs(2 * 60);
/// How long a run may keep its slots after its end. They are freed just after the event that ends it.
const RELEASE_TIME: Millis = Millis::from_secs(10);

#[derive(Deserialize)]
struct InstanceData<T> {
    instance: T,
}

#[derive(Deserialize)]
pub(in crate::reader) struct Health {
    health: Daemons,
}

#[derive(Deserialize)]
struct Daemons {
    daemons: Vec<Daemon>,
}

#[derive(Deserialize)]
struct Daemon {
    kind: String,
    required: bool,
    heartbeat: Option<f64>,
}

#[derive(Deserialize)]
pub(in crate::reader) struct Pools {
    pools: Vec<Pool>,
}

#[derive(Deserialize)]
struct Pool {
    name: String,
    /// A slot is assigned before it is claimed, also to a step whose run was killed while it waited.
    runs: Vec<String>,
}

impl DagsterReader {
    /// Returns the health of the required daemons that start runs. It goes by their heartbeats, because
    /// Dagster reports a dead daemon as healthy for half an hour.
    pub(super) async fn list_daemons(&self, now: UnixMillis) -> Result<Vec<Component>, RequestError> {
        let query = "{ instance { health: daemonHealth {
            daemons: allDaemonStatuses { kind: daemonType required heartbeat: lastHeartbeatTime } } } }";
        let data: InstanceData<Health> = self.query(query, json!({})).await?;
        let to_component = |daemon: &Daemon| {
            let name = match daemon.kind.as_str() {
                "SCHEDULER" => "scheduler daemon",
                "SENSOR" => "sensor daemon",
                "QUEUED_RUN_COORDINATOR" => "run queue daemon",
                _ => return None,
            };
            let last_heartbeat = daemon.heartbeat.map(from_seconds);
            Some(Component {
                name,
                is_scheduler: daemon.kind == "SCHEDULER",
                is_needed: Some(true),
                is_healthy: last_heartbeat.is_some_and(|last| now.since(last) < MAX_SILENCE),
                last_heartbeat,
            })
        };
        let required = data.instance.health.daemons.iter().filter(|daemon| daemon.required);
        Ok(required.filter_map(to_component).collect())
    }

    /// Returns the ended runs that still hold a pool's slots, each with the command that frees them. By
    /// default, Dagster never frees the slots of a run that was killed.
    pub(super) async fn list_held_slots(&self, now: UnixMillis) -> Result<Vec<Blocker>, RequestError> {
        let query =
            "{ instance { pools: concurrencyLimits { name: concurrencyKey runs: assignedStepRunIds } } }";
        let pools = self.query::<InstanceData<Pools>>(query, json!({})).await?.instance.pools;
        let mut holders =
            BTreeMap::from_iter(pools.iter().flat_map(|pool| pool.runs.iter().map(|run| (run, &pool.name))));
        let attempts = self.find_attempts(&Vec::from_iter(holders.keys().copied())).await?;
        // Remove the runs that are open or have only just ended. A deleted run has no attempt, so it remains.
        for attempt in &attempts {
            let may_hold_slots = attempt.ended().is_none_or(|ended| now.since(ended) < RELEASE_TIME);
            if may_hold_slots {
                holders.remove(&attempt.run_id);
            }
        }
        let to_blocker = |run: &str, pool: &str| {
            let mutation = format!(
                "mutation {{ freeConcurrencySlotsForRun(runId: \"{}\") }}",
                percent_encode_value(run)
            );
            let body = json!({ "query": mutation });
            let command =
                format!("curl -H 'Content-Type: application/json' -d '{body}' {}", self.connection.url());
            Blocker::HeldSlot { run: bounded_text(run), pool: Some(bounded_text(pool)), command }
        };
        Ok(holders.into_iter().map(|(run, pool)| to_blocker(run, pool)).collect())
    }
}
