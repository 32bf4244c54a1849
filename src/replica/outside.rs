//! The state of things outside the cluster: databases, collectors, agents and expiring credentials.
//!
//! This state is only displayed in the status. No decision depends on it.

use std::sync::{Arc, OnceLock};

use crate::api::{AgentApi, HeardAgents};
use quorate_api::entrance::{Entrance, EntranceMetrics, Expiry};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{
    clock::wall_clock,
    edges::{EdgeStatus, SharedEdge},
};
use quorate_types::UnixMillis;

/// The handles through which the status reads the state of dependencies, agents and credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outside {
    /// The replica's dependencies other than its peers.
    pub(crate) edges: Vec<SharedEdge>,
    /// The agents that have recently polled this replica.
    pub(crate) agents: HeardAgents,
    /// The listener's metrics, which include the expiry of its certificate and tokens.
    pub(crate) entrance: EntranceMetrics,
    /// The expiry time of the root.
    pub(crate) root_until: UnixMillis,
    /// The replica's start time, by its own clock.
    pub(crate) began: UnixMillis,
    /// The reason why this replica refused a recovery root that a peer has accepted.
    pub(crate) recovery_alarm: Arc<OnceLock<String>>,
}

impl Outside {
    pub(crate) fn new(
        edges: impl Iterator<Item = SharedEdge>,
        api: &AgentApi,
        entrance: &Entrance,
        root: &VerifiedRoot,
    ) -> Self {
        Self {
            edges: edges.collect(),
            agents: api.heard.clone(),
            entrance: entrance.metrics(),
            root_until: root.root().not_after,
            began: wall_clock(),
            recovery_alarm: Arc::default(),
        }
    }

    pub(crate) fn edges(&self) -> Vec<EdgeStatus> {
        self.edges.iter().map(SharedEdge::status).collect()
    }

    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let root = Expiry { what: "root".to_owned(), at_ms: self.root_until };
        std::iter::once(root).chain(self.entrance.expiries()).collect()
    }
}
