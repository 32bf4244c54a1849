//! Enforces the limits on one request: the target's length, the body's size and progress, and the total time.
//!
//! This module implements no routes. Invariant: a request finishes within its timeout even if the body never
//! ends and the handler never responds.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    http::{HeaderValue, Request, StatusCode, Uri, header},
    response::{IntoResponse as _, Response},
};
use http_body_util::Limited;
use hyper::body::{Frame, SizeHint};
use tokio::time::{Instant, sleep, sleep_until};
use tower::Service as _;

use super::{
    HttpCounters, ServerLimits, TerminationReason,
    bounds::{MAX_BODY_BYTES, MAX_TARGET_BYTES},
    deadlines::ConnectionDeadlines,
};

/// The paths to which OpenLineage clients post. On these paths the server responds with 429 instead of 503,
/// because such a client would retry a 503 and block its task in the meantime.
pub const LINEAGE_PATHS: [&str; 2] = ["/api/v1/lineage", "/api/v1/lineage/batch"];

#[derive(Clone, Debug)]
pub(super) struct RequestService {
    pub(super) router: Router,
    pub(super) client: super::ClientName,
    pub(super) key: Option<super::ClientKey>,
    pub(super) deadlines: Arc<ConnectionDeadlines>,
    pub(super) bounds: Arc<ServerLimits>,
    pub(super) counters: Arc<HttpCounters>,
}

impl RequestService {
    /// Routes a request, subject to the size limits and timeouts. Returns the response, and whether part of
    /// the request's body is still unread, in which case an HTTP/1 connection cannot be reused.
    pub(super) async fn respond_within_limits(mut self, mut request: Request<Body>) -> (Response, bool) {
        request.extensions_mut().insert(self.client.clone());
        if let Some(key) = self.key {
            request.extensions_mut().insert(key);
        }
        let progress = Arc::new(BodyProgress::new(request.body().is_end_stream()));
        let is_lineage = LINEAGE_PATHS.contains(&request.uri().path());
        let mut response = match self.exceeded_size_limit(&request) {
            Some(TerminationReason::BodyTooLarge) if request.method() == axum::http::Method::POST => {
                // Call the handler with a body that fails immediately, so that it can record the client's
                // data loss. The client gets the size error instead of the handler's response.
                let unreadable = request.map(|_| failing_body());
                drop(self.router.call(unreadable).await);
                self.error_response(TerminationReason::BodyTooLarge)
            }
            Some(reason) => self.error_response(reason),
            None => {
                let timeout = self.timeout(request.uri());
                let request = request.map(|body| {
                    let body = Limited::new(body, MAX_BODY_BYTES);
                    Body::new(ProgressTrackingBody { body, progress: Arc::clone(&progress) })
                });
                tokio::select! {
                    biased;
                    Ok(response) = self.router.call(request) => response,
                    reason = progress.wait_for_timeout(&self.bounds) => self.error_response(reason),
                    () = sleep(timeout) => self.error_response(TerminationReason::RequestTimeout),
                }
            }
        };
        if is_lineage && response.status() == StatusCode::SERVICE_UNAVAILABLE {
            // The OpenLineage client would retry a 503 and block its task in the meantime.
            *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            response.headers_mut().remove(header::RETRY_AFTER);
        }
        let has_unread_body = !progress.lock_state().ended;
        (response, has_unread_body)
    }

    /// Returns the limit that the request's URL or its declared body length exceeds, if any.
    fn exceeded_size_limit(&self, request: &Request<Body>) -> Option<TerminationReason> {
        let target = request.uri();
        let length = target.path().len() + target.query().map_or(0, str::len);
        if length > MAX_TARGET_BYTES {
            Some(TerminationReason::TargetTooLong)
        } else if request.body().size_hint().lower() > MAX_BODY_BYTES as u64 {
            Some(TerminationReason::BodyTooLarge)
        } else {
            None
        }
    }

    fn timeout(&self, target: &Uri) -> Duration {
        let is_long_poll =
            target.query().is_some_and(|query| query.split('&').any(|part| part.starts_with("wait=")));
        if is_long_poll { self.bounds.long_poll } else { self.bounds.request }
    }

    /// Counts a terminated request, and returns the response for it.
    pub(super) fn error_response(&self, reason: TerminationReason) -> Response {
        self.counters.record_termination(reason);
        let (status, why) = match reason {
            TerminationReason::TargetTooLong => (StatusCode::URI_TOO_LONG, "the request URL is too long"),
            TerminationReason::HeadTooLarge => {
                (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the request has too many headers")
            }
            TerminationReason::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "the body is too large"),
            TerminationReason::BodyStalled | TerminationReason::BodyTimeout => {
                (StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time")
            }
            // Of these, only a request timeout gets a response. The others end the connection elsewhere.
            TerminationReason::RequestTimeout
            | TerminationReason::Full
            | TerminationReason::AddressFull
            | TerminationReason::HandshakeTimeout
            | TerminationReason::HandshakeFailed
            | TerminationReason::HeaderTimeout
            | TerminationReason::IdleTimeout
            | TerminationReason::AnswerNotTaken
            | TerminationReason::Malformed
            | TerminationReason::Stopped => (
                StatusCode::SERVICE_UNAVAILABLE,
                "the server timed out handling the request; try again later",
            ),
        };
        let mut response = (status, axum::Json(serde_json::json!({"error": why}))).into_response();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("30"));
        }
        response
    }
}

/// Returns a body whose first read fails, because its one byte exceeds a limit of zero.
pub(super) fn failing_body() -> Body {
    Body::new(Limited::new(Body::from("?"), 0))
}

#[derive(Debug)]
struct BodyProgress {
    state: Mutex<BodyProgressState>,
}

#[derive(Debug)]
struct BodyProgressState {
    /// When the handler first polled the body.
    first_polled_at: Option<Instant>,
    /// When the server started waiting for the next part of the body.
    waiting_since: Option<Instant>,
    ended: bool,
}

impl BodyProgress {
    fn new(ended: bool) -> Self {
        Self { state: Mutex::new(BodyProgressState { first_polled_at: None, waiting_since: None, ended }) }
    }

    fn lock_state(&self) -> MutexGuard<'_, BodyProgressState> {
        // Poisoning is not a concern, because nothing panics while holding this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the body's earliest deadline, with the reason to report if the body misses it.
    fn deadline(&self, bounds: &ServerLimits) -> Option<(Instant, TerminationReason)> {
        let state = self.lock_state();
        if state.ended {
            return None;
        }
        let stalled =
            state.waiting_since.map(|since| (since + bounds.body_stall, TerminationReason::BodyStalled));
        let whole = state.first_polled_at.map(|since| (since + bounds.body, TerminationReason::BodyTimeout));
        stalled.into_iter().chain(whole).min_by_key(|(at, _)| *at)
    }

    /// Resolves when the body exceeds one of its timeouts. Time during which the handler is not reading the
    /// body does not count as a stall by the client.
    async fn wait_for_timeout(&self, bounds: &ServerLimits) -> TerminationReason {
        loop {
            let now = Instant::now();
            // A stall can start at any moment, so check again after at most one stall timeout.
            let mut next = now + bounds.body_stall;
            if let Some((at, reason)) = self.deadline(bounds) {
                if at <= now {
                    return reason;
                }
                next = next.min(at);
            }
            sleep_until(next).await;
        }
    }
}

struct ProgressTrackingBody {
    body: Limited<Body>,
    progress: Arc<BodyProgress>,
}

impl HttpBody for ProgressTrackingBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let now = Instant::now();
        {
            let mut state = self.progress.lock_state();
            // The timeouts start at the first poll and at the first unanswered poll. Later polls keep them.
            state.first_polled_at.get_or_insert(now);
            state.waiting_since.get_or_insert(now);
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let mut state = self.progress.lock_state();
        state.waiting_since = None;
        state.ended = frame.is_none() || self.body.is_end_stream();
        drop(state);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
