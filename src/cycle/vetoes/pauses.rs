//! Who has paused each target, and when people have resumed it. A replica serves both to its watcher.
//!
//! Invariant: the pauses of calendars and of operators' proposals are deliberate, and are never reported.

use std::collections::BTreeMap;

use super::{
    conditions::last_applied_plan,
    limits::{has_capped_pause, is_capped_plan, pause_ended_by_person},
};
use quorate_documents::{genesis::Template, plan::DesiredState};
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::UnixMillis;

/// Returns whether a policy or a proposer has paused the target at `index`, or has a plan to do so that an agent
/// may apply.
#[doc(hidden)]
#[must_use]
pub fn has_automatic_pause(state: &ReplicatedState, index: usize) -> bool {
    let is_pending = state.plan_without_receipt(index).is_some_and(|plan| {
        plan.document().desired == (DesiredState::Paused {})
            && is_capped_plan(state, plan.document())
            && state.apply_obstacle(index).is_none()
    });
    is_pending || has_capped_pause(state, index)
}

/// Returns the time of the latest recent resume that concerns each target, by index. That is a person's resume of
/// the target itself, or of any target under the same cap on pauses while that cap was full.
#[doc(hidden)]
#[must_use]
pub fn list_resumes(state: &ReplicatedState) -> BTreeMap<usize, UnixMillis> {
    let genesis = state.genesis();
    let own_resume = |(index, _)| Some((index, pause_ended_by_person(state, index)?.end));
    let mut resumes = BTreeMap::from_iter(genesis.present_targets().filter_map(own_resume));
    for template in genesis.templates().iter().filter(|template| template.policy.has_pause_cap(genesis.rules))
    {
        let mut groups: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
        for index in template.targets.iter().copied() {
            groups.entry(genesis.targets[index].pattern()).or_default().push(index);
        }
        for group in groups.into_values() {
            let Some(resumed_at) = last_resume_at_cap(state, template, &group) else { continue };
            for index in group {
                let latest = resumes.entry(index).or_default();
                *latest = resumed_at.max(*latest);
            }
        }
    }
    resumes
}

/// Returns when a person last resumed one of the targets in `group` while they filled the template's cap.
fn last_resume_at_cap(state: &ReplicatedState, template: &Template, group: &[usize]) -> Option<UnixMillis> {
    let cap = state.genesis().governance.pause_cap(&template.policy.name, group.len());
    let ended = Vec::from_iter(group.iter().filter_map(|index| pause_ended_by_person(state, *index)));
    let not_stopped = group.iter().filter(|index| !state.is_taken_over(**index));
    let paused_since = Vec::from_iter(not_stopped.filter_map(|index| capped_pause_start(state, *index)));
    let was_full = |time: &UnixMillis| {
        let since_ended = ended.iter().filter(|pause| (pause.start..=pause.end).contains(time)).count();
        let lasting = paused_since.iter().filter(|start| *start <= time).count();
        since_ended + lasting >= cap
    };
    ended.iter().map(|pause| pause.end).filter(was_full).max()
}

/// Returns when the current pause of the target at `index` began, if it counts towards a cap. The start of a pause of
/// unknown origin is not recorded, so it is zero.
fn capped_pause_start(state: &ReplicatedState, index: usize) -> Option<UnixMillis> {
    if state.has_pause_of_unknown_origin(index) {
        Some(UnixMillis::ZERO)
    } else if has_capped_pause(state, index) {
        last_applied_plan(state.target(index)?)
    } else {
        None
    }
}
