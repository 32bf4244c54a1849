//! Tests of the capacity model against worked examples with 10 s windows.

use super::{CapacityDetector, WorkloadReadings};
use crate::{Analyzer, detector_io::WindowContext};
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, Parameters},
    observation::Attributes,
    policy::{
        CapacityModelSpec as Model, Condition, Indicator, Policy, Selector, SeriesAggregation, Statistic,
    },
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::{log::change::MergedWindow, windows::snapshot::Finality};
use quorate_types::{CycleNumber, Millis, Quantity, WindowIndex};
use std::collections::BTreeMap;

fn indicator(name: &str, statistic: Statistic) -> Indicator {
    let selector = Selector { source: None, name: name.to_owned(), attributes: Attributes::new() };
    Indicator { selector, statistic, combine: SeriesAggregation::Sum }
}

/// Returns a model that targets 50% utilization and drains a backlog within 20 s.
fn capacity_model() -> Model {
    Model {
        work: indicator("work", Statistic::Increase),
        completions: indicator("done", Statistic::Increase),
        backlog: indicator("depth", Statistic::Last),
        utilization_milli: 500,
        drain: Millis::from_secs(20),
        lead: Millis::from_secs(60),
        smooth: Millis::ZERO,
        keep: Millis::from_secs(30),
    }
}

fn window_context(window: u64) -> WindowContext {
    let (window, length) = (WindowIndex::new(window), Millis::from_secs(10));
    WindowContext {
        rules: Rules::NEWEST,
        window,
        length,
        now: window.end_time(length).plus(Millis::from_secs(2)),
    }
}

fn exact_reading(value: i64) -> IndicatorReading {
    interval_reading(value, value, value)
}

fn interval_reading(low: i64, median: i64, high: i64) -> IndicatorReading {
    let [low, median, high] = [low, median, high].map(Quantity::from_i64);
    IndicatorReading::Fresh(Interval { low, median, high })
}

/// Returns readings for a window in which six jobs of 3 s each finished.
fn workload_readings(backlog: IndicatorReading) -> WorkloadReadings {
    WorkloadReadings { work: exact_reading(18), completions: exact_reading(6), backlog }
}

/// Returns a detector that has processed window 0, so that it can compute a rate in window 1.
fn warmed_up_detector(model: &Model) -> CapacityDetector {
    let mut capacity = CapacityDetector::new(model);
    let side =
        WorkloadReadings { work: exact_reading(0), completions: exact_reading(0), backlog: exact_reading(0) };
    assert_eq!(
        recommend(&mut capacity, 0, exact_reading(20), side),
        None,
        "the period over which the first jobs arrived is unknown"
    );
    capacity
}

fn recommend(
    capacity: &mut CapacityDetector,
    window: u64,
    arrivals: IndicatorReading,
    side: WorkloadReadings,
) -> Option<[i64; 3]> {
    let sighting = capacity.observe(window_context(window), arrivals, side)?;
    let interval = sighting.observed.expect("a capacity finding always has an observed value");
    Some([interval.low, interval.median, interval.high].map(|slots| slots.to_i64().expect("whole slots")))
}

#[test]
fn the_recommendation_covers_the_load_at_target_utilization_plus_the_backlog() {
    // Two jobs per second of 3 s each keep six slots busy, which is twelve slots at 50% utilization.
    let mut capacity = warmed_up_detector(&capacity_model());
    assert_eq!(
        recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(0))),
        Some([12, 12, 12])
    );
    // Draining forty jobs of 3 s each within 20 s takes six more slots.
    assert_eq!(
        recommend(&mut capacity, 2, exact_reading(20), workload_readings(exact_reading(40))),
        Some([18, 18, 18])
    );
    // A fraction of a slot is rounded up.
    let mut capacity = warmed_up_detector(&capacity_model());
    assert_eq!(
        recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(1))),
        Some([13, 13, 13])
    );
}

#[test]
fn the_bounds_of_the_readings_determine_the_bounds_of_the_recommendation() {
    let mut capacity = warmed_up_detector(&capacity_model());
    let side = WorkloadReadings {
        work: interval_reading(12, 18, 24),
        completions: interval_reading(4, 6, 8),
        backlog: interval_reading(0, 20, 40),
    };
    // Jobs take 12/8 to 24/4 s, and 1 to 3 arrive per second.
    assert_eq!(recommend(&mut capacity, 1, interval_reading(10, 20, 30), side), Some([3, 15, 48]));
}

#[test]
fn an_incomplete_arrival_count_can_add_slots_but_never_removes_them() {
    let mut capacity = warmed_up_detector(&capacity_model());
    let at_least_ten = IndicatorReading::Fresh(Interval::point(Quantity::from_i64(10)).without_upper_bound());
    let [low, _, high] = recommend(&mut capacity, 1, at_least_ten, workload_readings(exact_reading(0)))
        .expect("a bound is known");
    assert_eq!(low, 6);
    assert!(high >= 1_000, "any number of jobs may be missing: {high}");
    let later = (2..6).map(|window| {
        recommend(&mut capacity, window, exact_reading(10), workload_readings(exact_reading(0)))
    });
    assert_eq!(
        later.last(),
        Some(Some([6, 6, 6])),
        "the missing upper bound does not affect the learned state"
    );
}

#[test]
fn an_incomplete_arrival_count_leaves_the_next_recommendation_without_an_upper_bound() {
    let mut capacity = warmed_up_detector(&capacity_model());
    let idle =
        WorkloadReadings { work: exact_reading(0), completions: exact_reading(0), backlog: exact_reading(0) };
    let at_least_one = IndicatorReading::Fresh(Interval::point(Quantity::ONE).without_upper_bound());
    assert_eq!(recommend(&mut capacity, 1, exact_reading(0), idle), None, "no job has finished");
    assert!(capacity.not_ready_reason().is_some());
    assert_eq!(recommend(&mut capacity, 2, at_least_one, idle), None);
    assert_eq!(
        recommend(&mut capacity, 3, exact_reading(10), workload_readings(exact_reading(0))),
        Some([12, 12, 1_000_000])
    );
    assert_eq!(capacity.not_ready_reason(), None);
}

#[test]
fn the_arrival_rate_is_not_averaged_over_an_exporter_outage() {
    let mut capacity = warmed_up_detector(&capacity_model());
    assert_eq!(
        recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(0))),
        Some([12, 12, 12])
    );
    let silent = IndicatorReading::NoSamples {
        since: Some(window_context(1).window_end()),
        learned_interval_ms: 10_000,
    };
    assert_eq!(
        recommend(
            &mut capacity,
            20,
            silent,
            WorkloadReadings { work: silent, completions: silent, backlog: silent }
        ),
        None
    );
    assert_eq!(
        recommend(&mut capacity, 21, exact_reading(20), workload_readings(exact_reading(0))),
        Some([12, 12, 1_000_000])
    );
}

#[test]
fn an_arrival_rate_from_before_missed_windows_adds_no_slots_to_an_idle_engine() {
    let mut capacity = warmed_up_detector(&Model { smooth: Millis::from_secs(120), ..capacity_model() });
    assert_eq!(
        recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(0))),
        Some([12, 12, 12])
    );
    capacity.handle_gap();
    assert_eq!(
        recommend(&mut capacity, 20, exact_reading(0), workload_readings(exact_reading(0))),
        Some([0, 12, 1_000_000])
    );
    assert_eq!(
        recommend(&mut capacity, 21, exact_reading(0), workload_readings(exact_reading(0)))
            .map(|[low, ..]| low),
        Some(0)
    );
}

#[test]
fn the_highest_recent_recommendation_is_kept_only_as_the_upper_bound() {
    let mut capacity = warmed_up_detector(&capacity_model());
    assert_eq!(
        recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(0))),
        Some([12, 12, 12])
    );
    assert_eq!(
        recommend(&mut capacity, 2, exact_reading(10), workload_readings(exact_reading(0))),
        Some([6, 6, 12])
    );
    assert_eq!(
        recommend(&mut capacity, 3, exact_reading(10), workload_readings(exact_reading(0))),
        Some([6, 6, 12])
    );
    assert_eq!(
        recommend(&mut capacity, 4, exact_reading(10), workload_readings(exact_reading(0))),
        Some([6, 6, 6])
    );
}

#[test]
fn the_forecast_never_lowers_the_recommendation() {
    let mut capacity = warmed_up_detector(&capacity_model());
    for (window, arrivals) in (1..).zip([10, 20, 30]) {
        recommend(&mut capacity, window, exact_reading(arrivals), workload_readings(exact_reading(0)));
    }
    let rising = recommend(&mut capacity, 4, exact_reading(40), workload_readings(exact_reading(0)))
        .expect("all inputs are known");
    assert!(rising[0] > 24, "four jobs per second need 24 slots, and the forecast adds more: {rising:?}");
    assert_eq!(rising[0], rising[1], "the same forecast applies to all bounds");
    let leap = recommend(&mut capacity, 5, exact_reading(400), workload_readings(exact_reading(0)))
        .expect("all inputs are known");
    assert_eq!(leap[0], 480, "forty jobs per second need 240 slots, and the forecast at most doubles that");
    let mut falling = warmed_up_detector(&capacity_model());
    for (window, arrivals) in (1..).zip([40, 30, 20]) {
        recommend(&mut falling, window, exact_reading(arrivals), workload_readings(exact_reading(0)));
    }
    let now = recommend(&mut falling, 4, exact_reading(10), workload_readings(exact_reading(0)))
        .expect("all inputs are known");
    assert_eq!(now[..2], [6, 6], "one job per second needs six slots, however fast the rate fell");
}

#[test]
fn the_arrival_rate_is_measured_over_the_time_since_the_last_samples() {
    let mut capacity = warmed_up_detector(&capacity_model());
    let none = IndicatorReading::NoSamples { since: None, learned_interval_ms: 60_000 };
    assert_eq!(
        recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(0))),
        Some([12, 12, 12])
    );
    for window in 2..7 {
        assert_eq!(recommend(&mut capacity, window, none, workload_readings(exact_reading(0))), None);
    }
    // An engine that exports once a minute reports a whole minute of jobs at once.
    assert_eq!(
        recommend(&mut capacity, 7, exact_reading(120), workload_readings(exact_reading(0))),
        Some([12, 12, 12])
    );
}

#[test]
fn waiting_jobs_need_at_least_one_slot_while_the_job_duration_is_unknown() {
    let some = Some([1, 1, 1_000_000]);
    let never = IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 };
    let silent =
        IndicatorReading::NoSamples { since: Some(window_context(0).now), learned_interval_ms: 10_000 };
    let held = IndicatorReading::Held {
        value: Interval { low: Quantity::ONE, median: Quantity::ONE, high: Quantity::ONE },
        since: window_context(0).now,
    };
    let unknown = |backlog| WorkloadReadings { work: silent, completions: silent, backlog };
    for (what, arrivals, backlog, expected) in [
        ("jobs arrive and wait", exact_reading(20), exact_reading(50), some),
        ("jobs have been waiting since before the engine started", never, exact_reading(50), some),
        ("no job is waiting", exact_reading(20), exact_reading(0), None),
        ("some reports show no waiting job", exact_reading(20), interval_reading(0, 50, 50), None),
        ("the backlog is unknown", exact_reading(20), IndicatorReading::Unknown, None),
        ("the arrivals series went silent, which a fallback handles", silent, exact_reading(50), None),
        ("between two exports", held, exact_reading(50), None),
    ] {
        assert_eq!(
            recommend(&mut CapacityDetector::new(&capacity_model()), 1, arrivals, unknown(backlog)),
            expected,
            "{what}"
        );
    }
    // Jobs with zero duration still need a slot.
    let at_once =
        WorkloadReadings { work: exact_reading(0), completions: exact_reading(6), backlog: exact_reading(1) };
    assert_eq!(
        recommend(&mut warmed_up_detector(&capacity_model()), 1, exact_reading(20), at_once),
        Some([1, 1, 1])
    );
}

#[test]
fn a_smoothed_rate_drops_to_zero_after_a_long_time_without_arrivals() {
    let slow = Model { smooth: Millis::from_secs(100), ..capacity_model() };
    let mut capacity = warmed_up_detector(&slow);
    recommend(&mut capacity, 1, exact_reading(20), workload_readings(exact_reading(0)))
        .expect("all inputs are known");
    for window in 2..=21 {
        let left = recommend(&mut capacity, window, exact_reading(0), workload_readings(exact_reading(0)))
            .expect("all inputs are known");
        assert!(left[0] > 0, "{left:?} in window {window}");
    }
    assert_eq!(
        recommend(&mut capacity, 22, exact_reading(0), workload_readings(exact_reading(0)))
            .map(|slots| slots[..2].to_vec()),
        Some(vec![0, 0])
    );
}

/// The capacity model keeps its learned state when a setting such as `keep` changes, but discards it when the
/// model reads different series.
#[test]
fn learned_state_survives_a_change_of_settings_but_not_of_series() {
    let genesis = |rules, model| Genesis {
        rules,
        parameters: Parameters::for_window(Millis::from_secs(10)),
        sources: Vec::new(),
        targets: Vec::new(),
        policies: vec![Policy {
            name: "by-load".to_owned(),
            indicator: indicator("arrivals", Statistic::Increase),
            condition: Condition::Capacity(Box::new(model)),
            action: None,
            for_each: None,
            over: None,
        }],
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    };
    let longer = Model { keep: Millis::from_secs(60), ..capacity_model() };
    let other = Model { work: indicator("other work", Statistic::Increase), ..longer.clone() };
    let rows = [(Rules::Two, &longer, true), (Rules::Two, &other, false), (Rules::One, &longer, false)];
    for (rules, changed, expected) in rows {
        let before = genesis(rules, capacity_model());
        let mut analyzer = Analyzer::new(&before);
        let look = |analyzer: &mut Analyzer, index, done| {
            let readings =
                vec![exact_reading(20), exact_reading(3 * done), exact_reading(done), exact_reading(0)];
            let moment = window_context(index);
            let window = MergedWindow {
                window: moment.window,
                cycle: CycleNumber::new(index),
                closed_at: moment.now,
                finality: Finality::Confirmed,
                reporters: Vec::new(),
                readings,
                series: BTreeMap::new(),
                by_report: BTreeMap::new(),
                uneven: Vec::new(),
            };
            !analyzer.advance(&window, moment.now).is_empty()
        };
        look(&mut analyzer, 1, 6);
        assert!(look(&mut analyzer, 2, 6));
        let after = genesis(rules, changed.clone());
        analyzer.change_policies(&before.policies, &after);
        assert!(analyzer.matches_genesis(&after));
        assert_eq!(look(&mut analyzer, 3, 0), expected, "{changed:?} by rules {rules:?}");
    }
}

#[test]
fn the_largest_readings_do_not_overflow() {
    let mut capacity =
        warmed_up_detector(&Model { utilization_milli: 1, drain: Millis::new(1), ..capacity_model() });
    // Any larger value counts as unbounded.
    let largest = quorate_documents::finding::UNBOUNDED_SENTINEL.minus(Quantity::from_nanos(1));
    let huge = IndicatorReading::Fresh(Interval { low: Quantity::ZERO, median: largest, high: largest });
    let side = WorkloadReadings { work: huge, completions: exact_reading(1), backlog: huge };
    for window in 1..100 {
        let seen = recommend(&mut capacity, window, huge, side).expect("all inputs are known");
        assert_eq!(seen[1..], [1_000_000, 1_000_000]);
    }
}

#[test]
fn one_long_job_needs_few_slots_and_its_duration_is_remembered_over_a_quiet_night() {
    let mut capacity = warmed_up_detector(&capacity_model());
    let side = |hours: i64, done, depth| WorkloadReadings {
        work: exact_reading(3600 * hours),
        completions: exact_reading(done),
        backlog: exact_reading(depth),
    };
    recommend(&mut capacity, 1, exact_reading(1), side(1, 1, 0)).expect("all inputs are known");
    for window in 2..3_000 {
        recommend(&mut capacity, window, exact_reading(0), side(0, 0, 0)).expect("all inputs are known");
    }
    let [least, ..] = recommend(&mut capacity, 3_000, exact_reading(1), side(0, 0, 1))
        .expect("the job duration is still known");
    // The job fills one slot for an hour, which is two slots at 50% utilization. It also counts as backlog.
    assert!((3..=4).contains(&least), "{least}");
}

/// If job arrivals had no samples for a long time before the first arrival rate was measured, the cause may
/// be an outage. That rate must therefore not reduce the number of slots (ANA-C10).
#[test]
fn the_first_arrival_rate_after_a_long_time_without_samples_removes_no_slots() {
    let highest = |window| {
        recommend(
            &mut warmed_up_detector(&capacity_model()),
            window,
            exact_reading(20),
            workload_readings(exact_reading(0)),
        )
        .map(|it| it[2])
    };
    assert_eq!(highest(6), Some(2));
    assert!(highest(12) > Some(1_000), "the engine may have been down for most of that time");
}
