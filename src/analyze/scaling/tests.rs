//! Tests of a goal on readings that are partial, missing or extreme. The tests of the cycle and the backtest run
//! it against simulated pools.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

use super::{
    Contradiction, GoalController, GoalModel, LearnedScaling, Model, Scaler, ScalerState,
    checks::Checks,
    demand::{Demand, FinishedJobs, Samples},
};
use crate::detector_io::{DetectorInput, WindowContext};
use quorate_documents::{
    finding::Interval, plan::DesiredState, policy::JobSeries, reading::IndicatorReading, rules::Rules,
};
use quorate_types::{Millis, Quantity, TargetId, UnixMillis, WindowIndex};

const NEVER_SEEN: IndicatorReading = IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 };

const SILENT: IndicatorReading =
    IndicatorReading::NoSamples { since: Some(UnixMillis::ZERO), learned_interval_ms: 10_000 };

/// The silence of tasks that export once, which have no interval.
const NO_TASK_ENDS: IndicatorReading =
    IndicatorReading::NoSamples { since: Some(UnixMillis::ZERO), learned_interval_ms: 0 };

const THREE_SERIES: [JobSeries; 3] = [JobSeries::Backlog, JobSeries::Running, JobSeries::Completions];
const TWO_SERIES: [JobSeries; 2] = [JobSeries::Backlog, JobSeries::Running];

struct Pool {
    scaler: Scaler,
    window: u64,
}

impl Pool {
    fn new(concurrency: u32) -> Self {
        Self::with_series(concurrency, &JobSeries::OF_RULES_3)
    }

    fn with_series(concurrency: u32, series: &[JobSeries]) -> Self {
        let (wait, startup) = (Millis::from_secs(120), Millis::from_secs(60));
        let goal =
            GoalModel { controller: GoalController::default(), wait, startup, concurrency, brake: None };
        let model = Model::CheckedGoal(goal, Box::new(Checks::new(series.to_vec())));
        let target = TargetId::new("pool").expect("a valid name");
        Self { scaler: Scaler { target, model, state: ScalerState::default() }, window: 180_000_000 }
    }

    fn learned(&self) -> LearnedScaling {
        self.scaler.learned(Millis::from_secs(10))
    }

    /// Runs windows with these readings of the pool's series, and returns the last recommendation.
    fn run<const N: usize>(
        &mut self,
        windows: u32,
        slots: u32,
        readings: [IndicatorReading; N],
    ) -> Option<i64> {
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

/// Returns a pool whose 200 workers have finished fewer jobs than 10 did, until it asks for half of them.
fn pool_in_a_trial() -> Pool {
    let mut pool = Pool::new(1);
    pool.run(30, 10, [exact(20), exact(95), exact(20), exact(0)]);
    let mut sizes = (0..75).map(|_| pool.run(1, 200, [exact(10), exact(2000), exact(10), exact(2000)]));
    assert_eq!(sizes.find(|size| *size < Some(200)), Some(Some(100)));
    pool
}

#[test]
fn a_pool_that_collapses_at_its_largest_size_returns_to_its_calm_size() {
    let mut pool = pool_in_a_trial();
    assert_eq!(pool.run(55, 100, [exact(12), exact(1000), exact(12), exact(2000)]), Some(10));
}

#[test]
fn a_step_back_is_lifted_if_the_jobs_had_only_become_shorter_during_the_trial() {
    let mut pool = pool_in_a_trial();
    let mut sizes = (0..55).map(|_| pool.run(1, 100, [exact(10), exact(1000), exact(10), exact(2000)]));
    assert_eq!(sizes.find(|size| *size < Some(100)), Some(Some(10)));
    let mut sizes = (0..60).map(|_| pool.run(1, 10, [exact(1), exact(100), exact(1), exact(2000)]));
    assert!(sizes.any(|size| size >= Some(100)));
}

#[test]
fn a_pool_whose_jobs_have_become_longer_grows_again_and_has_only_two_trials() {
    let mut pool = pool_in_a_trial();
    assert!(pool.run(45, 100, [exact(5), exact(1000), exact(5), exact(2000)]) >= Some(200));
    let at_full_size = |pool: &mut Pool| pool.run(1, 200, [exact(10), exact(2000), exact(10), exact(2000)]);
    let second_trial =
        (0..500).map(|window| (window, at_full_size(&mut pool))).find(|(_, size)| *size < Some(200));
    assert!(matches!(second_trial, Some((300.., Some(100)))), "{second_trial:?}");
    assert!(pool.run(45, 100, [exact(5), exact(1000), exact(5), exact(2000)]) >= Some(200));
    assert!((0..1000).all(|_| at_full_size(&mut pool) >= Some(200)));
}

#[test]
fn a_full_pool_whose_long_jobs_have_not_ended_yet_does_not_step_back() {
    for short_jobs in [0, 5] {
        let mut pool = Pool::new(1);
        pool.run(30, 10, [exact(20), exact(95), exact(20), exact(0)]);
        let size =
            pool.run(150, 200, [exact(short_jobs), exact(5 * short_jobs), exact(short_jobs), exact(300)]);
        assert!(size >= Some(200), "{short_jobs}: {size:?}");
    }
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
                let finished = Some(FinishedJobs { jobs: 200.0, work: 200.0 * duration });
                demand.observe(
                    Samples {
                        now,
                        arrivals: Some(200.0),
                        is_partial: false,
                        finished,
                        backlog: 0.0,
                        running: None,
                        has_running_work: false,
                    },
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
        for series in [&JobSeries::OF_RULES_3[..], &THREE_SERIES, &TWO_SERIES] {
            let mut pool = Pool::with_series(1, series);
            for (windows, slots, readings) in &phases {
                pool.run(*windows, *slots, *readings);
                // Borsh refuses to encode a NaN.
                prop_assert!(borsh::to_vec(&pool.scaler).is_ok_and(|bytes| bytes.len() < 4096), "{:?}", pool.scaler);
            }
        }
    }
}

#[test]
fn waiting_jobs_grow_a_pool_once_while_the_counters_have_only_baselines() {
    let (mut pool, first) = (Pool::new(1), [at_least(0), at_least(0), at_least(0), exact(100)]);
    assert_eq!([pool.run(1, 5, first), pool.run(30, 20, first)], [Some(20); 2]);
}

/// Returns a pool of 10 that has run 5 jobs of 5 s at a time for five minutes.
fn calm_pool_with_three_series() -> Pool {
    let mut pool = Pool::with_series(1, &THREE_SERIES);
    pool.run(30, 10, [exact(0), exact(5), exact(10)]);
    pool
}

#[test]
fn three_series_give_the_job_duration_and_leave_one_free_slot() {
    let mut pool = calm_pool_with_three_series();
    assert_eq!(pool.learned().job_duration, Some(Millis::from_secs(5)));
    assert_eq!(pool.run(1, 10, [exact(0), exact(5), exact(10)]), Some(6));
    assert_eq!(pool.run(180, 6, [exact(0); 3]), Some(0));
}

#[test]
fn a_counter_that_is_exported_less_often_than_the_gauges_gives_the_same_duration() {
    let mut pool = Pool::with_series(1, &THREE_SERIES);
    let held =
        IndicatorReading::Held { value: Interval::point(Quantity::from_i64(60)), since: UnixMillis::ZERO };
    for _ in 0..5 {
        pool.run(1, 10, [exact(0), exact(5), exact(60)]);
        pool.run(5, 10, [exact(0), exact(5), held]);
    }
    assert_eq!(pool.learned().job_duration, Some(Millis::from_secs(5)));
}

#[test]
fn work_and_completions_that_are_exported_in_different_windows_give_the_same_duration() {
    let held = IndicatorReading::Held { value: Interval::point(Quantity::ONE), since: UnixMillis::ZERO };
    let rounds = [
        [(exact(50), held), (exact(50), exact(20))],
        [(held, exact(10)), (exact(100), exact(10))],
        [(exact(100), held), (held, exact(20))],
    ];
    for round in rounds {
        let mut pool = Pool::new(1);
        for (work, completions) in round.into_iter().cycle().take(30) {
            pool.run(1, 10, [exact(10), work, completions, exact(0)]);
        }
        assert_eq!(pool.learned().job_duration, Some(Millis::from_secs(5)), "{round:?}");
    }
}

#[test]
fn three_series_remove_workers_only_if_both_gauges_are_complete() {
    let size = |readings| Pool::with_series(1, &THREE_SERIES).run(60, 40, readings);
    assert_eq!(size([exact(0), at_least(5), exact(10)]), Some(40));
    assert_eq!(size([exact(0), exact(5), at_least(10)]), Some(40));
    assert_eq!(
        [size([exact(0), SILENT, exact(10)]), size([exact(0), exact(5), IndicatorReading::Unknown])],
        [None; 2]
    );
}

#[test]
fn every_job_gets_a_worker_when_none_has_finished_in_the_time_of_five() {
    for none in [exact(0), NO_TASK_ENDS] {
        assert!(
            calm_pool_with_three_series().run(2, 10, [exact(20), exact(10), none]) >= Some(30),
            "{none:?}"
        );
        let mut pool = Pool::new(1);
        pool.run(30, 10, [exact(10), exact(50), exact(10), exact(0)]);
        assert_eq!(pool.run(2, 10, [exact(0), none, none, exact(20)]), Some(30), "{none:?}");
        assert!(pool.learned().to_string().starts_with("no job has finished"));
    }
}

#[test]
fn a_goal_whose_counter_has_stopped_gives_every_job_a_slot() {
    let mut pool = calm_pool_with_three_series();
    assert_eq!(pool.run(1, 10, [exact(20), exact(10), SILENT]), Some(30));
    assert!(pool.learned().lacks_completions);
    pool.run(30, 10, [exact(0), exact(5), SILENT]);
    pool.run(1, 10, [exact(0), exact(5), exact(3000)]);
    assert!(pool.run(2, 10, [exact(0), exact(5), exact(10)]) <= Some(10), "the gap's jobs are no burst");
}

#[test]
fn jobs_that_cannot_start_neither_grow_a_pool_again_and_again_nor_keep_it_large() {
    let follow = |pool: &mut Pool, first: u32, readings: [IndicatorReading; 4]| {
        let step = |size, _| pool.run(1, size, readings).expect("a size").try_into().expect("it is small");
        (0..200).fold(first, step)
    };
    let mut pool = Pool::new(1);
    pool.run(30, 10, [exact(10), exact(50), exact(10), exact(0)]);
    let size = follow(&mut pool, 10, [exact(0), exact(0), exact(0), exact(20)]);
    assert!((20..=30).contains(&size), "{size}");
    let size = follow(&mut Pool::new(1), 100, [exact(10), exact(50), exact(10), exact(1)]);
    assert!(size <= 15, "{size}");
}

#[test]
fn a_pool_in_which_nothing_runs_keeps_a_worker_for_each_waiting_job() {
    for (waiting, expected) in [(20, 10), (3, 3)] {
        let mut pool = calm_pool_with_three_series();
        assert_eq!(pool.run(90, 10, [exact(waiting), exact(0), exact(0)]), Some(expected));
        assert!(pool.learned().keeps_missing);
    }
}

#[test]
fn without_a_count_of_finished_jobs_every_job_gets_a_slot() {
    let mut pool = Pool::with_series(4, &TWO_SERIES);
    assert_eq!(pool.run(1, 2, [exact(30), exact(8)]), Some(10));
    assert!(pool.learned().to_string().contains("running + waiting"));
    assert_eq!(pool.run(60, 10, [exact(0), at_least(8)]), Some(10));
    assert_eq!(pool.run(60, 10, [exact(0), exact(8)]), Some(2));
    let mut misspelt = Pool::with_series(1, &THREE_SERIES);
    assert_eq!(misspelt.run(60, 8, [exact(30), exact(8), NEVER_SEEN]), Some(38));
}

#[test]
fn without_a_count_of_finished_jobs_the_brake_is_released_once_every_job_has_a_slot() {
    let pool = super::Pool::new(0.0, 10.0);
    let setting = super::Setting {
        now: 0.0,
        wait: 2.0,
        startup: 60.0,
        concurrency: 1.0,
        pool: &pool,
        is_braked: true,
        pace: None,
    };
    let brakes = |most| GoalController::default().decide_without_counts(setting, 8.0, most).brakes;
    assert_eq!([brakes(Some(8.0)), brakes(Some(11.0)), brakes(None)], [false, true, true]);
}

#[test]
fn series_that_contradict_each_other_are_reported_and_remove_no_worker() {
    let of_three = |readings| {
        let mut pool = Pool::with_series(1, &THREE_SERIES);
        let size = pool.run(40, 10, readings);
        (pool.learned().contradiction, size >= Some(10))
    };
    assert_eq!(of_three([exact(0), exact(5), exact(10)]), (None, false));
    assert_eq!(of_three([exact(1), exact(0), exact(10)]).0, None);
    let mut swapped = Pool::with_series(1, &THREE_SERIES);
    for running in (4..7).cycle().take(40) {
        swapped.run(1, 10, [exact(running), exact(0), exact(10)]);
    }
    assert_eq!(swapped.learned().contradiction, Some(Contradiction::NothingRuns));
    assert_eq!(of_three([exact(10), exact(300), exact(10)]), (Some(Contradiction::TooManyRunning), true));
    let of_four = |work, completions| {
        let mut pool = Pool::new(1);
        pool.run(40, 10, [exact(10), exact(work), exact(completions), exact(0)]);
        pool.learned().contradiction
    };
    assert_eq!(of_four(50, 10), None);
    assert_eq!(of_four(50_000, 10), Some(Contradiction::TooMuchWork));
    assert_eq!(of_four(10, 50), Some(Contradiction::Unbalanced));
    assert_eq!(of_four(0, 10), Some(Contradiction::NoWork));
    let mut without_arrivals = Pool::new(1);
    without_arrivals.run(40, 10, [exact(0), exact(50), exact(10), exact(0)]);
    assert_eq!(without_arrivals.learned().contradiction, Some(Contradiction::Unbalanced));
}

#[test]
fn a_pool_does_not_shrink_before_a_counter_that_stays_at_zero_is_reported() {
    for (stopped, reading) in [(0, exact(0)), (1, exact(0)), (1, at_least(0)), (2, exact(0))] {
        let mut pool = Pool::new(1);
        let mut readings = [exact(20), exact(100), exact(20), exact(10)];
        assert_eq!(pool.run(60, 11, readings), Some(11));
        readings[stopped] = reading;
        for window in 0..40 {
            assert!(pool.run(1, 11, readings) >= Some(11), "{stopped}: {window}");
        }
        assert!(pool.learned().contradiction.is_some());
    }
}

#[test]
fn a_frozen_count_of_finished_jobs_neither_inflates_the_duration_nor_grows_the_pool() {
    let mut pool = Pool::new(1);
    pool.run(30, 11, [exact(20), exact(100), exact(20), exact(0)]);
    assert!(pool.run(60, 11, [exact(20), exact(100), exact(0), exact(1)]) <= Some(12));
    assert!(pool.learned().job_duration < Some(Millis::from_secs(6)));

    let mut stopped = Pool::new(1);
    stopped.run(30, 11, [exact(20), exact(100), exact(20), exact(0)]);
    for window in 0..60 {
        assert!(stopped.run(1, 11, [exact(20), exact(100), SILENT, exact(30)]) <= Some(14), "{window}");
    }
    stopped.run(1, 11, [exact(20), exact(100), exact(1220), exact(0)]);
    assert_eq!(stopped.learned().job_duration, Some(Millis::from_secs(5)));
}

#[test]
fn work_that_is_sampled_before_or_after_its_job_is_counted_belongs_to_the_duration() {
    for samples in [[(60, 0), (0, 1)], [(0, 1), (60, 0)]] {
        let mut pool = Pool::new(1);
        for (work, completions) in samples.into_iter().cycle().take(120) {
            pool.run(1, 5, [exact(completions), exact(work), exact(completions), exact(0)]);
        }
        let duration = pool.learned().job_duration.expect("jobs have finished").as_millis();
        assert!((57_000..63_000).contains(&duration), "{samples:?}: {duration}");
    }
}

#[test]
fn a_backlog_that_grows_without_arrivals_keeps_the_workers_of_long_jobs() {
    let size_after = |backlogs: [i64; 2]| {
        let mut pool = Pool::new(1);
        pool.run(180, 44, [exact(2), exact(360), exact(2), exact(0)]);
        for waiting in backlogs {
            pool.run(1, 44, [exact(0), exact(360), exact(2), exact(waiting)]);
        }
        pool.run(18, 44, [exact(0), exact(360), exact(2), exact(0)])
    };
    assert_eq!(size_after([0, 1]), Some(44));
    assert!(size_after([1, 0]) < Some(44), "the gauge was only sampled after the counter");
}

#[test]
fn long_jobs_that_end_together_are_no_contradiction() {
    let mut pool = Pool::new(1);
    for (windows, work, completions) in [(180, 50, 10), (2, 18_050, 20), (12, 50, 10), (12, 50, 10)] {
        pool.run(windows, 25, [exact(10), exact(work), exact(completions), exact(0)]);
        assert_eq!(pool.learned().contradiction, None);
    }
}

#[test]
fn a_goal_keeps_being_missed_while_more_jobs_wait_than_arrive_within_the_allowed_wait() {
    let is_missed = |windows, waiting| {
        let mut pool = Pool::new(1);
        pool.run(30, 5, [exact(10), exact(50), exact(10), exact(0)]);
        pool.run(windows, 5, [exact(10), exact(50), exact(10), exact(waiting)]);
        pool.learned().keeps_missing
    };
    assert_eq!([is_missed(60, 110), is_missed(10, 130), is_missed(20, 130)], [false, false, true]);
}

#[test]
fn a_deep_backlog_that_stays_is_worked_off() {
    let mut pool = Pool::new(1);
    let steady = [exact(40), exact(200), exact(40), exact(300)];
    assert_eq!(pool.run(30, 20, steady), Some(20));
    assert!(pool.run(30, 20, steady) > Some(20));
}

#[test]
fn long_jobs_keep_only_their_own_workers_if_no_gauge_counts_them() {
    let mut pool = Pool::new(1);
    let calm = [exact(10), exact(50), exact(10), exact(0)];
    pool.run(30, 10, calm);
    pool.run(3, 10, [exact(0), exact(0), exact(0), exact(30)]);
    pool.run(9, 100, [exact(0), exact(0), exact(0), exact(30)]);
    assert_eq!(pool.run(150, 100, calm), Some(41));
}

#[test]
fn jobs_whose_exports_were_lost_do_not_make_the_others_look_long() {
    let mut pool = Pool::new(1);
    let busy = [exact(100), exact(100), exact(100), exact(10)];
    pool.run(30, 12, busy);
    let since = WindowIndex::new(pool.window).end_time(Millis::from_secs(10));
    let lost = IndicatorReading::NoSamples { since: Some(since), learned_interval_ms: 10_000 };
    let backlog = IndicatorReading::Held { value: Interval::point(Quantity::from_i64(10)), since };
    pool.run(7, 12, [lost, lost, lost, backlog]);
    pool.run(1, 12, busy);
    let progress = &pool.scaler.model.checks().expect("it is a checked goal").progress;
    assert!(progress.pace(0.0).busy_duration <= 1.0, "{progress:?}");
}

/// Returns the sizes during and after five minutes without exports of finished jobs. In each window, `arrivals` jobs
/// arrive and the backlog grows by `growth`. The two series have a sample in every `steps` windows.
fn sizes_without_counts(arrivals: i64, growth: i64, steps: [i64; 2]) -> Vec<Option<i64>> {
    let held = |value| IndicatorReading::Held {
        value: Interval::point(Quantity::from_i64(value)),
        since: UnixMillis::ZERO,
    };
    let busy = [exact(100); 4];
    let mut pool = Pool::new(1);
    pool.run(30, 12, busy);
    let silence = (1..=30).map(|window| {
        let sampled = |value, step| if window % step == 0 { exact(value) } else { held(value) };
        let count = if window < 2 { held(100) } else { SILENT };
        let backlog = 100 + growth * (window - window % steps[1]);
        [sampled(arrivals * steps[0], steps[0]), count, count, sampled(backlog, steps[1])]
    });
    silence.chain([busy; 3]).map(|readings| pool.run(1, 12, readings)).collect()
}

#[test]
fn lost_exports_of_finished_jobs_are_no_stall_while_most_arrivals_leave_the_backlog() {
    for steps in [[1, 1], [3, 1], [1, 3], [3, 2], [6, 1]] {
        assert_eq!(sizes_without_counts(100, 0, steps), [Some(12); 33], "{steps:?}");
        for arrivals in [0, 100] {
            let size = sizes_without_counts(arrivals, arrivals, steps)[11];
            assert!(size >= Some(112 + 9 * arrivals), "{arrivals} {steps:?}: {size:?}");
        }
    }
}

#[test]
fn guessed_arrivals_do_not_hide_a_stall() {
    let mut pool = Pool::new(1);
    pool.run(30, 12, [exact(100); 4]);
    let size = pool.run(3, 12, [at_least(0), SILENT, SILENT, exact(100)]);
    assert!(size >= Some(112), "{size:?}");
}

#[test]
fn jobs_that_only_fill_free_slots_do_not_hide_a_stall() {
    let mut pool = Pool::new(1);
    pool.run(30, 60, [exact(1), exact(1), exact(1), exact(0)]);
    pool.run(1, 60, [exact(100), SILENT, SILENT, exact(40)]);
    let size = pool.run(2, 60, [exact(0), SILENT, SILENT, exact(40)]);
    assert!(size >= Some(100), "{size:?}");
}

#[test]
fn only_a_count_of_finished_jobs_ends_a_stall() {
    let mut pool = Pool::new(1);
    pool.run(30, 12, [exact(100), exact(100), exact(100), exact(10)]);
    let windows = [(at_least(100), 20), (at_least(50), 120), (exact(100), 220), (exact(100), 320)];
    let sizes =
        windows.map(|(arrivals, backlog)| pool.run(1, 12, [arrivals, SILENT, SILENT, exact(backlog)]));
    assert!(sizes[3] >= Some(320), "{sizes:?}");
}

#[test]
fn a_first_export_is_not_divided_by_the_time_since_the_first_backlog() {
    let mut pool = Pool::new(1);
    let since = WindowIndex::new(pool.window).end_time(Millis::from_secs(10));
    let after_baseline = IndicatorReading::NoSamples { since: Some(since), learned_interval_ms: 0 };
    pool.run(1, 12, [after_baseline, after_baseline, after_baseline, exact(4)]);
    let [arrivals, work, backlog] = [120, 600, 4].map(|value| Interval::point(Quantity::from_i64(value)));
    let held = |value| IndicatorReading::Held { value, since };
    for minute in 0..10 {
        pool.run(1, 12, [exact(120), exact(600), exact(120), held(backlog)]);
        pool.run(4, 12, [held(arrivals), held(work), held(arrivals), held(backlog)]);
        let size = pool.run(1, 12, [held(arrivals), held(work), held(arrivals), exact(4)]);
        let (goal, _) = pool.scaler.model.goal_mut().expect("it is a goal");
        let rate = goal.controller.demand.slow_rate;
        assert!(matches!(size, Some(10..=12)) && (rate - 2.0).abs() < 0.01, "{minute}: {size:?}, {rate}");
    }
}

#[test]
fn a_false_stall_grows_a_pool_only_once_and_hides_no_later_one() {
    for (seconds, slots) in [(5, 10), (100, 200)] {
        let mut pool = Pool::new(1);
        pool.run(60, slots, [exact(20), exact(20 * seconds), exact(20), exact(57)]);
        let mut follow = |size: u32, backlog| {
            let wanted = pool.run(1, size, [exact(20), SILENT, SILENT, exact(backlog)]);
            u32::try_from(wanted.expect("it decides")).expect("it is a size")
        };
        let stalled = (0..3).fold(slots, |size, _| follow(size, 57));
        let drained = (0..120).fold(stalled, |size, _| follow(size, 8));
        assert!(stalled > slots && drained <= stalled + 8, "{slots}, {stalled}, {drained}");
        let hung = (1..=20).fold(drained, |size, window| follow(size, 8 + 20 * window));
        assert!(hung >= 408, "{drained}, {hung}");
    }
}
