//! Sends one request to an engine, with the extra headers that a proxy in front of it needs.
//!
//! It neither logs in nor repeats a request. Invariant: while the engine's `Retry-After` lasts, nothing is sent.

use std::{num::NonZeroU16, sync::Arc};

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header},
};
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{HeaderFile, RequestError, throttle::Throttle};
use crate::{Secret, http::message_excerpt, redacted_excerpt, sensitive_header};
use quorate_runtime::http::client::{HttpClient, HttpResponse, ResponseLimits, split_login};

const JSON: &str = "application/json";

/// The address of an engine's API, and the means to reach it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub client: HttpClient,
    /// The URL below which requests go.
    pub url: String,
    pub header_file: Option<HeaderFile>,
}

/// Clones share the waits and the budget.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    endpoint: Arc<Endpoint>,
    throttle: Arc<Throttle>,
    limits: ResponseLimits,
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    method: Method,
    /// The path and query, below the endpoint's URL.
    path: String,
    /// The media type and the content.
    body: Option<(&'static str, Bytes)>,
    accept: &'static str,
}

/// The credentials that one request carries.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The client to use instead of the endpoint's, because it has a client certificate.
    pub(crate) client: Option<HttpClient>,
    pub(crate) headers: HeaderMap,
    /// The secrets to redact from errors.
    pub(crate) secrets: Vec<Secret>,
}

/// A response with any status.
#[derive(Debug)]
pub(crate) struct Reply {
    address: String,
    response: HttpResponse,
    pub(crate) headers: HeaderMap,
    /// The secrets that the request carried.
    pub(super) secrets: Vec<Secret>,
}

impl Endpoint {
    /// Creates an endpoint without extra headers.
    #[must_use]
    pub fn new(client: HttpClient, url: &str) -> Self {
        let (public_url, _login) = split_login(url);
        Self { client, url: public_url.trim_end_matches('/').to_owned(), header_file: None }
    }

    fn extra_headers(&self) -> Result<Session, RequestError> {
        let mut session = Session::default();
        if let Some(file) = &self.header_file {
            for (name, value) in file.read()? {
                session.add_plain_header(&name, &value)?;
            }
        }
        Ok(session)
    }
}

impl Transport {
    pub(crate) fn new(endpoint: Endpoint, limits: ResponseLimits) -> Self {
        Self { endpoint: Arc::new(endpoint), throttle: Arc::default(), limits }
    }

    pub(crate) fn url(&self) -> &str {
        &self.endpoint.url
    }

    pub(crate) const fn limits(&self) -> ResponseLimits {
        self.limits
    }

    pub(super) fn with_limits(&self, limits: ResponseLimits) -> Self {
        Self { limits, ..self.clone() }
    }

    /// Makes later requests wait, so that no minute has more than `per_minute` of them.
    pub(crate) async fn set_budget(&self, per_minute: Option<NonZeroU16>) {
        self.throttle.set_budget(per_minute).await;
    }

    /// Returns all secrets of a request that carries `own`. A change to any of them can make a refused login work.
    pub(crate) fn secrets_with(&self, own: &[Secret]) -> Result<Vec<Secret>, RequestError> {
        Ok([&self.endpoint.extra_headers()?.secrets, own].concat())
    }

    /// Sends one request with the session's credentials and the extra headers, within the rate limits.
    pub(crate) async fn send(&self, request: &Request, session: &Session) -> Result<Reply, RequestError> {
        let address = format!("{}{}", self.url(), request.path);
        // Errors show no query, which is long and never the cause.
        let shown_address = address.split('?').next().unwrap_or_default().to_owned();
        // During a `Retry-After`, fail without sending. The caller decides whether to wait.
        if let Some(remaining) = self.throttle.remaining_pause() {
            return Err(RequestError::Refused {
                address: shown_address,
                status: StatusCode::TOO_MANY_REQUESTS,
                excerpt: "the wait that it asked for is not over".to_owned(),
                retry_after: Some(remaining),
                is_from_api: true,
            });
        }
        self.throttle.spend().await;
        let Session { mut headers, mut secrets, .. } = self.endpoint.extra_headers()?;
        secrets.extend_from_slice(&session.secrets);
        add_session_headers(&mut headers, &session.headers);
        headers.insert(header::ACCEPT, HeaderValue::from_static(request.accept));
        let mut body = Bytes::new();
        if let Some((media_type, content)) = &request.body {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
            body = content.clone();
        }
        let client = session.client.as_ref().unwrap_or(&self.endpoint.client);
        let sent = client.exchange(request.method.clone(), &address, headers, body, self.limits).await;
        let (response, headers) = sent.map_err(|error| error.with_address(&shown_address))?;
        if response.status == StatusCode::TOO_MANY_REQUESTS
            && let Some(wait) = response.retry_after
        {
            self.throttle.pause_for(wait);
        }
        Ok(Reply { address: shown_address, response, headers, secrets })
    }
}

/// Adds a session's headers to the extra ones. They replace those of the same name, but both sets of cookies are sent.
fn add_session_headers(headers: &mut HeaderMap, session: &HeaderMap) {
    for (name, value) in session {
        if name == header::COOKIE
            && let Some(extra) = headers.get(name)
            && let Ok(both) = HeaderValue::from_bytes(&[extra.as_bytes(), b"; ", value.as_bytes()].concat())
        {
            headers.insert(name, both);
        } else {
            headers.insert(name, value.clone());
        }
    }
}

impl Request {
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path)
    }

    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, accept: JSON }
    }

    pub(crate) fn post(path: impl Into<String>, body: &impl Serialize) -> Self {
        Self::new(Method::POST, path).with_json(JSON, body)
    }

    pub(crate) fn with_json(self, media_type: &'static str, body: &impl Serialize) -> Self {
        self.with_body(media_type, serde_json::to_vec(body).expect("request bodies have only text keys"))
    }

    pub(crate) fn with_body(self, media_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self { body: Some((media_type, body.into())), ..self }
    }

    /// Asks for another media type than JSON.
    pub(crate) fn accepting(self, accept: &'static str) -> Self {
        Self { accept, ..self }
    }
}

impl Session {
    pub(crate) fn bearer(token: &Secret) -> Result<Self, RequestError> {
        let mut session = Self::default();
        session.add_header(&header::AUTHORIZATION, "Bearer ", token)?;
        Ok(session)
    }

    /// Adds a header whose whole value is a secret.
    pub(crate) fn add_plain_header(
        &mut self,
        name: &HeaderName,
        secret: &Secret,
    ) -> Result<(), RequestError> {
        self.add_header(name, "", secret)
    }

    /// Adds a header with the value `prefix` and `secret`, and marks the secret for redaction from errors.
    pub(crate) fn add_header(
        &mut self,
        name: &HeaderName,
        prefix: &str,
        secret: &Secret,
    ) -> Result<(), RequestError> {
        let value = sensitive_header(&format!("{prefix}{}", secret.expose()));
        self.headers.append(name, value.map_err(|_| RequestError::Header(name.to_string()))?);
        // Redacting an empty text would put the marker between all characters.
        if !secret.expose().is_empty() {
            self.secrets.push(secret.clone());
        }
        Ok(())
    }
}

impl Reply {
    pub(crate) const fn status(&self) -> StatusCode {
        self.response.status
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.response.body
    }

    /// Returns the target of a redirect without its query, which can hold tokens.
    pub(crate) fn location(&self) -> Option<&str> {
        self.headers.get(header::LOCATION)?.to_str().ok()?.split('?').next()
    }

    /// Returns whether the API refused the credentials, or a sign-on proxy may have answered in its place,
    /// with a redirect or a web page.
    pub(super) fn may_reject_credentials(&self, request: &Request) -> bool {
        let status = self.status();
        // After a server error, the request may have been executed.
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return false;
        }
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        is_denied || status.is_redirection() || (request.accept == JSON && !self.is_json())
    }

    /// Returns whether the request may have changed something, so that it must not be repeated.
    pub(super) fn may_follow_change(&self, request: &Request) -> bool {
        request.method != Method::GET && self.status().is_success()
    }

    pub(crate) fn is_json(&self) -> bool {
        serde_json::from_slice::<IgnoredAny>(self.body()).is_ok()
    }

    /// Describes the response in one short line without secrets. Of a web page, it quotes only the title.
    pub(crate) fn excerpt(&self) -> String {
        let text = String::from_utf8_lossy(self.body());
        let title = text.split_once("<title>").and_then(|(_, rest)| rest.split_once("</title>"));
        match title {
            Some((title, _)) if !self.is_json() => {
                redacted_excerpt(format!("a web page with the title \"{}\"", title.trim()), &self.secrets)
            }
            Some(_) | None => message_excerpt(&self.response, &self.secrets),
        }
    }

    pub(crate) fn into_success(self) -> Result<Self, RequestError> {
        if self.status().is_success() { Ok(self) } else { Err(self.into_refusal()) }
    }

    pub(crate) fn into_refusal(self) -> RequestError {
        RequestError::Refused {
            status: self.status(),
            excerpt: self.excerpt(),
            retry_after: self.response.retry_after,
            is_from_api: self.is_json(),
            address: self.address,
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(self) -> Result<T, RequestError> {
        let reply = self.into_success()?;
        serde_json::from_slice(reply.body()).map_err(|error| RequestError::Malformed {
            problem: redacted_excerpt(error.to_string(), &reply.secrets),
            excerpt: reply.excerpt(),
            address: reply.address,
        })
    }
}
