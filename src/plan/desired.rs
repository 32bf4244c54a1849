//! Computes the absolute state that a policy's change leads to, within the limits of the target and the
//! policy (rules PLAN-5, PLAN-11, PLAN-13, PLAN-17, PLAN-19, PLAN-20, PLAN-23 and PLAN-24). It does not
//! decide whether the policy may plan now.
//!
//! Invariant: the result satisfies all of those limits.

use crate::{
    report::{Hold, Limit},
    rest::HOUR,
};
use quorate_documents::{
    finding::{Finding, Interval},
    plan::{DesiredState, Reason},
    policy::{Action, Change, Direction, TargetKind, Way, notice_name},
};
use quorate_knowledge::windows::snapshot::{RecentPlan, TargetState};
use quorate_types::{Quantity, UnixMillis};

/// The inputs from which a policy's change is computed.
#[derive(Clone, Copy)]
pub(crate) struct Start<'a> {
    pub(crate) now: UnixMillis,
    pub(crate) policy: &'a str,
    pub(crate) target: &'a TargetState,
    /// The finding that the policy acts on.
    pub(crate) finding: &'a Finding,
}

/// Returns the desired state, and the limit that reduced the change, if any.
///
/// # Errors
/// Returns a [`Hold`] with the reason if no change can be made.
pub(crate) fn desired(
    action: &Action,
    kind: &TargetKind,
    start: Start<'_>,
) -> Result<(DesiredState, Option<Limit>), Hold> {
    let (now, present) = (start.now, start.target.state);
    match (kind, present, action.change) {
        (
            TargetKind::Pool { min, max, max_step, .. },
            DesiredState::Slots { slots },
            Change::AddSlots(_) | Change::SetSlots(_) | Change::Scale,
        ) => {
            let bounds = Bounds { min: *min, max: *max, max_step: *max_step };
            let (slots, limited_by) = toward(action, slots, bounds, start)?;
            Ok((DesiredState::Slots { slots }, limited_by))
        }
        (
            TargetKind::Number { min, max, max_step, .. },
            DesiredState::Number { value },
            Change::AddSlots(_) | Change::SetSlots(_),
        ) => {
            let bounds = Bounds { min: *min, max: *max, max_step: *max_step };
            let (value, limited_by) = toward(action, value, bounds, start)?;
            Ok((DesiredState::Number { value }, limited_by))
        }
        (TargetKind::Switch { .. }, DesiredState::Paused {} | DesiredState::Running {}, Change::Pause) => {
            changed(present, DesiredState::Paused {})
        }
        (
            TargetKind::Switch { .. },
            DesiredState::Paused {} | DesiredState::Running {},
            Change::Resume | Change::ResumeManualPause,
        ) => changed(present, DesiredState::Running {}),
        (TargetKind::Tasks { within, .. }, DesiredState::Retried { until, .. }, Change::Retry) => {
            // Each failure is retried once, so the period starts after the one that the previous plan
            // covered.
            changed(present, DesiredState::Retried { after: until.max(now.minus(*within)), until: now })
        }
        (
            TargetKind::Choice { values, .. },
            DesiredState::Chosen { choice: before },
            Change::Choose(choice),
        ) => {
            if values.contains(&before) {
                changed(present, DesiredState::Chosen { choice })
            } else {
                Err(Hold::OutOfBounds) // PLAN-5
            }
        }
        (TargetKind::Notice, DesiredState::Untold {} | DesiredState::Told { .. }, Change::Notify) => {
            told(start)
        }
        // Not expected: a valid genesis has no such action, and the fold rejects such a state.
        (_, _, _) => Err(Hold::WrongKind),
    }
}

/// Returns the state that the policy's fallback leads to (PLAN-23).
///
/// # Errors
/// Returns a [`Hold`] with the reason if no change can be made.
pub(crate) fn fall_back(
    action: &Action,
    kind: &TargetKind,
    start: Start<'_>,
) -> Result<(DesiredState, Option<Limit>), Hold> {
    let fallback = action.controls.fallback.ok_or(Hold::WrongKind)?;
    let whole = match (fallback.change, kind) {
        (Change::SetSlots(value), TargetKind::Number { .. }) => DesiredState::Number { value },
        (Change::SetSlots(slots), _) => DesiredState::Slots { slots },
        (Change::Choose(choice), _) => DesiredState::Chosen { choice },
        (Change::Pause, _) => DesiredState::Paused {},
        (Change::Resume, _) => DesiredState::Running {},
        (
            Change::AddSlots(_) | Change::Retry | Change::Scale | Change::Notify | Change::ResumeManualPause,
            _,
        ) => {
            return Err(Hold::WrongKind);
        }
    };
    let got_there = |plan: &&RecentPlan| {
        plan.policy == start.policy && plan.reason == Reason::Fallback && plan.to == whole && plan.applied
    };
    let times = start.target.recent_plans.iter().filter(got_there).map(|plan| plan.at.plus(HOUR));
    if let Some(until) = times.max().filter(|until| start.now < *until) {
        return Err(Hold::FellBack { until });
    }
    desired(&Action { change: fallback.change, ..action.clone() }, kind, start)
}

/// Returns the state that notifies about the finding, unless its symptom was already notified (PLAN-24).
fn told(start: Start<'_>) -> Result<(DesiredState, Option<Limit>), Hold> {
    let since = start.finding.since;
    if start.target.records.get(start.policy).and_then(|record| record.told) == Some(since) {
        return Err(Hold::Told);
    }
    let policy = notice_name(start.policy).ok_or(Hold::WrongKind)?;
    changed(start.target.state, DesiredState::Told { policy, since })
}

/// Returns `desired` unless it equals the current state (PLAN-6). Used for states that no limit can reduce.
fn changed(present: DesiredState, desired: DesiredState) -> Result<(DesiredState, Option<Limit>), Hold> {
    if desired == present { Err(Hold::Noop) } else { Ok((desired, None)) }
}

/// Returns the amount that the change requests, before any limit is applied.
fn wanted(change: Change, amount: u32, observed: Option<Interval>) -> i64 {
    let present = i64::from(amount);
    match change {
        Change::AddSlots(more) => present + i64::from(more),
        Change::SetSlots(amount) => i64::from(amount),
        // PLAN-11: scale up to the interval's lower end or down to its upper end. Inside the interval,
        // nothing changes.
        Change::Scale => observed.map_or(present, |asked| {
            let whole = |slots: Quantity| slots.to_i64().unwrap_or(i64::MAX);
            present.clamp(whole(asked.low), whole(asked.high).max(whole(asked.low)))
        }),
        // These changes do not affect an amount.
        Change::Pause
        | Change::Resume
        | Change::ResumeManualPause
        | Change::Retry
        | Change::Choose(_)
        | Change::Notify => present,
    }
}

/// The limits of a pool or a number.
#[derive(Clone, Copy)]
struct Bounds {
    min: u32,
    max: u32,
    max_step: u32,
}

/// The direction in which a slot count or number changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Course {
    Up,
    Down,
}

impl Course {
    /// Returns how far a logged plan moved its target in this direction.
    const fn of(self, plan: &RecentPlan) -> u32 {
        let (Some(from), Some(to)) = (plan.from.amount(), plan.to.amount()) else { return 0 };
        match self {
            Self::Up => to.saturating_sub(from),
            Self::Down => from.saturating_sub(to),
        }
    }

    const fn back(self) -> Self {
        match self {
            Self::Up => Self::Down,
            Self::Down => Self::Up,
        }
    }
}

/// Moves the amount as far towards the requested value as the limits allow.
fn toward(
    action: &Action,
    amount: u32,
    bounds: Bounds,
    start: Start<'_>,
) -> Result<(u32, Option<Limit>), Hold> {
    let (Bounds { min, max, max_step }, controls) = (bounds, &action.controls);
    if !(min..=max).contains(&amount) {
        return Err(Hold::OutOfBounds); // PLAN-5
    }
    let wanted = wanted(action.change, amount, start.finding.observed);
    let (course, direction) = match wanted.cmp(&i64::from(amount)) {
        std::cmp::Ordering::Greater => (Course::Up, &controls.up),
        std::cmp::Ordering::Less => (Course::Down, &controls.down),
        std::cmp::Ordering::Equal => return Err(Hold::Noop), // PLAN-6
    };
    let own = controls.max_step.map_or(max_step, |own| own.min(max_step)); // PLAN-13
    let left = left_of_hour(course, direction, start)?;
    let step = own.min(left);
    // Both ranges contain the current amount, so their intersection is not empty.
    let lowest = amount.saturating_sub(step).max(min);
    let highest = amount.saturating_add(step).min(max);
    let reached = wanted.clamp(i64::from(lowest), i64::from(highest));
    let to = u32::try_from(reached).expect("a value clamped between two u32 values fits in a u32");
    if to == amount {
        return Err(Hold::Noop); // PLAN-6
    }
    if to.abs_diff(amount) < direction.dead_band {
        return Err(Hold::DeadBand { slots: direction.dead_band }); // PLAN-17
    }
    open_way(course, direction, start)?;
    let limit = if to == min || to == max {
        Limit::Bounds
    } else if left < own {
        Limit::SlotsPerHour
    } else if own < max_step {
        Limit::PolicyStep
    } else {
        Limit::TargetStep
    };
    Ok((to, (reached != wanted).then_some(limit)))
}

/// Returns how many slots remain in the policy's hourly budget for this direction (PLAN-19).
fn left_of_hour(course: Course, direction: &Direction, start: Start<'_>) -> Result<u32, Hold> {
    let Some(most) = direction.slots_per_hour else { return Ok(u32::MAX) };
    let this_hour = || {
        let plans = start.target.recent_plans.iter();
        plans.filter(|plan| plan.policy == start.policy && start.now < plan.at.plus(HOUR))
    };
    let moved = this_hour().fold(0, |moved: u32, plan| moved.saturating_add(course.of(plan)));
    match most.saturating_sub(moved) {
        0 => {
            let oldest = this_hour().filter(|plan| course.of(plan) > 0).map(|plan| plan.at.plus(HOUR)).min();
            Err(Hold::SlotsPerHour { until: oldest })
        }
        left => Ok(left),
    }
}

/// Checks that the policy may move its target in this direction now (PLAN-13 and PLAN-20).
fn open_way(course: Course, direction: &Direction, start: Start<'_>) -> Result<(), Hold> {
    match (direction.way, course) {
        (Way::Paused, Course::Up) => return Err(Hold::UpPaused),
        (Way::Paused, Course::Down) => return Err(Hold::DownPaused),
        (Way::Open, Course::Up | Course::Down) => {}
    }
    let plans = start.target.recent_plans.iter();
    let turned = plans.filter(|plan| course.back().of(plan) > 0).map(|plan| plan.at).max();
    match turned.map(|at| at.plus(direction.after_reversal)).filter(|until| start.now < *until) {
        Some(until) => Err(Hold::Reversal { until }),
        None => Ok(()),
    }
}
