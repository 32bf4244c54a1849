//! A small HTTP and HTTPS client with a timeout and a response size limit on every request. It does not
//! follow redirects or store cookies. HTTPS requests use the proxy that the environment configures, unless
//! the client is [direct](HttpClient::direct).
//!
//! Invariants: a response never exceeds its timeout or memory limit, regardless of how the server behaves. A
//! token never leaves this machine unencrypted.

mod identity;
mod login;
mod proxy;
mod settings;
pub mod trust;

use std::{
    net::IpAddr,
    path::Path,
    sync::{Arc, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header, response::Parts},
};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Builder, Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};

pub(crate) use self::login::basic_authorization;
use self::{identity::KeyIdentity, proxy::ProxyConnector, settings::Credentials, trust::TrustStore};
pub use self::{
    login::{has_ambiguous_login, split_login, with_encoded_login, without_logins, without_possible_login},
    settings::{ClientSettings, ClientSettingsError},
};
use crate::{causes::error_chain, clock::wall_clock, dependencies::InFlightAttempt};
use quorate_types::{PublicKey, SecretKey, UnixMillis};

/// The default `User-Agent` header. A forwarded request keeps its original one, if it has one.
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION")));

/// How long an unused connection stays available for reuse. It is closed within twice this time. A replica
/// closes idle connections after 75 s, so the client stops reusing them first.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// The time allowed for receiving the complete response.
    pub timeout: Duration,
    pub body_bytes: usize,
}

/// A complete HTTP response with any status code.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    /// The complete response body.
    pub body: Bytes,
    /// The delay requested by the `Retry-After` header, which is either a number of seconds or a date.
    /// Callers that honour it must cap it.
    pub retry_after: Option<Duration>,
}

/// An error that prevented a complete HTTP response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The address is not an `http://` or `https://` URL.
    #[error("{0:?} is not an http:// or https:// address{hint}", hint = login::hint_for(.0))]
    Address(String),
    /// A token is configured for this address, but it would be sent over the network unencrypted.
    #[error("refusing to send a token in clear text: {0} is not on this machine; use https://")]
    TokenInClear(String),
    /// The server's certificate was rejected, or the server supports no acceptable TLS version.
    #[error("{address} is not trusted: {}", trust::explain(why))]
    Untrusted { address: String, why: rustls::Error },
    #[error("{0:?} is not a media type")]
    MediaType(String),
    /// The server could not be reached, or closed the connection.
    #[error("{address} does not answer")]
    Unreachable {
        address: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{address} did not answer within {} ms", timeout.as_millis())]
    Timeout { address: String, timeout: Duration },
    /// The response body exceeds the size limit.
    #[error("the response from {address} has more than {most} bytes")]
    TooLarge { address: String, most: usize },
}

impl HttpError {
    /// Returns whether no connection was established, so that the server cannot have received the request.
    #[must_use]
    pub fn is_connect_error(&self) -> bool {
        let Self::Unreachable { source, .. } = self else { return matches!(self, Self::Untrusted { .. }) };
        source.downcast_ref().is_some_and(hyper_util::client::legacy::Error::is_connect)
    }

    /// Replaces the address in this error with `shown`. Use this if the real address may contain a secret.
    #[must_use]
    pub fn with_address(self, shown: &str) -> Self {
        let shown = shown.to_owned();
        match self {
            Self::Address(_) => Self::Address(shown),
            Self::TokenInClear(_) => Self::TokenInClear(shown),
            Self::Untrusted { why, .. } => Self::Untrusted { address: shown, why },
            Self::MediaType(media_type) => Self::MediaType(media_type),
            Self::Unreachable { source, .. } => Self::Unreachable { address: shown, source },
            Self::Timeout { timeout, .. } => Self::Timeout { address: shown, timeout },
            Self::TooLarge { most, .. } => Self::TooLarge { address: shown, most },
        }
    }
}

/// An HTTP client with a connection pool. Clones share the pool.
#[derive(Clone, Debug, Default)]
pub struct HttpClient {
    shared: Arc<HttpClientInner>,
    is_direct: bool,
    allows_login_in_clear: bool,
}

type HttpsClient = Client<HttpsConnector<ProxyConnector>, Body>;

#[derive(Debug, Default)]
struct HttpClientInner {
    /// The trusted CA certificates. If `None`, the system's are loaded on first use.
    authorities: Option<TrustStore>,
    credentials: Credentials,
    identity: Option<KeyIdentity>,
    client_certificate: Option<Arc<rustls::sign::CertifiedKey>>,
    direct: OnceLock<HttpsClient>,
    proxied: OnceLock<HttpsClient>,
    plain: OnceLock<Client<HttpConnector, Body>>,
}

impl HttpClient {
    /// Creates a client that has no token and trusts the system's certificate authorities.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a client that trusts the CA certificates in the PEM file `ca`, or the system's if that is `None`.
    pub fn with_ca(ca: Option<&Path>) -> Result<Self, ClientSettingsError> {
        let authorities = ca.map(TrustStore::from_file).transpose()?;
        let shared = HttpClientInner { authorities, ..HttpClientInner::default() };
        Ok(Self { shared: Arc::new(shared), ..Self::default() })
    }

    /// Makes the client bypass any proxy, for requests to replicas, relays and agents.
    #[must_use]
    pub fn direct(self) -> Self {
        Self { is_direct: true, ..self }
    }

    /// Sets whether a login in an `http://` address may be sent to another machine.
    #[doc(hidden)]
    #[must_use]
    pub fn allowing_login_in_clear(self, is_allowed: bool) -> Self {
        Self { allows_login_in_clear: is_allowed, ..self }
    }

    /// Creates a client with these settings, reading the CA and token files that they name.
    pub fn from_settings(settings: &ClientSettings) -> Result<Self, ClientSettingsError> {
        let ClientSettings { ca, token_file, is_for_engines } = settings;
        let shared = HttpClientInner {
            authorities: ca.as_deref().map(TrustStore::from_file).transpose()?,
            credentials: token_file.as_deref().map(Credentials::read).transpose()?.unwrap_or_default(),
            ..HttpClientInner::default()
        };
        Ok(Self { shared: Arc::new(shared), is_direct: !is_for_engines, allows_login_in_clear: false })
    }

    /// Creates a client for an engine from PEM text: the CA certificates to trust instead of the system's, and a
    /// client certificate with its key.
    pub fn for_engine(authorities: Option<&str>, identity: Option<(&str, &str)>) -> Result<Self, String> {
        let authorities = authorities
            .map(|pem| TrustStore::from_pem(pem.as_bytes()))
            .transpose()
            .map_err(|_| "the CA certificate is not a valid certificate in PEM form")?;
        let client_certificate = identity
            .map(|(certificate, key)| trust::parse_client_certificate(certificate, key))
            .transpose()?;
        let shared = HttpClientInner { authorities, client_certificate, ..HttpClientInner::default() };
        Ok(Self { shared: Arc::new(shared), ..Self::default() })
    }

    /// Creates a client with these settings that also authenticates with `key`, to the servers given to
    /// [`Self::pin`]. Only those servers receive the `authorization` header, and they receive no token.
    pub fn with_key(
        settings: &ClientSettings,
        key: SecretKey,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, ClientSettingsError> {
        let mut client = Self::from_settings(settings)?;
        // The client is new and has no clones, so this always succeeds.
        if let Some(shared) = Arc::get_mut(&mut client.shared) {
            shared.identity = Some(KeyIdentity::new(key, authorization));
        }
        Ok(client)
    }

    /// From now on, accepts only the key `server` at this address. Does nothing if the client has no key.
    pub fn pin(&self, address: &str, server: PublicKey) {
        if let (Some(identity), Ok(address)) = (&self.shared.identity, address.parse()) {
            identity.pin(&address, server);
        }
    }

    /// Checks that requests to this address are allowed, without sending one. Use it to validate the
    /// configuration at startup.
    ///
    /// # Errors
    /// Returns [`HttpError::Address`] or [`HttpError::TokenInClear`].
    pub fn check_address(&self, address: &str) -> Result<(), HttpError> {
        if has_ambiguous_login(address) {
            return Err(not_an_address(address));
        }
        self.check_request_address(address)
    }

    /// Like [`Self::check_address`], for the URL of a single request, whose path may contain an `@`.
    #[doc(hidden)]
    pub fn check_request_address(&self, address: &str) -> Result<(), HttpError> {
        self.uri_and_token(&split_login(address).0).map(drop)
    }

    pub async fn get(&self, address: &str, bounds: ResponseLimits) -> Result<HttpResponse, HttpError> {
        self.send(Method::GET, address, HeaderMap::new(), Bytes::new(), bounds).await
    }

    /// Sends a POST request with a body of the given media type.
    pub async fn post(
        &self,
        address: &str,
        media_type: &str,
        body: impl Into<Bytes>,
        bounds: ResponseLimits,
    ) -> Result<HttpResponse, HttpError> {
        let media_type =
            HeaderValue::from_str(media_type).map_err(|_| HttpError::MediaType(media_type.to_owned()))?;
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, media_type)]);
        self.send(Method::POST, address, headers, body.into(), bounds).await
    }

    /// Forwards another client's POST request with that client's headers.
    pub async fn forward(
        &self,
        address: &str,
        headers: HeaderMap,
        body: Bytes,
        bounds: ResponseLimits,
    ) -> Result<HttpResponse, HttpError> {
        self.send(Method::POST, address, headers, body, bounds).await
    }

    /// Sends a request with any method. It uses the first of these credentials: an `Authorization` header in
    /// `headers`, the client's token, or a login in the address. A login is not sent to another machine
    /// unencrypted, unless the client was set to allow that.
    pub async fn send(
        &self,
        method: Method,
        address: &str,
        headers: HeaderMap,
        body: Bytes,
        bounds: ResponseLimits,
    ) -> Result<HttpResponse, HttpError> {
        self.exchange(method, address, headers, body, bounds).await.map(|(response, _)| response)
    }

    /// Sends a request, and returns the response with its headers. It uses the first of these credentials: an
    /// `Authorization` header in `headers`, the client's token, or a `user:password@` login in the address.
    #[doc(hidden)]
    pub async fn exchange(
        &self,
        method: Method,
        address: &str,
        headers: HeaderMap,
        body: Bytes,
        bounds: ResponseLimits,
    ) -> Result<(HttpResponse, HeaderMap), HttpError> {
        let (address, login) = split_login(address);
        let address = &*address;
        let (uri, token) = self.uri_and_token(address)?;
        let mut request = Request::new(Body::from(body));
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        request.headers_mut().entry(header::USER_AGENT).or_insert(USER_AGENT);
        if let Some(token) = token {
            request.headers_mut().entry(header::AUTHORIZATION).or_insert_with(|| token.clone());
        }
        let mut is_login_withheld = false;
        // A login in the URL is the last choice, and is normally sent only over TLS or to this machine.
        if let Some(login) = login
            && !request.headers().contains_key(header::AUTHORIZATION)
        {
            if self.allows_login_in_clear || is_confidential(address) {
                request.headers_mut().insert(header::AUTHORIZATION, basic_authorization(&login));
            } else {
                // The request is still sent, because the server may need no login.
                is_login_withheld = true;
            }
        }

        let timeout = bounds.timeout;
        let exchange = self.send_and_read_response(address, request, bounds.body_bytes);
        let Ok(answer) = tokio::time::timeout(timeout, exchange).await else {
            return Err(HttpError::Timeout { address: address.to_owned(), timeout });
        };
        let (response, headers) = answer?;
        // The server needs the login after all, so report why it was not sent.
        if is_login_withheld && response.status == StatusCode::UNAUTHORIZED {
            return Err(HttpError::TokenInClear(address.to_owned()));
        }
        Ok((response, headers))
    }

    /// Parses and validates the address, and returns it with the token to send there.
    fn uri_and_token(&self, address: &str) -> Result<(Uri, Option<&HeaderValue>), HttpError> {
        let uri: Uri = address.parse().map_err(|_| not_an_address(address))?;
        let (Some("http" | "https"), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(not_an_address(address));
        };
        // In `http://ada:7/x@host`, `ada` may be a host or a user. Accept such a URL only if it starts with a
        // plain host and a valid port. Otherwise part of a login could be looked up in DNS.
        let has_user = uri.authority().is_some_and(|authority| authority.as_str().contains('@'));
        let starts_with_host_and_port = !has_user && uri.port().is_some();
        if has_ambiguous_login(address) && !starts_with_host_and_port {
            return Err(not_an_address(address));
        }

        // A server is pinned if this client knows its public key. It authenticates this client by key too, so
        // it never receives a bearer token.
        let identity_if_pinned =
            self.shared.identity.as_ref().filter(|identity| identity.client_for(&uri).is_some());
        let token = match identity_if_pinned {
            Some(identity) => identity.authorization.as_ref(),
            None => self.shared.credentials.authorization_header(&uri),
        };
        // A token must never leave this machine unencrypted.
        if token.is_some() && uri.scheme_str() == Some("http") && !is_loopback_host(host) {
            return Err(HttpError::TokenInClear(address.to_owned()));
        }
        Ok((uri, token))
    }

    /// Sends a request, and reads a body of at most `max_body_bytes`. The body of a redirect is replaced by its
    /// destination.
    async fn send_and_read_response(
        &self,
        address: &str,
        request: Request<Body>,
        max_body_bytes: usize,
    ) -> Result<(HttpResponse, HeaderMap), HttpError> {
        let address = || address.to_owned();
        let response = self.send_over_fitting_pool(request).await;
        let response = response.map_err(|source| explain_request_error(address(), source))?;

        let (Parts { status, headers, .. }, body) = response.into_parts();
        let retry_after = headers.get(header::RETRY_AFTER);
        let retry_after = retry_after.and_then(|value| parse_retry_after(value.to_str().ok()?, wall_clock()));
        // Redirects are not followed. Callers quote the body in their errors, so it names the destination,
        // without the query, which can hold tokens.
        let location = headers.get(header::LOCATION).and_then(|value| value.to_str().ok());
        if status.is_redirection()
            && let Some(location) = location
        {
            let without_query = location.split('?').next().unwrap_or_default();
            let body = format!("a redirect to {}", without_logins(without_query)).into();
            return Ok((HttpResponse { status, body, retry_after }, headers));
        }
        match Limited::new(body, max_body_bytes).collect().await {
            Ok(body) => Ok((HttpResponse { status, body: body.to_bytes(), retry_after }, headers)),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(HttpError::TooLarge { address: address(), most: max_body_bytes })
            }
            Err(source) => Err(HttpError::Unreachable { address: address(), source }),
        }
    }

    /// Sends a request over the connection pool for its server: the pinned one if this client has the server's
    /// key, and otherwise the one for plain HTTP, direct HTTPS or proxied HTTPS.
    async fn send_over_fitting_pool(
        &self,
        request: Request<Body>,
    ) -> Result<hyper::Response<hyper::body::Incoming>, hyper_util::client::legacy::Error> {
        let pinned = self.shared.identity.as_ref().and_then(|identity| identity.client_for(request.uri()));
        if let Some(client) = pinned {
            client.request(request).await
        } else if request.uri().scheme_str() != Some("https") {
            self.shared.http_client().request(request).await
        } else if self.is_direct {
            self.shared.direct_client().request(request).await
        } else {
            self.shared.proxied_client().request(request).await
        }
    }
}

fn not_an_address(address: &str) -> HttpError {
    HttpError::Address(without_possible_login(address).into_owned())
}

fn client_builder() -> Builder {
    let mut builder = Client::builder(TokioExecutor::new());
    // Without a timer, the connections of a burst stay open for as long as one newer connection is in use.
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(POOL_IDLE_TIMEOUT);
    builder
}

impl HttpClientInner {
    fn http_client(&self) -> &Client<HttpConnector, Body> {
        self.plain.get_or_init(|| client_builder().build(HttpConnector::new()))
    }

    fn direct_client(&self) -> &HttpsClient {
        self.direct.get_or_init(|| client_builder().build(self.wrap_in_tls(ProxyConnector::default())))
    }

    fn proxied_client(&self) -> &HttpsClient {
        self.proxied.get_or_init(|| client_builder().build(self.wrap_in_tls(ProxyConnector::from_env())))
    }

    /// Wraps a connector in TLS. This is called lazily, because loading the system's CA certificates reads
    /// several hundred kilobytes.
    fn wrap_in_tls(&self, connector: ProxyConnector) -> HttpsConnector<ProxyConnector> {
        let authorities = self.authorities.clone().unwrap_or_else(TrustStore::from_system);
        HttpsConnectorBuilder::new()
            .with_tls_config(authorities.into_client_config(self.client_certificate.clone()))
            .https_only()
            .enable_http1()
            .wrap_connector(connector)
    }
}

/// Returns an HTTPS connector for a library that has its own HTTP client. It trusts the CA certificates in
/// `ca`, or the system's if that is `None`.
pub(crate) fn https_connector(
    ca: Option<&Path>,
) -> Result<HttpsConnector<ProxyConnector>, ClientSettingsError> {
    Ok(HttpClient::with_ca(ca)?.shared.wrap_in_tls(ProxyConnector::from_env()))
}

/// Records a request's outcome in its circuit breaker. A 5xx or 429 response counts as a failure, and so does
/// a request that got no complete response. Returns `true` if the server has just recovered.
pub fn record_attempt_outcome(attempt: InFlightAttempt, answer: &Result<HttpResponse, HttpError>) -> bool {
    match answer {
        Ok(HttpResponse { status, retry_after, .. })
            if status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS =>
        {
            attempt.record_failure(format_args!("the server responded with {status}"), *retry_after);
            false
        }
        Ok(_) => attempt.record_success(),
        Err(error) => {
            attempt.record_failure(error_chain(error), None);
            false
        }
    }
}

/// Returns whether traffic to this address is encrypted or stays on this machine.
#[must_use]
pub fn is_confidential(address: &str) -> bool {
    split_login(address)
        .0
        .parse::<Uri>()
        .is_ok_and(|uri| uri.scheme_str() == Some("https") || uri.host().is_some_and(is_loopback_host))
}

/// Returns whether `host` is `localhost` or a loopback address, without using DNS.
fn is_loopback_host(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    address.map_or(host.eq_ignore_ascii_case("localhost"), |address| address.to_canonical().is_loopback())
}

/// Converts the error of a request that got no response. Using `http://` for a TLS server, or the reverse, is a
/// common mistake, so it gets a hint.
fn explain_request_error(address: String, source: hyper_util::client::legacy::Error) -> HttpError {
    match tls_error(&source) {
        Some(rustls::Error::InvalidMessage(_)) => {
            HttpError::Unreachable { address, source: "the server does not use TLS; try http://".into() }
        }
        Some(why) => HttpError::Untrusted { address, why },
        None if is_http_parse_error(&source) => {
            HttpError::Unreachable { address, source: "the response is not plain HTTP; try https://".into() }
        }
        None => HttpError::Unreachable { address, source: source.into() },
    }
}

/// Returns the TLS error in the error's source chain, if there is one.
fn tls_error(error: &(dyn std::error::Error + 'static)) -> Option<rustls::Error> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(found) = error.downcast_ref::<rustls::Error>() {
            return Some(found.clone());
        }
        // `io::Error::source` skips the wrapped error, so use `get_ref` to reach it.
        let wrapped = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        cause = match wrapped {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    None
}

/// Returns whether the response could not be parsed as HTTP, as happens when the server expects TLS.
fn is_http_parse_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |cause| cause.source());
    causes.any(|cause| cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse))
}

/// Parses a `Retry-After` value into a delay from `now`. A date in the past gives a zero delay.
fn parse_retry_after(value: &str, now: UnixMillis) -> Option<Duration> {
    let value = value.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = httpdate::parse_http_date(value).ok()?;
    let now = UNIX_EPOCH + Duration::from_millis(now.as_millis());
    Some(until.duration_since(now).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{
        HttpClient, HttpError, POOL_IDLE_TIMEOUT, ProxyConnector, ResponseLimits, client_builder,
        parse_retry_after,
    };
    use crate::causes::error_chain;
    use axum::{
        Router,
        http::{HeaderMap, StatusCode, header},
        routing::get,
    };
    use quorate_types::UnixMillis;
    use std::time::Duration;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    const TEST_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(10), body_bytes: 100 };

    async fn require_login(headers: HeaderMap) -> StatusCode {
        if headers.contains_key(header::AUTHORIZATION) { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
    }

    async fn start_test_server() -> String {
        let routes = Router::new()
            .route("/small", get(|| async { "small" }).post(|body: String| async { body }))
            .route("/busy", get(|| async { (StatusCode::SERVICE_UNAVAILABLE, [("retry-after", "30")]) }))
            .route("/agent", get(async |headers: HeaderMap| headers[header::USER_AGENT].as_bytes().to_vec()))
            .route("/private", get(require_login))
            .route("/large", get(|| async { "x".repeat(101) }))
            .route("/never", get(std::future::pending::<()>));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        tokio::spawn(axum::serve(listener, routes).into_future());
        format!("http://{address}")
    }

    #[tokio::test]
    async fn a_response_is_returned_in_full_for_any_status() {
        let client = HttpClient::new();
        let server = start_test_server().await;
        let answer = client.get(&format!("{server}/small"), TEST_LIMITS).await.expect("it answers");
        assert_eq!((answer.status, answer.body.as_ref()), (StatusCode::OK, b"small".as_ref()));
        let answer = client.post(&format!("{server}/small"), "text/plain", "echo", TEST_LIMITS).await;
        assert_eq!(answer.expect("it answers").body.as_ref(), b"echo");
        let answer = client.get(&format!("{server}/gone"), TEST_LIMITS).await.expect("it answers");
        assert_eq!((answer.status, answer.retry_after), (StatusCode::NOT_FOUND, None));
        let answer = client.get(&format!("{server}/busy"), TEST_LIMITS).await.expect("it answers");
        assert_eq!(answer.retry_after, Some(Duration::from_secs(30)));
    }

    #[tokio::test]
    async fn a_login_in_a_url_leaves_the_machine_unencrypted_only_if_that_is_allowed() {
        let local = start_test_server().await.replace("://", "://ada:secret@");
        // This address also reaches the test's server, but is not a loopback address.
        let remote = local.replace("127.0.0.1", "0.0.0.0");
        let get = async |client: HttpClient, url: String| {
            client.get(&url, TEST_LIMITS).await.map(|response| response.status.as_u16())
        };
        assert!(matches!(get(HttpClient::new(), format!("{local}/private")).await, Ok(200)));
        assert!(matches!(get(HttpClient::new(), format!("{remote}/small")).await, Ok(200)));
        let refused = get(HttpClient::new(), format!("{remote}/private")).await;
        assert!(matches!(refused, Err(HttpError::TokenInClear(_))), "{refused:?}");
        let allowing = HttpClient::new().allowing_login_in_clear(true);
        assert!(matches!(get(allowing, format!("{remote}/private")).await, Ok(200)));
    }

    #[test]
    fn an_address_whose_login_cannot_be_found_is_refused_without_printing_it() {
        for address in [
            "https://ada:7/xyz@host",
            "https://ada:p@ss/word@host",
            "https://ada:pa/ss@host",
            "ada:secret#1@host",
        ] {
            let error = HttpClient::new().check_address(address).expect_err(address).to_string();
            assert!(error.starts_with("\"...@host\"") && error.contains("%2F"), "{error}");
        }
        assert!(HttpClient::new().check_request_address("https://host:8/a@b").is_ok());
    }

    #[tokio::test]
    async fn the_user_agent_is_set_unless_the_request_has_one() {
        let client = HttpClient::new();
        let server = start_test_server().await;
        let address = format!("{server}/agent");
        let own = client.get(&address, TEST_LIMITS).await.expect("it answers");
        assert_eq!(own.body.as_ref(), concat!("quorate/", env!("CARGO_PKG_VERSION")).as_bytes());
        let theirs = HeaderMap::from_iter([(header::USER_AGENT, "Vector/0.50".parse().expect("a value"))]);
        let sent = client.send(axum::http::Method::GET, &address, theirs, "".into(), TEST_LIMITS).await;
        assert_eq!(sent.expect("it answers").body.as_ref(), b"Vector/0.50");
    }

    #[tokio::test]
    async fn using_the_wrong_scheme_produces_a_hint() {
        let plain = start_test_server().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let encrypted = format!("http://{}/", listener.local_addr().expect("it is bound"));
        let alert = async {
            let (mut stream, _) = listener.accept().await.expect("the client connects");
            // Reply with the alert that a TLS server sends to a client that does not start with a handshake.
            assert!(stream.read(&mut [0; 1024]).await.expect("the client sends a request") > 0);
            stream.write_all(&[0x15, 3, 3, 0, 2, 2, 10]).await.expect("the client is connected");
        };
        let client = HttpClient::new();
        let (spoken, ()) = tokio::join!(client.get(&encrypted, TEST_LIMITS), alert);
        let reported = error_chain(&spoken.expect_err("it is not HTTP"));
        assert!(
            reported.ends_with("does not answer: the response is not plain HTTP; try https://"),
            "{reported}"
        );
        let spoken = client.get(&plain.replace("http:", "https:"), TEST_LIMITS).await;
        let reported = error_chain(&spoken.expect_err("it is not TLS"));
        assert!(
            reported.ends_with("does not answer: the server does not use TLS; try http://"),
            "{reported}"
        );
    }

    #[test]
    fn retry_after_accepts_seconds_or_a_date() {
        // Sun, 06 Nov 1994 08:49:37 GMT.
        let now = UnixMillis::new(784_111_777_000);
        let rows = [
            ("30", Some(30)),
            (" 0 ", Some(0)),
            ("31536000", Some(31_536_000)),
            ("Sun, 06 Nov 1994 08:50:07 GMT", Some(30)),
            ("Sunday, 06-Nov-94 08:50:07 GMT", Some(30)),
            ("Sun, 06 Nov 1994 08:49:07 GMT", Some(0)),
            ("-5", None),
            ("soon", None),
            ("", None),
        ];
        for (value, expected) in rows {
            assert_eq!(parse_retry_after(value, now), expected.map(Duration::from_secs), "{value:?}");
        }
    }

    /// The test proxy rejects the tunnel, so the only request that it receives is the CONNECT request.
    #[tokio::test]
    async fn a_default_client_uses_the_proxy_and_names_it_without_its_password() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let proxy = format!("http://user:word@{}", listener.local_addr().expect("it is bound"));
        let client = HttpClient::new();
        let connector = client.shared.wrap_in_tls(ProxyConnector::new(proxy, String::new()));
        client.shared.proxied.get_or_init(|| client_builder().build(connector));
        let answer = async {
            let (mut stream, _) = listener.accept().await.expect("the client connects");
            let mut asked = vec![0; 4096];
            let length = stream.read(&mut asked).await.expect("the client sends a request");
            stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await.expect("the client is connected");
            String::from_utf8_lossy(&asked[..length]).to_lowercase()
        };
        let (refused, asked) = tokio::join!(client.get("https://engine.example/api", TEST_LIMITS), answer);
        let error = error_chain(&refused.expect_err("the proxy refuses the tunnel"));
        assert!(error.contains("cannot connect through the proxy http://127.0.0.1:"), "{error}");
        assert!(asked.starts_with("connect engine.example:443 "), "{asked}");
        assert!(asked.contains("proxy-authorization: basic "), "{asked}");
    }

    #[tokio::test]
    async fn a_response_that_exceeds_the_size_limit_or_timeout_fails() {
        let client = HttpClient::new();
        let server = start_test_server().await;
        let answer = client.get(&format!("{server}/large"), TEST_LIMITS).await;
        assert!(matches!(answer, Err(HttpError::TooLarge { most: 100, .. })));
        let bounds = ResponseLimits { timeout: Duration::from_millis(10), ..TEST_LIMITS };
        let answer = client.get(&format!("{server}/never"), bounds).await;
        assert!(matches!(answer, Err(HttpError::Timeout { .. })));
    }

    #[tokio::test]
    async fn an_unused_connection_is_closed_even_if_the_server_keeps_it_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = format!("http://{}/", listener.local_addr().expect("it is bound"));
        let client = HttpClient::new();
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("the client connects");
            assert_ne!(stream.read(&mut [0; 1024]).await.expect("a request"), 0);
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("the client listens");
            stream
        };
        let (response, mut stream) = tokio::join!(client.get(&address, TEST_LIMITS), serve);
        assert_eq!(response.expect("it answers").status, StatusCode::NO_CONTENT);
        tokio::time::pause();
        tokio::time::sleep(3 * POOL_IDLE_TIMEOUT).await;
        tokio::time::resume();
        let closed = tokio::time::timeout(TEST_LIMITS.timeout, stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "the connection is still open");
    }

    #[tokio::test]
    async fn an_invalid_address_and_a_closed_port_give_different_errors() {
        let client = HttpClient::new();
        for address in ["", "/v1/heads", "localhost:1", "ftp://localhost/", "http://"] {
            assert!(
                matches!(client.get(address, TEST_LIMITS).await, Err(HttpError::Address(_))),
                "{address}"
            );
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let closed = format!("http://{}/", listener.local_addr().expect("it is bound"));
        drop(listener);
        let refused = client.get(&closed, TEST_LIMITS).await.expect_err("nothing listens");
        assert!(matches!(refused, HttpError::Unreachable { .. }) && refused.is_connect_error());
    }
}
