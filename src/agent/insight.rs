//! The HTTP status endpoints of a running agent: `/v1/status`, `/metrics`, `/livez` and `/readyz`.
//!
//! Requests to them do not affect the agent's behavior. Invariant: the agent is ready if and only if enough
//! replicas and all of its engines respond. An engine counts as responding unless every one of its targets
//! that was tried has failed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use axum::{
    Json, Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _, text},
    metrics::{MetricType, gauge::ConstGauge},
    registry::Registry,
};
use serde::Serialize;

use crate::event::AgentEvent;
use crate::pull::Endpoints;
use quorate_api::{
    listener::{ListenerMetrics, encode_expiries},
    routes,
};
use quorate_runtime::{
    circuit_breaker::DependencyState,
    dependencies::{DependencyStatus, SharedCircuitBreaker, encode_dependency_metrics},
};
use quorate_types::{CycleNumber, TargetId};
use tokio::sync::watch;

#[derive(Clone, Debug)]
pub struct AgentStatusHandle(Arc<SharedAgentStatus>);

#[derive(Debug)]
struct SharedAgentStatus {
    /// The target of a single-target agent.
    target: Option<TargetId>,
    needed: usize,
    replicas: watch::Receiver<Arc<Endpoints>>,
    targets: Mutex<BTreeMap<TargetId, (AgentTargetStatus, Option<SharedCircuitBreaker>)>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AgentTargetStatus {
    /// The latest plan that this process applied to the target or found already in effect. Zero if there is
    /// none.
    pub plan: CycleNumber,
    /// The reason why the agent is idle for this target, or `None` if that is not known yet.
    pub idle: Option<String>,
    /// The reason why the target cannot be read or is not served, or `None` if it is healthy.
    pub trouble: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AgentStatus {
    pub version: &'static str,
    /// The target of a single-target agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetId>,
    /// Whether the agent can apply plans.
    pub ready: bool,
    /// The reasons why the agent is not ready. Empty if it is ready.
    pub reasons: Vec<String>,
    /// The latest plan that this process applied or found already in effect. Zero if there is none.
    pub plan: CycleNumber,
    /// The reason why the agent is idle, or `None` if that is not known yet.
    pub idle: Option<String>,
    /// The status of the agent's dependencies: the replicas and the engines.
    pub edges: Vec<DependencyStatus>,
    pub targets: BTreeMap<TargetId, AgentTargetStatus>,
}

impl AgentStatusHandle {
    pub(crate) fn new(
        target: Option<TargetId>,
        needed: usize,
        replicas: watch::Receiver<Arc<Endpoints>>,
    ) -> Self {
        Self(Arc::new(SharedAgentStatus { target, needed, replicas, targets: Mutex::default() }))
    }

    /// Adds a target with its circuit breaker, which is named after the target's engine.
    pub(crate) fn add_target(&self, target: TargetId, dependency: SharedCircuitBreaker) {
        self.lock_targets().insert(target, (AgentTargetStatus::default(), Some(dependency)));
    }

    /// Removes a target that is no longer served.
    pub(crate) fn remove_target(&self, target: &TargetId) {
        self.lock_targets().remove(target);
    }

    /// Updates the target's status with the plan, idle reason or error in `event`. Other events change
    /// nothing.
    pub(crate) fn record_event(&self, target: &TargetId, event: &AgentEvent) {
        let mut targets = self.lock_targets();
        let (target_status, _breaker) = targets.entry(target.clone()).or_default();
        if let AgentEvent::Applied { seq, .. } | AgentEvent::AlreadyThere { seq, .. } = event {
            target_status.plan = *seq;
        } else if let AgentEvent::Idle { why } = event {
            target_status.idle = Some(why.clone());
        } else if let AgentEvent::NotServed { error } = event {
            target_status.trouble = Some(error.clone());
        }
    }

    /// Returns a snapshot of the agent's readiness, its dependencies and its targets.
    #[must_use]
    pub fn status(&self) -> AgentStatus {
        let SharedAgentStatus { target, needed, replicas, .. } = &*self.0;
        let (targets, engines) = self.target_and_engine_statuses();
        let replicas: Vec<SharedCircuitBreaker> = replicas.borrow().breakers().cloned().collect();
        let responding = replicas.iter().filter(|replica| !replica.is_down()).count();
        let mut reasons = Vec::new();
        if responding < *needed {
            reasons.push(format!("{responding} replicas are responding, {needed} are needed"));
        }
        if targets.is_empty() {
            reasons.push("no head has listed any of the agent's targets yet".to_owned());
        }
        for (engine, status) in &engines {
            let Some(failure) = error_if_down(status) else { continue };
            // `target` is set only in an agent that serves a single target.
            reasons.push(match target {
                Some(_) => format!("the target cannot be read or changed: {failure}"),
                None => format!("no target of {engine} can be read or changed: {failure}"),
            });
        }
        AgentStatus {
            version: env!("CARGO_PKG_VERSION"),
            target: target.clone(),
            ready: reasons.is_empty(),
            reasons,
            plan: targets.values().map(|target_status| target_status.plan).max().unwrap_or_default(),
            idle: target.as_ref().and_then(|target| targets.get(target)?.idle.clone()),
            edges: replicas.iter().map(SharedCircuitBreaker::status).chain(engines.into_values()).collect(),
            targets,
        }
    }

    /// Returns the status of each target, and the status of each engine by its name.
    fn target_and_engine_statuses(
        &self,
    ) -> (BTreeMap<TargetId, AgentTargetStatus>, BTreeMap<String, DependencyStatus>) {
        let mut targets = BTreeMap::new();
        let mut engines = BTreeMap::<String, DependencyStatus>::new();
        let snapshot = self.lock_targets().clone();
        for (name, (mut target_status, dependency)) in snapshot {
            // Each target has its own circuit breaker. They are merged into one status for each engine.
            if let Some(dependency) = dependency.as_ref().map(SharedCircuitBreaker::status) {
                // An error that keeps the target from being served takes precedence over its engine's.
                target_status.trouble = target_status.trouble.or_else(|| error_if_down(&dependency));
                engines
                    .entry(dependency.name.clone())
                    .and_modify(|engine| merge_into_engine(engine, &dependency))
                    .or_insert(dependency);
            }
            targets.insert(name, target_status);
        }

        (targets, engines)
    }

    /// Returns the router for the status endpoints. `/metrics` also includes the HTTP listener's metrics.
    pub fn routes(&self, listener: ListenerMetrics) -> Router {
        let mut registry = Registry::with_prefix("quorate");
        registry.register_collector(Box::new(listener.clone()));
        registry.register_collector(Box::new(AgentMetricsCollector { agent: self.clone(), listener }));
        let metrics = Router::new().route(routes::METRICS, get(serve_metrics)).with_state(Arc::new(registry));
        Router::new()
            .route(routes::STATUS, get(async |State(insight): State<Self>| Json(insight.status())))
            .route(routes::LIVE, get(async || Json(serde_json::json!({"live": true}))))
            .route(routes::READY, get(serve_readiness))
            .with_state(self.clone())
            .merge(metrics)
    }

    fn lock_targets(
        &self,
    ) -> MutexGuard<'_, BTreeMap<TargetId, (AgentTargetStatus, Option<SharedCircuitBreaker>)>> {
        // Every update leaves the map consistent, so a poisoned lock is safe to use.
        self.0.targets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn error_if_down(dependency: &DependencyStatus) -> Option<String> {
    matches!(dependency.state, DependencyState::Away | DependencyState::Probing)
        .then(|| dependency.trouble.clone().unwrap_or_default())
}

/// Merges a target's circuit breaker status into the status of its engine. The engine counts as up if any of
/// its targets is up. Targets that the agent has not tried to access are ignored.
fn merge_into_engine(engine: &mut DependencyStatus, target: &DependencyStatus) {
    let attempts = engine.attempts + target.attempts;
    let failures = engine.failures + target.failures;
    if engine.state != DependencyState::Up && target.state != DependencyState::Untried {
        *engine = target.clone();
    }
    engine.attempts = attempts;
    engine.failures = failures;
}

async fn serve_readiness(State(insight): State<AgentStatusHandle>) -> (StatusCode, Json<serde_json::Value>) {
    let AgentStatus { ready, reasons, .. } = insight.status();
    let code = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(serde_json::json!({"ready": ready, "reasons": reasons})))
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

#[derive(Debug)]
struct AgentMetricsCollector {
    agent: AgentStatusHandle,
    listener: ListenerMetrics,
}

impl Collector for AgentMetricsCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let status = self.agent.status();
        let failing_targets =
            status.targets.values().filter(|target_status| target_status.trouble.is_some()).count();
        for (name, help, value) in [
            (
                "agent_ready",
                "1 if enough replicas and the target are responding, otherwise 0",
                u64::from(status.ready),
            ),
            (
                "agent_plan",
                "Sequence number of the latest plan that is in effect on the target",
                status.plan.number(),
            ),
            (
                "agent_targets",
                "Number of targets that the agent is responsible for",
                status.targets.len() as u64,
            ),
            (
                "agent_targets_failing",
                "Number of targets that cannot be read or served",
                failing_targets as u64,
            ),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        encode_expiries(&mut encoder, &self.listener.credential_expiries())?;
        encode_dependency_metrics(&mut encoder, &status.edges)
    }
}

#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

#[cfg(test)]
mod tests {
    use super::testing::{get_response, sample_status_handle};
    use crate::event::AgentEvent;
    use quorate_documents::{fixtures::target, plan::DesiredState};
    use quorate_runtime::dependencies::SharedCircuitBreaker;
    use quorate_types::CycleNumber;

    #[tokio::test]
    async fn an_agent_is_ready_while_enough_replicas_and_its_target_respond() {
        let insight = sample_status_handle();
        let state = DesiredState::Slots { slots: 3 };
        insight.record_event(&target(), &AgentEvent::AlreadyThere { seq: CycleNumber::new(7), state });
        insight.record_event(&target(), &AgentEvent::Idle { why: "up to date".to_owned() });
        let fails = |dependency: &SharedCircuitBreaker| {
            dependency
                .try_start()
                .expect("the circuit breaker allows an attempt")
                .record_failure("it is down", None);
        };
        fails(insight.0.replicas.borrow().breakers().next().expect("there are three"));
        assert_eq!(
            get_response(&insight, "/readyz").await,
            (200, r#"{"ready":true,"reasons":[]}"#.to_owned())
        );
        fails(insight.0.replicas.borrow().breakers().nth(1).expect("there are three"));
        fails(insight.lock_targets()[&target()].1.as_ref().expect("it was added"));
        let (status, body) = get_response(&insight, "/readyz").await;
        assert_eq!(status, 503);
        let reasons =
            ["1 replicas are responding, 2 are needed", "the target cannot be read or changed: it is down"];
        assert!(reasons.iter().all(|reason| body.contains(reason)), "{body}");
        assert_eq!(get_response(&insight, "/livez").await.0, 200);
        let (_, status) = get_response(&insight, "/v1/status").await;
        assert!(status.contains(r#""plan":7,"idle":"up to date""#), "{status}");
        let (_, metrics) = get_response(&insight, "/metrics").await;
        for line in ["quorate_agent_ready 0", "quorate_agent_plan 7", "quorate_edge_up{edge=\"r0\"} 0"] {
            assert!(metrics.lines().any(|found| found == line), "{line} is missing in\n{metrics}");
        }
    }
}
