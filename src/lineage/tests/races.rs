//! Tests which overlapping accesses are reported as races.

use serde_json::{Value, json};

use super::{
    APPEND_SQL, Edit as _, READ_SQL, READ_THEN_UPDATE_SQL, REBUILD_SQL, analyze_events, complete_event,
    hazard_summary, run_event, start_event, summarize_hazards,
};
use crate::{Confidence, RulesVersion, analyze_recording, decode_with_version, sql::SqlEffects};

const TWO_WRITERS_HAZARD: &str = "observed two_writers";
const LOST_UPDATE_HAZARD: &str = "observed lost_update";

fn overlapping_runs(a: &str, b: &str) -> [Value; 4] {
    [start_event(0, "a", a), start_event(1, "b", b), complete_event(5, "a"), complete_event(6, "b")]
}

#[test]
fn the_sql_determines_whether_an_overlap_is_harmful() {
    let in_place = "UPDATE public.t SET n = n - %(count)s";
    let only_new = "INSERT INTO t SELECT * FROM u WHERE id NOT IN (SELECT id FROM v, \"t\")";
    let merge = "MERGE INTO t USING u ON t.id = u.id WHEN NOT MATCHED THEN INSERT VALUES (u.id)";
    let locked = &format!("BEGIN; LOCK TABLE t; {READ_THEN_UPDATE_SQL}; COMMIT");
    let unlocked = &format!("BEGIN; LOCK TABLE t; COMMIT; {READ_THEN_UPDATE_SQL}");
    let overwrite = |day| format!("INSERT OVERWRITE TABLE t PARTITION (day = '{day}') SELECT * FROM u");
    let rows: &[(&str, &str, &str)] = &[
        (APPEND_SQL, APPEND_SQL, ""),
        (APPEND_SQL, &format!("INSERT INTO t VALUES (0){}", ", (1)".repeat(5_000)), ""),
        (
            APPEND_SQL,
            "WITH w AS (SELECT 1) INSERT INTO t SELECT * FROM w; SELECT count(*) FROM t; ANALYZE t",
            "",
        ),
        (APPEND_SQL, &format!("{APPEND_SQL}{}", " LEFT JOIN v ON (v.k = u.k) CROSS JOIN w".repeat(16)), ""),
        (only_new, only_new, TWO_WRITERS_HAZARD),
        (REBUILD_SQL, REBUILD_SQL, TWO_WRITERS_HAZARD),
        (REBUILD_SQL, APPEND_SQL, TWO_WRITERS_HAZARD),
        ("TRUNCATE t; COPY t FROM '/f'", APPEND_SQL, TWO_WRITERS_HAZARD),
        (&overwrite("mon"), &overwrite("tue"), ""),
        (&overwrite("mon"), &overwrite("mon"), TWO_WRITERS_HAZARD),
        (&overwrite("mon"), "INSERT INTO t (n, day) VALUES (1, 'tue')", ""),
        (&overwrite("mon"), "SELECT * FROM t WHERE day = 'tue'", ""),
        (&overwrite("mon"), "UPDATE t SET day = 'mon' WHERE day = 'tue'", TWO_WRITERS_HAZARD),
        (READ_THEN_UPDATE_SQL, READ_THEN_UPDATE_SQL, LOST_UPDATE_HAZARD),
        (READ_THEN_UPDATE_SQL, in_place, LOST_UPDATE_HAZARD),
        (merge, merge, LOST_UPDATE_HAZARD),
        (in_place, in_place, "possible two_writers"),
        (locked, locked, ""),
        (locked, READ_THEN_UPDATE_SQL, LOST_UPDATE_HAZARD),
        (unlocked, unlocked, LOST_UPDATE_HAZARD),
        (REBUILD_SQL, READ_SQL, "observed read_while_written"),
        (&format!("BEGIN; {REBUILD_SQL}; COMMIT"), READ_SQL, "possible read_while_written"),
        (APPEND_SQL, READ_SQL, "possible read_while_written"),
        (READ_SQL, READ_SQL, ""),
    ];
    for (a, b, expected) in rows {
        assert_eq!(
            [hazard_summary(&overlapping_runs(a, b)), hazard_summary(&overlapping_runs(b, a))],
            [*expected; 2],
            "{a:.99} beside {b:.99}"
        );
    }
    assert_eq!(
        hazard_summary(&[
            start_event(0, "a", READ_THEN_UPDATE_SQL),
            complete_event(5, "a"),
            start_event(5, "b", READ_THEN_UPDATE_SQL),
            complete_event(9, "b")
        ]),
        ""
    );
}

#[test]
fn a_task_without_autocommit_is_one_transaction() {
    let reload = "TRUNCATE t; INSERT INTO t SELECT * FROM u";
    for (sql, autocommit, expected) in
        [(reload, true, TWO_WRITERS_HAZARD), (reload, false, ""), (REBUILD_SQL, false, TWO_WRITERS_HAZARD)]
    {
        let events = overlapping_runs(sql, sql)
            .map(|event| event.with("run.facets.airflow.task.autocommit", autocommit));
        assert_eq!(hazard_summary(&events), expected);
    }
}

#[test]
fn a_staging_table_of_the_same_name_is_another_table() {
    let staging = json!([{"namespace": "postgres://db:5432", "name": "shop.staging.t"}]);
    let load = "INSERT INTO t SELECT * FROM staging.t";
    assert_eq!(
        hazard_summary(&overlapping_runs(load, load).map(|event| event.with("inputs", staging.clone()))),
        ""
    );
}

#[test]
fn writes_that_replace_rows_race_unless_their_rows_are_certainly_disjoint() {
    let rows = [
        ("d = '2026-03-01'", "t.d = DATE '2026-03-02'", ""),
        ("d = '2026-03-01'", "d = '2026-03-01 00:00:00'::timestamp", TWO_WRITERS_HAZARD),
        ("d < '2026-03-02'", "'2026-03-02' <= d", ""),
        ("d <= '2026-03-02'", "d >= '2026-03-02'", TWO_WRITERS_HAZARD),
        ("k IN (1, 2)", "k BETWEEN 3 AND 9", ""),
        ("k IN (1, 3)", "k BETWEEN 3 AND 9", TWO_WRITERS_HAZARD),
        ("k = -1", "k = 1", ""),
        ("k = -'1'::int", "k = -1", "possible two_writers"),
        ("k = 1", "k = '01'", TWO_WRITERS_HAZARD),
        ("k = 1 AND j = 1", "k = 1 AND j = 2", ""),
        ("k = 1 OR j = 1", "k = 2", TWO_WRITERS_HAZARD),
        ("k = 1", "j = 2", TWO_WRITERS_HAZARD),
        ("k = 1", "NOT k = 2", TWO_WRITERS_HAZARD),
        ("k = %s", "k = 2", "possible two_writers"),
        ("d = %(ds)s", "d = %(ds)s", "possible two_writers"),
        ("ts::date = '2026-03-01'", "ts::date = '2026-03-02'", "possible two_writers"),
        ("ts::date = '2026-03-01'", "ts::date = '2026-03-01'", TWO_WRITERS_HAZARD),
        ("k >= 1 AND k < 1 + 1", "k >= 2 AND k < 2 + 1", "possible two_writers"),
        ("k = 1 OR k = abs(3)", "k = 2", "possible two_writers"),
        ("k = 1 AND j = %s", "k = 2 AND j = %s", ""),
        ("k = %s", "1 = 1", TWO_WRITERS_HAZARD),
        ("k = 1 OR k < %s", "k = 1 OR k < %s", TWO_WRITERS_HAZARD),
        ("k = 1 OR k < %s", "k = 2 OR k < %s", "possible two_writers"),
        ("k = 1 AND status <> 'void'", "k = 1 AND amount > 0.5", TWO_WRITERS_HAZARD),
        ("k = 1 AND c.country = 'DE'", "k = 1", TWO_WRITERS_HAZARD),
        ("land = 'DE'", "land = 'de'", TWO_WRITERS_HAZARD),
    ];
    for (a, b, expected) in rows {
        let [one, other] = [a, b].map(|rows| format!("DELETE FROM t WHERE {rows}; {APPEND_SQL}"));
        let events = overlapping_runs(&one, &other);
        assert_eq!(hazard_summary(&events), expected.replace("possible", "observed"), "{a} beside {b}");
        let events = decode_with_version(json!(events).to_string().as_bytes(), RulesVersion::Four)
            .expect("it is a list");
        let analysis =
            analyze_recording(events.into_iter().flatten().flatten().collect(), Confidence::Possible);
        assert_eq!(summarize_hazards(&analysis), expected, "{a} beside {b} under rules 4");
    }
    let partition = |event: Value, day| {
        event.with(
            "outputs.0.outputFacets.subset.outputCondition.partitions",
            json!([{"dimensions": {"day": day}}]),
        )
    };
    for (day, expected) in [("tue", ""), ("mon", TWO_WRITERS_HAZARD)] {
        let [a, b, a_end, b_end] = overlapping_runs("", "");
        assert_eq!(hazard_summary(&[partition(a, "mon"), partition(b, day), a_end, b_end]), expected);
    }
}

#[test]
fn a_hazard_notes_unparsable_sql_and_never_quotes_it() {
    let examined = analyze_events(&overlapping_runs("FROBNICATE 'Ada Private'", ""));
    let notes = [
        "A has SQL that cannot be parsed, so it is unknown whether this race is harmful",
        "B reports no SQL, so it is unknown whether this race is harmful",
    ];
    assert_eq!(examined.hazards[0].notes, notes);
    assert!(!format!("{examined:?}").contains("Private"));
}

#[test]
fn runs_ordered_by_the_task_graph_never_race() {
    let [a, b, a_end, b_end] = overlapping_runs(REBUILD_SQL, REBUILD_SQL);
    let (a, b) = (a.task("w", "a", "[]"), || b.clone());
    let after = |dependency| b().with("run.facets.jobDependencies.upstream", json!([dependency]));
    let rows = [
        (b().task("w", "b", "['x', 'a']"), ""),
        (b().task("w", "b", "['middle']"), ""),
        (b().within("middle"), ""),
        (b().within("a"), ""),
        (after(json!({"run": {"runId": "w"}})), ""),
        (
            after(json!({"run": {"runId": "a"}, "sequence_trigger_rule": "START_TO_START"})),
            TWO_WRITERS_HAZARD,
        ),
        (b().task("w", "b", "['b']"), TWO_WRITERS_HAZARD),
        (b().task("another", "b", "['a']"), TWO_WRITERS_HAZARD),
        (
            b().task("w", "b", "['a']").with("run.facets.airflow.task.trigger_rule", "one_success"),
            TWO_WRITERS_HAZARD,
        ),
    ];
    for (b, expected) in rows {
        let middle = run_event(1, "START", "middle").task("w", "middle", "['a']");
        assert_eq!(
            hazard_summary(&[a.clone(), middle, b.clone(), a_end.clone(), b_end.clone()]),
            expected,
            "{b}"
        );
    }
}

#[test]
fn a_change_that_spans_two_tasks_races_though_no_tasks_overlap() {
    let workflow = |name: &str, second, [first, then]: [&str; 2]| {
        let [one, two] = [1, 2].map(|task| format!("{name}{task}"));
        let (first, then) = (start_event(second, &one, first), start_event(second + 10, &two, then));
        [
            first.task(name, "one", "[]"),
            complete_event(second + 1, &one),
            then.task(name, "two", "['one']"),
            complete_event(second + 11, &two),
        ]
    };
    for (tasks, expected) in [
        ([READ_SQL, "UPDATE t SET n = 99"], LOST_UPDATE_HAZARD),
        (["DELETE FROM t", APPEND_SQL], TWO_WRITERS_HAZARD),
    ] {
        assert!(
            hazard_summary(&[workflow("a", 0, tasks), workflow("b", 2, tasks)].concat())
                .matches(expected)
                .count()
                == 1
        );
        assert_eq!(hazard_summary(&[workflow("a", 0, tasks), workflow("b", 12, tasks)].concat()), "");
    }
}

#[test]
fn two_writes_from_one_version_are_a_proven_lost_update() {
    let table = |version: u8| json!([{"namespace": "file", "name": "/delta/t", "facets": {"version": {"datasetVersion": version}}}]);
    let run = |name, second, from, ending, to| {
        [
            run_event(second, "START", name).with("inputs", table(from)),
            run_event(second + 5, ending, name).with("outputs", table(to)),
        ]
    };
    let rows = [
        (run("b", 1, 1, "COMPLETE", 3), "proven lost_update"),
        (run("b", 9, 1, "COMPLETE", 3), "proven lost_update"),
        (run("b", 9, 2, "COMPLETE", 3), ""),
        (run("b", 1, 2, "COMPLETE", 3), "possible lost_update"),
        (run("b", 1, 1, "FAIL", 3), "possible lost_update"),
    ];
    for (b, expected) in rows {
        assert_eq!(hazard_summary(&[run("a", 0, 1, "COMPLETE", 2), b.clone()].concat()), expected, "{b:?}");
    }
}

#[test]
fn an_unread_comparison_matches_all_rows_under_rules_3() {
    let [unread, all] = ["DELETE FROM t WHERE abs(k) = 1", "DELETE FROM t"]
        .map(|sql| SqlEffects::parse_sql(sql, "", &[], &mut 1_000).under_rules(RulesVersion::Three));
    assert_eq!(unread, all);
}
