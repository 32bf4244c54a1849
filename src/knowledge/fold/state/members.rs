//! Applies agents' object lists, and changes the members of patterns in batches (rules FOLD-M3 to FOLD-M7).
//!
//! # Patterns (rules 4)
//!
//! - **FOLD-M1** A pattern is part of the policies. Its owner must sign a change that adds, changes or removes it, or
//!   that adds a row which it covers. A change is validated and identified without members and removed targets, so a
//!   change of members voids no signature. A name belongs to the longest pattern that it starts with. Patterns of
//!   different owners may be nested only if the broader one excepts the other.
//! - **FOLD-M2** A configuration is valid only if its members, instances and series would fit their limits with every
//!   pattern full. A template counts for each pattern that it could overlap.
//! - **FOLD-M3** An object list counts if a key of its pattern signed it, it is dated within two minutes of agreed time,
//!   and it is later than that key's previous list. It replaces that list. Its agent is then *live* for two minutes.
//! - **FOLD-M4** A new object joins if the pattern covers its name, no target has that name, it is valid for the pattern
//!   and for every template that covers it, and the pattern is not full. Otherwise the reason is kept with the list.
//! - **FOLD-M5** A member is retired when each live agent's lists have missed it for five minutes without a break. A list
//!   with an error, or from an engine without any objects, misses nothing. A member stays while a halt names it or a
//!   hold has time left. From the first such lists on, its policies' plans are withdrawn, and they make no others.
//!   While no live agent can list the engine, the newest complete list decides this.
//! - **FOLD-M6** Members change in batches, after an object list or before a report. Batches are at least 30 s apart, and
//!   at least a quarter of `deadline` plus `window`. A batch takes effect like a change of targets (FOLD-F1 to FOLD-F9).
//! - **FOLD-M7** A retired member's stops are kept (FOLD-O29). Its sizes, recent plans, records and restraints are
//!   remembered for a day, for up to 1,024 members of each pattern. If there is no capacity to keep something that still
//!   restrains a member, it is not retired yet.
//! - **FOLD-M8** A member has the agent keys of its pattern, which requests name by its stand-in. A stop of all targets,
//!   and the hold after a recovery, also apply to later members, and to later rows that a pattern covers.
//!   Every new row and pattern inherits a stop of all targets, until its time ends or its operator has no stop left.
//!   The limits on changing targets (FOLD-P6) and the halts
//!   of templates (FOLD-S9) apply separately to the listed targets and to each pattern's members.
//! - **FOLD-M9** After a signed change, each target without a row is a member of the pattern that now covers it, if it
//!   has that pattern's owner and would join it with its first state. Otherwise it is removed. A new row replaces a
//!   member, whose kind and owner it must keep. In both cases the target keeps its plans and stops.
//! - **FOLD-M10** A new row or pattern is refused if its first key was unbound and is now bound to nothing. The last 256
//!   such keys are remembered after their target or pattern is removed.

use std::collections::BTreeMap;

use super::ReplicatedState;
use crate::{
    fold::{
        inventory::Inventory,
        membership::{place_targets, present_targets_by_id},
        record::recent_history::RecentHistory,
        removed_stops::MAX_REMOVED_STOPPED_TARGETS,
        target_controls::TargetControls,
    },
    log::{change::FoldChange, refusal::ReceiptRefusal},
    windows::restraints::PlanningBlockers,
};
use quorate_documents::{
    genesis::Genesis,
    object_list::{LIST_INTERVAL, LIST_LIFETIME, ObjectList},
    pattern::Pattern,
    policy::{Target, TargetKind},
};
use quorate_types::{TargetId, UnixMillis};

impl ReplicatedState {
    /// Returns what agents have listed for the patterns.
    #[must_use]
    pub const fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// Verifies and stores an agent's list of its engine's objects, and updates the pattern's members
    /// (FOLD-M3).
    pub(super) fn apply_object_list(&mut self, envelope: &[u8], changes: &mut Vec<FoldChange>) {
        let agents =
            |pattern: &str| self.operations.pattern_controls(pattern).map(TargetControls::bound_agent_keys);
        let refused =
            |why: String| FoldChange::ReceiptRefused { target: None, why: ReceiptRefusal::NotVerified(why) };
        let (list, signer) = match ObjectList::verify(envelope, agents, self.committee.cluster()) {
            Ok(verified) => verified,
            Err(error) => return changes.push(refused(format!("invalid object list: {error}"))),
        };
        let Some(now) = self.agreed.now() else { return };
        let has_expired = now.since(list.at) > LIST_LIFETIME;
        let is_too_far_ahead = list.at.since(now) > LIST_LIFETIME;
        if has_expired || is_too_far_ahead {
            return changes.push(refused("an object list has expired, or is dated in the future".to_owned()));
        }
        // FOLD-M5: the plans of members that the engine no longer lists may have to be withdrawn.
        let missing = list.missing.iter().filter_map(|id| self.genesis.target_index(id)).collect();
        self.inventory.record_list(list, signer, &self.genesis, now);
        self.decide_again(missing, changes);
        self.change_members(changes);
    }

    /// Keeps policies from planning for the members that their engine no longer lists. Another controller may have
    /// taken them over (FOLD-M5).
    pub(super) fn block_leaving_members(&self, blockers: &mut PlanningBlockers, now: UnixMillis) {
        let members = self.inventory.missing_members().filter_map(|id| self.genesis.target(id));
        for member in members.filter(|member| self.inventory.is_leaving(member, now)) {
            let own = blockers.targets.entry(member.id.clone()).or_default();
            own.backoff_until = own.backoff_until.max(Some(now.plus(LIST_INTERVAL)));
        }
    }

    /// Adds and retires the members that are due, if enough time has passed since the last batch (FOLD-M6).
    pub(super) fn change_members(&mut self, changes: &mut Vec<FoldChange>) {
        let Some(now) = self.agreed.now() else { return };
        if !self.inventory.is_batch_due(&self.genesis, now) {
            return;
        }

        // A retired member keeps its stops. Retirements may fill only half of the capacity for such stops.
        let mut stop_capacity =
            (MAX_REMOVED_STOPPED_TARGETS / 2).saturating_sub(self.operations.removed.0.len());
        let mut joining: Vec<Target> = Vec::new();
        let mut retiring: Vec<TargetId> = Vec::new();
        for pattern in self.genesis.patterns() {
            retiring.extend(self.members_to_retire(pattern, now, &mut stop_capacity));
            let new = self.inventory.take_joining(pattern, &self.genesis);
            if !new.is_empty() {
                let capacity = (pattern.max_members as usize)
                    .saturating_sub(self.genesis.members(pattern.name()).count());
                joining.extend(new.into_values().take(capacity));
            }
        }
        if joining.is_empty() && retiring.is_empty() {
            return;
        }
        self.inventory.record_batch(now);
        let genesis = self.genesis_after_batch(&joining, &retiring);
        if let Some(genesis) = genesis.filter(|genesis| genesis.targets != self.genesis.targets) {
            // No operator signs a change of members, so there are no requests.
            self.change_policies(genesis, &BTreeMap::new(), changes);
            self.refresh_shard_metadata(changes);
        }
    }

    /// Returns the genesis without the `retiring` members, and with the `joining` members of each pattern
    /// whose batch fits. Records the batches that do not. Returns `None` if no valid genesis results.
    fn genesis_after_batch(&mut self, joining: &[Target], retiring: &[TargetId]) -> Option<Genesis> {
        let mut accepted = present_targets_by_id(&self.genesis);
        for id in retiring {
            accepted.remove(id);
        }
        let place_in_genesis = |targets| place_targets(&self.genesis, &self.genesis.targets, targets);
        let mut genesis = None;
        // A pattern whose new members do not fit must not keep out those of others.
        for members in joining.chunk_by(|one, other| one.pattern() == other.pattern()) {
            let mut wanted = accepted.clone();
            wanted.extend(members.iter().map(|member| (member.id.clone(), member.clone())));
            match place_in_genesis(wanted.clone()) {
                Ok(placed) => {
                    accepted = wanted;
                    genesis = Some(placed);
                }
                Err(why) => self.inventory.record_refused_batch(members, &why.to_string()),
            }
        }

        // If no member could join, apply the retirements alone.
        genesis.or_else(|| place_in_genesis(accepted).ok())
    }

    /// Returns the missing members whose retirement ends no stop, halt, hold or cooldown (FOLD-M5, FOLD-M7).
    /// `stop_capacity` is the number of stopped members that may still be retired, and is reduced
    /// accordingly.
    fn members_to_retire(
        &self,
        pattern: &Pattern,
        now: UnixMillis,
        stop_capacity: &mut usize,
    ) -> Vec<TargetId> {
        let mut due = self.inventory.due_to_retire(pattern.name(), now);
        if due.is_empty() {
            return due;
        }
        let mut capacity_to_remember = self.inventory.capacity_to_remember(pattern.name(), now);
        due.retain(|id| {
            let Some(index) = self.genesis.target_index(id) else { return false };
            let is_in_halt = self.halted_templates().values().any(|halt| halt.targets.contains(id));
            let is_held =
                || self.proposals.holder(id).is_some_and(|holder| !self.has_outlasted_its_hold(holder));
            if is_in_halt || is_held() {
                return false;
            }
            // A retired member's stops and cooldowns are remembered in two bounded stores. If one that it
            // needs is full, the member stays, so that retiring it lifts no restriction.
            let stops_to_keep =
                usize::from(self.operations.target(index).is_some_and(TargetControls::is_stopped));
            let histories_to_keep =
                usize::from(self.targets.recent_history(index).is_some_and(|history| history.restrains(now)));
            if stops_to_keep > *stop_capacity || histories_to_keep > capacity_to_remember {
                return false;
            }
            *stop_capacity -= stops_to_keep;
            capacity_to_remember -= histories_to_keep;
            true
        });
        due
    }

    /// Updates the patterns' keys and stops after the targets have changed from `before`, and stores the
    /// recent history of each removed target, whose record must still be intact. Returns the index and the
    /// stored history of each target that has returned (FOLD-M7, FOLD-M9).
    pub(super) fn update_members(&mut self, before: &[Target]) -> Vec<(usize, RecentHistory)> {
        let mut returned = Vec::new();
        if !self.genesis.rules.has_patterns() {
            return returned;
        }
        let now = self.agreed.now().unwrap_or_default();
        self.operations.update_patterns(&self.genesis, &self.operators);
        for index in 0..self.genesis.targets.len() {
            let target = &self.genesis.targets[index];
            let former = before.get(index).filter(|former| former.kind != TargetKind::Removed);
            if former == Some(target) {
                continue;
            }
            if target.kind != TargetKind::Removed {
                // The target is new or changed.
                self.operations.update_member(index, target, former, &self.genesis, &self.operators);
                returned.extend(self.inventory.recall(&target.id).map(|history| (index, history)));
            } else if let Some(removed) = former {
                self.remember_removed_target(index, removed, now);
            }
        }
        self.remove_outdated_lists();
        returned
    }

    /// Stores the recent history of a removed target, so that it applies again if the target returns.
    fn remember_removed_target(&mut self, index: usize, removed: &Target, now: UnixMillis) {
        let Some(mut history) = self.targets.recent_history(index) else { return };
        let is_member = removed.pattern().is_some();
        if is_member && self.proposals.holder(&removed.id).is_some() {
            // The proposal that holds the member ends with its removal, and will not resume it.
            history.disown_pause();
        }
        self.inventory.remember(removed, history, now);
    }

    pub(super) fn remove_outdated_lists(&mut self) {
        let is_bound = |pattern: &str, key| {
            self.operations.pattern_controls(pattern).is_some_and(|keys| keys.is_bound(key))
        };
        self.inventory.remove_outdated(&self.genesis, is_bound, self.agreed.now().unwrap_or_default());
    }
}
