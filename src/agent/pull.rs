//! Asking the replicas: heads, plans, and where receipts go. Every question goes to all of them at once, and
//! an answer counts only once per replica and round.
//!
//! A replica that is away or has too much to do is left alone for a while, as [`edge`](quorate_runtime::edge) says.
//!
//! Invariant: no result is given before f + 1 distinct replicas have answered validly, so that at least one
//! honest replica is among them; a replica that lies, stalls or is gone changes nothing beyond that.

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

/// How many plans are fetched at once, and how many receipts sent: at 50 ms each, 160 a second.
const DOCUMENTS_AT_ONCE: u32 = 8;
/// Replicas send at most [`PLANS_PER_ANSWER`](quorate_execute::feed::PLANS_PER_ANSWER) plans in one answer.
const PLANS_BYTES: usize = quorate_execute::feed::PLANS_PER_ANSWER * MAX_ENVELOPE_BYTES;
/// What a replica says to a receipt fits in a line.
const RECEIPT_ANSWER_BYTES: usize = 4 * 1024;

/// How soon a replica is asked again that was away: its return is noticed within 5 s, and all of them together are asked at most once
/// a second, so larger committees pause longer. Whoever answers wakes the others.
fn limits(replicas: usize) -> EdgeLimits {
    let longest = Millis::from_secs(5).max(Millis::new(1_250 * replicas as u64));
    // A question for heads, one for a plan, and receipts.
    EdgeLimits { at_once: 4, first: Millis::new(500), longest, longest_asked: Millis::from_secs(5) }
}

/// The replicas' addresses.
#[derive(Debug)]
pub struct Replicas {
    client: HttpClient,
    peers: Vec<Peer>,
    plans: Lane,
    receipts: Lane,
    /// The same replicas for rosters and state reports, whose failures must not delay heads, plans or receipts.
    side: Vec<Peer>,
    needed: AtomicUsize,
}

/// The requests for one kind of document, of all targets together.
#[derive(Debug)]
struct Lane {
    peers: Vec<Peer>,
    turns: Semaphore,
    /// Whether requests run to their end once enough others have answered. One that is cut off costs its connection.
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

/// A replica, and whether it answers.
#[derive(Clone, Debug)]
struct Peer {
    address: Arc<str>,
    edge: SharedEdge,
}

/// Why these addresses are not enough.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicasError {
    /// One stands twice and would answer for two.
    #[error("replica {0} is given twice")]
    Twice(String),
    /// Requests cannot go to an address.
    #[error("{0:?} is not an address of a replica, such as https://10.0.0.1:8100")]
    Address(String),
    /// There are too few.
    #[error("{got} replicas are given, but with this root at least {needed} must answer")]
    TooFew {
        /// How many.
        got: usize,
        /// f + 1.
        needed: usize,
    },
}

/// What one round of questions brought.
#[derive(Debug)]
pub(crate) struct Round<T> {
    /// What was accepted.
    pub(crate) accepted: Vec<T>,
    /// How many distinct replicas answered validly.
    pub(crate) answered: usize,
    /// What was wrong with which replica's answer.
    pub(crate) faults: Vec<(Arc<str>, Fault)>,
}

/// What the rules say to a replica's head.
#[derive(Debug)]
pub(crate) enum Admission<T> {
    /// It is admitted.
    Admitted(T),
    /// It was news when the question was put, and others were faster.
    NoNews,
    /// It is not above what was asked for: the replica has answered, and has no news.
    Old(Fault),
    /// It does not pass; the replica has not answered.
    Refused(Fault),
}

/// A question for heads.
#[derive(Debug)]
pub(crate) struct HeadQuestion {
    pub(crate) shards: Shards,
    /// Only a head above its shard's number is news.
    pub(crate) after: BTreeMap<Shard, HeadNumber>,
    /// How long a replica may wait for one.
    pub(crate) wait_seconds: u64,
}

/// Which shards are asked for, and by whom: replicas notice when an agent no longer asks.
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
        // With room for the JSON around the heads.
        let bounds = Bounds { timeout, body_bytes: (heads + 1) * MAX_ENVELOPE_BYTES };
        (format!("/v1/heads?{query}wait={}", self.wait_seconds), headers.collect(), bounds)
    }
}

/// Questions for heads that stand open: at most one with each replica, over as many rounds as its answer takes. So
/// a slow replica costs one connection, and is counted although others were enough.
#[derive(Debug, Default)]
pub(crate) struct HeadQuestions {
    about: Option<Shards>,
    open: BTreeSet<Arc<str>>,
    answers: JoinSet<HeadAnswer>,
}

#[derive(Debug)]
struct HeadAnswer {
    peer: Peer,
    /// Whether it was away until now.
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
            // A task panicked or was aborted, which none does; it is not known whose it was.
            Err(_) => {
                *self = Self::default();
                None
            }
        }
    }
}

impl Replicas {
    /// Checks the addresses: distinct, and enough for the committee.
    ///
    /// # Errors
    /// [`ReplicasError`] says what is wrong with them.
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

    /// Gives plans and receipts pauses of their own: a replica without room for more receipts is still asked for heads and plans.
    pub(crate) fn for_many_targets(self) -> Self {
        // Twice the turns, because slower replicas still answer earlier requests.
        let limits = EdgeLimits { at_once: 2 * DOCUMENTS_AT_ONCE, ..limits(self.len()) };
        let own = |peer: &Peer| Peer { edge: SharedEdge::new(&*peer.address, limits), ..peer.clone() };
        let [plans, receipts] = [(); 2].map(|()| Lane::new(self.peers.iter().map(own).collect(), true));
        Self { plans, receipts, ..self }
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    /// Whether there are none, which no committee allows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Whether each of them answers.
    pub(crate) fn edges(&self) -> impl Iterator<Item = SharedEdge> {
        self.peers.iter().map(|peer| peer.edge.clone())
    }

    /// How many must answer: f + 1.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.needed.load(Relaxed)
    }

    /// Another committee decides. Where more must answer than there are addresses, all must.
    pub(crate) fn require(&self, committee: CommitteeSize) {
        self.needed.store(committee.one_honest().min(self.peers.len()), Relaxed);
    }

    /// Asks for the root of an epoch: the one that enough replicas serve. `verify` says by which digest a root counts.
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

    /// Asks for heads, each replica waiting for one as long as the question says, until enough have answered or all that do not
    /// pause have. `admit` says what the rules make of the heads that were sent for a question.
    pub(crate) async fn heads<T>(
        &self,
        questions: &mut HeadQuestions,
        question: &Arc<HeadQuestion>,
        mut admit: impl FnMut(&[Envelope], &HeadQuestion) -> Admission<T>,
    ) -> Round<T> {
        // An answer about other shards must not count for these.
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
                // It answers an earlier round's question; this round's is still to be put.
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

    /// Puts the question, unless an earlier one stands open or the replica is left alone.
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

    /// Asks for the plan with this sequence number and digest, until one replica has sent one that `verify`
    /// accepts.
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
                    let why = format_args!("it does not have plan {seq}");
                    round.faults.push((address, Fault::new(FaultKind::NoPlan, why)));
                }
                None => {
                    let why = format_args!("it sends other plans than {seq}");
                    round.faults.push((address, Fault::new(FaultKind::Foreign, why)));
                }
            }
        }
        self.plans.end(asked);
        round
    }

    /// Sends a receipt to all, until enough have taken it.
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
                // A conflict is an end as well: it was logged before, or can count no more.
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

/// How long an answer may take beyond the wait that was asked for.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A replica that certified the head has the plan, or will in a moment.
const PLAN_WAIT_SECONDS: u64 = 1;

/// A replica and what came from it.
type Asked = (Arc<str>, Result<HttpAnswer, Fault>);

impl<T> Default for Round<T> {
    fn default() -> Self {
        Self { accepted: Vec::new(), answered: 0, faults: Vec::new() }
    }
}

async fn next(asked: &mut JoinSet<Asked>) -> Option<Asked> {
    match asked.join_next().await? {
        Ok(answer) => Some(answer),
        // The task panicked or was aborted: neither happens while the set is whole.
        Err(error) => Some((Arc::from("a replica"), Err(Fault::new(FaultKind::Unreachable, error)))),
    }
}

/// The replicas that are not left alone now.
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
