//! A proposer: a script or an AI agent whose key can do nothing but propose changes within a grant.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use strum::IntoStaticStr;

use crate::{
    plan::DesiredState,
    policy::PolicyMode,
    root::{OperatorScope, TargetPatternsError},
};
use quorate_types::{Digest, KeyError, KeyId, PublicKey};

/// The largest hourly budget. The replicated state keeps the time of each proposal for an hour.
const MAX_PER_HOUR: u32 = 600;

/// A proposer's key, and what it may propose.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Proposer {
    /// The raw public key.
    pub ed25519: Digest,
    /// The owner that runs the proposer. Its proposals then count as that owner's.
    pub owner: Option<String>,
    /// The patterns of the allowed targets, in which `*` matches any text.
    pub targets: BTreeSet<String>,
    /// The allowed kinds of change.
    pub changes: BTreeSet<ChangeKind>,
    /// The largest change of a pool or number. The target's own limit also applies.
    pub max_step: Option<u32>,
    /// The maximum number of accepted proposals in any 60 minutes.
    pub per_hour: u32,
    /// The number of approvals that each proposal needs.
    pub approvals: u32,
    /// Whether proposals can become plans, or are only recorded.
    pub mode: PolicyMode,
    /// The policy that must have a finding whenever the proposer proposes.
    pub only_when: Option<String>,
}

/// A kind of change that a proposer can be allowed.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ChangeKind {
    /// Raise a pool or number.
    Increase,
    /// Lower a pool or number.
    Decrease,
    Pause,
    Resume,
    /// Select a value of a choice.
    Choose,
    /// Hold the new value against policies for a time.
    Hold,
}

impl ChangeKind {
    /// Returns the kind of a change between two states, or `None` for a retry or a notification, which cannot
    /// be proposed. An unchanged amount counts as a decrease.
    #[must_use]
    pub fn between(from: DesiredState, to: DesiredState) -> Option<Self> {
        match to {
            DesiredState::Slots { .. } | DesiredState::Number { .. } if to > from => Some(Self::Increase),
            DesiredState::Slots { .. } | DesiredState::Number { .. } => Some(Self::Decrease),
            DesiredState::Paused {} => Some(Self::Pause),
            DesiredState::Running {} => Some(Self::Resume),
            DesiredState::Chosen { .. } => Some(Self::Choose),
            DesiredState::Retried { .. } | DesiredState::Untold {} | DesiredState::Told { .. } => None,
        }
    }
}

/// The reason why a proposer is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProposerError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Targets(#[from] TargetPatternsError),
    #[error("`changes` must list at least one of increase, decrease, pause, resume and choose")]
    NoChanges,
    #[error("`per_hour` must be 1 to {MAX_PER_HOUR}, and `max_step` at least 1")]
    Limits,
    #[error("`only_when` names {0:?}, but there is no such policy")]
    UnknownPolicy(String),
}

impl Proposer {
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        Digest::of(self.ed25519.as_bytes())
    }

    /// Validates the proposer's key and grant. `has_policy` returns whether there is a policy with a given
    /// name.
    pub(super) fn check(&self, has_policy: impl Fn(&str) -> bool) -> Result<(), ProposerError> {
        PublicKey::from_bytes(self.ed25519.as_bytes())?;
        OperatorScope::check_patterns(&self.targets)?;
        // A hold only accompanies another change, so it allows nothing by itself.
        if self.changes.iter().all(|kind| *kind == ChangeKind::Hold) {
            Err(ProposerError::NoChanges)
        } else if !(1..=MAX_PER_HOUR).contains(&self.per_hour) || self.max_step == Some(0) {
            Err(ProposerError::Limits)
        } else if let Some(policy) = self.only_when.as_ref().filter(|policy| !has_policy(policy)) {
            Err(ProposerError::UnknownPolicy(policy.clone()))
        } else {
            Ok(())
        }
    }
}
