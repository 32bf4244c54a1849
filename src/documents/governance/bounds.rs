//! The bounds that calendars put on a pool or a number (rule PLAN-46, since rules version 4).
//!
//! A bound is a policy whose condition is a calendar, and which sets an amount in one direction only. That policy moves
//! its target into the bound. This module computes the limits within which the target's other policies stay.

use super::Schedule;
use crate::{
    genesis::Genesis,
    policy::{ActionKind, DirectionState, Policy, PolicyMode, Risk, instance_name},
};
use quorate_types::{TargetId, UnixMillis};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CalendarBound {
    Min(u32),
    Max(u32),
}

/// The range that calendars and people leave to a target's policies at one time. A `max` overrides a larger `min`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeBounds<'a> {
    pub min: u32,
    pub max: u32,
    /// The policy that sets `max`, if one does.
    pub max_by: Option<&'a str>,
}

impl Policy {
    /// Returns the `min` or `max` that the policy sets during its calendar, if it is such a policy. A `min`
    /// is stored as a fixed size that may only raise the target, and a `max` as one that may only lower it.
    #[doc(hidden)]
    #[must_use]
    pub fn calendar_bound(&self) -> Option<CalendarBound> {
        let action = self.action.as_ref()?;
        let ActionKind::SetSlots(amount) = action.change else { return None };
        let bound = match (action.controls.up.way, action.controls.down.way) {
            (DirectionState::Open, DirectionState::Paused) => CalendarBound::Min(amount),
            (DirectionState::Paused, DirectionState::Open) => CalendarBound::Max(amount),
            (DirectionState::Open, DirectionState::Open)
            | (DirectionState::Paused, DirectionState::Paused) => return None,
        };
        self.calendar_condition().is_some().then_some(bound)
    }
}

impl Genesis {
    /// Returns the highest `min` and the lowest `max` that calendars put on a target at `now`. A policy sets
    /// no bound while it is in shadow mode, needs approvals or is outside its schedule. `manual_min` is the
    /// `min` that follows from a person's change (PLAN-47).
    #[doc(hidden)]
    #[must_use]
    pub fn size_bounds(&self, target: &TargetId, now: UnixMillis, manual_min: Option<u32>) -> SizeBounds<'_> {
        let mut bounds = SizeBounds { min: manual_min.unwrap_or(0), max: u32::MAX, max_by: None };
        if !self.rules.calendars_set_bounds() || self.governance.calendars.is_empty() {
            return bounds;
        }
        for (policy, _) in self.declarations() {
            let Some(bound) = policy.calendar_bound() else { continue };
            if !self.is_bound_in_force(policy, target, now) {
                continue;
            }
            match bound {
                CalendarBound::Min(min) => bounds.min = bounds.min.max(min),
                CalendarBound::Max(max) if max < bounds.max => {
                    bounds.max = max;
                    bounds.max_by = Some(&policy.name);
                }
                CalendarBound::Max(_) => {}
            }
        }
        // A `max` overrides a larger `min` (PLAN-46).
        SizeBounds { min: bounds.min.min(bounds.max), ..bounds }
    }

    /// Returns whether a policy can change `target` by itself at `now`, so that its bound is in force.
    fn is_bound_in_force(&self, declared: &Policy, target: &TargetId, now: UnixMillis) -> bool {
        let Some(action) = &declared.action else { return false };
        let covers = if declared.acts_on_each_target() {
            self.policy(&instance_name(&declared.name, target)).is_some()
        } else {
            action.target == *target
        };
        // A policy can have two schedules: its calendar condition, and `during` or `outside` in its action.
        let condition = declared.calendar_condition();
        let mut schedules = condition.iter().chain(self.governance.schedule_for(&declared.name));
        // A plan of higher risk needs approvals.
        let acts_alone = action.controls.mode == PolicyMode::Act && action.risk == Risk::Low;
        let is_in_force = |schedule: &Schedule| {
            let calendar = self.governance.calendars.get(&schedule.calendar);
            calendar.and_then(|calendar| calendar.contains(now)) == Some(schedule.is_during)
        };
        covers && acts_alone && schedules.all(is_in_force)
    }
}
