//! Decides when a policy may plan again for its target (rules PLAN-4, PLAN-14, PLAN-18, PLAN-21 and PLAN-25).
//! It covers cooldowns, backoff after failures, and hourly plan limits, and ignores what the plan would
//! change.
//!
//! Invariant: only logged plans are counted.

use crate::report::HoldReason;
use quorate_documents::{
    plan::PlanReason,
    policy::{Policy, PolicyAction, Target},
};
use quorate_knowledge::{
    proposal::Proposal,
    windows::snapshot::{RecentPlan, Snapshot, TargetState},
};
use quorate_types::{Millis, UnixMillis};

pub(crate) const HOUR: Millis = Millis::from_secs(60 * 60);

/// The number of consecutive harmful plans after which a policy is suspended until an operator intervenes. By
/// then it has waited for one, two, four and eight times its cooldown.
pub const MAX_CONSECUTIVE_FAILURES: u32 = 4;

/// Checks the cooldowns and hourly plan limits of the policy and the target.
pub(crate) fn check_cooldowns(
    snapshot: &Snapshot<'_>,
    policy: &Policy,
    action: &PolicyAction,
    target: &Target,
    state: &TargetState,
) -> Result<(), HoldReason> {
    let now = snapshot.now;
    let window = snapshot.genesis.parameters.window;
    check_policy_cooldown(snapshot, policy, action, target, state)?;

    let cooldown = state.cooldown_with_jitter(target.cooldown, window, &target.id);
    if !skips_target_cooldown(snapshot, policy, state)
        && let Some(until) = cooldown_end(state.recent_plans.iter(), cooldown)
        && now < until
    {
        return Err(HoldReason::TargetCooldown { until });
    }

    let budgeted_plans = || state.charged_plans(snapshot.genesis.rules);
    check_hourly_limit(now, budgeted_plans().map(|plan| plan.at), target.plans_per_hour)
        .map_err(|until| HoldReason::PlansPerHour { until })?;
    // PLAN-18: apply the policy's own hourly limit.
    let policy_limit = action.controls.plans_per_hour.unwrap_or(u32::MAX);
    let own_plan_times = budgeted_plans().filter(|plan| plan.policy == policy.name).map(|plan| plan.at);
    check_hourly_limit(now, own_plan_times, policy_limit)
        .map_err(|until| HoldReason::PolicyPlansPerHour { until })
}

/// Checks that the policy is not suspended after too many harmful plans, that its own cooldown has passed,
/// and that its last plan for the target has been evaluated.
fn check_policy_cooldown(
    snapshot: &Snapshot<'_>,
    policy: &Policy,
    action: &PolicyAction,
    target: &Target,
    state: &TargetState,
) -> Result<(), HoldReason> {
    let now = snapshot.now;
    let window = snapshot.genesis.parameters.window;
    // PLAN-14: back off after plans that made things worse.
    let failures = state.records.get(&policy.name).map_or(0, |record| record.failures_in_a_row);
    if failures >= MAX_CONSECUTIVE_FAILURES {
        return Err(HoldReason::KeepsFailing { times: failures });
    }

    // Each failure doubles the policy's cooldown.
    let own_plans = state.recent_plans.iter().filter(|plan| plan.policy == policy.name);
    let cooldown = state.cooldown_with_jitter(action.cooldown.times(1 << failures), window, &target.id);
    if let Some(until) = cooldown_end(own_plans, cooldown)
        && now < until
    {
        return Err(match failures {
            0 => HoldReason::PolicyCooldown { until },
            times => HoldReason::BackedOff { times, until },
        });
    }
    // PLAN-21: wait until the policy's last plan has been evaluated.
    if let Some(judging) = state.judging.as_ref().filter(|judging| judging.policy == policy.name) {
        return Err(HoldReason::Judging { by: judging.by });
    }
    Ok(())
}

/// Returns whether `policy` is a calendar's and a proposal's hold has just ended. From rules 4 on, such a
/// policy skips the target's cooldown, or the target would stay in a state that the calendar rules out
/// (PLAN-4).
fn skips_target_cooldown(snapshot: &Snapshot<'_>, policy: &Policy, state: &TargetState) -> bool {
    let follows_end_of_hold = state
        .recent_plans
        .last()
        .is_some_and(|plan| plan.reason == PlanReason::Rollback && Proposal::is_label(&plan.policy));
    snapshot.genesis.rules.restores_every_hold()
        && policy.calendar_condition().is_some()
        && follows_end_of_hold
}

/// Returns when the cooldown after the newest of `plans` ends.
fn cooldown_end<'a>(plans: impl Iterator<Item = &'a RecentPlan>, cooldown: Millis) -> Option<UnixMillis> {
    let newest = plans.map(|plan| plan.at).max()?;
    Some(newest.plus(cooldown))
}

/// Checks that one more plan fits within the hourly limit. The error holds the time at which it will fit, or
/// `None` if it never will.
fn check_hourly_limit(
    now: UnixMillis,
    logged: impl Iterator<Item = UnixMillis>,
    most: u32,
) -> Result<(), Option<UnixMillis>> {
    // A plan counts until it is an hour old.
    let mut expiry_times: Vec<UnixMillis> = logged.map(|at| at.plus(HOUR)).filter(|end| now < *end).collect();
    expiry_times.sort_unstable();
    let limit = usize::try_from(most).unwrap_or(usize::MAX);
    if expiry_times.len() < limit {
        return Ok(());
    }
    if limit == 0 {
        return Err(None);
    }
    // Another plan fits once the oldest of the newest `limit` plans has expired.
    Err(Some(expiry_times[expiry_times.len() - limit]))
}
