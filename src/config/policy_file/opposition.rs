//! Finds pairs of policies that would undo each other on one target, because their conditions can hold together.
//!
//! Two conditions count as exclusive only if the file shows it. Invariant: this module never rejects a policy.

use super::advice::may_share_a_target;
use quorate_documents::{
    genesis::Genesis,
    governance::{Calendar, CalendarBound, Schedule},
    policy::{
        ActionKind, Condition, DirectionState, Policy, PolicyAction, PolicyMode, TargetKind, ThresholdSide,
        expression::{StepValue, Truth},
    },
};
use quorate_types::{Millis, UnixMillis};

/// The time from which calendars in UTC are compared. Their weeks are all alike.
const ANY_DATE: UnixMillis = UnixMillis::new(1_800_000_000_000);
/// The period over which calendars are compared. It includes both changes of the clocks.
const YEAR: Millis = Millis::from_secs(366 * 86_400);
const DAY: Millis = Millis::from_secs(86_400);
const MILLIS_PER_MINUTE: u64 = 60_000;

/// Returns a warning for each pair of enabled policies that can move one target in opposite directions at
/// once.
pub(super) fn opposition_warnings(genesis: &Genesis) -> Vec<String> {
    let declared = genesis.declarations().map(|(policy, _)| policy);
    let acting = Vec::from_iter(declared.filter(|policy| {
        // A goal engages and releases its brake in turn, so its two brake policies never conflict.
        let is_brake = matches!(policy.condition, Condition::Brake { .. });
        !is_brake && policy.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act)
    }));
    let mut warnings = Vec::new();
    for (index, one) in acting.iter().enumerate() {
        for other in &acting[index + 1..] {
            if oppose(one, other, genesis)
                && may_share_a_target(one, other)
                && can_hold_together(one, other, genesis)
            {
                warnings.push(describe(one, other));
            }
        }
    }
    warnings
}

/// Returns whether two policies would move a target in opposite directions, if they shared it.
fn oppose(one: &Policy, other: &Policy, genesis: &Genesis) -> bool {
    let (Some(one_action), Some(other_action)) = (&one.action, &other.action) else { return false };
    // A template names no real target, so take the kind from whichever policy does.
    let kind = genesis
        .target(&one_action.target)
        .or(genesis.target(&other_action.target))
        .map(|target| &target.kind);
    match (one.calendar_bound(), other.calendar_bound()) {
        // Two bounds conflict only if no size satisfies both.
        (Some(CalendarBound::Min(min)), Some(CalendarBound::Max(max)))
        | (Some(CalendarBound::Max(max)), Some(CalendarBound::Min(min))) => min > max,
        // Under these rules, other policies stay within a calendar's bound, so they cannot undo it.
        (Some(_), _) | (_, Some(_)) if genesis.rules.calendars_set_bounds() => false,
        (_, _) => undoes(one_action, other_action, kind) || undoes(other_action, one_action, kind),
    }
}

/// Formats the warning about two opposing policies, with the advice that suits their conditions.
fn describe(one: &Policy, other: &Policy) -> String {
    let has_calendar = one.calendar_condition().is_some() || other.calendar_condition().is_some();
    let sets_size = one
        .action
        .as_ref()
        .is_some_and(|action| matches!(action.change, ActionKind::AddSlots(_) | ActionKind::SetSlots(_)));
    let advice = if one.calendar_bound().is_some() && other.calendar_bound().is_some() {
        "give them calendars that do not overlap"
    } else if one.calendar_bound().or(other.calendar_bound()).is_some() {
        "a bound holds for other policies only under rules 4"
    } else if has_calendar && sets_size {
        "let the calendar set `min` or `max` instead of a size"
    } else if has_calendar {
        "limit the other one with `during` or `outside`"
    } else {
        "use one series with thresholds that do not overlap, or add `!found('NAME')` to one expression"
    };
    format!(
        "policies {} and {} change the same target in opposite directions, and their conditions can hold together; {advice}",
        one.name, other.name
    )
}

/// Returns whether `down` would undo what `up` does. Changes of size do not count if either direction is
/// disabled or has a delay before reversals. `kind` is the kind of their target, if it is known.
fn undoes(up: &PolicyAction, down: &PolicyAction, kind: Option<&TargetKind>) -> bool {
    let (min, max) = match kind {
        Some(TargetKind::Pool { min, max, .. } | TargetKind::Number { min, max, .. }) => (*min, *max),
        Some(_) | None => (0, u32::MAX),
    };
    // Find how high `up` and how low `down` can drive the target. Repeated steps end at the target's limits.
    let (highest, lowest) = match (up.change, down.change) {
        // Switches and choices have no size, so their actions alone decide.
        (ActionKind::Resume | ActionKind::ResumeManualPause, ActionKind::Pause) => return true,
        (ActionKind::Choose(one), ActionKind::Choose(other)) => return one != other,
        (ActionKind::AddSlots(1..), ActionKind::AddSlots(..0)) => (max, min),
        (ActionKind::AddSlots(1..), ActionKind::SetSlots(lowest)) => (max, lowest),
        (ActionKind::SetSlots(highest), ActionKind::AddSlots(..0)) => (highest, min),
        (ActionKind::SetSlots(highest), ActionKind::SetSlots(lowest)) => (highest, lowest),
        (_, _) => return false,
    };
    // A delay before reversals shows that the author expects the two to take turns.
    let take_turns = up.controls.up.after_reversal.max(down.controls.down.after_reversal) > Millis::ZERO;
    let are_both_enabled =
        up.controls.up.way == DirectionState::Open && down.controls.down.way == DirectionState::Open;
    highest > lowest && !take_turns && are_both_enabled
}

fn can_hold_together(one: &Policy, other: &Policy, genesis: &Genesis) -> bool {
    let times = |policy: &Policy| {
        policy.calendar_condition().into_iter().chain(genesis.governance.schedule_for(&policy.name).cloned())
    };
    !excludes(one, other)
        && !excludes(other, one)
        && overlap(&Vec::from_iter(times(one).chain(times(other))), genesis)
}

/// Returns whether the condition of `one` is certainly false while `other` has its symptom. Only one order of
/// each pair of conditions is recognized, so callers try both.
fn excludes(one: &Policy, other: &Policy) -> bool {
    let is_same_series = one.indicator == other.indicator && one.over == other.over;
    match (&one.condition, &other.condition) {
        (
            Condition::Threshold { side: ThresholdSide::Below, enter: low_start, leave: low_end, .. },
            Condition::Threshold { side: ThresholdSide::Above, enter: high_start, leave: high_end, .. },
        ) => {
            // Each symptom starts at `enter` and lasts until `leave`. The two exclude each other if a value
            // that starts one always ends the other.
            let low_start_ends_high = low_start <= high_end;
            let high_start_ends_low = high_start >= low_end;
            is_same_series && low_start_ends_high && high_start_ends_low
        }
        // A threshold needs samples, unless it looks back over a period.
        (Condition::Absence { .. }, Condition::Threshold { .. }) => {
            one.indicator.selector == other.indicator.selector && other.over.is_none()
        }
        (Condition::Expression { expression, .. }, _) => {
            // Evaluate the expression knowing only that `other` has a finding. `Truth::Every` means true,
            // `Truth::Some` unknown, and `Truth::None` false.
            let inputs = vec![None; expression.names().len()];
            let found = |name: &str| Some(if name == other.name { Truth::Every } else { Truth::Some });
            expression.evaluate_final_value(&inputs, found) == StepValue::Condition(Truth::None)
        }
        (_, _) => false,
    }
}

/// Returns whether there is a time that meets all of these schedules, each of which means during or outside a
/// calendar. It searches one year, and the days around the start of each one-off period.
fn overlap(schedules: &[Schedule], genesis: &Genesis) -> bool {
    let calendars = schedules.iter().filter_map(|schedule| {
        Some((genesis.governance.calendars.get(&schedule.calendar)?, schedule.is_during))
    });
    let calendars = Vec::from_iter(calendars);
    // Start at the first time for which the offsets of all time zones are known. Those of UTC are known from
    // time zero, so if there is no other zone, any date will do.
    let first_offsets = calendars.iter().filter_map(|(calendar, _)| calendar.zone.offsets.first());
    let known_from = first_offsets.map(|(from, _)| *from).max();
    let start = known_from.filter(|from| *from > UnixMillis::ZERO).unwrap_or(ANY_DATE);
    if overlap_between(&calendars, start, start.plus(YEAR)) {
        return true;
    }
    // A one-off period may lie outside that year.
    let mut one_off_periods = calendars.iter().flat_map(|(calendar, _)| &calendar.once);
    one_off_periods.any(|(first_minute, _)| {
        let from = UnixMillis::new(first_minute * MILLIS_PER_MINUTE);
        // `from` is a local time, so allow a day for its offset. A further week covers every weekly period.
        overlap_between(&calendars, from.minus(DAY), from.plus(DAY.times(8)))
    })
}

/// Returns whether there is a time between `from` and `until` that meets all the schedules. Each is a calendar,
/// and whether the time must lie during it or outside it.
fn overlap_between(calendars: &[(&Calendar, bool)], from: UnixMillis, until: UnixMillis) -> bool {
    let meets_all =
        |time| calendars.iter().all(|(calendar, is_during)| calendar.contains(time) == Some(*is_during));
    let mut time = from;
    while !meets_all(time) {
        // The answer can change only when a calendar does, so only those times are tested.
        let changes =
            calendars.iter().filter_map(|(calendar, _)| calendar.next_change(time, until.since(time)));
        let Some(next_change) = changes.min() else { return false };
        time = next_change;
    }
    true
}
