//! Tests the gauges across windows, and the limits on retained state.

use serde_json::Value;

use super::{
    APPEND_SQL, Edit as _, READ_SQL, READ_THEN_UPDATE_SQL, REBUILD_SQL, complete_event,
    deadlocks::{pool_json, pool_snapshot, sensor_event},
    decode_events,
    locks::parse_program_steps,
    run_event, start_event, time_at_second,
};
use crate::{
    EventInbox, EventTimeError, Flaw, LineageMeasurement, Tracker,
    live::{MAX_DATASETS, MAX_RETAINED_ITEMS},
    rows::NameHash,
};

/// Returns the sum of a metric's series. Panics if the metric has none.
pub(super) fn sum_of_metric(measured: &LineageMeasurement, name: &str) -> usize {
    let gauges = measured.gauges.iter().filter(|gauge| gauge.name.strip_prefix("lineage.") == Some(name));
    gauges.map(|gauge| gauge.value).reduce(|all, one| all + one).expect("the metric has a series")
}

/// Returns a metric's values in the first `N` ten-second windows.
pub(super) fn values_per_window<const N: usize>(events: &[Value], name: &str) -> [usize; N] {
    let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
    for event in decode_events(events) {
        inbox.add(event.clone(), event.timestamp()).expect("it is on time");
    }
    std::array::from_fn(|window| {
        let now = time_at_second(10 * window as u64 + 10);
        sum_of_metric(&tracker.advance(inbox.take_before(now), now), name)
    })
}

#[test]
fn a_hazard_gauge_is_nonzero_only_while_the_hazard_lasts() {
    let three = |sql| {
        [
            start_event(1, "a", sql),
            start_event(12, "b", sql),
            start_event(13, "c", sql),
            complete_event(14, "c"),
            complete_event(25, "a"),
            complete_event(45, "b"),
        ]
    };
    assert_eq!(values_per_window(&three(READ_THEN_UPDATE_SQL), "writers_at_once"), [0, 3, 2, 0, 0]);
    assert_eq!(values_per_window(&three(READ_THEN_UPDATE_SQL), "lost_updates"), [0, 2, 1, 0, 0]);
    assert_eq!(values_per_window(&three(APPEND_SQL), "writers_at_once"), [0; 5]);
    assert_eq!(
        values_per_window(
            &[start_event(1, "a", REBUILD_SQL), start_event(12, "b", READ_SQL), complete_event(13, "b")],
            "readers_of_unfinished"
        ),
        [0, 1, 0]
    );
    assert_eq!(values_per_window(&parse_program_steps("a!x b!x"), "unsafe_accesses"), [1, 0]);
    let pools = |second, slots| pool_snapshot(second, &[pool_json("p", slots, &["s"], &["a.t"])]);
    assert_eq!(
        values_per_window(&[sensor_event("s", "a", "t"), pools(5, 1), pools(25, 2)], "waiting_circles"),
        [1, 1, 0]
    );
    for (pools, expected) in [(["p", "p"], 0), (["p", "q"], 2), (["default_pool"; 2], 2)] {
        let writer = |index: usize| {
            start_event(1, &index.to_string(), READ_THEN_UPDATE_SQL)
                .with("run.facets.airflow.task.pool", pools[index])
        };
        assert_eq!(values_per_window(&[writer(0), writer(1)], "writers_without_shared_pool"), [expected]);
    }
}

#[test]
fn a_race_revealed_by_an_end_event_is_counted_in_the_window_of_that_event() {
    let events = [
        run_event(0, "START", "a"),
        start_event(1, "b", READ_THEN_UPDATE_SQL),
        complete_event(2, "b"),
        start_event(25, "a", READ_THEN_UPDATE_SQL).with("eventType", "COMPLETE"),
    ];
    assert_eq!(values_per_window(&events, "writers_at_once"), [0, 0, 2, 0]);
}

#[test]
fn a_killed_task_is_closed_30_seconds_after_its_workflow_and_races_with_nothing_meanwhile() {
    let events = [
        start_event(1, "a", READ_THEN_UPDATE_SQL).task("w", "a", "[]"),
        run_event(5, "FAIL", "w"),
        start_event(12, "b", READ_THEN_UPDATE_SQL),
        complete_event(15, "b"),
    ];
    assert_eq!(values_per_window(&events, "open_runs"), [1, 1, 1, 0]);
    assert_eq!(values_per_window(&events, "writers_at_once"), [0; 4]);
}

#[test]
fn neither_a_rejected_end_event_nor_a_duplicate_start_event_leaves_a_run_open() {
    let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
    let events = decode_events(&[
        start_event(1, "a", READ_THEN_UPDATE_SQL),
        complete_event(3_605, "a"),
        start_event(8, "b", READ_THEN_UPDATE_SQL),
        complete_event(9, "b"),
    ]);
    let refused: Vec<_> =
        events.into_iter().filter_map(|event| inbox.add(event, time_at_second(5)).err()).collect();
    assert_eq!(refused, [EventTimeError::Future(3_600)]);
    let measured = tracker.advance(inbox.take_before(time_at_second(10)), time_at_second(10));
    assert_eq!((sum_of_metric(&measured, "writers_at_once"), measured.flaws.count(Flaw::ClockOff)), (0, 1));
    tracker.advance(Vec::new(), time_at_second(700));
    assert_eq!(
        sum_of_metric(
            &tracker
                .advance(decode_events(&[start_event(8, "b", READ_THEN_UPDATE_SQL)]), time_at_second(710)),
            "open_runs"
        ),
        0
    );
}

#[test]
fn a_run_whose_end_was_missed_is_dropped_after_an_hour() {
    let mut tracker = Tracker::default();
    tracker.advance(decode_events(&[start_event(1, "a", READ_THEN_UPDATE_SQL)]), time_at_second(10));
    tracker.record_missed_events(time_at_second(15));
    assert!(
        [20, 30, 3_610].map(|now| tracker.advance(Vec::new(), time_at_second(now)).is_partial) == [true; 3]
    );
    let measured = tracker
        .advance(decode_events(&[start_event(3_615, "b", READ_THEN_UPDATE_SQL)]), time_at_second(3_620));
    assert_eq!((measured.is_partial, sum_of_metric(&measured, "writers_at_once")), (false, 0));
}

#[test]
fn open_runs_are_bounded_in_number_and_in_bytes() {
    for (name, kept) in
        [("a".to_owned(), MAX_RETAINED_ITEMS..=MAX_RETAINED_ITEMS), ("a".repeat(1_024), 7_000..=8_192)]
    {
        let mut events =
            vec![decode_events(&[run_event(1, "START", &name)]).remove(0); MAX_RETAINED_ITEMS + 5];
        events
            .iter_mut()
            .enumerate()
            .for_each(|(number, event)| event.run.key = NameHash::hash_case_sensitive(&number.to_string()));
        let measured = Tracker::default().advance(events, time_at_second(10));
        assert!(kept.contains(&sum_of_metric(&measured, "open_runs")));
        assert_eq!(
            sum_of_metric(&measured, "open_runs") + sum_of_metric(&measured, "runs_dropped"),
            MAX_RETAINED_ITEMS + 5
        );
    }
}

#[test]
fn data_sets_over_the_limit_are_counted_and_those_with_races_keep_their_series() {
    let quiet =
        (0..MAX_DATASETS + 7).map(|it| start_event(1, &it.to_string(), "").with("outputs.0.name", it));
    let mut tracker = Tracker::default();
    tracker.advance(decode_events(&quiet.collect::<Vec<_>>()), time_at_second(10));
    let crowd: Vec<Value> = (0..300).map(|it| start_event(11, &format!("r{it}"), "")).collect();
    let measured = tracker.advance(decode_events(&crowd), time_at_second(20));
    assert_eq!(
        measured.gauges.iter().filter(|gauge| gauge.name == "lineage.lost_updates").count(),
        MAX_DATASETS
    );
    assert_eq!(
        (sum_of_metric(&measured, "datasets_left_out"), sum_of_metric(&measured, "writers_at_once")),
        (8, 300)
    );
    assert_eq!(measured.flaws.count(Flaw::TooManyAtOnce), 1);
}
