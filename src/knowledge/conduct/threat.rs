//! The threat level, and what each level recommends. `docs/protocols.md` has the figures behind the table.
//!
//! Invariant: a level changes no quorum.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{Display, VariantArray};

use quorate_types::{Epoch, Protocol, UnixMillis};

/// How much danger the committee is in.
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
    /// No replica shows a pattern or has offended lately.
    #[default]
    Low,
    /// Up to f are down, or behind with their votes or reports.
    Medium,
    /// Up to f are suspect, and one has offended or shows any other pattern.
    High,
    /// More than f are suspect.
    Critical,
}

impl ThreatLevel {
    /// The protocol that fits it.
    #[must_use]
    pub const fn protocol(self) -> Protocol {
        match self {
            // A leader that stays forgets dead replicas, and must not be a hostile one.
            Self::Medium => Protocol::Pbft,
            Self::Low | Self::High | Self::Critical => Protocol::HotStuff2,
        }
    }

    /// Whether timers should be half as long. With more than f suspects the network is the likelier cause, and every vote is needed.
    #[must_use]
    pub const fn halves_timer(self) -> bool {
        matches!(self, Self::High)
    }
}

/// The level, and how it came to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Threat {
    /// The level in force.
    pub level: ThreatLevel,
    /// The newest changes of level and switches of protocol, oldest first.
    pub history: Vec<ThreatChange>,
}

/// A change of the level, or a switch that it led to.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ThreatChange {
    /// When, in agreed time.
    pub at_ms: UnixMillis,
    /// The level from then on.
    pub level: ThreatLevel,
    /// What each suspect did.
    pub reasons: Vec<String>,
    /// The epoch that a standby root began then, and its protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch: Option<(Epoch, Protocol)>,
}

impl std::fmt::Display for ThreatChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "threat level {}", self.level)?;
        match self.switch {
            Some((epoch, protocol)) => write!(f, ": epoch {epoch} begins and agrees by {}", protocol.name()),
            None if self.reasons.is_empty() => f.write_str(": nobody is suspect"),
            None => write!(f, ": {}", self.reasons.join("; ")),
        }
    }
}
