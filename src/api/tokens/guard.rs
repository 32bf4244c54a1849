//! The authorization middleware in front of a server's routes. It checks the scope that each path needs, and
//! rejects requests that lack it.
//!
//! It depends only on paths, not on handlers. Invariant: a path that is not in the route table needs an
//! operator token, so a new route is restricted until it is explicitly opened.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use axum::{
    Json, Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use strum::IntoStaticStr;
use tokio::sync::watch;

use super::{
    TokenName, TokenScope, Tokens,
    file::{TokenFileError, read_tokens},
};
use crate::routes;
use quorate_ingest::{
    endpoint::{self, AllowedSources, response},
    form::IngestProtocol,
    otlp::TRACE_AND_LOG_PATHS,
    relays::{FORGET_RELAY_PATH, HEARTBEATS_PATH},
};
use quorate_runtime::{
    clock::wall_clock,
    http::{reload, server::ClientName},
};
use quorate_types::UnixMillis;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PathAccess {
    /// The path needs no token, as for a health check. Process supervisors have no token, and the responses
    /// contain nothing sensitive.
    Open,
    /// An `ingest` token is needed. Rejections use the error format of the telemetry protocol.
    Telemetry(IngestProtocol),
    /// A token with one of these scopes is needed.
    Needs(&'static [TokenScope]),
}

impl PathAccess {
    /// Returns what a request for `path` needs: no token, or a token with one of certain scopes. A telemetry
    /// path also gives its protocol, which decides the format of an error response.
    fn for_path(path: &str) -> Self {
        if let Some(protocol) =
            IngestProtocol::ALL.into_iter().find(|protocol| protocol.paths().contains(&path))
        {
            return Self::Telemetry(protocol);
        }
        match path {
            HEARTBEATS_PATH | FORGET_RELAY_PATH => Self::Needs(&[TokenScope::Ingest]),
            path if TRACE_AND_LOG_PATHS.contains(&path) => Self::Telemetry(IngestProtocol::Otlp),
            path => match routes::scopes_for_path(path) {
                Some([]) => Self::Open,
                // An unlisted path needs an operator, so that a new route is never open by accident.
                scopes => Self::Needs(scopes.unwrap_or(&[TokenScope::Operator])),
            },
        }
    }

    const fn scopes(self) -> &'static [TokenScope] {
        match self {
            Self::Open => &[],
            Self::Telemetry(_) => &[TokenScope::Ingest],
            Self::Needs(scopes) => scopes,
        }
    }
}

/// Returns the scopes that grant access to `path`. Any one of them is enough. The slice is empty if no token
/// is needed.
#[must_use]
pub fn required_scopes(path: &str) -> &'static [TokenScope] {
    PathAccess::for_path(path).scopes()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Denial {
    /// The request has no token.
    Missing,
    /// The token is not listed, or was revoked.
    Unknown,
    Expired,
    /// The token lacks the required scope.
    WrongScope,
}

impl Denial {
    pub const ALL: [Self; 4] = [Self::Missing, Self::Unknown, Self::Expired, Self::WrongScope];

    /// Returns the name used in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[derive(Debug, Default)]
pub struct GuardCounters([AtomicU64; Denial::ALL.len()]);

impl GuardCounters {
    pub(crate) fn record_denial(&self, denial: Denial) {
        self.0[denial as usize].fetch_add(1, Relaxed);
    }

    #[must_use]
    pub fn denied_count(&self, denial: Denial) -> u64 {
        self.0[denial as usize].load(Relaxed)
    }
}

/// Middleware that checks each request's token against the current token list.
#[derive(Clone, Debug)]
pub struct TokenGuard {
    tokens: watch::Receiver<Tokens>,
    counters: Arc<GuardCounters>,
}

impl TokenGuard {
    /// Reads the token file and watches it for changes.
    pub fn start(file: std::path::PathBuf, counters: Arc<GuardCounters>) -> Result<Self, TokenFileError> {
        let tokens = reload::watch_files("list of tokens", vec![file.clone()], move || read_tokens(&file))?;
        Ok(Self { tokens, counters })
    }

    #[must_use]
    pub fn token_expiries(&self) -> Vec<(TokenName, UnixMillis)> {
        let tokens = self.tokens.borrow();
        tokens.entries().iter().filter_map(|token| Some((token.name.clone(), token.expires_ms?))).collect()
    }

    pub fn protect_routes(self, routes: Router) -> Router {
        routes.layer(from_fn_with_state(self, authorize_request))
    }
}

/// Passes a request on if its token grants access to the path, and adds the token's name and sources to it. A
/// path that needs no token passes unchanged.
async fn authorize_request(State(guard): State<TokenGuard>, mut request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_watch_page = path == routes::WATCH_PAGE && request.method().is_safe();
    let access =
        if is_watch_page { PathAccess::Needs(routes::READER_SCOPES) } else { PathAccess::for_path(path) };
    if access == PathAccess::Open {
        return next.run(request).await;
    }
    // A browser cannot send a bearer token, so the watcher's page also accepts the token as a password. No
    // other route does, so a browser's stored login cannot change anything.
    let password = if is_watch_page { basic_password(request.headers()) } else { None };
    let admitted = match bearer_token(request.headers()).or(password.as_deref()) {
        Some(token) => guard.tokens.borrow().authorize(token, access.scopes(), wall_clock()).cloned(),
        None => Err(Denial::Missing),
    };
    match admitted {
        Ok(token) => {
            // A token that lists no sources may post for any.
            if !token.sources.is_empty() {
                request.extensions_mut().insert(AllowedSources(Arc::new(token.sources)));
            }
            request.extensions_mut().insert(ClientName(format!("token {}", token.name.as_str()).into()));
            request.extensions_mut().insert(token.name);
            next.run(request).await
        }
        Err(denial) => {
            guard.counters.record_denial(denial);
            let mut response = denial_response(access, denial, request.headers());
            if is_watch_page {
                // This makes the browser ask for the password.
                let challenge = HeaderValue::from_static("Basic realm=\"quorate: the password is a token\"");
                response.headers_mut().append(header::WWW_AUTHENTICATE, challenge);
            }
            response
        }
    }
}

/// Returns the token from an `Authorization: Bearer` header. The scheme is case-insensitive.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn basic_password(headers: &HeaderMap) -> Option<String> {
    let encoded = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
    let login = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (_user, password) = login.split_once(':')?;
    Some(password.to_owned())
}

/// Builds the error response with its `WWW-Authenticate` challenge. Telemetry routes use their protocol's
/// format.
fn denial_response(access: PathAccess, denial: Denial, headers: &HeaderMap) -> Response {
    const INVALID_TOKEN: &str = ", error=\"invalid_token\"";
    let scopes: Vec<&str> = access.scopes().iter().map(|scope| scope.as_str()).collect();
    let needed = scopes.join(" or ");
    let (status, challenge, why) = match denial {
        Denial::Missing => (
            StatusCode::UNAUTHORIZED,
            String::new(),
            format!("a token with the scope {needed} is needed: `Authorization: Bearer TOKEN`"),
        ),
        Denial::Unknown => (
            StatusCode::UNAUTHORIZED,
            INVALID_TOKEN.to_owned(),
            format!("the token is unknown; one with the scope {needed} is needed"),
        ),
        Denial::Expired => (
            StatusCode::UNAUTHORIZED,
            INVALID_TOKEN.to_owned(),
            format!("the token has expired; one with the scope {needed} is needed"),
        ),
        Denial::WrongScope => (
            StatusCode::FORBIDDEN,
            format!(", error=\"insufficient_scope\", scope=\"{}\"", scopes.join(" ")),
            format!("the token has the wrong scope; one with the scope {needed} is needed"),
        ),
    };
    let mut response = match access {
        PathAccess::Telemetry(protocol) => {
            response::error_response(protocol.body_format(endpoint::content_type(headers)).ok(), status, &why)
        }
        PathAccess::Open | PathAccess::Needs(_) => {
            (status, Json(serde_json::json!({"error": why}))).into_response()
        }
    };
    let challenge = HeaderValue::try_from(format!("Bearer realm=\"quorate\"{challenge}"));
    response
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, challenge.unwrap_or(HeaderValue::from_static("Bearer")));
    response
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use axum::{
        Router,
        body::Body,
        http::{Extensions, Request, StatusCode, header},
        routing::any,
    };
    use base64::Engine as _;
    use http_body_util::BodyExt as _;
    use tokio::sync::watch;
    use tower::ServiceExt as _;

    use super::{Denial, GuardCounters, STANDARD, TokenGuard};
    use crate::tokens::{ListedToken, Token, TokenName, TokenScope, Tokens};
    use quorate_runtime::clock::wall_clock;
    use quorate_types::{Millis, UnixMillis};

    fn listed_token(
        name: &str,
        token: &Token,
        scopes: &[TokenScope],
        expires_ms: Option<UnixMillis>,
    ) -> ListedToken {
        ListedToken {
            name: name.parse().expect("a valid name"),
            scopes: scopes.iter().copied().collect(),
            sha256: token.digest(),
            created_ms: UnixMillis::ZERO,
            expires_ms,
            sources: Default::default(),
        }
    }

    struct GuardedRouter {
        router: Router,
        tokens: watch::Sender<Tokens>,
        counters: Arc<GuardCounters>,
    }

    impl GuardedRouter {
        fn new() -> Self {
            let (tokens, seen) = watch::channel(Tokens::default());
            let counters = Arc::new(GuardCounters::default());
            let guard = TokenGuard { tokens: seen, counters: Arc::clone(&counters) };
            let who = async |by: Extensions| by.get().map_or("nobody", TokenName::as_str).to_owned();
            let routes = Router::new().route("/{*any}", any(who)).route("/", any(who));
            Self { router: guard.protect_routes(routes), tokens, counters }
        }

        async fn send(&self, path: &str, headers: &[(&str, &str)]) -> (StatusCode, String, String) {
            let mut request = Request::post(path);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let request = request.body(Body::empty()).expect("a valid request");
            let response = self.router.clone().oneshot(request).await.expect("a router does not fail");
            let status = response.status();
            let challenge = response.headers().get(header::WWW_AUTHENTICATE);
            let challenge = challenge.map_or("", |value| value.to_str().expect("it is text")).to_owned();
            let body = response.into_body().collect().await.expect("it is in memory").to_bytes();
            (status, challenge, String::from_utf8_lossy(&body).into_owned())
        }
    }

    #[tokio::test]
    async fn only_the_page_takes_a_readers_token_as_a_password() {
        let guarded = GuardedRouter::new();
        let token = Token::generate().expect("random");
        for (scope, method, path, expected) in [
            (TokenScope::Read, "GET", "/", StatusCode::OK),
            (TokenScope::Ingest, "GET", "/", StatusCode::FORBIDDEN),
            (TokenScope::Ingest, "POST", "/", StatusCode::UNAUTHORIZED),
            (TokenScope::Operator, "POST", "/v1/silences", StatusCode::UNAUTHORIZED),
        ] {
            guarded.tokens.send_replace(Tokens(vec![listed_token("browser", &token, &[scope], None)]));
            let login = format!("Basic {}", STANDARD.encode(format!("anyone:{}", token.reveal())));
            let request = Request::builder().method(method).uri(path).header(header::AUTHORIZATION, login);
            let response =
                guarded.router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status(), expected, "{method} {path}");
        }
    }

    #[tokio::test]
    async fn each_path_accepts_only_tokens_with_one_of_its_scopes() {
        let guarded = GuardedRouter::new();
        let scopes = [TokenScope::Ingest, TokenScope::Agent, TokenScope::Operator, TokenScope::Read];
        let secrets = scopes.map(|scope| (scope, Token::generate().expect("random")));
        let all = secrets.iter().map(|(scope, token)| listed_token(scope.as_str(), token, &[*scope], None));
        guarded.tokens.send_replace(Tokens(all.collect()));
        let readers = [TokenScope::Agent, TokenScope::Operator, TokenScope::Read];
        let rows: Vec<(&str, &[TokenScope])> = vec![
            ("/livez", &scopes),
            ("/readyz", &scopes),
            ("/v1/openapi.json", &scopes),
            ("/", &[TokenScope::Ingest]),
            ("/v1/metrics", &[TokenScope::Ingest]),
            ("/v1/traces", &[TokenScope::Ingest]),
            ("/api/v1/write", &[TokenScope::Ingest]),
            ("/v1/samples", &[TokenScope::Ingest]),
            ("/v1/logs", &[TokenScope::Ingest]),
            ("/v1/heartbeats", &[TokenScope::Ingest]),
            ("/v1/heads", &readers),
            ("/v1/heads?after=1&wait=30", &readers),
            ("/v1/plans", &readers),
            ("/v1/roots/1", &readers),
            ("/v1/receipts", &[TokenScope::Agent]),
            ("/v1/state-reports", &[TokenScope::Agent]),
            ("/v1/rosters/0", &readers),
            ("/v1/status", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/status/summary", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/status/targets", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/policies/text", &[TokenScope::Operator, TokenScope::Read]),
            ("/metrics", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/evidence", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/policies", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/outdated-agents", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/removed-targets", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/series", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/advice", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/evidence/00", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/bundles/00", &[TokenScope::Operator, TokenScope::Read]),
            ("/v1/operator-requests", &[TokenScope::Operator]),
            ("/v1/anything", &[TokenScope::Operator]),
            ("/v1/metrics/", &[TokenScope::Ingest]),
            ("//v1/traces", &[TokenScope::Ingest]),
            ("/v1/status/", &[TokenScope::Operator]),
            ("/v1/%6detrics", &[TokenScope::Operator]),
        ];
        for (path, allowed) in rows {
            let open = allowed.len() == scopes.len();
            for (scope, token) in &secrets {
                let header = format!("Bearer {}", token.reveal());
                let (status, challenge, body) = guarded.send(path, &[("authorization", &header)]).await;
                if allowed.contains(scope) {
                    let who = if open { "nobody" } else { scope.as_str() };
                    assert_eq!((status, body.as_str()), (StatusCode::OK, who), "{path} by {scope}");
                } else {
                    assert_eq!(status, StatusCode::FORBIDDEN, "{path} by {scope}");
                    let named: BTreeSet<&str> = allowed.iter().map(|scope| scope.as_str()).collect();
                    assert!(named.iter().all(|name| body.contains(name)), "{path} by {scope}: {body}");
                    assert!(challenge.contains("error=\"insufficient_scope\""), "{challenge}");
                }
            }
            let (status, challenge, _) = guarded.send(path, &[]).await;
            assert_eq!(status, if open { StatusCode::OK } else { StatusCode::UNAUTHORIZED }, "{path}");
            assert_eq!(challenge, if open { "" } else { "Bearer realm=\"quorate\"" }, "{path}");
        }
    }

    #[tokio::test]
    async fn invalid_tokens_are_rejected_and_counted_by_reason() {
        let guarded = GuardedRouter::new();
        let (good, old) = (Token::generate().expect("random"), Token::generate().expect("random"));
        let now = wall_clock();
        guarded.tokens.send_replace(Tokens(vec![
            listed_token("good", &good, &[TokenScope::Read], Some(now.plus(Millis::from_secs(3_600)))),
            listed_token("old", &old, &[TokenScope::Read], Some(now)),
        ]));
        let good = good.reveal().to_owned();
        let (old, cut) = (format!("Bearer {}", old.reveal()), format!("Bearer {}", &good[..good.len() - 1]));
        let rows = [
            (format!("Bearer {good}"), None, ""),
            (format!("bearer  {good} "), None, ""),
            (format!("Basic {good}"), Some(Denial::Missing), "is needed"),
            (good.clone(), Some(Denial::Missing), "is needed"),
            (cut, Some(Denial::Unknown), "is unknown"),
            (format!("Bearer {good} {good}"), Some(Denial::Unknown), "is unknown"),
            ("Bearer ".to_owned(), Some(Denial::Unknown), "is unknown"),
            (old, Some(Denial::Expired), "has expired"),
        ];
        for (header, denial, words) in rows {
            let before = denial.map(|denial| guarded.counters.denied_count(denial));
            let (status, _, body) = guarded.send("/v1/status", &[("authorization", &header)]).await;
            let expected = if denial.is_some() { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
            assert_eq!(status, expected, "{header:?}: {body}");
            assert!(body.contains(words), "{header:?}: {body}");
            assert_eq!(
                before.map(|count| count + 1),
                denial.map(|denial| guarded.counters.denied_count(denial))
            );
        }
        guarded.tokens.send_replace(Tokens::default());
        let (status, ..) = guarded.send("/v1/status", &[("authorization", &format!("Bearer {good}"))]).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED, "a revoked token is rejected");
    }

    #[tokio::test]
    async fn a_rejected_telemetry_request_gets_an_error_in_its_protocols_format() {
        let guarded = GuardedRouter::new();
        let (_, _, body) = guarded.send("/v1/metrics", &[("content-type", "application/json")]).await;
        let body: serde_json::Value = serde_json::from_str(&body).expect("it is JSON");
        assert_eq!(body["code"], 16, "{body}");
        assert!(body["message"].as_str().is_some_and(|text| text.contains("the scope ingest")), "{body}");
        let (_, _, body) = guarded.send("/v1/metrics", &[("content-type", "application/x-protobuf")]).await;
        assert!(body.starts_with("\u{8}\u{10}\u{12}"), "{body:?}");
    }
}
