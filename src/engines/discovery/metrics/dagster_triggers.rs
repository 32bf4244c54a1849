//! Counts Dagster's failing schedules and sensors. Reading hundreds of them takes seconds, so no poll waits for it.

use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::{LOG_TARGET, gauge, items};
use crate::discovery::{EngineClient, ListError, deserialize_list};
use quorate_types::{Millis, UnixMillis};

/// Without `dayRange`, Dagster sorts all ticks ever stored, and finds none after a code location has moved.
const TICKS_QUERY: &str = "query ($ticks: Int!) {
  repositoriesOrError { ... on RepositoryConnection { nodes {
    schedules { state: scheduleState { status ticks(limit: $ticks, dayRange: 22) { status } } }
    sensors { state: sensorState { status ticks(limit: $ticks, dayRange: 22) { status } } }
  } } }
}";
/// The number of failed ticks in a row from which a schedule or a sensor is failing.
const FAILED_TICKS: usize = 3;
const READ_INTERVAL: Millis = Millis::from_secs(60);

#[derive(Debug)]
pub(super) struct FailingTriggers {
    /// The result of the last read, or `None` if it failed.
    count: Option<usize>,
    reading: Option<JoinHandle<Result<usize, ListError>>>,
    started_at: UnixMillis,
}

impl FailingTriggers {
    pub(super) const fn new() -> Self {
        Self { count: None, reading: None, started_at: UnixMillis::ZERO }
    }

    /// Returns the newest count, and starts another read if one is due.
    pub(super) async fn sample(&mut self, api: &EngineClient, now: UnixMillis) -> Option<Value> {
        if let Some(finished) = self.reading.take_if(|task| task.is_finished()) {
            let read = finished.await.ok()?;
            if let Err(error) = &read {
                tracing::warn!(target: LOG_TARGET, "cannot read Dagster's schedules and sensors: {error}");
            }
            self.count = read.ok();
        }
        if self.reading.is_none() && !(self.started_at..self.started_at.plus(READ_INTERVAL)).contains(&now) {
            self.started_at = now;
            self.reading = Some(tokio::spawn(count_failing(api.clone())));
        }
        Some(gauge("dagster.failing_triggers", self.count? as u64, &json!({})))
    }
}

async fn count_failing(api: EngineClient) -> Result<usize, ListError> {
    // The newest tick may still be running.
    let request = json!({ "query": TICKS_QUERY, "variables": { "ticks": FAILED_TICKS + 1 } });
    let answer = api.call("", Some(request)).await?;
    let repositories: Vec<Value> = deserialize_list(&answer, "/data/repositoriesOrError/nodes")?;
    let triggers = repositories
        .iter()
        .flat_map(|repository| items(&repository["schedules"]).chain(items(&repository["sensors"])));
    Ok(triggers.filter(|trigger| is_failing(&trigger["state"])).count())
}

fn is_failing(state: &Value) -> bool {
    let ended = items(&state["ticks"]).filter(|tick| tick["status"] != "STARTED");
    state["status"] == "RUNNING"
        && ended.take_while(|tick| tick["status"] == "FAILURE").count() >= FAILED_TICKS
}

#[cfg(test)]
mod tests {
    use super::{is_failing, json};

    #[test]
    fn only_a_running_trigger_whose_last_three_ticks_failed_is_failing() {
        for (status, ticks, expected) in [
            ("RUNNING", "STARTED FAILURE FAILURE FAILURE", true),
            ("RUNNING", "SKIPPED FAILURE FAILURE FAILURE", false),
            ("RUNNING", "FAILURE FAILURE SUCCESS FAILURE", false),
            ("STOPPED", "FAILURE FAILURE FAILURE", false),
        ] {
            let ticks = Vec::from_iter(ticks.split(' ').map(|status| json!({ "status": status })));
            assert_eq!(is_failing(&json!({ "status": status, "ticks": ticks })), expected, "{ticks:?}");
        }
    }
}
