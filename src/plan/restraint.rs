//! Blocks new plans after a policy template was halted, a target was changed by hand, or an earlier plan was
//! not applied (rules PLAN-30 to PLAN-35).

use crate::report::HoldReason;
use quorate_documents::{
    plan::{DesiredState, PlanReason},
    policy::{ActionKind, Policy, PolicyAction, Target},
};
use quorate_knowledge::windows::{restraints::TargetBlockers, snapshot::Snapshot};

/// Returns the restraints (conditions that block planning) on the action's target.
pub(crate) fn restraints_for_action(snapshot: &Snapshot<'_>, action: &PolicyAction) -> TargetBlockers {
    snapshot.restraints.targets.get(&action.target).copied().unwrap_or_default()
}

/// Checks that the policy's plan is not blocked by a halted policy template, a manual change to the target,
/// plans that keep being undone, the backoff after unapplied plans, or events that an earlier plan already
/// responded to. Rollbacks are exempt, and do not pass through this function.
pub(crate) fn check_restraints(
    snapshot: &Snapshot<'_>,
    policy: &Policy,
    action: &PolicyAction,
    target: &Target,
    desired: DesiredState,
    reason: PlanReason,
) -> Result<(), HoldReason> {
    let restraints = restraints_for_action(snapshot, action);
    let now = snapshot.now;
    let halts = &snapshot.restraints.halts;
    // PLAN-30: a template halts when its plans fail on several targets. Looking it up is skipped if none has.
    if !halts.is_empty()
        && let Some(template) = snapshot.genesis.template_for_policy(policy)
        && let Some(halt) = halts.get(&target.halt_name(&template.policy.name))
    {
        return Err(HoldReason::Halted { since: halt.since, targets: halt.targets.clone() });
    }
    if restraints.has_too_many_undone_plans() {
        return Err(HoldReason::Contested { times: restraints.resets }); // PLAN-31: something keeps undoing plans.
    }
    // PLAN-32: only a policy that opts in may undo a person's pause, and never while it lacks data.
    let may_resume = action.change == ActionKind::ResumeManualPause && reason != PlanReason::Fallback;
    if restraints.is_paused_by_hand && desired == (DesiredState::Running {}) && !may_resume {
        return Err(HoldReason::PausedByHand);
    }
    // PLAN-33: a manual change starts the target's cooldown, as a plan does.
    let manual_cooldown_end = restraints.changed_by_hand.map(|at| at.plus(target.cooldown));
    if let Some(until) = manual_cooldown_end.filter(|until| now < *until) {
        return Err(HoldReason::ChangedByHand { until });
    }
    // PLAN-34: back off from a target whose plans were not applied.
    if let Some(until) = restraints.backoff_until.filter(|until| now < *until) {
        return Err(HoldReason::Unapplied { times: restraints.unapplied, until });
    }
    if reason != PlanReason::Fallback && snapshot.restraints.answered.contains(&policy.name) {
        // PLAN-35: too few of the counted events are new. A fallback is exempt, because it responds to none.
        return Err(HoldReason::Answered);
    }
    Ok(())
}
