//! The HTTP listener in front of a server's routes: TLS, token checks and the HTTP server's limits.
//!
//! It is independent of the routes. Invariant: an address that other machines can reach is never served
//! without both a certificate and tokens, or keys on both sides.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use axum::Router;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpListener, sync::watch};

use crate::{
    keys::{self, KeyDenial, KeyHolder},
    tokens::{Denial, GuardCounters, TokenFileError, TokenGuard},
};
use quorate_runtime::http::server::{HttpCounters, HttpMetrics, Server, Tls, TlsError, TlsFiles};
use quorate_types::{Digest, PublicKey, SecretKey, UnixMillis};

/// The TLS and token settings of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The server's certificate and key. Without them, connections are not encrypted.
    pub tls: Option<TlsFiles>,
    /// The token file. Without one, every route is open.
    pub tokens: Option<PathBuf>,
}

/// The listener flags and their environment variables, shared by every command that serves HTTP.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ListenerFlags {
    /// The server's TLS certificate (PEM), including its intermediate certificates
    #[arg(long, env = "QUORATE_TLS_CERTIFICATE", value_name = "FILE", requires = "tls_key")]
    pub tls_certificate: Option<PathBuf>,
    /// The certificate's private key (PEM); only its owner may have read access
    #[arg(long, env = "QUORATE_TLS_KEY", value_name = "FILE", requires = "tls_certificate")]
    pub tls_key: Option<PathBuf>,
    /// The token file that clients authenticate with; manage it with `quorate token`
    #[arg(long, env = "QUORATE_TOKENS", value_name = "FILE")]
    pub tokens: Option<PathBuf>,
}

impl ListenerFlags {
    /// Returns the certificate and key files, if both flags are set.
    #[must_use]
    pub fn tls_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles { certificate: self.tls_certificate.clone()?, key: self.tls_key.clone()? })
    }

    #[must_use]
    pub fn config(&self) -> ListenerConfig {
        ListenerConfig { tls: self.tls_files(), tokens: self.tokens.clone() }
    }
}

/// The error for an address that other machines can reach but that lacks TLS or tokens.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{address} can be reached from other machines, and {missing}: listen on 127.0.0.1, or set a \
     certificate (--tls-certificate and --tls-key) and tokens (--tokens; `quorate token create` \
     creates the file)"
)]
pub struct UnprotectedAddress {
    address: SocketAddr,
    missing: &'static str,
}

impl ListenerConfig {
    /// Checks that `address` may be served with this configuration. A loopback address needs nothing. Any
    /// other address needs both TLS and tokens.
    pub fn check_address(&self, address: SocketAddr) -> Result<(), UnprotectedAddress> {
        if address.ip().to_canonical().is_loopback() {
            return Ok(());
        }
        let missing = match (&self.tls, &self.tokens) {
            (Some(_), Some(_)) => return Ok(()),
            (None, None) => "neither a TLS certificate nor a token file is configured",
            (None, Some(_)) => "no TLS certificate is configured",
            (Some(_), None) => "no token file is configured",
        };
        Err(UnprotectedAddress { address, missing })
    }

    /// Returns the URL at which clients reach `address`.
    #[must_use]
    pub fn url(&self, address: SocketAddr) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }
}

/// A failure to set up a listener.
#[derive(Debug, thiserror::Error)]
pub enum ListenerSetupError {
    /// The address is reachable from other machines but lacks TLS or tokens.
    #[error(transparent)]
    Unprotected(#[from] UnprotectedAddress),
    /// The certificate or its key cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The token file cannot be loaded.
    #[error(transparent)]
    Tokens(#[from] TokenFileError),
}

/// An HTTP listener whose certificate and tokens are loaded.
#[derive(Clone, Debug)]
pub struct ApiListener {
    server: Server,
    guard: Option<TokenGuard>,
    metrics: ListenerMetrics,
}

impl ApiListener {
    /// Loads the certificate and the tokens, and watches their files for changes.
    ///
    /// # Errors
    /// Returns [`ListenerSetupError`] if one of them is missing or invalid, or if `address` needs one that is
    /// not configured.
    pub fn open(config: &ListenerConfig, address: SocketAddr) -> Result<Self, ListenerSetupError> {
        config.check_address(address)?;
        let metrics = ListenerMetrics::default();
        let tls = config.tls.clone().map(Tls::start).transpose()?;
        let tokens = config.tokens.clone();
        let guard = tokens.map(|file| TokenGuard::start(file, Arc::clone(&metrics.guard))).transpose()?;
        let metrics = ListenerMetrics { tls: tls.clone(), tokens: guard.clone(), ..metrics };
        let server = Server { tls, counters: Arc::clone(&metrics.http), ..Server::default() };
        Ok(Self { server, guard, metrics })
    }

    /// Returns a second listener that presents `key`, and shares this listener's metrics.
    #[must_use]
    pub fn for_keys(&self, key: &SecretKey) -> KeyListener {
        let server = Server { tls: Some(Tls::from_key(key)), ..self.server.clone() };
        KeyListener { server, denials: Arc::clone(&self.metrics.guard) }
    }

    /// Returns `https` or `http`.
    #[must_use]
    pub const fn scheme(&self) -> &'static str {
        if self.server.tls.is_some() { "https" } else { "http" }
    }

    #[must_use]
    pub fn metrics(&self) -> ListenerMetrics {
        self.metrics.clone()
    }

    /// Serves HTTP until `stop` is true, then gives the requests in flight a limited time to finish.
    pub async fn serve(self, listener: TcpListener, routes: Router, stop: watch::Receiver<bool>) {
        self.serve_all(vec![listener], routes, stop).await;
    }

    /// Serves like [`Self::serve`] on several sockets, which share the connection limits.
    pub async fn serve_all(self, listeners: Vec<TcpListener>, routes: Router, stop: watch::Receiver<bool>) {
        let routes = match self.guard {
            Some(guard) => guard.protect_routes(routes),
            None => routes,
        };
        self.server.serve_all(listeners, routes, stop).await;
    }
}

/// An HTTP listener on which both sides authenticate with their keys.
#[derive(Debug)]
pub struct KeyListener {
    server: Server,
    denials: Arc<GuardCounters>,
}

impl KeyListener {
    /// Serves `routes` over TLS to clients that authenticate with a key, until `stop` is true. `look_up`
    /// returns the current role of a key in `cluster`. Its second argument is whether the request is for a
    /// telemetry route.
    pub async fn serve(
        self,
        listener: TcpListener,
        routes: Router,
        cluster: Digest,
        look_up: impl Fn(&PublicKey, bool) -> Result<KeyHolder, KeyDenial> + Clone + Send + Sync + 'static,
        stop: watch::Receiver<bool>,
    ) {
        self.server.serve(listener, keys::protect_routes(routes, cluster, self.denials, look_up), stop).await;
    }
}

/// A listener's counters, as a Prometheus collector.
#[derive(Clone, Debug, Default)]
pub struct ListenerMetrics {
    http: Arc<HttpCounters>,
    guard: Arc<GuardCounters>,
    tls: Option<Tls>,
    tokens: Option<TokenGuard>,
}

/// The expiry time of a certificate, a token or the root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Expiry {
    /// The item that expires: `certificate`, `root`, `token NAME`, or `time zone table NAME`.
    pub what: String,
    /// The time at which it expires.
    pub at_ms: UnixMillis,
}

impl ListenerMetrics {
    /// Returns the expiry times of the listener's certificate and tokens.
    #[must_use]
    pub fn credential_expiries(&self) -> Vec<Expiry> {
        let certificate = self.tls.as_ref().and_then(Tls::expiry_time);
        let certificate = certificate.map(|at_ms| Expiry { what: "certificate".to_owned(), at_ms });
        let tokens = self.tokens.iter().flat_map(TokenGuard::token_expiries);
        let tokens = tokens.map(|(name, at_ms)| Expiry { what: format!("token {name}"), at_ms });
        certificate.into_iter().chain(tokens).collect()
    }
}

/// Encodes the expiry times as a gauge, so that an alert can fire weeks in advance.
pub fn encode_expiries(
    encoder: &mut DescriptorEncoder<'_>,
    expiries: &[Expiry],
) -> Result<(), std::fmt::Error> {
    // A metric without samples is left out, with its description.
    if expiries.is_empty() {
        return Ok(());
    }
    let help = "When a certificate, a token, a time zone table or the root expires, in seconds since 1970";
    let mut family = encoder.encode_descriptor("expires_seconds", help, None, MetricType::Gauge)?;
    for Expiry { what, at_ms } in expiries {
        let labels = [("what", what.as_str())];
        ConstGauge::new(at_ms.as_millis() / 1000).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

impl Collector for ListenerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let help = "Requests that were denied access, by reason";
        let mut denied = encoder.encode_descriptor("http_denied", help, None, MetricType::Counter)?;
        for denial in Denial::ALL {
            let labels = [("reason", denial.as_str())];
            ConstCounter::new(self.guard.denied_count(denial)).encode(denied.encode_family(&labels)?)?;
        }
        HttpMetrics(Arc::clone(&self.http)).encode(encoder)
    }
}

#[cfg(test)]
mod tests {
    use super::{ListenerConfig, TlsFiles};

    #[test]
    fn a_non_loopback_address_needs_a_certificate_and_tokens() {
        let tls = Some(TlsFiles { certificate: "c".into(), key: "k".into() });
        let tokens = Some("t".into());
        let bare = ListenerConfig::default();
        let encrypted = ListenerConfig { tls: tls.clone(), tokens: None };
        let guarded = ListenerConfig { tls: None, tokens: tokens.clone() };
        let both = ListenerConfig { tls, tokens };
        for address in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            let address = address.parse().expect("an address");
            for config in [&bare, &encrypted, &guarded, &both] {
                assert_eq!(config.check_address(address), Ok(()), "{address} {config:?}");
            }
        }
        for address in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1", "[2001:db8::1]:1"] {
            let address = address.parse().expect("an address");
            assert_eq!(both.check_address(address), Ok(()), "{address}");
            for (config, words) in [
                (&bare, "and neither a TLS certificate nor a token file is configured"),
                (&encrypted, "and no token file is configured"),
                (&guarded, "and no TLS certificate is configured"),
            ] {
                let error = config.check_address(address).expect_err("it is not protected").to_string();
                assert!(error.contains(words) && error.contains("listen on 127.0.0.1"), "{error}");
            }
        }
    }
}
