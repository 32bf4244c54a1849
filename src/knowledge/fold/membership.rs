//! Computes the targets after members have joined or retired, and after a signed change (rules FOLD-M6 and FOLD-M9).
//!
//! Invariant: a target that stays keeps its index.

use std::collections::BTreeMap;

use crate::log::refusal::OperatorRefusal;
use quorate_documents::{
    genesis::{Genesis, GenesisError},
    pattern::Pattern,
    policy::{Target, TargetKind},
};
use quorate_types::TargetId;

/// Returns the configuration `signed` with its targets replaced by `wanted`. State is stored by a target's
/// index, so each target keeps the index that it has in `current`. New ones fill the vacant indexes, and the
/// rest are appended (FOLD-F8).
pub(super) fn place_targets(
    signed: &Genesis,
    current: &[Target],
    mut wanted: BTreeMap<TargetId, Target>,
) -> Result<Genesis, GenesisError> {
    // A target that is no longer wanted leaves a tombstone, so that the others keep their indexes.
    let mut placed = Vec::from_iter(
        current.iter().map(|existing| wanted.remove(&existing.id).unwrap_or_else(|| existing.tombstone())),
    );
    let mut new = wanted.into_values();
    let is_vacant = |target: &Target| target.kind == TargetKind::Removed;
    // A slot that this change vacates is not reused yet, because its target's plan must still be settled.
    for (slot, before) in placed.iter_mut().zip(current) {
        if is_vacant(slot)
            && is_vacant(before)
            && let Some(target) = new.next()
        {
            *slot = target;
        }
    }
    placed.extend(new);
    let genesis = signed.with_targets(placed)?;
    genesis.check()?;
    Ok(genesis)
}

pub(super) fn present_targets_by_id(genesis: &Genesis) -> BTreeMap<TargetId, Target> {
    genesis.present_targets().map(|(_, target)| (target.id.clone(), target.clone())).collect()
}

/// Returns the configuration that owners have `signed`, plus the targets of `current` that are members of its
/// patterns (FOLD-M9). A row is a target that the signed configuration declares itself.
pub(super) fn carry_over_members(signed: &Genesis, current: &Genesis) -> Result<Genesis, OperatorRefusal> {
    for (_, row) in signed.present_targets() {
        if let Some(target) = current.target(&row.id) {
            check_override(row, target)?;
        }
    }
    let mut wanted = present_targets_by_id(signed);
    let has_same_owner = |pattern: &Pattern, target: &Target| pattern.owner == target.owner;
    let members = members_under(signed, current, has_same_owner);
    wanted.extend(members.into_iter().map(|member| (member.id.clone(), member)));
    place_targets(signed, &current.targets, wanted)
        .map_err(|error| OperatorRefusal::BadTargets(error.to_string()))
}

/// Returns a policy file's genesis with the members that it would have at first in the cluster of `current`. It is for
/// reports and backtests, whose owners may be placeholders.
#[must_use]
pub fn preview_members(file: &Genesis, current: &Genesis) -> Genesis {
    let targets = file.targets.iter().cloned().chain(members_under(file, current, |_, _| true));
    file.with_targets(targets.collect()).unwrap_or_else(|_| file.clone())
}

/// Returns the targets of `current` that `signed` does not declare but covers with a pattern, redefined as
/// members of that pattern. A target is omitted if `may_own` rejects it, or if it could not join as a new
/// member.
fn members_under(signed: &Genesis, current: &Genesis, may_own: fn(&Pattern, &Target) -> bool) -> Vec<Target> {
    let mut by_pattern: BTreeMap<&str, Vec<Target>> = BTreeMap::new();
    for (_, target) in current.present_targets().filter(|(_, target)| signed.target(&target.id).is_none()) {
        let Some(pattern) = signed.covering_pattern(&target.id) else { continue };
        if !may_own(pattern, target) {
            continue;
        }
        let members = by_pattern.entry(pattern.name()).or_default();
        let Ok(member) = pattern.member(&pattern.object_name(target), target.kind.initial_state()) else {
            continue;
        };
        let has_capacity = members.len() < pattern.max_members as usize;
        if has_capacity && member.id == target.id && signed.check_fits_templates(&member).is_ok() {
            members.push(member);
        }
    }
    by_pattern.into_values().flatten().collect()
}

/// Checks that `row`, a target that the policy file declares, keeps the kind and owner of the pattern member
/// `current` that it replaces, because it also keeps that member's plans. Passes if `current` is not a
/// member.
fn check_override(row: &Target, current: &Target) -> Result<(), OperatorRefusal> {
    let Some(pattern) = current.pattern() else { return Ok(()) };
    if row.owner == current.owner && row.kind.accepts_state_kind(current.kind.initial_state()) {
        return Ok(());
    }
    Err(OperatorRefusal::BadTargets(format!(
        "target {} is a member of the pattern {pattern}, so a row for it must keep its kind and owner; to change \
         those, first add it to the pattern's `except`",
        row.id
    )))
}
