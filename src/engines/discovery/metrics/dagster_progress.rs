//! Measures for how long Dagster's work has waited for a limit under which nothing started, and a run logged nothing.
//!
//! Each pool and tag limit has its own clock, because other runs continue while a lost run blocks one of them.
//! Invariant: a poll reads at most one page of one run's events.

use serde_json::{Value, json};
use std::collections::BTreeMap;

use super::{
    dagster::{limits_runs, needs_pool, seconds, seconds_since},
    dagster_tags::TagLimits,
    items,
};
use crate::discovery::{EngineClient, ListError, deserialize_field, deserialize_list};
use quorate_types::UnixMillis;

const EVENTS_QUERY: &str = "query ($id: ID!, $after: String) {
  runOrError(runId: $id) { ... on Run {
    eventConnection(afterCursor: $after, limit: 1000) { cursor hasMore events { ... on MessageEvent { timestamp } } }
  } }
}";

/// What is remembered between polls to measure how long Dagster's runs have made no progress.
#[derive(Debug)]
pub(super) struct RunProgress {
    logs: BTreeMap<String, LogPosition>,
    /// The last poll at which a run was in progress.
    busy_at: UnixMillis,
    /// Since when work has waited for each limit without a start. Cancelling a waiting run does not change it.
    clocks: BTreeMap<LimitName, f64>,
    /// The previous poll. A new clock starts no earlier, because until then its work waited for something else.
    polled_at: UnixMillis,
}

/// A concurrency limit for which runs or steps can wait.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LimitName {
    Pool(String),
    Tag(String),
    /// Holds back the runs that no full pool or tag limit explains.
    RunQueue,
}

/// The work that occupies one concurrency limit, and the work that waits for it.
#[derive(Default)]
struct Limit<'a> {
    /// The IDs of the runs that occupy it.
    holders: Vec<&'a str>,
    /// When the newest holder started, in seconds since 1970. It is 0 without a holder.
    last_start: f64,
    /// When each waiting run or step was created.
    waits: Vec<f64>,
}

impl<'a> Limit<'a> {
    fn add_holder(&mut self, run: &'a Value, start: &Value) {
        self.holders.extend(run.as_str());
        self.last_start = self.last_start.max(start.as_f64().unwrap_or_default());
    }
}

/// The work that waits for one concurrency limit.
struct Stall<'a> {
    /// When it last made progress, in Unix seconds.
    last_progress: f64,
    /// The ID of the run that occupies the limit and has logged nothing for longest.
    quietest_holder: Option<&'a str>,
}

/// The newest event that was read from a run's log.
#[derive(Debug)]
struct LogPosition {
    time: f64,
    cursor: Option<String>,
}

impl RunProgress {
    pub(super) const fn new(now: UnixMillis) -> Self {
        Self { logs: BTreeMap::new(), busy_at: now, clocks: BTreeMap::new(), polled_at: UnixMillis::ZERO }
    }

    /// Returns the longest time, in seconds, for which waiting work has been stuck behind one concurrency
    /// limit, or zero if nothing waits. A run that occupies the limit and still logs events counts as
    /// progress, so its log is read one page further in each poll.
    pub(super) async fn stalled_seconds(
        &mut self,
        api: &EngineClient,
        data: &Value,
        now: UnixMillis,
    ) -> Result<u64, ListError> {
        self.track_runs(data, now)?;
        let Some(Stall { last_progress, quietest_holder }) = self.update_stalls(data, now)? else {
            return Ok(0);
        };
        // If no run occupies the limit, there is no log to check.
        let Some(id) = quietest_holder else { return Ok(seconds_since(last_progress, now)) };
        let Some(position) = self.logs.get_mut(id) else {
            return Ok(seconds_since(last_progress, now));
        };
        let request = json!({ "query": EVENTS_QUERY, "variables": { "id": id, "after": position.cursor } });
        let answer = api.call("", Some(request)).await?;
        let page = &answer["data"]["runOrError"]["eventConnection"];
        position.cursor = deserialize_field(page, "/cursor")?;
        let times_ms =
            items(&page["events"]).filter_map(|event| event["timestamp"].as_str()?.parse::<f64>().ok());
        let times_seconds = times_ms.map(|time| time / 1_000.0);
        position.time = times_seconds.fold(position.time, f64::max);
        // Until the end of the log has been read, the run may have newer events.
        Ok(if page["hasMore"] == true { 0 } else { seconds_since(last_progress.max(position.time), now) })
    }

    /// Updates `self.clocks`, the time since which work has waited for each concurrency limit. Returns the
    /// stall with the oldest progress, or `None` if nothing waits.
    fn update_stalls<'a>(
        &mut self,
        data: &'a Value,
        now: UnixMillis,
    ) -> Result<Option<Stall<'a>>, ListError> {
        let queued: Vec<Value> = deserialize_list(data, "/queued/results")?;
        // A large backfill pushes waiting runs out of the list.
        let is_truncated = data["queued"]["count"].as_u64().is_some_and(|total| total > queued.len() as u64);
        let previous_clocks = std::mem::take(&mut self.clocks);
        let mut stalls = Vec::new();
        for (name, limit) in read_limits(data, &queued) {
            let Some(waiting_since) =
                self.waiting_since(&limit, previous_clocks.get(&name).copied(), is_truncated)
            else {
                continue;
            };
            // A run that starts under the limit is progress, and restarts the clock.
            let since = waiting_since.max(limit.last_start);
            self.clocks.insert(name, since);
            let logs = limit.holders.into_iter().filter_map(|id| self.logs.get(id).map(|log| (log.time, id)));
            let quietest = logs.min_by(|(left, _), (right, _)| left.total_cmp(right));
            // If no run holds the limit, the last activity is when any run was in progress.
            let active_at = quietest.map_or(seconds(self.busy_at), |(time, _)| time);
            stalls.push(Stall {
                last_progress: since.max(active_at),
                quietest_holder: quietest.map(|(_, id)| id),
            });
        }
        self.polled_at = now;
        Ok(stalls.into_iter().min_by(|left, right| left.last_progress.total_cmp(&right.last_progress)))
    }

    /// Returns since when work has waited for `limit`, in Unix seconds, or `None` if nothing waits.
    /// `previous` is that time from the last poll, and `is_truncated` means that the list of queued runs is
    /// incomplete.
    fn waiting_since(&self, limit: &Limit<'_>, previous: Option<f64>, is_truncated: bool) -> Option<f64> {
        let oldest_wait = limit.waits.iter().copied().reduce(f64::min);
        let may_have_waiting_work = oldest_wait.is_some() || is_truncated;
        if may_have_waiting_work && previous.is_some() {
            return previous;
        }
        // A new wait counts only from the previous poll: until then, that work waited for something else.
        oldest_wait.map(|created| created.max(seconds(self.polled_at)))
    }

    /// Keeps a log position for each run in progress, and forgets those of the others.
    fn track_runs(&mut self, data: &Value, now: UnixMillis) -> Result<(), ListError> {
        let running: Vec<Value> = deserialize_list(data, "/running/results")?;
        // For each run that has steps in a pool, by ID: whether any of those steps has a slot.
        let mut has_slot = BTreeMap::<Option<&str>, bool>::new();
        for step in pool_steps(data) {
            *has_slot.entry(step["runId"].as_str()).or_default() |= !step["assignedTimestamp"].is_null();
        }
        let mut known = std::mem::take(&mut self.logs);
        for run in &running {
            // A run that only waits for a slot has nothing to log.
            if has_slot.get(&run["id"].as_str()) == Some(&false) {
                continue;
            }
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

/// Returns what occupies each pool, tag limit and the run queue, and what waits for it. Work behind a limit
/// of zero does not count as waiting, because it is held back on purpose.
fn read_limits<'a>(data: &'a Value, queued: &[Value]) -> BTreeMap<LimitName, Limit<'a>> {
    let tags = TagLimits::new(data);
    let mut limits = BTreeMap::new();
    for pool in items(&data["instance"]["concurrencyLimits"]) {
        add_steps(&mut limits, pool);
    }
    for run in items(&data["running"]["results"]) {
        // A run occupies its pools if they limit whole runs, or while it starts and Dagster reserves slots
        // for it. Otherwise only its steps do, which were counted above.
        let holds_pools = limits_runs(data) || run["startTime"].is_null();
        for (name, _) in run_limits(data, &tags, run) {
            if holds_pools || matches!(name, LimitName::Tag(_)) {
                limits.entry(name).or_default().add_holder(&run["id"], &run["startTime"]);
            }
        }
        limits.entry(LimitName::RunQueue).or_default().add_holder(&run["id"], &run["startTime"]);
    }
    for run in queued {
        for name in awaited_limits(&limits, run_limits(data, &tags, run)) {
            limits.entry(name).or_default().waits.extend(run["creationTime"].as_f64());
        }
    }
    limits
}

/// Adds each step of `pool` to the pool's limit, either as the holder of a slot or as waiting for one.
fn add_steps<'a>(limits: &mut BTreeMap<LimitName, Limit<'a>>, pool: &'a Value) {
    for step in items(&pool["pendingSteps"]) {
        let limit = limits.entry(pool_name(pool)).or_default();
        let has_slot = !step["assignedTimestamp"].is_null();
        if has_slot {
            limit.add_holder(&step["runId"], &step["assignedTimestamp"]);
        } else if pool["limit"] != 0 {
            limit.waits.extend(step["enqueuedTimestamp"].as_f64());
        }
    }
}

/// Returns the limits that a queued run waits for. `applicable` has the name and size of each limit on the run.
fn awaited_limits(
    limits: &BTreeMap<LimitName, Limit<'_>>,
    applicable: Vec<(LimitName, u64)>,
) -> Vec<LimitName> {
    let mut full = Vec::new();
    for (name, size) in applicable {
        if size == 0 {
            return Vec::new(); // The run is held back on purpose.
        }
        if limits.get(&name).is_some_and(|limit| limit.holders.len() as u64 >= size) {
            full.push(name);
        }
    }
    // A run that no full limit explains waits for the run queue itself.
    if full.is_empty() { vec![LimitName::RunQueue] } else { full }
}

/// Returns the name and the size of each pool and tag limit that can keep a run in the queue.
fn run_limits(data: &Value, tags: &TagLimits, run: &Value) -> Vec<(LimitName, u64)> {
    items(&data["instance"]["concurrencyLimits"])
        .filter(|pool| needs_pool(data, run, &pool["concurrencyKey"]))
        .filter_map(|pool| pool["limit"].as_u64().map(|size| (pool_name(pool), size)))
        .chain(tags.of_run(run).into_iter().map(|(name, size)| (LimitName::Tag(name), size)))
        .collect()
}

fn pool_name(pool: &Value) -> LimitName {
    LimitName::Pool(pool["concurrencyKey"].to_string())
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router};

    use super::*;
    use crate::discovery::EngineKind;
    use quorate_runtime::http::client::HttpClient;
    use quorate_types::Millis;

    async fn serve_logs() -> EngineClient {
        let router = Router::new().fallback(async move |Json(body): Json<Value>| {
            let time = if body["variables"]["id"] == "lost" { "5000" } else { "19000" };
            let page = json!({ "cursor": "end", "hasMore": false, "events": [{ "timestamp": time }] });
            Json(json!({ "data": { "runOrError": { "eventConnection": page } } }))
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, router).into_future());
        EngineClient::open(
            EngineKind::Dagster,
            crate::Endpoint::new(HttpClient::new(), &url),
            crate::Login::Anonymous,
        )
    }

    #[tokio::test]
    async fn waiting_work_is_stalled_since_the_last_event_of_the_quietest_run() {
        let api = serve_logs().await;
        let now = UnixMillis::ZERO.plus(Millis::from_secs(20));
        for (runs, limit, expected) in
            [("alive lost", 1, 15), ("alive", 1, 1), ("waiting", 1, 18), ("lost", 0, 0)]
        {
            let running = Vec::from_iter(runs.split(' ').map(|id| json!({ "id": id, "updateTime": 1 })));
            let steps = json!([{ "runId": "waiting", "enqueuedTimestamp": 3 }]);
            let data = json!({
                "running": { "results": running },
                "queued": { "results": [{ "creationTime": 2, "rootConcurrencyKeys": ["db"] }] },
                "instance": { "concurrencyLimits": [{ "concurrencyKey": "db", "limit": limit, "pendingSteps": steps }] },
            });
            let mut progress = RunProgress::new(UnixMillis::ZERO);
            progress.stalled_seconds(&api, &data, now).await.expect("the server answers");
            assert_eq!(progress.stalled_seconds(&api, &data, now).await.ok(), Some(expected), "{runs}");
        }
    }

    #[test]
    fn a_run_reserves_its_first_slots_until_it_has_started() {
        let pool = json!({ "concurrencyKey": "db", "limit": 1 });
        let queued = [json!({ "creationTime": 2, "rootConcurrencyKeys": ["db"] })];
        for (start, name) in [(Value::Null, pool_name(&pool)), (json!(1), LimitName::RunQueue)] {
            let data = json!({
                "running": { "results": [{ "id": "lost", "startTime": start, "rootConcurrencyKeys": ["db"] }] },
                "instance": { "concurrencyLimits": [pool] },
            });
            assert_eq!(read_limits(&data, &queued)[&name].waits.len(), 1, "{name:?}");
        }
    }

    #[tokio::test]
    async fn only_a_start_under_the_same_limit_restarts_its_clock() {
        let api = serve_logs().await;
        for (field, value) in
            [("allPools", json!(["db"])), ("tags", json!([{ "key": "team", "value": "a" }]))]
        {
            let run = |id: &str, time: u64| {
                let mut run =
                    json!({ "id": id, "creationTime": time, "startTime": time, "updateTime": time });
                if id != "backfill" {
                    run[field] = value.clone();
                }
                run
            };
            let mut progress = RunProgress::new(UnixMillis::ZERO);
            for (time, waiting, count, started, expected) in [
                (100, run("cancelled", 50), 2, 30, 50),
                (200, run("next", 150), 2, 30, 150),
                (300, run("backfill", 250), 2_000, 30, 250),
                (400, run("next", 150), 2, 390, 10),
                (500, run("backfill", 250), 2, 390, 0),
            ] {
                let data = json!({
                    "running": { "results": [run("lost", 1), run("alive", started), run("backfill", time)] },
                    "queued": { "count": count, "results": [waiting, run("backfill", time / 100)] },
                    "instance": {
                        "poolConfig": { "poolGranularity": "run" },
                        "runQueueConfig": { "tagConcurrencyLimitsYaml": "- key: team\n  limit: 2\n" },
                        "concurrencyLimits": [{ "concurrencyKey": "db", "limit": 2 }],
                    },
                });
                let now = UnixMillis::ZERO.plus(Millis::from_secs(time));
                assert_eq!(
                    progress.stalled_seconds(&api, &data, now).await.ok(),
                    Some(expected),
                    "{field} at {time}"
                );
            }
        }
    }
}
