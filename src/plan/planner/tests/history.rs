//! Tests of how earlier plans and their effects block a policy or trigger a rollback.

use super::*;

/// A pool's earlier plans as (seconds ago, policy, slots before, slots after).
type EarlierPoolPlans = &'static [(u64, &'static str, u32, u32)];

fn with_earlier_pool_plans(plans: EarlierPoolPlans) -> SnapshotMutation {
    Box::new(move |snapshot| {
        let now = snapshot.now;
        let logged = |(secs, by, from, to): &(u64, &str, u32, u32)| {
            recent_plan(now.minus(Millis::from_secs(*secs)), by, (slots_state(*from), slots_state(*to)))
        };
        for target in snapshot.targets.values_mut() {
            target.recent_plans = plans.iter().map(logged).collect();
        }
    })
}

#[test]
fn a_policys_changes_in_the_last_hour_limit_its_next_plan() {
    use HoldReason::{PolicyPlansPerHour, Reversal, SlotsPerHour};
    let acting = PolicyControls::ACTING;
    let per_hour = |slots| DirectionLimits { slots_per_hour: Some(slots), ..DirectionLimits::OPEN };
    let after = |secs| DirectionLimits { after_reversal: Millis::from_secs(secs), ..DirectionLimits::OPEN };
    let until =
        |secs_ago: u64, span: u64| NOW.minus(Millis::from_secs(secs_ago)).plus(Millis::from_secs(span));
    let up = |slots| PolicyControls { up: per_hour(slots), ..acting };
    let down = |slots| PolicyControls { down: per_hour(slots), ..acting };
    let add = ActionKind::AddSlots;
    let fired_to = |slots| fired_decision(slots_state(3), slots_state(slots), None);
    let own: EarlierPoolPlans = &[(3_000, "backlog", 1, 3), (600, "backlog", 4, 3)];
    let others: EarlierPoolPlans = &[(3_000, "other", 1, 3)];
    // Each row has the requested change from 3 slots (bounds 2 to 10, maximum step 4), the controls, the
    // logged plans, and the expected decision.
    let rows: Vec<(&str, ActionKind, PolicyControls, EarlierPoolPlans, PolicyDecision)> = vec![
        (
            "one slot left in the budget",
            add(3),
            up(3),
            own,
            fired_decision(slots_state(3), slots_state(4), Some(ChangeLimit::SlotsPerHour)),
        ),
        ("up budget", add(3), up(2), own, held_decision(SlotsPerHour { until: Some(until(3_000, 3_600)) })),
        ("down has a separate budget", add(-1), up(1), own, fired_to(2)),
        (
            "down budget",
            add(-1),
            down(1),
            own,
            held_decision(SlotsPerHour { until: Some(until(600, 3_600)) }),
        ),
        ("others do not count", add(3), up(3), others, fired_to(6)),
        (
            "after a move up",
            add(-1),
            PolicyControls { down: after(3_500), ..acting },
            others,
            held_decision(Reversal { until: until(3_000, 3_500) }),
        ),
        ("long after", add(-1), PolicyControls { down: after(3_000), ..acting }, others, fired_to(2)),
        ("the same way", add(1), PolicyControls { up: after(3_500), ..acting }, others, fired_to(4)),
        (
            "hourly plan limit reached",
            add(1),
            PolicyControls { plans_per_hour: Some(2), ..acting },
            own,
            held_decision(PolicyPlansPerHour { until: Some(until(3_000, 3_600)) }),
        ),
        (
            "one plan left in the budget",
            add(1),
            PolicyControls { plans_per_hour: Some(3), ..acting },
            own,
            fired_to(4),
        ),
    ];
    for (what, change, controls, plans, expected) in rows {
        assert_eq!(decide_after_earlier_plans(change, controls, plans), [expected], "{what}");
    }
}

/// Returns the backlog policy's decision for its symptom, at 3 slots and after these earlier plans.
fn decide_after_earlier_plans(
    change: ActionKind,
    controls: PolicyControls,
    plans: EarlierPoolPlans,
) -> Vec<PolicyDecision> {
    let mut genesis = genesis(vec![target("pool", POOL)], vec![policy("backlog", "pool", change)]);
    genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
    let mut snapshot = snapshot(&genesis);
    with_earlier_pool_plans(plans)(&mut snapshot);
    decisions(plan(&snapshot, &[finding("backlog", Symptom::Threshold)]))
}

#[test]
fn a_change_within_the_dead_band_of_its_direction_is_not_made() {
    let up_is_open = PolicyControls { up: DirectionLimits::OPEN, ..with_dead_band(2) };
    let held = || held_decision(HoldReason::DeadBand { slots: 2 });
    let rows = [
        (ActionKind::AddSlots(1), with_dead_band(2), held()),
        (ActionKind::AddSlots(1), up_is_open, fired_decision(slots_state(3), slots_state(4), None)),
        (ActionKind::AddSlots(2), with_dead_band(2), fired_decision(slots_state(3), slots_state(5), None)),
        (ActionKind::SetSlots(2), with_dead_band(2), held()),
        (ActionKind::SetSlots(2), up_is_open, held()),
    ];
    for (change, controls, expected) in rows {
        assert_eq!(decide_after_earlier_plans(change, controls, &[]), [expected], "{change:?}");
    }
}

/// Records that this many consecutive plans of a policy made things worse.
fn with_consecutive_failures(policy: &'static str, failures_in_a_row: u32) -> SnapshotMutation {
    Box::new(move |snapshot| {
        for target in snapshot.targets.values_mut() {
            let record = TrackRecord { failures_in_a_row, ..TrackRecord::default() };
            target.records.insert(policy.to_owned(), record);
        }
    })
}

#[test]
fn a_failing_policy_doubles_its_cooldown_each_time_and_is_then_suspended() {
    let genesis = backlog_genesis();
    let until = |secs| NOW.minus(Millis::from_secs(500)).plus(Millis::from_secs(secs));
    // Each row has the consecutive failures and the policy's decision 500 s after its last plan. Its cooldown
    // is 300 s.
    let rows = [
        (0, fired_decision(slots_state(3), slots_state(6), None)),
        (1, held_decision(HoldReason::BackedOff { times: 1, until: until(600) })),
        (2, held_decision(HoldReason::BackedOff { times: 2, until: until(1_200) })),
        (3, held_decision(HoldReason::BackedOff { times: 3, until: until(2_400) })),
        (4, held_decision(HoldReason::KeepsFailing { times: 4 })),
        (u32::MAX, held_decision(HoldReason::KeepsFailing { times: u32::MAX })),
    ];
    for (failures, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        with_earlier_plans(&[(500, "backlog")])(&mut snapshot);
        with_consecutive_failures("backlog", failures)(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
        assert_eq!(decisions(planned), [expected], "{failures} failures");
    }
}

#[test]
fn the_more_effective_policy_for_a_target_is_tried_first() {
    let policies = vec![
        policy("first", "pool", ActionKind::AddSlots(1)),
        policy("second", "pool", ActionKind::AddSlots(2)),
    ];
    let genesis = genesis(vec![target("pool", POOL)], policies);
    let findings = ["first", "second"].map(|name| finding(name, Symptom::Threshold));
    let taken = |by: &str, wanted, because| {
        held_decision(HoldReason::TargetTaken { by: by.to_owned(), wanted: slots_state(wanted), because })
    };
    let mut snapshot = snapshot(&genesis);
    let expected =
        [fired_decision(slots_state(3), slots_state(4), None), taken("first", 5, Precedence::StandsFirst)];
    assert_eq!(decisions(plan(&snapshot, &findings)), expected);
    with_consecutive_failures("first", 1)(&mut snapshot);
    let expected =
        [taken("second", 4, Precedence::FailedLess), fired_decision(slots_state(3), slots_state(5), None)];
    assert_eq!(decisions(plan(&snapshot, &findings)), expected, "PLAN-16");
    mark_plan_as_failed(slots_state(3), slots_state(2))(&mut snapshot);
    let back =
        PolicyDecision::TookBack { target: target_id("pool"), from: slots_state(3), to: slots_state(2) };
    let expected = [back, taken("first", 5, Precedence::TakesBack)];
    assert_eq!(decisions(plan(&snapshot, &findings)), expected, "PLAN-15 and PLAN-16");
}

#[test]
fn a_plan_that_awaits_evaluation_blocks_only_its_own_policy() {
    let policies = vec![
        policy("first", "pool", ActionKind::AddSlots(1)),
        policy("second", "pool", ActionKind::AddSlots(2)),
    ];
    let genesis = genesis(vec![target("pool", POOL)], policies);
    let mut snapshot = snapshot(&genesis);
    for target in snapshot.targets.values_mut() {
        target.judging = Some(PendingEvaluation { policy: "first".to_owned(), by: NOW });
    }
    let findings = ["first", "second"].map(|name| finding(name, Symptom::Threshold));
    let planned = plan(&snapshot, &findings);
    assert_eq!(
        decisions(planned),
        [
            held_decision(HoldReason::Judging { by: NOW }),
            fired_decision(slots_state(3), slots_state(5), None)
        ]
    );
}

#[test]
fn a_plan_that_made_things_worse_is_rolled_back_immediately() {
    let mut genesis = backlog_genesis();
    genesis.targets[0].plans_per_hour = 1;
    let mut snapshot = snapshot(&genesis);
    with_earlier_plans(&[(10, "backlog")])(&mut snapshot);
    with_consecutive_failures("backlog", 1)(&mut snapshot);
    mark_plan_as_failed(slots_state(3), slots_state(2))(&mut snapshot);
    // The rollback does not depend on whether the symptom persists, or on cooldowns and budgets.
    for findings in [vec![], vec![finding("backlog", Symptom::Threshold)]] {
        let planned = plan(&snapshot, &findings);
        let [back] = &planned.plans[..] else { panic!("one plan: {:?}", planned.report) };
        assert_eq!((back.preconditions.state, back.desired), (slots_state(3), slots_state(2)));
        assert_eq!((back.reason, back.on_stale), (PlanReason::Rollback, OnStale::Hold));
        assert_eq!(check(back, &snapshot, &findings), Ok(()));
        let took_back =
            PolicyDecision::TookBack { target: target_id("pool"), from: slots_state(3), to: slots_state(2) };
        assert_eq!(decisions(planned), [took_back]);
    }
    // There is no rollback if something else changed the target, if operators stopped it, or if the window is
    // unconfirmed.
    let resting = |decision: &PolicyDecision| {
        matches!(decision, PolicyDecision::Held { why: HoldReason::BackedOff { .. } })
    };
    let planned = |alter: &dyn Fn(&mut Snapshot<'_>)| {
        let mut snapshot = snapshot.clone();
        alter(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
        assert!(planned.plans.is_empty());
        decisions(planned).remove(0)
    };
    assert!(resting(&planned(&|snapshot| with_targets_in_state(slots_state(4))(snapshot))));
    assert!(resting(&planned(&|snapshot| mark_plan_as_failed(slots_state(3), slots_state(3))(snapshot))));
    let unconfirmed = planned(&|snapshot| snapshot.finality = Finality::Unconfirmed);
    assert_eq!(unconfirmed, held_decision(HoldReason::Unconfirmed));
    let by = vec!["ana".to_owned()];
    let stopped = planned(&|snapshot| {
        snapshot.stopped.insert(target_id("pool"), vec!["ana".to_owned()]);
    });
    assert_eq!(stopped, held_decision(HoldReason::Stopped { by }));
    let mut keeping = genesis.clone();
    keeping.policies[0].action.as_mut().expect("it acts").controls.if_worse = IfWorse::Keep;
    let kept = planned(&|snapshot| {
        let policy = Digest::of_value(&keeping.policies[0]);
        for target in snapshot.targets.values_mut() {
            target.failed = Some(FailedPlan { policy, made: slots_state(3), back: slots_state(2) });
        }
    });
    assert!(resting(&kept), "{kept:?}: the policy of that plan is not in force");
}

#[test]
fn a_policy_can_opt_out_of_rollbacks_and_a_retry_is_never_rolled_back() {
    let mut keeping = backlog_genesis();
    keeping.policies[0].action.as_mut().expect("it acts").controls.if_worse = IfWorse::Keep;
    let mut seen = snapshot(&keeping);
    mark_plan_as_failed(slots_state(3), slots_state(2))(&mut seen);
    assert_eq!(plan(&seen, &[]).plans, []);
    let retries =
        genesis(vec![target("pool", TASKS_KIND)], vec![policy("failures", "pool", ActionKind::Retry)]);
    let mut seen = snapshot(&retries);
    let state = seen.targets[&target_id("pool")].state;
    let before = DesiredState::Retried { after: NOW, until: NOW };
    mark_plan_as_failed(state, before)(&mut seen);
    assert_eq!(plan(&seen, &[]).plans, []);
}

#[test]
fn the_time_of_a_pending_evaluation_is_shown_as_a_date() {
    let text = HoldReason::Judging { by: UnixMillis::new(1_000) }.to_string();
    assert!(text.ends_with("at or after 1970-01-01 00:00:01.000 UTC"), "{text}");
}
