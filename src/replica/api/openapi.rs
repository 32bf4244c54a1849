//! `GET /v1/openapi.json`: what a replica serves, as an OpenAPI 3.1 document. `quorate api` prints the same one.
//!
//! Each route describes itself beside its handler, in tests alone; they put the document together from that and from the types
//! that are served, and compare what replicas answer with it. Invariant: a route is served exactly when it is described.

use axum::{
    Router,
    http::header,
    response::{IntoResponse, Response},
    routing::get,
};
use quorate_api::routes;

/// The document.
pub const OPENAPI: &str = include_str!("../../../docs/openapi.json");

/// `GET /v1/openapi.json`.
pub(super) fn router() -> Router {
    Router::new().route(routes::OPENAPI, get(answer))
}

#[cfg(test)]
fn describe(document: &mut super::Description) {
    let json = serde_json::json!({"application/json": {}});
    document.get("/v1/openapi.json", "This document").answers(200, "`quorate api` prints the same", json);
}

async fn answer() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

#[cfg(test)]
pub(crate) mod describe;
#[cfg(test)]
mod telemetry;
#[cfg(test)]
mod tests;
