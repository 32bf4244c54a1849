//! Tests of the conservation detector with balanced flows, unbalanced flows and inconclusive intervals.

use proptest::prelude::*;
use std::collections::BTreeMap;

use super::{BalanceSettings, ConservationDetector, MergedWindowSeries};
use crate::detector_io::WindowContext;
use quorate_documents::{
    finding::{Interval, Symptom},
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::{Selector, Statistic},
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const WINDOW_LENGTH: Millis = Millis::from_secs(10);

fn quantity(value: i64) -> Quantity {
    Quantity::from_i64(value)
}

fn source() -> SourceId {
    SourceId::new("engine").expect("a valid name")
}

fn selector(name: &str) -> Selector {
    Selector { source: Some(source()), name: name.to_owned(), attributes: Attributes::new() }
}

/// Returns a detector that checks that arrivals minus completions equal the change in backlog over one
/// minute, with a tolerance of five.
fn detector() -> ConservationDetector {
    ConservationDetector::new(BalanceSettings {
        inflow: selector("arrivals"),
        outflow: selector("completions"),
        stock: selector("backlog"),
        tolerance: quantity(5),
        over: Millis::from_secs(60),
    })
}

fn interval_between(low: i64, high: i64) -> Interval {
    Interval { low: quantity(low), median: quantity(low), high: quantity(high) }
}

fn exact_interval(value: i64) -> Interval {
    interval_between(value, value)
}

fn series_key(name: &str, queue: i64) -> SeriesKey {
    SeriesKey {
        source: source(),
        name: name.to_owned(),
        attributes: Attributes::from([("queue".to_owned(), AttributeValue::Integer(queue))]),
        resource: Attributes::new(),
    }
}

/// Returns a window in which the inflow, the outflow and the stock each have one series or none.
fn merged_window(
    inflow: Option<Interval>,
    outflow: Option<Interval>,
    stock: Option<Interval>,
) -> MergedWindowSeries {
    let terms = [
        ("arrivals", Statistic::Increase, inflow),
        ("completions", Statistic::Increase, outflow),
        ("backlog", Statistic::Last, stock),
    ];
    let series = terms.into_iter().filter_map(|(name, statistic, value)| {
        Some((series_key(name, 0), BTreeMap::from([(statistic, value?)])))
    });
    series.collect()
}

fn exact_window(inflow: i64, outflow: i64, stock: i64) -> MergedWindowSeries {
    merged_window(Some(exact_interval(inflow)), Some(exact_interval(outflow)), Some(exact_interval(stock)))
}

fn window_context(index: u64) -> WindowContext {
    let window = WindowIndex::new(index);
    WindowContext { rules: Rules::NEWEST, window, length: WINDOW_LENGTH, now: agreed_time(index) }
}

fn agreed_time(index: u64) -> UnixMillis {
    WindowIndex::new(index).end_time(WINDOW_LENGTH).plus(Millis::from_secs(3))
}

/// Runs the detector on windows from index 100 on. For each window with a finding, returns the symptom, the
/// window in which it started, and the amount by which the flows and the backlog fail to balance.
fn run_detector(windows: &[MergedWindowSeries]) -> Vec<Option<(Symptom, u64, Interval)>> {
    let mut detector = detector();
    let steps = (100..).zip(windows);
    let look = |(index, merged): (u64, &MergedWindowSeries)| {
        let sighting = detector.observe(window_context(index), merged)?;
        let since = (100..=index)
            .find(|index| agreed_time(*index) == sighting.since)
            .expect("`since` is the agreed time of an earlier window");
        assert_eq!(sighting.against, quantity(5));
        Some((sighting.symptom, since, sighting.observed.expect("the finding includes the shortfall")))
    };
    steps.map(look).collect()
}

#[test]
fn an_imbalance_is_reported_in_every_window_while_it_lasts() {
    let (threshold, disputed) = (Symptom::Threshold, Symptom::Disputed);
    let missing = |symptom, since, low, high| Some((symptom, since, interval_between(low, high)));
    let wide =
        merged_window(Some(interval_between(10, 20)), Some(exact_interval(0)), Some(exact_interval(17)));
    let none = merged_window(None, None, None);
    let no_stock = merged_window(Some(exact_interval(9)), Some(exact_interval(0)), None);
    let mut two_queues = exact_window(5, 0, 12);
    two_queues.insert(series_key("arrivals", 1), BTreeMap::from([(Statistic::Increase, exact_interval(70))]));
    let leak = |stock| exact_window(10, 0, stock);
    let table = [
        (
            "balanced flows",
            vec![exact_window(9, 0, 7), exact_window(5, 2, 10), exact_window(0, 10, 0)],
            vec![None, None, None],
        ),
        (
            "ANA-B4 flows of the first window are before the period",
            vec![exact_window(900, 0, 7), exact_window(0, 0, 7)],
            vec![None, None],
        ),
        (
            "within the tolerance",
            vec![exact_window(0, 0, 7), exact_window(5, 0, 7), exact_window(0, 0, 7)],
            vec![None, None, None],
        ),
        (
            "ANA-B5 the stock grew by less than the inflow",
            vec![exact_window(0, 0, 7), exact_window(6, 0, 7), exact_window(0, 0, 7), exact_window(0, 6, 7)],
            vec![None, missing(threshold, 101, 6, 6), missing(threshold, 101, 6, 6), None],
        ),
        (
            "ANA-B5 the stock grew by more than the inflow",
            vec![exact_window(0, 0, 7), exact_window(0, 0, 40)],
            vec![None, missing(threshold, 101, -33, -33)],
        ),
        (
            "small losses add up, then age out of the period",
            [0, 8, 16, 24, 34, 44, 54, 64, 74, 84].map(leak).to_vec(),
            [vec![None; 3], vec![missing(threshold, 103, 6, 6); 4], vec![None; 3]].concat(),
        ),
        (
            "ANA-B5 only some points exceed the tolerance",
            vec![exact_window(0, 0, 7), wide, exact_window(0, 0, 17)],
            vec![None, missing(disputed, 101, 0, 10), missing(disputed, 101, 0, 10)],
        ),
        (
            "ANA-B2 windows without samples are skipped and do not reset the detector",
            vec![exact_window(0, 0, 7), none.clone(), exact_window(9, 0, 7), none, exact_window(0, 0, 7)],
            vec![
                None,
                None,
                missing(threshold, 102, 9, 9),
                missing(threshold, 102, 9, 9),
                missing(threshold, 102, 9, 9),
            ],
        ),
        (
            "ANA-B3 a term is missing",
            vec![exact_window(0, 0, 7), no_stock, exact_window(0, 0, 7)],
            vec![None, None, None],
        ),
        (
            "ANA-B3 a new series appeared",
            vec![exact_window(0, 0, 7), two_queues.clone(), two_queues],
            vec![None, None, missing(threshold, 102, 75, 75)],
        ),
    ];
    for (name, windows, expected) in table {
        assert_eq!(run_detector(&windows), expected, "{name}");
    }
}

#[test]
fn the_conservation_detector_stores_only_windows_within_the_checked_period() {
    let mut detector = detector();
    for index in 0..1_000 {
        assert_eq!(detector.observe(window_context(100 + index), &exact_window(1, 1, 7)), None);
        assert!(detector.windows.len() <= 7, "six windows, and the stock before them");
    }
    detector.reset();
    assert_eq!(detector, super::tests::detector());
}

proptest! {
    /// Checks the detector's interval arithmetic against concrete values sampled from the intervals. For a
    /// `Threshold` finding, every combination of values must be out of balance by more than the tolerance.
    /// For a `Disputed` finding, at least one must be. If there is no finding, all combinations must be
    /// within the tolerance.
    #[test]
    fn an_imbalance_is_certain_if_all_values_in_the_intervals_show_it_and_disputed_if_some_do(
        windows in proptest::collection::vec(((-20_i64..20, 0_i64..4), (-20_i64..20, 0_i64..4), (-20_i64..20, 0_i64..4)), 2..6),
        choices in proptest::collection::vec(proptest::collection::vec(0.0_f64..1.0, 18), 40),
    ) {
        let interval = |(low, width): (i64, i64)| Some(interval_between(low, low + width));
        let merged: Vec<MergedWindowSeries> = windows
            .iter()
            .map(|(inflow, outflow, stock)| merged_window(interval(*inflow), interval(*outflow), interval(*stock)))
            .collect();
        let verdict = run_detector(&merged).pop().flatten().map(|(symptom, ..)| symptom);
        // Test both extremes and points between them.
        let least = |index: usize| if index.is_multiple_of(3) { 0.0 } else { 1.0 };
        let extremes = [false, true].map(|most| {
            (0..18).map(|index| {
                // The stock of the first window has the opposite sign.
                let at = if index == 2 { 0.0 } else { least(index) };
                if most { 1.0 - at } else { at }
            }).collect::<Vec<f64>>()
        });
        let mut missing = Vec::new();
        for choice in choices.iter().chain(&extremes) {
            let mut index = 0;
            let mut point = |(low, width): (i64, i64)| {
                #[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "small numbers of a test")]
                let chosen = low + (choice[index] * width as f64).round() as i64;
                index += 1;
                chosen
            };
            let points: Vec<[i64; 3]> = windows
                .iter()
                .map(|(inflow, outflow, stock)| [point(*inflow), point(*outflow), point(*stock)])
                .collect();
            let flowed: i64 = points[1..].iter().map(|[inflow, outflow, _]| inflow - outflow).sum();
            missing.push(flowed - (points[points.len() - 1][2] - points[0][2]));
        }
        let wrong = missing.iter().filter(|missing| missing.abs() > 5).count();
        match verdict {
            Some(Symptom::Threshold) => prop_assert_eq!(wrong, missing.len()),
            // A dispute can have all points outside the tolerance, if some are a shortfall and others a
            // surplus.
            Some(Symptom::Disputed) => prop_assert!(wrong > 0),
            Some(_) => prop_assert!(false, "no other symptom"),
            None => prop_assert_eq!(wrong, 0),
        }
    }
}
