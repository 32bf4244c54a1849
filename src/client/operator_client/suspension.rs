//! Submits the suspension of an operator's key.
//!
//! The request is idempotent, so the client repeats it until enough replicas confirm it. That also works for a
//! key that suspends itself, and may then no longer ask for an outcome.

use axum::http::StatusCode;
use serde::Deserialize;

use super::{
    OperatorClient, OperatorClientError, SubmitResponse, endpoint::RESPONSE_LIMITS, pagination::StatusPart,
};
use crate::Agreement;
use quorate_api::{routes, status::StatusSnapshot};
use quorate_documents::root::VerifiedRoot;
use quorate_types::{Envelope, KeyId};

#[derive(Deserialize)]
struct SuspensionResponse {
    suspended: KeyId,
}

impl OperatorClient {
    pub async fn fetch_suspended(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<Vec<String>, OperatorClientError> {
        let suspended = |status: &StatusSnapshot| Some(status.suspended.clone());
        self.poll_status(StatusPart::Summary).confirm(root, progress, suspended).await
    }

    /// Submits the signed suspension of the key `keyid`, and waits until f + 1 replicas report it as suspended.
    /// Returns their number.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Refused`] or [`OperatorClientError::NotCommitted`].
    pub async fn submit_suspension(
        &self,
        request: &Envelope,
        keyid: KeyId,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        let body = request.to_json();
        let mut poll = self.poll(move |replica| {
            let body = body.clone();
            async move {
                let address = format!("{}{}", replica.url, routes::OPERATOR_REQUESTS);
                let response = replica.client.post(&address, "application/json", body, RESPONSE_LIMITS).await;
                let response = response.map_err(|error| SubmitResponse::Unanswered(error.to_string()))?;
                let is_suspended = serde_json::from_slice(&response.body)
                    .is_ok_and(|SuspensionResponse { suspended }| suspended == keyid);
                // 202 means that the request is queued. The next poll sends it again, until the key is
                // suspended.
                if is_suspended || response.status == StatusCode::ACCEPTED {
                    Ok(is_suspended)
                } else {
                    Err(replica.classify_error(&response))
                }
            }
        });
        let agreement = Agreement::one_honest(root);
        let given = self.replica_count();
        // Only a replica that reports the suspension counts towards the agreement.
        let confirmation = |is_suspended: &bool| is_suspended.then_some(());
        match poll.agree(agreement, progress, confirmation).await {
            Ok(((), confirmed_by)) => Ok(confirmed_by),
            Err(_) if poll.is_hopeless(agreement.needed(given)) => {
                Err(OperatorClientError::Refused(poll.errors()))
            }
            Err(_) => Err(OperatorClientError::NotCommitted {
                taken: poll.responses().count(),
                given,
                said: poll.errors(),
            }),
        }
    }
}
