//! [`TargetTable`]: the records of all targets, with the plan log and the head numbers.
//!
//! This file adds, resets and reads records, updates them after a change of policies, and manages their failed
//! plans. The submodules log plans and receipts, apply observations, evaluate effects and build heads. Their input
//! types guarantee that signatures are already verified. Only `encoding` verifies any, when it restores a snapshot.

mod encoding;
mod evaluation;
mod heads;
mod observations;
mod plans;
mod receipts;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, OnceLock},
};

use super::{
    claim::AgentReportedState,
    effect::PlanAwaitingEvaluation,
    operations::OperatorState,
    record::{TargetRecord, recent_history::RecentHistory},
    setbacks::{TemplateFailures, is_same_but_for_timing},
};
use crate::{
    log::change::{FoldChange, PlanEffect},
    windows::snapshot::{IndicatorObservation, RecentPlan, TargetState},
};
use quorate_documents::{
    certified::Certified,
    genesis::{ChangingTargets, Genesis, PLAN_HISTORY_RETENTION},
    plan::{Plan, PlanReason},
    policy::{Policy, Target, TargetKind},
    rules::Rules,
};
use quorate_types::{CycleNumber, Digest, HeadNumber, MerkleTree, TargetId, UnixMillis, WindowIndex};

/// Returns a target's plan that was already verified against this cluster's roots. If a snapshot holds exactly
/// that envelope, its signatures are not verified again, which saves most of the time of restoring a fleet.
pub type VerifiedPlans<'a> = &'a dyn Fn(&TargetId) -> Option<Arc<Certified<Plan>>>;

/// The records of all targets in genesis order, together with the plan log and the head numbers.
#[derive(Clone, Debug)]
pub(super) struct TargetTable {
    records: Vec<TargetRecord>,
    log: MerkleTree,
    /// The number of each shard's newest head.
    numbers: Vec<HeadNumber>,
    /// The number of the current time slot. Agreed time is divided into slots of equal length, and every
    /// shard gets a new head in each slot.
    slot: Option<u64>,
    /// A cache of which targets have a change in progress (FOLD-P6), reused between plans. It is derived from
    /// the rest of the state and is not encoded.
    changing: Option<ChangingTargets>,
    /// A cache of the digest of each shard's roster (its targets' owners, agent keys and labels), filled when
    /// a head first needs it. It is derived from the rest of the state and is not encoded.
    rosters: Vec<OnceLock<Digest>>,
    setbacks: TemplateFailures,
}

/// The policy or proposal that a plan was derived from.
pub(super) struct PlanOrigin {
    pub(super) name: String,
    pub(super) is_proposal: bool,
    /// The index of the policy whose symptom shows the plan's effect.
    pub(super) policy: Option<usize>,
    /// The newest values of that policy's indicator.
    pub(super) baseline: Vec<IndicatorObservation>,
}

impl PlanOrigin {
    /// Returns the policy that made the plan, or `None` if it came from a proposal.
    pub(super) fn authoring_policy<'a>(&self, genesis: &'a Genesis) -> Option<&'a Policy> {
        if self.is_proposal { None } else { genesis.policies.get(self.policy?) }
    }
}

impl TargetTable {
    pub(super) fn new(genesis: &Genesis) -> Self {
        let records: Vec<TargetRecord> = genesis
            .targets
            .iter()
            .map(|target| TargetRecord::for_new_target(target, genesis.rules))
            .collect();
        let shards = genesis.shard_count();
        Self {
            records,
            log: MerkleTree::default(),
            numbers: vec![HeadNumber::ZERO; shards],
            slot: None,
            changing: None,
            rosters: vec![OnceLock::new(); shards],
            setbacks: TemplateFailures::default(),
        }
    }

    /// Adds records for the targets that were appended to the genesis (FOLD-F5).
    pub(super) fn add_targets(&mut self, genesis: &Genesis) {
        self.records.extend(
            genesis
                .targets
                .iter()
                .skip(self.records.len())
                .map(|target| TargetRecord::for_new_target(target, genesis.rules)),
        );
        self.numbers.resize(genesis.shard_count(), HeadNumber::ZERO);
    }

    /// Reinitializes the record at index `index` for a removed target that was added again (FOLD-F7). Returns
    /// whether the target had plans before.
    pub(super) fn reset_readded_target(&mut self, index: usize, target: &Target, rules: Rules) -> bool {
        let Some(record) = self.records.get_mut(index) else { return false };
        record.reset_for_readded_target(target, rules);
        record.newest.is_some()
    }

    /// Clears all state of the target that previously had this index (FOLD-F9).
    pub(super) fn reset(&mut self, index: usize, target: &Target, rules: Rules) {
        if let Some(record) = self.records.get_mut(index) {
            *record = TargetRecord::for_new_target(target, rules);
            // A member's first size is from its agent's list, so any other size is a manual change (PLAN-47).
            record.tracking.is_observed =
                target.pattern().is_some() && record.state.state.numeric_value().is_some();
        }
    }

    pub(super) fn recent_history(&self, index: usize) -> Option<RecentHistory> {
        self.records.get(index).map(TargetRecord::recent_history)
    }

    /// Gives the returning member at this index what was remembered of it (FOLD-M7).
    pub(super) fn restore_history(&mut self, index: usize, history: RecentHistory, genesis: &Genesis) {
        let acts_on = |policy: &str| Some(&genesis.policy(policy)?.action.as_ref()?.target);
        if let Some((record, target)) = self.records.get_mut(index).zip(genesis.targets.get(index)) {
            record.restore_history(history, target, |policy| acts_on(policy) == Some(&target.id));
        }
    }

    /// Returns the newest logged plan of each target that has one.
    pub(super) fn newest_plans(&self) -> impl Iterator<Item = &Arc<Certified<Plan>>> {
        self.records.iter().filter_map(|record| record.newest.as_ref())
    }

    /// Returns the state at agreed time `now` of each target that is wanted, is changing or has failures
    /// (FOLD-P5).
    pub(super) fn target_states(
        &self,
        now: UnixMillis,
        genesis: &Genesis,
        operations: &OperatorState,
        is_wanted: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = (TargetId, TargetState)> {
        self.records.iter().zip(&genesis.targets).enumerate().filter_map(move |(index, (record, target))| {
            let changing_until = record.change_in_progress_until(target, operations.target(index), now);
            let is_needed = is_wanted(index) || changing_until.is_some() || record.state.has_failures();
            if !is_needed || target.kind == TargetKind::Removed {
                // FOLD-F7: removed targets do not appear in snapshots.
                return None;
            }
            let mut state = record.state.clone();
            drop_old_plans(&mut state.recent_plans, now);
            // PLAN-42: a plan can stay valid for longer than the hour of history. Keep it, so that it is not
            // repeated.
            if genesis.rules.budgets_count_changes()
                && state.recent_plans.is_empty()
                && self.plan_without_receipt(index).is_some_and(|plan| now < plan.document().expires_at)
            {
                state.recent_plans.extend(record.state.recent_plans.last().cloned());
            }
            state.judging = record.pending_evaluation(genesis);
            state.changing_until = changing_until;
            Some((target.id.clone(), state))
        })
    }

    /// Returns the state of the target at index `index`.
    pub(super) fn state(&self, index: usize) -> Option<&TargetState> {
        self.records.get(index).map(|record| &record.state)
    }

    /// Returns the newest plan of the target at index `index`, if no receipt for that plan has been logged.
    pub(super) fn plan_without_receipt(&self, index: usize) -> Option<&Certified<Plan>> {
        let record = self.records.get(index)?;
        record.newest.as_deref().filter(|newest| record.reported < newest.document().seq)
    }

    pub(super) fn newest_plan(&self, index: usize) -> Option<&Arc<Certified<Plan>>> {
        self.records.get(index)?.newest.as_ref()
    }

    pub(super) fn newest_seq(&self, index: usize) -> Option<CycleNumber> {
        self.records.get(index).map(|record| record.state.newest_seq)
    }

    /// Converts the stored window indexes to a new window length (FOLD-N9).
    pub(super) fn resize_windows(&mut self, resized: impl Fn(WindowIndex) -> WindowIndex) {
        for record in &mut self.records {
            let pending = record.pending.iter_mut().flat_map(|pending| &mut pending.baseline);
            let advice = record.state.advice.values_mut().filter_map(|advice| advice.standing.as_mut());
            let advice = advice.flat_map(|advice| &mut advice.seen);
            pending.chain(advice).for_each(|seen| seen.window = resized(seen.window));
        }
    }

    /// Forgets the values with which the effects of plans and of shadow plans would be compared (FOLD-N10).
    pub(super) fn forget_baselines(&mut self) {
        for record in &mut self.records {
            if let Some(pending) = &mut record.pending {
                pending.baseline.clear();
            }
            let advice = record.state.advice.values_mut().filter_map(|advice| advice.standing.as_mut());
            advice.for_each(|advice| advice.seen.clear());
        }
    }

    /// Updates the target records after a policy change (FOLD-F3 and FOLD-F4). Returns an inconclusive effect
    /// for each pending plan whose policy was changed or removed.
    pub(super) fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) -> Vec<FoldChange> {
        let mapping = PolicyMapping::new(before, genesis);
        let is_unchanged = |name: &String| mapping.unchanged_names.contains(name);

        let mut changes = Vec::new();
        for (record, target) in self.records.iter_mut().zip(&genesis.targets) {
            // A failed plan names its policy by digest. If only the policy's timing changed, follow it to its
            // new digest.
            if let Some(failed) = &mut record.state.failed {
                failed.policy = mapping.retimed_digests.get(&failed.policy).copied().unwrap_or(failed.policy);
            }
            if record.state.recent_plans.last().is_some_and(|plan| !is_unchanged(&plan.policy)) {
                // FOLD-F3: the gain from workers that a changed policy added is no longer awaited.
                changes.extend(record.settle_gain(PlanEffect::Inconclusive, genesis));
            }
            changes.extend(mapping.update_pending_plan(record, &target.id));
            // FOLD-F4: operators have reviewed a changed policy, so its past results are cleared.
            record.state.records.retain(|name, _| is_unchanged(name));
            record.state.advice.retain(|name, _| is_unchanged(name));
            // FOLD-S6: events stay handled for as long as a policy of that name exists.
            record.tracking.answered.retain(|name, _| genesis.policy_index(name).is_some());
            // FOLD-F4: the failed plan of a changed or removed policy is no longer rolled back.
            record.state.failed.take_if(|failed| !mapping.current_digests.contains(&failed.policy));
        }
        changes
    }

    /// Makes a policy's rollback due again after it was withdrawn, before another plan can take its place (FOLD-U2).
    pub(super) fn retry_withdrawn_rollback(&mut self, index: usize, genesis: &Genesis) {
        if let Some(record) = self.records.get_mut(index)
            && record.newest_plan_lacks_receipt()
            && let Some(policy) = record.pending.as_ref().and_then(|pending| pending.policy(genesis))
        {
            record.retry_rollback(None, policy, genesis.rules);
        }
    }

    /// Cancels a policy's rollback for good (FOLD-U2).
    pub(super) fn cancel_rollback(&mut self, index: usize) {
        self.clear_failed_plan(index);
        self.give_up_rollback(index);
    }

    /// Stops repeating the target's newest plan, if that is a rollback.
    pub(super) fn give_up_rollback(&mut self, index: usize) {
        if let Some(record) = self.records.get_mut(index) {
            record.give_up_rollback();
        }
    }

    /// Clears the target's failed plan, because its rollback may violate the target's new limits (FOLD-F6).
    pub(super) fn clear_failed_plan(&mut self, index: usize) {
        if let Some(record) = self.records.get_mut(index) {
            record.state.failed = None;
        }
    }

    /// Clears the target's failed plans, and any disagreement between its reported state and its metrics,
    /// after an operator resumes it (FOLD-E6).
    pub(super) fn clear_failures_on_resume(&mut self, index: usize, rules: Rules) {
        let Some(record) = self.records.get_mut(index) else { return };
        record.state.failed = None;
        let resume_ends_rollback = rules.derives_modes();
        if resume_ends_rollback {
            record.give_up_rollback();
        }
        record.tracking.resume(); // FOLD-S10
        record.state.contradiction = None;
        record.claim.iter_mut().for_each(AgentReportedState::clear_mismatch);
        record.state.records.values_mut().for_each(|record| record.failures_in_a_row = 0);
    }
}

/// How the policies from before a change correspond to the current ones.
struct PolicyMapping<'a> {
    before: &'a [Policy],
    genesis: &'a Genesis,
    /// The policies that are exactly as before.
    unchanged_names: BTreeSet<&'a String>,
    /// The new digest for the old one, of each policy whose timing alone has changed. Empty before rules 4.
    retimed_digests: BTreeMap<Digest, Digest>,
    current_digests: BTreeSet<Digest>,
}

impl<'a> PolicyMapping<'a> {
    /// Matches the policies from `before` a change with those in `genesis`. Each is unchanged, retimed (only
    /// its `cooldown` or `verify_within` differs), or else counts as removed.
    fn new(before: &'a [Policy], genesis: &'a Genesis) -> Self {
        let mut mapping = Self {
            before,
            genesis,
            unchanged_names: BTreeSet::new(),
            retimed_digests: BTreeMap::new(),
            current_digests: genesis.policies.iter().map(Digest::of_value).collect(),
        };
        for (old_index, old) in before.iter().enumerate() {
            if mapping.unchanged_index(old_index).is_some() {
                mapping.unchanged_names.insert(&old.name);
            } else if let Some(new_index) = mapping.index_despite_timing(old_index) {
                let new = &genesis.policies[new_index];
                mapping.retimed_digests.insert(Digest::of_value(old), Digest::of_value(new));
            }
        }
        mapping
    }

    /// Returns the current index of an earlier policy, if it is exactly the same.
    fn unchanged_index(&self, old_index: usize) -> Option<usize> {
        let old = self.before.get(old_index)?;
        self.genesis.policy_index(&old.name).filter(|index| self.genesis.policies[*index] == *old)
    }

    /// Returns the current index of an earlier policy, if it is the same or, under rules 4, differs only in timing.
    fn index_despite_timing(&self, old_index: usize) -> Option<usize> {
        let old = self.before.get(old_index)?;
        let index = self.genesis.policy_index(&old.name)?;
        is_same_but_for_timing(old, &self.genesis.policies[index], self.genesis.rules).then_some(index)
    }

    /// Points the plan that awaits evaluation at its policy's new index. If that policy is no longer in effect,
    /// ends the evaluation and returns its inconclusive effect (FOLD-F3).
    fn update_pending_plan(&self, record: &mut TargetRecord, target: &TargetId) -> Option<FoldChange> {
        let is_rollback = record.newest_plan_has_reason(PlanReason::Rollback);
        let pending = record.pending.as_mut()?;
        let old_index = pending.policy?;
        pending.policy = if pending.applied || is_rollback {
            // FOLD-F4: an applied plan or a rollback is still evaluated if only its policy's timing has
            // changed.
            self.index_despite_timing(old_index)
        } else {
            self.unchanged_index(old_index)
        };
        if pending.policy.is_some() {
            return None;
        }
        let ended = record.pending.take()?;
        Some(build_plan_effect_change(target, &ended, PlanEffect::Inconclusive))
    }
}

fn build_plan_effect_change(
    target: &TargetId,
    pending: &PlanAwaitingEvaluation,
    effect: PlanEffect,
) -> FoldChange {
    FoldChange::EffectSettled { target: target.clone(), seq: pending.seq, plan: pending.plan, effect }
}

/// Drops the plans that were logged at least an hour ago (FOLD-P5).
fn drop_old_plans(plans: &mut Vec<RecentPlan>, now: UnixMillis) {
    plans.retain(|plan| now.since(plan.at) < PLAN_HISTORY_RETENTION);
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, most: usize) {
    // Pushing first would double the capacity of a full queue.
    if queue.len() >= most {
        queue.pop_front();
    }
    queue.push_back(item);
}
