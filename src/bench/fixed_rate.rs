//! An open-loop benchmark of the ingest endpoint. Requests are sent at a fixed rate, whether or not earlier
//! ones have completed.
//!
//! Each request resembles what a task's process posts on exit: a few points over one connection. Rejected and
//! accepted requests are measured separately, and nothing is retried. Invariant: there are results only if
//! every request got status 200 or 429, or got no response.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::http::StatusCode;
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    Quantiles,
    ingest::{EndpointProcess, IngestBenchError, PROTOBUF_CONTENT_TYPE, RESPONSE_LIMITS, RequestBodies},
    quantiles::Durations,
};
use quorate_runtime::{clock, http::client::HttpClient};

/// The maximum number of concurrent connections, which is slightly below the server's limit. Below this
/// maximum, the benchmark opens one connection for every 10 requests per second, so that no request has to
/// wait for an earlier one's response.
const MAX_CONNECTIONS: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct FixedRateBenchResults {
    /// The name of this benchmark in JSON output. Always `paced`.
    pub what: &'static str,
    pub points_per_request: usize,
    /// The target number of requests per second.
    pub due_per_second: u32,
    /// The achieved number of requests per second. It is lower than the target if this machine could not keep
    /// up.
    pub sent_per_second: f64,
    /// The latency of accepted requests, from sending to the complete response.
    pub taken: Quantiles,
    /// The latency of requests that were rejected with status 429.
    pub turned_away: Quantiles,
    /// The number of requests that got no response.
    pub failed: u64,
    /// The peak memory of the endpoint's process, in bytes.
    pub peak_bytes: u64,
}

impl fmt::Display for FixedRateBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = (self.taken.count + self.turned_away.count).max(1);
        #[expect(clippy::cast_precision_loss, reason = "a bench's requests are far below 2^52")]
        let percent_of_all = |quantiles: &Quantiles| 100.0 * quantiles.count as f64 / all as f64;
        let millis = |micros: u32| f64::from(micros) / 1e3;
        write!(
            f,
            "{} points per request, {} requests/s scheduled, {:.0} requests/s sent:",
            self.points_per_request, self.due_per_second, self.sent_per_second
        )?;
        for (status, quantiles) in [("200", &self.taken), ("429", &self.turned_away)] {
            if quantiles.count > 0 {
                let share = percent_of_all(quantiles);
                let p50 = millis(quantiles.p50_us);
                let p99 = millis(quantiles.p99_us);
                let max = millis(quantiles.max_us);
                write!(f, " {share:.1} % {status} (p50 {p50:.2} ms, p99 {p99:.2} ms, max {max:.1} ms),")?;
            }
        }
        write!(
            f,
            " {} requests without a response, peak memory {} MB",
            self.failed,
            self.peak_bytes / 1_000_000
        )
    }
}

/// Posts at a fixed rate to an ingest endpoint in a child process.
pub async fn measure_fixed_rate(
    measure: Duration,
    due_per_second: u32,
    points_per_metric: usize,
) -> Result<FixedRateBenchResults, IngestBenchError> {
    let endpoint = EndpointProcess::start().await?;
    let bodies = RequestBodies::new(points_per_metric);
    // One connection for every 10 requests per second, so that no request waits for an earlier response.
    let connections = usize::try_from(due_per_second / 10).unwrap_or(usize::MAX).clamp(1, MAX_CONNECTIONS);
    let schedule = RequestSchedule {
        started_at: Instant::now(),
        interval: Duration::from_secs(1) / due_per_second,
        requests: u64::from(due_per_second) * measure.as_secs(),
        next: Arc::default(),
    };
    let clients: Vec<_> = (0..connections)
        .map(|_| tokio::spawn(post_on_schedule(endpoint.url.clone(), bodies.clone(), schedule.clone())))
        .collect();
    let mut sent = RequestLatencies::default();
    for client in clients {
        let client_latencies = client.await.map_err(|_| {
            EndpointProcess::endpoint_process_error("was not measured because a client task failed")
        })??;
        sent.accepted.extend(client_latencies.accepted);
        sent.rejected.extend(client_latencies.rejected);
        sent.failed += client_latencies.failed;
    }
    let elapsed = schedule.started_at.elapsed();
    let peak_bytes = endpoint.usage()?.peak_bytes;
    endpoint.stop().await?;
    #[expect(clippy::cast_precision_loss, reason = "a bench's requests are far below 2^52")]
    let sent_per_second = schedule.requests as f64 / elapsed.as_secs_f64();
    Ok(FixedRateBenchResults {
        what: "paced",
        points_per_request: bodies.points_per_request(),
        due_per_second,
        sent_per_second,
        taken: sent.accepted.quantiles(),
        turned_away: sent.rejected.quantiles(),
        failed: sent.failed,
        peak_bytes,
    })
}

#[derive(Clone)]
struct RequestSchedule {
    started_at: Instant,
    interval: Duration,
    requests: u64,
    next: Arc<AtomicU64>,
}

impl RequestSchedule {
    /// Reserves the next request for the caller to send, and returns the request's number and scheduled time.
    /// Returns `None` once all requests are reserved.
    fn reserve_next_request(&self) -> Option<(u64, Instant)> {
        let number = self.next.fetch_add(1, Relaxed);
        let after = self.interval.saturating_mul(u32::try_from(number).unwrap_or(u32::MAX));
        (number < self.requests).then(|| (number, self.started_at + after))
    }
}

#[derive(Debug, Default)]
struct RequestLatencies {
    accepted: Durations,
    rejected: Durations,
    failed: u64,
}

/// Sends requests from the shared schedule over one connection, each when it is due, and returns their
/// latencies.
async fn post_on_schedule(
    url: String,
    mut bodies: RequestBodies,
    schedule: RequestSchedule,
) -> Result<RequestLatencies, IngestBenchError> {
    // A separate client has its own connection.
    let client = HttpClient::new();
    let mut sent = RequestLatencies::default();
    while let Some((number, due)) = schedule.reserve_next_request() {
        tokio::time::sleep_until(due).await;
        let request = usize::try_from(number).unwrap_or_default();
        let body = bodies.body_at(request, clock::wall_clock()).to_vec();
        let began = Instant::now();
        match client
            .post(&url, PROTOBUF_CONTENT_TYPE, body, RESPONSE_LIMITS)
            .await
            .map(|answer| answer.status)
        {
            Ok(StatusCode::OK) => sent.accepted.add(began.elapsed()),
            Ok(StatusCode::TOO_MANY_REQUESTS) => sent.rejected.add(began.elapsed()),
            Ok(status) => {
                return Err(IngestBenchError::NotCounted(format!(
                    "the ingest endpoint responded with {status}"
                )));
            }
            Err(_) => sent.failed += 1,
        }
    }
    Ok(sent)
}
