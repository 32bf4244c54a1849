//! `GET /v1/outdated-agents`: the active agents that do not support newer rules, so that owners can upgrade
//! them before signing a root.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, agent_activity::AgentName};
use quorate_api::{OutdatedAgents, routes};
use quorate_documents::rules::Rules;
use quorate_runtime::clock::steady_clock;

/// The maximum number of targets in a response. One agent may serve thousands of targets, and a few names are
/// enough to find it.
const MAX_LISTED_TARGETS: usize = 100;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::OUTDATED_AGENTS, get(get_outdated_agents))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/outdated-agents", "The active agents that do not support a given rules version")
        .query_parameters::<OutdatedAgentsQuery>()
        .json_response::<OutdatedAgents>(
            200,
            "The outdated agents that requested heads from this replica in the last 60 s",
        )
        .error_responses(&[(400, "A parameter is malformed, or the rules are unknown")]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct OutdatedAgentsQuery {
    /// The rules version to check agents against.
    rules: u32,
}

/// Serves the active agents that do not support the given rules. The list of targets is truncated, but
/// `count` covers all of them.
async fn get_outdated_agents(
    State(api): State<AgentApi>,
    query: Result<Query<OutdatedAgentsQuery>, QueryRejection>,
) -> Result<Json<OutdatedAgents>, ApiError> {
    let Query(OutdatedAgentsQuery { rules }) = query?;
    let unknown = || ApiError::BadRequest(format!("this replica does not support rules {rules}"));
    let mut outdated = find_outdated_agents(&api, Rules::from_number(rules).ok_or_else(unknown)?);
    outdated.targets.truncate(MAX_LISTED_TARGETS);
    Ok(Json(outdated))
}

/// Returns the targets of the active agents that do not support `rules`, and whether one such agent has sent
/// no name. The result is `complete` once this replica has run long enough to have seen every active agent.
pub(super) fn find_outdated_agents(api: &AgentApi, rules: Rules) -> OutdatedAgents {
    // Every agent supports these rules, so the empty answer is complete.
    if !rules.requires_upgraded_agents() {
        return OutdatedAgents { complete: true, ..OutdatedAgents::default() };
    }
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let now = steady_clock();
    let outdated = api.heard.outdated_agents(rules, now);
    let has_outdated_key = |index| {
        operations.target(index).is_some_and(|controls| {
            controls.bound_agent_keys().any(|key| outdated.contains(&AgentName::Key(key.id())))
        })
    };
    let targets: Vec<_> = in_force
        .genesis
        .present_targets()
        .filter(|(index, target)| {
            outdated.contains(&AgentName::Target(target.id.clone())) || has_outdated_key(*index)
        })
        .map(|(_, target)| target.id.clone())
        .collect();
    let unnamed = outdated.contains(&AgentName::Unnamed);
    OutdatedAgents { count: targets.len(), targets, unnamed, complete: api.heard.is_warmed_up(now) }
}
