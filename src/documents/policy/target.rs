//! Targets: what plans change, with the limits that no plan may exceed.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use super::{PolicyMode, Selector};
use crate::plan::{DesiredState, Limits};
use quorate_types::{Millis, PublicKey, ShortName, TargetId, UnixMillis};

/// The kind of a target, with the limits on its state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TargetKind {
    /// A pool of worker slots.
    Pool {
        /// The number of slots before the first plan.
        initial: u32,
        /// The minimum number of slots that a plan may set.
        min: u32,
        /// The maximum number of slots that a plan may set.
        max: u32,
        /// The maximum number of slots that one plan may add or remove.
        max_step: u32,
    },
    /// A target that is either running or paused.
    Switch {
        /// Whether the target is paused before the first plan.
        initially_paused: bool,
    },
    /// A set of tasks that can be retried after they fail.
    Tasks {
        /// The maximum number of tasks that one plan may retry, counting both failed tasks and the downstream
        /// tasks that wait for them.
        most: u32,
        /// The maximum age of a failure that may be retried.
        within: Millis,
    },
    /// A numeric setting other than a pool's size, such as the number of concurrent runs or of starts per
    /// minute.
    Number {
        unit: String,
        /// The value before the first plan.
        initial: u32,
        /// The minimum value that a plan may set.
        min: u32,
        /// The maximum value that a plan may set.
        max: u32,
        /// The maximum change by one plan.
        max_step: u32,
    },
    /// A setting with one of several named values, such as a route, a version, or sequential versus parallel
    /// execution.
    Choice {
        /// The selected value before the first plan.
        initial: ShortName,
        /// All allowed values, without duplicates.
        values: Vec<ShortName>,
    },
    /// A destination for notifications about symptoms.
    Notice,
    /// A tombstone for a removed target. It stays in the list of targets, so that the indices of other
    /// targets do not change.
    Removed,
}

impl TargetKind {
    /// Returns the limits that plans for this target are checked against.
    #[must_use]
    pub fn limits(&self) -> Limits {
        match self.clone() {
            Self::Pool { min, max, max_step, .. } => Limits::Slots { min, max, max_step },
            Self::Switch { .. } => Limits::Switch {},
            Self::Tasks { most, within } => Limits::Tasks { most, within },
            Self::Number { unit, min, max, max_step, .. } => Limits::Number { unit, min, max, max_step },
            Self::Choice { values, .. } => Limits::Choice { values },
            Self::Notice | Self::Removed => Limits::Notice {},
        }
    }

    /// Returns the target's state before the first plan.
    #[must_use]
    pub const fn initial_state(&self) -> DesiredState {
        match self {
            Self::Pool { initial, .. } => DesiredState::Slots { slots: *initial },
            Self::Switch { initially_paused: true } => DesiredState::Paused {},
            Self::Switch { initially_paused: false } => DesiredState::Running {},
            Self::Tasks { .. } => DesiredState::Retried { after: UnixMillis::ZERO, until: UnixMillis::ZERO },
            Self::Number { initial, .. } => DesiredState::Number { value: *initial },
            Self::Choice { initial, .. } => DesiredState::Chosen { choice: *initial },
            Self::Notice | Self::Removed => DesiredState::Untold {},
        }
    }

    /// Returns whether `state` is the right kind of state for this target. Does not check the target's
    /// limits.
    #[must_use]
    pub const fn accepts_state_kind(&self, state: DesiredState) -> bool {
        match state {
            DesiredState::Slots { .. } => matches!(self, Self::Pool { .. }),
            DesiredState::Paused {} | DesiredState::Running {} => matches!(self, Self::Switch { .. }),
            DesiredState::Retried { .. } => matches!(self, Self::Tasks { .. }),
            DesiredState::Number { .. } => matches!(self, Self::Number { .. }),
            DesiredState::Chosen { .. } => matches!(self, Self::Choice { .. }),
            DesiredState::Untold {} | DesiredState::Told { .. } => matches!(self, Self::Notice),
        }
    }
}

/// A target and its limits, which `plan::check` enforces on every plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub id: TargetId,
    /// The kind of target and the limits on its state.
    pub kind: TargetKind,
    /// The minimum time between two plans for this target, across all policies.
    pub cooldown: Millis,
    /// The maximum number of plans for this target in any 60 minutes of agreed time.
    pub plans_per_hour: u32,
    /// The name of the target's owner, as listed in the root. The owner's operators can authorize agent keys
    /// for the target, and resume it no matter which operator stopped it.
    pub owner: String,
    /// The public key of the target's initial agent. Only receipts that are signed by one of the target's
    /// agent keys are accepted.
    pub agent: PublicKey,
    /// The series whose sum is the pool's slot count, used to cross-check the agent's receipts. It is empty
    /// if there are none.
    pub seen: Vec<Selector>,
    /// The target's labels, which fill the `{target.KEY}` placeholders in policy templates (since rules
    /// version 2).
    pub labels: TargetLabels,
    /// Whether the target is active or in shadow mode. In shadow mode, policies only record the plans that
    /// they would have made for it (since rules version 2).
    pub mode: PolicyMode,
}

/// A target's labels, such as `dag_id`, which identify the target in its workflow engine and in its series.
/// Clones share the map, because a replica holds several copies of each target and the map is larger than the
/// rest of the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Deserialize)]
#[serde(from = "BTreeMap<String, String>")]
pub struct TargetLabels(Arc<BTreeMap<String, String>>);

impl TargetLabels {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl<T: Into<BTreeMap<String, String>>> From<T> for TargetLabels {
    fn from(labels: T) -> Self {
        Self(Arc::new(labels.into()))
    }
}

impl Deref for TargetLabels {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for TargetLabels {
    fn deref_mut(&mut self) -> &mut Self::Target {
        Arc::make_mut(&mut self.0)
    }
}
