//! The responses of `GET /v1/heads`, `/v1/plans`, `/v1/policies` and `/v1/evidence`.

use serde::{Deserialize, Serialize};

use crate::status::{EvidenceStatus, PoliciesStatus};
use quorate_types::Envelope;

/// Heads in the order of their shards; none when there is no news.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Heads {
    /// The signed heads, not yet verified.
    #[cfg_attr(feature = "schema", schemars(description = ""))]
    pub heads: Vec<Envelope>,
}

/// Plans, oldest first; none when there is no news. A client that wants more asks again after the last.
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
    /// Why plans are missing from the requested range. Absent if none are, and always absent if the request has `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
}

/// What is served of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedPolicies {
    /// Which are in force, and who wants others.
    #[serde(flatten)]
    pub status: PoliciesStatus,
    /// The policy file of the genesis with the policies in force.
    pub text: String,
}

/// What is proven, by replica and kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProvenOffences {
    /// One a proof.
    pub evidence: Vec<EvidenceStatus>,
}

/// The response to a state report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StateNews {
    /// The targets whose observations differ from what the cluster believes, and are not being ordered.
    pub news: Vec<quorate_types::TargetId>,
}
