//! Tests for who may change the policies, and which state is preserved for unchanged policies (rules FOLD-O13
//! to FOLD-O16 and FOLD-F1 to FOLD-F4).

use super::{
    operators::{bind_agent_key, numbered_agent_key, operator_refusal, stop},
    *,
};
use crate::{
    fold::required_owner_count,
    log::{
        change::{PlanEffect, PolicyChange},
        refusal::{OperatorRefusal, PlanRefusal},
    },
    operator_request::{OperatorAction, OperatorRequest, policy_list::PolicyList},
    windows::snapshot::TrackRecord,
};
use quorate_documents::{
    fixtures::operator_keys,
    genesis::policies_digest,
    policy::{Approvals, OwnersApproval},
};
use quorate_types::KeyId;

const OPERATOR_ANA: usize = 0;
const OPERATOR_BEA: usize = 1;
const OPERATOR_BOB: usize = 2;

/// Returns a request that replaces the current policies with `wanted`.
pub(super) fn policy_change_request(state: &ReplicatedState, wanted: &[Policy]) -> OperatorAction {
    let in_force = &state.genesis().policies;
    OperatorAction::ChangePolicies {
        in_force: policies_digest(in_force),
        policies: PolicyList::from_difference(in_force, wanted),
        targets: None,
        sources: None,
        times: None,
    }
}

fn policy_change(applied: &AppliedChanges) -> Option<&PolicyChange> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::PoliciesChanged(change) = change else { return None };
        Some(&**change)
    })
}

/// Returns the test genesis's policies in reverse order, with one extra policy inserted between them that
/// reads a different series.
fn reordered_and_extended_policies() -> Vec<Policy> {
    let [backlog, silence] = <[Policy; 2]>::try_from(genesis().policies).expect("there are two");
    let new =
        Policy { name: "new".to_owned(), indicator: indicator("idle"), action: None, ..backlog.clone() };
    vec![silence, new, backlog]
}

impl FoldHarness {
    fn policies(&self) -> &[Policy] {
        &self.state.genesis().policies
    }

    fn submit_with_expiry(
        &mut self,
        operator: usize,
        counter: u64,
        seconds: u64,
        request: OperatorAction,
    ) -> AppliedChanges {
        let signed =
            OperatorRequest { expires_at: unix_secs(seconds), ..self.build_request(request, counter) };
        let envelope = signed.sign(&operator_keys()[operator]).to_json();
        self.apply(ControlCommand::OperatorRequest { envelope })
    }

    fn pending_signer_keys(&self) -> Vec<KeyId> {
        self.state.operator_state().policies().pending_signatures().map(|(key, _)| key).collect()
    }

    /// Changes the policies to `wanted`, with requests from operators of both owners.
    pub(super) fn change_policies(&mut self, counter: u64, wanted: &[Policy]) -> AppliedChanges {
        let request = policy_change_request(&self.state, wanted);
        assert_eq!(operator_refusal(&self.submit_request(OPERATOR_ANA, counter, request.clone())), None);
        let applied = self.submit_request(OPERATOR_BEA, counter, request);
        assert_eq!(operator_refusal(&applied), None);
        applied
    }
}

#[test]
fn rules_version_2_refuses_an_inactivity_policy_without_consuming_the_request_counter() {
    let mut wanted = genesis().policies;
    wanted[1].condition = Condition::Inactivity { after_milli_intervals: 3_000 };
    wanted[1].indicator.statistic = Statistic::Increase;
    let mut replicas = FoldHarness::with_genesis(4, Genesis { rules: Rules::Two, ..genesis() });
    let before = replicas.state.operator_state().clone();
    let request = policy_change_request(&replicas.state, &wanted);
    assert!(matches!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 1, request)),
        Some(OperatorRefusal::NotVerified(_))
    ));
    assert_eq!(*replicas.state.operator_state(), before, "the previous release cannot decode the request");

    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.change_policies(1, &wanted);
    assert_eq!(replicas.policies(), wanted);
}

/// Checks rule FOLD-O13.
#[test]
fn a_change_must_be_based_on_the_current_policies_and_produce_a_valid_genesis() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let in_force = policies_digest(replicas.policies());
    let twice =
        vec![reordered_and_extended_policies()[0].clone(), reordered_and_extended_policies()[0].clone()];
    let mut elsewhere = reordered_and_extended_policies();
    elsewhere[2].action.as_mut().expect("the policy has an action").target = target_id("nowhere");
    let mut unnamed = reordered_and_extended_policies();
    unnamed[1].name = "x".repeat(65);
    let mut unapproved = reordered_and_extended_policies();
    unapproved[2].action.as_mut().expect("the policy has an action").controls.approvals =
        Approvals { needed: 3, within: Millis::from_secs(60), of_owner: OwnersApproval::Optional };
    let two_of_one =
        PolicyList::from_difference(&reordered_and_extended_policies(), &reordered_and_extended_policies());
    type RefusalMatcher = fn(&OperatorRefusal) -> bool;
    let cases: [(&str, OperatorAction, RefusalMatcher); 7] = [
        (
            "based on other policies",
            OperatorAction::ChangePolicies {
                in_force: Digest::ZERO,
                policies: PolicyList::from_difference(&[], &reordered_and_extended_policies()),
                targets: None,
                sources: None,
                times: None,
            },
            |why| matches!(why, OperatorRefusal::OtherPolicies { named: Digest::ZERO, .. }),
        ),
        (
            "with an index that is out of range",
            OperatorAction::ChangePolicies {
                in_force,
                policies: two_of_one,
                targets: None,
                sources: None,
                times: None,
            },
            |why| matches!(why, OperatorRefusal::BadPolicies(_)),
        ),
        (
            "with one name twice",
            policy_change_request(&replicas.state, &twice),
            |why| matches!(why, OperatorRefusal::BadPolicies(why) if why.contains("must be unique")),
        ),
        (
            "with an unknown target",
            policy_change_request(&replicas.state, &elsewhere),
            |why| matches!(why, OperatorRefusal::BadPolicies(why) if why.contains("nowhere")),
        ),
        (
            "with more approvals than there are owners",
            policy_change_request(&replicas.state, &unapproved),
            |why| matches!(why, OperatorRefusal::BadPolicies(why) if why.contains("approv")),
        ),
        ("with a name that is too long", policy_change_request(&replicas.state, &unnamed), |why| {
            matches!(why, OperatorRefusal::BadPolicies(_))
        }),
        (
            "identical to the current policies",
            policy_change_request(&replicas.state, &genesis().policies),
            |why| *why == OperatorRefusal::NothingChanges,
        ),
    ];
    for ((what, request, expected), counter) in cases.into_iter().zip(1..) {
        let why = operator_refusal(&replicas.submit_request(OPERATOR_ANA, counter, request)).expect(what);
        assert!(expected(&why), "{what}: {why}");
        assert_eq!(
            (replicas.pending_signer_keys().len(), replicas.policies()),
            (0, &genesis().policies[..]),
            "{what}"
        );
    }
}

/// Checks rule FOLD-O15.
#[test]
fn policies_take_effect_once_operators_of_enough_owners_sign_the_same_ones() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let (wanted, before) = (reordered_and_extended_policies(), genesis().policies);
    let swapped: Vec<Policy> = wanted.iter().rev().cloned().collect();
    let request = |replicas: &FoldHarness| policy_change_request(&replicas.state, &wanted);
    // The change takes effect only when operators of two owners request the same list.
    let asked = request(&replicas);
    assert!(policy_change(&replicas.submit_request(OPERATOR_BEA, 1, asked.clone())).is_none());
    assert!(
        policy_change(&replicas.submit_request(OPERATOR_BOB, 1, asked.clone())).is_none(),
        "both act for one owner"
    );
    let other_order = policy_change_request(&replicas.state, &swapped);
    assert!(
        policy_change(&replicas.submit_request(OPERATOR_ANA, 1, other_order)).is_none(),
        "the order counts"
    );
    assert_eq!((replicas.pending_signer_keys().len(), replicas.policies()), (3, &before[..]));
    let applied = replicas.submit_request(OPERATOR_ANA, 2, asked);
    let reported = policy_change(&applied).expect("operators of two owners have signed");
    assert_eq!((&reported.before, &reported.after), (&before, &wanted));
    assert_eq!(reported.signed_by.keys().collect::<Vec<_>>(), ["ana", "bea", "bob"]);
    assert_eq!((replicas.pending_signer_keys().len(), replicas.policies()), (0, &wanted[..]));
    let adopted =
        replicas.state.operator_state().policies().latest_adoption().expect("the policies were changed");
    assert_eq!((adopted.at, adopted.requests.len()), (replicas.state.now(), 3));
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_BEA, 2, request(&replicas))),
        Some(OperatorRefusal::NothingChanges)
    );
}

/// Checks rule FOLD-O15.
#[test]
fn changing_a_policy_needs_at_least_as_many_owners_as_approving_its_plans() {
    let (operators, mut policies) = (operators(), genesis().policies);
    assert_eq!(required_owner_count(&operators, &policies), 2, "the same threshold as for the root");
    policies[0].action.as_mut().expect("the policy has an action").controls.approvals.needed = 3;
    assert_eq!(required_owner_count(&operators, &policies), 3);
}

/// Checks rules FOLD-O14 and FOLD-O16.
#[test]
fn a_signature_stops_counting_when_it_expires_is_withdrawn_or_is_replaced() {
    let wanted = reordered_and_extended_policies();
    let fewer = &genesis().policies[..1];
    type StepBetweenSignatures = fn(&mut FoldHarness, OperatorAction);
    let cases: [(&str, StepBetweenSignatures, bool); 5] = [
        ("nothing between", |_, _| {}, true),
        ("the signature expires", |replicas, _| drop(replicas.submit_all_clocks(START_SECS + 61)), false),
        (
            "the signature is withdrawn",
            |replicas, _| drop(replicas.submit_request(OPERATOR_ANA, 2, OperatorAction::WithdrawPolicies {})),
            false,
        ),
        (
            "the operator signs other policies",
            |replicas, other| drop(replicas.submit_request(OPERATOR_ANA, 2, other)),
            false,
        ),
        (
            "another operator withdraws nothing",
            |replicas, _| {
                let refusal = operator_refusal(&replicas.submit_request(
                    OPERATOR_BOB,
                    2,
                    OperatorAction::WithdrawPolicies {},
                ));
                assert_eq!(refusal, Some(OperatorRefusal::NothingSigned));
            },
            true,
        ),
    ];
    for (what, between, counts) in cases {
        let mut replicas = FoldHarness::with_agreed_time(4);
        let (request, other) =
            (policy_change_request(&replicas.state, &wanted), policy_change_request(&replicas.state, fewer));
        replicas.submit_with_expiry(OPERATOR_ANA, 1, START_SECS + 60, request.clone());
        between(&mut replicas, other);
        assert_eq!(
            policy_change(&replicas.submit_request(OPERATOR_BEA, 1, request)).is_some(),
            counts,
            "{what}"
        );
    }
}

/// Checks rule FOLD-O14.
#[test]
fn a_pending_signature_is_dropped_when_the_policies_change() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let late = policy_change_request(&replicas.state, &genesis().policies[..1]);
    replicas.submit_request(OPERATOR_BOB, 1, late.clone());
    replicas.change_policies(1, &reordered_and_extended_policies());
    assert_eq!(replicas.pending_signer_keys(), []);
    let why = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 2, late))
        .expect("the request is based on the old policies");
    assert!(matches!(why, OperatorRefusal::OtherPolicies { .. }), "{why}");
}

/// Checks rule FOLD-F1.
#[test]
fn readings_are_preserved_for_an_unchanged_indicator_and_start_empty_for_a_new_one() {
    let mut replicas = FoldHarness::under_rules_3(4);
    let seen = window_summary(&[("queue", 60), ("heartbeat", 1), ("idle", 5)]);
    let nothing = window_summary(&[]);
    replicas.close_window_with_all_reports(100, &seen);
    replicas.close_window_with_all_reports(101, &seen);
    replicas.change_policies(1, &reordered_and_extended_policies());
    let closed = replicas.close_window_with_all_reports(102, &nothing);
    let [heartbeat, idle, queue] = closed.readings[..] else { panic!("three policies: {closed:?}") };
    assert!(matches!(heartbeat, IndicatorReading::Held { .. }), "{heartbeat:?}");
    assert_eq!(
        idle,
        IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 },
        "no earlier policy read this series"
    );
    assert!(matches!(queue, IndicatorReading::Held { .. }), "{queue:?}");
}

/// Checks rules FOLD-P1, FOLD-F3 and FOLD-F4.
#[test]
fn plans_of_a_removed_policy_are_refused_or_become_inconclusive() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let first = plan(&replicas.state, 1, Digest::ZERO, 1012);
    replicas.log_plan(&first);
    replicas.submit_receipt(&receipt(&first, 1));
    let next = Plan { prev: plan_digest(&first), seq: CycleNumber::new(2), ..first.clone() };
    // The policy only moves to another index, so its plan still awaits evaluation.
    let applied = replicas.change_policies(1, &reordered_and_extended_policies());
    assert!(
        matches!(applied.changes[..], [_, FoldChange::PoliciesChanged(_), FoldChange::HeadDerived(_)]),
        "{applied:?}"
    );
    let closed = replicas.close_window_with_all_reports(101, &window_summary(&[("queue", 200)]));
    let pool = |replicas: &FoldHarness, closed: &MergedWindow| {
        replicas.state.snapshot(closed).targets[&target_id("pool")].clone()
    };
    assert_eq!(pool(&replicas, &closed).judging.map(|judging| judging.policy), Some("backlog".to_owned()));
    replicas.close_window_with_all_reports(102, &window_summary(&[("queue", 200)]));
    let closed = replicas.close_window_with_all_reports(103, &window_summary(&[("queue", 200)]));
    let known = pool(&replicas, &closed);
    assert_eq!(
        known.records["backlog"],
        TrackRecord { worse: 1, failures_in_a_row: 1, ..TrackRecord::default() }
    );
    assert!(known.failed.is_some());
    // One setting of the policy changes while a second plan awaits evaluation.
    let second = Plan {
        issued_at: unix_secs(1042),
        verify: PlanVerification { by: unix_secs(1100), ..next.verify.clone() },
        ..next
    };
    assert_eq!(plan_refusal(&replicas.log_plan(&second)), None);
    let mut wanted = reordered_and_extended_policies();
    wanted[2].action.as_mut().expect("the policy has an action").cooldown = Millis::from_secs(61);
    let applied = replicas.change_policies(2, &wanted);
    let settled = applied.changes.iter().any(|change| {
        matches!(change, FoldChange::EffectSettled { seq, effect: PlanEffect::Inconclusive, .. } if *seq == second.seq)
    });
    assert!(settled, "FOLD-F3: {:?}", applied.changes);
    let closed = replicas.close_window_with_all_reports(104, &window_summary(&[("queue", 200)]));
    let known = pool(&replicas, &closed);
    assert_eq!((known.records.len(), known.failed, known.judging), (0, None, None), "FOLD-F4");
    assert_eq!(known.recent_plans.len(), 2, "the old policy's plans still count towards the limits");
    let third =
        Plan { prev: plan_digest(&second), seq: CycleNumber::new(5), issued_at: unix_secs(1052), ..second };
    assert_eq!(plan_refusal(&replicas.log_plan(&third)), Some(&PlanRefusal::UnknownPolicy), "FOLD-P1");
}

#[test]
fn stops_and_key_bindings_survive_a_policy_change() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_request(OPERATOR_BEA, 1, stop(&["pool"]));
    replicas.submit_request(OPERATOR_ANA, 1, bind_agent_key("pool", &numbered_agent_key(1)));
    replicas.change_policies(2, &reordered_and_extended_policies());
    let permit = replicas.state.operator_state().target(1).expect("the pool");
    assert!(permit.is_stopped() && permit.bound_agent_keys().count() == 2);
}

/// Checks rule FOLD-F4.
#[test]
fn a_harmful_plan_is_still_rolled_back_after_its_policy_gets_new_timing() {
    for changed_after in [101, 103] {
        let mut replicas = FoldHarness::with_agreed_time(4);
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
        let first = plan(&replicas.state, 1, Digest::ZERO, 1012);
        replicas.log_plan(&first);
        replicas.submit_receipt(&receipt(&first, 1));
        let mut wanted = reordered_and_extended_policies();
        wanted[2].action.as_mut().expect("the policy has an action").cooldown = Millis::from_secs(59);
        for window in 101..=103 {
            replicas.close_window_with_all_reports(window, &window_summary(&[("queue", 200)]));
            if window == changed_after {
                replicas.change_policies(1, &wanted);
            }
        }
        let failed = replicas.state.target(1).and_then(|pool| pool.failed.as_ref());
        assert_eq!(failed.map(|failed| failed.policy), Some(Digest::of_value(&wanted[2])), "{changed_after}");
    }
}
