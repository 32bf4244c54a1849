//! Patterns: what a replica does again and again that weakens the committee, and that no signature proves.
//!
//! An honest replica on a bad machine shows some of them too. Invariant: a pattern alone takes no weight from anybody.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};
use strum::{Display, VariantArray};

use super::listed;
use quorate_types::{ReplicaIndex, UnixMillis};

/// The kinds of patterns.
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
pub enum Pattern {
    /// Nothing comes from it.
    Absent,
    /// Its reports are not there when windows close.
    Lagging,
    /// Its votes do not come.
    WithholdsVotes,
    /// Its votes come in the second half of the timer.
    LateVotes,
    /// It does not propose in its turns.
    WithholdsProposals,
    /// Its proposals come in the second half of the timer.
    LateProposals,
    /// It is there for some and not for others.
    Selective,
    /// It sends several times as much as the others.
    Flooding,
    /// It sends what no replica sends that keeps the rules.
    UnsoundMessages,
    /// Its reports lie outside the merged intervals.
    OutlyingReports,
    /// It endorses what the others did not derive.
    OtherEndorsements,
    /// It signs statements of conduct that are oversized, malformed, or lower than its earlier ones.
    FalseStatements,
}

impl Pattern {
    /// Whether it is what a machine does that is down or behind. A slow leader is not counted so: it hurts like a hostile one.
    #[must_use]
    pub const fn is_passive(self) -> bool {
        matches!(self, Self::Absent | Self::Lagging | Self::WithholdsVotes | Self::LateVotes)
    }

    /// Whether quorums must do without such a replica.
    #[must_use]
    pub const fn is_without_votes(self) -> bool {
        matches!(self, Self::Absent | Self::WithholdsVotes)
    }
}

/// A pattern that lasts.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NotedPattern {
    /// Which.
    pub pattern: Pattern,
    /// Since when, in agreed time.
    pub since_ms: UnixMillis,
    /// Who observed it; nobody where the log itself shows it.
    pub witnesses: BTreeSet<ReplicaIndex>,
    /// In how many of a hundred recent occasions, as enough witnesses say at least.
    pub percent: u8,
}

impl fmt::Display for NotedPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pattern, witnesses, percent, .. } = self;
        if witnesses.is_empty() {
            write!(f, "{pattern} ({percent} %)")
        } else {
            write!(f, "{pattern} ({percent} %, seen by {})", listed(witnesses))
        }
    }
}
