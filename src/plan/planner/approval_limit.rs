//! Counts a template's plans that wait for approvals towards its own `changing_at_once` and its pattern's
//! `max_changing` (rule PLAN-44), because operators may approve them all at once.

use std::collections::{BTreeMap, BTreeSet};

use quorate_knowledge::windows::snapshot::Snapshot;
use quorate_types::TargetId;

/// A template's listed targets, or its targets among the members of one pattern.
#[derive(Debug, Default)]
pub(super) struct ApprovalGroup {
    /// The targets that are changing, or for which a plan of the template waits.
    busy: BTreeSet<TargetId>,
    idle: BTreeSet<TargetId>,
    max_changing: Option<usize>,
}

impl ApprovalGroup {
    /// Groups the targets of each template that needs approvals by pattern. A target is busy if it is
    /// changing or the template's plan for it is waiting, and otherwise idle. The snapshot must be complete.
    pub(super) fn find_all(snapshot: &Snapshot<'_>) -> BTreeMap<String, Self> {
        let genesis = snapshot.genesis;
        let mut groups: BTreeMap<String, Self> = BTreeMap::new();
        let templates = genesis.templates().iter().filter(|template| {
            template.policy.acts_on_each_target()
                && template.policy.action.as_ref().is_some_and(|action| action.controls.approvals.needed > 0)
        });
        for template in templates {
            let instances = &genesis.policies[template.places.clone()];
            for (instance, target_index) in instances.iter().zip(&template.targets) {
                let target = &genesis.targets[*target_index];
                let is_busy = snapshot.targets.get(&target.id).is_some_and(|state| {
                    // Only this template's own plan counts while it awaits approval.
                    let is_own = state.recent_plans.last().is_some_and(|plan| plan.policy == instance.name);
                    state.changing_until.is_some() || (is_own && snapshot.awaiting.contains_key(&target.id))
                });
                // This is the template's name, followed by `@pattern` for a member of a pattern.
                let group_name = target.halt_name(&template.policy.name);
                let group = groups.entry(group_name).or_default();
                let pattern = target.pattern().and_then(|name| genesis.pattern(name));
                group.max_changing = pattern.map(|pattern| pattern.max_changing as usize);
                let set = if is_busy { &mut group.busy } else { &mut group.idle };
                set.insert(target.id.clone());
            }
        }
        groups
    }

    /// Returns the number of other busy targets and the limit, if `target` must wait. `milli` is the
    /// template's limit in thousandths of the group, and `planned` lists the targets that have a plan in this
    /// cycle.
    pub(super) fn exceeded_limit<'a>(
        &self,
        milli: Option<u32>,
        target: &TargetId,
        planned: impl Iterator<Item = &'a TargetId>,
    ) -> Option<(usize, usize)> {
        let group_size = self.busy.len() + self.idle.len();
        // One change is always allowed, however small the fraction is.
        let template_limit = milli.map(|milli| (group_size * milli as usize / 1000).max(1));
        // The lower of the template's and the pattern's limit applies. Without either, nothing waits.
        let limit = template_limit.into_iter().chain(self.max_changing).min()?;
        let newly_busy = planned.filter(|other| *other != target && self.idle.contains(*other)).count();
        let already_busy = self.busy.len() - usize::from(self.busy.contains(target));
        let others = already_busy + newly_busy;
        (others >= limit).then_some((others, limit))
    }
}
