//! The true state of a target, and the world's record of who changed it and what the cluster could know of that.
//!
//! Invariant: nothing here reads the cluster's belief or the agent's memory.

use super::{
    fault::FaultKind,
    scenario::Scenario,
    time::{Seconds, WINDOW},
};
use quorate_documents::plan::DesiredState;
use quorate_types::TargetId;

/// How long a target must be observable until the cluster has its state: a wait for the next head or read, and ordering.
pub(super) const OBSERVED_WITHIN: Seconds = 4 * WINDOW + 5;

/// A pool or a switch in the agent's engine.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) id: TargetId,
    pub(super) state: DesiredState,
    /// When the agent last brought it into a plan's state, or found it there.
    pub(super) answered: Option<Seconds>,
    /// When the agent last changed it for a plan, and the state before, unless a person has changed it since.
    pub(super) planned: Option<(Seconds, DesiredState)>,
    /// How many plans were decided for it.
    pub(super) decided: u32,
    /// How many of the agent's changes people have undone.
    pub(super) undone: usize,
    /// When a person last changed it.
    pub(super) moved: Option<Seconds>,
    /// The same, but only if the cluster can recognise it as a manual change.
    pub(super) changed_by_hand: Option<Seconds>,
    /// Since when it is in a state of which the cluster may not know yet.
    pub(super) unobserved_since: Option<Seconds>,
    /// Since when nothing has kept the agent from reading it, or the cluster from ordering the result.
    pub(super) observable_since: Option<Seconds>,
    /// Since when it is in force and not stopped, while no agent serves it and can read it.
    pub(super) unserved_since: Option<Seconds>,
    /// Whether the cluster must have had its state at some time.
    is_known: bool,
}

impl Target {
    pub(super) fn new(scenario: &Scenario, index: usize) -> Self {
        let watch = &scenario.watches[index];
        let declared = watch.target().kind.first_state();
        let is_wrong = scenario.faults_of(index, FaultKind::WrongInitial).next().is_some();
        Self {
            id: watch.target_id(),
            state: if is_wrong { other_than(declared) } else { declared },
            answered: None,
            planned: None,
            moved: None,
            decided: 0,
            undone: 0,
            changed_by_hand: None,
            unobserved_since: is_wrong.then_some(0),
            observable_since: None,
            unserved_since: None,
            is_known: false,
        }
    }

    /// Makes the change of a person or a controller that does not use quorate.
    pub(super) fn change_by_hand(&mut self, state: DesiredState, now: Seconds) {
        if std::mem::replace(&mut self.state, state) == state {
            return;
        }
        self.moved = Some(now);
        self.undone += usize::from(self.planned.take().is_some());
        // Two changes between two reads can cancel out.
        self.changed_by_hand = (self.is_known && self.unobserved_since.is_none()).then_some(now);
        self.unobserved_since = Some(now);
    }

    /// Records that the agent has signed a receipt with the target's state.
    pub(super) const fn note_receipt(&mut self) {
        (self.is_known, self.unobserved_since) = (true, None);
    }

    /// Records that the cluster does not have this target, or has rules under which it observes none.
    pub(super) const fn note_untracked(&mut self, now: Seconds) {
        (self.is_known, self.changed_by_hand, self.unobserved_since) = (false, None, Some(now));
    }

    /// Follows the world for one second.
    pub(super) fn follow(&mut self, is_observable: bool, is_unserved: bool, now: Seconds) {
        self.observable_since = is_observable.then(|| self.observable_since.unwrap_or(now));
        self.unserved_since = is_unserved.then(|| self.unserved_since.unwrap_or(now));
        let Some(observable) = self.observable_since else { return };
        self.is_known |= observable + OBSERVED_WITHIN <= now;
        self.unobserved_since.take_if(|since| observable.max(*since) + OBSERVED_WITHIN <= now);
    }
}

/// Returns the state to which a person would change a target.
pub(super) fn other_than(state: DesiredState) -> DesiredState {
    match state.amount() {
        Some(slots) => DesiredState::Slots { slots: if slots > 8 { slots - 2 } else { slots + 2 } },
        None if state == (DesiredState::Paused {}) => DesiredState::Running {},
        None => DesiredState::Paused {},
    }
}
