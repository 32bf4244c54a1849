//! Fetches the replicas' status responses, and derives the overall health and the exit code from them.
//!
//! Status responses are unsigned, so they are only displayed and never acted on.

use std::collections::BTreeSet;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

use crate::{ExitCode, exit::Failure};
use quorate_api::{
    client::ReplicaClient,
    status::{StatusSnapshot, Working},
};
use quorate_runtime::{causes::with_causes, edges::EdgeStatus, http::client::HttpClient};
use quorate_types::TargetId;

/// The minimum time to wait for the remaining replicas after a majority has responded. A stalled replica must
/// not block the output.
const GRACE: Duration = Duration::from_secs(5);

/// The minimum time to wait while only a minority has responded. It is longer than [`GRACE`], so that one
/// fast replica cannot cut off the others.
const MINORITY_GRACE: Duration = Duration::from_secs(20);

pub(super) async fn ask_all(client: &HttpClient, replicas: &[String]) -> Result<Vec<Line>, Failure> {
    let mut asked = JoinSet::new();
    let mut lines = Vec::new();
    for (nth, url) in replicas.iter().enumerate() {
        let replica = ReplicaClient::new(client.clone(), url);
        asked.spawn(async move { (nth, replica.status().await.map_err(|error| with_causes(&error))) });
        lines.push(Line {
            url: url.clone(),
            said: Err("timed out: no response long after the other replicas responded".to_owned()),
        });
    }
    let (began, mut deadline) = (Instant::now(), None);
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, asked.join_next()).await.unwrap_or(None),
            None => asked.join_next().await,
        };
        let Some(next) = next else { return Ok(lines) };
        let (nth, said) = next.map_err(Failure::failed)?;
        lines[nth].said = said;
        let answered = lines.iter().filter(|line| line.said.is_ok()).count();
        if answered > 0 {
            let grace = if answered * 2 > lines.len() { GRACE } else { MINORITY_GRACE };
            let end = Instant::now() + began.elapsed().max(grace);
            deadline = Some(deadline.map_or(end, |earlier: Instant| earlier.min(end)));
        }
    }
}

/// The dependency status that a relay or an agent reports.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Neighbour {
    /// The agent's target. `None` for a relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<TargetId>,
    pub(super) edges: Vec<EdgeStatus>,
}

/// Fetches the dependency status of a relay or an agent.
///
/// # Errors
/// Returns a one-line description of why the request failed.
pub(super) async fn ask_neighbour(client: &HttpClient, url: &str) -> Result<Neighbour, String> {
    ReplicaClient::new(client.clone(), url).status_as().await.map_err(|error| with_causes(&error))
}

pub(super) struct Line {
    pub(super) url: String,
    pub(super) said: Result<StatusSnapshot, String>,
}

impl Line {
    /// Returns whether the replica is ready and has seen a complete window since it started. If so, another
    /// replica can be restarted safely.
    pub(super) fn is_whole(&self) -> bool {
        self.said.as_ref().is_ok_and(|said| said.is_ready() && said.windows.whole.is_some())
    }
}

pub(super) fn verdict(lines: &[Line]) -> ExitCode {
    let well = |line: &Line| {
        line.said.as_ref().is_ok_and(|said| {
            said.is_ready()
                && said.alarms.is_empty()
                && said.recovery_alarm.is_none()
                && said.evidence.is_empty()
        })
    };
    if lines.iter().all(|line| line.said.is_err()) {
        ExitCode::Failed
    } else if lines.iter().all(well) && works(lines).0 == Working::Full {
        ExitCode::Done
    } else {
        ExitCode::Degraded
    }
}

/// Returns the overall health according to these replicas, and the components that are unavailable.
pub(super) fn works(lines: &[Line]) -> (Working, BTreeSet<String>) {
    let said: Vec<_> = lines.iter().filter_map(|line| line.said.as_ref().ok()).collect();
    let silent = lines.iter().filter(|line| line.said.is_err());
    let mut without: BTreeSet<String> = silent.map(|line| format!("the replica at {}", line.url)).collect();
    for one in &said {
        // If only one replica reports a component as unavailable, name that replica.
        let is_shared = |missing: &String| {
            said.len() == 1 || said.iter().filter(|other| other.without.contains(missing)).count() > 1
        };
        let named = |missing: &String| {
            if is_shared(missing) { missing.clone() } else { format!("{missing} at {}", one.replica) }
        };
        without.extend(one.without.iter().map(named));
    }
    let quorum = said.first().map_or(0, |first| first.quorum);
    let works = |word| said.iter().filter(|one| one.works == word).count();
    let holding = works(Working::Holding);
    let lacks_quorum = said.len() >= quorum && said.len() - holding < quorum;
    let word = if holding == said.len() || holding > 0 && lacks_quorum {
        Working::Holding
    } else if works(Working::Blind) > 0 && works(Working::Full) + works(Working::Degraded) == 0 {
        Working::Blind
    } else if without.is_empty() {
        Working::Full
    } else {
        Working::Degraded
    };
    (word, without)
}
