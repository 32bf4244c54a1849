//! The responses of `GET /v1/heads`, `/v1/plans`, `/v1/policies` and `/v1/evidence`.

use serde::{Deserialize, Serialize};

use crate::status::{EvidenceStatus, PoliciesStatus};
use quorate_types::Envelope;

/// The newest heads, in shard order. Empty if there is no newer head.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Heads {
    /// The signed heads, not yet verified.
    #[cfg_attr(feature = "schema", schemars(description = ""))]
    pub heads: Vec<Envelope>,
}

/// A target's plans, oldest first. Empty if there is no newer plan. To get more, repeat the request with
/// `after` set to the last plan.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Plans {
    /// The signed plans, not yet verified.
    #[cfg_attr(feature = "schema", schemars(description = ""))]
    pub plans: Vec<Envelope>,
}

/// A page of one target's plans, oldest first.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Plans"))]
pub struct PlanPage {
    /// The signed plans, not yet verified.
    #[cfg_attr(feature = "schema", schemars(description = ""))]
    pub plans: Vec<Envelope>,
    /// The reason why plans are missing from the requested range. Absent if none are missing, and always
    /// absent if the request has `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
}

/// The policies in force, with their status and text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedPolicies {
    /// The policies in force, and the signatures for proposed changes.
    #[serde(flatten)]
    pub status: PoliciesStatus,
    /// The text of the cluster's current policy file: the genesis settings, with the policies that are now in
    /// force.
    pub text: String,
}

/// The proven protocol violations, by replica and kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProvenOffences {
    /// One entry per proof.
    pub evidence: Vec<EvidenceStatus>,
}

/// A replica's response to an agent's report of observed target states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StateReportResponse {
    /// The targets whose observed state differs from the cluster's recorded state and has not been submitted
    /// to consensus.
    pub news: Vec<quorate_types::TargetId>,
}
