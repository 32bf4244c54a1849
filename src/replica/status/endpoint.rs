//! `GET /v1/status` serves the newest [`StatusSnapshot`], which is defined in [`quorate_api::status`].
//! `/v1/status/summary` and `/v1/status/targets` serve parts of it whose size does not depend on the number
//! of targets.

use std::collections::BTreeSet;

use axum::{
    Extension, Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;
use tokio::sync::watch;

use crate::{api::ApiError, status::problems::SharedProblems};
use quorate_api::{
    pages::{TargetPage, page_after_cursor},
    routes,
    status::{StatusReport, StatusSnapshot, TargetStatus, show_problems},
};
use quorate_explain::problems::service_level;
use quorate_types::TargetId;

pub fn router(status: watch::Receiver<StatusSnapshot>) -> Router {
    Router::new()
        .route(routes::STATUS, get(serve_status))
        .route(routes::STATUS_SUMMARY, get(serve_summary))
        .route(routes::STATUS_TARGETS, get(serve_target_page))
        .with_state(status)
}

#[cfg(test)]
pub(crate) fn describe(document: &mut crate::api::OpenApiBuilder) {
    document
        .get("/v1/status", "The replica's state")
        .json_response::<StatusReport>(200, "The status and the problems as reported by this replica");
    document
        .get("/v1/status/summary", "The replica's state without the lists that grow with the fleet")
        .json_response::<StatusSnapshot>(
        200,
        "The status, with empty lists for `targets`, `findings` and `hindered` (the blocked policies)",
    );
    document
        .get("/v1/status/targets", "The status of the targets, in pages")
        .query_parameters::<TargetPageQuery>()
        .json_response::<TargetPage>(200, "One page")
        .error_responses(&[(400, "A parameter is unknown or malformed")]);
}

/// Serves the newest status with the current list of problems.
async fn serve_status(
    State(status): State<watch::Receiver<StatusSnapshot>>,
    problems: Option<Extension<SharedProblems>>,
) -> Json<StatusReport> {
    let mut status = status.borrow().clone();
    let shared = problems.unwrap_or_default();
    let problems = shared.current(&status);
    // The control task normally puts the service level in the status. If that task hangs, only the list of
    // problems shows it.
    if service_level(&problems) > status.works {
        show_problems(&mut status, &problems);
    }
    Json(StatusReport { is_inferred: false, can_page: Some(shared.can_page()), status, problems })
}

async fn serve_summary(State(status): State<watch::Receiver<StatusSnapshot>>) -> Json<StatusSnapshot> {
    Json(status.borrow().summary())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct TargetPageQuery {
    /// Return only targets whose names sort after this one. Pass the `next` value of the previous page.
    after: Option<String>,
    /// Only the targets with these names, separated by commas. Unknown names are ignored.
    names: Option<String>,
}

/// Serves one page of the targets' rows in the status. `names`, if given, is a comma-separated list of the
/// targets to include.
async fn serve_target_page(
    State(status): State<watch::Receiver<StatusSnapshot>>,
    query: Result<Query<TargetPageQuery>, QueryRejection>,
) -> Result<Json<TargetPage>, ApiError> {
    let Query(TargetPageQuery { after, names }) = query?;
    let after =
        after.map(TargetId::new).transpose().map_err(|error| ApiError::BadRequest(error.to_string()))?;
    let names: Option<BTreeSet<&str>> = names.as_ref().map(|names| names.split(',').collect());
    let is_wanted =
        |row: &&TargetStatus| names.as_ref().is_none_or(|names| names.contains(row.target.as_str()));
    let status = status.borrow();
    let (targets, next) =
        page_after_cursor(status.targets.iter().filter(is_wanted), |row| &row.target, after.as_ref());
    Ok(Json(TargetPage { targets, next }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::{
        body::{Body, to_bytes},
        http::{Request, StatusCode},
        middleware::{Next, from_fn},
        response::IntoResponse as _,
    };
    use http_body_util::BodyExt as _;
    use tokio::sync::watch;
    use tower::ServiceExt as _;

    use super::router;
    use quorate_api::{
        pages::MAX_TARGETS_PER_PAGE,
        status::{ServiceLevel, StatusSnapshot, TargetStatus},
        testing::snapshot,
    };
    use quorate_client::OperatorClient;
    use quorate_documents::fixtures::verified_root;
    use quorate_knowledge::operator_request::{AllTargets, TargetSelection};
    use quorate_runtime::http::client::HttpClient;
    use quorate_types::{Digest, Height, TargetId};

    #[tokio::test]
    async fn the_status_is_the_newest_snapshot_and_its_level_is_no_better_than_its_problems() {
        let (sender, receiver) = watch::channel(snapshot());
        let app = router(receiver);
        sender.send_modify(|status| status.height = Height::new(8));
        let request = Request::get("/v1/status").body(Body::empty()).expect("a valid request");
        let response = app.oneshot(request).await.expect("a router does not fail");
        let body = response.into_body().collect().await.expect("the body is in memory").to_bytes();
        let status: StatusSnapshot = serde_json::from_slice(&body).expect("the response is a valid status");
        let works = ServiceLevel::Degraded;
        let without = vec!["replica r3".to_owned()];
        assert_eq!(status, StatusSnapshot { height: Height::new(8), works, without, ..snapshot() });
    }

    #[tokio::test]
    async fn an_operator_client_reads_a_large_fleet_in_pages() {
        let mut status = snapshot();
        let name = |number: usize| TargetId::new(format!("dag/{number}")).expect("a valid name");
        let row = status.targets[0].clone();
        let count = 4 * MAX_TARGETS_PER_PAGE + 1;
        status.targets =
            (0..count).rev().map(|number| TargetStatus { target: name(number), ..row.clone() }).collect();
        status.findings = vec![status.findings[0].clone(); 4 * count];
        status.counters.insert(Digest::ZERO, 7);
        let limit = serde_json::to_vec(&status.targets).expect("it is JSON").len() / 3;
        let refuse_large = from_fn(move |request: Request<Body>, next: Next| async move {
            let (parts, body) = next.run(request).await.into_parts();
            let body = to_bytes(body, limit).await.map(|body| (parts.status, body));
            body.map_err(|_| StatusCode::FORBIDDEN).into_response()
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(
            axum::serve(listener, router(watch::channel(status).1).layer(refuse_large)).into_future(),
        );
        let client = OperatorClient::new(HttpClient::new(), &[url], Duration::from_secs(60));
        let root = verified_root();

        let (counter, _) =
            client.fetch_counter_and_time(Digest::ZERO, &root, |_, _| {}).await.expect("it answers");
        assert_eq!(counter, 7);
        for (selection, expected) in [
            (TargetSelection::All(AllTargets::All), count),
            (TargetSelection::These((0..40).map(name).collect()), 40),
        ] {
            let in_force = client.fetch_active_stops(&selection, &root, |_, _| {}).await.expect("it answers");
            assert_eq!(in_force.stops.len(), expected);
        }
        assert_eq!(client.fetch_agent_keys(&root, |_, _| {}).await.expect("it answers").len(), count);
        assert_eq!(client.fetch_pending_plans(&root, |_, _| {}).await.expect("it answers"), []);
        assert_eq!(client.fetch_topology(&root, |_, _| {}).await.unheard.len(), count);
        client.conduct_summary(&root, |_| true, |_, _| {}).await.expect("it answers");
    }
}
