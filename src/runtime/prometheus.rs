//! A client for the query API of a Prometheus-compatible server, for backtests and for a watcher's queries.
//!
//! It sends each request once. Invariant: the cluster's token is never sent to this server.

mod gauges;

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode},
};
use serde::{Deserialize, de::DeserializeOwned};
use std::{error::Error, io::Read as _, path::Path, time::Duration};

pub use self::gauges::{GaugeQuery, Labels, QueryError, QueryResults, RecentSeries};
use crate::{
    causes::error_chain,
    config_file::ConfigError,
    http::client::{
        HttpClient, HttpError, HttpResponse, ResponseLimits, basic_authorization, is_confidential,
        split_login,
    },
    secret_file::open_secret,
};

const MAX_HEADER_FILE_BYTES: u64 = 64 * 1024;
/// A shorter header, such as the number of a tenant, would be found in any text.
const MIN_SECRET_BYTES: usize = 6;

#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("the URL of Prometheus must not contain a query or a fragment")]
    UrlHasExtras,
    #[error(transparent)]
    Address(#[from] HttpError),
    /// The CA file or the header file is invalid.
    #[error(transparent)]
    File(Box<dyn Error + Send + Sync>),
}

/// A failed request. The server's text in its message is shortened, but not escaped.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    pub failure: RequestFailure,
    pub message: String,
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    Unreachable,
    NotPrometheus,
    Unauthorized,
    InvalidQuery,
    TooLarge,
    Overloaded,
}

/// The body of a successful response.
#[derive(Debug, Deserialize)]
pub struct Response<T> {
    pub data: T,
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    warnings: Vec<String>,
    #[serde(default, rename = "isPartial")]
    is_partial: bool,
}

impl<T> Response<T> {
    /// Returns the signs that data is missing.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        // Prometheus 2 lists its hints about a metric's name among the warnings.
        let warnings = self.warnings.iter().filter(|warning| !warning.starts_with("PromQL info"));
        warnings
            .map(|warning| shorten(warning))
            .chain(self.is_partial.then(|| "a response is partial".to_owned()))
    }
}

#[derive(Clone, Debug)]
pub struct PrometheusClient {
    client: HttpClient,
    url: String,
    headers: HeaderMap,
    has_answered: bool,
}

impl PrometheusClient {
    /// Creates a client for the server at `url`, without sending a request. `ca` is a file of CA certificates,
    /// and `headers` a file of `Name: value` lines to send with each request.
    pub fn new(url: &str, ca: Option<&Path>, headers: Option<&Path>) -> Result<Self, SetupError> {
        let (public_url, login) = split_login(url);
        // API paths and parameters are appended to this URL.
        if public_url.contains(['?', '#']) {
            return Err(SetupError::UrlHasExtras);
        }
        let client = HttpClient::with_ca(ca).map_err(file_error)?;
        client.check_address(url)?;
        let mut headers = headers.map(read_headers).transpose()?.unwrap_or_default();
        if let Some(login) = login {
            headers.entry("authorization").or_insert(basic_authorization(&login));
        }
        // Credentials must never leave this machine unencrypted.
        if headers.contains_key("authorization") && !is_confidential(url) {
            return Err(HttpError::TokenInClear(public_url.into_owned()).into());
        }
        Ok(Self { client, url: public_url.trim_end_matches('/').to_owned(), headers, has_answered: false })
    }

    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Sends a request with encoded `parameters`, and parses the response. Errors leave out the parameters.
    pub async fn get<T: DeserializeOwned>(
        &mut self,
        path: &str,
        parameters: &str,
        limits: ResponseLimits,
    ) -> Result<Response<T>, RequestError> {
        let endpoint = format!("{}{path}", self.url);
        let address = format!("{endpoint}?{parameters}");
        let response =
            self.client.send(Method::GET, &address, self.headers.clone(), Bytes::new(), limits).await;
        let fail = |failure, message| RequestError { failure, message, retry_after: None };
        match response.map_err(|error| error.with_address(&endpoint)) {
            Ok(response) if response.status.is_success() => {
                self.has_answered = true;
                serde_json::from_slice(&response.body).map_err(|error| {
                    let why = shorten(&error.to_string());
                    fail(
                        RequestFailure::NotPrometheus,
                        format!("{endpoint} does not respond like Prometheus: {why}"),
                    )
                })
            }
            Ok(response) => Err(classify_refusal(&endpoint, &response, &self.headers)),
            // A server that has responded before has the right address, so the query or the load is the
            // likely cause. The caller can then ask for less or back off.
            Err(error @ (HttpError::Timeout { .. } | HttpError::TooLarge { .. })) if self.has_answered => {
                Err(fail(RequestFailure::TooLarge, error.to_string()))
            }
            Err(error @ HttpError::Unreachable { .. }) if self.has_answered => {
                Err(fail(RequestFailure::Overloaded, error_chain(&error)))
            }
            Err(error) => Err(fail(RequestFailure::Unreachable, error_chain(&error))),
        }
    }
}

/// Converts an error response from `endpoint` to a [`RequestError`]. The `sent` headers are hidden in its
/// text.
fn classify_refusal(endpoint: &str, response: &HttpResponse, sent: &HeaderMap) -> RequestError {
    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let text = String::from_utf8_lossy(&response.body);
    let why = shorten(&hide_headers(body["error"].as_str().unwrap_or(text.trim()), sent));
    // Servers report an exceeded query limit under several statuses, so the message decides.
    let is_limit = body["errorType"] == "timeout"
        || ["limit", "exceed", "too many"].iter().any(|word| why.contains(word));
    let failure = match response.status {
        StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY | StatusCode::GATEWAY_TIMEOUT => {
            RequestFailure::TooLarge
        }
        StatusCode::BAD_REQUEST | StatusCode::INTERNAL_SERVER_ERROR | StatusCode::SERVICE_UNAVAILABLE
            if is_limit =>
        {
            RequestFailure::TooLarge
        }
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::INTERNAL_SERVER_ERROR
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE => RequestFailure::Overloaded,
        StatusCode::BAD_REQUEST => RequestFailure::InvalidQuery,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RequestFailure::Unauthorized,
        _ => RequestFailure::NotPrometheus,
    };
    let message = format!("{endpoint} responds with {}: {why}", response.status);
    RequestError { failure, message, retry_after: response.retry_after }
}

/// A gateway may quote the credential that it refuses, with or without its scheme.
fn hide_headers(text: &str, sent: &HeaderMap) -> String {
    let secrets = sent.values().filter_map(|value| value.to_str().ok()?.split_whitespace().last());
    let mut text = text.to_owned();
    for secret in secrets.filter(|secret| secret.len() >= MIN_SECRET_BYTES) {
        text = text.replace(secret, "[hidden]");
    }
    text
}

fn shorten(text: &str) -> String {
    text.chars().take(300).collect()
}

fn file_error(error: impl Error + Send + Sync + 'static) -> SetupError {
    SetupError::File(Box::new(error))
}

/// Reads a secret file with one `Name: value` header on each line.
fn read_headers(path: &Path) -> Result<HeaderMap, SetupError> {
    let invalid = |why: String| file_error(ConfigError::for_whole_file(&path.display().to_string(), why));
    let mut text = String::new();
    let mut file = open_secret(path).map_err(file_error)?.take(MAX_HEADER_FILE_BYTES + 1);
    let length = file.read_to_string(&mut text).map_err(|error| invalid(error.to_string()))?;
    if length as u64 > MAX_HEADER_FILE_BYTES {
        return Err(invalid("the file is larger than 64 KiB".to_owned()));
    }
    let mut headers = Vec::new();
    // Some editors start a file with a byte-order mark.
    for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1_usize..) {
        if line.trim().is_empty() {
            continue;
        }
        let Some(header) = parse_header(line) else {
            return Err(invalid(format!("line {number} does not have the form `Name: value`")));
        };
        headers.push(header);
    }
    Ok(headers.into_iter().collect())
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    let name = HeaderName::try_from(name.trim()).ok()?;
    let value = HeaderValue::try_from(value.trim()).ok()?;
    Some((name, value))
}
