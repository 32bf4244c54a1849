//! Passes what analysis has learned about pools to the fold, the planner and observers.

use std::collections::{BTreeMap, BTreeSet};

use crate::Cycle;
use quorate_analyze::LearnedScaling;
use quorate_documents::{
    genesis::Genesis,
    policy::{ActionKind, Policy, PolicyMode, TargetKind},
};
use quorate_knowledge::{log::change::FoldChange, windows::restraints::CapacityFloor};
use quorate_plan::check_witness_independence;
use quorate_types::{TargetId, UnixMillis};

impl Cycle {
    /// Returns what the policy at `index` has learned about its pool, if it sizes one.
    #[must_use]
    pub fn learned_scaling(&self, index: usize) -> Option<LearnedScaling> {
        self.analyzer.learned_scaling(index)
    }

    /// Returns the size that the load needs and the pool's maximum, in that order, if the policy at `index`
    /// may act and needs more than both that maximum and the pool's current size.
    #[must_use]
    pub fn required_size_above_max(&self, index: usize) -> Option<(u32, u32)> {
        let genesis = self.state.genesis();
        let need = self.analyzer.required_size(index, self.state.now()?)?;
        let policy = genesis.policies.get(index)?;
        let target = genesis.target(acting_target(policy, genesis)?)?;
        let TargetKind::Pool { max, .. } = target.kind else { return None };
        // A calendar may lower the maximum.
        let max = max.min(self.state.size_bounds(&target.id).max);
        // A person may have enlarged the pool beyond its `max`.
        let target_index = genesis.target_index(&target.id)?;
        let size = self.state.target(target_index)?.state.numeric_value()?;
        (need > max.max(size)).then_some((need, max))
    }

    /// Records the verdicts on added workers that the newest window produced (FOLD-E12).
    pub(crate) fn record_gains(&mut self, changes: &mut Vec<FoldChange>) {
        for verdict in self.analyzer.gain_verdicts() {
            let genesis = self.state.genesis();
            if let Some(target) = acting_target(&genesis.policies[verdict.policy], genesis).cloned() {
                self.state.record_gain(&target, verdict.limit, changes);
            }
        }
    }

    /// Returns the size that each pool's load needs, for the pools that another policy can shrink (PLAN-41). A
    /// capacity model that may not act now is ignored.
    pub(crate) fn capacity_floors(&self, now: UnixMillis) -> BTreeMap<TargetId, CapacityFloor> {
        let genesis = self.state.genesis();
        let actions = genesis.policies.iter().filter_map(|policy| policy.action.as_ref());
        let may_shrink = |change| {
            matches!(change, ActionKind::AddSlots(added) if added < 0)
                || matches!(change, ActionKind::SetSlots(_))
        };
        let shrinkable: BTreeSet<&TargetId> =
            actions.filter(|action| may_shrink(action.change)).map(|action| &action.target).collect();
        let is_scheduled = |policy: &Policy| {
            genesis.governance.schedule_for(&policy.name).is_none_or(|schedule| {
                let calendar = genesis.governance.calendars.get(&schedule.calendar);
                calendar.and_then(|calendar| calendar.contains(now)) == Some(schedule.is_during)
            })
        };
        let mut floors = BTreeMap::<TargetId, CapacityFloor>::new();
        for (index, policy) in genesis.policies.iter().enumerate() {
            let Some(action) = &policy.action else { continue };
            let Some(slots) = self.analyzer.capacity_floor(index, now) else { continue };
            if !shrinkable.contains(&action.target) {
                continue;
            }
            let may_act_now = acting_target(policy, genesis).is_some() && is_scheduled(policy);
            // If several policies size one pool, the largest size applies.
            let is_largest = floors.get(&action.target).is_none_or(|other| other.slots < slots);
            if may_act_now && is_largest {
                floors.insert(action.target.clone(), CapacityFloor { policy: policy.name.clone(), slots });
            }
        }
        floors
    }
}

/// Returns a policy's target, unless the policy is in shadow mode for any reason (PLAN-12, PLAN-28).
pub(crate) fn acting_target<'a>(policy: &'a Policy, genesis: &Genesis) -> Option<&'a TargetId> {
    let action = policy.action.as_ref()?;
    let target = genesis.target(&action.target)?;
    let may_act = action.controls.mode == PolicyMode::Act
        && target.mode == PolicyMode::Act
        && check_witness_independence(policy, action, genesis).is_ok();
    may_act.then_some(&action.target)
}
