//! Limits the blast radius. Tracks which targets are changing, overall and per template, and checks whether
//! one more may change (PLAN-22, FOLD-P6).
//!
//! The caller decides what counts as changing. Invariant: no query scans all targets.

use std::collections::BTreeSet;

use super::Genesis;
use crate::policy::Policy;

/// The set of targets that have a change in flight, for one genesis.
#[derive(Clone, Debug)]
pub struct ChangingTargets {
    target_indices: BTreeSet<usize>,
    /// For each policy with `for_each`, the number of its targets that have a change in flight.
    by_template: Vec<usize>,
    /// The total number of targets, excluding removed ones.
    target_count: usize,
}

impl ChangingTargets {
    /// Creates the set from the indices of the changing targets.
    pub fn new(genesis: &Genesis, indices: impl IntoIterator<Item = usize>) -> Self {
        let (by_template, target_count) =
            (vec![0; genesis.templates().len()], genesis.present_targets().count());
        let mut changing = Self { target_indices: BTreeSet::new(), by_template, target_count };
        indices.into_iter().for_each(|index| changing.set_changing(genesis, index, true));
        changing
    }

    pub fn set_changing(&mut self, genesis: &Genesis, index: usize, is_changing: bool) {
        let is_news =
            if is_changing { self.target_indices.insert(index) } else { self.target_indices.remove(&index) };
        let name = |index: &usize| &genesis.targets[*index].id;
        for (template, count) in genesis.templates().iter().zip(&mut self.by_template) {
            if is_news && template.targets.binary_search_by_key(&name(&index), name).is_ok() {
                *count = if is_changing { *count + 1 } else { *count - 1 };
            }
        }
    }

    /// Checks whether a plan by `policy` for the target at index `position` would exceed a `changing_at_once`
    /// limit. If so, returns the number of other changing targets and the limit.
    #[must_use]
    pub fn exceeded_concurrency_limit(
        &self,
        genesis: &Genesis,
        policy: &Policy,
        position: usize,
    ) -> Option<(usize, usize)> {
        let all = (self.target_indices.len(), self.target_count);
        let set = genesis
            .template_for_policy(policy)
            .filter(|set| set.policy.acts_on_each_target())
            .and_then(|set| {
                let index = genesis.templates().iter().position(|template| template.places == set.places)?;
                Some((*self.by_template.get(index)?, set.targets.len()))
            });
        let own = policy.action.as_ref().and_then(|action| action.controls.changing_milli);
        let shares = [(all, Some(genesis.parameters.changing_milli)), (set.unwrap_or(all), own)];
        self.exceeded_share(shares, position)
    }

    /// Like [`Self::exceeded_concurrency_limit`], for a plan that has no policy.
    #[must_use]
    pub fn exceeded_cluster_limit(&self, genesis: &Genesis, position: usize) -> Option<(usize, usize)> {
        self.exceeded_share(
            [((self.target_indices.len(), self.target_count), Some(genesis.parameters.changing_milli))],
            position,
        )
    }

    fn exceeded_share(
        &self,
        shares: impl IntoIterator<Item = ((usize, usize), Option<u32>)>,
        position: usize,
    ) -> Option<(usize, usize)> {
        let limits = shares.into_iter().filter_map(|((changing, targets), milli)| {
            let others = changing.saturating_sub(usize::from(self.target_indices.contains(&position)));
            Some((others, (targets * milli? as usize / 1000).max(1)))
        });
        limits.filter(|(others, most)| others >= most).min_by_key(|(_, most)| *most)
    }
}
