//! Tracks the phase of one connection and its deadline, based on the bytes read and written and on the start
//! and end of each request.
//!
//! This module performs no I/O itself. Invariant: a connection always has a deadline, except while a request
//! is being handled, when the request's own timeouts apply.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, sleep_until},
};
use tokio_rustls::server::TlsStream;

use super::{ServerLimits, TerminationReason};

/// The interval at which deadlines are checked, and so the maximum delay in noticing a timeout. Checking is
/// cheap.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A connection's phase in the request-response cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionPhase {
    /// Receiving a request head. This phase starts when the connection opens, or with the first byte of a
    /// later request.
    Head,
    /// Reading the request body and running the handler.
    Exchange,
    /// Writing the response.
    Answer,
    /// Waiting for the next request.
    Idle,
}

/// The timing of a response write that is blocked because the client has not read earlier data.
#[derive(Clone, Copy, Debug)]
struct BlockedWrite {
    since: Instant,
    progress: Instant,
}

#[derive(Debug)]
struct ConnectionDeadlineState {
    phase: ConnectionPhase,
    since: Instant,
    unsent: Option<BlockedWrite>,
    /// Whether a response was sent before the request was fully read.
    responded_early: bool,
}

impl ConnectionDeadlineState {
    fn enter(&mut self, phase: ConnectionPhase) {
        self.phase = phase;
        self.since = Instant::now();
    }
}

#[derive(Debug)]
pub(super) struct ConnectionDeadlines {
    bounds: Arc<ServerLimits>,
    state: Mutex<ConnectionDeadlineState>,
}

impl ConnectionDeadlines {
    pub(super) fn new(bounds: Arc<ServerLimits>) -> Arc<Self> {
        let state = ConnectionDeadlineState {
            phase: ConnectionPhase::Head,
            since: Instant::now(),
            unsent: None,
            responded_early: false,
        };
        Arc::new(Self { bounds, state: Mutex::new(state) })
    }

    fn lock_state(&self) -> MutexGuard<'_, ConnectionDeadlineState> {
        // Poisoning is not a concern, because nothing panics while holding this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter_phase(&self, phase: ConnectionPhase) {
        self.lock_state().enter(phase);
    }

    /// Records that a complete request head was received.
    pub(super) fn on_request_start(&self) {
        self.enter_phase(ConnectionPhase::Exchange);
    }

    /// Records that the response is ready. `early` is true if the request body was not fully read.
    pub(super) fn on_response_ready(&self, early: bool) {
        self.enter_phase(ConnectionPhase::Answer);
        self.lock_state().responded_early |= early;
    }

    /// Returns whether a response was sent before its request was fully read.
    pub(super) fn answered_early(&self) -> bool {
        self.lock_state().responded_early
    }

    fn on_read(&self) {
        let mut state = self.lock_state();
        if state.phase == ConnectionPhase::Idle {
            state.enter(ConnectionPhase::Head);
        }
    }

    fn on_write(&self) {
        if let Some(unsent) = &mut self.lock_state().unsent {
            unsent.progress = Instant::now();
        }
    }

    fn on_write_blocked(&self) {
        let now = Instant::now();
        self.lock_state().unsent.get_or_insert(BlockedWrite { since: now, progress: now });
    }

    fn on_flush(&self) {
        let mut state = self.lock_state();
        state.unsent = None;
        if state.phase == ConnectionPhase::Answer {
            state.enter(ConnectionPhase::Idle);
        }
    }

    /// Returns the earliest deadline, with the reason to report if the connection misses it.
    fn deadline(&self) -> Option<(Instant, TerminationReason)> {
        let state = self.lock_state();
        let bounds = &self.bounds;
        let phase_deadline = match state.phase {
            ConnectionPhase::Head => Some((state.since + bounds.header, TerminationReason::HeaderTimeout)),
            ConnectionPhase::Idle => Some((state.since + bounds.idle, TerminationReason::IdleTimeout)),
            ConnectionPhase::Answer => Some((state.since + bounds.answer, TerminationReason::AnswerNotTaken)),
            ConnectionPhase::Exchange => None, // The request's own timeouts apply.
        };
        // A blocked write is limited both in total and since its last progress.
        let write_deadline = state.unsent.map(|unsent| {
            let at = (unsent.since + bounds.answer).min(unsent.progress + bounds.answer_stall);
            (at, TerminationReason::AnswerNotTaken)
        });
        phase_deadline.into_iter().chain(write_deadline).min_by_key(|(at, _)| *at)
    }

    /// Resolves when the connection misses a deadline.
    pub(super) async fn wait_for_timeout(&self) -> TerminationReason {
        loop {
            let now = Instant::now();
            // A phase change moves the deadline without waking this task, so poll.
            let mut next = now + POLL_INTERVAL;
            if let Some((at, reason)) = self.deadline() {
                if at <= now {
                    return reason;
                }
                next = next.min(at);
            }
            sleep_until(next).await;
        }
    }
}

/// A connection's byte stream, either plain TCP or TLS.
#[derive(Debug)]
pub(super) enum Transport {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl Transport {
    fn tcp_stream(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Encrypted(tls) => tls.get_ref().0,
        }
    }

    /// Discards unsent data when the socket is closed. The kernel would otherwise keep it for minutes.
    pub(super) fn discard_unsent(&self) {
        // If this fails, the connection still closes, only later.
        let _ = self.tcp_stream().set_zero_linger();
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(context, buffer),
            Self::Encrypted(tls) => Pin::new(tls).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(tcp) => Pin::new(tcp).poll_write(context, bytes),
            Self::Encrypted(tls) => Pin::new(tls).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(tcp) => Pin::new(tcp).poll_flush(context),
            Self::Encrypted(tls) => Pin::new(tls).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(tcp) => Pin::new(tcp).poll_shutdown(context),
            Self::Encrypted(tls) => Pin::new(tls).poll_shutdown(context),
        }
    }
}

/// A transport that reports its reads and writes to the connection's deadline tracker.
#[derive(Debug)]
pub(super) struct TrackedTransport {
    pub(super) transport: Transport,
    pub(super) deadlines: Arc<ConnectionDeadlines>,
}

impl AsyncRead for TrackedTransport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.transport).poll_read(context, buffer));
        if buffer.filled().len() > before {
            self.deadlines.on_read();
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for TrackedTransport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        let written = Pin::new(&mut self.transport).poll_write(context, bytes);
        match &written {
            Poll::Ready(_) => self.deadlines.on_write(),
            Poll::Pending => self.deadlines.on_write_blocked(),
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let flushed = Pin::new(&mut self.transport).poll_flush(context);
        match &flushed {
            Poll::Ready(_) => self.deadlines.on_flush(),
            Poll::Pending => self.deadlines.on_write_blocked(),
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}
