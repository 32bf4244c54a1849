//! Applies freezes and the schedules of policies to plans (rules PLAN-36 and PLAN-37).

use std::{cell::OnceCell, collections::BTreeMap};

use crate::report::HoldReason;
use quorate_documents::{
    genesis::Genesis,
    governance::{Governance, Schedule},
    plan::{Limits, Plan},
    policy::Policy,
};
use quorate_types::{Millis, TargetId, UnixMillis};

/// How far ahead to look for a calendar's next change. It exceeds a plan's lifetime, and covers weekly periods.
const HORIZON: Millis = Millis::from_secs(8 * 86_400);

/// Returns why the calendars would forbid a plan of this policy at `now`, if they would.
#[must_use]
pub fn calendar_hold(genesis: &Genesis, policy: &Policy, now: UnixMillis) -> Option<HoldReason> {
    let target = genesis.target(&policy.action.as_ref()?.target)?;
    let schedule = genesis.governance.schedule_for(&policy.name);
    Calendars::new(&genesis.governance, now).allowed_until(&target.id, &target.kind.limits(), schedule).err()
}

/// Returns the earlier of two times, where `None` means never.
fn earlier_of(first: Option<UnixMillis>, second: Option<UnixMillis>) -> Option<UnixMillis> {
    first.into_iter().chain(second).min()
}

/// The calendars at the time of one cycle.
pub(crate) struct Calendars<'a> {
    governance: &'a Governance,
    now: UnixMillis,
    next_changes: BTreeMap<&'a str, OnceCell<Option<UnixMillis>>>,
}

/// Whether a calendar covers the current time, and when that next changes within [`HORIZON`].
struct CalendarState {
    is_active: bool,
    until: Option<UnixMillis>,
}

impl<'a> Calendars<'a> {
    pub(crate) fn new(governance: &'a Governance, now: UnixMillis) -> Self {
        let next_changes = governance.calendars.keys().map(|name| (name.as_str(), OnceCell::new())).collect();
        Self { governance, now, next_changes }
    }

    /// Checks that the calendars allow the plan now, and makes it expire when they no longer do.
    pub(crate) fn restrict(&self, plan: &mut Plan, schedule: Option<&Schedule>) -> Result<(), HoldReason> {
        let until = self.allowed_until(&plan.target, &plan.limits, schedule)?;
        plan.expires_at = until.map_or(plan.expires_at, |until| until.min(plan.expires_at));
        Ok(())
    }

    /// Checks that no freeze covers the target now, and that the policy's `schedule`, if any, allows it to
    /// act. Returns the earliest time at which one of those calendars changes, or `None` if none does within
    /// [`HORIZON`]. Also fails if a calendar's time zone offsets have run out.
    fn allowed_until(
        &self,
        target: &TargetId,
        limits: &Limits,
        schedule: Option<&Schedule>,
    ) -> Result<Option<UnixMillis>, HoldReason> {
        let mut earliest_change = None;
        // A freeze does not block notifications.
        let is_notification = *limits == Limits::Notice {};
        if !is_notification {
            for (name, _) in self.governance.freezes_for(target) {
                let CalendarState { is_active, until } = self.calendar_state(name)?;
                if is_active {
                    return Err(HoldReason::Frozen { calendar: name.clone(), until });
                }
                earliest_change = earlier_of(earliest_change, until);
            }
        }
        // `is_during` is whether the policy may act during its calendar, or only outside it.
        if let Some(schedule) = schedule {
            let CalendarState { is_active, until } = self.calendar_state(&schedule.calendar)?;
            if is_active != schedule.is_during {
                return Err(HoldReason::NotScheduled {
                    calendar: schedule.calendar.clone(),
                    during: schedule.is_during,
                    until,
                });
            }
            earliest_change = earlier_of(earliest_change, until);
        }
        Ok(earliest_change)
    }

    fn calendar_state(&self, name: &str) -> Result<CalendarState, HoldReason> {
        let unknown = || HoldReason::CalendarUnknown { calendar: name.to_owned() };
        let calendar = self.governance.calendars.get(name).ok_or_else(unknown)?;
        let is_active = calendar.contains(self.now).ok_or_else(unknown)?;
        let until = *self.next_changes[name].get_or_init(|| calendar.next_change(self.now, HORIZON));
        Ok(CalendarState { is_active, until })
    }
}
