//! Clients for the replica API. [`ReplicaClient`] reads from one replica. [`OperatorClient`] reads what is in force from all
//! replicas, submits a signed request to them, and waits for its outcome and for the certified heads that show it.
//!
//! [`OperatorClient`] trusts no single replica: what is in force and an outcome are believed when f+1 replicas say the
//! same (or all that were given, when they are fewer), a head only under the root, and a root that nobody pinned when more
//! than half of the given replicas serve it. Each replica is asked for itself, so one that is silent, slow or lies holds up
//! no answer that the others agree on. No response that a signed request needs grows with the fleet, unless the replica is of an
//! earlier release. Invariant: every wait ends at the deadline.

mod conduct;
mod delivery;
mod paged;
mod roots;
mod single;

pub use roots::Surroundings;
pub use single::{PlanHistory, ReplicaClient, ReplicaClientError};

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::http::StatusCode;
use serde::Deserialize;
use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use self::paged::{Reader, StatusPart};
use crate::{
    HeadMark, Heads, Plans, RequestOutcome, ServedPolicies,
    status::{AwaitedApprovals, StatusSnapshot, StopStatus, TargetStatus},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::Plan,
    root::{Roots, VerifiedRoot},
};
use quorate_knowledge::operator_request::Selection;
use quorate_runtime::{
    edge::EdgeLimits,
    edges::SharedEdge,
    http::client::{Bounds, HttpAnswer, HttpClient, end_attempt},
};
use quorate_types::{
    CycleNumber, Digest, Envelope, HeadNumber, KeyId, Millis, Shard, TargetId, UnixMillis, from_strict_json,
};

/// How long one replica may take for one answer, beyond the seconds that it was asked to wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica waits for news before it answers that there is none, in seconds.
const WAIT_SECONDS: u64 = 2;
/// Between two questions to one replica, so that one that answers at once is not asked without a pause.
const PAUSE: Duration = Duration::from_millis(200);
/// How soon a replica is asked again that did not answer or could not take a request: somebody waits for it.
const LIMITS: EdgeLimits = EdgeLimits {
    at_once: 4,
    first: Millis::new(200),
    longest: Millis::from_secs(2),
    longest_asked: Millis::from_secs(2),
};
/// The limit for one response. A page, a head, a root or an outcome is smaller.
const ANSWER_BYTES: usize = 16 * 1024 * 1024;

/// The replicas that an operator speaks to.
#[derive(Clone, Debug)]
pub struct OperatorClient {
    client: HttpClient,
    replicas: Arc<[String]>,
    /// Whether each of them answers.
    edges: Arc<[SharedEdge]>,
    deadline: Instant,
}

/// What a replica said to a request that it was handed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handed {
    /// It has queued it, or knows it already.
    Taken,
    /// It refused it, with its words.
    Refused(String),
    /// It did not answer, or could not take it now; it is asked again.
    Unanswered(String),
}

/// Why a request's end is not known.
#[derive(Debug, thiserror::Error)]
pub enum OperatorClientError {
    /// No root is served by more than half of the replicas.
    #[error("{0}; pin the root with --root")]
    Root(String),
    /// Too few replicas say the same of what is in force.
    #[error("no {needed} replicas agree on what is in force: {}", troubles.join("; "))]
    NoAgreement {
        /// How many must.
        needed: usize,
        /// Why some said nothing.
        troubles: Vec<String>,
    },
    /// No replica serves a plan that waits for approvals with its certificate.
    #[error("no replica serves plan {0} with a certificate of the root's replicas")]
    NoPlan(Digest),
    /// A target that nobody knows.
    #[error("the replicas know no target {0}")]
    UnknownTarget(TargetId),
    /// No replica took the request.
    #[error("no replica accepted the request: {}", .0.join("; "))]
    Unanswered(Vec<String>),
    /// So many replicas refused it that it cannot be believed any more.
    #[error("the request is refused: {}", .0.join("; "))]
    Refused(Vec<String>),
    /// Replicas took it, and it was not committed in time.
    #[error(
        "{taken} of {given} replicas accepted the request, but it was not committed in time; it still may be{}",
        others(said)
    )]
    NotCommitted {
        /// How many replicas took it.
        taken: usize,
        /// How many were given.
        given: usize,
        /// What the others said, each once.
        said: Vec<String>,
    },
    /// It is committed, and no certified head tells of it in time.
    #[error("the request is committed, but no quorum signed a head that shows it in time")]
    NoHead,
}

impl OperatorClientError {
    /// Returns whether the request was refused because another request of the same key had a counter at least as high.
    #[must_use]
    pub fn is_old_counter(&self) -> bool {
        matches!(self, Self::Refused(reasons) if reasons.iter().any(|reason| is_old_counter(reason)))
    }
}

impl Handed {
    /// Returns whether this is a refusal as in [`OperatorClientError::is_old_counter`].
    #[must_use]
    pub fn is_old_counter(&self) -> bool {
        matches!(self, Self::Refused(reason) if is_old_counter(reason))
    }
}

/// Error responses have no code, so this matches the start of the message, which is the same in every release.
fn is_old_counter(reason: &str) -> bool {
    reason.starts_with("its counter ") && reason.contains(" is not above ")
}

fn others(said: &[String]) -> String {
    if said.is_empty() { String::new() } else { format!("; others said: {}", said.join("; ")) }
}

/// A root that nobody pinned.
#[derive(Clone, Debug)]
pub struct ServedRoot {
    /// The root.
    pub root: VerifiedRoot,
    /// How many of the given replicas serve it: more than half.
    pub served_by: usize,
}

/// The stops that hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InForce {
    /// Whose stops hold, of each target that was asked about.
    pub stops: BTreeMap<TargetId, Vec<StopStatus>>,
    /// How many replicas said so when it was believed.
    pub said_by: usize,
}

/// A logged plan that agents may not apply before operators have approved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitingPlan {
    /// Its target.
    pub target: TargetId,
    /// Its control cycle.
    pub seq: CycleNumber,
    /// SHA-256 of its body.
    pub plan: Digest,
    /// What it lacks.
    pub awaits: AwaitedApprovals,
}

/// A request that took effect.
#[derive(Clone, Debug)]
pub struct Committed {
    /// What the replicas said of it.
    pub outcome: RequestOutcome,
    /// The heads that its command derived.
    pub marks: Vec<HeadMark>,
    /// How many replicas said so when it was believed.
    pub said_by: usize,
}

impl OperatorClient {
    /// A client for these replicas that gives up after so long.
    #[must_use]
    pub fn new(client: HttpClient, replicas: &[String], patience: Duration) -> Self {
        // Named twice, a replica still has one voice.
        let replicas: BTreeSet<String> =
            replicas.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
        let edges = replicas.iter().map(|url| SharedEdge::new(url.clone(), LIMITS)).collect();
        Self { client, replicas: replicas.into_iter().collect(), edges, deadline: Instant::now() + patience }
    }

    /// How many replicas are asked.
    #[must_use]
    pub fn given(&self) -> usize {
        self.replicas.len()
    }

    /// Returns the time until this client gives up.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// How many replicas must say the same: one of them is honest, if that many were given.
    fn enough(&self, root: &VerifiedRoot) -> usize {
        root.committee().size().one_honest().min(self.given())
    }

    /// The first root that more than half of the given replicas serve. `progress` hears of those that do not answer.
    ///
    /// # Errors
    /// [`OperatorClientError::Root`], as soon as no root can get there.
    pub async fn root(
        &self,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<ServedRoot, OperatorClientError> {
        let majority = self.given() / 2 + 1;
        let mut answers = self.ask("/v1/roots/1", 0);
        while answers.next(&mut progress).await {
            let roots = answers.read(|answer| VerifiedRoot::first(&answer.body).ok());
            if let Some((root, served_by)) = agreed(&roots, majority) {
                return Ok(ServedRoot { root: root.clone(), served_by });
            }
            let most = roots.iter().map(|one| times(one, &roots)).max().unwrap_or(0);
            if most + answers.open(roots.len()) < majority {
                break;
            }
        }
        let troubles = answers.troubles().join("; ");
        let why = format!(
            "no root is served by more than half of the {} replicas given: leave out those that are gone",
            self.given()
        );
        Err(OperatorClientError::Root(if troubles.is_empty() { why } else { format!("{why} ({troubles})") }))
    }

    /// Whose stops of these targets hold. `progress` hears of the replicas that do not answer.
    ///
    /// # Errors
    /// [`OperatorClientError::NoAgreement`] and [`OperatorClientError::UnknownTarget`].
    pub async fn in_force(
        &self,
        targets: &Selection,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &Handed),
    ) -> Result<InForce, OperatorClientError> {
        let part = match targets {
            Selection::All(_) => StatusPart::Targets,
            Selection::These(names) => StatusPart::Named(Arc::new(names.clone())),
        };
        let stops = |status: &StatusSnapshot| stops_in(status, targets);
        let (stops, said_by) = self.agree(self.ask_status(part), root, progress, stops).await?;
        if let Selection::These(names) = targets
            && let Some(unknown) = names.iter().find(|name| !stops.contains_key(*name))
        {
            return Err(OperatorClientError::UnknownTarget(unknown.clone()));
        }
        Ok(InForce { stops, said_by })
    }

    /// The keys that are bound to each target.
    ///
    /// # Errors
    /// [`OperatorClientError::NoAgreement`].
    pub async fn agents(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &Handed),
    ) -> Result<BTreeMap<TargetId, Vec<KeyId>>, OperatorClientError> {
        let agents = |status: &StatusSnapshot| {
            status.targets.iter().map(|line| (line.target.clone(), line.agents.clone())).collect()
        };
        Ok(self.agree(self.ask_status(StatusPart::Targets), root, progress, agents).await?.0)
    }

    /// The plans that wait for approvals. `progress` hears of the replicas that do not answer.
    ///
    /// # Errors
    /// [`OperatorClientError::NoAgreement`].
    pub async fn awaiting(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &Handed),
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
        Ok(self.agree(self.ask_status(StatusPart::Targets), root, progress, awaiting).await?.0)
    }

    /// The plan itself, certified: what any one replica serves is enough.
    ///
    /// # Errors
    /// [`OperatorClientError::NoPlan`].
    pub async fn plan(
        &self,
        awaiting: &AwaitingPlan,
        roots: &Roots,
    ) -> Result<Certified<Plan>, OperatorClientError> {
        let AwaitingPlan { target, seq, plan, .. } = awaiting;
        let before = seq.number().saturating_sub(1);
        let mut answers = self.ask(&format!("/v1/plans?target={target}&after={before}"), 0);
        while answers.next(|_, _| {}).await {
            let served = answers.read(|answer| Some(plans_in(answer, roots)));
            if let Some(found) = served.into_iter().flatten().find(|served| served.digest() == *plan) {
                return Ok(found);
            }
        }
        Err(OperatorClientError::NoPlan(*plan))
    }

    /// The newest counter of an operator's key, and agreed time. Of what the replicas say it is the largest that f + 1 reach, so
    /// no liar moves it, and one that is behind does not hold it back.
    ///
    /// # Errors
    /// [`OperatorClientError::NoAgreement`].
    pub async fn counter_and_time(
        &self,
        key: KeyId,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<(u64, UnixMillis), OperatorClientError> {
        let size = root.committee().size();
        let (needed, enough) = (size.quorum().min(self.given()), self.enough(root));
        let mut answers = self.ask_status(StatusPart::Summary);
        while answers.next(&mut progress).await {
            let said: Vec<&StatusSnapshot> = answers.read(Some);
            if said.len() >= needed || (said.len() >= enough && answers.open(said.len()) == 0) {
                let mut counters: Vec<u64> =
                    said.iter().map(|said| said.counters.get(&key).copied().unwrap_or_default()).collect();
                let mut times: Vec<UnixMillis> = said.iter().map(|said| said.agreed_time_ms).collect();
                counters.sort_unstable_by(|one, other| other.cmp(one));
                times.sort_unstable_by(|one, other| other.cmp(one));
                return Ok((counters[enough - 1], times[enough - 1]));
            }
            if said.len() + answers.open(said.len()) < enough {
                break;
            }
        }
        Err(OperatorClientError::NoAgreement { needed: enough, troubles: answers.troubles() })
    }

    /// Returns the part of their answers on which enough replicas agree, and how many do.
    async fn agree<A, T: Clone + PartialEq>(
        &self,
        mut answers: Answers<A>,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &Handed),
        part: impl Fn(&A) -> T,
    ) -> Result<(T, usize), OperatorClientError> {
        let needed = self.enough(root);
        while answers.next(&mut progress).await {
            let said = answers.read(|answer| Some(part(answer)));
            if let Some((part, said_by)) = agreed(&said, needed) {
                return Ok((part.clone(), said_by));
            }
            if said.len() + answers.open(said.len()) < needed {
                break;
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.troubles() })
    }

    /// The policies in force and the signatures for others, once what enough replicas say is what is waited for.
    /// `progress` hears of the replicas that do not answer.
    ///
    /// # Errors
    /// [`OperatorClientError::NoAgreement`].
    pub async fn policies(
        &self,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&ServedPolicies) -> bool,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<ServedPolicies, OperatorClientError> {
        let needed = self.enough(root);
        let mut answers = self.ask_with(Reader::policies);
        while answers.next(&mut progress).await {
            let said = answers.read(|served| is_awaited(served).then_some(served));
            if let Some((served, _)) = agreed(&said, needed) {
                return Ok(ServedPolicies::clone(served));
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.troubles() })
    }

    /// Waits for certified heads that are these or newer; one a shard. Without marks, for any heads.
    ///
    /// # Errors
    /// [`OperatorClientError::NoHead`].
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

    /// Waits for a certified head that is this one or newer. If the shard `may_not_exist`, returns `None` once enough replicas have none.
    async fn await_head(
        &self,
        mark: HeadMark,
        root: &VerifiedRoot,
        may_not_exist: bool,
    ) -> Result<Option<Certified<Head>>, OperatorClientError> {
        let mut answers = self.ask(&format!("/v1/heads?shard={}", mark.shard), 0);
        let is_awaited = |head: &Certified<Head>| {
            head.document().shard == mark.shard && head.document().number >= mark.number
        };
        while answers.next(|_, _| {}).await {
            let served = answers.read(|answer| Some(heads_in(answer, root).into_iter().find(is_awaited)));
            let answered = served.len();
            let head = served.into_iter().flatten().next();
            if head.is_some() || may_not_exist && answered >= self.enough(root) {
                return Ok(head);
            }
        }
        Err(OperatorClientError::NoHead)
    }

    /// Asks every replica, over and over, each for itself.
    fn ask(&self, path: &str, wait_seconds: u64) -> Answers {
        let bounds =
            Bounds { timeout: ANSWER_TIMEOUT + Duration::from_secs(wait_seconds), body_bytes: ANSWER_BYTES };
        let path: Arc<str> = path.into();
        self.ask_with(move |reader| {
            let path = Arc::clone(&path);
            async move { reader.get(&path, bounds).await }
        })
    }

    /// Polls every replica like [`Self::ask`], for an answer that may take several requests.
    fn ask_with<T: Send + 'static, F: Future<Output = Result<T, Handed>> + Send>(
        &self,
        read: impl Fn(Reader) -> F + Clone + Send + 'static,
    ) -> Answers<T> {
        let (tell, heard) = mpsc::channel(self.given().max(1));
        let mut tasks = JoinSet::new();
        for (place, url) in self.replicas.iter().enumerate() {
            let (client, edge, url) = (self.client.clone(), self.edges[place].clone(), url.clone());
            let (read, tell) = (read.clone(), tell.clone());
            tasks.spawn(async move {
                loop {
                    let answer = read(Reader::new(client.clone(), edge.clone(), url.clone()));
                    if tell.send((place, answer.await)).await.is_err() {
                        break;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        let (replicas, deadline) = (Arc::clone(&self.replicas), self.deadline);
        Answers { _tasks: tasks, heard, latest: BTreeMap::new(), replicas, deadline }
    }
}

/// All replicas' answers to one question. When it is dropped nobody is asked any more.
struct Answers<A = HttpAnswer> {
    _tasks: JoinSet<()>,
    heard: mpsc::Receiver<(usize, Result<A, Handed>)>,
    latest: BTreeMap<usize, Result<A, Handed>>,
    replicas: Arc<[String]>,
    deadline: Instant,
}

impl<A> Answers<A> {
    /// Waits until some replica has answered or does not; `false` at the deadline. `progress` hears the first time that
    /// a replica does not.
    async fn next(&mut self, mut progress: impl FnMut(&str, &Handed)) -> bool {
        let heard = tokio::time::timeout_at(self.deadline, self.heard.recv()).await;
        let Ok(Some((place, answer))) = heard else { return false };
        if let (Err(trouble), None | Some(Ok(_))) = (&answer, self.latest.get(&place)) {
            progress(&self.replicas[place], trouble);
        }
        self.latest.insert(place, answer);
        true
    }

    /// What the replicas say by now, of those whose answer can be read.
    fn read<'a, T>(&'a self, read: impl Fn(&'a A) -> Option<T>) -> Vec<T> {
        self.latest.values().filter_map(|said| read(said.as_ref().ok()?)).collect()
    }

    /// How many replicas may still say what can be read, when so many have.
    fn open(&self, read: usize) -> usize {
        let answered =
            self.latest.values().filter(|said| !matches!(said, Err(Handed::Unanswered(_)))).count();
        debug_assert!(read <= answered, "only what was answered can be read");
        self.replicas.len() - answered
    }

    fn troubles(&self) -> Vec<String> {
        let troubles = self.latest.values().filter_map(|said| match said {
            Err(Handed::Refused(why) | Handed::Unanswered(why)) => Some(why.clone()),
            Err(Handed::Taken) | Ok(_) => None,
        });
        distinct(troubles.collect())
    }
}

/// What at least `enough` say, and how many do.
fn agreed<T: PartialEq>(said: &[T], enough: usize) -> Option<(&T, usize)> {
    said.iter().map(|one| (one, times(one, said))).find(|(_, times)| *times >= enough)
}

fn times<T: PartialEq>(one: &T, said: &[T]) -> usize {
    said.iter().filter(|other| *other == one).count()
}

fn words(handed: &BTreeMap<usize, Handed>, wanted: impl Fn(&Handed) -> bool) -> Vec<String> {
    let words = handed.values().filter(|said| wanted(said)).filter_map(|said| match said {
        Handed::Taken => None,
        Handed::Refused(why) | Handed::Unanswered(why) => Some(why.clone()),
    });
    distinct(words.collect())
}

/// The stops of the targets that are asked about.
fn stops_in(status: &StatusSnapshot, targets: &Selection) -> BTreeMap<TargetId, Vec<StopStatus>> {
    let wanted = |target: &TargetId| match targets {
        Selection::All(_) => true,
        Selection::These(names) => names.contains(target),
    };
    let lines = status.targets.iter().filter(|line| wanted(&line.target));
    lines.map(|line| (line.target.clone(), line.stopped_by.clone())).collect()
}

async fn get(
    client: &HttpClient,
    edge: &SharedEdge,
    url: &str,
    address: &str,
    bounds: Bounds,
) -> Result<HttpAnswer, Handed> {
    let attempt = edge.ready().await;
    let answer = client.get(address, bounds).await;
    end_attempt(attempt, &answer);
    match answer {
        Ok(answer) if answer.status.is_success() => Ok(answer),
        Ok(answer) => Err(failed(url, &answer)),
        Err(error) => Err(Handed::Unanswered(error.to_string())),
    }
}

/// A client's mistake stays one, whatever is tried again; what came too slowly or too often is none.
fn failed(url: &str, answer: &HttpAnswer) -> Handed {
    let words = words_of(answer);
    let passes = matches!(answer.status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
    if answer.status.is_client_error() && !passes {
        Handed::Refused(words)
    } else {
        Handed::Unanswered(format!("{url}: {words}"))
    }
}

async fn hand(client: &HttpClient, edge: &SharedEdge, url: &str, what: &str, body: Vec<u8>) -> Handed {
    post(client, edge, url, what, body).await.map_or_else(|said| said, |_| Handed::Taken)
}

/// The answer of a replica that has taken it.
async fn post(
    client: &HttpClient,
    edge: &SharedEdge,
    url: &str,
    what: &str,
    body: Vec<u8>,
) -> Result<HttpAnswer, Handed> {
    let bounds = Bounds { timeout: ANSWER_TIMEOUT, body_bytes: ANSWER_BYTES };
    let address = format!("{url}/v1/{what}");
    let attempt = edge.ready().await;
    let answer = client.post(&address, "application/json", body, bounds).await;
    end_attempt(attempt, &answer);
    match answer {
        Ok(answer) if answer.status.is_success() => Ok(answer),
        Ok(answer) => Err(failed(url, &answer)),
        Err(error) => Err(Handed::Unanswered(error.to_string())),
    }
}

/// The error that an answer tells, or its status.
fn words_of(answer: &HttpAnswer) -> String {
    #[derive(Deserialize)]
    struct Told {
        error: String,
    }
    let told = serde_json::from_slice::<Told>(&answer.body);
    told.map_or_else(|_| answer.status.to_string(), |told| told.error)
}

fn heads_in(answer: &HttpAnswer, root: &VerifiedRoot) -> Vec<Certified<Head>> {
    let Ok(Heads { heads }) = from_strict_json(&answer.body) else { return Vec::new() };
    let verified = heads.into_iter().map(|head| Certified::verify_envelope(head, root.committee()));
    verified.filter_map(Result::ok).collect()
}

fn plans_in(answer: &HttpAnswer, roots: &Roots) -> Vec<Certified<Plan>> {
    let Ok(Plans { plans }) = from_strict_json(&answer.body) else { return Vec::new() };
    let verified = |plan: Envelope| Certified::verify_of_any(&plan.to_json(), roots.committees());
    plans.into_iter().map(verified).filter_map(Result::ok).collect()
}

/// Replicas that refuse usually say the same.
fn distinct(mut words: Vec<String>) -> Vec<String> {
    words.sort_unstable();
    words.dedup();
    words
}

#[cfg(test)]
mod tests;
