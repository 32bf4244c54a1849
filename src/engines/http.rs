//! The parts of requests and responses that are the same for every engine.

use axum::http::{
    HeaderMap, HeaderValue, StatusCode,
    header::{self, InvalidHeaderValue},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{ActuatorError, Secret};
use quorate_runtime::http::client::HttpResponse;

/// The maximum number of characters of a response body to quote in an error.
const MAX_EXCERPT_CHARS: usize = 200;

/// Returns the start of an engine's response body, on one line and with secrets redacted.
pub fn response_excerpt<'a>(answer: &HttpResponse, secrets: impl IntoIterator<Item = &'a Secret>) -> String {
    redacted_excerpt(String::from_utf8_lossy(&answer.body).into_owned(), secrets)
}

/// Like [`response_excerpt`], but prefers the body's `message`, in which Kubernetes explains a failure.
pub(crate) fn message_excerpt<'a>(
    answer: &HttpResponse,
    secrets: impl IntoIterator<Item = &'a Secret>,
) -> String {
    let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    match body["message"].as_str() {
        Some(message) => redacted_excerpt(message.to_owned(), secrets),
        None => response_excerpt(answer, secrets),
    }
}

/// Returns the start of `text`, on one line and with secrets redacted.
pub fn redacted_excerpt<'a>(text: String, secrets: impl IntoIterator<Item = &'a Secret>) -> String {
    let hidden = secrets.into_iter().fold(text, |text, secret| secret.redact(&text));
    let line = hidden.trim().chars().map(|character| if character.is_control() { ' ' } else { character });
    let excerpt: String = line.take(MAX_EXCERPT_CHARS).collect();
    if excerpt.is_empty() { "nothing".to_owned() } else { excerpt }
}

/// Returns a troubleshooting hint for the operator, given an engine's HTTP error status.
pub(crate) const fn next_step_for_status(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "next: check the user, the password or token, and the user's permissions"
        }
        StatusCode::NOT_FOUND => "next: check the name of the resource and the engine's URL",
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => "next: wait; the agent retries while the plan is valid",
        _ => "next: check that this version of the engine supports the request",
    }
}

/// Percent-encodes a value for use as one path segment or query value.
pub fn percent_encode_value(value: &str) -> String {
    /// Everything but the unreserved characters of RFC 3986.
    const CHARS_TO_ESCAPE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(value, CHARS_TO_ESCAPE).to_string()
}

/// Returns a header value that is hidden in debug output.
pub fn sensitive_header(text: &str) -> Result<HeaderValue, InvalidHeaderValue> {
    let mut value = HeaderValue::from_str(text)?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns the headers that present `token`, if there is one. `doing` describes the request in errors.
pub(crate) fn bearer_headers(token: Option<&Secret>, doing: &str) -> Result<HeaderMap, ActuatorError> {
    let Some(token) = token else { return Ok(HeaderMap::new()) };
    let value = sensitive_header(&format!("Bearer {}", token.expose())).map_err(|_| {
        ActuatorError::Header { doing: doing.to_owned(), header: header::AUTHORIZATION.to_string() }
    })?;
    Ok(HeaderMap::from_iter([(header::AUTHORIZATION, value)]))
}

/// Returns the error for a response whose status reports a failure.
pub fn refusal_error<'a>(
    doing: String,
    answer: &HttpResponse,
    secrets: impl IntoIterator<Item = &'a Secret>,
) -> ActuatorError {
    ActuatorError::EngineRefused {
        doing,
        status: answer.status,
        said: response_excerpt(answer, secrets),
        next: next_step_for_status(answer.status),
        retry_after: answer.retry_after,
    }
}
