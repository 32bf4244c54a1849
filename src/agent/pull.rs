//! The agent's client for the replicas. It fetches heads and plans, and sends receipts. Each request goes to
//! all replicas concurrently, and at most one response per replica counts in a round.
//!
//! A circuit breaker backs off from a replica that is down or overloaded; see
//! [`edge`](quorate_runtime::edge).
//!
//! Invariant: no result is returned until f + 1 distinct replicas have sent valid responses, so at least one
//! of them is honest. A replica that lies, stalls or is down has no other effect.

mod side;

pub(crate) use side::FetchedRoster;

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
use tokio::{sync::Semaphore, task::JoinSet};

use crate::fault::{Fault, FaultKind};
use quorate_api::{Heads, Plans};
use quorate_documents::rules::Rules;
use quorate_execute::feed::{AGENT_HEADER, HEADS_HEADER, RULES_HEADER, TARGET_HEADER};
use quorate_runtime::{
    edge::EdgeLimits,
    edges::{SharedEdge, UnderWay},
    http::client::{Bounds, HttpAnswer, HttpClient, end_attempt},
};
use quorate_types::{
    CommitteeSize, CycleNumber, Digest, Envelope, Epoch, HeadNumber, KeyId, MAX_ENVELOPE_BYTES, Millis,
    Shard, TargetId, from_strict_json,
};

/// The maximum number of concurrent plan fetches, and of concurrent receipt submissions. At 50 ms each, this
/// allows 160 per second.
const DOCUMENTS_AT_ONCE: u32 = 8;
/// The size limit for a response with plans. Replicas send at most
/// [`PLANS_PER_ANSWER`](quorate_execute::feed::PLANS_PER_ANSWER) plans per response.
const PLANS_BYTES: usize = quorate_execute::feed::PLANS_PER_ANSWER * MAX_ENVELOPE_BYTES;
/// The size limit for a replica's response to a receipt, which is a single line.
const RECEIPT_ANSWER_BYTES: usize = 4 * 1024;

/// Returns the circuit breaker limits for a replica. Its recovery is noticed within 5 s. Unreachable replicas
/// together are retried at most once per second, so larger committees back off for longer. When one replica
/// recovers, the others are retried immediately.
fn limits(replicas: usize) -> EdgeLimits {
    let longest = Millis::from_secs(5).max(Millis::new(1_250 * replicas as u64));
    // Allow concurrent requests for heads, a plan and receipts.
    EdgeLimits { at_once: 4, first: Millis::new(500), longest, longest_asked: Millis::from_secs(5) }
}

/// A client that sends an agent's requests to all replicas.
#[derive(Debug)]
pub struct Replicas {
    client: HttpClient,
    peers: Vec<Peer>,
    plans: Lane,
    receipts: Lane,
    /// The same replicas with separate circuit breakers for rosters and state reports, whose failures must
    /// not delay heads, plans or receipts.
    side: Vec<Peer>,
    needed: AtomicUsize,
}

/// The queue of requests for one kind of document, shared by all targets.
#[derive(Debug)]
struct Lane {
    peers: Vec<Peer>,
    turns: Semaphore,
    /// Whether outstanding requests run to completion after enough replicas have responded. Cancelling a
    /// request closes its connection.
    finishes: bool,
}

impl Lane {
    fn new(peers: Vec<Peer>, finishes: bool) -> Self {
        Self { peers, turns: Semaphore::new(DOCUMENTS_AT_ONCE as usize), finishes }
    }

    fn end(&self, mut asked: JoinSet<Asked>) {
        if self.finishes {
            asked.detach_all();
        }
    }
}

/// A replica's address and circuit breaker.
#[derive(Clone, Debug)]
struct Peer {
    address: Arc<str>,
    edge: SharedEdge,
}

/// An error in the list of replica addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicasError {
    /// An address is listed twice, so one replica would count as two.
    #[error("replica {0} is listed twice")]
    Twice(String),
    /// An address is not a valid URL.
    #[error("{0:?} is not a valid replica address; use a URL such as https://10.0.0.1:8100")]
    Address(String),
    /// There are too few addresses for the committee.
    #[error("only {got} replicas are configured, but this root requires responses from at least {needed}")]
    TooFew {
        /// The number of addresses given.
        got: usize,
        /// The number of addresses required, f + 1.
        needed: usize,
    },
}

/// The result of one round of requests to the replicas.
#[derive(Debug)]
pub(crate) struct Round<T> {
    /// The documents that passed validation.
    pub(crate) accepted: Vec<T>,
    /// The number of distinct replicas that sent a valid response.
    pub(crate) answered: usize,
    /// The faulty responses, each with the replica's address.
    pub(crate) faults: Vec<(Arc<str>, Fault)>,
}

/// The result of validating a replica's head.
#[derive(Debug)]
pub(crate) enum Admission<T> {
    /// The head is valid and new.
    Admitted(T),
    /// The head was new when it was requested, but other replicas delivered it first.
    NoNews,
    /// The head is not newer than the number in the request. The replica still counts as having responded.
    Old(Fault),
    /// The head is invalid. The replica does not count as having responded.
    Refused(Fault),
}

/// A long-poll request for heads.
#[derive(Debug)]
pub(crate) struct HeadQuestion {
    pub(crate) shards: Shards,
    /// The latest known head number of each shard. Only a higher number is new.
    pub(crate) after: BTreeMap<Shard, HeadNumber>,
    /// The maximum time that a replica may wait for a new head.
    pub(crate) wait_seconds: u64,
}

/// The shards to request, and the requester's identity. Replicas use the identity to detect that an agent has
/// stopped polling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shards {
    Of { target: TargetId, shard: Shard },
    First { agent: KeyId, count: u16 },
}

impl Shards {
    pub(crate) fn has(&self, shard: Shard) -> bool {
        match self {
            Self::Of { shard: only, .. } => *only == shard,
            Self::First { count, .. } => shard < Shard::new(*count),
        }
    }
}

impl HeadQuestion {
    pub(crate) fn after(&self, shard: Shard) -> HeadNumber {
        self.after.get(&shard).copied().unwrap_or(HeadNumber::ZERO)
    }

    fn request(&self) -> (String, HeaderMap, Bounds) {
        let (query, headers, heads) = match &self.shards {
            Shards::Of { target, shard } => (
                format!("shard={shard}&after={}&", self.after(*shard)),
                vec![(TARGET_HEADER, target.to_string())],
                1,
            ),
            Shards::First { agent, count } => {
                let after: Vec<String> =
                    (0..*count).map(|shard| self.after(Shard::new(shard)).to_string()).collect();
                let headers = vec![(AGENT_HEADER, agent.to_string()), (HEADS_HEADER, after.join(","))];
                (String::new(), headers, usize::from(*count))
            }
        };
        let rules = (RULES_HEADER, Rules::NEWEST.number().to_string());
        let headers = headers.into_iter().chain([rules]).map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::try_from(value).expect("names and numbers are ASCII"),
            )
        });
        let timeout = Duration::from_secs(self.wait_seconds) + ANSWER_TIMEOUT;
        // The extra envelope allows for the JSON around the heads.
        let bounds = Bounds { timeout, body_bytes: (heads + 1) * MAX_ENVELOPE_BYTES };
        (format!("/v1/heads?{query}wait={}", self.wait_seconds), headers.collect(), bounds)
    }
}

/// The head requests in flight, at most one per replica. A request stays open across rounds until its
/// response arrives. A slow replica therefore costs one connection, and its response is counted even if
/// enough others responded first.
#[derive(Debug, Default)]
pub(crate) struct HeadQuestions {
    about: Option<Shards>,
    open: BTreeSet<Arc<str>>,
    answers: JoinSet<HeadAnswer>,
}

#[derive(Debug)]
struct HeadAnswer {
    peer: Peer,
    /// Whether the replica was down before this response.
    is_back: bool,
    asked: Arc<HeadQuestion>,
    answer: Result<HttpAnswer, Fault>,
}

impl HeadQuestions {
    async fn next(&mut self) -> Option<HeadAnswer> {
        match self.answers.join_next().await? {
            Ok(answer) => {
                self.open.remove(&answer.peer.address);
                Some(answer)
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

impl Replicas {
    /// Creates a client after checking that the addresses are valid, distinct and sufficient for the
    /// committee.
    ///
    /// # Errors
    /// Returns [`ReplicasError`] if they are not.
    pub fn new(
        client: HttpClient,
        addresses: &[String],
        committee: CommitteeSize,
    ) -> Result<Self, ReplicasError> {
        let mut distinct = BTreeSet::new();
        let mut checked = Vec::new();
        for address in addresses {
            let trimmed = address.trim_end_matches('/');
            if client.check(trimmed).is_err() {
                return Err(ReplicasError::Address(address.clone()));
            }
            if !distinct.insert(trimmed) {
                return Err(ReplicasError::Twice(address.clone()));
            }
            checked.push(Arc::from(trimmed));
        }
        let needed = committee.one_honest();
        if checked.len() < needed {
            return Err(ReplicasError::TooFew { got: checked.len(), needed });
        }
        let limits = limits(checked.len());
        let peer = |address: Arc<str>| Peer { edge: SharedEdge::new(&*address, limits), address };
        let peers: Vec<Peer> = checked.into_iter().map(peer).collect();
        let [plans, receipts] = [(); 2].map(|()| Lane::new(peers.clone(), false));
        let side_limits = EdgeLimits { at_once: 4 * DOCUMENTS_AT_ONCE, ..limits };
        let side = peers
            .iter()
            .map(|peer| Peer { edge: SharedEdge::new(&*peer.address, side_limits), ..peer.clone() })
            .collect();
        Ok(Self { client, peers, plans, receipts, side, needed: needed.into() })
    }

    /// Gives plans and receipts separate circuit breakers, so that a replica that is overloaded with receipts
    /// is still polled for heads and plans.
    pub(crate) fn for_many_targets(self) -> Self {
        // Allow twice as many requests as permits, because slower replicas are still responding to earlier
        // requests.
        let limits = EdgeLimits { at_once: 2 * DOCUMENTS_AT_ONCE, ..limits(self.len()) };
        let own = |peer: &Peer| Peer { edge: SharedEdge::new(&*peer.address, limits), ..peer.clone() };
        let [plans, receipts] = [(); 2].map(|()| Lane::new(self.peers.iter().map(own).collect(), true));
        Self { plans, receipts, ..self }
    }

    /// Returns the number of replicas.
    #[must_use]
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    /// Returns whether there are no replicas, which no committee allows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Returns the circuit breaker of each replica.
    pub(crate) fn edges(&self) -> impl Iterator<Item = SharedEdge> {
        self.peers.iter().map(|peer| peer.edge.clone())
    }

    /// Returns the number of replicas that must respond, f + 1.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.needed.load(Relaxed)
    }

    /// Updates the number of required responses for a new committee. The number is capped at the number of
    /// addresses.
    pub(crate) fn require(&self, committee: CommitteeSize) {
        self.needed.store(committee.one_honest().min(self.peers.len()), Relaxed);
    }

    /// Fetches the root of an epoch, and returns it once enough replicas have served the same one. `verify`
    /// returns the digest of a valid root.
    pub(crate) async fn root(
        &self,
        epoch: Epoch,
        verify: impl Fn(&[u8]) -> Option<Digest>,
    ) -> Option<Vec<u8>> {
        let bounds = Bounds { timeout: ANSWER_TIMEOUT, body_bytes: MAX_ENVELOPE_BYTES };
        let mut asked = self.ask(&self.peers, &format!("/v1/roots/{epoch}"), bounds);
        let mut served: BTreeMap<Digest, usize> = BTreeMap::new();
        while let Some((_, answer)) = next(&mut asked).await {
            let Some(answer) = answer.ok().filter(|answer| answer.status == StatusCode::OK) else { continue };
            let Some(root) = verify(&answer.body) else { continue };
            let by = served.entry(root).or_default();
            *by += 1;
            if *by >= self.needed() {
                return Some(answer.body.to_vec());
            }
        }
        None
    }

    /// Long-polls the replicas for heads until enough have responded, or until all that are not in backoff
    /// have. `admit` validates the heads in a response against the request that it belongs to.
    pub(crate) async fn heads<T>(
        &self,
        questions: &mut HeadQuestions,
        question: &Arc<HeadQuestion>,
        mut admit: impl FnMut(&[Envelope], &HeadQuestion) -> Admission<T>,
    ) -> Round<T> {
        // Cancel requests for other shards, because their responses must not count for these.
        if questions.about.as_ref() != Some(&question.shards) {
            questions.answers.shutdown().await;
            *questions = HeadQuestions { about: Some(question.shards.clone()), ..HeadQuestions::default() };
        }
        for peer in &self.peers {
            self.ask_head(questions, peer, question);
        }
        let mut round = Round::default();
        while round.answered < self.needed()
            && let Some(HeadAnswer { peer, is_back, asked, answer }) = questions.next().await
        {
            if is_back {
                for other in self.peers.iter().filter(|other| other.address != peer.address) {
                    other.edge.wake();
                    self.ask_head(questions, other, question);
                }
            }
            let replica = Arc::clone(&peer.address);
            let heads = answer.and_then(|answer| parse::<Heads>(&answer));
            match heads.map(|Heads { heads }| admit(&heads, &asked)) {
                Ok(Admission::Admitted(head)) => {
                    round.answered += 1;
                    round.accepted.push(head);
                }
                // This response belongs to an earlier round, so send the current round's request now.
                Ok(Admission::NoNews) if asked.after != question.after => {
                    self.ask_head(questions, &peer, question);
                }
                Ok(Admission::NoNews) => round.answered += 1,
                Ok(Admission::Old(fault)) => {
                    round.answered += 1;
                    round.faults.push((replica, fault));
                }
                Ok(Admission::Refused(fault)) | Err(fault) => round.faults.push((replica, fault)),
            }
        }
        round
    }

    /// Sends the request, unless an earlier one is still in flight or the replica is in backoff.
    fn ask_head(&self, questions: &mut HeadQuestions, peer: &Peer, question: &Arc<HeadQuestion>) {
        if questions.open.contains(&peer.address) {
            return;
        }
        let Some(attempt) = peer.edge.begin() else { return };
        questions.open.insert(Arc::clone(&peer.address));
        let (client, peer) = (self.client.clone(), peer.clone());
        let (asked, (path, headers, bounds)) = (Arc::clone(question), question.request());
        let url = format!("{}{path}", peer.address);
        questions.answers.spawn(async move {
            let answer = client.send(Method::GET, &url, headers, Bytes::new(), bounds).await;
            let is_back = end_attempt(attempt, &answer);
            HeadAnswer { peer, is_back, asked, answer: answer.map_err(|error| Fault::of_http(&error)) }
        });
    }

    /// Fetches the plan with this sequence number and digest. Returns as soon as one replica sends a copy
    /// that `verify` accepts.
    pub(crate) async fn plan<T>(
        &self,
        target: &TargetId,
        seq: CycleNumber,
        digest: Digest,
        mut verify: impl FnMut(&[u8]) -> Result<T, Fault>,
    ) -> Round<T> {
        let after = seq.previous().unwrap_or_default();
        let path = format!("/v1/plans?target={target}&after={after}&wait={PLAN_WAIT_SECONDS}");
        let timeout = Duration::from_secs(PLAN_WAIT_SECONDS) + ANSWER_TIMEOUT;
        let _turn = self.plans.turns.acquire().await;
        let mut asked = self.ask(&self.plans.peers, &path, Bounds { timeout, body_bytes: PLANS_BYTES });
        let mut round = Round::default();
        while round.accepted.is_empty()
            && let Some((address, answer)) = next(&mut asked).await
        {
            let plans = match answer.and_then(|answer| parse::<Plans>(&answer)) {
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
                None if plans.is_empty() => {
                    let why = format_args!("the replica does not have plan {seq}");
                    round.faults.push((address, Fault::new(FaultKind::NoPlan, why)));
                }
                None => {
                    let why = format_args!("the replica sent other plans instead of plan {seq}");
                    round.faults.push((address, Fault::new(FaultKind::Foreign, why)));
                }
            }
        }
        self.plans.end(asked);
        round
    }

    /// Sends a receipt to all replicas, and returns once enough have accepted it.
    pub(crate) async fn send_receipt(&self, receipt: &Envelope) -> Round<()> {
        let _turn = self.receipts.turns.acquire().await;
        let mut asked = JoinSet::new();
        let body = Bytes::from(receipt.to_json());
        for (address, attempt) in reachable(&self.receipts.peers) {
            let (client, body) = (self.client.clone(), body.clone());
            asked.spawn(async move {
                let bounds = Bounds { timeout: ANSWER_TIMEOUT, body_bytes: RECEIPT_ANSWER_BYTES };
                let url = format!("{address}/v1/receipts");
                let answer = client.post(&url, "application/json", body, bounds).await;
                end_attempt(attempt, &answer);
                (address, answer.map_err(|error| Fault::of_http(&error)))
            });
        }
        let mut round = Round::default();
        while round.answered < self.needed()
            && let Some((address, answer)) = next(&mut asked).await
        {
            match answer {
                // A conflict is final too: the receipt is already logged, or can no longer count.
                Ok(answer)
                    if matches!(
                        answer.status,
                        StatusCode::OK | StatusCode::ACCEPTED | StatusCode::CONFLICT
                    ) =>
                {
                    round.answered += 1;
                }
                Ok(answer) => round.faults.push((address, said(&answer))),
                Err(fault) => round.faults.push((address, fault)),
            }
        }
        self.receipts.end(asked);
        round
    }

    fn ask(&self, peers: &[Peer], path: &str, bounds: Bounds) -> JoinSet<Asked> {
        let mut asked = JoinSet::new();
        for (address, attempt) in reachable(peers) {
            let (client, url) = (self.client.clone(), format!("{address}{path}"));
            asked.spawn(async move {
                let answer = client.get(&url, bounds).await;
                end_attempt(attempt, &answer);
                (address, answer.map_err(|error| Fault::of_http(&error)))
            });
        }
        asked
    }
}

/// The time allowed for a response, in addition to the requested long-poll wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The long-poll wait for a plan. It is short because a replica that certified the head has the plan, or soon
/// will.
const PLAN_WAIT_SECONDS: u64 = 1;

/// A replica's address and the result of a request to it.
type Asked = (Arc<str>, Result<HttpAnswer, Fault>);

impl<T> Default for Round<T> {
    fn default() -> Self {
        Self { accepted: Vec::new(), answered: 0, faults: Vec::new() }
    }
}

async fn next(asked: &mut JoinSet<Asked>) -> Option<Asked> {
    match asked.join_next().await? {
        Ok(answer) => Some(answer),
        // The task panicked or was aborted. Neither should happen while the set exists.
        Err(error) => Some((Arc::from("a replica"), Err(Fault::new(FaultKind::Unreachable, error)))),
    }
}

/// Starts an attempt on each replica whose circuit breaker allows one.
fn reachable(peers: &[Peer]) -> impl Iterator<Item = (Arc<str>, UnderWay)> {
    peers.iter().filter_map(|peer| Some((Arc::clone(&peer.address), peer.edge.begin()?)))
}

fn parse<T: serde::de::DeserializeOwned + Serialize>(answer: &HttpAnswer) -> Result<T, Fault> {
    if answer.status == StatusCode::OK {
        from_strict_json(&answer.body).map_err(|error| Fault::new(FaultKind::Malformed, error))
    } else {
        Err(said(answer))
    }
}

fn said(answer: &HttpAnswer) -> Fault {
    let text = String::from_utf8_lossy(&answer.body);
    Fault::new(FaultKind::Status, format_args!("{}: {text}", answer.status))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{HeadQuestion, RULES_HEADER, Rules, Shards};
    use quorate_documents::fixtures::target;
    use quorate_types::{KeyId, Shard};

    #[test]
    fn every_request_for_heads_states_the_newest_rules() {
        let one = Shards::Of { target: target(), shard: Shard::new(0) };
        for shards in [one, Shards::First { agent: KeyId::ZERO, count: 2 }] {
            let (_, headers, _) = HeadQuestion { shards, after: BTreeMap::new(), wait_seconds: 1 }.request();
            assert_eq!(headers[RULES_HEADER], Rules::NEWEST.number().to_string());
        }
    }
}
