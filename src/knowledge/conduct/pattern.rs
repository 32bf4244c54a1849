//! Patterns: repeated behaviour by a replica that weakens the committee, but that no signature proves.
//!
//! An honest replica on a bad machine can show some patterns too. Invariant: a pattern alone never reduces a
//! replica's weight.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};
use strum::{Display, VariantArray};

use super::comma_separated;
use quorate_types::{ReplicaIndex, UnixMillis};

/// A kind of repeated misbehaviour that signatures cannot prove.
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
    Display,
    VariantArray,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[cfg_attr(feature = "schema", schemars(rename = "Pattern"))]
pub enum ConductPattern {
    /// Peers receive no messages from the replica.
    Absent,
    /// The replica's reports are missing when windows close.
    Lagging,
    /// The replica's votes do not arrive.
    WithholdsVotes,
    /// The replica's votes arrive in the second half of the view timeout.
    LateVotes,
    /// The replica does not propose when it is the leader.
    WithholdsProposals,
    /// The replica's proposals arrive in the second half of the view timeout.
    LateProposals,
    /// Some peers receive messages from the replica and others do not.
    Selective,
    /// The replica sends several times as many messages as its peers.
    Flooding,
    /// The replica sends messages that violate the protocol.
    UnsoundMessages,
    /// The values that the replica reports lie outside the ranges merged from all replicas' reports.
    OutlyingReports,
    /// The replica signs plans or heads that the other replicas did not derive.
    OtherEndorsements,
    /// The replica signs invalid counters about its peers' conduct: they are oversized, malformed, or lower
    /// than those that it signed earlier.
    FalseStatements,
}

impl ConductPattern {
    /// Returns whether this misbehaviour is typical of a machine that is down or lagging. Missing or late
    /// proposals do not count, because a slow leader does as much harm as a malicious one.
    #[must_use]
    pub const fn is_passive(self) -> bool {
        matches!(self, Self::Absent | Self::Lagging | Self::WithholdsVotes | Self::LateVotes)
    }

    /// Returns whether a replica that misbehaves in this way contributes no votes to quorums.
    #[must_use]
    pub const fn contributes_no_votes(self) -> bool {
        matches!(self, Self::Absent | Self::WithholdsVotes)
    }
}

/// A kind of repeated misbehaviour that a replica currently shows, with the observations that support it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "NotedPattern"))]
pub struct ActivePattern {
    /// The kind of repeated misbehaviour.
    pub pattern: ConductPattern,
    /// The agreed time at which the misbehaviour started.
    pub since_ms: UnixMillis,
    /// The replicas that observed the misbehaviour. Empty if the committed log already shows it, so that no
    /// observers are needed.
    pub witnesses: BTreeSet<ReplicaIndex>,
    /// How often the misbehaviour occurred recently, in percent. If n replicas must observe it, this is the
    /// n-th highest percentage that any of them reported.
    pub percent: u8,
}

impl fmt::Display for ActivePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pattern, witnesses, percent, .. } = self;
        if witnesses.is_empty() {
            write!(f, "{pattern} ({percent} %)")
        } else {
            write!(f, "{pattern} ({percent} %, seen by {})", comma_separated(witnesses))
        }
    }
}
