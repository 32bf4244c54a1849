//! `GET /v1/remedies`: tells a watcher what has been done about its pipelines.

use axum::{Json, Router, routing::get};

use super::{AgentApi, ApiError, OnCallSources};
use quorate_api::{routes, watcher::ServedRemedies};

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::REMEDIES, get(get_remedies))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/remedies", "What the policies that read a watcher's gauges have done about each pipeline, and which pipelines quorate has paused")
        .json_response::<ServedRemedies>(200, "The remedies");
}

async fn get_remedies(sources: OnCallSources) -> Result<Json<ServedRemedies>, ApiError> {
    let served = sources.read_cycle(|cycle, recorder| ServedRemedies {
        remedies: recorder.remedies(cycle),
        as_of: cycle.state().now(),
    });
    Ok(Json(served.await?))
}
