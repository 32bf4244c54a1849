//! The pages that sign nothing. Those that lead to a signature are in [`super::actions`].

pub(super) mod committee;
pub(super) mod detail;
pub(super) mod hazards;
pub(super) mod lists;
pub(super) mod overview;
pub(super) mod pipelines;
pub(super) mod plan;
pub(super) mod review;
mod timeline;

use axum::{
    extract::{Query, rejection::QueryRejection},
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};

use super::context::{Context, Page};

/// Serves an error page for an unknown path directly below the secret, and redirects any other path to the
/// overview.
pub(super) async fn not_found(context: Context, uri: axum::http::Uri) -> Response {
    // The relative links of a page work only one step below the secret.
    match uri.path().split('/').collect::<Vec<_>>()[..] {
        [_, _, _] => context.respond("", Err(missing("The console has no such page."))),
        ref parts => Redirect::to(&format!("/{}/", parts.get(1).unwrap_or(&""))).into_response(),
    }
}

fn missing(message: &str) -> Box<Page> {
    Box::new(Page::error(StatusCode::NOT_FOUND, "Not found", message))
}

/// Returns a request's parameters, or an error page if they are invalid.
pub(super) fn parameters<T>(query: Result<Query<T>, QueryRejection>) -> Result<T, Box<Page>> {
    query.map(|Query(parameters)| parameters).map_err(|error| {
        Box::new(Page::error(StatusCode::BAD_REQUEST, "This address is not valid", &error.body_text()))
    })
}
