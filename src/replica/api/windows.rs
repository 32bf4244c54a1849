//! `GET /v1/windows`: the stored statistics of some metrics, for `quorate backtest --history`.

use axum::{
    Router,
    extract::{Query, rejection::QueryRejection},
    http::header,
    response::IntoResponse,
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, OnCallSources};
use quorate_api::routes;
use quorate_documents::policy::Statistic;
use quorate_types::UnixMillis;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::WINDOWS, get(get_windows))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/windows", "The stored statistics of some metrics, per window")
        .query_parameters::<WindowsQuery>()
        .json_response::<quorate_api::on_call::WindowsPage>(200, "One page, oldest first")
        .error_responses(&[
            (400, "A parameter is unknown or malformed"),
            (404, "The replica has no database"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct WindowsQuery {
    /// The metric names, separated by line feeds.
    metrics: Option<String>,
    /// The statistics, separated by commas. The default is all.
    statistics: Option<String>,
    /// The earliest start of a window, in Unix milliseconds. Use `next` from the previous page.
    since: Option<UnixMillis>,
    /// Return only windows that start before this time, in Unix milliseconds.
    until: Option<UnixMillis>,
}

/// Serves the stored statistics of some metrics for each window of a period. `metrics` is separated by
/// newlines, and `statistics` by commas. Without `statistics`, all are served.
async fn get_windows(
    sources: OnCallSources,
    query: Result<Query<WindowsQuery>, QueryRejection>,
) -> Result<impl IntoResponse, ApiError> {
    let Query(WindowsQuery { metrics, statistics, since, until }) = query?;
    let metrics: Vec<String> =
        metrics.iter().flat_map(|names| names.split('\n')).map(str::to_owned).collect();
    let all = Statistic::ALL.map(Statistic::as_str);
    let wanted = statistics.as_ref().map_or_else(|| all.to_vec(), |names| names.split(',').collect());
    if let Some(unknown) = wanted.iter().find(|name| !all.contains(name)) {
        return Err(ApiError::BadRequest(format!("{unknown:?} is not a statistic; use {}", all.join(", "))));
    }
    let statistics: Vec<String> = wanted.into_iter().map(str::to_owned).collect();
    let period = since.unwrap_or_default()..until.unwrap_or(UnixMillis::new(u64::MAX));
    let page =
        sources.require_archive("stored windows")?.fetch_windows(period, &metrics, &statistics).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], page))
}
