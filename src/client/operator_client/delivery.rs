//! Submits a signed request to all replicas, and waits until enough of them agree on its outcome.

use std::{collections::BTreeMap, time::Duration};

use axum::http::StatusCode;

use super::{
    OperatorClient, OperatorClientError, SubmitResponse,
    endpoint::{Endpoint, RESPONSE_LIMITS},
    poll::{POLL_INTERVAL, error_messages},
};
use crate::round::{Agreement, Reply, ReplySender, Round, Tally};
use quorate_api::{HeadMark, RequestEffect, RequestOutcome, routes};
use quorate_documents::root::VerifiedRoot;
use quorate_knowledge::operator_request::IDENTICAL_REQUEST;
use quorate_runtime::http::client::ResponseLimits;
use quorate_types::{Digest, Envelope, KeyId};

/// How long a replica holds a request for an outcome before it responds without one.
const LONG_POLL: Duration = Duration::from_secs(2);

/// A request that took effect.
#[derive(Clone, Debug)]
pub struct CommittedRequest {
    pub outcome: RequestOutcome,
    /// For each affected shard, a reference to the first head that includes the request's effect.
    pub marks: Vec<HeadMark>,
    /// The number of replicas that had reported this outcome when the client accepted it.
    pub said_by: usize,
}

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
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<CommittedRequest, OperatorClientError> {
        let identity = RequestIdentity::new(envelope, digest, root);
        let round = Round::start(self.replicas.iter().cloned(), |replica, replies| {
            deliver_to(replica, Some(envelope.to_json()), identity.clone(), replies)
        });
        self.agree_on_outcome(round, root, progress).await
    }

    /// Waits for the outcome of a request that the replicas have accepted earlier.
    pub(crate) async fn await_outcome(
        &self,
        envelope: &Envelope,
        digest: Digest,
        root: &VerifiedRoot,
    ) -> Result<CommittedRequest, OperatorClientError> {
        let identity = RequestIdentity::new(envelope, digest, root);
        let round = Round::start(self.replicas.iter().cloned(), |replica, replies| {
            deliver_to(replica, None, identity.clone(), replies)
        });
        self.agree_on_outcome(round, root, |_, _| {}).await
    }

    /// Waits until f + 1 replicas report the same outcome of a request. Fails early if so many refuse it that
    /// this cannot happen. Once all answers are final or the deadline passes, it is enough that they agree on
    /// whether the request took effect.
    async fn agree_on_outcome(
        &self,
        mut round: Round<Delivery>,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<CommittedRequest, OperatorClientError> {
        let agreement = Agreement::one_honest(root);
        round.end_by(self.deadline);
        // Each replica's newest response to the submission, by its index.
        let mut responses: BTreeMap<usize, SubmitResponse> = BTreeMap::new();
        while let Some((index, delivery)) = round.next().await {
            if let Delivery::Submitted(response) = delivery {
                let previous = responses.insert(index, response.clone());
                if previous.as_ref() != Some(response) {
                    progress(&self.replicas[index].url, response);
                }
            }
            if let Tally::Agreed(outcome, count) = round.tally(agreement, |_, delivery| delivery.outcome()) {
                return outcome_to_result(outcome, count);
            }
            // If the final answers differ in their details, they may still agree on whether it took effect.
            let are_all_answers_final = round.final_count() == round.listed();
            if are_all_answers_final && let Some(result) = find_agreed_effect(&round, agreement) {
                return result;
            }
            let refusals = Vec::from_iter(responses.values().filter(|response| response.is_refusal()));
            let may_still_commit = round.listed() - refusals.len();
            if may_still_commit < agreement.needed(round.listed()) {
                return Err(OperatorClientError::Refused(error_messages(refusals)));
            }
        }
        // Time is up, so settle for agreement on whether the request took effect.
        if let Some(result) = find_agreed_effect(&round, agreement) {
            return result;
        }
        Err(timeout_error(&responses, round.listed()))
    }
}

/// Returns the error for a request that has no agreed outcome at the deadline. `responses` has the last
/// response of each replica, and `given` is the number of replicas that were asked.
fn timeout_error(responses: &BTreeMap<usize, SubmitResponse>, given: usize) -> OperatorClientError {
    let errors = error_messages(responses.values());
    match responses.values().filter(|response| **response == SubmitResponse::Taken).count() {
        0 => OperatorClientError::Unanswered(errors),
        taken => OperatorClientError::NotCommitted { taken, given, said: errors },
    }
}

/// How far a request has come at one replica.
enum Delivery {
    Submitted(SubmitResponse),
    Decided(RequestOutcome),
}

impl Delivery {
    const fn outcome(&self) -> Option<&RequestOutcome> {
        match self {
            Self::Submitted(_) => None,
            Self::Decided(outcome) => Some(outcome),
        }
    }
}

/// A request's digest and signer. Two keys can sign the same body.
#[derive(Clone)]
struct RequestIdentity {
    digest: Digest,
    signer: KeyId,
    /// The signer's name, if it is an operator.
    operator: Option<String>,
}

impl RequestIdentity {
    fn new(envelope: &Envelope, digest: Digest, root: &VerifiedRoot) -> Self {
        let signer = envelope.signatures().first().map_or(KeyId::ZERO, |(key, _)| *key);
        let operator = root.operators().find_by_key(signer).map(|operator| operator.name.clone());
        Self { digest, signer, operator }
    }
}

/// Submits the request in `body` until the replica accepts or rejects it, then polls for its outcome. `body`
/// is `None` for a request that was submitted earlier.
async fn deliver_to(
    replica: Endpoint,
    body: Option<Vec<u8>>,
    identity: RequestIdentity,
    replies: ReplySender<Delivery>,
) {
    loop {
        let response = match &body {
            Some(body) => match replica.post(routes::OPERATOR_REQUESTS, body.clone()).await {
                Ok(_) => SubmitResponse::Taken,
                Err(failure) => failure,
            },
            None => SubmitResponse::Taken,
        };
        let is_retried = response.is_retried();
        replies.send(Reply { answer: Some(Delivery::Submitted(response)), is_final: false }).await;
        if !is_retried {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // Poll even after a refusal, because the request may be committed through another replica.
    let answer = Some(poll_outcome(&replica, &identity).await);
    replies.send(Reply { answer, is_final: true }).await;
}

/// Long-polls one replica until it has an outcome for the request. Returns a refusal if that outcome belongs
/// to another operator who signed an identical request.
async fn poll_outcome(replica: &Endpoint, identity: &RequestIdentity) -> Delivery {
    let RequestIdentity { digest, signer, operator } = identity;
    let limits = ResponseLimits { timeout: RESPONSE_LIMITS.timeout + LONG_POLL, ..RESPONSE_LIMITS };
    let by_digest = format!("{}/{digest}?wait={}", routes::OPERATOR_REQUESTS, LONG_POLL.as_secs());
    let by_signer = format!("{by_digest}&signer={signer}");
    let parse = |body: &[u8]| {
        let outcome: RequestOutcome = serde_json::from_slice(body).ok()?;
        (outcome.digest == *digest).then_some(outcome)
    };

    // With the parameter `signer`, the replica returns only this signer's outcome.
    loop {
        if let Ok(response) = replica.get_any_status(&by_signer, limits).await {
            if response.status == StatusCode::BAD_REQUEST {
                break;
            }
            if let Some(outcome) = parse(&response.body) {
                return Delivery::Decided(outcome);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // The replica refused that parameter, as release 0.2.0 does. It keeps only the first outcome for a
    // digest, which may be another operator's.
    loop {
        if let Ok(response) = replica.get_any_status(&by_digest, limits).await
            && let Some(outcome) = parse(&response.body)
        {
            let is_of_another_operator = operator.as_ref().is_some_and(|name| *name != outcome.operator);
            return if is_of_another_operator {
                Delivery::Submitted(SubmitResponse::Refused(IDENTICAL_REQUEST.to_owned()))
            } else {
                Delivery::Decided(outcome)
            };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Converts an agreed outcome into a result. `OrderedBefore` means that the same request was committed
/// earlier, and only whether it took effect is still known.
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
fn find_agreed_effect(
    round: &Round<Delivery>,
    agreement: Agreement,
) -> Option<Result<CommittedRequest, OperatorClientError>> {
    let tally = round.tally(agreement, |_, delivery| Some(delivery.outcome()?.outcome.took_effect()));
    let Tally::Agreed(took_effect, confirmed_by) = tally else { return None };
    let mut outcomes = round.answers().filter_map(Delivery::outcome);
    let one = outcomes.find(|reported| reported.outcome.took_effect() == took_effect)?;
    // `OrderedBefore` without a height is the outcome that states nothing but whether the request took
    // effect.
    let outcome = RequestEffect::OrderedBefore { took_effect };
    Some(outcome_to_result(&RequestOutcome { height: None, outcome, ..one.clone() }, confirmed_by))
}
