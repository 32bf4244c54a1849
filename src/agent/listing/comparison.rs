//! Compares an engine's objects with a pattern's members.
//!
//! The replicas decide who joins and who is retired. Invariant: only an object that the engine does not list, that
//! discovery excludes, or that is a pool without a size or whose policies would also read another pool's metrics, is
//! reported as missing.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use crate::lister::Objects;
use quorate_api::patterns::ServedPattern;
use quorate_config::DiscoveredState;
use quorate_documents::{
    object_list::{ListedObject, MAX_LIST_BYTES, ObjectList, SkippedObjects},
    pattern::{base_of, covering_pattern, object_target_id},
    plan::DesiredState,
};
use quorate_engines::discovery::{exclude_shared_metrics, is_excluded};
use quorate_types::TargetId;

/// How many more new objects are sent than the pattern has capacity for, because the replicas may refuse some.
const SPARE_OBJECTS: usize = 256;
/// The space in a list for its missing members. What does not fit is retired later.
const MISSING_BYTES: usize = MAX_LIST_BYTES / 4;
/// The space for its new objects, which leaves some for the other fields.
const NEW_BYTES: usize = MAX_LIST_BYTES - MISSING_BYTES - 16 * 1024;

const NOT_SELECTED: &str = "no [[engine.target]] in the agent's configuration selects it";

/// The cluster's targets, each with the name of its pattern if it is a member.
pub(super) type KnownTargets = BTreeMap<TargetId, Option<String>>;

pub(super) struct Comparison<'a> {
    pub(super) pattern: &'a ServedPattern,
    pub(super) all_patterns: &'a [ServedPattern],
    pub(super) known: &'a KnownTargets,
}

impl Comparison<'_> {
    /// Fills in `list` with the objects that should join the pattern, those that are skipped, and the members
    /// that the engine no longer has. `is_selected` returns whether the agent would serve a target with these
    /// labels.
    pub(super) fn fill(
        &self,
        list: &mut ObjectList,
        objects: &Objects,
        is_selected: impl Fn(&TargetId, &BTreeMap<String, String>) -> bool,
    ) {
        let mut objects = Cow::Borrowed(objects);
        if let Some(label) = self.pattern.objects.metric_label()
            && !self.pattern.allows_shared_metric_names
        {
            exclude_shared_metrics(label, objects.to_mut());
        }
        let name = &self.pattern.names.target;
        // `known` has every existing target, with the pattern that it is a member of, if any.
        let members = self.known.iter().filter(|(_, pattern)| pattern.as_ref() == Some(name));
        // Every member counts as missing until its object is found.
        let mut missing: BTreeSet<&TargetId> = members.map(|(id, _)| id).collect();
        let member_count = missing.len();
        // Send more objects than the pattern has free capacity for, because the replicas may refuse some.
        let capacity = (self.pattern.max_members as usize).saturating_sub(member_count) + SPARE_OBJECTS;
        let mut new = Vec::new();
        for (parts, found) in objects.iter().filter(|(_, found)| !is_excluded(**found)) {
            let id = object_target_id(base_of(name), parts);
            let is_member = missing.contains(&id);
            // A member pool that has become unlimited cannot be scaled, so it stays missing and is reported
            // as skipped.
            let is_unlimited_member_pool =
                is_member && self.pattern.objects.is_pool() && first_state(*found).is_err();
            if !is_unlimited_member_pool {
                // The object counts as found even if it is broken: a DAG that cannot be imported still needs
                // its policies.
                missing.remove(&id);
                if self.known.contains_key(&id) {
                    continue; // The object is already a target.
                }
            }
            // The object belongs to another pattern, or to none.
            if covering_pattern(self.all_patterns, |other| &other.names, &id) != Some(self.pattern) {
                continue;
            }
            let is_full = new.len() >= capacity;
            let state = first_state(*found).and_then(|state| {
                if !is_selected(&id, &self.labels_of(parts)) {
                    Err(NOT_SELECTED)
                } else if is_full {
                    Err(SkippedObjects::OVER_LIMIT)
                } else {
                    Ok(state)
                }
            });
            match state {
                Ok(state) => new.push(ListedObject { name: parts.clone(), state }),
                Err(why) => list.skipped.entry(why.to_owned()).or_default().add(id),
            }
        }

        list.listed = u32::try_from(objects.len()).unwrap_or(u32::MAX);
        // Truncate both lists, so that the document stays within its size limit.
        list.new = take_bytes(new, NEW_BYTES).collect();
        list.missing = take_bytes(missing, MISSING_BYTES).cloned().collect();
    }

    /// Returns the labels that an object would have as a target. `parts` are the parts of its name.
    fn labels_of(&self, parts: &[String]) -> BTreeMap<String, String> {
        let keys = self.pattern.objects.labels().iter().map(|key| (*key).to_owned());
        keys.zip(parts.iter().cloned()).collect()
    }
}

/// Returns the state in which an object would join as a target, or the reason why it cannot.
fn first_state(found: DiscoveredState) -> Result<DesiredState, &'static str> {
    match found {
        DiscoveredState::Running => Ok(DesiredState::Running {}),
        DiscoveredState::Paused => Ok(DesiredState::Paused {}),
        DiscoveredState::Slots(slots) => Ok(DesiredState::Slots { slots }),
        DiscoveredState::Unfit(why) | DiscoveredState::Contested(why) => {
            Err(why.trim_start_matches("not added, because "))
        }
    }
}

/// Iterates over as many of the first items as fit into a JSON array of `free_bytes` bytes.
fn take_bytes<T: serde::Serialize>(
    items: impl IntoIterator<Item = T>,
    mut free_bytes: usize,
) -> impl Iterator<Item = T> {
    items.into_iter().map_while(move |item| {
        let item_bytes = serde_json::to_vec(&item).ok()?.len() + ",".len();
        free_bytes = free_bytes.checked_sub(item_bytes)?;
        Some(item)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_documents::{pattern::ObjectKind, policy::ForEach};
    use quorate_types::{Digest, UnixMillis};

    fn pattern(target: &str, except: &[&str], max_members: u32) -> ServedPattern {
        let names = ForEach {
            target: target.to_owned(),
            except: except.iter().map(|name| (*name).to_owned()).collect(),
        };
        ServedPattern {
            names,
            objects: ObjectKind::AirflowDag,
            owner: "acme".to_owned(),
            max_members,
            agents: Vec::new(),
            allows_shared_metric_names: false,
        }
    }

    fn compare(patterns: &[ServedPattern], known: &KnownTargets, objects: &Objects) -> ObjectList {
        let mut list = ObjectList::new(Digest::ZERO, UnixMillis::ZERO, &patterns[0].names.target);
        let comparison = Comparison { pattern: &patterns[0], all_patterns: patterns, known };
        comparison.fill(&mut list, objects, |id, _| id.as_str() != "a/dag/unselected");
        list
    }

    #[test]
    fn a_list_has_only_what_differs_from_the_members() {
        let patterns = [pattern("a/dag/*", &["a/dag/excepted"], 10), pattern("a/dag/team_*", &[], 10)];
        let id = |name: &str| TargetId::new(format!("a/dag/{name}")).unwrap();
        let members =
            ["kept", "deleted", "broken", "contested"].map(|name| (id(name), Some("a/dag/*".to_owned())));
        let known = members.into_iter().chain([(id("row"), None), (id("deleted_row"), None)]).collect();
        let running = ["kept", "row", "new", "excepted", "team_x", "unselected"]
            .map(|name| (name, DiscoveredState::Running));
        let unfit = DiscoveredState::Unfit("not added, because it is broken");
        let others =
            [("broken", unfit), ("new_broken", unfit), ("contested", DiscoveredState::Contested("taken"))];
        let objects =
            running.into_iter().chain(others).map(|(name, state)| (vec![name.to_owned()], state)).collect();

        let list = compare(&patterns, &known, &objects);
        assert_eq!(
            list.new,
            [ListedObject { name: vec!["new".to_owned()], state: DesiredState::Running {} }]
        );
        assert_eq!(list.missing, [id("contested"), id("deleted")].into());
        let skipped = list
            .skipped
            .iter()
            .map(|(why, objects)| (why.as_str(), Vec::from_iter(objects.examples.clone())));
        assert_eq!(
            Vec::from_iter(skipped),
            [("it is broken", vec![id("new_broken")]), (NOT_SELECTED, vec![id("unselected")])]
        );
    }

    #[test]
    fn a_pool_that_has_lost_its_size_is_missing_and_unprotected() {
        let pools =
            ServedPattern { objects: ObjectKind::PrefectWorkPool, ..pattern("a/work-pool/*", &[], 10) };
        let id = TargetId::new("a/work-pool/etl").unwrap();
        let known = [(id.clone(), Some("a/work-pool/*".to_owned()))].into();
        let list =
            compare(&[pools], &known, &[(vec!["etl".to_owned()], DiscoveredState::Unfit("no limit"))].into());
        assert_eq!((list.missing, list.skipped["no limit"].count), ([id].into(), 1));
    }

    #[test]
    fn a_pool_with_a_twin_in_the_metrics_stays_only_if_the_replicas_allow_it() {
        let id = TargetId::new("a/pool/db_prod").unwrap();
        let known = [(id.clone(), Some("a/pool/*".to_owned()))].into();
        let objects =
            ["db prod", "db_prod"].map(|name| (vec![name.to_owned()], DiscoveredState::Slots(2))).into();
        let mut pools = [ServedPattern { objects: ObjectKind::AirflowPool, ..pattern("a/pool/*", &[], 10) }];
        let list = compare(&pools, &known, &objects);
        assert_eq!((list.new.len(), list.missing), (0, [id].into()));

        pools[0].allows_shared_metric_names = true;
        let list = compare(&pools, &known, &objects);
        assert_eq!((list.new.len(), list.missing.len(), list.skipped.len()), (1, 0, 0));
    }

    #[test]
    fn a_list_stays_within_its_size_and_counts_the_objects_beyond_the_limit() {
        let name = |number: u32| format!("{number:0>100}");
        let member =
            |number| (TargetId::new(format!("a/dag/{}", name(number))).unwrap(), Some("a/dag/*".to_owned()));
        let objects = (5_000..20_000).map(|number| (vec![name(number)], DiscoveredState::Running)).collect();
        let list = compare(&[pattern("a/dag/*", &[], 15_000)], &(0..5_000).map(member).collect(), &objects);
        assert!(serde_json::to_vec(&list).unwrap().len() <= MAX_LIST_BYTES);
        assert!(list.new.len() > 2_000 && list.missing.len() > 1_000);
        assert_eq!(list.skipped[SkippedObjects::OVER_LIMIT].count, 5_000 - 256);
    }
}
