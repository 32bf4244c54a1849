//! A roster: the owners, agent keys and labels of one shard's targets.
//!
//! It does not fit into a head, so a head carries its digest and agents fetch it. It has no signatures of its own.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::plan::{DesiredState, Limits};
use quorate_types::{Digest, KeyId, Millis, TargetId};

/// The most bytes of a roster: 256 targets, each with the longest labels and the most keys.
pub const MAX_ROSTER_BYTES: usize = 4 * 1024 * 1024;

/// What agents need to know about the targets of one shard, apart from their plans.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roster {
    /// The format's version: 1.
    pub v: u32,
    /// The cluster's `stale_after`, for agents whose heads do not carry it.
    pub stale_after: Millis,
    /// The shard's targets, without those that were removed.
    pub targets: BTreeMap<TargetId, RosterEntry>,
}

/// One target in a roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RosterEntry {
    /// Its owner's name in the root.
    pub owner: String,
    /// The agent keys that are bound to it.
    pub agents: Vec<KeyId>,
    /// Its names in its engine and its series.
    pub labels: BTreeMap<String, String>,
    /// Its kind and bounds.
    pub limits: Limits,
    /// The state that the policy file declares.
    pub initial: DesiredState,
}

impl Roster {
    /// Returns the canonical bytes, which replicas serve.
    ///
    /// # Panics
    /// Never: the fields are integers and strings.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }

    /// Returns the digest by which a head names it.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&self.to_bytes())
    }
}
