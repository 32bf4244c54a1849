//! Keeps each pattern's agent keys in one place, and passes them and its stops on to its members (rules FOLD-M8 and
//! FOLD-M10).
//!
//! Invariant: a member has exactly the bound keys of its pattern.

use std::{collections::BTreeSet, sync::Arc};

use super::{OperatorState, initial_pattern_controls};
use crate::{fold::target_controls::TargetControls, log::refusal::OperatorRefusal};
use quorate_documents::{
    genesis::Genesis,
    pattern::{Pattern, display_name, is_stand_in},
    policy::Target,
    root::Operators,
};
use quorate_types::{KeyId, PublicKey};

/// The number of unbound keys that are remembered after their target or pattern is removed.
const MAX_RECENTLY_UNBOUND: usize = 256;

impl OperatorState {
    /// Returns the agent keys of the pattern with this name.
    #[must_use]
    pub fn pattern_controls(&self, pattern: &str) -> Option<&TargetControls> {
        self.patterns.get(pattern)
    }

    /// Iterates over the keys that are bound to a present target or a pattern. A key may occur several times.
    pub fn all_bound_keys<'a>(&'a self, genesis: &'a Genesis) -> impl Iterator<Item = &'a PublicKey> {
        self.controls_of_key_homes(genesis).flat_map(TargetControls::bound_agent_keys)
    }

    fn controls_of_key_homes<'a>(&'a self, genesis: &'a Genesis) -> impl Iterator<Item = &'a TargetControls> {
        let listed = genesis.present_targets().filter(|(_, target)| target.pattern().is_none());
        listed.filter_map(|(index, _)| self.target(index)).chain(self.patterns.values())
    }

    /// Updates the patterns' controls after a change of the configuration. A new pattern starts with its
    /// initial agent key, and inherits two kinds of stop: those of overlapping patterns, present or removed,
    /// and the stops of all targets. A removed pattern loses its keys.
    pub(in crate::fold) fn update_patterns(&mut self, genesis: &Genesis, operators: &Operators) {
        let mut previous = std::mem::replace(&mut self.patterns, initial_pattern_controls(genesis));
        let is_new = |pattern: &&Pattern| !previous.contains_key(pattern.name());
        let new_patterns = Vec::from_iter(genesis.patterns().iter().filter(is_new));
        self.inherit_stops_of_overlapping_patterns(&new_patterns, genesis);
        for pattern in new_patterns {
            let may_stop = |by| operators.scope_of(by).overlaps(pattern.name());
            self.removed.stop_future_members(pattern, genesis.rules, |controls| {
                self.stops_of_all.add_to(controls, may_stop);
            });
        }
        // A pattern that stays keeps its bound keys.
        previous.retain(|name, _| genesis.pattern(name).is_some());
        self.patterns.extend(previous);
    }

    /// Copies the stops of each stopped pattern, present or removed, to the new patterns that may cover its names.
    fn inherit_stops_of_overlapping_patterns(&mut self, new_patterns: &[&Pattern], genesis: &Genesis) {
        // The stops for a pattern's future members are stored like those of a removed target, under a
        // placeholder ID (the pattern's stand-in).
        let stopped_patterns = self.removed.0.iter().filter(|(id, _)| is_stand_in(id));
        let stopped_patterns =
            Vec::from_iter(stopped_patterns.map(|(id, stops)| (display_name(id), stops.clone())));
        let from_any_operator = |_| true;
        for (name, stops) in stopped_patterns {
            for pattern in new_patterns.iter().filter(|pattern| pattern.may_overlap(&name)) {
                self.removed.stop_future_members(pattern, genesis.rules, |controls| {
                    stops.add_to(controls, from_any_operator);
                });
            }
        }
    }

    /// Sets the agent keys and inherited stops of a target that was added or changed. The target is either a
    /// pattern's member or a row, which the policy file declares. `former` is its previous definition.
    pub(in crate::fold) fn update_member(
        &mut self,
        index: usize,
        target: &Target,
        former: Option<&Target>,
        genesis: &Genesis,
        operators: &Operators,
    ) {
        let pattern = target.pattern().and_then(|name| genesis.pattern(name));
        if former.is_none() {
            self.inherit_stops(index, target, genesis, operators, pattern.is_some());
        }

        // A member has exactly the keys of its pattern.
        if let Some(pattern) = pattern {
            let keys = self.pattern_keys(pattern.name());
            if let Some(controls) = self.target_mut(index) {
                controls.replace_keys(&keys);
            }
            return;
        }

        let was_member = former.and_then(Target::pattern).is_some();
        if was_member
            && let Some(controls) = self.target_mut(index)
            && !controls.is_bound(target.agent.id())
        {
            // The row replaces a member, and its own key is not among those of the member's pattern.
            controls.replace_keys(&[target.agent]);
        }
    }

    /// Gives a new target the stops that were made for targets of its name before it existed.
    fn inherit_stops(
        &mut self,
        index: usize,
        target: &Target,
        genesis: &Genesis,
        operators: &Operators,
        is_member: bool,
    ) {
        let may_stop = |by| operators.scope_of(by).covers(&target.id);
        // A target whose name a pattern covers gets the stops for that pattern's future members.
        if let Some(pattern) = genesis.covering_pattern(&target.id)
            && let Some(stops) = self.removed.0.get(&pattern.stand_in_id()).cloned()
            && let Some(controls) = self.target_mut(index)
        {
            stops.add_to(controls, may_stop);
        }
        // A row inherits each stop of all targets directly, and a member only through its pattern.
        if !is_member && let Some(controls) = self.targets.get_mut(index) {
            self.stops_of_all.add_to(Arc::make_mut(controls), may_stop);
        }
    }

    /// Stores a pattern's controls, and gives its agent keys to all of its members.
    pub(super) fn set_pattern_controls(
        &mut self,
        pattern: &str,
        controls: TargetControls,
        genesis: &Genesis,
    ) {
        self.patterns.insert(pattern.to_owned(), controls);
        let keys = self.pattern_keys(pattern);
        for (index, _) in genesis.members(pattern) {
            if let Some(member) = self.target_mut(index) {
                member.replace_keys(&keys);
            }
        }
    }

    /// Remembers the unbound keys of a target or a pattern beyond its removal (FOLD-M10).
    pub(super) fn remember_unbound_keys(&mut self, controls: &TargetControls) {
        for key in controls.unbound_keys() {
            if !self.recently_unbound.contains(&key) {
                self.recently_unbound.push(key);
            }
        }
        self.recently_unbound.drain(..self.recently_unbound.len().saturating_sub(MAX_RECENTLY_UNBOUND));
    }

    fn pattern_keys(&self, pattern: &str) -> Vec<PublicKey> {
        self.patterns.get(pattern).into_iter().flat_map(TargetControls::bound_agent_keys).copied().collect()
    }

    /// Refuses a new target or pattern whose initial agent key an operator has unbound, unless that key is
    /// still bound elsewhere (FOLD-M10). Otherwise an outdated policy file would bind a revoked key again.
    pub(super) fn check_new_keys(&self, current: &Genesis, wanted: &Genesis) -> Result<(), OperatorRefusal> {
        let unbound_from_present = self.controls_of_key_homes(current).flat_map(TargetControls::unbound_keys);
        let unbound: BTreeSet<KeyId> =
            unbound_from_present.chain(self.recently_unbound.iter().copied()).collect();
        let bound: BTreeSet<KeyId> = self.all_bound_keys(current).map(PublicKey::id).collect();
        // Members use their pattern's keys. A declared target that replaces a member brings its own, so it
        // counts as new.
        let is_new = |target: &&Target| {
            target.pattern().is_none()
                && current.target(&target.id).is_none_or(|existing| existing.pattern().is_some())
        };
        let targets = wanted.present_targets().map(|(_, target)| target).filter(is_new);
        let patterns = wanted.patterns().iter().filter(|pattern| current.pattern(pattern.name()).is_none());
        let first_keys = targets
            .map(|target| (target.id.clone(), target.agent.id()))
            .chain(patterns.map(|pattern| (pattern.stand_in_id(), pattern.agent.id())));
        for (id, key) in first_keys {
            if unbound.contains(&key) && !bound.contains(&key) {
                return Err(OperatorRefusal::BadTargets(format!(
                    "{}: its agent key {key} was unbound; set `agent` to the key that the agent has now",
                    display_name(&id)
                )));
            }
        }
        Ok(())
    }
}
