//! Tests when a pause ends a page, against mocks of Airflow and of a replica.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use axum::{Json, Router, routing::get};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{Endings, EngineMemory, EngineName, EngineReader, ReplicaAddress};
use quorate_api::routes;
use quorate_engines::{
    EngineAccess,
    reader::{EngineRoute, EngineSource, EngineType},
};
use quorate_explain::remedies::Remedy;
use quorate_paging::Ending;
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};
use quorate_types::{Millis, Utc};

pub(super) async fn serve(router: Router) -> String {
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", socket.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(socket, router).into_future());
    url
}

/// Starts an Airflow whose hourly DAG `etl` has failed for six hours, and returns its URL.
async fn start_airflow(is_paused: Arc<AtomicBool>) -> String {
    let runs = Value::from_iter((1..=6).map(|age| {
        let due = Utc(wall_clock().minus(Millis::from_secs(age * 3_600))).to_rfc_3339();
        json!({
            "dag_id": "etl", "dag_run_id": format!("run-{age}"), "run_type": "scheduled", "state": "failed",
            "run_after": due, "end_date": due,
        })
    }));
    let list_dags = move || {
        let is_paused = is_paused.load(Ordering::SeqCst);
        let dag = json!({"dag_id": "etl", "timetable_summary": "@hourly", "is_paused": is_paused});
        std::future::ready(Json(json!({"dags": [dag], "total_entries": 1})))
    };
    let airflow = Router::new()
        .route("/api/v2/version", get(Json(json!({"version": "3.1.0"}))))
        .route("/api/v2/monitor/health", get(Json(json!({"scheduler": {"status": "healthy"}}))))
        .route("/api/v2/dags", get(list_dags))
        .route("/api/v2/dags/etl/dagRuns", get(Json(json!({"dag_runs": runs, "total_entries": 6}))))
        .fallback(Json(json!({"dag_runs": [], "total_entries": 0})));
    serve(airflow).await
}

async fn start_replica(response: Value) -> ReplicaAddress {
    let url = serve(Router::new().route(routes::REMEDIES, get(Json(response)))).await;
    ReplicaAddress { client: HttpClient::new(), url }
}

pub(super) fn start_watcher(url: &str, memory: EngineMemory) -> EngineReader {
    let access = EngineAccess {
        url: url.to_owned(),
        user: None,
        secret: None,
        ca_file: None,
        header_file: None,
        allows_http: true,
    };
    let source =
        EngineSource { engine: EngineType::Airflow, route: EngineRoute::Url(access), namespace: None };
    EngineReader::new(EngineName::default(), source.open().expect("the URL is valid"), Vec::new(), memory)
}

#[tokio::test]
async fn a_pause_ends_a_page_only_once_it_cannot_be_quorates() {
    let is_paused = Arc::new(AtomicBool::new(false));
    let url = start_airflow(Arc::clone(&is_paused)).await;
    let key = EngineName::default().pipeline_key("etl");
    let mut first = start_watcher(&url, EngineMemory::default());
    first.read(None).await;
    assert!(first.current.memory.incidents.is_paging(&key));
    is_paused.store(true, Ordering::SeqCst);
    let restart = || start_watcher(&url, first.current.memory.clone());
    let ended = Endings::from([(key.clone(), Ending::Paused)]);
    assert_eq!(restart().read(None).await, ended, "without a replica, quorate pauses nothing");

    let etl = Remedy { pipeline: "etl".to_owned(), ..Remedy::default() };
    let possible = Remedy { may_pause_until: Some(wall_clock()), ..etl.clone() };
    let confirmed = Remedy { paused_at: Some(wall_clock()), ..etl };
    let mut watcher = restart();
    let before_pause = wall_clock().minus(Millis::from_secs(1));
    let later = wall_clock().plus(Millis::from_secs(3_600));
    for response in [
        json!("starting"),
        json!({"remedies": []}),
        json!({"remedies": [], "as_of": before_pause}),
        json!({"remedies": [possible], "as_of": later}),
    ] {
        assert_eq!(watcher.read(Some(&start_replica(response).await)).await, Endings::new());
    }
    let mut by_quorate = start_watcher(&url, watcher.current.memory.clone());
    // Agreed time lags, so it is compared with the first read that saw the pause, and not with the newest.
    let replica = start_replica(json!({"remedies": [], "as_of": wall_clock()})).await;
    assert_eq!(watcher.read(Some(&replica)).await, ended);

    let replica = start_replica(json!({"remedies": [confirmed]})).await;
    assert_eq!(by_quorate.read(Some(&replica)).await, Endings::new());
    let page = by_quorate.current.incidents().into_iter().find(|incident| incident.key == key);
    assert_eq!(page.expect("it is open").message.title, "Airflow DAG etl was paused by quorate");
}
