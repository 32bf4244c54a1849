//! The checker's indexes of a snapshot and its findings, built once for all plans of a cycle.

use std::{collections::BTreeMap, sync::OnceLock};

use quorate_documents::{finding::Finding, policy::Policy};
use quorate_knowledge::windows::snapshot::Snapshot;
use quorate_types::{Digest, TargetId};

/// The snapshot and findings that one cycle's plans are checked against, indexed once for all plans.
#[derive(Debug)]
pub struct CheckContext<'a> {
    pub(super) snapshot: &'a Snapshot<'a>,
    /// The policies that have findings, by digest. Most plans name one of them, and hashing a whole fleet's is slow.
    with_findings: BTreeMap<Digest, &'a Policy>,
    /// The index of each policy in the genesis.
    by_digest: OnceLock<BTreeMap<Digest, usize>>,
    pub(super) by_name: BTreeMap<&'a str, &'a Policy>,
    findings: BTreeMap<&'a str, Vec<&'a Finding>>,
    /// The numbers of changing targets and of all targets, by pattern. Listed targets are counted under `None`.
    pub(super) group_counts: GroupCounts<'a>,
    /// The counts for each policy that a template created for one specific target: how many of the template's
    /// targets in that target's group have a change in progress, and how many there are in total.
    pub(super) template_counts: BTreeMap<&'a str, TargetCounts>,
    /// The policies with a `changing_at_once`, by target. It is empty before rules 4.
    pub(super) limiting: BTreeMap<&'a TargetId, Vec<&'a Policy>>,
}

impl<'a> CheckContext<'a> {
    /// Indexes a complete snapshot and its findings.
    #[must_use]
    pub fn from_snapshot(snapshot: &'a Snapshot<'a>, all: &'a [Finding]) -> Self {
        let policies = || snapshot.genesis.policies.iter();
        let mut findings: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in all {
            if let Some(policy) = &finding.policy {
                findings.entry(policy).or_default().push(finding);
            }
        }
        Self {
            snapshot,
            limiting: limiting_policies_by_target(snapshot),
            with_findings: policies()
                .filter(|policy| findings.contains_key(policy.name.as_str()))
                .map(|policy| (Digest::of_value(policy), policy))
                .collect(),
            by_digest: OnceLock::new(),
            by_name: policies().map(|policy| (policy.name.as_str(), policy)).collect(),
            findings,
            template_counts: count_changing_targets_per_template(snapshot),
            group_counts: count_changing_targets(snapshot, snapshot.targets.keys()),
        }
    }

    pub(super) fn policy_with_digest(&self, digest: Digest) -> Option<&'a Policy> {
        if let Some(policy) = self.with_findings.get(&digest) {
            return Some(policy);
        }
        let policies = &self.snapshot.genesis.policies;
        let indexes = self.by_digest.get_or_init(|| policies.iter().map(Digest::of_value).zip(0..).collect());
        policies.get(*indexes.get(&digest)?)
    }

    pub(super) fn findings_for_policy(&self, policy: &str) -> impl Iterator<Item = &Finding> {
        self.findings.get(policy).into_iter().flatten().copied()
    }
}

/// The size of a set of targets, and how many of them have a change in progress.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TargetCounts {
    pub(super) changing: u64,
    pub(super) total: u64,
}

/// The counts for the members of each pattern. Listed targets are counted under `None`.
type GroupCounts<'a> = BTreeMap<Option<&'a str>, TargetCounts>;

/// Returns the name of the pattern that the target is a member of, or `None` for a listed target.
pub(super) fn pattern_of<'a>(snapshot: &Snapshot<'a>, target: &TargetId) -> Option<&'a str> {
    if snapshot.genesis.patterns().is_empty() {
        return None;
    }
    snapshot.genesis.target(target)?.pattern()
}

/// Counts `targets`, and those of them that have a change in progress, by pattern.
fn count_changing_targets<'a, 'b>(
    snapshot: &Snapshot<'a>,
    targets: impl Iterator<Item = &'b TargetId>,
) -> GroupCounts<'a> {
    let mut groups = GroupCounts::new();
    for target in targets {
        let counts = groups.entry(pattern_of(snapshot, target)).or_default();
        counts.total += 1;
        if snapshot.targets.get(target).is_some_and(|state| state.changing_until.is_some()) {
            counts.changing += 1;
        }
    }
    groups
}

/// Returns, by the name of each instance of a template, how many of the template's targets there are and how
/// many are changing. Only targets of the same pattern as the instance's own target are counted.
fn count_changing_targets_per_template<'a>(snapshot: &Snapshot<'a>) -> BTreeMap<&'a str, TargetCounts> {
    let genesis = snapshot.genesis;
    let mut by_instance = BTreeMap::new();
    for template in genesis.templates() {
        if !template.policy.acts_on_each_target() {
            continue;
        }
        let instance_indexes = template.places.clone();
        let instances = &genesis.policies[instance_indexes];
        let actions = instances.iter().filter_map(|instance| instance.action.as_ref());
        let groups = count_changing_targets(snapshot, actions.map(|action| &action.target));
        for instance in instances {
            let Some(action) = &instance.action else { continue };
            let group = pattern_of(snapshot, &action.target);
            by_instance.insert(instance.name.as_str(), groups[&group]);
        }
    }
    by_instance
}

/// Returns, by target, the policies that limit how many targets may change at once (`changing_at_once`,
/// stored as `changing_milli`). The result is empty before rules 4.
fn limiting_policies_by_target<'a>(snapshot: &Snapshot<'a>) -> BTreeMap<&'a TargetId, Vec<&'a Policy>> {
    let mut by_target: BTreeMap<&TargetId, Vec<&Policy>> = BTreeMap::new();
    if !snapshot.genesis.rules.limits_belong_to_targets() {
        return by_target;
    }
    for policy in snapshot.genesis.policies.iter() {
        if let Some(action) = &policy.action
            && action.controls.changing_milli.is_some()
        {
            by_target.entry(&action.target).or_default().push(policy);
        }
    }
    by_target
}
