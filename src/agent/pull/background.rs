//! Fetches rosters (each shard's targets with their owners and agent keys) and patterns, and sends object lists and
//! reports of the targets' observed states.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;

use super::{AgentReplicaClient, FetchedRoster, RESPONSE_TIMEOUT};
use quorate_api::{
    StateReportResponse,
    patterns::{ServedPattern, ServedPatterns},
    routes,
};
use quorate_client::most_frequent;
use quorate_documents::roster::MAX_ROSTER_BYTES;
use quorate_runtime::http::client::ResponseLimits;
use quorate_types::{Digest, Envelope, MAX_ENVELOPE_BYTES, Shard, TargetId};

impl AgentReplicaClient {
    /// Fetches a shard's roster, which lists its targets with their owners and agent keys (rule AGENT-11).
    /// `digest` is the roster digest in the shard's head. Heads before rules version 3 have none.
    pub(crate) async fn fetch_roster(&self, shard: Shard, digest: Option<Digest>) -> FetchedRoster {
        let limits = ResponseLimits { timeout: 5 * RESPONSE_TIMEOUT, body_bytes: MAX_ROSTER_BYTES };
        let mut responses =
            self.ask(&self.endpoints().background, &format!("/v1/rosters/{shard}"), None, limits);
        let mut count_by_digest = BTreeMap::<Digest, usize>::new();
        let mut unsupported = 0;
        while let Some((_, response)) = responses.next().await {
            let Ok(response) = response else { continue };
            // Earlier releases return 403 to an agent's token on any unknown route.
            if matches!(response.status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) {
                unsupported += 1;
            }
            let served_digest = Digest::of(&response.body);
            let equal_responses = count_by_digest.entry(served_digest).or_default();
            *equal_responses += 1;
            // A certified digest proves one copy. Without it, f + 1 equal copies include an honest one.
            let is_confirmed = match digest {
                Some(certified) => certified == served_digest,
                None => *equal_responses >= self.required_responses(),
            };
            if is_confirmed && let Ok(roster) = serde_json::from_slice(&response.body) {
                responses.detach();
                return FetchedRoster::Confirmed(roster);
            }
        }
        // A head with a digest shows that the replicas do serve rosters.
        if digest.is_none() && unsupported >= self.required_responses() {
            FetchedRoster::Unsupported
        } else {
            FetchedRoster::Unconfirmed
        }
    }

    /// Returns the patterns on which f + 1 replicas agree, or `None` if all have responded without such an
    /// agreement.
    pub(crate) async fn fetch_patterns(&self) -> Option<Vec<ServedPattern>> {
        let limits = ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_ROSTER_BYTES };
        let mut responses = self.ask(&self.endpoints().background, routes::PATTERNS, None, limits);
        let mut served: Vec<ServedPatterns> = Vec::new();
        while let Some((_, response)) = responses.next().await {
            let Ok(response) = response else { continue };
            // Earlier releases lack the route and return 404 or 403, which counts as having no patterns.
            if matches!(response.status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) {
                served.push(ServedPatterns::default());
            } else if let Ok(patterns) = serde_json::from_slice(&response.body) {
                served.push(patterns);
            }
            if let Some((agreed, count)) = most_frequent(&served, Clone::clone)
                && count >= self.required_responses()
            {
                responses.detach();
                return Some(agreed.patterns.clone());
            }
        }
        None
    }

    /// Sends an object list to all replicas. Returns whether f + 1 accepted it, so that an honest one orders it.
    pub(crate) async fn send_object_list(&self, list: &Envelope) -> bool {
        let limits = ResponseLimits { timeout: 5 * RESPONSE_TIMEOUT, body_bytes: MAX_ENVELOPE_BYTES };
        let mut responses = self.ask(
            &self.endpoints().background,
            routes::OBJECT_LISTS,
            Some(&list.to_json().into()),
            limits,
        );
        let mut accepted = 0;
        while accepted < self.required_responses() {
            let Some((_, response)) = responses.next().await else { return false };
            if response.as_ref().is_ok_and(|response| response.status.is_success()) {
                accepted += 1;
            }
        }
        // Let the requests to the other replicas finish.
        responses.detach();
        true
    }

    /// Sends a report of engine errors to all replicas, without waiting. Earlier releases refuse it.
    pub(crate) fn send_engine_errors(&self, report: &Envelope) {
        let limits = ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_ENVELOPE_BYTES };
        let body = report.to_json().into();
        self.ask(&self.endpoints().background, routes::ENGINE_ERRORS, Some(&body), limits).detach();
    }

    /// Sends a report of observed target states to all replicas. Each replica responds with the set of
    /// targets whose reported state it does not have yet. Returns the sets of f + 1 replicas, or `None` if
    /// fewer replicas accepted the report.
    ///
    /// The sets are not merged. A replica submits a report to consensus only if every entry is new to it, so
    /// one false entry from a faulty replica would block a report built from the union of the sets.
    pub(crate) async fn send_state_report(&self, report: &Envelope) -> Option<Vec<BTreeSet<TargetId>>> {
        let limits = ResponseLimits { timeout: RESPONSE_TIMEOUT, body_bytes: MAX_ENVELOPE_BYTES };
        let mut responses = self.ask(
            &self.endpoints().background,
            "/v1/state-reports",
            Some(&report.to_json().into()),
            limits,
        );
        let mut new_targets_by_replica = Vec::new();
        while new_targets_by_replica.len() < self.required_responses() {
            let (_replica, response) = responses.next().await?;
            if let Ok(response) = response
                && response.status.is_success()
                && let Ok(parsed) = serde_json::from_slice::<StateReportResponse>(&response.body)
            {
                new_targets_by_replica.push(BTreeSet::from_iter(parsed.news));
            }
        }
        // Every replica needs the report to see that the agent is alive.
        responses.detach();
        Some(new_targets_by_replica)
    }
}
