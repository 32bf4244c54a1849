//! Tests the backlog of a work pool that has a free slot at the instant of the read.

use std::sync::Arc;

use axum::{Json, Router, routing::post};
use serde_json::{Value, json};

use super::{Backlog, PrefectReader, to_rfc_3339};
use crate::{
    Login,
    connection::{Connection, StoredCredentials, Transport},
    reader::Purpose,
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

/// Reads a pool of three slots that has these runs, and one run that has been late for five minutes.
async fn read_backlog(runs: Vec<Value>) -> Option<Backlog> {
    let (ended, active): (Vec<_>, Vec<_>) = runs.iter().cloned().partition(|run| run["end_time"].is_string());
    let pool = json!({"id": "pool", "name": "etl", "concurrency_limit": 3, "active_slots": active.len()});
    let late = json!({
        "work_pool_id": "pool", "work_queue_id": "own", "deployment_id": "own", "expected_start_time": ago(300),
    });
    let list_runs = async move |Json(body): Json<Value>| {
        let filter = &body["flow_runs"];
        if filter["operator"] == "or_" {
            Json(runs)
        } else if filter["end_time"].is_object() {
            Json(ended)
        } else {
            Json(vec![late])
        }
    };
    let list_one = |item: Value| {
        post(async move |Json(body): Json<Value>| Json(Vec::from_iter((body["offset"] == 0).then_some(item))))
    };
    let router = Router::new()
        .route("/work_pools/filter", list_one(pool))
        .route("/flow_runs/filter", post(list_runs))
        .fallback(list_one(json!({"id": "own", "name": "default"})));
    let credentials = Arc::new(StoredCredentials::new(Login::Anonymous, None));
    let connection = Connection::new(Transport::new(serve(router).await, LIMITS), credentials);
    let reader = PrefectReader::new(connection, Purpose::Watch);
    reader.list_pools(wall_clock()).await.unwrap()[0].backlog
}

#[tokio::test]
async fn a_slot_that_is_free_until_the_worker_polls_does_not_end_the_backlog() {
    let moving = Some(Backlog { waiting: 1, is_moving: true });
    assert_eq!(read_backlog(vec![running(20), ended(20, 2), ended(10, 3)]).await, moving);
    assert_eq!(read_backlog(vec![ended(9, 2), ended(9, 3), ended(9, 4)]).await, moving);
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
