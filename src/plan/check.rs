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

mod proposals;

use proposals::calendars_allow;

use serde::Serialize;
use std::{collections::BTreeMap, sync::OnceLock};

use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::MAX_PLAN_LIFETIME,
    plan::{DesiredState, Limits, Plan, PlanReason},
    policy::{
        ActionKind, Condition, DirectionLimits, DirectionState, IfWorse, Policy, PolicyAction,
        PolicyControls, PolicyMode, Risk, Target, TargetKind, notification_name,
    },
};
use quorate_knowledge::{
    proposal::Proposal,
    windows::{
        restraints::PlanningBlockers,
        snapshot::{Finality, RecentPlan, Snapshot, TargetState},
    },
};
use quorate_types::{Digest, MAX_DOCUMENT_BYTES, Millis, TargetId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum PlanViolation {
    #[error(
        "I1: the plan's version, cluster, epoch, cycle or time does not match the state snapshot that it \
         was derived from"
    )]
    Identity,
    /// I2: the target is missing from the genesis or the snapshot.
    #[error("I2: the plan's target is unknown")]
    UnknownTarget,
    #[error("I3: the plan is not the successor of the target's newest plan")]
    Order,
    #[error("I4: too few replica reports confirm the window that the plan is based on")]
    Unconfirmed,
    #[error("I5: a state in the plan does not match the target's kind")]
    Kind,
    #[error("I6: the precondition is not the target's current state, or the plan changes nothing")]
    Precondition,
    #[error("I7: a state or retry period in the plan is outside the target's bounds")]
    Bounds,
    /// I8: the change exceeds the target's maximum step, or the retry overlaps the previous one.
    #[error(
        "I8: the change exceeds the target's maximum step, or the plan would retry failed tasks that an \
         earlier plan already retried"
    )]
    Step,
    #[error("I9: the rollback state differs from the precondition (the target's state before the plan)")]
    Rollback,
    #[error("I10: the target's cooldown has not passed")]
    Cooldown,
    #[error("I11: the target has reached its hourly plan limit")]
    PlansPerHour,
    #[error("I12: the plan must be valid from its issue time and expire within a day")]
    Expiry,
    /// I13: the plan's evaluation time is not after its issue time.
    #[error("I13: the plan's effect would be evaluated before the plan can be applied")]
    Verification,
    #[error("I14: the plan's limits differ from the target's")]
    Limits,
    #[error(
        "I15: the plan's policy is unknown, has a different target or risk level than the plan, or is in \
         cooldown"
    )]
    Policy,
    #[error("I16: the plan exceeds the maximum document size")]
    Size,
    #[error("I17: an operator has stopped the target")]
    Stopped,
    /// I18: the policy or its target is in shadow mode, or the policy lacks an independent witness (a second
    /// policy that confirms the symptom from another owner's data).
    #[error(
        "I18: the policy is in shadow mode, or has no `witness` policy that confirms the symptom from \
         another owner's sources"
    )]
    Shadow,
    #[error("I19: the change exceeds the policy's maximum step")]
    PolicyStep,
    /// I20: operators have paused the policy's changes in this direction (up or down).
    #[error("I20: the policy is paused in the direction of this change")]
    Direction,
    #[error(
        "I21: the plan is marked as a rollback, but it does not undo the plan that made things worse, or \
         no rollback is allowed"
    )]
    TakesBack,
    /// I22: the policy keeps failing, has a plan that awaits evaluation, or has reached its hourly plan
    /// limit.
    #[error(
        "I22: the policy's plans keep making things worse, the effect of its last plan is not \
             evaluated yet, or it has reached its hourly plan limit"
    )]
    PolicyBudget,
    #[error(
        "I23: the change is smaller than the policy's `dead_band`, or exceeds the number of slots that the \
         policy may add or remove per hour"
    )]
    PolicySlots,
    /// I24: the plan moves the target in the opposite direction to an earlier plan before the policy's
    /// reversal delay has passed.
    #[error("I24: the plan reverses the direction of an earlier change sooner than the policy allows")]
    Reversal,
    #[error("I25: too many targets would be changing at once")]
    BlastRadius,
    #[error(
        "I26: the plan is marked as a fallback, but does not move towards the fallback state, or the \
             policy already applied its fallback within the last hour"
    )]
    FallsBack,
    #[error(
        "I27: a notification for this symptom was already sent, or the symptom belongs to another policy"
    )]
    Notice,
    #[error("I28: the metrics contradict the target's current state")]
    Contradicted,
    /// I29: one of the policy's witnesses (other policies that must confirm its symptom) has no proven
    /// finding in this window.
    #[error("I29: one of the policy's `witness` policies does not confirm the symptom in this window")]
    Witness,
    #[error(
        "I30: the policy requires too few approvals, the plan expires too soon to collect approvals, \
             or another plan is awaiting approval or evaluation"
    )]
    Approvals,
    #[error("I31: no finding justifies the plan")]
    Unfounded,
    #[error("I32: a manual change, a backoff or a halted policy template blocks the plan")]
    Restrained,
    #[error("I33: the plan neither makes the change of an approved proposal, nor undoes it when that is due")]
    Proposal,
    #[error("I34: the proposal lacks approvals")]
    ProposalApprovals,
    #[error("I35: the plan is outside its proposer's grant")]
    Grant,
    #[error("I36: a proposal holds the target")]
    Held,
    #[error("I37: the plan could be applied during a freeze, or outside its policy's schedule")]
    Calendar,
    #[error("I38: the plan removes slots that the load needs")]
    NeededByLoad,
}

/// Checks a plan against every invariant.
///
/// # Errors
/// Returns all invariants that the plan violates, in order.
pub fn check(plan: &Plan, snapshot: &Snapshot<'_>, findings: &[Finding]) -> Result<(), Vec<PlanViolation>> {
    check_with_context(plan, &CheckContext::from_snapshot(snapshot, findings))
}

/// The snapshot and findings that one cycle's plans are checked against, indexed once for all plans.
#[derive(Debug)]
pub struct CheckContext<'a> {
    snapshot: &'a Snapshot<'a>,
    /// The policies that have findings, by digest. Most plans name one of them, and hashing a whole fleet's is slow.
    with_findings: BTreeMap<Digest, &'a Policy>,
    /// The index of each policy in the genesis.
    by_digest: OnceLock<BTreeMap<Digest, usize>>,
    by_name: BTreeMap<&'a str, &'a Policy>,
    findings: BTreeMap<&'a str, Vec<&'a Finding>>,
    /// The numbers of changing targets and of all targets, by pattern. Listed targets are counted under `None`.
    group_counts: GroupCounts<'a>,
    /// The counts for each policy that a template created for one specific target: how many of the template's
    /// targets in that target's group have a change in progress, and how many there are in total.
    template_counts: BTreeMap<&'a str, TargetCounts>,
    /// The policies with a `changing_at_once`, by target. It is empty before rules 4.
    limiting: BTreeMap<&'a TargetId, Vec<&'a Policy>>,
}

impl<'a> CheckContext<'a> {
    #[must_use]
    pub fn from_snapshot(snapshot: &'a Snapshot<'a>, all: &'a [Finding]) -> Self {
        let policies = || snapshot.genesis.policies.iter();
        let mut findings: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in all {
            if let Some(policy) = &finding.policy {
                findings.entry(policy).or_default().push(finding);
            }
        }
        Self {
            snapshot,
            limiting: limiting_policies_by_target(snapshot),
            with_findings: policies()
                .filter(|policy| findings.contains_key(policy.name.as_str()))
                .map(|policy| (Digest::of_value(policy), policy))
                .collect(),
            by_digest: OnceLock::new(),
            by_name: policies().map(|policy| (policy.name.as_str(), policy)).collect(),
            findings,
            template_counts: count_changing_targets_per_template(snapshot),
            group_counts: count_changing_targets(snapshot, snapshot.targets.keys()),
        }
    }

    fn policy_with_digest(&self, digest: Digest) -> Option<&'a Policy> {
        if let Some(policy) = self.with_findings.get(&digest) {
            return Some(policy);
        }
        let policies = &self.snapshot.genesis.policies;
        let indexes = self.by_digest.get_or_init(|| policies.iter().map(Digest::of_value).zip(0..).collect());
        policies.get(*indexes.get(&digest)?)
    }

    fn findings_for_policy(&self, policy: &str) -> impl Iterator<Item = &Finding> {
        self.findings.get(policy).into_iter().flatten().copied()
    }
}

/// Checks a plan like [`check`], at a cost that does not depend on the number of targets, policies and
/// findings.
///
/// # Errors
/// Returns all invariants that the plan violates, in order.
#[expect(clippy::too_many_lines, reason = "one row for each invariant")]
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
    let has_unknown_author = policy.is_none() && proposal.is_none();
    let from_proposer = proposal.filter(|proposal| proposal.is_from_proposer);

    let mut violations = Vec::new();
    let mut require = |holds: bool, violation: PlanViolation| {
        if !holds {
            violations.push(violation);
        }
    };
    require(identity_matches_snapshot(plan, snapshot), PlanViolation::Identity);
    let follows_newest_plan = plan.prev == state.newest_plan && plan.seq > state.newest_seq;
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

fn identity_matches_snapshot(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    plan.v == 1
        && plan.cluster == snapshot.cluster
        && plan.epoch == snapshot.epoch
        && plan.seq == snapshot.cycle
        && plan.issued_at == snapshot.now
}

fn all_states_match_kind(plan: &Plan, target: &Target) -> bool {
    let states = [plan.desired, plan.preconditions.state, plan.rollback];
    states.iter().all(|state| state_matches_kind(state, &target.kind))
}

fn changes_current_state(plan: &Plan, state: &TargetState) -> bool {
    plan.preconditions.state == state.state && plan.desired != plan.preconditions.state
}

/// Returns whether the plan's states and retry period are within the target's bounds (I7).
fn stays_within_bounds(plan: &Plan, target: &Target, snapshot: &Snapshot<'_>) -> bool {
    // The `rollback` field equals the state from which the plan starts (I9).
    let may_start_outside = plan.reason == PlanReason::Rollback && snapshot.genesis.rules.derives_modes();
    is_within_bounds(plan.desired, &target.kind)
        && (is_within_bounds(plan.rollback, &target.kind) || may_start_outside)
        && retry_period_is_allowed(plan, target)
}

/// Returns whether the plan respects freezes, its policy's schedule, and the calendars' `min` and `max` (I37).
fn obeys_calendars(plan: &Plan, policy: Option<&Policy>, snapshot: &Snapshot<'_>) -> bool {
    // A calendar's `min` and `max` do not apply to proposals.
    calendars_allow(plan, policy, snapshot) && (policy.is_none() || is_within_size_bounds(plan, snapshot))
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
fn step_is_allowed(plan: &Plan, target: &Target) -> bool {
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
            DesiredState::Retried { until: before, .. },
            DesiredState::Retried { after, .. },
            TargetKind::Tasks { .. },
        ) => before <= after,
        // States of the wrong kind violate I5, and the remaining kinds have no step limit.
        (_, _, _) => true,
    }
}

/// Returns whether a notification plan is for the policy `named`, and for a symptom that has already started
/// and has not been notified yet. Returns true for other kinds of plan.
fn is_new_notification(plan: &Plan, named: &Policy, state: &TargetState) -> bool {
    let DesiredState::Told { policy, since } = plan.desired else { return true };
    let last_notified = state.records.get(&named.name).and_then(|record| record.told);
    Some(policy) == notification_name(&named.name) && since <= plan.issued_at && last_notified != Some(since)
}

/// Returns whether the target's cooldown has passed, or a calendar's policy follows the rollback of a proposal.
fn target_cooldown_has_passed(
    target: &Target,
    state: &TargetState,
    policy: Option<&Policy>,
    snapshot: &Snapshot<'_>,
) -> bool {
    let rollback = state.recent_plans.last().filter(|last| last.reason == PlanReason::Rollback);
    let is_exempt = snapshot.genesis.rules.restores_every_hold()
        && policy.is_some_and(|policy| policy.calendar_condition().is_some())
        && rollback.is_some_and(|last| Proposal::is_label(&last.policy));
    is_exempt || cooldown_has_passed(&target.id, state, target.cooldown, None, snapshot)
}

/// Returns whether `cooldown` plus jitter has passed since the target's last plan. If `policy` is given, only
/// its plans count.
fn cooldown_has_passed(
    target: &TargetId,
    state: &TargetState,
    cooldown: Millis,
    policy: Option<&str>,
    snapshot: &Snapshot<'_>,
) -> bool {
    let hash = Digest::of_value(&(target.as_str(), state.newest_seq.number(), state.newest_plan));
    let [first_byte, ..] = *hash.as_bytes();
    let jitter_ms = cooldown.times(u64::from(first_byte)).as_millis() / 1024;
    // I10: the jitter is rounded down to whole windows.
    let window_ms = snapshot.genesis.parameters.window.as_millis();
    let partial_window_ms = jitter_ms.checked_rem(window_ms).unwrap_or(jitter_ms);
    let wait = Millis::from_secs(3600).min(cooldown.plus(Millis::new(jitter_ms - partial_window_ms)));
    for logged in &state.recent_plans {
        if policy.is_some_and(|name| name != logged.policy) {
            continue;
        }
        if snapshot.now.since(logged.at) < wait {
            return false;
        }
    }
    true
}

/// Returns whether the plan replaces a rollback that is still valid, or repeats a valid plan that needs no
/// approval (I3).
fn displaces_valid_plan(plan: &Plan, state: &TargetState, context: &CheckContext<'_>) -> bool {
    let Some(last) = state.recent_plans.last() else { return false };
    let snapshot = context.snapshot;
    if !snapshot.genesis.rules.budgets_count_changes() || !snapshot.awaiting.contains_key(&plan.target) {
        return false;
    }
    let action = context.by_name.get(last.policy.as_str()).and_then(|policy| policy.action.as_ref());
    let needs_approval = action.is_some_and(|action| action.controls.approvals.needed > 0);
    let is_repeat = last.from == plan.preconditions.state && last.to == plan.desired;
    last.reason == PlanReason::Rollback || (is_repeat && !needs_approval)
}

/// Returns the target's recent plans that use a budget, newest first. Under rules 4, a plan that changed nothing
/// uses none (I11).
fn plans_that_count<'a>(state: &'a TargetState, snapshot: &Snapshot<'_>) -> Vec<&'a RecentPlan> {
    let mut counted = Vec::new();
    let mut state_after = state.state;
    for logged in state.recent_plans.iter().rev() {
        let is_retry = matches!(logged.to, DesiredState::Retried { .. });
        let changed_nothing = !logged.applied && !is_retry && logged.from == state_after;
        if !(changed_nothing && snapshot.genesis.rules.budgets_count_changes()) {
            counted.push(logged);
        }
        state_after = logged.from;
    }
    counted
}

/// Counts the plans logged for the target in the last 60 minutes. If `policy` is given, only its plans count.
fn count_plans_in_last_hour(state: &TargetState, policy: Option<&str>, snapshot: &Snapshot<'_>) -> u64 {
    let mut counted = 0;
    for logged in plans_that_count(state, snapshot) {
        let is_counted = policy.is_none_or(|name| name == logged.policy);
        if is_counted && snapshot.now.since(logged.at) < Millis::from_secs(3600) {
            counted += 1;
        }
    }
    counted
}

fn has_valid_expiry(plan: &Plan) -> bool {
    plan.not_before == plan.issued_at
        && plan.expires_at > plan.not_before
        && plan.expires_at.since(plan.issued_at) <= MAX_PLAN_LIFETIME
}

fn limits_match_target(plan: &Plan, target: &Target) -> bool {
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

/// Returns whether the policy acts on the plan's target, has the plan's risk, and is not in cooldown (I15).
fn policy_permits_plan(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(action) = &policy.action else { return false };
    if action.target != plan.target || action.risk != plan.risk {
        return false;
    }
    let cooldown = cooldown_with_backoff(policy, action, state);
    plan.reason == PlanReason::Rollback
        || cooldown_has_passed(&plan.target, state, cooldown, Some(&policy.name), snapshot)
}

/// Returns whether the policy is set to act and, above low risk, has an independent witness (I18).
fn may_leave_shadow_mode(policy: &Policy, context: &CheckContext<'_>) -> bool {
    let Some(action) = &policy.action else { return true };
    if action.controls.mode == PolicyMode::Shadow {
        return false;
    }
    if action.risk == Risk::Low {
        return true;
    }
    let Some(policy_owners) = source_owners(policy, context) else { return false };
    let mut witnesses = action.witnesses.iter().filter_map(|name| context.by_name.get(name.as_str()));
    witnesses.any(|witness| {
        let Some(witness_owners) = source_owners(witness, context) else { return false };
        witness_owners.iter().all(|owner| !policy_owners.contains(owner))
    })
}

/// Returns the owners of all sources that a policy reads, directly or through the findings that its
/// expression refers to. Returns `None` if any owner is unknown.
fn source_owners<'a>(policy: &Policy, context: &CheckContext<'a>) -> Option<Vec<&'a str>> {
    let snapshot = context.snapshot;
    let mut owners = Vec::new();
    let mut visited = Vec::new();
    let mut to_visit = vec![policy];
    while let Some(next) = to_visit.pop() {
        if visited.contains(&next.name.as_str()) {
            continue;
        }
        visited.push(next.name.as_str());
        for selector in next.selectors() {
            let source = selector.source.as_ref()?;
            let index = snapshot.genesis.sources.binary_search_by(|bound| bound.id.cmp(source)).ok()?;
            owners.push(snapshot.genesis.sources.get(index)?.owner.as_str());
        }
        if let Condition::Expression { expression, .. } = &next.condition {
            for (_, name) in expression.referenced_policies() {
                to_visit.push(context.by_name.get(name)?);
            }
        }
    }
    Some(owners)
}

const fn is_proven_symptom(symptom: Symptom) -> bool {
    match symptom {
        Symptom::Threshold
        | Symptom::Absence
        | Symptom::Capacity
        | Symptom::Expression
        | Symptom::Novelty
        | Symptom::Holt
        | Symptom::Range
        | Symptom::LevelShift
        | Symptom::BurnRate
        | Symptom::Limit
        | Symptom::Stall
        | Symptom::Outlier => true,
        Symptom::Disputed
        | Symptom::Unconfirmed
        | Symptom::Gap
        | Symptom::Blind
        | Symptom::Withheld
        | Symptom::Contradicted => false,
    }
}

/// Returns whether one of the policy's findings justifies the plan (I31).
fn has_supporting_finding(plan: &Plan, policy: &Policy, context: &CheckContext<'_>) -> bool {
    context.findings_for_policy(&policy.name).any(|finding| {
        let is_current = finding.window == context.snapshot.window;
        match (plan.reason, plan.desired) {
            (PlanReason::Fallback, _) => is_current && finding.symptom == Symptom::Blind,
            // A retry or an unsent notification may rest on a finding from an earlier window (PLAN-10).
            (_, DesiredState::Retried { .. }) => is_proven_symptom(finding.symptom),
            (_, DesiredState::Told { since, .. }) if !is_current => {
                context.snapshot.genesis.rules.remembers_notifications()
                    && since == finding.since
                    && is_proven_symptom(finding.symptom)
            }
            (_, _) => is_current && is_proven_symptom(finding.symptom),
        }
    })
}

fn all_witnesses_have_findings(policy: &Policy, context: &CheckContext<'_>) -> bool {
    let is_proof =
        |finding: &Finding| is_proven_symptom(finding.symptom) && finding.window == context.snapshot.window;
    let mut witnesses = policy.action.iter().flat_map(|action| &action.witnesses);
    witnesses.all(|witness| context.findings_for_policy(witness).any(is_proof))
}

/// Returns whether the policy requires enough approvals for its risk, and the plan leaves time for them (I30).
fn meets_approval_requirements(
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
    if plan.reason == PlanReason::Rollback || approvals.needed == 0 {
        return true;
    }
    // A plan that may wait a long time for approval must not cancel the evaluation of the applied plan.
    let has_pending_plan = snapshot.awaiting.contains_key(&plan.target) || state.judging.is_some();
    let expires_late_enough = plan.expires_at.since(plan.issued_at) > approvals.within
        || is_cut_short_by_calendar(plan, policy, snapshot);
    let is_evaluated_late_enough = plan.verify.by.since(plan.issued_at) > approvals.within;
    expires_late_enough && is_evaluated_late_enough && !has_pending_plan
}

/// Returns whether a calendar would forbid the plan if it expired any later (I37).
fn is_cut_short_by_calendar(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let longer_plan = Plan { expires_at: plan.expires_at.plus(Millis::new(1)), ..plan.clone() };
    !calendars_allow(&longer_plan, Some(policy), snapshot)
}

fn failures_in_a_row(policy: &Policy, state: &TargetState) -> u32 {
    match state.records.get(&policy.name) {
        Some(record) => record.failures_in_a_row,
        None => 0,
    }
}

/// Returns the policy's cooldown, doubled for each consecutive plan that made things worse, up to one hour (I15).
fn cooldown_with_backoff(policy: &Policy, action: &PolicyAction, state: &TargetState) -> Millis {
    let mut cooldown = action.cooldown;
    for _ in 0..failures_in_a_row(policy, state).min(4) {
        cooldown = cooldown.plus(cooldown);
    }
    cooldown.min(Millis::from_secs(3600))
}

/// Checks I32 for the plan of `policy`, or of a proposal if there is none.
fn has_no_planning_blockers(
    plan: &Plan,
    policy: Option<&Policy>,
    is_from_proposer: bool,
    target: &Target,
    snapshot: &Snapshot<'_>,
) -> bool {
    let PlanningBlockers { targets, halts, answered, proposals: _, floors: _, pauses: _, minimums: _ } =
        &snapshot.restraints;
    let is_halted = policy.and_then(|policy| policy.name.split_once('@')).is_some_and(|(template, _)| {
        match target.pattern() {
            Some(pattern) => halts.contains_key(&format!("{template}@{pattern}")),
            None => halts.contains_key(template),
        }
    });
    let is_fallback = plan.reason == PlanReason::Fallback;
    let is_answered = !is_fallback && policy.is_some_and(|policy| answered.contains(&policy.name));
    if is_halted || is_answered {
        return false;
    }
    let Some(blockers) = targets.get(&plan.target) else { return true };
    let may_undo_manual_pause = match policy {
        Some(policy) => {
            !is_fallback
                && policy.action.as_ref().is_some_and(|action| action.change == ActionKind::ResumeManualPause)
        }
        // An operator's proposal may undo it, but a proposer's may not.
        None => !is_from_proposer,
    };
    let is_contested = blockers.resets >= 3;
    let is_in_backoff = blockers.backoff_until.is_some_and(|until| snapshot.now < until);
    let is_in_manual_cooldown = blockers
        .changed_by_hand
        .is_some_and(|at| snapshot.now < at || snapshot.now.since(at) < target.cooldown);
    let must_stay_paused = blockers.is_paused_by_hand && !may_undo_manual_pause;
    !is_contested && !is_in_backoff && !is_in_manual_cooldown && !must_stay_paused
}

/// Returns whether the plan undoes exactly the target's failed plan, and the policy allows that (I21).
fn is_valid_rollback(
    plan: &Plan,
    state: &TargetState,
    controls: &PolicyControls,
    snapshot: &Snapshot<'_>,
) -> bool {
    let ends_pause = plan.desired == DesiredState::Running {} && snapshot.genesis.rules.protects_pauses();
    let Some(failed) = &state.failed else { return false };
    let undoes_failed_plan = failed.policy == plan.policy
        && failed.made == plan.preconditions.state
        && failed.back == plan.desired;
    let policy_allows_it = match controls.if_worse {
        IfWorse::Resume => true,
        IfWorse::Rollback => !ends_pause,
        IfWorse::Keep => false,
    };
    let is_irreversible = matches!(
        plan.desired,
        DesiredState::Retried { .. } | DesiredState::Untold {} | DesiredState::Told { .. }
    );
    undoes_failed_plan && policy_allows_it && !is_irreversible
}

/// Returns whether the policy is not suspended, awaits no evaluation, and is below its hourly plan limit (I22).
fn is_within_policy_plan_limits(policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(action) = &policy.action else { return true };
    let is_suspended = failures_in_a_row(policy, state) >= 4;
    let awaits_evaluation = state.judging.as_ref().is_some_and(|judging| judging.policy == policy.name);
    let plans_in_last_hour = count_plans_in_last_hour(state, Some(&policy.name), snapshot);
    let is_at_hourly_limit =
        action.controls.plans_per_hour.is_some_and(|limit| plans_in_last_hour >= u64::from(limit));
    !is_suspended && !awaits_evaluation && !is_at_hourly_limit
}

/// Returns the amounts added and removed by going from one state to another, for pools and numbers.
fn amounts_added_and_removed(from: DesiredState, to: DesiredState) -> (u64, u64) {
    match (from, to) {
        (DesiredState::Slots { slots: from }, DesiredState::Slots { slots: to })
        | (DesiredState::Number { value: from }, DesiredState::Number { value: to }) => {
            (u64::from(to.saturating_sub(from)), u64::from(from.saturating_sub(to)))
        }
        // Other kinds of state have no amount.
        (_, _) => (0, 0),
    }
}

/// Returns whether the change reaches the policy's dead band, and fits its hourly budget in that direction (I23).
fn is_within_slot_limits(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(controls) = policy.action.as_ref().map(|action| &action.controls) else { return true };
    let (mut added, mut removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let is_in_dead_band =
        |moved: u64, limits: &DirectionLimits| moved > 0 && moved < u64::from(limits.dead_band);
    if is_in_dead_band(added, &controls.up) || is_in_dead_band(removed, &controls.down) {
        return false;
    }
    for logged in plans_that_count(state, snapshot) {
        let uses_budget =
            logged.policy == policy.name && snapshot.now.since(logged.at) < Millis::from_secs(3600);
        if !uses_budget {
            continue;
        }
        let (added_earlier, removed_earlier) = amounts_added_and_removed(logged.from, logged.to);
        // The budget used in the opposite direction does not affect this plan.
        if added > 0 {
            added += added_earlier;
        }
        if removed > 0 {
            removed += removed_earlier;
        }
    }
    let fits = |total: u64, budget: Option<u32>| budget.is_none_or(|budget| total <= u64::from(budget));
    fits(added, controls.up.slots_per_hour) && fits(removed, controls.down.slots_per_hour)
}

/// Returns whether the reversal delay has passed since every recent plan in the opposite direction (I24).
fn may_reverse_direction(
    plan: &Plan,
    controls: &PolicyControls,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    state.recent_plans.iter().all(|logged| {
        let (added_earlier, removed_earlier) = amounts_added_and_removed(logged.from, logged.to);
        let age = snapshot.now.since(logged.at);
        let turns_up_too_soon = added > 0 && removed_earlier > 0 && age < controls.up.after_reversal;
        let turns_down_too_soon = removed > 0 && added_earlier > 0 && age < controls.down.after_reversal;
        !turns_up_too_soon && !turns_down_too_soon
    })
}

/// The size of a set of targets, and how many of them have a change in progress.
#[derive(Clone, Copy, Debug, Default)]
struct TargetCounts {
    changing: u64,
    total: u64,
}

/// The counts for the members of each pattern. Listed targets are counted under `None`.
type GroupCounts<'a> = BTreeMap<Option<&'a str>, TargetCounts>;

/// Returns the name of the pattern that the target is a member of, or `None` for a listed target.
fn pattern_of<'a>(snapshot: &Snapshot<'a>, target: &TargetId) -> Option<&'a str> {
    if snapshot.genesis.patterns().is_empty() {
        return None;
    }
    snapshot.genesis.target(target)?.pattern()
}

fn count_changing_targets<'a, 'b>(
    snapshot: &Snapshot<'a>,
    targets: impl Iterator<Item = &'b TargetId>,
) -> GroupCounts<'a> {
    let mut groups = GroupCounts::new();
    for target in targets {
        let counts = groups.entry(pattern_of(snapshot, target)).or_default();
        counts.total += 1;
        if snapshot.targets.get(target).is_some_and(|state| state.changing_until.is_some()) {
            counts.changing += 1;
        }
    }
    groups
}

/// Returns the counts that limit each instance of a template, by the instance's name. They cover those of the
/// template's targets that are in the same group as the instance's own target.
fn count_changing_targets_per_template<'a>(snapshot: &Snapshot<'a>) -> BTreeMap<&'a str, TargetCounts> {
    let genesis = snapshot.genesis;
    let mut by_instance = BTreeMap::new();
    for template in genesis.templates() {
        if !template.policy.acts_on_each_target() {
            continue;
        }
        let instances = &genesis.policies[template.places.clone()];
        let actions = instances.iter().filter_map(|instance| instance.action.as_ref());
        let groups = count_changing_targets(snapshot, actions.map(|action| &action.target));
        for instance in instances {
            let Some(action) = &instance.action else { continue };
            let group = pattern_of(snapshot, &action.target);
            by_instance.insert(instance.name.as_str(), groups[&group]);
        }
    }
    by_instance
}

/// Returns the policies with a `changing_at_once`, by target. The result is empty before rules 4.
fn limiting_policies_by_target<'a>(snapshot: &Snapshot<'a>) -> BTreeMap<&'a TargetId, Vec<&'a Policy>> {
    let mut by_target: BTreeMap<&TargetId, Vec<&Policy>> = BTreeMap::new();
    if !snapshot.genesis.rules.limits_belong_to_targets() {
        return by_target;
    }
    for policy in snapshot.genesis.policies.iter() {
        if let Some(action) = &policy.action
            && action.controls.changing_milli.is_some()
        {
            by_target.entry(&action.target).or_default().push(policy);
        }
    }
    by_target
}

/// Counts the targets in the plan's group that are not changing yet, and for which a plan of the same template waits.
fn count_waiting_siblings(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> u64 {
    let needs_approval = policy.action.as_ref().is_some_and(|action| action.controls.approvals.needed > 0);
    if !needs_approval || !snapshot.genesis.rules.limits_belong_to_targets() {
        return 0;
    }
    let Some((template, _)) = policy.name.split_once('@') else { return 0 };
    let mut count = 0;
    for target in snapshot.awaiting.keys().filter(|target| **target != plan.target) {
        let Some(state) = snapshot.targets.get(target) else { continue };
        if state.changing_until.is_some() {
            continue; // It is already counted as changing.
        }
        let Some(waiting_plan) = state.recent_plans.last() else { continue };
        let is_same_template = waiting_plan.policy.split_once('@').is_some_and(|(name, _)| name == template);
        if is_same_template && pattern_of(snapshot, target) == pattern_of(snapshot, &plan.target) {
            count += 1;
        }
    }
    count
}

/// Returns whether the plan keeps the number of changing targets within every limit that applies (I25). `policy` is
/// `None` for a proposal's plan.
fn is_within_blast_radius(
    plan: &Plan,
    policy: Option<&Policy>,
    state: &TargetState,
    context: &CheckContext<'_>,
) -> bool {
    if matches!(plan.desired, DesiredState::Told { .. }) {
        return true; // A notification changes no target.
    }
    let snapshot = context.snapshot;
    let pattern = pattern_of(snapshot, &plan.target);
    let group = TargetGroup {
        counts: context.group_counts.get(&pattern).copied().unwrap_or_default(),
        max_changing: pattern
            .and_then(|name| snapshot.genesis.pattern(name))
            .map(|pattern| pattern.max_changing),
        added_by_plan: u64::from(state.changing_until.is_none()),
    };
    if !group.allows(group.counts, Some(snapshot.genesis.parameters.changing_milli)) {
        return false;
    }
    if let Some(policy) = policy {
        let waiting = count_waiting_siblings(plan, policy, snapshot);
        if exceeds_pause_cap(plan, policy, pattern, snapshot)
            || !group.is_within_limit_of(policy, waiting, context)
        {
            return false;
        }
    }
    let is_proposal = policy.is_none();
    let Some(limiting_policies) = context.limiting.get(&plan.target) else { return true };
    limiting_policies.iter().all(|other| {
        // The limit of a policy in shadow mode applies only to proposals.
        let is_acting = other.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act);
        let applies = is_proposal || is_acting;
        !applies || group.is_within_limit_of(other, 0, context)
    })
}

/// The group of a plan's target: the members of its pattern, or else all listed targets.
struct TargetGroup {
    counts: TargetCounts,
    /// The pattern's `max_changing`, or `None` for listed targets.
    max_changing: Option<u32>,
    /// The number of changing targets that the plan adds: one, or zero if its target is already changing.
    added_by_plan: u64,
}

impl TargetGroup {
    /// Returns whether `counts` with the plan's target stays within the pattern's limit, and within `limit_milli`
    /// thousandths of the counted targets.
    fn allows(&self, counts: TargetCounts, limit_milli: Option<u32>) -> bool {
        let changing = counts.changing + self.added_by_plan;
        let fits_pattern = self.max_changing.is_none_or(|limit| changing <= u64::from(limit));
        // No fraction forbids a single change.
        let fits_fraction = changing == 1
            || limit_milli.is_none_or(|milli| changing * 1000 <= u64::from(milli) * counts.total);
        fits_pattern && fits_fraction
    }

    /// Returns whether the plan stays within a policy's `changing_at_once`. An instance of a template counts only
    /// that template's targets, and treats `waiting` more of them as changing.
    fn is_within_limit_of(&self, policy: &Policy, waiting: u64, context: &CheckContext<'_>) -> bool {
        let counts = match context.template_counts.get(policy.name.as_str()) {
            Some(counts) => TargetCounts { changing: counts.changing + waiting, total: counts.total },
            None => self.counts,
        };
        let limit_milli = policy.action.as_ref().and_then(|action| action.controls.changing_milli);
        self.allows(counts, limit_milli)
    }
}

/// Returns whether the plan is a pause by a template that has reached its cap on paused targets.
fn exceeds_pause_cap(plan: &Plan, policy: &Policy, pattern: Option<&str>, snapshot: &Snapshot<'_>) -> bool {
    let is_capped_pause = plan.desired == DesiredState::Paused {} && plan.reason != PlanReason::Fallback;
    if !is_capped_pause {
        return false;
    }
    let Some((template, _)) = policy.name.split_once('@') else { return false };
    let key = match pattern {
        Some(pattern) => format!("{template}@{pattern}"),
        None => template.to_owned(),
    };
    snapshot
        .restraints
        .pauses
        .get(&key)
        .is_some_and(|quota| quota.held >= quota.cap && quota.held < quota.targets)
}

/// Returns whether a fallback moves the target towards the fallback state, and no fallback of the policy has reached
/// that state in the last hour (I26). Other plans always pass.
fn may_fall_back(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    if plan.reason != PlanReason::Fallback {
        return true;
    }
    let Some(fallback) = policy.action.as_ref().and_then(|action| action.controls.fallback) else {
        return false;
    };
    let is_fallback_state = |reached: DesiredState| match (fallback.change, reached) {
        (
            ActionKind::SetSlots(goal),
            DesiredState::Slots { slots: amount } | DesiredState::Number { value: amount },
        ) => amount == goal,
        (ActionKind::Choose(wanted), DesiredState::Chosen { choice }) => choice == wanted,
        (ActionKind::Pause, DesiredState::Paused {}) | (ActionKind::Resume, DesiredState::Running {}) => true,
        (_, _) => false,
    };
    let is_nearer = match (fallback.change, plan.preconditions.state, plan.desired) {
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
        (_, _, _) => is_fallback_state(plan.desired),
    };
    let fell_back_recently = state.recent_plans.iter().any(|logged| {
        logged.policy == policy.name
            && logged.reason == PlanReason::Fallback
            && logged.applied
            && is_fallback_state(logged.to)
            && snapshot.now.since(logged.at) < Millis::from_secs(3600)
    });
    is_nearer && !fell_back_recently
}

/// Returns whether the plan removes none of the slots that the pool's load needs, or is exempt from that (I38).
fn leaves_needed_slots(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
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

fn is_within_size_bounds(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let bounds = snapshot.size_bounds(&plan.target);
    let amount = plan.desired.numeric_value();
    (added == 0 || amount <= Some(bounds.max)) && (removed == 0 || amount >= Some(bounds.min))
}

fn is_within_policy_step(plan: &Plan, controls: &PolicyControls) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    controls.max_step.is_none_or(|most| added.max(removed) <= u64::from(most))
}

fn is_direction_allowed(plan: &Plan, controls: &PolicyControls) -> bool {
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    (added == 0 || controls.up.way == DirectionState::Open)
        && (removed == 0 || controls.down.way == DirectionState::Open)
}

#[cfg(test)]
mod tests;
