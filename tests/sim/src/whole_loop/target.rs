//! The true state of a target, with a record of who changed it and what the cluster could have observed.
//!
//! Invariant: this module never reads the cluster's or the agent's view of the target.

use super::{
    fault::LoopFaultKind,
    scenario::LoopScenario,
    time::{Seconds, WINDOW},
};
use quorate_documents::plan::DesiredState;
use quorate_types::TargetId;

/// The time for which a target must be observable before the cluster is sure to have its state. It covers the
/// agent's wait for its next head or its next read of the target, and the time to commit the result.
pub(super) const MAX_OBSERVATION_DELAY: Seconds = 4 * WINDOW + 5;

/// The true state of a simulated target: a pool with slots, or something that can be paused, such as a DAG.
#[derive(Debug)]
pub(super) struct SimulatedTarget {
    pub(super) id: TargetId,
    pub(super) state: DesiredState,
    /// The last time at which the agent set the target to a plan's state, or found it already in that state.
    pub(super) answered: Option<Seconds>,
    /// The time of the agent's last change for a plan, and the previous state. A manual change resets it to
    /// `None`.
    pub(super) planned: Option<(Seconds, DesiredState)>,
    /// The number of plans that were decided for the target.
    pub(super) decided: u32,
    /// The last time at which a plan was decided for the target.
    pub(super) last_decided: Option<Seconds>,
    /// The last time at which a receipt for the target was logged.
    pub(super) last_receipt: Option<Seconds>,
    /// The number of the agent's changes that were undone manually.
    pub(super) undone: usize,
    /// The time of the last manual change.
    pub(super) moved: Option<Seconds>,
    /// The time of the last manual change, if the cluster can recognise it as manual.
    pub(super) changed_by_hand: Option<Seconds>,
    /// The time since which the target has been in a state that the cluster may not have observed yet.
    pub(super) unobserved_since: Option<Seconds>,
    /// The time since which the agent has been able to read the target and the cluster has been able to
    /// commit the result.
    pub(super) observable_since: Option<Seconds>,
    /// The time since which no agent has been able to serve and read the target, although it is declared and
    /// not stopped.
    pub(super) unserved_since: Option<Seconds>,
    /// Whether the cluster must have observed the target's state at least once.
    is_known: bool,
}

impl SimulatedTarget {
    pub(super) fn new(scenario: &LoopScenario, index: usize) -> Self {
        let watch = &scenario.watches[index];
        let declared = watch.target().kind.initial_state();
        let is_wrong = scenario.faults_of_target(index, LoopFaultKind::WrongInitial).next().is_some();
        Self {
            id: watch.target_id(),
            state: if is_wrong { manually_changed_state(declared) } else { declared },
            answered: None,
            planned: None,
            moved: None,
            decided: 0,
            last_decided: None,
            last_receipt: None,
            undone: 0,
            changed_by_hand: None,
            unobserved_since: is_wrong.then_some(0),
            observable_since: None,
            unserved_since: None,
            is_known: false,
        }
    }

    /// Applies a change that a person or an external controller makes outside quorate.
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
    pub(super) const fn record_receipt(&mut self) {
        (self.is_known, self.unobserved_since) = (true, None);
    }

    /// Records that the cluster is not observing this target, because the target is not declared or the
    /// cluster's version of the rules does not observe targets.
    pub(super) const fn record_untracked(&mut self, now: Seconds) {
        (self.is_known, self.changed_by_hand, self.unobserved_since) = (false, None, Some(now));
    }

    /// Records whether the cluster can observe the target's state in the simulated second `now`, and whether
    /// the target lacks an agent that can serve it.
    pub(super) fn update_observability(&mut self, is_observable: bool, is_unserved: bool, now: Seconds) {
        self.observable_since = is_observable.then(|| self.observable_since.unwrap_or(now));
        self.unserved_since = is_unserved.then(|| self.unserved_since.unwrap_or(now));
        let Some(observable) = self.observable_since else { return };
        self.is_known |= observable + MAX_OBSERVATION_DELAY <= now;
        self.unobserved_since.take_if(|since| observable.max(*since) + MAX_OBSERVATION_DELAY <= now);
    }
}

/// Returns the state to which a person would change a target.
pub(super) fn manually_changed_state(state: DesiredState) -> DesiredState {
    match state.numeric_value() {
        Some(slots) => DesiredState::Slots { slots: if slots > 8 { slots - 2 } else { slots + 2 } },
        None if state == (DesiredState::Paused {}) => DesiredState::Running {},
        None => DesiredState::Paused {},
    }
}
