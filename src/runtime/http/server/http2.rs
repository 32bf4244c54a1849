//! Serves one HTTP/2 connection, which may carry only OTLP/gRPC.
//!
//! Invariant: only a call in progress keeps a connection open. Pings, unfinished headers and unread responses do
//! not.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{sync::watch, time::timeout};

use super::{
    ServerLimits, TerminationReason,
    bounds::{
        LINGER_TIMEOUT, MAX_HEAD_BYTES, MAX_HEADERS, MAX_PENDING_RESETS, MAX_STREAMS, MAX_UNREAD_BYTES,
    },
    deadlines::Transport,
    exchange::RequestService,
    grpc,
};

/// The number of calls in progress. It is `None` before the first call.
type CallCount = watch::Sender<Option<usize>>;

struct CallGuard(CallCount);

impl CallGuard {
    fn start(calls: &CallCount) -> Self {
        calls.send_modify(|count| *count = Some(count.unwrap_or(0) + 1));
        Self(calls.clone())
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count = count.map(|count| count - 1));
    }
}

/// Waits for the client's first bytes, and returns whether it speaks HTTP/2.
pub(super) async fn is_requested(transport: &Transport) -> bool {
    match transport {
        Transport::Encrypted(stream) => {
            let (_socket, session) = stream.get_ref();
            session.alpn_protocol() == Some(b"h2")
        }
        Transport::Plain(stream) => {
            // Without TLS, an HTTP/2 client starts with the preface `PRI * HTTP/2.0`.
            let mut start = [0; 4];
            stream.peek(&mut start).await.is_ok() && start == *b"PRI "
        }
    }
}

/// Serves gRPC calls on one connection until the client closes it, it is idle for too long, or the server
/// stops.
pub(super) async fn serve(transport: Transport, service: RequestService, mut stop: watch::Receiver<bool>) {
    let bounds = Arc::clone(&service.bounds);
    let counters = Arc::clone(&service.counters);
    // The number of calls in progress, which is `None` until the first call.
    let (calls, call_count) = watch::channel(None);
    let respond = service_fn(move |request: hyper::Request<_>| {
        let service = service.clone();
        let call = CallGuard::start(&calls);
        service.counters.record_request();
        async move {
            // The call counts as in progress until this future ends.
            let _call = call;
            if request.headers().len() > MAX_HEADERS {
                return Ok(service.error_response(TerminationReason::HeadTooLarge));
            }
            Ok::<_, Infallible>(grpc::respond(service, request).await)
        }
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(u32::try_from(MAX_HEAD_BYTES).expect("it is 32 KiB"))
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_local_error_reset_streams(MAX_PENDING_RESETS)
        .initial_stream_window_size(MAX_UNREAD_BYTES)
        .initial_connection_window_size(MAX_UNREAD_BYTES);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(transport), respond));
    // Wait for a reason to shut down, which determines how long the remaining calls may take.
    let grace = tokio::select! {
        ended = &mut connection => {
            if ended.is_err_and(|error| is_protocol_error(&error)) {
                counters.record_termination(TerminationReason::Malformed);
            }
            return;
        }
        reason = wait_until_idle(call_count, &bounds) => {
            counters.record_termination(reason);
            LINGER_TIMEOUT
        }
        // The server ends all connections after its drain timeout.
        _ = stop.wait_for(|stop| *stop) => Duration::MAX,
    };
    connection.as_mut().graceful_shutdown();
    // The connection is closed whether or not the client confirms the shutdown.
    let _ = timeout(grace, connection).await;
}

/// Returns whether the client broke the protocol or a limit, as opposed to disconnecting.
fn is_protocol_error(error: &hyper::Error) -> bool {
    std::error::Error::source(error).is_some_and(|cause| !cause.is::<std::io::Error>())
}

/// Resolves when the connection has had no call in progress for too long.
async fn wait_until_idle(
    mut calls: watch::Receiver<Option<usize>>,
    bounds: &ServerLimits,
) -> TerminationReason {
    loop {
        let count = *calls.borrow_and_update();
        let (limit, reason) = match count {
            // The first call has not arrived yet.
            None => (bounds.header, TerminationReason::HeaderTimeout),
            Some(0) => (bounds.idle, TerminationReason::IdleTimeout),
            // Calls in progress have their own timeouts.
            Some(_) => (Duration::MAX, TerminationReason::IdleTimeout),
        };
        let has_count_changed = matches!(timeout(limit, calls.changed()).await, Ok(Ok(())));
        if !has_count_changed {
            return reason;
        }
    }
}
