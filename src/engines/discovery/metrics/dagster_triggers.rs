//! Counts Dagster's failing schedules and sensors. Reading hundreds of them takes seconds, so no poll waits for it.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::task::JoinHandle;

use super::{
    dagster::{seconds, seconds_since},
    gauge, items,
};
use crate::discovery::{EngineClient, ListError, deserialize_list};
use quorate_types::{Millis, UnixMillis};

/// Without `dayRange`, Dagster sorts all ticks ever stored, and finds none after a code location has moved.
const TICKS_QUERY: &str = "query ($ticks: Int!) {
  repositoriesOrError { ... on RepositoryConnection { nodes {
    schedules {
      id cronSchedule executionTimezone state: scheduleState { status ticks(limit: $ticks, dayRange: 22) { status timestamp } }
      futureTicks(limit: 1) { results { timestamp } }
    }
    sensors { id sensorType minIntervalSeconds state: sensorState { status ticks(limit: $ticks, dayRange: 22) { status timestamp } } }
  } } }
}";
/// The number of failed ticks in a row from which a schedule or a sensor is failing.
const FAILED_TICKS: usize = 3;
/// The delay from which a tick is overdue. A busy daemon can be minutes late.
const OVERDUE_SECONDS: u64 = 600;
const READ_INTERVAL: Millis = Millis::from_secs(60);

#[derive(Debug)]
pub(super) struct FailingTriggers {
    /// The result of the last read, once there is one.
    count: Option<Result<usize, ListError>>,
    /// The time of each running trigger's next tick. A new tick or a new timetable changes the key.
    due: BTreeMap<String, f64>,
    reading: Option<JoinHandle<Result<Vec<Value>, ListError>>>,
    started_at: UnixMillis,
}

impl FailingTriggers {
    pub(super) const fn new() -> Self {
        Self { count: None, due: BTreeMap::new(), reading: None, started_at: UnixMillis::ZERO }
    }

    /// Returns the gauge from the newest finished read, or `None` before the first. A read takes seconds, so
    /// it runs in the background, and this starts the next one when it is due.
    pub(super) async fn sample(
        &mut self,
        api: &EngineClient,
        now: UnixMillis,
    ) -> Result<Option<Value>, &ListError> {
        if let Some(finished) = self.reading.take_if(|task| task.is_finished()) {
            self.count = match finished.await {
                Ok(Ok(triggers)) => Some(Ok(self.count_failing(&triggers, now))),
                Ok(Err(error)) => Some(Err(error)),
                Err(_panicked) => None,
            };
        }
        let has_started_recently = (self.started_at..self.started_at.plus(READ_INTERVAL)).contains(&now);
        if self.reading.is_none() && !has_started_recently {
            self.started_at = now;
            self.reading = Some(tokio::spawn(read_triggers(api.clone())));
        }
        match &self.count {
            Some(Ok(count)) => Ok(Some(gauge("dagster.failing_triggers", *count as u64, &json!({})))),
            Some(Err(error)) => Err(error),
            None => Ok(None),
        }
    }

    /// Discards the times at which ticks are due, so that none is overdue.
    pub(super) fn clear_due_ticks(&mut self) {
        self.due.clear();
    }

    /// Counts the running schedules and sensors whose last ticks (evaluations) failed, or whose next tick is
    /// overdue. It stores when each is next due in `self.due`, for the next call.
    fn count_failing(&mut self, triggers: &[Value], now: UnixMillis) -> usize {
        let previous_due_times = std::mem::take(&mut self.due);
        let mut count = 0;
        for trigger in triggers.iter().filter(|trigger| trigger["state"]["status"] == "RUNNING") {
            let newest_tick = trigger["state"]["ticks"][0]["timestamp"].as_f64();
            let timetable = ["id", "cronSchedule", "executionTimezone", "minIntervalSeconds"]
                .map(|field| &trigger[field]);
            // Dagster reports only future ticks, so a due time is remembered until a new tick or a changed
            // timetable changes this key.
            let key = json!([timetable, newest_tick]).to_string();
            let due = match previous_due_times.get(&key) {
                // No tick has happened since the remembered due time, so it is still awaited.
                Some(&due) if newest_tick.is_none_or(|tick| due > tick) => Some(due),
                Some(_) | None => next_tick(trigger, now),
            };
            if let Some(due) = due {
                self.due.insert(key, due);
            }
            let is_overdue = due.is_some_and(|due| seconds_since(due, now) >= OVERDUE_SECONDS);
            count += usize::from(is_overdue || is_failing(&trigger["state"]));
        }
        count
    }
}

/// Returns when a sensor or a schedule should tick next, in seconds, or `None` if no tick is expected.
fn next_tick(trigger: &Value, now: UnixMillis) -> Option<f64> {
    // A sensor of declarative automation has no ticks while it has nothing to evaluate.
    if trigger["sensorType"] == "AUTO_MATERIALIZE" {
        return None;
    }
    let scheduled = trigger["futureTicks"]["results"][0]["timestamp"].as_f64();
    trigger["minIntervalSeconds"].as_f64().map(|interval| seconds(now) + interval).or(scheduled)
}

/// Returns the schedules and sensors of all repositories, each with its newest ticks.
async fn read_triggers(api: EngineClient) -> Result<Vec<Value>, ListError> {
    // Ask for one extra tick, because the newest may still be running.
    let request = json!({ "query": TICKS_QUERY, "variables": { "ticks": FAILED_TICKS + 1 } });
    let answer = api.call("", Some(request)).await?;
    let repositories: Vec<Value> = deserialize_list(&answer, "/data/repositoriesOrError/nodes")?;
    let triggers = repositories
        .iter()
        .flat_map(|repository| items(&repository["schedules"]).chain(items(&repository["sensors"])));
    Ok(triggers.cloned().collect())
}

/// Returns whether a schedule or sensor is switched on, and its newest [`FAILED_TICKS`] finished ticks
/// (evaluations) have all failed.
fn is_failing(state: &Value) -> bool {
    let ended = items(&state["ticks"]).filter(|tick| tick["status"] != "STARTED");
    state["status"] == "RUNNING"
        && ended.take_while(|tick| tick["status"] == "FAILURE").count() >= FAILED_TICKS
}

#[cfg(test)]
mod tests {
    use super::{FailingTriggers, Millis, UnixMillis, is_failing, json};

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

    #[test]
    fn a_schedule_is_failing_from_ten_minutes_after_a_missed_tick_until_its_next_one() {
        let mut triggers = FailingTriggers::new();
        for (now, newest, next, expected) in
            [(5_000, 0, 9_000, 0), (9_599, 0, 18_000, 0), (9_600, 0, 18_000, 1), (9_660, 9_000, 18_000, 0)]
        {
            let state = json!({ "status": "RUNNING", "ticks": [{ "timestamp": newest }] });
            let schedule = json!({ "state": state, "futureTicks": { "results": [{ "timestamp": next }] } });
            assert_eq!(
                triggers.count_failing(&[schedule], UnixMillis::ZERO.plus(Millis::from_secs(now))),
                expected
            );
        }
    }
}
