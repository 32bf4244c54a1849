//! The responses of `GET /v1/proposals` and `GET /v1/proposals/check`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use quorate_documents::plan::{DesiredState, Limits};
use quorate_knowledge::{
    fold::ProposerRecord,
    proposal::{Proposal, ProposalRefusal},
};
use quorate_types::TargetId;

/// One page of the unfinished and the recent proposals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProposalsPage {
    /// The proposals, by target and then oldest first.
    pub proposals: Vec<ProposalStatus>,
    /// Every proposer, by name. It is empty if the query names a target.
    pub proposers: BTreeMap<String, ProposerStatus>,
    /// The value of `after` for the next page. Absent on the last page.
    pub next: Option<TargetId>,
    /// The target that the query names, if it exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetOverview>,
}

/// A summary of a target for the authors of proposals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetOverview {
    /// The target's name.
    pub target: TargetId,
    /// The state that the cluster has on record.
    pub state: DesiredState,
    /// The allowed states, in the form that plans use.
    #[cfg_attr(feature = "schema", schemars(with = "serde_json::Value"))]
    pub limits: Limits,
    /// A description of each stop and freeze that applies now. A stop's reason is untrusted text.
    pub blocked_by: Vec<String>,
}

/// A proposal, and what delays it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProposalStatus {
    /// The proposal.
    #[serde(flatten)]
    pub proposal: Proposal,
    /// The limit that keeps an approved proposal, or the end of a hold, from getting its plan now.
    pub delay: Option<ProposalRefusal>,
}

/// A proposer's mode and track record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProposerStatus {
    /// Whether its proposals are only recorded.
    pub shadow: bool,
    /// The operators who have disabled the proposer, and the outcomes of its proposals.
    #[serde(flatten)]
    pub record: ProposerRecord,
}

/// The result of a dry run of a proposal against the current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProposalCheck {
    /// The state that the proposal assumes.
    pub from: DesiredState,
    /// The reason why it would be refused.
    pub refusal: Option<ProposalRefusal>,
    /// Whether it would only be recorded.
    pub shadow: bool,
    /// The approvals that it would wait for.
    pub needs: Option<String>,
}
