//! What the fold stores about one target apart from its plans: observations, manual changes and plans that nobody applies.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::windows::restraints::TargetRestraints;
use quorate_documents::{
    genesis::Genesis,
    plan::DesiredState,
    policy::TargetKind,
    state_report::{Found, Observation},
};
use quorate_types::{CycleNumber, Millis, UnixMillis};

/// The longest backoff, and so the longest that a repaired target waits for its next plan.
const LONGEST_BACKOFF: Millis = Millis::from_secs(600);

/// The part of a target's record that exists only under rules 3.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Tracking {
    /// The time of the newest observation or receipt that counted, by its agent's clock.
    pub(super) as_of: UnixMillis,
    /// Whether an agent has ever reported the target's state.
    pub(super) is_observed: bool,
    pub(super) unreadable_since: Option<UnixMillis>,
    pub(super) restraints: TargetRestraints,
    /// For each policy that has changed the target: until when its events are answered.
    pub(super) answered: BTreeMap<String, UnixMillis>,
    /// When the unanswered plan is withdrawn. A newer plan does not postpone that.
    pub(super) withdraw_at: Option<UnixMillis>,
    pub(super) withdrawal: Option<Withdrawal>,
    /// The time of the newest plan that was undone. Several steps back undo one plan only once.
    pub(super) undone: Option<UnixMillis>,
}

/// The newest plan was withdrawn, and it may have been applied.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Withdrawal {
    /// Until when it counts as changing.
    pub(super) until: UnixMillis,
    pub(super) was_unreadable: bool,
    /// Whether an agent has since found the target in the plan's state.
    pub(super) is_confirmed: bool,
}

/// What the cluster believes about a target, as far as it decides whether an observation is news.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Belief {
    /// The target's state, unless it is only the declared one.
    pub state: Option<DesiredState>,
    /// Since when its agent cannot read it, in agreed time.
    pub unreadable_since: Option<UnixMillis>,
    /// The number of its newest plan, if that was withdrawn and no agent has looked since.
    pub withdrawn: Option<CycleNumber>,
    /// What holds planning back.
    pub restraints: TargetRestraints,
    pub(super) as_of: UnixMillis,
    pub(super) reported: CycleNumber,
}

impl Belief {
    /// FOLD-S2: returns whether an observation would change anything.
    #[must_use]
    pub fn is_news(&self, kind: &TargetKind, observation: &Observation) -> bool {
        let is_unreadable = self.unreadable_since.is_some();
        let follows_withdrawal = self.withdrawn == Some(observation.seq);
        let differs = match observation.found {
            Found::Unreadable => !is_unreadable,
            Found::Served => is_unreadable || follows_withdrawal && !kind.first_state().is_lasting(),
            Found::State(state) => {
                let differs = is_unreadable || follows_withdrawal || self.state != Some(state);
                differs && state.is_lasting() && kind.can_be(state)
            }
        };
        differs && observation.seq >= self.reported && observation.at > self.as_of
    }
}

/// The time of an agent's statement.
#[derive(Clone, Copy, Debug)]
pub(super) struct When {
    pub(super) agreed: UnixMillis,
    /// By the agent's clock, but not far ahead of agreed time: one wrong time must not block all later observations.
    pub(super) stated: UnixMillis,
}

impl When {
    pub(super) fn new(agreed: UnixMillis, stated: UnixMillis, genesis: &Genesis) -> Self {
        let parameters = &genesis.parameters;
        Self {
            agreed,
            stated: stated.min(agreed.plus(parameters.window.times(2)).plus(parameters.stale_after)),
        }
    }

    /// Returns the best estimate of the real time. Agreed time lags, and an observation may be old.
    pub(super) fn latest(self) -> UnixMillis {
        self.agreed.max(self.stated)
    }
}

impl Tracking {
    /// Returns until when a withdrawn plan counts as changing.
    pub(super) fn withdrawn_until(&self) -> Option<UnixMillis> {
        self.withdrawal.map(|withdrawal| withdrawal.until)
    }

    /// FOLD-S10.
    pub(super) const fn needs_resume(&self) -> bool {
        self.restraints.is_contested() || self.restraints.backoff_until.is_some()
    }

    /// FOLD-S10.
    pub(super) const fn resume(&mut self) {
        (self.restraints.resets, self.restraints.unapplied, self.restraints.backoff_until) = (0, 0, None);
    }

    /// FOLD-S8.
    pub(super) fn back_off(&mut self, now: UnixMillis, genesis: &Genesis) {
        let restraints = &mut self.restraints;
        restraints.unapplied = restraints.unapplied.saturating_add(1);
        let pause = genesis.parameters.stale_after.times(1 << restraints.unapplied.min(16));
        restraints.backoff_until = Some(now.plus(pause.min(LONGEST_BACKOFF)));
    }
}
