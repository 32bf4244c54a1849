//! Submits the suspension of an operator's key.
//!
//! The request is idempotent, so the client repeats it until enough replicas confirm it. That also works for a
//! key that suspends itself, and may then no longer ask for an outcome.

use axum::http::StatusCode;
use serde::Deserialize;
use std::sync::Arc;

use super::{
    MAX_RESPONSE_BYTES, OperatorClient, OperatorClientError, RESPONSE_TIMEOUT, StatusPart, SubmitResponse,
    classify_error,
};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::http::client::ResponseLimits;
use quorate_types::{Envelope, KeyId};

#[derive(Deserialize)]
struct SuspensionResponse {
    suspended: KeyId,
}

impl OperatorClient {
    /// Fetches the names of the suspended operators.
    pub async fn fetch_suspended(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<Vec<String>, OperatorClientError> {
        let answers = self.poll_status(StatusPart::Summary);
        Ok(self.await_agreement(answers, root, progress, |status| status.suspended.clone()).await?.0)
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
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        let (client, body): (_, Arc<[u8]>) = (self.client.clone(), request.to_json().into());
        let mut answers = self.poll_replicas_with(move |reader| {
            let (client, body) = (client.clone(), body.to_vec());
            async move {
                let (url, limits) = (
                    reader.url(),
                    ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_RESPONSE_BYTES },
                );
                let response = client
                    .post(&format!("{url}/v1/operator-requests"), "application/json", body, limits)
                    .await;
                let response = response.map_err(|error| SubmitResponse::Unanswered(error.to_string()))?;
                let is_suspended = serde_json::from_slice(&response.body)
                    .is_ok_and(|SuspensionResponse { suspended }| suspended == keyid);
                if is_suspended || response.status == StatusCode::ACCEPTED {
                    Ok(is_suspended)
                } else {
                    Err(classify_error(url, &response))
                }
            }
        });
        let needed = self.agreement_threshold(root);
        while answers.next(&mut progress).await {
            let states = answers.filter_map_responses(|is_suspended| Some(*is_suspended));
            let confirmed = states.iter().filter(|is_suspended| **is_suspended).count();
            if confirmed >= needed {
                return Ok(confirmed);
            }
            if states.len() + answers.pending_count(states.len()) < needed {
                return Err(OperatorClientError::Refused(answers.errors()));
            }
        }
        let taken = answers.filter_map_responses(Some).len();
        Err(OperatorClientError::NotCommitted { taken, given: self.replica_count(), said: answers.errors() })
    }
}
