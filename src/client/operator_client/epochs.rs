//! Fetches the newest roots from the replicas, and submits the root that starts the next epoch.
//!
//! Invariant: each root is verified against its predecessor.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

use super::{
    OperatorClient, OperatorClientError, StatusPart, SubmitResponse, count_equal, error_messages,
    find_agreed_value, post,
};
use quorate_api::{
    OutdatedAgents,
    status::{PeerStatus, StatusSnapshot},
};
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_knowledge::log::refusal::RootRefusal;
use quorate_runtime::http::client::HttpResponse;
use quorate_types::{Digest, Envelope, TargetId};

/// The replicas' peer addresses and the targets without a known agent, as the replicas report them.
#[derive(Clone, Debug, Default)]
pub struct ClusterTopology {
    /// The most commonly reported peer address of each replica, by replica index. An entry is empty if no
    /// replica reports an address.
    pub addresses: Vec<String>,
    /// The targets whose agent has not identified itself to any replica.
    pub unheard: Vec<TargetId>,
}

impl OperatorClient {
    /// Returns the chain of roots from `pinned` to the newest root that more than half of the given replicas
    /// serve.
    pub async fn fetch_root_chain(&self, pinned: VerifiedRoot) -> Roots {
        let (majority, mut roots) = (self.replica_count() / 2 + 1, Roots::new(pinned));
        loop {
            let newest = roots.newest_root();
            let next = newest.committee().epoch().next();
            let mut answers = self.poll(&format!("/v1/roots/{next}"), 0);
            let mut found = None;
            while found.is_none() && answers.next(|_, _| {}).await {
                let read = |answer: &HttpResponse| {
                    VerifiedRoot::verify_successor(newest.as_predecessor(), &answer.body).ok()
                };
                let served = answers.filter_map_responses(read);
                found = find_agreed_value(&served, majority).map(|(root, _)| root.clone());
                let most = served.iter().map(|one| count_equal(one, &served)).max().unwrap_or(0);
                if most + answers.pending_count(served.len()) < majority {
                    break;
                }
            }
            match found {
                Some(next) => roots.push(next),
                None => return roots,
            }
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
        self.post_root("roots", before, root, progress).await
    }

    /// Submits a root like [`Self::submit_root`], even if active agents are too old for its rules version.
    pub async fn force_root(
        &self,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        self.post_root("roots?force=true", before, root, progress).await
    }

    async fn post_root(
        &self,
        route: &str,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<usize, OperatorClientError> {
        let (majority, mut handed) = (self.replica_count() / 2 + 1, BTreeMap::new());
        let (mut signed, mut is_queued) = (root.clone(), false);
        // At most two rounds. A replica that cannot submit the root to consensus until others have accepted
        // it adds its signature in the first round.
        for _ in 0..2 {
            for (index, url) in self.replicas.iter().enumerate() {
                let body = signed.envelope().to_json();
                let response = match post(&self.client, &self.breakers[index], url, route, body).await {
                    Ok(answer) => {
                        let (is_ordered, more) = parse_root_response(&answer, before, &signed);
                        is_queued |= is_ordered;
                        signed = more.unwrap_or(signed);
                        SubmitResponse::Taken
                    }
                    Err(response) => response,
                };
                if handed.get(&index) != Some(&response) {
                    progress(url, &response);
                }
                handed.insert(index, response);
            }
            let have_all_refused =
                handed.values().all(|response| matches!(response, SubmitResponse::Refused(_)));
            if is_queued || have_all_refused {
                break;
            }
        }
        let count = |of: fn(&SubmitResponse) -> bool| handed.values().filter(|response| of(response)).count();
        let (taken, refused) = (
            count(|response| matches!(response, SubmitResponse::Taken)),
            count(|response| matches!(response, SubmitResponse::Refused(_))),
        );
        if !is_queued {
            let mut response = error_messages(&handed, |_| true);
            let (got, needed) =
                (signed.count_accepting_replicas(before.committee()), before.committee().size().quorum());
            response.extend((taken > 0).then(|| RootRefusal::TooFewAccept { got, needed }.to_string()));
            return Err(if refused > 0 {
                OperatorClientError::Refused(response)
            } else {
                OperatorClientError::Unanswered(response)
            });
        }
        let mut answers = self.poll(&format!("/v1/roots/{}", root.committee().epoch()), 0);
        while answers.next(|_, _| {}).await {
            let is_it = |answer: &HttpResponse| {
                let served = Envelope::from_json(&answer.body).ok()?;
                (Digest::of(served.unverified_body()) == root.committee().root()).then_some(())
            };
            let served_by = answers.filter_map_responses(is_it).len();
            // Replicas that have left the committee no longer respond, so the root may never reach a majority
            // of the given replicas.
            let all_that_answer = answers.latest.len() == self.replica_count()
                && served_by + answers.pending_count(served_by) == self.replica_count();
            if served_by >= majority || all_that_answer && served_by >= self.agreement_threshold(before) {
                return Ok(served_by);
            }
        }
        let response = error_messages(&handed, |_| true);
        Err(OperatorClientError::NotCommitted { taken, given: self.replica_count(), said: response })
    }

    /// Returns the active agents that do not support this rules version, merged from all replicas that
    /// respond.
    ///
    /// The result is marked `complete` if a quorum of replicas have each run long enough to have seen all
    /// agents that poll them. That is sufficient because a working agent polls at least one replica in every
    /// quorum.
    pub async fn fetch_outdated_agents(&self, root: &VerifiedRoot, rules: u32) -> OutdatedAgents {
        let mut answers = self.poll(&format!("/v1/outdated-agents?rules={rules}"), 0);
        while answers.latest.len() < self.replica_count() && answers.next(|_, _| {}).await {}
        let all: Vec<OutdatedAgents> =
            answers.filter_map_responses(|answer| serde_json::from_slice(&answer.body).ok());
        let targets: BTreeSet<&TargetId> = all.iter().flat_map(|one| &one.targets).collect();
        OutdatedAgents {
            count: all.iter().map(|one| one.count).fold(targets.len(), usize::max),
            targets: targets.into_iter().cloned().collect(),
            unnamed: all.iter().any(|one| one.unnamed),
            complete: all.iter().filter(|one| one.complete).count() >= root.committee().size().quorum(),
        }
    }

    /// Fetches the replicas' peer addresses, and the targets whose agent has not contacted any replica.
    pub async fn fetch_topology(
        &self,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> ClusterTopology {
        let size = root.committee().size().replicas();
        let mut answers = self.poll_status(StatusPart::Targets);
        let mut addresses = vec![String::new(); size];
        let mut has_agent = BTreeMap::new();
        while answers.next(&mut progress).await {
            let response: Vec<&StatusSnapshot> = answers.filter_map_responses(Some);
            for line in response.iter().flat_map(|response| &response.targets) {
                *has_agent.entry(line.target.clone()).or_insert(false) |= line.agent_asked_ms.is_some();
            }
            let peers: Vec<_> = response.iter().flat_map(|response| &response.peers).collect();
            for (index, address) in root.committee().replicas().zip(&mut addresses) {
                let of_place =
                    |peer: &&&PeerStatus| peer.replica == index.to_string() && !peer.address.is_empty();
                let named: Vec<String> =
                    peers.iter().filter(of_place).map(|peer| peer.address.clone()).collect();
                if let Some(most) = named.iter().max_by_key(|one| count_equal(*one, &named)) {
                    address.clone_from(most);
                }
            }
            if answers.pending_count(response.len()) == 0
                || response.len() > 1 && addresses.iter().all(|it| !it.is_empty())
            {
                break;
            }
        }
        let unheard = has_agent.into_iter().filter(|(_, has_agent)| !has_agent).map(|(target, _)| target);
        ClusterTopology { addresses, unheard: unheard.collect() }
    }
}

/// Parses a replica's response to the submitted root `next`. Returns whether the replica queued the root for
/// consensus. Also returns the replica's copy of the root, if that copy has more replica signatures than
/// `next`.
fn parse_root_response(
    answer: &HttpResponse,
    before: &VerifiedRoot,
    next: &VerifiedRoot,
) -> (bool, Option<VerifiedRoot>) {
    #[derive(Deserialize)]
    struct SubmitRootResponse {
        status: String,
        envelope: Option<Envelope>,
    }
    let Ok(SubmitRootResponse { status, envelope }) = serde_json::from_slice(&answer.body) else {
        return (false, None);
    };
    let signed =
        envelope.and_then(|it| VerifiedRoot::verify_successor(before.as_predecessor(), &it.to_json()).ok());
    let more = |root: &VerifiedRoot| root.count_accepting_replicas(before.committee());
    let is_it = |root: &VerifiedRoot| root.committee().root() == next.committee().root();
    (status != "accepted", signed.filter(|signed| is_it(signed) && more(signed) > more(next)))
}
