//! Polls all replicas until the client's deadline, and reports those that fail.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{OperatorClient, OperatorClientError, SubmitResponse, endpoint::Endpoint};
use crate::round::{Agreement, Reply, Round, Tally};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::http::client::{HttpResponse, ResponseLimits};

/// The delay between two polls of one replica. It prevents a busy loop when the replica responds immediately.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether a successful response may differ from the next one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Changing,
    Immutable,
}

impl OperatorClient {
    /// Starts polling `path` on every replica with GET requests, until the result is dropped.
    pub(super) fn poll_path(
        &self,
        path: &str,
        resource: Resource,
        limits: ResponseLimits,
    ) -> Poll<HttpResponse> {
        let path: Arc<str> = path.into();
        self.poll_resource(resource, move |replica| {
            let path = Arc::clone(&path);
            async move { replica.get(&path, limits).await }
        })
    }

    /// Polls every replica with `read`, which may send several requests.
    pub(super) fn poll<A: Send + 'static, F: Future<Output = Result<A, SubmitResponse>> + Send>(
        &self,
        read: impl Fn(Endpoint) -> F + Clone + Send + 'static,
    ) -> Poll<A> {
        self.poll_resource(Resource::Changing, read)
    }

    /// Starts a task for each replica that calls `read` repeatedly, until the poll is dropped.
    fn poll_resource<A: Send + 'static, F: Future<Output = Result<A, SubmitResponse>> + Send>(
        &self,
        resource: Resource,
        read: impl Fn(Endpoint) -> F + Clone + Send + 'static,
    ) -> Poll<A> {
        let mut round = Round::start(self.replicas.iter().cloned(), |replica, replies| {
            let read = read.clone();
            async move {
                loop {
                    let answer = read(replica.clone()).await;
                    // A final answer is not expected to change. The replica is still polled, in case it does.
                    let is_final = match &answer {
                        Ok(_) => resource == Resource::Immutable,
                        Err(error) => !error.is_retried(),
                    };
                    replies.send(Reply { answer: Some(answer), is_final }).await;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        });
        round.end_by(self.deadline);
        Poll { round, client: self.clone(), failing: BTreeSet::new(), outlasts_refusals: false }
    }
}

/// The newest response of each replica to one query. Dropping it stops the polling.
pub(super) struct Poll<A> {
    pub(super) round: Round<Result<A, SubmitResponse>>,
    client: OperatorClient,
    failing: BTreeSet<usize>,
    outlasts_refusals: bool,
}

impl<A> Poll<A> {
    /// Makes [`Self::agree`] wait until the deadline even if replicas refuse, for callers that await a change.
    pub(super) const fn outlasting_refusals(mut self) -> Self {
        self.outlasts_refusals = true;
        self
    }

    /// Waits for the next response or error from any replica. Returns `false` at the deadline. Calls
    /// `progress` when a replica starts to fail.
    pub(super) async fn next(&mut self, mut progress: impl FnMut(&str, &SubmitResponse)) -> bool {
        match self.round.next().await {
            None => return false,
            Some((index, Ok(_))) => drop(self.failing.remove(&index)),
            Some((index, Err(failure))) => {
                let has_started_failing = self.failing.insert(index);
                if has_started_failing {
                    progress(&self.client.replicas[index].url, failure);
                }
            }
        }
        true
    }

    /// Waits until `part` extracts the same value from enough responses, and returns it with their number.
    /// `part` returns `None` to wait for that replica's next response.
    pub(super) async fn agree<V: PartialEq>(
        &mut self,
        agreement: Agreement,
        mut progress: impl FnMut(&str, &SubmitResponse),
        part: impl Fn(&A) -> Option<V>,
    ) -> Result<(V, usize), OperatorClientError> {
        while self.next(&mut progress).await {
            match self.round.tally(agreement, |_, response| part(response.as_ref().ok()?)) {
                Tally::Agreed(value, count) => return Ok((value, count)),
                // Too many replicas have refused. A caller that awaits a change keeps polling anyway.
                Tally::Impossible if !self.outlasts_refusals => break,
                Tally::Open | Tally::Impossible => {}
            }
        }
        Err(self.no_agreement(agreement.needed(self.round.listed())))
    }

    /// Waits until `part` extracts the same value from f + 1 responses, and returns that value.
    pub(super) async fn confirm<V: PartialEq>(
        &mut self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
        part: impl Fn(&A) -> Option<V>,
    ) -> Result<V, OperatorClientError> {
        let (value, _) = self.agree(Agreement::one_honest(root), progress, part).await?;
        Ok(value)
    }

    pub(super) fn responses(&self) -> impl Iterator<Item = &A> {
        self.round.answers().flatten()
    }

    /// Returns the number of replicas that have not responded yet or will be retried.
    pub(super) fn pending_count(&self) -> usize {
        let retried =
            |response: &&Result<A, SubmitResponse>| response.as_ref().is_err_and(SubmitResponse::is_retried);
        self.round.listed() - self.round.answers().filter(|response| !retried(response)).count()
    }

    /// Returns whether so many replicas have refused the query that `needed` responses cannot arrive.
    pub(super) fn is_hopeless(&self, needed: usize) -> bool {
        self.responses().count() + self.pending_count() < needed
    }

    pub(super) fn no_agreement(&self, needed: usize) -> OperatorClientError {
        OperatorClientError::NoAgreement { needed, troubles: self.errors() }
    }

    /// Returns the replicas' distinct errors. Silence counts as an error only after the deadline.
    pub(super) fn errors(&self) -> Vec<String> {
        let is_late = Instant::now() >= self.client.deadline;
        let error = |index: usize, replica: &Endpoint| match self.round.answer(index) {
            Some(response) => response.as_ref().err()?.error().map(str::to_owned),
            None => is_late.then(|| format!("{} did not respond in time", replica.url)),
        };
        distinct(self.client.replicas.iter().enumerate().filter_map(|(index, replica)| error(index, replica)))
    }
}

pub(super) fn error_messages<'a>(responses: impl IntoIterator<Item = &'a SubmitResponse>) -> Vec<String> {
    distinct(responses.into_iter().filter_map(SubmitResponse::error).map(str::to_owned))
}

/// Sorts and removes duplicates, because replicas that reject a request usually return the same message.
fn distinct(messages: impl Iterator<Item = String>) -> Vec<String> {
    BTreeSet::from_iter(messages).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::{Agreement, Arc, Duration, OperatorClient, OperatorClientError, Poll, SubmitResponse};
    use quorate_runtime::http::client::HttpClient;

    /// A timeout that is long enough for a heavily loaded machine.
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Polls a mock replica that refuses the first `refusals` queries and then returns 7. Opens no connection.
    fn poll_refusing_replica(refusals: usize, timeout: Duration) -> Poll<u8> {
        let client = OperatorClient::new(HttpClient::new(), &["http://replica.invalid".to_owned()], timeout);
        let queries = Arc::new(AtomicUsize::new(0));
        client.poll(move |_| {
            let is_refused = queries.fetch_add(1, Ordering::Relaxed) < refusals;
            let refusal = SubmitResponse::Refused("unknown key".to_owned());
            std::future::ready(if is_refused { Err(refusal) } else { Ok(7) })
        })
    }

    async fn agreed_value(mut poll: Poll<u8>) -> Result<u8, OperatorClientError> {
        Ok(poll.agree(Agreement::Majority, |_, _| {}, |value| Some(*value)).await?.0)
    }

    #[tokio::test]
    async fn a_refusal_ends_a_poll_by_default() {
        let poll = poll_refusing_replica(1, TIMEOUT);
        let error = agreed_value(poll).await.expect_err("the first query is refused");
        assert!(error.to_string().contains("unknown key"), "{error}");
    }

    #[tokio::test]
    async fn a_poll_that_outlasts_refusals_accepts_a_later_response() {
        let poll = poll_refusing_replica(1, TIMEOUT).outlasting_refusals();
        assert_eq!(agreed_value(poll).await.expect("the second query succeeds"), 7);
    }

    #[tokio::test]
    async fn a_poll_that_outlasts_refusals_ends_at_the_deadline() {
        let poll = poll_refusing_replica(usize::MAX, Duration::from_millis(300)).outlasting_refusals();
        let client = poll.client.clone();
        let result = tokio::time::timeout(TIMEOUT, agreed_value(poll)).await.expect("the poll ends");
        assert!(matches!(result, Err(OperatorClientError::NoAgreement { needed: 1, .. })), "{result:?}");
        assert_eq!(client.time_left(), Duration::ZERO, "the poll lasts until the deadline");
    }
}
