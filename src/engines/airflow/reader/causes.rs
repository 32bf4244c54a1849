//! Asks Airflow why a run failed or has not ended.
//!
//! Invariant: this takes at most two requests for a run.

use std::time::Duration;

use axum::http::StatusCode;

use super::{
    AirflowReader, logs,
    wire::{Pool, TaskInstance},
};
use crate::{
    RequestError,
    airflow::{Generation, Page, page_path},
    connection::Request,
    facts::{Cause, bounded_text},
    percent_encode_value,
};
use quorate_pipelines::Run;
use quorate_runtime::http::client::ResponseLimits;

/// Airflow cannot send only the end of a log. A larger or slower one is not worth delaying the report for.
const LOG_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(20), body_bytes: 8 * 1024 * 1024 };
/// The states of a task that holds up its run. Those that a person must act on soonest come first.
const UNFINISHED_STATES: [&str; 6] =
    ["scheduled", "queued", "running", "deferred", "up_for_reschedule", "up_for_retry"];

impl AirflowReader {
    pub(super) async fn explain_run(&self, dag_id: &str, run: &Run) -> Result<Option<Cause>, RequestError> {
        let tasks_path =
            format!("{}/dagRuns/{}/taskInstances", self.dag_path(dag_id), percent_encode_value(&run.id));
        if run.failed_at().is_some() {
            self.explain_failure(&tasks_path).await.map(Some)
        } else {
            self.explain_wait(&tasks_path).await
        }
    }

    /// Returns the task of a run that failed first, with the error line from its log.
    async fn explain_failure(&self, tasks_path: &str) -> Result<Cause, RequestError> {
        let failed = self.list_tasks(tasks_path, &["failed"]).await?;
        // Take the earliest failure, because later ones often follow from it. Tasks that never started come
        // last: they were only marked as failed.
        let Some(task) = failed.iter().min_by_key(|task| (task.start_date.is_none(), task.end_date)) else {
            return Ok(Cause::RunEndedFromOutside);
        };
        let log = format!(
            "{tasks_path}/{}/logs/{}?full_content=true&{}",
            percent_encode_value(&task.task_id),
            task.try_number,
            task.coordinates.to_query()
        );
        // The task's name is worth reporting even if its log is gone, forbidden or too large.
        let error = self.read_error_line(log).await.ok().flatten();
        Ok(Cause::TaskFailed { task: task_name(task), error: error.as_deref().map(bounded_text) })
    }

    /// Fetches a task's log, and returns its last error. The log is JSON in Airflow 3, and text in Airflow 2.
    async fn read_error_line(&self, log_path: String) -> Result<Option<String>, RequestError> {
        let connection = self.api.connection.with_limits(LOG_LIMITS);
        match self.api.generation {
            Generation::Three => {
                Ok(connection.read::<logs::StructuredLog>(&Request::get(log_path)).await?.last_error())
            }
            Generation::Two => {
                let reply = connection.read_reply(&Request::get(log_path).accepting("text/plain")).await?;
                Ok(logs::last_error_line(&String::from_utf8_lossy(reply.body())).map(str::to_owned))
            }
        }
    }

    /// Returns what holds up an open run: its most urgent unfinished task, or the pool that this task waits
    /// for.
    async fn explain_wait(&self, tasks_path: &str) -> Result<Option<Cause>, RequestError> {
        let unfinished = self.list_tasks(tasks_path, &UNFINISHED_STATES).await?;
        // A task is the more urgent, the earlier its state is in this list.
        let rank = |task: &TaskInstance| {
            UNFINISHED_STATES.iter().position(|state| task.state.as_deref() == Some(state))
        };
        let Some(task) = unfinished.iter().min_by_key(|task| (rank(task), task.start_date)) else {
            return Ok(None);
        };
        let state = task.state.as_deref().unwrap_or_default();
        // A task stays in this state while it waits for a slot of its pool.
        if state == "scheduled"
            && let Some(cause) = self.explain_pool_wait(task).await
        {
            return Ok(Some(cause));
        }
        let since = match state {
            "queued" => task.queued_when,
            "running" => task.start_date,
            _ => None,
        };
        Ok(Some(Cause::TaskUnfinished {
            task: task_name(task),
            state: bounded_text(state),
            since: since.map(|time| time.0),
        }))
    }

    /// Returns the cause if the task's pool is full or does not exist. Returns `None` if the pool cannot be read.
    async fn explain_pool_wait(&self, task: &TaskInstance) -> Option<Cause> {
        let pool = task.pool.as_ref()?;
        let request = Request::get(format!("{}/pools/{}", self.base(), percent_encode_value(pool)));
        let task = task_name(task);
        let pool = bounded_text(pool);
        match self.api.read::<Pool>(&request).await {
            // An unlimited pool has -1 slots, and is never full.
            Ok(Pool { slots, occupied_slots }) if slots >= 0 && occupied_slots >= slots => {
                Some(Cause::PoolFull { task, pool })
            }
            Err(RequestError::Refused { status: StatusCode::NOT_FOUND, is_from_api: true, .. }) => {
                Some(Cause::PoolMissing { task, pool })
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns the first page of a run's tasks that are in one of `states`.
    async fn list_tasks(&self, tasks_path: &str, states: &[&str]) -> Result<Vec<TaskInstance>, RequestError> {
        let list = format!("{tasks_path}?state={}", states.join("&state="));
        Ok(self.api.read::<Page<TaskInstance>>(&Request::get(page_path(&list, 0))).await?.entries)
    }
}

fn task_name(task: &TaskInstance) -> String {
    let id = bounded_text(&task.task_id);
    // A task that is not mapped has the index -1.
    let index = task.coordinates.map_index;
    if index < 0 { id } else { format!("{id}[{index}]") }
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router, extract::RawQuery, routing::get};
    use serde_json::json;

    use super::{AirflowReader, Cause};
    use crate::{
        Login,
        airflow::AirflowApi,
        testing::{LIMITS, serve},
    };

    #[tokio::test]
    async fn the_log_of_a_task_is_selected_by_its_region_if_it_has_one() {
        let mapped = json!({"task_id": "load", "try_number": 1, "map_index": 2});
        let in_loop = json!({"task_id": "load", "try_number": 1, "map_index": -1, "region_id": "a1", "region_index": 0});
        for (task, selector) in [(mapped, "map_index=2"), (in_loop, "region_id=a1&region_index=0")] {
            let echo = async |RawQuery(query): RawQuery| {
                Json(json!({"content": [{"event": query, "level": "error"}]}))
            };
            let airflow = Router::new()
                .route("/tasks", get(Json(json!({"task_instances": [task], "total_entries": 1}))))
                .route("/tasks/load/logs/1", get(echo));
            let reader =
                AirflowReader::new(AirflowApi::new(serve(airflow).await, Login::Anonymous, LIMITS.timeout));
            let Ok(Cause::TaskFailed { error, .. }) = reader.explain_failure("/tasks").await else {
                panic!("no task has failed");
            };
            assert_eq!(error, Some(format!("full_content=true&{selector}")));
        }
    }
}
