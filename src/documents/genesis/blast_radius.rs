//! Limits the blast radius. Tracks which targets are changing, overall and per template, and checks whether
//! one more may change (PLAN-22, FOLD-P6).
//!
//! The caller decides what counts as changing. Invariant: no query scans all targets.

use std::collections::{BTreeMap, BTreeSet};

use super::Genesis;
use crate::policy::{Policy, PolicyMode};

/// The set of targets that have a change in flight, for one genesis.
#[derive(Clone, Debug)]
pub struct ChangingTargets {
    target_indices: BTreeSet<usize>,
    /// For each policy with `for_each`, the number of its targets that have a change in flight.
    by_template: Vec<usize>,
    /// The total number of targets, excluding removed ones.
    target_count: usize,
    /// For each target, the limits of the policies that name it (PLAN-44).
    named_limits: BTreeMap<usize, Vec<PolicyLimit>>,
}

/// A policy's `changing_at_once`.
#[derive(Clone, Copy, Debug)]
struct PolicyLimit {
    milli: u32,
    is_shadow: bool,
}

/// The numbers of changing targets and of all targets in a set, and the share in thousandths that may change.
type Share = ((usize, usize), Option<u32>);

impl PolicyLimit {
    fn of(policy: &Policy, genesis: &Genesis) -> Option<Self> {
        let controls = &policy.action.as_ref().filter(|_| genesis.rules.limits_belong_to_targets())?.controls;
        Some(Self { milli: controls.changing_milli?, is_shadow: controls.mode == PolicyMode::Shadow })
    }
}

impl ChangingTargets {
    /// Creates the set from the indices of the changing targets.
    pub fn new(genesis: &Genesis, indices: impl IntoIterator<Item = usize>) -> Self {
        let mut named_limits: BTreeMap<usize, Vec<PolicyLimit>> = BTreeMap::new();
        for (policy, _) in genesis.declarations().filter(|(policy, _)| !policy.acts_on_each_target()) {
            if let Some(limit) = PolicyLimit::of(policy, genesis)
                && let Some(index) =
                    policy.action.as_ref().and_then(|action| genesis.target_index(&action.target))
            {
                named_limits.entry(index).or_default().push(limit);
            }
        }
        let mut changing = Self {
            target_indices: BTreeSet::new(),
            by_template: vec![0; genesis.templates().len()],
            target_count: genesis.present_targets().count(),
            named_limits,
        };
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
        self.exceeded_share(shares.into_iter().chain(self.target_shares(genesis, position, false)), position)
    }

    /// Like [`Self::exceeded_concurrency_limit`], for a plan that has no policy.
    #[must_use]
    pub fn exceeded_cluster_limit(&self, genesis: &Genesis, position: usize) -> Option<(usize, usize)> {
        let cluster =
            ((self.target_indices.len(), self.target_count), Some(genesis.parameters.changing_milli));
        self.exceeded_share(self.target_shares(genesis, position, true).chain([cluster]), position)
    }

    /// Returns whether some policy limits how many targets may change together with this one (PLAN-44).
    #[must_use]
    pub fn has_target_limit(&self, genesis: &Genesis, position: usize, is_proposal: bool) -> bool {
        self.target_shares(genesis, position, is_proposal).any(|(_, milli)| milli < Some(1_000))
    }

    /// Returns the limits of all policies that act on the target. One in shadow mode limits only proposals.
    fn target_shares(
        &self,
        genesis: &Genesis,
        position: usize,
        is_proposal: bool,
    ) -> impl Iterator<Item = Share> {
        let name = |index: &usize| &genesis.targets[*index].id;
        let of_templates =
            genesis.templates().iter().zip(&self.by_template).filter_map(move |(template, changing)| {
                let limit = PolicyLimit::of(&template.policy, genesis)
                    .filter(|_| template.policy.acts_on_each_target())?;
                template.targets.binary_search_by_key(&name(&position), name).ok()?;
                Some(((*changing, template.targets.len()), limit))
            });
        let all = (self.target_indices.len(), self.target_count);
        let named = self.named_limits.get(&position).into_iter().flatten().map(move |limit| (all, *limit));
        let binding = of_templates.chain(named).filter(move |(_, limit)| is_proposal || !limit.is_shadow);
        binding.map(|(counts, limit)| (counts, Some(limit.milli)))
    }

    fn exceeded_share(
        &self,
        shares: impl IntoIterator<Item = Share>,
        position: usize,
    ) -> Option<(usize, usize)> {
        let limits = shares.into_iter().filter_map(|((changing, targets), milli)| {
            let others = changing.saturating_sub(usize::from(self.target_indices.contains(&position)));
            Some((others, (targets * milli? as usize / 1000).max(1)))
        });
        limits.filter(|(others, most)| others >= most).min_by_key(|(_, most)| *most)
    }
}
