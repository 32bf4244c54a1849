//! Test helpers for an agent's status endpoints.

use axum::{body::Body, http::Request};
use http_body_util::BodyExt as _;
use tower::ServiceExt as _;

use super::AgentStatusHandle;
use quorate_api::listener::ListenerMetrics;
use quorate_documents::fixtures::target;
use quorate_runtime::{circuit_breaker::CircuitBreakerLimits, dependencies::SharedCircuitBreaker};
use quorate_types::Millis;

pub(super) const BREAKER_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::from_secs(60),
    longest: Millis::from_secs(60),
    longest_asked: Millis::ZERO,
};

/// Returns the status handle of an agent that needs two of three replicas.
pub fn sample_status_handle() -> AgentStatusHandle {
    let breaker = |name: &str| SharedCircuitBreaker::new(name, BREAKER_LIMITS);
    let insight = AgentStatusHandle::new(
        Some(target()),
        2,
        crate::pull::Endpoints::watch_for_test(["r0", "r1", "r2"].map(breaker)),
    );
    insight.add_target(target(), breaker("engine"));
    insight
}

pub async fn get_response(insight: &AgentStatusHandle, path: &str) -> (u16, String) {
    let request = Request::get(path).body(Body::empty()).expect("a valid request");
    let answer = insight.routes(ListenerMetrics::default()).oneshot(request).await;
    let answer = answer.expect("a router does not fail");
    let status = answer.status().as_u16();
    let body = answer.into_body().collect().await.expect("it is in memory").to_bytes();
    (status, String::from_utf8(body.to_vec()).expect("it is text"))
}
