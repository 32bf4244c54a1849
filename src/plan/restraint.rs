//! Blocks plans because of halts, manual changes and unapplied plans (rules PLAN-30 to PLAN-35).

use crate::report::Hold;
use quorate_documents::{
    plan::{DesiredState, Reason},
    policy::{Action, Change, Policy, Target},
};
use quorate_knowledge::windows::{restraints::TargetRestraints, snapshot::Snapshot};

/// Returns the restraints on the action's target.
pub(crate) fn of(snapshot: &Snapshot<'_>, action: &Action) -> TargetRestraints {
    snapshot.restraints.targets.get(&action.target).copied().unwrap_or_default()
}

/// Checks that no restraint prevents the policy from moving its target to this state. Rollbacks are exempt.
pub(crate) fn allow(
    snapshot: &Snapshot<'_>,
    (policy, action): (&Policy, &Action),
    target: &Target,
    (desired, reason): (DesiredState, Reason),
) -> Result<(), Hold> {
    let (restraints, now) = (of(snapshot, action), snapshot.now);
    let halts = &snapshot.restraints.halts;
    let template = (!halts.is_empty()).then(|| snapshot.genesis.set_of(policy)).flatten();
    if let Some(halt) = template.and_then(|template| halts.get(&template.policy.name)) {
        return Err(Hold::Halted { since: halt.since, targets: halt.targets.clone() }); // PLAN-30
    }
    if restraints.is_contested() {
        return Err(Hold::Contested { times: restraints.resets }); // PLAN-31
    }
    let may_resume = action.change == Change::ResumeManualPause && reason != Reason::Fallback;
    if restraints.is_paused_by_hand && desired == (DesiredState::Running {}) && !may_resume {
        return Err(Hold::PausedByHand); // PLAN-32
    }
    let cooldown = restraints.changed_by_hand.map(|at| at.plus(target.cooldown));
    if let Some(until) = cooldown.filter(|until| now < *until) {
        return Err(Hold::ChangedByHand { until }); // PLAN-33
    }
    if let Some(until) = restraints.backoff_until.filter(|until| now < *until) {
        return Err(Hold::Unapplied { times: restraints.unapplied, until }); // PLAN-34
    }
    if reason != Reason::Fallback && snapshot.restraints.answered.contains(&policy.name) {
        return Err(Hold::Answered); // PLAN-35
    }
    Ok(())
}
