//! [`TargetProvider`], through which a fleet agent gets the actuator of each target.

use std::collections::{BTreeMap, BTreeSet};

use crate::{actuator::Actuator, engine::EngineLimiter, lister::EngineLister};
use quorate_types::TargetId;

/// Selects the targets that an agent serves and creates their actuators.
pub trait TargetProvider {
    type Actuator: Actuator + 'static;

    /// Returns the target's actuator and engine limiter, or an error if they cannot be created. Returns
    /// `None` if the target is not selected.
    fn actuator(&mut self, target: &TargetId) -> Option<Result<(Self::Actuator, EngineLimiter), String>>;

    /// Works like [`Self::actuator`], but also receives the target's labels. This is the method that the
    /// agent calls.
    fn actuator_with_labels(
        &mut self,
        target: &TargetId,
        labels: &BTreeMap<String, String>,
    ) -> Option<Result<(Self::Actuator, EngineLimiter), String>> {
        let _ = labels;
        self.actuator(target)
    }

    /// Returns false if the agent's settings definitely exclude this target, and true if they might select
    /// it. Has no side effects.
    fn covers(&self, target: &TargetId, labels: &BTreeMap<String, String>) -> bool {
        let _ = (target, labels);
        true
    }

    /// Returns the owners whose targets the agent is allowed to serve. If this is `None`, the agent saves the
    /// owners of the first targets that it serves, and later serves only those owners.
    fn owners(&self) -> Option<BTreeSet<String>> {
        None
    }

    /// Returns the engines in which the agent can list the objects of a pattern.
    #[doc(hidden)]
    fn listers(&self) -> Vec<EngineLister> {
        Vec::new()
    }

    /// Returns the configured target name patterns that have not matched any target yet.
    fn unmatched(&self) -> Vec<String>;
}
