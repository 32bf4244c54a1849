//! Reads the faults of code locations and pools that stop Dagster's work without failing run after run.

use serde_json::{Value, json};

use super::{gauge, items};
use crate::discovery::{EngineClient, ListError, deserialize_list};

/// A slot is assigned before it is claimed, also to a step whose run was killed while it waited.
const STALLS_QUERY: &str = "{
  workspaceOrError { ... on Workspace { locationEntries { locationOrLoadError { __typename } } } }
  instance { concurrencyLimits { limit assignedStepCount assignedStepRunIds } }
}";
const ENDED_QUERY: &str = "query ($runs: [String]) {
  runsOrError(filter: {runIds: $runs, statuses: [SUCCESS, FAILURE, CANCELED]}) { ... on Runs { results { id } } }
}";

pub(super) async fn read_stalls(api: &EngineClient) -> Result<[Value; 2], ListError> {
    let answer = api.call("", Some(json!({ "query": STALLS_QUERY }))).await?;
    let entries: Vec<Value> = deserialize_list(&answer, "/data/workspaceOrError/locationEntries")?;
    let broken =
        entries.iter().filter(|entry| entry["locationOrLoadError"]["__typename"] == "PythonError").count();
    let pools: Vec<Value> = deserialize_list(&answer, "/data/instance/concurrencyLimits")?;
    let counts = [
        ("dagster.broken_code_locations", broken),
        ("dagster.ended_runs_with_slots", count_ended_runs_in_full_pools(api, &pools).await?),
    ];
    Ok(counts.map(|(name, count)| gauge(name, count as u64, &json!({}))))
}

/// By default, Dagster never frees the slots of a run that was killed.
async fn count_ended_runs_in_full_pools(api: &EngineClient, pools: &[Value]) -> Result<usize, ListError> {
    let full = pools.iter().filter(|pool| pool["assignedStepCount"].as_u64() >= pool["limit"].as_u64());
    let runs = Vec::from_iter(full.flat_map(|pool| items(&pool["assignedStepRunIds"])));
    // An empty filter would match every run.
    if runs.is_empty() {
        return Ok(0);
    }
    let answer = api.call("", Some(json!({ "query": ENDED_QUERY, "variables": { "runs": runs } }))).await?;
    Ok(deserialize_list::<Value>(&answer, "/data/runsOrError/results")?.len())
}
