//! The latest observed state and engine error of each target. Workers record them here, and the reporter task
//! sends them to the replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use tokio::sync::Notify;

use quorate_documents::{
    engine_errors::EngineError,
    state_report::{TargetObservation, TargetReadResult},
};
use quorate_types::{CycleNumber, TargetId};

/// The latest observed state of each target that the agent is able to act on.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    newest: Mutex<LatestObservations>,
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
pub(crate) struct LatestObservations {
    pub(crate) all: BTreeMap<TargetId, TargetObservation>,
    pub(crate) unsent: BTreeSet<TargetId>,
    /// The errors that still apply.
    pub(crate) errors: BTreeMap<TargetId, (FailedStep, EngineError)>,
    pub(crate) has_unsent_error: bool,
}

impl LatestObservations {
    fn has_error_in(&self, target: &TargetId, step: FailedStep) -> bool {
        self.errors.get(target).is_some_and(|(failed, _)| *failed == step)
    }
}

/// What the agent was doing when its engine returned an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailedStep {
    Read,
    Change,
}

impl Observations {
    pub(crate) fn record(&self, target: &TargetId, observation: TargetObservation) {
        let mut newest = self.lock();
        let is_readable = observation.found != TargetReadResult::Unreadable;
        if is_readable && newest.has_error_in(target, FailedStep::Read) {
            newest.errors.remove(target);
        }
        let before = newest.all.insert(target.clone(), observation);
        let is_same =
            |before: TargetObservation| before.seq == observation.seq && before.found == observation.found;
        // After a plan, the receipt already reports the change.
        if before.is_none_or(|before| !is_same(before) && observation.found != TargetReadResult::Served) {
            newest.unsent.insert(target.clone());
            self.changed.notify_one();
        }
    }

    /// Reports an engine's error to the replicas, until the failed step succeeds or a later plan is finished.
    pub(crate) fn record_error(&self, target: &TargetId, step: FailedStep, error: EngineError) {
        let mut newest = self.lock();
        // The next good read would delete the reason why a change failed.
        if step == FailedStep::Read && newest.has_error_in(target, FailedStep::Change) {
            return;
        }
        let seq = error.seq;
        let previous = newest.errors.insert(target.clone(), (step, error));
        if previous.is_none_or(|(_, before)| before.seq != seq) {
            newest.has_unsent_error = true;
            self.changed.notify_one();
        }
    }

    /// Stops reporting a target's error, unless it concerns the plan `failed`.
    pub(crate) fn forget_error(&self, target: &TargetId, failed: Option<CycleNumber>) {
        let errors = &mut self.lock().errors;
        if errors.get(target).is_some_and(|(_, error)| Some(error.seq) != failed) {
            errors.remove(target);
        }
    }

    /// Stops reporting a target's state, so that the replicas no longer consider this agent to be serving the
    /// target.
    pub(crate) fn forget(&self, target: &TargetId) {
        self.lock().all.remove(target);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LatestObservations> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
