//! The parameters that only a root can change (rule FOLD-N9). Replicas build their components from them, so
//! they are fixed for a whole epoch.
//!
//! All other parameters can change within an epoch, through an operator's `TimingChange` request.

use serde::{Deserialize, Serialize};

use crate::genesis::{Genesis, Parameters};
use quorate_types::Millis;

/// The parameters that only a root can change. An absent field keeps its previous value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EpochParameters {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series_limit: Option<u32>,
    /// The number of blocks between checkpoints, at which replicas certify their state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_interval: Option<u64>,
}

impl EpochParameters {
    /// Extracts the current values from `parameters`.
    #[must_use]
    pub const fn from_parameters(parameters: &Parameters) -> Self {
        let Parameters { window, series_limit, checkpoint_interval, .. } = *parameters;
        Self {
            window: Some(window),
            series_limit: Some(series_limit),
            checkpoint_interval: Some(checkpoint_interval),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Fills each absent field with its value from `earlier`.
    #[must_use]
    pub fn with_defaults_from(self, earlier: Self) -> Self {
        Self {
            window: self.window.or(earlier.window),
            series_limit: self.series_limit.or(earlier.series_limit),
            checkpoint_interval: self.checkpoint_interval.or(earlier.checkpoint_interval),
        }
    }
}

impl Genesis {
    /// Applies an epoch's parameters to the genesis. If the window length changes, the other timings are
    /// reset to the defaults for the new length.
    #[must_use]
    pub fn with_epoch_parameters(self, epoch: EpochParameters) -> Self {
        let before = self.parameters;
        let timings = match epoch.window {
            Some(window) if window != before.window => Parameters::defaults_for_rules(self.rules, window),
            _ => before,
        };
        let parameters = Parameters {
            series_limit: epoch.series_limit.unwrap_or(before.series_limit),
            checkpoint_interval: epoch.checkpoint_interval.unwrap_or(before.checkpoint_interval),
            // This is not a timing, so a new window length must not reset it.
            changing_milli: before.changing_milli,
            ..timings
        };
        Self { parameters, ..self }
    }
}
