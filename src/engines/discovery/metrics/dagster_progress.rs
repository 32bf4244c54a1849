//! Measures for how long Dagster's work has waited while a run logged nothing, or while no run was in progress.
//!
//! The quietest run counts, because runs in other pools continue while a lost run blocks its own.
//! Invariant: a poll reads at most one page of one run's events.

use serde_json::{Value, json};
use std::collections::BTreeMap;

use super::{
    dagster::{needs_pool, seconds, seconds_since},
    items,
};
use crate::discovery::{EngineClient, ListError, deserialize_field, deserialize_list};
use quorate_types::UnixMillis;

const EVENTS_QUERY: &str = "query ($id: ID!, $after: String) {
  runOrError(runId: $id) { ... on Run {
    eventConnection(afterCursor: $after, limit: 1000) { cursor hasMore events { ... on MessageEvent { timestamp } } }
  } }
}";

#[derive(Debug)]
pub(super) struct RunProgress {
    logs: BTreeMap<String, LogPosition>,
    /// The last poll at which a run was in progress.
    busy_at: UnixMillis,
    /// When the oldest waiting work was created, and since when it is the oldest. In a long backfill, that keeps changing.
    oldest: Option<(f64, f64)>,
}

/// The newest event that was read from a run's log.
#[derive(Debug)]
struct LogPosition {
    time: f64,
    cursor: Option<String>,
}

impl RunProgress {
    pub(super) const fn new(now: UnixMillis) -> Self {
        Self { logs: BTreeMap::new(), busy_at: now, oldest: None }
    }

    pub(super) async fn stalled_seconds(
        &mut self,
        api: &EngineClient,
        data: &Value,
        now: UnixMillis,
    ) -> Result<u64, ListError> {
        self.track_runs(data, now)?;
        let Some(oldest) = waiting_since(data)? else { return Ok(0) };
        let (before, since) = self.oldest.unwrap_or((oldest, oldest));
        let since = if before.total_cmp(&oldest).is_eq() { since } else { seconds(now) };
        self.oldest = Some((oldest, since));
        let quietest = self.logs.iter_mut().min_by(|left, right| left.1.time.total_cmp(&right.1.time));
        let Some((id, position)) = quietest else {
            return Ok(seconds_since(since.max(seconds(self.busy_at)), now));
        };
        let request = json!({ "query": EVENTS_QUERY, "variables": { "id": id, "after": position.cursor } });
        let answer = api.call("", Some(request)).await?;
        let page = &answer["data"]["runOrError"]["eventConnection"];
        position.cursor = deserialize_field(page, "/cursor")?;
        let times_ms =
            items(&page["events"]).filter_map(|event| event["timestamp"].as_str()?.parse::<f64>().ok());
        position.time = times_ms.map(|time| time / 1_000.0).fold(position.time, f64::max);
        Ok(if page["hasMore"] == true { 0 } else { seconds_since(since.max(position.time), now) })
    }

    fn track_runs(&mut self, data: &Value, now: UnixMillis) -> Result<(), ListError> {
        let running: Vec<Value> = deserialize_list(data, "/running/results")?;
        // A run that only waits for a slot has nothing to log.
        let mut only_waits = BTreeMap::<Option<&str>, bool>::new();
        for step in pool_steps(data) {
            *only_waits.entry(step["runId"].as_str()).or_insert(true) &= step["assignedTimestamp"].is_null();
        }
        let mut known = std::mem::take(&mut self.logs);
        for run in running.iter().filter(|run| only_waits.get(&run["id"].as_str()) != Some(&true)) {
            let id: String = deserialize_field(run, "/id")?;
            let start = LogPosition { time: deserialize_field(run, "/updateTime")?, cursor: None };
            let position = known.remove(&id).unwrap_or(start);
            self.logs.insert(id, position);
            self.busy_at = now;
        }
        Ok(())
    }
}

/// Returns the steps that have a slot or wait for one.
fn pool_steps(data: &Value) -> impl Iterator<Item = &Value> {
    items(&data["instance"]["concurrencyLimits"]).flat_map(|pool| items(&pool["pendingSteps"]))
}

/// Returns since when the oldest run or step waits. A limit of zero holds work back on purpose.
fn waiting_since(data: &Value) -> Result<Option<f64>, ListError> {
    let (closed, open): (Vec<&Value>, Vec<&Value>) =
        items(&data["instance"]["concurrencyLimits"]).partition(|pool| pool["limit"] == 0);
    let mut queued: Vec<Value> = deserialize_list(data, "/queued/results")?;
    queued.retain(|run| !closed.iter().any(|pool| needs_pool(data, run, &pool["concurrencyKey"])));
    let steps = open
        .into_iter()
        .flat_map(|pool| items(&pool["pendingSteps"]))
        .filter(|step| step["assignedTimestamp"].is_null())
        .filter_map(|step| step["enqueuedTimestamp"].as_f64());
    Ok(queued.iter().filter_map(|run| run["creationTime"].as_f64()).chain(steps).reduce(f64::min))
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router};

    use super::*;
    use crate::discovery::EngineKind;
    use quorate_runtime::http::client::HttpClient;
    use quorate_types::Millis;

    #[tokio::test]
    async fn waiting_work_is_stalled_since_the_last_event_of_the_quietest_run() {
        let router = Router::new().fallback(async move |Json(body): Json<Value>| {
            let time = if body["variables"]["id"] == "lost" { "5000" } else { "19000" };
            let page = json!({ "cursor": "end", "hasMore": false, "events": [{ "timestamp": time }] });
            Json(json!({ "data": { "runOrError": { "eventConnection": page } } }))
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, router).into_future());
        let api = EngineClient::new(EngineKind::Dagster, HttpClient::new(), &url);
        let now = UnixMillis::ZERO.plus(Millis::from_secs(20));
        for (runs, limit, expected) in
            [("alive lost", 1, 15), ("alive", 1, 1), ("waiting", 1, 18), ("lost", 0, 0)]
        {
            let running = Vec::from_iter(runs.split(' ').map(|id| json!({ "id": id, "updateTime": 1 })));
            let steps = json!([{ "runId": "waiting", "enqueuedTimestamp": 3 }]);
            let mut data = json!({
                "running": { "results": running },
                "queued": { "results": [{ "creationTime": 2, "rootConcurrencyKeys": ["db"] }] },
                "instance": { "concurrencyLimits": [{ "concurrencyKey": "db", "limit": limit, "pendingSteps": steps }] },
            });
            let mut progress = RunProgress::new(UnixMillis::ZERO);
            progress.stalled_seconds(&api, &data, now).await.expect("the server answers");
            assert_eq!(progress.stalled_seconds(&api, &data, now).await.ok(), Some(expected), "{runs}");
            data["queued"]["results"] = json!([]);
            assert_eq!(
                progress.stalled_seconds(&api, &data, now).await.ok(),
                Some(0),
                "the oldest run has started"
            );
        }
    }
}
