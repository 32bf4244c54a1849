//! Applies exceptions and freezes to an object's own name, where its target's ID is a changed form of that name.
//!
//! The rules match only the ID. It may be shortened and ends in a digest, so `airflow/dag/*_critical` misses the DAG
//! `données_critical`. Invariant: a target whose ID is its own name is never vetoed here.

use std::collections::BTreeSet;

use super::{Veto, conditions::Change};
use quorate_documents::{
    genesis::Genesis,
    pattern::{ObjectKind, base_of, object_target_id},
    policy::{Policy, Target, TargetKind, split_instance_name},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_plan::PlanSource;
use quorate_types::{TargetId, UnixMillis, matches_wildcards};

/// Returns a target's name as its engine spells it, such as `airflow/pool/warehouse db`, if its ID differs from
/// that and its labels have the name.
#[must_use]
pub fn own_name(target: &Target) -> Option<String> {
    let base = base_of(target.id.as_str());
    ObjectKind::ALL.iter().find_map(|kind| {
        let parts = kind.labels().iter().map(|key| target.labels.get(*key).cloned());
        let parts: Vec<String> = parts.collect::<Option<_>>()?;
        let name = format!("{base}/{}", parts.join("/"));
        (name != target.id.as_str() && object_target_id(base, &parts) == target.id).then_some(name)
    })
}

/// Returns the veto for a change to the target at `index` that an exception or a freeze rules out.
pub(super) fn excepted_or_frozen(state: &ReplicatedState, change: Change<'_>, index: usize) -> Option<Veto> {
    let genesis = state.genesis();
    let target = genesis.targets.get(index)?;
    if let Some(rule) = find_exception(genesis, change.source, target) {
        // An exception never ends, so no policy will undo what an earlier plan did to the target.
        let needs_person = state.newest_plan(change.target).is_some();
        return Some(Veto::OwnName { rule, needs_person });
    }
    veto_for_freeze(genesis, target, state.now()?)
}

/// Describes the exception that covers the target, in the author's template or in the target's pattern.
fn find_exception(genesis: &Genesis, author: PlanSource<'_>, target: &Target) -> Option<String> {
    if let PlanSource::Policy(policy) = author
        && let Some(rule) = find_template_exception(genesis, policy)
    {
        return Some(rule);
    }
    let pattern = genesis.pattern(target.pattern()?)?;
    let is_excepted = matches_any(&pattern.names.except, &own_name(target)?);
    is_excepted.then(|| format!("an exception of pattern {}", pattern.name()))
}

/// Returns the veto for a change to a target that a calendar freezes at `now`.
fn veto_for_freeze(genesis: &Genesis, target: &Target, now: UnixMillis) -> Option<Veto> {
    let object = own_name(target)?;
    if target.kind == TargetKind::Notice {
        return None; // Notifications are never frozen.
    }
    // A calendar whose time zone offsets have run out counts as active, as in the rules.
    let mut calendars = genesis.governance.calendars.iter();
    let (name, _) = calendars.find(|(_, calendar)| {
        calendar.contains(now) != Some(false) && matches_any(&calendar.freezes, &object)
    })?;
    Some(Veto::OwnName { rule: format!("the freeze of calendar {name}"), needs_person: false })
}

/// Describes the exception by which a template leaves out the target of its instance `policy`.
pub(super) fn find_template_exception(genesis: &Genesis, policy: &Policy) -> Option<String> {
    // The instance may act on a shared target instead of its own.
    let (template, target) = split_instance_name(&policy.name)?;
    let object = own_name(genesis.target(&TargetId::new(target).ok()?)?)?;
    let for_each = genesis.template_for_policy(policy)?.policy.for_each.as_ref()?;
    matches_any(&for_each.except, &object).then(|| format!("an exception of {template}"))
}

fn matches_any(globs: &BTreeSet<String>, name: &str) -> bool {
    globs.iter().any(|glob| matches_wildcards(glob, name))
}
