//! `POST /v1/engine-errors`: receives the errors that an agent's engines returned, for `why`, the list of problems
//! and chat.
//!
//! Invariant: an error is stored only for a target to which the signer is bound, and never reaches consensus.

use std::sync::Arc;

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, State, rejection::BytesRejection},
    http::StatusCode,
    routing::post,
};

use super::{AgentApi, ApiError, receipts, state_reports::check_timestamp};
use quorate_api::routes;
use quorate_documents::engine_errors::EngineErrorReport;
use quorate_knowledge::fold::TargetControls;
use quorate_runtime::clock::steady_clock;
use quorate_types::{MAX_ENVELOPE_BYTES, TargetId};

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::ENGINE_ERRORS, post(post_engine_errors))
        .layer(DefaultBodyLimit::max(MAX_ENVELOPE_BYTES))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .post("/v1/engine-errors", "Post the errors that an agent's engines returned")
        .json_request_body::<quorate_types::Envelope>("The signed report")
        .json_response::<serde_json::Value>(200, "The errors are stored in this replica's memory")
        .error_responses(&[
            (400, "The report is malformed"),
            (403, "The signature is invalid, or the key is not bound to any of the targets"),
            (409, "The report's timestamp is more than two minutes from the replica's clock"),
            (413, "The report is too large"),
        ]);
}

/// Verifies an agent's report of engine errors and stores it in memory. It does not go through consensus.
async fn post_engine_errors(
    State(api): State<AgentApi>,
    body: Result<Bytes, BytesRejection>,
) -> Result<(StatusCode, axum::Json<serde_json::Value>), ApiError> {
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let bound_keys = |target: &TargetId| {
        operations.target(in_force.genesis.target_index(target)?).map(TargetControls::bound_agent_keys)
    };
    let report = EngineErrorReport::verify(&body?, bound_keys, api.members.committee.cluster())
        .map_err(|error| receipts::rejection_error(&error, None))?;
    let now = steady_clock();
    check_timestamp(report.at, now)?;
    api.heard.record_engine_errors(report.errors, now);
    Ok((StatusCode::OK, axum::Json(serde_json::json!({}))))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use crate::api::testing::ApiHarness;
    use quorate_documents::{
        engine_errors::{EngineError, EngineErrorReport, MAX_ERROR_BYTES},
        fixtures::{agent_key, committee, replica_keys, target},
    };
    use quorate_runtime::clock::wall_clock;
    use quorate_types::{CycleNumber, Millis, TargetId};

    #[tokio::test]
    async fn only_a_bound_agents_recent_and_short_error_is_shown() {
        let mut replica = ApiHarness::new();
        let error = EngineError::new(CycleNumber::new(7), &format!("403\n\u{202e}{}", "é".repeat(999)));
        let errors = [target(), TargetId::new("other").unwrap()].map(|target| (target, error.clone()));
        let report = EngineErrorReport {
            v: 1,
            cluster: committee().cluster(),
            at: wall_clock(),
            errors: errors.into(),
        };
        let old = EngineErrorReport { at: wall_clock().minus(Millis::from_secs(600)), ..report.clone() };
        let long = EngineError { text: "x".repeat(MAX_ERROR_BYTES + 1), ..error };
        let long = EngineErrorReport { errors: [(target(), long)].into(), ..report.clone() };
        for (envelope, status) in [
            (report.sign(&replica_keys()[0]), StatusCode::FORBIDDEN),
            (old.sign(&agent_key()), StatusCode::CONFLICT),
            (long.sign(&agent_key()), StatusCode::BAD_REQUEST),
        ] {
            assert_eq!(replica.post("/v1/engine-errors", envelope.to_json()).await.0, status);
            assert!(replica.api.heard.engine_errors(wall_clock()).is_empty());
        }
        for announced in [1, 0] {
            assert_eq!(
                replica.post("/v1/engine-errors", report.sign(&agent_key()).to_json()).await.0,
                StatusCode::OK
            );
            assert_eq!(replica.api.heard.take_new_engine_errors().len(), announced);
        }
        let stored = replica.api.heard.engine_errors(wall_clock());
        assert_eq!(Vec::from_iter(stored.keys()), [&target()]);
        assert!(stored[&target()].text.starts_with(r"403 \u{202e}é"), "{stored:?}");
        assert!(replica.taken.is_empty());
        assert!(replica.api.heard.engine_errors(wall_clock().plus(Millis::from_secs(600))).is_empty());
    }
}
