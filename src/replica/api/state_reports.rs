//! `POST /v1/state-reports`: receives the target states that an agent observed. The reports also show which
//! targets have a live agent.
//!
//! Agents report all their targets regularly. Invariant: a report is ordered only if every entry in it is a
//! change, so unchanged targets add nothing to the log. Otherwise the response lists the changed targets, and
//! the agent signs a report of only those.

use std::sync::Arc;

use axum::{
    Json, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, State, rejection::BytesRejection},
    http::StatusCode,
    routing::post,
};

use super::{AgentApi, ApiError, RejectionStage, SubmissionKind, receipts};
use quorate_api::{StateReportResponse, routes};
use quorate_documents::{
    receipt::ReceiptError,
    state_report::{STATE_REPORT_LIFETIME, TargetReadResult, VerifiedStateReport},
};
use quorate_knowledge::{fold::TargetControls, log::command::ControlCommand};
use quorate_runtime::clock::steady_clock;
use quorate_types::{MAX_ENVELOPE_BYTES, TargetId, UnixMillis};

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::STATE_REPORTS, post(post_state_report))
        .layer(DefaultBodyLimit::max(MAX_ENVELOPE_BYTES))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .post("/v1/state-reports", "Post the target states that an agent observed")
        .json_request_body::<quorate_types::Envelope>("The signed state report")
        .json_response::<StateReportResponse>(
            200,
            "The report was not queued. If the response's `news` field lists targets whose state has \
                 changed, send a new report with only those targets",
        )
        .json_response::<StateReportResponse>(
            202,
            "Every target in the report has changed, so the report is queued for consensus on this \
                 replica",
        )
        .error_responses(&[
            (400, "The report is malformed"),
            (403, "The signature is invalid, or the key is not bound to any of the targets"),
            (409, "The report's timestamp is more than two minutes from the replica's clock"),
            (413, "The report is too large"),
            (429, "This key has too many pending documents: retry after `Retry-After`"),
            (503, "The queue is full, or the replica is shutting down: retry after `Retry-After`"),
        ]);
}

/// Verifies an agent's report of target states. It is queued for consensus only if every target in it has
/// changed. Otherwise the response lists the changed ones, and the agent reports just those.
async fn post_state_report(
    State(api): State<AgentApi>,
    body: Result<Bytes, BytesRejection>,
) -> Result<(StatusCode, Json<StateReportResponse>), ApiError> {
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let genesis = &in_force.genesis;
    let agreed_states = Arc::clone(&api.beliefs.borrow());
    let now = steady_clock();
    let bound_keys = |target: &TargetId| {
        operations.target(genesis.target_index(target)?).map(TargetControls::bound_agent_keys)
    };
    let verified = VerifiedStateReport::verify(&body?, bound_keys, api.members.committee.cluster())
        .map_err(|error| reject_report(&api, &error))?;
    let report = verified.report();
    let signer = verified.signer();
    check_timestamp(report.at, now)?;

    let mut changed_targets = Vec::new();
    for (target, observation) in &report.targets {
        let is_bound =
            |index: &usize| operations.target(*index).is_some_and(|controls| controls.is_bound(signer));
        let Some(index) = genesis.target_index(target).filter(is_bound) else { continue };
        let can_read = observation.found != TargetReadResult::Unreadable;
        // One agent's failure to read a target does not count while another agent can read it.
        let is_authoritative = api.heard.record_report(target, signer, can_read, now);
        let has_changed = agreed_states
            .get(index)
            .is_some_and(|agreed| agreed.would_change_state(&genesis.targets[index].kind, observation));
        // Under rules that do not observe targets, a report only shows that the agent is alive.
        if is_authoritative && has_changed && genesis.rules.observes_targets() {
            changed_targets.push(target.clone());
        }
    }

    let has_unchanged_target = changed_targets.len() < report.targets.len();
    if has_unchanged_target {
        return Ok((StatusCode::OK, Json(StateReportResponse { news: changed_targets })));
    }
    let command = ControlCommand::StateReport { envelope: verified.envelope().to_json() };
    api.submitter.submit(SubmissionKind::Receipt, signer, command).await?;
    Ok((StatusCode::ACCEPTED, Json(StateReportResponse::default())))
}

/// Counts a report that failed verification, and returns the error for the agent.
fn reject_report(api: &AgentApi, error: &ReceiptError) -> ApiError {
    // Everything that agents submit is counted under the kind `Receipt`.
    api.refused.increment(SubmissionKind::Receipt, RejectionStage::Api, receipts::rejection_label(error));
    receipts::rejection_error(error, None)
}

/// Checks that an agent's report is recent, so that an old one cannot be sent again.
pub(super) fn check_timestamp(at: UnixMillis, now: UnixMillis) -> Result<(), ApiError> {
    if now.since(at).max(at.since(now)) > STATE_REPORT_LIFETIME {
        return Err(ApiError::Conflict(
            "the report's timestamp is more than two minutes off from this replica's clock; check the \
             agent's clock"
                .to_owned(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_documents::{
        fixtures::{agent_key, committee, replica_keys, target},
        plan::DesiredState,
        state_report::{StateReport, TargetObservation, TargetReadResult},
    };
    use quorate_runtime::clock::steady_clock;
    use quorate_types::{CycleNumber, Millis, SecretKey, TargetId};

    fn signed_state_report(
        targets: &[TargetId],
        found: TargetReadResult,
        age: u64,
        key: &SecretKey,
    ) -> Vec<u8> {
        let at = steady_clock().minus(Millis::from_secs(age));
        let observation = TargetObservation { seq: CycleNumber::ZERO, at, found };
        let targets = targets.iter().map(|target| (target.clone(), observation)).collect();
        StateReport { v: 1, cluster: committee().cluster(), at, targets }.sign(key).to_json()
    }

    #[tokio::test]
    async fn only_a_fresh_report_that_contains_only_changes_is_ordered() {
        let (mut replica, state) =
            (ApiHarness::new(), TargetReadResult::State(DesiredState::Slots { slots: 5 }));
        let (own, mixed) = ([target()], [target(), TargetId::new("other").expect("a valid name")]);
        for (body, status) in [
            (signed_state_report(&own, state, 0, &replica_keys()[0]), StatusCode::FORBIDDEN),
            (signed_state_report(&own, state, 600, &agent_key()), StatusCode::CONFLICT),
        ] {
            assert_eq!(replica.post("/v1/state-reports", body).await.0, status);
            assert_eq!(replica.api.heard.last_request_time(&target()), None);
        }
        let served = replica
            .post("/v1/state-reports", signed_state_report(&own, TargetReadResult::Served, 0, &agent_key()))
            .await;
        assert_eq!(served, (StatusCode::OK, json!({"news": []})));
        assert!(replica.api.heard.last_request_time(&target()).is_some());
        let partly =
            replica.post("/v1/state-reports", signed_state_report(&mixed, state, 0, &agent_key())).await;
        assert_eq!((partly, replica.taken.len()), ((StatusCode::OK, json!({"news": [target()]})), 0));
        let (status, _) =
            replica.post("/v1/state-reports", signed_state_report(&own, state, 0, &agent_key())).await;
        assert_eq!((status, replica.taken.len()), (StatusCode::ACCEPTED, 1));
    }
}
