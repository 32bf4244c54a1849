//! A head: a timestamped statement, signed by a quorum, that lists the newest plan of each target in a shard.
//! Agents use it as proof of freshness.

use serde::{Deserialize, Serialize};

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{CycleNumber, Digest, Epoch, HeadNumber, Millis, Shard, TargetId, UnixMillis};

pub const HEAD_TYPE: &str = "application/vnd.quorate.head.v1+json";

/// The maximum number of targets per head, which keeps a head within the 64 KiB document limit.
pub const SHARD_TARGETS: usize = 256;

/// What an agent may do with a target's newest plan.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Apply the plan.
    Act,
    /// Do not apply the plan: it lacks approvals or, under rules 4, is no longer valid. An applied plan stays in
    /// effect, and may be undone.
    Waiting,
    /// Apply no new plan, and keep the current state.
    Hold,
    /// Do not apply the plan, because it was revoked.
    Revoked,
}

/// One target's entry in a head.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeadEntry {
    /// The name of the target.
    pub target: TargetId,
    /// The sequence number of the target's newest logged plan, or 0 if it has none.
    pub seq: CycleNumber,
    /// The SHA-256 digest of the newest plan's body, or zeros if the target has no plan.
    pub plan: Digest,
    /// What the agent may do with the newest plan.
    pub mode: Mode,
}

/// The body of a head, which lists the newest plan of each target in a shard.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head {
    /// The format's version: 1.
    pub v: u32,
    /// The ID of the cluster that issued the head.
    pub cluster: Digest,
    /// The epoch whose committee certifies the head.
    pub epoch: Epoch,
    /// The shard whose targets the head lists.
    pub shard: Shard,
    /// The head's sequence number. It increases by 1 for each head of the shard.
    pub number: HeadNumber,
    /// The agreed time at which the head was derived.
    pub time: UnixMillis,
    /// One entry for each target in the shard, sorted by target.
    pub targets: Vec<HeadEntry>,
    /// The number of plans in the plan log.
    pub log_size: u64,
    /// The Merkle tree hash (RFC 9162) over the bodies of all logged plans.
    pub log_root: Digest,
    /// The SHA-256 digest of the list of owners, agent keys and labels of the shard's targets (since rules
    /// version 3). See [`Roster`](crate::roster::Roster).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[borsh(skip)]
    pub roster: Option<Digest>,
    /// How long agents wait for a head with a higher number before they treat this one as stale, in
    /// milliseconds (since rules version 3).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[borsh(skip)]
    pub stale_after: Option<Millis>,
}

impl Head {
    /// Returns the canonical bytes that replicas sign.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }
}
