//! How readily a detector speaks. What that is in numbers is the detector's to say.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

/// How readily a detector speaks.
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
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Sensitivity {
    /// For noisy series: fewer false alarms.
    Low,
    /// As the published figures are.
    #[default]
    Normal,
    /// For quiet series, and where a missed incident is worse than a false alarm.
    High,
}

#[cfg(feature = "clap")]
impl clap::ValueEnum for Sensitivity {
    fn value_variants<'a>() -> &'a [Self] {
        Self::VARIANTS
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(clap::builder::PossibleValue::new(<&str>::from(*self)))
    }
}
