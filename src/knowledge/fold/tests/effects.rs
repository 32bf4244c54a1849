//! Tests for how logged plans and shadow-mode plans are evaluated, what each target records about the
//! results, and what a resume clears (rules FOLD-A5 and FOLD-E1 to FOLD-E10).

use super::{
    operators::{resume, stop},
    *,
};
use crate::{
    fold::effect::evaluate_symptom,
    log::change::{AdviceOutcome, PlanEffect},
    windows::snapshot::{FailedPlan, TargetState, TrackRecord},
};
use quorate_documents::{
    advice::Advice,
    observation::combined::{CombinedLevel, CombinedSeries, CombinedValue, Freshness, LevelDoubt, Turnover},
    policy::{Approvals, OwnersApproval},
};

fn pool_state_with_slots(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

/// Returns the evaluated plan effects among these changes, each with its plan's sequence number.
fn evaluated_effects(changes: &[FoldChange]) -> Vec<(CycleNumber, PlanEffect)> {
    let effect = |change: &FoldChange| {
        let FoldChange::EffectSettled { effect, seq, .. } = change else { return None };
        Some((*seq, *effect))
    };
    changes.iter().filter_map(effect).collect()
}

fn queue_summary(value: i64) -> WindowSummary {
    window_summary(&[("queue", value)])
}

impl FoldHarness {
    /// Logs and applies the pool's next plan in `window`, and returns the plan's effect. The queue length is
    /// `before` until the window in which the plan is evaluated, where it is `after`.
    fn run_plan(
        &mut self,
        window: u64,
        [before, after]: [i64; 2],
        alter: impl Fn(Plan) -> Plan,
    ) -> PlanEffect {
        let closed = self.close_window_with_all_reports(window, &queue_summary(before));
        let known = self.state.snapshot(&closed).targets[&target_id("pool")].clone();
        let plan = plan(&self.state, known.newest_seq.number() + 1, known.newest_plan, window * 10 + 12);
        let plan = alter(Plan {
            preconditions: Preconditions { state: known.state },
            rollback: known.state,
            ..plan
        });
        let logged = self.log_plan(&plan);
        assert_eq!(plan_refusal(&logged), None);
        self.submit_receipt(&receipt(&plan, plan.seq.number()));
        self.close_window_with_all_reports(window + 1, &queue_summary(before));
        self.close_window_with_all_reports(window + 2, &queue_summary(before));
        let mut changes = Vec::new();
        for replica in 0..self.keys.len() {
            changes.extend(
                self.submit_report(replica, window + 3, window * 10 + 42, &queue_summary(after)).changes,
            );
        }
        let [(seq, effect)] = evaluated_effects(&changes)[..] else {
            panic!("expected exactly one evaluated plan: {changes:?}")
        };
        assert_eq!(seq, plan.seq);
        effect
    }

    /// Returns the digest of a target's newest plan.
    fn newest_plan_digest(&self, target: &str) -> Digest {
        let index = self.state.genesis().target_index(&target_id(target)).expect("the target exists");
        self.state.target(index).expect("the target exists").newest_plan
    }

    fn pool_state_after_window(&mut self, window: u64) -> TargetState {
        let closed = self.close_window_with_all_reports(window, &queue_summary(60));
        self.state.snapshot(&closed).targets[&target_id("pool")].clone()
    }
}

/// Checks rules FOLD-E2 and FOLD-E3.
#[test]
fn the_effect_of_an_applied_plan_is_evaluated_from_merged_readings() {
    // Each row: a name, the four replicas' final values, the receipt outcomes, and the expected effect. The
    // queue was 60 to 70 when the plan was logged, and the `leave` threshold is 50.
    let (applied, noop, reverted) =
        (ReceiptOutcome::Applied {}, ReceiptOutcome::Noop {}, ReceiptOutcome::Reverted {});
    let refused = ReceiptOutcome::Refused { why: Refusal::Precondition };
    let cases: [(_, _, &[&ReceiptOutcome], _); 14] = [
        ("below the leave threshold", [49, 49, 49, 49], &[&applied], PlanEffect::Better),
        ("one liar", [49, 49, 49, 900], &[&applied], PlanEffect::Better),
        (
            "at the leave threshold, where the symptom clears",
            [50, 50, 50, 50],
            &[&applied],
            PlanEffect::Better,
        ),
        (
            "above the leave threshold, but below the baseline",
            [51, 51, 51, 51],
            &[&applied],
            PlanEffect::Inconclusive,
        ),
        ("within the baseline interval", [69, 69, 69, 69], &[&applied], PlanEffect::Inconclusive),
        ("at the top of the baseline interval", [70, 70, 70, 70], &[&applied], PlanEffect::Worse),
        ("above the baseline", [200, 200, 200, 200], &[&applied], PlanEffect::Worse),
        ("on both sides of the leave threshold", [40, 49, 60, 60], &[&applied], PlanEffect::Inconclusive),
        ("refused", [49, 49, 49, 49], &[&refused], PlanEffect::Inconclusive),
        ("already in the desired state", [49, 49, 49, 49], &[&noop], PlanEffect::Better),
        (
            "applied, then refused on a later attempt",
            [49, 49, 49, 49],
            &[&applied, &refused],
            PlanEffect::Better,
        ),
        ("refused, and applied after all", [49, 49, 49, 49], &[&refused, &applied], PlanEffect::Better),
        ("rolled back", [49, 49, 49, 49], &[&applied, &reverted], PlanEffect::Inconclusive),
        ("in force again", [49, 49, 49, 49], &[&applied, &reverted, &noop], PlanEffect::Better),
    ];
    for (name, values, outcomes, expected) in cases {
        let mut replicas = FoldHarness::with_agreed_time(4);
        for (replica, value) in [10, 60, 70, 900].into_iter().enumerate() {
            replicas.submit_report(replica, 100, 1012, &queue_summary(value));
        }
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
        replicas.log_plan(&plan);
        for (counter, outcome) in (1..).zip(outcomes) {
            replicas.submit_receipt(&Receipt { outcome: (*outcome).clone(), ..receipt(&plan, counter) });
        }
        // Values reported after the plan do not change the baseline.
        replicas.close_window_with_all_reports(101, &queue_summary(500));
        let mut changes = Vec::new();
        for (replica, value) in values.into_iter().enumerate() {
            changes = replicas.submit_report(replica, 103, 1042, &queue_summary(value)).changes;
        }
        assert_eq!(evaluated_effects(&changes), [(plan.seq, expected)], "{name}");
        let again = replicas.close_window_with_all_reports(104, &queue_summary(200));
        assert_eq!(again.series.len(), 1);
    }
}

/// Checks rules FOLD-E7 and FOLD-E8. Each test case has a name, an event that follows a shadow-mode plan, the
/// final queue length, and the plan's expected outcome. The queue length was 60 to 70 when the plan was made,
/// and the symptom ends at 50.
#[test]
fn a_shadow_mode_plan_is_scored_once_by_what_happened_without_it() {
    type ScenarioStep = fn(&mut FoldHarness, &Plan);
    let rows: [(&str, ScenarioStep, i64, &[AdviceOutcome]); 6] = [
        ("the symptom cleared by itself", |_, _| {}, 50, &[AdviceOutcome::Needless]),
        ("the symptom is unchanged", |_, _| {}, 70, &[AdviceOutcome::Regretted]),
        ("the symptom is weaker but persists", |_, _| {}, 51, &[AdviceOutcome::Unknown]),
        (
            "another plan was made",
            |replicas, plan| assert_eq!(plan_refusal(&replicas.log_plan(plan)), None),
            50,
            &[AdviceOutcome::Unknown],
        ),
        (
            "it is given again",
            |replicas, plan| {
                let score = replicas.state.record_advice("backlog", &Advice::new(plan.clone()));
                assert!(matches!(
                    score,
                    Some(FoldChange::AdviceScored { regret: AdviceOutcome::Unknown, .. })
                ));
            },
            50,
            &[AdviceOutcome::Needless],
        ),
        (
            "its policy is unknown",
            |replicas, plan| {
                assert_eq!(replicas.state.record_advice("nobody", &Advice::new(plan.clone())), None);
            },
            50,
            &[AdviceOutcome::Needless],
        ),
    ];
    for (what, step, value, expected) in rows {
        let mut replicas = FoldHarness::with_agreed_time(4);
        for (replica, value) in [10, 60, 70, 900].into_iter().enumerate() {
            replicas.submit_report(replica, 100, 1012, &queue_summary(value));
        }
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(replicas.state.record_advice("backlog", &Advice::new(plan.clone())), None);
        step(&mut replicas, &plan);
        let mut scores = Vec::new();
        for window in 101..105 {
            for replica in 0..4 {
                let applied =
                    replicas.submit_report(replica, window, window * 10 + 12, &queue_summary(value));
                scores.extend(applied.changes.into_iter().filter_map(|change| {
                    let FoldChange::AdviceScored { regret, .. } = change else { return None };
                    Some(regret)
                }));
            }
        }
        assert_eq!(scores, expected, "{what}");
        let record = replicas.pool_state_after_window(105).advice["backlog"].clone();
        let counts = [record.needless, record.regretted, record.unknown];
        let all: u32 = counts.into_iter().sum();
        assert_eq!((record.standing, all), (None, if what == "it is given again" { 2 } else { 1 }), "{what}");
    }
}

/// Checks rule FOLD-E3.
#[test]
fn a_plan_has_not_failed_if_its_symptom_grows_more_slowly_afterwards() {
    // Each row: the queue length in the three windows before the plan, and three windows after it. In the
    // plan's window the length is 60.
    let cases = [
        ("it grows half as fast", [30, 40, 50], 75, PlanEffect::Inconclusive),
        ("it grows as fast", [30, 40, 50], 90, PlanEffect::Worse),
        ("it grows faster", [57, 58, 59], 70, PlanEffect::Worse),
        ("it had not grown at every step", [30, 50, 40], 75, PlanEffect::Worse),
        ("it was constant", [60, 60, 60], 60, PlanEffect::Worse),
    ];
    for (name, earlier, after, expected) in cases {
        let mut replicas = FoldHarness::with_agreed_time(4);
        for (window, length) in (100..).zip(earlier) {
            replicas.close_window_with_all_reports(window, &queue_summary(length));
        }
        assert_eq!(replicas.run_plan(103, [60, after], |plan| plan), expected, "{name}");
    }
}

/// Checks rule FOLD-E1.
#[test]
fn a_newer_plan_leaves_the_older_ones_effect_inconclusive() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let first = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&first);
    replicas.submit_receipt(&receipt(&first, 1));
    let second = Plan { prev: plan_digest(&first), seq: CycleNumber::new(2), ..first.clone() };
    let applied = replicas.log_plan(&second);
    assert_eq!(evaluated_effects(&applied.changes), [(first.seq, PlanEffect::Inconclusive)]);
    let expected = TrackRecord { inconclusive: 1, ..TrackRecord::default() };
    assert_eq!(replicas.pool_state_after_window(100).records["backlog"], expected);
}

/// Checks rule FOLD-E3 with a series that is exported every other window. A value that was sampled before a
/// plan and is still being reused does not show that plan's effect.
#[test]
fn a_plans_effect_is_inconclusive_if_no_sample_arrived_after_it() {
    for (came_since, expected) in [(false, PlanEffect::Inconclusive), (true, PlanEffect::Worse)] {
        let mut replicas = FoldHarness::under_rules_3(4);
        for window in 100..105 {
            replicas.close_window_with_all_reports(
                window,
                &if window % 2 == 0 { queue_summary(60) } else { window_summary(&[]) },
            );
        }
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1052);
        assert_eq!(plan_refusal(&replicas.log_plan(&plan)), None);
        replicas.submit_receipt(&receipt(&plan, 1));
        replicas.close_window_with_all_reports(105, &window_summary(&[]));
        replicas.close_window_with_all_reports(
            106,
            &if came_since { queue_summary(60) } else { window_summary(&[]) },
        );
        let changes = (0..4)
            .flat_map(|replica| replicas.submit_report(replica, 107, 1082, &window_summary(&[])).changes);
        assert_eq!(evaluated_effects(&changes.collect::<Vec<_>>()), [(plan.seq, expected)]);
    }
}

/// Checks rule FOLD-E3 with a policy that treats a series as absent only after one and a half sampling
/// intervals without samples.
#[test]
fn a_sample_that_is_not_due_yet_is_not_absent() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let mut closed = replicas.close_window_with_all_reports(100, &queue_summary(1));
    let mut genesis = genesis();
    genesis.policies[1].action = genesis.policies[0].action.clone();
    for (silent, expected) in [(10, PlanEffect::Inconclusive), (15, PlanEffect::Worse)] {
        let since = Some(unix_secs(1010 - silent));
        closed.readings[1] = IndicatorReading::NoSamples { since, learned_interval_ms: 10_000 };
        assert_eq!(evaluate_symptom(&closed, &genesis, 1, &[]), expected, "{silent} s");
    }
}

/// Checks rule FOLD-E10.
#[test]
fn a_plan_that_is_applied_late_still_gets_its_full_evaluation_period() {
    // Each row: the window after which the agent applies the plan, the window in which the plan is evaluated,
    // and the effect. The backlog grows in the meantime. Without a receipt, the plan is evaluated when it
    // expires, 15 minutes after it was issued.
    for (applied_after, judged_with, expected) in [
        (100, 103, PlanEffect::Worse),
        (102, 105, PlanEffect::Inconclusive),
        (110, 113, PlanEffect::Worse),
        (u64::MAX - 1, 191, PlanEffect::Inconclusive),
    ] {
        let mut replicas = FoldHarness::with_agreed_time(4);
        replicas.close_window_with_all_reports(100, &queue_summary(60));
        let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(plan_refusal(&replicas.log_plan(&plan)), None);
        let mut judged = Vec::new();
        for window in 101..200 {
            if applied_after + 1 == window {
                replicas.submit_receipt(&receipt(&plan, 1));
            }
            let seconds = (window + 1) * 10 + 2;
            let length = if window == 102 { 100 } else { 90 };
            for replica in 0..4 {
                let changes =
                    replicas.submit_report(replica, window, seconds, &queue_summary(length)).changes;
                judged.extend(evaluated_effects(&changes).into_iter().map(|(_, effect)| (window, effect)));
            }
        }
        assert_eq!(judged, [(judged_with, expected)]);
    }
}

/// Checks rules FOLD-E4 and FOLD-E5.
#[test]
fn a_target_records_each_policys_results_and_the_last_failed_plan() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let (start, made) = (pool_state_with_slots(8), pool_state_with_slots(12));
    assert_eq!(replicas.run_plan(100, [60, 60], |plan| plan), PlanEffect::Worse);
    let known = replicas.pool_state_after_window(104);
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
    let back = |plan| Plan { desired: start, reason: PlanReason::Rollback, ..plan };
    assert_eq!(replicas.run_plan(105, [60, 80], back), PlanEffect::Worse);
    let known = replicas.pool_state_after_window(109);
    assert_eq!((known.failed, known.records["backlog"]), (None, record(0, 1, 0, 1)), "FOLD-E4");
    assert_eq!(replicas.run_plan(110, [60, 55], |plan| plan), PlanEffect::Inconclusive);
    assert_eq!(
        replicas.pool_state_after_window(114).records["backlog"],
        record(0, 1, 1, 1),
        "an inconclusive effect keeps the failure streak"
    );
    let again = |plan| Plan { desired: pool_state_with_slots(13), ..plan };
    assert_eq!(replicas.run_plan(115, [60, 90], again), PlanEffect::Worse);
    assert_eq!(replicas.pool_state_after_window(119).records["backlog"], record(0, 2, 1, 2));
    let once_more = |plan| Plan { desired: pool_state_with_slots(14), ..plan };
    assert_eq!(replicas.run_plan(120, [60, 5], once_more), PlanEffect::Better);
    let known = replicas.pool_state_after_window(124);
    assert_eq!((known.failed, known.records["backlog"]), (None, record(1, 2, 1, 0)));
}

/// Checks rule FOLD-A5.
#[test]
fn a_target_records_the_last_notification_of_each_policy() {
    let mut genesis = genesis();
    genesis.targets[1].kind = TargetKind::Notice;
    let asks = genesis.policies[0].action.as_mut().expect("the policy has an action");
    asks.change = Doing::Notify;
    genesis.policies[1].action = Some(asks.clone());
    let mut replicas = FoldHarness::with_genesis(4, genesis);
    replicas.submit_all_clocks(START_SECS);
    let reported = |policy, since| DesiredState::Told {
        policy: ShortName::new(policy).expect("a valid name"),
        since: unix_secs(since),
    };
    // Each row: the policy, the start of its symptom, the notification's outcome, and the symptom start then
    // recorded for each of the two policies.
    let refused = ReceiptOutcome::Refused { why: Refusal::TargetFailed };
    let rows = [
        ("backlog", 900, refused, [None, None]),
        ("backlog", 900, ReceiptOutcome::Applied {}, [Some(900), None]),
        ("silence", 950, ReceiptOutcome::Applied {}, [Some(900), Some(950)]),
        ("backlog", 990, ReceiptOutcome::Applied {}, [Some(990), Some(950)]),
    ];
    let (mut prev, mut before) = (Digest::ZERO, DesiredState::Untold {});
    for (seq, (name, since, outcome, expected)) in (1..).zip(rows) {
        let policy = replicas.state.genesis().policies.iter().find(|policy| policy.name == name);
        let policy = Digest::of_value(policy.expect("the policy exists"));
        let preconditions = Preconditions { state: before };
        let notice = Plan {
            policy,
            preconditions,
            desired: reported(name, since),
            rollback: before,
            limits: Limits::Notice {},
            ..plan(&replicas.state, seq, prev, START_SECS + 10 * seq)
        };
        assert_eq!(plan_refusal(&replicas.log_plan(&notice)), None);
        if outcome == (ReceiptOutcome::Applied {}) {
            before = notice.desired;
        }
        replicas.submit_receipt(&Receipt { outcome, after: before, ..receipt(&notice, seq) });
        prev = plan_digest(&notice);
        let known = replicas.pool_state_after_window(99 + seq);
        assert_eq!(known.state, before);
        let remembered =
            ["backlog", "silence"].map(|name| known.records.get(name).and_then(|record| record.told));
        assert_eq!(remembered, expected.map(|since| since.map(unix_secs)), "notice {seq}");
    }
}

/// Checks rule FOLD-E6.
#[test]
fn resuming_a_target_clears_its_plan_failures_but_stopping_it_does_not() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.run_plan(100, [60, 60], |plan| plan);
    replicas.submit_request(1, 1, stop(&["pool"]));
    let known = replicas.pool_state_after_window(104);
    assert!(known.failed.is_some() && known.records["backlog"].failures_in_a_row == 1);
    replicas.submit_request(1, 2, resume(&["pool"]));
    let known = replicas.pool_state_after_window(105);
    assert_eq!(known.failed, None);
    let expected = TrackRecord { worse: 1, ..TrackRecord::default() };
    assert_eq!(known.records["backlog"], expected);
}

/// Checks rule FOLD-E3.
#[test]
fn a_plan_has_helped_when_its_policys_expression_becomes_false() {
    use quorate_documents::policy::expression::{Comparison, Expression, ExpressionStep};
    // `queue > 20 && !found('silence')`
    let steps = vec![
        ExpressionStep::Input(0),
        ExpressionStep::Number(Quantity::from_i64(20)),
        ExpressionStep::Compare(Comparison::More),
        ExpressionStep::Found("silence".to_owned()),
        ExpressionStep::Not,
        ExpressionStep::All(2),
    ];
    let expression = Expression::new(vec!["queue".to_owned()], steps).expect("a valid expression");
    let mut genesis = genesis();
    let hold = Millis::ZERO;
    genesis.policies[0].condition =
        Condition::Expression { expression: Box::new(expression), others: Vec::new(), hold };
    for (after, expected) in
        [(20, PlanEffect::Better), (21, PlanEffect::Inconclusive), (900, PlanEffect::Inconclusive)]
    {
        let mut replicas = FoldHarness::with_genesis(4, genesis.clone());
        replicas.submit_all_clocks(START_SECS);
        assert_eq!(replicas.run_plan(100, [60, after], |plan| plan), expected, "{after}");
    }
}

/// Checks rule FOLD-E9.
#[test]
fn a_fallback_plan_is_inconclusive_and_not_counted_in_its_policys_results() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let fallback = |plan| Plan { reason: PlanReason::Fallback, ..plan };
    assert_eq!(replicas.run_plan(100, [60, 900], fallback), PlanEffect::Inconclusive);
    let known = replicas.pool_state_after_window(104);
    assert_eq!((known.failed, known.judging, known.records.len()), (None, None, 0));
}

/// Checks rule FOLD-P6.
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
        let (mut replicas, pool, dag) = harness_with_two_plans(genesis);
        assert_eq!(plan_refusal(&replicas.log_plan(&pool)), None);
        let mut later = replicas.clone();
        later.submit_all_clocks(START_SECS + 20);
        assert_eq!(
            plan_refusal(&later.log_plan(&dag)),
            None,
            "the first plan is overdue and was never applied"
        );
        assert_eq!(plan_refusal(&replicas.log_plan(&dag)), expected, "{approvals:?}");
        let back = Plan { reason: PlanReason::Rollback, prev: replicas.newest_plan_digest("dag"), ..dag };
        let back = Plan { seq: back.seq.next(), ..back };
        assert_eq!(plan_refusal(&replicas.log_plan(&back)), None, "a rollback is exempt from the limit");
    }
}

/// Returns a harness and one plan for each of its two targets.
fn harness_with_two_plans(genesis: Genesis) -> (FoldHarness, Plan, Plan) {
    let mut replicas = FoldHarness::with_genesis(4, genesis);
    replicas.submit_all_clocks(START_SECS);
    let pool = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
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

/// Checks rule FOLD-E13.
#[test]
fn exports_from_before_a_plan_do_not_make_it_worse() {
    let staggered = |value| {
        let mut summary = queue_summary(value);
        let last = Quantity::from_i64(value);
        let level = CombinedLevel {
            last,
            min: last,
            max: last,
            sum: last,
            samples: 1,
            doubt: LevelDoubt::None,
            is_partial: false,
        };
        let series = CombinedSeries {
            freshness: Freshness::Sampled,
            interval: Millis::from_secs(60),
            value: CombinedValue::Level(level),
            totals: None,
            turnover: Turnover::None,
        };
        summary.series.values_mut().for_each(|entry| *entry = SeriesSummary::Combined(series.clone()));
        summary
    };
    for (by, last, expected) in [
        (1_102, 400, PlanEffect::Inconclusive),
        (1_102, 1_700, PlanEffect::Worse),
        (1_032, 700, PlanEffect::Inconclusive),
    ] {
        let mut replicas = FoldHarness::with_agreed_time(4);
        replicas.close_window_with_all_reports(100, &staggered(100));
        let mut plan = plan(&replicas.state, 1, Digest::ZERO, 1_012);
        plan.verify.by = unix_secs(by);
        replicas.log_plan(&plan);
        replicas.submit_receipt(&receipt(&plan, 1));
        // The other five workers export their share of a backlog that was there all along.
        let values = [200, 300, 400, 500, 600].into_iter().chain([last; 6]);
        for (window, value) in (101..).zip(values) {
            replicas.close_window_with_all_reports(window, &staggered(value));
        }
        let mut record = TrackRecord::default();
        record.record_effect(expected);
        assert_eq!(replicas.state.target(1).map(|pool| pool.records["backlog"]), Some(record), "{by} {last}");
    }
}
