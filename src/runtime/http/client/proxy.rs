//! Opens the connections for HTTPS requests, through the proxy in `HTTPS_PROXY` unless `NO_PROXY` excludes the
//! server.
//!
//! TLS is added by the caller, so the proxy sees only the server's name and port. Invariant: a loopback
//! address never uses a proxy.

use std::{
    error::Error,
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use axum::http::Uri;
use hyper_util::{
    client::{
        legacy::connect::{HttpConnector, proxy::Tunnel},
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use tokio::net::TcpStream;
use tower::{Service, ServiceExt as _};

use super::is_loopback_host;

type Connection = TokioIo<TcpStream>;
type BoxedError = Box<dyn Error + Send + Sync>;

/// A connector that tunnels through a proxy. The default has no proxy, and connects directly.
#[derive(Clone, Default)]
pub(crate) struct ProxyConnector {
    /// The proxy's URL, which may contain a password.
    proxy_url: String,
    no_proxy: String,
}

#[derive(Debug, thiserror::Error)]
enum ProxyError {
    #[error(
        "the proxy {0} in HTTPS_PROXY or ALL_PROXY is not supported; set HTTPS_PROXY to an http:// address, or \
         add the server to NO_PROXY"
    )]
    Unsupported(String),
    /// The value is not shown, because it may contain a password.
    #[error("HTTPS_PROXY or ALL_PROXY is not an address such as http://HOST:PORT; correct or unset it")]
    Malformed,
    #[error("cannot connect through the proxy {0}; check HTTPS_PROXY, or add the server to NO_PROXY")]
    Tunnel(String, #[source] BoxedError),
}

impl ProxyConnector {
    pub(super) fn new(proxy_url: String, no_proxy: String) -> Self {
        Self { proxy_url, no_proxy }
    }

    pub(super) fn from_env() -> Self {
        // An empty value counts as set, so that it can turn off an inherited lower-case variable.
        let read = |name: &str| {
            std::env::var(name).or_else(|_| std::env::var(name.to_lowercase())).unwrap_or_default()
        };
        let proxy_url = ["HTTPS_PROXY", "ALL_PROXY"].map(read).into_iter().find(|url| !url.trim().is_empty());
        Self::new(proxy_url.unwrap_or_default(), read("NO_PROXY"))
    }

    /// Returns the proxy for `server`, or `None` to connect directly.
    fn proxy_for(&self, server: &Uri) -> Result<Option<Intercept>, ProxyError> {
        // `Matcher` ignores the ports in `NO_PROXY` and does not apply `*` to IP addresses, so both are
        // handled here.
        let port = server.port_u16().unwrap_or(443);
        let excluded: Vec<&str> =
            self.no_proxy.split([',', ' ']).filter_map(|entry| excluded_host(entry, port)).collect();
        let proxy_url = self.proxy_url.trim();
        if proxy_url.is_empty() || excluded.contains(&"*") || server.host().is_some_and(is_loopback_host) {
            return Ok(None);
        }
        let intercept =
            |url: &str| Matcher::builder().https(url).no(excluded.join(",")).build_lossy().intercept(server);
        // `Matcher` returns `None` both for an excluded server and for a malformed proxy address. Trying a
        // well-formed dummy address distinguishes the two.
        match intercept(proxy_url) {
            None if intercept("http://proxy.invalid").is_some() => Err(ProxyError::Malformed),
            proxy => Ok(proxy),
        }
    }
}

/// Returns the host, domain or network of a `NO_PROXY` entry, unless the entry is for another port.
fn excluded_host(entry: &str, port: u16) -> Option<&str> {
    // An IPv6 address has a port only if it is in brackets.
    let mut host = entry;
    if let Some((before_colon, entry_port)) = entry.rsplit_once(':') {
        let is_bare_ipv6 = before_colon.contains(':') && !before_colon.ends_with(']');
        if !is_bare_ipv6 {
            if entry_port.parse() != Ok(port) {
                return None;
            }
            host = before_colon;
        }
    }
    Some(host.trim_start_matches("*.").trim_matches(['[', ']']))
}

/// Returns a proxy's address for messages. If its password contains `@`, a part of it is still in `proxy`.
fn without_credentials(proxy: &Uri) -> String {
    let port = proxy.port_u16().map_or_default(|port| format!(":{port}"));
    format!("{}://{}{port}/", proxy.scheme_str().unwrap_or("http"), proxy.host().unwrap_or_default())
}

/// Opens a TCP connection to `server`, through a `CONNECT` tunnel if there is a proxy.
async fn connect(server: Uri, proxy: Option<Intercept>) -> Result<Connection, BoxedError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false); // Accept `https://` addresses. The caller adds TLS.
    let Some(proxy) = proxy else { return Ok(tcp.oneshot(server).await?) };
    // The tunnel supports neither SOCKS nor TLS to the proxy itself.
    if proxy.uri().scheme_str() != Some("http") {
        return Err(ProxyError::Unsupported(without_credentials(proxy.uri())).into());
    }
    let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
    if let Some(authorization) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(authorization.clone());
    }
    tunnel
        .oneshot(server)
        .await
        .map_err(|error| ProxyError::Tunnel(without_credentials(proxy.uri()), error.into()).into())
}

impl Service<Uri> for ProxyConnector {
    type Response = Connection;
    type Error = BoxedError;
    type Future = Pin<Box<dyn Future<Output = Result<Connection, BoxedError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxedError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let proxy = self.proxy_for(&server);
        Box::pin(async move { connect(server, proxy?).await })
    }
}

impl fmt::Debug for ProxyConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProxyConnector(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::{ProxyConnector, without_credentials};

    #[test]
    fn messages_show_no_part_of_a_password() {
        let connector = ProxyConnector::new("http://user:p@ss@proxy:3128".to_owned(), String::new());
        let proxy = connector.proxy_for(&"https://engine.example".parse().unwrap()).unwrap().unwrap();
        assert_eq!(without_credentials(proxy.uri()), "http://proxy:3128/");
    }

    #[test]
    fn no_proxy_excludes_hosts_domains_networks_and_single_ports() {
        for (no_proxy, server, is_proxied) in [
            ("", "chat.example", true),
            ("", "localhost", false),
            ("", "127.0.0.1:8443", false),
            ("chat.example", "chat.example:8443", false),
            ("a.example, example", "chat.example", false),
            (".example", "chat.example", false),
            ("*.example", "chat.example", false),
            ("hat.example", "chat.example", true),
            ("chat.example:8443", "chat.example:8443", false),
            ("chat.example:8443", "chat.example", true),
            ("chat.example:443", "chat.example", false),
            (".example:8443", "chat.example:8443", false),
            ("192.0.2.0/24", "192.0.2.1", false),
            ("192.0.2.1:8443", "192.0.2.1:8443", false),
            ("192.0.2.1:8443", "192.0.2.1:8444", true),
            ("2001:db8::1", "[2001:db8::1]:8443", false),
            ("[2001:db8::1]", "[2001:db8::1]", false),
            ("[2001:db8::1]:8443", "[2001:db8::1]:8443", false),
            ("[2001:db8::1]:8443", "[2001:db8::1]", true),
            ("*", "192.0.2.1", false),
        ] {
            let connector = ProxyConnector::new("proxy.example:3128".to_owned(), no_proxy.to_owned());
            let proxy = connector.proxy_for(&format!("https://{server}/").parse().expect("an address"));
            assert_eq!(
                proxy.expect("a valid proxy").is_some(),
                is_proxied,
                "NO_PROXY={no_proxy} for {server}"
            );
        }
    }

    #[test]
    fn a_malformed_proxy_is_an_error_only_for_servers_that_need_it() {
        for (proxy_url, server, is_proxied) in [
            ("http://proxy.example:3128 ", "https://chat.example/", Some(true)),
            ("http://proxy example", "https://chat.example/", None),
            ("ftp://proxy.example", "https://chat.example/", None),
            ("http://proxy example", "https://direct.example/", Some(false)),
            ("http://proxy example", "http://chat.example/", Some(false)),
            ("", "https://chat.example/", Some(false)),
        ] {
            let connector = ProxyConnector::new(proxy_url.to_owned(), "direct.example".to_owned());
            let proxy = connector.proxy_for(&server.parse().expect("an address"));
            assert_eq!(proxy.ok().map(|proxy| proxy.is_some()), is_proxied, "{proxy_url} for {server}");
        }
    }
}
