//! Roots: the newest that replicas serve, and one that is to begin the next epoch.
//!
//! Invariant: each root is verified against the one before it.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

use super::{Handed, OperatorClient, OperatorClientError, StatusPart, agreed, post, times, words};
use crate::{
    OutdatedAgents,
    status::{PeerStatus, StatusSnapshot},
};
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_knowledge::log::refusal::RootRefusal;
use quorate_runtime::http::client::HttpAnswer;
use quorate_types::{Digest, Envelope, TargetId};

/// What replicas know of each other and of agents.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Where each replica reaches the others, by their places, as most of them say; empty where nobody does.
    pub addresses: Vec<String>,
    /// The targets whose agent has told none of them its name.
    pub unheard: Vec<TargetId>,
}

impl OperatorClient {
    /// The roots from this one to the newest that more than half of the given replicas serve.
    pub async fn roots_after(&self, pinned: VerifiedRoot) -> Roots {
        let (majority, mut roots) = (self.given() / 2 + 1, Roots::new(pinned));
        loop {
            let newest = roots.newest();
            let next = newest.committee().epoch().next();
            let mut answers = self.ask(&format!("/v1/roots/{next}"), 0);
            let mut found = None;
            while found.is_none() && answers.next(|_, _| {}).await {
                let read = |answer: &HttpAnswer| VerifiedRoot::following(newest.before(), &answer.body).ok();
                let served = answers.read(read);
                found = agreed(&served, majority).map(|(root, _)| root.clone());
                let most = served.iter().map(|one| times(one, &served)).max().unwrap_or(0);
                if most + answers.open(served.len()) < majority {
                    break;
                }
            }
            match found {
                Some(next) => roots.push(next),
                None => return roots,
            }
        }
    }

    /// Hands the next root to all replicas and waits until its epoch has begun: until more than half of them serve it, or
    /// all that answer, if those are f + 1. `progress`
    /// hears what each replica newly says to it.
    ///
    /// # Errors
    /// [`OperatorClientError::Refused`], [`OperatorClientError::Unanswered`] and [`OperatorClientError::NotCommitted`].
    pub async fn submit_root(
        &self,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &Handed),
    ) -> Result<usize, OperatorClientError> {
        self.post_root("roots", before, root, progress).await
    }

    /// Submits a root like [`Self::submit_root`], even if active agents are too old for its rules.
    ///
    /// # Errors
    /// Those of [`Self::submit_root`].
    pub async fn force_root(
        &self,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        progress: impl FnMut(&str, &Handed),
    ) -> Result<usize, OperatorClientError> {
        self.post_root("roots?force=true", before, root, progress).await
    }

    async fn post_root(
        &self,
        route: &str,
        before: &VerifiedRoot,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<usize, OperatorClientError> {
        let (majority, mut handed) = (self.given() / 2 + 1, BTreeMap::new());
        let (mut signed, mut is_queued) = (root.clone(), false);
        // At most twice: a replica that cannot have it ordered before others accept it adds its signature.
        for _ in 0..2 {
            for (place, url) in self.replicas.iter().enumerate() {
                let body = signed.envelope().to_json();
                let said = match post(&self.client, &self.edges[place], url, route, body).await {
                    Ok(answer) => {
                        let (is_ordered, more) = read(&answer, before, &signed);
                        is_queued |= is_ordered;
                        signed = more.unwrap_or(signed);
                        Handed::Taken
                    }
                    Err(said) => said,
                };
                if handed.get(&place) != Some(&said) {
                    progress(url, &said);
                }
                handed.insert(place, said);
            }
            let have_all_refused = handed.values().all(|said| matches!(said, Handed::Refused(_)));
            if is_queued || have_all_refused {
                break;
            }
        }
        let count = |of: fn(&Handed) -> bool| handed.values().filter(|said| of(said)).count();
        let (taken, refused) =
            (count(|said| matches!(said, Handed::Taken)), count(|said| matches!(said, Handed::Refused(_))));
        if !is_queued {
            let mut said = words(&handed, |_| true);
            let (got, needed) = (signed.accepted_by(before.committee()), before.committee().size().quorum());
            said.extend((taken > 0).then(|| RootRefusal::TooFewAccept { got, needed }.to_string()));
            return Err(if refused > 0 {
                OperatorClientError::Refused(said)
            } else {
                OperatorClientError::Unanswered(said)
            });
        }
        let mut answers = self.ask(&format!("/v1/roots/{}", root.committee().epoch()), 0);
        while answers.next(|_, _| {}).await {
            let is_it = |answer: &HttpAnswer| {
                let served = Envelope::from_json(&answer.body).ok()?;
                (Digest::of(served.unverified_body()) == root.committee().root()).then_some(())
            };
            let served_by = answers.read(is_it).len();
            // Replicas that have left answer no more, so a majority of the given ones may never serve it.
            let all_that_answer =
                answers.latest.len() == self.given() && served_by + answers.open(served_by) == self.given();
            if served_by >= majority || all_that_answer && served_by >= self.enough(before) {
                return Ok(served_by);
            }
        }
        let said = words(&handed, |_| true);
        Err(OperatorClientError::NotCommitted { taken, given: self.given(), said })
    }

    /// Returns the active agents that cannot follow these rules, merged from all replicas that answer.
    ///
    /// The result is `complete` if a quorum's answers are: every quorum includes a replica that a working agent polls.
    pub async fn outdated_agents(&self, root: &VerifiedRoot, rules: u32) -> OutdatedAgents {
        let mut answers = self.ask(&format!("/v1/outdated-agents?rules={rules}"), 0);
        while answers.latest.len() < self.given() && answers.next(|_, _| {}).await {}
        let all: Vec<OutdatedAgents> = answers.read(|answer| serde_json::from_slice(&answer.body).ok());
        let targets: BTreeSet<&TargetId> = all.iter().flat_map(|one| &one.targets).collect();
        OutdatedAgents {
            count: all.iter().map(|one| one.count).fold(targets.len(), usize::max),
            targets: targets.into_iter().cloned().collect(),
            unnamed: all.iter().any(|one| one.unnamed),
            complete: all.iter().filter(|one| one.complete).count() >= root.committee().size().quorum(),
        }
    }

    /// Where the replicas reach each other, and which targets' agents they know.
    pub async fn surroundings(
        &self,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Surroundings {
        let size = root.committee().size().replicas();
        let mut answers = self.ask_status(StatusPart::Targets);
        let mut addresses = vec![String::new(); size];
        let mut has_agent = BTreeMap::new();
        while answers.next(&mut progress).await {
            let said: Vec<&StatusSnapshot> = answers.read(Some);
            for line in said.iter().flat_map(|said| &said.targets) {
                *has_agent.entry(line.target.clone()).or_insert(false) |= line.agent_asked_ms.is_some();
            }
            let peers: Vec<_> = said.iter().flat_map(|said| &said.peers).collect();
            for (place, address) in root.committee().replicas().zip(&mut addresses) {
                let of_place =
                    |peer: &&&PeerStatus| peer.replica == place.to_string() && !peer.address.is_empty();
                let named: Vec<String> =
                    peers.iter().filter(of_place).map(|peer| peer.address.clone()).collect();
                if let Some(most) = named.iter().max_by_key(|one| times(*one, &named)) {
                    address.clone_from(most);
                }
            }
            if answers.open(said.len()) == 0 || said.len() > 1 && addresses.iter().all(|it| !it.is_empty()) {
                break;
            }
        }
        let unheard = has_agent.into_iter().filter(|(_, has_agent)| !has_agent).map(|(target, _)| target);
        Surroundings { addresses, unheard: unheard.collect() }
    }
}

/// Whether a replica has the root ordered, or gives it back with its signature, which then counts.
fn read(answer: &HttpAnswer, before: &VerifiedRoot, next: &VerifiedRoot) -> (bool, Option<VerifiedRoot>) {
    #[derive(Deserialize)]
    struct Answer {
        status: String,
        envelope: Option<Envelope>,
    }
    let Ok(Answer { status, envelope }) = serde_json::from_slice(&answer.body) else { return (false, None) };
    let signed = envelope.and_then(|it| VerifiedRoot::following(before.before(), &it.to_json()).ok());
    let more = |root: &VerifiedRoot| root.accepted_by(before.committee());
    let is_it = |root: &VerifiedRoot| root.committee().root() == next.committee().root();
    (status != "accepted", signed.filter(|signed| is_it(signed) && more(signed) > more(next)))
}
