//! Checks a plan against the target's recent plans: repeats, cooldowns, hourly budgets and reversals (I3, I10,
//! I11, I15 and I22 to I24).

use super::{context::CheckContext, states::amounts_added_and_removed};
use quorate_documents::{
    plan::{DesiredState, Plan, PlanReason},
    policy::{DirectionLimits, Policy, PolicyAction, PolicyControls, Target},
};
use quorate_knowledge::{
    proposal::Proposal,
    windows::snapshot::{RecentPlan, Snapshot, TargetState},
};
use quorate_types::{Digest, Millis, TargetId};

/// Returns whether the plan replaces a rollback that is still valid, or repeats a valid plan that needs no
/// approval (I3). It is always `false` before rules 4.
pub(super) fn displaces_valid_plan(plan: &Plan, state: &TargetState, context: &CheckContext<'_>) -> bool {
    let Some(last) = state.recent_plans.last() else { return false };
    let snapshot = context.snapshot;
    // The rule exists from rules 4 on, and protects only a plan that can still be applied.
    if !snapshot.genesis.rules.budgets_count_changes() || !snapshot.awaiting.contains_key(&plan.target) {
        return false;
    }
    let action = context.by_name.get(last.policy.as_str()).and_then(|policy| policy.action.as_ref());
    let needs_approval = action.is_some_and(|action| action.controls.approvals.needed > 0);
    let is_repeat = last.from == plan.preconditions.state && last.to == plan.desired;
    // A new plan need not wait for an equal one that is held up by approvals (PLAN-29).
    last.reason == PlanReason::Rollback || (is_repeat && !needs_approval)
}

/// Returns whether the target's cooldown has passed. A policy that follows a calendar need not wait after the
/// rollback that ends a proposal's hold (a temporary change).
pub(super) fn target_cooldown_has_passed(
    target: &Target,
    state: &TargetState,
    policy: Option<&Policy>,
    snapshot: &Snapshot<'_>,
) -> bool {
    // From rules 4 on, the end of a proposal's hold must not leave the target in a state that a calendar
    // rules out. A proposal's plans are logged under its label, in place of a policy's name.
    let is_calendar_policy = policy.is_some_and(|policy| policy.calendar_condition().is_some());
    let hold_has_just_ended = state
        .recent_plans
        .last()
        .is_some_and(|last| last.reason == PlanReason::Rollback && Proposal::is_label(&last.policy));
    let is_exempt = snapshot.genesis.rules.restores_every_hold() && is_calendar_policy && hold_has_just_ended;
    let of_any_policy = None;
    is_exempt || cooldown_has_passed(&target.id, state, target.cooldown, of_any_policy, snapshot)
}

/// Returns whether the policy acts on the plan's target, has the plan's risk, and is not in cooldown (I15). A
/// rollback undoes harm, so it need not wait for the cooldown.
pub(super) fn policy_permits_plan(
    plan: &Plan,
    policy: &Policy,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let Some(action) = &policy.action else { return false };
    if action.target != plan.target || action.risk != plan.risk {
        return false;
    }
    let cooldown = cooldown_with_backoff(policy, action, state);
    plan.reason == PlanReason::Rollback
        || cooldown_has_passed(&plan.target, state, cooldown, Some(&policy.name), snapshot)
}

/// Returns whether `cooldown` plus jitter has passed since the target's last plan. If `policy` is given, only
/// its plans count. The wait is capped at one hour.
fn cooldown_has_passed(
    target: &TargetId,
    state: &TargetState,
    cooldown: Millis,
    policy: Option<&str>,
    snapshot: &Snapshot<'_>,
) -> bool {
    const MAX_WAIT: Millis = Millis::from_secs(3600);
    // The hash makes the jitter unpredictable, but equal on all replicas.
    let hash = Digest::of_value(&(target.as_str(), state.newest_seq.number(), state.newest_plan));
    let [random_byte, ..] = *hash.as_bytes();
    // The jitter is `random_byte / 256` of a quarter of the cooldown.
    let jitter_ms = cooldown.times(u64::from(random_byte)).as_millis() / (256 * 4);
    // I10: the jitter is rounded down to whole windows.
    let window_ms = snapshot.genesis.parameters.window.as_millis();
    let partial_window_ms = jitter_ms.checked_rem(window_ms).unwrap_or(jitter_ms);
    let jitter = Millis::new(jitter_ms - partial_window_ms);
    // The state keeps only the plans of the last hour, so no longer wait could be enforced.
    let wait = cooldown.plus(jitter).min(MAX_WAIT);
    for logged in &state.recent_plans {
        if policy.is_some_and(|name| name != logged.policy) {
            continue;
        }
        if snapshot.now.since(logged.at) < wait {
            return false;
        }
    }
    true
}

/// Returns the policy's cooldown, doubled for each consecutive plan that made things worse (I15). It doubles
/// at most four times, and never exceeds one hour.
fn cooldown_with_backoff(policy: &Policy, action: &PolicyAction, state: &TargetState) -> Millis {
    let mut cooldown = action.cooldown;
    for _ in 0..failures_in_a_row(policy, state).min(4) {
        cooldown = cooldown.plus(cooldown);
    }
    cooldown.min(Millis::from_secs(3600))
}

fn failures_in_a_row(policy: &Policy, state: &TargetState) -> u32 {
    match state.records.get(&policy.name) {
        Some(record) => record.failures_in_a_row,
        None => 0,
    }
}

/// Returns whether the policy is not suspended, awaits no evaluation, and is below its hourly plan limit (I22).
pub(super) fn is_within_policy_plan_limits(
    policy: &Policy,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let Some(action) = &policy.action else { return true };
    // Four harmful plans in a row suspend a policy.
    let is_suspended = failures_in_a_row(policy, state) >= 4;
    let awaits_evaluation = state.judging.as_ref().is_some_and(|judging| judging.policy == policy.name);
    let plans_in_last_hour = count_plans_in_last_hour(state, Some(&policy.name), snapshot);
    let is_at_hourly_limit =
        action.controls.plans_per_hour.is_some_and(|limit| plans_in_last_hour >= u64::from(limit));
    !is_suspended && !awaits_evaluation && !is_at_hourly_limit
}

/// Counts the target's plans of the last 60 minutes that use a budget, which under rules 4 excludes those
/// that changed nothing. If `policy` is given, only its plans count.
pub(super) fn count_plans_in_last_hour(
    state: &TargetState,
    policy: Option<&str>,
    snapshot: &Snapshot<'_>,
) -> u64 {
    let mut counted = 0;
    for logged in plans_that_count(state, snapshot) {
        let is_counted = policy.is_none_or(|name| name == logged.policy);
        if is_counted && snapshot.now.since(logged.at) < Millis::from_secs(3600) {
            counted += 1;
        }
    }
    counted
}

/// Returns the target's recent plans that use a budget, newest first. Under rules 4, a plan that changed nothing
/// uses none (I11).
fn plans_that_count<'a>(state: &'a TargetState, snapshot: &Snapshot<'_>) -> Vec<&'a RecentPlan> {
    let mut counted = Vec::new();
    // Going back in time, the state after each plan is the one that its successor started from.
    let mut state_after = state.state;
    for logged in state.recent_plans.iter().rev() {
        let is_retry = matches!(logged.to, DesiredState::Retried { .. });
        // A plan that was not applied had no effect if the state stayed the same. A retry always counts.
        let changed_nothing = !logged.applied && !is_retry && logged.from == state_after;
        let is_free = changed_nothing && snapshot.genesis.rules.budgets_count_changes();
        if !is_free {
            counted.push(logged);
        }
        state_after = logged.from;
    }
    counted
}

/// Returns whether the change in the target's amount is at least the policy's minimum (its dead band), and
/// fits the policy's hourly budget in that direction along with its earlier plans (I23).
pub(super) fn is_within_slot_limits(
    plan: &Plan,
    policy: &Policy,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let Some(controls) = policy.action.as_ref().map(|action| &action.controls) else { return true };
    let (mut added, mut removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let is_in_dead_band =
        |moved: u64, limits: &DirectionLimits| moved > 0 && moved < u64::from(limits.dead_band);
    if is_in_dead_band(added, &controls.up) || is_in_dead_band(removed, &controls.down) {
        return false;
    }
    // Add the policy's changes of the last hour to this plan's own.
    for logged in plans_that_count(state, snapshot) {
        let uses_budget =
            logged.policy == policy.name && snapshot.now.since(logged.at) < Millis::from_secs(3600);
        if !uses_budget {
            continue;
        }
        let (added_earlier, removed_earlier) = amounts_added_and_removed(logged.from, logged.to);
        // The budget used in the opposite direction does not affect this plan.
        if added > 0 {
            added += added_earlier;
        }
        if removed > 0 {
            removed += removed_earlier;
        }
    }
    let fits = |total: u64, budget: Option<u32>| budget.is_none_or(|budget| total <= u64::from(budget));
    fits(added, controls.up.slots_per_hour) && fits(removed, controls.down.slots_per_hour)
}

/// Returns whether the policy's reversal delay has passed since every recent plan that moved the target in
/// the opposite direction, whichever policy made it (I24).
pub(super) fn may_reverse_direction(
    plan: &Plan,
    controls: &PolicyControls,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    state.recent_plans.iter().all(|logged| {
        let (added_earlier, removed_earlier) = amounts_added_and_removed(logged.from, logged.to);
        let age = snapshot.now.since(logged.at);
        let turns_up_too_soon = added > 0 && removed_earlier > 0 && age < controls.up.after_reversal;
        let turns_down_too_soon = removed > 0 && added_earlier > 0 && age < controls.down.after_reversal;
        !turns_up_too_soon && !turns_down_too_soon
    })
}
