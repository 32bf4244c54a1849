//! The responses to a replica's conduct, from the mildest to the most severe.
//!
//! Invariant: no response removes a replica's vote or changes the leader order.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{Display, VariantArray};

/// A sanction that the committee imposes in response to a replica's conduct. Several can apply at once.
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
#[cfg_attr(feature = "schema", schemars(rename = "Response"))]
pub enum ConductResponse {
    /// The replica misbehaves repeatedly, and the owners are notified.
    Noted,
    /// The replica has misbehaved for long enough that operators may order a quarantine.
    QuarantineProposed,
    /// The replica's standing is below 60, so it gets a quarter of the normal view timeout as leader.
    LessInfluence,
    /// The values in the replica's reports are ignored.
    Quarantine,
    /// The owners should remove the replica or replace its key.
    RemovalProposed,
}

impl ConductResponse {
    /// Returns whether this sanction against a replica changes how the committee behaves, and so is enforced
    /// only if the owners have enabled it.
    #[must_use]
    pub const fn needs_consent(self) -> bool {
        matches!(self, Self::LessInfluence | Self::Quarantine)
    }
}
