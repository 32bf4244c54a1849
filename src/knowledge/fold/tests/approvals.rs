//! Tests for approving and rejecting plans, and for the impact on heads and plan evaluation (rules FOLD-G1 to
//! FOLD-G7).

use super::{
    operators::{ANA, BEA, BOB, plan_refusal, refused, resume, stop},
    *,
};
use crate::{
    log::{
        change::Effect,
        refusal::{NotAwaited, OperatorRefusal},
    },
    operator_request::OperatorAction,
};
use quorate_documents::policy::{Approvals, OwnersApproval};

/// The time that operators have to approve a plan, in seconds.
const TIME: u64 = 300;

/// Logs a first plan for owner-0's pool, under a policy that requires `needed` approvals.
fn asking(needed: u32, of_owner: OwnersApproval) -> (Replicas, Plan) {
    let mut genesis = genesis();
    let action = genesis.policies[0].action.as_mut().expect("the policy has an action");
    action.verify_within = Millis::from_secs(60);
    action.controls.approvals = Approvals { needed, within: Millis::from_secs(TIME), of_owner };
    let mut replicas = Replicas::with(4, genesis);
    replicas.all_tick(BEGIN);
    replicas.full_window(100, &summary(&[("queue", 200)]));
    let verify_by = at(BEGIN + 12 + TIME + 60);
    let mut plan = plan(&replicas.state, 1, Digest::ZERO, BEGIN + 12);
    plan.verify.by = verify_by;
    let logged = replicas.log(&plan);
    assert_eq!(plan_refusal(&logged), None);
    let expected = if needed > 0 { Mode::Waiting } else { Mode::Act };
    assert_eq!(heads(&logged)[0].targets[1].mode, expected);
    (replicas, plan)
}

fn approve(plan: &Plan) -> OperatorAction {
    OperatorAction::Approve { target: plan.target.clone(), plan: digest(plan) }
}

fn reject(plan: &Plan) -> OperatorAction {
    OperatorAction::Reject { target: plan.target.clone(), plan: digest(plan) }
}

#[expect(clippy::needless_pass_by_value, reason = "callers pass a return value directly")]
fn why(refusal: Option<OperatorRefusal>) -> Option<NotAwaited> {
    match refusal {
        Some(OperatorRefusal::NotAwaited { why, .. }) => Some(why),
        _ => None,
    }
}

/// FOLD-G1 and FOLD-G3.
#[test]
fn a_plan_acts_once_operators_of_enough_owners_have_approved_it() {
    use OwnersApproval::{Optional, Required};
    // Each row: the number of approvals needed, whether the pool's owner must approve, and the approving
    // operators with the mode after each approval. `None` means that the approval is refused because that
    // owner has already approved.
    type Steps<'a> = &'a [(usize, Option<Mode>)];
    let rows: [(u32, OwnersApproval, Steps<'_>); 6] = [
        (1, Optional, &[(BEA, Some(Mode::Act))]),
        (1, Required, &[(BEA, Some(Mode::Waiting)), (BOB, None), (ANA, Some(Mode::Act))]),
        (1, Required, &[(ANA, Some(Mode::Act))]),
        (2, Optional, &[(BEA, Some(Mode::Waiting)), (BOB, None), (BEA, None), (ANA, Some(Mode::Act))]),
        (2, Required, &[(ANA, Some(Mode::Waiting)), (BOB, Some(Mode::Act))]),
        (3, Optional, &[(ANA, Some(Mode::Waiting)), (BOB, Some(Mode::Waiting)), (BEA, None)]),
    ];
    for (needed, of_owner, steps) in rows {
        let (mut replicas, plan) = asking(needed, of_owner);
        for (counter, (operator, expected)) in (1..).zip(steps) {
            let what = format!("{needed} {of_owner:?}, step {counter}");
            let applied = replicas.ask(*operator, counter, approve(&plan));
            match expected {
                Some(mode) => {
                    assert_eq!(refused(&applied), None, "{what}");
                    let line = &heads(&applied)[0].targets[1];
                    assert_eq!((line.mode, line.plan), (*mode, digest(&plan)), "{what}: a head follows");
                }
                None => {
                    let refusal = refused(&applied);
                    let is_known = matches!(refusal, Some(OperatorRefusal::OwnerHasApproved { .. }));
                    assert!(is_known, "{what}: {refusal:?}");
                    assert_eq!(replicas.modes()[1], Mode::Waiting, "{what}");
                }
            }
        }
    }
}

/// FOLD-G1.
#[test]
fn a_plan_that_takes_another_back_waits_for_nobody() {
    let (mut replicas, plan) = asking(2, OwnersApproval::Optional);
    replicas.cycles_until(2);
    let back = Plan {
        seq: CycleNumber::new(2),
        prev: digest(&plan),
        issued_at: at(BEGIN + 22),
        not_before: at(BEGIN + 22),
        reason: Reason::Rollback,
        ..plan
    };
    let logged = replicas.log(&back);
    assert_eq!((plan_refusal(&logged), replicas.modes()[1]), (None, Mode::Act));
}

/// FOLD-G2.
#[test]
fn a_word_that_is_late_or_about_another_plan_changes_nothing_and_says_why() {
    let (mut replicas, plan) = asking(1, OwnersApproval::Optional);
    let other = Plan { seq: CycleNumber::new(9), ..plan.clone() };
    let unknown = OperatorAction::Approve { target: target_id("none"), plan: digest(&plan) };
    assert_eq!(
        refused(&replicas.ask(ANA, 1, unknown)),
        Some(OperatorRefusal::UnknownTarget(target_id("none")))
    );
    let elsewhere = OperatorAction::Approve { target: target_id("dag"), plan: digest(&plan) };
    assert_eq!(why(refused(&replicas.ask(ANA, 2, elsewhere))), Some(NotAwaited::NoneNeeded));
    for request in [approve(&other), reject(&other)] {
        let counter = replicas.state.operations().counter(operator_key(ANA)) + 1;
        let expected = Some(NotAwaited::OtherPlan(digest(&plan)));
        assert_eq!(why(refused(&replicas.ask(ANA, counter, request))), expected);
    }
    assert_eq!(replicas.modes()[1], Mode::Waiting);
    // The approval period starts when the plan is issued and includes its last instant.
    let end = BEGIN + 12 + TIME;
    let mut in_time = replicas.clone();
    in_time.all_tick(end);
    in_time.order(BEA, 1, approve(&plan));
    assert_eq!(in_time.modes()[1], Mode::Act);
    assert_eq!(why(refused(&in_time.ask(ANA, 9, approve(&plan)))), Some(NotAwaited::Given));
    assert_eq!(why(refused(&in_time.ask(ANA, 10, reject(&plan)))), Some(NotAwaited::Given));
    replicas.all_tick(end + 1);
    let late = Some(NotAwaited::TooLate(at(end)));
    assert_eq!(why(refused(&replicas.ask(BEA, 1, approve(&plan)))), late);
    assert_eq!(why(refused(&replicas.ask(BEA, 2, reject(&plan)))), late);
    assert_eq!(replicas.modes()[1], Mode::Waiting);
}

fn operator_key(operator: usize) -> quorate_types::KeyId {
    quorate_documents::fixtures::operator_keys()[operator].public().id()
}

/// FOLD-G4.
#[test]
fn any_one_operator_withdraws_a_plan_that_waits() {
    let (mut replicas, plan) = asking(2, OwnersApproval::Optional);
    replicas.order(ANA, 1, approve(&plan));
    let now = replicas.state.now();
    let applied = replicas.order(BOB, 1, reject(&plan));
    assert_eq!(heads(&applied)[0].targets[1].mode, Mode::Waiting);
    assert_eq!(settled(&[applied]), Some(Effect::Inconclusive), "a rejected plan is never applied");
    assert_eq!(why(refused(&replicas.ask(BEA, 1, approve(&plan)))), Some(NotAwaited::Refused));
    assert_eq!(replicas.modes()[1], Mode::Waiting);
    let closed = replicas.full_window(101, &summary(&[("queue", 500)]));
    let pool = replicas.state.snapshot(&closed).targets[&target_id("pool")].clone();
    assert_eq!(pool.changing_until, None);
    assert_eq!(Some(pool.recent_plans[0].at), now, "cooldowns start at the rejection");
}

/// FOLD-G5.
#[test]
fn after_a_stop_no_approval_lets_the_plan_through() {
    let (mut replicas, plan) = asking(1, OwnersApproval::Optional);
    replicas.order(ANA, 1, stop(&["pool"]));
    assert_eq!(why(refused(&replicas.ask(BEA, 1, approve(&plan)))), Some(NotAwaited::Stopped));
    replicas.order(ANA, 2, resume(&["pool"]));
    assert_eq!(why(refused(&replicas.ask(BEA, 2, approve(&plan)))), Some(NotAwaited::Stopped));
    assert_eq!(replicas.modes()[1], Mode::Hold);
    // A stop after the approval puts the plan on hold, like any other plan.
    let (mut replicas, plan) = asking(1, OwnersApproval::Optional);
    replicas.order(BEA, 1, approve(&plan));
    replicas.order(ANA, 1, stop(&["pool"]));
    assert_eq!(replicas.modes()[1], Mode::Hold);
}

/// FOLD-G7.
#[test]
fn a_plan_whose_policy_is_gone_waits_no_more() {
    let (mut replicas, plan) = asking(1, OwnersApproval::Optional);
    let mut wanted = replicas.state.genesis().policies.clone();
    wanted[0].action.as_mut().expect("the policy has an action").cooldown = Millis::from_secs(61);
    let applied = replicas.change_policies(1, &wanted);
    assert_eq!(settled(&[applied]), Some(Effect::Inconclusive), "FOLD-F3");
    assert_eq!(why(refused(&replicas.ask(BEA, 9, approve(&plan)))), Some(NotAwaited::Outdated));
    let closed = replicas.full_window(101, &summary(&[("queue", 500)]));
    assert_eq!(replicas.state.snapshot(&closed).awaiting.len(), 0);
}

/// Returns the first plan effect that these commands settled, if any.
fn settled(applied: &[Applied]) -> Option<Effect> {
    applied.iter().flat_map(|applied| &applied.changes).find_map(|change| {
        let Change::EffectSettled { effect, .. } = change else { return None };
        Some(*effect)
    })
}

/// FOLD-G6.
#[test]
fn an_approved_plan_is_judged_from_its_approval_on() {
    let (mut replicas, plan) = asking(1, OwnersApproval::Optional);
    let window = |replicas: &mut Replicas, window: u64, value| {
        let seconds = (window + 1) * 10 + 2;
        let summary = summary(&[("queue", value)]);
        let applied: Vec<Applied> =
            (0..4).map(|replica| replicas.report(replica, window, seconds, &summary)).collect();
        settled(&applied)
    };
    // While the plan awaits approval, the queue grows from 200 to 500.
    for number in 101..110 {
        assert_eq!(window(&mut replicas, number, 500), None);
    }
    replicas.order(BEA, 1, approve(&plan));
    replicas.answer(&receipt(&plan, 1));
    // Agreed time is 1102 s, and the policy gives a plan 60 s to work. By then the queue is 300, which is
    // lower than at the approval.
    for number in 110..116 {
        assert_eq!(window(&mut replicas, number, 300), None, "{number}");
    }
    assert_eq!(
        window(&mut replicas, 116, 300),
        Some(Effect::Inconclusive),
        "a shrinking queue is not a failure"
    );
}

/// FOLD-G6.
#[test]
fn a_plan_that_nobody_approved_is_judged_inconclusive_and_counts_as_no_failure() {
    let (mut replicas, _) = asking(2, OwnersApproval::Optional);
    let mut effect = None;
    let mut pool = None;
    for number in 101..140 {
        let closed = replicas.full_window(number, &summary(&[("queue", 500)]));
        let snapshot = replicas.state.snapshot(&closed);
        let waits = snapshot.awaiting.get(&target_id("pool")).copied();
        let is_in_time = closed.closed_at <= at(BEGIN + 12 + TIME);
        assert_eq!(waits, is_in_time.then_some(at(BEGIN + 12 + TIME)), "window {number}");
        let known = snapshot.targets[&target_id("pool")].clone();
        effect = effect.or(known.records.get("backlog").copied());
        pool = Some(known);
    }
    let record = effect.expect("the plan was evaluated");
    assert_eq!((record.inconclusive, record.failures_in_a_row), (1, 0));
    assert_eq!(pool.and_then(|pool| pool.failed), None);
}
