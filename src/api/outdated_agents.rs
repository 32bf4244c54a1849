//! The response of `GET /v1/outdated-agents`.

use serde::{Deserialize, Serialize};

use quorate_types::TargetId;

/// The active agents that cannot follow some rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OutdatedAgents {
    /// The first 100 of the targets that such agents serve.
    pub targets: Vec<TargetId>,
    /// The number of targets that such agents serve.
    pub count: usize,
    /// Whether such an agent sent no name. Agents of the first release never send one.
    pub unnamed: bool,
    /// Whether the replica has run long enough to have seen every active agent.
    pub complete: bool,
}
