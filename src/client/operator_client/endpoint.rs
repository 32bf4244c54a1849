//! Sends single requests to one replica, and classifies its errors as temporary or permanent.
//!
//! Invariant: each request waits for the replica's circuit breaker.

use std::time::Duration;

use axum::http::StatusCode;
use serde::Deserialize;

use super::SubmitResponse;
use quorate_runtime::{
    dependencies::SharedCircuitBreaker,
    http::client::{HttpClient, HttpResponse, ResponseLimits, record_attempt_outcome},
};

/// The limits for one response. Pages, heads, roots and outcomes are all smaller.
pub(crate) const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(5), body_bytes: 16 * 1024 * 1024 };

/// The size limit and timeout for a response that lists all targets. The largest such response is about 300
/// MB, for 20,000 targets that each have a stop from all 64 operators.
pub(crate) const UNPAGED_RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 512 * 1024 * 1024 };

/// One replica, as the operator's client reaches it.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) client: HttpClient,
    pub(super) breaker: SharedCircuitBreaker,
    pub(super) url: String,
}

impl Endpoint {
    pub(super) async fn get(
        &self,
        path: &str,
        limits: ResponseLimits,
    ) -> Result<HttpResponse, SubmitResponse> {
        self.require_success(self.get_any_status(path, limits).await?)
    }

    /// Sends a GET through the replica's circuit breaker, and returns the response whatever its HTTP status.
    pub(super) async fn get_any_status(
        &self,
        path: &str,
        limits: ResponseLimits,
    ) -> Result<HttpResponse, SubmitResponse> {
        let attempt = self.breaker.wait_and_start().await;
        let answer = self.client.get(&format!("{}{path}", self.url), limits).await;
        record_attempt_outcome(attempt, &answer);
        answer.map_err(|error| SubmitResponse::Unanswered(error.to_string()))
    }

    pub(super) async fn post(&self, path: &str, body: Vec<u8>) -> Result<HttpResponse, SubmitResponse> {
        let attempt = self.breaker.wait_and_start().await;
        let answer =
            self.client.post(&format!("{}{path}", self.url), "application/json", body, RESPONSE_LIMITS).await;
        record_attempt_outcome(attempt, &answer);
        self.require_success(answer.map_err(|error| SubmitResponse::Unanswered(error.to_string()))?)
    }

    pub(super) fn require_success(&self, answer: HttpResponse) -> Result<HttpResponse, SubmitResponse> {
        if answer.status.is_success() { Ok(answer) } else { Err(self.classify_error(&answer)) }
    }

    /// Classifies an error response. A 4xx status is permanent, except for 408 and 429.
    pub(super) fn classify_error(&self, answer: &HttpResponse) -> SubmitResponse {
        let message = error_message(answer);
        let is_temporary =
            matches!(answer.status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
        if answer.status.is_client_error() && !is_temporary {
            SubmitResponse::Refused(message)
        } else {
            SubmitResponse::Unanswered(format!("{}: {message}", self.url))
        }
    }
}

/// Returns the error message in a response's body, or else its HTTP status.
pub(crate) fn error_message(answer: &HttpResponse) -> String {
    #[derive(Deserialize)]
    struct ErrorResponseBody {
        error: String,
    }
    let reported = serde_json::from_slice::<ErrorResponseBody>(&answer.body);
    reported.map_or_else(|_| answer.status.to_string(), |reported| reported.error)
}
