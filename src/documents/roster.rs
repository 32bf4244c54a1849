//! A roster: the owners, agent keys and labels of one shard's targets.
//!
//! It does not fit into a head, so a head carries its digest and agents fetch it separately. The roster
//! itself is not signed.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::plan::{DesiredState, Limits};
use quorate_types::{Digest, KeyId, Millis, TargetId};

/// The maximum size in bytes of a roster (the owners, agent keys and labels of one shard's targets). It fits
/// 256 targets with the longest labels and the most keys.
pub const MAX_ROSTER_BYTES: usize = 4 * 1024 * 1024;

/// The information that agents need about the targets of one shard, apart from their plans.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roster {
    /// The format's version: 1.
    pub v: u32,
    /// How long an agent may go without a new head before it treats its newest head as stale. Agents use this
    /// value if the head itself does not specify one.
    pub stale_after: Millis,
    /// The shard's targets, excluding removed ones.
    pub targets: BTreeMap<TargetId, RosterEntry>,
}

/// One target's owner, agent keys, labels, limits and initial state, as published to agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RosterEntry {
    /// The name of the target's owner, as listed in the root.
    pub owner: String,
    /// The IDs of the agent keys that are bound to the target.
    pub agents: Vec<KeyId>,
    /// The target's labels, which identify the target in its workflow engine and in metric series.
    pub labels: BTreeMap<String, String>,
    /// The target's kind and limits.
    pub limits: Limits,
    /// The target's initial state, as declared in the policy file.
    pub initial: DesiredState,
}

impl Roster {
    /// Returns the canonical bytes, which replicas serve.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }

    /// Returns the digest of this list of targets. A head carries this digest instead of the list.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&self.to_bytes())
    }
}
