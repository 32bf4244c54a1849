//! Signs a policy change, and works out who has signed it and who still must.

use serde::Serialize;
use std::collections::BTreeSet;

use super::{PolicyChange, PolicyChangeError};
use crate::{Diagnosis as _, ErrorKind, OperatorSession};
use quorate_api::ServedPolicies;
use quorate_config::{PolicyDiff, coverage::CoverageReport, time_zones::time_zone_warnings};
use quorate_documents::root::{RequestKind, VerifiedRoot};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Digest, UnixMillis};

/// The approval progress of the change in a policy file.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "policies")]
pub struct PolicyProgress {
    /// The digest of the requested policies.
    pub policies: Digest,
    pub in_force: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<PolicyDiff>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coverage: Option<CoverageReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The operators who have signed the change.
    pub signed_by: Vec<String>,
    /// The number of additional owners whose operators must sign.
    pub owners_missing: usize,
    /// The owners whose operators must sign because their targets or sources change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub must_sign: Vec<String>,
    /// The operators who can still sign, because their owner has no signature yet.
    pub may_sign: Vec<String>,
    /// The time at which the earliest of the signatures expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<UnixMillis>,
}

impl PolicyChange {
    pub fn progress(&self, root: &VerifiedRoot) -> PolicyProgress {
        PolicyProgress::new(self, root)
    }

    /// Signs the change, and returns whether it is in force or which signatures it still needs. The result
    /// omits the diff and the warnings. Fails with `Overtaken` if another change took effect first.
    pub async fn sign(self, session: &OperatorSession) -> Result<PolicyProgress, PolicyChangeError> {
        session.commit(self.build_request()).await.map_err(|error| {
            // The replicas could not list removed targets, so the request may wrongly add one of them as new.
            if self.lacks_removed && error.kind() == ErrorKind::Refused {
                PolicyChangeError::RefusedWithoutRemovedTargets(error)
            } else {
                error.into()
            }
        })?;
        let operator_name = session.operator().map_or("", |operator| &operator.name);
        // Replicas that have not applied the request yet still serve the previous state.
        let reflects_request = |served: &ServedPolicies| {
            let lists_this_signature =
                served.status.waiting.iter().any(|signature| {
                    signature.operator == operator_name && signature.policies == self.digest
                });
            lists_this_signature || served.text != self.served.text
        };
        let served = session.replicas.await_policies(reflects_request).await?;
        let root = &session.replicas.root;
        let progress = if served.text == self.served.text {
            // The signature is recorded, and the policies are unchanged.
            Self { served, ..self }.progress(root)
        } else {
            // Either this change took effect, or another one did first. Comparing again shows which.
            let progress = Self::new(self.file, served)?.progress(root);
            if !progress.in_force {
                return Err(PolicyChangeError::Overtaken);
            }
            progress
        };
        Ok(PolicyProgress { changes: None, coverage: None, warnings: Vec::new(), ..progress })
    }
}

impl PolicyProgress {
    /// Works out whether the change is in force, and otherwise who has signed it and who still must or may.
    fn new(wanted: &PolicyChange, root: &VerifiedRoot) -> Self {
        let status = &wanted.served.status;
        let policies = wanted.digest;
        let mut warnings = time_zone_warnings(&wanted.genesis.governance, wall_clock());
        warnings.extend(quorate_config::warnings_under_rules(&wanted.genesis));
        warnings.extend(wanted.cut_off_warning());
        if wanted.diff.is_empty() {
            // The file changes nothing, so it describes the policies in force.
            return Self {
                policies: status.in_force,
                in_force: true,
                changes: None,
                coverage: None,
                warnings,
                signed_by: status.signed_by.clone(),
                owners_missing: 0,
                must_sign: Vec::new(),
                may_sign: Vec::new(),
                until_ms: None,
            };
        }

        let now = wall_clock();
        // These are the unexpired signatures for this change.
        let signatures = status
            .waiting
            .iter()
            .filter(|signature| signature.policies == policies && signature.until_ms >= now);
        let signed_owners: BTreeSet<&str> =
            signatures.clone().map(|signature| signature.owner.as_str()).collect();
        let (mut must_sign, min_owners) = wanted.required_owners();
        must_sign.retain(|owner| !signed_owners.contains(owner.as_str()));

        let would_count = |owner: &str| {
            // Without a minimum number of owners, only the signatures of the mandatory ones count.
            let is_wanted = min_owners > 0 || must_sign.contains(owner);
            is_wanted && !signed_owners.contains(owner)
        };
        let may_sign = list_policy_signers(root, would_count);
        Self {
            policies,
            warnings,
            in_force: false,
            changes: Some(wanted.diff.clone()),
            coverage: wanted.coverage_report(),
            signed_by: signatures.clone().map(|signature| signature.operator.clone()).collect(),
            // Both requirements must be met: the minimum number of owners, and every mandatory one.
            owners_missing: min_owners.saturating_sub(signed_owners.len()).max(must_sign.len()),
            must_sign: must_sign.into_iter().collect(),
            may_sign,
            // The first signature to expire sets the deadline.
            until_ms: signatures.map(|signature| signature.until_ms).min(),
        }
    }
}

/// Lists, as `NAME (OWNER)`, the operators who are allowed to sign policies and whose owner is `selected`.
fn list_policy_signers(root: &VerifiedRoot, selected: impl Fn(&str) -> bool) -> Vec<String> {
    let mut signers = Vec::new();
    for (key, operator) in root.operators().iter() {
        let is_allowed = root.operators().scope_of(key).allows(RequestKind::Policies);
        if is_allowed && selected(&operator.owner) {
            signers.push(format!("{} ({})", operator.name, operator.owner));
        }
    }
    signers
}
