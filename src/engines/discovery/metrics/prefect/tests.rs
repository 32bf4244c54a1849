//! Tests the samples against a fake server. The scorecard checks the queries against a real Prefect.

use axum::{Json, Router, body::Bytes, http::Uri};
use serde_json::{Value, json};

use super::{EngineClient, METRICS, MetricsPoller, Poll, RUNS_PER_PAGE, Selector, UnixMillis, format_time};
use crate::discovery::{EngineKind, metrics::sparse::tests::selector};
use quorate_runtime::http::client::HttpClient;
use quorate_types::Millis;

const NOW: UnixMillis = UnixMillis::new(1_000_000_000);

fn ago(seconds: u64) -> String {
    format_time(NOW.minus(Millis::from_secs(seconds)))
}

fn ended(state: &str, age: u64) -> Value {
    json!({
        "id": "run", "deployment_id": "job", "state_type": state,
        "created": ago(age), "state": { "timestamp": ago(age) },
    })
}

fn respond_about_silence(case: &Value, path: &str, body: &Value) -> Option<Value> {
    let state = json!({ "timestamp": ago(case["running"].as_u64()?) });
    if path == "/api/events/count-by/resource" {
        return Some(
            json!([{ "value": "prefect.flow-run.run", "end_time": ago(case["occurred"].as_u64()?) }]),
        );
    }
    (body["sort"] == "START_TIME_DESC").then(|| json!([{ "id": "run", "name": "owl", "state": state }]))
}

/// Responds for a pool with a backlog that is 900 s old. `case` has what differs from that, with ages in seconds.
fn respond(case: &Value, path: &str, body: &Value) -> Value {
    let time = |key: &str| case[key].as_u64().map(ago);
    let run_with = |key: &str| json!(Vec::from_iter(time(key).map(|at| json!({ "id": "run", key: at }))));
    let overdue = |deployment: &str, queue: Option<&str>| {
        json!({
            "deployment_id": deployment, "work_queue_id": queue, "state_type": case["state"],
            "state_name": time("refused").and(Some("AwaitingConcurrencySlot")),
            "next_scheduled_start_time": ago(case["refused"].as_u64().unwrap_or(900)),
            "expected_start_time": ago(950), "state": { "timestamp": ago(800) },
            "empirical_policy": { "retry_type": queue.map(|_| &case["retry"]) },
        })
    };
    let is_first_page = body["deployments"]["id"]["not_any_"] == json!([]);
    match (path, body["sort"].as_str().unwrap_or("")) {
        ("/api/work_pools/filter", _) if body["offset"] == 0 => {
            json!([{ "name": "etl", "concurrency_limit": case["limit"], "is_paused": case["paused"] == "pool" }])
        }
        (_, "END_TIME_DESC") if body["flow_runs"]["deployment_id"]["any_"].is_array() => {
            json!([ended("COMPLETED", case["succeeded"].as_u64().unwrap_or(900))])
        }
        (_, "EXPECTED_START_TIME_DESC") if body["flow_runs"]["deployment_id"].is_object() => {
            json!([ended("CRASHED", 300), ended("CRASHED", 100), ended("CRASHED", 200)])
        }
        ("/api/deployments/filter", _) => json!([{
            "id": "job", "name": "job", "paused": time("shelved").is_some(), "updated": time("shelved"),
            "schedules": [{ "active": time("inactive").is_none(), "updated": time("inactive") }],
            "global_concurrency_limit": { "active": case["slots"].is_u64(), "limit": case["slots"], "active_slots": 2 },
        }]),
        ("/api/work_pools/etl/workers/filter", _) if body["offset"] == 0 => {
            json!([{ "status": "ONLINE" }, { "status": "OFFLINE" }])
        }
        ("/api/work_pools/etl/queues/filter", _) if body["offset"] == 0 => {
            json!([{ "id": "id", "is_paused": case["paused"] == "queue", "concurrency_limit": case["queue_limit"] }])
        }
        ("/api/flow_runs/count", _) if body["flow_runs"]["state"]["type"]["any_"][0] == "SCHEDULED" => {
            let late: usize = if body["work_pools"].is_object() { 7 } else { 4 };
            json!(late - body["flow_runs"]["id"]["not_any_"].as_array().map_or(0, Vec::len))
        }
        (_, "NEXT_SCHEDULED_START_TIME_ASC") => json!([overdue("job", Some("queue"))]),
        ("/api/work_queues/queue" | "/api/deployments/served", _) => json!({
            "id": "id", "name": "served", "work_pool_name": "etl", "last_polled": time("polled"),
            "is_paused": case["paused"] == "queue", "concurrency_limit": case["queue_limit"],
        }),
        ("/api/flow_runs/count", _) if body.to_string().contains("AwaitingRetry") => {
            let after = body["flow_runs"]["next_scheduled_start_time"]["after_"].as_str();
            json!(u8::from(time("retry_due").as_deref() > after))
        }
        ("/api/flow_runs/count", _) if body["deployments"].is_object() => {
            json!(case["holders"].as_u64().unwrap_or(0))
        }
        ("/api/flow_runs/count", _) => json!(2),
        ("/api/events/filter", _) => json!({ "events": run_with("occurred") }),
        (_, "EXPECTED_START_TIME_DESC") if case["shelved"].is_u64() => json!([overdue("job", Some("queue"))]),
        (_, "EXPECTED_START_TIME_ASC") if is_first_page && case["shelved"].is_null() => {
            json!(vec![overdue("job", Some("queue")); RUNS_PER_PAGE])
        }
        (_, "EXPECTED_START_TIME_ASC") => json!([overdue("served", None)]),
        // The run that has ended belongs to another queue.
        (_, "END_TIME_DESC") if body["work_pools"].is_object() => run_with("end_time"),
        (_, "START_TIME_DESC") => run_with("start_time"),
        _ => json!([]),
    }
}

/// Returns the labels and the value of each series of a metric.
async fn poll(case: Value, metric: &str) -> Value {
    let poll = poll_for(case, &[]).await;
    assert_eq!(poll.errors, [""; 0]);
    let wanted = poll.samples.iter().filter(|sample| sample["name"] == metric);
    wanted.map(|sample| json!([sample["attributes"], sample["value"]])).collect()
}

/// Responds to the requests that `case` makes fail, or whose lists it fills or empties.
fn respond_unusually(case: &Value, path: &str, body: &Value) -> Option<Value> {
    if case["broken"] == path {
        return Some(json!("nonsense"));
    }
    let is_about_one_deployment = body["flow_runs"]["deployment_id"]["any_"].is_array();
    let run =
        json!({ "id": "run", "deployment_id": "other", "empirical_policy": { "retry_type": "in_process" } });
    let is_sorted_by = |key: &str| case[key].as_array().is_some_and(|sorts| sorts.contains(&body["sort"]));
    if is_about_one_deployment {
        None
    } else if is_sorted_by("full") {
        Some(json!(vec![run; RUNS_PER_PAGE]))
    } else {
        is_sorted_by("empty").then(|| json!([]))
    }
}

async fn poll_for(case: Value, selectors: &[Selector]) -> Poll {
    let router = Router::new().fallback(async move |uri: Uri, body: Bytes| {
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        Json(
            respond_unusually(&case, uri.path(), &body)
                .or_else(|| respond_about_silence(&case, uri.path(), &body))
                .unwrap_or_else(|| respond(&case, uri.path(), &body)),
        )
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, router).into_future());
    let api = EngineClient::open(
        EngineKind::Prefect,
        crate::Endpoint::new(HttpClient::new(), &url),
        crate::Login::Anonymous,
    );
    MetricsPoller::new(NOW).poll(&api, selectors, NOW).await
}

#[tokio::test]
async fn a_selected_series_is_zero_only_if_it_is_known_to_be_healthy() {
    let failures = ("prefect.failures_in_a_row", "deployment", "job");
    let silence = ("prefect.run_silent_seconds", "flow_run", "owl");
    let stall = ("prefect.stalled_seconds", "deployment", "job");
    let pool = ("prefect.stalled_seconds", "work_pool", "etl");
    let recent_failures = ["END_TIME_DESC", "EXPECTED_START_TIME_DESC"];
    for ((metric, key, value), case, expected) in [
        (failures, json!({ "succeeded": 5 }), Some(0)),
        (failures, json!({ "succeeded": 5, "full": recent_failures }), Some(0)),
        (failures, json!({ "full": recent_failures }), Some(3)),
        (failures, json!({ "empty": recent_failures }), Some(3)),
        (failures, json!({ "succeeded": 5, "broken": "/api/deployments/filter" }), None),
        (silence, json!({}), Some(0)),
        (silence, json!({ "running": 2000, "occurred": 600 }), Some(600)),
        (silence, json!({ "full": ["START_TIME_DESC"] }), None),
        (silence, json!({ "running": 2000, "broken": "/api/events/count-by/resource" }), None),
        (stall, json!({ "empty": ["EXPECTED_START_TIME_ASC"] }), Some(0)),
        (stall, json!({ "full": ["EXPECTED_START_TIME_ASC"] }), None),
        (pool, json!({ "full": ["EXPECTED_START_TIME_ASC"] }), None),
        // Its runs are stalled in a pool.
        (stall, json!({}), None),
    ] {
        let poll = poll_for(case.clone(), &[selector(metric, key, value)]).await;
        let own = poll
            .samples
            .iter()
            .filter(|sample| sample["name"] == metric && sample["attributes"][key] == value);
        let values = Vec::from_iter(own.filter_map(|sample| sample["value"].as_u64()));
        assert_eq!(values, Vec::from_iter(expected), "{metric} {key} {case}");
    }
}

#[tokio::test]
async fn a_failed_query_reports_exactly_the_metrics_that_it_costs() {
    for (path, missing) in [
        ("", 0),
        ("/api/work_pools/filter", 5),
        ("/api/work_pools/etl/workers/filter", 4),
        ("/api/work_queues/queue", 1),
        ("/api/events/count-by/resource", 1),
    ] {
        let poll = poll_for(json!({ "limit": 5, "running": 2000, "occurred": 5, "broken": path }), &[]).await;
        assert_eq!(
            (poll.missing.len(), poll.errors.len()),
            (missing, missing.min(1)),
            "{path}: {:?}",
            poll.errors
        );
        assert!(poll.samples.iter().all(|sample| METRICS.iter().any(|metric| sample["name"] == *metric)));
        for metric in METRICS {
            let has_arrived = poll.samples.iter().any(|sample| sample["name"] == *metric);
            assert_ne!(has_arrived, poll.missing.contains(metric), "{path}: {metric}");
        }
    }
}

#[tokio::test]
async fn a_pool_reports_its_open_slots_and_online_workers() {
    for (name, value) in [("prefect.open_slots", 3), ("prefect.workers_online", 1)] {
        assert_eq!(poll(json!({ "limit": 5 }), name).await, json!([[{ "work_pool": "etl" }, value]]));
    }
}

#[tokio::test]
async fn only_runs_that_a_slot_of_the_pool_would_start_are_late() {
    // The queue has 2 active runs, and 4 of the pool's 7 late runs.
    for (case, late) in [
        (json!({}), 7),
        (json!({ "retry": "reschedule" }), 7),
        (json!({ "retry": "in_process" }), 6),
        (json!({ "slots": 2 }), 0),
        (json!({ "slots": 5 }), 3),
        (json!({ "queue_limit": 0 }), 3),
        (json!({ "queue_limit": 1 }), 3),
        (json!({ "queue_limit": 3 }), 4),
        (json!({ "queue_limit": 9 }), 7),
        (json!({ "queue_limit": 9, "paused": "queue" }), 3),
    ] {
        let runs = poll(case.clone(), "prefect.flow_runs").await;
        assert_eq!(runs[2], json!([{ "work_pool": "etl", "state": "Late" }, late]), "{case}");
    }
}

#[tokio::test]
async fn overdue_runs_are_stalled_since_their_last_progress() {
    for (situation, case, in_pool, served) in [
        ("nothing polls", json!({ "end_time": 20 }), 900, 900),
        ("the worker has stopped", json!({ "polled": 100, "end_time": 20 }), 100, 100),
        ("the backlog drains", json!({ "polled": 5, "end_time": 20, "queue_limit": 3 }), 20, 5),
        ("a full queue is stuck", json!({ "polled": 5, "end_time": 20, "queue_limit": 2 }), 900, 5),
        ("a long run is alive", json!({ "polled": 5, "start_time": 2000, "occurred": 30 }), 30, 5),
        ("a run is lost", json!({ "polled": 5, "start_time": 2000, "occurred": 600, "limit": 1 }), 600, 5),
        ("heartbeats are off", json!({ "polled": 5, "start_time": 2000 }), 5, 5),
        ("a run was lost days ago", json!({ "polled": 5, "start_time": 200_000 }), 900, 5),
        ("runs stay pending", json!({ "polled": 5, "end_time": 20, "state": "PENDING" }), 800, 800),
        ("a run retries by itself", json!({ "retry": "in_process" }), 0, 900),
        ("a slot has leaked", json!({ "refused": 5, "polled": 5, "end_time": 20 }), 950, 950),
        ("a live run has the slot", json!({ "refused": 5, "start_time": 2000, "occurred": 30 }), 30, 30),
        ("a lost run has the slot", json!({ "refused": 5, "start_time": 2000, "occurred": 600 }), 600, 600),
        ("a paused run has the slot", json!({ "refused": 5, "holders": 1 }), 0, 0),
        ("the refusals have stopped", json!({ "refused": 500, "polled": 5, "end_time": 20 }), 20, 5),
        ("the deployment was paused later", json!({ "shelved": 100 }), 0, 900),
        ("the deployment was paused earlier", json!({ "shelved": 2000 }), 900, 900),
        ("its schedules are inactive", json!({ "inactive": 100 }), 0, 900),
        ("a retry has the slot", json!({ "refused": 5, "retry_due": 5 }), 0, 0),
        ("a lost retry has the slot", json!({ "refused": 5, "retry_due": 600 }), 950, 950),
        ("the pool is paused", json!({ "paused": "pool" }), 0, 900),
        ("the queue is paused", json!({ "paused": "queue" }), 0, 900),
        ("the limit is zero", json!({ "limit": 0 }), 0, 900),
    ] {
        let kind = if case["limit"].is_null() { "unlimited" } else { "limited" };
        let expected = json!([
            [{ "pool_kind": "none" }, 0],
            [{ "pool_kind": "unlimited" }, 0],
            [{ "pool_kind": "limited" }, 0],
            [{ "pool_kind": kind, "work_pool": "etl" }, in_pool],
            [{ "pool_kind": "none", "deployment": "served" }, served],
        ]);
        assert_eq!(poll(case, "prefect.stalled_seconds").await, expected, "{situation}");
    }
}

#[tokio::test]
async fn failures_count_in_the_order_in_which_runs_ended() {
    for (case, failures) in [(json!({}), 3), (json!({ "succeeded": 250 }), 2), (json!({ "shelved": 150 }), 1)]
    {
        let counts = poll(case.clone(), "prefect.failures_in_a_row").await;
        assert_eq!(counts[1], json!([{ "deployment": "job" }, failures]), "{case}");
    }
}

#[tokio::test]
async fn a_run_is_silent_only_if_its_heartbeats_have_stopped() {
    for (case, silent) in [
        (json!({ "running": 2000, "occurred": 600 }), json!([{ "flow_run": "owl" }, 600])),
        (json!({ "running": 2000, "occurred": 170 }), Value::Null),
        (json!({ "running": 5, "occurred": 600 }), Value::Null),
        (json!({ "running": 2000 }), Value::Null),
    ] {
        let series = poll(case.clone(), "prefect.run_silent_seconds").await;
        assert_eq!(series[0][1], 0, "{case}");
        assert_eq!(series[1], silent, "{case}");
    }
}

#[test]
fn a_deployment_is_paused_once_all_of_its_schedules_are_inactive() {
    for (active, is_paused) in [([false, false].as_slice(), true), (&[false, true], false), (&[], false)] {
        let schedules =
            active.iter().map(|active| json!({ "active": active, "updated": "2026-01-01T00:00:00Z" }));
        let deployment = json!({ "paused": false, "schedules": Vec::from_iter(schedules) });
        assert_eq!(super::paused_at(&deployment).is_some(), is_paused, "{active:?}");
    }
}
