//! The replicated record of one proposal, and the approvals that it needs (FOLD-Q3).

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

use super::{NEVER_DUE, ProposedChange};
use crate::windows::observation::IndicatorObservation;
use quorate_documents::root::Operator;
use quorate_types::{CycleNumber, Digest, KeyId, UnixMillis, Utc};

/// An operator or a proposer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Party {
    /// An operator's name, or `proposer NAME`.
    pub name: String,
    /// The owner that the party acts for. A proposer may have none.
    pub owner: Option<String>,
    /// The ID of the party's key.
    pub keyid: KeyId,
}

impl From<&Operator> for Party {
    fn from(operator: &Operator) -> Self {
        Self { name: operator.name.clone(), owner: Some(operator.owner.clone()), keyid: operator.key.id() }
    }
}

/// An accepted proposal and its progress.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Proposal {
    /// The digest of the body of the signed request.
    pub id: Digest,
    /// The proposed change. Its `finding` is the name of a policy or of one instance of a template.
    pub change: ProposedChange,
    /// The operator or proposer that signed the request.
    pub author: Party,
    /// Whether the author is a proposer.
    pub is_from_proposer: bool,
    /// The agreed time at which the proposal was accepted.
    pub submitted_ms: UnixMillis,
    /// The agreed time of its newest approval or result.
    pub updated_ms: UnixMillis,
    /// The time by which it must become a plan.
    pub deadline_ms: UnixMillis,
    /// The number of approvals that it needs.
    pub approvals_needed: u32,
    /// Whether only approvals from other owners count, one from each.
    pub needs_other_owners: bool,
    /// The target's owner, if it must be the author's owner or that of an approver.
    pub required_owner: Option<String>,
    /// The operators who have approved it.
    pub approved_by: Vec<Party>,
    /// How far it has come.
    #[serde(flatten)]
    pub state: ProposalState,
    /// The sequence number and digest of the plan that was derived from it.
    pub plan: Option<(CycleNumber, Digest)>,
    /// The proposal's effect on the finding that it refers to: `better`, `worse` or `inconclusive`, and in
    /// shadow mode `needless`, `regretted` or `unknown`.
    pub effect: Option<String>,
    /// For a proposal in shadow mode, the values behind its finding, until it is evaluated.
    #[serde(skip)]
    pub baseline: Vec<IndicatorObservation>,
}

/// How far a proposal has come.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ProposalState {
    /// It is only recorded, because its proposer or its target is in shadow mode.
    Shadow,
    /// It needs more approvals.
    Waiting,
    /// It has its approvals, and becomes a plan as soon as the target's limits allow.
    Approved,
    /// Its plan is logged, and waits for the agent.
    Planned,
    /// Its plan was applied, and it has no hold.
    Applied,
    /// Its plan was applied, and policies leave the target alone.
    Holding {
        /// The end of the hold.
        until_ms: UnixMillis,
    },
    /// Its hold has ended or its plan did not help, so the earlier state is being restored.
    Restoring {
        /// The earliest time for a restoring plan. It is absent while one waits for the agent.
        due_ms: Option<UnixMillis>,
        /// The number of restoring plans that the agent could not apply.
        failures: u32,
    },
    /// The earlier state was restored.
    Restored,
    /// It was applied, but the earlier state will not be restored.
    Ended {
        /// The reason.
        why: String,
    },
    /// It was not applied, and will not be.
    Refused {
        /// The reason.
        why: String,
    },
}

impl Proposal {
    /// Returns a short name for the proposal. It contains spaces, so no policy has the same name.
    #[must_use]
    pub fn label(&self) -> String {
        format!("proposal {:.12} by {}", self.id.to_string(), self.author.name)
    }

    /// Returns whether the name of a plan's origin is a proposal's [label](Self::label).
    #[must_use]
    pub fn is_label(name: &str) -> bool {
        name.starts_with("proposal ")
    }

    /// Returns whether the proposal may still get a plan of its own.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.state, ProposalState::Waiting | ProposalState::Approved)
    }

    /// Returns whether policies and other proposals must leave the target alone.
    #[must_use]
    pub const fn holds_target(&self) -> bool {
        matches!(
            self.state,
            ProposalState::Planned | ProposalState::Holding { .. } | ProposalState::Restoring { .. }
        )
    }

    /// Returns whether the proposal names a finding, and waits for its effect to be evaluated.
    pub(crate) const fn awaits_evaluation(&self) -> bool {
        self.change.finding.is_some()
            && self.effect.is_none()
            && matches!(self.state, ProposalState::Shadow | ProposalState::Applied)
    }

    /// Returns how many more approvals are needed, and the owner whose approval is still required.
    pub(crate) fn shortfall<'a>(&self, approvers: impl Iterator<Item = &'a Party>) -> (u32, Option<&str>) {
        // The required owner has taken part if the author or any approver acts for it.
        let mut missing_owner = self.required_owner.as_ref();
        if self.author.owner.as_ref() == missing_owner {
            missing_owner = None;
        }
        let mut approving_keys = BTreeSet::new();
        let mut other_owners = BTreeSet::new();
        for Party { owner, keyid, .. } in approvers.filter(|party| party.keyid != self.author.keyid) {
            if owner.as_ref() == missing_owner {
                missing_owner = None;
            }
            approving_keys.insert(keyid);
            if *owner != self.author.owner {
                other_owners.insert(owner);
            }
        }

        // If approvals must come from other owners, each of those counts once. Otherwise each operator does.
        let count = if self.needs_other_owners { other_owners.len() } else { approving_keys.len() };
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        (self.approvals_needed.saturating_sub(count), missing_owner.map(String::as_str))
    }

    /// Returns whether an approval by this operator would bring the proposal closer to being approved.
    #[must_use]
    pub fn needs_approval_from(&self, operator: &Party) -> bool {
        self.state == ProposalState::Waiting
            && self.shortfall(self.approved_by.iter().chain([operator]))
                != self.shortfall(self.approved_by.iter())
    }

    /// Describes the approvals that are still missing, or returns `None` if there are none.
    #[must_use]
    pub fn missing_approvals(&self) -> Option<String> {
        let (count, owner) = self.shortfall(self.approved_by.iter());
        let whom = match &self.author.owner {
            Some(own) if self.needs_other_owners => format!("an operator who does not act for {own}"),
            Some(_) | None if self.is_from_proposer => "an operator".to_owned(),
            Some(_) | None => "another operator".to_owned(),
        };
        match (count, owner) {
            (0, None) => None,
            (0 | 1, Some(owner)) => {
                Some(format!("the approval of an operator of {owner}, which owns the target"))
            }
            (1, None) => Some(format!("the approval of {whom}")),
            (_, None) => Some(format!("{count} more approvals, each from {whom}")),
            (_, Some(owner)) => {
                Some(format!("{count} more approvals, each from {whom}, including one for {owner}"))
            }
        }
    }

    /// Describes the state in words that can follow the proposal's label.
    #[must_use]
    pub fn describe_state(&self) -> String {
        let ProposedChange { from, to, .. } = self.change;
        match &self.state {
            ProposalState::Shadow => "is recorded in shadow mode, and will not be applied".to_owned(),
            ProposalState::Waiting => {
                format!(
                    "waits until {} for {}",
                    Utc(self.deadline_ms),
                    self.missing_approvals().unwrap_or_default()
                )
            }
            ProposalState::Approved => "is approved, and waits for its plan".to_owned(),
            ProposalState::Planned => "has a plan that waits for the agent".to_owned(),
            ProposalState::Applied => "was applied".to_owned(),
            ProposalState::Holding { until_ms } => {
                format!("was applied, and holds the target at {to} until {}", Utc(*until_ms))
            }
            ProposalState::Restoring { due_ms: Some(NEVER_DUE), .. } => {
                format!(
                    "has ended, but after a recovery only `quorate proposal release` restores the target to {from}"
                )
            }
            ProposalState::Restoring { .. } => {
                format!("has ended, and the target is being restored to {from}")
            }
            ProposalState::Restored => format!("has ended, and the target was restored to {from}"),
            ProposalState::Ended { why } => format!("has ended without restoring {from}: {why}"),
            ProposalState::Refused { why } => format!("was not applied: {why}"),
        }
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.label(), self.describe_state())
    }
}
