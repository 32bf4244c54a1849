//! `POST /v1/object-lists`: receives an agent's comparison of a pattern's members with its engine.

use std::sync::Arc;

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, State, rejection::BytesRejection},
    http::StatusCode,
    routing::post,
};

use super::{AgentApi, ApiError, RejectionStage, SubmissionKind, receipts, state_reports::check_timestamp};
use quorate_api::routes;
use quorate_documents::{
    object_list::{MAX_LIST_ENVELOPE_BYTES, ObjectList},
    pattern::stand_in_for,
};
use quorate_knowledge::{fold::TargetControls, log::command::ControlCommand};
use quorate_runtime::clock::steady_clock;

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::OBJECT_LISTS, post(post_list))
        .layer(DefaultBodyLimit::max(MAX_LIST_ENVELOPE_BYTES))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .post("/v1/object-lists", "Post the differences between a pattern's members and its engine's objects")
        .json_request_body::<quorate_types::Envelope>("The signed object list")
        .add_response(202, "The list is queued for consensus on this replica", serde_json::json!({}))
        .error_responses(&[
            (400, "The list is malformed"),
            (403, "The signature is invalid, or the key is not bound to the pattern"),
            (409, "The list's timestamp is more than two minutes from the replica's clock"),
            (413, "The list is too large"),
            (429, "This key sends lists too often: retry after `Retry-After`"),
            (503, "The queue is full, or the replica is shutting down: retry after `Retry-After`"),
        ]);
}

/// Verifies an agent's list of a pattern's objects, and submits it to consensus.
async fn post_list(
    State(api): State<AgentApi>,
    body: Result<Bytes, BytesRejection>,
) -> Result<StatusCode, ApiError> {
    let body = body?;
    let operations = Arc::clone(&api.operations.borrow());
    let bound_keys =
        |pattern: &str| operations.pattern_controls(pattern).map(TargetControls::bound_agent_keys);
    let (list, signer) =
        ObjectList::verify(&body, bound_keys, api.members.committee.cluster()).map_err(|error| {
            // Everything that agents submit is counted under the kind `Receipt`.
            api.refused.increment(
                SubmissionKind::Receipt,
                RejectionStage::Api,
                receipts::rejection_label(&error),
            );
            receipts::rejection_error(&error, None)
        })?;
    check_timestamp(list.at, steady_clock())?;
    let command = ControlCommand::ObjectList { envelope: body.to_vec() };
    // Quotas are kept per target name, so the pattern is given a name of that form.
    api.submitter.submit_object_list(stand_in_for(&list.pattern), signer, command).await?;
    Ok(StatusCode::ACCEPTED)
}
