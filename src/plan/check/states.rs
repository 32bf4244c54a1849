//! Checks a plan's own fields, and the change from its precondition to its desired state (I1, I5 to I8, I12,
//! I14, I19 to I21, I26, I27 and I38).

use quorate_documents::{
    genesis::MAX_PLAN_LIFETIME,
    plan::{DesiredState, Limits, Plan, PlanReason},
    policy::{
        ActionKind, DirectionState, IfWorse, Policy, PolicyControls, Target, TargetKind, notification_name,
    },
};
use quorate_knowledge::windows::snapshot::{Snapshot, TargetState};
use quorate_types::Millis;

pub(super) fn identity_matches_snapshot(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    plan.v == 1
        && plan.cluster == snapshot.cluster
        && plan.epoch == snapshot.epoch
        && plan.seq == snapshot.cycle
        && plan.issued_at == snapshot.now
}

pub(super) fn has_valid_expiry(plan: &Plan) -> bool {
    plan.not_before == plan.issued_at
        && plan.expires_at > plan.not_before
        && plan.expires_at.since(plan.issued_at) <= MAX_PLAN_LIFETIME
}

/// Returns whether the plan carries exactly its target's limits, which the agent enforces again (I14).
pub(super) fn limits_match_target(plan: &Plan, target: &Target) -> bool {
    match &target.kind {
        &TargetKind::Pool { min, max, max_step, initial: _ } => {
            plan.limits == Limits::Slots { min, max, max_step }
        }
        TargetKind::Switch { .. } => plan.limits == Limits::Switch {},
        &TargetKind::Tasks { most, within } => plan.limits == Limits::Tasks { most, within },
        TargetKind::Number { unit, initial: _, min, max, max_step } => {
            plan.limits == Limits::Number { unit: unit.clone(), min: *min, max: *max, max_step: *max_step }
        }
        TargetKind::Choice { initial: _, values } => {
            matches!(&plan.limits, Limits::Choice { values: carried } if carried == values)
        }
        TargetKind::Notice => plan.limits == Limits::Notice {},
        TargetKind::Removed => false,
    }
}

pub(super) fn all_states_match_kind(plan: &Plan, target: &Target) -> bool {
    let states = [plan.desired, plan.preconditions.state, plan.rollback];
    states.iter().all(|state| state_matches_kind(state, &target.kind))
}

const fn state_matches_kind(state: &DesiredState, kind: &TargetKind) -> bool {
    match state {
        DesiredState::Slots { .. } => matches!(kind, TargetKind::Pool { .. }),
        DesiredState::Paused {} | DesiredState::Running {} => matches!(kind, TargetKind::Switch { .. }),
        DesiredState::Retried { .. } => matches!(kind, TargetKind::Tasks { .. }),
        DesiredState::Number { .. } => matches!(kind, TargetKind::Number { .. }),
        DesiredState::Chosen { .. } => matches!(kind, TargetKind::Choice { .. }),
        DesiredState::Untold {} | DesiredState::Told { .. } => matches!(kind, TargetKind::Notice),
    }
}

pub(super) fn changes_current_state(plan: &Plan, state: &TargetState) -> bool {
    plan.preconditions.state == state.state && plan.desired != plan.preconditions.state
}

/// Returns whether the plan's states and retry period are within the target's bounds (I7).
pub(super) fn stays_within_bounds(plan: &Plan, target: &Target, snapshot: &Snapshot<'_>) -> bool {
    // From rules 4 on, a rollback may start outside the bounds. Its `rollback` field is that starting state
    // (I9).
    let may_start_outside = plan.reason == PlanReason::Rollback && snapshot.genesis.rules.derives_modes();
    is_within_bounds(plan.desired, &target.kind)
        && (is_within_bounds(plan.rollback, &target.kind) || may_start_outside)
        && retry_period_is_allowed(plan, target)
}

/// Returns whether a state is within the target's bounds. Also returns `true` for a state of the wrong kind,
/// which invariant I5 rejects instead.
fn is_within_bounds(state: DesiredState, kind: &TargetKind) -> bool {
    match (state, kind) {
        (DesiredState::Slots { slots: amount }, TargetKind::Pool { min, max, .. })
        | (DesiredState::Number { value: amount }, TargetKind::Number { min, max, .. }) => {
            *min <= amount && amount <= *max
        }
        (DesiredState::Chosen { choice }, TargetKind::Choice { values, .. }) => values.contains(&choice),
        (_, _) => true,
    }
}

/// Returns whether a retry period ends now and starts no earlier than the target allows. Other plans have no
/// period and always pass.
fn retry_period_is_allowed(plan: &Plan, target: &Target) -> bool {
    let (DesiredState::Retried { after, until }, TargetKind::Tasks { within, .. }) =
        (plan.desired, &target.kind)
    else {
        return true;
    };
    after < until && until == plan.issued_at && until.since(after) <= *within
}

/// Returns whether an amount changes by at most the target's `max_step`, and a retry does not overlap the
/// previous one (I8).
pub(super) fn step_is_allowed(plan: &Plan, target: &Target) -> bool {
    match (plan.preconditions.state, plan.desired, &target.kind) {
        (
            DesiredState::Slots { slots: before },
            DesiredState::Slots { slots: after },
            TargetKind::Pool { max_step, .. },
        )
        | (
            DesiredState::Number { value: before },
            DesiredState::Number { value: after },
            TargetKind::Number { max_step, .. },
        ) => before.abs_diff(after) <= *max_step,
        (
            DesiredState::Retried { until: previous_period_end, .. },
            DesiredState::Retried { after: period_start, .. },
            TargetKind::Tasks { .. },
        ) => previous_period_end <= period_start,
        // States of the wrong kind violate I5, and the remaining kinds have no step limit.
        (_, _, _) => true,
    }
}

pub(super) fn is_within_policy_step(plan: &Plan, controls: &PolicyControls) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    controls.max_step.is_none_or(|most| added.max(removed) <= u64::from(most))
}

pub(super) fn is_direction_allowed(plan: &Plan, controls: &PolicyControls) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    (added == 0 || controls.up.way == DirectionState::Open)
        && (removed == 0 || controls.down.way == DirectionState::Open)
}

/// Returns whether the plan removes none of the slots that the pool's load needs (I38). Rollbacks and
/// fallbacks are exempt, as are the policies that scale the pool or enforce a calendar's `min` or `max`.
pub(super) fn leaves_needed_slots(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let (_, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let scales_pool = policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Scale);
    let enforces_calendar_bound =
        snapshot.genesis.rules.calendars_set_bounds() && policy.calendar_bound().is_some();
    let is_exempt = matches!(plan.reason, PlanReason::Rollback | PlanReason::Fallback)
        || scales_pool
        || enforces_calendar_bound;
    if removed == 0 || is_exempt {
        return true;
    }
    let Some(floor) = snapshot.restraints.floors.get(&plan.target) else { return true };
    plan.desired.numeric_value().is_some_and(|slots| slots >= floor.slots)
}

/// Returns the amounts added and removed by going from one state to another, for pools and numbers.
pub(super) fn amounts_added_and_removed(from: DesiredState, to: DesiredState) -> (u64, u64) {
    match (from, to) {
        (DesiredState::Slots { slots: from }, DesiredState::Slots { slots: to })
        | (DesiredState::Number { value: from }, DesiredState::Number { value: to }) => {
            (u64::from(to.saturating_sub(from)), u64::from(from.saturating_sub(to)))
        }
        // Other kinds of state have no amount.
        (_, _) => (0, 0),
    }
}

/// Returns whether the plan undoes exactly the target's failed plan, and the policy allows that (I21). A
/// retry or a notification can never be undone.
pub(super) fn is_valid_rollback(
    plan: &Plan,
    state: &TargetState,
    controls: &PolicyControls,
    snapshot: &Snapshot<'_>,
) -> bool {
    let ends_pause = plan.desired == DesiredState::Running {} && snapshot.genesis.rules.protects_pauses();
    let Some(failed) = &state.failed else { return false };
    // `made` is the state that the failed plan set, and `back` is its rollback state.
    let undoes_failed_plan = failed.policy == plan.policy
        && failed.made == plan.preconditions.state
        && failed.back == plan.desired;
    let policy_allows_it = match controls.if_worse {
        IfWorse::Resume => true,
        // From rules 3 on, a pause is undone only if the policy explicitly asks for that.
        IfWorse::Rollback => !ends_pause,
        IfWorse::Keep => false,
    };
    let is_irreversible = matches!(
        plan.desired,
        DesiredState::Retried { .. } | DesiredState::Untold {} | DesiredState::Told { .. }
    );
    undoes_failed_plan && policy_allows_it && !is_irreversible
}

/// Returns whether a fallback (the change that a policy makes when it has no data) moves the target towards
/// the fallback state, and no fallback of the policy has reached that state in the last hour (I26). Other
/// plans always pass.
pub(super) fn may_fall_back(
    plan: &Plan,
    policy: &Policy,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    if plan.reason != PlanReason::Fallback {
        return true;
    }
    let Some(fallback) = policy.action.as_ref().and_then(|action| action.controls.fallback) else {
        return false;
    };
    let is_nearer = moves_towards_fallback(fallback.change, plan);
    // If the target has left the fallback state within an hour, someone moved it on purpose, so the policy
    // must not move it back.
    let fell_back_recently = state.recent_plans.iter().any(|logged| {
        logged.policy == policy.name
            && logged.reason == PlanReason::Fallback
            && logged.applied
            && is_fallback_state(fallback.change, logged.to)
            && snapshot.now.since(logged.at) < Millis::from_secs(3600)
    });
    is_nearer && !fell_back_recently
}

/// Returns whether `reached` is the state that a fallback with this change aims for.
fn is_fallback_state(change: ActionKind, reached: DesiredState) -> bool {
    match (change, reached) {
        (
            ActionKind::SetSlots(goal),
            DesiredState::Slots { slots: amount } | DesiredState::Number { value: amount },
        ) => amount == goal,
        (ActionKind::Choose(wanted), DesiredState::Chosen { choice }) => choice == wanted,
        (ActionKind::Pause, DesiredState::Paused {}) | (ActionKind::Resume, DesiredState::Running {}) => true,
        (_, _) => false,
    }
}

/// Returns whether the plan moves its target towards the state that a fallback with this change aims for, and not
/// beyond it. A step limit may stop an amount short of that state. Other states must be reached at once.
fn moves_towards_fallback(change: ActionKind, plan: &Plan) -> bool {
    match (change, plan.preconditions.state, plan.desired) {
        (
            ActionKind::SetSlots(goal),
            DesiredState::Slots { slots: from },
            DesiredState::Slots { slots: to },
        )
        | (
            ActionKind::SetSlots(goal),
            DesiredState::Number { value: from },
            DesiredState::Number { value: to },
        ) => (from < to && to <= goal) || (goal <= to && to < from),
        (_, _, _) => is_fallback_state(change, plan.desired),
    }
}

/// Returns whether a notification plan is for the policy `named`, and for a symptom that has already started
/// and has not been notified yet. Returns true for other kinds of plan.
pub(super) fn is_new_notification(plan: &Plan, named: &Policy, state: &TargetState) -> bool {
    let DesiredState::Told { policy, since } = plan.desired else { return true };
    let last_notified = state.records.get(&named.name).and_then(|record| record.told);
    Some(policy) == notification_name(&named.name) && since <= plan.issued_at && last_notified != Some(since)
}
