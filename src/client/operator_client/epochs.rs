//! Fetches the newest roots from the replicas, and submits the root that starts the next epoch.
//!
//! Invariant: each root is verified against its predecessor.

use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    OperatorClient, OperatorClientError, SubmitResponse,
    endpoint::RESPONSE_LIMITS,
    pagination::StatusPart,
    poll::{Resource, error_messages},
};
use crate::{
    Agreement, most_frequent,
    roots::{agree_on_successor, append_successors, root_path, successor_path},
};
use quorate_api::{OutdatedAgents, status::StatusSnapshot};
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_knowledge::log::refusal::RootRefusal;
use quorate_runtime::http::client::HttpResponse;
use quorate_types::{Digest, Envelope, TargetId};

/// The time after which a waiting command looks for a new epoch. Most requests are committed sooner.
const EPOCH_CHECK_DELAY: Duration = Duration::from_millis(300);

/// The replicas' peer addresses and the targets without a known agent, as the replicas report them.
#[derive(Clone, Debug, Default)]
pub struct ClusterTopology {
    /// The most commonly reported peer address of each replica, by replica index. An entry is empty if no
    /// replica reports an address.
    pub addresses: Vec<String>,
    /// The targets whose agent has not identified itself to any replica.
    pub unheard: Vec<TargetId>,
}

/// The progress of submitting a root to the replicas.
struct RootSubmission {
    /// The root, with the replicas' signatures that were collected so far.
    signed: VerifiedRoot,
    /// The last response of each replica, by index.
    responses: BTreeMap<usize, SubmitResponse>,
    /// Whether any replica has queued the root for consensus.
    is_queued: bool,
}

impl RootSubmission {
    /// Records the answer of a replica that accepted the root as the successor of `before`.
    fn record_acceptance(&mut self, answer: &HttpResponse, before: &VerifiedRoot) {
        let parsed = parse_root_response(answer, before, &self.signed);
        self.is_queued |= parsed.is_queued;
        if let Some(signed) = parsed.with_more_signatures {
            self.signed = signed;
        }
    }

    fn taken_count(&self) -> usize {
        self.responses.values().filter(|response| **response == SubmitResponse::Taken).count()
    }

    /// Explains why no replica has queued the root as the successor of `before`.
    fn not_queued_error(&self, before: &VerifiedRoot) -> OperatorClientError {
        let mut errors = error_messages(self.responses.values());
        if self.taken_count() > 0 {
            // Some replicas signed the root, but too few to queue it.
            let got = self.signed.count_accepting_replicas(before.committee());
            let needed = before.committee().size().quorum();
            errors.push(RootRefusal::TooFewAccept { got, needed }.to_string());
        }
        if self.responses.values().any(SubmitResponse::is_refusal) {
            OperatorClientError::Refused(errors)
        } else {
            OperatorClientError::Unanswered(errors)
        }
    }
}

impl OperatorClient {
    /// Returns the chain of roots from `pinned` to the newest root that a majority of the replicas serve.
    pub async fn fetch_root_chain(&self, pinned: VerifiedRoot) -> Roots {
        let mut roots = Roots::new(pinned);
        let ask = |newest: &VerifiedRoot| {
            self.poll_path(&successor_path(newest), Resource::Immutable, RESPONSE_LIMITS).round
        };
        append_successors(&mut roots, |_| Agreement::Majority, ask).await;
        roots
    }

    /// Runs `work` while the epoch of `root` lasts. If a majority of the replicas serve its successor first,
    /// `work` is cancelled, and the successor is returned as the error.
    pub(crate) async fn within_epoch<T>(
        &self,
        root: &VerifiedRoot,
        work: impl Future<Output = T>,
    ) -> Result<T, Box<VerifiedRoot>> {
        let successor = async {
            tokio::time::sleep(EPOCH_CHECK_DELAY).await;
            let path = successor_path(root);
            // Accept any status, so that polling continues after a 404: the root may appear later.
            let mut poll = self.poll(move |replica| {
                let path = path.clone();
                async move { replica.get_any_status(&path, RESPONSE_LIMITS).await }
            });
            agree_on_successor(&mut poll.round, root, Agreement::Majority).await
        };
        tokio::select! {
            biased;
            result = work => Ok(result),
            Some(next) = successor => Err(Box::new(next)),
        }
    }

    /// Submits the next root to all replicas and waits until its epoch has started. Returns the number of
    /// replicas that serve the root.
    ///
    /// The epoch counts as started once more than half of the replicas serve the root, or once all responding
    /// replicas do and there are at least f + 1 of them. Calls `progress` whenever a replica's response
    /// changes.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Refused`], [`OperatorClientError::Unanswered`] or
    /// [`OperatorClientError::NotCommitted`].
    pub async fn submit_root(
        &self,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        self.post_root("/v1/roots", before, root, progress).await
    }

    /// Submits a root like [`Self::submit_root`], even if active agents are too old for its rules version.
    pub async fn force_root(
        &self,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        self.post_root("/v1/roots?force=true", before, root, progress).await
    }

    /// Submits `root`, the successor of `before`, to each replica in turn, and waits until its epoch has
    /// started. Returns the number of replicas that serve it.
    async fn post_root(
        &self,
        route: &str,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        let submission = self.post_until_queued(route, before, root, progress).await;
        if !submission.is_queued {
            return Err(submission.not_queued_error(before));
        }
        let served_by = self.await_root_served(before, root).await;
        served_by.ok_or_else(|| OperatorClientError::NotCommitted {
            taken: submission.taken_count(),
            given: self.replica_count(),
            said: error_messages(submission.responses.values()),
        })
    }

    /// Posts `root` to each replica in turn, so that one of them queues it for consensus.
    ///
    /// The root may first need the signatures of a quorum of replicas. One pass collects them, and a second
    /// submits the signed root.
    async fn post_until_queued(
        &self,
        route: &str,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> RootSubmission {
        const MAX_PASSES: usize = 2;
        let mut submission =
            RootSubmission { signed: root.clone(), responses: BTreeMap::new(), is_queued: false };
        for _ in 0..MAX_PASSES {
            for (index, replica) in self.replicas.iter().enumerate() {
                let response = match replica.post(route, submission.signed.envelope().to_json()).await {
                    Ok(answer) => {
                        submission.record_acceptance(&answer, before);
                        SubmitResponse::Taken
                    }
                    Err(response) => response,
                };
                let has_changed = submission.responses.get(&index) != Some(&response);
                if has_changed {
                    progress(&replica.url, &response);
                }
                submission.responses.insert(index, response);
            }
            if submission.is_queued || submission.responses.values().all(SubmitResponse::is_refusal) {
                break;
            }
        }
        submission
    }

    /// Waits until the replicas serve `root`, the successor of `before`, which shows that its epoch has
    /// started. Returns how many serve it, or `None` at the deadline.
    async fn await_root_served(&self, before: &VerifiedRoot, root: &VerifiedRoot) -> Option<usize> {
        let given = self.replica_count();
        let is_root = |response: &&HttpResponse| {
            Envelope::from_json(&response.body)
                .is_ok_and(|served| Digest::of(served.unverified_body()) == root.committee().root())
        };
        let mut poll =
            self.poll_path(&root_path(root.committee().epoch()), Resource::Immutable, RESPONSE_LIMITS);
        while poll.next(|_, _| {}).await {
            let served_by = poll.responses().filter(is_root).count();
            if served_by >= Agreement::Majority.needed(given) {
                return Some(served_by);
            }
            // Replicas that have left the committee no longer respond, so a majority may never be reached.
            // Then f + 1 are enough, if all the others are unreachable.
            let unreachable = poll.pending_count();
            let all_reachable_serve_it = poll.round.have_all_answered() && served_by + unreachable == given;
            if all_reachable_serve_it && served_by >= Agreement::one_honest(before).needed(given) {
                return Some(served_by);
            }
        }
        None
    }

    /// Returns the active agents that do not support this rules version, merged from all replicas that
    /// respond.
    ///
    /// The result is marked `complete` if a quorum of replicas have each run long enough to have seen all
    /// agents that poll them. That is sufficient because a working agent polls at least one replica in every
    /// quorum.
    pub async fn fetch_outdated_agents(&self, root: &VerifiedRoot, rules: u32) -> OutdatedAgents {
        let mut poll = self.poll_path(
            &format!("/v1/outdated-agents?rules={rules}"),
            Resource::Changing,
            RESPONSE_LIMITS,
        );
        while !poll.round.have_all_answered() {
            let is_before_deadline = poll.next(|_, _| {}).await;
            if !is_before_deadline {
                break;
            }
        }
        let reports: Vec<OutdatedAgents> =
            poll.responses().filter_map(|answer| serde_json::from_slice(&answer.body).ok()).collect();
        let targets: BTreeSet<&TargetId> = reports.iter().flat_map(|report| &report.targets).collect();
        let highest_count = reports.iter().map(|report| report.count).max().unwrap_or(0);
        let complete_reports = reports.iter().filter(|report| report.complete).count();
        OutdatedAgents {
            // A replica may count more targets than it lists.
            count: highest_count.max(targets.len()),
            targets: targets.into_iter().cloned().collect(),
            unnamed: reports.iter().any(|report| report.unnamed),
            complete: complete_reports >= root.committee().size().quorum(),
        }
    }

    /// Fetches the replicas' peer addresses, and the targets whose agent has contacted none of the replicas
    /// that responded. An address that stays unknown is an empty string.
    pub async fn fetch_topology(
        &self,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> ClusterTopology {
        let mut poll = self.poll_status(StatusPart::Targets);
        // Start with the addresses in the root, because a cluster's only replica has no peer to report its
        // address.
        let stated = root.root().replicas.iter().map(|replica| replica.address.clone().unwrap_or_default());
        let mut addresses = Vec::from_iter(stated);
        let mut has_agent = BTreeMap::new();
        while poll.next(&mut progress).await {
            for line in poll.responses().flat_map(|status| &status.targets) {
                // `agent_asked_ms` is when the target's agent last polled this replica.
                let has_polled_any = has_agent.entry(line.target.clone()).or_insert(false);
                *has_polled_any |= line.agent_asked_ms.is_some();
            }
            for (index, address) in root.committee().replicas().zip(&mut addresses) {
                if let Some(reported) = most_reported_address(poll.responses(), &index.to_string()) {
                    *address = reported;
                }
            }
            // A replica reports only its peers, so it takes two responses to cover every address.
            let has_all_addresses = poll.responses().count() > 1 && !addresses.iter().any(String::is_empty);
            if poll.pending_count() == 0 || has_all_addresses {
                break;
            }
        }
        let unheard = has_agent.into_iter().filter(|(_, has_agent)| !has_agent).map(|(target, _)| target);
        ClusterTopology { addresses, unheard: unheard.collect() }
    }
}

/// Returns the peer address that most of the `statuses` report for the replica with this name.
fn most_reported_address<'a>(
    statuses: impl Iterator<Item = &'a StatusSnapshot>,
    replica: &str,
) -> Option<String> {
    let mut peers = Vec::from_iter(statuses.flat_map(|status| &status.peers));
    peers.retain(|peer| peer.replica == replica && !peer.address.is_empty());
    let (peer, _count) = most_frequent(&peers, |peer| &peer.address)?;
    Some(peer.address.clone())
}

/// What a replica did with a submitted root.
struct RootResponse {
    /// Whether the replica queued the root for consensus.
    is_queued: bool,
    /// The replica's copy of the root, if it has more replica signatures than the submitted one.
    with_more_signatures: Option<VerifiedRoot>,
}

/// Parses a replica's response to the submitted root `next`, the successor of `before`. A malformed response
/// counts as not queued. The root in the response is kept only if it is `next` with more replicas'
/// signatures.
fn parse_root_response(answer: &HttpResponse, before: &VerifiedRoot, next: &VerifiedRoot) -> RootResponse {
    #[derive(Deserialize)]
    struct SubmitRootResponse {
        status: String,
        envelope: Option<Envelope>,
    }
    let Ok(SubmitRootResponse { status, envelope }) = serde_json::from_slice(&answer.body) else {
        return RootResponse { is_queued: false, with_more_signatures: None };
    };
    let signed = envelope.and_then(|envelope| {
        VerifiedRoot::verify_successor(before.as_predecessor(), &envelope.to_json()).ok()
    });
    let signatures = |root: &VerifiedRoot| root.count_accepting_replicas(before.committee());
    let is_same_root = |root: &VerifiedRoot| root.committee().root() == next.committee().root();
    // `accepted` means that the replica has only added its signature.
    let is_queued = status != "accepted";
    let with_more_signatures =
        signed.filter(|signed| is_same_root(signed) && signatures(signed) > signatures(next));
    RootResponse { is_queued, with_more_signatures }
}
