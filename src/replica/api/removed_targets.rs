//! `GET /v1/removed-targets`: the tombstone entries of removed targets in the genesis.
//!
//! The policy text omits them, but a request that adds such a target again must name the entry that it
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
};
use quorate_documents::policy::TargetKind;
use quorate_types::TargetId;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::REMOVED_TARGETS, get(get_removed_targets))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/removed-targets", "The tombstone entries of removed targets, in pages")
        .query_parameters::<RemovedTargetsQuery>()
        .json_response::<RemovedPage>(200, "One page of removed targets")
        .error_responses(&[(400, "A parameter is unknown or malformed")]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct RemovedTargetsQuery {
    /// Return only targets whose names sort after this one. Use `next` from the previous page.
    after: Option<String>,
}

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
