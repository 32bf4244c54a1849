//! Tests the spellings of a data set name, and the subsets that events select.

use serde_json::{Value, json};

use super::{
    Edit as _, analyze_events, complete_event, decode_events, hazard_summary, run_event, time_at_second,
};
use crate::{
    Flaw, Gauge, LineageMeasurement, RulesVersion, Tracker, copy_gauges_to_alternate_names,
    names::canonicalize_name,
};

const TWO_WRITERS_HAZARD: &str = "observed two_writers";

/// Builds a data set from a `NAMESPACE NAME` string.
fn dataset_json(spelling: &str) -> Value {
    let (namespace, name) = spelling.split_once(' ').expect("it has both");
    json!({"namespace": namespace, "name": name})
}

fn dataset_with_symlink(path: &str, table: &str) -> Value {
    dataset_json(path).with("facets.symlinks.identifiers", json!([dataset_json(table)]))
}

fn overlapping_writers([one, other]: [Value; 2]) -> [Value; 4] {
    let writes = |second, run, output| run_event(second, "START", run).with("outputs", json!([output]));
    [writes(1, "a", one), writes(2, "b", other), complete_event(5, "a"), complete_event(6, "b")]
}

#[test]
fn writes_to_different_spellings_of_one_data_set_race() {
    for pair in [
        ["mssql://db [wh].[dbo].[t]", "sqlserver://DB,1433 wh.dbo.t"],
        ["oracle://db wh.s.t", "oracle://db:1521 WH.S.T"],
        ["redshift://wh.eu wh.s.T", "redshift://wh.eu:5439 wh.s.t"],
        ["snowflake://Org_Acct.snowflakecomputing.com wh.s.t", "snowflake://org-acct \"WH\".\"S\".T"],
        [
            "fabric-warehouse://A.z8b.datawarehouse.fabric.microsoft.com,1433 w.s.t",
            "fabric-warehouse://a.datawarehouse.fabric.microsoft.com w.s.t",
        ],
        ["bigquery p:d.t$20260301", "bigquery `p.d.t`"],
        ["arn:aws:glue:eu:1 table/Wh/T", "arn:aws:glue:eu:1 table/wh/t"],
        ["s3a://lake /wh//t/", "s3://lake/wh t"],
        ["s3://lake s3://lake/wh/t", "s3://lake wh/t/day=1/part-0"],
        ["wasbs://c@a.blob.core.windows.net t", "abfss://c@a.dfs.core.windows.net /t"],
        ["hdfs://nn wh/t", "hdfs://nn:8020 /wh/t"],
        ["file:// /wh/t", "file /wh/t"],
    ] {
        assert_eq!(
            hazard_summary(&overlapping_writers(pair.map(dataset_json))),
            TWO_WRITERS_HAZARD,
            "{pair:?}"
        );
    }
    let table = "hive://meta wh.t";
    assert_eq!(
        hazard_summary(&overlapping_writers([
            dataset_with_symlink("s3://lake t-1", table),
            dataset_with_symlink("s3://lake t-2", table)
        ])),
        TWO_WRITERS_HAZARD
    );
}

#[test]
fn similar_data_set_names_are_reported() {
    for (pair, similar) in [
        (["snowflake://a wh.s.t", "snowflake://a wh.s.\"t\""], 1),
        (["postgres://db wh.s.t", "postgres://db:6432 wh.s.t"], 1),
        (["s3://lake wh/t", "s3://lake wh/t/2026/03"], 1),
        (["s3://lake wh/t", "s3://lake wh/t2"], 0),
        (["s3://lake wh/t/day=1", "s3://lake wh/t/day=2"], 0),
        (["kafka://broker t", "kafka://broker t"], 0),
    ] {
        let examined = analyze_events(&overlapping_writers(pair.map(dataset_json)));
        assert_eq!(
            (examined.hazards.len(), examined.flaws.count(Flaw::SimilarNames)),
            (0, similar),
            "{pair:?}"
        );
    }
}

#[test]
fn paths_and_symlinks_neither_invent_nor_hide_a_race() {
    for ends in [["env=prod/orders", "env=prod/users"], ["env=prod", "env=dev"]] {
        let tables = ends
            .map(|end| dataset_with_symlink(&format!("s3://lake data/{end}"), &format!("hive://meta {end}")));
        let mut events =
            overlapping_writers(ends.map(|end| dataset_json(&format!("hive://meta {end}")))).to_vec();
        events.push(run_event(9, "COMPLETE", "reader").with("inputs", json!(tables)));
        assert_eq!(hazard_summary(&events), "", "{ends:?}");
    }
    let path = "s3://lake data/env=prod";
    assert_eq!(
        hazard_summary(&overlapping_writers([
            dataset_with_symlink(path, "hive://meta t"),
            dataset_json(path)
        ])),
        TWO_WRITERS_HAZARD
    );
    assert_eq!(
        hazard_summary(&overlapping_writers(
            [1, 2].map(|day| dataset_with_symlink(&format!("bigquery p.d.t${day}"), "hive://meta t"))
        )),
        ""
    );
    let table = || dataset_with_symlink("s3://lake warehouse/t", "s3://lake/warehouse wh.t");
    let appends = overlapping_writers([table(), table()])
        .map(|it| it.with("job.facets.sql.query", "INSERT INTO wh.t VALUES (1)"));
    assert_eq!(hazard_summary(&appends), "");
    let days = [1, 2].map(|day| dataset_with_symlink(&format!("s3://lake t/day={day}"), "hive://meta t"));
    assert_eq!(hazard_summary(&overlapping_writers(days.clone())), "");
    assert_eq!(
        hazard_summary(&overlapping_writers([table(), dataset_json("s3a://lake/warehouse wh.t")])),
        TWO_WRITERS_HAZARD
    );
    let mut events = overlapping_writers(["s3://lake t/day=1", "s3://lake t"].map(dataset_json)).to_vec();
    events.push(run_event(9, "COMPLETE", "reader").with("inputs", json!(days)));
    assert_eq!(hazard_summary(&events), TWO_WRITERS_HAZARD, "a linked read changes nothing");
    let mut events = overlapping_writers(["s3://lake t/day=1", "s3://lake t/day=2"].map(dataset_json));
    events[2]["outputs"] = json!([dataset_json("s3://lake t")]);
    assert_eq!(hazard_summary(&events), TWO_WRITERS_HAZARD);
}

#[test]
fn data_set_names_are_unchanged_under_rules_2() {
    for (spelling, expected) in [
        (["PostgreSQL://me:secret@DB", "\"wh\".t/"], "wh.t (postgres://db:5432)"),
        (["s3a://lake/wh/", "/t/day=1"], "/t/day=1 (s3://lake/wh)"),
        (["sqlserver://db", "[t]"], "[t] (sqlserver://db)"),
        (["bigquery", "`p:d.t`"], "p:d.t (bigquery)"),
    ] {
        assert_eq!(
            canonicalize_name(spelling[0], spelling[1], RulesVersion::Two).dataset.to_string(),
            expected
        );
    }
}

#[test]
fn every_kind_of_openlineage_subset_condition_can_show_that_rows_are_disjoint() {
    let day = |comparison: &str, day: u8| json!({"comparison": comparison, "left": {"field": "day"}, "right": {"value": day}});
    let both = |operator: &str, left, right| json!({"operator": operator, "left": left, "right": right});
    let location = |path: &str| json!({"locations": [format!("s3://lake/{path}")]});
    let mirrored = json!({"comparison": "LESS_THAN", "right": {"field": "day"}, "left": {"value": 2}});
    for (pair, expected) in [
        ([day("EQUAL", 1), json!({"partitions": [{"dimensions": {"day": 2}}]})], ""),
        ([day("EQUAL", 1), location("t/day=2")], ""),
        ([day("EQUAL", 2), location("t/day=2/hour=3")], TWO_WRITERS_HAZARD),
        ([location("t/2026/03"), location("t/2026/04")], ""),
        ([location("t/2026"), location("t/2026/04")], TWO_WRITERS_HAZARD),
        ([location("t/*/03"), location("t/2026/04")], TWO_WRITERS_HAZARD),
        ([location("elsewhere/1"), location("t/2")], TWO_WRITERS_HAZARD),
        ([day("LESS_EQUAL_THAN", 2), mirrored.clone()], ""),
        ([day("EQUAL", 3), mirrored], TWO_WRITERS_HAZARD),
        ([day("EQUAL", 5), both("AND", day("GREATER_THAN", 1), day("LESS_THAN", 5))], ""),
        ([day("EQUAL", 5), both("OR", day("EQUAL", 1), day("GREATER_EQUAL_THAN", 5))], TWO_WRITERS_HAZARD),
        ([day("EQUAL", 5), day("UNKNOWN", 1)], TWO_WRITERS_HAZARD),
    ] {
        let outputs = pair
            .clone()
            .map(|it| dataset_json("s3://lake t").with("outputFacets.subset.outputCondition", it));
        assert_eq!(hazard_summary(&overlapping_writers(outputs)), expected, "{pair:?}");
    }
}

fn datasets_with_races(measured: &LineageMeasurement) -> Vec<String> {
    let races = measured.gauges.iter().filter(|it| it.name == "lineage.writers_at_once" && it.value == 2);
    races.map(|Gauge { attributes, .. }| format!("{} {}", attributes[1].1, attributes[0].1)).collect()
}

#[test]
fn a_race_is_reported_under_every_alias_of_a_data_set_long_after_the_aliases_were_linked() {
    let (mut tracker, table) = (Tracker::default(), "hive://meta:9083 wh.t");
    let read = run_event(1, "COMPLETE", "spark")
        .with("inputs", json!([dataset_with_symlink("s3://lake wh/t", table)]));
    tracker.advance(decode_events(&[read]), time_at_second(10));
    tracker.advance(Vec::new(), time_at_second(20_000));
    let writes = |run| run_event(20_001, "START", run).with("outputs", json!([dataset_json(table)]));
    let mut measured = tracker.advance(decode_events(&[writes("a"), writes("b")]), time_at_second(20_010));
    assert_eq!(datasets_with_races(&measured), [table, "s3://lake wh/t"]);
    let wanted = [
        (None, Some("WH.T")),
        (None, Some("wh.t")),
        (Some("s3a://lake"), None),
        (Some("hive://other"), Some("wh.t")),
    ];
    tracker.advance(
        decode_events(&[run_event(20_011, "COMPLETE", "a"), run_event(20_011, "COMPLETE", "b")]),
        time_at_second(20_020),
    );
    let read = run_event(20_021, "COMPLETE", "later")
        .with("inputs", json!([dataset_with_symlink("gs://lake t", table)]));
    assert_eq!(
        datasets_with_races(&tracker.advance(decode_events(&[read]), time_at_second(20_030))),
        [""; 0],
        "a new name repeats no race"
    );
    copy_gauges_to_alternate_names(&mut measured.gauges, &wanted.into());
    assert_eq!(datasets_with_races(&measured)[2..], ["hive://meta:9083 WH.T", "s3a://lake wh/t"]);
}
