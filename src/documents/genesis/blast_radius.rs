//! Limits the blast radius. Tracks which targets are changing, overall and per template, and checks whether
//! one more may change (PLAN-22, FOLD-P6).
//!
//! The caller decides what counts as changing. Each limit applies separately to each group: the targets that owners
//! have listed, and the members of each pattern (FOLD-M8). Invariant: no query scans all targets.

use std::collections::{BTreeMap, BTreeSet};

use super::{Genesis, Template};
use crate::policy::{Policy, PolicyMode, Target};

/// The set of targets that have a change in flight, for one genesis.
#[derive(Clone, Debug)]
pub struct ChangingTargets {
    target_indices: BTreeSet<usize>,
    /// The group of each target: 0 for a listed one, and otherwise 1 plus the position of its pattern.
    groups: Vec<usize>,
    /// The counts of each group.
    by_group: Vec<Counts>,
    /// For each policy with `for_each`, the counts of its targets in each group.
    by_template: Vec<Vec<Counts>>,
    /// For each target, the limits of the policies that name it (PLAN-44).
    named_limits: BTreeMap<usize, Vec<PolicyLimit>>,
}

/// A policy's `changing_at_once`.
#[derive(Clone, Copy, Debug)]
struct PolicyLimit {
    milli: u32,
    is_shadow: bool,
}

/// The number of targets in a set, and of those that have a change in flight.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    changing: usize,
    targets: usize,
}

/// The number of changing targets in a set, and the number that may be changing.
type Allowance = (usize, usize);

impl Counts {
    /// Returns the allowance for a share in thousandths. One target may always change.
    fn allowance(self, milli: u32) -> Allowance {
        (self.changing, (self.targets * milli as usize / 1000).max(1))
    }
}

impl PolicyLimit {
    fn of(policy: &Policy, genesis: &Genesis) -> Option<Self> {
        if !genesis.rules.limits_belong_to_targets() {
            return None;
        }
        let controls = &policy.action.as_ref()?.controls;
        Some(Self { milli: controls.changing_milli?, is_shadow: controls.mode == PolicyMode::Shadow })
    }
}

impl ChangingTargets {
    /// Creates the set from the indices of the targets that have a change in flight. Also counts the targets
    /// that each `changing_at_once` limit is a fraction of: those of each group, overall and per template.
    pub fn new(genesis: &Genesis, indices: impl IntoIterator<Item = usize>) -> Self {
        // There is one group for the targets that owners have listed, and one for the members of each
        // pattern.
        let groups = Vec::from_iter(genesis.targets.iter().map(|target| group_of(target, genesis)));
        let count_by_group = |indices: &mut dyn Iterator<Item = usize>| {
            let mut counts = vec![Counts::default(); genesis.patterns().len() + 1];
            for index in indices {
                counts[groups[index]].targets += 1;
            }
            counts
        };
        let by_template =
            genesis.templates().iter().map(|template| count_by_group(&mut template.targets.iter().copied()));

        let mut changing = Self {
            target_indices: BTreeSet::new(),
            by_group: count_by_group(&mut genesis.present_targets().map(|(index, _)| index)),
            by_template: by_template.collect(),
            groups,
            named_limits: limits_by_named_target(genesis),
        };
        for index in indices {
            changing.set_changing(genesis, index, true);
        }
        changing
    }

    /// Adds the target at `index` to the set or removes it, and updates the counts of its group and
    /// templates.
    pub fn set_changing(&mut self, genesis: &Genesis, index: usize, is_changing: bool) {
        let has_changed =
            if is_changing { self.target_indices.insert(index) } else { self.target_indices.remove(&index) };
        if !has_changed {
            return;
        }
        // A group is either the listed targets or the members of one pattern.
        let group = self.groups[index];
        let update = |counts: &mut Counts| {
            if is_changing {
                counts.changing += 1;
            } else {
                counts.changing -= 1;
            }
        };
        for (template, counts_by_group) in genesis.templates().iter().zip(&mut self.by_template) {
            if covers(template, index, genesis) {
                update(&mut counts_by_group[group]);
            }
        }
        update(&mut self.by_group[group]);
    }

    /// Checks whether a plan by `policy` for the target at index `position` would exceed a `changing_at_once`
    /// limit. A pattern's `max_changing` counts as such a limit too. Returns the number of other changing
    /// targets and the lowest limit that they have reached, or `None` if the plan fits.
    #[must_use]
    pub fn exceeded_concurrency_limit(
        &self,
        genesis: &Genesis,
        policy: &Policy,
        position: usize,
    ) -> Option<(usize, usize)> {
        let template =
            genesis.template_for_policy(policy).filter(|template| template.policy.acts_on_each_target());
        let template_index =
            template.and_then(|own| genesis.templates().iter().position(|other| other.places == own.places));
        // The policy's own limit is a fraction of its template's targets, or else of all targets. Either way,
        // only those in this target's group count: the listed targets, or the members of its pattern.
        let counts_by_group = template_index
            .and_then(|template_index| self.by_template.get(template_index))
            .unwrap_or(&self.by_group);
        let own_thousandths = policy.action.as_ref().and_then(|action| action.controls.changing_milli);
        let own_allowance =
            own_thousandths.map(|milli| counts_by_group[self.group(position)].allowance(milli));

        // The limits of the cluster, the pattern and every policy that acts on this target apply as well.
        let is_proposal = false;
        let target_allowances =
            self.target_limits(genesis, position, is_proposal).map(|(counts, milli)| counts.allowance(milli));
        let allowances =
            self.group_allowances(genesis, position).chain(own_allowance).chain(target_allowances);
        self.exceeded_allowance(allowances, position)
    }

    /// Like [`Self::exceeded_concurrency_limit`], for a plan that has no policy.
    #[must_use]
    pub fn exceeded_cluster_limit(&self, genesis: &Genesis, position: usize) -> Option<(usize, usize)> {
        let is_proposal = true;
        let target_allowances =
            self.target_limits(genesis, position, is_proposal).map(|(counts, milli)| counts.allowance(milli));
        self.exceeded_allowance(target_allowances.chain(self.group_allowances(genesis, position)), position)
    }

    /// Returns whether a policy or a pattern limits how many targets may change together with this one (PLAN-44).
    #[must_use]
    pub fn has_target_limit(&self, genesis: &Genesis, position: usize, is_proposal: bool) -> bool {
        self.group(position) > 0
            || self.target_limits(genesis, position, is_proposal).any(|(_, milli)| milli < 1_000)
    }

    fn group(&self, position: usize) -> usize {
        self.groups.get(position).copied().unwrap_or_default()
    }

    /// Returns the allowances of the target's group: the cluster's `changing_at_once`, and its pattern's
    /// `max_changing`.
    fn group_allowances(&self, genesis: &Genesis, position: usize) -> impl Iterator<Item = Allowance> {
        let counts = self.by_group[self.group(position)];
        let pattern = self.group(position).checked_sub(1).and_then(|index| genesis.patterns().get(index));
        let of_pattern = pattern.map(|pattern| (counts.changing, pattern.max_changing as usize));
        std::iter::once(counts.allowance(genesis.parameters.changing_milli)).chain(of_pattern)
    }

    /// Returns the `changing_at_once` of each policy that acts on the target, in thousandths, with the counts
    /// that it applies to. The limit of a policy in shadow mode applies only to proposals (PLAN-44).
    fn target_limits(
        &self,
        genesis: &Genesis,
        position: usize,
        is_proposal: bool,
    ) -> impl Iterator<Item = (Counts, u32)> {
        let group = self.group(position);
        // A template's limit counts its own targets in this group. That of a policy that names the target
        // counts the whole group: the listed targets, or the members of one pattern.
        let of_templates =
            genesis.templates().iter().zip(&self.by_template).filter_map(move |(template, counts)| {
                if !template.policy.acts_on_each_target() {
                    return None;
                }
                let limit = PolicyLimit::of(&template.policy, genesis)?;
                covers(template, position, genesis).then_some((counts[group], limit))
            });
        let all = self.by_group[group];
        let named = self.named_limits.get(&position).into_iter().flatten().map(move |limit| (all, *limit));
        let binding = of_templates.chain(named).filter(move |(_, limit)| is_proposal || !limit.is_shadow);
        binding.map(|(counts, limit)| (counts, limit.milli))
    }

    /// Checks the target at `position` against `allowances`, each of which is the number of changing targets
    /// in a set and its limit. If other targets have reached a limit, returns their number and the lowest
    /// such limit.
    fn exceeded_allowance(
        &self,
        allowances: impl Iterator<Item = Allowance>,
        position: usize,
    ) -> Option<(usize, usize)> {
        // The target's own change does not count against its limit.
        let own_change = usize::from(self.target_indices.contains(&position));
        let limits = allowances.map(|(changing, most)| (changing.saturating_sub(own_change), most));
        limits.filter(|(others, most)| others >= most).min_by_key(|(_, most)| *most)
    }
}

fn covers(template: &Template, target: usize, genesis: &Genesis) -> bool {
    let name = |index: &usize| &genesis.targets[*index].id;
    template.targets.binary_search_by_key(&name(&target), name).is_ok()
}

/// Returns the limits of the policies that name one target, by that target's index (PLAN-44).
fn limits_by_named_target(genesis: &Genesis) -> BTreeMap<usize, Vec<PolicyLimit>> {
    let mut named_limits: BTreeMap<usize, Vec<PolicyLimit>> = BTreeMap::new();
    for (policy, _) in genesis.declarations().filter(|(policy, _)| !policy.acts_on_each_target()) {
        let Some(limit) = PolicyLimit::of(policy, genesis) else { continue };
        let Some(action) = &policy.action else { continue };
        if let Some(index) = genesis.target_index(&action.target) {
            named_limits.entry(index).or_default().push(limit);
        }
    }
    named_limits
}

/// Returns the number of a target's group. Group 0 holds the listed targets, and each pattern's members form
/// one further group.
fn group_of(target: &Target, genesis: &Genesis) -> usize {
    let mut patterns = genesis.patterns().iter();
    patterns.position(|pattern| Some(pattern.name()) == target.pattern()).map_or(0, |position| position + 1)
}
