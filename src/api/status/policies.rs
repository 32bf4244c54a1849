//! The status of the policies: which are in force, and who signed them.

use serde::{Deserialize, Serialize};

use quorate_cycle::blocked_policies::{self, BlockedPolicy};
use quorate_documents::{
    genesis::{Genesis, policies_digest},
    root::Operators,
};
use quorate_knowledge::{
    fold::{OperatorState, ReplicatedState, owners_needed_to_change},
    windows::snapshot::TrackRecord,
};
use quorate_plan::PlanningReport;
use quorate_types::{Digest, UnixMillis};

/// The policies in force, and the signatures for proposed changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PoliciesStatus {
    /// The digest of the policies in force.
    pub in_force: Digest,
    /// The number of policies in force.
    pub count: usize,
    /// The agreed time at which the policies took effect. Absent while the policies of the genesis are in
    /// force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<UnixMillis>,
    /// The operators whose signatures put the policies in force. Empty while the policies of the genesis are
    /// in force.
    pub signed_by: Vec<String>,
    /// The number of distinct owners whose operators must sign a change.
    pub owners_needed: usize,
    /// The signatures for proposed policies that are not in force yet.
    pub waiting: Vec<PolicySignatureStatus>,
}

/// One operator's signature for policies that are not in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PolicySignatureStatus {
    /// The operator's name.
    pub operator: String,
    /// The owner that the operator acts for.
    pub owner: String,
    /// The digest of the proposed policies.
    pub policies: Digest,
    /// The agreed time after which the signature expires.
    pub until_ms: UnixMillis,
}

/// A policy that currently cannot act, for example because its series was never received or its plans keep
/// failing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "HinderedPolicyStatus"))]
pub struct BlockedPolicyStatus {
    /// The policy's name.
    pub policy: String,
    /// The machine-readable cause.
    pub by: String,
    /// A human-readable description of the cause.
    pub detail: String,
}

impl BlockedPolicyStatus {
    /// The value of `by` for a policy whose threshold lies inside a histogram's bucket.
    pub const INSIDE_BUCKET: &str = blocked_policies::REASON_THRESHOLD_INSIDE_BUCKET;

    /// Returns whether the policy would be unable to detect its symptom now.
    #[must_use]
    pub fn prevents_detection(&self) -> bool {
        blocked_policies::reason_prevents_detection(&self.by)
    }

    /// Returns the policies that had no usable data in a control cycle.
    ///
    /// Policies that are generated from a template, such as one per DAG, are not listed individually. The
    /// template is listed, and only if none of its policies has data. For example, most DAGs have no failure
    /// metrics because they have never failed, which is no reason for an alert.
    pub fn list_without_data(report: &PlanningReport) -> impl Iterator<Item = Self> {
        blocked_policies::policies_without_data(report).map(Self::from)
    }

    /// Returns the policies whose plans failed so often that they are no longer retried.
    pub fn list_with_failing_plans(state: &ReplicatedState) -> impl Iterator<Item = Self> {
        blocked_policies::repeatedly_failing_policies(state).map(Self::from)
    }
}

impl From<BlockedPolicy> for BlockedPolicyStatus {
    fn from(BlockedPolicy { policy, by, detail }: BlockedPolicy) -> Self {
        Self { policy, by: by.to_owned(), detail }
    }
}

/// The results of one policy's plans for a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecordStatus {
    /// The policy's name.
    pub policy: String,
    /// The number of plans after which the symptom was gone.
    pub better: u32,
    /// The number of plans after which the symptom was unchanged or worse.
    pub worse: u32,
    /// The number of plans whose effect could not be determined. An operator must assess these.
    pub inconclusive: u32,
}

impl RecordStatus {
    #[must_use]
    pub fn from_track_record(policy: &str, record: &TrackRecord) -> Self {
        let TrackRecord { better, worse, inconclusive, failures_in_a_row: _, told: _ } = *record;
        Self { policy: policy.to_owned(), better, worse, inconclusive }
    }
}

/// The status before the state is loaded: no policies are in force.
impl Default for PoliciesStatus {
    fn default() -> Self {
        Self {
            in_force: policies_digest(&[]),
            count: 0,
            since_ms: None,
            signed_by: Vec::new(),
            owners_needed: 0,
            waiting: Vec::new(),
        }
    }
}

impl PoliciesStatus {
    #[must_use]
    pub fn from_state(state: &ReplicatedState) -> Self {
        Self::new(state.genesis(), state.operator_state(), state.operators())
    }

    /// Builds the policy status from the parts of a replicated state.
    #[must_use]
    pub fn new(genesis: &Genesis, operations: &OperatorState, operators: &Operators) -> Self {
        let signatures = operations.policies();
        let adopted = signatures.latest_adoption();
        let signers = adopted.into_iter().flat_map(|adopted| adopted.requests.keys());
        // Signatures by keys that no longer belong to an operator are left out.
        let waiting = signatures.pending_signatures().filter_map(|(key, signature)| {
            let operator = operators.find_by_key(key)?;
            Some(PolicySignatureStatus {
                operator: operator.name.clone(),
                owner: operator.owner.clone(),
                policies: signature.policies,
                until_ms: signature.until,
            })
        });
        Self {
            in_force: genesis.policies_digest(),
            count: genesis.policies.len(),
            since_ms: adopted.and_then(|adopted| adopted.at),
            signed_by: signers.filter_map(|key| Some(operators.find_by_key(*key)?.name.clone())).collect(),
            owners_needed: owners_needed_to_change(operators, genesis),
            waiting: waiting.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BlockedPolicyStatus;
    use quorate_plan::{PlanningReport, PolicyDecision, PolicyReport, QuietReason};

    #[test]
    fn a_policy_template_is_blocked_only_when_none_of_its_policies_has_data() {
        let policies = ["plain", "blind@a", "blind@b", "sees@a", "sees@b"].map(|name| {
            let why = if name == "sees@b" { QuietReason::NoSymptom } else { QuietReason::NeverSeen };
            PolicyReport { policy: name.to_owned(), decision: PolicyDecision::Quiet { why } }
        });
        let report = PlanningReport { policies: policies.to_vec() };
        let idle: Vec<String> =
            BlockedPolicyStatus::list_without_data(&report).map(|idle| idle.policy).collect();
        assert_eq!(idle, ["plain", "blind"]);
    }
}
