//! Identifiers of the consensus protocols. The `consensus` crate implements them.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

/// The consensus protocol that a committee runs.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Protocol {
    /// HotStuff-2, which commits a block in two phases.
    #[default]
    #[serde(rename = "hotstuff-2")]
    #[strum(serialize = "hotstuff-2")]
    HotStuff2,
    /// Chained HotStuff, which commits a block in three phases.
    #[serde(rename = "chained-hotstuff")]
    #[strum(serialize = "chained-hotstuff")]
    ChainedHotStuff,
    /// PBFT, which has a stable leader and two rounds of votes for each block.
    #[serde(rename = "pbft")]
    #[strum(serialize = "pbft")]
    Pbft,
}

impl Protocol {
    /// All consensus protocols.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the length is the number of variants");

    /// Returns the protocol's number in the signing domain. 0 is reserved for statements that belong to no
    /// protocol.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::HotStuff2 => 1,
            Self::ChainedHotStuff => 2,
            Self::Pbft => 3,
        }
    }

    /// Returns the name that selects this protocol, such as `hotstuff-2`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the protocol with this name, if there is one.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }
}
