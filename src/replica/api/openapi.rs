//! `GET /v1/openapi.json`: the replica's API as an OpenAPI 3.1 document. `quorate api` prints the same
//! document.
//!
//! Each route has a test-only `describe` function next to its handler. Tests generate the document from these
//! functions and the response types, and check real responses against it. Invariant: a route is served if and
//! only if it is described.

use axum::{
    Router,
    http::header,
    response::{IntoResponse, Response},
    routing::get,
};
use quorate_api::routes;

/// The OpenAPI document of the replica's HTTP API.
pub const OPENAPI_JSON: &str = include_str!("../../../docs/openapi.json");

/// Builds the router for `GET /v1/openapi.json`.
pub(super) fn router() -> Router {
    Router::new().route(routes::OPENAPI, get(get_openapi))
}

#[cfg(test)]
fn describe(document: &mut super::OpenApiBuilder) {
    let json = serde_json::json!({"application/json": {}});
    document.get("/v1/openapi.json", "This OpenAPI document").add_response(
        200,
        "The same document that `quorate api` prints",
        json,
    );
}

async fn get_openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI_JSON).into_response()
}

#[cfg(test)]
pub(crate) mod describe;
#[cfg(test)]
mod telemetry;
#[cfg(test)]
mod tests;
