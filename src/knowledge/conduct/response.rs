//! What follows from a replica's conduct, from the mildest to the hardest.
//!
//! Invariant: no response takes a vote away or changes who leads.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{Display, VariantArray};

/// A response. Several may hold at once.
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
pub enum Response {
    /// It shows a pattern, and owners are told.
    Noted,
    /// A pattern has lasted so long that operators may order a quarantine.
    QuarantineProposed,
    /// Its standing is below 60: it gets a quarter of the timer as leader.
    LessInfluence,
    /// The values of its reports do not count.
    Quarantine,
    /// The owners should remove it, or give its place to a new key.
    RemovalProposed,
}

impl Response {
    /// Whether it changes what replicas do, so that owners must turn it on.
    #[must_use]
    pub const fn needs_consent(self) -> bool {
        matches!(self, Self::LessInfluence | Self::Quarantine)
    }
}
