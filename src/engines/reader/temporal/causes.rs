//! Asks Temporal why a workflow failed or has not ended.
//!
//! Invariant: this takes at most two requests for a run.

use serde::Deserialize;

use super::TemporalReader;
use crate::{
    RequestError,
    facts::{Cause, bounded_text},
    percent_encode_value,
};

#[derive(Deserialize)]
pub(in crate::reader) struct HistoryResponse {
    history: Events,
}

#[derive(Deserialize)]
struct Events {
    events: Vec<Event>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    event_type: String,
    #[serde(alias = "workflowExecutionFailedEventAttributes", alias = "workflowTaskFailedEventAttributes")]
    failed: Option<FailedAttributes>,
}

#[derive(Deserialize)]
struct FailedAttributes {
    #[serde(default)]
    failure: Failure,
}

impl TemporalReader {
    /// Describes how a workflow ended, with its innermost error.
    pub(super) async fn explain_failure(&self, id: &str) -> Result<Option<Cause>, RequestError> {
        let filter = "historyEventFilterType=HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT";
        let response: HistoryResponse =
            self.get(&format!("workflows/{}/history?{filter}", percent_encode_value(id))).await?;
        let Some(event) = response.history.events.last() else { return Ok(None) };
        let ending = event.event_type.trim_start_matches("EVENT_TYPE_WORKFLOW_EXECUTION_");
        let summary =
            format!("the workflow ended as {}", bounded_text(&ending.replace('_', " ").to_lowercase()));
        let error = match &event.failed {
            Some(failed) => Some(failed.failure.root_cause()),
            // A workflow that was terminated or timed out may have been stuck on an error.
            None => self.read_task_failure(id).await.ok().flatten(),
        };
        Ok(Some(Cause::Reported { summary, error }))
    }

    async fn read_task_failure(&self, id: &str) -> Result<Option<String>, RequestError> {
        let path = format!("workflows/{}/history-reverse?maximumPageSize=10", percent_encode_value(id));
        let newest_first = self.get::<HistoryResponse>(&path).await?.history.events;
        Ok(newest_first.iter().find_map(|event| Some(event.failed.as_ref()?.failure.root_cause())))
    }

    /// Describes what an open workflow waits for: its workflow task, or else its most often retried activity.
    pub(super) async fn explain_wait(&self, id: &str) -> Result<Option<Cause>, RequestError> {
        let described: DescribedWorkflow =
            self.get(&format!("workflows/{}", percent_encode_value(id))).await?;
        let queue = bounded_text(&described.execution_config.task_queue.name);
        let activity = described.pending_activities.iter().max_by_key(|activity| activity.attempt);
        let summary = match (&described.pending_workflow_task, activity) {
            (Some(task), _) if task.attempt > 1 => {
                let summary = format!("its workflow task keeps failing, now in attempt {}", task.attempt);
                // A workflow task's error is only in the history, whereas an activity's is in the description.
                let error = self.read_task_failure(id).await.ok().flatten();
                return Ok(Some(Cause::Reported { summary, error }));
            }
            (Some(_), _) => format!("it waits for a worker on the task queue {queue}"),
            (None, Some(activity)) => {
                let name = bounded_text(&activity.activity_type.name);
                if activity.attempt > 1 {
                    format!("the activity {name} keeps failing, now in attempt {}", activity.attempt)
                } else if activity.state.ends_with("SCHEDULED") {
                    format!("the activity {name} waits for a worker")
                } else {
                    format!("the activity {name} has not ended")
                }
            }
            (None, None) => return Ok(None),
        };
        let error = activity.and_then(|activity| activity.last_failure.as_ref()).map(Failure::root_cause);
        Ok(Some(Cause::Reported { summary, error }))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(in crate::reader) struct DescribedWorkflow {
    execution_config: ExecutionConfig,
    pending_workflow_task: Option<PendingTask>,
    pending_activities: Vec<PendingTask>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExecutionConfig {
    task_queue: Named,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
}

/// A workflow task or an activity.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PendingTask {
    activity_type: Named,
    state: String,
    attempt: u64,
    last_failure: Option<Failure>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Failure {
    message: String,
    cause: Option<Box<Self>>,
}

impl Failure {
    fn root_cause(&self) -> String {
        self.cause.as_ref().map_or_else(|| bounded_text(&self.message), |cause| cause.root_cause())
    }
}
