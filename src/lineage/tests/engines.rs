//! Tests the event patterns that dbt and Spark produce.

use serde_json::Value;

use super::{
    APPEND_SQL, Edit as _, READ_SQL, REBUILD_SQL, analyze_events, complete_event, decode_events,
    hazard_summary,
    live::{sum_of_metric, values_per_window},
    run_event, start_event, time_at_second,
};
use crate::{EventInbox, EventTimeError, Flaw, RulesVersion, Tracker};

/// Returns the events of a dbt node with one child run per statement.
fn dbt_node_events(name: &str, second: u64, kind: &str, statements: &[&str]) -> Vec<Value> {
    let mut events = vec![
        start_event(second, name, "").with("job.facets.jobType.jobType", kind),
        complete_event(second + 9, name),
    ];
    for (second, sql) in (second..).zip(statements) {
        let child = format!("{name}.{second}");
        events.push(run_event(second, "START", &child).within(name).with("job.facets.sql.query", *sql));
        events.push(complete_event(second + 1, &child));
    }
    events
}

#[test]
fn the_statements_of_a_dbt_node_determine_its_effect() {
    let rows: [(&str, &[&str], &str); 5] = [
        ("MODEL", &[APPEND_SQL], ""),
        ("MODEL", &[READ_SQL, APPEND_SQL], "observed two_writers"),
        ("MODEL", &["DELETE FROM t WHERE day = 1", APPEND_SQL], "observed two_writers"),
        ("TEST", &[READ_SQL], ""),
        ("TEST", &[REBUILD_SQL], "observed two_writers"),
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
        [(["SELECT 1", "SELECT 2", APPEND_SQL], [0; 3]), ([READ_SQL, "SELECT 2", APPEND_SQL], [0, 2, 0])]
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
            start_event(1, &outer, "").within(application),
            start_event(2, &inner, "").within(application),
            complete_event(5, &inner),
            complete_event(6, &outer),
        ]
    };
    assert_eq!(hazard_summary(&statement("a", 1)), "");
    let mut longer = statement("a", 1);
    longer[2]["eventTime"] = complete_event(100, "")["eventTime"].clone();
    assert_eq!(hazard_summary(&longer), "observed two_writers", "it is not within the command");
    for other in [statement("a", 2), statement("b", 1)] {
        assert_eq!(hazard_summary(&[statement("a", 1), other].concat()), "observed two_writers");
    }
}

#[test]
fn a_run_whose_ancestor_failed_is_part_of_a_race_only_if_it_sends_another_event() {
    let mut events = vec![
        run_event(1, "START", "task").task("dag", "task", "[]"),
        run_event(2, "START", "application").within("task"),
        start_event(3, "killed", REBUILD_SQL).within("application"),
        run_event(5, "FAIL", "task"),
        start_event(12, "next", REBUILD_SQL),
        complete_event(15, "next"),
    ];
    assert_eq!(hazard_summary(&events), "possible two_writers");
    assert_eq!(values_per_window(&events, "writers_at_once"), [0; 4]);
    events.extend([run_event(25, "RUNNING", "killed"), run_event(35, "RUNNING", "killed")]);
    assert_eq!(hazard_summary(&events), "observed two_writers");
    assert_eq!(values_per_window(&events, "writers_at_once"), [0, 0, 2, 0]);
}

#[test]
fn a_retry_does_not_race_with_the_job_of_its_killed_attempt() {
    let attempt = |event: Value| event.with("job.name", "task").task("dag", "task", "[]");
    let events = [
        attempt(run_event(1, "START", "one")),
        start_event(2, "spark", REBUILD_SQL).within("one"),
        attempt(start_event(12, "two", "")),
    ];
    assert_eq!(values_per_window(&events, "writers_at_once"), [0; 3]);
}

#[test]
fn a_job_may_outlive_its_parent() {
    let detached = start_event(2, "a", REBUILD_SQL).within("submit");
    let events = [
        run_event(1, "START", "submit"),
        detached,
        complete_event(3, "submit"),
        start_event(900, "b", REBUILD_SQL),
        complete_event(950, "b"),
        complete_event(999, "a"),
    ];
    assert_eq!(hazard_summary(&events), "observed two_writers");
    assert_eq!(values_per_window::<100>(&events, "writers_at_once")[99], 2);
}

#[test]
fn events_that_dbt_sends_on_exit_are_accepted_as_late() {
    let model = |name: &str, second, command| {
        [
            start_event(second, name, REBUILD_SQL).within(command),
            complete_event(second + 20, name).within(command),
        ]
    };
    for (version, has_ended, expected) in
        [(RulesVersion::Three, false, 2), (RulesVersion::Three, true, 2), (RulesVersion::Two, false, 0)]
    {
        let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
        tracker.set_rules_version(version);
        let mut window = |events: &[Value], second| {
            inbox.sync_with_tracker(&tracker);
            let refused = Vec::from_iter(
                decode_events(events)
                    .into_iter()
                    .filter_map(|it| inbox.add(it, time_at_second(second)).err()),
            );
            (
                refused,
                tracker.advance(inbox.take_before(time_at_second(second + 1)), time_at_second(second + 1)),
            )
        };
        window(&[run_event(1_000, "START", "long"), run_event(1_000, "START", "short")], 1_000);
        window(&[&model("a", 1_010, "short")[..], &[complete_event(1_040, "short")]].concat(), 1_040);
        window(&Vec::from_iter(has_ended.then(|| complete_event(3_000, "long"))), 3_000);
        let (refused, measured) = window(&model("b", 1_015, "long"), 3_010);
        assert_eq!(
            (refused.len(), sum_of_metric(&measured, "writers_at_once")),
            (2 - expected, expected),
            "{version:?}"
        );
        let (refused, _) = window(&[start_event(20, "before its parent", REBUILD_SQL).within("long")], 3_020);
        assert_eq!(refused, [EventTimeError::Late(3_000)]);
    }
}
