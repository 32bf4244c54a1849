//! Tests that invalid events are counted and reported, and never cause a race.

use serde_json::{Value, json};

use super::{
    Edit as _, REBUILD_SQL, analyze_events, complete_event, decode_events, hazard_summary, run_event,
    start_event, time_at_second,
};
use crate::{BadBody, BadEvent, Confidence, Flaw, decode};

#[test]
fn runs_with_inconsistent_events_are_reported_and_cause_no_observed_race() {
    let a = |second| start_event(second, "a", REBUILD_SQL);
    let workflow = |from| [run_event(from, "START", "w"), run_event(from + 20, "FAIL", "w")];
    let beside = [a(3_990).task("w", "a", "[]"), complete_event(4_020, "a")];
    let retry = start_event(20, "again", REBUILD_SQL).with("job.name", "a").within("w");
    let rows = [
        (vec![a(4_005).with("eventType", "COMPLETE")], Flaw::NoStart),
        (vec![a(0)], Flaw::NoEnd),
        ([&workflow(3_975)[..], &[a(3_980).within("w")]].concat(), Flaw::NoEnd),
        (
            vec![
                a(0).within("w"),
                retry,
                complete_event(25, "again").with("job.name", "a"),
                complete_event(5_000, "w"),
            ],
            Flaw::NoEnd,
        ),
        (vec![a(4_005), complete_event(4_001, "a")], Flaw::EndBeforeStart),
        ([workflow(400), beside.clone()].concat(), Flaw::ClockOff),
        ([workflow(7_600), beside].concat(), Flaw::ClockOff),
        (
            vec![
                a(500),
                json!({"received": time_at_second(510).as_millis() / 1_000, "event": complete_event(4_110, "a")}),
            ],
            Flaw::ClockOff,
        ),
        (vec![a(0), complete_event(5_000, "a").with("job.name", "other")], Flaw::ReusedRunId),
        (vec![a(0), complete_event(5, "a"), a(5_000), complete_event(5_005, "a")], Flaw::ReusedRunId),
        (vec![a(0), a(0), complete_event(5, "a")], Flaw::Repeated),
        (vec![a(4_001).with("outputs", Value::Null), complete_event(4_005, "a")], Flaw::NoOutputs),
    ];
    for (events, flaw) in rows {
        let examined = analyze_events(
            &[&events[..], &[start_event(4_000, "b", REBUILD_SQL), complete_event(4_010, "b")]].concat(),
        );
        assert!(
            examined.hazards.iter().all(|it| it.confidence == Confidence::Possible),
            "{flaw:?}: {examined:?}"
        );
        let named = examined
            .flaws
            .iter()
            .find(|flawed| flawed.flaw == flaw)
            .map(|it| (it.count, it.example.as_str()));
        assert_eq!(named, Some((1, "run a of a")), "{flaw:?}: {examined:?}");
    }
}

#[test]
fn a_task_that_outlives_its_workflow_can_race_until_it_ends() {
    let events = [
        start_event(0, "a", REBUILD_SQL).within("w"),
        complete_event(5, "w"),
        start_event(6, "b", REBUILD_SQL),
        complete_event(7, "a"),
        complete_event(9, "b"),
    ];
    assert_eq!(hazard_summary(&events), "observed two_writers");
}

#[test]
fn ambiguous_names_are_not_merged_into_one_data_set() {
    let link =
        json!({"symlinks": {"identifiers": [{"namespace": "postgres://db", "name": "shop.public.t"}]}});
    let rows = [
        (
            json!({"namespace": "PostgreSQL://me:secret@DB/", "name": "shop.public.\"t\""}),
            1,
            Flaw::TwoSpellings,
        ),
        (json!({"namespace": "s3://lake", "name": "t", "facets": link}), 1, Flaw::TwoSpellings),
        (json!({"namespace": "postgres://db", "name": "public.t"}), 0, Flaw::SimilarNames),
        (json!({"namespace": "postgres://db", "name": "shop.public.T"}), 0, Flaw::SimilarNames),
    ];
    for (other, races, flaw) in rows {
        let b = start_event(1, "b", REBUILD_SQL).with("outputs", json!([other, null, other]));
        let examined = analyze_events(&[
            start_event(0, "a", REBUILD_SQL),
            b,
            complete_event(5, "a"),
            complete_event(6, "b"),
        ]);
        assert_eq!((examined.hazards.len(), examined.flaws.count(flaw)), (races, 1), "{other}");
    }
}

#[test]
fn unused_fields_may_have_any_type_and_depth() {
    let plain = run_event(0, "START", "a");
    let odd = plain
        .clone()
        .with("inputs", Value::Null)
        .with("job.facets", 7)
        .with("run.facets", json!({"parent": [], "x": "@"}));
    let deep = odd.to_string().replace("\"@\"", &("[".repeat(100_000) + &"]".repeat(100_000)));
    assert_eq!(decode(deep.as_bytes()), Ok(vec![Ok(decode_events(&[plain]).pop())]));
    assert_eq!(decode("[".repeat(100_000).as_bytes()), Err(BadBody::NotJson(1, 100_000)));
}

#[test]
fn an_invalid_event_does_not_block_other_events() {
    let with = |path, value: Value| run_event(0, "START", "a").with(path, value);
    let body = json!([
        with("eventTime", json!("today")),
        with("eventType", json!("BEGIN")),
        with("run", Value::Null),
        with("inputs", json!(vec![0; 1_025])),
        with("eventTime", json!("2026-03-01 12:00:00")),
    ]);
    let errors: Vec<_> =
        decode(body.to_string().as_bytes()).expect("it is a list").into_iter().map(Result::err).collect();
    let bad = [BadEvent::Time, BadEvent::Type, BadEvent::Name("a run.runId"), BadEvent::List("inputs")];
    assert_eq!(errors, [&bad.map(Some)[..], &[None]].concat());
}

#[test]
fn deeply_nested_or_long_sql_does_not_overflow_the_stack() {
    let pieces = [
        "(",
        "1 + ",
        "NOT ",
        "CASE ",
        "CAST(",
        "ARRAY[",
        "k = 1 OR ",
        "1 UNION SELECT ",
        "INTERVAL ",
        "t JOIN ",
        "t JOIN (",
        "t CROSS JOIN (",
        "EXPLAIN ",
        "IF 1 THEN ",
    ];
    for piece in pieces {
        for times in [4, 15, 31, 1_000, 2_000] {
            for before in ["", "SELECT * FROM ", "SELECT 1 FROM t WHERE "] {
                let sql = format!("{before}{} t; FROBNICATE", piece.repeat(times));
                assert_eq!(analyze_events(&[start_event(0, "a", &sql)]).flaws.count(Flaw::UnreadableSql), 1);
            }
        }
    }
}
