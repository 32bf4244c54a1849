//! Fetches the replicas' status responses.
//!
//! Status responses are unsigned, so they are only displayed and never acted on.

use std::time::Duration;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use crate::{Agreement, NoAnswer, ReplicaClient, Round, answers::escape_strings};
use quorate_api::status::{StatusReport, StatusSnapshot};
use quorate_explain::problems::Problem;
use quorate_runtime::{
    causes::error_chain,
    dependencies::DependencyStatus,
    http::client::{HttpClient, with_encoded_login},
};
use quorate_types::TargetId;

/// The minimum time to wait for the status of the remaining replicas after a majority has responded. The wait
/// is limited so that a stalled replica cannot block the output.
const STRAGGLER_WAIT_AFTER_MAJORITY: Duration = Duration::from_secs(5);

/// The minimum time to wait for more status responses while only a minority of the replicas has responded. It
/// is longer than the wait after a majority has responded, so that one fast replica cannot make the others
/// time out.
const STRAGGLER_WAIT_AFTER_MINORITY: Duration = Duration::from_secs(20);

/// Fetches the status of each replica, in the order of `replicas`. Once one has answered, the others get
/// limited time. One that is too slow gets a timeout error.
pub async fn fetch_all_statuses(client: &HttpClient, replicas: &[String]) -> Vec<ReplicaStatusResult> {
    let began = Instant::now();
    let round = Round::ask(replicas.iter().map(|url| {
        let replica = ReplicaClient::new(client.clone(), url);
        fetch_status(replica)
    }));
    // This returns how much longer to wait for the replicas that have not answered.
    let patience = |round: &Round<Result<StatusReport, _>>| {
        let grace = match round.answers().flatten().count() {
            // Until one replica answers, only the requests' own timeouts apply.
            0 => return None,
            answered if answered >= Agreement::Majority.needed(replicas.len()) => {
                STRAGGLER_WAIT_AFTER_MAJORITY
            }
            _ => STRAGGLER_WAIT_AFTER_MINORITY,
        };
        // A large fleet's status is slow everywhere, so allow at least as long again as has passed.
        Some(began.elapsed().max(grace))
    };
    let timed_out = || {
        NoAnswer::unescaped("timed out: still no response, although other replicas have already responded")
    };
    let responses = round.gather(patience).await;
    replicas
        .iter()
        .zip(responses)
        .map(|(url, response)| ReplicaStatusResult::new(url, response.unwrap_or_else(|| Err(timed_out()))))
        .collect()
}

/// Fetches one replica's status with its problems.
pub async fn fetch_status(replica: ReplicaClient) -> Result<StatusReport, NoAnswer> {
    replica.status_and_problems().await.map_err(|error| NoAnswer::unescaped(error_chain(&error)))
}

/// The dependency status that a relay or an agent reports.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServiceDependencies {
    /// The agent's target. `None` for a relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetId>,
    pub edges: Vec<DependencyStatus>,
}

/// Fetches the dependency status of a relay or an agent.
pub async fn fetch_service_dependencies(
    client: &HttpClient,
    url: &str,
) -> Result<ServiceDependencies, NoAnswer> {
    ReplicaClient::new(client.clone(), url)
        .fetch_status_as()
        .await
        .map_err(|error| NoAnswer::unescaped(error_chain(&error)))
}

/// One replica's unverified status, or the error from requesting it.
#[derive(Debug)]
pub struct ReplicaStatusResult {
    pub url: String,
    pub response: Result<StatusSnapshot, NoAnswer>,
    /// The problems that the replica lists.
    pub problems: Vec<Problem>,
    /// See [`StatusReport::is_inferred`].
    pub is_inferred: bool,
    /// See [`StatusReport::can_page`].
    pub can_page: Option<bool>,
}

impl ReplicaStatusResult {
    pub fn new(url: &str, response: Result<StatusReport, NoAnswer>) -> Self {
        let is_inferred = response.as_ref().is_ok_and(|report| report.is_inferred);
        let can_page = response.as_ref().ok().and_then(|report| report.can_page);
        let (response, problems) = match response {
            Ok(StatusReport { status, problems, .. }) => (Ok(status), problems),
            Err(error) => (Err(error), Vec::new()),
        };
        Self { url: with_encoded_login(url), response, problems, is_inferred, can_page }
    }

    pub fn is_ready(&self) -> bool {
        self.response.as_ref().is_ok_and(StatusSnapshot::is_ready)
    }

    /// Returns whether the replica is ready and has seen a complete window since it started. If so, another
    /// replica can be restarted safely.
    pub fn is_fully_ready(&self) -> bool {
        self.response.as_ref().is_ok_and(|status| status.is_ready() && status.windows.whole.is_some())
    }
}

/// Returns a copy of the statuses with control characters escaped, because much of their text comes from
/// telemetry and from peers.
pub fn escape_texts(lines: &[ReplicaStatusResult]) -> Vec<ReplicaStatusResult> {
    fn escape<T: Serialize + DeserializeOwned>(original: &T) -> Result<T, NoAnswer> {
        let escaped = serde_json::to_value(original).and_then(|mut value| {
            escape_strings(&mut value);
            serde_json::from_value(value)
        });
        escaped.map_err(|error| NoAnswer::new(format_args!("its status is malformed: {error}")))
    }
    let escaped = |line: &ReplicaStatusResult| {
        let status = line.response.as_ref().map_err(NoAnswer::new)?;
        Ok(StatusReport {
            status: escape(status)?,
            problems: escape(&line.problems)?,
            is_inferred: line.is_inferred,
            can_page: line.can_page,
        })
    };
    lines.iter().map(|line| ReplicaStatusResult::new(&line.url, escaped(line))).collect()
}
