//! Checks what a plan must wait for: approvals, manual changes, backoff and halted templates (I30 and I32).

use super::calendars::is_cut_short_by_calendar;
use quorate_documents::{
    plan::{Plan, PlanReason},
    policy::{ActionKind, Policy, Risk, Target},
};
use quorate_knowledge::windows::{
    restraints::PlanningBlockers,
    snapshot::{Snapshot, TargetState},
};

/// Returns whether the policy requires enough approvals for its risk, and the plan leaves time for them (I30).
pub(super) fn meets_approval_requirements(
    plan: &Plan,
    policy: &Policy,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let Some(action) = &policy.action else { return true };
    let min_approvals = match action.risk {
        Risk::Low => 0,
        Risk::Medium => 1,
        Risk::High => 2,
    };
    let approvals = action.controls.approvals;
    if approvals.needed < min_approvals {
        return false;
    }
    // These plans do not wait for approvals, so they need no time for them.
    if plan.reason == PlanReason::Rollback || approvals.needed == 0 {
        return true;
    }
    // A plan that may wait a long time for approval must neither replace a plan that is still waiting, nor
    // cancel the evaluation of the applied plan's effect.
    let has_pending_plan = snapshot.awaiting.contains_key(&plan.target) || state.judging.is_some();
    // The plan must not expire or be evaluated within the period that operators have to approve it.
    let expires_late_enough = plan.expires_at.since(plan.issued_at) > approvals.within
        || is_cut_short_by_calendar(plan, policy, snapshot);
    let is_evaluated_late_enough = plan.verify.by.since(plan.issued_at) > approvals.within;
    expires_late_enough && is_evaluated_late_enough && !has_pending_plan
}

/// Returns whether the plan is free of these blockers (I32): a halted template, events that an earlier plan
/// already responded to (answered), a manual change, plans that keep being undone, and a backoff. `policy` is
/// `None` for a proposal's plan.
pub(super) fn has_no_planning_blockers(
    plan: &Plan,
    policy: Option<&Policy>,
    is_from_proposer: bool,
    target: &Target,
    snapshot: &Snapshot<'_>,
) -> bool {
    let PlanningBlockers { targets, halts, answered, proposals: _, floors: _, pauses: _, minimums: _ } =
        &snapshot.restraints;
    // An instance is named `template@target`. A template whose plans failed on several targets is halted,
    // separately for the members of each pattern.
    let template = policy.and_then(|policy| policy.name.split_once('@')).map(|(template, _)| template);
    let is_halted = template.is_some_and(|template| match target.pattern() {
        Some(pattern) => halts.contains_key(&format!("{template}@{pattern}")),
        None => halts.contains_key(template),
    });
    // A policy does not respond to the same events twice. A fallback responds to missing data instead.
    let is_fallback = plan.reason == PlanReason::Fallback;
    let is_answered = !is_fallback && policy.is_some_and(|policy| answered.contains(&policy.name));
    if is_halted || is_answered {
        return false;
    }
    let Some(blockers) = targets.get(&plan.target) else { return true };
    // Only a policy that opts in may undo a person's pause, and never while it lacks data.
    let may_undo_manual_pause = match policy {
        Some(policy) => {
            !is_fallback
                && policy.action.as_ref().is_some_and(|action| action.change == ActionKind::ResumeManualPause)
        }
        // An operator's proposal may undo it, but a proposer's may not.
        None => !is_from_proposer,
    };
    // A target is contested once something outside quorate has undone three plans.
    let is_contested = blockers.resets >= 3;
    let is_in_backoff = blockers.backoff_until.is_some_and(|until| snapshot.now < until);
    let is_in_manual_cooldown = blockers
        .changed_by_hand
        .is_some_and(|at| snapshot.now < at || snapshot.now.since(at) < target.cooldown);
    let must_stay_paused = blockers.is_paused_by_hand && !may_undo_manual_pause;
    !is_contested && !is_in_backoff && !is_in_manual_cooldown && !must_stay_paused
}
