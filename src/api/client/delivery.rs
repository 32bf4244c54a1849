//! Submits a signed request to all replicas, and waits until enough of them agree on its outcome.

use std::{collections::BTreeMap, time::Duration};

use tokio::{sync::mpsc, task::JoinSet};

use super::{
    ANSWER_BYTES, ANSWER_TIMEOUT, Committed, Handed, OperatorClient, OperatorClientError, PAUSE,
    WAIT_SECONDS, agreed, get, hand, words,
};
use crate::{Outcome, RequestOutcome};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{
    edges::SharedEdge,
    http::client::{Bounds, HttpClient},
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
    pub async fn deliver(
        &self,
        envelope: &Envelope,
        digest: Digest,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<Committed, OperatorClientError> {
        let enough = self.enough(root);
        let (tell, mut heard) = mpsc::channel(self.given().max(1));
        let mut tasks = JoinSet::new();
        for (place, url) in self.replicas.iter().enumerate() {
            let edge = self.edges[place].clone();
            let delivery = Delivery { client: self.client.clone(), edge, url: url.clone(), digest };
            tasks.spawn(delivery.run(place, envelope.to_json(), tell.clone()));
        }
        drop(tell);
        let mut handed: BTreeMap<usize, Handed> = BTreeMap::new();
        let mut outcomes: BTreeMap<usize, RequestOutcome> = BTreeMap::new();
        while let Ok(Some((place, said))) = tokio::time::timeout_at(self.deadline, heard.recv()).await {
            match said {
                Said::Handed(said) if handed.get(&place) == Some(&said) => {}
                Said::Handed(said) => {
                    progress(&self.replicas[place], &said);
                    handed.insert(place, said);
                }
                Said::Outcome(outcome) => drop(outcomes.insert(place, outcome)),
            }
            let told: Vec<RequestOutcome> = outcomes.values().cloned().collect();
            if let Some((outcome, said_by)) = agreed(&told, enough) {
                return believed(outcome, said_by);
            }
            if told.len() == self.given()
                && let Some(known) = of_one_effect(&told, enough)
            {
                return known;
            }
            let refusals = words(&handed, |said| matches!(said, Handed::Refused(_)));
            let refused = handed.values().filter(|said| matches!(said, Handed::Refused(_))).count();
            if self.given() - refused < enough {
                return Err(OperatorClientError::Refused(refusals));
            }
        }
        let told: Vec<RequestOutcome> = outcomes.into_values().collect();
        if let Some(known) = of_one_effect(&told, enough) {
            return known;
        }
        let taken = handed.values().filter(|said| **said == Handed::Taken).count();
        let said = words(&handed, |_| true);
        if taken == 0 {
            return Err(OperatorClientError::Unanswered(said));
        }
        Err(OperatorClientError::NotCommitted { taken, given: self.given(), said })
    }
}

/// The task that delivers one request to one replica.
struct Delivery {
    client: HttpClient,
    edge: SharedEdge,
    url: String,
    digest: Digest,
}

enum Said {
    Handed(Handed),
    Outcome(RequestOutcome),
}

impl Delivery {
    /// Submits the request until the replica accepts or rejects it, then polls for its outcome. The caller
    /// aborts the task once it has enough outcomes.
    async fn run(self, place: usize, body: Vec<u8>, tell: mpsc::Sender<(usize, Said)>) {
        loop {
            let handed = hand(&self.client, &self.edge, &self.url, "operator-requests", body.clone()).await;
            let again = matches!(handed, Handed::Unanswered(_));
            if tell.send((place, Said::Handed(handed))).await.is_err() {
                return;
            }
            if !again {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let timeout = ANSWER_TIMEOUT + Duration::from_secs(WAIT_SECONDS);
        let bounds = Bounds { timeout, body_bytes: ANSWER_BYTES };
        let address = format!("{}/v1/operator-requests/{}?wait={WAIT_SECONDS}", self.url, self.digest);
        loop {
            let answer = get(&self.client, &self.edge, &self.url, &address, bounds).await;
            let outcome = answer.ok().and_then(|answer| serde_json::from_slice(&answer.body).ok());
            if let Some(outcome) = outcome.filter(|outcome: &RequestOutcome| outcome.digest == self.digest) {
                // The receiver is dropped once it has enough responses.
                let _ = tell.send((place, Said::Outcome(outcome))).await;
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn believed(outcome: &RequestOutcome, said_by: usize) -> Result<Committed, OperatorClientError> {
    match &outcome.outcome {
        Outcome::Committed { heads, .. } => {
            Ok(Committed { marks: heads.clone(), outcome: outcome.clone(), said_by })
        }
        Outcome::OrderedBefore { took_effect: true } => {
            Ok(Committed { marks: Vec::new(), outcome: outcome.clone(), said_by })
        }
        Outcome::Refused { why, .. } => Err(OperatorClientError::Refused(vec![why.clone()])),
        Outcome::OrderedBefore { took_effect: false } => {
            let why = "it was refused earlier, and these replicas no longer store the reason".to_owned();
            Err(OperatorClientError::Refused(vec![why]))
        }
    }
}

/// Returns a result if enough replicas agree on whether the request took effect. Their outcomes may otherwise
/// differ, because some replicas no longer have the request's block.
fn of_one_effect(told: &[RequestOutcome], enough: usize) -> Option<Result<Committed, OperatorClientError>> {
    let effects: Vec<bool> = told.iter().map(|told| told.outcome.took_effect()).collect();
    let (took_effect, said_by) = agreed(&effects, enough)?;
    let one = told.iter().find(|told| told.outcome.took_effect() == *took_effect)?;
    let outcome = Outcome::OrderedBefore { took_effect: *took_effect };
    Some(believed(&RequestOutcome { height: None, outcome, ..one.clone() }, said_by))
}
