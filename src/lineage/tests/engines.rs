//! Tests the event patterns that dbt and Spark produce.

use serde_json::Value;

use super::{
    APPEND, Edit as _, READ, REBUILD, analyze_events, at, decode_events, end, event, hazard_summary,
    live::{sum_of_metric, values_per_window},
    start,
};
use crate::{EventInbox, EventTimeError, Flaw, Tracker, Version};

/// Returns the events of a dbt node with one child run per statement.
fn dbt_node_events(name: &str, second: u64, kind: &str, statements: &[&str]) -> Vec<Value> {
    let mut events =
        vec![start(second, name, "").with("job.facets.jobType.jobType", kind), end(second + 9, name)];
    for (second, sql) in (second..).zip(statements) {
        let child = format!("{name}.{second}");
        events.push(event(second, "START", &child).within(name).with("job.facets.sql.query", *sql));
        events.push(end(second + 1, &child));
    }
    events
}

#[test]
fn the_statements_of_a_dbt_node_determine_its_effect() {
    let rows: [(&str, &[&str], &str); 5] = [
        ("MODEL", &[APPEND], ""),
        ("MODEL", &[READ, APPEND], "observed two_writers"),
        ("MODEL", &["DELETE FROM t WHERE day = 1", APPEND], "observed two_writers"),
        ("TEST", &[READ], ""),
        ("TEST", &[REBUILD], "observed two_writers"),
    ];
    for (kind, statements, expected) in rows {
        let events =
            [dbt_node_events("a", 1, kind, statements), dbt_node_events("b", 2, kind, statements)].concat();
        assert_eq!(hazard_summary(&events), expected, "{kind} {statements:?}");
        assert_eq!(analyze_events(&events).flaws.count(Flaw::NoOutputs), 0);
    }
}

#[test]
fn a_running_dbt_model_races_only_once_its_write_is_known() {
    for (statements, expected) in
        [(["SELECT 1", "SELECT 2", APPEND], [0; 3]), ([READ, "SELECT 2", APPEND], [0, 2, 0])]
    {
        let mut events = [
            dbt_node_events("model.a", 8, "MODEL", &statements),
            dbt_node_events("model.b", 9, "MODEL", &statements),
        ]
        .concat();
        assert_eq!(values_per_window(&events, "writers_at_once"), expected);
        events.retain(|event| event["job"]["facets"]["jobType"].is_object());
        events = events.into_iter().map(|event| event.within("dbt")).collect();
        assert_eq!(values_per_window(&events, "writers_at_once"), [0], "no statement has arrived");
    }
}

#[test]
fn the_two_runs_of_a_spark_statement_are_one_access() {
    let statement = |application: &str, number: u8| {
        let [outer, inner] =
            ["execute_create_hive_table_as_select_command", "execute_insert_into_hive_table"]
                .map(|command| format!("{application}.{command}.{number}"));
        [
            start(1, &outer, "").within(application),
            start(2, &inner, "").within(application),
            end(5, &inner),
            end(6, &outer),
        ]
    };
    assert_eq!(hazard_summary(&statement("a", 1)), "");
    let mut longer = statement("a", 1);
    longer[2]["eventTime"] = end(100, "")["eventTime"].clone();
    assert_eq!(hazard_summary(&longer), "observed two_writers", "it is not within the command");
    for other in [statement("a", 2), statement("b", 1)] {
        assert_eq!(hazard_summary(&[statement("a", 1), other].concat()), "observed two_writers");
    }
}

#[test]
fn a_run_whose_ancestor_failed_is_part_of_a_race_only_if_it_sends_another_event() {
    let mut events = vec![
        event(1, "START", "task").task("dag", "task", "[]"),
        event(2, "START", "application").within("task"),
        start(3, "killed", REBUILD).within("application"),
        event(5, "FAIL", "task"),
        start(12, "next", REBUILD),
        end(15, "next"),
    ];
    assert_eq!(hazard_summary(&events), "possible two_writers");
    assert_eq!(values_per_window(&events, "writers_at_once"), [0; 4]);
    events.extend([event(25, "RUNNING", "killed"), event(35, "RUNNING", "killed")]);
    assert_eq!(hazard_summary(&events), "observed two_writers");
    assert_eq!(values_per_window(&events, "writers_at_once"), [0, 0, 2, 0]);
}

#[test]
fn a_retry_does_not_race_with_the_job_of_its_killed_attempt() {
    let attempt = |event: Value| event.with("job.name", "task").task("dag", "task", "[]");
    let events = [
        attempt(event(1, "START", "one")),
        start(2, "spark", REBUILD).within("one"),
        attempt(start(12, "two", "")),
    ];
    assert_eq!(values_per_window(&events, "writers_at_once"), [0; 3]);
}

#[test]
fn a_job_may_outlive_its_parent() {
    let detached = start(2, "a", REBUILD).within("submit");
    let events = [
        event(1, "START", "submit"),
        detached,
        end(3, "submit"),
        start(900, "b", REBUILD),
        end(950, "b"),
        end(999, "a"),
    ];
    assert_eq!(hazard_summary(&events), "observed two_writers");
    assert_eq!(values_per_window::<100>(&events, "writers_at_once")[99], 2);
}

#[test]
fn events_that_dbt_sends_on_exit_are_accepted_as_late() {
    let model = |name: &str, second, command| {
        [start(second, name, REBUILD).within(command), end(second + 20, name).within(command)]
    };
    for (version, has_ended, expected) in
        [(Version::Three, false, 2), (Version::Three, true, 2), (Version::Two, false, 0)]
    {
        let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
        tracker.use_rules(version);
        let mut window = |events: &[Value], second| {
            inbox.sync_with_tracker(&tracker);
            let refused = Vec::from_iter(
                decode_events(events).into_iter().filter_map(|it| inbox.add(it, at(second)).err()),
            );
            (refused, tracker.advance(inbox.take_before(at(second + 1)), at(second + 1)))
        };
        window(&[event(1_000, "START", "long"), event(1_000, "START", "short")], 1_000);
        window(&[&model("a", 1_010, "short")[..], &[end(1_040, "short")]].concat(), 1_040);
        window(&Vec::from_iter(has_ended.then(|| end(3_000, "long"))), 3_000);
        let (refused, measured) = window(&model("b", 1_015, "long"), 3_010);
        assert_eq!(
            (refused.len(), sum_of_metric(&measured, "writers_at_once")),
            (2 - expected, expected),
            "{version:?}"
        );
        let (refused, _) = window(&[start(20, "before its parent", REBUILD).within("long")], 3_020);
        assert_eq!(refused, [EventTimeError::Late(3_000)]);
    }
}
