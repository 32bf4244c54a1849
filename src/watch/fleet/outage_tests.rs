//! Tests when an outage starts, against a mock of Airflow.

use std::{sync::Arc, time::Duration};

use axum::{Json, Router, routing::get};
use serde_json::json;
use tokio::net::TcpListener;

use super::{Depth, Fleet, FleetMemory};
use quorate_engines::{
    Endpoint, Login,
    airflow::{AirflowApi, reader::AirflowReader},
    reader::Purpose,
};
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};
use quorate_types::{Millis, UnixMillis};

#[tokio::test]
async fn an_outage_without_a_heartbeat_starts_at_the_read_that_finds_it() {
    let health = json!({"scheduler": {"status": "unhealthy", "latest_scheduler_heartbeat": null}});
    let airflow = Router::new()
        .route("/api/v2/monitor/health", get(Json(health)))
        .fallback(Json(json!({"dags": [], "total_entries": 0})));
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", socket.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(socket, airflow).into_future());
    let endpoint = Endpoint::new(HttpClient::new(), &url);
    let api = AirflowApi::new(endpoint, Login::Anonymous, Duration::from_secs(60));

    // The first start, and a start after the watcher was down for a day.
    for previous_listing in [UnixMillis::ZERO, wall_clock().minus(Millis::from_secs(86_400))] {
        let reader = Arc::new(AirflowReader::new(api.clone()));
        let mut memory = FleetMemory::default();
        memory.listed_at = previous_listing;
        let resumed = Fleet::resume(reader, Vec::new(), memory, Depth::Problems, Purpose::Watch, &|_| ());
        let fleet = resumed.await.expect("the DAGs can be listed");
        let starts = Vec::from_iter(fleet.memory.outages.iter().map(|outage| outage.start));
        assert_eq!(starts, [fleet.listed_at]);
    }
}
