//! A client's own key, and the servers that it authenticates by their keys instead of by certificates.
//!
//! Invariant: a request to a pinned address is sent only over a connection on which the server has proven that
//! it holds the pinned key.

use axum::{
    body::Body,
    http::{HeaderValue, Uri},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
};

use super::{client_builder, settings::canonical_origin};
use quorate_types::{PublicKey, SecretKey};

type PinnedClient = Client<HttpsConnector<HttpConnector>, Body>;

#[derive(Debug)]
pub(super) struct KeyIdentity {
    key: SecretKey,
    /// The header that states on whose behalf `key` acts, if it is a session key.
    pub(super) authorization: Option<HeaderValue>,
    /// One connection pool for each origin, so that no connection outlives a change of its key.
    pins: RwLock<BTreeMap<String, (PublicKey, PinnedClient)>>,
}

impl KeyIdentity {
    pub(super) fn new(key: SecretKey, authorization: Option<HeaderValue>) -> Self {
        Self { key, authorization, pins: RwLock::default() }
    }

    /// Requires the server at `address` to prove that it holds the key `server`, on all later requests. Does
    /// nothing unless `address` is an HTTP or HTTPS URL with a host.
    pub(super) fn pin(&self, address: &Uri, server: PublicKey) {
        let Some(origin) = canonical_origin(address) else { return };
        // Each change is a single insertion, so a poisoned lock is harmless.
        let mut pins = self.pins.write().unwrap_or_else(PoisonError::into_inner);
        // The key is unchanged, so keep the open connections.
        if pins.get(&origin).is_some_and(|(pinned, _)| *pinned == server) {
            return;
        }
        let tls = quorate_tls::client_config(&self.key, server).expect("the provider supports TLS 1.3");
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        // Small writes follow each other during the handshake, and Nagle's algorithm would delay them.
        tcp.set_nodelay(true);
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_only().enable_http1().wrap_connector(tcp);
        pins.insert(origin, (server, client_builder().build(connector)));
    }

    /// Returns the client for this address, if it is pinned.
    pub(super) fn client_for(&self, address: &Uri) -> Option<PinnedClient> {
        let pins = self.pins.read().unwrap_or_else(PoisonError::into_inner);
        pins.get(&canonical_origin(address)?).map(|(_, client)| client.clone())
    }
}
