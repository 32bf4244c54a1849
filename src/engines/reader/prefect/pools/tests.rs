//! Tests which late runs are a work pool's backlog, whatever the instant of the read.

use std::sync::Arc;

use axum::{Json, Router, routing::post};
use serde_json::{Value, json};

use super::{Backlog, PrefectReader, to_rfc_3339};
use crate::{
    Login,
    connection::{Connection, StoredCredentials, Transport},
    reader::{Purpose, prefect::PAGE_SIZE},
    testing::{LIMITS, serve},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::Millis;

fn ago(seconds: u64) -> String {
    to_rfc_3339(wall_clock().minus(Millis::from_secs(seconds)))
}

fn running(started_ago: u64) -> Value {
    json!({"work_pool_id": "pool", "run_count": 1, "state": {"timestamp": ago(started_ago)}})
}

fn ended(started_ago: u64, ended_ago: u64) -> Value {
    json!({"work_pool_id": "pool", "run_count": 1, "start_time": ago(started_ago), "end_time": ago(ended_ago)})
}

fn queue(id: &str, limit: Option<u64>) -> Value {
    json!({"id": id, "name": id, "work_pool_id": "pool", "concurrency_limit": limit, "active_slots": 0})
}

fn deployment(id: &str, queue: &str, limit: Option<u64>) -> Value {
    let limit = limit.map(|limit| json!({"limit": limit, "active_slots": 0}));
    json!({"id": id, "work_pool_name": "etl", "work_queue_name": queue, "global_concurrency_limit": limit})
}

/// Returns `count` runs that have been late for five minutes.
fn late(queue: &str, deployment: &str, count: usize) -> Vec<Value> {
    let run = json!({
        "work_pool_id": "pool", "work_queue_id": queue, "deployment_id": deployment, "expected_start_time": ago(300),
    });
    vec![run; count]
}

/// The runs of a pool that was full a moment ago, and whose worker has not polled since.
fn just_ended() -> Vec<Value> {
    vec![ended(9, 2), ended(9, 3), ended(9, 4)]
}

fn moving(waiting: u64) -> Option<Backlog> {
    Some(Backlog { waiting, is_moving: true })
}

/// Reads a pool of three slots that has these runs, and one late run.
async fn read_backlog(runs: Vec<Value>) -> Option<Backlog> {
    read_pool(runs, vec![queue("q", None)], vec![deployment("a", "q", None)], late("q", "a", 1)).await
}

/// Reads a pool of three slots from a server whose pages have [`PAGE_SIZE`] items.
async fn read_pool(
    runs: Vec<Value>,
    queues: Vec<Value>,
    deployments: Vec<Value>,
    late: Vec<Value>,
) -> Option<Backlog> {
    let (ended, active): (Vec<_>, Vec<_>) = runs.iter().cloned().partition(|run| run["end_time"].is_string());
    let pool = json!({"id": "pool", "name": "etl", "concurrency_limit": 3, "active_slots": active.len()});
    let list_runs = async move |Json(body): Json<Value>| {
        let filter = &body["flow_runs"];
        let has = |ids: &Value, id: &Value| ids["any_"].as_array().unwrap().contains(id);
        let is_selected = |run: &Value| {
            has(&filter["deployment_id"], &run["deployment_id"])
                && has(&body["work_pool_queues"]["id"], &run["work_queue_id"])
        };
        if filter["operator"] == "or_" {
            Json(runs)
        } else if filter["end_time"].is_object() {
            Json(ended)
        } else {
            Json(late.into_iter().filter(is_selected).take(PAGE_SIZE).collect())
        }
    };
    let list = |items: Vec<Value>| {
        post(async move |Json(body): Json<Value>| Json(if body["offset"] == 0 { items } else { Vec::new() }))
    };
    let router = Router::new()
        .route("/work_pools/filter", list(vec![pool]))
        .route("/work_queues/filter", list(queues))
        .route("/deployments/filter", list(deployments))
        .route("/flow_runs/filter", post(list_runs));
    let credentials = Arc::new(StoredCredentials::new(Login::Anonymous, None));
    let connection = Connection::new(Transport::new(serve(router).await, LIMITS), credentials);
    let reader = PrefectReader::new(connection, Purpose::Watch);
    reader.list_pools(wall_clock()).await.unwrap()[0].backlog
}

#[tokio::test]
async fn a_slot_that_is_free_until_the_worker_polls_does_not_end_the_backlog() {
    assert_eq!(read_backlog(vec![running(20), ended(20, 2), ended(10, 3)]).await, moving(1));
    assert_eq!(read_backlog(just_ended()).await, moving(1));
}

#[tokio::test]
async fn a_pool_that_its_worker_never_fills_has_no_backlog() {
    let two_at_a_time = vec![running(4), running(5), ended(14, 6), ended(15, 7), ended(25, 16)];
    assert_eq!(read_backlog(two_at_a_time).await, Some(Backlog::default()));

    let mut retried = ended(600, 2);
    retried["run_count"] = json!(2);
    assert_eq!(
        read_backlog(vec![running(1), ended(20, 9), running(20), retried]).await,
        Some(Backlog::default())
    );
}

#[tokio::test]
async fn late_runs_are_a_backlog_only_if_their_own_limits_are_above_the_pools() {
    let none = Some(Backlog::default());
    for (queue_limit, deployment_limit, backlog) in [
        (Some(3), None, none),
        (None, Some(3), none),
        (Some(4), Some(1), none),
        (Some(4), None, moving(2)),
        (None, Some(4), moving(2)),
    ] {
        let queues = vec![queue("q", queue_limit)];
        let read =
            read_pool(just_ended(), queues, vec![deployment("a", "q", deployment_limit)], late("q", "a", 2));
        assert_eq!(read.await, backlog, "{queue_limit:?} {deployment_limit:?}");
    }
}

#[tokio::test]
async fn limits_below_the_pools_add_up() {
    let none = Some(Backlog::default());
    for (queue_limits, deployment_limits, backlog) in [
        ([Some(2), Some(2)], [None, None], moving(3)),
        ([None, None], [Some(2), Some(2)], moving(3)),
        ([Some(2), None], [None, Some(1)], none),
    ] {
        // A queue without late runs adds nothing.
        let queues = vec![queue("q", queue_limits[0]), queue("r", queue_limits[1]), queue("idle", None)];
        let deployments =
            vec![deployment("a", "q", deployment_limits[0]), deployment("b", "r", deployment_limits[1])];
        let read =
            read_pool(just_ended(), queues, deployments, [late("q", "a", 1), late("r", "b", 2)].concat());
        assert_eq!(read.await, backlog, "{queue_limits:?} {deployment_limits:?}");
    }
}

#[tokio::test]
async fn a_page_of_held_runs_hides_no_backlog() {
    let mut paused = queue("old", None);
    paused["is_paused"] = json!(true);
    let mut full_queue = queue("old", Some(2));
    full_queue["active_slots"] = json!(2);
    let mut full_deployment = deployment("a", "old", Some(2));
    full_deployment["global_concurrency_limit"]["active_slots"] = json!(2);
    // Under a full limit, the other queue needs only the rest of the pool.
    for (old_queue, held, other_limit) in [
        (paused, deployment("a", "old", None), None),
        (full_queue, deployment("a", "old", None), Some(2)),
        (queue("old", None), full_deployment, Some(2)),
    ] {
        let deployments = vec![held, deployment("b", "q", None)];
        let late = [late("old", "a", PAGE_SIZE + 1), late("q", "b", 2)].concat();
        let read = read_pool(just_ended(), vec![old_queue, queue("q", other_limit)], deployments, late);
        assert_eq!(read.await, moving(2));
    }
}
