//! Tests each invariant with plans that violate only that invariant.

use super::PlanViolation;
use crate::{
    plan,
    testing::{
        self, NOW, POOL, SnapshotMutation, TASKS_KIND, backlog_genesis, finding, genesis,
        high_risk_backlog_genesis, owner_name, point_interval, policy, recent_plan, short_name, snapshot,
        target, target_id, version_choice_kind, with_earlier_plans, with_targets_in_state,
    },
};
use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::Genesis,
    plan::{DesiredState, Limits, Plan, PlanReason},
    policy::{
        ActionKind, DirectionLimits, DirectionState, IfWorse, PolicyAction, PolicyControls, PolicyMode, Risk,
        TargetKind,
    },
};
use quorate_knowledge::windows::snapshot::{
    Contradiction, FailedPlan, Finality, PendingEvaluation, Snapshot, TrackRecord,
};
use quorate_types::{CycleNumber, Digest, Epoch, Millis, WindowIndex};

const PAUSED_LIMITS: DirectionLimits =
    DirectionLimits { way: DirectionState::Paused, ..DirectionLimits::OPEN };

const fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

/// Returns a valid plan for tests to corrupt: 3 slots to 6, with bounds of 2 to 10 and a maximum step of 4.
fn valid_plan() -> Plan {
    let genesis = backlog_genesis();
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
    planned.plans.into_iter().next().expect("the policy fires")
}

/// Runs the checker with findings that justify the plans of every policy.
fn check(plan: &Plan, snapshot: &Snapshot<'_>) -> Result<(), Vec<PlanViolation>> {
    let found = [Symptom::Threshold, Symptom::Blind];
    let policies = snapshot.genesis.policies.iter();
    let findings: Vec<Finding> =
        policies.flat_map(|policy| found.map(|symptom| finding(&policy.name, symptom))).collect();
    super::check(plan, snapshot, &findings)
}

type PlanMutation = Box<dyn Fn(&mut Plan)>;
/// A way to corrupt a plan, and the expected violations.
type ViolationCase = (PlanMutation, Vec<PlanViolation>);

/// Checks each row, which has a description, a way to corrupt the plan, and the expected violations.
fn assert_refuses(rows: Vec<(&str, PlanMutation, Vec<PlanViolation>)>) {
    let genesis = backlog_genesis();
    let snapshot = snapshot(&genesis);
    assert_eq!(check(&valid_plan(), &snapshot), Ok(()));
    for (what, breaks, expected) in rows {
        let mut plan = valid_plan();
        breaks(&mut plan);
        assert_eq!(check(&plan, &snapshot), Err(expected), "{what}");
    }
}

#[test]
fn a_plan_with_the_wrong_identity_target_or_predecessor_is_refused() {
    assert_refuses(vec![
        ("version", Box::new(|plan| plan.v = 2), vec![PlanViolation::Identity]),
        ("cluster", Box::new(|plan| plan.cluster = Digest::ZERO), vec![PlanViolation::Identity]),
        ("epoch", Box::new(|plan| plan.epoch = Epoch::new(2)), vec![PlanViolation::Identity]),
        ("cycle", Box::new(|plan| plan.seq = CycleNumber::new(43)), vec![PlanViolation::Identity]),
        (
            "issued later",
            Box::new(|plan| {
                plan.issued_at = NOW.plus(Millis::new(1));
                plan.not_before = plan.issued_at;
            }),
            vec![PlanViolation::Identity],
        ),
        ("target", Box::new(|plan| plan.target = target_id("nobody")), vec![PlanViolation::UnknownTarget]),
        ("prev", Box::new(|plan| plan.prev = Digest::of(b"other")), vec![PlanViolation::Order]),
    ]);
}

#[test]
fn a_plan_whose_states_are_invalid_for_its_target_is_refused() {
    use PlanViolation::{Bounds, Kind, Precondition, Rollback, Step};
    let paused = DesiredState::Paused {};
    assert_refuses(vec![
        ("a pool cannot be paused", Box::new(move |plan| plan.desired = paused), vec![Kind]),
        (
            "a pool cannot roll back to paused",
            Box::new(move |plan| plan.rollback = paused),
            vec![Kind, Rollback],
        ),
        ("nothing changes", Box::new(|plan| plan.desired = slots_state(3)), vec![Precondition]),
        (
            "another present state",
            Box::new(|plan| {
                plan.preconditions.state = slots_state(4);
                plan.rollback = slots_state(4);
            }),
            vec![Precondition],
        ),
        ("below the bounds", Box::new(|plan| plan.desired = slots_state(1)), vec![Bounds]),
        (
            "above the bounds and the maximum step",
            Box::new(|plan| plan.desired = slots_state(11)),
            vec![Bounds, Step],
        ),
        ("one more than the maximum step", Box::new(|plan| plan.desired = slots_state(8)), vec![Step]),
        ("the rollback goes elsewhere", Box::new(|plan| plan.rollback = slots_state(4)), vec![Rollback]),
        (
            "the rollback is out of bounds",
            Box::new(|plan| plan.rollback = slots_state(11)),
            vec![Bounds, Rollback],
        ),
    ]);
}

/// A retry covers at most the last ten minutes. The previous retry covered up to 100 s ago.
#[test]
fn a_plan_that_retries_tasks_from_a_disallowed_period_is_refused() {
    use PlanViolation::{Bounds, Kind, Limits as OtherLimits, Rollback, Step};
    let ago = |secs| NOW.minus(Millis::from_secs(secs));
    let retried = move |after, until| DesiredState::Retried { after: ago(after), until: ago(until) };
    let genesis =
        genesis(vec![target("tasks", TASKS_KIND)], vec![policy("failures", "tasks", ActionKind::Retry)]);
    let mut snapshot = snapshot(&genesis);
    with_targets_in_state(retried(400, 100))(&mut snapshot);
    let planned = plan(&snapshot, &[finding("failures", Symptom::Threshold)]);
    let good = planned.plans.into_iter().next().expect("the policy fires");
    assert_eq!((good.desired, check(&good, &snapshot)), (retried(100, 0), Ok(())));
    let rows: Vec<(&str, PlanMutation, Vec<PlanViolation>)> = vec![
        ("covered by the last one", Box::new(move |plan| plan.desired = retried(101, 0)), vec![Step]),
        (
            "starts before the retry horizon",
            Box::new(move |plan| plan.desired = retried(601, 0)),
            vec![Bounds, Step],
        ),
        ("not up to now", Box::new(move |plan| plan.desired = retried(100, 1)), vec![Bounds]),
        ("an empty period", Box::new(move |plan| plan.desired = retried(0, 0)), vec![Bounds]),
        ("slots", Box::new(|plan| plan.desired = slots_state(3)), vec![Kind]),
        (
            "a different rollback state",
            Box::new(move |plan| plan.rollback = retried(400, 200)),
            vec![Rollback],
        ),
        (
            "more tasks",
            Box::new(|plan| plan.limits = Limits::Tasks { most: 21, within: Millis::from_secs(600) }),
            vec![OtherLimits],
        ),
    ];
    for (what, breaks, expected) in rows {
        let mut plan = good.clone();
        breaks(&mut plan);
        assert_eq!(check(&plan, &snapshot), Err(expected), "{what}");
    }
}

#[test]
fn number_choice_and_notification_plans_are_checked_against_their_targets_bounds() {
    use PlanViolation::{Bounds, Kind, Limits as OtherLimits, Notice, Precondition, Rollback, Step};
    let number = |value| DesiredState::Number { value };
    let chosen = |choice| DesiredState::Chosen { choice: short_name(choice) };
    let reported = |policy, since| DesiredState::Told { policy: short_name(policy), since };
    let later = NOW.plus(Millis::new(1));
    let rows: Vec<(TargetKind, ActionKind, Vec<ViolationCase>)> = vec![
        (
            testing::number_target_kind(),
            ActionKind::AddSlots(3),
            vec![
                (Box::new(move |plan| plan.desired = number(1)), vec![Bounds]),
                (Box::new(move |plan| plan.desired = number(8)), vec![Step]),
                (Box::new(move |plan| plan.desired = number(3)), vec![Precondition]),
                (Box::new(|plan| plan.desired = slots_state(6)), vec![Kind]),
                (
                    Box::new(|plan| plan.limits = Limits::Slots { min: 2, max: 10, max_step: 4 }),
                    vec![OtherLimits],
                ),
            ],
        ),
        (
            version_choice_kind(),
            ActionKind::Choose(short_name("v11")),
            vec![
                (Box::new(move |plan| plan.desired = chosen("v13")), vec![Bounds]),
                (Box::new(move |plan| plan.rollback = chosen("v11")), vec![Rollback]),
                (
                    Box::new(|plan| plan.limits = Limits::Choice { values: vec![short_name("v11")] }),
                    vec![OtherLimits],
                ),
            ],
        ),
        (
            TargetKind::Notice,
            ActionKind::Notify,
            vec![
                (Box::new(move |plan| plan.desired = reported("other", NOW)), vec![Notice]),
                (Box::new(move |plan| plan.desired = reported("asks", later)), vec![Notice]),
                (Box::new(|plan| plan.desired = DesiredState::Paused {}), vec![Kind]),
            ],
        ),
    ];
    for (kind, change, breaks) in rows {
        let genesis = genesis(vec![target("pool", kind)], vec![policy("asks", "pool", change)]);
        let snapshot = snapshot(&genesis);
        let planned = plan(&snapshot, &[finding("asks", Symptom::Threshold)]);
        let good = planned.plans.into_iter().next().expect("the policy fires");
        assert_eq!(check(&good, &snapshot), Ok(()));
        for (breaks, expected) in breaks {
            let mut plan = good.clone();
            breaks(&mut plan);
            assert_eq!(check(&plan, &snapshot), Err(expected), "{change:?}: {}", plan.desired);
        }
        let mut known = snapshot.clone();
        for state in known.targets.values_mut() {
            let record = TrackRecord { told: Some(NOW), ..TrackRecord::default() };
            state.records.insert("asks".to_owned(), record);
        }
        let expected = if change == ActionKind::Notify { Err(vec![Notice]) } else { Ok(()) };
        assert_eq!(check(&good, &known), expected, "the symptom was already notified");
    }
}

/// Each test case has the cooldown jitter in 1024ths, the earlier plans with their ages in seconds, the
/// policy that made them, and the expected result.
#[test]
fn a_plan_within_the_jitter_of_a_cooldown_is_refused() {
    let rows: [(u8, EarlierSlotChanges, &str, PlanCheckResult); 5] = [
        (170, &[(60, 3, 3)], "other", Ok(())),
        (171, &[(69, 3, 3)], "other", Err(vec![PlanViolation::Cooldown])),
        (171, &[(70, 3, 3)], "other", Ok(())),
        (255, &[(369, 3, 3)], "backlog", Err(vec![PlanViolation::Policy])),
        (255, &[(370, 3, 3)], "backlog", Ok(())),
    ];
    let genesis = backlog_genesis();
    for (parts, before, by, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        let newest = testing::plan_digest_with_jitter(&target_id("pool"), parts);
        for state in snapshot.targets.values_mut() {
            state.newest_plan = newest;
            let logged = |(secs, from, to): &(u64, u32, u32)| {
                recent_plan(NOW.minus(Millis::from_secs(*secs)), by, (slots_state(*from), slots_state(*to)))
            };
            state.recent_plans = before.iter().map(logged).collect();
        }
        let plan = Plan { prev: newest, ..valid_plan() };
        assert_eq!(check(&plan, &snapshot), expected, "{parts} parts, {by}");
    }
}

#[test]
fn a_plan_with_the_wrong_expiry_evaluation_time_limits_or_policy_is_refused() {
    use PlanViolation::{Expiry, Limits as OtherLimits, Policy, Verification};
    let issued = NOW;
    assert_refuses(vec![
        ("expired at once", Box::new(move |plan| plan.expires_at = issued), vec![Expiry]),
        (
            "for more than a day",
            Box::new(move |plan| plan.expires_at = issued.plus(Millis::new(24 * 60 * 60 * 1000 + 1))),
            vec![Expiry],
        ),
        (
            "not valid until later",
            Box::new(move |plan| plan.not_before = issued.plus(Millis::new(1))),
            vec![Expiry],
        ),
        ("judged at once", Box::new(move |plan| plan.verify.by = issued), vec![Verification]),
        (
            "wider limits",
            Box::new(|plan| plan.limits = Limits::Slots { min: 2, max: 11, max_step: 4 }),
            vec![OtherLimits],
        ),
        ("no limits", Box::new(|plan| plan.limits = Limits::Switch {}), vec![OtherLimits]),
        ("another policy", Box::new(|plan| plan.policy = Digest::ZERO), vec![Policy]),
        ("another risk", Box::new(|plan| plan.risk = Risk::High), vec![Policy]),
        (
            "larger than a document",
            Box::new(|plan| plan.verify.series = "x".repeat(64 * 1024)),
            vec![PlanViolation::Size],
        ),
    ]);
}

#[test]
fn a_plan_that_the_snapshot_does_not_allow_is_refused() {
    let rows: Vec<(&str, SnapshotMutation, Vec<PlanViolation>)> = vec![
        (
            "an unconfirmed window",
            Box::new(|snapshot| snapshot.finality = Finality::Unconfirmed),
            vec![PlanViolation::Unconfirmed],
        ),
        (
            "a newer plan is logged",
            Box::new(|snapshot| {
                for state in snapshot.targets.values_mut() {
                    state.newest_seq = CycleNumber::new(42);
                }
            }),
            vec![PlanViolation::Order],
        ),
        ("the target is in cooldown", with_earlier_plans(&[(59, "other")]), vec![PlanViolation::Cooldown]),
        ("the policy is in cooldown", with_earlier_plans(&[(299, "backlog")]), vec![PlanViolation::Policy]),
        (
            "the hour's plans are used up",
            with_earlier_plans(&[(3599, "a"), (2000, "a"), (1000, "a")]),
            vec![PlanViolation::PlansPerHour],
        ),
        (
            "an operator has stopped the target",
            Box::new(|snapshot| {
                snapshot.stopped.insert(target_id("pool"), vec!["ana".to_owned()]);
            }),
            vec![PlanViolation::Stopped],
        ),
        (
            "the target is not in the snapshot",
            Box::new(|s| s.targets.clear()),
            vec![PlanViolation::UnknownTarget],
        ),
    ];
    let genesis = backlog_genesis();
    for (what, alter, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        alter(&mut snapshot);
        assert_eq!(check(&valid_plan(), &snapshot), Err(expected), "{what}");
    }
    let mut snapshot = snapshot(&genesis);
    with_earlier_plans(&[(3600, "a"), (2000, "a"), (1000, "a")])(&mut snapshot);
    assert_eq!(check(&valid_plan(), &snapshot), Ok(()), "an hour has passed");
}

/// Starts from a valid high-risk plan: a second policy confirms its symptom, and it leaves time for
/// approvals. Each test case breaks one of the requirements.
#[test]
fn a_plan_above_low_risk_needs_a_confirming_policy_and_approvals() {
    type CaseMutation = fn(&mut Genesis, &mut Plan, &mut Vec<Finding>);
    let rows: [(&str, CaseMutation, Vec<PlanViolation>); 11] = [
        ("good", |_, _, _| {}, vec![]),
        ("of another risk", |_, plan, _| plan.risk = Risk::Medium, vec![PlanViolation::Policy]),
        ("of low risk", |_, plan, _| plan.risk = Risk::Low, vec![PlanViolation::Policy]),
        (
            "of one owner",
            |genesis, _, _| genesis.sources[0].owner = owner_name(1),
            vec![PlanViolation::Shadow],
        ),
        ("sources without an owner", |genesis, _, _| genesis.sources.clear(), vec![PlanViolation::Shadow]),
        (
            "without a witness",
            |genesis, _, _| first_action_mut(genesis).witnesses.clear(),
            vec![PlanViolation::Shadow],
        ),
        ("not found", |_, _, findings| findings.truncate(1), vec![PlanViolation::Witness]),
        (
            "not sure",
            |_, _, findings| findings[1].symptom = Symptom::Unconfirmed,
            vec![PlanViolation::Witness],
        ),
        (
            "found earlier",
            |_, _, findings| findings[1].window = WindowIndex::new(179),
            vec![PlanViolation::Witness],
        ),
        (
            "with one approval",
            |genesis, _, _| first_action_mut(genesis).controls.approvals.needed = 1,
            vec![PlanViolation::Approvals],
        ),
        (
            "judged too soon",
            |_, plan, _| plan.verify.by = NOW.plus(Millis::from_secs(600)),
            vec![PlanViolation::Approvals],
        ),
    ];
    for (what, alter, expected) in rows {
        let mut genesis = high_risk_backlog_genesis();
        let mut findings =
            ["backlog", "complaints"].map(|policy| finding(policy, Symptom::Threshold)).to_vec();
        let planned = plan(&snapshot(&genesis), &findings);
        let mut plan = planned.plans.into_iter().next().expect("both agree");
        alter(&mut genesis, &mut plan, &mut findings);
        plan.policy = Digest::of_value(&genesis.policies[0]);
        let broken = super::check(&plan, &snapshot(&genesis), &findings).err().unwrap_or_default();
        assert_eq!(broken, expected, "{what}");
    }
    let genesis = high_risk_backlog_genesis();
    let findings = ["backlog", "complaints"].map(|policy| finding(policy, Symptom::Threshold));
    let mut snapshot = snapshot(&genesis);
    let planned = plan(&snapshot, &findings);
    snapshot.awaiting.insert(target_id("pool"), NOW);
    let overtakes = super::check(&planned.plans[0], &snapshot, &findings);
    assert_eq!(overtakes, Err(vec![PlanViolation::Approvals]), "another plan awaits approval");
}

fn first_action_mut(genesis: &mut Genesis) -> &mut PolicyAction {
    genesis.policies[0].action.as_mut().expect("the policy acts")
}

#[test]
fn a_plan_by_another_targets_policy_is_refused() {
    let mut genesis = backlog_genesis();
    genesis.targets.push(target("other", POOL));
    genesis.policies[0].action.as_mut().expect("the policy acts").target = target_id("other");
    let plan = Plan { policy: Digest::of_value(&genesis.policies[0]), ..valid_plan() };
    assert_eq!(check(&plan, &snapshot(&genesis)), Err(vec![PlanViolation::Policy]));
}

#[test]
fn a_plan_that_its_policys_controls_forbid_is_refused() {
    let acting = PolicyControls::ACTING;
    // Each row has the controls, the plan's desired slots (from 3), and the expected result.
    let rows = [
        (
            "in shadow",
            PolicyControls { mode: PolicyMode::Shadow, ..acting },
            6,
            Err(vec![PlanViolation::Shadow]),
        ),
        ("at its own step", PolicyControls { max_step: Some(3), ..acting }, 6, Ok(())),
        (
            "past its own step",
            PolicyControls { max_step: Some(2), ..acting },
            6,
            Err(vec![PlanViolation::PolicyStep]),
        ),
        ("at its own step down", PolicyControls { max_step: Some(1), ..acting }, 2, Ok(())),
        ("paused up", PolicyControls { up: PAUSED_LIMITS, ..acting }, 6, Err(vec![PlanViolation::Direction])),
        ("paused up, moving down", PolicyControls { up: PAUSED_LIMITS, ..acting }, 2, Ok(())),
        (
            "paused down",
            PolicyControls { down: PAUSED_LIMITS, ..acting },
            2,
            Err(vec![PlanViolation::Direction]),
        ),
        ("paused down, moving up", PolicyControls { down: PAUSED_LIMITS, ..acting }, 6, Ok(())),
        ("a new policy", PolicyControls::default(), 6, Err(vec![PlanViolation::Shadow])),
    ];
    for (what, controls, to, expected) in rows {
        let mut genesis = backlog_genesis();
        genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
        let mut plan = valid_plan();
        plan.desired = slots_state(to);
        plan.policy = Digest::of_value(&genesis.policies[0]);
        assert_eq!(check(&plan, &snapshot(&genesis)), expected, "{what}");
    }
}

/// Earlier plans as (seconds ago, slots before, slots after).
type EarlierSlotChanges = &'static [(u64, u32, u32)];
type PlanCheckResult = Result<(), Vec<PlanViolation>>;

/// Each row has the controls, the earlier changes (seconds ago, from, to), the policy's consecutive failures,
/// the plan's desired slots (from 3), and the expected result.
#[test]
fn a_plan_that_exceeds_its_policys_hourly_limits_is_refused() {
    use PlanViolation::{PolicyBudget, PolicySlots, Reversal};
    let acting = PolicyControls::ACTING;
    let per_hour = |slots| DirectionLimits { slots_per_hour: Some(slots), ..DirectionLimits::OPEN };
    let after = |secs| DirectionLimits { after_reversal: Millis::from_secs(secs), ..DirectionLimits::OPEN };
    let band = |dead_band| DirectionLimits { dead_band, ..DirectionLimits::OPEN };
    let (up, down, none): (EarlierSlotChanges, EarlierSlotChanges, EarlierSlotChanges) =
        (&[(900, 1, 3)], &[(900, 5, 3)], &[]);
    let rows: [(&str, PolicyControls, EarlierSlotChanges, u32, u32, PlanCheckResult); 14] = [
        ("in the band", PolicyControls { up: band(4), ..acting }, none, 0, 6, Err(vec![PolicySlots])),
        ("at the band", PolicyControls { up: band(3), down: band(4), ..acting }, none, 0, 6, Ok(())),
        ("too much up", PolicyControls { up: per_hour(4), ..acting }, up, 0, 6, Err(vec![PolicySlots])),
        ("enough up", PolicyControls { up: per_hour(5), ..acting }, up, 0, 6, Ok(())),
        ("down does not matter", PolicyControls { down: per_hour(1), ..acting }, down, 0, 6, Ok(())),
        ("too much down", PolicyControls { down: per_hour(2), ..acting }, down, 0, 2, Err(vec![PolicySlots])),
        ("reverses too soon", PolicyControls { up: after(901), ..acting }, down, 0, 6, Err(vec![Reversal])),
        ("reverses after the delay", PolicyControls { up: after(900), ..acting }, down, 0, 6, Ok(())),
        (
            "reverses downwards too soon",
            PolicyControls { down: after(901), ..acting },
            up,
            0,
            2,
            Err(vec![Reversal]),
        ),
        (
            "a limit of one plan per hour",
            PolicyControls { plans_per_hour: Some(1), ..acting },
            up,
            0,
            6,
            Err(vec![PolicyBudget]),
        ),
        (
            "a limit of two plans per hour",
            PolicyControls { plans_per_hour: Some(2), ..acting },
            up,
            0,
            6,
            Ok(()),
        ),
        ("failed once", acting, up, 1, 6, Ok(())),
        ("failed twice", acting, up, 2, 6, Err(vec![PlanViolation::Policy])),
        ("failed four times", acting, none, 4, 6, Err(vec![PolicyBudget])),
    ];
    for (what, controls, moved, failures_in_a_row, to, expected) in rows {
        let mut genesis = backlog_genesis();
        genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
        let mut snapshot = snapshot(&genesis);
        for target in snapshot.targets.values_mut() {
            let logged = |(secs, from, to): &(u64, u32, u32)| {
                recent_plan(
                    NOW.minus(Millis::from_secs(*secs)),
                    "backlog",
                    (slots_state(*from), slots_state(*to)),
                )
            };
            target.recent_plans = moved.iter().map(logged).collect();
            let record = TrackRecord { failures_in_a_row, ..TrackRecord::default() };
            target.records.insert("backlog".to_owned(), record);
        }
        let mut plan = valid_plan();
        plan.desired = slots_state(to);
        plan.policy = Digest::of_value(&genesis.policies[0]);
        assert_eq!(check(&plan, &snapshot), expected, "{what}");
    }
}

#[test]
fn a_plan_from_a_state_that_the_metrics_contradict_is_refused() {
    let genesis = backlog_genesis();
    let mut snapshot = snapshot(&genesis);
    let contradiction = Contradiction { receipt: Digest::ZERO, seen: point_interval(5), since: NOW };
    snapshot.targets.get_mut(&target_id("pool")).expect("it is there").contradiction = Some(contradiction);
    assert_eq!(check(&valid_plan(), &snapshot), Err(vec![PlanViolation::Contradicted]));
}

#[test]
fn a_plan_without_a_finding_is_refused() {
    let (genesis, plan) = (backlog_genesis(), valid_plan());
    let snapshot = snapshot(&genesis);
    let mut earlier = finding("backlog", Symptom::Threshold);
    earlier.window = WindowIndex::new(earlier.window.index() - 1);
    let rows = [
        ("nothing", None, false),
        ("its symptom", Some(finding("backlog", Symptom::Threshold)), true),
        ("another policy's", Some(finding("other", Symptom::Threshold)), false),
        ("a disputed finding", Some(finding("backlog", Symptom::Disputed)), false),
        ("a blind finding", Some(finding("backlog", Symptom::Blind)), false),
        ("a finding from an earlier window", Some(earlier), false),
    ];
    for (what, found, holds) in rows {
        let expected = if holds { Ok(()) } else { Err(vec![PlanViolation::Unfounded]) };
        assert_eq!(super::check(&plan, &snapshot, found.as_slice()), expected, "{what}");
    }
}

#[test]
fn a_plan_is_refused_while_its_policys_last_plan_awaits_evaluation() {
    let genesis = backlog_genesis();
    for (by, expected) in [("backlog", Err(vec![PlanViolation::PolicyBudget])), ("other", Ok(()))] {
        let mut snapshot = snapshot(&genesis);
        for target in snapshot.targets.values_mut() {
            target.judging = Some(PendingEvaluation { policy: by.to_owned(), by: NOW });
        }
        assert_eq!(check(&valid_plan(), &snapshot), expected, "{by}");
    }
}

#[test]
fn a_rollback_must_undo_the_failed_plan() {
    let genesis = backlog_genesis();
    let policy = Digest::of_value(&genesis.policies[0]);
    let failed = FailedPlan { policy, made: slots_state(3), back: slots_state(2) };
    let back = Plan { desired: slots_state(2), reason: PlanReason::Rollback, ..valid_plan() };
    let other = FailedPlan { policy: Digest::ZERO, ..failed.clone() };
    let away = FailedPlan { made: slots_state(4), ..failed.clone() };
    // Each row has the failed plan, the rollback, and whether the checker accepts it ten seconds after the
    // failed plan.
    let rows = [
        ("a valid rollback", Some(failed.clone()), back.clone(), true),
        ("nothing failed", None, back.clone(), false),
        ("another policy's", Some(other), back.clone(), false),
        ("from elsewhere", Some(away), back.clone(), false),
        ("to elsewhere", Some(failed), Plan { desired: slots_state(4), ..back }, false),
    ];
    for (what, failed, plan, holds) in rows {
        let mut snapshot = snapshot(&genesis);
        with_earlier_plans(&[(10, "backlog")])(&mut snapshot);
        for target in snapshot.targets.values_mut() {
            target.failed.clone_from(&failed);
        }
        let expected = if holds { Ok(()) } else { Err(vec![PlanViolation::TakesBack]) };
        assert_eq!(check(&plan, &snapshot), expected, "{what}");
    }
    let mut keeping = backlog_genesis();
    keeping.policies[0].action.as_mut().expect("it acts").controls.if_worse = IfWorse::Keep;
    let policy = Digest::of_value(&keeping.policies[0]);
    let plan = Plan { desired: slots_state(2), reason: PlanReason::Rollback, policy, ..valid_plan() };
    let mut snapshot = snapshot(&keeping);
    for target in snapshot.targets.values_mut() {
        target.failed = Some(FailedPlan { policy, made: slots_state(3), back: slots_state(2) });
    }
    assert_eq!(
        check(&plan, &snapshot),
        Err(vec![PlanViolation::TakesBack]),
        "the policy does not allow rollbacks"
    );
}
