//! A change to the targets, sent as part of a policy change. It lists the added, removed and modified targets
//! in full. All other targets are unchanged.
//!
//! This module does not check operators or validate limits. Invariant: a target keeps its index while it
//! exists, and its kind, owner and agent can change only after it has been removed.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use borsh::BorshDeserialize as _;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    policy::{PolicyMode, Target, TargetKind},
    rules::Rules,
};
use quorate_types::{Digest, TargetId};

/// A change to the targets, with a digest of the definitions that it replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TargetChange {
    /// The digest of the current definitions of these targets, as seen by the signer.
    pub before: Digest,
    /// The targets that are added, removed or given different limits.
    pub targets: TargetList,
}

/// A list of added, removed and modified targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
pub struct TargetList(Vec<Target>);

/// The error returned when a string is not a valid target list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("targets: {0}")]
pub struct TargetListError(String);

/// The owners whose operators must sign a change to the targets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequiredOwners {
    /// The owners of targets that are added or removed, or whose limits are relaxed.
    pub of_wider: BTreeSet<String>,
    /// The owners of targets whose limits are only tightened.
    pub of_narrower: BTreeSet<String>,
}

impl TargetChange {
    /// Returns the change from the current targets to the `wanted` ones, or `None` if they are equal.
    #[must_use]
    pub fn from_difference(in_force: &[Target], wanted: &[Target]) -> Option<Self> {
        let targets = TargetList::from_difference(in_force, wanted)?;
        Some(Self { before: targets.current_definitions_digest(in_force), targets })
    }
}

impl TargetList {
    /// Returns the targets that differ between the current list and the `wanted` one, or `None` if there are
    /// none. A removed target is listed as a tombstone.
    #[must_use]
    pub fn from_difference(in_force: &[Target], wanted: &[Target]) -> Option<Self> {
        let current_indexes = indexes_by_id(in_force);
        let wanted_indexes = indexes_by_id(wanted);
        let is_removed = |current: &&Target| {
            current.kind != TargetKind::Removed && !wanted_indexes.contains_key(&current.id)
        };
        let differs = |target: &&Target| {
            current_indexes.get(&target.id).is_none_or(|index| in_force[*index] != **target)
        };
        let differing = wanted.iter().filter(differs).cloned();
        let differing: Vec<Target> =
            differing.chain(in_force.iter().filter(is_removed).map(Target::tombstone)).collect();
        (!differing.is_empty()).then_some(Self(differing))
    }

    /// Applies the change and returns the resulting targets. Existing targets keep their indexes, and new
    /// ones follow, sorted by name.
    ///
    /// # Errors
    /// Returns a message if the change removes an unknown target or alters a field that cannot change.
    pub fn apply_to(&self, in_force: &[Target]) -> Result<Vec<Target>, String> {
        let mut wanted = in_force.to_vec();
        let mut new = Vec::new();
        let indices = indexes_by_id(in_force);
        for target in &self.0 {
            match indices.get(&target.id).map(|index| &mut wanted[*index]) {
                // A removed target leaves a tombstone, so that the others keep their indexes.
                Some(current) if target.kind == TargetKind::Removed => *current = current.tombstone(),
                Some(current)
                    if current.kind == TargetKind::Removed || has_same_identity(current, target) =>
                {
                    *current = target.clone();
                }
                Some(_) => {
                    return Err(format!(
                        "target {}: only the limits can change, not the kind, unit, owner or initial \
                             agent; to change those, remove the target first and then add it again",
                        target.id
                    ));
                }
                None if target.kind == TargetKind::Removed => {
                    return Err(format!("there is no target {}", target.id));
                }
                None => new.push(target.clone()),
            }
        }
        new.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        wanted.append(&mut new);
        Ok(wanted)
    }

    /// Applies the change and returns the resulting targets, or a message if it removes an unknown target or
    /// alters a field that cannot change. Existing targets keep their indexes. New ones are appended, but if
    /// the rules allow it, they first reuse the indexes of removed targets (FOLD-F8).
    pub fn apply_with_rules(&self, rules: Rules, in_force: &[Target]) -> Result<Vec<Target>, String> {
        let mut wanted = self.apply_to(in_force)?;
        if rules.reuses_target_slots() {
            let mut new = wanted.split_off(in_force.len()).into_iter();
            // A slot that this change vacates is not reused yet: the fold still has to settle its target's
            // plan.
            for (slot, before) in wanted.iter_mut().zip(in_force) {
                let is_vacant = slot.kind == TargetKind::Removed && before.kind == TargetKind::Removed;
                if is_vacant && let Some(target) = new.next() {
                    *slot = target;
                }
            }
            wanted.extend(new);
        }
        Ok(wanted)
    }

    /// Returns the digest of the current definitions of the targets in this list. Targets that are not in the
    /// list do not affect the digest, so they may be changed concurrently.
    #[must_use]
    pub fn current_definitions_digest(&self, in_force: &[Target]) -> Digest {
        let before: Vec<Option<&Target>> =
            self.pair_with_current(in_force).into_iter().map(|(before, _)| before).collect();
        Digest::of_value(&before)
    }

    /// Returns each listed target, sorted by name, paired with the current definition that it replaces.
    #[must_use]
    pub fn pair_with_current<'a>(&'a self, in_force: &'a [Target]) -> Vec<(Option<&'a Target>, &'a Target)> {
        let indices = indexes_by_id(in_force);
        let before = |target: &Target| indices.get(&target.id).map(|index| &in_force[*index]);
        let mut replaced: Vec<_> = self.0.iter().map(|target| (before(target), target)).collect();
        replaced.sort_unstable_by(|(_, one), (_, other)| one.id.cmp(&other.id));
        replaced
    }

    /// Returns the owners whose operators must sign the change: `of_narrower` for targets whose limits only
    /// tighten, and `of_wider` for the other changed targets.
    #[must_use]
    pub fn required_owners(&self, in_force: &[Target]) -> RequiredOwners {
        let mut required = RequiredOwners::default();
        for (before, target) in self.pair_with_current(in_force) {
            let current = before.filter(|before| before.kind != TargetKind::Removed);
            // A removal needs the target's current owner, regardless of the owner named in the request.
            let owner = &current.unwrap_or(target).owner;
            // Adding or removing a target never counts as tightening its limits.
            let is_narrower = target.kind != TargetKind::Removed
                && current.is_some_and(|current| is_at_least_as_strict(target, current));
            let owners = if is_narrower { &mut required.of_narrower } else { &mut required.of_wider };
            owners.insert(owner.clone());
        }
        required
    }

    pub fn iter(&self) -> impl Iterator<Item = &Target> {
        self.0.iter()
    }
}

fn indexes_by_id(targets: &[Target]) -> BTreeMap<&TargetId, usize> {
    targets.iter().map(|target| &target.id).zip(0..).collect()
}

/// Returns whether two targets have the same kind, unit, owner and agent, so that one can replace the other.
fn has_same_identity(one: &Target, other: &Target) -> bool {
    let is_alike = match (&one.kind, &other.kind) {
        (TargetKind::Number { unit, .. }, TargetKind::Number { unit: other, .. }) => unit == other,
        (TargetKind::Pool { .. }, TargetKind::Pool { .. })
        | (TargetKind::Switch { .. }, TargetKind::Switch { .. })
        | (TargetKind::Tasks { .. }, TargetKind::Tasks { .. })
        | (TargetKind::Choice { .. }, TargetKind::Choice { .. })
        | (TargetKind::Notice, TargetKind::Notice) => true,
        (
            TargetKind::Pool { .. }
            | TargetKind::Switch { .. }
            | TargetKind::Tasks { .. }
            | TargetKind::Number { .. }
            | TargetKind::Choice { .. }
            | TargetKind::Notice
            | TargetKind::Removed,
            _,
        ) => false,
    };
    is_alike && one.owner == other.owner && one.agent == other.agent
}

/// Returns whether the target `one` allows nothing that `other` forbids. Both must be of the same kind.
fn is_at_least_as_strict(one: &Target, other: &Target) -> bool {
    let changes_no_more_often = one.cooldown >= other.cooldown && one.plans_per_hour <= other.plans_per_hour;
    // Other series or labels could weaken checks or attract other policies, so they must be equal.
    let has_same_series_and_labels = one.seen == other.seen && one.labels == other.labels;
    let leaves_shadow_mode = one.mode == PolicyMode::Act && other.mode == PolicyMode::Shadow;
    has_limits_within(&one.kind, &other.kind)
        && changes_no_more_often
        && has_same_series_and_labels
        && !leaves_shadow_mode
}

/// Returns whether the limits of `one` lie within those of `other`, a target of the same kind.
fn has_limits_within(one: &TargetKind, other: &TargetKind) -> bool {
    let limits = |kind: &TargetKind| match kind {
        TargetKind::Pool { min, max, max_step, .. } | TargetKind::Number { min, max, max_step, .. } => {
            Some((*min, *max, *max_step))
        }
        TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => None,
    };
    match (one, other) {
        (
            TargetKind::Tasks { most, within },
            TargetKind::Tasks { most: other_most, within: other_within },
        ) => {
            // The number of tasks that one plan may retry, and the age of the failures that it may retry.
            most <= other_most && within <= other_within
        }
        (TargetKind::Choice { values, .. }, TargetKind::Choice { values: others, .. }) => {
            values.iter().all(|value| others.contains(value))
        }
        (one, other) => match (limits(one), limits(other)) {
            (Some((min, max, max_step)), Some((other_min, other_max, other_max_step))) => {
                min >= other_min && max <= other_max && max_step <= other_max_step
            }
            // These kinds have no limits of their own.
            (None, _) | (_, None) => true,
        },
    }
}

impl From<Vec<Target>> for TargetList {
    fn from(targets: Vec<Target>) -> Self {
        Self(targets)
    }
}

impl From<TargetList> for String {
    fn from(list: TargetList) -> Self {
        STANDARD.encode(borsh::to_vec(&list.0).expect("writing to memory does not fail"))
    }
}

impl TryFrom<String> for TargetList {
    type Error = TargetListError;

    fn try_from(text: String) -> Result<Self, TargetListError> {
        let bytes = STANDARD.decode(text).map_err(|error| TargetListError(error.to_string()))?;
        let targets =
            <Vec<Target>>::try_from_slice(&bytes).map_err(|error| TargetListError(error.to_string()))?;
        Ok(Self(targets))
    }
}

#[cfg(test)]
mod tests {
    use super::{RequiredOwners, TargetList};
    use quorate_documents::{
        fixtures::agent_key,
        policy::{Target, TargetKind},
    };
    use quorate_types::{Millis, TargetId};

    fn pool(name: &str, owner: &str, max: u32) -> Target {
        Target {
            id: TargetId::new(name).expect("a valid name"),
            kind: TargetKind::Pool { initial: 3, min: 1, max, max_step: 4 },
            cooldown: Millis::from_secs(60),
            plans_per_hour: 4,
            owner: owner.to_owned(),
            agent: agent_key().public(),
            seen: Vec::new(),
            labels: Default::default(),
            mode: super::PolicyMode::Act,
        }
    }

    #[test]
    fn targets_keep_their_indexes_and_new_ones_are_appended() {
        let in_force = [pool("m", "acme", 12), pool("z", "bolt", 12)];
        let wanted =
            [pool("z", "bolt", 20), pool("b", "core", 5), pool("m", "acme", 12), pool("a", "acme", 5)];
        let list = TargetList::from_difference(&in_force, &wanted).expect("three differ");
        let list = TargetList::try_from(String::from(list)).expect("it was written");
        let targets = list.apply_to(&in_force).expect("only limits change");
        let names: Vec<&str> = targets.iter().map(|target| target.id.as_str()).collect();
        assert_eq!(names, ["m", "z", "a", "b"]);
        assert_ne!(list.current_definitions_digest(&in_force), list.current_definitions_digest(&targets));
        assert_eq!(
            list.current_definitions_digest(&in_force[..1]),
            list.current_definitions_digest(&[pool("m", "acme", 9)]),
            "other targets may change concurrently"
        );
        assert_eq!(TargetList::from_difference(&targets, &wanted), None);
        assert_eq!(
            list.required_owners(&in_force).of_wider,
            ["acme", "bolt", "core"].map(str::to_owned).into()
        );
    }

    #[test]
    fn a_removed_target_leaves_a_tombstone_and_can_be_added_with_another_owner() {
        let in_force = [pool("m", "acme", 12), pool("z", "bolt", 12)];
        let list = TargetList::from_difference(&in_force, &in_force[1..]).expect("one is gone");
        assert_eq!(list.required_owners(&in_force).of_wider, ["acme".to_owned()].into());
        let misnamed = TargetList(vec![pool("m", "bolt", 12).tombstone()]);
        assert_eq!(misnamed.required_owners(&in_force), list.required_owners(&in_force));
        let without = list.apply_to(&in_force).expect("it was there");
        assert_eq!((&without[0].kind, &without[1]), (&TargetKind::Removed, &in_force[1]));
        assert_eq!(TargetList::from_difference(&without, &in_force[1..]), None, "it is gone already");
        assert!(list.apply_to(&in_force[1..]).is_err_and(|why| why.contains("no target m")));
        let back = [pool("m", "core", 3), in_force[1].clone()];
        let list = TargetList::from_difference(&without, &back).expect("it is back");
        assert_eq!(list.required_owners(&without).of_wider, ["core".to_owned()].into());
        assert_eq!(list.apply_to(&without).as_deref(), Ok(&back[..]));
    }

    #[test]
    fn required_owners_depend_on_whether_limits_are_relaxed_or_tightened() {
        let before = pool("m", "acme", 12);
        type TargetEdit = fn(&mut Target);
        let rows: [(TargetEdit, bool); 10] = [
            (|target| target.mode = super::PolicyMode::Shadow, true),
            (|target| target.labels = [("pool".to_owned(), "other".to_owned())].into(), false),
            (|target| target.kind = TargetKind::Pool { initial: 3, min: 2, max: 9, max_step: 1 }, true),
            (|target| target.kind = TargetKind::Pool { initial: 3, min: 0, max: 9, max_step: 1 }, false),
            (|target| target.kind = TargetKind::Pool { initial: 3, min: 1, max: 12, max_step: 5 }, false),
            (|target| target.cooldown = Millis::from_secs(90), true),
            (|target| target.cooldown = Millis::from_secs(30), false),
            (|target| target.plans_per_hour = 3, true),
            (|target| target.plans_per_hour = 5, false),
            (|target| target.kind = TargetKind::Pool { initial: 9, min: 1, max: 12, max_step: 4 }, true),
        ];
        for (change, is_narrower) in rows {
            let mut after = before.clone();
            change(&mut after);
            let list =
                TargetList::from_difference(std::slice::from_ref(&before), &[after]).expect("it differs");
            let RequiredOwners { of_wider, of_narrower } =
                list.required_owners(std::slice::from_ref(&before));
            assert_eq!(
                (of_wider.is_empty(), of_narrower.len()),
                (is_narrower, usize::from(is_narrower)),
                "{list:?}"
            );
        }
    }

    #[test]
    fn a_target_cannot_change_its_kind_or_owner() {
        let before = [pool("m", "acme", 12)];
        let other_kind = Target { kind: TargetKind::Notice, ..before[0].clone() };
        for after in [other_kind, pool("m", "bolt", 12)] {
            let list = TargetList::from_difference(&before, &[after]).expect("it differs");
            assert!(list.apply_to(&before).is_err_and(|why| why.contains("not the kind")), "{list:?}");
        }
        assert!(TargetList::try_from("AAAA".to_owned()).is_err());
    }
}
