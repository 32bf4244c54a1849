//! `GET /livez` and `GET /readyz`: health checks for supervisors and load balancers.
//!
//! Live means that the replica's core is running. If it is not, restart the process. Ready means that the
//! replica participates fully. If it does not, a restart will not help, and the response lists the reasons.
//!
//! Invariant: a 200 response never lists a not-ready reason.

use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use serde::Serialize;
use tokio::sync::watch;

use quorate_api::{
    routes,
    status::{NotReady, StatusSnapshot},
};

pub fn router(status: watch::Receiver<StatusSnapshot>) -> Router {
    Router::new()
        .route(routes::LIVE, get(serve_liveness))
        .route(routes::READY, get(serve_readiness))
        .with_state(status)
}

#[cfg(test)]
pub(crate) fn describe(document: &mut crate::api::OpenApiBuilder) {
    document
        .get("/livez", "Check whether the replica's control loop is running")
        .json_response::<Live>(200, "The replica is live")
        .json_response::<Live>(503, "The replica's control loop has stopped; restart the process");
    document
        .get(
            "/readyz",
            "Check whether the replica is ready, which means that it takes part fully in consensus and \
             plan signing",
        )
        .json_response::<Ready>(200, "The replica is ready")
        .json_response::<Ready>(503, "The replica is not ready; `reasons` lists the causes");
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Live {
    live: bool,
}

async fn serve_liveness(State(status): State<watch::Receiver<StatusSnapshot>>) -> (StatusCode, Json<Live>) {
    // The core holds the sender for as long as it runs.
    let live = status.has_changed().is_ok();
    (health_status_code(live), Json(Live { live }))
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Ready {
    ready: bool,
    reasons: Vec<NotReady>,
}

async fn serve_readiness(State(status): State<watch::Receiver<StatusSnapshot>>) -> (StatusCode, Json<Ready>) {
    let reasons = status.borrow().not_ready.clone();
    let ready = reasons.is_empty() && status.has_changed().is_ok();
    (health_status_code(ready), Json(Ready { ready, reasons }))
}

const fn health_status_code(good: bool) -> StatusCode {
    if good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

#[cfg(test)]
mod tests {
    use axum::{
        body::Body,
        http::{Request, StatusCode},
    };
    use http_body_util::BodyExt as _;
    use serde_json::{Value, json};
    use tokio::sync::watch;
    use tower::ServiceExt as _;

    use super::router;
    use quorate_api::{
        status::{NotReady, NotReadyReason, StatusSnapshot},
        testing::snapshot,
    };
    use quorate_runtime::http::openapi_check::assert_matches_openapi;

    async fn get_json(status: &watch::Receiver<StatusSnapshot>, path: &str) -> (StatusCode, Value) {
        let request = Request::get(path).body(Body::empty()).expect("a valid request");
        let response = router(status.clone()).oneshot(request).await.expect("a router does not fail");
        let response = assert_matches_openapi("GET", path, response).await;
        let code = response.status();
        let body = response.into_body().collect().await.expect("the body is in memory").to_bytes();
        (code, serde_json::from_slice(&body).expect("every answer is JSON"))
    }

    #[tokio::test]
    async fn a_replica_is_ready_unless_its_status_has_a_not_ready_reason() {
        let (sender, status) = watch::channel(snapshot());
        assert_eq!(
            get_json(&status, "/readyz").await,
            (StatusCode::OK, json!({"ready": true, "reasons": []}))
        );
        sender.send_modify(|status| {
            status.not_ready.push(NotReady {
                reason: NotReadyReason::NoQuorum,
                detail: "2 of 3 replicas are linked".to_owned(),
            });
        });
        let reason = json!({"reason": "no_quorum", "detail": "2 of 3 replicas are linked"});
        assert_eq!(
            get_json(&status, "/readyz").await,
            (StatusCode::SERVICE_UNAVAILABLE, json!({"ready": false, "reasons": [reason]}))
        );
        assert_eq!(get_json(&status, "/livez").await, (StatusCode::OK, json!({"live": true})));
    }

    #[tokio::test]
    async fn a_replica_whose_control_task_has_stopped_is_neither_live_nor_ready() {
        let (sender, status) = watch::channel(snapshot());
        drop(sender);
        assert_eq!(get_json(&status, "/livez").await.0, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(get_json(&status, "/readyz").await.0, StatusCode::SERVICE_UNAVAILABLE);
    }
}
