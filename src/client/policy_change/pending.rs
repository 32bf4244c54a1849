//! Reads a pending policy change from the cluster, so that a co-signer needs no copy of the policy file.
//!
//! Invariant: the change that is shown and signed has the digest that f+1 replicas list as pending.

use super::{PolicyChange, PolicyChangeError};
use crate::{ClusterConnection, served_genesis};
use quorate_api::on_call::PendingChange;
use quorate_config::{PolicyFile, policy_text};
use quorate_documents::{genesis::Genesis, policy::TargetKind};
use quorate_knowledge::operator_request::{OperatorAction, VerifiedOperatorRequest};
use quorate_types::Digest;

impl PolicyChange {
    /// Fetches the pending change with this digest from the first replica whose copy reproduces that digest.
    /// Fails with `NotPending` if there is no such replica.
    pub async fn fetch_pending(
        cluster: &ClusterConnection,
        digest: Digest,
    ) -> Result<Self, PolicyChangeError> {
        let served = cluster.await_policies(|_| true).await?;
        let in_force = served_genesis(&served)?;
        for replica in cluster.client.replica_clients() {
            let response = replica.get(&format!("/v1/review/changes/{digest}"), MAX_RESPONSE_BYTES).await;
            let Some(file) = response.ok().and_then(|body| rebuild_file(&body, cluster, &in_force)) else {
                continue;
            };
            if let Ok(wanted) = Self::compare(file, served.clone(), cluster).await
                && wanted.digest == digest
            {
                return Ok(wanted);
            }
        }
        Err(PolicyChangeError::NotPending(digest))
    }
}

/// The size limit of a response with one request, which can have 3 MB before it is quoted.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;

/// Verifies the pending request in a replica's response, and returns the policy file that it asks for.
/// Returns `None` if the request is invalid, is not a policy change, or does not apply to the configuration
/// `in_force`.
fn rebuild_file(response: &[u8], cluster: &ClusterConnection, in_force: &Genesis) -> Option<PolicyFile> {
    let PendingChange { request } = serde_json::from_slice(response).ok()?;
    // The request may have been signed in an earlier epoch, so try every root.
    let request = cluster.roots.iter().find_map(|root| {
        let id = root.committee().cluster();
        let epoch = root.committee().epoch();
        VerifiedOperatorRequest::verify_with_rules(
            in_force.rules,
            request.as_bytes(),
            root.operators(),
            id,
            epoch,
        )
        .ok()
    })?;
    let wanted = apply_policy_change(&request.request().request, in_force)?;
    to_policy_file(&wanted)
}

/// Returns the configuration that results from `action`. A part that the action omits stays as it is
/// `in_force`. Returns `None` if the action is no policy change, or the result is invalid.
fn apply_policy_change(action: &OperatorAction, in_force: &Genesis) -> Option<Genesis> {
    let OperatorAction::ChangePolicies { policies, targets, sources, times, .. } = action else {
        return None;
    };

    let mut targets = match targets {
        Some(change) => change.targets.apply_to(&in_force.targets).ok()?,
        None => in_force.targets.clone(),
    };
    targets.retain(|target| target.kind != TargetKind::Removed);
    let relays = sources.as_ref().map_or(&in_force.relays, |change| &change.relays).clone();
    let sources = sources.as_ref().map_or_else(|| in_force.sources.clone(), |change| change.sources());
    let parameters = times.as_ref().map_or(in_force.parameters, |change| change.after);
    let governance = policies.governance().unwrap_or(&in_force.governance).clone();
    let policies = policies.resolve(&in_force.declared_policies())?;
    let wanted = Genesis { relays, governance, ..Genesis::new(in_force.rules, parameters, targets, sources) }
        .with_policies(&policies)
        .ok()?;
    wanted.check().ok()?;
    Some(wanted)
}

/// Returns a policy file that asks for exactly the configuration `wanted`.
fn to_policy_file(wanted: &Genesis) -> Option<PolicyFile> {
    // `policy_text` omits empty lists, and a file that omits relays or sources leaves them as they are.
    let mut text = String::new();
    if wanted.relays.is_empty() {
        text += "relay = []\n";
    }
    if wanted.sources.is_empty() {
        text += "source = []\n";
    }
    text += &policy_text(wanted);
    PolicyFile::parse("the pending change", &text).ok()
}
