//! What a replica knows of what stands outside of its cluster: databases and collectors, agents, and what expires.
//!
//! It decides nothing; the board shows it.

use std::sync::{Arc, OnceLock};

use crate::api::{AgentApi, HeardAgents};
use quorate_api::entrance::{Entrance, EntranceMetrics, Expiry};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{
    clock::wall_clock,
    edges::{EdgeStatus, SharedEdge},
};
use quorate_types::UnixMillis;

/// Where all that is read from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outside {
    /// What the replica depends on beside its peers.
    pub(crate) edges: Vec<SharedEdge>,
    /// Which agents ask.
    pub(crate) agents: HeardAgents,
    /// Certificate and tokens.
    pub(crate) entrance: EntranceMetrics,
    /// Until when the root may be trusted.
    pub(crate) root_until: UnixMillis,
    /// When the replica began, by its clock.
    pub(crate) began: UnixMillis,
    /// Why a recovery root that a peer has followed was refused.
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
