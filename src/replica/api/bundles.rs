//! `GET /v1/bundles/{digest}`: the evidence bundle that a plan was derived from, looked up by the digest in
//! the plan.
//!
//! The response is the input from which this replica derived its own plans. Clients verify it by hashing it,
//! so they need not trust the replica.

use std::sync::Arc;

use axum::{
    Extension, Router,
    body::Bytes,
    extract::{Path, State, rejection::PathRejection},
    http::header,
    response::{IntoResponse, Response},
    routing::get,
};

use super::{AgentApi, ApiError};
use quorate_api::routes;
use quorate_runtime::causes::error_chain;
use quorate_store::ArchiveReader;
use quorate_types::Digest;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::BUNDLE, get(get_bundle))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/bundles/{digest}", "The evidence that a plan was derived from")
        .path_parameter::<Digest>("digest", "The digest in the plan's `evidence` field")
        .add_response(
            200,
            "The bundle, whose SHA-256 is the digest",
            serde_json::json!({"application/octet-stream": {}}),
        )
        .error_responses(&[
            (400, "The digest is malformed"),
            (404, "The bundle is not in memory and cannot be read from the database"),
        ]);
}

/// Serves an evidence bundle from memory, or else from the database. A 404 says why it is unavailable.
async fn get_bundle(
    State(api): State<AgentApi>,
    archive: Option<Extension<Arc<ArchiveReader>>>,
    path: Result<Path<Digest>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path(digest) = path?;
    let in_memory = api.feed.borrow().bundle(digest).cloned();
    let found = match (in_memory, archive) {
        (Some(bundle), _) => Ok(Bytes::from_owner(bundle)),
        (None, Some(Extension(archive))) => match archive.fetch_bundle(digest).await {
            Ok(stored) => stored
                .map(Bytes::from)
                .ok_or_else(|| "the bundle is not in the replica's database".to_owned()),
            Err(error) => Err(format!("cannot read the replica's database: {}", error_chain(&error))),
        },
        (None, None) => Err("the replica has no database".to_owned()),
    };
    let bundle = found.map_err(|reason| {
        ApiError::NotFound(format!(
            "evidence bundle {digest} is unavailable on this replica ({reason}); ask a replica that has it in the table \
             evidence_bundles"
        ))
    })?;
    // A bundle is content-addressed, so it never changes.
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
    ];
    Ok((headers, bundle).into_response())
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use crate::api::testing::ApiHarness;
    use quorate_types::Digest;

    #[tokio::test]
    async fn a_bundle_is_served_unchanged_by_its_digest() {
        let replica = ApiHarness::new();
        let bundle = [0, 255, 7];
        replica.update_feed(|feed| feed.insert_bundle(bundle.as_slice().into()));
        let (status, body) = replica.get_bytes(&format!("/v1/bundles/{}", Digest::of(&bundle))).await;
        assert_eq!((status, body.as_slice()), (StatusCode::OK, bundle.as_slice()));
        let (status, body) = replica.get(&format!("/v1/bundles/{}", Digest::ZERO)).await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert!(body["error"].as_str().is_some_and(|error| error.contains("evidence_bundles")), "{body}");
        assert_eq!(replica.get("/v1/bundles/x").await.0, StatusCode::BAD_REQUEST);
    }
}
