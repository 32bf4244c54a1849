//! The replicas that the operator's client asks, and the deadline that its calls share.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::endpoint::Endpoint;
use crate::ReplicaClient;
use quorate_runtime::{
    circuit_breaker::CircuitBreakerLimits, dependencies::SharedCircuitBreaker, http::client::HttpClient,
};
use quorate_types::Millis;

/// The retry limits for a replica that did not respond or could not accept a request. The backoff is short
/// because an operator is waiting.
const RETRY_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 4,
    first: Millis::new(200),
    longest: Millis::from_secs(2),
    longest_asked: Millis::from_secs(2),
};

/// A client that sends an operator's queries and requests to several replicas and compares their responses.
#[derive(Clone, Debug)]
pub struct OperatorClient {
    pub(super) replicas: Arc<[Endpoint]>,
    pub(super) deadline: Instant,
}

impl OperatorClient {
    /// Creates a client for these replicas. All of its calls share one deadline, `patience` from now.
    #[must_use]
    pub fn new(client: HttpClient, replicas: &[String], patience: Duration) -> Self {
        // Deduplicate, so that a replica that is listed twice counts only once.
        let urls: BTreeSet<&str> = replicas.iter().map(|url| url.trim_end_matches('/')).collect();
        let client = client.direct();
        let endpoint = |url: &str| Endpoint {
            client: client.clone(),
            breaker: SharedCircuitBreaker::new(url, RETRY_LIMITS),
            url: url.to_owned(),
        };
        Self { replicas: urls.into_iter().map(endpoint).collect(), deadline: Instant::now() + patience }
    }

    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    pub fn replica_clients(&self) -> impl Iterator<Item = ReplicaClient> {
        self.replicas.iter().map(|replica| ReplicaClient::new(replica.client.clone(), &replica.url))
    }

    /// Moves the deadline to `patience` from now, for example after waiting for a person.
    pub fn restart_deadline(&mut self, patience: Duration) {
        self.deadline = Instant::now() + patience;
    }

    /// Returns the time until this client gives up.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns a copy of this client whose deadline is `by` later. If the deadline has passed, the extension
    /// counts from now.
    #[must_use]
    pub fn with_extended_deadline(&self, by: Duration) -> Self {
        Self { deadline: self.deadline.max(Instant::now()) + by, ..self.clone() }
    }
}
