//! [`OperatorClient`] reads the current state from all replicas, submits a signed request to them, and waits
//! for its outcome and for the certified heads that reflect it.
//!
//! It does not trust any single replica:
//!
//! - It accepts the current state or an outcome once f+1 replicas return the same value (or all given
//!   replicas, if there are fewer).
//! - It accepts a head only if the head verifies against the root.
//! - It accepts a first root that was not pinned once more than half of the given replicas serve it.
//!
//! Each replica is polled independently, so an unresponsive, slow or malicious replica cannot delay a result
//! that the others agree on. The responses needed for a signed request do not grow with the fleet, unless the
//! replica runs an earlier release. Invariant: every wait ends at the deadline.

mod conduct;
mod delivery;
mod epochs;
pub(crate) mod pagination;
mod poll;
mod suspension;

pub use epochs::ClusterTopology;
pub(crate) use poll::{RESPONSE_LIMITS, error_message};

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use self::{
    pagination::{PageReader, StatusPart},
    poll::{Endpoint, Resource},
};
use crate::{Agreement, ReplicaClient, roots::root_path};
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
    http::client::{HttpClient, HttpResponse},
};
use quorate_types::{
    CycleNumber, Digest, Envelope, Epoch, HeadNumber, KeyId, Millis, Shard, TargetId, UnixMillis,
    from_strict_json,
};

/// The retry limits for a replica that did not respond or could not accept a request. The backoff is short
/// because an operator is waiting.
const RETRY_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 4,
    first: Millis::new(200),
    longest: Millis::from_secs(2),
    longest_asked: Millis::from_secs(2),
};
/// A client that sends an operator's queries and requests to several replicas and compares their responses.
#[derive(Clone, Debug)]
pub struct OperatorClient {
    replicas: Arc<[Endpoint]>,
    deadline: Instant,
}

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
        needed: usize,
        /// The errors of the replicas that returned no result.
        troubles: Vec<String>,
    },
    /// No replica serves the plan that awaits approval with a valid certificate.
    #[error("no replica serves plan {0} with a certificate that verifies against the root")]
    NoPlan(Digest),
    #[error("the cluster has no target {0}")]
    UnknownTarget(TargetId),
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
    NotCommitted { taken: usize, given: usize, said: Vec<String> },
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
    const fn is_retried(&self) -> bool {
        matches!(self, Self::Unanswered(_))
    }

    const fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    fn error(&self) -> Option<&str> {
        match self {
            Self::Taken => None,
            Self::Refused(why) | Self::Unanswered(why) => Some(why),
        }
    }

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
    pub stops: BTreeMap<TargetId, Vec<StopStatus>>,
    /// The number of replicas that had returned this result when the client accepted it.
    pub said_by: usize,
}

/// A logged plan that agents may not apply until operators have approved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitingPlan {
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
        let urls: BTreeSet<&str> = replicas.iter().map(|url| url.trim_end_matches('/')).collect();
        let client = client.direct();
        let endpoint = |url: &str| Endpoint {
            client: client.clone(),
            breaker: SharedCircuitBreaker::new(url, RETRY_LIMITS),
            url: url.to_owned(),
        };
        Self { replicas: urls.into_iter().map(endpoint).collect(), deadline: Instant::now() + patience }
    }

    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    pub fn replica_clients(&self) -> impl Iterator<Item = ReplicaClient> {
        self.replicas.iter().map(|replica| ReplicaClient::new(replica.client.clone(), &replica.url))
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

    /// Fetches the root of epoch 1, as served by more than half of the given replicas. Calls `progress` for
    /// replicas that fail to respond.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Root`] as soon as no root can reach a majority.
    pub async fn fetch_first_root(
        &self,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ServedRoot, OperatorClientError> {
        let mut poll = self.poll_path(&root_path(Epoch::new(1)), Resource::Immutable, RESPONSE_LIMITS);
        let verify = |response: &HttpResponse| VerifiedRoot::verify_first(&response.body).ok();
        if let Ok((root, served_by)) = poll.agree(Agreement::Majority, progress, verify).await {
            return Ok(ServedRoot { root, served_by });
        }
        let failures = poll.errors().join("; ");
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
        let stops = |status: &StatusSnapshot| Some(collect_active_stops(status, targets));
        let (stops, confirmed_by) =
            self.poll_status(part).agree(Agreement::one_honest(root), progress, stops).await?;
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
            Some(status.targets.iter().map(|line| (line.target.clone(), line.agents.clone())).collect())
        };
        Ok(self
            .poll_status(StatusPart::Targets)
            .agree(Agreement::one_honest(root), progress, agents)
            .await?
            .0)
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
            Some(awaiting)
        };
        Ok(self
            .poll_status(StatusPart::Targets)
            .agree(Agreement::one_honest(root), progress, awaiting)
            .await?
            .0)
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
        let path = format!("/v1/plans?target={target}&after={before}");
        let mut poll = self.poll_path(&path, Resource::Changing, RESPONSE_LIMITS);
        while poll.next(|_, _| {}).await {
            let mut served = poll.responses().flat_map(|answer| parse_certified_plans(answer, roots));
            if let Some(found) = served.find(|served| served.digest() == *plan) {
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
        let quorum = Agreement::Quorum(root.committee().size()).needed(self.replica_count());
        let enough = Agreement::one_honest(root).needed(self.replica_count());
        let mut poll = self.poll_status(StatusPart::Summary);
        while poll.next(&mut progress).await && !poll.is_hopeless(enough) {
            let answered = poll.responses().count();
            if answered >= quorum || (answered >= enough && poll.pending_count() == 0) {
                let counter =
                    |status: &StatusSnapshot| status.counters.get(&key).copied().unwrap_or_default();
                let mut counters = Vec::from_iter(poll.responses().map(counter));
                let mut times = Vec::from_iter(poll.responses().map(|status| status.agreed_time_ms));
                counters.sort_unstable();
                times.sort_unstable();
                return Ok((counters[answered - enough], times[answered - enough]));
            }
        }
        Err(poll.no_agreement(enough))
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
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ServedPolicies, OperatorClientError> {
        let awaited = |served: &ServedPolicies| is_awaited(served).then(|| served.clone());
        let mut poll = self.poll(|replica| PageReader::new(replica).fetch_policies());
        Ok(poll.agree(Agreement::one_honest(root), progress, awaited).await?.0)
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
        let mut poll =
            self.poll_path(&format!("/v1/heads?shard={}", mark.shard), Resource::Changing, RESPONSE_LIMITS);
        let needed = Agreement::one_honest(root).needed(self.replica_count());
        let is_awaited = |head: &Certified<Head>| {
            head.document().shard == mark.shard && head.document().number >= mark.number
        };
        while poll.next(|_, _| {}).await {
            let head =
                poll.responses().flat_map(|answer| parse_certified_heads(answer, root)).find(is_awaited);
            if head.is_some() || may_not_exist && poll.responses().count() >= needed {
                return Ok(head);
            }
        }
        Err(OperatorClientError::NoHead)
    }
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

#[cfg(test)]
mod tests;
