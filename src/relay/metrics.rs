//! Serves `GET /metrics`: the relay's Prometheus metrics, all named `quorate_relay_*`, and those of its
//! listener.
//!
//! Each scrape reads the same data as the status endpoint, so the two cannot disagree. Invariant: label
//! values come from fixed sets and the configured replica names.

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _, text},
    metrics::{
        MetricType,
        counter::ConstCounter,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

use crate::{
    run::RelayStatusSource,
    status::{RelayEndpointStatus, RelayStatus, ReplicaReachability, ReplicaStatus},
};
use quorate_api::{
    listener::{ListenerMetrics, encode_expiries},
    routes,
};
use quorate_runtime::dependencies::encode_dependency_metrics;

/// Returns the router for `GET /metrics`.
pub(crate) fn router(status_source: RelayStatusSource, listener: ListenerMetrics) -> Router {
    let mut registry = Registry::with_prefix("quorate");
    registry.register_collector(Box::new(CommonMetrics {
        listener: listener.clone(),
        status_source: status_source.clone(),
    }));
    registry.register_collector(Box::new(listener));
    registry.sub_registry_with_prefix("relay").register_collector(Box::new(status_source));
    Router::new().route(routes::METRICS, get(serve_metrics)).with_state(Arc::new(registry))
}

async fn serve_metrics(State(registry): State<Arc<Registry>>) -> Response {
    let mut body = String::new();
    match text::encode(&mut body, &registry) {
        Ok(()) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], body).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// The collector of the metrics that replicas also serve under the same names: the listener's expiry times
/// and the state of dependencies.
#[derive(Debug)]
struct CommonMetrics {
    listener: ListenerMetrics,
    status_source: RelayStatusSource,
}

impl Collector for CommonMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        encode_expiries(&mut encoder, &self.listener.credential_expiries())?;
        encode_dependency_metrics(&mut encoder, &self.status_source.dependencies())
    }
}

impl Collector for RelayStatusSource {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let status = self.status();
        encode_endpoint(&status.door, &mut encoder)?;
        encode_queue(&status, &mut encoder)?;
        encode_replicas(&status.replicas, &mut encoder)
    }
}

fn encode_endpoint(
    endpoint: &RelayEndpointStatus,
    encoder: &mut DescriptorEncoder<'_>,
) -> Result<(), std::fmt::Error> {
    let help = "Requests to the ingest endpoint, by outcome";
    let mut requests = encoder.encode_descriptor("requests", help, None, MetricType::Counter)?;
    let RelayEndpointStatus { taken, dropped, refused, overloaded, unwritable } = *endpoint;
    for (answer, count) in [
        ("taken", taken),
        ("dropped", dropped),
        ("refused", refused),
        ("overloaded", overloaded),
        ("unwritable", unwritable),
    ] {
        ConstCounter::new(count).encode(requests.encode_family(&[("answer", answer)])?)?;
    }
    Ok(())
}

fn encode_queue(status: &RelayStatus, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
    let queue = &status.queue;
    for (name, help, value) in [
        ("queue_writable", "1 if the queue accepts writes", u64::from(queue.writable)),
        ("queue_bytes", "Total size of the queue's files in bytes", queue.bytes),
        ("queue_bytes_limit", "Maximum total size of the queue's files in bytes", queue.most_bytes),
        ("queue_segments", "Number of segment files in the queue", queue.segments),
    ] {
        let gauge = ConstGauge::new(value);
        gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
    }
    for (name, help, count) in [
        ("queue_write_failures", "Writes to the queue that failed", queue.failures),
        ("queue_read_failures", "Reads of the queue that failed", queue.read_failures),
    ] {
        let failures = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(count).encode(failures)?;
    }
    Ok(())
}

type ReplicaMetric = (&'static str, &'static str, fn(&ReplicaStatus) -> u64);

fn encode_replicas(
    replicas: &[ReplicaStatus],
    encoder: &mut DescriptorEncoder<'_>,
) -> Result<(), std::fmt::Error> {
    let counters: [ReplicaMetric; 3] = [
        ("sent", "Request bodies that a replica accepted", |replica| replica.sent),
        ("bodies_refused", "Request bodies that a replica permanently rejected", |replica| replica.refused),
        ("retries", "Failed sends that had to be retried", |replica| replica.retries),
    ];
    for (name, help, value) in counters {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for replica in replicas {
            let labels = [("replica", replica.name.as_str())];
            ConstCounter::new(value(replica)).encode(family.encode_family(&labels)?)?;
        }
    }
    let help = "Request bodies dropped before delivery to a replica, by reason";
    let mut family = encoder.encode_descriptor("bodies_dropped", help, None, MetricType::Counter)?;
    for replica in replicas {
        let dropped = &replica.dropped;
        for (reason, count) in [("age", dropped.age), ("bytes", dropped.bytes), ("damage", dropped.damage)] {
            let labels = [("replica", replica.name.as_str()), ("reason", reason)];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    let gauges: [ReplicaMetric; 3] = [
        ("replica_up", "0 if a replica is unreachable", |replica| {
            u64::from(replica.reach != ReplicaReachability::Away)
        }),
        ("lag_bodies", "Request bodies queued for a replica", |replica| replica.lag.bodies),
        ("lag_bytes", "Bytes queued for a replica", |replica| replica.lag.bytes),
    ];
    for (name, help, value) in gauges {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for replica in replicas {
            let labels = [("replica", replica.name.as_str())];
            ConstGauge::new(value(replica)).encode(family.encode_family(&labels)?)?;
        }
    }
    let help = "Age of the oldest request body queued for a replica";
    let mut family = encoder.encode_descriptor("lag_seconds", help, None, MetricType::Gauge)?;
    for replica in replicas {
        let gauge = Gauge::<f64, std::sync::atomic::AtomicU64>::default();
        gauge.set(millis_to_seconds(replica.lag_ms));
        gauge.encode(family.encode_family(&[("replica", replica.name.as_str())])?)?;
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "a display value; ages lie far below 2^53 ms")]
fn millis_to_seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}
