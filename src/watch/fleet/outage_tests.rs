//! Tests when an outage starts, against a mock of Airflow.

use std::{sync::Arc, time::Duration};

use axum::{Json, Router, extract::RawQuery, http::StatusCode, routing::get};
use serde_json::json;
use tokio::net::TcpListener;

use super::{Depth, Fleet, FleetMemory};
use crate::{EngineName, report::EngineMessages};
use quorate_engines::{
    Endpoint, Login,
    airflow::{AirflowApi, reader::AirflowReader},
    reader::Purpose,
};
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};
use quorate_types::{Millis, UnixMillis, Utc};

const DAY: Millis = Millis::from_secs(86_400);

/// Starts a watcher with the stored `memory`. The health endpoint reports `status` and `heartbeat` for the scheduler.
/// `newest_job` is the heartbeat in the list of jobs, which is forbidden without one.
async fn read(
    memory: &FleetMemory,
    status: &str,
    heartbeat: Option<UnixMillis>,
    newest_job: Option<UnixMillis>,
) -> Fleet {
    let heartbeat = heartbeat.map(|time| Utc(time).to_rfc_3339());
    let health = json!({"scheduler": {"status": status, "latest_scheduler_heartbeat": heartbeat}});
    let list_jobs = async move |RawQuery(query): RawQuery| {
        assert_eq!(query.unwrap(), "job_type=SchedulerJob&order_by=-latest_heartbeat&limit=1");
        let to_page = |time| Json(json!({"jobs": [{"latest_heartbeat": Utc(time).to_rfc_3339()}]}));
        newest_job.map(to_page).ok_or(StatusCode::FORBIDDEN)
    };
    let airflow = Router::new()
        .route("/api/v2/monitor/health", get(Json(health)))
        .route("/api/v2/jobs", get(list_jobs))
        .fallback(Json(json!({"dags": [], "total_entries": 0})));
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", socket.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(socket, airflow).into_future());
    let endpoint = Endpoint::new(HttpClient::new(), &url);
    let api = AirflowApi::new(endpoint, Login::Anonymous, Duration::from_secs(60));
    let reader = Arc::new(AirflowReader::new(api));
    let memory = serde_json::from_value(json!(memory)).unwrap();
    let resumed = Fleet::resume(reader, Vec::new(), memory, Depth::Problems, Purpose::Watch, &|_| ());
    resumed.await.expect("the DAGs can be listed")
}

/// Returns the start of the only outage. The pipelines' clocks and the scheduler's page must agree on it.
fn outage_start(fleet: &Fleet) -> UnixMillis {
    let messages = EngineMessages { name: &EngineName::default(), url: "", now: fleet.listed_at };
    let since = messages.about_scheduler(fleet).expect("it is down").since;
    assert_eq!(Vec::from_iter(fleet.memory.outages.iter().map(|outage| outage.start)), [since]);
    since
}

#[tokio::test]
async fn an_outage_without_a_heartbeat_starts_at_the_read_that_finds_it() {
    // The first start, and a start after the watcher was down for a day.
    for previous_listing in [UnixMillis::ZERO, wall_clock().minus(DAY)] {
        let mut memory = FleetMemory::default();
        memory.listed_at = previous_listing;
        let fleet = read(&memory, "unhealthy", None, None).await;
        assert_eq!(outage_start(&fleet), fleet.listed_at);
    }
}

#[tokio::test]
async fn a_first_read_dates_an_outage_by_the_newest_job_and_not_by_an_old_crash() {
    let stopped = wall_clock().minus(Millis::from_secs(20));
    for reported in [None, Some(stopped.minus(DAY))] {
        let fleet = read(&FleetMemory::default(), "unhealthy", reported, Some(stopped)).await;
        assert_eq!(outage_start(&fleet), stopped);
    }
}

#[tokio::test]
async fn a_heartbeat_from_before_the_last_healthy_one_does_not_date_an_outage() {
    let last = wall_clock().minus(Millis::from_secs(20));
    let healthy = read(&FleetMemory::default(), "healthy", Some(last), None).await.memory;

    let crashed = read(&healthy, "unhealthy", Some(last), None).await;
    assert_eq!(outage_start(&crashed), last);

    let stopped = read(&healthy, "unhealthy", Some(last.minus(DAY)), None).await;
    assert_eq!(outage_start(&stopped), stopped.listed_at);
}
