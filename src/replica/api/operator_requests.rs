//! `POST /v1/operator-requests` submits an operator's request for ordering.
//! `GET /v1/operator-requests/{digest}` returns its outcome.
//!
//! The status "committed" means that the request is in a committed block. "queued" means that it is waiting
//! to be ordered or has been ordered. Invariant: a request is never queued if it fails verification or if the
//! committed state already rejects it.

use axum::{
    Json, Router,
    body::Bytes,
    extract::{
        DefaultBodyLimit, Path, Query, State,
        rejection::{BytesRejection, PathRejection, QueryRejection},
    },
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

use super::{
    AgentApi, ApiError, LONGEST_WAIT_SECONDS, RejectionStage, SubmissionKind,
    request_log::{MAX_RETAINED_OUTCOMES, RequestLog},
};
use quorate_api::{RequestOutcome, routes};
use quorate_documents::genesis::Genesis;
use quorate_knowledge::{
    log::{command::ControlCommand, refusal::OperatorRefusal},
    operator_request::{
        IDENTICAL_REQUEST, MAX_TARGET_CHANGE_BYTES, OperatorAction, OperatorRequestError,
        VerifiedOperatorRequest,
    },
    proposal::ProposalAction,
};
use quorate_types::{Digest, EnvelopeError, KeyId};

const LOG_TARGET: &str = "quorate::replica::api::operator_requests";

pub(super) fn router() -> Router<AgentApi> {
    let requests = post(post_operator_request).layer(DefaultBodyLimit::max(MAX_TARGET_CHANGE_BYTES));
    Router::new()
        .route(routes::OPERATOR_REQUESTS, requests)
        .route(routes::OPERATOR_REQUEST, get(get_request_outcome))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .post("/v1/operator-requests", "Post an operator's request")
        .json_request_body::<quorate_types::Envelope>("The signed request")
        .json_response::<RequestOutcome>(
            200,
            "The request was already committed by consensus. The response body is its outcome",
        )
        .json_response::<QueuedRequestResponse>(
            202,
            "The request is queued for consensus. Use its digest to poll for the outcome",
        )
        .error_responses(&[
            (400, "The request is malformed"),
            (403, "the signature is invalid, or the operator is not permitted to make this request"),
            (404, "There is no such target"),
            (409, "The request conflicts with the committed state"),
            (413, "The request is too large"),
            (429, "This key has too many pending requests: retry after `Retry-After`"),
            (
                503,
                "The queue is full, or the replica is shutting down: retry after `Retry-After`, or use \
                 another replica",
            ),
        ]);
    document
        .get("/v1/operator-requests/{digest}", "The outcome of an operator's request")
        .path_parameter::<Digest>("digest", "SHA-256 of the request's body")
        .query_parameters::<RequestOutcomeQuery>()
        .json_response::<RequestOutcome>(
            200,
            "The request was committed by consensus. The response body is its outcome",
        )
        .error_responses(&[
            (400, "The digest or a parameter is malformed"),
            (404, "This replica has no record that the request was committed by consensus"),
        ]);
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "QueuedRequest"))]
struct QueuedRequestResponse {
    digest: Digest,
    status: &'static str,
    /// For a suspension that is in effect, the suspended key. Repeat the request until this appears.
    #[serde(skip_serializing_if = "Option::is_none")]
    suspended: Option<KeyId>,
}

/// Verifies an operator's request and queues it for consensus, unless it already has an outcome or the
/// committed state rejects it. A request that was already ordered gets its outcome, or "queued" if this
/// replica does not have that outcome.
#[tracing::instrument(target = LOG_TARGET, name = "operator request", skip_all)]
async fn post_operator_request(
    State(api): State<AgentApi>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, ApiError> {
    let envelope = body?;
    let in_force = Arc::clone(&api.in_force.borrow());
    let request = verify_request(&api, &in_force.genesis, &envelope)?;
    let digest = request.digest();
    let queued = || {
        (StatusCode::ACCEPTED, Json(QueuedRequestResponse { digest, status: "queued", suspended: None }))
            .into_response()
    };

    // A request's digest covers only its body, which several operators may sign. So a suspension is answered
    // from the current state of the key, and not from the outcome that is recorded for the digest.
    if let OperatorAction::Suspend { keyid } = request.request().request {
        let is_suspended = submit_suspension(&api, &request, keyid).await?;
        let done = QueuedRequestResponse { digest, status: "committed", suspended: Some(keyid) };
        return Ok(if is_suspended { (StatusCode::ACCEPTED, Json(done)).into_response() } else { queued() });
    }

    let requests = Arc::clone(&api.requests.borrow());
    if let Some(known) = requests.outcome_for_signer(digest, &request.operator().name) {
        // The request was already ordered, through another replica or an earlier submission.
        return Ok(Json(known.clone()).into_response());
    }
    let is_submitted_by_other_signer = requests.outcome(digest).is_some();
    let is_proposal =
        matches!(request.request().request, OperatorAction::Proposal { action: ProposalAction::Submit(_) });
    if is_submitted_by_other_signer && is_proposal {
        // A proposal is identified by its digest alone, so under rules version 3 a second one would replace
        // the first.
        return Err(ApiError::Conflict(IDENTICAL_REQUEST.to_owned()));
    }

    let checked = api.operations.borrow().check_request(&request, api.members.epoch_context(&in_force));
    match checked {
        Ok(()) => {}
        // The request withdraws a signature that is not ordered yet. Once the withdrawal is ordered, its
        // counter prevents the older change from being ordered later (FOLD-O2).
        Err(OperatorRefusal::NothingSigned) => {}
        // The request was ordered. Its outcome is about to be published or has been evicted.
        Err(OperatorRefusal::Duplicate { .. }) => return Ok(queued()),
        Err(why) => {
            api.refused.increment(SubmissionKind::OperatorRequest, RejectionStage::Api, why.as_str());
            return Err(rejection_error(&why));
        }
    }

    submit_request(&api, &request).await?;
    Ok(queued())
}

/// Queues a request for consensus, on behalf of the proposer or operator that signed it.
async fn submit_request(api: &AgentApi, request: &VerifiedOperatorRequest) -> Result<(), ApiError> {
    let signer = request.operator().key.id();
    let command = ControlCommand::OperatorRequest { envelope: request.envelope().to_json() };
    if request.is_from_proposer() {
        api.submitter.submit_for_proposer(signer, command).await?;
    } else {
        api.submitter.submit(SubmissionKind::OperatorRequest, signer, command).await?;
    }
    Ok(())
}

/// Verifies that an operator or a proposer has signed the request, and counts a rejection if not.
fn verify_request(
    api: &AgentApi,
    genesis: &Genesis,
    envelope: &[u8],
) -> Result<VerifiedOperatorRequest, ApiError> {
    let committee = &api.members.committee;
    let signers = (&api.members.operators, &genesis.governance);
    let verified = VerifiedOperatorRequest::verify_with_proposers(
        genesis.rules,
        envelope,
        signers,
        committee.cluster(),
        committee.epoch(),
    );
    verified.map_err(|error| {
        api.refused.increment(SubmissionKind::OperatorRequest, RejectionStage::Api, rejection_label(&error));
        verification_error(&error)
    })
}

/// Queues a request to suspend the key `keyid`. Returns `true` if the key is already suspended, and `false`
/// if the request was queued.
async fn submit_suspension(
    api: &AgentApi,
    request: &VerifiedOperatorRequest,
    keyid: KeyId,
) -> Result<bool, ApiError> {
    let in_force = Arc::clone(&api.in_force.borrow());
    let checked = api.operations.borrow().check_request(request, api.members.epoch_context(&in_force));
    match checked {
        Ok(()) => {}
        // A suspension is a duplicate if the key is already suspended.
        Err(OperatorRefusal::Duplicate { .. }) => return Ok(true),
        Err(why) => {
            api.refused.increment(SubmissionKind::OperatorRequest, RejectionStage::Api, why.as_str());
            return Err(rejection_error(&why));
        }
    }
    // Suspensions of each key have a separate quota. Someone who has stolen the key can fill it only with the
    // request that locks them out.
    let quota_key = Digest::of(keyid.as_bytes());
    let command = ControlCommand::OperatorRequest { envelope: request.envelope().to_json() };
    api.submitter.submit(SubmissionKind::OperatorRequest, quota_key, command).await?;
    Ok(false)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct RequestOutcomeQuery {
    /// How many seconds to wait for the request to be ordered, at most 30.
    wait: Option<u64>,
    /// The ID of the key that signed the request. Without it, the outcome is that of the first key that signed this body.
    signer: Option<KeyId>,
}

/// Serves a request's outcome, waiting up to `wait` seconds for it to be committed.
async fn get_request_outcome(
    State(api): State<AgentApi>,
    path: Result<Path<Digest>, PathRejection>,
    query: Result<Query<RequestOutcomeQuery>, QueryRejection>,
) -> Result<Json<RequestOutcome>, ApiError> {
    let Path(digest) = path?;
    let Query(RequestOutcomeQuery { wait, signer }) = query?;
    let signer = signer.map(|key| signer_name(&api, key));
    let find = |log: &RequestLog| match &signer {
        Some(name) => log.outcome_for_signer(digest, name).cloned(),
        None => log.outcome(digest).cloned(),
    };
    let mut requests = api.requests.clone();
    let wait = Duration::from_secs(wait.unwrap_or(0).min(LONGEST_WAIT_SECONDS));
    let found = tokio::time::timeout(wait, requests.wait_for(|log| find(log).is_some())).await;
    // A timeout and a shutdown both count as not found.
    let found = found.ok().and_then(Result::ok).and_then(|log| find(&log));
    found.map(Json).ok_or_else(|| {
        ApiError::NotFound(format!(
            "this replica has no outcome for request {digest}: it is still pending, was never \
                 committed, is older than the newest {MAX_RETAINED_OUTCOMES} requests, or was committed before this \
                 replica started"
        ))
    })
}

/// Returns the name under which the outcomes of a key's requests are recorded.
fn signer_name(api: &AgentApi, key: KeyId) -> String {
    if let Some(operator) = api.members.operators.find_by_key(key) {
        return operator.name.clone();
    }
    api.in_force.borrow().genesis.governance.proposer_label(key).unwrap_or_default()
}

/// Returns the label under which a request that fails verification is counted in the metric of refused
/// documents.
const fn rejection_label(error: &OperatorRequestError) -> &'static str {
    match error {
        OperatorRequestError::Envelope(EnvelopeError::UnknownKey(_)) => "unknown_key",
        OperatorRequestError::Envelope(EnvelopeError::Malformed(_) | EnvelopeError::TooLarge { .. })
        | OperatorRequestError::Body(_) => "malformed",
        OperatorRequestError::Envelope(
            EnvelopeError::WrongType { .. }
            | EnvelopeError::BadSignature(_)
            | EnvelopeError::TooFewSignatures { .. },
        )
        | OperatorRequestError::Signatures(_)
        | OperatorRequestError::WrongCluster { .. }
        | OperatorRequestError::NotAProposal
        | OperatorRequestError::WrongEpoch { .. } => "not_verified",
    }
}

/// Converts the error of a request that fails verification: 400 if it is malformed, 413 if it is too large,
/// and 403 if its signature does not authorize it.
fn verification_error(error: &OperatorRequestError) -> ApiError {
    match error {
        OperatorRequestError::Envelope(EnvelopeError::UnknownKey(key)) => ApiError::Refused(format!(
            "key {key} is not an operator's key: the root lists the operators of this epoch"
        )),
        OperatorRequestError::Envelope(EnvelopeError::TooLarge { .. }) => {
            ApiError::TooLarge(error.to_string())
        }
        OperatorRequestError::Envelope(EnvelopeError::Malformed(_)) | OperatorRequestError::Body(_) => {
            ApiError::BadRequest(error.to_string())
        }
        OperatorRequestError::Envelope(
            EnvelopeError::WrongType { .. }
            | EnvelopeError::BadSignature(_)
            | EnvelopeError::TooFewSignatures { .. },
        )
        | OperatorRequestError::Signatures(_)
        | OperatorRequestError::WrongCluster { .. }
        | OperatorRequestError::NotAProposal
        | OperatorRequestError::WrongEpoch { .. } => ApiError::Refused(error.to_string()),
    }
}

/// Converts the committed state's reason for refusing a request: 404 for an unknown name, 403 for a missing
/// permission, 400 for invalid content, and 409 for a conflict with the current state.
fn rejection_error(why: &OperatorRefusal) -> ApiError {
    match why {
        OperatorRefusal::UnknownTarget(_) | OperatorRefusal::NotAnOperator(_) => {
            ApiError::NotFound(why.to_string())
        }
        OperatorRefusal::NotPermitted { .. }
        | OperatorRefusal::OutOfScope { .. }
        | OperatorRefusal::Suspended(_)
        | OperatorRefusal::MayNotSuspend { .. }
        | OperatorRefusal::NotVerified(_) => ApiError::Refused(why.to_string()),
        OperatorRefusal::BadKey(_)
        | OperatorRefusal::BadPolicies(_)
        | OperatorRefusal::BadTargets(_)
        | OperatorRefusal::BadSources(_)
        | OperatorRefusal::BadTimes(_) => ApiError::BadRequest(why.to_string()),
        OperatorRefusal::Duplicate { .. }
        | OperatorRefusal::Motion(_)
        | OperatorRefusal::Proposal(_)
        | OperatorRefusal::Expired(_)
        | OperatorRefusal::OldCounter { .. }
        | OperatorRefusal::CounterAhead { .. }
        | OperatorRefusal::NotStopped(_)
        | OperatorRefusal::NotScaled(_)
        | OperatorRefusal::StoppedLater { .. }
        | OperatorRefusal::NothingToResume(_)
        | OperatorRefusal::KeyTaken
        | OperatorRefusal::AlreadyBound(_)
        | OperatorRefusal::NotBound(_)
        | OperatorRefusal::LastKey
        | OperatorRefusal::TooManyKeys { .. }
        | OperatorRefusal::OtherPolicies { .. }
        | OperatorRefusal::OtherTargets { .. }
        | OperatorRefusal::OtherSources { .. }
        | OperatorRefusal::OtherTimes { .. }
        | OperatorRefusal::NothingChanges
        | OperatorRefusal::NothingSigned
        | OperatorRefusal::NotAwaited { .. }
        | OperatorRefusal::OwnerHasApproved { .. } => ApiError::Conflict(why.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_consensus::InputRejection;
    use quorate_documents::fixtures::{committee, operator_keys, owner_keys, signed_envelope, target};
    use quorate_knowledge::{
        log::{change::FoldChange, command::ControlCommand},
        operator_request::{
            OPERATOR_REQUEST_TYPE, OperatorAction, OperatorRequest, StopMode, TargetSelection,
            VerifiedOperatorRequest,
        },
    };
    use quorate_types::{Digest, Epoch, HeadNumber, Height, MAX_ENVELOPE_BYTES, Shard, TargetId, UnixMillis};

    fn request(counter: u64, request: OperatorAction) -> OperatorRequest {
        let expires_at = UnixMillis::new(4_000_000_000_000);
        OperatorRequest {
            v: 1,
            cluster: committee().cluster(),
            epoch: Epoch::new(1),
            counter,
            expires_at,
            request,
        }
    }

    fn target_selection() -> TargetSelection {
        TargetSelection::These([target()].into())
    }

    fn stop_request(counter: u64) -> OperatorRequest {
        request(counter, OperatorAction::Stop { targets: target_selection(), mode: StopMode::Hold })
    }

    fn sign_request(request: &OperatorRequest) -> Vec<u8> {
        request.sign(&operator_keys()[0]).to_json()
    }

    #[tokio::test]
    async fn an_operator_request_is_queued_and_its_outcome_is_served_after_commit() {
        let mut replica = ApiHarness::new();
        let envelope = sign_request(&stop_request(1));
        let digest = Digest::of(&stop_request(1).to_bytes());
        let (status, body) = replica.post("/v1/operator-requests", envelope.clone()).await;
        assert_eq!((status, body), (StatusCode::ACCEPTED, json!({"digest": digest, "status": "queued"})));
        assert_eq!(replica.taken, [ControlCommand::OperatorRequest { envelope: envelope.clone() }]);
        let uri = format!("/v1/operator-requests/{digest}");
        let (status, body) = replica.get(&uri).await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert!(body["error"].is_string());

        let commit = async {
            tokio::task::yield_now().await;
            let members = &replica.api.members;
            let request = VerifiedOperatorRequest::verify(
                &envelope,
                &members.operators,
                committee().cluster(),
                Epoch::new(1),
            );
            let request = Box::new(request.expect("it verified before"));
            let heads = vec![(Shard::new(0), HeadNumber::new(12))];
            let change = FoldChange::OperatorRequestLogged { request, heads };
            replica.record_change(&change, Height::new(7));
        };
        let waiting = format!("{uri}?wait=30");
        let (answer, ()) = tokio::join!(replica.get(&waiting), commit);
        let expected = json!({
            "digest": digest,
            "operator": "ana",
            "height": 7,
            "status": "committed",
            "request": {"kind": "stop", "targets": ["extract_pool"], "mode": "hold"},
            "heads": [{"shard": 0, "number": 12}],
        });
        assert_eq!(answer, (StatusCode::OK, expected.clone()));
        let again = replica.post("/v1/operator-requests", envelope).await;
        assert_eq!(again, (StatusCode::OK, expected), "a duplicate returns the outcome of the original");
        assert_eq!(replica.taken.len(), 1);
    }

    #[tokio::test]
    async fn a_request_that_already_took_effect_is_not_rejected() {
        let mut replica = ApiHarness::new();
        let unknown = stop_request(1);
        let digest = Digest::of(&unknown.to_bytes());
        // The state contains the request, but the request log does not.
        replica.simulate_ordered_request(&sign_request(&unknown));
        let (status, body) = replica.post("/v1/operator-requests", sign_request(&unknown)).await;
        assert_eq!((status, body), (StatusCode::ACCEPTED, json!({"digest": digest, "status": "queued"})));
        // Simulate a restart from a state that was certified after the request.
        replica.restart();
        let expected = json!({
            "digest": digest, "operator": "ana", "status": "ordered_before", "took_effect": true,
        });
        for _ in 0..2 {
            let answer = replica.post("/v1/operator-requests", sign_request(&unknown)).await;
            assert_eq!(answer, (StatusCode::OK, expected.clone()));
            assert_eq!(replica.get(&format!("/v1/operator-requests/{digest}")).await, answer);
        }
        assert_eq!((replica.taken.len(), replica.rejection_count("duplicate")), (0, 0));
        let older = replica.post(
            "/v1/operator-requests",
            sign_request(&request(
                1,
                OperatorAction::Stop { targets: target_selection(), mode: StopMode::Revoked },
            )),
        );
        assert_eq!(
            older.await.0,
            StatusCode::CONFLICT,
            "a different request with the same counter is rejected"
        );
    }

    #[tokio::test]
    async fn one_operator_flooding_the_api_does_not_block_others() {
        let mut replica = ApiHarness::new();
        let mut refused = 0;
        for counter in 1..=20 {
            let (status, answer) =
                replica.post("/v1/operator-requests", sign_request(&stop_request(counter))).await;
            match status {
                StatusCode::ACCEPTED => assert_eq!(refused, 0),
                StatusCode::TOO_MANY_REQUESTS => refused += 1,
                other => panic!("{other}: {answer}"),
            }
        }
        assert_eq!((refused, replica.rejection_count("signer_full")), (4, 4));
        let bea = stop_request(1).sign(&operator_keys()[1]).to_json();
        assert_eq!(replica.post("/v1/operator-requests", bea).await.0, StatusCode::ACCEPTED);
    }

    #[tokio::test]
    async fn a_full_consensus_queue_or_a_stopping_replica_returns_503() {
        let mut replica = ApiHarness::new();
        let post = |counter| sign_request(&stop_request(counter));
        replica.answer = Err(InputRejection::PendingFull);
        assert_eq!(replica.post("/v1/operator-requests", post(2)).await.0, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(replica.rejection_count("pending_full"), 1);
        replica.stop();
        assert_eq!(replica.post("/v1/operator-requests", post(3)).await.0, StatusCode::SERVICE_UNAVAILABLE);
    }

    #[tokio::test]
    async fn unverified_or_invalid_requests_are_never_queued() {
        let mut replica = ApiHarness::new();
        let other = TargetId::new("other").expect("a valid name");
        let foreign = OperatorRequest { cluster: Digest::of(b"x"), ..stop_request(1) };
        let unknown =
            OperatorAction::Stop { targets: TargetSelection::These([other].into()), mode: StopMode::Hold };
        let bind = |ed25519| OperatorAction::BindAgent { target: target(), ed25519, replaces: None };
        let operators = Digest::from_bytes(operator_keys()[1].public().to_bytes());
        let by_bea = request(1, bind(Digest::of(b"any"))).sign(&operator_keys()[1]).to_json();
        let cases = [
            ("no JSON", b"{".to_vec(), StatusCode::BAD_REQUEST, "malformed"),
            (
                "no request",
                signed_envelope(OPERATOR_REQUEST_TYPE, b"{}".to_vec(), &operator_keys()[..1]),
                StatusCode::BAD_REQUEST,
                "malformed",
            ),
            (
                "an owner's",
                signed_envelope(OPERATOR_REQUEST_TYPE, stop_request(1).to_bytes(), &owner_keys()[..1]),
                StatusCode::FORBIDDEN,
                "unknown_key",
            ),
            (
                "two operators'",
                signed_envelope(OPERATOR_REQUEST_TYPE, stop_request(1).to_bytes(), &operator_keys()[..2]),
                StatusCode::FORBIDDEN,
                "not_verified",
            ),
            ("another cluster's", sign_request(&foreign), StatusCode::FORBIDDEN, "not_verified"),
            ("another target's", sign_request(&request(1, unknown)), StatusCode::NOT_FOUND, "unknown_target"),
            ("without a counter", sign_request(&stop_request(0)), StatusCode::CONFLICT, "old_counter"),
            (
                "the last counter",
                sign_request(&stop_request(u64::MAX)),
                StatusCode::CONFLICT,
                "counter_ahead",
            ),
            (
                "not stopped",
                sign_request(&request(
                    1,
                    OperatorAction::Resume { targets: target_selection(), seen: [(Digest::ZERO, 1)].into() },
                )),
                StatusCode::CONFLICT,
                "not_stopped",
            ),
            ("not the owner's", by_bea, StatusCode::FORBIDDEN, "not_permitted"),
            ("a weak key", sign_request(&request(1, bind(Digest::ZERO))), StatusCode::BAD_REQUEST, "bad_key"),
            (
                "an operator's key",
                sign_request(&request(1, bind(operators))),
                StatusCode::CONFLICT,
                "key_taken",
            ),
        ];
        for (what, body, expected, reason) in cases {
            let before = replica.rejection_count(reason);
            let (status, answer) = replica.post("/v1/operator-requests", body).await;
            assert_eq!(status, expected, "{what}: {answer}");
            assert!(answer["error"].is_string(), "{what}: {answer}");
            assert_eq!(replica.rejection_count(reason), before + 1, "{what}");
        }
        let large = replica.post("/v1/operator-requests", vec![b' '; MAX_ENVELOPE_BYTES + 1]).await;
        assert_eq!(large.0, StatusCode::PAYLOAD_TOO_LARGE);
        assert_eq!(replica.taken, []);
        for uri in ["/v1/operator-requests/x", "/v1/operator-requests/00?wait=1"] {
            assert_eq!(replica.get(uri).await.0, StatusCode::BAD_REQUEST, "{uri}");
        }
    }
}
