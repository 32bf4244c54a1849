//! Sends one receipt to the replicas, and counts how far it has got on each.
//!
//! Invariant: f replicas can neither end a round nor delay it, because f + 1 of the others give the same response.

use axum::http::StatusCode;
use serde::Deserialize;

use super::{AgentReplicaClient, MAX_RECEIPT_RESPONSE_BYTES, RESPONSE_TIMEOUT, fault_from_http_status};
use crate::fault::ResponseFault;
use quorate_runtime::http::client::{HttpResponse, ResponseLimits};
use quorate_types::Envelope;

#[derive(Debug, Default)]
pub(crate) struct ReceiptRound {
    /// The number of replicas on which the receipt is committed, or can no longer count.
    pub(crate) settled: usize,
    /// The number of replicas that have the receipt only in memory.
    pub(crate) queued: usize,
    pub(crate) fault: Option<ResponseFault>,
}

impl AgentReplicaClient {
    /// Sends a receipt to all replicas, and counts those that have queued it for consensus and those that
    /// have settled it (committed it, or ruled it out). Returns once either count reaches f + 1, or all have
    /// responded.
    pub(crate) async fn send_receipt(&self, receipt: &Envelope) -> ReceiptRound {
        let _permit = self.receipt_permits.acquire().await;
        let peers = &self.endpoints().receipts;
        let limits = ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_RECEIPT_RESPONSE_BYTES };
        let mut responses = self.ask(peers, "/v1/receipts", Some(&receipt.to_json().into()), limits);
        let mut round = ReceiptRound::default();
        while round.settled.max(round.queued) < self.required_responses()
            && let Some((_, answer)) = responses.next().await
        {
            match answer {
                Ok(answer) => match answer.status {
                    StatusCode::ACCEPTED if awaits_commit(answer) => round.queued += 1,
                    // A conflict means that the receipt can no longer count, so resending it is pointless.
                    StatusCode::OK | StatusCode::ACCEPTED | StatusCode::CONFLICT => round.settled += 1,
                    _ => round.fault = Some(fault_from_http_status(answer)),
                },
                Err(fault) => round.fault = Some(fault.clone()),
            }
        }
        self.finish_round(responses);
        round
    }
}

/// Returns whether the replica reports that it has not committed the receipt. Replicas of 0.2.0 never do. Waiting for
/// their 409 instead would block the outbox for good on a receipt that the fold refuses.
fn awaits_commit(response: &HttpResponse) -> bool {
    #[derive(Deserialize)]
    struct QueuedReceipt {
        committed: bool,
    }
    serde_json::from_slice::<QueuedReceipt>(&response.body).is_ok_and(|receipt| !receipt.committed)
}
