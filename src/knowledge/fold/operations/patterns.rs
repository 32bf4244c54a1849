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

    /// Adds the keys of new patterns, and drops those of removed ones. A new pattern gets the stops of the present
    /// and removed patterns from which it takes over names, and the stops of all targets.
    pub(in crate::fold) fn update_patterns(&mut self, genesis: &Genesis, operators: &Operators) {
        let mut known = std::mem::replace(&mut self.patterns, initial_pattern_controls(genesis));
        let stopped = self.removed.0.iter().filter(|(id, _)| is_stand_in(id));
        for (name, stops) in Vec::from_iter(stopped.map(|(id, stops)| (display_name(id), stops.clone()))) {
            let is_new = |pattern: &&Pattern| !known.contains_key(pattern.name());
            for pattern in
                genesis.patterns().iter().filter(is_new).filter(|pattern| pattern.may_overlap(&name))
            {
                self.removed
                    .stop_future_members(pattern, genesis.rules, |controls| stops.add_to(controls, |_| true));
            }
        }
        for pattern in genesis.patterns().iter().filter(|pattern| !known.contains_key(pattern.name())) {
            self.removed.stop_future_members(pattern, genesis.rules, |controls| {
                self.stops_of_all.add_to(controls, |by| operators.scope_of(by).overlaps(pattern.name()));
            });
        }
        known.retain(|name, _| genesis.pattern(name).is_some());
        self.patterns.extend(known);
    }

    /// Sets the keys and stops of a target that was added or changed. `former` is its previous definition.
    pub(in crate::fold) fn update_member(
        &mut self,
        index: usize,
        target: &Target,
        former: Option<&Target>,
        (genesis, operators): (&Genesis, &Operators),
    ) {
        // A row takes the place of a member, so it gets the stops that the member would have got.
        if let Some(pattern) = genesis.covering_pattern(&target.id).filter(|_| former.is_none())
            && let Some(stops) = self.removed.0.get(&pattern.stand_in_id()).cloned()
            && let Some(controls) = self.target_mut(index)
        {
            stops.add_to(controls, |by| operators.scope_of(by).covers(&target.id));
        }
        let Some(pattern) = target.pattern().and_then(|name| genesis.pattern(name)) else {
            if let Some(controls) = self.targets.get_mut(index).filter(|_| former.is_none()) {
                self.stops_of_all
                    .add_to(Arc::make_mut(controls), |by| operators.scope_of(by).covers(&target.id));
            }
            let has_own_key = |controls: &&mut TargetControls| !controls.is_bound(target.agent.id());
            if former.and_then(Target::pattern).is_some()
                && let Some(controls) = self.target_mut(index).filter(has_own_key)
            {
                controls.replace_keys(&[target.agent]);
            }
            return;
        };
        let keys = self.pattern_keys(pattern.name());
        if let Some(controls) = self.target_mut(index) {
            controls.replace_keys(&keys);
        }
    }

    pub(super) fn set_pattern_controls(
        &mut self,
        pattern: &str,
        controls: TargetControls,
        genesis: &Genesis,
    ) {
        self.patterns.insert(pattern.to_owned(), controls);
        let keys = self.pattern_keys(pattern);
        for (index, _) in genesis.members(pattern) {
            self.target_mut(index).into_iter().for_each(|member| member.replace_keys(&keys));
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

    /// Checks that no new target or pattern starts with a key that was unbound, and is bound to nothing else (FOLD-M10).
    pub(super) fn check_new_keys(&self, current: &Genesis, wanted: &Genesis) -> Result<(), OperatorRefusal> {
        let of_present = self.controls_of_key_homes(current).flat_map(TargetControls::unbound_keys);
        let unbound: BTreeSet<KeyId> = of_present.chain(self.recently_unbound.iter().copied()).collect();
        let bound: BTreeSet<KeyId> = self.all_bound_keys(current).map(PublicKey::id).collect();
        let is_new = |target: &&Target| {
            target.pattern().is_none()
                && current.target(&target.id).is_none_or(|known| known.pattern().is_some())
        };
        let targets = wanted.present_targets().map(|(_, target)| target).filter(is_new);
        let patterns = wanted.patterns().iter().filter(|pattern| current.pattern(pattern.name()).is_none());
        let mut new = targets
            .map(|target| (target.id.clone(), target.agent.id()))
            .chain(patterns.map(|pattern| (pattern.stand_in_id(), pattern.agent.id())));
        new.find(|(_, key)| unbound.contains(key) && !bound.contains(key)).map_or(Ok(()), |(id, key)| {
            Err(OperatorRefusal::BadTargets(format!(
                "{}: its agent key {key} was unbound; set `agent` to the key that the agent has now",
                display_name(&id)
            )))
        })
    }
}
