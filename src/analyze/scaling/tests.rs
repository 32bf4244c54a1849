//! Tests of a goal on readings that are partial, missing or extreme. The tests of the cycle and the backtest run
//! it against simulated pools.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

use super::{
    GoalController, Model, Scaler, ScalerState,
    demand::{Demand, Samples},
};
use crate::detector_io::{DetectorInput, WindowContext};
use quorate_documents::{finding::Interval, plan::DesiredState, reading::IndicatorReading, rules::Rules};
use quorate_types::{Millis, Quantity, TargetId, UnixMillis, WindowIndex};

const NEVER_SEEN: IndicatorReading = IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 };

const SILENT: IndicatorReading =
    IndicatorReading::NoSamples { since: Some(UnixMillis::ZERO), learned_interval_ms: 10_000 };

struct Pool {
    scaler: Scaler,
    window: u64,
}

impl Pool {
    fn new(concurrency: u32) -> Self {
        let (wait, startup) = (Millis::from_secs(120), Millis::from_secs(60));
        let model =
            Model::Goal { controller: GoalController::default(), wait, startup, concurrency, brake: None };
        let target = TargetId::new("pool").expect("a valid name");
        Self { scaler: Scaler { target, model, state: ScalerState::default() }, window: 180_000_000 }
    }

    /// Runs windows with these readings of arrivals, work, completions and backlog, and returns the last
    /// recommendation.
    fn run(&mut self, windows: u32, slots: u32, readings: [IndicatorReading; 4]) -> Option<i64> {
        let (merged, findings, undecided) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        let sight = DetectorInput {
            own: readings[0],
            extra: &readings[1..],
            merged: &merged,
            by_report: None,
            findings: &findings,
            undecided: &undecided,
            targets: &|_| Some(DesiredState::Slots { slots }),
            brake: None,
        };
        let observe = |_| {
            self.window += 1;
            let (window, length) = (WindowIndex::new(self.window), Millis::from_secs(10));
            self.scaler.observe(
                WindowContext { rules: Rules::NEWEST, window, length, now: window.end_time(length) },
                sight,
            )
        };
        (0..windows).map(observe).last()??.observed?.low.to_i64()
    }
}

fn exact(value: i64) -> IndicatorReading {
    IndicatorReading::Fresh(Interval::point(Quantity::from_i64(value)))
}

fn at_least(value: i64) -> IndicatorReading {
    IndicatorReading::Fresh(Interval::point(Quantity::from_i64(value)).without_upper_bound())
}

#[test]
fn workers_are_removed_only_on_complete_readings() {
    let calm = [exact(20), exact(100), exact(20), exact(0)];
    let with = |index: usize, reading| {
        let mut readings = calm;
        readings[index] = reading;
        Pool::new(1).run(60, 40, readings)
    };
    assert!(with(0, calm[0]).is_some_and(|size| size <= 10));
    for (index, reading) in
        [(0, at_least(20)), (3, at_least(0)), (0, NEVER_SEEN), (1, NEVER_SEEN), (2, NEVER_SEEN)]
    {
        assert_eq!(with(index, reading), Some(40), "{index}: {reading:?}");
    }
    assert_eq!([with(3, NEVER_SEEN), with(1, IndicatorReading::Unknown)], [None; 2]);
}

#[test]
fn a_lower_bound_of_the_backlog_adds_workers_but_a_misspelt_series_does_not() {
    assert!(Pool::new(1).run(3, 10, [exact(20), exact(100), exact(20), at_least(500)]) > Some(20));
    assert_eq!(Pool::new(1).run(100, 10, [exact(20), exact(100), NEVER_SEEN, exact(500)]), Some(10));
}

#[test]
fn a_backlog_on_which_replicas_disagree_changes_nothing() {
    let disputed = IndicatorReading::Fresh(Interval::from_bounds(Quantity::ZERO, Quantity::from_i64(5000)));
    assert_eq!(Pool::new(1).run(12, 20, [exact(20), exact(100), exact(20), disputed]), Some(20));
}

#[test]
fn an_idle_pool_goes_to_zero_and_a_waiting_job_gets_a_worker() {
    let mut pool = Pool::new(1);
    pool.run(10, 10, [exact(20), exact(100), exact(20), exact(0)]);
    assert_eq!(pool.run(180, 10, [exact(0); 4]), Some(0));
    assert_eq!(pool.run(1, 0, [exact(1), exact(0), exact(0), exact(1)]), Some(1));
}

#[test]
fn jobs_that_finished_while_the_counts_were_lower_bounds_do_not_count_as_long_ones() {
    let mut pool = Pool::new(1);
    pool.run(9, 8, [at_least(400), at_least(40), at_least(400), at_least(5)]);
    pool.run(2, 8, [SILENT, SILENT, SILENT, exact(5)]);
    assert!(pool.run(3, 8, [exact(0); 4]).is_some_and(|size| size <= 8));
}

#[test]
fn a_missing_upper_bound_is_no_need() {
    let mut pool = Pool::new(1);
    let size = Interval::from_bounds(Quantity::from_i64(3), super::to_quantity(super::MAX_WORKERS));
    let at = UnixMillis::ZERO;
    pool.scaler.state.newest =
        Some(super::Recommendation { at, size, unlimited: None, keeps_size: false, brake: None });
    assert_eq!(pool.scaler.required_size(at), Some(3));
}

#[test]
fn jobs_that_have_not_finished_yet_get_a_worker_each() {
    let size = Pool::new(1).run(120, 5, [exact(0), exact(0), exact(0), exact(8)]);
    assert!((Some(13)..=Some(14)).contains(&size), "{size:?}");
}

#[test]
fn a_worker_that_runs_several_jobs_counts_several_times() {
    let busy = [exact(800), exact(4000), exact(800), exact(0)];
    let [single, several] =
        [1, 16].map(|concurrency| Pool::new(concurrency).run(60, 2000, busy).expect("a size"));
    assert_eq!(several, (single + 15) / 16);
}

#[test]
fn a_silent_counter_is_zero_only_if_the_pool_is_idle() {
    let after_load = |readings| {
        let mut pool = Pool::new(1);
        pool.run(30, 10, [exact(20), exact(100), exact(20), exact(100)]);
        // The waiting jobs vanish without finishing, so they count as running for about an hour.
        (pool.run(400, 20, readings), pool.scaler.limit_size().is_some())
    };
    assert_eq!(after_load([SILENT, exact(100), exact(20), exact(0)]), (Some(20), false));
    assert_eq!(after_load([exact(0); 4]), (Some(0), false));
    assert_eq!(after_load([SILENT, SILENT, SILENT, exact(0)]), (Some(0), false));
    assert!(matches!(after_load([exact(20), SILENT, SILENT, exact(600)]), (Some(20..), false)));
}

#[test]
fn a_pool_that_collapses_at_its_largest_size_returns_to_its_calm_size() {
    let mut pool = Pool::new(1);
    pool.run(30, 10, [exact(20), exact(95), exact(20), exact(0)]);
    assert_eq!(pool.run(75, 200, [exact(20), exact(2000), exact(10), exact(2000)]), Some(10));
}

#[test]
fn a_pool_shrinks_although_exports_are_rarer_than_values_are_held() {
    let (mut pool, between) =
        (Pool::new(1), IndicatorReading::NoSamples { since: Some(UnixMillis::ZERO), learned_interval_ms: 0 });
    let export = |_| {
        pool.run(11, 60, [between; 4]);
        pool.run(1, 60, [exact(60), exact(300), exact(60), exact(0)])
    };
    assert!((0..10).map(export).last().flatten().is_some_and(|size| size < 6));
}

#[test]
fn a_slowdown_with_the_brake_on_or_off_is_forgotten() {
    for (first, then) in [(true, false), (false, true)] {
        let mut demand = Demand::default();
        let mut now = 0.0;
        let phases = [(false, 0.2, 30), (first, 2.4, 30), (then, if then { 0.1 } else { 0.2 }, 360)];
        for (is_braked, duration, windows) in phases {
            demand.set_braked(is_braked);
            for _ in 0..windows {
                now += 10.0;
                let finished = Some((200.0, 200.0 * duration));
                demand.observe(
                    Samples { now, arrivals: Some(200.0), is_partial: false, finished, backlog: 0.0 },
                    2.0,
                    6.0,
                );
            }
        }
        assert!((demand.duration() - 0.2).abs() < 0.01, "{first}: {}", demand.duration());
    }
}

fn any_reading() -> impl Strategy<Value = IndicatorReading> {
    let value = || prop_oneof![Just(0), 0..50_i64, 0..5000_i64, any::<i64>()];
    prop_oneof![
        20 => value().prop_map(exact),
        1 => value().prop_map(at_least),
        1 => Just(IndicatorReading::Unknown),
        1 => Just(SILENT),
    ]
}

proptest! {
    #[test]
    fn the_state_stays_small_and_can_be_encoded(
        phases in proptest::collection::vec((1..40_u32, prop_oneof![0..30_u32, any::<u32>()], [any_reading(), any_reading(), any_reading(), any_reading()]), 1..30),
    ) {
        let mut pool = Pool::new(1);
        for (windows, slots, readings) in phases {
            pool.run(windows, slots, readings);
            // Borsh refuses to encode a NaN.
            prop_assert!(borsh::to_vec(&pool.scaler).is_ok_and(|bytes| bytes.len() < 4096), "{:?}", pool.scaler);
        }
    }
}

#[test]
fn waiting_jobs_grow_a_pool_once_while_the_counters_have_only_baselines() {
    let (mut pool, first) = (Pool::new(1), [at_least(0), at_least(0), at_least(0), exact(100)]);
    assert_eq!([pool.run(1, 5, first), pool.run(30, 20, first)], [Some(20); 2]);
}
