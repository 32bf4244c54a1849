//! Asks Temporal why a workflow failed or has not ended.
//!
//! Invariant: this takes one request for a run.

use serde::Deserialize;

use super::TemporalReader;
use crate::{
    RequestError,
    facts::{Cause, bounded_text},
    percent_encode_value,
};

impl TemporalReader {
    pub(super) async fn explain_failure(&self, id: &str) -> Result<Option<Cause>, RequestError> {
        #[derive(Deserialize)]
        struct Response {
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
            workflow_execution_failed_event_attributes: Option<FailedAttributes>,
        }
        #[derive(Deserialize)]
        struct FailedAttributes {
            failure: Failure,
        }

        let filter = "historyEventFilterType=HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT";
        let response: Response =
            self.get(&format!("workflows/{}/history?{filter}", percent_encode_value(id))).await?;
        let Some(event) = response.history.events.last() else { return Ok(None) };
        let ending = event.event_type.trim_start_matches("EVENT_TYPE_WORKFLOW_EXECUTION_");
        let summary =
            format!("the workflow ended as {}", bounded_text(&ending.replace('_', " ").to_lowercase()));
        let error = event
            .workflow_execution_failed_event_attributes
            .as_ref()
            .map(|failed| failed.failure.root_cause());
        Ok(Some(Cause::Reported { summary, error }))
    }

    pub(super) async fn explain_wait(&self, id: &str) -> Result<Option<Cause>, RequestError> {
        let described: DescribedWorkflow =
            self.get(&format!("workflows/{}", percent_encode_value(id))).await?;
        let queue = bounded_text(&described.execution_config.task_queue.name);
        let activity = described.pending_activities.iter().max_by_key(|activity| activity.attempt);
        let summary = match (&described.pending_workflow_task, activity) {
            (Some(task), _) if task.attempt > 1 => {
                format!("its workflow task keeps failing, now in attempt {}", task.attempt)
            }
            (Some(_), _) => format!("it waits for a worker on the task queue {queue}"),
            (None, Some(activity)) => {
                let name = bounded_text(&activity.activity_type.name);
                match activity.attempt {
                    2.. => format!("the activity {name} keeps failing, now in attempt {}", activity.attempt),
                    _ if activity.state.ends_with("SCHEDULED") => {
                        format!("the activity {name} waits for a worker")
                    }
                    _ => format!("the activity {name} has not ended"),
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
struct DescribedWorkflow {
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
