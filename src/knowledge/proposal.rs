//! Proposals: changes to a target that an operator or a proposer asks for (since rules version 3).
//!
//! A proposal is an input to planning, and has no effect on its target until a plan is derived from it. The fold
//! tracks its progress (rules FOLD-Q1 to FOLD-Q10).

mod limits;
mod record;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;

pub use self::{
    limits::{ProposalRefusal, TargetFacts},
    record::{Party, Proposal, ProposalState},
};
use quorate_documents::plan::DesiredState;
use quorate_types::{Digest, Millis, TargetId, UnixMillis, format_duration};

/// The due time of a rollback that is left to a person: the end of the year 9999.
pub const NEVER_DUE: UnixMillis = UnixMillis::new(253_402_300_799_000);

/// The maximum length of the reason for a proposal or a stop. It is stored in the replicated state.
pub const MAX_REASON_BYTES: usize = 256;

/// The change that a proposal asks for.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ProposedChange {
    /// The target to change.
    pub target: TargetId,
    /// The state that the proposal assumes.
    pub from: DesiredState,
    /// The state that it wants.
    pub to: DesiredState,
    /// The author's reason, which is untrusted text.
    pub reason: String,
    /// For how many milliseconds the new state is held against policies. The earlier state is then restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Millis>,
    /// The policy whose finding the change is meant to end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finding: Option<String>,
}

/// A request about a proposal or a proposer. A proposal is identified by the digest of its request's body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ProposalAction {
    /// Propose a change. It is the only request that a proposer's key can sign.
    Submit(Box<ProposedChange>),
    /// Approve a waiting proposal.
    Approve {
        /// The proposal's target.
        target: TargetId,
        /// The proposal's digest.
        proposal: Digest,
    },
    /// Reject a proposal that has no plan yet.
    Reject {
        /// The proposal's target.
        target: TargetId,
        /// The proposal's digest.
        proposal: Digest,
    },
    /// End a hold now, which restores the earlier state.
    EndHold {
        /// The proposal's target.
        target: TargetId,
        /// The proposal's digest.
        proposal: Digest,
    },
    /// Refuse this proposer's proposals, including those that are not applied yet.
    Disable {
        /// The proposer's name.
        proposer: String,
    },
    /// Undo this operator's earlier request to disable the proposer.
    Enable {
        /// The proposer's name.
        proposer: String,
    },
}

impl ProposalAction {
    /// Returns the target that the request is about, if any.
    #[must_use]
    pub fn target(&self) -> Option<&TargetId> {
        match self {
            Self::Submit(change) => Some(&change.target),
            Self::Approve { target, .. } | Self::Reject { target, .. } | Self::EndHold { target, .. } => {
                Some(target)
            }
            Self::Disable { .. } | Self::Enable { .. } => None,
        }
    }
}

/// Validates the reason for a proposal or a stop.
pub fn check_reason(reason: &str) -> Result<(), String> {
    if reason.trim_ascii().is_empty() || reason.len() > MAX_REASON_BYTES || reason.contains(char::is_control)
    {
        return Err(format!(
            "a reason must be one line of 1 to {MAX_REASON_BYTES} bytes, without control characters"
        ));
    }
    Ok(())
}

impl fmt::Display for ProposedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} -> {}", self.target, self.from, self.to)?;
        self.hold.iter().try_for_each(|hold| write!(f, " for {}", format_duration(*hold)))
    }
}

impl fmt::Display for ProposalAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The actions on an existing proposal share the format below. The others are written at once.
        let (verb, target, proposal) = match self {
            Self::Submit(change) => return write!(f, "propose {change}"),
            Self::Disable { proposer } => return write!(f, "disable proposer {}", proposer.escape_debug()),
            Self::Enable { proposer } => return write!(f, "enable proposer {}", proposer.escape_debug()),
            Self::Approve { target, proposal } => ("approve", target, proposal),
            Self::Reject { target, proposal } => ("reject", target, proposal),
            Self::EndHold { target, proposal } => ("end the hold of", target, proposal),
        };
        write!(f, "{verb} proposal {:.12} for {target}", proposal.to_string())
    }
}
