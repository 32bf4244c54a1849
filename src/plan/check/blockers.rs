//! Checks what a plan must wait for: approvals, manual changes, backoff and halted templates (I30 and I32).

use std::collections::BTreeMap;

use super::calendars::is_cut_short_by_calendar;
use quorate_documents::{
    plan::{Plan, PlanReason},
    policy::{ActionKind, Policy, Risk, Target},
};
use quorate_knowledge::windows::{
    restraints::{PlanningBlockers, TargetBlockers, TemplateHalt},
    snapshot::{Snapshot, TargetState},
};
use quorate_types::UnixMillis;

/// Returns whether the policy requires enough approvals for its risk (I30). A plan that must wait for
/// approvals must also leave time for them, and must not interrupt a pending plan or an evaluation.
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
    let is_halted = policy.is_some_and(|policy| is_template_halted(policy, target, halts));
    // A policy does not respond to the same events twice. A fallback responds to missing data instead.
    let is_fallback = plan.reason == PlanReason::Fallback;
    let is_answered = !is_fallback && policy.is_some_and(|policy| answered.contains(&policy.name));
    if is_halted || is_answered {
        return false;
    }
    let Some(blockers) = targets.get(&plan.target) else { return true };
    let may_undo_manual_pause = match policy {
        // Only a policy that opts in may undo a person's pause, and never while it lacks data.
        Some(policy) => {
            !is_fallback
                && policy.action.as_ref().is_some_and(|action| action.change == ActionKind::ResumeManualPause)
        }
        // An operator's proposal may undo it, but a proposer's may not.
        None => !is_from_proposer,
    };
    let must_stay_paused = blockers.is_paused_by_hand && !may_undo_manual_pause;
    !must_stay_paused && !blocks_every_plan(blockers, target, snapshot.now)
}

/// Returns whether the policy is an instance of a template that is halted, because its plans failed on several
/// targets. The members of each pattern are halted separately.
fn is_template_halted(policy: &Policy, target: &Target, halts: &BTreeMap<String, TemplateHalt>) -> bool {
    // An instance is named `template@target`.
    let Some((template, _)) = policy.name.split_once('@') else { return false };
    match target.pattern() {
        Some(pattern) => halts.contains_key(&format!("{template}@{pattern}")),
        None => halts.contains_key(template),
    }
}

/// Returns whether the target is contested, in backoff, or in the cooldown after a manual change.
fn blocks_every_plan(blockers: &TargetBlockers, target: &Target, now: UnixMillis) -> bool {
    // A target is contested once something outside quorate has undone three plans.
    let is_contested = blockers.resets >= 3;
    let is_in_backoff = blockers.backoff_until.is_some_and(|until| now < until);
    let is_in_manual_cooldown =
        blockers.changed_by_hand.is_some_and(|at| now < at || now.since(at) < target.cooldown);
    is_contested || is_in_backoff || is_in_manual_cooldown
}
