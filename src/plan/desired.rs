//! Computes the absolute state that a policy's change leads to, within the limits of the target and the
//! policy (rules PLAN-5, PLAN-11, PLAN-13, PLAN-17, PLAN-19, PLAN-20, PLAN-23 and PLAN-24). It does not
//! decide whether the policy may plan now.
//!
//! Invariant: the result satisfies all of those limits.

use crate::{
    cooldown::HOUR,
    report::{ChangeLimit, HoldReason},
};
use quorate_documents::{
    finding::{Finding, Interval},
    governance::{CalendarBound, SizeBounds},
    plan::{DesiredState, PlanReason},
    policy::{
        ActionKind, DirectionLimits, DirectionState, Policy, PolicyAction, TargetKind, notification_name,
    },
    rules::Rules,
};
use quorate_knowledge::windows::{
    restraints::CapacityFloor,
    snapshot::{RecentPlan, Snapshot, TargetState},
};
use quorate_types::{Quantity, UnixMillis};

/// The inputs from which a policy's change is computed.
#[derive(Clone, Copy)]
pub(crate) struct ChangeContext<'a> {
    now: UnixMillis,
    rules: Rules,
    policy: &'a str,
    target: &'a TargetState,
    /// The finding that the policy acts on.
    finding: &'a Finding,
    /// The size below which this policy may not take the pool (PLAN-41).
    floor: Option<&'a CapacityFloor>,
    /// The range that calendars and people leave to the policy (PLAN-46, PLAN-47).
    bounds: SizeBounds<'a>,
}

impl<'a> ChangeContext<'a> {
    /// Collects the inputs of a policy's change. These include the bounds that calendars and people have set
    /// on the target's size, and the floor, which is the size that the target's load needs.
    pub(crate) fn new(
        snapshot: &'a Snapshot<'_>,
        policy: &'a Policy,
        action: &PolicyAction,
        target: &'a TargetState,
        finding: &'a Finding,
        reason: PlanReason,
    ) -> Self {
        let rules = snapshot.genesis.rules;
        let mut bounds = snapshot.size_bounds(&action.target);
        let own_bound = if rules.calendars_set_bounds() { policy.calendar_bound() } else { None };
        // A policy that enforces a calendar's `min` must never lower the target, and one that enforces a
        // `max` must never raise it. An extreme bound blocks that direction.
        match own_bound {
            Some(CalendarBound::Min(_)) => bounds.min = u32::MAX,
            Some(CalendarBound::Max(_)) => bounds.max = 0,
            None => {}
        }
        // PLAN-41: the load's floor binds neither the policy that scales, a fallback, nor a calendar's bound.
        let is_exempt =
            action.change == ActionKind::Scale || reason == PlanReason::Fallback || own_bound.is_some();
        let floor = if is_exempt { None } else { snapshot.restraints.floors.get(&action.target) };
        Self { now: snapshot.now, rules, policy: &policy.name, target, finding, floor, bounds }
    }
}

/// Returns the state to which a policy would change its target, and the limit that reduced the change, if
/// any. The error is the reason why no change is possible now, for example because the target is already in
/// that state.
pub(crate) fn desired_state(
    action: &PolicyAction,
    kind: &TargetKind,
    context: ChangeContext<'_>,
) -> Result<(DesiredState, Option<ChangeLimit>), HoldReason> {
    let now = context.now;
    let present = context.target.state;
    match (kind, present, action.change) {
        (
            TargetKind::Pool { min, max, max_step, .. },
            DesiredState::Slots { slots },
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_) | ActionKind::Scale,
        ) => {
            let bounds = AmountLimits { min: *min, max: *max, max_step: *max_step };
            let (slots, limited_by) = step_toward_requested(action, slots, bounds, context)?;
            Ok((DesiredState::Slots { slots }, limited_by))
        }
        (
            TargetKind::Number { min, max, max_step, .. },
            DesiredState::Number { value },
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_),
        ) => {
            let bounds = AmountLimits { min: *min, max: *max, max_step: *max_step };
            let (value, limited_by) = step_toward_requested(action, value, bounds, context)?;
            Ok((DesiredState::Number { value }, limited_by))
        }
        (
            TargetKind::Switch { .. },
            DesiredState::Paused {} | DesiredState::Running {},
            ActionKind::Pause,
        ) => reject_noop_change(present, DesiredState::Paused {}),
        (
            TargetKind::Switch { .. },
            DesiredState::Paused {} | DesiredState::Running {},
            ActionKind::Resume | ActionKind::ResumeManualPause,
        ) => reject_noop_change(present, DesiredState::Running {}),
        (TargetKind::Tasks { within, .. }, DesiredState::Retried { until, .. }, ActionKind::Retry) => {
            // Each failure is retried once, so the period starts after the one that the previous plan
            // covered.
            let oldest_retryable = now.minus(*within);
            reject_noop_change(
                present,
                DesiredState::Retried { after: until.max(oldest_retryable), until: now },
            )
        }
        (
            TargetKind::Choice { values, .. },
            DesiredState::Chosen { choice: before },
            ActionKind::Choose(choice),
        ) => {
            if values.contains(&before) {
                reject_noop_change(present, DesiredState::Chosen { choice })
            } else {
                Err(HoldReason::OutOfBounds) // PLAN-5: the plan's rollback state would be out of bounds.
            }
        }
        (TargetKind::Notice, DesiredState::Untold {} | DesiredState::Told { .. }, ActionKind::Notify) => {
            notification_state(context)
        }
        // Not expected: a valid genesis has no such action, and the fold rejects such a state.
        (_, _, _) => Err(HoldReason::WrongKind),
    }
}

/// Returns the state to which the policy's fallback, its change for when it has no data, would take the
/// target, and the limit that reduced the change, if any (PLAN-23). Fails if the fallback reached its goal
/// within the last hour, or for the same reasons as [`desired_state`].
pub(crate) fn fallback_state(
    action: &PolicyAction,
    kind: &TargetKind,
    context: ChangeContext<'_>,
) -> Result<(DesiredState, Option<ChangeLimit>), HoldReason> {
    let fallback = action.controls.fallback.ok_or(HoldReason::WrongKind)?;
    let goal = fallback_goal(fallback.change, kind).ok_or(HoldReason::WrongKind)?;
    let reached_goal = |plan: &&RecentPlan| {
        plan.policy == context.policy
            && plan.reason == PlanReason::Fallback
            && plan.to == goal
            && plan.applied
    };
    // PLAN-23: if the target has left the goal within an hour, someone moved it on purpose, so do not move it
    // back.
    let blocked_until =
        context.target.recent_plans.iter().filter(reached_goal).map(|plan| plan.at.plus(HOUR)).max();
    if let Some(until) = blocked_until
        && context.now < until
    {
        return Err(HoldReason::FellBack { until });
    }
    desired_state(&PolicyAction { change: fallback.change, ..action.clone() }, kind, context)
}

/// Returns the state that a fallback with this change aims for, or `None` if the change cannot be a fallback.
fn fallback_goal(change: ActionKind, kind: &TargetKind) -> Option<DesiredState> {
    let goal = match (change, kind) {
        (ActionKind::SetSlots(value), TargetKind::Number { .. }) => DesiredState::Number { value },
        (ActionKind::SetSlots(slots), _) => DesiredState::Slots { slots },
        (ActionKind::Choose(choice), _) => DesiredState::Chosen { choice },
        (ActionKind::Pause, _) => DesiredState::Paused {},
        (ActionKind::Resume, _) => DesiredState::Running {},
        (
            ActionKind::AddSlots(_)
            | ActionKind::Retry
            | ActionKind::Scale
            | ActionKind::Notify
            | ActionKind::ResumeManualPause,
            _,
        ) => return None,
    };
    Some(goal)
}

/// Returns the desired state that triggers a notification about the finding, unless one was already sent for
/// its symptom (PLAN-24).
fn notification_state(context: ChangeContext<'_>) -> Result<(DesiredState, Option<ChangeLimit>), HoldReason> {
    let since = context.finding.since;
    if context.target.records.get(context.policy).and_then(|record| record.told) == Some(since) {
        return Err(HoldReason::Told);
    }
    let policy = notification_name(context.policy).ok_or(HoldReason::WrongKind)?;
    reject_noop_change(context.target.state, DesiredState::Told { policy, since })
}

/// Returns `desired` unless it equals the current state (PLAN-6). Used for changes that have no size for a
/// limit to reduce, such as a pause.
fn reject_noop_change(
    present: DesiredState,
    desired: DesiredState,
) -> Result<(DesiredState, Option<ChangeLimit>), HoldReason> {
    if desired == present { Err(HoldReason::Noop) } else { Ok((desired, None)) }
}

/// Returns the amount that the change requests, before any limit is applied.
fn requested_amount(change: ActionKind, amount: u32, observed: Option<Interval>) -> i64 {
    let present = i64::from(amount);
    match change {
        ActionKind::AddSlots(more) => present + i64::from(more),
        ActionKind::SetSlots(fixed) => i64::from(fixed),
        // PLAN-11: for `Scale`, the finding's observed value is the range of sizes that the load needs. Scale
        // up to its lower end or down to its upper end. Inside the range, nothing changes.
        ActionKind::Scale => observed.map_or(present, |asked| {
            let to_slots = |slots: Quantity| slots.to_i64().unwrap_or(i64::MAX);
            let low = to_slots(asked.low);
            // `clamp` panics if the upper end is below the lower one.
            let high = to_slots(asked.high).max(low);
            present.clamp(low, high)
        }),
        // These changes do not affect an amount.
        ActionKind::Pause
        | ActionKind::Resume
        | ActionKind::ResumeManualPause
        | ActionKind::Retry
        | ActionKind::Choose(_)
        | ActionKind::Notify => present,
    }
}

/// The limits of a target whose state is a slot count or a number.
#[derive(Clone, Copy)]
struct AmountLimits {
    min: u32,
    max: u32,
    max_step: u32,
}

/// The direction in which a slot count or number changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChangeDirection {
    Up,
    Down,
}

impl ChangeDirection {
    /// Returns how far a logged plan moved its target in this direction.
    const fn distance_moved(self, plan: &RecentPlan) -> u32 {
        let (Some(from), Some(to)) = (plan.from.numeric_value(), plan.to.numeric_value()) else { return 0 };
        match self {
            Self::Up => to.saturating_sub(from),
            Self::Down => from.saturating_sub(to),
        }
    }

    const fn opposite(self) -> Self {
        match self {
            Self::Up => Self::Down,
            Self::Down => Self::Up,
        }
    }
}

/// Moves a target's slot count or number, now `amount`, as far towards the requested value as the target's
/// and the policy's limits allow. Returns the new amount, and the limit that reduced the change, if any.
/// Fails with the reason if no step is needed or allowed.
fn step_toward_requested(
    action: &PolicyAction,
    amount: u32,
    bounds: AmountLimits,
    context: ChangeContext<'_>,
) -> Result<(u32, Option<ChangeLimit>), HoldReason> {
    let controls = &action.controls;
    if !(bounds.min..=bounds.max).contains(&amount) {
        return Err(HoldReason::OutOfBounds); // PLAN-5: the plan's rollback state would be out of bounds.
    }
    let current = i64::from(amount);
    // `requested` is what the policy asks for, `wanted` also keeps the slots that the load needs, and
    // `reached` below is as near to that as the limits allow.
    let requested = requested_amount(action.change, amount, context.finding.observed);
    let wanted = apply_capacity_floor(requested, amount, context.floor)?;
    let AmountLimits { min, max, max_step } = narrow_limits(bounds, &context.bounds, amount, wanted)?;

    let (direction, limits) = match wanted.cmp(&current) {
        std::cmp::Ordering::Greater => (ChangeDirection::Up, &controls.up),
        std::cmp::Ordering::Less => (ChangeDirection::Down, &controls.down),
        std::cmp::Ordering::Equal => return Err(HoldReason::Noop), // PLAN-6
    };
    // PLAN-13: the policy's maximum step applies only if it is smaller than the target's.
    let policy_step = controls.max_step.map_or(max_step, |step| step.min(max_step));
    let hourly_budget = remaining_hourly_slots(direction, limits, context)?;
    let step = policy_step.min(hourly_budget);
    // Both ranges contain the current amount, so their intersection is not empty.
    let lowest = amount.saturating_sub(step).max(min);
    let highest = amount.saturating_add(step).min(max);
    let reached = wanted.clamp(i64::from(lowest), i64::from(highest));
    let to = u32::try_from(reached).expect("a value clamped between two u32 values fits in a u32");
    if to == amount {
        return Err(HoldReason::Noop); // PLAN-6
    }
    if to.abs_diff(amount) < limits.dead_band {
        return Err(HoldReason::DeadBand { slots: limits.dead_band }); // PLAN-17
    }
    check_direction(direction, limits, context)?;

    if reached == requested {
        return Ok((to, None));
    }
    // Name the limit that reduced the change, for the report.
    let limit = if to == min || to == max {
        ChangeLimit::Bounds
    } else if reached == wanted {
        // Only the load's floor makes `wanted` differ from `requested`.
        ChangeLimit::Load
    } else if hourly_budget < policy_step {
        ChangeLimit::SlotsPerHour
    } else if policy_step < max_step {
        ChangeLimit::PolicyStep
    } else {
        ChangeLimit::TargetStep
    };
    Ok((to, Some(limit)))
}

/// Narrows a target's limits to the bounds that calendars and people have set (PLAN-46, PLAN-47). The current
/// `amount` may not leave those bounds, or move further from them if it is already outside. Fails if they allow
/// no step towards `wanted`.
fn narrow_limits(
    limits: AmountLimits,
    bounds: &SizeBounds<'_>,
    amount: u32,
    wanted: i64,
) -> Result<AmountLimits, HoldReason> {
    let has_min = bounds.min > 0;
    let is_blocked_by_min = wanted < i64::from(amount) && has_min && amount <= bounds.min;
    let is_blocked_by_max = wanted > i64::from(amount) && amount >= bounds.max;
    if is_blocked_by_min || is_blocked_by_max {
        return Err(HoldReason::Noop);
    }
    // An amount that is already outside a bound may stay where it is.
    let lowest_allowed = bounds.min.min(amount);
    let highest_allowed = bounds.max.max(amount);
    Ok(AmountLimits { min: limits.min.max(lowest_allowed), max: limits.max.min(highest_allowed), ..limits })
}

/// Raises the requested amount to the size that the load needs, but never above the current `amount` (PLAN-41).
/// Fails if that leaves nothing of a requested decrease.
fn apply_capacity_floor(
    requested: i64,
    amount: u32,
    floor: Option<&CapacityFloor>,
) -> Result<i64, HoldReason> {
    let Some(floor) = floor else { return Ok(requested) };
    let wanted = requested.max(i64::from(floor.slots.min(amount)));
    let was_raised = wanted > requested;
    let changes_nothing = wanted == i64::from(amount);
    if was_raised && changes_nothing {
        return Err(HoldReason::NeededByLoad { by: floor.policy.clone() });
    }
    Ok(wanted)
}

/// Returns how many slots remain in the policy's hourly budget for this direction (PLAN-19). Fails if none
/// remain.
fn remaining_hourly_slots(
    direction: ChangeDirection,
    limits: &DirectionLimits,
    context: ChangeContext<'_>,
) -> Result<u32, HoldReason> {
    let Some(most) = limits.slots_per_hour else { return Ok(u32::MAX) };
    let this_hour = || {
        let plans = context.target.charged_plans(context.rules);
        plans.filter(|plan| plan.policy == context.policy && context.now < plan.at.plus(HOUR))
    };
    let moved = this_hour().fold(0, |moved: u32, plan| moved.saturating_add(direction.distance_moved(plan)));
    match most.saturating_sub(moved) {
        0 => {
            // Budget becomes available again when the oldest of these plans is an hour old.
            let frees_up_at = this_hour()
                .filter(|plan| direction.distance_moved(plan) > 0)
                .map(|plan| plan.at.plus(HOUR))
                .min();
            Err(HoldReason::SlotsPerHour { until: frees_up_at })
        }
        left => Ok(left),
    }
}

/// Checks that the policy is allowed to move its target in this direction, and that its delay after the last
/// move in the opposite direction has passed (PLAN-13 and PLAN-20).
fn check_direction(
    direction: ChangeDirection,
    limits: &DirectionLimits,
    context: ChangeContext<'_>,
) -> Result<(), HoldReason> {
    match (limits.way, direction) {
        (DirectionState::Paused, ChangeDirection::Up) => return Err(HoldReason::UpPaused),
        (DirectionState::Paused, ChangeDirection::Down) => return Err(HoldReason::DownPaused),
        (DirectionState::Open, ChangeDirection::Up | ChangeDirection::Down) => {}
    }
    let plans = context.target.recent_plans.iter();
    let opposite_plans = plans.filter(|plan| direction.opposite().distance_moved(plan) > 0);
    let Some(last_opposite_at) = opposite_plans.map(|plan| plan.at).max() else { return Ok(()) };
    let until = last_opposite_at.plus(limits.after_reversal);
    if context.now < until { Err(HoldReason::Reversal { until }) } else { Ok(()) }
}
