//! The response of `GET /v1/outdated-agents`.

use serde::{Deserialize, Serialize};

use quorate_types::TargetId;

/// The active agents that do not support a given rules version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OutdatedAgents {
    /// The first 100 of the targets that outdated agents serve.
    pub targets: Vec<TargetId>,
    /// The number of targets that outdated agents serve.
    pub count: usize,
    /// Whether an outdated agent did not identify itself. Agents of the first release never do.
    pub unnamed: bool,
    /// Whether the replica has run long enough to have seen every active agent.
    pub complete: bool,
}
