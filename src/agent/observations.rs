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
    latest: Mutex<LatestObservations>,
    pub(crate) changed: Notify,
}

/// The newest observation of each target, and which of them the replicas have yet to be sent.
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
    /// Stores a target's observed state, and has it sent at once if it is new. A successful read also clears
    /// a read error.
    pub(crate) fn record(&self, target: &TargetId, observation: TargetObservation) {
        let mut latest = self.lock();
        let is_readable = observation.found != TargetReadResult::Unreadable;
        if is_readable && latest.has_error_in(target, FailedStep::Read) {
            latest.errors.remove(target);
        }
        let is_news = match latest.all.insert(target.clone(), observation) {
            None => true,
            // `Served` only shows that the target has an agent. It follows a plan, whose receipt reports the
            // change.
            Some(_) if observation.found == TargetReadResult::Served => false,
            Some(previous) => previous.seq != observation.seq || previous.found != observation.found,
        };
        if is_news {
            latest.unsent.insert(target.clone());
            self.changed.notify_one();
        }
    }

    /// Stores an engine's error, which is then reported to the replicas until the failed step succeeds or a
    /// later plan is finished. A read error is ignored while the error of a change is stored.
    pub(crate) fn record_error(&self, target: &TargetId, step: FailedStep, error: EngineError) {
        let mut latest = self.lock();
        // A read error must not replace the reason why a change failed, because the next good read would
        // clear it.
        if step == FailedStep::Read && latest.has_error_in(target, FailedStep::Change) {
            return;
        }
        let seq = error.seq;
        let previous = latest.errors.insert(target.clone(), (step, error));
        // Only a plan's first error is sent at once. Later ones wait for the periodic report.
        if previous.is_none_or(|(_, before)| before.seq != seq) {
            latest.has_unsent_error = true;
            self.changed.notify_one();
        }
    }

    /// Stops reporting a target's error.
    pub(crate) fn forget_error(&self, target: &TargetId) {
        self.lock().errors.remove(target);
    }

    /// Stops reporting a target's error, unless it concerns the plan with the sequence number `seq`.
    pub(crate) fn forget_error_of_other_plan(&self, target: &TargetId, seq: CycleNumber) {
        let errors = &mut self.lock().errors;
        if errors.get(target).is_some_and(|(_, error)| error.seq != seq) {
            errors.remove(target);
        }
    }

    /// Stops reporting a target's state, so that the replicas no longer consider this agent to be serving the
    /// target.
    pub(crate) fn forget(&self, target: &TargetId) {
        self.lock().all.remove(target);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LatestObservations> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
