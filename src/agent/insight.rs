//! What a running agent tells of itself over HTTP: `/v1/status`, `/metrics`, `/livez` and `/readyz`.
//!
//! Nothing that the agent does depends on who asks. Invariant: it is ready exactly while enough replicas and its engines answer.
//! An engine answers unless every target of it that was tried has failed.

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

use crate::event::Event;
use quorate_api::{
    entrance::{EntranceMetrics, encode_expiries},
    routes,
};
use quorate_runtime::{
    edge::EdgeState,
    edges::{EdgeStatus, SharedEdge, encode_edges},
};
use quorate_types::{CycleNumber, TargetId};

/// What can be known of a running agent.
#[derive(Clone, Debug)]
pub struct Insight(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The target of an agent that has only one.
    target: Option<TargetId>,
    needed: usize,
    replicas: Vec<SharedEdge>,
    targets: Mutex<BTreeMap<TargetId, (TargetStatus, Option<SharedEdge>)>>,
}

/// One of many targets at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TargetStatus {
    /// The newest plan by which it is what it is, as far as this process knows; zero before there is one.
    pub plan: CycleNumber,
    /// Why nothing is applied; absent before that is known.
    pub idle: Option<String>,
    /// Why it cannot be read or is not served; absent when all is well.
    pub trouble: Option<String>,
}

/// An agent at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AgentStatus {
    /// The product's version.
    pub version: &'static str,
    /// What it changes, if that is one target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetId>,
    /// Whether it can act.
    pub ready: bool,
    /// Why not; empty when it can.
    pub reasons: Vec<String>,
    /// The newest plan by which the target is what it is, as far as this process knows; zero before there is one.
    pub plan: CycleNumber,
    /// Why nothing is applied; absent before that is known.
    pub idle: Option<String>,
    /// The replicas, and the engines.
    pub edges: Vec<EdgeStatus>,
    /// Each of its targets.
    pub targets: BTreeMap<TargetId, TargetStatus>,
}

impl Insight {
    pub(crate) fn new(target: Option<TargetId>, needed: usize, replicas: Vec<SharedEdge>) -> Self {
        Self(Arc::new(Inner { target, needed, replicas, targets: Mutex::default() }))
    }

    /// Adds a target, whose edge has the name of its engine.
    pub(crate) fn add(&self, target: TargetId, edge: SharedEdge) {
        self.targets().insert(target, (TargetStatus::default(), Some(edge)));
    }

    /// Forgets a target that is no longer served.
    pub(crate) fn remove(&self, target: &TargetId) {
        self.targets().remove(target);
    }

    /// Takes what the agent told.
    pub(crate) fn note(&self, target: &TargetId, event: &Event) {
        let mut targets = self.targets();
        let (line, _) = targets.entry(target.clone()).or_default();
        if let Event::Applied { seq, .. } | Event::AlreadyThere { seq, .. } = event {
            line.plan = *seq;
        } else if let Event::Idle { why } = event {
            line.idle = Some(why.clone());
        } else if let Event::NotServed { error } = event {
            line.trouble = Some(error.clone());
        }
    }

    /// How things stand.
    #[must_use]
    pub fn status(&self) -> AgentStatus {
        let Inner { target, needed, replicas, .. } = &*self.0;
        let (mut targets, mut engines) = (BTreeMap::new(), BTreeMap::<String, EdgeStatus>::new());
        let known = self.targets().clone();
        for (name, (mut line, edge)) in known {
            if let Some(edge) = edge.as_ref().map(SharedEdge::status) {
                line.trouble = line.trouble.or_else(|| trouble(&edge));
                engines.entry(edge.name.clone()).and_modify(|engine| join(engine, &edge)).or_insert(edge);
            }
            targets.insert(name, line);
        }
        let answering = replicas.iter().filter(|replica| !replica.is_away()).count();
        let mut reasons = Vec::new();
        if answering < *needed {
            reasons.push(format!("{answering} replicas answer, {needed} are needed"));
        }
        if targets.is_empty() {
            reasons.push("no head has named one of its targets".to_owned());
        }
        for (engine, trouble) in engines.iter().filter_map(|(name, engine)| Some((name, trouble(engine)?))) {
            reasons.push(match target {
                Some(_) => format!("the target cannot be read or changed: {trouble}"),
                None => format!("no target of {engine} can be read or changed: {trouble}"),
            });
        }
        AgentStatus {
            version: env!("CARGO_PKG_VERSION"),
            target: target.clone(),
            ready: reasons.is_empty(),
            reasons,
            plan: targets.values().map(|line| line.plan).max().unwrap_or_default(),
            idle: target.as_ref().and_then(|target| targets.get(target)?.idle.clone()),
            edges: replicas.iter().map(SharedEdge::status).chain(engines.into_values()).collect(),
            targets,
        }
    }

    /// What is served, with the metrics of the entrance.
    pub fn routes(&self, entrance: EntranceMetrics) -> Router {
        let mut registry = Registry::with_prefix("quorate");
        registry.register_collector(Box::new(entrance.clone()));
        registry.register_collector(Box::new(Figures(self.clone(), entrance)));
        let metrics = Router::new().route(routes::METRICS, get(metrics)).with_state(Arc::new(registry));
        Router::new()
            .route(routes::STATUS, get(async |State(insight): State<Self>| Json(insight.status())))
            .route(routes::LIVE, get(async || Json(serde_json::json!({"live": true}))))
            .route(routes::READY, get(ready))
            .with_state(self.clone())
            .merge(metrics)
    }

    fn targets(&self) -> MutexGuard<'_, BTreeMap<TargetId, (TargetStatus, Option<SharedEdge>)>> {
        // Each change is whole by itself, so it is also after a panic.
        self.0.targets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn trouble(edge: &EdgeStatus) -> Option<String> {
    matches!(edge.state, EdgeState::Away | EdgeState::Probing)
        .then(|| edge.trouble.clone().unwrap_or_default())
}

/// Adds a target's edge to that of its engine, which is in the best state of any target that was tried.
fn join(engine: &mut EdgeStatus, target: &EdgeStatus) {
    let (attempts, failures) = (engine.attempts + target.attempts, engine.failures + target.failures);
    if engine.state != EdgeState::Up && target.state != EdgeState::Untried {
        *engine = target.clone();
    }
    (engine.attempts, engine.failures) = (attempts, failures);
}

async fn ready(State(insight): State<Insight>) -> (StatusCode, Json<serde_json::Value>) {
    let AgentStatus { ready, reasons, .. } = insight.status();
    let code = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(serde_json::json!({"ready": ready, "reasons": reasons})))
}

async fn metrics(State(registry): State<Arc<Registry>>) -> Response {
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
struct Figures(Insight, EntranceMetrics);

impl Collector for Figures {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let status = self.0.status();
        let failing = status.targets.values().filter(|line| line.trouble.is_some()).count();
        for (name, help, value) in [
            ("agent_ready", "1 while enough replicas and the target answer", u64::from(status.ready)),
            ("agent_plan", "The newest plan by which the target is what it is", status.plan.number()),
            ("agent_targets", "The agent's targets", status.targets.len() as u64),
            ("agent_targets_failing", "Those that cannot be read or served", failing as u64),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        encode_expiries(&mut encoder, &self.1.expiries())?;
        encode_edges(&mut encoder, &status.edges)
    }
}

#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

#[cfg(test)]
mod tests {
    use super::testing::{ask, insight};
    use crate::event::Event;
    use quorate_documents::{fixtures::target, plan::DesiredState};
    use quorate_runtime::edges::SharedEdge;
    use quorate_types::CycleNumber;

    #[tokio::test]
    async fn an_agent_is_ready_while_enough_replicas_and_its_target_answer() {
        let insight = insight();
        let state = DesiredState::Slots { slots: 3 };
        insight.note(&target(), &Event::AlreadyThere { seq: CycleNumber::new(7), state });
        insight.note(&target(), &Event::Idle { why: "up to date".to_owned() });
        let fails = |edge: &SharedEdge| edge.begin().expect("it may").failed("it is away", None);
        fails(&insight.0.replicas[0]);
        assert_eq!(ask(&insight, "/readyz").await, (200, r#"{"ready":true,"reasons":[]}"#.to_owned()));
        fails(&insight.0.replicas[1]);
        fails(insight.targets()[&target()].1.as_ref().expect("it was added"));
        let (status, body) = ask(&insight, "/readyz").await;
        assert_eq!(status, 503);
        let reasons = ["1 replicas answer, 2 are needed", "the target cannot be read or changed: it is away"];
        assert!(reasons.iter().all(|reason| body.contains(reason)), "{body}");
        assert_eq!(ask(&insight, "/livez").await.0, 200);
        let (_, status) = ask(&insight, "/v1/status").await;
        assert!(status.contains(r#""plan":7,"idle":"up to date""#), "{status}");
        let (_, metrics) = ask(&insight, "/metrics").await;
        for line in ["quorate_agent_ready 0", "quorate_agent_plan 7", "quorate_edge_up{edge=\"r0\"} 0"] {
            assert!(metrics.lines().any(|found| found == line), "{line} is missing in\n{metrics}");
        }
    }
}
