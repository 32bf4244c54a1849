//! Admits only requests from the console's own pages, and sets the headers that keep those pages to themselves.
//!
//! The secret is in the path rather than in a cookie, because a browser sends a cookie to every port of a host.

use axum::{
    extract::{Request, State},
    http::{HeaderName, HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};

use quorate_types::Digest;

const RESPONSE_HEADERS: [(HeaderName, &str); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    // With `no-referrer`, a browser would also hide the origin of the console's own forms.
    (header::REFERRER_POLICY, "same-origin"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// Refuses a request that does not come from the console's own pages, and sets the security headers. `secret`
/// is the digest of the secret in the console's address, so the time that its comparison takes reveals
/// nothing.
pub(crate) async fn check(State(secret): State<Digest>, request: Request, next: Next) -> Response {
    let mut response = match refusal(secret, &request) {
        Some(why) => (StatusCode::FORBIDDEN, why).into_response(),
        None => next.run(request).await,
    };
    response
        .headers_mut()
        .extend(RESPONSE_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// Returns the reason to refuse a request, or `None` if its host, origin and secret are all right.
fn refusal(secret: Digest, request: &Request) -> Option<&'static str> {
    let header_text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    let host = header_text(header::HOST).unwrap_or_default();
    // Any port is allowed, because an SSH tunnel may change it.
    let host_name = match host.rsplit_once(':') {
        Some((host_name, port)) if port.parse::<u16>().is_ok() => host_name,
        Some(_) | None => host,
    };
    let is_own_origin = match header_text(header::ORIGIN) {
        Some(origin) => origin.strip_prefix("http://") == Some(host),
        // Browsers omit `Origin` when they load a page, but always send it with a POST.
        None => matches!(*request.method(), Method::GET | Method::HEAD),
    };
    let given_secret = request.uri().path().split('/').nth(1).unwrap_or_default();
    // Another host name means that a foreign site resolves to this machine (DNS rebinding).
    if !["127.0.0.1", "localhost", "[::1]"].contains(&host_name) {
        Some("The console answers only at 127.0.0.1 or localhost.\n")
    } else if !is_own_origin {
        Some("The console accepts requests only from its own pages.\n")
    } else if Digest::of(given_secret.as_bytes()) != secret {
        Some(
            "This address lacks the console's secret, which changes at every start. Open the address that the console printed.\n",
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{Digest, Request, refusal};

    #[test]
    fn a_request_needs_the_secret_a_local_host_and_the_same_origin() {
        let own = Some("http://127.0.0.1:9");
        for (method, path, host, origin, refused_for) in [
            ("GET", "/s/", "127.0.0.1:9", None, None),
            ("GET", "/s/targets", "localhost:8", None, None),
            ("POST", "/s/confirm", "127.0.0.1:9", own, None),
            ("GET", "/", "127.0.0.1:9", None, Some("secret")),
            ("POST", "/t/confirm", "127.0.0.1:9", own, Some("secret")),
            ("GET", "/s/", "example.com:9", None, Some("localhost")),
            ("GET", "/s/", "127.0.0.1.example.com", None, Some("localhost")),
            ("GET", "/s/", "127.0.0.1:9", Some("http://127.0.0.1:8"), Some("own pages")),
            ("POST", "/s/confirm", "127.0.0.1:9", Some("null"), Some("own pages")),
            ("POST", "/s/confirm", "127.0.0.1:9", None, Some("own pages")),
        ] {
            let request = Request::builder().method(method).uri(path).header("host", host);
            let request =
                origin.into_iter().fold(request, |request, origin| request.header("origin", origin));
            let why = refusal(Digest::of(b"s"), &request.body(axum::body::Body::empty()).unwrap());
            assert_eq!(why.is_some(), refused_for.is_some(), "{method} {path} {host} {origin:?}");
            assert!(why.zip(refused_for).is_none_or(|(why, words)| why.contains(words)), "{why:?}");
        }
    }
}
