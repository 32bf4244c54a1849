//! The range within which a target's policies may move it now (rules PLAN-46 and PLAN-47, since rules version 4).

use std::collections::BTreeMap;

use super::ReplicatedState;
use quorate_documents::{governance::SizeBounds, policy::TargetKind};
use quorate_types::TargetId;

impl ReplicatedState {
    /// Returns the range that calendars and people leave to a target's policies.
    #[must_use]
    pub fn size_bounds(&self, target: &TargetId) -> SizeBounds<'_> {
        let manual = self.genesis.target_index(target).and_then(|index| self.manual_minimum(index));
        self.genesis.size_bounds(target, self.now().unwrap_or_default(), manual)
    }

    pub(super) fn manual_minimums(&self) -> BTreeMap<TargetId, u32> {
        let targets = self.genesis.present_targets();
        targets.filter_map(|(index, target)| Some((target.id.clone(), self.manual_minimum(index)?))).collect()
    }

    /// Returns the pattern's `min` for the size that a person gave a member, if that is above the member's own `min`.
    fn manual_minimum(&self, index: usize) -> Option<u32> {
        let size = self.targets.provenance(index)?.manual_amount?;
        let target = &self.genesis.targets[index];
        let TargetKind::Pool { min, .. } = target.kind else { return None };
        let limits = self.genesis.pattern(target.pattern()?)?.pool.as_ref()?;
        limits.min.evaluate(size).filter(|raised| *raised > min)
    }
}
