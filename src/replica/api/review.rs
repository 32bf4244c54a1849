//! `GET /v1/review`: what waits for operators. `GET /v1/review/changes/{digest}` serves the signed request of a
//! pending policy change, so that co-signers need no copy of the policy file.

use axum::{
    Json, Router,
    extract::{
        Path, Query, State,
        rejection::{PathRejection, QueryRejection},
    },
    routing::get,
};
use serde::Deserialize;
use std::sync::Arc;

use super::{AgentApi, ApiError, OnCallSources};
use quorate_api::{
    on_call::{MAX_ITEMS_PER_PAGE, PendingChange, ReviewPage, review_items},
    routes,
};
use quorate_types::Digest;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::REVIEW, get(get_review)).route(routes::REVIEW_CHANGE, get(get_change))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/review", "The motions, policy changes and plans that wait for operators")
        .query_parameters::<ReviewQuery>()
        .json_response::<ReviewPage>(200, "One page")
        .error_responses(&[(400, "A parameter is unknown or malformed")]);
    document
        .get("/v1/review/changes/{digest}", "A signed request for a pending policy change")
        .path_parameter::<Digest>("digest", "The digest that identifies the change")
        .json_response::<PendingChange>(200, "The request of one of the operators who have signed")
        .error_responses(&[
            (400, "The digest is malformed"),
            (404, "The change is not pending, or this replica no longer has a request for it"),
            (503, "The replica cannot read its database"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ReviewQuery {
    /// The value of `next` from the previous page.
    after: Option<String>,
}

/// Serves one page of the items that wait for operators. A full page has its last key as the next cursor.
async fn get_review(
    sources: OnCallSources,
    query: Result<Query<ReviewQuery>, QueryRejection>,
) -> Result<Json<ReviewPage>, ApiError> {
    let Query(ReviewQuery { after }) = query?;
    let after = after.unwrap_or_default();
    let all = review_items(&sources.status.borrow());
    let (mut page_keys, items): (Vec<_>, Vec<_>) =
        all.into_iter().filter(|(key, _)| *key > after).take(MAX_ITEMS_PER_PAGE).unzip();
    let next = if items.len() == MAX_ITEMS_PER_PAGE { page_keys.pop() } else { None };
    Ok(Json(ReviewPage { items, next }))
}

/// Serves a signed request for a pending policy change, from memory or else from the database.
async fn get_change(
    State(api): State<AgentApi>,
    sources: OnCallSources,
    path: Result<Path<Digest>, PathRejection>,
) -> Result<Json<PendingChange>, ApiError> {
    let Path(digest) = path?;
    if let Some(change) = sources.recent.pending_change(digest) {
        return Ok(Json(PendingChange::clone(&change)));
    }
    let operations = Arc::clone(&api.operations.borrow());
    let signatures =
        operations.policies().pending_signatures().filter(|(_, signature)| signature.policies == digest);
    // The request of any signer contains the change.
    for request in Vec::from_iter(signatures.map(|(_, signature)| signature.request)) {
        if let Some(archive) = &sources.archive
            && let Some(envelope) = archive.fetch_request(request).await?
        {
            return Ok(Json(PendingChange { request: String::from_utf8_lossy(&envelope).into_owned() }));
        }
    }
    Err(ApiError::NotFound(format!("this replica has no request for a pending change {digest}")))
}
