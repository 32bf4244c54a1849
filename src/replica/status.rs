//! `GET /v1/status`: serves the newest [`StatusSnapshot`], which is defined in [`quorate_api::status`].

use axum::{Json, Router, extract::State, routing::get};
use quorate_api::status::StatusSnapshot;
use tokio::sync::watch;

/// `GET /v1/status`.
pub fn router(status: watch::Receiver<StatusSnapshot>) -> Router {
    Router::new().route("/v1/status", get(answer)).with_state(status)
}

#[cfg(test)]
pub(crate) fn describe(document: &mut crate::api::Description) {
    document.get("/v1/status", "The replica's state").json::<StatusSnapshot>(200, "What it says of itself");
}

async fn answer(State(status): State<watch::Receiver<StatusSnapshot>>) -> Json<StatusSnapshot> {
    Json(status.borrow().clone())
}

#[cfg(test)]
mod tests {
    use axum::{body::Body, http::Request};
    use http_body_util::BodyExt as _;
    use tokio::sync::watch;
    use tower::ServiceExt as _;

    use super::router;
    use quorate_api::{status::StatusSnapshot, testing::snapshot};
    use quorate_types::Height;

    #[tokio::test]
    async fn the_status_is_the_newest_snapshot() {
        let (sender, receiver) = watch::channel(snapshot());
        let app = router(receiver);
        sender.send_modify(|status| status.height = Height::new(8));
        let request = Request::get("/v1/status").body(Body::empty()).expect("a valid request");
        let response = app.oneshot(request).await.expect("a router does not fail");
        let body = response.into_body().collect().await.expect("the body is in memory").to_bytes();
        let status: StatusSnapshot = serde_json::from_slice(&body).expect("it reads its own form");
        assert_eq!(status, StatusSnapshot { height: Height::new(8), ..snapshot() });
    }
}
