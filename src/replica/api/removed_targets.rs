//! `GET /v1/removed-targets`: the tombstone entries of removed targets in the genesis.
//! `GET /v1/removed-targets/stops`: the stops that are kept for removed targets.
//!
//! The policy text omits the entries, but a request that adds such a target again must name the entry that it
//! replaces (FOLD-O17).

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError};
use quorate_api::{
    pages::{RemovedPage, page_after_cursor},
    routes,
    status::RemovedStops,
};
use quorate_documents::policy::TargetKind;
use quorate_types::TargetId;

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::REMOVED_TARGETS, get(get_removed_targets))
        .route(routes::REMOVED_STOPS, get(get_stops))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/removed-targets", "The tombstone entries of removed targets, in pages")
        .query_parameters::<RemovedTargetsQuery>()
        .json_response::<RemovedPage>(200, "One page of removed targets")
        .error_responses(&[(400, "A parameter is unknown or malformed")]);
    document
        .get("/v1/removed-targets/stops", "The stops of targets that were removed while they were stopped")
        .json_response::<RemovedStops>(200, "The stops of each such target");
}

async fn get_stops(State(api): State<AgentApi>) -> Json<RemovedStops> {
    Json(RemovedStops::new(&api.operations.borrow(), &api.members.operators))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct RemovedTargetsQuery {
    /// Return only targets whose names sort after this one. Use `next` from the previous page.
    after: Option<String>,
}

/// Serves one page of the entries (tombstones) that the genesis keeps for removed targets.
async fn get_removed_targets(
    State(api): State<AgentApi>,
    query: Result<Query<RemovedTargetsQuery>, QueryRejection>,
) -> Result<Json<RemovedPage>, ApiError> {
    let Query(RemovedTargetsQuery { after }) = query?;
    let after =
        after.map(TargetId::new).transpose().map_err(|error| ApiError::BadRequest(error.to_string()))?;
    let in_force = Arc::clone(&api.in_force.borrow());
    let removed = in_force.genesis.targets.iter().filter(|target| target.kind == TargetKind::Removed);
    let (targets, next) = page_after_cursor(removed, |target| &target.id, after.as_ref());
    Ok(Json(RemovedPage { targets: targets.into(), next }))
}
