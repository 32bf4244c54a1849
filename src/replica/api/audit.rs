//! `GET /v1/audit/{kind}`: the signed documents in the database, in log order. Clients verify them.

use axum::{
    Json, Router,
    extract::{
        Path, Query,
        rejection::{PathRejection, QueryRejection},
    },
    routing::get,
};
use serde::Deserialize;

use super::{AgentApi, ApiError, OnCallSources, on_call::parse_cursor};
use quorate_api::{
    on_call::{AuditPage, MAX_ITEMS_PER_PAGE},
    routes,
};
use quorate_store::AuditDocuments;
use quorate_types::{Height, UnixMillis};

/// The number of requests in a page. It is small because a request that changes targets can have 3 MB.
const REQUESTS_PER_PAGE: usize = 16;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::AUDIT, get(get_documents))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/audit/{kind}", "The stored plans, operator requests or receipts, in log order")
        .path_parameter::<String>("kind", "`plans`, `requests` or `receipts`")
        .query_parameters::<AuditQuery>()
        .json_response::<AuditPage>(200, "One page")
        .error_responses(&[
            (400, "A parameter is unknown or malformed"),
            (404, "There is no such kind, or the replica has no database"),
            (503, "The replica cannot read its database"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct AuditQuery {
    /// The value of `next` from the previous page.
    after: Option<String>,
}

/// Serves one page of the stored plans, operator requests or receipts, as the path selects. The query's
/// `after` is the `next` cursor of the previous page.
async fn get_documents(
    sources: OnCallSources,
    path: Result<Path<String>, PathRejection>,
    query: Result<Query<AuditQuery>, QueryRejection>,
) -> Result<Json<AuditPage>, ApiError> {
    let (kind, limit) = match path?.as_str() {
        "plans" => (AuditDocuments::Plans, MAX_ITEMS_PER_PAGE),
        "requests" => (AuditDocuments::Requests, REQUESTS_PER_PAGE),
        "receipts" => (AuditDocuments::Receipts, MAX_ITEMS_PER_PAGE),
        _ => return Err(ApiError::NotFound("the kinds are plans, requests and receipts".to_owned())),
    };
    // The cursor is a height, and the number of that block's documents that were already served.
    let (start_height, already_served) = match &query?.after {
        Some(cursor) => parse_cursor(cursor)?,
        None => (Height::ZERO, 0),
    };
    let archive = sources.require_archive("an audit export")?;
    let rows = archive.fetch_documents(kind, (start_height, already_served), limit).await?;

    let last_row_of_full_page = rows.get(limit - 1);
    let next = last_row_of_full_page.map(|(last_height, _)| {
        // A block's documents can span several pages, so those on earlier pages count too.
        let served = rows.iter().filter(|(height, _)| height == last_height).count();
        let served_earlier = if *last_height == start_height { already_served as usize } else { 0 };
        format!("{}.{}", last_height.number(), served + served_earlier)
    });
    let has_gaps = archive.fetch_recorded_periods(UnixMillis::ZERO).await?.has_gaps;
    let documents = rows.iter().map(|(_, envelope)| String::from_utf8_lossy(envelope).into_owned()).collect();
    Ok(Json(AuditPage { documents, next, has_gaps }))
}
