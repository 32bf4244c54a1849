//! The responses about patterns, their members, and the keys that are bound to them.

use serde::{Deserialize, Serialize};

use quorate_documents::{pattern::ObjectKind, policy::ForEach};
use quorate_knowledge::operator_request::target_list::TargetList;
use quorate_types::{Digest, KeyId, TargetId};

/// The response of `GET /v1/patterns`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedPatterns {
    /// The patterns in force, sorted by name.
    pub patterns: Vec<ServedPattern>,
}

/// What an agent needs to know to list a pattern's objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedPattern {
    /// The names of its members. `target` is also the pattern's name.
    pub names: ForEach,
    pub objects: ObjectKind,
    pub owner: String,
    pub max_members: u32,
    /// The IDs of the agent keys that are bound to it.
    pub agents: Vec<KeyId>,
    /// Whether pools that have the same name in Airflow's metrics may join, because no policy reads that name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_shared_metric_names: bool,
}

/// One page of the members of all patterns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MembersPage {
    /// At most 256 members, sorted by name and encoded like the targets of a `change_policies` request.
    pub targets: TargetList,
    /// The value of `after` for the next page; null on the last page.
    pub next: Option<TargetId>,
}

/// The response of `GET /v1/agent-keys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BoundKeys {
    /// The raw public keys that are bound now, sorted by key ID.
    pub keys: Vec<Digest>,
}
