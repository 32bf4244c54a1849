//! Tests each invariant with plans that violate only that invariant.

use super::Violation;
use crate::{
    plan,
    testing::{
        self, Alter, NOW, POOL, TASKS, backlog, finding, genesis, id, in_state, name, owner, planned_before,
        policy, recent, snapshot, target, value, versions, witnessed_backlog,
    },
};
use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::Genesis,
    plan::{DesiredState, Limits, Plan, Reason},
    policy::{Action, Change, Controls, Direction, IfWorse, Mode, Risk, TargetKind, Way},
};
use quorate_knowledge::windows::snapshot::{
    Contradiction, FailedPlan, Finality, Judging, Snapshot, TrackRecord,
};
use quorate_types::{CycleNumber, Digest, Epoch, Millis, WindowIndex};

const PAUSED: Direction = Direction { way: Way::Paused, ..Direction::OPEN };

const fn slots(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

/// Returns a valid plan for tests to corrupt: 3 slots to 6, with bounds of 2 to 10 and a maximum step of 4.
fn good_plan() -> Plan {
    let genesis = backlog();
    let planned = plan(&snapshot(&genesis), &[finding("backlog", Symptom::Threshold)]);
    planned.plans.into_iter().next().expect("the policy fires")
}

/// Runs the checker with findings that justify the plans of every policy.
fn check(plan: &Plan, snapshot: &Snapshot<'_>) -> Result<(), Vec<Violation>> {
    let found = [Symptom::Threshold, Symptom::Blind];
    let policies = snapshot.genesis.policies.iter();
    let findings: Vec<Finding> =
        policies.flat_map(|policy| found.map(|symptom| finding(&policy.name, symptom))).collect();
    super::check(plan, snapshot, &findings)
}

type Break = Box<dyn Fn(&mut Plan)>;
/// A way to corrupt a plan, and the expected violations.
type Broken = (Break, Vec<Violation>);

/// Checks each row, which has a description, a way to corrupt the plan, and the expected violations.
fn refuses(rows: Vec<(&str, Break, Vec<Violation>)>) {
    let genesis = backlog();
    let snapshot = snapshot(&genesis);
    assert_eq!(check(&good_plan(), &snapshot), Ok(()));
    for (what, breaks, expected) in rows {
        let mut plan = good_plan();
        breaks(&mut plan);
        assert_eq!(check(&plan, &snapshot), Err(expected), "{what}");
    }
}

#[test]
fn a_plan_of_another_place_or_time_is_refused() {
    refuses(vec![
        ("version", Box::new(|plan| plan.v = 2), vec![Violation::Identity]),
        ("cluster", Box::new(|plan| plan.cluster = Digest::ZERO), vec![Violation::Identity]),
        ("epoch", Box::new(|plan| plan.epoch = Epoch::new(2)), vec![Violation::Identity]),
        ("cycle", Box::new(|plan| plan.seq = CycleNumber::new(43)), vec![Violation::Identity]),
        (
            "issued later",
            Box::new(|plan| {
                plan.issued_at = NOW.plus(Millis::new(1));
                plan.not_before = plan.issued_at;
            }),
            vec![Violation::Identity],
        ),
        ("target", Box::new(|plan| plan.target = id("nobody")), vec![Violation::UnknownTarget]),
        ("prev", Box::new(|plan| plan.prev = Digest::of(b"other")), vec![Violation::Order]),
    ]);
}

#[test]
fn a_plan_with_states_that_do_not_fit_is_refused() {
    use Violation::{Bounds, Kind, Precondition, Rollback, Step};
    let paused = DesiredState::Paused {};
    refuses(vec![
        ("a pool cannot be paused", Box::new(move |plan| plan.desired = paused), vec![Kind]),
        (
            "a pool cannot roll back to paused",
            Box::new(move |plan| plan.rollback = paused),
            vec![Kind, Rollback],
        ),
        ("nothing changes", Box::new(|plan| plan.desired = slots(3)), vec![Precondition]),
        (
            "another present state",
            Box::new(|plan| {
                plan.preconditions.state = slots(4);
                plan.rollback = slots(4);
            }),
            vec![Precondition],
        ),
        ("below the bounds", Box::new(|plan| plan.desired = slots(1)), vec![Bounds]),
        (
            "above the bounds and the maximum step",
            Box::new(|plan| plan.desired = slots(11)),
            vec![Bounds, Step],
        ),
        ("one more than the maximum step", Box::new(|plan| plan.desired = slots(8)), vec![Step]),
        ("the rollback goes elsewhere", Box::new(|plan| plan.rollback = slots(4)), vec![Rollback]),
        ("the rollback is out of bounds", Box::new(|plan| plan.rollback = slots(11)), vec![Bounds, Rollback]),
    ]);
}

/// A retry covers at most the last ten minutes. The previous retry covered up to 100 s ago.
#[test]
fn a_retry_of_other_failures_is_refused() {
    use Violation::{Bounds, Kind, Limits as OtherLimits, Rollback, Step};
    let ago = |secs| NOW.minus(Millis::from_secs(secs));
    let retried = move |after, until| DesiredState::Retried { after: ago(after), until: ago(until) };
    let genesis = genesis(vec![target("tasks", TASKS)], vec![policy("failures", "tasks", Change::Retry)]);
    let mut snapshot = snapshot(&genesis);
    in_state(retried(400, 100))(&mut snapshot);
    let planned = plan(&snapshot, &[finding("failures", Symptom::Threshold)]);
    let good = planned.plans.into_iter().next().expect("the policy fires");
    assert_eq!((good.desired, check(&good, &snapshot)), (retried(100, 0), Ok(())));
    let rows: Vec<(&str, Break, Vec<Violation>)> = vec![
        ("covered by the last one", Box::new(move |plan| plan.desired = retried(101, 0)), vec![Step]),
        (
            "starts before the retry horizon",
            Box::new(move |plan| plan.desired = retried(601, 0)),
            vec![Bounds, Step],
        ),
        ("not up to now", Box::new(move |plan| plan.desired = retried(100, 1)), vec![Bounds]),
        ("an empty period", Box::new(move |plan| plan.desired = retried(0, 0)), vec![Bounds]),
        ("slots", Box::new(|plan| plan.desired = slots(3)), vec![Kind]),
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
fn a_plan_for_a_number_a_choice_or_people_is_held_to_its_own_bounds() {
    use Violation::{Bounds, Kind, Limits as OtherLimits, Notice, Precondition, Rollback, Step};
    let number = |value| DesiredState::Number { value };
    let chosen = |choice| DesiredState::Chosen { choice: name(choice) };
    let told = |policy, since| DesiredState::Told { policy: name(policy), since };
    let later = NOW.plus(Millis::new(1));
    let rows: Vec<(TargetKind, Change, Vec<Broken>)> = vec![
        (
            testing::number(),
            Change::AddSlots(3),
            vec![
                (Box::new(move |plan| plan.desired = number(1)), vec![Bounds]),
                (Box::new(move |plan| plan.desired = number(8)), vec![Step]),
                (Box::new(move |plan| plan.desired = number(3)), vec![Precondition]),
                (Box::new(|plan| plan.desired = slots(6)), vec![Kind]),
                (
                    Box::new(|plan| plan.limits = Limits::Slots { min: 2, max: 10, max_step: 4 }),
                    vec![OtherLimits],
                ),
            ],
        ),
        (
            versions(),
            Change::Choose(name("v11")),
            vec![
                (Box::new(move |plan| plan.desired = chosen("v13")), vec![Bounds]),
                (Box::new(move |plan| plan.rollback = chosen("v11")), vec![Rollback]),
                (
                    Box::new(|plan| plan.limits = Limits::Choice { values: vec![name("v11")] }),
                    vec![OtherLimits],
                ),
            ],
        ),
        (
            TargetKind::Notice,
            Change::Notify,
            vec![
                (Box::new(move |plan| plan.desired = told("other", NOW)), vec![Notice]),
                (Box::new(move |plan| plan.desired = told("asks", later)), vec![Notice]),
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
        let expected = if change == Change::Notify { Err(vec![Notice]) } else { Ok(()) };
        assert_eq!(check(&good, &known), expected, "the symptom was already notified");
    }
}

/// Each row has the jitter in 1024ths, the earlier plans with their age in seconds, the policy that made
/// them, and the expected result.
#[test]
fn a_plan_within_the_drawn_part_of_a_rest_is_refused() {
    let rows: [(u8, Moves, &str, Verdict); 5] = [
        (170, &[(60, 3, 3)], "other", Ok(())),
        (171, &[(69, 3, 3)], "other", Err(vec![Violation::Cooldown])),
        (171, &[(70, 3, 3)], "other", Ok(())),
        (255, &[(369, 3, 3)], "backlog", Err(vec![Violation::Policy])),
        (255, &[(370, 3, 3)], "backlog", Ok(())),
    ];
    let genesis = backlog();
    for (parts, before, by, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        let newest = testing::followed_by_a_drawn_share(&id("pool"), parts);
        for state in snapshot.targets.values_mut() {
            state.newest_plan = newest;
            let logged = |(secs, from, to): &(u64, u32, u32)| {
                recent(NOW.minus(Millis::from_secs(*secs)), by, (slots(*from), slots(*to)))
            };
            state.recent_plans = before.iter().map(logged).collect();
        }
        let plan = Plan { prev: newest, ..good_plan() };
        assert_eq!(check(&plan, &snapshot), expected, "{parts} parts, {by}");
    }
}

#[test]
fn a_plan_with_other_terms_than_its_policys_is_refused() {
    use Violation::{Expiry, Limits as OtherLimits, Policy, Verification};
    let issued = NOW;
    refuses(vec![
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
            vec![Violation::Size],
        ),
    ]);
}

#[test]
fn a_plan_that_the_snapshot_does_not_allow_is_refused() {
    let rows: Vec<(&str, Alter, Vec<Violation>)> = vec![
        (
            "an unconfirmed window",
            Box::new(|snapshot| snapshot.finality = Finality::Unconfirmed),
            vec![Violation::Unconfirmed],
        ),
        (
            "a newer plan is logged",
            Box::new(|snapshot| {
                for state in snapshot.targets.values_mut() {
                    state.newest_seq = CycleNumber::new(42);
                }
            }),
            vec![Violation::Order],
        ),
        ("the target is in cooldown", planned_before(&[(59, "other")]), vec![Violation::Cooldown]),
        ("the policy is in cooldown", planned_before(&[(299, "backlog")]), vec![Violation::Policy]),
        (
            "the hour's plans are used up",
            planned_before(&[(3599, "a"), (2000, "a"), (1000, "a")]),
            vec![Violation::PlansPerHour],
        ),
        (
            "an operator has stopped the target",
            Box::new(|snapshot| {
                snapshot.stopped.insert(id("pool"), vec!["ana".to_owned()]);
            }),
            vec![Violation::Stopped],
        ),
        (
            "the target is not in the snapshot",
            Box::new(|s| s.targets.clear()),
            vec![Violation::UnknownTarget],
        ),
    ];
    let genesis = backlog();
    for (what, alter, expected) in rows {
        let mut snapshot = snapshot(&genesis);
        alter(&mut snapshot);
        assert_eq!(check(&good_plan(), &snapshot), Err(expected), "{what}");
    }
    let mut snapshot = snapshot(&genesis);
    planned_before(&[(3600, "a"), (2000, "a"), (1000, "a")])(&mut snapshot);
    assert_eq!(check(&good_plan(), &snapshot), Ok(()), "an hour has passed");
}

/// Starts from a high-risk plan that its witness supports and that leaves time for approvals. Each row breaks
/// one condition.
#[test]
fn a_plan_above_low_risk_needs_its_witness_and_its_approvals() {
    type Alter = fn(&mut Genesis, &mut Plan, &mut Vec<Finding>);
    let rows: [(&str, Alter, Vec<Violation>); 11] = [
        ("good", |_, _, _| {}, vec![]),
        ("of another risk", |_, plan, _| plan.risk = Risk::Medium, vec![Violation::Policy]),
        ("of low risk", |_, plan, _| plan.risk = Risk::Low, vec![Violation::Policy]),
        ("of one owner", |genesis, _, _| genesis.sources[0].owner = owner(1), vec![Violation::Shadow]),
        ("sources without an owner", |genesis, _, _| genesis.sources.clear(), vec![Violation::Shadow]),
        ("without a witness", |genesis, _, _| acts(genesis).witnesses.clear(), vec![Violation::Shadow]),
        ("not found", |_, _, findings| findings.truncate(1), vec![Violation::Witness]),
        ("not sure", |_, _, findings| findings[1].symptom = Symptom::Unconfirmed, vec![Violation::Witness]),
        (
            "found earlier",
            |_, _, findings| findings[1].window = WindowIndex::new(179),
            vec![Violation::Witness],
        ),
        (
            "with one approval",
            |genesis, _, _| acts(genesis).controls.approvals.needed = 1,
            vec![Violation::Approvals],
        ),
        (
            "judged too soon",
            |_, plan, _| plan.verify.by = NOW.plus(Millis::from_secs(600)),
            vec![Violation::Approvals],
        ),
    ];
    for (what, alter, expected) in rows {
        let mut genesis = witnessed_backlog();
        let mut findings =
            ["backlog", "complaints"].map(|policy| finding(policy, Symptom::Threshold)).to_vec();
        let planned = plan(&snapshot(&genesis), &findings);
        let mut plan = planned.plans.into_iter().next().expect("both agree");
        alter(&mut genesis, &mut plan, &mut findings);
        plan.policy = Digest::of_value(&genesis.policies[0]);
        let broken = super::check(&plan, &snapshot(&genesis), &findings).err().unwrap_or_default();
        assert_eq!(broken, expected, "{what}");
    }
    let genesis = witnessed_backlog();
    let findings = ["backlog", "complaints"].map(|policy| finding(policy, Symptom::Threshold));
    let mut snapshot = snapshot(&genesis);
    let planned = plan(&snapshot, &findings);
    snapshot.awaiting.insert(id("pool"), NOW);
    let overtakes = super::check(&planned.plans[0], &snapshot, &findings);
    assert_eq!(overtakes, Err(vec![Violation::Approvals]), "another plan awaits approval");
}

fn acts(genesis: &mut Genesis) -> &mut Action {
    genesis.policies[0].action.as_mut().expect("the policy acts")
}

#[test]
fn a_plan_by_another_targets_policy_is_refused() {
    let mut genesis = backlog();
    genesis.targets.push(target("other", POOL));
    genesis.policies[0].action.as_mut().expect("the policy acts").target = id("other");
    let plan = Plan { policy: Digest::of_value(&genesis.policies[0]), ..good_plan() };
    assert_eq!(check(&plan, &snapshot(&genesis)), Err(vec![Violation::Policy]));
}

#[test]
fn a_plan_that_its_policys_controls_forbid_is_refused() {
    let acting = Controls::ACTING;
    // Each row has the controls, the plan's desired slots (from 3), and the expected result.
    let rows = [
        ("in shadow", Controls { mode: Mode::Shadow, ..acting }, 6, Err(vec![Violation::Shadow])),
        ("at its own step", Controls { max_step: Some(3), ..acting }, 6, Ok(())),
        ("past its own step", Controls { max_step: Some(2), ..acting }, 6, Err(vec![Violation::PolicyStep])),
        ("at its own step down", Controls { max_step: Some(1), ..acting }, 2, Ok(())),
        ("paused up", Controls { up: PAUSED, ..acting }, 6, Err(vec![Violation::Direction])),
        ("paused up, moving down", Controls { up: PAUSED, ..acting }, 2, Ok(())),
        ("paused down", Controls { down: PAUSED, ..acting }, 2, Err(vec![Violation::Direction])),
        ("paused down, moving up", Controls { down: PAUSED, ..acting }, 6, Ok(())),
        ("a new policy", Controls::default(), 6, Err(vec![Violation::Shadow])),
    ];
    for (what, controls, to, expected) in rows {
        let mut genesis = backlog();
        genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
        let mut plan = good_plan();
        plan.desired = slots(to);
        plan.policy = Digest::of_value(&genesis.policies[0]);
        assert_eq!(check(&plan, &snapshot(&genesis)), expected, "{what}");
    }
}

/// Earlier plans as (seconds ago, slots before, slots after).
type Moves = &'static [(u64, u32, u32)];
type Verdict = Result<(), Vec<Violation>>;

/// Each row has the controls, the earlier changes (seconds ago, from, to), the policy's consecutive failures,
/// the plan's desired slots (from 3), and the expected result.
#[test]
fn a_plan_beyond_what_its_policy_may_in_an_hour_is_refused() {
    let acting = Controls::ACTING;
    let per_hour = |slots| Direction { slots_per_hour: Some(slots), ..Direction::OPEN };
    let after = |secs| Direction { after_reversal: Millis::from_secs(secs), ..Direction::OPEN };
    let band = |dead_band| Direction { dead_band, ..Direction::OPEN };
    let (up, down, none): (Moves, Moves, Moves) = (&[(900, 1, 3)], &[(900, 5, 3)], &[]);
    let rows: [(&str, Controls, Moves, u32, u32, Verdict); 14] = [
        ("in the band", Controls { up: band(4), ..acting }, none, 0, 6, Err(vec![Violation::PolicySlots])),
        ("at the band", Controls { up: band(3), down: band(4), ..acting }, none, 0, 6, Ok(())),
        ("too much up", Controls { up: per_hour(4), ..acting }, up, 0, 6, Err(vec![Violation::PolicySlots])),
        ("enough up", Controls { up: per_hour(5), ..acting }, up, 0, 6, Ok(())),
        ("down does not matter", Controls { down: per_hour(1), ..acting }, down, 0, 6, Ok(())),
        (
            "too much down",
            Controls { down: per_hour(2), ..acting },
            down,
            0,
            2,
            Err(vec![Violation::PolicySlots]),
        ),
        (
            "reverses too soon",
            Controls { up: after(901), ..acting },
            down,
            0,
            6,
            Err(vec![Violation::Reversal]),
        ),
        ("reverses after the delay", Controls { up: after(900), ..acting }, down, 0, 6, Ok(())),
        (
            "reverses downwards too soon",
            Controls { down: after(901), ..acting },
            up,
            0,
            2,
            Err(vec![Violation::Reversal]),
        ),
        (
            "a limit of one plan per hour",
            Controls { plans_per_hour: Some(1), ..acting },
            up,
            0,
            6,
            Err(vec![Violation::PolicyBudget]),
        ),
        ("a limit of two plans per hour", Controls { plans_per_hour: Some(2), ..acting }, up, 0, 6, Ok(())),
        ("failed once", acting, up, 1, 6, Ok(())),
        ("failed twice", acting, up, 2, 6, Err(vec![Violation::Policy])),
        ("failed four times", acting, none, 4, 6, Err(vec![Violation::PolicyBudget])),
    ];
    for (what, controls, moved, failures_in_a_row, to, expected) in rows {
        let mut genesis = backlog();
        genesis.policies[0].action.as_mut().expect("it acts").controls = controls;
        let mut snapshot = snapshot(&genesis);
        for target in snapshot.targets.values_mut() {
            let logged = |(secs, from, to): &(u64, u32, u32)| {
                recent(NOW.minus(Millis::from_secs(*secs)), "backlog", (slots(*from), slots(*to)))
            };
            target.recent_plans = moved.iter().map(logged).collect();
            let record = TrackRecord { failures_in_a_row, ..TrackRecord::default() };
            target.records.insert("backlog".to_owned(), record);
        }
        let mut plan = good_plan();
        plan.desired = slots(to);
        plan.policy = Digest::of_value(&genesis.policies[0]);
        assert_eq!(check(&plan, &snapshot), expected, "{what}");
    }
}

#[test]
fn a_plan_from_a_state_that_the_metrics_contradict_is_refused() {
    let genesis = backlog();
    let mut snapshot = snapshot(&genesis);
    let contradiction = Contradiction { receipt: Digest::ZERO, seen: value(5), since: NOW };
    snapshot.targets.get_mut(&id("pool")).expect("it is there").contradiction = Some(contradiction);
    assert_eq!(check(&good_plan(), &snapshot), Err(vec![Violation::Contradicted]));
}

#[test]
fn a_plan_for_which_nothing_was_found_is_refused() {
    let (genesis, plan) = (backlog(), good_plan());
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
        let expected = if holds { Ok(()) } else { Err(vec![Violation::Unfounded]) };
        assert_eq!(super::check(&plan, &snapshot, found.as_slice()), expected, "{what}");
    }
}

#[test]
fn a_plan_of_a_policy_that_waits_to_be_judged_is_refused() {
    let genesis = backlog();
    for (by, expected) in [("backlog", Err(vec![Violation::PolicyBudget])), ("other", Ok(()))] {
        let mut snapshot = snapshot(&genesis);
        for target in snapshot.targets.values_mut() {
            target.judging = Some(Judging { policy: by.to_owned(), by: NOW });
        }
        assert_eq!(check(&good_plan(), &snapshot), expected, "{by}");
    }
}

#[test]
fn a_plan_that_says_that_it_takes_back_must_take_back_the_one_that_failed() {
    let genesis = backlog();
    let policy = Digest::of_value(&genesis.policies[0]);
    let failed = FailedPlan { policy, made: slots(3), back: slots(2) };
    let back = Plan { desired: slots(2), reason: Reason::Rollback, ..good_plan() };
    let other = FailedPlan { policy: Digest::ZERO, ..failed.clone() };
    let away = FailedPlan { made: slots(4), ..failed.clone() };
    // Each row has the failed plan, the rollback, and whether the checker accepts it ten seconds after the
    // failed plan.
    let rows = [
        ("a valid rollback", Some(failed.clone()), back.clone(), true),
        ("nothing failed", None, back.clone(), false),
        ("another policy's", Some(other), back.clone(), false),
        ("from elsewhere", Some(away), back.clone(), false),
        ("to elsewhere", Some(failed), Plan { desired: slots(4), ..back }, false),
    ];
    for (what, failed, plan, holds) in rows {
        let mut snapshot = snapshot(&genesis);
        planned_before(&[(10, "backlog")])(&mut snapshot);
        for target in snapshot.targets.values_mut() {
            target.failed.clone_from(&failed);
        }
        let expected = if holds { Ok(()) } else { Err(vec![Violation::TakesBack]) };
        assert_eq!(check(&plan, &snapshot), expected, "{what}");
    }
    let mut keeping = backlog();
    keeping.policies[0].action.as_mut().expect("it acts").controls.if_worse = IfWorse::Keep;
    let policy = Digest::of_value(&keeping.policies[0]);
    let plan = Plan { desired: slots(2), reason: Reason::Rollback, policy, ..good_plan() };
    let mut snapshot = snapshot(&keeping);
    for target in snapshot.targets.values_mut() {
        target.failed = Some(FailedPlan { policy, made: slots(3), back: slots(2) });
    }
    assert_eq!(
        check(&plan, &snapshot),
        Err(vec![Violation::TakesBack]),
        "the policy does not allow rollbacks"
    );
}
