//! Signs a policy change, and works out who has signed it and who still must.

use serde::Serialize;
use std::collections::BTreeSet;

use super::{PolicyChange, PolicyChangeError};
use crate::{Diagnosis as _, ErrorKind, OperatorSession};
use quorate_api::ServedPolicies;
use quorate_config::{PolicyDiff, coverage::CoverageReport, time_zones::time_zone_warnings};
use quorate_documents::root::VerifiedRoot;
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
        let is_reported = |served: &ServedPolicies| {
            let mut signatures = served.status.waiting.iter();
            served.text != self.served.text
                || signatures
                    .any(|signature| signature.operator == operator_name && signature.policies == self.digest)
        };
        let served = session.replicas.await_policies(is_reported).await?;
        let have_policies_changed = served.text != self.served.text;
        // If the policies changed, compare again: either this change took effect, or another one did first.
        let after =
            if have_policies_changed { Self::new(self.file, served)? } else { Self { served, ..self } };
        let progress = after.progress(&session.replicas.root);
        if have_policies_changed && !progress.in_force {
            return Err(PolicyChangeError::Overtaken);
        }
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
        // This is the result if the file changes nothing. Otherwise it supplies the digest and the warnings.
        let when_in_force = Self {
            policies,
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
        if wanted.diff.is_empty() {
            return Self { policies: status.in_force, ..when_in_force };
        }

        let now = wall_clock();
        // These are the unexpired signatures for this change.
        let signatures = status.waiting.iter().filter(|one| one.policies == policies && one.until_ms >= now);
        let signed_owners: BTreeSet<&str> = signatures.clone().map(|one| one.owner.as_str()).collect();
        let (mut must_sign, min_owners) = wanted.required_owners();
        must_sign.retain(|owner| !signed_owners.contains(owner.as_str()));

        let mut may_sign = Vec::new();
        for (key, operator) in root.operators().iter() {
            let is_allowed =
                root.operators().scope_of(key).allows(quorate_documents::root::RequestKind::Policies);
            // Without a minimum number of owners, only the signatures of the mandatory ones count.
            let would_count = min_owners > 0 || must_sign.contains(&operator.owner);
            if is_allowed && would_count && !signed_owners.contains(operator.owner.as_str()) {
                may_sign.push(format!("{} ({})", operator.name, operator.owner));
            }
        }
        Self {
            in_force: false,
            changes: Some(wanted.diff.clone()),
            coverage: wanted.coverage_report(),
            signed_by: signatures.clone().map(|one| one.operator.clone()).collect(),
            owners_missing: min_owners.saturating_sub(signed_owners.len()).max(must_sign.len()),
            must_sign: must_sign.into_iter().collect(),
            may_sign,
            until_ms: signatures.map(|one| one.until_ms).min(),
            ..when_in_force
        }
    }
}
