//! The relay's status, served as JSON at `GET /v1/status` and shown on the command line.
//!
//! Each request reads the same data as the metrics. Invariant: the status contains no text from telemetry.

use serde::Serialize;

use crate::queue::{DroppedBodies, Lag};
use quorate_runtime::dependencies::DependencyStatus;
use quorate_types::UnixMillis;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaReachability {
    /// Nothing has been sent to the replica yet.
    #[default]
    Untried,
    /// The replica responded to the last request.
    Up,
    /// The replica did not respond to the last request, or is rejecting the requests of all clients.
    Away,
}

/// The relay's status for one replica. Counters start at zero when the relay starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReplicaStatus {
    pub name: String,
    /// The URL of the replica's ingest endpoint.
    pub address: String,
    /// Whether the replica is reachable.
    pub reach: ReplicaReachability,
    /// The time of the next retry. Absent while the replica is reachable.
    pub next_try_ms: Option<UnixMillis>,
    /// The most recent error: a connection failure, or the status with which the replica rejected a request.
    pub trouble: Option<String>,
    /// The backlog queued for the replica.
    pub lag: Lag,
    /// The age of the oldest queued body in milliseconds, or 0 if there is none.
    pub lag_ms: u64,
    /// The number of bodies that the replica accepted.
    pub sent: u64,
    /// The number of bodies that the replica permanently rejected.
    pub refused: u64,
    /// The number of failed sends that had to be retried.
    pub retries: u64,
    /// The number of bodies dropped before delivery, by reason.
    pub dropped: DroppedBodies,
    /// The number of clients in backoff because the replica has no capacity for them.
    pub postponed: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct QueueHealth {
    /// Whether the queue accepts new bodies.
    pub writable: bool,
    /// The reason why the queue is not writable, if any.
    pub trouble: Option<String>,
    /// The total size of the queue's files in bytes.
    pub bytes: u64,
    /// The maximum total size of the queue's files in bytes.
    pub most_bytes: u64,
    pub segments: u64,
    /// The age in milliseconds after which an undelivered body is dropped.
    pub max_age_ms: u64,
    pub failures: u64,
    pub read_failures: u64,
    /// The most recent file range that was skipped as unreadable.
    pub unreadable: Option<String>,
}

/// The number of requests to the relay's ingest endpoint, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RelayEndpointStatus {
    /// Requests that were made durable and acknowledged.
    pub taken: u64,
    /// Requests with traces or logs, which are acknowledged and then dropped.
    pub dropped: u64,
    /// Requests rejected as invalid or too large.
    pub refused: u64,
    /// Requests rejected because too many were already pending.
    pub overloaded: u64,
    /// Requests rejected because the queue is not writable.
    pub unwritable: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RelayStatus {
    /// The request counters of the ingest endpoint.
    pub door: RelayEndpointStatus,
    pub queue: QueueHealth,
    /// The status of each replica, in configuration order.
    pub replicas: Vec<ReplicaStatus>,
    /// The circuit breaker state of each replica and, if a topic is read, of Kafka.
    pub edges: Vec<DependencyStatus>,
}
