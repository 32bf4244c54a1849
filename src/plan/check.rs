//! The checker, which enforces the invariants that every plan must satisfy, regardless of what policies
//! request.
//!
//! It shares no code with the planner, and reads only the plan, the snapshot with its genesis, and the
//! findings. A plan that results from a planner bug is therefore rejected here instead of being signed. The
//! checker never modifies a plan.
//!
//! # The invariants
//!
//! - **I1** The plan has version 1, and its cluster, epoch, cycle and agreed time match the snapshot.
//! - **I2** The plan's target exists in both the genesis and the snapshot.
//! - **I3** The plan follows the target's newest logged plan and has a higher sequence number. Under rules 4, a
//!   policy's plan does not repeat that plan while it is valid, unless that one needs approval, and does not
//!   replace a valid rollback.
//! - **I4** The snapshot's window is confirmed.
//! - **I5** The desired state, the precondition and the rollback state all match the target's kind.
//! - **I6** The precondition is the target's current state, and the plan changes that state.
//! - **I7** The desired and rollback states are within the target's bounds: its range of slots or numbers, or
//!   its list of choices. A retry period ends now, and starts no earlier than the target allows. Under rules 4, a
//!   rollback may start outside the bounds.
//! - **I8** Slots and numbers change by at most the target's maximum step. A retry does not overlap the
//!   previous retry. From I19 on, every invariant about slots also applies to numbers.
//! - **I9** The rollback state equals the precondition, so a rollback undoes exactly what the plan changes.
//! - **I10** The target's cooldown has passed since its last logged plan, unless this plan rolls that one
//!   back. This cooldown and the one in I15 are extended by `cooldown * b / 1024`, rounded down to whole
//!   windows, and capped at one hour. `b` is the first byte of the SHA-256 of the target's name and the
//!   sequence number and digest of its newest plan.
//!   Under rules 4, a calendar's policy is exempt after the rollback of a proposal.
//! - **I11** Including this plan, the target gets at most its configured number of plans per 60 minutes of
//!   agreed time, unless this plan rolls back the last one. Under rules 4, this and every other budget leaves out
//!   the plans that changed nothing.
//! - **I12** The plan is valid from now, and expires after now but within one day.
//! - **I13** The plan's evaluation time is after now.
//! - **I14** The plan carries the same limits as its target.
//! - **I15** The plan's policy is in the genesis, acts on this target and has the plan's risk class. Unless
//!   the plan is a rollback, the policy's cooldown has passed since its last plan for the target. That
//!   cooldown doubles, up to one hour, for each consecutive plan of the policy that made things worse.
//! - **I16** The plan does not exceed the maximum document size.
//! - **I17** No operator has stopped the plan's target.
//! - **I18** The plan's policy is not in shadow mode. Above low risk, at least one of its witnesses reads
//!   only sources whose owners own none of the policy's sources.
//! - **I19** Slots change by at most the policy's own maximum step.
//! - **I20** The policy is not paused in the direction in which the slots change, unless the plan is a
//!   rollback.
//! - **I21** A plan that is marked as a rollback goes from the state that the target's failed plan set to
//!   that plan's rollback state. It names the same policy as the failed plan, and that policy allows
//!   rollbacks.
//! - **I22** Except for a rollback, the policy has fewer than four consecutive plans that made things worse,
//!   has no plan that awaits evaluation, and has not reached its plan limit for the last 60 minutes.
//! - **I23** Except for a rollback, the plan changes slots by at least the policy's dead band, and by at most
//!   what remains of the policy's 60-minute budget in that direction.
//! - **I24** Except for a rollback, the plan reverses the direction of an earlier plan only after the
//!   policy's reversal delay.
//! - **I25** Except for a rollback, the fraction of targets that are changing, including the plan's own,
//!   stays within both the policy's and the cluster's limit. A plan whose target is the only one changing is
//!   always allowed. Under rules 4, the limits of the target's other acting policies apply too, and for a proposal
//!   also those in shadow mode. The members of each pattern are counted separately, and stay within its
//!   `max_changing`. A template's pause also stays within its cap on paused targets, unless it is a fallback.
//!   A template's plans that wait for approvals count towards its own limit.
//! - **I26** A plan that is marked as a fallback comes from a policy with a fallback, and moves the target to
//!   or towards the fallback state. No fallback plan of that policy has reached that state in the last 60
//!   minutes.
//! - **I27** A notice names the plan's own policy, and a symptom that has already started and was not the
//!   subject of the last notification.
//! - **I28** The metrics do not contradict the target's current state.
//! - **I29** Except for a rollback, each of the policy's witnesses has a proven finding in the snapshot's
//!   window.
//! - **I30** The policy requires at least one approval at medium risk and two at high risk. Except for a
//!   rollback, a plan that requires approval neither expires nor is evaluated before its approval period
//!   ends. It is also not made while another plan awaits approval, or while the target's newest plan awaits
//!   evaluation.
//! - **I31** The policy has a finding that justifies the plan. A fallback needs a finding that the policy is
//!   blind in the snapshot's window. Any other plan except a rollback needs a proven symptom in that window,
//!   or in an earlier window if the plan retries tasks.
//! - **I32** Except for a rollback, the plan does not come from an instance of a halted template, and is not
//!   for events that were already answered. Its target is not contested, in backoff, or in cooldown after a
//!   manual change. It resumes a manually paused target only if its policy allows that, or if an operator
//!   proposed it.
//! - **I33** A plan that names a proposal instead of a policy makes exactly the proposed change, while the proposal
//!   is approved, within its deadline, and has the finding that it names. Or it is a rollback that undoes exactly
//!   that change when it is due. The invariants about policies do not apply to it, but all others do.
//! - **I34** Except for a rollback, the proposal has the configured number of approvals from operators other than
//!   its author, and the consent of the target's owner.
//! - **I35** Except for a rollback, a proposer's plan is within its grant, and the proposer is not in shadow mode.
//! - **I36** No other proposal holds the target.
//! - **I37** Except for a rollback, the plan's policy is within its schedule until the plan expires. Except for a
//!   rollback or a notification, the target is not frozen before then. Such an expiry may cut the approval period
//!   of I30 short. Under rules 4, such a plan also moves no amount past the `min` or `max` of a calendar.
//! - **I38** A policy that does not scale the pool removes no slots that the pool's capacity model or goal
//!   recommends, except with a rollback, a fallback or a calendar's `max`.

mod blast_radius;
mod blockers;
mod budgets;
mod calendars;
mod context;
mod findings;
mod proposals;
mod states;
mod violation;

use self::{
    blast_radius::is_within_blast_radius,
    blockers::{has_no_planning_blockers, meets_approval_requirements},
    budgets::{
        count_plans_in_last_hour, displaces_valid_plan, is_within_policy_plan_limits, is_within_slot_limits,
        may_reverse_direction, policy_permits_plan, target_cooldown_has_passed,
    },
    calendars::obeys_calendars,
    findings::{all_witnesses_have_findings, has_supporting_finding, may_leave_shadow_mode},
    states::{
        all_states_match_kind, changes_current_state, has_valid_expiry, identity_matches_snapshot,
        is_direction_allowed, is_new_notification, is_valid_rollback, is_within_policy_step,
        leaves_needed_slots, limits_match_target, may_fall_back, stays_within_bounds, step_is_allowed,
    },
};
use quorate_documents::{
    finding::Finding,
    plan::{Plan, PlanReason},
    policy::PolicyMode,
};
use quorate_knowledge::windows::snapshot::{Finality, Snapshot};
use quorate_types::MAX_DOCUMENT_BYTES;

pub use self::{context::CheckContext, violation::PlanViolation};

/// Checks a plan against every invariant.
///
/// # Errors
/// Returns all invariants that the plan violates, in order.
pub fn check(plan: &Plan, snapshot: &Snapshot<'_>, findings: &[Finding]) -> Result<(), Vec<PlanViolation>> {
    check_with_context(plan, &CheckContext::from_snapshot(snapshot, findings))
}

/// Checks a plan against every safety invariant (I1 and so on, listed in this module's documentation). The
/// indexes in `context` make the cost independent of the number of targets, policies and findings. An unknown
/// target ends the check at once, because the other invariants need it.
///
/// # Errors
/// Returns all invariants that the plan violates, in order.
#[expect(clippy::too_many_lines, reason = "one statement for each invariant")]
pub fn check_with_context(plan: &Plan, context: &CheckContext<'_>) -> Result<(), Vec<PlanViolation>> {
    let snapshot = context.snapshot;
    let target = snapshot.genesis.target(&plan.target);
    let state = snapshot.targets.get(&plan.target);
    let (Some(target), Some(state)) = (target, state) else {
        return Err(vec![PlanViolation::UnknownTarget]);
    };
    let policy = context.policy_with_digest(plan.policy);
    // An unknown policy violates I15, and the other checks that depend on the policy are skipped.
    let controls = policy.and_then(|policy| policy.action.as_ref()).map(|action| &action.controls);
    let is_rollback = plan.reason == PlanReason::Rollback;
    let proposal = snapshot.restraints.proposals.due.iter().find(|proposal| proposal.id == plan.policy);
    // A plan's author is a policy or a proposal. A plan with neither violates I15.
    let has_unknown_author = policy.is_none() && proposal.is_none();
    let from_proposer = proposal.filter(|proposal| proposal.is_from_proposer);

    // The checks follow the order of the invariants in this module's documentation. A rollback is exempt from
    // most limits, because it undoes harm and must not wait.
    let mut violations = Vec::new();
    let mut require = |holds: bool, violation: PlanViolation| {
        if !holds {
            violations.push(violation);
        }
    };
    require(identity_matches_snapshot(plan, snapshot), PlanViolation::Identity);
    let follows_newest_plan = plan.prev == state.newest_plan && plan.seq > state.newest_seq;
    // I3: only a policy's ordinary plan must leave a valid earlier plan in place.
    let may_displace = is_rollback || proposal.is_some();
    require(
        follows_newest_plan && (may_displace || !displaces_valid_plan(plan, state, context)),
        PlanViolation::Order,
    );
    require(snapshot.finality == Finality::Confirmed, PlanViolation::Unconfirmed);
    require(all_states_match_kind(plan, target), PlanViolation::Kind);
    require(changes_current_state(plan, state), PlanViolation::Precondition);
    require(stays_within_bounds(plan, target, snapshot), PlanViolation::Bounds);
    require(step_is_allowed(plan, target), PlanViolation::Step);
    require(plan.rollback == plan.preconditions.state, PlanViolation::Rollback);
    require(
        is_rollback || target_cooldown_has_passed(target, state, policy, snapshot),
        PlanViolation::Cooldown,
    );
    require(
        is_rollback || count_plans_in_last_hour(state, None, snapshot) < u64::from(target.plans_per_hour),
        PlanViolation::PlansPerHour,
    );
    require(has_valid_expiry(plan), PlanViolation::Expiry);
    require(plan.verify.by > plan.issued_at, PlanViolation::Verification);
    require(limits_match_target(plan, target), PlanViolation::Limits);
    require(
        proposal.is_some() || policy.is_some_and(|policy| policy_permits_plan(plan, policy, state, snapshot)),
        PlanViolation::Policy,
    );
    require(plan.to_bytes().len() <= MAX_DOCUMENT_BYTES, PlanViolation::Size);
    require(!snapshot.stopped.contains_key(&plan.target), PlanViolation::Stopped);
    require(
        target.mode == PolicyMode::Act && policy.is_none_or(|policy| may_leave_shadow_mode(policy, context)),
        PlanViolation::Shadow,
    );
    require(controls.is_none_or(|controls| is_within_policy_step(plan, controls)), PlanViolation::PolicyStep);
    require(
        is_rollback || controls.is_none_or(|controls| is_direction_allowed(plan, controls)),
        PlanViolation::Direction,
    );
    require(
        !is_rollback || controls.is_none_or(|controls| is_valid_rollback(plan, state, controls, snapshot)),
        PlanViolation::TakesBack,
    );
    require(
        is_rollback || policy.is_none_or(|policy| is_within_policy_plan_limits(policy, state, snapshot)),
        PlanViolation::PolicyBudget,
    );
    require(
        is_rollback || policy.is_none_or(|policy| is_within_slot_limits(plan, policy, state, snapshot)),
        PlanViolation::PolicySlots,
    );
    require(
        is_rollback || controls.is_none_or(|controls| may_reverse_direction(plan, controls, state, snapshot)),
        PlanViolation::Reversal,
    );
    require(
        is_rollback || has_unknown_author || is_within_blast_radius(plan, policy, state, context),
        PlanViolation::BlastRadius,
    );
    require(
        policy.is_none_or(|policy| may_fall_back(plan, policy, state, snapshot)),
        PlanViolation::FallsBack,
    );
    require(policy.is_none_or(|policy| is_new_notification(plan, policy, state)), PlanViolation::Notice);
    require(state.contradiction.is_none(), PlanViolation::Contradicted);
    require(
        is_rollback || policy.is_none_or(|policy| all_witnesses_have_findings(policy, context)),
        PlanViolation::Witness,
    );
    require(
        policy.is_none_or(|policy| meets_approval_requirements(plan, policy, state, snapshot)),
        PlanViolation::Approvals,
    );
    require(
        is_rollback || policy.is_none_or(|policy| has_supporting_finding(plan, policy, context)),
        PlanViolation::Unfounded,
    );
    require(
        is_rollback
            || has_unknown_author
            || has_no_planning_blockers(plan, policy, from_proposer.is_some(), target, snapshot),
        PlanViolation::Restrained,
    );
    let matches_proposal = match proposal {
        Some(proposal) => proposals::follows_proposal(plan, proposal, context),
        // A plan must not claim to come from a proposal that does not exist.
        None => plan.reason != PlanReason::Proposal,
    };
    require(matches_proposal, PlanViolation::Proposal);
    require(
        is_rollback || proposal.is_none_or(|proposal| proposals::is_approved(proposal, target, snapshot)),
        PlanViolation::ProposalApprovals,
    );
    require(
        is_rollback
            || from_proposer.is_none_or(|proposal| proposals::is_within_grant(plan, proposal, snapshot)),
        PlanViolation::Grant,
    );
    require(proposals::is_not_held(plan, snapshot), PlanViolation::Held);
    require(is_rollback || obeys_calendars(plan, policy, snapshot), PlanViolation::Calendar);
    require(
        policy.is_none_or(|policy| leaves_needed_slots(plan, policy, snapshot)),
        PlanViolation::NeededByLoad,
    );
    if violations.is_empty() { Ok(()) } else { Err(violations) }
}

#[cfg(test)]
mod tests;
