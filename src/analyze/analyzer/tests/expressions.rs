//! Tests for rules ANA-X1 to ANA-X6: the findings of an expression over three series and another policy's
//! finding.

use super::*;
use quorate_documents::policy::expression::{Comparison, Expression, ExpressionStep};
use quorate_knowledge::windows::merge::PerReportValues;

/// Returns a genesis with two policies. p0 is `backlog > 20 && done / started < 1 && !found('p1')` with a
/// hold time of 20 s, and p1 is an absence policy that is listed after it.
fn starvation_genesis() -> Genesis {
    let more = |number, comparison| {
        [ExpressionStep::Number(Quantity::from_i64(number)), ExpressionStep::Compare(comparison)]
    };
    let steps = [
        vec![ExpressionStep::Input(0)],
        more(20, Comparison::More).to_vec(),
        vec![ExpressionStep::Input(1), ExpressionStep::Input(2), ExpressionStep::Divide],
        more(1, Comparison::Less).to_vec(),
        vec![ExpressionStep::Found("p1".to_owned()), ExpressionStep::Not, ExpressionStep::All(3)],
    ];
    let names = ["backlog", "done", "started"].map(str::to_owned).to_vec();
    let expression = Expression::new(names, steps.concat()).expect("the expression is valid");
    let absent = Condition::Absence { after_milli_intervals: 1500 };
    let mut genesis = genesis(&[absent.clone(), absent]);
    let other = genesis.policies[0].indicator.clone();
    let hold = Millis::from_secs(20);
    genesis.policies[0].condition =
        Condition::Expression { expression: Box::new(expression), others: vec![other.clone(), other], hold };
    genesis.check().expect("the genesis is valid");
    genesis
}

#[test]
fn an_expression_is_reported_once_it_is_certainly_true_for_the_hold_time() {
    let (yes, alive, silence) =
        (Finality::Confirmed, exact_reading(1), reading_without_samples(Some(90), 10_000));
    let (holds, ends) = (
        [exact_reading(21), exact_reading(1), exact_reading(2)],
        [exact_reading(20), exact_reading(1), exact_reading(2)],
    );
    let disputed = [interval_reading(20, 21, 22), exact_reading(1), exact_reading(2)];
    let missing = [exact_reading(21), reading_without_samples(Some(90), 10_000), exact_reading(2)];
    let unknown = [exact_reading(21), exact_reading(1), IndicatorReading::Unknown];
    let by_zero = [exact_reading(21), exact_reading(1), exact_reading(0)];
    let unread = [exact_reading(1), IndicatorReading::Unknown, reading_without_samples(None, 0)];
    let found = |since| Some((Symptom::Expression, agreed_time(since)));
    let output = |symptom, since| Some((symptom, agreed_time(since)));
    let steps = [
        (100, "the symptom starts", yes, holds, alive, None),
        (101, "the hold time is running", yes, holds, alive, None),
        (102, "the hold time has passed", yes, holds, alive, found(100)),
        (
            103,
            "the expression holds only for some points",
            yes,
            disputed,
            alive,
            output(Symptom::Disputed, 100),
        ),
        (104, "a series without samples", yes, missing, alive, None),
        (105, "too few reports", yes, unknown, alive, output(Symptom::Unconfirmed, 105)),
        (106, "division by zero", yes, by_zero, alive, None),
        (107, "a symptom past its hold time stays active", yes, holds, alive, found(100)),
        (
            108,
            "an unconfirmed window",
            Finality::Unconfirmed,
            holds,
            alive,
            output(Symptom::Unconfirmed, 100),
        ),
        (109, "the window after the unconfirmed one", yes, holds, alive, found(100)),
        (110, "another policy's finding ends the symptom", yes, holds, silence, None),
        (111, "the symptom starts again", yes, holds, alive, None),
        (112, "samples are missing during the hold time", yes, missing, alive, None),
        (113, "the hold time restarts", yes, holds, alive, None),
        (114, "the hold time is running again", yes, holds, alive, None),
        (115, "the hold time has passed again", yes, holds, alive, found(113)),
        (116, "one false operand decides the result", yes, unread, alive, None),
        (117, "the symptom had ended, so the hold time restarts", yes, holds, alive, None),
        (118, "the expression is false", yes, ends, alive, None),
    ];
    let genesis = starvation_genesis();
    let mut analyzer = Analyzer::new(&genesis);
    for (index, what, finality, [backlog, done, started], heartbeat, expected) in steps {
        let window = closed_window(index, finality, vec![backlog, heartbeat, done, started]);
        let findings = analyzer.advance(&window, agreed_time(index));
        let own = findings.iter().find(|finding| finding.policy.as_deref() == Some("p0"));
        assert_eq!(own.map(|finding| (finding.symptom, finding.since)), expected, "{index}: {what}");
        let bytes = borsh::to_vec(&analyzer).expect("writing to memory does not fail");
        analyzer = borsh::from_slice(&bytes).expect("the encoded state decodes");
        assert!(analyzer.matches_genesis(&genesis), "{what}");
    }
}

/// The backlog is measured every third window, and one of its readings is a spike. The other series are
/// measured in every window.
#[test]
fn a_symptom_is_reported_only_after_its_triggering_series_is_measured_again() {
    for (odd, expected) in [(true, None), (false, Some(Symptom::Expression))] {
        let mut analyzer = Analyzer::new(&starvation_genesis());
        let backlogs = [
            exact_reading(21),
            repeated_reading(21, 100),
            repeated_reading(21, 100),
            exact_reading(if odd { 1 } else { 21 }),
        ];
        for (index, backlog) in (100..).zip(backlogs) {
            let window = closed_window(
                index,
                Finality::Confirmed,
                vec![backlog, exact_reading(1), exact_reading(1), exact_reading(2)],
            );
            let found = analyzer.advance(&window, agreed_time(index));
            let expected = expected.filter(|_| index == 103);
            assert_eq!(found.first().map(|finding| finding.symptom), expected, "window {index}, {odd}");
        }
    }
}

/// Each series' merged value lies between values that honest replicas reported. Even so, too few replicas,
/// apart from the faulty one, report that both series are high at the same time.
#[test]
fn a_combination_of_values_that_too_few_reports_contain_is_disputed() {
    let steps = [
        ExpressionStep::Input(0),
        ExpressionStep::Input(1),
        ExpressionStep::Add,
        ExpressionStep::Number(Quantity::from_i64(19)),
        ExpressionStep::Compare(Comparison::More),
    ];
    let names = ["a", "b"].map(str::to_owned).to_vec();
    let expression = Expression::new(names, steps.to_vec()).expect("the expression is valid");
    let mut genesis = genesis(&[threshold_condition(ThresholdSide::Above, 1, 0, 0)]);
    let others = vec![genesis.policies[0].indicator.clone()];
    genesis.policies[0].condition =
        Condition::Expression { expression: Box::new(expression), others, hold: Millis::ZERO };
    genesis.check().expect("the genesis is valid");
    let report = |values: [i64; 2]| values.map(|value| Some(Quantity::from_i64(value))).to_vec();
    let honest = [(report([10, 0]), 1), (report([0, 10]), 1), (report([10, 10]), 1)];
    for (liar, expected) in [([10, 10], Symptom::Expression), ([9, 9], Symptom::Disputed)] {
        let reports = honest.iter().cloned().chain([(report(liar), 1)]).collect();
        let by_report = BTreeMap::from([(0, PerReportValues { reports, one_honest: 2 })]);
        let readings = vec![exact_reading(10), exact_reading(10)];
        let window = MergedWindow { by_report, ..closed_window(100, Finality::Confirmed, readings) };
        let found = Analyzer::new(&genesis).advance(&window, agreed_time(100));
        assert_eq!(found.iter().map(|finding| finding.symptom).collect::<Vec<_>>(), [expected], "{liar:?}");
    }
    // A held value is the same in every report.
    let output = vec![(vec![Some(Quantity::from_i64(10)), None], 2), (report([10, 10]), 1)];
    let by_report = BTreeMap::from([(0, PerReportValues { reports: output, one_honest: 2 })]);
    let held = IndicatorReading::Held { value: interval(10, 10, 10), since: agreed_time(99) };
    let window =
        MergedWindow { by_report, ..closed_window(100, Finality::Confirmed, vec![exact_reading(10), held]) };
    let found = Analyzer::new(&genesis).advance(&window, agreed_time(100));
    assert_eq!(found.first().map(|finding| finding.symptom), Some(Symptom::Expression));
}

#[test]
fn an_expression_is_unconfirmed_in_a_window_with_missing_readings() {
    let mut analyzer = Analyzer::new(&starvation_genesis());
    let found =
        analyzer.advance(&closed_window(100, Finality::Confirmed, vec![exact_reading(21)]), agreed_time(100));
    assert!(found.iter().all(|finding| finding.symptom == Symptom::Unconfirmed), "{found:?}");
    assert_eq!(found.len(), 2);
}

#[test]
fn an_expression_that_depends_on_an_undecided_expression_is_also_undecided() {
    let expression = |names: &[&str], steps: &[ExpressionStep]| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Box::new(Expression::new(names, steps.to_vec()).expect("the expression is valid"))
    };
    // p0 is `done / started < 1`, and p1 is its negation.
    let half = [
        ExpressionStep::Input(0),
        ExpressionStep::Input(1),
        ExpressionStep::Divide,
        ExpressionStep::Number(Quantity::ONE),
        ExpressionStep::Compare(Comparison::Less),
    ];
    let mut genesis = genesis(&[
        threshold_condition(ThresholdSide::Above, 1, 0, 0),
        threshold_condition(ThresholdSide::Above, 1, 0, 0),
    ]);
    let others = vec![genesis.policies[0].indicator.clone()];
    genesis.policies[0].condition = Condition::Expression {
        expression: expression(&["done", "started"], &half),
        others,
        hold: Millis::ZERO,
    };
    genesis.policies[1].condition = Condition::Expression {
        expression: expression(&[], &[ExpressionStep::Found("p0".to_owned()), ExpressionStep::Not]),
        others: Vec::new(),
        hold: Millis::ZERO,
    };
    genesis.check().expect("the genesis is valid");
    for (what, started, expected) in [("all", 1, "p1"), ("half", 2, "p0"), ("division by zero", 0, "")] {
        let window = closed_window(
            100,
            Finality::Confirmed,
            vec![exact_reading(1), exact_reading(1), exact_reading(started)],
        );
        let found = Analyzer::new(&genesis).advance(&window, agreed_time(100));
        let names: String = found.iter().filter_map(|finding| finding.policy.as_deref()).collect();
        assert_eq!(names, expected, "{what}");
    }
}

#[test]
fn an_absence_that_is_being_confirmed_again_does_not_count_as_a_recovery() {
    let mut analyzer = Analyzer::new(&starvation_genesis());
    let again = (102..108).map(|index| reading_without_samples(Some(index - 1), 100_000));
    let silences =
        [reading_without_samples(Some(90), 10_000), IndicatorReading::Unknown].into_iter().chain(again);
    for (index, silence) in (100..).zip(silences) {
        let readings = vec![exact_reading(21), silence, exact_reading(1), exact_reading(2)];
        let found =
            analyzer.advance(&closed_window(index, Finality::Confirmed, readings), agreed_time(index));
        assert!(found.iter().all(|finding| finding.symptom != Symptom::Expression), "window {index}");
    }
}

#[test]
fn an_expression_can_refer_to_its_own_finding_for_hysteresis() {
    let more_than = |number| {
        [
            ExpressionStep::Input(0),
            ExpressionStep::Number(Quantity::from_i64(number)),
            ExpressionStep::Compare(Comparison::More),
        ]
    };
    // `backlog > 20 || (found('p0') && backlog > 5)`.
    let mut steps = more_than(20).to_vec();
    steps.push(ExpressionStep::Found("p0".to_owned()));
    steps.extend(more_than(5));
    steps.extend([ExpressionStep::All(2), ExpressionStep::Any(2)]);
    let expression = Expression::new(vec!["backlog".to_owned()], steps).expect("the expression is valid");
    let (expression, hold) = (Box::new(expression), Millis::ZERO);
    let genesis = genesis(&[Condition::Expression { expression, others: Vec::new(), hold }]);
    genesis.check().expect("the genesis is valid");
    let mut analyzer = Analyzer::new(&genesis);
    let rows = [(10, false), (21, true), (10, true), (6, true), (5, false), (10, false)];
    for (index, (backlog, expected)) in (100..).zip(rows) {
        let found = analyzer.advance(
            &closed_window(index, Finality::Confirmed, vec![exact_reading(backlog)]),
            agreed_time(index),
        );
        assert_eq!(!found.is_empty(), expected, "{backlog} in window {index}");
    }
}

/// Checks rule ANA-T7.
#[test]
fn a_disputed_finding_restarts_the_hold_time_although_a_range_awaits_its_sample() {
    let mut genesis = Genesis { rules: Rules::Four, ..starvation_genesis() };
    let bound = Quantity::from_i64(5);
    genesis.policies[1].condition =
        Condition::Threshold { side: ThresholdSide::Above, enter: bound, leave: bound, hold: Millis::ZERO };
    let value = interval_reading(10, 30, 30).value().expect("it has a value");
    let overdue = IndicatorReading::Held { value, since: agreed_time(100) };
    for (other, is_pending) in [(exact_reading(0), true), (interval_reading(0, 9, 9), false)] {
        let mut analyzer = Analyzer::new(&genesis);
        for (index, backlog, other) in [(100, exact_reading(30), exact_reading(0)), (101, overdue, other)] {
            let readings = vec![backlog, other, exact_reading(1), exact_reading(2)];
            analyzer.advance(&closed_window(index, Finality::Confirmed, readings), agreed_time(index));
        }
        assert_eq!(analyzer.pending_symptom(0).is_some(), is_pending);
    }
}
