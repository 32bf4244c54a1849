//! Reads the first root, stops, agents, plans, policies and heads from all replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    OperatorClient, OperatorClientError, SubmitResponse,
    endpoint::RESPONSE_LIMITS,
    pagination::{PageReader, StatusPart},
    poll::Resource,
};
use crate::{Agreement, roots::root_path};
use quorate_api::{
    HeadMark, Heads, Plans, ServedPolicies, routes,
    status::{AwaitedApprovals, RemovedStops, StatusSnapshot, StopStatus, TargetStatus},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::Plan,
    root::{Roots, VerifiedRoot},
};
use quorate_knowledge::operator_request::TargetSelection;
use quorate_runtime::http::client::HttpResponse;
use quorate_types::{
    CycleNumber, Digest, Envelope, Epoch, HeadNumber, KeyId, Shard, TargetId, UnixMillis, from_strict_json,
};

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

/// Whether a shard is known to have a head.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HeadPresence {
    Certain,
    Unknown,
}

impl OperatorClient {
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

    /// Fetches the active stops of these targets, including removed ones. Calls `progress` for replicas that fail to respond.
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
        let stops_in = |status: &StatusSnapshot| Some(collect_active_stops(status, targets));
        let (mut stops, confirmed_by) =
            self.poll_status(part).agree(Agreement::one_honest(root), progress, stops_in).await?;
        // A status omits removed targets, whose stops come from another route.
        let may_be_removed = match targets {
            TargetSelection::All(_) => true,
            // `stops` has an entry for each name that the status lists.
            TargetSelection::These(names) => names.len() > stops.len(),
        };
        if may_be_removed {
            let empty_if_not_found = |removed: Option<RemovedStops>| Some(removed.unwrap_or_default());
            let removed =
                self.fetch_agreed(routes::REMOVED_STOPS.to_owned(), root, empty_if_not_found).await?;
            stops.extend(removed.stops.into_iter().filter(|(target, _)| is_selected(targets, target)));
        }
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
        self.poll_status(StatusPart::Targets).confirm(root, progress, agents).await
    }

    /// Fetches the plans that await approval. Calls `progress` for replicas that fail to respond.
    pub async fn fetch_pending_plans(
        &self,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<Vec<AwaitingPlan>, OperatorClientError> {
        let awaiting_plans = |status: &StatusSnapshot| {
            let mut awaiting = Vec::new();
            for TargetStatus { target, seq, plan, awaits, .. } in &status.targets {
                // `awaits` is set only while the target's newest plan lacks approvals.
                if let Some(awaits) = awaits.clone() {
                    awaiting.push(AwaitingPlan { target: target.clone(), seq: *seq, plan: *plan, awaits });
                }
            }
            // Replicas of earlier releases list targets in another order.
            awaiting.sort_by(|one, other| one.target.cmp(&other.target));
            Some(awaiting)
        };
        self.poll_status(StatusPart::Targets).confirm(root, progress, awaiting_plans).await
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
        // `after` is exclusive, so start from the preceding cycle.
        let previous_cycle = seq.number().saturating_sub(1);
        let path = format!("/v1/plans?target={target}&after={previous_cycle}");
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
        let weak_quorum = Agreement::one_honest(root).needed(self.replica_count()); // f + 1
        let mut poll = self.poll_status(StatusPart::Summary);
        while poll.next(&mut progress).await && !poll.is_hopeless(weak_quorum) {
            let answered = poll.responses().count();
            // Prefer a quorum of answers, which is more up to date. Settle for f + 1 if no more will arrive.
            if answered >= quorum || (answered >= weak_quorum && poll.pending_count() == 0) {
                let counter =
                    |status: &StatusSnapshot| status.counters.get(&key).copied().unwrap_or_default();
                let mut counters = Vec::from_iter(poll.responses().map(counter));
                let mut times = Vec::from_iter(poll.responses().map(|status| status.agreed_time_ms));
                counters.sort_unstable();
                times.sort_unstable();
                // In ascending order, this index has the (f + 1)th largest value.
                return Ok((counters[answered - weak_quorum], times[answered - weak_quorum]));
            }
        }
        Err(poll.no_agreement(weak_quorum))
    }

    /// Returns whether a key had reached this counter when the epoch of `root` started, or has since.
    pub(crate) async fn has_used_counter(
        &self,
        key: KeyId,
        counter: u64,
        root: &VerifiedRoot,
    ) -> Result<bool, OperatorClientError> {
        let has_used = |status: &StatusSnapshot| {
            // Wait for a replica that is still in an earlier epoch, or has no agreed time yet: its counters
            // may be old.
            let has_state =
                status.epoch >= root.committee().epoch() && status.agreed_time_ms > UnixMillis::ZERO;
            has_state.then(|| status.counters.get(&key).is_some_and(|newest| *newest >= counter))
        };
        let mut poll = self.poll_status(StatusPart::Summary);
        poll.confirm(root, |_, _| {}, has_used).await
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
        let mut poll = self.poll(|replica| PageReader::new(replica).fetch_policies()).outlasting_refusals();
        poll.confirm(root, progress, awaited).await
    }

    /// Waits, for each shard and head number in `marks`, for a certified head of that shard with at least
    /// that number. If `marks` is empty, fetches any certified head of every shard.
    pub async fn await_heads(
        &self,
        marks: &[HeadMark],
        root: &VerifiedRoot,
    ) -> Result<Vec<Certified<Head>>, OperatorClientError> {
        let mut heads = Vec::new();
        if marks.is_empty() {
            // The number of shards is unknown, so stop at one without a head. Shard 0 always exists.
            for shard in 0..=u16::MAX {
                let any_head = HeadMark { shard: Shard::new(shard), number: HeadNumber::ZERO };
                let presence = if shard == 0 { HeadPresence::Certain } else { HeadPresence::Unknown };
                let Some(head) = self.await_head(any_head, root, presence).await? else { break };
                heads.push(head);
            }
        } else {
            for mark in marks {
                heads.extend(self.await_head(*mark, root, HeadPresence::Certain).await?);
            }
        }
        Ok(heads)
    }

    /// Waits for a certified head with the shard in `mark` and at least the head number in `mark`. If
    /// `presence` is unknown, returns `None` once f + 1 replicas have responded without one.
    async fn await_head(
        &self,
        mark: HeadMark,
        root: &VerifiedRoot,
        presence: HeadPresence,
    ) -> Result<Option<Certified<Head>>, OperatorClientError> {
        let mut poll =
            self.poll_path(&format!("/v1/heads?shard={}", mark.shard), Resource::Changing, RESPONSE_LIMITS);
        let needed = Agreement::one_honest(root).needed(self.replica_count());
        let is_awaited = |head: &Certified<Head>| {
            head.document().shard == mark.shard && head.document().number >= mark.number
        };
        let mut checked_digests = BTreeSet::new();
        while poll.next(|_, _| {}).await {
            // Verify each distinct response only once.
            for answer in poll.responses() {
                let is_new = checked_digests.insert(Digest::of(&answer.body));
                if is_new && let Some(head) = parse_certified_heads(answer, root).into_iter().find(is_awaited)
                {
                    return Ok(Some(head));
                }
            }
            let is_confirmed_absent = presence == HeadPresence::Unknown && poll.responses().count() >= needed;
            if is_confirmed_absent {
                return Ok(None);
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
    let lines = status.targets.iter().filter(|line| is_selected(targets, &line.target));
    lines.map(|line| (line.target.clone(), line.stopped_by.clone())).collect()
}

fn is_selected(targets: &TargetSelection, target: &TargetId) -> bool {
    match targets {
        TargetSelection::All(_) => true,
        TargetSelection::These(names) => names.contains(target),
    }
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
