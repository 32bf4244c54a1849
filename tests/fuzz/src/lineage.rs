//! Fuzzes OpenLineage events and their SQL. Invariant: reordering or duplicating events does not change the
//! findings.

use quorate_lineage::{Confidence, EventInbox, LineageEvent, Tracker, analyze_recording, decode};
use quorate_types::Millis;
use serde_json::{Value, json};

/// Parses each line of the input as a request body with events, and analyses the events.
pub fn fuzz_events(bytes: &[u8]) {
    let bodies = bytes.split(|byte| *byte == b'\n').filter_map(|line| decode(line).ok());
    let events: Vec<LineageEvent> = bodies.flatten().flatten().flatten().collect();
    let again: Vec<LineageEvent> = events.iter().rev().chain(&events).cloned().collect();
    let Some(now) = events.iter().map(LineageEvent::timestamp).max() else { return };
    let [one, other] = [events, again].map(|events| {
        let (mut inbox, mut tracker) = (EventInbox::default(), Tracker::default());
        // Events that are rejected because of their timestamp are part of the result.
        events.iter().for_each(|event| _ = inbox.add(event.clone(), now));
        let windows =
            [now, now.plus(Millis::from_secs(60))].map(|end| tracker.advance(inbox.take_before(end), end));
        let shown: Vec<String> =
            analyze_recording(events, Confidence::Possible).hazards.iter().map(ToString::to_string).collect();
        (shown, windows, tracker)
    });
    assert_eq!(one, other);
}

/// Analyses the input as the SQL of two overlapping runs. The first byte selects the dialect.
pub fn fuzz_sql(bytes: &[u8]) {
    const SQL_DIALECTS: [&str; 8] =
        ["postgres", "generic", "mysql", "hive", "snowflake", "bigquery", "mssql", "clickhouse"];
    let Some((dialect, sql)) = bytes.split_first() else { return };
    fuzz_events(
        overlapping_run_events(
            &String::from_utf8_lossy(sql),
            SQL_DIALECTS[usize::from(*dialect) % SQL_DIALECTS.len()],
        )
        .as_bytes(),
    );
}

fn lineage_event(second: u8, kind: &str, run: &str) -> Value {
    let time = format!("2026-03-01T12:00:{second:02}Z");
    json!({"eventTime": time, "eventType": kind, "run": {"runId": run}, "job": {"namespace": "n", "name": run}})
}

fn to_json_lines(events: &[Value]) -> String {
    events.iter().map(Value::to_string).collect::<Vec<_>>().join("\n")
}

fn overlapping_run_events(sql: &str, dialect: &str) -> String {
    let [a, b] = [(1, "a"), (2, "b")].map(|(second, run)| {
        let mut start = lineage_event(second, "START", run);
        start["job"]["facets"] = json!({"sql": {"query": sql, "dialect": dialect}});
        start["run"]["facets"] = json!({"parent": {"run": {"runId": "w"}}});
        start["outputs"] = json!([{"namespace": "postgres://db", "name": "s.t"}]);
        start["inputs"] = json!([{"namespace": "postgres://db", "name": "s.t", "facets": {"version": {"datasetVersion": "1"}}}]);
        start
    });
    to_json_lines(&[
        a,
        b,
        lineage_event(3, "COMPLETE", "a"),
        lineage_event(4, "COMPLETE", "b"),
        lineage_event(5, "FAIL", "w"),
    ])
}

/// Returns the initial corpus inputs for the OpenLineage fuzz targets, each as a fuzz target's name, the
/// input's name and its bytes.
pub(crate) fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    const REBUILD_SQL: &str = "DELETE FROM t WHERE d >= '2026-03-01' AND k IN (1, 2); INSERT INTO t (k) SELECT 1 FROM (SELECT 2 FROM t) u";
    const MERGE_SQL: &str = "BEGIN; LOCK TABLE t; MERGE INTO t USING u ON t.k = %s WHEN NOT MATCHED THEN INSERT VALUES (1); COMMIT";
    let steps = [
        "a READ v",
        "a ACQUIRE x",
        "a ACQUIRE y",
        "a RELEASE y",
        "a RELEASE x",
        "b ACQUIRE y",
        "b ACQUIRE x",
        "b WRITE v",
        "a WRITE v",
    ];
    let steps = (1..).zip(steps).map(|(second, step)| {
        let words: Vec<&str> = step.split(' ').collect();
        let mut step = lineage_event(second, words[1], words[0]);
        step["resource"] = words[2].into();
        step
    });
    let (mut sensor, mut pools) = (lineage_event(1, "START", "s"), lineage_event(2, "OTHER", "p"));
    sensor["run"]["facets"] =
        json!({"airflow": {"task": {"task_id": "s", "upstream_task_ids": "['r']", "external_dag_id": "d"}}});
    let pool =
        json!({"name": "p", "slots": 1, "running": [{"job": "s"}], "waiting": [{"job": "d.t", "slots": 1}]});
    pools["run"]["facets"] = json!({"quorate_pools": {"pools": [pool]}});
    let all = [
        ("lineage", "writers", overlapping_run_events(REBUILD_SQL, "postgres")),
        ("lineage", "steps", to_json_lines(&steps.collect::<Vec<_>>())),
        ("lineage", "circle", to_json_lines(&[sensor, pools])),
        ("lineage_sql", "rebuild", format!("0{REBUILD_SQL}")),
        ("lineage_sql", "merge", format!("0{MERGE_SQL}")),
    ];
    all.map(|(target, name, text)| (target, name.to_owned(), text.into_bytes())).into()
}
