//! Applies what depends only on the agreed time when a window closes: the ends of stops, freezes, and the
//! readings of calendars (rules FOLD-O27, FOLD-K1, FOLD-K2).
//!
//! # Calendars (rules 3)
//!
//! - **FOLD-K1** A policy whose condition is a calendar reads 1 if the window's end is in the calendar, and 0 if
//!   it is not. The reading is unknown if the time zone's offsets have run out.
//! - **FOLD-K2** When a window closes, a frozen target's plan is withdrawn if it has no receipt and has not expired.
//!   So is a plan outside its policy's schedule. This covers calendars that were added after the plan. Rollbacks are
//!   exempt, and notifications are never frozen.

use std::collections::BTreeSet;

use super::ReplicatedState;
use crate::{
    log::change::{FoldChange, MergedWindow, TargetUpdate},
    windows::snapshot::Finality,
};
use quorate_documents::{finding::Interval, head::SHARD_TARGETS, reading::IndicatorReading};
use quorate_types::{CycleNumber, KeyId, Quantity, UnixMillis};

impl ReplicatedState {
    /// Gives each policy whose condition is a calendar the reading 1 during the calendar and 0 outside it (FOLD-K1).
    pub(super) fn read_calendars(&self, closed: &mut MergedWindow) {
        let end = closed.window.end_time(self.genesis.parameters.window);
        for (policy, reading) in self.genesis.policies.iter().zip(&mut closed.readings) {
            let Some(schedule) = policy.calendar_condition() else { continue };
            let calendar = self.genesis.governance.calendars.get(&schedule.calendar);
            *reading = match calendar.and_then(|calendar| calendar.contains(end)) {
                Some(is_in) if closed.finality == Finality::Confirmed => {
                    IndicatorReading::Fresh(Interval::point(Quantity::from_u64(is_in.into())))
                }
                // The window has no quorum of reports, or the calendar's time zone offsets have run out.
                Some(_) | None => IndicatorReading::Unknown,
            };
        }
    }

    /// Lifts the stops that have ended. Under rules 3, also withdraws the plans that a new calendar forbids.
    pub(super) fn end_stops_and_enforce_freezes(&mut self, now: UnixMillis, changes: &mut Vec<FoldChange>) {
        // Timed stops and calendars came with proposals, in rules 3.
        if !self.genesis.rules.accepts_proposals() {
            return;
        }
        let mut changed_shards = BTreeSet::new();
        // A plan is refused if it was decided in or before the cycle in which a stop ended (FOLD-O7). This
        // window's cycle has not planned yet, and its plans must be accepted. So record the end in the
        // previous cycle.
        let last_stopped_cycle = CycleNumber::new(self.cycle.number().saturating_sub(1));
        for index in 0..self.genesis.targets.len() {
            let has_plan = self.targets.newest_seq(index).is_some_and(|seq| seq > CycleNumber::ZERO);
            let ended_stops = self.operations.remove_ended_stops(index, now, last_stopped_cycle, has_plan);
            let withdrawal_by_calendar = self.hold_frozen_plan(index, now);
            let stop_updates = ended_stops.into_iter().map(|key| self.stop_ended(key));
            for update in stop_updates.chain(withdrawal_by_calendar) {
                let target = self.genesis.targets[index].id.clone();
                changes.push(FoldChange::Target { target, fact: Box::new(update) });
                changed_shards.insert(index / SHARD_TARGETS);
            }
        }

        // The stops that are kept for future and removed targets end too.
        self.operations.stops_of_all.lift_ended(now);
        for (target, key) in self.operations.removed.lift_ended(now) {
            changes.push(FoldChange::Target { target, fact: Box::new(self.stop_ended(key)) });
        }
        if !changed_shards.is_empty() {
            self.operations.end_unused_stops_of_all();
        }
        for shard in changed_shards {
            self.renew_head(shard, changes);
        }
    }

    fn stop_ended(&self, by: KeyId) -> TargetUpdate {
        let name = self.operators.find_by_key(by).map_or("a former operator", |operator| &operator.name);
        TargetUpdate::StopEnded(name.to_owned()) // FOLD-O27
    }
}
