//! The state of things outside the cluster: databases, collectors, agents and expiring credentials.
//!
//! This state is only displayed in the status. No decision depends on it.

use std::sync::{Arc, OnceLock};

use crate::api::{AgentActivity, AgentApi};
use quorate_api::listener::{ApiListener, Expiry, ListenerMetrics};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{
    clock::steady_clock,
    dependencies::{DependencyStatus, SharedCircuitBreaker},
};
use quorate_types::UnixMillis;

/// The handles through which the status reads the state of dependencies, agents and credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExternalState {
    /// The replica's dependencies other than its peers.
    pub(crate) dependencies: Vec<SharedCircuitBreaker>,
    /// The agents that have recently polled this replica.
    pub(crate) agents: AgentActivity,
    /// The listener's metrics, which include the expiry of its certificate and tokens.
    pub(crate) listener: ListenerMetrics,
    pub(crate) root_expires_at: UnixMillis,
    /// The replica's start time, by its own clock.
    pub(crate) started_at: UnixMillis,
    /// The reason why this replica refused a recovery root (one that restarts the cluster after a lost
    /// quorum) that a peer has accepted.
    pub(crate) recovery_alarm: Arc<OnceLock<String>>,
}

impl ExternalState {
    pub(crate) fn new(
        dependencies: impl Iterator<Item = SharedCircuitBreaker>,
        api: &AgentApi,
        listener: &ApiListener,
        root: &VerifiedRoot,
    ) -> Self {
        Self {
            dependencies: dependencies.collect(),
            agents: api.heard.clone(),
            listener: listener.metrics(),
            root_expires_at: root.root().not_after,
            started_at: steady_clock(),
            recovery_alarm: Arc::default(),
        }
    }

    pub(crate) fn dependency_statuses(&self) -> Vec<DependencyStatus> {
        self.dependencies.iter().map(SharedCircuitBreaker::status).collect()
    }

    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let root = Expiry { what: "root".to_owned(), at_ms: self.root_expires_at };
        std::iter::once(root).chain(self.listener.credential_expiries()).collect()
    }
}
