//! Tests which data sets become unknown when events are lost, and which events cause no loss.

use serde_json::{Value, json};

use super::{
    APPEND_SQL, Edit as _, READ_SQL, REBUILD_SQL, complete_event, decode_events, hazard_summary,
    live::sum_of_metric, run_event, start_event, time_at_second,
};
use crate::{
    EventInbox, Flaw, LineageMeasurement, RejectionCause, RulesVersion, Tracker, UNKNOWN_METRIC,
    decode_with_version, live::MAX_RETAINED_ITEMS, rows::NameHash,
};

/// An event buffer and a hazard detector, connected in the same way as in a replica.
#[derive(Default)]
pub(super) struct LineagePipeline {
    pub(super) inbox: EventInbox,
    pub(super) tracker: Tracker,
}

impl LineagePipeline {
    pub(super) fn new() -> Self {
        let mut replica = Self::default();
        replica.inbox.sync_with_tracker(&replica.tracker);
        replica
    }

    /// Posts the events, and returns the number rejected.
    pub(super) fn post(&mut self, second: u64, events: &[Value]) -> usize {
        let events = decode_with_version(json!(events).to_string().as_bytes(), RulesVersion::Three)
            .expect("it is a list");
        let mut rejected = events.iter().filter(|event| event.is_err()).count();
        for event in events.into_iter().filter_map(|it| it.unwrap_or_else(|it| it.placeholder.map(|it| *it)))
        {
            rejected += usize::from(self.inbox.add(event, time_at_second(second)).is_err());
        }
        rejected
    }

    fn close_window(&mut self, second: u64) -> LineageMeasurement {
        let measured =
            self.tracker.advance(self.inbox.take_before(time_at_second(second)), time_at_second(second));
        self.inbox.sync_with_tracker(&self.tracker);
        measured
    }

    /// Closes a window, and returns the names of the data sets on which a hazard may have been missed. `*`
    /// means all data sets.
    fn close_and_list_unknown_datasets(&mut self, second: u64) -> String {
        unknown_dataset_names(&self.close_window(second)).join(" ").replace("shop.public.", "")
    }
}

pub(super) fn unknown_dataset_names(measured: &LineageMeasurement) -> Vec<&str> {
    let flags = measured.gauges.iter().filter(|gauge| gauge.name == UNKNOWN_METRIC && gauge.value == 1);
    flags.map(|gauge| gauge.attributes[0].1.as_str()).chain(measured.is_partial.then_some("*")).collect()
}

fn with_other_output_table(event: Value) -> Value {
    event.with("outputs.0.name", "shop.public.u")
}

#[test]
fn a_lost_event_makes_only_the_data_sets_of_its_run_unknown() {
    let good = || start_event(12, "a", REBUILD_SQL);
    let many = Value::from(Vec::from_iter((0..2_049).map(|name| json!({"namespace": "db", "name": name}))));
    let repeated = Value::from(vec![good()["outputs"][0].clone(); 2_049]);
    let rows = [
        (good().with("eventTime", "yesterday"), "t"),
        (good().with("eventType", "BEGIN"), "t"),
        (good().with("job", json!({})), "t"),
        (good().with("run.runId", ""), "t"),
        (start_event(900, "a", REBUILD_SQL), "t"),
        (complete_event(900, "open"), "u"),
        (complete_event(12, "open").with("eventTime", ""), "u"),
        (run_event(900, "START", "statement").within("open"), "u"),
        (good().with("outputs", many), "*"),
        (good().with("outputs", repeated), "t"),
        (complete_event(900, "other"), ""),
        (json!({}), ""),
        (json!(7), ""),
    ];
    for (lost, expected) in rows {
        let mut replica = LineagePipeline::new();
        replica.post(1, &[with_other_output_table(start_event(1, "open", APPEND_SQL))]);
        assert_eq!(replica.close_and_list_unknown_datasets(10), "");
        assert_eq!(replica.post(12, std::slice::from_ref(&lost)), 1);
        assert_eq!(replica.close_and_list_unknown_datasets(20), expected, "{:.300}", lost.to_string());
    }
}

#[test]
fn after_a_lost_event_its_data_set_is_unknown_until_the_run_ends_or_an_hour_passes() {
    for has_end in [true, false] {
        let mut replica = LineagePipeline::new();
        replica.post(1, &[start_event(1, "a", REBUILD_SQL).with("eventTime", "")]);
        assert_eq!(
            [10, 1_000, 2_000].map(|second| replica.close_and_list_unknown_datasets(second)),
            ["t"; 3]
        );
        replica.post(2_001, &Vec::from_iter(has_end.then(|| complete_event(2_001, "a"))));
        let expected = ["t", if has_end { "" } else { "t" }, ""];
        assert_eq!(
            [2_010, 2_020, 3_610].map(|second| replica.close_and_list_unknown_datasets(second)),
            expected
        );
    }
}

#[test]
fn a_lost_end_event_causes_no_false_race_and_other_races_still_count() {
    let mut replica = LineagePipeline::new();
    replica.post(
        1,
        &[
            start_event(1, "a", REBUILD_SQL),
            complete_event(2, "a").with("eventTime", ""),
            start_event(5, "b", REBUILD_SQL),
        ],
    );
    replica.post(
        6,
        &[with_other_output_table(start_event(6, "c", "")), with_other_output_table(start_event(6, "d", ""))],
    );
    let measured = replica.close_window(10);
    assert_eq!((sum_of_metric(&measured, "writers_at_once"), measured.flaws.count(Flaw::BadEvent)), (2, 1));
    assert_eq!(unknown_dataset_names(&measured), ["shop.public.t"]);
}

#[test]
fn a_late_duplicate_event_marks_no_data_set_as_unknown() {
    let (mut replica, events) =
        (LineagePipeline::new(), [start_event(1, "a", REBUILD_SQL), complete_event(2, "a")]);
    for second in [5, 15, 1_000, 80_000] {
        assert_eq!(
            (replica.post(second, &events), replica.close_and_list_unknown_datasets(second + 5)),
            (0, String::new())
        );
    }
    assert_eq!(
        (
            replica.post(80_010, &[start_event(3, "b", REBUILD_SQL)]),
            replica.close_and_list_unknown_datasets(80_020)
        ),
        (1, "t".into())
    );
}

#[test]
fn a_lost_program_event_or_pool_snapshot_marks_its_resource_as_unknown() {
    let step = |second| run_event(second, "WRITE", "a").with("resource", "ledger");
    let pools = |second| {
        run_event(second, "OTHER", "p").with("run.facets.quorate_pools.pools", json!([{"name": "shared"}]))
    };
    let mut replica = LineagePipeline::new();
    replica.post(1, &[step(1), pools(1)]);
    let lock = |second| run_event(second, "ACQUIRE", "a").with("resource", "lock");
    for (second, lost, expected) in [
        (10, pools(900), "shared"),
        (20, pools(20).with("eventTime", ""), "shared"),
        (30, step(900), "ledger"),
        (40, lock(40).with("eventTime", ""), "lock ledger"),
    ] {
        replica.post(second, &[lost]);
        assert_eq!(replica.close_and_list_unknown_datasets(second + 5), expected, "at {second} s");
    }
}

#[test]
fn a_run_that_overlaps_evicted_runs_makes_its_data_sets_unknown() {
    let mut ended = vec![decode_events(&[complete_event(5, "x")]).remove(0); MAX_RETAINED_ITEMS + 1];
    ended.iter_mut().enumerate().for_each(|(number, event)| event.run.key = NameHash::hash_value(&number));
    for (ended, expected) in [(&ended[..], "t"), (&ended[1..], "")] {
        let mut replica = LineagePipeline::new();
        replica
            .tracker
            .advance([&decode_events(&[run_event(1, "START", "a")]), ended].concat(), time_at_second(10));
        replica.post(12, &[start_event(12, "a", REBUILD_SQL).with("eventType", "COMPLETE")]);
        assert_eq!(replica.close_and_list_unknown_datasets(20), expected);
    }
}

#[test]
fn late_start_events_are_held_until_their_end_events_arrive() {
    let mut replica = LineagePipeline::new();
    replica.post(1, &[run_event(1, "START", "dbt")]);
    replica.close_window(90);
    replica.post(
        99,
        &[
            start_event(10, "model", REBUILD_SQL).within("dbt"),
            start_event(30, "next", READ_SQL).within("dbt"),
        ],
    );
    assert!(replica.close_window(90).witnesses.is_empty());
    replica.post(
        101,
        &[complete_event(20, "model").within("dbt"), start_event(35, "endless", REBUILD_SQL).within("dbt")],
    );
    assert!(replica.close_window(100).witnesses.is_empty());
    assert_eq!(
        replica.close_window(110).witnesses.len(),
        1,
        "no more events came, so two runs are still running"
    );
}

#[test]
fn a_recording_with_arrival_times_accepts_late_dbt_events() {
    let received = |second, event: Value| json!({"received": time_at_second(second).as_millis() / 1_000, "event": event});
    let model = |name: &str| {
        [start_event(10, name, REBUILD_SQL).within("dbt"), complete_event(20, name).within("dbt")]
    };
    let mut events =
        Vec::from_iter([model("a"), model("b")].concat().into_iter().map(|it| received(900, it)));
    assert_eq!(hazard_summary(&events), "");
    events.push(received(1, run_event(1, "START", "dbt")));
    assert_eq!(hazard_summary(&events), "observed two_writers");
}

#[test]
fn the_amount_of_sql_parsed_per_request_is_limited() {
    let sql = format!("{REBUILD_SQL} -- {}", "x".repeat(250_000));
    let events = Vec::from_iter(
        (0..7).map(|run| start_event(1, &run.to_string(), &sql)).chain([complete_event(2, "0")]),
    );
    let causes = |version| {
        let events =
            decode_with_version(json!(events).to_string().as_bytes(), version).expect("it is a list");
        Vec::from_iter(events.into_iter().filter_map(|event| Some(event.err()?.cause)))
    };
    assert_eq!(causes(RulesVersion::Three), [RejectionCause::TooMuchSql; 2]);
    assert_eq!(causes(RulesVersion::Two), []);
    let mut replica = LineagePipeline::new();
    replica.post(2, &events);
    let measured = replica.close_window(10);
    assert_eq!(
        (measured.flaws.count(Flaw::UnreadableSql), unknown_dataset_names(&measured)),
        (0, vec!["shop.public.t"])
    );
}

#[test]
fn a_dbt_model_with_a_lost_statement_is_excluded_from_detection() {
    let model = |name: &str| {
        let statement = run_event(2, "START", &format!("{name}.sql"))
            .within(name)
            .with("job.facets.sql.query", APPEND_SQL);
        [
            start_event(1, name, "").with("job.facets", json!({})),
            statement,
            complete_event(3, &format!("{name}.sql")),
            complete_event(25, name),
        ]
    };
    let (mut replica, mut events) = (LineagePipeline::new(), [model("a"), model("b")].concat());
    events[1]["eventTime"] = json!("");
    replica.post(3, &events);
    for second in [10, 20, 30] {
        let measured = replica.close_window(second);
        assert_eq!(
            (sum_of_metric(&measured, "writers_at_once"), unknown_dataset_names(&measured)),
            (0, vec!["shop.public.t"])
        );
    }
    assert_eq!(replica.close_and_list_unknown_datasets(40), "");
}

#[test]
fn a_possible_overlap_with_an_excluded_run_makes_the_shared_data_set_unknown() {
    let mut replica = LineagePipeline::new();
    replica.post(
        1,
        &[
            run_event(1, "START", "b"),
            start_event(1, "a", REBUILD_SQL).with("eventTime", ""),
            complete_event(5, "a"),
        ],
    );
    assert_eq!([10, 20].map(|second| replica.close_and_list_unknown_datasets(second)), ["t", ""]);
    replica.post(500, &[start_event(500, "b", REBUILD_SQL).with("eventType", "COMPLETE")]);
    assert_eq!(replica.close_and_list_unknown_datasets(510), "t");
    replica.post(520, &[start_event(520, "silent", REBUILD_SQL)]);
    assert_eq!(replica.close_and_list_unknown_datasets(530), "");
    replica.tracker.record_missed_events(time_at_second(540));
    assert_eq!(
        [550, 560, 4_200].map(|second| replica.close_and_list_unknown_datasets(second)),
        ["*", "*", ""]
    );
    replica.post(4_300, &[start_event(4_300, "c", REBUILD_SQL)]);
    assert_eq!(replica.close_and_list_unknown_datasets(4_310), "t");
}

#[test]
fn a_dbt_command_may_delay_its_own_start_event_until_it_exits() {
    let dbt = |event: Value| event.with("job.facets.jobType.integration", "DBT");
    let command = [
        run_event(1, "START", "dbt"),
        start_event(10, "a", REBUILD_SQL).within("dbt"),
        complete_event(30, "a").within("dbt"),
    ];
    for (ends_at, expected) in [(3_000, (2, 0)), (40, (0, 1))] {
        let mut replica = LineagePipeline::new();
        replica.post(20, &[start_event(10, "b", REBUILD_SQL), complete_event(20, "b")]);
        replica.close_window(30);
        replica.close_window(2_980);
        assert_eq!(replica.post(2_999, &command.clone().map(dbt)), 0);
        assert_eq!(replica.close_and_list_unknown_datasets(2_990), "");
        replica.post(3_001, &[dbt(complete_event(ends_at, "dbt"))]);
        let windows = [3_000, 3_010].map(|second| replica.close_window(second));
        let most = |name| windows.iter().map(|measured| sum_of_metric(measured, name)).max().unwrap_or(0);
        assert_eq!(
            (most("writers_at_once"), most("unknown")),
            expected,
            "a wrong clock makes the end old too"
        );
    }
}

#[test]
fn missed_events_neither_hide_nor_invent_nor_repeat_a_race() {
    let model = |name: &str| start_event(1, name, "").with("job.facets", json!({})).within("dbt");
    let mut replica = LineagePipeline::new();
    replica.post(
        1,
        &[
            model("model.a"),
            model("model.b"),
            with_other_output_table(start_event(1, "c", "")),
            with_other_output_table(start_event(1, "d", "")),
            complete_event(2, "d"),
        ],
    );
    assert_eq!(replica.close_window(10).witnesses.len(), 1);
    replica.tracker.record_missed_events(time_at_second(15));
    replica.close_window(20);
    replica
        .post(25, &[complete_event(25, "model.a"), complete_event(25, "model.b"), complete_event(25, "c")]);
    let measured = replica.close_window(30);
    assert_eq!(
        (sum_of_metric(&measured, "writers_at_once"), unknown_dataset_names(&measured)),
        (0, vec!["shop.public.t"])
    );
    assert_eq!(replica.close_and_list_unknown_datasets(40), "");
    replica.post(45, &[with_other_output_table(start_event(12, "late", "")), complete_event(14, "late")]);
    assert_eq!(replica.close_and_list_unknown_datasets(50), "u");
}
