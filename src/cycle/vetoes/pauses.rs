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
use quorate_types::{Millis, UnixMillis};

/// How long a receipt may arrive after its agent's report of the new state. The two are sent separately.
const MAX_RECEIPT_DELAY: Millis = Millis::from_secs(60);

/// A pause by a policy or a proposer. It may have ended, because an agent can miss a resume.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutomaticPause {
    /// The latest time at which it can have started.
    pub latest_start: UnixMillis,
    /// Whether a receipt confirms it. Otherwise it may never have been made.
    pub is_confirmed: bool,
}

/// Returns the automatic pause that the target at `index` has, or may have. With `None`, no pause is known to be
/// automatic, and no receipt is expected to change that.
#[doc(hidden)]
#[must_use]
pub fn automatic_pause(state: &ReplicatedState, index: usize) -> Option<AutomaticPause> {
    let view = state.target_view(index)?;
    let now = state.now()?;
    let reported_at = if view.state.is_some() { view.observed_at() } else { now };
    let newest_plan = state.newest_plan(&state.genesis().targets[index].id).map(|plan| plan.document());
    let pause_plan = newest_plan.filter(|plan| plan.desired == DesiredState::Paused {});
    if has_capped_pause(state, index) {
        // An outage of the engine moves the time of the report forward, but no agent applies an expired plan.
        let latest_start = pause_plan.map_or(reported_at, |plan| plan.expires_at.min(reported_at));
        return Some(AutomaticPause { latest_start, is_confirmed: true });
    }
    let plan = pause_plan.filter(|plan| is_capped_plan(state, plan))?;
    // A withdrawal does not rule a plan out, because its agent may have died after the write. Only the agent's
    // report of the pause does.
    let may_get_receipt =
        state.plan_without_receipt(index).is_some() && now.since(reported_at) < MAX_RECEIPT_DELAY;
    if view.state == Some(DesiredState::Paused {}) && !may_get_receipt {
        return None;
    }
    Some(AutomaticPause { latest_start: plan.expires_at, is_confirmed: false })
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
