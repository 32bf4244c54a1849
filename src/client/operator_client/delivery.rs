//! Submits a signed request to all replicas, and waits until enough of them agree on its outcome.

use std::{collections::BTreeMap, time::Duration};

use tokio::{sync::mpsc, task::JoinSet};

use super::{
    CommittedRequest, LONG_POLL_SECONDS, MAX_RESPONSE_BYTES, OperatorClient, OperatorClientError,
    POLL_INTERVAL, RESPONSE_TIMEOUT, SubmitResponse, error_messages, find_agreed_value, get, submit,
};
use quorate_api::{RequestEffect, RequestOutcome};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{
    dependencies::SharedCircuitBreaker,
    http::client::{HttpClient, ResponseLimits},
};
use quorate_types::{Digest, Envelope};

impl OperatorClient {
    /// Submits the request to all replicas, and waits until enough of them report the same outcome. Replicas
    /// that are temporarily unable to accept it are retried. Calls `progress` whenever a replica's response
    /// changes.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Refused`], [`OperatorClientError::Unanswered`] or
    /// [`OperatorClientError::NotCommitted`].
    pub async fn deliver_request(
        &self,
        envelope: &Envelope,
        digest: Digest,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<CommittedRequest, OperatorClientError> {
        let enough = self.agreement_threshold(root);
        let (tell, mut received) = mpsc::channel(self.replica_count().max(1));
        let mut tasks = JoinSet::new();
        for (index, url) in self.replicas.iter().enumerate() {
            let breaker = self.breakers[index].clone();
            let delivery = RequestDelivery { client: self.client.clone(), breaker, url: url.clone(), digest };
            tasks.spawn(delivery.run(index, envelope.to_json(), tell.clone()));
        }
        drop(tell);
        let mut handed: BTreeMap<usize, SubmitResponse> = BTreeMap::new();
        let mut outcomes: BTreeMap<usize, RequestOutcome> = BTreeMap::new();
        while let Ok(Some((index, response))) = tokio::time::timeout_at(self.deadline, received.recv()).await
        {
            match response {
                DeliveryUpdate::Submitted(response) if handed.get(&index) == Some(&response) => {}
                DeliveryUpdate::Submitted(response) => {
                    progress(&self.replicas[index], &response);
                    handed.insert(index, response);
                }
                DeliveryUpdate::Outcome(outcome) => drop(outcomes.insert(index, outcome)),
            }
            let reported: Vec<RequestOutcome> = outcomes.values().cloned().collect();
            if let Some((outcome, confirmed_by)) = find_agreed_value(&reported, enough) {
                return outcome_to_result(outcome, confirmed_by);
            }
            if reported.len() == self.replica_count()
                && let Some(known) = find_agreed_outcome(&reported, enough)
            {
                return known;
            }
            let refusals = error_messages(&handed, |response| matches!(response, SubmitResponse::Refused(_)));
            let refused =
                handed.values().filter(|response| matches!(response, SubmitResponse::Refused(_))).count();
            if self.replica_count() - refused < enough {
                return Err(OperatorClientError::Refused(refusals));
            }
        }
        let reported: Vec<RequestOutcome> = outcomes.into_values().collect();
        if let Some(known) = find_agreed_outcome(&reported, enough) {
            return known;
        }
        let taken = handed.values().filter(|response| **response == SubmitResponse::Taken).count();
        let response = error_messages(&handed, |_| true);
        if taken == 0 {
            return Err(OperatorClientError::Unanswered(response));
        }
        Err(OperatorClientError::NotCommitted { taken, given: self.replica_count(), said: response })
    }
}

/// The task that delivers one request to one replica.
struct RequestDelivery {
    client: HttpClient,
    breaker: SharedCircuitBreaker,
    url: String,
    digest: Digest,
}

enum DeliveryUpdate {
    Submitted(SubmitResponse),
    Outcome(RequestOutcome),
}

impl RequestDelivery {
    /// Submits the request until the replica accepts or rejects it, then polls for its outcome. The caller
    /// aborts the task once it has enough outcomes.
    async fn run(self, index: usize, body: Vec<u8>, tell: mpsc::Sender<(usize, DeliveryUpdate)>) {
        loop {
            let handed =
                submit(&self.client, &self.breaker, &self.url, "operator-requests", body.clone()).await;
            let again = matches!(handed, SubmitResponse::Unanswered(_));
            if tell.send((index, DeliveryUpdate::Submitted(handed))).await.is_err() {
                return;
            }
            if !again {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let timeout = RESPONSE_TIMEOUT + Duration::from_secs(LONG_POLL_SECONDS);
        let bounds = ResponseLimits { timeout, body_bytes: MAX_RESPONSE_BYTES };
        let address = format!("{}/v1/operator-requests/{}?wait={LONG_POLL_SECONDS}", self.url, self.digest);
        loop {
            let answer = get(&self.client, &self.breaker, &self.url, &address, bounds).await;
            let outcome = answer.ok().and_then(|answer| serde_json::from_slice(&answer.body).ok());
            if let Some(outcome) = outcome.filter(|outcome: &RequestOutcome| outcome.digest == self.digest) {
                // The receiver is dropped once it has enough responses.
                let _ = tell.send((index, DeliveryUpdate::Outcome(outcome))).await;
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn outcome_to_result(
    outcome: &RequestOutcome,
    confirmed_by: usize,
) -> Result<CommittedRequest, OperatorClientError> {
    match &outcome.outcome {
        RequestEffect::Committed { heads, .. } => {
            Ok(CommittedRequest { marks: heads.clone(), outcome: outcome.clone(), said_by: confirmed_by })
        }
        RequestEffect::OrderedBefore { took_effect: true } => {
            Ok(CommittedRequest { marks: Vec::new(), outcome: outcome.clone(), said_by: confirmed_by })
        }
        RequestEffect::Refused { why, .. } => Err(OperatorClientError::Refused(vec![why.clone()])),
        RequestEffect::OrderedBefore { took_effect: false } => {
            let why = "the same request was refused earlier, and these replicas no longer store the reason"
                .to_owned();
            Err(OperatorClientError::Refused(vec![why]))
        }
    }
}

/// Returns a result if enough replicas agree on whether an operator's request took effect. The replicas need
/// not agree on other details, because some may no longer store the block that contains the request.
fn find_agreed_outcome(
    reported: &[RequestOutcome],
    enough: usize,
) -> Option<Result<CommittedRequest, OperatorClientError>> {
    let effects: Vec<bool> = reported.iter().map(|reported| reported.outcome.took_effect()).collect();
    let (took_effect, confirmed_by) = find_agreed_value(&effects, enough)?;
    let one = reported.iter().find(|reported| reported.outcome.took_effect() == *took_effect)?;
    let outcome = RequestEffect::OrderedBefore { took_effect: *took_effect };
    Some(outcome_to_result(&RequestOutcome { height: None, outcome, ..one.clone() }, confirmed_by))
}
