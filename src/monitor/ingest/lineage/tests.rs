//! Tests lineage from the ingest endpoint to closed windows, including restarts and lost events.

use axum::{
    body::Body,
    http::{Request, StatusCode, header, request::Builder},
};
use serde_json::{Value, json};
use std::sync::Arc;
use tower::ServiceExt as _;

use super::{IngestStateAtSave, SharedLineageState, decode, lineage_source_id};
use crate::{
    body::MAX_BODY_BYTES,
    endpoint::{self, AllowedSources},
    origins::SharedOrigins,
    relays::{CarriedSource, DeliveryConfirmation, Heartbeat},
    task::{self, MonitorHandle},
};
use quorate_documents::{
    genesis::Parameters,
    observation::{AttributeValue, Attributes, SeriesSummary, combined::CombinedValue},
    policy::Selector,
    rules::Rules,
};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_lineage::testing::{
    Edit as _, REBUILD_SQL, complete_event, run_event, start_event, time_at_second,
};
use quorate_monitor::{Monitor, MonitorParameters, WindowResult};
use quorate_runtime::http::{openapi_check::assert_matches_openapi, server::LINEAGE_PATHS};
use quorate_types::{Millis, WindowIndex};

const WINDOW: Millis = Millis::from_secs(10);

fn new_monitor(rules: Rules) -> Monitor {
    let mut monitor = Monitor::new(
        MonitorParameters::from_cluster_parameters(rules, &Parameters::for_window(WINDOW)),
        time_at_second(0),
    );
    // Otherwise every series would be a lower bound, because the monitor has just started.
    monitor.set_lookback(WINDOW);
    monitor
}

/// Starts a monitor whose clock is fixed at 15 s.
fn spawn_monitor(rules: Rules) -> MonitorHandle {
    let (monitor, _) = task::spawn(new_monitor(rules), || time_at_second(15));
    monitor.set_named_sources([lineage_source_id()].into());
    monitor
}

async fn post(monitor: &MonitorHandle, body: &Value, token: Option<AllowedSources>) -> (StatusCode, Value) {
    let path = LINEAGE_PATHS[usize::from(body.is_array())];
    let request = Request::post(path).header(header::CONTENT_TYPE, "application/json");
    let request = token.into_iter().fold(request, Builder::extension);
    let request = request.body(Body::from(body.to_string())).expect("the request is valid");
    let response = endpoint::routes(monitor.clone()).0.oneshot(request).await.expect("routes do not fail");
    let (head, body) = assert_matches_openapi("POST", path, response).await.into_parts();
    assert!(!head.headers.contains_key(header::RETRY_AFTER));
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("the body is there");
    (head.status, serde_json::from_slice(&body).expect("it is JSON"))
}

const fn window_ending_at(second: u64) -> WindowIndex {
    WindowIndex::from_time(time_at_second(second - 1), WINDOW)
}

fn concurrent_writers_gauge(closed: &WindowResult) -> Option<i64> {
    let (_, summary) = closed.summary.series.iter().find(|(key, _)| key.name == "lineage.writers_at_once")?;
    let SeriesSummary::Combined(series) = summary else { return None };
    if let CombinedValue::Level(level) = series.value { level.last.to_i64() } else { None }
}

#[tokio::test]
async fn lineage_events_are_processed_after_ten_seconds_and_give_the_same_report_in_any_order() {
    let events = [
        start_event(1, "a", REBUILD_SQL),
        start_event(11, "b", REBUILD_SQL),
        complete_event(14, "a"),
        complete_event(15, "b"),
    ];
    let (one, other) = (spawn_monitor(Rules::NEWEST), spawn_monitor(Rules::NEWEST));
    let summary = json!({"received": 4, "successful": 4, "failed": 0, "retriable": 0, "non_retriable": 0});
    assert_eq!(
        post(&one, &json!(events), None).await,
        (StatusCode::OK, json!({"accepted": 4, "rejected": {}, "status": "success", "summary": summary}))
    );
    let arrivals: [(u64, &[usize], _); 4] =
        [(10, &[3], None), (20, &[2, 0, 3], Some(0)), (30, &[1, 0], Some(2)), (40, &[1], Some(0))];
    for (second, arriving, expected) in arrivals {
        for index in arriving {
            post(&other, &events[*index], None).await;
        }
        let closed = one.close(window_ending_at(second)).await.expect("it is open");
        assert_eq!(concurrent_writers_gauge(&closed), expected, "at {second} s");
        assert_eq!(other.close(window_ending_at(second)).await, Ok(closed));
    }
}

#[tokio::test]
async fn the_endpoint_reports_rejected_events() {
    let (monitor, good) = (spawn_monitor(Rules::NEWEST), start_event(1, "a", REBUILD_SQL));
    let (_, reported) = post(&monitor, &json!([good, 7, complete_event(3_615, "b")]), None).await;
    assert_eq!(
        (&reported["accepted"], &reported["rejected"]),
        (&json!(1), &json!({"no_time": 1, "future": 1}))
    );
    assert_eq!((&reported["status"], &reported["summary"]["failed"]), (&json!("partial_success"), &json!(2)));
    monitor.close(window_ending_at(10)).await.expect("it is open");
    assert_eq!(monitor.counters().counts_by_source().by_source[&lineage_source_id()].refused_points(), 2);

    let sized =
        |bytes: usize| start_event(1, "a", &"x".repeat(bytes - start_event(1, "a", "").to_string().len()));
    for (body, status) in [(json!({}), 400), (sized(MAX_BODY_BYTES), 200), (sized(MAX_BODY_BYTES + 1), 413)] {
        assert_eq!(post(&monitor, &body, None).await.0, status);
    }
    assert_eq!(post(&monitor, &good, Some(AllowedSources(Arc::default()))).await.0, 422);
    assert_eq!(
        post(&monitor, &good, Some(AllowedSources(Arc::new([lineage_source_id()].into())))).await.0,
        200
    );
    assert_eq!(post(&spawn_monitor(Rules::One), &good, None).await.0, 422);
}

#[tokio::test]
async fn overload_returns_429_and_marks_only_lineage_gauges_as_incomplete_until_open_runs_end() {
    let monitor = spawn_monitor(Rules::NEWEST);
    post(&monitor, &json!([start_event(1, "a", REBUILD_SQL), complete_event(45, "a")]), None).await;
    // Each event waits on 1 MiB of task names.
    let mut heavy = run_event(2, "OTHER", "s");
    let task = json!({"task_id": "s", "external_dag_id": "d".repeat(1_024), "external_task_ids": "t,".repeat(1_024)});
    heavy["run"]["facets"] = json!({"airflow": {"task": task}});
    for (runs, status) in [(0..40, 400), (0..30, 200), (30..60, 200), (60..70, 429)] {
        let events = runs.map(|run| {
            heavy["run"]["runId"] = json!(run);
            heavy.clone()
        });
        assert_eq!(post(&monitor, &events.collect(), None).await.0, status);
    }
    for (second, expected) in [(20, Some(0)), (30, None), (40, None), (50, None), (60, Some(0))] {
        let mut closed = monitor.close(window_ending_at(second)).await.expect("it is open");
        assert_eq!(
            (concurrent_writers_gauge(&closed), closed.unseen.unheard.remove(&lineage_source_id())),
            (expected, expected.is_none())
        );
        assert!(closed.unseen.is_empty());
    }
}

#[test]
fn open_runs_survive_a_restart_and_count_immediately_if_no_event_was_lost() {
    let close = |lineage: &SharedLineageState, second: u64, event: Value, relay_since: Option<u64>| {
        let (mut monitor, origins) = (new_monitor(Rules::NEWEST), SharedOrigins::default());
        if let Some(since) = relay_since {
            let delivered = DeliveryConfirmation { since_ms: 1_000 * (second - since), until_ms: 0 };
            let sources = [(lineage_source_id(), CarriedSource { carried_ms: 0, delivered })].into();
            let heartbeat = Heartbeat { relay: "r".to_owned(), delivered, sources };
            origins.with_locked_origins(|origins| {
                origins.record_heartbeat(&heartbeat, None, |_| true, time_at_second(second));
            });
        }
        let mut batch = decode(event.to_string().as_bytes(), None, MAX_BODY_BYTES, Rules::NEWEST)
            .expect("it is an event");
        assert_eq!(
            lineage
                .accept_events(&mut batch, time_at_second(second), Rules::NEWEST)
                .map(|it| it.ingested.accepted),
            Some(1)
        );
        lineage.add_gauges_to_window(&mut monitor, window_ending_at(second), &origins);
        concurrent_writers_gauge(&monitor.close(window_ending_at(second)).expect("it is open"))
    };
    let rows = [
        (IngestStateAtSave::Stopped, Some(0), Some(2), "the relay buffered events during the restart"),
        (IngestStateAtSave::Stopped, Some(22), None, "the relay lost events"),
        (IngestStateAtSave::Stopped, None, None, "no relay buffered events during the restart"),
        (IngestStateAtSave::Running, Some(0), None, "the replica crashed"),
    ];
    for (saved, relay_since, expected, why) in rows {
        let before = SharedLineageState::default();
        assert_eq!(close(&before, 20, start_event(1, "a", REBUILD_SQL), Some(0)), Some(0));
        let bytes = before.save(saved).expect("there are events");
        assert!(!String::from_utf8_lossy(&bytes).contains("Private"));
        assert!(SharedLineageState::restore(&bytes[..bytes.len() - 1], time_at_second(25)).is_none());
        let after =
            SharedLineageState::restore(&bytes, time_at_second(25)).expect("the saved state is intact");
        assert_eq!(close(&after, 40, start_event(28, "b", REBUILD_SQL), relay_since), expected, "{why}");
        assert_eq!(close(&after, 50, complete_event(35, "a"), relay_since), Some(2), "{why}");
    }
}

#[test]
fn runs_saved_under_rules_2_leave_lineage_gauges_incomplete_after_an_upgrade_to_rules_3() {
    for (rules, is_partial) in [(Rules::Two, true), (Rules::Three, false)] {
        let (before, origins) = (SharedLineageState::default(), SharedOrigins::default());
        before.set_rules(rules);
        let body = start_event(1, "a", REBUILD_SQL).to_string();
        before.accept_events(
            &mut decode(body.as_bytes(), None, MAX_BODY_BYTES, rules).expect("it is an event"),
            time_at_second(2),
            rules,
        );
        assert!(!before.add_gauges_to_window(&mut new_monitor(rules), window_ending_at(20), &origins));
        let after = SharedLineageState::restore(
            &before.save(IngestStateAtSave::Stopped).expect("there are events"),
            time_at_second(25),
        )
        .expect("the saved state is intact");
        // Simulate a relay confirming delivery for the downtime.
        super::lock(&after.arrivals).last_unavailable_at = None;
        after.set_rules(Rules::Three);
        assert_eq!(
            after.add_gauges_to_window(&mut new_monitor(Rules::Three), window_ending_at(30), &origins),
            is_partial
        );
    }
}

#[tokio::test]
async fn a_lost_event_makes_the_series_of_its_data_sets_lower_bounds() {
    let on = |table: &str| start_event(1, table, "").with("outputs.0.name", table);
    let lost = "hazards are now unknown for t (postgres://db:5432)";
    let foreign = Some(AllowedSources(Arc::default()));
    let rows = [
        (json!([on("t").with("eventTime", ""), 7]), None, 200, lost, Some(vec!["t"])),
        (on("t").with("eventTime", "2001-01-01T00:00:00Z"), None, 200, lost, Some(vec!["t"])),
        (on("t").with("eventType", "BEGIN"), None, 400, lost, Some(vec!["t"])),
        (json!({}), None, 400, "eventTime", Some(vec![])),
        (json!("x".repeat(MAX_BODY_BYTES)), None, 413, "unknown for all data sets", None),
        (json!("x".repeat(MAX_BODY_BYTES)), foreign.clone(), 413, "", Some(vec![])),
        (on("t").with("eventTime", ""), foreign, 422, "", Some(vec![])),
    ];
    for (body, token, status, text, expected) in rows {
        let monitor = spawn_monitor(Rules::NEWEST);
        let selector = Selector {
            source: Some(lineage_source_id()),
            name: "lineage.writers_at_once".to_owned(),
            attributes: Attributes::new(),
        };
        monitor.set_selection(Arc::new(SeriesSelection::new([&selector])));
        post(&monitor, &on("u"), None).await;
        let (answered, response) = post(&monitor, &body, token).await;
        assert!(answered == status && response.to_string().contains(text), "{answered} {response}");
        monitor.close(window_ending_at(20)).await.expect("it is open");
        let closed = monitor.close(window_ending_at(30)).await.expect("it is open");
        let bounds = closed.summary.incomplete_series().into_iter().flat_map(|incomplete| &incomplete.series);
        let bounds = Vec::from_iter(bounds.filter(|key| key.name == selector.name).filter_map(|key| {
            match key.attributes.get("dataset") {
                Some(AttributeValue::Text(name)) => Some(name.as_str()),
                _ => None,
            }
        }));
        assert_eq!(closed.unseen.unheard.is_empty().then_some(bounds), expected, "{response}");
    }
}

#[tokio::test]
async fn a_race_between_new_runs_is_counted_even_while_earlier_lineage_events_are_missing() {
    let monitor = spawn_monitor(Rules::NEWEST);
    post(&monitor, &start_event(1, "old", REBUILD_SQL), None).await;
    post(&monitor, &json!("x".repeat(MAX_BODY_BYTES)), None).await;
    post(&monitor, &json!([start_event(21, "a", REBUILD_SQL), start_event(31, "b", REBUILD_SQL)]), None)
        .await;
    for (second, expected) in [(30, None), (40, None), (50, Some(2))] {
        let closed = monitor.close(window_ending_at(second)).await.expect("it is open");
        assert_eq!(
            (concurrent_writers_gauge(&closed), closed.unseen.unheard.len()),
            (expected, 1),
            "at {second} s"
        );
    }
}
