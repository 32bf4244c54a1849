//! What a status says of the policies: which are in force, and by whose signatures.

use serde::{Deserialize, Serialize};

use quorate_cycle::hindered::{self, BlockedPolicy};
use quorate_documents::{
    genesis::{Genesis, policies_digest},
    root::Operators,
};
use quorate_knowledge::{
    fold::{Operations, State, owners_needed},
    windows::snapshot::TrackRecord,
};
use quorate_plan::PlanningReport;
use quorate_types::{Digest, UnixMillis};

/// The policies in force, and who wants others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PoliciesStatus {
    /// The digest of the policies in force.
    pub in_force: Digest,
    /// How many there are.
    pub count: usize,
    /// Since when, in agreed time; absent while they are those of the genesis.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<UnixMillis>,
    /// The operators whose signatures brought them into force; none while they are those of the genesis.
    pub signed_by: Vec<String>,
    /// For how many different owners operators must sign a change.
    pub owners_needed: usize,
    /// The signatures for other policies.
    pub waiting: Vec<PolicySignatureStatus>,
}

/// One operator's signature for policies that are not in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PolicySignatureStatus {
    /// The operator.
    pub operator: String,
    /// For which owner it acts.
    pub owner: String,
    /// The digest of the policies that it wants.
    pub policies: Digest,
    /// It counts no more once agreed time is later.
    pub until_ms: UnixMillis,
}

/// A policy that does nothing as things are: its series was never seen, for example, or its plans keep failing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HinderedPolicyStatus {
    /// The policy.
    pub policy: String,
    /// What hinders it, by name.
    pub by: String,
    /// The particulars, for people.
    pub detail: String,
}

impl HinderedPolicyStatus {
    /// The value of `by` for a policy whose metric arrives in a form that it can never read.
    pub const UNUSABLE: &str = hindered::UNUSABLE;
    /// The value of `by` for a policy whose reading is unknown, or a range that is too wide.
    pub const UNDECIDED: &str = hindered::UNDECIDED;
    /// The value of `by` for a policy whose threshold lies inside a histogram's bucket.
    pub const INSIDE_BUCKET: &str = hindered::INSIDE_BUCKET;

    /// Returns whether the policy could not see its symptom now.
    #[must_use]
    pub fn is_blind(&self) -> bool {
        hindered::is_blind(&self.by)
    }

    /// Those that saw nothing in a control cycle. A template stands for its instances, and only when none of them sees anything: most
    /// DAGs have never failed, and that is no reason for an alert.
    pub fn unseeing(report: &PlanningReport) -> impl Iterator<Item = Self> {
        hindered::unseeing(report).map(Self::from)
    }

    /// Those whose plans failed so often that they are not tried again.
    pub fn failing(state: &State) -> impl Iterator<Item = Self> {
        hindered::failing(state).map(Self::from)
    }
}

impl From<BlockedPolicy> for HinderedPolicyStatus {
    fn from(BlockedPolicy { policy, by, detail }: BlockedPolicy) -> Self {
        Self { policy, by: by.to_owned(), detail }
    }
}

/// What became of one policy's plans for a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecordStatus {
    /// The policy.
    pub policy: String,
    /// After how many the symptom was gone.
    pub better: u32,
    /// After how many it was as bad as before, or worse.
    pub worse: u32,
    /// Of how many nothing could be told: these are for people to judge.
    pub inconclusive: u32,
}

impl RecordStatus {
    /// What the state says of a policy's plans.
    #[must_use]
    pub fn of(policy: &str, record: &TrackRecord) -> Self {
        let TrackRecord { better, worse, inconclusive, failures_in_a_row: _, told: _ } = *record;
        Self { policy: policy.to_owned(), better, worse, inconclusive }
    }
}

/// Before anything is known: none are in force.
impl Default for PoliciesStatus {
    fn default() -> Self {
        let (in_force, waiting) = (policies_digest(&[]), Vec::new());
        Self { in_force, count: 0, since_ms: None, signed_by: Vec::new(), owners_needed: 0, waiting }
    }
}

impl PoliciesStatus {
    /// What a state says of its policies.
    #[must_use]
    pub fn of(state: &State) -> Self {
        Self::new(state.genesis(), state.operations(), state.operators())
    }

    /// What is known of the policies in force.
    #[must_use]
    pub fn new(genesis: &Genesis, operations: &Operations, operators: &Operators) -> Self {
        let signatures = operations.policies();
        let adopted = signatures.adopted();
        let signers = adopted.into_iter().flat_map(|adopted| adopted.requests.keys());
        let waiting = signatures.waiting().filter_map(|(key, signature)| {
            let operator = operators.by_key(key)?;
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
            signed_by: signers.filter_map(|key| Some(operators.by_key(*key)?.name.clone())).collect(),
            owners_needed: owners_needed(operators, &genesis.policies),
            waiting: waiting.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HinderedPolicyStatus;
    use quorate_plan::{Decision, PlanningReport, PolicyReport, Quiet};

    #[test]
    fn a_template_is_idle_only_when_none_of_its_instances_sees_anything() {
        let policies = ["plain", "blind@a", "blind@b", "sees@a", "sees@b"].map(|name| {
            let why = if name == "sees@b" { Quiet::NoSymptom } else { Quiet::NeverSeen };
            PolicyReport { policy: name.to_owned(), decision: Decision::Quiet { why } }
        });
        let report = PlanningReport { policies: policies.to_vec() };
        let idle: Vec<String> = HinderedPolicyStatus::unseeing(&report).map(|idle| idle.policy).collect();
        assert_eq!(idle, ["plain", "blind"]);
    }
}
