//! The address of a destination or a heartbeat, and one request to it.
//!
//! Invariant: no error and no `Debug` output has the address, which is often the only secret.

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use percent_encoding::percent_decode_str;
use std::{fmt, time::Duration};

use quorate_explain::text::escape_line;
use quorate_paging::Outcome;
use quorate_runtime::{
    causes::error_chain,
    http::client::{HttpClient, HttpResponse, ResponseLimits},
};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_LIMITS: ResponseLimits = ResponseLimits { timeout: REQUEST_TIMEOUT, body_bytes: 256 * 1024 };

/// The length up to which the reason of a refusal is quoted. A longer body is a web page.
const MAX_QUOTED_BYTES: usize = 300;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// The URL without a login.
    pub(crate) url: String,
    pub(crate) authorization: Option<HeaderValue>,
}

/// What became of one request, and the delay that the server asked for.
pub(crate) struct Response {
    pub(crate) outcome: Outcome,
    pub(crate) retry_after: Option<Duration>,
}

/// What a successful response to a request may contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuccessBody {
    /// Webhooks and heartbeat URLs belong to many products, so any body is accepted.
    Any,
    /// The service's API never sends a web page, so one comes from a proxy that did not forward the request.
    NoWebPage,
}

impl Address {
    /// Parses an `http://` or `https://` URL. A login in it is sent with basic authentication.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let authority = uri.authority()?.as_str();
        if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host()?.is_empty() {
            return None;
        }
        let Some((login, _)) = authority.rsplit_once('@') else {
            return Some(Self { url: text.to_owned(), authorization: None });
        };
        let encoded = STANDARD.encode(Vec::from_iter(percent_decode_str(login)));
        let authorization = HeaderValue::from_str(&format!("Basic {encoded}")).ok()?;
        Some(Self { url: text.replacen(&format!("{login}@"), "", 1), authorization: Some(authorization) })
    }

    /// Posts `body` as JSON, or sends a GET request if there is none. `secret` is a key in the body, which
    /// must not appear in an error.
    pub(crate) async fn send(
        &self,
        client: &HttpClient,
        body: Option<String>,
        secret: Option<&str>,
        expected: SuccessBody,
    ) -> Response {
        let mut headers = HeaderMap::new();
        if let Some(login) = &self.authorization {
            headers.insert(header::AUTHORIZATION, login.clone());
        }
        let method = if body.is_some() {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            Method::POST
        } else {
            Method::GET
        };
        match client.send(method, &self.url, headers, body.unwrap_or_default().into(), RESPONSE_LIMITS).await
        {
            Ok(response) => Response {
                outcome: self.judge(&response, secret, expected),
                retry_after: response.retry_after,
            },
            Err(error) => {
                let error = error_chain(&error.with_address("the destination"));
                Response { outcome: Outcome::Failed(error), retry_after: None }
            }
        }
    }

    /// Classifies a response, and describes a failure without revealing the URL or `secret`.
    fn judge(&self, response: &HttpResponse, secret: Option<&str>, expected: SuccessBody) -> Outcome {
        if response.status.is_success() {
            if expected == SuccessBody::NoWebPage && response.body.trim_ascii_start().starts_with(b"<") {
                let error = "it responded with a web page, so check its URL and any sign-in proxy before it";
                return Outcome::Failed(error.to_owned());
            }
            return Outcome::Delivered;
        }
        let mut error = format!("it responded with {}", response.status);
        if response.status.is_redirection() {
            error += ", so check its URL";
        } else if let Some(reason) = self.quotable_reason(&response.body, secret) {
            error += &format!(": {}", escape_line(reason));
        }
        match response.status {
            // These statuses blame the body, so sending the same request again would not help.
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
                Outcome::Rejected(error)
            }
            _ => Outcome::Failed(error),
        }
    }

    /// Returns a short body, unless it repeats a part of the URL's path or the key, as some servers do.
    fn quotable_reason<'a>(&self, body: &'a [u8], secret: Option<&str>) -> Option<&'a str> {
        let reason = str::from_utf8(body).ok()?.trim();
        // Skip the scheme and the host. Short parts, such as `api`, are not secrets.
        let parts = self.url.split(['/', '?', '&', '=']).skip(3).filter(|part| part.len() >= 8);
        let has_secret = parts.chain(secret).any(|part| reason.contains(part));
        ((1..=MAX_QUOTED_BYTES).contains(&reason.len()) && !has_secret).then_some(reason)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Address(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, HttpResponse, Outcome, StatusCode, SuccessBody};

    #[test]
    fn a_sign_in_page_in_place_of_an_api_is_no_delivery() {
        let address = Address::parse("https://alerts.example").unwrap();
        let is_delivered = |body: &'static str, expected| {
            let response = HttpResponse { status: StatusCode::OK, body: body.into(), retry_after: None };
            matches!(address.judge(&response, None, expected), Outcome::Delivered)
        };
        assert!(!is_delivered("\n<!DOCTYPE html><title>Sign in</title>", SuccessBody::NoWebPage));
        assert!(is_delivered("", SuccessBody::NoWebPage));
        assert!(is_delivered("<html>ok</html>", SuccessBody::Any));
    }

    #[test]
    fn a_login_moves_from_the_url_into_a_header() {
        let address = Address::parse("https://ops:p%40ss@alerts.example/a@b").unwrap();
        assert_eq!(address.url, "https://alerts.example/a@b");
        assert_eq!(address.authorization.unwrap(), "Basic b3BzOnBAc3M=");
        for wrong in ["", "alerts.example:9093", "ftp://alerts.example", "https://a b", "https://:1"] {
            assert_eq!(Address::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_response_that_repeats_a_secret_is_not_quoted() {
        let address = Address::parse("https://chat.example/hooks/0123456789abc").unwrap();
        assert_eq!(address.quotable_reason(b"no_service\n", None), Some("no_service"));
        assert_eq!(address.quotable_reason(b"Cannot POST /hooks/0123456789abc", None), None);
        assert_eq!(address.quotable_reason(b"unknown key R0UT1NG", Some("R0UT1NG")), None);
    }
}
