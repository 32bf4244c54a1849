//! The server's limits on clients, each with its rationale. Only tests override them, with shorter values.
//!
//! Invariant: regardless of what a client does or fails to do, at least one of these limits eventually
//! applies.

use std::time::Duration;

/// The maximum number of open connections. Each uses a task and up to [`MAX_HEAD_BYTES`] of buffer. The
/// default limit is 1,024 file descriptors per process, and the journal, Postgres and the peer links need
/// some of them.
pub const MAX_CONNECTIONS: usize = 768;

/// The maximum number of open connections per address, so that one machine cannot lock out all others. It is
/// enough for an engine's host or a proxy that serves many clients. An IPv6 /64 counts as one address,
/// because a single host can own the whole prefix.
pub const MAX_CONNECTIONS_PER_ADDRESS: usize = 256;

/// The maximum number of over-limit connections for which the server waits for a request before responding
/// with 503. Further over-limit connections are handled at once: plain HTTP clients get the 503 before they
/// send a request, and TLS connections are closed.
pub const MAX_PENDING_REJECTIONS: usize = 64;

/// The timeout for a TLS handshake: enough for two round trips and a signature over a poor network.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for receiving a request head, measured from the start of the connection or from the head's
/// first byte. A head fits in a few packets.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum idle time between two requests. Exporters send once per minute and should be able to reuse
/// their connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// The maximum time without progress on a request body. It runs only while the server is waiting for the
/// body.
pub const BODY_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for receiving a whole request body. Exporters give up after 10 s, so a client that trickles
/// data need not hold a connection longer than this.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum time from receiving a request head to starting the response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The request timeout for long polls: the API's maximum wait plus time to process the request.
pub const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(50);

/// The maximum time that a client may read nothing while response data is pending.
pub const ANSWER_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum time for a client to read a whole response. The largest responses are 4 MB of plans.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum length of a request target (the URL's path and query). Those of the API are at most a few
/// hundred bytes.
pub const MAX_TARGET_BYTES: usize = 8 * 1024;

/// The maximum size of a request head, including the request line. Browsers and proxies send at most a few
/// kilobytes.
pub const MAX_HEAD_BYTES: usize = 32 * 1024;

/// The maximum number of header fields in a request.
pub const MAX_HEADERS: usize = 64;

/// The maximum number of concurrent gRPC calls on one connection. An exporter makes one at a time, and a
/// collector ten.
pub const MAX_STREAMS: u32 = 32;

/// The maximum number of HTTP/2 streams that a client may reset before the server has seen them, or that it may
/// make the server reset. Such streams cost work without counting towards [`MAX_STREAMS`].
pub const MAX_PENDING_RESETS: usize = 64;

/// The maximum number of body bytes that an HTTP/2 connection buffers before the routes read them, and so before
/// their quotas apply. It allows 10 MB/s at a round-trip time of 25 ms.
pub const MAX_UNREAD_BYTES: u32 = 256 * 1024;

/// The maximum size of a request body. The ingest endpoint and the document routes enforce smaller limits and
/// report them in the client's format. This is the fallback for any route without its own limit.
pub const MAX_BODY_BYTES: usize = 5 * 1024 * 1024;

/// The time to wait for more input after responding before the end of the request. Without it, a client that
/// is still writing would lose the response to a connection reset.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of bytes drained after an early response, within [`BODY_TIMEOUT`]. It is more than an
/// exporter without a batch size limit sends in one request.
pub const LINGER_BYTES: usize = 64 * 1024 * 1024;

/// The maximum time that a shutdown waits for requests in flight.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// The maximum number of open connections. Defaults to [`MAX_CONNECTIONS`].
    pub connections: usize,
    /// The maximum number of open connections per address. Defaults to [`MAX_CONNECTIONS_PER_ADDRESS`].
    pub connections_per_address: usize,
    /// The timeout for a TLS handshake. Defaults to [`HANDSHAKE_TIMEOUT`].
    pub handshake: Duration,
    /// The timeout for receiving a request head. Defaults to [`HEADER_TIMEOUT`].
    pub header: Duration,
    /// The maximum idle time between requests. Defaults to [`IDLE_TIMEOUT`].
    pub idle: Duration,
    /// The maximum time without progress on a request body. Defaults to [`BODY_STALL_TIMEOUT`].
    pub body_stall: Duration,
    /// The timeout for receiving a whole request body. Defaults to [`BODY_TIMEOUT`].
    pub body: Duration,
    /// The timeout for starting a response. Defaults to [`REQUEST_TIMEOUT`].
    pub request: Duration,
    /// The timeout for starting the response to a long poll. Defaults to [`LONG_POLL_TIMEOUT`].
    pub long_poll: Duration,
    /// The maximum time without progress on writing a response. Defaults to [`ANSWER_STALL_TIMEOUT`].
    pub answer_stall: Duration,
    /// The timeout for writing a whole response. Defaults to [`ANSWER_TIMEOUT`].
    pub answer: Duration,
    /// The time that a shutdown waits for requests in flight. Defaults to [`DRAIN_TIMEOUT`].
    pub drain: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            connections: MAX_CONNECTIONS,
            connections_per_address: MAX_CONNECTIONS_PER_ADDRESS,
            handshake: HANDSHAKE_TIMEOUT,
            header: HEADER_TIMEOUT,
            idle: IDLE_TIMEOUT,
            body_stall: BODY_STALL_TIMEOUT,
            body: BODY_TIMEOUT,
            request: REQUEST_TIMEOUT,
            long_poll: LONG_POLL_TIMEOUT,
            answer_stall: ANSWER_STALL_TIMEOUT,
            answer: ANSWER_TIMEOUT,
            drain: DRAIN_TIMEOUT,
        }
    }
}
