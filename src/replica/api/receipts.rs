//! `POST /v1/receipts`: submits an agent's receipt for ordering.
//!
//! Status 202 means that the receipt is queued in this replica's memory, so agents send it again until it is
//! committed. 409 means that the receipt is logged, or can no longer have any effect. 429 means that its key is
//! at its quota until some of its receipts are ordered.
//!
//! Invariant: one signed receipt maps to one command, regardless of how its envelope's JSON is formatted.

use axum::{
    Json, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, State, rejection::BytesRejection},
    http::StatusCode,
    routing::post,
};
use serde::Serialize;
use std::sync::Arc;

use super::{AgentApi, ApiError, RejectionStage, SubmissionKind};
use quorate_api::routes;
use quorate_documents::receipt::{ReceiptError, VerifiedReceipt, claimed_target};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{EnvelopeError, MAX_ENVELOPE_BYTES, TargetId};

const LOG_TARGET: &str = "quorate::replica::api::receipts";

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::RECEIPTS, post(post_receipt)).layer(DefaultBodyLimit::max(MAX_ENVELOPE_BYTES))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .post("/v1/receipts", "Post an agent's receipt")
        .json_request_body::<quorate_types::Envelope>("The signed receipt")
        .json_response::<QueuedReceiptResponse>(
            202,
            "The receipt is queued for consensus on this replica. Send it again until f+1 replicas \
                 return 409 or set `committed`, because a restart empties the queue",
        )
        .error_responses(&[
            (400, "The receipt is malformed"),
            (403, "the signature is invalid, or the key is not bound to the target"),
            (404, "There is no such target"),
            (409, "The receipt was already logged, or its counter is too old"),
            (413, "The receipt is too large"),
            (429, "This key has too many pending receipts: retry after `Retry-After`"),
            (
                503,
                "The queue is full, or the replica is shutting down: retry after `Retry-After`, or use \
                 another replica",
            ),
        ]);
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "QueuedReceipt"))]
struct QueuedReceiptResponse {
    status: &'static str,
    /// Whether a committed block has the receipt. That is final, even if the receipt was refused there.
    committed: bool,
}

/// Verifies an agent's receipt and queues it for consensus. A receipt whose counter is used or too old gets
/// 409.
#[tracing::instrument(target = LOG_TARGET, name = "receipt", skip_all)]
async fn post_receipt(
    State(api): State<AgentApi>,
    body: Result<Bytes, BytesRejection>,
) -> Result<(StatusCode, Json<QueuedReceiptResponse>), ApiError> {
    let envelope = body?;
    let count_refusal = |reason| api.refused.increment(SubmissionKind::Receipt, RejectionStage::Api, reason);
    let CheckedReceipt { receipt, counter_conflict } =
        check_receipt(&api, &envelope).map_err(|(label, error)| {
            count_refusal(label);
            error
        })?;
    let command = ControlCommand::Receipt { envelope: receipt.envelope().to_json() };
    if let Some(conflict) = counter_conflict {
        // An agent resends each receipt until it is committed, so a recent duplicate is not counted as a
        // replay.
        if !api.submitter.was_recently_committed(&command) {
            count_refusal("replayed");
        }
        return Err(conflict);
    }
    let target = Some(receipt.receipt().target.clone());
    api.submitter
        .submit_for_target(target, SubmissionKind::Receipt, receipt.signer(), command.clone())
        .await?;
    let committed = api.submitter.was_recently_committed(&command);
    Ok((StatusCode::ACCEPTED, Json(QueuedReceiptResponse { status: "queued", committed })))
}

/// A receipt with a valid signature.
struct CheckedReceipt {
    receipt: VerifiedReceipt,
    /// The error to return if the receipt's counter, which prevents replays, is already used or too old.
    counter_conflict: Option<ApiError>,
}

/// Verifies a receipt against the keys bound to its target, and checks its counter against replays. A replay
/// still gives `Ok`, with `counter_conflict` set. If the verification fails, the error comes with its label
/// for the metric of refused documents.
fn check_receipt(api: &AgentApi, envelope: &[u8]) -> Result<CheckedReceipt, (&'static str, ApiError)> {
    let target =
        claimed_target(envelope).map_err(|error| (rejection_label(&error), rejection_error(&error, None)))?;
    let unknown =
        || ("unknown_target", ApiError::NotFound(format!("there is no target {:?}", target.as_str())));
    let operations = Arc::clone(&api.operations.borrow());
    let index = api.in_force.borrow().genesis.target_index(&target);
    let controls = index.and_then(|index| operations.target(index)).ok_or_else(unknown)?;
    let cluster = api.members.committee.cluster();
    let receipt = VerifiedReceipt::verify_with_any_key(envelope, controls.bound_agent_keys(), cluster)
        .map_err(|error| (rejection_label(&error), rejection_error(&error, Some(&target))))?;
    let counter = receipt.receipt().counter;
    let signer = receipt.signer();
    let can_be_logged = controls.classify_receipt_counter(signer, counter).is_some();
    if !can_be_logged {
        let last = controls.receipt_counter(signer);
        let why = format!(
            "a receipt with this key and counter {counter} was already logged, or the counter is too far \
             below the newest logged counter, {last}"
        );
        return Ok(CheckedReceipt { receipt, counter_conflict: Some(ApiError::Conflict(why)) });
    }
    Ok(CheckedReceipt { receipt, counter_conflict: None })
}

/// Returns the label under which an agent's document that fails verification is counted in the metric of
/// refused documents.
pub(super) const fn rejection_label(error: &ReceiptError) -> &'static str {
    match error {
        ReceiptError::Envelope(EnvelopeError::UnknownKey(_)) => "unbound_key",
        ReceiptError::Envelope(EnvelopeError::Malformed(_) | EnvelopeError::TooLarge { .. })
        | ReceiptError::Signatures(_)
        | ReceiptError::Body(_) => "malformed",
        ReceiptError::Envelope(
            EnvelopeError::WrongType { .. }
            | EnvelopeError::BadSignature(_)
            | EnvelopeError::TooFewSignatures { .. },
        )
        | ReceiptError::WrongCluster { .. } => "not_verified",
    }
}

/// Converts the error of an agent's document that fails verification. `target`, if known, is named in the
/// error for an unbound key.
pub(super) fn rejection_error(error: &ReceiptError, target: Option<&TargetId>) -> ApiError {
    match error {
        ReceiptError::Envelope(EnvelopeError::UnknownKey(key)) => {
            let target = target.map_or("the target", TargetId::as_str);
            ApiError::Refused(format!(
                "key {key} is not bound to {target}: an operator of the target's owner must bind it \
                 with `quorate agent enroll`"
            ))
        }
        ReceiptError::Envelope(EnvelopeError::TooLarge { .. }) => ApiError::TooLarge(error.to_string()),
        ReceiptError::Envelope(EnvelopeError::Malformed(_))
        | ReceiptError::Signatures(_)
        | ReceiptError::Body(_) => ApiError::BadRequest(error.to_string()),
        ReceiptError::Envelope(
            EnvelopeError::WrongType { .. }
            | EnvelopeError::BadSignature(_)
            | EnvelopeError::TooFewSignatures { .. },
        )
        | ReceiptError::WrongCluster { .. } => ApiError::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use serde_json::json;

    use crate::api::testing::ApiHarness;
    use quorate_consensus::InputRejection;
    use quorate_documents::{
        fixtures::{agent_key, receipt, replica_keys, signed_envelope},
        receipt::{RECEIPT_TYPE, Receipt},
    };
    use quorate_knowledge::log::command::ControlCommand;
    use quorate_types::{Digest, MAX_ENVELOPE_BYTES, TargetId};

    fn signed_receipt(receipt: &Receipt) -> Vec<u8> {
        signed_envelope(RECEIPT_TYPE, receipt.to_bytes(), &[agent_key()])
    }

    #[tokio::test]
    async fn a_receipt_maps_to_one_command_regardless_of_json_formatting() {
        let mut replica = ApiHarness::new();
        let envelope = signed_receipt(&receipt());
        let text = String::from_utf8(envelope.clone()).expect("JSON is UTF-8");
        let value: serde_json::Value = serde_json::from_slice(&envelope).expect("it is JSON");
        let spellings = [
            text.clone(),
            format!("\n {text}\t"),
            text.replace("\":", "\": "),
            text.replace("payloadType", "payload\\u0054ype"),
            serde_json::to_string_pretty(&value).expect("it was JSON"),
        ];
        for spelling in &spellings {
            let (status, body) = replica.post("/v1/receipts", spelling.clone().into_bytes()).await;
            assert_eq!(
                (status, body),
                (StatusCode::ACCEPTED, json!({"status": "queued", "committed": false})),
                "{spelling}"
            );
        }
        assert_eq!(replica.taken, vec![ControlCommand::Receipt { envelope }; spellings.len()]);
    }

    #[tokio::test]
    async fn the_api_rejects_a_receipt_that_is_already_logged_or_too_old() {
        let mut replica = ApiHarness::new();
        replica.log_receipt(100);
        for (counter, expected) in [
            (35, StatusCode::CONFLICT),
            (36, StatusCode::ACCEPTED),
            (100, StatusCode::CONFLICT),
            (101, StatusCode::ACCEPTED),
        ] {
            let (status, answer) =
                replica.post("/v1/receipts", signed_receipt(&Receipt { counter, ..receipt() })).await;
            assert_eq!(status, expected, "counter {counter}: {answer}");
        }
        assert_eq!(replica.rejection_count("replayed"), 2);
        assert_eq!(replica.taken.len(), 2);
    }

    #[tokio::test]
    async fn a_key_over_its_quota_gets_429() {
        let mut replica = ApiHarness::new();
        for counter in 1..=17 {
            let (status, answer) =
                replica.post("/v1/receipts", signed_receipt(&Receipt { counter, ..receipt() })).await;
            let expected = if counter <= 16 { StatusCode::ACCEPTED } else { StatusCode::TOO_MANY_REQUESTS };
            assert_eq!(status, expected, "{answer}");
        }
        assert_eq!(replica.rejection_count("signer_full"), 1);
    }

    #[tokio::test]
    async fn a_full_consensus_queue_or_a_stopping_replica_returns_503() {
        let mut replica = ApiHarness::new();
        replica.answer = Err(InputRejection::PendingFull);
        assert_eq!(
            replica.post("/v1/receipts", signed_receipt(&receipt())).await.0,
            StatusCode::SERVICE_UNAVAILABLE
        );
        assert_eq!(replica.rejection_count("pending_full"), 1);
        replica.stop();
        assert_eq!(
            replica.post("/v1/receipts", signed_receipt(&receipt())).await.0,
            StatusCode::SERVICE_UNAVAILABLE
        );
    }

    #[tokio::test]
    async fn unverified_receipts_are_never_queued() {
        let mut replica = ApiHarness::new();
        let other = TargetId::new("other").expect("a valid name");
        let cases = [
            ("no JSON", b"{".to_vec(), StatusCode::BAD_REQUEST),
            (
                "no receipt",
                signed_envelope(RECEIPT_TYPE, b"{}".to_vec(), &[agent_key()]),
                StatusCode::BAD_REQUEST,
            ),
            (
                "a stranger's",
                signed_envelope(RECEIPT_TYPE, receipt().to_bytes(), &replica_keys()[..1]),
                StatusCode::FORBIDDEN,
            ),
            ("unsigned", signed_envelope(RECEIPT_TYPE, receipt().to_bytes(), &[]), StatusCode::FORBIDDEN),
            (
                "another cluster's",
                signed_receipt(&Receipt { cluster: Digest::of(b"x"), ..receipt() }),
                StatusCode::FORBIDDEN,
            ),
            (
                "another target's",
                signed_receipt(&Receipt { target: other, ..receipt() }),
                StatusCode::NOT_FOUND,
            ),
            ("too large", vec![b' '; MAX_ENVELOPE_BYTES + 1], StatusCode::PAYLOAD_TOO_LARGE),
        ];
        for (what, body, expected) in cases {
            let (status, answer) = replica.post("/v1/receipts", body).await;
            assert_eq!(status, expected, "{what}: {answer}");
            assert!(answer["error"].is_string(), "{what}: {answer}");
        }
        assert_eq!(replica.taken, []);
    }
}
