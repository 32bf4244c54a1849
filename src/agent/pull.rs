//! The agent's client for the replicas. It fetches heads and plans, and sends receipts. Each request goes to
//! all replicas concurrently, and at most one response per replica counts in a round.
//!
//! A circuit breaker backs off from a replica that is down or overloaded; see
//! [circuit breaker](quorate_runtime::circuit_breaker).
//!
//! Invariant: no result is returned until f + 1 distinct replicas have sent valid responses, so at least one
//! of them is honest. A replica that lies, stalls or is down has no other effect.

mod background;
mod premise;
pub(crate) mod receipts;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode},
};
use serde::Serialize;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};

use crate::fault::{ResponseFault, ResponseFaultKind};
use quorate_api::{Heads, Plans};
use quorate_client::{
    Agreement, Round,
    roots::{agree_on_successor, pin_replicas, successor_path},
};
use quorate_documents::{root::VerifiedRoot, roster::Roster, rules::Rules};
use quorate_execute::feed::{AGENT_HEADER, HEADS_HEADER, RULES_HEADER, TARGET_HEADER};
use quorate_runtime::{
    causes::error_chain,
    circuit_breaker::CircuitBreakerLimits,
    dependencies::SharedCircuitBreaker,
    http::client::{
        HttpClient, HttpResponse, ResponseLimits, record_attempt_outcome, without_possible_login,
    },
};
use quorate_types::{
    CommitteeSize, CycleNumber, Digest, Envelope, HeadNumber, KeyId, MAX_ENVELOPE_BYTES, Millis, Shard,
    TargetId, from_strict_json,
};

/// The maximum number of concurrent plan fetches, and of concurrent receipt submissions. At 50 ms each, this
/// allows 160 per second.
const MAX_CONCURRENT_DOCUMENTS: u32 = 8;
/// The size limit for a response with plans. Replicas send at most
/// [`MAX_PLANS_PER_RESPONSE`](quorate_execute::feed::MAX_PLANS_PER_RESPONSE) plans per response.
const MAX_PLANS_RESPONSE_BYTES: usize = quorate_execute::feed::MAX_PLANS_PER_RESPONSE * MAX_ENVELOPE_BYTES;
/// The size limit for a replica's response to a receipt, which is a single line.
const MAX_RECEIPT_RESPONSE_BYTES: usize = 4 * 1024;

/// Returns the circuit breaker limits for each of `replicas` replicas. A replica's recovery is noticed within
/// 5 s. All unreachable replicas together get at most one retry per second, so the backoff is longer in
/// larger committees. When one replica recovers, the others are retried immediately.
fn breaker_limits(replicas: usize) -> CircuitBreakerLimits {
    let longest = Millis::from_secs(5).max(Millis::new(1_250 * replicas as u64));
    // Allow concurrent requests for heads, a plan and receipts.
    CircuitBreakerLimits { at_once: 4, first: Millis::new(500), longest, longest_asked: Millis::from_secs(5) }
}

/// A client that sends an agent's requests to all replicas.
#[derive(Debug)]
pub struct AgentReplicaClient {
    client: HttpClient,
    /// The current replicas. They change only if they come from the root.
    endpoints: watch::Sender<Arc<Endpoints>>,
    is_from_root: bool,
    /// Whether plans and receipts have their own circuit breakers, and their requests run to completion after
    /// enough replicas have responded. Cancelling a request closes its connection.
    has_separate_breakers: bool,
    plan_permits: Semaphore,
    receipt_permits: Semaphore,
    needed: AtomicUsize,
}

/// The replicas, once for each kind of request.
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    heads: Vec<ReplicaEndpoint>,
    plans: Vec<ReplicaEndpoint>,
    receipts: Vec<ReplicaEndpoint>,
    /// For rosters and state reports. They have their own circuit breakers, so that their failures do not
    /// delay heads, plans or receipts.
    background: Vec<ReplicaEndpoint>,
}

impl Endpoints {
    /// Creates the replicas' endpoints for each kind of request, each with a circuit breaker, whose `at_once`
    /// limits its concurrent requests. Without `has_separate_breakers`, plans and receipts share the breakers
    /// of heads. Background requests, such as for rosters, always have their own.
    fn new(addresses: &[Arc<str>], has_separate_breakers: bool) -> Self {
        let limits = breaker_limits(addresses.len());
        let create = |at_once| {
            let endpoint = |address: &Arc<str>| ReplicaEndpoint {
                breaker: SharedCircuitBreaker::new(&**address, CircuitBreakerLimits { at_once, ..limits }),
                address: Arc::clone(address),
            };
            Vec::from_iter(addresses.iter().map(endpoint))
        };
        let heads = create(limits.at_once);
        // A request for a document is done once the fastest replicas have responded. Slower ones are then
        // still busy with it, so each replica is allowed twice the number of concurrent documents.
        let for_documents = || {
            if has_separate_breakers { create(2 * MAX_CONCURRENT_DOCUMENTS) } else { heads.clone() }
        };
        let plans = for_documents();
        let receipts = for_documents();
        Self { heads, plans, receipts, background: create(4 * MAX_CONCURRENT_DOCUMENTS) }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn watch_for_test(breakers: [SharedCircuitBreaker; 3]) -> watch::Receiver<Arc<Self>> {
        let heads = breakers.map(|breaker| ReplicaEndpoint { address: "".into(), breaker }).into();
        watch::channel(Arc::new(Self { heads, ..Self::default() })).1
    }

    pub(crate) fn breakers(&self) -> impl Iterator<Item = &SharedCircuitBreaker> {
        self.heads.iter().map(|peer| &peer.breaker)
    }
}

/// A replica's address and circuit breaker.
#[derive(Clone, Debug)]
struct ReplicaEndpoint {
    address: Arc<str>,
    breaker: SharedCircuitBreaker,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicasError {
    /// An address is listed twice, so one replica would count as two.
    #[error("replica {0} is listed twice")]
    Twice(String),
    #[error("{0:?} is not a valid replica address; use a URL such as https://10.0.0.1:8100")]
    Address(String),
    /// There are too few addresses for the committee.
    #[error("only {got} replicas are configured, but this root requires responses from at least {needed}")]
    TooFew {
        got: usize,
        /// The number of addresses required, f + 1.
        needed: usize,
    },
}

#[derive(Debug)]
pub(crate) struct RequestRoundResult<T> {
    /// The documents that passed validation.
    pub(crate) accepted: Vec<T>,
    /// The number of distinct replicas that sent a valid response.
    pub(crate) answered: usize,
    /// The replicas that responded to a request for heads with status 401. One may respond twice in a round.
    unauthorized: BTreeSet<Arc<str>>,
    /// The faulty responses, each with the replica's address.
    pub(crate) faults: Vec<(Arc<str>, ResponseFault)>,
}

/// The result of fetching a shard's roster, which lists its targets with their owners and agent keys.
#[derive(Debug)]
pub(crate) enum FetchedRoster {
    /// The list of a shard's targets with their owners and agent keys. It either matches the digest in the
    /// shard's head, or f + 1 replicas served the same list.
    Confirmed(Roster),
    /// At least f + 1 replicas run a release that does not serve rosters (the owners and agent keys of
    /// targets).
    Unsupported,
    /// Too few replicas served the same response.
    Unconfirmed,
}

#[derive(Debug)]
pub(crate) enum HeadValidation<T> {
    /// The head is valid and new.
    Admitted(T),
    /// The head was new when it was requested, but the agent has since received it from other replicas.
    NoNews,
    /// The head is no newer than the one that the agent already had when it sent the request. The replica
    /// still counts as having responded.
    Old(ResponseFault),
    /// The head is invalid. The replica does not count as having responded.
    Refused(ResponseFault),
}

#[derive(Debug)]
pub(crate) struct HeadPollRequest {
    pub(crate) shards: RequestedShards,
    /// The number of the latest head that the agent has for each shard. The request asks for heads with
    /// higher numbers.
    pub(crate) after: BTreeMap<Shard, HeadNumber>,
    /// The maximum time that a replica may wait for a new head.
    pub(crate) wait_seconds: u64,
}

/// The shards whose heads are requested, and the identity of the requesting agent. Replicas use the identity
/// to detect that an agent has stopped polling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestedShards {
    Of { target: TargetId, shard: Shard },
    First { agent: KeyId, count: u16 },
}

impl RequestedShards {
    pub(crate) fn contains(&self, shard: Shard) -> bool {
        match self {
            Self::Of { shard: only, .. } => *only == shard,
            Self::First { count, .. } => shard < Shard::new(*count),
        }
    }
}

impl HeadPollRequest {
    pub(crate) fn known_head_number(&self, shard: Shard) -> HeadNumber {
        self.after.get(&shard).copied().unwrap_or(HeadNumber::ZERO)
    }

    /// Returns the path with its query, the headers and the response limits of this request.
    fn to_http_request(&self) -> (String, HeaderMap, ResponseLimits) {
        let wait = self.wait_seconds;
        let mut headers = HeaderMap::new();
        let mut add_header = |name: &'static str, value: String| {
            let value = HeaderValue::try_from(value).expect("names and numbers are ASCII");
            headers.append(HeaderName::from_static(name), value);
        };
        let (path, max_heads) = match &self.shards {
            RequestedShards::Of { target, shard } => {
                add_header(TARGET_HEADER, target.to_string());
                let after = self.known_head_number(*shard);
                (format!("/v1/heads?shard={shard}&after={after}&wait={wait}"), 1)
            }
            RequestedShards::First { agent, count } => {
                let known_numbers: Vec<String> =
                    (0..*count).map(|shard| self.known_head_number(Shard::new(shard)).to_string()).collect();
                add_header(AGENT_HEADER, agent.to_string());
                add_header(HEADS_HEADER, known_numbers.join(","));
                (format!("/v1/heads?wait={wait}"), usize::from(*count))
            }
        };
        add_header(RULES_HEADER, Rules::NEWEST.number().to_string());

        let timeout = Duration::from_secs(wait) + RESPONSE_TIMEOUT;
        // The extra envelope allows for the JSON around the heads.
        let limits = ResponseLimits { timeout, body_bytes: (max_heads + 1) * MAX_ENVELOPE_BYTES };
        (path, headers, limits)
    }
}

/// The long-poll requests for heads that are in flight, at most one per replica. A request stays open across
/// polling rounds until its response arrives. A slow replica therefore uses only one connection, and its
/// response still counts if it arrives after those of the others.
#[derive(Debug, Default)]
pub(crate) struct PendingHeadRequests {
    shards: Option<RequestedShards>,
    in_flight: BTreeSet<Arc<str>>,
    responses: JoinSet<HeadPollResponse>,
}

#[derive(Debug)]
struct HeadPollResponse {
    peer: ReplicaEndpoint,
    /// Whether the replica was down before this response.
    has_recovered: bool,
    request: Arc<HeadPollRequest>,
    response: Result<HttpResponse, ResponseFault>,
}

impl PendingHeadRequests {
    /// Cancels the pending requests if they are for other shards than `request`, because their responses must
    /// not count for it.
    async fn cancel_if_for_other_shards(&mut self, request: &HeadPollRequest) {
        if self.shards.as_ref() != Some(&request.shards) {
            self.responses.shutdown().await;
            *self = Self { shards: Some(request.shards.clone()), ..Self::default() };
        }
    }

    /// Waits for the next response. Returns `None` if no request is in flight.
    async fn next(&mut self) -> Option<HeadPollResponse> {
        match self.responses.join_next().await? {
            Ok(response) => {
                self.in_flight.remove(&response.peer.address);
                Some(response)
            }
            // A task panicked or was aborted, which should never happen. Its replica is unknown, so reset all
            // requests.
            Err(_) => {
                *self = Self::default();
                None
            }
        }
    }
}

impl AgentReplicaClient {
    /// Creates a client after checking that the addresses are valid, distinct and sufficient for the
    /// committee.
    pub fn new(
        client: HttpClient,
        addresses: &[String],
        committee: CommitteeSize,
    ) -> Result<Self, ReplicasError> {
        let mut distinct = BTreeSet::new();
        let mut checked = Vec::new();
        for address in addresses {
            let trimmed = address.trim_end_matches('/');
            if client.check_address(trimmed).is_err() {
                return Err(ReplicasError::Address(without_possible_login(address).into_owned()));
            }
            if !distinct.insert(trimmed) {
                return Err(ReplicasError::Twice(address.clone()));
            }
            checked.push(Arc::from(trimmed));
        }
        let needed = committee.weak_quorum();
        if checked.len() < needed {
            return Err(ReplicasError::TooFew { got: checked.len(), needed });
        }
        Ok(Self::with_addresses(client, &checked, needed))
    }

    /// Creates a client for the API addresses in `root`, and later in its successors. `client` must have the
    /// agent's key. Returns `None` if the root has no API addresses.
    #[must_use]
    pub fn from_root(client: HttpClient, root: &VerifiedRoot) -> Option<Self> {
        let replicas = Self { is_from_root: true, ..Self::with_addresses(client, &[], 0) };
        replicas.follow_root(root);
        (!replicas.is_empty()).then_some(replicas)
    }

    fn with_addresses(client: HttpClient, addresses: &[Arc<str>], needed: usize) -> Self {
        let has_separate_breakers = false;
        let endpoints = watch::Sender::new(Arc::new(Endpoints::new(addresses, has_separate_breakers)));
        Self {
            client: client.direct(),
            endpoints,
            is_from_root: false,
            has_separate_breakers,
            plan_permits: Semaphore::new(MAX_CONCURRENT_DOCUMENTS as usize),
            receipt_permits: Semaphore::new(MAX_CONCURRENT_DOCUMENTS as usize),
            needed: needed.into(),
        }
    }

    /// Gives plans and receipts separate circuit breakers, so that a replica that is overloaded with receipts
    /// is still polled for heads and plans.
    pub(crate) fn with_separate_breakers(self) -> Self {
        let addresses = Vec::from_iter(self.endpoints().heads.iter().map(|peer| Arc::clone(&peer.address)));
        self.endpoints.send_replace(Arc::new(Endpoints::new(&addresses, true)));
        Self { has_separate_breakers: true, ..self }
    }

    fn endpoints(&self) -> Arc<Endpoints> {
        Arc::clone(&self.endpoints.borrow())
    }

    /// Sends a request to each of `peers` whose circuit breaker allows one. With a body, it is a POST request.
    fn ask(
        &self,
        peers: &[ReplicaEndpoint],
        path: &str,
        body: Option<&Bytes>,
        limits: ResponseLimits,
    ) -> HttpRound {
        Round::ask_some(peers.iter().map(|peer| {
            let attempt = peer.breaker.try_start()?;
            let client = self.client.clone();
            let url = format!("{}{path}", peer.address);
            let body = body.cloned();
            Some(async move {
                let response = match body {
                    Some(body) => client.post(&url, "application/json", body, limits).await,
                    None => client.get(&url, limits).await,
                };
                record_attempt_outcome(attempt, &response);
                response.map_err(|error| ResponseFault::from_http_error(&error))
            })
        }))
    }

    /// Ends a round early. Its open requests run to completion if they have their own circuit breakers, and
    /// are cancelled otherwise.
    fn finish_round(&self, responses: HttpRound) {
        if self.has_separate_breakers {
            responses.detach();
        }
    }

    /// Returns the number of replicas.
    #[must_use]
    pub fn len(&self) -> usize {
        self.endpoints().heads.len()
    }

    /// Returns whether there are no replicas, which no committee allows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a handle to the current replicas, for the agent's status.
    pub(crate) fn watch_endpoints(&self) -> watch::Receiver<Arc<Endpoints>> {
        self.endpoints.subscribe()
    }

    /// Returns the number of replicas that must respond, f + 1.
    #[must_use]
    pub fn required_responses(&self) -> usize {
        self.needed.load(Relaxed)
    }

    /// Switches to the committee of this root. The number of required responses is capped at the number of
    /// addresses.
    pub(crate) fn follow_root(&self, root: &VerifiedRoot) {
        // Addresses that the operator configured stay, and so do the current ones if the root has none.
        let urls = if self.is_from_root { pin_replicas(&self.client, root) } else { Vec::new() };
        if !urls.is_empty() {
            let addresses = Vec::from_iter(urls.into_iter().map(Arc::from));
            self.endpoints.send_replace(Arc::new(Endpoints::new(&addresses, self.has_separate_breakers)));
        }
        self.needed.store(Agreement::one_honest(root).needed(self.len()), Relaxed);
    }

    /// Returns whether f + 1 replicas refused the agent's key in this round. It is then bound to no target.
    pub(crate) fn is_key_refused<T>(&self, round: &RequestRoundResult<T>) -> bool {
        self.is_from_root
            && round.unauthorized.len() >= self.required_responses()
            && round.answered < self.required_responses()
    }

    /// Fetches the successor of `newest`, if enough replicas serve it.
    pub(crate) async fn fetch_next_root(&self, newest: &VerifiedRoot) -> Option<VerifiedRoot> {
        let limits = ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_ENVELOPE_BYTES };
        let mut responses = self.ask(&self.endpoints().heads, &successor_path(newest), None, limits);
        agree_on_successor(&mut responses, newest, Agreement::one_honest(newest)).await
    }

    /// Requests all heads from each replica once, regardless of backoff, and returns the responses by address.
    ///
    /// The request names no agent and declares the newest rules, so no replica takes it for a running agent.
    pub(crate) async fn probe_heads(&self) -> BTreeMap<Arc<str>, Result<Vec<Envelope>, ResponseFault>> {
        let rules = (HeaderName::from_static(RULES_HEADER), HeaderValue::from(Rules::NEWEST.number()));
        let probe = |peer: &ReplicaEndpoint| {
            let client = self.client.clone();
            let address = Arc::clone(&peer.address);
            let headers = HeaderMap::from_iter([rules.clone()]);
            async move {
                let url = format!("{address}/v1/heads");
                let heads = match client.send(Method::GET, &url, headers, Bytes::new(), PROBE_LIMITS).await {
                    Ok(response) => parse_response(&response).map(|Heads { heads }| heads),
                    Err(error) => {
                        let kind = ResponseFault::from_http_error(&error).kind;
                        Err(ResponseFault::new(kind, error_chain(&error.with_address("the replica"))))
                    }
                };
                (address, heads)
            }
        };
        let round = Round::ask(self.endpoints().heads.iter().map(probe));
        // No partial result ends the round early, so it waits for every replica.
        let responses = round.gather(|_| None).await;
        responses.into_iter().flatten().collect()
    }

    /// Long-polls the replicas for heads. Returns as soon as f + 1 replicas have sent a valid response, or
    /// all replicas that are not in backoff have responded. `admit` validates the heads of each response
    /// against the request that the response answers.
    pub(crate) async fn poll_heads<T>(
        &self,
        pending: &mut PendingHeadRequests,
        current_request: &Arc<HeadPollRequest>,
        mut admit: impl FnMut(&[Envelope], &HeadPollRequest) -> HeadValidation<T>,
    ) -> RequestRoundResult<T> {
        pending.cancel_if_for_other_shards(current_request).await;
        for peer in &self.endpoints().heads {
            self.send_head_request(pending, peer, current_request);
        }
        let mut round = RequestRoundResult::default();
        while round.answered < self.required_responses()
            && let Some(HeadPollResponse { peer, has_recovered, request, response }) = pending.next().await
        {
            if has_recovered {
                self.retry_other_replicas(pending, &peer.address, current_request);
            }
            let replica = Arc::clone(&peer.address);
            if response.as_ref().is_ok_and(|response| response.status == StatusCode::UNAUTHORIZED) {
                round.unauthorized.insert(Arc::clone(&replica));
            }
            let heads = response.and_then(|response| parse_response::<Heads>(&response));
            match heads.map(|Heads { heads }| admit(&heads, &request)) {
                Ok(HeadValidation::Admitted(head)) => {
                    round.answered += 1;
                    round.accepted.push(head);
                }
                // This replica has answered the request of an earlier round, which shows nothing about the
                // heads that the agent has now. So ask it again before it counts.
                Ok(HeadValidation::NoNews) if request.after != current_request.after => {
                    self.send_head_request(pending, &peer, current_request);
                }
                Ok(HeadValidation::NoNews) => round.answered += 1,
                // A replica that lags behind is reported, but its response still counts.
                Ok(HeadValidation::Old(fault)) => {
                    round.answered += 1;
                    round.faults.push((replica, fault));
                }
                Ok(HeadValidation::Refused(fault)) | Err(fault) => round.faults.push((replica, fault)),
            }
        }
        round
    }

    /// Requests heads from all replicas but `recovered`, without waiting for their backoff. If one replica is
    /// back, the outage may be over.
    fn retry_other_replicas(
        &self,
        pending: &mut PendingHeadRequests,
        recovered: &str,
        request: &Arc<HeadPollRequest>,
    ) {
        for other in self.endpoints().heads.iter().filter(|other| *other.address != *recovered) {
            other.breaker.end_backoff();
            self.send_head_request(pending, other, request);
        }
    }

    /// Sends a request for heads to one replica, unless an earlier request to it is still in flight or it is
    /// in backoff.
    fn send_head_request(
        &self,
        pending: &mut PendingHeadRequests,
        peer: &ReplicaEndpoint,
        current_request: &Arc<HeadPollRequest>,
    ) {
        if pending.in_flight.contains(&peer.address) {
            return;
        }
        let Some(attempt) = peer.breaker.try_start() else { return };
        pending.in_flight.insert(Arc::clone(&peer.address));
        let client = self.client.clone();
        let peer = peer.clone();
        let request = Arc::clone(current_request);
        let (path, headers, limits) = current_request.to_http_request();
        let url = format!("{}{path}", peer.address);
        pending.responses.spawn(async move {
            let response = client.send(Method::GET, &url, headers, Bytes::new(), limits).await;
            let has_recovered = record_attempt_outcome(attempt, &response);
            HeadPollResponse {
                peer,
                has_recovered,
                request,
                response: response.map_err(|error| ResponseFault::from_http_error(&error)),
            }
        });
    }

    /// Fetches the plan with this sequence number and digest. Returns as soon as one replica sends a copy
    /// that `verify` accepts. If none does, the result has only the replicas' faults.
    pub(crate) async fn fetch_plan<T>(
        &self,
        target: &TargetId,
        seq: CycleNumber,
        digest: Digest,
        mut verify: impl FnMut(&[u8]) -> Result<T, ResponseFault>,
    ) -> RequestRoundResult<T> {
        let after = seq.previous().unwrap_or_default();
        let path = format!("/v1/plans?target={target}&after={after}&wait={PLAN_WAIT_SECONDS}");
        let timeout = Duration::from_secs(PLAN_WAIT_SECONDS) + RESPONSE_TIMEOUT;
        let _permit = self.plan_permits.acquire().await;
        let peers = &self.endpoints().plans;
        let mut responses =
            self.ask(peers, &path, None, ResponseLimits { timeout, body_bytes: MAX_PLANS_RESPONSE_BYTES });
        let mut round = RequestRoundResult::default();
        while round.accepted.is_empty()
            && let Some((index, response)) = responses.next().await
        {
            let address = Arc::clone(&peers[index].address);
            let plans = match response.as_ref().map_err(Clone::clone).and_then(parse_response::<Plans>) {
                Ok(Plans { plans }) => plans,
                Err(fault) => {
                    round.faults.push((address, fault));
                    continue;
                }
            };
            round.answered += 1;
            let wanted = plans.iter().find(|plan| Digest::of(plan.unverified_body()) == digest);
            match wanted.map(|plan| verify(&plan.to_json())) {
                Some(Ok(plan)) => round.accepted.push(plan),
                Some(Err(fault)) => round.faults.push((address, fault)),
                // An honest replica may lag behind, but it never sends other plans instead.
                None if plans.is_empty() => {
                    let why = format_args!("the replica does not have plan {seq}");
                    round.faults.push((address, ResponseFault::new(ResponseFaultKind::NoPlan, why)));
                }
                None => {
                    let why = format_args!("the replica sent other plans instead of plan {seq}");
                    round.faults.push((address, ResponseFault::new(ResponseFaultKind::Foreign, why)));
                }
            }
        }
        self.finish_round(responses);
        round
    }
}

/// The time allowed for a response, in addition to the requested long-poll wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The limits for a response with all heads. 256 shards hold three times the largest supported fleet.
const PROBE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(5), body_bytes: 256 * MAX_ENVELOPE_BYTES };
/// How long a replica may hold a long-poll request for a plan, in seconds. It is short because a replica that
/// certified the head that references the plan already has that plan, or soon will.
const PLAN_WAIT_SECONDS: u64 = 1;

type HttpRound = Round<Result<HttpResponse, ResponseFault>>;

impl<T> Default for RequestRoundResult<T> {
    fn default() -> Self {
        Self { accepted: Vec::new(), answered: 0, unauthorized: [].into(), faults: Vec::new() }
    }
}

fn parse_response<T: serde::de::DeserializeOwned + Serialize>(
    response: &HttpResponse,
) -> Result<T, ResponseFault> {
    if response.status == StatusCode::OK {
        from_strict_json(&response.body)
            .map_err(|error| ResponseFault::new(ResponseFaultKind::Malformed, error))
    } else {
        Err(fault_from_http_status(response))
    }
}

fn fault_from_http_status(response: &HttpResponse) -> ResponseFault {
    let text = String::from_utf8_lossy(&response.body);
    ResponseFault::new(ResponseFaultKind::Status, format_args!("{}: {text}", response.status))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{HeadPollRequest, RULES_HEADER, RequestedShards, Rules};
    use quorate_documents::fixtures::target;
    use quorate_types::{KeyId, Shard};

    #[test]
    fn every_head_request_includes_the_newest_rules_version() {
        let one = RequestedShards::Of { target: target(), shard: Shard::new(0) };
        for shards in [one, RequestedShards::First { agent: KeyId::ZERO, count: 2 }] {
            let (_, headers, _) =
                HeadPollRequest { shards, after: BTreeMap::new(), wait_seconds: 1 }.to_http_request();
            assert_eq!(headers[RULES_HEADER], Rules::NEWEST.number().to_string());
        }
    }
}
