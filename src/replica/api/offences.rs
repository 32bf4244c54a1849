//! `GET /v1/evidence`: the list of proven offences. `GET /v1/evidence/{digest}`: the document that proves one
//! offence.
//!
//! The list is only this replica's own view, but each document can be verified against the root. Invariant:
//! only evidence that was ordered and then verified by the fold is served.

use axum::{
    Json, Router,
    extract::{Path, State, rejection::PathRejection},
    http::header,
    response::{IntoResponse, Response},
    routing::get,
};
use std::sync::Arc;

use super::{AgentApi, ApiError};
use quorate_api::{ProvenOffences, routes, status::EvidenceStatus};
use quorate_knowledge::{
    evidence::{EVIDENCE_TYPE, VerifiedEvidence},
    fold::ProvenOffence,
};
use quorate_types::Digest;

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::EVIDENCE_LIST, get(list_offences))
        .route(routes::EVIDENCE, get(get_evidence_document))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/evidence", "Proven offences of replicas")
        .json_response::<ProvenOffences>(200, "One entry for each proof");
    document
        .get("/v1/evidence/{digest}", "The proof of one offence")
        .path_parameter::<Digest>("digest", "The proof's `digest` from `GET /v1/evidence`")
        .json_response_as::<quorate_knowledge::evidence::EvidenceDocument>(
            EVIDENCE_TYPE,
            200,
            "The proof; `quorate evidence verify` checks it",
        )
        .error_responses(&[(400, "The digest is malformed"), (404, "No such proof is logged")]);
}

async fn list_offences(State(api): State<AgentApi>) -> Json<ProvenOffences> {
    let evidence = api.evidence.borrow().iter().map(EvidenceStatus::from_offence).collect();
    Json(ProvenOffences { evidence })
}

/// Serves the document that proves one offence, if this replica's log has evidence with that digest.
async fn get_evidence_document(
    State(api): State<AgentApi>,
    path: Result<Path<Digest>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path(digest) = path?;
    let committee = &api.members.committee;
    let is_asked_for = |proven: &ProvenOffence<'_>| proven.proof.digest == digest;
    let log = Arc::clone(&api.evidence.borrow());
    let found = log.iter().find(is_asked_for).map(|proven| proven.proof.evidence.clone());
    // Evidence that the fold has logged always passes verification.
    let verified = found.and_then(|evidence| VerifiedEvidence::verify(evidence, committee).ok());
    let verified = verified
        .ok_or_else(|| ApiError::NotFound(format!("evidence {digest} is not in this replica's log")))?;
    Ok(([(header::CONTENT_TYPE, EVIDENCE_TYPE)], verified.to_json()).into_response())
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_documents::fixtures::{committee, double_report};
    use quorate_knowledge::evidence::VerifiedEvidence;
    use quorate_types::Digest;

    #[tokio::test]
    async fn proven_offences_are_listed_and_each_document_verifies() {
        let mut replica = ApiHarness::new();
        assert_eq!(replica.get("/v1/evidence").await, (StatusCode::OK, json!({"evidence": []})));
        let evidence = double_report(2);
        let digest =
            VerifiedEvidence::verify(evidence.clone(), &committee()).expect("the evidence is valid").digest();
        replica.log_evidence(evidence);
        let (status, body) = replica.get("/v1/evidence").await;
        assert_eq!(status, StatusCode::OK);
        let line = json!({
            "replica": "r2", "kind": "double_report", "about": "window 7", "digest": digest, "at_ms": null
        });
        assert_eq!(body, json!({"evidence": [line]}));
        let (status, body) = replica.get(&format!("/v1/evidence/{digest}")).await;
        assert_eq!(status, StatusCode::OK);
        let document = serde_json::to_vec(&body).expect("it is JSON");
        let read = VerifiedEvidence::from_json(&document, &committee()).expect("it verifies");
        assert_eq!(read.digest(), digest);
    }

    #[tokio::test]
    async fn evidence_that_is_not_logged_is_not_found() {
        let replica = ApiHarness::new();
        let (status, _) = replica.get(&format!("/v1/evidence/{}", Digest::ZERO)).await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert_eq!(replica.get("/v1/evidence/x").await.0, StatusCode::BAD_REQUEST);
    }
}
