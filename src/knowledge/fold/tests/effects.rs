//! Tests for how plans are evaluated and advice is scored, what each target records about the results, and
//! what a resume clears (rules FOLD-A5 and FOLD-E1 to FOLD-E10).

use super::{
    operators::{resume, stop},
    *,
};
use crate::{
    fold::effect::judge,
    log::change::{Effect, Regret},
    windows::snapshot::{FailedPlan, TargetState, TrackRecord},
};
use quorate_documents::{
    advice::Advice,
    policy::{Approvals, OwnersApproval},
};

fn slots(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

/// Returns the settled effects among these changes, each with its plan's sequence number.
fn settled(changes: &[Change]) -> Vec<(CycleNumber, Effect)> {
    let effect = |change: &Change| {
        let Change::EffectSettled { effect, seq, .. } = change else { return None };
        Some((*seq, *effect))
    };
    changes.iter().filter_map(effect).collect()
}

fn queue(value: i64) -> WindowSummary {
    summary(&[("queue", value)])
}

impl Replicas {
    /// Logs and applies the pool's next plan in `window`, and returns the plan's effect. The queue length is
    /// `before` until the window in which the plan is evaluated, where it is `after`.
    fn tried(&mut self, window: u64, [before, after]: [i64; 2], alter: impl Fn(Plan) -> Plan) -> Effect {
        let closed = self.full_window(window, &queue(before));
        let known = self.state.snapshot(&closed).targets[&target_id("pool")].clone();
        let plan = plan(&self.state, known.newest_seq.number() + 1, known.newest_plan, window * 10 + 12);
        let plan = alter(Plan {
            preconditions: Preconditions { state: known.state },
            rollback: known.state,
            ..plan
        });
        let logged = self.log(&plan);
        assert_eq!(plan_refusal(&logged), None);
        self.answer(&receipt(&plan, plan.seq.number()));
        self.full_window(window + 1, &queue(before));
        self.full_window(window + 2, &queue(before));
        let mut changes = Vec::new();
        for replica in 0..self.keys.len() {
            changes.extend(self.report(replica, window + 3, window * 10 + 42, &queue(after)).changes);
        }
        let [(seq, effect)] = settled(&changes)[..] else {
            panic!("expected exactly one evaluated plan: {changes:?}")
        };
        assert_eq!(seq, plan.seq);
        effect
    }

    /// Returns the digest of a target's newest plan.
    fn newest_digest(&self, target: &str) -> Digest {
        let place = self.state.genesis().place(&target_id(target)).expect("the target exists");
        self.state.target(place).expect("the target exists").newest_plan
    }

    fn pool(&mut self, window: u64) -> TargetState {
        let closed = self.full_window(window, &queue(60));
        self.state.snapshot(&closed).targets[&target_id("pool")].clone()
    }
}

/// FOLD-E2 and FOLD-E3.
#[test]
fn an_effect_is_judged_from_merged_readings_of_an_applied_plan() {
    // Each row: a name, the four replicas' final values, the receipt outcomes, and the expected effect. The
    // queue was 60 to 70 when the plan was logged, and the `leave` threshold is 50.
    let (applied, noop, reverted) = (Outcome::Applied {}, Outcome::Noop {}, Outcome::Reverted {});
    let refused = Outcome::Refused { why: Refusal::Precondition };
    let cases: [(_, _, &[&Outcome], _); 14] = [
        ("below the leave threshold", [49, 49, 49, 49], &[&applied], Effect::Better),
        ("one liar", [49, 49, 49, 900], &[&applied], Effect::Better),
        ("at the leave threshold, where the symptom clears", [50, 50, 50, 50], &[&applied], Effect::Better),
        (
            "above the leave threshold, but below the baseline",
            [51, 51, 51, 51],
            &[&applied],
            Effect::Inconclusive,
        ),
        ("within the baseline interval", [69, 69, 69, 69], &[&applied], Effect::Inconclusive),
        ("at the top of the baseline interval", [70, 70, 70, 70], &[&applied], Effect::Worse),
        ("above the baseline", [200, 200, 200, 200], &[&applied], Effect::Worse),
        ("on both sides of the leave threshold", [40, 49, 60, 60], &[&applied], Effect::Inconclusive),
        ("refused", [49, 49, 49, 49], &[&refused], Effect::Inconclusive),
        ("already in the desired state", [49, 49, 49, 49], &[&noop], Effect::Better),
        ("applied, then refused on a later attempt", [49, 49, 49, 49], &[&applied, &refused], Effect::Better),
        ("refused, and applied after all", [49, 49, 49, 49], &[&refused, &applied], Effect::Better),
        ("rolled back", [49, 49, 49, 49], &[&applied, &reverted], Effect::Inconclusive),
        ("in force again", [49, 49, 49, 49], &[&applied, &reverted, &noop], Effect::Better),
    ];
    for (name, values, outcomes, expected) in cases {
        let mut replicas = Replicas::begun(4);
        for (replica, value) in [10, 60, 70, 900].into_iter().enumerate() {
            replicas.report(replica, 100, 1012, &queue(value));
        }
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
        replicas.log(&plan);
        for (counter, outcome) in (1..).zip(outcomes) {
            replicas.answer(&Receipt { outcome: (*outcome).clone(), ..receipt(&plan, counter) });
        }
        // Values reported after the plan do not change the baseline.
        replicas.full_window(101, &queue(500));
        let mut changes = Vec::new();
        for (replica, value) in values.into_iter().enumerate() {
            changes = replicas.report(replica, 103, 1042, &queue(value)).changes;
        }
        assert_eq!(settled(&changes), [(plan.seq, expected)], "{name}");
        let again = replicas.full_window(104, &queue(200));
        assert_eq!(again.series.len(), 1);
    }
}

/// FOLD-E7 and FOLD-E8. Each row: a name, an event after the advice, the final reported value, and the
/// expected score. The queue was 60 to 70 when the advice was given, and the `leave` threshold is 50.
#[test]
fn an_advice_is_scored_once_as_if_nothing_had_been_a_plan() {
    type Step = fn(&mut Replicas, &Plan);
    let rows: [(&str, Step, i64, &[Regret]); 6] = [
        ("the symptom cleared by itself", |_, _| {}, 50, &[Regret::Needless]),
        ("the symptom is unchanged", |_, _| {}, 70, &[Regret::Regretted]),
        ("the symptom is weaker but persists", |_, _| {}, 51, &[Regret::Unknown]),
        (
            "another plan was made",
            |replicas, plan| assert_eq!(plan_refusal(&replicas.log(plan)), None),
            50,
            &[Regret::Unknown],
        ),
        (
            "it is given again",
            |replicas, plan| {
                let score = replicas.state.advise("backlog", &Advice::new(plan.clone()));
                assert!(matches!(score, Some(Change::AdviceScored { regret: Regret::Unknown, .. })));
            },
            50,
            &[Regret::Needless],
        ),
        (
            "its policy is unknown",
            |replicas, plan| {
                assert_eq!(replicas.state.advise("nobody", &Advice::new(plan.clone())), None);
            },
            50,
            &[Regret::Needless],
        ),
    ];
    for (what, step, value, expected) in rows {
        let mut replicas = Replicas::begun(4);
        for (replica, value) in [10, 60, 70, 900].into_iter().enumerate() {
            replicas.report(replica, 100, 1012, &queue(value));
        }
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(replicas.state.advise("backlog", &Advice::new(plan.clone())), None);
        step(&mut replicas, &plan);
        let mut scores = Vec::new();
        for window in 101..105 {
            for replica in 0..4 {
                let applied = replicas.report(replica, window, window * 10 + 12, &queue(value));
                scores.extend(applied.changes.into_iter().filter_map(|change| {
                    let Change::AdviceScored { regret, .. } = change else { return None };
                    Some(regret)
                }));
            }
        }
        assert_eq!(scores, expected, "{what}");
        let record = replicas.pool(105).advice["backlog"].clone();
        let counts = [record.needless, record.regretted, record.unknown];
        let all: u32 = counts.into_iter().sum();
        assert_eq!((record.standing, all), (None, if what == "it is given again" { 2 } else { 1 }), "{what}");
    }
}

/// FOLD-E3.
#[test]
fn what_grew_before_the_plan_and_grows_more_slowly_after_it_is_no_failure() {
    // Each row: the queue length in the three windows before the plan, and three windows after it. In the
    // plan's window the length is 60.
    let cases = [
        ("it grows half as fast", [30, 40, 50], 75, Effect::Inconclusive),
        ("it grows as fast", [30, 40, 50], 90, Effect::Worse),
        ("it grows faster", [57, 58, 59], 70, Effect::Worse),
        ("it had not grown at every step", [30, 50, 40], 75, Effect::Worse),
        ("it was constant", [60, 60, 60], 60, Effect::Worse),
    ];
    for (name, earlier, after, expected) in cases {
        let mut replicas = Replicas::begun(4);
        for (window, length) in (100..).zip(earlier) {
            replicas.full_window(window, &queue(length));
        }
        assert_eq!(replicas.tried(103, [60, after], |plan| plan), expected, "{name}");
    }
}

/// FOLD-E1.
#[test]
fn a_newer_plan_leaves_the_older_ones_effect_inconclusive() {
    let mut replicas = Replicas::begun(4);
    let first = plan(&replicas.state, 1, Digest::ZERO, BEGIN);
    replicas.log(&first);
    replicas.answer(&receipt(&first, 1));
    let second = Plan { prev: digest(&first), seq: CycleNumber::new(2), ..first.clone() };
    let applied = replicas.log(&second);
    assert_eq!(settled(&applied.changes), [(first.seq, Effect::Inconclusive)]);
    let expected = TrackRecord { inconclusive: 1, ..TrackRecord::default() };
    assert_eq!(replicas.pool(100).records["backlog"], expected);
}

/// FOLD-E3. The series is exported every other window. A value carried over from before the plan is not an
/// effect of the plan.
#[test]
fn a_value_from_before_the_plan_judges_nothing() {
    for (came_since, expected) in [(false, Effect::Inconclusive), (true, Effect::Worse)] {
        let mut replicas = Replicas::begun(4);
        for window in 100..105 {
            replicas.full_window(window, &if window % 2 == 0 { queue(60) } else { summary(&[]) });
        }
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1052);
        assert_eq!(plan_refusal(&replicas.log(&plan)), None);
        replicas.answer(&receipt(&plan, 1));
        replicas.full_window(105, &summary(&[]));
        replicas.full_window(106, &if came_since { queue(60) } else { summary(&[]) });
        let changes = (0..4).flat_map(|replica| replicas.report(replica, 107, 1082, &summary(&[])).changes);
        assert_eq!(settled(&changes.collect::<Vec<_>>()), [(plan.seq, expected)]);
    }
}

/// FOLD-E3. The policy allows one and a half intervals.
#[test]
fn a_sample_that_is_not_due_yet_is_not_absent() {
    let mut replicas = Replicas::begun(4);
    let mut closed = replicas.full_window(100, &queue(1));
    let mut genesis = genesis();
    genesis.policies[1].action = genesis.policies[0].action.clone();
    for (silent, expected) in [(10, Effect::Inconclusive), (15, Effect::Worse)] {
        let since = Some(at(1010 - silent));
        closed.readings[1] = Reading::NoSamples { since, learned_interval_ms: 10_000 };
        assert_eq!(judge(&closed, &genesis, 1, &[]), expected, "{silent} s");
    }
}

/// FOLD-E10.
#[test]
fn a_plan_that_is_applied_late_has_the_whole_time_to_help() {
    // Each row: the window after which the agent applies the plan, the window in which the plan is evaluated,
    // and the effect. The backlog grows in the meantime. Without a receipt, the plan is evaluated when it
    // expires, 15 minutes after it was issued.
    for (applied_after, judged_with, expected) in [
        (100, 103, Effect::Worse),
        (102, 105, Effect::Inconclusive),
        (110, 113, Effect::Worse),
        (u64::MAX - 1, 191, Effect::Inconclusive),
    ] {
        let mut replicas = Replicas::begun(4);
        replicas.full_window(100, &queue(60));
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(plan_refusal(&replicas.log(&plan)), None);
        let mut judged = Vec::new();
        for window in 101..200 {
            if applied_after + 1 == window {
                replicas.answer(&receipt(&plan, 1));
            }
            let seconds = (window + 1) * 10 + 2;
            let length = if window == 102 { 100 } else { 90 };
            for replica in 0..4 {
                let changes = replicas.report(replica, window, seconds, &queue(length)).changes;
                judged.extend(settled(&changes).into_iter().map(|(_, effect)| (window, effect)));
            }
        }
        assert_eq!(judged, [(judged_with, expected)]);
    }
}

/// FOLD-E4 and FOLD-E5.
#[test]
fn a_target_remembers_how_each_policys_plans_went_and_which_failed_last() {
    let mut replicas = Replicas::begun(4);
    let (start, made) = (slots(8), slots(12));
    assert_eq!(replicas.tried(100, [60, 60], |plan| plan), Effect::Worse);
    let known = replicas.pool(104);
    let policy = Digest::of_value(&replicas.state.genesis().policies[0]);
    assert_eq!(known.failed, Some(FailedPlan { policy, made, back: start }), "FOLD-E5");
    let record = |better, worse, inconclusive, failures_in_a_row| TrackRecord {
        better,
        worse,
        inconclusive,
        failures_in_a_row,
        told: None,
    };
    assert_eq!(known.records["backlog"], record(0, 1, 0, 1));
    // The rollback is evaluated too, but does not count in the policy's track record.
    let back = |plan| Plan { desired: start, reason: Reason::Rollback, ..plan };
    assert_eq!(replicas.tried(105, [60, 80], back), Effect::Worse);
    let known = replicas.pool(109);
    assert_eq!((known.failed, known.records["backlog"]), (None, record(0, 1, 0, 1)), "FOLD-E4");
    assert_eq!(replicas.tried(110, [60, 55], |plan| plan), Effect::Inconclusive);
    assert_eq!(
        replicas.pool(114).records["backlog"],
        record(0, 1, 1, 1),
        "an inconclusive effect keeps the failure streak"
    );
    let again = |plan| Plan { desired: slots(13), ..plan };
    assert_eq!(replicas.tried(115, [60, 90], again), Effect::Worse);
    assert_eq!(replicas.pool(119).records["backlog"], record(0, 2, 1, 2));
    let once_more = |plan| Plan { desired: slots(14), ..plan };
    assert_eq!(replicas.tried(120, [60, 5], once_more), Effect::Better);
    let known = replicas.pool(124);
    assert_eq!((known.failed, known.records["backlog"]), (None, record(1, 2, 1, 0)));
}

/// FOLD-A5.
#[test]
fn a_target_remembers_what_people_were_told_of_each_policy() {
    let mut genesis = genesis();
    genesis.targets[1].kind = TargetKind::Notice;
    let asks = genesis.policies[0].action.as_mut().expect("the policy has an action");
    asks.change = Doing::Notify;
    genesis.policies[1].action = Some(asks.clone());
    let mut replicas = Replicas::with(4, genesis);
    replicas.all_tick(BEGIN);
    let told = |policy, since| DesiredState::Told {
        policy: ShortName::new(policy).expect("a valid name"),
        since: at(since),
    };
    // Each row: the policy, the start of its symptom, the notification's outcome, and the symptom start then
    // recorded for each of the two policies.
    let refused = Outcome::Refused { why: Refusal::TargetFailed };
    let rows = [
        ("backlog", 900, refused, [None, None]),
        ("backlog", 900, Outcome::Applied {}, [Some(900), None]),
        ("silence", 950, Outcome::Applied {}, [Some(900), Some(950)]),
        ("backlog", 990, Outcome::Applied {}, [Some(990), Some(950)]),
    ];
    let (mut prev, mut before) = (Digest::ZERO, DesiredState::Untold {});
    for (seq, (name, since, outcome, expected)) in (1..).zip(rows) {
        let policy = replicas.state.genesis().policies.iter().find(|policy| policy.name == name);
        let policy = Digest::of_value(policy.expect("the policy exists"));
        let preconditions = Preconditions { state: before };
        let notice = Plan {
            policy,
            preconditions,
            desired: told(name, since),
            rollback: before,
            limits: Limits::Notice {},
            ..plan(&replicas.state, seq, prev, BEGIN + 10 * seq)
        };
        assert_eq!(plan_refusal(&replicas.log(&notice)), None);
        if outcome == (Outcome::Applied {}) {
            before = notice.desired;
        }
        replicas.answer(&Receipt { outcome, after: before, ..receipt(&notice, seq) });
        prev = digest(&notice);
        let known = replicas.pool(99 + seq);
        assert_eq!(known.state, before);
        let remembered =
            ["backlog", "silence"].map(|name| known.records.get(name).and_then(|record| record.told));
        assert_eq!(remembered, expected.map(|since| since.map(at)), "notice {seq}");
    }
}

/// FOLD-E6.
#[test]
fn a_resume_makes_failures_forgotten_and_a_stop_does_not() {
    let mut replicas = Replicas::begun(4);
    replicas.tried(100, [60, 60], |plan| plan);
    replicas.ask(1, 1, stop(&["pool"]));
    let known = replicas.pool(104);
    assert!(known.failed.is_some() && known.records["backlog"].failures_in_a_row == 1);
    replicas.ask(1, 2, resume(&["pool"]));
    let known = replicas.pool(105);
    assert_eq!(known.failed, None);
    let expected = TrackRecord { worse: 1, ..TrackRecord::default() };
    assert_eq!(known.records["backlog"], expected);
}

/// FOLD-E3.
#[test]
fn an_expression_has_helped_when_its_series_show_that_it_holds_no_longer() {
    use quorate_documents::policy::expression::{Comparison, Expression, Step};
    // `queue > 20 && !found('silence')`
    let steps = vec![
        Step::Input(0),
        Step::Number(Quantity::from_i64(20)),
        Step::Compare(Comparison::More),
        Step::Found("silence".to_owned()),
        Step::Not,
        Step::All(2),
    ];
    let expression = Expression::new(vec!["queue".to_owned()], steps).expect("a valid expression");
    let mut genesis = genesis();
    let hold = Millis::ZERO;
    genesis.policies[0].condition =
        Condition::Expression { expression: Box::new(expression), others: Vec::new(), hold };
    for (after, expected) in [(20, Effect::Better), (21, Effect::Inconclusive), (900, Effect::Inconclusive)] {
        let mut replicas = Replicas::with(4, genesis.clone());
        replicas.all_tick(BEGIN);
        assert_eq!(replicas.tried(100, [60, after], |plan| plan), expected, "{after}");
    }
}

/// FOLD-E9.
#[test]
fn a_fallback_is_judged_by_nothing_and_stands_in_no_record() {
    let mut replicas = Replicas::begun(4);
    let fallback = |plan| Plan { reason: Reason::Fallback, ..plan };
    assert_eq!(replicas.tried(100, [60, 900], fallback), Effect::Inconclusive);
    let known = replicas.pool(104);
    assert_eq!((known.failed, known.judging, known.records.len()), (None, None, 0));
}

/// FOLD-P6.
#[test]
fn a_plan_is_refused_while_too_many_other_targets_are_changing() {
    let mut genesis = genesis();
    genesis.parameters.changing_milli = 500;
    let acting = genesis.policies[0].clone();
    let mut other = Policy { name: "pause".to_owned(), ..acting };
    let action = other.action.as_mut().expect("the policy has an action");
    (action.target, action.change) = (target_id("dag"), Doing::Pause);
    genesis.policies.push(other);
    let one = Approvals { needed: 1, within: Millis::from_secs(300), of_owner: OwnersApproval::Optional };
    for (approvals, expected) in [(Approvals::NONE, Some(&PlanRefusal::TooManyChanging)), (one, None)] {
        let mut genesis = genesis.clone();
        genesis.policies[0].action.as_mut().expect("the policy has an action").controls.approvals = approvals;
        let (mut replicas, pool, dag) = two_plans(genesis);
        assert_eq!(plan_refusal(&replicas.log(&pool)), None);
        let mut later = replicas.clone();
        later.all_tick(BEGIN + 20);
        assert_eq!(plan_refusal(&later.log(&dag)), None, "the first plan is overdue and was never applied");
        assert_eq!(plan_refusal(&replicas.log(&dag)), expected, "{approvals:?}");
        let back = Plan { reason: Reason::Rollback, prev: replicas.newest_digest("dag"), ..dag };
        let back = Plan { seq: back.seq.next(), ..back };
        assert_eq!(plan_refusal(&replicas.log(&back)), None, "a rollback is exempt from the limit");
    }
}

/// Returns a harness and one plan for each of its two targets.
fn two_plans(genesis: Genesis) -> (Replicas, Plan, Plan) {
    let mut replicas = Replicas::with(4, genesis);
    replicas.all_tick(BEGIN);
    let pool = plan(&replicas.state, 1, Digest::ZERO, BEGIN);
    let dag = Plan {
        target: target_id("dag"),
        policy: Digest::of_value(&replicas.state.genesis().policies[2]),
        desired: DesiredState::Paused {},
        preconditions: Preconditions { state: DesiredState::Running {} },
        limits: Limits::Switch {},
        rollback: DesiredState::Running {},
        ..pool.clone()
    };
    (replicas, pool, dag)
}
