//! Tests of PLAN-23 and I26: the fallback state to which a blind policy moves its target.

use super::*;
use crate::Violation;

fn with_fallback(kind: TargetKind, change: Change, fallback: Change) -> Genesis {
    let mut genesis = genesis(vec![target("pool", kind)], vec![policy("backlog", "pool", change)]);
    let controls = &mut genesis.policies[0].action.as_mut().expect("it acts").controls;
    controls.fallback = Some(Fallback { change: fallback, after: Millis::from_secs(300) });
    genesis.check().expect("it is sound");
    genesis
}

/// Records that the policy fell back to the state `to`, `secs` seconds ago.
fn fell_back(secs: u64, to: DesiredState) -> Alter {
    Box::new(move |snapshot| {
        let at = snapshot.now.minus(Millis::from_secs(secs));
        for target in snapshot.targets.values_mut() {
            let plan = recent(at, "backlog", (target.state, to));
            target.recent_plans = vec![RecentPlan { reason: Reason::Fallback, ..plan }];
        }
    })
}

/// Records a fallback plan like `fell_back`, but one that no agent applied.
fn would_have_fallen_back(secs: u64, to: DesiredState) -> Alter {
    let alter = fell_back(secs, to);
    Box::new(move |snapshot| {
        alter(snapshot);
        let plans = snapshot.targets.values_mut().flat_map(|target| &mut target.recent_plans);
        plans.for_each(|plan| plan.applied = false);
    })
}

#[test]
fn a_blind_policy_goes_to_its_fallback_once_and_within_all_limits() {
    let again = |secs: u64| Hold::FellBack {
        until: NOW.minus(Millis::from_secs(secs)).plus(Millis::from_secs(3600)),
    };
    // Each row has the current slots (bounds 2 to 10, maximum step 4), the earlier plans, and the expected
    // decision for a fallback to 8.
    let rows: Vec<(&str, u32, Alter, Decision)> = vec![
        ("up", 5, Box::new(|_| {}), fired(slots(5), slots(8), None)),
        ("down", 10, Box::new(|_| {}), fired(slots(10), slots(8), None)),
        ("a step at a time", 2, Box::new(|_| {}), fired(slots(2), slots(6), Some(Limit::TargetStep))),
        ("already at the fallback", 8, Box::new(|_| {}), held(Hold::Noop)),
        ("fell back recently", 5, fell_back(900, slots(8)), held(again(900))),
        ("its agent was down", 5, would_have_fallen_back(900, slots(8)), fired(slots(5), slots(8), None)),
        ("partway to the fallback", 6, fell_back(900, slots(6)), fired(slots(6), slots(8), None)),
        (
            "in cooldown",
            5,
            fell_back(100, slots(6)),
            held(Hold::PolicyCooldown { until: NOW.plus(Millis::from_secs(200)) }),
        ),
    ];
    let genesis = with_fallback(POOL, Change::AddSlots(-1), Change::SetSlots(8));
    for (what, present, alter, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        in_state(slots(present))(&mut snapshot);
        alter(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Blind)]);
        for plan in &planned.plans {
            assert_eq!((plan.reason, plan.verify.op), (Reason::Fallback, VerifyOp::Present), "{what}");
            fell_back(900, slots(8))(&mut snapshot);
            assert_eq!(
                check(plan, &snapshot, &[finding("backlog", Symptom::Blind)]),
                Err(vec![Violation::FallsBack]),
                "{what}"
            );
        }
        assert_eq!(decisions(planned), [expected], "{what}");
    }
}

#[test]
fn the_checker_refuses_a_fallback_to_elsewhere_and_one_that_the_policy_does_not_have() {
    let genesis = with_fallback(POOL, Change::AddSlots(1), Change::SetSlots(5));
    let snapshot = snapshot(&genesis);
    let planned = plan(&snapshot, &[finding("backlog", Symptom::Blind)]);
    let [good] = &planned.plans[..] else { panic!("one plan: {:?}", planned.report) };
    for (to, expected) in
        [(4, Ok(())), (5, Ok(())), (6, Err(vec![Violation::FallsBack])), (2, Err(vec![Violation::FallsBack]))]
    {
        let plan = Plan { desired: slots(to), ..good.clone() };
        assert_eq!(check(&plan, &snapshot, &[finding("backlog", Symptom::Blind)]), expected, "{to} slots");
    }
    let without = backlog();
    let plan = Plan { policy: Digest::of_value(&without.policies[0]), ..good.clone() };
    assert_eq!(
        check(&plan, &super::snapshot(&without), &[finding("backlog", Symptom::Blind)]),
        Err(vec![Violation::FallsBack])
    );
}

#[test]
fn a_switch_is_paused_when_nobody_sees() {
    let genesis = with_fallback(SWITCH, Change::Resume, Change::Pause);
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Blind)]);
    let expected = fired(DesiredState::Running {}, DesiredState::Paused {}, None);
    assert_eq!(decisions(planned), [expected]);
}

#[test]
fn numbers_and_choices_have_fallbacks_too() {
    let unit = "jobs".to_owned();
    let number = TargetKind::Number { unit, initial: 50, min: 10, max: 100, max_step: 30 };
    let [stable, newest] = ["stable", "newest"].map(|version| ShortName::new(version).expect("it is short"));
    let choice = TargetKind::Choice { initial: newest, values: vec![stable, newest] };
    let number_is = |value| DesiredState::Number { value };
    let chosen = |choice| DesiredState::Chosen { choice };
    let rows = [
        (number.clone(), Change::AddSlots(5), Change::SetSlots(30), (number_is(50), number_is(30), None)),
        (
            number,
            Change::AddSlots(5),
            Change::SetSlots(90),
            (number_is(50), number_is(80), Some(Limit::TargetStep)),
        ),
        (choice, Change::Choose(newest), Change::Choose(stable), (chosen(newest), chosen(stable), None)),
    ];
    for (kind, change, fallback, (from, to, limited_by)) in rows {
        let genesis = with_fallback(kind, change, fallback);
        let mut snapshot = snapshot(&genesis);
        in_state(from)(&mut snapshot);
        let planned = plan(&snapshot, &[finding("backlog", Symptom::Blind)]);
        assert_eq!(decisions(planned), [fired(from, to, limited_by)]);
    }
}
