//! Asks Prefect why a run failed or waits, and which runs are dead.
//!
//! Invariant: a run that has never sent a heartbeat is not dead, because heartbeats can be turned off.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use super::{PrefectReader, wire::FlowRun};
use crate::{
    RequestError,
    connection::Request,
    facts::{Blocker, Cause, bounded_text},
    percent_encode_value,
    reader::time::{Time, to_rfc_3339},
};
use quorate_pipelines::Run;
use quorate_types::{Millis, UnixMillis};

/// The silence after which a run is dead: three of the heartbeats that Prefect sends every 180 s by default.
const MAX_SILENCE: Millis = Millis::from_secs(9 * 60);
/// Python's number for the level `ERROR`.
const ERROR_LEVEL: u8 = 40;

/// A work pool, or one of its queues.
#[derive(Deserialize)]
pub(in crate::reader) struct Queue {
    name: String,
    #[serde(default)]
    is_paused: bool,
    status: Option<String>,
    concurrency_limit: Option<u64>,
    active_slots: Option<u64>,
}

#[derive(Deserialize)]
pub(in crate::reader) struct Log {
    message: String,
}

/// The heartbeats of one run.
#[derive(Deserialize)]
pub(in crate::reader) struct EventCount {
    value: String,
    end_time: Time,
}

impl PrefectReader {
    /// Describes a run's state and error. For a run that has not started, it adds what blocks its pool or
    /// queue.
    pub(super) async fn explain(&self, run: Option<&Run>) -> Result<Option<Cause>, RequestError> {
        let Some(run) = run else {
            let summary =
                "Prefect has no run that waits for that time; it was cancelled, or the scheduler is down";
            return Ok(Some(Cause::Reported { summary: summary.to_owned(), error: None }));
        };
        let request = Request::get(format!("/flow_runs/{}", percent_encode_value(&run.id)));
        let FlowRun { state, work_pool_name, work_queue_id, run_count, .. } =
            self.connection.read(&request).await?;
        let Some(state) = state else { return Ok(None) };
        let mut summary =
            format!("the run is {}", bounded_text(state.name.as_deref().unwrap_or(&state.kind)));
        let mut error = state.message;
        // If the code does not load, the state has only an exit code, so the error comes from the log.
        if state.kind == "CRASHED" && run_count == 0 {
            summary += ", and never started";
            error = self.read_error_line(&run.id).await.ok().flatten().or(error);
        }
        if state.kind == "SCHEDULED" {
            for (kind, key) in [("pool", work_pool_name), ("queue", work_queue_id)] {
                if let Some(key) = key
                    && let Ok(Some(obstacle)) = self.describe_queue(kind, &key).await
                {
                    summary = format!("{summary}, and the work {kind} {obstacle}");
                    break;
                }
            }
        }
        Ok(Some(Cause::Reported { summary, error: error.as_deref().map(bounded_text) }))
    }

    /// Returns the last line of the first error in a run's log. In a Python traceback, that line names the
    /// exception.
    async fn read_error_line(&self, run: &str) -> Result<Option<String>, RequestError> {
        let logs = json!({ "flow_run_id": { "any_": [run] }, "level": { "ge_": ERROR_LEVEL } });
        let filter = json!({ "logs": logs, "sort": "TIMESTAMP_ASC", "limit": 1 });
        let first: Vec<Log> = self.connection.read(&Request::post("/logs/filter", &filter)).await?;
        Ok(first.first().and_then(|log| log.message.trim().lines().next_back()).map(str::to_owned))
    }

    /// Returns the name of a `pool` or `queue` with the reason why it starts no runs, if there is one.
    async fn describe_queue(&self, kind: &str, key: &str) -> Result<Option<String>, RequestError> {
        let request = Request::get(format!("/work_{kind}s/{}", percent_encode_value(key)));
        let queue: Queue = self.connection.read(&request).await?;
        let is_full =
            queue.concurrency_limit.zip(queue.active_slots).is_some_and(|(limit, used)| used >= limit);
        let condition = if queue.is_paused {
            "is paused"
        } else if queue.status.as_deref() == Some("NOT_READY") {
            "has no worker online"
        } else if is_full {
            "is full"
        } else {
            return Ok(None);
        };
        Ok(Some(format!("{} {condition}", bounded_text(&queue.name))))
    }

    /// Returns the runs that Prefect shows as running, although their heartbeats have stopped.
    pub(super) async fn list_dead_runs(&self, now: UnixMillis) -> Result<Vec<Blocker>, RequestError> {
        let cutoff = now.minus(MAX_SILENCE);
        let running = json!({
            "state": { "type": { "any_": ["RUNNING"] } },
            "start_time": { "before_": to_rfc_3339(cutoff) },
            "deployment_id": { "is_null_": false },
        });
        let filter = json!({ "flow_runs": running, "sort": "START_TIME_ASC" });
        let (mut oldest, _) = self.read_page::<FlowRun>("/flow_runs/filter", &filter, 0).await?;
        // Skip runs that were retried or resumed recently: their last heartbeat may be from before that.
        oldest.retain(|run| run.state.as_ref().is_some_and(|state| state.timestamp.0 < cutoff));
        let mut runs =
            BTreeMap::from_iter(oldest.into_iter().map(|run| (format!("prefect.flow-run.{}", run.id), run)));
        if runs.is_empty() {
            return Ok(Vec::new());
        }
        let heartbeats = json!({ "filter": {
            "event": { "name": ["prefect.flow-run.heartbeat"] },
            "resource": { "id": Vec::from_iter(runs.keys()) },
        } });
        let counts: Vec<EventCount> =
            self.connection.read(&Request::post("/events/count-by/resource", &heartbeats)).await?;
        // A run without any heartbeat has no count, and is not dead: heartbeats can be turned off.
        let silent = counts.iter().filter(|count| count.end_time.0 < cutoff);
        let to_blocker = |run: FlowRun| Blocker::HeldSlot {
            command: format!("prefect flow-run cancel {}", percent_encode_value(&run.id)),
            run: bounded_text(&run.id),
            pool: run.work_pool_name.as_deref().map(bounded_text),
        };
        Ok(silent.filter_map(|count| runs.remove(&count.value)).map(to_blocker).collect())
    }
}
