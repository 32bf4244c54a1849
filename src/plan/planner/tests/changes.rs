//! Tests of the desired state for each kind of target.

use super::*;

/// The bounds are 2 to 10 and the maximum step is 4. Each row has the current slots, the change, and the
/// expected decision.
#[test]
fn slots_stay_within_the_bounds_and_the_largest_step() {
    let rows = [
        (3, ActionKind::AddSlots(3), fired_decision(slots_state(3), slots_state(6), None)),
        (
            8,
            ActionKind::AddSlots(3),
            fired_decision(slots_state(8), slots_state(10), Some(ChangeLimit::Bounds)),
        ),
        (
            3,
            ActionKind::AddSlots(5),
            fired_decision(slots_state(3), slots_state(7), Some(ChangeLimit::TargetStep)),
        ),
        (
            3,
            ActionKind::AddSlots(-5),
            fired_decision(slots_state(3), slots_state(2), Some(ChangeLimit::Bounds)),
        ),
        (
            9,
            ActionKind::AddSlots(i32::MIN),
            fired_decision(slots_state(9), slots_state(5), Some(ChangeLimit::TargetStep)),
        ),
        (10, ActionKind::AddSlots(3), held_decision(HoldReason::Noop)),
        (3, ActionKind::SetSlots(3), held_decision(HoldReason::Noop)),
        (3, ActionKind::SetSlots(5), fired_decision(slots_state(3), slots_state(5), None)),
        (
            3,
            ActionKind::SetSlots(9),
            fired_decision(slots_state(3), slots_state(7), Some(ChangeLimit::TargetStep)),
        ),
        (10, ActionKind::SetSlots(u32::MAX), held_decision(HoldReason::Noop)),
        (11, ActionKind::AddSlots(-3), held_decision(HoldReason::OutOfBounds)),
        (1, ActionKind::AddSlots(3), held_decision(HoldReason::OutOfBounds)),
        (3, ActionKind::Pause, held_decision(HoldReason::WrongKind)),
        (3, ActionKind::Resume, held_decision(HoldReason::WrongKind)),
    ];
    for (present, change, expected) in rows {
        let genesis = genesis(vec![target("pool", POOL)], vec![policy("backlog", "pool", change)]);
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(slots_state(present))(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
        assert_eq!(decisions(planned), [expected], "{present} slots, {change:?}");
    }
}

/// The bounds are 2 to 10 and the maximum step is 4. Each row has the current slots, the capacity model's
/// interval, and the expected decision.
#[test]
fn a_pool_is_scaled_only_to_the_nearest_end_of_the_capacity_interval() {
    let rows = [
        (3, (5, 8), fired_decision(slots_state(3), slots_state(5), None)),
        (6, (5, 8), held_decision(HoldReason::Noop)),
        (8, (5, 8), held_decision(HoldReason::Noop)),
        (9, (5, 8), fired_decision(slots_state(9), slots_state(8), None)),
        (3, (9, 9), fired_decision(slots_state(3), slots_state(7), Some(ChangeLimit::TargetStep))),
        (9, (0, 1), fired_decision(slots_state(9), slots_state(5), Some(ChangeLimit::TargetStep))),
        (4, (0, 0), fired_decision(slots_state(4), slots_state(2), Some(ChangeLimit::Bounds))),
        (10, (1_000_000, 1_000_000), held_decision(HoldReason::Noop)),
    ];
    for (present, (low, high), expected) in rows {
        let genesis = genesis(vec![target("pool", POOL)], vec![policy("load", "pool", ActionKind::Scale)]);
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(slots_state(present))(&mut snapshot);
        let [low, high] = [low, high].map(Quantity::from_i64);
        let observed = Some(Interval { low, median: low, high });
        let asked = Finding { observed, ..finding("load", Symptom::Capacity) };
        let planned = plan(&snapshot, &[asked]);
        assert!(planned.plans.iter().all(|plan| plan.reason == PlanReason::Capacity));
        assert_eq!(decisions(planned), [expected], "{present} slots, {low} to {high}");
    }
}

#[test]
fn a_switch_is_paused_and_resumed() {
    let (paused, running) = (DesiredState::Paused {}, DesiredState::Running {});
    let rows = [
        (running, ActionKind::Pause, fired_decision(running, paused, None)),
        (paused, ActionKind::Pause, held_decision(HoldReason::Noop)),
        (paused, ActionKind::Resume, fired_decision(paused, running, None)),
        (running, ActionKind::Resume, held_decision(HoldReason::Noop)),
        (running, ActionKind::AddSlots(1), held_decision(HoldReason::WrongKind)),
        (slots_state(1), ActionKind::Pause, held_decision(HoldReason::WrongKind)),
    ];
    for (present, change, expected) in rows {
        let genesis = genesis(vec![target("pool", SWITCH)], vec![policy("backlog", "pool", change)]);
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(present)(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
        assert_eq!(decisions(planned), [expected], "{present}, {change:?}");
    }
}

/// The number target has bounds of 2 to 10 and a maximum step of 4.
#[test]
fn a_number_target_obeys_the_same_bounds_steps_and_controls_as_a_pool() {
    let number = |value| DesiredState::Number { value };
    let acting = PolicyControls::ACTING;
    let up_per_hour = |most| DirectionLimits { slots_per_hour: Some(most), ..DirectionLimits::OPEN };
    let rows = [
        (3, ActionKind::AddSlots(3), acting, fired_decision(number(3), number(6), None)),
        (
            8,
            ActionKind::AddSlots(3),
            acting,
            fired_decision(number(8), number(10), Some(ChangeLimit::Bounds)),
        ),
        (
            9,
            ActionKind::SetSlots(2),
            acting,
            fired_decision(number(9), number(5), Some(ChangeLimit::TargetStep)),
        ),
        (3, ActionKind::SetSlots(3), acting, held_decision(HoldReason::Noop)),
        (11, ActionKind::AddSlots(-1), acting, held_decision(HoldReason::OutOfBounds)),
        (
            3,
            ActionKind::AddSlots(3),
            PolicyControls { max_step: Some(1), ..acting },
            fired_decision(number(3), number(4), Some(ChangeLimit::PolicyStep)),
        ),
        (
            3,
            ActionKind::AddSlots(3),
            PolicyControls { up: PAUSED_DIRECTION, ..acting },
            held_decision(HoldReason::UpPaused),
        ),
        (
            3,
            ActionKind::AddSlots(3),
            PolicyControls { up: up_per_hour(2), ..acting },
            fired_decision(number(3), number(5), Some(ChangeLimit::SlotsPerHour)),
        ),
        (3, ActionKind::AddSlots(1), with_dead_band(2), held_decision(HoldReason::DeadBand { slots: 2 })),
        (3, ActionKind::Scale, acting, held_decision(HoldReason::WrongKind)),
    ];
    for (present, change, controls, expected) in rows {
        let mut genesis = genesis(
            vec![target("pool", testing::number_target_kind())],
            vec![policy("busy", "pool", change)],
        );
        genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(number(present))(&mut snapshot);
        let planned = plan(&snapshot, &[finding("busy", Symptom::Threshold)]);
        assert_eq!(decisions(planned), [expected], "{present}, {change:?}");
    }
}

#[test]
fn a_named_version_is_chosen_and_rolled_back_to_the_previous_one() {
    let chosen = |choice| DesiredState::Chosen { choice: short_name(choice) };
    let genesis = genesis(
        vec![target("pool", version_choice_kind())],
        vec![policy("errors", "pool", ActionKind::Choose(short_name("v11")))],
    );
    let rows = [
        ("v12", fired_decision(chosen("v12"), chosen("v11"), None)),
        ("v11", held_decision(HoldReason::Noop)),
        ("v13", held_decision(HoldReason::OutOfBounds)),
    ];
    for (present, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(chosen(present))(&mut snapshot);
        let planned = plan(&snapshot, &[finding("errors", Symptom::Threshold)]);
        assert!(planned.plans.iter().all(|plan| plan.rollback == chosen("v12")));
        assert_eq!(decisions(planned), [expected], "{present}");
    }
    let mut snapshot = snapshot(&genesis);
    with_targets_in_state(chosen("v11"))(&mut snapshot);
    mark_plan_as_failed(chosen("v11"), chosen("v12"))(&mut snapshot);
    let took_back =
        PolicyDecision::TookBack { target: target_id("pool"), from: chosen("v11"), to: chosen("v12") };
    assert_eq!(decisions(plan(&snapshot, &[])), [took_back]);
}

#[test]
fn each_symptom_is_notified_once_regardless_of_other_notifications() {
    let policies = ["silent", "broken"].map(|name| policy(name, "pool", ActionKind::Notify));
    let genesis = genesis(vec![target("pool", TargetKind::Notice)], policies.to_vec());
    let reported = |policy, since| DesiredState::Told { policy: short_name(policy), since };
    let since = |secs| NOW.minus(Millis::from_secs(secs));
    let of = |policy, secs| Finding { since: since(secs), ..finding(policy, Symptom::Threshold) };
    let mut snapshot = snapshot(&genesis);
    // Each row has the age of the two symptoms in seconds, and the symptom that is expected to be notified.
    let rows = [
        (100, 50, Some(("silent", 100))),
        (100, 50, Some(("broken", 50))),
        (100, 50, None),
        (100, 5, Some(("broken", 5))),
        (10, 5, Some(("silent", 10))),
        (10, 5, None),
    ];
    for (silent, broken, expected) in rows {
        let planned = plan(&snapshot, &[of("silent", silent), of("broken", broken)]);
        let desired: Vec<DesiredState> = planned.plans.iter().map(|plan| plan.desired).collect();
        let expected: Vec<DesiredState> =
            expected.into_iter().map(|(policy, secs)| reported(policy, since(secs))).collect();
        assert_eq!(desired, expected, "{silent}, {broken}: {:?}", planned.report);
        // Simulate the agent sending the notification.
        let state = snapshot.targets.get_mut(&target_id("pool")).expect("it is there");
        if let Some(DesiredState::Told { policy, since }) = desired.first() {
            state.state = desired[0];
            state.records.entry(policy.to_string()).or_default().told = Some(*since);
        } else {
            assert_eq!(
                decisions(planned),
                [held_decision(HoldReason::Told), held_decision(HoldReason::Told)]
            );
        }
    }
}

/// The target's cooldown is 60 s and the policy's is 300 s. Jitter from the newest plan extends each by up to
/// a quarter, in whole 10 s windows.
#[test]
fn cooldowns_are_extended_by_jitter_derived_from_the_newest_plan() {
    let genesis = backlog_genesis();
    for (parts, by, secs, until_ms) in [
        (0, "other", 59, 60_000),
        (170, "other", 59, 60_000),
        (171, "other", 69, 70_000),
        (128, "backlog", 329, 330_000),
        (255, "backlog", 369, 370_000),
    ] {
        let mut snapshot = snapshot(&genesis);
        let logged_at = NOW.minus(Millis::from_secs(secs));
        for state in snapshot.targets.values_mut() {
            state.newest_plan = testing::plan_digest_with_jitter(&target_id("pool"), parts);
            state.recent_plans = vec![recent_plan(logged_at, by, (slots_state(3), slots_state(3)))];
        }
        let until = logged_at.plus(Millis::new(until_ms));
        let rests = if by == "other" {
            HoldReason::TargetCooldown { until }
        } else {
            HoldReason::PolicyCooldown { until }
        };
        let findings = [finding("backlog", Symptom::Threshold)];
        assert_eq!(decisions(plan(&snapshot, &findings)), [held_decision(rests)], "{parts} parts, {by}");
        snapshot.now = until;
        let planned = plan(&snapshot, &findings);
        assert_eq!(
            decisions(planned),
            [fired_decision(slots_state(3), slots_state(6), None)],
            "{parts} parts, {by}"
        );
    }
}

#[test]
fn a_retry_covers_the_period_from_the_last_retry_until_now() {
    let ago = |secs| NOW.minus(Millis::from_secs(secs));
    let retried = |after, until| DesiredState::Retried { after, until };
    let never = retried(UnixMillis::ZERO, UnixMillis::ZERO);
    let (recent, old) = (retried(ago(400), ago(100)), retried(ago(5000), ago(4000)));
    let rows = [
        (never, ActionKind::Retry, fired_decision(never, retried(ago(600), NOW), None)),
        (recent, ActionKind::Retry, fired_decision(recent, retried(ago(100), NOW), None)),
        (old, ActionKind::Retry, fired_decision(old, retried(ago(600), NOW), None)),
        (never, ActionKind::Pause, held_decision(HoldReason::WrongKind)),
        (slots_state(1), ActionKind::Retry, held_decision(HoldReason::WrongKind)),
    ];
    for (present, change, expected) in rows {
        let genesis = genesis(vec![target("pool", TASKS_KIND)], vec![policy("failures", "pool", change)]);
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(present)(&mut snapshot);
        let planned = plan(&snapshot, &[finding("failures", Symptom::Threshold)]);
        assert_eq!(decisions(planned), [expected], "{present}, {change:?}");
    }
}

/// A test case: its description, the remembered symptom, the target's state, the symptom's age in windows,
/// any other change to the snapshot, and the expected desired state.
type OutstandingRetryCase =
    (&'static str, Symptom, DesiredState, u64, SnapshotMutation, Option<DesiredState>);

/// Each row has a finding remembered from 30 s ago, the target's state, and the expected plan. A retry covers
/// at most the last 600 s.
#[test]
fn an_earlier_task_failure_triggers_a_retry_plan_until_it_has_been_retried() {
    let genesis =
        genesis(vec![target("pool", TASKS_KIND)], vec![policy("failures", "pool", ActionKind::Retry)]);
    let length = genesis.parameters.window;
    let now = |windows: u64| WindowIndex::new(180 + windows).end_time(length).plus(Millis::from_secs(3));
    let close = WindowIndex::new(180).end_time(length);
    let retried = |until| DesiredState::Retried { after: UnixMillis::ZERO, until };
    let rested = |until: UnixMillis| Some(DesiredState::Retried { after: until, until: now(3) });
    let before = UnixMillis::new(close.as_millis() - 1);
    let none: SnapshotMutation = Box::new(|_| {});
    let rows: Vec<OutstandingRetryCase> = vec![
        ("uncovered", Symptom::Threshold, retried(before), 3, none, rested(before)),
        ("covered", Symptom::Threshold, retried(close), 3, Box::new(|_| {}), None),
        ("beyond the retry horizon", Symptom::Threshold, retried(before), 61, Box::new(|_| {}), None),
        ("only disputed", Symptom::Disputed, retried(before), 3, Box::new(|_| {}), None),
        (
            "in a window that is not confirmed",
            Symptom::Threshold,
            retried(before),
            3,
            Box::new(|snapshot| snapshot.finality = Finality::Unconfirmed),
            None,
        ),
        (
            "during the cooldown",
            Symptom::Threshold,
            retried(before),
            3,
            Box::new(with_earlier_plans(&[(20, "failures")])),
            None,
        ),
        (
            "under a stop",
            Symptom::Threshold,
            retried(before),
            3,
            Box::new(|snapshot| drop(snapshot.stopped.insert(target_id("pool"), vec!["ana".to_owned()]))),
            None,
        ),
    ];
    for (what, symptom, state, windows, alter, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        (snapshot.window, snapshot.now) = (WindowIndex::new(180 + windows), now(windows));
        with_targets_in_state(state)(&mut snapshot);
        alter(&mut snapshot);
        let planned = plan(&snapshot, &[finding("failures", symptom)]);
        let desired = planned.plans.first().map(|plan| plan.desired);
        assert_eq!(desired, expected, "{what}: {:?}", decisions(planned));
    }
    // An outstanding retry does not wait for the reports to agree on the current window.
    let mut snapshot = snapshot(&genesis);
    (snapshot.window, snapshot.now) = (WindowIndex::new(183), now(3));
    let disputed = Finding { window: snapshot.window, ..finding("failures", Symptom::Disputed) };
    let planned = plan(&snapshot, &[disputed.clone(), finding("failures", Symptom::Threshold)]);
    assert_eq!(planned.plans.len(), 1);
    assert_eq!(decisions(plan(&snapshot, &[disputed])), [held_decision(HoldReason::Disputed)]);
}

#[test]
fn a_finding_from_an_earlier_window_does_not_change_a_pool() {
    let genesis = backlog_genesis();
    let mut snapshot = snapshot(&genesis);
    snapshot.window = WindowIndex::new(181);
    let without = plan(&snapshot, &[]);
    let planned = plan(&snapshot, &[finding("backlog", Symptom::Threshold)]);
    assert_eq!(planned, without);
    // The old finding does not affect the evidence of another plan either.
    let own = |policy| Finding { window: snapshot.window, ..finding(policy, Symptom::Threshold) };
    let alone = plan(&snapshot, &[own("backlog")]);
    assert_eq!(plan(&snapshot, &[own("backlog"), finding("backlog", Symptom::Threshold)]), alone);
    assert_eq!(alone.plans.len(), 1);
}

#[test]
fn a_rule_removes_no_slots_that_the_load_needs() {
    use quorate_knowledge::windows::restraints::CapacityFloor;
    let genesis = genesis(vec![target("pool", POOL)], vec![policy("idle", "pool", ActionKind::AddSlots(-3))]);
    let (mut snapshot, findings) = (snapshot(&genesis), [finding("idle", Symptom::Threshold)]);
    with_targets_in_state(slots_state(8))(&mut snapshot);
    let unlimited = plan(&snapshot, &findings).plans.remove(0);
    for (slots, expected) in [
        (5, fired_decision(slots_state(8), slots_state(5), None)),
        (7, fired_decision(slots_state(8), slots_state(7), Some(ChangeLimit::Load))),
        (9, held_decision(HoldReason::NeededByLoad { by: "load".to_owned() })),
    ] {
        snapshot.restraints.floors =
            [(unlimited.target.clone(), CapacityFloor { policy: "load".to_owned(), slots })].into();
        assert_eq!(decisions(plan(&snapshot, &findings)), [expected]);
        let refused = check(&unlimited, &snapshot, &findings).err();
        assert_eq!(refused, (slots > 5).then(|| vec![PlanViolation::NeededByLoad]));
    }
}
