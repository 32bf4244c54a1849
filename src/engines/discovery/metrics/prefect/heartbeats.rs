//! Measures for how long the running runs of Prefect's deployments have sent no heartbeat.
//!
//! A lost run keeps its slot, but causes no stall while another slot is free. Invariant: a run that has never sent a
//! heartbeat is not silent, because heartbeats can be turned off.

use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap};

use super::{format_time, list_runs, parse_time, stalls::MAX_PAGES};
use crate::discovery::{
    EngineClient, ListError, deserialize_field, deserialize_list,
    metrics::{RUNS_PER_PAGE, gauge, sparse},
};
use quorate_documents::policy::Selector;
use quorate_types::{Millis, UnixMillis};

pub(super) const METRIC: &str = "prefect.run_silent_seconds";
/// Heartbeats are 180 s apart by default, so healthy runs get no series.
const USUAL_SILENCE: Millis = Millis::from_secs(240);

/// Returns a sample for each running run that has sent no heartbeat for unusually long, with the seconds
/// since its last one.
pub(super) async fn read_silences(
    api: &EngineClient,
    selectors: &[Selector],
    now: UnixMillis,
) -> Result<Vec<Value>, ListError> {
    let cutoff = now.minus(USUAL_SILENCE);
    let running = json!({
        "state": { "type": { "any_": ["RUNNING"] } },
        "start_time": { "before_": format_time(cutoff) },
        "deployment_id": { "is_null_": false },
    });
    let mut by_name: BTreeMap<String, u64> = BTreeMap::new();
    let mut is_complete = false;
    for page in 0..MAX_PAGES {
        let offset = json!({ "offset": page * RUNS_PER_PAGE });
        let runs = list_runs(api, &offset, &running, "START_TIME_DESC", RUNS_PER_PAGE).await?;
        for (name, last_alive) in last_heartbeats(api, &runs).await? {
            if last_alive < cutoff {
                let silent_seconds = now.since(last_alive).as_millis() / 1000;
                // Runs can share a name, and then share a series.
                let longest = by_name.entry(name).or_default();
                *longest = silent_seconds.max(*longest);
            }
        }
        is_complete = runs.len() < RUNS_PER_PAGE;
        if is_complete {
            break;
        }
    }
    let mut silences =
        Vec::from_iter(by_name.into_iter().map(|(name, seconds)| (json!({ "flow_run": name }), seconds)));
    silences.sort_by_key(|(_, seconds)| Reverse(*seconds));
    // A series without labels keeps the metric present while no run is silent.
    let mut samples = vec![gauge(METRIC, 0, &json!({}))];
    let selected = sparse::selected_labels(selectors, METRIC, &["flow_run"]);
    // A selected run that is not listed counts as zero only if all pages were read.
    samples.extend(sparse::samples(METRIC, &silences, &selected, |_| is_complete));
    Ok(samples)
}

/// Returns the name of each run that has sent a heartbeat, and when it was last alive.
async fn last_heartbeats(api: &EngineClient, runs: &[Value]) -> Result<Vec<(String, UnixMillis)>, ListError> {
    let mut by_resource: BTreeMap<String, &Value> = BTreeMap::new();
    for run in runs {
        let id: String = deserialize_field(run, "/id")?;
        by_resource.insert(format!("prefect.flow-run.{id}"), run);
    }
    if by_resource.is_empty() {
        return Ok(Vec::new());
    }
    let heartbeats = json!({ "filter": {
        "event": { "name": ["prefect.flow-run.heartbeat"] },
        "resource": { "id": Vec::from_iter(by_resource.keys()) },
    } });
    let counts: Vec<Value> =
        deserialize_list(&api.call("/events/count-by/resource", Some(heartbeats)).await?, "")?;
    let times = counts.iter().filter_map(|count| {
        let run = *by_resource.get(count["value"].as_str()?)?;
        // A run that was retried or resumed after its last heartbeat was alive at that change of state.
        let alive = parse_time(&count["end_time"]).max(parse_time(&run["state"]["timestamp"]))?;
        Some((run["name"].as_str()?.to_owned(), alive))
    });
    Ok(times.collect())
}
