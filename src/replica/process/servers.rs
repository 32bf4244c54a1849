//! A replica's HTTP servers. They keep their sockets and connections open across epochs.
//!
//! Invariant: telemetry and health checks reach their handlers during an epoch change. Other requests wait for
//! the next epoch's routes, until the server's request timeout.

use axum::{
    Router,
    extract::{Request, State},
    response::{IntoResponse as _, Response},
};
use tokio::{sync::watch, task::JoinSet};
use tower::ServiceExt as _;

use crate::{
    Membership, ReplicaError,
    api::ApiError,
    process::keyed_api::{self, KeyedApi},
    status::health,
};
use quorate_api::{listener::ApiListener, status::StatusSnapshot};
use quorate_config::ReplicaConfig;
use quorate_runtime::http::server;

#[derive(Debug, Default)]
pub(crate) struct HttpServers {
    /// The routes that do not depend on the epoch's tasks. Their fallback is `epoch_routes`.
    cross_epoch_routes: watch::Sender<Router>,
    /// The routes of the running epoch, or `None` between two epochs.
    epoch_routes: watch::Sender<Option<Router>>,
    /// The keyed API's settings in the newest epoch, or `None` if its root has no address for that API.
    keyed: watch::Sender<Option<KeyedApi>>,
    listener: Option<ApiListener>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl HttpServers {
    /// Starts both servers, unless an earlier epoch has done so: the one at the configured `http` address,
    /// and the one for clients that authenticate with a key.
    pub(crate) async fn listen(
        &mut self,
        config: &ReplicaConfig,
        member: &Membership,
    ) -> Result<ApiListener, ReplicaError> {
        if let Some(listener) = &self.listener {
            return Ok(listener.clone());
        }
        let listener = ApiListener::open(&config.entrance, config.http)?;
        let socket = server::listen(config.http).await?;
        self.tasks.spawn(listener.clone().serve(socket, self.router(), self.stop.subscribe()));
        self.tasks.spawn(keyed_api::serve(
            listener.clone(),
            member.key.clone(),
            self.router(),
            self.keyed.subscribe(),
            self.stop.subscribe(),
        ));
        Ok(self.listener.insert(listener).clone())
    }

    fn router(&self) -> Router {
        Router::new().fallback(serve_cross_epoch_routes).with_state(self.cross_epoch_routes.subscribe())
    }

    /// Sends all telemetry to `endpoint` from now on.
    pub(crate) fn serve_telemetry(&self, endpoint: Router, status: watch::Receiver<StatusSnapshot>) {
        let epoch = Router::new().fallback(serve_epoch_routes).with_state(self.epoch_routes.subscribe());
        drop(self.cross_epoch_routes.send_replace(cross_epoch_routes(endpoint, status).merge(epoch)));
    }

    /// Serves a new epoch's routes, also to the requests that have been waiting for them.
    pub(crate) fn start_epoch(&self, routes: Router, keyed: Option<KeyedApi>) {
        self.keyed.send_replace(keyed);
        self.epoch_routes.send_replace(Some(routes));
    }

    /// Makes new requests for the epoch's routes wait for the next epoch.
    pub(crate) fn end_epoch(&self) {
        self.epoch_routes.send_replace(None);
    }

    /// Waits until a server exits. This method is cancel safe.
    pub(crate) async fn wait_for_exit(&mut self) {
        self.tasks.join_next().await;
    }

    /// Closes the sockets, and gives the requests in flight a limited time to finish.
    pub(crate) async fn stop(&mut self) {
        self.stop.send_replace(true);
        // Between two epochs, requests wait for routes. Give them routes that answer with the shutdown error.
        self.epoch_routes.send_modify(|routes| {
            routes.get_or_insert_with(|| Router::new().fallback(async || ApiError::Stopping));
        });
        while self.tasks.join_next().await.is_some() {}
    }
}

/// Returns the routes that are also served between two epochs.
pub(crate) fn cross_epoch_routes(endpoint: Router, status: watch::Receiver<StatusSnapshot>) -> Router {
    endpoint.merge(health::router(status))
}

async fn serve_cross_epoch_routes(
    State(routes): State<watch::Receiver<Router>>,
    request: Request,
) -> Response {
    let routes = routes.borrow().clone();
    routes.oneshot(request).await.into_response()
}

/// Passes a request to the current epoch's routes. Between two epochs there are none, so it waits for the
/// next epoch's, or fails if the replica stops first.
async fn serve_epoch_routes(
    State(mut routes): State<watch::Receiver<Option<Router>>>,
    request: Request,
) -> Response {
    let routes = routes.wait_for(Option::is_some).await.ok().and_then(|routes| routes.clone());
    match routes {
        Some(routes) => routes.oneshot(request).await.into_response(),
        None => ApiError::Stopping.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::{
        Router,
        body::Body,
        extract::Path,
        http::{Request, StatusCode},
        routing::get,
    };
    use http_body_util::BodyExt as _;
    use tokio::{sync::watch, task::JoinHandle};
    use tower::ServiceExt as _;

    use super::HttpServers;
    use quorate_api::testing::snapshot;

    /// Sends a request, and lets it run until it has a response or must wait.
    async fn send(servers: &HttpServers, path: &str) -> JoinHandle<(StatusCode, String)> {
        let request = Request::get(path).body(Body::empty()).expect("a valid request");
        let response = servers.router().oneshot(request);
        let task = tokio::spawn(async {
            let (head, body) = response.await.expect("a router does not fail").into_parts();
            let body = body.collect().await.expect("the body is in memory").to_bytes();
            (head.status, String::from_utf8_lossy(&body).into_owned())
        });
        tokio::task::yield_now().await;
        task
    }

    fn routes_of_epoch(epoch: u64) -> Router {
        Router::new()
            .route("/api/{name}", get(async move |Path(name): Path<String>| format!("{name} {epoch}")))
    }

    #[tokio::test]
    async fn between_epochs_telemetry_is_accepted_and_other_requests_wait() {
        let servers = HttpServers::default();
        let (_sender, status) = watch::channel(snapshot());
        servers.serve_telemetry(Router::new().route("/telemetry", get("accepted")), status);
        servers.start_epoch(routes_of_epoch(1), None);
        assert_eq!(send(&servers, "/api/a").await.await.expect("no panic").1, "a 1");
        assert_eq!(send(&servers, "/other").await.await.expect("no panic").0, StatusCode::NOT_FOUND);

        servers.end_epoch();
        let waiting = send(&servers, "/api/b").await;
        assert_eq!(send(&servers, "/telemetry").await.await.expect("no panic").1, "accepted");
        assert_eq!(send(&servers, "/livez").await.await.expect("no panic").0, StatusCode::OK);
        assert!(!waiting.is_finished());
        servers.start_epoch(routes_of_epoch(2), None);
        assert_eq!(waiting.await.expect("no panic"), (StatusCode::OK, "b 2".to_owned()));
    }

    #[tokio::test]
    async fn a_waiting_request_is_rejected_if_no_epoch_follows() {
        let mut servers = HttpServers::default();
        let (_sender, status) = watch::channel(snapshot());
        servers.serve_telemetry(Router::new(), status);
        let waiting = send(&servers, "/api/a").await;
        assert!(!waiting.is_finished());
        servers.stop().await;
        assert_eq!(waiting.await.expect("no panic").0, StatusCode::SERVICE_UNAVAILABLE);
    }
}
