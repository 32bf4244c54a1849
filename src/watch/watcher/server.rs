//! A watcher's HTTP routes: its page, its incidents, one pipeline's explanation, its gauges, silences and test pages.
//!
//! Invariant: no request reaches an engine.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{
        Query, State,
        rejection::{JsonRejection, QueryRejection},
    },
    http::{StatusCode, header},
    response::{Html, IntoResponse, Response},
    routing::{get, post},
};
use maud::html;
use prometheus_client::{encoding::text, registry::Registry};
use serde::Deserialize;
use serde_json::json;

use super::{LOG_TARGET, POLL_INTERVAL, export::GaugeCollector, shared::SharedState};
use crate::{IncidentEvent, PipelineExplanation, Report, WatchStatus};
use quorate_api::{
    listener::ListenerMetrics,
    paging::{SilenceRequest, SilenceResponse, TestPageRequest, TestPageResponse, TestPageResult},
    routes,
};
use quorate_knowledge::proposal::check_reason;
use quorate_pager::{SilenceError, TestResult};
use quorate_paging::Labels;
use quorate_runtime::config_file::suggestion_suffix;
use quorate_types::Millis;

/// The most pipelines of one engine on the page, unless more have a problem. Each takes 4 KB at every reload.
const MAX_LISTED_PIPELINES: usize = 500;

struct Refusal(StatusCode, String);

#[derive(Deserialize)]
struct PipelineQuery {
    name: String,
}

pub(super) fn routes(shared: Arc<SharedState>, listener: ListenerMetrics) -> Router {
    let mut registry = Registry::with_prefix("quorate");
    registry.register_collector(Box::new(listener));
    registry.register_collector(Box::new(GaugeCollector(Arc::clone(&shared))));
    let metrics = Router::new().route(routes::METRICS, get(serve_metrics)).with_state(Arc::new(registry));
    Router::new()
        .route(routes::WATCH_PAGE, get(serve_page))
        .route(routes::INCIDENTS, get(serve_incidents))
        .route(routes::PIPELINES, get(serve_pipelines))
        .route(routes::HISTORY, get(serve_history))
        .route(routes::SILENCES, post(post_silence))
        .route(routes::TEST_PAGE, post(post_test_page))
        .route(routes::LIVE, get(async || Json(json!({"live": true, "service": "watch"}))))
        // The page and the silences are needed most while an engine is down.
        .route(routes::READY, get(async || Json(json!({"ready": true}))))
        .with_state(shared)
        .merge(metrics)
}

async fn serve_page(State(shared): State<Arc<SharedState>>) -> Html<String> {
    let engines = shared.engines();
    let content = html! {
        (shared.status().to_html())
        @for engine in &engines {
            @if engines.len() > 1 { h2 { (engine.name) " at " (engine.memory.url) } }
            @if let Some(fleet) = &engine.fleet { (Report::new(fleet, None).to_capped_html(MAX_LISTED_PIPELINES)) }
        }
    };
    Html(quorate_html::live_page("Pipelines", POLL_INTERVAL.as_secs(), &content))
}

async fn serve_incidents(State(shared): State<Arc<SharedState>>) -> Json<WatchStatus> {
    Json(shared.status())
}

async fn serve_history(State(shared): State<Arc<SharedState>>) -> Json<Vec<IncidentEvent>> {
    Json(shared.history())
}

async fn serve_pipelines(
    State(shared): State<Arc<SharedState>>,
    query: Result<Query<PipelineQuery>, QueryRejection>,
) -> Result<Json<Vec<PipelineExplanation>>, Refusal> {
    let Query(PipelineQuery { name }) = query.map_err(|error| Refusal::bad_request(error.body_text()))?;
    let explanations = shared.explain(&name);
    if !explanations.is_empty() {
        return Ok(Json(explanations));
    }
    let engines = shared.engines();
    // The name may belong to an engine that has not been read yet.
    if shared.subjects().is_none() {
        let error = "the watcher has not read every engine yet; `quorate status` shows why";
        return Err(Refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_owned()));
    }
    let subjects = Vec::from_iter(engines.iter().flat_map(|engine| engine.subjects()));
    Err(Refusal(StatusCode::NOT_FOUND, describe_unknown_name("no pipeline", &name, &subjects)))
}

async fn serve_metrics(State(registry): State<Arc<Registry>>) -> Result<Response, Refusal> {
    let mut body = String::new();
    text::encode(&mut body, &registry)
        .map_err(|error| Refusal(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], body)
        .into_response())
}

async fn post_silence(
    State(shared): State<Arc<SharedState>>,
    request: Result<Json<SilenceRequest>, JsonRejection>,
) -> Result<Json<SilenceResponse>, Refusal> {
    let Json(SilenceRequest { name, duration_ms, reason }) =
        request.map_err(|error| Refusal::bad_request(error.body_text()))?;
    // A duration of zero ends a silence, which needs no reason, and whose pipeline may be gone.
    if duration_ms > Millis::ZERO {
        check_reason(&reason).map_err(Refusal::bad_request)?;
        // Refuse a mistyped name, which would let the pages through. That needs every engine to have been
        // read.
        if let Some(subjects) = shared.subjects()
            && !subjects.iter().any(|subject| subject.has_name(&name))
        {
            return Err(Refusal::bad_request(describe_unknown_name(
                "no pipeline or engine",
                &name,
                &subjects,
            )));
        }
    }
    let until_ms = shared.pager.silence(&name, duration_ms, &reason).await.map_err(|error| {
        let is_server_error = error == SilenceError::NotStored;
        Refusal(
            if is_server_error { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_REQUEST },
            error.to_string(),
        )
    })?;
    tracing::info!(target: LOG_TARGET, name, duration_ms = duration_ms.as_millis(), reason, "a silence was changed");
    Ok(Json(SilenceResponse { until_ms }))
}

async fn post_test_page(
    State(shared): State<Arc<SharedState>>,
    request: Result<Json<TestPageRequest>, JsonRejection>,
) -> Result<Json<TestPageResponse>, Refusal> {
    let Json(TestPageRequest {}) = request.map_err(|error| Refusal::bad_request(error.body_text()))?;
    let results = shared.pager.send_test().await.into_iter();
    let destinations =
        results.map(|TestResult { destination, error }| TestPageResult { destination, error }).collect();
    Ok(Json(TestPageResponse { destinations }))
}

fn describe_unknown_name(nothing: &str, name: &str, subjects: &[Labels]) -> String {
    let known = subjects.iter().flat_map(|subject| &subject.names).map(String::as_str);
    format!("{nothing} is called {name:?}{}", suggestion_suffix(name, known.filter(|known| *known != name)))
}

impl Refusal {
    const fn bad_request(error: String) -> Self {
        Self(StatusCode::BAD_REQUEST, error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Self(status, error) = self;
        (status, Json(json!({"error": error}))).into_response()
    }
}
