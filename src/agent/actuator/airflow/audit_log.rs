//! Finds out from Airflow's audit log who paused a DAG last.
//!
//! The log omits changes to several DAGs at once and changes in the database. By default only an Admin may read it.

use axum::http::{Method, StatusCode};
use serde::Deserialize;

use crate::actuator::ActuatorError;
use quorate_engines::{airflow::AirflowApi, percent_encode_value};

/// The newest entry of the API, the command line or the scheduler's limit on failures. Airflow 3.0 logs
/// `is_paused: false` for a pause too, so the value is not used. The DAG is known to be paused.
const QUERY: &str = "included_events=patch_dag&included_events=cli_dag_pause&included_events=paused\
                     &order_by=-event_log_id&limit=1";

#[derive(Deserialize)]
struct EventLogs {
    event_logs: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    owner: Option<String>,
    /// For a request to the API, a JSON object with its parameters.
    extra: Option<String>,
}

#[derive(Deserialize)]
struct Parameters {
    update_mask: Option<String>,
}

impl Entry {
    /// Names the user who made this change, unless an agent made it. Only agents send an `update_mask`. The
    /// user's name cannot decide, because a target may have several agents with their own logins.
    fn describe_other_author(&self) -> Option<String> {
        let parameters =
            self.extra.as_deref().and_then(|extra| serde_json::from_str::<Parameters>(extra).ok());
        let has_mask = parameters.is_some_and(|parameters| parameters.update_mask.is_some());
        (!has_mask).then(|| format!("the Airflow user {}", self.owner.as_deref().unwrap_or("without a name")))
    }
}

/// Returns who paused the DAG last, unless it was an agent or the audit log does not show it.
pub(super) async fn find_other_pauser(api: &AirflowApi, dag: &str) -> Result<Option<String>, ActuatorError> {
    let path = format!("/api/v2/eventLogs?dag_id={}&{QUERY}", percent_encode_value(dag));
    let doing = format!("read who paused Airflow DAG {dag}");
    match api.call::<EventLogs>(&doing, Method::GET, &path, None).await {
        Ok(logs) => Ok(logs.event_logs.first().and_then(Entry::describe_other_author)),
        // The login may not read the audit log. A retry would not help, so the log counts as empty.
        Err(ActuatorError::EngineRefused { status, .. })
            if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::Entry;

    #[test]
    fn a_change_without_a_mask_is_a_person_s() {
        let rows = [
            (Some(r#"{"update_mask": "is_paused", "is_paused": true, "method": "PATCH"}"#), false),
            (Some(r#"{"update_mask": "is_paused", "is_paused": false, "method": "PATCH"}"#), false),
            (Some(r#"{"is_paused": true, "method": "PATCH"}"#), true),
            (Some("the limit on consecutive failures was reached"), true),
            (None, true),
        ];
        for (extra, is_other) in rows {
            let entry = Entry { owner: Some("admin".to_owned()), extra: extra.map(str::to_owned) };
            assert_eq!(
                entry.describe_other_author(),
                is_other.then(|| "the Airflow user admin".to_owned()),
                "{extra:?}"
            );
        }
    }
}
