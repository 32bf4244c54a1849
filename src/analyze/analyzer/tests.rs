//! Feeds sequences of closed windows to the analyzer and checks the findings of each detector.

mod bounds;
mod expressions;
mod fallbacks;

use proptest::prelude::*;
use std::collections::BTreeMap;

use super::Analyzer;
use quorate_documents::{
    finding::{Finding, Interval, Symptom},
    genesis::{Genesis, Parameters},
    observation::{Attributes, SeriesKey},
    policy::{Condition, Indicator, Policy, Selector, SeriesAggregation, Statistic, ThresholdSide},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::{log::change::MergedWindow, windows::snapshot::Finality};
use quorate_types::{CycleNumber, Digest, Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const WINDOW_LENGTH: Millis = Millis::from_secs(10);

fn policy(name: &str, condition: Condition) -> Policy {
    Policy {
        name: name.to_owned(),
        indicator: Indicator {
            selector: Selector { source: None, name: "series".to_owned(), attributes: Attributes::new() },
            statistic: Statistic::Last,
            combine: SeriesAggregation::Sum,
        },
        condition,
        action: None,
        for_each: None,
        over: None,
    }
}

fn genesis(conditions: &[Condition]) -> Genesis {
    let policies = conditions.iter().enumerate();
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW_LENGTH),
        sources: Vec::new(),
        targets: Vec::new(),
        policies: policies
            .map(|(index, condition)| policy(&format!("p{index}"), condition.clone()))
            .collect(),
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

fn threshold_condition(side: ThresholdSide, enter: i64, leave: i64, hold_secs: u64) -> Condition {
    Condition::Threshold {
        side,
        enter: Quantity::from_i64(enter),
        leave: Quantity::from_i64(leave),
        hold: Millis::from_secs(hold_secs),
    }
}

/// Returns the agreed time for window `index`: 3 s after it closes in event time at `(index + 1) * 10 s`.
fn agreed_time(index: u64) -> UnixMillis {
    WindowIndex::new(index).end_time(WINDOW_LENGTH).plus(Millis::from_secs(3))
}

fn closed_window(index: u64, finality: Finality, readings: Vec<IndicatorReading>) -> MergedWindow {
    MergedWindow {
        window: WindowIndex::new(index),
        cycle: CycleNumber::new(index),
        closed_at: agreed_time(index),
        finality,
        reporters: Vec::new(),
        readings,
        series: BTreeMap::new(),
        by_report: BTreeMap::new(),
        uneven: Vec::new(),
    }
}

fn interval(low: i64, median: i64, high: i64) -> Interval {
    Interval {
        low: Quantity::from_i64(low),
        median: Quantity::from_i64(median),
        high: Quantity::from_i64(high),
    }
}

fn exact_reading(value: i64) -> IndicatorReading {
    IndicatorReading::Fresh(interval(value, value, value))
}

fn interval_reading(low: i64, median: i64, high: i64) -> IndicatorReading {
    IndicatorReading::Fresh(interval(low, median, high))
}

/// Returns a reading that repeats `value` from the earlier window `window`, as happens when a series has no
/// new samples.
fn repeated_reading(value: i64, window: u64) -> IndicatorReading {
    IndicatorReading::Held {
        value: interval(value, value, value),
        since: WindowIndex::new(window).end_time(WINDOW_LENGTH),
    }
}

fn reading_without_samples(since_window: Option<u64>, learned_interval_ms: u64) -> IndicatorReading {
    IndicatorReading::NoSamples {
        since: since_window.map(|index| WindowIndex::new(index).end_time(WINDOW_LENGTH)),
        learned_interval_ms,
    }
}

/// Runs one policy over consecutive windows. Returns the symptom in each window, if any, and the time at
/// which it started.
fn run_policy(
    condition: Condition,
    steps: &[(Finality, IndicatorReading)],
) -> Vec<Option<(Symptom, UnixMillis)>> {
    let mut analyzer = Analyzer::new(&genesis(&[condition]));
    let mut seen = Vec::new();
    for (index, (finality, reading)) in (100..).zip(steps) {
        let found = analyzer.advance(&closed_window(index, *finality, vec![*reading]), agreed_time(index));
        let about_policy: Vec<&Finding> = found.iter().filter(|finding| finding.policy.is_some()).collect();
        assert!(about_policy.len() <= 1, "a policy has at most one finding per window");
        assert_eq!(found.len() - about_policy.len(), usize::from(*finality == Finality::Unconfirmed));
        seen.push(about_policy.first().map(|finding| (finding.symptom, finding.since)));
    }
    seen
}

fn as_confirmed_windows(readings: &[IndicatorReading]) -> Vec<(Finality, IndicatorReading)> {
    readings.iter().map(|reading| (Finality::Confirmed, *reading)).collect()
}

/// A test case: its description, the condition, the readings from window 100 on, and the expected symptom and
/// start window for each reading.
type ThresholdCase = (&'static str, Condition, Vec<IndicatorReading>, Vec<Option<(Symptom, u64)>>);

const fn symptom_since(symptom: Symptom, window: u64) -> Option<(Symptom, u64)> {
    Some((symptom, window))
}

fn assert_findings(rows: Vec<ThresholdCase>) {
    for (what, condition, readings, expected) in rows {
        let expected: Vec<_> = expected
            .into_iter()
            .map(|step| step.map(|(symptom, window)| (symptom, agreed_time(window))))
            .collect();
        assert_eq!(run_policy(condition, &as_confirmed_windows(&readings)), expected, "{what}");
    }
}

#[test]
fn a_symptom_starts_at_the_enter_threshold_and_ends_at_the_leave_threshold() {
    assert_findings(vec![
        (
            "the symptom starts at `enter`, stays active between the bounds and ends at `leave`",
            threshold_condition(ThresholdSide::Above, 20, 5, 0),
            [19, 20, 6, 5, 19, 21].map(exact_reading).to_vec(),
            vec![
                None,
                symptom_since(Symptom::Threshold, 101),
                symptom_since(Symptom::Threshold, 101),
                None,
                None,
                symptom_since(Symptom::Threshold, 105),
            ],
        ),
        (
            "below works the other way round",
            threshold_condition(ThresholdSide::Below, 5, 20, 0),
            [6, 5, 19, 20, 6].map(exact_reading).to_vec(),
            vec![
                None,
                symptom_since(Symptom::Threshold, 101),
                symptom_since(Symptom::Threshold, 101),
                None,
                None,
            ],
        ),
        (
            "without hysteresis a value at the threshold keeps the symptom active",
            threshold_condition(ThresholdSide::Above, 20, 20, 0),
            [20, 20, 19].map(exact_reading).to_vec(),
            vec![symptom_since(Symptom::Threshold, 100), symptom_since(Symptom::Threshold, 100), None],
        ),
        (
            "the hold time runs from the close of the first window",
            threshold_condition(ThresholdSide::Above, 20, 5, 20),
            [25, 25, 25, 25].map(exact_reading).to_vec(),
            vec![None, None, symptom_since(Symptom::Threshold, 100), symptom_since(Symptom::Threshold, 100)],
        ),
        (
            "an interruption restarts the hold time",
            threshold_condition(ThresholdSide::Above, 20, 5, 20),
            [25, 25, 4, 25, 25, 25].map(exact_reading).to_vec(),
            vec![None, None, None, None, None, symptom_since(Symptom::Threshold, 103)],
        ),
    ]);
}

#[test]
fn an_interval_that_straddles_the_threshold_is_reported_as_disputed() {
    assert_findings(vec![
        (
            "an interval across the threshold is disputed regardless of its median",
            threshold_condition(ThresholdSide::Above, 20, 5, 0),
            vec![interval_reading(19, 19, 21), interval_reading(19, 20, 20), exact_reading(4)],
            vec![symptom_since(Symptom::Disputed, 100), symptom_since(Symptom::Disputed, 101), None],
        ),
        (
            "an interval across `leave` is disputed and does not end the symptom",
            threshold_condition(ThresholdSide::Above, 20, 5, 0),
            vec![
                exact_reading(30),
                interval_reading(4, 10, 30),
                interval_reading(4, 5, 30),
                exact_reading(10),
            ],
            vec![
                symptom_since(Symptom::Threshold, 100),
                symptom_since(Symptom::Disputed, 100),
                symptom_since(Symptom::Disputed, 100),
                symptom_since(Symptom::Threshold, 100),
            ],
        ),
        (
            "an interval that is past the threshold as a whole is not a dispute",
            threshold_condition(ThresholdSide::Above, 20, 5, 0),
            vec![interval_reading(20, 30, 400)],
            vec![symptom_since(Symptom::Threshold, 100)],
        ),
        (
            "nothing is disputed before its hold time has passed",
            threshold_condition(ThresholdSide::Above, 20, 5, 10),
            vec![interval_reading(3, 3, 90), interval_reading(3, 3, 90)],
            vec![None, None],
        ),
    ]);
}

#[test]
fn a_threshold_symptom_stays_active_on_repeated_values_and_ends_without_samples() {
    assert_findings(vec![
        (
            "silence ends a symptom",
            threshold_condition(ThresholdSide::Above, 20, 5, 10),
            vec![
                exact_reading(25),
                exact_reading(25),
                reading_without_samples(Some(101), 10_000),
                exact_reading(25),
                exact_reading(25),
            ],
            vec![
                None,
                symptom_since(Symptom::Threshold, 100),
                None,
                None,
                symptom_since(Symptom::Threshold, 103),
            ],
        ),
        (
            "a held value is not a new measurement, but keeps the symptom active",
            threshold_condition(ThresholdSide::Above, 20, 5, 10),
            vec![
                exact_reading(25),
                repeated_reading(25, 100),
                repeated_reading(25, 100),
                exact_reading(25),
                repeated_reading(25, 103),
            ],
            vec![
                None,
                None,
                None,
                symptom_since(Symptom::Threshold, 100),
                symptom_since(Symptom::Threshold, 100),
            ],
        ),
        (
            "a single outlying reading gives no finding, however long it is held",
            threshold_condition(ThresholdSide::Below, 5, 20, 10),
            vec![
                exact_reading(500),
                exact_reading(0),
                repeated_reading(0, 101),
                repeated_reading(0, 101),
                exact_reading(500),
            ],
            vec![None; 5],
        ),
        (
            "a series that was never seen gives no finding",
            threshold_condition(ThresholdSide::Below, 5, 20, 0),
            vec![reading_without_samples(None, 0)],
            vec![None],
        ),
    ]);
}

#[test]
fn unknown_readings_are_unconfirmed_and_restart_a_running_hold_time() {
    use Finality::{Confirmed, Unconfirmed};
    let past = exact_reading(25);
    let steps = [
        (Confirmed, past),
        (Confirmed, IndicatorReading::Unknown),
        (Confirmed, past),
        (Confirmed, past),
        (Unconfirmed, past),
        (Unconfirmed, exact_reading(4)),
        (Confirmed, IndicatorReading::Unknown),
        (Confirmed, past),
    ];
    let expected = [
        None,
        Some((Symptom::Unconfirmed, agreed_time(101))),
        None,
        Some((Symptom::Threshold, agreed_time(102))),
        Some((Symptom::Unconfirmed, agreed_time(102))),
        None,
        Some((Symptom::Unconfirmed, agreed_time(106))),
        Some((Symptom::Threshold, agreed_time(102))),
    ];
    assert_eq!(run_policy(threshold_condition(ThresholdSide::Above, 20, 5, 10), &steps), expected);
}

#[test]
fn unreported_windows_produce_one_finding_and_restart_the_hold_time() {
    let mut analyzer = Analyzer::new(&genesis(&[threshold_condition(ThresholdSide::Above, 20, 5, 20)]));
    let advance = |analyzer: &mut Analyzer, index| {
        let window = closed_window(index, Finality::Confirmed, vec![exact_reading(25)]);
        analyzer.advance(&window, agreed_time(index)).len()
    };
    assert_eq!(advance(&mut analyzer, 100), 0);
    let gap = analyzer.skip_unreported_windows(WindowIndex::new(109), agreed_time(109));
    assert_eq!((gap.policy, gap.symptom, gap.window), (None, Symptom::Gap, WindowIndex::new(109)));
    let found: Vec<usize> = (110..114).map(|index| advance(&mut analyzer, index)).collect();
    assert_eq!(found, [0, 0, 1, 1]);
}

#[test]
fn a_series_is_absent_after_missing_the_allowed_number_of_sample_intervals() {
    let condition = Condition::Absence { after_milli_intervals: 1500 };
    let since = |window| WindowIndex::new(window).end_time(WINDOW_LENGTH);
    // Each row has the last window with samples, the learned interval, and the expected finding in
    // window 100.
    let rows = [
        (
            "one empty window of 10 s is shorter than 1.5 intervals",
            reading_without_samples(Some(99), 10_000),
            None,
        ),
        (
            "two empty windows are longer than 1.5 intervals",
            reading_without_samples(Some(98), 10_000),
            Some((Symptom::Absence, since(98))),
        ),
        (
            "a series with a 60 s interval may be silent for 80 s",
            reading_without_samples(Some(92), 60_000),
            None,
        ),
        (
            "a series with a 60 s interval is absent after 90 s",
            reading_without_samples(Some(91), 60_000),
            Some((Symptom::Absence, since(91))),
        ),
        ("a series that was never seen is not absent", reading_without_samples(None, 10_000), None),
        ("without a learned interval nothing is absent", reading_without_samples(Some(1), 0), None),
        (
            "a held value is not absent",
            IndicatorReading::Held { value: interval(1, 1, 1), since: since(98) },
            None,
        ),
        ("zero is a value", exact_reading(0), None),
    ];
    for (what, reading, expected) in rows {
        assert_eq!(run_policy(condition.clone(), &as_confirmed_windows(&[reading])), [expected], "{what}");
    }
}

#[test]
fn an_absence_keeps_its_start_time_until_a_value_arrives() {
    let mut analyzer = Analyzer::new(&genesis(&[Condition::Absence { after_milli_intervals: 1500 }]));
    let since = Some(WindowIndex::new(98).end_time(WINDOW_LENGTH));
    let steps = [
        (
            "two windows are long enough",
            Finality::Confirmed,
            reading_without_samples(Some(98), 10_000),
            since,
        ),
        ("the reading is unknown", Finality::Confirmed, IndicatorReading::Unknown, None),
        (
            "the window is unconfirmed",
            Finality::Unconfirmed,
            reading_without_samples(Some(99), 10_000),
            since,
        ),
        (
            "the series may have recovered unobserved",
            Finality::Confirmed,
            reading_without_samples(Some(102), 10_000),
            None,
        ),
        (
            "the same absence is confirmed again",
            Finality::Confirmed,
            reading_without_samples(Some(102), 10_000),
            since,
        ),
        ("a value ends the absence", Finality::Confirmed, exact_reading(1), None),
        (
            "the new silence is still short",
            Finality::Confirmed,
            reading_without_samples(Some(105), 10_000),
            None,
        ),
    ];
    for ((what, finality, reading, expected), index) in steps.into_iter().zip(100..) {
        let found = analyzer.advance(&closed_window(index, finality, vec![reading]), agreed_time(index));
        let absences = found.iter().filter(|finding| finding.against.is_some());
        assert_eq!(absences.map(|finding| finding.since).next(), expected, "{what}");
    }
}

#[test]
fn an_absence_finding_includes_the_allowed_time_without_samples() {
    let mut analyzer = Analyzer::new(&genesis(&[Condition::Absence { after_milli_intervals: 1500 }]));
    let found = analyzer.advance(
        &closed_window(100, Finality::Confirmed, vec![reading_without_samples(Some(90), 10_000)]),
        agreed_time(100),
    );
    let against: Vec<_> = found.iter().map(|finding| (finding.observed, finding.against)).collect();
    assert_eq!(against, [(None, Some(Quantity::from_i64(15)))]);
}

#[test]
fn an_event_counter_remembers_only_its_newest_finding_from_new_samples() {
    let mut genesis = genesis(&[
        threshold_condition(ThresholdSide::Above, 1, 0, 0),
        threshold_condition(ThresholdSide::Above, 1, 0, 0),
    ]);
    genesis.policies[1].indicator.statistic = Statistic::Increase;
    let mut analyzer = Analyzer::new(&genesis);
    let held = IndicatorReading::Held { value: interval(2, 2, 2), since: agreed_time(103) };
    let unconfirmed = Finality::Unconfirmed;
    let steps = [
        ("nothing yet", Finality::Confirmed, exact_reading(0), None),
        ("events", Finality::Confirmed, exact_reading(3), Some(101)),
        ("no further events", Finality::Confirmed, exact_reading(0), Some(101)),
        ("newer events", Finality::Confirmed, exact_reading(2), Some(103)),
        ("a held value", Finality::Confirmed, held, Some(103)),
        ("a disputed count", Finality::Confirmed, interval_reading(0, 1, 1), Some(103)),
        ("events in an unconfirmed window", unconfirmed, exact_reading(5), Some(103)),
        ("an unknown reading", Finality::Confirmed, IndicatorReading::Unknown, Some(103)),
        ("silence", Finality::Confirmed, reading_without_samples(Some(103), 10_000), Some(103)),
    ];
    for ((what, finality, reading, expected), index) in steps.into_iter().zip(100..) {
        let _ = analyzer.advance(&closed_window(index, finality, vec![reading, reading]), agreed_time(index));
        let remembered: Vec<_> = analyzer
            .remembered_findings()
            .map(|finding| (finding.policy.clone(), finding.symptom, finding.window.index()))
            .collect();
        let expected = expected.map(|window| (Some("p1".to_owned()), Symptom::Threshold, window));
        assert_eq!(remembered, Vec::from_iter(expected), "{what}");
    }
    assert!(analyzer.matches_genesis(&genesis));
    genesis.policies[1].indicator.statistic = Statistic::Last;
    assert!(!analyzer.matches_genesis(&genesis));
}

#[test]
fn the_analyzer_state_round_trips_through_its_encoding() {
    let conditions = [
        threshold_condition(ThresholdSide::Above, 20, 5, 30),
        Condition::Absence { after_milli_intervals: 1500 },
    ];
    let mut analyzer = Analyzer::new(&genesis(&conditions));
    let window = closed_window(100, Finality::Confirmed, vec![exact_reading(25), exact_reading(1)]);
    let before = Digest::of_value(&analyzer);
    let _ = analyzer.advance(&window, agreed_time(100));
    assert_ne!(before, Digest::of_value(&analyzer), "a pending symptom is part of the state");
    let bytes = borsh::to_vec(&analyzer).expect("writing to memory does not fail");
    assert_eq!(borsh::from_slice::<Analyzer>(&bytes).expect("the encoded state decodes"), analyzer);
}

fn any_reading() -> impl Strategy<Value = IndicatorReading> {
    let point = -5i64..40;
    let value = (point.clone(), point.clone(), point)
        .prop_map(|(a, b, c)| {
            let mut points = [a, b, c];
            points.sort_unstable();
            interval(points[0], points[1], points[2])
        })
        .boxed();
    prop_oneof![
        value.clone().prop_map(IndicatorReading::Fresh),
        (value, any::<u64>())
            .prop_map(|(value, since)| IndicatorReading::Held { value, since: UnixMillis::new(since) }),
        (any::<Option<u64>>(), any::<u64>()).prop_map(|(since, learned_interval_ms)| {
            IndicatorReading::NoSamples { since: since.map(UnixMillis::new), learned_interval_ms }
        }),
        Just(IndicatorReading::Unknown),
    ]
}

fn any_condition() -> impl Strategy<Value = Condition> {
    let side = prop_oneof![Just(ThresholdSide::Above), Just(ThresholdSide::Below)];
    prop_oneof![
        (side, -5i64..40, -5i64..40, 0u64..40).prop_map(|(side, a, b, hold)| match side {
            ThresholdSide::Above => threshold_condition(side, a.max(b), a.min(b), hold),
            ThresholdSide::Below => threshold_condition(side, a.min(b), a.max(b), hold),
        }),
        any::<u32>().prop_map(|after_milli_intervals| Condition::Absence { after_milli_intervals }),
    ]
}

proptest! {
    #[test]
    fn threshold_findings_need_a_confirmed_window_and_an_interval_past_the_leave_threshold(
        condition in any_condition(),
        steps in proptest::collection::vec((any::<bool>(), any_reading(), any::<u64>()), 1..30),
    ) {
        let mut analyzer = Analyzer::new(&genesis(std::slice::from_ref(&condition)));
        for (index, (is_confirmed, reading, now)) in steps.into_iter().enumerate() {
            let finality = if is_confirmed { Finality::Confirmed } else { Finality::Unconfirmed };
            let window = closed_window(index as u64, finality, vec![reading]);
            for finding in analyzer.advance(&window, UnixMillis::new(now)) {
                let actionable = matches!(finding.symptom, Symptom::Threshold | Symptom::Absence);
                prop_assert!(is_confirmed || !actionable);
                if finding.symptom != Symptom::Threshold {
                    continue;
                }
                let Condition::Threshold { side, enter, leave, .. } = condition else {
                    return Err(TestCaseError::fail("an absence policy found a threshold"));
                };
                let seen = finding.observed.expect("a threshold finding has a value");
                for point in [seen.low, seen.median, seen.high] {
                    let past = match side {
                        ThresholdSide::Above => point > leave || point >= enter,
                        ThresholdSide::Below => point < leave || point <= enter,
                    };
                    prop_assert!(past);
                }
            }
        }
    }

    #[test]
    fn a_finding_has_the_right_window_index_for_any_index_and_window_length(
        window in any::<u64>(), now in any::<u64>(), length in any::<u64>(), reading in any_reading(),
    ) {
        let mut genesis = genesis(&[threshold_condition(ThresholdSide::Above, 3, 1, 5), Condition::Absence { after_milli_intervals: u32::MAX }]);
        genesis.parameters.window = Millis::new(length);
        let mut analyzer = Analyzer::new(&genesis);
        let mut findings = analyzer.advance(&closed_window_at(window, vec![reading, reading]), UnixMillis::new(now));
        findings.push(analyzer.skip_unreported_windows(WindowIndex::new(window), UnixMillis::new(now)));
        findings.extend(analyzer.advance(&closed_window_at(window, vec![reading]), UnixMillis::new(now)));
        for finding in findings {
            prop_assert_eq!(finding.window, WindowIndex::new(window));
        }
    }
}

fn closed_window_at(window: u64, readings: Vec<IndicatorReading>) -> MergedWindow {
    MergedWindow {
        window: WindowIndex::new(window),
        closed_at: UnixMillis::ZERO,
        ..closed_window(0, Finality::Confirmed, readings)
    }
}

#[test]
fn a_conservation_imbalance_is_reported_under_its_policy_and_reset_by_missed_windows() {
    let selector =
        |name: &str| Selector { source: None, name: name.to_owned(), attributes: Attributes::new() };
    let mut genesis = genesis(&[Condition::Conservation {
        outflow: selector("out"),
        stock: selector("stock"),
        tolerance: Quantity::from_i64(1),
        over: Millis::from_secs(60),
    }]);
    genesis.policies[0].indicator.statistic = Statistic::Increase;
    let window = |index, finality, inflow, stock| {
        let terms = [
            ("series", Statistic::Increase, inflow),
            ("out", Statistic::Increase, 0),
            ("stock", Statistic::Last, stock),
        ];
        let series = terms.map(|(name, statistic, value)| {
            let key = SeriesKey {
                source: SourceId::new("engine").expect("a valid name"),
                name: name.to_owned(),
                attributes: Attributes::new(),
                resource: Attributes::new(),
            };
            (key, BTreeMap::from([(statistic, interval(value, value, value))]))
        });
        MergedWindow { series: series.into(), ..closed_window(index, finality, vec![exact_reading(inflow)]) }
    };
    let mut analyzer = Analyzer::new(&genesis);
    let (yes, no) = (Finality::Confirmed, Finality::Unconfirmed);
    let steps = [
        (yes, 0, 7, None),
        (yes, 4, 7, Some(Symptom::Threshold)),
        (no, 0, 7, Some(Symptom::Unconfirmed)),
        (yes, 9, 7, None),
        (yes, 0, 7, None),
    ];
    for (index, (finality, inflow, stock, expected)) in (100..).zip(steps) {
        let found = analyzer.advance(&window(index, finality, inflow, stock), agreed_time(index));
        let found: Vec<&Finding> =
            found.iter().filter(|found| found.policy.as_deref() == Some("p0")).collect();
        assert_eq!(found.first().map(|found| found.symptom), expected, "{index}");
        assert!(analyzer.matches_genesis(&genesis), "the state matches the genesis");
    }
    assert_eq!(analyzer.advance(&window(106, yes, 4, 7), agreed_time(106)).len(), 1);
    drop(analyzer.skip_unreported_windows(WindowIndex::new(107), agreed_time(107)));
    assert_eq!(analyzer.advance(&window(108, yes, 0, 7), agreed_time(108)), []);
    assert_eq!(analyzer.remembered_findings().count(), 0, "an imbalance is not remembered as an event");
    let bytes = borsh::to_vec(&analyzer).expect("writing to memory does not fail");
    assert_eq!(borsh::from_slice::<Analyzer>(&bytes).ok(), Some(analyzer));
}

#[test]
fn a_firing_threshold_survives_only_the_move_to_rules_4() {
    let under = |rules| Genesis { rules, ..genesis(&[threshold_condition(ThresholdSide::Above, 20, 5, 0)]) };
    for (next, findings) in [(Rules::Three, 0), (Rules::Four, 1)] {
        let mut analyzer = Analyzer::new(&under(Rules::Two));
        analyzer.advance(&closed_window(100, Finality::Confirmed, vec![exact_reading(50)]), agreed_time(100));
        let mut analyzer = analyzer.renew(&under(next));
        assert!(analyzer.matches_genesis(&under(next)));
        let between_the_bounds = closed_window(101, Finality::Confirmed, vec![exact_reading(15)]);
        assert_eq!(analyzer.advance(&between_the_bounds, agreed_time(101)).len(), findings, "{next}");
    }
}
