//! The parts of requests and responses that are the same for every engine.

use axum::http::{HeaderValue, StatusCode, header::InvalidHeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{ActuatorError, Secret};
use quorate_runtime::http::client::HttpResponse;

/// The page limit, which guards against endless pagination. It allows far more targets than one cluster
/// supports.
pub(crate) const MAX_PAGES: usize = 1000;

/// The maximum number of characters of a response body to quote in an error.
const MAX_EXCERPT_CHARS: usize = 200;

/// Returns the start of an engine's response body, on one line and with secrets redacted.
pub fn response_excerpt<'a>(answer: &HttpResponse, secrets: impl IntoIterator<Item = &'a Secret>) -> String {
    redacted_excerpt(String::from_utf8_lossy(&answer.body).into_owned(), secrets)
}

/// Returns a short excerpt of a response for an error message, with `secrets` redacted. It quotes the JSON
/// field `message`, in which Kubernetes explains a failure, or else the body.
pub(crate) fn message_excerpt<'a>(
    answer: &HttpResponse,
    secrets: impl IntoIterator<Item = &'a Secret>,
) -> String {
    #[derive(serde::Deserialize)]
    struct Explained {
        message: String,
    }

    match serde_json::from_slice(&answer.body) {
        Ok(Explained { message }) => redacted_excerpt(message, secrets),
        Err(_) => response_excerpt(answer, secrets),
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
