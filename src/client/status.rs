//! Fetches the replicas' status responses, and derives the overall health from them.
//!
//! Status responses are unsigned, so they are only displayed and never acted on.

use std::collections::BTreeSet;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{Agreement, NoAnswer, ReplicaClient, ReplicaClientError, Round, answers::escape_strings};
use quorate_api::status::{ServiceLevel, StatusSnapshot};
use quorate_runtime::{causes::error_chain, dependencies::DependencyStatus, http::client::HttpClient};
use quorate_types::TargetId;

/// The minimum time to wait for the status of the remaining replicas after a majority has responded. The wait
/// is limited so that a stalled replica cannot block the output.
const STRAGGLER_WAIT_AFTER_MAJORITY: Duration = Duration::from_secs(5);

/// The minimum time to wait for more status responses while only a minority of the replicas has responded. It
/// is longer than the wait after a majority has responded, so that one fast replica cannot make the others
/// time out.
const STRAGGLER_WAIT_AFTER_MINORITY: Duration = Duration::from_secs(20);

pub async fn fetch_all_statuses(client: &HttpClient, replicas: &[String]) -> Vec<ReplicaStatusResult> {
    let began = Instant::now();
    let round = Round::ask(replicas.iter().map(|url| {
        let replica = ReplicaClient::new(client.clone(), url);
        async move { replica.status().await }
    }));
    let patience = |round: &Round<Result<StatusSnapshot, _>>| {
        let grace = match round.answers().flatten().count() {
            0 => return None,
            answered if answered >= Agreement::Majority.needed(replicas.len()) => {
                STRAGGLER_WAIT_AFTER_MAJORITY
            }
            _ => STRAGGLER_WAIT_AFTER_MINORITY,
        };
        Some(began.elapsed().max(grace))
    };
    let line = |(url, response): (&String, Option<Result<_, ReplicaClientError>>)| ReplicaStatusResult {
        url: url.clone(),
        response: match response {
            Some(response) => response.map_err(|error| NoAnswer::unescaped(error_chain(&error))),
            None => Err(NoAnswer::unescaped(
                "timed out: still no response, although other replicas have already responded",
            )),
        },
    };
    replicas.iter().zip(round.gather(patience).await).map(line).collect()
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
}

impl ReplicaStatusResult {
    /// Returns whether the replica is ready and has seen a complete window since it started. If so, another
    /// replica can be restarted safely.
    pub fn is_fully_ready(&self) -> bool {
        self.response.as_ref().is_ok_and(|status| status.is_ready() && status.windows.whole.is_some())
    }
}

/// Returns a copy in which no text has control characters. Much of it comes from telemetry and from peers.
pub fn escape_texts(lines: &[ReplicaStatusResult]) -> Vec<ReplicaStatusResult> {
    let escape = |status: &StatusSnapshot| {
        let mut value = serde_json::to_value(status)?;
        escape_strings(&mut value);
        serde_json::from_value(value)
    };
    let escaped = |line: &ReplicaStatusResult| match &line.response {
        Ok(status) => {
            escape(status).map_err(|error| NoAnswer::new(format_args!("its status is malformed: {error}")))
        }
        Err(error) => Err(NoAnswer::new(error)),
    };
    lines.iter().map(|line| ReplicaStatusResult { url: line.url.clone(), response: escaped(line) }).collect()
}

/// Returns the overall health according to these replicas, and the components that are unavailable.
pub fn overall_health(lines: &[ReplicaStatusResult]) -> (ServiceLevel, BTreeSet<String>) {
    let status: Vec<_> = lines.iter().filter_map(|line| line.response.as_ref().ok()).collect();
    let silent = lines.iter().filter(|line| line.response.is_err());
    let mut without: BTreeSet<String> = silent.map(|line| format!("the replica at {}", line.url)).collect();
    for one in &status {
        // If only one replica reports a component as unavailable, name that replica.
        let is_shared = |missing: &String| {
            status.len() == 1 || status.iter().filter(|other| other.without.contains(missing)).count() > 1
        };
        let named = |missing: &String| {
            if is_shared(missing) { missing.clone() } else { format!("{missing} at {}", one.replica) }
        };
        without.extend(one.without.iter().map(named));
    }
    let quorum = status.first().map_or(0, |first| first.quorum);
    let works = |word| status.iter().filter(|one| one.works == word).count();
    let holding = works(ServiceLevel::Holding);
    let lacks_quorum = status.len() >= quorum && status.len() - holding < quorum;
    let word = if holding == status.len() || holding > 0 && lacks_quorum {
        ServiceLevel::Holding
    } else if works(ServiceLevel::Blind) > 0 && works(ServiceLevel::Full) + works(ServiceLevel::Degraded) == 0
    {
        ServiceLevel::Blind
    } else if without.is_empty() {
        ServiceLevel::Full
    } else {
        ServiceLevel::Degraded
    };
    (word, without)
}
