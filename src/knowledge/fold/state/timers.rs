//! Applies what depends only on the agreed time when a window closes: the ends of stops, freezes, and the
//! readings of calendars (rules FOLD-O27, FOLD-K1, FOLD-K2).

use std::collections::BTreeSet;

use super::ReplicatedState;
use crate::{
    log::change::{FoldChange, MergedWindow, TargetUpdate},
    windows::snapshot::Finality,
};
use quorate_documents::{
    certified::Certified,
    finding::Interval,
    head::{Mode, SHARD_TARGETS},
    plan::{Limits, Plan, PlanReason},
    reading::IndicatorReading,
};
use quorate_types::{CycleNumber, Quantity, UnixMillis};

impl ReplicatedState {
    /// Gives each policy whose condition is a calendar the reading 1 during the calendar and 0 outside it (FOLD-K1).
    pub(super) fn read_calendars(&self, closed: &mut MergedWindow) {
        let end = closed.window.end_time(self.genesis.parameters.window);
        for (policy, reading) in self.genesis.policies.iter().zip(&mut closed.readings) {
            let Some(schedule) = policy.calendar_condition() else { continue };
            let calendar = self.genesis.governance.calendars.get(&schedule.calendar);
            let is_in =
                calendar.and_then(|it| it.contains(end)).filter(|_| closed.finality == Finality::Confirmed);
            *reading = is_in.map_or(IndicatorReading::Unknown, |is_in| {
                IndicatorReading::Fresh(Interval::point(Quantity::from_u64(is_in.into())))
            });
        }
    }

    /// Lifts the stops that have ended, and withdraws the plans that a new freeze or schedule forbids.
    pub(super) fn end_stops_and_enforce_freezes(&mut self, now: UnixMillis, changes: &mut Vec<FoldChange>) {
        if !self.genesis.rules.accepts_proposals() {
            return;
        }
        let mut shards = BTreeSet::new();
        for (index, target) in self.genesis.present_targets() {
            let mut report = |fact| {
                changes.push(FoldChange::Target { target: target.id.clone(), fact: Box::new(fact) });
                shards.insert(index / SHARD_TARGETS);
            };
            let has_plan = self.targets.newest_seq(index).is_some_and(|seq| seq > CycleNumber::ZERO);
            // This window's own cycle has not planned yet, so its plans come after the stop.
            let last_stopped_cycle = CycleNumber::new(self.cycle.number().saturating_sub(1));
            for key in self.operations.remove_ended_stops(index, now, last_stopped_cycle, has_plan) {
                let name = self.operators.find_by_key(key).map_or("a former operator", |it| &it.name);
                report(TargetUpdate::StopEnded(name.to_owned())); // FOLD-O27
            }
            let Some(plan) = self.targets.plan_without_receipt(index).map(Certified::document) else {
                continue;
            };
            let is_valid = self.operations.target(index).is_some_and(|it| it.mode() < Mode::Hold)
                && now < plan.expires_at;
            if is_valid && let Some(name) = self.forbidding_calendar(plan, now) {
                report(TargetUpdate::PlanFrozen(plan.seq, name)); // FOLD-K2
                self.operations.mark_plan_outdated(index);
                self.operations.withdraw_plan(index);
            }
        }
        for shard in shards {
            self.renew_head(shard, changes);
        }
    }

    /// Returns the name of a calendar that freezes the plan's target, or that its policy is scheduled around.
    fn forbidding_calendar(&self, plan: &Plan, now: UnixMillis) -> Option<String> {
        let governance = Some(&self.genesis.governance).filter(|_| plan.reason != PlanReason::Rollback)?;
        let mut freezes = governance.freezes_for(&plan.target).filter(|_| plan.limits != (Limits::Notice {}));
        if let Some((name, _)) = freezes.find(|(_, it)| it.contains(now) != Some(false)) {
            return Some(name.clone());
        }
        let schedule =
            governance.schedule_for(&self.genesis.policies.get(*self.policies.get(&plan.policy)?)?.name)?;
        let is_in = governance.calendars.get(&schedule.calendar)?.contains(now);
        (is_in != Some(schedule.is_during)).then(|| schedule.calendar.clone())
    }
}
