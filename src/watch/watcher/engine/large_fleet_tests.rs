//! Tests a watcher against a mock of Airflow that has more DAGs than one read can cover.

use std::time::Duration;

use axum::{
    Json, Router,
    extract::{Path, Query},
    routing::{get, post},
};
use futures_util::FutureExt as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Endings, EngineMemory, EngineName, EngineReader, Report,
    tests::{serve, start_watcher},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, Utc};

#[derive(Deserialize)]
struct Paging {
    offset: usize,
}

/// Moves Tokio's clock forward. It does not stay paused, because requests would then time out at once.
fn spend(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).now_or_never();
    tokio::time::resume();
}

/// Starts an Airflow with `idle_count` DAGs that never run, followed by the hourly DAG `etl`, which has failed for
/// six hours. Each history takes `history_time`. Returns its URL.
async fn start_airflow(idle_count: usize, history_time: Duration) -> String {
    let mut dags = Vec::from_iter((0..idle_count).map(|index| json!({"dag_id": format!("d{index:04}")})));
    dags.push(json!({"dag_id": "etl", "timetable_summary": "@hourly"}));
    let list_dags = move |Query(Paging { offset }): Query<Paging>| {
        let page = Vec::from_iter(dags.iter().skip(offset).take(100));
        std::future::ready(Json(json!({"dags": page, "total_entries": dags.len()})))
    };
    let failures = Value::from_iter((1..=6).map(|age| {
        let due = Utc(wall_clock().minus(Millis::from_secs(age * 3_600))).to_rfc_3339();
        json!({
            "dag_id": "etl", "dag_run_id": format!("run-{age}"), "run_type": "scheduled", "state": "failed",
            "run_after": due, "end_date": due,
        })
    }));
    let failures = Json(json!({"dag_runs": failures, "total_entries": 6}));
    let no_runs = || Json(json!({"dag_runs": [], "total_entries": 0}));
    let newest_runs = post(failures.clone());
    let list_runs = move |Path(dag): Path<String>| {
        if dag != "~" {
            spend(history_time);
        }
        std::future::ready(if dag == "etl" { failures.clone() } else { no_runs() })
    };
    let airflow = Router::new()
        .route("/api/v2/version", get(Json(json!({"version": "3.1.0"}))))
        .route("/api/v2/monitor/health", get(Json(json!({"scheduler": {"status": "healthy"}}))))
        .route("/api/v2/dags", get(list_dags))
        .route("/api/v2/dags/{dag}/dagRuns", get(list_runs))
        .route("/api/v2/dags/{dag}/dagRuns/list", newest_runs)
        .fallback(no_runs());
    serve(airflow).await
}

fn report(watcher: &EngineReader) -> Report<'_> {
    Report::new(watcher.current.fleet.as_ref().expect("the read has succeeded"), None)
}

fn incident_keys(watcher: &EngineReader) -> Vec<String> {
    watcher.current.incidents().into_iter().map(|incident| incident.key).collect()
}

#[tokio::test]
async fn unread_pipelines_keep_their_pages_and_stay_unknown_until_later_polls_reach_them() {
    let only_etl = [EngineName::default().pipeline_key("etl")];
    let mut earlier = start_watcher(&start_airflow(0, Duration::ZERO).await, EngineMemory::default());
    earlier.read(None).await;

    // All histories together take longer than the timeout for a read.
    let url = start_airflow(320, Duration::from_secs(2)).await;
    let mut watcher = start_watcher(&url, earlier.current.memory.clone());
    assert_eq!(watcher.read(None).await, Endings::new());
    assert_eq!(report(&watcher).summary.page, 0, "etl has not been reached");
    let mut unknown = report(&watcher).summary.unknown;
    assert!(unknown > 200, "{unknown}");
    while unknown > 0 {
        assert_eq!(incident_keys(&watcher), only_etl);
        assert!(watcher.current.memory.incidents.is_paging(&only_etl[0]));
        assert_eq!(watcher.read(None).await, Endings::new());
        let newly_read = unknown - report(&watcher).summary.unknown;
        assert!((1..30).contains(&newly_read), "one poll has read {newly_read}");
        unknown -= newly_read;
    }
    assert_eq!(report(&watcher).summary.page, 1);
}

#[tokio::test]
async fn the_first_read_of_a_large_fleet_finds_its_problems_without_every_history() {
    let url = start_airflow(1_000, Duration::from_secs(2)).await;
    let mut watcher = start_watcher(&url, EngineMemory::default());
    watcher.read(None).await;
    assert_eq!(report(&watcher).summary.unknown, 0);
    assert_eq!(incident_keys(&watcher), [EngineName::default().pipeline_key("etl")]);
}

#[tokio::test]
async fn a_capped_web_page_keeps_every_problem_and_counts_what_it_omits() {
    let mut watcher = start_watcher(&start_airflow(5, Duration::ZERO).await, EngineMemory::default());
    watcher.read(None).await;
    for (limit, omitted) in [(0, 5), (3, 3)] {
        let page = report(&watcher).to_capped_html(limit).into_string();
        assert!(page.contains(">etl<"), "{page}");
        assert_eq!(page.matches(">d000").count(), 5 - omitted);
        assert!(page.contains(&format!("omits {omitted} pipelines")), "{page}");
    }
    assert!(!report(&watcher).to_html().into_string().contains("omits"));
}
