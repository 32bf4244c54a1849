//! Connects the requests of an HTTP/1 connection to that connection's deadlines.

use std::{convert::Infallible, pin::Pin, sync::Arc};

use axum::{
    body::Body,
    http::{HeaderValue, Request, header},
    response::Response,
};
use hyper::body::Incoming;

use super::{exchange::RequestService, grpc};

impl hyper::service::Service<Request<Incoming>> for RequestService {
    type Response = Response;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.deadlines.on_request_start();
        self.counters.record_request();
        let service = self.clone();
        Box::pin(async move { Ok(respond(service, request).await) })
    }
}

/// Serves one HTTP/1 request or gRPC call, and records that the connection has started its response.
async fn respond(service: RequestService, request: Request<Incoming>) -> Response {
    let deadlines = Arc::clone(&service.deadlines);
    let (mut response, may_have_unread_body) = if grpc::is_call(request.headers()) {
        // The Java SDK may send gRPC over HTTP/1 with TLS. It reads the status from the headers, so a success
        // needs one there too.
        let mut response = Box::pin(grpc::respond(service, request)).await;
        const GRPC_OK: &str = "0";
        let status = response.headers_mut().entry("grpc-status").or_insert(HeaderValue::from_static(GRPC_OK));
        let has_failed = *status != GRPC_OK;
        // A failed call may not have read its whole body.
        (response, has_failed)
    } else {
        service.respond_within_limits(request.map(Body::new)).await
    };
    if may_have_unread_body {
        // Close the connection, so that the unread rest of the body is not parsed as the next request.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    deadlines.on_response_ready(may_have_unread_body);
    response
}
