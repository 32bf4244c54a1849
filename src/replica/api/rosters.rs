//! `GET /v1/rosters/{shard}`: the owners, agent keys and labels of a shard's targets.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Path, State, rejection::PathRejection},
    routing::get,
};

use super::{AgentApi, ApiError};
use quorate_api::routes;
use quorate_documents::roster::Roster;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::ROSTER, get(get_shard_target_list))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/rosters/{shard}", "The owners, agent keys and labels of a shard's targets")
        .path_parameter::<u16>("shard", "The shard's number")
        .add_response(
            200,
            "The shard's current list of target owners, agent keys and labels. Under rules 3, the \
                 shard's heads contain the SHA-256 of this response body",
            serde_json::json!({"application/json": {"schema": {"type": "object"}}}),
        )
        .error_responses(&[(400, "The shard is not a number")]);
}

async fn get_shard_target_list(
    State(api): State<AgentApi>,
    path: Result<Path<u16>, PathRejection>,
) -> Result<Json<Roster>, ApiError> {
    let Path(shard) = path?;
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    Ok(Json(quorate_knowledge::fold::build_roster(shard.into(), &in_force.genesis, &operations)))
}
