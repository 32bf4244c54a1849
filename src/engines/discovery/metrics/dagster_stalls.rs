//! Reads the faults of code locations and pools that stop Dagster's work without failing run after run.

use serde_json::{Value, json};

use super::{gauge, items};
use crate::discovery::{EngineClient, ListError, deserialize_list};

const LOCATIONS_QUERY: &str = "{
  workspaceOrError { ... on Workspace { locationEntries { locationOrLoadError { __typename } } } }
}";
const ENDED_QUERY: &str = "query ($runs: [String]) {
  runsOrError(filter: {runIds: $runs, statuses: [SUCCESS, FAILURE, CANCELED]}) { ... on Runs { results { id } } }
}";

pub(super) async fn read_broken_locations(api: &EngineClient) -> Result<Value, ListError> {
    let answer = api.call("", Some(json!({ "query": LOCATIONS_QUERY }))).await?;
    let entries: Vec<Value> = deserialize_list(&answer, "/data/workspaceOrError/locationEntries")?;
    let broken =
        entries.iter().filter(|entry| entry["locationOrLoadError"]["__typename"] == "PythonError").count();
    Ok(gauge("dagster.broken_code_locations", broken as u64, &json!({})))
}

/// Returns the IDs of the ended runs that have slots. By default, Dagster never frees those of a run that was killed.
pub(super) async fn read_ended_runs(api: &EngineClient, pools: &[Value]) -> Result<Vec<Value>, ListError> {
    // A slot is assigned before it is claimed, also to a step whose run was killed while it waited.
    let runs = Vec::from_iter(pools.iter().flat_map(|pool| items(&pool["assignedStepRunIds"])));
    // An empty filter would match every run.
    if runs.is_empty() {
        return Ok(Vec::new());
    }
    let answer = api.call("", Some(json!({ "query": ENDED_QUERY, "variables": { "runs": runs } }))).await?;
    let ended: Vec<Value> = deserialize_list(&answer, "/data/runsOrError/results")?;
    Ok(ended.iter().map(|run| run["id"].clone()).collect())
}
