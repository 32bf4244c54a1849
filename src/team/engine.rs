//! Asks a team's engine for its objects and its metrics, with the login of its agent.

use serde_json::json;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

use crate::{TeamDirectory, TeamError, directory::AGENT_CONFIG};
use quorate_agent::{
    EngineLister, ListingError, TargetProvider as _,
    config::{AgentFile, ConfiguredTargets},
};
use quorate_config::DiscoveredState;
use quorate_documents::{genesis::Genesis, plan::DesiredState};
use quorate_engines::discovery::{EngineKind, MetricsPoller};
use quorate_runtime::{
    causes::error_chain,
    clock::wall_clock,
    http::client::{HttpClient, ResponseLimits},
};

const LOG_TARGET: &str = "quorate::team::poll";
/// The default length of a window.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const POST_LIMITS: ResponseLimits = ResponseLimits { timeout: POLL_INTERVAL, body_bytes: 64 * 1_024 };

fn listers(directory: &TeamDirectory) -> Result<Vec<EngineLister>, TeamError> {
    let path = directory.join(AGENT_CONFIG);
    if !directory.needs_agent() {
        return Ok(Vec::new());
    }
    Ok(ConfiguredTargets::open(&AgentFile::read(&path)?, &directory.join("agent"))?.listers())
}

/// Returns `genesis` with the engine's present objects as the members of its patterns. A paused object starts as running,
/// because it may have been running during the period of a backtest.
pub async fn list_members(directory: &TeamDirectory, genesis: &Genesis) -> Result<Genesis, TeamError> {
    let listers = listers(directory)?;
    let mut targets = genesis.targets.clone();
    for pattern in genesis.patterns() {
        let Some(lister) = listers.iter().find(|lister| lister.engine() == pattern.objects.into()) else {
            continue;
        };
        let objects = lister.list(pattern.name()).await?;
        let members = objects.iter().filter_map(|(name, state)| {
            let state = match *state {
                DiscoveredState::Running | DiscoveredState::Paused => DesiredState::Running {},
                DiscoveredState::Slots(slots) => DesiredState::Slots { slots },
                DiscoveredState::Unfit(_) | DiscoveredState::Contested(_) => return None,
            };
            pattern.member(name, state).ok().filter(|member| {
                genesis.covering_pattern(&member.id) == Some(pattern)
                    && genesis.target(&member.id).is_none()
                    && genesis.check_fits_templates(member).is_ok()
            })
        });
        targets.extend(members.take(pattern.max_members as usize));
    }
    Ok(genesis.with_targets(targets).unwrap_or_else(|_| genesis.clone()))
}

/// Refuses an engine that is known to be too old for its starter policy.
pub(crate) async fn check_version(directory: &TeamDirectory) -> Result<(), TeamError> {
    for lister in listers(directory)? {
        if lister.engine() == EngineKind::Airflow {
            lister.client().check_airflow_counts_runs().await.map_err(ListingError::from)?;
        }
    }
    Ok(())
}

fn is_polled(lister: &EngineLister) -> bool {
    matches!(lister.engine(), EngineKind::Prefect | EngineKind::Dagster)
}

/// Returns whether [`poll_metrics`] has anything to deliver.
#[must_use]
pub fn has_polled_engine(directory: &TeamDirectory) -> bool {
    listers(directory).is_ok_and(|listers| listers.iter().any(is_polled))
}

/// Posts the metrics of Prefect or Dagster to `url`, and never returns. Errors are only logged, because the replica pages
/// for an engine that stays silent.
pub async fn poll_metrics(directory: &TeamDirectory, client: &HttpClient, url: &str) {
    let url = format!("{}/v1/samples", url.trim_end_matches('/'));
    let mut poller = MetricsPoller::new(wall_clock());
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let lister = loop {
        ticks.tick().await;
        // The agent reports an error in its configuration.
        match listers(directory).map(|listers| listers.into_iter().find(is_polled)) {
            Ok(Some(lister)) => break lister,
            Ok(None) => return std::future::pending().await,
            Err(_) => {}
        }
    };
    loop {
        if let Err(error) = poll_once(&lister, &mut poller, client, &url).await {
            tracing::warn!(target: LOG_TARGET, "no metrics were delivered: {}", error_chain(&error));
        }
        ticks.tick().await;
    }
}

async fn poll_once(
    lister: &EngineLister,
    poller: &mut MetricsPoller,
    client: &HttpClient,
    url: &str,
) -> Result<(), TeamError> {
    let mut samples = poller.poll(lister.client(), wall_clock()).await.map_err(ListingError::from)?;
    // A slow poll would be too late for the window in which it began.
    let now = wall_clock();
    samples.iter_mut().for_each(|sample| sample["at_ms"] = json!(now));
    let body = json!({ "source": <&str>::from(lister.engine()), "samples": samples }).to_string();
    let answer = client.post(url, "application/json", body, POST_LIMITS).await?;
    if !answer.status.is_success() {
        return Err(TeamError::MetricsRefused { url: url.to_owned(), status: answer.status.as_u16() });
    }
    poller.confirm();
    Ok(())
}
