//! The threat level, and the protocol and timeout that each level recommends. `benches/README.md` has the
//! measurements behind these choices.
//!
//! Invariant: the threat level never changes the quorum size.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{Display, VariantArray};

use quorate_types::{Epoch, Protocol, UnixMillis};

/// The level of danger that faulty replicas pose to the committee.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    Display,
    VariantArray,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ThreatLevel {
    /// No replica is misbehaving repeatedly or has a recent proven offence.
    #[default]
    Low,
    /// Up to f replicas are down, or late with their votes or reports.
    Medium,
    /// Up to f replicas are quarantined, misbehaving, down or late. At least one of them has a proven
    /// offence, or misbehaves in a way other than being down or late.
    High,
    /// More than f replicas are quarantined, misbehaving, down or late.
    Critical,
}

impl ThreatLevel {
    /// Returns the consensus protocol recommended for this level.
    #[must_use]
    pub const fn protocol(self) -> Protocol {
        match self {
            // A stable leader is not slowed by replicas that are down, but it must not be malicious.
            Self::Medium => Protocol::Pbft,
            Self::Low | Self::High | Self::Critical => Protocol::HotStuff2,
        }
    }

    /// Returns whether view timeouts should be halved at this threat level. They are not halved at
    /// `Critical`: if more than f replicas are suspect, a network fault is the more likely cause, and every
    /// vote is needed.
    #[must_use]
    pub const fn halves_view_timeout(self) -> bool {
        matches!(self, Self::High)
    }
}

/// The cluster-wide threat level and its recent history.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Threat {
    /// The current threat level.
    pub level: ThreatLevel,
    /// The most recent level changes and protocol switches, oldest first.
    pub history: Vec<ThreatChange>,
}

/// A change of the cluster-wide threat level, or a switch of the consensus protocol that the level triggered.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ThreatChange {
    /// The agreed time of the change.
    pub at_ms: UnixMillis,
    /// The threat level after the change.
    pub level: ThreatLevel,
    /// A description of each suspect replica's misbehaviour.
    pub reasons: Vec<String>,
    /// The new epoch and its consensus protocol, if the threat level triggered a protocol switch at this
    /// time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch: Option<(Epoch, Protocol)>,
}

impl std::fmt::Display for ThreatChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "threat level {}", self.level)?;
        match self.switch {
            Some((epoch, protocol)) => write!(f, ": epoch {epoch} starts with protocol {}", protocol.name()),
            None if self.reasons.is_empty() => f.write_str(": no replica is suspect"),
            None => write!(f, ": {}", self.reasons.join("; ")),
        }
    }
}
