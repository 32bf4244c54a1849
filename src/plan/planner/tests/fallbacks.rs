//! Tests of PLAN-23 and I26: the fallback state to which a blind policy moves its target.

use super::*;
use crate::PlanViolation;

fn genesis_with_fallback(kind: TargetKind, change: ActionKind, fallback: ActionKind) -> Genesis {
    let mut genesis = genesis(vec![target("pool", kind)], vec![policy("backlog", "pool", change)]);
    let controls = &mut genesis.policies[0].action.as_mut().expect("it acts").controls;
    controls.fallback = Some(Fallback { change: fallback, after: Millis::from_secs(300) });
    genesis.check().expect("it is sound");
    genesis
}

/// Records that the policy fell back to the state `to`, `secs` seconds ago.
fn applied_fallback(secs: u64, to: DesiredState) -> SnapshotMutation {
    Box::new(move |snapshot| {
        let at = snapshot.now.minus(Millis::from_secs(secs));
        for target in snapshot.targets.values_mut() {
            let plan = recent_plan(at, "backlog", (target.state, to));
            target.recent_plans = vec![RecentPlan { reason: PlanReason::Fallback, ..plan }];
        }
    })
}

/// Records a fallback plan like `applied_fallback`, but one that no agent applied.
fn unapplied_fallback(secs: u64, to: DesiredState) -> SnapshotMutation {
    let alter = applied_fallback(secs, to);
    Box::new(move |snapshot| {
        alter(snapshot);
        let plans = snapshot.targets.values_mut().flat_map(|target| &mut target.recent_plans);
        plans.for_each(|plan| plan.applied = false);
    })
}

#[test]
fn a_policy_without_data_applies_its_fallback_once_and_within_all_limits() {
    let again = |secs: u64| HoldReason::FellBack {
        until: NOW.minus(Millis::from_secs(secs)).plus(Millis::from_secs(3600)),
    };
    // Each row has the current slots (bounds 2 to 10, maximum step 4), the earlier plans, and the expected
    // decision for a fallback to 8.
    let rows: Vec<(&str, u32, SnapshotMutation, PolicyDecision)> = vec![
        ("up", 5, Box::new(|_| {}), fired_decision(slots_state(5), slots_state(8), None)),
        ("down", 10, Box::new(|_| {}), fired_decision(slots_state(10), slots_state(8), None)),
        (
            "a step at a time",
            2,
            Box::new(|_| {}),
            fired_decision(slots_state(2), slots_state(6), Some(ChangeLimit::TargetStep)),
        ),
        ("already at the fallback", 8, Box::new(|_| {}), held_decision(HoldReason::Noop)),
        ("fell back recently", 5, applied_fallback(900, slots_state(8)), held_decision(again(900))),
        (
            "its agent was down",
            5,
            unapplied_fallback(900, slots_state(8)),
            fired_decision(slots_state(5), slots_state(8), None),
        ),
        (
            "partway to the fallback",
            6,
            applied_fallback(900, slots_state(6)),
            fired_decision(slots_state(6), slots_state(8), None),
        ),
        (
            "in cooldown",
            5,
            applied_fallback(100, slots_state(6)),
            held_decision(HoldReason::PolicyCooldown { until: NOW.plus(Millis::from_secs(200)) }),
        ),
    ];
    let genesis = genesis_with_fallback(POOL, ActionKind::AddSlots(-1), ActionKind::SetSlots(8));
    for (what, present, alter, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(slots_state(present))(&mut snapshot);
        alter(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Blind)]);
        for plan in &planned.plans {
            assert_eq!((plan.reason, plan.verify.op), (PlanReason::Fallback, VerifyOp::Present), "{what}");
            applied_fallback(900, slots_state(8))(&mut snapshot);
            assert_eq!(
                check(plan, &snapshot, &[finding("backlog", Symptom::Blind)]),
                Err(vec![PlanViolation::FallsBack]),
                "{what}"
            );
        }
        assert_eq!(decisions(planned), [expected], "{what}");
    }
}

#[test]
fn the_checker_refuses_a_fallback_to_the_wrong_state_or_by_a_policy_without_one() {
    let genesis = genesis_with_fallback(POOL, ActionKind::AddSlots(1), ActionKind::SetSlots(5));
    let snapshot = snapshot(&genesis);
    let planned = plan(&snapshot, &[finding("backlog", Symptom::Blind)]);
    let [good] = &planned.plans[..] else { panic!("one plan: {:?}", planned.report) };
    for (to, expected) in [
        (4, Ok(())),
        (5, Ok(())),
        (6, Err(vec![PlanViolation::FallsBack])),
        (2, Err(vec![PlanViolation::FallsBack])),
    ] {
        let plan = Plan { desired: slots_state(to), ..good.clone() };
        assert_eq!(check(&plan, &snapshot, &[finding("backlog", Symptom::Blind)]), expected, "{to} slots");
    }
    let without = backlog_genesis();
    let plan = Plan { policy: Digest::of_value(&without.policies[0]), ..good.clone() };
    assert_eq!(
        check(&plan, &super::snapshot(&without), &[finding("backlog", Symptom::Blind)]),
        Err(vec![PlanViolation::FallsBack])
    );
}

#[test]
fn a_switch_falls_back_to_paused_when_its_policy_has_no_data() {
    let genesis = genesis_with_fallback(SWITCH, ActionKind::Resume, ActionKind::Pause);
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Blind)]);
    let expected = fired_decision(DesiredState::Running {}, DesiredState::Paused {}, None);
    assert_eq!(decisions(planned), [expected]);
}

#[test]
fn number_and_choice_targets_support_fallback_states() {
    let unit = "jobs".to_owned();
    let number = TargetKind::Number { unit, initial: 50, min: 10, max: 100, max_step: 30 };
    let [stable, newest] = ["stable", "newest"].map(|version| ShortName::new(version).expect("it is short"));
    let choice = TargetKind::Choice { initial: newest, values: vec![stable, newest] };
    let number_is = |value| DesiredState::Number { value };
    let chosen = |choice| DesiredState::Chosen { choice };
    let rows = [
        (
            number.clone(),
            ActionKind::AddSlots(5),
            ActionKind::SetSlots(30),
            (number_is(50), number_is(30), None),
        ),
        (
            number,
            ActionKind::AddSlots(5),
            ActionKind::SetSlots(90),
            (number_is(50), number_is(80), Some(ChangeLimit::TargetStep)),
        ),
        (
            choice,
            ActionKind::Choose(newest),
            ActionKind::Choose(stable),
            (chosen(newest), chosen(stable), None),
        ),
    ];
    for (kind, change, fallback, (from, to, limited_by)) in rows {
        let genesis = genesis_with_fallback(kind, change, fallback);
        let mut snapshot = snapshot(&genesis);
        with_targets_in_state(from)(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Blind)]);
        assert_eq!(decisions(planned), [fired_decision(from, to, limited_by)]);
    }
}
