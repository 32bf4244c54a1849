//! What people and agents have done that holds planning back (rules 3). It is part of a snapshot.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{TargetId, UnixMillis};

/// How many plans something else may undo before the target gets no more.
pub const MAX_RESETS: u32 = 3;

/// All that holds planning back, beside limits and stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Restraints {
    /// The targets that have any.
    pub targets: BTreeMap<TargetId, TargetRestraints>,
    /// The templates that have stopped, by name (FOLD-S9).
    pub halts: BTreeMap<String, Halt>,
    /// The policies whose count reaches their threshold only with events that were already answered (FOLD-S6).
    pub answered: BTreeSet<String>,
}

/// What holds planning back at one target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TargetRestraints {
    /// When something other than a plan last changed it (FOLD-S3).
    pub changed_by_hand: Option<UnixMillis>,
    /// Whether it is paused, and not by a plan (FOLD-S4).
    pub is_paused_by_hand: bool,
    /// How many recent plans something else has undone (FOLD-S5).
    pub resets: u32,
    /// How many plans in a row were not applied (FOLD-S8).
    pub unapplied: u32,
    /// Until when it gets no plan because of them.
    pub backoff_until: Option<UnixMillis>,
}

impl TargetRestraints {
    /// Returns whether something else keeps resetting the target.
    #[must_use]
    pub const fn is_contested(&self) -> bool {
        self.resets >= MAX_RESETS
    }
}

/// Why a template has stopped.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Halt {
    /// When it stopped, in agreed time.
    pub since: UnixMillis,
    /// Some of the targets on which its plans were judged worse or were undone. A resume of any of them ends the halt.
    pub targets: Vec<TargetId>,
}
