//! Measures one agent when all of its targets get a plan at once and its engine takes 100 ms per request.
//!
//! The agent runs as a separate process with default settings. Invariant: a plan counts as applied only once
//! the engine has been changed.

use std::{collections::BTreeMap, fmt, io, path::Path, process::Stdio, time::Duration};

use axum::{
    Json, Router,
    http::{Method, Uri},
};
use serde::Serialize;
use serde_json::json;
use tokio::{
    net::TcpListener,
    process::{Child, Command},
    sync::watch,
    task::JoinSet,
};

use super::{
    FleetBenchConfig, FleetError,
    cluster::{FleetCluster, reports_due_at},
    load::{FleetSize, HIGH_BACKLOG, backlog_requests},
};
use crate::ProcessUsage;
use quorate_dev::ReadyInfo;
use quorate_runtime::{clock::wall_clock, lifecycle::EXIT_WITH_PARENT_ENV};
use quorate_types::{Millis, UnixMillis};

/// The interval between checks for the last receipt.
const POLL_INTERVAL: Millis = Millis::new(100);

const ENGINE_LATENCY: Duration = Duration::from_millis(100);

const PLAN_AND_RECEIPT_TIMEOUT: Millis = Millis::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct AgentCost {
    /// The number of targets that the agent serves, each with a plan.
    pub targets: usize,
    /// The number of targets that the agent changed.
    pub applied: usize,
    /// The time from the first plan that any replica logged to the last change.
    pub applied_ms: u64,
    /// The number of logged receipts.
    pub receipts: usize,
    /// The highest number of concurrent requests at the engine.
    pub requests_at_once: usize,
    pub peak_bytes: u64,
}

/// The state of a mock engine whose pools have one slot, or two once they have been changed.
#[derive(Default)]
struct BenchEngine {
    changed: BTreeMap<String, UnixMillis>,
    requests: usize,
    most_requests: usize,
}

/// Returns a mock engine that responds after [`ENGINE_LATENCY`]. Each path is a pool with one slot, until a
/// PUT sets it to two.
fn routes(engine: watch::Sender<BenchEngine>) -> Router {
    Router::new().fallback(async move |method: Method, uri: Uri, body: String| {
        engine.send_modify(|engine| {
            // `requests` counts those in flight, and `most_requests` is its peak.
            engine.requests += 1;
            engine.most_requests = engine.most_requests.max(engine.requests);
        });
        tokio::time::sleep(ENGINE_LATENCY).await;
        engine.send_modify(|engine| {
            engine.requests -= 1;
            if method == Method::PUT && body == "2" {
                engine.changed.insert(uri.path().to_owned(), wall_clock());
            }
        });
        let slots = if engine.borrow().changed.contains_key(uri.path()) { 2 } else { 1 };
        Json(json!({"slots": slots}))
    })
}

/// Triggers a plan for each of `targets` pools, and measures how one agent applies them to a mock engine.
pub(super) async fn measure_agent(
    setting: &FleetBenchConfig,
    targets: usize,
) -> Result<AgentCost, FleetError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(FleetError::Agent)?;
    let url = format!("http://{}/{{target.pool}}", listener.local_addr().map_err(FleetError::Agent)?);
    let engine = watch::Sender::<BenchEngine>::default();
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, routes(engine.clone())).into_future());
    let port_range = 0;
    FleetCluster::measure_on_new_cluster(
        setting,
        "agent",
        port_range,
        FleetSize::with_pool_count(targets),
        async |fleet| {
            let mut agent =
                spawn_agent(&setting.folder.join("agent"), &fleet.info, &url).map_err(FleetError::Agent)?;
            let window = FleetCluster::next_window();
            let queues_per_pool = 1;
            fleet.post(&mut backlog_requests(0..targets, queues_per_pool, HIGH_BACKLOG), window).await?;
            let replicas = fleet.info.replicas.len();
            // Every replica logs each target's receipt.
            while fleet.events.receipts < targets * replicas
                && wall_clock() < reports_due_at(window).plus(PLAN_AND_RECEIPT_TIMEOUT)
            {
                fleet.wait(wall_clock().plus(POLL_INTERVAL)).await;
            }
            let peak_bytes = ProcessUsage::read_for_process(agent.id().unwrap_or_default())?.peak_bytes;
            agent.kill().await.map_err(FleetError::Agent)?;
            let engine = engine.borrow();
            let first_logged = fleet.events.first_logged.ok_or(FleetError::NoPlans)?;
            let last_change = engine.changed.values().max();
            Ok(AgentCost {
                targets,
                applied: engine.changed.len(),
                applied_ms: last_change.map_or(0, |last| last.since(first_logged).as_millis()),
                receipts: fleet.events.receipts / replicas,
                requests_at_once: engine.most_requests,
                peak_bytes,
            })
        },
    )
    .await
}

/// Writes the configuration of an agent for the mock engine at `url`, and starts the agent.
fn spawn_agent(directory: &Path, cluster: &ReadyInfo, url: &str) -> io::Result<Child> {
    let requests = format!(
        r#"
read = {{ method = "GET", url = "{url}" }}
state = {{ slots = "/slots" }}
set = {{ method = "PUT", url = "{url}", body = "{{slots}}" }}
"#
    );
    let file = r#"
key_file = "agent.key"
state_dir = "state"
engine = [{ name = "bench", target = [{ id = "bench/pool/{pool}", http_file = "engine.toml" }] }]
"#;
    std::fs::write(directory.join("engine.toml"), requests)?;
    std::fs::write(directory.join("agent.toml"), file)?;
    Command::new(std::env::current_exe()?)
        .args(["agent", "run", "--replica", &cluster.replicas.join(","), "--root"])
        .arg(&cluster.root)
        .arg("--config")
        .arg(directory.join("agent.toml"))
        .env_clear()
        .env(EXIT_WITH_PARENT_ENV, "1")
        .stdin(Stdio::piped())
        .stdout(std::fs::File::create(directory.join("agent.log"))?)
        .kill_on_drop(true)
        .spawn()
}

impl fmt::Display for AgentCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { applied, applied_ms, receipts, requests_at_once, peak_bytes, .. } = self;
        write!(
            f,
            "{applied} plans applied within {applied_ms} ms after the first was logged, {receipts} \
                 receipts, {requests_at_once} concurrent requests, peak memory {} MB",
            peak_bytes / 1_000_000
        )
    }
}
