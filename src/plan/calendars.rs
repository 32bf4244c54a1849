//! Applies freezes and the schedules of policies to plans (rules PLAN-36 and PLAN-37).

use std::{cell::OnceCell, collections::BTreeMap};

use crate::report::HoldReason;
use quorate_documents::{
    governance::{Governance, Schedule},
    plan::{Limits, Plan},
};
use quorate_types::{Millis, UnixMillis};

/// How far ahead to look for a calendar's next change. It exceeds a plan's lifetime, and covers weekly periods.
const HORIZON: Millis = Millis::from_secs(8 * 86_400);

/// The calendars at the time of one cycle.
pub(crate) struct Calendars<'a> {
    governance: &'a Governance,
    now: UnixMillis,
    next_changes: BTreeMap<&'a str, OnceCell<Option<UnixMillis>>>,
}

impl<'a> Calendars<'a> {
    pub(crate) fn new(governance: &'a Governance, now: UnixMillis) -> Self {
        let next_changes = governance.calendars.keys().map(|name| (name.as_str(), OnceCell::new())).collect();
        Self { governance, now, next_changes }
    }

    /// Checks that the calendars allow the plan now, and makes it expire when they no longer do.
    pub(crate) fn restrict(&self, plan: &mut Plan, schedule: Option<&Schedule>) -> Result<(), HoldReason> {
        let freezes = self.governance.freezes_for(&plan.target).filter(|_| plan.limits != Limits::Notice {});
        let freezes = freezes.map(|(name, _)| (name, None));
        for (name, schedule) in freezes.chain(schedule.map(|it| (&it.calendar, Some(it)))) {
            let unknown = || HoldReason::CalendarUnknown { calendar: name.clone() };
            let calendar = self.governance.calendars.get(name).ok_or_else(unknown)?;
            let is_in = calendar.contains(self.now).ok_or_else(unknown)?;
            let until =
                *self.next_changes[name.as_str()].get_or_init(|| calendar.next_change(self.now, HORIZON));
            match schedule {
                None if is_in => return Err(HoldReason::Frozen { calendar: name.clone(), until }),
                Some(Schedule { is_during, .. }) if *is_during != is_in => {
                    return Err(HoldReason::NotScheduled {
                        calendar: name.clone(),
                        during: *is_during,
                        until,
                    });
                }
                None | Some(_) => {
                    plan.expires_at = until.map_or(plan.expires_at, |until| until.min(plan.expires_at));
                }
            }
        }
        Ok(())
    }
}
