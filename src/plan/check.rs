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
    template_counts: BTreeMap<&'a str, (u64, u64)>,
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
        let mut limiting: BTreeMap<&TargetId, Vec<&Policy>> = BTreeMap::new();
        for policy in policies().filter(|_| snapshot.genesis.rules.limits_belong_to_targets()) {
            if let Some(action) =
                policy.action.as_ref().filter(|action| action.controls.changing_milli.is_some())
            {
                limiting.entry(&action.target).or_default().push(policy);
            }
        }
        Self {
            snapshot,
            limiting,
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
        let policies = &self.snapshot.genesis.policies;
        let all = || self.by_digest.get_or_init(|| policies.iter().map(Digest::of_value).zip(0..).collect());
        self.with_findings.get(&digest).copied().or_else(|| policies.get(*all().get(&digest)?))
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
pub fn check_with_context(plan: &Plan, facts: &CheckContext<'_>) -> Result<(), Vec<PlanViolation>> {
    let snapshot = facts.snapshot;
    let target = snapshot.genesis.target(&plan.target);
    let state = snapshot.targets.get(&plan.target);
    let (Some(target), Some(state)) = (target, state) else {
        return Err(vec![PlanViolation::UnknownTarget]);
    };
    let named = facts.policy_with_digest(plan.policy);
    // An unknown policy violates I15, and the other checks that depend on the policy are skipped.
    let controls = named.and_then(|policy| policy.action.as_ref()).map(|action| &action.controls);
    let takes_back = plan.reason == PlanReason::Rollback;
    let proposal = snapshot.restraints.proposals.due.iter().find(|proposal| proposal.id == plan.policy);
    let is_unknown = named.is_none() && proposal.is_none();
    let from_proposer = proposal.filter(|proposal| proposal.is_from_proposer);
    let rows = [
        (PlanViolation::Identity, identity_matches_snapshot(plan, snapshot)),
        (
            PlanViolation::Order,
            plan.prev == state.newest_plan
                && plan.seq > state.newest_seq
                && (takes_back || proposal.is_some() || !displaces_valid_plan(plan, state, facts)),
        ),
        (PlanViolation::Unconfirmed, snapshot.finality == Finality::Confirmed),
        (
            PlanViolation::Kind,
            states_in_plan(plan).iter().all(|state| state_matches_kind(state, &target.kind)),
        ),
        (
            PlanViolation::Precondition,
            plan.preconditions.state == state.state && plan.desired != plan.preconditions.state,
        ),
        (
            PlanViolation::Bounds,
            is_within_bounds(plan.desired, &target.kind)
                && (is_within_bounds(plan.rollback, &target.kind)
                    || takes_back && snapshot.genesis.rules.derives_modes())
                && retry_period_is_allowed(plan, target),
        ),
        (PlanViolation::Step, step_is_allowed(plan, target)),
        (PlanViolation::Rollback, plan.rollback == plan.preconditions.state),
        (PlanViolation::Cooldown, takes_back || is_target_rested(target, state, named, snapshot)),
        (
            PlanViolation::PlansPerHour,
            takes_back || count_plans_in_last_hour(state, None, snapshot) < u64::from(target.plans_per_hour),
        ),
        (PlanViolation::Expiry, has_valid_expiry(plan)),
        (PlanViolation::Verification, plan.verify.by > plan.issued_at),
        (PlanViolation::Limits, limits_match_target(plan, target)),
        (
            PlanViolation::Policy,
            proposal.is_some()
                || named.is_some_and(|policy| policy_permits_plan(plan, policy, state, snapshot)),
        ),
        (PlanViolation::Size, plan.to_bytes().len() <= MAX_DOCUMENT_BYTES),
        (PlanViolation::Stopped, !snapshot.stopped.contains_key(&plan.target)),
        (
            PlanViolation::Shadow,
            target.mode == PolicyMode::Act && named.is_none_or(|policy| may_leave_shadow_mode(policy, facts)),
        ),
        (PlanViolation::PolicyStep, controls.is_none_or(|controls| is_within_policy_step(plan, controls))),
        (
            PlanViolation::Direction,
            takes_back || controls.is_none_or(|controls| is_direction_allowed(plan, controls)),
        ),
        (
            PlanViolation::TakesBack,
            !takes_back || controls.is_none_or(|controls| is_valid_rollback(plan, state, controls, snapshot)),
        ),
        (
            PlanViolation::PolicyBudget,
            takes_back || named.is_none_or(|policy| is_within_policy_plan_limits(policy, state, snapshot)),
        ),
        (
            PlanViolation::PolicySlots,
            takes_back || named.is_none_or(|policy| is_within_slot_limits(plan, policy, state, snapshot)),
        ),
        (
            PlanViolation::Reversal,
            takes_back
                || controls.is_none_or(|controls| may_reverse_direction(plan, controls, state, snapshot)),
        ),
        (
            PlanViolation::BlastRadius,
            takes_back || is_unknown || is_within_blast_radius(plan, named, state, facts),
        ),
        (PlanViolation::FallsBack, named.is_none_or(|policy| may_fall_back(plan, policy, state, snapshot))),
        (PlanViolation::Notice, named.is_none_or(|policy| is_new_notification(plan, policy, state))),
        (PlanViolation::Contradicted, state.contradiction.is_none()),
        (
            PlanViolation::Witness,
            takes_back || named.is_none_or(|policy| all_witnesses_have_findings(policy, facts)),
        ),
        (
            PlanViolation::Approvals,
            named.is_none_or(|policy| meets_approval_requirements(plan, policy, state, snapshot)),
        ),
        (
            PlanViolation::Unfounded,
            takes_back || named.is_none_or(|policy| has_supporting_finding(plan, policy, facts)),
        ),
        (
            PlanViolation::Restrained,
            takes_back
                || is_unknown
                || has_no_planning_blockers(plan, (named, from_proposer.is_some()), target, snapshot),
        ),
        (
            PlanViolation::Proposal,
            proposal.map_or(plan.reason != PlanReason::Proposal, |it| {
                proposals::follows_proposal(plan, it, facts)
            }),
        ),
        (
            PlanViolation::ProposalApprovals,
            takes_back || proposal.is_none_or(|it| proposals::is_approved(it, target, snapshot)),
        ),
        (
            PlanViolation::Grant,
            takes_back || from_proposer.is_none_or(|it| proposals::is_within_grant(plan, it, snapshot)),
        ),
        (PlanViolation::Held, proposals::is_not_held(plan, snapshot)),
        (
            PlanViolation::Calendar,
            takes_back
                || proposals::calendars_allow(plan, named, snapshot)
                    && (named.is_none() || is_within_size_bounds(plan, snapshot)),
        ),
        (PlanViolation::NeededByLoad, named.is_none_or(|policy| leaves_needed_slots(plan, policy, snapshot))),
    ];
    let broken: Vec<PlanViolation> =
        rows.into_iter().filter(|(_, holds)| !holds).map(|(violation, _)| violation).collect();
    if broken.is_empty() { Ok(()) } else { Err(broken) }
}

fn identity_matches_snapshot(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    plan.v == 1
        && plan.cluster == snapshot.cluster
        && plan.epoch == snapshot.epoch
        && plan.seq == snapshot.cycle
        && plan.issued_at == snapshot.now
}

const fn states_in_plan(plan: &Plan) -> [DesiredState; 3] {
    [plan.desired, plan.preconditions.state, plan.rollback]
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
    let last =
        state.records.iter().find(|(name, _)| **name == named.name).and_then(|(_, record)| record.told);
    Some(policy) == notification_name(&named.name)
        && since <= plan.issued_at
        && last.is_none_or(|last| last != since)
}

/// Returns whether the target's cooldown has passed, or a calendar's policy follows the rollback of a proposal.
fn is_target_rested(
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
    let [parts, ..] = *hash.as_bytes();
    let share = cooldown.times(u64::from(parts)).as_millis() / 1024;
    let broken_window = share.checked_rem(snapshot.genesis.parameters.window.as_millis()).unwrap_or(share);
    let rest = Millis::from_secs(3600).min(cooldown.plus(Millis::new(share - broken_window)));
    for logged in &state.recent_plans {
        if policy.is_some_and(|name| name != logged.policy) {
            continue;
        }
        if snapshot.now.since(logged.at) < rest {
            return false;
        }
    }
    true
}

fn displaces_valid_plan(plan: &Plan, state: &TargetState, facts: &CheckContext<'_>) -> bool {
    let Some(last) = state.recent_plans.last() else { return false };
    let action = facts.by_name.get(last.policy.as_str()).and_then(|policy| policy.action.as_ref());
    facts.snapshot.genesis.rules.budgets_count_changes()
        && facts.snapshot.awaiting.contains_key(&plan.target)
        && (last.reason == PlanReason::Rollback
            || action.is_none_or(|action| action.controls.approvals.needed == 0)
                && (last.from, last.to) == (plan.preconditions.state, plan.desired))
}

/// Returns the target's recent plans that use a budget.
fn plans_that_count<'a>(state: &'a TargetState, snapshot: &Snapshot<'_>) -> Vec<&'a RecentPlan> {
    let mut counted = Vec::new();
    let mut afterwards = state.state;
    for logged in state.recent_plans.iter().rev() {
        let is_retry = matches!(logged.to, DesiredState::Retried { .. });
        let changed_nothing = !logged.applied && !is_retry && logged.from == afterwards;
        if !(changed_nothing && snapshot.genesis.rules.budgets_count_changes()) {
            counted.push(logged);
        }
        afterwards = logged.from;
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
            let (unit, min, max, max_step) = (unit.clone(), *min, *max, *max_step);
            plan.limits == Limits::Number { unit, min, max, max_step }
        }
        TargetKind::Choice { initial: _, values } => {
            matches!(&plan.limits, Limits::Choice { values: carried } if carried == values)
        }
        TargetKind::Notice => plan.limits == Limits::Notice {},
        TargetKind::Removed => false,
    }
}

fn policy_permits_plan(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    policy.action.as_ref().is_some_and(|action| {
        let rest = cooldown_with_backoff(policy, action, state);
        action.target == plan.target
            && action.risk == plan.risk
            && (plan.reason == PlanReason::Rollback
                || cooldown_has_passed(&plan.target, state, rest, Some(&policy.name), snapshot))
    })
}

fn may_leave_shadow_mode(policy: &Policy, facts: &CheckContext<'_>) -> bool {
    let Some(action) = &policy.action else { return true };
    if action.controls.mode == PolicyMode::Shadow {
        return false;
    }
    if action.risk == Risk::Low {
        return true;
    }
    let Some(own) = source_owners(policy, facts) else { return false };
    action.witnesses.iter().filter_map(|name| facts.by_name.get(name.as_str())).any(|witness| {
        source_owners(witness, facts).is_some_and(|others| others.iter().all(|other| !own.contains(other)))
    })
}

/// Returns the owners of all sources that a policy reads, directly or through the findings that its
/// expression refers to. Returns `None` if any owner is unknown.
fn source_owners<'a>(policy: &Policy, facts: &CheckContext<'a>) -> Option<Vec<&'a str>> {
    let snapshot = facts.snapshot;
    let (mut owners, mut received, mut unread) = (Vec::new(), Vec::new(), vec![policy]);
    while let Some(next) = unread.pop() {
        if received.contains(&next.name.as_str()) {
            continue;
        }
        received.push(next.name.as_str());
        for selector in next.selectors() {
            let source = selector.source.as_ref()?;
            let index = snapshot.genesis.sources.binary_search_by(|bound| bound.id.cmp(source)).ok()?;
            owners.push(snapshot.genesis.sources.get(index)?.owner.as_str());
        }
        if let Condition::Expression { expression, .. } = &next.condition {
            for (_, name) in expression.referenced_policies() {
                unread.push(facts.by_name.get(name)?);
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

fn has_supporting_finding(plan: &Plan, policy: &Policy, facts: &CheckContext<'_>) -> bool {
    facts.findings_for_policy(&policy.name).any(|finding| {
        let is_new = finding.window == facts.snapshot.window;
        match (plan.reason, plan.desired) {
            (PlanReason::Fallback, _) => is_new && finding.symptom == Symptom::Blind,
            (_, DesiredState::Retried { .. }) => is_proven_symptom(finding.symptom),
            (_, DesiredState::Told { since, .. }) if !is_new => {
                facts.snapshot.genesis.rules.remembers_notifications()
                    && since == finding.since
                    && is_proven_symptom(finding.symptom)
            }
            (_, _) => is_new && is_proven_symptom(finding.symptom),
        }
    })
}

fn all_witnesses_have_findings(policy: &Policy, facts: &CheckContext<'_>) -> bool {
    let is_proof =
        |finding: &Finding| is_proven_symptom(finding.symptom) && finding.window == facts.snapshot.window;
    let mut witnesses = policy.action.iter().flat_map(|action| &action.witnesses);
    witnesses.all(|witness| facts.findings_for_policy(witness).any(is_proof))
}

fn meets_approval_requirements(
    plan: &Plan,
    policy: &Policy,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let Some(action) = &policy.action else { return true };
    let fewest = match action.risk {
        Risk::Low => 0,
        Risk::Medium => 1,
        Risk::High => 2,
    };
    let asked = action.controls.approvals;
    // A plan that may wait a long time for approval must not cancel the evaluation of the applied plan.
    let others_wait = snapshot.awaiting.contains_key(&plan.target) || state.judging.is_some();
    let is_cut_short = || {
        !proposals::calendars_allow(
            &Plan { expires_at: plan.expires_at.plus(Millis::new(1)), ..plan.clone() },
            Some(policy),
            snapshot,
        )
    };
    let has_time = (plan.expires_at.since(plan.issued_at) > asked.within || is_cut_short())
        && plan.verify.by.since(plan.issued_at) > asked.within;
    asked.needed >= fewest
        && (plan.reason == PlanReason::Rollback || asked.needed == 0 || (has_time && !others_wait))
}

fn failures_in_a_row(policy: &Policy, state: &TargetState) -> u32 {
    match state.records.get(&policy.name) {
        Some(record) => record.failures_in_a_row,
        None => 0,
    }
}

fn cooldown_with_backoff(policy: &Policy, action: &PolicyAction, state: &TargetState) -> Millis {
    let hour = Millis::from_secs(3600);
    let mut rest = action.cooldown;
    for _ in 0..failures_in_a_row(policy, state).min(4) {
        rest = rest.plus(rest);
    }
    if rest < hour { rest } else { hour }
}

/// Checks I32 for the plan of `policy`, or of a proposal if there is none.
fn has_no_planning_blockers(
    plan: &Plan,
    (policy, is_from_proposer): (Option<&Policy>, bool),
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
    let overrules_people = policy.map_or(!is_from_proposer, |policy| {
        !is_fallback && policy.action.as_ref().is_some_and(|it| it.change == ActionKind::ResumeManualPause)
    });
    let is_free = targets.get(&plan.target).is_none_or(|own| {
        own.resets < 3
            && own.backoff_until.is_none_or(|until| until <= snapshot.now)
            && own
                .changed_by_hand
                .is_none_or(|at| at <= snapshot.now && snapshot.now.since(at) >= target.cooldown)
            && (!own.is_paused_by_hand || overrules_people)
    });
    is_free && !is_halted && (is_fallback || policy.is_none_or(|policy| !answered.contains(&policy.name)))
}

fn is_valid_rollback(
    plan: &Plan,
    state: &TargetState,
    controls: &PolicyControls,
    snapshot: &Snapshot<'_>,
) -> bool {
    let ends_pause = plan.desired == DesiredState::Running {} && snapshot.genesis.rules.protects_pauses();
    state.failed.as_ref().is_some_and(|failed| {
        failed.policy == plan.policy
            && failed.made == plan.preconditions.state
            && failed.back == plan.desired
            && (controls.if_worse == IfWorse::Resume || controls.if_worse == IfWorse::Rollback && !ends_pause)
            && !matches!(
                plan.desired,
                DesiredState::Retried { .. } | DesiredState::Untold {} | DesiredState::Told { .. }
            )
    })
}

fn is_within_policy_plan_limits(policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(most) = policy.action.as_ref().map(|action| action.controls.plans_per_hour) else {
        return true;
    };
    let so_far = count_plans_in_last_hour(state, Some(&policy.name), snapshot);
    let waits = state.judging.as_ref().is_some_and(|judging| judging.policy == policy.name);
    failures_in_a_row(policy, state) < 4 && !waits && most.is_none_or(|most| so_far < u64::from(most))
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

fn is_within_slot_limits(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(controls) = policy.action.as_ref().map(|action| &action.controls) else { return true };
    let (mut added, mut taken) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let band = |moved: u64, of: &DirectionLimits| moved > 0 && moved < u64::from(of.dead_band);
    if band(added, &controls.up) || band(taken, &controls.down) {
        return false;
    }
    for logged in plans_that_count(state, snapshot) {
        let counts = logged.policy == policy.name && snapshot.now.since(logged.at) < Millis::from_secs(3600);
        let (more, fewer) = if counts { amounts_added_and_removed(logged.from, logged.to) } else { (0, 0) };
        // The budget used in the opposite direction does not affect this plan.
        added += if added > 0 { more } else { 0 };
        taken += if taken > 0 { fewer } else { 0 };
    }
    let fits = |sum: u64, most: Option<u32>| most.is_none_or(|most| sum <= u64::from(most));
    fits(added, controls.up.slots_per_hour) && fits(taken, controls.down.slots_per_hour)
}

fn may_reverse_direction(
    plan: &Plan,
    controls: &PolicyControls,
    state: &TargetState,
    snapshot: &Snapshot<'_>,
) -> bool {
    let (added, taken) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    state.recent_plans.iter().all(|logged| {
        let (more, fewer) = amounts_added_and_removed(logged.from, logged.to);
        let ago = snapshot.now.since(logged.at);
        let turns_up = added > 0 && fewer > 0 && ago < controls.up.after_reversal;
        let turns_down = taken > 0 && more > 0 && ago < controls.down.after_reversal;
        !turns_up && !turns_down
    })
}

type GroupCounts<'a> = BTreeMap<Option<&'a str>, (u64, u64)>;

fn pattern_of<'a>(snapshot: &Snapshot<'a>, target: &TargetId) -> Option<&'a str> {
    let genesis = Some(snapshot.genesis).filter(|genesis| !genesis.patterns().is_empty())?;
    genesis.target(target)?.pattern()
}

fn count_changing_targets<'a, 'b>(
    snapshot: &Snapshot<'a>,
    targets: impl Iterator<Item = &'b TargetId>,
) -> GroupCounts<'a> {
    let mut counts = GroupCounts::new();
    for target in targets {
        let (changing, all) = counts.entry(pattern_of(snapshot, target)).or_default();
        *changing +=
            u64::from(snapshot.targets.get(target).is_some_and(|state| state.changing_until.is_some()));
        *all += 1;
    }
    counts
}

fn count_changing_targets_per_template<'a>(snapshot: &Snapshot<'a>) -> BTreeMap<&'a str, (u64, u64)> {
    let mut sets = BTreeMap::new();
    for template in
        snapshot.genesis.templates().iter().filter(|template| template.policy.acts_on_each_target())
    {
        let instances = snapshot.genesis.policies[template.places.clone()].iter();
        let instances =
            instances.filter_map(|policy| Some((policy.name.as_str(), &policy.action.as_ref()?.target)));
        let counts = count_changing_targets(snapshot, instances.clone().map(|(_, target)| target));
        sets.extend(instances.map(|(name, target)| (name, counts[&pattern_of(snapshot, target)])));
    }
    sets
}

/// Counts the targets in the plan's group that are not changing yet, and for which a plan of the same template waits.
fn count_waiting_siblings(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> u64 {
    let is_counted = snapshot.genesis.rules.limits_belong_to_targets()
        && policy.action.as_ref().is_some_and(|action| action.controls.approvals.needed > 0);
    let Some((template, _)) = policy.name.split_once('@').filter(|_| is_counted) else { return 0 };
    let mut count = 0;
    for target in snapshot.awaiting.keys().filter(|target| **target != plan.target) {
        let state = snapshot.targets.get(target).filter(|state| state.changing_until.is_none());
        let author = state.and_then(|state| state.recent_plans.last()?.policy.split_once('@'));
        count += u64::from(
            author.is_some_and(|(name, _)| name == template)
                && pattern_of(snapshot, target) == pattern_of(snapshot, &plan.target),
        );
    }
    count
}

fn is_within_blast_radius(
    plan: &Plan,
    policy: Option<&Policy>,
    state: &TargetState,
    facts: &CheckContext<'_>,
) -> bool {
    if matches!(plan.desired, DesiredState::Told { .. }) {
        return true;
    }
    let snapshot = facts.snapshot;
    let pattern = pattern_of(snapshot, &plan.target);
    let all = facts.group_counts.get(&pattern).copied().unwrap_or_default();
    let is_within_pattern = |changing: u64| {
        pattern.and_then(|name| snapshot.genesis.pattern(name)).is_none_or(|pattern| {
            changing + u64::from(state.changing_until.is_none()) <= u64::from(pattern.max_changing)
        })
    };
    let fits = |(changing, targets): (u64, u64), share: u32| {
        let changing = changing + u64::from(state.changing_until.is_none());
        changing == 1 || changing * 1000 <= u64::from(share) * targets
    };
    let mut others = facts.limiting.get(&plan.target).into_iter().flatten().copied().filter(|other| {
        policy.is_none()
            || other.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act)
    });
    let is_within_limit_of = |policy: &Policy, waiting: u64| {
        let counts = facts.template_counts.get(policy.name.as_str());
        let counts = counts.map_or(all, |&(changing, targets)| (changing + waiting, targets));
        let share = policy.action.as_ref().and_then(|action| action.controls.changing_milli);
        is_within_pattern(counts.0) && share.is_none_or(|share| fits(counts, share))
    };
    let pauses = plan.desired == DesiredState::Paused {} && plan.reason != PlanReason::Fallback;
    let quota =
        policy.and_then(|policy| policy.name.split_once('@')).filter(|_| pauses).and_then(|(template, _)| {
            let key = pattern.map_or_else(|| template.to_owned(), |pattern| format!("{template}@{pattern}"));
            snapshot.restraints.pauses.get(&key)
        });
    is_within_pattern(all.0)
        && quota.is_none_or(|quota| quota.held < quota.cap || quota.held >= quota.targets)
        && fits(all, snapshot.genesis.parameters.changing_milli)
        && policy
            .is_none_or(|policy| is_within_limit_of(policy, count_waiting_siblings(plan, policy, snapshot)))
        && others.all(|other| is_within_limit_of(other, 0))
}

fn may_fall_back(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    if plan.reason != PlanReason::Fallback {
        return true;
    }
    let Some(fallback) = policy.action.as_ref().and_then(|action| action.controls.fallback) else {
        return false;
    };
    let is_there = |reached: DesiredState| match (fallback.change, reached) {
        (
            ActionKind::SetSlots(whole),
            DesiredState::Slots { slots: amount } | DesiredState::Number { value: amount },
        ) => amount == whole,
        (ActionKind::Choose(wanted), DesiredState::Chosen { choice }) => choice == wanted,
        (ActionKind::Pause, DesiredState::Paused {}) | (ActionKind::Resume, DesiredState::Running {}) => true,
        (_, _) => false,
    };
    let is_nearer = match (fallback.change, plan.preconditions.state, plan.desired) {
        (
            ActionKind::SetSlots(whole),
            DesiredState::Slots { slots: from },
            DesiredState::Slots { slots: to },
        )
        | (
            ActionKind::SetSlots(whole),
            DesiredState::Number { value: from },
            DesiredState::Number { value: to },
        ) => (from < to && to <= whole) || (whole <= to && to < from),
        (_, _, _) => is_there(plan.desired),
    };
    let was_there = state.recent_plans.iter().any(|logged| {
        logged.policy == policy.name
            && logged.reason == PlanReason::Fallback
            && logged.applied
            && is_there(logged.to)
            && snapshot.now.since(logged.at) < Millis::from_secs(3600)
    });
    is_nearer && !was_there
}

fn leaves_needed_slots(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let (_, taken) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let needed = snapshot.restraints.floors.get(&plan.target).map(|floor| floor.slots);
    taken == 0
        || matches!(plan.reason, PlanReason::Rollback | PlanReason::Fallback)
        || policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Scale)
        || snapshot.genesis.rules.calendars_set_bounds() && policy.calendar_bound().is_some()
        || plan.desired.numeric_value() >= needed
}

fn is_within_size_bounds(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    let (added, taken) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    let bounds = snapshot.size_bounds(&plan.target);
    let amount = plan.desired.numeric_value();
    (added == 0 || amount <= Some(bounds.max)) && (taken == 0 || amount >= Some(bounds.min))
}

fn is_within_policy_step(plan: &Plan, controls: &PolicyControls) -> bool {
    let (added, taken) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    controls.max_step.is_none_or(|most| added.max(taken) <= u64::from(most))
}

fn is_direction_allowed(plan: &Plan, controls: &PolicyControls) -> bool {
    let (added, taken) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    (added == 0 || controls.up.way == DirectionState::Open)
        && (taken == 0 || controls.down.way == DirectionState::Open)
}

#[cfg(test)]
mod tests;
