//! Tests for approving and rejecting plans, and for the impact on heads and plan evaluation (rules FOLD-G1 to
//! FOLD-G7).

use super::{
    operators::{OPERATOR_ANA, OPERATOR_BEA, OPERATOR_BOB, operator_refusal, plan_refusal, resume, stop},
    *,
};
use crate::{
    log::{
        change::PlanEffect,
        refusal::{ApprovalRefusal, OperatorRefusal},
    },
    operator_request::OperatorAction,
};
use quorate_documents::policy::{Approvals, OwnersApproval};

/// The time that operators have to approve a plan, in seconds.
const APPROVAL_SECS: u64 = 300;

/// Logs a first plan for owner-0's pool, under a policy that requires `needed` approvals.
pub(super) fn plan_needing_approvals(needed: u32, of_owner: OwnersApproval) -> (FoldHarness, Plan) {
    let mut genesis = genesis();
    let action = genesis.policies[0].action.as_mut().expect("the policy has an action");
    action.verify_within = Millis::from_secs(60);
    action.controls.approvals = Approvals { needed, within: Millis::from_secs(APPROVAL_SECS), of_owner };
    let mut replicas = FoldHarness::with_genesis(4, genesis);
    replicas.submit_all_clocks(START_SECS);
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let verify_by = unix_secs(START_SECS + 12 + APPROVAL_SECS + 60);
    let mut plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS + 12);
    plan.verify.by = verify_by;
    let logged = replicas.log_plan(&plan);
    assert_eq!(plan_refusal(&logged), None);
    let expected = if needed > 0 { Mode::Waiting } else { Mode::Act };
    assert_eq!(derived_heads(&logged)[0].targets[1].mode, expected);
    (replicas, plan)
}

pub(super) fn approve(plan: &Plan) -> OperatorAction {
    OperatorAction::Approve { target: plan.target.clone(), plan: plan_digest(plan) }
}

fn reject(plan: &Plan) -> OperatorAction {
    OperatorAction::Reject { target: plan.target.clone(), plan: plan_digest(plan) }
}

#[expect(clippy::needless_pass_by_value, reason = "callers pass a return value directly")]
fn approval_refusal_reason(refusal: Option<OperatorRefusal>) -> Option<ApprovalRefusal> {
    match refusal {
        Some(OperatorRefusal::NotAwaited { why, .. }) => Some(why),
        _ => None,
    }
}

/// Checks rules FOLD-G1 and FOLD-G3.
#[test]
fn a_plan_may_be_applied_once_operators_of_enough_owners_have_approved_it() {
    use OwnersApproval::{Optional, Required};
    // Each row: the number of approvals needed, whether the pool's owner must approve, and the approving
    // operators with the mode after each approval. `None` means that the approval is refused because that
    // owner has already approved.
    type ApprovalSteps<'a> = &'a [(usize, Option<Mode>)];
    let rows: [(u32, OwnersApproval, ApprovalSteps<'_>); 6] = [
        (1, Optional, &[(OPERATOR_BEA, Some(Mode::Act))]),
        (
            1,
            Required,
            &[(OPERATOR_BEA, Some(Mode::Waiting)), (OPERATOR_BOB, None), (OPERATOR_ANA, Some(Mode::Act))],
        ),
        (1, Required, &[(OPERATOR_ANA, Some(Mode::Act))]),
        (
            2,
            Optional,
            &[
                (OPERATOR_BEA, Some(Mode::Waiting)),
                (OPERATOR_BOB, None),
                (OPERATOR_BEA, None),
                (OPERATOR_ANA, Some(Mode::Act)),
            ],
        ),
        (2, Required, &[(OPERATOR_ANA, Some(Mode::Waiting)), (OPERATOR_BOB, Some(Mode::Act))]),
        (
            3,
            Optional,
            &[(OPERATOR_ANA, Some(Mode::Waiting)), (OPERATOR_BOB, Some(Mode::Waiting)), (OPERATOR_BEA, None)],
        ),
    ];
    for (needed, of_owner, steps) in rows {
        let (mut replicas, plan) = plan_needing_approvals(needed, of_owner);
        for (counter, (operator, expected)) in (1..).zip(steps) {
            let what = format!("{needed} {of_owner:?}, step {counter}");
            let applied = replicas.submit_request(*operator, counter, approve(&plan));
            match expected {
                Some(mode) => {
                    assert_eq!(operator_refusal(&applied), None, "{what}");
                    let line = &derived_heads(&applied)[0].targets[1];
                    assert_eq!((line.mode, line.plan), (*mode, plan_digest(&plan)), "{what}: a head follows");
                }
                None => {
                    let refusal = operator_refusal(&applied);
                    let is_known = matches!(refusal, Some(OperatorRefusal::OwnerHasApproved { .. }));
                    assert!(is_known, "{what}: {refusal:?}");
                    assert_eq!(replicas.target_modes()[1], Mode::Waiting, "{what}");
                }
            }
        }
    }
}

/// Checks rule FOLD-G1.
#[test]
fn a_rollback_needs_no_approval() {
    let (mut replicas, plan) = plan_needing_approvals(2, OwnersApproval::Optional);
    replicas.run_until_cycle(2);
    let back = Plan {
        seq: CycleNumber::new(2),
        prev: plan_digest(&plan),
        issued_at: unix_secs(START_SECS + 22),
        not_before: unix_secs(START_SECS + 22),
        reason: PlanReason::Rollback,
        ..plan
    };
    let logged = replicas.log_plan(&back);
    assert_eq!((plan_refusal(&logged), replicas.target_modes()[1]), (None, Mode::Act));
}

/// Checks rule FOLD-G2.
#[test]
fn an_approval_or_rejection_that_is_late_or_for_another_plan_is_refused_with_a_reason() {
    let (mut replicas, plan) = plan_needing_approvals(1, OwnersApproval::Optional);
    let other = Plan { seq: CycleNumber::new(9), ..plan.clone() };
    let unknown = OperatorAction::Approve { target: target_id("none"), plan: plan_digest(&plan) };
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 1, unknown)),
        Some(OperatorRefusal::UnknownTarget(target_id("none")))
    );
    let elsewhere = OperatorAction::Approve { target: target_id("dag"), plan: plan_digest(&plan) };
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_ANA, 2, elsewhere))),
        Some(ApprovalRefusal::NoneNeeded)
    );
    for request in [approve(&other), reject(&other)] {
        let counter = replicas.state.operator_state().request_counter(operator_key(OPERATOR_ANA)) + 1;
        let expected = Some(ApprovalRefusal::OtherPlan(plan_digest(&plan)));
        assert_eq!(
            approval_refusal_reason(operator_refusal(&replicas.submit_request(
                OPERATOR_ANA,
                counter,
                request
            ))),
            expected
        );
    }
    assert_eq!(replicas.target_modes()[1], Mode::Waiting);
    // The approval period starts when the plan is issued and includes its last instant.
    let end = START_SECS + 12 + APPROVAL_SECS;
    let mut in_time = replicas.clone();
    in_time.submit_all_clocks(end);
    in_time.submit_and_expect_ok(OPERATOR_BEA, 1, approve(&plan));
    assert_eq!(in_time.target_modes()[1], Mode::Act);
    assert_eq!(
        approval_refusal_reason(operator_refusal(&in_time.submit_request(OPERATOR_ANA, 9, approve(&plan)))),
        Some(ApprovalRefusal::Given)
    );
    assert_eq!(
        approval_refusal_reason(operator_refusal(&in_time.submit_request(OPERATOR_ANA, 10, reject(&plan)))),
        Some(ApprovalRefusal::Given)
    );
    replicas.submit_all_clocks(end + 1);
    let late = Some(ApprovalRefusal::TooLate(unix_secs(end)));
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 1, approve(&plan)))),
        late
    );
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 2, reject(&plan)))),
        late
    );
    assert_eq!(replicas.target_modes()[1], Mode::Waiting);
}

fn operator_key(operator: usize) -> quorate_types::KeyId {
    quorate_documents::fixtures::operator_keys()[operator].public().id()
}

/// Checks rule FOLD-G4.
#[test]
fn any_operator_can_reject_a_plan_awaiting_approval() {
    let (mut replicas, plan) = plan_needing_approvals(2, OwnersApproval::Optional);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, approve(&plan));
    let now = replicas.state.now();
    let applied = replicas.submit_and_expect_ok(OPERATOR_BOB, 1, reject(&plan));
    assert_eq!(derived_heads(&applied)[0].targets[1].mode, Mode::Waiting);
    assert_eq!(
        first_evaluated_effect(&[applied]),
        Some(PlanEffect::Inconclusive),
        "a rejected plan is never applied"
    );
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 1, approve(&plan)))),
        Some(ApprovalRefusal::Refused)
    );
    assert_eq!(replicas.target_modes()[1], Mode::Waiting);
    let closed = replicas.close_window_with_all_reports(101, &window_summary(&[("queue", 500)]));
    let pool = replicas.state.snapshot(&closed).targets[&target_id("pool")].clone();
    assert_eq!(pool.changing_until, None);
    assert_eq!(Some(pool.recent_plans[0].at), now, "cooldowns start at the rejection");
}

/// Checks rule FOLD-G5.
#[test]
fn a_plan_cannot_be_approved_after_a_stop() {
    let (mut replicas, plan) = plan_needing_approvals(1, OwnersApproval::Optional);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 1, approve(&plan)))),
        Some(ApprovalRefusal::Stopped)
    );
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, resume(&["pool"]));
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 2, approve(&plan)))),
        Some(ApprovalRefusal::Stopped)
    );
    assert_eq!(replicas.target_modes()[1], Mode::Waiting);
    // A stop after the approval puts the plan on hold, like any other plan.
    let (mut replicas, plan) = plan_needing_approvals(1, OwnersApproval::Optional);
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, approve(&plan));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
    assert_eq!(replicas.target_modes()[1], Mode::Hold);
}

/// Checks rule FOLD-G7.
#[test]
fn a_plan_stops_awaiting_approval_when_its_policy_changes() {
    let (mut replicas, plan) = plan_needing_approvals(1, OwnersApproval::Optional);
    let mut wanted = replicas.state.genesis().policies.clone();
    wanted[0].action.as_mut().expect("the policy has an action").cooldown = Millis::from_secs(61);
    let applied = replicas.change_policies(1, &wanted);
    assert_eq!(first_evaluated_effect(&[applied]), Some(PlanEffect::Inconclusive), "FOLD-F3");
    assert_eq!(
        approval_refusal_reason(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 9, approve(&plan)))),
        Some(ApprovalRefusal::Outdated)
    );
    let closed = replicas.close_window_with_all_reports(101, &window_summary(&[("queue", 500)]));
    assert_eq!(replicas.state.snapshot(&closed).awaiting.len(), 0);
}

/// Returns the first plan effect that was evaluated in these changes, if any.
fn first_evaluated_effect(applied: &[AppliedChanges]) -> Option<PlanEffect> {
    applied.iter().flat_map(|applied| &applied.changes).find_map(|change| {
        let FoldChange::EffectSettled { effect, .. } = change else { return None };
        Some(*effect)
    })
}

/// Checks rule FOLD-G6.
#[test]
fn a_plans_evaluation_period_starts_when_it_is_approved() {
    let (mut replicas, plan) = plan_needing_approvals(1, OwnersApproval::Optional);
    let window = |replicas: &mut FoldHarness, window: u64, value| {
        let seconds = (window + 1) * 10 + 2;
        let summary = window_summary(&[("queue", value)]);
        let applied: Vec<AppliedChanges> =
            (0..4).map(|replica| replicas.submit_report(replica, window, seconds, &summary)).collect();
        first_evaluated_effect(&applied)
    };
    // While the plan awaits approval, the queue grows from 200 to 500.
    for number in 101..110 {
        assert_eq!(window(&mut replicas, number, 500), None);
    }
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, approve(&plan));
    replicas.submit_receipt(&receipt(&plan, 1));
    // Agreed time is 1102 s, and the policy gives a plan 60 s to work. By then the queue is 300, which is
    // lower than at the approval.
    for number in 110..116 {
        assert_eq!(window(&mut replicas, number, 300), None, "{number}");
    }
    assert_eq!(
        window(&mut replicas, 116, 300),
        Some(PlanEffect::Inconclusive),
        "a shrinking queue is not a failure"
    );
}

/// Checks rule FOLD-G6.
#[test]
fn an_unapproved_plan_is_inconclusive_and_not_a_failure() {
    let (mut replicas, _) = plan_needing_approvals(2, OwnersApproval::Optional);
    let mut effect = None;
    let mut pool = None;
    for number in 101..140 {
        let closed = replicas.close_window_with_all_reports(number, &window_summary(&[("queue", 500)]));
        let snapshot = replicas.state.snapshot(&closed);
        let waits = snapshot.awaiting.get(&target_id("pool")).copied();
        let is_in_time = closed.closed_at <= unix_secs(START_SECS + 12 + APPROVAL_SECS);
        assert_eq!(
            waits,
            is_in_time.then_some(unix_secs(START_SECS + 12 + APPROVAL_SECS)),
            "window {number}"
        );
        let known = snapshot.targets[&target_id("pool")].clone();
        effect = effect.or(known.records.get("backlog").copied());
        pool = Some(known);
    }
    let record = effect.expect("the plan was evaluated");
    assert_eq!((record.inconclusive, record.failures_in_a_row), (1, 0));
    assert_eq!(pool.and_then(|pool| pool.failed), None);
}

/// Checks rule FOLD-U1.
#[test]
fn a_plan_cannot_be_approved_once_its_gauge_has_cleared() {
    for (queue, refusal) in [(51, None), (50, Some(ApprovalRefusal::Outdated))] {
        let (mut replicas, plan) = plan_needing_approvals(1, OwnersApproval::Optional);
        replicas.close_window_with_all_reports(101, &window_summary(&[("queue", queue)]));
        let applied = replicas.submit_request(OPERATOR_ANA, 1, approve(&plan));
        assert_eq!(approval_refusal_reason(operator_refusal(&applied)), refusal);
    }
}
