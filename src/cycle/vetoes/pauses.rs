//! Who has paused each target, and when people have resumed it. A replica serves both to its watcher.
//!
//! Invariant: the pauses of calendars and of operators' proposals are deliberate, and are never confirmed.

use std::collections::BTreeMap;

use super::{
    conditions::last_applied_plan,
    limits::{has_capped_pause, is_capped_plan, pause_ended_by_person},
};
use quorate_documents::{
    genesis::Template,
    plan::{DesiredState, Plan, PlanReason},
    policy::TargetKind,
};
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
    /// Whether a receipt confirms it. Otherwise it may never have been made, or be deliberate.
    pub is_confirmed: bool,
}

/// Returns the pause by a policy or a proposer that the target at `index` has, or may have, with the latest
/// time at which it can have started. It is confirmed if a receipt shows that such an author made it.
///
/// Otherwise a plan to pause the target counts as an unconfirmed pause, until the state shows that the plan
/// was deliberate (a calendar's or an operator's) or had no effect. That includes the plan of a removed
/// target or policy.
#[doc(hidden)]
#[must_use]
pub fn automatic_pause(state: &ReplicatedState, index: usize) -> Option<AutomaticPause> {
    let pause_plan = newest_plan(state, index).filter(|plan| plan.desired == DesiredState::Paused {});
    if has_capped_pause(state, index) {
        let latest_start = applied_by(state, index, pause_plan);
        return Some(AutomaticPause { latest_start, is_confirmed: true });
    }
    let plan = pause_plan.filter(|plan| !is_deliberate(state, plan))?;
    let latest_start = if state.paused_by(index).is_some() {
        // A plan has paused the target, but its policy is no longer in effect. That policy may have been a
        // calendar's, whose pause is deliberate, so the pause stays unconfirmed.
        applied_by(state, index, pause_plan)
    } else if had_no_effect(state, index) {
        return None;
    } else {
        // An agent may apply the plan until it expires.
        plan.expires_at
    };
    Some(AutomaticPause { latest_start, is_confirmed: false })
}

/// Returns the newest plan of the target at `index`. A removed target keeps it until another target takes its index.
fn newest_plan(state: &ReplicatedState, index: usize) -> Option<&Plan> {
    let target = state.genesis().targets.get(index)?;
    let plan = if target.kind == TargetKind::Removed {
        state.newest_plans().find(|plan| plan.document().target == target.id)
    } else {
        state.newest_plan(&target.id)
    };
    Some(plan?.document())
}

/// Returns whether the plan is known to be from a calendar or from an operator's proposal.
fn is_deliberate(state: &ReplicatedState, plan: &Plan) -> bool {
    let has_known_author = plan.reason == PlanReason::Proposal || state.policy_of_plan(plan).is_some();
    has_known_author && !is_capped_plan(state, plan)
}

/// Returns the time by which a plan had paused the target, or zero if that is too long ago to be recorded. The time of
/// the agent's report cannot replace it, because an outage or a return to a pattern moves that forward.
fn applied_by(state: &ReplicatedState, index: usize, pause_plan: Option<&Plan>) -> UnixMillis {
    // FOLD-S11: a plan keeps the time at which it was logged if it is applied within two windows.
    let max_delay = state.genesis().parameters.window.times(2);
    let applied_at = state.target(index).and_then(last_applied_plan).map(|at| at.plus(max_delay));
    applied_at.or(pause_plan.map(|plan| plan.expires_at)).unwrap_or(UnixMillis::ZERO)
}

/// Returns whether an agent has found the target paused, and the newest plan cannot be the cause. A withdrawal does not
/// show that, because the agent may have died after the write.
fn had_no_effect(state: &ReplicatedState, index: usize) -> bool {
    let (Some(view), Some(now)) = (state.target_view(index), state.now()) else { return false };
    if view.state != Some(DesiredState::Paused {}) || state.has_pause_of_unknown_origin(index) {
        return false;
    }
    if state.plan_without_receipt(index).is_some() {
        // If the plan had caused the pause, its receipt would have arrived by now.
        now.since(view.observed_at()) >= MAX_RECEIPT_DELAY
    } else {
        // `unapplied` counts the plans that have failed in a row. Such a plan may still be the cause, because
        // an engine can commit a write after its request has failed, and after the plan has expired.
        view.restraints.unapplied == 0
    }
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
///
/// A full cap suggests a common cause, such as an outage. People resume targets once it is fixed, so the
/// resume also concerns the targets of the group that were never paused.
fn last_resume_at_cap(state: &ReplicatedState, template: &Template, group: &[usize]) -> Option<UnixMillis> {
    let cap = state.genesis().governance.pause_cap(&template.policy.name, group.len());
    let ended = Vec::from_iter(group.iter().filter_map(|index| pause_ended_by_person(state, *index)));
    let not_stopped = group.iter().filter(|index| !state.is_taken_over(**index));
    let paused_since = Vec::from_iter(not_stopped.filter_map(|index| capped_pause_start(state, *index)));
    let was_full = |time: &UnixMillis| {
        let paused_then_and_since_resumed =
            ended.iter().filter(|pause| (pause.start..=pause.end).contains(time)).count();
        let paused_then_and_still = paused_since.iter().filter(|start| *start <= time).count();
        paused_then_and_since_resumed + paused_then_and_still >= cap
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
