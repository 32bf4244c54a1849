//! Keeps the stops of removed targets under their names (rule FOLD-O29), and those of future members under their
//! pattern's stand-in (FOLD-M8).
//!
//! Invariant: every entry has a stop, and no present target has an entry.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::target_controls::{OperatorStop, StopDetails, TargetControls};
use quorate_documents::{
    genesis::Genesis,
    pattern::{MAX_PATTERNS, Pattern},
    policy::Target,
    rules::Rules,
};
use quorate_types::{KeyId, TargetId, UnixMillis};

/// The maximum number of removed targets whose stops are kept. All of them fit into one response of the API.
pub(super) const MAX_REMOVED_STOPPED_TARGETS: usize = 1_024;

/// The stops of the targets that were removed while they were stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct RemovedStops(pub(super) BTreeMap<TargetId, RemovedTarget>);

/// The stops of one removed target.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RemovedTarget {
    /// The target's last owner, whose operators can lift all its stops.
    pub(super) owner: String,
    pub(super) stops: BTreeMap<KeyId, OperatorStop>,
    details: BTreeMap<KeyId, StopDetails>,
}

impl RemovedTarget {
    /// Returns each stop with its operator's key.
    pub fn stops(&self) -> impl Iterator<Item = (KeyId, OperatorStop, StopDetails)> {
        self.stops.iter().map(|(key, stop)| (*key, *stop, self.details.get(key).cloned().unwrap_or_default()))
    }

    /// Adds the stops of the operators who `may_stop` a target.
    pub(super) fn add_to(&self, controls: &mut TargetControls, may_stop: impl Fn(KeyId) -> bool) {
        for (by, stop) in self.stops.iter().filter(|(by, _)| may_stop(**by)) {
            controls.merge_stop(*by, *stop, self.details.get(by).cloned().unwrap_or_default());
        }
    }
}

/// Each operator's stop of all targets, which new rows and patterns inherit (FOLD-M8).
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct StopsOfAll(pub(super) BTreeMap<KeyId, (OperatorStop, StopDetails)>);

impl StopsOfAll {
    /// Records a stop without weakening the same operator's earlier one.
    pub(super) fn record(&mut self, by: KeyId, new: OperatorStop, details: &StopDetails) {
        let (stop, known) = self.0.entry(by).or_insert_with(|| (new, details.clone()));
        stop.mode = stop.mode.max(new.mode);
        stop.counter = new.counter;
        known.until = known.until.zip(details.until).map(|(old, new)| old.max(new));
    }

    /// Adds the stops of the operators who `may_stop` a target.
    pub(super) fn add_to(&self, controls: &mut TargetControls, may_stop: impl Fn(KeyId) -> bool) {
        for (by, (stop, details)) in self.0.iter().filter(|(by, _)| may_stop(**by)) {
            controls.merge_stop(*by, *stop, details.clone());
        }
    }

    pub(super) fn lift_ended(&mut self, now: UnixMillis) {
        self.0.retain(|_, (_, details)| details.until.is_none_or(|until| now < until));
    }
}

impl RemovedStops {
    pub(super) fn is_consistent_with(&self, genesis: &Genesis) -> bool {
        self.0.len() <= MAX_REMOVED_STOPPED_TARGETS + MAX_PATTERNS
            && self.0.iter().all(|(id, removed)| {
                !removed.stops.is_empty()
                    && removed.details.keys().all(|by| removed.stops.contains_key(by))
                    && genesis.target_index(id).is_none()
            })
    }

    /// Keeps the stops of a target that is being removed.
    pub(super) fn keep(&mut self, target: &Target, controls: &TargetControls) {
        if controls.is_stopped() {
            let removed = RemovedTarget {
                owner: target.owner.clone(),
                stops: controls.stops.clone(),
                details: controls.stop_details.clone(),
            };
            self.0.insert(target.id.clone(), removed);
        }
    }

    /// Applies a stop to the members that a pattern gets from now on. Such stops are kept like those of a
    /// removed target, under the ID of the pattern's placeholder target (its stand-in).
    pub(super) fn stop_future_members(
        &mut self,
        pattern: &Pattern,
        rules: Rules,
        stop: impl FnOnce(&mut TargetControls),
    ) {
        let stand_in = pattern.stand_in();
        // Load the kept stops into temporary controls, so that `stop` merges with them, and store the result.
        let mut controls = TargetControls::for_new_target(&stand_in, rules);
        self.restore(&stand_in.id, &mut controls);
        stop(&mut controls);
        self.keep(&stand_in, &controls);
    }

    /// Returns its stops to a target that was added again.
    pub(super) fn restore(&mut self, target: &TargetId, controls: &mut TargetControls) {
        if let Some(removed) = self.0.remove(target) {
            controls.stops = removed.stops;
            controls.stop_details = removed.details;
        }
    }

    pub(super) fn lift(&mut self, target: &TargetId, lifted: &BTreeSet<KeyId>) {
        let Some(removed) = self.0.get_mut(target) else { return };
        removed.stops.retain(|by, _| !lifted.contains(by));
        removed.details.retain(|by, _| !lifted.contains(by));
        if removed.stops.is_empty() {
            self.0.remove(target);
        }
    }

    /// Lifts the stops that have ended, and returns each one's target and operator.
    pub(super) fn lift_ended(&mut self, now: UnixMillis) -> Vec<(TargetId, KeyId)> {
        let mut ended = Vec::new();
        for (target, removed) in &self.0 {
            let ended_stops =
                removed.details.iter().filter(|(_, details)| details.until.is_some_and(|until| until <= now));
            ended.extend(ended_stops.map(|(by, _)| (target.clone(), *by)));
        }
        for (target, by) in &ended {
            self.lift(target, &BTreeSet::from([*by]));
        }
        ended
    }
}
