//! The state that the fold tracks for each target besides its plans: observations, manual changes and plans
//! that were never applied.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::windows::restraints::TargetBlockers;
use quorate_documents::{
    genesis::Genesis,
    plan::DesiredState,
    policy::TargetKind,
    state_report::{TargetObservation, TargetReadResult},
};
use quorate_types::{CycleNumber, Millis, UnixMillis};

/// The maximum backoff for a target whose plans were not applied. Once the target is repaired, it waits at
/// most this long for its next plan.
const LONGEST_BACKOFF: Millis = Millis::from_secs(600);

/// The data about one target that only rules 3 keep: its observed states, manual changes and unapplied plans.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct TargetTrackingState {
    /// The time of the newest accepted observation or receipt, by the agent's clock.
    pub(super) as_of: UnixMillis,
    /// Whether an agent has ever reported the target's state.
    pub(super) is_observed: bool,
    pub(super) unreadable_since: Option<UnixMillis>,
    pub(super) restraints: TargetBlockers,
    /// For each policy that has changed the target, the time up to which the events that the policy counts
    /// have already been acted on.
    pub(super) answered: BTreeMap<String, UnixMillis>,
    /// The time at which the target's plan is withdrawn if no agent has sent a receipt by then. Logging a
    /// newer plan does not postpone this time.
    pub(super) withdraw_at: Option<UnixMillis>,
    pub(super) withdrawal: Option<PlanWithdrawal>,
    /// The time of the newest plan that a manual change undid. It is stored so that a plan that is reverted
    /// in several steps counts as undone only once.
    pub(super) undone: Option<UnixMillis>,
    /// The time until which the newest plan waits for the measurement of its gain (FOLD-E12).
    pub(super) awaits_gain_until: Option<UnixMillis>,
}

/// A record that a target's newest plan was withdrawn because it had no receipt. An agent may still have
/// applied the plan.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct PlanWithdrawal {
    /// The time until which the target still counts towards the limit on concurrent changes.
    pub(super) until: UnixMillis,
    pub(super) was_unreadable: bool,
    /// Whether an agent has observed the target in the plan's desired state since the withdrawal.
    pub(super) is_confirmed: bool,
}

/// The cluster's current view of a target, used to decide whether an observation adds new information.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetView {
    /// The target's state, or `None` if it has only been declared and never reported.
    pub state: Option<DesiredState>,
    /// The agreed time since which the agent has been unable to read the target.
    pub unreadable_since: Option<UnixMillis>,
    /// The sequence number of the target's newest plan, if that plan was withdrawn and no agent has observed
    /// the target since.
    pub withdrawn: Option<CycleNumber>,
    /// The conditions that restrict planning for the target.
    pub restraints: TargetBlockers,
    pub(super) as_of: UnixMillis,
    pub(super) reported: CycleNumber,
}

impl TargetView {
    /// Returns the time of the receipt or observation that the stored state is from, by the agent's clock.
    #[doc(hidden)]
    #[must_use]
    pub const fn observed_at(&self) -> UnixMillis {
        self.as_of
    }

    /// Returns whether an observation would change the stored state (FOLD-S2).
    #[must_use]
    pub fn would_change_state(&self, kind: &TargetKind, observation: &TargetObservation) -> bool {
        let was_unreadable = self.unreadable_since.is_some();
        // An observation that names a withdrawn plan shows whether it was applied, even if the state is the
        // same.
        let follows_withdrawal = self.withdrawn == Some(observation.seq);
        let differs = match observation.found {
            TargetReadResult::Unreadable => !was_unreadable,
            // The agent serves the target, but reports no state. That settles a withdrawal only for a target
            // without a lasting state, such as a notice.
            TargetReadResult::Served => {
                was_unreadable || (follows_withdrawal && !kind.initial_state().is_persistent())
            }
            TargetReadResult::State(state) => {
                let is_new = was_unreadable || follows_withdrawal || self.state != Some(state);
                is_new && state.is_persistent() && kind.accepts_state_kind(state)
            }
        };
        // Ignore an observation that is older than the last receipt or observation.
        differs && observation.seq >= self.reported && observation.at > self.as_of
    }
}

/// The time of an agent's observation or receipt, in agreed time and by the agent's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct ObservationTime {
    pub(super) agreed: UnixMillis,
    /// The time by the agent's clock, capped shortly after agreed time so that one wrong timestamp cannot
    /// block all later observations.
    pub(super) stated: UnixMillis,
}

impl ObservationTime {
    pub(super) fn new(agreed: UnixMillis, stated: UnixMillis, genesis: &Genesis) -> Self {
        let parameters = &genesis.parameters;
        Self {
            agreed,
            stated: stated.min(agreed.plus(parameters.window.times(2)).plus(parameters.stale_after)),
        }
    }

    /// Returns the later of agreed time and the agent's timestamp. This is the best estimate of the real
    /// time, because agreed time lags and an observation may be old.
    pub(super) fn later_of_agreed_and_agent_time(self) -> UnixMillis {
        self.agreed.max(self.stated)
    }
}

impl TargetTrackingState {
    /// Returns the time until which a target with a withdrawn plan counts towards the limit on concurrent
    /// changes.
    pub(super) fn withdrawal_deadline(&self) -> Option<UnixMillis> {
        self.withdrawal.map(|withdrawal| withdrawal.until)
    }

    /// Returns whether the target gets no plans because it is in backoff, or because its plans were
    /// repeatedly undone by hand. An operator can end both conditions by resuming the target (FOLD-S10).
    pub(super) const fn needs_resume(&self) -> bool {
        self.restraints.has_too_many_undone_plans() || self.restraints.backoff_until.is_some()
    }

    /// Clears the backoff and the counts of manual resets and unapplied plans (FOLD-S10).
    pub(super) const fn resume(&mut self) {
        self.restraints.resets = 0;
        self.clear_backoff();
    }

    /// Ends the backoff, and resets the count of unapplied plans.
    pub(super) const fn clear_backoff(&mut self) {
        self.restraints.unapplied = 0;
        self.restraints.backoff_until = None;
    }

    /// Counts an unapplied plan and starts an exponential backoff (FOLD-S8). The exponent is capped, so that
    /// the shift cannot overflow.
    pub(super) fn back_off(&mut self, now: UnixMillis, genesis: &Genesis) {
        let restraints = &mut self.restraints;
        restraints.unapplied = restraints.unapplied.saturating_add(1);
        let pause = genesis.parameters.stale_after.times(1 << restraints.unapplied.min(16));
        restraints.backoff_until = Some(now.plus(pause.min(LONGEST_BACKOFF)));
    }
}
