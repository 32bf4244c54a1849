//! A mock engine that posts one gauge to every replica's ingest endpoint at a fixed interval.
//!
//! Every replica receives the same bytes, as if one collector fanned them out. Invariant: the thread stops
//! when its handle is dropped.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use serde_json::json;

use super::http;
use quorate_runtime::clock::wall_clock;

/// The interval between telemetry posts. A test cluster's 0.5 s window contains several posts.
const POST_INTERVAL: Duration = Duration::from_millis(100);

/// A mock engine that posts the number of tasks waiting for a slot in the pool.
#[derive(Debug)]
pub(crate) struct MockTelemetryEngine {
    waiting: Arc<AtomicI64>,
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl MockTelemetryEngine {
    /// Starts posting to the given ingest endpoints, with a backlog of zero.
    pub(crate) fn start(endpoints: Vec<SocketAddr>) -> Self {
        let (waiting, stopped) = (Arc::new(AtomicI64::new(0)), Arc::new(AtomicBool::new(false)));
        let (level, end) = (Arc::clone(&waiting), Arc::clone(&stopped));
        let thread = std::thread::spawn(move || {
            while !end.load(Ordering::Relaxed) {
                let body = gauge_body(level.load(Ordering::Relaxed));
                for endpoint in &endpoints {
                    // A replica that is down misses the sample, as the tests intend.
                    http::post_best_effort(*endpoint, "/v1/metrics", &body);
                }
                std::thread::sleep(POST_INTERVAL);
            }
        });
        Self { waiting, stopped, thread: Some(thread) }
    }

    /// Sets the number of waiting tasks, starting with the next post.
    pub(crate) fn set_backlog(&self, tasks: i64) {
        self.waiting.store(tasks, Ordering::Relaxed);
    }
}

impl Drop for MockTelemetryEngine {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Ignore the result: the thread does not panic, and the test may already be panicking.
            let _ = thread.join();
        }
    }
}

/// Returns an OTLP request with one point for the current time.
pub(crate) fn gauge_body(waiting: i64) -> Vec<u8> {
    let attribute = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let nanos = u128::from(wall_clock().as_millis()) * 1_000_000;
    let point = json!({
        "attributes": [attribute("pool_name", "extract_pool")],
        "timeUnixNano": nanos.to_string(),
        "asInt": waiting.to_string(),
    });
    let metric = json!({"name": "airflow.pool.scheduled_slots", "gauge": {"dataPoints": [point]}});
    let request = json!({"resourceMetrics": [{
        "resource": {"attributes": [attribute("service.name", "airflow")]},
        "scopeMetrics": [{"metrics": [metric]}],
    }]});
    request.to_string().into_bytes()
}
