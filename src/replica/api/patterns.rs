//! `GET /v1/patterns` and `GET /v1/members`: the patterns in force, and their members.
//! `GET /v1/agent-keys`: the public keys that are bound to a target or a pattern.
//!
//! The policy text has neither members nor later keys, because both change without a change of the policies.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError};
use quorate_api::{
    pages::page_after_cursor,
    patterns::{BoundKeys, MembersPage, ServedPattern, ServedPatterns},
    routes,
};
use quorate_config::coverage::allows_shared_metric_names;
use quorate_documents::pattern::Pattern;
use quorate_knowledge::fold::TargetControls;
use quorate_types::{Digest, PublicKey, TargetId};

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::PATTERNS, get(get_patterns))
        .route(routes::MEMBERS, get(get_members))
        .route(routes::AGENT_KEYS, get(get_agent_keys))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    let malformed = (400, "A parameter is unknown or malformed");
    document
        .get("/v1/patterns", "The patterns in force, with their agent keys")
        .json_response::<ServedPatterns>(200, "The patterns");
    document
        .get("/v1/members", "The members of all patterns, in pages")
        .query_parameters::<MembersQuery>()
        .json_response::<MembersPage>(200, "One page of members")
        .error_responses(&[malformed]);
    document
        .get("/v1/agent-keys", "The public keys that are bound to a target or a pattern")
        .query_parameters::<KeysQuery>()
        .json_response::<BoundKeys>(200, "The keys. There are none if the name is unknown")
        .error_responses(&[malformed]);
}

/// Serves the patterns in force, each with the keys of the agents that are bound to it.
async fn get_patterns(State(api): State<AgentApi>) -> Json<ServedPatterns> {
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let serve = |pattern: &Pattern| {
        let keys = operations
            .pattern_controls(pattern.name())
            .into_iter()
            .flat_map(TargetControls::bound_agent_keys);
        ServedPattern {
            names: pattern.names.clone(),
            objects: pattern.objects,
            owner: pattern.owner.clone(),
            max_members: pattern.max_members,
            agents: keys.map(PublicKey::id).collect(),
            allows_shared_metric_names: pattern.objects.metric_label().is_some()
                && allows_shared_metric_names(&in_force.genesis, pattern),
        }
    };
    Json(ServedPatterns { patterns: in_force.genesis.patterns().iter().map(serve).collect() })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct MembersQuery {
    /// Return only members whose names sort after this one. Use `next` from the previous page.
    after: Option<TargetId>,
}

/// Serves one page of the targets that are members of a pattern.
async fn get_members(
    State(api): State<AgentApi>,
    query: Result<Query<MembersQuery>, QueryRejection>,
) -> Result<Json<MembersPage>, ApiError> {
    let Query(MembersQuery { after }) = query?;
    let in_force = Arc::clone(&api.in_force.borrow());
    let members = in_force.genesis.targets.iter().filter(|target| target.pattern().is_some());
    let (targets, next) = page_after_cursor(members, |target| &target.id, after.as_ref());
    Ok(Json(MembersPage { targets: targets.into(), next }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct KeysQuery {
    /// The name of a target, or that of a pattern with `:each:` in place of its `*`.
    target: TargetId,
}

/// Serves the agent keys that are bound to a target or a pattern.
async fn get_agent_keys(
    State(api): State<AgentApi>,
    query: Result<Query<KeysQuery>, QueryRejection>,
) -> Result<Json<BoundKeys>, ApiError> {
    let Query(KeysQuery { target }) = query?;
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    // The query names a pattern by a stand-in target name, which has `:each:` in place of the `*`.
    let controls = match in_force.genesis.pattern_for_stand_in(&target) {
        Some(pattern) => operations.pattern_controls(pattern.name()),
        None => in_force.genesis.target_index(&target).and_then(|index| operations.target(index)),
    };
    let keys = controls.into_iter().flat_map(TargetControls::bound_agent_keys);
    Ok(Json(BoundKeys { keys: keys.map(|key| Digest::from_bytes(key.to_bytes())).collect() }))
}
