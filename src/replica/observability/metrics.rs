//! `GET /metrics`: the replica's Prometheus metrics, all named `quorate_*`.
//!
//! The `counters` module counts the changes that the fold makes. All other values
//! are read at scrape time from the same sources as the status, so the two cannot disagree.
//!
//! Invariant: labels come from closed sets and the committee, never from telemetry or clients.

mod conduct;
mod counters;
mod problems;
mod sources;
mod status;

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use prometheus_client::{encoding::text, registry::Registry};

use self::problems::ProblemMetrics;
use crate::status::problems::SharedProblems;
use quorate_api::routes;

pub use self::{counters::Metrics, sources::MetricSources};

/// Returns the router for `GET /metrics`.
pub fn router(metrics: &Metrics, sources: MetricSources) -> Router {
    let mut registry = Registry::with_prefix("quorate");
    metrics.register(&mut registry);
    registry.register_collector(Box::new(sources.entrance.clone()));
    let problems = ProblemMetrics { problems: metrics.problems.clone(), status: sources.status.clone() };
    registry.register_collector(Box::new(problems));
    registry.register_collector(Box::new(sources));
    Router::new()
        .route(routes::METRICS, get(serve_metrics))
        .with_state((Arc::new(registry), metrics.problems.clone()))
}

#[cfg(test)]
pub(crate) fn describe(document: &mut crate::api::OpenApiBuilder) {
    let text = serde_json::json!({"application/openmetrics-text": {"schema": {"type": "string"}}});
    document.get("/metrics", "Metrics for Prometheus").add_response(
        200,
        "The metrics listed in docs/metrics.md",
        text,
    );
}

/// Serves the metrics, and records that a monitoring system scrapes them and so could raise alerts.
async fn serve_metrics(
    State((registry, problems)): State<(Arc<Registry>, SharedProblems)>,
    headers: axum::http::HeaderMap,
) -> Response {
    // quorate's own commands read the metrics too, but raise no alerts.
    if !headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"quorate/")) {
        problems.record_scrape();
    }
    let mut body = String::new();
    match text::encode(&mut body, &registry) {
        Ok(()) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], body).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests;
