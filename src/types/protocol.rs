//! The protocols by which a committee comes to agree. What they do is `consensus`' to say.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

/// By which protocol a committee agrees.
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
    /// HotStuff-2: a block is decided in two phases.
    #[default]
    #[serde(rename = "hotstuff-2")]
    #[strum(serialize = "hotstuff-2")]
    HotStuff2,
    /// Chained HotStuff: in three.
    #[serde(rename = "chained-hotstuff")]
    #[strum(serialize = "chained-hotstuff")]
    ChainedHotStuff,
    /// PBFT: by a leader that stays, in two rounds of votes for each block.
    #[serde(rename = "pbft")]
    #[strum(serialize = "pbft")]
    Pbft,
}

impl Protocol {
    /// All of them.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().expect("as many");

    /// Its number in the domain of signed statements. 0 stands for none.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::HotStuff2 => 1,
            Self::ChainedHotStuff => 2,
            Self::Pbft => 3,
        }
    }

    /// The name by which it is chosen.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// The one of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }
}
