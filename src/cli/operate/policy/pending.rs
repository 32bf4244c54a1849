//! Reads a pending policy change from the cluster, so that a co-signer needs no copy of the policy file.
//!
//! Invariant: the change that is shown and signed has the digest that f+1 replicas list as pending.

use serde::Serialize;
use std::fmt::Display;

use super::{PolicyProgress, RequestedPolicyChange, series::served_genesis, sign_change};
use crate::{
    ExitCode, Failure,
    common::operator::{ClusterConnection, OperatorSession},
    output::CliOutput,
};
use quorate_api::{ServedPolicies, on_call::PendingChange};
use quorate_config::{PolicyFile, policy_text};
use quorate_documents::{genesis::Genesis, policy::TargetKind, root::VerifiedRoot};
use quorate_knowledge::operator_request::{OperatorAction, VerifiedOperatorRequest};
use quorate_types::Digest;

/// A pending change, verified and compared with the policies in force.
pub(crate) struct PendingPolicyChange {
    file: PolicyFile,
    served: ServedPolicies,
    wanted: RequestedPolicyChange,
}

impl PendingPolicyChange {
    /// Fetches the change with this digest.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 1 if no replica has a valid request for it.
    pub(crate) async fn fetch(cluster: &ClusterConnection, digest: Digest) -> Result<Self, Failure> {
        let served = cluster.await_policies(|_| true).await?;
        let in_force = served_genesis(&served)?;
        for replica in cluster.client.replica_clients() {
            let response = replica.get(&format!("/v1/review/changes/{digest}"), MAX_RESPONSE_BYTES).await;
            let Some(file) = response.ok().and_then(|body| rebuild_file(&body, cluster, &in_force)) else {
                continue;
            };
            if let Ok(wanted) = RequestedPolicyChange::fetch(&file, &served, cluster).await
                && wanted.digest == digest
            {
                return Ok(Self { file, served, wanted });
            }
        }
        let error = anyhow::anyhow!(
            "no replica has a request for the policy change {digest:?} that applies to the policies in force"
        );
        Err(Failure::operation_error(error)
            .with_hint("ask an operator who signed it to run `quorate policy apply` again"))
    }

    /// Returns the diff and the signatures, for display.
    pub(crate) fn progress(&self, root: &VerifiedRoot) -> impl Display + Serialize {
        PolicyProgress::new(&self.wanted, &self.served, root)
    }

    /// Returns the differences from the policies in force, and what the change would cover.
    pub(crate) fn diff(&self) -> String {
        let coverage = self.wanted.coverage_report().map(|report| format!("\n\n{report}"));
        format!("{}{}", self.wanted.diff, coverage.unwrap_or_default())
    }

    /// Returns the request that signs this change.
    pub(crate) fn request(&self) -> OperatorAction {
        self.wanted.build_request()
    }

    /// Returns whether a signature for `owner` would count towards the change.
    pub(crate) fn needs_owner(&self, owner: &str) -> bool {
        let (must_sign, needed) = self.wanted.required_owners(self.served.status.owners_needed);
        needed > 0 || must_sign.contains(owner)
    }

    pub(crate) async fn sign(
        self,
        session: &OperatorSession,
        output: CliOutput,
    ) -> Result<ExitCode, Failure> {
        sign_change(session, &self.file, self.served, self.wanted, output).await
    }
}

/// The size limit of a response with one request, which can have 3 MB before it is quoted.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;

/// Verifies the request in a response, and returns the policy file that it asks for.
fn rebuild_file(response: &[u8], cluster: &ClusterConnection, in_force: &Genesis) -> Option<PolicyFile> {
    let PendingChange { request } = serde_json::from_slice(response).ok()?;
    // A signature outlives the epoch in which it was made.
    let request = cluster.roots.iter().find_map(|root| {
        let (id, epoch) = (root.committee().cluster(), root.committee().epoch());
        VerifiedOperatorRequest::verify_with_rules(
            in_force.rules,
            request.as_bytes(),
            root.operators(),
            id,
            epoch,
        )
        .ok()
    })?;
    let OperatorAction::ChangePolicies { policies, targets, sources, times, .. } = &request.request().request
    else {
        return None;
    };
    let mut targets = targets
        .as_ref()
        .map_or_else(|| Some(in_force.targets.clone()), |it| it.targets.apply_to(&in_force.targets).ok())?;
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
    PolicyFile::parse("the pending change", &policy_text(&wanted)).ok()
}
