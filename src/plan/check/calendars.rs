//! Checks a plan against freezes, its policy's schedule, and the calendars' `min` and `max` (I37).

use super::states::amounts_added_and_removed;
use quorate_documents::{
    genesis::MAX_PLAN_LIFETIME,
    governance::Calendar,
    plan::{DesiredState, Plan},
    policy::Policy,
};
use quorate_knowledge::windows::snapshot::Snapshot;
use quorate_types::{Millis, UnixMillis};

/// Returns whether the plan respects freezes, its policy's schedule, and the calendars' `min` and `max` (I37).
pub(super) fn obeys_calendars(plan: &Plan, policy: Option<&Policy>, snapshot: &Snapshot<'_>) -> bool {
    // A calendar's `min` and `max` do not apply to proposals.
    calendars_allow(plan, policy, snapshot) && (policy.is_none() || is_within_size_bounds(plan, snapshot))
}

/// Returns whether a calendar would forbid the plan if it expired any later (I37).
pub(super) fn is_cut_short_by_calendar(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let longer_plan = Plan { expires_at: plan.expires_at.plus(Millis::new(1)), ..plan.clone() };
    !calendars_allow(&longer_plan, Some(policy), snapshot)
}

/// Returns whether the target's freezes and the policy's schedule allow the plan in every minute before it
/// expires (I37). `policy` is `None` for a proposal's plan, which has no schedule.
fn calendars_allow(plan: &Plan, policy: Option<&Policy>, snapshot: &Snapshot<'_>) -> bool {
    const MINUTE_MS: u64 = 60_000;
    let governance = &snapshot.genesis.governance;
    // The cap bounds the work for a plan that expires too late, which I12 rejects anyway.
    let last_valid_at = plan.expires_at.minus(Millis::new(1)).min(plan.issued_at.plus(MAX_PLAN_LIFETIME));
    let minutes = plan.issued_at.as_millis() / MINUTE_MS..=last_valid_at.as_millis() / MINUTE_MS;
    // Tests that every minute is inside the calendar if `must_be_in`, and otherwise outside it. A calendar
    // that is missing, or whose time zone offsets have run out, allows nothing.
    let holds_throughout = |calendar: Option<&Calendar>, must_be_in: bool| {
        minutes.clone().all(|minute| {
            let time = UnixMillis::new(minute * MINUTE_MS);
            calendar.and_then(|calendar| calendar.contains(time)) == Some(must_be_in)
        })
    };
    // A freeze does not block notifications.
    let is_notification = matches!(plan.desired, DesiredState::Told { .. });
    let stays_outside = |freeze: &Calendar| holds_throughout(Some(freeze), false);
    let avoids_freezes =
        is_notification || governance.freezes_for(&plan.target).all(|(_, freeze)| stays_outside(freeze));
    // A schedule lets a policy act either only during a calendar (`is_during`), or only outside it.
    let schedule = policy.and_then(|policy| governance.schedule_for(&policy.name));
    avoids_freezes
        && schedule.is_none_or(|schedule| {
            holds_throughout(governance.calendars.get(&schedule.calendar), schedule.is_during)
        })
}

fn is_within_size_bounds(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let bounds = snapshot.size_bounds(&plan.target);
    let amount = plan.desired.numeric_value();
    (added == 0 || amount <= Some(bounds.max)) && (removed == 0 || amount >= Some(bounds.min))
}
