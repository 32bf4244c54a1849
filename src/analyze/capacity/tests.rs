//! Tests of the capacity model against worked examples with 10 s windows.

use super::{Capacity, Side};
use crate::{Analyzer, sight::Moment};
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, Parameters},
    observation::Attributes,
    policy::{Capacity as Model, Combine, Condition, Indicator, Policy, Selector, Statistic},
    reading::Reading,
    rules::Rules,
};
use quorate_knowledge::{log::change::ClosedWindow, windows::snapshot::Finality};
use quorate_types::{CycleNumber, Millis, Quantity, WindowIndex};
use std::collections::BTreeMap;

fn indicator(name: &str, statistic: Statistic) -> Indicator {
    let selector = Selector { source: None, name: name.to_owned(), attributes: Attributes::new() };
    Indicator { selector, statistic, combine: Combine::Sum }
}

/// Returns a model that targets 50% utilization and drains a backlog within 20 s.
fn model() -> Model {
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

fn moment(window: u64) -> Moment {
    let (window, length) = (WindowIndex::new(window), Millis::from_secs(10));
    Moment { rules: Rules::NEWEST, window, length, now: window.close(length).plus(Millis::from_secs(2)) }
}

fn exactly(value: i64) -> Reading {
    between(value, value, value)
}

fn between(low: i64, median: i64, high: i64) -> Reading {
    let [low, median, high] = [low, median, high].map(Quantity::from_i64);
    Reading::Fresh(Interval { low, median, high })
}

/// Returns readings for a window in which six jobs of 3 s each finished.
fn side(backlog: Reading) -> Side {
    Side { work: exactly(18), completions: exactly(6), backlog }
}

/// Returns a detector that has processed window 0, so that it can compute a rate in window 1.
fn begun(model: &Model) -> Capacity {
    let mut capacity = Capacity::new(model);
    let side = Side { work: exactly(0), completions: exactly(0), backlog: exactly(0) };
    assert_eq!(
        wanted(&mut capacity, 0, exactly(20), side),
        None,
        "the period over which the first jobs arrived is unknown"
    );
    capacity
}

fn wanted(capacity: &mut Capacity, window: u64, arrivals: Reading, side: Side) -> Option<[i64; 3]> {
    let sighting = capacity.look(moment(window), arrivals, side)?;
    let interval = sighting.observed.expect("a capacity finding always has an observed value");
    Some([interval.low, interval.median, interval.high].map(|slots| slots.to_i64().expect("whole slots")))
}

#[test]
fn the_load_asks_for_its_work_over_the_utilization_and_for_what_drains_the_backlog() {
    // Two jobs per second of 3 s each keep six slots busy, which is twelve slots at 50% utilization.
    let mut capacity = begun(&model());
    assert_eq!(wanted(&mut capacity, 1, exactly(20), side(exactly(0))), Some([12, 12, 12]));
    // Draining forty jobs of 3 s each within 20 s takes six more slots.
    assert_eq!(wanted(&mut capacity, 2, exactly(20), side(exactly(40))), Some([18, 18, 18]));
    // A fraction of a slot is rounded up.
    let mut capacity = begun(&model());
    assert_eq!(wanted(&mut capacity, 1, exactly(20), side(exactly(1))), Some([13, 13, 13]));
}

#[test]
fn the_ends_of_the_readings_are_the_ends_of_the_answer() {
    let mut capacity = begun(&model());
    let side = Side { work: between(12, 18, 24), completions: between(4, 6, 8), backlog: between(0, 20, 40) };
    // Jobs take 12/8 to 24/4 s, and 1 to 3 arrive per second.
    assert_eq!(wanted(&mut capacity, 1, between(10, 20, 30), side), Some([3, 15, 48]));
}

#[test]
fn a_partial_count_can_ask_for_more_slots_but_never_for_fewer() {
    let mut capacity = begun(&model());
    let at_least_ten = Reading::Fresh(Interval::point(Quantity::from_i64(10)).or_more());
    let [low, _, high] = wanted(&mut capacity, 1, at_least_ten, side(exactly(0))).expect("a bound is known");
    assert_eq!(low, 6);
    assert!(high >= 1_000, "any number of jobs may be missing: {high}");
    let later = (2..6).map(|window| wanted(&mut capacity, window, exactly(10), side(exactly(0))));
    assert_eq!(
        later.last(),
        Some(Some([6, 6, 6])),
        "the missing upper bound does not affect the learned state"
    );
}

#[test]
fn a_partial_count_keeps_the_upper_end_open_even_if_its_window_recommends_nothing() {
    let mut capacity = begun(&model());
    let idle = Side { work: exactly(0), completions: exactly(0), backlog: exactly(0) };
    let at_least_one = Reading::Fresh(Interval::point(Quantity::ONE).or_more());
    assert_eq!(wanted(&mut capacity, 1, exactly(0), idle), None, "no job has finished");
    assert!(capacity.hindrance().is_some());
    assert_eq!(wanted(&mut capacity, 2, at_least_one, idle), None);
    assert_eq!(wanted(&mut capacity, 3, exactly(10), side(exactly(0))), Some([12, 12, 1_000_000]));
    assert_eq!(capacity.hindrance(), None);
}

#[test]
fn the_first_jobs_after_an_exporter_was_down_are_not_spread_over_its_outage() {
    let mut capacity = begun(&model());
    assert_eq!(wanted(&mut capacity, 1, exactly(20), side(exactly(0))), Some([12, 12, 12]));
    let silent = Reading::NoSamples { since: Some(moment(1).close()), learned_interval_ms: 10_000 };
    assert_eq!(
        wanted(&mut capacity, 20, silent, Side { work: silent, completions: silent, backlog: silent }),
        None
    );
    assert_eq!(wanted(&mut capacity, 21, exactly(20), side(exactly(0))), Some([12, 12, 1_000_000]));
}

#[test]
fn a_rate_from_before_a_gap_asks_for_no_slots_while_the_engine_is_idle() {
    let mut capacity = begun(&Model { smooth: Millis::from_secs(120), ..model() });
    assert_eq!(wanted(&mut capacity, 1, exactly(20), side(exactly(0))), Some([12, 12, 12]));
    capacity.lose_sight();
    assert_eq!(wanted(&mut capacity, 20, exactly(0), side(exactly(0))), Some([0, 12, 1_000_000]));
    assert_eq!(wanted(&mut capacity, 21, exactly(0), side(exactly(0))).map(|[low, ..]| low), Some(0));
}

#[test]
fn the_highest_recommendation_holds_for_a_while_at_the_upper_end_only() {
    let mut capacity = begun(&model());
    assert_eq!(wanted(&mut capacity, 1, exactly(20), side(exactly(0))), Some([12, 12, 12]));
    assert_eq!(wanted(&mut capacity, 2, exactly(10), side(exactly(0))), Some([6, 6, 12]));
    assert_eq!(wanted(&mut capacity, 3, exactly(10), side(exactly(0))), Some([6, 6, 12]));
    assert_eq!(wanted(&mut capacity, 4, exactly(10), side(exactly(0))), Some([6, 6, 6]));
}

#[test]
fn a_forecast_raises_and_never_lowers() {
    let mut capacity = begun(&model());
    for (window, arrivals) in (1..).zip([10, 20, 30]) {
        wanted(&mut capacity, window, exactly(arrivals), side(exactly(0)));
    }
    let rising = wanted(&mut capacity, 4, exactly(40), side(exactly(0))).expect("all inputs are known");
    assert!(rising[0] > 24, "four jobs per second need 24 slots, and the forecast adds more: {rising:?}");
    assert_eq!(rising[0], rising[1], "the same forecast applies to all bounds");
    let leap = wanted(&mut capacity, 5, exactly(400), side(exactly(0))).expect("all inputs are known");
    assert_eq!(leap[0], 480, "forty jobs per second need 240 slots, and the forecast at most doubles that");
    let mut falling = begun(&model());
    for (window, arrivals) in (1..).zip([40, 30, 20]) {
        wanted(&mut falling, window, exactly(arrivals), side(exactly(0)));
    }
    let now = wanted(&mut falling, 4, exactly(10), side(exactly(0))).expect("all inputs are known");
    assert_eq!(now[..2], [6, 6], "one job per second needs six slots, however fast the rate fell");
}

#[test]
fn an_increase_is_over_the_time_since_the_last_samples() {
    let mut capacity = begun(&model());
    let none = Reading::NoSamples { since: None, learned_interval_ms: 60_000 };
    assert_eq!(wanted(&mut capacity, 1, exactly(20), side(exactly(0))), Some([12, 12, 12]));
    for window in 2..7 {
        assert_eq!(wanted(&mut capacity, window, none, side(exactly(0))), None);
    }
    // An engine that exports once a minute reports a whole minute of jobs at once.
    assert_eq!(wanted(&mut capacity, 7, exactly(120), side(exactly(0))), Some([12, 12, 12]));
}

#[test]
fn while_nobody_knows_how_long_a_job_takes_waiting_ones_ask_for_a_slot_and_for_no_fewer() {
    let some = Some([1, 1, 1_000_000]);
    let never = Reading::NoSamples { since: None, learned_interval_ms: 0 };
    let silent = Reading::NoSamples { since: Some(moment(0).now), learned_interval_ms: 10_000 };
    let held = Reading::Held {
        value: Interval { low: Quantity::ONE, median: Quantity::ONE, high: Quantity::ONE },
        since: moment(0).now,
    };
    let unknown = |backlog| Side { work: silent, completions: silent, backlog };
    for (what, arrivals, backlog, expected) in [
        ("jobs arrive and wait", exactly(20), exactly(50), some),
        ("jobs have been waiting since before the engine started", never, exactly(50), some),
        ("no job is waiting", exactly(20), exactly(0), None),
        ("some reports show no waiting job", exactly(20), between(0, 50, 50), None),
        ("the backlog is unknown", exactly(20), Reading::Unknown, None),
        ("the arrivals series went silent, which a fallback handles", silent, exactly(50), None),
        ("between two exports", held, exactly(50), None),
    ] {
        assert_eq!(wanted(&mut Capacity::new(&model()), 1, arrivals, unknown(backlog)), expected, "{what}");
    }
    // Jobs with zero duration still need a slot.
    let at_once = Side { work: exactly(0), completions: exactly(6), backlog: exactly(1) };
    assert_eq!(wanted(&mut begun(&model()), 1, exactly(20), at_once), Some([1, 1, 1]));
}

#[test]
fn what_is_left_of_a_smoothed_rate_costs_no_slot_for_long() {
    let slow = Model { smooth: Millis::from_secs(100), ..model() };
    let mut capacity = begun(&slow);
    wanted(&mut capacity, 1, exactly(20), side(exactly(0))).expect("all inputs are known");
    for window in 2..=21 {
        let left = wanted(&mut capacity, window, exactly(0), side(exactly(0))).expect("all inputs are known");
        assert!(left[0] > 0, "{left:?} in window {window}");
    }
    assert_eq!(
        wanted(&mut capacity, 22, exactly(0), side(exactly(0))).map(|slots| slots[..2].to_vec()),
        Some(vec![0, 0])
    );
}

/// The learned state depends on the series but not on `keep`.
#[test]
fn what_was_learned_survives_other_settings_and_no_other_series() {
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
    };
    let longer = Model { keep: Millis::from_secs(60), ..model() };
    let other = Model { work: indicator("other work", Statistic::Increase), ..longer.clone() };
    let rows = [(Rules::Two, &longer, true), (Rules::Two, &other, false), (Rules::One, &longer, false)];
    for (rules, changed, expected) in rows {
        let before = genesis(rules, model());
        let mut analyzer = Analyzer::new(&before);
        let look = |analyzer: &mut Analyzer, index, done| {
            let readings = vec![exactly(20), exactly(3 * done), exactly(done), exactly(0)];
            let moment = moment(index);
            let window = ClosedWindow {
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
        assert!(analyzer.fits(&after));
        assert_eq!(look(&mut analyzer, 3, 0), expected, "{changed:?} by rules {rules:?}");
    }
}

#[test]
fn the_largest_readings_overflow_nothing() {
    let mut capacity = begun(&Model { utilization_milli: 1, drain: Millis::new(1), ..model() });
    // Any larger value counts as unbounded.
    let largest = quorate_documents::finding::UNBOUNDED.minus(Quantity::from_nanos(1));
    let huge = Reading::Fresh(Interval { low: Quantity::ZERO, median: largest, high: largest });
    let side = Side { work: huge, completions: exactly(1), backlog: huge };
    for window in 1..100 {
        let seen = wanted(&mut capacity, window, huge, side).expect("all inputs are known");
        assert_eq!(seen[1..], [1_000_000, 1_000_000]);
    }
}

#[test]
fn one_long_job_asks_for_one_slot_more_and_a_quiet_night_makes_nobody_forget_how_long_it_takes() {
    let mut capacity = begun(&model());
    let side = |hours: i64, done, depth| Side {
        work: exactly(3600 * hours),
        completions: exactly(done),
        backlog: exactly(depth),
    };
    wanted(&mut capacity, 1, exactly(1), side(1, 1, 0)).expect("all inputs are known");
    for window in 2..3_000 {
        wanted(&mut capacity, window, exactly(0), side(0, 0, 0)).expect("all inputs are known");
    }
    let [least, ..] =
        wanted(&mut capacity, 3_000, exactly(1), side(0, 0, 1)).expect("the job duration is still known");
    // The job fills one slot for an hour, which is two slots at 50% utilization. It also counts as backlog.
    assert!((3..=4).contains(&least), "{least}");
}

/// Checks rule ANA-C10.
#[test]
fn a_first_rate_over_a_long_silence_removes_no_slots() {
    let highest =
        |window| wanted(&mut begun(&model()), window, exactly(20), side(exactly(0))).map(|it| it[2]);
    assert_eq!(highest(6), Some(2));
    assert!(highest(12) > Some(1_000), "the engine may have been down for most of that time");
}
