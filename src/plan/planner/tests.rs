//! Table tests of how policies respond to findings.

mod blast_radius;
mod changes;
mod fallbacks;
mod history;
mod properties;

use proptest::prelude::*;

use super::{PlanningResult, plan};
use crate::{
    ChangeLimit, HoldReason, PlanViolation, PolicyDecision, Precedence, QuietReason, ShadowReason, check,
    testing::{
        self, NOW, POOL, SWITCH, SnapshotMutation, TASKS_KIND, backlog_genesis, finding, genesis,
        high_risk_backlog_genesis, owner_name, point_interval, policy, recent_plan, short_name, snapshot,
        target, target_id, version_choice_kind, with_earlier_plans, with_targets_in_state,
    },
};
use quorate_documents::{
    advice::Advice,
    finding::{Finding, Interval, Symptom},
    genesis::{Genesis, MAX_PLAN_LIFETIME, PLAN_HISTORY_RETENTION},
    plan::{DesiredState, OnStale, Plan, PlanReason, VerifyOp},
    policy::{
        ActionKind, Approvals, BoundSource, Condition, DirectionLimits, DirectionState, Fallback, IfWorse,
        PolicyControls, PolicyMode, Risk, Target, TargetKind,
    },
    reading::IndicatorReading,
};
use quorate_knowledge::windows::snapshot::{
    AdviceRecord, Contradiction, FailedPlan, Finality, PendingAdvice, PendingEvaluation, RecentPlan,
    Snapshot, TrackRecord,
};
use quorate_types::{
    CycleNumber, Digest, Epoch, Millis, Quantity, ShortName, SourceId, UnixMillis, WindowIndex,
};

const PAUSED_DIRECTION: DirectionLimits =
    DirectionLimits { way: DirectionState::Paused, ..DirectionLimits::OPEN };

const fn with_dead_band(dead_band: u32) -> PolicyControls {
    let direction = DirectionLimits { dead_band, ..DirectionLimits::OPEN };
    PolicyControls { up: direction, down: direction, ..PolicyControls::ACTING }
}

const fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

fn decisions(planned: PlanningResult) -> Vec<PolicyDecision> {
    planned.report.policies.into_iter().map(|line| line.decision).collect()
}

fn held_decision(why: HoldReason) -> PolicyDecision {
    PolicyDecision::Held { why }
}

fn fired_decision(from: DesiredState, to: DesiredState, limited_by: Option<ChangeLimit>) -> PolicyDecision {
    PolicyDecision::Fired { target: target_id("pool"), from, to, limited_by }
}

/// Marks the pool's newest plan, made by the first policy, as having made things worse.
fn mark_plan_as_failed(made: DesiredState, back: DesiredState) -> SnapshotMutation {
    Box::new(move |snapshot| {
        let policy = Digest::of_value(&snapshot.genesis.policies[0]);
        for target in snapshot.targets.values_mut() {
            target.failed = Some(FailedPlan { policy, made, back });
        }
    })
}

#[test]
fn a_plan_has_all_fields_set_and_an_absolute_desired_state() {
    let genesis = backlog_genesis();
    let mut snapshot = snapshot(&genesis);
    let prev = Digest::of(b"the newest plan");
    let state = snapshot.targets.get_mut(&target_id("pool")).expect("the pool is there");
    (state.newest_plan, state.newest_seq) = (prev, CycleNumber::new(7));
    let findings = [finding("backlog", Symptom::Threshold)];
    let planned = plan(&snapshot, &findings);
    let [made] = planned.plans.as_slice() else { panic!("one plan, not {:?}", planned.plans) };
    assert_eq!((made.v, made.cluster, made.epoch), (1, snapshot.cluster, snapshot.epoch));
    assert_eq!((made.target.as_str(), made.seq, made.prev), ("pool", CycleNumber::new(42), prev));
    assert_eq!((made.issued_at, made.not_before), (NOW, NOW));
    assert_eq!(made.expires_at, NOW.plus(Millis::from_secs(900)));
    assert_eq!(
        (made.preconditions.state, made.desired, made.rollback),
        (slots_state(3), slots_state(6), slots_state(3))
    );
    assert_eq!(made.on_stale, OnStale::Hold);
    assert_eq!(made.policy, Digest::of_value(&genesis.policies[0]));
    assert_eq!(made.evidence, Digest::of_value(&(genesis.rules, &snapshot, findings.as_slice())));
    assert_eq!((made.verify.op, made.verify.value.value, made.verify.value.scale), (VerifyOp::AtMost, 5, 0));
    assert_eq!(made.verify.by, NOW.plus(Millis::from_secs(300)));
    assert_eq!(decisions(planned), [fired_decision(slots_state(3), slots_state(6), None)]);
}

#[test]
fn nothing_is_planned_for_a_target_that_operators_have_stopped() {
    let genesis = backlog_genesis();
    let mut snapshot = snapshot(&genesis);
    let by = vec!["ana".to_owned(), "bea".to_owned()];
    snapshot.stopped.insert(target_id("pool"), by.clone());
    let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
    assert_eq!(planned.plans, []);
    let decision = held_decision(HoldReason::Stopped { by });
    assert_eq!(decision.to_string(), "held: the target is stopped by ana, bea");
    assert_eq!(decisions(planned), [decision]);
}

#[test]
fn nothing_is_planned_or_rolled_back_while_the_metrics_contradict_the_agent() {
    let genesis = backlog_genesis();
    for failed in [false, true] {
        let mut snapshot = snapshot(&genesis);
        let policy = Digest::of_value(&genesis.policies[0]);
        let pool = snapshot.targets.get_mut(&target_id("pool")).expect("the pool is there");
        pool.failed = failed.then_some(FailedPlan { policy, made: slots_state(3), back: slots_state(4) });
        let findings = [finding("backlog", Symptom::Threshold)];
        assert_eq!(plan(&snapshot, &findings).plans.len(), 1);
        let contradiction = Contradiction { receipt: Digest::ZERO, seen: point_interval(5), since: NOW };
        snapshot.targets.get_mut(&target_id("pool")).expect("it is there").contradiction =
            Some(contradiction);
        let planned = plan(&snapshot, &findings);
        assert_eq!(planned.plans, []);
        let why = HoldReason::Contradicted { said: slots_state(3), seen: "5".to_owned(), since: NOW };
        assert_eq!(decisions(planned), [held_decision(why)]);
    }
}

#[test]
fn a_plans_success_criterion_follows_the_direction_of_the_threshold() {
    let mut genesis = backlog_genesis();
    let mut verify = |condition| {
        genesis.policies[0].condition = condition;
        let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Absence)]);
        planned.plans.first().map(|plan| (plan.verify.op, plan.verify.value.value))
    };
    let below = Condition::Threshold {
        side: quorate_documents::policy::ThresholdSide::Below,
        enter: Quantity::ONE,
        leave: Quantity::from_i64(9),
        hold: Millis::ZERO,
    };
    assert_eq!(verify(below), Some((VerifyOp::AtLeast, 9)));
    assert_eq!(verify(Condition::Absence { after_milli_intervals: 1500 }), Some((VerifyOp::Present, 0)));
}

/// Each row changes one input of a cycle in which the policy would fire, and gives the expected decision.
#[test]
fn a_policy_acts_only_on_its_own_proven_symptom() {
    let mut elsewhere = finding("backlog", Symptom::Threshold);
    elsewhere.window = WindowIndex::new(179);
    let rows: Vec<(&str, Vec<Finding>, SnapshotMutation, PolicyDecision)> = vec![
        ("nothing is found", vec![], Box::new(|_| {}), PolicyDecision::Quiet { why: QuietReason::NoSymptom }),
        (
            "another policy's symptom",
            vec![finding("other", Symptom::Threshold)],
            Box::new(|_| {}),
            PolicyDecision::Quiet { why: QuietReason::NoSymptom },
        ),
        (
            "an older window's",
            vec![elsewhere],
            Box::new(|_| {}),
            PolicyDecision::Quiet { why: QuietReason::NoSymptom },
        ),
        (
            "its series was never seen",
            vec![],
            Box::new(|snapshot| {
                snapshot.readings = vec![IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 }];
            }),
            PolicyDecision::Quiet { why: QuietReason::NeverSeen },
        ),
        (
            "disputed",
            vec![finding("backlog", Symptom::Disputed)],
            Box::new(|_| {}),
            held_decision(HoldReason::Disputed),
        ),
        (
            "unconfirmed",
            vec![finding("backlog", Symptom::Unconfirmed)],
            Box::new(|_| {}),
            held_decision(HoldReason::Unconfirmed),
        ),
        (
            "in a window that is not confirmed",
            vec![finding("backlog", Symptom::Threshold)],
            Box::new(|snapshot| snapshot.finality = Finality::Unconfirmed),
            held_decision(HoldReason::Unconfirmed),
        ),
        (
            "the snapshot lacks its target",
            vec![finding("backlog", Symptom::Threshold)],
            Box::new(|snapshot| snapshot.targets.clear()),
            held_decision(HoldReason::UnknownTarget),
        ),
    ];
    let genesis = backlog_genesis();
    for (what, findings, alter, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        alter(&mut snapshot);
        assert_eq!(decisions(plan(&snapshot, &findings)), [expected], "{what}");
    }
}

#[test]
fn an_absence_policy_reports_that_its_interval_is_not_learned() {
    let mut genesis = backlog_genesis();
    genesis.policies[0].condition = Condition::Absence { after_milli_intervals: 1500 };
    let mut snapshot = snapshot(&genesis);
    snapshot.readings = vec![IndicatorReading::NoSamples { since: Some(NOW), learned_interval_ms: 0 }];
    assert_eq!(
        decisions(plan(&snapshot, &[])),
        [PolicyDecision::Quiet { why: QuietReason::IntervalNotLearned }]
    );
}

#[test]
fn a_policy_without_an_action_produces_only_a_finding() {
    let mut genesis = backlog_genesis();
    genesis.policies[0].action = None;
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
    assert_eq!(decisions(planned), [PolicyDecision::Found]);
}

/// Starts from a cycle in which a high-risk policy has a finding, and its witness (a second policy that must
/// confirm the symptom) reads another owner's source. Each test case has a change to the genesis, the
/// witness's finding, and the expected decision.
#[test]
fn above_low_risk_a_policy_needs_findings_from_sources_of_two_owners() {
    let fires = || fired_decision(slots_state(3), slots_state(6), None);
    let unwitnessed = || PolicyDecision::Advised {
        target: target_id("pool"),
        from: slots_state(3),
        to: slots_state(6),
        limited_by: None,
        why: ShadowReason::Unwitnessed,
    };
    let waits = || held_decision(HoldReason::Unwitnessed { by: "complaints".to_owned() });
    type WitnessCase = (&'static str, fn(&mut Genesis), Option<Symptom>, PolicyDecision);
    let rows: [WitnessCase; 7] = [
        ("both agree", |_| {}, Some(Symptom::Threshold), fires()),
        ("the witness is silent", |_| {}, None, waits()),
        ("the witness is not sure", |_| {}, Some(Symptom::Disputed), waits()),
        (
            "of one owner",
            |genesis| genesis.sources[1].owner = owner_name(0),
            Some(Symptom::Absence),
            unwitnessed(),
        ),
        (
            "a source without an owner",
            |genesis| genesis.sources.truncate(1),
            Some(Symptom::Absence),
            unwitnessed(),
        ),
        (
            "of one owner, at low risk",
            |genesis| {
                genesis.sources[1].owner = owner_name(0);
                genesis.policies[0].action.as_mut().expect("it acts").risk = Risk::Low;
            },
            Some(Symptom::Threshold),
            fires(),
        ),
        (
            "with one approval where two are needed",
            |genesis| {
                let action = genesis.policies[0].action.as_mut().expect("it acts");
                action.controls.approvals.needed = 1;
            },
            Some(Symptom::Threshold),
            held_decision(HoldReason::Rejected { violations: vec![PlanViolation::Approvals] }),
        ),
    ];
    for (what, alter, seen, expected) in rows {
        let mut genesis = high_risk_backlog_genesis();
        alter(&mut genesis);
        let findings: Vec<Finding> = [("backlog", Some(Symptom::Threshold)), ("complaints", seen)]
            .into_iter()
            .filter_map(|(policy, symptom)| Some(finding(policy, symptom?)))
            .collect();
        let planned = plan(&snapshot(&genesis), &findings);
        assert_eq!(decisions(planned)[0], expected, "{what}");
    }
}

#[test]
fn a_plan_leaves_time_for_approvals_and_blocks_other_plans_that_need_approval() {
    let genesis = high_risk_backlog_genesis();
    let mut snapshot = snapshot(&genesis);
    let findings = [finding("backlog", Symptom::Threshold), finding("complaints", Symptom::Threshold)];
    let planned = plan(&snapshot, &findings);
    let made = planned.plans.first().expect("both agree");
    assert_eq!(made.verify.by, NOW.plus(Millis::from_secs(600 + 300)), "it is judged after its approvals");
    let until = NOW.plus(Millis::from_secs(10));
    snapshot.awaiting.insert(target_id("pool"), until);
    assert_eq!(decisions(plan(&snapshot, &findings))[0], held_decision(HoldReason::Awaiting { until }));
    // A plan that needs no approval does not wait.
    let quick = backlog_genesis();
    let mut quick = testing::snapshot(&quick);
    quick.awaiting.insert(target_id("pool"), until);
    assert_eq!(
        decisions(plan(&quick, &findings[..1])),
        [fired_decision(slots_state(3), slots_state(6), None)]
    );
}

/// The policy's cooldown is 300 s, the target's is 60 s, and the target gets 3 plans per hour.
#[test]
fn cooldowns_and_hourly_limits_delay_plans() {
    let in_secs = |secs| NOW.plus(Millis::from_secs(secs));
    let fires = fired_decision(slots_state(3), slots_state(6), None);
    let rows: [(&'static [(u64, &'static str)], PolicyDecision); 9] = [
        (&[(300, "backlog")], fires.clone()),
        (&[(299, "backlog")], held_decision(HoldReason::PolicyCooldown { until: in_secs(1) })),
        (
            &[(900, "backlog"), (100, "backlog")],
            held_decision(HoldReason::PolicyCooldown { until: in_secs(200) }),
        ),
        (&[(60, "other")], fires.clone()),
        (&[(59, "other")], held_decision(HoldReason::TargetCooldown { until: in_secs(1) })),
        (&[(1000, "other"), (900, "other")], fires.clone()),
        (
            &[(3000, "other"), (2000, "other"), (1000, "other")],
            held_decision(HoldReason::PlansPerHour { until: Some(in_secs(600)) }),
        ),
        (
            &[(3000, "a"), (2500, "a"), (2000, "a"), (1000, "a")],
            held_decision(HoldReason::PlansPerHour { until: Some(in_secs(1100)) }),
        ),
        (&[(3600, "other"), (2000, "other"), (1000, "other")], fires),
    ];
    let genesis = backlog_genesis();
    for (before, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        with_earlier_plans(before)(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
        assert_eq!(decisions(planned), [expected], "{before:?}");
    }
}

#[test]
fn a_target_with_zero_plans_per_hour_gets_no_plan() {
    let mut genesis = backlog_genesis();
    genesis.targets[0].plans_per_hour = 0;
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
    assert_eq!(decisions(planned), [held_decision(HoldReason::PlansPerHour { until: None })]);
}

#[test]
fn only_the_first_policy_for_a_target_makes_a_plan_in_a_cycle() {
    let policies = vec![
        policy("full", "pool", ActionKind::SetSlots(3)),
        policy("first", "pool", ActionKind::AddSlots(1)),
        policy("second", "pool", ActionKind::AddSlots(2)),
        policy("elsewhere", "switch", ActionKind::Pause),
    ];
    let genesis = genesis(vec![target("pool", POOL), target("switch", SWITCH)], policies);
    let findings: Vec<Finding> =
        genesis.policies.iter().map(|policy| finding(&policy.name, Symptom::Threshold)).collect();
    let planned = plan(&snapshot(&genesis), &findings);
    let targets: Vec<_> = planned.plans.iter().map(|plan| (plan.target.as_str(), plan.desired)).collect();
    assert_eq!(targets, [("pool", slots_state(4)), ("switch", DesiredState::Paused {})]);
    assert_eq!(
        decisions(planned)[..3],
        [
            held_decision(HoldReason::Noop),
            fired_decision(slots_state(3), slots_state(4), None),
            held_decision(HoldReason::TargetTaken {
                by: "first".to_owned(),
                wanted: slots_state(5),
                because: Precedence::StandsFirst,
            }),
        ]
    );
}

#[test]
fn a_plan_that_the_checker_refuses_appears_in_the_report() {
    let mut genesis = backlog_genesis();
    genesis.policies[0].action.as_mut().expect("the policy acts").expiry = Millis::ZERO;
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
    assert_eq!(planned.plans, []);
    assert_eq!(
        decisions(planned),
        [held_decision(HoldReason::Rejected { violations: vec![PlanViolation::Expiry] })]
    );
}

#[test]
fn a_threshold_with_too_many_digits_to_encode_produces_no_plan() {
    let mut genesis = backlog_genesis();
    genesis.policies[0].condition = Condition::Threshold {
        side: quorate_documents::policy::ThresholdSide::Above,
        enter: Quantity::from_nanos(i128::MAX),
        leave: Quantity::from_nanos(i128::MAX),
        hold: Millis::ZERO,
    };
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
    assert_eq!(decisions(planned), [held_decision(HoldReason::Unrepresentable)]);
}

fn shadow_decision(from: DesiredState, to: DesiredState, limited_by: Option<ChangeLimit>) -> PolicyDecision {
    PolicyDecision::Advised { target: target_id("pool"), from, to, limited_by, why: ShadowReason::Mode }
}

/// Each row has the shadow-mode plan that awaits evaluation, and whether a new one is issued. The policy
/// would go from 3 slots to 6.
#[test]
fn a_new_shadow_plan_is_issued_only_if_it_differs_from_the_pending_one() {
    let mut genesis = backlog_genesis();
    genesis.policies[0].action.as_mut().expect("it acts").controls = PolicyControls::default();
    let rows = [
        (None, true),
        (Some((slots_state(3), slots_state(6))), false),
        (Some((slots_state(3), slots_state(5))), true),
        (Some((slots_state(2), slots_state(6))), true),
    ];
    for (says, is_new) in rows {
        let mut snapshot = snapshot(&genesis);
        let standing = says.map(|(from, to)| PendingAdvice {
            seq: CycleNumber::new(7),
            digest: Digest::ZERO,
            by: NOW,
            from,
            to,
            newest_plan: Digest::ZERO,
            seen: Vec::new(),
        });
        let record = AdviceRecord { standing, ..AdviceRecord::default() };
        let pool = snapshot.targets.get_mut(&target_id("pool")).expect("the pool is there");
        pool.advice.insert("backlog".to_owned(), record);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
        assert_eq!((planned.plans.len(), planned.bundle.is_some()), (0, is_new), "{says:?}");
        let advised_plan = planned.advice.get("backlog").map(Advice::plan);
        assert_eq!(advised_plan.map(|plan| plan.desired), is_new.then_some(slots_state(6)), "{says:?}");
        assert_eq!(decisions(planned), [shadow_decision(slots_state(3), slots_state(6), None)]);
    }
}

#[test]
fn a_policys_controls_limit_its_plans() {
    let acting = PolicyControls::ACTING;
    let shadow = PolicyControls::default();
    let (up, down) = (
        PolicyControls { up: PAUSED_DIRECTION, ..acting },
        PolicyControls { down: PAUSED_DIRECTION, ..acting },
    );
    let (add, set) = (ActionKind::AddSlots, ActionKind::SetSlots);
    // Each row has the requested change from 3 slots (bounds 2 to 10, maximum step 4), the controls, and the
    // expected decision.
    let rows = [
        ("shadow advises", add(3), shadow, shadow_decision(slots_state(3), slots_state(6), None)),
        (
            "advice is clamped",
            set(9),
            shadow,
            shadow_decision(slots_state(3), slots_state(7), Some(ChangeLimit::TargetStep)),
        ),
        (
            "its own step",
            set(9),
            PolicyControls { max_step: Some(2), ..acting },
            fired_decision(slots_state(3), slots_state(5), Some(ChangeLimit::PolicyStep)),
        ),
        (
            "the target's step still applies",
            set(9),
            PolicyControls { max_step: Some(9), ..acting },
            fired_decision(slots_state(3), slots_state(7), Some(ChangeLimit::TargetStep)),
        ),
        ("paused up", add(1), up, held_decision(HoldReason::UpPaused)),
        ("paused up, goes down", add(-1), up, fired_decision(slots_state(3), slots_state(2), None)),
        ("paused down", set(2), down, held_decision(HoldReason::DownPaused)),
        ("paused down, goes up", set(4), down, fired_decision(slots_state(3), slots_state(4), None)),
        (
            "shadow and paused",
            add(1),
            PolicyControls { up: PAUSED_DIRECTION, ..shadow },
            held_decision(HoldReason::UpPaused),
        ),
    ];
    for (what, change, controls, expected) in rows {
        let mut genesis = genesis(vec![target("pool", POOL)], vec![policy("backlog", "pool", change)]);
        genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
        let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
        let is_plan = matches!(expected, PolicyDecision::Fired { .. });
        assert_eq!(planned.plans.len(), usize::from(is_plan), "{what}");
        assert_eq!(decisions(planned), [expected], "{what}");
    }
}

#[test]
fn a_shadow_policy_blocks_no_other_policy_and_stays_within_its_limits() {
    let policies = vec![
        policy("first", "pool", ActionKind::AddSlots(1)),
        policy("second", "pool", ActionKind::AddSlots(2)),
    ];
    let mut genesis = genesis(vec![target("pool", POOL)], policies);
    genesis.policies[0].action.as_mut().expect("it acts").controls = PolicyControls::default();
    let findings = ["first", "second"].map(|name| finding(name, Symptom::Threshold));
    let planned = plan(&snapshot(&genesis), &findings);
    let expected = [
        shadow_decision(slots_state(3), slots_state(4), None),
        fired_decision(slots_state(3), slots_state(5), None),
    ];
    assert_eq!(decisions(planned), expected);
    // A plan that violates any invariant besides the shadow one does not become advice.
    genesis.policies[0].action.as_mut().expect("it acts").expiry = Millis::ZERO;
    let planned = plan(&snapshot(&genesis), &findings);
    assert_eq!(
        decisions(planned)[0],
        held_decision(HoldReason::Rejected { violations: vec![PlanViolation::Expiry] })
    );
}
