//! Tests the gauges across windows, and the limits on retained state.

use serde_json::Value;

use super::{
    APPEND, Edit as _, READ, REBUILD, TAKE, at,
    deadlocks::{pool, pool_snapshot, sensor},
    decode_events, end, event,
    locks::steps,
    start,
};
use crate::{
    EventInbox, EventTimeError, Flaw, LineageMeasurement, Tracker,
    live::{MAX_DATASETS, MAX_KEPT},
    rows::NameHash,
};

/// Returns the sum of a metric's series. Panics if the metric has none.
pub(super) fn sum(measured: &LineageMeasurement, name: &str) -> usize {
    let gauges = measured.gauges.iter().filter(|gauge| gauge.name.strip_prefix("lineage.") == Some(name));
    gauges.map(|gauge| gauge.value).reduce(|all, one| all + one).expect("the metric has a series")
}

/// Returns a metric's values in the first `N` ten-second windows.
pub(super) fn values_per_window<const N: usize>(events: &[Value], name: &str) -> [usize; N] {
    let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
    for event in decode_events(events) {
        inbox.add(event.clone(), event.at()).expect("it is on time");
    }
    std::array::from_fn(|window| {
        let now = at(10 * window as u64 + 10);
        sum(&tracker.advance(inbox.take_before(now), now), name)
    })
}

#[test]
fn a_hazard_counts_while_it_lasts_and_is_zero_otherwise() {
    let three = |sql| {
        [
            start(1, "a", sql),
            start(12, "b", sql),
            start(13, "c", sql),
            end(14, "c"),
            end(25, "a"),
            end(45, "b"),
        ]
    };
    assert_eq!(values_per_window(&three(TAKE), "writers_at_once"), [0, 3, 2, 0, 0]);
    assert_eq!(values_per_window(&three(TAKE), "lost_updates"), [0, 2, 1, 0, 0]);
    assert_eq!(values_per_window(&three(APPEND), "writers_at_once"), [0; 5]);
    assert_eq!(
        values_per_window(
            &[start(1, "a", REBUILD), start(12, "b", READ), end(13, "b")],
            "readers_of_unfinished"
        ),
        [0, 1, 0]
    );
    assert_eq!(values_per_window(&steps("a!x b!x"), "unsafe_accesses"), [1, 0]);
    let pools = |second, slots| pool_snapshot(second, &[pool("p", slots, &["s"], &["a.t"])]);
    assert_eq!(
        values_per_window(&[sensor("s", "a", "t"), pools(5, 1), pools(25, 2)], "waiting_circles"),
        [1, 1, 0]
    );
    for (pools, expected) in [(["p", "p"], 0), (["p", "q"], 2), (["default_pool"; 2], 2)] {
        let writer = |index: usize| {
            start(1, &index.to_string(), TAKE).with("run.facets.airflow.task.pool", pools[index])
        };
        assert_eq!(values_per_window(&[writer(0), writer(1)], "writers_without_shared_pool"), [expected]);
    }
}

#[test]
fn a_race_revealed_by_an_end_event_is_counted_in_the_window_of_that_event() {
    let events = [
        event(0, "START", "a"),
        start(1, "b", TAKE),
        end(2, "b"),
        start(25, "a", TAKE).with("eventType", "COMPLETE"),
    ];
    assert_eq!(values_per_window(&events, "writers_at_once"), [0, 0, 2, 0]);
}

#[test]
fn a_killed_task_is_closed_30_seconds_after_its_workflow_and_races_with_nothing_meanwhile() {
    let events =
        [start(1, "a", TAKE).task("w", "a", "[]"), event(5, "FAIL", "w"), start(12, "b", TAKE), end(15, "b")];
    assert_eq!(values_per_window(&events, "open_runs"), [1, 1, 1, 0]);
    assert_eq!(values_per_window(&events, "writers_at_once"), [0; 4]);
}

#[test]
fn neither_a_refused_end_nor_a_repeated_start_leaves_a_run_open() {
    let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
    let events = decode_events(&[start(1, "a", TAKE), end(3_605, "a"), start(8, "b", TAKE), end(9, "b")]);
    let refused: Vec<_> = events.into_iter().filter_map(|event| inbox.add(event, at(5)).err()).collect();
    assert_eq!(refused, [EventTimeError::Future(3_600)]);
    let measured = tracker.advance(inbox.take_before(at(10)), at(10));
    assert_eq!((sum(&measured, "writers_at_once"), measured.flaws.count(Flaw::ClockOff)), (0, 1));
    tracker.advance(Vec::new(), at(700));
    assert_eq!(sum(&tracker.advance(decode_events(&[start(8, "b", TAKE)]), at(710)), "open_runs"), 0);
}

#[test]
fn a_run_whose_end_was_missed_is_dropped_after_an_hour() {
    let mut tracker = Tracker::default();
    tracker.advance(decode_events(&[start(1, "a", TAKE)]), at(10));
    tracker.record_missed_events(at(15));
    assert!([20, 30, 3_610].map(|now| tracker.advance(Vec::new(), at(now)).is_partial) == [true; 3]);
    let measured = tracker.advance(decode_events(&[start(3_615, "b", TAKE)]), at(3_620));
    assert_eq!((measured.is_partial, sum(&measured, "writers_at_once")), (false, 0));
}

#[test]
fn open_runs_are_bounded_in_number_and_in_bytes() {
    for (name, kept) in [("a".to_owned(), MAX_KEPT..=MAX_KEPT), ("a".repeat(1_024), 7_000..=8_192)] {
        let mut events = vec![decode_events(&[event(1, "START", &name)]).remove(0); MAX_KEPT + 5];
        events
            .iter_mut()
            .enumerate()
            .for_each(|(number, event)| event.run.key = NameHash::exact(&number.to_string()));
        let measured = Tracker::default().advance(events, at(10));
        assert!(kept.contains(&sum(&measured, "open_runs")));
        assert_eq!(sum(&measured, "open_runs") + sum(&measured, "runs_dropped"), MAX_KEPT + 5);
    }
}

#[test]
fn data_sets_over_the_limit_are_counted_and_those_with_races_keep_their_series() {
    let quiet = (0..MAX_DATASETS + 7).map(|it| start(1, &it.to_string(), "").with("outputs.0.name", it));
    let mut tracker = Tracker::default();
    tracker.advance(decode_events(&quiet.collect::<Vec<_>>()), at(10));
    let crowd: Vec<Value> = (0..300).map(|it| start(11, &format!("r{it}"), "")).collect();
    let measured = tracker.advance(decode_events(&crowd), at(20));
    assert_eq!(
        measured.gauges.iter().filter(|gauge| gauge.name == "lineage.lost_updates").count(),
        MAX_DATASETS
    );
    assert_eq!((sum(&measured, "datasets_left_out"), sum(&measured, "writers_at_once")), (8, 300));
    assert_eq!(measured.flaws.count(Flaw::TooManyAtOnce), 1);
}
