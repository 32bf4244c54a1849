//! Sensitivity levels of anomaly detectors. Each detector maps a level to its own thresholds.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

/// How readily an anomaly detector reports a finding.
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
    /// Raises fewer false alarms. Use it for noisy series.
    Low,
    /// The default, at which the published accuracy figures were measured.
    #[default]
    Normal,
    /// Raises more findings. Use it for quiet series, or if a missed incident is worse than a false alarm.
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
