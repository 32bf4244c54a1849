//! The HTTP server behind the API and the telemetry ingest endpoint. It has its own accept loop, with the
//! limits needed to serve untrusted clients.
//!
//! It serves HTTP/1.0, HTTP/1.1 and OTLP/gRPC, over TLS if configured. Routing and authorisation are elsewhere.
//! [`bounds`] defines the limits on clients, and [`HttpCounters`] counts the connections and requests that
//! were terminated. Invariant: a slow or idle client holds a connection only for a bounded time, and the
//! number of connections is bounded both in total and per client.

pub mod bounds;
mod connection_limiter;
mod counters;
mod deadlines;
mod exchange;
mod grpc;
mod http1;
mod http2;
mod tls;

use std::{net::SocketAddr, sync::Arc, task::Poll, time::Duration};

use axum::{
    Router,
    http::{StatusCode, header},
};
use hyper::server::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, watch as channel},
    task::JoinSet,
    time::timeout,
};

#[doc(hidden)]
pub use self::grpc::MessageBody as GrpcMessageBody;
pub use self::{
    bounds::ServerLimits,
    counters::{HttpCounters, HttpMetrics, TerminationReason},
    exchange::LINEAGE_PATHS,
    tls::{Tls, TlsError, TlsFiles},
};
use self::{
    bounds::{
        BODY_TIMEOUT, LINGER_BYTES, LINGER_TIMEOUT, MAX_HEAD_BYTES, MAX_HEADERS, MAX_PENDING_REJECTIONS,
    },
    connection_limiter::{ConnectionLimiter, ConnectionPermit},
    deadlines::{ConnectionDeadlines, TrackedTransport, Transport},
    exchange::RequestService,
};

/// The backoff after `accept` fails. The usual cause is too many open files, which resolves as connections
/// close.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The response sent to a client that exceeds a connection limit.
const OVER_CAPACITY_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 30\r\ncontent-length: 0\r\n\
    connection: close\r\n\r\n";

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}; choose another port or stop what uses it")]
pub struct ListenError {
    address: SocketAddr,
    #[source]
    error: std::io::Error,
}

/// Binds a TCP listener to `address`.
///
/// # Errors
/// Returns [`ListenError`] if the address is in use or does not belong to this machine.
pub async fn listen(address: SocketAddr) -> Result<TcpListener, ListenError> {
    TcpListener::bind(address).await.map_err(|error| ListenError { address, error })
}

/// Serves plain HTTP with the default limits until `stop` is true, then drains connections for a bounded
/// time.
pub async fn serve(listener: TcpListener, router: Router, stop: channel::Receiver<bool>) {
    Server::default().serve(listener, router, stop).await;
}

/// An HTTP server's configuration and counters.
#[derive(Clone, Debug, Default)]
pub struct Server {
    /// The limits and timeouts applied to clients.
    pub bounds: ServerLimits,
    /// The server's certificate. If `None`, the server uses plain HTTP.
    pub tls: Option<Tls>,
    /// The counters for connections and requests.
    pub counters: Arc<HttpCounters>,
}

impl Server {
    /// Serves requests until `stop` is true, then drains connections for a bounded time.
    pub async fn serve(self, listener: TcpListener, router: Router, stop: channel::Receiver<bool>) {
        self.serve_all(vec![listener], router, stop).await;
    }

    /// Serves like [`Self::serve`] on several sockets, which share the connection limits.
    pub async fn serve_all(self, listeners: Vec<TcpListener>, router: Router, stop: channel::Receiver<bool>) {
        self.serve_boxed(listeners, router, stop).await;
    }

    /// Boxes the future so that it is compiled here, fully optimised, and not in the crate that awaits it.
    fn serve_boxed(
        self,
        listeners: Vec<TcpListener>,
        router: Router,
        stop: channel::Receiver<bool>,
    ) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.accept_all(listeners, router, stop))
    }

    /// Accepts connections until `stop` is true, then drains them for a bounded time.
    async fn accept_all(
        self,
        mut listeners: Vec<TcpListener>,
        router: Router,
        mut stop: channel::Receiver<bool>,
    ) {
        let Self { bounds, tls, counters } = self;
        let limiter = ConnectionLimiter::new(&bounds, Arc::clone(&counters));
        let drain = bounds.drain;
        let shared =
            ConnectionContext { router, tls, bounds: Arc::new(bounds), counters, stop: stop.clone() };
        let mut connections = JoinSet::new();
        let rejection_permits = Arc::new(Semaphore::new(MAX_PENDING_REJECTIONS));
        loop {
            let accepted = tokio::select! {
                accepted = accept_from_any(&mut listeners) => accepted,
                // Free the task of a finished connection.
                Some(_) = connections.join_next() => continue,
                _ = stop.wait_for(|stop| *stop) => break,
            };
            let Ok((stream, address)) = accepted else {
                // The process may be out of file descriptors, so an immediate retry would spin.
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            shared.counters.record_accept();
            match limiter.try_acquire(address.ip()) {
                Ok(permit) => {
                    connections.spawn(shared.clone().serve_connection(stream, address, permit));
                }
                Err(reason) => {
                    shared.counters.record_termination(reason);
                    shared.reject(stream, &rejection_permits, &mut connections);
                }
            }
        }

        drop(listeners);
        let drained = async { while connections.join_next().await.is_some() {} };
        if timeout(drain, drained).await.is_err() {
            for _ in 0..connections.len() {
                shared.counters.record_termination(TerminationReason::Stopped);
            }
            connections.shutdown().await;
        }
    }
}

/// A request's extension that identifies its client: its IP address, or its token's name once it is
/// authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientName(pub Arc<str>);

/// A request's extension with the key that its client has proven to hold. Only [`Tls::from_key`] asks for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientKey(pub quorate_types::PublicKey);

/// The state that each connection's task needs.
#[derive(Clone, Debug)]
struct ConnectionContext {
    router: Router,
    tls: Option<Tls>,
    bounds: Arc<ServerLimits>,
    counters: Arc<HttpCounters>,
    stop: channel::Receiver<bool>,
}

impl ConnectionContext {
    /// Serves one connection until the client closes it, it misses a deadline, or the server stops.
    async fn serve_connection(mut self, stream: TcpStream, address: SocketAddr, _permit: ConnectionPermit) {
        // Responses are small, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let Some(transport) = self.accept_transport(stream).await else { return };
        let deadlines = ConnectionDeadlines::new(Arc::clone(&self.bounds));
        let service = RequestService {
            router: self.router.clone(),
            client: ClientName(address.ip().to_canonical().to_string().into()),
            key: client_key(&transport),
            deadlines: Arc::clone(&deadlines),
            bounds: Arc::clone(&self.bounds),
            counters: Arc::clone(&self.counters),
        };
        // On shutdown, continue as HTTP/1, which closes the connection gracefully.
        let is_http2 = tokio::select! {
            biased;
            is_http2 = http2::is_requested(&transport) => is_http2,
            reason = deadlines.wait_for_timeout() => return self.counters.record_termination(reason),
            _ = self.stop.wait_for(|stop| *stop) => false,
        };
        if is_http2 {
            return Box::pin(http2::serve(transport, service, self.stop)).await;
        }

        self.serve_http1(transport, service, deadlines).await;
    }

    /// Serves HTTP/1 requests until the client closes the connection or misses a deadline. When the server
    /// stops, the request in flight is completed first.
    async fn serve_http1(
        &mut self,
        transport: Transport,
        service: RequestService,
        deadlines: Arc<ConnectionDeadlines>,
    ) {
        let io = TokioIo::new(TrackedTransport { transport, deadlines: Arc::clone(&deadlines) });
        let mut connection = http1_connection_builder().serve_connection(io, service);
        let mut stopping = false;
        let ended = loop {
            let work = std::future::poll_fn(|context| connection.poll_without_shutdown(context));
            tokio::select! {
                ended = work => break ended,
                reason = deadlines.wait_for_timeout() => {
                    self.counters.record_termination(reason);
                    // The client is not reading, so the kernel must not keep the unsent data.
                    if reason == TerminationReason::AnswerNotTaken {
                        connection.into_parts().io.into_inner().transport.discard_unsent();
                    }
                    return;
                }
                _ = self.stop.wait_for(|stop| *stop), if !stopping => {
                    Pin::new(&mut connection).graceful_shutdown();
                    stopping = true;
                }
            }
        };

        let head_error = ended.as_ref().err().and_then(classify_head_error);
        if let Some(reason) = head_error {
            self.counters.record_termination(reason);
        }
        let transport = connection.into_parts().io.into_inner().transport;
        // After an invalid request head or an early response, the client may still be sending.
        let has_unread_input = head_error.is_some() || deadlines.answered_early();
        close(transport, has_unread_input).await;
    }

    /// Rejects a connection that exceeds a limit. A proper rejection holds a socket while it waits for the
    /// request, so it needs one of the `permits`. Without one, the connection is closed at once.
    fn reject(&self, stream: TcpStream, permits: &Arc<Semaphore>, connections: &mut JoinSet<()>) {
        if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
            connections.spawn(self.clone().reject_over_capacity(stream, permit));
        } else if self.tls.is_none() {
            // A plain connection needs no handshake, so try to send the response before closing it.
            drop(stream.try_write(OVER_CAPACITY_RESPONSE));
        }
    }

    /// Sends a 503 response to a client that exceeds a connection limit. If the connection were simply
    /// closed, an exporter would retry immediately and tie up its worker while doing so.
    async fn reject_over_capacity(self, stream: TcpStream, _permit: OwnedSemaphorePermit) {
        let mut stop = self.stop.clone();
        let answer = async {
            let Some(mut transport) = self.accept_transport(stream).await else { return };
            let Ok(is_http2) = timeout(LINGER_TIMEOUT, http2::is_requested(&transport)).await else { return };
            if is_http2 {
                return self.reject_grpc_calls(transport).await;
            }
            // Clients do not accept a response before they have started to send a request.
            let first_read = timeout(LINGER_TIMEOUT, transport.read(&mut [0; 1024])).await;
            let has_started_request = matches!(first_read, Ok(Ok(bytes_read)) if bytes_read > 0);
            if has_started_request && transport.write_all(OVER_CAPACITY_RESPONSE).await.is_ok() {
                let has_unread_input = true;
                close(transport, has_unread_input).await;
            }
        };
        tokio::select! {
            () = answer => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }

    /// Serves an HTTP/2 connection briefly and refuses every call, because a gRPC client needs a gRPC status.
    async fn reject_grpc_calls(&self, transport: Transport) {
        let overloaded = async || (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "30")]);
        let service = RequestService {
            router: Router::new().fallback(overloaded),
            client: ClientName("".into()), // That route does not read the name.
            key: None,
            deadlines: ConnectionDeadlines::new(Arc::clone(&self.bounds)),
            bounds: Arc::clone(&self.bounds),
            counters: Arc::clone(&self.counters),
        };
        let _ = timeout(LINGER_TIMEOUT, Box::pin(http2::serve(transport, service, self.stop.clone()))).await;
    }

    /// Performs the TLS handshake, if TLS is configured. Counts a failure, and then returns `None`.
    async fn accept_transport(&self, stream: TcpStream) -> Option<Transport> {
        let Some(tls) = &self.tls else { return Some(Transport::Plain(stream)) };
        match timeout(self.bounds.handshake, tls.acceptor().accept(stream)).await {
            Ok(Ok(stream)) => return Some(Transport::Encrypted(Box::new(stream))),
            Ok(Err(_)) => self.counters.record_termination(TerminationReason::HandshakeFailed),
            Err(_) => self.counters.record_termination(TerminationReason::HandshakeTimeout),
        }
        None
    }
}

/// Returns the key with which the client authenticated in the TLS handshake, if it did.
fn client_key(transport: &Transport) -> Option<ClientKey> {
    match transport {
        Transport::Encrypted(stream) => {
            let (_, session) = stream.get_ref();
            quorate_tls::peer_key(session.peer_certificates()).map(ClientKey)
        }
        Transport::Plain(_) => None,
    }
}

/// Returns the HTTP/1 settings, which limit the number and size of a request's headers.
fn http1_connection_builder() -> Builder {
    let mut builder = Builder::new();
    builder
        // The connection's own deadlines apply instead, because they distinguish an idle connection from a
        // slow request head.
        .header_read_timeout(None)
        .max_headers(MAX_HEADERS)
        .max_header_size(MAX_HEAD_BYTES)
        .max_buf_size(MAX_HEAD_BYTES * 2);
    builder
}

/// Classifies an invalid request head. Returns `None` if the client simply disconnected, which is not
/// counted.
fn classify_head_error(error: &hyper::Error) -> Option<TerminationReason> {
    if error.is_parse_too_large() {
        Some(TerminationReason::HeadTooLarge)
    } else if error.is_parse() {
        Some(TerminationReason::Malformed)
    } else {
        None
    }
}

/// Closes a connection without losing the response. If the response was sent before the end of the request,
/// the remaining input is drained for a bounded time. Closing immediately would reset the connection and
/// discard the response.
async fn close(mut transport: Transport, has_unread_input: bool) {
    let shutdown_result = timeout(LINGER_TIMEOUT, transport.shutdown()).await;
    // Draining is needed only after an early response, and only if the client is still connected.
    let is_connected = matches!(shutdown_result, Ok(Ok(())));
    if !has_unread_input || !is_connected {
        return;
    }
    let reading = async {
        let mut buffer = vec![0; 16 * 1024];
        let mut remaining_bytes = LINGER_BYTES;
        while let Ok(Ok(bytes_read)) = timeout(LINGER_TIMEOUT, transport.read(&mut buffer)).await {
            let has_client_closed = bytes_read == 0;
            remaining_bytes = remaining_bytes.saturating_sub(bytes_read);
            if has_client_closed || remaining_bytes == 0 {
                break;
            }
        }
    };
    let _ = timeout(BODY_TIMEOUT, reading).await;
}

/// Waits for a connection on any of the listeners. Each call starts with another one, so that a busy socket
/// cannot starve the others.
fn accept_from_any(
    listeners: &mut [TcpListener],
) -> impl Future<Output = std::io::Result<(TcpStream, SocketAddr)>> {
    if !listeners.is_empty() {
        listeners.rotate_left(1);
    }
    std::future::poll_fn(move |context| {
        for listener in listeners.iter() {
            if let Poll::Ready(accepted) = listener.poll_accept(context) {
                return Poll::Ready(accepted);
            }
        }
        Poll::Pending
    })
}
