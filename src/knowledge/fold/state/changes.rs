//! Applies an adopted change of policies, targets, sources or timing parameters (rules FOLD-F1 to FOLD-F9).
//! The change has already been validated and authorized.
//!
//! # Policies in effect
//!
//! The policies in effect are initially those of the genesis, and later those of the newest adopted change
//! (FOLD-O15). State that belongs to a policy or an indicator carries over to an identical one, even if its
//! index changes. A policy that differs in any way counts as a different policy.
//!
//! - **FOLD-F1** An indicator's history (FOLD-R2, FOLD-R3) is kept while any policy reads the indicator. A
//!   new indicator starts with an empty history. Under rules 3, conditions that read the same counter in
//!   different ways (MERGE-17, FOLD-R8) have separate histories.
//! - **FOLD-F2** A policy's detector keeps its state if the name, indicator and condition are unchanged
//!   (ANA-W7).
//! - **FOLD-F3** A plan whose policy is no longer in effect is immediately evaluated as inconclusive. It
//!   stays logged, and agents may still apply it. To prevent that, stop the target.
//! - **FOLD-F4** The track record, the advice scores and the failed plan of such a policy are cleared,
//!   because operators have reviewed it. Its plans still count towards the limits of its target, and towards
//!   those of a policy with the same name (FOLD-P5). Under rules 4, an applied plan is still evaluated and rolled back
//!   if only `cooldown` or `verify_within` has changed.
//! - **FOLD-F5** A target keeps its index and its shard. New targets are appended, sorted by name. They start
//!   with an empty record, and can get plans from the next window on.
//! - **FOLD-F6** When a target's limits change or it enters shadow mode, plans that were decided under the
//!   previous limits are refused, and a plan that waits for approvals stops waiting (FOLD-G7). A plan that is
//!   applied or may be applied is not affected. A failed plan that was due to be rolled back is cleared.
//! - **FOLD-F7** A removed target leaves its slot empty. It does not appear in heads or snapshots, no policy
//!   may act on it, and no request, plan or receipt may name it. Under rules 2, a target that is added again
//!   gets its previous slot. Only its newest plan is kept, and that plan is on hold, as after a stop
//!   (FOLD-O6, FOLD-O7).
//! - **FOLD-F8** Since rules 3, new targets, sorted by name, first fill the slots that earlier changes left
//!   empty, starting with the lowest. A target that is added again gets its previous slot if that is still
//!   empty. Slots are therefore appended only when none is empty, however many targets are added and removed.
//!   Shards are never dropped, so head numbers never restart.
//! - **FOLD-F9** Since rules 3, an added target has no plan, even if a target with the same name had plans
//!   before. A plan is refused unless its sequence number is higher than the cycle in which the target was
//!   added (FOLD-O7), so it is higher than that of every earlier plan. Receipts for earlier plans are refused
//!   (FOLD-A2). A target that gets its previous slot keeps the receipt counters of its keys (FOLD-O12), but
//!   only the key named in the change is bound. Under rules 4, a row that a plan had paused is remembered as long as a
//!   member (FOLD-M7). If it returns paused, it pages as under FOLD-N12.

use std::collections::BTreeMap;

use super::{IndicatorHistory, ReplicatedState, indexes_by_digest};
use crate::{
    fold::readings::{CounterSemantics, counter_semantics},
    log::change::{FoldChange, PolicyChange},
};
use quorate_documents::{
    genesis::Genesis,
    policy::{Indicator, Target, TargetKind},
};
use quorate_types::{Digest, KeyId, Millis, TargetId};

impl ReplicatedState {
    /// Updates the per-target state after the targets have changed from `before` (FOLD-F5, FOLD-F6). Returns
    /// the IDs of the new or changed targets, and the indexes of those whose limits or mode changed.
    fn change_targets(&mut self, before: &[Target]) -> (Vec<TargetId>, Vec<usize>) {
        self.operations.add_targets(&self.genesis); // FOLD-F5
        self.targets.add_targets(&self.genesis); // FOLD-F5
        let mut changed_ids = Vec::new();
        let mut with_new_limits = Vec::new();
        for (index, target) in self.genesis.targets.iter().enumerate() {
            let former = before.get(index);
            if former == Some(target) {
                continue;
            }
            changed_ids.push(target.id.clone());
            let Some(former) = former else { continue };
            if former.kind.limits() != target.kind.limits() || former.mode != target.mode {
                with_new_limits.push(index);
            }
        }

        self.update_removed_and_readded_targets(before);

        // Since rules 3, a new target may take any empty slot, so it starts with an empty record.
        if self.genesis.rules.reuses_target_slots() {
            self.init_added_targets(before);
        }
        (changed_ids, with_new_limits)
    }

    /// Updates the controls and records of the targets that were removed or added again since `before` (FOLD-F7).
    fn update_removed_and_readded_targets(&mut self, before: &[Target]) {
        for (index, (former, target)) in before.iter().zip(&self.genesis.targets).enumerate() {
            let was_removed = former.kind == TargetKind::Removed;
            let is_removed = target.kind == TargetKind::Removed;
            if is_removed && !was_removed {
                self.operations.remove_target(index, former, self.genesis.rules, self.cycle); // FOLD-F7
            } else if was_removed && !is_removed && !self.genesis.rules.reuses_target_slots() {
                // Under rules 2, a target that is added again returns to its slot and keeps its newest plan.
                let has_plan = self.targets.reset_readded_target(index, target, self.genesis.rules);
                if let Some(controls) = self.operations.target_mut(index) {
                    controls.reset_for_readded_target(target, self.genesis.rules, has_plan); // FOLD-F7
                }
            }
        }
    }

    /// Resets the per-target state at the index of every target that was just added (FOLD-F9).
    fn init_added_targets(&mut self, before: &[Target]) {
        for (index, target) in self.genesis.present_targets() {
            let former = before.get(index);
            if former.is_none_or(|former| former.kind == TargetKind::Removed) {
                let is_returning = former.is_some_and(|former| former.id == target.id);
                self.targets.reset(index, target, self.genesis.rules);
                self.operations.init_added_target(
                    index,
                    target,
                    self.genesis.rules,
                    self.cycle,
                    is_returning,
                );
            }
        }
    }

    /// Puts a new genesis into effect, and carries over the state that still applies (FOLD-F1 to FOLD-F6).
    /// `requests` holds the requests that signed the change, and is empty if only the members of patterns
    /// change.
    pub(super) fn change_policies(
        &mut self,
        genesis: Genesis,
        requests: &BTreeMap<KeyId, Digest>,
        changes: &mut Vec<FoldChange>,
    ) {
        let old = std::mem::replace(&mut self.genesis, genesis);
        let (targets, with_new_limits) = self.change_targets(&old.targets);
        let returning_members = self.update_members(&old.targets);

        // FOLD-F1: an indicator keeps its history while any policy reads it, even if its index changes.
        let old_histories: BTreeMap<_, IndicatorHistory> =
            history_keys(&old).zip(std::mem::take(&mut self.histories)).collect();
        let history_for = |key| old_histories.get(&key).cloned().unwrap_or_default();
        self.histories = history_keys(&self.genesis).map(history_for).collect();

        let digests = (old.policies_digest(), self.genesis.policies_digest());
        let before = old.declared_policies();
        let after = self.genesis.declared_policies();

        // Unlike `before`, this has each template expanded into its instances.
        let old_instances = old.policies;

        // Each part of the state keeps what is still valid under the new policies, by its own rule.
        self.targets.update_halts(&before, &self.genesis); // FOLD-S10
        self.sliding_counts.change_policies(&old_instances, &self.genesis); // FOLD-F1
        self.streaks.change_policies(&old_instances, &self.genesis); // FOLD-R13
        self.policies = indexes_by_digest(&self.genesis.policies);
        self.selections.update(&self.genesis); // MERGE-12
        let settled_effects = self.targets.change_policies(&old_instances, &self.genesis); // FOLD-F3, FOLD-F4
        for (index, history) in returning_members {
            self.targets.restore_history(index, history, &self.genesis); // FOLD-M7
        }
        self.outdate_plans_of_changed_policies(&settled_effects);

        // Report the change, and then the plans that it settles.
        let signer = |(key, request): (&KeyId, &Digest)| {
            Some((self.operators.find_by_key(*key)?.name.clone(), *request))
        };
        let signed_by = requests.iter().filter_map(signer).collect();
        changes.push(FoldChange::PoliciesChanged(Box::new(PolicyChange {
            before,
            after,
            ran: old_instances,
            digests,
            targets,
            signed_by,
        })));
        changes.extend(settled_effects);
        for index in with_new_limits {
            changes.extend(self.outdate_plan_of_changed_target(index));
        }
    }
}

/// Returns the key that identifies each reading's history: the indicator, its `over` period, and how its
/// counter is read.
fn history_keys(genesis: &Genesis) -> impl Iterator<Item = (&Indicator, (Option<Millis>, CounterSemantics))> {
    let spans = genesis.policies.iter().map(quorate_documents::policy::Policy::summed_period);
    genesis.indicators().zip(spans.chain(std::iter::repeat(None)).zip(counter_semantics(genesis)))
}
