//! Clients for the replica API. [`ReplicaClient`] reads from one replica. [`OperatorClient`] reads the
//! current state from all replicas, submits a signed request to them, and waits for its outcome and for the
//! certified heads that reflect it.
//!
//! [`OperatorClient`] does not trust any single replica:
//!
//! - It accepts the current state or an outcome once f+1 replicas return the same value (or all given
//!   replicas, if there are fewer).
//! - It accepts a head only if the head verifies against the root.
//! - It accepts a root that was not pinned once more than half of the given replicas serve it.
//!
//! Each replica is polled independently, so an unresponsive, slow or malicious replica cannot delay a result
//! that the others agree on. The responses needed for a signed request do not grow with the fleet, unless the
//! replica runs an earlier release. Invariant: every wait ends at the deadline.

mod conduct;
mod delivery;
mod epochs;
pub(crate) mod pagination;
mod suspension;

pub use epochs::ClusterTopology;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::http::StatusCode;
use serde::Deserialize;
use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use self::pagination::{PageReader, StatusPart};
use crate::ReplicaClient;
use quorate_api::{
    HeadMark, Heads, Plans, RequestOutcome, ServedPolicies,
    status::{AwaitedApprovals, StatusSnapshot, StopStatus, TargetStatus},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::Plan,
    root::{Roots, VerifiedRoot},
};
use quorate_knowledge::operator_request::TargetSelection;
use quorate_runtime::{
    circuit_breaker::CircuitBreakerLimits,
    dependencies::SharedCircuitBreaker,
    http::client::{HttpClient, HttpResponse, ResponseLimits, record_attempt_outcome},
};
use quorate_types::{
    CycleNumber, Digest, Envelope, HeadNumber, KeyId, Millis, Shard, TargetId, UnixMillis, from_strict_json,
};

/// The timeout for one response from a replica, in addition to any long-poll wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica holds a long-poll request before it responds without a result, in seconds.
const LONG_POLL_SECONDS: u64 = 2;
/// The delay between two polls of one replica. It prevents a busy loop when the replica responds immediately.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The retry limits for a replica that did not respond or could not accept a request. The backoff is short
/// because an operator is waiting.
const RETRY_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 4,
    first: Millis::new(200),
    longest: Millis::from_secs(2),
    longest_asked: Millis::from_secs(2),
};
/// The size limit for one response. Pages, heads, roots and outcomes are all smaller.
pub(crate) const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// A client that sends an operator's queries and requests to several replicas and compares their responses.
#[derive(Clone, Debug)]
pub struct OperatorClient {
    client: HttpClient,
    replicas: Arc<[String]>,
    /// One circuit breaker per replica.
    breakers: Arc<[SharedCircuitBreaker]>,
    deadline: Instant,
}

/// A replica's response to a submitted request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitResponse {
    /// The replica queued the request, or already has it.
    Taken,
    /// The replica rejected the request with this message.
    Refused(String),
    /// The replica did not respond or is temporarily unable to accept the request. The client retries.
    Unanswered(String),
}

/// A failed query or request of an [`OperatorClient`].
#[derive(Debug, thiserror::Error)]
pub enum OperatorClientError {
    /// No root is served by more than half of the replicas.
    #[error("{0}; pin the root with --root")]
    Root(String),
    /// Too few replicas returned the same state.
    #[error("fewer than {needed} replicas agree on the current state: {}", troubles.join("; "))]
    NoAgreement {
        /// The number of replicas that must agree.
        needed: usize,
        /// The errors of the replicas that returned no result.
        troubles: Vec<String>,
    },
    /// No replica serves the plan that awaits approval with a valid certificate.
    #[error("no replica serves plan {0} with a certificate that verifies against the root")]
    NoPlan(Digest),
    /// The target does not exist in the cluster.
    #[error("the cluster has no target {0}")]
    UnknownTarget(TargetId),
    /// No replica accepted the request.
    #[error("no replica accepted the request: {}", .0.join("; "))]
    Unanswered(Vec<String>),
    /// The request was rejected, either by the state machine or by so many replicas that too few remain to
    /// confirm it.
    #[error("the request is refused: {}", .0.join("; "))]
    Refused(Vec<String>),
    /// Some replicas accepted the request, but it was not committed before the deadline.
    #[error(
        "{taken} of {given} replicas accepted the request, but it was not committed in time; it may \
         still be committed later{}",
        format_other_errors(said)
    )]
    NotCommitted {
        /// The number of replicas that accepted the request.
        taken: usize,
        /// The number of replicas that the client queries.
        given: usize,
        /// The errors of the other replicas, without duplicates.
        said: Vec<String>,
    },
    /// The request was committed, but no certified head reflected it before the deadline.
    #[error(
        "the request is committed, but the client timed out waiting for a certified head that reflects \
             it; check the result with `quorate status`"
    )]
    NoHead,
}

impl OperatorClientError {
    /// Returns whether the request was rejected because its replay-protection counter was too low. The same
    /// operator key had already signed a request with an equal or higher counter.
    #[must_use]
    pub fn is_stale_counter_error(&self) -> bool {
        matches!(self, Self::Refused(reasons) if reasons.iter().any(|reason| is_stale_counter_error(reason)))
    }
}

impl SubmitResponse {
    /// Returns whether the replica rejected the request because its replay-protection counter was too low.
    /// The same operator key had already signed a request with an equal or higher counter. See
    /// [`OperatorClientError::is_stale_counter_error`].
    #[must_use]
    pub fn is_stale_counter_error(&self) -> bool {
        matches!(self, Self::Refused(reason) if is_stale_counter_error(reason))
    }
}

/// Returns whether `reason` indicates that a request's counter was too low. Error responses have no error
/// code, so this matches the start of the message, which is the same in every release.
fn is_stale_counter_error(reason: &str) -> bool {
    reason.starts_with("its counter ") && reason.contains(" is not above ")
}

fn format_other_errors(response: &[String]) -> String {
    if response.is_empty() {
        String::new()
    } else {
        format!("; other replicas responded: {}", response.join("; "))
    }
}

/// A root that was fetched from the replicas instead of being pinned by the operator.
#[derive(Clone, Debug)]
pub struct ServedRoot {
    /// The verified root.
    pub root: VerifiedRoot,
    /// The number of replicas that serve this root. It is more than half of the replicas that the client
    /// queries.
    pub served_by: usize,
}

/// The operator stops that are currently in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveStops {
    /// The active stops of each requested target.
    pub stops: BTreeMap<TargetId, Vec<StopStatus>>,
    /// The number of replicas that had returned this result when the client accepted it.
    pub said_by: usize,
}

/// A logged plan that agents may not apply until operators have approved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitingPlan {
    /// The target of the plan.
    pub target: TargetId,
    /// The control cycle that produced the plan.
    pub seq: CycleNumber,
    /// SHA-256 of the plan's body.
    pub plan: Digest,
    /// The approvals that the plan needs.
    pub awaits: AwaitedApprovals,
}

/// A request that took effect.
#[derive(Clone, Debug)]
pub struct CommittedRequest {
    /// The outcome that the replicas reported.
    pub outcome: RequestOutcome,
    /// For each affected shard, a reference to the first head that includes the request's effect.
    pub marks: Vec<HeadMark>,
    /// The number of replicas that had reported this outcome when the client accepted it.
    pub said_by: usize,
}

impl OperatorClient {
    /// Creates a client for these replicas. All of its calls share one deadline, `patience` from now.
    #[must_use]
    pub fn new(client: HttpClient, replicas: &[String], patience: Duration) -> Self {
        // Deduplicate, so that a replica that is listed twice counts only once.
        let replicas: BTreeSet<String> =
            replicas.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
        let breakers =
            replicas.iter().map(|url| SharedCircuitBreaker::new(url.clone(), RETRY_LIMITS)).collect();
        Self {
            client: client.direct(),
            replicas: replicas.into_iter().collect(),
            breakers,
            deadline: Instant::now() + patience,
        }
    }

    /// Returns the number of replicas that this client queries.
    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    /// Returns a separate client for each replica.
    pub fn replica_clients(&self) -> impl Iterator<Item = ReplicaClient> {
        self.replicas.iter().map(|url| ReplicaClient::new(self.client.clone(), url))
    }

    /// Moves the deadline to `patience` from now, for example after waiting for a person.
    pub fn restart_deadline(&mut self, patience: Duration) {
        self.deadline = Instant::now() + patience;
    }

    /// Returns the time until this client gives up.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns the number of replicas that must agree: f+1, so that at least one is honest, or all replicas
    /// that the client queries if there are fewer.
    fn agreement_threshold(&self, root: &VerifiedRoot) -> usize {
        root.committee().size().weak_quorum().min(self.replica_count())
    }

    /// Fetches the root of epoch 1, as served by more than half of the given replicas. Calls `progress` for
    /// replicas that fail to respond.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Root`] as soon as no root can reach a majority.
    pub async fn fetch_first_root(
        &self,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ServedRoot, OperatorClientError> {
        let majority = self.replica_count() / 2 + 1;
        let mut answers = self.poll("/v1/roots/1", 0);
        while answers.next(&mut progress).await {
            let roots = answers.filter_map_responses(|answer| VerifiedRoot::verify_first(&answer.body).ok());
            if let Some((root, served_by)) = find_agreed_value(&roots, majority) {
                return Ok(ServedRoot { root: root.clone(), served_by });
            }
            let most = roots.iter().map(|one| count_equal(one, &roots)).max().unwrap_or(0);
            if most + answers.pending_count(roots.len()) < majority {
                break;
            }
        }
        let failures = answers.errors().join("; ");
        let why = format!(
            "no root is served by more than half of the {} replicas given: check their addresses \
             (--replica, or the profile), and omit the replicas that no longer exist",
            self.replica_count()
        );
        Err(OperatorClientError::Root(if failures.is_empty() { why } else { format!("{why} ({failures})") }))
    }

    /// Fetches the active stops of these targets. Calls `progress` for replicas that fail to respond.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] or [`OperatorClientError::UnknownTarget`].
    pub async fn fetch_active_stops(
        &self,
        targets: &TargetSelection,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ActiveStops, OperatorClientError> {
        let part = match targets {
            TargetSelection::All(_) => StatusPart::Targets,
            TargetSelection::These(names) => StatusPart::Named(Arc::new(names.clone())),
        };
        let stops = |status: &StatusSnapshot| collect_active_stops(status, targets);
        let (stops, confirmed_by) =
            self.await_agreement(self.poll_status(part), root, progress, stops).await?;
        if let TargetSelection::These(names) = targets
            && let Some(unknown) = names.iter().find(|name| !stops.contains_key(*name))
        {
            return Err(OperatorClientError::UnknownTarget(unknown.clone()));
        }
        Ok(ActiveStops { stops, said_by: confirmed_by })
    }

    /// Fetches the agent keys that are bound to each target.
    pub async fn fetch_agent_keys(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<BTreeMap<TargetId, Vec<KeyId>>, OperatorClientError> {
        let agents = |status: &StatusSnapshot| {
            status.targets.iter().map(|line| (line.target.clone(), line.agents.clone())).collect()
        };
        Ok(self.await_agreement(self.poll_status(StatusPart::Targets), root, progress, agents).await?.0)
    }

    /// Fetches the plans that await approval. Calls `progress` for replicas that fail to respond.
    pub async fn fetch_pending_plans(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<Vec<AwaitingPlan>, OperatorClientError> {
        let awaiting = |status: &StatusSnapshot| {
            let awaiting =
                status.targets.iter().filter_map(|TargetStatus { target, seq, plan, awaits, .. }| {
                    awaits.clone().map(|awaits| AwaitingPlan {
                        target: target.clone(),
                        seq: *seq,
                        plan: *plan,
                        awaits,
                    })
                });
            // Replicas of earlier releases list targets in another order.
            let mut awaiting: Vec<AwaitingPlan> = awaiting.collect();
            awaiting.sort_by(|one, other| one.target.cmp(&other.target));
            awaiting
        };
        Ok(self.await_agreement(self.poll_status(StatusPart::Targets), root, progress, awaiting).await?.0)
    }

    /// Fetches a plan that awaits approval. One replica's response is enough, because the plan's certificate
    /// is verified.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoPlan`] if no replica serves the plan before the deadline.
    pub async fn fetch_pending_plan(
        &self,
        awaiting: &AwaitingPlan,
        roots: &Roots,
    ) -> Result<Certified<Plan>, OperatorClientError> {
        let AwaitingPlan { target, seq, plan, .. } = awaiting;
        let before = seq.number().saturating_sub(1);
        let mut answers = self.poll(&format!("/v1/plans?target={target}&after={before}"), 0);
        while answers.next(|_, _| {}).await {
            let served = answers.filter_map_responses(|answer| Some(parse_certified_plans(answer, roots)));
            if let Some(found) = served.into_iter().flatten().find(|served| served.digest() == *plan) {
                return Ok(found);
            }
        }
        Err(OperatorClientError::NoPlan(*plan))
    }

    /// Fetches the newest request counter of an operator's key, and the agreed time.
    ///
    /// Each result is the largest value that f + 1 replicas have reached. A malicious replica therefore
    /// cannot raise it, and a lagging replica cannot lower it.
    pub async fn fetch_counter_and_time(
        &self,
        key: KeyId,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<(u64, UnixMillis), OperatorClientError> {
        let size = root.committee().size();
        let (needed, enough) = (size.quorum().min(self.replica_count()), self.agreement_threshold(root));
        let mut answers = self.poll_status(StatusPart::Summary);
        while answers.next(&mut progress).await {
            let response: Vec<&StatusSnapshot> = answers.filter_map_responses(Some);
            if response.len() >= needed
                || (response.len() >= enough && answers.pending_count(response.len()) == 0)
            {
                let mut counters: Vec<u64> = response
                    .iter()
                    .map(|response| response.counters.get(&key).copied().unwrap_or_default())
                    .collect();
                let mut times: Vec<UnixMillis> =
                    response.iter().map(|response| response.agreed_time_ms).collect();
                counters.sort_unstable_by(|one, other| other.cmp(one));
                times.sort_unstable_by(|one, other| other.cmp(one));
                return Ok((counters[enough - 1], times[enough - 1]));
            }
            if response.len() + answers.pending_count(response.len()) < enough {
                break;
            }
        }
        Err(OperatorClientError::NoAgreement { needed: enough, troubles: answers.errors() })
    }

    /// Waits until enough replicas return responses from which the function `part` extracts the same value.
    /// Returns that value and the number of replicas that agree.
    async fn await_agreement<A, T: Clone + PartialEq>(
        &self,
        mut answers: ReplicaResponses<A>,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
        part: impl Fn(&A) -> T,
    ) -> Result<(T, usize), OperatorClientError> {
        let needed = self.agreement_threshold(root);
        while answers.next(&mut progress).await {
            let response = answers.filter_map_responses(|answer| Some(part(answer)));
            if let Some((part, confirmed_by)) = find_agreed_value(&response, needed) {
                return Ok((part.clone(), confirmed_by));
            }
            if response.len() + answers.pending_count(response.len()) < needed {
                break;
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.errors() })
    }

    /// Waits until enough replicas return the same policies and pending signatures, and `is_awaited` accepts
    /// them. Calls `progress` for replicas that fail to respond.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] if that does not happen before the deadline.
    pub async fn await_policies(
        &self,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&ServedPolicies) -> bool,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ServedPolicies, OperatorClientError> {
        let needed = self.agreement_threshold(root);
        let mut answers = self.poll_replicas_with(PageReader::fetch_policies);
        while answers.next(&mut progress).await {
            let response = answers.filter_map_responses(|served| is_awaited(served).then_some(served));
            if let Some((served, _)) = find_agreed_value(&response, needed) {
                return Ok(ServedPolicies::clone(served));
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.errors() })
    }

    /// Waits, for each shard and head number in `marks`, for a certified head of that shard with at least
    /// that number. If `marks` is empty, fetches any certified head of every shard.
    pub async fn await_heads(
        &self,
        marks: &[HeadMark],
        root: &VerifiedRoot,
    ) -> Result<Vec<Certified<Head>>, OperatorClientError> {
        let mut heads = Vec::new();
        for mark in marks {
            heads.extend(self.await_head(*mark, root, false).await?);
        }
        if marks.is_empty() {
            for shard in 0..=u16::MAX {
                let mark = HeadMark { shard: Shard::new(shard), number: HeadNumber::ZERO };
                let Some(head) = self.await_head(mark, root, shard > 0).await? else { break };
                heads.push(head);
            }
        }
        Ok(heads)
    }

    /// Waits for a certified head with the shard in `mark` and at least the head number in `mark`. If
    /// `may_not_exist` is set, returns `None` once enough replicas report that the shard has no head.
    async fn await_head(
        &self,
        mark: HeadMark,
        root: &VerifiedRoot,
        may_not_exist: bool,
    ) -> Result<Option<Certified<Head>>, OperatorClientError> {
        let mut answers = self.poll(&format!("/v1/heads?shard={}", mark.shard), 0);
        let is_awaited = |head: &Certified<Head>| {
            head.document().shard == mark.shard && head.document().number >= mark.number
        };
        while answers.next(|_, _| {}).await {
            let served = answers.filter_map_responses(|answer| {
                Some(parse_certified_heads(answer, root).into_iter().find(is_awaited))
            });
            let answered = served.len();
            let head = served.into_iter().flatten().next();
            if head.is_some() || may_not_exist && answered >= self.agreement_threshold(root) {
                return Ok(head);
            }
        }
        Err(OperatorClientError::NoHead)
    }

    /// Polls `path` on every replica, each in an independent task.
    fn poll(&self, path: &str, wait_seconds: u64) -> ReplicaResponses {
        let bounds = ResponseLimits {
            timeout: RESPONSE_TIMEOUT + Duration::from_secs(wait_seconds),
            body_bytes: MAX_RESPONSE_BYTES,
        };
        let path: Arc<str> = path.into();
        self.poll_replicas_with(move |reader| {
            let path = Arc::clone(&path);
            async move { reader.get(&path, bounds).await }
        })
    }

    /// Polls every replica like [`Self::poll`], for a result that may need several requests.
    fn poll_replicas_with<T: Send + 'static, F: Future<Output = Result<T, SubmitResponse>> + Send>(
        &self,
        read: impl Fn(PageReader) -> F + Clone + Send + 'static,
    ) -> ReplicaResponses<T> {
        let (tell, receiver) = mpsc::channel(self.replica_count().max(1));
        let mut tasks = JoinSet::new();
        for (index, url) in self.replicas.iter().enumerate() {
            let (client, breaker, url) = (self.client.clone(), self.breakers[index].clone(), url.clone());
            let (read, tell) = (read.clone(), tell.clone());
            tasks.spawn(async move {
                loop {
                    let answer = read(PageReader::new(client.clone(), breaker.clone(), url.clone()));
                    if tell.send((index, answer.await)).await.is_err() {
                        break;
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            });
        }
        let (replicas, deadline) = (Arc::clone(&self.replicas), self.deadline);
        ReplicaResponses { _tasks: tasks, receiver, latest: BTreeMap::new(), replicas, deadline }
    }
}

/// The latest response of each replica to one query. Dropping it stops the polling.
struct ReplicaResponses<A = HttpResponse> {
    _tasks: JoinSet<()>,
    receiver: mpsc::Receiver<(usize, Result<A, SubmitResponse>)>,
    latest: BTreeMap<usize, Result<A, SubmitResponse>>,
    replicas: Arc<[String]>,
    deadline: Instant,
}

impl<A> ReplicaResponses<A> {
    /// Waits for the next response or error from any replica. Returns `false` at the deadline. Calls
    /// `progress` when a replica starts to fail.
    async fn next(&mut self, mut progress: impl FnMut(&str, &SubmitResponse)) -> bool {
        let received = tokio::time::timeout_at(self.deadline, self.receiver.recv()).await;
        let Ok(Some((index, answer))) = received else { return false };
        if let (Err(failure), None | Some(Ok(_))) = (&answer, self.latest.get(&index)) {
            progress(&self.replicas[index], failure);
        }
        self.latest.insert(index, answer);
        true
    }

    /// Applies `read` to each replica's latest successful response, and returns the results that are `Some`.
    fn filter_map_responses<'a, T>(&'a self, read: impl Fn(&'a A) -> Option<T>) -> Vec<T> {
        self.latest.values().filter_map(|response| read(response.as_ref().ok()?)).collect()
    }

    /// Returns the number of replicas that have not responded yet or will be retried. `read` is the number of
    /// usable responses so far, and is used only in a debug assertion.
    fn pending_count(&self, read: usize) -> usize {
        let answered = self
            .latest
            .values()
            .filter(|response| !matches!(response, Err(SubmitResponse::Unanswered(_))))
            .count();
        debug_assert!(read <= answered, "the usable responses are a subset of all responses");
        self.replicas.len() - answered
    }

    fn errors(&self) -> Vec<String> {
        let failures = self.latest.values().filter_map(|response| match response {
            Err(SubmitResponse::Refused(why) | SubmitResponse::Unanswered(why)) => Some(why.clone()),
            Err(SubmitResponse::Taken) | Ok(_) => None,
        });
        let silent = self.replicas.iter().enumerate().filter(|(index, _)| !self.latest.contains_key(index));
        let silent = silent
            .filter(|_| Instant::now() >= self.deadline)
            .map(|(_, url)| format!("{url} did not respond in time"));
        deduplicate_messages(failures.chain(silent).collect())
    }
}

/// Returns a value that occurs at least `enough` times, and its count.
fn find_agreed_value<T: PartialEq>(response: &[T], enough: usize) -> Option<(&T, usize)> {
    response.iter().map(|one| (one, count_equal(one, response))).find(|(_, times)| *times >= enough)
}

fn count_equal<T: PartialEq>(one: &T, response: &[T]) -> usize {
    response.iter().filter(|other| *other == one).count()
}

fn error_messages(
    handed: &BTreeMap<usize, SubmitResponse>,
    wanted: impl Fn(&SubmitResponse) -> bool,
) -> Vec<String> {
    let words = handed.values().filter(|response| wanted(response)).filter_map(|response| match response {
        SubmitResponse::Taken => None,
        SubmitResponse::Refused(why) | SubmitResponse::Unanswered(why) => Some(why.clone()),
    });
    deduplicate_messages(words.collect())
}

/// Returns the active operator stops of each selected target.
fn collect_active_stops(
    status: &StatusSnapshot,
    targets: &TargetSelection,
) -> BTreeMap<TargetId, Vec<StopStatus>> {
    let wanted = |target: &TargetId| match targets {
        TargetSelection::All(_) => true,
        TargetSelection::These(names) => names.contains(target),
    };
    let lines = status.targets.iter().filter(|line| wanted(&line.target));
    lines.map(|line| (line.target.clone(), line.stopped_by.clone())).collect()
}

async fn get(
    client: &HttpClient,
    breaker: &SharedCircuitBreaker,
    url: &str,
    address: &str,
    bounds: ResponseLimits,
) -> Result<HttpResponse, SubmitResponse> {
    let answer = get_any_status(client, breaker, address, bounds).await?;
    if answer.status.is_success() { Ok(answer) } else { Err(classify_error(url, &answer)) }
}

async fn get_any_status(
    client: &HttpClient,
    breaker: &SharedCircuitBreaker,
    address: &str,
    bounds: ResponseLimits,
) -> Result<HttpResponse, SubmitResponse> {
    let attempt = breaker.wait_and_start().await;
    let answer = client.get(address, bounds).await;
    record_attempt_outcome(attempt, &answer);
    answer.map_err(|error| SubmitResponse::Unanswered(error.to_string()))
}

/// Classifies an error response. A 4xx status is permanent, except for 408 and 429. Everything else is
/// retried.
fn classify_error(url: &str, answer: &HttpResponse) -> SubmitResponse {
    let words = error_message(answer);
    let passes = matches!(answer.status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
    if answer.status.is_client_error() && !passes {
        SubmitResponse::Refused(words)
    } else {
        SubmitResponse::Unanswered(format!("{url}: {words}"))
    }
}

async fn submit(
    client: &HttpClient,
    breaker: &SharedCircuitBreaker,
    url: &str,
    what: &str,
    body: Vec<u8>,
) -> SubmitResponse {
    post(client, breaker, url, what, body).await.map_or_else(|response| response, |_| SubmitResponse::Taken)
}

/// Posts `body` to `/v1/{what}`, and returns the response if the replica accepted it.
async fn post(
    client: &HttpClient,
    breaker: &SharedCircuitBreaker,
    url: &str,
    what: &str,
    body: Vec<u8>,
) -> Result<HttpResponse, SubmitResponse> {
    let bounds = ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_RESPONSE_BYTES };
    let address = format!("{url}/v1/{what}");
    let attempt = breaker.wait_and_start().await;
    let answer = client.post(&address, "application/json", body, bounds).await;
    record_attempt_outcome(attempt, &answer);
    match answer {
        Ok(answer) if answer.status.is_success() => Ok(answer),
        Ok(answer) => Err(classify_error(url, &answer)),
        Err(error) => Err(SubmitResponse::Unanswered(error.to_string())),
    }
}

/// Returns the error message in a response's body, or else its HTTP status.
pub(crate) fn error_message(answer: &HttpResponse) -> String {
    #[derive(Deserialize)]
    struct ErrorResponseBody {
        error: String,
    }
    let reported = serde_json::from_slice::<ErrorResponseBody>(&answer.body);
    reported.map_or_else(|_| answer.status.to_string(), |reported| reported.error)
}

fn parse_certified_heads(answer: &HttpResponse, root: &VerifiedRoot) -> Vec<Certified<Head>> {
    let Ok(Heads { heads }) = from_strict_json(&answer.body) else { return Vec::new() };
    let verified = heads.into_iter().map(|head| Certified::verify_envelope(head, root.committee()));
    verified.filter_map(Result::ok).collect()
}

fn parse_certified_plans(answer: &HttpResponse, roots: &Roots) -> Vec<Certified<Plan>> {
    let Ok(Plans { plans }) = from_strict_json(&answer.body) else { return Vec::new() };
    let verified = |plan: Envelope| Certified::verify_with_any_committee(&plan.to_json(), roots.committees());
    plans.into_iter().map(verified).filter_map(Result::ok).collect()
}

/// Removes duplicates, because replicas that reject a request usually return the same message.
fn deduplicate_messages(mut words: Vec<String>) -> Vec<String> {
    words.sort_unstable();
    words.dedup();
    words
}

#[cfg(test)]
mod tests;
