//! `GET /v1/readings`, `/v1/readings/current` and `/v1/hazards`: what the console draws.

use axum::{
    Json, Router,
    extract::{Query, rejection::QueryRejection},
    http::header,
    response::IntoResponse,
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, OnCallSources};
use quorate_api::{
    charts::{CurrentReadings, HazardsPage, MAX_READING_STEPS},
    routes,
};
use quorate_types::{Millis, UnixMillis};

/// The longest period of one request. A longer one may not be read within the database's timeout.
const MAX_PERIOD: Millis = Millis::from_secs(2 * 86_400);

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::READINGS, get(get_readings))
        .route(routes::CURRENT_READINGS, get(get_current_readings))
        .route(routes::HAZARDS, get(get_hazards))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/readings", "A policy's reading and thresholds over time")
        .query_parameters::<ReadingsQuery>()
        .json_response::<quorate_api::charts::ReadingsPage>(200, "The readings. Empty for an unknown policy")
        .error_responses(&[
            (400, "A parameter is missing, unknown or malformed, or the period is too long"),
            (404, "The replica has no database"),
            (503, "The replica cannot read its database"),
        ]);
    document
        .get("/v1/readings/current", "The main reading of each policy in the newest closed window")
        .json_response::<CurrentReadings>(200, "The readings")
        .error_responses(&[(503, "The replica is shutting down")]);
    document
        .get("/v1/hazards", "The newest races and deadlocks, with their timelines")
        .json_response::<HazardsPage>(200, "The hazards that the replica has found since it started");
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ReadingsQuery {
    /// The name of a policy, or of one instance of a policy with `for_each`.
    policy: String,
    /// The earliest start of a window, in Unix milliseconds.
    since: UnixMillis,
    /// Return only windows that start before this time, at most two days after `since`.
    until: UnixMillis,
    /// The milliseconds that one point covers. The period may have at most 2,000 steps.
    step: Millis,
}

/// Serves a policy's stored readings over a period, one for each `step`.
async fn get_readings(
    sources: OnCallSources,
    query: Result<Query<ReadingsQuery>, QueryRejection>,
) -> Result<impl IntoResponse, ApiError> {
    let Query(ReadingsQuery { policy, since, until, step }) = query?;
    let longest_period = MAX_PERIOD.min(step.times(MAX_READING_STEPS));
    if step == Millis::ZERO || until.since(since) > longest_period {
        return Err(ApiError::BadRequest(format!(
            "the period may be at most two days and {MAX_READING_STEPS} steps; shorten it or raise `step`"
        )));
    }
    let page = sources.require_archive("a chart")?.fetch_readings(&policy, since..until, step).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], page))
}

async fn get_current_readings(sources: OnCallSources) -> Result<Json<CurrentReadings>, ApiError> {
    Ok(Json(CurrentReadings { readings: sources.current_readings().await? }))
}

async fn get_hazards(sources: OnCallSources) -> Json<HazardsPage> {
    Json(HazardsPage { hazards: sources.lineage.recent_hazards() })
}
